"""Which calls share a key, as docs/cache-keys.md says, on drawn values."""

import dataclasses
import logging
import os
import subprocess
import sys
import threading
from datetime import datetime, timedelta, tzinfo
from functools import cached_property
from types import ModuleType

import pytest

import marram
from tests.api.drawn_data import PLAIN, draws, typed_value


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def bound_to(value):
    return lambda argument=None, log=None: value


def keys_of(db, bound=None, name="f", **options):
    return db.memoize(name=name, **options)(bound_to(bound)).key


def test_calls_share_a_key_only_if_name_version_arguments_and_bound_values_agree(db):
    calls = {}
    for draw in draws(500):
        call = name, version, bound, argument = draw.choices(["a", "a/a", "+"], k=4)
        leaving_out = draw.choice([{"ignore": ("log",)}, {"key": lambda argument, log: argument}])
        key = keys_of(db, bound, name, version=version, **leaving_out)
        assert key(argument, draw.random()) == key(argument, object())
        assert calls.setdefault(key(argument, None), call) == call


class LocalZone(tzinfo):
    def __init__(self, hours):
        self.hours = hours

    def utcoffset(self, time):
        return timedelta(hours=self.hours)

    def __repr__(self):
        return "tzlocal()"


def test_data_of_other_types_or_contents_never_agrees(db):
    key, seen = keys_of(db), {}
    times = [datetime(2026, 1, 2, tzinfo=LocalZone(hours)) for hours in range(3)]
    drawn = [typed_value(draw)[1] for draw in draws(5000)]
    for value in (*times, tuple[int], *tuple[int], *drawn):
        first = seen.setdefault(key(value), value)
        assert (first, repr(first)) == (value, repr(value))


@dataclasses.dataclass
class Box:
    content: object

    @cached_property
    def text(self):
        return repr(self)


def drawn_boxes():
    return [Box((typed_value(draw)[1], {*draw.sample("abcdef", 4)})) for draw in draws(1000)]


@pytest.mark.slow
def test_data_has_the_same_key_in_every_process_also_after_it_was_read(db, tmp_path):
    code = f"from {__name__} import *; db = marram.open(sys.argv[1]); "
    code += "print([*map(keys_of(db), drawn_boxes())])"
    command = [sys.executable, "-c", code, tmp_path / "other"]
    said = subprocess.check_output(command, env=os.environ | {"PYTHONHASHSEED": "7"}, text=True)
    read = [box for box in drawn_boxes() if box.text]
    assert said.splitlines()[-1] == str([*map(keys_of(db), read)])


def test_a_function_counts_by_its_name_and_bound_values_and_a_class_by_its_name_and_fields(db):
    key, seen = keys_of(db), {}
    for draw in draws(300):
        name, (kind, value) = draw.choice("AB"), typed_value(draw, PLAIN, 0)
        function, schema = bound_to(value), dataclasses.make_dataclass(name, [("x", kind)])
        function.__qualname__ = name
        assert seen.setdefault(key(function), (name, repr(value))) == (name, repr(value))
        assert seen.setdefault(key(schema), (name, kind)) == (name, kind)


def test_a_bound_value_counts_as_it_is_at_the_call(db):
    for draw in draws(200):
        value = typed_value(draw)[1]
        key = keys_of(db, options := [value])
        assert key() == keys_of(db, [value])()
        options.append("later")
        assert key() == keys_of(db, options)() != keys_of(db, [value])()


class Client:
    pass


def test_any_other_object_is_refused_except_bound_handles_loggers_and_locks(db):
    wrappers = [Box, bound_to, lambda part: [1, part], lambda part: {"a": part}]
    for draw in draws(200):
        value, quiet = Client(), draw.choice([db, logging.getLogger(), threading.Lock()])
        for wrap in draw.choices(wrappers, k=draw.randrange(4)):
            value, quiet = wrap(value), wrap(quiet)
        with pytest.raises(marram.InvalidType, match="Client"):
            keys_of(db, quiet)(value)
        with pytest.raises(marram.InvalidType, match="Client has no key"):
            keys_of(db, value)


INSTALLED = """
import functools

class Client: pass

def connected(function):
    client = Client()
    return functools.wraps(function)(lambda: function(client))

def memoized(db, function):
    return db.memoize(name="own")(connected(function))
"""


def test_an_installed_package_is_the_program_if_it_calls_memoize(db, monkeypatch):
    monkeypatch.setitem(sys.modules, "installed_shop", shop := ModuleType("installed_shop"))
    shop.__file__ = "site-packages/installed_shop.py"
    exec(compile(INSTALLED, shop.__file__, "exec"), vars(shop))  # noqa: S102
    db.memoize(name="of a library")(shop.connected(bound_to(1)))
    with pytest.raises(marram.InvalidType, match="Client has no key"):
        shop.memoized(db, bound_to(1))
