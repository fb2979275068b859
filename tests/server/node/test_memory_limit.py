"""One server under a memory limit at which the kernel would kill it."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.api.client.refusals import refusal
from marram.errors import OutOfMemory
from marram.foundation.protocol.replies import OK
from tests.server.node.harness import World

MB = 1 << 20


@pytest.fixture
def server() -> Iterator[World]:
    world = World(engine="memory")
    yield world
    world.store.close()


def leave(server: World, free_mb: float, limit_mb: int = 1000) -> None:
    server.node.replication.room.memory.read = lambda: [(int(free_mb * MB), limit_mb * MB)]
    server.node.tick()


@pytest.mark.parametrize(("limit_mb", "reserve_mb"), [(100, 20), (512, 64), (2000, 200)])
def test_new_data_is_refused_only_within_the_reserve(server, limit_mb, reserve_mb):
    client = server.client()
    leave(server, reserve_mb + 0.1, limit_mb)
    assert client("SET", "k", "v") == OK
    leave(server, reserve_mb, limit_mb)
    assert isinstance(refusal(client("SET", "k", "w")), OutOfMemory)
    assert client("GET", "k") == b"v"


def test_a_deletion_lets_no_data_pass_behind_it(server: World) -> None:
    client = server.client()
    client("SET", "k", "v")
    leave(server, 1)
    assert client("DEL", "k") == 1
    assert "control group" in client.error("SET", "k", "v")


def test_a_short_command_that_allocates_much_is_refused(server: World) -> None:
    leave(server, 110)
    assert "control group" in server.client().error("SETRANGE", "k", 20 * MB, "v")


def test_deleted_keys_count_as_room_but_never_for_the_whole_reserve(server: World) -> None:
    client = server.client()
    client("SET", "large", "v" * 3 * MB)
    leave(server, 2, 10)
    assert "control group" in client.error("SET", "k", "v")
    client("DEL", "large")
    assert client("SET", "k", "v") == OK
    leave(server, 0.5, 10)
    assert "control group" in client.error("SET", "k", "v")


def test_memory_that_the_allocator_can_give_back_is_free(server: World) -> None:
    memory = server.node.replication.room.memory
    leave(server, 1)
    memory.trim = lambda: setattr(memory, "read", lambda: [(500 * MB, 1000 * MB)])
    server.node.tick()
    assert memory.fill_ratio == pytest.approx(0.6)
    assert server.client()("SET", "k", "v") == OK


@pytest.mark.parametrize(("free_mb", "expected"), [(200, 0), (199, 1), (110, 10)])
def test_trims_take_a_twentieth_of_the_time_only_if_memory_runs_out(server, free_mb, expected):
    trims = []
    server.node.replication.room.memory.trim = lambda: trims.append(server.machine.advance(10))
    for _ in range(190):
        leave(server, free_mb)
        server.machine.advance(10)
    assert len(trims) == expected


@pytest.mark.parametrize(
    ("policy", "max_mb", "limit_mb", "is_left_alone"),
    [
        ("allkeys-lru", 600, 900, True),
        ("allkeys-lru", 601, 900, False),
        ("allkeys-lfu", 36, 100, True),
        ("allkeys-lfu", 37, 100, False),
        ("allkeys-random", 100, 256, True),
        ("allkeys-lru", 0, 900, False),
        ("volatile-lru", 100, 900, False),
        ("noeviction", 100, 900, False),
    ],
)
def test_only_a_cache_that_is_well_below_the_limit_is_never_refused(
    server, policy, max_mb, limit_mb, is_left_alone
):
    client = server.client()
    assert client("CONFIG", "SET", "maxmemory", max_mb * MB, "maxmemory-policy", policy) == OK
    leave(server, 1, limit_mb)
    assert (client("SET", "k", "v") == OK) == is_left_alone
    assert server.node.replication.room.memory.fill_ratio == 1
