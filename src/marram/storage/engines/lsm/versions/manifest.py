"""The manifest: the lsm engine's checkpoint.N, which says what tables there are.

A manifest begins with a *listing* of all tables, written by a flush. Each compaction appends an
*edit*. The records are framed like those of the log; docs/formats/manifest.md has the bytes.

* The listing is durable before a generation names the manifest, so a missing listing is Corruption.
* When append() returns, the record is durable, and so is a sync point after it that says so. Damage
  to an acknowledged record is therefore Corruption, while a torn tail was never acknowledged.
* load() checks everything: each edit applies, and numbers and counts are in range. A record that
  load() would refuse is refused before it is written.
* load() changes nothing. resume() makes durable what load() has read, and only after that may the
  caller remove tables that the version doesn't name.

Like every log, this has one gap. If the file is cut short, or damage takes the last record together
with its sync point (both can be in one block), an older version is loaded. So the caller has to
check that every table of the loaded version exists: the inputs of an acknowledged edit get removed,
and are then found missing. If they are still there, the older version is just as good, because a
compaction changes no answer.

Not here: the framing (log/), an edit's bytes (edit.py), and the switch to a new generation.

Threading: append() by one thread at a time; load() by any.
"""

from __future__ import annotations

import contextlib
import errno
import logging
import struct
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from marram.errors import Corruption, InvalidArgument, StoreFailed, StoreFull, UnsupportedFormat
from marram.foundation.coding.batch import DATABASES, KEYSPACES, OWN_KEYSPACE
from marram.foundation.env.api import Env
from marram.foundation.env.layout import checkpoint_path, open_required
from marram.storage.engines.contract import TRANSIENT_ERRORS, EngineContext, Origin
from marram.storage.engines.lsm.versions.edit import decode_edit, encode_edit
from marram.storage.engines.lsm.versions.version import Counts, Version, VersionEdit
from marram.storage.engines.sstable.block import SEQUENCE_LIMIT, U64_LIMIT
from marram.storage.log.decoder import FrameDecoder, read_header
from marram.storage.log.format import (
    FILE_HEADER_SIZE,
    FRAME_HEADER_SIZE,
    KIND_EDIT,
    KIND_LISTING,
    KIND_SYNC_POINT,
    MANIFEST,
    FrameHeader,
    LogHeader,
    pack_header,
)
from marram.storage.log.writer import FrameWriter

_logger = logging.getLogger("marram.recovery")

# next table u64, bit mask of the keyspaces whose counts are known u16
_FIXED = struct.Struct("<QH")
_COUNT = struct.Struct("<QQ")
_CHECKSUM_MAX = 2**32 - 1


class Record(NamedTuple):
    """One change of the tables, with the counters as they are after it.

    next_table: every table made later has at least this number. counts: by physical keyspace.
    """

    edit: VersionEdit
    next_table: int
    counts: tuple[Counts, ...]


class Listing(NamedTuple):
    """The first record of a manifest: all tables of a generation, and the state that they hold."""

    origin: Origin
    spaces: tuple[int, ...]
    version: Version
    next_table: int
    counts: tuple[Counts, ...]


class LoadedManifest(NamedTuple):
    """The contents of a manifest, as load() returns them.

    spaces: the physical keyspace of each logical one.
    end: the offset after the last complete frame.
    cut_bytes: the size of a torn tail after it, which resume() cuts off.
    records: how many records there are, the listing included.
    vouched: the last record is known to have been synced. chain: that record's checksum.
    """

    origin: Origin
    spaces: tuple[int, ...]
    version: Version
    next_table: int
    counts: tuple[Counts, ...]
    end: int
    cut_bytes: int
    records: int
    vouched: bool
    chain: int


def load(env: Env, directory: str, number: int, store_id: bytes) -> LoadedManifest:
    """Read and check checkpoint.N, without changing anything. Each edit takes O(tables).

    Raises Corruption (with file and offset), UnsupportedFormat, OSError.
    """
    path = checkpoint_path(directory, number)
    file = open_required(env, path)
    try:
        header = read_header(file, MANIFEST)
        if header is None:
            raise Corruption("the manifest's header is missing", path, 0)
        if header.number != number:
            raise Corruption(
                f"the header says that this file is checkpoint.{header.number}", path, 0
            )
        if header.store_id != store_id:
            raise Corruption("the file belongs to another store", path, 0)
        decoder = FrameDecoder(file, MANIFEST, header)
        try:
            return _Replay(header).run(decoder)
        except UnsupportedFormat as error:
            raise UnsupportedFormat(f"{path}: {error}") from None
        except ValueError as error:
            raise Corruption(str(error), path, decoder.end) from None
    finally:
        file.close()


