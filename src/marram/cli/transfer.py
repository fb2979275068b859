"""The command dump: a store as JSON Lines.

A dump is one snapshot of all keyspaces; in a cluster, one of each shard.

An unfinished dump can't be mistaken for a whole one. A file is named FILE.part until it is
complete. Standard output ends in the middle of a line until then, and `load` refuses such a line.
The dump of an empty store is one empty line, which tells it from a command that has never run.

Not here: the line format (storage/interchange/dump.py), and the way back (load.py).
Threading: the main thread, which also reports the progress.
"""

from __future__ import annotations

import io
import os
import select
import sys
from collections.abc import Generator, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, BinaryIO

import click

from marram.api.handles.loading import survey
from marram.cli import progress
from marram.cli.imports.rereading import can_reread
from marram.cli.options import (
    KEYSPACES,
    NO_KEYSPACES,
    Location,
    UserPath,
    store_options,
)
from marram.cli.progress import Callback
from marram.cli.shell.parse import unquote
from marram.errors import ConnectionLost, ServerError, Unsupported
from marram.foundation.coding.collections import by_clock
from marram.foundation.coding.event import Event
from marram.foundation.coding.live import TYPE_NUMBERS
from marram.foundation.coding.slots import SLOTS, slot_of
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.foundation.knobs import knob
from marram.storage.interchange.dump import Row, dump_lines
from marram.storage.store.clock import wall_time

if TYPE_CHECKING:
    from marram.api.client.pooled import PooledDB
    from marram.api.client.remote import RemoteDB
    from marram.api.embedded.db import DB

Rows = Generator[list[Row], None, None]

_OTHER_FORMATS = (
    *(".csv", ".tsv", ".xlsx", ".json", ".xml", ".yaml", ".parquet", ".sql", ".sqlite", ".rdb"),
    *(".bz2", ".xz", ".zst", ".lz4", ".zip", ".7z", ".tar", ".tgz"),
)
_GZIP_LEVEL = 6  # the gzip program's default; Python's is several times slower
_EMPTY_DUMP = b"\n"
_FILE_MODE = 0o600
_SLICE_ROWS = 1000
_PIPE_BYTES = getattr(select, "PIPE_BUF", 4096)  # a pipe takes such a write whole or not at all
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
@click.option("--prefix", default="", help="Only the keys that begin with this, such as 'users/'.")
@click.argument("file", default="-", type=UserPath(dir_okay=False, allow_dash=True))
def dump(location: Location, only: int | None, prefix: str, file: str) -> None:
    """Write a snapshot of a store as JSON Lines to FILE [stdout].

    {"key": ..., "value": ..., "deadline_ms"?: ..., "keyspace"?: ...}; "key_base64" and
    "value_base64" where the bytes are not UTF-8. Users and functions are left out; a backup has
    them. A FILE that ends with .gz is gzipped. Only its owner can read it.
    """
    if only is None:
        location.check_has_all_keyspaces(", or give --keyspace too")
    name, only = file.lower(), location.chosen_keyspace(only)
    with ExitStack() as stack:
        lines = stack.enter_context(closing(_lines(location, only, unquote(prefix))))
        if file == "-":
            _write_to_stdout(lines)
            return
        target = stack.enter_context(_new_file(file))
        if name.endswith(".gz"):
            target = stack.enter_context(_gzipped(target))
        target.write(next(lines, _EMPTY_DUMP))
        target.writelines(lines)
    if name.removesuffix(".gz").endswith(_OTHER_FORMATS):
        click.echo(f"Note: {file} has JSON Lines, the only format that dump writes", err=True)


def _lines(location: Location, only: int | None, prefix: bytes) -> Generator[bytes, None, None]:
    """Open the store, and yield its dump in pieces of whole lines."""
    with (
        progress.show("dump") as on_progress,
        closing(location.inspect()) as db,
        closing(all_rows(db, only, on_progress, prefix)) as slices,
    ):
        for rows in filter(None, slices):
            if survey(rows)[2] <= _JOINED_BYTES:
                yield dump_lines(rows)
            else:
                yield from (dump_lines([row]) for row in rows)


def all_rows(
    db: DB | RemoteDB, only: int | None, on_progress: Callback | None, prefix: bytes = b""
) -> Rows:
    """Yield the rows of a snapshot, in slices. only: a keyspace, or None for all."""
    from marram.api.embedded.db import DB

    if isinstance(db, DB):
        return _store_rows(db, only, on_progress, prefix)
    from marram.cli.foreign import foreign_rows, keys_of

    keys = keys_of(db)
    if keys is not None and only:
        raise click.UsageError(NO_KEYSPACES)
    if keys is not None:
        return foreign_rows(keys, prefix)
    return _server_rows(db, only, on_progress, prefix)


def _store_rows(db: DB, only: int | None, on_progress: Callback | None, prefix: bytes) -> Rows:
    from marram.server.replication.shard_copy import orphaned_slots, part_held

    store, orphaned = db.store, orphaned_slots(db.store)
    if (part := part_held(store)) is not None:
        share = f"only one of several shards, with {len(part)} of {SLOTS} slots"
        click.echo(f"Note: {store.directory} has {share}", err=True)
    wanted = range(KEYSPACES) if only is None else (only,)  # not the server's internal keyspace
    snapshot = store.snapshot()
    try:
        store.wait(snapshot.position)
        ahead_ms = store.clock.ahead_ms
        for rows in store.rows(snapshot, store.now_ms(), on_progress, prefix):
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


