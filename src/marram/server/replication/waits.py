"""The commands that wait for replicas or for a position: WAIT, WAITAOF, ACKS and WAITPOS.

Rule position-names-its-shard: each shard numbers its own commits, so a server waits only for a
position that is known to be of its shard. Any other position says nothing about how fresh a
follower or a replica is, and they refuse it. A shard's leader needs no wait, because it has every
acknowledged write of its keys, whichever shard has taken it.

Not here: the forms of a position (coding/event.py); when a level is reached (ack_levels.py); the
commands' syntax (control/replication.py).
Threading: the thread that owns the node. A Work looks positions up in the log.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Protocol

from marram.cluster.replication.acks import Level, Verdict
from marram.commands.spec import CommandError
from marram.errors import Corruption
from marram.foundation.coding.event import Places
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import UNBLOCKED, Answer, Deferred
from marram.server.node.pipeline import Pipeline
from marram.server.node.session import AckRequest, Session
from marram.server.node.work import Work
from marram.server.replication.ack_levels import AckLevels, too_few
from marram.server.replication.hooks import ServerHooks
from marram.server.replication.push import Pusher
from marram.server.replication.shard_copy import share_of
from marram.storage.store import epochs
from marram.storage.store.history import Mark

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection


class Links(Protocol):
    """What Waits needs of the node's links (replication.py)."""

    hooks: ServerHooks
    levels: AckLevels
    pusher: Pusher
    replica_connections: list[ReplicaConnection]
    in_doubt: set[int]
    write_refusal: str

    @property
    def is_replica(self) -> bool:
        """Whether the store takes its writes from an upstream, and not from clients."""

    @property
    def is_verified(self) -> bool:
        """Whether this node's log is known to match that of the current epoch's primary."""


