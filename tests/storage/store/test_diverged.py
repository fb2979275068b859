"""storage/store/replica/diverged.py: what a deposed primary has alone is kept in a file."""

from __future__ import annotations

from contextlib import closing

import pytest

from marram.errors import Corruption, StoreFull
from marram.foundation.coding.batch import put_of
from marram.foundation.env import layout
from marram.storage.log.decoder import LogDecoder, read_header
from marram.storage.store.replica.diverged import save_diverged
from marram.storage.store.store import Store
from marram.storage.tools.verify import verify_directory
from tests.simulated.disk import MemoryEnv
from tests.storage.store.replicas import (
    DIRECTORY,
    batches_of,
    install,
    open_store,
    put,
    read_all,
    state_of,
)


def read_aside(env: MemoryEnv, path: str) -> list[tuple[int, int, bytes]]:
    """Its batches as (sequence, epoch, key of the only change)."""
    file = env.open(path)
    header = read_header(file)
    assert header is not None
    decoder = LogDecoder(file, header, promised=file.size())
    return [(b.sequence, b.epoch, b.changes[0][2]) for b in decoder]


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_the_batches_after_a_position_are_written_to_a_log_of_their_own(
    engine: str, caplog: pytest.LogCaptureFixture
) -> None:
    env = MemoryEnv()
    store = open_store(env, engine, replica_log_bytes=1 << 30)
    put(store, b"both", b"also")
    store.raise_epoch(4)
    put(store, b"mine")
    store.checkpoint()
    store.write(put_of(None, 0, b"mine too", b"v"))  # not durable yet
    before = state_of(store)
    path = save_diverged(store, 2)

    assert path == f"{DIRECTORY}/diverged-4-3-4.log"
    assert path in caplog.text
    assert "batches 3 to 4" in caplog.text
    assert read_aside(env.crash_clone(0.0, 0), path) == [(3, 4, b"mine"), (4, 4, b"mine too")]
    assert state_of(store) == before
    assert save_diverged(store, 2) == path, "again, as after a crash"
    assert save_diverged(store, 4) is None
    install_from_another(store)
    store.close()
    store = open_store(env, engine)
    assert len(read_aside(env, path)) == 2, "no store takes it away"
    store.close()
    assert verify_directory(env, DIRECTORY).ok
    env.mutate(path, 150, b"\xff")
    assert any(path in problem for problem in verify_directory(env, DIRECTORY).problems)


def install_from_another(store) -> None:  # type: ignore[no-untyped-def]
    """As the replica does next: the primary's state takes the place of this one."""
    source = open_store(MemoryEnv(), directory="/data/source")
    source.store_id = store.store_id
    put(source, b"both", b"also", b"theirs")
    install(source, store)
    assert set(state_of(store)) == {(0, b"both"), (0, b"also"), (0, b"theirs")}


def test_batches_that_the_log_no_longer_has_are_reported_as_left_out(
    caplog: pytest.LogCaptureFixture,
) -> None:
    env = MemoryEnv()
    store = open_store(env)
    put(store, b"a", b"b")
    store.checkpoint()
    put(store, b"c")
    path = save_diverged(store, 0)
    assert path == layout.diverged_path(DIRECTORY, 1, 3, 3)
    assert read_aside(env, path) == [(3, 1, b"c")]
    assert "those up to 2 are not in the log" in caplog.text
    store.checkpoint()
    caplog.clear()
    assert save_diverged(store, 0) is None, "nothing is left of them"
    assert "batches 1 to 3" in caplog.text
    assert "not in the log any more" in caplog.text


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_all_rows_are_saved_if_the_log_lacks_batches_that_may_be_acknowledged(engine: str) -> None:
    env = MemoryEnv()
    store = open_store(env, engine)
    put(store, b"a", b"b")
    assert save_diverged(store, 1, may_be_acked=True) == layout.diverged_path(DIRECTORY, 1, 2, 2)
    store.checkpoint()
    put(store, b"c")
    path = save_diverged(store, 1, may_be_acked=True)
    assert path == layout.diverged_path(DIRECTORY, 1, 0, 3)
    with closing(env.crash_clone(0.0, 1).open(path)) as file:
        saved = [each[2] for it in LogDecoder(file, read_header(file)) for each in it.changes]
    assert saved == [b"a", b"b", b"c"]


def test_a_store_that_cannot_save_its_rows_says_so_and_leaves_no_part_of_them() -> None:
    env = MemoryEnv()
    store = open_store(env)
    put(store, *(b"%d" % number for number in range(80)), value=env.random_bytes(100_000))
    store.checkpoint()
    env.capacity = env.used_bytes() + 500_000
    with pytest.raises(StoreFull, match="no disk space to save them"):
        save_diverged(store, 0, may_be_acked=True)
    assert not any(map(layout.is_diverged, env.list_dir(DIRECTORY)))


def test_diverged_batches_are_checked_while_they_are_copied() -> None:
    env = MemoryEnv()
    store = open_store(env)
    put(store, b"a", b"b", b"c")
    last = list(batches_of(read_all(store, 2)))
    data = env.contents(f"{DIRECTORY}/logfile.0")
    env.mutate(f"{DIRECTORY}/logfile.0", data.index(last[0][2]), b"\xff")
    with pytest.raises(Corruption):
        save_diverged(store, 0)


def filled_by_kept_logs(env: MemoryEnv, engine: str) -> Store:
    store = open_store(env, engine, replica_log_bytes=1 << 30)
    put(store, *[b"old"] * 80, value=bytes(100_000))
    store.checkpoint()
    put(store, b"mine")
    env.capacity = env.used_bytes() + 500_000
    return store


def test_kept_logs_give_way_to_the_diverged_batches_after_the_checkpoint() -> None:
    env = MemoryEnv()
    path = save_diverged(filled_by_kept_logs(env, "memory"), 0)
    assert path and read_aside(env, path) == [(81, 1, b"mine")]
    assert sum(map(layout.is_diverged, env.list_dir(DIRECTORY))) == 1


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_kept_logs_give_way_to_a_full_copy(engine: str) -> None:
    env = MemoryEnv()
    store = filled_by_kept_logs(env, engine)
    elsewhere = env.crash_clone(1.0, 1)
    elsewhere.capacity = 0
    source = open_store(elsewhere, engine)
    put(source, *(b"%d" % number for number in range(50)), value=bytes(100_000))
    with pytest.raises(StoreFull):
        install(source, store)
    install(source, store)
    assert state_of(store) == state_of(source)
