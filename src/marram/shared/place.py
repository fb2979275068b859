"""Connects to the owner of a shared directory, and starts one if there is none.

The owner has three files in the directory:

    owner.sock   where it listens
    owner.lock   locked while an owner starts or exits; its text has the owner's options and version
    owner.log    its log

connect() first tries the socket. If no owner is there, it waits for owner.lock and tries again. If
there is still none, it listens on a new owner.sock, starts an owner that inherits this socket, and
waits until that one is ready. The new socket replaces a dead one that a killed owner left behind.

* Only one owner starts at a time. Its starter listens before the owner runs, so other processes are
  not refused meanwhile: they wait for the owner's greeting.
* If the owner cannot start, its starter raises the error, as marram.open() would have.
* The newest version of marram owns the directory. A process that finds an older owner shuts it down
  and starts the next one, which the other clients do not notice. So an upgrade reaches the owner
  even if some process is always connected.

Not here: what the owner does (owner.py).
Threading: any thread; `options` is replaced, never changed in place.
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
    LockFile,
    listen,
    owner_of,
    pipe,
    reach,
    read_all,
    start_detached,
    uid_of,
)
from marram.foundation.options import Options
from marram.foundation.protocol.resp_client import encode_command
from marram.storage.store.eviction import POLICIES
from marram.version import __version__

READY: Final = b"ready"
"""What an owner sends its starter once it serves. If it can't start, it sends encode_error()."""

VERSION: Final = "marram_version"
"""The key of the owner's version in owner.lock, beside its options."""

_TEXT_MAX: Final = 1 << 16
_NO_SOCKETS: Final = frozenset({errno.EPERM, errno.EOPNOTSUPP, errno.EINVAL, errno.ENOSYS})


