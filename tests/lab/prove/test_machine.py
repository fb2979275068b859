"""A machine's disk and clock fail for its own processes alone, and no process outlives its run."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from marram.errors import Unsupported
from marram.lab.prove.machine import Machine, build_shim
from marram.lab.prove.supervisor import descendants, state_and_parent
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="`marram prove` needs Linux")


@pytest.fixture(scope="module")
def shim(tmp_path_factory: pytest.TempPathFactory) -> Path:
    try:
        return build_shim(tmp_path_factory.mktemp("shim"))
    except Unsupported as error:
        pytest.skip(str(error))


@pytest.fixture
def machine(tmp_path: Path, shim: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path / "machine", shim)
    machine.data.mkdir()
    yield machine
    machine.kill()


def run(machine: Machine, program: str) -> str:
    """Run Python on a machine, and return its last line of output."""
    machine.command = [sys.executable, "-I", "-S", "-c", f"import os, time\n{program}"]
    machine.start()
    until(lambda: machine.has_died, "the program to end")
    machine.kill()
    return machine.last_words()


WRITES = """
names = "data/log", "data/new", "outside"
log, new, outside = (os.open(name, os.O_CREAT | os.O_WRONLY) for name in names)
os.posix_fallocate(log, 0, 8)
os.pwrite(log, b"synced", 0)
os.fdatasync(log)
os.pwritev(log, [b"LA", b"TER"], 5)
os.ftruncate(log, 2)
os.write(new, b"unsynced")
os.write(outside, b"unsynced")
os.rename("data/log", "data/renamed")
"""


@pytest.mark.slow
def test_a_power_cut_undoes_what_was_not_synced_from_some_point_on(machine: Machine) -> None:
    seen = set()
    for seed in range(12):
        run(machine, WRITES)
        machine.lose_unsynced(Random(seed))
        seen.add(tuple(path.read_bytes() for path in sorted(machine.data.iterdir())))
        for path in machine.data.iterdir():
            path.unlink()
    assert {new for new, _ in seen} == {b"", b"unsynced"}
    assert {renamed for _, renamed in seen} == {b"synced\0\0", b"synceLATER", b"sy"}
    assert (machine.folder / "outside").read_bytes() == b"unsynced"


def test_a_full_disk_refuses_only_growth(machine: Machine) -> None:
    (machine.data / "file").write_bytes(b"old")
    machine.set_full(True)
    program = 'fd = os.open("data/file", os.O_RDWR); os.write(fd, b"new"); os.write(fd, b"er")'
    assert "No space left on device" in run(machine, program)
    assert (machine.data / "file").read_bytes() == b"new"
    assert run(machine, 'print(os.fstatvfs(os.open("data", 0)).f_bavail)') == "0"
    machine.set_full(False)
    run(machine, program)
    assert (machine.data / "file").read_bytes() == b"newer"


def test_only_the_machines_wall_clock_jumps(machine: Machine) -> None:
    machine.set_clock(-86_400)
    before = time.time() - 86_400, time.monotonic()
    wall, monotonic = map(float, run(machine, "print(time.time(), time.monotonic())").split())
    assert before[0] <= wall <= time.time() - 86_400
    assert before[1] <= monotonic <= time.monotonic()


PARENT = """
import signal, sys
from pathlib import Path
from marram.lab.prove.machine import Machine
machine = Machine(Path(sys.argv[1]))
machine.command = ["sh", "-c", "(setsid sleep 600 &); echo detached; exec sleep 600"]
machine.start()
while machine.last_words() != "detached": pass
machine.send_signal(signal.SIGSTOP)
print(flush=True)
input()
"""


def test_stopped_and_detached_processes_end_when_the_command_is_killed(tmp_path: Path) -> None:
    command = [sys.executable, "-c", PARENT, str(tmp_path / "machine")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as parent:
        assert parent.stdout.readline()
        started = descendants(parent.pid)
        assert len(started) == 3  # the supervisor, the program, and the one that has detached
        parent.send_signal(signal.SIGKILL)
    until(lambda: all(state_and_parent(pid)[0] == "Z" for pid in started), "all to end")
