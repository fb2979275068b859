"""The comparisons of `marram bench`: every subcommand, run for real on little."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from marram.cli.app import run
from marram.lab.bench.comparisons.peers import peers
from marram.lab.bench.comparisons.results import check, read_result, write_result
from tests.benchmarks.samples import server_sample
from tests.cli.running import DEADLINE_S, Cli
from tests.lab.bench.samples import load_sample


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary, lambda words: run(["bench", *words]))


@pytest.fixture
def hasty(monkeypatch):
    """Background work is short after so little, few requests are sent, pytest's garbage stays."""
    monkeypatch.setattr("marram.lab.bench.comparisons.resources.SETTLED_S", 0.05)
    monkeypatch.setattr("marram.lab.bench.workload.POOL_REQUESTS_UNKNOWN", 1000)
    monkeypatch.setattr("gc.collect", lambda: 0)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["server", "--only", "put"], "there is no row 'put'"),
        (["server", "--against", "oracle"], "not installed: oracle"),
        (["embedded", "--engines", "oracle"], "there is no store 'oracle'"),
        (["embedded", "--keys", "5"], "at least 100 keys"),
        (["replication", "--only", "speed"], "there is no part speed"),
        (["replication", "--replicas", "0"], "1 to 8 replicas"),
    ],
)
def test_bad_usage_is_reported(cli, words, message):
    done = cli(*words)
    assert done.code == 2
    assert message in done.err.decode()


def test_stores_are_compared_and_the_result_kept_and_drawn(cli, tmp_path, hasty):
    kept = tmp_path / "e.json"
    done = cli(
        "embedded",
        "--keys",
        "1000",
        "--quick",
        "--engines",
        "marram-memory,sqlite3,dict",
        "--dir",
        tmp_path,
        "--output",
        kept,
        "--plot",
        tmp_path / "e.png",
        "--json",
    )
    assert done.code == 0
    result = check(json.loads(done.text))
    assert set(result["stores"]) == {"marram-memory", "sqlite3", "dict"}
    assert set(result["ratios"]) == {"marram-memory / sqlite3", "marram-memory / dict"}
    assert b"round 1 of 1: sqlite3" in done.err
    assert read_result(str(kept)) == result
    assert (tmp_path / "e.png").stat().st_size > 10_000


@pytest.mark.slow
@pytest.mark.redis
@pytest.mark.skipif(not peers()[0], reason="needs redis-server or valkey-server")
@pytest.mark.parametrize("tool", [True, False])
def test_servers_are_compared_in_alternating_pairs(cli, tmp_path, hasty, monkeypatch, tool):
    if tool and not shutil.which("redis-benchmark"):
        pytest.skip("needs redis-benchmark")
    monkeypatch.setattr("marram.lab.bench.comparisons.peers.has_redis_benchmark", lambda: tool)
    # 2,000 requests: redis-benchmark reports an infinite rate for a run within one millisecond.
    monkeypatch.setattr("marram.lab.bench.comparisons.compare_servers.QUICK", 50)
    monkeypatch.setattr("marram.lab.bench.comparisons.compare_servers._LATENCY_S", 15.0)
    peer = peers()[0][0].name
    done = cli(
        "server",
        "--quick",
        "--pairs",
        "2",
        "--against",
        peer,
        "--only",
        "set-50",
        "--only",
        "incr-50",
        "--only",
        "mixed-50",
        "--only",
        "latency",
        "--only",
        "memory",
        "--dir",
        tmp_path,
        "--plot",
        tmp_path / "s.png",
        "--json",
    )
    assert done.code == 0, done
    result = check(json.loads(done.text))
    rows = {row["name"]: row for row in result["rows"]}
    wanted = ["set-50", "incr-50", "mixed-50", "latency", "memory"]
    assert list(rows) == [name for name in wanted if tool or name != "incr-50"]
    for row in rows.values():
        assert [set(pair) for pair in row["pairs"]] == [{peer, "marram"}] * 2
        ratios = [pair["marram"] / pair[peer] for pair in row["pairs"]]
        assert row["ratios"][peer]["min"] == pytest.approx(min(ratios), abs=0.01)
    order = [line for line in done.err.decode().splitlines() if line.startswith("set-50 ")]
    assert len(order) == 2
    assert order[0].index(peer) < order[0].index("marram")
    reported = rows["set-50"]["measured_by"]
    assert reported.startswith("redis-benchmark" if tool else "marram bench --")
    said = next(line for line in done.err.decode().splitlines() if "highest rates" in line)
    highest = [float(text.replace(",", "")) for text in re.findall(r" ([0-9,]+)/s[,;]", said)]
    assert len(highest) == 2
    assert rows["latency"]["rate_per_s"] == pytest.approx(min(highest) / 2, abs=1)
    assert rows["memory"]["medians"]["marram"] > 10
    assert (b"incr-50 is left out" in done.err) == (not tool)
    assert [one.name for one in tmp_path.iterdir()] == ["s.png"]


