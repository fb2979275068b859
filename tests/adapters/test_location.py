"""Rule one-counted-handle, and the refusal of a store that evicts keys."""

from __future__ import annotations

import asyncio
import gc
import os
import pickle
import shutil
import threading
import warnings
import weakref
from collections.abc import AsyncIterator, Iterator
from contextlib import AbstractContextManager, closing, nullcontext
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.adapters.location import AsyncLocation, Location
from tests.server.serving import serving
from tests.system.e2e.cluster import until


@pytest.fixture(params=["directory", "server"])
def where(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "directory":
        yield str(tmp_path / "store")
    else:
        with serving(tmp_path) as running:
            yield "marram://{}:{}".format(*running.address())


def is_closed(db: Any) -> bool:
    try:
        db._check_open()
    except marram.Closed:
        return True
    return False


async def count(location: AsyncLocation) -> marram.AsyncHandle:
    async with location._use_db() as db:
        await db.increment(b"calls")
        return db


# -- threads ---------------------------------------------------------------------------------------


def test_locations_share_a_handle_which_the_last_one_closes(where: str) -> None:
    one, other = Location(where, "one/"), Location(where, "other/")
    db = one.db
    assert other.db is db
    one.close()
    one.close()
    other.view["k"] = b"v"
    other.close()
    assert is_closed(db)
    with closing(other):
        assert other.view["k"] == b"v"


def test_a_call_outlasts_the_close_of_its_location(where: str) -> None:
    location = Location(where, "a/")
    db = location.db
    with location._use() as view:
        location.close()
        view["k"] = b"v"
    assert is_closed(db)


def test_a_lasting_location_keeps_its_handle_between_adapters(where: str) -> None:
    db = Location._lasting(where, "a/").db
    assert Location._lasting(where, "a/").db is db
    Location._close_lasting("b/")
    assert not is_closed(db)
    Location._close_lasting("a/")
    assert is_closed(db)


def test_only_the_newest_lasting_locations_are_kept(tmp_path: Path) -> None:
    made = [weakref.ref(Location._lasting(tmp_path / str(number), "a/")) for number in range(100)]
    assert made[0]() is None
    assert made[-1]() is not None


def test_one_name_in_two_working_directories_is_two_stores(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    with closing(Location("store", "a/")) as first, closing(Location("store", "a/")) as second:
        first.view["k"] = b"v"
        os.mkdir("elsewhere")
        marram.open("elsewhere/store").close()
        monkeypatch.chdir("elsewhere")
        assert "k" not in second.view


def test_a_new_location_finds_a_removed_directory_empty(tmp_path: Path) -> None:
    with closing(Location(tmp_path / "store", "a/")) as old:
        old.view["k"] = b"v"
        shutil.rmtree(tmp_path / "store")
        with closing(Location(tmp_path / "store", "a/")) as new:
            assert "k" not in new.view


# -- event loops -----------------------------------------------------------------------------------


async def test_the_locations_of_a_loop_share_a_handle_which_the_last_one_closes(where: str) -> None:
    one, other = AsyncLocation(where, "one/"), AsyncLocation(where, "other/")
    (db,) = {id(db): db for db in await asyncio.gather(count(one), count(other))}.values()
    await one.close()
    assert await db.get(b"calls") == b"2"
    await other.close()
    assert is_closed(db)
    if "://" not in where:
        marram.open(where).close()  # not Locked


async def test_an_awaited_call_outlasts_the_close_of_its_location(where: str) -> None:
    location = AsyncLocation(where, "a/")
    db = await location.db()
    async with location._use() as view:
        await location.close()
        await view.put("k", b"v")
    await asyncio.to_thread(until, lambda: is_closed(db), "the handle to be closed")


async def test_the_handle_of_a_dropped_location_is_closed(where: str) -> None:
    db = await count(AsyncLocation(where, "a/"))
    await asyncio.to_thread(until, lambda: is_closed(db), "the handle to be closed")


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_handle_ends_with_its_loop(
    where: str, is_kept: bool, caplog: pytest.LogCaptureFixture
) -> None:
    kept = AsyncLocation(where, "a/")
    for _ in range(3):
        assert is_closed(asyncio.run(count(kept if is_kept else AsyncLocation(where, "a/"))))
    kept.close_soon()
    gc.collect()
    assert not [line for line in caplog.records if line.name == "asyncio"]


@pytest.mark.parametrize("is_loop_closed", [True, False])
def test_a_loop_without_a_shutdown_leaves_nothing_behind(where: str, is_loop_closed: bool) -> None:
    location = AsyncLocation(where, "a/")

    def held_after_calls(calls: int) -> int:
        for _ in range(calls):
            loop = asyncio.new_event_loop()
            loop.run_until_complete(count(location))
            if is_loop_closed:
                loop.close()
        del loop
        gc.collect()
        return held()

    def held() -> int:
        return threading.active_count() + len(os.listdir("/dev/fd"))

    with warnings.catch_warnings(action="ignore", category=ResourceWarning):
        before = held_after_calls(1)
        held_after_calls(20)
        until(lambda: held() < before + 10, "threads and sockets to end")
    location.close_soon()


def test_the_handle_of_a_closed_loop_does_not_wait_for_the_collector(where: str) -> None:
    location, loop = AsyncLocation(where, "a/"), asyncio.new_event_loop()
    gc.disable()
    try:
        db = loop.run_until_complete(count(location))
        loop.close()
        asyncio.run(count(location))
        assert is_closed(db)
    finally:
        gc.enable()
        location.close_soon()


async def test_a_handle_outlasts_a_jump_of_its_loops_clock(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    location, loop = AsyncLocation(tmp_path, "a/"), asyncio.get_running_loop()
    db = await count(location)
    with monkeypatch.context() as patch:
        patch.setattr(loop, "time", lambda: 4e9)  # freezegun makes it the frozen date
        await asyncio.sleep(0)
        await asyncio.sleep(0)
    gc.collect()
    assert await count(location) is db
    await location.close()


def test_a_store_stays_open_between_loops(tmp_path: Path) -> None:
    async def replayed_batches() -> int:
        return (await (await count(location)).stats())["recovery"]["replayed_batches"]

    location = AsyncLocation(tmp_path / "store", "a/")
    assert [asyncio.run(replayed_batches()) for _ in range(3)] == [0, 0, 0]
    with pytest.raises(marram.Locked):
        marram.open(tmp_path / "store")
    location.close_soon()
    marram.open(tmp_path / "store").close()


def test_a_generator_can_write_while_its_loop_shuts_down(where: str) -> None:
    location, kept = AsyncLocation(where, "a/"), []

    async def stream() -> AsyncIterator[None]:
        try:
            yield
        finally:
            await count(location)

    async def main() -> None:
        await count(location)
        for _ in range(8):  # the loop ends its generators in any order
            kept.append(stream())
            await anext(kept[-1])

    asyncio.run(main())
    location.close_soon()
    with marram.open(where, shared=True) as db:
        assert db[b"calls"] == b"9"


def test_a_pickled_location_is_equal_and_has_its_own_share(where: str) -> None:
    async def main() -> None:
        location = AsyncLocation(where, "a/", durability="none")
        db = await count(location)
        copy = pickle.loads(pickle.dumps(location))
        assert copy == location
        await count(copy)
        await location.close()
        assert not is_closed(db)
        await copy.close()

    asyncio.run(main())


# -- eviction --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("eviction", "adapter", "refuses"),
    [
        ("lru", {"_holds": "arrays"}, True),
        ("none", {"_holds": "arrays"}, False),
        ("ttl", {"_holds": "arrays"}, False),
        ("volatile-lfu", {"_holds": "arrays"}, False),
        ("ttl", {"_holds": "arrays", "_has_ttl": True}, True),
    ],
)
def test_data_that_is_no_cache_is_not_added_to_a_store_that_evicts_it(
    tmp_path: Path, eviction: str, adapter: dict[str, Any], refuses: bool
) -> None:
    limit: dict[str, Any] = {"max_bytes": 10**8, "eviction": eviction}

    def expected() -> AbstractContextManager[object]:
        refusal = pytest.raises(marram.InvalidArgument, match="arrays are not written")
        return refusal if refuses else nullcontext()

    async def add(location: AsyncLocation) -> None:
        async with location._use(adds=True) as view:
            await view.put("l", b"v")

    with serving(tmp_path / "server", **limit) as running:
        url = "marram://{}:{}".format(*running.address())
        for place, options in (tmp_path / "store", limit), (url, {}):
            with closing(Location(place, "a/", **adapter, **options)) as location:
                with expected(), location._use(adds=True) as view:
                    view["k"] = b"v"
                awaited = AsyncLocation(place, "a/", **adapter, **options)
                with expected():
                    asyncio.run(add(awaited))
                awaited.close_soon()
                assert len(location.view) == (0 if refuses else 2)
