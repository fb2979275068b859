"""Clients of HTTP and gRPC that go to any node of any shard, and follow no redirection."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any

import marram
from marram.lab.prove.relay import HOST
from tests.ports import free_ports
from tests.system.e2e.cluster import DEADLINE_S, until
from tests.system.e2e.group import Client
from tests.system.e2e.test_shards import Shards
from tests.system.stress.wires import PORTS, Address, Grpc, Http

FACES = Http, Grpc
_OUTAGES = OSError, EOFError, marram.NotLeader, marram.OutcomeUnknown
_LAST_KEY = b"key-last"


class OpenShards(Shards):
    """Each node listens for all protocols."""

    def serve(self, name: str, *options: str, folder: str = "", **program: Any) -> None:
        ports = [f"--{each}-port={self._address(name).port_of(each)}" for each in ("http", "grpc")]
        super().serve(name, *options, *ports, folder=folder, **program)

    def start(self, name: str) -> None:
        if name not in self.resp_ports:
            (self.resp_ports[name],) = free_ports(1, apart=len(PORTS))
            self.frame_ports[name] = self._address(name).port_of("frame")
        super().start(name)

    def anywhere(self, rng: random.Random) -> Address:
        """A node that has started, as a balancer would choose it. It may be down by now."""
        ports = dict(self.resp_ports)
        port = rng.choice([ports[name] for name in self.names if name in ports])
        return Address(HOST, port, "", "")

    def _address(self, name: str) -> Address:
        return Address(HOST, self.resp_ports[name], "", "")


class AnyClient(Client):
    """By its number it speaks HTTP, gRPC or RESP. The first two change their node now and then."""

    _group: OpenShards
    _wire: Http | Grpc | None = None

    def _ask(self, *words: bytes) -> Any:
        if self._number % 3 == 2:
            return super()._ask(*words)
        if self._rng.random() < 0.05:
            self._leave()
        self._wire = self._wire or FACES[self._number % 3](self._group.anywhere(self._rng))
        try:
            return self._wire.put(*words[1:], False) if words[2:] else self._wire.get(words[1])
        except marram.OutcomeUnknown as error:
            raise EOFError from error
        except marram.NotLeader as error:
            self._leave()
            return error

    def _leave(self) -> None:
        super()._leave()
        if self._wire is not None:
            self._wire.close()
            self._wire = None


@contextmanager
def watched_anywhere(shards: OpenShards, face: type[Any]) -> Iterator[dict[bytes, list[int]]]:
    """As watched(), for the clients' keys. After 200 events or an outage it resumes elsewhere."""
    told: dict[bytes, list[int]] = {}
    rng, ends, is_over = random.Random(face.__name__), Counter[str](), threading.Event()

    def read(after: str) -> None:
        while not is_over.is_set():
            try:
                with closing(face(shards.anywhere(rng))) as wire:
                    for count, (position, key, value) in enumerate(wire.watch(b"key", after)):
                        if key == _LAST_KEY:
                            return
                        told.setdefault(key, []).append(int(value))
                        after = position
                        if count == 200:
                            break
                ends["left"] += 1
            except _OUTAGES as error:
                ends[type(error).__name__] += 1
                time.sleep(0.05)

    url = "marram://{}:{}".format(*shards.address("a0"))
    with marram.connect(url, timeout=DEADLINE_S) as db, ThreadPoolExecutor(1) as pool:
        with closing(db.watch()) as feed:
            reading = pool.submit(read, feed.position)
        try:
            yield told
            db.put(_LAST_KEY, b"0")
            reading.result(DEADLINE_S)
        finally:
            # After a failure, the reader may still be waiting for an event.
            is_over.set()
            with suppress(marram.Error):
                db.put(_LAST_KEY, b"0")
            count = sum(map(len, told.values()))
            print(f"{face.__name__}: {count} events; watches ended: {dict(ends)}")
            if reading.done():
                reading.result()


@contextmanager
def scanned_anywhere(shards: OpenShards, rows: list[tuple[bytes, bytes]]) -> Iterator[None]:
    """Scan ranges of these sorted rows, which nobody changes. A scan fails, or is whole."""
    rng, ends, is_over = random.Random(1), Counter[str](), threading.Event()

    def scan() -> None:
        while not is_over.wait(0.1):
            face, first, reverse = rng.choice(FACES), rng.randrange(len(rows) - 300), rng.random()
            expected, stop = rows[first : first + 300], rows[first + 300][0]
            try:
                with closing(face(shards.anywhere(rng))) as wire:
                    found = wire.scan(expected[0][0], stop, reverse < 0.5, 1000)
            except _OUTAGES as error:
                ends[type(error).__name__] += 1
            else:
                assert found == sorted(expected, reverse=reverse < 0.5)
                ends[face.__name__] += 1

    with ThreadPoolExecutor(1) as pool:
        scanning = pool.submit(scan)
        try:
            yield
            until(lambda: scanning.done() or (ends["Http"] and ends["Grpc"]), "scans")
        finally:
            is_over.set()
        scanning.result()
    print(f"scans: {dict(ends)}")
