"""The change feeds of several groups as one: whom to ask for what, and what is told when.

Owns that order, and positions that have a place for each group; not connections (watch.py),
nor what a group tells (coding/event.py). A server that is in no group is like one
that has all slots.

C1  what stands before the places of a position was told, and nothing else: so a feed goes on after
    any of them, each change once.
C2  a slot's changes come in order though it went from group to group: whoever took it names a place
    in the feed of the giver, and is not told any further before all up to there was.
C3  a position has a place for each group that there was. Any other group was founded later: its
    feed begins with its first slots, once some group says that it gave it any.
C4  a first copy counts if the groups had each slot once between them at the moments that their
    copies show, and nobody has what the giver's copy lacks. Else it begins anew, before anything of
    it was told.

Threading: one reader's. It asks nobody itself: whoever reads has questions() answered.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Any, Final, NamedTuple

from marram.api.client import calls
from marram.api.client.ack_levels import wait_ms_of
from marram.api.client.calls import Call
from marram.api.client.refusals import refusal
from marram.api.client.route import LOST, Member, Redirected, Route
from marram.api.client.shards import Shards, cover_all_slots, slots_in, uncovered_slots_error
from marram.api.client.waiting import Timeouts
from marram.errors import Error, InvalidArgument, InvalidType, LogGone, ProtocolError, Unsupported
from marram.foundation.coding.event import Event, FeedPosition, read_feed_position
from marram.foundation.coding.position import PartPosition, Position, Positions
from marram.foundation.coding.slots import ALL_SLOTS, Slots
from marram.foundation.protocol.replies import ErrorReply, Reply

_DIGITS: Final = 12  # of a group's id, in a position
_FIRST: Final = FeedPosition(0, 0)
_RESTLESS_S: Final = 3.0  # after so long without a group, see whether it was removed

Places = Mapping[str, FeedPosition]
"""By group, the start of its id; "" for the one that had all keys when it was alone."""


class ShardStatus(NamedTuple):
    """What a group says of itself, as of one of its positions (CLUSTER FEED).

    ids: its own, and those it had; none by a server that is in no group. origin: behind which its
    first slots came; None while none has. newest: by the group that gave it slots, up to where it
    has its changes. others: all other groups; those without members are gone.
    """

    ids: tuple[str, ...]
    place: FeedPosition
    slots: Slots
    origin: FeedPosition | None
    newest: dict[str, FeedPosition]
    others: dict[str, list[Member]]


class Question(NamedTuple):
    """What to ask a group's leader. feed: of whose changes; None: where the group stands."""

    route: Route
    call: Call[Any]
    feed: Feed | None


class Feed:
    """One group's. route: None if the group is gone, and all it said was told.

    place: up to where it was told; None while its first copy is. onward: what to ask for next.
    events: what came, and was not told yet. is_quiet: the last answer had nothing.
    """

    __slots__ = ("events", "is_quiet", "name", "onward", "place", "route")

    def __init__(self, name: str, route: Route | None, place: FeedPosition | None) -> None:
        self.name: str = name
        self.route: Route | None = route
        self.place: FeedPosition | None = place
        self.onward: bytes = b"" if place is None else str(place).encode()
        self.events: deque[Event] = deque()
        self.is_quiet: bool = route is None

    @property
    def is_copying(self) -> bool:
        """Whether the next answer is a part of its first copy."""
        return not self.onward or self.onward.startswith(b"copy")

    def has_told(self, place: FeedPosition) -> bool:
        """Whether all up to a place was told, its batch included."""
        if self.route is None:
            return True
        if self.events and self.events[0].position:  # the next to be told: all before it was
            return read_feed_position(self.events[0].position).sequence > place.sequence
        last = self.place
        return last is not None and last.sequence - bool(last.part) >= place.sequence


