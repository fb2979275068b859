"""Archive: the backups of one store in a bucket. It knows the objects' names, and reads them.

    log/000000000317                       segment 317
    log/000000000300-joined                segments 1 to 300 in one object (a *block*)
    copies/000000000317-870000-1797751799000  a copy's list of files: segment, position, time
    files/000000000317-9f3c5e02-12.sst.0   a part of one of its files
    keep/2592000                           the retention that was last set, in seconds
    probe                                  tests that the bucket honours conditional writes

Names sort by segment, and a block by its last one. So a listing that starts at a segment's number
finds every object that holds a later segment. The names alone say which copy a restore begins with.

* A missing number is a *hole*. Reading across a hole raises Corruption, and so does a segment that
  does not continue its predecessor. Only the writer can notice a loss of the newest segments.
* Readers prefer a block to its single segments, which may be deleted while they are being read.

Not here: writing (uploader.py, upkeep.py), and the files of a copy (copies.py).
Threading: any thread. An Archive has no state.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from marram.errors import Corruption, InvalidArgument, UnsupportedFormat
from marram.foundation.env.api import Env
from marram.foundation.env.layout import VERSION
from marram.foundation.env.paths import absolute, expand_home, is_url
from marram.storage.bucket.bucket import Body, Bucket, read_key
from marram.storage.bucket.objects import DirectoryObjects, Objects, locate
from marram.storage.bucket.segment import End, Segment, unpack
from marram.storage.tools.folder import is_folder

_logger = logging.getLogger("marram.backup")

LOG: Final = "log"
COPIES: Final = "copies"
FILES: Final = "files"
KEEP: Final = "keep"

BLOCK: Final = 300
"""How many segments a block has. This is a part of the format."""

STALE_NS: Final = 600 * 10**9
"""How long a reader or writer may trust the end of the log that it has last seen.

Rule names-stay-taken: a single segment is deleted no earlier than an hour after it was made. So
if the next segment is missing within STALE_NS of the last look, it has never existed. Later the log
must be listed again, because that segment may have been joined into a block and deleted.
"""

_SEGMENTS: Final = re.compile(r"(\d{12})(-joined)?\Z", re.ASCII)
_COPY: Final = re.compile(r"(\d{12})-(\d{1,19})-(\d{1,19})\Z", re.ASCII)


def numbered(number: int) -> str:
    """Format a segment's number as the prefix of an object's name."""
    return f"{number:012}"


def segment_name(number: int) -> str:
    """Return the name of a single segment."""
    return f"{LOG}/{numbered(number)}"


def block_name(number: int) -> str:
    """Return the name of the block that has a segment."""
    return f"{LOG}/{numbered(-(-number // BLOCK) * BLOCK)}-joined"


class Copy(NamedTuple):
    """A copy of a store's whole state.

    The copy was made at the position `sequence`, and at `wall_ms` by the wall clock. A restore
    replays the segments from number `segment` on.
    """

    segment: int
    sequence: int
    wall_ms: int

    @property
    def name(self) -> str:
        """The name of its list of files."""
        return f"{COPIES}/{numbered(self.segment)}-{self.sequence}-{self.wall_ms}"

    @property
    def is_initial(self) -> bool:
        """Whether this is a new store's empty copy. Only that copy may exist before its log."""
        return (self.segment, self.sequence) == (1, 0)


class Series(NamedTuple):
    """An unbroken chain of segments, with one or more copies, the oldest first."""

    copies: list[Copy]
    end: End


