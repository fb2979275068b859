"""The write path: commit groups, what is committed when, and what happens after a failure."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from marram.compiled import state
from marram.errors import InvalidArgument, OutcomeUnknown, Reentered, StoreFailed, StoreFull
from marram.foundation.coding.batch import Batch, delete_range, put, put_of
from marram.foundation.coding.checksum import crc32
from marram.foundation.env import uninterrupted
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.log.decoder import FrameDecoder, LogDecoder
from marram.storage.log.figures import Figures
from marram.storage.log.format import LOG
from marram.storage.log.tail import Frame, LogScan
from marram.storage.store.commit.group import SHARED_BYTES
from marram.storage.store.commit.wait_queue import Waiter, WaitQueue
from marram.storage.store.write.writer import Writer
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.store.parts import HEADER, PATH, make_writer


class HeldSync:
    """Blocks every sync of an environment until `release` is set; a sync sets `entered`."""

    def __init__(self, env: MemoryEnv) -> None:
        self.entered, self.release = threading.Event(), threading.Event()
        env.on_call = self._hold

    def _hold(self, operation: str, path: str) -> None:
        if operation == "sync_data":
            self.entered.set()
            assert self.release.wait(10)


def write(writer: Writer, key: bytes) -> int:
    return writer.write(put_of(None, 0, key, b"v"))


def frames(env: MemoryEnv, writer: Writer) -> list[Frame]:
    """What is in the log."""
    scan = LogScan(env.open(PATH), HEADER)
    return list(iter(lambda: scan.next(writer.group_commit.log.end), None))  # type: ignore[arg-type]


def logged_keys(env: MemoryEnv) -> list[bytes]:
    """The keys of all batches that a recovery would find, in order."""
    return [change[2] for batch in LogDecoder(env.open(PATH), HEADER) for change in batch.changes]


def test_positions_are_consecutive() -> None:
    writer = make_writer()
    assert [write(writer, b"k") for _ in range(5)] == [1, 2, 3, 4, 5]


def test_a_refused_batch_changes_nothing() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    writer = make_writer(env)  # type: ignore[arg-type]
    write(writer, b"a")
    with pytest.raises(StoreFull):
        writer.write(put_of(None, 0, b"b", bytes(100_000)))
    assert (writer.positions.last, writer.positions.committed_at(b"b")) == (1, 0)
    assert writer.engine.spaces[0].get(b"b") is None
    assert write(writer, b"c") == 2


def test_writes_during_a_sync_share_the_next_group() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    write(writer, b"a")
    thread = threading.Thread(target=writer.group_commit.flush)
    thread.start()
    assert sync.entered.wait(10)
    write(writer, b"b")
    write(writer, b"c")
    assert not writer.group_commit.flush(), "one group at most is written at a time"
    assert writer.positions.committed == 0
    sync.release.set()
    thread.join(10)
    assert writer.positions.committed == 1

    assert writer.group_commit.flush()

    assert writer.positions.committed == 3
    assert [(frame.first_sequence, frame.count) for frame in frames(env, writer)] == [
        (1, 1),
        (2, 2),
    ]


def test_a_key_is_unsettled_until_its_group_is_committed() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    write(writer, b"a")
    assert writer.positions.committed_at(b"a") == 1
    thread = threading.Thread(target=writer.group_commit.flush)
    thread.start()
    assert sync.entered.wait(10)
    assert (writer.positions.committed, writer.positions.committed_at(b"a")) == (0, 1)
    write(writer, b"b")
    assert (writer.positions.committed_at(b"a"), writer.positions.committed_at(b"b")) == (1, 2)
    sync.release.set()
    thread.join(10)

    assert writer.positions.committed == 1
    assert (writer.positions.committed_at(b"a"), writer.positions.committed_at(b"b")) == (0, 2)
    assert writer.positions.committed < writer.positions.last


def test_a_range_change_unsettles_every_key() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    writer.write(Batch(None, [delete_range(0, b"x", None)]))
    assert writer.positions.committed_at(b"some other key") == 1
    thread = threading.Thread(target=writer.group_commit.flush)
    thread.start()
    assert sync.entered.wait(10)
    assert writer.positions.committed_at(b"some other key") == 1
    sync.release.set()
    thread.join(10)
    assert writer.positions.committed_at(b"some other key") == 0


def test_a_batch_that_changes_a_key_twice_is_marked_stepwise() -> None:
    writer = make_writer()
    write(writer, b"a")
    writer.write(Batch(None, [put(0, b"b", b"1"), put(0, b"c", b"1")]))
    assert writer.positions.stepwise == 0
    for number, changes in enumerate(
        [
            [put(0, b"d", b"1"), put(0, b"d", b"2")],
            [put(0, b"e", b"1"), delete_range(0, b"", None)],
        ],
        3,
    ):
        writer.write(Batch(None, changes))
        assert writer.positions.stepwise == number


class Between:
    """No keys of a group. Right after a reader looked, another thread runs."""

    def __init__(self, switch: Callable[[], None]) -> None:
        self._switch = switch

    def has(self, key: bytes) -> bool:
        self._switch()
        return False


@pytest.mark.skipif(state() == "compiled", reason="compiled, no thread comes between two looks")
def test_a_reader_finds_the_group_that_an_interrupted_writer_gives_back() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    write(writer, b"a")
    syncing, go = threading.Event(), threading.Event()

    def interrupt(operation: str, path: str) -> None:
        if operation == "sync_data":
            env.on_call = lambda *_: None
            syncing.set()
            assert go.wait(10)
            raise KeyboardInterrupt

    def wait() -> None:
        with contextlib.suppress(KeyboardInterrupt):
            writer.group_commit.wait(1)

    def switch() -> None:
        following.keys = keys
        go.set()
        thread.join(10)

    env.on_call = interrupt
    thread = threading.Thread(target=wait)
    thread.start()
    assert syncing.wait(10)
    following: Any = writer.positions.open
    keys = following.keys
    following.keys = Between(switch)
    assert writer.positions.committed_at(b"a") == 1
    assert not thread.is_alive()
    assert writer.positions.durable == 0


@pytest.mark.skipif(state() == "compiled", reason="compiled, it is a struct")
def test_the_commit_point_is_one_object_until_a_commit_replaces_it() -> None:
    writer = make_writer()
    before = writer.positions.point
    assert writer.positions.point is before
    writer.group_commit.wait(write(writer, b"a"))
    assert writer.positions.point is writer.positions.point
    assert writer.positions.point != before


def test_after_a_failure_nothing_is_committed_any_more() -> None:
    env = MemoryEnv()
    writer = make_writer(env)

    def fail_elsewhere(operation: str, path: str) -> None:
        if operation == "sync_data":
            writer.group_commit.fail(OSError(5, "elsewhere"))

    env.on_call = fail_elsewhere
    write(writer, b"a")
    assert writer.group_commit.flush()  # its own write went well, but the log is in doubt

    assert writer.positions.committed == 0
    assert writer.positions.committed_at(b"a") == 1
    end = writer.group_commit.log.end
    with pytest.raises(StoreFailed):
        write(writer, b"b")
    assert writer.group_commit.flush()
    assert writer.group_commit.log.end == end
    with pytest.raises(OutcomeUnknown):
        writer.group_commit.wait(1)
    with pytest.raises(StoreFailed):
        writer.group_commit.take_log()


def at_once(writer: Writer, key: bytes) -> bool:
    """Whether a write is committed without anybody waiting for it."""
    position = write(writer, key)
    return writer.positions.committed >= position


def mapped_writer(env: MemoryEnv, sync_within_ns: int = 0) -> Writer:
    writer = make_writer(env, sync_each=False, sync_within_ns=sync_within_ns)
    writer.group_commit.log.is_mapped = True
    writer.group_commit.wait(write(writer, b"first"))  # the log has a window from here on
    return writer


def test_a_batch_written_at_once_is_in_the_log_before_it_is_committed() -> None:
    env = MemoryEnv()
    writer = mapped_writer(env)
    logged = writer.group_commit.log.end
    assert at_once(writer, b"a")
    assert (
        writer.positions.last,
        writer.positions.committed,
        writer.positions.committed_at(b"a"),
    ) == (2, 2, 0)
    assert writer.group_commit.log.end > logged
    assert b"a" in env.contents(PATH)[logged : writer.group_commit.log.end]
    chain = crc32(put_of(None, 0, b"a", b"v").data, crc32(put_of(None, 0, b"first", b"v").data))
    assert writer.positions.point == (0, writer.group_commit.log.end, 2, 1, chain)
    assert writer.positions.durable == 2
    writer.group_commit.sync_each = True
    writer.group_commit.wait(write(writer, b"b"))  # and the numbers go on
    assert writer.positions.committed == 3
    assert logged_keys(env) == [b"first", b"a", b"b"]


@pytest.mark.parametrize("why", ["open", "writing", "taken", "synced", "no window", "bound"])
def test_a_direct_write_never_overtakes_an_earlier_batch(why: str) -> None:
    env = MemoryEnv()
    writer = mapped_writer(env)
    sync = HeldSync(env)
    thread = threading.Thread(target=writer.group_commit.flush)
    if why in ("open", "writing"):
        writer.group_commit.sync_each = True
        write(writer, b"before")
    if why == "writing":
        thread.start()
        assert sync.entered.wait(10)
    writer.group_commit.sync_each = why == "synced"
    if why == "taken":
        writer.group_commit.take_log()
    if why == "no window":
        writer.group_commit.log.close()
    if why == "bound":
        writer.group_commit.set_bound(1)
    before = (writer.positions.last + 1, writer.positions.committed, writer.group_commit.log.end)
    assert not at_once(writer, b"a")
    assert (
        writer.positions.last,
        writer.positions.committed,
        writer.group_commit.log.end,
    ) == before
    if why == "writing":
        sync.release.set()
        thread.join(10)


def test_unsynced_direct_writes_are_no_older_than_the_sync_interval() -> None:
    env = MemoryEnv()
    writer = mapped_writer(env, 100 * 10**6)
    env.advance(100)
    assert at_once(writer, b"a"), "the limit is not past"
    assert writer.group_commit.log.synced < writer.group_commit.log.end
    env.advance(1)
    assert writer.group_commit.must_sync()
    assert not at_once(writer, b"c")
    writer.group_commit.wait(writer.positions.last)
    assert writer.group_commit.log.synced == writer.group_commit.log.end
    assert at_once(writer, b"d"), "the count restarts at that sync"
    env.advance(101)
    writer.group_commit.note_sync(
        env.monotonic_ns() - 50
    )  # another thread's ended, that began before
    assert at_once(writer, b"e")


def test_a_store_that_fails_latches() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("write", "*/logfile.0", nth=3))  # header, first, this
    writer = mapped_writer(env)  # type: ignore[arg-type]
    position = write(writer, b"a")
    assert writer.positions.committed == 1
    with pytest.raises(OutcomeUnknown):
        writer.group_commit.wait(position)
    with pytest.raises(StoreFailed):
        write(writer, b"b")
    assert writer.positions.committed == 1


# -- units -----------------------------------------------------------------------------------------


def test_a_unit_is_applied_as_it_is_written_and_logged_as_one_batch() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    write(writer, b"before")
    writer.begin_unit(100)
    assert write(writer, b"a") == 2
    assert writer.engine.spaces[0].get(b"a") == b"v"
    assert writer.write(Batch(None, [put(0, b"b", b"2"), put(0, b"a", b"3")])) == 2
    assert writer.positions.stepwise == 2, "a lock-free reader retries"
    assert writer.positions.committed_at(b"b") == 2
    assert writer.end_unit() == 2
    assert write(writer, b"after") == 3
    writer.group_commit.wait(3)

    found = list(LogDecoder(env.open(PATH), HEADER))
    assert [batch.sequence for batch in found] == [1, 2, 3]
    assert found[1].changes == [put(0, b"a", b"v"), put(0, b"b", b"2"), put(0, b"a", b"3")]


def test_a_unit_counts_in_the_size_of_its_frame() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    writer.begin_unit(2 * SHARED_BYTES)
    write(writer, b"small")
    writer.write(put_of(None, 0, b"large", bytes(SHARED_BYTES)))
    writer.end_unit()
    writer.group_commit.wait(write(writer, b"after"))
    counts = [
        header.batch_count for header, _ in FrameDecoder(env.open(PATH), LOG, HEADER).frames()
    ]
    assert counts == [1, 1], "no frame grows without end"


def test_a_unit_without_a_write_logs_nothing() -> None:
    writer = make_writer()
    writer.begin_unit(100)
    assert writer.end_unit() == 0
    assert not writer.group_commit.lock.is_mine()
    assert (writer.positions.last, write(writer, b"a")) == (0, 1)


def test_no_other_write_enters_a_unit_and_no_group_takes_half_of_it() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    writer.begin_unit(100)
    write(writer, b"a")
    others = [
        threading.Thread(target=write, args=(writer, b"other")),
        threading.Thread(target=writer.group_commit.flush),
    ]
    for thread in others:
        thread.start()
    assert not writer.group_commit.flush(), "not from within either"
    write(writer, b"b")
    assert (writer.positions.last, writer.positions.committed) == (1, 0)
    writer.end_unit()
    for thread in others:
        thread.join(10)
    writer.group_commit.flush()
    assert logged_keys(env) == [b"a", b"b", b"other"]


def test_a_part_that_finds_no_room_is_refused_alone() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    writer = make_writer(env)  # type: ignore[arg-type]
    writer.begin_unit(100)
    write(writer, b"a")
    with pytest.raises(StoreFull):
        writer.write(put_of(None, 0, b"b", bytes(100_000)))
    write(writer, b"c")
    writer.group_commit.wait(writer.end_unit())
    assert logged_keys(env) == [b"a", b"c"]  # type: ignore[arg-type]


def test_a_unit_that_no_frame_has_room_for_does_not_begin() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    with pytest.raises(InvalidArgument, match="split it into smaller batches"):
        writer.begin_unit(2**32)
    writer.group_commit.wait(write(writer, b"a"))
    assert logged_keys(env) == [b"a"]


def test_a_unit_that_has_no_room_does_not_begin() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    writer = make_writer(env)  # type: ignore[arg-type]
    with pytest.raises(StoreFull):
        writer.begin_unit(100_000)
    assert not writer.group_commit.lock.is_mine()
    assert write(writer, b"a") == 1


# -- interrupts ------------------------------------------------------------------------------------


def interrupt_at(env: MemoryEnv, operation: str, nth: int = 1) -> None:
    """Have Ctrl-C come in the middle of the nth call of that kind, once."""
    calls = 0

    def interrupt(called: str, path: str) -> None:
        nonlocal calls
        calls += called == operation
        if called == operation and calls == nth:
            raise KeyboardInterrupt

    env.on_call = interrupt


@pytest.mark.parametrize("operation", ["write", "sync_data"])
def test_an_interrupted_writer_leaves_its_group_to_the_next(operation: str) -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    interrupt_at(env, operation)
    first, second = write(writer, b"a"), write(writer, b"b")
    with pytest.raises(KeyboardInterrupt):
        writer.group_commit.wait(first)
    assert (writer.positions.committed, writer.positions.committed_at(b"a")) == (0, second)
    third = write(writer, b"c")
    writer.group_commit.wait(second)

    assert writer.positions.committed == third
    assert writer.positions.committed_at(b"a") == 0
    assert logged_keys(env) == [b"a", b"b", b"c"]
    folded = crc32(b"".join(put_of(None, 0, key, b"v").data for key in (b"a", b"b", b"c")))
    assert writer.positions.point == (0, writer.group_commit.log.end, 3, 1, folded)


def test_frames_that_an_interrupted_writer_wrote_are_not_written_again() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    write(writer, b"a")
    writer.positions.epoch = 2  # so that the group has two frames
    write(writer, b"b")
    interrupt_at(env, "write", 2)
    with pytest.raises(KeyboardInterrupt):
        writer.group_commit.wait(1)
    write(writer, b"c")
    writer.group_commit.wait(1)
    assert [(frame.epoch, frame.count) for frame in frames(env, writer)] == [(1, 1), (2, 2)]
    assert logged_keys(env) == [b"a", b"b", b"c"]


def test_the_next_thread_to_take_the_log_writes_what_an_interrupted_writer_left() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    interrupt_at(env, "sync_data")
    write(writer, b"a")
    with pytest.raises(KeyboardInterrupt):
        writer.group_commit.wait(1)
    log = writer.group_commit.take_log()
    assert writer.positions.last_written == writer.positions.committed == 1
    log.write_sync_point(1, 1, 0)
    writer.group_commit.give_log()
    assert logged_keys(env) == [b"a"]


def test_a_waiter_finishes_the_group_of_an_interrupted_writer() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    entered, release = threading.Event(), threading.Event()

    def interrupt(operation: str, path: str) -> None:
        if operation == "sync_data" and not entered.is_set():
            entered.set()
            release.wait()
            raise MemoryError

    def lead(position: int) -> None:
        with pytest.raises(MemoryError):
            writer.group_commit.wait(position)

    env.on_call = interrupt
    leader = threading.Thread(target=lead, args=(write(writer, b"a"),))
    leader.start()
    assert entered.wait(10)
    follower = threading.Thread(target=writer.group_commit.wait, args=(write(writer, b"b"),))
    follower.start()
    while not writer.group_commit.wait_queue.waiters:
        os.sched_yield()
    release.set()
    leader.join(10)
    follower.join(10)
    assert writer.positions.committed == 2
    assert logged_keys(env) == [b"a", b"b"]


# -- within its own calls --------------------------------------------------------------------------


def meddle_at(env: MemoryEnv, operation: str, meddle: Callable[[], object]) -> None:
    """Run it once in the middle of such a call, as a finalizer or a signal handler may."""
    done: list[str] = []

    def on_call(called: str, path: str) -> None:
        if called == operation and not done:
            done.append(called)
            meddle()

    env.on_call = on_call


def assert_reentered(call: Callable[[], object]) -> None:
    with pytest.raises(Reentered):
        call()


def test_a_write_in_the_middle_of_another_is_refused_and_changes_nothing() -> None:
    class Meddling(MemoryEngine):
        def apply(self, batch: Batch, sequence: int) -> None:
            assert_reentered(lambda: write(writer, b"inner"))
            super().apply(batch, sequence)

    env = MemoryEnv()
    writer = make_writer(env)
    meddle_at(env, "allocate", lambda: assert_reentered(lambda: write(writer, b"inner")))
    writer.write(put_of(None, 0, b"large", bytes(100_000)))  # the log grows
    writer.engine = Meddling()
    write(writer, b"a")
    writer.group_commit.wait(2)
    assert logged_keys(env) == [b"large", b"a"]


@pytest.mark.parametrize("operation", ["write", "sync_data"])
def test_a_write_within_the_writing_of_a_group_is_made_and_cannot_wait(operation: str) -> None:
    env = MemoryEnv()
    writer = make_writer(env)

    def meddle() -> None:
        position = write(writer, b"inner")
        assert_reentered(lambda: writer.group_commit.wait(position))
        assert_reentered(writer.group_commit.take_log)
        assert not writer.group_commit.flush()

    meddle_at(env, operation, meddle)
    writer.group_commit.wait(write(writer, b"a"))
    assert (writer.positions.committed, writer.group_commit.failure) == (1, None)
    writer.group_commit.wait(2)
    assert logged_keys(env) == [b"a", b"inner"]


def test_an_uncaught_refusal_ends_the_call_and_not_the_store() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    meddle_at(env, "sync_data", lambda: writer.group_commit.wait(write(writer, b"inner")))
    assert_reentered(lambda: writer.group_commit.wait(write(writer, b"a")))
    writer.group_commit.wait(2)
    assert logged_keys(env) == [b"a", b"inner"]


def test_the_locks_holder_may_write_but_not_wait() -> None:
    writer = make_writer()
    with writer.group_commit.lock:
        position = write(writer, b"a")
        assert_reentered(lambda: writer.group_commit.wait(position))
        assert_reentered(writer.group_commit.take_log)
    writer.group_commit.wait(position)
    with writer.group_commit.lock:
        writer.group_commit.wait(position)  # there is nothing to wait for


@pytest.mark.parametrize("in_main", [True, False])
@pytest.mark.parametrize("is_handed", [True, False], ids=["before", "after"])
def test_a_nested_call_is_served_while_the_outer_call_sleeps(
    in_main: bool, is_handed: bool
) -> None:
    """The outer call's thread is busy with the inner one: handed the log, it would keep it.

    is_handed: that happens before the inner call waits.
    """
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=writer.group_commit.wait, args=(write(writer, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    outer = write(writer, b"outer")
    clock, asked = writer.group_commit.monotonic_ns, []

    def ask() -> int:
        asked.append(1)
        if len(asked) == 2:  # it is about to sleep
            releaser = threading.Thread(target=release_once_asleep)
            releaser.start()
            position = write(writer, b"inner")
            while is_handed and writer.group_commit.wait_queue.waiters:
                os.sched_yield()
            writer.group_commit.wait(position)
            releaser.join(10)
        return clock()

    def release_once_asleep() -> None:
        while len(writer.group_commit.wait_queue.waiters) < 2 - is_handed:
            os.sched_yield()
        sync.release.set()

    writer.group_commit.monotonic_ns = ask
    if in_main:
        writer.group_commit.wait(outer, 60)
    else:
        thread = threading.Thread(target=writer.group_commit.wait, args=(outer, 60))
        thread.start()
        thread.join(20)
    leader.join(10)
    assert (writer.positions.committed, writer.group_commit.wait_queue.waiters) == (3, [])


def test_all_waiters_are_woken_when_the_main_thread_wants_the_log() -> None:
    """Were it handed to a writer, there would always be another one."""
    wait_queue = WaitQueue()
    wait_queue.add(Waiter(0, True))
    thread = threading.Thread(target=lambda: wait_queue.add(Waiter(5, False)))
    thread.start()
    thread.join(10)
    wants_the_log, _ = wait_queue.waiters
    assert wait_queue.wake(4, 4, True, False) is None
    assert wait_queue.waiters == []
    assert wants_the_log.gate.sleep(0), "it was woken"


def test_the_main_thread_gets_the_log_from_busy_writers() -> None:
    """This holds on a simulated disk. On a real one, the caller has to be shielded."""
    writer = make_writer()
    is_over = threading.Event()

    def work() -> None:
        while not is_over.is_set():
            writer.group_commit.wait(write(writer, b"k"))

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(5):
            writer.group_commit.take_log()
            writer.group_commit.give_log()
    finally:
        is_over.set()
        for thread in threads:
            thread.join(10)
    assert writer.positions.committed == writer.positions.last


def test_a_shielded_call_gets_the_log_before_a_busy_writers_next_group() -> None:
    """Its helper thread is handed the log, so the writer cannot take it first."""
    env = MemoryEnv()
    writer = make_writer(env)
    group_commit, sync = writer.group_commit, HeldSync(env)

    def work() -> None:
        for _ in range(100):
            group_commit.wait(write(writer, b"k"))

    def release_once_asleep() -> None:
        while worker.is_alive() and not group_commit.wait_queue.waiters:
            os.sched_yield()
        sync.release.set()

    def committed_with_the_log() -> int:
        group_commit.take_log()
        committed = writer.positions.committed
        group_commit.give_log()
        return committed

    worker, releaser = threading.Thread(target=work), threading.Thread(target=release_once_asleep)
    worker.start()
    releaser.start()
    assert sync.entered.wait(10)
    assert uninterrupted.run(committed_with_the_log) == 1
    worker.join(10)
    releaser.join(10)
    assert writer.positions.committed == 100


def test_the_commit_delay_waits_for_the_writers_of_the_last_group() -> None:
    wait_queue, figures, now_ns = WaitQueue(), Figures(), 5000
    figures.recent_sync_ns = 1000

    def clock() -> int:
        return now_ns

    def turn(thread: int) -> Waiter:
        made = Waiter(thread, True)
        made.thread = thread
        return made

    assert not wait_queue.expects_more(False, clock), "a single writer does not wait"
    wait_queue.add(turn(1))
    wait_queue.add(turn(2))
    wait_queue.note_served(clock)
    wait_queue.wake(3, 3, True, False)

    first = turn(4)
    assert wait_queue.expects_more(False, clock)
    assert not wait_queue.begin_delay(Waiter(4, True), figures, clock), (
        "the main thread may be busy"
    )
    assert wait_queue.begin_delay(first, figures, clock)
    assert first.delay_until_ns == 7000
    first.delay_until_ns = 0
    assert not wait_queue.begin_delay(first, figures, clock), "it waits once"
    wait_queue.add(first)
    assert wait_queue.expects_more(False, clock)
    now_ns = 7000
    assert not wait_queue.begin_delay(turn(5), figures, clock), "it is too late"
    wait_queue.add(turn(5))
    assert not wait_queue.expects_more(False, clock), "all are there"

    now_ns = 50_000
    wait_queue.note_served(clock)
    wait_queue.wake(6, 6, True, False)
    now_ns = 100_000
    wait_queue.add(turn(7))
    wait_queue.note_served(clock)
    wait_queue.wake(8, 8, True, False)
    assert wait_queue.expects_more(False, clock)
    assert not wait_queue.begin_delay(turn(9), figures, clock), "it took long before"


def test_the_commit_delay_is_short_after_a_sync_that_hung() -> None:
    wait_queue, figures, waiter = WaitQueue(), Figures(), Waiter(1, True)
    figures.recent_sync_ns, waiter.thread = 30 * 10**9, 1
    wait_queue.note_served(lambda: 1)
    assert wait_queue.begin_delay(waiter, figures, lambda: 1)
    assert waiter.delay_until_ns == 1 + 20 * 10**6


def test_threads_that_write_again_and_again_share_each_group(monkeypatch) -> None:
    monkeypatch.setattr("marram.storage.store.commit.wait_queue._MAX_DELAY_NS", 10**9)
    env = MemoryEnv()
    writer = make_writer(env)

    def sync(operation: str, path: str) -> None:
        if operation == "sync_data":
            writer.group_commit.figures.recent_sync_ns = (
                10**8
            )  # so they wait long enough on any machine
            time.sleep(0.001)

    env.on_call = sync

    together = threading.Barrier(8)

    def work() -> None:
        together.wait()
        for _ in range(40):
            writer.group_commit.wait(write(writer, b"k"))

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (writer.positions.committed, writer.group_commit.wait_queue.waiters) == (320, [])
    assert writer.positions.group_count < 60, "two by turns would be 80"


# -- wait queue ------------------------------------------------------------------------------------


@pytest.fixture
def interrupts() -> Iterator[None]:
    """SIGINT is Ctrl-C, whatever a test before made of it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("interrupts")
