"""The child processes of PosixEnv.spawn(), and the pipes between a child and its parent.

* A child inherits only stderr, and an unlocked descriptor of the directory that it works in.
* A child ends when this process does, however that happens. The child checks for this itself
  (parent_channel()): its input ends or, if a forked process keeps that open, its parent id changes.
* A killed child is waited for, so it leaves no zombie and none of its writes is still in flight.

Not here: the env of a child (posix.py), and processes that outlive their parent (processes.py).
Threading: a child may be killed from any thread, also while another one waits on its pipes.
"""

from __future__ import annotations

import os
import select
import subprocess
import sys
import threading
from collections.abc import Callable
from typing import IO, Final

from marram.foundation.env.api import Channel
from marram.foundation.env.file import NO_FD
from marram.foundation.env.polling import READABLE, WRITABLE, new_poll

_NICE = 5
# How often an idle child checks that its parent is alive. Nearly always its input ends first.
_LOOK_S = 5.0
# How often idle() is called while this process waits for a child.
_IDLE_S = 0.25
# How long to wait for a killed child. One that is stuck in a call to a failing disk may never die,
# and that must not hang the caller.
_KILL_S = 10.0

ISOLATED: Final = ("-P", "-S")
"""Flags that keep a child's Python from importing from its directory, and from running `site`.

module_paths() supplies the search path instead.
"""

_KEPT_VARIABLES: Final = (
    "PYTHONHOME",  # Python may be unable to start without it
    "PYTHON_GIL",  # marram needs the GIL
    "PYTHONDONTWRITEBYTECODE",  # these two say where Python may write
    "PYTHONPYCACHEPREFIX",
)

# Not `python -m`, which would search the current directory and PYTHONPATH first. The standard
# library comes first here, so that no module installed next to marram can shadow it.
_CHILD = """
import sys
sys.path += sys.argv[5:]
import importlib
importlib.import_module(sys.argv[1]).main()
"""


class PosixChild:
    """A process that runs a module's main(). path, fd: its directory; or "" and NO_FD."""

    __slots__ = ("_owner", "_pipes", "_process", "_receiving", "_sending", "pid")

    def __init__(self, module: str, path: str, fd: int) -> None:
        command = [sys.executable, *ISOLATED, "-c", _CHILD, module]
        command += [str(os.getpid()), path, str(fd), *module_paths()]
        self._process: subprocess.Popen[bytes] = subprocess.Popen(
            command,
            env=isolated_variables(),
            bufsize=0,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            close_fds=True,
            pass_fds=(fd,) if path else (),
            # A new session has no terminal, so Ctrl-C does not reach the child.
            start_new_session=True,
        )
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._sending: IO[bytes] = self._process.stdin
        self._receiving: IO[bytes] = self._process.stdout
        self._pipes = threading.Lock()  # held while a pipe is used, or closed
        self._owner = os.getpid()
        self.pid = self._process.pid

    def send(self, data: bytes, idle: Callable[[], None] = lambda: None) -> None:
        """See api.Child."""
        with self._pipes:
            fd = self._sending.fileno() if not self._sending.closed else NO_FD
            _write_all(fd, data, _IDLE_S, idle)

    def receive(self, size: int, idle: Callable[[], None] = lambda: None) -> bytes:
        """See api.Child."""
        with self._pipes:
            fd = self._receiving.fileno() if not self._receiving.closed else NO_FD
            return _read_all(fd, size, _IDLE_S, idle)

    def kill(self) -> None:
        """See api.Child."""
        if os.getpid() != self._owner:
            return  # this is a forked copy, and the helper belongs to the parent
        self._process.kill()
        try:
            self._process.wait(_KILL_S)
        except subprocess.TimeoutExpired:
            return  # a thread may still be waiting on the pipes, so leave them open
        # The process has ended, so any thread that waited on a pipe returns and frees the lock.
        with self._pipes:
            self._sending.close()
            self._receiving.close()

    def __del__(self) -> None:
        # When the interpreter exits, the child's input ends, and the child exits by itself.
        if hasattr(self, "pid") and not sys.is_finalizing():
            self.kill()


class _ParentChannel:
    __slots__ = ("_input", "_output", "_parent")

    def __init__(self, input_fd: int, output_fd: int, parent: int) -> None:
        self._input = input_fd
        self._output = output_fd
        self._parent = parent

    def send(self, data: bytes, idle: Callable[[], None] = lambda: None) -> None:
        self._check_parent()
        _write_all(self._output, data, _LOOK_S, idle)

    def receive(self, size: int, idle: Callable[[], None] = lambda: None) -> bytes:
        def look() -> None:
            self._check_parent()
            idle()

        return _read_all(self._input, size, _LOOK_S, look)

    def _check_parent(self) -> None:
        """Notice the parent's end even if a forked process keeps the pipes open."""
        if os.getppid() != self._parent:
            raise EOFError("the parent process is gone")


def parent_channel() -> Channel:
    """The channel to the process that started this one with spawn(). Call it once, at startup.

    From then on print() goes to stderr. After the parent has ended, the channel's methods raise
    EOFError or OSError. So a child that is busy for long should send something now and then.
    """
    input_fd, output_fd = os.dup(0), os.dup(1)
    nothing = os.open(os.devnull, os.O_RDWR | os.O_CLOEXEC)
    os.dup2(nothing, 0)
    try:
        os.dup2(2, 1)
    except OSError:  # the parent has no stderr
        os.dup2(nothing, 1)
    os.close(nothing)
    os.nice(_NICE)
    return _ParentChannel(input_fd, output_fd, int(sys.argv[2]))


def is_python(path: str | None) -> bool:
    """Whether the executable is Python itself, and not unknown or a program that embeds it."""
    name = os.path.basename(path or "")
    return name.startswith(("python", "pypy")) and os.access(path or "", os.X_OK)


def isolated_variables() -> dict[str, str]:
    """A child's environment: this process's, without what would change how its Python runs."""
    kept = () if sys.flags.ignore_environment else _KEPT_VARIABLES
    variables = {
        name: text
        for name, text in os.environ.items()
        if not name.startswith("PYTHON") or name in kept
    }
    if sys._xoptions.get("gil") == "1":
        variables["PYTHON_GIL"] = "1"
    return variables


def module_paths() -> list[str]:
    """A child's module search path: the location of this marram, then this process's sys.path.

    Empty entries, which stand for the current directory, are left out: it may change.
    """
    here = os.path.abspath(__file__)
    for _ in __name__.split("."):
        here = os.path.dirname(here)
    return [here, *(path for path in sys.path if isinstance(path, str) and os.path.isabs(path))]


def _write_all(fd: int, data: bytes, wait_s: float, idle: Callable[[], None]) -> None:
    """Write to a pipe. idle() is called whenever the pipe has stayed full for `wait_s`."""
    view = memoryview(data)
    writable = new_poll()
    writable.register(fd, WRITABLE)
    while view:
        if not writable.poll(wait_s * 1000):
            idle()
            continue
        # A write of more than PIPE_BUF may block, although poll() reported some room.
        view = view[os.write(fd, view[: select.PIPE_BUF]) :]


def _read_all(fd: int, size: int, wait_s: float, idle: Callable[[], None]) -> bytes:
    """Read `size` bytes of a pipe; idle() is called whenever nothing came for wait_s."""
    parts = []
    readable = new_poll()
    readable.register(fd, READABLE)
    while size:
        if not readable.poll(wait_s * 1000):
            idle()
            continue
        part = os.read(fd, min(size, 1 << 20))
        if not part:
            raise EOFError("the other process is gone")
        parts.append(part)
        size -= len(part)
    return b"".join(parts)
