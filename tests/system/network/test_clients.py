"""Handles, locks and jobs on one server, while the network between them fails."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import threading
import time
from contextlib import suppress

import pytest

import marram
from tests.system.network.handles import Cast, fill_pool, handle, taking
from tests.system.network.hosts import within
from tests.system.network.servers import PASSWORD, Server, exchange, url

with_and_without_tls = pytest.mark.parametrize("tls", [False, True], ids=["plain", "tls"])


def sockets(host, *which):
    return host.run("ss", "-Htn", *which).splitlines()


@with_and_without_tls
def test_a_write_that_has_timed_out_is_not_delivered_after_the_outage(net, tls):
    def story(db, name):
        db.put(key := name.encode(), b"new")
        cast.together(net.cut, [server.host])
        with pytest.raises(marram.OutcomeUnknown):
            db.put(key, b"paid")
        cast.together(heal)
        assert db.get(key) == b"new"

    def heal():
        assert not sockets(net.client), "the kernel goes on sending"
        net.heal()

    server = Server(net, tls=tls).start()
    (cast := Cast(url(server), timeout=3)).play(story)


def test_nor_is_it_if_a_child_has_a_copy_of_the_connection(net):
    server = Server(net).start()
    with marram.connect(url(server), timeout=2) as db:
        with socket.socket(fileno=os.dup(db._home._idle[0].fileno())):
            net.cut([server.host])
            with pytest.raises(marram.OutcomeUnknown):
                db.put(b"order", b"paid")
            net.heal()
            within(
                20,
                lambda: all(line.split()[2] == "0" for line in sockets(net.client)),
                "no unsent bytes",
            )
        assert db.get(b"order") is None


@with_and_without_tls
def test_a_server_that_was_paused_runs_no_abandoned_write(net, tls):
    def story(db, name):
        for size in (1_000, 1_000_000):
            for _ in range(10):  # the kernel's buffers grow with use
                db.put(b"warm", bytes(size))
            cast.together(server.process.send_signal, signal.SIGSTOP)
            with taking(2.5, 6), pytest.raises(marram.OutcomeUnknown):
                db.put(name.encode(), bytes(size))
            cast.together(resume)
            assert db.get(name.encode()) is None

    def resume():
        server.process.send_signal(signal.SIGCONT)
        within(20, lambda: b"connected_clients:1\r" in server.ask("INFO", "clients", timeout=20))

    server = Server(net, tls=tls).start()
    (cast := Cast(url(server), timeout=3)).play(story)


@pytest.mark.parametrize(("tls", "is_replying"), [(False, False), (True, True)])
def test_the_write_lock_of_a_vanished_host_ends_and_it_cannot_commit(net, tls, is_replying):
    server, host = Server(net, tls=tls).start(), net.boot()
    with marram.connect(url(server)) as other:
        with host.entered():
            db = marram.connect(url(server))
            t = db.transaction(exclusive=True)
        with db:
            t.put(b"key", b"vanished")
            net.drop([server.host], [host])
            if is_replying:  # the kernel sends no probe while a reply is unacknowledged
                t._reader._reader._snapshots[0].check().send(b"PING\r\n")
            net.cut([host])
            with taking(5, 15):
                assert other.commit_if({}, {b"key": b"other"}, timeout=60)
            net.heal()
            with pytest.raises((marram.Conflict, marram.OutcomeUnknown)):
                t.commit()
        assert other[b"key"] == b"other"


def test_a_holder_whose_host_answers_keeps_the_write_lock_and_is_named(net):
    def waiter(db, _):
        with taking(20, 25), pytest.raises(marram.Locked):
            db.transaction(exclusive=True, timeout=20).__enter__()

    server = Server(net).start()
    with server.connect(20) as holder:
        exchange(holder, "SET", "large", bytes(8 << 20))
        exchange(holder, "SNAPSHOT", "LOCK")
        holder.sendall(b"GET large\r\n")  # and it does not read, as if it were paused
        Cast(url(server)).play(waiter)
        address = "{}:{}".format(*holder.getsockname())
        doctor = [sys.executable, "-m", "marram", "doctor", "--connect", url(server)]
        assert address in subprocess.run(doctor, capture_output=True, text=True, check=False).stdout
        assert server.log().count(address) == 1


def test_a_reboot_of_the_server_fails_one_call_and_not_one_for_each_connection(net):
    def story(db, _):
        fill_pool(db)
        cast.together(net.power_off, server.host)
        cast.together(server.boot)
        with suppress(marram.OutcomeUnknown):
            db.put(b"key", b"first")
        for _ in range(4):
            db.put(b"key", b"later")

    server = Server(net).start()
    (cast := Cast(url(server))).play(story)


@with_and_without_tls
def test_a_firewall_that_restarts_costs_one_call_and_no_lock(net, tls):
    def caller(db, _):
        fill_pool(db)
        cast.together(net.forget, [server.host])
        with pytest.raises(marram.OutcomeUnknown):
            db.put(b"key", b"first")
        with taking(0, 5):
            fill_pool(db)

    def holder(db, name):
        fill_pool(db)
        with db.lock(name, ttl=9):
            cast.together(net.forget, [server.host])
            with handle("threads", url(server)) as other:
                assert not other.lock(name).acquire(timeout=16)

    server = Server(net, tls=tls).start()
    (cast := Cast(url(server))).play(caller, holder)


def test_idle_connections_outlast_a_firewalls_timeout(net):
    import grpc

    from marram.grpc import marram_pb2, marram_pb2_grpc

    def story(db, _):
        fill_pool(db)
        cast.together(time.sleep, 40)
        db.put(b"key", b"value")

    server = Server(net, "--grpc-port", "7382")
    net.forget_when_idle(server.host, 36)
    with grpc.insecure_channel(f"{server.start().name}:7382") as channel:
        login = [("authorization", f"Bearer {PASSWORD}")]
        stub = marram_pb2_grpc.KVStub(channel)
        watch = stub.Watch(marram_pb2.WatchRequest(), metadata=login, timeout=60)
        (cast := Cast(url(server))).play(story)
        assert any("value" in str(response) for response in watch)


def test_every_listener_drops_the_connections_of_a_vanished_host(net):
    server = Server(net, "--http-port", "7380", "--tcp-keepalive-s", "2").start()
    with (
        server.connect(),
        socket.create_connection((server.name, 7381)),
        socket.create_connection((server.name, 7380)) as http,
    ):
        headers = f"Host: {server.name}\r\nAuthorization: Bearer {PASSWORD}"
        http.sendall(f"GET /v1/watch HTTP/1.1\r\n{headers}\r\n\r\n".encode())
        assert http.recv(4096).startswith(b"HTTP/1.1 200")
        net.cut([server.host])
        within(12, lambda: not sockets(server.host, "state", "established"))


def test_a_call_without_a_limit_ends_when_the_servers_host_has_vanished(net):
    def waiting(db, _):
        cast.together(pause)
        with taking(20, 45), pytest.raises(marram.ConnectionLost):
            db.get(b"key")

    def sending(db, _):
        cast.together(pause)
        within(20, lambda: not server.host.is_on and server.process.poll())
        with taking(5, 45), pytest.raises(marram.ConnectionLost):
            db.sync()

    def pause():
        server.process.send_signal(signal.SIGSTOP)
        threading.Timer(2, net.power_off, [server.host]).start()

    server = Server(net).start()
    (cast := Cast(url(server), timeout=None)).play(waiting, sending)


def test_a_calls_own_timeout_bounds_its_wait_at_a_paused_server(net):
    def story(db, _):
        fill_pool(db)
        cast.together(server.process.send_signal, signal.SIGSTOP)
        with taking(4, 10), pytest.raises(marram.ConnectionLost):
            db.transaction(exclusive=True, timeout=4).__enter__()

    server = Server(net).start()
    (cast := Cast(url(server), timeout=3)).play(story)


def test_a_name_whose_first_address_is_silent_costs_a_part_of_the_timeout_once(net):
    def story(db, _):
        with taking(0, 4):
            fill_pool(db)

    silent, server = net.boot(), Server(net).start()
    net.power_off(silent)
    (net.disks / "hosts").write_text(f"{silent.address} both\n{server.name} both\n")
    with open("/etc/host.conf") as settings:
        if "multi on" not in settings.read():
            pytest.skip("this resolver returns one address for each name")
    with taking(4, 9):
        Cast(url(server).replace(server.name, "both")).play(story)


@with_and_without_tls
def test_a_long_transfer_is_no_silence_and_costs_no_lock(net, tls):
    def story(db, name):
        value = bytes(3 << 20)
        with db.lock(name, ttl=6):
            db.put(name.encode(), value)
            assert db.get(name.encode()) == value

    server = Server(net, tls=tls).start()
    net.limit(server.host, 8)
    net.limit(net.client, 8)
    with taking(12, 60):
        Cast(url(server), timeout=4).play(story)
