"""A write that would lose data is refused; a value that only changes as documented is stored."""

import asyncio
import dataclasses
import enum
import math
import random
import re
from collections import deque, namedtuple
from collections.abc import Hashable, Iterable, MutableSet, Sequence
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from fractions import Fraction
from pathlib import PurePath, PurePosixPath, PureWindowsPath
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar
from unittest.mock import patch
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pandas as pd
import pydantic
import pytest
from pydantic import BaseModel, Field, SecretBytes, SecretStr
from typing_extensions import TypeAliasType
from typing_extensions import TypedDict as CheckedDict

import marram
from marram.api.codecs import shapes
from marram.api.codecs.values import encoded, value_codec
from tests.depth import SEED, deep
from tests.each import for_each


class Message(BaseModel, frozen=True):
    text: str = ""


class ToolCall(Message):
    tool: str = "search"


class Greeting(Message):
    """A subclass that has no fields of its own."""


class Note(BaseModel):
    text: str = ""


class Struct(msgspec.Struct):
    content: float | None = None


class LongerStruct(Struct):
    unit: str = "m"


class Outer(msgspec.Struct):
    inner: Struct


class Options(TypedDict):
    depth: int


class Renamed(msgspec.Struct, rename="camel", tag=True):
    full_name: str = ""
    options: Options | None = None
    days: dict[date, int] = {}


@dataclasses.dataclass
class Point:
    x: float | None = 0.0


@dataclasses.dataclass
class Point3(Point):
    z: float = 0.0


def model_of(kind, value, **options):
    """Return a model with one field of this type, and its instance with this value."""
    model = pydantic.create_model("Model", content=(kind, Field(**options)))
    return model, model(content=value)


class Revealed(BaseModel):
    token: SecretStr

    @pydantic.field_serializer("token", when_used="json")
    def reveal(self, token):
        return token.get_secret_value()


class Private(BaseModel):
    _client: Any = pydantic.PrivateAttr(default_factory=object)


class Document(BaseModel):
    id: int = Field(alias="_id")
    number: int = Field(alias="id")


class Account(BaseModel):
    id: int = 1
    token: SecretStr = SecretStr("abc")

    def __eq__(self, other):
        return self.id == other.id

    def __hash__(self):
        return self.id


class SameText(ToolCall):
    def __eq__(self, other):
        return self.text == other.text

    __hash__ = ToolCall.__hash__


@dataclasses.dataclass
class Measured:
    error: float | None = dataclasses.field(compare=False)


class Open(BaseModel, extra="allow"):
    name: str = Field(alias="Name")


class Stamped(NamedTuple):
    count: int
    when: str | date


class Color(enum.Enum):
    RED = "red"


class Size(enum.StrEnum):
    SMALL = "small"


class Preset(enum.Enum):
    CORNER = (1, 2)
    BY_NUMBER = {1: "a"}  # noqa: RUF012


class Status(enum.IntEnum):
    OK = 200

    @classmethod
    def _missing_(cls, value):
        member = int.__new__(cls, value)
        member._name_, member._value_ = "UNKNOWN", value
        return member


class ByValue(BaseModel, use_enum_values=True):
    color: Color | None = Color.RED


@dataclasses.dataclass(init=False)
class WithoutInit:
    count: int = 0


@dataclasses.dataclass
class Page(list):
    number: int

    def filled(self):
        self.append("line")
        return self


@dataclasses.dataclass
class Recent(deque):
    number: int

    filled = Page.filled


class Hashed:
    """A field that changes what it is given, and keeps that in the attribute `name`."""

    def __init__(self, name):
        self.name = name

    def __get__(self, instance, kind):
        return "" if instance is None else vars(instance)[self.name]

    def __set__(self, instance, value):
        vars(instance)[self.name] = f"#{value}"


@dataclasses.dataclass
class Login:
    password: str = Hashed("_password")
    pin: str = Hashed("pin")


class Quantity(np.ndarray):
    def of(self, unit):
        self.unit = unit
        return self


NOON = datetime(2026, 1, 2, 12)


class Rounded(BaseModel):
    tags: set[int] = {7, 15}
    price: Annotated[float, pydantic.PlainSerializer(round)] = 1.25
    when: datetime = datetime(2026, 1, 2, 3, 4, 5, 6)

    @pydantic.field_serializer("when")
    def in_seconds(self, when):
        return when.isoformat(timespec="seconds")


