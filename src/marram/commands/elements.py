"""Helpers for the commands on collections: hashes, lists, sets, sorted sets and streams.

They build the changes that add or remove elements, pick random elements, scan with a cursor, name
Redis's encodings, and write a declaration in short form. A change to a collection consists of ops.
Each op has a `kind`, such as ADD or POP_HEAD, and `items`.

Not here: the collections themselves, and their ops (foundation/coding/collections.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from marram.commands.glob import EVERYTHING, Glob
from marram.commands.spec import (
    SYNTAX,
    Args,
    CommandError,
    integer,
    parse_cursor,
)
from marram.foundation.coding.batch import PUT, Batch, Change, delete, delete_of, edit, edit_of
from marram.foundation.coding.collections import HASH, LIST, SET
from marram.foundation.coding.streams import STREAM
from marram.foundation.native.elements import Table, op
from marram.foundation.protocol.replies import Reply
from marram.foundation.thresholds import Thresholds
from marram.storage.store.keyspace_reader import KeyspaceReader

NOT_POSITIVE: Final = "ERR value is out of range, must be positive"
_ONE: Final = (1, 1, 1)
_SCAN_COUNT: Final = 10
_DRAWN_MAX: Final = 10_000_000
_INTEGERS_MAX: Final = 512


def add(
    reader: KeyspaceReader, key: bytes, type_: int, kind: int, items: Sequence[bytes]
) -> Change:
    """The change that adds elements to a collection."""
    return edit(reader.keyspace, key, type_, op(kind, items))


def take(
    reader: KeyspaceReader, key: bytes, type_: int, kind: int, items: Sequence[bytes], left: int
) -> Change:
    """The change that removes elements. left: how many remain; if none, the key is deleted."""
    if not left:
        return delete(reader.keyspace, key)
    return edit(reader.keyspace, key, type_, op(kind, items), True)


def adding(
    reply: Reply,
    reader: KeyspaceReader,
    key: bytes,
    type_: int,
    kind: int,
    items: Sequence[bytes],
    first: int = 0,
) -> Batch:
    """A batch of `reply` and one change, as add() would build it from items[first:]."""
    return edit_of(reply, reader.keyspace, key, type_, op(kind, items, first), False)


def taking(
    reply: Reply,
    reader: KeyspaceReader,
    key: bytes,
    type_: int,
    kind: int,
    items: Sequence[bytes],
    left: int,
) -> Batch:
    """A batch of `reply` and one change, as take() would build it."""
    if not left:
        return delete_of(reply, reader.keyspace, key)
    return edit_of(reply, reader.keyspace, key, type_, op(kind, items), True)


def store(
    reader: KeyspaceReader, key: bytes, type_: int, kind: int, items: Sequence[bytes]
) -> list[Change]:
    """The changes that replace a key's value by a new collection, or delete it if that is empty."""
    if items:
        return [(PUT, reader.keyspace, key, op(kind, items), 0, type_)]
    return [delete(reader.keyspace, key)] if reader.exists(key) else []


def span(start: int, stop: int, count: int) -> tuple[int, int]:
    """Convert inclusive indexes as LRANGE takes them, negative from the end, to [first, end)."""
    start = max(0, start + count if start < 0 else start)
    stop = min(count - 1, stop + count if stop < 0 else stop) + 1
    if start >= stop:
        return 0, 0
    return start, stop


def by_presence(collection: Table, args: Args, is_there: bool) -> Args:
    """Return the distinct names in args[2:] for which collection.has() equals `is_there`."""
    # HOT: a single name needs no check for duplicates.
    if len(args) == 3:
        return args[2:] if collection.has(args[2]) == is_there else []
    return [name for name in dict.fromkeys(args[2:]) if collection.has(name) == is_there]


def counted_keys(args: Args, at: int = 1) -> list[int]:
    """The indexes of the keys that follow their count at `at`; none if the count is not valid."""
    try:
        count = integer(args[at])
    except (CommandError, IndexError):
        return []
    return list(range(at + 1, at + 1 + count)) if 0 < count < len(args) - at else []


# -- random elements -------------------------------------------------------------------------------


def distinct_indexes(reader: KeyspaceReader, count: int, total: int) -> list[int]:
    """Pick `count` distinct numbers below `total`, uniformly. Requires count <= total."""
    if count == total:
        return list(range(total))
    # HOT: a single draw cannot repeat a number.
    if count == 1:
        return [reader.random_below(total)]
    chosen: dict[int, None] = {}
    for most in range(total - count, total):  # Floyd's algorithm: each draw gives a new number
        place = reader.random_below(most + 1)
        chosen[most if place in chosen else place] = None
    return list(chosen)


