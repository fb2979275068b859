"""One owner a directory (P5), and LOCK: who that is, or what a clean close left for the next one.

Owns the lock file's text; the locking itself is the env's.

K1  acquire() fails at once while any handle anywhere holds the directory, and says who. Those that
    only read it bear each other.
K2  the closing note is believed only with its checksum; without one there is no promise.
K3  whoever has the lock works through its `env`, and so in the directory that was locked: not in
    another one that somebody put in its place.
K4  a directory that a lost handle is giving up (leave()) is waited for, in the same process.

The text is one line of JSON: who owns the directory ("pid", "host", "started_ms", "address"), or,
after a clean close, "closed": how far its last log was synced. A stale note is still true, for logs
only get longer; whoever takes back the end of one removes the note first (forget_note()).

Threading: callers serialize.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from typing import NamedTuple
from weakref import WeakValueDictionary

from marram.errors import Locked
from marram.foundation.coding.checksum import crc32
from marram.foundation.env.api import Env, File, HeldDirectory, Taken, Task
from marram.foundation.env.layout import LOCK, OWNER_SOCKET

_TEXT_MAX = 4096
_SHARE = "to share it, let every process open it with shared=True"


class CloseNote(NamedTuple):
    """What a clean close promises: that log was synced up to `end` bytes."""

    log_number: int
    end: int


class DirectoryLock:
    """The lock of one directory. env: what to reach it by (K3)."""

    def __init__(self, directory: str, held: HeldDirectory) -> None:
        """Use acquire()."""
        self.env: Env = held.env
        self._directory = directory
        self._held = held
        self._owner: dict[str, object] = {}
        self._leaving: Task | None = None

    @classmethod
    def acquire(
        cls, env: Env, directory: str, *, write: bool = True, alone: bool = True
    ) -> DirectoryLock:
        """Lock the directory. write: False to change nothing in it, not even LOCK; alone: False to
        let others have it who say so, too.

        Raises Locked, naming the owner; OSError.
        """
        path = f"{directory}/{LOCK}"
        before: DirectoryLock | None = None
        while True:
            lost = _lost.get(directory)  # first: it may end right after the attempt
            try:
                return cls(directory, env.lock(path, write=write, alone=alone))
            except BlockingIOError as error:
                pid = error.pid if isinstance(error, Taken) else 0
                if isinstance(error, Taken) and error.is_stopped:
                    raise stopped(directory, pid) from None
                if pid != env.pid() or lost is None or lost is before or lost._leaving is None:
                    raise _locked(env, directory, pid) from None
                before = lost
                lost._leaving.join()  # K4

    def read_note(self) -> CloseNote | None:
        """The note of the last clean close, where there is an intact one. Raises OSError."""
        note = _read_text(self.env, self._directory).get("closed")
        if not isinstance(note, list) or len(note) != 3:
            return None
        number, end, checksum = note
        if not (isinstance(number, int) and isinstance(end, int)):
            return None
        return CloseNote(number, end) if checksum == crc32(b"%d %d" % (number, end)) else None

    def write_owner(self, address: str | None = None) -> None:
        """Say who owns the directory, and where it is served."""
        self._owner = {
            "pid": self.env.pid(),
            "host": self.env.hostname(),
            "started_ms": self._owner.get("started_ms", self.env.wall_ms()),
            "address": address,
        }
        self._write(self._owner)

    def write_note(self, note: CloseNote) -> None:
        """Leave the note of a clean close, durably. Raises OSError."""
        checksum = crc32(b"%d %d" % note)
        self._write({"closed": [note.log_number, note.end, checksum]}).sync()

    def forget_note(self) -> None:
        """Remove the note of an earlier close, durably. Raises OSError."""
        self._write(self._owner).sync()

    def release(self) -> None:
        """Give the directory up; idempotent."""
        self._held.release()

    def leave(self, close: Callable[[], None]) -> None:
        """Have close() end in release(), in the background: for a finalizer, which must not wait.

        A finalizer may run in the middle of anything, also of what close() has to wait for.
        """
        with suppress(RuntimeError):  # no more threads: then the end of the process gives it up
            self._leaving = self.env.start("marram-close", close)
            _lost[self._directory] = self

    def _write(self, fields: dict[str, object]) -> File:
        file = self._held.file
        assert file is not None, "locked without LOCK"
        text = json.dumps(fields).encode() + b"\n"
        file.write(text, 0)
        file.truncate(len(text))
        return file


# By directory; each lives as long as its close() takes.
_lost: WeakValueDictionary[str, DirectoryLock] = WeakValueDictionary()


def _read_text(env: Env, directory: str) -> dict[str, object]:
    """What LOCK says; nothing where it is missing or damaged. Raises OSError."""
    try:
        file = env.open(f"{directory}/{LOCK}")
    except FileNotFoundError:
        return {}
    try:
        text = file.read(_TEXT_MAX, 0)
    finally:
        file.close()
    try:
        fields = json.loads(text)
    except (ValueError, RecursionError):  # never written, or damaged: a courtesy, not a need
        return {}
    return fields if isinstance(fields, dict) else {}


def _locked(env: Env, directory: str, pid: int) -> Locked:
    """The error that names the owner. pid: of its process, 0 where the system does not tell."""
    fields: dict[str, object] = {}
    with suppress(OSError):
        fields = _read_text(env, directory)
    told = fields.get("pid")
    if not pid and isinstance(told, int):
        pid = told  # on another machine, or in another container
    if not pid:
        return Locked(f"{directory} is in use by another handle; {_SHARE}")
    where, share = f"pid {pid}", _SHARE
    if pid == env.pid():
        where, share = f"this process, pid {pid}", "use the handle that has it, or close that first"
    if pid != told:  # an earlier owner's text: the present one has not written its own yet
        return Locked(f"{directory} is in use by {where}; {share}", pid)
    host, address = fields.get("host"), fields.get("address")
    if host != env.hostname():
        where += f" on {host}"
    message = f"{directory} is in use by {where}"
    if not isinstance(address, str) or not address:
        return Locked(f"{message}; {share}", pid)
    if is_shared(address):
        return Locked(f"{message}, which shares it: open it with shared=True", pid, address)
    return Locked(f"{message}, which serves it at {address}: connect() to that", pid, address)


def stopped(directory: str, pid: int) -> Locked:
    """The error where the owner is a stopped process, which neither answers nor ends."""
    return Locked(
        f"{directory} is in use by pid {pid}, which is stopped: let it go on with "
        f"`kill -CONT {pid}`, or end it with `kill -KILL {pid}`",
        pid,
    )


def is_shared(address: str | None) -> bool:
    """Whether an owner's address is that of one that shares the directory (marram/shared)."""
    return address is not None and address.endswith(f"/{OWNER_SOCKET}")