def test_an_interrupted_waiter_does_not_block_the_others() -> None:
    """The main thread and two others sleep; it is interrupted, and they are woken all the same."""
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=writer.group_commit.wait, args=(write(writer, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    position = write(writer, b"b")  # the next group, which one of three will write

    def interrupt_main() -> None:
        followers = [
            threading.Thread(target=writer.group_commit.wait, args=(position,)) for _ in range(2)
        ]
        while len(writer.group_commit.wait_queue.waiters) < 1:
            os.sched_yield()
        for follower in followers:
            follower.start()
        while len(writer.group_commit.wait_queue.waiters) < 3:
            os.sched_yield()
        woken = threading.Event()
        while len(writer.group_commit.wait_queue.waiters) > 2:
            # One that comes just before it falls asleep is seen when it wakes: so, another one.
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
            woken.wait(0.1)
        sync.release.set()
        for thread in (leader, *followers):
            thread.join(10)

    helper = threading.Thread(target=interrupt_main, daemon=True)
    helper.start()
    with pytest.raises(KeyboardInterrupt):
        writer.group_commit.wait(position)
    helper.join(20)
    assert writer.positions.committed == position


def test_a_thread_that_waits_for_replicas_is_not_handed_the_log() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    writer.group_commit.set_bound(0)
    held = write(writer, b"held")
    waiting = threading.Thread(target=writer.group_commit.wait, args=(held,))
    waiting.start()
    while not writer.group_commit.wait_queue.waiters or writer.positions.durable < held:
        os.sched_yield()
    sync = HeldSync(env)
    local = {"locally": True}
    leader = threading.Thread(
        target=writer.group_commit.wait, args=(write(writer, b"a"),), kwargs=local
    )
    leader.start()
    assert sync.entered.wait(10)
    follower = threading.Thread(
        target=writer.group_commit.wait, args=(write(writer, b"b"),), kwargs=local
    )
    follower.start()
    while len(writer.group_commit.wait_queue.waiters) < 2:  # the one for replicas came first
        os.sched_yield()
    sync.release.set()
    leader.join(10)
    follower.join(10)
    assert (
        writer.positions.durable,
        writer.positions.committed,
        len(writer.group_commit.wait_queue.waiters),
    ) == (3, 0, 1)
    writer.group_commit.set_bound(held)
    waiting.join(10)
    assert (writer.positions.committed, writer.group_commit.wait_queue.waiters) == (held, [])


def test_a_waiter_that_times_out_does_not_block_the_others() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=writer.group_commit.wait, args=(write(writer, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    position = write(writer, b"b")
    failed: list[BaseException] = []

    def give_up() -> None:
        try:
            writer.group_commit.wait(position, 0)
        except OutcomeUnknown as error:
            failed.append(error)

    thread = threading.Thread(target=give_up)
    thread.start()
    thread.join(10)
    follower = threading.Thread(target=writer.group_commit.wait, args=(position,))
    follower.start()
    while len(writer.group_commit.wait_queue.waiters) < 1:
        os.sched_yield()
    sync.release.set()
    for thread in (leader, follower):
        thread.join(10)
    assert len(failed) == 1
    assert (writer.positions.committed, writer.group_commit.wait_queue.waiters) == (position, [])


def test_many_threads_share_groups_and_all_return() -> None:
    writer = make_writer()
    done: list[int] = []
    gate = threading.Barrier(8)

    def work(number: int) -> None:
        gate.wait()
        for step in range(200):
            position = write(writer, b"%d" % step)
            writer.group_commit.wait(position)
            assert writer.positions.committed >= position
        done.append(number)

    threads = [threading.Thread(target=work, args=(n,)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sorted(done) == list(range(8))
    assert writer.positions.committed == writer.positions.last == 1600
    assert writer.positions.group_count <= 1600


def test_waiters_learn_of_a_failure_in_another_thread() -> None:
    env = MemoryEnv()
    writer = make_writer(env)
    entered, release = threading.Event(), threading.Event()

    def failing_sync(operation: str, path: str) -> None:
        if operation == "sync_data":
            entered.set()
            release.wait()
            raise OSError(5, "broken")

    env.on_call = failing_sync
    errors: list[BaseException] = []

    def write_and_wait(key: bytes) -> None:
        try:
            writer.group_commit.wait(write(writer, key))
        except OutcomeUnknown as error:
            errors.append(error)

    leader = threading.Thread(target=write_and_wait, args=(b"a",))
    leader.start()
    entered.wait()
    follower = threading.Thread(target=write_and_wait, args=(b"b",))
    follower.start()
    release.set()
    leader.join()
    follower.join()

    assert len(errors) == 2


@pytest.mark.parametrize(
    ("elapsed_us", "bucket"), [(0, 0), (32, 0), (33, 1), (64, 1), (65, 2), (10**9, 17)]
)
def test_sync_times_fall_into_their_bucket(elapsed_us: int, bucket: int) -> None:
    figures = Figures()
    times = iter((5, 5 + elapsed_us * 1000))
    assert make_writer().group_commit.log.sync_counted(figures, lambda: next(times)) == 5
    assert figures.sync_counts[bucket] == figures.syncs == 1
    assert bucket == 17 or elapsed_us <= Figures.BOUNDS_US[bucket]
