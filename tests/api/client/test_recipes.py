"""What programs build on a store, on every face: counters, run(), locks, remembered results, typed
views."""

from __future__ import annotations

import asyncio
import datetime
import enum
import threading
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from fractions import Fraction
from functools import partial, wraps
from typing import Any

import pytest

import marram
from marram.api.memo.claims import _claim
from marram.api.recipes.coroutines import done
from tests.api.client.faces import APART, FACES, FOREIGN, Blocking, opened
from tests.beside import beside
from tests.polling import until
from tests.server.serving import DEADLINE_S


@pytest.fixture(scope="module", params=[*FACES, *FOREIGN, APART])
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Any:
    with opened(request.param, tmp_path_factory.mktemp("store")) as db:
        yield db


@pytest.fixture
def db(store: Any) -> Any:
    store.clear()
    for key, _ in list(store.scan(b"marram-locks/")):
        store.delete(key)
    return store


def at_once(count: int, work: Callable[[int], None]) -> None:
    """Run `work` on so many threads; whatever one of them raises is raised."""
    errors: list[BaseException] = []

    def guarded(number: int) -> None:
        try:
            work(number)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=guarded, args=(number,)) for number in range(count)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE_S)
        assert not thread.is_alive()
    if errors:
        raise errors[0]


def function_for(
    db: Any, work: Callable[..., Any], other: Callable[[Any], Any] = lambda _: None
) -> Callable[..., Any]:
    """A function of a transaction as the face wants it: work(t, what b"n" holds).

    other: called with the handle between the two, as another writer.
    """

    def function(t: Any) -> Any:
        held = t.get(b"n")
        beside(other, db)
        return work(t, held)

    async def function_on_a_loop(t: Any) -> Any:
        held = await t.get(b"n")
        await asyncio.create_task(done(other(db._thing)))
        return work(t, held)

    return function_on_a_loop if isinstance(db, Blocking) else function


@dataclass
class User:
    name: str
    age: int = 0


class Colour(enum.Enum):
    RED = "red"


class Rights(enum.IntFlag):
    READ = 4


def view(db: Any, *args: Any, **options: Any) -> Any:
    """db.typed(), with its calls waited for."""
    found = db.typed(*args, **options)
    return Blocking(db._loop, found) if isinstance(db, Blocking) else found


# -- increment() -----------------------------------------------------------------------------------


def test_increment_counts_from_nothing_and_keeps_the_deadline(db):
    assert db.increment(b"n") == 1
    assert db.increment(b"n", 41) == 42
    assert db.increment(b"n", by=-43) == -1
    assert db.get(b"n") == b"-1"
    db.put(b"n", b"5", ttl=100)
    assert db.increment(b"n") == 6
    assert 90 < db.ttl(b"n") <= 101


def test_increment_refuses_what_is_no_integer_and_changes_nothing(db):
    for held in (b"", b"x", b"007", b"+1", b" 1", b"1.0", b"-0", b"9" * 19):
        db.put(b"n", held)
        with pytest.raises(marram.InvalidArgument):
            db.increment(b"n")
        assert db.get(b"n") == held


def test_increment_stays_within_64_bits(db):
    assert db.increment(b"n", 2**63 - 1) == 2**63 - 1
    with pytest.raises(marram.InvalidArgument):
        db.increment(b"n")
    with pytest.raises(marram.InvalidArgument):
        db.increment(b"n", 2**63)
    for wrong in (True, 1.0, "1", None):
        with pytest.raises(marram.InvalidType):
            db.increment(b"n", wrong)
    assert db.increment(b"n", -(2**63) + 1) == 0


def test_no_increment_is_lost_between_threads(db):
    at_once(4, lambda _: [db.increment(b"n") for _ in range(10)])  # type: ignore[arg-type]
    assert db.get(b"n") == b"40"


def test_increment_of_a_key_that_has_to_be_there_never_creates_it(db):
    with pytest.raises(marram.NotFound):
        db.increment(b"n", create=False)
    db.put(b"n", b"0", ttl=100)

    counted: list[int] = []
    popped: list[bytes] = []

    def count(number: int) -> None:
        with suppress(marram.NotFound):
            while True:
                counted.append(db.increment(b"n", create=False))
                if number == 0 and counted[-1] > 20:
                    assert 90 < db.ttl(b"n") <= 101
                    popped.append(db.pop(b"n"))

    at_once(4, count)
    assert popped == [b"%d" % len(counted)]
    assert db.get(b"n") is None
    db.put(b"n", b"x")
    with pytest.raises(marram.InvalidArgument):
        db.increment(b"n", create=False)


