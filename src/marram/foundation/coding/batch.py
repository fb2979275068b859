"""The batch: the unit of atomicity, of the log and of replication, with one encoding for all three.

A batch is a list of changes; docs/formats/batch.md describes its bytes. A change is a plain tuple,
because Python builds and unpacks tuples fastest:

    (kind, keyspace, key, value, number, type)

    PUT           value is the key's new value; number is its deadline, ms since 1970, or 0 for none
    DELETE        value is b"", number is 0; type is 1 if the key expired, which the change feed
                  reports
    EXPIRE        number is the new deadline, or 0 to remove it; a missing key stays missing
    PATCH         value overwrites the string from byte `number` on; gaps read as zeros; the
                  deadline stays; a missing key counts as an empty string
    DELETE_RANGE  deletes the keys in [key, value), or from key to the end if value is None
    SWAP          number is another keyspace; the two exchange all their keys
    EDIT          value is the ops that change a collection's elements (collections.py); a missing
                  key counts as empty; the deadline stays; number is 1 if the ops only remove
                  elements or set deadlines. An EDIT never empties a collection: the key is deleted
                  instead

For speed, the common batches have classes that need no tuples:

    Batch              any changes, as tuples in `changes`
    Put, Delete, Edit  one change of one key, already encoded
    Puts               many PUTs, as a list of keys and a list of values
    FramedPuts         many PUTs that are still in the log's frames
    Transfer           a large collection that gets another key, already encoded

Only Batch and Transfer fill `changes`; changes_of() works for all. Hot code tells the classes apart
by `type(batch) is ...`, here and in storage/, so a new class has to be added to each such test.

* decode(encode(changes)) == changes.
* decode() checks every length before it slices, so hostile input cannot make it allocate out of
  proportion to its size.
* The numbers of kinds and types are never reused.

Not here: the frames that carry batches (log/format.py), and what a change does to a map
(engines/memory/space.py).
Threading: pure functions. A batch does not change once it is built.
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from marram.errors import LaterFormat
from marram.foundation.coding.entry import TYPE_STRING, Stored, entry_of, stored
from marram.foundation.coding.live import check_ops
from marram.foundation.knobs import knob

if False:  # seen by the compiler only; see foundation/interpreted.py
    import cython
else:
    from marram.foundation import interpreted as cython

# The compiled build gets these functions from .pxd files, as C.
if not cython.compiled:
    from marram.foundation.coding.raw import (
        blank,
        first_of,
        free_numbers,
        headed,
        put_bytes,
        put_u32,
        put_u64,
        resized,
        u32s,
        u64s,
        zeros,
    )

Change = tuple[int, int, bytes, bytes | None, int, int]
"""(kind, keyspace, key, value, number, type)"""

_COMPILED = cython.compiled

PUT = 1
DELETE = 2
EXPIRE = 3
PATCH = 4
DELETE_RANGE = 5
SWAP = 6
EDIT = 7

DATABASES = 16
"""Keyspaces that clients select."""
OWN_KEYSPACE = DATABASES
"""The internal keyspace, where servers keep a shard's members and the users."""
KEYSPACES = 17

LOCK_KEYS = b"marram-locks/"
"""The prefix of the keys of all locks; api/locks/keys.py has their layout."""

_SAVED_COUNTERS = b"lock "  # see saved_counter()

_FLAG_NUMBER = 1  # the change carries a number field
_FLAG_UNBOUNDED = 2  # a DELETE_RANGE without a stop key

# kind u8, keyspace u8, value type u8, flags u8, key length u32, value length u32
_CHANGE = struct.Struct("<BBBBII")
_NUMBER = struct.Struct("<Q")
# batch size u32 (bytes after this field), change count u32
_BATCH = struct.Struct("<II")
# Everything before the key, in a batch of one PUT without a deadline: the most common batch.
_SINGLE = struct.Struct("<IIBBBBII")
# A change's header as three words: the four one-byte fields, the key's size, the value's size.
_PARTS = struct.Struct("<III")

_BATCH_SIZE = _BATCH.size
_CHANGE_SIZE = _CHANGE.size
_NUMBER_SIZE = _NUMBER.size
_SINGLE_SIZE = _SINGLE.size

# Compiled code reads these copies of the constants without a lookup by name.
_PUT, _DELETE, _DELETE_RANGE, _SWAP, _EDIT = PUT, DELETE, DELETE_RANGE, SWAP, EDIT
_STRING, _KEYSPACES = TYPE_STRING, KEYSPACES

