"""What there is to scrape: documented, and what alerts and boards name."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import urllib.request
from types import SimpleNamespace
from typing import Any

import pytest
from prometheus_client import generate_latest
from prometheus_client.core import HistogramMetricFamily

from marram.server.config import OPTIONS
from marram.server.metrics import _duration_lines
from tests.repo.test_documents import ROOT, check_page
from tests.server.serving import serving

DEPLOY = ROOT / "deploy"
_FAMILY = re.compile(r"^# HELP (\S+) (.*)\n# TYPE \S+ (\w+)$", re.MULTILINE)
_ENDINGS = ("_bucket", "_sum", "_count")

INTRODUCTION = """# Metrics

A server has these at `GET /metrics`, for Prometheus. If it has a password, send that as HTTP Basic
([users](access.md#users)). The names are stable. Metrics of the `lsm` engine, of clusters and of
replicas appear only where these are in use. Job queues have
[gauges of their own](#queues).
"""
QUEUES = """
## Queues

Scrape `/metrics/queues` of a server, or of each node of a cluster. The user needs `+@read` for
`marram-queues/*`. A scrape counts all jobs, a few at a time. Without a server,
`marram queue list --prometheus` prints the same text. A queue without jobs and schedules has no
gauges. `deploy/prometheus` has such a scrape, and an alert for dead jobs.

* `marram_queue_jobs{queue,state}`: the number of jobs.
* `marram_queue_oldest_ready_seconds{queue}`: the time since the oldest ready job was first due.
* `marram_queue_longest_running_seconds{queue}`: the longest time that a running job has taken.
* `marram_queue_schedule_last_timestamp_seconds{queue,schedule}`: when a schedule last fired or was
  skipped; at first, when it was declared."""

SERVERS: tuple[dict[str, Any], ...] = (
    {"engine": "lsm", "cluster": "new", "frame_port": 0},
    {"replica_of": "127.0.0.1:1"},
)
"""Between them they have every figure."""


@pytest.fixture(scope="module")
def families(tmp_path_factory: pytest.TempPathFactory) -> dict[str, tuple[str, str]]:
    """(kind, help) of every metric, by name."""
    found: dict[str, tuple[str, str]] = {}
    for options in SERVERS:
        directory = tmp_path_factory.mktemp("server")
        with serving(directory, http_port=0, **options) as running:
            host, port = running.address("http")
            with urllib.request.urlopen(f"http://{host}:{port}/metrics", timeout=30) as answer:
                text = answer.read().decode()
        for name, help, kind in _FAMILY.findall(text):
            found.setdefault(name, (kind, help))
    return found


def test_the_page_about_metrics_lists_every_one(families: dict[str, tuple[str, str]]) -> None:
    rows = ["| metric | kind | meaning |", "|---|---|---|"]
    rows += [f"| `{name}` | {kind} | {help} |" for name, (kind, help) in families.items()]
    check_page("metrics.md", "\n".join([INTRODUCTION, *rows, QUEUES]))


def test_alerts_and_board_name_metrics_that_exist(families: dict[str, tuple[str, str]]) -> None:
    board = json.loads((DEPLOY / "grafana" / "marram.json").read_text())
    queries = [target["expr"] for panel in board["panels"] for target in panel["targets"]]
    assert len(queries) > 10
    queries.append((DEPLOY / "prometheus" / "alerts.yml").read_text())
    known = set(families) | {
        name + ending
        for name, (kind, _) in families.items()
        if kind == "histogram"
        for ending in _ENDINGS
    }
    known |= set(re.findall(r"marram_queue_\w+", QUEUES))
    named = {name for text in queries for name in re.findall(r"\b(?:marram|process)_\w+", text)}
    assert named <= known


def test_alerts_fire_when_they_should() -> None:
    promtool = shutil.which("promtool")
    if promtool is None:
        pytest.skip("promtool is missing: Debian's package prometheus has it")
    done = subprocess.run(
        [promtool, "test", "rules", "alerts_test.yml"],
        cwd=DEPLOY / "prometheus",
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_options_in_the_files_to_deploy_exist() -> None:
    known = {option.flag for option in OPTIONS} | {option.variable for option in OPTIONS}
    known.add("--probe")  # a flag of the command, but no option of the server
    named: set[str] = set()
    for path in DEPLOY.rglob("*"):
        text = path.read_text() if path.is_file() else ""
        named |= set(re.findall(r"\bMARRAM_[A-Z_]+\b", text))
        for line in re.findall(r"marram serve.*|\[serve.*", text):
            named |= set(re.findall(r"--[a-z][a-z-]+", line))
    assert {"MARRAM_CLUSTER", "--announce", "MARRAM_PASSWORD"} <= named
    assert named - {"MARRAM_REQUIRE_COMPILED"} <= known


def test_the_durations_of_commands_have_the_text_that_prometheus_client_writes() -> None:
    entry = SimpleNamespace(name="config|get", timed_calls=4, usec=1500, histogram_us=[0] * 32)
    for bucket in 0, 1, 24, 25:
        entry.histogram_us[bucket] = 1
    bounds = [repr(4**n / 1e6) for n in range(13)]
    family = HistogramMetricFamily("marram_command_duration_seconds", "", labels=["command"])
    buckets = zip([*bounds, "+Inf"], [1, *[2] * 11, 3, 4], strict=True)
    family.add_metric([entry.name], list(buckets), 0.0015)
    _, _, expected = generate_latest(SimpleNamespace(collect=lambda: [family])).split(b"\n", 2)
    assert _duration_lines([entry, SimpleNamespace(timed_calls=0)]) == expected