# -- run() -----------------------------------------------------------------------------------------


def test_run_commits_once_and_returns_what_the_function_does(db):
    def add(t: Any, held: bytes | None) -> str:
        t.put(b"n", (held or b"") + b"x")
        return "done"

    assert db.run(function_for(db, add)) == "done"
    assert db.run(lambda t: t.put(b"plain", b"1")) is None
    assert db.get(b"n") == b"x"
    assert db.get(b"plain") == b"1"


def test_run_tries_again_where_another_writer_came_first(db):
    seen = []

    def add(t: Any, held: bytes) -> None:
        seen.append(held)
        t.put(b"n", held + b"+")

    db.put(b"n", b"mine")
    db.run(function_for(db, add, lambda raw: None if seen else raw.put(b"n", b"theirs")))
    assert seen == [b"mine", b"theirs"]
    assert db.get(b"n") == b"theirs+"


def test_run_gives_up_after_its_attempts(db):
    seen = []

    def lose(t: Any, held: bytes) -> None:
        seen.append(held)
        t.put(b"n", b"lost")

    with pytest.raises(marram.Conflict):
        db.run(function_for(db, lose, lambda raw: raw.increment(b"n")), attempts=3)
    assert seen == [None, b"1", b"2"]
    assert db.get(b"n") == b"3"
    with pytest.raises(marram.InvalidArgument):
        db.run(print, attempts=0)


def test_run_writes_nothing_if_the_function_raises(db):
    def fail(t: Any, _: object) -> None:
        t.put(b"n", b"1")
        raise ZeroDivisionError

    with pytest.raises(ZeroDivisionError):
        db.run(function_for(db, fail))
    assert db.count() == 0


def test_threads_that_run_the_same_function_lose_nothing(db):
    def add(t: Any, held: bytes | None) -> None:
        t.put(b"n", b"%d" % (int(held or 0) + 1))

    at_once(4, lambda _: [db.run(function_for(db, add)) for _ in range(5)])  # type: ignore[arg-type]
    assert db.get(b"n") == b"20"


def test_run_for_threads_refuses_a_coroutine_function(tmp_path):
    async def wrong(t: Any) -> None:
        await asyncio.sleep(0)

    with marram.open(tmp_path / "data") as db, pytest.raises(marram.InvalidArgument):
        db.run(wrong)


# -- lock() ----------------------------------------------------------------------------------------


def queue_of(db: Any, name: str) -> list[bytes]:
    """The places of whoever holds or waits for a lock."""
    return [key for key, _ in db.scan(prefix=b"marram-locks/{%s}/" % name.encode())]


@pytest.mark.slow
def test_a_lock_has_one_holder_at_a_time_and_its_token_grows(db):
    tokens: list[int] = []

    def work(_: int) -> None:
        for _ in range(3):
            with db.lock("counter") as lock:
                held = int(db.get(b"n", b"0"))
                tokens.append(lock.token)
                db.put(b"n", b"%d" % (held + 1))

    at_once(4, work)
    assert db.get(b"n") == b"12"
    assert tokens == sorted(set(tokens))
    assert queue_of(db, "counter") == []


def test_a_taken_lock_is_waited_for_in_time_and_its_object_is_not_reentrant(db):
    with db.lock("a/{b}", ttl=5) as lock:
        other = db.lock("a/{b}")
        assert other.acquire(timeout=0) is False
        assert other.acquire(timeout=0.05) is False
        assert (other.token, other.key) == (0, b"")
        assert queue_of(db, "a%2F%7Bb%7D") == [lock.key]
        if not isinstance(db, Blocking):  # there each call is another task, which would wait
            with pytest.raises(marram.InvalidArgument, match="would wait for itself"):
                lock.acquire()
        with db.lock("a"), db.lock("b"):
            pass
    assert other.acquire(timeout=DEADLINE_S)
    other.release()
    with pytest.raises(marram.LockLost):
        other.release()


