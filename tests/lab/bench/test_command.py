"""marram bench on the command line, run for real on little."""

from __future__ import annotations

import json
from typing import Any

import pytest

from marram.lab.bench.command import _live
from tests.cli.running import Cli
from tests.lab.bench.samples import load_of
from tests.server.serving import serving

SMALL = ("--requests", "300", "--clients", "3", "--keys", "9")


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.mark.slow
def test_without_a_server_it_starts_one_of_its_own(cli, tmp_path):
    text = cli.ok("bench", "--dir", tmp_path, *SMALL)
    assert "300 requests in" in text
    assert "p99.9" in text
    assert "durability: sync" in text
    assert list(tmp_path.iterdir()) == []


@pytest.mark.slow
def test_json_is_the_result(cli, tmp_path):
    text = cli.ok(
        "bench",
        "--dir",
        tmp_path,
        "--durability",
        "none",
        "--engine",
        "lsm",
        "--protocol",
        "frame",
        *SMALL,
        "--read-ratio",
        "0",
        "--size",
        "0-9",
        "--json",
    )
    result = json.loads(text)
    assert (result["requests"], result["errors"], result["unsent"]) == (300, 0, 0)
    assert result["settings"]["size_bytes"] == [0, 9]
    assert result["settings"]["mix"] == {"update": 1.0}
    assert result["about"]["durability"] == "none"
    assert result["about"]["versions"] == {"marram (lsm)": result["about"]["marram"]}
    assert {"p50", "p99", "p99.9", "max"} < set(result["latency_ms"])


@pytest.mark.slow
def test_a_load_goes_to_the_server_that_is_named(cli, tmp_path, monkeypatch):
    monkeypatch.setenv("MARRAM_PASSWORD", "pw")
    with serving(tmp_path, password="pw", durability="interval") as running:
        host, port = running.address()
        result = json.loads(
            cli.ok("bench", "--connect", f"{host}:{port}", *SMALL, "--ycsb", "A", "--json")
        )
        keys = running.call(lambda server: server.store.stats()["num_keys"])
    assert keys == 9
    assert result["about"]["durability"] == "interval"
    assert result["settings"]["distribution"] == "zipfian"
    assert result["settings"]["size_bytes"] == [1000, 1000]
    assert result["fill"]["records"] == 9


def test_no_fill_leaves_out_the_load_phase(cli, tmp_path):
    with serving(tmp_path) as running:
        host, port = running.address()
        named = ("bench", "--connect", f"{host}:{port}", *SMALL, "--read-ratio", "1", "--json")
        result = json.loads(cli.ok(*named, "--no-fill"))
    assert (result["fill"], result["misses"]) == (None, 300)


@pytest.mark.slow
def test_an_open_loop_of_seconds_by_two_processes(cli, tmp_path):
    text = cli.ok(
        "bench",
        "--dir",
        tmp_path,
        "--rate",
        "500",
        "--seconds",
        "0.5",
        "--processes",
        "2",
        "--clients",
        "4",
        "--keys",
        "9",
        "--json",
    )
    result = json.loads(text)
    assert result["requests"] == 250
    assert result["settings"]["rate_per_s"] == 500


@pytest.mark.slow
def test_the_passwords_of_urls_are_in_no_result(cli, tmp_path):
    with serving(tmp_path, password="a-secret") as running:
        host, port = running.address()
        url = f"marram://:a-secret@{host}:{port}"
        text = cli.ok("bench", "--connect", url, *SMALL, "--json")
    assert "a-secret" not in text
    assert f"marram://***@{host}:{port}" in json.loads(text)["about"]["command"]


def test_error_replies_make_it_fail(cli, tmp_path):
    with serving(tmp_path, memory_limit=3000) as running:
        host, port = running.address()
        done = cli(
            "bench",
            "--connect",
            f"{host}:{port}",
            "--requests",
            "10",
            "--clients",
            "1",
            "--size",
            "2000",
            "--read-ratio",
            "0",
            "--no-fill",
        )
    assert done.code == 1
    assert "9 error replies, the last one: OOM" in done.error
    assert "10 requests in" in done.text


def test_on_a_terminal_it_shows_how_far_it_is_and_how_fast(monkeypatch, capfd):
    monkeypatch.setattr("marram.lab.bench.command._SHOWN_EVERY_S", 0.01)
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "100")
    for plan in (
        load_of(requests=1000, fill=True),
        load_of(requests=None, seconds=2.0, fill=True),
    ):
        with _live(plan) as on_progress:
            assert on_progress is not None
            on_progress("fill", 50, 0.5)
            on_progress("load", 500, 1.0)
            on_progress("load", 501, 1.001)  # too soon to draw again
        shown = capfd.readouterr().err
        assert "fill" in shown
        assert "100/s" in shown
        assert "500/s" in shown
        assert "501" not in shown
    monkeypatch.setattr("sys.stderr.isatty", lambda: False)
    with _live(load_of()) as on_progress:
        assert on_progress is None


def test_an_unreachable_server_is_reported_in_one_line(cli):
    done = cli("bench", "--connect", "127.0.0.1:1")
    assert done.code == 1
    assert done.error.startswith("Error: cannot connect to 127.0.0.1:1")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["--requests", "5", "--seconds", "5"], "either a number of requests or"),
        (["--ycsb", "a", "--read-ratio", "1"], "--ycsb sets the mix"),
        (["--size", "5-4"], "the smaller size first"),
        (["--size", "big"], "neither a number of bytes"),
        (["--processes", "3", "--clients", "2"], "every process must have at least one client"),
        (["--connect", "h:1", "--durability", "none"], "for a temporary server"),
        (["--connect", "ftp://h"], "ftp://"),
        (["--connect", "h:1", "--connect", "h:1"], "names a server twice"),
        (["--protocol", "frame", "--ycsb", "e"], "no ranges"),
        (["--rate", "0"], "--rate"),
        (["nonsense"], "nonsense"),
    ],
)
def test_bad_usage_is_reported(cli, words, message):
    done = cli("bench", *words)
    assert done.code == 2
    assert message in done.error


@pytest.mark.slow
def test_several_servers_have_the_same_load_in_turns(cli, tmp_path):
    with serving(tmp_path / "a") as one, serving(tmp_path / "b", http_port=0) as other:
        first, second = (
            "{}:{}".format(*one.address()),
            "http://{}:{}".format(*other.address("http")),
        )
        text = cli.ok(
            "bench", "--connect", first, "--connect", second, "--rounds", "2", *SMALL, "--json"
        )
    result = json.loads(text)
    assert [len(figures["p99_ms"]) for figures in result["servers"].values()] == [2, 2]
    (ratios,) = result["ratios"].values()
    assert ratios["requests_per_s"]["median"] > 0
