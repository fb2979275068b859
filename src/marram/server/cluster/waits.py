"""Clients that wait for replicas, or for a position: WAIT, WAITAOF, ACKS, WAITPOS.

Owns when they are answered, and with what; the commands' grammar is commands/replication.py's, ack
levels are levels.py's.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from marram.cluster.replication.acks import Level, Verdict
from marram.commands.spec import CommandError
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import UNBLOCKED, Deferred
from marram.server.node.session import AckWish
from marram.server.node.work import Work

if TYPE_CHECKING:
    from marram.server.cluster.role import Replication
    from marram.server.node.session import Session


class Waits:
    """The commands that wait for replicas or for a position: WAIT, WAITAOF, ACKS, WAITPOS."""

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._node = replication.node
        self._work = Work(replication.node.env, replication.node.loop, "marram-positions")

    def wait_replicas(
        self,
        position: int,
        replicas: int,
        timeout_ms: int,
        answer: Callable[[int], Any],
        *,
        on_disk: bool,
    ) -> Any:
        """WAIT: once so many replicas have the position, or on timeout, reply answer(how many).

        timeout_ms: 0 for no limit. Raises CommandError on a replica.
        """
        if self._replication.is_replica:
            raise CommandError("ERR WAIT cannot be used with replica instances")
        level = Level.ON_DISK if on_disk else Level.RECEIVED
        wanted = min(replicas, self._node.settings.replication.max_replicas + 1)
        deferred = Deferred()

        def on_done(verdict: Verdict) -> None:
            self._node.settle(deferred, answer(verdict.replicas))

        end = self._replication.levels.wait(position, wanted, level, timeout_ms, on_done)
        if not deferred.done:
            # Send the replicas what is durable now, without waiting for the next regular push.
            self._replication.push(self._node.env.monotonic_ns())

        def cancel(with_error: bool) -> None:
            if with_error:
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            end()

        deferred.on_cancel = cancel
        return deferred.reply if deferred.done else deferred

    def count(self, position: int, *, on_disk: bool) -> int:
        """How many replicas have a position: applied, or on disk."""
        return self._replication.levels.rules.count(
            position, Level.ON_DISK if on_disk else Level.RECEIVED
        )

    def ask_level(self, replicas: int, timeout_ms: int, *, on_disk: bool) -> None:
        """ACKS: have the next write of the current session wait for replicas."""
        session = self._node.session
        session.acks = AckWish(replicas, on_disk, timeout_ms) if replicas else None
        session.update()

    def run_with_level(self, session: Session, args: list[bytes]) -> Any:
        """Run a command of a session that has sent ACKS. The level applies if the command writes.

        The write stays uncommitted until its level is reached. So its reply waits like any other,
        and so do reads of what it wrote. On timeout, both are answered OUTCOMEUNKNOWN.
        """
        node, wish = self._node, session.acks
        row = node.rows.find(args[0])
        assert wish is not None
        if (
            row is None
            or not node.is_write(session, row)
            or (session.queue is not None and row.name != "exec")
            or node.clients.holds(session, row, args)  # it will run later, and then with its level
        ):
            return node.run_checked(session, args)
        session.acks = None
        session.update()
        if (
            not self._replication.write_refusal
            and self._replication.levels.replicas < wish.replicas
        ):
            refusal = too_few(wish.replicas, self._replication.levels.replicas)
            return node.refuse_command(session, row, refusal)
        store = self._node.store
        before = store.last
        self._replication.levels.hold_after(before)
        reply = node.run_checked(session, args)
        if store.last == before:
            self._replication.levels.release()
            return reply
        position = store.last

        def on_done(verdict: Verdict) -> None:
            if not verdict.met:
                self._replication.hooks.give_up(position, position)

        timeout_ms = wish.timeout_ms or node.settings.replication.ack_timeout_ms
        level = Level.ON_DISK if wish.on_disk else Level.RECEIVED
        self._replication.levels.hold(position, wish.replicas, level, timeout_ms, on_done)
        node.depend_on(position)
        return reply

    def wait_position(
        self, epoch: int, sequence: int, timeout_ms: int, answer: Callable[[bool], Any]
    ) -> Any:
        """WAITPOS: reply answer(whether the store reached a position in time).

        A position of an earlier epoch is looked up in the log, because a failover may have
        discarded it. If it has, the reply is the error NOPOSITION.
        """
        store, feeds = self._node.store, self._node.feeds

        def has_come() -> bool:
            return epoch <= store.epoch and sequence <= store.committed

        def look(_: object = None) -> Any:
            if has_come():
                return self._look_up(epoch, sequence, timeout_ms, answer)
            return answer(False)

        if has_come():
            return look()
        # The batches that arrive meanwhile may be of another history, so look() checks again.
        return self._node.upkeep.wait_until(
            lambda: has_come() or feeds.is_stopping, timeout_ms, look
        )

    def _look_up(
        self, epoch: int, sequence: int, timeout_ms: int, answer: Callable[[bool], Any]
    ) -> Any:
        """Check that the committed batch `sequence` is really the one of `epoch`."""
        node, store = self._node, self._node.store
        history = store.history
        if epoch == store.epoch and self._replication.is_verified:
            return answer(True)
        deferred = Deferred()

        def reply_with(reply: Any) -> None:
            if isinstance(reply, Deferred):
                reply.on_done(lambda value: node.settle(deferred, value))
            else:
                node.settle(deferred, reply)

        def found(mark: Any) -> None:
            if isinstance(mark, Exception):
                reply_with(ErrorReply(node.refusal(mark)))
            elif mark is not None and mark.epoch > epoch:
                text = f"NOPOSITION {epoch}-{sequence} is of a history that was not gone on with"
                reply_with(ErrorReply(text))
            elif epoch < store.epoch or (mark is not None and mark.epoch == epoch):
                reply_with(answer(True))
            else:
                # Our batch is of an older epoch: is it also in the history of the present one?
                reply_with(
                    node.upkeep.wait_until(
                        lambda: self._replication.is_verified and sequence <= store.committed,
                        timeout_ms,
                        answer,
                    )
                )

        self._work.do(lambda: history.mark(sequence), found)
        return deferred


def too_few(wanted: int, have: int) -> str:
    """The refusal of a write that needs more replicas than are connected."""
    return f"NOREPLICAS Not enough good replicas to write: {have} of {wanted} are connected"
