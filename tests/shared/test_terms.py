"""Rule no-weaker-terms: open() gives the durability and the eviction asked for, or refuses."""

from __future__ import annotations

import asyncio
import pickle
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

import marram
from marram.adapters.location import Location
from marram.cli import app
from marram.diskcache import Cache
from marram.shared.terms import DEFAULT_TERMS, weaker_terms
from tests.server.serving import serving
from tests.shared.crowd import owners
from tests.shared.test_moves import shared
from tests.shared.test_processes import kill, owner_of
from tests.system.e2e.process import ServerProcess

EVICTS: dict[str, Any] = {"max_bytes": 1 << 20, "eviction": "lru"}
WEAKER = pytest.mark.parametrize("weaker", [{"durability": "none"}, EVICTS], ids=["none", "lru"])


def test_only_terms_that_can_lose_more_are_weaker() -> None:
    interval = {"durability": "interval"}
    cases: list[tuple[dict[str, Any], dict[str, Any], str]] = [
        (interval, {}, "durability"),
        (interval, {"durability": "none"}, ""),
        ({**interval, "interval_ms": 1001}, interval, "interval_ms"),
        ({**interval, "interval_ms": 1000}, interval, ""),
        ({"interval_ms": 1001}, interval, ""),
        ({"eviction": "lru"}, {}, ""),
        ({"max_bytes": 9}, {}, ""),
        ({"eviction": "ttl", "memory_limit": 9, "engine": "memory"}, {}, "eviction"),
        ({"eviction": "ttl", "memory_limit": 9, "engine": "lsm"}, {}, ""),
        (EVICTS, {"eviction": "volatile-lru"}, "eviction"),
        (EVICTS, {"eviction": "lfu"}, ""),
    ]
    for running, given, weaker in cases:
        found = weaker_terms(running, {**DEFAULT_TERMS, **given})
        assert found == ({weaker: running[weaker]} if weaker else {}), (running, given)


def write_with_asyncio(place: Path | str, **options: Any) -> None:
    async def main() -> None:
        async with marram.open_async(place, shared=True, **options) as db:
            await db.put(b"k", b"v")

    asyncio.run(main())


def write_with_a_handle(place: Path | str, **options: Any) -> None:
    with marram.open(place, shared=True, **options) as db:
        db.put(b"k", b"v")


def write_with_an_adapter(place: Path | str, **options: Any) -> None:
    with closing(Location(place, "a/", **options)) as location:
        location.view["k"] = b"v"


def write_with_redis(place: Path, **options: Any) -> None:
    with marram.redis(place, store=options) as client:
        client.set("k", "v")


WRITERS: list[Callable[..., None]] = [
    write_with_a_handle,
    write_with_asyncio,
    write_with_an_adapter,
]


@contextmanager
def held(directory: Path, where: str, options: dict[str, Any]) -> Iterator[None]:
    with ExitStack() as stack:
        db = stack.enter_context(shared(directory, **options))
        if where == "an owner":
            stack.enter_context(marram.redis(directory, store=options)).ping()
        elif where == "a server":
            stack.enter_context(ServerProcess(directory))
        elif where == "nowhere":
            db._sharing.call_owner()
            db.ping()
            kill(owner_of(directory))
        yield


@pytest.mark.slow
@WEAKER
@pytest.mark.parametrize("where", ["here", "an owner", "a server", "nowhere"])
def test_no_way_of_opening_inherits_weaker_terms(data, where, weaker) -> None:
    name = [*weaker][-1]
    way_out = f"To accept that, open it with {name}={weaker[name]!r}"
    with held(data, where, weaker):
        for write in (*WRITERS, write_with_redis):
            with pytest.raises((marram.InvalidArgument, redis.ConnectionError), match=way_out):
                write(data, linger=0.1)
        with pytest.raises(marram.InvalidArgument, match=way_out):
            marram.redis_url(data)
        for write in (*WRITERS, write_with_redis):
            write(data, linger=0.1, **{name: weaker[name]})
        for words in ["put", "k", "v"], ["queue", "put", "jobs", "1"]:
            assert app.run([*words, "--dir", str(data)]) == 0


@pytest.mark.slow
@WEAKER
def test_a_handle_and_its_copies_refuse_weaker_terms_in_a_replaced_directory(data, weaker) -> None:
    with shared(data) as db:
        pickled = pickle.dumps((db, db.queue("jobs")))
        shutil.rmtree(data)
        with shared(data, **weaker):
            copied, jobs = pickle.loads(pickled)
            for write in (lambda: db.put(b"k", b"v"), lambda: jobs.put(1)):
                with pytest.raises(marram.InvalidArgument, match="can lose data"):
                    write()
        db.put(b"k", b"v")
        jobs.put(1)
        stats = db.stats()
        assert (stats["durability"], stats["eviction"]["policy"]) == ("sync", "none")
        copied.close()


