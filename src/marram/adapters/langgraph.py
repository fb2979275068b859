"""LangGraph's checkpoints: builder.compile(checkpointer=MarramSaver("data")).

    c/THREAD/NAMESPACE/CHECKPOINT               a checkpoint without its channels' values
    v/THREAD/NAMESPACE/CHANNEL/VERSION          a channel's value: written once, however many
                                                checkpoints have it
    w/THREAD/NAMESPACE/CHECKPOINT/TASK/INDEX    what a task wrote, until the next checkpoint has it

The parts of a key are quoted as in URLs. The saver's serde encodes the values. LangGraph's default
serde calls any class or function that a value names, so write access to the store allows running
code. At a URL, the default is therefore a serde that refuses unlisted classes (_strict_serde.py).

* A checkpoint and its new values are written in one batch, so neither exists without the other.
  It is deleted in one batch too, with its writes and the values that no other checkpoint has.
* A version identifies one value: two branches of a thread never produce the same version.
* Each operation is written once, as a coroutine (a "step"). Over a blocking handle it never
  suspends, so _finished() can run it to its end without an event loop.

Threading: any thread, and any event loop.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from itertools import groupby
from typing import Any, Protocol
from urllib.parse import quote, unquote

import ormsgpack
from langchain_core.runnables import RunnableConfig
from langgraph.checkpoint.base import (
    WRITES_IDX_MAP,
    BaseCheckpointSaver,
    ChannelVersions,
    Checkpoint,
    CheckpointMetadata,
    CheckpointTuple,
    SerializerProtocol,
    get_checkpoint_id,
    get_checkpoint_metadata,
)
from langgraph.checkpoint.base.id import uuid6

import marram
from marram.adapters.location import AsyncLocation, Location, Place

PREFIX = "langgraph/"
_PAGE = 16  # checkpoints that a list reads at once

Row = tuple[str, bytes]
Page = list[CheckpointTuple]


class _Store(Protocol):
    """What the steps need of a location."""

    async def get_many(self, keys: list[str]) -> list[bytes | None]: ...
    async def put_many(self, rows: list[Row]) -> None: ...
    async def rows(self, prefix: str, **how: Any) -> list[Row]: ...
    async def delete_many(self, keys: list[str]) -> None: ...
    async def delete_below(self, *folders: str) -> None: ...


class MarramSaver(BaseCheckpointSaver[str]):
    """Checkpoints in a directory that processes share, or on a server."""

    def __init__(
        self, place: Place, *, serde: SerializerProtocol | None = None, **options: Any
    ) -> None:
        """place: a directory, or marram://host:port. options: those of marram.open().

        serde: at a URL, the default reads only LangGraph's safe classes, such as messages, and
        raises WrongType for others. Raises Unsupported if LangGraph is too old for that default.
        """
        if serde is None and self.serde is BaseCheckpointSaver.serde and "://" in str(place):
            serde = _serde_for_server()
        super().__init__(serde=serde)
        self._now = _Blocking(Location(place, PREFIX, _holds="checkpoints", **options))
        self._later = _Awaited(AsyncLocation(place, PREFIX, _holds="checkpoints", **options))

    def get_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return _finished(self._get(self._now, config))

    def list(self, config: RunnableConfig | None, **how: Any) -> Iterator[CheckpointTuple]:
        pages = self._pages(self._now, config, **how)
        while found := _finished(anext(pages, None)):
            yield from found

    def put(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        return _finished(self._put(self._now, config, checkpoint, metadata, new_versions))

    def put_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        _finished(self._put_writes(self._now, config, writes, task_id, task_path))

    def delete_thread(self, thread_id: str) -> None:
        _finished(self._now.delete_below(*_folders(thread_id)))

    def copy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        _finished(_copy(self._now, source_thread_id, target_thread_id))

    def delete_for_runs(self, run_ids: Sequence[str]) -> None:
        _finished(self._delete_runs(self._now, run_ids))

    def close(self) -> None:
        """Release the handle of the blocking methods. It is closed if nothing else uses it."""
        self._now.location.close()

    async def aget_tuple(self, config: RunnableConfig) -> CheckpointTuple | None:
        return await self._get(self._later, config)

    async def alist(
        self, config: RunnableConfig | None, **how: Any
    ) -> AsyncIterator[CheckpointTuple]:
        async for page in self._pages(self._later, config, **how):
            for found in page:
                yield found

    async def aput(
        self,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        return await self._put(self._later, config, checkpoint, metadata, new_versions)

    async def aput_writes(
        self,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str = "",
    ) -> None:
        await self._put_writes(self._later, config, writes, task_id, task_path)

    async def adelete_thread(self, thread_id: str) -> None:
        await self._later.delete_below(*_folders(thread_id))

    async def acopy_thread(self, source_thread_id: str, target_thread_id: str) -> None:
        await _copy(self._later, source_thread_id, target_thread_id)

    async def adelete_for_runs(self, run_ids: Sequence[str]) -> None:
        await self._delete_runs(self._later, run_ids)

    async def aclose(self) -> None:
        """Release the running event loop's handle. It is closed if nothing else uses it."""
        await self._later.location.close()

    def get_next_version(self, current: str | None, channel: None) -> str:
        """Return a version that is greater than `current`, and unique."""
        number = 0 if current is None else int(str(current).partition(".")[0])
        return f"{number + 1:020}.{uuid6().hex}"

    # -- steps -----------------------------------------------------------------------------------

    async def _get(self, store: _Store, config: RunnableConfig) -> CheckpointTuple | None:
        place = config["configurable"]
        folder = _path("c", place["thread_id"], place.get("checkpoint_ns", ""))
        if wanted := get_checkpoint_id(config):
            key = folder + _name(wanted)
            (data,) = await store.get_many([key])
            rows = [] if data is None else [(key, data)]
        else:
            rows = await store.rows(folder, reverse=True, limit=1)
        return await self._read(store, *rows[0]) if rows else None

    async def _pages(
        self,
        store: _Store,
        config: RunnableConfig | None,
        *,
        filter: dict[str, Any] | None = None,
        before: RunnableConfig | None = None,
        limit: int | None = None,
    ) -> AsyncIterator[Page]:
        """Yield list()'s results in non-empty pages, each namespace's newest checkpoint first."""
        place = config["configurable"] if config else {}
        folder = _path("c", *([place["thread_id"]] if place else []))
        if "checkpoint_ns" in place:
            folder += _path(place["checkpoint_ns"])
        wanted = get_checkpoint_id(config) if config else None
        newest = get_checkpoint_id(before) if before else None
        stop: str | None = None
        while limit is None or limit > 0:
            rows = await store.rows(folder, reverse=True, limit=_PAGE, stop=stop)
            if not rows:
                return
            stop = rows[-1][0]
            page = []
            for key, data in rows:
                name = unquote(key.rpartition("/")[2])
                if (wanted and name != wanted) or (newest and name >= newest):
                    continue
                metadata = self._metadata(data)
                if all(metadata.get(field) == value for field, value in (filter or {}).items()):
                    page.append((key, data))
            if limit is not None:
                page = page[:limit]
                limit -= len(page)
            if page:
                yield [await self._read(store, key, data) for key, data in page]

    async def _put(
        self,
        store: _Store,
        config: RunnableConfig,
        checkpoint: Checkpoint,
        metadata: CheckpointMetadata,
        new_versions: ChannelVersions,
    ) -> RunnableConfig:
        place = config["configurable"]
        where = place["thread_id"], place.get("checkpoint_ns", "")
        kept: dict[str, Any] = {**checkpoint}
        values = kept.pop("channel_values")
        record = (
            self.serde.dumps_typed(kept),
            self.serde.dumps_typed(get_checkpoint_metadata(config, metadata)),
            place.get("checkpoint_id"),
        )
        rows = [
            (_name("v", *where, channel, version), _pack(self.serde.dumps_typed(values[channel])))
            for channel, version in new_versions.items()
            if channel in values
        ]
        await store.put_many([*rows, (_name("c", *where, checkpoint["id"]), _pack(record))])
        return _config(*where, checkpoint["id"])

    async def _put_writes(
        self,
        store: _Store,
        config: RunnableConfig,
        writes: Sequence[tuple[str, Any]],
        task_id: str,
        task_path: str,
    ) -> None:
        place = config["configurable"]
        where = place["thread_id"], place.get("checkpoint_ns", ""), place["checkpoint_id"]
        rows = {}
        for at, (channel, value) in enumerate(writes):
            index = WRITES_IDX_MAP.get(channel, at)
            record = task_id, index, channel, self.serde.dumps_typed(value), task_path
            rows[_name("w", *where, task_id, index)] = index, _pack(record)
        there = await store.get_many([*rows])
        # A task that runs again keeps its first writes, except special ones (negative index).
        await store.put_many(
            [
                (key, data)
                for (key, (index, data)), held in zip(rows.items(), there, strict=True)
                if index < 0 or held is None
            ]
        )

    async def _delete_runs(self, store: _Store, run_ids: Sequence[str]) -> None:
        for _, namespace in groupby(await store.rows("c/"), lambda row: row[0].rpartition("/")[0]):
            rows = dict(namespace)
            deleted = {key for key in rows if self._metadata(rows[key]).get("run_id") in run_ids}
            if not deleted:
                continue
            values = {name for key in deleted for name in self._value_keys(key, rows[key])}
            for key in rows.keys() - deleted:
                values.difference_update(self._value_keys(key, rows[key]))
            writes = [name for key in deleted for name, _ in await store.rows(f"w{key[1:]}/")]
            await store.delete_many([*deleted, *values, *writes])

    # -- records ---------------------------------------------------------------------------------

    def _metadata(self, data: bytes) -> Any:
        return self.serde.loads_typed(tuple(ormsgpack.unpackb(data)[1]))

    def _value_keys(self, key: str, data: bytes) -> Iterable[str]:
        """Return the keys of the values that a checkpoint's row names."""
        checkpoint = self.serde.loads_typed(tuple(ormsgpack.unpackb(data)[0]))
        return _value_keys(key, checkpoint["channel_versions"])

    async def _read(self, store: _Store, key: str, data: bytes) -> CheckpointTuple:
        thread, namespace, name = map(unquote, key.split("/")[1:])
        kept, metadata, parent = ormsgpack.unpackb(data)
        checkpoint = self.serde.loads_typed(tuple(kept))
        versions = checkpoint["channel_versions"]
        values = await store.get_many(_value_keys(key, versions))
        checkpoint["channel_values"] = {
            channel: self.serde.loads_typed(tuple(ormsgpack.unpackb(value)))
            for channel, value in zip(versions, values, strict=True)
            if value is not None
        }
        writes = [ormsgpack.unpackb(row) for _, row in await store.rows(f"w{key[1:]}/")]
        # In the order in which LangGraph applies them: by the task's path, its id, and the index.
        writes.sort(key=lambda write: (write[4], write[0], write[1]))
        return CheckpointTuple(
            _config(thread, namespace, name),
            checkpoint,
            self.serde.loads_typed(tuple(metadata)),
            _config(thread, namespace, parent) if parent else None,
            [
                (task, channel, self.serde.loads_typed(tuple(v)))
                for task, _, channel, v, _ in writes
            ],
        )


