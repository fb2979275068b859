"""Inside a transaction or a batch, a write that bypasses it raises, and changes nothing."""

from __future__ import annotations

import inspect
import operator
import re
from functools import partial

import pytest

import marram
from marram.api.handles import bypasses
from marram.api.recipes.coroutines import done, finished, rows
from tests.api.client.faces import Blocking
from tests.system.contract.backends import BACK_END_OF, LACKS, needs

K, ID = b"{t}k", object()
"""In the arguments below, ID stands for the id of a job."""

_MAPPING = {
    "__setitem__": (K, b"2"),
    "__delitem__": (K,),
    "put": (K, b"2"),
    "update": ({K: b"2"},),
    "delete": (K,),
    "pop": (K,),
    "popitem": (),
    "setdefault": (b"{t}new", b"2"),
    "increment": (K,),
    "expire": (K, 0),
    "persist": (K,),
    "clear": (),
}
_MANY = {"put_many": ({K: b"2"},), "load": ({K: b"2"},)}
_NUMBERS = {"__setitem__": (K, 2), "put": (K, 2), "update": ({K: 2},), "setdefault": (b"new", 2)}
_OF_SETS = "__ior__", "__isub__", "__iand__", "__ixor__", "update", "difference_update"

WRITES = {
    "handle": _MAPPING
    | _MANY
    | {
        "compare_and_set": (K, b"1", b"2"),
        "commit_if": ({}, {K: b"2"}),
        "expire_many": ([K], 0),
    },
    "dict": _MAPPING
    | _NUMBERS
    | {
        "put_many": ({K: 2},),
        "load": ({K: 2},),
        "edit": (K, lambda number: None),
        "delete_range": (None, None),
    },
    "queue": {"put": (1,), "put_many": ([1],), "drop": (ID,), "revive": (ID,)},
    "hash": _MAPPING | {"delete_many": ([K],)},
    "list": dict.fromkeys(("append", "appendleft", "remove"), (K,))
    | {name: ([K],) for name in ("extend", "extendleft")}
    | dict.fromkeys(("pop", "popleft", "clear"), ())
    | {"__setitem__": (0, b"2"), "put": (0, b"2"), "trim": (1,)},
    "set": dict.fromkeys(("add", "discard", "remove"), (K,))
    | {name: ([b"other"],) for name in _OF_SETS}
    | {"pop": (), "clear": ()},
    "sorted_set": {name: _MAPPING[name] for name in _MAPPING.keys() - {"expire", "persist"}}
    | _NUMBERS
    | dict.fromkeys(("popmin", "popmax", "remove_by_rank", "remove_by_score"), ()),
}
"""For each kind of object, the arguments of each method that writes."""

OTHERS = """
    __init__ __init_subclass__ __iter__ at backup batch blocking by_rank
    by_score cached checkpoint close compact contains copy count counts dict entries follow get
    get_many hash index isdisjoint items key keys keys_of keyspace list lock max_connections memoize
    name number on ping position promote queue queues range rank run sample scan scan_chunks set
    snapshot sorted_set stats sync take target task timeout_s transaction ttl typed values verify
    watch
"""
"""The names that change no key, or that begin a block, or whose writes go on."""

COLLECTIONS = "hash", "list", "set", "sorted_set"


class Entered:
    """`with` or `async with`, whichever the block takes."""

    def __init__(self, block):
        self._block = block

    async def __aenter__(self):
        enter = getattr(self._block, "__aenter__", None) or self._block.__enter__
        return await done(enter())

    async def __aexit__(self, *about):
        leave = getattr(self._block, "__aexit__", None) or self._block.__exit__
        await done(leave(*about))


def in_one_task(face, program):
    """Run program(handle) in one thread or task."""
    if isinstance(face, Blocking):
        face._loop.run(program(face._thing))
    else:
        finished(program(face._db))


async def inside(db, block, body):
    """Await body(t) inside a block of this kind."""
    if block == "run":
        await done(db.run(body))
        return
    opened = db.batch() if block == "batch" else db.transaction(exclusive=block == "exclusive")
    async with Entered(opened) as t:
        await body(t)


async def filled(db, has_collections):
    """Return an object of each kind with one element, and the id of a job."""
    things = {"handle": db, "dict": db.typed(bytes, int, "{t}/"), "queue": db.queue("jobs")}
    await done(db.put(K, b"1", ttl=3600))
    await done(things["dict"].put(K, 1))
    if has_collections:
        things |= {kind: getattr(db, kind)(kind.encode()) for kind in COLLECTIONS}
        await done(things["hash"].put(K, b"1"))
        await done(things["list"].append(K))
        await done(things["set"].add(K))
        await done(things["sorted_set"].put(K, 1))
    return things, await done(things["queue"].put(1))