Slice = Callable[[int, int], list[Any]]
"""Returns the elements at the indexes [start, stop)."""


def sample(reader: KeyspaceReader, total: int, members: Slice, count: int) -> list[Any]:
    """Pick from `total` members as SRANDMEMBER does: up to `count` distinct ones, or, if it is
    negative, -count that may repeat.

    Raises CommandError if -count is so large that the reply could exhaust memory.
    """
    if count < -_DRAWN_MAX:
        raise CommandError(f"ERR value is out of range, {_DRAWN_MAX} can be drawn at once")
    if count < 0:
        places = [reader.random_below(total) for _ in range(-count)]
    else:
        places = distinct_indexes(reader, min(count, total), total)
    if len(places) > total // 16:
        found = members(0, total)
        return [found[place] for place in places]
    return [members(place, place + 1)[0] for place in places]


# -- scanning --------------------------------------------------------------------------------------


def scanned(args: Args, total: int, members: Slice, least: int) -> tuple[bytes, list[bytes]]:
    """One call of HSCAN, SSCAN or ZSCAN on `total` members: the next cursor, and the matches.

    The scan runs from the last index to the first, and the cursor is the number of members still to
    visit. New members are added at the end, and a removal only moves others to lower indexes. So a
    member that exists throughout the scan is never missed.

    least: the first `least` members are returned in a single call, because their order may change.
    """
    cursor = parse_cursor(args[2])
    if not total:
        return b"0", []
    pattern, count = EVERYTHING, _SCAN_COUNT
    words = iter(args[3:])
    for given in words:
        operand = next(words, None)
        option = given.upper()
        if operand is None or option not in (b"MATCH", b"COUNT"):
            raise CommandError(SYNTAX)
        if option == b"MATCH":
            pattern = Glob(operand)
        else:
            count = integer(operand)
            if count < 1:
                raise CommandError(SYNTAX)
    left = min(cursor, total) or total
    first = left - count if left - count > least else 0
    return b"%d" % first, pattern.matching(members(first, left))


_COUNT_MAX: Final = 2**63 - 1


def random_count(args: Args, *, of_pairs: bool) -> int:
    """Parse the count of SRANDMEMBER and similar commands; 1 by default. Raises CommandError."""
    count = integer(args[2]) if len(args) > 2 else 1
    if count < -_COUNT_MAX:
        raise CommandError(
            f"ERR value is out of range, value must between {-_COUNT_MAX} and {_COUNT_MAX}"
        )
    if of_pairs and abs(count) > _COUNT_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count


# -- encodings -------------------------------------------------------------------------------------


def encoding(collection: Any, limits: Thresholds) -> bytes:
    """OBJECT ENCODING of a collection. Unlike in Redis, only its current contents count."""
    type_ = collection.type
    if type_ in (LIST, STREAM):
        return b"quicklist" if type_ == LIST else b"stream"
    if type_ == SET:
        most = limits.intset_entries
        is_intset = collection.count() <= most and are_few_integers(collection.names(), most)
        return b"intset" if is_intset else b"hashtable"
    if type_ == HASH:
        most, longest, otherwise = limits.hash_entries, limits.hash_bytes, b"hashtable"
    else:
        most, longest, otherwise = limits.sorted_set_entries, limits.sorted_set_bytes, b"skiplist"
    if collection.count() > most:
        return otherwise
    for word in collection.halves() if type_ == HASH else collection.names():
        if len(word) > longest:
            return otherwise
    return b"listpack"


def may_be_integer(members: Sequence[bytes]) -> bool:
    """A quick test before are_few_integers(): whether the first member begins like an integer."""
    return bool(members) and members[0][:1] in b"-0123456789"


def are_few_integers(members: Sequence[bytes], most: int = _INTEGERS_MAX) -> bool:
    """Whether Redis would keep the members in an intset, which is sorted."""
    if len(members) > most or (members and not may_be_integer(members)):
        return False
    try:
        for member in members:
            integer(member)
    except CommandError:
        return False
    return True


# -- declarations ----------------------------------------------------------------------------------


def flat(pairs: Iterable[tuple[bytes, Reply]]) -> list[Reply]:
    """Flatten pairs into one list."""
    return [half for pair in pairs for half in pair]