def unchecked(kind, value):
    """Like model_of(), for a value that was assigned, and so not validated."""
    model = pydantic.create_model("Model", content=kind)
    return model, model.model_construct(content=value)


T = TypeVar("T")


@dataclasses.dataclass
class Box(Generic[T]):
    content: T | None


class Reply(CheckedDict, Generic[T]):
    items: list[T]


class Coded(enum.Enum):
    """Its members are not found by their `value`, and two have the same."""

    FIRST = 0
    SECOND = 1
    THIRD = 2

    @property
    def value(self):
        return min(self._value_ + 1, 2)


@dataclasses.dataclass
class Length(float):
    unit: str = "m"

    def __new__(cls, number=0.0, unit="m"):
        return super().__new__(cls, number)

    def __init__(self, number=0.0, unit="m"):
        self.unit = unit


FOREIGN_PATH = PureWindowsPath("c:/a") if PurePath() == PurePosixPath() else PurePosixPath("a")
DAY = date(2026, 1, 2)
ODD_OFFSET = datetime(1970, 1, 1, tzinfo=ZoneInfo("Africa/Monrovia"))  # -00:44:30
Timed = msgspec.defstruct("Timed", [("when", datetime)])
Upload = msgspec.defstruct("Upload", [("data", bytes), ("name", str)])
Counts = msgspec.defstruct("Counts", [("content", dict[int | str, int])])
Placed = msgspec.defstruct("Placed", [("at", namedtuple("Place", "lat lon")), ("color", Color)])
Answer = enum.Enum("Answer", {"YES": True, "UNKNOWN": None})
Rating = pydantic.RootModel[int | None]
REPEATED = datetime(2026, 10, 25, 2, 30, tzinfo=ZoneInfo("Europe/Berlin"))  # unequal to it in UTC

