"""memoize() on every face: forgetting, waiting, and decorated coroutine functions."""

from __future__ import annotations

import asyncio
import inspect
import re
from functools import wraps

import pytest

import marram
from marram.api.memo import claims as memo_claims
from marram.api.recipes.coroutines import done
from tests.api.client.faces import APART, FACES, Blocking, opened


@pytest.fixture(scope="module", params=[*FACES, "EtcdDB", "PostgresDB", APART])
def store(request, tmp_path_factory):
    with opened(request.param, tmp_path_factory.mktemp("store")) as db:
        yield db


@pytest.fixture
def db(store):
    store.clear()
    return store


def memoized(db, function, **options):
    """Return the wrapper of a function, with its calls and methods waited for on any face."""
    decorator = db.memoize(**{"name": "f", **options})
    if not isinstance(db, Blocking):
        return decorator(function)

    async def on_a_loop(*args, **kwargs):
        return await asyncio.to_thread(function, *args, **kwargs)

    wrapper = decorator(wraps(function)(on_a_loop))

    def waited(method):
        return lambda *args, **kwargs: db._loop.run(method(*args, **kwargs))

    call = waited(wrapper)
    call.forget, call.forget_all = waited(wrapper.forget), waited(wrapper.forget_all)
    call.key = wrapper.key
    return call


def test_each_order_of_a_dict_has_its_result_and_forget_deletes_them_all(db):
    columns = memoized(db, lambda *tables, **table: [[*each] for each in (*tables, table)])
    assert columns({"a": 1, "b": 2}) == [["a", "b"], []]
    assert columns({"b": 2, "a": 1}) == [["b", "a"], []]
    assert (columns(a=1, b=2), columns(b=2, a=1)) == ([["a", "b"]], [["b", "a"]])
    of_release_0_4 = columns.key({"a": 1, "b": 2}).rpartition(b"/o")[0]
    db.put(of_release_0_4, b"[]")
    assert columns({"a": 1, "b": 2}) == [["a", "b"], []]
    assert [columns.forget({"b": 2, "a": 1}) for _ in range(2)] == [True, False]
    assert sorted(db.keys()) == sorted([columns.key(a=1, b=2), columns.key(b=2, a=1)])


def test_forget_deletes_the_results_of_other_code_and_of_the_last_release(db):
    """Processes differ in their code during a deployment, and always in a global such as a role."""

    def price(track_code=True, code="ROLE", role="web"):
        function = eval(f"lambda article, by=dict(b=1, a=2): {code}", {"ROLE": role})  # noqa: S307
        return memoized(db, function, track_code=track_code)

    prices = [price(), price(role="worker"), price(code="ROLE * 2"), price(track_code=False)]
    for forgetting in prices:
        for each in prices:
            each("tea"), each("jam")
        assert db.count() == 2 * len(prices)
        assert [forgetting.forget("tea") for _ in range(2)] == [True, False]
        assert sorted(db.keys()) == sorted(each.key("jam") for each in prices)


def test_forget_all_deletes_all_versions_and_closures_of_one_function(db, monkeypatch):
    monkeypatch.setattr("marram.api.memo.results._PAGE_KEYS", 4)

    def times(factor, **options):
        return memoized(db, lambda number: factor * number, **options)

    for function in (times(2), times(3), times(2, version="a/b")):
        for number in range(3):
            function(number)
    db.put(times(2).key(9) + b"/claim", b"another process")
    others = [times(2, name=name) for name in ("f2", "f/0")]
    for other in others:
        other(1)
    assert [times(5).forget_all() for _ in range(2)] == [9, 0]
    assert sorted(db.keys()) == sorted(other.key(1) for other in others)


def test_forget_all_deletes_more_than_one_commit_of_etcd_takes(db):
    function = memoized(db, abs)
    db.load((function.key(number) + b"/claim", b"another process") for number in range(130))
    assert (function.forget_all(), db.count()) == (0, 0)


def test_what_is_being_computed_during_forget_all_is_not_stored(db):
    calls = []

    def load():
        calls.append(None)
        if len(calls) == 1:
            memoized(db, abs).forget_all()
        return len(calls)

    function = memoized(db, load, ignore=("db",))
    assert [function(), function(), function()] == [1, 2, 2]


