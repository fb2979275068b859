"""Keys keep their order, and values come back as they were, or not at all."""

from __future__ import annotations

import enum
import math
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Any, NewType
from uuid import UUID

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from numpy.typing import NDArray

import marram
from marram.api.codecs.keys import key_codec
from marram.api.codecs.values import REFUSALS, decoded, decoded_many, encoded, value_codec

INTS = st.integers(-(2**70), 2**70) | st.integers(-300, 300)
TEXTS = st.text(st.characters(exclude_categories=["Cs"]), max_size=5) | st.text(
    "a\0\x01ÿ", max_size=4
)
BYTES = st.binary(max_size=5) | st.lists(st.sampled_from(b"\0\x01\xff"), max_size=4).map(bytes)
FLOATS = st.floats(allow_nan=False)
ZONES = st.sampled_from([UTC, timezone(timedelta(hours=-9))])
TIMES = st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)
KINDS: list[tuple[Any, st.SearchStrategy[Any]]] = [
    (int, INTS),
    (str, TEXTS),
    (bytes, BYTES),
    (tuple[str, int], st.tuples(TEXTS, INTS)),
    (tuple[int, bytes], st.tuples(INTS, BYTES)),
    (tuple[bytes, str, str], st.tuples(BYTES, TEXTS, TEXTS)),
    (float, FLOATS),
    (datetime, st.datetimes()),
    (tuple[datetime, float], st.tuples(TIMES, FLOATS)),
    (
        tuple[UUID, date, str],
        st.tuples(st.sampled_from([UUID(int=0), UUID(int=2**127)]), st.dates(), TEXTS),
    ),
]


@pytest.mark.parametrize(("kind", "keys"), KINDS, ids=lambda value: str(value)[:40])
@given(data=st.data())
def test_keys_have_the_order_of_their_bytes_and_come_back(kind, keys, data):
    codec = key_codec(kind)
    first, second = data.draw(keys), data.draw(keys)
    one, two = codec.encode(first), codec.encode(second)
    assert codec.decode(one) == first
    assert codec.decode_all([b"p/" + one, b"p/" + two], 2) == [first, second]
    assert (one < two, one == two) == (first < second, first == second)


@given(st.tuples(TEXTS, BYTES, INTS), st.tuples(TEXTS, BYTES, INTS), st.integers(0, 2))
def test_the_first_items_are_the_prefix_of_the_tuples_that_begin_so(one, two, length):
    codec: Any = key_codec(tuple[str, bytes, int])
    begins_so = codec.encode(two).startswith(codec.begin(one[:length]))
    assert begins_so == (two[:length] == one[:length])


@given(st.sampled_from([kind for kind, _ in KINDS]), st.binary(max_size=8))
def test_strange_bytes_are_read_as_the_key_that_has_them_or_refused(kind, data):
    codec = key_codec(kind)
    try:
        key = codec.decode(data)
    except REFUSALS:
        return
    assert key != key or codec.decode(codec.encode(key)) == key  # noqa: PLR0124 - NaN is no key


class Level(enum.IntEnum):
    LOW = 1
    HIGH = 300


def test_keys_are_stored_as_they_always_will_be():
    noon = datetime(1970, 1, 1, 13, 0, tzinfo=timezone(timedelta(hours=1)))
    for kind, key, stored in (
        (tuple[str, int], ("a\0", -1), "6100ff00017ffe"),
        (float, 1.5, "bff8000000000000"),
        (float, -1.5, "4007ffffffffffff"),
        (datetime, noon, "8000000a0eebb0000001"),
        (datetime, datetime(1970, 1, 1), "80000000000000000000"),
        (date, date(1, 1, 2), "000002"),
        (UUID, UUID(int=7), "07".zfill(32)),
    ):
        assert key_codec(kind).encode(key).hex() == stored


def test_a_type_that_stands_for_another_is_stored_like_it():
    for kind, given_, read, plain in (
        (Level, 300, Level.HIGH, 300),
        (int, Level.LOW, 1, 1),
        (NewType("Id", int), 5, 5, 5),
        (int, np.int64(-7), -7, -7),
        (np.uint8, 7, np.uint8(7), 7),
        (str, np.str_("a"), "a", "a"),
        (float, np.float32(0.5), 0.5, 0.5),
        (float, 3, 3.0, 3.0),
        (float, -0.0, 0.0, 0.0),
    ):
        codec = key_codec(kind)
        assert codec.encode(given_) == key_codec(type(plain)).encode(plain)
        assert repr(codec.decode(codec.encode(given_))) == repr(read)


