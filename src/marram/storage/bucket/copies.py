"""The files of a copy: uploading them from an open store, and downloading them into a directory.

A copy is a checkpoint as it is on disk, and with the lsm engine the tables and blobs that it lists.
None of these bytes ever change, so they need no local copy. A table that the previous copy has
is not uploaded again. Each file is cut into parts, which are objects of their own. So memory stays
bounded, and a crash leaves no unfinished multipart upload, which is billed but not listed.

The copy's list (Contents) names the parts, with their checksums. A copy exists once its list does.

Not here: when a copy is made and listed (uploader.py), and the log that follows it (restore.py).
Threading: runs concurrently with the store's writers.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from typing import Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.coding.checksum import crc32
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.env.paths import is_url
from marram.foundation.knobs import knob
from marram.foundation.options import COMPRESSIONS, ENGINES
from marram.storage.bucket.archive import FILES, Archive, Copy, numbered
from marram.storage.bucket.bucket import Bucket
from marram.storage.bucket.segment import End
from marram.storage.engines.choice import LSM
from marram.storage.store.store import Store
from marram.storage.tools.backup import TableFile, check_room, make_folder, table_files

PART_BYTES: Final = knob("bucket.copies.part_bytes", 4 << 20)
CLOCK_STEP_MS: Final = 1000
"""A step of the wall clock above this size requires a new copy. Smaller ones may be frequent."""


class Stored(NamedTuple):
    """A file of a copy.

    `name` is the file's path in a store's directory. `stamp` tells two tables of that name apart,
    and is 0 for a file without a stamp, such as the checkpoint. The file's parts are the objects
    `prefix`.0, `prefix`.1, and so on, and `checksums` has the CRC-32 of each part.
    """

    name: str
    stamp: int
    size_bytes: int
    prefix: str
    checksums: list[int]

    def parts(self) -> list[tuple[str, int]]:
        """Return the name and the checksum of each part."""
        return [(f"{self.prefix}.{at}", checksum) for at, checksum in enumerate(self.checksums)]


class Contents(NamedTuple):
    """The list of a copy's files. The copy of an empty store has no files.

    `generation` is the number of the copy's checkpoint. The store's clock was `ahead_ms` ahead of
    the wall clock when the copy was made.
    """

    engine: str
    compression: str
    generation: int
    ahead_ms: int
    files: list[Stored]

    @classmethod
    def empty(cls, store: Store) -> Contents:
        """Return the contents of an empty store with the engine and options of `store`."""
        return cls(store.engine.name, store.options.compression, 0, store.clock.ahead_ms, [])

    @property
    def size_bytes(self) -> int:
        """The size of all files."""
        return sum(file.size_bytes for file in self.files)


def write_contents(bucket: Bucket, copy: Copy, contents: Contents) -> None:
    """Create a copy's list. Raises OSError."""
    fields = contents._asdict() | {"files": [file._asdict() for file in contents.files]}
    # Compression also protects the JSON, because zlib adds a checksum.
    bucket.ensure(copy.name, json.dumps(fields).encode(), compress=True)


def read_contents(bucket: Bucket, copy: Copy) -> Contents:
    """Return a copy's list. Raises what Bucket.read() raises."""
    body, path = bucket.read(copy.name), bucket.path_of(copy.name)
    if body is None:
        raise Corruption("the object is missing", path)
    try:
        fields = json.loads(body)
        contents = Contents(**fields | {"files": [Stored(**each) for each in fields["files"]]})
        is_valid = contents.engine in ENGINES and contents.compression in COMPRESSIONS
        if is_valid and all(_is_of(contents, file.name) for file in contents.files):
            return contents
    except (ValueError, TypeError, KeyError, AttributeError):
        pass
    raise Corruption("the list of the copy's files is malformed", path, 0)


def check_copy(archive: Archive, copy: Copy, end: End | None) -> None:
    """Raise Corruption if any object of a copy, or of the log after that copy, is missing.

    `end` is the newest segment, and must have been looked up after the copy was. The check lists
    the segments and parts, but does not read them.
    """
    if end is None and copy.is_initial:
        return
    bucket = archive.bucket
    archive.check_log(copy.segment)
    if end is not None and end.series <= copy.segment and end.mark.sequence < copy.sequence:
        raise Corruption("the log ends before the copy's position", bucket.path_of(copy.name))
    parts = {name for file in read_contents(bucket, copy).files for name, _ in file.parts()}
    if parts and (lost := parts - {f"{FILES}/{name}" for name in bucket.objects.sizes(FILES)}):
        raise Corruption("the object is missing", bucket.path_of(min(lost)))


def _is_of(contents: Contents, name: str) -> bool:
    """Whether `name` is a valid file name for this copy.

    This check keeps a forged list from making a restore write outside its directory.
    """
    folder, _, base = name.rpartition("/")
    if folder == layout.TABLES:
        return layout.table_number(base) is not None or layout.blob_number(base) is not None
    return name == f"checkpoint.{contents.generation:d}"


# -- uploading -------------------------------------------------------------------------------------


