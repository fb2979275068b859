"""The change feeds that sessions read with CHANGES.

A session has one feed at a time, which continues where the last reply ended. So a client in any
language only has to keep the position from its last reply. If its connection breaks, any server
that has the log can continue from there.

A reader is in one of two states:

    behind      it reads the log with a Feed of its own: in a background thread, or on the node's
                thread if it is close to the end of the log
    following   it has caught up, and shares the decoded end of the log with the others (live.py)

A request that waits for changes ends at its timeout, by CLIENT UNBLOCK, or with its session.

Not here: a feed's events (storage/store/feed.py), the command (server/commands/changes.py).
Threading: the node's thread, except for the background reads of the log.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import count
from typing import TYPE_CHECKING, Any, Final, TypeVar

from marram.commands.context import WantedChanges
from marram.errors import Error, LogGone
from marram.foundation.coding.event import Event, FeedPosition, read_feed_position, to_fields
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import UNBLOCKED, Deferred
from marram.server.node.live import ByPrefix, Live
from marram.server.node.work import Work
from marram.storage.store.feed import Feed

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.session import Session

_LIVE_BYTES: Final = 1 << 20
"""A feed at most this far behind the end of the log is read on the node's thread."""


T = TypeVar("T")


class Reading:
    """The state of one session's feed.

    feed: reads the log while the reader is behind; None while it is following.
    place: while it is following, the position up to which it has got all events.
    token: the cursor that the last reply gave, and that the next request should bring.
    deferred: the pending reply, or None.
    is_read: a background thread is reading `feed` right now.
    is_late: reply as soon as possible, even without events.
    """

    __slots__ = (
        "began_ms", "deferred", "feed", "is_late", "is_read", "number", "place", "token", "wanted",
    )  # fmt: skip

    is_late: bool
    is_read: bool

    def __init__(self, number: int, wanted: WantedChanges, now_ms: int) -> None:
        self.feed: Feed | None = None
        self.place: FeedPosition = wanted.place or FeedPosition(0, 0)
        self.number: int = number
        self.wanted: WantedChanges = wanted
        self.token: bytes = wanted.after
        self.began_ms: int = now_ms
        self.deferred: Deferred | None = None
        self.is_read = self.is_late = False

    @property
    def is_copying(self) -> bool:
        """Whether it is sending the initial copy of all keys, for which it holds a snapshot."""
        return self.feed is not None and not self.feed.position


