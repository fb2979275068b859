"""KeyspaceReader: what a command handler reads. It is the newest state of a keyspace, at one time.

A reader hides keys and hash fields whose deadlines are at or before `now_ms`. And it records two
things for its caller:

    reads_at  the position that the reply must wait for, because the command read an uncommitted
              value (rule read-committed)
    expired   the expired keys, and the hashes with expired fields, that the command found. The
              caller deletes them in the log (expiry.py), so that no clock can bring them back

On an event loop, a command must not do long work on a large collection, or skip over many expired
keys. The reader raises Postponed instead.

Threading: under the store's lock, or on the one thread that also writes (the server's loop).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, TypeVar

from marram.foundation.coding.collections import HASH, Hash, first_due_of, remaining
from marram.foundation.coding.entry import (
    TYPE_STRING,
    Entry,
    Pause,
    Stored,
    WrongType,
    entry_of,
    is_expired,
    is_large,
)
from marram.foundation.coding.live import decoded
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.foundation.native.freeing import BACKLOG
from marram.foundation.thresholds import DEFAULT_THRESHOLDS, Thresholds
from marram.storage.engines.contract import COUNTED_KEYS, SLICE_KEYS, Lock, Range
from marram.storage.engines.engine import Engine
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.space import Space
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.room.key_usage import KeyUsage
from marram.storage.store.room.random_numbers import Random
from marram.storage.store.write.writer import Writer

# Compiled, this alias is a C constant, which needs no lookup by name.
_HASH = HASH
# Limit of the cache of decoded collections, by their encoded size.
_LIVE_BYTES: Final = knob("store.keyspace_reader.live_bytes", 16 << 20)

# This placeholder is Postponed.entry if the reply comes from a range of keys and not from one
# value.
_NO_VALUE: Final = Entry(b"", 0, TYPE_STRING)

PASSED_KEYS: Final = knob("store.keyspace_reader.passed_keys", 4096)
"""A command is postponed after skipping this many expired keys, which takes a few milliseconds."""

T = TypeVar("T")

Lookup = Callable[[bytes], Stored | None]
"""Returns the value of a key that KeyspaceReader.reply_from_keys() has listed."""


class Postponed(Exception):
    """A command needs long work, which a background thread is to do.

    It is raised only on an event loop that does not hold the store's lock. The command has changed
    nothing, and is to run again after work(pause) (server/node/large_values.py).

    job: the name of the work.
    entry: the value from which `work` builds the command's reply, and which must not be changed in
        place meanwhile. None if `work` only loads a value or a count into memory.
    """

    def __init__(
        self, job: str, keyspace: int, key: bytes, work: Callable[[Pause], Any], entry: Entry | None
    ) -> None:
        super().__init__(job)
        self.job, self.keyspace, self.key, self.work, self.entry = job, keyspace, key, work, entry


class KeyspaceReader:
    """One keyspace, for the duration of a command.

    now_ms: the store's time, which deadlines are measured by.
    ahead_ms: how far that is ahead of the wall clock, which clients use (clock.py).
    served: as Store.served; ranges show only these slots' keys.
    """

    __slots__ = (
        "_engine",
        "_live",
        "_live_bytes",
        "_memory",
        "_positions",
        "_random",
        "_writer",
        "ahead_ms",
        "expired",
        "keyspace",
        "now_ms",
        "reads_at",
        "served",
        "thresholds",
    )

    def __init__(self, engine: Engine, writer: Writer, keyspace: int, random: Random) -> None:
        self._engine = engine
        self._writer = writer
        self._positions: LogPositions = writer.positions
        # HOT: `_memory` is a typed alias of the engine, if that is the memory engine. Compiled,
        # calls through this attribute are C calls.
        self._memory: MemoryEngine | None = engine if type(engine) is MemoryEngine else None
        self.keyspace: int = keyspace
        self.now_ms: int = 0
        self.ahead_ms: int = 0
        self.reads_at: int = 0
        self.served: bytes | None = None
        self.thresholds: Thresholds = DEFAULT_THRESHOLDS
        self.expired: list[tuple[int, bytes]] = []
        # This caches collections decoded from lsm tables, as (encoded, decoded) by (keyspace, key).
        self._live: dict[tuple[int, bytes], tuple[bytes, Any]] = {}
        self._live_bytes = 0
        self._random = random

    def begin(self, now_ms: int) -> None:
        """Reset the reader for a new command, which runs at the time `now_ms`."""
        self.now_ms = now_ms
        self.reads_at = 0
        if self.expired:
            self.expired = []

    # -- single keys -----------------------------------------------------------------------------

    def expect(self, requests: list[list[bytes]], at: int) -> int:
        """Prefetch the keys of requests that are about to run; see Packed.expect()."""
        memory = self._memory
        if memory is None:
            return len(requests)
        space: Space = memory.spaces[self.keyspace]
        return space.map.expect(requests, at)

    def string(self, key: bytes) -> bytes | None:
        """Return the string at `key`, or None. Raises WrongType."""
        memory = self._memory
        stored: Any
        if memory is None:
            stored = self._lookup(key)
        else:
            # HOT: text() handles the common case, an existing string. It returns `...` if a full
            # lookup is needed.
            space: Space = memory.spaces[self.keyspace]
            stored = space.map.text(key, self.now_ms)
            if stored is ...:
                stored = space.map.get(key)
        if self._has_uncommitted():
            self._note(key)
        usage = self._writer.usage
        if usage is not None and stored is not None:
            usage.touch(key)
        if stored is None or type(stored) is bytes:
            return stored
        if self._is_gone(key, stored):
            self.expired.append((self.keyspace, key))
            return None
        if stored.type != TYPE_STRING:
            raise WrongType
        return stored.value  # type: ignore[no-any-return]

    def stored(self, key: bytes) -> Stored | None:
        """Return the value as the map has it: bytes for a string without deadline, or an Entry."""
        usage = self._writer.usage
        stored = self._stored(key)
        if usage is not None and stored is not None:
            usage.touch(key)
        return stored

    def _stored(self, key: bytes) -> Stored | None:
        """stored(), without counting as a use of the key."""
        stored = self._lookup(key)
        if self._has_uncommitted():
            self._note(key)
        # HOT: a value that is plain bytes has no deadline to check.
        if stored is None or type(stored) is bytes:
            return stored
        if self._is_gone(key, stored):
            self.expired.append((self.keyspace, key))
            return None
        return stored

    def _is_gone(self, key: bytes, stored: Any) -> bool:
        """Whether the key has expired, or is a hash whose fields have all expired."""
        if is_expired(stored, self.now_ms):
            return True
        if stored.type != _HASH or not 0 < first_due_of(stored.value, _HASH) <= self.now_ms:
            return False
        return not remaining(self._live_of(key, stored), self.now_ms).count()

    def _live_of(self, key: bytes, stored: Entry) -> Any:
        """Return the key's collection as an object, which must not be changed."""
        live: Any = stored.value
        if type(live) is not bytes:
            return live
        memory = self._memory
        if memory is None or is_large(stored):
            return self._decoded(key, stored)
        space: Space = memory.spaces[self.keyspace]
        live = decoded(stored, stored.type, 0)
        space.keep_decoded(key, stored.value, live)
        return live

    def entry(self, key: bytes) -> Entry | None:
        """Return the value, the deadline (ms since 1970, 0 for none) and the type; or None."""
        stored = self.stored(key)
        return None if stored is None else entry_of(stored)

    def peek(self, key: bytes) -> Entry | None:
        """entry(), without counting as a use: for commands that ask about keys, not values."""
        stored = self._stored(key)
        return None if stored is None else entry_of(stored)

    def collection(self, key: bytes, type_: int) -> Any:
        """Return the collection at `key`, which must not be changed; or None. Raises WrongType."""
        memory = self._memory
        # HOT: the collection nearly always exists and is already decoded.
        if memory is not None:
            space: Space = memory.spaces[self.keyspace]
            live = space.map.live(key, type_, self.now_ms)
            if live is not None:
                if self._has_uncommitted():
                    self._note(key)
                if self._writer.usage is not None:
                    self._writer.usage.touch(key)
                if type_ == _HASH:
                    fields: Hash = live
                    if fields.deadlines is not None:
                        return self._remaining(key, fields)
                return live
        stored = self.stored(key)
        if stored is None:
            return None
        if isinstance(stored, bytes) or stored.type != type_:
            raise WrongType
        live = self._live_of(key, stored)
        return live if type_ != _HASH else self._remaining(key, live)

    def _remaining(self, key: bytes, stored: Hash) -> Hash:
        """Return a hash without its expired fields."""
        shown = remaining(stored, self.now_ms)
        if shown is not stored:
            self.expired.append((self.keyspace, key))
        return shown

    def _decoded(self, key: bytes, stored: Entry) -> Any:
        """Decode a collection. If the engine cannot keep the result, cache it in `_live`."""
        place, space = (self.keyspace, key), self._engine.spaces[self.keyspace]
        value, live = self._live.pop(place, (b"", None))
        self._live_bytes -= len(value)
        if live is None or value != stored.value:
            if is_large(stored) and self._may_postpone():
                work = partial(_decode, space, self._writer.lock, key, stored)
                raise Postponed("decode", self.keyspace, key, work, None)
            value, live = stored.value, decoded(stored, stored.type, 0)
            if space.keep_decoded(key, value, live):
                return live
        self._live[place] = value, live
        self._live_bytes += len(value)
        while self._live_bytes > _LIVE_BYTES and len(self._live) > 1:
            oldest = next(iter(self._live))
            self._live_bytes -= len(self._live.pop(oldest)[0])
        return live

    def reply_from(self, key: bytes, entry: Entry, work: Callable[[Pause | None], T]) -> T:
        """Return the result of `work`, which builds a reply or batch from a key's whole value.

        On an event loop, raises Postponed if the value is large. `work` then runs on another
        thread, so it must not use a reader.
        """
        if is_large(entry) and self._may_postpone():
            raise Postponed("reply", self.keyspace, key, work, entry)
        return work(None)

    def postpone(self, job: str, keyspace: int, work: Callable[[Pause], None]) -> None:
        """Raise Postponed for work on a whole keyspace. Just return if postponing is impossible."""
        if self._may_postpone():
            raise Postponed(job, keyspace, b"", work, None)

    def postpone_scan(self, work: Callable[[Pause], object]) -> None:
        """Like postpone(), for work that makes the command's reply from a snapshot."""
        if self._may_postpone():
            raise Postponed("scan", self.keyspace, b"", work, _NO_VALUE)

    def _may_postpone(self) -> bool:
        return not self._writer.may_block and not self._writer.lock.is_mine()

    def usage(self) -> KeyUsage:
        """Return the keys' LRU or LFU scores. If none are being recorded, start recording now."""
        usage: KeyUsage = self._writer.room.eviction.remember()
        self._writer.usage = usage
        usage.set_time(self.now_ms)
        return usage

    def exists(self, key: bytes) -> bool:
        """Whether the key exists. This does not count as a use of it."""
        memory = self._memory
        if memory is None:
            return self._stored(key) is not None
        # HOT: look up only the deadline, so that the value is not copied.
        space: Space = memory.spaces[self.keyspace]
        deadline_ms = space.map.deadline(key)
        is_over = 0 < deadline_ms <= self.now_ms
        if space.hashes is not None and not is_over:
            fields = space.map.live(key, _HASH, self.now_ms)
            is_over = fields is not None and not remaining(fields, self.now_ms).count()
        if self._has_uncommitted():
            self._note(key)
        if is_over:
            self.expired.append((self.keyspace, key))
            return False
        return deadline_ms >= 0

    def random_below(self, count: int) -> int:
        """Return a uniformly distributed number in [0, count)."""
        return self._random.below(count)

    # -- ranges: they depend on every write so far, but see stuck.py -----------------------------

    def count(self) -> int:
        """Return the number of keys. Expired ones count until they are deleted, as in Redis."""
        self._note_range(self.keyspace, b"", None)
        if self.served is None:
            return len(self._engine.spaces[self.keyspace])
        found = 0
        start: bytes | None = b""
        # This full scan is needed only while slots move between shards.
        while start is not None:
            keys, start = self.keys(start)
            found += len(keys)
        return found

    def count_in_memory(self, start: bytes, stop: bytes) -> int | None:
        """Return the number of keys in [start, stop), ignoring `served`; None with lsm."""
        if self._memory is None:
            return None
        self._note_range(self.keyspace, start, stop)
        found: int = self._memory.spaces[self.keyspace].map.count_between(start, stop, self.now_ms)
        return found

    def is_empty(self) -> bool:
        """Whether count() is 0. This is quick even where count() is not."""
        self._note_range(self.keyspace, b"", None)
        if self.served is not None:
            return not self.count()
        return not self._engine.spaces[self.keyspace].keys(b"", None, 1, False)

    def keys(
        self,
        start: bytes = b"",
        stop: bytes | None = None,
        limit: int = 1000,
        *,
        reverse: bool = False,
    ) -> tuple[list[bytes], bytes | None]:
        """Return the keys of one slice of [start, stop), in order, and where the next one begins.

        It examines `limit` keys, and returns fewer if some have expired. The second value is the
        next `start` (in reverse: the next `stop`), or None at the end.
        """
        self._note_range(self.keyspace, start, stop)
        space = self._engine.spaces[self.keyspace]
        if not space.may_have_expired(self.now_ms):
            found = space.keys(start, stop, limit, reverse)
            onward = _onward(found[-1], reverse) if len(found) == limit else None
            return self._shown(found), onward
        rows = space.key_rows(start, stop, limit, reverse)
        found = [key for key, stored in rows if not is_expired(stored, self.now_ms)]
        return self._shown(found), _onward(rows[-1][0], reverse) if len(rows) == limit else None

    def reply_from_keys(
        self,
        make: Callable[[Iterator[list[bytes]], Lookup], T],
        start: bytes = b"",
        stop: bytes | None = None,
        wanted: int = SLICE_KEYS,
        *,
        reverse: bool = False,
    ) -> T:
        """Return make(slices, lookup): a command's reply from the keys of [start, stop), in order.

        wanted: how many keys `make` probably needs.
        On an event loop, raises Postponed if many keys have expired. `make` then runs again on
        another thread, so it must not use a reader.
        """

        def slices() -> Iterator[list[bytes]]:
            low, high, limit, passed = start, stop, wanted, 0
            while True:
                keys, onward = self.keys(low, high, limit, reverse=reverse)
                yield keys
                if onward is None:
                    return
                passed += limit - len(keys)
                if passed > PASSED_KEYS:
                    where = self.keyspace, start, stop
                    self.postpone_scan(partial(_from_snapshot, self._writer, make, where, reverse))
                low, high = (low, onward) if reverse else (onward, high)
                limit = max(wanted, min(2 * limit, SLICE_KEYS))

        return make(slices(), self.stored)

    def random_key(self, draw: int) -> bytes | None:
        """Return a key chosen by the random number `draw` (>= 0); None if there are no keys."""
        self._note_range(self.keyspace, b"", None)
        space = self._engine.spaces[self.keyspace]
        for attempt in range(100):
            # Use the estimate, because an exact count may take long.
            size = space.estimate_count()
            if size == 0:
                return None
            try:
                key = space.key_at((draw + attempt) % size)
            except IndexError:
                # The estimate was too high, because it included deleted keys.
                break
            if self._shown([key]) and not is_expired(space.get(key) or b"", self.now_ms):
                return key
        # Random picks found no live key, perhaps because many have expired. Scan for one instead.
        return self.reply_from_keys(partial(_one_of_first, draw))

    def at(self, keyspace: int) -> KeyspaceReader:
        """Return a reader of another keyspace, with the same `now_ms`.

        Its reads are recorded in this reader's `reads_at` and `expired`.
        """
        return self if keyspace == self.keyspace else _Sibling(self, keyspace)

    # -- private ---------------------------------------------------------------------------------

    def _shown(self, keys: list[bytes]) -> list[bytes]:
        """Return those of the keys whose slots are served here."""
        served = self.served
        return keys if served is None else [key for key in keys if served[slot_of(key)]]

    def _lookup(self, key: bytes) -> Stored | None:
        if self._memory is None:
            stored = self._engine.spaces[self.keyspace].get_at_hand(key)
            return self._read(key) if stored is ... else stored
        space: Space = self._memory.spaces[self.keyspace]
        # HOT: this is Space.get(), inlined to save a call.
        return space.map.get(key)  # type: ignore[no-any-return]

    def _read(self, key: bytes) -> Stored | None:
        """Read a large collection from disk."""
        space = self._engine.spaces[self.keyspace]
        if self._may_postpone():
            raise Postponed("read", self.keyspace, key, partial(_load, space, key), None)
        return space.get(key)

    def _has_uncommitted(self) -> bool:
        return self._positions.committed != self._positions.last

    def _note(self, key: bytes) -> None:
        position = self._positions.committed_at(key)
        if position > self.reads_at:  # noqa: PLR1730 - max() is a call
            self.reads_at = position

    def _note_range(self, keyspace: int, start: bytes, stop: bytes | None) -> None:
        if self._has_uncommitted():
            # See rule reads-pass-stuck-writes.
            stuck = self._positions.stuck_writes()
            if stuck is None or stuck.touch(keyspace, start, stop):
                self.reads_at = self._positions.last


