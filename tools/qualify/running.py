"""Runs steps in a clone, so that neither uncommitted files nor edits during the run affect them.

Not here: which steps are due (__main__.py).
Threading: a thread for each step of a stage; stop() from any thread.
"""

from __future__ import annotations

import math
import os
import shutil
import signal
import subprocess
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path

from tools.qualify.results import Result, Source
from tools.qualify.steps import LIMIT_MINUTES, PACKAGES, Step

_GRACE_S = 20


class Stopped(Exception):
    """stop() has ended the script, so the step has no result."""


def git(folder: Path, *words: str | Path) -> str:
    """Run git in a folder, and return its output. Raises CalledProcessError."""
    return subprocess.check_output(["git", "-C", folder, *words], text=True).strip()


def source_of(checkout: Path) -> Source:
    """The source of a checkout's last commit."""
    commit = git(checkout, "log", "-1", "--format=%H", "--", "src")
    return Source(git(checkout, "rev-parse", "HEAD:src"), commit[:8])


def why_unable(step: Step) -> str:
    """What this machine lacks for a step; "" if nothing."""
    missing = [name for name in step.needs if name != "root" and not shutil.which(name)]
    if "root" in step.needs and os.geteuid():
        return "it needs root"
    if "micromamba" in missing:
        return "it needs micromamba"
    packages = " ".join(PACKAGES.get(name, name) for name in missing)
    return packages and f"it needs `apt install {packages}`"


class Clone:
    """A clone in `folder`/clone, which is kept between runs with all that was built in it.

    Each script's output is in `folder`/NAME.log.
    """

    def __init__(self, folder: Path, limit_s: float = 60 * LIMIT_MINUTES) -> None:
        self._folder = folder
        self._clone = folder / "clone"
        self._limit_s = limit_s
        self._stopping = threading.Event()

    def check_out(self, origin: Path) -> None:
        """Bring the clone to the last commit of `origin`."""
        self._clone.mkdir(parents=True, exist_ok=True)
        git(self._clone, "init", "--quiet")
        git(self._clone, "fetch", "--quiet", origin, "HEAD")
        git(self._clone, "checkout", "--quiet", "--force", "-B", "qualified", "FETCH_HEAD")

    def log(self, step: Step) -> Path:
        """The file with a step's output."""
        return self._folder / f"{step.name}.log"

    def run(self, step: Step, source: Source, failed: list[int]) -> tuple[Result, list[int]]:
        """Run a step, also with its `failed` seeds. Returns its result, and the seeds that failed.

        Raises Stopped.
        """
        began, counts, seeds = time.monotonic(), Counter[str](), []
        why_failed = why_unable(step)
        self.log(step).write_text("")
        for variables in () if why_failed else step.runs(source.seed, failed):
            why_failed, output = self._run_script(step, variables)
            counts.update(step.counted(output))
            if why_failed:
                seeds = step.failed_seeds(variables, output)
                break
        for what in step.counts:
            if counts[what] < (wanted := step.at_least.get(what, 1)) and not why_failed:
                why_failed = f"it had {counts[what]} {what}, and must have {wanted}"
        minutes = math.ceil((time.monotonic() - began) / 60)
        return Result(source.tree, source.commit, minutes, dict(counts), why_failed), seeds

    def stop(self) -> None:
        """End the scripts that run."""
        self._stopping.set()

    def _run_script(self, step: Step, variables: Mapping[str, str]) -> tuple[str, str]:
        """Return why the script has failed, or "", and its output."""
        # The outer make's variables, such as ARGS, must not reach the inner one.
        inherited = ("MAKE", "MFLAGS", "ARGS", "MARRAM_", "TEST_", "PYTHON")
        environment = {k: v for k, v in os.environ.items() if not k.startswith(inherited)}
        work = tempfile.mkdtemp(prefix=f"qualify-{step.name}-")
        # PostgreSQL runs as another user, who must reach its files.
        os.chmod(work, 0o711)
        environment |= {**variables, "WORK": work}
        if step.needs:
            environment["TEST_PROGRAMS"] = "required"
        with self.log(step).open("a+", errors="replace") as log:
            start = log.tell()
            script = subprocess.Popen(
                ["bash", "-euc", step.script],
                cwd=self._clone,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
            why_failed = self._await(script)
            if why_failed:
                log.write(f"\nThe step's files are in {work}.\n")
            else:
                shutil.rmtree(work)
            log.seek(start)
            return why_failed, log.read()

    def _await(self, script: subprocess.Popen[bytes]) -> str:
        deadline = time.monotonic() + self._limit_s
        try:
            while script.poll() is None:
                if self._stopping.wait(0.05):
                    raise Stopped
                if time.monotonic() > deadline:
                    return f"it took more than {self._limit_s / 60:.0f} min"
            return f"its exit code was {script.returncode}" if script.returncode else ""
        finally:
            # Interrupt first, so that the tests can stop the servers that have left their group.
            with suppress(ProcessLookupError, subprocess.TimeoutExpired):
                os.killpg(script.pid, signal.SIGINT)
                script.wait(_GRACE_S)
            with suppress(ProcessLookupError):
                os.killpg(script.pid, signal.SIGKILL)
            script.wait()
