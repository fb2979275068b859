"""Bulk writes: batches of rows, with their deadlines, into a directory's store or a server.

A batch given to apply() is committed when the call returns. In a directory it is atomic. On a
server its strings are atomic per shard, and each collection is written by a command of its own.
These commands are pipelined, so that they share the server's syncs.

apply_new() skips keys that exist. On a server each key's own command checks that, so it does not
overwrite what other clients write meanwhile.

The states of delayed jobs are written last; see DelayedJobs.

Not here: where the rows come from (load.py, imports/).

Threading: one thread.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Protocol

from marram.api.codecs.columns import column_of
from marram.api.handles.loading import survey
from marram.foundation.coding.batch import PUT, Batch, Change, puts_of
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.queue_keys import QUEUES
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import OK
from marram.storage.interchange.dump import Row
from marram.storage.interchange.rdb import payload_of
from marram.storage.store.clock import store_time
from marram.storage.store.commit.group import BATCH_BYTES_MAX

if TYPE_CHECKING:
    from marram.api.client.calls import Call
    from marram.api.client.remote import RemoteDB
    from marram.api.embedded.db import DB
    from marram.foundation.protocol.replies import Reply


BATCH_ROWS = knob("cli.sink.batch_rows", 1000)
# A batch ends early when its keys and values have this size.
_BATCH_BYTES = knob("cli.sink.batch_bytes", 16 << 20)
_DELAYED = re.compile(rb"}/delayed/")
_RUNNABLE = re.compile(rb"}/(?:delayed|ready|taken)/")


class Sink(Protocol):
    """A destination for rows. It refuses keys, strings and collections above its max_*_bytes."""

    max_key_bytes: int
    max_value_bytes: int
    max_collection_bytes: int

    def now_ms(self) -> int:
        """The time that deadlines are compared with, in ms since 1970."""
        ...

    def apply(self, rows: list[Row]) -> None:
        """Write a non-empty batch of rows of one keyspace, and wait until it is committed."""
        ...

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """Return the keys that don't exist, in the given order."""
        ...

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """Write the rows whose keys don't exist, wait for the commit, and return those rows."""
        ...


def longest(sink: Sink, type_: int) -> int:
    """The size limit for a value of this type, in bytes."""
    return sink.max_value_bytes if type_ == TYPE_STRING else sink.max_collection_bytes


def in_doubt(in_flight: int) -> str:
    """Return what an error adds to its count of written rows, if a batch was being written."""
    return f", and possibly some of the next {in_flight}" if in_flight else ""


class DelayedJobs:
    """Holds the states of delayed jobs back, so that they are written after all other rows.

    In key order, these states come before the jobs' values. A worker at the destination deletes a
    state that is due and has no value, so that job would never run.
    """

    def __init__(self, *, is_sorted: bool = True) -> None:
        """is_sorted: the rows come in key order. If not, the states of other jobs are held too."""
        self.rows: list[Row] = []
        self._state = _DELAYED if is_sorted else _RUNNABLE

    def hold(self, rows: list[Row]) -> list[Row]:
        """Keep the states among these rows, and return the other rows."""
        # HOT: most batches have no such state.
        if not self._state.search(b"".join(column_of(rows, 1))):
            return rows
        others: list[Row] = []
        for row in rows:
            is_state = row[1].startswith(QUEUES) and self._state.search(row[1])
            (self.rows if is_state else others).append(row)
        return others

    def release(self) -> Iterator[list[Row]]:
        """Yield the held rows, in batches of one keyspace."""
        held, self.rows = self.rows, []
        for at in range(0, len(held), BATCH_ROWS):
            for _, rows in groupby(held[at : at + BATCH_ROWS], lambda row: row[0]):
                yield list(rows)


class Batches:
    """Collects rows and writes them in batches of bounded size.

    written: the number of rows written so far.
    in_flight: the number of rows that are being written. After an exception their outcome is
        unknown.
    """

    def __init__(self, sink: Sink) -> None:
        self._sink = sink
        self._rows: list[Row] = []
        self._size_bytes = 0
        self.delayed: DelayedJobs = DelayedJobs()
        self.written: int = 0
        self.in_flight: int = 0

    @property
    def waiting(self) -> int:
        """The number of rows that are not written yet."""
        return len(self._rows)

    def add(self, row: Row) -> bool:
        """Add a row; return whether the rows before it had to be written first."""
        return self.extend([row])

    def extend(self, rows: list[Row]) -> bool:
        """Add rows of one keyspace; return whether a batch was written meanwhile."""
        before, rows = self.written, self.delayed.hold(rows)
        while rows:
            is_full = len(self._rows) >= BATCH_ROWS or self._size_bytes >= _BATCH_BYTES
            if is_full or (self._rows and self._rows[0][0] != rows[0][0]):
                self._write()
            room = BATCH_ROWS - len(self._rows)
            taken, rows = rows[:room], rows[room:]
            self._rows += taken
            self._size_bytes += survey(taken)[2]
        return self.written > before

    def write(self) -> None:
        """Write the remaining rows. Call this after the last row."""
        self._write()
        for rows in self.delayed.release():
            self._rows = rows
            self._write()

    def _write(self) -> None:
        if self._rows:
            self.in_flight = len(self._rows)
            self._sink.apply(self._rows)
            self.written, self.in_flight = self.written + self.in_flight, 0
        self._rows, self._size_bytes = [], 0


