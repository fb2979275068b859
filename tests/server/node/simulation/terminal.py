"""The operator's terminal: the real command line, with the simulation's connections and time."""

from __future__ import annotations

import io
import json
from contextlib import ExitStack, redirect_stderr, redirect_stdout
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import patch

from marram.api.client.url import Target
from marram.cli.app import run
from marram.errors import ConnectionLost, ServerError
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp import RequestParser
from tests.server.node.simulation.clients import Connection, Words
from tests.server.node.simulation.hosts import Host


class Done(NamedTuple):
    """How a command has ended."""

    code: int
    out: str
    err: str

    @property
    def json(self) -> Any:
        return json.loads(self.out)


def marram(host: Host, *words: str) -> Done:
    """Run `marram WORDS --connect HOST`. The shard goes on meanwhile."""
    shard, err = host.shard, io.StringIO()
    out = io.TextIOWrapper(printed := io.BytesIO(), encoding="utf-8")
    clock = SimpleNamespace(
        wait=lambda seconds: shard.time.advance(round(seconds * 1000)),
        monotonic_ns=lambda: shard.time.now_ms * 10**6,
    )

    def connect(target: Target, *_: object, **__: object) -> _Connection:
        connection = Connection(shard.hosts[target.host])
        for reply in exchange(connection, ("HELLO", "3"), ("SELECT", str(target.keyspace))):
            if isinstance(reply, ErrorReply):
                connection.close()
                raise ServerError(reply.text)
        return _Connection(connection)

    with ExitStack() as stack, redirect_stdout(out), redirect_stderr(err):
        for module in ("status", "each_shard"):
            stack.enter_context(patch(f"marram.cli.cluster.{module}.Connection", connect))
        for module in ("notes", "command"):
            stack.enter_context(patch(f"marram.cli.cluster.{module}.posix_env", lambda: clock))
        code = run([*words, "--connect", f"{host}:7379"])
    done = Done(code, printed.getvalue().decode(), err.getvalue())
    shard.note(f"$ marram {' '.join(words)} --connect {host}\n{done.out}{done.err}")
    return done


def exchange(connection: Connection, *commands: Words) -> list[Any]:
    """Send commands, and let time pass until all are answered. Raises ConnectionLost."""
    replies: list[Any] = []
    connection.send(*((words, replies.append) for words in commands))
    return _await(connection, replies, len(commands))


def _await(connection: Connection, replies: list[Any], count: int) -> list[Any]:
    if not connection.host.shard.time.until(lambda: len(replies) == count, 10_000, 1):
        connection.close()
    if any(isinstance(reply, ErrorReply) and reply.code == "LOST" for reply in replies):
        raise ConnectionLost(f"cannot connect to {connection.host}:7379")
    return replies


class _Connection:
    """Stands in for the commands' Connection."""

    def __init__(self, connection: Connection) -> None:
        self.address = f"{connection.host}:7379"
        self.close = connection.close
        self._connection = connection
        self._replies: list[Any] = []

    def send(self, request: bytes) -> None:
        self._replies = []
        commands = [tuple(map(bytes.decode, each)) for each in RequestParser().feed(request)]
        self._connection.send(*((words, self._replies.append) for words in commands))

    def exchange(self, request: bytes, count: int, *_: object) -> list[Any]:
        if request:
            self.send(request)
        return _await(self._connection, self._replies, count)
