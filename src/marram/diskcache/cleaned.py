"""Resets a cache after a cleaner of old files, such as tmpreaper, has removed some of its files.

A reset loses all items, so it is done only to a cache that may evict them anyway. The eviction
settings are in the store that no longer opens, so such a cache has a marker beside its store:

    marram.evicts/          the marker: a folder, which `find -type f` skips. Each open touches it
    marram.damaged-RANDOM/  the remaining files of a store that was reset

A cache without the marker raises Corruption, and so does one whose files are damaged but not
missing.

Not here: which caches get the marker (settings.py).
Threading: any thread or process.
"""

from __future__ import annotations

import logging
import os
from contextlib import suppress
from typing import Final

from marram.api.embedded.db import open_db
from marram.errors import Corruption, Locked, NotAStore
from marram.foundation.env import posix_env
from marram.foundation.env.layout import is_owners
from marram.shared.connect import OwnerConnector, holder_of
from marram.shared.waits import LINGER_S

_MARKER: Final = "marram.evicts"
_DAMAGED: Final = "marram.damaged-"


def set_marker(directory: str, *, evicts: bool) -> None:
    """Set, renew or remove a cache's marker."""
    path = os.path.join(directory, _MARKER)
    # Ignore errors such as a full disk, because the cache must still open.
    with suppress(OSError):
        if evicts:
            posix_env().make_dir(path)
            os.utime(path)
        else:
            posix_env().remove_dir(path)


def has_started_again(directory: str) -> bool:
    """Return whether set_aside_if_cleaned() has reset this cache."""
    return any(name.startswith(_DAMAGED) for name in posix_env().list_dir(directory))


def set_aside_if_cleaned(directory: str, store: str) -> None:
    """Move a store's files to marram.damaged-RANDOM/ if one is missing. Raises OSError.

    Does nothing if the cache has no marker, or if a process owns the store.
    """
    env = posix_env()
    if not env.exists(os.path.join(directory, _MARKER)):
        return
    # Check under the lock, because another process may have reset the store already.
    with OwnerConnector(store, {}, LINGER_S, 0).locked():
        if holder_of(store) is None and (missing := _missing_file(store)):
            env.make_dir(aside := os.path.join(directory, _DAMAGED + env.random_bytes(4).hex()))
            for name in env.list_dir(store):
                if not is_owners(name):
                    env.rename(os.path.join(store, name), os.path.join(aside, name))
            logging.getLogger("marram.diskcache").warning(
                "the cache starts empty, because %s was removed. Keep cleaners of old files away "
                "from its directory. The other files are in %s, which can be deleted",
                missing,
                aside,
            )


def _missing_file(store: str) -> str | None:
    try:
        with suppress(Locked, NotAStore):
            open_db(store, read_only=True).close()
    except Corruption as error:
        return None if error.path is None or os.path.exists(error.path) else error.path
    return None