class Listing(NamedTuple):
    """The sizes of the log's objects, by segment number. A block has its last segment's number."""

    singles: dict[int, int]
    blocks: dict[int, int]

    @property
    def last(self) -> int:
        """The highest number; 0 if there is none."""
        return max([0, *self.singles, *self.blocks])

    def has(self, number: int) -> bool:
        """Whether a segment is listed, by itself or in its block."""
        return number in self.singles or -(-number // BLOCK) * BLOCK in self.blocks


def open_objects(env: Env, url: str) -> Objects:
    """Return the objects at a URL or in a directory. No request is made. Raises InvalidArgument."""
    place = locate(url)
    if not is_url(place):
        return DirectoryObjects(env, place)
    from marram.storage.bucket.cloud import CloudObjects

    return CloudObjects(env, place)


class Archive:
    """The segments and copies in a bucket. All methods raise what Bucket.read() raises."""

    def __init__(self, bucket: Bucket, *, is_in_folder: bool = False) -> None:
        """is_in_folder: it is one of a folder's archives, which may lie in a store's directory."""
        self.is_in_folder = is_in_folder
        self.bucket = bucket
        self.url = bucket.url

    @classmethod
    def open(cls, env: Env, url: str, key_file: str = "") -> Archive:
        """Return the archive at a URL, without making a request. Raises InvalidArgument."""
        key = read_key(env, absolute(expand_home(key_file))) if key_file else None
        return cls(Bucket(env, open_objects(env, url), key))

    # -- what there is -----------------------------------------------------------------------------

    def check_place(self, advice: str) -> None:
        """Raise InvalidArgument if the URL names a store or a folder of backups.

        Such a directory would otherwise look like an empty archive.
        """
        env, url = self.bucket.env, self.url
        if not is_url(url) and (is_folder(env, url) or env.exists(f"{url}/{VERSION}")):
            raise InvalidArgument(
                f"{url} holds a store or a folder of backups, and not a bucket's objects: {advice}"
            )

    def copies(self) -> list[Copy]:
        """Return all copies, the oldest first."""
        matches = map(_COPY.match, self.bucket.objects.sizes(COPIES))
        return sorted(Copy(*map(int, match.groups())) for match in matches if match)

    def listing(self, first: int) -> Listing:
        """List the objects that have the segments from number `first` on."""
        found = Listing({}, {})
        for name, size in self.bucket.objects.sizes(LOG, f"{numbered(max(0, first - 1))}~").items():
            if match := _SEGMENTS.match(name):
                (found.blocks if match[2] else found.singles)[int(match[1])] = size
        return found

    def end(self, known: int = 0) -> End | None:
        """Return the newest segment's End; None if there is no segment.

        If the log is known to have reached the number `known`, the listing begins there.
        """
        listing = self.listing(known)
        if known and not listing.last:
            listing = self.listing(0)
        return self._needed(listing.last, listing)[-1].end if listing.last else None

    def check_log(self, first: int) -> None:
        """Raise Corruption unless all segments exist from number `first` to the newest."""
        listing = self.listing(first)
        hole = self._first_missing(first, listing)
        if hole <= max(first, listing.last):
            raise self._missing(hole)

    def series(
        self, copies: Sequence[Copy] | None = None, *, skips_damage: bool = False
    ) -> tuple[list[Series], End | None]:
        """Return the series that can be restored, the oldest first, and the newest segment.

        A hole ends a series, and the next copy after it begins another.

        If `copies` is given, only those copies count, and only the log after them is listed. With
        `skips_damage`, a series whose last segments are damaged ends before them, with a warning.
        """
        copies = self.copies() if copies is None else copies
        listing, found = self.listing(copies[0].segment if copies else 0), list[Series]()
        for copy in copies:
            if not found or copy.segment > found[-1].end.number:
                if (end := self._end_of_chain(copy.segment, listing, skips_damage)) is None:
                    continue
                found.append(Series([], end))
            if copy.sequence <= found[-1].end.mark.sequence:
                found[-1].copies.append(copy)
        newest = (
            self._intact_end(listing.last, listing, skips_damage) if listing.last else self.end()
        )
        newest = newest or (found[-1].end if found else None)
        return [each for each in found if each.copies], newest

    def sizes_of(self, found: Sequence[Series]) -> list[int]:
        """Return how many bytes the objects of each series take."""
        sizes = [each for name in (LOG, FILES) for each in self.bucket.objects.sizes(name).items()]
        bounds = [(numbered(each.end.series), numbered(each.end.number + 1)) for each in found]
        return [sum(size for name, size in sizes if low <= name < high) for low, high in bounds]

    # -- segments ----------------------------------------------------------------------------------

    def append(self, end: End, body: Body) -> bool:
        """Create a segment from its packed bytes; return False if another writer has its number."""
        if self.bucket.create(segment_name(end.number), body):
            return True
        found = self.single(end.number)
        if found is None:
            raise self.bucket.busy(segment_name(end.number))
        return found.end.token == end.token

    def single(self, number: int) -> Segment | None:
        """Read a segment's own object; return None if that is missing. Blocks are not read."""
        name = segment_name(number)
        body = self.bucket.read(name)
        return None if body is None else self._unpacked(name, body, range(number, number + 1))[0]

    def needed(self, number: int) -> Segment:
        """Return a segment, from its block or its own object. Raises Corruption if it is lost."""
        found = self._block(number)
        return self._single_or_block(number)[0] if found is None else found[(number - 1) % BLOCK]

    def read(self, first: int, last: int | None = None) -> Iterator[Segment]:
        """Yield the segments from number `first` to `last`, or to the newest; check their chain."""
        listing, numbers, number = self.listing(first), [], first
        last = max(first, listing.last) if last is None else last
        while number <= last:
            block_end = -(-number // BLOCK) * BLOCK
            number = block_end if block_end in listing.blocks else number
            numbers.append(number)
            number += 1
        before: End | None = None
        for segments in self.bucket.each(lambda each: self._needed(each, listing), numbers):
            for segment in segments:
                if first <= segment.end.number <= last:
                    if before is not None:
                        check_follows(segment, before)
                    before = segment.end
                    yield segment

    def _first_missing(self, number: int, listing: Listing) -> int:
        """Return the first missing segment number, starting at `number`."""
        last = listing.last
        # A listing may skip objects that are created or joined meanwhile, so reads confirm a hole.
        while number <= last:
            if not (listing.has(number) or self.single(number) or self._block(number)):
                break
            number += 1
        return number

    def _end_of_chain(self, first: int, listing: Listing, skips_damage: bool) -> End | None:
        """Return the end of the unbroken chain that starts at segment `first`, or None."""
        last = self._first_missing(first, listing) - 1
        while last >= first:
            end = self._intact_end(last, listing, skips_damage)
            if end is not None and end.series <= first:
                return end
            last = (last if end is None else end.series) - 1
        return None

    def _intact_end(self, number: int, listing: Listing, skips_damage: bool) -> End | None:
        """Return a segment's End. With `skips_damage`, return None for a damaged segment."""
        try:
            return self._needed(number, listing)[-1].end
        except (Corruption, UnsupportedFormat) as error:
            # A damaged version number raises UnsupportedFormat, so that counts as damage too.
            if not skips_damage:
                raise
            _logger.warning("a damaged segment is passed over: %s", error)
            return None

    def _needed(self, number: int, listing: Listing) -> list[Segment]:
        """Return the block that ends with `number` if it is listed; else only that segment."""
        found = self._block(number) if number in listing.blocks else None
        return self._single_or_block(number) if found is None else found

    def _single_or_block(self, number: int) -> list[Segment]:
        if (single := self.single(number)) is not None:
            return [single]
        if (block := self._block(number)) is not None:
            return [block[(number - 1) % BLOCK]]
        raise self._missing(number)

    def _block(self, number: int) -> list[Segment] | None:
        name, first = block_name(number), number - (number - 1) % BLOCK
        body = self.bucket.read(name)
        return None if body is None else self._unpacked(name, body, range(first, first + BLOCK))

    def _unpacked(self, name: str, body: bytes, numbers: range) -> list[Segment]:
        path = self.bucket.path_of(name)
        segments = list(unpack(body, path))
        if [segment.end.number for segment in segments] != list(numbers):
            raise Corruption("the object's segments do not match its name", path, 0)
        return segments

    def _missing(self, number: int) -> Corruption:
        return Corruption("the segment is missing", self.bucket.path_of(segment_name(number)))


def check_follows(segment: Segment, before: End) -> None:
    """Raise Corruption unless a segment continues the one before it, or begins a series."""
    end = segment.end
    follows = (end.series, segment.start) == (before.series, before.mark)
    if end.store_id != before.store_id or not (follows or end.series == end.number):
        raise Corruption(f"segment {end.number} does not follow the one before it", segment.path)