class Manifest:
    """The manifest of the current generation.

    Its file is open only during an append: those are rare, and a process may have many stores.
    """

    def __init__(
        self,
        env: Env,
        frames: FrameWriter,
        origin: Origin,
        version: Version,
        next_table: int,
        records: int,
    ) -> None:
        """Use create() or resume(). The file has `records` records, which add up to `version`."""
        self._env = env
        self._frames = frames
        self._is_closed = False
        self._origin = origin
        self._version = version
        self._next_table = next_table
        self._records = records
        self._failed = False  # an append began and did not finish, so the file's end is unknown

    @classmethod
    def create(
        cls,
        env: Env,
        directory: str,
        number: int,
        origin: Origin,
        spaces: Sequence[int],
        record: Record,
    ) -> Manifest:
        """Create checkpoint.N with its listing. The file and its name are durable on return.

        Raises InvalidArgument: nothing was done; OSError: the file is left for the caller, or the
        next recovery, to remove.
        """
        _check_origin(origin)
        _check_spaces(spaces)
        version = _applied(Version(), 0, record)
        payload = _encode(record, spaces)
        path = checkpoint_path(directory, number)
        # A failed or crashed switch of generations may have left this file.
        if env.exists(path):
            env.remove(path)
        file = env.open(path, write=True, create=True, exclusive=True)
        try:
            header = _header_of(number, origin)
            file.write(pack_header(header, MANIFEST), 0)
            frames = FrameWriter(file, MANIFEST, header, FILE_HEADER_SIZE, header.chain)
            # The header is not synced yet. One sync below covers both the header and the listing.
            frames.synced = 0
            manifest = cls(env, frames, origin, version, record.next_table, 0)
            manifest._write(KIND_LISTING, payload)
            frames.sync()
            env.sync_dir(directory)
        finally:
            file.close()
        manifest._records = 1
        return manifest

    @classmethod
    def resume(cls, env: Env, directory: str, number: int, loaded: LoadedManifest) -> Manifest:
        """Reopen a manifest that load() has read. First cut off its torn tail, durably.

        Raises OSError. The error does not change what a later load() returns.
        """
        path = checkpoint_path(directory, number)
        if loaded.cut_bytes:
            _logger.warning(
                "cut a torn tail: %s @ %d, %d bytes that were never acknowledged as durable",
                path,
                loaded.end,
                loaded.cut_bytes,
            )
        file = env.open(path, write=True)
        try:
            if file.size() != loaded.end:
                file.truncate(loaded.end)
            # Sync even if nothing was cut. A process that died before its sync can have left a
            # complete record in the page cache, and the tables it replaces are about to be removed.
            file.sync()
            header = _header_of(number, loaded.origin)
            frames = FrameWriter(file, MANIFEST, header, loaded.end, loaded.chain)
            manifest = cls(
                env, frames, loaded.origin, loaded.version, loaded.next_table, loaded.records
            )
            if not loaded.vouched:
                manifest._write_sync_point()
        finally:
            file.close()
        return manifest

    @property
    def size_bytes(self) -> int:
        """The offset at which the next record is written."""
        return self._frames.end

    def append(self, record: Record) -> None:
        """Append a record and a sync point that vouches for it, and sync each of them.

        Raises InvalidArgument if the record doesn't apply, and StoreFull if there is no room or no
        file descriptor for it; in both cases nothing was written. After an OSError, load() may or
        may not find the record. If writing had begun, every later append raises StoreFailed.
        """
        if self._failed:
            raise StoreFailed(f"{self._frames.file.path}: an earlier append failed")
        if self._is_closed:
            raise OSError(errno.EBADF, "the manifest is closed", self._frames.file.path)
        version = _applied(self._version, self._next_table, record)
        payload = _encode(record, None)
        self._open_with_room(2 * FRAME_HEADER_SIZE + len(payload))
        with contextlib.closing(self._frames):
            # _failed stays set unless both the record and its sync point become durable.
            self._failed = True
            self._write(KIND_EDIT, payload)
            self._frames.sync()
            self._records += 1
            # The sync point comes after the sync, because it promises that the record is durable.
            # It is synced too, because the caller removes the edit's inputs as soon as this
            # returns.
            self._write_sync_point()
        self._failed = False
        self._version = version
        self._next_table = record.next_table

    def close(self) -> None:
        """Refuse further appends."""
        self._is_closed = True

    def _write(self, kind: int, payload: bytes) -> None:
        count = 0 if kind == KIND_SYNC_POINT else 1
        origin = self._origin
        self._frames.write_frame(
            payload, kind, count, self._records + 1, origin.epoch, origin.time_ms
        )

    def _open_with_room(self, size_bytes: int) -> None:
        """Open the file and preallocate, so that a full disk fails an append before it writes."""
        frames = self._frames
        try:
            frames.file = self._env.open(frames.file.path, write=True)
            try:
                frames.file.allocate(frames.end, size_bytes)
            except BaseException:
                frames.close()
                raise
        except OSError as error:
            if error.errno not in TRANSIENT_ERRORS:
                raise
            raise StoreFull(f"no room for {size_bytes} bytes in the manifest: {error}") from error

    def _write_sync_point(self) -> None:
        self._write(KIND_SYNC_POINT, b"")
        self._frames.sync()


