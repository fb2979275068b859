"""KEYS, and SCAN with its cursors. Both list only the keys that the session's user may read.

SCAN walks the keys in order. A cursor is a number that stands for a position, "after this key",
and a position keeps its meaning whatever is inserted or deleted meanwhile. So a full iteration
returns, at least once, every key that exists from its start to its end.

* Cursors are in [1, 2**46). The server remembers a bounded number of them, and of key bytes.
* An unknown cursor (evicted, from before a restart, invented, or another keyspace's) starts from
  the beginning. That may repeat keys, but skips none.
* While a position is remembered, it always gets the same cursor. A cursor can be used repeatedly.

Threading: the thread that owns the store; all its sessions share one ScanCursors.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterator
from functools import partial
from hashlib import blake2b
from typing import Final, Protocol

from marram.commands.glob import EVERYTHING, Glob
from marram.commands.grammar import declare
from marram.commands.readable import Readable
from marram.commands.spec import SYNTAX, Args, CommandError, KeyRange, integer, parse_cursor
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.coding.live import TYPE_NAMES
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.native.digits import decimal
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader, Lookup

_CURSOR_MAX: Final = 2**46 - 1
"""Clients keep a cursor in a double, and Lua turns one into text with only 14 digits."""
_DEFAULT_COUNT: Final = 10
_MAX_COUNT: Final = 10_000
"""The most keys that one call examines, whatever COUNT says; other clients wait meanwhile."""

_Position = tuple[int, bytes]
"""A keyspace, and the last key that was examined."""


class ScanCursors:
    """Maps cursors to positions, and evicts the least recently used ones.

    max_cursors, max_bytes: limits on the number of positions and on the bytes of their keys.
    seed: up to 64 random bytes that make cursors hard to predict. It may change at a restart.

    >>> cursors = ScanCursors()
    >>> cursor = cursors.cursor(0, b"user:17")
    >>> cursors.key(0, cursor)
    b'user:17'
    """

    __slots__ = ("_hash", "_max_bytes", "_max_cursors", "_positions", "size_bytes")

    def __init__(
        self, max_cursors: int = 16_384, max_bytes: int = 8 << 20, seed: bytes = b""
    ) -> None:
        self._max_cursors = max_cursors
        self._max_bytes = max_bytes
        self._hash = blake2b(seed, digest_size=8)
        # The most recently used position is last. A dict would be slow to find the first.
        self._positions: OrderedDict[int, _Position] = OrderedDict()
        self.size_bytes: int = 0

    def __len__(self) -> int:
        return len(self._positions)

    def key(self, keyspace: int, cursor: int) -> bytes | None:
        """Return the key after which the cursor continues, or None to start from the beginning."""
        position = self._positions.get(cursor)
        if position is None:
            return None
        self._positions.move_to_end(cursor)
        return position[1] if position[0] == keyspace else None

    def cursor(self, keyspace: int, key: bytes) -> int:
        """Return the cursor that continues after `key`."""
        position, hash_ = (keyspace, key), self._hash.copy()
        hash_.update(decimal(b"", keyspace, b" ") + key)
        cursor = int.from_bytes(hash_.digest(), "big") & _CURSOR_MAX or 1
        while self._positions.get(cursor, position) != position:
            # The hashes collide. The other position must keep its cursor, or its client would skip
            # keys.
            cursor = cursor % _CURSOR_MAX + 1
        if self._positions.pop(cursor, None) is None:
            self.size_bytes += len(key)
        self._positions[cursor] = position
        while len(self._positions) > 1 and (
            len(self._positions) > self._max_cursors or self.size_bytes > self._max_bytes
        ):
            _, (_, oldest) = self._positions.popitem(last=False)
            self.size_bytes -= len(oldest)
        return cursor


class Scanning(Protocol):
    """What KEYS and SCAN need of their context."""

    @property
    def reader(self) -> KeyspaceReader:
        """The session's keyspace."""
        ...

    @property
    def cursors(self) -> ScanCursors:
        """The node's cursors."""
        ...

    @property
    def readable(self) -> Readable | None:
        """The keys that the session's user may read; None for all."""
        ...


