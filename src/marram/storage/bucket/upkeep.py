"""Upkeep of an archive: joining small segments into blocks, and deleting what is not needed.

A day of one-second segments is 86,400 objects, and a restore would wait for each. So every BLOCK of
them is joined into one compressed object, unless they are so large that the requests do not matter.
The single segments are deleted an hour later (rule names-stay-taken).

* Every point of the last `keep_s` seconds stays restorable. A copy is deleted only when a newer one
  is older than that: first its list, then the segments and files that only it needed. One wrong
  date does not move that window.
* The archive remembers the retention that was last stated, in the name of an empty object. A writer
  that states none keeps that much, and at least DEFAULT_KEEP_S.
* Deleting needs no room, and does not wait for an upload that does.
* Each step can be interrupted and repeated, by any writer, also by two at once.

Not here: when this runs (continuous.py).
Threading: one run() at a time, concurrently with the uploader and with making_room().
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from typing import Final

from marram.errors import Error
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
from marram.storage.tools.series import DEFAULT_KEEP_S, window_start

_logger = logging.getLogger("marram.backup")

JOINED_BYTES: Final = knob("bucket.upkeep.joined_bytes", 8 << 20)
"""Segments that have more together are not joined: compressing them would slow the server down."""
SINGLES_STAY_MS: Final = 3600_000
_PRUNE_EVERY_MS: Final = 6 * 3600_000


class Upkeep:
    """Looks after one archive. Times are those of its segments: the bucket's clock is not used."""

    def __init__(
        self,
        archive: Archive,
        keep_s: int | None,
        check: Callable[[], None] = lambda: None,
        report: Callable[[str], None] = _logger.info,
    ) -> None:
        """keep_s: the retention; None to state none, and 0 to keep all backups.

        check: called between steps; it may raise to give up.
        report: gets a line for each deleted copy.
        """
        self._archive = archive
        self._bucket = archive.bucket
        self._keep_s = keep_s
        self._report = report
        self._check = check
        self._first = 1  # before this segment there is nothing left to join or to delete
        self._blocks: int | None = None  # how many were complete at the last run
        self._pruned_ms = 0

    def is_due(self, end: End) -> bool:
        """Whether run() may find something to do. end: the newest segment."""
        return end.number // BLOCK != self._blocks or self._is_pruning_due(end.packed_ms)

    def run(self, end: End) -> None:
        """Join and delete what is due. Raises what Archive's methods raise."""
        if self._is_pruning_due(end.packed_ms):
            try:
                self._prune(end.wall_ms)
            finally:
                # Recording comes second because it needs room, and follows even if the keys may
                # not delete: a later command may have keys that do.
                self.record_retention()
            self._pruned_ms = end.packed_ms
        if self._first > end.number + 1:  # the bucket was emptied, and the numbers began again
            self._first = 1
        listing, is_done = self._archive.listing(self._first), True
        lasts = {-(-number // BLOCK) * BLOCK for number in listing.singles}
        for last in sorted(last for last in lasts if last <= end.number):
            self._check()
            numbers = [n for n in range(last - BLOCK + 1, last + 1) if n in listing.singles]
            if last in listing.blocks or self._join(numbers, listing):
                # Blocks are made in order, so the ones after a young one are young too.
                is_done = is_done and self._is_old(numbers[-1], end)
                if is_done:
                    self._bucket.objects.delete([segment_name(number) for number in numbers])
            if is_done:
                self._first = last + 1
        self._blocks = end.number // BLOCK

    def record_retention(self) -> None:
        """Make the archive remember the stated retention, if there is one. Raises OSError."""
        if self._keep_s and (recorded_s := self._recorded_s()) != {self._keep_s}:
            self._bucket.ensure(f"{KEEP}/{self._keep_s}", b"")
            for earlier_s in recorded_s - {self._keep_s}:
                self._bucket.objects.delete([f"{KEEP}/{earlier_s}"])

    @contextmanager
    def making_room(self, store: Store) -> Iterator[None]:
        """If the block finds the bucket full, delete old backups for the next attempt."""
        try:
            yield
        except OSError as error:
            if error.errno in NO_SPACE and self._is_pruning_due(store.now_ms()):
                with suppress(Error, OSError):  # the first error is the one to report
                    end = self._archive.end()
                    if end and end.store_id == store.store_id and end.epoch <= store.epoch:
                        self._prune(end.wall_ms)
                    self._pruned_ms = store.now_ms()
            raise

    def _join(self, numbers: list[int], listing: Listing) -> bool:
        """Create the block of these segments, if they are all there and small; return whether."""
        if len(numbers) < BLOCK or sum(listing.singles[each] for each in numbers) > JOINED_BYTES:
            return False
        segments = self._archive.read(numbers[0], numbers[-1])
        self._bucket.ensure(block_name(numbers[0]), b"".join(map(pack, segments)), compress=True)
        return True

    def _is_old(self, number: int, end: End) -> bool:
        found = self._archive.single(number)
        return found is None or end.packed_ms - found.end.packed_ms >= SINGLES_STAY_MS

    def _is_pruning_due(self, time_ms: int) -> bool:
        return self._keep_s != 0 and time_ms - self._pruned_ms >= _PRUNE_EVERY_MS

    def _recorded_s(self) -> set[int]:
        """Return the retention that the archive remembers; several after an interrupted change."""
        return {int(name) for name in self._bucket.objects.sizes(KEEP) if name.isdecimal()}

    def _prune(self, now_ms: int) -> None:
        """Delete what the window that ends at this time of the wall clock does not need."""
        objects, copies = self._bucket.objects, self._archive.copies()
        if not copies:
            return
        keep_s = self._keep_s or max([DEFAULT_KEEP_S, *self._recorded_s()])
        since_ms = window_start([copy.wall_ms for copy in copies], keep_s * 1000, now_ms)
        # A clock that was wrong leaves the times out of order. No copy of the window is deleted.
        earlier = takewhile(lambda copy: not since_ms < copy.wall_ms <= now_ms, copies)
        oldest = max((at for at, copy in enumerate(earlier) if copy.wall_ms <= since_ms), default=0)
        if oldest:
            objects.delete([copy.name for copy in copies[:oldest]])
        for copy in copies[:oldest]:
            self._report(f"deleted the backup of {time_text(copy.wall_ms)} in {self._bucket.url}")
        # A copy that is still being uploaded has a later number, or shares a listed one's files.
        bound = numbered(copies[oldest].segment)
        unneeded = [f"{LOG}/{name}" for name in objects.sizes(LOG) if name < bound]
        older = {f"{FILES}/{name}" for name in objects.sizes(FILES) if name < bound}
        if older:
            lists = self._bucket.each(
                lambda copy: read_contents(self._bucket, copy), copies[oldest:]
            )
            for contents in lists:
                self._check()
                older -= {name for file in contents.files for name, _ in file.parts()}
        if unneeded or older:
            objects.delete([*unneeded, *sorted(older)])
