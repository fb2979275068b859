"""Reads the change feed for streaming responses: HTTP's /v1/watch and gRPC's Watch.

It runs CHANGES in a loop. The first CHANGES does not block, so that an invalid request is refused
before anything was sent. Each further one runs only when the caller has consumed the previous
reply, so a slow client costs the memory of one reply. gRPC has many feeds on one connection, so it
also passes a ReplyRoom, which limits their replies together.

A node of a cluster reads its own log while it leads the only shard that the cluster has ever had.
Otherwise it forwards the merged feed of all shards. An open feed switches over after the last
position that it has delivered.

Not here: the format of events on the wire (http/watch.py, grpc/key_values.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Sequence
from typing import Final, NamedTuple, Protocol

from marram.foundation.coding.event import Event, from_fields, without_marks
from marram.foundation.knobs import knob
from marram.server.listeners.ack_headers import read_position
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.refused import Refused
from marram.server.node.features.feeds import EVENT_BYTES
from marram.storage.store.read.feed import ANSWER_BYTES

# An idle feed yields this often, as a keep-alive.
_BLOCK_MS: Final = 10_000
_MOVES: Final = frozenset((b"given", b"taken"))
_COUNT: Final = knob("listeners.feed.count", 500)
# After these errors of a node, another one may lead.
_NOT_LEADING: Final = ("not_leader", "no_leader", "outcome_unknown")


class ReplyRoom(Protocol):
    """The memory that a call shares with the other calls of its connection."""

    @property
    def short_bytes(self) -> int:
        """A reply up to this length needs no room."""

    @property
    def spare_bytes(self) -> int:
        """How much the call should read at once."""

    def keep(self, size_bytes: int) -> bool:
        """Count the call with size_bytes from now on. Returns False if there is no room."""

    async def wait_for_room(self, size_bytes: int) -> None:
        """Reserve about size_bytes, so that the next keep() succeeds."""


class Changes(NamedTuple):
    """One reply of CHANGES. position: where to resume after it; "" during the initial snapshot."""

    position: str
    events: list[Event]


async def read_changes(
    calls: Calls,
    call: Call,
    prefix: bytes,
    after: str,
    *,
    snapshot: bool,
    room: ReplyRoom | None = None,
) -> AsyncIterator[Changes]:
    """Yield the changes after the position `after` ("" for from now on) until the server stops.

    snapshot: begin with all existing keys if there is no position, or if the log does not continue
    from it. room: limits what is read and kept; the caller must drop the events that it has sent.
    Raises Refused.
    """
    shard = calls.shard
    # The first request of a feed need not name its keys, so check the permission for them here.
    await call.check_permission([b"CHANGES", b"", b"PREFIX", prefix])
    bare = read_position(after, "after").bare if after else None
    # A position without a mark may be a reply's, of any shard.
    if bare and not bare.mark and shard and not shard.resumes_bare:
        if not snapshot:
            raise Refused(410, "log_gone", "the position names no shard: begin with a snapshot")
        after = ""
    has_begun = False
    try:
        async for changes in _read_here(calls, call, prefix, after, room, snapshot=snapshot):
            after, has_begun = changes.position, True
            yield changes
    except Refused as error:
        # Unless the feed is open, a shard without a leader refuses it as soon as other requests.
        if shard is None or error.code not in (_NOT_LEADING if has_begun else _NOT_LEADING[:1]):
            raise
    if shard is not None and not (has_begun and calls.is_stopping):
        async for changes in _read_at_leaders(calls, call, prefix, after, room, snapshot=snapshot):
            yield changes


async def _read_here(
    calls: Calls, call: Call, prefix: bytes, after: str, room: ReplyRoom | None, *, snapshot: bool
) -> AsyncIterator[Changes]:
    """Yield this node's changes, until the server stops, or until they would be incomplete."""
    cursor = after.encode() if after or snapshot else b"$"
    options, count, shard = [b"PREFIX", prefix], _COUNT, calls.shard
    if shard is not None:
        options.append(b"MOVES")
    if snapshot:
        options.append(b"SNAPSHOT")
    # The first CHANGES has no BLOCK option, and runs even if the server is stopping.
    block: list[bytes] = []
    marked: list[bytes] = []
    while not (block and calls.is_stopping):
        # A change of the options would restart a copy.
        if not cursor.startswith(b"copy"):
            marked = [b"MARKED"] if calls.gives_marks else []
        if room is not None and cursor.startswith(b"copy"):
            # A piece of a copy can't be read twice, so it needs its room beforehand.
            await room.wait_for_room(ANSWER_BYTES)
        args = [b"CHANGES", cursor, *options, *marked, b"COUNT", b"%d" % count, *block]
        if shard is not None and (shard.is_sharded or call.redirection(args)):
            return
        (reply,) = await call.execute(args)
        if room is not None and isinstance(reply, list):
            items, size_bytes = len(reply[1]) // 6, size_of(reply[1][2::6], reply[1][3::6])
            count = min(items_for(room.spare_bytes, items, size_bytes), _COUNT)
            if not room.keep(size_bytes):
                reply.clear()
                await room.wait_for_room(size_bytes)
                continue
        await calls.wait_committed(call, reply)
        cursor, flat = reply
        if shard is not None and (shard.is_sharded or not _MOVES.isdisjoint(flat[1::6])):
            return
        if flat:
            await calls.wait_for_turn()
        block = [b"BLOCK", b"%d" % _BLOCK_MS]
        position = "" if cursor.startswith(b"copy") else cursor.decode()
        changes = Changes(position, from_fields(flat))
        flat.clear()
        yield changes
        if room is not None:
            room.keep(0)


async def _read_at_leaders(
    calls: Calls, call: Call, prefix: bytes, after: str, room: ReplyRoom | None, *, snapshot: bool
) -> AsyncIterator[Changes]:
    """Yield the merged feed of all shards, until the server stops."""

    async def make_room(is_long: bool) -> None:
        if room is not None and is_long:
            await room.wait_for_room(ANSWER_BYTES)
        elif room is not None:
            room.keep(0)

    leaders, short_bytes = call.forwarding(), 0 if room is None else room.short_bytes
    begin = leaders.begin_feed(prefix, after, short_bytes, make_room, snapshot=snapshot)
    position = await call.at_leaders(begin)
    events: list[Event] = []
    while True:
        if not calls.gives_marks:
            position = without_marks(position)
            events[:] = [each._replace(position=without_marks(each.position)) for each in events]
        if room is not None:
            size_bytes = size_of([each.key for each in events], (each.value for each in events))
            if not room.keep(size_bytes):
                await room.wait_for_room(size_bytes)
        if events:
            await calls.wait_for_turn()
        yield Changes(position, events)
        if calls.is_stopping:
            return
        position, events = await call.at_leaders(leaders.read_feed(_BLOCK_MS / 1000))


def size_of(keys: Sequence[bytes], values: Iterable[bytes | None]) -> int:
    """Return about how much memory the entries or events with these keys and values take."""
    return EVENT_BYTES * len(keys) + sum(map(len, keys)) + sum(map(len, filter(None, values)))


def items_for(room_bytes: int, items: int, size_bytes: int) -> int:
    """Return how many items fit into room_bytes, if `items` have taken size_bytes; at least 1."""
    return max(1, room_bytes * items // size_bytes if items else room_bytes // EVENT_BYTES)
