"""Declared types: classes that run code, classes that are defined again, and advice that works."""

import dataclasses
import enum
import hashlib
import pickle
import re
import sys
import types
from collections import deque, namedtuple
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import Path, PureWindowsPath
from typing import Annotated, Any, NotRequired, TypedDict
from unittest import mock
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st
from numpy.typing import NDArray

import marram
from marram.api.codecs.values import decoded_many, encoded, value_codec
from tests.each import for_each


def returned(kind, value):
    codec = value_codec(kind)
    data = encoded(codec, value, "value")
    assert repr([*decoded_many(codec, [data])]) == repr([codec.decode(data)])
    return codec.decode(data)


def advised_by(error):
    """Return the format that an error recommends."""
    source = re.search(r"pass value=(.*?)(, with a new name|$)", str(error))[1]
    return eval(source, globals(), {"pickle": pickle})  # noqa: S307 - the line is to work


# -- classes that run code -------------------------------------------------------------------------


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        self.cents += self.cents * 19 // 100


@dataclass
class Basket:
    prices: dict[str, list[Price]]


@dataclass
class Doubled:
    number: int

    def __init__(self, number):
        self.number = 2 * number


class Shifted(namedtuple("Shifted", "at")):
    def __new__(cls, at):
        return super().__new__(cls, at + 1)


def hashed(text):
    return hashlib.sha256(text.encode()).hexdigest()


class Account(pydantic.BaseModel):
    password: Annotated[str, pydantic.AfterValidator(hashed)]


class Taxed(msgspec.Struct):
    cents: int

    def __post_init__(self):
        self.cents += 19


def changing(kind, change, value):
    """Return an object whose only field has this value, and whose class changes that."""
    namespace = {"__post_init__": lambda self: setattr(self, "x", change(self.x))}
    made = object.__new__(dataclasses.make_dataclass("Made", [("x", kind)], namespace=namespace))
    made.x = value
    return made


@for_each(
    [
        (Shifted(1), "Shifted.at"),
        (Account(password="secret"), "Account.password"),
    ]
)
def test_a_value_that_its_class_would_change_is_refused_with_a_format_that_keeps_it(case):
    value, path = case
    with pytest.raises(marram.InvalidType, match=f" {path} would come back changed") as raised:
        returned(type(value), value)
    assert returned(advised_by(raised.value), value) == value


@for_each(
    [
        (str, lambda _: "new", "paid"),
        (str | None, lambda _: None, "secret"),
        (str | None, lambda x: x or "new", None),
        (list[int] | None, lambda _: None, [1]),
        (int | float, lambda x: x * 1.5, 2),
        (list[int], lambda x: x[::-1], [1, 2]),
        (Any, lambda x: [x], [1]),
        (set[int], lambda x: {each + 1 for each in x}, {1}),
        (dict[str, int], lambda x: {f"_{key}": x[key] for key in x}, {"a": 1}),
        (NDArray[np.int64], lambda x: x + (np.arange(2000) == 1000), np.zeros(2000, int)),
    ]
)
def test_no_stored_field_is_replaced_at_a_read(case):
    value = changing(*case)
    assert np.array_equal(returned(type(value), value).x, value.x)


@for_each([Price(100), Basket({"tea": [Price(100)]}), Doubled(1), Taxed(100)])
def test_a_constructor_does_not_change_a_field_a_second_time(value):
    for kind in (type(value), marram.PlainCodec([type(value)])):
        assert returned(kind, value) == value


def test_a_field_that_each_read_would_change_in_place_is_refused():
    value = changing(list[int], lambda x: x.append(0) or x, [1])
    with pytest.raises(marram.InvalidType, match=r"Made\.x would come back changed"):
        returned(type(value), value)


@for_each([(list[str], lambda x: x.split(), ["a"]), (date, date.fromisoformat, date.min)])
def test_a_class_that_cannot_take_its_own_field_is_refused_with_the_ways_out(case):
    value = changing(*case)
    with pytest.raises(marram.InvalidType, match=r"__post_init__.*PlainCodec\(\[Made\]\)"):
        returned(type(value), value)


