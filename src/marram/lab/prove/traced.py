"""`marram serve`, in a process that writes each step of Raft to the file `trace`.

The server's code is not changed for this: a few of its methods are wrapped from outside. A step is
written before another node can learn of it, so the times of all traces agree with cause and effect.
Each line is an Event as JSON (replay.py).

Threading: the thread that owns the node.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from typing import Any
from weakref import WeakKeyDictionary

from marram.cli.main import main
from marram.cluster.raft.election import (
    Effect,
    Follow,
    HeartbeatReply,
    Lead,
    LeaderHeartbeat,
    RequestVote,
    SendMessage,
    StepDown,
    VoteReply,
)
from marram.cluster.replication import effects
from marram.cluster.replication.messages import Ack, Ready
from marram.server.raft.membership import Membership
from marram.server.replication.replication import Replication
from marram.server.replication.upstream_connection import UpstreamConnection


class _Tracer:
    def __init__(self) -> None:
        self._fd = os.open("trace", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600)
        # The epoch in which each connection to a leader was first seen.
        self._links: WeakKeyDictionary[UpstreamConnection, int] = WeakKeyDictionary()
        self._last: dict[str, tuple[Any, ...]] = {}
        # The process has one node. This is its Membership, once that has been opened.
        self._member: Membership | None = None

    def _write(self, member: Membership, kind: str, other: bytes = b"", *numbers: int) -> None:
        """Write an event, unless it repeats the last one of its kind."""
        event = (kind, member.epoch, member._tip, other.hex(), numbers)
        if event != self._last.get(kind):
            self._last[kind] = event
            os.write(self._fd, b"\n" + json.dumps([time.monotonic(), *event]).encode())

    def started(self, member: Membership) -> None:
        self._member = member
        self._write(member, "start", member.node_id, bool(member.election._vote))

    def stepped(self, member: Membership, todo: list[Effect], *_: object) -> None:
        for effect in todo:
            match effect:
                case SendMessage(message=RequestVote(is_pre_vote=False)):
                    self._write(member, "stand")
                case SendMessage(message=VoteReply(is_granted=True, is_pre_vote=False)):
                    self._write(member, "vote", effect.member)
                case SendMessage(message=LeaderHeartbeat() as heartbeat):
                    self._write(member, "heartbeat", b"", heartbeat.number)
                case SendMessage(message=HeartbeatReply() as reply):
                    self._write(member, "answer", effect.member, reply.number)
                case Lead():
                    self._write(member, "win")
                case Follow():
                    self._write(member, "follow", effect.leader)
                case StepDown():
                    self._write(member, "rest")

    def committed(self, _: Replication | Membership) -> None:
        if (member := self._member) is not None and member.leads:
            self._write(member, "commit", b"", member.replication.node.store.committed)

    def replied(self, link: UpstreamConnection, todo: list[effects.Effect]) -> None:
        member = self._member
        assert member is not None
        epoch = self._links.setdefault(link, member.epoch)
        for effect in todo:
            match effect:
                case effects.Send(message=Ack() as ack) if link.is_streaming:
                    self._write(member, "ack", b"", epoch, ack.durable)
                case effects.Send(message=Ready()) if link.is_streaming:
                    self._write(member, "ack", b"", epoch, link.follower.tip.sequence)


def _before(owner: type, name: str, note: Callable[..., None]) -> None:
    """Make a method call note() first, with the same arguments."""
    method = getattr(owner, name)

    def wrapped(*arguments: Any) -> Any:
        note(*arguments)
        return method(*arguments)

    setattr(owner, name, wrapped)


if __name__ == "__main__":
    tracer = _Tracer()
    _before(Membership, "open", tracer.started)
    _before(Membership, "_step", tracer.stepped)
    _before(Replication, "advanced", tracer.committed)
    _before(Replication, "_committed_moved", tracer.committed)
    # A new leader releases its held commands in update_hold(), so trace its first commit there,
    # before any reply.
    _before(Membership, "update_hold", tracer.committed)
    _before(UpstreamConnection, "do", tracer.replied)
    main()
