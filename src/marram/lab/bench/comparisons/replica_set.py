"""Runs a primary and its replicas as local processes, and queries their replication state.

Owns starting, stopping and killing the servers, each by its process id. A set is ready when every
replica is streaming and has all of the primary's writes on disk. A replica that does not catch up
within CATCH_UP_S raises an Error with its position, so nothing waits forever.

Not here: the measurements (measure_replication.py, failover.py).
Threading: the main thread. A ServerProbe is used by one thread at a time.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, NamedTuple, Self

from marram.api.client.connection import Connection
from marram.api.client.figures import info_sections
from marram.api.client.refusals import refusal
from marram.api.client.url import Target
from marram.errors import ConnectionLost, Error
from marram.foundation.protocol.frames import (
    FrameReply,
    FrameReplyParser,
    Op,
    Status,
    encode_request,
)
from marram.foundation.protocol.replies import ErrorReply, Reply, Verbatim
from marram.foundation.protocol.resp_client import encode_command
from marram.lab.bench.comparisons.resources import cpu_seconds
from marram.lab.bench.programs import HOST, Marram, Running

CATCH_UP_S: Final = 120.0
_POLL_S: Final = 0.005
_TIMEOUT_S: Final = 30.0
_RECEIVE_BYTES: Final = 1 << 16


class Level(NamedTuple):
    """A primary's ack level. acks: how many replicas must have a write; on_disk: synced, too."""

    acks: int = 0
    on_disk: bool = True

    @property
    def name(self) -> str:
        """The level's name, as in docs/replication.md."""
        if not self.acks:
            return "local"
        return f"{self.acks} {'on disk' if self.on_disk else 'received'}"

    @property
    def options(self) -> tuple[str, ...]:
        """The flags of `marram serve` for this level."""
        if not self.acks:
            return ()
        level = "disk" if self.on_disk else "received"
        return ("--min-acks", str(self.acks), "--ack-level", level)


LOCAL: Final = Level()


class ServerProbe:
    """Queries a server, one request at a time: commands over RESP, statistics over frames."""

    def __init__(self, server: Running) -> None:
        """Raises ConnectionLost."""
        self._name = server.endpoint.target.address
        self._resp = Connection(server.endpoint.target, _TIMEOUT_S)
        self._parser = FrameReplyParser()
        try:
            self._frames = socket.create_connection((HOST, server.frame_port), _TIMEOUT_S)
        except OSError as error:
            self._resp.close()
            raise ConnectionLost(f"cannot connect to {self._name}: {error}") from error

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self._resp.close()
        self._frames.close()

    def ask(self, *words: bytes) -> Reply:
        """Return a command's reply. Raises the exception for an error reply, or ConnectionLost."""
        reply = self._resp.exchange(encode_command(words), 1)[0]
        if isinstance(reply, ErrorReply):
            raise refusal(reply)
        return reply

    def info(self) -> dict[str, Any]:
        """INFO's section about replication."""
        reply = self.ask(b"INFO", b"replication")
        text = reply.data if isinstance(reply, Verbatim) else b""
        return info_sections(text)["replication"]

    def replication(self) -> dict[str, Any]:
        """The statistics about replication, whose lags have more digits than INFO's."""
        replies: list[FrameReply] = []
        try:
            self._frames.sendall(encode_request(Op.STATS))
            while not replies:
                data = self._frames.recv(_RECEIVE_BYTES)
                if not data:
                    raise ConnectionLost(f"{self._name} closed the connection")
                replies += self._parser.feed(data)
        except OSError as error:
            raise ConnectionLost(f"the connection to {self._name} broke: {error}") from error
        if replies[0].status is not Status.OK:
            raise Error(replies[0].message)
        found: dict[str, Any] = json.loads(replies[0].payload)["replication"]
        return found

    def durable(self) -> int:
        """The newest sequence on a replica's disk."""
        return int(self.info()["slave_repl_offset"])

    def committed(self) -> int:
        """The newest sequence that readers see."""
        return int(self.info()["master_repl_offset"])