def write_manifest(env: Env, directory: str, number: int, listing: Listing) -> Manifest:
    """Create a durable checkpoint.N from a listing. Raises OSError."""
    record = Record(listing.version.listing(), listing.next_table, listing.counts)
    return Manifest.create(env, directory, number, listing.origin, listing.spaces, record)


@contextlib.contextmanager
def new_manifest(context: EngineContext, number: int, listing: Listing) -> Iterator[Manifest]:
    """Call write_manifest(), then let the caller switch the file `version` to the new manifest.

    If the switch fails, the manifest is closed. The store removes it if that is safe.
    """
    manifest = write_manifest(context.env, context.directory, number, listing)
    try:
        yield manifest
    except BaseException:
        manifest.close()
        raise


class _Replay:
    """Applies the frames of a manifest one by one."""

    def __init__(self, header: LogHeader) -> None:
        self._header = header
        self._origin = Origin(
            header.store_id, header.epoch, header.base_sequence, header.time_ms, header.chain
        )
        _check_origin(self._origin)
        self._spaces: tuple[int, ...] = ()
        self._version = Version()
        self._next_table = 0
        self._counts: tuple[Counts, ...] = ()
        self._records = 0
        self._vouched = False

    def run(self, decoder: FrameDecoder) -> LoadedManifest:
        """Apply all frames.

        Raises Corruption, UnsupportedFormat; ValueError for an invalid frame at `decoder.end`.
        """
        for frame, payload in decoder.frames():
            self._check_frame(frame, decoder.end)
            if frame.kind == KIND_SYNC_POINT:
                self._vouched = True
            else:
                self._take(frame, payload)
        if not self._records:
            raise ValueError("the listing is damaged or missing")
        return LoadedManifest(
            self._origin,
            self._spaces,
            self._version,
            self._next_table,
            self._counts,
            decoder.end,
            decoder.tail,
            self._records,
            self._vouched,
            decoder.chain,
        )

    def _check_frame(self, frame: FrameHeader, offset: int) -> None:
        """Check that a frame is in sequence, and was written after all earlier ones were synced."""
        if frame.first_sequence != self._records + 1:
            raise ValueError(f"record {frame.first_sequence} follows {self._records}")
        if (frame.kind == KIND_LISTING) != (self._records == 0):
            raise ValueError(f"record {frame.first_sequence} is of kind {frame.kind}")
        if frame.batch_count != (0 if frame.kind == KIND_SYNC_POINT else 1):
            raise ValueError(
                f"a manifest's frame of this kind cannot have {frame.batch_count} records"
            )
        if frame.epoch != self._header.epoch:
            raise ValueError(
                f"a frame has epoch {frame.epoch}, but its manifest has {self._header.epoch}"
            )
        if frame.time_ms != self._origin.time_ms:
            raise ValueError(
                f"a frame has time {frame.time_ms}, but its manifest has {self._origin.time_ms}"
            )
        if frame.synced != (offset if self._records else 0):
            raise ValueError(
                f"a frame's count of synced bytes, {frame.synced}, does not match its offset"
            )

    def _take(self, frame: FrameHeader, payload: bytes) -> None:
        record, spaces = _decode(payload, with_spaces=frame.kind == KIND_LISTING)
        self._version = _applied(self._version, self._next_table, record)
        self._spaces = spaces or self._spaces
        self._next_table = record.next_table
        self._counts = record.counts
        self._records += 1
        # An edit is known to be durable only once a sync point follows it. The listing needs no
        # sync point, because it was synced before the file `version` named this manifest.
        self._vouched = frame.kind == KIND_LISTING


