"""Calls that can have different results have different keys, and others keep theirs."""

from __future__ import annotations

import asyncio
import collections
import datetime
import decimal
import enum
import io
import json
import logging
import math
import operator
import os
import pickle
import random
import re
import struct
import subprocess
import sys
import threading
import types
import typing
from contextlib import ContextDecorator, contextmanager
from dataclasses import InitVar, dataclass
from functools import cached_property, lru_cache, partial, singledispatch, update_wrapper, wraps
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import msgspec
import numpy as np
import pydantic
import pytest

import marram
from tests.depth import SEED, deep


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    with marram.open(tmp_path_factory.mktemp("store"), durability="none") as db:
        yield db


@pytest.fixture
def db(store):
    store.clear()
    return store


def passing(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


def holding(value):
    """A decorator that has a value in its own closure."""

    def decorate(function):
        @wraps(function)
        def wrapper(*args, **kwargs):
            return function(*args, **kwargs) or value

        return wrapper

    return decorate


def closed_over(value):
    def ask(prompt="tea"):
        return value

    return ask


def identity(value):
    return value


class Client:
    def __init__(self, model="a"):
        self.model = model

    def ask(self, prompt: str) -> str:
        return self.model

    @classmethod
    def kind(cls) -> str:
        return cls.__name__


A_CLIENT = Client()


class OtherClient(Client):
    pass


@dataclass(frozen=True)
class Box:
    content: Any

    def ask(self, prompt="tea"):
        return self.content

    def __call__(self, prompt="tea"):
        return self.content


@dataclass
class Built:
    given: InitVar[Any]

    def __post_init__(self, given):
        self.kept = given

    @cached_property
    def derived(self):
        return object()


class Pair(NamedTuple):
    first: Any
    second: int = 0


Span = collections.namedtuple("Span", "start stop")


class Struct(msgspec.Struct):
    content: Any


class Model(pydantic.BaseModel, extra="allow"):
    content: Any = None
    _private: Any = None


class Colour(enum.Enum):
    RED = 1
    BLUE = 2


def with_private(value):
    model = Model()
    model._private = value
    return model


# -- what is bound into a function -----------------------------------------------------------------


def assigned_later(memoize, value):
    @memoize
    def ask(prompt="tea"):
        return later

    later = value
    return ask


def through_a_helper(memoize, value):
    helper = closed_over(value)
    return memoize(closed_over(helper))


def through_a_helper_that_follows(memoize, value):
    def helper():
        return later

    ask = memoize(closed_over(helper))
    later = value
    return ask


def with_first(value, prompt="tea"):
    return value


def with_any(prompt="tea", **options):
    return options


BINDINGS = {
    "closure": lambda memoize, value: memoize(closed_over(value)),
    "below a decorator": lambda memoize, value: memoize(passing(closed_over(value))),
    "below lru_cache": lambda memoize, value: memoize(lru_cache(closed_over(value))),
    "a decorator's": lambda memoize, value: memoize(passing(holding(value)(with_any))),
    "self": lambda memoize, value: memoize(Box(value).ask),
    "callable object": lambda memoize, value: memoize(Box(value)),
    "partial": lambda memoize, value: memoize(partial(with_first, value)),
    "partial's keyword": lambda memoize, value: memoize(partial(with_any, option=value)),
    "assigned later": assigned_later,
    "a helper's closure": through_a_helper,
    "a helper's later variable": through_a_helper_that_follows,
    "a helper's default": lambda memoize, value: memoize(closed_over(lambda x=value: x)),
    "a helper's self": lambda memoize, value: memoize(closed_over(Box(value).ask)),
    "a helper's partial": lambda memoize, value: memoize(closed_over(partial(identity, value))),
    "a memoized helper": lambda memoize, value: memoize(closed_over(memoize(closed_over(value)))),
}


def test_each_function_of_a_factory_has_its_own_results(db):
    def make(model):
        options = {"model": model}

        @db.memoize()
        @passing
        def ask(prompt: str) -> str:
            return options["model"]

        return ask

    assert [make(model)("tea") for model in "aba"] == ["a", "b", "a"]
    assert len(db) == 2


def test_each_coroutine_function_of_a_factory_has_its_own_results(tmp_path):
    async def main():
        async with marram.open_async(tmp_path) as db:

            def make(models):
                @db.memoize()
                async def ask(prompt: str) -> str:
                    return models[0]

                return ask

            assert [await make([model])("tea") for model in "aba"] == ["a", "b", "a"]
            assert len([key async for key, _ in db.scan()]) == 2

    asyncio.run(main())


def test_a_decorators_settings_count_wherever_it_keeps_them(db):
    class Scaled:
        def __init__(self, function, factor):
            update_wrapper(self, function)
            self.function, self.factor, self.lock = function, factor, threading.Lock()

        def __call__(self, value):
            return self.function(value) * self.factor

    def scaled(function, factor):
        @wraps(function)
        def wrapper(value, factor=factor):
            return function(value) * factor

        return wrapper

    for decorator in (Scaled, scaled):
        db.clear()
        functions = [decorator(identity, factor) for factor in (2, 3, 2)]
        assert [db.memoize(name=decorator.__name__)(each)(1) for each in functions] == [2, 3, 2]
        assert len(db) == 2
        assert len({db.memoize()(closed_over(each)).key() for each in functions}) == 2
    ignoring = db.memoize(ignore=("factor", "lock"))
    assert ignoring(Scaled(identity, 2)).key(1) == ignoring(Scaled(identity, 3)).key(1)
    memoized = db.memoize()(decorated := Scaled(identity, 2))
    assert memoized(1) == 2
    decorated.factor = 3
    assert memoized(1) == 3


def test_one_function_has_other_results_under_each_decorator(db):
    def doubling(function):
        return wraps(function)(lambda value: 2 * function(value))

    def negating(function):
        return wraps(function)(lambda value: -function(value))

    functions = [identity, doubling(identity), negating(identity), doubling(doubling(identity))]
    assert [db.memoize()(each)(3) for each in functions * 2] == [3, 6, -3, 12] * 2
    assert len(db) == 4


def test_two_functions_of_one_name_in_one_file_have_their_own_results(db):
    def converter(is_upper, **options):
        if is_upper:

            def convert(text):
                return text.upper()
        else:

            def convert(text):
                return text.lower()

        return db.memoize(**options)(convert)

    assert [converter(is_upper)("Tea") for is_upper in (True, False)] == ["TEA", "tea"]
    assert converter(True, track_code=False).key("") == converter(False, track_code=False).key("")


def test_an_ignore_without_its_comma_is_explained(db):
    with pytest.raises(marram.InvalidArgument, match="with one name it needs a comma"):
        db.memoize(name="f", ignore="client")(lambda prompt, client: prompt)
    ignoring = db.memoize(name="f", ignore="xy")(lambda x, y: 0)  # this has always worked
    assert ignoring.key(1, 2) == ignoring.key(3, 4)


def tax_of(percent):
    @dataclass
    class Tax:
        amount: int = 1
        rate = percent

        @classmethod
        def on(cls, prompt):
            return cls.rate

    return Tax


def adder_of(number):
    @dataclass
    class Adder:
        def __call__(self, prompt):
            return number

    return Adder


@pytest.mark.parametrize("track_code", [True, False])
def test_a_class_from_a_factory_counts_by_its_methods_and_attributes(db, track_code):
    memoize = db.memoize(name="f", track_code=track_code)
    for key_of in (
        lambda n: memoize(closed_over(tax_of(n))).key(),
        lambda n: memoize(closed_over(type("Marker", (), {"number": n}))).key(),
        lambda n: memoize(closed_over({"tax": tax_of(n)()})).key(),
        lambda n: memoize(holding(tax_of(n))(identity)).key(1),
        lambda n: memoize(tax_of(n).on).key("tea"),
        lambda n: memoize(adder_of(n)()).key("tea"),
        lambda n: memoize(identity).key(tax_of(n)()),
        lambda n: memoize(identity).key(type("Derived", (tax_of(n),), {})()),
        lambda n: memoize(identity).key([adder_of(n)()]),
        lambda n: memoize(identity).key(enum.Enum("Level", {"LOW": n}).LOW),
    ):
        assert key_of(7) == key_of(7) != key_of(19)
    memoize(closed_over((type(None), pydantic.RootModel[int], Box))).key()


def test_a_class_from_a_factory_is_refused_if_it_holds_a_value_without_a_key(db):
    with pytest.raises(marram.InvalidType, match=re.escape("ignore=('value.rate',)")):
        db.memoize()(closed_over(tax_of(Client())))
    with pytest.raises(marram.InvalidType, match=re.escape("ignore=('value.__call__.number',)")):
        db.memoize()(identity)(adder_of(Client())())
    db.memoize(ignore=("value.rate",))(closed_over(tax_of(Client()))).key()


def test_an_argument_may_be_of_a_local_class_that_has_only_fields(db):
    @dataclass(frozen=True, slots=True)
    class Point:
        x: int = 0

    class Row(NamedTuple):
        x: int = 0

    class Question(pydantic.BaseModel):
        x: int = 0

    values = [Point(), Row(), Question(), msgspec.defstruct("S", ["x"])(0)]
    assert len({*map(db.memoize()(identity).key, values)}) == len(values)


def test_a_classmethod_has_results_for_each_subclass(db):
    found = [db.memoize()(kind.kind)() for kind in (Client, OtherClient)]
    assert found == ["Client", "OtherClient"]


def test_bound_code_and_marrams_objects_count_by_what_identifies_them(db):
    def values():
        return [
            *(math.sin, math.cos, np.sin, np.cos, str.upper, str.lower, "a".upper, "b".upper),
            *(operator.add, identity, passing(identity), holding(None)(identity), with_first),
            *(lambda x: x + 1, lambda x: x + 2, lambda x: x * 2, lambda x: x.a, lambda x: x.b),
            *(Client, OtherClient, Client.kind, OtherClient.kind, math, os),
            *(Box, Struct, Model, Colour, Pair, np.float32, np.dtype("f4"), np.dtype("f8")),
            *(re.compile("a" * 300), re.compile("a" * 301), re.compile("a" * 300, re.IGNORECASE)),
            *(collections.Counter("a"), collections.Counter("aa"), collections.deque("a")),
            *(db.typed(str, str, "a/"), db.typed(str, str, "b/"), db.queue("a"), db.queue("b")),
            *(db.hash(b"a"), db.hash(b"b")),
            *(db.memoize(version=number)(identity) for number in (1, 2)),
        ]

    first, again = ([db.memoize()(closed_over(each)).key() for each in values()] for _ in "12")
    assert first == again
    assert len(set(first)) == len(first)


def test_local_helpers_of_one_name_count_by_their_code(db):
    def make(is_loud):
        if is_loud:

            def convert(text):
                return text.upper()
        else:

            def convert(text):
                return text.lower()

        @db.memoize()
        def ask(prompt: str) -> str:
            return convert(prompt)

        return ask

    assert [make(is_loud)("Tea") for is_loud in (True, False, True)] == ["TEA", "tea", "TEA"]
    assert len(db) == 2


def test_a_counter_of_calls_does_not_defeat_the_cache(db):
    calls, count = [], 0

    @db.memoize()
    def ask(prompt: str) -> int:
        nonlocal count
        count += 1
        calls.append(prompt)
        return count

    assert [ask("tea"), ask("tea")] == [1, 1]


def test_a_list_counts_unless_it_is_only_added_to(db):
    def functions(seen):
        def helper():
            return seen[0]

        return [
            lambda: seen.append(1),
            lambda: seen.append(1) or seen[0],
            lambda: seen.append(1) or helper(),
            lambda: seen.append(1) or min(range(2), key=lambda at: seen[at]),
            lambda: seen.pop(),
        ]

    memoize = db.memoize(name="f")
    pairs = zip(functions(["a"]), functions(["b"]), strict=True)
    are_shared = [memoize(one).key() == memoize(other).key() for one, other in pairs]
    assert are_shared == [True, False, False, False, False]
    db.memoize(name="f", ignore=("seen",))(functions([])[0])


def test_a_variable_counts_once_it_is_assigned(db):
    def make(model):
        @db.memoize()
        def ask(is_ready: bool) -> str:
            return later if is_ready else ""

        assert ask(False) == ""
        later = model
        return ask

    assert [make(model)(True) for model in "ab"] == ["a", "b"]


def test_functions_that_call_each_other_have_the_same_keys_whichever_is_called_first(db):
    def make(limit):
        @db.memoize()
        def is_even(number: int) -> bool:
            return number == limit or is_odd(number - 1)

        @db.memoize()
        def is_odd(number: int) -> bool:
            return number != 0 and is_even(number - 1)

        return is_even, is_odd

    keys = [each.key(4) for each in make(0)]
    assert keys[::-1] == [each.key(4) for each in make(0)[::-1]]
    assert not set(keys) & {each.key(4) for each in make(2)}
    assert make(0)[0](4) is True


def test_a_bound_value_without_a_key_is_refused_with_what_to_ignore(db):
    loop = []
    loop.append(loop)
    for function, name in (
        (closed_over(Client()), "value"),
        (closed_over(loop), "value"),
        (closed_over([10**5000]), "value"),
        (closed_over(threading.local()), "value"),
        (closed_over({"model": "a", "client": Client()}), "value.client"),
        (closed_over({name: Client() for name in "abcd"}), "value"),
        (closed_over(closed_over(Client())), "value.value"),
        (Client().ask, "self"),
        (Box(Client()), "self.content"),
        (partial(with_first, Client()), "value"),
    ):
        with pytest.raises(marram.InvalidType, match=re.escape(f"ignore=('{name}',)")):
            db.memoize(name="f")(function)
        db.memoize(name="f", ignore=(name,))(function).key("tea")


def test_a_variable_without_a_key_that_is_assigned_later_is_refused_at_each_call(db):
    ask = assigned_later(db.memoize(), Client())
    for _ in range(2):
        with pytest.raises(marram.InvalidType, match="later"):
            ask()
    assert len(db) == 0


def test_all_that_has_a_key_counts_beside_an_ignored_value(db):
    memoize = db.memoize(ignore=("value.client",))
    options = [{"client": Client(), "model": model} for model in "ab"]
    assert len({memoize(closed_over(each)).key() for each in options}) == 2


def test_a_memoized_helper_keeps_its_ignored_values_out_of_its_callers_keys(db):
    helpers = [db.memoize(ignore=("value",))(closed_over(each)) for each in (Client(), 1, 2)]
    assert len({db.memoize()(closed_over(each)).key() for each in helpers}) == 1


# -- arguments -------------------------------------------------------------------------------------


class Offset(datetime.tzinfo):
    """Its repr() has only its address, which the next object may get."""

    def __init__(self, hours, rules=None):
        self.hours, self.rules = hours, rules

    def utcoffset(self, _):
        return datetime.timedelta(hours=self.hours)


class AbridgedOffset(Offset):
    def __repr__(self):
        return "AbridgedOffset(...)"


def zone_without_a_name():
    counts = struct.pack(">6l", 0, 0, 0, 0, 1, 4)
    return ZoneInfo.from_file(io.BytesIO(b"TZif" + bytes(16) + counts + bytes(6) + b"UTC\0"))


class WithSlot:
    __slots__ = ("unit",)


@dataclass(slots=True)
class Slotted(WithSlot):
    size: int


class OpenPair(Pair):
    pass


class OpenStruct(msgspec.Struct, dict=True):
    size: int


class OpenModel(pydantic.BaseModel):
    size: int = 0


@dataclass
class Parser(typing.Generic[typing.AnyStr]):
    size: int = 0


def with_attribute(value):
    def ask(prompt="tea"):
        return ask.answer

    ask.answer = value
    return ask


@dataclass
class Table(dict):
    name: str


@dataclass
class Column(list):
    name: str


def changed(value, change, *args):
    change(value, *args)
    return value


HOLDERS = {
    "a zone": lambda n: datetime.datetime(2026, 1, 2, tzinfo=Offset(n)),
    "a zone's rules": lambda n: datetime.time(tzinfo=AbridgedOffset(0, n)),
    "a slot": lambda n: changed(Slotted(0), setattr, "unit", n),
    "a named tuple's attribute": lambda n: changed(OpenPair(0), setattr, "unit", n),
    "a struct's attribute": lambda n: changed(OpenStruct(0), setattr, "unit", n),
    "a model's attribute": lambda n: changed(OpenModel(), setattr, "_unit", n),
    "a model's update": lambda n: OpenModel().model_copy(update={"unit": n}),
    "a type's argument": lambda n: Parser[str if n == 1 else bytes](),
    "a function's attribute": with_attribute,
    "a dataclass's items": lambda n: changed(Table("a"), operator.setitem, "a", n),
    "a dataclass's elements": lambda n: changed(Column("a"), list.append, n),
    "default_factory": lambda n: collections.defaultdict(closed_over(n)),
    "maxlen": lambda n: collections.deque(maxlen=n),
}


@pytest.mark.parametrize("holder", HOLDERS.values(), ids=HOLDERS)
def test_all_that_a_value_holds_counts_as_an_argument_and_bound(db, holder):
    values = [holder(n) for n in (1, 2, 1)]
    passed = [*map(db.memoize()(identity).key, values)]
    bound = [db.memoize()(closed_over(value)).key() for value in values]
    for first, second, third in (passed, bound):
        assert first == third != second


def test_a_bound_value_that_its_name_does_not_identify_is_refused(db):
    for value in (np.frompyfunc(identity, 1, 1), zone_without_a_name(), np.dtype(("f4", 2))):
        with pytest.raises(marram.InvalidType, match="has no key"):
            db.memoize()(closed_over(value))


def test_an_argument_without_a_key_is_refused_with_the_ways_out(db):
    loop = []
    loop.append(loop)
    ask = db.memoize()(identity)
    for value in (
        Client(),
        [Client()],
        loop,
        closed_over(Client()),
        closed_over({"lock": threading.Lock()}),
        holding(Client())(identity),
        partial(identity, Client()),
        Client().ask,
        lambda: A_CLIENT,
        object(),
        logging.getLogger(),
        db,
        db.get,
        db.dict("users"),
        db.queue("mails"),
        Model(content=Client()),
        with_private(Client()),
        np.array([None]),
        np.frompyfunc(identity, 1, 1),
        np.dtype(("f4", 2)),
        PurePosixPath("a/b").parents,
        zone_without_a_name(),
        datetime.time(tzinfo=zone_without_a_name()),
        datetime.time(tzinfo=Offset(1, Client())),
        np.array(["a"], dtype="T"),
        np.ma.array([1]),
        np.zeros(1, dtype=[("a", object)])[0],
    ):
        with pytest.raises(marram.InvalidType, match=r"argument value.*key=.*ignore="):
            ask(value)


def test_an_argument_also_counts_by_what_a_program_varies_between_calls(db):
    def keys():
        script = {}
        exec("above = lambda numbers: [n for n in numbers if n > limit]", script)  # noqa: S102
        for script["limit"] in (1, 2):
            yield ask.key(script["above"])
        yield from map(ask.key, (collections.defaultdict(int), collections.defaultdict(list)))
        yield from map(ask.key, (collections.deque(), collections.deque(maxlen=1)))
        yield from map(ask.key, (closed_over(1), closed_over(2), json.loads, np.mean, np.median))
        yield from map(ask.key, (lambda x=object(): 1, lambda x=object(): 2, ask, lru_cache(abs)))  # noqa: B008

    ask = db.memoize()(identity)
    assert [*keys()] == [*keys()]
    assert len({*keys()}) == len([*keys()])
    db.memoize(ignore=("value.value",))(identity).key(closed_over(Client()))


def test_a_class_or_function_that_is_passed_counts_by_what_an_edit_changes(db, monkeypatch):
    cells = [
        "class It: rate = 0.1",
        "class It: rate = 0.2",
        "It.rate = 0.3",
        "class It(It): size = 1",
        "It.__base__.rate = 0.4",
        "class It:\n class Model: rate = 0.1",
        "It.Model.rate = 0.2",
        "It.Model.outer = It",
        "def It(x): return 1",
        "def It(x): return 2",
        "It = lambda x: x",
        "It = lambda *x: x",
    ]

    def keys():
        notebook = types.ModuleType("notebook")
        monkeypatch.setitem(sys.modules, "notebook", notebook)
        for cell in cells:
            exec(cell, vars(notebook))  # noqa: S102
            yield db.memoize()(identity).key(notebook.It)

    assert [*keys()] == [*keys()]
    assert len({*keys()}) == len(cells)


def test_times_of_pandas_are_arguments(db):
    pd = pytest.importorskip("pandas")
    times = [pd.Timestamp(1), pd.Timestamp(2), pd.Timestamp(1, tz="UTC"), pd.Timedelta(1)]
    assert len({*map(db.memoize()(identity).key, times)}) == len(times)


CELLS = [
    "class Model(enum.Enum): BEST = 'large-1'",
    "class Model(enum.Enum): BEST = 'large-2'",
    "class Model(enum.Enum): BEST = ('large', {'a': 1, 'b': 2})",
    "class Model(enum.Enum): BEST = ('large', {'b': 2, 'a': 1})",
    "class Model(enum.Enum): BEST = object()",
    "class Model(pydantic.BaseModel): text: str",
    "class Model(pydantic.BaseModel): text: int",
    "class Model(pydantic.BaseModel): words: int",
    "class Model(pydantic.BaseModel): words: int = 1",
    "class Model(pydantic.BaseModel): words: int = pydantic.Field(1, description='a')",
    "class Model(pydantic.BaseModel): words: int = pydantic.Field(1, gt=0)",
    *(
        f"class Model(pydantic.BaseModel): word: str = pydantic.Field({setting})"
        for name in ("pattern", "title", "validation_alias", "serialization_alias")
        for setting in (f"{name}='a'", f"{name}='b'")
    ),
    "class Model(pydantic.BaseModel): word: str = pydantic.Field(examples=['a'])",
    "class Model(pydantic.BaseModel): word: str = pydantic.Field(examples=['b'])",
    "class Model(pydantic.BaseModel, extra='allow'): word: str",
    "class Model(pydantic.BaseModel, extra='forbid'): word: str",
    "class Model(msgspec.Struct, tag='a'): word: str",
    "class Model(msgspec.Struct, tag='b'): word: str",
    "class Model(pydantic.BaseModel): words: list = pydantic.Field(default_factory=lambda: [1])",
    "class Model(pydantic.BaseModel): words: list = pydantic.Field(default_factory=lambda: [2])",
    "@pydantic.dataclasses.dataclass\nclass Model: words: int = pydantic.Field(3)",
    "@pydantic.dataclasses.dataclass\nclass Model: words: int = pydantic.Field(4)",
    "@dataclass\nclass Model: words: list = field(default_factory=lambda: [1])",
    "@dataclass\nclass Model: words: list = field(default_factory=lambda: [2])",
    "class Model(msgspec.Struct): words: list = msgspec.field(default_factory=lambda: [1])",
    "class Model(msgspec.Struct): words: list = msgspec.field(default_factory=lambda: [2])",
    "class Model(msgspec.Struct): size: typing.Annotated[int, msgspec.Meta(description='a')]",
    "class Model(msgspec.Struct): size: typing.Annotated[int, msgspec.Meta(description='b')]",
    "class Model(msgspec.Struct): size: typing.Annotated[int, msgspec.Meta(gt=1)]",
    "class Model(msgspec.Struct): size: typing.Annotated[int, msgspec.Meta(gt=2)]",
    "class Model(pydantic.BaseModel): sizes: list[pydantic.conint(gt=1)]",
    "class Model(pydantic.BaseModel): sizes: list[pydantic.conint(gt=2)]",
    "class Model(typing.TypedDict): size: typing.Annotated[typing.Literal[b'a'], object()]",
    "class Model(typing.TypedDict): size: typing.Annotated[typing.Literal[b'b'], object()]",
    "@dataclass\nclass Model: size: int = field(metadata={'description': 'a'})",
    "@dataclass\nclass Model: size: int = field(metadata={'description': 'b'})",
    "class Model(typing.TypedDict): size: typing.Annotated[int, 'a']",
    "class Model(typing.TypedDict): size: typing.Annotated[int, 'b']",
    "Part = enum.Enum('Part', 'A B')\n@dataclass\nclass Model: part: typing.Literal[Part.A]",
    "Part = enum.Enum('Part', 'A B')\n@dataclass\nclass Model: part: typing.Literal[Part.B]",
    "class Model(msgspec.Struct): size: int = 1",
    "class Model(msgspec.Struct): size: int = 2",
    "class Model(typing.TypedDict): size: int",
    "class Model(typing.TypedDict, total=False): size: int",
    "Model = collections.namedtuple('Model', 'a')",
    "Model = collections.namedtuple('Model', 'b')",
    "@dataclass\nclass Model: part: 'list[Model] | None' = None",
    "class Part(typing.NamedTuple): a: int\n@dataclass\nclass Model: part: list[Part]",
    "class Part(typing.NamedTuple): b: int\n@dataclass\nclass Model: part: list[Part]",
]


def test_an_edited_class_or_member_has_another_key_and_one_that_ran_again_the_same(db, monkeypatch):
    notebook = types.ModuleType("notebook")
    monkeypatch.setitem(sys.modules, "notebook", notebook)

    def run(cell):
        imports = "import collections, enum, msgspec, pydantic, typing; from dataclasses import *"
        exec(compile(f"{imports}\n{cell}", "cell", "exec", dont_inherit=True), vars(notebook))  # noqa: S102
        return [notebook.Model, *getattr(notebook.Model, "__members__", {}).values()]

    def keys(values):
        ask = db.memoize()(identity)
        return [*map(ask.key, values), *(db.memoize()(closed_over(each)).key() for each in values)]

    found = []
    for cell in CELLS:
        older = run(cell)
        found += keys(older)
        assert keys(run(cell)) == keys(older), cell
    assert len(set(found)) == len(found)


def test_an_enum_whose_values_refer_to_it_has_a_key(db):
    class Step(enum.Enum):
        FIRST = (lambda: Step.SECOND,)
        SECOND = (lambda: Step.FIRST, 2)

    assert len({*map(db.memoize()(identity).key, (Step, *Step))}) == 3


def test_forget_of_a_method_refuses_arguments_that_lack_the_object(db):
    class Shop:
        @db.memoize(ignore=("self",))
        def price(self, article="tea") -> str:
            return article

    shop = type("Branch", (Shop,), {})()
    for first in (shop, Shop, None):
        assert shop.price() == "tea"
        with pytest.raises(marram.InvalidType, match=r"Shop\.price\.forget\(self, 'milk'\)"):
            shop.price.forget("milk")
        assert Shop.price.forget(first)


def test_an_array_has_the_same_key_in_any_layout(db):
    ask, array = db.memoize()(identity), np.arange(12).reshape(3, 4)
    assert ask.key(array) == ask.key(np.asfortranarray(array))
    assert ask.key(array[:, ::2]) == ask.key(array[:, ::2].copy())


def test_an_attribute_of_a_dataclass_that_has_no_key_is_refused(db):
    with pytest.raises(marram.InvalidType, match=re.escape("ignore=('value.kept',)")):
        db.memoize()(identity)(Built(Client()))
    ask, used = db.memoize(ignore=("value.kept",))(identity), Built(Client())
    assert used.derived
    assert ask.key(used) == ask.key(Built(Client("b")))
    pickling = db.memoize(allow_pickle=True)(identity)
    assert len({pickling.key(Built(Client(model))) for model in "aba"}) == 2


def test_key_replaces_the_arguments_but_nothing_else(db):
    class Shop(Client):
        @db.memoize(key=lambda self, log: self.model)
        def price(self, log) -> str:
            return self.model

    assert [Shop(model).price(Client()) for model in "aba"] == ["a", "b", "a"]
    assert len(db) == 2
    memoize = db.memoize(name="f", key=len)
    functions = [closed_over(1), closed_over(2), lambda prompt, n=1: n, lambda prompt, n=2: n]
    assert len({memoize(each).key("ab") for each in functions}) == 4
    assert memoize(identity).key("ab") != db.memoize(name="f")(identity).key(2)


def test_a_bound_self_counts_beside_a_key_that_cannot_see_it(db):
    memoize = db.memoize(name="f", key=identity)
    assert [memoize(Box(each).ask)("tea") for each in "aba"] == [*"aba"]
    assert [memoize(Box(each))("tea") for each in "cdc"] == [*"cdc"]

    def keyed_by_model(client):
        return db.memoize(name="g", key=lambda prompt: (client.model, prompt))(client.ask)

    assert [keyed_by_model(Client(model))("tea") for model in "aba"] == [*"aba"]


def test_the_key_of_a_memoized_helper_counts_by_what_is_bound_into_it(db):
    def helper(model):
        memoize = db.memoize(key=lambda: model, ignore=("value",))
        return memoize(closed_over(Client(model)))

    assert len({db.memoize()(closed_over(helper(model))).key() for model in "aba"}) == 2
    with pytest.raises(marram.InvalidType, match=re.escape("ignore=('value.key.model',)")):
        db.memoize()(closed_over(helper(Client())))


def test_a_functions_attribute_counts_if_its_code_only_reads_it(db):
    functions = [with_attribute(each) for each in "aba"]
    assert [db.memoize()(each)() for each in functions] == [*"aba"]

    def counted():
        counted.calls += 1

    counted.calls, counted.note = 0, Client()
    key = db.memoize()(identity).key(counted)
    counted()
    assert db.memoize()(identity).key(counted) == key


def injected(value):
    def decorate(function):
        @wraps(function)
        def wrapper(prompt, client=value):
            return function(prompt, client)

        return wrapper

    return decorate


@pytest.mark.parametrize(
    ("function", "key", "name"),
    [
        (holding(Client())(with_any), None, "value"),
        (injected(Client())(lambda prompt, client: 0), identity, "client"),
        (Client().ask, identity, "self"),
        (lambda prompt, client=A_CLIENT: 0, identity, "client"),
        (partial(lambda prompt, client: 0, client=A_CLIENT), identity, "client"),
    ],
)
def test_no_value_of_the_program_is_left_out_unless_it_is_ignored(db, function, key, name):
    memoize = partial(db.memoize, name=str(id(function)), key=key)
    with pytest.raises(marram.InvalidType, match=re.escape(f"ignore=('{name}',)")):
        memoize()(function)
    memoize(ignore=(name,))(function).key("tea")


def test_the_objects_in_a_librarys_decorator_are_not_refused(db):
    for decorator in (singledispatch, contextmanager(lambda: (yield))(), pydantic.validate_call):
        db.memoize(name=str(id(decorator)))(decorator(lambda prompt: 0)).key("tea")


def test_a_wrong_key_is_refused(db):
    with pytest.raises(marram.InvalidArgument, match="out of ignore="):
        db.memoize(key=len, ignore=("value",))(identity)
    with pytest.raises(marram.InvalidType, match="a function"):
        db.memoize(key="tea")(identity)
    with pytest.raises(marram.InvalidType, match=r"the result of the key= function .*Client"):
        db.memoize(key=identity)(identity)(Client())


def test_only_the_return_annotation_is_resolved(db):
    @db.memoize(ignore=("client",))
    @passing
    def ask(client: OnlyForTypeCheckers) -> Box:  # noqa: F821
        return Box(1)

    def typed(first, second) -> tuple[int, int]:
        return first, second

    assert ask(None) == Box(1)
    assert db.memoize(name="f")(partial(typed, 1))(2) == (1, 2)


def test_ordinary_return_annotations_work_or_name_the_way_out(db):
    def returning(annotation):
        def ask(value):
            return value

        ask.__annotations__["return"] = annotation
        return db.memoize(name=str(annotation))(ask)

    for annotation in (object, dict[str, object], typing.Dict):  # noqa: UP006
        assert returning(annotation)({"a": [1]}) == {"a": [1]}
        with pytest.raises(marram.InvalidType, match="JSON"):
            returning(annotation)({"a": Colour.RED})
    assert returning(typing.List)([1]) == [1]  # noqa: UP006
    for annotation, result, stored, wrong in (
        (typing.Literal["a", 1, None], 1, 1, True),
        (tuple, (1, "a"), (1, "a"), [1]),
        (typing.Sequence[Colour], [Colour.RED], [Colour.RED], [1]),
        (collections.abc.Sequence, ["a"], ["a"], "a"),
        (Pair, Pair("a"), Pair("a"), Pair("a", "b")),
        (Span, Span(1, 2), Span(1, 2), (1, 2)),
    ):
        assert repr(returning(annotation)(result)) == repr(stored)
        with pytest.raises(marram.InvalidType, match="does not fit"):
            returning(annotation)(wrong)
    with pytest.raises(marram.InvalidType, match='value="auto"'):
        returning(dict[float, str])


def connected(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return wrapper


def authorized(function):
    @wraps(function)
    def wrapper(user, *args, **kwargs):
        return function(*args, **kwargs)

    return wrapper


@pytest.mark.parametrize(
    ("decorator", "args"), [(connected, ("tea",)), (authorized, ("ada", "connection", "tea"))]
)
def test_a_default_counts_behind_a_decorator_that_moves_arguments(db, decorator, args):
    def with_default(value):
        return decorator(lambda connection, prompt, model=value: model)

    def with_keyword(value):
        return partial(decorator(lambda connection, prompt, model=None: model), model=value)

    for make in (with_default, with_keyword):
        memoize = db.memoize(name=make.__name__)
        assert [memoize(make(model))(*args) for model in "aba"] == [*"aba"]
    with pytest.raises(marram.InvalidType, match=re.escape("ignore=('model',)")):
        memoize(with_default(Client())).key(*args)


def test_arguments_that_a_decorator_changes_are_keyed_as_given(db):
    def ask(connection, prompt):
        return prompt

    memoized = db.memoize()(connected(ask))
    assert [memoized("a"), memoized("b"), memoized(prompt="c"), memoized("a")] == [*"abca"]
    assert len(db) == 3
    with pytest.raises(marram.InvalidType, match="the decorator connected changes"):
        db.memoize(ignore=("connection",))(connected(ask))("a")
    with pytest.raises(TypeError, match="missing"):
        db.memoize(name="undecorated")(ask)("a")


def search(connection, query="", limit=10, offset=0):
    return [connection, query, limit, offset]


def injecting(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function("connection", *args, **kwargs)

    return wrapper


def run_by(run):
    def decorate(function):
        @wraps(function)
        def wrapper(*args, **kwargs):
            return run(function, *args, **kwargs)

        return wrapper

    return decorate


def removing(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args[1:], **kwargs)

    return wrapper


def with_another_default(function):
    @wraps(function)
    def wrapper(*args, **kwargs):
        return function(*args, **{"offset": 50} | kwargs)

    return wrapper


@pytest.mark.parametrize(
    "decorator",
    [
        injecting,
        removing,
        with_another_default,
        run_by(lambda function, *args, **kwargs: function("connection", *args, **kwargs)),
        lambda function: passing(injecting(function)),
    ],
)
def test_calls_that_a_decorator_can_tell_apart_have_their_own_results(db, decorator):
    plain = decorator(search)
    memoized = db.memoize(name=str(id(decorator)))(plain)
    calls = [(("q", 5), {}), (("q", 5, 10), {}), (("q", 5), {"offset": 0}), (("q", 5, 7), {})]
    if decorator is removing:
        calls.append((("q", 5), {"limit": 7}))
    for args, kwargs in calls * 2:
        assert memoized(*args, **kwargs) == plain(*args, **kwargs)
    assert [memoized.forget("q", 5), memoized.forget("q", 5, 10)] == [True, False]


def test_a_decorator_changes_only_the_keys_that_it_can_make_ambiguous(db):
    def keys(function, name):
        key = db.memoize(name=name, track_code=False)(function).key
        found = [key("c", "q", 5), key("c", query="q", limit=5), key("c", "q", 5, 0)]
        return [each.partition(b"{")[2] for each in found]

    def are_kept(decorator):
        found = keys(decorator(search), str(id(decorator)))
        return [each == keys(search, "search")[0] for each in found]

    assert are_kept(passing) == are_kept(lru_cache) == [True, True, True]
    assert are_kept(db.memoize()) == [True, True, True]
    assert are_kept(run_by(threading.Lock())) == [True, True, False]
    assert are_kept(removing) == [False, False, False]  # the default may replace what is given
    assert b"/o" not in db.memoize(name="removing")(removing(search)).key("c")


def test_an_ignored_argument_that_a_decorator_may_add_is_refused(db):
    memoized = db.memoize(name="injected", ignore=("connection",))(injecting(search))
    with pytest.raises(marram.InvalidType, match=r"decorator injecting .* connection"):
        memoized("a")
    retried = db.memoize(name="retried", ignore=("connection", "run"))(run_by(Client())(search))
    assert retried.key(connection=1) == retried.key(connection=2)
    assert retried.key(1, "q", 5, 5) == retried.key(2, "q", 5, 5)


# -- any two calls ---------------------------------------------------------------------------------


def long_array(middle):
    array = np.zeros(2000)
    array[1000] = middle
    return array


def different_values():
    """Values that a function can tell apart. Each call makes new ones."""
    return [
        *(None, 0, 1, True, 1.0, 0.0, -0.0, "1", b"1", "", [], (), {}, set(), frozenset()),
        *({"a": 1, "b": 2}, {"b": 2, "a": 1}, {"a": 2, "b": 1}, {1: 1}, {"1": 1}, {"a", "b"}),
        *([{"a": 1, "b": 2}, {"b": 2, "a": 1}], [{"b": 2, "a": 1}, {"a": 1, "b": 2}]),
        *(Colour.RED, Colour.BLUE, decimal.Decimal("1"), decimal.Decimal("1.0")),
        *(datetime.date(2026, 1, 2), datetime.datetime(2026, 1, 2), PurePosixPath("1")),
        *(np.int64(1), np.int32(1), np.float64(1), np.str_("1"), np.True_, np.array(1)),
        *(np.zeros(4), np.zeros((2, 2)), np.zeros(4, "i8"), np.zeros(4, ">f8"), np.zeros((0, 2))),
        *(np.zeros(4, "M8[s]"), np.zeros(4, "M8[D]"), long_array(1), long_array(2)),
        *(np.zeros(1, [("a", "i4")]), np.zeros(1, [("b", "i4")])),
        *(pydantic.SecretStr("a"), pydantic.SecretStr("b"), pydantic.SecretBytes(b"a")),
        *(pydantic.HttpUrl("http://a.example"), pydantic.HttpUrl("http://b.example")),
        *(
            collections.Counter("a"),
            collections.OrderedDict(a=1),
            collections.defaultdict(int, a=1),
        ),
        *(range(1), range(2), 1j, re.compile("a"), ZoneInfo("UTC"), bytearray(b"1"), math, os),
        *(
            Box,
            Pair,
            Client,
            list[Box],
            list[Pair],
            Box | None,
            typing.Literal[1],
            math.sin,
            identity,
        ),
        *(Model(), Model(content=None), Model(a=1, b=2), Model(b=2, a=1), Pair(1), (1, 0)),
    ]


CONTAINERS = [
    lambda value: [0, value],
    lambda value: (value,),
    lambda value: {"a": value},
    lambda value: {"b": 0, "a": value},
    lambda value: Model(content=value),
    lambda value: Model(extra=value),
    with_private,
    Box,
    Built,
    Pair,
    Struct,
]

PASSINGS = [
    lambda memoize, value: memoize(identity).key(value),
    lambda memoize, value: memoize(identity).key(value=value),
    lambda memoize, value: memoize(with_any).key(a=0, b=value),
    lambda memoize, value: memoize(lambda *args: None).key(0, value),
    lambda memoize, value: memoize(version=2)(passing(with_any)).key(0, value),
    lambda memoize, value: memoize(lambda argument=value: None).key(),
    lambda memoize, value: memoize(key=lambda _: value)(identity).key(0),
]


def test_calls_that_differ_have_different_keys_and_only_a_value_without_one_is_refused(db):
    def memoize(function=None, **options):
        decorator = db.memoize(name="f", **options)
        return decorator if function is None else decorator(function)

    def key_of(index, containers, way):
        value = Client() if index is None else different_values()[index]
        for container in containers:
            value = container(value)
        if way in BINDINGS:
            return BINDINGS[way](memoize, value).key()
        return way(memoize, value)

    for seed in range(SEED * 10**6, SEED * 10**6 + deep(500)):
        draw = random.Random(seed)
        one = draw.randrange(len(different_values()) - 1)
        other = draw.choice([one + 1, draw.randrange(one + 1, len(different_values()))])
        how = draw.choices(CONTAINERS, k=draw.randrange(4)), draw.choice([*BINDINGS, *PASSINGS])
        assert key_of(one, *how) == key_of(one, *how) != key_of(other, *how), seed
        with pytest.raises(marram.InvalidType, match="has no key"):
            key_of(None, *how)


# -- other processes and releases ------------------------------------------------------------------

SCRIPT = """
import dataclasses, multiprocessing, sys, marram

@dataclasses.dataclass
class Point:
    x: int

def key(directory):
    names, scale = {"a", "b", "c"}, lambda x: x in {"d", "e", "f"}
    def ask(point):
        return names, scale, Point
    with marram.open(directory) as db:
        return db.memoize()(ask).key(Point(1))

if __name__ == "__main__":
    with multiprocessing.get_context("spawn").Pool(1) as pool:
        assert pool.apply(key, sys.argv[1:]) == key(sys.argv[1])
"""


@pytest.mark.slow
def test_a_script_and_its_spawned_pool_have_the_same_keys(tmp_path):
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    environment = {**os.environ, "PYTHONHASHSEED": "random"}
    subprocess.run([sys.executable, script, tmp_path / "data"], env=environment, check=True)


def test_what_a_wrapper_holds_can_be_pickled(db):
    """joblib and Dask pickle the functions of a script by value."""
    key = db.memoize(name="f")(partial(with_first, [1])).key
    assert pickle.loads(pickle.dumps(key))("tea") == key("tea")


def in_slots(factor):
    return lambda function: ScaledInSlots(function, factor)


class ScaledInSlots:
    __slots__ = ("__wrapped__", "factor")

    def __init__(self, function, factor):
        self.__wrapped__, self.factor = function, factor

    def __call__(self, value):
        return self.__wrapped__(value) * self.factor


def in_a_methods_closure(factor):
    class Scaled:
        def __init__(self, function):
            update_wrapper(self, function)

        def __call__(self, value):
            return self.__wrapped__(value) * factor

    return Scaled


def in_a_class_attribute(factor):
    return type("Scaled", (in_a_methods_closure(1),), {"factor": factor})


def on_the_wrapped_function(factor):
    def decorate(function):
        inner = passing(function)
        inner.factor = factor
        return wraps(inner)(lambda value: inner(value) * getattr(inner, "factor", 1))

    return decorate


class ScaledPartial(partial):
    def __call__(self, value):
        return super().__call__(value) * self.factor


def on_a_partial(factor):
    def decorate(function):
        scaled = ScaledPartial(function)
        scaled.factor = factor
        return scaled

    return decorate


def as_wrapt_keeps_it(factor):
    def decorate(function):
        compiled = lru_cache(function)  # its class is not written in Python either
        compiled._self_wrapper = lambda wrapped, value: wrapped(value) * factor
        return compiled

    return decorate


@contextmanager
def in_a_generator(factor):
    yield


class InAContext(ContextDecorator):
    def __init__(self, factor):
        self.factor = factor


@pytest.mark.parametrize(
    "decorator",
    [
        in_slots,
        in_a_methods_closure,
        in_a_class_attribute,
        on_the_wrapped_function,
        on_a_partial,
        as_wrapt_keeps_it,
        in_a_generator,
        InAContext,
    ],
)
def test_a_decorators_settings_count_in_a_function_a_closure_and_an_argument(db, decorator):
    memoize = db.memoize(name=decorator.__name__)
    functions = [decorator(factor)(identity) for factor in (2, 3, 2)]
    for first, other, same in (
        [memoize(each).key(1) for each in functions],
        [memoize(closed_over(each)).key() for each in functions],
        [db.memoize()(identity).key(each) for each in functions],
    ):
        assert first == same != other


def test_an_object_that_poses_as_a_function_is_refused(db):
    class Curried:
        def __init__(self):
            self.__qualname__ = "multiply"

        def __get__(self, instance, owner): ...
        def __call__(self): ...

    with pytest.raises(marram.InvalidType, match="Curried, which has no key"):
        db.memoize()(identity).key(Curried())


def test_an_argument_counts_by_the_code_of_its_decorators(db):
    doubled = wraps(identity)(lambda value: identity(value) * 2)
    negated = wraps(identity)(lambda value: -identity(value))
    apply = db.memoize(name="apply")(lambda function: function(3))
    assert [apply(doubled), apply(negated)] == [6, -3]


def test_a_librarys_decorator_is_refused_only_for_the_programs_objects(db):
    db.memoize(name="quiet")(in_a_generator(random.Random())(holding(sys.stderr)(identity)))
    for number, setting in enumerate((Client(), closed_over(random.Random()))):
        with pytest.raises(marram.InvalidType, match="has no key"):
            db.memoize(name=f"loud{number}")(in_a_generator(setting)(identity))


class Row(pydantic.BaseModel):
    """Like an object of an ORM after a commit: it has to load its fields again."""

    name: str

    def __getattr__(self, name):
        return self.loads[id(self)] if name == "name" else super().__getattr__(name)

    loads: typing.ClassVar[dict[int, str]] = {}


def test_a_models_field_counts_even_if_it_is_not_loaded(db):
    rows = [Row.model_construct(), Row.model_construct()]
    Row.loads = dict(zip(map(id, rows), "ab", strict=True))
    name_of = db.memoize(name="name_of")(lambda row: row.name)
    assert [name_of(row) for row in rows] == ["a", "b"]


def keys_that_left_nothing_out(db):
    untracked = partial(db.memoize, name="f", track_code=False)
    memoize, log, lock, scale = untracked(), logging.getLogger(), threading.Lock(), 3
    shared_lock = db.lock("a")

    @memoize
    def recursive(number):
        return scale * recursive(number - 1)

    @passing
    @memoize
    @passing
    def decorated(number):
        return decorated(number - 1)

    class Child(Client):
        @untracked(ignore=("self",))
        def ask(self, prompt):
            return super().ask(prompt)

    @holding(5)
    def shadowed(value, prompt): ...

    for _ in range(2):

        @memoize
        def redefined(number):
            return redefined(number - 1)

    arguments = ([1.5, b"a"], {"a": {1, 2}}, Box((None,)), datetime.date(2026, 1, 2))
    return [
        memoize(identity).key(arguments),
        memoize(with_any).key(option=1),
        memoize(closed_over((1, ["a"], Box(2)))).key(),
        memoize(lambda number: (db, log, lock, shared_lock)).key(1),
        memoize(lambda value=lock: value).key(1),
        untracked(ignore=("run",))(run_by(Client())(identity)).key(1),
        memoize(holding(3)(identity)).key(1),
        memoize(lru_cache(identity)).key(1),
        memoize(math.sqrt).key(1),
        memoize(identity).key(Built(lock)),
        untracked(value="json")(partial(with_first, prompt="a")).key(1),
        untracked(ignore=("value",))(shadowed).key(1, 2),
        recursive.key(1),
        decorated.key(1),
        redefined.key(1),
        Child.ask.key(Child(), 1),
    ]


# They depend on the name of this module.
RELEASED_DIGESTS = """
722c447a864e447d9b7d662a89fdb445 4fb6a83cd8484d8d15412e07dda81b97
655f7ada8b42ff35870aaccb0d2cee53 9eafd10c9c58ca735043b840fb4d4f68
734bfd5ac6f0ddfe59590c93aeabeafc 734bfd5ac6f0ddfe59590c93aeabeafc
d73075cfbd2e5c3a98b1a42581d567c5 734bfd5ac6f0ddfe59590c93aeabeafc
049eb1a1dd029090368784f0af9ae0ce 2ee45016d7b336c7c1bcc519eb9aeeae
357ff92c1128aaafc2dc9c191c8e3379 00110e9d46d791eae75d5ff8b2eadf90
1ac527a530f6d54316e4f6100ee99005 9eafd10c9c58ca735043b840fb4d4f68
9eafd10c9c58ca735043b840fb4d4f68 a6b381296a2693fa343141f977e29cf7
"""


def test_without_track_code_the_keys_of_earlier_releases_are_kept(db):
    expected = [f"marram-memo/f/0/{{{each}}}".encode() for each in RELEASED_DIGESTS.split()]
    assert keys_that_left_nothing_out(db) == expected
