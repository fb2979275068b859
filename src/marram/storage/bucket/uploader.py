"""Uploader: appends a store's log to an archive, one segment at a time, and adds copies.

There is no lease and no lock. Segment N+1 is created only if it does not exist, by a writer that
knows how segment N ends. If two writers try, one creates the segment. The other reads that segment
and compares it with its own store, as it also does with the newest segment when it starts:

    if the segment                                       the uploader
    is of another store, or of a later epoch             is replaced, and writes nothing more
    is in the store's history                            continues after it
    is of an earlier epoch, or older than the local log  begins a new series, which needs a copy
    is none of these, so a cloned directory wrote it     is replaced

So a lost response needs no special care: the next attempt finds its own segment, and continues.

* Only batches that are committed and synced are uploaded. So every later leader of a shard has all
  that is in the bucket, and so has this store after a power cut. They continue the same series.
* A successor that begins a new series dates its first segment at its promotion. A restore then
  takes no later time from the series of the server that was replaced (rule successor-wins).
* A store that does not lead writes in the epoch of its last committed batch. So its leader finds
  those segments in its own history, and never concludes that it was replaced.
* The log on disk is kept from the end of the last segment on, as for a replica (History.hold).
* A copy counts only once it is *listed*, that is, once the list of its files is in the bucket. That
  list is written after the uploaded log has reached the copy's position. So a writer that was
  replaced meanwhile, or whose batches were rolled back, lists no copy.
* The uploader checks that the newest state can be restored: when it starts, after each copy, every
  ten minutes, and when it stops. If an object is missing, it begins a new series. It does the same
  if the newest segment is damaged, provided that it has seen that segment intact.

Not here: threads and timing (continuous.py); taking over on purpose (restore.py).
Threading: one thread at a time. A second one may run upload_copy() meanwhile.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, LogGone, ReadOnly, UnsupportedFormat
from marram.foundation.coding.checksum import crc32
from marram.foundation.coding.position import Position
from marram.foundation.env.paths import is_on_disk_of, is_url
from marram.foundation.knobs import knob
from marram.storage.bucket.archive import STALE_NS, Archive, Copy
from marram.storage.bucket.copies import (
    CLOCK_STEP_MS,
    Contents,
    Stored,
    check_copy,
    read_contents,
    read_part,
    upload_files,
    write_contents,
)
from marram.storage.bucket.objects import PROBE, check_apart
from marram.storage.bucket.segment import TOKEN_BYTES, End, Packer
from marram.storage.bucket.upkeep import RENEW_MS, Upkeep
from marram.storage.engines.choice import LSM
from marram.storage.engines.contract import Progress
from marram.storage.log.decoder import end_of
from marram.storage.log.tail import Frame
from marram.storage.store.backup_places import Place, check_mounted, record_place
from marram.storage.store.epochs import is_promoted
from marram.storage.store.history import FIRST_EPOCH, Mark
from marram.storage.store.store import Store
from marram.storage.tools.backup import check_has_all_data
from marram.storage.tools.order import promotions_of

_logger = logging.getLogger("marram.backup")

SEGMENT_BYTES: Final = knob("bucket.uploader.segment_bytes", 8 << 20)
"""A segment ends once it reaches this size."""
_READ_BYTES: Final = knob("bucket.uploader.read_bytes", 256 << 10)
LONG_LOG: Final = knob("bucket.uploader.long_log", 256 << 20)
"""A new copy is made after this many bytes of log, so that a restore stays quick."""
HEARTBEAT_MS: Final = 300_000
"""An idle store uploads an empty segment this often. That extends the times that can be restored,
and lets it notice that it was replaced."""
_CHECK_EVERY_NS: Final = 600 * 10**9
# complete() tries this many times to add a copy that makes the archive restorable.
_REPAIRS: Final = 3


class Replaced(InvalidArgument):
    """Another server or program writes to the archive now."""


class OtherStore(Replaced):
    """The archive has the backups of another store."""


class NewCopy(NamedTuple):
    """A copy that is uploaded, but not listed. `begun_at` was the newest segment at its start."""

    copy: Copy
    contents: Contents
    begun_at: End


class Uploader:
    """Uploads one open store. Its methods raise Replaced, and the errors of Archive's methods.

    `end` describes the newest segment. It is None before the first look(), and for an empty
    archive. `confirmed` is the last of this store's batches that the archive was seen to have.

    The archive can restore all writes that were acknowledged before `complete_ms`, by the wall
    clock. That time is 0 while nothing of this series can be restored.

    `damage` says which object the archive has lost. It is "" if none is lost, and again once a new
    series can be restored.
    """

    def __init__(
        self, store: Store, archive: Archive, is_leading: Callable[[], bool] = lambda: True
    ) -> None:
        """is_leading() is true while the store takes writes, and `store.committed` is final."""
        self.end: End | None = None
        self.complete_ms = 0
        self.confirmed = 0
        self.damage = ""
        self.claim = b""
        """After a promotion, tokens end with these bytes, to keep empty servers away (lost.py)."""
        self.segments = 0  # uploaded so far
        self.uploaded_bytes = 0  # counts only the batches
        self._store = store
        self._env = store.env
        self._archive = archive
        self._is_leading = is_leading
        self._holder = f"backup to {archive.url} ({self._env.random_bytes(2).hex()})"
        # HOT: all segments reuse this buffer. With new memory for each segment, page faults took
        # two thirds of an upload's time.
        self._buffer = bytearray()
        self._is_probed = False
        self._is_on_other_disk: bool | None = None  # as of the last _check_disk() that passed
        # _compare() has last compared `end` with the store in this epoch. 0 asks for another
        # comparison.
        self._epoch = 0
        self._continues = False  # whether the store's log continues `end`
        self._seen_ns = 0  # when `end` was last known to be the newest segment
        self._next_check_ns = 0
        # This series has lost objects, so the next upload begins a new series.
        self._broken_series = 0
        self._copy: Copy | None = None  # the newest listed copy
        self._copy_bytes = self._copy_ahead_ms = 0
        self._log_bytes = 0  # approximate bytes uploaded since `_copy`
        # These tables are in the bucket already, so the next copy reuses them.
        self._tables: dict[tuple[str, int], Stored] = {}
        # Keep the whole log until the bucket has shown where the archive ends.
        store.history.hold(self._holder, store.history.oldest)

    def close(self) -> None:
        """Release the hold on the log that was kept for uploading."""
        self._store.history.unhold(self._holder)

    @property
    def is_restorable(self) -> bool:
        """Whether the archive can restore this store up to `end`, as far as the last check saw."""
        return self._has_copy() and not self.damage

    # -- the log -----------------------------------------------------------------------------------

    def upload(self, *, even_if_idle: bool = False, watches: bool = False) -> None:
        """Upload all that is committed now, unless the store stops leading.

        watches: even an idle store makes a request, to notice that it was replaced.
        """
        store = self._store
        # Check for a step of the wall clock here, because only a server has a timer for that.
        store.clock.look()
        # The time is read first, so that all writes acknowledged before it are committed.
        time_ms, term = store.covered_ms(), store.epoch
        was_leading = self._is_leading()
        if was_leading and store.clock.is_led:
            # A replica has the writes before that time, but commits them later than its primary
            # has acknowledged them (rule backups-vouch).
            store.wait(store.last)
        committed, is_checked = store.committed, False
        epoch = writer_epoch(store, committed)
        while was_leading and self._is_leading() and store.epoch == term:
            is_due = self.end is None or self._env.monotonic_ns() >= self._next_check_ns
            has_lost_race = is_checked and self._epoch != epoch
            if has_lost_race:
                # Skip the slow check, during which the other writer could take the next segment
                # number too.
                self._compare(epoch)
            elif self._epoch != epoch or is_due:
                self._check(epoch)
                is_checked = True
            end = self.end
            if end is None or not self._continues:
                self._begin_series(committed, time_ms)
                continue
            if end.series == self._broken_series:
                # Begin the new series where the broken one ends, so that the bucket's replicas can
                # keep following.
                self._begin_series(end.mark.sequence, end.time_ms)
                continue
            if has_lost_race and end.epoch == epoch and end.time_ms >= time_ms:
                # The other writer's segment already covers `time_ms`, so no empty segment is
                # needed.
                even_if_idle = False
            is_idle = end.mark.sequence >= committed
            # After a restart, a promoted writer must claim the archive again.
            lacks_claim = self._claim_due not in (b"", end.claim)
            is_current = time_ms - end.time_ms < HEARTBEAT_MS and not lacks_claim
            if is_idle and not even_if_idle and is_current:
                if watches and not is_checked and self._archive.single(end.number + 1):
                    self.check_soon()
                    continue
                self._complete(time_ms)
                return
            packer = self._next_segment(end.series, end.mark, end.time_ms)
            try:
                self._fill(packer, committed)
            except (LogGone, Corruption) as error:
                _logger.warning("the backup's log has a gap; a new copy follows: %s", error)
                self._store.damage.note(error)
                self._continues = False
                continue
            if not packer.size_bytes and not is_idle:
                # The batches to upload were rolled back meanwhile.
                return
            is_last = packer.end.mark.sequence >= committed
            if self._append(packer, time_ms if is_last else 0):
                self._complete(packer.end.time_ms)
                if is_last:
                    return

    def check_soon(self) -> None:
        """Make the next upload() check the archive first."""
        self._next_check_ns = 0

    def complete(self, on_part: Callable[[int, int], None]) -> None:
        """Upload the remaining log, check the archive, and add a copy if a restore needs one."""
        self.check_soon()
        self.upload()
        for _ in range(_REPAIRS):
            if not self.is_restorable:
                self.add_copy(on_part)
        if not self.is_restorable:
            why = self.damage or "no copy could be added"
            raise OSError(f"{self._archive.url} cannot be restored: {why}")

    def note_stop(self) -> None:
        """At a clean stop, let an empty server take over from this promoted one (lost.py)."""
        end, store = self.end, self._store
        is_ours = end is not None and self._continues and end.epoch == self._epoch == store.epoch
        if end and is_ours and end.claim and end.mark.sequence >= store.committed:
            self.claim = b""
            self._append(self._next_segment(end.series, end.mark, end.time_ms), 0)

    @property
    def _claim_due(self) -> bytes:
        return self.claim if is_promoted(self._epoch) else b""

    def read_back(self) -> None:
        """Read every byte that the newest state needs. After damage, upload() begins a series."""
        bucket, copy, end = self._archive.bucket, self._copy, self.end
        if copy is None or end is None:
            return
        try:
            parts = [part for file in read_contents(bucket, copy).files for part in file.parts()]
            sum(bucket.each(lambda part: len(read_part(bucket, part)), parts))
            if self._has_copy():
                sum(1 for _ in self._archive.read(copy.segment, end.number))
        except (Corruption, UnsupportedFormat) as error:
            # The next copy must not share the tables of a damaged one.
            self._tables = {}
            self._note_damage(str(error))

    def look(self) -> None:
        """Find the newest segment and copy. The next upload() compares them with the store."""
        bucket, seen_ns = self._archive.bucket, self._env.monotonic_ns()
        if not self._is_probed:
            self._probe()
            self._is_probed = True
        self._epoch, copies = 0, self._archive.copies()
        copy = copies[-1] if copies else None
        known = self.end.number if self.end else copy.segment if copy else 0
        self.end, self._seen_ns = self._archive.end(known), seen_ns
        if copy is None:
            self._tables, self.complete_ms = {}, 0
        elif copy != self._copy:
            # Ignore a damaged list here, because check_copy() reports it.
            with suppress(Corruption):
                self._note_copy(copy, read_contents(bucket, copy))
            self._log_bytes = sum(self._archive.listing(copy.segment).singles.values())
        self._copy = copy

    # -- for a store that does not lead ------------------------------------------------------------

    def watch(self) -> None:
        """Find where the archive ends, and keep the later log for when this store leads."""
        store = self._store
        time_ms, committed = store.clock.wall_ms(), store.committed
        self.look()
        # Forget any damage, because only the leader repairs the archive.
        self.damage, self._broken_series = "", 0
        self.hold_log()
        if self.end is not None and self.end.store_id == store.store_id and self._has_copy():
            is_current = self.end.mark.sequence >= committed
            self.complete_ms = time_ms if is_current else self.end.wall_ms

    def hold_log(self) -> None:
        """Keep the log after `end`, as far as the store has it. This makes no request."""
        store = self._store
        if self.end is not None and self.end.store_id == store.store_id:
            store.history.hold(self._holder, max(self.end.mark.sequence, store.history.oldest))

    def complete_for_leader(self, *, may_upload: bool) -> None:
        """Like complete(), for a node that stops while its shard may have no leader.

        The new segments only continue the log, and carry the epoch of their batches. So a leader
        finds them in its own history, and does not conclude that it was replaced.

        Pass `may_upload` only if `store.committed` is final. Without it, the archive is only
        checked.
        """
        store, committed = self._store, self._store.committed
        self.watch()
        while (end := self.end) is not None and end.mark.sequence < committed and may_upload:
            newest = store.history.mark(committed)
            is_ours = end.store_id == store.store_id and end.epoch <= store.epoch
            if newest is None or not is_ours or store.history.mark(end.mark.sequence) != end.mark:
                break
            self._epoch = max(end.epoch, newest.epoch)
            packer = self._next_segment(end.series, end.mark, end.time_ms)
            self._fill(packer, committed)
            if not packer.size_bytes:
                break
            # Don't advance the segment's time to now, because the leader may have acknowledged
            # later writes.
            self._append(packer, 0)
        self._epoch = 0
        if end is not None and end.store_id != store.store_id:
            raise self._other_store()
        if self._copy is not None:
            check_copy(self._archive, self._copy, end)

    # -- deciding how to go on ---------------------------------------------------------------------

    def _check(self, epoch: int) -> None:
        """Look at the archive, compare it with the store, and see whether it has lost objects."""
        before = self._copy
        # Keep the check due until it succeeds.
        self.check_soon()
        check_has_all_data(self._store)
        self._check_disk()
        damage = self._look_past_damage()
        self._compare(epoch)
        if damage:
            damage += ". Delete that object once a new copy is uploaded"
        elif before is not None and (self._copy is None or self._copy < before):
            damage = f"{self._archive.bucket.path_of(before.name)}: the object is missing"
        elif self._copy is not None and (self.end is None or self._has_copy()):
            try:
                check_copy(self._archive, self._copy, self.end)
                self.damage = ""
            except Corruption as error:
                damage = str(error)
        if damage:
            self._note_damage(damage)
        self._next_check_ns = self._env.monotonic_ns() + _CHECK_EVERY_NS

    def _check_disk(self) -> None:
        """Raise OSError if the archive's disk is not mounted, and its mount point is the URL."""
        directory, url = self._store.directory, self._archive.url
        # A folder's run makes this check itself. A store in another Env has no disk to compare.
        if is_url(url) or self._archive.is_in_folder or not is_on_disk_of(directory, directory):
            return
        if (is_apart := not is_on_disk_of(url, directory)) != self._is_on_other_disk:
            check_mounted(self._env, directory, url, is_on_other_disk=is_apart)
            if is_apart:
                record_place(self._env, directory, self._store.history, url, Place(-1, True))
            self._is_on_other_disk = is_apart

    def _note_damage(self, damage: str) -> None:
        _logger.error("the backup cannot be restored, so a new series begins: %s", damage)
        self.damage, self.complete_ms = damage, 0
        self._broken_series = 0 if self.end is None else self.end.series

    def _look_past_damage(self) -> str:
        """Like look(), but keep `end` if that segment is the newest, and is damaged by now.

        Returns that damage, or "". Any other damaged segment raises, because it may be the fence of
        a server that has taken over.
        """
        try:
            self.look()
        except (Corruption, UnsupportedFormat) as error:
            # A damaged version number raises UnsupportedFormat, so that counts as damage too.
            if (end := self.end) and self._archive.listing(end.number).last == end.number:
                return str(error)
            if isinstance(error, UnsupportedFormat):
                raise
            raise Corruption(
                f"{error}. Uploads have stopped, because another server may have taken over with "
                "that segment. If none has, delete that object, and uploads resume"
            ) from error
        return ""

    def _probe(self) -> None:
        """Raise InvalidArgument if the URL holds other data, or ignores conditional writes."""
        objects, url = self._archive.bucket.objects, self._archive.url
        if not self._archive.is_in_folder:
            check_apart(url, self._store.directory, "the store's directory")
        self._archive.check_place("name another directory")
        if objects.create(PROBE, b"1\n") and objects.create(PROBE, b"2\n"):
            raise InvalidArgument(
                f"{url} overwrites an object although the request forbids it, so two servers could "
                "mix their backups: use an object store that honours If-None-Match"
            )

    def _compare(self, epoch: int) -> None:
        """Decide how to continue after `end`, by the table at the top of this file."""
        store, end, url = self._store, self.end, self._archive.url
        self._epoch, self._continues = 0, False
        if end is not None:
            if end.store_id != store.store_id:
                raise self._other_store()
            if end.epoch > epoch:
                raise Replaced(f"another server has taken over {url}, in epoch {end.epoch}")
            try:
                own = store.history.mark(end.mark.sequence)
                is_too_old = own is None and end.mark.sequence < store.history.oldest
            except Corruption:
                # The local log is damaged. Begin a new series, whose copy does not need that log.
                own, is_too_old = None, True
            self._continues = own == end.mark
            if self._continues:
                self.confirmed = end.mark.sequence
                store.history.hold(self._holder, end.mark.sequence)
            elif end.epoch == epoch and not is_too_old:
                raise Replaced(f"{url} has writes that another copy of this directory has made")
            elif not is_too_old:
                _logger.warning(
                    "%s has writes that this store lacks. From now on, a restore gives this "
                    "store's data; `--to %s` restores those writes instead",
                    url,
                    Position(end.epoch, end.mark.sequence),
                )
        self._epoch = epoch

    def _other_store(self) -> OtherStore:
        return OtherStore(
            f"{self._archive.url} has the backups of another store: name another URL, or restore "
            "that store into an empty directory"
        )

    # -- segments ----------------------------------------------------------------------------------

    def _begin_series(self, sequence: int, time_ms: int) -> None:
        """Begin a series with a segment that ends at the committed position `sequence`."""
        store, number = self._store, self._next_number()
        packer = self._whole_log(sequence) if number == 1 else None
        if packer is not None:
            # The first segment has all batches, so the first copy can be empty. List that copy
            # before the segment, so that every uploaded write can be restored at once.
            start, copy = Mark(0, 0, 0), Copy(1, 0, time_ms - store.clock.ahead_ms)
            write_contents(self._archive.bucket, copy, Contents.empty(store))
            self._note_copy(copy, Contents.empty(store))
            self.damage = ""
        elif (mark := store.history.mark(sequence)) is not None:
            start, packer = mark, self._next_segment(number, mark, 0)
            if number == 1 and self._copy is not None:
                # Delete the empty copy of an earlier attempt, because this log begins later.
                stale = [copy.name for copy in self._archive.copies() if copy.is_initial]
                self._archive.bucket.objects.delete(stale)
                self._copy = None
        else:
            raise LogGone(f"the log does not go back to position {sequence} any more")
        if (end := self.end) is not None:
            later = [it for it in promotions_of(store) if it.replaces(end.store_id, end.epoch)]
            time_ms = min([time_ms, *(each.time_ms for each in later)])
        store.history.hold(self._holder, start.sequence)
        if self._append(packer, time_ms):
            self._broken_series = 0
            _logger.info("a series of backups begins in %s, at %d", self._archive.url, number)

    def _whole_log(self, last: int) -> Packer | None:
        """Return a first segment with all batches up to `last`; None if they are gone or too many.

        If they took several segments, an interrupted upload would restore only a part of the store.
        """
        if self._store.generations.position or self._store.history.oldest:
            return None
        packer = self._next_segment(1, Mark(0, 0, 0), 0)
        try:
            self._fill(packer, last)
        except (LogGone, Corruption) as error:
            self._store.damage.note(error)
            return None
        return packer if packer.end.mark.sequence == last else None

    def _next_number(self) -> int:
        """Return the number of the next segment.

        It follows both `end` and the newest copy, whose segments the bucket may have lost.
        """
        copy = 0 if self._copy is None or self._copy.is_initial else self._copy.segment
        return max(copy, 0 if self.end is None else self.end.number) + 1

    def _next_segment(self, series: int, start: Mark, time_ms: int) -> Packer:
        """Begin the segment after `end`."""
        store, number, claim = self._store, self._next_number(), self._claim_due
        empty = End(
            store.store_id,
            number,
            series,
            start,
            self._epoch,
            time_ms,
            store.now_ms(),
            store.clock.ahead_ms,
            self._env.random_bytes(TOKEN_BYTES - len(claim)) + claim,
        )
        return Packer(empty, self._buffer)

    def _fill(self, packer: Packer, last: int) -> None:
        """Add the batches up to `last`, or as many as fit. Raises LogGone, Corruption, OSError."""
        if packer.end.mark.sequence >= last:
            return
        # Merge the frames of one millisecond, which a restore to a time cannot tell apart anyway.
        with closing(self._store.history.tail(packer.end.mark.sequence, merges=True)) as tail:
            while packer.size_bytes < SEGMENT_BYTES and (frames := tail.read(_READ_BYTES, last)):
                packer.add(frames)
            if packer.size_bytes < SEGMENT_BYTES and tail.position < last:
                # `last` lies within a frame, because a follower may write several of its leader's
                # frames as one. Cut that frame, and keep the segment's earlier time: the frame's
                # time belongs to a batch that is cut off.
                before = packer.end
                packer.add([_cut(frame, last, before.mark.chain) for frame in tail.read(1)])
                packer.end = packer.end._replace(time_ms=before.time_ms)

    def _append(self, packer: Packer, time_ms: int) -> bool:
        """Upload a segment that ends at `time_ms` or later; return False if another writer won."""
        store, asked_ns, size_bytes = self._store, self._env.monotonic_ns(), packer.size_bytes
        self._check_disk()
        if packer.end.mark.sequence and store.options.durability != "sync":
            store.sync()
        with packer.finish(max(time_ms, packer.end.time_ms)) as body:
            end, is_ours = packer.end, self._archive.append(packer.end, body)
        # Free a buffer that a huge value has enlarged.
        if len(self._buffer) > 2 * SEGMENT_BYTES:
            self._buffer = bytearray()
        # After a long delay, the name may have been free only because its segment was deleted
        # meanwhile. Then check the bucket again (rule names-stay-taken).
        is_stale = self._env.monotonic_ns() - self._seen_ns > STALE_NS
        if not is_ours or (is_stale and self._archive.end(end.number) != end):
            # List the log again, because the other writer may have added many segments.
            self.look()
            if self.end is None or self.end.number < end.number:
                raise OSError(f"{self._archive.url} has segment {end.number}, but does not list it")
            return False
        self.end, self._continues, self._seen_ns = end, True, asked_ns
        store.history.hold(self._holder, end.mark.sequence)
        self.confirmed = end.mark.sequence
        self.segments += 1
        self.uploaded_bytes += size_bytes
        self._log_bytes += size_bytes
        return True

    def _complete(self, time_ms: int) -> None:
        if self.is_restorable:
            self.complete_ms = time_ms - self._store.clock.ahead_ms

    # -- copies ------------------------------------------------------------------------------------

    def needs_copy(self) -> bool:
        """Whether the series has no copy, only an old one, or so much log that a restore is slow.

        A step of the wall clock requires a copy too, because a restore converts a time with the
        clock offset of the preceding copy.
        """
        if self.end is None or not self._epoch or not self._continues:
            return False
        if self._copy is None or not self._has_copy():
            return True
        if abs(self._store.clock.ahead_ms - self._copy_ahead_ms) > CLOCK_STEP_MS:
            return True
        # A copy of an lsm store is cheap, because it shares most tables with the one before it.
        long_bytes = LONG_LOG if self._store.engine.name == LSM else max(LONG_LOG, self._copy_bytes)
        is_old = self._store.clock.wall_ms() - self._copy.wall_ms >= RENEW_MS
        has_changed = self.end.mark.sequence > self._copy.sequence
        return (is_old and has_changed) or self._log_bytes > long_bytes

    def add_copy(self, on_part: Callable[[int, int], None]) -> None:
        """Upload, list and check a copy in this thread. Call upload() first."""
        if self.end is not None:
            new = self.upload_copy(self.end, on_part)
            # The checkpoint may have batches that still wait for replicas.
            self._store.wait(new.copy.sequence)
            self.upload(even_if_idle=True)
            self.list_copy(new)
            self.upload()

    def upload_copy(self, end: End, on_part: Callable[[int, int], None]) -> NewCopy:
        """Upload the files of a copy, as upload_files() does. `end` is the newest segment."""
        made = upload_files(self._archive.bucket, self._store, end.number, self._tables, on_part)
        return NewCopy(*made, end)

    def list_copy(self, new: NewCopy) -> bool:
        """List an uploaded copy, or discard it if the series or the epoch has changed meanwhile.

        Returns False if the uploaded log has not reached the copy's position yet.
        """
        end, begun_at = self.end, new.begun_at
        if end is None or (end.series, end.epoch) != (begun_at.series, begun_at.epoch):
            return True
        if not self._epoch or end.mark.sequence < new.copy.sequence:
            return False
        write_contents(self._archive.bucket, new.copy, new.contents)
        self._note_copy(new.copy, new.contents)
        self._complete(end.time_ms)
        # Check the archive, because the bucket may have lost objects while the copy was made.
        self.check_soon()
        return True

    def _has_copy(self) -> bool:
        return bool(self._copy and self.end and self._copy.segment >= self.end.series)

    def _note_copy(self, copy: Copy, contents: Contents) -> None:
        self._copy, self._copy_bytes, self._log_bytes = copy, contents.size_bytes, 0
        self._copy_ahead_ms = contents.ahead_ms
        self._tables = {(file.name, file.stamp): file for file in contents.files if file.stamp}


