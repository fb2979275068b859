"""A copy that follows the change feed, and resumes from its position whatever has happened."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Callable
from concurrent.futures import Future
from itertools import islice
from pathlib import Path
from typing import Any

import marram

LAST_KEY = b"!end"
"""With a writer's prefix behind it, this key is deleted last: even a full store does that."""


class Reader:
    """In the program: an open watch."""

    def __init__(self, db: Any, after: str | None) -> None:
        self._watch = db.watch(after=after, snapshot=True, timeout=0.2)

    def read(self) -> list[marram.Event]:
        return list(islice(self._watch, 500))


class Follower:
    """Applies the events of `changes(position)` on a thread, until `last_keys` are deleted."""

    def __init__(
        self, changes: Callable[[str | None], list[marram.Event]], last_keys: set[bytes]
    ) -> None:
        self._changes, self._last_keys = changes, last_keys
        self._values: dict[bytes, bytes] = {}
        self._types: dict[bytes, str] = {}
        self._deadlines: dict[bytes, int] = {}
        self.position: str | None = None
        self.done: Future[None] = Future()
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        try:
            while self._last_keys & self._values.keys() or self.position is None:
                for event in self._changes(self.position):
                    self._apply(event)
            self.done.set_result(None)
        except BaseException as error:
            self.done.set_exception(error)

    def _apply(self, event: marram.Event) -> None:
        if event.kind in ("put", "expire") or event.key not in self._values:
            self._deadlines[event.key] = event.number if event.kind in ("put", "expire") else 0
        if event.kind in ("put", "edit", "patch"):
            self._types[event.key] = event.type or "string"
        event.apply(self._values)
        self.position = event.position or None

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
