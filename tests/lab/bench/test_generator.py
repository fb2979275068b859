"""Loads on a real server: in one process and in several, over every protocol."""

from __future__ import annotations

import asyncio
import json
import socket
import sys
from dataclasses import replace
from typing import Any

import pytest

from marram.api.client.tls import Tls
from marram.api.client.url import Target
from marram.errors import ConnectionLost, InvalidArgument, ServerError
from marram.lab.bench.generator import Load, Measured, run_fill, run_load
from marram.lab.bench.pacing import LoopAlarm, TimerAlarm, make_alarm
from marram.lab.bench.target import Endpoint
from marram.lab.bench.workload import INSERT, KINDS, READ, SCAN, UPDATE, YCSB, Workload
from tests.lab.bench.samples import ENDPOINT, load_of
from tests.server.serving import Running, serving

MIXED = Workload(records=30, size_min=5, size_max=50)


@pytest.fixture
def running(tmp_path: Any) -> Any:
    with serving(tmp_path, http_port=0, frame_port=0) as running:
        yield running


def endpoint_of(running: Running, protocol: str = "resp", password: str = "") -> Endpoint:
    host, port = running.address(protocol)
    return Endpoint(protocol, Target(host, port, password=password))


def calls(running: Running, name: str) -> int:
    def count(server: Any) -> int:
        return {entry.name: entry.calls for entry in server.node.commands.statistics()}.get(name, 0)

    return running.call(count)