class Feeds:
    """All groups' feeds, as one reader's."""

    def __init__(
        self,
        shards: Shards,
        keyspace: int,
        prefix: bytes,
        after: Places | None,
        *,
        copies: bool,
        timeout_s: float | None,
    ) -> None:
        """after: where to begin; None: with a first copy if `copies`, else now.

        Raises Unsupported: groups share keyspace 0 alone.
        """
        shards.check_keyspace(keyspace)
        self._shards = shards
        self._keyspace = keyspace
        self._prefix = prefix
        self._copies = copies
        self._timeout_s = timeout_s
        self._wait_ms = wait_ms_of(timeout_s)
        self._restless_ns = int(min(_RESTLESS_S, (timeout_s or 10) / 3) * 1e9)
        self._after = after
        self._feeds: dict[str, Feed] = {}
        self._statuses: dict[str, ShardStatus] = {}
        self._routes: dict[str, Route] = {}
        self._removed: set[str] = set()
        self._wanted: dict[Route, None] = {}  # whose standing is to be heard
        self._asked: dict[Route, Question] = {}
        self._copied: dict[str, ShardStatus] | None = None  # a first copy's, until it counts (C4)
        self._lost: dict[Route, tuple[Timeouts, int]] = {}  # and since when
        self._ready: list[Event] = []
        self._timeouts = Timeouts(timeout_s)  # for a copy that counts
        self._refresh()

    # -- for whoever asks --------------------------------------------------------------------------

    @property
    def has_begun(self) -> bool:
        """Whether it is settled where it begins."""
        return bool(self._feeds)

    @property
    def is_quiet(self) -> bool:
        """Whether there was nothing to tell since hurry()."""
        is_steady = self.has_begun and self._copied is None and not self._wanted
        return is_steady and all(feed.is_quiet or feed.events for feed in self._feeds.values())

    def hurry(self) -> None:
        """Count anew what is_quiet says."""
        for feed in self._feeds.values():
            feed.is_quiet = feed.route is None

    def questions(self, wait_ms: int | None) -> list[Question]:
        """What to ask now, besides what was asked already. A second question to a group takes the
        place of the first. wait_ms: how long the reader still waits; None: for ever.
        """
        wait_ms = self._wait_ms if wait_ms is None else min(wait_ms, self._wait_ms)
        found = [
            Question(route, _STATUS, None)
            for route in self._wanted
            if route not in self._asked or self._asked[route].feed is not None
        ]
        for feed in self._feeds.values():
            route = feed.route
            if route is None or route in self._wanted or feed.events or route in self._asked:
                continue
            if self._copied is not None:
                if feed.name not in self._copied:
                    found.append(Question(route, self._begin_copy(), feed))
                continue
            call = calls.changes(feed.onward, self._prefix, wait_ms, copies=feed.is_copying)
            found.append(Question(route, call, feed))
        self._asked |= {question.route: question for question in found}
        return found

    def answered(self, question: Question, found: Any) -> None:
        """Take what a question's call gave. Raises LogGone, Unsupported."""
        if self._asked.get(question.route) is not question:
            return
        del self._asked[question.route]
        self._lost.pop(question.route, None)
        feed = question.feed
        try:
            if feed is None:
                self._on_status(question.route, found)
            elif self._copied is not None:
                changes, self._copied[feed.name] = found
                self._received(feed, changes)
                if not changes.events:  # not even that a copy begins
                    self._refresh()
                elif len(self._copied) == len(self._feeds):
                    self._check_copy(self._copied)
            else:
                self._received(feed, found)
        except LogGone as error:
            self._restart(error)

    def failed(self, question: Question, error: Error) -> None:
        """A question came to an error; whoever asked waits a little now. Raises what is final."""
        if self._asked.get(question.route) is not question:
            return
        del self._asked[question.route]
        if isinstance(error, LogGone):
            self._restart(error)
            return
        if not isinstance(error, LOST):
            raise error
        route = question.route
        if question.feed is None and route not in self._wanted:
            return  # it is gone, as others say
        timeouts, since_ns = self._lost.setdefault(
            route, (Timeouts(self._timeout_s), self._timeouts.now_ns())
        )
        timeouts.lost(error)
        route.fail_over(error)
        if question.feed is not None and question.feed.is_copying:
            self._refresh()  # nobody can go on with another connection's copy
        elif question.feed and self._timeouts.now_ns() - since_ns > self._restless_ns:
            self._refresh()

    def forget(self) -> None:
        """Nobody waits for answers any more: what was asked is to be asked anew."""
        self._asked = {}
        if self._copied is not None or any(feed.is_copying for feed in self._feeds.values()):
            self._refresh()  # nobody can go on with another connection's copy

    def take(self) -> list[Event]:
        """All that may be told now. Raises LogGone."""
        if self._copied is not None:
            return []
        try:
            has_progressed = True
            while has_progressed:  # one feed may have waited for another
                has_progressed = False
                for feed in list(self._feeds.values()):
                    has_progressed = self._deliver(feed) or has_progressed
        except LogGone as error:
            self._restart(error)
        events, self._ready = self._ready, []
        return events

    @property
    def position(self) -> str:
        """After what was told; "" within a first copy."""
        before, behind = self._around(None)
        return "" if before is None else f"{before}{behind}"

    # -- where to begin ----------------------------------------------------------------------------

    def _refresh(self) -> None:
        """Hear from all groups where they stand, and go on from what was told."""
        if self._feeds:
            places = {feed.name: feed.place for feed in self._feeds.values()}
            is_whole = self._copied is None and None not in places.values()
            self._after = {n: at for n, at in places.items() if at} if is_whole else None
        self._feeds, self._statuses, self._copied = {}, {}, None
        self._asked = {}
        self._wanted = dict.fromkeys([self._shards.home, *self._routes.values()])

    def _restart(self, error: LogGone) -> None:
        """The feed does not go on: have a first copy instead, if that is allowed."""
        if not self._copies:
            raise error
        self._refresh()
        self._after = None

    def _on_status(self, route: Route, status: ShardStatus) -> None:
        """A group said where it stands."""
        self._wanted.pop(route, None)
        name = status.ids[0] if status.ids else ""
        self._statuses[name] = status
        self._routes[name] = route
        for other, members in status.others.items():
            if not members:
                self._removed.add(other)
                self._wanted.pop(self._routes.pop(other, route), None)
            elif other not in self._routes and other not in self._removed:
                self._routes[other] = self._shards.meet(members)
                self._wanted[self._routes[other]] = None
        if not self._wanted and not self._feeds:
            self._start()

    def _start(self) -> None:
        """All groups were heard."""
        statuses = self._statuses
        if self._keyspace and len(statuses) > 1:
            raise Unsupported("several groups share the keys, and they have keyspace 0 alone")
        if self._after is None and self._copies:
            self._copied = {}
            self._feeds = {name: Feed(name, self._routes[name], None) for name in statuses}
            return
        places = self._after
        if places is None:
            now = {name: status.place for name, status in statuses.items()}
            for status in statuses.values():  # C2: what somebody took over is told by nobody
                for source, place in status.newest.items():
                    if source in now and now[source].sequence < place.sequence:
                        now[source] = place
            places = now
        feeds = [self._feed_at(name, place) for name, place in places.items()]
        self._feeds = {feed.name: feed for feed in feeds}

    def _feed_at(self, name: str, place: FeedPosition) -> Feed:
        """A feed that goes on from a position's place. Raises LogGone."""
        for own, status in self._statuses.items():
            is_first = not name and status.origin == _FIRST
            if is_first or name == own or any(name == each for each in status.ids):
                return Feed(own, self._routes[own], place)
        feed = Feed(name, None, place)
        ends = [each.newest[name] for each in self._statuses.values() if name in each.newest]
        if name not in self._removed or any(end.sequence > place.sequence for end in ends):
            raise LogGone(f"the group {name or 'that was the first'} is not here any more")
        return feed

    def _begin_copy(self) -> Call[tuple[calls.Changes, ShardStatus]]:
        """The first part of a copy, and where the group stood after that."""
        changes = calls.changes(b"", self._prefix, self._wait_ms, copies=True)
        commands = [*changes.commands, *_STATUS.commands]
        return Call(commands, lambda r: (changes.read(r[:1]), _STATUS.read(r[1:])))

    def _check_copy(self, after: Mapping[str, ShardStatus]) -> None:
        """All copies have begun: see whether they fit together (C4)."""
        before = self._statuses
        is_still = all(before[name][2:5] == after[name][2:5] for name in before)
        has_all = all(
            source not in before or place.sequence <= before[source].place.sequence
            for status in before.values()
            for source, place in status.newest.items()
        )
        if not (is_still and has_all and cover_all_slots(list(before.values()))):
            self._timeouts.lost(uncovered_slots_error())
            self._refresh()
            return
        self._timeouts.heard()
        self._copied = None
        clearing = [feed.events.popleft() for feed in self._feeds.values()]
        for feed in self._feeds.values():
            self._advance(feed)
        self._ready.append(clearing[0]._replace(position=self.position))

    # -- what is told ------------------------------------------------------------------------------

    def _received(self, feed: Feed, changes: calls.Changes) -> None:
        """The next changes of a group."""
        feed.onward = changes.onward
        feed.events.extend(changes.events)
        feed.is_quiet = not changes.events
        if self._copied is None:
            self._advance(feed)

    def _advance(self, feed: Feed) -> None:
        """If all that came was told, it is as far as the answer said."""
        if not feed.events and not feed.is_copying:
            feed.place = read_feed_position(feed.onward.decode())

    def _deliver(self, feed: Feed) -> bool:
        """Tell what came of a group, up to where another one has to go first; whether anything
        was.
        """
        events, count = feed.events, len(feed.events)
        if not count:
            return False
        before, behind = self._around(feed)
        while events:
            event = events[0]
            if event.kind in ("given", "taken"):
                if not self._may_pass(feed, event):
                    break
                before, behind = self._around(feed)
            else:
                at = (
                    "" if before is None or not event.position else before + event.position + behind
                )
                self._ready.append(event._replace(position=at))
            if event.position:
                feed.place = read_feed_position(event.position)
            events.popleft()
        self._advance(feed)
        return len(events) < count

    def _may_pass(self, feed: Feed, event: Event) -> bool:
        """Whether a feed may go on behind a change of who has slots. Raises LogGone."""
        name = self._name(event.key)
        other = self._feeds.get(name)
        if event.kind == "taken":
            if other is None and name in self._removed:
                raise LogGone(f"the group {name} is gone, and not all that it said was read")
            return other is not None and other.has_told(
                read_feed_position((event.value or b"").decode())
            )
        if other is not None or name in self._removed:
            return True
        status = self._statuses.get(name)
        if status is None:  # C3: hear of it, from the giver if need be
            self._wanted[self._routes.get(name, feed.route or self._shards.home)] = None
            return False
        self._feeds[name] = Feed(name, self._routes[name], status.origin or status.place)
        return True

    def _name(self, shard: bytes) -> str:
        """The present name of a group."""
        name = shard.decode()[:_DIGITS]
        return next((own for own, each in self._statuses.items() if name in each.ids), name)

    def _around(self, feed: Feed | None) -> tuple[str | None, str]:
        """What stands before a group's place in a position, and behind it; None within a copy.

        feed: None for the whole position, as the first of the two.
        """
        feeds = list(self._feeds.values())
        if len(feeds) == 1 and self._is_alone(feeds[0].name):
            place = feeds[0].place
            return (None if place is None else str(place)) if feed is None else "", ""
        if any(each.place is None for each in feeds if each is not feed):
            return None, ""
        parts = [f"{each.name}:{'' if each is feed else each.place}" for each in feeds]
        if feed is None:
            return ",".join(parts), ""
        at = feeds.index(feed) + 1
        return ",".join(parts[:at]), "".join("," + part for part in parts[at:])

    def _is_alone(self, name: str) -> bool:
        """Whether a position needs no name: there is one group, which was the first."""
        status = self._statuses.get(name)
        return len(self._routes) == 1 and status is not None and status.origin == _FIRST


