"""What the command line says after a mistake, or when a part of the work has failed."""

from __future__ import annotations

import sys
from functools import partial

import pytest

from marram.foundation.env.installation import install_command
from marram.foundation.env.layout import MEMBER
from tests.cli.running import Cli


@pytest.fixture
def cli(monkeypatch, capfdbinary, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Cli(monkeypatch, capfdbinary)


@pytest.mark.parametrize("end", [b"", b"QUIT\n"])
def test_a_piped_shell_says_how_many_commands_failed(cli, end):
    done = cli("shell", stdin=b'PUT a x\nINCR a\n\n# a note\nGET "a\nGET a\n' + end)
    assert (done.code, done.error) == (1, "2 of the commands failed")
    assert cli.ok("shell", stdin=b"GET a\nGET b\n" + end).startswith("x\nError: key not found\n")
    done = cli("shell", stdin=b"MULTI\nSET b 1\nINCR a\nEXEC\n" + end)
    assert (done.code, done.error) == (1, "1 of the commands failed")


def test_a_shell_adds_nothing_to_the_log_of_a_stopped_node(cli, tmp_path):
    cli.ok("shell", "--dir", "node", stdin=b"SET k old\nSET brief v PX 1\n")
    (tmp_path / "node" / MEMBER).touch()
    shell = partial(cli, "shell", "--dir", "node", "-c")
    position = shell("POSITION").text
    promotions = "REPLICAOF NO ONE", "slaveof no one"
    for write in ("SET k new", "FLUSHALL", "ACL SETUSER ann on", *promotions):
        done = shell(write)
        assert b"belongs to a cluster node" in done.out + done.err, write
    assert [shell(each).code for each in ("EXISTS brief", "CHECKPOINT")] == [0, 0]
    assert (shell("GET k").text, shell("POSITION").text) == ("old\n", position)


def test_a_likely_guess_is_led_to_the_right_form(cli):
    assert "Did you mean 'put'?" in cli("set", "k", "v").error
    assert "Did you mean '--help'?" in cli("help").error
    assert "such as 127.0.0.1:7379" in cli("get", "k", "--connect", "7379").error
    cli.ok("put", "k", "v")
    cli.ok("backup", "copy")
    assert "is a single backup" in cli("backup", "copy", "--list").error


def test_the_advice_to_install_names_the_running_interpreter(monkeypatch, tmp_path):
    monkeypatch.setattr(sys, "prefix", str(tmp_path))
    monkeypatch.setattr(sys, "executable", "/pipx/bin/python")
    assert install_command("cli") == '/pipx/bin/python -m pip install "marram[cli]"'
    monkeypatch.setattr(sys, "executable", "/my tools/python")
    assert install_command("cli") == '"/my tools/python" -m pip install "marram[cli]"'
    (tmp_path / "pyvenv.cfg").write_text("uv = 0.9.0\n")
    assert install_command("cli") == 'uv pip install --python "/my tools/python" "marram[cli]"'


def test_an_import_accounts_for_the_commands_of_an_append_only_log(cli, tmp_path):
    def imported(aux, rest, *flags):
        unchecked = bytes(8)
        file = b"REDIS0010\xfa%b\x00\x01k\x01v\xff%b%b" % (aux, unchecked, rest)
        return cli("import", "-", *flags, stdin=file)

    base, snapshot = b"\x08aof-base\xc0\x01", b"\x08aof-base\xc0\x00"
    command, way = b"*2\r\n$3\r\nDEL\r\n$1\r\nk\r\n", "import from that server"
    for rest in (b"", b"5a" * 20):
        assert imported(snapshot, rest) == (0, b"OK (1 key copied, 2 bytes)\n", b"")
    done = imported(snapshot, b"REDIS0010")
    assert done.code == 1 and "`head -c 35 FILE`" in done.error
    for done in (
        imported(base, b""),
        imported(snapshot, command),
        imported(b"\x0caof-preamble\xc0\x01", b"#TS:1\r\n" + command),
        cli("import", "-", stdin=command),
        cli("import", tmp_path),
    ):
        assert done.code and not done.out and way in done.error