def test_a_lock_that_does_not_wait_raises_locked_while_it_is_taken(db):
    with db.lock("nightly", ttl=timedelta(minutes=1), wait=False):
        for options in ({"wait": False}, {"timeout": timedelta(milliseconds=1)}):
            with pytest.raises(marram.Locked, match="nightly"), db.lock("nightly", **options):
                raise AssertionError("it has two holders")
        assert db.lock("nightly", wait=False).acquire() is False
        assert db.lock("nightly").acquire(timeout=0) is False
        with pytest.raises(marram.InvalidArgument, match="by position and by name"):
            db.lock("nightly").acquire(0, timeout=0)
    with db.lock("nightly", wait=False) as lock:
        assert lock.token


def test_a_timeout_may_be_any_real_number(tmp_path):
    with marram.open(tmp_path / "data") as db:
        for timeout in (False, True, Fraction(1, 2)):
            lock = db.lock("x")
            assert lock.acquire(timeout)
            lock.release()
        db.put(b"k", b"", Fraction(121, 2))
        assert 30 < db.ttl(b"k") <= 60.5


def test_those_who_wait_get_the_lock_in_their_order(db):
    came: list[int] = []
    locks = [db.lock("x") for _ in range(3)]

    def work(number: int) -> None:
        until(lambda: len(queue_of(db, "x")) == number + 1)
        locks[number].acquire()
        came.append(number)
        locks[number].release()

    with db.lock("x"):
        waiting = threading.Thread(target=lambda: at_once(3, work))
        waiting.start()
        until(lambda: len(queue_of(db, "x")) == 4)
        assert came == []
    waiting.join(DEADLINE_S)
    assert came == [0, 1, 2]


def test_a_lock_that_was_taken_away_is_lost_and_the_next_ones_token_is_greater(db):
    with pytest.raises(marram.LockLost), db.lock("x") as lock:
        lock.renew()
        waiting = db.lock("x")
        waiter = threading.Thread(target=waiting.acquire)
        waiter.start()
        until(lambda: len(queue_of(db, "x")) == 2)
        token = lock.token
        db.delete(lock.key)  # as its ttl does if the holder hangs
        waiter.join(DEADLINE_S)
        assert waiting.token > token
        with pytest.raises(marram.LockLost):
            lock.renew()
    waiting.release()


def test_an_error_within_a_lost_lock_is_not_hidden(db):
    with pytest.raises(ZeroDivisionError), db.lock("x") as lock:
        db.delete(lock.key)
        raise ZeroDivisionError


@pytest.mark.slow
@pytest.mark.parametrize("face", FACES)
def test_a_lock_is_renewed_while_it_is_held(face, tmp_path):
    with opened(face, tmp_path) as db, db.lock("x", ttl=1.5) as lock:
        renewal = next(db.watch(lock.key))
        assert (renewal.kind, renewal.key) == ("expire", lock.key)


def test_a_waiter_that_lost_its_place_takes_another_one(db):
    with db.lock("x"):
        waiting = db.lock("x")
        waiter = threading.Thread(target=waiting.acquire)
        waiter.start()
        until(lambda: len(queue_of(db, "x")) == 2)
        lost = queue_of(db, "x")[1]
        db.delete(lost)
    waiter.join(DEADLINE_S)
    assert waiting.key > lost
    waiting.release()


@pytest.mark.parametrize("face", ["DB", "AsyncRemoteDB"])
def test_the_lock_of_a_holder_that_died_is_free_after_its_ttl(face, tmp_path):
    with opened(face, tmp_path) as db:
        lock = db.lock("x")
        lock.acquire()
        place, token = lock.key, lock.token
        lock.release()
        db.put(place, b"", ttl=0.3)  # what a process leaves that was killed
        with db.lock("x", ttl=1.5) as other:
            assert other.token > token


def test_tokens_grow_over_restarts_and_after_clear(tmp_path):
    tokens = []
    for clears in (False, True, False):
        with marram.open(tmp_path / "data") as db:
            with db.lock("x") as lock:
                tokens.append(lock.token)
            db.put(b"marram-locks/{x}", b"%d" % (tokens[-1] + 10**6))  # a clock far ahead
            with db.lock("x") as lock:
                assert lock.token == tokens[-1] + 10**6 + 1
            if clears:
                db.clear()
                tokens.pop()
    assert tokens[0] < tokens[1]


def test_a_waiter_that_is_cancelled_leaves_the_queue(tmp_path):
    async def main() -> None:
        async with marram.open_async(tmp_path / "data") as db, db.lock("x"):
            waiter = asyncio.create_task(db.lock("x").acquire())
            prefix = b"marram-locks/{x}/"
            while len([row async for row in db.scan(prefix)]) < 2:
                await asyncio.sleep(0)
            waiter.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiter
            assert len([row async for row in db.scan(prefix)]) == 1

    asyncio.run(main())


