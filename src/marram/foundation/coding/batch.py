"""The batch: the unit of atomicity, of the log, of replication. One codec for all three.

Owns what a store is given to write, the change tuples, and their bytes (docs/formats/batch.md); not
the frames that carry batches (log/format.py), nor what a change does to a map
(engines/memory/space.py).

B1  encode and decode are inverse: decode(encode(changes)) == changes.
B2  decode checks every length before it slices; hostile bytes cost no more memory than they have.
B3  Kind and type numbers are never reused.

Threading: pure functions; a batch does not change once it was made.

A change is a plain tuple, because tuples are what Python makes and takes apart fastest:

    (kind, keyspace, key, value, number, type)

    PUT           value is what the key holds now; number: deadline, ms since 1970, or 0 for none
    DELETE        value is b"", number 0; type: 1 where the key's deadline had passed, which whoever
                  hears of the change wants to know
    EXPIRE        number: the new deadline, or 0 to drop it; a missing key stays missing
    PATCH         value overwrites the string from byte `number` on; gaps read as zeros; the
                  deadline stays; a missing key is an empty string
    DELETE_RANGE  keys in [key, value), or [key, end) where value is None
    SWAP          `number` is the other keyspace; the two exchange all their keys
    EDIT          value: the steps that change the elements of a collection (collections.py), a
                  missing one being empty; the deadline stays. number: 1 where they only take away.
                  None leaves one empty: then the key is deleted instead
"""

from __future__ import annotations

import struct
from collections.abc import Sequence
from typing import Any

