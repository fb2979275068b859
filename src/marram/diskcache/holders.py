"""The holders of a Lock, an RLock or a BoundedSemaphore, so that a cache does not free a held one.

The item of a held lock names the processes that have used it since it was last free. Such an item
is never evicted. clear() and evict() keep it while one of those processes is running. They delete
the lock of a process that has died, because programs call clear() at their start to get rid of it.

A process shows that it is running by a locked file in the folder _FOLDER. Its pid would not do: a
container that restarts gets the same pid again. The file is written only once it is locked, so a
file with text but without a lock is stale.

Not here: the locks (recipes.py), and eviction (culling.py).
Threading: any thread, and any process.
"""

from __future__ import annotations

import os
from contextlib import closing, suppress
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from marram.foundation.env import posix_env
from marram.foundation.env.presence import Presence, is_anyone_present

_FOLDER: Final = "marram.holders"


class Held(NamedTuple):
    """As the `tag` of set() or add(), it says that the item is a held lock. tag: the item's own."""

    tag: object


class _Holder:
    """One process's file in a cache's directory."""

    def __init__(self, folder: str) -> None:
        env = posix_env()
        self.name = env.random_bytes(8).hex()
        self.pid = env.pid()
        self._folder = folder
        self._presence = Presence(os.path.join(folder, self.name))

    def show(self) -> None:
        """Create and lock the file unless that is done, and remove stale files. Raises OSError."""
        if not self._presence.is_shown:
            os.makedirs(self._folder, exist_ok=True)
            self._presence.show()
            with closing(posix_env().open(f"{self._folder}/{self.name}", write=True)) as file:
                file.write(b"\n", 0)
            for name in os.listdir(self._folder):
                path = os.path.join(self._folder, name)
                if os.path.getsize(path) and not is_anyone_present(path):
                    posix_env().remove(path)


_holders: Final[WeakKeyDictionary[object, _Holder]] = WeakKeyDictionary()


def this_holder(cache: object, directory: str) -> str:
    """Return this process's name as a holder. It counts as running for as long as `cache` lives."""
    new = _Holder(os.path.join(directory, _FOLDER))
    holder = _holders.setdefault(cache, new)
    if holder.pid != new.pid:
        holder = _holders[cache] = new
    # The lock works without the file, as on a full disk. Another process may also have removed a
    # stale file first.
    with suppress(OSError):
        holder.show()
    return holder.name


def is_any_running(directory: str, holders: tuple[str, ...]) -> bool:
    """Return whether one of an item's holders is still running."""
    names = [name for name in holders if name.isalnum()]
    return any(is_anyone_present(os.path.join(directory, _FOLDER, name)) for name in names)
