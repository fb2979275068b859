"""Counting and listing keys without keeping other readers and writers waiting.

The engine usually knows how many keys a keyspace has. If not, count() runs the engine's counting
passes, after which the engine can answer later requests at once. The memory engine counts a range
in its map, unless the range is long. Any other range, or a keyspace that changes too fast for those
passes, is counted by scanning a snapshot. So is a keyspace with many expired fields, or on the lsm
engine with any expired key.

Not here: how the lsm engine keeps its count (engines/lsm/counts.py, recount.py).
Threading: count() and list_keys() from any thread, without the store's lock. The others say
what they need.
"""

from __future__ import annotations

from collections.abc import Iterator
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from marram.errors import InvalidArgument
from marram.foundation.coding.collections import HASH
from marram.foundation.coding.entry import TYPE_STRING, Entry, is_expired
from marram.foundation.coding.live import TYPE_NUMBERS, is_gone
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.storage.engines.contract import Pin, Range, Rows
from marram.storage.engines.memory.engine import MemoryEngine

if TYPE_CHECKING:
    from marram.storage.store.store import Store

# count() runs at most this many of the engine's counting passes, and then scans a snapshot instead.
_PASSES: Final = 6
# count_at_once() examines fewer expired fields of hashes than this, because it holds the lock.
_DUE_FIELDS_MAX: Final = knob("store.counting.due_fields_max", 1000)
# It counts a range of at most this many keys in the map, which takes a few milliseconds.
_RANGE_KEYS_MAX: Final = knob("store.counting.range_keys_max", 1 << 18)


class Counted(NamedTuple):
    """Which keys to count: those of [start, stop) in a keyspace.

    type: only keys of this type (coding/entry.py); None for all.
    with_expired: also count expired keys that are not deleted yet, as Redis's DBSIZE does.
    """

    keyspace: int
    start: bytes = b""
    stop: bytes | None = None
    type: int | None = None
    with_expired: bool = False

    @property
    def where(self) -> Range:
        """The keyspace and the range."""
        return self.keyspace, self.start, self.stop

    @property
    def is_all(self) -> bool:
        """Whether all keys of the keyspace are counted. The engine may already know that number."""
        return not self.start and self.stop is None and self.type is None

    def among(self, rows: Rows, now_ms: int, served: bytes | None) -> int:
        """Return how many of these rows are unexpired, of the wanted type, and in a served slot.

        served: see Store.served.
        """
        if served is not None:
            rows = [row for row in rows if served[slot_of(row[0])]]
        others = [] if are_plain(rows) else [entry for _, entry in rows if type(entry) is Entry]
        strings = len(rows) - len(others) if self.type in (None, TYPE_STRING) else 0
        return strings + sum(
            self.type in (None, entry.type) and not is_gone(entry, now_ms) for entry in others
        )


def are_plain(rows: Rows) -> bool:
    """Whether all values are strings without a deadline. map() avoids a slow Python loop."""
    return {*map(type, map(itemgetter(1), rows))} <= {bytes}


def type_number(name: str | None) -> int | None:
    """Return the type number for a Redis type name, such as "hash". Raises InvalidArgument."""
    # Accept "sorted_set" too, because that is the name of the handles' method.
    name = "zset" if name == "sorted_set" else name
    if name is not None and name not in TYPE_NUMBERS:
        raise InvalidArgument(f"unknown type {name!r} (choose from: {', '.join(TYPE_NUMBERS)})")
    return None if name is None else TYPE_NUMBERS[name]


def key_rows(
    store: Store, pin: Pin, where: Range, type_: int | None, now_ms: int
) -> Iterator[Rows]:
    """Yield the rows of a range, to count or list the keys of a type; None for any type.

    Large values are not read. Hashes are the exception if their type is wanted, because all fields
    of a hash may have expired. Such a hash is yielded as an expired row.

    Expired rows are included, so that the caller can pause or stop during a long run of them.
    """
    for rows in store.engine.scan_keys(pin, where, 0, store.lock):
        if now_ms and type_ in (None, HASH) and not are_plain(rows):
            for at, (key, entry) in enumerate(rows):
                is_unread = type(entry) is Entry and entry.type == HASH and entry.value == b""
                if is_unread and not is_expired(entry, now_ms):
                    stored = pin.get(where[0], key)
                    if stored is not None and is_gone(stored, now_ms):
                        rows[at] = key, Entry(b"", now_ms, HASH)
        yield rows


