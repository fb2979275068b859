"""What is stored comes back equal, or the write is refused: in every format, by every way in."""

import dataclasses
import enum
import json
from collections import Counter, OrderedDict, defaultdict, deque, namedtuple
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from functools import cached_property
from threading import Lock
from typing import Annotated, Any, Generic, Literal, TypedDict, TypeVar
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from pydantic import BaseModel

import marram
from marram.api.codecs.values import value_codec
from tests.each import for_each

DAY = date(2026, 1, 2)
T = TypeVar("T")


class Clock:
    """The date of the classes below. It moves on between a write and a read."""

    day = DAY

    @classmethod
    def today(cls):
        return cls.day


@pytest.fixture(autouse=True)
def _first_day():
    Clock.day = DAY


class Color(enum.Enum):
    RED = "red"


class Size(enum.StrEnum):
    SMALL = "small"


Pair = namedtuple("Pair", "left right")


def assigned(value, **attributes):
    for name, item in attributes.items():
        setattr(value, name, item)
    return value


def stamp(self):
    self.created = Clock.today()


@dataclass
class Stamped:
    created: date | None = None
    __post_init__ = stamp


@dataclass(frozen=True, slots=True)
class FrozenStamped:
    created: date | None = None

    def __post_init__(self):
        object.__setattr__(self, "created", Clock.today())


@dataclass
class StampedLater:
    created: date = field(init=False)
    __post_init__ = stamp


class StampedStruct(msgspec.Struct, rename="upper", omit_defaults=True):
    created: date | None = None
    __post_init__ = stamp


class StampedModel(BaseModel):
    created: date | None = None

    def model_post_init(self, _):
        stamp(self)


class StampedAndValidated(StampedModel):
    name: str = "ada"

    @pydantic.field_validator("name")
    @classmethod
    def strip(cls, name):
        return name.strip()


class StampedByValidator(BaseModel):
    created: date | None = None

    @pydantic.model_validator(mode="after")
    def set_day(self):
        stamp(self)
        return self


@pydantic.dataclasses.dataclass
class StampedByFieldValidator:
    created: date = DAY

    @pydantic.field_validator("created", mode="before")
    @classmethod
    def set_day(cls, _):
        return Clock.today()


class StampedByAnnotation(BaseModel):
    created: Annotated[date, pydantic.AfterValidator(lambda _: Clock.today())] = DAY


class StampedByOptionalAnnotation(BaseModel):
    created: Annotated[date, pydantic.AfterValidator(lambda _: Clock.today())] | None = DAY


class Today(pydantic.RootModel[date]):
    @pydantic.model_validator(mode="after")
    def set_day(self):
        self.root = Clock.today()
        return self


class TodayByInitializer(pydantic.RootModel[date]):
    def model_post_init(self, _):
        self.root = Clock.today()


class StampedGeneric(msgspec.Struct, Generic[T]):
    item: T | None = None
    created: date | None = None
    __post_init__ = stamp


STAMPED = [
    *(Stamped, FrozenStamped, StampedLater, StampedStruct, StampedModel, StampedAndValidated),
    *(StampedByValidator, StampedByFieldValidator, StampedByAnnotation, StampedGeneric),
    StampedByOptionalAnnotation,
]


@attrs.define
class StampedAttrs:
    created: date | None = None
    __attrs_post_init__ = stamp


@dataclass
class Ticket:
    state: str = field(init=False, default="new")
    best: float = field(init=False, default=float("inf"))
    notes: list[str] = field(init=False, default_factory=list)
    created: date = field(init=False, default_factory=Clock.today)


@dataclass
class Order:
    price: int
    total: int = field(init=False, default=0)
    lock: Any = field(init=False, compare=False, default_factory=Lock)

    def __post_init__(self):
        self._compute()
        self.label, self.guard, self._cache = f"{self.price} euros", Lock(), {}

    def _compute(self):
        self.total = 2 * self.price

    @cached_property
    def tax(self):
        return self.price / 5


