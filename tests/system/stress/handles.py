"""The operations on a handle of marram's, blocking or asynchronous, and reading all that it has."""

from __future__ import annotations

import threading
import time
from collections.abc import Awaitable, Iterator
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any

import marram
from marram.foundation.coding.entry import Entry as Stored
from marram.foundation.coding.live import TYPE_NUMBERS, decoded
from tests.beside import beside
from tests.system.stress.operations import TIMED_FIELD, Entry, State

LONG_TTL_S = 86_400
_VIEWS = {"hash": "hash", "list": "list", "set": "set", "zset": "sorted_set"}


def content(db: Any, prefix: bytes, has_collections: bool = True, is_etcd: bool = False) -> State:
    """All keys with the prefix."""
    longest_s = LONG_TTL_S + (LONG_TTL_S / 1000 + 2 if is_etcd else 60)  # see docs/etcd.md
    found = {key: Entry("string", value) for key, value in db.scan(prefix)}
    for kind in (*_VIEWS, "stream") if has_collections else ():
        for key in db.keys_of(kind, prefix):
            value = getattr(db, _VIEWS[kind])(key).copy() if kind in _VIEWS else _stream(db, key)
            is_timed = kind == "hash" and TIMED_FIELD in value and db.hash(key).ttl(TIMED_FIELD)
            found[key] = Entry(kind, value, False, bool(is_timed))
    # The many keys of put_many() never get a time to live, and would cost a call each.
    for key in [key for key in found if not key.startswith(prefix + b"m")]:
        if (ttl := db.ttl(key)) is not None:
            assert LONG_TTL_S / 2 < ttl < longest_s, f"{key!r} expires in {ttl} s"
            found[key] = found[key]._replace(expires=True)
    assert db.count(prefix) == len(found), f"count() is {db.count(prefix)}, not {len(found)}"
    return found


def _stream(db: Any, key: bytes) -> list[tuple[int, bytes]]:
    """A handle has no view of a stream, but a feed's first copy has its bytes."""
    watch = db.watch(key, snapshot=True)
    event = next(event for event in watch if event.kind == "put" and event.key == key)
    watch.close()
    type_ = TYPE_NUMBERS["stream"]
    stream = decoded(Stored(event.value, 0, type_), type_, 0)
    ids = stream.ids(bytes(16), b"\xff" * 16)
    return [(int.from_bytes(id_[:8]), stream.get(id_)[1]) for id_ in ids]