def test_a_holder_that_is_cancelled_while_it_releases_a_lock_has_done_so(tmp_path):
    async def main() -> None:
        async with marram.open_async(tmp_path / "data", durability="none") as db:
            for turns in range(1, 12):  # at each of its steps
                lock = db.lock(str(turns))
                await lock.acquire()
                giver = asyncio.create_task(lock.release())
                for _ in range(turns):
                    await asyncio.sleep(0)
                giver.cancel()
                await asyncio.wait([giver])
                assert await db.lock(str(turns)).acquire(timeout=0)

    asyncio.run(main())


@pytest.mark.parametrize("is_waiter", [False, True])
def test_a_lock_is_left_although_that_is_cancelled_while_writes_wait(tmp_path, is_waiter):
    async def use(lock) -> None:
        async with lock:
            await asyncio.Future()

    async def main() -> None:
        async with marram.open_async(tmp_path / "data", durability="none") as db:
            if is_waiter:
                await db.lock("x").acquire()
            user, prefix = asyncio.create_task(use(db.lock("x"))), b"marram-locks/{x}/"
            while await db.count(prefix) == is_waiter:
                await asyncio.sleep(0)
            async with db.transaction(exclusive=True):
                for _ in range(10):  # as a cancel scope of anyio does
                    user.cancel()
                    await asyncio.sleep(0)
            await asyncio.wait([user])
            assert user.cancelled()
            assert await db.count(prefix) == is_waiter

    asyncio.run(main())


@pytest.mark.parametrize("wrong", [("", 1), (b"x", 1), ("x", 0), ("x", "1"), ("x", True)])
def test_a_lock_refuses_bad_arguments_at_once(tmp_path, wrong):
    with marram.open(tmp_path / "data") as db, pytest.raises(marram.InvalidArgument):
        db.lock(*wrong)


# -- memoize() -------------------------------------------------------------------------------------


def remembered(db: Any, function: Callable[..., Any], **options: Any) -> Any:
    """A function, remembered by any face and called by threads."""
    options.setdefault("name", "function")
    if not isinstance(db, Blocking):
        return db.memoize(**options)(function)

    @wraps(function)
    async def on_a_loop(*args: Any, **kwargs: Any) -> Any:
        return await asyncio.to_thread(function, *args, **kwargs)

    found = db.memoize(**options)(on_a_loop)

    def call(*args: Any, **kwargs: Any) -> Any:
        return db._loop.run(found(*args, **kwargs))

    call.forget = lambda *args: db._loop.run(found.forget(*args))  # type: ignore[attr-defined]
    call.key = found.key  # type: ignore[attr-defined]
    return call


def test_a_result_is_computed_once_and_read_as_the_annotation_says(db):
    calls = []

    def load(name: str, age: int = 7) -> User:
        calls.append((name, age))
        return User(name, age)

    found = remembered(db, load, ttl=100)
    assert found("ada") == found(name="ada") == found("ada", age=7) == User("ada", 7)
    assert found("bob", 1) == User("bob", 1)
    assert calls == [("ada", 7), ("bob", 1)]
    assert 90 < db.ttl(found.key("ada")) <= 101
    assert found.forget("ada") is True
    assert found.forget("ada") is False
    assert found("ada") == User("ada", 7)
    assert remembered(db, load, version=2)("ada") == User("ada", 7)
    assert len(calls) == 4


def test_a_result_that_there_is_no_room_for_is_given_all_the_same(tmp_path):
    with marram.open(tmp_path / "data", max_bytes=20_000) as db:
        found = db.memoize(name="function")(lambda size: "x" * size)
        assert len(found(30_000)) == 30_000
        assert db.get(found.key(30_000) + b"/claim") is None
        size = 20_000
        while size:
            with suppress(marram.StoreFull):
                db.put(b"%d" % size, b"x" * size)
            size //= 2
        assert found(5) == "xxxxx", "not even the claim fits"


def test_names_of_files_are_arguments_whatever_their_bytes_are(db):
    found = remembered(db, lambda name: len(name))
    assert found("\udcff") == 1


