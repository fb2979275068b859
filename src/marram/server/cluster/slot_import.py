"""Taking slots from another group while both serve.

Owns the steps at the group that takes; the giver answers CHANGES and CLUSTER GIVE (shard.py).

    copy      the giver's change feed begins with all keys of the slots, as of one position
    follow    what changes there meanwhile is changed here, in the same order
    ask       the giver writes that it gave them away, and answers with a position behind that
    take      once all up to there is here, one batch says that this group has them

T1  keys that arrive are shown to nobody, and expire by nobody's clock, until the slots are taken.
T2  each batch that brings keys also says up to where the feed was taken over. So a later leader
    goes on there; one that finds no such position begins anew, after a sweep.
T3  only what is committed at the giver comes, for a feed tells nothing else.
T4  the giver is asked only once all that came is committed here, and it keeps its keys until it
    hears that the slots were taken. So whatever fails, one of the two has them all.
T5  a deletion of a range names no slot: if one comes from the giver, or is about to be made here,
    the copy begins anew.
T6  slots come only once nothing is left here of an earlier time, and who took them then has said
    so: else what comes would be swept away with the rest.
T7  somebody has each slot from the beginning on. Where nobody is known to, this group has not heard
    of it yet, and waits.
T8  the giver lets nobody copy slots whose keys have not all come to it yet, though they were given
    to it: no feed would tell of those that are missing (coding/event.py E3). If slots left the
    giver and came back while they were copied, the copy begins anew (event.py E5).
T9  slots that the giver may have given are not forgotten by a cancel: nobody would have them. After
    a change of leaders that is so for each arrival, for the leader before may have asked.
T10  keys live as long as at the giver, though one of the two wall clocks is wrong: with each
    question for changes, which have the giver's times, goes one for its time.

Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from marram.cluster.replication.flow import Throttle
from marram.cluster.sharding import slot_map
from marram.cluster.sharding.moves import Arrival
from marram.errors import Error
from marram.foundation.coding.event import Event, change_of, from_fields, read_feed_position
from marram.foundation.coding.slots import NO_SLOTS
from marram.foundation.protocol.replies import ErrorReply
from marram.storage.store.clock import APART_MS

if TYPE_CHECKING:
    from marram.server.cluster.shard import Shard

_logger = logging.getLogger("marram.server.node")

_COUNT: Final = 1000  # changes an answer
_WAIT_MS: Final = 50  # for the next change, while all that there are have come
_RETRY_S: Final = 0.2


class Arriving:
    """A leader's part: at most one arrival at a time, one question at a time."""

    def __init__(self, shard: Shard) -> None:
        self.rows: int = 0
        """Changes taken over for the present arrival, the keys of its copy among them."""
        self._failed_at = 0  # rows, when the last trouble came: a copy that fails begins anew
        self._shard = shard
        self._arrival: Arrival | None = None  # the one that the steps below are for
        self._after = b""  # what the feed said to go on with
        self._given: tuple[str, slot_map.Atlas] | None = None  # by the giver: up to where it counts
        self._ahead_ms = 0  # how far the store's clock is ahead of the giver's wall clock (T10)
        self._throttle = Throttle(0, 0)
        self._seen: tuple[Any, Any] = (None, None)  # an arrival, and an atlas with all its slots
        # The arrival that this leader began, until the giver is asked for it (T9).
        self._unasked = 0

    @property
    def may_cancel(self) -> bool:
        """Whether the present arrival can still come to nothing."""
        return self._arrival is not None and self._arrival.number == self._unasked

    def go_on(self) -> None:
        """Begin what is wanted, or go on where an earlier leader was."""
        shard = self._shard
        arrival = shard.moves.arrival
        if arrival is None:
            self._choose()
        elif not self._has_all(arrival):
            self.begin_anew()  # some of them went elsewhere before they could come here
        elif arrival != self._arrival:
            number, _, position = shard.moved.partition(b" ")
            if number != b"%d" % arrival.number:
                position = b""
            elif not position:
                self.begin_anew()  # the earlier leader's copy was not whole (T2)
                return
            self._arrival, self._after, self._given, self.rows = arrival, position, None, 0
            now_ns = shard.now_ns()
            self._throttle = Throttle(shard.sync_rate, now_ns)
            _logger.info("%d slots arrive from group %s", len(arrival.slots), arrival.source.hex())
            self._fetch(arrival)

    def _has_all(self, arrival: Arrival) -> bool:
        """Whether the giver has all of the slots yet, as far as is known here."""
        known = self._shard.atlas
        if self._seen[0] is not arrival or self._seen[1] is not known:
            if not arrival.slots <= known.slots_of(arrival.source):
                return False
            self._seen = arrival, known
        return True

    def begin_anew(self) -> None:
        """Forget what has come, and take the slots again later."""
        moves = self._shard.moves
        self._arrival = None
        if moves.arrival is not None:
            slots = moves.arrival.slots
            promised = NO_SLOTS if moves.arrival.number == self._unasked else slots
            self._shard.write(
                moves=replace(
                    moves, arrival=None, wanted=moves.wanted | slots, stray=moves.stray | slots,
                    promised=moves.promised | promised,
                )
            )  # fmt: skip

    def rest(self) -> None:
        """This server leads no longer."""
        self._arrival, self._unasked = None, 0

    # -- the steps ---------------------------------------------------------------------------------

    def _choose(self) -> None:
        """Write down whose slots are next."""
        shard, moves = self._shard, self._shard.moves
        wanted = moves.wanted - shard.own
        if wanted & (moves.stray | moves.unsettled) or not wanted:  # T6
            if wanted != moves.wanted:
                shard.write(moves=replace(moves, wanted=wanted, promised=moves.promised & wanted))
            return
        source = shard.atlas.claim(wanted.runs[0][0]).group
        slots = wanted & shard.atlas.slots_of(source)
        if not source:
            return  # T7
        arrival = Arrival(slots, source, shard.store.last + 1, shard.store.now_ms())
        shard.write(moves=replace(moves, wanted=wanted - slots, arrival=arrival))
        self._unasked = 0 if slots & moves.promised else arrival.number

    def _fetch(self, arrival: Arrival) -> None:
        """Ask for the next changes."""
        if arrival is not self._arrival:
            return
        wait_s = (self._throttle.open_at_ns(self._shard.now_ns()) - self._shard.now_ns()) / 1e9
        if wait_s > 0:
            self._shard.later(wait_s, lambda: self._fetch(arrival))
            return
        words = [
            b"CHANGES", self._after, b"SLOTS", str(arrival.slots).encode(), b"SNAPSHOT",
            b"COUNT", b"%d" % _COUNT, b"BLOCK", b"%d" % (1 if self._given else _WAIT_MS),
        ]  # fmt: skip
        ask = self._shard.neighbours.ask
        ask(arrival.source, [b"TIME"], self._told_time)
        ask(arrival.source, words, lambda reply: self._fetched(arrival, reply))

    def _told_time(self, reply: Any) -> None:
        """The giver's wall clock says that; without an answer there are no changes, either."""
        if isinstance(reply, list):
            seconds, microseconds = map(int, reply)
            store = self._shard.store
            self._ahead_ms = store.now_ms() - seconds * 1000 - microseconds // 1000
            if abs(self._ahead_ms - store.clock.ahead_ms) <= APART_MS:
                self._ahead_ms = store.clock.ahead_ms

    def _fetched(self, arrival: Arrival, reply: Any) -> None:
        if arrival is not self._arrival:
            return
        try:
            if reply is None or isinstance(reply, ErrorReply):
                raise Error("nobody answers" if reply is None else reply.text)
            onward, fields = reply
            events = from_fields(fields)
            self._take_over(arrival, onward, events)
        except (Error, ValueError) as error:
            self._again(arrival, str(error))
            return
        if arrival is self._arrival:
            self._next(arrival, is_near=len(events) < _COUNT)

    def _take_over(self, arrival: Arrival, onward: bytes, events: list[Event]) -> None:
        """Make the changes that came. Raises Error, ValueError."""
        shard = self._shard
        if not self._after and events and events[0].kind == "delete_range":
            del events[0]  # with which a copy begins: there is nothing here yet
        if any(event.kind == "delete_range" for event in events):
            self.begin_anew()  # T5
            return
        position = b"" if onward.startswith(b"copy") else onward
        if events:
            changes = [change_of(event, 0, self._ahead_ms) for event in events]
            shard.write_moved(changes, b"%d %b" % (arrival.number, position))  # T2
        self.rows += len(events)
        size = sum(len(event.key) + len(event.value or b"") for event in events)
        self._throttle.spend(size, shard.now_ns())
        self._after = onward
        if position or self.rows > self._failed_at:
            shard.trouble = ""

    def _next(self, arrival: Arrival, *, is_near: bool) -> None:
        """After each answer: more, or the end of it."""
        shard = self._shard
        if self._after.startswith(b"copy") or not is_near:
            self._fetch(arrival)
        elif self._given is not None:
            position, told = self._given
            if (
                read_feed_position(self._after.decode()).sequence
                >= read_feed_position(position).sequence
            ):
                self._take(arrival, position, told)
            else:
                self._fetch(arrival)
        elif shard.store.committed < shard.store.last:  # T4
            shard.after(shard.store.last, lambda: self._ask(arrival))
        else:
            self._ask(arrival)

    def _ask(self, arrival: Arrival) -> None:
        """Have the giver give them."""
        if arrival is not self._arrival:
            return
        shard, self._unasked = self._shard, 0
        slots = str(arrival.slots).encode()
        words = [b"CLUSTER", b"GIVE", slots, shard.group_id.hex().encode()]
        shard.neighbours.ask(arrival.source, words, lambda reply: self._was_given(arrival, reply))

    def _was_given(self, arrival: Arrival, reply: Any) -> None:
        if arrival is not self._arrival:
            return
        try:
            if reply is None or isinstance(reply, ErrorReply):
                raise ValueError("nobody answers" if reply is None else reply.text)
            position, text = reply
            self._given = str(read_feed_position(position.decode())), slot_map.decode(text)
        except ValueError as error:
            self._again(arrival, str(error))
        else:
            self._fetch(arrival)

    def _take(self, arrival: Arrival, position: str, told: slot_map.Atlas) -> None:
        """All up to a position of the giver's is here: say so."""
        shard = self._shard
        if not arrival.slots <= told.slots_of(shard.group_id):
            self._again(arrival, "the giver gave them to somebody else")
            return
        self._arrival = None
        try:
            known, moves = shard.atlas.taken(arrival.slots, told), shard.moves
            moves = replace(moves, arrival=None, promised=moves.promised - arrival.slots)
            shard.write_taken(known, moves, arrival, position)
        except Error as error:
            self._again(arrival, str(error))
            return
        _logger.info("%d slots arrived, with %d changes", len(arrival.slots), self.rows)
        shard.tell_all()

    def _again(self, arrival: Arrival, why: str) -> None:
        """A step failed: go on from what is written down, a little later."""
        _logger.info("slots from group %s: %s", arrival.source.hex()[:8], why)
        self._shard.trouble, self._failed_at = why, self.rows
        self._shard.later(_RETRY_S, lambda: self._retry(arrival))

    def _retry(self, arrival: Arrival) -> None:
        if self._arrival in (arrival, None):
            self._arrival = None
            self._shard.go_on()