@dataclass(slots=True)
class Member:
    """A server of a ReplicaSet. stack: closing it stops the server."""

    running: Running
    directory: Path
    probe: ServerProbe
    stack: ExitStack

    def stop(self) -> None:
        """Shut the server down cleanly; idempotent."""
        self.stack.close()

    def kill(self) -> None:
        """Kill the server with SIGKILL."""
        os.kill(self.running.pid, signal.SIGKILL)


@dataclass(slots=True)
class ReplicaSet:
    """A primary and its replicas."""

    engine: str
    durability: str
    primary: Member
    replicas: list[Member] = field(default_factory=list)

    @property
    def members(self) -> list[Member]:
        """All servers, the primary first."""
        return [self.primary, *self.replicas]

    def follow(self, directory: Path) -> Member:
        """Start a replica in a directory, which may already have data."""
        upstream = f"{HOST}:{self.primary.running.frame_port}"
        options = ("--replica-of", upstream)
        member = _start(self.engine, self.durability, directory, options)
        self.replicas.append(member)
        return member

    def wait_caught_up(self) -> float:
        """Wait until every replica has on disk what the primary had when this was called.

        Returns the seconds it took. Raises Error after CATCH_UP_S.
        """
        started = time.perf_counter()
        wanted = self.primary.probe.committed()
        for member in self.replicas:
            while (info := member.probe.info())["slave_repl_offset"] < wanted or info[
                "master_link_status"
            ] != "up":
                if time.perf_counter() - started > CATCH_UP_S:
                    raise Error(
                        f"a replica is at {info['slave_repl_offset']} of {wanted}, its link is "
                        f"{info['link_state']} {info['link_trouble']}"
                    )
                time.sleep(_POLL_S)
        return time.perf_counter() - started

    def wait_admitted(self, count: int) -> None:
        """Wait until the primary counts `count` replicas for acks. Raises Error on a timeout."""
        started = time.perf_counter()
        while (have := self.primary.probe.info()["min_acks_good_replicas"]) < count:
            if time.perf_counter() - started > CATCH_UP_S:
                raise Error(f"{have} of {count} replicas are connected")
            time.sleep(_POLL_S)

    def cpu_seconds(self) -> list[float]:
        """Processor time of each member so far, the primary first."""
        return [cpu_seconds(member.running.pid) for member in self.members]


@contextmanager
def replica_set(
    scratch: str, engine: str, durability: str, replicas: int, level: Level = LOCAL
) -> Iterator[ReplicaSet]:
    """Run a new primary at an ack level, and its replicas. Yields when they have caught up."""
    with ExitStack() as stack:
        directory = Path(scratch, "primary")
        primary = _start(engine, durability, directory, level.options)
        stack.callback(primary.stop)
        made = ReplicaSet(engine, durability, primary)
        stack.callback(lambda: _stop_all(made.replicas))
        for number in range(replicas):
            made.follow(Path(scratch, f"replica-{number + 1}"))
        made.wait_admitted(replicas)
        if replicas:
            # Write one key, because catching up with an empty primary would prove nothing.
            primary.probe.ask(b"SET", b"ready", b"1")
            made.wait_caught_up()
        yield made


def _start(engine: str, durability: str, directory: Path, options: Sequence[str]) -> Member:
    directory.mkdir(exist_ok=True)
    program = Marram(engine, frames=True, options=options)
    with ExitStack() as stack:
        running = stack.enter_context(program.running(str(directory), durability))
        probe = stack.enter_context(ServerProbe(running))
        return Member(running, directory, probe, stack.pop_all())


def _stop_all(members: Sequence[Member]) -> None:
    for member in members:
        member.stop()


def target_of(member: Member) -> Target:
    """Where a member serves clients."""
    return member.running.endpoint.target
