"""A function's key has the values that each call computes with, and no other's ignore=."""

from __future__ import annotations

import asyncio
import datetime
import decimal
import json
import math
import types
from dataclasses import dataclass
from functools import wraps

import pytest

import marram


@pytest.fixture(scope="module")
def db(tmp_path_factory):
    with marram.open(tmp_path_factory.mktemp("store"), durability="none") as db:
        yield db


def declared_first(db, value):
    rate = None

    @db.memoize()
    def answer():
        return rate

    rate = value
    return answer


def through_a_helper(db, value):
    rate = None

    def helper():
        return rate

    @db.memoize()
    def answer():
        return helper()

    rate = value
    return answer


def last_of_a_loop(db, value):
    functions = []
    for rate in (0, value):

        @db.memoize()
        def answer():
            return rate  # noqa: B023 - all functions see the last value

        functions.append(answer)
    return functions[0]


def as_an_attribute(db, value):
    @db.memoize()
    def answer():
        return answer.rate

    answer.rate = value
    return answer


def as_a_helpers_attribute(db, value):
    def helper():
        pass

    helper.rate = None

    @db.memoize()
    def answer():
        return helper.rate

    helper.rate = value
    return answer


@pytest.mark.parametrize(
    "make",
    [declared_first, through_a_helper, last_of_a_loop, as_an_attribute, as_a_helpers_attribute],
)
def test_what_is_assigned_between_the_def_and_the_first_call_counts(db, make):
    assert [make(db, value)() for value in (2, 3, 0)] == [2, 3, 0]
    assert make(db, 2).forget()


def test_a_variable_that_a_loop_assigns_after_the_def_counts_in_each_turn(db):
    found = []
    for value in (2, 3):

        @db.memoize()
        def answer():
            return rate  # noqa: B023 - it is called within the turn

        rate = value
        found.append(answer())
    assert found == [2, 3]


def test_the_attributes_of_an_ignored_function_do_not_count(db):
    def make(value):
        @db.memoize(ignore=("answer",))
        def answer():
            return answer.started

        answer.started = value
        return answer

    assert make(2).key() == make(3).key()


@pytest.mark.parametrize("track_code", [True, False])
def test_a_variable_that_is_assigned_again_gives_no_old_result(db, track_code):
    rate, calls = 2, []

    def helper():
        return rate

    @db.memoize(track_code=track_code)
    def answer():
        calls.append(1)
        return repr(helper())

    for rate in (2, 2.0, 3, 2, 3):
        assert answer() == repr(rate)
    assert len(calls) == 3


@dataclass
class Options:
    rate: int


def test_data_that_is_changed_in_place_gives_no_old_result(db):
    options, table, large = Options(1), {"rates": [10]}, [0] * 1000

    @db.memoize()
    def answer():
        return options.rate + table["rates"][0] + len(large)

    found = [answer()]
    options.rate = 2
    found.append(answer())
    table["rates"][0] = 20
    found.append(answer())
    large.append(0)
    assert [*found, answer()] == [1011, 1012, 1022, 1023]


@pytest.mark.parametrize("track_code", [True, False])
def test_a_large_list_or_an_array_that_is_changed_in_place_gives_no_old_result(db, track_code):
    large, array = [0] * 1000, pytest.importorskip("numpy").zeros(2)
    answer = db.memoize(name="f", track_code=track_code)(lambda: int(large[0] + array[0]))
    found = [answer()]
    large[0] = 1
    found.append(answer())
    array[0] = 1
    assert [*found, answer()] == [0, 1, 2]


def raise_count(counts):
    counts["calls"] += 1


def test_a_functions_own_state_invalidates_nothing(db):
    counts, seen, client, done, rate = {"calls": 0}, {}, None, 0, 1

    def connect():
        nonlocal client
        client = client or types.SimpleNamespace()

    @db.memoize()
    def answer(number):
        connect()
        raise_count(counts)
        seen[number] = client
        print(done)
        return number * rate

    for done in range(6):
        assert answer(done % 2) == done % 2
    assert counts == {"calls": 2}
    rate = 2
    assert [answer(1), answer(1), counts] == [2, 2, {"calls": 3}]


@pytest.mark.parametrize("is_async", [False, True])
def test_a_result_is_not_stored_if_a_variable_was_assigned_meanwhile(db, is_async):
    rate = 2

    def assign():
        nonlocal rate
        rate = 3

    def answer(meanwhile):
        meanwhile()
        return rate

    async def awaited(meanwhile):
        return answer(meanwhile)

    memoized = db.memoize(ignore=("meanwhile",))(awaited if is_async else answer)
    run = asyncio.run if is_async else int
    assert run(memoized(assign)) == 3
    rate = 2
    assert run(memoized(int)) == 2


def test_another_store_counts_by_its_place_and_the_own_store_does_not(tmp_path):
    def reader(cache, source):
        return cache.memoize(name="reader")(lambda: source.get(b"name"))

    with (
        marram.open(tmp_path / "ada", durability="none") as ada,
        marram.open(tmp_path / "bob", durability="none") as bob,
    ):
        ada[b"name"], bob[b"name"] = b"Ada", b"Bob"
        for tenants in ((ada, bob), (ada.typed(bytes, bytes), bob.typed(bytes, bytes))):
            assert [reader(ada, each)() for each in tenants] == [b"Ada", b"Bob"]
        assert reader(ada, ada).key() == reader(bob, bob).key()


def test_a_counter_that_another_function_has_raised_does_not_count(db):
    calls = 0

    def count():
        nonlocal calls
        calls += 1
        return calls

    first, second = (db.memoize()(count) for _ in range(2))
    assert [first(), second()] == [1, 1]


def test_a_memoized_helper_does_not_ignore_the_variables_of_the_others_in_a_list(db):
    def logged(setting):
        return db.memoize(name="logged", ignore=("setting",))(lambda: setting and None)

    def scaled(setting):
        return lambda: setting

    run = db.memoize(name="run")(lambda steps: [step() for step in steps])
    assert [run([logged(1), scaled(n)]) for n in (2, 3)] == [[None, 2], [None, 3]]
    assert run.key([logged(1)]) == run.key([logged(2)])


@pytest.mark.parametrize(
    ("base", "one", "other"),
    [
        (Exception, ("a",), ("b",)),
        (datetime.date, (2026, 1, 1), (2026, 1, 2)),
        (decimal.Decimal, (1,), (2,)),
        (complex, (1,), (2,)),
        (bytearray, (b"a",), (b"b",)),
    ],
)
def test_a_dataclass_counts_by_the_content_of_its_base(db, monkeypatch, base, one, other):
    kind = dataclass(init=False)(type("Extended", (base,), {}))
    monkeypatch.setitem(globals(), "Extended", kind)
    key = db.memoize(name="f")(lambda value: 0).key
    assert key(kind(*one)) == key(kind(*one)) != key(kind(*other))


def test_a_module_counts_as_the_self_of_a_method(db):
    key = db.memoize(name="f")(lambda value: 0).key
    assert key(types.MethodType(repr, json)) != key(types.MethodType(repr, math))


def test_a_folder_is_no_library_because_its_name_ends_in_packages(db):
    client = types.SimpleNamespace(model="a")

    @wraps(lambda: 0)
    def wrapper():
        return client.model

    wrapper.__code__ = wrapper.__code__.replace(co_filename="/srv/our-packages/shop.py")
    with pytest.raises(marram.InvalidType, match="client"):
        db.memoize(name="shop")(wrapper)
