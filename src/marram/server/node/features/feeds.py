"""The change feeds that sessions read with CHANGES.

A session has one feed at a time, which continues where the last reply ended. So a client in any
language only has to keep the position from its last reply. If its connection breaks, any server
that has the log can continue from there.

A consumer is in one of two states:

    behind      it reads the log with a Feed of its own: in a background thread, or on the node's
                thread if it is close to the end of the log
    following   it has caught up, and shares the decoded end of the log (feed_tail.py)

A request that waits for changes ends at its timeout, by CLIENT UNBLOCK, or with its session. A
reply without events means that the consumer has caught up, unless an initial copy has yet to begin.
So the server keeps reading the log, a piece at a time and in turn with the other consumers, until
it finds events or the end. That can take longer than a client waits. So after its timeout, a
request with MARK is answered after each piece, with the sequence number that the consumer has yet
to reach.

An initial copy lives in its session, and would have to start over without it. So it may take any
time, as long as the session asks for more within the age limit of snapshots. Otherwise the next
request gets an error: a consumer that is so slow would start over for ever.

A store with replica_log_bytes keeps that much log for all consumers. One without, such as a shared
directory's, keeps what the connected consumers have not read yet.

Not here: a feed's events (storage/store/read/feed.py), the command (server/control/changes.py).
Threading: the node's thread, except for the background reads of the log.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import Final, NamedTuple, TypeVar

from marram.commands.spec import CommandError
from marram.errors import Error, LogGone
from marram.foundation.coding.event import Event, FeedPosition, Scope, read_feed_position, to_fields
from marram.foundation.coding.slots import NO_SLOTS, Slots
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.deferred import UNBLOCKED, Answer, Deferred
from marram.server.node.features.feed_tail import ByPrefix, RecentChanges
from marram.server.node.maintenance.stalls import ImportPace
from marram.server.node.maintenance.upkeep import Upkeep
from marram.server.node.session import Session
from marram.server.node.state import NodeState
from marram.server.node.work import Work
from marram.storage.store.read.feed import ANSWER_BYTES, Feed

_INLINE_BYTES: Final = knob("node.feeds.inline_bytes", 1 << 20)
"""A feed at most this far behind the end of the log is read on the node's thread."""

_IDLE_IMPORT_MS: Final = 60_000
"""After its initial copy, the feed of a slot import is dropped if it is idle this long.

The import may have been cancelled. Its session stays open for gossip, so the feed would otherwise
retain the log for ever.
"""

EVENT_BYTES: Final = 100
"""An event takes about this much memory besides its key and value."""

_HOLDER: Final = "following feeds"
_COPY: Final = b"copy-"  # the prefix of an initial copy's cursor


T = TypeVar("T")


class ChangesRequest(NamedTuple):
    """The arguments of CHANGES.

    scope: which keys.
    after: the cursor from the last reply, or where to begin.
    position: `after` as a position; None if it is not one.
    may_copy: begin with a copy of all keys if the log does not continue from there.
    limit: the maximum number of events.
    wait_ms: how long to wait for the first event; 0 for no limit, None for not at all.
    wants_mark: the reply must include the history mark of its cursor.
    is_import: another shard asks, which imports slots. Only such a consumer may slow writers down.
    most_bytes: if positive, longer events are held back; needs `wants_mark` and a position.
    needs: the slots that the store must have, because the consumer would not notice their move.
    """

    scope: Scope
    after: bytes
    position: FeedPosition | None
    may_copy: bool
    limit: int
    wait_ms: int | None
    wants_mark: bool
    is_import: bool
    most_bytes: int = 0
    needs: Slots = NO_SLOTS


