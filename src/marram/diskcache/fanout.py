"""FanoutCache: a Cache whose methods give up quietly when a transaction keeps them waiting.

diskcache spreads its items over several databases, so that writers collide less often. marram's
writers don't collide, so there is one store. `shards` only scales the setting size_limit, which
diskcache keeps for each shard.

Threading: any thread, and any process.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, Self, TypeVar

from marram.diskcache.cache import Cache, Info
from marram.diskcache.disk import Disk
from marram.diskcache.importing import ImportReport
from marram.diskcache.key_methods import shaped
from marram.diskcache.memo import Decorator
from marram.diskcache.names import DEFAULT_SETTINGS, ENOVAL, NO_EVICTION, Timeout
from marram.diskcache.persistent import Deque, Index
from marram.diskcache.rows import Transaction
from marram.diskcache.settings import Directory
from marram.errors import InvalidArgument

T = TypeVar("T")

_OF_THE_SHARD: Final = ("timeout", "disk", "_hold_data", "_keep_items")


class FanoutCache:
    """Cache's methods, without Timeout: after `timeout` they return False, None or the default."""

    def __init__(
        self,
        directory: Directory = None,
        shards: int = 8,
        timeout: float = 0.01,
        disk: type[Disk] = Disk,
        **settings: Any,
    ) -> None:
        """The arguments are those of Cache. size_limit is for the whole cache."""
        if not isinstance(shards, int) or shards < 1:
            raise InvalidArgument(f"shards must be a positive integer, not {shards!r}")
        size_limit = settings.pop("size_limit", DEFAULT_SETTINGS["size_limit"])
        # Leave other types to Cache, which accepts None and refuses the rest.
        if isinstance(size_limit, int | float):
            size_limit /= shards
        self.__setstate__(
            Cache(directory, timeout, disk, size_limit=size_limit, shards=shards, **settings)
        )

    def __getstate__(self) -> Cache:
        return self._shards[0]

    def __setstate__(self, cache: Cache) -> None:
        # Programs use this private attribute of diskcache, so it keeps its name.
        self._shards = (cache,)
        self._named: dict[tuple[str, str], Any] = {}

    @property
    def directory(self) -> str:
        """The cache's directory."""
        return self._shards[0].directory

    @property
    def import_report(self) -> ImportReport | None:
        """As Cache.import_report."""
        return self._shards[0].import_report

    def __getattr__(self, name: str) -> Any:
        if name not in DEFAULT_SETTINGS and name not in _OF_THE_SHARD:
            raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}")
        return getattr(self._shards[0], name)

    def transact(self, retry: bool = True) -> Transaction:
        """As Cache.transact(); it always waits."""
        if not retry:
            raise AssertionError("retry must be True in FanoutCache")
        return self._shards[0].transact(retry=True)

    def get(
        self,
        key: Any,
        default: Any = None,
        read: bool = False,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """As Cache.get()."""
        try:
            return self._shards[0].get(key, default, read, expire_time, tag, retry)
        except Timeout:
            return shaped(default, None, expire_time, tag)

    def set(
        self,
        key: Any,
        value: Any,
        expire: float | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """As Cache.set()."""
        with suppress(Timeout):
            return self._shards[0].set(key, value, expire, read, tag, retry)
        return False

    def add(
        self,
        key: Any,
        value: Any,
        expire: float | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """As Cache.add()."""
        with suppress(Timeout):
            return self._shards[0].add(key, value, expire, read, tag, retry)
        return False

    def touch(self, key: Any, expire: float | None = None, retry: bool = False) -> bool:
        """As Cache.touch()."""
        with suppress(Timeout):
            return self._shards[0].touch(key, expire, retry)
        return False

    def incr(self, key: Any, delta: Any = 1, default: Any = 0, retry: bool = False) -> Any:
        """As Cache.incr()."""
        with suppress(Timeout):
            return self._shards[0].incr(key, delta, default, retry)
        return None

    def decr(self, key: Any, delta: Any = 1, default: Any = 0, retry: bool = False) -> Any:
        """As Cache.decr()."""
        with suppress(Timeout):
            return self._shards[0].decr(key, delta, default, retry)
        return None

    def pop(
        self,
        key: Any,
        default: Any = None,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        """As Cache.pop()."""
        with suppress(Timeout):
            return self._shards[0].pop(key, default, expire_time, tag, retry)
        return shaped(default, None, expire_time, tag)

    def delete(self, key: Any, retry: bool = False) -> bool:
        """As Cache.delete()."""
        with suppress(Timeout):
            return self._shards[0].delete(key, retry)
        return False

    def read(self, key: Any) -> Any:
        """As Cache.read()."""
        return self._shards[0].read(key, retry=True)

    def get_many(self, keys: Iterable[Any], default: Any = None, retry: bool = False) -> list[Any]:
        """As Cache.get_many()."""
        keys = keys if isinstance(keys, Collection) else list(keys)
        with suppress(Timeout):
            return self._shards[0].get_many(keys, default, retry)
        return [default] * len(keys)

    def set_many(
        self,
        items: Mapping[Any, Any] | Iterable[tuple[Any, Any]],
        expire: float | None = None,
        tag: Any = None,
        retry: bool = False,
    ) -> bool:
        """As Cache.set_many()."""
        with suppress(Timeout):
            return self._shards[0].set_many(items, expire, tag, retry)
        return False

    def delete_many(self, keys: Iterable[Any], retry: bool = False) -> int:
        """As Cache.delete_many()."""
        with suppress(Timeout):
            return self._shards[0].delete_many(keys, retry)
        return 0

    def __getitem__(self, key: Any) -> Any:
        return self._shards[0][key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._shards[0][key] = value

    def __delitem__(self, key: Any) -> None:
        del self._shards[0][key]

    def __contains__(self, key: Any) -> bool:
        return key in self._shards[0]

    def __iter__(self) -> Iterator[Any]:
        return iter(self._shards[0])

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._shards[0])

    def __len__(self) -> int:
        return len(self._shards[0])

    def memoize(
        self,
        name: str | None = None,
        typed: bool = False,
        expire: float | None = None,
        tag: Any = None,
        ignore: Iterable[int | str] = (),
    ) -> Decorator:
        """As Cache.memoize()."""
        return Cache.memoize(self, name, typed, expire, tag, ignore)  # type: ignore[arg-type]

    def expire(self, retry: bool = False) -> int:
        """As Cache.expire(); it always waits."""
        return _to_the_end(lambda: self._shards[0].expire(retry=retry))

    def evict(self, tag: Any, retry: bool = False) -> int:
        """As Cache.evict(); it always waits."""
        return _to_the_end(lambda: self._shards[0].evict(tag, retry))

    def cull(self, retry: bool = False) -> int:
        """As Cache.cull(); it always waits."""
        return _to_the_end(lambda: self._shards[0].cull(retry))

    def clear(self, retry: bool = False) -> int:
        """As Cache.clear(); it always waits."""
        return _to_the_end(lambda: self._shards[0].clear(retry))

    def check(self, fix: bool = False, retry: bool = False) -> list[Any]:
        """As Cache.check(). Raises Timeout."""
        return self._shards[0].check(fix, retry)

    def create_tag_index(self) -> None:
        """As Cache.create_tag_index()."""
        self._shards[0].create_tag_index()

    def drop_tag_index(self) -> None:
        """As Cache.drop_tag_index()."""
        self._shards[0].drop_tag_index()

    def stats(self, enable: bool = True, reset: bool = False) -> tuple[int, int]:
        """As Cache.stats()."""
        return self._shards[0].stats(enable, reset)

    def info(self) -> Info:
        """As Cache.info()."""
        return self._shards[0].info()

    def volume(self) -> int:
        """As Cache.volume()."""
        return self._shards[0].volume()

    def reset(self, key: str, value: Any = ENOVAL) -> Any:
        """As Cache.reset(). Here size_limit is that of one shard."""
        while True:
            with suppress(Timeout):
                return self._shards[0].reset(key, value)

    def cache(
        self, name: str, timeout: float = 60, disk: type[Disk] | None = None, **settings: Any
    ) -> Cache:
        """Return the Cache in the folder cache/NAME.

        By default it has this cache's types, allow_pickle and pickle_key.
        """
        return self._child("cache", name, lambda cache: cache, timeout, disk, **settings)

    def deque(self, name: str, maxlen: int | None = None) -> Deque:
        """Return the Deque in the folder deque/NAME."""

        def wrap(cache: Cache) -> Deque:
            return Deque.fromcache(cache, maxlen=maxlen)

        return self._child("deque", name, wrap, eviction_policy=NO_EVICTION)

    def index(self, name: str) -> Index:
        """Return the Index in the folder index/NAME."""
        return self._child("index", name, Index.fromcache, eviction_policy=NO_EVICTION)

    def close(self) -> None:
        """As Cache.close()."""
        self._shards[0].close()
        self._named.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _place_of_claim(self, key: Any) -> Any:
        return self._shards[0]._place_of_claim(key)

    def _child(
        self,
        folder: str,
        name: str,
        wrap: Callable[[Cache], T],
        timeout: float = 60,
        disk: type[Disk] | None = None,
        **settings: Any,
    ) -> T:
        found: T | None = self._named.get((folder, name))
        if found is None:
            parent = self._shards[0]
            directory = os.path.join(parent.directory, folder, *name.split("/"))
            cache = parent._like(directory, timeout, disk or type(parent.disk), **settings)
            found = self._named[folder, name] = wrap(cache)
        return found


def _to_the_end(delete: Callable[[], int]) -> int:
    """Repeat a deletion until it ends without a Timeout; return how many items it has deleted."""
    count = 0
    while True:
        try:
            return count + delete()
        except Timeout as timeout:
            count += timeout.args[0]
