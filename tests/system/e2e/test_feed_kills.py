"""The change feed over SIGKILLs of the server: each change once, in order, whoever reads it."""

from __future__ import annotations

import pathlib
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress

import pytest

import marram
from tests.depth import deep
from tests.system.e2e.process import ServerProcess

KILLS = deep(2)
CHANGES = deep(5_000)
"""Of each reader, at least."""
BATCH = 7


def by_resp(ports: dict[str, int]) -> Iterator[bytes]:
    """marram's own client, which goes on by itself."""
    with marram.connect(f"marram://127.0.0.1:{ports['resp']}", timeout=60) as db:
        for event in db.watch(prefix=b"k", after="0-0"):
            yield event.key


def by_grpc(ports: dict[str, int]) -> Iterator[bytes]:
    """A client that knows nothing but marram.proto."""
    grpc = pytest.importorskip("grpc")
    from marram.grpc import KVStub, WatchRequest

    after = "0-0"
    with grpc.insecure_channel(f"127.0.0.1:{ports['grpc']}") as channel:
        while True:
            with suppress(grpc.RpcError):
                request = WatchRequest(prefix=b"k", after=after)
                for event in KVStub(channel).Watch(request, wait_for_ready=True):
                    after = event.position
                    yield event.key


@pytest.mark.essential
@pytest.mark.timeout(280)
@pytest.mark.parametrize("reader", [by_resp, by_grpc])
def test_every_change_is_told_once_and_in_order(
    tmp_path: pathlib.Path, reader: Callable[[dict[str, int]], Iterator[bytes]]
) -> None:
    options = ["--checkpoint-log-bytes", "300000", "--checkpoint-log-ratio", "0.1"]
    if reader is by_grpc:
        options += ["--grpc-port", "0"]
    server = ServerProcess(tmp_path / "db", *options).start()
    fixed = [f"--{name}-port={port}" for name, port in server.ports.items()]
    told: list[bytes] = []
    is_over = threading.Event()

    def read() -> None:
        for key in reader(server.ports):
            told.append(key)
            if key == b"k-end":
                break
        is_over.set()

    thread = threading.Thread(target=read)
    thread.start()
    written = 0
    for round_ in range(1, KILLS + 2):
        with marram.connect(f"marram://127.0.0.1:{server.ports['resp']}") as db:
            if (b"k%08d" % written) in db:  # its writer was told that the outcome is unknown
                written += BATCH
            killer = threading.Thread(target=server.kill)
            with suppress(marram.OutcomeUnknown, marram.ConnectionLost):
                while written < CHANGES or round_ <= KILLS:
                    db.put_many((b"k%08d" % n, b"v" * 20) for n in range(written, written + BATCH))
                    written += BATCH
                    if written >= CHANGES * round_ // (KILLS + 1) and not killer.ident:
                        if round_ > KILLS:
                            break
                        killer.start()  # and go on writing until it hits
        if round_ <= KILLS:
            killer.join()
            server = ServerProcess(tmp_path / "db", *options, *fixed).start()
    with marram.connect(f"marram://127.0.0.1:{server.ports['resp']}") as db:
        db.put(b"k-end", b"")
    assert is_over.wait(60), f"{len(told)} of {written} were told"
    thread.join()
    server.kill()
    assert told == [*[b"k%08d" % number for number in range(written)], b"k-end"]