class Waits:
    """Implements the waiting for WAIT, WAITAOF, ACKS and WAITPOS."""

    def __init__(self, node: Pipeline, replication: Links) -> None:
        self._replication = replication
        self._node = node
        self._work = Work(node.env, node.loop, "marram-positions")

    def wait_replicas(
        self,
        position: int,
        replicas: int,
        timeout_ms: int,
        answer: Callable[[int], Answer],
        *,
        on_disk: bool,
    ) -> Answer:
        """WAIT: wait until `replicas` replicas have `position`, or until the timeout.

        The reply is answer(n), where n is the number of replicas that have the position.

        timeout_ms: 0 for no limit. Raises CommandError on a replica, or if the session's writes may
        have been lost.
        """
        if self._replication.is_replica:
            raise CommandError("ERR WAIT cannot be used with replica instances")
        session = self._node.session
        if session.id in self._replication.in_doubt:
            # No later WAIT could succeed either, so a pool must not keep this connection.
            self._node.disconnect(session)
            raise CommandError("OUTCOMEUNKNOWN a failover may have discarded this client's writes")
        level = self._begin_level(on_disk)
        wanted = min(replicas, self._node.settings.replication.max_replicas + 1)
        deferred = Deferred()

        def on_done(verdict: Verdict) -> None:
            self._node.upkeep.settle_with(deferred, answer(verdict.replicas))

        end = self._replication.levels.wait(position, wanted, level, timeout_ms, on_done)
        if not deferred.done:
            # Send the replicas what is durable now, without waiting for the end of a pause.
            self._replication.pusher.push()

        def cancel(with_error: bool) -> None:
            if with_error:
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            end()

        deferred.on_cancel = cancel
        return deferred.reply if deferred.done else deferred

    def count(self, session: Session, position: int, *, on_disk: bool) -> int:
        """How many replicas have a session's writes up to a position: applied, or on disk."""
        if session.id in self._replication.in_doubt:
            return 0
        return self._replication.levels.rules.count(
            position, Level.ON_DISK if on_disk else Level.RECEIVED
        )

    def ask_level(self, replicas: int, timeout_ms: int, *, on_disk: bool) -> None:
        """ACKS: have the next write of the current session wait for replicas."""
        session = self._node.session
        acks = AckRequest(replicas, on_disk, timeout_ms) if replicas else None
        session.modify_next(session.next_request._replace(acks=acks))

    @contextmanager
    def level_of(self, session: Session) -> Iterator[None]:
        """Give what is written inside the block the ack level of the session's request, if any.

        The write stays uncommitted until its level is reached. So its reply waits like any other,
        and so do reads of what it wrote. On timeout, both are answered OUTCOMEUNKNOWN.

        Raises CommandError, before the block runs, if too few replicas are connected.
        """
        node, levels, wish = self._node, self._replication.levels, session.request.acks
        if wish is None or self._replication.write_refusal:
            yield
            return
        if levels.replicas < wish.replicas:
            raise CommandError(too_few(wish.replicas, levels.replicas))
        before = node.store.last
        levels.hold_after(before)
        try:
            yield
        finally:
            if node.store.last == before:
                levels.release()
            else:
                last = node.store.last
                session.first_with_acks = min(session.first_with_acks or last, last)
                self._hold(last, wish)

    def _hold(self, position: int, wish: AckRequest) -> None:
        def on_done(verdict: Verdict) -> None:
            if not verdict.met:
                self._replication.hooks.give_up(position, position)

        # All later writes wait behind this one, so the client's timeout may only be shorter than
        # the server's.
        most_ms = self._node.settings.replication.ack_timeout_ms
        timeout_ms = min(wish.timeout_ms or most_ms, most_ms)
        level = self._begin_level(wish.on_disk)
        self._replication.levels.hold(position, wish.replicas, level, timeout_ms, on_done)
        self._node.depend_on(position)

    def _begin_level(self, on_disk: bool) -> Level:
        """Return a new wait's ack level. For ON_DISK, also ask the replicas to sync promptly."""
        if not on_disk:
            return Level.RECEIVED
        for link in self._replication.replica_connections:
            # Replication.tick() turns this off again once no wait needs the replicas' disks.
            link.await_syncs(True)
        return Level.ON_DISK

    def wait_position(self, position: Places, timeout_ms: int, *, is_own: bool = False) -> Answer:
        """WAITPOS: reply 1 once reads here are as fresh as a position, and 0 on timeout.

        is_own: the client has made sure that a position without a name is of this shard.
        """
        try:
            share = share_of(self._node.store)
        except (Corruption, OSError) as error:
            return ErrorReply(self._node.refusal(error))
        bare = position.bare if is_own or share.part is None else None
        if place := bare or share.place_in(position):
            return self._wait_for_batch(place.epoch, place.sequence, timeout_ms)
        refusal = self._node.router.refusal_of_position()
        return ErrorReply(refusal) if refusal else 1

    def _wait_for_batch(self, epoch: int, sequence: int, timeout_ms: int) -> Answer:
        """Reply whether the store has reached a position of its own in time.

        A position of an earlier epoch is looked up in the log, because a failover may have
        discarded it. If it has, the reply is the error NOPOSITION.
        """
        store, feeds = self._node.store, self._node.feeds

        def has_come() -> bool:
            return epoch <= store.epoch and sequence <= store.committed

        def look(_: object = None) -> Answer:
            if has_come():
                return self._look_up(epoch, sequence, timeout_ms)
            return 0

        if has_come():
            return look()
        # The batches that arrive meanwhile may be of another history, so look() checks again.
        return self._node.upkeep.wait_until(
            lambda: has_come() or feeds.is_stopping, timeout_ms, look
        )

    def _look_up(self, epoch: int, sequence: int, timeout_ms: int) -> Answer:
        """Check that the committed batch `sequence` is really the one of `epoch`."""
        node, store = self._node, self._node.store
        history = store.history
        if epoch == store.epoch and self._replication.is_verified:
            return 1
        deferred = Deferred()
        reply_with = partial(node.upkeep.settle_with, deferred)

        def is_discarded(mark: Mark | None) -> bool:
            ends = epochs.ends(store.engine)
            # `ends` has the last sequence number of each past epoch. An epoch that is missing
            # there, but lies between two epochs of our history, belongs to another history.
            before = min(ends, default=epoch) if mark is None else mark.epoch
            end = ends.get(epoch, 0 if before < epoch < store.positions.newest_epoch else sequence)
            return sequence > end or (mark is not None and mark.epoch > epoch)

        def found(mark: Mark | Exception | None) -> None:
            if isinstance(mark, Exception):
                reply_with(ErrorReply(node.refusal(mark)))
            elif is_discarded(mark):
                text = f"NOPOSITION {epoch}-{sequence} was discarded by a failover"
                reply_with(ErrorReply(text))
            elif epoch < store.positions.newest_epoch or (mark is not None and mark.epoch == epoch):
                reply_with(1)
            else:
                # Our batch at `sequence` may be from an older epoch. Wait until our log is known to
                # match the history of the current epoch, in which the position may have been
                # discarded.
                reply_with(
                    node.upkeep.wait_until(
                        lambda: self._replication.is_verified and sequence <= store.committed,
                        timeout_ms,
                        lambda is_met: int(is_met and not is_discarded(None)),
                    )
                )

        self._work.do(lambda: history.mark(sequence), found)
        return deferred