# -- a group's standing ----------------------------------------------------------------------------


def _read_status(replies: list[Reply]) -> ShardStatus:
    """What CLUSTER FEED, and CHANGES of what comes, say. Raises Elsewhere, ProtocolError."""
    reply: Any = replies[0]
    if reply is None:
        raise Redirected("this member of the group does not lead", None)
    if isinstance(reply, ErrorReply):
        if "cluster support disabled" not in reply.text:
            raise refusal(reply)
        now = calls.read_changes(replies[1]).onward
        return ShardStatus((), read_feed_position(now.decode()), ALL_SLOTS, _FIRST, {}, {})
    try:
        ids, position, slots, origin, newest, others = reply
        return ShardStatus(
            tuple(id_.decode()[:_DIGITS] for id_ in ids),
            read_feed_position(position.decode()),
            slots_in(slots),
            read_feed_position(origin.decode()) if origin else None,
            {
                source.decode()[:_DIGITS]: read_feed_position(place.decode())
                for source, place in zip(newest[::2], newest[1::2], strict=True)
            },
            {
                shard.decode()[:_DIGITS]: [
                    Member(host.decode(), port, id_) for host, port, id_ in at
                ]
                for shard, *at in others
            },
        )
    except (AttributeError, TypeError, ValueError) as error:
        raise ProtocolError(f"this is no group's standing: {error}") from None


