"""What the command line says after a mistake, or when a part of the work has failed."""

from __future__ import annotations

import sys

import pytest

from marram.foundation.env.installation import install_command
from tests.cli.running import Cli


@pytest.fixture
def cli(monkeypatch, capfdbinary, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Cli(monkeypatch, capfdbinary)


@pytest.mark.parametrize("end", [b"", b"QUIT\n"])
def test_a_piped_shell_says_how_many_commands_failed(cli, end):
    done = cli("shell", stdin=b'PUT a x\nINCR a\n\n# a note\nGET "a\nGET a\n' + end)
    assert (done.code, done.error) == (0, "2 of the commands failed")
    assert cli("shell", stdin=b"GET a\n" + end).error == ""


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