def _pack(record: Any) -> bytes:
    return ormsgpack.packb(record)


def _name(*parts: Any) -> str:
    """A key: the parts, quoted, with "/" between them."""
    return "/".join(quote(str(part), safe="") for part in parts)


def _path(*parts: Any) -> str:
    """Return the prefix of the keys that begin with these parts."""
    return _name(*parts) + "/"


def _value_keys(checkpoint_key: str, versions: ChannelVersions) -> list[str]:
    folder = "v" + checkpoint_key[1:].rpartition("/")[0]
    return [f"{folder}/{_name(channel, version)}" for channel, version in versions.items()]


def _folders(thread: str) -> list[str]:
    return [_path(kind, thread) for kind in "cvw"]


def _config(thread: str, namespace: str, checkpoint: str) -> RunnableConfig:
    return {
        "configurable": {
            "thread_id": thread,
            "checkpoint_ns": namespace,
            "checkpoint_id": checkpoint,
        }
    }


async def _copy(store: _Store, source: str, target: str) -> None:
    rows = []
    for old, new in zip(_folders(source), _folders(target), strict=True):
        rows += [(new + key[len(old) :], data) for key, data in await store.rows(old)]
    await store.put_many(rows)


# -- the same steps for threads and for event loops ------------------------------------------------


