"""The default ack level with real processes: each way to write waits for the replica."""

from __future__ import annotations

import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

import marram
from marram.grpc import marram_pb2, marram_pb2_grpc
from tests.system.e2e.cluster import Cluster, until

pytestmark = pytest.mark.slow


def test_every_protocol_and_a_sharing_program_wait_for_a_frozen_replica_and_then_go_on(
    tmp_path: Path,
) -> None:
    with Cluster(tmp_path) as cluster:
        ports = cluster.start("a", "", "--http-port", "0", "--grpc-port", "0").ports
        replica = cluster.start("b", "a")
        with (
            marram.open(tmp_path / "a", shared=True) as program,
            marram.connect(f"marram://127.0.0.1:{ports['resp']}") as handle,
            grpc.insecure_channel(f"127.0.0.1:{ports['grpc']}") as channel,
            ThreadPoolExecutor(5) as pool,
        ):
            url = f"http://127.0.0.1:{ports['http']}/v1/kv/http"
            headers = {"Content-Type": "application/json"}
            request = urllib.request.Request(url, b'{"value": ""}', headers, method="PUT")
            stub = marram_pb2_grpc.KVStub(channel)
            writes: list[Callable[[], object]] = [
                lambda: program.put(b"program", b"v"),
                lambda: handle.put(b"handle", b"v"),
                lambda: cluster.ask("a", b"SET", b"resp", b"v"),
                lambda: urllib.request.urlopen(request).close(),
                lambda: stub.Put(marram_pb2.PutRequest(key=b"grpc", value=b"v")),
            ]

            def awaited_after(write: Callable[[], object]) -> str:
                assert not isinstance(write(), Exception)
                return cluster.info("a")["awaited_replicas"]

            # The first calls connect, which could otherwise outlast the wait.
            list(map(awaited_after, writes))
            until(lambda: cluster.info("a")["awaited_replicas"] == "1", "the replica")
            replica.pause()
            assert list(pool.map(awaited_after, writes)) == ["0"] * len(writes)
            replica.resume()
        assert len(cluster.converged()) == len(writes)
