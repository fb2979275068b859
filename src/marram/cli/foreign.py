"""Rows from and to PostgreSQL and etcd, with their deadlines: for dump, load, import and migrate.

These stores have one keyspace, and no collections. A row of another keyspace or with a collection
is refused before its batch is written.

Not here: the commands (transfer.py, load.py, imports/), and the drivers (foreign/).
Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from marram.api.client.run_sync import block_on
from marram.errors import Conflict, Unsupported
from marram.foreign.driver import Commit, Put
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.prefix import after_prefix
from marram.storage.interchange.dump import Row

if TYPE_CHECKING:
    from marram.api.client.remote import RemoteDB
    from marram.foreign.keys import Keys

_PAGE_ROWS = 1000


def keys_of(db: RemoteDB) -> Keys | None:
    """Return the keys of a handle on a foreign store; None for any other handle."""
    from marram.api.client.blocking import BlockingDB
    from marram.foreign.handle import AsyncForeignDB

    if not (isinstance(db, BlockingDB) and isinstance(db._db, AsyncForeignDB)):
        return None
    return db._db._keys


def foreign_rows(keys: Keys, prefix: bytes) -> Generator[list[Row], None, None]:
    """Yield the rows with a prefix, as of one position. Raises LogGone if that state is dropped."""
    driver, bare, at = keys.driver, len(keys.prefix), None
    start, stop = keys.within(prefix, after_prefix(prefix))
    while True:
        page = block_on(
            driver.scan((start, stop), min(_PAGE_ROWS, driver.limits.portion.rows), at=at)
        )
        leases = {row.lease for row in page.rows}
        ends = {lease: lease and block_on(driver.deadline_ms(lease)) for lease in leases}
        if rows := page.rows:
            yield [(0, row.key[bare:], row.value, ends[row.lease], TYPE_STRING) for row in rows]
        if not page.more:
            return
        start, at = page.rows[-1].key + b"\0", at or page.at


class ForeignSink:
    """A Sink (sink.py). A batch is atomic, unless it is too large for one commit."""

    def __init__(self, keys: Keys) -> None:
        self._keys, self._driver = keys, keys.driver
        limits = keys.driver.limits
        self.max_key_bytes: int = limits.key_bytes
        self.max_value_bytes: int = limits.commit_bytes - limits.key_bytes
        self.max_collection_bytes: int = self.max_value_bytes

    def now_ms(self) -> int:
        """See Sink.now_ms()."""
        return block_on(self._driver.now_ms())

    def apply(self, rows: list[Row]) -> None:
        """See Sink.apply(). Raises Unsupported."""
        for part in self._parts(rows):
            block_on(self._driver.put(self._puts(part)))

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """See Sink.missing()."""
        found = block_on(self._keys.read(keys)).rows
        return [key for key, row in zip(keys, found, strict=True) if row is None]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """See Sink.apply_new(). Raises Unsupported."""
        return [row for part in self._parts(rows) for row in self._commit_new(part)]

    def _commit_new(self, rows: list[Row]) -> list[Row]:
        while True:
            absent = set(self.missing(0, [row[1] for row in rows]))
            new = [row for row in rows if row[1] in absent]
            puts = self._puts(new)
            # A Conflict means that another client has created one of these keys, so try again.
            with suppress(Conflict):
                block_on(self._driver.commit(Commit(puts, unchanged={put[0]: 0 for put in puts})))
                return new

    def _puts(self, rows: list[Row]) -> list[Put]:
        # A short lease comes last, so that it does not expire while the others are granted.
        ends = sorted({row[3] for row in rows}, reverse=True)
        leases = {end: end and block_on(self._driver.lease_until(end)) for end in ends}
        return [(self._keys.prefix + key, value, leases[end]) for _, key, value, end, _ in rows]

    def _parts(self, rows: list[Row]) -> list[list[Row]]:
        """Split a batch into commits, with only the last row of each key. Raises Unsupported."""
        for keyspace, key, _, _, type_ in rows:
            if keyspace or type_ != TYPE_STRING:
                what = f"in keyspace {keyspace}" if keyspace else "a collection"
                raise Unsupported(
                    f"{key!r} is {what}, and {self._driver.name} takes only strings in keyspace 0; "
                    "`marram migrate` copies those and lists the rest"
                )
        return self._halved(list({row[1]: row for row in rows}.values()))

    def _halved(self, rows: list[Row]) -> list[list[Row]]:
        # Count each key twice, because apply_new() also sends it as a precondition.
        size_bytes = sum(2 * len(self._keys.prefix + row[1]) + len(row[2]) for row in rows)
        fits = size_bytes <= self.max_value_bytes and len(rows) <= self._driver.limits.portion.rows
        half = len(rows) // 2
        return [rows] if fits or not half else self._halved(rows[:half]) + self._halved(rows[half:])
