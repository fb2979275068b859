"""The commands that take --connect, at one member of several groups that share the keys."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.api.client.spread import address_of, two_groups
from tests.cli.running import Cli
from tests.server.serving import serving


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with two_groups(tmp_path_factory.mktemp("groups")) as (first, _):
        yield address_of(first)


def test_each_key_goes_to_its_group_and_all_come_back(
    cli: Cli, address: str, tmp_path: Path
) -> None:
    rows = [{"key": f"k{n:03}", "value": "v"} for n in range(100)]
    rows.append({"key": "l", "value": "v", "deadline_ms": 4_000_000_000_000})
    lines = b"".join(json.dumps(row).encode() + b"\n" for row in rows)
    assert cli.ok("load", "--connect", address, stdin=lines) == "OK (101 records)\n"
    dumped = cli("dump", "--connect", address)
    found = [json.loads(line) for line in dumped.out.splitlines()]
    assert sorted(found, key=lambda row: str(row["key"])) == rows
    for key in "ab":
        assert cli.ok("put", "--connect", address, key, key) == "OK\n"
        assert cli.ok("get", "--connect", address, key) == key
        assert cli.ok("shell", "--connect", address, "-c", f"GET {key}") == f"{key}\n"
    assert cli.ok("scan", "--connect", address, "--limit", 3).split() == [
        "a",
        "a",
        "b",
        "b",
        "k000",
        "v",
    ]
    with serving(tmp_path / "source") as source:
        at = address_of(source)
        assert (
            cli.ok("load", "--connect", at, stdin=lines.replace(b'"k0', b'"i0'))
            == "OK (101 records)\n"
        )
        for how, copied in (("--replace", 101), ("--keep-existing", 0)):
            reported = cli.ok("import", f"redis://{at}", "--connect", address, "--json", how)
            assert json.loads(reported)["copied"] == copied
    assert cli.ok("delete", "--connect", address, "a", "b") == "OK\n"


def test_the_shell_shows_the_keys_of_all_groups(cli: Cli, address: str) -> None:
    def ask(*lines: str) -> Any:
        typed = "\n".join(lines).encode()
        reported = cli.ok("shell", "--json", "--connect", address, stdin=typed)
        return [json.loads(line) for line in reported.splitlines()][-1]

    keys = [f"k{number:02}" for number in range(40)]
    assert ask("FLUSHALL", *(f"SET {key} v" for key in keys), "DBSIZE") == 40
    assert ask("KEYS *") == keys
    assert [row["key"] for row in ask("SCAN k")] == keys
    assert [row["key"] for row in ask("SCAN k REVERSE LIMIT 30")] == keys[:9:-1]
    found, cursor = [], "0"
    while cursor != "0" or not found:
        cursor, some = ask(f"SCAN {cursor} COUNT 7")
        found += some
    assert sorted(found) == keys
    assert ask("FLUSHDB", "DBSIZE") == 0