LOSSES = [
    (dict[datetime, int], {REPEATED: 1, REPEATED.astimezone(UTC): 2}, "two keys"),
    (*unchecked(Reply[int], {"items": [], "more": 1}), "content.more would be lost.*drop the key"),
    (
        *unchecked(list[Reply[int] | None], [{"items": [], "more": 1}]),
        "0.more would be lost.*drop the key",
    ),
    (*model_of(Answer | None, Answer.UNKNOWN), "UNKNOWN.* to None.*union"),
    (*model_of(Rating | None, Rating(None)), "to None.*union"),
    (*model_of(pydantic.SkipValidation[Note], Note()), "to {.*its field is not valid"),
    (*model_of(Box[str | date], Box(DAY)), "content.content .*date.*union"),
    (*model_of(Reply[str | date], {"items": [DAY]}), "items.0 .*union"),
    (*model_of(TypeAliasType("Or", str | T, type_params=(T,))[date], DAY), "date.*union"),
    (*model_of(TypeVar("Either", str, date), DAY), "date.*union"),
    (*model_of(pydantic.SkipValidation[date], DAY), "to '2026.*its field is not validated"),
    (Coded, Coded.THIRD, "could not be read"),
    (Length, Length(2.5), "number would be lost"),
    (Placed, Placed(namedtuple("Place", "lon lat")(1, 2), Color.RED), "at.lon .* from 1 to 2"),
    (Placed, Placed((1, 2), enum.Enum("Team", {"HOME": "red"}).HOME), "color .*HOME.* to .*RED"),
    (pd.Timestamp, pd.Timestamp(ODD_OFFSET), "would not be read back"),
    (pd.Timestamp, pd.Timestamp(np.datetime64("12000-01-01", "s")), "would not be read back"),
    (Recent, Recent(1).filled(), "items would be lost"),
    (*model_of(str | date, DAY), "content .*date.*union.*PlainCodec"),
    (*model_of(list[Annotated[str | bytes, "note"]], [b"a"]), "0 .*b'a' to 'a'.*union"),
    (*model_of(Color | str, Color.RED), "to 'red'.*union"),
    (*model_of(Literal["red"] | Color, Color.RED), "to 'red'.*union"),
    (*model_of(list[int] | set[int], {1}), "to .1..*union"),
    (*model_of(set[str | date], {DAY}), "to '2026.*union"),
    (*model_of(Stamped, Stamped(1, DAY)), "when .* to '2026.*union"),
    (*model_of(dict[str, Any] | Note, Note()), "Note.* to {.*union"),
    (Note | dict, {"text": "a", "more": 1}, "to Note.*union"),
    (*model_of(dict[str | None, int], {None: 1}), "None to 'None'.*union"),
    (*model_of(dict[str, int] | dict[int, int], {1: 1}), "1 to '1'.*union"),
    (Upload, Upload("abcd", ""), "data .*'abcd' to b.*give that type"),
    (Upload, Upload(b"", b"ab"), "name .* to 'YWI='.*give that type"),
    (Counts, Counts({1: 1}), "1 to '1'.*union"),
    (*model_of(datetime, ODD_OFFSET), "Monrovia.* to datetime.*convert it"),
    (Timed, Timed(ODD_OFFSET), "Monrovia.* to datetime.*convert it"),
    (*model_of(re.Pattern, re.compile("a", re.IGNORECASE)), "IGNORECASE. to re.*convert it"),
    (*model_of(datetime, pd.Timestamp(7)), "content .*Timestamp.* to datetime"),
    (*model_of(dict[datetime, int], {pd.Timestamp(7): 1}), "keys.*Timestamp.* to"),
    (*model_of(set[datetime], {pd.Timestamp(7), pd.Timestamp(7007)}), "Timestamp.* would come"),
    (*unchecked(timedelta, pd.Timedelta(1500)), "Timedelta.* to datetime"),
    (*unchecked(float, 2**53 + 1), "from 9007199254740993 to"),
    (*unchecked(float, Fraction(1, 3)), "to 0.333"),
    (*model_of(object, DAY), "to '2026.*declare its type"),
    (*model_of(Hashable, DAY), "to '2026.*declare its type"),
    (*model_of(tuple[str | date, Any], ("a", DAY)), "content.1 .*declare its type"),
    (*model_of(dict[str | date, Any], {"a": DAY}), "content.a .*declare its type"),
    (*model_of(Any, pydantic.RootModel[dict[str, int]]({"a": 1})), "to {'a'.*declare its type"),
    (*model_of(Any, Note()), "Note.* to {.*declare its type"),
    (*model_of(Any, [Preset.CORNER]), "CORNER.* to .1, 2..*declare its type"),
    (dict[str, Any], {"a": [(1, 2)]}, "would change .1, 2. to .1, 2.: convert it.*auto"),
    (*model_of(Annotated[float, pydantic.PlainSerializer(abs)], -1.5), "to 1.5.*a serializer"),
    (*model_of(Annotated[datetime, pydantic.PlainSerializer(datetime.date)], NOON), "a serializer"),
    (*unchecked(Annotated[float, pydantic.AfterValidator(int)], 1.5), "1.5 to 1"),
    (*model_of(Annotated[dict, pydantic.PlainSerializer(lambda _: {})], {"a": 1}), "a serializer"),
    (*model_of(pydantic.SkipValidation[Color], Color.RED), "its field is not validated"),
    (*model_of(pydantic.SkipValidation[set[int]], {1}), "its field is not validated"),
    (*model_of(Iterable[int], [1, 2]), "is an iterator.*declare a list"),
    ("numpy", np.zeros(2).view(Quantity).of("km"), "its unit would be lost"),
    (Open, Open(Name="field", name="extra"), "both become"),
    (set[tuple], {((1, 2), 3)}, "JSON would change"),
    (frozenset[Sequence[int]], frozenset([(1, 2)]), "a tuple in a set"),
    (Preset, Preset.BY_NUMBER, "could not be read"),
    (list[int] | Preset, Preset.CORNER, "another type"),
    (marram.PlainCodec([Status]), Status(299), "not a member"),
    (WithoutInit, WithoutInit(), "could not be read"),
    (Page, Page(1).filled(), "items would be lost"),
    (Login, Login("a"), "Login.password would come back changed"),
    (PurePath, FOREIGN_PATH, "another system"),
    (*model_of(PurePath, FOREIGN_PATH), "from Pure.* to Pure"),
    (dict[Decimal, int], {Decimal("NaN"): 1, Decimal("NaN"): 2}, "two keys"),
    (Account, Account(), "token .*a secret"),
    (*model_of(dict[str, list[Account]], {"a": [Account()]}), "token .*a secret"),
    (set[Account], {Account()}, "token .*a secret"),
    (Message, SameText(), "tool would be lost.*not declared"),
    (Struct | list[Measured], [Measured(math.inf)], "error .*inf to None"),
    ("json", {"a": [{7: 1, "7": 2}]}, 'both become "7"'),
    ("json", {None: 1, "null": 2}, "both become"),
    ("json", {1e100: 1, "1e+100": 2}, "both become"),
    (dict, {"a": {True: 1, "true": 2}}, "JSON would change"),
    (set, {(1, 2)}, "JSON would change"),
    ("msgpack", {UUID(int=1): 1, str(UUID(int=1)): 2}, "same string"),
    ("msgpack", {frozenset([1]): 1, (1,): 2}, "same string"),
    (*model_of(dict, {7: 1, "7": 2}), "both become"),
    (*model_of(SecretStr, "abc"), "content .*a secret"),
    (*model_of(list[SecretBytes], [b"abc"]), "content.0 .*a secret"),
    (*model_of(set[SecretStr], {"a", "b"}), "a secret"),
    (*model_of(Any, {"a": SecretStr("abc")}), "a secret"),
    (*model_of(float, math.nan), "could not be read"),
    (*model_of(float | None, -math.inf), "-inf to None.*finite"),
    (*model_of(set[float | None], {math.inf, None, 1.0}), "only finite numbers"),
    (*model_of(Point, Point(math.nan)), "content.x .*nan to None"),
    (*model_of(int, 1, exclude=True), "could not be read"),
    (Message, ToolCall(), "ToolCall.tool would be lost.*not declared"),
    (*model_of(dict[str, Message], {"a": ToolCall()}), "a.tool would be lost.*not declared"),
    (*model_of(frozenset[Message], {ToolCall(), Message(text="a")}), "tool would be lost"),
    (*model_of(Point, Point3()), "z would be lost.*not declared"),
    (Message | Note, Note(), "Note.* to Message.*Literal"),
    (ToolCall | Message, Message(), "Message.* to ToolCall.*Literal"),
    (*model_of(list[Message | Greeting], [Greeting()]), "content.0 .*Greeting.* to Message"),
    (Document, Document(_id=1, id=2), "an alias"),
    (Struct, Struct(math.inf), "inf to None"),
    (Outer, Outer(LongerStruct()), "inner.unit would be lost.*not declared"),
    (Struct, Struct("text"), "could not be read"),
    (Struct, {"contnet": 1.0}, "contnet would be lost.*drop the key"),
    (list[Outer], [{"inner": {"content": 1.0, "unit": "m"}}], "0.inner.unit would be lost"),
    (Outer, Outer({"unit": "m"}), "inner.unit would be lost.*drop the key"),
    (Renamed, {"full_name": "a"}, "full_name would be lost.*drop the key"),
    (Renamed, {"options": {"depth": 1, "width": 2}}, "options.width would be lost.*drop the key"),
    (Note, ValueError("unrelated"), "to Note.*give that type"),
    (*model_of(tuple[int] | MutableSet[int], {1}), "union"),
]


