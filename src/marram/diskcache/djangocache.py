"""DjangoCache: diskcache's backend for Django, with its tags, files, deques and indexes.

    CACHES = {"default": {
        "BACKEND": "marram.diskcache.DjangoCache",
        "LOCATION": "/var/cache/site",
        "OPTIONS": {"pickle_key": SECRET_KEY},    # for models and responses; and Cache's settings
    }}

A site that needs only Django's own methods can use marram.adapters.django, which also works with a
server.

Threading: any thread. Django creates a backend for each thread or request, so all backends of a
process that have the same settings share one cache, which stays open.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from asgiref.sync import sync_to_async
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache

from marram.diskcache.cache import Cache
from marram.diskcache.fanout import FanoutCache
from marram.diskcache.memo import Decorator, memoizer
from marram.diskcache.names import ENOVAL
from marram.diskcache.persistent import Deque, Index

_caches: dict[str, FanoutCache] = {}


class DjangoCache(BaseCache):  # type: ignore[misc]  # Django need not be installed
    """Django's cache methods, and those of FanoutCache."""

    def __init__(self, directory: str, params: dict[str, Any]) -> None:
        """params: SHARDS, DATABASE_TIMEOUT and OPTIONS are the arguments of FanoutCache."""
        super().__init__(params)
        arguments = directory, params.get("SHARDS", 8), params.get("DATABASE_TIMEOUT", 0.01)
        options = params.get("OPTIONS", {})
        name = repr((arguments, sorted(options.items())))
        if name not in _caches:
            _caches.setdefault(name, FanoutCache(*arguments, **options))
        self._cache = _caches[name]

    @property
    def directory(self) -> str:
        return self._cache.directory

    def get(
        self,
        key: Any,
        default: Any = None,
        version: int | None = None,
        read: bool = False,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = False,
    ) -> Any:
        return self._cache.get(self.make_key(key, version), default, read, expire_time, tag, retry)

    def set(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = True,
    ) -> bool:
        expire = self.get_backend_timeout(timeout)
        return self._cache.set(self.make_key(key, version), value, expire, read, tag, retry)

    def add(
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        read: bool = False,
        tag: Any = None,
        retry: bool = True,
    ) -> bool:
        expire = self.get_backend_timeout(timeout)
        return self._cache.add(self.make_key(key, version), value, expire, read, tag, retry)

    def touch(
        self,
        key: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        retry: bool = True,
    ) -> bool:
        expire = self.get_backend_timeout(timeout)
        return self._cache.touch(self.make_key(key, version), expire, retry)

    def pop(
        self,
        key: Any,
        default: Any = None,
        version: int | None = None,
        expire_time: bool = False,
        tag: bool = False,
        retry: bool = True,
    ) -> Any:
        return self._cache.pop(self.make_key(key, version), default, expire_time, tag, retry)

    def delete(self, key: Any, version: int | None = None, retry: bool = True) -> bool:
        return self._cache.delete(self.make_key(key, version), retry)

    def incr(
        self,
        key: Any,
        delta: Any = 1,
        version: int | None = None,
        default: Any = None,
        retry: bool = True,
    ) -> Any:
        name = self.make_key(key, version)
        try:
            return self._cache.incr(name, delta, default, retry)
        except KeyError:
            raise ValueError(f"Key '{name}' not found") from None

    def decr(
        self,
        key: Any,
        delta: Any = 1,
        version: int | None = None,
        default: Any = None,
        retry: bool = True,
    ) -> Any:
        return self.incr(key, -delta, version, default, retry)

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        # Django's default reads and writes back, which loses increments and resets the timeout.
        return await sync_to_async(self.incr)(key, delta, version)

    def read(self, key: Any, version: int | None = None) -> Any:
        return self._cache.read(self.make_key(key, version))

    def has_key(self, key: Any, version: int | None = None) -> bool:
        return self.make_key(key, version) in self._cache

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        keys = list(keys)
        values = self._cache.get_many([self.make_key(key, version) for key in keys], ENOVAL)
        return {key: value for key, value in zip(keys, values, strict=True) if value is not ENOVAL}

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        items = [(self.make_key(key, version), value) for key, value in data.items()]
        self._cache.set_many(items, self.get_backend_timeout(timeout), retry=True)
        return []

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        self._cache.delete_many([self.make_key(key, version) for key in keys], retry=True)

    def memoize(
        self,
        name: str | None = None,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        typed: bool = False,
        tag: Any = None,
        ignore: Iterable[int | str] = (),
    ) -> Decorator:
        def save(key: Any, result: Any) -> None:
            self.set(key, result, timeout, version, tag=tag)

        expire = self.get_backend_timeout(timeout)
        return memoizer(
            name,
            typed,
            ignore,
            lambda key: self.get(key, ENOVAL, version, retry=True),
            save if expire is None or expire > 0 else None,
            lambda key: self._cache._place_of_claim(self.make_key(key, version)),
        )

    def cache(self, name: str) -> Cache:
        return self._cache.cache(name)

    def deque(self, name: str, maxlen: int | None = None) -> Deque:
        return self._cache.deque(name, maxlen)

    def index(self, name: str) -> Index:
        return self._cache.index(name)

    def expire(self) -> int:
        return self._cache.expire()

    def evict(self, tag: Any) -> int:
        return self._cache.evict(tag)

    def cull(self) -> int:
        return self._cache.cull()

    def clear(self) -> int:
        return self._cache.clear()

    def stats(self, enable: bool = True, reset: bool = False) -> tuple[int, int]:
        return self._cache.stats(enable, reset)

    def create_tag_index(self) -> None:
        self._cache.create_tag_index()

    def drop_tag_index(self) -> None:
        self._cache.drop_tag_index()

    def close(self, **kwargs: Any) -> None:
        """Do nothing: Django calls this after every request."""

    def get_backend_timeout(self, timeout: Any = DEFAULT_TIMEOUT) -> float | None:
        """Return Cache.set()'s `expire` for Django's timeout, where 0 means expired."""
        if timeout == DEFAULT_TIMEOUT:
            timeout = self.default_timeout
        return -1 if timeout == 0 else timeout