# Masks for a change's first four bytes: one clears _FLAG_NUMBER, the other the keyspace as well.
_BUT_NUMBER = 0xFEFFFFFF
_BUT_KEYSPACE = 0xFEFF00FF

_HAS_DEADLINE = 2**63  # a flag bit in the items of FramedPuts.places

_TYPES = 16  # every engine can store a type below this
_NUMBER_LIMIT = 2**63
# Batches of this size or more are encoded with struct, which checks that the sizes fit.
_LONGEST = 2**31
# A Put with a value of this size or more is not encoded in advance, which avoids a copy.
_LONG_BYTES = knob("coding.batch.long_bytes", 2**20)
# A long batch whose changes average this size or more is built by bytes.join(), which releases the
# GIL.
_CHANGE_BYTES = knob("coding.batch.change_bytes", 4096)

# Compiled code builds headers in this scratch buffer, because a call of struct would take longer
# than all the rest. In interpreted code struct is faster, so the functions that read or write a
# header have both forms.
_HEAD = bytearray(_SINGLE_SIZE + _NUMBER_SIZE)


# A batch is allocated and freed for every write. Compiled, the classes for single writes have the
# same layout as Batch, so they share its freelist.


@cython.freelist(64)
@cython.no_gc
@cython.cclass
class Batch:
    """Changes that are applied atomically: all of them or none.

    changes: in the order in which they apply.
    reply: the result for the caller that asked for the changes; the store ignores it.
    """

    __slots__ = ("changes", "reply")

    def __init__(self, reply: Any, changes: list[Change]) -> None:
        self.reply: Any = reply
        self.changes: list[Change] = changes


@cython.no_gc
@cython.cclass
class Single(Batch):
    """A batch of one change of one key, without a tuple. Nearly all batches are of this kind.

    data: the encoded batch. It is None for a Put whose value has _LONG_BYTES or more; the encoding
        is then head_of() followed by `value`.
    """

    __slots__ = ("data", "deadline_ms", "key", "keyspace", "value")

    data: bytes | None
    keyspace: int
    key: bytes
    value: bytes
    deadline_ms: int


@cython.no_gc
@cython.cclass
class Put(Single):
    """A batch that stores one plain value; deadline_ms is 0 for none. Create it with put_of()."""

    __slots__ = ()


@cython.no_gc
@cython.cclass
class Delete(Single):
    """A batch that deletes one key. Create it with delete_of()."""

    __slots__ = ()


@cython.no_gc
@cython.cclass
class Edit(Single):
    """A batch that changes one collection by the ops in `value`. Create it with edit_of()."""

    __slots__ = ("takes_away", "type")

    type: int
    takes_away: bool


@cython.no_gc
@cython.cclass
class Puts(Batch):
    """A batch of PUTs into one keyspace, as two parallel lists.

    values: in the order of `keys`, and in the form in which a map stores them (entry.py).
    """

    __slots__ = ("keys", "keyspace", "values")

    def __init__(self, keyspace: int) -> None:
        self.reply: None = None
        self.keyspace: int = keyspace
        self.keys: list[bytes] = []
        self.values: list[Any] = []


