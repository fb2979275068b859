"""run(once=...) over SIGKILLs of a shard's leader: a counter equals the number of calls."""

from __future__ import annotations

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import marram
from marram.api.recipes.once import Once
from tests.depth import deep
from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group

KILLS = deep(10)
CALLERS = 4
"""The number of threads, and of tasks. Each has its own counter, so that none conflicts."""


@pytest.mark.timeout(100 + 20 * KILLS)
def test_each_call_counts_once_while_leaders_are_killed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = {f"{kind}-{number}": 0 for kind in ("thread", "task") for number in range(CALLERS)}
    is_over, settled, settle = threading.Event(), [], Once._settle
    monkeypatch.setattr(Once, "_settle", lambda *given: settled.append(1) or settle(*given))

    def in_thread(db: marram.Handle, key: str) -> None:
        counts = db.dict("counts", int)
        while not is_over.is_set():
            total = db.run(lambda t: counts.on(t).increment(key), once=f"{key}/{calls[key]}")
            assert total == calls[key] + 1
            calls[key] = total

    async def in_task(db: marram.AsyncHandle, key: str) -> None:
        counts = db.dict("counts", int)
        while not is_over.is_set():
            total = await db.run(lambda t: counts.on(t).increment(key), once=f"{key}/{calls[key]}")
            assert total == calls[key] + 1
            calls[key] = total

    async def in_tasks(url: str) -> None:
        async with marram.connect_async(url, timeout=60) as db:
            await asyncio.gather(*(in_task(db, key) for key in calls if key.startswith("task")))

    def await_calls() -> None:
        before = dict(calls)
        until(
            lambda: (
                any(each.done() for each in callers)
                or all(calls[key] > before[key] + 2 for key in calls)
            ),
            "further calls of each caller",
        )

    with Group(tmp_path, is_relayed=False) as group:
        url = "marram://" + ",".join("{}:{}".format(*group.address(name)) for name in NAMES)
        with marram.connect(url, timeout=60) as db, ThreadPoolExecutor(CALLERS + 1) as threads:
            callers = [
                threads.submit(in_thread, db, key) for key in calls if key.startswith("thread")
            ]
            callers.append(threads.submit(asyncio.run, in_tasks(url)))
            try:
                for _ in range(KILLS):
                    await_calls()
                    group.servers[leader := group.leader()].kill()
                    await_calls()
                    group.start(leader)
                    until(lambda: group.status()["healthy"], "three nodes")
            finally:
                is_over.set()
            for caller in callers:
                caller.result()
            assert db.dict("counts", int) == calls
    print(f"{sum(calls.values())} calls, {KILLS} kills, {len(settled)} unknown outcomes settled")