@pytest.mark.slow
def test_a_servers_flags_hold_for_the_options_that_programs_leave_out(data) -> None:
    with shared(data) as db, ServerProcess(data, "--durability", "none"):
        db.put(b"k", b"v")
        for write in (*WRITERS, write_with_redis):
            write(data, linger=0.1)
        with pytest.raises(marram.InvalidArgument, match="can lose data"):
            shared(data, durability="sync")


@pytest.mark.slow
def test_programs_keep_a_servers_terms_while_it_restarts(data) -> None:
    flags = "--durability", "interval", "--max-bytes", "1mb", "--eviction", "lru"
    with ExitStack() as stack:
        with ServerProcess(data, *flags):
            db = stack.enter_context(shared(data))
        db.put(b"k", b"v")
        assert db.stats()["eviction"]["policy"] == "lru"
        with ServerProcess(data, *flags):
            write_with_a_handle(data, linger=0.1)


@pytest.mark.slow
def test_a_handle_keeps_its_terms_after_a_server_that_had_overridden_weaker_ones(data) -> None:
    with shared(data, durability="none") as weaker:
        with ServerProcess(data, "--durability", "sync"):
            weaker.close()
            db = shared(data)
        with db:
            assert db.stats()["durability"] == "sync"


@pytest.mark.slow
def test_an_owner_that_only_lingers_with_weaker_terms_is_replaced(data) -> None:
    write_with_redis(data, durability="none", linger=30)
    assert owners(str(data))
    with shared(data) as db:
        assert (db.stats()["durability"], db[b"k"]) == ("sync", b"v")


@pytest.mark.slow
def test_a_cache_accepts_its_own_default_or_a_stronger_durability(tmp_path) -> None:
    with Cache(tmp_path / "a", durability="sync"), Cache(tmp_path / "a") as cache:
        cache["k"] = 1
    refusal = pytest.raises(marram.InvalidArgument, match="open it with durability='none'")
    with Cache(tmp_path / "b", durability="none"), refusal:
        Cache(tmp_path / "b")


@pytest.mark.slow
def test_a_cache_that_only_reads_accepts_any_durability(tmp_path) -> None:
    with Cache(tmp_path, durability="none") as cache, Cache(tmp_path, read_only=True) as reader:
        cache["k"] = 1
        assert reader["k"] == 1


@pytest.mark.slow
def test_close_syncs_although_the_store_stays_open(data) -> None:
    with shared(data, durability="none") as other:
        log = other.store.group_commit.log
        for write in WRITERS:
            before = log.end
            write(data, durability="none")
            assert before < log.end == log.synced, write
        with marram.redis(data, store={"durability": "none"}) as client:
            client.ping()
            for count, write in enumerate(WRITERS, 1):
                write(data, durability="none")
                assert client.info("commandstats")["cmdstat_waitaof"]["calls"] == count, write


@pytest.mark.slow
def test_close_syncs_what_a_killed_owner_has_not(data) -> None:
    with marram.open(data, shared=True, durability="none", linger=2) as db:
        db._sharing.call_owner()
        db.put(b"k", b"v")
        kill(killed := owner_of(data))
    assert owner_of(data) not in (0, killed)


def test_a_url_is_refused_with_options_that_its_server_lacks(tmp_path: Path) -> None:
    refused: list[dict[str, Any]] = [
        {"durability": "sync"},
        {"durability": "interval", "interval_ms": 10},
        {"max_bytes": 1 << 21},
        {"eviction": "none"},
        {"max_value_bytes": 100},
        {"evict_together": True},
        {"backup_to": str(tmp_path / "bucket")},
        {"restore_from": str(tmp_path / "bucket")},
        {"read_only": True},
    ]
    accepted: list[dict[str, Any]] = [
        {},
        {"durability": "none", "engine": "lsm", "memory_limit": "64mb", "backup_to": None},
        {"durability": "interval", "max_bytes": "1mb", "eviction": "lru", "linger": 1},
    ]
    with serving(tmp_path / "server", durability="interval", **EVICTS) as running:
        url = "marram://{}:{}".format(*running.address())
        for write in WRITERS:
            for options in refused:
                with pytest.raises(marram.InvalidArgument, match=[*options][-1]):
                    write(url, **options)
            for options in accepted:
                write(url, **options)