def count_at_once(store: Store, counted: Counted) -> int | None:
    """Return the number of keys in the newest state, or None if counting them would take long.

    Call it under the store's lock, or on the one thread that writes.
    """
    now_ms = 0 if counted.with_expired else store.read_ms()
    engine, keyspace = store.engine, counted.keyspace
    if store.served is None and not counted.is_all and isinstance(engine, MemoryEngine):
        return _count_in_map(engine, counted, now_ms)
    if not (counted.is_all and store.served is None and engine.counts_at_once(keyspace, now_ms)):
        return None
    space = engine.spaces[keyspace]
    if counted.with_expired:
        return len(space)
    hashes = space.due_fields(now_ms, _DUE_FIELDS_MAX)
    if sum(due.gone or 1 for due in hashes) >= _DUE_FIELDS_MAX:
        return None
    emptied = sum(due.gone > 0 and not due.fields for due in hashes)
    return len(space) - (space.expired_count(now_ms) if space.volatile else 0) - emptied


def _count_in_map(engine: MemoryEngine, counted: Counted, now_ms: int) -> int | None:
    """Count a range without making an object for each key; None if that needs a scan."""
    space = engine.spaces[counted.keyspace]
    # The map does not know whether all fields of a hash have expired.
    if not engine.is_loaded or (counted.type in (None, HASH) and space.due_fields(now_ms, 1)):
        return None
    type_ = -1 if counted.type is None else counted.type
    found: int = space.map.count_between(
        counted.start, counted.stop, now_ms, type_, _RANGE_KEYS_MAX
    )
    return None if found < 0 else found


def count(store: Store, counted: Counted) -> tuple[int, int]:
    """Count keys in a consistent state; return the count and that state's sequence number.

    The count may be shown to a client once that sequence number is committed. Raises Closed,
    Corruption, OSError.
    """

    def pause() -> None:
        store.check_open()
        store.env.pause()

    store.group_commit.check_outermost()
    passes_left = _PASSES
    with store.until_closed():
        while True:
            with store.lock:
                store.check_open()
                found = count_at_once(store, counted)
                if found is not None:
                    return found, store.last
                engine, served = store.engine, store.served
                now_ms = 0 if counted.with_expired else store.read_ms()
                pin: Pin = engine.snapshot(store.last)
                may_run = passes_left and counted.is_all and served is None
                run = engine.counting_pass(pin, counted.keyspace, now_ms) if may_run else None
            try:
                if run is None:
                    found = 0
                    for rows in key_rows(store, pin, counted.where, counted.type, now_ms):
                        found += counted.among(rows, now_ms, served)
                        pause()
                    return found, pin.position
                run(store.lock, pause)
                passes_left -= 1
            finally:
                store.release(pin)


def keys_among(rows: Rows, type_: int | None, now_ms: int, served: bytes | None) -> list[bytes]:
    """Return the unexpired keys of type `type_` among `rows`. None selects all collection types."""
    if type_ != TYPE_STRING:
        rows = [row for row in rows if type(row[1]) is Entry and row[1].type != TYPE_STRING]
    return [
        key
        for key, entry in rows
        if type(entry) is not Entry or (type_ in (None, entry.type) and not is_gone(entry, now_ms))
        if served is None or served[slot_of(key)]
    ]


def list_keys(
    store: Store, where: Range, type_: int | None, limit: int | None
) -> tuple[list[bytes], int]:
    """Return the first `limit` keys of a type in a range, and the snapshot's sequence number.

    type_: see keys_among().
    """
    store.group_commit.check_outermost()
    found: list[bytes] = []
    with store.until_closed():
        with store.lock:
            store.check_open()
            engine, served, now_ms = store.engine, store.served, store.read_ms()
            pin: Pin = engine.snapshot(store.last)
        try:
            for rows in key_rows(store, pin, where, type_, now_ms):
                found += keys_among(rows, type_, now_ms, served)
                if limit is not None and len(found) >= limit:
                    break
                store.check_open()
                store.env.pause()
            return found[:limit], pin.position
        finally:
            store.release(pin)
