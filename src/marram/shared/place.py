"""A shared directory: where its owner listens, and how there comes to be one.

Owns the three files of the owner: owner.sock; owner.lock, whose turn whoever starts or ends an
owner has, and whose text says with which options and version one runs; owner.log. What an owner
does is owner.py's.

    connect: somebody answers -> done
             nobody does      -> wait for owner.lock, try again -> still nobody: listen on a new
                                 owner.sock, start an owner with it, wait until it is ready

C1  one owner starts at a time. It is its starter who listens first: all who come from then on wait
    for the owner's greeting, and nobody is refused.
C2  what an owner cannot start with is raised by whoever started it, as marram.open() would.
C3  an owner that was killed leaves a dead socket, which the next one's replaces.
C4  the newest version owns: whoever finds an older owner has it end, and starts the next one. So an
    upgrade reaches the owner though some process is always there. The others do not notice.

Threading: any; `options` is replaced, never changed.
"""

from __future__ import annotations

import errno
import json
import os
import re
import socket
from contextlib import suppress
from dataclasses import fields
from typing import Any, Final

from marram import errors
from marram.api.client.near_cache import NearCache
from marram.errors import ConnectionLost, Error, Locked, ReadOnly, Unsupported
from marram.foundation.env import posix_env
from marram.foundation.env.key_versions import KeyVersions
from marram.foundation.env.layout import OWNER_LOCK, OWNER_LOG, OWNER_SOCKET
from marram.foundation.env.lock import stopped
from marram.foundation.env.ownership import explain
from marram.foundation.env.posix import stopped_owner
from marram.foundation.env.processes import (
    Descriptor,
    Turn,
    listen,
    owner_of,
    pipe,
    reach,
    read_all,
    start_beside,
    uid_of,
)
from marram.foundation.options import Options
from marram.foundation.protocol.resp_client import encode_command
from marram.storage.store.eviction import POLICIES
from marram.version import __version__

READY: Final = b"ready"
"""What an owner tells its starter; or else told_error()."""

VERSION: Final = "marram_version"
"""Beside the options in owner.lock."""

_TEXT_MAX: Final = 1 << 16
_NO_SOCKETS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})


