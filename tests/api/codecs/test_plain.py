"""The codec "plain" returns exactly what it was given, and stored bytes choose nothing else."""

from __future__ import annotations

import enum
import os
import pickle
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field, make_dataclass
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from fractions import Fraction
from functools import cached_property
from pathlib import Path, PurePosixPath, PureWindowsPath
from types import ModuleType
from typing import NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

import marram
from marram.api.codecs.plain import NotAllowed, NotPlain, PlainCodec
from marram.api.codecs.plain_bytes import MAX_DEPTH, pack

GOLDEN = Path(__file__).parents[2] / "golden" / "plain-v1"
PICKLE = marram.Codec(pickle.dumps, pickle.loads)
PLAIN = PlainCodec()


class Colour(enum.Enum):
    RED = object()  # a value that could not be stored


class Mode(enum.Flag):
    READ = 1
    WRITE = 2


class Point(NamedTuple):
    x: int
    y: int = 0


class Span(msgspec.Struct):
    start: Point


@dataclass(frozen=True, slots=True)
class Shape:
    corners: list[Point]
    colour: Colour | None = None


@dataclass
class Sum:
    parts: tuple[int, ...]

    def __post_init__(self):
        self.total = sum(self.parts)

    @cached_property
    def lock(self):
        return object()


class Source(pydantic.RootModel[list[str]]):
    pass


class Answer(pydantic.BaseModel, extra="allow"):
    text: str = pydantic.Field(alias="Text")
    sources: dict[str, Source] = {}
    _seen: int = 0


TYPES = [Shape, Mode, Span, Sum, Answer]
for _kind in (*TYPES, Colour, Point, Source):
    _kind.__module__ = __name__ = "test_plain"  # the golden file has it, however pytest imports us
sys.modules.setdefault("test_plain", sys.modules[__spec__.name])

SAMPLES = [
    None,
    True,
    False,
    0,
    63,
    64,
    -1,
    2**62 - 1,
    2**62,
    -(2**62),
    -(2**62) - 1,
    -(10**40),
    0.0,
    -0.0,
    1.5,
    float("inf"),
    float("nan"),
    1 - 2j,
    "",
    "é" * 31 + "a",
    "a" * 64,
    "\ud800",
    b"\0\xff",
    bytearray(b"x"),
    (),
    [1, (2, [3])],
    {"b": 1, 2: {}, (3,): None},
    {1},
    frozenset("a"),
    range(1, 10**30, 3),
    Decimal("1.10"),
    Decimal("-sNaN7"),
    Fraction(-1, 3),
    UUID(int=5),
    date(2026, 1, 2),
    time(1, 2, 3, 4, UTC, fold=1),
    datetime(1, 1, 1),
    timedelta(-1, 2, 3),
    datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"), fold=1),
    timezone(timedelta(hours=-9), "HDT"),
    Path("/a/b"),
    PurePosixPath("a"),
    PureWindowsPath("c:/a"),
    OrderedDict(b=1, a=2),
    Counter("aab"),
    deque([1], 3),
    np.arange(6, dtype=">i2").reshape(2, 3).T,
    np.zeros((0, 2)),
    np.array(["ab"]),
    np.array(1.0),
    np.float32(1.5),
    np.bool_(True),
    np.str_("a"),
    np.datetime64("2026-01-02"),
    Shape([Point(1)], Colour.RED),
    Mode.READ | Mode.WRITE,
    Span(Point(1, 2)),
    Sum((1, 2)),
    Answer(Text="a", sources={"s": Source(["x"])}, more=(1,)),
]


def assert_same(found, value):
    assert (type(found), repr(found)) == (type(value), repr(value))


def record(tag, *fields):
    """The bytes of any record, also of one that no writer makes."""
    return bytes([tag]) + PLAIN.encode(fields)[1:]