from marram.errors import LaterFormat
from marram.foundation.coding.entry import TYPE_STRING, Stored, entry_of, stored
from marram.foundation.coding.live import check_steps

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import (
        blank,
        first_of,
        headed,
        let_go,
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
"""What servers keep for themselves is there: the members of a group, users."""
KEYSPACES = 17

_FLAG_NUMBER = 1  # the change carries a number field
_FLAG_UNBOUNDED = 2  # a DELETE_RANGE without a stop key

# kind u8, keyspace u8, value type u8, flags u8, key length u32, value length u32
_CHANGE = struct.Struct("<BBBBII")
_NUMBER = struct.Struct("<Q")
# batch size u32 (bytes after this field), change count u32
_BATCH = struct.Struct("<II")
# A batch of one PUT without a deadline, whole up to the key: most batches are this.
_SINGLE = struct.Struct("<IIBBBBII")
# A change's header in three parts: all but the sizes, that of the key, that of the value.
_PARTS = struct.Struct("<III")

_BATCH_SIZE = _BATCH.size
_CHANGE_SIZE = _CHANGE.size
_NUMBER_SIZE = _NUMBER.size
_SINGLE_SIZE = _SINGLE.size

# The same numbers again, which compiled code has without a look-up by name.
_PUT, _DELETE, _DELETE_RANGE, _SWAP, _EDIT = PUT, DELETE, DELETE_RANGE, SWAP, EDIT
_STRING, _KEYSPACES = TYPE_STRING, KEYSPACES

# Of a change's first four bytes, all but whether it has a number; and but its keyspace, too.
_BUT_NUMBER = 0xFEFFFFFF
_BUT_KEYSPACE = 0xFEFF00FF

_HAS_DEADLINE = 2**63  # in FramedPuts.places

_TYPES = 16  # less than that is a type, in every engine
_NUMBER_LIMIT = 2**63
_LONGEST = 2**31  # sizes beyond it are the struct's to refuse or not

# Where compiled code writes headers: a struct's call takes longer than all the rest. Interpreted,
# it is the other way round, so everything below that reads or writes a header does either.
_HEAD = bytearray(_SINGLE_SIZE + _NUMBER_SIZE)


# What a store writes has few fields, and is made and freed for every write. Compiled, all but Puts
# have one shape, so that a freed one is the next one.


@cython.freelist(64)
@cython.no_gc
@cython.cclass
class Batch:
    """Changes that happen together, all of them or none.

    changes: in order; reply: for whoever asked for them, of no interest to the store.
    """

    __slots__ = ("changes", "reply")

    def __init__(self, reply: Any, changes: list[Change]) -> None:
        self.reply: Any = reply
        self.changes: list[Change] = changes


@cython.no_gc
@cython.cclass
class Single(Batch):
    """A batch of one change of one key, without a tuple: nearly all are this.

    data: its bytes.
    """

    __slots__ = ("data", "deadline_ms", "key", "keyspace", "value")

    data: bytes
    keyspace: int
    key: bytes
    value: bytes
    deadline_ms: int


@cython.no_gc
@cython.cclass
class Put(Single):
    """The batch that stores one string, with a deadline or without (0). put_of() makes them."""

    __slots__ = ()


@cython.no_gc
@cython.cclass
class Delete(Single):
    """The batch that removes one key. delete_of() makes them."""

    __slots__ = ()


@cython.no_gc
@cython.cclass
class Edit(Single):
    """The batch that changes one collection's elements; value: the steps. edit_of() makes them."""

    __slots__ = ("takes_away", "type")

    type: int
    takes_away: bool


@cython.no_gc
@cython.cclass
class Puts(Batch):
    """A batch of nothing but PUTs into one keyspace, by column.

    values: in the order of the keys, as a map holds them (entry.py).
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
    """PUTs of strings into one keyspace that still lie in a log's frames.

    data: the frames' bytes. places: for each of the `count` PUTs the offset in `data` of two sizes,
    u32 each: the key's and the value's. Key and value follow; if the place's highest bit is set, a
    deadline of 8 bytes comes before them.
    """

    __slots__ = ("_header", "_room", "count", "data", "keyspace", "places")

    def __init__(self, data: bytes) -> None:
        self.reply: None = None
        self.data: bytes = data
        self.keyspace: int = 0
        self.count: int = 0
        self._header = 0  # that all have, but for _FLAG_NUMBER
        self._room = 64
        self.places: Any = zeros(self._room)

    def __dealloc__(self) -> None:
        """Only ever compiled: the interpreter calls no method of this name."""
        let_go(self.places)

    def take(self, start: int, end: int) -> bool:
        """Add the batch in data[start:end], which ends there by batch_end(), if it fits in here."""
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
                    return False  # cut short, or out of range: decode() says which
            count += 1
        keyspace = header >> 8 & 0xFF
        if count != stop or at != end or keyspace >= _KEYSPACES:
            return False
        self.count, self.keyspace, self._header = count, keyspace, header
        return True

    def columns(self, puts: Puts, start: int, stop: int) -> Puts:
        """Add some of them, as objects, to a batch by column, which is returned."""
        where = self.data  # compiled, a pointer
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


def put_of(reply: Any, keyspace: int, key: bytes, value: bytes, deadline_ms: int = 0) -> Put:
    """The batch that stores a string."""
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
    reply: Any, keyspace: int, key: bytes, type_: int, steps: bytes, takes_away: bool
) -> Edit:
    """The batch of one edit()."""
    made: Edit = Edit.__new__(Edit)
    made.reply = reply
    made.keyspace = keyspace
    made.key = key
    made.type = type_
    made.value = steps
    made.deadline_ms = 0
    made.takes_away = takes_away
    made.data = _encode_one(_EDIT, keyspace, type_, key, steps, int(takes_away))
    return made


def puts_of(reply: Any, keyspace: int, keys: list[bytes], values: list[Any]) -> Puts:
    """The batch that stores strings without deadlines, each at the key in its place."""
    made = Puts(keyspace)
    made.reply = reply
    made.keys = keys
    made.values = values
    return made


def put(keyspace: int, key: bytes, value: bytes, deadline_ms: int = 0) -> Change:
    """The change that stores a string, with an absolute deadline or none (0)."""
    return (PUT, keyspace, key, value, deadline_ms, TYPE_STRING)


def delete(keyspace: int, key: bytes) -> Change:
    """The change that removes a key; removing a missing one is fine."""
    return (DELETE, keyspace, key, b"", 0, 0)


def expire_delete(keyspace: int, key: bytes) -> Change:
    """delete(), of a key whose deadline has passed."""
    return (DELETE, keyspace, key, b"", 0, 1)


def expire(keyspace: int, key: bytes, deadline_ms: int) -> Change:
    """The change that sets a key's absolute deadline, or drops it (0)."""
    return (EXPIRE, keyspace, key, b"", deadline_ms, 0)


def patch(keyspace: int, key: bytes, offset: int, data: bytes) -> Change:
    """The change that overwrites part of a string; what a log needs for APPEND and SETBIT."""
    return (PATCH, keyspace, key, data, offset, 0)


def edit(keyspace: int, key: bytes, type_: int, steps: bytes, takes_away: bool = False) -> Change:
    """The change of a collection's elements."""
    return (EDIT, keyspace, key, steps, int(takes_away), type_)


def delete_range(keyspace: int, start: bytes, stop: bytes | None) -> Change:
    """The change that removes every key in [start, stop); stop None means to the end."""
    return (DELETE_RANGE, keyspace, start, stop, 0, 0)


def swap(first: int, second: int) -> Change:
    """The change that exchanges the contents of two keyspaces."""
    return (SWAP, first, b"", b"", second, 0)


def held_by(batch: Put) -> Stored:
    """What its key holds then (entry.py)."""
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
            (PUT, puts.keyspace, key, *entry_of(held))
            for key, held in zip(puts.keys, puts.values, strict=True)
        ]
    return batch.changes


