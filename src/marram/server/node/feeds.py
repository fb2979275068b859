"""The change feeds that sessions read: CHANGES.

Owns which session reads which feed, and who waits for more; what a feed tells is store/feed.py's,
the command's grammar is commands/changes.py's.

A session has one feed at a time, and it goes on where the last answer ended. So a client in any
language needs nothing but the position it was last given; and if its connection breaks, any server
that has the log goes on from there.

D1  who has read all there is follows the end of the log with all others (live.py). What is older is
    read from the log, beside the node's thread unless it was written a moment ago.
D2  an answer that waits ends by its time, by CLIENT UNBLOCK, or with its session.

Threading: the thread that owns the node, but for the reading of D1.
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
"""How far behind the end of the log a feed may be, and still be read on the node's thread (D1)."""


T = TypeVar("T")


class Reading:
    """A session's feed.

    place: up to where it was told, while it follows the end of the log; feed: how it reads what is
    older, else None. token: what the last answer said to go on with. deferred: an answer that
    waits, or None. is_read: beside the node's thread, now. is_late: the answer goes as soon as it
    can.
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
        """Whether it tells of all there is, and holds a snapshot for it."""
        return self.feed is not None and not self.feed.position


class Feeds:
    """The node's part. is_stopping: nobody waits any more."""

    def __init__(self, node: Node) -> None:
        self.is_stopping: bool = False
        self._node = node
        self._readings: dict[Session, Reading] = {}
        self._behind: dict[Reading, None] = {}  # they wait, and read from the log
        self._following: ByPrefix[Reading] = ByPrefix()  # they wait, and have been told all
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
        """The next changes, once there are any, or the time is over; a Deferred, mostly."""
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
            self._work.do(reading.feed.close, lambda _: None)  # after a reading that is under way
        if not self._readings:
            self._live.stop()
            self._node.replication.look_for_audience()

    def hurry(self, session: Session) -> None:
        """Answer a session that waits: it has other rights from now on."""
        reading = self._readings.get(session)
        if reading is not None and reading.deferred is not None:
            self._hurry(reading)

    def stop(self) -> None:
        """Answer those who wait, and let nobody wait from now on."""
        self.is_stopping = True
        for reading in [*self._behind, *self._following]:
            self._hurry(reading)

    def advanced(self) -> None:
        """More is committed, or another history is here: who waits may have an answer."""
        for reading in list(self._behind):
            self._look(reading)
        if not self._live.is_on:
            return
        before = self._live.end  # up to there all who wait were told all
        try:
            concerned = self._following.concerned(self._live.poll())
        except (Error, OSError):  # each finds out for itself why the log does not go on
            self._live.stop()
            concerned = list(self._following)
        for reading in concerned:
            reading.place = before
            self._look(reading)

    def tick(self) -> None:
        """Every 100 ms. Copies that take too long end, as snapshots do (snapshots.py P1)."""
        self.advanced()
        age_ms = 1000 * self._node.settings.snapshot_age_s
        for session, reading in list(self._readings.items()):
            is_old = self._node.now_ms - reading.began_ms > age_ms
            if is_old and reading.is_copying and reading.deferred is None:
                self.drop(session)

    # -- private -----------------------------------------------------------------------------------

    def _has_come(self, place: FeedPosition) -> bool:
        """Whether the store has a position, or never will: it takes writes itself, and has not
        written so many.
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
        """Have an answer end as D2 says."""

        def over() -> None:
            if reading.deferred is deferred:
                self._hurry(reading)

        def cancel(with_error: bool) -> None:
            if with_error:
                self.drop(session)  # what is being read is not told: it is read again
                self._node.settle(deferred, ErrorReply(UNBLOCKED))
            else:
                over()

        deferred.on_cancel = cancel
        if reading.wanted.wait_ms:
            timer = self._node.loop.call_later(reading.wanted.wait_ms / 1000, over)
            deferred.on_done(lambda _: timer.cancel())

    def _hurry(self, reading: Reading) -> None:
        """Have it answered with what there is, if only with how far it is."""
        reading.is_late = True
        if reading.feed is None:
            reading.place = self._live.end  # as it waits, there was nothing for it up to there
        self._look(reading)

    def _look(self, reading: Reading) -> None:
        """Answer if there is anything to tell, or nothing to wait for any more."""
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
        """What reading the log came to."""
        feed = reading.feed
        if reading.deferred is None or feed is None:
            return  # the session is gone
        if isinstance(outcome, Exception) or outcome or reading.is_late:
            # A copy belongs to its session: nobody else can go on with it.
            token = feed.position.encode() or b"copy-%d" % reading.number
            self._answer(reading, outcome, token)
        elif feed.position:
            self._catch_up(reading, read_feed_position(feed.position))

    def _catch_up(self, reading: Reading, place: FeedPosition) -> None:
        """It was told all there is: have it follow the end of the log (D1)."""
        if not self._live.is_on:
            outcome = _outcome(lambda: self._live.begin(place))
            if isinstance(outcome, Exception):
                return  # the next look says why
        if self._live.covers(place):
            del self._behind[reading]
            feed, reading.feed, reading.place = reading.feed, None, place
            assert feed is not None
            feed.close()
            self._look_at_end(reading)

    def _look_at_end(self, reading: Reading) -> None:
        """_look() of one that follows the end of the log."""
        live, (scope, limit) = self._live, (reading.wanted.scope, reading.wanted.limit)
        if not live.covers(reading.place):  # it was away for too long
            self._go_back(reading, reading.place)
            self._look(reading)
            return
        try:
            events = live.since(reading.place, scope, limit)
        except LogGone:  # which is told, or a copy begins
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
        """Have it read from the log. place: None for a first copy."""
        self._rest(reading)
        wanted = reading.wanted
        reading.feed = Feed(self._node.store, wanted.scope, place, may_copy=wanted.may_copy)

    def _answer(self, reading: Reading, outcome: list[Event] | Exception, token: bytes) -> None:
        """[what to go on with, [position, kind, key, value, number, type, ...]], or why not."""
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
        """It waits no longer."""
        self._behind.pop(reading, None)
        self._following.remove(reading.wanted.scope, reading)


def _outcome(read: Callable[[], T]) -> T | Exception:
    """What it gave, or raised."""
    try:
        return read()
    except Exception as error:  # told to whoever asked
        return error
