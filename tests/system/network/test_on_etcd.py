"""Programs on three members of etcd, while one is silent and links are slow."""

import asyncio
import os
import signal
import time

import pytest

import marram
from tests.system.network.foreign import Etcd
from tests.system.network.hosts import within


def test_a_program_starts_while_the_first_member_hangs_or_has_vanished(net):
    async def increment():
        async with await marram.connect_async(etcd.url, timeout=5) as db:
            return await db.increment(b"n")

    etcd = Etcd(net)
    etcd.processes[0].send_signal(signal.SIGSTOP)
    etcd.await_service(etcd.hosts[1:])
    began = time.monotonic()
    with marram.connect(etcd.url) as db:
        assert [db.increment(b"n") for _ in range(3)] == [1, 2, 3]
    assert time.monotonic() - began < 9
    net.power_off(etcd.hosts[0])
    assert asyncio.run(increment()) == 4

    net.cut([net.client])
    began = time.monotonic()
    with pytest.raises(marram.ConnectionLost):
        marram.connect(etcd.url, timeout=3)
    assert time.monotonic() - began < 6


def test_a_scan_may_take_longer_than_the_timeout_while_it_flows(net):
    pairs = [(b"%d" % number, os.urandom(1 << 20)) for number in range(8)]
    with marram.connect(Etcd(net).url) as db:
        for key, value in pairs:
            db.put(key, value)
        net.limit(net.client, 5)
        assert list(db.scan()) == pairs


def test_a_write_that_has_timed_out_does_not_arrive_after_a_later_one(net):
    with marram.connect(Etcd(net).url, timeout=4) as db:
        net.cut([net.client])
        with pytest.raises(marram.OutcomeUnknown):
            db.put(b"order", b"paid")
        net.heal()
        db.put(b"order", b"shipped")
        within(30, lambda: "timer:(on" not in net.client.run("ss", "-Htno"))  # no retransmission
        assert db.get(b"order") == b"shipped"


def test_a_holder_keeps_its_lock_while_its_connection_is_silent(net):
    url = Etcd(net).url
    with marram.connect(url, timeout=60) as db, db.lock("nightly", ttl=7):
        net.forget([net.client])
        with marram.connect(url) as other:
            assert not other.lock("nightly").acquire(timeout=20)
