"""A call needs only the shard of its keys."""

from __future__ import annotations

from contextlib import ExitStack

import pytest

import marram
from marram.foundation.env import posix_env
from tests.api.client.faces import Blocking, LoopThread, awaited, url_of
from tests.api.client.spread import two_groups
from tests.e2e.cluster import until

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


def test_a_transaction_is_repeated_if_its_shard_is_back_and_a_scan_keeps_its_connections(shards):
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
        with pytest.raises(marram.Conflict, match="was down"), db.transaction() as t:
            t.get(THERE)
        with db.transaction() as t:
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
