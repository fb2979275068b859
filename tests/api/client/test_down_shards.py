"""A call needs only the shard of its keys."""

from __future__ import annotations

import asyncio
import re
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

import marram
from marram.api.client import readers
from marram.api.client.leader import Search
from marram.api.client.router import Router
from marram.api.client.thread_transport import ThreadTransport
from marram.api.client.url import Target
from marram.cli.cluster.status import ask
from marram.foundation.coding.slots import SLOTS
from marram.foundation.env import posix_env
from tests.api.client.faces import Blocking, LoopThread, awaited, url_of
from tests.api.client.spread import await_groups, await_rest, group, take, two_groups
from tests.api.client.test_shards import connected
from tests.beside import beside
from tests.system.e2e.cluster import until

HERE, THERE = b"{a}", b"{b}"  # in the first shard, and in the second


@pytest.fixture
def shards(tmp_path):
    with two_groups(tmp_path) as both:
        yield both


def test_transactions_snapshots_and_tagged_scans_pass_over_a_shard_that_is_down(shards):
    with ExitStack() as stack:
        loop, url = LoopThread(), url_of(shards[0])
        stack.callback(loop.stop)
        on_loop = Blocking(loop, loop.run(awaited(marram.connect_async(url, timeout=2))))
        stack.callback(on_loop.close)
        handles = on_loop, stack.enter_context(marram.connect(url, timeout=2))
        shards[1].stop()
        for db in handles:
            with db.transaction() as t:
                t.put(HERE, b"1")
            with db.snapshot() as snapshot:
                db.put(HERE, b"2")
                with pytest.raises(marram.ConnectionLost, match="was down"):
                    snapshot.get(THERE)
                assert snapshot.get(HERE) == b"1"
            assert (list(db.scan(HERE)), db.count(HERE)) == ([(HERE, b"2")], 1)
        with pytest.raises(marram.ConnectionLost):
            db.run(lambda t: t.put(THERE, b"1"))


def test_a_transaction_tries_a_shard_that_snapshots_pass_over_and_a_scan_keeps_its_connections(
    shards,
):
    def accepted():
        return sum(each.call(lambda server: server.clients.accepted) for each in shards)

    with marram.connect(url_of(shards[0])) as db:
        db.put_many({tag + b"%d" % number: b"" for tag in (HERE, THERE) for number in range(9)})
        before = accepted()
        for _ in range(5):
            assert len(list(db.scan(limit=2))) == 2
        assert accepted() == before

        route = db._shard_of(THERE)
        route.down_until_ns = route.next_ask_ns = posix_env().monotonic_ns() + 10**12
        with db.transaction() as t:
            assert t.get(THERE) is None
            t.put(THERE, b"1")


def test_a_scan_that_fails_leaves_no_snapshot_at_the_other_shards(shards):
    def has_snapshots(server):
        return any(each.session.snapshots for each in server.clients.connections)

    with marram.connect(url_of(shards[1]), timeout=1) as db:
        db.put_many({THERE + b"%d" % number: b"" for number in range(3000)})
        lost, living = shards  # the second has the lower slots, and so is asked first
        lost.stop()
        with pytest.raises(marram.ConnectionLost) as kept:
            list(db.scan())
        until(lambda: not living.call(has_snapshots), "no snapshot")
        assert kept.traceback


