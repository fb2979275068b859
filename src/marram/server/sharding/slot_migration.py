"""Slot migration: importing slots from another shard while both serve, and deleting what is left.

The leader of the *target* shard drives it (SlotImporter). The *source* shard only answers CHANGES,
TIME and CLUSTER GIVE (shard_leader.py).

    copy      the source's change feed begins with all keys of the slots, as of one position
    follow    later changes at the source are applied here, in the same order
    ask       the source logs that it gives the slots away, and returns a position after that
    take      once all changes up to there are here, one batch makes the slots this shard's

If writers would keep the target from catching up, the source stalls them (maintenance/stalls.py).
When gossip shows the source that the target has the slots, it deletes their keys (OrphanSweeper).

Why nothing is lost:

* Only changes that are committed at the source arrive, because a change feed has no others.
* The target asks only once all that it has imported is committed. The source keeps its keys until
  it learns that the slots were taken. So whatever fails, one of the two has all keys.
* Each batch of imported keys also records the feed's position, and a later leader continues there.
  If it finds the first copy unfinished, it sweeps the keys away and restarts the import.
* A range deletion without a {tag} names no slot. If one arrives from the source, or is about to be
  made here, the import restarts.
* A source refuses to be copied while it is still importing those slots itself, even if they were
  given to it already: its feed would not report the keys that are still to come. If slots left the
  source and came back during the copy, its feed ends, and the import restarts.
* If this shard once gave the same slots away, their import begins only after the receiver has
  confirmed that, and their old keys are deleted. Otherwise the sweeper would delete new keys too.
* An import cannot be cancelled once the source may have given the slots away: no shard would serve
  them. So a leader asks only once its promise to take the slots is committed.
* A stored import may be one that release 0.9 began. That release asked without the promise, but
  only once the log had the whole copy. So an import with a whole copy can be cancelled only if each
  of its leaders has logged its own epoch.
* Slots are never taken from a source that is known to be replaced. Its heir relies on that when it
  asks which shard has each slot (catch_up.py).

An import may evict this shard's own keys, but its keys cannot be evicted before they are served. So
a copy that reaches max_bytes is first read to its end without being stored, to learn its size. It
is repeated if it fits into the free room, or into half of max_bytes. Otherwise it waits for room.

Imported keys are invisible, and don't expire, until the slots are taken. They keep their time to
live even if one of the two wall clocks is wrong: the changes carry the source's times, so each
request for changes is sent together with one for the source's time. Only a slot's owner deletes its
expired keys, so the copy includes those that the source has not deleted yet.

Not here: telling whether an import may never end (cluster/sharding/progress.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final

from marram.cluster.replication.flow import Throttle
from marram.cluster.sharding import slot_map
from marram.cluster.sharding.moves import Arrival
from marram.cluster.sharding.progress import (
    LEADER_CHANGED,
    LOG_LOST,
    RANGE_DELETED,
    Backlog,
    Restarts,
)
from marram.errors import Error
from marram.foundation.coding.batch import Change, delete, delete_range
from marram.foundation.coding.event import Event, change_of, from_fields, read_feed_position
from marram.foundation.coding.slots import NO_SLOTS, Slots, slot_of, slot_of_range
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.features.feeds import is_last
from marram.server.sharding.own_slots import OwnSlots
from marram.server.sharding.shard import KEEPS_SLOTS
from marram.server.sharding.shard_connections import ShardConnections
from marram.storage.store.clock import APART_MS

_logger = logging.getLogger("marram.server.node")

_COUNT: Final = knob("cluster.slot_migration.count", 1000)  # changes in one reply
# How long a CHANGES request blocks at the source if there are no new changes.
_WAIT_MS: Final = 50
_RETRY_S: Final = 0.2
# Before each request for the slots, the target logs a promise to take them. So a request that the
# source has refused is repeated only after this pause.
_ASK_AGAIN_S: Final = 1.0
_SLICE_KEYS: Final = knob("cluster.slot_migration.slice_keys", 500)
_PAUSE_S: Final = 0.002


class SlotImporter:
    """On a leader, imports slots: one Arrival at a time, and one request for changes at a time."""

    def __init__(
        self,
        shard: OwnSlots,
        connections: ShardConnections,
        on_retry: Callable[[], None],
        on_taken: Callable[[], None],
    ) -> None:
        """on_retry: calls advance() after a failed step. on_taken: called once slots are taken."""
        self.rows: int = 0
        """How many changes the present import has applied, including the keys of its copy."""
        # The value of `rows` when this store last failed, or 0 if the source failed. The store will
        # probably fail there again, so `trouble` is cleared only once a copy gets further.
        self._failed_at = 0
        self._failure = ""  # why a step last failed
        self._shard = shard
        self._connections = connections
        self._on_retry = on_retry
        self._on_taken = on_taken
        # The running import. Callbacks for any other Arrival are stale, and do nothing.
        self._arrival: Arrival | None = None
        # The import that an earlier leader has left, until this leader has taken it over.
        self._inherited = shard.moves.arrival
        self._after = b""  # where the source's feed continues
        # This is the position of the last batch that was imported.
        self._written_at = 0
        self._given: tuple[str, slot_map.SlotMap] | None = None  # the reply to CLUSTER GIVE
        # The store's clock is this far ahead of the source's wall clock.
        self._ahead_ms = 0
        self._throttle = Throttle(0, 0)
        # This many bytes of the present copy have arrived so far.
        self._copied_bytes = 0
        # True if the current copy is only read to learn its size, and is no longer stored.
        self._is_measuring = False
        self._measured: tuple[Slots, int] = (NO_SLOTS, 0)  # slots, and the size of their copy
        # The Arrival and the slot map for which _has_all() last returned True.
        self._seen: tuple[object, object] = (None, None)
        self._backlog: Backlog | None = None  # None unless the source's changes are followed

    @property
    def may_cancel(self) -> bool:
        """Whether the import can be cancelled, because CLUSTER GIVE was certainly not sent."""
        # Use the logged Arrival, because `_arrival` is set only one tick later.
        arrival = self._shard.moves.arrival
        if arrival is None or arrival.slots & self._shard.moves.promised:
            return False
        shard = self._shard
        has_all_epochs = arrival.epoch == shard.store.epoch or shard.is_next_leader(arrival.epoch)
        return has_all_epochs or not self._recorded(arrival)

    def why_bound(self) -> str:
        """Why some slots arrive even if their import is cancelled; "" if none do."""
        if self._shard.moves.promised:
            return "its source may have handed the slots over already"
        if self._shard.moves.arrival is not None and not self.may_cancel:
            return "a leader of release 0.9 or earlier may have asked its source for the slots"
        return ""

    @property
    def is_outrun(self) -> bool:
        """Whether the import falls ever further behind the source's writers."""
        return self._backlog is not None and self._backlog.is_growing

    def advance(self) -> None:
        """Begin the next wanted import, or resume the one that is recorded in the log."""
        shard = self._shard
        arrival = shard.moves.arrival
        if arrival is None:
            self._choose()
        elif not self._has_all(arrival):
            # The source has given some of the slots to another shard.
            self.restart()
        elif arrival != self._arrival:
            position = self._recorded(arrival)
            if position == b"":
                # The first copy was interrupted, and cannot be resumed.
                self.restart(self._failure or LEADER_CHANGED)
                if not self._failed_at:
                    shard.trouble = ""
                return
            if arrival == self._inherited:
                arrival = self._take_over(arrival)
            self._arrival, self._after, self._given, self.rows = arrival, position or b"", None, 0
            self._copied_bytes, self._is_measuring = 0, False
            now_ns = shard.now_ns()
            self._throttle = Throttle(shard.sync_rate, now_ns)
            _logger.info(
                "this shard imports %d slots from shard %s",
                len(arrival.slots),
                arrival.source.hex(),
            )
            self._fetch(arrival)

    def _take_over(self, arrival: Arrival) -> Arrival:
        """Log that this leader continues an earlier leader's import; return it as logged."""
        shard, restarts = self._shard, self._counted(LEADER_CHANGED, arrival)
        if self.may_cancel:
            arrival = arrival._replace(epoch=shard.store.epoch)
        shard.write(moves=replace(shard.moves, arrival=arrival, restarts=restarts))
        self._inherited = None
        return arrival

    def _counted(self, cause: str, arrival: Arrival) -> Restarts:
        shard = self._shard
        return shard.moves.restarts.added(cause, shard.store.now_ms() - arrival.since_ms)

    def _recorded(self, arrival: Arrival) -> bytes | None:
        """Return the position in the source's change feed that the log records for this import.

        Returns b"" during the initial copy, and None if no keys have been imported yet.
        """
        number, _, position = self._shard.moved.partition(b" ")
        return position if number == b"%d" % arrival.number else None

    def _has_all(self, arrival: Arrival) -> bool:
        """Whether the source still has all of the slots, as far as is known here."""
        known = self._shard.slot_map
        if self._seen[0] is not arrival or self._seen[1] is not known:
            if arrival.source not in known.present:
                return False
            if not arrival.slots <= known.slots_of(arrival.source):
                return False
            self._seen = arrival, known
        return True

    def restart(self, cause: str = "") -> None:
        """Abandon the present import: its keys become orphans, and its slots are wanted again.

        cause: what may happen to each attempt, and its remedy; "" if the restart is not counted.
        """
        moves = self._shard.moves
        self._arrival = self._backlog = None
        if moves.arrival is not None:
            slots = moves.arrival.slots
            restarts = self._counted(cause, moves.arrival) if cause else moves.restarts
            promised = NO_SLOTS if self.may_cancel else slots
            self._shard.write(
                moves=replace(
                    moves,
                    arrival=None,
                    wanted=moves.wanted | slots,
                    orphaned=moves.orphaned | slots,
                    promised=moves.promised | promised,
                    restarts=restarts,
                )
            )

    def forget_size(self) -> None:
        """Measure the next copy again, if it reaches max_bytes: the source may have shrunk."""
        self._measured = (NO_SLOTS, 0)

    def probe_source(self) -> None:
        """Ask for the source's newest position. Call it once a second.

        Each reply also extends the deadline of a slow CHANGES request.
        """
        if arrival := self._shard.moves.arrival:
            self._connections.ask(arrival.source, [b"POSITION"], self._probed)

    def _probed(self, reply: Reply) -> None:
        is_following = self._arrival and self._after and not self._after.startswith(b"copy")
        if not is_following or not isinstance(reply, list):
            self._backlog = None
            return
        _, newest = reply
        batches = newest - _sequence_of(self._after.decode())
        now_ms = self._shard.now_ns() // 1_000_000
        self._backlog = (self._backlog or Backlog(now_ms)).sampled(batches, now_ms)

    # -- the steps ---------------------------------------------------------------------------------

    def _choose(self) -> None:
        """Choose the next wanted slots of one source, and record their import in the log."""
        shard, moves = self._shard, self._shard.moves
        wanted = moves.wanted - shard.own
        # An import cannot begin until the old keys of its slots have been deleted here.
        if wanted & (moves.orphaned | moves.unconfirmed) or not wanted:
            if wanted != moves.wanted:
                shard.write(moves=replace(moves, wanted=wanted, promised=moves.promised & wanted))
            return
        source = shard.slot_map.claim(wanted.runs[0][0]).group
        slots = wanted & shard.slot_map.slots_of(source)
        if source not in shard.slot_map.present:
            # Wait until gossip reveals the slot's current owner.
            return
        if slots == self._measured[0] and (why := _why_too_large(shard, self._measured[1])):
            shard.trouble = why
            return
        store = shard.store
        arrival = Arrival(slots, source, store.last + 1, store.now_ms(), store.epoch)
        shard.write(moves=replace(moves, wanted=wanted - slots, arrival=arrival))

    def _fetch(self, arrival: Arrival) -> None:
        """Ask for the next changes."""
        if arrival is not self._arrival:
            return
        wait_s = (self._throttle.open_at_ns(self._shard.now_ns()) - self._shard.now_ns()) / 1e9
        if self._shard.store.committed < self._written_at:
            # Wait for the last batch to be committed: followers with a backlog would miss
            # heartbeats.
            wait_s = max(wait_s, _PAUSE_S)
        # Throttle only the initial copy. After it, the import must outpace the source's writers.
        if wait_s > 0 and self._after.startswith(b"copy"):
            self._shard.later(wait_s, lambda: self._fetch(arrival))
            return
        args = [
            b"CHANGES",
            self._after,
            b"SLOTS",
            str(arrival.slots).encode(),
            b"SNAPSHOT",
            b"COUNT",
            b"%d" % _COUNT,
            b"BLOCK",
            b"%d" % (1 if self._given else _WAIT_MS),
        ]
        ask = self._connections.ask
        ask(arrival.source, [b"TIME"], self._time_fetched)
        ask(arrival.source, args, lambda reply: self._fetched(arrival, reply))

    def _time_fetched(self, reply: Reply) -> None:
        """Note the offset of the source's wall clock. If TIME failed, so will CHANGES."""
        if isinstance(reply, list):
            seconds, microseconds = map(int, reply)
            store = self._shard.store
            self._ahead_ms = store.now_ms() - seconds * 1000 - microseconds // 1000
            if abs(self._ahead_ms - store.clock.ahead_ms) <= APART_MS:
                self._ahead_ms = store.clock.ahead_ms

    def _fetched(self, arrival: Arrival, reply: Reply) -> None:
        if arrival is not self._arrival:
            return
        try:
            onward, fields = _list_of(reply)
            events = from_fields(fields)
            self._apply(arrival, onward, events)
        except (Error, OSError, ValueError) as error:
            self._failed_at = self.rows if isinstance(error, Error | OSError) else 0
            self._retry_later(arrival, str(error))
            return
        if arrival is self._arrival:
            self._next(arrival, is_caught_up=is_last(events, _COUNT))

    def _apply(self, arrival: Arrival, onward: bytes, events: list[Event]) -> None:
        """Apply the changes that have arrived. Raises Error, ValueError."""
        shard = self._shard
        is_copying = not self._after or self._after.startswith(b"copy")
        # The replies are empty until the source has committed the snapshot that it copies.
        is_first = is_copying and not self.rows
        if is_first and events and events[0].kind == "delete_range":
            # Every copy begins with a range deletion, but there is nothing to delete here yet.
            del events[0]
        changes = _changes_of(events, arrival.slots, self._ahead_ms)
        if changes is None:
            # A feed that cannot continue begins a new copy, with a deletion that has no position.
            is_new_copy = any(it.kind == "delete_range" and not it.position for it in events)
            self.restart(LOG_LOST if is_new_copy else RANGE_DELETED)
            return
        position = b"" if onward.startswith(b"copy") else onward
        size = sum(len(event.key) + len(event.value or b"") for event in events)
        if is_copying:
            self._measure(arrival, size + len(events) * shard.store.engine.key_bytes)
        if self._is_measuring and position:
            self._measured = arrival.slots, self._copied_bytes
            self.restart()
            return
        # A copy that is complete in one reply is logged even if it is empty, because `may_cancel`
        # relies on that record once a leader of release 0.9 has dropped the promise.
        is_whole_copy = position and is_first
        if (events or is_whole_copy) and not self._is_measuring:
            shard.write_moved(changes, b"%d %b" % (arrival.number, position))
            self._written_at = shard.store.last
        self.rows += len(events)
        self._throttle.spend(size, shard.now_ns())
        self._after = onward
        if position or self.rows > self._failed_at:
            shard.trouble = ""

    def _measure(self, arrival: Arrival, size_bytes: int) -> None:
        """Count the next piece of the copy. Stop storing it, if that could evict too much."""
        self._copied_bytes += size_bytes
        limit_bytes, free_bytes = _evicting_room(self._shard)
        may_evict = arrival.slots == self._measured[0] and self._copied_bytes <= limit_bytes // 2
        self._is_measuring |= limit_bytes > 0 and size_bytes > free_bytes and not may_evict

    def _next(self, arrival: Arrival, *, is_caught_up: bool) -> None:
        """After each reply: fetch more, or, once caught up, ask for the slots or take them."""
        if self._after.startswith(b"copy") or not is_caught_up:
            self._fetch(arrival)
        elif self._given is not None:
            position, theirs = self._given
            if _sequence_of(self._after.decode()) >= _sequence_of(position):
                self._take(arrival, position, theirs)
            else:
                self._fetch(arrival)
        else:
            self._promise(arrival)

    def _promise(self, arrival: Arrival) -> None:
        """Log that the source will be asked for the slots, so that no later leader cancels that."""
        shard, is_first = self._shard, self.may_cancel
        if not arrival.slots <= shard.moves.promised:
            try:
                shard.write(
                    moves=replace(shard.moves, promised=shard.moves.promised | arrival.slots)
                )
            except (Error, OSError) as error:
                self._retry_later(arrival, str(error))
                return
            self._written_at = shard.store.last
        self._ask(arrival, is_first)

    def _ask(self, arrival: Arrival, is_first: bool) -> None:
        """Ask the source to give the slots away, once our copy and our promise are committed.

        is_first: no earlier request can have made the source give them away.
        """
        if arrival is not self._arrival:
            return
        # Poll, because OwnSlots.after() would drop the callback at the ack timeout.
        if self._shard.store.committed < self._written_at:
            self._shard.later(_PAUSE_S, lambda: self._ask(arrival, is_first))
            return
        slots = str(arrival.slots).encode()
        args = [b"CLUSTER", b"GIVE", slots, self._shard.shard_id.hex().encode()]
        self._connections.ask(arrival.source, args, partial(self._was_given, arrival, is_first))

    def _was_given(self, arrival: Arrival, is_first: bool, reply: Reply) -> None:
        if arrival is not self._arrival:
            return
        if isinstance(reply, ErrorReply) and reply.text.startswith(KEEPS_SLOTS):
            if is_first:
                # The source has given no slots away, so the import can be cancelled again.
                moves = self._shard.moves
                with suppress(Error, OSError):
                    self._shard.write(moves=replace(moves, promised=moves.promised - arrival.slots))
            self._retry_later(arrival, reply.text, _ASK_AGAIN_S)
            return
        try:
            position, text = _list_of(reply)
            self._given = str(read_feed_position(position.decode())), slot_map.decode(text)
        except ValueError as error:
            self._retry_later(arrival, str(error))
        else:
            self._fetch(arrival)

    def _take(self, arrival: Arrival, position: str, theirs: slot_map.SlotMap) -> None:
        """All changes up to the source's `position` are here: begin to serve the slots."""
        shard = self._shard
        if not arrival.slots <= theirs.slots_of(shard.shard_id):
            self._retry_later(arrival, "the source gave them to another shard")
            return
        self._arrival = self._backlog = None
        if shard.is_idle or not self._has_all(arrival):
            return  # advance() restarts the import
        try:
            known, moves = shard.slot_map.taken(arrival.slots, theirs), shard.moves
            promised = moves.promised - arrival.slots
            moves = replace(moves, arrival=None, promised=promised, restarts=Restarts())
            shard.write_taken(known, moves, arrival.slots, arrival.source, position)
        except (Error, OSError) as error:
            self._retry_later(arrival, str(error))
            return
        self.forget_size()
        _logger.info(
            "this shard has imported %d slots, with %d changes", len(arrival.slots), self.rows
        )
        self._on_taken()

    def _retry_later(self, arrival: Arrival, why: str, delay_s: float = _RETRY_S) -> None:
        """A step failed: a little later, resume from what is recorded in the log."""
        _logger.info(
            "the import of slots from shard %s will be retried: %s", arrival.source.hex()[:8], why
        )
        self._shard.trouble = self._failure = why
        self._shard.later(delay_s, lambda: self._retry(arrival))

    def _retry(self, arrival: Arrival) -> None:
        if self._arrival in (arrival, None):
            self._arrival = None
            self._on_retry()


