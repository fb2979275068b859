"""An item of a cache as rows of a store, and Change, which keeps those rows in step.

    i KEY                     the Item. Together, these bytes are called the item's key below
    o NUMBER i KEY            the order of insertion
    e TIME i KEY              if it expires
    t TAG i KEY               if it has a tag
    u i KEY                   its last use, or the number of uses, if eviction goes by that
    r RANK i KEY              its place in the order of eviction, once that has moved (culling.py)
    q ...                     the bounds of a queue (ends.py)
    #count, #size, ...        counters, in decimal
    s NAME                    a setting

docs/formats/diskcache.md has the bytes. Expiry is not the store's own, because diskcache counts and
lists an expired item until a later write deletes it.

Not here: reading and committing (rows.py).
Threading: each object by one thread at a time.
"""

from __future__ import annotations

import math
import struct
from typing import Any, Final, NoReturn

from marram.api.codecs.plain_bytes import pack, unpack
from marram.diskcache.names import MODE_RAW, MODE_SIGNED, now
from marram.errors import InvalidType

ITEMS: Final = b"i"
ORDER: Final = b"o"
EXPIRY: Final = b"e"
USES: Final = b"u"
SETTINGS: Final = b"s"
COUNT: Final = b"#count"
SIZE: Final = b"#size"
# Counts the inserted keys that look like a queue's keys but did not come from push() (ends.py).
NOT_PUSHED: Final = b"#not-pushed"

KEY_AT: Final = 9
"""Where the item's key begins in the key of an ORDER or EXPIRY row."""

STAMP_AT: Final = 8
FORM_AT: Final = 16
"""The offsets, in an item's row, of its stamp and of the byte that says how the rest is encoded."""

MAX_KEY_BYTES: Final = 512
"""The maximum length of an item's key. A key that reaches it is cut, and ends with its SHA-256."""

_NUMBER, _TEXT, _BYTES, _ENCODED, _OTHER = b"i\x10", b"i\x20", b"i\x30", b"i\x40", b"i\x50"
_SHORT_MODES: Final = {mode: bytes([mode]) for mode in range(MODE_RAW, MODE_SIGNED + 1)}
_INT64: Final = b"\x84\x08"  # how the plain codec begins an integer of eight bytes
_BARE_COUNTER_BYTES: Final = FORM_AT + 1 + len(_INT64) + 8
_BIAS: Final = 1 << 63
_LOWEST: Final = -_BIAS
_OVERHEAD_BYTES: Final = 32  # about what the store adds to an item's rows
_MAX_ROW_BYTES: Final = 1 << 32
_FIELDS: Final = 7  # of an item without holders
# A semaphore that is never free names only so many of the processes that have used it last.
_MAX_HOLDERS: Final = 256


class Item:
    """The stored value of a key, with its metadata.

    number, stamp: when it was inserted, and last stored: nanoseconds since 1970, in eight bytes.
    expires_s: the seconds since 1970 at which it expires, or None.
    size, mode, filename, value: what Disk.store() has returned.
    spelling: the result of Disk.put(), if it can't be recovered from the item's key; else None.
    holders: if the item is a lock that is held, the processes that may hold it (holders.py).
    """

    __slots__ = (
        "expires_s",
        "filename",
        "holders",
        "mode",
        "number",
        "size",
        "spelling",
        "stamp",
        "tag",
        "value",
    )

    def __init__(
        self,
        number: bytes,
        stamp: bytes,
        expires_s: float | None,
        tag: Any,
        spelling: Any,
        size: int,
        mode: int,
        filename: str | None,
        value: Any,
    ) -> None:
        self.number = number
        self.stamp = stamp
        self.expires_s = expires_s
        self.tag = tag
        self.spelling = spelling
        self.size = size
        self.mode = mode
        self.filename = filename
        self.value = value
        self.holders: tuple[str, ...] = ()

    def row(self) -> bytes:
        """Return the value of the item's row. Raises InvalidType.

        An integer takes the last eight bytes, so that the store's owner can add to it in place.
        """
        value = bytes(self.value) if type(self.value) is memoryview else self.value
        mode = self.mode
        is_bare = self.expires_s is None and self.tag is None and self.spelling is None
        is_bare = is_bare and not self.holders
        if is_bare and self.filename is None and not self.size and mode in _SHORT_MODES:
            # HOT: most items take one of these forms, which are read in a third of the time.
            if type(value) is bytes:
                return b"".join((self.number, self.stamp, _SHORT_MODES[mode], value))
            if mode == MODE_RAW:
                data = _int64(value) if is_counted(value) else to_row(value)
                return b"".join((self.number, self.stamp, b"\0", data))
        fields = self.expires_s, self.tag, self.spelling, self.size, mode, self.filename
        if self.holders:
            data = to_row((*fields, value, self.holders))
        elif mode == MODE_RAW and is_counted(value):
            data = to_row((*fields, None))[:-1] + _int64(value)
        else:
            data = to_row((*fields, value))
        return b"".join((self.number, self.stamp, b"\xff", data))