class _Consumer:
    """The state of one session's feed.

    feed: reads the log while the consumer is behind; None while it is following.
    position: while it is following, the position up to which it has got all events.
    cursor: what the last reply gave, and what the next request should bring.
    asked_ms: when the last request came.
    deferred: the pending reply, or None.
    is_reading: a background thread is reading `feed` right now.
    due: once the consumer has read up to this batch, reply even without events; None while the
        request may still wait.
    pace: slows the writers down, if the consumer is another shard that imports slots (stalls.py).
    """

    __slots__ = (
        "asked_ms",
        "cursor",
        "deferred",
        "due",
        "feed",
        "is_reading",
        "number",
        "pace",
        "position",
        "request",
    )

    def __init__(self, number: int, request: ChangesRequest, now_ms: int) -> None:
        self.feed: Feed | None = None
        self.position: FeedPosition = request.position or FeedPosition(0, 0)
        self.number: int = number
        self.request: ChangesRequest = request
        # An error sets the cursor to None, so that the next request starts a new feed.
        self.cursor: bytes | None = request.after
        self.asked_ms: int = now_ms
        self.deferred: Deferred | None = None
        self.due: int | None = None
        self.is_reading: bool = False
        self.pace: ImportPace | None = None

    def read_to(self) -> int:
        """Return the last batch that this consumer has read, even during a background read."""
        return (self.feed or self.position).sequence

    @property
    def is_copying(self) -> bool:
        """Whether this consumer is getting the initial copy of all keys, from a snapshot."""
        return self.feed is not None and not self.feed.position


