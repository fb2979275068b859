"""A result comes back as it was, or is refused; and what allow_pickle=True adds."""

import asyncio
import datetime
import itertools
import pickle
import random
import sys
import threading
import tracemalloc
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any
from urllib.parse import urlparse
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import pytest

import marram
from marram.api.codecs import plain
from marram.api.codecs.values import value_codec

DAY = datetime.date(2026, 1, 2)
CONVERTED = [
    (Any, defaultdict(list, {2: ["ab"]}), {"2": ["ab"]}),
    (Any, urlparse("file:///a"), ["file", "", "/a", "", "", ""]),
    (dict, defaultdict(list, a={1: 2}), {"a": {"1": 2}}),
]


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def returning(db, kind, result, **options):
    """Return a memoized function with this annotation, which fails if it has to run twice."""

    def function(argument=None):
        return results.pop()

    results, function.__annotations__ = [result], {"return": kind}
    return db.memoize(name=f"{kind} {result!r}", ignore=("results",), **options)(function)


def test_a_result_that_would_be_converted_is_refused_unless_its_format_was_chosen(db):
    for kind, result, converted in CONVERTED:
        with pytest.raises(marram.InvalidType, match=r"value=.*allow_pickle=True"):
            returning(db, kind, result)()
        assert len(db) == 0
        assert returning(db, kind, result, value="json", version=1)() == converted
        db.clear()


def test_a_container_that_json_would_change_comes_back_as_it_was(db):
    for kind, result in ((dict, {"a": {1: 2}}), (Sequence[int], (1,)), (Sequence[int] | None, ())):
        function = returning(db, kind, result)
        assert function() == function() == result


def test_an_open_annotation_takes_all_plain_data_and_an_exact_one_does_not(db):
    for kind in (dict, dict[str, Any], dict[str, list] | None):
        for result in ({"a": [DAY]}, {1: []}, {"a": []}):
            function = returning(db, kind, result)
            assert function() == function() == result
        assert db[function.key()] == b'{"a":[]}'
    with pytest.raises(marram.InvalidType, match="is not of type int"):
        returning(db, dict[str, int], {"a": DAY})()


def test_each_refusal_names_allow_pickle(db):
    frame = pd.DataFrame()
    for kind, result, argument in ((Any, frame, 1), (pd.DataFrame, 1, 1), (Any, 1, frame)):
        with pytest.raises(marram.InvalidType, match="allow_pickle=True"):
            returning(db, kind, result)(argument)


def test_with_pickle_no_result_is_converted_or_refused(db):
    @dataclass
    class Local:  # it has no pickle
        at: datetime.datetime

    local = Local(datetime.datetime(2026, 1, 2, tzinfo=ZoneInfo("Europe/Berlin")))
    more = [(pd.DataFrame, pd.DataFrame({"a": [1]})), (Local, local), ("Unknown", 1)]
    for kind, result, *_ in CONVERTED + more:
        function = returning(db, kind, result, allow_pickle=True)
        assert repr(function()) == repr(function()) == repr(result)
    for result in (threading.Lock(), lambda: 1):
        with pytest.raises(marram.InvalidType, match=r"pickle|local"):
            returning(db, Any, result, allow_pickle=True)()


def test_a_function_without_the_option_has_other_keys_and_never_unpickles(db, monkeypatch):
    pickling, other = (returning(db, Any, 1, allow_pickle=each) for each in (True, False))
    posing = returning(db, Any, 1, version="0+pickle")
    assert len({pickling.key(), other.key(), posing.key()}) == 3
    db[other.key()] = db[pickling.key()] = b"p" + pickle.dumps(2)
    assert pickling() == 2
    monkeypatch.delattr(pickle, "loads")
    assert other() == 1
    assert other.forget_all() == 2


class Point(SimpleNamespace):
    def doubled(self):
        return Point(x=2 * self.x)


def test_a_pickle_whose_class_is_gone_is_computed_again(db, monkeypatch):
    function = returning(db, Any, 1, allow_pickle=True)
    db[function.key()] = b"p" + pickle.dumps(Point())
    monkeypatch.delattr(sys.modules[__name__], "Point")
    assert function() == 1


def test_other_arguments_count_by_their_pickles(db):
    def arguments():
        for number in (1, 2):
            endless = [number]
            endless.append(endless)
            yield from (pd.DataFrame({"a": [number]}), {"at": [Point(x=number)]}, endless)

    key = returning(db, Any, 1, allow_pickle=True).key
    assert [*map(key, arguments())] == [*map(key, arguments())]
    assert len({*map(key, arguments())}) == 6
    doubled = db.memoize(allow_pickle=True)(Point.doubled)
    assert [doubled(Point(x=x)).x for x in (1, 2)] == [2, 4]
    waited = db.memoize(allow_pickle=True)(asyncio.sleep)
    assert asyncio.run(waited(0, Point(x=1))) == Point(x=1)


def test_an_argument_whose_pickle_would_give_wrong_results_stays_refused(db):
    function = returning(db, Any, 1, allow_pickle=True)
    generators = random.Random(1), np.random.default_rng(1), np.random.RandomState(1)
    for part in (*generators, itertools.count(), db.dict("a"), threading.Lock()):
        for argument in (part, Point(inner=[part])):
            with pytest.raises(marram.InvalidType, match="pickle cannot count either"):
                function(argument)


def test_times_are_stored_while_a_test_freezes_the_clock_and_afterwards(monkeypatch):
    real, auto = datetime.datetime, value_codec("auto")
    stored = auto.encode(real(2026, 1, 2))
    plain._class_of.cache_clear()
    plain._by_class.clear()
    with monkeypatch.context() as frozen:
        fake = type("FakeDatetime", (real,), {"__module__": "freezegun.api"})
        frozen.setattr(datetime, "datetime", fake)
        assert type(auto.decode(stored)) is real
        assert auto.encode(fake(2026, 1, 2)) == stored
        assert value_codec(fake).encode(fake(2026, 1, 2)) == b'"2026-01-02T00:00:00"'
    assert auto.encode(real(2026, 1, 2)) == stored


def test_a_sentinel_is_refused_because_all_have_the_same_pickle(db):
    with pytest.raises(marram.InvalidType, match=r"key=.* the same pickle"):
        returning(db, int, 1, allow_pickle=True)(object())


def test_checking_an_array_takes_only_a_few_copies_of_it(db):
    array = np.zeros(1 << 19)
    function = returning(db, np.ndarray, array)
    tracemalloc.start()
    try:
        function()
        assert tracemalloc.get_traced_memory()[1] < 7 * array.nbytes
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("kind", "result"), [(float, np.inf), (dict[str, float], {"a": np.inf})])
def test_a_float_that_json_lacks_is_stored(db, kind, result):
    function = returning(db, kind, result)
    assert function() == function() == result


@pytest.mark.parametrize("is_async", [False, True])
def test_a_result_is_returned_if_the_store_fails_to_take_it(db, monkeypatch, is_async):
    def away(*_):
        raise marram.OutcomeUnknown("the leader has changed")

    def compute():
        for module in ("claims", "results"):
            monkeypatch.setattr(f"marram.api.memo.{module}.commit_with_ttl", away)
        return 1

    async def async_compute():
        return compute()

    memoize = db.memoize(ignore=("compute",) if is_async else ("monkeypatch",))
    assert (asyncio.run(memoize(async_compute)()) if is_async else memoize(compute)()) == 1
