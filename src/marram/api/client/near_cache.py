"""Near reads: what a process has read of a shared directory, remembered while it is current.

Owns what is remembered and how much of it; how a change is seen is
foundation/env/key_versions.py's.

N1  a value is given without asking only if nobody has changed its key since before it was asked
    for. So a near read is as current as one that asks: no read is older than any other that ended
    before it began, nor than any write.
    What this process has put counts as read, if the key was changed once since before it was sent:
    that was the put.
N2  a key that has a deadline is forgotten before that, by the clock that the owner goes by.
N3  what is remembered stays within its limit. If there is no more room, what was not read again
    since the last look goes first (the clock algorithm).
N4  a store that evicts what is used least hears of the uses: a value is asked for again from time
    to time.

Threading: any thread, and signal handlers: nobody ever waits here.
"""

from __future__ import annotations

import threading
from collections import OrderedDict
from collections.abc import Callable
from typing import Final

from marram.api.client.calls import Call, optional_bytes
from marram.foundation.env import posix_env
from marram.foundation.env.key_versions import ALL, KeyVersions, index_of
from marram.foundation.protocol.replies import Reply

AGAIN_S: Final = 10.0
"""How long a value is used at most where the owner has to hear of it (N4)."""

_OVERHEAD_BYTES: Final = 250  # of each value remembered, about
_LARGE_SHIFT: Final = 3  # one value has an eighth of the room at most
_MS_NS: Final = 1_000_000


class Unknown:
    """In place of a value: the owner has to be asked."""


UNKNOWN: Final = Unknown()


class _Entry:
    """A value, None for a missing key, and how long it holds.

    That is while the counters at `index` and for all keys come to `count`, and not after until_ns,
    if that is not 0.
    """

    __slots__ = ("count", "index", "size", "until_ns", "value", "was_read")

    def __init__(
        self, value: bytes | None, index: int, count: int, until_ns: int, size: int
    ) -> None:
        self.value = value
        self.index = index
        self.count = count
        self.until_ns = until_ns
        self.size = size
        self.was_read = False


class NearCache:
    """What was read of one keyspace."""

    __slots__ = (
        "_again_ns", "_counts", "_entries", "_lock", "_most_bytes", "_now_ns", "size_bytes",
        "versions",
    )  # fmt: skip

    def __init__(
        self,
        versions: KeyVersions,
        most_bytes: int,
        *,
        tells_uses: bool,
        now_ns: Callable[[], int] | None = None,
    ) -> None:
        """tells_uses: as N4 says."""
        self.versions: KeyVersions = versions
        self._counts = versions.counts
        self.size_bytes: int = 0
        self._most_bytes = most_bytes
        self._again_ns = int(AGAIN_S * 1e9) if tells_uses else 0
        self._now_ns = now_ns or posix_env().monotonic_ns
        self._entries: OrderedDict[bytes, _Entry] = OrderedDict()
        self._lock = threading.Lock()  # for changes of _entries and size_bytes

    def get(self, key: bytes) -> bytes | Unknown | None:
        """The value, None where there is none; UNKNOWN: run asked()."""
        # HOT: all that a near read does. This is touches.count_of(), without a call and a checksum.
        entry, counts = self._entries.get(key), self._counts
        if (
            entry is None
            or entry.count != counts[entry.index] + counts[ALL]
            or (entry.until_ns and entry.until_ns <= self._now_ns())
        ):
            return UNKNOWN
        entry.was_read = True
        return entry.value

    def asked(self, key: bytes) -> Call[bytes | None]:
        """GET, whose answer is remembered."""
        versions, asked_ns = self.versions, self._now_ns()
        count = versions.count_of(key)
        commands = [(b"GET", key)]
        if versions.has_deadlines():
            commands.append((b"PTTL", key))

        def read(replies: list[Reply]) -> bytes | None:
            value = optional_bytes(replies[0])
            until_ns = asked_ns + self._again_ns if self._again_ns else 0
            if len(replies) > 1:
                left_ms = replies[1]
                if isinstance(left_ms, int) and left_ms >= 0:
                    # Less one: the owner's clock counts whole ms, and the last one had begun.
                    ends_ns = asked_ns + (left_ms - 1) * _MS_NS
                    until_ns = min(until_ns or ends_ns, ends_ns)
                elif left_ms != -1 and value is not None:
                    return value  # it has just expired
            elif versions.has_deadlines():
                return value  # and this key may have one: nobody has asked
            self._store(key, value, count, until_ns)
            return value

        return Call(commands, read, key=key)

    def putting(self, call: Call[None]) -> Call[None]:
        """A put without a deadline, whose value is remembered."""
        key, value = call.key, call.commands[-1][2]
        assert key is not None
        versions, before = self.versions, self.versions.count_of(key)
        until_ns = self._now_ns() + self._again_ns if self._again_ns else 0

        def read(replies: list[Reply]) -> None:
            call.read(replies)
            if versions.count_of(key) == before + 1:
                self._store(key, value, before + 1, until_ns)

        return Call(call.commands, read, writes=True, key=key)

    def _store(self, key: bytes, value: bytes | None, count: int, until_ns: int) -> None:
        size = _OVERHEAD_BYTES + len(key) + len(value or b"")
        if size > self._most_bytes >> _LARGE_SHIFT or not self._lock.acquire(blocking=False):
            return
        try:
            entries = self._entries
            before = entries.pop(key, None)
            entries[key] = _Entry(value, index_of(key), count, until_ns, size)
            self.size_bytes += size - (0 if before is None else before.size)
            while self.size_bytes > self._most_bytes:
                oldest, found = entries.popitem(last=False)
                if found.was_read:
                    found.was_read = False
                    entries[oldest] = found
                else:
                    self.size_bytes -= found.size
        finally:
            self._lock.release()
