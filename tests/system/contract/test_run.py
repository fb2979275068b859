"""run() with once= and exclusive=, and its giving up, on every handle.

The functions are coroutines that await through done(), so they work on both kinds of handle.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import date

import pytest

import marram
from marram.api.recipes import once, retry
from marram.api.recipes.coroutines import done, finished
from marram.api.recipes.exclusive import _lines
from tests.api.client.faces import Blocking
from tests.beside import beside
from tests.depth import deep
from tests.polling import until
from tests.system.contract.backends import BACK_END_OF, SHARDS
from tests.system.contract.views import waited


@dataclass
class Receipt:
    number: int


class Sale:
    """A function for run() that counts its calls, and adds 1 to the key {s}/sold."""

    def __init__(self, db):
        self.calls, self._counts = 0, db.dict("{s}", int)

    async def __call__(self, t):
        self.calls += 1
        return await done(self._counts.on(t).increment("sold"))


@pytest.fixture
def local(tmp_path):
    """A handle for the tests in which the back end plays no part."""
    with marram.open(tmp_path, durability="none") as opened:
        yield opened


async def increment_beside(db, key):
    """Change a key as another writer, from inside a function of run()."""
    if isinstance(db, Blocking):
        await asyncio.create_task(db._thing.increment(key))
    else:
        beside(db.increment, key)


def has_read_a_marker(t):
    """Whether once= has made a transaction. The servers in this process make others at any time."""
    return any(key.startswith(once.ONCE) for key in t._done.keys)


def fail_commits(monkeypatch, *faults):
    """Make the next commits of once= raise. faults: whether each commits first, and its error."""
    left = list(faults)
    blocking, asynchronous = marram.Transaction.commit, marram.AsyncTransaction.commit

    async def failing(commit, t):
        commits, error = left.pop(0) if left and has_read_a_marker(t) else (True, None)
        if commits:
            await done(commit(t))
        if error:
            raise error("planted")

    monkeypatch.setattr(marram.Transaction, "commit", lambda t: finished(failing(blocking, t)))
    monkeypatch.setattr(marram.AsyncTransaction, "commit", lambda t: failing(asynchronous, t))


# -- once= -----------------------------------------------------------------------------------------


@pytest.mark.parametrize("result", [None, ("a", {date.max: b"\xff"})], ids=["None", "plain"])
def test_a_second_call_with_a_name_returns_the_first_result(db, result):
    async def sell(t):
        await sale(t)
        return result

    sale = Sale(db)
    assert [db.run(sell, once="{s}1"), db.run(sell, once="{s}1")] == [result] * 2
    assert (sale.calls, db.run(sale, once="{s}2"), db.get(b"{s}/sold")) == (1, 2, b"2")


def test_concurrent_calls_with_one_name_commit_once_and_agree(db):
    sale = Sale(db)
    with ThreadPoolExecutor(4) as threads:
        results = list(threads.map(lambda n: db.run(sale, once=f"{{s}}{n // 4}"), range(12)))
    assert sorted(results[::4]) == [1, 2, 3]
    assert results == [each for each in results[::4] for _ in range(4)]
    assert db.get(b"{s}/sold") == b"3"


def test_a_name_is_kept_for_its_time_and_belongs_to_no_view(db):
    sale = Sale(db)
    db.run(sale, once="{s}1")
    db.run(sale, once="{s}2", keep=1000)
    assert 900 < db.ttl(b"marram-once/{s}2") < 1100 < 6 * 86400 < db.ttl(b"marram-once/{s}1")
    assert list(waited(db, db.typed(str, int)).scan()) == [("{s}/sold", 2)]
    db.expire(b"marram-once/{s}2", 0)
    assert db.run(sale, once="{s}2") == 3


@pytest.mark.parametrize(
    ("end", "error", "text"),
    [
        (lambda t: 1 / 0, ZeroDivisionError, "zero"),
        (lambda t: [Receipt(1)], marram.InvalidType, "it has a Receipt. Return plain data"),
        (lambda t: t.commit(), marram.InvalidArgument, "must not commit"),
    ],
    ids=["exception", "result", "commit"],
)
def test_a_call_that_fails_writes_nothing_and_leaves_its_name_unused(local, end, error, text):
    async def fail(t):
        await sale(t)
        return await done(end(t))

    sale = Sale(local)
    with pytest.raises(error, match=text):
        local.run(fail, once="{s}1")
    local.run(lambda t: t.rollback(), once="{s}1")
    assert local.count() == 0
    assert local.run(sale, once="{s}1") == 1


def test_a_name_and_its_time_are_checked(local):
    for wrong in ({"once": ""}, {"once": 7}, {"once": "{s}", "keep": 0}):
        with pytest.raises(marram.InvalidArgument, match=[*wrong][-1]):
            local.run(print, **wrong)


def test_with_several_shards_a_name_needs_the_tag_of_the_keys(db, face):
    # Each of the two shards has one of these tags.
    sale, names, refused = Sale(db), ["a", "b", "c", "d", "{a}", "{b}"], 0
    for name in names:
        try:
            db.run(sale, once=name)
        except marram.CrossSlot as error:
            refused += "must have the {tag}" in str(error)
    assert refused == (5 if BACK_END_OF[face] == SHARDS else 0)
    assert int(db.get(b"{s}/sold")) == len(names) - refused


@pytest.mark.parametrize(
    ("has_committed", "exclusive"), [(False, False), (True, False), (True, True)]
)
def test_an_unknown_outcome_is_settled(db, monkeypatch, has_committed, exclusive):
    sale = Sale(db)
    fail_commits(monkeypatch, (has_committed, marram.OutcomeUnknown))
    assert db.run(sale, once="{s}1", exclusive=exclusive) == 1
    assert (sale.calls, db.get(b"{s}/sold")) == (1 if has_committed else 2, b"1")


def test_a_commit_in_flight_cannot_land_after_the_repeated_function_has_raised(db, monkeypatch):
    async def sell(t):
        await sale(t)
        if sale.calls > 1:
            raise marram.DoNotRetry("the offer has ended")

    sale = Sale(db)
    # This transaction stands for the first commit, which is still on its way to the store.
    with db.transaction() as in_flight:
        in_flight.get(b"marram-once/{s}1")
        in_flight.put(b"marram-once/{s}1", b"1")
        fail_commits(monkeypatch, (False, marram.OutcomeUnknown))
        with pytest.raises(marram.DoNotRetry):
            beside(db.run, sell, once="{s}1")
        with pytest.raises(marram.Conflict):
            in_flight.commit()
    assert (db.run(sale, once="{s}1"), sale.calls) == (1, 3)


def test_an_unknown_outcome_of_the_functions_own_is_passed_on(local):
    async def pay_elsewhere(t):
        await sale(t)
        raise marram.OutcomeUnknown("of another store")

    sale = Sale(local)
    with pytest.raises(marram.OutcomeUnknown, match=r"^of another store"):
        local.run(pay_elsewhere, once="{s}1")
    assert (sale.calls, local.count()) == (1, 0)


def test_settling_waits_for_a_store_that_is_away(local, monkeypatch):
    away = [(False, error) for error in (marram.NotLeader, marram.OutcomeUnknown)]
    fail_commits(monkeypatch, (False, marram.OutcomeUnknown), *away)
    assert local.run(Sale(local), once="{s}1") == 1


@pytest.mark.parametrize(
    "error", [marram.ConnectionLost, marram.StoreFailed, marram.InvalidArgument]
)
def test_an_outcome_that_cannot_be_settled_stays_unknown(local, monkeypatch, error):
    monkeypatch.setattr(once, "_SETTLE_S", 0)
    fail_commits(monkeypatch, (True, marram.OutcomeUnknown), (False, error))
    with pytest.raises(marram.OutcomeUnknown, match="could not find out"):
        local.run(Sale(local), 1, once="{s}1")
    assert local.run(Sale(local), once="{s}1") == 1


def test_a_call_ends_if_the_outcome_of_each_of_its_commits_is_unknown(local, monkeypatch):
    monkeypatch.setattr(once, "_SETTLE_S", 0)
    lost, settled = (False, marram.OutcomeUnknown), (True, None)
    fail_commits(monkeypatch, lost, settled, lost, settled)
    with pytest.raises(marram.OutcomeUnknown):
        local.run(Sale(local), once="{s}1")


def test_settling_does_not_repeat_a_commit_whose_marker_may_have_expired(tmp_path, monkeypatch):
    def commit_and_outlast_the_marker(t):
        is_planted = has_read_a_marker(t)
        commit(t)
        if is_planted:
            until(lambda: b"marram-once/1" not in db, "the marker's expiry")
            raise marram.OutcomeUnknown("planted")

    commit = marram.Transaction.commit
    monkeypatch.setattr(marram.Transaction, "commit", commit_and_outlast_the_marker)
    with marram.open(tmp_path) as db:
        with pytest.raises(marram.OutcomeUnknown, match="longer keep"):
            db.run(Sale(db), once="1", keep=0.02)
        assert db[b"{s}/sold"] == b"1"


@pytest.mark.parametrize("policy", ["lru", "ttl", "random"])
def test_a_marker_is_not_evicted(tmp_path, policy):
    with marram.open(tmp_path, max_bytes=100_000, eviction=policy, durability="none") as db:
        db.run(lambda _: "first", once="1", keep=100)
        for number in range(500):
            db.put(b"%d" % number, bytes(1000), ttl=1000)
        assert len(db) < 200
        assert db.run(lambda _: "second", once="1") == "first"


# -- a popular key ---------------------------------------------------------------------------------


def test_exclusive_calls_do_not_conflict(db):
    sale = Sale(db)
    with ThreadPoolExecutor(4) as threads:
        results = threads.map(lambda _: db.run(sale, 1, exclusive=True), range(8))
        assert sorted(results) == list(range(1, 9))


def test_a_call_that_does_not_get_its_turn_writes_nothing_and_delays_no_later_one(db, monkeypatch):
    def refused():
        with pytest.raises(marram.Locked):
            db.run(sale, exclusive=True)

    async def hold(_):
        monkeypatch.setattr(retry, "_PATIENCE_S", 0.01)
        with ThreadPoolExecutor(1) as other:
            second = other.submit(refused)
            await asyncio.wrap_future(second) if isinstance(db, Blocking) else second.result()
        monkeypatch.undo()

    sale = Sale(db)
    db.run(hold, exclusive=True)
    assert db.run(sale, exclusive=True) == 1


def test_only_one_exclusive_call_of_a_handle_keeps_other_writers_waiting(local, monkeypatch):
    begun, begin = [], retry._begin_exclusive
    monkeypatch.setattr(retry, "_begin_exclusive", lambda *args: begun.append(1) or begin(*args))
    with ThreadPoolExecutor(3) as threads, local.transaction(exclusive=True):
        calls = [threads.submit(local.run, Sale(local), exclusive=True) for _ in range(3)]
        until(lambda: begun and (len(begun) == 3 or [*map(len, _lines.values())] == [3]))
        assert len(begun) == 1
    assert sorted(call.result() for call in calls) == [1, 2, 3]


def test_an_exclusive_call_that_fails_gives_up_its_turn(db):
    def fail(_):
        raise marram.Unsupported("of the function")

    with pytest.raises(marram.Unsupported, match="of the function"):
        db.run(fail, exclusive=True)
    assert db.run(Sale(db), exclusive=True) == 1


def test_the_last_conflict_names_the_key_that_has_changed_and_a_remedy(db):
    async def overtaken(t):
        for key in (b"{s}a", b"{s}b", b"{s}c", b"{s}popular", b"{s}d"):
            await done(t.get(key))
        t.put(b"{s}a", b"1")
        await increment_beside(db, b"{s}popular")

    with pytest.raises(marram.Conflict, match=r"number 2 on b'\{s\}popular': .*exclusive=True"):
        db.run(overtaken, attempts=2)


@pytest.mark.parametrize(("seconds_each", "attempts"), [(10, 50), (0.25, 122)])
def test_run_gives_up_after_both_50_attempts_and_30_seconds(
    tmp_path, monkeypatch, seconds_each, attempts
):
    async def overtaken(t):
        await sale(t)
        await increment_beside(db, b"{s}/sold")

    def countdown(seconds):
        return lambda: seconds - (sale.calls - 1) * seconds_each

    monkeypatch.setattr(retry, "countdown", countdown)
    monkeypatch.setattr(retry, "backoff", lambda *_: float)
    with marram.open(tmp_path, durability="none") as db:
        sale = Sale(db)
        with pytest.raises(marram.Conflict, match="sold"):
            db.run(overtaken)
    assert sale.calls == attempts


@pytest.mark.parametrize(("quick_s", "pauses"), [(1000, [1, 1, 1]), (1e-9, [1, 20, 20])])
def test_slow_attempts_get_longer_pauses(local, monkeypatch, quick_s, pauses):
    async def overtaken(t):
        await Sale(local)(t)
        await increment_beside(local, b"{s}/sold")

    async def pause(_, seconds):
        seen.append(seconds)

    seen = []
    monkeypatch.setattr(retry, "_QUICK_S", quick_s)
    monkeypatch.setattr(retry, "backoff", lambda *_: lambda: 1)
    monkeypatch.setattr(retry, "pause", pause)
    with pytest.raises(marram.Conflict):
        local.run(overtaken, attempts=4)
    assert seen == pauses


@pytest.mark.slow
@pytest.mark.parametrize("exclusive", [False, True])
def test_no_sale_of_80_threads_on_one_key_fails(tmp_path, exclusive):
    with marram.open(tmp_path) as db, ThreadPoolExecutor(80) as threads:
        sale, count = Sale(db), deep(600)
        results = threads.map(lambda _: db.run(sale, exclusive=exclusive), range(count))
        assert sorted(results) == list(range(1, count + 1))
