"""LangChain's key/value store: MarramStore("data"), for CacheBackedEmbeddings and the like.

Threading: any thread, and any event loop. The async methods have handles of their own.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any
from urllib.parse import quote

from langchain_core.stores import BaseStore

from marram.adapters.location import AsyncLocation, Location, Place


class MarramStore(BaseStore[str, bytes]):
    """Maps str to bytes. namespace: stores with different namespaces don't see each other."""

    def __init__(self, place: Place, *, namespace: str = "", **options: Any) -> None:
        """place: a directory, or marram://host:port. options: those of marram.open()."""
        prefix = f"langchain/{quote(namespace, safe='')}/"
        self._location = Location(place, prefix, **options)
        self._async = AsyncLocation(place, prefix, **options)

    def mget(self, keys: Sequence[str]) -> list[bytes | None]:
        with self._location._use() as view:
            return view.get_many(keys)

    def mset(self, key_value_pairs: Sequence[tuple[str, bytes]]) -> None:
        with self._location._use() as view:
            view.put_many(key_value_pairs)

    def mdelete(self, keys: Sequence[str]) -> None:
        self._location.delete_many(keys)

    def yield_keys(self, *, prefix: str | None = None) -> Iterator[str]:
        with self._location._use() as view:
            yield from view.scan(prefix or "", keys_only=True)

    async def amget(self, keys: Sequence[str]) -> list[bytes | None]:
        async with self._async._use() as view:
            return await view.get_many(keys)

    async def amset(self, key_value_pairs: Sequence[tuple[str, bytes]]) -> None:
        async with self._async._use() as view:
            await view.put_many(key_value_pairs)

    async def amdelete(self, keys: Sequence[str]) -> None:
        await self._async.delete_many(keys)

    async def ayield_keys(self, *, prefix: str | None = None) -> AsyncIterator[str]:
        async with self._async._use() as view:
            async for key in view.scan(prefix or "", keys_only=True):
                yield key

    def close(self) -> None:
        """Release the handle of the blocking methods. It is closed if nothing else uses it."""
        self._location.close()

    async def aclose(self) -> None:
        """Release the running event loop's handle. It is closed if nothing else uses it."""
        await self._async.close()
