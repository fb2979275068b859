"""An application: a process that has a handle, and does what comes through the socket `socket`.

Each connection has a thread. The models are in another process, so this one can be killed.
A request is the name of a method of `Session` and its arguments. The reply is (None, result), or
the name of an exception's class and its traceback.
"""

from __future__ import annotations

import faulthandler
import functools
import importlib
import logging
import os
import pickle
import pkgutil
import signal
import threading
import traceback
import warnings
from contextlib import closing, suppress
from multiprocessing.connection import Connection, Listener
from typing import Any

import marram
from tests.system.stress import feeds, wires
from tests.system.stress.handles import Awaited, Handle
from tests.system.stress.processes import PATIENCE_S

Reply = tuple[str | None, Any]


class Application:
    """The handle that all sessions use."""

    db: Any = None
    opened_with: tuple[str, bool, dict[str, Any]]

    @classmethod
    def keyspace(cls, number: int) -> Any:
        if cls.db is None:
            raise marram.Closed("the store is not open yet")
        return cls.db.keyspace(number) if number else cls.db


class Session:
    """What one connection can ask for."""

    def __init__(self) -> None:
        self._faces: dict[tuple[str, object], Any] = {}
        self._feed: feeds.Reader | None = None

    def open(self, target: str, is_async: bool, options: dict[str, Any]) -> None:
        Application.opened_with = target, is_async, options
        opener = Awaited(marram).open_async if is_async else marram.open
        old, Application.db = Application.db, opener(target, **options)
        if old is not None:
            old.close()

    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the handle."""
        result = getattr(Application.keyspace(0), method)(*arguments)
        return result.ok if method == "verify" else result

    def position(self) -> str:
        with Application.keyspace(0).snapshot() as snapshot:
            return str(snapshot.position)

    def command(self, *arguments: str) -> int:
        """Run a command line of marram's."""
        from marram.cli.app import run

        return run(arguments)

    def changes(self, keyspace: int, after: str | None, count: int) -> feeds.Read:
        """The next events of a feed, which is opened after that position unless it is open."""
        feed, self._feed = self._feed or feeds.Reader(Application.keyspace(keyspace), after), None
        read, self._feed = feed.read(count), feed
        return read

    def whole_feed(self, keyspace: int) -> list[marram.Event]:
        """The events that fill a copy, as the manual does it."""
        with closing(Application.keyspace(keyspace).watch(snapshot=True, timeout=0)) as watch:
            return list(watch)

    def reuse_expired(self, keyspace: int) -> None:
        feeds.reuse_expired(Application.keyspace(keyspace))

    def operate(
        self, face: str, address: wires.Address | None, keyspace: int, name: str, arguments: Any
    ) -> Any:
        """Carry out an operation. A connection that has failed is not used again."""
        if face == "handle":
            if (which := (face, id(Application.db))) not in self._faces:
                self._faces[which] = Handle(Application.keyspace(keyspace))
            return getattr(self._faces[which], name)(*arguments)
        try:
            wire = self._faces.pop((face, address), None)
            wire = wire or wires.FACES[face](address, *[keyspace] * bool(keyspace))
            result = getattr(wire, name)(*arguments)
        except NotImplementedError:
            return self.operate("handle", None, keyspace, name, arguments)
        except (OSError, EOFError) as error:
            raise marram.OutcomeUnknown(f"the connection failed: {error!r}") from error
        self._faces[face, address] = wire
        return result

    def operate_in_child(self, keyspace: int, name: str, arguments: Any) -> Reply:
        """Fork, and carry out an operation there, on the handle that the child has inherited."""
        _import_what_calls_import()
        reading, writing = os.pipe()
        if pid := os.fork():
            os.close(writing)
            with open(reading, "rb") as pipe:
                reply = pickle.load(pipe)
            assert os.waitpid(pid, 0)[1] == 0
            return reply
        try:
            faulthandler.register(signal.SIGALRM)  # to show where a child hangs
            signal.alarm(int(PATIENCE_S * 0.8))
            child, (target, is_async, options) = Session(), Application.opened_with
            # An event loop does not survive a fork, so an asynchronous handle is opened again.
            reply: Reply = None, None
            if is_async:
                inherited, Application.db = Application.db, None  # noqa: F841 - kept from its finalizer
                reply = child.answer("open", target, True, options)
            if reply[0] is None:
                reply = child.answer("operate", "handle", None, keyspace, name, arguments)
            with open(writing, "wb") as pipe:
                pickle.dump(reply, pipe)
        finally:
            os._exit(0)

    def answer(self, method: str, *arguments: Any) -> Reply:
        try:
            return None, getattr(self, method)(*arguments)
        except Exception as error:
            if isinstance(error, marram.ServerError) and error.code == "BUSY":
                return "Busy", traceback.format_exc()
            names = [each.__name__ for each in type(error).__mro__]
            return next(
                filter(marram.__all__.__contains__, names), names[0]
            ), traceback.format_exc()

    def serve(self, connection: Connection) -> None:
        with closing(connection), suppress(EOFError, ConnectionError):
            while True:
                connection.send(self.answer(*connection.recv()))
        for face in self._faces.values():
            face.close()


@functools.cache
def _import_what_calls_import() -> None:
    """A child would wait for ever for a module that another thread was importing (hosts.md)."""
    for name in ("marram.api", "marram.commands"):
        for module in pkgutil.walk_packages(importlib.import_module(name).__path__, f"{name}."):
            importlib.import_module(module.name)


def main() -> None:
    logging.basicConfig(format="%(levelname)s %(name)s %(message)s")
    warnings.filterwarnings("ignore", "This process .* is multi-threaded")
    listener = Listener("socket", "AF_UNIX", backlog=32)
    while True:
        threading.Thread(target=Session().serve, args=(listener.accept(),), daemon=True).start()


if __name__ == "__main__":
    main()
