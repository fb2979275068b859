"""A stopping server gives its replicas the writes that they lack."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from marram.server import app
from tests.polling import until
from tests.server.serving import DEADLINE_S, Running, serving

_VALUE = bytes(1 << 20)
_KEYS = 24  # more than fits into a link's window


@contextmanager
def lagging_pair(directory: Path, timeout_s: float) -> Iterator[tuple[Running, Running]]:
    """A primary, and a replica that reads nothing from it, but still sends heartbeats."""
    options = {"frame_port": 0, "min_acks": 0}
    with (
        serving(directory / "p", shutdown_timeout_s=timeout_s, **options) as primary,
        primary.connect() as client,
        serving(directory / "r", replica_of=primary.server.addresses["frame"]) as replica,
    ):
        client.ask(b"SET", b"k", b"v")
        assert client.ask(b"WAIT", b"1", b"20000") == 1
        replica.call(lambda it: it.node.replication.upstream_connection._transport.pause())
        for number in range(_KEYS):
            client.ask(b"SET", b"%d" % number, _VALUE)
        yield primary, replica


@pytest.mark.slow
def test_a_stopping_primary_waits_for_a_replica_that_lags(tmp_path: Path) -> None:
    with lagging_pair(tmp_path, DEADLINE_S) as (primary, replica), ThreadPoolExecutor(1) as pool:
        stopped = pool.submit(primary.stop)
        until(lambda: primary.server.node.clients.is_in_pause or stopped.done())
        replica.call(lambda it: it.node.replication.upstream_connection._transport.resume())
        stopped.result()
        with replica.connect() as client:
            assert client.ask(b"DBSIZE") == 1 + _KEYS


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["timeout", "silence"])
def test_a_stop_gives_up_on_a_replica(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, limit: str
) -> None:
    monkeypatch.setattr(app, "_SILENT_NS", 10**8 if limit == "silence" else 10**12)
    with lagging_pair(tmp_path, 0.2 if limit == "timeout" else 1000) as (primary, _):
        primary.stop()
        assert "a replica lacks writes" in caplog.text
