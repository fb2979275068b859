"""The reads that a transaction's block makes beside the transaction, through a handle or a view.

    t.put(key, more(db.get(key)))

Such a read goes on, and sees the store without the transaction's writes. It must not lose an update
if the transaction writes the key:

* The commit checks that key, so another writer's update is a Conflict.
* If the transaction had already written the key, the read has missed that write. The next put is
  refused, unless the key is read through the transaction before.
* If the transaction had no snapshot yet, the check cannot reach back to the read. The commit is
  refused, unless the key was also read through the transaction.

Not here: which block a read is in (bypasses.py).
Threading: note() from any thread that has the block's context; the rest as for the transaction.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Protocol

from marram.api.handles.writes import ReadsAndWrites
from marram.errors import InvalidArgument


class _Reader(Protocol):
    @property
    def has_begun(self) -> bool: ...


class ReadsBeside:
    """The reads beside one transaction.

    stale: the keys whose last read has missed a write of the transaction.
    """

    __slots__ = ("_done", "_ranges", "_reader", "stale")

    def __init__(self, done: ReadsAndWrites, reader: _Reader) -> None:
        self._done = done
        self._reader = reader
        # Each range has a flag that says whether it was read before the snapshot began.
        self._ranges: set[tuple[bytes, bytes | None, bool]] = set()
        self.stale: set[bytes] = set()

    def note(self, start: bytes, stop: bytes | None, *, is_inside: bool) -> None:
        """Record a read of [start, stop). is_inside: the block's own thread or task reads."""
        self._ranges.add((start, stop, is_inside and not self._reader.has_begun))
        written = self._done.written
        if not (is_inside and written.newest):
            return
        if stop != start + b"\0":
            self.stale.update(key for key, _ in written.overlay().over((), start, stop, False))
        elif start in written.newest:
            self.stale.add(start)

    def check_put(self, key: bytes) -> None:
        """Raise InvalidArgument if a put would undo the transaction's earlier write of its key."""
        if key in self.stale:
            raise _refusal(key, "that read has missed the transaction's own earlier write")

    def add_checks(self) -> None:
        """Make the commit check the written keys that were read. Raises InvalidArgument."""
        done, found = self._done, list[bytes]()
        keys = sorted(done.written.newest) if self._ranges else []
        for start, stop, is_early in self._ranges.copy():
            end = None if stop is None else bisect_left(keys, stop)
            for key in keys[bisect_left(keys, start) : end]:
                if is_early and key not in done.keys:
                    raise _refusal(key, "with several shards that read cannot be checked")
                found.append(key)
        done.keys.update(dict.fromkeys(found))


def _refusal(key: bytes, reason: str) -> InvalidArgument:
    return InvalidArgument(
        f"the transaction writes {key!r}, which was read beside it. That could lose an update, "
        f"because {reason}. Read through the transaction `t`, as in `t.get(key)`, `t.scan()` or "
        "`view.on(t).get(key)`"
    )