class Change:
    """Changes to items, which commit as one batch if the rows in `expected` are unchanged.

    unused_files: the files to remove after the commit.
    first_expiry_s: the earliest time at which one of the new items expires.
    """

    __slots__ = ("add", "expected", "first_expiry_s", "unused_files", "writes")

    def __init__(self) -> None:
        self.expected: dict[bytes, bytes | None] = {}
        self.writes: dict[bytes, bytes | None] = {}
        self.add: dict[bytes, int] = {}
        self.unused_files: list[str] = []
        self.first_expiry_s = math.inf

    def put(self, key: bytes, row: bytes | None, new: Item) -> None:
        """Store an item in place of `row`. A replaced item keeps its place in the order."""
        if row is None:
            self.expected[key] = None
            self.writes[order_key(new.number, key)] = order_value(new)
            self.count(COUNT, 1)
            if key.startswith(_NUMBER) or (key[-16:-15] == b"-" and key[-15:].isdigit()):
                self.count(NOT_PUSHED, 1)
            old_bytes = 0
        else:
            old = item_of(row)
            new.number, new.spelling = old.number, old.spelling
            if new.holders and (old.expires_s is None or old.expires_s > now()):
                new.holders = tuple(dict.fromkeys(new.holders + old.holders))[:_MAX_HOLDERS]
            old_bytes = self._drop(key, row, old, new.filename)
        new_row = self.writes[key] = new.row()
        if new.expires_s is not None:
            self.writes[expiry_key(new.expires_s) + key] = b""
            self.first_expiry_s = min(self.first_expiry_s, new.expires_s)
        if new.tag is not None:
            self.writes[tag_prefix(new.tag) + key] = b""
        self.count(SIZE, size_of(key, new_row, new) - old_bytes)

    def delete(self, key: bytes, row: bytes) -> None:
        """Delete the item that has this row."""
        old = item_of(row)
        self.count(SIZE, -self._drop(key, row, old, None))
        self.count(COUNT, -1)
        self.writes[key] = self.writes[order_key(old.number, key)] = self.writes[USES + key] = None

    def count(self, counter: bytes, amount: int) -> None:
        """Add to a counter."""
        if amount:
            self.add[counter] = self.add.get(counter, 0) + amount

    def _drop(self, key: bytes, row: bytes, old: Item, kept_file: str | None) -> int:
        """Delete the expiry row, tag row and file of an item's old value; return its size."""
        self.expected[key] = row
        if old.expires_s is not None:
            self.writes[expiry_key(old.expires_s) + key] = None
        if old.tag is not None:
            self.writes[tag_prefix(old.tag) + key] = None
        if old.filename is not None and old.filename != kept_file:
            self.unused_files.append(old.filename)
        return size_of(key, row, old)


def item_of(row: bytes) -> Item:
    """Return the item in a row. Raises ValueError."""
    item: Item = Item.__new__(Item)
    item.number, item.stamp, form = row[:8], row[8:16], row[16]
    if form == 0xFF:
        fields = from_row(row[17:])
        item.expires_s, item.tag, item.spelling = fields[0], fields[1], fields[2]
        item.size, item.mode, item.filename, item.value = fields[3], fields[4], fields[5], fields[6]
        item.holders = fields[7] if len(fields) > _FIELDS else ()
    else:
        item.holders = ()
        item.expires_s = item.tag = item.spelling = item.filename = None
        item.size, item.mode = 0, form or MODE_RAW
        item.value = row[17:] if form else from_row(row[17:])
    return item


def is_counted(value: Any) -> bool:
    """Whether a value is an integer of 64 bits."""
    return type(value) is int and _LOWEST <= value < _BIAS


def is_live_counter(row: bytes | None) -> bool:
    """Whether a row has an item that has not expired, and whose last eight bytes are its value."""
    if row is None or not row.endswith(_INT64, 0, -8):
        return False
    # HOT: recognize a counter without an expiry or a tag by its size, without decoding the row.
    if len(row) == _BARE_COUNTER_BYTES and row[FORM_AT] == 0:
        return True
    item = item_of(row)
    is_live = item.expires_s is None or item.expires_s > now()
    return is_live and item.mode == MODE_RAW and is_counted(item.value) and item.row() == row


def counter_row(row: bytes, stamp: bytes, total: int) -> bytes:
    """Return a live counter's row with another stamp and value."""
    return b"".join((row[:STAMP_AT], stamp, row[FORM_AT:-10], _int64(total)))


