"""Results of other code are not returned, and results keep their types."""

import inspect
import json
import pickle
import re
from dataclasses import dataclass
from datetime import date
from functools import wraps
from typing import Any

import pytest

import marram
from marram.api.codecs.values import value_codec
from marram.api.memo import code
from tests.each import for_each


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def defined(source, file="/jobs/daily.py"):
    """Return the function load() of a script."""
    script = {"__name__": "__main__", "__file__": file}
    exec(compile(source, file or "<cell>", "exec"), script)  # noqa: S102
    return script["load"]


def hash_of(source, value="auto"):
    return code.hash_of(defined(source), value_codec(value))


LOAD = """
def load(day, *, limit=1):
    class Row:
        size = 1
    try:
        first, second = day, limit
        rows = sorted([first + n for n in (1, 2)], reverse=True)
    except KeyError:
        rows = None
    if day in {"sat", "sun"}:
        print(rows, second, sep="")
    return Row
"""


@for_each(
    [
        ("def load", "\n\n# A comment.\ndef load"),
        ("    class Row:\n", '    """A docstring."""\n\n    class Row:\n        """Another."""\n'),
        ("first + n", "first\n+ n"),
        ("print(rows, second,", "print(\nrows,\nsecond,\n"),
        ("    return", "    pass\n    return"),
        ('"sat", "sun"', "'sun', 'sat'"),
    ]
)
def test_what_does_not_change_the_code_does_not_change_its_hash(edit):
    assert edit[0] in LOAD
    assert hash_of(LOAD.replace(*edit)) == hash_of(LOAD)


def test_each_edit_and_each_format_has_another_hash():
    edits = [
        *[("(1, 2)", new) for new in ("(1, 3)", "(1.0, 2)", "(True, 2)")],
        ("first + n", "first - n"),
        ("sorted", "max"),
        ("reverse=", "key="),
        ("size = 1", "size = 2"),
        ("day, limit\n", "limit, day\n"),
        ("day, *, limit=1", "limit, *, day=1"),
        ("KeyError", "OSError"),
        ('"sun"', '"fri"'),
        ("day in", "day not in"),
        ("    return", "        return"),
        (
            "    try:\n        first, second = day, limit",
            "    first, second = day, limit\n    try:",
        ),
    ]
    formats = [
        "json",
        "plain",
        str,
        int,
        list[int],
        list[str],
        marram.Codec(str.encode, json.loads),
    ]
    hashes = [hash_of(LOAD.replace(*edit)) for edit in edits]
    hashes += [hash_of(LOAD, each) for each in ("auto", *formats)]
    assert len(set(hashes)) == len(hashes)
    assert hash_of(LOAD, "str") == hash_of(LOAD, str)
    assert hash_of(LOAD, "plain") == hash_of(LOAD, marram.PlainCodec([Page]))


def test_two_scripts_share_results_only_if_code_and_globals_agree(db):
    source = "def load(): return CITY\nCITY = {!r}"
    loads = [db.memoize()(defined(source.format(city), f"/{city}/job.py")) for city in "ab"]
    assert [load() for load in loads] == ["a", "b"]
    assert db.memoize()(defined(source.format("a"), "/moved/other.py")).key() == loads[0].key()


def test_without_track_code_an_edit_keeps_the_results(db):
    first, edited = (defined(f"def load(): return {number}") for number in (1, 2))
    assert [db.memoize(track_code=False)(each)() for each in (first, edited)] == [1, 1]


def test_an_edit_of_the_key_function_is_an_edit(db):
    load = defined("def load(customer, order): return order")
    by_customer, by_order = (lambda customer, order: customer), (lambda customer, order: order)
    assert db.memoize(key=by_customer)(load)(7, 1) == 1
    assert db.memoize(key=by_order)(load)(2, 7) == 7


def test_an_annotation_that_is_added_later_is_an_edit(db):
    db.memoize()(defined("def load(): return 'hello'"))()
    assert db.memoize()(defined("def load() -> str: return 'hello'"))() == "hello"


def test_an_edit_is_a_miss_and_undoing_it_a_hit(db):
    def run(number):
        load = db.memoize()(defined(f"def load(): return {number}"))
        return load.key() in db, load()

    assert [run(1), run(2), run(1)] == [(False, 1), (False, 2), (True, 1)]
    assert db.memoize()(defined("def load(): ...")).forget_all() == 2
    assert len(db) == 0


def test_an_edited_default_counts_behind_a_decorator_that_adds_an_argument(db):
    def run(limit):
        load = defined(f"def load(client, day, limit={limit}): return limit")
        connected = wraps(load)(lambda *args: load("client", *args))
        return db.memoize()(connected)("monday")

    assert [run(1), run(2)] == [1, 2]


def test_a_hit_writes_nothing(tmp_path):
    with marram.open(tmp_path) as db:
        db.put(db.memoize()(abs).key(-1), b"7")
    with marram.open(tmp_path, read_only=True) as db:
        assert db.memoize()(abs)(-1) == 7


# -- results ---------------------------------------------------------------------------------------


@dataclass
class Page:
    title: str


def returning(db, value, /, **options):
    return db.memoize(**{"name": repr(value), "ignore": ("value",), **options})(lambda: value)


def test_a_result_without_an_annotation_comes_back_exactly(db):
    def annotated() -> Any:
        return (1, 2)

    for value in ({1: (2, 3)}, {date.min}, float("nan"), b"a"):
        load = returning(db, value)
        assert repr(load()) == repr(load()) == repr(value)
    assert db.memoize()(annotated)() == (1, 2)


def test_a_result_that_fits_nothing_gets_a_line_that_works(db):
    for value in (Page("a"), re.compile("a")):
        with pytest.raises(marram.InvalidType) as raised:
            returning(db, value)()
        source = re.search("value=(.*), with", str(raised.value))[1]
        codec = eval(source, globals(), {"pickle": pickle})  # noqa: S307 - the line is to work
        assert returning(db, value, value=codec)() == value


def test_a_recursion_takes_three_frames_a_level(db):
    @db.memoize()
    def depth(level: int) -> int:
        return depth(level - 1) if level else len(inspect.stack(0))

    shallow = depth(0)
    depth.forget_all()
    assert depth(10) - shallow == 30
