"""Runs seeds, several at a time: `python -m tests.system.stress 1-100 250`. See CONTRIBUTING.md."""

from __future__ import annotations

import argparse
import os
import re
import resource
import shutil
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from marram.lab.prove.machine import Machine, build_shim
from tests.depth import seeds_in
from tests.system.stress.plan import Plan, draw
from tests.system.stress.processes import PATIENCE_S, exit_status
from tests.system.stress.seeds import OF_CI, OF_FAULTS

_MEMORY = "/dev/shm"
_ALARMS = re.compile(
    r"Traceback \(most recent|Fatal Python error|Exception ignored|never (awaited|retrieved)"
    r"|Sanitizer|: runtime error: "
)


def parse_seeds(words: list[str]) -> list[int]:
    """The seeds that words such as "7", "1-100", "3,5", "ci" and "faults" name."""
    named = {"ci": OF_CI, "faults": OF_FAULTS}
    seeds: list[int] = []
    for word in " ".join(words).replace(",", " ").split():
        seeds += named.get(word) or seeds_in(word)
    return seeds


def run_seed(plan: Plan, folder: Path, shim: Path) -> str:
    """Run a plan in an empty folder. Returns what is wrong, or ""."""
    knobs = ",".join(f"{name}={value}" for name, value in plan.knobs().items())
    (folder / "knobs").write_text(knobs)
    paths = [str(Path(__file__).parents[3]), os.environ.get("PYTHONPATH", "")]
    machine = Machine(folder)
    machine.command = [
        "env",
        f"MARRAM_KNOBS={knobs}",
        f"PYTHONPATH={os.pathsep.join(filter(None, paths))}",
        "PYTHONFAULTHANDLER=1",
        sys.executable,
        "-m",
        "tests.system.stress.run",
        str(plan.seed),
        str(shim),
    ]
    machine.start()
    try:
        deadline = time.monotonic() + 10 * PATIENCE_S
        while not machine.has_died and time.monotonic() < deadline:
            time.sleep(0.05)
        status = exit_status(machine) if machine.has_died else "none: it hangs"
    finally:
        machine.kill()
    wrong = [path.read_text() for path in folder.glob("failure")]
    for log in sorted([*folder.rglob("log"), *folder.rglob("owner.log")]):
        text = log.read_text(errors="replace") if log.is_file() else ""
        if alarm := _ALARMS.search(text):
            start = text.rfind("\n", 0, alarm.start()) + 1
            wrong.append(f"{log}:\n{text[start : start + 2500]}")
    if status and not wrong:
        wrong.append(f"the run's status is {status}: {machine.last_words()}")
    return "\n".join(wrong)


def _new_folder(plan: Plan, parent: str | None) -> Path:
    """Most runs are in memory, where that has room: it is quicker, and changes the timing."""
    has_room = os.path.isdir(_MEMORY) and shutil.disk_usage(_MEMORY).free > 4 << 30
    is_in_memory = has_room and plan.random("disk").random() < 0.8
    parent = parent or (_MEMORY if is_in_memory else None)
    return Path(tempfile.mkdtemp(prefix=f"stress-{plan.seed}-", dir=parent))


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.system.stress", description=__doc__)
    parser.add_argument("seeds", nargs="+", help='such as 7, 1-100 or 3,5; "ci": those of CI')
    parser.add_argument("--jobs", type=int, default=2 * (os.cpu_count() or 1))
    parser.add_argument(
        "--only",
        action="append",
        default=[],
        metavar="FEATURE",
        help='skip the seeds that lack this, such as "engine lsm"',
    )
    parser.add_argument("--first", action="store_true", help="stop at the first failure")
    parser.add_argument("--plans", action="store_true", help="only print what the seeds draw")
    parser.add_argument("--keep", action="store_true", help="keep the files of good runs, too")
    parser.add_argument("--dir", help="where the runs have their files")
    given = parser.parse_args()
    plans = [draw(seed) for seed in parse_seeds(given.seeds)]
    plans = [plan for plan in plans if not given.only or plan.features() >= set(given.only)]
    if given.plans:
        print(*plans, sep="\n\n")
        return 0
    passed, failed, stopping = [], [], threading.Event()

    def run(plan: Plan) -> None:
        if stopping.is_set():
            return
        folder, began = _new_folder(plan, given.dir), time.monotonic()
        wrong = run_seed(plan, folder, shim)
        (failed if wrong else passed).append(plan.seed)
        line = f"seed {plan.seed} ({plan.system}, {time.monotonic() - began:.1f} s)"
        if wrong:
            print(f"{line} FAILED\n{plan}\n{wrong}\nIts files are in {folder}. To repeat it:")
            print(f"    make stress SEEDS={plan.seed}\n", flush=True)
            if given.first:
                stopping.set()
        elif given.keep:
            print(f"{line} passed: {folder}", flush=True)
        else:
            print(f"{line} passed", flush=True)
            shutil.rmtree(folder)

    with tempfile.TemporaryDirectory() as tools, ThreadPoolExecutor(given.jobs) as pool:
        shim = build_shim(Path(tools))
        try:
            list(pool.map(run, plans))
        finally:
            stopping.set()
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    each_s = (usage.ru_utime + usage.ru_stime) / max(1, len(passed) + len(failed))
    print(f"{len(passed)} passed, {len(failed)} failed; {each_s:.1f} s of processor time a seed")
    if failed:
        print(f"make stress SEEDS={','.join(map(str, sorted(failed)))}")
    return 1 if failed or not passed else 0


if __name__ == "__main__":
    sys.exit(main())
