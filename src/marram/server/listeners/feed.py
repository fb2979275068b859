"""Reads the change feed for streaming responses: HTTP's /v1/watch and gRPC's Watch.

It runs CHANGES in a loop. The first CHANGES does not block, so that an invalid request is refused
before anything was sent. Each further one runs only when the caller has consumed the previous
reply, so a slow client costs the memory of one reply.

Not here: the format of events on the wire (http/watch.py, grpc/key_values.py).
Threading: the event loop's thread.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from marram.foundation.coding.event import Event, from_fields
from marram.foundation.knobs import knob
from marram.server.listeners.calls import Call, Calls

# An idle feed yields this often, as a keep-alive.
_BLOCK_MS: Final = 10_000
_COUNT: Final = knob("listeners.feed.count", 500)


class Changes(NamedTuple):
    """One reply of CHANGES. position: where to resume after it; "" during the initial snapshot."""

    position: str
    events: list[Event]


async def read_changes(
    calls: Calls, call: Call, prefix: bytes, after: str, *, snapshot: bool
) -> AsyncIterator[Changes]:
    """Yield the changes after the position `after` ("" for from now on) until the server stops.

    snapshot: begin with all existing keys if there is no position, or if the log does not continue
    from it.
    Raises Refused.
    """
    cursor = after.encode() if after or snapshot else b"$"
    options = [b"PREFIX", prefix, b"COUNT", b"%d" % _COUNT]
    if snapshot:
        options.append(b"SNAPSHOT")
    # The first CHANGES has no BLOCK option, and runs even if the server is stopping.
    block: list[bytes] = []
    while not (block and calls.is_stopping):
        (reply,) = await call.execute([b"CHANGES", cursor, *options, *block])
        await calls.wait_committed(call, reply)
        cursor, flat = reply
        if flat:
            await calls.wait_for_turn()
        block = [b"BLOCK", b"%d" % _BLOCK_MS]
        position = "" if cursor.startswith(b"copy") else cursor.decode()
        yield Changes(position, from_fields(flat))
