"""Reads the files that diskcache has written, without diskcache and without changing them.

    DIRECTORY/cache.db        a Cache, Deque or Index: SQLite, with the tables Cache and Settings
    DIRECTORY/000/cache.db    a FanoutCache or DjangoCache: one such directory for each shard

Nothing is unpickled here.

Not here: copying the rows into a cache (importing.py), or into a store (cli/imports/).
Threading: any thread.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import closing
from itertools import count, takewhile
from typing import Any, NamedTuple

from marram.diskcache.disk import is_inside
from marram.diskcache.names import DBNAME, MODE_TEXT
from marram.errors import InvalidArgument

PAGE_ROWS = 500


class OldRow(NamedTuple):
    """An item as diskcache keeps it. Its times are seconds since 1970."""

    rowid: int
    key: Any
    raw: int
    store_time: float
    expire_time: float | None
    access_time: float
    access_count: int
    tag: Any
    mode: int
    filename: str | None
    value: Any

    @property
    def is_windows_text(self) -> bool:
        """Whether its file was written in Windows' text mode, which puts a CR before each LF."""
        return self.mode == MODE_TEXT and "\\" in (self.filename or "")


def old_folders(directory: str, *, prefers_shards: bool = False) -> list[str]:
    """Return the folders with diskcache's databases: none, the directory itself, or its shards.

    prefers_shards: return the shards if both a Cache and a FanoutCache have used the directory.
    """
    numbered = (os.path.join(directory, f"{number:03d}") for number in count())
    shards = list(takewhile(_has_database, numbered))
    return [directory] if _has_database(directory) and not (shards and prefers_shards) else shards


def old_settings(folder: str) -> dict[str, Any]:
    """Return a database's settings and counters. Raises InvalidArgument."""
    return dict(_query(folder, "SELECT key, value FROM Settings"))


def old_rows(folder: str, after: int) -> list[OldRow]:
    """Return a page of the rows whose rowid is above `after`, in order. Raises InvalidArgument."""
    query = f"SELECT {', '.join(OldRow._fields)} FROM Cache WHERE rowid > ? ORDER BY rowid LIMIT ?"
    return [OldRow(*row) for row in _query(folder, query, after, PAGE_ROWS)]


def all_old_rows(folder: str) -> Iterator[OldRow]:
    """Yield all rows of a database, in order. Raises InvalidArgument."""
    rowid = 0
    while page := old_rows(folder, rowid):
        yield from page
        rowid = page[-1].rowid


def old_file(folder: str, filename: str) -> str:
    """Return the path of a row's file. Raises FileNotFoundError, InvalidArgument."""
    if not is_inside(folder, filename):
        raise InvalidArgument(f"{folder} names a file outside of it: {filename}")
    path = os.path.realpath(os.path.join(folder, filename))
    if not os.path.isfile(path):
        raise FileNotFoundError(path)
    return path


def _has_database(folder: str) -> bool:
    return os.path.isfile(os.path.join(folder, DBNAME))


def _query(folder: str, query: str, *arguments: Any) -> list[Any]:
    import sqlite3
    from pathlib import Path

    path = Path(folder, DBNAME).absolute()
    # Even a read-only connection creates the -wal and -shm files, unless it has immutable=1.
    how = "mode=ro" if os.path.exists(f"{path}-wal") else "immutable=1"
    try:
        with closing(sqlite3.connect(f"{path.as_uri()}?{how}", uri=True)) as database:
            return database.execute(query, arguments).fetchall()
    except sqlite3.Error as error:
        raise InvalidArgument(f"{path} cannot be read: {error}") from error
