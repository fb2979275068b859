"""Default handles find a shard's leader, although some of its hosts are silent."""

from __future__ import annotations

import signal
import sys
import threading
import time
from contextlib import suppress

import pytest

import marram
from tests.api.client.faces import Blocking
from tests.system.network.handles import Cast, fill_pool, taking
from tests.system.network.hosts import within
from tests.system.network.servers import Server, Shard, url


def takes_writes(node, key="probe"):
    return isinstance(node.ask("INCR", key, timeout=0.5), int)


@pytest.mark.parametrize(("fault", "tls"), [("off", False), ("off", True), ("paused", False)])
def test_handles_follow_within_five_seconds_of_the_election(net, fault, tls):
    def reader(db, name):
        fill_pool(db)
        cast.together(fail)
        db.get(b"key")
        followed[name] = time.monotonic()

    def writer(db, name):
        cast.together(fail)
        with pytest.raises(marram.OutcomeUnknown):
            db.increment(name.encode())
        assert db.increment(name.encode()) == 1  # the first one was not sent again
        followed[name] = time.monotonic()

    def scanner(db, name):
        fill_pool(db)
        cast.together(fail)
        list(db.scan())
        followed[name] = time.monotonic()

    def watcher(db, name):
        events = db.watch(b"elected")
        cast.together(fail)
        next(events)
        followed[name] = time.monotonic()

    def fail():
        if fault == "off":
            net.power_off(leader.host)
        else:
            leader.process.send_signal(signal.SIGSTOP)
        election.start()

    def await_election():
        within(30, lambda: any(takes_writes(node, "elected") for node in others))
        elected.append(time.monotonic())

    leader, *others = Shard(net, tls=tls).by_role()
    followed, elected, election = {}, [], threading.Thread(target=await_election)
    (cast := Cast(url(leader, *others))).play(reader, writer, scanner, watcher)
    election.join()
    delays = {name: round(at - elected[0], 1) for name, at in followed.items()}
    print(delays)
    assert max(delays.values()) < 5, delays


def test_a_call_asks_the_other_nodes_before_a_parked_one_would(net):
    def story(db, _):
        db.get(b"key")
        cast.together(replace_the_leader)
        with taking(0, 2):
            db.get(b"key")

    def replace_the_leader():
        net.power_off(leader.host)
        within(30, lambda: any(map(takes_writes, others)))

    leader, *others = Shard(net).by_role()
    (cast := Cast(url(leader, *others))).play(story)


def test_handles_that_knew_one_node_fail_over_to_those_that_joined_later(net):
    def writer(db, name):
        keep_using(lambda: db.put(name.encode(), b"1"))

    def reader(db, _):
        keep_using(lambda: db.get(b"key"))

    def worker(db, name):
        queue = name.replace("/", "-")
        is_async = isinstance(db, Blocking)
        jobs = Blocking(db._loop, db._thing.queue(queue)) if is_async else db.queue(queue)
        jobs.put_many(range(1000))
        keep_using(lambda: jobs.take(timeout=5).done())

    def watcher(db, _):
        events = db.watch(b"elected")
        cast.together(operator.start)
        assert next(events).key == b"elected"

    def keep_using(call):
        call()
        cast.together(operator.start)
        while not is_over.wait(0.25):
            with suppress(marram.OutcomeUnknown):  # a write that is in flight at the kill
                call()
        call()

    def grow_and_kill():
        try:
            shard.nodes += [Server(net, "--cluster", first.frames).start() for _ in range(2)]
            shard.await_health()
            time.sleep(10)  # the limit that the manual states
            first.kill()
            within(30, lambda: any(takes_writes(node, "elected") for node in shard.nodes[1:]))
        finally:
            is_over.set()
            has_played.wait()  # the nodes end with the thread that has started them

    shard, is_over, has_played = Shard(net, size=1), threading.Event(), threading.Event()
    first, operator = shard.nodes[0], threading.Thread(target=grow_and_kill)
    try:
        (cast := Cast(shard.url)).play(writer, reader, worker, watcher)
    finally:
        has_played.set()
    operator.join()


def test_connecting_succeeds_while_followers_still_name_a_dead_leader(net):
    leader, *others = Shard(net, "--election-timeout-ms", "2000").by_role()
    net.power_off(leader.host)
    Cast(url(*others, leader), timeout=20).play(lambda db, _: db.put(b"key", b"value"))


def test_connecting_passes_silent_hosts_and_a_leader_that_was_just_cut_off(net):
    def story(db, _):
        db.put(b"key", b"value")

    leader, *others = Shard(net).by_role()
    silent = [Server(net), Server(net)]
    for node in silent:
        net.power_off(node.host)
    with taking(0, 8):
        Cast(url(*silent, leader)).play(story)
    net.cut([leader.host], [node.host for node in others])
    Cast(url(leader, *others)).play(story)


def test_a_slow_write_at_a_living_leader_is_not_given_up(net):
    def story(db, name):
        cast.together(leader.ask, "CLIENT", "PAUSE", "7000", "WRITE")
        with taking(5, 10):
            assert db.increment(name.encode()) == 1

    leader, *_ = Shard(net).by_role()
    by_another_name = url(leader).replace(leader.name, leader.host.name)
    (cast := Cast(by_another_name)).play(story)


def test_transactions_wait_only_once_for_a_silent_shard_and_notice_its_return(net):
    def story(db, _):
        cast.together(net.cut, silent.hosts)
        with taking(0, 12):
            read(db, here)
        for _ in range(16):
            with taking(0, 1.8):
                read(db, here)
            time.sleep(0.5)
        cast.together(net.heal)
        within(10, lambda: is_readable(db, there))

    def read(db, key):
        with db.transaction() as t:
            t.get(key)

    def is_readable(db, key):
        with suppress(marram.ConnectionLost), db.snapshot() as snapshot:
            return snapshot.get(key) is None

    healthy = Shard(net, size=1)
    silent = Shard(net, size=1, joins=healthy)
    within(30, lambda: len(healthy.nodes[0].status()["groups"]) == 2)
    rebalance = "cluster", "rebalance", "--yes", "--connect", healthy.url
    net.client.run(sys.executable, "-m", "marram", *rebalance)
    keys = (b"%d" % number for number in range(50))
    there, *_, here = sorted(keys, key=lambda key: healthy.nodes[0].ask("GET", key) is None)
    assert silent.nodes[0].ask("GET", there) is None
    (cast := Cast(healthy.url)).play(story)
