"""Planned switchovers under load, on slow disks, between real processes.

A seed draws how long each server's syncs take, the ack level, the durability, a password, TLS, and
a third server. Writers use every protocol, and never write a key twice. So the oracle is a set: the
primary has each acknowledged write, and no refused one. No server may have rolled anything back.

    TEST_DEPTH=10 pytest -n 5 tests/system/stress/test_switchovers.py     # 200 switchovers
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from dataclasses import replace
from itertools import count, cycle
from pathlib import Path
from random import Random
from typing import Any

import pytest

import marram
from marram.cli.app import run as run_command
from marram.lab.prove.machine import build_shim
from tests.depth import DEPTH, SEED
from tests.slow_disks import LONGEST_SYNC_MS
from tests.system.stress.plan import draw
from tests.system.stress.processes import PATIENCE_S, until
from tests.system.stress.servers import Served, Server
from tests.system.stress.wires import Frames, Grpc, Http, Lua, Multi, Resp

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="slow syncs need Linux"),
]

_SEEDS = range(1000 * SEED, 1000 * SEED + max(2, round(2 * DEPTH)))
_SWITCHOVERS = max(2, min(10, round(10 * DEPTH)))
_REFUSED = (marram.ReadOnly, marram.NoReplicas)
_IN_DOUBT = (marram.OutcomeUnknown, marram.ConnectionLost, OSError, EOFError)

Connect = Callable[[], Any]


class Expiring(Resp):
    """Each write leaves a key that the server soon deletes by itself."""

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        self.ask("SET", b"brief " + key, value, "PX", 50)
        super().put(key, value, expires)


class OfHandle:
    """A handle with the methods of a face. It stays open when a server refuses a write."""

    def __init__(self, db: Any) -> None:
        self._db = db

    def put(self, key: bytes, value: bytes, expires: bool) -> None:
        self._db.put(key, value)

    def close(self) -> None:
        pass


class Writer:
    """Writes new keys, and turns to its next server after each error."""

    def __init__(self, name: str, servers: list[Connect]) -> None:
        self.name = name
        self.acknowledged: list[bytes] = []
        self.refused: list[bytes] = []
        self._servers = servers

    def run(self, stop: threading.Event) -> None:
        keys = (b"%b %d" % (self.name.encode(), number) for number in count())
        for connect in cycle(self._servers):
            with suppress(*_IN_DOUBT), closing(connect()) as face:
                self._write(face, keys, stop)
            if stop.wait(0.05):
                return

    def _write(self, face: Any, keys: Iterator[bytes], stop: threading.Event) -> None:
        while not stop.wait(0.005):
            key = next(keys)
            try:
                face.put(key, b"v", False)
            except _REFUSED:
                self.refused.append(key)
                return
            self.acknowledged.append(key)


def _start(seed: int, folder: Path, stack: ExitStack) -> Served:
    """Start a primary with one or two replicas. Even seeds have --min-acks 0."""
    random = Random(f"{seed} switchovers")
    plan = replace(
        draw(seed),
        system="server",
        durability=random.choice(("sync", "sync", "interval")),
        bound="none",
        traits=frozenset(
            name for name in ("password", "tls") if seed % 4 and random.random() < 0.4
        ),
        faces=frozenset(("http", "grpc")),
        rounds=(("slow",),),
    )
    system = Served(plan, folder, build_shim(folder))
    level = random.choice(({}, {}, {"min_acks": 1})) if seed % 2 else {"min_acks": 0}
    for name in random.choice(("ab", "abc")):
        upstream = {"replica_of": random.choice(system.nodes).at("frame")} if system.nodes else {}
        if level.get("min_acks") and name == "c":
            upstream = {"replica_of": system.nodes[0].at("frame")}
        server = system.servers.new(name, random.choice(("memory", "lsm")), **level, **upstream)
        stack.callback(server.kill)
        system.nodes.append(server)
        system.bring_up(server)
    system.holder = system.nodes[0]
    return system


def _writers(system: Served, stack: ExitStack) -> list[Writer]:
    writers = [
        Writer(
            face.__name__, [lambda at=node.address, face=face: face(at) for node in system.nodes]
        )
        for face in (Resp, Multi, Lua, Expiring, Http, Grpc, Frames)
    ]
    url = system.servers.url(system.nodes)
    db = stack.enter_context(marram.connect(url, timeout=PATIENCE_S))
    return [*writers, Writer("handle", [lambda: OfHandle(db)])]


def _is_following(server: Server) -> bool:
    return (server.ask("ROLE") or [])[3:4] == [b"connected"]


@pytest.mark.parametrize("seed", _SEEDS)
def test_planned_switchovers_lose_no_acknowledged_write(tmp_path: Path, seed: int) -> None:
    random, stop = Random(f"{seed} steps"), threading.Event()
    with ExitStack() as stack:
        system = _start(seed, tmp_path, stack)
        writers = _writers(system, stack)
        running = list(writers)
        if seed % 4 == 0:
            # A process that shares the first primary's directory writes only while that leads.
            shared = stack.enter_context(marram.open(system.holder.data, shared=True))
            writers.append(Writer("shared", [lambda: OfHandle(shared)]))
        pool = stack.enter_context(ThreadPoolExecutor(len(writers)))
        stack.callback(stop.set)
        futures = [pool.submit(writer.run, stop) for writer in writers]

        def await_progress(each: list[Writer]) -> None:
            for writer in each:
                before = len(writer.acknowledged)
                until(
                    f"a write by {writer.name}",
                    lambda writer=writer, before=before: (
                        len(writer.acknowledged) > before
                        or any(future.done() and future.result() for future in futures)
                    ),
                )

        await_progress(writers)
        for _ in range(_SWITCHOVERS):
            replicas = [node for node in system.nodes if node is not system.holder]
            until("the replicas to follow", lambda them=replicas: all(map(_is_following, them)))
            for node in system.nodes:
                node.set_slow(random.choice((0, random.randint(1, LONGEST_SYNC_MS))))
            await_progress([random.choice(running)])
            system.holder = random.choice(replicas)
            assert run_command(["promote", *system.where()]) == 0
            assert list(filter(Server.is_primary, system.nodes)) == [system.holder]
        for node in system.nodes:
            node.set_slow(0)
        await_progress(running)
        stop.set()
        for future in futures:
            future.result()
        _check(system, writers)


def _check(system: Served, writers: list[Writer]) -> None:
    """Restart the primary with its first options, and compare its keys with the replies."""
    system.shut_down(system.holder)
    system.bring_up(system.holder)
    assert system.holder.is_primary()
    keys = set(until("the keys", lambda: system.holder.ask("KEYS", "*")))
    acknowledged = {key for writer in writers for key in writer.acknowledged}
    assert acknowledged - keys == set()
    assert keys & {key for writer in writers for key in writer.refused} == set()
    assert [path for node in system.nodes for path in node.data.glob("diverged-*")] == []
    print(f"{_SWITCHOVERS} switchovers have kept all {len(acknowledged)} acknowledged writes")
