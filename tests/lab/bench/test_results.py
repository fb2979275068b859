"""What a load gave: its figures, without secrets, and its table."""

from __future__ import annotations

import pytest

from marram.lab.bench.report import print_result, short
from marram.lab.bench.results import beside_result, masked, spread
from marram.lab.bench.target import parse_endpoint
from tests.lab.bench.samples import about, load_of, load_sample, measured_sample


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("http://u:p@h:1/x", "http://***@h:1/x"),
        ("--connect marram://:p%40@h", "--connect marram://***@h"),
        ("--connect h:1", "--connect h:1"),
        ("http://h:1 a@b", "http://h:1 a@b"),
    ],
)
def test_passwords_in_urls_are_masked(text, shown):
    assert masked(text) == shown


def test_a_loads_figures_are_those_that_were_measured():
    result = load_sample()
    assert (result["requests"], result["requests_per_s"]) == (2000, 1000.0)
    latency = result["latency_ms"]
    assert latency["min"] == 1.0
    assert latency["max"] == 2.999
    assert latency["p50"] == pytest.approx(2.0, rel=0.01)
    assert latency["p99"] == pytest.approx(2.98, rel=0.01)
    assert result["kinds"]["read"]["latency_ms"]["max"] == 1.999
    assert set(result["kinds"]) == {"read", "update"}
    assert result["settings"]["mix"] == {"read": 0.5, "update": 0.5}


def test_a_spread_is_median_and_range():
    assert spread([3.0, 1.0, 2.0]) == {"median": 2.0, "min": 1.0, "max": 3.0}


def test_ratios_have_the_digits_that_say_something():
    assert [short(one) for one in (0.049, 1.0, 99.994, 432.1, 4321.0)] == [
        "0.05",
        "1.00",
        "99.99",
        "432",
        "4,321",
    ]


def test_a_table_shows_the_figures_and_what_they_were_measured_on(capsys):
    print_result(load_sample())
    out = capsys.readouterr().out
    for word in ("Some CPU", "sync", "2,000 requests in 2.00 s", "p99.9", "update", "--clients 2"):
        assert word in out
    assert "\x1b" not in out  # no colours outside a terminal


def test_servers_side_by_side_are_compared_turn_by_turn(capsys):
    loads = [load_of(), load_of(parse_endpoint("redis://127.0.0.1:6379"))]
    turns = [[measured_sample(2.0), measured_sample(seconds)] for seconds in (4.0, 1.0, 8.0)]
    result = beside_result(loads, turns, about())
    assert result["ratios"][str(loads[1].endpoint)]["requests_per_s"] == {
        "median": 2.0,
        "min": 0.5,
        "max": 4.0,
    }
    print_result(result)
    out = capsys.readouterr().out
    assert "500 [2.00 (0.50-4.00)]" in out
    assert "127.0.0.1:6379" in out
