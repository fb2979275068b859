"""Upkeep of an archive: joining small segments into blocks, and deleting what is not needed.

A day of one-second segments is 86,400 objects, and a restore would wait for each. So every BLOCK of
them is joined into one compressed object, unless they are so large that the requests do not matter.
The single segments are deleted an hour later (rule names-stay-taken).

* Every point of the last `keep_s` seconds stays restorable. A copy is deleted only when a newer
  copy also lies before that window. Its list is deleted first, and then the segments and files that
  no other copy needs. One wrong date does not move that window.
* The archive remembers the retention that was last set, in the name of an empty object. A writer
  without a `keep_s` uses that retention, and at least DEFAULT_KEEP_S.
* Only the archive's own objects are deleted, because other programs may use the same folders.
* Deleting needs no free space, so it works while uploads fail because the bucket is full.
* Each step can be interrupted and repeated, by any writer, also by two at once.

Not here: when this runs (continuous.py).
Threading: one run() at a time, concurrently with the uploader and with making_room().
"""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from itertools import pairwise, takewhile
from typing import Final

from marram.errors import Corruption, Error, UnsupportedFormat
from marram.foundation.knobs import knob
from marram.storage.bucket.archive import (
    BLOCK,
    FILES,
    KEEP,
    LOG,
    Archive,
    Listing,
    block_name,
    numbered,
    segment_name,
)
from marram.storage.bucket.copies import read_contents
from marram.storage.bucket.segment import End, pack
from marram.storage.store.disk.reserve import NO_SPACE
from marram.storage.store.store import Store
from marram.storage.tools.restore import time_text

_logger = logging.getLogger("marram.backup")

JOINED_BYTES: Final = knob("bucket.upkeep.joined_bytes", 8 << 20)
"""The size limit of a block. Compressing a larger block would slow the server down."""
RENEW_MS: Final = 24 * 3600_000
"""A store that has changed gets a new copy after this time."""
_LONG_PAUSE_MS: Final = RENEW_MS * 3 // 2
DEFAULT_KEEP_S: Final = 7 * 24 * 3600
SINGLES_STAY_MS: Final = 3600_000
_PRUNE_EVERY_MS: Final = 6 * 3600_000
# These are the names of our objects in each folder. In a directory, a crash may leave a file with a
# random suffix, which is ours too.
_OWN_NAMES: Final = {
    LOG: re.compile(r"\d{12}(-joined)?(\.[0-9a-f]{16})?", re.ASCII),
    FILES: re.compile(r"\d{12}-[0-9a-f]{8}-[\w.]+", re.ASCII),
}


def window_start(copied_ms: Sequence[int], keep_ms: int, now_ms: int) -> int:
    """Return the earliest time that must stay restorable. copied_ms: the full copies' times.

    A date that has jumped ahead looks like a long gap between two copies. The window is extended by
    the longest such gap, so that one wrong date deletes no backups.
    """
    times = [*sorted(each for each in copied_ms if each <= now_ms), now_ms]
    pauses = [stop - start for start, stop in pairwise(times) if stop > now_ms - keep_ms]
    return now_ms - keep_ms - max((each for each in pauses if each > _LONG_PAUSE_MS), default=0)


def recorded_retentions(archive: Archive) -> set[int]:
    """Return an archive's recorded retentions. An interrupted change leaves more than one."""
    sizes, own_bytes = archive.bucket.objects.sizes(KEEP), archive.bucket.empty_bytes
    return {int(name) for name in sizes if name.isdecimal() and sizes[name] == own_bytes}


