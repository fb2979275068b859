"""The start script of deploy/kubernetes/marram.yaml never founds a second cluster."""

from __future__ import annotations

import os
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

from tests.ports import free_port
from tests.server.serving import DEADLINE_S, serving

MANIFEST = (Path(__file__).parents[2] / "deploy/kubernetes/marram.yaml").read_text()

# The script asks real servers. It prints the command that would start its own, or that it waits.
STAND_INS = """
marram() { "$PYTHON" -m marram "$@"; }
sleep() { echo waits; exit; }
"""


def started_with(pod: str, directory: Path, first: int, second: int) -> str:
    """What a pod gives to --cluster, if marram-1 and marram-2 have these RESP ports."""
    script = textwrap.dedent(MANIFEST.partition("- |\n")[2].partition("          env:\n")[0])
    script = script.replace("marram-1.marram marram-2.marram", f"{first} {second}")
    script = script.replace("$other:7379", "127.0.0.1:$other").replace("exec marram serve", "echo")
    environ = {**os.environ, "PYTHON": sys.executable, "HOSTNAME": pod}
    done = subprocess.run(
        ["sh", "-c", STAND_INS + script],
        env={**environ, "MARRAM_DIR": str(directory)},
        capture_output=True,
        text=True,
        check=True,
        timeout=4 * DEADLINE_S,
    )
    return done.stdout.removeprefix("--cluster ").split()[0]


@pytest.mark.slow
def test_the_first_pod_founds_a_cluster_only_if_both_others_are_in_none(tmp_path: Path) -> None:
    down = free_port()
    with (
        serving(tmp_path / "a", frame_port=0, cluster=f"127.0.0.1:{down}") as joining,
        serving(tmp_path / "b", frame_port=0, cluster="new") as founder,
    ):
        waiting, member = joining.address()[1], founder.address()[1]
        assert started_with("marram-0", tmp_path, waiting, waiting) == "new"
        assert started_with("marram-0", tmp_path, waiting, down) == "waits"
        assert started_with("marram-0", tmp_path, member, down) == f"{member}:7381"
    assert started_with("marram-0", tmp_path / "b" / "data", down, down) == "marram-1.marram:7381"
    assert started_with("marram-2", tmp_path, down, down) == "marram-0.marram:7381"


def test_the_pods_start_together_because_none_is_ready_alone() -> None:
    assert "\n  podManagementPolicy: Parallel\n" in MANIFEST
