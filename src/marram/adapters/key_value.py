"""py-key-value, and so FastMCP: ResponseCachingMiddleware(cache_storage=MarramStore("data")).

An entry is JSON and belongs to one collection. Entries can be listed, and expire at their deadline.

Threading: any event loop.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any
from urllib.parse import quote, unquote

from key_value.aio.errors import DeserializationError
from key_value.aio.stores.base import (
    BaseContextManagerStore,
    BaseDestroyCollectionStore,
    BaseDestroyStore,
    BaseEnumerateCollectionsStore,
    BaseEnumerateKeysStore,
    ManagedEntry,
)

from marram.adapters.location import AsyncLocation, Place


class MarramStore(
    BaseContextManagerStore,
    BaseDestroyCollectionStore,
    BaseDestroyStore,
    BaseEnumerateCollectionsStore,
    BaseEnumerateKeysStore,
):
    """Entries in a directory that processes share, or on a server."""

    def __init__(
        self, place: Place, *, default_collection: str | None = None, **options: Any
    ) -> None:
        """place: a directory, or marram://host:port. options: those of marram.open()."""
        self._location = AsyncLocation(place, "key-value/", **options)
        super().__init__(default_collection=default_collection, stable_api=True)

    async def _setup(self) -> None:
        await self._location.db()
        self._exit_stack.push_async_callback(self._location.close)

    async def _get_managed_entry(self, *, collection: str, key: str) -> ManagedEntry | None:
        return (await self._get_managed_entries(collection=collection, keys=[key]))[0]

    async def _get_managed_entries(
        self, *, collection: str, keys: Sequence[str]
    ) -> list[ManagedEntry | None]:
        async with self._location._use() as view:
            found = await view.get_many([_folder(collection) + key for key in keys])
        return [None if data is None else self._read(data) for data in found]

    async def _put_managed_entry(
        self, *, collection: str, key: str, managed_entry: ManagedEntry
    ) -> None:
        text = self._serialization_adapter.dump_json(
            entry=managed_entry, key=key, collection=collection
        )
        name, ttl = _folder(collection) + key, managed_entry.ttl
        async with self._location._use() as view:
            if ttl is not None and ttl <= 0:
                await view.delete(name)
            else:
                await view.put(name, text.encode(), ttl)

    async def _delete_managed_entry(self, *, key: str, collection: str) -> bool:
        async with self._location._use() as view:
            return await view.delete(_folder(collection) + key)

    async def _get_collection_keys(self, *, collection: str, limit: int | None = None) -> list[str]:
        folder = _folder(collection)
        async with self._location._use() as view:
            keys = view.scan(folder, limit=limit, keys_only=True)
            return [key[len(folder) :] async for key in keys]

    async def _get_collection_names(self, *, limit: int | None = None) -> list[str]:
        return [unquote(name) async for name in self._location.children("", limit)]

    async def _delete_collection(self, *, collection: str) -> bool:
        await self._location.delete_below(_folder(collection))
        return True

    async def _delete_store(self) -> bool:
        await self._location.delete_below("")
        return True

    def _read(self, data: bytes) -> ManagedEntry | None:
        try:
            return self._serialization_adapter.load_json(json_str=data.decode())
        except DeserializationError:
            return None


def _folder(collection: str) -> str:
    """Return the prefix of a collection's keys."""
    return f"{quote(collection, safe='')}/"
