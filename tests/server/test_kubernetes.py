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
from tests.server.test_tls import Office

MANIFEST = (Path(__file__).parents[2] / "deploy/kubernetes/marram.yaml").read_text()
DOMAIN = "marram.storage.svc"

# The script asks real servers. It prints the flags that would start its own, or that it waits.
STAND_INS = r"""
marram() {
    "$PYTHON" -m marram $(echo "$@" | sed -E "
        s,//marram-1[^?]*,//127.0.0.1:$FIRST,
        s,//marram-2[^?]*,//127.0.0.1:$SECOND,")
}
sleep() { echo waits; exit; }
"""


def flags_of(pod: str, directory: Path, first: int, second: int, **options: str) -> str:
    """What a pod gives to `marram serve`, if marram-1 and marram-2 have these RESP ports."""
    script = textwrap.dedent(MANIFEST.partition("- |\n")[2].partition("          env:\n")[0])
    environ = {
        **os.environ,
        **{f"MARRAM_{name.upper()}": value for name, value in options.items()},
        "PYTHON": sys.executable,
        "FIRST": str(first),
        "SECOND": str(second),
        "POD": pod,
        "NAMESPACE": "storage",
        "MARRAM_DIR": str(directory),
    }
    return subprocess.check_output(
        ["sh", "-c", STAND_INS + script.replace("exec marram serve", "echo")],
        env=environ,
        text=True,
        timeout=4 * DEADLINE_S,
    ).strip()


@pytest.mark.slow
@pytest.mark.parametrize("has_tls", [False, True])
def test_the_first_pod_founds_a_cluster_only_if_both_others_are_in_none(
    tmp_path: Path, has_tls: bool
) -> None:
    office, down = Office(tmp_path), free_port()
    own = office.issue("server")
    tls = {"tls_cert": own["cert"], "tls_key": own["key"], "tls_client_ca": office.ca}
    tls = tls if has_tls else {}

    def cluster_of(first: int, second: int, directory: Path = tmp_path) -> str:
        flags = flags_of("marram-0", directory, first, second, **tls)
        return flags.removeprefix("--cluster ").split()[0]

    with (
        serving(tmp_path / "a", frame_port=0, cluster=f"127.0.0.1:{down}", **tls) as joining,
        serving(tmp_path / "b", frame_port=0, cluster="new", **tls) as founder,
    ):
        waiting, member = joining.address()[1], founder.address()[1]
        assert cluster_of(waiting, waiting) == "new"
        assert cluster_of(waiting, down) == "waits"
        assert cluster_of(down, member) == f"marram-2.{DOMAIN}:7381"
        has_not_joined = tmp_path / "a" / "data"
        assert (has_not_joined / "member").exists()
        assert cluster_of(waiting, member, has_not_joined) == f"marram-2.{DOMAIN}:7381"
    assert cluster_of(down, down, tmp_path / "b" / "data") == f"marram-1.{DOMAIN}:7381"


def test_a_pod_uses_its_ports_and_names_that_every_namespace_resolves(tmp_path: Path) -> None:
    flags = flags_of("marram-2", tmp_path, 0, 0, frame_port="9001")
    assert flags == f"--cluster marram-0.{DOMAIN}:9001 --announce marram-2.{DOMAIN}"


def test_a_pod_without_peers_founds_and_one_in_maintenance_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PEERS", "")
    assert flags_of("marram-0", tmp_path, 0, 0).startswith("--cluster new ")
    monkeypatch.setenv("MAINTENANCE", "yes")
    assert flags_of("marram-0", tmp_path, 0, 0) == "waits"


def test_the_pods_start_together_because_none_is_ready_alone() -> None:
    assert "\n  podManagementPolicy: Parallel\n" in MANIFEST
