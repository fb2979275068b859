"""Readers for the files of other Python stores: diskcache, sqlitedict, shelve and dbm.

Detects which kind of store a path is, and reads it without the package that wrote it. Nothing is
written, and no code from the data is ever run.

    diskcache     a directory with cache.db, or one with such directories (FanoutCache); JSONDisk's
                  keys and values are JSON, compressed by zlib
    sqlitedict    an SQLite file whose tables have the columns key and value
    dbm, shelve   any file that dbm.whichdb() recognizes; shelve's values are pickles

A pickle is returned as a Pickled, and is loaded only when the caller asks for its value. Even then
only plain data is accepted: a pickle that needs other classes or functions is refused.

Threading: the main thread.
"""

from __future__ import annotations

import dbm
import json
import os
import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any, Final, NamedTuple

from marram.diskcache.names import MODE_PICKLE, MODE_TEXT
from marram.diskcache.old_files import all_old_rows, old_file, old_folders
from marram.diskcache.policy import unpickle_plain
from marram.errors import InvalidArgument

_SQLITE: Final = b"SQLite format 3\0"


class Pickled(NamedTuple):
    """Bytes that pickle made."""

    data: bytes

    def value(self) -> Any:
        """Unpickle the data. Raises ValueError if it is malformed or not plain data."""
        return unpickle_plain(self.data)


MISSING: Final = object()
"""The value of an item whose file does not exist."""

CUT: Final = object()
"""The value of an item whose file ends before the value does."""


class Item(NamedTuple):
    """A key and its value as Python objects. until_s: expiry in seconds since 1970, or None."""

    key: Any
    value: Any
    until_s: float | None = None
    tag: Any = None


def kind_of(path: str) -> str:
    """Detect the kind of store: "diskcache", "sqlitedict" or "dbm". Raises InvalidArgument."""
    if old_folders(path):
        return "diskcache"
    if os.path.isfile(path):
        with open(path, "rb") as file:
            if file.read(len(_SQLITE)) == _SQLITE:
                return "sqlitedict"
    if dbm.whichdb(path):
        return "dbm"
    raise InvalidArgument(f"{path} is not a store of diskcache, sqlitedict, shelve or dbm")


def read(path: str, table: str | None, *, has_pickles: bool) -> Iterator[Item]:
    """Yield all items of a store, or of one sqlitedict table. Raises InvalidArgument, OSError.

    has_pickles: all bytes are pickles, unless the store records which values are.
    """
    kind = kind_of(path)
    try:
        if kind == "diskcache":
            for folder in old_folders(path):
                yield from _diskcache(folder)
            return
        for key, value in _sqlitedict(path, table) if kind == "sqlitedict" else _dbm(path):
            is_pickle = isinstance(value, bytes) and (has_pickles or _looks_pickled(value))
            yield Item(key, Pickled(value) if is_pickle else value)
    except (sqlite3.Error, *dbm.error) as error:
        raise InvalidArgument(f"{path} cannot be read: {error}") from error


def _database(path: str | Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{Path(path).absolute().as_uri()}?mode=ro", uri=True)


def _diskcache(folder: str) -> Iterator[Item]:
    # A cache does not record its Disk class, but only JSONDisk compresses keys.
    packed = next((row.key for row in all_old_rows(folder) if isinstance(row.key, bytes)), None)
    is_json = _unpacked(packed) is not packed
    unread: dict[str, Item] = {}  # by the name of the file that was not found
    for row in all_old_rows(folder):
        key, value = row.key, row.value
        if row.filename is not None:
            try:
                value = Path(old_file(folder, row.filename)).read_bytes()
            except FileNotFoundError:
                unread[row.filename] = Item(_unpacked(key), MISSING, row.expire_time)
                continue
        if row.is_windows_text:
            value = value.replace(b"\r\n", b"\n")
        if is_json:
            key, value = _unpacked(key), _unpacked(value)
        else:
            key = key if row.raw else Pickled(key)
            value = value.decode() if row.mode == MODE_TEXT else value
            value = Pickled(value) if row.mode == MODE_PICKLE else value
        yield Item(key, value, row.expire_time, row.tag)
    # Report a missing file only if its row still exists. Otherwise the item was just deleted.
    if unread:
        yield from (unread[row.filename] for row in all_old_rows(folder) if row.filename in unread)


def _unpacked(data: Any) -> Any:
    """Decode JSONDisk's compressed JSON. Other data, such as queue keys and files, is unchanged."""
    try:
        return json.loads(zlib.decompress(data))
    except (TypeError, ValueError, zlib.error):
        return data


def _sqlitedict(path: str, wanted: str | None) -> Iterator[tuple[Any, Any]]:
    with closing(_database(path)) as database:
        names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        tables = {name: '"' + name.replace('"', '""') + '"' for (name,) in names}
        found = [
            name
            for name, table in tables.items()
            if [row[1] for row in database.execute(f"PRAGMA table_info({table})")]
            == ["key", "value"]
            and wanted in (None, name)
        ]
        if not found:
            which = "" if wanted is None else f" that is called {wanted!r}"
            raise InvalidArgument(
                f"{path} has no table of sqlitedict's{which}, with the columns key and value"
            )
        # Don't merge several tables, because their keys may collide.
        if len(found) > 1:
            raise InvalidArgument(
                f"{path} has the tables {', '.join(found)}: choose one with "
                "--table, and a --prefix for each"
            )
        yield from database.execute(f"SELECT key, value FROM {tables[found[0]]}")


def _dbm(path: str) -> Iterator[tuple[Any, Any]]:
    with dbm.open(path, "r") as database:
        # dbm.dumb returns a short value if its data file was cut. Only its index has the lengths.
        index = getattr(database, "_index", {})
        keys = database.keys()  # not every dbm can be iterated over
        for key in keys:
            value = database[key]
            yield key, CUT if key in index and len(value) < index[key][1] else value


def _looks_pickled(value: bytes) -> bool:
    """Whether a value begins and ends as all pickles of protocol 2 (2003) and later do."""
    return value[:1] == b"\x80" and value[1:2] <= b"\x05" and value[-1:] == b"."
