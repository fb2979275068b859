"""Backups in a bucket for an embedded store: the arguments of marram.open() and db.backup().

Not here: the backups themselves (storage/bucket/).
Threading: the thread that opens the store. The backup has threads of its own.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from marram.errors import BackupFailed, InvalidArgument, InvalidType
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.layout import MEMBER, ROLE, VERSION
from marram.foundation.env.paths import absolute, expand_home
from marram.foundation.options import Options, declarations, options_from
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.bucket import key_id_of
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.lost import OF_PROGRAM, has_backups, restore_at_start, why_lost
from marram.storage.bucket.objects import check_names_apart, locate
from marram.storage.bucket.plan import HOLDER, BackupPlan
from marram.storage.bucket.restore import Purpose
from marram.storage.bucket.uploader import upload_once
from marram.storage.engines.contract import Progress
from marram.storage.store import opening
from marram.storage.store.store import Store

Place = str | os.PathLike[str] | None
Source = tuple[str, str]
"""The URL of restore_from, and the key file or ""."""
_DAY_S = 24 * 3600


class Arguments(NamedTuple):
    """The checked arguments of marram.open(). source: None without restore_from."""

    options: Options
    plan: BackupPlan | None
    source: Source | None


def restore_if_missing(
    path: str, env: Env, source: Source | None, plan: BackupPlan | None, engine: str | None
) -> None:
    """Restore the store if that was asked for, and it is missing."""
    if source is not None:
        target = None if plan is None else plan.open_archive(env)
        purpose = Purpose.TAKE_OVER if plan is not None and plan.is_home else Purpose.NEW_HISTORY
        restore_at_start(Archive.open(env, *source), target, path, purpose, engine, OF_PROGRAM)


def open_store(path: str, env: Env, **given: Any) -> Store:
    """Restore the store if it is missing, open it, and start its backup.

    given: as for check_arguments(). Nothing is changed before all of them are checked.
    """
    options, plan, source = check_arguments(path, env, **given)
    archive = None if plan is None else plan.open_archive(env)
    restore_if_missing(path, env, source, plan, options.engine)
    if plan is None or archive is None:
        return env.uninterrupted(partial(opening.open_store, path, env, options))
    is_new = options.create and not env.exists(f"{path}/{VERSION}")
    if is_new and has_backups(archive, "backup_to").wait():
        raise InvalidArgument(why_lost(path, plan.url, "backup_to"))
    return _open_with_backup(path, options, plan, archive)


def check_arguments(
    path: str,
    env: Env,
    *,
    backup_to: Place = None,
    restore_from: Place = None,
    backup_key_file: Place = None,
    backup_every: Duration = 1,
    backup_keep_days: int | None = None,
    **chosen: Any,
) -> Arguments:
    """Check marram.open()'s arguments. chosen: the fields of Options. Raises InvalidArgument."""
    if backup_to:
        # Keep as much log as a server does, so that writes not uploaded yet survive a restart.
        kept_bytes = declarations(Options)["replica_log_bytes"].server_default
        chosen = {"replica_log_bytes": kept_bytes, **chosen}
    options = options_from(chosen)
    every_s = to_seconds(backup_every, "backup_every")
    if not 0 < every_s <= 10**9:
        raise InvalidArgument(f"backup_every must be more than 0 seconds, not {backup_every!r}")
    if backup_keep_days is not None and (type(backup_keep_days) is not int or backup_keep_days < 1):
        raise InvalidArgument(f"backup_keep_days must be 1 or more, not {backup_keep_days!r}")
    if options.read_only and backup_to:
        raise InvalidArgument("backup_to needs a store that can be written: leave out read_only")
    if backup_key_file and not (backup_to or restore_from):
        raise InvalidArgument("backup_key_file needs backup_to or restore_from")
    key_file = _text(backup_key_file, "backup_key_file")
    key_file = key_file and absolute(expand_home(key_file))
    target, source = (
        url and locate(url)
        for url in (_text(backup_to, "backup_to"), _text(restore_from, "restore_from"))
    )
    key_id, plan = key_id_of(env, key_file), None
    if target:
        check_names_apart(target, path, "the store's directory")
        keep_s, log_bytes = (backup_keep_days or 0) * _DAY_S, options.replica_log_bytes
        plan = BackupPlan(target, key_file, key_id, every_s, keep_s, log_bytes, target == source)
    return Arguments(options, plan, (source, key_file) if source else None)


def _open_with_backup(path: str, options: Options, plan: BackupPlan, archive: Archive) -> Store:
    """Open the store, and start its backup."""
    env = archive.bucket.env
    if any(env.exists(f"{path}/{name}") for name in (MEMBER, ROLE)):
        raise InvalidArgument(
            f"{path} belongs to a replica or a cluster node: serve it with --backup-to"
        )
    store = env.uninterrupted(partial(opening.open_store, path, env, options, HOLDER))

    def refuse(why: str) -> None:
        if plan.is_home:
            store.close_outdated(
                f"{why}. This store is outdated, so it refuses reads and writes. To get the "
                "bucket's data, open an empty directory"
            )

    try:
        backup = ContinuousBackup(
            store,
            archive,
            plan.every_s,
            plan.keep_s,
            on_replaced=refuse,
            key_file=plan.key_file,
            is_home=plan.is_home,
        )
        store.backup = backup
        # The backup now holds the log itself, so release the hold from the opening.
        store.history.unhold(HOLDER)
        backup.start(must_be_current=plan.is_home)
    except BaseException:
        with suppress(BackupFailed):
            store.close()
        raise
    return store


def upload(store: Store, url: Place, key_file: Place, progress: Progress | None) -> Position:
    """Add what the store has now to the backups at a URL; return that position."""
    if not isinstance(url, str) or "://" not in url:
        raise InvalidArgument("key_file needs a URL as the target, such as file:///mnt/backups")
    store.check_open()
    if key_file is None and isinstance(store.backup, ContinuousBackup):
        key_file = store.backup.key_file
    archive = Archive.open(store.env, url, _text(key_file, "key_file"))
    return upload_once(store, archive, 0, progress)


def _text(place: Place, name: str) -> str:
    text = os.fspath(place) if isinstance(place, os.PathLike) else place
    if text is not None and not isinstance(text, str):
        raise InvalidType(f"{name} must be str or a path, not {type(text).__name__}")
    return text or ""
