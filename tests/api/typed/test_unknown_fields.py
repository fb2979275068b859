"""edit() and update() of an old class keep the fields that a newer class has stored."""

import copy
import dataclasses
import json
from collections import namedtuple
from typing import Any, TypedDict

import attrs
import msgspec
import pydantic
import pytest

import marram


def dataclass(name, fields):
    return dataclasses.make_dataclass(name, fields.items())


def typed_dict(name, fields):
    return TypedDict(name, fields)


def model(name, fields):
    return pydantic.create_model(name, **fields)


def struct(name, fields):
    return msgspec.defstruct(name, fields.items(), rename="upper", tag=True)


def array_struct(name, fields):
    return msgspec.defstruct(name, fields.items(), array_like=True, tag=True)


def attrs_class(name, fields):
    return attrs.make_class(name, {key: attrs.field(type=kind) for key, kind in fields.items()})


def get(record, name):
    return record[name] if isinstance(record, dict) else getattr(record, name)


def set_(record, name, item):
    record.__setitem__(name, item) if isinstance(record, dict) else setattr(record, name, item)


def replaced(record, **changes):
    new = copy.copy(record)
    for name, item in changes.items():
        set_(new, name, item)
    return new


class Deploy:
    """An order with a line in each kind of place. The new classes have the field `note`."""

    def __init__(self, db, outer, inner, is_plain):
        def version(**more):
            line = inner("Line", {"count": int, **more})
            places = {"first": line | None, "lines": list[line], "by_id": dict[int, line]}
            order = outer("Order", places | more)
            return line, order, db.dict("d", marram.PlainCodec([order]) if is_plain else order)

        self.old_line, _, self.old = version()
        line, order, self.new = version(note=str)
        a, b, c, d, e = (line(count=n, note=note) for n, note in enumerate("abcde"))
        self.new["k"] = order(first=a, lines=[b, c, d], by_id={7: e}, note="o")

    def notes(self):
        """Return the stored notes of the order, its first line, its lines, and its dict."""
        order = self.new["k"]
        lines = get(order, "first"), *get(order, "lines"), *get(order, "by_id").values()
        return "".join(get(each, "note") for each in (order, *lines))


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db


def more(line):
    return replaced(line, count=get(line, "count") + 10)


def without_first_line(order):
    del get(order, "lines")[0]


def reversed_copy(order):
    get(order := copy.deepcopy(order), "lines").reverse()
    return order


def swap(order):
    first, lines = get(order, "first"), get(order, "lines")
    set_(order, "first", lines[2])
    lines[2] = first


CHANGES = [
    (lambda order: set_(get(order, "first"), "count", 9), "oabcde"),
    (lambda order: replaced(order, first=more(get(order, "first"))), "oabcde"),
    (lambda order: replaced(order, lines=[*map(more, get(order, "lines"))]), "oabcde"),
    (lambda order: replaced(order, by_id={7: more(get(order, "by_id")[7])}), "oabcde"),
    (lambda order: replaced(order, by_id={8: get(order, "by_id")[7]}), "oabcde"),
    (lambda order: get(order, "lines").reverse(), "oadcbe"),
    (reversed_copy, "oadcbe"),
    (without_first_line, "oacde"),
    (swap, "odbcae"),
]
LIBRARIES = [
    *((each, each, False) for each in (dataclass, typed_dict, model, struct, array_struct)),
    *((outer, dataclass, False) for outer in (model, struct)),
    (struct, attrs_class, False),
    (struct, typed_dict, False),
    *((each, each, True) for each in (dataclass, model, struct)),
]


@pytest.mark.parametrize(("outer", "inner", "is_plain"), LIBRARIES)
def test_each_object_keeps_its_unknown_fields_wherever_it_goes(db, outer, inner, is_plain):
    for change, notes in CHANGES:
        deploy = Deploy(db, outer, inner, is_plain)
        before = deploy.old["k"]
        expected = change(before) or before
        assert deploy.old.update("k", change) == deploy.old["k"] == expected
        assert deploy.notes() == notes


def test_a_new_item_gets_no_fields_of_one_that_has_moved_or_gone(db):
    def change(order):
        order.lines = [*order.lines[1:], deploy.old_line(9)]
        order.by_id[8], order.first = order.first, deploy.old_line(9)

    deploy = Deploy(db, dataclass, dataclass, False)
    deploy.old.edit("k", change)
    stored = json.loads(db[b"d/k"])
    lines = stored["first"], *stored["lines"], *stored["by_id"].values()
    assert [line.get("note") for line in lines] == [None, "c", "d", None, "e", "a"]


def edited(db, kind, stored, change=lambda value: None):
    db[b"d/k"] = json.dumps(stored).encode()
    db.dict("d", kind).update("k", change)
    return json.loads(db[b"d/k"])


def test_the_items_of_a_set_and_the_root_of_a_model_keep_their_fields(db):
    tag = namedtuple("Tag", "name")
    stored = [{"name": name, "color": name * 2} for name in "abcdef"]
    found = edited(db, set[tag], stored, lambda tags: tags - {tag("a")})
    assert sorted(found, key=str) == stored[1:]
    tags = pydantic.RootModel[list[model("Tag", {"name": str})]]
    assert edited(db, tags, stored, lambda tags: tags.root.reverse()) == stored[::-1]


class Account(pydantic.BaseModel):
    name: str = pydantic.Field(alias="Name")
    cents: int

    @pydantic.model_validator(mode="before")
    @classmethod
    def convert_euros(cls, data):
        return {**data, "cents": 100 * data["euros"]} if "euros" in data else data


def test_a_stored_name_that_the_class_reads_cannot_undo_the_change(db):
    def change(account):
        account.name, account.cents = "Bob", 1

    found = edited(db, Account, {"Name": "Ada", "euros": 5, "mail": "é"}, change)
    assert found == {"name": "Bob", "cents": 1, "mail": "é"}


def test_a_deleted_key_and_a_field_that_returns_to_its_default_stay_away(db):
    options = TypedDict("Options", {"depth": int, "more": dict[str, Any]}, total=False)  # noqa: UP013
    stored = {"depth": 1, "more": {"a": 1}, "new": "\ud800"}
    assert edited(db, options, stored, lambda _: {"more": {}}) == {"more": {}, "new": "\ud800"}
    lean = msgspec.defstruct("Lean", [("count", int, 0)], omit_defaults=True)
    assert edited(db, lean, {"count": 5, "new": 1}, lambda _: lean(0)) == {"new": 1}


def test_an_object_of_another_class_takes_no_fields(db):
    cat, dog = dataclass("Cat", {"lives": int}), dataclass("Dog", {"breed": str})
    assert edited(db, cat | dog, {"lives": 9, "new": 1}, lambda _: dog("pug")) == {"breed": "pug"}


def test_a_default_that_cannot_be_written_does_not_prevent_an_edit_that_replaces_it(db):
    kind = dataclasses.make_dataclass("Late", [("count", int, None)])
    assert edited(db, kind, {"new": 1}, lambda _: kind(2)) == {"count": 2, "new": 1}
