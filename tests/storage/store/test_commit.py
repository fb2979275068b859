"""store/commit.py: groups, what is settled, and what happens after a failure (C1 .. C9)."""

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
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.log.figures import Figures
from marram.storage.log.format import LOG, LogHeader
from marram.storage.log.reader import FrameReader, LogReader
from marram.storage.log.tail import Frame, LogScan
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import StoreClock
from marram.storage.store.commit import CommitQueue
from marram.storage.store.group import SHARED_BYTES
from marram.storage.store.wait_queue import Turn, WaitQueue
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv

HEADER = LogHeader(bytes(16), 0, 0, 0, 1)
PATH = "/db/logfile.0"


def make_queue(
    env: MemoryEnv | None = None, *, sync_each: bool = True, sync_within_ns: int = 0
) -> CommitQueue:
    env = env or MemoryEnv()
    env.make_dir("/db")
    log = LogWriter.create(env, "/db", HEADER, 0)
    return CommitQueue(
        env, MemoryEngine(), log, 0, 1, StoreClock(env, 0), sync_each=sync_each,
        sync_within_ns=sync_within_ns,
    )  # fmt: skip


class HeldSync:
    """Holds every sync of an environment: `entered` when one is under way, until `release`."""

    def __init__(self, env: MemoryEnv) -> None:
        self.entered, self.release = threading.Event(), threading.Event()
        env.on_call = self._hold

    def _hold(self, operation: str, path: str) -> None:
        if operation == "sync_data":
            self.entered.set()
            assert self.release.wait(10)


def write(queue: CommitQueue, key: bytes) -> int:
    return queue.write(put_of(None, 0, key, b"v"))


def frames(env: MemoryEnv, queue: CommitQueue) -> list[Frame]:
    """What is in the log."""
    scan = LogScan(env.open(PATH), HEADER)
    return list(iter(lambda: scan.next(queue.log.end), None))  # type: ignore[arg-type]


def logged_keys(env: MemoryEnv) -> list[bytes]:
    """The keys of all batches that a recovery would find, in order."""
    return [change[2] for batch in LogReader(env.open(PATH), HEADER) for change in batch.changes]


def test_positions_are_consecutive() -> None:
    queue = make_queue()
    assert [write(queue, b"k") for _ in range(5)] == [1, 2, 3, 4, 5]


def test_what_is_refused_changes_nothing() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    queue = make_queue(env)  # type: ignore[arg-type]
    write(queue, b"a")
    with pytest.raises(StoreFull):
        queue.write(put_of(None, 0, b"b", bytes(100_000)))
    assert (queue.last, queue.committed_at(b"b")) == (1, 0)
    assert queue.engine.spaces[0].get(b"b") is None
    assert write(queue, b"c") == 2


def test_what_arrives_during_a_sync_shares_the_next_group() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    write(queue, b"a")
    writer = threading.Thread(target=queue.flush)
    writer.start()
    assert sync.entered.wait(10)
    write(queue, b"b")
    write(queue, b"c")
    assert not queue.flush(), "one group at most is written at a time"
    assert queue.committed == 0
    sync.release.set()
    writer.join(10)
    assert queue.committed == 1

    assert queue.flush()

    assert queue.committed == 3
    assert [(frame.first_sequence, frame.count) for frame in frames(env, queue)] == [(1, 1), (2, 2)]


def test_a_key_is_unsettled_until_its_group_is_committed() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    write(queue, b"a")
    assert queue.committed_at(b"a") == 1
    writer = threading.Thread(target=queue.flush)
    writer.start()
    assert sync.entered.wait(10)
    assert (queue.committed, queue.committed_at(b"a")) == (0, 1)
    write(queue, b"b")
    assert (queue.committed_at(b"a"), queue.committed_at(b"b")) == (1, 2)
    sync.release.set()
    writer.join(10)

    assert queue.committed == 1
    assert (queue.committed_at(b"a"), queue.committed_at(b"b")) == (0, 2)
    assert queue.committed < queue.last


def test_a_range_change_unsettles_every_key() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    queue.write(Batch(None, [delete_range(0, b"x", None)]))
    assert queue.committed_at(b"some other key") == 1
    writer = threading.Thread(target=queue.flush)
    writer.start()
    assert sync.entered.wait(10)
    assert queue.committed_at(b"some other key") == 1
    sync.release.set()
    writer.join(10)
    assert queue.committed_at(b"some other key") == 0


