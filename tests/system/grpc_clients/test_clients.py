"""What showed only with Node's client, or with a grpcio before 1.72."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from marram.server.listeners.grpc import http2
from tests.polling import DEADLINE_S
from tests.server.serving import Running, serving

HERE = Path(__file__).parent
ROOT = HERE.parents[2]
CLIENTS = Path(os.environ.get("TEST_GRPC_CLIENTS", ROOT / ".venv" / "grpc-clients"))

needs_node = pytest.mark.skipif(
    not (CLIENTS / "node_modules").is_dir(), reason="grpc-js is not installed; it needs npm"
)


@pytest.fixture
def running(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Running]:
    # With this, the clients' uploads have to wait for room.
    monkeypatch.setattr(http2, "_REQUESTS_BYTES", 16 << 20)
    with serving(tmp_path, grpc_port=0, durability="none") as running:
        yield running


def result_of(*command: str | Path, **variables: str) -> Any:
    done = subprocess.run(
        command, env=os.environ | variables, capture_output=True, timeout=DEADLINE_S, check=False
    )
    assert done.returncode == 0, done.stderr.decode()
    return json.loads(done.stdout)


def with_node(running: Running, scenario: str) -> Any:
    proto, address = ROOT / "src/marram/grpc/marram.proto", running.server.addresses["grpc"]
    modules = str(CLIENTS / "node_modules")
    return result_of("node", HERE / "node_client.js", proto, address, scenario, NODE_PATH=modules)


@needs_node
def test_a_get_of_node_does_not_wait_for_a_scan(running: Running) -> None:
    result = with_node(running, "getBesideScan")
    assert result["rows"] == 3000
    assert result["rowsMeanwhile"] < 300


@needs_node
@pytest.mark.parametrize("scenario", ["longMessages", "getsBesideUnreadScans"])
def test_long_messages_of_node_all_pass(
    running: Running, scenario: str, caplog: pytest.LogCaptureFixture
) -> None:
    assert with_node(running, scenario) == 40
    assert "gRPC call ended" not in caplog.text


@needs_node
def test_a_close_of_node_cuts_off_no_reply(running: Running) -> None:
    assert with_node(running, "closeDuringReply") == 20


@pytest.mark.skipif(not (CLIENTS / "grpc").is_dir(), reason="no older grpcio for this Python")
def test_an_older_grpcio_works_and_the_log_explains_a_dropped_connection(
    running: Running, caplog: pytest.LogCaptureFixture
) -> None:
    address = running.server.addresses["grpc"]
    result = result_of(sys.executable, HERE / "old_client.py", address, PYTHONPATH=str(CLIENTS))
    assert (result["version"], result["whole"]) == ("1.71.0", 40)
    # Whether a cancellation overtakes its call is a race within the client.
    reasons = str([getattr(each, "marram_fields", "") for each in caplog.records])
    assert "1.72 or newer" in reasons or not result["was_dropped"]
