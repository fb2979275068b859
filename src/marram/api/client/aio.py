"""connect_async(): a server's store, or that of several groups: each method, written once.

Owns what a method comes to in calls; which connection they use is links.py's, what they say
calls.py's. sync.py has the methods for threads.

R3  a call that is cancelled may have happened; other tasks' calls are not affected.

All tasks share one connection and their calls are pipelined on it; each keyspace in use has its
own, and so has each checkpoint(), compact() and sync(), which may take long.

Threading: on the loop that opened it; over pools.py by any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from typing import Any, Self, TypeVar, cast, overload

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked, reached, wait_ms_of
from marram.api.client.calls import Call, Pair, Slices
from marram.api.client.elements import AsyncRemoteElements
from marram.api.client.feeds import places_of
from marram.api.client.foreign import is_foreign
from marram.api.client.key_methods import AsyncKeyMethods
from marram.api.client.near_cache import Unknown
from marram.api.client.pool import Pool
from marram.api.client.router import Router, SnapshotConnection
from marram.api.client.shards import single_answer
from marram.api.client.shared_connection import SharedConnection
from marram.api.client.url import Target, parse_url
from marram.api.client.views import (
    AsyncRemoteBatch,
    AsyncRemoteSnapshot,
    AsyncRemoteTransaction,
    ScannedChunks,
    snapshot_of,
)
from marram.api.client.watch import AsyncRemoteSource
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.opening import Opening, Wanted
from marram.api.recipes.methods import AsyncRecipes
from marram.errors import Behind, CrossSlot, Error, InvalidArgument, NotFound
from marram.foundation.arguments import check_keyspace, to_bytes
from marram.foundation.coding.position import Position, Positions
from marram.foundation.protocol.replies import Reply
from marram.storage.tools.verify import Report

T = TypeVar("T")


def connect_async(url: str, *, timeout_s: float | None = 10.0) -> Opening[AsyncRemoteDB]:
    """Connect to a server: `async with marram.connect_async("marram://host:port") as db`.

    timeout_s: the longest silence of the server to bear, seconds; None for any.
    Raises InvalidArgument at once; ConnectionLost, ServerError (the password) when awaited.
    An etcd:// URL gives the same methods over etcd, as with connect().
    """
    if is_foreign(url):
        from marram.api.client.foreign.aio import connect_async as connect_foreign

        return cast("Opening[AsyncRemoteDB]", connect_foreign(url, timeout_s=timeout_s))
    if timeout_s is not None and not timeout_s > 0:
        raise InvalidArgument(f"timeout_s must be positive, not {timeout_s!r}")
    target = parse_url(url)

    async def connected() -> AsyncRemoteDB:
        db = async_handle(target, timeout_s)
        await db.ping()
        return db

    return Opening(connected)


def async_handle(target: Target, timeout_s: float | None) -> AsyncRemoteDB:
    """A handle for the running loop, which connects when it is used."""
    router = Router(target, timeout_s, SharedConnection)
    return AsyncRemoteDB(router, target.keyspace)


over_lines = async_handle  # the name that shared/opening.py imports


class AsyncRemoteDB(
    AsyncKeyMethods, AsyncRemoteElements, AsyncScans, AsyncRecipes[AsyncTransaction]
):
    """A server's store, or one of its sixteen keyspaces, on an event loop."""

    __slots__ = ("_home", "_router")

    def __init__(self, router: Router, keyspace: int) -> None:
        """Use marram.connect_async()."""
        self._router = router
        self._home = router.transport(router.shards.home, keyspace)

    @property
    def target(self) -> Target:
        """Whom it talks to."""
        return self._home.target

    @property
    def pool(self) -> Pool | None:
        """The connections that it uses, if they are for threads."""
        return self._home if isinstance(self._home, Pool) else None

    @property
    def timeout_s(self) -> float | None:
        """The longest silence to bear, seconds; None for any."""
        return self._router.timeout_s

    # -- points ----------------------------------------------------------------------------------

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...
    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...
    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        """The value of `key`, or `default` where there is none.

        at_least: read a state that holds this position (a replica waits for it). Raises Behind.
        """
        near = self._home.near
        if near is None or at_least is not None:
            return await self.read(calls.get(key, default), at_least)
        key = to_bytes(key, "key")
        found = near.get(key)
        if isinstance(found, Unknown):
            found = await self.call(near.asked(key))
        return default if found is None else found

    async def put(
        self, key: bytes, value: bytes, ttl: float | None = None, *, acks: int | Acks = 0
    ) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never.

        acks: replicas that have to have it on disk (Acks for more), 0 for what the server asks.
        Raises NoReplicas: nothing changed; OutcomeUnknown: too few had it in time.
        """
        call = acked(calls.put(key, value, ttl), acks)
        near = self._home.near
        if near is not None and ttl is None:
            call = near.putting(call)
        await self.call(call)

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Remove `key`; returns whether it was there."""
        return await self.call(acked(calls.delete(key), acks))

    async def contains(self, key: bytes) -> bool:
        """Whether `key` is there."""
        return await self.call(calls.exists(key))

    async def popitem(self) -> Pair:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        while True:
            found = await self._router.everywhere(calls.first_key(), self._home)
            keys = [key for key in found if key is not None]
            if not keys:
                raise NotFound("the keyspace is empty")
            key = min(keys)
            value = await self.pop(key, None)
            if value is not None:
                return key, value

    # -- many ------------------------------------------------------------------------------------

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: float | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch; where several groups share them, in one for each.

        Those of some groups may be set, then, when it raises.
        """
        pairs = calls.pairs_of(items, ttl, is_split=self._router.shards.slots is not None)

        async def put(part: list[int]) -> None:
            chosen = pairs if len(part) == len(pairs) else [pairs[index] for index in part]
            if ttl is None:
                await self.call(acked(calls.put_many(chosen), acks))
                return
            async with self.batch(acks=acks) as batch:
                for key, value in chosen:
                    batch.put(key, value, ttl)

        await self._router.by_shard([key for key, _ in pairs], self._home, put)

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """The values of `keys`, in their order, None for those that hold no string.

        They are of one moment, or of one for each group where several share the keys.
        """
        wanted = [to_bytes(key, "key") for key in keys]
        found: list[bytes | None] = [None] * len(wanted)
        if at_least is not None:
            await self.read(calls.ping(), at_least)
            self._router.shards.check_position(at_least)  # it may only know since then

        async def get(part: list[int]) -> None:
            chosen = wanted if len(part) == len(wanted) else [wanted[index] for index in part]
            values = await self.call(calls.get_many(chosen))
            if len(part) == len(wanted):
                found[:] = values
                return
            for index, value in zip(part, values, strict=True):
                found[index] = value

        await self._router.by_shard(wanted, self._home, get)
        return found

    async def count(self) -> int:
        """How many keys there are."""
        return sum(await self._router.everywhere(calls.count(), self._home))

    async def clear(self) -> None:
        """Remove every key of this keyspace, in one step; or in one for each group."""
        await self._router.everywhere(calls.clear(), self._home)

    def batch(self, *, acks: int | Acks = 0) -> AsyncBatch:
        """`async with db.batch() as b`: its puts and deletes become one atomic batch."""
        return AsyncRemoteBatch(self._router, self._home, acks)

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read view of the state now."""

        async def opened() -> AsyncSnapshot:
            return AsyncRemoteSnapshot(await self._open_snapshots(at_least))

        return Opening(opened)

    def source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncRemoteSource:
        """What a watch() reads."""
        prefix = to_bytes(prefix, "prefix")
        places = places_of(after)
        return AsyncRemoteSource(self._router, self._home, prefix, places, copies=copies)

    def transaction(self, *, acks: int | Acks = 0) -> Opening[AsyncTransaction]:
        """`async with db.transaction() as t`; raises Conflict at its end where it lost a race."""

        async def opened() -> AsyncTransaction:
            return AsyncRemoteTransaction(await self._open_snapshots(None), acks)

        return Opening(opened)

    def keyspace(self, number: int) -> AsyncRemoteDB:
        """Another of the server's sixteen keyspaces; it shares this handle's life."""
        return AsyncRemoteDB(self._router, check_keyspace(number))

    # -- the server ------------------------------------------------------------------------------

    async def position(self) -> Position:
        """The newest committed position: (epoch, sequence).

        Where several groups share the keys, Positions: each has its own.
        """
        try:
            async with self.snapshot() as snapshot:
                return snapshot.position
        except CrossSlot:
            with closing(self.source(b"", None, copies=False)) as source:
                await source.begin()
                return Positions(source.position)

    async def ping(self) -> None:
        """Return when the server has answered. Raises ConnectionLost."""
        await self.call(calls.ping())

    async def promote(self) -> Position:
        """Have the server take writes, in a new epoch, where it is a replica; its position then."""
        await self.call(calls.promote())
        return await self.position()

    async def follow(self, host: str, port: int) -> None:
        """Have the server be a read-only replica of the one whose frame port that is."""
        await self.call(calls.follow(host, port))

    async def checkpoint(self) -> None:
        """Have the server write its state to a new generation; returns when that is done."""
        await self._router.everywhere(calls.checkpoint(), self._home)

    async def compact(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Have the server take out of its tables what is of no use any more (engine "lsm").

        start, stop: only keys of [start, stop), None for no bound; without either all keyspaces.
        A server with the memory engine makes a checkpoint. Raises ServerError: compactions are
        paused there, or another was asked for and runs.
        """
        await self._router.everywhere(calls.compact(start, stop), self._home)

    async def backup(self, name: str) -> Position:
        """Have the server copy its store to a new directory of that name, below its backup_dir.

        Returns the position the copy holds. Raises ServerError: backups are off there.
        """
        single_answer(await self._router.everywhere(calls.ping(), self._home))
        return await self.call(calls.backup(name))

    async def verify(self) -> Report:
        """Have the server read every byte of its files and check it."""
        single_answer(await self._router.everywhere(calls.ping(), self._home))
        return await self.call(calls.verify())

    async def sync(self) -> None:
        """Make everything written so far durable, whatever the server's durability."""
        await self._router.everywhere(calls.sync(), self._home)

    async def stats(self) -> dict[str, Any]:
        """Figures about the server's store, nested, with units in the names."""
        return single_answer(await self._router.everywhere(calls.stats(), self._home))

    async def close(self) -> None:
        """Close the connections; idempotent."""
        await self._router.close()

    async def __aenter__(self) -> Self:
        self._home.check()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<marram.AsyncRemoteDB {self._home.target}{' closed' if self._home.closed else ''}>"

    def __reduce__(self) -> Any:
        raise Error("an AsyncRemoteDB belongs to its event loop; pass the URL and connect anew")

    # -- calls -----------------------------------------------------------------------------------

    def call(self, call: Call[T]) -> Coroutine[Any, Any, T]:
        """Run one call (calls.py), as links.py says; in a group where its leader is."""
        return self._router.run(call, self._home)

    def again(self, call: Call[T], error: Error) -> Coroutine[Any, Any, T]:
        """call(), after a first try that raised ConnectionLost or Elsewhere."""
        return self._router.retry(call, self._home, error)

    async def each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        """The replies to a command for each key, as Links.each()."""
        return await self._router.each(keys, self._home, command)

    async def by_group(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        """Run a call for each group's part of some keys. call_of: makes it, of their indexes."""

        async def run(part: list[int]) -> None:
            await self.call(call_of(part))

        await self._router.by_shard(keys, self._home, run)

    async def everywhere(self, call: Call[T]) -> list[T]:
        """What each group answers."""
        return await self._router.everywhere(call, self._home)

    async def read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read of a state that holds a position, if one is given. Raises Behind."""
        if at_least is None:
            return await self.call(call)
        self._router.shards.check_position(at_least)
        with suppress(Behind):  # other tasks wait for this: what may take long is asked aside
            return await self.call(reached(call, at_least, 1))
        return await self._home.run_alone(reached(call, at_least, wait_ms_of(self.timeout_s)))

    def _chunks(self, wanted: Wanted, at_least: Position | None) -> ScannedChunks:
        return ScannedChunks(Slices(*wanted), partial(self._open_snapshots, at_least))

    async def _open_snapshots(self, at_least: Position | None) -> list[SnapshotConnection]:
        """A snapshot of each group. Raises Behind."""
        if at_least is not None:
            await self.read(calls.ping(), at_least)
        return await self._router.ask_all_shards(self._home, snapshot_of)
