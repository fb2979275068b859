"""Leases are renewed together, by one thread that ends with the last of them."""

from __future__ import annotations

import asyncio
import gc
import os
import threading
import weakref
from collections.abc import Sequence
from typing import Any

import pytest

import marram
from marram.api.recipes import leases
from marram.api.recipes.leases import Lease
from marram.foundation.env import posix_env
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import until

TTL_S = 0.06


class Handle:
    """Records the regular renewals, and not the urgent ones. It has every key but b"lost"."""

    _clock = posix_env()
    _is_async = False
    _resource = None

    def __init__(self) -> None:
        self.calls: list[Sequence[bytes]] = []
        self.answers = threading.Event()
        self.answers.set()
        self.error: marram.Error | None = None

    def _renew_leases(self, keys: Sequence[bytes], ttl: object, is_urgent: bool) -> Any:
        if not is_urgent:
            self.calls.append(keys)
        assert self.answers.wait(DEADLINE_S)
        if self.error is not None:
            raise self.error
        return [key != b"lost" for key in keys]

    def _shard_of(self, key: bytes) -> None:
        """It has no shards."""

    def _load_for_threads(self) -> None:
        """Its calls import nothing."""

    def wait_for(self, count: int) -> list[Sequence[bytes]]:
        """The next so many calls."""
        before = len(self.calls)
        until(lambda: len(self.calls) >= before + count, "renewals")
        return self.calls[before : before + count]


class AsyncHandle(Handle):
    _is_async = True

    def __init__(self) -> None:
        self.loops: asyncio.Queue[object] = asyncio.Queue()

    async def _renew_leases(self, keys: Sequence[bytes], *_: object) -> list[bool]:
        self.loops.put_nowait(asyncio.get_running_loop())
        return [True] * len(keys)


def kept(db: Any, key: bytes, ttl: float = TTL_S) -> Lease:
    lease = Lease(db, ttl)
    lease.keep(key)
    return lease


def test_many_leases_take_few_calls_and_no_thread_each() -> None:
    db, threads = Handle(), threading.active_count()
    held = [kept(db, b"%d" % number, 0.6) for number in range(2000)]
    assert threading.active_count() < threads + 20
    until(lambda: len({key for keys in db.calls[:] for key in keys}) == len(held), "all of them")
    assert max(map(len, db.calls)) >= len(held) / 20


def test_a_lease_that_was_ended_collected_or_lost_is_not_renewed() -> None:
    db = Handle()
    held = {key: kept(db, key) for key in (b"stays", b"ended", b"collected", b"lost")}
    until(lambda: any(b"lost" in keys for keys in db.calls[:]), "the loss to be noticed")
    held[b"ended"].end()
    del held[b"collected"]
    until(lambda: db.wait_for(3) == [[b"stays"]] * 3, "only one to be left")


def test_a_silent_or_failing_server_does_not_cost_another_handle_its_leases() -> None:
    silent, failing, fine = Handle(), Handle(), Handle()
    silent.answers.clear()
    failing.error = marram.ConnectionLost("no route")
    held = [kept(db, b"k") for db in (silent, failing, fine)]
    until(lambda: silent.calls, "the first call")
    fine.wait_for(3)
    failing.wait_for(2)
    assert len(silent.calls) == 1
    silent.answers.set()
    silent.wait_for(1)
    held.clear()


def test_a_renewal_that_has_failed_is_repeated_at_the_next_tick(monkeypatch) -> None:
    monkeypatch.setattr(leases, "_TICK_MAX_S", 0.01)
    monkeypatch.setattr(leases, "_renewer", leases._Renewer())
    db = Handle()
    db.error = marram.ConnectionLost("no route")
    lease = kept(db, b"k", 3600)
    lease._kept.renewed_ns -= 1200 * 10**9
    assert db.wait_for(3) == [[b"k"]] * 3
    lease.end()
    until(lambda: not leases._renewer._has_thread.locked(), "the thread to end")


def test_a_lease_is_renewed_although_no_more_threads_can_be_started(monkeypatch) -> None:
    def start(thread):
        raise RuntimeError("can't start new thread")

    db = Handle()
    lease = kept(db, b"k")
    monkeypatch.setattr(threading.Thread, "start", start)
    assert db.wait_for(3) == [[b"k"]] * 3
    lease.end()


def test_a_renewal_whose_task_is_cancelled_before_it_begins_is_repeated() -> None:
    def cancel_the_first(loop, coroutine, **options):
        loop.set_task_factory(None)
        task = loop.create_task(coroutine, **options)
        task.cancel()
        return task

    async def main() -> None:
        db = AsyncHandle()
        asyncio.get_running_loop().set_task_factory(cancel_the_first)
        lease = kept(db, b"k")
        async with asyncio.timeout(DEADLINE_S):
            await db.loops.get()
        lease.end()

    asyncio.run(main())


def test_a_short_lease_does_not_wait_for_the_tick_of_a_long_one(monkeypatch) -> None:
    monkeypatch.setattr(leases, "_TICK_MAX_S", 3600)
    monkeypatch.setattr(leases, "_renewer", leases._Renewer())
    db = Handle()
    held = [kept(db, b"long", 10**6)]
    until(lambda: leases._renewer._has_thread.locked(), "the thread")
    held.append(kept(db, b"short"))
    assert db.wait_for(2) == [[b"short"]] * 2
    monkeypatch.setattr(leases, "_TICK_MAX_S", 0.01)
    held.clear()
    leases._renewer._wakeups.put(None)
    until(lambda: not leases._renewer._has_thread.locked(), "the thread to end")
    handle = weakref.ref(db)
    del db
    until(lambda: gc.collect() >= 0 and handle() is None, "the handle to be released")


def test_an_asynchronous_handle_is_called_on_its_loop() -> None:
    async def main() -> None:
        db = AsyncHandle()
        lease = kept(db, b"k")
        async with asyncio.timeout(DEADLINE_S):
            assert {await db.loops.get(), await db.loops.get()} == {asyncio.get_running_loop()}
        lease.end()

    asyncio.run(main())


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_renews_its_own_leases_and_not_its_parents() -> None:
    db = Handle()
    held = [kept(db, b"parent")]
    if not (pid := os.fork()):
        code = 1
        try:
            db = Handle()
            held[0]._kept.db = db
            held.append(kept(db, b"child"))
            code = int(db.wait_for(3) != [[b"child"]] * 3)
        finally:
            os._exit(code)
    assert os.waitpid(pid, 0)[1] == 0