@cython.no_gc
@cython.cclass
class FramedPuts(Batch):
    """PUTs of plain values into one keyspace, still encoded in the log's frames.

    data: the bytes of the frames.
    places: for each of the `count` PUTs, the offset in `data` of the key's size and the value's
        size, a u32 each. Key and value follow. If the offset's highest bit is set, an 8-byte
        deadline comes before the key.
    """

    __slots__ = ("_header", "_room", "count", "data", "keyspace", "places")

    def __init__(self, data: bytes) -> None:
        self.reply: None = None
        self.data: bytes = data
        self.keyspace: int = 0
        self.count: int = 0
        self._header = 0  # the first four bytes that all the PUTs share, without _FLAG_NUMBER
        self._room = 64
        self.places: Any = zeros(self._room)

    def __dealloc__(self) -> None:
        """Runs only when compiled: the interpreter calls no method of this name."""
        free_numbers(self.places)

    def take(self, start: int, end: int) -> bool:
        """Add the batch in data[start:end] if possible, and return whether it was added.

        The batch must have only PUTs of plain values, into the same keyspace as the earlier PUTs.
        `end` must come from batch_end().
        """
        if start < 0 or end - start < _SINGLE_SIZE or end > len(self.data):
            return False
        where = first_of(self.data)
        count = self.count
        if _COMPILED:
            stop, header = u32s(where, start + 4, 1)[0], u32s(where, start + 8, 1)[0]
        else:
            _, stop, header = _PARTS.unpack_from(where, start)
        header &= _BUT_NUMBER
        if header & _BUT_KEYSPACE != _PUT or (count and header != self._header):
            return False
        stop += count
        at = start + _BATCH_SIZE
        while count < stop and end - at >= _CHANGE_SIZE:
            if _COMPILED:
                kind = u32s(where, at, 1)[0]
                key_size, value_size = u32s(where, at + 4, 1)[0], u32s(where, at + 8, 1)[0]
            else:
                kind, key_size, value_size = _PARTS.unpack_from(where, at)
            if kind & _BUT_NUMBER != header:
                return False
            if count == self._room:
                self._room *= 2
                self.places = resized(self.places, self._room)
            self.places[count] = at + 4
            at += _CHANGE_SIZE + key_size + value_size
            if kind != header:
                self.places[count] |= _HAS_DEADLINE
                at += _NUMBER_SIZE
                if at > end or where[at - key_size - value_size - 1] & 128:
                    # The change is truncated, or its deadline is out of range. decode() reports the
                    # error.
                    return False
            count += 1
        keyspace = header >> 8 & 0xFF
        if count != stop or at != end or keyspace >= _KEYSPACES:
            return False
        self.count, self.keyspace, self._header = count, keyspace, header
        return True

    def columns(self, puts: Puts, start: int, stop: int) -> Puts:
        """Append the PUTs [start, stop) to `puts` as Python objects, and return `puts`."""
        where = self.data  # a C pointer in the compiled build
        for row in range(start, stop):
            at = self.places[row] & ~_HAS_DEADLINE
            if _COMPILED:
                key_size, value_size = u32s(where, at, 1)[0], u32s(where, at + 4, 1)[0]
            else:
                _, key_size, value_size = _PARTS.unpack_from(where, at - 4)
            at += 8
            deadline_ms = 0
            if self.places[row] & _HAS_DEADLINE:
                deadline_ms = u64s(where, at, 1)[0]
                at += _NUMBER_SIZE
            value_at = at + key_size
            value = where[value_at : value_at + value_size]
            puts.keys.append(where[at:value_at])
            puts.values.append(stored(value, deadline_ms, _STRING) if deadline_ms else value)
        return puts


class Transfer(Batch):
    """A batch that moves a large collection to another key. Its first change is the PUT.

    encoding: the batch's bytes.
    live: the collection as an object, or None. An engine stores live.copy() in place of the PUT's
        bytes, so this batch must delete the source key.
    """

    __slots__ = ("encoding", "live")

    def __init__(self, reply: Any, changes: list[Change], live: Any) -> None:
        Batch.__init__(self, reply, changes)
        self.encoding: bytes = encode(changes)
        self.live: Any = live


def put_of(reply: Any, keyspace: int, key: bytes, value: bytes, deadline_ms: int = 0) -> Put:
    """The batch that stores a plain value."""
    made: Put = Put.__new__(Put)
    made.reply = reply
    made.keyspace = keyspace
    made.key = key
    made.value = value
    made.deadline_ms = deadline_ms
    made.data = _encode_one(_PUT, keyspace, _STRING, key, value, deadline_ms)
    return made


def delete_of(reply: Any, keyspace: int, key: bytes) -> Delete:
    """The batch of one delete()."""
    made: Delete = Delete.__new__(Delete)
    made.reply = reply
    made.keyspace = keyspace
    made.key = key
    made.value = b""
    made.deadline_ms = 0
    made.data = _encode_one(_DELETE, keyspace, 0, key, b"", 0)
    return made


def edit_of(
    reply: Any, keyspace: int, key: bytes, type_: int, ops: bytes, takes_away: bool
) -> Edit:
    """The batch of one edit()."""
    made: Edit = Edit.__new__(Edit)
    made.reply = reply
    made.keyspace = keyspace
    made.key = key
    made.type = type_
    made.value = ops
    made.deadline_ms = 0
    made.takes_away = takes_away
    made.data = _encode_one(_EDIT, keyspace, type_, key, ops, int(takes_away))
    return made


