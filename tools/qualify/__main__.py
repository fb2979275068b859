"""Runs the steps that have not yet passed on the committed `src`, and records each result.

    make qualify                        all of them; run it again to resume
    make qualify ARGS="soak stress"     only these
    make qualify ARGS="--affected size" after a fix: only `size` loses its result

The exit code is 0 once all steps that were asked for have passed.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor, as_completed
from pathlib import Path

from tools.qualify.results import Results
from tools.qualify.running import Clone, git, source_of
from tools.qualify.steps import STAGES, STEPS, Step

ROOT = Path(__file__).resolve().parents[2]
_BUILD = Step("build", "", "MARRAM_REQUIRE_COMPILED=1 make install tools", ("gcc",), counts={})


def run_stage(clone: Clone, steps: list[Step], results: Results) -> None:
    """Run these steps side by side, and save each result at once."""
    print(f"== {', '.join(step.name for step in steps)}", flush=True)
    with ThreadPoolExecutor(len(steps)) as threads:
        try:
            running = {
                threads.submit(
                    clone.run, step, results.source, results.failed_seeds.get(step.name, [])
                ): step
                for step in steps
            }
            for ended in as_completed(running):
                step, (result, failed_seeds) = running[ended], ended.result()
                results.record(step.name, result, failed_seeds)
                results.save()
                outcome = f"FAILED: {result.why_failed}" if result.why_failed else "passed"
                print(f"{step.name} {outcome}; {result.minutes} min; {clone.log(step)}", flush=True)
        except BaseException:
            clone.stop()
            raise


def qualify(names: list[str], affected: list[str] | None, folder: Path) -> bool:
    """Run those of these steps that are due, and return whether all of them have passed."""
    results = Results.load()
    results.move_to(source_of(ROOT), STEPS.keys() - affected if affected else ())
    results.save()
    if due := {name for name in names if not results.has_passed(name)}:
        clone = Clone(folder)
        clone.check_out(ROOT)
        print(f"== building {results.source.commit} in {folder}", flush=True)
        built, _ = clone.run(_BUILD, results.source, [])
        if built.why_failed:
            sys.exit(f"the build has failed: {built.why_failed}; see {clone.log(_BUILD)}")
        for stage in STAGES:
            if steps := [step for step in stage if step.name in due]:
                run_stage(clone, steps, results)
    print(results.table(STEPS.values()))
    print("Run `make pages`, and commit the results.")
    return all(map(results.has_passed, names))


def main() -> None:
    """The command line."""
    parser = argparse.ArgumentParser("make qualify ARGS=", description=__doc__.partition("\n")[0])
    parser.add_argument("steps", nargs="*", metavar="STEP", help=f"of {', '.join(STEPS)}")
    parser.add_argument(
        "--affected",
        nargs="+",
        metavar="STEP",
        help="the only steps that the changes of src since the last run can affect",
    )
    # Outside the checkout, the clone's tools cannot find the checkout's configuration files.
    usual = Path(tempfile.gettempdir(), "marram-qualify")
    parser.add_argument("--dir", type=Path, default=usual, help="for the clone and the logs")
    given = parser.parse_args()
    if unknown := {*given.steps, *(given.affected or ())} - STEPS.keys():
        parser.error(f"there is no step {', '.join(unknown)}; the steps are {', '.join(STEPS)}")
    if git(ROOT, "status", "--porcelain", "--", "src"):
        parser.error("src must have no uncommitted changes, because the last commit is qualified")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    try:
        sys.exit(not qualify(given.steps or list(STEPS), given.affected, given.dir.resolve()))
    except KeyboardInterrupt:
        sys.exit("interrupted; the next run resumes with the step that was running")


if __name__ == "__main__":
    main()
