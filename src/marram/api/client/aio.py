"""connect_async() and AsyncRemoteDB: a handle on a server or a cluster, for asyncio.

Each method turns its arguments into calls, and hands them to the router. RemoteDB (sync.py) runs
the same methods on threads, with a Pool as the transport.

All tasks share one connection for each shard and keyspace, and their calls are pipelined on it. A
call that may take long, such as checkpoint(), compact() or sync(), gets a connection of its own. A
cancelled call may still take effect; it does not affect the calls of other tasks.

Not here: the other methods on a single key (key_methods.py), the commands of the methods here
(calls.py), and the choice of a connection (router.py).
Threading: on the loop that opened it; with a Pool as the transport, from any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from functools import partial
from importlib import import_module
from itertools import chain
from typing import Any, Final, Self, TypeVar, cast, overload

from marram.api.client import calls
from marram.api.client.ack_levels import Acks, acked, checked_acks, reached, wait_ms_of
from marram.api.client.aio_transport import SharedConnection
from marram.api.client.calls import Call, Pair, Slices
from marram.api.client.conditional import commit_if_call
from marram.api.client.elements import AsyncRemoteElements
from marram.api.client.feeds import places_of
from marram.api.client.key_methods import AsyncKeyMethods
from marram.api.client.near_cache import BATCH_KEYS, Unknown
from marram.api.client.router import Router, SnapshotConnection
from marram.api.client.schemes import FOREIGN, is_foreign
from marram.api.client.shards import single_answer
from marram.api.client.thread_transport import Pool
from marram.api.client.url import Target, parse_url
from marram.api.client.views import (
    AsyncRemoteBatch,
    AsyncRemoteSnapshot,
    AsyncRemoteTransaction,
    ScannedChunks,
    snapshot_of,
    walk_range,
)
from marram.api.client.watch import AsyncRemoteSource
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Opening, ScanArguments
from marram.api.handles.conditional import Outcome
from marram.api.recipes import leases
from marram.api.recipes.methods import AsyncRecipes
from marram.errors import Behind, CrossSlot, Error, InvalidArgument, NotFound, Unsupported
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    NOT_GIVEN,
    Columns,
    Duration,
    check_keyspace,
    checked_count,
    expiry_ms,
    renamed,
    scan_bounds,
    to_bytes,
    to_seconds,
)
from marram.foundation.coding.position import Position, Positions
from marram.foundation.protocol.replies import Reply
from marram.storage.store.counting import type_number
from marram.storage.tools.verify import Report

T = TypeVar("T")

TIMEOUT_S: Final = 10.0


def connect_async(
    url: str, *, timeout: Duration | None = TIMEOUT_S, timeout_s: Duration | None = NOT_GIVEN
) -> Opening[AsyncRemoteDB]:
    """Connect to a server: `async with marram.connect_async("marram://host:port") as db`.

    url: as for connect(). An etcd:// or postgresql:// URL gives the same methods there.
    timeout: how long to wait for a server that sends nothing, in seconds; None for no limit.
    timeout_s: its former name.

    Raises InvalidArgument at once. Awaiting the result raises ConnectionLost if no server answers,
    and ServerError if the password is wrong.
    """
    timeout_s = server_timeout(timeout, timeout_s)
    if is_foreign(url):
        return cast(
            "Opening[AsyncRemoteDB]", import_module(FOREIGN).connect_async(url, timeout_s=timeout_s)
        )
    target = parse_url(url)

    async def connected() -> AsyncRemoteDB:
        db = async_handle(target, timeout_s)
        await db.ping()
        return db

    return Opening(connected)


def server_timeout(timeout: Duration | None, timeout_s: Duration | None) -> float | None:
    """Return the timeout of connect(), under either name, in seconds. Raises InvalidArgument."""
    timeout = renamed("timeout", timeout, TIMEOUT_S, timeout_s)
    seconds = None if timeout is None else to_seconds(timeout, "timeout")
    if seconds is not None and not seconds > 0:
        raise InvalidArgument(f"timeout must be positive, or None for no limit; not {timeout!r}")
    return seconds


def async_handle(target: Target, timeout_s: float | None) -> AsyncRemoteDB:
    """Return a handle for the running loop; it connects on first use."""
    router = Router(target, timeout_s, SharedConnection)
    return AsyncRemoteDB(router, target.keyspace)


class AsyncRemoteDB(
    AsyncKeyMethods, AsyncRemoteElements, AsyncScans, AsyncRecipes[AsyncTransaction]
):
    """A handle on one of the sixteen keyspaces of a server or cluster, for asyncio."""

    __slots__ = ("_home", "_router")

    def __init__(self, router: Router, keyspace: int) -> None:
        """Use marram.connect_async()."""
        self._router = router
        self._home = router.transport(router.shards.home, keyspace)

    @property
    def target(self) -> Target:
        """The server that the handle talks to."""
        return self._home.target

    @property
    def pool(self) -> Pool | None:
        """The connection pool, if this handle serves a RemoteDB; else None."""
        return self._home if isinstance(self._home, Pool) else None

    @property
    def timeout_s(self) -> float | None:
        """How long to wait for a server that sends nothing, in seconds; None for no limit."""
        return self._router.timeout_s

    # -- single keys -------------------------------------------------------------------------------

    @overload
    async def get(self, key: bytes, *, at_least: Position | None = None) -> bytes | None: ...
    @overload
    async def get(
        self, key: bytes, default: T, *, at_least: Position | None = None
    ) -> bytes | T: ...
    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        """Return the value of `key`, or `default` if the key is missing.

        at_least: read only once the server has reached this position; a replica waits for it.
        Raises Behind if it does not get there in time.
        """
        near = self._home.near
        if near is None or at_least is not None:
            return await self._send_read(calls.get(key, default), at_least)
        key = to_bytes(key, "key")
        found = near.get(key)
        if isinstance(found, Unknown):
            found = await self._send(near.asked(key))
        return default if found is None else found

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        """Set `key` to `value`.

        ttl: the time to live in seconds; None for no expiry.
        keep_ttl: keep the time to live that the key has; a missing key gets none.
        acks: how many replicas must have the write on disk before this returns; 0 for the server's
        setting. Pass an Acks object for more options.

        Raises NoReplicas if too few replicas are connected: nothing has changed then. Raises
        OutcomeUnknown if too few acknowledged the write in time.
        """
        call = acked(calls.put(key, value, ttl, keep_ttl), acks)
        near = self._home.near
        if near is not None and ttl is None and not keep_ttl:
            call = near.writing(call, [(call.commands[-1][1], call.commands[-1][2])])
        await self._send(call)

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Delete `key`; return whether it existed."""
        return await self._send(acked(calls.delete(key), acks))

    async def contains(self, key: bytes) -> bool:
        """Return whether `key` exists."""
        return await self._send(calls.exists(key))

    async def popitem(self) -> Pair:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if the keyspace is empty.
        """
        while True:
            found = await self._router.everywhere(calls.first_key(), self._home)
            keys = [key for key in found if key is not None]
            if not keys:
                raise NotFound("the keyspace is empty")
            key = min(keys)
            value = await self.pop(key, None)
            if value is not None:
                return key, value

    # -- many --------------------------------------------------------------------------------------

    async def commit_if(
        self, expected: Mapping[bytes, bytes | None], writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None, *, timeout: Duration | None = LOCK_WAIT_S,
        acks: int | Acks = 0,
    ) -> Outcome:  # fmt: skip
        """Write one atomic batch if keys have the expected values; the result is true if so.

        expected: the value of each key; None means that it must be missing.
        writes: the new value of each key, without a time to live; None deletes it.
        add: what to add to each of these other keys, as increment() does.
        timeout: how long to wait for an exclusive transaction before raising Locked.

        The result's `values` are the sums, or after a mismatch the present values of `expected`.
        """
        wait = calls.lock_wait(timeout, self._home.timeout_s)
        call = commit_if_call(expected, writes, add, wait, self._home.near)
        return await self._send(acked(call, acks))

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: Duration | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch; in a cluster, in one batch for each shard.

        So if this raises in a cluster, the keys of some shards may have been set.
        """
        given = calls.pairs_of(items, ttl)

        async def put(part: list[int]) -> None:
            chosen = given
            if len(part) < len(given):
                chosen = Columns([given.keys[at] for at in part], [given.values[at] for at in part])
            if ttl is None:
                call, near = acked(calls.put_many(chosen), acks), self._home.near
                if near is not None and len(chosen) <= BATCH_KEYS:
                    call = near.writing(call, list(chosen))
                await self._send(call)
                return
            async with self.batch(acks=acks) as batch:
                for key, value in chosen:
                    batch.put(key, value, ttl)

        await self._router.by_shard(given.keys, self._home, put)

    async def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists.

        It is not atomic: if this raises, some keys may have the new time to live.
        """
        left_ms = b"%d" % expiry_ms(ttl, NOT_GIVEN)
        wanted = [calls.checked_key(key) for key in keys]
        replies = await self._send_each(wanted, lambda at: (b"PEXPIRE", wanted[at], left_ms))
        return [reply == 1 for reply in replies]

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` in order; None for a key that is missing or not a string.

        The values are from one point in time; in a cluster, from one for each shard.
        """
        wanted = [to_bytes(key, "key") for key in keys]
        found: list[bytes | None] = [None] * len(wanted)
        if at_least is not None:
            await self._send_read(calls.ping(), at_least)
            self._router.shards.check_position(at_least)  # that read may have updated the slot map

        async def get(part: list[int]) -> None:
            chosen = wanted if len(part) == len(wanted) else [wanted[index] for index in part]
            values = await self._send(calls.get_many(chosen))
            if len(part) == len(wanted):
                found[:] = values
                return
            for index, value in zip(part, values, strict=True):
                found[index] = value

        await self._router.by_shard(wanted, self._home, get)
        return found

    async def count(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None, *,
        type: str | None = None,
    ) -> int:  # fmt: skip
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        low, high = scan_bounds(prefix, start, stop)
        if type_number(type) is None and not low and high is None:
            return sum(await self._router.everywhere(calls.count(), self._home))
        if high is not None and low >= high:  # on the wire an empty bound means none
            return 0
        call = partial(calls.snapshot_count, stop=high, type_=type)
        return sum(await walk_range(partial(self._open_snapshots, None), low, call))

    async def keys_of(
        self, type: str | None = None, prefix: bytes = b"", start: bytes | None = None,
        stop: bytes | None = None, limit: int | None = None,
    ) -> list[bytes]:  # fmt: skip
        """Return the keys of a type with start <= key < stop and the prefix, in order.

        type: "string", "hash", "list", "set", "zset" or "stream"; None for all but strings, which
        are the keys that scan() leaves out.
        limit: the most keys to return. Finding them may take a scan of the whole range.
        """
        low, high = scan_bounds(prefix, start, stop)
        most = checked_count(limit, "limit")
        type_number(type)
        if high is not None and low >= high:
            return []

        def is_enough(parts: list[list[bytes]]) -> bool:
            return most is not None and sum(map(len, parts)) >= most

        call = partial(calls.snapshot_keys, stop=high, type_=type)
        parts = await walk_range(partial(self._open_snapshots, None), low, call, is_enough)
        return sorted(chain.from_iterable(parts))[:most]

    async def clear(self) -> None:
        """Delete every key of this keyspace, atomically; in a cluster, shard by shard."""
        await self._router.everywhere(calls.clear(), self._home)

    def batch(self, *, acks: int | Acks = 0) -> AsyncBatch:
        """`async with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        return AsyncRemoteBatch(self._router, self._home, acks)

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read-only view of the current state."""

        async def opened() -> AsyncSnapshot:
            return AsyncRemoteSnapshot(await self._open_snapshots(at_least))

        return Opening(opened)

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncRemoteSource:
        """Return the source of events for watch()."""
        prefix = to_bytes(prefix, "prefix")
        places = places_of(after)
        return AsyncRemoteSource(self._router, self._home, prefix, places, copies=copies)

    def transaction(
        self, *, acks: int | Acks = 0, exclusive: bool = False,
        timeout: Duration | None = LOCK_WAIT_S,
    ) -> Opening[AsyncTransaction]:  # fmt: skip
        """`async with db.transaction() as t`: read from a snapshot, and commit at the end.

        The commit raises Conflict if something that the transaction read has changed since.
        exclusive, timeout: as for DB.transaction(). If its connection breaks, the lock ends, and
        it can no longer commit. Several shards, etcd and PostgreSQL raise Unsupported.
        """

        async def opened() -> AsyncTransaction:
            return AsyncRemoteTransaction(await self._open_snapshots(None), acks, self._home.near)

        async def locked() -> AsyncTransaction:
            wait, level = calls.lock_wait(timeout, self.timeout_s), checked_acks(acks)
            if len(self._router.shards.routes) > 1:
                raise Unsupported("a cluster of several shards has no exclusive transactions")
            snapshots = await self._router.ask_all_shards(
                self._home, lambda transport: transport.open_snapshot(wait)
            )
            return AsyncRemoteTransaction(snapshots, level, self._home.near, is_exclusive=True)

        return Opening(locked if exclusive else opened)

    def keyspace(self, number: int) -> AsyncRemoteDB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return AsyncRemoteDB(self._router, check_keyspace(number))

    # -- the server --------------------------------------------------------------------------------

    async def position(self) -> Position:
        """The newest committed position: (epoch, sequence).

        With several shards the result is a Positions object, which has a position for each.
        """
        try:
            async with self.snapshot() as snapshot:
                return snapshot.position
        except CrossSlot:
            with closing(self._watch_source(b"", None, copies=False)) as source:
                await source.begin()
                return Positions(source.position)

    async def ping(self) -> None:
        """Wait for an answer from the server. Raises ConnectionLost."""
        await self._send(calls.ping())

    async def promote(self) -> Position:
        """Make a replica a primary, in a new epoch; return the server's position afterwards."""
        await self._send(calls.promote())
        return await self.position()

    async def follow(self, host: str, port: int) -> None:
        """Make the server a read-only replica of the server at `host` and frame port `port`."""
        await self._send(calls.follow(host, port))

    async def checkpoint(self) -> None:
        """Have the server write its state to a new generation, and wait until it has."""
        await self._router.everywhere(calls.checkpoint(), self._home)

    async def compact(self, start: bytes | None = None, stop: bytes | None = None) -> None:
        """Compact the server's store: drop deleted and overwritten data (engine "lsm").

        start, stop: compact only the keys in [start, stop); None for no bound. Without either, all
        keyspaces are compacted.

        A server with the memory engine makes a checkpoint instead. Raises ServerError if
        compactions are paused there, or if another requested compaction is running.
        """
        await self._router.everywhere(calls.compact(start, stop), self._home)

    async def backup(self, name: str) -> Position:
        """Have the server copy its store to the new directory `name` below its backup_dir.

        Returns the position of the copy. Raises ServerError if backups are turned off on the
        server.
        """
        single_answer(await self._router.everywhere(calls.ping(), self._home))
        return await self._send(calls.backup(name))

    async def verify(self) -> Report:
        """Have the server read and check every byte of its files; return the report."""
        single_answer(await self._router.everywhere(calls.ping(), self._home))
        return await self._send(calls.verify())

    async def sync(self) -> None:
        """Make all writes so far durable, whatever the server's durability setting."""
        await self._router.everywhere(calls.sync(), self._home)

    async def stats(self) -> dict[str, Any]:
        """Return statistics of the server's store, as nested dicts; the names include units."""
        return single_answer(await self._router.everywhere(calls.stats(), self._home))

    async def close(self) -> None:
        """Close the connections; idempotent."""
        leases.forget(self, lambda db: db._router)
        await self._router.close()

    @classmethod
    def __subclasshook__(cls, other: type) -> Any:
        """A handle on a shared directory has all these methods, so it counts as one of these."""
        is_shared = cls is AsyncRemoteDB and getattr(other, "_is_remote_too", False)
        return True if is_shared and hasattr(other, "__aiter__") else NotImplemented

    async def __aenter__(self) -> Self:
        self._home.check()
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<marram.AsyncRemoteDB {self._home.target}{' closed' if self._home.closed else ''}>"

    def __reduce__(self) -> Any:
        raise Error("an AsyncRemoteDB belongs to its event loop; pass the URL and connect again")

    # -- calls -------------------------------------------------------------------------------------

    def _send(self, call: Call[T]) -> Coroutine[Any, Any, T]:
        """Run one call (calls.py) at the leader of the shard that owns its key."""
        return self._router.run(call, self._home)

    def _send_again(self, call: Call[T], error: Error) -> Coroutine[Any, Any, T]:
        """Continue _send() after a first attempt that raised ConnectionLost or Redirected."""
        return self._router.retry(call, self._home, error)

    async def _send_each(
        self, keys: Sequence[bytes], command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        """Run one command for each key, and return the replies; see Router.each()."""
        return await self._router.each(keys, self._home, command)

    async def _send_by_shard(
        self, keys: Sequence[bytes], call_of: Callable[[list[int]], Call[None]]
    ) -> None:
        """Run one call for each shard. call_of: makes it from the indexes of the shard's keys."""

        async def run(part: list[int]) -> None:
            await self._send(call_of(part))

        await self._router.by_shard(keys, self._home, run)

    def _shard_of(self, key: bytes) -> object:
        """Return a hashable that is the same for all keys of a shard, as far as is known now."""
        return self._router.shards.route_of(key)

    async def _send_everywhere(self, call: Call[T]) -> list[T]:
        """Run a call at every shard, and return their values."""
        return await self._router.everywhere(call, self._home)

    async def _send_read(self, call: Call[T], at_least: Position | None) -> T:
        """Run a read once the server has reached `at_least`, if that is given. Raises Behind."""
        if at_least is None:
            return await self._send(call)
        self._router.shards.check_position(at_least)
        with suppress(Behind):  # wait only 1 ms on the connection that other tasks share
            return await self._send(reached(call, at_least, 1))
        return await self._home.run_alone(reached(call, at_least, wait_ms_of(self.timeout_s)))

    def _chunks(self, wanted: ScanArguments, at_least: Position | None) -> ScannedChunks:
        return ScannedChunks(Slices(*wanted), partial(self._open_snapshots, at_least))

    async def _open_snapshots(self, at_least: Position | None) -> list[SnapshotConnection]:
        """Open a snapshot of each shard. Raises Behind."""
        if at_least is not None:
            await self._send_read(calls.ping(), at_least)
        return await self._router.ask_all_shards(self._home, snapshot_of)
