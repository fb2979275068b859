"""AsyncForeignDB: marram's API in terms of the reads and commits of a foreign store.

BlockingDB (client/blocking.py) wraps this class for threads.

* A write that may have arrived is not sent again; it raises OutcomeUnknown (rule write-sent-once).
* A method that reads and then writes commits only if the key is unchanged, and otherwise starts
  again.
* A cancelled call may still take effect; it does not affect the calls of other tasks.

Not here: how the driver reads and commits (driver.py).
Threading: on any event loop; through BlockingDB from any thread.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from importlib import import_module
from typing import Any, NoReturn

from marram.api.client.aio_remote import AsyncRemoteDB
from marram.api.client.calls import Slices
from marram.api.client.schemes import is_postgres
from marram.api.handles.acks import Acks, checked_acks
from marram.api.handles.bypasses import OPEN, check_write, note_read
from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.job_steps import JobSteps
from marram.api.handles.loading import Portion
from marram.api.handles.scans import AsyncChunks, AsyncKeys, Fetched, Pair, Scan
from marram.api.handles.writes import KEEP_TTL, Write, checked_key, checked_value, ttl_ms_of
from marram.errors import Behind, Conflict, Error, InvalidArgument, NotFound, Unsupported
from marram.foreign import DRIVERS
from marram.foreign.driver import Driver
from marram.foreign.keys import Keys, OnePage, Pages, ReadAt, has_room, value_of
from marram.foreign.postgres_url import parse_postgres_url
from marram.foreign.readers import ForeignReader, ForeignTransactionReader
from marram.foreign.url import ForeignTarget, parse_foreign_url
from marram.foreign.watch import AsyncForeignSource
from marram.foundation.arguments import Columns, Duration, to_bytes
from marram.foundation.coding.batch import DELETE, PUT
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.installation import install_command
from marram.foundation.env.resource import Resource


def driver_at(target: ForeignTarget, timeout_s: float | None) -> Driver:
    """Create the driver for a target.

    Raises InvalidArgument, or Unsupported if a package is missing.
    """
    known = DRIVERS[target.scheme]
    try:
        module = import_module(known.module)
    except ModuleNotFoundError as error:
        raise Unsupported(
            f"{target.scheme}:// needs {error.name}: {install_command(known.extra)}"
        ) from error
    driver: Driver = getattr(module, known.name)(target, timeout_s)
    return driver


def parse_url(url: str) -> ForeignTarget:
    """Parse the URL of any foreign store. Raises InvalidArgument."""
    return parse_postgres_url(url) if is_postgres(url) else parse_foreign_url(url)


def opened(url: str, timeout_s: float | None, max_connections: int = 16) -> AsyncForeignDB:
    """Return a handle that connects on first use. Raises as driver_at()."""
    target = replace(parse_url(url), max_connections=max_connections)
    return AsyncForeignDB(target, driver_at(target, timeout_s), timeout_s)


class _Connections(Resource):
    """Wraps a driver in the Resource that the handle's close() closes."""

    def __init__(self, driver: Driver) -> None:
        super().__init__(posix_env())
        self._driver = driver

    def _refuse_calls(self) -> None:
        self._driver.close()


