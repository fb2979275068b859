"""The API over a foreign engine: each method, written once. client/sync.py has them for threads.

Owns what a method comes to in reads and commits of the engine; not how the engine does them.

R1  a write is sent once. If nobody knows whether it happened it is OutcomeUnknown, never a retry.
R2  a method that reads and then writes commits only if the key is as it was read, or starts again.
R3  a call that is cancelled may have happened; other tasks' calls are not affected.

Threading: on any loop; the blocking face from any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import wraps
from importlib import import_module
from typing import Any, NoReturn, Self, TypeVar, overload

from marram.api.client.ack_levels import Acks, checked_acks
from marram.api.client.calls import (
    MISSING,
    Call,
    Pair,
    Slices,
    checked_key,
    checked_value,
)
from marram.api.client.foreign import ENGINES
from marram.api.client.foreign.engine import Commit, Engine, Row
from marram.api.client.foreign.keys import Changes, Keys, Pages, View, value_of
from marram.api.client.foreign.url import ForeignTarget, parse_foreign_url
from marram.api.client.foreign.views import (
    AsyncForeignBatch,
    AsyncForeignSnapshot,
    AsyncForeignTransaction,
)
from marram.api.client.foreign.watch import AsyncForeignSource
from marram.api.client.key_methods import AsyncKeyMethods
from marram.api.handles.aio_elements import AsyncElements
from marram.api.handles.aio_views import AsyncBatch, AsyncScans, AsyncSnapshot, AsyncTransaction
from marram.api.handles.opening import Opening, Wanted
from marram.api.handles.watch import place_of
from marram.api.recipes.counting import added
from marram.api.recipes.methods import AsyncRecipes
from marram.errors import Behind, Conflict, Error, InvalidArgument, NotFound, Unsupported
from marram.foundation.arguments import check_keyspace, check_seconds, to_bytes
from marram.foundation.coding.position import Position

T = TypeVar("T")
K = TypeVar("K", bound=AsyncKeyMethods)


def engine_at(target: ForeignTarget, timeout_s: float | None) -> Engine:
    """The engine that a URL names. Raises InvalidArgument, Unsupported: a package is missing."""
    if timeout_s is not None and not timeout_s > 0:
        raise InvalidArgument(f"timeout_s must be positive, not {timeout_s!r}")
    known = ENGINES[target.scheme]
    try:
        module = import_module(known.module)
    except ModuleNotFoundError as error:
        raise Unsupported(
            f'{target.scheme}:// needs {error.name}: pip install "marram[{known.extra}]"'
        ) from error
    engine: Engine = getattr(module, known.name)(target, timeout_s)
    return engine


def opened(url: str, timeout_s: float | None) -> AsyncForeignDB:
    """A handle that connects when it is used. Raises as engine_at()."""
    target = parse_foreign_url(url)
    return AsyncForeignDB(target, engine_at(target, timeout_s), timeout_s)


def connect_async(url: str, *, timeout_s: float | None = 10.0) -> Opening[AsyncForeignDB]:
    """marram.connect_async() of such a URL."""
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
    """The keys below a prefix of a foreign engine, on an event loop."""

    __slots__ = ("_keys", "target", "timeout_s")

    def __init__(self, target: ForeignTarget, engine: Engine, timeout_s: float | None) -> None:
        """Use marram.connect_async()."""
        self.target: ForeignTarget = target
        self.timeout_s: float | None = timeout_s
        self._keys = Keys(engine, target.prefix)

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

        at_least: of a state that holds this position, as every read does. Raises Behind: it is
        none of this engine's.
        """
        (value,) = await self.get_many([key], at_least=at_least)
        return default if value is None else value

    async def put(
        self, key: bytes, value: bytes, ttl: float | None = None, *, acks: int | Acks = 0
    ) -> None:
        """Set `key` to `value`; ttl: seconds until it stops existing, or None for never.

        Raises InvalidType, InvalidArgument, StoreFull (nothing changed), OutcomeUnknown (R1).
        """
        self._check_acks(acks)
        await self._keys.commit(Changes().put(key, value, ttl))

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        """Remove `key`; returns whether it was there."""
        self._check_acks(acks)
        return (await self._keys.commit(Changes().delete(key))).removed > 0

    async def contains(self, key: bytes) -> bool:
        """Whether `key` is there."""
        return await self.get(key) is not None

    async def compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, *, acks: int | Acks = 0
    ) -> bool:
        """Set `key` to `new` if it holds `expected` (None: is missing); whether it did."""
        self._check_acks(acks)
        if expected is not None:
            expected = to_bytes(expected, "expected value")
        changes = Changes()
        if new is not None:
            changes.put(key, new)
        else:
            changes.delete(key)
        _, done = await self._modify(
            key, lambda row: changes if value_of(row) == expected else None
        )
        return done

    async def increment(self, key: bytes, by: int = 1, *, create: bool = True) -> int:
        """Add to the integer that `key` holds as text, 0 if it is missing; atomic. The sum.

        create: False to raise NotFound if the key is missing.
        """
        key, keys = checked_key(key), self._keys
        while True:
            (row,) = (await keys.read([key])).rows
            if row is None and not create:
                raise NotFound(repr(key))
            count = added(value_of(row), by)
            puts = [(keys.prefix + key, b"%d" % count, 0 if row is None else row.lease)]
            then = {keys.prefix + key: 0 if row is None else row.changed}
            with suppress(Conflict):
                await keys.engine.commit(Commit(puts=puts, unchanged=then))
                return count

    async def ttl(self, key: bytes) -> float | None:
        """Seconds until `key` stops existing, or None. Raises NotFound."""
        self._keys.need("ttl")
        (row,) = (await self._keys.read([checked_key(key)])).rows
        if row is not None and not row.lease:
            return None
        left_s = None if row is None else await self._keys.engine.left_s(row.lease)
        if left_s is None:
            raise NotFound(repr(key))
        return left_s

    async def expire(self, key: bytes, seconds: float) -> bool:
        """Let `key` stop existing in `seconds`; returns whether it was there."""
        check_seconds(seconds, "seconds")
        _, done = await self._modify(
            key, lambda row: None if row is None else Changes().put(key, row.value, seconds)
        )
        return done

    async def persist(self, key: bytes) -> bool:
        """Drop the deadline of `key`; returns whether it had one."""
        _, done = await self._modify(
            key, lambda row: Changes().put(key, row.value) if row and row.lease else None
        )
        return done

    async def pop(self, key: bytes, default: Any = MISSING) -> Any:
        """Remove `key` and return its value, atomically; `default`, or NotFound, where missing."""
        row, _ = await self._modify(key, lambda row: None if row is None else Changes().delete(key))
        if row is not None:
            return row.value
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    async def popitem(self) -> Pair:
        """Remove and return the first pair in key order. Raises NotFound where there is none."""
        while True:
            async for key, _ in self.scan(limit=1):
                value = await self.pop(key, None)
                if value is not None:
                    return key, value
                break
            else:
                raise NotFound("there is no key")

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """The value of `key`, which is set to `default` first where it is missing; atomic."""
        default = checked_value(default)
        row, _ = await self._modify(
            key, lambda row: Changes().put(key, default) if row is None else None
        )
        return default if row is None else row.value

    # -- many ------------------------------------------------------------------------------------

    async def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[Pair],
        ttl: float | None = None,
        *,
        acks: int | Acks = 0,
    ) -> None:
        """Set many keys in one atomic batch, which the engine may find too large."""
        async with self.batch(acks=acks) as batch:
            for key, value in items.items() if isinstance(items, Mapping) else items:
                batch.put(key, value, ttl)

    async def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """The values of `keys`, in their order, None for missing ones; all of one moment."""
        found = await self._keys.read([to_bytes(key, "key") for key in keys])
        _check_reached(found.at, at_least)
        return [value_of(row) for row in found.rows]

    async def count(self) -> int:
        """How many keys there are."""
        return (await self._keys.count()).keys

    async def clear(self) -> None:
        """Remove every key below the prefix, in one step."""
        await self._keys.commit(Changes().delete_range(b"", None))

    def batch(self, *, acks: int | Acks = 0) -> AsyncBatch:
        """`async with db.batch() as b`: its puts and deletes become one atomic batch."""
        self._check_acks(acks)
        return AsyncForeignBatch(self._keys)

    def snapshot(self, *, at_least: Position | None = None) -> Opening[AsyncSnapshot]:
        """`async with db.snapshot() as s`: a read view of the state now."""

        async def opened() -> AsyncSnapshot:
            position = await self._keys.position()
            _check_reached(position, at_least)
            return AsyncForeignSnapshot(self._keys, position)

        return Opening(opened)

    def transaction(self, *, acks: int | Acks = 0) -> Opening[AsyncTransaction]:
        """`async with db.transaction() as t`; raises Conflict at its end where it lost a race."""
        self._check_acks(acks)

        async def opened() -> AsyncTransaction:
            return AsyncForeignTransaction(self._keys, await self._keys.position())

        return Opening(opened)

    def source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncForeignSource:
        """What a watch() reads."""
        self._keys.need("watch")
        prefix = to_bytes(prefix, "prefix")
        return AsyncForeignSource(
            self._keys, prefix, place_of(after), copies=copies, timeout_s=self.timeout_s
        )

    # -- the engine ------------------------------------------------------------------------------

    async def position(self) -> Position:
        """The newest committed position: (which store, sequence)."""
        return await self._keys.position()

    async def ping(self) -> None:
        """Return when the engine has answered. Raises ConnectionLost."""
        await self._keys.position()

    async def sync(self) -> None:
        """Return when the engine has answered: what it acknowledged is durable."""
        await self._keys.position()

    async def stats(self) -> dict[str, Any]:
        """Figures about the engine, nested, with units in the names."""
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
        self._keys.engine.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        await self.close()

    def __repr__(self) -> str:
        return f"<marram.AsyncForeignDB {self.target}>"

    def __reduce__(self) -> Any:
        raise Error("an AsyncForeignDB belongs to its process; pass the URL and connect anew")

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

    async def call(self, call: Call[T]) -> NoReturn:
        """Raises Unsupported."""
        self._refuse("call")

    def _runs(self, key: bytes) -> NoReturn:
        self._refuse("collections")

    def _refuse(self, name: str) -> NoReturn:
        self._keys.need(name)
        raise Unsupported(f"{self._keys.engine.name} has no {name}")

    # -- private ---------------------------------------------------------------------------------

    def _check_acks(self, acks: int | Acks) -> None:
        if acks and checked_acks(acks).replicas:
            self._refuse("acks")

    def _chunks(self, wanted: Wanted, at_least: Position | None) -> _Reached:
        return _Reached(Pages(self._keys, Slices(*wanted), view := View()), view, at_least)

    async def _modify(
        self, key: bytes, change: Callable[[Row | None], Changes | None]
    ) -> tuple[Row | None, bool]:
        """Read, decide and write as one step (R2): what was read, and whether anything was done.

        change: returns None to leave things as they are.
        """
        key = checked_key(key)
        while True:
            (row,) = (await self._keys.read([key])).rows
            changes = change(row)
            if changes is None:
                return row, False
            try:
                await self._keys.commit(changes, {key: 0 if row is None else row.changed})
            except Conflict:
                continue
            return row, True


class _Reached:
    """Pages, if they are of a state that holds a position. Raises Behind."""

    __slots__ = ("_at_least", "_pages", "_view")

    def __init__(self, pages: Pages, view: View, at_least: Position | None) -> None:
        self._pages = pages
        self._view = view
        self._at_least = at_least

    async def fetch(self) -> list[Pair] | None:
        """The next chunk; None at the end."""
        rows = await self._pages.fetch()
        if self._view.position is not None:
            _check_reached(self._view.position, self._at_least)
        return rows


def _check_reached(position: Position, at_least: Position | None) -> None:
    """Every read holds what was acknowledged before it: so this fails for foreign positions."""
    if at_least is not None and (position[0] != at_least[0] or position < at_least):
        raise Behind(f"the newest position is {position}, and {at_least[0]}-{at_least[1]} is not")
