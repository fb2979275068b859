"""The commands backup and restore.

Owns their arguments and output. Not here: the copying itself (storage/tools/backup.py, restore.py
and series.py).

Threading: the main thread.
"""

from __future__ import annotations

import os

import click

from marram.cli import progress
from marram.cli.options import (
    Location,
    directory_options,
    json_option,
    print_json,
    store_options,
)
from marram.cli.render import size_text
from marram.cli.sharing import needing_the_store
from marram.errors import InvalidArgument
from marram.foundation.coding.position import Position

_DAY_S = 24 * 3600


@click.command()
@store_options
@json_option
@click.option("--list", "lists", is_flag=True, help="Only list the backups in TARGET.")
@click.option("--add", is_flag=True, help="Incremental: add the writes since the last backup in "
              "TARGET. `marram serve --backup-every` does this in the background.")  # fmt: skip
@click.option("--keep-days", type=click.IntRange(1, 36500), default=7, show_default=True,
              help="With --add: keep what is needed to restore this many days back, and "
              "delete older backups.")  # fmt: skip
@click.argument("target", type=click.Path(file_okay=False))
def backup(
    location: Location, as_json: bool, lists: bool, add: bool, keep_days: int, target: str
) -> None:
    """Copy a store into the new directory TARGET.

    The copy is a consistent snapshot, and is itself a store. With --connect the server makes it
    while it keeps serving, and TARGET is a name inside the server's --backup-dir.
    """
    if lists:
        _list(os.path.abspath(target), as_json)
        return
    if location.directory is None:
        if add:
            raise click.UsageError("--add is for a directory; a server has --backup-every")
        with location.connect() as server:
            position = server.backup(target)
    elif add:
        target, position = _add(location, os.path.abspath(target), keep_days)
    else:
        target = os.path.abspath(target)
        position = _copy(location, target)
    if as_json:
        print_json({"ok": True, "target": target, "position": position._asdict()})
    else:
        click.echo(f"OK ({target} holds position {position})")


def _copy(location: Location, target: str) -> Position:
    from marram.api.embedded.db import DB

    with location.open_directory() as db:
        if isinstance(db, DB):
            with progress.show("backup") as on_progress:
                return db.backup(target, on_progress)
        return db.backup(target)  # an owner accepts an absolute path


def _add(location: Location, root: str, keep_days: int) -> tuple[str, Position]:
    from marram.foundation.env import posix_env
    from marram.foundation.options import Options
    from marram.storage.store.store import Store
    from marram.storage.tools.series import BackupSeries

    assert location.directory is not None
    directory = os.path.abspath(location.directory)
    advice = "make a full backup without --add, or run `marram serve --backup-every` there"
    with needing_the_store(directory, advice):
        store = Store.open(directory, posix_env(), Options(create=False))
    try:
        made = BackupSeries(store, root, keep_days * _DAY_S).run()
    finally:
        store.close()
    return made.path, Position(made.epoch, made.stop)


def _list(root: str, as_json: bool) -> None:
    from marram.foundation.env import posix_env
    from marram.storage.tools.restore import time_text
    from marram.storage.tools.series import backups_in, size_of

    env = posix_env()
    if not env.exists(root):  # the disk may not be mounted, so don't report "no backups"
        raise InvalidArgument(f"{root} does not exist")
    rows = []
    for each in backups_in(env, root):
        start, stop, size = time_text(each.start_ms), time_text(each.stop_ms), size_of(env, each)
        rows.append(
            {
                "name": each.name, "from": start, "to": stop, "from_position": each.start,
                "to_position": each.stop, "size_bytes": size,
            }
        )  # fmt: skip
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
@click.option("--to", "moment", metavar="TIME|POSITION", help="Restore to this point in time, as in"
              " 2026-12-20T07:30:00 (local; with Z: UTC), or 3-1234 [the latest].")  # fmt: skip
@click.argument("source", type=click.Path(file_okay=False))
def restore(location: Location, as_json: bool, moment: str | None, source: str) -> None:
    """Copy the backup in SOURCE into --dir.

    SOURCE is a backup, or a directory of backups; then the newest one that covers --to is used. The
    backup is verified first. --dir must be new or empty.
    """
    from marram.foundation.env import posix_env
    from marram.storage.tools.restore import parse_restore_point
    from marram.storage.tools.restore import restore as restore_backup
    from marram.storage.tools.series import choose, is_series

    assert location.directory is not None
    env, path, target = posix_env(), os.path.abspath(source), os.path.abspath(location.directory)
    to = None if moment is None else parse_restore_point(moment)
    if is_series(env, path):
        path = choose(env, path, to).path
    with progress.show("restore", size=True) as on_progress:
        restore_backup(env, path, target, on_progress, to)
    if as_json:
        print_json({"ok": True, "target": target, "source": path})
    else:
        click.echo(f"OK ({location.directory} holds what {path} holds{_as_of(moment)})")


def _as_of(moment: str | None) -> str:
    return "" if moment is None else f" as of {moment}"
