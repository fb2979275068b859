"""AsyncForeignDB: marram's API in terms of the reads and commits of a foreign engine.

RemoteDB (client/sync.py) wraps this class for threads.

* A write that may have arrived is not sent again; it raises OutcomeUnknown (rule write-sent-once).
* A method that reads and then writes commits only if the key is unchanged, and otherwise starts
  again.
* A cancelled call may still take effect; it does not affect the calls of other tasks.

Not here: how the engine reads and commits (engine.py).
Threading: on any event loop; through RemoteDB from any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import wraps
from importlib import import_module
from typing import Any, NoReturn, Self, TypeVar, overload

from marram.api.client.ack_levels import Acks, checked_acks
from marram.api.client.calls import (
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    Call,
    Pair,
    Slices,
    checked_key,
    checked_value,
    pairs_of,
)
from marram.api.client.key_methods import AsyncKeyMethods
from marram.api.client.schemes import is_postgres
from marram.api.handles.aio_elements import AsyncElements
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.awaitables import Chunks, Opening, ScanArguments
from marram.api.handles.conditional import Outcome, checked_steps, checked_values
from marram.api.handles.counting import added
from marram.api.handles.loading import Portion
from marram.api.handles.watch import parse_after
from marram.api.recipes import leases
from marram.api.recipes.jobs import JobSteps
from marram.api.recipes.methods import AsyncRecipes
from marram.errors import Behind, Conflict, Error, NotFound, Unsupported
from marram.foreign import ENGINES
from marram.foreign.engine import Commit, Engine, Row
from marram.foreign.keys import Changes, Keys, OnePage, Pages, View, has_room, value_of
from marram.foreign.postgres_url import parse_postgres_url
from marram.foreign.url import ForeignTarget, parse_foreign_url
from marram.foreign.views import (
    AsyncForeignBatch,
    AsyncForeignSnapshot,
    AsyncForeignTransaction,
)
from marram.foreign.watch import AsyncForeignSource
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    MISSING,
    NOT_GIVEN,
    Duration,
    check_keyspace,
    check_seconds,
    expiry_ms,
    scan_bounds,
    to_bytes,
)
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.position import Position
from marram.foundation.env.installation import install_command
from marram.storage.store.counting import type_number

T = TypeVar("T")
K = TypeVar("K", bound=AsyncKeyMethods)


def engine_at(target: ForeignTarget, timeout_s: float | None) -> Engine:
    """Create the engine for a target.

    Raises InvalidArgument, or Unsupported if a package is missing.
    """
    known = ENGINES[target.scheme]
    try:
        module = import_module(known.module)
    except ModuleNotFoundError as error:
        raise Unsupported(
            f"{target.scheme}:// needs {error.name}: {install_command(known.extra)}"
        ) from error
    engine: Engine = getattr(module, known.name)(target, timeout_s)
    return engine


def opened(url: str, timeout_s: float | None, max_connections: int = 16) -> AsyncForeignDB:
    """Return a handle that connects on first use. Raises as engine_at()."""
    parsed = parse_postgres_url(url) if is_postgres(url) else parse_foreign_url(url)
    target = replace(parsed, max_connections=max_connections)
    return AsyncForeignDB(target, engine_at(target, timeout_s), timeout_s)


def connect_async(url: str, *, timeout_s: float | None = 10.0) -> Opening[AsyncForeignDB]:
    """marram.connect_async() for the URL of a foreign engine."""
    db = opened(url, timeout_s)

    async def connected() -> AsyncForeignDB:
        try:
            await db.ping()
        except BaseException:
            await db.close()
            raise
        return db

    return Opening(connected)


def refuses_other_key_methods(cls: type[K]) -> type[K]:
    """Make each key method that a class does not implement itself raise Unsupported, by name.

    The inherited methods send marram's own commands, which a foreign engine does not understand.
    """

    def refusing(name: str, method: Any) -> Any:
        @wraps(method)
        async def refuse(self: AsyncForeignDB, *args: Any, **kwargs: Any) -> NoReturn:
            self._refuse(name)

        return refuse

    for name, method in vars(AsyncKeyMethods).items():
        if not name.startswith("_") and getattr(cls, name) is method:
            setattr(cls, name, refusing(name, method))
    return cls


@refuses_other_key_methods
class AsyncForeignDB(AsyncKeyMethods, AsyncElements, AsyncScans, AsyncRecipes[AsyncTransaction]):
    """A handle on the keys below a prefix of a foreign engine, for asyncio."""

    __slots__ = ("_keys", "target", "timeout_s")

    def __init__(self, target: ForeignTarget, engine: Engine, timeout_s: float | None) -> None:
        """Use marram.connect_async()."""
        self.target: ForeignTarget = target
        self.timeout_s: float | None = timeout_s
        self._keys = Keys(engine, target.prefix)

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

        at_least: every read sees the newest state, so this only raises Behind if the position is
        not one of this engine's, or was lost in a failover.
        """
        key = to_bytes(key, "key")
        if at_least is None:
            row = await self._keys.row(key)
        else:
            position, (row,) = await self._keys.read([key])
            await _check_reached(self._keys, position, at_least)
        return default if row is None else row.value

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        """Set `key` to `value`. ttl: the time to live in seconds; None for no expiry.

        keep_ttl: keep the time to live that the key has; a missing key gets none.

        Raises InvalidType, InvalidArgument or StoreFull if nothing has changed, and OutcomeUnknown
        if the write may have happened.
        """
        self._check_acks(acks)
        keys = self._keys
        if not keep_ttl:
            key, value = keys.prefix + checked_key(key), checked_value(value)
            lease = 0 if ttl is None else await keys.lease(check_seconds(ttl, "ttl"))
            await keys.engine.put([(key, value, lease)])
            return
        changes = Changes().put(key, value, ttl, keep_ttl=True)
        while True:
            with suppress(Conflict):  # the key has changed since its ttl was read
                await keys.commit(changes)
                return

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Delete `key`; return whether it existed."""
        self._check_acks(acks)
        return await self._keys.commit(Changes().delete(key)) > 0

    async def contains(self, key: bytes) -> bool:
        """Return whether `key` exists."""
        return await self.get(key) is not None

    async def compare_and_set(
        self,
        key: bytes,
        expected: bytes | None,
        new: bytes | None,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing. new: None deletes the key.
        """
        self._check_acks(acks)
        if expected is not None:
            expected = to_bytes(expected, "expected value")
        changes = Changes()
        if new is not None:
            changes.put(key, new, ttl, keep_ttl=keep_ttl)
        else:
            changes.delete(key)
        _, done = await self._modify(
            key, lambda row: changes if value_of(row) == expected else None
        )
        return done

    async def increment(
        self, key: bytes, by: int = 1, *, ttl: Duration | None = None, create: bool = True
    ) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        A missing key counts as 0, or raises NotFound with create=False. ttl: as DB.increment().
        """
        key, keys = checked_key(key), self._keys
        if ttl is not None:
            check_seconds(ttl, "ttl")
        while True:
            at, (row,) = await keys.read([key])
            if row is None and not create:
                raise NotFound(repr(key))
            count = added(value_of(row), by)
            with suppress(Conflict):
                if row is None:
                    await keys.commit(Changes().put(key, b"%d" % count, ttl), {key: 0})
                else:  # the row has its lease, so Keys.commit() need not read it again
                    whole = keys.prefix + key
                    puts = [(whole, b"%d" % count, row.lease)]
                    await keys.engine.commit(
                        Commit(puts, unchanged={whole: row.changed}, seen=[at])
                    )
                return count

    async def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it never does. Raises NotFound."""
        self._keys.need("ttl")
        row = await self._keys.row(checked_key(key))
        if row is not None and not row.lease:
            return None
        left_s = None if row is None else await self._keys.engine.left_s(row.lease)
        if left_s is None:
            raise NotFound(repr(key))
        return left_s

    async def expire(
        self, key: bytes, seconds: Duration = NOT_GIVEN, *, ttl: Duration = NOT_GIVEN
    ) -> bool:
        """Make `key` expire in `ttl` seconds, or now for 0; return whether the key exists.

        seconds: another name of `ttl`.
        """
        left_s = expiry_ms(ttl, seconds) / 1000
        if not left_s:
            return await self.delete(key)
        _, done = await self._modify(
            key, lambda row: None if row is None else Changes().put(key, row.value, left_s)
        )
        return done

    async def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        _, done = await self._modify(
            key, lambda row: Changes().put(key, row.value) if row and row.lease else None
        )
        return done

    async def pop(self, key: bytes, default: Any = MISSING) -> Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        row, _ = await self._modify(key, lambda row: None if row is None else Changes().delete(key))
        if row is not None:
            return row.value
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    async def popitem(self) -> Pair:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if there are no keys.
        """
        while True:
            async for key, _ in self.scan(limit=1):
                value = await self.pop(key, None)
                if value is not None:
                    return key, value
                break
            else:
                raise NotFound("there is no key")

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        default = checked_value(default)
        row, _ = await self._modify(
            key, lambda row: Changes().put(key, default) if row is None else None
        )
        return default if row is None else row.value

    # -- many --------------------------------------------------------------------------------------

    async def commit_if(
        self, expected: Mapping[bytes, bytes | None], writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None, *, timeout: Duration | None = LOCK_WAIT_S,
        acks: int | Acks = 0,
    ) -> Outcome:  # fmt: skip
        """Write one atomic batch if keys have the expected values, as DB.commit_if() does."""
        self._check_acks(acks)
        wanted = checked_values(expected, "expected", MAX_KEY_BYTES, MAX_VALUE_BYTES)
        new = checked_values(writes, "writes", MAX_KEY_BYTES, MAX_VALUE_BYTES)
        steps = checked_steps(add, new, MAX_KEY_BYTES)
        while True:
            with suppress(Conflict):
                async with await self._transaction_with([*wanted, *steps]) as t:
                    present = {key: await t.get(key) for key in wanted}
                    if present != wanted:
                        return Outcome(False, present)
                    sums = {key: added(await t.get(key), by) for key, by in steps.items()}
                    for key, value in new.items():
                        if value is None:
                            t.delete(key)
                        else:
                            t.put(key, value)
                    for key, total in sums.items():
                        t.put(key, b"%d" % total, keep_ttl=True)
                    return Outcome(True, sums)

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: Duration | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch. The engine may refuse it as too large."""
        self._check_acks(acks)
        keys = self._keys
        if pairs := dict(iter(pairs_of(items, ttl))):
            lease = 0 if ttl is None else await keys.lease(check_seconds(ttl, "ttl"))
            await keys.engine.put([(keys.prefix + key, pairs[key], lease) for key in pairs])

    async def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists.

        It is not atomic: if this raises, some keys may have the new time to live.
        """
        left_s = expiry_ms(ttl, NOT_GIVEN) / 1000
        wanted = [checked_key(key) for key in keys]
        found: list[bool] = []
        at_once = self._keys.engine.limits.checked_keys
        while part := wanted[len(found) : len(found) + at_once]:
            (at, rows), changes, unchanged = await self._keys.read(part), Changes(), {}
            for key, row in zip(part, rows, strict=True):
                if row is not None:
                    unchanged[key] = row.changed
                    changes = changes.put(key, row.value, left_s) if left_s else changes.delete(key)
            with suppress(Conflict):  # then read this part again
                if changes:
                    await self._keys.commit(changes, unchanged, at=at)
                found += [row is not None for row in rows]
        return found

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` at one point in time, in order; None for missing keys."""
        found = await self._keys.read([to_bytes(key, "key") for key in keys])
        await _check_reached(self._keys, found.at, at_least)
        return [value_of(row) for row in found.rows]

    async def count(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None, *,
        type: str | None = None,
    ) -> int:  # fmt: skip
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        within = self._keys.within(*scan_bounds(prefix, start, stop))
        if type_number(type) not in (None, TYPE_STRING) or not has_room(within):
            return 0
        return (await self._keys.engine.count(within)).keys

    async def keys_of(
        self, type: str | None = None, prefix: bytes = b"", start: bytes | None = None,
        stop: bytes | None = None, limit: int | None = None,
    ) -> list[bytes]:  # fmt: skip
        """As DB.keys_of(). A foreign engine has only strings."""
        self._keys.engine.check_open()
        rows = self.scan(prefix, start, stop, limit=limit)
        return [key async for key, _ in rows] if type_number(type) == TYPE_STRING else []

    async def clear(self) -> None:
        """Delete every key below the prefix, atomically."""
        await self._keys.commit(Changes().delete_range(b"", None))

    def batch(self, *, acks: int | Acks = 0) -> AsyncBatch:
        """`async with db.batch() as b`: collect puts and deletes, and commit them atomically."""
        self._check_acks(acks)
        return AsyncForeignBatch(self._keys)

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read-only view of the current state."""

        async def opened() -> AsyncSnapshot:
            position = await self._keys.position()
            await _check_reached(self._keys, position, at_least)
            return AsyncForeignSnapshot(self._keys, position)

        return Opening(opened)

    def transaction(
        self, *, acks: int | Acks = 0, exclusive: bool = False,
        timeout: Duration | None = LOCK_WAIT_S,
    ) -> Opening[AsyncTransaction]:  # fmt: skip
        """`async with db.transaction() as t`: read from a snapshot, and commit at the end.

        The commit raises Conflict if something that the transaction read has changed since.
        """
        self._check_acks(acks)
        if exclusive:
            raise Unsupported(f"{self._keys.engine.name} has no exclusive transactions: use run()")

        async def opened() -> AsyncTransaction:
            return AsyncForeignTransaction(self._keys, await self._keys.position(), {})

        return Opening(opened)

    async def _transaction_with(self, keys: Sequence[bytes]) -> AsyncTransaction:
        """Open a transaction that will get these keys; one read gives them and its position."""
        position, rows = await self._keys.read(keys)
        return AsyncForeignTransaction(self._keys, position, dict(zip(keys, rows, strict=True)))

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncForeignSource:
        """Return the source of events for watch()."""
        self._keys.need("watch")
        prefix = to_bytes(prefix, "prefix")
        return AsyncForeignSource(
            self._keys, prefix, parse_after(after), copies=copies, timeout_s=self.timeout_s
        )

    # -- the engine --------------------------------------------------------------------------------

    async def position(self) -> Position:
        """The newest committed position: (id of the store, sequence)."""
        return await self._keys.position()

    async def ping(self) -> None:
        """Wait for an answer from the engine. Raises ConnectionLost."""
        await self._keys.engine.ping()

    async def sync(self) -> None:
        """Make every acknowledged write durable. Unless the engine is set otherwise, it is so."""
        await self._keys.engine.sync()

    async def stats(self) -> dict[str, Any]:
        """Return statistics of the engine, as nested dicts; the names include units."""
        at, keys = await self._keys.count()
        figures = await self._keys.engine.stats()
        return {
            "engine": self._keys.engine.name,
            "num_keys": keys,
            "position": at._asdict(),
            **figures,
        }

    async def close(self) -> None:
        """Close the connections; idempotent."""
        leases.forget(self, lambda db: db)
        self._keys.engine.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<marram.AsyncForeignDB {self.target}>"

    def __reduce__(self) -> Any:
        raise Error("an AsyncForeignDB belongs to its process; pass the URL and connect again")

    # -- what only marram's own stores and servers have --------------------------------------------

    def keyspace(self, number: int) -> NoReturn:
        """Raises InvalidArgument, Unsupported."""
        check_keyspace(number)
        self._refuse("keyspace")

    async def checkpoint(self) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("checkpoint")

    async def compact(self, start: bytes | None = None, stop: bytes | None = None) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("compact")

    async def backup(self, name: str) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("backup")

    async def verify(self) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("verify")

    async def promote(self) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("promote")

    async def follow(self, host: str, port: int) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("follow")

    async def _send(self, call: Call[T]) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("call")

    def _runs(self, key: bytes) -> NoReturn:
        self._refuse("collections")

    def _refuse(self, name: str) -> NoReturn:
        self._keys.need(name)
        raise Unsupported(f"{self._keys.engine.name} has no {name}")

    # -- private -----------------------------------------------------------------------------------

    @property
    def _foreign_engine(self) -> Engine:
        return self._keys.engine

    @property
    def _job_steps(self) -> JobSteps | None:
        """See job_steps_of(). They take whole keys, so a handle with a prefix has none."""
        return None if self._keys.prefix else self._keys.engine.job_steps

    @property
    def _portion(self) -> Portion:
        return self._keys.engine.limits.portion

    def _check_acks(self, acks: int | Acks) -> None:
        if acks and checked_acks(acks).replicas:
            self._refuse("acks")

    def _chunks(self, wanted: ScanArguments, at_least: Position | None) -> Chunks:
        slices = Slices(*wanted)
        if at_least is None and slices.left == slices.wanted:
            return OnePage(self._keys, slices)
        return _Reached(self._keys, slices, at_least)

    async def _modify(
        self, key: bytes, change: Callable[[Row | None], Changes | None]
    ) -> tuple[Row | None, bool]:
        """Read, decide and write atomically; return the row that was read, and whether it wrote.

        change: returns the changes for a row, or None to write nothing. After a conflict it is
        called again.
        """
        key = checked_key(key)
        while True:
            at, (row,) = await self._keys.read([key])
            changes = change(row)
            if changes is None:
                return row, False
            try:
                await self._keys.commit(changes, {key: 0 if row is None else row.changed}, at=at)
            except Conflict:
                continue
            return row, True


class _Reached:
    """The pages of a scan, checked against `at_least`. Raises Behind."""

    __slots__ = ("_at_least", "_keys", "_pages", "_view")

    def __init__(self, keys: Keys, slices: Slices, at_least: Position | None) -> None:
        self._keys = keys
        self._view = View()
        self._pages = Pages(keys, slices, self._view)
        self._at_least = at_least

    async def fetch(self) -> list[Pair] | None:
        """The next chunk; None at the end."""
        rows = await self._pages.fetch()
        if self._view.position is not None:
            await _check_reached(self._keys, self._view.position, self._at_least)
        return rows


async def _check_reached(keys: Keys, position: Position, at_least: Position | None) -> None:
    """Raise Behind unless `at_least` is `position`, or came before it in this store's history."""
    if at_least is None:
        return
    wanted = Position(*at_least)
    is_of_an_earlier_epoch = wanted.epoch < position.epoch and await keys.engine.has(wanted)
    if wanted.sequence > position.sequence or not (
        wanted.epoch == position.epoch or is_of_an_earlier_epoch
    ):
        raise Behind(f"the newest position is {position}, and {wanted} is not")