def test_a_batch_that_changes_a_key_twice_says_so_before_it_is_applied() -> None:
    queue = make_queue()
    write(queue, b"a")
    queue.write(Batch(None, [put(0, b"b", b"1"), put(0, b"c", b"1")]))
    assert queue.stepwise == 0
    for number, changes in enumerate(
        [
            [put(0, b"d", b"1"), put(0, b"d", b"2")],
            [put(0, b"e", b"1"), delete_range(0, b"", None)],
        ],
        3,
    ):
        queue.write(Batch(None, changes))
        assert queue.stepwise == number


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
    queue = make_queue(env)
    write(queue, b"a")
    syncing, go = threading.Event(), threading.Event()

    def interrupt(operation: str, path: str) -> None:
        if operation == "sync_data":
            env.on_call = lambda *_: None
            syncing.set()
            assert go.wait(10)
            raise KeyboardInterrupt

    def wait() -> None:
        with contextlib.suppress(KeyboardInterrupt):
            queue.wait(1)

    def switch() -> None:
        following.keys = keys
        go.set()
        writer.join(10)

    env.on_call = interrupt
    writer = threading.Thread(target=wait)
    writer.start()
    assert syncing.wait(10)
    following: Any = queue._open
    keys = following.keys
    following.keys = Between(switch)
    assert queue.committed_at(b"a") == 1
    assert not writer.is_alive()
    assert queue.durable == 0


@pytest.mark.skipif(state() == "compiled", reason="compiled, it is a struct")
def test_the_point_is_replaced_in_one_step() -> None:
    queue = make_queue()
    before = queue.point
    assert queue.point is before
    queue.wait(write(queue, b"a"))
    assert queue.point is queue.point
    assert queue.point != before


def test_after_a_failure_nothing_is_committed_any_more() -> None:
    env = MemoryEnv()
    queue = make_queue(env)

    def fail_elsewhere(operation: str, path: str) -> None:
        if operation == "sync_data":
            queue.fail(OSError(5, "elsewhere"))

    env.on_call = fail_elsewhere
    write(queue, b"a")
    assert queue.flush()  # its own write went well, but the log is in doubt

    assert queue.committed == 0
    assert queue.committed_at(b"a") == 1
    end = queue.log.end
    with pytest.raises(StoreFailed):
        write(queue, b"b")
    assert queue.flush()
    assert queue.log.end == end
    with pytest.raises(OutcomeUnknown):
        queue.wait(1)
    with pytest.raises(StoreFailed):
        queue.take_log()


def at_once(queue: CommitQueue, key: bytes) -> bool:
    """Whether a write is committed without anybody waiting for it."""
    position = write(queue, key)
    return queue.committed >= position


def mapped_queue(env: MemoryEnv, sync_within_ns: int = 0) -> CommitQueue:
    queue = make_queue(env, sync_each=False, sync_within_ns=sync_within_ns)
    queue.log.is_mapped = True
    queue.wait(write(queue, b"first"))  # the log has a window from here on
    return queue


def test_a_batch_written_at_once_is_in_the_log_before_it_is_committed() -> None:
    env = MemoryEnv()
    queue = mapped_queue(env)
    logged = queue.log.end
    assert at_once(queue, b"a")
    assert (queue.last, queue.committed, queue.committed_at(b"a")) == (2, 2, 0)
    assert queue.log.end > logged
    assert b"a" in env.contents(PATH)[logged : queue.log.end]
    chain = crc32(put_of(None, 0, b"a", b"v").data, crc32(put_of(None, 0, b"first", b"v").data))
    assert queue.point == (0, queue.log.end, 2, 1, chain)
    assert queue.durable == 2
    queue.sync_each = True
    queue.wait(write(queue, b"b"))  # and the numbers go on
    assert queue.committed == 3
    assert logged_keys(env) == [b"first", b"a", b"b"]


@pytest.mark.parametrize("why", ["open", "writing", "taken", "synced", "no window", "bound"])
def test_no_batch_is_written_at_once_past_another(why: str) -> None:
    env = MemoryEnv()
    queue = mapped_queue(env)
    sync = HeldSync(env)
    writer = threading.Thread(target=queue.flush)
    if why in ("open", "writing"):
        queue.sync_each = True
        write(queue, b"before")
    if why == "writing":
        writer.start()
        assert sync.entered.wait(10)
    queue.sync_each = why == "synced"
    if why == "taken":
        queue.take_log()
    if why == "no window":
        queue.log.close()
    if why == "bound":
        queue.set_bound(1)
    before = (queue.last + 1, queue.committed, queue.log.end)
    assert not at_once(queue, b"a")
    assert (queue.last, queue.committed, queue.log.end) == before
    if why == "writing":
        sync.release.set()
        writer.join(10)