@for_each(LOSSES)
def test_a_value_that_would_lose_data_is_refused_with_the_cause(case):
    kind, value, cause = case
    with pytest.raises(marram.InvalidType, match=cause):
        encoded(value_codec(kind), value, "value")


@for_each(
    [
        ("json", {7: (1, 2), "8": {7: '"7":'}}),
        ("msgpack", {7: 1, "7": 2, (1, 2): {3}, UUID(int=1): math.nan}),
        (Revealed, Revealed(token="abc")),
        (Private, Private()),
        model_of(Answer, Answer.UNKNOWN),
        model_of(CheckedDict("Cached", {"hits": Annotated[int, Field(0, exclude=True)]}), {}),
        (Timed, Timed("2026-01-02T03:04:05")),
        ("numpy", np.zeros(2).view(Quantity)),
        model_of(datetime, pd.Timestamp(7000)),
        model_of(complex, complex(math.nan, 1)),
        unchecked(float, Decimal("9.95")),
        (ByValue, ByValue()),
        (Page, Page(1)),
        (Recent, Recent(1)),
        (Placed, Placed(namedtuple("Other", "lat lon")(1, 2), enum.Enum("C", {"RED": "red"}).RED)),
        (Preset, Preset.CORNER),
        (set[tuple[int, str]], {(1, "a")}),
        model_of(Size | str, Size.SMALL),
        model_of(Sequence[int] | str, (1, 2)),
        (Renamed, {"type": "Renamed", "fullName": "a", "days": {"2026-01-02": 1}}),
        model_of(tuple[int, Any], (1, [2]), serialization_alias="other"),
        (Message, Greeting()),
        (Message, Note()),
        (Message | Note, Message()),
        (Message | ToolCall, ToolCall()),
        model_of(SecretStr, ""),
        model_of(SecretStr | None, "abc", default=None, exclude=True),
        model_of(float | None, math.nan, default=None, exclude=True),
        model_of(datetime, REPEATED),
        model_of(tuple[Sequence[int], ...], ((1,),)),
        (dict[str, Timed], {"a": {"when": "2026-01-02T03:04:05"}}),
        (Upload, {"data": "YWI=", "name": ""}),
    ]
)
def test_a_value_that_loses_nothing_is_stored_even_if_it_comes_back_unequal(case):
    codec = value_codec(case[0])
    stored = encoded(codec, case[1], "value")
    assert encoded(codec, codec.decode(stored), "value") == stored