def keys(context: Scanning, args: Args) -> Reply:
    """KEYS pattern: in key order."""
    pattern, reader, readable = Glob(args[1]), context.reader, context.readable
    if (key := pattern.literal) is not None:
        return [key] if (readable is None or readable.has(key)) and reader.exists(key) else []
    make = partial(_matching, None if args[1] == b"*" else pattern, readable)
    return reader.reply_from_keys(make, pattern.prefix, after_prefix(pattern.prefix), 1000)


def _matching(
    pattern: Glob | None, readable: Readable | None, slices: Iterator[list[bytes]], _: Lookup
) -> list[bytes]:
    found: list[bytes] = []
    for slice_ in slices:
        matches = slice_ if pattern is None else pattern.matching(slice_)
        found += matches if readable is None else filter(readable.has, matches)
    return found


def scan(context: Scanning, args: Args) -> Reply:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]: [next cursor, keys], in key order.

    COUNT limits the keys examined, so a call may return fewer, or none, before the end. If the
    pattern has a literal prefix, only keys with that prefix are examined.
    """
    cursor = parse_cursor(args[1])
    pattern, limit, type_ = _parse_options(args)
    if type_ is not None and type_ not in TYPE_NAMES.values():
        return [b"0", []]
    reader, readable = context.reader, context.readable
    if (key := pattern.literal) is not None:
        is_shown = (readable is None or readable.has(key)) and _is_of_type(reader, key, type_)
        return [b"0", [key] if is_shown else []]
    after = context.cursors.key(reader.keyspace, cursor) if cursor else None
    prefix = pattern.prefix
    ranges = [(prefix, after_prefix(prefix))] if readable is None else readable.ranges_for(prefix)
    examined, onward = _next_keys(reader, ranges, after, limit)
    found = pattern.matching(examined)
    if readable is not None:
        found = list(filter(readable.has, found))
    if type_ is not None:
        found = [key for key in found if _is_of_type(reader, key, type_)]
    if onward is None:
        return [b"0", found]
    return [decimal(b"", context.cursors.cursor(reader.keyspace, onward[:-1]), b""), found]


def _next_keys(
    reader: KeyspaceReader, ranges: list[KeyRange], after: bytes | None, limit: int
) -> tuple[list[bytes], bytes | None]:
    """KeyspaceReader.keys() for those parts of sorted ranges that lie after a key."""
    found: list[bytes] = []
    for first, stop in ranges:
        start = first if after is None else max(first, after + b"\0")
        if stop is None or start < stop:
            some, onward = reader.keys(start, stop, limit - len(found))
            found += some
            if onward is not None:
                return found, onward
    return found, None


def _is_of_type(reader: KeyspaceReader, key: bytes, type_: str | None) -> bool:
    """Whether the key exists and has the type; None matches any type."""
    stored = reader.stored(key)
    if stored is None:
        return False
    return type_ in (None, TYPE_NAMES[TYPE_STRING if isinstance(stored, bytes) else stored.type])


def _parse_options(args: Args) -> tuple[Glob, int, str | None]:
    """Return MATCH's pattern, the number of keys to examine, and TYPE's name."""
    pattern = None
    limit = _DEFAULT_COUNT
    type_ = None
    words = iter(args[2:])
    for given in words:
        option = given.upper()
        operand = next(words, None)
        if operand is None:
            raise CommandError(SYNTAX)
        if option == b"MATCH":
            pattern = operand
        elif option == b"COUNT":
            limit = integer(operand)
            if limit < 1:
                raise CommandError(SYNTAX)
        elif option == b"TYPE":
            type_ = operand.decode("latin-1").lower()
        else:
            raise CommandError(SYNTAX)
    return EVERYTHING if pattern is None else Glob(pattern), min(limit, _MAX_COUNT), type_


COMMANDS: Final = (
    declare(
        "generic",
        "keys",
        keys,
        2,
        "readonly",
        "pattern",
        "Lists the keys that match a pattern, in key order.",
        complexity="O(N) for N keys that start as the pattern does",
        categories="keyspace dangerous",
        tips="nondeterministic_output_order request_policy:all_shards",
        control=True,
    ),
    declare(
        "generic",
        "scan",
        scan,
        -2,
        "readonly",
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Lists the keys of a keyspace a few at a time, in key order.",
        since="2.8.0",
        complexity="O(N) for N keys examined, at most COUNT",
        note=f"One call examines at most {_MAX_COUNT} keys, whatever COUNT says.",
        tips="nondeterministic_output request_policy:special",
        control=True,
    ),
)