def test_plain_refuses_a_struct_that_changes_a_field_in_place():
    class Logged(msgspec.Struct):
        events: list[str]

        def __post_init__(self):
            self.events.append("created")

    value = Logged([])
    with pytest.raises(marram.InvalidType, match=r"events .* creates the object$"):
        returned(marram.PlainCodec([Logged]), value)
    assert value.events == ["created"]


@dataclass
class Checked:
    name: str
    items: Sequence[int]
    other: Any
    times: set[datetime]
    error: Decimal
    vector: NDArray[np.float32]
    numbers: set[int]
    cache: list = field(init=False, compare=False, default_factory=list)

    def __post_init__(self):
        self.name = self.name.strip()


class Rounded(pydantic.BaseModel):
    name: Annotated[str, pydantic.AfterValidator(str.strip)]
    price: Annotated[float, pydantic.PlainSerializer(round)]


def test_code_that_changes_nothing_at_a_read_is_accepted_beside_the_formats_conversions():
    twice = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))
    reordered = {7, 15}
    assert [*set([*reordered])] != [*reordered]  # noqa: C405
    for each in (set(), reordered):
        value = Checked(" a ", (1,), {"7": [1]}, {twice}, Decimal("NaN"), np.ones(2, "f4"), each)
        value.cache.append(1)
        assert returned(Checked, value).numbers == each
    assert returned(Rounded, Rounded(name=" a", price=1)) == Rounded(name="a", price=1)


def test_a_scan_gives_each_field_its_own_value_if_new_and_init_take_them_in_other_orders():
    @dataclass
    class Span:
        start: int
        stop: int

        def __new__(cls, start=0, stop=0):
            return super().__new__(cls)

        def __init__(self, stop, start=0):
            self.start, self.stop = start, stop

    assert returned(Span, Span(5, 1)) == Span(5, 1)


def test_only_a_class_that_runs_code_is_read_back(monkeypatch):
    monkeypatch.setattr("marram.api.codecs.values.check_stored", None)
    for options in ({}, {"frozen": True, "slots": True}):
        fields = [("x", namedtuple("Pair", "a b")), ("y", Mood), ("z", Options)]
        kind = dataclasses.make_dataclass("Plain", fields, **options)
        assert returned(list[kind], []) == []


# -- classes that are defined again ----------------------------------------------------------------

CELLS = {
    "dataclass": "@dataclasses.dataclass\nclass Page:\n    title: str\n",
    "named tuple": "class Page(typing.NamedTuple):\n    title: str\n",
    "pydantic": "class Page(pydantic.BaseModel):\n    title: str\n",
    "msgspec": "class Page(msgspec.Struct):\n    title: str\n",
}


@pytest.fixture
def notebook(monkeypatch):
    """A module whose run() runs a cell."""
    module = types.ModuleType("notebook")
    monkeypatch.setitem(sys.modules, "notebook", module)
    module.run = lambda cell: exec(cell, vars(module))  # noqa: S102
    module.run("import dataclasses, enum, typing, msgspec, pydantic")
    return module


@pytest.mark.parametrize("name", CELLS)
def test_a_codec_follows_a_class_that_is_defined_again(notebook, name):
    notebook.run(CELLS[name])
    codec, older = value_codec(list[notebook.Page] | None), notebook.Page(title="a")
    data = codec.encode([older])
    notebook.run(CELLS[name] + "    size: int = 7")
    assert codec.decode(data) == [notebook.Page(title="a", size=7)]
    page = notebook.Page(title="b", size=1)
    assert returned(codec, [page]) == returned(pickle.loads(pickle.dumps(codec)), [page]) == [page]


@pytest.mark.parametrize("name", CELLS)
def test_an_object_of_an_older_definition_is_stored_or_the_error_says_why_not(notebook, name):
    notebook.run(CELLS[name])
    codec, older = value_codec(notebook.Page), notebook.Page(title="a")
    notebook.run(CELLS[name])
    if name != "msgspec":
        assert returned(codec, older) == notebook.Page(title="a")
    notebook.run(CELLS[name] + "    size: int")
    with pytest.raises(marram.InvalidType, match="defined again"):
        returned(codec, older)