class OrphanSweeper:
    """On a leader, deletes the keys of slots that are not served here, a slice at a time.

    A slot stays orphaned until a whole pass over the keys has covered it, so none of its keys is
    left. The change feed skips these deletions, because the keys still exist in another shard.
    """

    def __init__(self, shard: OwnSlots) -> None:
        self._shard = shard
        self._slots: Slots = NO_SLOTS  # the slots that the running pass deletes

    def advance(self) -> None:
        """Begin a pass if there are orphaned slots, and none is running."""
        if not self._slots and self._shard.moves.orphaned:
            self._slots = self._shard.moves.orphaned
            self._slice(b"")

    def _slice(self, start: bytes) -> None:
        """Delete the orphans in the slice of keys from `start` on, and schedule the next slice."""
        shard, store = self._shard, self._shard.store
        if shard.is_idle:
            self._slots = NO_SLOTS
            return
        try:
            keys = store.engine.spaces[0].keys(start, None, _SLICE_KEYS, False)
            deletes = [delete(0, key) for key in keys if slot_of(key) in self._slots]
            if deletes:
                shard.write_moved(deletes)
            if len(keys) < _SLICE_KEYS:
                swept, self._slots = self._slots, NO_SLOTS
                shard.write(moves=replace(shard.moves, orphaned=shard.moves.orphaned - swept))
                return
        except (Error, OSError) as error:
            # The disk may be full, for example. The next tick begins another pass.
            store.damage.note(error)
            shard.trouble = f"the old keys of moved slots cannot be deleted: {error}"
            self._slots = NO_SLOTS
            return
        shard.later(_PAUSE_S, lambda: self._slice(keys[-1] + b"\0"))


