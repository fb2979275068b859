"""MIGRATE loses no write that is made while its keys are in flight."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Any

import pytest

from marram.foundation.protocol.replies import OK, Reply
from marram.server.node.copying import migrate_command
from tests.server.node.harness import Client, World

MIGRATE = ("MIGRATE", "target", 1, "", 0, 1000, "KEYS", "a", "b")


class Target:
    """Another node as MIGRATE's target. meanwhile() runs after each exchange that sends keys."""

    def __init__(self, client: Client) -> None:
        self.client = client
        self.meanwhile: Callable[[], Any] = lambda: None

    def exchange(self, commands: Sequence[Sequence[bytes]]) -> list[Reply]:
        replies = [self.client(*command) for command in commands]
        if commands[0][0] != b"SELECT":
            self.meanwhile()
        return replies

    def close(self) -> None:
        pass


@pytest.fixture
def target(world: World, client: Client) -> Iterator[Target]:
    other = World()
    made = Target(other.client())
    world.node.copies.connect = lambda host, port, timeout_s: made
    client("MSET", "a", "old", "b", "old")
    yield made
    other.close()


@pytest.mark.parametrize(("write", "left"), [(("SET", "a", "new"), b"new"), (("DEL", "a"), None)])
def test_a_key_that_changes_in_flight_is_sent_again(
    world: World, client: Client, target: Target, write: tuple[str, ...], left: bytes | None
) -> None:
    def write_once() -> None:
        target.meanwhile = lambda: None
        world.client()(*write)

    target.meanwhile = write_once
    assert client(*MIGRATE) == OK
    assert target.client("MGET", "a", "b") == [left, b"old"]
    assert client("DBSIZE") == 0


def test_a_key_that_keeps_changing_stays_at_the_source(
    world: World, client: Client, target: Target
) -> None:
    def append() -> None:
        world.machine.advance(600)
        world.client()("APPEND", "a", "+")

    target.meanwhile = append
    assert "kept changing" in client.error(*MIGRATE)
    assert client("MGET", "a", "b") == [b"old++", None]


def test_keys_that_are_sent_in_pieces_stay_until_the_target_has_answered(
    client: Client, target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lose_the_second_answer() -> None:
        if target.client("DBSIZE") == 2:
            raise ConnectionResetError

    monkeypatch.setattr(migrate_command, "_PIECE_BYTES", 1)
    target.meanwhile = lose_the_second_answer
    assert client.error(*MIGRATE).startswith("IOERR")
    assert client("MGET", "a", "b") == [b"old", b"old"]
    exchanges: list[None] = []
    target.meanwhile = lambda: exchanges.append(None)
    assert client(*MIGRATE[:6], "REPLACE", *MIGRATE[6:]) == OK
    assert (len(exchanges), client("DBSIZE")) == (2, 0)
    assert target.client("MGET", "a", "b") == [b"old", b"old"]
