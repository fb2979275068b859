"""Driving commit groups: which thread writes, which replies are released; with a real store."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable, Coroutine
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from marram.compiled import state
from marram.errors import OutcomeUnknown
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.server.commit import BRIEF_NS, SHORT_NS, Committer, PendingReplies
from marram.server.listeners.links import EventLoopHooks
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store
from tests.server.serving import GatedEnv
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv


class Listener(PendingReplies):
    """Pending replies that record what happens to them."""

    def __init__(self, waits_for_position: int, events: list[tuple[str, int]]) -> None:
        super().__init__(waits_for_position)
        self._events = events

    def release(self, committed: int) -> None:
        self._events.append(("released", self.waits_for_position))

    def fail(self) -> None:
        self._events.append(("failed", self.waits_for_position))

    def give_up(self, first: int, last: int) -> None:
        self._events.append(("given up", self.waits_for_position))


def on_a_store(
    directory: Path,
    scenario: Callable[[Store, Committer], Coroutine[Any, Any, None]],
    env: Any = None,
    **options: Any,
) -> None:
    """Run a scenario with a store and its committer."""

    async def main() -> None:
        the_env = env or posix_env()
        store = open_store(str(directory / "data"), the_env, Options(**options))
        committer = Committer(store, posix_env(), asyncio.get_running_loop())
        try:
            await asyncio.wait_for(scenario(store, committer), 20)
        finally:
            if isinstance(env, GatedEnv):
                env.open_gate()
            committer.close()
            store.close()

    asyncio.run(main())


def write(store: Store, key: bytes = b"k") -> int:
    return store.write(Batch(None, [put(0, key, b"v")]))


def test_a_reply_is_released_if_a_checkpoint_commits_it_while_others_are_sent(
    tmp_path: Path,
) -> None:
    env = GatedEnv()

    async def scenario(store: Store, committer: Committer) -> None:
        class Overtaken(PendingReplies):
            def release(self, committed: int) -> None:
                store.wait_durable(store.last)  # as a checkpoint's thread may, during a send

        env.close_gate()
        committer.hold(Overtaken(write(store)))
        assert await asyncio.to_thread(env.waiting.acquire, timeout=20)
        second = write(store)
        env.open_gate()
        await committer.wait(second)
        assert store.committed == second

    on_a_store(tmp_path, scenario, env)


@pytest.mark.skipif(state() == "compiled", reason="compiled, no thread runs between the two steps")
def test_a_reply_is_released_if_a_checkpoint_has_made_it_durable_and_is_about_to_commit_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    events: list[tuple[str, int]] = []
    is_durable, may_commit = threading.Event(), threading.Event()
    advance = LogPositions.advance

    def advance_late(positions: LogPositions) -> bool:
        is_durable.set()
        assert may_commit.wait(20)
        return advance(positions)

    async def scenario(store: Store, committer: Committer) -> None:
        lock = store.group_commit.lock

        class YieldingLock:
            """The checkpoint's thread goes on when the loop waits for it."""

            def __enter__(self) -> None:
                may_commit.set()
                lock.acquire()

            def __exit__(self, *error: object) -> None:
                lock.release()

        position = write(store)
        checkpoint = threading.Thread(target=store.wait_durable, args=(position,))
        with monkeypatch.context() as patch:
            patch.setattr(LogPositions, "advance", advance_late)
            checkpoint.start()
            assert is_durable.wait(20)
            patch.setattr(store.group_commit, "lock", YieldingLock())
            committer.hold(Listener(position, events))
            await asyncio.sleep(0)
            may_commit.set()
            checkpoint.join()
        await asyncio.sleep(0)
        assert events == [("released", position)]

    async def within_a_bound(store: Store, committer: Committer) -> None:
        store.group_commit.set_bound(store.last + 1)
        await scenario(store, committer)

    for each in (scenario, within_a_bound):
        is_durable.clear()
        may_commit.clear()
        events.clear()
        on_a_store(tmp_path, each)


def test_a_replica_acks_a_batch_that_a_checkpoint_has_written_first(tmp_path: Path) -> None:
    acked: list[int] = []
    no_clients: Any = None

    async def scenario(store: Store, committer: Committer) -> None:
        committer.audience = SimpleNamespace(
            is_there=True, advanced=lambda: acked.append(store.positions.durable)
        )
        position = write(store)
        store.wait_durable(position)  # as a checkpoint's thread may
        EventLoopHooks(committer, no_clients, asyncio.get_running_loop()).appended()
        await asyncio.sleep(0)
        assert acked == [position]

    on_a_store(tmp_path, scenario)