def test_timestamps_of_pandas_are_datetimes_that_keep_their_nanoseconds():
    pd = pytest.importorskip("pandas")
    coarse = pd.Timestamp("2026-03-29 03:00:00.000001", tz="Europe/Berlin")
    fine = coarse + pd.Timedelta(1, "ns")
    for codec_of in (key_codec, value_codec):
        plain, own = codec_of(datetime), codec_of(pd.Timestamp)
        assert plain.encode(coarse) == own.encode(coarse) == plain.encode(coarse.to_pydatetime())
        assert own.decode(own.encode(fine)) == fine
        assert own.encode(coarse) < own.encode(fine)
        for codec, wrong in ((plain, fine), (plain, pd.NaT), (own, pd.NaT)):
            with pytest.raises(marram.InvalidArgument):
                encoded(codec, wrong, "key")


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        (int, True),
        (int, 1.0),
        (int, "1"),
        (str, b"a"),
        (bytes, "a"),
        (int, 2**800),
        (tuple[str, int], ("a",)),
        (tuple[str, int], ("a", True)),
        (tuple[str, int], ["a", 1]),
        ("str", 1),
        (float, math.nan),
        (float, 2**53 + 1),
        (float, True),
        (date, datetime.min),
        (datetime, date.min),
        (UUID, str(UUID(int=1))),
        (int, np.True_),
        (int, np.float64(1)),
        (Level, 2),
        (np.uint8, 256),
        (np.float32, 0.1),
        (datetime, datetime.min.replace(tzinfo=timezone(timedelta(hours=1)))),
        (datetime, datetime.max.replace(tzinfo=timezone(timedelta(hours=-1)))),
    ],
)
def test_a_key_of_another_type_is_refused(kind, key):
    with pytest.raises(marram.InvalidArgument):
        encoded(key_codec(kind), key, "key")


@pytest.mark.parametrize("kind", [bool, list[int], tuple[complex, int], "pickle", None, tuple])
def test_types_without_an_order_are_no_keys(kind):
    with pytest.raises(marram.InvalidType, match="keys must be str"):
        key_codec(kind)


# -- values ----------------------------------------------------------------------------------------


class Colour(enum.Enum):
    RED = "red"
    GREY = ("grey", (128, 128, 128))


@dataclass
class Inner:
    size: float
    colour: Colour = Colour.RED


@dataclass(frozen=True)
class Outer:
    name: str
    inner: Inner | None = None
    many: list[Inner] = field(default_factory=list)
    pair: tuple[int, str] = (0, "")
    more: tuple[int, ...] = ()
    named: dict[str, bool | int] = field(default_factory=dict)
    next: Outer | None = None
    size: int = field(default=7, init=False)


@dataclass
class Event:
    at: datetime
    day: date
    when: time
    id: UUID
    price: Decimal
    data: bytes
    tags: set[str]
    colour: Colour
    guests: frozenset[UUID] = frozenset()


INNER = st.builds(Inner, st.floats(allow_nan=False, allow_infinity=False))
OUTER = st.recursive(
    st.builds(Outer, TEXTS, st.none() | INNER, st.lists(INNER, max_size=2)),
    lambda inner: st.builds(
        Outer,
        TEXTS,
        pair=st.tuples(INTS, TEXTS),
        more=st.lists(INTS, max_size=3).map(tuple),
        named=st.dictionaries(TEXTS, st.booleans() | INTS, max_size=2),
        next=inner,
    ),
    max_leaves=3,
)


@given(OUTER)
def test_a_dataclass_comes_back_as_it_was(value):
    codec = value_codec(Outer)
    assert codec.decode(codec.encode(value)) == value


@given(
    st.builds(
        Event,
        at=st.datetimes(timezones=st.none() | st.timezones()).map(
            lambda at: datetime.fromisoformat(at.isoformat())  # an offset, and no name of a place
        ),
        price=st.decimals(allow_nan=False),
        data=st.binary(max_size=5),
        tags=st.sets(TEXTS, max_size=3),
    )
)
def test_what_json_has_no_form_of_comes_back_too(value):
    codec = value_codec(Event)
    assert codec.decode(codec.encode(value)) == value