class Place:
    """The way (client/url.py) to a shared directory's owner, whoever that is by now.

    options: what an owner is started with, by name. linger_s: how long it stays without clients.
    near_bytes: how much each process may remember of what it reads; 0 for nothing.
    """

    def __init__(
        self, directory: str, options: dict[str, Any], linger_s: float, near_bytes: int
    ) -> None:
        self.name = directory
        self.options: dict[str, Any] = options
        self.linger_s = linger_s
        self.near_bytes = near_bytes
        self._version = _numbers(__version__)

    def connect(self) -> socket.socket:
        """A connection to the owner, which is started if there is none.

        Raises what marram.open() does; ConnectionLost: it ended meanwhile.
        """
        found = self._reach()
        if found is not None:
            if not self._is_outdated():
                return found
            found.close()
        turn = self._turn()
        try:
            turn.wait()
            found = self._reach()  # somebody may have started one meanwhile
            if found is not None and self._is_outdated():
                self.options = {**self.options, **self.running_options()}
                found = None if _has_ended(found) else found
            if found is None:
                self._start()
                self._version = self._owner_version()  # whatever Python found
                found = self._reach()
        finally:
            turn.close()
        if found is None:
            raise ConnectionLost(f"the owner of {self.name} ended at once; see {OWNER_LOG} there")
        return found

    def near(self, before: NearCache | None) -> NearCache | None:
        """What to remember the owner's values in, as url.Way says."""
        if not self.near_bytes:
            return None
        try:
            versions = KeyVersions(self.name)
        except FileNotFoundError:
            return None
        if before is not None and before.versions.identity == versions.identity:
            return before
        policy = POLICIES.get(self.running_options().get("eviction", "none"))
        tells_uses = policy is not None and policy.by_uses
        return NearCache(versions, self.near_bytes, tells_uses=tells_uses)

    def running_options(self) -> dict[str, Any]:
        """What the present owner was started with, as far as this version knows it."""
        known = {field.name for field in fields(Options)}
        return {name: value for name, value in self._told().items() if name in known}

    def _is_outdated(self) -> bool:
        """Whether the owner is of an older version than one that this process starts (C4)."""
        return self._owner_version() < self._version

    def _owner_version(self) -> list[int]:
        """Its numbers, which compare as versions do; until it tells them, it is as new as this."""
        return _numbers(self._told().get(VERSION, __version__))

    def _told(self) -> dict[str, Any]:
        """What the present owner says of itself; {} if it cannot be read."""
        with suppress(OSError, ValueError):
            file = posix_env().open(f"{self.name}/{OWNER_LOCK}")
            try:
                found = json.loads(file.read(_TEXT_MAX, 0))
            finally:
                file.close()
            return found if isinstance(found, dict) else {}
        return {}

    def _reach(self) -> socket.socket | None:
        """A connection to the owner; None if there is none.

        Raises Locked: it is another user's, or stopped.
        """
        try:
            sock = reach(self.name, OWNER_SOCKET)
        except PermissionError as error:
            if owner_of(self.name) == os.geteuid() and explain(
                error, f"{self.name}/{OWNER_SOCKET}"
            ):
                raise
            raise _anothers(self.name, os.stat(f"{self.name}/{OWNER_SOCKET}").st_uid) from None
        if sock is not None:
            uid = uid_of(sock)
            if uid not in (0, os.geteuid(), owner_of(self.name)):
                sock.close()
                raise _anothers(self.name, uid)
            if pid := stopped_owner(self.name):  # it would answer when it is continued
                sock.close()
                raise stopped(self.name, pid)
        return sock

    def _turn(self) -> Turn:
        path = f"{self.name}/{OWNER_LOCK}"
        try:
            return Turn(path)
        except OSError as error:
            if error.errno == errno.ENOENT:
                why = "the directory was removed or moved; marram.open() makes a new one"
                raise FileNotFoundError(errno.ENOENT, why, self.name) from None
            is_anothers = isinstance(error, PermissionError) and explain(error, path)
            if is_anothers or error.errno not in (errno.EROFS, errno.EACCES):
                raise
            raise ReadOnly(
                f"{self.name} cannot be written to, and sharing it takes that: open it with "
                "read_only=True instead, which needs no owner"
            ) from error

    def _start(self) -> None:
        """Start an owner and return when it is ready. Keeps C1 and C2."""
        log = f"{self.name}/{OWNER_LOG}"
        with self._listen() as listener, pipe() as (told, tells):
            about = {
                "directory": self.name, "listener": listener.fd, "tells": tells.fd,
                "linger_s": self.linger_s, "options": self.options,
            }  # fmt: skip
            start_beside("marram.shared.owner", json.dumps(about), (listener.fd, tells.fd), log)
            # Now the owner alone has them: if it dies, the pipe ends, and the socket is dead.
            tells.close()
            listener.close()
            said = read_all(told.fd)
        if not said:
            raise ConnectionLost(f"the owner of {self.name} ended while it started; see {log}")
        if said != READY:
            raise read_error(said)

    def _listen(self) -> Descriptor:
        try:
            return listen(self.name, OWNER_SOCKET)
        except OSError as error:
            if error.errno not in _NO_SOCKETS:
                raise
            raise Unsupported(
                f"{self.name} is on a file system without Unix sockets, and sharing it takes one: "
                "run `marram serve` there, and connect()"
            ) from error


def _has_ended(owner: socket.socket) -> bool:
    """Have an owner answer what it was asked, and end; False: it refuses to."""
    with suppress(ConnectionResetError, BrokenPipeError):
        owner.sendall(encode_command([b"SHUTDOWN"]))
        if owner.recv(_TEXT_MAX):
            return False
    owner.close()
    return True


def _numbers(version: str) -> list[int]:
    return [int(part) for part in re.findall("[0-9]+", version)]


def told_error(error: Exception) -> bytes:
    """An error as text, for the process that started this one."""
    args, kind = error.args, type(error).__name__
    if isinstance(error, OSError):
        args, kind = (error.errno, error.strerror, error.filename), "OSError"
    about = {name: value for name, value in vars(error).items() if _is_plain(value)}
    text = [value if _is_plain(value) else str(value) for value in args]
    return json.dumps({"kind": kind, "args": text, "about": about}).encode()


def read_error(text: bytes) -> Exception:
    """The error that told_error() wrote."""
    found = json.loads(text)
    if found["kind"] == "OSError":
        return OSError(*found["args"])
    kind = getattr(errors, found["kind"], Error)
    # Not kind(...): some make their message of more than one argument.
    error: Exception = kind.__new__(kind, *found["args"])
    vars(error).update(found["about"])
    return error


def _is_plain(value: object) -> bool:
    return value is None or isinstance(value, str | int | float)


def _anothers(directory: str, uid: int) -> Locked:
    return Locked(
        f"{directory} is shared by processes of another user (uid {uid}): run `marram serve`, and "
        "connect(), if several users need it"
    )
