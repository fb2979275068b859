"""Verify a store: read every file that it depends on, report what is wrong, and change nothing.

The version file is read first, then the checkpoint or manifest, then the logs, which must continue
the checkpoint and each other. The tables and blobs of an lsm store come last.

Not here: the checks of each file format, which are beside that format.
Threading: verify_store() runs concurrently with writers, and reads the log up to its last complete
frame. verify_directory() needs a closed store.
"""

from __future__ import annotations

from collections.abc import Callable, Set
from dataclasses import dataclass, field
from errno import EMFILE, ENFILE, ENOMEM
from functools import partial
from typing import TYPE_CHECKING

from marram.errors import Closed, Corruption, Error, UnsupportedFormat
from marram.foundation.env import layout
from marram.foundation.env.api import Env, File
from marram.foundation.env.lock import DirectoryLock, SyncedEnd, read_note
from marram.foundation.env.wrappers import FileWrapper
from marram.storage.engines import choice as engines
from marram.storage.engines.contract import Origin, Progress
from marram.storage.engines.memory.checkpoint import origin_of
from marram.storage.engines.sstable.table import Table
from marram.storage.log.decoder import LogDecoder, read_header
from marram.storage.log.format import LogHeader
from marram.storage.store.clock import read_ahead
from marram.storage.store.compression import read_compression
from marram.storage.store.earlier.upgrade import readable
from marram.storage.store.recovery import check_end, check_last, check_origin
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.storage.engines.lsm.versions.meta import TableMeta


@dataclass(slots=True)
class Report:
    """What a verification read, and what it found.

    checked: (file name, bytes) of each file, in the order read.
    problems: one sentence each, with file and offset.
    orphans: unlisted tables and blobs left by a crash. The next open removes them.
    rows: the rows in the checkpoint and the tables.
    batches: the batches in the logs.
    torn_tail_bytes: the bytes after the last complete frame. The next open truncates them.
    """

    checked: list[tuple[str, int]] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    orphans: list[str] = field(default_factory=list)
    rows: int = 0
    batches: int = 0
    torn_tail_bytes: int = 0

    @property
    def ok(self) -> bool:
        """Whether no problem was found."""
        return not self.problems


def verify_store(store: Store, progress: Progress | None = None) -> Report:
    """Check the files of an open store, and set its `damage`.

    Raises Closed or Moved if the store is closed or handed over meanwhile.
    """
    check_not_closed = store.group_commit.check_not_closed
    pin = None
    try:
        with store.until_closed(), store.generations.held(), store.engine.hold_files():
            # The snapshot keeps the tables from being removed while they are read.
            pin = store.snapshot()
            log = store.group_commit.log
            limits = {log.number: log.end}
            known = store.engine.files() | store.arriving_files()
            verifier = _Verifier(store.env, store.directory, progress, limits, None, known)
            verifier.before_read = check_not_closed
            verifier.run()
        verifier.tables()
        # If the store was closed meanwhile, raise instead of reporting its unreadable files as
        # damage.
        check_not_closed()
        damage = (each for each in verifier.report.problems if each not in verifier.not_damage)
        store.damage.text = "" if verifier.report.ok else next(damage, store.damage.text)
    finally:
        if pin is not None:
            store.release(pin)
    return verifier.report


def verify_directory(env: Env, directory: str, progress: Progress | None = None) -> Report:
    """Check the files of a store that is not open. Raises Locked, OSError."""
    lock = DirectoryLock.acquire(env, directory, write=False)
    try:
        return verify_files(lock.env, directory, progress)
    finally:
        lock.release()


def verify_files(
    env: Env,
    directory: str,
    progress: Progress | None = None,
    until: SyncedEnd | None = None,
) -> Report:
    """Check the files of a store that nothing writes to, as when the caller has locked it.

    until: check it as if it had been closed at this place in its logs.
    """
    env, note = readable(env, directory, read_note(env, directory))
    limits = {} if until is None else {until.log_number: until.end}
    verifier = _Verifier(env, directory, progress, limits, until or note, frozenset())
    verifier.run()
    verifier.tables()
    return verifier.report


