"""docs/protocols/http.md: its examples answer what it says, its tables name what there is."""

from __future__ import annotations

import re
import shlex
import subprocess
from pathlib import Path

import pytest

from marram.foundation.protocol.replies import ErrorReply
from marram.server.config import OPTIONS
from marram.server.listeners.calls import Calls
from marram.server.listeners.http.app import ROUTES
from marram.server.replication.replication import Replication
from tests.server.serving import Running, serving

PAGE = (Path(__file__).parents[2] / "docs" / "protocols" / "http.md").read_text()
EXAMPLES = re.findall(r"^    \$ (curl .*)\n    (.*)$", PAGE, re.MULTILINE)


def curl(running: Running, command: str) -> str:
    """What a curl command of the page prints in a shell."""
    assert "http://127.0.0.1:7380/" in command
    line = command.replace(":7380/", f":{running.address('http')[1]}/")
    return subprocess.check_output(["bash", "-c", f"{line} --silent --noproxy '*'"], text=True)


@pytest.mark.slow
def test_the_examples_answer_as_printed(tmp_path: Path) -> None:
    assert len(EXAMPLES) > 10
    with serving(tmp_path, http_port=0) as running:
        for command, printed in EXAMPLES:
            assert curl(running, command) == printed, command


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: route.name)
def test_every_route_is_on_the_page(route: object) -> None:
    path = route.path.replace(":path", "")  # type: ignore[attr-defined]
    assert (
        f"`{route.method} {path}" in PAGE
        or f"curl '{path}" in PAGE
        or (
            path
            in (  # type: ignore[attr-defined]
                "/v1/kv",
                "/v1/batch",
                "/openapi.json",
            )
            and path in PAGE
        )
    )


def test_the_consoles_example_user_sees_no_other_keys_name(tmp_path: Path) -> None:
    page = (Path(__file__).parents[2] / "docs" / "console.md").read_text()
    (line,) = re.findall(r"ACL SETUSER support .*", page)
    with serving(tmp_path) as running, running.connect() as client:
        client.ask(b"MSET", b"session:1", b"v", b"secret", b"v")
        client.ask(*[word.encode() for word in shlex.split(line)])
        client.ask(b"AUTH", b"support", b"a long secret")
        assert client.ask(b"SCAN", b"0")[1] == client.ask(b"KEYS", b"*") == [b"session:1"]
        assert client.ask(b"RANDOMKEY") == b"session:1"
        assert client.ask(b"SCANRANGE", b"a", b"z", b"KEYS").code == "NOPERM"
        assert client.ask(b"SCANRANGE", b"session:", b"session;", b"KEYS") == [b"session:1"]


def test_its_limits_have_the_defaults_it_says() -> None:
    defaults = {option.flag: option.server_default for option in OPTIONS}
    rows = re.findall(r"^\| `(--http-[\w-]+)` \| (\d+)( MiB)? \|", PAGE, re.MULTILINE)
    assert len(rows) == 4
    for flag, number, mib in rows:
        assert defaults[flag] == int(number) * (1 << 20 if mib else 1), flag


def test_a_commands_error_has_the_status_and_code_of_its_row_in_the_manual(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = (Path(__file__).parents[2] / "docs" / "errors.md").read_text()
    rows = re.findall(r"\| (`[A-Z]{3,}\b[^|]*) \| (\d{3} `[^|]*) \|", text)
    cases = [(word, http) for redis, http in rows for word in re.findall(r"`([A-Z]+)`", redis)]
    assert len(cases) > 20
    with serving(tmp_path) as running:
        calls = Calls("http", running.server.node, running.server._committer)
        monkeypatch.setattr(Replication, "primary", {"http": "127.0.0.1:1"})
        for word, http in cases:
            if word != "CONFLICT":  # it needs a snapshot, which no request leaves open
                refused = calls.refusal_of(ErrorReply(f"{word} 1 why"))
                assert re.search(rf"{refused.status}\D*`{refused.code}`", http), word
