"""The service KV of marram.proto, over the same node that RESP uses.

* A refused request has changed nothing, unless its error is outcome_unknown. The trailing metadata
  have `x-marram-error`, the same code as in HTTP, and `x-marram-primary` if the client should ask
  another server.
* A request's metadata are HTTP's headers (ack_headers.py), and `authorization`.
* In a cluster, each call covers all shards: what this node cannot serve, it forwards (calls.py).
* Scan reads from a consistent snapshot of each shard, and only as fast as the client receives.
* Get, Scan and Watch take room for what they have read before they wait for its commit, so the
  replies that a leader holds for a heartbeat count too (room.py). A forwarded call takes room
  before it asks for a long reply, because that reply arrives whether there is room or not.
* Watch sends its initial metadata, with the position, once the feed has begun. Every write from
  then on will be delivered.

Not here: running a request's commands (listeners/calls.py), and its login and status (rpc.py).
Threading: the event loop's thread. A request is a coroutine, which is cancelled at its deadline or
by its client.
"""

from __future__ import annotations

import asyncio
import sys
from typing import Any, Final

from marram.commands.call import MAX_ANSWER_BYTES
from marram.errors import InvalidArgument
from marram.foundation.arguments import check_key, check_value
from marram.foundation.coding.event import Event
from marram.foundation.coding.prefix import prefix_range
from marram.foundation.coding.slots import slot_of_range
from marram.foundation.knobs import knob
from marram.foundation.native.grpc_messages import Field, encode_messages
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.grpc import marram_pb2 as messages
from marram.server.config import ServerConfig
from marram.server.control.snapshots import NO_SNAPSHOT
from marram.server.listeners import operations
from marram.server.listeners.ack_headers import read_ack_headers, read_position
from marram.server.listeners.calls import Call, Calls
from marram.server.listeners.feed import items_for, read_changes, size_of
from marram.server.listeners.grpc.rpc import Access, Method, Rpc
from marram.server.listeners.grpc.wire import HEAD, has_more_fields
from marram.server.listeners.operations import Span
from marram.server.listeners.refused import Refused, bad_request

SERVICE: Final[str] = messages.DESCRIPTOR.services_by_name["KV"].full_name
# A scan reads this many entries at once.
_CHUNK: Final = knob("listeners.grpc.chunk", 1000)
# A batch with at most this many checks and changes costs about as much as a Put, so it need not
# queue behind the steps of all feeds and scans.
_SHORT_BATCH: Final = 8
# The fields of a longer batch are counted before it is parsed, since each two bytes may become an
# object. Fields that this release does not know count too, so a few more are allowed.
_COUNTED_BYTES: Final = 1 << 20
_FIELDS_MAX: Final = operations.OPS_MAX + 100
# A stream queues about this many bytes of messages at once.
_PIECE_BYTES: Final = knob("listeners.grpc.piece_bytes", 32 << 10)
_KINDS: Final = {name.lower(): number for name, number in messages.Event.Kind.items()}