def test_waiters_are_released_in_order_once_committed(tmp_path: Path) -> None:
    events: list[tuple[str, int]] = []

    async def scenario(store: Store, committer: Committer) -> None:
        for _ in range(3):
            committer.hold(Listener(write(store), events))
        assert not events
        await committer.wait(store.last)
        assert events == [("released", 1), ("released", 2), ("released", 3)]
        assert store.positions.group_count == 1

    on_a_store(tmp_path, scenario)


@pytest.mark.parametrize("durability", ["interval", "none"])
def test_without_a_sync_a_group_is_written_by_the_loop(tmp_path: Path, durability: str) -> None:
    async def scenario(store: Store, committer: Committer) -> None:
        position = write(store)
        committer.wake()
        await asyncio.sleep(0)
        assert store.committed == position

    on_a_store(tmp_path, scenario, durability=durability)


def test_a_group_is_synced_on_the_loop_if_all_clients_wait_for_it_anyway(tmp_path: Path) -> None:
    threads: list[str] = []

    env = MemoryEnv(threads=True)

    def note(operation: str, path: str) -> None:
        if operation == "sync_data":
            threads.append(threading.current_thread().name)

    async def scenario(store: Store, committer: Committer) -> None:
        env.on_call = note

        async def turn(*clients: object) -> str:
            for client in clients:
                committer.note_client(client)
                position = write(store)
            committer.wake()
            await committer.wait(position)
            return threads[-1]

        one, two = object(), object()
        assert "marram-commit" in await turn(one)
        for _ in range(10):
            last = await turn(one)
        assert last == "MainThread"  # a client alone, ...
        for _ in range(10):
            last = await turn(one, two)
        assert last == "MainThread"  # ... or many that all write
        committer.has_answered = True
        assert await turn(one, two) == "MainThread"  # a reader waits for a brief sync, ...
        committer.has_answered, store.group_commit.figures.recent_sync_ns = True, BRIEF_NS
        assert "marram-commit" in await turn(one, two)  # ... but not for a longer one
        for _ in range(10):
            last = await turn(one, two)
        assert last == "MainThread"
        store.group_commit.figures.recent_sync_ns = SHORT_NS
        assert "marram-commit" in await turn(one, two)  # others may come meanwhile

    on_a_store(tmp_path, scenario, env)


def test_what_arrives_during_a_sync_shares_the_next_group(tmp_path: Path) -> None:
    env = GatedEnv()

    async def scenario(store: Store, committer: Committer) -> None:
        env.close_gate()
        first = write(store)
        waits = [asyncio.ensure_future(committer.wait(first))]
        while store.positions.open_bytes:
            await asyncio.sleep(0)
        waits += [asyncio.ensure_future(committer.wait(write(store))) for _ in range(20)]
        await asyncio.sleep(0)
        assert store.committed == 0
        env.open_gate()
        await asyncio.gather(*waits)
        assert store.positions.group_count == 2

    on_a_store(tmp_path, scenario, env)


def test_requests_of_successive_turns_share_a_sync_but_a_lone_client_does_not_wait(
    tmp_path: Path,
) -> None:
    async def scenario(store: Store, committer: Committer) -> None:
        def request(client: int) -> asyncio.Future[None]:
            committer.note_client(client)
            position = write(store)
            committer.wake_after_requests()
            return committer.wait(position)

        await request(1)
        groups, waits = [], []
        for client in 2, 3, 4:
            waits.append(request(client))
            groups.append(store.positions.open)
            assert committer.is_armed
            await asyncio.sleep(0)
        await asyncio.gather(*waits)
        assert groups[0] is groups[1] is groups[2]
        alone = request(4)
        await asyncio.sleep(0)
        assert not committer.is_armed
        await alone

    on_a_store(tmp_path, scenario)


def test_a_commit_by_another_thread_releases_waiters_too(tmp_path: Path) -> None:
    async def scenario(store: Store, committer: Committer) -> None:
        loop = asyncio.get_running_loop()
        for _ in range(50):
            position = write(store)
            elsewhere = loop.run_in_executor(None, store.wait, position)
            await committer.wait(position)
            assert store.committed >= position
            await elsewhere

    on_a_store(tmp_path, scenario)


def test_a_position_committed_between_look_and_hold_is_released(tmp_path: Path) -> None:
    events: list[tuple[str, int]] = []

    async def scenario(store: Store, committer: Committer) -> None:
        position = write(store)
        store.wait(position)  # as another thread would, just before hold()
        committer.hold(Listener(position, events))
        while not events:
            await asyncio.sleep(0)
        assert events == [("released", position)]

    on_a_store(tmp_path, scenario)