def test_what_is_not_synced_was_written_within_the_limit() -> None:
    env = MemoryEnv()
    queue = mapped_queue(env, 100 * 10**6)
    env.advance(100)
    assert at_once(queue, b"a"), "the limit is not past"
    assert queue.log.synced < queue.log.end
    env.advance(1)
    assert queue.must_sync()
    assert not at_once(queue, b"c")
    queue.wait(queue.last)
    assert queue.log.synced == queue.log.end
    assert at_once(queue, b"d"), "and it counts anew from that sync"
    env.advance(101)
    queue.note_sync(env.monotonic_ns() - 50)  # another thread's ended, that began before
    assert at_once(queue, b"e")


def test_a_store_that_fails_latches() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("write", "*/logfile.0", nth=3))  # header, first, this
    queue = mapped_queue(env)  # type: ignore[arg-type]
    position = write(queue, b"a")
    assert queue.committed == 1
    with pytest.raises(OutcomeUnknown):
        queue.wait(position)
    with pytest.raises(StoreFailed):
        write(queue, b"b")
    assert queue.committed == 1


# -- units -----------------------------------------------------------------------------------------


def test_a_unit_is_applied_as_it_is_written_and_logged_as_one_batch() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    write(queue, b"before")
    queue.begin_unit(100)
    assert write(queue, b"a") == 2
    assert queue.engine.spaces[0].get(b"a") == b"v"
    assert queue.write(Batch(None, [put(0, b"b", b"2"), put(0, b"a", b"3")])) == 2
    assert queue.stepwise == 2, "who reads without the lock reads again"
    assert queue.committed_at(b"b") == 2
    assert queue.end_unit() == 2
    assert write(queue, b"after") == 3
    queue.wait(3)

    found = list(LogReader(env.open(PATH), HEADER))
    assert [batch.sequence for batch in found] == [1, 2, 3]
    assert found[1].changes == [put(0, b"a", b"v"), put(0, b"b", b"2"), put(0, b"a", b"3")]


def test_a_unit_counts_in_the_size_of_its_frame() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    queue.begin_unit(2 * SHARED_BYTES)
    write(queue, b"small")
    queue.write(put_of(None, 0, b"large", bytes(SHARED_BYTES)))
    queue.end_unit()
    queue.wait(write(queue, b"after"))
    counts = [header.batch_count for header, _ in FrameReader(env.open(PATH), LOG, HEADER).frames()]
    assert counts == [1, 1], "no frame grows without end"


def test_a_unit_without_a_write_is_nothing() -> None:
    queue = make_queue()
    queue.begin_unit(100)
    assert queue.end_unit() == 0
    assert not queue.lock.is_mine()
    assert (queue.last, write(queue, b"a")) == (0, 1)


def test_nobody_comes_into_a_unit_and_no_group_takes_half_of_it() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    queue.begin_unit(100)
    write(queue, b"a")
    others = [
        threading.Thread(target=write, args=(queue, b"other")),
        threading.Thread(target=queue.flush),
    ]
    for thread in others:
        thread.start()
    assert not queue.flush(), "not from within either"
    write(queue, b"b")
    assert (queue.last, queue.committed) == (1, 0)
    queue.end_unit()
    for thread in others:
        thread.join(10)
    queue.flush()
    assert logged_keys(env) == [b"a", b"b", b"other"]


def test_a_part_that_finds_no_room_is_refused_alone() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    queue = make_queue(env)  # type: ignore[arg-type]
    queue.begin_unit(100)
    write(queue, b"a")
    with pytest.raises(StoreFull):
        queue.write(put_of(None, 0, b"b", bytes(100_000)))
    write(queue, b"c")
    queue.wait(queue.end_unit())
    assert logged_keys(env) == [b"a", b"c"]  # type: ignore[arg-type]


def test_a_unit_that_no_frame_has_room_for_does_not_begin() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    with pytest.raises(InvalidArgument, match="write it in several"):
        queue.begin_unit(2**32)
    queue.wait(write(queue, b"a"))
    assert logged_keys(env) == [b"a"]


