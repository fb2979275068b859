"""The guarantees of docs/typed-views.md, on every handle. tests/api/codecs has all the types."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.contract.views import waited


@dataclass
class Order:
    due: date
    price: Decimal = Decimal(0)


def dict_of(db, value="auto"):
    return waited(db, db.dict("dict", value))


def test_each_concurrent_change_takes_effect_once(db):
    def change(number):
        view.edit("edited", lambda numbers: numbers.append(number), default=[])
        view.update("updated", lambda numbers: [*numbers, number], default=[])
        return view.increment("counted")

    view, numbers = dict_of(db), list(range(1, 13))
    with ThreadPoolExecutor(3) as threads:
        assert sorted(threads.map(change, numbers)) == numbers
    assert sorted(view.get("edited")) == sorted(view.get("updated")) == numbers


def test_concurrent_callers_agree_on_a_default_and_only_one_pops_it(db):
    view = dict_of(db)
    with ThreadPoolExecutor(3) as threads:
        (chosen,) = set(threads.map(lambda number: view.setdefault("k", number), range(1, 7)))
        popped = list(threads.map(lambda _: view.pop("k", 0), range(6)))
    assert sorted(popped) == [0] * 5 + [chosen]


def test_a_view_for_threads_is_true_and_equal_as_a_dict_is(db):
    view = db.dict("{dict}")
    if not isinstance(db, Blocking):
        assert not view and view == {} and view == db.dict("other") and view != []
        with db.transaction() as t:
            assert not view.on(t)
            view.on(t)["a"] = (1,)
            assert view.on(t)
        assert view and view == {"a": (1,)} and view != {"a": [1]} and view != db.dict("other")


def test_a_change_keeps_the_stored_fields_that_the_class_lacks(db):
    db.put(b"dict/k", b'{"due":"2026-01-02","note":"new"}')
    dict_of(db, Order).edit("k", lambda order: setattr(order, "price", Decimal(1)))
    dict_of(db, Order).update("k", lambda order: Order(date.max, order.price))
    assert db.get(b"dict/k") == b'{"due":"9999-12-31","price":"1","note":"new"}'


@pytest.mark.parametrize("day", [1, 3], ids=["before the key", "after the key"])
def test_a_bound_without_a_zone_is_refused_only_if_the_keys_have_one(db, day):
    view = waited(db, db.typed(tuple[str, datetime], int, "{times}/"))
    start, naive = ("a", datetime(2026, 1, day)), datetime(2026, 1, 2)
    calls = [
        lambda: len(list(view.scan(start=start))),
        lambda: len(list(view.scan(after=start))),
        lambda: view.count(start=start),
        lambda: len(view.sample(1, start=start)),
        lambda: view.delete_range(start, None),
    ]
    assert [call() for call in calls] == [0, 0, 0, 0, None]
    view.put(("a", naive.replace(tzinfo=UTC)), 1)
    for call in calls:
        with pytest.raises(marram.InvalidType, match="give the bound a zone"):
            call()
    assert view.pop(("a", naive.replace(tzinfo=UTC))) == 1
    view.put(("a", naive), 1)
    assert [call() for call in calls] == [day == 1] * 4 + [None]


def test_a_scan_does_not_show_later_writes(db):
    view, items = dict_of(db), {f"{number:04}": number for number in range(1100)}
    view.load(items)
    rows = view.scan()
    first = next(rows)
    view.put("1098", "changed")
    view.delete("1099")
    view.put("new", 0)
    assert [first, *rows] == list(items.items())


@pytest.mark.parametrize("method", ["pop", "ttl"])
def test_the_error_for_a_missing_key_names_the_key_without_its_prefix(db, method):
    with pytest.raises(KeyError) as raised:
        getattr(dict_of(db), method)("k")
    assert raised.value.args == (repr("k"),)


@pytest.mark.parametrize(
    ("kind", "value"),
    [("auto", [(1, b"a"), {date(2026, 1, 2)}]), (list[Order], [Order(date.max, Decimal("9.90"))])],
)
def test_a_value_comes_back_exactly_and_outlasts_each_refused_write(db, kind, value):
    view = dict_of(db, kind)
    view.put("k", value)
    for write in (
        lambda: view.put("k", [object()]),
        lambda: view.put_many({"k": [], "other": [object()]}),
        lambda: view.edit("k", lambda items: items.append(object())),
        lambda: view.update("k", lambda _: [object()]),
    ):
        with pytest.raises(marram.InvalidType):
            write()
        assert repr(view.get("k")) == repr(value)


def test_the_error_of_a_scan_names_the_decoded_key(db):
    view = waited(db, db.typed(int, Order, "orders/"))
    db.put(view.key(12345), b"[]")
    with pytest.raises(marram.WrongType, match=r"^12345 does not fit"):
        list(view.scan())
