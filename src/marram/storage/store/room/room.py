"""Admission control: gathers the inputs for policy.judge(), and acts on its verdict on a batch.

The Writer checks three resources for each batch, in this order:

1. The size limit, max_bytes. admit() deducts the batch's size from a *credit*, a number of bytes
   that are known to fit, and calls judge() only when the credit is used up. At the limit, expired
   keys are deleted first, and then victims are chosen for eviction. Before a batch is refused, the
   tables are searched for more expired keys.
2. Free memory. reserve() probes whether memory can be allocated, once for many small batches. On a
   server it checks the OuterLimits at the same time.
3. Log space. reserve() grows the log file, as far as the disk reserve allows.

Victims are deleted in a separate batch after the admitted batch, because the admitted batch may
have been computed from their values. An eviction is a deletion in the log, so recovery, replicas,
watchers and snapshots see it as they see DEL. A replica evicts nothing by itself.

A unit (EXEC, a script) is refused only if the store is over its limit when the unit begins, and
nothing can be evicted. The limit never refuses a write within a unit. Eviction makes up for those
writes after the unit ends.

Not here: choosing victims (room/eviction.py), and waiting (pace.py).
Threading: under the store's lock, unless a method says otherwise.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Final, Protocol

from marram.errors import OutOfMemory, StoreFull
from marram.foundation.coding.batch import (
    DATABASES,
    DELETE,
    EDIT,
    PATCH,
    PUT,
    Batch,
    Change,
    Put,
    adds_data,
    changes_of,
    clears,
)
from marram.foundation.env.alarms import is_alarm
from marram.foundation.env.api import Env
from marram.foundation.knobs import knob
from marram.storage.engines.contract import TRANSIENT_ERRORS
from marram.storage.engines.engine import LARGE_BYTES, Engine
from marram.storage.log.writer import LAST_RESERVE, RESERVE, LogWriter
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.disk.reserve import NO_SPACE, DiskReserve
from marram.storage.store.expiry import Deleter, Expiry
from marram.storage.store.room.freeing import frees_room
from marram.storage.store.room.key_usage import KeyUsage
from marram.storage.store.room.pace import Pace
from marram.storage.store.room.policy import (
    SCAN_FACTOR,
    Admit,
    Evict,
    Figures,
    Refuse,
    Rules,
    Verdict,
    Wait,
    judge,
    limit_error,
)

if TYPE_CHECKING:
    from marram.storage.store.stats import EvictionStats

_logger = logging.getLogger("marram.store")

KEYS_MAX: Final = 1000
"""The most keys that one write deletes in addition to those that must go for the write to fit."""

# One call of shrink() evicts at most this many keys more than the last EXEC or script requires.
_AT_ONCE: Final = knob("store.eviction.at_once", 100)
# One batch deletes at most this many expired keys.
_DUE: Final = 200
# note_unlogged() sets `has_grown` after this many bytes, an eighth of the smallest memtable.
_UNLOGGED_BYTES: Final = 128 * 1024
# While a checkpoint or compaction is freeing space, new data may use the log space that is reserved
# for deletions, as long as this many bytes remain.
_OVERDRAWN_SPARE: Final = (RESERVE + LAST_RESERVE) // 2

PROBE: Final = Batch(None, [(PUT, DATABASES, b"", b"", 0, 0)])
"""A dummy batch for checking whether this store has space for new data. It ignores OuterLimits."""


class OuterLimits(Protocol):
    """The limits that only a server knows (server/replication/room.py).

    is_needed: this store is a replica without which the primary cannot commit, so it may use its
        disk reserve for new data.
    """

    is_needed: bool

    def admit(self, size_bytes: int, pending: int, *, may_refuse: bool) -> int:
        """Return how many bytes may be written after this batch before admit() is needed again.

        If the batch does not fit, raise StoreFull if `may_refuse`, or else return a negative
        number.
        """
        ...


class Victims(Protocol):
    """Chooses the keys to evict (room/eviction.py).

    usage: the scores of the keys; None if nothing needs them. served: as Store.served.
    """

    usage: KeyUsage | None
    served: bytes | None

    def follow(self, rules: Rules) -> None:
        """Use these rules from now on."""
        ...

    def remember(self) -> KeyUsage:
        """Return `usage`. If no policy needs it, start recording times of use now."""
        ...

    def keep_up(self, engine: Engine) -> None:
        """Adapt to the current time and to the number of keys. Called periodically."""
        ...

    def spared_by(self, engine: Engine, changes: Sequence[Change]) -> Collection[bytes]:
        """Return the keys that must not be evicted for these changes."""
        ...

    def has_victim(self, engine: Engine) -> bool:
        """Return whether any key can be evicted. That key stays as likely to go next."""
        ...

    def choose(
        self, engine: Engine, wanted: Evict, most: int, spared: Collection[bytes]
    ) -> tuple[list[Change], int]:
        """Choose victims that free `wanted.needed_bytes`, leaving out the keys in `spared`.

        Up to `most` further keys are chosen to reach `wanted.excess_bytes`. Returns the deletions
        and the bytes that they free, which may be less than needed if too few keys are evictable.
        """
        ...


class Room:
    """Admission control for one open store: enforces the limits on size, memory and disk space.

    rules: the limit and the eviction settings; follow() changes them.
    planned: the evictions to carry out after the current write.
    on_evict: called with the evictions before they are written.
    is_behind: the last result of pace.is_behind(), True if writers may have to wait. Also accessed
        without the lock.
    has_grown: True if the log or the memtable has grown since the last look_ahead(). Also accessed
        without the lock.
    """

    __slots__ = (
        "_credit_bytes",
        "_env",
        "_exceeded_ms",
        "_exceeded_since_ms",
        "_expiry",
        "_group_commit",
        "_is_weighed",
        "_now_ms",
        "_probed_log",
        "_probed_until",
        "_reserve",
        "_unit_bytes",
        "_unlogged_bytes",
        "_unweighed_bytes",
        "evicted_keys",
        "eviction",
        "has_grown",
        "is_behind",
        "limits",
        "max_bytes",
        "on_evict",
        "pace",
        "planned",
        "rules",
    )

    def __init__(
        self,
        env: Env,
        group_commit: GroupCommit,
        now_ms: Callable[[], int],
        expiry: Expiry,
        eviction: Victims,
        pace: Pace,
        reserve: DiskReserve,
    ) -> None:
        """now_ms: a function that returns the time by the store's clock."""
        self.eviction: Victims = eviction
        self.pace: Pace = pace
        self.rules: Rules = Rules()
        self.max_bytes: int = 0
        self.planned: list[Change] = []
        self.evicted_keys: int = 0
        self.on_evict: Callable[[list[Change]], None] | None = None
        self.limits: OuterLimits | None = None
        self.is_behind: bool = False
        self.has_grown: bool = False
        self._env = env
        self._group_commit = group_commit
        self._now_ms = now_ms
        self._expiry = expiry
        self._reserve = reserve
        # Batches may add this many bytes before the store's size must be checked again.
        self._credit_bytes = 0
        # This is an upper bound on the bytes that the current unit (EXEC or script) has added.
        self._unit_bytes = 0
        self._unlogged_bytes = 0  # see note_unlogged()
        # The last check of free memory covers all batches up to offset `_probed_until` of
        # `_probed_log`.
        self._probed_log: LogWriter | None = None
        self._probed_until = 0
        # `_is_weighed` becomes True when the store's exact size is first known.
        self._is_weighed = False
        # This counts the bytes added while the size was an estimate. Exceeding max_bytes by that
        # much is expected, and logs no warning.
        self._unweighed_bytes = 0
        self._exceeded_since_ms = 0
        self._exceeded_ms = 0

    def follow(self, engine: Engine, rules: Rules) -> None:
        """Use these rules from now on."""
        self.rules, self.planned = rules, []
        self.max_bytes = self.pace.max_bytes = rules.max_bytes
        self._is_weighed = self._is_weighed or not rules.max_bytes
        self.eviction.follow(rules)
        engine.follow_limit(rules.max_bytes)
        self.cancel_credit()

    def open(self, engine: Engine) -> None:
        """Log a warning if the store is known to exceed max_bytes. Raises OSError.

        If writes would have to wait for the scan of the store's exact size, finish that scan now,
        because a write on an event loop cannot wait.
        """
        if isinstance(judge(self.rules, self._figures(engine), 0, False), Wait):
            self._finish_scan(engine)
        self.eviction.keep_up(engine)

    def has_credit(self) -> bool:
        """Whether the batches so far are known to have left the store below max_bytes."""
        return self._credit_bytes > 0

    def cancel_credit(self) -> None:
        """Make the next batch check the store's size, which may have changed outside admit()."""
        self._credit_bytes = 0

    # -- max_bytes -------------------------------------------------------------------------------

    def admit(self, writer: Deleter, batch: Batch, is_part: bool) -> None:
        """Check that a batch may be written, and plan its evictions.

        is_part: the batch belongs to a unit (EXEC or script), which was admitted as a whole.
        Raises StoreFull.
        """
        # Discard the evictions that were planned for an earlier write, which then failed.
        if self.planned:
            self.planned = []
        if self.is_behind and not is_part:
            self.check_flushes(batch)
        if self.max_bytes and adds_data(batch):
            size_bytes = _most_added(batch, writer.engine.key_bytes)
            if is_part:
                self._unit_bytes += size_bytes
                self._credit_bytes = 0
            elif size_bytes <= self._credit_bytes:
                self._credit_bytes -= size_bytes
            else:
                self._judge(writer, batch, size_bytes)

    def check_flushes(self, batch: Batch | None) -> None:
        """Raise StoreFull if the engine cannot flush, unless the batch frees space.

        batch: None counts as a batch that adds data.
        """
        if error := self.pace.flush_error():
            frees = batch is not None and frees_room(batch)
            verdict = judge(self.rules, Figures(flush_error=error), 0, frees)
            if isinstance(verdict, Refuse):
                self.pace.start_due()
                raise verdict.error

    def check_unit(self, engine: Engine) -> None:
        """Raise LimitReached if the store is too full to begin an EXEC or script that adds data."""
        if self.is_stuck(engine):
            raise limit_error(self.rules, 0)

    def is_stuck(self, engine: Engine) -> bool:
        """Whether the store is over its limit, and nothing can be evicted. Takes the lock."""
        if not self.max_bytes:
            return False
        with self._group_commit.lock:
            figures = self._figures(engine)
            is_over = figures.is_exact and figures.held_bytes > self.max_bytes
            return is_over and not self.eviction.has_victim(engine)

    def evict_planned(self, writer: Deleter) -> None:
        """Delete the planned keys, after the batch that they make room for was written."""
        planned, self.planned = self.planned, []
        self._delete(writer, planned)

    def shrink(self, writer: Deleter) -> bool:
        """Evict keys if the store is over its limit; return whether to call shrink() again.

        One call frees up to as many bytes as the last unit (EXEC or script) added, and evicts up to
        _AT_ONCE further keys. While the store's size is an estimate, it only advances the scan for
        the exact size.
        """
        added_bytes, self._unit_bytes = self._unit_bytes, 0
        if self.max_bytes and added_bytes:
            self._scan_for(writer.engine, added_bytes)
        if not self.max_bytes:
            return False
        figures = self._figures(writer.engine)
        excess_bytes = figures.held_bytes - self.max_bytes
        if excess_bytes <= 0:
            return False
        if self.rules.eviction == "none":
            return self._expiry.delete_due(writer, _DUE, searches=True) > 0
        if not figures.is_exact:
            return True
        self._credit_bytes = 0
        wanted = Evict(min(added_bytes, excess_bytes), excess_bytes)
        victims, size_bytes = self.eviction.choose(writer.engine, wanted, _AT_ONCE, ())
        return self._delete(writer, victims) and size_bytes < excess_bytes

    def keep_up(self, engine: Engine) -> None:
        """Check the store's size and update `eviction`. Call this periodically. Raises OSError."""
        if self.max_bytes or self._exceeded_since_ms:
            self._figures(engine)
        if self._exceeded_since_ms:
            self.pace.compact_expired()
        self.eviction.keep_up(engine)

    def _judge(self, writer: Deleter, batch: Batch, most_bytes: int) -> None:
        """The slow path of admit(), for a batch that may add more than `_credit_bytes`.

        most_bytes: an upper bound on the bytes that the batch adds, from _most_added().
        """
        engine = writer.engine
        self._credit_bytes = 0
        self.eviction.keep_up(engine)
        self._scan_for(engine, most_bytes)
        # First assume that all of the batch's keys are new, because that needs no lookups.
        verdict = judge(self.rules, self._figures(engine), most_bytes, False)
        if not isinstance(verdict, Admit):
            verdict = self._plan(writer, batch)
        # Wait means that the store's size is still an estimate. A thread finishes the scan for the
        # exact size. An event loop cannot wait for that, and its batch is admitted, because an
        # estimate must not cause a refusal.
        if isinstance(verdict, Wait) and writer.may_block:
            self._finish_scan(engine)
            verdict = self._plan(writer, batch)
        while isinstance(verdict, Refuse) and self._search_expired(writer, batch):
            verdict = self._plan(writer, batch)
        if isinstance(verdict, Refuse):
            self.pace.compact_expired()
            raise verdict.error
        if isinstance(verdict, Admit):
            self._credit_bytes = verdict.credit_bytes

    def _plan(self, writer: Deleter, batch: Batch) -> Verdict:
        """Judge a batch by the net size that it adds.

        If needed, delete expired keys and plan evictions.
        """
        engine, expiry, rules, changes = writer.engine, self._expiry, self.rules, changes_of(batch)
        added_bytes, spared = _added(changes, engine), self.eviction.spared_by(engine, changes)
        may_exceed = _may_exceed(batch)
        figures = self._figures(engine)
        verdict = judge(rules, figures, added_bytes, may_exceed)
        for _ in range(KEYS_MAX // _DUE):
            if not isinstance(verdict, Evict) or not expiry.delete_due(writer, _DUE, 0, spared):
                break
            figures = self._figures(engine)
            verdict = judge(rules, figures, added_bytes, may_exceed)
        if not isinstance(verdict, Evict):
            return verdict
        victims, size_bytes = self.eviction.choose(engine, verdict, KEYS_MAX, spared)
        if size_bytes < verdict.needed_bytes:
            figures = figures._replace(evictable_bytes=size_bytes)
        else:
            self.planned = victims
            figures = figures._replace(held_bytes=figures.held_bytes - size_bytes)
        return judge(rules, figures, added_bytes, may_exceed)

    def _search_expired(self, writer: Deleter, batch: Batch) -> bool:
        """Search the tables for expired keys and delete them; return whether any were deleted."""
        changes = changes_of(batch)
        # A batch that is larger than the limit will never fit, so the search would be useless.
        if _added(changes, writer.engine) > self.max_bytes:
            return False
        spared = self.eviction.spared_by(writer.engine, changes)
        return self._expiry.delete_due(writer, _DUE, 0, spared, searches=True) > 0

    def _scan_for(self, engine: Engine, added_bytes: int) -> None:
        """Advance the engine's scan for the store's exact size, in proportion to `added_bytes`."""
        if not engine.is_weighed():
            self._unweighed_bytes += added_bytes
            engine.weigh_more(SCAN_FACTOR * added_bytes)

    def _finish_scan(self, engine: Engine) -> None:
        while not self._figures(engine).is_exact:
            self._env.pause()

    def _figures(self, engine: Engine) -> Figures:
        """Ask the engine for the store's size, and note when it goes over or below the limit."""
        held_bytes, is_exact = engine.bounded_bytes(), engine.is_weighed()
        is_over = is_exact and 0 < self.max_bytes < held_bytes
        if is_over and not self._exceeded_since_ms:
            self._exceeded_since_ms = self._now_ms()
        elif self._exceeded_since_ms and not is_over:
            self._exceeded_ms += self._now_ms() - self._exceeded_since_ms
            self._exceeded_since_ms = 0
        if is_exact and not self._is_weighed:
            self._is_weighed = True
            if is_over and held_bytes - self._unweighed_bytes > self.max_bytes:
                _logger.warning(
                    "the store holds %d bytes, and max_bytes is %d: writes will %s",
                    held_bytes,
                    self.max_bytes,
                    "be refused" if self.rules.eviction == "none" else "evict the excess",
                )
        return Figures(held_bytes, is_exact)

    def _delete(self, writer: Deleter, changes: list[Change]) -> bool:
        """Write the deletions, if there are any and the log has room; return whether it did."""
        if not changes:
            return False
        if self.on_evict is not None:
            self.on_evict(changes)
        try:
            writer.write(Batch(None, changes))
        except StoreFull:
            # The disk is full. Make the next write check the limit and retry the eviction.
            self._credit_bytes = 0
            return False
        self.evicted_keys += len(changes)
        return True

    # -- memory and the log ----------------------------------------------------------------------

    def reserve(self, engine: Engine, batch: Batch | None, size_bytes: int, pending: int) -> None:
        """Check free memory and reserve log space for one more batch of `size_bytes`.

        batch: None counts as a batch that adds data.
        pending: `size_bytes` plus the size of all batches that are not in the log yet.
        Raises StoreFull, or its subclass NoRoomYet if waiting may help; StoreFailed.
        """
        log = self._group_commit.log
        if log is not self._probed_log or log.end + pending > self._probed_until:
            # Memory is needed for the value, for its copy in the log frame, and for the small
            # batches that are written before the next check.
            self.check_memory(engine, batch, 2 * size_bytes + LARGE_BYTES)
            unasked_bytes = self.check_limits(batch, size_bytes, pending)
            self._probed_log, self._probed_until = log, log.end + pending + unasked_bytes
        error = self._grow(log, size_bytes, pending, RESERVE)
        if error is not None:
            self._reserve_on_full_disk(log, batch, size_bytes, pending, error)
        log.unchecked_until = min(log.unchecked_until, self._probed_until)

    def check_limits(self, batch: Batch | None, size_bytes: int, pending: int) -> int:
        """Check a batch against the server's OuterLimits. Raises StoreFull.

        Returns how many more bytes may be written before the next check.
        """
        if self.limits is None:
            return LARGE_BYTES
        left_bytes = self.limits.admit(size_bytes, pending, may_refuse=False)
        # Call _may_exceed() only if the batch does not fit: it may have to scan a whole frame's
        # rows.
        if left_bytes < 0 and (batch is None or not _may_exceed(batch)):
            left_bytes = self.limits.admit(size_bytes, pending, may_refuse=True)
        return min(LARGE_BYTES, left_bytes)

    def narrow(self, size_bytes: int) -> None:
        """Note that the OuterLimits now allow only `size_bytes` more.

        If that is less than LARGE_BYTES, the next batch checks the limits again.
        """
        if size_bytes < LARGE_BYTES:
            with self._group_commit.lock:
                self._probed_until = self._group_commit.log.unchecked_until = 0

    def check_memory(self, engine: Engine, batch: Batch | None, size_bytes: int) -> None:
        """Raise OutOfMemory unless `size_bytes` and a reserve can be allocated.

        A batch that adds data must leave enough memory for the engine's indexes to grow, so that
        deletions still work afterwards. If `batch` is None, it counts as adding data.
        """
        left_bytes = engine.growth_bytes() if batch is None or adds_data(batch) else LARGE_BYTES
        if not self._env.has_memory(size_bytes + left_bytes):
            raise OutOfMemory(f"not enough memory for a write that needs about {size_bytes} bytes")

    def note_unlogged(self, size_bytes: int) -> None:
        """Count bytes that enter the memtable but not the log, such as the value of an EXPIRE."""
        self._unlogged_bytes += size_bytes
        if self._unlogged_bytes >= _UNLOGGED_BYTES:
            self._unlogged_bytes, self.has_grown = 0, True

    def _grow(self, log: LogWriter, size_bytes: int, pending: int, spare: int) -> OSError | None:
        """Grow the log if needed; return the OSError if there is no space. Raises StoreFailed.

        spare: see LogWriter.reserve(). If it is less than _OVERDRAWN_SPARE, the log may also use
            disk space that is set aside for the disk reserve.
        """
        try:
            missing_bytes = log.missing_bytes(pending, spare)
            if missing_bytes:
                is_data = spare >= _OVERDRAWN_SPARE
                log.max_growth = self._reserve.claim(missing_bytes, size_bytes) if is_data else 0
            self.has_grown = log.reserve(pending, spare) or self.has_grown
        except OSError as error:
            if is_alarm(error):
                raise
            if error.errno not in TRANSIENT_ERRORS:
                self._group_commit.fail(error)
                self._group_commit.check_not_failed()
            return error
        return None

    def _reserve_on_full_disk(
        self, log: LogWriter, batch: Batch | None, size_bytes: int, pending: int, error: OSError
    ) -> None:
        """Try other ways to find log space, after growing the log failed with `error`.

        Raises StoreFull if there is no space for the batch.
        """
        is_full, is_freeing = error.errno in NO_SPACE, False
        if is_full:
            while self.pace.remove_kept_logs():
                if self._grow(log, size_bytes, pending, RESERVE) is None:
                    return
            self.pace.start_due(is_short=True)
            self.is_behind, is_freeing = True, self.pace.is_freeing()
            # Try once more: a checkpoint or compaction may have freed space and ended since the
            # first attempt.
            if not is_freeing and self._grow(log, size_bytes, pending, RESERVE) is None:
                return
        figures = Figures(disk_error=str(error), is_freeing=is_freeing)
        is_needed = self.limits is not None and self.limits.is_needed and batch is not PROBE
        may_take = (batch is not None and frees_room(batch)) or (
            is_needed and self._reserve.may_overdraw(pending)
        )
        verdict = judge(self.rules, figures, size_bytes, may_take)
        if isinstance(verdict, Admit) and batch is not None:
            if self._grow_into_reserve(log, pending, is_full, clears(batch)):
                return
            # The disk reserve is used up too, so judge the batch like one that adds data.
            verdict = judge(self.rules, figures, size_bytes, False)
        elif isinstance(verdict, Wait) and self._grow(log, 0, pending, _OVERDRAWN_SPARE) is None:
            # Admit the batch into the log's spare space, because the caller may be unable to wait.
            # `is_behind` is set, so the next write waits instead. The log may have to grow even for
            # that, because a checkpoint frees the spare space of the log that it is about to end.
            return
        assert isinstance(verdict, Wait | Refuse)
        raise verdict.error from error

    def _grow_into_reserve(
        self, log: LogWriter, pending: int, is_full: bool, is_last: bool
    ) -> bool:
        """Find log space for a batch that frees space; return whether that succeeded.

        The log's own spare space is used first, and then the disk reserve.

        is_full: the disk is full. The reserve does not help against other errors.
        is_last: see DiskReserve.take().
        """
        while self._grow(log, 0, pending, LAST_RESERVE) is not None:
            if not (is_full and self._reserve.take(pending, is_last=is_last)):
                return is_last and self._grow(log, 0, pending, 0) is None
        return True

    # -- keeping pace: without the lock ----------------------------------------------------------

    def look_ahead(self) -> None:
        """If the store has grown, start any due checkpoint or compaction, and update `is_behind`.

        This does nothing while the calling thread holds the store's lock. A later call outside the
        lock then does the work.
        """
        if self.has_grown and not self._group_commit.lock.is_mine():
            self.has_grown = False
            self.pace.start_due()
            self.is_behind = self.pace.is_behind()

    def hold_back(self, may_block: bool) -> None:
        """Slow down or block the caller while checkpoints or compactions lag behind."""
        if self.is_behind and not self._group_commit.lock.is_mine():
            if may_block:
                self.pace.wait()
            self.is_behind = self.pace.is_behind()

    def must_wait(self) -> bool:
        """Whether an event loop should hold its writes back now."""
        self.is_behind = self.pace.is_behind()
        return self.is_behind and self.pace.must_wait()

    # -- figures ---------------------------------------------------------------------------------

    def stats(self, engine: Engine) -> EvictionStats:
        """Return the statistics on the size limit and on eviction. Takes the lock."""
        with self._group_commit.lock:
            return {
                "policy": self.rules.eviction,
                "max_bytes": self.max_bytes,
                "bounded_bytes": engine.bounded_bytes() if self.max_bytes else 0,
                "evicted_keys": self.evicted_keys,
            }

    def exceeded_ms(self) -> tuple[int, int]:
        """Return how long the store was over its limit: in total, and since it last went over."""
        since_ms = self._exceeded_since_ms
        current_ms = self._now_ms() - since_ms if since_ms else 0
        return self._exceeded_ms + current_ms, current_ms

    def reset(self) -> None:
        """Reset the eviction statistics."""
        self.evicted_keys = self._exceeded_ms = 0
        if self._exceeded_since_ms:
            self._exceeded_since_ms = self._now_ms()


def _may_exceed(batch: Batch) -> bool:
    """Whether a batch is admitted even above the limits.

    That holds if it frees space, or changes only internal rows, such as a user's password.
    """
    return frees_room(batch) or all(change[1] >= DATABASES for change in changes_of(batch))


def _most_added(batch: Batch, key_bytes: int) -> int:
    """Return the most that a batch can add to a store's size: as if all its keys were new."""
    if type(batch) is Put:
        put: Put = batch
        return len(put.key) + len(put.value) + key_bytes
    total = 0
    for kind, _, key, value, number, _ in changes_of(batch):
        if kind in (PUT, PATCH) or (kind == EDIT and not number):
            total += len(key) + len(value or b"") + key_bytes
            if kind == PATCH:
                # `number` is the patch's offset. A gap before that offset is filled with zeros.
                total += number
    return total


def _added(changes: Sequence[Change], engine: Engine) -> int:
    """Return about how much these changes add to a store's size; negative if it shrinks."""
    total = 0
    # This maps (keyspace, key) to the key's size after the changes seen so far.
    sizes: dict[tuple[int, bytes], int] = {}
    for kind, keyspace, key, value, number, _ in changes:
        if kind not in (PUT, PATCH, EDIT, DELETE):
            continue
        place = keyspace, key
        before = sizes.get(place)
        if before is None:
            found = engine.spaces[keyspace].weigh(key)
            before = 0 if found is None else found[0]
        size = len(value or b"")
        if kind == DELETE:
            after = 0
        elif kind == EDIT:
            after = (before or len(key) + engine.key_bytes) + (-size if number else size)
        else:
            after = len(key) + engine.key_bytes + size
            if kind == PATCH:
                after = max(before, after + number)
        sizes[place] = after
        total += after - before
    return total
