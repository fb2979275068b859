"""An alias works wherever its value does. Before Python 3.12, that of typing_extensions does."""

import dataclasses
import json
import sys
import typing
import uuid
from datetime import date
from typing import Annotated, Literal, NewType, TypeVar

import pydantic
import pytest
import typing_extensions

import marram
from marram.api.codecs.aliases import unaliased
from marram.api.codecs.values import value_codec
from marram.api.queues.calls import Function

Alias = getattr(typing, "TypeAliasType", typing_extensions.TypeAliasType)
T = TypeVar("T")

State = Alias("State", Literal["new", "paid"])
Count = Alias("Count", Annotated[int, "pieces"])
Pair = Alias("Pair", tuple[T, T], type_params=(T,))
Maybe = Alias("Maybe", T | None, type_params=(T,))
Name = Alias("Name", str)


@dataclasses.dataclass
class Order:
    state: State
    count: Maybe[Count] = None


class Model(pydantic.BaseModel):
    day: date


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def test_a_value_is_stored_as_the_value_of_its_alias_stores_it():
    day = date(2026, 1, 2)
    for alias, plain, value in [
        (State, Literal["new", "paid"], "new"),
        (Name, str, "tea"),
        (Pair[date], tuple[date, date], (day, day)),
        (Pair[Pair[int]], tuple[tuple[int, int], tuple[int, int]], ((1, 2), (3, 4))),
        (Maybe[float] | int, float | int | None, 7),
        (dict[Name, Maybe[Order]], dict[str, Order | None], {"a": Order("paid", 2)}),
        (Alias("Models", list[Model]), list[Model], [Model(day=day)]),
        (NewType("Id", Name), NewType("Id", str), "a"),
    ]:
        data = value_codec(alias).encode(value)
        assert data == value_codec(plain).encode(value)
        assert repr(value_codec(alias).decode(data)) == repr(value)


def test_an_annotation_without_an_alias_stays_the_same_object():
    for annotation in (list[int], typing.Callable[[int], str] | None, Annotated[int, []]):
        assert unaliased(annotation) is annotation


def test_views_check_keys_and_values_by_their_aliases(db):
    orders = db.typed(Alias("Key", tuple[Name, Count]), Order)
    orders["a", 1] = Order("new")
    assert list(orders.scan(("a",))) == [(("a", 1), Order("new"))]
    with pytest.raises(marram.InvalidType, match="state"):
        orders["a", 2] = Order("lost")


def test_a_memoized_result_may_be_declared_by_an_alias(db):
    calls = []

    @db.memoize(ignore=["calls"])
    def both() -> Pair[Order]:
        calls.append(None)
        return Order("new"), Order("paid")

    assert both() == both() == (Order("new"), Order("paid")) and len(calls) == 1


def test_an_alias_as_an_argument_counts_by_its_value(db):
    @db.memoize()
    def parse(schema) -> str:
        return uuid.uuid4().hex

    assert parse(list[State]) == parse(list[Literal["new", "paid"]])
    assert parse(State) != parse(Alias("State", Literal["new"]))


def test_a_task_checks_its_arguments_against_aliases_and_reads_unchecked_stored_jobs():
    def pay(order: Order, ids: Alias("Ids", list[int])) -> Maybe[Order]: ...

    def unchecked(order, ids): ...

    task = Function(pay, "pay", False, 0)
    stored = json.loads(task.encode_call([Order("new"), [1, 2]], {}))
    assert task.decode_call(stored).args == (Order("new"), [1, 2])
    assert task.decode_result(task.encode_result(Order("paid"))) == Order("paid")
    plain = {"state": "new"}, (1, "2")
    for arguments in ([plain[0], [1]], [Order("new"), plain[1]]):
        with pytest.raises(marram.InvalidType, match="cannot be stored"):
            task.encode_call(arguments, {})
    stored = json.loads(Function(unchecked, "pay", False, 0).encode_call(plain, {}))
    assert task.decode_call(stored).args == plain


@dataclasses.dataclass
class Unstorable:
    number: complex


def test_a_task_says_why_its_annotation_has_no_codec():
    def compute() -> Unstorable: ...

    with pytest.raises(marram.InvalidType, match=r"no codec for <class 'complex'>$"):
        Function(compute, "compute", False, 0).encode_result(Unstorable(1j))


@pytest.mark.skipif(sys.version_info < (3, 12), reason="only the statement is evaluated lazily")
def test_an_alias_may_have_itself_or_names_that_only_type_checkers_know():
    names = {"date": date}
    source = "type Tree[T] = dict[str, Tree[T]] | list[Tree[T]] | T\ntype Lost = list[Unknown]"
    exec(source, names)  # noqa: S102 - Python 3.11 cannot parse it
    tree = {"a": [date(2026, 1, 2), {"b": [[]]}]}
    codec = value_codec(names["Tree"][date])
    assert codec.decode(codec.encode(tree)) == tree
    with pytest.raises(ValueError, match="0: 7 is not of type dict"):
        codec.encode({"a": [7]})
    with pytest.raises(marram.InvalidType, match="no codec for Lost"):
        value_codec(names["Lost"])
