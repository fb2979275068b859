"""What the parsers of CSV and JSON share: a record, how they report, and the search for duplicates.

A record is a row of a table or an object of a JSON file. It is stored as JSON, under the text of
one of its fields.

Not here: the formats (csv_records.py, json_records.py), and writing (cli/load.py).
Threading: one thread.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Final, Protocol

from marram.errors import InvalidArgument

Record = tuple[int, str, str]
"""(the line on which it begins, its key, its JSON)."""

Encoded = tuple[int, bytes, bytes]
"""A Record in UTF-8."""

Origin = int | bytes
"""Where a key comes from: a line, or any bytes that identify its source."""

_SLICE_RECORDS: Final = 1000
_SLICE_BYTES: Final = 1 << 20
_SHOWN_NAMES: Final = 12
_SHOWN_CHARACTERS: Final = 40


class Report(Protocol):
    """Receives what the user has to know about a file."""

    def note(self, message: str) -> None:
        """Report a guess that was made about an ambiguous part of the file."""
        ...

    def skip(self, line: int, reason: str) -> None:
        """Report a record that is not loaded."""
        ...


class NeedsOptions(InvalidArgument):
    """The given options don't fit the file. options: the options of `marram load` that would."""

    def __init__(self, message: str, options: list[str]) -> None:
        super().__init__(message)
        self.options = options


def likely_key(names: Iterable[str]) -> str | None:
    """Return the name that looks most like that of a key; None if none does."""
    return next((name for name in names if name.lower() in ("id", "_id", "key", "uuid")), None)


def listed(names: Iterable[str]) -> str:
    """Return some of the names for a message, with control characters escaped."""
    shown = [repr(name[:_SHOWN_CHARACTERS]) for name in names]
    return ", ".join(shown[:_SHOWN_NAMES] + ["..."] * (len(shown) > _SHOWN_NAMES))


@contextmanager
def seen_keys() -> Iterator[Callable[[bytes, Origin], Origin | None]]:
    """Yield a function that records a key with its origin, such as its line.

    For a key that is already recorded, the function returns the first origin, and otherwise None.
    The keys are kept in a temporary SQLite file, so that memory does not grow with their number.
    Raises OSError if that file can't be written.
    """

    def add(key: bytes, origin: Origin) -> Origin | None:
        if execute("INSERT OR IGNORE INTO keys VALUES (?, ?)", (key, origin)).rowcount:
            return None
        first: Origin = execute("SELECT origin FROM keys WHERE key = ?", (key,)).fetchone()[0]
        return first

    try:
        with closing(sqlite3.connect("")) as seen:
            execute = seen.cursor().execute
            execute("PRAGMA journal_mode = OFF").fetchall()
            execute("PRAGMA cache_size = -16384")  # KiB
            execute("CREATE TABLE keys (key BLOB PRIMARY KEY, origin) WITHOUT ROWID")
            yield add
    except sqlite3.OperationalError as error:
        raise OSError(f"the temporary list of keys can't be written to TMPDIR: {error}") from None


def unique_slices(records: Iterable[Record], report: Report) -> Iterator[list[Encoded]]:
    """Yield the records in slices. A record with a duplicate key is reported and left out.

    Raises InvalidArgument for text that is not UTF-8, and OSError as seen_keys() does.
    """
    with seen_keys() as add:
        for found in _slices(records):
            kept = []
            for record in found:
                line, key, _ = record
                if (first := add(key, line)) is None:
                    kept.append(record)
                else:
                    report.skip(
                        line, f"the key {listed([key.decode()])} is on line {first!r} already"
                    )
            if kept:
                yield kept


def _slices(records: Iterable[Record]) -> Iterator[list[Encoded]]:
    found: list[Encoded] = []
    size = 0
    for line, key, value in records:
        try:
            found.append((line, key.encode(), value.encode()))
        except UnicodeEncodeError:
            # The parsers have turned any bytes that are not UTF-8 into surrogates.
            raise not_utf8(line) from None
        size += len(value)
        if len(found) == _SLICE_RECORDS or size >= _SLICE_BYTES:
            yield found
            found, size = [], 0
    yield found


def not_utf8(line: int) -> InvalidArgument:
    """Return the error for a line in an unknown encoding."""
    return InvalidArgument(
        f"line {line}: not UTF-8. Save the file as UTF-8, or name its encoding, such as "
        "--encoding cp1252 (Western), cp1250 (Central European), cp1251 (Cyrillic) or mac-roman"
    )