class _Blocking:
    def __init__(self, location: Location) -> None:
        self.location = location

    async def get_many(self, keys: list[str]) -> list[bytes | None]:
        with self.location._use() as view:
            return view.get_many(keys)

    async def put_many(self, rows: list[Row]) -> None:
        with self.location._use(adds=True) as view:
            view.put_many(rows)

    async def rows(self, prefix: str, **how: Any) -> list[Row]:
        with self.location._use() as view:
            return list(view.scan(prefix, **how))

    async def delete_many(self, keys: list[str]) -> None:
        self.location.delete_many(keys)

    async def delete_below(self, *folders: str) -> None:
        self.location.delete_below(*folders)


class _Awaited:
    def __init__(self, location: AsyncLocation) -> None:
        self.location = location

    async def get_many(self, keys: list[str]) -> list[bytes | None]:
        async with self.location._use() as view:
            return await view.get_many(keys)

    async def put_many(self, rows: list[Row]) -> None:
        async with self.location._use(adds=True) as view:
            await view.put_many(rows)

    async def rows(self, prefix: str, **how: Any) -> list[Row]:
        async with self.location._use() as view:
            return [row async for row in view.scan(prefix, **how)]

    async def delete_many(self, keys: list[str]) -> None:
        await self.location.delete_many(keys)

    async def delete_below(self, *folders: str) -> None:
        await self.location.delete_below(*folders)


def _finished(step: Any) -> Any:
    """Run a step over a blocking handle to its end, and return its result."""
    try:
        next(step.__await__())
    except StopIteration as end:
        return end.value
    raise AssertionError("a step over a blocking handle never waits")


def _serde_for_server() -> SerializerProtocol:
    try:
        from marram.adapters._strict_serde import StrictSerde
    except ModuleNotFoundError:
        raise marram.Unsupported(
            "this langgraph-checkpoint calls any function that a checkpoint on the server names: "
            "upgrade it to 4.0.1 or newer. If you trust every client of the server, you can pass "
            "serde=JsonPlusSerializer() instead"
        ) from None
    return StrictSerde(allowed_msgpack_modules=None)