@pytest.mark.slow
def test_replication_is_measured_kept_and_drawn(cli, tmp_path, hasty):
    kept, drawn = tmp_path / "r.json", tmp_path / "r.png"
    done = cli(
        "replication",
        "--quick",
        "--replicas",
        "1",
        "--clients",
        "4",
        "--seconds",
        "2",
        "--rate",
        "500",
        "--lag-seconds",
        "3",
        "--catch-up",
        "20000",
        "--dir",
        tmp_path,
        "--output",
        kept,
        "--plot",
        drawn,
        "--json",
    )
    assert done.code == 0, done
    result = check(json.loads(done.text))
    assert read_result(str(kept)) == result
    assert [row["name"] for row in result["set_ups"]] == [
        "alone",
        "1 replica",
        "1 replica, 1 received",
        "1 replica, 1 on disk",
    ]
    for row in result["set_ups"]:
        assert row["medians"]["requests_per_s"] > 0
        assert row["medians"]["primary_cpu_ms"] > 0
        assert (row["medians"]["replica_cpu_ms"] > 0) == bool(row["replicas"])
    assert result["lag"]["requests"] + result["lag"]["unsent"] == 150
    assert result["lag"]["samples"] > 0
    assert [row["level"] for row in result["failover"]] == ["local", "1 on disk"]
    assert result["failover"][1]["lost"] == 0
    assert all(row["acknowledged"] > 0 and row["written_ms"] for row in result["failover"])
    assert [(row["writes"], row["by"]) for row in result["catch_up"]] == [
        (2000, "the log"),
        (125, "the log"),
    ]
    assert drawn.read_bytes().startswith(b"\x89PNG")
    assert {one.name for one in tmp_path.iterdir()} == {"r.json", "r.png"}


@pytest.mark.slow
def test_parts_of_replication_can_be_left_out_and_lost_writes_fail(
    cli, tmp_path, hasty, monkeypatch
):
    monkeypatch.setattr(
        "marram.lab.bench.comparisons.measure_replication.lost_writes", lambda result: ["2 lost"]
    )
    done = cli(
        "replication",
        "--quick",
        "--replicas",
        "1",
        "--clients",
        "2",
        "--only",
        "throughput",
        "--durability",
        "none",
        "--dir",
        tmp_path,
    )
    assert done.code == 1
    assert done.err.decode().splitlines()[-1] == "Error: 2 lost"
    assert "1 replica" in done.text
    for word in ("received", "lag", "killed", "catching up"):
        assert word not in done.text.replace("--only throughput", "")


def test_rows_can_be_listed(cli):
    text = cli.ok("server", "--list", "--only", "get-*")
    assert [line.split()[0] for line in text.splitlines()] == ["get-50", "get-50-p16"]


def test_without_a_peer_there_is_nothing_to_compare_with(cli, monkeypatch):
    monkeypatch.setattr("marram.lab.bench.comparisons.peers.peers", lambda: ([], []))
    done = cli("server", "--quick")
    assert done.code == 1
    assert "there is no server to compare with" in done.error


def test_interrupted_it_leaves_nothing_behind(tmp_path):
    command = [
        sys.executable,
        "-m",
        "marram",
        "bench",
        "embedded",
        "--keys",
        "100",
        "--rounds",
        "1000",
        "--engines",
        "dict",
        "--dir",
        str(tmp_path),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stderr is not None
        while not process.stderr.readline().startswith(b"round 1 "):
            assert process.poll() is None
        process.send_signal(signal.SIGINT)
        out, err = process.communicate(timeout=DEADLINE_S)
    assert process.returncode == 130
    assert out == b""
    assert b"Traceback" not in err
    assert list(tmp_path.iterdir()) == []


def test_results_are_drawn_again(cli, tmp_path):
    for name, result in (("a", load_sample()), ("b", server_sample())):
        write_result(result, str(tmp_path / f"{name}.json"))
    first, second = (str(tmp_path / f"{name}.json") for name in "ab")
    text = cli.ok("plot", first, second)
    pictures = [Path(line) for line in text.splitlines()]
    assert [path.name for path in pictures] == ["a.png", "b.png"]
    both = tmp_path / "both.png"
    assert cli.ok("plot", first, first, "--plot", both) == f"{both}\n"
    for path in (*pictures, both):
        assert path.read_bytes().startswith(b"\x89PNG")
    assert "only results of the kind 'load'" in cli("plot", first, second, "--plot", both).error


def test_a_file_that_is_not_a_result_is_reported(cli, tmp_path):
    path = tmp_path / "other.json"
    path.write_text("{}")
    done = cli("plot", path)
    assert (done.code, done.error) == (1, f"Error: {path}: this is not a result of marram bench")