def test_one_caller_computes_and_the_others_wait(db):
    calls, results = [], []
    went_on = threading.Event()

    def slow(number: int) -> None:
        calls.append(number)
        assert went_on.wait(DEADLINE_S)

    found = remembered(db, slow)

    def work(number: int) -> None:
        if number == 5:
            until(lambda: calls)
            assert db.get(found.key(1)) is None
            went_on.set()
        results.append(found(1))

    at_once(6, work)
    assert calls == [1]
    assert results == [None] * 6


@pytest.mark.slow
def test_another_one_takes_over_from_one_that_died(db):
    found = remembered(db, lambda number: number + 1, hold=0.3)
    claim = found.key(1) + b"/claim"
    db.put(claim, b"killed", ttl=0.1)
    assert found(1) == 2
    assert db.get(claim) is None


def test_who_is_cancelled_before_it_computes_leaves_that_to_the_others(tmp_path):
    async def main() -> None:
        async with marram.open_async(tmp_path / "data") as db:

            @db.memoize(name="function")
            async def doubled(number: int) -> int:
                return 2 * number

            for turns in range(12):  # at each of its steps
                caller = asyncio.create_task(doubled(turns))
                for _ in range(turns):
                    await asyncio.sleep(0)
                caller.cancel()
                await asyncio.wait([caller])
                async with asyncio.timeout(DEADLINE_S):
                    assert await doubled(turns) == 2 * turns

    asyncio.run(main())


def test_who_is_cancelled_while_a_thread_claims_leaves_that_to_the_others(tmp_path, monkeypatch):
    claims, may_go = threading.Event(), threading.Event()

    async def slow(*args: Any) -> Any:
        claims.set()
        may_go.wait(DEADLINE_S)
        return await _claim(*args)

    async def main(db: marram.DB) -> None:
        @db.memoize(name="function")
        async def doubled(number: int) -> int:
            return 2 * number

        with monkeypatch.context() as patched:
            patched.setattr("marram.api.memo.claims._claim", slow)
            caller = asyncio.create_task(doubled(1))
            await asyncio.to_thread(claims.wait, DEADLINE_S)
            caller.cancel()
            await asyncio.wait([caller], timeout=0.05)
            may_go.set()
            await asyncio.wait([caller])
        assert caller.cancelled()
        async with asyncio.timeout(DEADLINE_S):
            assert await doubled(1) == 2

    with marram.open(tmp_path / "data") as db:
        asyncio.run(main(db))


def test_an_exception_is_not_kept(db):
    calls = []

    def fail_once(number: int) -> int:
        calls.append(number)
        if len(calls) == 1:
            raise ZeroDivisionError
        return number

    found = remembered(db, fail_once)
    errors = []

    def work(_: int) -> None:
        try:
            assert found(3) == 3
        except ZeroDivisionError as error:
            errors.append(error)

    at_once(4, work)
    assert (len(calls), len(errors)) == (2, 1)


def test_who_has_no_room_for_a_thread_or_another_call_leaves_no_claim(tmp_path, monkeypatch):
    def fail(*_: Any, **__: Any) -> None:
        raise RecursionError

    with marram.open(tmp_path) as db:
        found = remembered(db, abs)
        monkeypatch.setattr("marram.api.recipes.leases.Lease.keep", fail)
        with pytest.raises(RecursionError):
            found(3)
        assert list(db) == []


def test_what_was_being_computed_when_it_was_forgotten_is_not_kept(db):
    calls = []

    def load(number: int) -> int:
        calls.append(number)
        if len(calls) == 1:
            at_once(1, lambda _: found.forget(number))
        return len(calls)

    found = remembered(db, load, ignore=("found",))
    assert [found(0), found(0), found(0)] == [1, 2, 2]


def test_a_result_that_other_code_has_kept_is_computed_again(db):
    def old() -> str:
        return "ada"

    def new() -> User:
        return User("ada", 36)

    assert remembered(db, old, track_code=False)() == "ada"
    for _ in range(2):
        assert remembered(db, new, track_code=False)() == User("ada", 36)


def test_a_function_that_needs_its_own_result_gets_an_error(tmp_path):
    with marram.open(tmp_path / "data") as db:

        @db.memoize()
        def count(number: int) -> int:
            return count(max(number - 1, 1)) + 1

        with pytest.raises(marram.InvalidArgument, match="its own result"):
            count(3)
        assert len(db) == 0


