"""Which store and which key a command's arguments name."""

from __future__ import annotations

import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

import marram
from marram.cli.shell.parse import quote, unquote
from tests.cli.running import Cli

TRICKY = st.lists(st.sampled_from([*"\"'\\ x81né\n\u200d", "\\x81"])).map("".join).map(str.encode)


@pytest.fixture
def cli(monkeypatch, capfdbinary, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Cli(monkeypatch, capfdbinary)


@given(st.binary() | TRICKY)
def test_a_printed_key_is_read_back(key):
    assert unquote(quote(key)) == key


def test_each_command_takes_the_key_that_scan_prints(cli):
    with marram.open("data") as db:
        db.typed(int, "auto", prefix="orders/")[3] = "paid"
    key = cli.ok("scan", "--keys").rstrip("\n")
    assert cli.ok("get", key) == '"paid"'
    cli.ok("put", key, '"se nt"')
    for bound in ("--prefix", "--start"):
        assert cli.ok("scan", "--keys", bound, key) == f"{key}\n"
    assert cli.ok("dump", "--prefix", key).count("}\n") == 1
    assert cli.ok("scan", "--stop", key) == ""
    with marram.open("data") as db:
        assert dict(db.typed(int, "auto", prefix="orders/")) == {3: "se nt"}
    assert cli.ok("delete", key) == "OK\n"


def test_a_printed_key_that_has_lost_its_quotes_is_refused_with_both_readings(cli):
    done = cli("put", r"orders/\x81\x03", "v")
    assert done.code
    assert r"""'"orders/\x81\x03"'""" in done.error
    assert r"""'"orders/\\x81\\x03"'""" in done.error


@pytest.mark.parametrize("key", ['"word"', r"C:\new\x64", "a b", '"a" b', '{"a": 1}', '"'])
def test_any_other_key_is_taken_as_it_is(key):
    assert unquote(key) == key.encode()


@pytest.mark.parametrize("command", [("put", "k", "v"), ("get", "k"), ("shell",), ("load", "-")])
def test_no_store_is_created_while_marram_url_names_another(cli, monkeypatch, command):
    monkeypatch.setenv("MARRAM_URL", "marram://:secret@db")
    done = cli(*command)
    assert (done.code, os.listdir()) == (2, [])
    assert "--connect" in done.error
    assert "--dir" in done.error
    assert "secret" not in done.error


@pytest.mark.parametrize("variable", ["MARRAM_DIR", "MARRAM_URL"])
def test_a_directory_that_is_named_or_has_a_store_is_used_despite_marram_url(
    cli, monkeypatch, variable
):
    monkeypatch.setenv("MARRAM_URL", "marram://db")
    cli.ok("put", "k", "v", "--dir", "other")
    with monkeypatch.context() as patch:
        patch.setenv(variable, "data")
        cli.ok("put", "k", "v")
    assert cli.ok("get", "k") == "v"
