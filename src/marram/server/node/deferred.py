"""Deferred: a reply that comes later. It is a minimal future.

A Deferred is resolved at most once, and calls each of its callbacks once.

Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeAlias, final

from marram.foundation.protocol.replies import Reply

UNBLOCKED: Final = "UNBLOCKED client unblocked via CLIENT UNBLOCK"
"""The error that the client gets after on_cancel(True)."""


@final
class Deferred:
    """What execute() returns for a command that can't be answered yet.

    The listener runs no further command of the session until it is done, so replies stay in order.

    reply: once it is done, the reply.
    reply_position: once it is done, the position to be committed before the reply is sent.
    on_cancel: on_cancel(with_error) ends the wait early (CLIENT UNBLOCK); None if nothing can.
    """

    __slots__ = ("_then", "done", "on_cancel", "reply", "reply_position")

    def __init__(self) -> None:
        self.done: bool = False
        self.reply: Reply = None
        self.reply_position: int = 0
        self.on_cancel: Callable[[bool], None] | None = None
        self._then: list[Callable[[Reply], None]] = []

    def on_done(self, then: Callable[[Reply], None]) -> None:
        """Call then(reply) when the reply is there; at once if it is there already."""
        if self.done:
            then(self.reply)
        else:
            self._then.append(then)

    def resolve(self, reply: Reply, position: int = 0) -> None:
        """Set the reply and run the callbacks. Later calls do nothing."""
        if self.done:
            return
        self.done = True
        self.reply = reply
        self.reply_position = position
        # Break the reference cycle, which would keep the reply: on_cancel refers to this object.
        self.on_cancel = None
        then, self._then = self._then, []
        for callback in then:
            callback(reply)


Answer: TypeAlias = Reply | Deferred
"""What a command gives: its reply, or a Deferred for it."""
