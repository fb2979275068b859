"""`make qualify` counts a step only for the source on which it has passed."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from tests.repo.test_documents import ROOT, check
from tools.qualify.results import Result, Results, Source
from tools.qualify.running import Clone
from tools.qualify.steps import STEPS, Step

OLD, NEW = Source("1" * 40, "aaaaaaaa"), Source("2" * 40, "bbbbbbbb")


@pytest.fixture
def clone(tmp_path: Path) -> Clone:
    (tmp_path / "clone").mkdir()
    return Clone(tmp_path)


def step(script: str, **fields) -> Step:
    return Step("one", "One", script, **{"counts": {}, **fields})


def passed_on(source: Source) -> Results:
    results = Results(source)
    for name in ("one", "two"):
        results.record(name, Result(source.tree, source.commit, 3, {"tests": 1200}), ())
    return results


def test_the_manual_has_the_results_that_are_kept() -> None:
    check(ROOT / "docs/internals/campaign.md", "campaign", Results.load().table(STEPS.values()))


def test_every_step_is_a_script_whose_targets_exist() -> None:
    rules = (ROOT / "Makefile").read_text() + (ROOT / "tests/system/targets.mk").read_text()
    targets = set(re.findall(r"(?m)^([\w-]+):", rules))
    for each in STEPS.values():
        subprocess.run(["bash", "-nc", each.script], check=True)
        assert set(re.findall(r" (test-[\w-]+)", each.script)) <= targets


def test_a_run_resumes_from_the_file_until_the_source_changes(tmp_path: Path) -> None:
    passed_on(OLD).save(path := tmp_path / "results.json")
    results = Results.load(path)
    results.move_to(OLD)
    assert results.has_passed("one")
    results.move_to(NEW)
    assert not results.has_passed("one")
    assert results.table([step("")]).endswith("| not run |")


def test_the_table_says_which_results_were_carried_over_a_fix() -> None:
    results = passed_on(OLD)
    results.move_to(NEW, carried=["one", "never run"])
    assert [results.has_passed(name) for name in ("one", "two", "never run")] == [
        True,
        False,
        False,
    ]
    results.record("two", Result(NEW.tree, NEW.commit, 3, {}), ())
    assert "ran on it are `two`. The others ran on `aaaaaaaa`" in results.table([step("")])


def test_a_failed_seed_runs_again_on_every_later_source(clone: Clone) -> None:
    script = f'echo "got $SEEDS"; echo "seed {OLD.seed + 1} failed"; false'
    drawing = step(script, seeds=3, failed_seed=r"seed (\d+) failed")
    results = Results(OLD)
    results.record("one", *clone.run(drawing, OLD, []))
    assert not results.has_passed("one")
    clone.run(drawing, NEW, results.failed_seeds["one"])
    assert f"got {NEW.seed}-{NEW.seed + 2},{OLD.seed + 1}\n" in clone.log(drawing).read_text()


def test_a_step_with_one_seed_runs_once_more_for_each_that_has_failed(clone: Clone) -> None:
    result, seeds = clone.run(step("test $SEED != 7"), NEW, [5, 7])
    assert (result.why_failed, seeds) == ("its exit code was 1", [7])


def test_a_step_fails_if_it_cannot_run_or_has_done_too_little(clone: Clone) -> None:
    lacking, _ = clone.run(step("true", needs=("no-such-program",)), NEW, [])
    assert lacking.why_failed == "it needs `apt install no-such-program`"
    counts = {"faults": r"(\d+) faults"}
    few = step("echo 2 faults, 3 faults", counts=counts, at_least={"faults": 6})
    assert clone.run(few, NEW, [])[0].why_failed == "it had 5 faults, and must have 6"


def test_a_step_that_takes_too_long_is_ended(clone: Clone, tmp_path: Path) -> None:
    result, _ = Clone(tmp_path, limit_s=0).run(step("exec sleep 600"), NEW, [])
    assert result.why_failed.startswith("it took more than")
