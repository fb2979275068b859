"""diskcache's classes on a marram store: durable, and without pickle unless the program asks.

    from marram.diskcache import Cache

    with Cache("data") as cache:
        cache.set("point", (1, 2), expire=60)

The files, from the top down:

    cache.py        Cache: the methods on items
    key_methods.py  its get(), set(), add() and incr(), compiled
    settings.py     their base class: opening a directory, and the settings
    fanout.py       FanoutCache
    persistent.py   Deque and Index
    djangocache.py  DjangoCache
    aio.py          AsyncCache
    recipes.py      locks, a throttle, and the like
    holders.py      which processes hold such a lock
    memo.py         memoize(), which computes a coroutine's result once
    closures.py     a memoized function's closure as a part of its keys
    disk.py         Disk and JSONDisk: keys and values as bytes or files
    core.py         the names that diskcache has in this module
    policy.py       which values may be stored and loaded; the only use of pickle
    items.py        an item as rows of the store
    rows.py         the store: reads, commits and transactions
    culling.py      expiry and eviction
    ends.py         the first and the last item, of a queue or of the cache
    cleaned.py      resets a cache that has lost files
    checking.py     check()
    importing.py    the first open of a directory that diskcache has used
    old_files.py    reads diskcache's files
    names.py        constants, exceptions and warnings

Threading: see each class.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from marram.diskcache import core, policy
from marram.diskcache.cache import Cache, Info
from marram.diskcache.disk import Disk, JSONDisk
from marram.diskcache.fanout import FanoutCache
from marram.diskcache.importing import ImportReport
from marram.diskcache.names import (
    DEFAULT_SETTINGS,
    ENOVAL,
    EVICTION_POLICY,
    UNKNOWN,
    EmptyDirWarning,
    SkippedItemWarning,
    Timeout,
    UnknownFileWarning,
)
from marram.diskcache.persistent import Deque, Index
from marram.diskcache.recipes import (
    Averager,
    BoundedSemaphore,
    Lock,
    RLock,
    barrier,
    memoize_stampede,
    throttle,
)
from marram.errors import Unsupported
from marram.foundation.env.installation import pip_command

if TYPE_CHECKING:
    from marram.diskcache.aio import AsyncCache as AsyncCache
    from marram.diskcache.djangocache import DjangoCache as DjangoCache

__version__: Final = "5.6.3"
"""The release of diskcache whose interface this is."""
__build__: Final = 0x050603
__title__: Final = "diskcache"

__all__ = [
    "DEFAULT_SETTINGS",
    "ENOVAL",
    "EVICTION_POLICY",
    "UNKNOWN",
    "Averager",
    "BoundedSemaphore",
    "Cache",
    "Deque",
    "Disk",
    "EmptyDirWarning",
    "FanoutCache",
    "ImportReport",
    "Index",
    "Info",
    "JSONDisk",
    "Lock",
    "RLock",
    "SkippedItemWarning",
    "Timeout",
    "UnknownFileWarning",
    "barrier",
    "core",
    "install",
    "memoize_stampede",
    "throttle",
]

# These classes are imported on first use, because they import asyncio and Django.
_LAZY: Final = {"AsyncCache": "aio", "DjangoCache": "djangocache"}


def install(
    *, types: Iterable[type] = (), allow_pickle: bool = False, pickle_key: bytes | str | None = None
) -> None:
    """Make `import diskcache` give this module, in the whole process, for libraries that use it.

    The arguments are those of Cache. They become the defaults for every cache that is opened from
    now on with none of these three arguments. A later call replaces them.

    Raises Unsupported if the real diskcache is already imported, because the modules that imported
    it would keep using it.
    """
    this = sys.modules[__name__]
    if sys.modules.get("diskcache") not in (None, this):
        raise Unsupported(
            "diskcache is imported already, and the modules that use it would keep it: call "
            "marram.diskcache.install() before importing them"
        )
    policy.default = policy.Policy(types, allow_pickle, pickle_key)
    sys.modules["diskcache"] = this
    for name in ("core", "fanout", "persistent", "recipes"):
        sys.modules[f"diskcache.{name}"] = getattr(this, name)


if not TYPE_CHECKING:  # with a __getattr__, a type checker would accept any name

    def __getattr__(name: str) -> Any:
        if name not in _LAZY:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        try:
            return getattr(import_module(f"{__name__}.{_LAZY[name]}"), name)
        except ModuleNotFoundError as error:
            # Raise AttributeError, so that hasattr() works, as it does with diskcache.
            raise AttributeError(f"{name} needs Django: {pip_command('django')}") from error
