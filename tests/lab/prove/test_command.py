"""`marram prove` passes what keeps its promises, and fails what does not.

TEST_DEPTH=1 runs every system; tests/lab/prove/planted.py plants bugs for it.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from marram.cli.app import run
from marram.lab.prove.run import SYSTEMS
from tests.depth import DEPTH, SEED
from tests.lab.prove.planted import BUGS, planted

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="`marram prove` needs Linux")

Capture = pytest.CaptureFixture[str]


RUNS = {"cluster": "--seconds 3 --rate 30 --faults isolate"}
if DEPTH >= 1:
    RUNS = {system: "--seconds 20" for system in SYSTEMS if system != "redis-failover"}


@pytest.fixture
def folder() -> Iterator[Path]:
    """One that PostgreSQL's user can enter, unlike those of pytest."""
    with tempfile.TemporaryDirectory() as path:
        Path(path).chmod(0o711)
        yield Path(path)


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("system", RUNS)
def test_a_system_passes_and_a_forged_history_does_not(
    system: str, folder: Path, capsys: Capture
) -> None:
    options = f"{RUNS[system]} --seed {SEED} --calm 0 --keep --json"
    code = run(["prove", system, *options.split(), f"--dir={folder}"])
    out, err = capsys.readouterr()
    if "is not installed" in err:
        pytest.skip(err)
    (result,) = json.loads(out)["runs"]
    assert (code, result["findings"]) == (0, [])
    assert result["transactions"] and result["faults"]
    assert bool(result["steps"].get("commit")) == bool(SYSTEMS[system].shards)
    with Path(result["folder"], "history.jsonl").open("a") as history:
        print(json.dumps([0, 1.0, 2.0, "ok", [["append", "{a}list0", -1]], ""]), file=history)
        print(json.dumps([0, 3.0, 4.0, "ok", [["read", "{a}list0", []]], ""]), file=history)
    assert run(["prove", "--check", result["folder"], "--json"]) == 1
    assert "lost write" in capsys.readouterr().out


@pytest.mark.slow
def test_a_store_that_does_not_sync_loses_writes_in_a_power_cut(
    tmp_path: Path, capsys: Capture
) -> None:
    # Long enough for several cuts: one that comes just after a checkpoint has nothing to undo.
    options = ["--durability=none", "--faults=power", "--calm=0", "--seconds=16", "--seed=3"]
    code = run(["prove", "embedded", *options, f"--dir={tmp_path}"])
    report = capsys.readouterr().out
    if "no C compiler" in report:
        pytest.skip("no C compiler is installed")
    assert code == 1
    for said in (
        "embedded: FAILED",
        "lost write: ",
        "--durability none",
        "were not synced are undone",
    ):
        assert said in report
    assert str(next(tmp_path.iterdir())) in report


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        ("server --faults move", "server has no fault 'move': choose from kill, "),
        ("cluster --durability none", "cluster always syncs"),
        ("--rate 10000 --seconds 3600", "lower --rate or --seconds"),
        ("127.0.0.1", "is not one of 'embedded'"),
        ("--check .", "is not the folder of a run"),
    ],
)
def test_a_plan_that_cannot_run_is_refused_at_once(
    arguments: str, said: str, capsys: Capture
) -> None:
    assert run(["prove", *arguments.split()]) == 2
    assert said in capsys.readouterr().err


def test_every_bug_can_still_be_planted() -> None:
    for bug in BUGS.values():
        compile(planted(bug), bug.file, "exec")