@pytest.mark.parametrize("base", ["Enum", "Flag"])
def test_a_member_of_an_older_definition_is_not_stored_as_another_member(notebook, base):
    notebook.run(f"State = enum.{base}('State', 'NEW DONE')")
    codec, older = value_codec(notebook.State), notebook.State
    notebook.run(f"State = enum.{base}('State', 'NEW RUNNING DONE')")
    assert returned(codec, older.NEW) is notebook.State.NEW
    with pytest.raises(marram.InvalidType, match=r"RUNNING.*defined again"):
        returned(codec, older.DONE)


@pytest.mark.parametrize("name", CELLS)
def test_no_field_is_lost_between_two_classes_of_one_name(notebook, name):
    notebook.run(CELLS[name] + "    size: int = 0")
    wide, codec = notebook.Page, value_codec(notebook.Page)
    notebook.run(CELLS[name])
    assert returned(codec, wide(title="a", size=7)) == wide(title="a", size=7)
    with pytest.raises(marram.InvalidType, match="defined again"):
        returned(notebook.Page, wide(title="a", size=7))

    alias = list[notebook.Page]
    notebook.run(CELLS[name] + "    size: int = 0")
    with pytest.raises(marram.InvalidType, match="Page was defined again since this type"):
        returned(alias, [notebook.Page(title="a", size=7)])


@for_each(["collections.namedtuple('Row', names)", "enum.Enum('Row', names)"])
def test_a_loop_may_make_different_classes_of_one_name(source):
    script = types.ModuleType("script")
    with mock.patch.dict(sys.modules, script=script):
        codecs = {}
        for script.names in ("id size", "id title", "id"):
            exec(f"import collections, enum; Row = {source}", vars(script))  # noqa: S102
            is_enum = issubclass(script.Row, enum.Enum)
            row = [*script.Row][-1] if is_enum else script.Row(*script.names.split())
            codecs[row] = value_codec(script.Row), marram.PlainCodec([script.Row])
        for row, (declared, plain) in codecs.items():
            assert repr(returned(declared, row)) == repr(returned(plain, row)) == repr(row)


@pytest.mark.parametrize("name", CELLS)
def test_plain_keeps_a_class_with_more_fields_until_it_is_given_the_new_one(notebook, name):
    notebook.run(CELLS[name] + "    size: int = 0")
    wide, codec = notebook.Page(title="a", size=7), marram.PlainCodec([notebook.Page])
    notebook.run(CELLS[name])
    assert returned(codec, wide) == wide
    assert returned(codec, notebook.Page(title="b")) == notebook.Page(title="b")


def test_a_class_in_a_field_may_be_defined_again_and_may_gain_code(notebook):
    cell = CELLS["dataclass"] + "class Kind(enum.Enum):\n    A = 1\n"
    notebook.run(
        cell + "@dataclasses.dataclass\nclass Site:\n    pages: list[Page]\n    kind: Kind"
    )
    codec, older = value_codec(notebook.Site), notebook.Kind.A
    notebook.run(cell)
    site = notebook.Site([notebook.Page("a")], notebook.Kind.A)
    assert returned(codec, site) == returned(notebook.Site, site) == site
    assert returned(codec, notebook.Site([], older)).kind is notebook.Kind.A
    notebook.run(CELLS["dataclass"] + "    def __post_init__(self): self.title += '!'")
    with pytest.raises(marram.InvalidType, match="changed"):
        returned(codec, notebook.Site([notebook.Page("a")], older))


@pytest.mark.skipif(sys.version_info < (3, 14), reason="annotations are evaluated at once")
def test_an_annotation_may_have_a_name_that_only_type_checkers_know(notebook):
    notebook.run(CELLS["dataclass"] + "    client: Client | None = None")
    with pytest.raises(marram.InvalidType, match="must be global names"):
        value_codec(notebook.Page)
    assert returned(marram.PlainCodec([notebook.Page]), notebook.Page("a")) == notebook.Page("a")


