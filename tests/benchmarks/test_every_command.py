"""The catalog has a request for every command, and the slow requests are counted."""

from __future__ import annotations

import subprocess
import sys

import pytest

from benchmarks.command_costs import sweep
from benchmarks.command_costs.catalog import CASES, LARGE, LEFT_OUT, SMALL, Case
from benchmarks.command_costs.measuring import REDIS
from benchmarks.kit.report import ROOT
from benchmarks.kit.rounds import Run
from marram.server.control.table import TABLE
from tests.benchmarks.test_parts import skip_if_it_cannot_run


def test_every_command_is_either_timed_or_left_out_for_a_reason():
    timed = {command.split()[0] for case in CASES for command in case.request.split(";")}
    left_out = " ".join(LEFT_OUT.values()).split()
    assert sorted([*timed, *left_out]) == sorted(each.name.upper() for each in TABLE.values())


def test_no_two_cases_have_the_same_request():
    assert len({case.request for case in CASES}) == len(CASES)


def test_a_request_counts_once_if_one_of_its_sizes_meets_the_whole_condition():
    microseconds = {  # marram's and Redis's, at the two sizes
        "fast": [(1, 2), (9000, 9000)],
        "three times": [(3, 1), (3, 1)],
        "slow at both": [(4, 1), (4, 1)],
        "ten times or long": [(50, 1), (5000, 1000)],
        "ten times and long": [(1, 1), (1100, 100)],
    }
    run, cases = Run("", is_tiny=False), [Case(name, "", "n", True) for name in microseconds]
    for case in cases:
        for size, (own, redis) in zip((SMALL, LARGE), microseconds[case.request], strict=True):
            run.figures[case.row(size)] = {"marram": [own], REDIS: [redis]}
    alone = Case("without a peer", "", "-", False)
    assert list(sweep.counts(run, [*cases, alone], "marram").values()) == [5, 4, 3, 1]


@pytest.mark.slow
def test_chosen_requests_are_measured_beside_another_checkout():
    skip_if_it_cannot_run("every_command")
    arguments = ["DUMP_X|XACK t<i>|^HTTL", "--against", ROOT / "src", "--tiny"]
    command = [sys.executable, "-m", "benchmarks.every_command", *arguments]
    head, *lines = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert head.split()[:3] == ["redis-server", "marram", "other"]
    assert lines[1].endswith("100000: RESTORE t 0 $DUMP_X REPLACE")
    assert lines[6].split() == ["2", "2", "requests", "compared", "with", "Redis"]
