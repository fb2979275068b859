"""Creates a store's directory durably, and empties it. Never touches a directory with other files.

A copy of a store (a backup, a restore, a conversion) is made in a new directory. A failed copy
leaves nothing behind, so the same command can be run again. After a crash, a marker file remains.
The directory then counts neither as a store nor as empty, and the next copy clears it.

Not here: the files of a store (creation.py, recovery.py).
Threading: any thread. Two callers may race to create the same directory, which is harmless.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from marram.errors import InvalidArgument, NotAStore
from marram.foundation.env import layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from marram.foundation.options import Options
from marram.storage.store import recovery


def prepare_directory(env: Env, directory: str, options: Options) -> None:
    """Check that the directory holds a store or may get one. Create it if the options allow.

    Raises NotAStore, OSError.
    """
    may_create = options.create and not options.read_only
    if not env.exists(directory):
        if not may_create:
            raise NotAStore(f"{directory} does not exist")
        make_directory(env, directory)
        return
    try:
        # Check this before locking, which would create the file LOCK in an unrelated directory.
        holds_store = recovery.is_store(env, directory)
    except NotADirectoryError:
        raise NotAStore(f"{directory} is not a directory") from None
    if not holds_store and not may_create:
        raise NotAStore(f"{directory} holds no store")


@contextlib.contextmanager
def new_directory(env: Env, directory: str) -> Iterator[Env]:
    """Create and lock an empty directory for a copy of a store; yield the Env for accessing it.

    An error removes what was created. Raises InvalidArgument if the directory is not empty; Locked,
    OSError.
    """
    made = [] if env.exists(directory) else make_directory(env, directory)
    try:
        # Check before locking too, so that an open store is reported as "not empty" and not as
        # Locked.
        _check_room(env, directory)
        lock = DirectoryLock.acquire(env, directory, write=False)
        try:
            _check_room(lock.env, directory)
            with _marked(lock.env, directory):
                yield lock.env
        finally:
            lock.release()
    except BaseException:
        # Removing a directory fails if another program has put files into it. Leave it then.
        with contextlib.suppress(OSError):
            for path in made:
                env.remove_dir(path)
        raise


def _check_room(env: Env, directory: str) -> None:
    """Raise InvalidArgument unless the directory is empty, or has only an unfinished copy."""
    names = env.list_dir(directory)
    if layout.COPYING in names and layout.VERSION in names:
        raise InvalidArgument(
            f"{directory} is not empty: it has a complete store, from a restore or a copy that was "
            "interrupted only in its last step. Use that store, or name a new directory"
        )
    if layout.COPYING in names:
        is_free = not any(map(layout.is_foreign, names))
    else:
        is_free = all(name in layout.LEFT_BY_SYSTEM or layout.is_owners(name) for name in names)
    if not is_free:
        raise InvalidArgument(f"{directory} is not empty; name a new directory")


@contextlib.contextmanager
def _marked(env: Env, directory: str) -> Iterator[None]:
    """Empty the directory, and mark it as an unfinished copy while the `with` block runs."""
    try:
        remove_store(env, directory)
        layout.write_new(env, f"{directory}/{layout.COPYING}", lambda file: b"")
        env.sync_dir(directory)
        yield
        env.remove(f"{directory}/{layout.COPYING}")
    except BaseException:
        # If the cleanup fails, the next copy into this directory removes the files.
        with contextlib.suppress(OSError):
            remove_store(env, directory)
        raise


def remove_store(env: Env, directory: str, *, with_owners: bool = False) -> None:
    """Remove the files of a store, or of an unfinished copy. Raises OSError.

    with_owners: also remove a shared directory's owner.* files. By default they stay, because a
        process that restores a shared directory holds owner.lock meanwhile.
    """
    names = [name for name in env.list_dir(directory) if name not in layout.KEPT]
    names = [name for name in names if with_owners or not layout.is_owners(name)]
    # Remove `version` first, so that a half-removed store cannot be opened.
    if layout.VERSION in names:
        env.remove(f"{directory}/{layout.VERSION}")
        env.sync_dir(directory)
    # Another program's folder, such as the index of a NAS, cannot be removed. So remove the store's
    # plain files first, then its folders, which may contain such a folder, and foreign names last.
    folders = layout.TABLES, layout.UPGRADE
    for name in sorted(names, key=lambda name: (layout.is_foreign(name), name in folders)):
        if name in folders:
            layout.remove_folder(env, f"{directory}/{name}")
        elif name not in (layout.VERSION, layout.COPYING):
            env.remove(f"{directory}/{name}")
    # Remove the marker last, because it identifies the other files as an unfinished copy.
    if layout.COPYING in names:
        env.sync_dir(directory)
        env.remove(f"{directory}/{layout.COPYING}")


def make_directory(env: Env, directory: str) -> list[str]:
    """Create a directory and its parents, durably; return the new ones, the innermost first."""
    missing = []
    path = directory
    while path and not env.exists(path):
        missing.append(path)
        path = path.rpartition("/")[0]
    env.make_dir(directory)
    for made in reversed(missing):
        env.sync_dir(made.rpartition("/")[0] or "/")
    return missing
