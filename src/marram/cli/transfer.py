"""The command dump: a store as JSON Lines.

A dump of a directory is a consistent snapshot. A dump of a server or of a shared directory is
consistent per keyspace, and in a cluster per shard. The output is named FILE.part until it is
complete, so a partial dump can't be mistaken for a whole one.

Not here: the line format (storage/interchange/dump.py), and the way back (load.py).
Threading: the main thread, which also reports the progress.
"""

from __future__ import annotations

import io
import os
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from marram.api.handles.loading import survey
from marram.cli import progress
from marram.cli.options import (
    KEYSPACES,
    NO_KEYSPACES,
    Location,
    UserPath,
    store_options,
)
from marram.cli.progress import Callback
from marram.errors import ConnectionLost, ServerError
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.live import TYPE_NUMBERS
from marram.foundation.coding.slots import slot_of
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.foundation.knobs import knob
from marram.storage.interchange.dump import Row, dump_lines
from marram.storage.store.clock import wall_time

if TYPE_CHECKING:
    from marram.api.client.remote import RemoteDB
    from marram.api.embedded.db import DB

Rows = Generator[list[Row], None, None]

_OTHER_FORMATS = (
    *(".csv", ".tsv", ".xlsx", ".json", ".xml", ".yaml", ".parquet", ".sql", ".sqlite", ".rdb"),
    *(".bz2", ".xz", ".zst", ".lz4", ".zip", ".7z", ".tar", ".tgz"),
)
_GZIP_LEVEL = 6  # the gzip program's default; Python's is several times slower
_FILE_MODE = 0o600
_PROGRESS_ROWS = 1000  # rows between two updates of the progress bar
# A slice of rows that is larger than this is encoded row by row, and not as one buffer.
_JOINED_BYTES = knob("cli.transfer.joined_bytes", 4 << 20)


@click.command()
@store_options
@click.option(
    "-n",
    "--keyspace",
    "only",
    type=click.IntRange(0, KEYSPACES - 1),
    help="Only this keyspace [all].",
)
@click.argument("file", default="-", type=UserPath(dir_okay=False, allow_dash=True))
def dump(location: Location, only: int | None, file: str) -> None:
    """Write a store as JSON Lines to FILE [stdout].

    {"key": ..., "value": ..., "deadline_ms"?: ..., "keyspace"?: ...}; "key_base64" and
    "value_base64" where the bytes are not UTF-8. Users and functions are left out; a backup has
    them. A FILE that ends with .gz is gzipped. Only its owner can read it.
    """
    with ExitStack() as stack:
        on_progress = stack.enter_context(progress.show("dump"))
        db = location.open(read_only=True)
        stack.callback(db.close)
        rows = stack.enter_context(closing(all_rows(db, only, on_progress)))
        if file == "-":
            _write(sys.stdout.buffer, rows)
            return
        name = file.lower()
        target = stack.enter_context(_new_file(file))
        if name.endswith(".gz"):
            target = stack.enter_context(_gzipped(target))
        _write(target, rows)
    if name.removesuffix(".gz").endswith(_OTHER_FORMATS):
        click.echo(f"Note: {file} has JSON Lines, the only format that dump writes", err=True)


def all_rows(db: DB | RemoteDB, only: int | None, on_progress: Callback | None) -> Rows:
    """Yield the rows of a store, in slices. only: a keyspace, or None for all."""
    from marram.api.embedded.db import DB

    if isinstance(db, DB):
        return _store_rows(db, only, on_progress)
    from marram.cli.foreign import foreign_rows, keys_of

    keys = keys_of(db)
    if keys is not None and only:
        raise click.UsageError(NO_KEYSPACES)
    return _server_rows(db, only, on_progress) if keys is None else foreign_rows(keys)


def _store_rows(db: DB, only: int | None, on_progress: Callback | None) -> Rows:
    from marram.server.replication.shard_copy import orphaned_slots

    store, orphaned = db.store, orphaned_slots(db.store)
    wanted = range(KEYSPACES) if only is None else (only,)  # not the server's internal keyspace
    snapshot = store.snapshot()
    try:
        store.wait(snapshot.position)
        ahead_ms = store.clock.ahead_ms
        for rows in store.rows(snapshot, store.now_ms(), on_progress):
            if rows[0][0] in wanted:  # all rows of a slice are in the same keyspace
                own = [row for row in rows if slot_of(row[1]) not in orphaned] if orphaned else rows
                yield [_by_wall_clock(row, ahead_ms) for row in own] if ahead_ms else own
    finally:
        store.release(snapshot)