def _server_rows(
    server: RemoteDB, only: int | None, on_progress: Callback | None, prefix: bytes
) -> Rows:
    from marram.api.client import calls
    from marram.api.client.pooled import PooledDB

    assert isinstance(server, PooledDB)
    # The figures are estimates, which are good for the progress bar only.
    stats = [each["keyspaces"] for each in server._send_everywhere(calls.stats())]
    counts = [(int(name), it.get("keys", 0)) for each in stats for name, it in each.items()]
    total = 0 if prefix else sum(keys for number, keys in counts if only in (None, number))
    if only is None and _has_keyspaces(server, stats):
        events = _copy_of_all(server, prefix, {number for number, keys in counts if keys})
    else:
        events = _copy(server.keyspace(only or 0), prefix)
    rows: list[Row] = []
    keyspace, done, size_bytes = only or 0, 0, 0
    for event in events:
        if event.kind == "select":
            keyspace = event.number
        elif event.kind == "put":
            value = event.value or b""
            rows.append((keyspace, event.key, value, event.deadline_ms, TYPE_NUMBERS[event.type]))
            size_bytes += len(event.key) + len(value)
        if len(rows) == _SLICE_ROWS or size_bytes >= _JOINED_BYTES:
            yield rows
            rows, done, size_bytes = [], done + len(rows), 0
            if on_progress is not None:
                on_progress(done, total and max(done, total))
    yield rows


def _copy(server: PooledDB, prefix: bytes, *, copies_all: bool = False) -> Iterator[Event]:
    """Yield the events of one initial copy, to its end. Raises ConnectionLost."""
    for at, event in enumerate(server._initial_copy(prefix, copies_all=copies_all)):
        if at and event.kind == "delete_range":  # the copy starts over
            raise ConnectionLost("the connection broke within the dump; run it again")
        yield event
        if event.position:
            return
    raise ConnectionLost("the server's copy of its keys ended early; run it again")


def _copy_of_all(server: PooledDB, prefix: bytes, used: set[int]) -> Iterator[Event]:
    """Return the events of all keyspaces. used: the keyspaces in which the server counts keys."""
    from marram.api.client.feeds import UNKNOWN_OPTION

    events = _copy(server, prefix, copies_all=True)
    try:
        return chain(list(islice(events, 1)), events)
    except ServerError as error:
        if str(error) != UNKNOWN_OPTION:
            raise
    return _copy_of_each(server, prefix, used)


def _copy_of_each(server: PooledDB, prefix: bytes, used: set[int]) -> Iterator[Event]:
    """_copy_of_all() for a server of 0.10.0, which takes a snapshot for each keyspace.

    Raises Unsupported if several keyspaces have keys, and a write came between their snapshots.
    """
    positions = set()
    # Begin with the used keyspaces, so that their keys can't move to one that was copied as empty.
    for number in sorted(range(KEYSPACES), key=lambda number: number not in used):
        yield Event("select", b"", None, number, "")
        for event in _copy(server.keyspace(number), prefix):
            if event.kind == "put":
                used.add(number)
            yield event
        positions.add(event.position)
    if len(used) > 1 and len(positions) > 1:
        raise Unsupported(
            "the keyspaces were written to during the dump, and this server is too old to give one "
            "snapshot of them all: upgrade it, stop the writers, or dump each with --keyspace"
        )


def _write_to_stdout(pieces: Iterable[bytes]) -> None:
    """Write pieces of whole lines. Until the last write, the output ends within a line.

    So the output of a dump that fails or is killed does not load, even if a pipe or a disk was
    full. A pipe stays empty after a kill before the first key, and `load` refuses that too.
    """
    sys.stdout.buffer.flush()
    # A buffer would keep the rest of a failed write, and append it when the process exits.
    target: BinaryIO = getattr(sys.stdout.buffer, "raw", sys.stdout.buffer)

    def write(data: bytes) -> None:
        rest = data
        try:
            while rest:
                rest = rest[target.write(rest) :]
        except OSError:
            # A full disk takes a part of a write, and that part may end with a whole line. Remove
            # it, unless somebody else's data follows it.
            taken = len(data) - len(rest)
            if is_begun and taken and target.tell() == os.fstat(target.fileno()).st_size:
                target.truncate(target.tell() - taken)
            raise

    # A file gets its first brace before the store opens, which can take long.
    is_begun = can_reread(target)
    if is_begun:
        write(b"{")
    held = b""  # the "}\n" of the last line
    try:
        for lines in pieces:
            if held or not is_begun:
                write(held + b"{")
            at, end, held = 1, len(lines) - 2, lines[-2:]
            while at < end:
                piece = lines[at : min(at + _PIPE_BYTES, end)]
                # To `load`, even a brace within a value looks like the end of a dump at first.
                piece = piece.rstrip(b"} \n") or piece
                write(piece)
                at += len(piece)
    except BaseException:
        # Once it is saved in a file, an empty output would look like an empty store of 0.10.0.
        if not (held or is_begun or target.isatty()):
            with suppress(OSError):
                write(b"{")
        raise
    if is_begun and not held:
        target.truncate(target.seek(-1, os.SEEK_CUR))
    write(held or _EMPTY_DUMP)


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
