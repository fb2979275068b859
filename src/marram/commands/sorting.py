"""SORT and SORT_RO: sort the elements of a list, a set or a sorted set.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final

from marram.commands.elements import store
from marram.commands.grammar import declare
from marram.commands.scores import score_of
from marram.commands.spec import (
    SYNTAX,
    Args,
    Command,
    CommandError,
    Events,
    KeyRange,
    KeySpec,
    following,
    integer,
)
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import HASH, LIST, PUSH_TAIL, SET, SORTED_SET
from marram.foundation.coding.entry import WrongType, is_string, string_of
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_NO_NUMBER: Final = "ERR One or more scores can't be converted into double"


class _Options:
    """The parsed options of SORT. Raises CommandError.

    by: the pattern of the keys that hold the weights; None to sort by the elements themselves.
    keeps_order: BY names a constant key, which means: do not sort.
    gets: the patterns of what to return for each element. target: the key after STORE.
    """

    def __init__(self, args: Args) -> None:
        self.by: bytes | None = None
        self.gets: list[bytes] = []
        self.target: bytes | None = None
        self.offset, self.limit = 0, -1
        self.is_descending = self.is_alphabetic = self.keeps_order = False
        words = iter(args[2:])
        for given in words:
            option = given.upper()
            if option in (b"ASC", b"DESC"):
                self.is_descending = option == b"DESC"
            elif option == b"ALPHA":
                self.is_alphabetic = True
            elif option == b"BY":
                self.by = following(words)
                self.keeps_order = b"*" not in self.by
            elif option == b"GET":
                self.gets.append(following(words))
            elif option == b"STORE" and args[0].upper() == b"SORT":
                self.target = following(words)
            elif option == b"LIMIT":
                offset, count = following(words), following(words)
                self.offset, self.limit = integer(offset), integer(count)
            else:
                raise CommandError(SYNTAX)


def _elements(reader: KeyspaceReader, key: bytes, options: _Options) -> list[bytes]:
    """Return the elements of the collection at a key, in the order asked for. Raises WrongType."""
    entry = reader.stored(key)
    if entry is None:
        return []
    if is_string(entry) or entry[2] not in (LIST, SET, SORTED_SET):
        raise WrongType
    collection: Any = reader.collection(key, entry[2])
    if collection.type == SET:
        elements: list[bytes] = collection.names()
    elif collection.type == LIST:
        elements = collection.slice(0, collection.count())
    else:
        elements = collection.members(0, collection.count())
    if not options.keeps_order:
        return _in_order(reader, elements, options)
    if collection.type == SET:
        # A set has no order, but scripts need a deterministic result.
        elements.sort()
    return elements[::-1] if options.is_descending else elements


def _looked_up(reader: KeyspaceReader, pattern: bytes, elements: list[bytes]) -> list[bytes | None]:
    """Return the values that a pattern ("#", "weight_*", "object_*->field") names for elements."""
    if pattern == b"#":
        return list(elements)
    before, star, after = pattern.partition(b"*")
    if not star:
        return [None] * len(elements)
    name, _, field = after.partition(b"->")
    after = name if field else after
    return [_value_at(reader, before + element + after, field) for element in elements]


def _value_at(reader: KeyspaceReader, key: bytes, field: bytes) -> bytes | None:
    """A hash's field; or a string, if `field` is empty. None if the key has another type."""
    if field:
        try:
            collection = reader.collection(key, HASH)
        except WrongType:
            return None
        return None if collection is None else collection.get(field)
    found = reader.stored(key)
    return string_of(found) if found is not None and is_string(found) else None


def _in_order(reader: KeyspaceReader, elements: list[bytes], options: _Options) -> list[bytes]:
    if options.is_alphabetic and options.by is None:
        return sorted(elements, reverse=options.is_descending)
    weights = elements if options.by is None else _looked_up(reader, options.by, elements)
    ranked: list[Any]
    if options.is_alphabetic:
        # An element whose BY key has no value sorts first.
        ranked = [(each is not None, each or b"", elements[at]) for at, each in enumerate(weights)]
    else:
        ranked = [(_number_of(each), elements[at]) for at, each in enumerate(weights)]
    ranked.sort(reverse=options.is_descending)
    return [each[-1] for each in ranked]


def _number_of(weight: bytes | None) -> float:
    """Parse a weight as C does: leading spaces are skipped, and a missing or empty one is 0."""
    return score_of(weight.lstrip() or weight, _NO_NUMBER) if weight else 0.0


def sort(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]
    [STORE destination].
    """
    options = _Options(args)
    elements = _elements(reader, args[1], options)
    elements = elements[max(0, options.offset) :]
    if options.limit >= 0:
        elements = elements[: options.limit]
    found: list[bytes | None] = list(elements)
    if options.gets:
        found *= len(options.gets)
        for at, get in enumerate(options.gets):
            found[at :: len(options.gets)] = _looked_up(reader, get, elements)
    if options.target is None:
        return found
    items = [item or b"" for item in found]
    return Batch(len(items), store(reader, options.target, LIST, PUSH_TAIL, items))


def _operands(args: Args) -> Iterator[tuple[bytes, int]]:
    """Yield each BY, GET and STORE with the index of its operand, which may be any word."""
    at = 2
    while at + 1 < len(args):
        option = args[at].upper()
        if option in (b"BY", b"GET", b"STORE"):
            yield option, at + 1
        at += {b"BY": 2, b"GET": 2, b"STORE": 2, b"LIMIT": 3}.get(option, 1)


def _keys(args: Args) -> list[int]:
    """The indexes of the keys: the first argument, and the one after the last STORE."""
    stores = [at for option, at in _operands(args) if option == b"STORE"]
    return [1, *stores[-1:]] if len(args) > 1 else []


def _patterns(args: Args) -> list[tuple[str, bytes]]:
    """(option, pattern) of each BY and GET."""
    return [(option.decode(), args[at]) for option, at in _operands(args) if option != b"STORE"]


def _ranges(args: Args) -> list[KeyRange]:
    """Return the whole keyspace if a BY or GET pattern has a "*", because it may name any key."""
    return [(b"", None)] if any(b"*" in pattern for _, pattern in _patterns(args)) else []


_declare: Final = partial(declare, "generic")
_USAGE: Final = "key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC|DESC] [ALPHA]"
_TIME: Final = "O(N+M*log(M)) for N elements, of which M are given"
# The first spec is for the key to sort, and the second for the keys that BY and GET read.
_READ_SPECS: Final = (KeySpec("RO access", 1), KeySpec("RO access"))

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "sort",
        sort,
        -2,
        "denyoom movablekeys write",
        f"{_USAGE} [STORE destination]",
        "Sorts elements; may store the result.",
        complexity=_TIME,
        find_keys=_keys,
        find_ranges=_ranges,
        access="RO access, OW update",
        events=Events(added="sortstore"),
        key_specs=(*_READ_SPECS, KeySpec("OW update")),
        find_patterns=_patterns,
        categories="set sortedset list dangerous",
    ),
    _declare(
        "sort_ro",
        sort,
        -2,
        "movablekeys readonly",
        _USAGE,
        "Sorts elements; stores nothing.",
        since="7.0.0",
        complexity=_TIME,
        find_ranges=_ranges,
        key_specs=_READ_SPECS,
        find_patterns=_patterns,
        categories="set sortedset list dangerous",
    ),
)
