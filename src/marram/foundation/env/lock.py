"""The lock that gives a directory one owner (P5), and the contents of its LOCK file.

acquire() fails at once while any other handle holds the directory, and the error names the owner.
Handles that only read can share the lock. acquire() waits only for this process's own lock: while
a dropped handle is being closed in the background (leave()), and for a second if a child has it.

The holder must do all its I/O through the lock's `env`. So it keeps working in the directory that
it locked, even if another directory is put at the same path.

LOCK contains one line of JSON. While the store is open, it begins with the sync note, "synced"
(sync_note.py), and names the owner ("pid", "host", "started_ms", "address"). After a clean close it
is the close note, "closed". Both notes say how far the last log was synced. A note without a valid
checksum is ignored. A stale note is still true, because logs only grow; code that truncates a log
removes the note first (forget_note()). A shorter line is padded with spaces, so that the next owner
can write its own line even on a full disk.

Not here: the locking itself (Env.lock()).
Threading: the callers serialize.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import NamedTuple
from weakref import ref

from marram.errors import Locked
from marram.foundation.coding.checksum import crc32
from marram.foundation.env.api import DirectoryBusy, Env, File, LockedDirectory, Task
from marram.foundation.env.layout import LOCK, OWNER_SOCKET, log_path
from marram.foundation.env.sync_note import NOTE_BYTES, SyncNote, identity_of, parse_note

_TEXT_MAX = 4096
_ZEROS = bytes(4096)
_SHARE = "to share it, let every process open it with shared=True"
_REUSE = (
    "use the handle that has it, or close that first. To repeat open(), as a notebook's cell "
    "does, give shared=True each time"
)
# A child that subprocess starts has this process's locks until its exec(), so wait a second.
_EXEC_WAITS, _EXEC_WAIT_S = 100, 0.01
_CHILD = (
    "a child that this process forked while it had the store open with read_only=True: end that "
    "child, or close the handle there too, or fork before you open the store"
)


class SyncedEnd(NamedTuple):
    """What a note in LOCK promises: log `log_number` was synced up to `end` bytes."""

    log_number: int
    end: int


class DirectoryLock:
    """The lock of one directory. All access to the directory must go through `env`."""

    def __init__(self, directory: str, locked: LockedDirectory) -> None:
        """Use acquire()."""
        self.env: Env = locked.env
        self._directory = directory
        self._locked_directory = locked
        self._owner = b"{}\n"  # the text that names the owner
        self._started_ms = 0
        self._sync_note: SyncNote | None = None
        self._leaving: Task | None = None

    @classmethod
    def acquire(
        cls, env: Env, directory: str, *, write: bool = True, alone: bool = True
    ) -> DirectoryLock:
        """Lock the directory. Raises Locked, which names the owner; or OSError.

        write: False to change nothing in the directory, not even LOCK.
        alone: False to share the lock with other handles that also pass False.
        """
        path = f"{directory}/{LOCK}"
        before: DirectoryLock | None = None
        waits = 0
        while True:
            # Look up a dropped handle before trying the lock, because its close() may finish right
            # after a failed attempt.
            lost = _lost[directory]() if directory in _lost else None
            try:
                return cls(directory, env.lock(path, write=write, alone=alone))
            except BlockingIOError as error:
                pid = error.pid if isinstance(error, DirectoryBusy) else 0
                if isinstance(error, DirectoryBusy) and error.is_stopped:
                    raise stopped(directory, pid) from None
                if isinstance(error, DirectoryBusy) and error.is_inherited:
                    if (waits := waits + 1) > _EXEC_WAITS:
                        raise Locked(f"{directory} is in use by {_CHILD}", pid) from None
                    env.wait(_EXEC_WAIT_S)
                    continue
                if pid != env.pid() or lost is None or lost is before or lost._leaving is None:
                    raise _locked(env, directory, pid) from None
                before = lost
                # A dropped handle of this process is still closing. Wait for it, and retry.
                lost._leaving.join()

    def read_note(self) -> SyncedEnd | None:
        """What LOCK promises about the last log, or None. Raises OSError."""
        return read_note(self.env, self._directory)

    def begin_notes(self, synced: SyncedEnd) -> None:
        """Write the first sync note, which must precede write_owner(). Raises OSError."""
        self._sync_note = SyncNote(self._file)
        self._sync_note.write(*synced)

    def noting(self, log_number: int) -> Callable[[int], None] | None:
        """Return the function that notes how far a log is synced; None before begin_notes()."""
        return None if self._sync_note is None else partial(self._sync_note.write, log_number)

    def write_owner(self, address: str | None = None) -> None:
        """Record in LOCK that this process owns the directory, and where it serves it."""
        self._started_ms = self._started_ms or self.env.wall_ms()
        owner = {
            "pid": self.env.pid(),
            "host": self.env.hostname(),
            "started_ms": self._started_ms,
            "address": address,
        }
        # Leave the sync note alone, because another thread may be writing it.
        fields = json.dumps(owner).encode()[1:] + b"\n"
        self._owner = b"{".ljust(NOTE_BYTES) + fields
        self._write(fields, NOTE_BYTES)

    def write_note(self, note: SyncedEnd) -> None:
        """Leave the note of a clean close, durably. Raises OSError."""
        self._write(_note_text(note)).sync()

    def forget_note(self) -> None:
        """Remove either note, durably. No log may be synced meanwhile. Raises OSError."""
        # Write no more than the file has now, because the disk may be full.
        size_bytes = len(_read_text(self.env, self._directory))
        self._write(self._owner[:size_bytes]).sync()

    def forget_void_note(self) -> None:
        """Remove a sync note that read_note() has passed over, in a copy of a store.

        It would begin to count once recovery has cut the zeros off the log. Raises OSError.
        """
        if parse_note(_read_text(self.env, self._directory)) is not None:
            self.forget_note()

    def release(self) -> None:
        """Unlock the directory; idempotent."""
        self._locked_directory.release()

    def leave(self, close: Callable[[], None]) -> None:
        """Run close(), which must end with release(), in the background. This is for finalizers.

        A finalizer must not wait: it may have interrupted the very work that close() waits for.
        """
        # If no thread can be started, the lock is held until the process ends.
        with suppress(RuntimeError):
            self._leaving = self.env.start("marram-close", close)
            _lost[self._directory] = ref(self)

    @property
    def _file(self) -> File:
        file = self._locked_directory.file
        assert file is not None, "locked without LOCK"
        return file

    def _write(self, text: bytes, offset: int = 0) -> File:
        file = self._file
        file.write(text.ljust(file.size() - offset), offset)
        return file


# The locks of dropped handles, by directory. A reference is dead once close() has finished.
_lost: dict[str, ref[DirectoryLock]] = {}


def read_note(env: Env, directory: str) -> SyncedEnd | None:
    """DirectoryLock.read_note(), for a reader that does not lock the directory."""
    text = _read_text(env, directory)
    fields = parse_note(text)
    if fields is None:
        return _close_note(text)
    number, end, identity = fields
    with closing(env.open(f"{directory}/{LOCK}")) as file:
        if identity_of(file) == identity:
            return SyncedEnd(number, end)
    # This directory is a copy. If the store was running, LOCK may have been copied later than the
    # log, whose frames then end early, in its preallocated zeros. That is a prefix, and no damage.
    return SyncedEnd(number, end) if _is_cut(env, log_path(directory, number), end) else None


def _is_cut(env: Env, path: str, end: int) -> bool:
    """Whether a log file ends before the offset `end`, and not in preallocated zeros."""
    if not env.exists(path):
        return False
    with closing(env.open(path)) as file:
        size_bytes = file.size()
        last = file.read(len(_ZEROS), max(0, size_bytes - len(_ZEROS)))
    return size_bytes < end and last != _ZEROS


def read_close_note(env: Env, directory: str) -> SyncedEnd | None:
    """Return the note of a clean close; None if the store was opened since. Raises OSError."""
    return _close_note(_read_text(env, directory))


def _close_note(text: bytes) -> SyncedEnd | None:
    numbers = text.partition(b"[")[2].split(b",")[:2]
    if len(numbers) < 2 or not all(0 < len(n) < 21 and n.strip().isdigit() for n in numbers):
        return None
    note = SyncedEnd(*map(int, numbers))
    return note if text.strip() == _note_text(note).strip() else None


def _note_text(note: SyncedEnd) -> bytes:
    return b'{"closed": [%d, %d, %d]}\n' % (*note, crc32(b"%d %d" % note))


def _read_text(env: Env, directory: str) -> bytes:
    """The text of LOCK; empty if the file is missing. Raises OSError."""
    try:
        file = env.open(f"{directory}/{LOCK}")
    except FileNotFoundError:
        return b""
    try:
        return file.read(_TEXT_MAX, 0)
    finally:
        file.close()


def _read_fields(env: Env, directory: str) -> dict[str, object]:
    """The fields in LOCK; empty if the file is missing or damaged. Raises OSError."""
    try:
        fields = json.loads(_read_text(env, directory))
    except (ValueError, RecursionError):
        # LOCK was never written, or is damaged. Its text is only informative.
        return {}
    return fields if isinstance(fields, dict) else {}


def _locked(env: Env, directory: str, pid: int) -> Locked:
    """The error that names the owner. pid: its process, or 0 if the system does not report it."""
    fields: dict[str, object] = {}
    with suppress(OSError):
        fields = _read_fields(env, directory)
    recorded_pid = fields.get("pid")
    if not pid and isinstance(recorded_pid, int):
        # The kernel reports no holder on another machine or in another container, so trust LOCK.
        pid = recorded_pid
    if not pid:
        return Locked(f"{directory} is in use by another handle; {_SHARE}")
    where, share = f"pid {pid}", _SHARE
    if pid == env.pid():
        where, share = f"this process, pid {pid}", _REUSE
    # LOCK still has an earlier owner's text, because the current owner has not written it yet.
    if pid != recorded_pid:
        return Locked(f"{directory} is in use by {where}; {share}", pid)
    host, address = fields.get("host"), fields.get("address")
    if host != env.hostname():
        where += f" on {host}"
    message = f"{directory} is in use by {where}"
    if not isinstance(address, str) or not address:
        return Locked(f"{message}; {share}", pid)
    if is_shared(address) and " local=unix:" in address:
        ports = address.partition(" local=unix:")[0]
        advice = "connect() to that, or open it with shared=True"
        return Locked(f"{message}, which serves it at {ports}: {advice}", pid, address)
    if is_shared(address):
        return Locked(f"{message}, which shares it: open it with shared=True", pid, address)
    return Locked(f"{message}, which serves it at {address}: connect() to that", pid, address)


def stopped(directory: str, pid: int) -> Locked:
    """The error for an owner that is a stopped process, which neither answers nor exits."""
    return Locked(
        f"{directory} is in use by pid {pid}, which is stopped: resume it with "
        f"`kill -CONT {pid}`, or end it with `kill -KILL {pid}`",
        pid,
    )


def is_shared(address: str | None) -> bool:
    """Whether the address is that of an owner that shares the directory (marram/shared)."""
    return address is not None and address.endswith(f"/{OWNER_SOCKET}")
