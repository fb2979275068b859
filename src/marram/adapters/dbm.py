"""An interface like dbm's: shelve.Shelf(marram.adapters.dbm.open("shelf", "c")).

Scrapy's HTTP cache takes it by name: HTTPCACHE_DBM_MODULE = "marram.adapters.dbm".

A database is a directory, NAME.marram. Either one process has it open for writing, or any number
have it open with flag "r". shelve pickles its values; this module does not.

Threading: any thread.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, MutableMapping
from typing import Any, Final

import marram

SUFFIX: Final = ".marram"


class error(OSError):
    """This module's error, like dbm.error."""


class Database(MutableMapping[bytes, bytes]):
    """An open database: bytes to bytes; str is encoded. Use open()."""

    def __init__(self, db: marram.DB) -> None:
        """db: is closed when this object is."""
        self._db: marram.DB | None = db

    def __getitem__(self, key: bytes | str) -> bytes:
        return self._open()[_bytes(key, "keys")]

    def __setitem__(self, key: bytes | str, value: bytes | str) -> None:
        name, data = _bytes(key, "keys"), _bytes(value, "values")
        try:
            self._open()[name] = data
        except marram.ReadOnly as why:
            raise error("The database is opened for reading only") from why

    def __delitem__(self, key: bytes | str) -> None:
        try:
            del self._open()[_bytes(key, "keys")]
        except marram.ReadOnly as why:
            raise error("The database is opened for reading only") from why

    def __contains__(self, key: object) -> bool:
        return _bytes(key, "keys") in self._open()

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._open())

    def __len__(self) -> int:
        return len(self._open())

    def keys(self) -> Any:
        return list(self._open())

    def clear(self) -> None:
        try:
            self._open().clear()
        except marram.ReadOnly as why:
            raise error("The database is opened for reading only") from why

    def sync(self) -> None:
        """Return when all that was written would survive a power cut."""
        self._open().sync()

    def close(self) -> None:
        """Close it; idempotent."""
        db, self._db = self._db, None
        if db is not None:
            db.close()

    def __enter__(self) -> Database:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    def __del__(self) -> None:
        if getattr(self, "_db", None) is not None:
            self.close()

    def _open(self) -> marram.DB:
        if self._db is None:
            raise error("DBM object has already been closed")
        return self._db


def open(file: str | bytes | os.PathLike[str], flag: str = "r", mode: int = 0o666) -> Database:
    """Open the database `file`.

    flag: "r" to read, "w" to write, "c" to create it if it is missing, "n" to start empty.
    mode is ignored: only its user can access a store.

    A write survives a crash of the process at once, and a power cut after a second, or after
    sync() or close(). Raises error, ValueError.
    """
    if flag not in ("r", "w", "c", "n"):
        raise ValueError("Flag must be one of 'r', 'w', 'c', or 'n'")
    path = os.fsdecode(os.fspath(file)) + SUFFIX
    how: dict[str, Any] = {"read_only": True} if flag == "r" else {"durability": "interval"}
    try:
        db = marram.open(path, create=flag in "cn", **how)
    except marram.Error as why:
        raise error(str(why)) from why
    if flag == "n":
        db.clear()
    return Database(db)


def _bytes(value: Any, what: str) -> bytes:
    if isinstance(value, str):
        return value.encode()
    if not isinstance(value, bytes | bytearray):
        raise TypeError(f"{what} must be bytes or strings")
    return bytes(value)
