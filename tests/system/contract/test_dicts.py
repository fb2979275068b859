"""The guarantees of docs/typed-views.md, on every handle. tests/api/codecs has all the types."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.server.serving import DEADLINE_S
from tests.system.contract.views import on, waited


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


# -- in a transaction ------------------------------------------------------------------------------


@pytest.mark.parametrize("kind", [int, "auto"])
def test_a_transaction_increments_and_pops_with_the_times_to_live_of_the_dict(db, kind):
    view = waited(db, db.dict("{d}", kind))
    view.put_many({"old": 5, "gone": 7}, ttl=1000)
    with db.transaction() as t:
        part = on(db, view, t)
        assert [part.increment("old", -2, ttl=100), part.increment("old")] == [3, 4]
        assert [part.increment("new", ttl=100), part.increment("new", ttl=5)] == [1, 2]
        assert [part.pop("gone"), part.pop("gone", 0)] == [7, 0]
        with pytest.raises(marram.NotFound, match="'gone'"):
            part.pop("gone")
        with pytest.raises(marram.InvalidType):
            part.increment("old", "1")
        part.put("put", 9)
        assert part.get_many(["put", "old", "gone", "none", "old"]) == [9, 4, None, None, 4]
        assert part.get_many([]) == []
        assert view.get_many(["old", "new", "gone"]) == [5, None, 7]
    assert list(view.scan()) == [("new", 2), ("old", 4), ("put", 9)]
    assert 50 < view.ttl("new") <= 101 < view.ttl("old")


def test_an_edit_in_a_transaction_keeps_unknown_fields_and_the_time_to_live(db):
    def charge(order):
        order.price += 1

    view = dict_of(db, Order)
    db.put(b"dict/k", b'{"due":"2026-01-02","note":"new"}', ttl=1000)
    with db.transaction() as t:
        assert on(db, view, t).edit("k", charge).price == 1
        assert on(db, view, t).edit("k", charge).price == 2
    assert db.get(b"dict/k") == b'{"due":"2026-01-02","price":"2","note":"new"}'
    assert view.ttl("k") > 500
    with db.transaction() as t:
        with pytest.raises(marram.NotFound):
            on(db, view, t).edit("new", charge)
        on(db, view, t).edit("new", charge, default=Order(date.max), ttl=100)
    assert view.get("new").price == 1 and view.ttl("new") <= 101


@pytest.mark.parametrize(
    ("read", "is_there"),
    [
        (lambda part: part.get_many(["other", "k"]), True),
        (lambda part: part.increment("k"), False),
        (lambda part: part.edit("k", lambda _: None, keep_ttl=False), True),
        (lambda part: part.pop("k", 0), False),
    ],
    ids=["get_many", "increment", "edit", "pop"],
)
def test_each_read_of_a_dict_in_a_transaction_can_conflict(db, read, is_there):
    view = waited(db, db.dict("{d}", int))
    if is_there:
        view.put("k", 1)
    with pytest.raises(marram.Conflict), db.transaction() as t:
        read(on(db, view, t))
        t.put(b"{d}/mine", b"1")
        with ThreadPoolExecutor(1) as other:
            other.submit(view.put, "k", 100).result()
    assert list(view.scan()) == [("k", 100)]


def test_only_a_transaction_can_read_and_then_write(db):
    view = dict_of(db)
    view.put("k", 1)
    with db.snapshot() as snapshot, db.batch() as batch:
        assert on(db, view, snapshot).get_many(["k"]) == [1]
        for part in (on(db, view, snapshot), on(db, view, batch)):
            for method, *more in (("increment",), ("pop",), ("edit", print)):
                with pytest.raises(marram.InvalidArgument, match="needs a transaction"):
                    getattr(part, method)("k", *more)


# -- upgrade= --------------------------------------------------------------------------------------


def renamed(data):
    if "deadline" in data:
        data["due"] = data.pop("deadline")


def test_each_way_of_reading_upgrades_a_value(db, face):
    def old(key):
        db.put(b"{d}/" + key.encode(), b'{"deadline":"9999-12-31","note":"new"}')
        return key

    view, order = waited(db, db.dict("{d}", Order, upgrade=renamed)), Order(date.max)
    found = [view.get(old("k")), view.setdefault("k", Order(date.min)), *view.get_many(["k"])]
    found += view.values()
    if face != "DictDB":  # the smallest driver has no change feed
        events = view.watch(snapshot=True, timeout=DEADLINE_S)
        assert next(event.value for event in events if event.kind == "put") == order
        events.close()
    found += [value for _, value in (*view.scan(), *view.items(), *view.sample(1))]
    found += [view.update("k", lambda same: same), view.edit(old("k"), id), view.pop(old("k"))]
    old("k"), old("l")
    with db.snapshot() as snapshot:
        found += on(db, view, snapshot).get_many(["k"])
    with db.transaction() as t:
        part = on(db, view, t)
        found += [part.get("k"), *part.get_many(["k"]), *dict(part.scan()).values(), part.pop("l")]
        found += [part.edit("k", id)]
    assert found == [order] * 17
    assert db.get(b"{d}/k") == b'{"due":"9999-12-31","price":"0","note":"new"}'