def encoded(batch: Batch) -> bytes:
    """The bytes of any batch: encode(changes_of(batch)). A Single has them already."""
    if _COMPILED and type(batch) is Puts:
        found = _encode_puts(batch)
        if found is not None:
            return found
    return encode(changes_of(batch))


def encode(changes: Sequence[Change]) -> bytes:
    """A batch's bytes: size, count, then the changes in order."""
    if _COMPILED:
        size = _encoded_size(changes)
        if size < _LONGEST:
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
    """Encoded batches as one, with the changes of all in order."""
    if len(batches) == 1:
        return batches[0]
    size, count = _BATCH_SIZE, 0
    for batch in batches:
        size += len(batch) - _BATCH_SIZE
        count += u32s(first_of(batch), 4, 1)[0]
    made, at = blank(size), size
    for batch in reversed(batches):  # so that the one before is written over the header
        at -= len(batch) - _BATCH_SIZE
        put_bytes(made, at - _BATCH_SIZE, batch)
    put_u32(made, 0, size - 4)
    put_u32(made, 4, count)
    return made if _COMPILED else bytes(made)


def _encoded_size(changes: Sequence[Change]) -> int:
    """How long the batch is, bytes; _LONGEST where a struct has to say what cannot be."""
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
    """The batch, of `size` bytes. Only ever compiled: interpreted, structs are quicker."""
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
) -> bytes:
    """encode() of one change, without the tuple.

    Hot: 0.10 us with a value of 100 bytes, where a struct and two sums took 0.45.
    """
    flags, head_size = 0, _SINGLE_SIZE
    if number:
        flags, head_size = _FLAG_NUMBER, _SINGLE_SIZE + _NUMBER_SIZE
    key_size, value_size = len(key), len(value)
    size = head_size - 4 + key_size + value_size
    if _COMPILED and keyspace >> 8 == 0 and size < _LONGEST:
        put_u32(_HEAD, 0, size)
        put_u32(_HEAD, 4, 1)
        put_u32(_HEAD, _BATCH_SIZE, kind | keyspace << 8 | type_ << 16 | flags << 24)
        put_u32(_HEAD, _BATCH_SIZE + 4, key_size)
        put_u32(_HEAD, _BATCH_SIZE + 8, value_size)
        put_u64(_HEAD, _SINGLE_SIZE, number)  # of no interest where it is 0
        return headed(_HEAD, head_size, key, value)
    head = _SINGLE.pack(size, 1, kind, keyspace, type_, flags, key_size, value_size)
    if number:
        head += _NUMBER.pack(number)
    return head + key + value