def size_of(key: bytes, row: bytes, item: Item) -> int:
    """Return the bytes that an item counts towards size_limit."""
    return 2 * len(key) + len(row) + _OVERHEAD_BYTES + item.size


def to_row(value: Any) -> bytes:
    """Encode numbers, text, bytes and None, and containers of them. Raises InvalidType."""
    return pack(value, _refuse_type, _MAX_ROW_BYTES)


def from_row(row: bytes) -> Any:
    """Decode what to_row() has made. Raises ValueError."""
    return unpack(row, _refuse_tag)


def item_key(stored: Any, raw: bool) -> bytes:
    """Return the item's key for what Disk.put() has returned. Raises InvalidType.

    Keys sort as SQLite's do: numbers, then text, then bytes. 1 and 1.0 are one key.
    """
    kind = type(stored)
    if kind is bytes or kind is memoryview:
        key = (_BYTES if raw else _ENCODED) + stored
    elif not raw:
        key = _OTHER + to_row(stored)
    elif kind is str:
        key = _TEXT + stored.encode("utf-8", "surrogatepass")
    elif kind is int or kind is bool:
        key = _NUMBER + (stored + _BIAS).to_bytes(8, "big")
    elif kind is float:
        key = _float_key(stored)
    else:
        _refuse_type(stored)
    if len(key) < MAX_KEY_BYTES:
        return key  # type: ignore[no-any-return]
    from hashlib import sha256

    return key[: MAX_KEY_BYTES - 32] + sha256(key).digest()  # type: ignore[no-any-return]


def spelling_of(key: bytes, stored: Any, raw: bool) -> Any:
    """Return (stored, raw) for Item.spelling; None if both can be recovered from `key`."""
    if len(key) < MAX_KEY_BYTES and type(stored) is not float and not key.startswith(_OTHER):
        return None
    return bytes(stored) if type(stored) is memoryview else stored, bool(raw)


def stored_key(key: bytes, spelling: Any) -> tuple[Any, bool]:
    """Return what Disk.put() had returned for an item."""
    if spelling is not None:
        return spelling[0], spelling[1]
    kind, rest = key[:2], key[2:]
    if kind == _TEXT:
        return rest.decode("utf-8", "surrogatepass"), True
    if kind == _NUMBER:
        return int.from_bytes(rest, "big") - _BIAS, True
    return rest, kind == _BYTES


def order_key(number: bytes, key: bytes) -> bytes:
    """Return the key of an item's ORDER row."""
    return b"".join((ORDER, number, key))


def order_value(item: Item) -> bytes:
    """Return the value of an item's ORDER row: b"1" if the item has a spelling, else b""."""
    return b"" if item.spelling is None else b"1"


def expiry_key(time_s: float) -> bytes:
    """Return the key prefix of the EXPIRY rows for this time."""
    return EXPIRY + _sortable(time_s)


def tag_prefix(tag: Any) -> bytes:
    """Return the key prefix of a tag's rows. Raises InvalidType."""
    if type(tag) not in (str, bytes, int, bool, float):
        raise InvalidType(f"a tag must be text, bytes or a number, not {type(tag).__name__}")
    key = item_key(tag, type(tag) is not int or -_BIAS <= tag < _BIAS)
    return b"t" + len(key).to_bytes(2, "big") + key


def after(prefix: bytes) -> bytes:
    """Return the first key that is above all keys with a prefix."""
    kept = prefix.rstrip(b"\xff")
    return kept[:-1] + bytes([kept[-1] + 1])


def _int64(number: Any) -> bytes:
    data: bytes = number.to_bytes(8, "little", signed=True)
    return _INT64 + data


def _float_key(number: float) -> bytes:
    if not -_BIAS <= number < _BIAS:
        return (b"i\x0f" if number < 0 else b"i\x11") + _sortable(number)
    whole = math.floor(number)
    key = _NUMBER + (whole + _BIAS).to_bytes(8, "big")
    return key if whole == number else key + _sortable(number)


def _sortable(number: float) -> bytes:
    """Return eight bytes that sort as the numbers do."""
    data = struct.pack(">d", number)
    return (int.from_bytes(data, "big") ^ (2 * _BIAS - 1 if data[0] > 127 else _BIAS)).to_bytes(8)


def _refuse_type(value: Any) -> NoReturn:
    raise InvalidType(
        f"a {type(value).__name__} cannot be stored here: a setting, and what a Disk returns, must "
        "be text, bytes, a number or None"
    )


def _refuse_tag(tag: int, fields: Any) -> NoReturn:
    raise ValueError(f"the row was not written by a cache: it has the tag {tag:#x}")
