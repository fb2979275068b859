"""Calls outlast a standalone server that is silent, or that cannot answer yet."""

from __future__ import annotations

import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace

import pytest

import marram
from marram.api.client import patience
from marram.api.client.connection import greet
from marram.api.client.leader import Route
from marram.api.client.target import Fallback
from marram.api.client.url import parse_url
from marram.api.queues.outages import Outage
from tests.api.client.spread import address_of
from tests.api.client.test_removed_shard import both_faces, jobs
from tests.api.client.test_replicas import pair as pair  # noqa: PLC0414 - a fixture
from tests.api.client.test_shards import connected
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, serving
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow


@pytest.fixture
def silent():
    """The address of a server that hangs: it accepts connections, and never answers."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def put(db):
    db.put(b"k", b"w")


def commit(db):
    with db.transaction(exclusive=True) as t:
        t.put(b"k", b"w")


@both_faces
@pytest.mark.parametrize("write", [put, commit])
def test_a_silent_or_dead_address_does_not_hide_the_primary(pair, silent, face, write):
    primary, replica, _ = pair
    others = f"127.0.0.1:{free_port()}", silent, address_of(primary)
    with connected(face, replica, *others, timeout=2) as db:
        write(db)
        assert db.get(b"k") == b"w"


@both_faces
@pytest.mark.parametrize("timeout", [2.4, DEADLINE_S])
def test_a_new_handle_reads_at_a_replica_while_the_other_address_is_silent(
    pair, silent, face, timeout
):
    with connected(face, pair[1], silent, timeout=timeout) as db:
        assert db.get(b"k") == b"v"


@both_faces
@pytest.mark.parametrize("write", [put, commit])
def test_a_write_passes_a_silent_address_on_its_way_to_a_promoted_replica(
    pair, silent, face, write
):
    primary, replica, _ = pair
    with connected(face, primary, silent, address_of(replica), timeout=2) as db:
        primary.stop()
        with connected(face, replica) as operator:
            operator.promote()
        write(db)
        assert db.get(b"k") == b"w"


def test_only_a_primary_ends_a_wait_and_never_that_for_the_server_in_use(pair, monkeypatch):
    """Otherwise a primary that is merely slow would send the handle's reads to a replica."""
    monkeypatch.setattr(patience, "ask_in_background", lambda route, ask, pause_s: ask())
    primary, replica = map(address_of, pair[:2])
    slow = f"127.0.0.1:{free_port()}"
    for other, in_use in (replica, replica), (primary, slow):
        route = Route(parse_url(f"marram://{slow},{other}"))
        route.standalone_at = in_use
        with socket.socket() as sock:
            judge = patience.Patience(sock, slow, route, greet)
            assert judge.check(5, 10) and judge.check(9, 10)
        assert (route.target.address, route.dial_s(10)) == (slow, None if in_use == slow else 2)


def test_a_new_handle_with_a_short_timeout_looks_for_the_primary_first(pair, monkeypatch):
    monkeypatch.setattr(patience, "ask_in_background", lambda route, ask, pause_s: ask())
    primary, replica = map(address_of, pair[:2])
    slow = f"127.0.0.1:{free_port()}"
    route = Route(parse_url(f"marram://{slow},{replica},{primary}"))
    route.target = replace(route.target, fallback=Fallback(frozenset((slow, replica, primary))))
    route.target.fallback.failed = frozenset([replica])
    with socket.socket() as sock:
        assert patience.Patience(sock, slow, route, greet).check(0.5, 1)
    assert route.target.address == primary


@both_faces
def test_a_watch_and_a_take_wait_for_a_restarted_primary_to_have_its_replica(
    tmp_path, face, monkeypatch
):
    outages, note = [], Outage.note
    monkeypatch.setattr(Outage, "note", lambda *it: outages.append(type(it[1])) or note(*it))
    options = {"resp_port": free_port(), "frame_port": free_port(), "min_acks": 1}
    following = {"replica_of": f"127.0.0.1:{options['frame_port']}", "frame_port": 0}
    with ExitStack() as stack, ThreadPoolExecutor(2) as threads:
        with serving(tmp_path / "p", **options) as primary:
            db, hasty = (
                stack.enter_context(connected(face, primary, timeout=timeout))
                for timeout in (DEADLINE_S, 0.3)
            )
            with serving(tmp_path / "r", **following), primary.connect() as client:
                assert client.ask(b"WAIT", b"1", b"10000") == 1
                db.put(b"k", b"1")
                watch, hasty_watch = iter(db.watch(b"k")), iter(hasty.watch(b"k"))

        with serving(tmp_path / "p", **options) as primary:
            event, job = threads.submit(next, watch), threads.submit(jobs(db).take, DEADLINE_S)
            witnesses = primary.server.node.replication.witnesses
            until(lambda: not witnesses.is_holding, "the end of the hold")
            with pytest.raises(marram.NoReplicas):
                next(hasty_watch)
            until(lambda: marram.NoReplicas in outages or job.done(), "a refusal")
            with serving(tmp_path / "r", **following), primary.connect() as client:
                assert client.ask(b"WAIT", b"1", b"10000") == 1
                db.put(b"k", b"2")
                jobs(db).put("job")
                assert event.result(DEADLINE_S).value == b"2"
                assert job.result(DEADLINE_S).value == "job"
