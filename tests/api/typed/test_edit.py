"""The contract of edit() and update(), as docs/typed-views.md states it."""

import asyncio
import copy
import dataclasses
import random
from datetime import date, timedelta
from typing import NamedTuple

import pytest

import marram
from marram.api.recipes import retry
from tests.api.client.faces import url_of
from tests.depth import SEED, deep
from tests.server.serving import Running, config_for

CHANGES = [
    lambda user: user.pop("token", ""),
    lambda user: user.setdefault("tags", []),
    lambda user: user.setdefault("tags", []).append(1),
    lambda user: user.update(token="t"),
    lambda user: user.pop("tags", 0),
    lambda user: user and user.popitem(),
]


@pytest.fixture
def users(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        yield db.dict("users")


def test_edit_stores_its_argument_once_whatever_is_returned_and_despite_other_writers(users):
    def disturbed(user):
        if draw.random() < 0.3:
            model["visits"] = draw.random()
            users["ada"] = model
        return change(user)

    draw, model = random.Random(SEED), {}
    for change in draw.choices(CHANGES, k=deep(1000)):
        stored = users.edit("ada", disturbed, default={})
        change(model)
        assert stored == users["ada"] == model


def test_update_stores_the_result_or_the_argument_and_never_a_part(users):
    draw = random.Random(SEED)
    for change in draw.choices([*CHANGES, lambda user: {**user, "new": 1}], k=deep(500)):
        users["ada"] = before = dict(draw.sample([("token", "t"), ("tags", []), ("id", 1)], 2))
        result = change(after := copy.deepcopy(before))
        try:
            users.update("ada", change)
        except marram.InvalidArgument:
            assert users["ada"] == before and not isinstance(result, dict | None)
        else:
            assert users["ada"] == (after if result is None else result)
            assert isinstance(users["ada"], dict)


def test_update_stores_an_emptied_copy_but_not_the_default_of_a_pop(users):
    def without_token(user):
        (copied := dict(user)).pop("token")
        return copied

    users["ada"] = {"token": "t"}
    with pytest.raises(marram.InvalidArgument, match=r"use edit\(\)"):
        users.update("ada", lambda user: user.pop("tags", []))
    assert users.update("ada", without_token) == {}


def test_update_refuses_a_ttl_beside_items_but_stores_a_keyword_of_that_name(users):
    with pytest.raises(marram.InvalidArgument, match=r"put_many\(items, ttl="):
        users.update({"ada": 1}, ttl=60)
    assert not users
    users.update(ttl=60, retries=3)
    assert users == {"ttl": 60, "retries": 3}


@pytest.mark.parametrize(("seconds_each", "attempts"), [(10, 50), (0.25, 121)])
def test_after_50_attempts_and_30_seconds_edit_gives_up_and_update_logs_once(
    users, monkeypatch, caplog, seconds_each, attempts
):
    def overtaken(user):
        calls.append(user)
        if len(calls) < 200:
            users["ada"] = [len(calls)]
        user.append("mine")

    def countdown(seconds):
        return lambda: seconds - (len(calls) - 1) * seconds_each

    monkeypatch.setattr(retry, "countdown", countdown)
    calls = []
    with pytest.raises(marram.Conflict, match="exclusive=True"):
        users.edit("ada", overtaken, default=[])
    assert users["ada"] == [attempts]
    calls.clear()
    assert users.update("ada", overtaken) == [199, "mine"]
    assert [f"each of {attempts} attempts" in each for each in caplog.messages] == [True]


def test_edit_has_the_options_of_update_also_with_asyncio(tmp_path):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            lists, default = db.dict("lists"), [1, 2, 3]
            with pytest.raises(KeyError):
                await lists.edit("a", list.pop)
            assert await lists.edit("a", list.pop, default=default, ttl=600) == [1, 2]
            assert await lists.edit("a", list.pop) == [1]
            assert await lists.ttl("a") > 500
            assert await lists.edit("a", list.pop, keep_ttl=False) == []
            assert (await lists.ttl("a"), default) == (None, [1, 2, 3])
            with pytest.raises(marram.InvalidType, match="does not await"):
                await lists.edit("a", asyncio.sleep)

    asyncio.run(main())


@pytest.mark.parametrize("method", ["edit", "update"])
def test_a_coroutine_function_is_refused_even_if_the_codec_takes_any_object(users, method):
    texts = users._db.dict("texts", marram.Codec(lambda value: str(value).encode(), bytes.decode))
    texts["a"] = "old"
    with pytest.raises(marram.InvalidType, match=rf"{method}\(\) does not await"):
        getattr(texts, method)("a", asyncio.sleep)
    assert texts["a"] == "old"


def test_edit_refuses_a_new_value_for_one_that_cannot_change_in_place(users):
    for value in (1, "a", None, date.min, timedelta(1)):
        users["ada"] = value
        with pytest.raises(marram.InvalidType, match="use update"):
            users.edit("ada", lambda old: 2)
        assert users.edit("ada", lambda old: None) == value


@pytest.mark.parametrize("method", ["increment", "update"])
def test_tasks_that_change_one_key_need_two_attempts_each(tmp_path, monkeypatch, method):
    attempts = []

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            write = db.compare_and_set

            async def counted(_, *args, **options):
                attempts.append(args)
                await asyncio.sleep(0)
                return await write(*args, **options)

            monkeypatch.setattr(type(db), "compare_and_set", counted)
            await db.dict("hits").put("a", 0)
            by = 1 if method == "increment" else lambda old: old + 1
            calls = [getattr(db.dict("hits"), method)("a", by) for _ in range(50)]
            assert sorted(await asyncio.gather(*calls)) == list(range(1, 51))

    asyncio.run(main())
    assert len(attempts) <= 100


@pytest.mark.parametrize("method", ["increment", "update"])
def test_a_task_that_keeps_changing_a_key_does_not_starve_another(tmp_path, monkeypatch, method):
    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            change = getattr(db.dict("hits"), method)
            by = 1 if method == "increment" else lambda old: old + 1

            async def as_over_a_connection(_, *args, **options):
                await asyncio.sleep(0)
                return db.blocking.compare_and_set(*args, **options)

            async def keep_changing():
                for _ in range(100):
                    await change("a", by)

            monkeypatch.setattr(type(db), "compare_and_set", as_over_a_connection)
            await db.dict("hits").put("a", 0)
            _, rank = await asyncio.gather(keep_changing(), change("a", by))
            assert rank <= 3
            assert await db.dict("hits").get("a") == 101

    asyncio.run(main())


def test_tasks_that_wait_for_their_turn_do_not_time_out_one_after_another(tmp_path, monkeypatch):
    calls, in_flight, peaks = [], [], []

    async def conflict_and_then_time_out(*_, **__):
        calls.append(None)
        if len(calls) <= 10:
            await everyone.wait()
            return False
        in_flight.append(None)
        for _ in range(100):
            await asyncio.sleep(0)
        peaks.append(len(in_flight))
        in_flight.pop()
        raise marram.Locked("by a transaction")

    async def missing(*_):
        return None

    async def main():
        async with marram.open_async(tmp_path, durability="none") as db:
            monkeypatch.setattr(type(db), "get", missing)
            monkeypatch.setattr(type(db), "compare_and_set", conflict_and_then_time_out)
            tasks = [db.dict("hits").increment("a") for _ in range(10)]
            await asyncio.gather(*tasks, return_exceptions=True)

    everyone = asyncio.Barrier(10)
    asyncio.run(main())
    assert peaks[:2] == [1, 9]


@dataclasses.dataclass(frozen=True)
class Order:
    is_paid: bool = False


class Point(NamedTuple):
    x: int


@pytest.mark.parametrize(
    ("kind", "value", "function"),
    [
        (Order, Order(), lambda order: dataclasses.replace(order, is_paid=True)),
        (Point, Point(1), lambda point: point._replace(x=2)),
        ("auto", {"a": 1}, lambda user: {**user, "b": 2}),
        ("auto", [2, 1], sorted),
    ],
)
def test_edit_refuses_a_function_that_only_returns_a_changed_copy(users, kind, value, function):
    view = users._db.dict("values", kind)
    view["k"] = value
    with pytest.raises(marram.InvalidArgument, match=r"changed copy .* use update\(\)"):
        view.edit("k", function, ttl=60)
    assert (view["k"], view.ttl("k")) == (value, None)


def test_edit_ignores_a_result_that_is_a_part_or_the_same_or_if_the_value_has_changed(users):
    users["ada"] = {"settings": {"a": 1}, "old": {"b": 2}}
    users.edit("ada", lambda user: user.setdefault("settings", {}))
    users.edit("ada", lambda user: user.pop("old"))
    users.edit("ada", lambda user: user.pop("old", {}))
    users.edit("ada", dict)
    users.edit("ada", lambda user: {"not storable": object()})
    assert users["ada"] == {"settings": {"a": 1}}


def test_tasks_that_increment_one_key_in_one_transaction_all_count(tmp_path):
    async def main(url):
        async with marram.connect_async(url) as db:
            hits = db.dict("hits", int)
            await db.run(lambda t: asyncio.gather(*(hits.on(t).increment("a") for _ in range(3))))
            assert await hits.get("a") == 3

    with Running(config_for(tmp_path)) as server:
        asyncio.run(main(url_of(server)))