def test_checkpoints_beside_writers_block_no_reply_for_ever(tmp_path: Path) -> None:
    async def scenario(store: Store, committer: Committer) -> None:
        done = asyncio.Event()

        async def writer(number: int) -> None:
            while not done.is_set():
                await committer.wait(write(store, b"k%d" % number))

        writers = [asyncio.ensure_future(writer(number)) for number in range(5)]
        for _ in range(5):
            await asyncio.to_thread(store.checkpoint)
        done.set()
        await asyncio.gather(*writers)
        assert store.stats()["checkpoint"]["count"] == 5

    on_a_store(tmp_path, scenario)


@pytest.mark.parametrize("alone", [False, True])
def test_a_failure_reaches_present_and_future_waiters(tmp_path: Path, alone: bool) -> None:
    env = FaultyEnv(posix_env())
    events: list[tuple[str, int]] = []

    async def scenario(store: Store, committer: Committer) -> None:
        for number in range(12):
            committer.note_client(committer if alone else number)
            await committer.wait(write(store))
        env.add(Fault("sync_data", "*logfile*", times=None))
        committed = store.committed
        committer.hold(Listener(committed, events))
        committer.hold(Listener(write(store), events))
        with pytest.raises(OutcomeUnknown):
            await committer.wait(store.last)
        assert events == [("released", committed), ("failed", committed + 1)]
        committer.hold(Listener(store.last, events))
        assert events[-1] == ("failed", committed + 1)
        with pytest.raises(OutcomeUnknown):
            await committer.wait(store.last)
        await committer.wait(committed)
        assert committer.group_commit.failure is not None

    on_a_store(tmp_path, scenario, env)


def test_with_a_commit_bound_groups_are_written_but_waiters_wait_for_the_bound(
    tmp_path: Path,
) -> None:
    events: list[tuple[str, int]] = []
    advanced: list[int] = []

    async def scenario(store: Store, committer: Committer) -> None:
        durable = asyncio.Event()

        def on_advance() -> None:
            advanced.append(store.positions.durable)
            if store.positions.durable == 2:
                durable.set()

        committer.audience = SimpleNamespace(
            is_there=True, send_ahead=lambda: None, advanced=on_advance
        )
        store.group_commit.set_bound(0)
        for _ in range(2):
            committer.hold(Listener(write(store), events))
        await durable.wait()
        assert (store.committed, events) == (0, [])
        store.group_commit.set_bound(1)
        committer.advance()
        assert events == [("released", 1)]
        store.group_commit.set_bound(None)
        committer.advance()
        assert events == [("released", 1), ("released", 2)]
        assert advanced == sorted(advanced)

    on_a_store(tmp_path, scenario)


def test_replies_that_are_given_up_fail_and_the_others_wait_on(tmp_path: Path) -> None:
    events: list[tuple[str, int]] = []

    async def scenario(store: Store, committer: Committer) -> None:
        store.group_commit.set_bound(0)
        for _ in range(3):
            committer.hold(Listener(write(store), events))
        futures = [asyncio.ensure_future(committer.wait(position)) for position in (1, 2)]
        await asyncio.sleep(0)
        committer.give_up(2, 2)
        # A listener of another position than was meant looks for itself whether it is.
        assert events == [("given up", 1), ("given up", 2), ("given up", 3)]
        committer.hold(Listener(3, events))
        with pytest.raises(OutcomeUnknown, match="still replicating"):
            await futures[1]
        store.group_commit.set_bound(None)
        committer.advance()  # all of it may be durable already
        await futures[0]
        await committer.wait(3)
        assert events[-1] == ("released", 3)

    on_a_store(tmp_path, scenario)


def test_the_loop_never_syncs_while_commits_wait_for_other_nodes(tmp_path: Path) -> None:
    threads: list[str] = []
    env = MemoryEnv(threads=True)

    def note(operation: str, path: str) -> None:
        if operation == "sync_data":
            threads.append(threading.current_thread().name)

    async def scenario(store: Store, committer: Committer) -> None:
        store.group_commit.set_bound(0)
        env.on_call = note
        for _ in range(20):  # one client alone, for which the loop would otherwise sync
            position = write(store)
            store.group_commit.set_bound(position)
            await committer.wait(position)
        assert len(threads) >= 20 and all("marram-commit" in name for name in threads)

    on_a_store(tmp_path, scenario, env)
