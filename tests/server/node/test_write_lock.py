"""SNAPSHOT LOCK: the order in which writers get their turn, and how long they wait."""

from __future__ import annotations

from tests.server.node.harness import PENDING, World


def test_the_lock_passes_in_the_order_of_arrival_and_brings_values() -> None:
    world = World()
    holder, first, writer, late = (world.client() for _ in range(4))
    held = holder("SNAPSHOT", "LOCK")[0]
    assert first("SNAPSHOT", "LOCK", "TIMEOUT", 9000, "GET", "k", "none") is PENDING
    assert writer("APPEND", "k", "b") is PENDING
    holder("SET", "k", "a")
    holder("SNAPSHOT", "CLOSE", held)
    assert late("APPEND", "k", "c") is PENDING  # although the lock was free when it came
    taken, _, values = first.result()
    assert (values, writer.result()) == ([b"a", None], PENDING)
    first("SNAPSHOT", "CLOSE", taken)
    assert (writer.result(), late.result(), holder("GET", "k")) == (2, 3, b"abc")
    assert not world.node.needs_checks


def test_each_writer_waits_for_its_own_timeout() -> None:
    world = World()
    holder, *waiters = (world.client() for _ in range(4))
    holder("SNAPSHOT", "LOCK")
    waiters[2]("COMMITIF", 0, 1, "DEL", "k", "TIMEOUT", 30)
    waiters[0]("INCRAT", "k", 0, 1, 0, "a", 0, "a", "TIMEOUT", 10)
    waiters[1]("SNAPSHOT", "LOCK", "TIMEOUT", 20, "GET", "k")
    for waiter in waiters:
        world.advance(9)
        assert waiter.result() is PENDING
        world.advance(1)
        assert waiter.result().code == "LOCKED"


def test_a_refused_lock_is_not_held() -> None:
    world = World()
    client = world.client()
    client("RPUSH", "list", "a")
    for words in (["GET"], ["TIMEOUT"], ["TIMEOUT", 1, "k"], ["k", "k"], ["GET", "list"]):
        client.error("SNAPSHOT", "LOCK", *words)
    assert world.node.clients.lock_holder is None
