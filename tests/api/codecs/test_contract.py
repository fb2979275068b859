"""The contract of values in docs/types.md, sentence by sentence, on drawn types and values."""

import dataclasses
import json
from contextlib import suppress
from typing import Any, Literal

import msgspec
import pydantic
import pytest

import marram
from tests.api.drawn_data import PLAIN, draws, typed_value


def model(name, fields):
    return pydantic.create_model(name, **{each[0]: (*each[1:], ...)[:2] for each in fields})


DEFINERS = [model, msgspec.defstruct, dataclasses.make_dataclass]


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def view_of(db, kind):
    """Return None if the type has no codec."""
    with suppress(TypeError):
        return db.dict("values", kind)


def is_stored(view, value):
    with suppress(marram.InvalidType):
        view["a"] = value
        return True
    return False


def test_a_write_keeps_the_old_value_or_stores_one_that_its_type_reads(db):
    outcomes = set()
    for draw in draws(500):
        holder = draw.choice(DEFINERS)("Holder", [("x", typed_value(draw)[0])])
        if (view := view_of(db, holder)) is not None:
            db[view.key("a")] = b"old"
            wrong = getattr(holder, "model_construct", holder)(x=typed_value(draw)[1])
            for value in (wrong, typed_value(draw)[1]):
                old = db[view.key("a")]
                outcomes.add(stored := is_stored(view, value))
                assert type(view["a"]) is holder if stored else db[view.key("a")] == old
    assert False in outcomes


def test_auto_and_plain_return_an_equal_value_of_the_same_types(db):
    for draw in draws(1000):
        view = db.dict("values", draw.choice(["auto", "plain"]))
        view["a"] = value = typed_value(draw, PLAIN, 3)[1]
        assert repr(view["a"]) == repr(value)


def test_each_part_whose_class_its_field_names_comes_back_equal(db):
    outcomes = []
    for draw in draws(1000):
        kind, value = typed_value(draw)
        holder = draw.choice(DEFINERS)("Holder", [("x", kind)])
        if (view := view_of(db, holder)) is not None:
            outcomes.append(is_stored(view, holder(x=value)))
            assert not outcomes[-1] or view["a"] == holder(x=value)
    assert sum(outcomes) > len(outcomes) * 2 / 3


class Open(pydantic.BaseModel):
    x: Any
    excluded: Any = pydantic.Field(None, exclude=True)
    _private: Any = None


def test_an_undeclared_part_comes_back_equal_and_a_private_or_excluded_one_does_not(db):
    view, outcomes = db.dict("values", Open), set()
    for draw in draws(500):
        value = Open(x=typed_value(draw)[1], excluded=1)
        value._private = 1
        outcomes.add(stored := is_stored(view, value))
        assert not stored or view["a"] == Open(x=value.x)
    assert outcomes == {False, True}


def test_a_class_may_lose_and_gain_fields_and_only_put_drops_those_that_it_lacks(db):
    def union(fields):
        if define is msgspec.defstruct:
            return [define(name, fields, tag=True) for name in "AB"]
        return [define(name, [*fields, ("type", Literal[name], name)]) for name in "AB"]

    checked = 0
    for draw in draws(200):
        define, drawn = draw.choice(DEFINERS), {name: typed_value(draw, depth=0) for name in "xyz"}
        kept, member = draw.sample("xyz", draw.randrange(3)), draw.randrange(2)
        old = union([(name, drawn[name][0]) for name in drawn])
        new = union([*((name, drawn[name][0]) for name in kept), ("more", int, 7)])
        before, after = view_of(db, old[0] | old[1]), view_of(db, new[1] | new[0])
        if is_stored(before, old[member](**{name: drawn[name][1] for name in drawn})):
            assert after.edit("a", id) == new[member](**{name: drawn[name][1] for name in kept})
            assert before["a"] == old[member](**{name: drawn[name][1] for name in drawn})
            after["a"] = after["a"]
            assert json.loads(db[after.key("a")]).keys() == {*kept, "more", "type"}
            checked += 1
    assert checked
