"""requests-cache: CachedSession(backend=MarramCache("cache")), for all processes of a program.

The serializer encodes the responses. At a URL its default stores plain data, and unpickles nothing.
In a directory the default is pickle, as in requests_cache, so write access to the directory allows
running code in the processes that read it. serializer="json" avoids that.

A response is kept until it is deleted or replaced, because an expired one is still used for
stale-if-error and for conditional requests. `cache.delete(expired=True)` deletes those.

Threading: any thread. Closing one session does not disturb the others that have the same cache.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from typing import Any, Final

from requests_cache.backends import BaseCache, BaseStorage
from requests_cache.serializers import (
    CattrStage,
    SerializerPipeline,
    Stage,
    pickle_serializer,
    utf8_encoder,
)

from marram.adapters._pickles import dump_plain, load_plain
from marram.adapters.location import Location, Place

_WAY_OUT: Final = "Pass serializer=requests_cache.safe_pickle_serializer(secret) for signed pickles"


class MarramCache(BaseCache):
    """Responses and redirects in a directory that processes share, or on a server."""

    def __init__(
        self, cache_name: Place = "http_cache", serializer: Any = None, **kwargs: Any
    ) -> None:
        """cache_name: a directory, or marram://host:port. Pass options={...} for marram.open()."""
        super().__init__(cache_name=str(cache_name), **kwargs)
        kept = {"serializer": serializer} if serializer else {}
        self.responses: MarramDict = MarramDict(cache_name, "responses", **{**kwargs, **kept})
        self.redirects: MarramDict = MarramDict(
            cache_name, "redirects", **{**kwargs, "serializer": utf8_encoder}
        )


class MarramDict(BaseStorage[str, Any]):
    """One table of a cache: its responses or its redirects. table_name: part of the key prefix."""

    def __init__(
        self,
        cache_name: Place,
        table_name: str = "responses",
        serializer: Any = ...,
        options: dict[str, Any] | None = None,
        **kwargs: Any,
    ) -> None:
        """options: those of marram.open(), or of marram.connect()."""
        if serializer is ...:
            serializer = _PLAIN if "://" in os.fspath(cache_name) else pickle_serializer
        super().__init__(serializer=serializer, **kwargs)
        self._location = Location(cache_name, f"requests-cache/{table_name}/", **(options or {}))

    def __getitem__(self, key: str) -> Any:
        with self._location._use() as view:
            data = view[key]
        return self._read(key, data)

    def __setitem__(self, key: str, value: Any) -> None:
        data = self.serialize(value)
        with self._location._use() as view:
            view[key] = data if isinstance(data, bytes) else str(data).encode()

    def __delitem__(self, key: str) -> None:
        with self._location._use() as view:
            del view[key]

    def __contains__(self, key: object) -> bool:
        with self._location._use() as view:
            return key in view

    def __iter__(self) -> Iterator[str]:
        with self._location._use() as view:
            return iter(list(view))

    def __len__(self) -> int:
        with self._location._use() as view:
            return len(view)

    def items(self) -> Any:
        with self._location._use() as view:
            return [(key, self._read(key, data)) for key, data in view.scan()]

    def values(self) -> Any:
        return [value for _, value in self.items()]

    def bulk_delete(self, keys: Iterable[str]) -> None:
        self._location.delete_many(keys)

    def clear(self) -> None:
        with self._location._use() as view:
            view.clear()

    def close(self) -> None:
        self._location.close()

    def _read(self, key: str, data: bytes) -> Any:
        return self.deserialize(key, data)


def _dump(value: object) -> bytes:
    return dump_plain(_as_built_in(value), _WAY_OUT)


def _as_built_in(value: object) -> object:
    """Replace the subclasses that requests accepts, such as HTTPStatus, by their base classes."""
    if isinstance(value, dict):
        return {_as_built_in(name): _as_built_in(part) for name, part in value.items()}
    if isinstance(value, list):
        return [_as_built_in(part) for part in value]
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return int(value)
    return value


# The name is a part of each cache key. With that of the default, a process of the last release has
# the same keys, so each release replaces and deletes the responses of the other.
_PLAIN: Final = SerializerPipeline(
    [CattrStage(), Stage(dumps=_dump, loads=load_plain)], pickle_serializer.name, is_binary=True
)
