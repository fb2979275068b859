"""Backups in a bucket for an embedded store: the arguments of marram.open() and db.backup().

Not here: the backups themselves (storage/bucket/).
Threading: the thread that opens the store. The backup has threads of its own.
"""

from __future__ import annotations

import os
from contextlib import suppress
from functools import partial
from typing import Any

from marram.errors import BackupFailed, InvalidArgument, InvalidType
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.layout import MEMBER, ROLE
from marram.foundation.options import Options, declarations, options_from
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.objects import check_apart
from marram.storage.bucket.restore import Purpose, restore_if_empty
from marram.storage.bucket.uploader import upload_once
from marram.storage.engines.contract import Progress
from marram.storage.store import opening
from marram.storage.store.store import Store
from marram.storage.tools.series import HOLDER

Place = str | os.PathLike[str] | None
_DAY_S = 24 * 3600


def open_store(
    path: str,
    env: Env,
    *,
    backup_to: Place = None,
    restore_from: Place = None,
    backup_key_file: Place = None,
    backup_every: Duration = 1,
    backup_keep_days: int = 7,
    **chosen: Any,
) -> Store:
    """Restore the store if it is missing, open it, and start its backup.

    chosen: the fields of Options. Nothing is changed before all arguments are checked.
    """
    if backup_to:  # as in a server, so that the log which is not uploaded yet outlasts a restart
        kept_bytes = declarations(Options)["replica_log_bytes"].server_default
        chosen = {"replica_log_bytes": kept_bytes, **chosen}
    options = options_from(chosen)
    every_s = to_seconds(backup_every, "backup_every")
    if not 0 < every_s <= 10**9:
        raise InvalidArgument(f"backup_every must be more than 0 seconds, not {backup_every!r}")
    if type(backup_keep_days) is not int or backup_keep_days < 1:
        raise InvalidArgument(f"backup_keep_days must be 1 or more, not {backup_keep_days!r}")
    if options.read_only and backup_to:
        raise InvalidArgument("backup_to needs a store that can be written: leave out read_only")
    if backup_key_file and not (backup_to or restore_from):
        raise InvalidArgument("backup_key_file needs backup_to or restore_from")
    key_file = _text(backup_key_file, "backup_key_file")
    target, source = (
        Archive.open(env, url, key_file) if url else None
        for url in (_text(backup_to, "backup_to"), _text(restore_from, "restore_from"))
    )
    is_home = target is not None and source is not None and target.url == source.url
    if target is not None:
        check_apart(target.url, path, "the store's directory")
        if any(env.exists(f"{path}/{name}") for name in (MEMBER, ROLE)):
            raise InvalidArgument(f"{path} is a replica's or a node's: serve it with --backup-to")
    if source is not None:
        purpose = Purpose.TAKE_OVER if is_home else Purpose.NEW_HISTORY
        restore_if_empty(source, path, purpose, options.engine)
    holder = "" if target is None else HOLDER
    store = env.uninterrupted(partial(opening.open_store, path, env, options, holder))
    if target is None:
        return store
    try:
        _start(store, target, every_s, backup_keep_days * _DAY_S, is_home)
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
    archive = Archive.open(store.env, url, _text(key_file, "key_file"))
    return upload_once(store, archive, 0, progress)


def _start(store: Store, archive: Archive, every_s: float, keep_s: int, is_home: bool) -> None:
    def refuse(why: str) -> None:
        if is_home:
            with store.lock:
                store.writer.refuse(f"{why}: writes made here would be lost")

    store.backup = backup = ContinuousBackup(store, archive, every_s, keep_s, on_replaced=refuse)
    store.history.unhold(HOLDER)  # it has a hold of its own
    backup.start()


def _text(place: Place, name: str) -> str:
    text = os.fspath(place) if isinstance(place, os.PathLike) else place
    if text is not None and not isinstance(text, str):
        raise InvalidType(f"{name} must be str or a path, not {type(text).__name__}")
    return text or ""
