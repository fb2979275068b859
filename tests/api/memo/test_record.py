"""Results of other code are not returned silently, and results keep their types."""

import inspect
import json
import pickle
import re
from collections import defaultdict
from dataclasses import dataclass
from datetime import date
from functools import wraps
from typing import Any

import pytest

import marram
from marram.api.codecs.values import value_codec
from marram.api.memo import code, record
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


def test_the_warning_names_the_other_file_and_the_first_record_stays(db):
    first, other = "def load(day): return 'sales'", "def load(day): return 'weather'"
    db.memoize()(defined(first))(1)
    for file in ("/jobs/weather.py", None):
        with pytest.warns(RuntimeWarning, match=r"__main__\.load, .* in /jobs/daily") as warned:
            assert db.memoize()(defined(f"{other} + '{file}'", file))(1) == "sales"
        assert [each.filename for each in warned] == [__file__]
    assert db.memoize()(defined(first, "/moved/daily.py"))(1) == "sales"
    for way_out in ({"version": 2}, {"name": "weather"}, {"track_code": True}):
        assert db.memoize(**way_out)(defined(other))(1) == "weather"


def test_two_scripts_with_the_same_code_get_a_warning_unless_they_give_a_name(db):
    source = "def load(): return CITY\nCITY = __file__"
    for options in ({}, {"name": "load"}):
        db.memoize(**options)(defined(source, "/jobs/oslo.py"))()
    db.memoize(name="load")(defined(source, "/jobs/rome.py"))()
    with pytest.warns(RuntimeWarning, match=r"another script's results .* in /jobs/oslo"):
        db.memoize()(defined(source, "/jobs/rome.py"))()


def test_an_edit_of_the_key_function_is_an_edit(db):
    load = defined("def load(customer, order): return order")
    by_customer, by_order = (lambda customer, order: customer), (lambda customer, order: order)
    assert db.memoize(track_code=True, key=by_customer)(load)(7, 1) == 1
    assert db.memoize(track_code=True, key=by_order)(load)(2, 7) == 7


def test_code_that_has_only_raised_is_corrected_without_a_warning(db):
    with pytest.raises(ZeroDivisionError):
        db.memoize()(defined("def load(): return 1 / 0"))()
    assert db.memoize()(defined("def load(): return 1"))() == 1


def test_an_annotation_that_is_added_later_gets_the_warning(db):
    db.memoize()(defined("def load(): return 'hello'"))()
    with pytest.warns(RuntimeWarning, match="format of its results"):
        db.memoize()(defined("def load() -> str: return 'hello'"))()


def test_with_track_code_an_edit_is_a_miss_and_undoing_it_a_hit(db):
    def run(number):
        load = db.memoize(track_code=True)(defined(f"def load(): return {number}"))
        return load.key() in db, load()

    assert [run(1), run(2), run(1)] == [(False, 1), (False, 2), (True, 1)]
    assert db.memoize()(defined("def load(): ...")).forget_all() == 2
    assert len(db) == 0


def test_track_code_sees_an_edited_default_behind_a_decorator_that_adds_an_argument(db):
    def run(limit):
        load = defined(f"def load(client, day, limit={limit}): return limit")
        connected = wraps(load)(lambda *args: load("client", *args))
        return db.memoize(track_code=True)(connected)("monday")

    assert [run(1), run(2)] == [1, 2]


def test_a_new_python_warns_of_nothing_and_misses_with_track_code(db, monkeypatch):
    def run(**options):
        load = db.memoize(**options)(defined("def load(): return 1"))
        return load.key() in db, load()

    assert [run(), run(track_code=True)] == [(False, 1)] * 2
    for module in (code, record):
        monkeypatch.setattr(module, "PYTHON", "cpython-4.0.0")
    assert [run(), run(track_code=True)] == [(True, 1), (False, 1)]


def test_a_result_is_returned_where_the_record_cannot_be_written(tmp_path):
    with marram.open(tmp_path) as db:
        db.put(db.memoize()(abs).key(-1), b"7")
        with db.transaction(exclusive=True):
            assert db.memoize()(abs)(-1) == 7
        assert len(db) == 1
    with marram.open(tmp_path, read_only=True) as db:
        assert db.memoize()(abs)(-1) == 7


def test_only_the_first_call_reads_the_record(db):
    load = db.memoize()(abs)
    load(1)
    db.clear()
    load(1)
    assert [*db] == [load.key(1)]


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


def test_a_result_that_only_json_takes_is_stored_as_json(db):
    load = returning(db, defaultdict(list, a=(1, 2)))
    with pytest.warns(RuntimeWarning, match="converted to JSON"):
        assert (load(), db[load.key()]) == ({"a": [1, 2]}, b'{"a":[1,2]}')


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