@dataclass
class Converted:
    items: Any

    def __post_init__(self):
        self.items = tuple(self.items)


@dataclass
class Note:
    text: str = ""


class Invoice(BaseModel):
    price: int
    _seen: list = pydantic.PrivateAttr(default_factory=list)
    draft: str = pydantic.Field("", exclude=True)

    @pydantic.computed_field
    def total(self) -> int:
        return 2 * self.price

    @cached_property
    def tax(self):
        return self.price / 5


class Refund(Invoice):
    reason: str = "broken"


class Masked(BaseModel):
    mail: Annotated[str, pydantic.PlainSerializer(lambda mail: mail[0] + "***")]


def used(value):
    assert value.tax
    return value


def nested(depth):
    return [nested(depth - 1)] if depth > 1 else []


DATA = [
    *(None, True, 2**70, 0.1, float("inf"), "é", "\ud800", b"a", DAY, Decimal("0.10"), UUID(int=7)),
    *(datetime(2026, 1, 2, tzinfo=UTC), Color.RED, Size.SMALL, Pair(1, 2), deque([1]), {1}, (1, 2)),
    *({7: "a"}, {"a": [(1,)]}, {"a": {None: 1}}, {"a": DAY}, [Note()], Counter("tea")),
    *(OrderedDict(a=1), defaultdict(list, a=[1]), {"a": [1.5, {"b": None}]}, nested(250)),
]


def healthy():
    """Return objects that programs store all the time, which their own class must accept."""
    return [
        *(kind() for kind in STAMPED),
        Ticket(),
        assigned(Ticket(), state="paid", notes=["called"]),
        assigned(used(Order(3)), _cache={"a": 1}),
        Converted([1, 2]),
        assigned(Note(), _scratch=1),
        used(Invoice(price=3)),
    ]


def lossy():
    return [
        StampedAttrs(),
        assigned(Order(3), total=1),
        assigned(Order(3), label="changed"),
        assigned(Note(), author="ada"),
        assigned(Note(), author=Clock()),
        Refund(price=3),
        Masked(mail="ada@example.com"),
    ]


def holders(kind):
    """Return a class of each library whose field `x` has this type."""
    with suppress(TypeError, pydantic.PydanticUserError):
        yield dataclasses.make_dataclass("Holder", [("x", kind)])
        yield TypedDict("Holder", {"x": kind})
        yield msgspec.defstruct("Holder", [("x", kind)])
        yield pydantic.create_model("Holder", x=kind)


def declarations(value):
    """Yield each format that promises equal values, with `value` in the form that it takes."""
    own = Invoice if type(value) is Refund else type(value)
    yield from ((kind, value) for kind in ("auto", "plain", Any, object, dict, list, own))
    with suppress(TypeError):
        yield marram.PlainCodec([type(value)]), value
    for holder in (*holders(Any), *(holders(own) if own is not defaultdict else ())):
        yield holder, getattr(holder, "model_construct", holder)(x=value)


def state_of(value):
    """Return what has to come back: the value for ==, and the public attributes of its object."""
    inner = value.get("x") if isinstance(value, dict) else getattr(value, "x", value)
    is_record = dataclasses.is_dataclass(inner) or isinstance(inner, BaseModel)
    attributes = getattr(inner, "__dict__", {}) if is_record else {}
    return value, {n: attributes[n] for n in attributes.keys() & {"author", "label", "reason"}}


def through_dict(db, kind, value):
    view = db.dict("values", kind)
    db.put(view.key("k"), b"old")
    try:
        view["k"] = value
    except marram.InvalidType:
        assert db.get(view.key("k")) == b"old"
        raise
    return lambda: view["k"]


def through_queue(db, kind, value):
    jobs = db.queue("jobs", kind)
    jobs.put(value)
    return lambda: jobs.entries()[0].value


