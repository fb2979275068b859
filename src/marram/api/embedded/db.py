"""marram.open() and DB: the embedded API, a durable mapping from bytes to bytes.

DB checks the arguments, turns each method into reads and batches of the Store, and waits for their
commit. The Store (store/store.py) keeps the guarantees:

* A method that writes returns once its batch is as durable as the options require.
* A read returns only what a crash can no longer undo. If the key's newest value is not committed
  yet, the read waits for it.
* An iteration shows the state at one position, whatever is written meanwhile.

To add a method on a single key to all handles, write it here and in client/key_methods.py, and run
`python tools/generate.py`.

Not here: get(), put() and delete() (key_methods.py).
Threading: every method from any thread. After fork() the child's handle raises, unless it is
read-only.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Self

from marram.api.embedded import conditional
from marram.api.embedded.handlers import Handlers
from marram.api.embedded.key_methods import (
    KeyMethods,
    briefly,
    committed_entry,
    live_entry,
    newest_entry,
    no_replicas_error,
    signal_safe,
)
from marram.api.embedded.preloading import load_for_buckets, load_for_stores
from marram.api.embedded.snapshot import Snapshot
from marram.api.embedded.transaction import DBBatch, ExclusiveTransaction, Transaction, WriteBatch
from marram.api.handles.collections import Elements
from marram.api.handles.conditional import Outcome
from marram.api.handles.counting import added
from marram.api.handles.element_methods import Run
from marram.api.handles.mapping import WholeStore
from marram.api.recipes import leases
from marram.api.recipes.blocking import Recipes
from marram.errors import BackupFailed, Error, InvalidArgument, NotFound
from marram.foundation.arguments import (
    LOCK_WAIT_S,
    MISSING,
    NOT_GIVEN,
    Duration,
    check_key,
    check_keyspace,
    check_no_ttl,
    check_seconds,
    check_value,
    checked_columns,
    checked_count,
    expiry_ms,
    lock_wait_ms,
    scan_bounds,
    to_bytes,
)
from marram.foundation.coding.batch import Batch, Change, delete, delete_range, expire, put, puts_of
from marram.foundation.coding.entry import Stored, deadline_of, is_string, string_of
from marram.foundation.coding.live import is_gone
from marram.foundation.coding.position import Position
from marram.foundation.env.api import Env
from marram.foundation.env.forks import notice_fork
from marram.foundation.env.layout import MEMBER, ROLE
from marram.foundation.env.paths import expand_home
from marram.foundation.env.uninterrupted import shielded, shielded_if_plain
from marram.foundation.options import Options, options_from
from marram.storage.engines.contract import SLICE_KEYS, Progress
from marram.storage.store import counting
from marram.storage.store.catch_up import catch_up
from marram.storage.store.counting import Counted
from marram.storage.store.store import Store
from marram.storage.tools.backup import backup
from marram.storage.tools.verify import Report, verify_store

if TYPE_CHECKING:
    from marram.api.handles.watch import Watch

_logger = logging.getLogger("marram.store")

# The types of entries that need no unwrapping: a plain value, or None for a missing key.
_STRINGS = frozenset((bytes, type(None)))

BACKUP_ARGUMENTS = frozenset(
    ("backup_to", "backup_every", "backup_keep_days", "backup_key_file", "restore_from")
)


def open_db(
    directory: str | os.PathLike[str],
    *,
    engine: str | None = None,
    durability: str = "sync",
    create: bool = True,
    env: Env | None = None,
    **options: Any,
) -> DB:
    """Open the store in `directory`, creating it if necessary.

    engine: "memory" or "lsm". A new store gets this engine, and an existing one must have it. None
    accepts either, and creates a "memory" store.
    durability: "sync", "interval" or "none".
    create: whether to create a missing store.
    env: a replacement for the operating system; the real one by default.
    max_bytes, eviction: make the store a cache with this memory limit and eviction policy ("lru",
    "lfu", "ttl" or "none"). marram.Options says what the limit counts.
    options: these two and the other fields of marram.Options, by name.

    Raises Locked, NotAStore, Corruption, UnsupportedFormat, InvalidArgument, OSError.
    """
    if env is None:
        from marram.foundation.env.posix import PosixEnv

        env = PosixEnv()
    path = os.path.abspath(expand_home(os.fspath(directory)))
    if isinstance(path, bytes):
        raise InvalidArgument("give the directory as str")
    chosen = {"engine": engine, "durability": durability, "create": create, **options}
    load_for_stores()
    if BACKUP_ARGUMENTS.isdisjoint(options):
        store = env.uninterrupted(partial(Store.open, path, env, options_from(chosen)))
    else:
        load_for_buckets()
        from marram.api.embedded.bucket import open_store

        store = open_store(path, env, **chosen)
    if not store.read_only and store.env.exists(f"{path}/{MEMBER}"):
        store.close()
        raise InvalidArgument(
            f"{path} belongs to a cluster node: writes made here would not reach its shard. "
            "Serve it, and connect; or open it with read_only=True"
        )
    if not store.read_only and store.env.exists(f"{path}/{ROLE}"):
        _logger.warning(
            "%s belongs to a replica or a deposed primary: writes made here are moved to "
            "diverged-*.log when it follows its primary again", path,
        )  # fmt: skip
    catch_up(store)
    return DB(store)


def _reopen(directory: str, options: Options, keyspace: int) -> DB:
    """Return the handle that a pickle of a read-only one stands for."""
    return open_db(directory, **asdict(options)).keyspace(keyspace)


class DB(KeyMethods, Elements, Recipes["Transaction"], WholeStore):
    """A handle on one of the sixteen keyspaces of an open store. It is a mapping."""

    __slots__ = ("__weakref__",)

    # -- single keys; get(), put() and delete() are in KeyMethods ----------------------------------

    def compare_and_set(
        self,
        key: bytes,
        expected: bytes | None,
        new: bytes | None,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        acks: int = 0,
    ) -> bool:
        """Set `key` to `new` if its value is `expected`, atomically; return whether it was.

        expected: None means that the key must be missing.
        new: None deletes the key.
        ttl, keep_ttl: as for put(). Without either, the new value has no time to live.
        """
        if acks:
            raise no_replicas_error()
        key = check_key(key, self._max_key)
        if expected is not None:
            expected = to_bytes(expected, "expected value")
        if new is not None:
            new = check_value(new, self._max_value)
        if keep_ttl:
            check_no_ttl(ttl)
        deadline_ms = self._deadline_ms(ttl)

        def change(entry: Stored | None) -> list[Change] | None:
            if (None if entry is None else string_of(entry)) != expected:
                return None
            if new is None:
                return [] if entry is None else [delete(self._keyspace, key)]
            until_ms = deadline_of(entry) if keep_ttl and entry is not None else deadline_ms
            return [put(self._keyspace, key, new, until_ms)]

        return self._modify(key, change)

    def increment(
        self, key: bytes, by: int = 1, *, ttl: Duration | None = None, create: bool = True
    ) -> int:
        """Add `by` to the integer that `key` stores as text, atomically; return the sum.

        ttl: the time to live of a key that this call creates. An existing key keeps its own.

        A missing key counts as 0, or raises NotFound with create=False.
        Raises InvalidArgument if the value is not an integer, or the sum does not fit in 64 bits.
        """
        sums: list[int] = []
        first_deadline_ms = self._deadline_ms(ttl)

        def change(entry: Stored | None) -> list[Change] | None:
            if entry is None and not create:
                return None
            sums.append(added(None if entry is None else string_of(entry), by))
            deadline_ms = first_deadline_ms if entry is None else deadline_of(entry)
            return [put(self._keyspace, key, b"%d" % sums[0], deadline_ms)]

        key = check_key(key, self._max_key)
        if not self._modify(key, change):
            raise NotFound(repr(key))
        return sums[0]

    @shielded_if_plain
    def ttl(self, key: bytes) -> float | None:
        """Return the seconds until `key` expires, or None if it has no time to live.

        Raises NotFound if the key is missing.
        """
        key = check_key(key, self._max_key)
        store = self._store
        committed = store.positions.committed
        entry = newest_entry(store.writer, self._keyspace, key)
        entry = committed_entry(store, self._wait, self._keyspace, key, entry, committed)
        now_ms = store.now_ms()
        if entry is None or is_gone(entry, now_ms):
            raise NotFound(repr(key))
        deadline_ms = deadline_of(entry)
        return (deadline_ms - now_ms) / 1000 if deadline_ms else None

    def expire(
        self, key: bytes, seconds: Duration = NOT_GIVEN, *, ttl: Duration = NOT_GIVEN
    ) -> bool:
        """Make `key` expire in `ttl` seconds, or now for 0; return whether the key exists.

        seconds: another name of `ttl`.
        """
        key = check_key(key, self._max_key)
        left_ms = expiry_ms(ttl, seconds)
        deadline_ms = self._store.now_ms() + left_ms
        step = expire(self._keyspace, key, deadline_ms) if left_ms else delete(self._keyspace, key)

        def change(entry: Stored | None) -> list[Change] | None:
            return None if entry is None else [step]

        return self._modify(key, change)

    @signal_safe
    def expire_many(self, keys: Sequence[bytes], ttl: Duration) -> list[bool]:
        """Like expire() for each key, in one call; return whether each key exists."""
        wanted = [check_key(key, self._max_key) for key in keys]
        store, keyspace, left_ms = self._store, self._keyspace, expiry_ms(ttl, NOT_GIVEN)
        store.group_commit.check_outermost()
        with store.lock:
            store.writer.wait_for_turn()
            store.check_open()
            deadline_ms = store.now_ms() + left_ms
            found = {key: live_entry(store, keyspace, key) is not None for key in wanted}
            changes = [
                expire(keyspace, key, deadline_ms) if left_ms else delete(keyspace, key)
                for key in found
                if found[key]
            ]
            sequence = store.write(Batch(None, changes)) if changes else store.last
        self._wait(sequence)
        return [found[key] for key in wanted]

    def persist(self, key: bytes) -> bool:
        """Remove the time to live of `key`; return whether it had one."""
        key = check_key(key, self._max_key)

        def change(entry: Stored | None) -> list[Change] | None:
            if entry is None or not deadline_of(entry):
                return None
            return [expire(self._keyspace, key, 0)]

        return self._modify(key, change)

    # -- many --------------------------------------------------------------------------------------

    @shielded_if_plain
    def commit_if(
        self, expected: Mapping[bytes, bytes | None], writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int] | None = None, *, timeout: Duration | None = LOCK_WAIT_S,
        acks: int = 0,
    ) -> Outcome:  # fmt: skip
        """Write one atomic batch if keys have the expected values; the result is true if so.

        expected: the value of each key; None means that it must be missing.
        writes: the new value of each key, without a time to live; None deletes it.
        add: what to add to each of these other keys, as increment() does.
        timeout: how long to wait for an exclusive transaction before raising Locked.

        The result's `values` are the sums, or after a mismatch the present values of `expected`.
        """
        if acks:
            raise no_replicas_error()
        timeout_s = LOCK_WAIT_S if timeout is LOCK_WAIT_S else lock_wait_ms(timeout) / 1000
        return conditional.commit_if(self, expected, writes, add, timeout_s, 0)

    def _commit_with_ttl(
        self, expected: dict[bytes, bytes | None], writes: dict[bytes, bytes | None],
        ttl: Duration | None,
    ) -> Outcome:  # fmt: skip
        """commit_if() for memoize(). Only here a time to live needs no round trip for the time."""
        deadline_ms = self._deadline_ms(ttl)
        return conditional.commit_if(self, expected, writes, None, LOCK_WAIT_S, deadline_ms)

    def put_many(
        self,
        items: Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]],
        ttl: Duration | None = None,
        *,
        acks: int = 0,
    ) -> None:
        """Set many keys in one atomic batch. ttl: the time to live of each, in seconds."""
        if acks:
            raise no_replicas_error()
        deadline_ms = self._deadline_ms(ttl)
        keys, values = checked_columns(items, self._max_key, self._max_value)
        if deadline_ms:
            rows = zip(keys, values, strict=True)
            self.commit([put(self._keyspace, key, value, deadline_ms) for key, value in rows])
        elif keys:
            self._write(puts_of(None, self._keyspace, keys, values))

    @shielded_if_plain
    def get_many(
        self, keys: Iterable[bytes], *, at_least: Position | None = None
    ) -> list[bytes | None]:
        """Return the values of `keys` in order; None for a key that is missing or not a string.

        The values need not be from one point in time; use snapshot() for that.
        """
        if at_least is not None:
            self._check_reached(at_least)
        wanted = [key if type(key) is bytes else to_bytes(key, "key") for key in keys]
        store = self._store
        committed = store.positions.committed
        found = store.engine.spaces[self._keyspace].get_many(wanted)
        usage = store.writer.usage
        if usage is not None:
            for key, entry in zip(wanted, found, strict=True):
                if entry is not None:
                    usage.touch(key)
        if store.positions.last != committed:
            found = [
                committed_entry(store, self._wait, self._keyspace, key, entry, committed)
                for key, entry in zip(wanted, found, strict=True)
            ]
        if _STRINGS.issuperset(map(type, found)):
            return found  # type: ignore[return-value]
        return [
            self._unwrap(key, entry, None) if entry is not None and is_string(entry) else None
            for key, entry in zip(wanted, found, strict=True)
        ]

    def count(
        self, prefix: bytes = b"", start: bytes | None = None, stop: bytes | None = None, *,
        type: str | None = None,
    ) -> int:  # fmt: skip
        """Return the number of keys with start <= key < stop and the prefix; by default, of all.

        type: count only keys of this type: "string", "hash", "list", "set", "zset" or "stream".

        The keys are counted where the data is, at one point in time. Writers are not blocked.
        """
        bounds = scan_bounds(prefix, start, stop)
        counted = Counted(self._keyspace, *bounds, counting.type_number(type))
        found = self._count_at_once(counted)
        return self._count_slowly(counted) if found is None else found

    @shielded
    def keys_of(
        self, type: str | None = None, prefix: bytes = b"", start: bytes | None = None,
        stop: bytes | None = None, limit: int | None = None,
    ) -> list[bytes]:  # fmt: skip
        """Return the keys of a type with start <= key < stop and the prefix, in order.

        type: "string", "hash", "list", "set", "zset" or "stream"; None for all but strings, which
        are the keys that scan() leaves out.
        limit: the most keys to return. Finding them may take a scan of the whole range.
        """
        where = (self._keyspace, *scan_bounds(prefix, start, stop))
        limit = checked_count(limit, "limit")
        keys, sequence = counting.list_keys(self._store, where, counting.type_number(type), limit)
        self._wait(sequence)
        return keys

    def batch(self, *, acks: int = 0) -> WriteBatch:
        """`with db.batch() as b`: collect puts and deletes, and commit them atomically.

        Nothing is written if the block ends with an exception.
        """
        if acks:
            raise no_replicas_error()
        return DBBatch(self)

    def scan(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        *,
        at_least: Position | None = None,
    ) -> Iterator[tuple[bytes, bytes]]:
        """Iterate over the pairs with start <= key < stop and the prefix, in key order.

        The scan is point-in-time consistent. It skips keys whose value is not a string.

        reverse: descending order. limit: the most pairs to return. at_least: as for get().
        """
        # chain() runs in C; a generator would cost 0.1 us a pair.
        chunks = self.scan_chunks(prefix, start, stop, reverse, limit, at_least=at_least)
        return chain.from_iterable(chunks)

    def scan_chunks(
        self,
        prefix: bytes = b"",
        start: bytes | None = None,
        stop: bytes | None = None,
        reverse: bool = False,
        limit: int | None = None,
        chunk: int = SLICE_KEYS,
        *,
        at_least: Position | None = None,
    ) -> Iterator[list[tuple[bytes, bytes]]]:
        """Like scan(), but yield lists of at most `chunk` pairs, which costs fewer calls."""
        left = checked_count(limit, "limit")
        if left is None or left > (checked_count(chunk, "chunk") or 1):
            with self.snapshot(at_least=at_least) as snapshot:
                yield from snapshot.scan_chunks(prefix, start, stop, reverse, limit, chunk)
            return
        snapshot = self.snapshot(at_least=at_least)
        try:
            pairs = snapshot.first(left, prefix, start, stop, reverse)
        finally:
            snapshot.close()
        if pairs:
            yield pairs

    def snapshot(self, *, at_least: Position | None = None) -> Snapshot:
        """`with db.snapshot() as s`: a read-only view of the current state, until it is closed."""
        if at_least is not None:
            self._check_reached(at_least)
        return Snapshot(self._store, self._keyspace, self._wait)

    def watch(
        self,
        prefix: bytes = b"",
        after: str | Position | None = None,
        *,
        snapshot: bool = False,
        timeout: Duration | None = None,
        timeout_s: Duration | None = NOT_GIVEN,
    ) -> Watch:
        """Iterate over the changes of keys with the prefix: in commit order, each exactly once.

        after: resume after this position, which is an event's or db.position. None starts now.
        snapshot: if `after` is None or no longer in the log, start with a copy of all keys. A
        "delete_range" event comes before the copy.
        timeout: end the iteration if no event arrives for so many seconds; None waits for ever.
        timeout_s: its former name.

        Raises LogGone if the changes after `after` are no longer kept; the option replica_log_bytes
        sets how much is. Iterating raises it, too, if the reader falls that far behind.
        """
        from marram.api.embedded.watch import LocalSource
        from marram.api.handles.watch import Watch, checked_timeout, parse_after
        from marram.foundation.coding.event import Scope
        from marram.storage.store.wait_queue import ThreadListener

        timeout_s = checked_timeout(timeout, timeout_s)
        scope = Scope(self._keyspace, to_bytes(prefix, "prefix"))
        source = LocalSource(
            self._store, scope, parse_after(after), ThreadListener(), copies=snapshot
        )
        source.check()
        return Watch(source, timeout_s)

    def transaction(
        self, *, acks: int = 0, exclusive: bool = False, timeout: Duration | None = LOCK_WAIT_S
    ) -> Transaction:
        """`with db.transaction() as t`: read from a snapshot, and commit at the end.

        The commit raises Conflict if something that the transaction read has changed since. Run it
        again then, or use run(), which retries.

        exclusive: keep all other writers out until it ends, so that it does not conflict. They
        wait for 5 seconds, and then raise Locked. Readers go on.
        timeout: how long it waits for another exclusive one before raising Locked; None for ever.
        """
        if acks:
            raise no_replicas_error()
        if exclusive:
            timeout_s = lock_wait_ms(timeout) / 1000
            return ExclusiveTransaction(self).begin(timeout_s)
        return Transaction(self._store, self._keyspace, self.snapshot(), self._wait)

    def keyspace(self, number: int) -> DB:
        """Return a handle on another keyspace, 0 to 15. Closing either handle closes both."""
        return DB(self._store, check_keyspace(number), self._wait)

    # -- mapping -----------------------------------------------------------------------------------

    def __len__(self) -> int:
        return self.count()

    def clear(self) -> None:
        """Delete every key of this keyspace, atomically."""
        self.commit([delete_range(self._keyspace, b"", None)])

    def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `key` and return its value, atomically.

        If the key is missing, return `default`, or raise NotFound if no default is given.
        """
        taken: list[bytes] = []

        def change(entry: Stored | None) -> list[Change] | None:
            if entry is None:
                return None
            taken.append(string_of(entry))
            return [delete(self._keyspace, key)]

        key = check_key(key, self._max_key)
        if self._modify(key, change):
            return taken[0]
        if default is MISSING:
            raise NotFound(repr(key))
        return default

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete the first key in order, and return it with its value.

        Raises NotFound if the keyspace is empty.
        """
        while True:
            first = next(self.scan(limit=1), None)
            if first is None:
                raise NotFound("the keyspace is empty")
            value = self.pop(first[0], None)
            if value is not None:
                return first[0], value

    def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """Set `key` to `default` if it is missing, atomically; return the key's value."""
        while True:
            value = self.get(key)
            if value is not None:
                return value
            if self.compare_and_set(key, None, default):
                return bytes(default)

    # -- the store ---------------------------------------------------------------------------------

    @property
    def position(self) -> Position:
        """The newest committed position: (epoch, sequence)."""
        return self._store.position

    @property
    def number(self) -> int:
        """The number of the keyspace that this handle reads and writes."""
        return self._keyspace

    @property
    def store(self) -> Store:
        """The store behind this handle, for the node and the tools."""
        return self._store

    def commit(self, changes: list[Change]) -> None:
        """Commit changes (coding/batch.py) as one batch, as durable as the options ask."""
        if changes:
            self._write(Batch(None, changes))

    @shielded
    def checkpoint(self, progress: Progress | None = None) -> None:
        """Write the current state to a new generation, and start a new log."""
        self._store.checkpoint(progress)

    @shielded
    def compact(
        self,
        start: bytes | None = None,
        stop: bytes | None = None,
        progress: Progress | None = None,
    ) -> None:
        """Flush, and compact the store: drop deleted and overwritten data (engine "lsm").

        start, stop: compact only the keys in [start, stop); None for no bound. Without either, all
        keyspaces are compacted.

        This blocks the caller, but not other readers and writers. Concurrent writes may be left
        out. The memory engine makes a checkpoint instead. Raises Interrupted if compactions are
        paused.
        """
        if start is None and stop is None:
            self._store.compact(None, progress)
            return
        low = b"" if start is None else to_bytes(start, "start")
        high = None if stop is None else to_bytes(stop, "stop")
        if high is None or low < high:
            self._store.compact((self._keyspace, low, high), progress)

    @shielded
    def sync(self) -> None:
        """Make all writes so far durable, whatever the durability setting. Raises StoreFailed."""
        self._store.sync()

    def backup(
        self, target: str | os.PathLike[str], progress: Progress | None = None, *,
        key_file: str | os.PathLike[str] | None = None,
    ) -> Position:  # fmt: skip
        """Write a consistent copy of the current state into the new directory `target`.

        target: or a URL such as "s3://bucket/app", which gets what it lacks, encrypted with the key
        in `key_file` if that is given.
        Writers are not blocked. Returns the position of the copy.
        """
        if key_file is not None or (isinstance(target, str) and "://" in target):
            load_for_buckets()
            from marram.api.embedded.bucket import upload

            return self._env.uninterrupted(partial(upload, self._store, target, key_file, progress))
        path = os.path.abspath(expand_home(os.fspath(target)))
        return self._env.uninterrupted(partial(backup, self._store, path, progress))

    @shielded
    def verify(self, progress: Progress | None = None) -> Report:
        """Read and check every byte of every file. Damage is reported in the result, not raised."""
        return verify_store(self._store, progress)

    def stats(self) -> dict[str, Any]:
        """Return statistics of the store, as nested dicts; the names include units."""
        self._store.group_commit.check_not_closed()
        return self._store.stats()

    @shielded
    def close(self) -> None:
        """Make all writes durable, and release the directory; idempotent.

        With `backup_to`, it then raises BackupFailed if the bucket may lack writes.
        """
        leases.forget(self, lambda db: db._store)
        self._store.close()

    def __enter__(self) -> Self:
        notice_fork()
        self._store.check_open()
        return self

    def __exit__(self, *exc: object) -> None:
        try:
            self.close()
        except BackupFailed:  # it is logged, and must not hide the exception that ends the block
            if exc[0] is None:
                raise

    def __repr__(self) -> str:
        state = "closed" if self._store.closed is not None else f"at {self.position}"
        return f"<marram.DB {self._store.directory!r} keyspace {self._keyspace} {state}>"

    def __reduce__(self) -> Any:
        store = self._store
        if not store.options.read_only:
            raise Error(
                "a DB owns its directory and cannot be pickled; pass the path and open it, or "
                "open it with shared=True or read_only=True"
            )
        return _reopen, (store.directory, store.options, self._keyspace)

    # -- private -----------------------------------------------------------------------------------

    def _deadline_ms(self, ttl: Duration | None) -> int:
        return 0 if ttl is None else self._store.now_ms() + check_seconds(ttl, "ttl")

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        run = Handlers(self._store, self._keyspace, self._wait).run
        return run, check_key(key, self._max_key)

    @shielded_if_plain
    def _write(self, batch: Batch) -> None:
        self._store.group_commit.check_outermost()
        self._wait(self._store.write(batch))

    @signal_safe
    def _count_at_once(self, counted: Counted) -> int | None:
        store = self._store
        with store.lock:
            store.check_open()
            found, sequence = counting.count_at_once(store, counted), store.last
        if found is not None:
            self._wait(sequence)
        return found

    @shielded
    def _count_slowly(self, counted: Counted) -> int:
        found, sequence = counting.count(self._store, counted)
        self._wait(sequence)
        return found

    @briefly
    def _modify(self, key: bytes, change: Callable[[Stored | None], list[Change] | None]) -> bool:
        """Read, decide and write under the lock; return False if `change` returned None.

        change: gets the key's entry, or None if the key is missing, and returns the changes to
        write.
        """
        store = self._store
        store.group_commit.check_outermost()
        with store.lock:
            store.writer.wait_for_turn()
            store.check_open()
            changes = change(live_entry(store, self._keyspace, key))
            if changes:
                sequence = store.write(Batch(None, changes))
            else:
                sequence = store.committed_at(key)
        self._wait(sequence)
        return changes is not None
