"""A cache whose store is at a background owner: what it sends there, and that nothing is lost."""

from __future__ import annotations

import random
import re
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import diskcache
import pytest

import marram
from marram.api.client.calls import Call
from marram.diskcache import Cache, Timeout
from tests.api.client.faces import visit
from tests.depth import SEED, deep
from tests.diskcache.conftest import Clock
from tests.diskcache.test_cache import outcome, some_call
from tests.diskcache.test_concurrency import transaction_elsewhere

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("owned")
    Cache(directory, durability="none", disk_min_file_size=64, cull_limit=100).close()
    options = {"engine": "lsm", "durability": "none", "memory_limit": 64 << 20}
    store = directory / "marram.store"
    with marram.open(store, shared=True, linger=0, **options), visit(store):
        yield directory


@pytest.fixture
def cache(directory: Path) -> Iterator[Cache]:
    with Cache(directory, timeout=0.01, durability="none") as cache:
        cache.clear()
        yield cache


@pytest.fixture
def rival(directory: Path) -> Iterator[Cache]:
    """It has connections and a client-side cache of its own, as another process does."""
    with Cache(directory, durability="none") as rival:
        yield rival


def say(cache: Cache, *words: bytes) -> Any:
    return cache._rows.handle().db._send(Call([words], lambda replies: replies[0]))


def sent(cache: Cache, work: Callable[[], object]) -> dict[str, int]:
    """The commands that the owner runs during work()."""

    def calls() -> Counter[str]:
        text = say(cache, b"INFO", b"commandstats").data.decode()
        return Counter({name: int(n) for name, n in re.findall(r"_(\S+):calls=(\d+)", text)})

    before = calls()
    work()
    return dict(calls() - before - Counter(["info"]))


def test_random_calls_give_what_diskcache_gives(cache: Cache, tmp_path: Path, clock: Clock) -> None:
    pick = random.Random(SEED)
    with diskcache.Cache(tmp_path, disk_min_file_size=64, cull_limit=100) as theirs:
        for _ in range(max(30, deep(150))):
            calls = [call for _ in range(5) if (call := some_call(pick))[0] != "stats"]
            wanted = [outcome(theirs, *call) for call in calls]

            def run(calls: Any = calls) -> list[str]:
                return [outcome(cache, *call) for call in calls]

            assert pick.choice([run, cache.transact()(run)])() == wanted, calls
            clock.now_s += pick.choice([0, 0.5])
        assert (repr(list(cache)), cache.check()) == (repr(list(theirs)), [])


def test_a_set_is_one_message(cache: Cache, clock: Clock) -> None:
    cache.set("first", 1)
    assert sent(cache, lambda: cache.set("new", 1)) == {"commitif": 1}
    assert sent(cache, lambda: cache.set("new", 2)) == {"commitif": 1}


@pytest.mark.parametrize("extras", [{}, {"expire": 60, "tag": "t"}])
def test_an_incr_is_one_message_whatever_rivals_add(
    cache: Cache, rival: Cache, clock: Clock, extras: dict[str, Any]
) -> None:
    cache.set("n", 0, **extras)
    assert (cache.incr("n"), rival.incr("n", 1000)) == (1, 1001)
    assert sent(cache, lambda: cache.decr("n", 2000)) == {"incrat": 1}
    expires_s = clock.now_s + 60 if extras else None
    assert rival.get("n", expire_time=True, tag=True) == (-999, expires_s, extras.get("tag"))
    assert cache.check() == []


def test_an_incr_sees_what_a_rival_has_made_of_its_item(
    cache: Cache, rival: Cache, clock: Clock
) -> None:
    def expires() -> None:
        rival.set("n", 7, expire=1)
        clock.now_s += 2

    for change, total in [
        (lambda: rival.delete("n"), 1),
        (lambda: rival.set("n", 0.5), 1.5),
        (lambda: rival.set("n", 2**63 - 1), 2**63),
        (lambda: rival.set("n", 5, tag="t"), 6),
        (expires, 1),
    ]:
        cache.set("n", 0)
        cache.incr("n")
        change()
        assert (cache.incr("n"), rival["n"]) == (total, total)
    rival.set("n", b"\x84\x08" + bytes(8))  # it ends as an integer's row does
    with pytest.raises(TypeError):
        cache.incr("n")
    assert cache.check() == []


def test_a_transaction_is_two_messages_although_a_rival_changes_what_it_reads(
    cache: Cache, rival: Cache, clock: Clock
) -> None:
    @cache.transact()
    def double() -> None:
        cache["n"] *= 2

    cache["n"] = 1
    double()
    double()
    rival["n"] = 21
    assert sent(cache, double) == {"snapshot|lock": 1, "commitif": 1, "snapshot|close": 1}
    assert rival["n"] == 42


def test_a_short_scan_is_one_message(cache: Cache) -> None:
    cache["k"] = 1
    assert sent(cache, lambda: list(cache.iterkeys())) == {"scanrange": 1}


def test_a_push_after_a_push_needs_no_scan(cache: Cache, clock: Clock) -> None:
    cache.push("a")
    assert "scanrange" not in sent(cache, lambda: cache.push("b"))


def test_writers_time_out_during_a_transaction(cache: Cache, rival: Cache) -> None:
    cache["n"] = 0
    with transaction_elsewhere(rival):
        for write in (lambda: cache.incr("n"), lambda: cache.set("n", 5), cache.clear):
            with pytest.raises(Timeout):
                write()
    assert (cache.incr("n"), cache["k"]) == (1, "new")


def test_a_transaction_that_has_lost_its_lock_writes_nothing(cache: Cache, rival: Cache) -> None:
    def lose() -> None:
        with cache.transact():
            cache["lost"] = 1
            clients = say(rival, b"CLIENT", b"LIST").data
            say(rival, b"CLIENT", b"KILL", b"ID", re.findall(rb"id=(\d+).*\|lock", clients)[0])
            rival["k"] = 1

    with pytest.raises((marram.Conflict, marram.OutcomeUnknown)):
        lose()
    assert list(cache) == ["k"]


def test_rivals_lose_no_update(directory: Path, cache: Cache) -> None:
    def work(_: int) -> None:
        with Cache(directory, durability="none") as own:
            for _ in range(25):
                own.incr("n")
                own.incr("float", 0.5)
                with own.transact():
                    own["n"] = own.get("n") + 1

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(4)))
    assert (cache["n"], cache["float"], cache.check()) == (200, 50, [])
