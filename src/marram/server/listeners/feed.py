"""The change feed for requests that do not end: HTTP's /v1/watch and gRPC's Watch.

Owns asking for the next changes; not how they are written.

F1  the first answer comes at once: what is refused is refused before anything was sent.
F2  the next changes are asked for when the last ones were taken: a slow client costs one answer.

Threading: the event loop's.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Final, NamedTuple

from marram.foundation.coding.event import Event, from_fields
from marram.server.listeners.calls import Call, Calls

_BLOCK_MS: Final = 10_000  # between two signs of life
_COUNT: Final = 500


class Changes(NamedTuple):
    """position: what to go on after, "" within a first copy; events: what was told with it."""

    position: str
    events: list[Event]


async def read_changes(
    calls: Calls, call: Call, prefix: bytes, after: str, *, snapshot: bool
) -> AsyncIterator[Changes]:
    """Changes after a position, "" for from now on; until the server stops.

    snapshot: begin with all there is, where there is no position or the log does not go on from it.
    Raises Refused.
    """
    cursor = after.encode() if after or snapshot else b"$"
    options = [b"PREFIX", prefix, b"COUNT", b"%d" % _COUNT]
    if snapshot:
        options.append(b"SNAPSHOT")
    block: list[bytes] = []  # (F1)
    while not calls.is_stopping:
        (reply,) = await call.execute([b"CHANGES", cursor, *options, *block])
        await calls.wait_committed(call, reply)
        cursor, flat = reply
        block = [b"BLOCK", b"%d" % _BLOCK_MS]
        position = "" if cursor.startswith(b"copy") else cursor.decode()
        yield Changes(position, from_fields(flat))