def _one_of_first(draw: int, slices: Iterator[list[bytes]], _: Lookup) -> bytes | None:
    return next((keys[draw % len(keys)] for keys in slices if keys), None)


def _from_snapshot(
    writer: Writer,
    make: Callable[[Iterator[list[bytes]], Lookup], T],
    where: Range,
    reverse: bool,
    pause: Pause,
) -> T:
    """Do the work of KeyspaceReader.reply_from_keys() on a snapshot, in a background thread."""
    with writer.lock:
        writer.group_commit.check_open()
        engine, now_ms = writer.engine, writer.expiry.passed_ms()
        # Take the slots together with the snapshot, because they may have moved since the command.
        served, pin = writer.room.eviction.served, engine.snapshot(writer.positions.last)

    def slices() -> Iterator[list[bytes]]:
        for rows in pin.scan(
            *where, 0, reverse=reverse, chunk=COUNTED_KEYS, lock=writer.lock, keys_only=True
        ):
            keys = [key for key, stored in rows if not is_expired(stored, now_ms)]
            yield [key for key in keys if served is None or served[slot_of(key)]]
            writer.group_commit.check_open()
            pause()

    try:
        return make(slices(), partial(pin.get, where[0]))
    finally:
        with writer.lock:
            for rest in engine.release(pin):
                BACKLOG.free(rest, writer.lock)