def test_a_class_may_gain_fields_with_defaults_and_lose_others():
    assert value_codec(Inner).decode(b'{"size":1,"gone":2}') == Inner(1.0)


@pytest.mark.parametrize(
    ("kind", "data", "fault"),
    [
        (Outer, b'{"name":"a","many":[{"size":"x"}]}', "many: 0: size: 'x' is not of type float"),
        (Outer, b"{}", "name"),
        (Outer, b"[]", "is not of type dict"),
        (Outer, b"{", "Expecting"),
        (Inner, b'{"size":1,"colour":"blue"}', "blue"),
        (int, b"true", "is not of type int"),
        (int | None, b'"x"', "is not of type int, and 'x' is not of type NoneType"),
        (tuple[int, int], b"[1]", "2 items, not 1"),
        (dict[str, int], b'{"a":null}', "a: None is not of type int"),
        (str, b"\xff", "utf-8"),
        (datetime, b'"yesterday"', "'yesterday' is not a valid datetime"),
        (Decimal, b'"1,5"', "'1,5' is not a valid Decimal"),
        (Decimal, b"1.5", "1.5 is not a valid Decimal"),
        (bytes | int, b'"a"', "'a' is not a valid bytes"),
        (set[Any], b"[[]]", "unhashable"),
    ],
)
def test_what_does_not_fit_is_refused_with_the_way_to_it(kind, data, fault):
    with pytest.raises(ValueError, match=fault):
        value_codec(kind).decode(data)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("json", math.nan),
        ("json", {1, 2}),
        ("json", b"x"),
        ("str", b"x"),
        ("bytes", "x"),
        (Inner, Outer("a")),
        (list[int], [1, "2"]),
        (list[int], (1, 2)),
        (int, True),
        (date, datetime(2026, 1, 2)),
        (set[int], [1]),
        (list[int] | set[int], {1}),
    ],
)
def test_a_value_of_another_type_is_refused_when_it_is_written(kind, value):
    with pytest.raises((ValueError, TypeError)):
        value_codec(kind).encode(value)


@dataclass
class Made:
    size: int
    unit: InitVar[str]


@pytest.mark.parametrize("kind", ["pickle", complex, dict[float, int], int | complex, Made])
def test_a_type_without_a_codec_says_what_to_do(kind):
    with pytest.raises(marram.InvalidType, match="codec"):
        value_codec(kind)


@given(number=st.integers(-(2**70), 2**70) | st.sampled_from([2**53 + 1, 10**400]))
@pytest.mark.parametrize("kind", [float, float | int, int | float, float | None, "msgpack", "json"])
def test_an_int_comes_back_as_the_same_number_or_is_refused(kind, number):
    codec = value_codec(dict[str, kind] if not isinstance(kind, str) else kind)
    try:
        data = encoded(codec, {"n": number}, "value")
    except marram.InvalidType:
        assert kind in (float, float | None, "msgpack")
        assert abs(number) > 2**53
    else:
        assert codec.decode(data) == {"n": number}


def test_an_integer_of_another_program_is_the_float_next_to_it():
    assert value_codec(float).decode(b"12345678901234567000") == 12345678901234567000.0
    with pytest.raises(marram.WrongType, match="too large for a float"):
        decoded(value_codec(float), b"1" + b"0" * 400, "k")


def test_msgpack_keeps_bytes_and_numbers():
    pytest.importorskip("msgspec")
    codec = value_codec("msgpack")
    value = {"a": [1, 2.5, None, b"\0", "é"]}
    assert codec.decode(codec.encode(value)) == value


def test_classes_of_msgspec_are_checked_both_ways():
    msgspec = pytest.importorskip("msgspec")
    kind = msgspec.defstruct("Job", [("id", int), ("state", str, "new")])
    for codec, value in ((value_codec(kind), kind(1)), (value_codec(list[kind]), [kind(1)])):
        assert codec.decode(codec.encode(value)) == value
        for convert, wrong in ((codec.encode, "x"), (codec.decode, b'{"id":"x"}')):
            with pytest.raises(ValueError, match="Expected"):
                convert(wrong)


def test_classes_of_pydantic_are_checked_both_ways():
    pydantic = pytest.importorskip("pydantic")
    kind = pydantic.create_model("Page", url=(str, ...), size=(int, 0))
    page = kind(url="/")
    for codec, value in ((value_codec(kind), page), (value_codec(list[kind]), [page])):
        assert codec.decode(codec.encode(value)) == value
        for convert, wrong in ((codec.encode, 5), (codec.decode, b'{"size":"x"}')):
            with pytest.raises(ValueError, match="Page"):
                convert(wrong)