def test_a_unit_that_has_no_room_does_not_begin() -> None:
    env = FaultyEnv(MemoryEnv(), Fault("allocate", "*/logfile.0", error=28, nth=2, times=None))
    queue = make_queue(env)  # type: ignore[arg-type]
    with pytest.raises(StoreFull):
        queue.begin_unit(100_000)
    assert not queue.lock.is_mine()
    assert write(queue, b"a") == 1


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
    queue = make_queue(env)
    interrupt_at(env, operation)
    first, second = write(queue, b"a"), write(queue, b"b")
    with pytest.raises(KeyboardInterrupt):
        queue.wait(first)
    assert (queue.committed, queue.committed_at(b"a")) == (0, second)
    third = write(queue, b"c")
    queue.wait(second)

    assert queue.committed == third
    assert queue.committed_at(b"a") == 0
    assert logged_keys(env) == [b"a", b"b", b"c"]
    folded = crc32(b"".join(put_of(None, 0, key, b"v").data for key in (b"a", b"b", b"c")))
    assert queue.point == (0, queue.log.end, 3, 1, folded)


def test_frames_that_an_interrupted_writer_wrote_are_not_written_again() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    write(queue, b"a")
    queue.epoch = 2  # so that the group has two frames
    write(queue, b"b")
    interrupt_at(env, "write", 2)
    with pytest.raises(KeyboardInterrupt):
        queue.wait(1)
    write(queue, b"c")
    queue.wait(1)
    assert [(frame.epoch, frame.count) for frame in frames(env, queue)] == [(1, 1), (2, 2)]
    assert logged_keys(env) == [b"a", b"b", b"c"]


def test_who_takes_the_log_first_writes_what_an_interrupted_writer_left() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    interrupt_at(env, "sync_data")
    write(queue, b"a")
    with pytest.raises(KeyboardInterrupt):
        queue.wait(1)
    log = queue.take_log()
    assert queue.last_written == queue.committed == 1
    log.mark(1, 1, 0)
    queue.give_log()
    assert logged_keys(env) == [b"a"]


def test_who_waits_while_the_writer_is_interrupted_writes_the_rest() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    entered, release = threading.Event(), threading.Event()

    def interrupt(operation: str, path: str) -> None:
        if operation == "sync_data" and not entered.is_set():
            entered.set()
            release.wait()
            raise MemoryError

    def lead(position: int) -> None:
        with pytest.raises(MemoryError):
            queue.wait(position)

    env.on_call = interrupt
    leader = threading.Thread(target=lead, args=(write(queue, b"a"),))
    leader.start()
    assert entered.wait(10)
    follower = threading.Thread(target=queue.wait, args=(write(queue, b"b"),))
    follower.start()
    while not queue.wait_queue.turns:
        os.sched_yield()
    release.set()
    leader.join(10)
    follower.join(10)
    assert queue.committed == 2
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
            assert_reentered(lambda: write(queue, b"inner"))
            super().apply(batch, sequence)

    env = MemoryEnv()
    queue = make_queue(env)
    meddle_at(env, "allocate", lambda: assert_reentered(lambda: write(queue, b"inner")))
    queue.write(put_of(None, 0, b"large", bytes(100_000)))  # the log grows
    queue.engine = Meddling()
    write(queue, b"a")
    queue.wait(2)
    assert logged_keys(env) == [b"large", b"a"]


@pytest.mark.parametrize("operation", ["write", "sync_data"])
def test_a_write_within_the_writing_of_a_group_is_made_and_cannot_wait(operation: str) -> None:
    env = MemoryEnv()
    queue = make_queue(env)

    def meddle() -> None:
        position = write(queue, b"inner")
        assert_reentered(lambda: queue.wait(position))
        assert_reentered(queue.take_log)
        assert not queue.flush()

    meddle_at(env, operation, meddle)
    queue.wait(write(queue, b"a"))
    assert (queue.committed, queue.failure) == (1, None)
    queue.wait(2)
    assert logged_keys(env) == [b"a", b"inner"]


def test_a_refusal_that_nobody_catches_ends_the_call_and_not_the_store() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    meddle_at(env, "sync_data", lambda: queue.wait(write(queue, b"inner")))
    assert_reentered(lambda: queue.wait(write(queue, b"a")))
    queue.wait(2)
    assert logged_keys(env) == [b"a", b"inner"]


def test_who_holds_the_lock_may_write_and_not_wait() -> None:
    queue = make_queue()
    with queue.lock:
        position = write(queue, b"a")
        assert_reentered(lambda: queue.wait(position))
        assert_reentered(queue.take_log)
    queue.wait(position)
    with queue.lock:
        queue.wait(position)  # there is nothing to wait for


