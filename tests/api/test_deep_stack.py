"""Rule stack-first: each kind of call, at every depth near the recursion limit.

A call either works, or raises RecursionError and has changed nothing. The suite runs compiled and
interpreted; and on the main thread, which has shields, as well as on another one.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import marram
from marram.api.recipes.coroutines import done, rows
from marram.foundation.native.stack import FRAMES, check_stack
from tests.api.client.faces import LINGER_S, visit, wait_ended
from tests.server.serving import DEADLINE_S

MOST_ROOM = 2 * FRAMES + 30  # every call works with that
VALUE = bytes(200)

# The limit may strike in this file, between the call of a coroutine function and its `await`.
pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

# By name: a coroutine function of a handle and a key, and whether it stores that key.
CALLS = {}


def call(*, changes: bool):
    def register(function):
        CALLS[function.__name__] = function, changes
        return function

    return register


def run(coroutine):
    """Run a coroutine on a blocking handle, for which it never waits."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return end.value
    raise AssertionError("it has suspended")


async def inside(block, work):
    """Call work() in a `with` block of either kind."""
    if hasattr(block, "__aenter__"):
        async with block as entered:
            return await done(work(entered))
    with block as entered:
        return await done(work(entered))


@call(changes=False)
async def get(db, key):
    assert await done(db.get(b"old")) == VALUE


@call(changes=True)
async def put(db, key):
    await done(db.put(key, VALUE, ttl=3600))


@call(changes=True)
async def increment(db, key):
    await done(db.increment(key))


@call(changes=True)
async def batch(db, key):
    await inside(db.batch(), lambda b: (b.put(key + b"/too", VALUE), b.put(key, VALUE)))


@call(changes=True)
async def transaction(db, key, **options):
    async def work(t):
        t.put(key, await done(t.get(b"old")))

    await inside(db.transaction(**options), work)


@call(changes=True)
async def exclusive(db, key):
    await transaction(db, key, exclusive=True)


@call(changes=False)
async def scan(db, key):
    assert await rows(db.scan(b"old")) == [(b"old", VALUE)]
    assert await done(db.count(b"old")) == 1


@call(changes=False)
async def watch(db, key):
    events = db.watch(b"old", snapshot=True)
    try:
        await done(anext(events) if hasattr(events, "__anext__") else next(events))
    finally:
        events.close()


@call(changes=True)
async def collection(db, key):
    await done(db.list(key).extend([VALUE, VALUE]))


@call(changes=False)
async def upkeep(db, key):
    await done(db.sync())


@call(changes=False)
async def memoized(db, key):
    """It would wait for a claim that an earlier try has left behind."""

    async def awaited(number: int) -> int:
        return number

    function = awaited if db._is_async else lambda number: number
    cached = db.memoize(name="cached", hold=3600)(function)
    assert await done(cached(len(key))) == len(key)
    await done(cached.forget(len(key)))


@call(changes=False)
async def lock(db, key):
    """It would raise Locked if an earlier try had kept the lock."""
    await inside(db.lock("lock", ttl=3600, wait=False), lambda held: None)


@call(changes=False)
async def job(db, key):
    jobs = db.queue("jobs", lease=3600)
    await done(jobs.put(1))
    await inside(await done(jobs.take(timeout=0)), lambda taken: None)


async def below(depth, work):
    return await (below(depth - 1, work) if depth else work())


async def room_here() -> int:
    depth = sys.getrecursionlimit()
    while True:
        try:
            await below(depth, lambda: done(None))
        except RecursionError:
            depth -= 1
        else:
            return depth


async def try_every_depth(db, rooms):
    """Return, for each key, whether it must be stored."""
    stored, deepest = {}, await room_here()
    await done(db.put(b"old", VALUE))
    for name, (function, changes) in CALLS.items():
        outcomes = []
        for room in (deepest, *rooms, deepest):  # the first one imports
            key = b"%s/%d/%d" % (name.encode(), room, len(outcomes))
            try:
                await below(deepest - room, lambda: function(db, key))  # noqa: B023
            except RecursionError:
                outcomes.append(False)
            else:
                outcomes.append(True)
            stored[key] = changes and outcomes[-1]
            assert await done(db.count(key, stop=key + b"\0")) == stored[key], key
        assert outcomes[0] and outcomes[-2] and outcomes[-1] and not outcomes[1], name
    assert (await done(db.queue("jobs").counts())).taken == 0
    return stored


