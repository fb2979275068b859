"""`~` in the paths of the library, the command line and the configuration."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.adapters import dbm
from marram.api.client.url import parse_url
from marram.diskcache import Cache
from marram.foreign.postgres_url import parse_postgres_url
from marram.server.config import load
from tests.cli.running import Cli


@pytest.fixture
def home(tmp_path: Path, monkeypatch: Any) -> Path:
    """A home directory, beside an empty working directory."""
    for name in ("home", "work"):
        (tmp_path / name).mkdir()
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path / "work")
    return tmp_path / "home"


def test_the_library_expands_every_path(home):
    (home / "key").write_text("ab" * 32)
    (home / "bucket").mkdir()
    with marram.open("~/a", backup_to="~/bucket", backup_key_file="~/key") as db:
        db.put(b"k", b"v")
        db.backup(Path("~/copy"))
    with marram.open("~/b", restore_from="~/bucket", backup_key_file="~/key") as db:
        assert db.get(b"k") == b"v"
    with marram.open(Path("~/shared"), shared=True) as db:
        db.backup("~/other")
    dbm.open("~/old", "c").close()
    Cache("~/cache").close()
    made = {"a", "b", "bucket", "copy", "shared", "other", f"old{dbm.SUFFIX}", "cache"}
    assert (set(os.listdir(home)), os.listdir()) == ({"key", *made}, [])
    assert parse_url("marrams://db?ca=~/ca.pem").tls.ca == f"{home}/ca.pem"
    target = parse_postgres_url("postgres://h/db?sslkey=~/key&application_name=~").parameters()
    assert (target["sslkey"], target["application_name"]) == (f"{home}/key", "~")


def test_the_commands_expand_every_path(home, monkeypatch, capfdbinary):
    cli = Cli(monkeypatch, capfdbinary)
    cli.ok("put", "--dir=~/a", "k", "v")
    cli.ok("dump", "--dir=~/a", "~/dump")
    cli.ok("load", "--dir=~/b", "~/dump")
    cli.ok("backup", "--dir=~/b", "~/c")
    cli.ok("restore", "--dir=~/d", "~/c")
    cli.ok("convert", "--dir=~/d", "--to=~/e", "--engine=lsm")
    cli.ok("migrate", "--dir=~/f", "~/e")
    cli.ok("diverged", "~/f")
    monkeypatch.setenv("MARRAM_DIR", "~/f")
    assert (cli.ok("get", "k"), os.listdir()) == ("v", [])


def test_the_configuration_expands_every_path(home):
    (home / "secret").write_text("canary")
    names = ["dir", "backup_dir", "backup_to", "restore_from", "backup_key_file", "users_file"]
    names += ["tls_cert", "tls_key", "tls_ca", "tls_client_ca"]
    lines = [f'{name} = "~/{name}"' for name in names]
    (home / "m.toml").write_text("\n".join([*lines, 'password_file = "~/secret"']))
    config = load({"primary_password_file": "~/secret"}, {"MARRAM_CONFIG": "~/m.toml"})
    assert [getattr(config, name) for name in names] == [f"{home}/{name}" for name in names]
    assert config.password == config.primary_password == "canary"


@pytest.mark.parametrize("shared", [False, True])
def test_a_store_in_a_folder_named_tilde_is_refused_with_its_replacement(home, shared):
    with marram.open("./~/store") as db:
        db.put(b"k", b"old")
    Path("~/empty").mkdir()
    way_out = f"/~/store, .* give that absolute path .* move it to {home}/store"
    with pytest.raises(marram.InvalidArgument, match=way_out):
        marram.open("~/store", shared=shared)
    with pytest.raises(marram.InvalidArgument, match=way_out):
        load({"dir": "~/store"}, {})
    with marram.open(Path.cwd() / "~/store", shared=shared) as db:
        assert db.get(b"k") == b"old"
    marram.open("~/empty").close()
    Cache("~/store").close()  # it has always expanded the path
    assert sorted(os.listdir(home)) == ["empty", "store"]