def test_models_of_pydantic_come_back_whatever_their_fields_are_called_elsewhere():
    pydantic = pytest.importorskip("pydantic")
    one, two = (
        pydantic.Field(alias="userName"),
        pydantic.Field(validation_alias="in", serialization_alias="out"),
    )
    kind = pydantic.create_model("User", name=(str, one), age=(int, two))
    codec, user = value_codec(kind), kind.model_validate({"userName": "ada", "in": 7})
    assert codec.decode(codec.encode(user)) == user


@dataclass
class Row:
    size: float
    tags: list[UUID]
    inner: Row | None = None
    when: date | None = None


@dataclass(kw_only=True)
class Named:
    size: int


def test_many_values_are_decoded_as_each_one_is():
    row = b'{"size":1.5,"tags":["%s"],"inner":null,"when":"2026-01-02"}' % (b"0" * 32)
    nested = b'{"size":2,"tags":[],"inner":%s,"when":null}' % row
    for kind, column in (
        (Row, [row, nested, row]),
        (Row, [row, b'{"tags":[],"size":0,"other":1}']),
        (Named, [b'{"size":1}']),
        ("json", [b"null", b" [null, 1] ", b"null"]),
        (list[float] | None, [b"[1.5]", b"null", b"[]", b"[2]"]),
        (str | None, [b'"a"', b"null"]),
    ):
        codec = value_codec(kind)
        assert repr(decoded_many(codec, column)) == repr(list(map(codec.decode, column)))


def test_values_that_are_json_only_when_joined_are_refused():
    for column in ([b"[1", b"2]"], [b"1,2"], [b""], [b'"a', b'b"'], [b"[1", b"2]", b"3,4,5"]):
        with pytest.raises(REFUSALS):
            decoded_many(value_codec("json"), column)
    with pytest.raises(REFUSALS):
        decoded_many(value_codec(list[int]), [b"[1]", b"[true]"])


def test_arrays_come_back_with_their_dtype_and_shape_and_may_be_changed():
    codec, matrix = value_codec("numpy"), np.arange(6, dtype=">i2").reshape(2, 3)
    assert codec.encode(matrix[:, 1]) == b">i2 2\n\0\x01\0\x04"
    arrays = [
        matrix,
        matrix.T,
        np.array(1.5),
        np.empty((0, 3)),
        np.array(["é", ""]),
        np.array([True]),
        np.array(["2026-01-02"], "datetime64[ms]"),
    ]
    for column in (arrays, *([array, array] for array in arrays)):
        stored = list(map(codec.encode, column))
        for found in (decoded_many(codec, stored), map(codec.decode, stored)):
            for back, array in zip(found, column, strict=True):
                assert (back.dtype, back.shape) == (array.dtype, array.shape)
                assert np.array_equal(back, array)
                assert back.flags.writeable and back.flags.owndata


def test_what_is_not_an_array_of_the_type_is_refused():
    for kind, value in (
        ("numpy", [1.0]),
        (np.ndarray, np.array([None])),
        (NDArray[np.float32], np.zeros(2)),
        ("numpy", np.zeros(1, "i4,f4")),
        ("numpy", np.ma.array([1], mask=[True])),
        (NDArray[np.floating[Any]], np.zeros(2, int)),
    ):
        with pytest.raises(marram.InvalidType):
            encoded(value_codec(kind), value, "value")
    for data in (b"", b"|O8 1\n12345678", b"<f4 2\n1234", b"<f4 -1\n1234", b"<z4 1\n1234"):
        with pytest.raises(marram.WrongType):
            decoded(value_codec("numpy"), data, "key")
        for column in ([data], [b"<f4 2\n12345678", data]):
            with pytest.raises(REFUSALS):
                decoded_many(value_codec("numpy"), column)


@dataclass
class Embedded:
    count: int
    score: float
    vector: NDArray[np.float32]


def test_a_dataclass_takes_the_numbers_and_arrays_of_numpy():
    codec = value_codec(Embedded)
    back = codec.decode(codec.encode(Embedded(np.int64(3), np.float32(0.5), np.ones(2, "f4"))))
    assert repr(back) == repr(Embedded(3, 0.5, np.ones(2, "f4")))