def puts_of(reply: Any, keyspace: int, keys: list[bytes], values: list[Any]) -> Puts:
    """The batch that stores values[i] at keys[i], as plain values without deadlines."""
    made = Puts(keyspace)
    made.reply = reply
    made.keys = keys
    made.values = values
    return made


def put(keyspace: int, key: bytes, value: bytes, deadline_ms: int = 0) -> Change:
    """The change that stores a plain value, with an absolute deadline or none (0)."""
    return (PUT, keyspace, key, value, deadline_ms, TYPE_STRING)


def delete(keyspace: int, key: bytes) -> Change:
    """The change that removes a key; removing a missing one is fine."""
    return (DELETE, keyspace, key, b"", 0, 0)


def expire_delete(keyspace: int, key: bytes) -> Change:
    """Like delete(), for a key whose deadline has passed."""
    return (DELETE, keyspace, key, b"", 0, 1)


def expire(keyspace: int, key: bytes, deadline_ms: int) -> Change:
    """The change that sets a key's absolute deadline, or drops it (0)."""
    return (EXPIRE, keyspace, key, b"", deadline_ms, 0)


def patch(keyspace: int, key: bytes, offset: int, data: bytes) -> Change:
    """The change that overwrites part of a plain value, as APPEND and SETBIT do."""
    return (PATCH, keyspace, key, data, offset, 0)


def edit(keyspace: int, key: bytes, type_: int, ops: bytes, takes_away: bool = False) -> Change:
    """The change of a collection's elements."""
    return (EDIT, keyspace, key, ops, int(takes_away), type_)


def delete_range(keyspace: int, start: bytes, stop: bytes | None) -> Change:
    """The change that removes every key in [start, stop); stop None means to the end."""
    return (DELETE_RANGE, keyspace, start, stop, 0, 0)


def swap(first: int, second: int) -> Change:
    """The change that exchanges the contents of two keyspaces."""
    return (SWAP, first, b"", b"", second, 0)


def stored_by(batch: Put) -> Stored:
    """What a map stores for the batch's key (entry.py)."""
    return stored(batch.value, batch.deadline_ms, TYPE_STRING)


def changes_of(batch: Batch) -> list[Change]:
    """The changes of any batch, as tuples."""
    if type(batch) is Put:
        single: Put = batch
        return [put(single.keyspace, single.key, single.value, single.deadline_ms)]
    if type(batch) is Delete:
        return [delete(batch.keyspace, batch.key)]
    if type(batch) is Edit:
        it: Edit = batch
        return [edit(it.keyspace, it.key, it.type, it.value, it.takes_away)]
    if type(batch) is FramedPuts:
        rows: FramedPuts = batch
        batch = rows.columns(Puts(rows.keyspace), 0, rows.count)
    if type(batch) is Puts:
        puts: Puts = batch
        return [
            (PUT, puts.keyspace, key, *entry_of(entry))
            for key, entry in zip(puts.keys, puts.values, strict=True)
        ]
    return batch.changes


def encoded(batch: Batch) -> bytes:
    """Encode any batch, like encode(changes_of(batch)). Most Singles cache the result in `data`."""
    if _COMPILED and type(batch) is Puts:
        found = _encode_puts(batch)
        if found is not None:
            return found
    # HOT: the first test is redundant, but cheaper than the second.
    if type(batch) is not Batch and type(batch) is Transfer:
        return batch.encoding
    return encode(changes_of(batch))


def head_of(batch: Put) -> bytes:
    """The bytes of a Put that come before its value."""
    key, number = batch.key, _NUMBER.pack(batch.deadline_ms) if batch.deadline_ms else b""
    size = _SINGLE_SIZE - 4 + len(number) + len(key) + len(batch.value)
    flags, sizes = _FLAG_NUMBER if number else 0, (len(key), len(batch.value))
    return _SINGLE.pack(size, 1, PUT, batch.keyspace, TYPE_STRING, flags, *sizes) + number + key


