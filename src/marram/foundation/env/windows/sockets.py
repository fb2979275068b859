"""Loopback TCP in place of Unix sockets and pipes: on Windows, select() takes only sockets.

In the place of a Unix socket there is a file that only this user can read. It has the port, the pid
of the process that began to listen, and the secrets (greeting.py). A client believes it only if it
belongs to the same user.

A process that has the listener also keeps that file open for writing. So a client never tries the
port of a dead owner, which another program may have by now, and which Windows takes 2 s to refuse.

Not here: what the names mean (posix_processes.py).
Threading: functions from any thread; each object from one thread at a time.
"""

from __future__ import annotations

import errno
import os
import socket
import struct
import threading
import time
from collections.abc import Collection
from contextlib import ExitStack, closing, suppress
from socket import socket as Socket
from typing import Final, Self
from weakref import WeakValueDictionary

from marram.errors import Locked, UnsupportedSystem
from marram.foundation.env.file import NO_FD
from marram.foundation.env.greeting import GREETING_BYTES, SECRET_BYTES, Secrets
from marram.foundation.env.polling import wait_readable
from marram.foundation.env.tcp import set_options
from marram.foundation.env.windows import access, calls, files

_LOOPBACK: Final = "127.0.0.1"
_ADDRESS: Final = struct.Struct(f"<HI{SECRET_BYTES}s{SECRET_BYTES}s")  # port, pid, secrets
# The total time that refuse() gives all clients to send their greeting and read the refusal.
_REFUSAL_S: Final = 2.0
_READ_BYTES: Final = 1 << 12

descriptors: Final[WeakValueDictionary[int, Descriptor]] = WeakValueDictionary()
"""The open Descriptors, by number."""

_closing: Final = threading.RLock()  # guards `descriptors` against close(), and _is_in_select


class Descriptor:
    """A socket. file: for a listener, the file that contains its address; otherwise None."""

    def __init__(self, sock: Socket, file: files.File | None = None) -> None:
        sock.setblocking(True)  # the program may have set a default timeout
        self.fd = sock.fileno()
        self.file = file
        self.is_polled = False
        self.secrets = None if file is None else _read_address(file)[2]
        self._socket = sock
        self._is_in_select = False
        descriptors[self.fd] = self

    def read(self, size: int) -> bytes:
        """Wait for up to `size` bytes; b"" at the end."""
        try:
            return self._socket.recv(size)
        except ConnectionError:  # the writer was killed
            return b""

    def write(self, data: bytes) -> None:
        """Write a short message."""
        self._socket.sendall(data)

    def never_block(self) -> None:
        """From now on, raise BlockingIOError instead of waiting."""
        self._socket.setblocking(False)

    def socket(self) -> Socket:
        """Return a copy, which the caller closes."""
        return self._socket.dup()

    def share(self, pid: int) -> bytes:
        """Return what socket.fromshare() takes in that process."""
        return self._socket.share(pid)

    def close(self) -> None:
        """Close it; idempotent."""
        with _closing:
            fd, self.fd = self.fd, NO_FD
            descriptors.pop(fd, None)
            if self.file is not None:
                self.file.close()
            if not self._is_in_select:
                self._socket.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _Visit(Socket):
    """A connection to a listener, with the pid and the secrets from the listener's file."""

    __slots__ = ("pid", "secrets")

    pid: int
    secrets: Secrets


def wait_for_any(fds: Collection[int], timeout_s: float) -> list[int]:
    """Like wait_readable(), for Descriptors that another thread may close meanwhile.

    Winsock forbids closing a socket during a call on it, so such a socket is closed after the wait.
    """
    with _closing:
        found = {fd: each for fd in fds if (each := descriptors.get(fd)) is not None}
        for each in found.values():
            each._is_in_select = True
    try:
        return wait_readable(found, timeout_s)
    finally:
        with _closing:
            for each in found.values():
                each._is_in_select = False
                if each.fd == NO_FD:
                    each.close()


def socket_pair() -> tuple[Descriptor, Descriptor]:
    """Return two sockets that are connected to each other. Raises OSError."""
    with ExitStack() as undo:
        first, second = map(undo.enter_context, socket.socketpair())
        if first.getpeername() != second.getsockname():  # Python checks this only from 3.11.10 on
            raise ConnectionError(errno.ECONNABORTED, "another program has connected to a pipe")
        for each in (first, second):
            set_options(each)
        undo.pop_all()
    return Descriptor(first), Descriptor(second)