def upload_files(
    bucket: Bucket,
    store: Store,
    segment: int,
    known: dict[tuple[str, int], Stored],
    on_part: Callable[[int, int], None],
) -> tuple[Copy, Contents]:
    """Make a checkpoint and upload its files; return the copy, which is not listed yet.

    `segment` is the number of a segment that ends at or before the store's position.

    `known` has the tables that were uploaded earlier, by name and stamp, and this call adds the new
    ones. A known table is uploaded again only if the bucket has lost a part of it.

    on_part(done, total) is called with byte counts after each part. It may raise to stop the copy.

    Raises Corruption if a table is damaged; OSError, and what Store.checkpoint() raises.
    """
    env = store.env
    listed = {f"{FILES}/{name}" for name in bucket.objects.sizes(FILES)} if known else set()
    # A checkpoint would turn an opened backup into an ordinary store, which later claims to have
    # all writes up to the present time (rule backups-vouch). It needs none, because it has no log.
    if not store.checkpointer.is_resting():
        store.checkpoint()
    prefix = f"{FILES}/{numbered(segment)}-{env.random_bytes(4).hex()}"
    with _pinned(store) as (generation, sequence, checkpoint, size_bytes, tables):
        copy = Copy(segment, sequence, store.clock.wall_ms())
        if store.checkpointer.is_resting() or not store.expiry.is_leading:
            copy = copy._replace(wall_ms=store.covered_ms() - store.clock.ahead_ms)
        # Create the contents now, so that they record the clock's offset at the time of the copy.
        contents = Contents.empty(store)
        done, total = 0, size_bytes + sum(each.size_bytes for each in tables)
        # Check the free space first. A copy that does not fit would use up the space that the log's
        # segments need.
        if not is_url(bucket.url):
            new = [t for t in tables if (f"{layout.TABLES}/{t.name}", t.stamp[1]) not in known]
            check_room(env, bucket.url, size_bytes + sum(each.size_bytes for each in new))

        def upload(file: File, name: str, stamp: int, size: int) -> Stored:
            nonlocal done
            stored = Stored(name, stamp, size, f"{prefix}-{name.rpartition('/')[2]}", [])

            def create(part: tuple[int, bytes]) -> tuple[int, int]:
                bucket.ensure(f"{stored.prefix}.{part[0]}", part[1])
                return len(part[1]), crc32(part[1], 0)

            parts = (file.read(min(PART_BYTES, size - at), at) for at in range(0, size, PART_BYTES))
            for part_bytes, checksum in bucket.each(create, enumerate(parts)):
                stored.checksums.append(checksum)
                done += part_bytes
                on_part(done, total)
            return stored

        files = [upload(checkpoint, f"checkpoint.{generation}", 0, size_bytes)]
        for base, size, (_, stamp), check in tables:
            name = f"{layout.TABLES}/{base}"
            if (name, stamp) in known and all(at in listed for at, _ in known[name, stamp].parts()):
                done += size
            else:
                with closing(env.open(f"{store.directory}/{name}")) as file:
                    # Check the table first, or a damaged copy would cause the intact copies to be
                    # pruned.
                    check(file)
                    known[name, stamp] = upload(file, name, stamp, size)
            files.append(known[name, stamp])
    return copy, contents._replace(generation=generation, files=files)


@contextmanager
def _pinned(store: Store) -> Iterator[tuple[int, int, File, int, list[TableFile]]]:
    """Yield the active generation as (number, position, checkpoint file, file size, tables).

    The store keeps working meanwhile. The open file outlasts the removal of the checkpoint, and a
    manifest only grows; the reference to the version keeps its tables from being removed.
    """
    generations, version = store.generations, None
    with generations.held():
        number, position = generations.number, generations.position
        file = store.env.open(layout.checkpoint_path(store.directory, number))
        size_bytes = file.size()
        if store.engine.name == LSM:
            from marram.storage.engines.lsm.engine import LsmEngine

            assert isinstance(store.engine, LsmEngine)
            with store.engine.editor.editing():
                version, size_bytes = store.engine.map.tree.version, file.size()
    with closing(file):
        tables = [] if version is None else list(table_files(version, store.store_id))
        yield number, position, file, size_bytes, tables


# -- downloading -----------------------------------------------------------------------------------


def read_part(bucket: Bucket, part: tuple[str, int]) -> bytes:
    """Return the bytes of one of Stored.parts(). Raises what Bucket.read() raises."""
    name, checksum = part
    body = bucket.read(name)
    if body is None:
        raise Corruption("the object is missing", bucket.path_of(name))
    if crc32(body, 0) != checksum:
        raise Corruption("the object is damaged", bucket.path_of(name))
    return body


def download_files(
    bucket: Bucket, contents: Contents, env: Env, target: str, on_part: Callable[[int], None]
) -> None:
    """Write a copy's files into a directory, and sync them but not the directories.

    on_part() is called with the size of each part. Raises what Bucket.read() raises.
    """
    if contents.engine == LSM:
        make_folder(env, layout.tables_path(target), target)
    wanted = [part for stored in contents.files for part in stored.parts()]
    bodies = bucket.each(lambda part: read_part(bucket, part), wanted)
    for stored in contents.files:
        path, at = f"{target}/{stored.name}", 0
        with closing(env.open(path, write=True, create=True, exclusive=True)) as file:
            for _, body in zip(stored.checksums, bodies, strict=False):
                file.write(body, at)
                at += len(body)
                on_part(len(body))
            file.sync()
