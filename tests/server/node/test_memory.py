"""What the system has no memory for is refused by itself: nothing of it is there, others go on."""

from __future__ import annotations

import pytest

from marram import compiled
from marram.errors import OutOfMemory
from marram.foundation.protocol.replies import OK, ErrorReply
from marram.storage.engines.engine import LARGE_BYTES
from tests.machine import needs_lua
from tests.server.node.harness import Client, World

REFUSED = "OOM not enough memory"


def leave_little(world: World) -> None:
    """Memory for small writes, and none for what takes more than LARGE_BYTES at once."""
    world.machine.free_memory = world.store.engine.growth_bytes() + LARGE_BYTES + 10_000


def check_refused(world: World, client: Client, *words: str | int) -> None:
    last = world.store.last
    assert client.error(*words).startswith(REFUSED)
    assert world.store.last == last
    assert world.store.failure is None
    assert client("SET", "small", "1") == OK


def test_a_string_that_grows_too_large(world: World, client: Client) -> None:
    client("SET", "s", "1" * 2_000_000)
    leave_little(world)

    check_refused(world, client, "SETRANGE", "big", 400_000_000, "x")
    check_refused(world, client, "SETBIT", "big", 3_200_000_000, 1)
    check_refused(world, client, "BITFIELD", "big", "SET", "u8", 3_200_000_000, 1)
    check_refused(world, client, "APPEND", "s", "x")

    assert client("EXISTS", "big") == 0
    assert client("STRLEN", "s") == 2_000_000
    assert client("DEL", "s") == 1, "what makes room is taken"


def test_a_hash_that_has_to_be_copied_or_enlarged(world: World, client: Client) -> None:
    for first in range(0, 10_900, 100):
        client("HSET", "h", *(word for at in range(first, first + 100) for word in (at, "v")))
    leave_little(world)

    with world.store.lock:
        pin = world.store.engine.snapshot(world.store.last)
    if compiled.state() == "compiled":  # the copy shares what does not change
        assert client("HSET", "h", "0", "new") == 0
    else:
        check_refused(world, client, "HSET", "h", "0", "new")
    world.store.release(pin)
    replies = [client("HSET", "h", at, "v") for at in range(10_900, 10_930)]
    world.machine.free_memory *= 2

    refused = [reply.text for reply in replies if isinstance(reply, ErrorReply)]
    assert refused, "its table is full at 10923"
    assert all(text.startswith(REFUSED) for text in refused)
    assert client("HLEN", "h") == 10_930 - len(refused)
    assert client("HSET", "h", "0", "new", "one more", "v") == 1


@needs_lua
def test_one_command_of_several(world: World, client: Client) -> None:
    leave_little(world)
    client("MULTI")
    client("SET", "a", "1")
    client("SETRANGE", "big", 400_000_000, "x")
    client("SET", "b", "2")

    first, refused, last = client("EXEC")

    assert (first, last) == (OK, OK)
    assert refused.text.startswith(REFUSED)
    script = "redis.call('SET', 'c', 3) return redis.pcall('SETRANGE', 'big', 400000000, 'x')"
    assert REFUSED in client.error("EVAL", script, 0)
    assert client("MGET", "a", "b", "c", "big") == [b"1", b"2", b"3", None]


def test_small_writes_are_refused_before_all_memory_is_gone(world: World, client: Client) -> None:
    client("SET", "k", "1")
    world.machine.free_memory = 2 * LARGE_BYTES

    replies = [client("SET", n, "v" * 100_000) for n in range(12)]

    assert replies[0] == OK
    assert isinstance(replies[-1], ErrorReply)
    assert replies[-1].text.startswith(REFUSED)
    assert client("DEL", "k") == 1
    assert world.store.failure is None
    with pytest.raises(OutOfMemory, match="not enough memory"):
        world.store.writer.begin_unit(LARGE_BYTES)