def encode(changes: Sequence[Change]) -> bytes:
    """A batch's bytes: size, count, then the changes in order."""
    if _COMPILED:
        size = _encoded_size(changes)
        # join() releases the GIL while it copies long values.
        if size < _LONGEST and (size < _LONG_BYTES or size < _CHANGE_BYTES * len(changes)):
            return _written(changes, size)
    parts = [b""]
    total = 4
    for kind, keyspace, key, value, number, type_ in changes:
        flags = _FLAG_NUMBER if number else 0
        if value is None:
            flags |= _FLAG_UNBOUNDED
        body = value or b""
        key_size, body_size = len(key), len(body)
        total += _CHANGE_SIZE + key_size + body_size
        parts.append(_CHANGE.pack(kind, keyspace, type_, flags, key_size, body_size))
        if number:
            parts.append(_NUMBER.pack(number))
            total += _NUMBER_SIZE
        parts.append(key)
        parts.append(body)
    parts[0] = _BATCH.pack(total, len(changes))
    return b"".join(parts)


def join(batches: list[bytes]) -> bytes:
    """Join encoded batches into one that has all their changes, in order."""
    if len(batches) == 1:
        return batches[0]
    size, count = _BATCH_SIZE, 0
    for batch in batches:
        size += len(batch) - _BATCH_SIZE
        count += u32s(first_of(batch), 4, 1)[0]
    made, at = blank(size), size
    # Copy the batches last to first, so that each one overwrites the header of its successor.
    for batch in reversed(batches):
        at -= len(batch) - _BATCH_SIZE
        put_bytes(made, at - _BATCH_SIZE, batch)
    put_u32(made, 0, size - 4)
    put_u32(made, 4, count)
    return made if _COMPILED else bytes(made)


def _encoded_size(changes: Sequence[Change]) -> int:
    """The encoded size in bytes; _LONGEST if a field is out of range, so that struct reports it."""
    size = _BATCH_SIZE
    for kind, keyspace, key, value, number, type_ in changes:
        if (kind | keyspace | type_) >> 8:
            return _LONGEST
        size += _CHANGE_SIZE + len(key)
        if value is not None:
            size += len(value)
        if number:
            size += _NUMBER_SIZE
    return size


def _written(changes: Sequence[Change], size: int) -> bytes:
    """Encode a batch of `size` bytes. Runs only when compiled; interpreted, struct is faster."""
    made: bytes = blank(size)
    put_u32(made, 0, size - 4)
    put_u32(made, 4, len(changes))
    at = _BATCH_SIZE
    for kind, keyspace, key, value, number, type_ in changes:
        flags, body = 0, b""
        if number:
            flags = _FLAG_NUMBER
        if value is None:
            flags |= _FLAG_UNBOUNDED
        else:
            body = value
        put_u32(made, at, kind | keyspace << 8 | type_ << 16 | flags << 24)
        put_u32(made, at + 4, len(key))
        put_u32(made, at + 8, len(body))
        at += _CHANGE_SIZE
        if number:
            put_u64(made, at, number)
            at += _NUMBER_SIZE
        put_bytes(made, at, key)
        at += len(key)
        put_bytes(made, at, body)
        at += len(body)
    return made


def _encode_one(
    kind: int, keyspace: int, type_: int, key: bytes, value: bytes, number: int
) -> bytes | None:
    """encode() of one change, without the tuple; None for a long PUT, which is slow to copy.

    Hot: for a value of 100 bytes, struct and two concatenations take four times as long.
    """
    flags, head_size = 0, _SINGLE_SIZE
    if number:
        flags, head_size = _FLAG_NUMBER, _SINGLE_SIZE + _NUMBER_SIZE
    key_size, value_size = len(key), len(value)
    size = head_size - 4 + key_size + value_size
    if _COMPILED and keyspace >> 8 == 0 and size < _LONG_BYTES:
        put_u32(_HEAD, 0, size)
        put_u32(_HEAD, 4, 1)
        put_u32(_HEAD, _BATCH_SIZE, kind | keyspace << 8 | type_ << 16 | flags << 24)
        put_u32(_HEAD, _BATCH_SIZE + 4, key_size)
        put_u32(_HEAD, _BATCH_SIZE + 8, value_size)
        # If `number` is 0, it lands beyond head_size and is ignored.
        put_u64(_HEAD, _SINGLE_SIZE, number)
        return headed(_HEAD, head_size, key, value)
    if value_size >= _LONG_BYTES and kind == _PUT:
        return None
    head = _SINGLE.pack(size, 1, kind, keyspace, type_, flags, key_size, value_size)
    if number:
        head += _NUMBER.pack(number)
    return head + key + value


