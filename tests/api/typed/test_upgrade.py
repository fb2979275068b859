"""upgrade= converts the stored data of older classes; tests/system/contract has each read."""

import json
import pickle
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Any

import msgspec
import pydantic
import pytest

import marram
from tests.api.typed.test_unknown_fields import dataclass as dataclass_named
from tests.api.typed.test_unknown_fields import get, model, set_, typed_dict


def struct(name, fields, **options):
    return msgspec.defstruct(name, fields.items(), **options)


def strict_model(name, fields):
    return pydantic.create_model(name, __config__={"extra": "forbid"}, **fields)


def strict_struct(name, fields):
    return struct(name, fields, forbid_unknown_fields=True, tag=True)


STRICT = [strict_model, strict_struct]
KINDS = [dataclass_named, typed_dict, model, struct, *STRICT]


@dataclass
class Account:
    cents: int = 0


def to_cents(data):
    if "euros" in data:
        data["cents"] = 100 * data.pop("euros")
    return data


def to_euros(data):
    if "cents" in data:
        data["euros"] = data.pop("cents") // 100
    return data


@pytest.fixture
def db(tmp_path):
    with marram.open(tmp_path, durability="none") as opened:
        yield opened


@pytest.mark.parametrize("kind", KINDS)
def test_two_releases_with_different_names_for_a_field_lose_no_change(db, kind):
    old = db.dict("d", kind("Wallet", {"euros": int}), upgrade=to_euros)
    new = db.dict("d", kind("Wallet", {"cents": int}), upgrade=to_cents)
    db[b"d/k"] = b'{"euros":1,"note":"unknown"}'
    for _ in range(2):
        new.edit("k", lambda account: set_(account, "cents", get(account, "cents") + 100))
        old.edit("k", lambda account: set_(account, "euros", get(account, "euros") + 1))
    assert get(new["k"], "cents") == 500
    assert json.loads(db[b"d/k"]).keys() - {"type"} == {"euros", "note"}


@pytest.mark.parametrize("kind", KINDS)
def test_a_read_does_not_fail_for_unknown_fields_and_the_function_sees_them(db, kind):
    line, seen = kind("Line", {"count": int}), []
    places = {"first": line | None, "lines": list[line], "by_id": dict[int, line]}
    orders = db.dict("d", kind("Order", places), upgrade=seen.append)
    item = {"count": 1, "note": "a"}
    stored = {"first": item, "lines": [item, item], "by_id": {"7": item}, "count": "unknown"}
    db[b"d/k"] = json.dumps(stored).encode()
    assert get(get(orders["k"], "by_id")[7], "count") == 1
    assert seen == [stored]
    orders.edit("k", lambda order: set_(get(order, "first"), "count", 2))
    assert db[b"d/k"].count(b'"note"') == 4 and b"unknown" in db[b"d/k"]
    db[b"d/k"] = json.dumps(stored | {"lines": [{"note": "a"}]}).encode()
    with pytest.raises(marram.WrongType, match="count"):
        orders["k"]


@pytest.mark.parametrize("kind", STRICT)
def test_an_unknown_field_does_not_turn_one_member_of_a_union_into_another(db, kind):
    small, large = kind("Small", {"a": int}), kind("Large", {"a": int, "b": int})
    things = db.dict("d", list[small | large], upgrade=lambda data: data)
    things["k"] = [large(a=1, b=2), small(a=3)]
    db[b"d/k"] = db[b"d/k"].replace(b"}", b',"c":0}')
    assert things["k"] == [large(a=1, b=2), small(a=3)]


@pytest.mark.parametrize(
    "upgrade",
    [
        lambda data: {"cents": data["cents"] * 100},
        lambda data: {"cents": data["euros"] * 100},
    ],
    ids=["converts twice", "needs the old field"],
)
def test_a_write_that_the_function_would_not_read_back_is_refused(db, upgrade):
    with pytest.raises(marram.InvalidType, match="must leave it as it is"):
        db.dict("d", Account, upgrade=upgrade)["k"] = Account(1)
    assert not len(db)


def test_an_edit_that_a_remaining_old_field_would_undo_is_refused(db):
    def copy_only(data):
        if "euros" in data:
            data["cents"] = 100 * data["euros"]

    db[b"d/k"] = b'{"euros":1}'
    with pytest.raises(marram.InvalidType, match="remove the old one"):
        db.dict("d", Account, upgrade=copy_only).edit("k", lambda it: setattr(it, "cents", 5))
    assert db[b"d/k"] == b'{"euros":1}'


@pytest.mark.parametrize(
    ("upgrade", "text"),
    [
        (lambda data: data["missing"], r"has raised KeyError\('missing'\)"),
        (lambda data: {"cents": date.max}, "only JSON's types"),
        (lambda data: {"cents": "many"}, "cents"),
    ],
)
def test_a_failed_upgrade_names_the_key(db, upgrade, text):
    db[b"d/k"] = b"{}"
    accounts = db.dict("d", Account, upgrade=upgrade)
    for read in (lambda: accounts["k"], lambda: list(accounts.scan()), lambda: accounts.pop("k")):
        with pytest.raises(marram.WrongType, match=f"^'k' does not fit.*{text}"):
            read()


def test_a_dict_without_a_type_can_get_one(db):
    db.dict("d")["k"] = {"euros": Decimal(2)}
    accounts = db.dict("d", Account, upgrade=lambda data: {"cents": int(to_cents(data)["cents"])})
    assert accounts["k"] == Account(200)


@pytest.mark.parametrize("kind", ["auto", "json", "plain", "msgpack", Any])
def test_with_a_format_the_function_gets_the_value(db, kind):
    db.dict("d", kind)["k"] = {"euros": 2}
    accounts = db.dict("d", kind, upgrade=to_cents)
    assert accounts["k"] == accounts.edit("k", len) == db.dict("d", kind)["k"] == {"cents": 200}


def test_increment_adds_to_the_upgraded_number(db):
    db.dict("d")["k"] = db.dict("d")["l"] = {"count": 2}
    counts = db.dict("d", int, upgrade=lambda old: old["count"] if type(old) is dict else old)
    assert counts.increment("k") == db.run(lambda t: counts.on(t).increment("l")) == 3


def test_a_pickled_view_keeps_its_upgrade(db):
    db[b"d/k"] = b'{"euros":1}'
    codec = pickle.loads(pickle.dumps(db.typed(str, Account, "d/", upgrade=to_cents)._values))
    assert db.dict("d", codec)["k"] == Account(100)


def test_an_upgrade_must_be_a_function_that_can_see_the_data(db):
    with pytest.raises(marram.InvalidType, match="must be a function"):
        db.dict("d", Account, upgrade={})
    with pytest.raises(marram.InvalidType, match="declare a type"):
        db.dict("d", marram.PlainCodec([Account]), upgrade=to_cents)
