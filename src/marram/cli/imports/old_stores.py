"""Readers for the files of other Python stores: diskcache, sqlitedict, shelve and dbm.

Detects which kind of store a path is, and reads it without the package that wrote it. Nothing is
written, and no code from the data is ever run.

    diskcache     a directory with cache.db, or one with such directories (FanoutCache); JSONDisk's
                  keys and values are JSON, compressed by zlib
    sqlitedict    an SQLite file whose tables have the columns key and value
    dbm, shelve   any file that dbm.whichdb() recognizes; shelve's values are pickles

A pickle is returned as a Pickled, and is loaded only when the caller asks for its value. Even then
only plain data is accepted: a pickle that refers to a class or a function is refused.

Threading: the main thread.
"""

from __future__ import annotations

import dbm
import io
import json
import os
import sqlite3
import zlib
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from pickle import Unpickler, UnpicklingError  # marram's only use of pickle; see Pickled
from typing import Any, Final, NamedTuple, NoReturn

from marram.errors import InvalidArgument

_BINARY, _TEXT, _PICKLE = 2, 3, 4  # diskcache's storage modes; in any other, the row has the value
_SQLITE: Final = b"SQLite format 3\0"


class Pickled(NamedTuple):
    """Bytes that pickle made."""

    data: bytes

    def value(self) -> Any:
        """Unpickle the data. Raises ValueError if it is malformed or not plain data."""
        try:
            return _Plain(io.BytesIO(self.data)).load()
        except Exception as error:  # a malformed pickle can raise any exception
            raise ValueError(str(error)) from error


class Item(NamedTuple):
    """A key and its value as Python objects. until_s: expiry in seconds since 1970, or None."""

    key: Any
    value: Any
    until_s: float | None = None


class _Plain(Unpickler):
    """Loads only numbers, text, bytes, lists, tuples, dicts and sets, which need no import."""

    def find_class(self, module: str, name: str) -> NoReturn:
        """Raises UnpicklingError."""
        raise UnpicklingError(f"it needs {module}.{name}")


def kind_of(path: str) -> str:
    """Detect the kind of store: "diskcache", "sqlitedict" or "dbm". Raises InvalidArgument."""
    if _caches(path):
        return "diskcache"
    if os.path.isfile(path):
        with open(path, "rb") as file:
            if file.read(len(_SQLITE)) == _SQLITE:
                return "sqlitedict"
    if dbm.whichdb(path):
        return "dbm"
    raise InvalidArgument(f"{path} is not a store of diskcache, sqlitedict, shelve or dbm")


def read(path: str, table: str | None = None) -> Iterator[Item]:
    """Yield all items of a store, or of one sqlitedict table. Raises InvalidArgument, OSError."""
    kind = kind_of(path)
    try:
        if kind == "diskcache":
            for cache in _caches(path):
                yield from _diskcache(cache)
        elif kind == "sqlitedict":
            yield from _sqlitedict(path, table)
        else:
            yield from _dbm(path)
    except (sqlite3.Error, *dbm.error) as error:
        raise InvalidArgument(f"{path} cannot be read: {error}") from error


def _caches(path: str) -> list[Path]:
    """The directories of a diskcache: just one, or one per shard of a FanoutCache."""
    whole = Path(path)
    return [whole] if (whole / "cache.db").is_file() else [
        each.parent for each in sorted(whole.glob("[0-9][0-9][0-9]/cache.db"))
    ]  # fmt: skip


def _database(path: str | Path) -> sqlite3.Connection:
    return sqlite3.connect(f"{Path(path).absolute().as_uri()}?mode=ro", uri=True)


def _diskcache(cache: Path) -> Iterator[Item]:
    with closing(_database(cache / "cache.db")) as database:
        # A cache does not record its Disk class, but only JSONDisk compresses keys.
        packed = database.execute("SELECT key FROM Cache WHERE typeof(key) = 'blob' LIMIT 1")
        is_json = any(_unpacked(key) is not key for (key,) in packed)
        rows = database.execute(
            "SELECT key, raw, value, mode, filename, expire_time FROM Cache ORDER BY rowid"
        )
        for key, raw, value_in_row, mode, filename, until_s in rows:
            value = value_in_row
            if filename is not None:
                file = (cache / filename).resolve()
                if not file.is_relative_to(cache.resolve()):
                    raise InvalidArgument(f"{cache} names a file outside of it: {filename}")
                if not file.is_file():
                    continue  # the entry was deleted after its row was read
                value = file.read_bytes()
            if is_json:
                yield Item(_unpacked(key), _unpacked(value), until_s)
                continue
            if mode == _TEXT:
                value = value.decode()
            yield Item(
                key if raw else Pickled(key), Pickled(value) if mode == _PICKLE else value, until_s
            )


def _unpacked(data: Any) -> Any:
    """Decode JSONDisk's compressed JSON. Other data, such as queue keys and files, is unchanged."""
    try:
        return json.loads(zlib.decompress(data))
    except (TypeError, ValueError, zlib.error):
        return data


def _sqlitedict(path: str, wanted: str | None) -> Iterator[Item]:
    with closing(_database(path)) as database:
        names = database.execute("SELECT name FROM sqlite_master WHERE type = 'table'").fetchall()
        tables = {name: '"' + name.replace('"', '""') + '"' for (name,) in names}
        found = [
            name for name, table in tables.items()
            if [row[1] for row in database.execute(f"PRAGMA table_info({table})")]
            == ["key", "value"] and wanted in (None, name)
        ]  # fmt: skip
        if not found:
            which = "" if wanted is None else f" that is called {wanted!r}"
            raise InvalidArgument(f"{path} has no table of sqlitedict's{which}: key, value")
        if len(found) > 1:  # the same keys may be in each
            raise InvalidArgument(f"{path} has the tables {', '.join(found)}: choose one with "
                                  "--table, and a --prefix for each")  # fmt: skip
        for key, value in database.execute(f"SELECT key, value FROM {tables[found[0]]}"):
            yield Item(key, _guessed(value))


def _dbm(path: str) -> Iterator[Item]:
    with dbm.open(path, "r") as database:
        keys = database.keys()  # not every dbm can be iterated over
        for key in keys:
            yield Item(key, _guessed(database[key]))


def _guessed(value: Any) -> Any:
    """Wrap a value in Pickled if it looks like a pickle; these stores don't record that.

    All pickles of protocol 2 (2003) and later have these first and last bytes.
    """
    if isinstance(value, bytes) and value[:1] == b"\x80" and value[1:2] <= b"\x05":
        return Pickled(value) if value[-1:] == b"." else value
    return value