_STATUS: Final = Call([(b"CLUSTER", b"FEED"), (b"CHANGES", calls.NOW)], _read_status)


# -- positions -------------------------------------------------------------------------------------


def places_of(after: str | Position | None) -> Places | None:
    """Where a feed is to begin; None, and "", for none. Raises InvalidArgument.

    >>> places_of("3f2a9c01d4e5:1-42,77aa0b12c3d4:3-7.2")["3f2a9c01d4e5"]
    FeedPosition(epoch=1, sequence=42, part=0)
    """
    if after is None or after == "":
        return None
    if isinstance(after, PartPosition):
        raise Unsupported("a feed of several groups begins after a position of all: db.position")
    if isinstance(after, Positions):
        after = after.text
    elif isinstance(after, tuple) and len(after) == 2:
        after = "{}-{}".format(*after)
    if not isinstance(after, str):
        raise InvalidType(f"after is an event's position, not {after!r}")
    places = {}
    for part in after.split(","):
        name, colon, place = part.rpartition(":")
        try:
            places[name] = read_feed_position(place)
        except ValueError as error:
            raise InvalidArgument(str(error)) from None
        if bool(colon) != bool(name) or (not name and "," in after):
            raise InvalidArgument(f"a position names each group once, not {after[:60]!r}")
    return places
