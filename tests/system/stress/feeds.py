"""A copy that follows the change feed, and resumes from its position whatever has happened."""

from __future__ import annotations

import base64
import json
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from itertools import islice
from pathlib import Path
from typing import Any

import marram

LAST_KEY = b"!end"
"""With a writer's prefix behind it, this key is deleted last: even a full store does that."""

_REUSED_KEY = b"!reused"

NOW = "now"
"""In place of a position: the watch is opened without one, and without a copy."""

Read = tuple[list[marram.Event], str]
"""Events, and the watch's position after them."""

Changes = Callable[[str | None, int], Read | None]
"""None: the log does not go back to the position."""


class Overtaken(Exception):
    """LogGone from a watch that was open."""


class Reader:
    """In the program: an open watch. Without a position it begins with a copy of all keys."""

    def __init__(self, db: Any, after: str | None) -> None:
        position = None if after == NOW else after
        self._watch = db.watch(after=position, snapshot=after is None, timeout=0.2)

    def read(self, count: int) -> Read:
        try:
            return list(islice(self._watch, count)), self._watch.position
        except marram.LogGone as error:
            raise Overtaken from error


def reuse_expired(db: Any) -> None:
    """In the program: a string expires unread, a compaction may drop it, and it becomes a list."""
    db.put(_REUSED_KEY, b"expires", 0.2)
    db.checkpoint()
    time.sleep(0.2)
    db.compact()
    db.list(_REUSED_KEY).append(b"first")
    db.delete(_REUSED_KEY)


class Copy:
    """A keyspace, as events have made it."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes] = {}
        self._types: dict[bytes, str] = {}
        self._deadlines: dict[bytes, int] = {}

    def apply(self, event: marram.Event) -> None:
        if event.kind in ("put", "expire") or event.key not in self._values:
            self._deadlines[event.key] = event.number if event.kind in ("put", "expire") else 0
        if event.kind in ("put", "edit", "patch"):
            self._types[event.key] = event.type or "string"
        event.apply(self._values)

    def append_to_dump(self, path: Path, keyspace: int) -> None:
        """Write the copy in the format of `marram dump`."""
        with path.open("a") as dump:
            for key, value in self._values.items():
                record = {
                    "key_base64": base64.b64encode(key).decode(),
                    "value_base64": base64.b64encode(value).decode(),
                    "keyspace": keyspace,
                }
                if self._deadlines[key]:
                    record["deadline_ms"] = self._deadlines[key]
                if self._types[key] != "string":
                    record["type"] = self._types[key]
                print(json.dumps(record), file=dump)


class Follower(Copy):
    """Applies a keyspace's events, on a thread, until the `last_keys` have been deleted.

    changes(position, count): returns events, from a watch that it opens if none is open.
    after: the position of the empty store, or None.
    """

    def __init__(self, changes: Changes, last_keys: set[bytes], after: str | None) -> None:
        super().__init__()
        self._changes, self._last_keys = changes, last_keys
        self._has_begun = after is None  # whether it has read where the last keys were put
        self.position = after
        self.done: Future[None] = Future()

    def start(self) -> None:
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        try:
            while not self._has_begun or self._last_keys & self._values.keys() or not self.position:
                read = self._changes(self.position, 500)
                events, position = read or ([], "")
                for event in events:
                    self.apply(event)
                self.position = position or None
                self._has_begun |= read is None or any(e.key in self._last_keys for e in events)
            self.done.set_result(None)
        except BaseException as error:
            self.done.set_exception(error)