def listen(directory: str, name: str) -> Descriptor:
    """Listen on a new port, and replace the file. Raises UnsupportedSystem, OSError."""
    path = f"{directory}/{name}"
    with ExitStack() as undo:
        # asyncio turns off Nagle's algorithm for accepted sockets only if IPPROTO_TCP is given.
        sock = undo.enter_context(Socket(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP))
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_EXCLUSIVEADDRUSE, 1)
        sock.bind((_LOOPBACK, 0))
        sock.listen(socket.SOMAXCONN)
        with suppress(FileNotFoundError):
            # Remove the old file, because an existing file would keep its own ACL.
            files.remove(path)
        rights = calls.GENERIC_READ | calls.GENERIC_WRITE
        fd = files.open_handle(path, rights, calls.CREATE_NEW, security=access.for_secret())
        undo.callback(files.remove, path)
        file = undo.enter_context(closing(files.File(path, fd)))
        if not access.is_enforced(fd):
            raise UnsupportedSystem(
                f"{directory} cannot be shared: its file system has no access control lists, so "
                "other users could connect. Put it on NTFS, or open it without shared=True"
            )
        secrets = os.urandom(SECRET_BYTES), os.urandom(SECRET_BYTES)
        file.write(_ADDRESS.pack(sock.getsockname()[1], os.getpid(), *secrets), 0)
        listener = Descriptor(sock, file)
        undo.pop_all()
    return listener


def reach(directory: str, name: str) -> Socket | None:
    """Connect and greet; return None if no process listens. Raises Locked, OSError."""
    path = f"{directory}/{name}"
    try:
        with closing(files.File(path, files.open_file(path))) as file:
            if not files.has_writer(path) or not file.is_in_place():
                return None
            if access.owner_of(file.fd) != access.user():
                raise _of_another_user(directory)
            port, pid, secrets = _read_address(file)
    except (FileNotFoundError, struct.error):
        # struct.error means that the owner has not written the file yet.
        return None
    except PermissionError as error:
        raise _of_another_user(directory) from error
    with ExitStack() as undo, suppress(ConnectionError):
        sock = undo.enter_context(_Visit())
        sock.pid, sock.secrets = pid, secrets
        set_options(sock)
        sock.connect((_LOOPBACK, port))
        # A listener exists, so return the socket even if this fails. first_reply() reports the
        # error.
        with suppress(ConnectionError):
            sock.sendall(secrets.greeting(os.getpid()))
        undo.pop_all()
        return sock
    return None


def first_reply(sock: Socket, size: int) -> bytes:
    """Check the owner's secret, and then recv(). Raises ConnectionError."""
    assert isinstance(sock, _Visit)
    if not sock.secrets.is_answer(_receive(sock, SECRET_BYTES)):
        raise ConnectionResetError(errno.ECONNRESET, "the directory's owner has not answered")
    return sock.recv(size)


def peer_of(sock: Socket) -> tuple[int, int]:
    """(pid, 0) of the process that made the listener. reach() has checked its user."""
    assert isinstance(sock, _Visit)
    return sock.pid, 0


def refuse(listener: Descriptor, visitors: list[Socket], reply: bytes) -> None:
    """Send the reply to the visitors that have the secret, and close all connections."""
    secrets, until = listener.secrets, time.monotonic() + _REFUSAL_S
    assert secrets is not None
    for visitor in visitors:
        with visitor, suppress(OSError):
            visitor.settimeout(max(0, until - time.monotonic()))
            if secrets.pid_in(visitor.recv(GREETING_BYTES)):
                visitor.sendall(secrets.of_owner + reply)
                # Drain the connection, because closing it with an unread request would reset it.
                while visitor.recv(_READ_BYTES):
                    pass


def _receive(sock: Socket, size: int) -> bytes:
    """Return `size` bytes; fewer only at the end."""
    found = b""
    while len(found) < size and (part := sock.recv(size - len(found))):
        found += part
    return found


def _read_address(file: files.File) -> tuple[int, int, Secrets]:
    port, pid, *secrets = _ADDRESS.unpack(file.read(_ADDRESS.size, 0))
    return port, pid, Secrets(*secrets)


def _of_another_user(directory: str) -> Locked:
    return Locked(
        f"{directory} is shared by processes of another user: run `marram serve`, and connect(), "
        "if several users need it"
    )
