"""Runs one program, and kills it with all its descendants when this process's stdin ends.

`marram prove` holds the other end of stdin. However `marram prove` exits, even by SIGKILL, the
kernel closes that end. Descendants that have detached themselves are found too, because orphans
become children of this process. The first line of stdout is the program's pid; the program's output
goes to stderr.

The arguments are the user id to run the program as, or "", and the program's command line. The
program is not reaped until the end, so that no other process can get its pid. This module runs as a
script, with only the standard library, and so starts in milliseconds.

Threading: one thread.
"""

from __future__ import annotations

import ctypes
import os
import signal
import sys
from contextlib import suppress

_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36


def state_and_parent(pid: int) -> tuple[str, int]:
    """A process's state as a letter ("Z": it has ended), and its parent's pid."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as file:
            state, parent, _ = file.read().rpartition(b") ")[2].split(maxsplit=2)
    except (OSError, ValueError):
        return "Z", 0
    return state.decode(), int(parent)


def descendants(root: int) -> list[int]:
    """The pids of a process's children, of their children, and so on."""
    pids = [int(name) for name in os.listdir("/proc") if name.isdigit()]
    parents = {pid: state_and_parent(pid)[1] for pid in pids}
    found = [root]
    for parent in found:
        found += [pid for pid in pids if parents[pid] == parent]
    return found[1:]


def _supervise(user: str, *command: str) -> None:
    prctl = ctypes.CDLL(None).prctl
    prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    pid = os.fork()
    if not pid:
        if user:
            os.setgroups([])
            os.setgid(int(user))
            os.setuid(int(user))
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
        os.dup2(2, 1)
        os.execvp(command[0], command)
    with suppress(OSError):
        os.write(1, b"%d\n" % pid)
        os.read(0, 1)
    with suppress(ChildProcessError):  # no child is left
        while True:
            for pid in descendants(os.getpid()):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
            os.wait()


if __name__ == "__main__":
    # The kernel sends SIGHUP to a process group that loses its parent while a member is stopped.
    signal.signal(signal.SIGHUP, lambda *_: None)
    _supervise(*sys.argv[1:])
