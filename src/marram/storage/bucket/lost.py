"""Refuses to found a store where the backups of another one are, because that one was lost.

Rule backups-witness: an empty directory cannot know its past. If the place for its backups already
has some, the disk was probably lost or is not mounted. A new store would report every key as
missing, and accept writes beside the backups that have the real data.

A bucket or a folder that fails or hangs does not prevent the start. The uploader later finds the
other store's backups, and leaves them alone (uploader.py).

Not here: which servers found a store (server/app.py), and which programs (api/embedded/bucket.py).
Threading: any thread. Nothing here changes a file or an object.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress

from marram.errors import Error, InvalidArgument
from marram.foundation.env.api import Env
from marram.foundation.env.layout import VERSION
from marram.storage.bucket import continuous
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.choice import series_in
from marram.storage.bucket.folder import archive_in
from marram.storage.store.backup_end import is_scheduled
from marram.storage.store.store import Store
from marram.storage.tools.folder import archives_in, names_in, stores_in


def has_backups(archive: Archive) -> bool:
    """Whether an archive has any store's backups; False if it does not answer in time."""
    return _in_time(archive.bucket.env, lambda: _is_used(archive))


def has_periodic_backups(env: Env, root: str) -> bool:
    """Whether a folder has any store's periodic backups; False if it does not answer in time."""

    def look() -> bool:
        earlier = [f"{root}/{name}" for name in names_in(env, root) if is_scheduled(name)]
        if any(env.exists(f"{path}/{VERSION}") for path in earlier):
            return True
        return any(_is_used(archive_in(env, path)) for path in archives_in(env, root))

    return _in_time(env, look)


def check_may_add(store: Store, root: str) -> None:
    """Raise InvalidArgument if a folder's periodic backups are all of other stores.

    A program without backups may have begun this store in the place of a lost one.
    """
    env = store.env
    ids = {each.store_id for path in archives_in(env, root) for each in series_in(env, path)}
    if store.store_id not in ids:
        ids |= {each.store_id for each in stores_in(env, root)[0] if is_scheduled(each.name)}
    if ids and store.store_id not in ids:
        raise InvalidArgument(
            f"{root} has the backups of another store than {store.directory}. If that store was "
            f"lost, run `marram restore {shlex.quote(root)}` with an empty --dir. To back up this "
            "new store, name another folder"
        )


def why_lost(directory: str, place: str, option: str) -> str:
    """Return the refusal for a directory without data. option: the one that has named `place`."""
    return (
        f"{directory} has no data, but {place} has the backups of another store. If that store was "
        f"here, mount its disk, or run `marram restore {shlex.quote(place)} --dir "
        f"{shlex.quote(directory)}`. To begin a new store, give it another {option}"
    )


def _is_used(archive: Archive) -> bool:
    # An interrupted first upload may have left only the empty copy of a new store.
    return any(not copy.is_initial for copy in archive.copies()) or archive.listing(0).last > 0


def _in_time(env: Env, ask: Callable[[], bool]) -> bool:
    """Return what ask() returns in another thread; False if it fails, or takes too long."""
    answers = list[bool]()

    def run() -> None:
        with suppress(Error, OSError):
            answers.append(ask())

    env.start("marram-backup", run).join(continuous.START_WAIT_S)
    return any(answers)