class OwnerConnector:
    """Connects a client to the current owner of a shared directory (see client/url.py).

    options: for an owner that this process starts, by name.
    linger_s: how long that owner keeps running without clients.
    near_bytes: the size of this process's client-side cache; 0 for none.
    """

    def __init__(
        self, directory: str, options: dict[str, Any], linger_s: float, near_bytes: int
    ) -> None:
        self.name = directory
        self.options: dict[str, Any] = options
        self.linger_s = linger_s
        self.near_bytes = near_bytes
        self._version = _version_numbers(__version__)

    def connect(self) -> socket.socket:
        """Return a connection to the owner; start one if there is none.

        Raises what marram.open() does, and ConnectionLost if the owner exited meanwhile.
        """
        found = self._try_connect()
        if found is not None:
            if not self._is_outdated():
                return found
            found.close()
        lock = self._open_lock()
        try:
            lock.wait()
            found = self._try_connect()  # another process may have started one meanwhile
            if found is not None and self._is_outdated():
                self.options = {**self.options, **self.running_options()}
                found = None if _shut_down(found) else found
            if found is None:
                self._start()
                self._version = self._owner_version()  # the installed version may not be ours
                found = self._try_connect()
        finally:
            lock.close()
        if found is None:
            raise ConnectionLost(f"the owner of {self.name} ended at once; see {OWNER_LOG} there")
        return found

    def near(self, before: NearCache | None) -> NearCache | None:
        """Return the client-side cache for a new connection: `before` if it is still valid."""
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
        """Return the running owner's options, without those that this version doesn't know."""
        known = {field.name for field in fields(Options)}
        return {name: value for name, value in self._owner_info().items() if name in known}

    def _is_outdated(self) -> bool:
        """Whether the owner is older than one that this process would start."""
        return self._owner_version() < self._version

    def _owner_version(self) -> list[int]:
        """Return the owner's version as numbers. Until it has written one, assume ours."""
        return _version_numbers(self._owner_info().get(VERSION, __version__))

    def _owner_info(self) -> dict[str, Any]:
        """Return the options and version in owner.lock; {} if they cannot be read."""
        with suppress(OSError, ValueError):
            file = posix_env().open(f"{self.name}/{OWNER_LOCK}")
            try:
                found = json.loads(file.read(_TEXT_MAX, 0))
            finally:
                file.close()
            return found if isinstance(found, dict) else {}
        return {}

    def _try_connect(self) -> socket.socket | None:
        """Return a connection to the owner; None if there is no owner.

        Raises Locked if the owner runs as another user, or is suspended.
        """
        try:
            sock = reach(self.name, OWNER_SOCKET)
        except PermissionError as error:
            if owner_of(self.name) == os.geteuid() and explain(
                error, f"{self.name}/{OWNER_SOCKET}"
            ):
                raise
            uid = os.stat(f"{self.name}/{OWNER_SOCKET}").st_uid
            raise _owned_by_another_user(self.name, uid) from None
        if sock is not None:
            uid = uid_of(sock)
            if uid not in (0, os.geteuid(), owner_of(self.name)):
                sock.close()
                raise _owned_by_another_user(self.name, uid)
            if pid := stopped_owner(self.name):  # it would not answer before SIGCONT
                sock.close()
                raise stopped(self.name, pid)
        return sock

    def _open_lock(self) -> LockFile:
        path = f"{self.name}/{OWNER_LOCK}"
        try:
            return LockFile(path)
        except OSError as error:
            if error.errno == errno.ENOENT:
                why = "the directory was removed or moved; marram.open() makes a new one"
                raise FileNotFoundError(errno.ENOENT, why, self.name) from None
            belongs_to_another_user = isinstance(error, PermissionError) and explain(error, path)
            if belongs_to_another_user or error.errno not in (errno.EROFS, errno.EACCES):
                raise
            raise ReadOnly(
                f"{self.name} is not writable, which sharing requires: open it with "
                "read_only=True instead, which needs no owner"
            ) from error

    def _start(self) -> None:
        """Start an owner, and return when it is ready or raise its error. Needs owner.lock."""
        log = f"{self.name}/{OWNER_LOG}"
        with self._listen() as listener, pipe() as (read_end, write_end):
            # For Owner(). The names are fixed: the owner may be of another version of marram.
            arguments = {
                "directory": self.name, "listener": listener.fd, "tells": write_end.fd,
                "linger_s": self.linger_s, "options": self.options,
            }  # fmt: skip
            inherited = (listener.fd, write_end.fd)
            start_detached("marram.shared.owner", json.dumps(arguments), inherited, log)
            # Close our copies, so that the pipe and the socket are closed if the owner dies.
            write_end.close()
            listener.close()
            message = read_all(read_end.fd)
        if not message:
            raise ConnectionLost(f"the owner of {self.name} ended while it started; see {log}")
        if message != READY:
            raise decode_error(message)

    def _listen(self) -> Descriptor:
        try:
            return listen(self.name, OWNER_SOCKET)
        except OSError as error:
            if error.errno not in _NO_SOCKETS:
                raise
            raise Unsupported(
                f"{self.name} is on a file system without Unix sockets, which sharing requires: "
                "run `marram serve` there, and connect()"
            ) from error


def _shut_down(owner: socket.socket) -> bool:
    """Send SHUTDOWN, and wait until the owner disconnects. Return False if it refuses."""
    with suppress(ConnectionResetError, BrokenPipeError):
        owner.sendall(encode_command([b"SHUTDOWN"]))
        if owner.recv(_TEXT_MAX):
            return False
    owner.close()
    return True


def _version_numbers(version: str) -> list[int]:
    return [int(part) for part in re.findall("[0-9]+", version)]


def encode_error(error: Exception) -> bytes:
    """Serialize an owner's error for its starter."""
    args, kind = error.args, type(error).__name__
    if isinstance(error, OSError):
        args, kind = (error.errno, error.strerror, error.filename), "OSError"
    attributes = {name: value for name, value in vars(error).items() if _is_plain(value)}
    text = [value if _is_plain(value) else str(value) for value in args]
    return json.dumps({"kind": kind, "args": text, "about": attributes}).encode()


def decode_error(text: bytes) -> Exception:
    """Return the error that encode_error() serialized."""
    found = json.loads(text)
    if found["kind"] == "OSError":
        return OSError(*found["args"])
    kind = getattr(errors, found["kind"], Error)
    # Not kind(...): some constructors build the message from several arguments.
    error: Exception = kind.__new__(kind, *found["args"])
    vars(error).update(found["about"])
    return error


def _is_plain(value: object) -> bool:
    return value is None or isinstance(value, str | int | float)


def _owned_by_another_user(directory: str, uid: int) -> Locked:
    return Locked(
        f"{directory} is shared by processes of another user (uid {uid}): run `marram serve`, and "
        "connect(), if several users need it"
    )