def _by_wall_clock(row: Row, ahead_ms: int) -> Row:
    keyspace, key, value, deadline_ms, type_ = row
    return keyspace, key, by_clock(type_, value, -ahead_ms), wall_time(deadline_ms, ahead_ms), type_


def _has_keyspaces(server: RemoteDB, stats: list[dict[str, Any]]) -> bool:
    """Whether a server may have keys outside keyspace 0. stats: the keyspaces of each shard."""
    from marram.api.client import calls

    if len(stats) > 1:
        return False
    if stats[0].keys() - {"0"} or not any(server._send_everywhere(calls.is_clustered())):
        return True
    try:
        len(server.keyspace(1))
    except ServerError:  # a user who may not SELECT
        return False
    return True


def _server_rows(server: RemoteDB, only: int | None, on_progress: Callback | None) -> Rows:
    from marram.api.client import calls
    from marram.api.client.pooled import PooledDB

    assert isinstance(server, PooledDB)
    # The figures are estimates, which are good for the progress bar only.
    stats = [each["keyspaces"] for each in server._send_everywhere(calls.stats())]
    numbers = range(KEYSPACES if _has_keyspaces(server, stats) else 1) if only is None else (only,)
    total = sum(each.get(str(number), {}).get("keys", 0) for each in stats for number in numbers)
    done = 0
    for number in numbers:
        for at, event in enumerate(server.keyspace(number)._initial_copy()):
            if at and event.kind == "delete_range":  # the copy starts over
                raise ConnectionLost("the connection broke within the dump; run it again")
            if event.kind == "put":
                type_ = TYPE_NUMBERS[event.type]
                yield [(number, event.key, event.value or b"", event.deadline_ms, type_)]
                done += 1
                if on_progress is not None and not done % _PROGRESS_ROWS:
                    on_progress(done, max(done, total))
            if event.position:  # the snapshot is complete
                break
        else:
            raise ConnectionLost(f"the copy of keyspace {number} ended early; run it again")


def _write(target: BinaryIO, slices: Iterable[list[Row]]) -> None:
    for rows in filter(None, slices):
        if survey(rows)[2] <= _JOINED_BYTES:
            target.write(dump_lines(rows))
        else:
            target.writelines(dump_lines([row]) for row in rows)
    target.flush()


@contextmanager
def _gzipped(target: BinaryIO) -> Iterator[BinaryIO]:
    import gzip

    with gzip.GzipFile("", "wb", _GZIP_LEVEL, target) as file, io.BufferedWriter(file) as buffered:
        yield buffered


@contextmanager
def _new_file(path: str) -> Iterator[BinaryIO]:
    """Yield PATH.part for writing; on success, sync it and rename it to `path`."""
    from marram.foundation.env.processes import lock

    if os.path.lexists(path):
        raise click.UsageError(f"{path} exists; name a new file")
    env, part = posix_env(), f"{path}.part"
    if os.path.lexists(part) and (os.path.islink(part) or not os.path.isfile(part)):
        raise click.UsageError(f"{part} is in the way, and is not a regular file: remove it")
    # Don't use env.open(): run as root, it would give the file to the directory's owner.
    with open(part, "ab", opener=system.opener) as file:
        if not lock(file.fileno()):
            raise click.UsageError(f"{path} is being written by another process")
        if os.path.lexists(path):  # another process has just finished the same dump
            env.remove(part)
            raise click.UsageError(f"{path} exists; name a new file")
        # A crashed dump may have left this file behind, so reset its content and its mode.
        file.truncate(0)
        file.seek(0)
        if system.HAS_FILE_MODES:
            with suppress(OSError):  # some file systems have no modes
                os.fchmod(file.fileno(), _FILE_MODE)
        try:
            yield file
            file.flush()
            with closing(env.open(part, write=True)) as written:
                written.sync()
            env.rename(part, path)
        except BaseException:
            env.remove(part)
            raise
    env.sync_dir(os.path.dirname(path) or ".")