@pytest.mark.parametrize("face", ["DB", "RemoteDB"])
def test_a_blocking_handle_remembers_coroutine_functions(face, tmp_path):
    calls = []
    with opened(face, tmp_path) as db:

        @db.memoize()
        async def double(number: int) -> int:
            calls.append(number)
            await asyncio.sleep(0)
            return 2 * number

        async def main() -> list[int]:
            found = await asyncio.gather(*(double(number % 2) for number in range(8)))
            assert await double.forget(1)
            return found

        assert asyncio.run(main()) == [0, 2] * 4
        assert sorted(calls) == [0, 1]


def test_arguments_that_differ_have_keys_that_differ(tmp_path):
    with marram.open(tmp_path / "data") as db:

        @db.memoize(ignore=("log",), name="a {b}")
        def function(*args: Any, log: Any = None, **kwargs: Any) -> None: ...

        day = datetime.date(2026, 1, 2)
        different: list[Any] = [
            1,
            1.0,
            True,
            "1",
            b"1",
            None,
            (1,),
            [1],
            {1},
            frozenset((1,)),
            {1: 1},
            {"1": 1},
            User("1"),
            User,
            day,
            str(day),
            Colour.RED,
            "red",
            (),
            [(1,)],
            [[1]],
            Rights(8),
            Rights(16),
        ]
        keys = {function.key(value) for value in different}
        assert (
            len(keys | {function.key(), function.key(a=1), function.key(b=1)}) == len(different) + 3
        )
        assert function.key({"a", "b"}) == function.key({"b", "a"})
        assert function.key(a=1, b=2, log=print) == function.key(a=1, b=2) != function.key(b=2, a=1)
        assert function.key({"a": 1, "b": 2}) != function.key({"b": 2, "a": 1})
        for value in (object(), threading.Lock()):
            with pytest.raises(marram.InvalidType, match="ignore="):
                function(value)


def test_functions_that_are_made_alike_differ_by_what_is_around_them(tmp_path):
    with marram.open(tmp_path / "data") as db:

        def times(factor: int) -> Any:
            calls = [factor]

            @db.memoize()
            def product(number: int) -> int:
                calls.append(number)
                return factor * number

            return product

        assert [times(factor)(7) for factor in (2, 3, 2)] == [14, 21, 14]
        assert len(db) == 2


def test_what_cannot_be_remembered_is_refused_when_it_is_decorated(tmp_path):
    def method(self: Any) -> None: ...
    def strange() -> complex: ...

    with marram.open(tmp_path / "data") as db:
        for function, options in (
            (method, {}),
            (method, {"ignore": ("me",)}),
            (strange, {}),
            (print, {"ttl": 0}),
            (lambda: 1, {}),
            (partial(max, 1), {}),
            (max, {"ttl": max}),
        ):
            with pytest.raises(marram.InvalidArgument):
                db.memoize(**options)(function)
        assert db.memoize(ignore=("self",))(method)(5) is None

    async def main() -> None:
        async with marram.open_async(tmp_path / "data") as db:
            with pytest.raises(marram.InvalidType, match="async def"):
                db.memoize()(len)

    asyncio.run(main())


# -- typed() ---------------------------------------------------------------------------------------


def test_what_a_typed_view_cannot_read_it_does_not_take(db):
    db.put(b"n/x", b"no number")
    with pytest.raises(marram.WrongType):
        view(db, str, int, prefix="n/").pop("x")
    assert db.get(b"n/x") == b"no number"


def test_a_typed_view_reads_and_writes_its_types(db):
    users = view(db, str, User, prefix="users/")
    assert users.get("ada") is None
    assert users.get("ada", 5) == 5
    users.put("ada", User("Ada", 36))
    users.put("bob", User("Bob"), ttl=100)
    assert users.get("ada") == User("Ada", 36)
    assert db.get(b"users/ada") == b'{"name":"Ada","age":36}'
    assert 90 < db.ttl(b"users/bob") <= 101
    assert users.get_many(["bob", "x", "ada"]) == [User("Bob"), None, User("Ada", 36)]
    assert users.setdefault("ada", User("no")) == User("Ada", 36)
    assert users.setdefault("cy", User("Cy")) == User("Cy")
    assert users.pop("cy") == User("Cy")
    assert users.pop("cy", None) is None
    with pytest.raises(marram.NotFound):
        users.pop("cy")
    assert users.delete("bob") is True
    assert users.delete("bob") is False


