"""A store's directory before it is opened: there or to be made, and never somebody else's.

Owns making it, durably with its name, keeping it while a copy is written to it, and emptying it;
not what is in it (recovery.py).

D1  a copy that fails leaves nothing behind: the same command can be given again.
D2  what a crash leaves of a copy is marked: nobody takes it for a store, nor for an empty
    directory, and the next copy to that directory removes it.

Threading: callers race at most to make the same directory, which is fine.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from marram.errors import InvalidArgument, NotAStore
from marram.foundation.env import check_system, layout
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from marram.foundation.options import Options
from marram.storage.store import recovery


def prepare_directory(env: Env, directory: str, options: Options) -> None:
    """Make the directory where it is missing and that is wanted; leave a foreign one untouched.

    Raises NotAStore, UnsupportedSystem, OSError.
    """
    check_system()
    may_create = options.create and not options.read_only
    if not env.exists(directory):
        if not may_create:
            raise NotAStore(f"{directory} does not exist")
        _make_directory(env, directory)
        return
    try:
        holds_store = recovery.is_store(env, directory)  # before LOCK is made in it
    except NotADirectoryError:
        raise NotAStore(f"{directory} is not a directory") from None
    if not holds_store and not may_create:
        raise NotAStore(f"{directory} holds no store")


@contextlib.contextmanager
def new_directory(env: Env, directory: str) -> Iterator[Env]:
    """Have an empty directory, made where it is missing, to oneself: for a copy of a store.

    Gives what to reach it by, and all that `env` reaches. An error removes what was made (D1); what
    a crash left of a copy makes room for the next one (D2). Raises InvalidArgument: it is not
    empty; Locked, OSError.
    """
    check_system()
    made = [] if env.exists(directory) else _make_directory(env, directory)
    try:
        _check_room(env, directory)  # a store that is open, such as the source, is not empty either
        lock = DirectoryLock.acquire(env, directory, write=False)
        try:
            _check_room(lock.env, directory)
            with _marked(lock.env, directory):
                yield lock.env
        finally:
            lock.release()
    except BaseException:
        with contextlib.suppress(OSError):  # somebody else has put something there
            for path in made:
                env.remove_dir(path)
        raise


def _check_room(env: Env, directory: str) -> None:
    """Raises InvalidArgument: it is not empty, nor has it but what is left of a copy (D2)."""
    names = env.list_dir(directory)
    if layout.COPYING in names:
        is_free = layout.VERSION not in names and not any(map(layout.is_foreign, names))
    else:
        is_free = set(names) <= {layout.LOST_FOUND}
    if not is_free:
        raise InvalidArgument(f"{directory} is not empty; name a new directory")


@contextlib.contextmanager
def _marked(env: Env, directory: str) -> Iterator[None]:
    """Have the directory marked as one where a copy is being made, and nothing else in it."""
    try:
        remove_store(env, directory)
        layout.write_new(env, f"{directory}/{layout.COPYING}", lambda file: b"")
        env.sync_dir(directory)
        yield
        env.remove(f"{directory}/{layout.COPYING}")
    except BaseException:
        with contextlib.suppress(OSError):  # then the next copy removes it
            remove_store(env, directory)
        raise


def remove_store(env: Env, directory: str) -> None:
    """Remove the files of a store, or of what was to become one. Raises OSError."""
    names = [name for name in env.list_dir(directory) if name != layout.LOST_FOUND]
    if layout.VERSION in names:  # first: without it the rest is no store to anybody
        env.remove(f"{directory}/{layout.VERSION}")
        env.sync_dir(directory)
    for name in names:
        if name in (layout.TABLES, layout.UPGRADE):
            layout.remove_folder(env, f"{directory}/{name}")
        elif name not in (layout.VERSION, layout.COPYING):
            env.remove(f"{directory}/{name}")
    if layout.COPYING in names:  # last: it says what the rest is
        env.sync_dir(directory)
        env.remove(f"{directory}/{layout.COPYING}")


def _make_directory(env: Env, directory: str) -> list[str]:
    """Make the directory and its name durable, missing parents included; gives all, it first."""
    missing = []
    path = directory
    while path and not env.exists(path):
        missing.append(path)
        path = path.rpartition("/")[0]
    env.make_dir(directory)
    for made in reversed(missing):
        env.sync_dir(made.rpartition("/")[0] or "/")
    return missing