def through_task(db, kind, value):
    def echo(argument):
        received.append(argument)
        return argument

    received = []
    if not isinstance(kind, str | marram.Codec):
        echo.__annotations__ = {"argument": kind, "return": kind}
    jobs = db.queue("tasks")
    result = jobs.task(echo).enqueue(value)

    def read():
        marram.Worker(jobs).run(until_empty=True)
        assert received == [value]
        return result.get(0)

    return read


def is_stored(db, way, kind, value):
    """Check the rule for one write, and return whether it was accepted."""
    db.clear()
    Clock.day = DAY
    try:
        read = way(db, kind, value)
    except TypeError:
        assert db.count() <= (way is through_dict)
        return False
    Clock.day = date.max
    assert state_of(read()) == state_of(value), (kind, value)
    return True


@pytest.mark.slow
@pytest.mark.parametrize("way", [through_dict, through_queue, through_task])
def test_a_write_raises_and_changes_nothing_or_reads_back_equal(tmp_path, way):
    cases = [case for value in DATA + healthy() + lossy() for case in declarations(value)]
    with marram.open(tmp_path, durability="none") as db:
        outcomes = [is_stored(db, way, *case) for case in cases]
    assert len(cases) / 3 < sum(outcomes) < len(cases)


def test_the_objects_of_healthy_programs_are_stored(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        for value in healthy():
            assert is_stored(db, through_dict, type(value), value), value
        for value in (Stamped(), assigned(Ticket(), state="paid", best=1.5)):
            for holder in holders(list[type(value)]):
                assert is_stored(db, through_dict, holder, holder(x=[value])), holder


@for_each([*STAMPED, Ticket])
def test_a_date_of_creation_outlasts_later_reads_scans_and_writes(kind):
    for codec in (value_codec(kind), marram.PlainCodec([kind])):
        Clock.day = DAY
        data = codec.encode(kind())
        Clock.day = date.max
        assert codec.encode(codec.decode(data)) == data
        many = getattr(codec, "decode_many", lambda _: [])
        assert {each.created for each in (codec.decode(data), *many([data]))} == {DAY}


@for_each([Today, TodayByInitializer])
def test_a_root_model_keeps_its_stored_day(kind):
    Clock.day = DAY
    holder = pydantic.create_model("Holder", day=(kind, ...))
    values = {kind: kind(DAY), list[kind]: [kind(DAY)], holder: holder(day=kind(DAY))}
    stored = {each: value_codec(each).encode(value) for each, value in values.items()}
    Clock.day += timedelta(1)
    assert {each: value_codec(each).decode(data) for each, data in stored.items()} == values


def test_a_validator_that_reads_no_clock_still_corrects_and_guards_a_day():
    class Stay(BaseModel):
        start: date
        end: date | None = None

        @pydantic.model_validator(mode="after")
        def set_end(self):
            self.end = self.start + timedelta(1)
            return self

    codec = value_codec(Stay)
    assert codec.decode(b'{"start":"2026-01-01","end":"2026-01-09"}').end == DAY
    with pytest.raises(ValueError, match=r"Stay\.end"):
        codec.encode(assigned(Stay(start=DAY), start=date(2026, 3, 1)))


def test_a_validator_still_reads_what_is_stored_in_place_of_a_day():
    codec = value_codec(StampedByFieldValidator)
    for stored in ("null", '"1 May"'):
        assert codec.decode(b'{"created":%b}' % stored.encode()).created == DAY


def test_a_derived_field_is_not_stored_so_it_follows_its_formula():
    codec = value_codec(Order)
    assert codec.encode(Order(3)) == b'{"price":3}'
    assert codec.decode(b'{"price":4,"total":6}').total == 8
    with pytest.raises(ValueError, match=r"Order\.total .* from 6 to 8.*compare=False"):
        codec.encode(assigned(Order(3), price=4))


def business_day():
    return Clock.today()


def add_up(booking):
    booking.total = 2 * booking.nights


@dataclass
class Booking:
    nights: int
    start: date | None = None
    end: date = field(init=False)
    total: int = field(init=False, default=0)
    created: date = field(init=False)
    due: date = field(init=False)

    def __post_init__(self):
        day = business_day()
        self.start = self.start or day + timedelta(1)
        self.end = self.start + timedelta(self.nights)
        self.created = day
        self.due = self.created + timedelta(self.nights)
        add_up(self)


def test_only_the_dates_that_come_from_the_clock_are_stored():
    codec, booking = value_codec(Booking), Booking(2, date(2026, 2, 1))
    data = codec.encode(booking)
    assert [*json.loads(data)] == ["nights", "start", "created", "due"]
    Clock.day += timedelta(7)
    assert codec.decode(data) == booking
    with pytest.raises(ValueError, match=r"Booking\.end .*compare=False"):
        codec.encode(assigned(booking, start=date(2026, 3, 1)))


def test_a_date_is_derived_although_its_class_also_reads_the_clock():
    @dataclass
    class Meeting:
        start: date
        end: date = field(init=False)

        def __post_init__(self):
            assert self.start >= Clock.today()
            self.end = self.start + timedelta(1)

    with pytest.raises(ValueError, match=r"Meeting\.end .*compare=False"):
        value_codec(Meeting).encode(assigned(Meeting(DAY), start=date(2026, 3, 1)))


def test_a_field_that_a_handwritten_init_computes_is_derived_too():
    @dataclass(init=False)
    class Square:
        side: int
        area: int = field(init=False, default=0)

        def __init__(self, side):
            self.side, self.area = side, side**2

    assert value_codec(Square).encode(Square(2)) == b'{"side":2}'


def test_a_field_with_init_false_gets_its_default_if_it_was_not_stored():
    assert value_codec(Ticket).decode(b"{}") == Ticket()


def test_a_tag_with_init_false_tells_the_classes_of_a_union_apart():
    def tagged(name):
        tag = ("kind", Literal[name], field(default=name, init=False))
        return dataclasses.make_dataclass(name, [("user", str), tag])

    granted, revoked = tagged("granted"), tagged("revoked")
    codec, events = value_codec(list[granted | revoked]), [revoked("ada"), granted("bob")]
    assert codec.decode(codec.encode(events)) == events


def test_a_dataclass_of_pydantic_in_a_struct_gets_the_real_default_of_a_new_field():
    @pydantic.dataclasses.dataclass
    class Gaining:
        tags: list[str] = pydantic.Field(default_factory=list)

    holder = msgspec.defstruct("Holder", [("x", Gaining)])
    assert value_codec(holder).decode(b'{"x":{}}') == holder(Gaining())


def test_json_and_msgpack_convert_as_their_libraries_do_or_refuse():
    libraries = {
        "json": (json.dumps, json.loads),
        "msgpack": (msgspec.msgpack.encode, msgspec.msgpack.decode),
    }
    for name, (dump, load) in libraries.items():
        codec, stored = value_codec(name), {}
        for index, value in enumerate(DATA):
            with suppress(TypeError, ValueError, OverflowError):
                stored[index] = codec.encode(value)
        assert len(DATA) / 3 < len(stored) < len(DATA)
        assert all(codec.decode(stored[index]) == load(dump(DATA[index])) for index in stored)


def test_a_queue_without_a_format_stores_json_wherever_that_comes_back_equal(tmp_path):
    alike = [{"a": [1, None]}, {"size": Size.SMALL}, defaultdict(list, a=[1]), OrderedDict(a=1)]
    with marram.open(tmp_path, durability="none") as db:
        as_json = db.queue("jobs", "json")
        db.queue("jobs").put_many(alike)
        as_json.put({7: (1, 2)})
        for queue in (as_json, db.queue("jobs")):
            assert [each.value for each in queue.entries()] == [*alike, {"7": [1, 2]}]


def test_a_task_gets_the_open_parts_of_its_annotations_exactly(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        for kind in (dict, dict[str, Any], dict[str, list] | None):
            assert is_stored(db, through_task, kind, {"sizes": [(640, 480), {7: DAY}]})
            assert not is_stored(db, through_task, kind, [(640, 480)])