def _encode_puts(puts: Puts) -> bytes | None:
    """Its bytes; None if a value has more to it, or all are too long. Only ever compiled."""
    size = _BATCH_SIZE
    for held in puts.values:
        if type(held) is not bytes:
            return None
        value = held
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
    """Where the batch that starts at `start` ends. Raises ValueError where it passes `limit`."""
    if start < 0 or limit - start < _BATCH_SIZE or limit > len(buffer):
        raise ValueError("batch header cut short")
    if _COMPILED:
        size = u32s(first_of(buffer), start, 1)[0]
    else:
        size, _ = _BATCH.unpack_from(buffer, start)
    end: int = start + 4 + size
    if size < 4 or end > limit:
        raise ValueError(f"batch of {size} bytes passes its container")
    return end


def decode(buffer: bytes, start: int, end: int) -> list[Change]:
    """The changes of the batch in buffer[start:end].

    Raises ValueError: the bytes are not one whole batch (the caller knows the file and offset).
    """
    if start < 0 or end > len(buffer):
        raise ValueError(f"[{start}, {end}) is not all there")
    if batch_end(buffer, start, end) != end:
        raise ValueError("bytes after the batch")
    if _COMPILED:
        count = u32s(first_of(buffer), start + 4, 1)[0]
    else:
        _, count = _BATCH.unpack_from(buffer, start)
    at = start + _BATCH_SIZE
    if count > (end - at) // _CHANGE_SIZE:
        raise ValueError(f"{count} changes cannot fit")
    where = buffer  # compiled, a pointer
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
            check_steps(type_, value or b"")
    if at != end:
        raise ValueError("bytes after the last change")
    return changes


def adds_data(batch: Batch) -> bool:
    """Whether it may make a store larger."""
    if type(batch) is Put or type(batch) is Puts or type(batch) is FramedPuts:
        return True
    if type(batch) is Edit:
        it: Edit = batch
        return not it.takes_away
    if type(batch) is Delete:
        return False
    for change in batch.changes:
        if change[0] in (PUT, PATCH) or (change[0] == EDIT and not change[4]):
            return True
    return False


def clears(batch: Batch) -> bool:
    """Whether it deletes more than single keys."""
    return type(batch) is Batch and any(change[0] == DELETE_RANGE for change in batch.changes)


def largest(batches: list[Batch]) -> Batch:
    """One that adds data, if any does; one without changes if there is none."""
    others = batches[-1] if batches else Batch(None, [])
    return next((batch for batch in batches if adds_data(batch)), others)


def gathered(buffer: bytes, count: int) -> list[Batch]:
    """`count` encoded batches, which fill the buffer, as few. Raises ValueError: they do not."""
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
    """The same batches with Puts in place of FramedPuts; neighbours of a keyspace become one."""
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
    """Makes few batches of many that are still encoded: `batches`, in order.

    Hot: where a log is replayed, or a primary followed, nearly all are PUTs. Those of strings stay
    in their frames (FramedPuts): making objects of them would take longer than all else here.
    """

    __slots__ = ("_rows", "batches", "size_bytes")

    def __init__(self) -> None:
        self.batches: list[Batch] = []
        self.size_bytes: int = 0  # of what was taken, encoded
        # The last one, which takes the next PUTs if they fit; it is among the batches unless empty.
        self._rows = FramedPuts(b"")

    def take(self, buffer: bytes, start: int, end: int) -> None:
        """Take the batch in buffer[start:end], which ends there by batch_end().

        Raises ValueError: it is malformed.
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
    """Refuse numbers this version does not know: a newer writer, or garbage."""
    if not kind:
        raise ValueError("a change of no kind")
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
        raise ValueError(f"a change of kind {kind} without an end")
