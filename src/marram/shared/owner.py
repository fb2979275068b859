"""The owner of a shared directory: a server on one Unix socket that ends when nobody needs it.

Owns when it begins and ends; how it is started is place.py's, what it does the server's.

    starting    opens the store; says "ready", or what is wrong, to its starter
    serving     until there was no client for linger_s, or for ten times as long as opening took:
                coming back must not cost more than staying; or until the store has failed, or
                this owner has lost its place (O4)
    ending      has owner.lock, so that who comes now waits, and then starts the next one

O1  a starter that was killed changes nothing: others wait for this owner all the same.
O2  whatever happens, the process ends, and with it its hold on the directory.
O3  owner.log stays below LOG_MAX bytes.
O4  an owner ends as soon as processes that come now may not find it: owner.lock or owner.touches
    was removed, moved or replaced, or a directory above them moved; or another owner has written to
    owner.lock, which is started only where this one cannot be reached, as without owner.sock. Its
    clients then go on with the owner that newcomers have, and read nothing that is older.

Threading: the event loop's.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict
from typing import Any, Final

from marram.errors import Locked
from marram.foundation.env import posix_env
from marram.foundation.env.file import NO_FD
from marram.foundation.env.kernel import FileWatch
from marram.foundation.env.layout import OWNER_LOCK, OWNER_SOCKET
from marram.foundation.env.lock import is_shared
from marram.foundation.env.processes import Turn, bound_log
from marram.foundation.options import Options
from marram.server.app import EXIT_FAILED, Server, collector_tuned, install_signals, serve
from marram.server.config import AUTO, OFF, ServerConfig
from marram.shared.place import READY, VERSION, encode_error
from marram.version import __version__

LOG_MAX: Final = 1 << 20

_PAUSE_S: Final = 0.02
_CHECK_S: Final = 1.0  # how often it looks whether to end
_ENDING_S: Final = 60.0  # an owner before this one may take so long to end
_NOTICE_S: Final = 1.5  # an owner that lost its place has noticed by then (O4)
_OTHER_HOLDER_S: Final = 1.0  # another handle; or an owner that is not in LOCK yet, or not any more
_LINGER_OPENINGS: Final = 10


def main(text: str) -> None:
    """Run an owner, as the text says that place.py made, and end the process (O2)."""
    code = EXIT_FAILED
    try:
        owner = Owner(**json.loads(text))
        code = owner.run()
    finally:
        os._exit(code)


class Owner:
    """The owner of one directory. listener, tells: descriptors, to listen on and to say "ready"."""

    def __init__(
        self,
        directory: str,
        listener: int,
        tells: int,
        linger_s: float,
        options: dict[str, Any],
    ) -> None:
        self._directory = directory
        # By the end, a symbolic link in the path may lead to another directory.
        self._socket = f"{os.path.realpath(directory)}/{OWNER_SOCKET}"
        self._listener = socket.socket(fileno=listener)
        self._status_fd = tells
        self._linger_s = linger_s
        self._options = Options(**options)
        self._lock = Turn(f"{directory}/{OWNER_LOCK}")

    def run(self) -> int:
        """Live; returns the process's exit code."""
        try:
            values = asdict(self._options)
            del values["read_only"]
            values["engine"] = self._options.engine or AUTO
            config = ServerConfig(
                dir=self._directory, backup_dir=os.path.dirname(self._directory),
                http_port=OFF, frame_port=OFF, grpc_port=OFF, log_format="human", **values,
            )  # fmt: skip
        except Exception as error:
            self._report(encode_error(error))
            raise
        return serve(config, self._serve)

    async def _serve(self, config: ServerConfig) -> int:
        try:
            server = await self._start_server(config)
        except Exception as error:
            self._report(encode_error(error))
            raise
        install_signals(server)
        self._report(READY)
        with collector_tuned():
            has_lock = await self._wait_for_end(server)
            await server.stop()
            if has_lock:  # else the socket may be the next owner's already
                with suppress(FileNotFoundError):
                    posix_env().remove(self._socket)
        return EXIT_FAILED if server.store.failure is not None else 0

    async def _start_server(self, config: ServerConfig) -> Server:
        """A server with the store open, once whoever is about to leave the directory did."""
        self._write_info(self._options.engine)
        now = asyncio.get_running_loop().time
        began = seen_shared = now()
        has_renewed = False
        while True:
            tried = now()
            server = Server(config, local=self._listener)
            try:
                await server.start()
            except Locked as error:
                address = error.owner_address
                if is_shared(address):
                    seen_shared = now()
                is_served = address is not None and not is_shared(address)
                if is_served or now() - seen_shared > _OTHER_HOLDER_S or now() - began > _ENDING_S:
                    raise
                if now() - began > _NOTICE_S and not has_renewed:
                    self._renew_lock()
                    has_renewed = True
                await asyncio.sleep(_PAUSE_S)
            else:
                self._listener.close()  # the server has its own copy, and closes that when it ends
                self._write_info(server.store.engine.name)
                self._linger_s = max(self._linger_s, _LINGER_OPENINGS * (now() - tried))
                return server

    def _renew_lock(self) -> None:
        """Replace owner.lock: owners of 0.2.0 look for nothing else to see that they should end."""
        path = f"{self._directory}/{OWNER_LOCK}"
        with suppress(FileNotFoundError):
            posix_env().remove(path)
        self._lock.close()
        self._lock = Turn(path)
        self._write_info(self._options.engine)

    async def _wait_for_end(self, server: Server) -> bool:
        """Return when it is time to end, and whether it has owner.lock then."""
        loop = asyncio.get_running_loop()
        quiet_since, accepted = loop.time(), 0
        with self._watched(server, loop):
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(min(_CHECK_S, self._linger_s / 4)):
                        await server.wait_stopped()
                has_failed = server.store.failure is not None  # only reopening heals that
                if self._is_unreachable(server) or server.is_stopping or has_failed:
                    return self._lock.is_as_written() and self._lock.take()
                bound_log(LOG_MAX)
                clients = server.clients
                is_busy = clients.connections or server.store.stats()["checkpoint"]["running"]
                if is_busy or clients.accepted != accepted:
                    accepted, quiet_since = clients.accepted, loop.time()
                elif loop.time() - quiet_since >= self._linger_s and self._lock.take():
                    return True  # else another process is about to come

    @contextmanager
    def _watched(self, server: Server, loop: asyncio.AbstractEventLoop) -> Iterator[None]:
        """Have the server stop at once when O4 says so; without inotify _wait_for_end() notices later."""
        watch = FileWatch(f"{self._directory}/{OWNER_LOCK}")

        def check() -> None:
            watch.clear()
            if self._is_unreachable(server):
                server.request_stop()

        if watch.fd != NO_FD:
            loop.add_reader(watch.fd, check)
        try:
            yield
        finally:
            loop.remove_reader(watch.fd)
            watch.close()

    def _is_unreachable(self, server: Server) -> bool:
        """Whether O4 asks for the end. Then nothing is read from a client-side cache any more."""
        version_writer = server.store.writer.version_writer
        if self._lock.is_as_written() and (version_writer is None or version_writer.is_in_place()):
            return False
        if version_writer is not None:
            version_writer.invalidate_all()
        return True

    def _write_info(self, engine: str | None) -> None:
        """Write down with which options and version this owner runs, for place.py."""
        info = {**asdict(self._options), "engine": engine, VERSION: __version__}
        text = json.dumps(info).encode()
        self._lock.write(text)

    def _report(self, text: bytes) -> None:
        with suppress(BrokenPipeError):  # O1
            os.write(self._status_fd, text)
        os.close(self._status_fd)