class AsyncForeignDB(AsyncRemoteDB):
    """A handle on the keys below a prefix of a foreign store, for asyncio."""

    __slots__ = ("_connections", "_keys", "_target", "_timeout_s")

    def __init__(self, target: ForeignTarget, driver: Driver, timeout_s: float | None) -> None:
        """Use marram.connect_async()."""
        self._target = target
        self._timeout_s = timeout_s
        self._keys = Keys(driver, target.prefix)
        self._connections = _Connections(driver)

    @property
    def target(self) -> ForeignTarget:
        return self._target

    @property
    def timeout_s(self) -> float | None:
        return self._timeout_s

    async def get(
        self, key: bytes, default: Any = None, *, at_least: Position | None = None
    ) -> Any:
        if OPEN:
            note_read(self, key)
        key = to_bytes(key, "key")
        if at_least is None:
            value = value_of(await self._keys.row(key))
        else:
            (value,) = await self._get_many([key], at_least)
        return default if value is None else value

    async def put(
        self,
        key: bytes,
        value: bytes,
        ttl: Duration | None = None,
        *,
        keep_ttl: bool = False,
        acks: int | Acks = 0,
    ) -> None:
        self._ack_level(acks)
        check_write(self)
        key, value, ttl_ms = checked_key(key), checked_value(value), ttl_ms_of(ttl, keep_ttl)
        keys = self._keys
        if ttl_ms != KEEP_TTL:
            await keys.driver.put([(keys.prefix + key, value, ttl_ms and await keys.lease(ttl_ms))])
            return
        while True:
            with suppress(Conflict):  # the key has changed since its ttl was read
                await keys.commit([(PUT, key, value, KEEP_TTL)])
                return

    async def delete(self, key: bytes, *, acks: int | Acks = 0) -> bool:
        self._ack_level(acks)
        check_write(self)
        return await self._keys.commit([(DELETE, checked_key(key), None, 0)]) > 0

    async def ping(self) -> None:
        await self._keys.driver.ping()

    async def sync(self) -> None:
        await self._keys.driver.sync()

    async def stats(self) -> dict[str, Any]:
        at, keys = await self._keys.count()
        return {
            "engine": self._keys.driver.name,
            "num_keys": keys,
            "position": at._asdict(),
            "failed_threads": dict(posix_env().failed_threads),  # such as the renewer of leases
            **await self._keys.driver.stats(),
        }

    def __repr__(self) -> str:
        return f"<marram.AsyncForeignDB {self.target}>"

    def __reduce__(self) -> NoReturn:
        raise Error("an AsyncForeignDB belongs to its process; pass the URL and connect again")

    # -- primitives --------------------------------------------------------------------------------

    def _check_open(self) -> None:
        self._keys.driver.check_open()

    @property
    def _resource(self) -> Resource:
        return self._connections

    async def _position(self) -> Position:
        return Position(*await self._keys.position())

    async def _open_reader(self, at_least: Position | None) -> ForeignReader:
        position = await self._keys.position()
        await _check_reached(self._keys, position, at_least)
        return ForeignReader(self._keys, position, {})

    async def _begin(
        self, acks: Acks | None, lock_s: float | None, reads: Sequence[bytes]
    ) -> ForeignTransactionReader:
        if lock_s is not None:
            raise Unsupported(f"{self._keys.driver.name} has no exclusive transactions: use run()")
        if not reads:
            return ForeignTransactionReader(self._keys, await self._keys.position(), {})
        # One round trip returns both the rows and the transaction's position.
        position, rows = await self._keys.read(reads)
        return ForeignTransactionReader(self._keys, position, dict(zip(reads, rows, strict=True)))

    async def _commit_batch(self, writes: list[Write], acks: Acks | None) -> None:
        await self._keys.commit(writes)

    async def _in_transaction(
        self,
        expected: Values,
        writes: Values,
        add: Mapping[bytes, int],
        ttl_ms: int,
        acks: Acks | None,
    ) -> Outcome:
        if not add and await self._keys.commit_if(expected, writes, ttl_ms):
            return Outcome(True, {})
        return await super()._in_transaction(expected, writes, add, ttl_ms, acks)

    async def _setdefault(self, key: bytes, default: bytes) -> bytes:
        # Read first: the key usually exists, and a read takes no lock.
        row = await self._keys.row(key)
        return await super()._setdefault(key, default) if row is None else row.value

    def _chunks(self, wanted: Scan, at_least: Position | None) -> AsyncChunks:
        slices = Slices(*wanted[:6])
        if at_least is None and slices.left == slices.wanted:
            return Fetched(OnePage(self._keys, slices))
        return Fetched(_Reached(self._keys, slices, at_least, wanted.keys_only))

    def _watch_source(
        self, prefix: bytes, after: str | Position | None, *, copies: bool
    ) -> AsyncForeignSource:
        self._keys.need("watch")
        return AsyncForeignSource(
            self._keys, prefix, after, copies=copies, timeout_s=self._timeout_s
        )

    async def _get_many(self, keys: list[bytes], at_least: Position | None) -> list[bytes | None]:
        if at_least is None:
            return await self._keys.values(keys)
        found = await self._keys.read(keys)
        await _check_reached(self._keys, found.at, at_least)
        return [value_of(row) for row in found.rows]

    async def _put_many(self, pairs: Columns, ttl_ms: int, acks: Acks | None) -> None:
        keys, values = self._keys, dict(iter(pairs))
        lease = ttl_ms and await keys.lease(ttl_ms)
        await keys.driver.put([(keys.prefix + key, values[key], lease) for key in values])

    async def _count(self, start: bytes, stop: bytes | None, type_: str | None) -> int:
        within = self._keys.within(start, stop)
        if type_ not in (None, "string") or not has_room(within):
            return 0
        return (await self._keys.driver.count(within)).keys

    async def _keys_of(
        self, start: bytes, stop: bytes | None, type_: str | None, limit: int | None
    ) -> list[bytes]:
        self._check_open()
        if type_ != "string":  # a foreign store has no collections
            return []
        wanted = Scan(b"", start, stop, False, limit, self._chunk_rows, keys_only=True)
        return [key async for key in AsyncKeys(self._chunks(wanted, None))]

    async def _increment(self, key: bytes, by: int, ttl_ms: int, create: bool) -> int | None:
        if ttl_ms:
            self._keys.need("ttl")
        return await self._keys.driver.increment(self._keys.prefix + key, by, ttl_ms, create)

    async def _ttl(self, key: bytes) -> float | None:
        self._keys.need("ttl")
        row = await self._keys.row(key)
        if row is not None and not row.lease:
            return None
        left_s = None if row is None else await self._keys.driver.left_s(row.lease)
        if left_s is None:
            raise NotFound(repr(key))
        return left_s

    async def _expire_many(self, keys: list[bytes], ttl_ms: int) -> list[bool]:
        found: list[bool] = []
        at_once = self._keys.driver.limits.checked_keys
        while part := keys[len(found) : len(found) + at_once]:
            at, rows = await self._keys.read(part)
            present = {key: row for key, row in zip(part, rows, strict=True) if row is not None}
            writes: list[Write] = [
                (PUT, key, row.value, ttl_ms) if ttl_ms else (DELETE, key, None, 0)
                for key, row in present.items()
            ]
            # After a conflict, `found` has not grown, so the loop reads the same keys again.
            with suppress(Conflict):
                if writes:
                    unchanged = {key: row.changed for key, row in present.items()}
                    await self._keys.commit(writes, unchanged, at=at)
                found += [row is not None for row in rows]
        return found

    async def _renew_leases(self, keys: list[bytes], ttl_ms: int, is_urgent: bool) -> list[bool]:
        self._check_open()
        if not is_urgent or (driver := self._keys.driver.another()) is None:
            return await self._expire_many(keys, ttl_ms)
        with closing(driver):
            return await AsyncForeignDB(self._target, driver, self._timeout_s)._expire_many(
                keys, ttl_ms
            )

    async def _persist(self, key: bytes) -> bool:
        while True:
            at, (row,) = await self._keys.read([key])
            if row is None or not row.lease:
                return False
            with suppress(Conflict):
                await self._keys.commit([(PUT, key, row.value, 0)], {key: row.changed}, at=at)
                return True

    def _collection_key(self, key: bytes) -> NoReturn:
        self._refuse("collections")

    def _ack_level(self, acks: int | Acks) -> None:
        if acks and checked_acks(acks):
            self._refuse("acks")

    def _check_owns_all_keys(self) -> None:
        self._check_open()
        if self._target.scheme == "etcd" and not self._target.prefix:
            raise InvalidArgument(
                "clear() would delete every key of the etcd cluster, also those of other programs, "
                "because the URL has no prefix. Connect with one, as in etcd://host/app, or name "
                "the keys with a batch's delete_range()"
            )

    def _refuse(self, feature: str) -> NoReturn:
        self._keys.need(feature)
        raise Unsupported(f"{self._keys.driver.name} has no {feature}")

    @property
    def _job_steps(self) -> JobSteps | None:
        # The driver's job steps don't add the handle's prefix to their keys.
        return None if self._keys.prefix else self._keys.driver.job_steps

    @property
    def _place(self) -> tuple[str, int]:
        return self._target.place, 0

    async def _settle(self, key: bytes) -> None:
        # This commit waits behind the earlier ones. It then fails, as no key has such a sequence.
        with suppress(Conflict):
            await self._keys.commit([(DELETE, key, None, 0)], unchanged={key: 2**62})

    @property
    def _portion(self) -> Portion:
        return self._keys.driver.limits.portion


