"""processes.py on Windows: lock files and a detached process, with the sockets of sockets.py.

A socket is not inherited, but duplicated for the new process, which reads the description from its
stdin. The starter keeps its own copy until that process has taken it, and has closed its stdout.

The process has no console, so Ctrl-C does not reach it. It leaves its starter's job object if that
allows it; otherwise it may be killed together with the job.

Not here: what the names mean (posix_processes.py).
Threading: functions from any thread; each object from one thread at a time.
"""

from __future__ import annotations

import _winapi
import json
import msvcrt
import os
import socket
import subprocess
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from importlib import import_module
from typing import Final

from marram.errors import Unsupported
from marram.foundation.env.children import ISOLATED, is_python, isolated_variables, module_paths
from marram.foundation.env.windows import calls, files, sockets

Descriptor = sockets.Descriptor
first_reply = sockets.first_reply
listen = sockets.listen
peer_of = sockets.peer_of
pipe_ends = socket_pair = sockets.socket_pair
reach = sockets.reach
refuse = sockets.refuse
wait_for_any = sockets.wait_for_any
is_log_held = files.has_writer
lock = files.lock
unlock = files.unlock

_TEXT_MAX: Final = 1 << 16
_STDOUT, _STDERR = 1, 2
_START: Final = f"import sys; sys.path += sys.argv[3:]; from {__name__} import main; main()"

# These are the inherited descriptors, by their numbers in the process that has started this one.
_inherited: Final[dict[int, Descriptor]] = {}


def open_to_lock(path: str, *, create: bool) -> int:
    """Return a read-only descriptor for lock(). Raises OSError."""
    return files.open_file(path, create=create)


def stopped_owner(directory: str) -> int:
    """Return 0: no signal stops a process here."""
    return 0


class LockFile:
    """A small file that one process at a time can lock."""

    def __init__(self, path: str) -> None:
        self._file = files.File(path, files.open_file(path, write=True, create=True))
        self._written = self._file.read(_TEXT_MAX, 0)
        # Never lock twice, because a second lock would conflict with this object's own first one.
        self._is_locked = False

    def wait(self) -> None:
        self._is_locked = self._is_locked or lock(self._file.fd, waits=True)

    def take(self) -> bool:
        self._is_locked = self._is_locked or lock(self._file.fd)
        return self._is_locked

    def write(self, text: bytes) -> None:
        # A file's time stamp may lag while it is open, so is_as_written() compares the text. Append
        # random white space, so that the text differs from that of another owner with the same
        # options.
        nonce = bytes(b" \t"[byte & 1] for byte in os.urandom(64))
        self._written = (text + nonce).ljust(self._file.size())
        self._file.write(self._written, 0)

    def is_as_written(self) -> bool:
        return self._file.is_in_place() and self._file.read(_TEXT_MAX, 0) == self._written

    def close(self) -> None:
        unlock(self._file.fd)
        self._file.close()


def start_detached(module: str, argument: str, inherited: Sequence[int], log: str) -> None:
    """Start a process that runs main(argument) of `module`. Raises Unsupported, OSError."""
    command = [_python(), *ISOLATED, "-X", "utf8", "-c", _START, module, log, *module_paths()]
    rights = calls.FILE_APPEND_DATA | calls.FILE_READ_ATTRIBUTES | calls.SYNCHRONIZE
    output = files.patiently(lambda: files.open_handle(log, rights, calls.OPEN_ALWAYS), log)
    try:
        process = _start(command, output, subprocess.CREATE_BREAKAWAY_FROM_JOB)
    except PermissionError:
        # This process's job object does not allow breaking away.
        process = _start(command, output, 0)
    finally:
        os.close(output)
    # Tell Popen that the process needs no wait(). Windows has no zombies.
    process.returncode = 0
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        with process.stdout:
            with process.stdin:
                copies = [_copy(sockets.descriptors[fd], process.pid) for fd in inherited]
                process.stdin.write(json.dumps([argument, copies]).encode())
            process.stdout.read()
    except OSError as error:
        raise ChildProcessError(f"{command[0]} did not start: {error}; see {log}") from error


def _start(command: list[str], output: int, flags: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        command,
        env=isolated_variables(),
        # Run in the interpreter's directory, because a process's current directory cannot be
        # removed.
        cwd=os.path.dirname(command[0]),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=output,
        creationflags=subprocess.DETACHED_PROCESS | subprocess.CREATE_NEW_PROCESS_GROUP | flags,
    )


def _copy(own: Descriptor, pid: int) -> tuple[int, str, str, int]:
    """Duplicate a Descriptor for process `pid`.

    Returns its number, the data for socket.fromshare() in hex, and its file's path and handle.
    """
    if own.file is None:
        return own.fd, own.share(pid).hex(), "", 0
    source = _winapi.GetCurrentProcess(), msvcrt.get_osfhandle(own.file.fd)
    target = _winapi.OpenProcess(_winapi.PROCESS_DUP_HANDLE, False, pid)
    try:
        handle = _winapi.DuplicateHandle(*source, target, 0, False, _winapi.DUPLICATE_SAME_ACCESS)
    finally:
        _winapi.CloseHandle(target)
    return own.fd, own.share(pid).hex(), own.file.path, handle


def _python() -> str:
    """Return the base interpreter. A venv's python.exe would run it with another pid."""
    for path in (getattr(sys, "_base_executable", ""), f"{sys.base_exec_prefix}\\python.exe"):
        if is_python(path) and not getattr(sys, "frozen", False):
            return path
    raise Unsupported(
        f"{sys.executable or 'this program'} is not a Python that can run the owner of a shared "
        "directory: run `marram serve`, and connect()"
    )


# -- in the detached process -----------------------------------------------------------------------


def main() -> None:
    """Take the descriptors, and run the module. sys.argv has its name, and the log's path."""
    argument, copies = json.load(sys.stdin)
    for number, shared, path, handle in copies:
        file = files.File(path, msvcrt.open_osfhandle(handle, os.O_NOINHERIT)) if path else None
        _inherited[number] = Descriptor(socket.fromshare(bytes.fromhex(shared)), file)
    os.dup2(_STDERR, _STDOUT)
    import_module(sys.argv[1]).main(argument)


def inherit(fd: int) -> Descriptor:
    """Take over the descriptor that had this number in the starter."""
    return _inherited.pop(fd)


def bound_log(size_max: int) -> None:
    """If the log exceeds `size_max` bytes, keep only its last size_max / 2 bytes."""
    size, path = os.fstat(_STDERR).st_size, sys.argv[2]
    if size > size_max:
        # Open the log again, because an append-only handle cannot truncate its file.
        with suppress(OSError), closing(files.File(path, files.open_file(path, write=True))) as log:
            rest = log.read(size_max // 2, size - size_max // 2)
            log.truncate(0)
            log.write(rest[rest.find(b"\n") + 1 :], 0)


def leave_log() -> None:
    """Close the log. What the process prints afterwards is lost."""
    with open(os.devnull, "wb") as nothing:
        for fd in (_STDOUT, _STDERR):
            os.dup2(nothing.fileno(), fd)