class _Verifier:
    """One pass over a store's files. before_read: may raise Closed, which ends the pass."""

    def __init__(
        self,
        env: Env,
        directory: str,
        progress: Progress | None,
        limits: dict[int, int],
        note: SyncedEnd | None,
        known: Set[str],
    ) -> None:
        self._env = env
        self._directory = directory
        self._progress = progress
        self._limits = limits
        self._note = note
        self._known = known  # files in use that the manifest does not list
        self.report = Report()
        # These problems are reported, but do not mean that the store is damaged.
        self.not_damage: set[str] = set()
        self.before_read: Callable[[], None] = lambda: None
        self._listed: list[tuple[str, Callable[[File], None]]] = []
        self._origin: Origin | None = None  # the position that the checkpoint claims to have
        self._done = 0
        self._total = 0

    def run(self) -> None:
        """Check version, checkpoint and logs, and that they fit together."""
        report = self.report
        try:
            generation = layout.read_version(self._env, self._directory)
            read_ahead(self._env, self._directory)
            read_compression(self._env, self._directory)
        except FileNotFoundError:
            if self._env.exists(f"{self._directory}/{layout.COPYING}"):
                report.problems.append(f"{self._directory}: a copy that is not finished")
            else:
                report.problems.append(f"{self._directory}/{layout.VERSION}: the file is missing")
            return
        except Corruption as error:
            report.problems.append(str(error))
            return
        names = self._env.list_dir(self._directory)
        found = layout.numbered(names)
        newest = max(self._limits or found["logfile"], default=0)
        logs = [number for number in found["logfile"] if generation <= number <= newest]
        if generation not in logs:
            path = layout.log_path(self._directory, generation)
            report.problems.append(f"{path}: the file is missing")
        headers = [header for number in logs if (header := self._header(number)) is not None]
        if len(headers) > 1 and not headers[-1].previous_end:
            # Ignore a last log that a crash has left during the installation of a full copy.
            del headers[-1]
        if headers:
            try:
                check_last(self._env, self._directory, headers[-1], self._note)
            except Corruption as error:
                report.problems.append(str(error))
            older = [number for number in found["logfile"] if number < generation]
            headers[:0] = self._kept(headers[0], older)
        self._total = sum(self._size(layout.log_path(self._directory, h.number)) for h in headers)
        checkpoint = layout.checkpoint_path(self._directory, generation)
        self._total += self._size(checkpoint)
        if headers:
            self._state(generation, checkpoint, headers[0].store_id)
        for index, header in enumerate(headers):
            path = layout.log_path(self._directory, header.number)
            if header.number < generation and not self._env.exists(path):
                # This log was kept only for replicas, and has been removed because the disk is
                # full.
                continue
            following = headers[index + 1] if index + 1 < len(headers) else None
            is_live = header.number >= generation
            self._check(
                path,
                lambda file, h=header, f=following, live=is_live: self._log(file, h, f, live),  # type: ignore[misc]
            )
        count = len(report.problems)
        for name in names:
            if layout.is_diverged(name):
                self._check(f"{self._directory}/{name}", _read_diverged)
        # A damaged file of diverged writes does not harm the store, which never reads it.
        self.not_damage.update(report.problems[count:])

    def tables(self) -> None:
        """Check the tables and blobs that run() found in the manifest, if any."""
        for path, read in self._listed:
            self._check(path, read)

    def _failed(self, problem: str, error: Exception) -> None:
        self.report.problems.append(problem)
        if isinstance(error, OSError) and error.errno in (EMFILE, ENFILE, ENOMEM):
            self.not_damage.add(problem)

    def _check(self, path: str, check: Callable[[File], None]) -> None:
        try:
            file = self._env.open(path)
        except OSError as error:
            self._failed(f"{path}: {error.strerror or error}", error)
            return
        size = 0
        try:
            size = file.size()
            check(_WatchedFile(file, self.before_read))
        except Closed:
            raise
        except (Corruption, UnsupportedFormat) as error:
            self.report.problems.append(str(error))
        except (OSError, Error) as error:
            self._failed(f"{path}: {error}", error)
        finally:
            file.close()
        self.report.checked.append((path.rpartition("/")[2], size))
        self._done += size
        if self._progress is not None:
            self._progress(self._done, max(self._done, self._total))

    def _table(self, file: File, generation: int, store_id: bytes) -> None:
        table = Table.open(file, generation, store_id)
        table.verify()
        self._origin = origin_of(table, file.path, store_id)
        self.report.rows += table.row_count

    def _state(self, generation: int, checkpoint: str, store_id: bytes) -> None:
        """Check checkpoint.N, which is a manifest (lsm engine) or a table (memory engine)."""
        try:
            is_listing = engines.engine_of(self._env, self._directory, generation) == engines.LSM
        except (OSError, Error) as error:
            self._failed(str(error), error)
            return
        if is_listing:
            self._check(checkpoint, lambda _: self._listing(generation, store_id))
        else:
            self._check(checkpoint, lambda file: self._table(file, generation, store_id))

    def _listing(self, generation: int, store_id: bytes) -> None:
        """Check a manifest. Note its tables and blobs for tables(), and report unlisted files."""
        from marram.storage.engines.lsm import verify as tree

        origin, metas, blobs = tree.listed(self._env, self._directory, generation, store_id)
        self._origin = origin
        for meta in metas:
            self._total += meta.size_bytes
            path = layout.table_path(self._directory, meta.number)
            self._listed.append((path, partial(self._listed_table, meta, store_id)))
        for ref in blobs:
            self._total += ref.size_bytes
            path = layout.blob_path(self._directory, ref.number)
            self._listed.append((path, partial(tree.check_blob, ref=ref, store_id=store_id)))
        known = {path.rpartition("/")[2] for path, _ in self._listed} | self._known
        # The tables' folder may be missing, because some tools don't copy empty folders.
        folder = layout.tables_path(self._directory)
        names = self._env.list_dir(folder) if self._env.exists(folder) else []
        self.report.orphans += [f"{layout.TABLES}/{name}" for name in names if name not in known]

    def _listed_table(self, meta: TableMeta, store_id: bytes, file: File) -> None:
        from marram.storage.engines.lsm.verify import check_listed

        self.report.rows += check_listed(file, meta, store_id)

    def _kept(self, first: LogHeader, numbers: list[int]) -> list[LogHeader]:
        """Return the headers of the logs before `first` that are kept for replicas, ascending.

        Logs before a gap, or before the installation of a full copy, are harmless leftovers of a
        crash, and are skipped.
        """
        found: list[LogHeader] = []
        following = first
        for number in reversed(numbers):
            if not following.previous_end or number != following.number - 1:
                break
            header = self._header(number)
            if header is None:
                break
            found.append(header)
            following = header
        return found[::-1]

    def _log(
        self, file: File, header: LogHeader, following: LogHeader | None, is_live: bool
    ) -> None:
        """Check a log, and that `following` continues it. is_live: recovery would replay it."""
        limit = self._limits.get(header.number) if following is None else following.previous_end
        # An open store knows how long its log is. So a shorter file was cut, and has no torn tail.
        promised = limit if limit and (following is not None or file.size() < limit) else 0
        # `_origin` becomes None once the checkpoint's position has been checked against a log.
        origin = self._origin if is_live else None
        decoder = LogDecoder(
            file,
            header,
            promised,
            limit,
            chain_at=-1 if origin is None else origin.sequence,
        )
        for _ in decoder:
            self.report.batches += 1
        if origin is not None and (following is None or decoder.last_sequence >= origin.sequence):
            self._origin = None
            check_origin(decoder, origin, file.path)
        check_end(self._env, self._directory, SyncedEnd(header.number, decoder.end), self._note)
        if following is None:
            self.report.torn_tail_bytes = decoder.tail
        elif is_live and following.store_id != header.store_id:
            raise Corruption("the next log belongs to another store", file.path, decoder.end)
        elif following.base_sequence != decoder.last_sequence:
            raise Corruption(
                f"the log ends at batch {decoder.last_sequence}, the next one begins after "
                f"{following.base_sequence}",
                file.path,
                decoder.end,
            )
        elif (following.batch_epoch, following.chain) != (decoder.batch_epoch, decoder.chain):
            raise Corruption("the next log has another history", file.path, decoder.end)

    def _header(self, number: int) -> LogHeader | None:
        path = layout.log_path(self._directory, number)
        try:
            file = self._env.open(path)
            try:
                header = read_header(file)
            finally:
                file.close()
        except (OSError, Error) as error:
            self._failed(str(error), error)
            return None
        if header is not None and header.number != number:
            self.report.problems.append(f"{path}: it is logfile.{header.number} by its header")
            return None
        return header

    def _size(self, path: str) -> int:
        try:
            return layout.size_of(self._env, path)
        except OSError:
            # _check() reports the error when it reads the file.
            return 0


class _WatchedFile(FileWrapper):
    """A File that calls a function before each read."""

    def __init__(self, file: File, before_read: Callable[[], None]) -> None:
        super().__init__(file)
        self._before_read = before_read

    def read(self, size: int, offset: int) -> bytes:
        """See File."""
        self._before_read()
        return self._file.read(size, offset)


def _read_diverged(file: File) -> None:
    """Check a file of diverged batches (store/replica/diverged.py). Raises Corruption."""
    header = read_header(file)
    if header is None:
        raise Corruption("the log's header is missing", file.path, 0)
    for _ in LogDecoder(file, header):
        pass