async def contents(things):
    db = things["handle"]
    copies = [await done(things[kind].copy()) for kind in COLLECTIONS if kind in things]
    return await rows(db.scan()), await done(db.ttl(K)) is None, copies


def writers_of(thing):
    """Return the public names and the assigning operators, except those known not to write."""
    names = {name for name in dir(thing) if re.match("[a-z]|__(setitem|delitem|i)", name)}
    return names - set(OTHERS.split())


@pytest.mark.parametrize(
    "block", ["transaction", "batch", "run", pytest.param("exclusive", marks=needs("exclusive"))]
)
def test_each_method_that_writes_is_refused_inside_a_block(db, face, block):
    async def program(db):
        things, job_id = await filled(db, BACK_END_OF[face] not in LACKS["collections"].errors)
        before, tasks = await contents(things), db.queue("tasks")
        task = tasks.task(name="nothing")(_async_nothing if db._is_async else _nothing)
        memoized = db.memoize()(_async_nothing if db._is_async else _nothing)

        async def put(t):
            t.put(K, b"2")

        writes = {
            "nested run()": lambda: inside(db, "run", put),
            "nested transaction": lambda: inside(db, "transaction", put),
            "forget": memoized.forget,
            "forget_all": memoized.forget_all,
            "unique job": lambda: things["queue"].put(1, unique="one"),
            "job on the handle": lambda: things["queue"].put(1, on=db, unique="one"),
            "task": task.enqueue,
            "update by a function": lambda: things["dict"].update(K, operator.neg),
            "put with keep_ttl": lambda: db.put(K, b"2", keep_ttl=True),
        }
        for kind, thing in things.items():
            for name in writers_of(thing):
                # A class for asyncio has [] only to say that it has none.
                if not (db._is_async and name.endswith("item__")):
                    args = [job_id if each is ID else each for each in WRITES[kind][name]]
                    writes[kind, name] = partial(getattr(thing, name), *args)

        async def body(t):
            passed = []
            for name, write in writes.items():
                try:
                    await done(write())
                    passed.append(name)
                except marram.InvalidArgument as error:
                    assert "but not part of it" in str(error), name
            assert not passed

        await inside(db, block, body)
        assert await contents(things) == before
        await done(db.put(K, b"after"))

    in_one_task(db, program)


def _nothing() -> None:
    pass


async def _async_nothing() -> None:
    pass


def test_the_error_ends_the_block_and_shows_both_ways_out(db):
    async def program(db):
        async def body(t):
            t.put(b"debit", b"30")
            await done(db.put(b"credit", b"30"))

        for block, name in (("transaction", "t"), ("run", "t"), ("batch", "b")):
            with pytest.raises(marram.InvalidArgument, match=rf"on={name}\).*db.batch\(\) as"):
                await inside(db, block, body)

    in_one_task(db, program)
    assert db.count() == 0


def test_reads_and_what_could_not_be_part_of_the_block_go_on(db, tmp_path):
    async def double(number):
        return 2 * number

    async def program(db):
        jobs = db.queue("jobs")
        await done(jobs.put_many([1, 2]))

        async def body(t):
            async with Entered(db.lock("import")):
                memoized = db.memoize()(double if db._is_async else abs)
                assert await done(memoized(1)) == await done(memoized(1))
            for end in ("release", "retry"):
                job = await done(jobs.take(timeout=0))
                await done(job.renew())
                await done(getattr(job, end)())
            async with Entered(db.batch()) as beside:
                beside.put(b"by a batch", b"1")
            assert await done(db.run(lambda t: t.get(b"by a batch"))) == b"1"
            other.put(b"k", b"1")

        await inside(db, "transaction", body)
        assert sum(await done(jobs.counts())) == 2

    with marram.open(tmp_path, durability="none") as other:
        in_one_task(db, program)


@pytest.mark.parametrize("block", ["transaction", "batch", "run"])
def test_a_job_is_not_completed_beside_a_block_that_may_still_fail(db, block):
    async def program(db):
        jobs = db.queue("jobs")
        await done(jobs.put(1))
        job = await done(jobs.take(timeout=0))

        async def body(t):
            with pytest.raises(marram.InvalidArgument, match=r"job.done\(on=t\)"):
                await done(job.done())
            with pytest.raises(marram.InvalidArgument, match=r"job.done\(on=t\)"):
                async with Entered(job):
                    pass

        await inside(db, block, body)
        assert sum(await done(jobs.counts())) == 1
        await done(job.done())
        assert sum(await done(jobs.counts())) == 0

    in_one_task(db, program)


def contains(thing, key):
    return thing.contains(key) if hasattr(thing, "contains") else key in thing


