"""zarr: zarr.open_group(store=MarramStore("data")), chunks and metadata by their names.

A chunk is one value. It has at most 512 MiB, and is read whole even if only a part is wanted. So
don't use zarr's shards, which pack many chunks into one object.

Threading: any event loop. zarr's blocking functions run on a loop of zarr's own.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from typing import Any

from zarr.abc.store import (
    ByteRequest,
    OffsetByteRequest,
    RangeByteRequest,
    Store,
    SuffixByteRequest,
)
from zarr.core.buffer import Buffer, BufferPrototype, default_buffer_prototype

import marram
from marram.adapters.location import AsyncLocation, Place


class MarramStore(Store):
    """Arrays and groups in a directory that processes share, or on a server."""

    supports_writes = True
    supports_deletes = True
    supports_listing = True

    def __init__(self, place: Place, *, read_only: bool = False, **options: Any) -> None:
        """place: a directory, or marram://host:port. options: those of marram.open().

        read_only: refuse writes, and create no store. The directory may be on a read-only mount.
        """
        super().__init__(read_only=read_only)
        self._location = AsyncLocation(place, "zarr/", **options)

    def with_read_only(self, read_only: bool = False) -> MarramStore:
        found = type(self).__new__(type(self))
        Store.__init__(found, read_only=read_only)
        found._location = self._location
        return found

    def __eq__(self, other: object) -> bool:
        return (
            isinstance(other, MarramStore)
            and self._location == other._location
            and self.read_only == other.read_only
        )

    def __hash__(self) -> int:
        return object.__hash__(self)

    def __str__(self) -> str:
        return self._location.place

    def __repr__(self) -> str:
        return f"MarramStore({self._location.place!r})"

    @property
    def _keys(self) -> AsyncLocation:
        # Keep these settings out of `_location` itself, because read-only copies share that object.
        return self._location._variant(_holds="arrays", _only_reads=self.read_only)

    async def _open(self) -> None:
        await super()._open()
        if self.read_only:
            try:
                await self._keys.db()
            except marram.NotAStore as error:
                # zarr's own stores raise FileNotFoundError for a missing path.
                self._is_open = False
                raise FileNotFoundError(str(error)) from error

    def close(self) -> None:
        self._location.close_soon()
        super().close()

    async def get(
        self,
        key: str,
        prototype: BufferPrototype | None = None,
        byte_range: ByteRequest | None = None,
    ) -> Buffer | None:
        await self._ensure_open()
        async with self._keys._use() as view:
            return _part(await view.get(key), prototype, byte_range)

    async def get_partial_values(
        self,
        prototype: BufferPrototype,
        key_ranges: Iterable[tuple[str, ByteRequest | None]],
    ) -> list[Buffer | None]:
        await self._ensure_open()
        wanted = list(key_ranges)
        async with self._keys._use() as view:
            found = await view.get_many([key for key, _ in wanted])
        return [_part(data, prototype, part) for data, (_, part) in zip(found, wanted, strict=True)]

    async def exists(self, key: str) -> bool:
        await self._ensure_open()
        async with self._keys._use() as view:
            return await view.contains(key)

    async def set(self, key: str, value: Buffer) -> None:
        self._check_writable()
        await self._ensure_open()
        async with self._keys._use(adds=True) as view:
            await view.put(key, _bytes(value))

    async def set_if_not_exists(self, key: str, value: Buffer) -> None:
        self._check_writable()
        await self._ensure_open()
        async with self._keys._use(adds=True) as view:
            await view.setdefault(key, _bytes(value))

    async def _set_many(self, values: Iterable[tuple[str, Buffer]]) -> None:
        self._check_writable()
        await self._ensure_open()
        pairs = [(key, _bytes(value)) for key, value in values]
        async with self._keys._use(adds=True) as view:
            await view.put_many(pairs)

    async def delete(self, key: str) -> None:
        self._check_writable()
        await self._ensure_open()
        async with self._keys._use() as view:
            await view.delete(key)

    async def delete_dir(self, prefix: str) -> None:
        self._check_writable()
        await self._ensure_open()
        await self._keys.delete_below(_folder(prefix))

    async def clear(self) -> None:
        await self.delete_dir("")

    async def list(self) -> AsyncIterator[str]:
        async for key in self.list_prefix(""):
            yield key

    async def list_prefix(self, prefix: str) -> AsyncIterator[str]:
        await self._ensure_open()
        async with self._keys._use() as view:
            async for key in view.scan(prefix, keys_only=True):
                yield key

    async def list_dir(self, prefix: str) -> AsyncIterator[str]:
        await self._ensure_open()
        async for name in self._keys.children(_folder(prefix)):
            yield name


def _folder(prefix: str) -> str:
    """Return the prefix of the keys in a folder; "" for the root."""
    prefix = prefix.rstrip("/")
    return f"{prefix}/" if prefix else ""


def _bytes(value: Any) -> bytes:
    if not isinstance(value, Buffer):
        raise TypeError(f"a MarramStore takes Buffers, not {type(value).__name__}")
    return value.to_bytes()


def _part(
    data: bytes | None, prototype: BufferPrototype | None, part: ByteRequest | None
) -> Buffer | None:
    """Return the requested byte range of a value."""
    if data is None:
        return None
    match part:
        case None:
            pass
        case RangeByteRequest(start, end):
            data = data[start:end]
        case OffsetByteRequest(offset):
            data = data[offset:]
        case SuffixByteRequest(suffix):
            data = data[max(0, len(data) - suffix) :]
        case _:
            raise ValueError(f"Unexpected byte_range, got {part}.")
    return (prototype or default_buffer_prototype()).buffer.from_bytes(data)
