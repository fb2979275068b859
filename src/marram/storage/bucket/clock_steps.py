"""Refuses a restore to a time that a step of the wall clock has made ambiguous.

The log is dated by the store's clock, which never goes back. Each segment and each copy records how
far that clock was ahead of the wall clock. A segment does not record when that offset has changed,
so its writes may have either offset. And after a step back, several segments have the same times.

One such case is not ambiguous. A machine that starts with its clock far ahead leaves a gap in the
log, and the correction steps back into that gap. Those times have occurred only once.

Not here: the restore itself (restore.py), and the store's clock (store/clock.py).
Threading: any thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from itertools import pairwise
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, UnsupportedFormat
from marram.foundation.coding.position import Position
from marram.storage.bucket.archive import Archive, Copy, Series
from marram.storage.bucket.copies import CLOCK_STEP_MS, read_contents
from marram.storage.bucket.segment import Segment
from marram.storage.tools.restore import RestorePoint

# A shorter gap in the log is more likely an idle store than a start with a wrong clock.
_LONG_GAP_MS: Final = 3600_000


class _Reading(NamedTuple):
    """The store's clock and its offset at a copy, or at the end of a series."""

    segment: int
    time_ms: int
    ahead_ms: int


class _Occurrence(NamedTuple):
    """A point at which the wall clock may have shown a time.

    gap_ms: how far apart the log's records before and after that point are.
    """

    segment: int
    position: Position
    ahead_ms: int
    gap_ms: int


def check_dated(segment: Segment, to: RestorePoint, ahead_ms: int) -> None:
    """Raise InvalidArgument if a step within a segment leaves open which writes came before `to`.

    ahead_ms: the clock's offset before the segment.
    """
    if not to.time_ms:
        return
    offsets_ms = sorted((ahead_ms, segment.end.ahead_ms))
    surely, perhaps = (_position_at(segment, to.time_ms + each) for each in offsets_ms)
    if surely != perhaps:
        raise InvalidArgument(
            f"the clock was set by {abs(segment.end.ahead_ms - ahead_ms)} ms near {to}, so the "
            f"backup cannot tell which writes came before that time. `--to {surely}` restores "
            f"only those that surely did, and `--to {perhaps}` all that may have"
        )


def check_occurred_once(archive: Archive, series: Series, copy: Copy, to: RestorePoint) -> None:
    """Raise InvalidArgument if the wall clock has shown the time `to` twice, with different data.

    copy: the copy with which the restore begins.
    """
    spans = [each for each in pairwise(_readings(archive, series)) if _offsets(*each, to)]
    offsets_ms = [offset_ms for each in spans for offset_ms in _offsets(*each, to)]
    if not offsets_ms or max(offsets_ms) - min(offsets_ms) <= CLOCK_STEP_MS:
        return
    found = [each for span in spans for each in _occurrences(archive, *span, to)]
    for first in found:
        last = found[-1]
        step_ms = last.ahead_ms - first.ahead_ms
        was_skipped = first.gap_ms + CLOCK_STEP_MS >= step_ms > _LONG_GAP_MS
        if was_skipped and first.segment <= copy.segment:
            continue
        if first.segment != last.segment and first.position.sequence != last.position.sequence:
            raise InvalidArgument(
                f"the clock was set back by {step_ms} ms, so {to} has occurred twice. "
                f"`--to {first.position}` restores the state of the first time, and "
                f"`--to {last.position}` that of the last"
            )


def _readings(archive: Archive, series: Series) -> Iterator[_Reading]:
    for copy in series.copies:
        with suppress(Corruption, UnsupportedFormat):
            ahead_ms = read_contents(archive.bucket, copy).ahead_ms
            yield _Reading(copy.segment, copy.wall_ms + ahead_ms, ahead_ms)
    yield _Reading(series.end.number, series.end.time_ms, series.end.ahead_ms)


def _offsets(start: _Reading, stop: _Reading, to: RestorePoint) -> list[int]:
    """Return those of the two offsets by which the time `to` lies between two readings."""
    offsets_ms = sorted({start.ahead_ms, stop.ahead_ms})
    return [each for each in offsets_ms if start.time_ms <= to.time_ms + each <= stop.time_ms]


def _occurrences(
    archive: Archive, start: _Reading, stop: _Reading, to: RestorePoint
) -> Iterator[_Occurrence]:
    """Yield the occurrences of the time `to` between two readings, the earliest first."""
    # A restore reports the damage of the segments that it needs.
    with suppress(Corruption, UnsupportedFormat):
        for segment in archive.read(start.segment, stop.segment):
            end = _Reading(segment.end.number, segment.end.time_ms, segment.end.ahead_ms)
            for offset_ms in _offsets(start, end, to):
                at_ms = to.time_ms + offset_ms
                times_ms = [start.time_ms, *(each.time_ms for each in segment.frames), end.time_ms]
                before_ms = max(each for each in times_ms if each <= at_ms)
                gap_ms = min(each for each in times_ms if each >= at_ms) - before_ms
                yield _Occurrence(end.segment, _position_at(segment, at_ms), offset_ms, gap_ms)
            start = end


def _position_at(segment: Segment, time_ms: int) -> Position:
    """Return the position within a segment at a time of the store's clock."""
    position = Position(segment.start.epoch, segment.start.sequence)
    for frame in segment.frames:
        if frame.time_ms <= time_ms:
            position = Position(frame.epoch, frame.last_sequence)
    return position