def test_a_view_sees_the_keys_below_its_prefix_in_their_order(db):
    apart = {b"a": b"x", b"{n}.": b"x", b"{n}0": b"x", b"z": b"x"}
    for key, value in apart.items():
        db.put(key, value)
    squares = view(db, int, int, prefix=b"{n}/")
    numbers = [-(2**70), -256, -1, 0, 5, 300, 2**70]
    squares.put_many({number: number * 2 for number in reversed(numbers)})
    assert [key for key, _ in squares.scan()] == numbers
    assert list(squares.scan(start=-1, stop=300)) == [(-1, -2), (0, 0), (5, 10)]
    assert [key for key, _ in squares.scan(reverse=True, limit=2)] == [2**70, 300]
    assert (squares.count() if isinstance(db, Blocking) else len(squares)) == len(numbers)
    assert db.get(b"{n}/\x81\x05") == b"10"
    squares.clear()
    assert dict(db.scan()) == apart


def test_tuples_are_found_and_removed_by_their_first_items(db):
    visits = view(db, tuple[str, int], "bytes", prefix="{v}")
    visits.put_many(
        [(("ada", 10), b"a"), (("ada", 9), b"b"), (("ad", 99), b"c"), (("adam", 1), b"d")]
    )
    assert [key for key, _ in visits.scan(("ada",))] == [("ada", 9), ("ada", 10)]
    assert [key for key, _ in visits.scan()] == [("ad", 99), ("ada", 9), ("ada", 10), ("adam", 1)]
    visits.clear(("ada",))
    assert [key for key, _ in visits.scan()] == [("ad", 99), ("adam", 1)]


def test_what_is_not_of_the_views_types_raises_and_names_the_key(db):
    users = view(db, str, User)
    db.put(b"ada", b"[1]")
    with pytest.raises(marram.WrongType, match="'ada' does not fit this view"):
        users.get("ada")
    with pytest.raises(marram.WrongType, match="'ada' does not fit this view"):
        list(users.scan())
    for wrong in (lambda: users.get(b"ada"), lambda: users.put("ada", {"name": "x"})):
        with pytest.raises(marram.InvalidType):
            wrong()
    assert db.get(b"ada") == b"[1]"


def test_a_view_works_on_a_transaction_a_snapshot_and_a_batch(db):
    users = db.typed(str, User, prefix="{u}")

    def on(part: Any) -> Any:
        found = users.on(getattr(part, "_thing", part))
        return Blocking(db._loop, found) if isinstance(db, Blocking) else found

    with db.batch() as batch:
        on(batch).put("ada", User("Ada", 36))
        on(batch).put("bob", User("Bob"))
    with db.snapshot() as snapshot, db.transaction() as t:
        mine = on(t)
        mine.put("ada", User(mine.get("ada").name, 37))
        mine.delete("bob")
        assert list(mine.scan()) == [("ada", User("Ada", 37))]
        assert on(snapshot).get("bob") == User("Bob")
        assert [name for name, _ in on(snapshot).scan("a")] == ["ada"]
    assert db.get(b"{u}ada") == b'{"name":"Ada","age":37}'
    assert db.get(b"{u}bob") is None


@pytest.mark.parametrize("face", ["DB", "RemoteDB"])
def test_the_views_of_blocking_handles_are_mappings(face, tmp_path):
    with opened(face, tmp_path) as db:
        db.put(b"other", b"x")
        names = db.typed(str, "json", prefix="n/")
        names["b"] = [1, None]
        names.update({"a": 1}, c="é")
        assert dict(names) == {"a": 1, "b": [1, None], "c": "é"}
        assert list(reversed(names)) == ["c", "b", "a"]
        assert (len(names), "a" in names, "x" in names, bool(names)) == (3, True, False, True)
        assert names.popitem() == ("a", 1)
        assert [names.pop("c", value) for _, value in names.items()] == ["é", "é"]
        del names["b"]
        with pytest.raises(marram.NotFound):
            del names["b"]
        with pytest.raises(KeyError):
            names["b"]
        names.clear()
        assert list(names) == []
        with pytest.raises(marram.NotFound):
            names.popitem()
        assert db.keys() == [b"other"]


def test_results_of_earlier_releases_keep_their_keys(tmp_path):
    scale = 3

    def function(a: int, b: str = 'é"\n\ud800', c: Any = (1.5, True)) -> int:
        return scale

    with marram.open(tmp_path) as db:
        key = db.memoize(name="f", track_code=False)(function).key(-12)
    assert key == b"marram-memo/f/0/{a8e27d125a46486bed824766017a3a2a}"