class Tracked:
    __slots__ = ("revision",)


@dataclasses.dataclass
class Article(Tracked):
    name: str


def test_plain_restores_attributes_without_running_setters_again():
    codec, article = marram.PlainCodec([Login, Article]), Article("tea")
    article.revision = 7
    login, found = codec.decode(codec.encode([Login("a", "1"), article]))
    assert vars(login) == {"_password": "#a", "pin": "#1"}
    assert (found, found.revision) == (article, 7)


def test_plain_gives_a_model_the_private_attributes_and_extras_that_its_class_has_gained():
    old = pydantic.create_model("Gaining", name=(str, "a"))

    class Gaining(BaseModel, extra="allow"):
        __qualname__ = "Gaining"
        name: str
        _visits: int = 5
        _seen: list = pydantic.PrivateAttr(default_factory=list)

    found = marram.PlainCodec([Gaining]).decode(marram.PlainCodec([old]).encode(old()))
    found.more = 1
    assert found._seen == []
    assert (found._visits, found.model_dump()) == (5, {"name": "a", "more": 1})


def test_plain_gives_a_dataclass_of_pydantic_the_defaults_of_the_fields_that_it_has_gained():
    old = dataclasses.make_dataclass("Gaining", ["size"], namespace={"__module__": __name__})

    @pydantic.dataclasses.dataclass
    class Gaining:
        __qualname__ = "Gaining"
        size: int
        count: int = Field(3, gt=0)
        tags: list = Field(default_factory=list)
        limit: int = Field(default_factory=lambda fields: 2 * fields["size"])
        unit: str = "m"

    found = marram.PlainCodec([Gaining]).decode(marram.PlainCodec([old]).encode(old(4)))
    assert dataclasses.astuple(found) == (4, 3, [], 8, "m")


@for_each([float | int, int | float])
def test_a_union_of_numbers_keeps_the_type_of_each(kind):
    codec = value_codec(list[kind])
    assert (
        repr(codec.decode(codec.encode([1, 1.0, np.int64(2), np.float32(2)]))) == "[1, 1.0, 2, 2.0]"
    )


@dataclasses.dataclass
class Order:
    price: int
    total: int = dataclasses.field(init=False)
    state: str = dataclasses.field(init=False, default="new")
    pattern: re.Pattern = dataclasses.field(init=False, default=re.compile("a"))
    unset: str = dataclasses.field(init=False, compare=False)
    client: Any = dataclasses.field(init=False, compare=False, default_factory=object)

    def __post_init__(self):
        self.total = 2 * self.price


@pytest.mark.parametrize("kind", [list[Order], list[Order | Note]], ids=["own", "pydantic"])
def test_a_field_that_init_does_not_take_comes_back_or_is_refused(kind):
    codec, order = value_codec(kind), Order(3)
    order.unset, order.client, order.state = "a", None, "paid"
    assert codec.decode(encoded(codec, [order], "value")) == [order]
    order.total = 5
    with pytest.raises(marram.InvalidType, match=r"total .*init=False"):
        encoded(codec, [order], "value")


