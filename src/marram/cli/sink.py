"""Where rows go in batches: the store in a directory, or a server.

Owns the two ways to write many rows with their deadlines; not where they come from (transfer.py,
redis_import.py).

K1  a batch of apply() happens whole or not at all, and is committed when the call returns. Where
    several groups share the keys, that is true of each group's part.
K2  apply_new() overwrites nothing, whatever others write to a server meanwhile.

Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Protocol

from marram.foundation.coding.batch import PUT, Batch, Change
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.entry import TYPE_STRING
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb import payload_of
from marram.storage.store.clock import store_time
from marram.storage.store.group import BATCH_BYTES_MAX

if TYPE_CHECKING:
    from marram.api.client.calls import Call
    from marram.api.client.sync import RemoteDB
    from marram.api.embedded.db import DB
    from marram.foundation.protocol.replies import Reply


BATCH_ROWS = 1000
_BATCH_BYTES = 16 << 20  # keys and values; a batch ends early when it has this many


class Sink(Protocol):
    """Takes rows. max_key_bytes, max_value_bytes, max_collection_bytes: longer ones are refused."""

    max_key_bytes: int
    max_value_bytes: int
    max_collection_bytes: int

    def now_ms(self) -> int:
        """The time that deadlines are measured by, ms since 1970."""
        ...

    def apply(self, rows: list[Row]) -> None:
        """Write one batch, at least one row, all of one keyspace, and wait for it (K1)."""
        ...

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """Those of the keys that are not there, in their order."""
        ...

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """Write the rows whose keys are not there (K2), and wait; those that were written."""
        ...


def longest(sink: Sink, type_: int) -> int:
    """How long a value may be, bytes."""
    return sink.max_value_bytes if type_ == TYPE_STRING else sink.max_collection_bytes


class Batches:
    """Rows one by one, written in batches that memory can bear. written: how many there are."""

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._rows: list[Row] = []
        self._size_bytes = 0
        self.written: int = 0

    def add(self, row: Row) -> bool:
        """Take a row; returns whether those before it were written first."""
        rows = self._rows
        is_full = len(rows) >= BATCH_ROWS or self._size_bytes >= _BATCH_BYTES
        writes = bool(rows) and (is_full or rows[0][0] != row[0])
        if writes:
            self.write()
        self._rows.append(row)
        self._size_bytes += len(row[1]) + len(row[2])
        return writes

    def write(self) -> None:
        """Write what is left."""
        if self._rows:
            self._sink.apply(self._rows)
            self.written += len(self._rows)
        self._rows, self._size_bytes = [], 0


class StoreSink:
    """Batches into an open store, which nobody else can write to."""

    def __init__(self, db: DB) -> None:
        self._db = db
        self._store = db.store
        self.max_key_bytes: int = db.store.options.max_key_bytes
        self.max_value_bytes: int = db.store.options.max_value_bytes
        self.max_collection_bytes: int = BATCH_BYTES_MAX

    def now_ms(self) -> int:
        """The store's time."""
        return self._store.clock.wall_ms()

    def apply(self, rows: list[Row]) -> None:
        """Sink's; the rows may be of several keyspaces."""
        ahead_ms = self._store.clock.ahead_ms
        changes: list[Change] = [
            (PUT, keyspace, key, by_clock(type_, value, ahead_ms),
             store_time(deadline_ms, ahead_ms), type_)
            for keyspace, key, value, deadline_ms, type_ in rows
        ]  # fmt: skip
        self._store.wait(self._store.write(Batch(None, changes)))

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """Sink's."""
        db = self._db.keyspace(keyspace)
        return [key for key in keys if key not in db]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """Sink's; one batch."""
        new = set(self.missing(rows[0][0], [row[1] for row in rows]))
        rows = [row for row in rows if row[1] in new]
        if rows:
            self.apply(rows)
        return rows


class ServerSink:
    """Batches to a server; each is of one keyspace."""

    def __init__(self, server: RemoteDB) -> None:
        from marram.api.client.calls import MAX_KEY_BYTES, MAX_VALUE_BYTES

        self._server = server
        found = server.call(_limits())
        self.max_key_bytes: int = found.get(b"max-key-bytes", MAX_KEY_BYTES)
        self.max_value_bytes: int = found.get(b"max-value-bytes", MAX_VALUE_BYTES)
        self.max_collection_bytes: int = self.max_value_bytes  # it goes there in one piece

    def now_ms(self) -> int:
        """The server's time."""
        from marram.api.client import calls

        return self._server.call(calls.time_ms())

    def apply(self, rows: list[Row]) -> None:
        """Sink's."""
        from marram.api.client.calls import Writes

        strings = []
        for row in rows:
            if row[4] == TYPE_STRING:
                strings.append(row)
            else:
                self._store(row[1], row[4], row[2], row[3], row[0])

        def put(part: list[int]) -> Call[None]:
            writes = Writes()
            for index in part:
                writes.put_until(*strings[index][1:4])
            return writes.commit_if(0)

        self._server.keyspace(rows[0][0]).by_group([row[1] for row in strings], put)

    def _store(self, key: bytes, type_: int, value: bytes, deadline_ms: int, keyspace: int) -> None:
        """Put one collection in a key's place."""
        from marram.api.client.calls import Call, read_ok

        until = (b"%d" % deadline_ms, payload_of(type_, value), b"REPLACE", b"ABSTTL")
        call = Call([(b"RESTORE", key, *until)], read_ok, writes=True, key=key)
        self._server.keyspace(keyspace).call(call)

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """Sink's."""
        found = self._server.keyspace(keyspace).each(keys, lambda at: (b"EXISTS", keys[at]))
        return [key for key, reply in zip(keys, found, strict=True) if not reply]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """Sink's; not one batch, as each key has its own condition."""
        if any(row[4] != TYPE_STRING for row in rows):
            new = set(self.missing(rows[0][0], [row[1] for row in rows]))
            rows = [row for row in rows if row[1] in new]
            if rows:
                self.apply(rows)
            return rows

        def put(index: int) -> Sequence[bytes]:
            _, key, value, deadline_ms, _ = rows[index]
            until = (b"PXAT", b"%d" % deadline_ms) if deadline_ms else ()
            return (b"SET", key, value, b"NX", *until)

        replies = self._server.keyspace(rows[0][0]).each([row[1] for row in rows], put)
        return [row for row, reply in zip(rows, replies, strict=True) if reply is not None]


def _limits() -> Call[dict[bytes, int]]:
    """CONFIG GET of the limits; what the server does not tell is left out."""
    from marram.api.client.calls import Call

    def read(replies: list[Reply]) -> dict[bytes, int]:
        found = replies[0] if isinstance(replies[0], dict) else {}
        return {
            name: int(value)
            for name, value in found.items()
            if isinstance(name, bytes) and isinstance(value, bytes) and value.isdigit()
        }

    return Call([(b"CONFIG", b"GET", b"max-key-bytes", b"max-value-bytes")], read)