class KeyValues:
    """The service KV. Each method is the handler of the proto's method of that name."""

    def __init__(self, calls: Calls, config: ServerConfig) -> None:
        handlers = self.Get, self.Put, self.Delete, self.Scan, self.Batch, self.Watch
        self.methods = [
            Method(f"{SERVICE}/{each.__name__}", each, Access.LOGIN) for each in handlers
        ]
        self._calls = calls
        self._max_key_bytes = config.max_key_bytes
        self._max_value_bytes = config.max_value_bytes

    async def Get(self, rpc: Rpc) -> messages.GetReply:
        """Return the value of a key, and its deadline."""
        request = await rpc.receive(messages.GetRequest.FromString)
        with await self._open(rpc, at_least=request.at_least) as call:
            key = self._key(request.key)
            room, get, ttl = rpc.connection.replies, [b"GET", key], [b"PEXPIRETIME", key]
            redirection = call.redirection(get, key)
            while redirection is None:
                if room.deferred_reads:
                    # Deferred reads all get their values at once, as at the end of a pause.
                    await room.wait(rpc.number)
                room.deferred_reads += 1
                try:
                    value, deadline_ms = await call.execute(get, ttl)
                finally:
                    room.deferred_reads -= 1
                size_bytes = len(value) if type(value) is bytes else 0
                if type(value) is ErrorReply and call.is_redirection(value):
                    redirection, call.has_waited = value, False
                elif call.has_waited:
                    # A write may have come between GET and PEXPIRETIME, so read both again.
                    call.has_waited = False
                elif room.take(rpc.number, size_bytes):
                    break
                else:
                    del value
                    await room.wait(rpc.number, size_bytes)
            else:
                value, deadline_ms = await _get_at_leader(rpc, call, key, redirection)
            await self._calls.wait_committed(call, value)
            # The user's ACL may allow GET but deny PEXPIRETIME.
            self._calls.raise_for(deadline_ms)
        return messages.GetReply(
            found=value is not None,
            value=value or b"",
            deadline_ms=max(0, deadline_ms),
            position=call.position_text(),
        )

    async def Put(self, rpc: Rpc) -> messages.WriteReply:
        """Store a value."""
        request = await rpc.receive(messages.PutRequest.FromString)
        with await self._open(rpc, writes=True) as call:
            put = self._put(request)
            ttl = [] if put.ttl_ms is None else [b"PX", b"%d" % put.ttl_ms]
            (reply,) = await call.execute([b"SET", put.key, put.value, *ttl], key=put.key)
            await self._calls.wait_committed(call, reply)
        return messages.WriteReply(position=call.position_text())

    async def Delete(self, rpc: Rpc) -> messages.WriteReply:
        """Delete a key, if it exists."""
        request = await rpc.receive(messages.DeleteRequest.FromString)
        with await self._open(rpc, writes=True) as call:
            key = self._key(request.key)
            (count,) = await call.execute([b"DEL", key], key=key)
            await self._calls.wait_committed(call, count)
        return messages.WriteReply(position=call.position_text(), existed=bool(count))

    async def Scan(self, rpc: Rpc) -> None:
        """Stream the keys and values of a range, from a consistent snapshot."""
        request = await rpc.receive(messages.ScanRequest.FromString)
        start, stop = prefix_range(request.prefix, request.start or None, request.stop or None)
        with await self._open(rpc) as call:
            snapshot = await self._open_snapshot(call, slot_of_range(request.prefix, start, stop))
            left, count = request.limit or sys.maxsize, _CHUNK
            while left and (stop is None or start < stop):
                span = Span(start, stop, min(left, count), request.reverse)
                cursor, rows, size_bytes = await self._read_entries(rpc, call, snapshot, span)
                # Wait for a turn again, because one heartbeat may have ended the waits of many
                # scans at once.
                await self._calls.wait_for_turn()
                sent = len(rows) // 3
                await _send_all(rpc, rows, 3)
                rpc.keep(0)
                if cursor is None:
                    break
                left -= sent
                count = min(items_for(rpc.spare_bytes, sent, size_bytes), _CHUNK)
                start, stop = (start, cursor) if request.reverse else (cursor, stop)

    async def Batch(self, rpc: Rpc) -> messages.BatchReply:
        """Check and change several keys atomically."""
        request = await rpc.receive(_parse_batch)
        if len(request.checks) + len(request.changes) > _SHORT_BATCH:
            await self._calls.wait_for_turn()
        with await self._open(rpc, writes=True) as call:
            ops = self._operations(request)
            reply: Reply = 1
            if ops:
                (reply,) = await call.execute(operations.commitif(ops), key=ops[0].key)
                await self._calls.wait_committed(call, reply)
        return messages.BatchReply(committed=bool(reply), position=call.position_text())

    async def Watch(self, rpc: Rpc) -> None:
        """Stream changes as they are committed."""
        request = await rpc.receive(messages.WatchRequest.FromString)
        with await self._open(rpc) as call:
            feed = read_changes(
                self._calls,
                call,
                request.prefix,
                request.after,
                snapshot=request.snapshot,
                room=rpc,
            )
            async for changes in feed:
                if not rpc.has_head:
                    begin = request.after if changes.events else changes.position
                    rpc.send_metadata({"x-marram-position": begin})
                fields = _fields_of(changes.events)
                changes.events.clear()
                await _send_all(rpc, fields, 9)
                # Let other clients run. A feed that is behind never blocks, and drain() waits only
                # if many keys match.
                await asyncio.sleep(0)
            raise stopping()

    # -- validating requests -----------------------------------------------------------------------

    def _key(self, key: bytes) -> bytes:
        try:
            return check_key(key, self._max_key_bytes)
        except InvalidArgument as error:
            raise bad_request(str(error)) from None

    def _put(self, request: messages.PutRequest) -> operations.Put:
        try:
            value = check_value(request.value, self._max_value_bytes)
            key = check_key(request.key, self._max_key_bytes)
        except InvalidArgument as error:
            raise bad_request(str(error)) from None
        return operations.Put(key, value, request.ttl_ms or None)

    def _operations(self, request: messages.BatchRequest) -> list[operations.Operation]:
        ops: list[operations.Operation] = []
        for check in request.checks:
            kind = check.WhichOneof("expected")
            if kind is None:
                raise bad_request(
                    "a check must give an expected value, or say whether the key exists"
                )
            value = check.value if kind == "value" else None
            ops.append(operations.Check(self._key(check.key), value, check.exists))
        for change in request.changes:
            if change.HasField("put"):
                ops.append(self._put(change.put))
            elif change.HasField("delete"):
                ops.append(operations.Delete(self._key(change.delete.key)))
            else:
                raise bad_request("a change must be a put or a delete")
        return ops

    # -- sessions and replies ----------------------------------------------------------------------

    async def _open(self, rpc: Rpc, *, writes: bool = False, at_least: str = "") -> Call:
        """Open the request's session, once this server has the positions that it asks for."""
        ack_headers = read_ack_headers(rpc.metadata, writes=writes)
        if ack_headers.position is not None:
            ack_headers = await self._calls.wait_for_position(ack_headers, forwards=True)
        if at_least:
            ack_headers = ack_headers._replace(position=read_position(at_least, "at_least"))
            ack_headers = await self._calls.wait_for_position(ack_headers, forwards=True)
        assert rpc.user is not None
        peer, local = rpc.connection.ends
        return self._calls.open(peer, peer, local, ack_headers, rpc.user, rpc.metadata)

    async def _open_snapshot(self, call: Call, slot: int | None) -> bytes | None:
        """Return the id of a new snapshot; None if the range's snapshots are at the leaders."""
        calls, command = self._calls, [b"SNAPSHOT", b"OPEN"]
        if calls.has_range(slot) and call.redirection(command) is None:
            (opened,) = await call.execute(command)
            if calls.has_range(slot) and not call.is_redirection(opened):
                await calls.wait_committed(call, opened)
                return b"%d" % opened[0]
        await call.at_leaders(call.forwarding().open_snapshots(slot))
        return None

    async def _read_entries(
        self, rpc: Rpc, call: Call, snapshot: bytes | None, span: Span
    ) -> tuple[bytes | None, list[Any], int]:
        """Run SNAPSHOT SCAN, and keep as much of its committed reply as there is room for.

        Returns the cursor, the fields of the entries, and their size in bytes.
        """
        while True:
            await self._calls.wait_for_turn()
            if snapshot is None:
                await rpc.wait_for_room(MAX_ANSWER_BYTES)
                reply = await call.at_leaders(call.forwarding().read_snapshots(span))
            else:
                args = [b"SNAPSHOT", b"SCAN", snapshot, *span.words, b"DEADLINES"]
                (reply,) = await call.execute(args)
            if isinstance(reply, ErrorReply):
                if reply.text == NO_SNAPSHOT:
                    raise Refused(503, "ended", "the scan took longer than a snapshot is kept")
                await self._calls.wait_committed(call, reply)
            cursor, rows = reply
            size_bytes, spare_bytes = _size_of(rows), rpc.spare_bytes
            while size_bytes > spare_bytes and len(rows) > 3:
                del rows[3 * items_for(spare_bytes, len(rows) // 3, size_bytes) :]
                cursor, size_bytes = span.cursor_after(rows[-3]), _size_of(rows)
            if rpc.keep(size_bytes):
                await self._calls.wait_committed(call, reply)
                return cursor, rows, size_bytes
            rows.clear()
            await rpc.wait_for_room(size_bytes)


def stopping() -> Refused:
    """Return the error with which a stop ends a stream."""
    return Refused(503, "stopping", "the server is stopping")


async def _get_at_leader(rpc: Rpc, call: Call, key: bytes, redirection: Reply) -> list[Any]:
    """Return the replies to GET and PEXPIRETIME. A long value is fetched once there is room."""
    # GET comes last. A leader serves other clients while it sends a long reply, so a command behind
    # that reply would have another position, and the read would be repeated for ever.
    commands, most_bytes = ([b"PEXPIRETIME", key], [b"GET", key]), rpc.short_bytes
    while True:
        deadline_ms, value = await call.forward(commands, key, redirection, most_bytes)
        if type(value) is int:
            await rpc.wait_for_room(value)
            most_bytes = 0
        elif not call.has_waited:
            rpc.keep(len(value) if type(value) is bytes else 0)
            return [value, deadline_ms]


def _parse_batch(data: bytes) -> messages.BatchRequest:
    """Parse a batch. Raises Refused if it has too many operations, and DecodeError."""
    if len(data) <= _COUNTED_BYTES or not has_more_fields(data, _FIELDS_MAX):
        request: messages.BatchRequest = messages.BatchRequest.FromString(data)
        if len(request.checks) + len(request.changes) <= operations.OPS_MAX:
            return request
    raise bad_request(f"a batch must have at most {operations.OPS_MAX} checks and changes")


def _size_of(rows: list[Any]) -> int:
    """Return about how much memory the entries of a scan take."""
    return size_of(rows[::3], rows[1::3])


async def _send_all(rpc: Rpc, fields: list[Field], width: int) -> None:
    """Send messages as fast as the client reads them, and free them: the next ones may take long.

    fields: `width` for each message, in the order of their numbers in marram.proto.
    HOT: benchmarks/parts/protocols.py.
    """
    if fields and not rpc.has_head:
        rpc.send_head(HEAD)
    at = 0
    while at < len(fields):
        data, at = encode_messages(fields, width, at, _PIECE_BYTES)
        rpc.send_data(data)
        del data
        await rpc.drain()
    fields.clear()


def _fields_of(events: list[Event]) -> list[Field]:
    """Return the nine fields of each event's message."""
    fields: list[Field] = []
    for kind, key, value, number, position, type_ in events:
        is_range = kind == "delete_range"
        fields += (
            position,
            _KINDS[kind],
            key,
            None if is_range else value,
            number if kind in ("put", "expire") else 0,  # deadline_ms
            number if kind == "patch" else 0,  # offset
            value if is_range else None,  # stop
            kind == "delete" and number == 1,  # expired
            type_ if kind in ("put", "edit", "delete_range") else None,
        )
    return fields
