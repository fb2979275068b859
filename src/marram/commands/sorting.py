"""SORT and SORT_RO: sort the elements of a list, a set or a sorted set.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple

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
    integer,
)
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import HASH, LIST, PUSH_TAIL, SET, SORTED_SET
from marram.foundation.coding.entry import WrongType, is_string, string_of
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_NO_NUMBER: Final = "ERR One or more scores can't be converted into double"
_FIRST: Final = b""


class _Options(NamedTuple):
    """The parsed options of SORT.

    by: the pattern of the keys that hold the weights; None to sort by the elements themselves.
    gets: the patterns of what to return for each element. target: the key after STORE.
    """

    by: bytes | None = None
    gets: tuple[bytes, ...] = ()
    offset: int = 0
    limit: int = -1
    is_descending: bool = False
    is_alphabetic: bool = False
    target: bytes | None = None

    @property
    def keeps_order(self) -> bool:
        """Whether BY names a constant key, which means: do not sort."""
        return self.by is not None and b"*" not in self.by


def _options(args: Args) -> _Options:
    found, can_store = _Options(), args[0].upper() == b"SORT"
    words = iter(args[2:])
    for given in words:
        option = given.upper()
        if option in (b"ASC", b"DESC"):
            found = found._replace(is_descending=option == b"DESC")
            continue
        if option == b"ALPHA":
            found = found._replace(is_alphabetic=True)
            continue
        operand = next(words, None)
        if operand is None:
            raise CommandError(SYNTAX)
        if option == b"BY":
            found = found._replace(by=operand)
        elif option == b"GET":
            found = found._replace(gets=(*found.gets, operand))
        elif option == b"STORE" and can_store:
            found = found._replace(target=operand)
        elif option == b"LIMIT" and (count := next(words, None)) is not None:
            found = found._replace(offset=integer(operand), limit=integer(count))
        else:
            raise CommandError(SYNTAX)
    return found


def _elements(
    reader: KeyspaceReader, key: bytes, *, is_descending: bool, keeps_order: bool
) -> list[bytes]:
    """Return the elements of the collection at a key. Raises WrongType."""
    entry = reader.stored(key)
    if entry is None:
        return []
    if is_string(entry) or entry[2] not in (LIST, SET, SORTED_SET):
        raise WrongType
    collection: Any = reader.collection(key, entry[2])
    if collection.type == SET:
        return collection.names()  # type: ignore[no-any-return]
    if collection.type == LIST:
        elements: list[bytes] = collection.slice(0, collection.count())
    else:
        elements = collection.members(0, collection.count())
    return elements[::-1] if keeps_order and is_descending else elements


def _looked_up(reader: KeyspaceReader, pattern: bytes, element: bytes) -> bytes | None:
    """Return the value that a pattern ("#", "weight_*", "object_*->field") names for an element."""
    if pattern == b"#":
        return element
    before, star, after = pattern.partition(b"*")
    if not star:
        return None
    name, arrow, field = after.partition(b"->")
    key = before + element + (name if arrow and field else after)
    if arrow and field:
        try:
            collection = reader.collection(key, HASH)
        except WrongType:
            return None
        return None if collection is None else collection.get(field)
    found = reader.stored(key)
    return string_of(found) if found is not None and is_string(found) else None


def _in_order(reader: KeyspaceReader, elements: list[bytes], options: _Options) -> list[bytes]:
    weights: list[bytes | None] = list(elements)
    if options.by is not None:
        weights = [_looked_up(reader, options.by, element) for element in elements]
    if options.is_alphabetic:
        # An element whose BY key has no value sorts first.
        ranked: list[Any] = [
            ((weight is not None, weight or _FIRST), element)
            for weight, element in zip(weights, elements, strict=True)
        ]
    else:
        ranked = [
            (_number_of(weight), element) for weight, element in zip(weights, elements, strict=True)
        ]
    ranked.sort(reverse=options.is_descending)
    return [element for _, element in ranked]


def _number_of(weight: bytes | None) -> float:
    """Parse a weight as C does: leading spaces are skipped, and a missing or empty one is 0."""
    return score_of(weight.lstrip() or weight, _NO_NUMBER) if weight else 0.0


def _is_set(reader: KeyspaceReader, key: bytes) -> bool:
    entry = reader.stored(key)
    return entry is not None and not is_string(entry) and entry[2] == SET


def sort(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SORT key [BY pattern] [LIMIT offset count] [GET pattern ...] [ASC|DESC] [ALPHA]
    [STORE destination].
    """
    options = _options(args)
    elements = _elements(
        reader, args[1], is_descending=options.is_descending, keeps_order=options.keeps_order
    )
    if not options.keeps_order:
        elements = _in_order(reader, elements, options)
    elif _is_set(reader, args[1]):
        # A set has no order, but scripts need a deterministic result.
        elements.sort(reverse=options.is_descending)
    start = max(0, options.offset)
    stop = len(elements) if options.limit < 0 else start + options.limit
    elements = elements[start:stop]
    found: list[bytes | None] = list(elements)
    if options.gets:
        found = [_looked_up(reader, get, element) for element in elements for get in options.gets]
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