def test_a_field_that_init_does_not_take_and_that_has_no_codec_is_refused_once_it_differs():
    order = Order(3)
    order.unset, order.pattern = "a", re.compile("b")
    with pytest.raises(marram.InvalidType, match=r"Order.pattern .*init=False"):
        encoded(value_codec(Order), order, "value")


@dataclasses.dataclass
class Plus:
    inner: "Plus | Minus | None"
    kind: Literal["plus"] = "plus"


@dataclasses.dataclass
class Minus:
    inner: "Plus | Minus | None"
    kind: Literal["minus"] = "minus"


class PlusDict(TypedDict):
    inner: "PlusDict | MinusDict | None"
    kind: Literal["plus"]


class MinusDict(TypedDict):
    inner: "PlusDict | MinusDict | None"
    kind: Literal["minus"]


@pytest.mark.parametrize(("plus", "minus"), [(Plus, Minus), (PlusDict, MinusDict)])
def test_a_tree_of_tagged_classes_costs_no_exponential_time(plus, minus):
    """Each level would double the work, if a class read its children before its tag."""
    codec, tree = value_codec(plus | minus), None
    for _ in range(14):
        tree = minus(inner=tree, kind="minus")
    with patch.object(shapes, "_at", wraps=shapes._at) as steps:
        assert codec.decode(encoded(codec, tree, "value")) == tree
    assert steps.call_count < 2000


def test_a_model_that_lacks_a_field_is_not_stored_with_its_default():
    """SQLAlchemy removes the fields of a row at each commit."""
    row = Message(text="set")
    del vars(row)["text"]
    with pytest.raises(marram.InvalidType, match="has no text"):
        encoded(marram.PlainCodec([Message]), row, "value")


@dataclasses.dataclass
class Basket:
    owner: str

    def __post_init__(self):
        self.lines, self.client, self._seen = [], object(), []


@dataclasses.dataclass
class Signed:
    lines: dataclasses.InitVar[list | None] = None

    def __post_init__(self, lines):
        self.lines = lines


class Tagged(Stamped):
    """Unlike a named tuple itself, it takes attributes."""


class OpenStruct(msgspec.Struct, dict=True):
    owner: str


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        (Basket, Basket("ada")),
        (Point, Point()),
        (Signed, Signed()),
        (marram.PlainCodec([Tagged]), Tagged(1, "now")),
        (marram.PlainCodec([OpenStruct]), OpenStruct("ada")),
        (OpenStruct, OpenStruct("ada")),
        (Point | Note, Point()),
        (Tagged | Note, Tagged(1, "now")),
    ],
)
def test_an_attribute_that_is_no_field_is_refused_if_it_would_come_back_changed(kind, value):
    codec, value._seen = value_codec(kind), ["private"]
    encoded(codec, value, "value")
    value.lines = ["tea"]
    with pytest.raises(marram.InvalidType, match=rf"{type(value).__name__}.lines .* not a field"):
        encoded(codec, value, "value")


@dataclasses.dataclass
class Polygon:
    corners: list[Point]

    def __post_init__(self):
        for corner in self.corners:
            corner.polygon = self


@for_each([Polygon, Polygon | Note])
def test_an_attribute_may_lead_back_to_the_whole_value(kind):
    codec = value_codec(kind)
    found = codec.decode(encoded(codec, Polygon([Point()]), "value"))
    assert found.corners[0].polygon is found


def test_plain_gives_a_new_field_what_was_stored_as_an_attribute_or_an_extra():
    def read_as(new, value):
        return marram.PlainCodec([new]).decode(marram.PlainCodec([type(value)]).encode(value))

    point = dataclasses.make_dataclass("Point", [("x", float)])(0.0)
    point.label = "home"
    labelled = dataclasses.make_dataclass("Point", [("x", float), ("label", str, "")])
    assert read_as(labelled, point) == labelled(0.0, "home")
    person = pydantic.create_model("Person", __base__=Open)
    nicknamed = pydantic.create_model("Person", __base__=Open, nick=(str, ""))
    found = read_as(nicknamed, person(Name="Ada", nick="ada", age=36))
    assert (found.nick, found.model_extra) == ("ada", {"age": 36})


