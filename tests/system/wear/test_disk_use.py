"""A store with a limit takes at most three times that on disk, however fast it is written."""

from __future__ import annotations

import random
import socket
from collections.abc import Callable
from pathlib import Path

import pytest

import marram
from marram.diskcache import Cache
from tests.simulated.disk import MemoryEnv
from tests.system.e2e.cluster import until
from tests.system.e2e.process import ServerProcess, command
from tests.system.wear.measures import MB, disk_bytes, on_both_engines, rounds

LIMIT = 20 * MB


def peak_bytes(directory: Path, write: Callable[[bytes, bytes], object], value_bytes: int) -> int:
    """Write new keys and overwrite recent ones; return the most that the directory took."""
    chosen, peak = random.Random(1), 0
    value, fitting = chosen.randbytes(value_bytes), LIMIT // value_bytes
    for number in range(rounds(5) * fitting):
        write(b"%d" % (number - chosen.choice([0, chosen.randrange(fitting)])), value)
        if number % (fitting // 100) == 0:
            peak = max(peak, disk_bytes(directory))
    print(f"peak: {peak / MB:.0f} MB")
    return peak


@on_both_engines
@pytest.mark.parametrize("value_bytes", [3000, 10_000])  # in tables, and in blobs
def test_a_bounded_store_takes_three_times_its_limit_at_most(
    tmp_path: Path, engine: str, value_bytes: int
) -> None:
    options = {"max_bytes": LIMIT, "eviction": "lru", "durability": "interval"}
    with marram.open(tmp_path, engine=engine, **options) as db:
        assert LIMIT < peak_bytes(tmp_path, db.put, value_bytes) <= 3 * LIMIT
        assert len(db) > 0.9 * LIMIT / value_bytes


def test_a_cache_takes_three_times_its_size_limit_at_most(tmp_path: Path) -> None:
    Cache(tmp_path, size_limit=LIMIT).close()
    with Cache(tmp_path) as cache:  # the limit is the stored one
        assert LIMIT < peak_bytes(tmp_path, cache.set, 10_000) <= 3 * LIMIT


@on_both_engines
def test_a_server_follows_config_set_maxmemory(tmp_path: Path, engine: str) -> None:
    arguments = ("--engine", engine, "--replica-log-bytes", "0")
    with ServerProcess(tmp_path, *arguments) as server, server.connect() as connection:

        def call(*words: bytes) -> None:
            connection.sendall(command(*words))
            assert connection.recv(100) == b"+OK\r\n"

        for _ in range(10):
            call(b"SET", b"key", bytes(MB))
        assert disk_bytes(tmp_path) > 10 * MB

        call(b"CONFIG", b"SET", b"maxmemory", b"%d" % LIMIT)

        until(lambda: disk_bytes(tmp_path) < 3 * MB, "a checkpoint")


@on_both_engines
def test_a_limit_that_is_set_and_lifted_later_sizes_the_log(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path, engine=engine, durability="none") as db:
        store, rules = db.store, db.store.room.rules
        db.put(b"key", bytes(LIMIT // 2))
        assert not store.checkpoint_due()

        store.limit(rules._replace(max_bytes=LIMIT))  # as CONFIG SET maxmemory does
        assert store.checkpoint_due()

        store.limit(rules)
        assert not store.checkpoint_due()


@on_both_engines
def test_a_bounded_store_keeps_the_log_that_a_watch_needs(tmp_path: Path, engine: str) -> None:
    with marram.open(tmp_path, engine=engine, max_bytes=LIMIT, durability="none") as db:
        with db.watch() as changes:
            for number in range(300):
                db.put(b"key", b"%100000d" % number)
            db.checkpoint()

            assert db.stats()["checkpoint"]["count"] > 2
            assert [int(next(changes).value) for _ in range(300)] == list(range(300))

        db.checkpoint()
        assert disk_bytes(tmp_path) < LIMIT // 2


def test_a_bounded_shared_store_keeps_the_log_that_a_watch_needs(tmp_path: Path) -> None:
    options = {"shared": True, "max_bytes": LIMIT, "durability": "none"}
    with marram.open(tmp_path, **options) as db, socket.socket(socket.AF_UNIX) as visitor:
        visitor.connect(f"{tmp_path}/owner.sock")
        visitor.sendall(b"PING\r\n")
        assert visitor.recv(100) == b"+PONG\r\n"  # from now on a background owner has the store
        with db.watch() as changes:
            db.put(b"key", b"first")
            assert next(changes).value == b"first"
            for number in range(300):
                db.put(b"key", b"%100000d" % number)
            db.checkpoint()

            assert [int(next(changes).value) for _ in range(300)] == list(range(300))


@pytest.mark.parametrize("log_bytes, throttle", [(64 * MB, 1.0), (0, 0.0)])
def test_writers_wait_for_a_late_checkpoint_unless_those_are_turned_off(
    log_bytes: int, throttle: float
) -> None:
    env = MemoryEnv()
    with marram.open("/data/db", env=env, max_bytes=LIMIT, checkpoint_log_bytes=log_bytes) as db:
        db.put(b"key", bytes(LIMIT * 3 // 4))
        db.store.start_checkpoint()
        assert db.store.room.pace.throttle() == throttle

        env.run_background()
        assert db.store.room.pace.throttle() == 0.0