LSM = {"engine": "lsm", "memtable_bytes": 10_000, "max_bytes": 1 << 30, "eviction": "lru"}
SHARED = {"shared": True, "linger": LINGER_S, "durability": "none"}
STORES = {
    "unsynced": {"durability": "none"},
    "synced": {},
    "lsm": {**LSM, "durability": "none"},
    "alone": SHARED,
    "with an owner": SHARED,
}


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["main thread", "thread", "task"])
@pytest.mark.parametrize("kind", STORES)
def test_a_call_near_the_recursion_limit_works_or_changes_nothing(kind, caller, tmp_path):
    path, options, rooms = tmp_path / "data", STORES[kind], range(-5, MOST_ROOM + 1)
    with ExitStack() as stack:
        threads = ThreadPoolExecutor(1)
        stack.callback(threads.shutdown, wait=False)

        def on_thread(work, *args):
            return threads.submit(work, *args).result(10 * DEADLINE_S)

        async def on_loop():
            async with marram.open_async(path, **options) as db:
                if kind == "with an owner":
                    stack.enter_context(await asyncio.to_thread(visit, path))
                stored = await try_every_depth(db, rooms)
                await asyncio.to_thread(db.blocking.put, b"last", VALUE)
                return stored

        if caller == "task":
            stored = asyncio.run(on_loop())
        else:
            db = marram.open(path, **options)
            if kind == "with an owner":
                stack.enter_context(visit(path))
            tries = try_every_depth(db, rooms)
            stored = run(tries) if caller == "main thread" else on_thread(run, tries)
            with ThreadPoolExecutor(1) as another:
                another.submit(db.put, b"last", VALUE).result(DEADLINE_S)
            on_thread(db.close)
    wait_ended(path)
    with marram.open(path) as db:
        assert db.verify().ok and db[b"last"] == VALUE
        assert {key: key in db for key in stored} == stored
        assert db.count(b"batch/") == 2 * sum(v for k, v in stored.items() if k[:6] == b"batch/")


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, LSM, SHARED], ids=["memory", "lsm", "shared"])
def test_a_store_near_the_recursion_limit_opens_and_closes_or_stays_as_it_was(options, tmp_path):
    async def every_depth():
        deepest = await room_here()
        for room in range(0, MOST_ROOM, 3):
            db = marram.open(tmp_path, **options)
            db.put(b"%d" % room, VALUE)
            for step in (db.checkpoint, db.compact, db.verify, db.close):
                try:
                    await below(deepest - room, lambda: done(step()))  # noqa: B023
                except RecursionError:
                    assert room < FRAMES + 20
                    db.put(b"still", b"open")
            db.close()
            try:
                await below(deepest - room, lambda: inside(marram.open(tmp_path, **options), len))
            except RecursionError:
                assert room < 2 * FRAMES + 20

    with ThreadPoolExecutor(1) as thread:
        thread.submit(run, every_depth()).result()
    with marram.open(tmp_path) as db:
        assert db.verify().ok and len(db) == len(range(0, MOST_ROOM, 3)) + 1


@pytest.mark.slow
@pytest.mark.skipif(sys.version_info < (3, 14), reason="Python does not watch the C stack's size")
@pytest.mark.parametrize("options", [{}, LSM, SHARED], ids=["memory", "lsm", "shared"])
def test_a_call_near_the_end_of_the_c_stack_works_or_changes_nothing(options, tmp_path):
    """With a high recursion limit, that end comes first."""
    stored = {}

    def try_on_the_way_back(depth, function, changes):
        """Return how many calls have worked."""
        try:
            worked = next(map(try_on_the_way_back, [depth + 1], [function], [changes]))
        except RecursionError:
            worked = 0
        if worked == 10:
            return worked
        key = b"%s/%d" % (function.__name__.encode(), depth)
        stored[key] = False
        run(function(db, key))
        stored[key] = changes
        return worked + 1

    with ExitStack() as stack, marram.open(tmp_path, **options) as db:
        stack.callback(sys.setrecursionlimit, sys.getrecursionlimit())
        sys.setrecursionlimit(1_000_000)
        stack.callback(threading.stack_size, threading.stack_size(512 << 10))
        db.put(b"old", VALUE)
        for function, changes in CALLS.values():
            run(function(db, b"imports"))
            db.delete(b"imports")
            with ThreadPoolExecutor(1) as thread:
                assert thread.submit(try_on_the_way_back, 0, function, changes).result() == 10
        assert {key: key in db for key in stored} == stored


@pytest.mark.parametrize("times", [1, 2])
def test_the_check_asks_for_as_much_room_as_it_says(times):
    async def least_room():
        deepest = await room_here()
        for room in range(deepest):
            try:
                await below(deepest - room, lambda: done(check_stack(times)))
            except RecursionError:
                continue
            return room
        return deepest

    assert abs(run(least_room()) - times * FRAMES) <= 3