def _encode_puts(puts: Puts) -> bytes | None:
    """Encode Puts; None if a value is an Entry or the batch is too long. Only used compiled."""
    size = _BATCH_SIZE
    for entry in puts.values:
        if type(entry) is not bytes:
            return None
        value = entry
        size += _CHANGE_SIZE + len(value)
    for key in puts.keys:
        size += len(key)
    if size >= _LONGEST:
        return None
    made: bytes = blank(size)
    put_u32(made, 0, size - 4)
    put_u32(made, 4, len(puts.keys))
    at = _BATCH_SIZE
    for index in range(len(puts.keys)):
        key, value = puts.keys[index], puts.values[index]
        put_u32(made, at, _PUT | puts.keyspace << 8)
        put_u32(made, at + 4, len(key))
        put_u32(made, at + 8, len(value))
        at += _CHANGE_SIZE
        put_bytes(made, at, key)
        at += len(key)
        put_bytes(made, at, value)
        at += len(value)
    return made


def batch_end(buffer: bytes, start: int, limit: int) -> int:
    """The end of the batch that starts at `start`. Raises ValueError if it is beyond `limit`."""
    if start < 0 or limit - start < _BATCH_SIZE or limit > len(buffer):
        raise ValueError("batch header cut short")
    if _COMPILED:
        size = u32s(first_of(buffer), start, 1)[0]
    else:
        size, _ = _BATCH.unpack_from(buffer, start)
    end: int = start + 4 + size
    if size < 4 or end > limit:
        raise ValueError(f"a batch of {size} bytes does not fit its container")
    return end


def decode(buffer: bytes, start: int, end: int) -> list[Change]:
    """The changes of the batch in buffer[start:end].

    Raises ValueError if the bytes are not exactly one batch; the caller adds file and offset.
    """
    if start < 0 or end > len(buffer):
        raise ValueError(f"the batch at [{start}, {end}) is not within its buffer")
    if batch_end(buffer, start, end) != end:
        raise ValueError("bytes after the batch")
    if _COMPILED:
        count = u32s(first_of(buffer), start + 4, 1)[0]
    else:
        _, count = _BATCH.unpack_from(buffer, start)
    at = start + _BATCH_SIZE
    if count > (end - at) // _CHANGE_SIZE:
        raise ValueError(f"{count} changes cannot fit in their batch")
    where = buffer  # a C pointer in the compiled build
    changes: list[Change] = []
    for _ in range(count):
        if end - at < _CHANGE_SIZE:
            raise ValueError("change header cut short")
        if _COMPILED:
            kind, keyspace, type_, flags = where[at], where[at + 1], where[at + 2], where[at + 3]
            key_size, value_size = u32s(where, at + 4, 1)[0], u32s(where, at + 8, 1)[0]
        else:
            kind, keyspace, type_, flags, key_size, value_size = _CHANGE.unpack_from(buffer, at)
        at += _CHANGE_SIZE
        number = 0
        if flags & _FLAG_NUMBER:
            if end - at < _NUMBER_SIZE:
                raise ValueError("change number cut short")
            if _COMPILED:
                number = u64s(where, at, 1)[0]
            else:
                (number,) = _NUMBER.unpack_from(buffer, at)
            at += _NUMBER_SIZE
        stop = at + key_size + value_size
        if stop > end:
            raise ValueError("change passes the end of its batch")
        key = where[at : at + key_size]
        value: bytes | None = where[at + key_size : stop]
        if flags & _FLAG_UNBOUNDED:
            value = None
        at = stop
        changes.append((kind, keyspace, key, value, number, type_))
        _check(kind, keyspace, type_, number, flags)
        if kind == EDIT:
            check_ops(type_, value or b"")
    if at != end:
        raise ValueError("bytes after the last change")
    return changes


def saved_counter(keyspace: int, counter: bytes) -> bytes:
    """The row of OWN_KEYSPACE in which clear() saves the counter of a lock."""
    return b"%s%d %s" % (_SAVED_COUNTERS, keyspace, counter)


def adds_data(batch: Batch) -> bool:
    """Whether the batch may make a store larger."""
    if type(batch) is Put or type(batch) is Puts or type(batch) is FramedPuts:
        return True
    if type(batch) is Edit:
        it: Edit = batch
        return not it.takes_away
    if type(batch) is Delete:
        return False
    has_cleared = False
    for change in batch.changes:
        kind, keyspace, key, value, takes_away, _ = change
        if kind == DELETE_RANGE and not key and value is None:
            has_cleared = True
        # clear() puts keys of locks back, or saves them in internal rows. That adds no data,
        # because the same batch has deleted those keys.
        if has_cleared and key.startswith(
            _SAVED_COUNTERS if keyspace == OWN_KEYSPACE else LOCK_KEYS
        ):
            continue
        if kind in (PUT, PATCH) or (kind == EDIT and not takes_away):
            return True
    return False


