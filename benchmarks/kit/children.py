"""Runs work in child processes, and limits their memory.

Each turn of an embedded store runs in a new process, so that it inherits no threads, caches or
garbage from another turn. The children are forked, so the work may be any closure.

Threading: the main thread, in a process that has no other.
"""

from __future__ import annotations

import gc
import json
import multiprocessing
import os
import pickle
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from multiprocessing.connection import Connection, wait
from pathlib import Path
from typing import TypeAlias, TypeVar

import marram
from benchmarks.kit.rounds import Failed, Figures

T = TypeVar("T")

Meet: TypeAlias = Callable[[], object]
"""Returns when all children have called it."""

_FORK = multiprocessing.get_context("fork")
_SILENCE_S = 600
_LEAVING_S = 30
_MEMORY_GROUPS = Path("/sys/fs/cgroup/memory")


class Killed(Failed):
    """A child got SIGKILL, which is how the kernel enforces a memory limit."""


def together(count: int, work: Callable[[int, Meet], T]) -> list[T]:
    """Run work(number, meet) in `count` children at once, and return their results.

    If one of them fails, the others are killed. Raises Failed, Killed.
    """
    barrier, children, results = _FORK.Barrier(count), {}, {}

    def main(number: int, sender: Connection) -> None:
        gc.freeze()  # a collection would copy all of the parent's pages
        sender.send(work(number, barrier.wait))

    with ExitStack() as stack:
        for number in range(count):
            receiver, sender = _FORK.Pipe(duplex=False)
            child = children[receiver] = _FORK.Process(target=main, args=(number, sender))
            stack.enter_context(receiver)
            with sender:
                child.start()
            stack.callback(child.join)
            stack.callback(child.kill)
        while waiting := [each for each in children if each not in results]:
            ready = wait(waiting, _SILENCE_S)
            if not ready:
                raise Failed(f"a child process has not finished in {_SILENCE_S} s")
            for receiver in (each for each in waiting if each in ready):
                try:
                    results[receiver] = receiver.recv()
                except EOFError:
                    children[receiver].join()
                    code = children[receiver].exitcode
                    kind = Killed if code == -signal.SIGKILL else Failed
                    raise kind(f"a child process ended with code {code}") from None
        for child in children.values():
            child.join(_LEAVING_S)
    return [results[receiver] for receiver in children]


def in_child(work: Callable[[], T]) -> T:
    """Run `work` in one child, and return its result. Raises as together() does."""
    return together(1, lambda _number, _meet: work())[0]


def in_new_python(program: str, folder: str | Path) -> bytes:
    """Run a program in a new interpreter, which caches bytecode, and return what it prints."""
    # Python runs with -S, because an environment's .pth files import modules that are measured.
    paths = [str(Path(marram.__file__).parents[1]), *(at for at in sys.path if "-packages" in at)]
    variables = os.environ | {"PYTHONPATH": os.pathsep.join(paths), "PYTHONDONTWRITEBYTECODE": ""}
    return subprocess.check_output([sys.executable, "-S", "-c", program], cwd=folder, env=variables)


def interpreted(work: Callable[[], Figures]) -> Figures:
    """Run `work`, which must be picklable, in a process without marram's compiled modules."""
    program = "import json, pickle, sys; print(json.dumps(pickle.load(sys.stdin.buffer)()))"
    variables = os.environ | {"MARRAM_PURE": "1", "MARRAM_REQUIRE_COMPILED": ""}
    command = [sys.executable, "-c", program]
    return dict(
        json.loads(subprocess.check_output(command, input=pickle.dumps(work), env=variables))
    )


def summed(count: int, work: Callable[[int, Meet], Figures]) -> Figures:
    """Run as together() does, and add up the children's rates row by row."""
    found = together(count, work)
    return {row: sum(figures[row] for figures in found) for row in found[0]}


class MemoryGroup:
    """A control group that limits the memory of its processes, including their page cache."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder

    def join(self) -> None:
        """Move this process into the group. What it has allocated so far does not count."""
        (self.folder / "cgroup.procs").write_text(str(os.getpid()))


@contextmanager
def memory_group(limit_bytes: int) -> Iterator[MemoryGroup]:
    """Create a group, and remove it afterwards. Raises Failed if the system refuses.

    It lies within this process's own group, so every limit on this process still applies.
    """
    groups = dict(line.split(":", 2)[1:] for line in Path("/proc/self/cgroup").read_text().split())
    if "memory" not in groups:
        raise Failed("memory cannot be limited: that needs the memory controller of cgroup v1")
    folder = _MEMORY_GROUPS / groups["memory"].lstrip("/") / f"marram-bench-{os.getpid()}"
    try:
        folder.mkdir()
    except OSError as error:
        raise Failed(f"memory cannot be limited: {error}") from None
    try:
        (folder / "memory.limit_in_bytes").write_text(str(limit_bytes))
        (folder / "memory.swappiness").write_text("0")
        yield MemoryGroup(folder)
    finally:
        deadline = time.monotonic() + _LEAVING_S
        while (folder / "cgroup.procs").read_text() and time.monotonic() < deadline:
            time.sleep(0.05)  # a store's own child processes may outlive it for a moment
        folder.rmdir()