def test_every_type_comes_back_exactly_and_its_bytes_stay_as_in_the_golden_file():
    codec = PlainCodec(TYPES)
    if os.environ.get("MARRAM_WRITE_GOLDEN"):
        GOLDEN.write_bytes(codec.encode(SAMPLES))
    assert codec.encode(SAMPLES) == GOLDEN.read_bytes()
    for found, value in zip(codec.decode(GOLDEN.read_bytes()), SAMPLES, strict=True):
        assert_same(found, value)
    example = {"id": 300, "at": (None, date(2026, 1, 2))}
    assert PLAIN.encode(example).hex() == "8b0242696483d804426174890280a70383d41f0102"


LEAVES = st.none() | st.booleans() | st.integers() | st.floats() | st.text("aé\0😀") | st.binary()


def nested(items):
    return st.lists(items) | st.tuples(items, items) | st.dictionaries(LEAVES, items)


@given(st.recursive(LEAVES, nested, max_leaves=10))
def test_any_nesting_of_builtin_types_comes_back(value):
    assert_same(PLAIN.decode(PLAIN.encode(value)), value)


def test_equal_values_have_equal_bytes():
    text, copy = "ab" * 3, "".join(["ab"] * 3)
    assert PLAIN.encode((text, text)) == PLAIN.encode((text, copy))
    assert list({0, 8}) != list({8, 0})
    assert PLAIN.encode({0, 8}) == PLAIN.encode({8, 0})
    assert len({PLAIN.encode(one) for one in (1, 1.0, True, "1", b"1")}) == 5


def test_objects_keep_what_their_repr_does_not_show():
    codec, total, answer = PlainCodec(TYPES), Sum((1, 2)), Answer(Text="a")
    total.total, answer._seen = 7, 3
    assert total.lock
    total, found, array = codec.decode(codec.encode([total, answer, np.zeros(2)]))
    assert vars(total) == {"parts": (1, 2), "total": 7}
    assert (found, found._seen, found.model_fields_set) == (answer, 3, {"text"})
    assert array.flags.writeable


def test_a_class_that_its_module_defines_again_takes_the_place_of_the_old(monkeypatch):
    notebook = ModuleType("notebook")
    monkeypatch.setitem(sys.modules, "notebook", notebook)
    cell = "import dataclasses\n@dataclasses.dataclass\nclass Row:\n    a: int\n"
    exec(cell, vars(notebook))  # noqa: S102
    old = notebook.Row(1)
    writer, reader = marram.PlainCodec([notebook.Row]), marram.PlainCodec([notebook.Row])
    exec(cell + "    b: int = 7\n", vars(notebook))  # noqa: S102

    assert reader.decode(writer.encode(notebook.Row(1, 2))) == notebook.Row(1, 2)
    assert reader.decode(writer.encode(old)) == notebook.Row(1, 7)
    assert pickle.loads(pickle.dumps(writer)).decode(writer.encode(old)) == notebook.Row(1, 7)


def test_a_class_may_lose_fields_and_gain_fields_with_defaults():
    def versions(kind):
        yield kind("User", a=(int, ...), b=(int, ...))
        yield kind("User", a=(int, ...), c=(int, 5))
        yield kind("User", a=(int, ...), c=(int, ...))

    def as_dataclass(name, **fields):
        made = [(n, t) if d is ... else (n, t, field(default=d)) for n, (t, d) in fields.items()]
        return make_dataclass(name, made)

    for kind in (as_dataclass, pydantic.create_model):
        old, new, strict = versions(kind)
        data = PlainCodec([old]).encode(old(a=1, b=2))
        assert PlainCodec([new]).decode(data) == new(a=1)
        with pytest.raises(ValueError, match="has no c: give that field a default"):
            PlainCodec([strict]).decode(data)


def test_other_types_are_refused_with_the_way_to_allow_them():
    with pytest.raises(TypeError, match=r"test_plain.Point is not plain.*types=\[Point\]"):
        PLAIN.encode({"a": [Point(1)]})
    imitation = type("date", (), {"__module__": "datetime"})()
    subclass = type("Text", (str,), {})()
    for value in (len, defaultdict(list), imitation, subclass, np.array([None]), np.ma.array([1])):
        with pytest.raises(NotPlain, match="a fallback, such as pickle") as caught:
            PLAIN.encode([value])
        assert caught.value.kind is type(value)
    for types in (Point, [int], [Point(1)], "Point", [make_dataclass("E", [], bases=(OSError,))]):
        with pytest.raises(marram.InvalidType):
            PlainCodec(types)
    with pytest.raises(marram.InvalidArgument, match="two classes"):
        PlainCodec([make_dataclass("A", []), make_dataclass("A", [])])