@pytest.mark.parametrize("in_main", [True, False])
@pytest.mark.parametrize("is_handed", [True, False], ids=["before", "after"])
def test_a_call_within_one_that_sleeps_is_served(in_main: bool, is_handed: bool) -> None:
    """The outer call's thread is busy with the inner one: handed the log, it would keep it.

    is_handed: that happens before the inner call waits.
    """
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=queue.wait, args=(write(queue, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    outer = write(queue, b"outer")
    clock, asked = queue.monotonic_ns, []

    def ask() -> int:
        asked.append(1)
        if len(asked) == 2:  # it is about to sleep
            releaser = threading.Thread(target=release_once_asleep)
            releaser.start()
            position = write(queue, b"inner")
            while is_handed and queue.wait_queue.turns:
                os.sched_yield()
            queue.wait(position)
            releaser.join(10)
        return clock()

    def release_once_asleep() -> None:
        while len(queue.wait_queue.turns) < 2 - is_handed:
            os.sched_yield()
        sync.release.set()

    queue.monotonic_ns = ask
    if in_main:
        queue.wait(outer, 60)
    else:
        thread = threading.Thread(target=queue.wait, args=(outer, 60))
        thread.start()
        thread.join(20)
    leader.join(10)
    assert (queue.committed, queue.wait_queue.turns) == (3, [])


def test_all_look_where_the_main_thread_wants_the_log() -> None:
    """Were it handed to a writer, there would always be another one."""
    wait_queue = WaitQueue()
    wait_queue.add(Turn(0, True))
    writer = threading.Thread(target=lambda: wait_queue.add(Turn(5, False)))
    writer.start()
    writer.join(10)
    wants_the_log, _ = wait_queue.turns
    assert wait_queue.wake(4, 4, True, False) is None
    assert wait_queue.turns == []
    assert wants_the_log.sleep(0), "it was woken"


def test_the_main_thread_gets_the_log_from_busy_writers() -> None:
    queue = make_queue()
    is_over = threading.Event()

    def work() -> None:
        while not is_over.is_set():
            queue.wait(write(queue, b"k"))

    threads = [threading.Thread(target=work) for _ in range(6)]
    for thread in threads:
        thread.start()
    try:
        for _ in range(5):
            queue.take_log()
            queue.give_log()
    finally:
        is_over.set()
        for thread in threads:
            thread.join(10)
    assert queue.committed == queue.last


def test_who_could_write_a_group_waits_for_those_who_shared_the_last() -> None:
    wait_queue, figures, now_ns = WaitQueue(), Figures(), 5000
    figures.recent_sync_ns = 1000

    def clock() -> int:
        return now_ns

    def turn(thread: int) -> Turn:
        made = Turn(thread, True)
        made.thread = thread
        return made

    assert not wait_queue.lacks_some(False, clock), "a lone one waits for nobody"
    wait_queue.add(turn(1))
    wait_queue.add(turn(2))
    wait_queue.note_served(clock)
    wait_queue.wake(3, 3, True, False)

    first = turn(4)
    assert wait_queue.lacks_some(False, clock)
    assert not wait_queue.is_to_wait(Turn(4, True), figures, clock), "the main thread may be busy"
    assert wait_queue.is_to_wait(first, figures, clock)
    assert first.deadline_ns == 7000
    first.deadline_ns = 0
    assert not wait_queue.is_to_wait(first, figures, clock), "it waits once"
    wait_queue.add(first)
    assert wait_queue.lacks_some(False, clock)
    now_ns = 7000
    assert not wait_queue.is_to_wait(turn(5), figures, clock), "it is too late"
    wait_queue.add(turn(5))
    assert not wait_queue.lacks_some(False, clock), "all are there"

    now_ns = 50_000
    wait_queue.note_served(clock)
    wait_queue.wake(6, 6, True, False)
    now_ns = 100_000
    wait_queue.add(turn(7))
    wait_queue.note_served(clock)
    wait_queue.wake(8, 8, True, False)
    assert wait_queue.lacks_some(False, clock)
    assert not wait_queue.is_to_wait(turn(9), figures, clock), "it took long before"


def test_threads_that_write_again_and_again_share_each_group() -> None:
    env = MemoryEnv()
    queue = make_queue(env)

    def sync(operation: str, path: str) -> None:
        if operation == "sync_data":
            queue.figures.recent_sync_ns = 10**8  # so they wait long enough on any machine
            time.sleep(0.001)

    env.on_call = sync

    def work() -> None:
        for _ in range(40):
            queue.wait(write(queue, b"k"))

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (queue.committed, queue.wait_queue.turns) == (320, [])
    assert queue.groups < 60, "two by turns would be 80"


# -- who waits -------------------------------------------------------------------------------------


@pytest.fixture
def interrupts() -> Iterator[None]:
    """SIGINT is Ctrl-C, whatever a test before made of it."""
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    yield
    signal.signal(signal.SIGINT, before)


@pytest.mark.usefixtures("interrupts")
def test_an_interrupted_sleeper_is_waited_for_by_nobody() -> None:
    """The main thread and two others sleep; it is interrupted, and they are woken all the same."""
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=queue.wait, args=(write(queue, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    position = write(queue, b"b")  # the next group, which one of three will write

    def interrupt_main() -> None:
        followers = [threading.Thread(target=queue.wait, args=(position,)) for _ in range(2)]
        while len(queue.wait_queue.turns) < 1:
            os.sched_yield()
        for follower in followers:
            follower.start()
        while len(queue.wait_queue.turns) < 3:
            os.sched_yield()
        woken = threading.Event()
        while len(queue.wait_queue.turns) > 2:
            # One that comes just before it falls asleep is seen when it wakes: so, another one.
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGINT)
            woken.wait(0.1)
        sync.release.set()
        for thread in (leader, *followers):
            thread.join(10)

    helper = threading.Thread(target=interrupt_main, daemon=True)
    helper.start()
    with pytest.raises(KeyboardInterrupt):
        queue.wait(position)
    helper.join(20)
    assert queue.committed == position


def test_who_waits_for_replicas_is_not_handed_the_log() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    queue.set_bound(0)
    held = write(queue, b"held")
    waiting = threading.Thread(target=queue.wait, args=(held,))
    waiting.start()
    while not queue.wait_queue.turns or queue.durable < held:
        os.sched_yield()
    sync = HeldSync(env)
    local = {"locally": True}
    leader = threading.Thread(target=queue.wait, args=(write(queue, b"a"),), kwargs=local)
    leader.start()
    assert sync.entered.wait(10)
    follower = threading.Thread(target=queue.wait, args=(write(queue, b"b"),), kwargs=local)
    follower.start()
    while len(queue.wait_queue.turns) < 2:  # the one for replicas came first
        os.sched_yield()
    sync.release.set()
    leader.join(10)
    follower.join(10)
    assert (queue.durable, queue.committed, len(queue.wait_queue.turns)) == (3, 0, 1)
    queue.set_bound(held)
    waiting.join(10)
    assert (queue.committed, queue.wait_queue.turns) == (held, [])


def test_who_gives_up_is_waited_for_by_nobody() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
    sync = HeldSync(env)
    leader = threading.Thread(target=queue.wait, args=(write(queue, b"a"),))
    leader.start()
    assert sync.entered.wait(10)
    position = write(queue, b"b")
    failed: list[BaseException] = []

    def give_up() -> None:
        try:
            queue.wait(position, 0)
        except OutcomeUnknown as error:
            failed.append(error)

    thread = threading.Thread(target=give_up)
    thread.start()
    thread.join(10)
    follower = threading.Thread(target=queue.wait, args=(position,))
    follower.start()
    while len(queue.wait_queue.turns) < 1:
        os.sched_yield()
    sync.release.set()
    for thread in (leader, follower):
        thread.join(10)
    assert len(failed) == 1
    assert (queue.committed, queue.wait_queue.turns) == (position, [])


def test_many_threads_share_groups_and_all_return() -> None:
    queue = make_queue()
    done: list[int] = []
    gate = threading.Barrier(8)

    def work(number: int) -> None:
        gate.wait()
        for step in range(200):
            position = write(queue, b"%d" % step)
            queue.wait(position)
            assert queue.committed >= position
        done.append(number)

    threads = [threading.Thread(target=work, args=(n,)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()

    assert sorted(done) == list(range(8))
    assert queue.committed == queue.last == 1600
    assert queue.groups <= 1600


def test_waiters_learn_of_a_failure_in_another_thread() -> None:
    env = MemoryEnv()
    queue = make_queue(env)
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
            queue.wait(write(queue, key))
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
    assert make_queue().log.sync_counted(figures, lambda: next(times)) == 5
    assert figures.sync_counts[bucket] == figures.syncs == 1
    assert bucket == 17 or elapsed_us <= Figures.BOUNDS_US[bucket]
