"""Libraries that expect a Redis server: on a directory, and on marram.testing."""

from __future__ import annotations

import asyncio
import shutil
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import freezegun
import kills
import limits
import pytest
import rq
import time_machine

import marram
from marram.testing import FakeAsyncRedis, FakeRedis, FakeServer


@pytest.mark.real
@pytest.mark.parametrize("name", ["rq", "celery", "docket"])
def test_killing_a_worker_and_the_owner_loses_no_waiting_job(name: str, tmp_path: Path) -> None:
    try:
        lost = kills.trial(name, tmp_path)
    finally:
        shutil.rmtree(tmp_path / "data")  # which ends its keeper
    assert lost == ({kills.KILLS_WORKER} if name in kills.AT_MOST_ONCE else set())


def test_two_limiters_on_a_directory_count_once(tmp_path: Path) -> None:
    url, limit = marram.redis_url(tmp_path / "data", form="limits"), limits.parse("3/day")
    storages = [limits.storage.storage_from_string(url) for _ in range(2)]
    limiters = [limits.strategies.MovingWindowRateLimiter(storage) for storage in storages]
    assert [limiter.hit(limit, "alice") for limiter in limiters * 2] == [True, True, True, False]
    shutil.rmtree(tmp_path / "data")


def test_rq_runs_a_job_on_a_fake_server() -> None:
    queue = rq.Queue(connection=FakeRedis())
    job = queue.enqueue(pow, 2, 10)
    rq.SimpleWorker([queue], connection=queue.connection).work(burst=True)
    assert job.return_value() == 1024


@pytest.mark.parametrize("year", [1999, 2200])
@pytest.mark.parametrize("library", ["freezegun", "time-machine"])
def test_keys_expire_by_a_frozen_clock(library: str, year: int) -> None:
    server, start = FakeServer(), datetime(year, 1, 1, tzinfo=UTC)
    client = FakeRedis(server=server)
    client.ping()
    is_freezegun = library == "freezegun"
    frozen: Any = (
        freezegun.freeze_time(start) if is_freezegun else time_machine.travel(start, tick=False)
    )
    with frozen as clock:
        move = clock.tick if is_freezegun else clock.shift
        client.set("relative", "v", ex=60)
        client.set("absolute", "v", exat=start + timedelta(seconds=120))
        assert client.blpop("list", timeout=0.01) is None  # although time stands still
        move(timedelta(seconds=59))
        assert (client.pttl("relative"), client.pttl("absolute")) == (1000, 61_000)
        move(timedelta(seconds=2))
        assert asyncio.run(FakeAsyncRedis(server=server).keys()) == [b"absolute"]
    assert abs(client.time()[0] - time.time()) < 3600
