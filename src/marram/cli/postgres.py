"""Rows from and to PostgreSQL, with their deadlines: for dump, load, import and migrate.

PostgreSQL has one keyspace, and only strings. Any other row is refused before its batch is written.

Not here: the commands (transfer.py, load.py, imports/), and the driver (foreign/postgres.py).
Threading: one thread.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from marram.api.client.run_sync import block_on
from marram.errors import Conflict, Unsupported
from marram.foreign.driver import Commit
from marram.foundation.coding.entry import TYPE_STRING
from marram.storage.interchange.dump import Row

if TYPE_CHECKING:
    from marram.api.client.remote import RemoteDB
    from marram.foreign.postgres import PostgresDriver

_PAGE_ROWS = 1000


def driver_of(db: RemoteDB) -> PostgresDriver | None:
    """Return the driver of a handle on PostgreSQL; None for any other handle."""
    from marram.api.client.blocking import BlockingDB
    from marram.foreign.handle import AsyncForeignDB

    if not (isinstance(db, BlockingDB) and isinstance(db._db, AsyncForeignDB)):
        return None
    driver = db._db._keys.driver
    if driver.name != "PostgreSQL":  # then psycopg, which the class needs, may not be installed
        return None
    from marram.foreign.postgres import PostgresDriver

    assert isinstance(driver, PostgresDriver)
    return driver


def postgres_rows(driver: PostgresDriver) -> Generator[list[Row], None, None]:
    """Yield all rows, as of one position. Raises LogGone if the history ends before the scan."""
    start, at = b"", None
    while True:
        page = block_on(driver.scan((start, None), _PAGE_ROWS, at=at))
        yield [(0, row.key, row.value, row.lease, TYPE_STRING) for row in page.rows]
        if not page.more:
            return
        start, at = page.rows[-1].key + b"\0", at or page.at


class PostgresSink:
    """A Sink (sink.py) for PostgreSQL. A batch is atomic, unless it is too large for one commit."""

    def __init__(self, driver: PostgresDriver) -> None:
        from marram.foreign.postgres_sql import MAX_COMMIT_BYTES, MAX_KEY_BYTES

        self._driver = driver
        self.max_key_bytes: int = MAX_KEY_BYTES
        self.max_value_bytes: int = MAX_COMMIT_BYTES - MAX_KEY_BYTES
        self.max_collection_bytes: int = self.max_value_bytes

    def now_ms(self) -> int:
        """The server's time."""
        return block_on(self._driver.now_ms())

    def apply(self, rows: list[Row]) -> None:
        """See Sink.apply(). Raises Unsupported."""
        for part in self._parts(rows):
            block_on(self._driver.commit(Commit(puts=[row[1:4] for row in part])))

    def missing(self, keyspace: int, keys: Sequence[bytes]) -> list[bytes]:
        """See Sink.missing()."""
        found = block_on(self._driver.read(keys)).rows
        return [key for key, row in zip(keys, found, strict=True) if row is None]

    def apply_new(self, rows: list[Row]) -> list[Row]:
        """See Sink.apply_new(). Raises Unsupported."""
        return [row for part in self._parts(rows) for row in self._commit_new(part)]

    def _commit_new(self, rows: list[Row]) -> list[Row]:
        while True:
            absent = dict.fromkeys(self.missing(0, [row[1] for row in rows]), 0)
            new = [row for row in rows if row[1] in absent]
            with suppress(Conflict):  # another client has created one of them
                block_on(self._driver.commit(Commit([row[1:4] for row in new], unchanged=absent)))
                return new

    def _parts(self, rows: list[Row]) -> list[list[Row]]:
        """Split a batch into commits, with only the last row of each key. Raises Unsupported."""
        for keyspace, key, _, _, type_ in rows:
            if keyspace or type_ != TYPE_STRING:
                what = f"in keyspace {keyspace}" if keyspace else "a collection"
                raise Unsupported(
                    f"{key!r} is {what}, and PostgreSQL takes only strings in keyspace 0; "
                    "`marram migrate` copies those and lists the rest"
                )
        rows = list({row[1]: row for row in rows}.values())
        fits = sum(len(row[1]) + len(row[2]) for row in rows) <= self.max_value_bytes
        return [rows] if fits else [[row] for row in rows]