def _cut(frame: Frame, last: int, chain: int) -> Frame:
    """Return a frame's batches up to `last`. `chain` is the history checksum before the frame."""
    count = min(frame.count, last - frame.first_sequence + 1)
    payload = frame.payload[: end_of(frame.payload, count)]
    return frame._replace(count=count, payload=payload, chain=crc32(payload, chain))


def writer_epoch(store: Store, committed: int) -> int:
    """Return the epoch of a store's segments up to a position: a follower's is that batch's."""
    if store.expiry.is_leading:
        return store.epoch
    return max(FIRST_EPOCH, (store.history.mark(committed) or store.history.newest()).epoch)


def is_behind(store: Store, end: End) -> bool:
    """Whether the store's leader or successor has put all that the store knows into an archive.

    A store that can vouch for a later time than `end`, and yet lacks it, is of another history.
    """
    is_alone = store.expiry.is_leading and store.confirmed_ms is None
    if end.store_id != store.store_id or (is_alone and not store.checkpointer.is_resting()):
        return False
    return store.covered_ms() <= end.time_ms or store.history.newest() == end.mark


def upload_once(
    store: Store,
    archive: Archive,
    keep_s: int | None = 0,
    progress: Progress | None = None,
    report: Callable[[str], None] = _logger.info,
    *,
    verifies: bool = False,
) -> Position:
    """Make the archive able to restore all that the store has now; return that position.

    `keep_s` and `report` are passed to Upkeep. By default no backups are deleted.
    With `verifies`, every byte of the newest backup is read, and damage is followed by a new copy.
    """
    store.check_open()
    if store.options.read_only:
        raise ReadOnly(f"a backup to {archive.url} needs a checkpoint, but {store.read_only}")
    upkeep = Upkeep(archive, keep_s, report=report)
    with (
        store.until_closed(),
        upkeep.making_room(store),
        closing(Uploader(store, archive)) as uploader,
    ):
        store.wait(store.last)
        on_part = progress or (lambda done, total: None)
        uploader.upload(even_if_idle=True)
        if verifies:
            uploader.read_back()
            uploader.upload()
        if uploader.needs_copy():
            uploader.add_copy(on_part)
        uploader.complete(on_part)
        assert uploader.end is not None
        upkeep.run(uploader.end)
        return store.position_at(uploader.end.mark.sequence)
