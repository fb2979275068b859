"""A machine of a run: one program with its data, and the faults of processes, disks and clocks.

A machine is a folder. `data` has the program's files, and `log` its output. Its disk and its wall
clock are those of the real machine, seen through a library that only its processes load (shim.c).
So no fault needs root, and none reaches another process.

A power cut kills the processes, and then undoes writes that no sync has covered: all of them, or
all from some point on. Changes of directories count as durable at once.

Not here: links between machines (relay.py), and which programs run (systems.py).
Threading: one thread changes a machine.
"""

from __future__ import annotations

import ctypes
import mmap
import os
import shutil
import signal
import struct
import subprocess
import sys
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import Final, NamedTuple

import marram
from marram.compiled import VARIABLES
from marram.errors import Error, Unsupported
from marram.lab.prove import supervisor

_CONTROL_BYTES: Final = 32  # struct control in shim.c
_CLOCK_AHEAD_S, _IS_FULL, _SYNC_MS = range(3)
_RECORD: Final = struct.Struct("6q")
_POLL_S: Final = 0.005
_STOP_S: Final = 15.0


def build_shim(folder: Path) -> Path:
    """Compile shim.c into the folder, and return the library's path. Raises Unsupported."""
    compiler, library = shutil.which("cc") or shutil.which("gcc"), folder / "shim.so"
    if compiler is None:
        raise Unsupported("no C compiler is installed (Debian: apt-get install gcc)")
    source = Path(__file__).with_name("shim.c")
    command = [compiler, "-shared", "-fPIC", "-w", "-o", str(library), str(source)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise Unsupported(f"{compiler} cannot build {source}: {done.stderr.strip()[:200]}")
    try:
        ctypes.CDLL(str(library))
    except OSError as error:  # a file system that is mounted with noexec
        raise Unsupported(f"a library cannot be loaded from {folder}: {error}") from None
    return library


class Machine:
    """Runs `command` in `folder`.

    data: the folder on its disk, which machines may share; by default its own.
    shim: from build_shim(); without it the disk and the clock cannot fail.
    """

    def __init__(self, folder: Path, shim: Path | None = None, data: Path | None = None) -> None:
        self.name: str = folder.name
        self.folder = folder
        self.data: Path = data or folder / "data"
        self.command: Sequence[str] = ()
        self.user: int | None = None
        """The user that the program runs as, if root starts it; None for this process's."""
        self.pid: int = 0
        """The program's process id; 0 while the program is meant to be down."""
        self._shim = shim
        self._supervisors: list[subprocess.Popen[bytes]] = []
        self._journals = self.data.with_name("shim")
        folder.mkdir(parents=True, exist_ok=True)
        self._journals.mkdir(exist_ok=True)
        with (self._journals / "control").open("a+b") as file:
            file.truncate(_CONTROL_BYTES)
            self._control = memoryview(mmap.mmap(file.fileno(), _CONTROL_BYTES)).cast("q")

    # -- processes ---------------------------------------------------------------------------------

    def start(self) -> None:
        """Start the program, without waiting until it is ready. Raises Error."""
        # The user's settings for marram, etcd and PostgreSQL would change what is tested.
        env = {
            name: text
            for name, text in os.environ.items()
            if not name.startswith(("MARRAM_", "ETCD_", "PG", "NOTIFY_")) or name in VARIABLES
        }
        here = str(Path(marram.__file__).parents[1])
        env["PYTHONPATH"] = os.pathsep.join(filter(None, (here, env.get("PYTHONPATH"))))
        if self._shim is not None:
            env["LD_PRELOAD"] = f"{env.get('LD_PRELOAD', '')} {self._shim}".strip()
            env |= {"PROVE_SHIM": str(self._journals), "PROVE_DATA": str(self.data)}
        command = [sys.executable, "-I", "-S", supervisor.__file__, str(self.user or "")]
        command += self.command
        with (self.folder / "log").open("ab") as log:
            started = subprocess.Popen(
                command,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                env=env,
                cwd=self.folder,
                process_group=0,
            )
        self._supervisors.append(started)
        assert started.stdout is not None
        with started.stdout:
            self.pid = int(started.stdout.readline() or 0)
        if not self.pid:
            raise Error(f"{self.name} did not start: {self.last_words()}")

    @property
    def has_died(self) -> bool:
        """Whether the program has ended, although it was not killed."""
        return self.pid > 0 and supervisor.state_and_parent(self.pid)[0] == "Z"

    def last_words(self) -> str:
        """The last line of its log."""
        lines = (self.folder / "log").read_text(errors="replace").strip().splitlines()
        return lines[-1][:300] if lines else "it printed nothing"

    def send_signal(self, number: int) -> None:
        """Send a signal to the program, if it is up."""
        if self.pid:
            os.kill(self.pid, number)

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Ask the program to end, and kill what is left after _STOP_S."""
        self.send_signal(number)
        deadline = time.monotonic() + _STOP_S
        while self.pid and not self.has_died and time.monotonic() < deadline:
            time.sleep(10 * _POLL_S)
        self.kill()

    def kill(self, *, spares_children: bool = False) -> None:
        """Kill the program and its descendants with SIGKILL, and wait until they have ended."""
        self.send_signal(signal.SIGKILL)
        while self.pid and not self.has_died:
            time.sleep(_POLL_S)
        self.pid = 0
        while self._supervisors and not spares_children:
            self._supervisors.pop().communicate()

    def processes(self) -> list[int]:
        """The pids of the program and its descendants, including those from before a restart."""
        return [pid for each in self._supervisors for pid in supervisor.descendants(each.pid)]

    # -- the disk and the clock --------------------------------------------------------------------

    def set_clock(self, ahead_s: int) -> None:
        """Step the wall clock, so that it is that far ahead of the real one."""
        self._control[_CLOCK_AHEAD_S] = ahead_s

    def set_full(self, is_full: bool) -> None:
        """While the disk is full no file can grow, and it reports no free space."""
        self._control[_IS_FULL] = is_full

    def set_slow(self, sync_ms: int) -> None:
        """Delay every sync by `sync_ms`."""
        self._control[_SYNC_MS] = sync_ms

    def lose_unsynced(self, random: Random) -> int:
        """Undo writes that were not synced, and return how many. Kill all writers first."""
        born_ns = ctypes.CDLL(str(self._shim)).born_ns
        born_ns.restype = ctypes.c_int64
        unsynced, lost = _unsynced(self._journals), 0
        loses_all = random.random() < 0.5
        for path in filter(Path.is_file, sorted(self.data.rglob("*"))):
            with path.open("r+b", buffering=0) as file:
                changes = unsynced.get((path.stat().st_ino, born_ns(file.fileno())), [])
                kept = 0 if loses_all else random.randint(0, len(changes))
                for change in reversed(changes[kept:]):
                    os.pwrite(file.fileno(), change.old_bytes, change.offset)
                    file.truncate(change.old_size)
                    lost += 1
        return lost


class _Change(NamedTuple):
    number: int
    old_size: int
    offset: int
    old_bytes: bytes


def _unsynced(journals: Path) -> dict[tuple[int, int], list[_Change]]:
    """Read and delete the journals. Return each file's changes since its last sync, in order."""
    changes: defaultdict[tuple[int, int], list[_Change]] = defaultdict(list)
    synced: defaultdict[tuple[int, int], int] = defaultdict(int)
    for path in journals.glob("journal.*"):
        for (number, inode, born_ns, old_size, offset, length), old in _records(path.read_bytes()):
            if length < 0:
                synced[inode, born_ns] = max(number, synced[inode, born_ns])
            else:
                changes[inode, born_ns].append(_Change(number, old_size, offset, old))
        path.unlink()
    return {
        file: sorted(change for change in found if change.number > synced[file])
        for file, found in changes.items()
    }


def _records(journal: bytes) -> Iterator[tuple[tuple[int, ...], bytes]]:
    """Yield each record's fields and old bytes. Skip a torn record: its write never happened."""
    at = 0
    with suppress(struct.error):
        while True:
            fields = _RECORD.unpack_from(journal, at)
            start = at + _RECORD.size
            at = start + max(0, fields[-1])
            if at > len(journal):
                return
            yield fields, journal[start:at]