def clears(batch: Batch) -> bool:
    """Whether the batch deletes a range of keys."""
    return type(batch) is Batch and any(change[0] == DELETE_RANGE for change in batch.changes)


def largest(batches: list[Batch]) -> Batch:
    """The first batch that adds data; failing that the last batch, or an empty one."""
    others = batches[-1] if batches else Batch(None, [])
    return next((batch for batch in batches if adds_data(batch)), others)


def gathered(buffer: bytes, count: int) -> list[Batch]:
    """Decode `count` batches into as few as possible, with a Gatherer.

    Raises ValueError unless they fill the buffer exactly.
    """
    gatherer = Gatherer()
    at, size = 0, len(buffer)
    for _ in range(count):
        end = batch_end(buffer, at, size)
        gatherer.take(buffer, at, end)
        at = end
    if at != size:
        raise ValueError("bytes after the last batch")
    return gatherer.batches


def by_column(batches: list[Batch]) -> list[Batch]:
    """Convert each FramedPuts to Puts, merging adjacent ones of the same keyspace."""
    found: list[Batch] = []
    for batch in batches:
        if type(batch) is not FramedPuts:
            found.append(batch)
            continue
        rows: FramedPuts = batch
        last = found[-1] if found else None
        if type(last) is not Puts or last.keyspace != rows.keyspace:
            last = Puts(rows.keyspace)
            found.append(last)
        puts: Puts = last
        rows.columns(puts, 0, rows.count)
    return found


class Gatherer:
    """Merges many encoded batches into a few large ones, which it collects in `batches`, in order.

    Hot: when a log is replayed or a replica follows its primary, nearly all changes are PUTs. PUTs
    of strings stay in their frames (FramedPuts), because creating objects for them would take
    longer than everything else here.
    """

    __slots__ = ("_rows", "batches", "size_bytes")

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self.size_bytes: int = 0  # the encoded size of all batches taken
        # _rows receives the next PUTs if it can take them. Unless it is empty, it is the last item
        # of `batches`.
        self._rows = FramedPuts(b"")

    def take(self, buffer: bytes, start: int, end: int) -> None:
        """Add the batch in buffer[start:end]; `end` must come from batch_end().

        Raises ValueError if the batch is malformed.
        """
        self.size_bytes += end - start
        rows = self._rows
        if rows.data is not buffer:
            rows = self._rows = FramedPuts(buffer)
        is_new = rows.count == 0
        if rows.take(start, end):
            if is_new:
                self.batches.append(rows)
            return
        if not is_new:
            self._rows = FramedPuts(buffer)
        last = self.batches[-1] if self.batches else None
        for change in decode(buffer, start, end):
            kind, keyspace, key, value, number, type_ = change
            if kind == PUT:
                if type(last) is not Puts or last.keyspace != keyspace:
                    last = Puts(keyspace)
                    self.batches.append(last)
                puts: Puts = last
                puts.keys.append(key)
                puts.values.append(stored(value or b"", number, type_))
                continue
            if type(last) is not Batch:
                last = Batch(None, [])
                self.batches.append(last)
            last.changes.append(change)


def _check(kind: int, keyspace: int, type_: int, number: int, flags: int) -> None:
    """Check a change's header. Raises LaterFormat for a newer release's; ValueError for damage."""
    if not kind:
        raise ValueError("a change's kind must not be 0")
    if kind > _EDIT:
        raise LaterFormat(f"a change of kind {kind}")
    if type_ >= _TYPES:
        raise LaterFormat(f"a value of type {type_}")
    if number >= _NUMBER_LIMIT:
        raise ValueError(f"change number {number} out of range")
    if keyspace >= _KEYSPACES or (kind == _SWAP and number >= _KEYSPACES):
        raise ValueError(f"keyspace {keyspace} out of range")
    if flags & ~(_FLAG_NUMBER | _FLAG_UNBOUNDED):
        raise LaterFormat(f"a change with flags {flags:#x}")
    if flags & _FLAG_UNBOUNDED and kind != _DELETE_RANGE:
        raise ValueError(f"a change of kind {kind} must not be flagged as unbounded")