class Upkeep:
    """Maintains one archive. It takes all times from the segments, and not from the bucket."""

    def __init__(
        self,
        archive: Archive,
        keep_s: int | None,
        check: Callable[[], None] = lambda: None,
        report: Callable[[str], None] = _logger.info,
    ) -> None:
        """Keep backups for `keep_s`. None uses the archive's recorded retention, and 0 keeps all.

        check() is called between steps, and may raise to stop the run. report() gets a line for
        each deleted copy.
        """
        self._archive = archive
        self._bucket = archive.bucket
        self._keep_s = keep_s
        self._report = report
        self._check = check
        # All segments before this number need no further joining or deleting.
        self._first = 1
        self._blocks: int | None = None  # how many blocks were complete at the last run
        self._pruned_ms = 0

    def is_due(self, end: End) -> bool:
        """Whether run() may find something to do. `end` is the newest segment."""
        return end.number // BLOCK != self._blocks or self._is_pruning_due(end.packed_ms)

    def run(self, end: End) -> None:
        """Join and delete what is due. Raises what Archive's methods raise."""
        if self._is_pruning_due(end.packed_ms):
            try:
                self._prune(end.wall_ms)
            finally:
                # Record the retention after pruning, because recording needs free space. Record it
                # even if these credentials may not delete, because a later command's credentials
                # may.
                self.record_retention()
            self._pruned_ms = end.packed_ms
        if self._first > end.number + 1:
            # The bucket was emptied, and the segments are numbered from 1 again.
            self._first = 1
        listing, is_done = self._archive.listing(self._first), True
        lasts = {-(-number // BLOCK) * BLOCK for number in listing.singles}
        for last in sorted(last for last in lasts if last <= end.number):
            self._check()
            numbers = [n for n in range(last - BLOCK + 1, last + 1) if n in listing.singles]
            if last in listing.blocks or self._join(numbers, listing):
                # Once one block is too young for its single segments to be deleted, so are all
                # later blocks.
                is_done = is_done and self._is_old(numbers[-1], end)
                if is_done:
                    self._bucket.objects.delete([segment_name(number) for number in numbers])
            if is_done:
                self._first = last + 1
        self._blocks = end.number // BLOCK

    def record_retention(self) -> None:
        """Record `keep_s` in the archive, unless it is None or 0. Raises OSError."""
        if self._keep_s and (recorded_s := recorded_retentions(self._archive)) != {self._keep_s}:
            self._bucket.ensure(f"{KEEP}/{self._keep_s}", b"")
            for earlier_s in recorded_s - {self._keep_s}:
                self._bucket.objects.delete([f"{KEEP}/{earlier_s}"])

    @contextmanager
    def making_room(self, store: Store) -> Iterator[None]:
        """If the `with` body fails on a full bucket, delete old backups for the next attempt."""
        try:
            yield
        except OSError as error:
            if error.errno in NO_SPACE and self._is_pruning_due(store.now_ms()):
                # Ignore a failure of the pruning, so that the caller gets the original error.
                with suppress(Error, OSError):
                    end = self._archive.end()
                    if end and end.store_id == store.store_id and end.epoch <= store.epoch:
                        self._prune(store.clock.wall_ms(), is_full=True)
                    self._pruned_ms = store.now_ms()
            raise

    def _join(self, numbers: list[int], listing: Listing) -> bool:
        """Join these segments into a block. Return False if any is lost, or it is too large."""
        if len(numbers) < BLOCK or sum(listing.singles[each] for each in numbers) > JOINED_BYTES:
            return False
        segments = self._archive.read(numbers[0], numbers[-1])
        try:
            body = b"".join(map(pack, segments))
        except (Corruption, UnsupportedFormat) as error:
            _logger.warning("a damaged segment stays until it is outdated: %s", error)
            return False
        self._bucket.ensure(block_name(numbers[0]), body, compress=True)
        return True

    def _is_old(self, number: int, end: End) -> bool:
        try:
            found = self._archive.single(number)
        except (Corruption, UnsupportedFormat):
            # The next segment is no older than the damaged one.
            return number < end.number and self._is_old(number + 1, end)
        return found is None or end.packed_ms - found.end.packed_ms >= SINGLES_STAY_MS

    def _is_pruning_due(self, time_ms: int) -> bool:
        return self._keep_s != 0 and time_ms - self._pruned_ms >= _PRUNE_EVERY_MS

    def _own_below(self, folder: str, bound: str) -> list[str]:
        """Return the full names of our objects in a folder whose numbers are below `bound`."""
        names = filter(_OWN_NAMES[folder].fullmatch, self._bucket.objects.sizes(folder))
        return [f"{folder}/{name}" for name in names if name < bound]

    def _prune(self, now_ms: int, *, is_full: bool = False) -> None:
        """Delete the objects that the retention no longer needs. `now_ms` is by the wall clock.

        is_full: there is no room. The window is then not extended for a gap between copies, because
        no new copy can end that gap until space is freed.
        """
        objects, copies = self._bucket.objects, self._archive.copies()
        if not copies:
            return
        keep_s = self._keep_s or max([DEFAULT_KEEP_S, *recorded_retentions(self._archive)])
        copied_ms = [] if is_full else [copy.wall_ms for copy in copies]
        since_ms = window_start(copied_ms, keep_s * 1000, now_ms)
        # A wrong clock can leave the copies' times out of order. So stop at the first copy within
        # the window, and delete nothing after it.
        earlier = takewhile(lambda copy: not since_ms < copy.wall_ms <= now_ms, copies)
        oldest = max((at for at, copy in enumerate(earlier) if copy.wall_ms <= since_ms), default=0)
        if oldest:
            objects.delete([copy.name for copy in copies[:oldest]])
        for copy in copies[:oldest]:
            self._report(f"deleted the backup of {time_text(copy.wall_ms)} in {self._bucket.url}")
        # Deleting below `bound` cannot harm a copy that is still being uploaded: its files have
        # later numbers, or also belong to a listed copy.
        bound = numbered(copies[oldest].segment)
        unneeded, older = self._own_below(LOG, bound), set(self._own_below(FILES, bound))
        if older:
            lists = self._bucket.each(
                lambda copy: read_contents(self._bucket, copy), copies[oldest:]
            )
            try:
                for contents in lists:
                    self._check()
                    older -= {name for file in contents.files for name, _ in file.parts()}
            except (Corruption, UnsupportedFormat) as error:
                _logger.warning("no files are deleted until a damaged copy is outdated: %s", error)
                older = set()
        if unneeded or older:
            objects.delete([*unneeded, *sorted(older)])
