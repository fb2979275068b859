"""Long work on a large collection is done in the background, while other clients are served."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from marram import compiled
from marram.foundation.coding import live
from marram.foundation.coding.collections import List
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES
from marram.foundation.coding.streams import Stream
from marram.foundation.native.elements import defer_freeing, unfreed
from marram.foundation.protocol.replies import OK, ErrorReply, loose
from marram.server.node.clients import NOT_RUN
from marram.server.node.deferred import Deferred
from marram.server.node.key_slots import OWN_CLIENT
from tests.machine import needs_lua
from tests.server.node.harness import Client, World

ELEMENTS = [b"%0700d" % n for n in range(200)]
assert sum(map(len, ELEMENTS)) > LARGE_COLLECTION_BYTES


def begin(client: Client, *words: str | bytes) -> Deferred:
    """Send a command that has to wait, and let no background work run."""
    args = [word if isinstance(word, bytes) else word.encode() for word in words]
    reply = client.world.node.execute(client.session, args)
    assert isinstance(reply, Deferred), reply
    assert not reply.done
    return reply


def elements(client: Client, key: str) -> Any:
    return loose(client("LRANGE", key, 0, -1))


@pytest.fixture
def decodings(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """For each large value that is decoded, whether that was done in the background."""
    found: list[bool] = []

    def decoded(entry: Any, type_: int, since: int, pause: Any = None) -> Any:
        if entry and type(entry.value) is bytes and len(entry.value) >= LARGE_COLLECTION_BYTES:
            found.append(pause is not None)
        return original(entry, type_, since, pause)

    original = live.decoded
    for module in ("marram.foundation.coding.live", "marram.storage.store.keyspace_reader"):
        monkeypatch.setattr(f"{module}.decoded", decoded)
    return found


@pytest.fixture
def reopened() -> Iterator[World]:
    """A node whose store has the lists `a` and `b`, as a restart leaves them."""
    first = World()
    for key in "ab":
        first.client()("RPUSH", key, *ELEMENTS)
    first.client()("SAVE")
    first.close()
    world = World(machine=first.machine)
    yield world
    world.close()


def test_a_stored_collection_is_decoded_once_for_all_clients_that_wait_for_it(
    reopened: World, decodings: list[bool]
) -> None:
    reader, writer, other, gone = (reopened.client() for _ in range(4))
    waiting = [begin(reader, "LLEN", "a"), begin(writer, "RPUSH", "a", "last")]
    begin(gone, "RPUSH", "a", "never")
    gone.close()
    assert other("SET", "k", "v") == OK
    reopened.settle()
    assert [each.reply for each in waiting] == [200, 201]
    assert elements(other, "a") == [*ELEMENTS, b"last"]
    assert decodings == [True]
    assert "cmdstat_llen:calls=1," in repr(other("INFO", "commandstats"))


def test_only_a_handle_gives_up_a_postponed_command_by_closing_its_sending_side(
    reopened: World,
) -> None:
    handle, http, redis = clients = [reopened.client() for _ in range(3)]
    handle("CLIENT", "SETINFO", "LIB-NAME", OWN_CLIENT)
    handle("CLIENT", "SETINFO", "LIB-VER", "0.7.0")
    http.session.lib_name = OWN_CLIENT
    waiting = [begin(each, "RPUSH", "a", "last") for each in (handle, http, redis)]
    for each in clients:
        each.session.is_connected = lambda: False
    reopened.settle()
    assert [each.reply for each in waiting] == [ErrorReply(NOT_RUN), 201, 202]


def test_a_command_gets_all_its_collections_although_they_push_each_other_out_of_the_cache(
    reopened: World,
) -> None:
    if reopened.store.engine.name == "lsm":
        reopened.store.engine.map.tables.large._capacity_bytes = 0  # type: ignore[attr-defined]
    client = reopened.client()
    assert client("LMOVE", "a", "b", "LEFT", "RIGHT") == ELEMENTS[0]
    assert (client("LLEN", "a"), client("LLEN", "b")) == (199, 201)


def test_a_decode_whose_result_was_invalidated_is_repeated_in_the_background(
    reopened: World, decodings: list[bool]
) -> None:
    client, engine = reopened.client(), reopened.store.engine
    waiting = begin(client, "LLEN", "a")
    reopened.machine.run_background()
    if engine.name == "lsm":
        engine.map.tables.large.drop(None)  # type: ignore[attr-defined]  # as when a blob is collected
    reopened.settle()
    assert (waiting.reply, decodings) == (200, [True])


@needs_lua
def test_a_write_during_a_decode_is_not_undone(reopened: World) -> None:
    waiting, other = begin(reopened.client(), "LLEN", "a"), reopened.client()
    other("MULTI")
    other("RPUSH", "a", "last")
    assert other("EXEC") == [201]  # a transaction cannot wait, and decodes it by itself
    assert other("EVAL_RO", "return redis.call('llen', 'b')", 0) == 200
    reopened.settle()
    assert waiting.reply == 201


def test_a_collection_stays_decoded_through_checkpoints_and_renames(
    world: World, client: Client, decodings: list[bool]
) -> None:
    client("RPUSH", "a", *ELEMENTS)
    for turn, (source, target) in enumerate(("ab", "bc"), 1):
        client("SAVE")
        assert client("RPUSH", source, "more") == 200 + turn
        client("SAVE")
        assert client("RENAME", source, target) == OK
    client("MULTI")
    client("MOVE", "c", 1)
    assert client("EXEC") == [1]
    client("SELECT", 1)
    assert elements(client, "c") == [*ELEMENTS, b"more", b"more"]
    assert decodings == []


def test_writers_of_a_key_wait_for_its_rename_and_other_commands_do_not(
    world: World, client: Client
) -> None:
    client("RPUSH", "a", *ELEMENTS)
    client("EXPIRE", "a", 100)
    writer, other = world.client(), world.client()
    renamed, pushed = begin(client, "RENAME", "a", "b"), begin(writer, "RPUSH", "a", "new")
    assert (other("LLEN", "a"), other("SET", "b", "overwritten")) == (200, OK)
    world.settle()
    assert (renamed.reply, pushed.reply) == (OK, 1)
    assert not world.node.needs_checks
    again = World(machine=world.machine.crash_clone(0.0, 1))
    for each in (other, again.client()):
        assert (elements(each, "a"), elements(each, "b")) == ([b"new"], ELEMENTS)
        assert each("TTL", "b") == 100
    again.close()


@needs_lua
def test_a_postponed_command_is_judged_by_the_state_in_which_it_runs_again(
    world: World, client: Client
) -> None:
    client("RPUSH", "a", *ELEMENTS)
    other = world.client()
    refused = begin(client, "RENAMENX", "a", "b")
    other("SET", "b", "first")
    world.settle()
    assert refused.reply == 0
    copied = begin(client, "COPY", "a", "c")
    assert other("EVAL", "return redis.call('rpush', 'a', 'undeclared')", 0) == 201
    world.settle()
    assert copied.reply == 1
    assert elements(other, "c") == [*ELEMENTS, b"undeclared"]
    missing = begin(client, "RENAME", "a", "d")
    other("FLUSHALL")
    world.settle()
    assert missing.reply == ErrorReply("ERR no such key")


def test_dump_gives_the_value_that_it_began_with_and_holds_no_writer_back(
    world: World, client: Client
) -> None:
    client("HSET", "h", *[half for element in ELEMENTS for half in (element, b"1")])
    client("HPEXPIRE", "h", 10, "FIELDS", 1, ELEMENTS[0])
    client("HPEXPIRE", "h", 10**6, "FIELDS", 1, ELEMENTS[1])
    client("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    world.advance(20)
    dumped, other = begin(client, "DUMP", "h"), world.client()
    assert other("HDEL", "h", *ELEMENTS[2:5]) == 3
    world.settle()
    assert other("RESTORE", "copy", 0, dumped.reply) == OK
    assert loose(other("HKEYS", "copy")) == ELEMENTS[1:]
    assert other("HPTTL", "copy", "FIELDS", 2, *ELEMENTS[1:3]) == [10**6 - 20, -1]


def test_a_blocked_client_is_served_from_a_collection_that_arrives_undecoded(
    world: World, client: Client
) -> None:
    client("RPUSH", "a", *ELEMENTS)
    popped = begin(world.client(), "BLPOP", "b", "0")
    assert client("COPY", "a", "b") == 1
    assert popped.reply == [b"b", ELEMENTS[0]]


@pytest.fixture
def in_a_servers_process() -> Iterator[None]:
    if compiled.state() != "compiled":
        pytest.skip("the fallback frees at once")
    defer_freeing(True)
    yield
    defer_freeing(False)


@pytest.mark.usefixtures("deferred_freeing")
def test_a_cleared_map_is_freed_in_the_background() -> None:
    world = World(engine="memory")
    client = world.client()
    client("MSET", *(word for key in range(1500) for word in (key, bytes(1024))))
    assert client("FLUSHALL", "ASYNC") == OK
    assert "lazyfree_pending_objects:1" in str(client("INFO", "memory"))
    world.node.tick()
    world.settle()
    assert "lazyfree_pending_objects:0" in str(client("INFO", "memory"))
    world.close()


def test_a_node_inside_a_program_frees_at_once(world: World, client: Client) -> None:
    world.node.tick()
    world.settle()
    client("SADD", "s", *range(20_000))
    client("DEL", "s")
    assert unfreed() == 0


@pytest.mark.usefixtures("in_a_servers_process")
def test_a_deleted_collection_is_freed_in_the_background(world: World, client: Client) -> None:
    world.node.tick()
    world.settle()
    client("SADD", "s", *range(20_000))
    client("DEL", "s")
    assert unfreed() >= 20_000
    world.node.tick()
    world.settle()
    assert unfreed() == 0


@pytest.mark.usefixtures("in_a_servers_process")
@pytest.mark.parametrize("kind", [List, Stream])
def test_a_list_or_stream_is_freed_in_the_background_except_for_parts_that_a_copy_shares(
    world: World, kind: Any
) -> None:
    def filled(byte: bytes) -> Any:
        made = kind(0)
        for number in range(1, 400):
            if kind is List:
                made.push(byte * 5000, False)
            else:
                made.add([number.to_bytes(16), b"field", byte * 5000])
        return made

    def check_freed_later() -> None:
        assert unfreed()
        world.node.tick()
        world.settle()
        assert not unfreed()

    world.node.tick()
    world.settle()
    copy = filled(b"a").copy(1)
    check_freed_later()
    other = filled(b"b")  # in the memory that was freed, if any was
    assert bytes(copy) == bytes(other).replace(b"b" * 5000, b"a" * 5000)
    del copy
    check_freed_later()


def test_a_long_string_gets_into_the_log_without_a_copy_and_is_recovered() -> None:
    first, long = World(), bytes(range(256)) * 4096
    client = first.client()
    for args in (
        [b"SET", b"short", b"v"],
        [b"SET", b"long", long],
        [b"SETEX", b"ttl", b"99", long],
    ):
        assert first.node.execute(client.session, args) == OK
    (frame,) = first.store.writer.positions.open.frames
    assert [piece is long for piece in frame.pieces] == [False, False, True, False, True]
    for command in (["MULTI"], ["SET", "unit", long], ["SET", "last", "v"], ["EXEC"]):
        client(*command)
    first.close()
    world = World(machine=first.machine)
    client = world.client()
    assert client("MGET", "short", "long", "ttl", "unit", "last") == [b"v", *[long] * 3, b"v"]
    assert [client("TTL", key) for key in ("long", "ttl")] == [-1, 99]
    world.close()
