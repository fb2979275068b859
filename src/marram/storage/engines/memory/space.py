"""One keyspace of the memory engine, or of a memtable: its newest values, and those of snapshots.

`map` has the newest values, in key order. The base class has the old versions, in `history`
(old_versions.py). A deleted key that a live snapshot may still see is a *ghost*: it stays in `map`
with the value None, so that scans find it, until its old versions are dropped.

A checkpoint is a snapshot that lives long. Two things keep its history small:

* A key that is created during a checkpoint gets no link in `history`, because a link takes more
  memory than the key. Instead `map` marks the key as *hidden* from older positions.
* A checkpoint reads each key once, in order. While it is the only snapshot, `streamed_to` records
  how far it has got: the keys below it, or all keys if it is None, need no old versions any more.
  Taking another snapshot resets it.

Not here: the layout in memory and the index of deadlines (native/packed.py); sequence numbers and
snapshots (engine.py).
Threading: changes under the store's lock. get() and get_at() need no lock (see old_versions.py).
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Callable, Iterator, Sequence
from typing import Any

from marram.foundation.coding.batch import FramedPuts, Puts
from marram.foundation.coding.collections import HASH, first_due_of
from marram.foundation.coding.entry import (
    LARGE_COLLECTION_BYTES,
    TYPE_STRING,
    Entry,
    Stored,
    entry_of,
    flat,
    is_expired,
    patched,
    stored,
)
from marram.foundation.coding.live import DECODED, edit_bytes, edit_in_place, edited
from marram.foundation.native.packed import KEY_BYTES, Packed
from marram.storage.engines.contract import SLICE_KEYS, VOLATILE, DueFields
from marram.storage.engines.memory.hashes import Hashes
from marram.storage.engines.memory.old_versions import Keyspace, stored_at
from marram.storage.engines.sstable.block import DataBlock
from marram.storage.engines.sstable.frozen import LARGE_BYTES

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# Compiled code gets an inline C version of this function instead.
if not cython.compiled:
    from marram.foundation.coding.raw import first_of


class Space(Keyspace):
    """One keyspace; a contract.Space. hashes: None until a hash has a field with a deadline."""

    __slots__ = ("hashes", "map", "streamed_to")

    def __init__(self) -> None:
        super().__init__()
        self.streamed_to: bytes | None = b""
        self.map: Packed = Packed(Entry)
        self.hashes: Hashes | None = None

    def __len__(self) -> int:
        return self.map.count

    @property
    def data_bytes(self) -> int:
        """The size of all keys and values, without overhead."""
        return self.map.data_bytes

    @property
    def volatile(self) -> int:
        """How many keys have a deadline."""
        return self.map.volatile

    @property
    def may_expire(self) -> bool:
        """See contract.Space."""
        return self.map.volatile > 0 or self.hashes is not None

    def estimate_count(self) -> int:
        """Return the number of keys, which is exact here."""
        return self.map.count

    # -- reading ---------------------------------------------------------------------------------

    def get(self, key: bytes) -> Stored | None:
        """The newest value, expired or not."""
        return self.map.get(key)  # type: ignore[no-any-return]

    def get_at_hand(self, key: bytes) -> Stored | None:
        """The same as get(), because all values are in memory."""
        return self.get(key)

    def get_many(self, keys: Sequence[bytes]) -> list[Stored | None]:
        """Return get() of each key, in the order of `keys`."""
        return [self.map.get(key) for key in keys]

    def keys(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> list[bytes]:
        """Up to `limit` keys of [start, stop) in order, expired ones included."""
        return self.map.keys(start, stop, limit, reverse)

    def rows(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, Stored]]:
        """Like keys(), but with their values."""
        return self.map.rows(start, stop, limit, reverse)

    def key_rows(
        self, start: bytes, stop: bytes | None, limit: int, reverse: bool
    ) -> list[tuple[bytes, Stored]]:
        """See contract.Space."""
        return self.rows(start, stop, limit, reverse)

    def key_at(self, index: int) -> bytes:
        """Return a key whose rank in key order is roughly `index`, which is in [0, len)."""
        return self.map.near((index + 0.5) / max(1, self.map.count))

    def sample(
        self, count: int, random_below: Callable[[int], int], among: int
    ) -> list[tuple[bytes, int]]:
        """See contract.Space."""
        if among == VOLATILE:
            size = self.map.volatile
            places = range(size) if size <= count else [random_below(size) for _ in range(count)]
            return [self.map.volatile_at(at) for at in places]
        if self.map.count <= count:
            keys = self.keys(b"", None, count, False)
        else:
            keys = [self.map.random_key(random_below) for _ in range(count)]
        return [(key, self.map.deadline(key)) for key in keys]

    def soonest(self, count: int) -> list[tuple[bytes, int]]:
        """See contract.Space. Walks the map's heap of deadlines, four children a node, in order."""
        found: list[tuple[bytes, int]] = []
        front: list[tuple[int, int, bytes]] = []  # the candidates: (deadline, heap index, key)
        size = self.map.volatile
        below = range(min(1, size))
        while True:
            for at in below:
                key, deadline_ms = self.map.volatile_at(at)
                insort(front, (deadline_ms, at, key))
            if not front or len(found) == count:
                return found
            deadline_ms, at, key = front.pop(0)
            found.append((key, deadline_ms))
            below = range(4 * at + 1, min(4 * at + 5, size))

    def weigh(self, key: bytes) -> tuple[int, int] | None:
        """See contract.Space."""
        found = self.map.weigh(key)
        return None if found is None else (len(key) + found[0] + KEY_BYTES, found[1])

    def rows_at(
        self,
        start: bytes,
        stop: bytes | None,
        limit: int,
        position: int,
        now_ms: int,
        reverse: bool,
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        """Read one slice of a range as of the pinned `position`, without rows expired at now_ms.

        limit: how many keys to examine, > 0. Returns the rows and where to continue, or None.
        """
        if position < self.kept_at or self.map.hides(position):
            return self._older_rows(start, stop, limit, position, now_ms, reverse)
        rows = self.map.rows(start, stop, limit, reverse)
        resume_at: bytes | None = None
        size = len(rows)
        if size == limit:
            resume_at = rows[size - 1][0]
            if not reverse:
                resume_at += b"\0"
        if self.map.volatile:
            rows = [row for row in rows if not is_expired(row[1], now_ms)]
        return rows, resume_at

    def _older_rows(
        self,
        start: bytes,
        stop: bytes | None,
        limit: int,
        position: int,
        now_ms: int,
        reverse: bool,
    ) -> tuple[list[tuple[bytes, Stored]], bytes | None]:
        keys = self.map.keys(start, stop, limit, reverse, True)
        rows = []
        for key in keys:
            entry = self.get_at(key, position)
            if entry is not None and not is_expired(entry, now_ms):
                rows.append((key, entry))
        if len(keys) < limit:
            return rows, None
        return rows, keys[-1] if reverse else keys[-1] + b"\0"

    def stream_columns(
        self, start: bytes, limit: int, position: int, is_only_reader: bool
    ) -> tuple[list[bytes], list[Stored | None], bytes | None]:
        """Like rows_at() from `start` on, but return (keys, values, where to continue).

        Expired values are included. A key that did not exist at `position` has the value None.
        is_only_reader: no other snapshot is live, so these keys' old versions are dropped, and
        their collections may change in place from now on. So live collections are encoded here. If
        that would take long, they stay live and pinned, for the caller to encode without the lock.
        """
        keys, entries, resume_at = self.map.columns(start, limit, position, bool(self.ghosts))
        changed: list[bytes] = []
        if self.history:
            for at in range(len(keys)):
                link = self.history.get(keys[at])
                if link is not None:
                    entries[at] = stored_at(link, entries[at], position)
                    changed.append(keys[at])
        if is_only_reader and _flatten_if_quick(entries):
            self._advance_stream(changed, resume_at)
        return keys, entries, resume_at

    def stream_copies(
        self, start: bytes, limit: int, position: int, is_only_reader: bool
    ) -> tuple[Any, int, dict[int, Stored | None], bytes | None] | None:
        """Like stream_columns(), but return frozen_copies()'s arguments, and where to continue.

        Returns None, and consumes nothing, if the next row is not plain (sstable/frozen.py), or if
        one of the rows was not plain at `position`.
        Hot: copying rows takes a fifth of the time of creating objects for them.
        """
        strings, count, places, keys, resume_at = self.map.copies(
            start, limit, position, self.history
        )
        if resume_at == start:
            return None
        others: dict[int, Stored | None] = {}
        for at in range(len(keys)):
            entry = stored_at(self.history[keys[at]], ..., position)
            if entry is ...:
                if keys[at] not in self.ghosts:
                    continue
                entry = None
            elif entry is not None:
                value, _, type_ = entry_of(entry)
                if type_ != TYPE_STRING or len(value) >= LARGE_BYTES:
                    # Mark the keys again, so that the next copies() also reports them as changed.
                    for key in keys:
                        self.map.keep(key)
                    return None
            others[places[at]] = entry
        if is_only_reader:
            self._advance_stream(keys, resume_at)
        return strings, count, others, resume_at

    def get_at(self, key: bytes, position: int) -> Stored | None:
        """See Keyspace. This needs no lock, because keys stay hidden while the snapshot is open."""
        entry = Keyspace.get_at(self, key, position)
        if entry is None or not self.map.hides(position):
            return entry
        return None if self.map.hidden_since(key) > position else entry

    def changed_since(self, key: bytes, position: int) -> bool:
        """See Keyspace."""
        return self.map.hidden_since(key) > position or Keyspace.changed_since(self, key, position)

    def changed_keys(self, start: bytes, stop: bytes | None, position: int) -> Iterator[bytes]:
        """See Keyspace."""
        yield from Keyspace.changed_keys(self, start, stop, position)
        while self.map.hides(position):
            keys = self.map.keys(start, stop, SLICE_KEYS, False, True)
            for key in keys:
                if self.map.hidden_since(key):
                    yield key
            if len(keys) < SLICE_KEYS:
                break
            start = keys[-1] + b"\0"

    # -- changing --------------------------------------------------------------------------------

    def load(self, block: DataBlock, start: int, stop: int) -> None:
        """Add the rows [start, stop), start < stop, of a table's block; for recovery.

        Raises ValueError if their keys do not ascend, or are not above all keys in the map.
        """
        self.map.append_rows(
            block.keys,
            block.key_ends,
            block.values,
            block.value_ends,
            block.deadlines,
            block.has_deadlines,
            block._types,
            block.has_types,
            start,
            stop,
        )
        if block.has_types:
            for row in range(start, stop):
                type_ = block._types[row]
                first_ms = first_due_of(block.value(row), type_) if type_ == HASH else 0
                if first_ms:
                    self._track_fields(block.key(row), first_ms)

    def put(self, key: bytes, entry: Stored, sequence: int, pinned: int) -> None:
        """Store a value.

        sequence: the number of the batch; pinned: the newest live snapshot's position, or -1.
        """
        if pinned < 0 or not self._is_needed(key) or Keyspace.changed_since(self, key, pinned):
            # No snapshot needs the old value, or it has been saved already.
            self.map.put(key, entry)
        elif not self.map.put_hidden(key, entry, pinned):
            self._save_version(key, sequence, pinned)
            self.map.put(key, entry)
            self.map.keep(key)
        if self.ghosts:
            self.ghosts.discard(key)
        first_ms = 0 if isinstance(entry, bytes) else first_due_of(entry.value, entry.type)
        if first_ms or self.hashes is not None:
            self._track_fields(key, first_ms)

    def put_many(self, keys: list[bytes], values: list[Stored], sequence: int, pinned: int) -> None:
        """put() each key with the value at the same index."""
        at, stop = 0, len(keys)
        if pinned >= 0 and self.streamed_to is not None:
            at = self.map.add_hidden(keys, values, pinned)
        while at < stop:
            if pinned < 0 or (self.streamed_to is None and not self.ghosts):
                at = self.map.put_many(keys, values, at)
            if at < stop:
                self.put(keys[at], values[at], sequence, pinned)
                at += 1

    def put_rows(self, rows: FramedPuts, sequence: int, pinned: int) -> None:
        """put() each row. Sorting the new keys may be deferred (Packed.put_rows)."""
        for at in range(rows.count):
            if pinned < 0 or (self.streamed_to is None and not self.ghosts):
                self.map.put_rows(first_of(rows.data), rows.places, at, rows.count)
                break
            one = rows.columns(Puts(rows.keyspace), at, at + 1)
            self.put(one.keys[0], one.values[0], sequence, pinned)

    def delete(self, key: bytes, sequence: int, pinned: int) -> None:
        """Remove a key, if it is there."""
        if pinned >= 0 and self.map.deadline(key) < 0:
            # The key is missing, or is already deleted and kept only for snapshots (a ghost).
            return
        if pinned >= 0 and self._is_needed(key):
            self._save_version(key, sequence, pinned)
            self.ghosts.add(key)
            self.map.put(key, None)
            self.map.keep(key)
        else:
            self.map.remove(key)
        if self.hashes is not None:
            self.hashes.expect(key, 0)

    def expire(self, key: bytes, deadline_ms: int, sequence: int, pinned: int) -> None:
        """Set or drop (0) a deadline; a missing key stays missing."""
        entry = self.map.get(key)
        if isinstance(entry, bytes):
            self.put(key, stored(entry, deadline_ms, TYPE_STRING), sequence, pinned)
        elif entry is not None:
            self.put(key, stored(entry.value, deadline_ms, entry.type), sequence, pinned)

    def patch(self, key: bytes, offset: int, data: bytes, sequence: int, pinned: int) -> None:
        """Overwrite a string from `offset` on, zero-filling a gap."""
        if not (self.may_overwrite(key, pinned) and self.map.overwrite(key, offset, data)):
            self.put(key, patched(self.map.get(key), offset, data), sequence, pinned)

    def patch_bytes(self, key: bytes, stop: int, pinned: int) -> int:
        """Estimate the bytes that patch() allocates at once, for data that ends at `stop`."""
        size, _ = self.map.weigh(key) or (0, 0)
        if self.may_overwrite(key, pinned) and self.map.overwrites(key, stop):
            return max(0, stop - size)
        return max(stop, size)

    def may_overwrite(self, key: bytes, pinned: int) -> bool:
        """Whether no snapshot can read the key's current value, so that it may change in place."""
        return pinned < 0 or not self._is_needed(key) or self.changed_since(key, pinned)

    def edit_bytes(self, key: bytes, type_: int, ops_bytes: int, pinned: int) -> int:
        """Estimate the bytes that edit() allocates at once, besides those of the ops."""
        live = self.map.live(key, type_, 0)
        if live is not None:
            return edit_bytes(live, ops_bytes, pinned)
        found = self.map.weigh(key)
        return 0 if found is None else DECODED * found[0]

    def edit(self, key: bytes, type_: int, ops: bytes, sequence: int, pinned: int) -> None:
        """Change a collection's elements."""
        # The time 0 also finds a collection that has expired.
        live = self.map.live(key, type_, 0)
        if pinned >= 0 and not self._is_needed(key):
            pinned = -1
        before_ms = 0 if live is None else first_due_of(live, type_)
        grown = None if live is None else edit_in_place(live, ops, pinned)
        if grown is None:
            entry = self.map.get(key)
            self.put(key, edited(entry, type_, ops, sequence), sequence, pinned)
            return
        if grown:
            self.map.grow(key, grown)
        after_ms = first_due_of(live, type_)
        if before_ms != after_ms:
            self._track_fields(key, after_ms)

    def keep_decoded(self, key: bytes, value: bytes, live: Any) -> bool:
        """See contract.Space."""
        entry = self.map.get(key)
        if type(entry) is Entry and entry.type == live.type and entry.value == value:
            self.map.put(key, entry._replace(value=live))
        return True

    def may_have_expired(self, now_ms: int) -> bool:
        """See contract.Space."""
        return bool(self.map.due(now_ms, 1))

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """See contract.Space."""
        return self.map.due(now_ms, limit)

    def expired_count(self, now_ms: int) -> int:
        """See contract.Space."""
        return self.map.due_count(now_ms)

    def due_fields(self, now_ms: int, limit: int) -> list[DueFields]:
        """See contract.Space."""
        return [] if self.hashes is None else self.hashes.due_fields(now_ms, limit)

    def retire(self) -> None:
        """Call it when the engine drops this keyspace; see Packed.retire()."""
        self.map.retire()
        if self.hashes is not None:
            self.hashes.retire()

    # -- private ---------------------------------------------------------------------------------

    def _track_fields(self, key: bytes, first_ms: int) -> None:
        """See Hashes.expect()."""
        if self.hashes is None:
            # Pass the map and not `self`, which would create a reference cycle.
            self.hashes = Hashes(self.map)
        self.hashes.expect(key, first_ms)

    def _is_needed(self, key: bytes) -> bool:
        """Whether a snapshot may still read this key."""
        return self.streamed_to is not None and key >= self.streamed_to

    def _advance_stream(self, changed: list[bytes], resume_at: bytes | None) -> None:
        """Record that the only snapshot has read all keys below `resume_at`.

        changed: the keys just read that have old versions; those are dropped.
        """
        for key in changed:
            del self.history[key]
            if key in self.ghosts:
                self.ghosts.discard(key)
                self.map.remove(key)
        self.streamed_to = resume_at

    def _save_version(self, key: bytes, sequence: int, pinned: int) -> None:
        """Like _remember(), but first give a hidden key the link that records its creation."""
        since = self.map.hidden_since(key)
        if since and key not in self.history:
            self.history[key] = (since, None, None)
        self._remember(key, sequence, pinned)

    def _vanish(self, ghost: bytes) -> None:
        if self.map.deadline(ghost) < 0 and ghost not in self.ghosts:
            self.map.remove(ghost)

    def _check(self) -> None:
        """Check the ghosts, the history and the counters; tests call it after every step."""
        keys = self.map.keys(b"", None, 2**40, False)
        places = self.map.keys(b"", None, 2**40, False, True)
        assert places == sorted({*keys, *self.ghosts}), "the order is not the keys and the ghosts"
        assert len(places) == len(keys) + len(self.ghosts), "a ghost has a value"
        assert self.ghosts <= self.history.keys(), "a ghost has no old version"
        entries = {key: entry_of(self.map.get(key) or b"") for key in keys}
        self._check_history()
        assert self.volatile == sum(entry.deadline_ms > 0 for entry in entries.values())
        assert self.data_bytes == sum(len(key) + len(entry.value) for key, entry in entries.items())


def _flatten_if_quick(entries: list[Any]) -> bool:
    """Replace live collections by their bytes; return False instead if they are too large."""
    places = [
        at for at, it in enumerate(entries) if type(it) is Entry and type(it.value) is not bytes
    ]
    if sum([len(entries[at].value) for at in places]) >= LARGE_COLLECTION_BYTES:
        return False
    for at in places:
        entries[at] = flat(entries[at])
    return True
