"""The web console's files and its manual. tests/system/console has the tests in a browser."""

from __future__ import annotations

import re
import shutil
import subprocess
from hashlib import sha256
from pathlib import Path

import pytest

import marram.server
from marram.foundation.protocol.replies import Simple
from tests.server.serving import serving

FOLDER = Path(marram.server.__file__).parent / "console"
DOCS = Path(__file__).parents[2] / "docs"


def test_vendored_files_match_the_checksums_in_the_licences() -> None:
    text = (FOLDER / "licences.txt").read_text()
    named = dict(re.findall(r"^([\w.-]+)\n(?:    .*\n){2}    ([0-9a-f]{64})$", text, re.MULTILINE))
    assert named == {
        path.name: sha256(path.read_bytes()).hexdigest()
        for path in FOLDER.iterdir()
        if re.search(r"-\d+\.\d+", path.name)
    }


def test_only_files_of_the_folder_are_served(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0) as running:
        for name in ("../http.py", "..%2Fconfig.py", "%2e%2e/config.py", "/etc/passwd", "", "."):
            with running.connect("http") as web:
                web.send(f"GET /page/{name} HTTP/1.0\r\n\r\n".encode())
                assert web.socket.recv(100).startswith(b"HTTP/1.1 404 "), name


@pytest.mark.redis
@pytest.mark.skipif(not shutil.which("redis-cli"), reason="needs redis-tools")
def test_the_pages_read_only_user_cannot_change_permissions(tmp_path: Path) -> None:
    (line,) = re.findall(r"^\$ (.*SETUSER.*)", (DOCS / "console.md").read_text(), re.MULTILINE)
    with serving(tmp_path) as running, running.connect() as client:
        line = line.replace("7379", str(running.address("resp")[1]))
        assert subprocess.check_output(["bash", "-c", line]) == b"OK\n"
        assert client.ask(b"ACL", b"DRYRUN", b"support", b"ACL", b"WHOAMI") == Simple("OK")
        assert b"no permissions" in client.ask(*b"ACL DRYRUN support ACL SETUSER support".split())


def test_no_page_gives_a_shell_an_acl_rule_without_quotes() -> None:
    for path in DOCS.rglob("*.md"):
        for line in re.findall(r"^(?:\$ | {4}).*", path.read_text(), re.MULTILINE):
            assert not re.search(r" [+-]\w+\|\w", re.sub(r"'.*?'|\".*?\"", "", line)), path