class Handle:
    """The operations of one writer on the handle `db`; see operations.py."""

    def __init__(self, db: Any) -> None:
        self._db = db
        self._held: tuple[Any, list[tuple[bytes, bytes]]] | None = None
        self._holding = ExitStack()
        self.get, self.get_many, self.put_many = db.get, db.get_many, db.put_many
        self.compare_and_set, self.increment = db.compare_and_set, db.increment
        self.persist, self.content = db.persist, partial(content, db)

    def close(self) -> None:
        self._held = None
        with suppress(marram.ConnectionLost, marram.Closed):
            self._holding.close()

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        self._db.put(key, value, LONG_TTL_S if expires else None)

    def delete(self, key: bytes) -> None:
        self._db.delete(key)

    def pop(self, key: bytes) -> bytes | None:
        return self._db.pop(key, None)

    def batch(self, writes: dict[bytes, bytes | None]) -> None:
        with self._db.batch() as batch:
            _write(batch, writes)

    def delete_range(self, start: bytes, stop: bytes) -> None:
        with self._db.batch() as batch:
            batch.delete_range(start, stop)

    def transaction(
        self, key: bytes, writes: Any, start: bytes, stop: bytes, **how: bool
    ) -> tuple[Any, ...]:
        with self._db.transaction(**how) as transaction:
            value = transaction.get(key)
            _write(transaction, writes)
            return value, list(transaction.scan(_tag(start), start, stop, limit=20))

    def exclusive(self, *arguments: Any) -> tuple[Any, ...]:
        return self.transaction(*arguments, exclusive=True)

    def conflict(self, key: bytes, value: bytes, writes: Any) -> bool:
        """Whether the commit was refused. The put in between is the one write."""
        has_put = False
        try:
            with self._db.transaction() as transaction:
                transaction.get(key)
                _write(transaction, writes)
                beside(self._db.put, key, value)
                has_put = True
        except marram.Error as error:
            if not has_put:
                raise
            if not isinstance(error, marram.Conflict):
                raise marram.OutcomeUnknown("the put has succeeded") from error
            return True
        return False

    def abandon(self, is_batch: bool, writes: Any) -> None:
        begin = self._db.batch if is_batch else self._db.transaction
        with suppress(ZeroDivisionError), begin() as unfinished:
            _write(unfinished, writes)
            raise ZeroDivisionError

    def commit_if(self, key: bytes, expected: bytes | None, writes: Any) -> bool:
        return bool(self._db.commit_if({key: expected}, writes))

    def scan(self, start: bytes, stop: bytes, reverse: bool, limit: int) -> list[Any]:
        return list(self._db.scan(b"", start, stop, reverse, limit))

    def count(self, start: bytes, stop: bytes) -> int:
        return self._db.count(b"", start, stop)

    def hold(self, prefix: bytes) -> list[Any]:
        try:
            if self._held is not None:
                snapshot, rows = self._held
                assert list(snapshot.scan(prefix)) == rows, "a snapshot has changed"
        finally:
            self.close()
        snapshot = self._holding.enter_context(self._db.snapshot())
        self._held = snapshot, list(snapshot.scan(prefix))
        return self._held[1]

    def expire(self, key: bytes) -> bool:
        return self._db.expire(key, LONG_TTL_S)

    def brief(self, key: bytes, value: bytes) -> None:
        self._db.put(key, value, 0.002)
        try:
            while self._db.get(key) is not None:
                time.sleep(0.001)
        except marram.Error as error:
            raise marram.OutcomeUnknown("the put has succeeded") from error

    def read(self, key: bytes, kind: str) -> Any:
        return getattr(self._db, _VIEWS[kind])(key).copy() or None

    def hash_update(self, key: bytes, items: dict[bytes, bytes]) -> None:
        self._db.hash(key).update(items)

    def hash_delete(self, key: bytes, names: list[bytes]) -> int:
        return self._db.hash(key).delete_many(names)

    def hash_expire(self, key: bytes) -> bool:
        return self._db.hash(key).expire(TIMED_FIELD, LONG_TTL_S)

    def list_extend(self, key: bytes, values: list[bytes], at_head: bool) -> None:
        view = self._db.list(key)
        (view.extendleft if at_head else view.extend)(values)

    def list_pop(self, key: bytes, at_head: bool) -> bytes | None:
        view = self._db.list(key)
        return view.popleft(None) if at_head else view.pop(default=None)

    def list_trim(self, key: bytes, start: int, stop: int) -> None:
        self._db.list(key).trim(start, stop)

    def set_update(self, key: bytes, names: list[bytes]) -> int:
        return self._db.set(key).update(names)

    def set_delete(self, key: bytes, names: list[bytes]) -> int:
        return self._db.set(key).difference_update(names)

    def zset_update(self, key: bytes, scores: dict[bytes, float]) -> None:
        self._db.sorted_set(key).update(scores)

    def zset_pop(self, key: bytes) -> bytes | None:
        return self._db.sorted_set(key).popmin((None, 0))[0]

    def fill(self, keys: list[bytes], value: bytes) -> bool:
        for key in keys[:20]:
            self._db.put(key, value, LONG_TTL_S)
        self._db.put_many(dict.fromkeys(keys[20:], value), ttl=LONG_TTL_S)
        return set(self._db.get_many(keys)) <= {value, None}

    def jobs(self, name: str, count: int, size: int) -> bool:
        queue, put, taken = self._db.queue(name, "bytes", lease=3600), [], []
        with suppress(marram.StoreFull):
            for number in range(count):
                value = b"%*d" % (size, number)
                if number % 3 == 2:
                    queue.put_many([value], ahead=number)
                else:
                    queue.put(value, unique=str(number) if number % 3 else None)
                put.append(value)
        if queue.counts() != (len(put), 0, 0, 0):
            return False
        while job := queue.take(timeout=0):
            if job.attempt == 1 and int(job.value) % 4 == 1:
                job.release()
            elif job.attempt == 1 and int(job.value) % 4 == 3:
                job.retry(delay=0, reason="once more")
            else:
                taken.append(job.value)
                job.done()
        return sorted(taken) == sorted(put)

    def lock(self, name: str) -> bool:
        with self._db.lock(name, ttl=3600):
            return not self._db.lock(name).acquire(timeout=0)


def _tag(key: bytes) -> bytes:
    """A writer's prefix, which tells a cluster the shard of a range."""
    return key[: key.index(b"}") + 1]


def _write(target: Any, writes: dict[bytes, bytes | None]) -> None:
    for key, value in writes.items():
        if value is None:
            target.delete(key)
        else:
            target.put(key, value)


class Awaited:
    """Makes an asynchronous object, and those that it returns, look blocking to other threads.

    All calls run on one event loop, so those of several writers are concurrent tasks.
    """

    def __init__(self, target: Any, loop: Any = None) -> None:
        import asyncio  # here, because it would double the start of every other program

        if loop is None:
            loop = asyncio.new_event_loop()
            threading.Thread(target=loop.run_forever, daemon=True).start()
        self._target, self._loop = target, loop

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._target, name)
        return partial(self._call, found) if callable(found) else found

    def __enter__(self) -> Any:
        return self._call(self._target.__aenter__)

    def __exit__(self, *error: object) -> Any:
        return self._call(self._target.__aexit__, *error)

    def __iter__(self) -> Iterator[Any]:
        iterator = self._call(aiter, self._target)._target
        while (item := self._call(anext, iterator, None)) is not None:
            yield item

    def _call(self, function: Any, *arguments: Any, **named: Any) -> Any:
        import asyncio

        async def call() -> Any:
            result = function(*arguments, **named)
            return await result if isinstance(result, Awaitable) else result

        result = asyncio.run_coroutine_threadsafe(call(), self._loop).result()
        is_data = isinstance(
            result, (bytes, str, int, float, tuple, list, dict, set, marram.Outcome)
        )
        return result if is_data or result is None else Awaited(result, self._loop)
