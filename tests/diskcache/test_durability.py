"""A change of a Deque or an Index is on disk when it returns, and one of a Cache does not wait."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.diskcache import Cache, Deque, FanoutCache, Index
from marram.shared.handle import SharedDB

DEQUES: dict[str, Callable[[Path], Deque]] = {
    "opened": lambda path: Deque(directory=path),
    "bounded": lambda path: Deque(directory=path, maxlen=1),
    "of a cache": lambda path: Deque.fromcache(Cache(path)),
    "of a FanoutCache": lambda path: FanoutCache(path).deque("jobs"),
    "unpickled": lambda path: pickle.loads(pickle.dumps(Deque(directory=path))),
}
INDEXES: dict[str, Callable[[Path], Index]] = {
    "opened": Index,
    "of a cache": lambda path: Index.fromcache(Cache(path)),
    "of a FanoutCache": lambda path: FanoutCache(path).index("names"),
    "unpickled": lambda path: pickle.loads(pickle.dumps(Index(path))),
}


@pytest.fixture
def synced(monkeypatch: pytest.MonkeyPatch) -> list[marram.Position]:
    """The position of the store at each sync() of a handle."""
    positions, sync = [], SharedDB.sync

    def recorded(db: SharedDB) -> None:
        position = db.position
        sync(db)
        positions.append(position)

    monkeypatch.setattr(SharedDB, "sync", recorded)
    return positions


def check_is_on_disk(holder: Any, synced: list[marram.Position]) -> None:
    assert synced.pop() == holder.cache._rows.handle().db.position
    synced.clear()


@pytest.mark.parametrize("make", DEQUES.values(), ids=DEQUES)
def test_each_change_of_a_deque_is_synced(tmp_path: Path, synced: Any, make: Any) -> None:
    jobs = make(tmp_path)
    for change in (lambda: jobs.append(1), jobs.popleft, lambda: jobs.extend("ab"), jobs.clear):
        change()
        check_is_on_disk(jobs, synced)
    jobs.cache.close()


@pytest.mark.parametrize("make", INDEXES.values(), ids=INDEXES)
def test_each_change_of_an_index_is_synced(tmp_path: Path, synced: Any, make: Any) -> None:
    names = make(tmp_path)
    for change in (lambda: names.update(a=1), lambda: names.cache.incr("a"), names.popitem):
        change()
        check_is_on_disk(names, synced)
    with names.transact():
        names["b"] = 2
        assert not synced
    check_is_on_disk(names, synced)
    assert (names["b"], synced) == (2, [])
    names.cache.close()


def test_a_deque_is_durable_beside_a_cache_that_is_not(tmp_path: Path, synced: Any) -> None:
    with Cache(tmp_path) as first:
        jobs = Deque(directory=tmp_path)
        jobs.append(1)
        check_is_on_disk(jobs, synced)
        first.push(2)
        assert (synced, [*jobs]) == ([], [1, 2])
        jobs.cache.close()


def test_a_given_durability_holds(tmp_path: Path, synced: Any) -> None:
    jobs = Deque("a", tmp_path, durability="interval")
    assert ([*jobs], synced) == (["a"], [])
    jobs.cache.close()


def test_a_failed_sync_keeps_the_committed_item_whole(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(db: SharedDB) -> None:
        raise marram.Locked("the owner is silent")

    jobs = Deque(directory=tmp_path)
    monkeypatch.setattr(SharedDB, "sync", fail)
    with pytest.raises(marram.OutcomeUnknown, match="may not be on disk"):
        jobs.append(bytes(100_000))
    assert [*jobs] == [bytes(100_000)]
    jobs.cache.close()
