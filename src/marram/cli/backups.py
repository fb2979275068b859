"""The commands backup and restore.

Owns their arguments and output. Not here: the copying itself (storage/tools/backup.py and
restore.py; for a folder or a URL, storage/bucket/).

Threading: the main thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

import click
from click.core import ParameterSource

from marram.cli import progress
from marram.cli.options import (
    Location,
    UserPath,
    directory_options,
    json_option,
    new_directory,
    print_json,
    store_options,
)
from marram.cli.sharing import connect_to_owner, directly_or_shared, needing_the_store
from marram.errors import CrossSlot, InvalidArgument
from marram.foundation.coding.position import Position
from marram.foundation.coding.slots import SLOTS
from marram.foundation.env.paths import absolute, directory_path
from marram.foundation.options import size_text

if TYPE_CHECKING:
    from marram.storage.bucket.archive import Archive, Copy, Series
    from marram.storage.store.store import Store
    from marram.storage.tools.restore import Reached
    from marram.storage.tools.verify import Report

_DAY_S = 24 * 3600

key_option = click.option(
    "--backup-key-file",
    "key_file",
    metavar="FILE",
    default="",
    envvar="MARRAM_BACKUP_KEY_FILE",
    help="The key that encrypts the backups at a URL [MARRAM_BACKUP_KEY_FILE].",
)


@contextmanager
def printed_warnings() -> Iterator[list[str]]:
    """Print each warning about backups once, to stderr, and collect them for --json."""
    logger, found = logging.getLogger("marram.backup"), list[str]()

    def take(record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING and (text := record.getMessage()) not in found:
            found.append(text)
            click.echo(f"Warning: {text}", err=True)
        return False

    logger.addFilter(take)
    try:
        yield found
    finally:
        logger.removeFilter(take)


def reach_fields(reached: Reached | None, warnings: list[str]) -> dict[str, object]:
    """Return the fields of --json that say how far backups reach, and what they lack."""
    from marram.storage.tools.restore import time_text

    fields: dict[str, object] = {"warnings": warnings}
    if reached is not None:
        fields |= {"position": reached.position._asdict(), "time": time_text(reached.time_ms)}
    return fields


def archive_at(place: str, key_file: str) -> Archive | None:
    """Return the archive at a URL, or in a directory that has one; None for any other directory."""
    from marram.foundation.env import posix_env
    from marram.storage.bucket.objects import PROBE

    if "://" in place or posix_env().exists(absolute(f"{place}/{PROBE}")):
        from marram.storage.bucket.archive import Archive

        return Archive.open(posix_env(), place, key_file)
    if click.get_current_context().get_parameter_source("key_file") is ParameterSource.COMMANDLINE:
        raise click.UsageError(
            f"only backups at a URL can have a key file: write file://{absolute(place)}"
        )
    return None


def verify_archive(archive: Archive) -> Report:
    """Check every object of an archive, and a restore from it."""
    from tempfile import TemporaryDirectory

    from marram.storage.bucket.restore import verify

    with (
        TemporaryDirectory(prefix="marram-verify-") as scratch,
        progress.show("verify", size=True) as on_progress,
    ):
        return verify(archive, scratch, on_progress)


@click.command()
@store_options
@json_option
@click.option("--list", "lists", is_flag=True, help="Only list the backups in TARGET.")
@click.option(
    "--add",
    is_flag=True,
    help="Incremental: add the writes since the last backup in "
    "TARGET. `marram serve --backup-every` does this in the background.",
)
@click.option(
    "--keep-days",
    type=click.IntRange(1, 36500),
    help="With --add: keep what is needed to restore this many days back, and "
    "delete older backups [what was last stated for TARGET, and at least 7].",
)
@key_option
@click.argument("target", type=UserPath(file_okay=False))
def backup(
    location: Location,
    as_json: bool,
    lists: bool,
    add: bool,
    keep_days: int | None,
    key_file: str,
    target: str,
) -> None:
    """Copy a store into the new directory TARGET, or to a URL.

    The copy is a consistent snapshot, and is itself a store. With --connect the server makes it
    while it keeps serving, and TARGET is a name inside the server's --backup-dir. Of several
    shards, each leader makes one, named TARGET-SHARD; that is refused while slots move.

    A URL such as s3://bucket/app gets only what it lacks, as from `marram serve --backup-to`.
    """
    warnings = click.get_current_context().with_resource(printed_warnings())
    is_name = location.directory is None and not lists and "://" not in target
    archive = None if is_name and not key_file else archive_at(target, key_file)
    if lists:
        if archive is None:
            _list_folder(absolute(target), as_json)
        else:
            _list_archive(archive, as_json)
        return
    directory = None if location.directory is None else absolute(location.directory)
    keep_s = None if keep_days is None else keep_days * _DAY_S
    if keep_days is not None and not add:
        logging.getLogger("marram.backup").warning("--keep-days has no effect without --add")
    report = partial(click.echo, err=as_json)
    if directory is None:
        if add:
            raise click.UsageError("--add is for a directory; a server has --backup-every")
        if not is_name:
            raise click.UsageError("a URL is for a directory; a server has --backup-to")
        try:
            with location.connect() as server:
                position = server.backup(target)
        except CrossSlot:
            _back_up_shards(location, target, as_json)
            return
    elif "://" in str(location.directory):
        raise click.UsageError("the store's directory can't be a URL; give the URL as TARGET")
    elif archive is not None:
        target, position = archive.url, _upload(directory, archive, keep_s if add else 0, report)
    elif add:
        target, position = _add(directory, directory_path(target), keep_s, report)
    else:
        target = directory_path(target)
        position = _copy(directory, target)
    if as_json:
        print_json(
            {"ok": True, "target": target, "position": position._asdict(), "warnings": warnings}
        )
    else:
        click.echo(f"OK ({target} holds position {position})")


def _back_up_shards(location: Location, name: str, as_json: bool) -> None:
    from marram.cli.cluster.each_shard import back_up_shards

    made = back_up_shards(location.target(), name)
    if as_json:
        shards = [{"node": at, "target": each, "position": end._asdict()} for at, each, end in made]
        print_json({"ok": True, "shards": shards})
    else:
        click.echo("\n".join(f"OK ({each} at {at} holds position {end})" for at, each, end in made))


def _copy(directory: str, target: str) -> Position:
    from marram.storage.store.store import Store
    from marram.storage.tools.backup import backup as copy_store

    with closing(directly_or_shared(directory, lambda: _open(directory), connect_to_owner)) as db:
        if isinstance(db, Store):
            with progress.show("backup") as on_progress:
                return copy_store(db, target, on_progress)
        from marram.shared.backups import expecting_backup

        with expecting_backup(directory, target):
            # Unlike a remote server, the owner of a shared directory accepts an absolute path.
            return db.backup(target)


def _open(directory: str) -> Store:
    """Open a closed store for a backup. No log is dropped, because other backups may need it."""
    from marram.foundation.env import posix_env
    from marram.foundation.options import Options
    from marram.storage.store.opening import open_store

    store = open_store(directory, posix_env(), Options(create=False), "marram backup")
    if not store.expiry.is_leading:
        # Keep the clock of a stopped node or replica from advancing. Its leader may have taken
        # writes since, so the backup must not claim to cover later times.
        store.follow()
    return store


def _open_alone(directory: str, advice: str) -> closing[Store]:
    with needing_the_store(directory, advice):
        return closing(_open(directory))


def _add(
    directory: str, root: str, keep_s: int | None, report: Callable[[str], None]
) -> tuple[str, Position]:
    from marram.storage.bucket.folder import FolderBackup
    from marram.storage.bucket.lost import check_may_add

    advice = "make a full backup without --add, or run `marram serve --backup-every` there"
    with _open_alone(directory, advice) as store:
        check_may_add(store, root)
        end = FolderBackup(store, root, keep_s, report).run(verifies=True)
        return root, Position(end.epoch, end.mark.sequence)


def _upload(
    directory: str, archive: Archive, keep_s: int | None, report: Callable[[str], None]
) -> Position:
    from marram.storage.bucket.uploader import upload_once

    with (
        _open_alone(directory, "run `marram serve --backup-to` there") as store,
        progress.show("backup", size=True) as on_progress,
    ):
        return upload_once(store, archive, keep_s, on_progress, report)


class _Row(NamedTuple):
    """A backup, and the times and positions that it can be restored to."""

    name: str
    start_ms: int
    stop_ms: int
    start: int
    stop: int
    size_bytes: int


def _list_folder(root: str, as_json: bool) -> None:
    """Like _list_archive(), for all stores and archives in a folder."""
    from marram.foundation.env import posix_env
    from marram.foundation.env.layout import VERSION
    from marram.storage.bucket.folder import archive_in
    from marram.storage.tools.folder import archives_in, size_of, stores_in

    env = posix_env()
    if not env.exists(root):  # the disk may not be mounted, so don't report "no backups"
        raise InvalidArgument(f"{root} does not exist")
    if env.exists(f"{root}/{VERSION}"):
        raise InvalidArgument(
            f"{root} is a single backup or a store, and --list is for a series of backups: "
            "`marram stats --dir` shows what it holds"
        )
    rows = [
        _Row(it.name, it.start_ms, it.stop_ms, it.start, it.stop, size_of(env, it.path))
        for it in stores_in(env, root)[0]
    ]
    archives = [archive_in(env, path) for path in archives_in(env, root)]
    for archive in archives:
        name = archive.url.rpartition("/")[2]
        found, _ = archive.series(skips_damage=True)
        rows += [row._replace(name=name) for row in _rows_of(archive, found)]
    _list(sorted(rows, key=lambda row: row.start_ms), as_json)
    if archives:
        _check_newest(archives[-1], archives[-1].copies())


def _list_archive(archive: Archive, as_json: bool) -> None:
    """Print the restorable ranges. Then raise Corruption if the newest state is not restorable."""
    listed = archive.copies()
    _list(_rows_of(archive, archive.series(listed)[0]), as_json)
    _check_newest(archive, listed)


def _check_newest(archive: Archive, listed: list[Copy]) -> None:
    from marram.storage.bucket.copies import check_copy

    if listed:
        check_copy(archive, listed[-1], archive.end(listed[-1].segment))


def _rows_of(archive: Archive, found: list[Series]) -> list[_Row]:
    return [
        _Row(
            f"series {end.series}",
            copies[0].wall_ms,
            end.wall_ms,
            copies[0].sequence,
            end.mark.sequence,
            size_bytes,
        )
        for (copies, end), size_bytes in zip(found, archive.sizes_of(found), strict=True)
    ]


def _list(backups: list[_Row], as_json: bool) -> None:
    from marram.storage.tools.restore import time_text

    rows = []
    for each in backups:
        start, stop, size = time_text(each.start_ms), time_text(each.stop_ms), each.size_bytes
        rows.append(
            {
                "name": each.name,
                "from": start,
                "to": stop,
                "from_position": each.start,
                "to_position": each.stop,
                "size_bytes": size,
            }
        )
        if not as_json:
            positions = f"positions {each.start} to {each.stop}"
            click.echo(f"{each.name}: {start} to {stop}, {positions}, {size_text(size)}")
    if as_json:
        print_json(rows)
    elif not rows:
        click.echo("no backups")


@click.command()
@directory_options
@json_option
@click.option(
    "--to",
    "moment",
    metavar="TIME|POSITION",
    help="Restore to this point in time, as in"
    " 2026-12-20T07:30:00 (local; with Z: UTC), or 3-1234 [the latest].",
)
@key_option
@click.argument("source", type=UserPath(file_okay=False))
def restore(
    location: Location, as_json: bool, moment: str | None, key_file: str, source: str
) -> None:
    """Copy the backup in SOURCE into --dir.

    SOURCE is a backup, a directory of backups, or a URL such as s3://bucket/app; the newest backup
    that covers --to is used. Every byte is checked, and SOURCE is not changed. --dir must be new or
    empty. It prints the position and the time that it has reached. If the backup lacks writes
    before that point, it fails, and names the last point that it can give.
    """
    from marram.foundation.env import posix_env
    from marram.storage.bucket.choice import choose
    from marram.storage.bucket.folder import archive_in
    from marram.storage.tools.folder import archives_in, is_folder
    from marram.storage.tools.restore import parse_restore_point
    from marram.storage.tools.restore import restore as restore_backup

    assert location.directory is not None
    env, path, target = posix_env(), absolute(source), new_directory(location.directory)
    to = None if moment is None else parse_restore_point(moment)
    archive = archive_at(source, key_file)
    with printed_warnings() as warnings, progress.show("restore", size=True) as on_progress:
        if is_in_folder := archive is None and is_folder(env, path):
            archives, path = archives_in(env, path), choose(env, path, to)
            archive = archive_in(env, path) if path in archives else None
        if archive is not None:
            from marram.storage.bucket.restore import restore as restore_archive

            path = archive.url
            reached = restore_archive(archive, target, on_progress, to)
        else:
            reached = restore_backup(env, path, target, on_progress, to, is_in_series=is_in_folder)
    slots = _slots_of_part(target)
    if as_json:
        part = {} if slots is None else {"slots": slots}
        fields = reach_fields(reached, warnings) | part
        print_json({"ok": True, "target": target, "source": path, **fields})
        return
    click.echo(f"OK ({location.directory} holds what {path} holds, up to {reached})")
    if slots is not None:
        click.echo(
            f"That is one shard of a cluster, with {slots} of {SLOTS} slots. If the shard is lost, "
            "`marram cluster recover` brings it back"
        )


def _slots_of_part(directory: str) -> int | None:
    """How many slots a store has, if it is one of several shards."""
    from marram.foundation.env import posix_env
    from marram.foundation.options import Options
    from marram.server.replication.shard_copy import part_held
    from marram.storage.store.opening import open_store

    with closing(open_store(directory, posix_env(), Options(read_only=True))) as store:
        part = part_held(store)
    return None if part is None else len(part)