class Feeds:
    """The feeds of all sessions. is_stopping: the server is stopping, so no request may wait."""

    def __init__(self, node: NodeState, upkeep: Upkeep) -> None:
        self.is_stopping: bool = False
        self.on_change: Callable[[], None] = lambda: None
        """Called when a feed has begun, or the last one has ended. Replication sets it."""
        self._node = node
        self._upkeep = upkeep
        self._consumers: dict[Session, _Consumer] = {}
        # The sessions whose last request was for a position that this server has not reached.
        self._ahead: dict[Session, Deferred] = {}
        # The sessions whose initial copy has timed out, and that have not had that error yet.
        self._lapsed: set[Session] = set()
        # These consumers have a pending reply. They read the log, or have caught up.
        self._behind: dict[_Consumer, None] = {}
        self._following: ByPrefix[_Consumer] = ByPrefix()
        self._recent = RecentChanges(node.store)
        self._holds = not node.store.options.replica_log_bytes
        self._numbers = count(1)
        self._work = Work(node.env, node.loop, "marram-changes")

    def __len__(self) -> int:
        return len(self._consumers)

    @property
    def is_awaited(self) -> bool:
        """Whether advanced() has anything to do."""
        return self._recent.is_on or bool(self._behind)

    def is_copying(self, session: Session) -> bool:
        """Whether a session has begun an initial copy, and has not got its end yet."""
        consumer = self._consumers.get(session)
        return session in self._lapsed if consumer is None else consumer.is_copying

    def read(self, session: Session, request: ChangesRequest) -> Answer:
        """Return the next changes, or a Deferred that resolves when there are some or on timeout.

        The reply is [cursor, [position, kind, key, value, number, type, ...]]. Raises LogGone;
        CommandError if the request continues a copy that was dropped.
        """
        if session in self._lapsed and request.after.startswith(_COPY):
            self.drop(session)
            raise CommandError(
                f"ERR the initial copy was not read for {self._node.settings.snapshot_age_s} "
                "seconds, so its snapshot was dropped: begin again, and do slow work after the copy"
            )
        consumer = self._consumers.get(session)
        if (
            consumer is None
            or consumer.cursor != request.after
            or consumer.request.scope != request.scope
        ):
            self.drop(session)
            if request.position is not None and not self._has_reached(request.position):
                return self._await(session, request)
            consumer = _Consumer(next(self._numbers), request, self._node.now_ms)
            if request.position is None or not self._recent.covers(request.position):
                self._fall_behind(consumer, request.position)
            self._consumers[session] = consumer
            if request.scope.is_programs:
                self._node.store.expiry.watches.add(consumer)
            self._hold_log()
            self.on_change()
        consumer.request, consumer.asked_ms = request, self._node.now_ms
        if request.is_import and request.position is not None:
            consumer.pace = consumer.pace or ImportPace(consumer.read_to, self._node.env)
            self._upkeep.stalls.await_import(consumer.pace)
        # Apply `may_copy` for each request: a client that reads several shards forbids a copy in
        # mid-stream, because it would have to start over on all shards.
        if consumer.feed is not None:
            consumer.feed.set_may_copy(request.may_copy)
        may_wait = request.wait_ms is not None and not self.is_stopping
        consumer.due = None if may_wait else self._node.store.committed
        deferred = consumer.deferred = Deferred()
        if request.wait_ms is not None:
            self._set_timeout(session, consumer, deferred)
        self._try_reply(consumer)
        return deferred.reply if deferred.done else deferred

    def drop(self, session: Session) -> None:
        """End a session's feed, if it has one."""
        self._ahead.pop(session, None)
        self._lapsed.discard(session)
        consumer = self._consumers.pop(session, None)
        if consumer is None:
            return
        consumer.deferred = None
        self._node.store.expiry.watches.discard(consumer)
        self._upkeep.stalls.forget_import(consumer.pace)
        self._stop_waiting(consumer)
        if consumer.feed is not None:
            # Close the feed on the worker, so that any running read finishes first.
            self._work.do(consumer.feed.close, lambda _: None)
        if not self._consumers:
            self._hold_log()
            self._recent.stop()
            self.on_change()

    def hurry(self, session: Session) -> None:
        """Answer a session's pending request now, because its permissions have changed."""
        consumer = self._consumers.get(session)
        if consumer is not None and consumer.deferred is not None:
            self._hurry(consumer)
        elif (ahead := self._ahead.get(session)) is not None and ahead.on_cancel is not None:
            ahead.on_cancel(False)

    def hurry_partial(self, find_part: Callable[[], Slots | None]) -> None:
        """Answer the waiting requests that need slots which have moved. The next ones are refused.

        find_part: returns the store's slots, or None if it has all.
        """
        waiting = [consumer for consumer in self._following if consumer.request.needs]
        part = _outcome(find_part) if waiting else None
        if isinstance(part, Slots):
            for consumer in waiting:
                if not consumer.request.needs <= part:
                    self._hurry(consumer)

    def stop(self) -> None:
        """Answer all pending requests, and let no later request wait."""
        self.is_stopping = True
        for session in list(self._ahead):
            self.hurry(session)
        for consumer in [*self._behind, *self._following]:
            self._hurry(consumer)

    def advanced(self) -> None:
        """Answer pending requests if possible. Called after a commit, or a change of history."""
        for consumer in list(self._behind):
            self._try_reply(consumer)
        if not self._recent.is_on:
            return
        # Every caught-up consumer with a pending reply has had all its events up to this position.
        before = self._recent.end
        try:
            concerned = self._following.concerned(self._recent.poll())
        except (Error, OSError):
            # Each consumer now falls back to reading the log itself, and gets the error there.
            self._recent.stop()
            concerned = list(self._following)
        for consumer in concerned:
            consumer.position = before
            self._try_reply(consumer)

    def tick(self) -> None:
        """Call every 100 ms. Ends initial copies and imports that have lain idle for too long."""
        self.advanced()
        self._hold_log()
        age_ms = 1000 * self._node.settings.snapshot_age_s
        for session, consumer in list(self._consumers.items()):
            idle_ms = self._node.now_ms - consumer.asked_ms if consumer.deferred is None else 0
            if idle_ms > age_ms and consumer.is_copying:
                self.drop(session)
                self._lapsed.add(session)
            elif (
                idle_ms > _IDLE_IMPORT_MS
                and consumer.request.scope.slots
                and not consumer.is_copying
            ):
                self.drop(session)

    # -- private -----------------------------------------------------------------------------------

    def _hold_log(self) -> None:
        """Retain the log for the slowest consumer without a Feed. Each Feed has its own hold."""
        if not self._holds:
            return
        # Consumers with a pending reply have had all their events up to `_recent.end`.
        waiting = set(self._following)
        positions = [
            self._recent.end if consumer in waiting else consumer.position
            for consumer in self._consumers.values()
            if consumer.feed is None
        ]
        if positions:
            after = min(position.sequence - bool(position.part) for position in positions)
            self._node.store.history.hold(_HOLDER, after)
        else:
            self._node.store.history.unhold(_HOLDER)

    def _has_reached(self, position: FeedPosition) -> bool:
        """Whether there is no point in waiting for a position.

        Either it is committed here, or it never will be: this server has not written that far, and
        it is a primary or a leader, or its history has reached a later epoch. A leader that was
        deposed unawares does not send its reply, because no majority confirms it.
        """
        store = self._node.store
        # At a replica, use the epoch of the newest batch: a replica learns of a new epoch before it
        # discards the batches that this epoch lacks.
        epoch = store.positions.newest_epoch if store.read_only else store.epoch
        if position.epoch <= epoch and position.sequence <= store.committed:
            return True
        if position.sequence > store.last and position.epoch < epoch:
            return True
        follows = store.read_only or (self._node.is_member and self._node.router.redirects_clients)
        return not follows and (position.epoch > store.epoch or position.sequence > store.last)

    def _await(self, session: Session, request: ChangesRequest) -> Answer:
        """read() of a position that this server does not have yet."""
        position = request.position
        assert position is not None
        if self.is_stopping:
            return [request.after, []]
        wait_ms = 1 if request.wait_ms is None else request.wait_ms
        deferred = self._ahead[session] = self._upkeep.wait_until(
            lambda: self._has_reached(position),
            wait_ms,
            lambda has_reached: self.read(session, request) if has_reached else [request.after, []],
        )
        return deferred

    def _set_timeout(self, session: Session, consumer: _Consumer, deferred: Deferred) -> None:
        """Let a pending reply end at its timeout, or by CLIENT UNBLOCK."""

        def over() -> None:
            if consumer.deferred is deferred:
                self._hurry(consumer)

        def cancel(with_error: bool) -> None:
            if with_error:
                # This discards any read in flight. The client's next request repeats that read.
                self.drop(session)
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            else:
                over()

        deferred.on_cancel = cancel
        if consumer.request.wait_ms:
            timer = self._node.loop.call_later(consumer.request.wait_ms / 1000, over)
            deferred.on_done(lambda _: timer.cancel())

    def _hurry(self, consumer: _Consumer) -> None:
        """Reply now with the events there are, or with only a cursor if there are none."""
        consumer.due = self._node.store.committed
        if consumer.feed is None:
            # The request is still pending, so no event up to `_recent.end` concerned this consumer.
            consumer.position = self._recent.end
        self._try_reply(consumer)

    def _try_reply(self, consumer: _Consumer) -> None:
        """Reply if there are events, or if the request may wait no longer."""
        if consumer.is_reading:
            return
        if consumer.feed is None:
            self._try_reply_following(consumer)
            return
        feed, limit = consumer.feed, consumer.request.limit
        self._behind[consumer] = None
        if feed.position and self._node.role.behind_bytes(feed.sequence) <= _INLINE_BYTES:
            outcome = _outcome(lambda: feed.read(limit))
            if outcome or not feed.has_more():
                self._on_read(consumer, outcome)
                return

        def on_done(outcome: list[Event] | Exception) -> None:
            consumer.is_reading = False
            self._on_read(consumer, outcome)

        consumer.is_reading = True
        self._work.do(lambda: feed.read(limit), on_done)

    def _on_read(self, consumer: _Consumer, outcome: list[Event] | Exception) -> None:
        """Handle the result of a read of the log."""
        feed = consumer.feed
        if consumer.deferred is None or feed is None:
            return  # the session is gone
        is_due = consumer.due is not None and (feed.awaited or feed.has_read(consumer.due))
        if isinstance(outcome, Exception) or outcome or is_due:
            # An initial copy has no position: its cursor is valid in this session only.
            cursor = feed.position.encode() or b"%s%d" % (_COPY, consumer.number)
            self._answer(consumer, outcome, cursor, feed.mark)
        elif not feed.has_more():
            if feed.position:
                self._catch_up(consumer, read_feed_position(feed.position, feed.mark))
        elif consumer.due and consumer.request.wants_mark and feed.position:
            self._answer(consumer, [], feed.position.encode(), feed.mark, consumer.due)
        else:
            self._try_reply(consumer)

    def _catch_up(self, consumer: _Consumer, position: FeedPosition) -> None:
        """Switch a consumer that has caught up from its own Feed to the shared end of the log."""
        if not self._recent.is_on:
            outcome = _outcome(lambda: self._recent.begin(position))
            if isinstance(outcome, Exception):
                # The next read of the consumer's own Feed reports the error.
                return
        if self._recent.covers(position):
            del self._behind[consumer]
            feed, consumer.feed, consumer.position = consumer.feed, None, position
            assert feed is not None
            self._hold_log()
            feed.close()
            self._try_reply_following(consumer)

    def _try_reply_following(self, consumer: _Consumer) -> None:
        """_try_reply() for a consumer that is following."""
        live, (scope, limit) = self._recent, (consumer.request.scope, consumer.request.limit)
        if not live.covers(consumer.position):
            # The consumer's position has dropped out of the shared buffer.
            self._fall_behind(consumer, consumer.position)
            self._try_reply(consumer)
            return
        try:
            events = live.since(consumer.position, scope, limit)
        except LogGone:
            # The consumer's own Feed will report the error, or begin an initial copy.
            self._fall_behind(consumer, consumer.position)
            self._try_reply(consumer)
            return
        is_cut = len(events) == limit
        consumer.position = read_feed_position(events[-1].position) if is_cut else live.end
        if events or consumer.due is not None:
            mark = live.batch_at(consumer.position).mark
            self._answer(consumer, events, str(consumer.position).encode(), mark)
        else:
            self._following.add(scope, consumer)

    def _fall_behind(self, consumer: _Consumer, position: FeedPosition | None) -> None:
        """Give a consumer a Feed of its own. position: None to begin with a copy of all keys."""
        self._stop_waiting(consumer)
        request = consumer.request
        consumer.feed = Feed(
            self._node.store, request.scope, position, may_copy=request.may_copy, holds=self._holds
        )

    def _answer(
        self,
        consumer: _Consumer,
        outcome: list[Event] | Exception,
        cursor: bytes,
        mark: str,
        due: int = 0,
    ) -> None:
        """Resolve the pending reply with a cursor and the events, or with the error.

        due: in a progress reply without events, the batch that the consumer has yet to reach.
        """
        self._stop_waiting(consumer)
        deferred, consumer.deferred = consumer.deferred, None
        if deferred is None:
            return
        if consumer.pace and (
            isinstance(outcome, Exception) or is_last(outcome, consumer.request.limit)
        ):
            self._upkeep.stalls.forget_import(consumer.pace)
        if isinstance(outcome, Exception):
            consumer.cursor = None
            self._node.settle(deferred, ErrorReply(self._node.refusal(outcome)))
            return
        request = consumer.request
        if request.most_bytes > 0 and request.wants_mark and request.position is not None:
            size_bytes = sum(EVENT_BYTES + len(it.key) + len(it.value or b"") for it in outcome)
            if size_bytes > request.most_bytes:
                # The next request starts a new feed, which reads these events again.
                consumer.cursor = None
                self._node.settle(deferred, [request.after, [], b"", self._node.store.committed])
                return
        if request.scope.marks and not request.wants_mark and not cursor.startswith(_COPY):
            cursor = read_feed_position(cursor.decode(), mark).text.encode()
        consumer.cursor = cursor
        reply: list[Reply] = [cursor, to_fields(outcome)]
        if request.wants_mark:
            reply.append(mark.encode())
        if due:
            reply.append(due)
        self._node.settle(deferred, reply)

    def _stop_waiting(self, consumer: _Consumer) -> None:
        """Take a consumer off the lists of pending requests."""
        self._behind.pop(consumer, None)
        self._following.remove(consumer.request.scope, consumer)


def is_last(events: list[Event], limit: int) -> bool:
    """Whether a reply to a slot import is below its size limits, and so reached the log's end."""
    return len(events) < limit and sum(len(event.value or b"") for event in events) < ANSWER_BYTES


def _outcome(read: Callable[[], T]) -> T | Exception:
    """Return what read() returns, or the exception that it raises."""
    try:
        return read()
    except Exception as error:  # becomes the client's error reply
        return error
