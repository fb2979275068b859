"""A password that is given in the wrong place is not repeated in the error."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

import marram
from marram.api.client.url import parse_url
from marram.cli.options import make_location
from marram.foreign.url import parse_foreign_url
from marram.server.config import load
from tests.cli.running import Cli

URL = "marram://:hush@127.0.0.1:1"  # nothing here gets as far as connecting


@pytest.fixture
def cli(monkeypatch, capfdbinary, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Cli(monkeypatch, capfdbinary)


@pytest.mark.parametrize("command", ["get k", "put k v", "load", "shell", "restore backup"])
def test_a_url_is_refused_as_a_directory(cli, monkeypatch, command):
    by_flag = cli(*command.split(), "--dir", URL)
    monkeypatch.setenv("MARRAM_DIR", URL)
    for done in (by_flag, cli(*command.split())):
        assert done.code == 2 and "--connect" in done.error and "hush" not in done.error
    assert os.listdir() == []


def test_the_url_of_a_bucket_does_not_become_a_directory(cli):
    assert (cli("put", "k", "v", "--dir", "s3://bucket/app").code, os.listdir()) == (2, [])


@pytest.mark.parametrize("command", ["restore data --dir", "convert --engine lsm --dir data --to"])
def test_a_store_is_not_copied_into_a_directory_that_is_named_like_a_url(cli, command):
    cli.ok("put", "k", "v", "--dir", "data")
    for url in (f"file://{Path.cwd().as_posix()}/copy", URL):
        done = cli(*command.split(), url)
        assert (done.code, os.listdir()) == (2, ["data"]) and "hush" not in done.error


@pytest.mark.parametrize(
    "line",
    [
        URL,
        f"scan {URL}",
        f"load {URL}",
        f"serve {URL}",
        "scan 'host=a password=hush'",
        "load table --connect postgresql:///shop?host={here}&password=hush",
    ],
)
def test_a_command_repeats_no_password(cli, line):
    Path("table").write_text("id,name\n1,Ada\n")
    done = cli(*shlex.split(line.format(here=Path.cwd())))
    assert done.code and "hush" not in done.error


@pytest.mark.parametrize("option", ["dir", "cluster", "host", "announce"])
def test_a_server_refuses_a_url_without_repeating_its_password(option):
    with pytest.raises(marram.InvalidArgument) as refused:
        load({option: URL}, {}, None)
    assert "hush" not in str(refused.value)


@pytest.mark.parametrize("query", ["password=hush", "pwd=hush"])
def test_an_unknown_option_of_a_url_is_not_repeated(query):
    for parse, scheme in ((parse_url, "marram"), (parse_foreign_url, "etcd")):
        with pytest.raises(marram.InvalidArgument) as refused:
            parse(f"{scheme}://db?{query}")
        assert "hush" not in str(refused.value)


def test_a_command_takes_the_password_from_a_file_as_the_server_does(cli, monkeypatch, capfdbinary):
    monkeypatch.delenv("MARRAM_PASSWORD", raising=False)
    monkeypatch.setenv("MARRAM_PASSWORD_FILE", "secret")
    assert make_location(None, "marram://:own@127.0.0.1:1").target().password == "own"
    assert b"Warning: cannot read MARRAM_PASSWORD_FILE secret" in capfdbinary.readouterr().err
    Path("secret").write_text("hush\n")
    assert make_location(None, "127.0.0.1:1").target().password == "hush"
    monkeypatch.setenv("MARRAM_PASSWORD", "other")
    assert make_location(None, "127.0.0.1:1").target().password == "other"