# Each of these reads the key K, which is also "k" of the view.
READS = {
    "get": lambda db, view: done(db.get(K)),
    "get_many": lambda db, view: done(db.get_many([K, b"{t}only read"])),
    "contains": lambda db, view: done(contains(db, K)),
    "scan": lambda db, view: rows(db.scan(b"{t}")),
    "scan_chunks": lambda db, view: rows(db.scan_chunks(b"{t}")),
    "a view's get": lambda db, view: done(view.get("k")),
    "a view's get_many": lambda db, view: done(view.get_many(["k"])),
    "a view's contains": lambda db, view: done(contains(view, "k")),
    "a view's items": lambda db, view: rows(view.items()),
}


def test_a_read_beside_a_transaction_loses_no_update_of_another_writer(db):
    async def attempts_with(db, read):
        attempts = []

        async def body(t):
            await done(t.get(b"{t}other"))
            attempts.append(await read(db, db.typed(str, int, "{t}")))
            async with Entered(db.batch()) as beside:
                beside.put(K if len(attempts) == 1 else b"{t}only read", b"100")
            t.put(K, b"1")

        await done(db.run(body, 2))
        return len(attempts)

    async def program(db):
        for name, read in READS.items():
            assert await attempts_with(db, read) == 2, name

    in_one_task(db, program)


def test_a_read_beside_a_transaction_loses_no_write_of_that_transaction(db):
    async def program(db):
        view = db.typed(str, int, "{t}")
        for read in READS.values():
            async with Entered(db.transaction()) as t:
                await done(t.get(K))
                t.put(K, b"70")
                await read(db, view)
                t.put(b"{t}other", b"1")
                with pytest.raises(marram.InvalidArgument, match="own earlier write"):
                    t.put(K, b"70")
                await done(view.on(t).increment("k", -30))
            assert await done(db.get(K)) == b"40"

    in_one_task(db, program)


def test_a_read_before_a_transactions_first_access_loses_no_update(db):
    async def program(db):
        async def body(t):
            before = int(await done(db.get(K, b"0")))
            async with Entered(db.batch()) as beside:
                beside.put(K, b"100")
            t.put(K, b"%d" % (before + 1))

        with pytest.raises((marram.Conflict, marram.InvalidArgument)):
            await inside(db, "transaction", body)
        assert await done(db.get(K)) == b"100"

    in_one_task(db, program)


def test_the_writes_of_a_memoized_function_itself_are_refused(db):
    async def program(db):
        def write():
            db.put(b"k", b"1")

        async def async_write():
            await db.put(b"k", b"1")

        memoized = db.memoize(ignore=("db",))(async_write if db._is_async else write)
        with pytest.raises(marram.InvalidArgument, match="not part of it"):
            await inside(db, "batch", lambda _: done(memoized()))

    in_one_task(db, program)


@needs("keyspaces")
def test_a_block_guards_every_keyspace(db):
    async def program(db):
        async def body(t):
            for other in (db.keyspace(1), db.keyspace(0)):
                with pytest.raises(marram.InvalidArgument, match="not part of it"):
                    await done(other.put(b"k", b"1"))

        await inside(db, "transaction", body)
        assert await done(db.keyspace(1).get(b"k")) is None

    in_one_task(db, program)


def test_writes_go_on_after_an_early_end_and_beside_a_transaction_without_a_block(db):
    async def program(db):
        for end in ("commit", "rollback"):
            async with Entered(db.transaction()) as t:
                await done(getattr(t, end)())
                await done(db.increment(b"n"))
        t = db.transaction()
        t = await t if inspect.isawaitable(t) else t
        await done(db.increment(b"n"))
        await done(t.rollback())

    before = set(bypasses.OPEN)
    in_one_task(db, program)
    assert db.get(b"n") == b"3"
    assert before >= bypasses.OPEN


@pytest.mark.parametrize("block", ["transaction", "batch"])
@pytest.mark.parametrize("where", ["store", pytest.param("keyspace", marks=needs("keyspaces"))])
def test_on_refuses_the_block_of_another_store_or_keyspace(db, tmp_path, block, where):
    async def program(db):
        users, jobs = db.dict("users"), db.queue("jobs")
        await done(jobs.put(1))
        opening = (marram.open_async if db._is_async else marram.open)(tmp_path, durability="none")
        async with Entered(opening) as store:
            other = store if where == "store" else db.keyspace(1)
            # A back end without keyspaces raises here, before a job's lease could be left behind.
            assert await done(other.count()) == 0
            job = await done(jobs.take(timeout=0))

            async def body(t):
                joins = [users.on, lambda t: jobs.put(2, on=t), lambda t: jobs.put_many([2], on=t)]
                if block == "transaction":
                    joins += [lambda t: jobs.put(2, on=t, unique="one"), job.done]
                for join in joins:
                    with pytest.raises(marram.InvalidArgument, match="on the same handle"):
                        await done(join(t))

            await inside(other, block, body)
            assert await done(other.count()) == 0
        await done(job.done())

    in_one_task(db, program)