@for_each([dataclasses.make_dataclass, NamedTuple, lambda name, some: TypedDict(name, dict(some))])
def test_a_union_reads_its_own_member_after_an_earlier_one_has_lost_a_field(define):
    old, new = define("Said", [("text", str), ("to", str)]), define("Said", [("text", str)])
    call = define("Call", [("text", str), ("tool", str)])
    stored = value_codec(list[old | call]).encode([old(text="a", to="b"), call(text="c", tool="d")])
    found = value_codec(list[new | call]).decode(stored)
    assert found == [new(text="a"), call(text="c", tool="d")]
    with pytest.raises(ValueError, match="put its type first"):  # as 0.5.0 would misread it
        value_codec(new | call).encode(found[1])


@for_each(
    [
        (lambda kind: list[kind], lambda pet: [pet]),
        (lambda kind: frozenset[kind], lambda pet: frozenset([pet])),
        (lambda kind: tuple[int, kind], lambda pet: (1, pet)),
        (lambda kind: dict[str, list[kind | None]], lambda pet: {"a": [None, pet]}),
    ]
)
def test_a_union_of_containers_does_so_too(case):
    (of, around), cat = case, namedtuple("Cat", "name lives")
    old, new = namedtuple("Dog", "name breed"), namedtuple("Dog", "name")
    write, read = value_codec(of(old) | of(cat)).encode, value_codec(of(new) | of(cat)).decode
    assert read(write(around(cat("Tom", 9)))) == around(cat("Tom", 9))
    assert read(write(around(old("Rex", "pug")))) == around(new("Rex"))


def test_a_value_that_fits_two_members_after_both_have_lost_a_field_is_not_guessed():
    def pets(of_dog, of_cat):
        return namedtuple("Dog", of_dog), namedtuple("Cat", of_cat)

    dog, cat = pets("name breed age", "name lives age")
    stored = value_codec(dog | cat).encode(cat("Tom", 9, 1))
    dog, cat = pets("name", "name lives")
    with pytest.raises(ValueError, match="fits both Dog and Cat"):
        value_codec(dog | cat).decode(stored)
    assert value_codec(cat | dog).decode(stored) == cat("Tom", 9)
    with pytest.raises(ValueError, match=r"its type first.*new name"):  # stored dogs might fit Cat
        value_codec(dog | cat).encode(cat("Tom", 9))


def test_a_member_comes_back_although_its_enum_does_not_find_it_by_its_value():
    codec = value_codec(list[Coded])
    assert codec.encode([Coded.FIRST, Coded.SECOND]) == b"[1,2]"
    assert codec.decode(b"[1,2]") == [Coded.FIRST, Coded.SECOND]


def test_a_class_of_attrs_in_a_struct_is_checked_as_a_dataclass_is():
    attrs = pytest.importorskip("attrs")
    base = attrs.make_class("Base", {"error": attrs.field(type=float | None)})
    longer = attrs.make_class("Longer", {"unit": attrs.field(type=str)}, bases=(base,))
    holder = msgspec.defstruct("Holder", [("inner", base)])
    codec = value_codec(holder)
    assert codec.decode(codec.encode(holder(base(1.0)))) == holder(base(1.0))
    with pytest.raises(ValueError, match="unit would be lost"):
        codec.encode(holder(longer(1.0, "m")))


def test_an_attribute_in_a_slot_is_refused_as_any_other():
    @dataclasses.dataclass
    class Slotted:
        __slots__ = ("note", "number")
        number: int

    value, codec = Slotted(1), value_codec(Slotted)
    assert codec.decode(codec.encode(value)) == value
    value.note = "mine"
    with pytest.raises(ValueError, match=r"note .* not a field"):
        codec.encode(value)


class Labelled(enum.Enum):
    label: "a text for people"  # noqa: F722
    A = 1


class Guarded(enum.Enum):
    _table: "math.OnlyForTypeCheckers"
    A = 1


@dataclasses.dataclass
class Export:
    model_fields: tuple = ()


@for_each(
    [
        (Labelled, Labelled.A),
        (Guarded, Guarded.A),
        (Export, Export()),
        (list[Annotated[int, np.zeros(2)]], [1]),
    ]
)
def test_a_model_is_accepted_whatever_its_fields_annotations_have(case):
    kind, value = model_of(*case)
    codec = value_codec(kind)
    assert codec.decode(codec.encode(value)) == value