class _Reached:
    """The pages of a scan, checked against `at_least`. Raises Behind."""

    __slots__ = ("_at_least", "_keys", "_pages", "_reader")

    def __init__(
        self, keys: Keys, slices: Slices, at_least: Position | None, keys_only: bool
    ) -> None:
        self._keys = keys
        self._reader = ReadAt()
        self._pages = Pages(keys, slices, self._reader, keys_only=keys_only)
        self._at_least = at_least

    async def fetch(self) -> list[Pair] | None:
        """The next chunk; None at the end."""
        rows = await self._pages.fetch()
        if self._reader.position is not None:
            await _check_reached(self._keys, self._reader.position, self._at_least)
        return rows


async def _check_reached(keys: Keys, position: Position, at_least: Position | None) -> None:
    """Raise Behind unless `at_least` is `position`, or came before it in this store's history."""
    if at_least is None:
        return
    wanted = Position(*at_least)
    is_of_an_earlier_epoch = wanted.epoch < position.epoch and await keys.driver.has(wanted)
    if wanted.sequence > position.sequence or not (
        wanted.epoch == position.epoch or is_of_an_earlier_epoch
    ):
        raise Behind(
            f"the store has not reached {wanted}, or has lost it in a failover: its newest "
            f"position is {position}"
        )