class StoreSink:
    """A Sink for a store that this process has open, and that has no other writer."""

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
        """Write the rows as one batch. Here they may belong to several keyspaces."""
        # HOT: `marram load` usually has plain values of one keyspace, without deadlines.
        if survey(rows)[0]:
            plain = puts_of(None, rows[0][0], column_of(rows, 1), column_of(rows, 2))
            self._store.wait(self._store.write(plain))
            return
        ahead_ms = self._store.clock.ahead_ms
        changes: list[Change] = [
            (
                PUT,
                keyspace,
                key,
                by_clock(type_, value, ahead_ms),
                store_time(deadline_ms, ahead_ms),
                type_,
            )
            for keyspace, key, value, deadline_ms, type_ in rows
        ]
        self._store.wait(self._store.write(Batch(None, changes)))

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """See Sink.missing()."""
        db = self._db.keyspace(keyspace)
        return [key for key in keys if key not in db]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """Write the rows whose keys don't exist as one batch, and return them."""
        new = set(self.missing(rows[0][0], [row[1] for row in rows]))
        rows = [row for row in rows if row[1] in new]
        if rows:
            self.apply(rows)
        return rows


class ServerSink:
    """A Sink for a server. All rows of a batch belong to one keyspace."""

    def __init__(self, server: RemoteDB) -> None:
        from marram.api.handles.writes import MAX_KEY_BYTES, MAX_VALUE_BYTES

        self._server = server
        found = server._send(_limits())
        self.max_key_bytes: int = found.get(b"max-key-bytes", MAX_KEY_BYTES)
        self.max_value_bytes: int = found.get(b"max-value-bytes", MAX_VALUE_BYTES)
        # A collection has the same limit as a value, because it is one argument of RESTORE.
        self.max_collection_bytes: int = self.max_value_bytes

    def now_ms(self) -> int:
        """The server's time."""
        from marram.api.client import calls

        return self._server._send(calls.time_ms())

    def apply(self, rows: list[Row]) -> None:
        """Write the collections in one pipeline, then the strings in one batch per shard."""
        from marram.api.client.calls import Writes

        db = self._server.keyspace(rows[0][0])
        strings = [row for row in rows if row[4] == TYPE_STRING]
        if len(strings) < len(rows):
            # The rows are not written in their order, so keep only the last one of each key.
            last = {row[1]: row for row in rows}.values()
            strings = [row for row in last if row[4] == TYPE_STRING]
            others = [row for row in last if row[4] != TYPE_STRING]
            db._send_each([row[1] for row in others], lambda at: _restore(others[at], b"REPLACE"))

        def put(part: list[int]) -> Call[None]:
            writes = Writes()
            for index in part:
                writes.put_until(*strings[index][1:4])
            return writes.commit_if()

        db._send_by_shard([row[1] for row in strings], put)

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """See Sink.missing()."""
        found = self._server.keyspace(keyspace)._send_each(keys, lambda at: (b"EXISTS", keys[at]))
        return [key for key, reply in zip(keys, found, strict=True) if not reply]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """See Sink.apply_new(). Not one atomic batch, because each key has its own condition."""

        def put(index: int) -> Sequence[bytes]:
            _, key, value, deadline_ms, type_ = rows[index]
            if type_ != TYPE_STRING:
                return _restore(rows[index])
            until = (b"PXAT", b"%d" % deadline_ms) if deadline_ms else ()
            return (b"SET", key, value, b"NX", *until)

        replies = self._server.keyspace(rows[0][0])._send_each([row[1] for row in rows], put)
        return [row for row, reply in zip(rows, replies, strict=True) if reply == OK]


def _restore(row: Row, *options: bytes) -> Sequence[bytes]:
    """Return the command that writes a collection."""
    _, key, value, deadline_ms, type_ = row
    return (b"RESTORE", key, b"%d" % deadline_ms, payload_of(type_, value), b"ABSTTL", *options)


def sink_for(db: DB | RemoteDB) -> Sink:
    """Return the Sink that writes through this handle."""
    from marram.api.embedded.db import DB

    if isinstance(db, DB):
        return StoreSink(db)
    from marram.cli.foreign import ForeignSink, keys_of

    keys = keys_of(db)
    return ServerSink(db) if keys is None else ForeignSink(keys)


def _limits() -> Call[dict[bytes, int]]:
    """CONFIG GET of the size limits. A limit that the server does not report is left out."""
    from marram.api.client.calls import Call

    def read(replies: list[Reply]) -> dict[bytes, int]:
        found = replies[0] if isinstance(replies[0], dict) else {}
        return {
            name: int(value)
            for name, value in found.items()
            if isinstance(name, bytes) and isinstance(value, bytes) and value.isdigit()
        }

    return Call([(b"CONFIG", b"GET", b"max-key-bytes", b"max-value-bytes")], read)