def test_a_fallback_gets_the_part_that_is_not_plain_or_the_whole_of_a_cycle():
    seen = []
    codec = PlainCodec(fallback=marram.Codec(lambda v: seen.append(v) or b"?", lambda _: len))
    assert (codec.decode(codec.encode([1, len])), seen) == ([1, len], [len])
    cycle = []
    cycle.append(cycle)
    codec = PlainCodec(fallback=PICKLE)
    found = codec.decode(codec.encode(cycle))
    assert found[0] is found


def test_bytes_cannot_choose_a_class_or_a_fallback():
    modules = set(sys.modules)
    for data in (
        PlainCodec(fallback=PICKLE).encode(len),
        PlainCodec(TYPES).encode(Point(1)),
        record(0xA1, "this.Anything", {}),
    ):
        with pytest.raises(NotAllowed):
            PLAIN.decode(data)
    assert set(sys.modules) == modules


def test_depth_and_size_have_limits():
    deep = 0
    for _ in range(MAX_DEPTH):
        deep = [deep]
    assert PLAIN.decode(PLAIN.encode(deep)) == deep
    with pytest.raises(NotPlain, match="more than 200 deep"):
        PLAIN.encode([deep])
    with pytest.raises(ValueError, match="more than 200 deep"):
        PLAIN.decode(b"\x8a\x01" + PLAIN.encode(deep))
    small, doubling = PlainCodec(max_bytes=100), 0
    for _ in range(100):
        doubling = [doubling, doubling]
    assert len(small.encode(bytes(98))) == 100
    for value in (bytes(99), doubling):
        with pytest.raises(NotPlain, match="more than 100 bytes"):
            small.encode(value)


def test_damaged_bytes_raise_value_error_and_nothing_else():
    huge = b"\xff" * 8 + b"\x7f"
    for data in (
        b"",
        b"\0\0",
        b"\x8e",
        b"\xff\0",
        b"\x41\xff",
        b"\x83" + b"\xff" * 10,
        b"\x87" + huge,
        b"\x8a" + huge,
        b"\x8c\x01\x8a\0",
        record(0xA5, "1e999999999", 1),
        record(0xA5, 1, 0),
        record(0xB1, range(10**18)),
        record(0xAC, "../x"),
        record(0xAC, "Europe"),
        record(0xB3, b"|O8 1\n" + bytes(8)),
        pack(..., lambda _: (0xA0, ()), 9),
    ):
        with pytest.raises(ValueError, match=r"\w"):
            PLAIN.decode(data)
    codec = PlainCodec(TYPES)
    for data in map(codec.encode, SAMPLES):
        for at in range(len(data)):
            with pytest.raises(ValueError, match="cut short"):
                codec.decode(data[:at])
            for byte in (data[at] ^ 1, 0x80, 0x8B):
                with suppress(ValueError):  # many changes give another valid value
                    codec.decode(data[:at] + bytes([byte]) + data[at + 1 :])


def test_views_queues_and_memoize_take_it(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        view = db.typed(str, pickle.loads(pickle.dumps(PlainCodec([Shape]))))
        view["a"] = Shape([Point(1)])
        assert list(view.items()) == [("a", Shape([Point(1)]))]
        with pytest.raises(marram.WrongType, match="types="):
            db.typed(str, "plain")["a"]
        pair = db.memoize(value="plain", name="pair")(lambda n: (n, {date.min}))
        assert pair(1) == pair(1) == (1, {date.min})
        jobs = db.queue("q", "plain")
        jobs.put((1, 2))
        assert jobs.take().value == (1, 2)