def test_a_refused_write_leaves_the_old_value_and_adds_no_job(tmp_path):
    def count(visits):
        visits[7] = visits.get(7, 0) + 1

    with marram.open(tmp_path) as db:
        pages = db.typed(str, "json", "pages/")
        pages.update("/", count, default={})
        with pytest.raises(marram.InvalidType):
            pages.update("/", count)
        with pytest.raises(marram.InvalidType):
            db.queue("messages", Message).put(ToolCall())
        assert (dict(pages), len(db)) == ({"/": {"7": 1}}, 1)

    async def main():
        async with marram.open_async(tmp_path) as db:
            with pytest.raises(marram.InvalidType):
                await db.typed(str, "json", "pages/").update("/", count)
            with pytest.raises(marram.InvalidType):
                await db.queue("messages", Message).put(ToolCall())
            assert (await db.get(b"pages//"), await db.count()) == (b'{"7":1}', 1)

    asyncio.run(main())


# -- any value -------------------------------------------------------------------------------------

KEYS = [7, "7", -1.5, "-1.5", True, "true", None, "null", "None", "a", 'a"7']
LEAVES = [*KEYS, 2**63, 0.1, -0.0, math.inf, math.nan, "é", "", SecretStr("abc")]


def drawn_value(draw, depth=3):
    kind = draw.choice([list, tuple, dict, dict, None]) if depth else None
    if kind is None:
        return draw.choice(LEAVES)
    items = [drawn_value(draw, depth - 1) for _ in range(draw.randrange(4))]
    return {draw.choice(KEYS): item for item in items} if kind is dict else kind(items)


def as_documented(value, *, has_tuples, has_any_keys):
    """Return what must come back. A key that became a string is only counted."""

    def convert(value):
        if isinstance(value, dict):
            return {
                key if has_any_keys else number: convert(item)
                for number, (key, item) in enumerate(value.items())
            }
        if isinstance(value, list | tuple):
            return (type(value) if has_tuples else list)(map(convert, value))
        return value

    return repr(convert(value))  # repr() tells 1 from True and 1.0, and takes NaN for itself


@dataclasses.dataclass
class AnyDataclass:
    content: Any


class AnyModel(BaseModel):
    content: Any


class AnyStruct(msgspec.Struct):
    content: Any


@for_each(["json", "msgpack", "plain", dict[str, Any], AnyDataclass, AnyModel, AnyStruct])
def test_a_drawn_value_is_refused_or_comes_back_as_documented(kind):
    codec, is_class, stored = value_codec(kind), kind in (AnyDataclass, AnyModel, AnyStruct), 0
    how = {"has_tuples": kind == "plain", "has_any_keys": kind in ("plain", "msgpack")}
    seeds = range(SEED * 10**6, SEED * 10**6 + deep(1500))
    for seed in seeds:
        value = drawn_value(random.Random(seed))
        try:
            data = encoded(codec, (kind if is_class else dict)(content=value), "value")
        except marram.InvalidType:
            continue
        found = codec.decode(data)
        found = found.content if is_class else found["content"]
        assert as_documented(found, **how) == as_documented(value, **how), seed
        stored += 1
    assert len(seeds) / 3 < stored < len(seeds)


class Post(BaseModel):
    tags: list[str | None] = []
    day: str | date = ""
    token: SecretStr | None = None

    @pydantic.field_serializer("tags")
    def without_gaps(self, tags):
        return [tag for tag in tags if tag]

    @pydantic.field_serializer("token")
    def as_stars(self, token):
        return token and str(token)


def test_a_serializer_may_round_a_number_or_a_time():
    codec = value_codec(list[Rounded])
    found = codec.decode(encoded(codec, [Rounded(tags={7, 15})], "value"))
    assert found == [Rounded(price=1, when=datetime(2026, 1, 2, 3, 4, 5))]


def test_any_other_serializer_is_accepted_only_for_the_values_that_it_keeps():
    codec = value_codec(dict[str, Post])
    assert codec.decode(encoded(codec, {"a": Post(tags=["tea"])}, "value"))["a"].tags == ["tea"]
    with pytest.raises(marram.InvalidType, match=r"a\.tags\.0 would come back changed"):
        encoded(codec, {"a": Post(tags=[None, "tea"])}, "value")
    with pytest.raises(marram.InvalidType, match="members of a union"):
        encoded(codec, {"a": Post(day=date(2026, 1, 2))}, "value")
    with pytest.raises(marram.InvalidType, match="stored as stars"):
        encoded(codec, {"a": Post(token=SecretStr("hush"))}, "value")