# -- records ---------------------------------------------------------------------------------------


def _encode(record: Record, spaces: Sequence[int] | None) -> bytes:
    """Return a record's payload. Only a listing has `spaces`."""
    listed = record.counts[:DATABASES]
    known = sum(1 << space for space, counts in enumerate(listed) if counts is not None)
    parts = [_FIXED.pack(record.next_table, known)]
    if spaces is not None:
        parts.append(bytes(spaces[:DATABASES]))
    parts += [_COUNT.pack(*counts) for counts in listed if counts is not None]
    parts.append(encode_edit(record.edit))
    return b"".join(parts)


def _decode(payload: bytes, *, with_spaces: bool) -> tuple[Record, tuple[int, ...]]:
    """Return a record and, for a listing, its keyspaces. Raises ValueError, UnsupportedFormat."""
    at = _FIXED.size + (DATABASES if with_spaces else 0)
    if len(payload) < at:
        raise ValueError("a record is cut short")
    next_table, known = _FIXED.unpack_from(payload)
    spaces = tuple(payload[_FIXED.size : at])
    if with_spaces:
        spaces += (OWN_KEYSPACE,)
        _check_spaces(spaces)
    if len(payload) < at + known.bit_count() * _COUNT.size:
        raise ValueError("a record is cut short")
    counts: list[Counts] = []
    for space in range(DATABASES):
        if known & 1 << space:
            keys, expirable = _COUNT.unpack_from(payload, at)
            counts.append((keys, expirable))
            at += _COUNT.size
        else:
            counts.append(None)
    # The manifest does not record the count of OWN_KEYSPACE.
    counts.append(None)
    return Record(decode_edit(payload[at:]), next_table, tuple(counts)), spaces


def _applied(version: Version, next_table: int, record: Record) -> Version:
    """Return the version after a record. Raises InvalidArgument if the record doesn't apply."""
    if not next_table <= record.next_table < U64_LIMIT:
        raise InvalidArgument(
            f"the next table number must be {next_table} to 2**64 - 1, not {record.next_table}"
        )
    for _, table in record.edit.added:
        if table.number >= record.next_table:
            raise InvalidArgument(
                f"table {table.number} must be below the next number, {record.next_table}"
            )
        if table.blobs and table.blobs[-1].number >= record.next_table:
            raise InvalidArgument(
                f"blob {table.blobs[-1].number} must be below the next number, {record.next_table}"
            )
    if len(record.counts) != KEYSPACES:
        raise InvalidArgument(
            f"a record must have the counts of {KEYSPACES} keyspaces, not {len(record.counts)}"
        )
    for space, counts in enumerate(record.counts):
        if counts is not None and not 0 <= counts[1] <= counts[0] < SEQUENCE_LIMIT:
            raise InvalidArgument(f"the counts {counts} of keyspace {space} are impossible")
    return version.apply(record.edit)


def _check_spaces(spaces: Sequence[int]) -> None:
    if sorted(spaces) != list(range(KEYSPACES)):
        raise InvalidArgument(f"keyspaces {tuple(spaces)} must be a permutation of all keyspaces")


def _check_origin(origin: Origin) -> None:
    if len(origin.store_id) != 16:
        raise InvalidArgument(f"a store id must be 16 bytes long, not {len(origin.store_id)}")
    if origin.chain > _CHECKSUM_MAX or not all(0 <= n < SEQUENCE_LIMIT for n in origin[1:]):
        raise InvalidArgument(f"the origin {tuple(origin[1:])} is out of range")


def _header_of(number: int, origin: Origin) -> LogHeader:
    return LogHeader(
        origin.store_id,
        number,
        0,
        origin.sequence,
        origin.epoch,
        origin.epoch,
        origin.time_ms,
        origin.chain,
    )