def _load(space: Any, key: bytes, pause: Pause) -> None:
    """Read a large collection, which the engine then keeps in memory."""
    space.get(key)


def _decode(space: Any, lock: Lock, key: bytes, stored: Entry, pause: Pause) -> None:
    """Decode a large collection, and give it to the engine."""
    live = decoded(stored, stored.type, 0, pause)
    with lock:
        space.keep_decoded(key, stored.value, live)


def _onward(last: bytes, reverse: bool) -> bytes:
    """Return the `start` of the slice that follows key `last`; in reverse, its `stop`."""
    return last if reverse else last + b"\0"


class _Sibling(KeyspaceReader):
    """A reader of another keyspace that reports its reads to the reader it came from."""

    __slots__ = ("_origin",)

    def __init__(self, origin: KeyspaceReader, keyspace: int) -> None:
        self._origin = origin
        reader = self._origin
        super().__init__(reader._engine, reader._writer, keyspace, reader._random)
        self.now_ms = origin.now_ms
        self.ahead_ms = origin.ahead_ms
        self.served = origin.served
        self.expired = origin.expired

    def _note(self, key: bytes) -> None:
        self._origin._note(key)

    def _note_range(self, keyspace: int, start: bytes, stop: bytes | None) -> None:
        self._origin._note_range(keyspace, start, stop)