def test_a_caller_waits_for_two_others_and_then_computes_without_storing(db, monkeypatch):
    async def owner_fails(results, key, at):
        successor = successors.pop(0)
        handle, claim = results._db, key + b"/claim"
        await done(handle.put(claim, successor) if successor else handle.delete(claim))

    monkeypatch.setattr(memo_claims.Claims, "_wait", owner_fails)
    function = memoized(db, abs)
    key = function.key(-1)
    for successors, stored in (
        ([b"second", b"third"], [None, b"third"]),
        ([b"second", None], [b"1", None]),
    ):
        db.put(key + b"/claim", b"first")
        assert function(-1) == 1
        assert (successors, db.get_many([key, key + b"/claim"])) == ([], stored)


def test_a_result_that_would_lose_data_is_refused_and_leaves_no_claim(db):
    with pytest.raises(marram.InvalidType, match="both become"):
        memoized(db, lambda: {7: 1, "7": 2}, value="json")()
    assert db.count() == 0


def test_other_code_under_a_name_has_its_own_results_and_forgets_those_of_all(db):
    first, edited = memoized(db, lambda number: 1), memoized(db, lambda number: 2)
    assert [first(0), edited(0), first(0), memoized(db, lambda number: 2)(0)] == [1, 2, 1, 2]
    assert (edited.forget_all(), db.count()) == (2, 0)


def test_a_caller_that_waits_for_long_logs_that_once(db, monkeypatch, caplog):
    async def owner_goes_on(results, key, at):
        logged.append(len([each for each in caplog.records if each.name == "marram.memo"]))
        if len(logged) == 3:
            await done(results._db.delete(key + b"/claim"))

    logged = []
    monkeypatch.setattr(memo_claims.Claims, "_wait", owner_goes_on)
    monkeypatch.setattr(memo_claims, "countdown", lambda seconds: lambda: seconds - 2 * len(logged))
    function = memoized(db, abs)
    db.put(function.key(-1) + b"/claim", b"another process", ttl=1000)
    assert (function(-1), logged) == (1, [0, 1, 1])
    assert re.search(r"waited 2 s .* marram-memo/f/0/.* for (9\d\d|100\d) s more if", caplog.text)


# -- a plain decorator around `async def` ----------------------------------------------------------


def logged(function):
    @wraps(function)
    def wrapper(*args):
        return function(*args)

    return wrapper


def blocking(function):
    @wraps(function)
    def wrapper(*args):
        return asyncio.run(function(*args))

    return wrapper


async def doubled(number: int) -> int:
    await asyncio.sleep(0.001 * number)
    return 2 * number


def test_a_decorator_that_returns_the_coroutine_is_awaited(tmp_path):
    async def check(db):
        function = db.memoize()(logged(doubled))
        assert await asyncio.gather(function(1), function(1), function(2)) == [2, 2, 4]
        assert (await function.forget(1), await function.forget_all()) == (True, 1)

    async def main():
        with marram.open(tmp_path) as db:
            await check(db)
        async with marram.open_async(tmp_path) as db:
            await check(db)

    asyncio.run(main())


def test_a_decorator_that_runs_the_coroutine_is_called(tmp_path):
    with marram.open(tmp_path) as db:
        function = db.memoize()(blocking(doubled))
        assert (function(1), function(1), function.forget(1), function.forget_all()) == (
            2,
            2,
            True,
            0,
        )


def test_without_a_loop_the_error_names_the_decorator(tmp_path):
    with marram.open(tmp_path) as db:
        for number in (0, 1):  # asyncio.sleep() suspends, or finds no loop
            with pytest.raises(marram.InvalidArgument, match="the decorator logged has returned"):
                db.memoize()(logged(doubled))(number)
        assert len(db) == 0


def test_an_object_whose_call_is_a_coroutine_function_is_awaited(tmp_path):
    class Doubler:
        async def __call__(self, number: int) -> int:
            return await doubled(number)

    with marram.open(tmp_path) as db:
        function = db.memoize(name="f", ignore=("self",))(Doubler())
        assert inspect.iscoroutinefunction(function)
        assert asyncio.run(function(1)) == 2