def keys(running: Running) -> int:
    return running.call(lambda server: server.store.stats()["num_keys"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("clients", "depth", "requests"), [(1, 1, 50), (7, 3, 500), (10, 100, 99), (3, 1, 1)]
)
def test_every_request_is_sent_once_and_answered(running, clients, depth, requests):
    workload = Workload(read=0, update=1, records=20)
    load = load_of(endpoint_of(running), workload, clients=clients, depth=depth, requests=requests)
    measured = run_load(load)
    assert (measured.requests, measured.errors, measured.unsent) == (requests, 0, 0)
    assert (calls(running, "set"), calls(running, "get")) == (requests, 0)
    assert 0 < measured.overall.percentile(50) <= measured.overall.maximum
    assert keys(running) <= 20


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http", "frame"])
def test_reads_find_the_preloaded_keys(running, protocol):
    updates: list[tuple[str, int]] = []
    load = load_of(endpoint_of(running, protocol), MIXED, depth=4, requests=400, fill=True)
    measured = run_load(load, lambda title, done, seconds: updates.append((title, done)))
    assert (measured.requests, measured.errors, measured.misses) == (400, 0, 0)
    assert keys(running) == 30
    assert 150 < measured.latencies[READ].count < 250
    assert measured.latencies[READ].count + measured.latencies[UPDATE].count == 400
    assert ("fill", 30) in updates
    assert updates[-1] == ("load", 400)
    assert measured.fill_s > 0


def test_reads_of_missing_keys_count_as_misses(running):
    measured = run_load(load_of(endpoint_of(running), Workload(read=1, update=0), requests=100))
    assert (measured.misses, measured.errors) == (100, 0)


@pytest.mark.slow
def test_every_ycsb_workload_runs_without_a_miss(running):
    for letter, mix in YCSB.items():
        with running.connect() as client:
            client.ask(b"FLUSHALL")
        workload = Workload(records=100, size_min=20, size_max=20, **mix)
        load = load_of(endpoint_of(running), workload, depth=3, requests=300, fill=True)
        measured = run_load(load)
        assert (measured.requests, measured.errors, measured.misses) == (300, 0, 0)
        for kind, share in enumerate(workload.shares):
            assert (measured.latencies[kind].count > 0) == (share > 0), (letter, KINDS[kind])
        assert keys(running) == 100 + measured.latencies[INSERT].count
        if letter == "e":
            assert calls(running, "scanrange") == measured.latencies[SCAN].count


@pytest.mark.slow
def test_scans_work_over_http(running):
    workload = Workload(read=0, update=0, scan=1, records=50)
    measured = run_load(load_of(endpoint_of(running, "http"), workload, requests=50, fill=True))
    assert (measured.requests, measured.errors) == (50, 0)


def test_an_open_loop_keeps_its_rate(running):
    load = load_of(endpoint_of(running), MIXED, requests=300, rate=1000, clients=4)
    measured = run_load(load)
    assert measured.requests == 300
    assert measured.unsent == 0
    # The last one is due after 299 ms: sooner would be too fast, whatever the machine does.
    assert measured.seconds >= 0.299


@pytest.mark.slow
@pytest.mark.parametrize("rate", [None, 2000.0])
def test_several_processes_share_a_load(running, rate):
    workload = Workload(read=0, update=0.5, insert=0.5, records=10)
    load = load_of(
        endpoint_of(running), workload, clients=5, requests=401, processes=2, rate=rate, fill=True
    )
    updates: list[int] = []
    measured = run_load(load, lambda title, done, seconds: updates.append(done))
    assert (measured.requests, measured.errors) == (401, 0)
    assert calls(running, "set") == 401 + 10
    assert keys(running) == 10 + measured.latencies[INSERT].count  # none inserted twice
    assert measured.overall.count == 401


def test_a_workers_error_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    endpoint = Endpoint("resp", Target("127.0.0.1", port))
    with pytest.raises(ConnectionLost, match="cannot connect"):
        run_load(load_of(endpoint, processes=2))


def test_a_worker_gets_the_password_but_not_in_its_arguments(tmp_path, monkeypatch):
    started: list[tuple[str, ...]] = []
    original = asyncio.create_subprocess_exec

    async def noting(*arguments: str, **options: Any) -> Any:
        started.append(arguments)
        return await original(*arguments, **options)

    monkeypatch.setattr(asyncio, "create_subprocess_exec", noting)
    with serving(tmp_path, password="a secret") as running:
        endpoint = endpoint_of(running, password="a secret")
        measured = run_load(load_of(endpoint, MIXED, processes=2, requests=20))
    assert measured.requests == 20
    assert started == [(sys.executable, "-m", "marram.lab.bench.worker")] * 2


@pytest.mark.slow
@pytest.mark.parametrize("protocol", ["resp", "http", "frame"])
def test_the_right_password_is_accepted_and_a_missing_one_refused(tmp_path, protocol):
    with serving(tmp_path, password="pw", http_port=0, frame_port=0) as running:
        with pytest.raises(ServerError, match=r"(?i)noauth|password"):
            run_load(load_of(endpoint_of(running, protocol)))
        endpoint = endpoint_of(running, protocol, "pw")
        assert run_load(load_of(endpoint, MIXED, requests=10)).requests == 10


@pytest.mark.slow
def test_error_replies_are_counted(tmp_path):
    with serving(tmp_path, memory_limit=3000) as running:
        workload = Workload(read=0, update=1, records=1000, size_min=2000, size_max=2000)
        measured = run_load(load_of(endpoint_of(running), workload, clients=1, requests=10))
        assert (measured.requests, measured.errors) == (10, 9)  # the first one found room
        assert "OOM" in measured.last_error
        large = replace(workload, size_min=4000, size_max=4000)
        with pytest.raises(ServerError, match="OOM"):
            run_load(load_of(endpoint_of(running), large, clients=1, requests=10))
        with pytest.raises(ServerError, match="OOM"):
            run_fill(endpoint_of(running), large)


def test_an_unreachable_server_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as unused:
        port = unused.getsockname()[1]
    with pytest.raises(ConnectionLost, match="cannot connect"):
        run_load(load_of(Endpoint("resp", Target("127.0.0.1", port))))


def test_shares_add_up_to_the_load():
    load = load_of(ENDPOINT, clients=7, requests=100, rate=30.0, processes=3)
    shares = [load.share(number) for number in range(3)]
    assert sum(one.clients for one in shares) == 7
    assert sum(one.requests or 0 for one in shares) == 100
    assert sum(one.rate or 0 for one in shares) == pytest.approx(30)
    assert not any(one.fill for one in shares)


@pytest.mark.parametrize("tls", [None, Tls(ca="/ca.pem")])
def test_a_load_and_what_it_measured_survive_json(tls):
    load = load_of(
        Endpoint("http", Target("h", 1, password="p", tls=tls)), MIXED, requests=None, seconds=2.5
    )
    assert Load.from_json(json.loads(json.dumps(load.as_json()))) == load
    measured = Measured(seconds=1.5, errors=2, last_error="x", unsent=3)
    measured.latencies[READ].record(5)
    measured.waited.record(7)
    again = Measured.from_json(json.loads(json.dumps(measured.as_json())))
    assert again.as_json() == measured.as_json()


@pytest.mark.parametrize(
    "options",
    [
        {"requests": None},
        {"seconds": 1.0},
        {"clients": 0},
        {"depth": 0},
        {"processes": 3},
        {"requests": 1, "processes": 2},
        {"rate": 0.0},
        {"requests": 0},
        {"requests": None, "seconds": -1.0},
    ],
)
def test_an_invalid_load_is_refused(options):
    with pytest.raises(InvalidArgument):
        load_of(**options)
    with pytest.raises(InvalidArgument, match="ranges"):
        load_of(Endpoint("frame", Target("h", 1)), Workload(**YCSB["e"]))


@pytest.mark.parametrize("kind", [LoopAlarm, TimerAlarm])
def test_an_alarm_rings_once_for_its_last_time_and_not_before(kind):
    async def main() -> None:
        loop = asyncio.get_running_loop()
        rung: list[float] = []
        done = asyncio.Event()

        def ring() -> None:
            rung.append(loop.time())
            done.set()

        alarm = kind(ring)
        started = loop.time()
        alarm.set(3600 * 10**9)
        alarm.set(20_000_000)
        await asyncio.wait_for(done.wait(), 20)
        assert rung[0] - started > 0.018
        alarm.set(10**6)
        alarm.close()
        alarm.close()
        await asyncio.wait([asyncio.ensure_future(asyncio.Event().wait())], timeout=0.01)
        assert len(rung) == 1

    asyncio.run(main())


def test_without_a_timer_descriptor_the_loops_own_timer_serves(monkeypatch):
    monkeypatch.setattr("marram.lab.bench.pacing.ctypes.CDLL", lambda *_, **__: object())

    async def main() -> None:
        assert isinstance(make_alarm(lambda: None), LoopAlarm)

    asyncio.run(main())