def _changes_of(events: list[Event], slots: Slots, ahead_ms: int) -> list[Change] | None:
    """The changes that repeat the source's events here; None if a range may span several slots."""
    changes = []
    for event in events:
        if event.kind != "delete_range":
            changes.append(change_of(event, 0, ahead_ms))
        elif (slot := slot_of_range(b"", event.key, event.value)) is None:
            return None
        elif slot in slots:
            changes.append(delete_range(0, event.key, event.value))
    return changes


def _evicting_room(shard: OwnSlots) -> tuple[int, int]:
    """(max_bytes, how much of it is free); (0, 0) if the shard's store evicts no keys."""
    figures = shard.store.room.stats(shard.store.engine)
    if figures["policy"] == "none":
        return 0, 0
    return figures["max_bytes"], max(0, figures["max_bytes"] - figures["bounded_bytes"])


def _why_too_large(shard: OwnSlots, size_bytes: int) -> str:
    """Why a copy of this size would evict too much; "" if it may be made."""
    limit_bytes, free_bytes = _evicting_room(shard)
    if not limit_bytes or size_bytes <= max(free_bytes, limit_bytes // 2):
        return ""
    return (
        f"their keys have {size_bytes} bytes, of its max_bytes of {limit_bytes} only {free_bytes} "
        "are free, and a move may evict at most half. Raise max_bytes, or move fewer slots"
    )


def _sequence_of(position: str) -> int:
    return read_feed_position(position).sequence


def _list_of(reply: Reply) -> list[Any]:
    """Return the source's reply, which must be a list. Raises ValueError, which says why not."""
    if isinstance(reply, list):
        return reply
    if isinstance(reply, ErrorReply) and reply.code != "MOVED":
        raise ValueError(reply.text)
    raise ValueError("the source's leader has changed, or does not answer")
