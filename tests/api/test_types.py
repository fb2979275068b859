# pyright: reportUnnecessaryTypeIgnoreComment=true
"""What a type checker knows of the API. mypy checks this file with the product; here it runs, and
pyright checks it where it is installed.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import date, timedelta
from functools import partial
from pathlib import Path
from typing import Any, assert_type

import pytest

import marram
from marram import AsyncTransaction, AsyncTypedDB, Codec, Job, Queue, Transaction, TypedDB


@dataclass
class User:
    name: str
    age: int = 0


def test_a_view_has_the_types_that_it_was_made_with(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        users = db.typed(str, User, prefix="users/")
        assert_type(users, TypedDB[str, User])
        users["ada"] = User("Ada")
        assert_type(users["ada"], User)
        assert_type(users.get("ada"), User | None)
        assert_type(users.get("ada", User("")), User)
        assert_type(users.get("ada", 0), User | int)
        assert_type(users.get_many(["ada"]), list[User | None])
        assert_type(users.pop("ada"), User)
        assert_type(users.pop("ada", None), User | None)
        assert_type(list(users), list[str])
        assert_type(list(users.scan()), list[tuple[str, User]])
        assert_type(list(users.scan(keys_only=True)), list[str])
        assert_type(users.sample(1), list[tuple[str, User]])
        assert_type(users.update("bob", lambda user: User(user.name), default=User("")), User)
        assert_type(users.update({"cy": User("Cy")}), None)
        assert_type(db.typed(date, float, "f/").increment(date.min, ttl=timedelta(1)), float)
        assert_type(list(users.watch(timeout=0)), list[marram.TypedEvent[str, User]])
        assert_type(db.typed(tuple[str, int], list[User]), TypedDB[tuple[str, int], list[User]])
        assert_type(db.typed(str, "json"), TypedDB[str, Any])
        assert_type(db.dict("any"), TypedDB[str, Any])
        assert_type(db.dict("users", User), TypedDB[str, User])
        assert_type(db.dict("names", "str"), TypedDB[str, str])
        assert_type(db.typed(bytes, "str"), TypedDB[bytes, str])
        assert_type(db.typed(int, "bytes"), TypedDB[int, bytes])
        point = Codec[complex](
            lambda value: str(value).encode(), lambda data: complex(data.decode())
        )
        points = db.typed(str, point, prefix="points/")
        points["a"] = 1 + 2j
        assert_type(points["a"], complex)
        assert points["a"] == 1 + 2j


def test_run_has_the_type_of_its_function(tmp_path: Path) -> None:
    def size(t: Transaction) -> int:
        return len(list(t.scan()))

    with marram.open(tmp_path / "data") as db:
        assert_type(db.run(size), int)
        assert_type(db.run(lambda t: t.get(b"k")), bytes | None)
        assert_type(db.run(size, exclusive=True, once="name", keep=timedelta(1)), int)


def test_a_dict_keeps_its_types_with_an_upgrade_and_in_a_transaction(tmp_path: Path) -> None:
    def upgrade(data: dict[str, Any]) -> None:
        data.setdefault("name", "")

    async def on_a_loop(users: AsyncTypedDB[str, User], t: AsyncTransaction) -> int:
        assert_type(await users.on(t).edit("ada", print, default=User("Ada")), User)
        assert_type(await users.on(t).get_many(["ada"]), list[User | None])
        assert_type(await users.on(t).pop("ada", None), User | None)
        return 1

    async def main() -> None:
        async with marram.open_async(tmp_path / "data") as db:
            users = db.dict("users", User, upgrade=upgrade)
            assert_type(await db.run(partial(on_a_loop, users), exclusive=True, once="a"), int)

    asyncio.run(main())
    with marram.open(tmp_path / "data") as db, db.transaction() as t:
        users = db.dict("users", User, upgrade=upgrade)
        assert_type(users, TypedDB[str, User])
        assert_type(users.on(t).edit("ada", print, default=User("Ada")), User)
        assert_type(users.on(t).get_many(["ada"]), list[User | None])
        assert_type(list(users.on(t).scan(after="a")), list[tuple[str, User]])
        assert_type(users.on(t).pop("ada", None), User | None)
        assert_type(db.dict("n", int).on(t).increment("a"), int)


def test_a_remembered_function_has_the_types_of_the_function(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:

        @db.memoize(ttl=60)
        def load(name: str, age: int = 0) -> User:
            return User(name, age)

        @db.memoize()
        async def fetch(name: str) -> list[int]:
            return [len(name)]

        class Site:
            @db.memoize(ignore=["self"])
            def page(self, number: int) -> str:
                return f"page {number}"

        assert_type(load("ada"), User)
        assert_type(load.forget("ada", age=1), bool)
        assert_type(Site().page(1), str)
        assert Site.page.forget(Site(), 1)
        assert_type(asyncio.run(fetch("ada")), list[int])
        assert_type(asyncio.run(fetch.forget("ada")), bool)


def test_a_queue_has_the_type_of_its_jobs(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        users = db.queue("users", User)
        assert_type(users, Queue[User])
        assert_type(users.put(User("Ada")), str)
        assert_type(users.take(timeout=0), Job[User] | None)
        users.put(User("Bob"))
        with users.take() as job:
            assert_type(job.value, User)
        assert_type(db.queue("names", "str"), Queue[str])
        assert_type(db.queue("any"), Queue[Any])


def test_a_task_has_the_types_of_its_function(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        jobs = db.queue("jobs")

        @jobs.task
        def load(name: str, age: int = 0) -> User:
            return User(name, age)

        @jobs.task(takes_job=True, keep=60)
        def attempt(job: Job[Any], name: str) -> int:
            return job.attempt

        assert_type(load("Ada"), User)
        user, number = load.using(ahead=1).enqueue("Ada", age=36), attempt.enqueue("Ada")
        marram.Worker(jobs).run(until_empty=True)
        assert_type(user, marram.TaskResult[User])
        assert assert_type(load.get_result(user.id).get(), User) == User("Ada", 36)
        assert_type(number.get(), int)


async def asynchronous(db: marram.AsyncDB) -> None:
    """Only checked."""
    async for job in db.queue("numbers", int):
        async with job:
            assert_type(job.value, int)

    @db.queue("jobs").task
    async def double(number: int) -> int:
        return 2 * number

    assert_type(await double(1), int)
    assert_type(await (await double.enqueue(1)).get(), int)

    async def size(t: AsyncTransaction) -> int:
        return len([pair async for pair in t.scan()])

    users = db.typed(str, User)
    assert_type(users, AsyncTypedDB[str, User])
    assert_type(await users.get("ada"), User | None)
    assert_type([pair async for pair in users.scan()], list[tuple[str, User]])
    assert_type([pair async for pair in users.items()], list[tuple[str, User]])
    assert_type(await db.run(size), int)


async def wrong_awaits(db: marram.AsyncDB, users: AsyncTypedDB[str, User]) -> None:
    """Only checked: each comment is needed, or the checkers complain of it."""
    users.put("ada", User(""))  # type: ignore[unused-coroutine]
    users.update("ada", lambda user: user)  # type: ignore[unused-coroutine]
    await users.items()  # type: ignore[misc]
    async with db.transaction() as t:
        await t.put(b"k", b"v")  # type: ignore[misc, func-returns-value]
        await users.on(t).put("ada", User(""))  # type: ignore[misc, func-returns-value]
        await users.on(t).delete("ada")  # type: ignore[misc, func-returns-value]
        users.on(t).get("ada")  # type: ignore[unused-coroutine]


def test_handles_have_the_same_types(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        assert_type(db, marram.DB)
        uses(db)


def uses(db: marram.DB | marram.RemoteDB) -> None:
    """What every blocking handle gives."""
    db[b"k"] = b"v"
    assert_type(db[b"k"], bytes)
    assert_type(db.get(b"k"), bytes | None)
    assert_type(db.get(b"k", b""), bytes)
    assert_type(db.get(b"k", 0), bytes | int)
    assert_type(db.get_many([b"k"]), list[bytes | None])
    assert_type(db.scan(prefix=b"k"), Iterator[tuple[bytes, bytes]])
    assert_type(db.delete(b"k"), bool)
    assert_type(db.compare_and_set(b"k", None, b"v"), bool)
    assert_type(db.increment(b"n"), int)
    assert_type(db.ttl(b"k"), float | None)
    assert_type(db.position, marram.Position)
    with db.snapshot() as snapshot, db.transaction() as transaction:
        assert_type(snapshot.get(b"k"), bytes | None)
        assert_type(transaction.get(b"k", b""), bytes)
    with db.lock("nightly", ttl=30) as lock:
        assert_type(lock.token, int)


def opens() -> None:
    """Only checked."""
    assert_type(marram.open("data", shared=True), marram.RemoteDB)
    assert_type(marram.connect("marram://localhost"), marram.RemoteDB)


def mistakes(db: marram.DB, users: TypedDB[str, User], jobs: Queue[int]) -> None:
    """Only checked: each comment is needed, or the checkers complain of it."""

    @db.memoize(ttl=60)
    def load(name: str) -> User:
        return User(name)

    def takes(view: TypedDB[str, int]) -> None: ...

    marram.opens("data")  # type: ignore[attr-defined]
    db["k"] = b"v"  # type: ignore[index]
    db.put(b"k", "v")  # type: ignore[arg-type]
    size: int = len(db.get(b"k"))  # type: ignore[arg-type]
    users[1] = User("")  # type: ignore[index]
    users["ada"] = size  # type: ignore[assignment]
    print(users["ada"].nmae)  # type: ignore[attr-defined]
    load(1)  # type: ignore[arg-type]
    takes(users)  # type: ignore[arg-type]
    jobs.put("1")  # type: ignore[arg-type]
    db.queue("tasks").task(takes).enqueue(1)  # type: ignore[arg-type]
    db.queue("tasks").task(takes).using(delay=1).enqueue()  # type: ignore[call-arg]
    users.update("ada", lambda user: user.nmae)  # type: ignore[attr-defined]
    marram.connect("marram://localhost").by_group([], print)  # type: ignore[attr-defined]
    marram.open("data", shared="yes")  # type: ignore[call-overload]
    db.transaction().put(b"k")  # type: ignore[call-arg]


def test_pyright_agrees_with_mypy() -> None:
    if shutil.which("pyright") is None:
        pytest.skip("pyright is not installed: pip install pyright")
    examples = Path(__file__).parents[3] / "examples"
    programs = [f"{examples}/{name}.py" for name in ("agent_memory", "feature_store", "web_app")]
    command = ["pyright", "--pythonpath", sys.executable, __file__, *programs]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