@pytest.mark.slow
def test_handles_find_the_successor_of_a_shard_whose_nodes_are_silent(shards, tmp_path):
    def by_key():
        with suppress(marram.ConnectionLost):
            return hasty.get(THERE) == b"1"

    def by_snapshot():
        with suppress(marram.ConnectionLost), passing.snapshot() as snapshot:
            return snapshot.get(THERE) == b"1"

    first, second = shards
    with ExitStack() as stack:
        hasty, passing = (
            stack.enter_context(marram.connect(url_of(first), timeout=1)) for _ in "ab"
        )
        passing.put(THERE, b"1")
        third = stack.enter_context(group(tmp_path / "three", first))
        await_groups(first, 3)
        take(third, range(SLOTS // 2))
        await_rest(first, second, third)
        shard = second.call(lambda server: server.node.member.membership.shard.shard_id)
        ask(Target(*first.address()), b"CLUSTER", b"REMOVE", shard.hex().encode())
        second.stop()

        passing._shard_of(THERE).down_until_ns = posix_env().monotonic_ns() + 5 * 10**9
        until(by_snapshot, "a snapshot of the third shard")

        route = hasty._shard_of(THERE)
        for _ in range(5):  # more nodes than one call can try
            silent = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
            route.learn([route.at(f"127.0.0.1:{silent.getsockname()[1]}")])
        until(by_key, "a read at the third shard")


@pytest.mark.slow
def test_clear_deletes_nothing_while_it_waits_for_a_shard(shards):
    lost, living = shards  # the second has the lower slots, and so is asked first
    with marram.connect(url_of(living), timeout=1) as db:
        db.put(THERE, b"1")
        lost.stop()
        with pytest.raises(marram.ConnectionLost):
            db.clear()
        assert db.get(THERE) == b"1"


@pytest.mark.slow
def test_a_thread_passes_over_a_shard_as_soon_as_all_its_nodes_have_refused(shards):
    with marram.connect(url_of(shards[0]), timeout=20) as db, socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        route = db._shard_of(THERE)
        route.learn([route.at(f"127.0.0.1:{refusing.getsockname()[1]}")])
        shards[1].stop()
        began_ns = posix_env().monotonic_ns()
        db.snapshot().close()
        assert posix_env().monotonic_ns() - began_ns < 20 * 10**9


def test_a_call_without_a_key_is_retried_at_the_shard_that_it_was_sent_to(shards):
    with marram.connect(url_of(shards[0])) as db:
        known = db._home.shards
        assert Search(known.home, 1, known).route is known.route_of(None) is not known.home


# -- transactions ----------------------------------------------------------------------------------


@pytest.mark.parametrize("face", ["blocking", "asyncio"])
def test_a_transaction_asks_only_its_shard_also_if_the_handle_knew_of_one(tmp_path, face):
    def snapshot_commands(running):
        with running.connect() as client:
            return re.findall(rb"cmdstat_snapshot.*", client.ask(b"INFO", b"commandstats"))

    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "one"))
        await_groups(first, 1)
        stale, exclusive = (stack.enter_context(connected(face, first)) for _ in "ab")
        second = stack.enter_context(group(tmp_path / "two", first))
        await_groups(first, 2)
        take(second, range(SLOTS // 2))
        await_rest(first, second)
        with pytest.raises(marram.Unsupported, match="no exclusive transactions"):
            stack.enter_context(exclusive.transaction(exclusive=True))
        for other, tag in (second, HERE), (first, THERE):
            before = snapshot_commands(other)
            with stale.transaction() as t:
                t.put(tag, t.get(tag, b"") + b"1")
            with stale.batch() as batch:
                batch.delete_range(tag + b"a", tag + b"z")
            assert (snapshot_commands(other), stale.get(tag)) == (before, b"1")
        assert before


def test_a_transaction_begins_at_its_first_access_that_succeeds_and_a_snapshot_at_once(shards):
    with marram.connect(url_of(shards[0])) as db, db.snapshot() as snapshot, db.transaction() as t:
        with pytest.raises(marram.CrossSlot):
            list(t.scan())
        beside(db.put_many, {HERE + b"1": b"before", HERE + b"2": b"before"})
        assert t.get(HERE + b"1") == b"before"
        beside(db.put, HERE + b"2", b"after")
        assert (t.get(HERE + b"2"), snapshot.get(HERE + b"1")) == (b"before", None)
        with pytest.raises(marram.CrossSlot):
            t.get(THERE)


def test_a_transaction_that_has_not_begun_ends_like_any_other(shards, monkeypatch):
    with marram.connect(url_of(shards[0])) as db:
        ended, inherited, orphaned = (db.transaction() for _ in "abc")
        ended.rollback()
        with pytest.raises(marram.InvalidArgument, match="is closed"):
            ended.get(HERE)
        inherited.put(HERE, b"twice")
        with monkeypatch.context() as in_child, pytest.raises(marram.Forked):
            in_child.setattr(readers, "fork_count", lambda: -1)
            inherited.commit()
    for call in lambda: orphaned.get(HERE), db.transaction:
        with pytest.raises(marram.Closed):
            call()


def test_concurrent_first_reads_of_a_transaction_share_one_snapshot(shards, monkeypatch):
    """With two, the commit would not notice a write between them, and would lose that update."""

    async def main():
        async def open_late(router, *given):
            monkeypatch.undo()
            await t.get(HERE + b"1")
            await asyncio.create_task(db.put(HERE + b"1", b"theirs"))
            return await router.ask_all_shards(*given)

        async with marram.connect_async(url_of(shards[0])) as db, db.transaction() as t:
            monkeypatch.setattr(Router, "ask_all_shards", open_late)
            await t.get(HERE + b"2")
            t.put(HERE + b"1", b"mine")

    with pytest.raises(marram.Conflict):
        asyncio.run(main())


def test_a_transaction_waits_only_once_for_a_frozen_shard(shards, monkeypatch):
    frozen, thawed, attempts = threading.Event(), threading.Event(), []
    open_snapshot = ThreadTransport.open_snapshot

    def counted(transport, **how):
        attempts.append(transport)
        return open_snapshot(transport, **how)

    def freeze(server):
        frozen.set()
        thawed.wait()

    with marram.connect(url_of(shards[0]), timeout=2) as db, ThreadPoolExecutor() as pool:
        monkeypatch.setattr(ThreadTransport, "open_snapshot", counted)
        pool.submit(shards[1].call, freeze)
        try:
            assert frozen.wait(30)
            with pytest.raises(marram.ConnectionLost):
                db.run(lambda t: t.get(THERE))
        finally:
            thawed.set()
        assert len(attempts) == 1