class Feeds:
    """The feeds of all sessions. is_stopping: the server is stopping, so no request may wait."""

    def __init__(self, node: Node) -> None:
        self.is_stopping: bool = False
        self._node = node
        self._readings: dict[Session, Reading] = {}
        self._behind: dict[Reading, None] = {}  # with a pending reply, and reading the log
        self._following: ByPrefix[Reading] = ByPrefix()  # with a pending reply, and caught up
        self._live = Live(node.store)
        self._numbers = count(1)
        self._work = Work(node.env, node.loop, "marram-changes")

    def __len__(self) -> int:
        return len(self._readings)

    @property
    def is_awaited(self) -> bool:
        """Whether advanced() has anything to do."""
        return self._live.is_on or bool(self._behind)

    def read(self, session: Session, wanted: WantedChanges) -> Any:
        """Return the next changes, or a Deferred that resolves when there are some or on timeout.

        The reply is [cursor, [position, kind, key, value, number, type, ...]]. Raises LogGone.
        """
        reading = self._readings.get(session)
        if reading is None or reading.token != wanted.after or reading.wanted.scope != wanted.scope:
            self.drop(session)
            if wanted.place is not None and not self._has_come(wanted.place):
                return self._await(session, wanted)
            reading = Reading(next(self._numbers), wanted, self._node.now_ms)
            if wanted.place is None or not self._live.covers(wanted.place):
                self._go_back(reading, wanted.place)
            self._readings[session] = reading
            self._node.replication.look_for_audience()
        reading.wanted = wanted
        reading.is_late = wanted.wait_ms is None or self.is_stopping
        deferred = reading.deferred = Deferred()
        if wanted.wait_ms is not None:
            self._limit(session, reading, deferred)
        self._look(reading)
        return deferred.reply if deferred.done else deferred

    def drop(self, session: Session) -> None:
        """End a session's feed, if it has one."""
        reading = self._readings.pop(session, None)
        if reading is None:
            return
        reading.deferred = None
        self._rest(reading)
        if reading.feed is not None:
            self._work.do(reading.feed.close, lambda _: None)  # after any read in flight
        if not self._readings:
            self._live.stop()
            self._node.replication.look_for_audience()

    def hurry(self, session: Session) -> None:
        """Answer a session's pending request now, because its permissions have changed."""
        reading = self._readings.get(session)
        if reading is not None and reading.deferred is not None:
            self._hurry(reading)

    def stop(self) -> None:
        """Answer all pending requests, and let no later request wait."""
        self.is_stopping = True
        for reading in [*self._behind, *self._following]:
            self._hurry(reading)

    def advanced(self) -> None:
        """Answer the requests that can be, after a commit or after the history was replaced."""
        for reading in list(self._behind):
            self._look(reading)
        if not self._live.is_on:
            return
        before = self._live.end  # every following reader has all its events up to here
        try:
            concerned = self._following.concerned(self._live.poll())
        except (Error, OSError):  # each reader then reads the log itself, and gets the error
            self._live.stop()
            concerned = list(self._following)
        for reading in concerned:
            reading.place = before
            self._look(reading)

    def tick(self) -> None:
        """Call every 100 ms. Ends initial copies that have exceeded the age limit of snapshots."""
        self.advanced()
        age_ms = 1000 * self._node.settings.snapshot_age_s
        for session, reading in list(self._readings.items()):
            is_old = self._node.now_ms - reading.began_ms > age_ms
            if is_old and reading.is_copying and reading.deferred is None:
                self.drop(session)

    # -- private -----------------------------------------------------------------------------------

    def _has_come(self, place: FeedPosition) -> bool:
        """Whether there is no point in waiting for a position.

        Either it is committed here, or it never will be: this server is a standalone primary, and
        has not written that far.
        """
        store, replication = self._node.store, self._node.replication
        if place.epoch <= store.epoch and place.sequence <= store.committed:
            return True
        follows = replication.is_replica or replication.membership is not None
        return not follows and (place.epoch > store.epoch or place.sequence > store.last)

    def _await(self, session: Session, wanted: WantedChanges) -> Any:
        """read() of a position that this server does not have yet."""
        place = wanted.place
        assert place is not None
        wait_ms = 1 if wanted.wait_ms is None else wanted.wait_ms
        return self._node.upkeep.wait_until(
            lambda: self._has_come(place),
            wait_ms,
            lambda has_come: self.read(session, wanted) if has_come else [wanted.after, []],
        )

    def _limit(self, session: Session, reading: Reading, deferred: Deferred) -> None:
        """Let a pending reply end at its timeout, or by CLIENT UNBLOCK."""

        def over() -> None:
            if reading.deferred is deferred:
                self._hurry(reading)

        def cancel(with_error: bool) -> None:
            if with_error:
                self.drop(session)  # a read in flight is discarded; the next request repeats it
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            else:
                over()

        deferred.on_cancel = cancel
        if reading.wanted.wait_ms:
            timer = self._node.loop.call_later(reading.wanted.wait_ms / 1000, over)
            deferred.on_done(lambda _: timer.cancel())

    def _hurry(self, reading: Reading) -> None:
        """Reply now with the events there are, or with only a cursor if there are none."""
        reading.is_late = True
        if reading.feed is None:
            reading.place = self._live.end  # it still waits, so no event up to here was for it
        self._look(reading)

    def _look(self, reading: Reading) -> None:
        """Reply if there are events, or if the request may wait no longer."""
        if reading.is_read:
            return
        if reading.feed is None:
            self._look_at_end(reading)
            return
        feed, limit = reading.feed, reading.wanted.limit
        self._behind[reading] = None
        if feed.position and self._node.replication.behind_bytes(feed.sequence) <= _LIVE_BYTES:
            self._told(reading, _outcome(lambda: feed.read(limit)))
            return

        def told(outcome: list[Event] | Exception) -> None:
            reading.is_read = False
            self._told(reading, outcome)

        reading.is_read = True
        self._work.do(lambda: feed.read(limit), told)

    def _told(self, reading: Reading, outcome: list[Event] | Exception) -> None:
        """Handle the result of a read of the log."""
        feed = reading.feed
        if reading.deferred is None or feed is None:
            return  # the session is gone
        if isinstance(outcome, Exception) or outcome or reading.is_late:
            # An initial copy has no position: its cursor is valid in this session only.
            token = feed.position.encode() or b"copy-%d" % reading.number
            self._answer(reading, outcome, token)
        elif feed.position:
            self._catch_up(reading, read_feed_position(feed.position))

    def _catch_up(self, reading: Reading, place: FeedPosition) -> None:
        """Switch a reader that has caught up from its own Feed to the shared end of the log."""
        if not self._live.is_on:
            outcome = _outcome(lambda: self._live.begin(place))
            if isinstance(outcome, Exception):
                return  # the next read of its own Feed reports the error
        if self._live.covers(place):
            del self._behind[reading]
            feed, reading.feed, reading.place = reading.feed, None, place
            assert feed is not None
            feed.close()
            self._look_at_end(reading)

    def _look_at_end(self, reading: Reading) -> None:
        """_look() for a reader that is following."""
        live, (scope, limit) = self._live, (reading.wanted.scope, reading.wanted.limit)
        if not live.covers(reading.place):  # it has fallen too far behind
            self._go_back(reading, reading.place)
            self._look(reading)
            return
        try:
            events = live.since(reading.place, scope, limit)
        except LogGone:  # its own Feed will report that, or begin an initial copy
            self._go_back(reading, reading.place)
            self._look(reading)
            return
        is_cut = len(events) == limit
        reading.place = read_feed_position(events[-1].position) if is_cut else live.end
        if events or reading.is_late:
            self._answer(reading, events, str(reading.place).encode())
        else:
            self._following.add(scope, reading)

    def _go_back(self, reading: Reading, place: FeedPosition | None) -> None:
        """Give a reader a Feed of its own. place: None to begin with a copy of all keys."""
        self._rest(reading)
        wanted = reading.wanted
        reading.feed = Feed(self._node.store, wanted.scope, place, may_copy=wanted.may_copy)

    def _answer(self, reading: Reading, outcome: list[Event] | Exception, token: bytes) -> None:
        """Resolve the pending reply with a cursor and the events, or with the error."""
        self._rest(reading)
        deferred, reading.deferred = reading.deferred, None
        if deferred is None:
            return
        if isinstance(outcome, Exception):
            reading.token = b""
            self._node.settle(deferred, ErrorReply(self._node.refusal(outcome)))
            return
        reading.token = token
        self._node.settle(deferred, [token, to_fields(outcome)])

    def _rest(self, reading: Reading) -> None:
        """Take a reader off the lists of pending requests."""
        self._behind.pop(reading, None)
        self._following.remove(reading.wanted.scope, reading)


def _outcome(read: Callable[[], T]) -> T | Exception:
    """Return what read() returns, or the exception that it raises."""
    try:
        return read()
    except Exception as error:  # becomes the client's error reply
        return error