def test_a_class_that_only_has_the_name_of_a_global_one_is_not_replaced():
    kind = namedtuple("Price", "euros")
    assert type(returned(kind, kind(1))) is kind


# -- more types ------------------------------------------------------------------------------------


class Text(str):
    __slots__ = ()


class Mood(enum.StrEnum):
    GOOD = "good"


class Time(datetime):
    pass


class Day(date):
    pass


class Options(TypedDict):
    depth: int
    since: "NotRequired[date]"
    inner: "NotRequired[Options]"


@for_each(
    [
        (list[str], [Text("a"), Mood.GOOD], '["a","good"]', ["a", "good"]),
        (datetime, Time(2026, 1, 2), '"2026-01-02T00:00:00"', datetime(2026, 1, 2)),
        (Mapping[str, int], types.MappingProxyType({"a": 1}), '{"a":1}', {"a": 1}),
        (dict[int, str], {-1: "a"}, '{"-1":"a"}'),
        (dict[date, Mood], {date.min: Mood.GOOD}, '{"0001-01-01":"good"}'),
        (dict[Mood, int], {Mood.GOOD: 1}, '{"good":1}'),
        (Path, Path("a"), '"a"'),
        (PureWindowsPath, PureWindowsPath("c:a"), '"c:a"'),
        (timedelta, -timedelta(1, 30), '"-P1DT30.000000S"'),
        (Options, {"depth": 1, "inner": {"depth": 2}}, '{"depth":1,"inner":{"depth":2}}'),
        (Options, {"since": date.min, "depth": 1}, '{"since":"0001-01-01","depth":1}'),
        (list[str | bytes], ["aGk=", b"hi"], '["aGk=",{"$bytes":"aGk="}]'),
        (list[bytes | str], ["aGk=", b"hi", "é"], '[{"$str":"aGk="},"aGk=","é"]'),
        (list[str | Mood | None], ["good", Mood.GOOD, None], '["good",{"$Mood":"good"},null]'),
    ]
)
def test_these_types_are_stored_as_they_always_will_be(case):
    kind, value, stored, *other = case
    assert value_codec(kind).encode(value).decode() == stored
    assert repr(returned(kind, value)) == repr(other[0] if other else value)


@given(st.timedeltas())
def test_every_timedelta_comes_back(value):
    assert returned(timedelta, value) == value


@for_each(
    [
        (Options, {}, "needs the key 'depth'"),
        (Options, {"depth": 1, "width": 2}, "has no key 'width'"),
        (dict[int, str], {True: "a"}, "is not of type int"),
        (dict[int, str], {"1": "a"}, "is not of type int"),
        (date, Day.today(), r"is not of type date, but a \S+\.Day"),
        (str | bytes | dict, b"hi", "would come back as another type"),
    ]
)
def test_what_these_types_would_lose_is_refused(case):
    kind, value, cause = case
    with pytest.raises(marram.InvalidType, match=cause):
        returned(kind, value)


@dataclass
class Signal:
    phase: complex
    mood: Mood
    path: Path


@dataclass
class Search:
    share: Fraction
    pattern: re.Pattern


@for_each(
    [
        (complex | None, 1j, str),
        (dict[tuple[int, int], deque[Any]], {(1, 2): deque()}, str),
        (list[Signal], [Signal(1j, Mood.GOOD, Path())], marram.PlainCodec),
        (Search, Search(Fraction(1), re.compile("a")), marram.Codec),
        (dict, {"at": date.min}, str),
        (dict[str, Any], {"price": Price(1)}, marram.PlainCodec),
    ]
)
def test_the_error_for_a_type_without_a_codec_names_the_simplest_format_that_works(case):
    kind, value, simplest = case
    with pytest.raises(marram.InvalidType) as raised:
        returned(kind, value)
    assert type(advised_by(raised.value)) is simplest
    assert returned(advised_by(raised.value), value) == value
