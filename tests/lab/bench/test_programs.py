"""Servers are started on equal terms, and stopped."""

from __future__ import annotations

import os
import socket

import pytest

from marram.api.client.url import Target
from marram.errors import ConnectionLost, Error
from marram.lab.bench.machine import hardware
from marram.lab.bench.programs import Marram
from marram.lab.bench.server_info import describe
from marram.lab.bench.target import Endpoint, parse_endpoint
from tests.server.serving import serving


def alive(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http", "frame"])
def test_marram_runs_with_the_given_options_and_ignores_the_environment(
    tmp_path, monkeypatch, protocol
):
    monkeypatch.setenv("MARRAM_PASSWORD", "would be asked for")
    monkeypatch.setenv("MARRAM_DURABILITY", "none")
    monkeypatch.delenv("MARRAM_CONFIG", raising=False)
    with Marram("lsm", protocol).running(str(tmp_path), "interval") as running:
        found = describe(running.endpoint)
    assert found["durability"] == "interval"
    assert next(iter(found["versions"].values())).startswith("marram")
    assert not alive(running.pid)


def test_a_marram_that_does_not_start_is_reported_with_its_output(tmp_path):
    (tmp_path / "data").write_text("in the way")
    starting = Marram().running(str(tmp_path), "sync")
    with pytest.raises(Error, match=r"marram did not start: .*data"):
        starting.__enter__()


# -- what a server says of itself ------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http", "frame"])
def test_a_server_with_a_password_is_described_only_with_that_password(tmp_path, protocol):
    with serving(
        tmp_path, password="pw", http_port=0, frame_port=0, durability="interval"
    ) as running:
        host, port = running.address(protocol)
        known = describe(Endpoint(protocol, Target(host, port, password="pw")))
        unknown = describe(Endpoint(protocol, Target(host, port, password="other")))
    assert known["durability"] == "interval"
    assert "pw" not in str(known)
    assert unknown["durability"] == "unknown"


def test_an_unreachable_server_is_an_error():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    for scheme in ("marram", "http", "frame"):
        with pytest.raises(ConnectionLost, match="cannot connect to"):
            describe(parse_endpoint(f"{scheme}://127.0.0.1:{port}"))


# -- the machine -----------------------------------------------------------------------------------


def test_hardware_says_what_a_figure_was_measured_on(tmp_path):
    found = hardware(str(tmp_path), "marram bench")
    assert found["cpu"]
    assert found["cpus"] >= 1
    assert found["memory_bytes"] > 1 << 28
    assert found["load_average"] >= 0
    assert " on " in found["file_system"]
    assert found["command"] == "marram bench"
    assert found["started"].endswith("Z")
