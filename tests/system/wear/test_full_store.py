"""At max_bytes, and while flushes are late, every handle admits, holds and refuses the same."""

from __future__ import annotations

import errno
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.foundation.protocol.replies import OK
from tests.api.client.faces import FACES, Blocking, opened
from tests.server.serving import serving
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.system.wear.measures import on_both_engines, rounds

LIMIT = 20_000
VALUE = bytes(range(256)) * 80

on_all_handles = pytest.mark.parametrize("face", [*FACES, "VisitedSharedDB"])


def recipe(db: Any, kind: str, *args: Any, **options: Any) -> Any:
    """A queue or a typed view whose calls are waited for, whatever the handle."""
    if isinstance(db, Blocking):
        return Blocking(db._loop, getattr(db._thing, kind)(*args, **options))
    return getattr(db, kind)(*args, **options)


def until_full(add: Callable[[int], Any]) -> int:
    """Call add(0), add(1), ... until it is refused; return how many were not."""
    for count in range(LIMIT):
        try:
            add(count)
        except marram.StoreFull:
            return count
    raise AssertionError("the limit does not hold")


def fill_to_the_last_byte(db: Any) -> None:
    db.put(b"rest", b"")
    until_full(lambda size: db.put(b"rest", bytes(size)))


@pytest.mark.slow
@on_both_engines
@on_all_handles
def test_a_queue_that_has_filled_the_store_can_be_emptied(
    tmp_path: Path, engine: str, face: str
) -> None:
    with opened(face, tmp_path, engine=engine, max_bytes=LIMIT, durability="none") as db:
        queue, lock = recipe(db, "queue", "mail"), db.lock("worker")
        lock.acquire()
        db.put(b"rest", b"")
        count = until_full(lambda _: queue.put("x" * 30))
        fill_to_the_last_byte(db)
        lock.renew()
        jobs = [queue.take(timeout=0) for _ in range(count)]
        with pytest.raises(marram.StoreFull):
            queue.put("x")
        for job in jobs:
            job.renew()
            job.retry(0, "a long reason " * 30)
        lock.release()
        for _ in range(count):
            queue.take(timeout=0).done()
        assert count > 20
        assert queue.counts() == (0, 0, 0, 0)
        queue.put("x")


@pytest.mark.slow
@on_both_engines
@on_all_handles
def test_above_its_limit_a_store_takes_pure_deletions_and_refuses_the_rest(
    tmp_path: Path, engine: str, face: str
) -> None:
    with marram.open(tmp_path / "data", engine=engine) as db:
        db.put_many({b"large %d" % number: VALUE for number in range(5)})
        db.put_many({b"%d" % number: b"v" for number in range(9)})
        db.hash(b"hash").update({b"a": b"1", b"b": b"2"})
    with opened(face, tmp_path, max_bytes=LIMIT) as db:
        with pytest.raises(marram.StoreFull), db.transaction() as transaction:
            transaction.put(b"new", b"v")
        with pytest.raises(marram.StoreFull):
            db.commit_if({}, {b"0": None, b"new": bytes(100)})
        with pytest.raises(marram.StoreFull):
            db.hash(b"hash").update({b"c": b"3"})
        with db.batch() as batch:
            batch.delete_range(b"0", b"2")
        with db.transaction() as transaction:
            transaction.delete(b"2")
        assert db.commit_if({b"3": b"v"}, {b"3": None})
        assert db.compare_and_set(b"4", b"v", None)
        assert db.hash(b"hash").pop(b"a") == b"1"
        assert db.expire(b"5", 100)
        assert [db.get(b"%d" % number) for number in range(6)] == [*[None] * 5, b"v"]
        recipe(db, "typed", str, str, prefix="large").clear()


def test_redis_clients_get_oom_above_the_limit_also_for_what_would_not_grow(tmp_path: Path) -> None:
    with serving(tmp_path) as running, running.connect() as client:
        client.ask(b"MSET", b"large", VALUE, b"k", b"long value")
        client.ask(b"CONFIG", b"SET", b"maxmemory", b"1000")
        assert client.ask(b"SET", b"k", b"v").code == "OOM"
        client.ask(b"MULTI")
        assert client.ask(b"SET", b"k", b"v").code == "OOM"
        assert client.ask(b"EXEC").code == "EXECABORT"
        client.ask(b"MULTI")
        client.ask(b"GET", b"k")
        client.ask(b"DEL", b"k")
        assert client.ask(b"EXEC") == [b"long value", 1]
        assert client.ask(b"ACL", b"SETUSER", b"app", b"on", b">secret") == OK


def in_a_transaction(db: marram.DB, key: bytes, exclusive: bool = False) -> None:
    with db.transaction(exclusive=exclusive) as transaction:
        transaction.put(key, VALUE)


WRITES: dict[str, Callable[[marram.DB, bytes], Any]] = {
    "put": lambda db, key: db.put(key, VALUE),
    "keep_ttl": lambda db, key: db.put(key, VALUE, keep_ttl=True),
    "hash": lambda db, key: db.hash(key).update({b"field": VALUE}),
    "one list": lambda db, key: db.list(b"list").append(VALUE),
    "compare_and_set": lambda db, key: db.compare_and_set(key, None, VALUE),
    "commit_if": lambda db, key: db.commit_if({key: None}, {key: VALUE}),
    "transaction": in_a_transaction,
    "exclusive": lambda db, key: in_a_transaction(db, key, exclusive=True),
}
SMALL: dict[str, Any] = {"engine": "lsm", "memtable_bytes": 100_000, "memory_limit": 800_000}


@pytest.mark.parametrize("name", WRITES)
@pytest.mark.parametrize("durability", ["sync", "none"])
def test_every_write_waits_for_a_flush_that_is_late(name: str, durability: str) -> None:
    env = MemoryEnv()  # on which a flush runs only when a writer waits for it
    with marram.open("/data", env=env, durability=durability, **SMALL) as db:
        db.put(b"first", VALUE)
        db.store.engine.begin_generation(db.store.checkpointer.context, 1, db.store.last)
        for number in range(min(rounds(60), 100)):
            WRITES[name](db, b"%d" % number)
            if number == 15:
                assert db.stats()["stalls"]["count"] > 0
                assert db.stats()["checkpoint"]["count"] > 0


@pytest.mark.parametrize("name", WRITES)
def test_after_a_failed_flush_every_write_is_refused_unless_it_frees_room(name: str) -> None:
    inner = MemoryEnv()
    env = FaultyEnv(inner)
    with marram.open("/data", env=env, **SMALL) as db:
        db.put(b"old", b"v")
        db.queue("mail").put("x")
        env.add(Fault("open", "*.sst", error=errno.EMFILE, times=None))

        def write(number: int) -> None:
            WRITES[name](db, b"%d" % number)
            inner.run_background()

        assert until_full(write) * len(VALUE) < SMALL["memory_limit"]
        assert db.delete(b"old")
        db.queue("mail").take(timeout=0).done()
        env.clear()
        inner.advance(100_000)
        WRITES[name](db, b"again")
