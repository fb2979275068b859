"""Commands that combine sorted sets: ZUNION, ZINTER, ZDIFF, their STORE forms, and ZINTERCARD.

Not here: the commands on one sorted set (sorted_sets.py).
Threading: pure handlers.
"""

from __future__ import annotations

from functools import partial
from math import isnan
from typing import Final

from marram.commands.elements import (
    counted_keys,
    store,
)
from marram.commands.grammar import declare
from marram.commands.scores import (
    score_of,
)
from marram.commands.sets import difference, intersection, limit_of
from marram.commands.sorted_sets import items_of, pairs_reply
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Events, integer
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import ADD, SORTED_SET, Set, SortedSet
from marram.foundation.coding.entry import WrongType
from marram.foundation.native.elements import Pair
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader


def _set_at(reader: KeyspaceReader, key: bytes) -> SortedSet | Set:
    """The sorted or plain set at a key, or an empty one if it is missing. Raises WrongType."""
    try:
        found: SortedSet | Set | None = reader.collection(key, SORTED_SET)
    except WrongType:
        found = reader.collection(key, Set.type)
    return Set(0) if found is None else found


def _pairs(set_: SortedSet | Set, members: list[bytes] | None) -> list[Pair]:
    """Return (score, member) for `members`, or for all members if that is None.

    Every member of a plain set has the score 1.
    """
    if isinstance(set_, Set):
        return [(1.0, member) for member in (set_.names() if members is None else members)]
    if members is None:
        return set_.pairs(0, set_.count())
    return [(score, member) for member in members if (score := set_.score(member)) is not None]


def _combined(
    reader: KeyspaceReader, args: Args, name: str, *, can_show: bool
) -> tuple[list[Pair], bool]:
    """Combine the sets of "numkeys key [key ...] [options]" as the command `name` does.

    Return the sorted pairs, and whether WITHSCORES was given. Raises CommandError.
    """
    keys, rest = _input_keys(args, name)
    sets, count = [_set_at(reader, key) for key in keys], len(keys)
    kind = name.removesuffix("store")
    weights, aggregate, with_scores = [1.0] * count, b"SUM", False
    words = iter(rest)
    for given in words:
        option = given.upper()
        if option == b"WEIGHTS" and kind != "zdiff":
            texts = [text for _, text in zip(range(count), words, strict=False)]
            if len(texts) < count:
                raise CommandError(SYNTAX)
            weights = [score_of(text, "ERR weight value is not a float") for text in texts]
        elif option == b"AGGREGATE" and kind != "zdiff":
            aggregate = next(words, b"").upper()
            if aggregate not in (b"SUM", b"MIN", b"MAX"):
                raise CommandError(SYNTAX)
        elif option == b"WITHSCORES" and can_show:
            with_scores = True
        else:
            raise CommandError(SYNTAX)
    found = _join(kind, sets, weights, aggregate)
    return sorted((score, member) for member, score in found.items()), with_scores


def _input_keys(args: Args, name: str) -> tuple[Args, Args]:
    """Split "numkeys key [key ...] ..." into the keys and the rest. Raises CommandError."""
    count = integer(args[0])
    if count < 1:
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if count > len(args) - 1:
        raise CommandError(SYNTAX)
    return args[1 : 1 + count], args[1 + count :]


def _join(
    kind: str, sets: list[SortedSet | Set], weights: list[float], aggregate: bytes
) -> dict[bytes, float]:
    if kind == "zdiff":
        return {member: score for score, member in _pairs(sets[0], difference(sets))}
    found: dict[bytes, float] = {}
    common = intersection(sets) if kind == "zinter" else None
    for weight, set_ in sorted(zip(weights, sets, strict=True), key=lambda part: part[1].count()):
        for score, member in _pairs(set_, common):
            before, weighted = found.get(member), score * weight
            # inf * 0 is NaN, which counts as 0. As in Redis, ZINTER converts it only for the first
            # set, so a later NaN makes the whole sum 0.
            if before is None or kind == "zunion":
                weighted = _number(weighted)
            if before is None:
                found[member] = weighted
            elif aggregate == b"SUM":
                found[member] = _number(before + weighted)
            else:
                found[member] = (min if aggregate == b"MIN" else max)(before, weighted)
    return found


def _number(score: float) -> float:
    return 0.0 if isnan(score) else score


def _join_shown(reader: KeyspaceReader, args: Args) -> Reply:
    """ZUNION, ZINTER, ZDIFF numkeys key [key ...] [options]."""
    return pairs_reply(*_combined(reader, args[1:], args[0].decode().lower(), can_show=True))


def _join_stored(reader: KeyspaceReader, args: Args) -> Batch:
    """ZUNIONSTORE, ZINTERSTORE, ZDIFFSTORE destination numkeys key [key ...] [options]."""
    pairs, _ = _combined(reader, args[2:], args[0].decode().lower(), can_show=False)
    return Batch(len(pairs), store(reader, args[1], SORTED_SET, ADD, items_of(pairs)))


def zintercard(reader: KeyspaceReader, args: Args) -> Reply:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]."""
    keys, rest = _input_keys(args[1:], "zintercard")
    return len(intersection([_set_at(reader, key) for key in keys], limit_of(rest)))


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(declare, "sorted-set")
_JOIN: Final = "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM|MIN|MAX)]"


def _destination_and_keys(args: Args) -> list[int]:
    """The indexes of the keys in "destination numkeys key [key ...]"; none if numkeys is bad."""
    keys = counted_keys(args, 2)
    return [1, *keys] if keys else []


COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "zunion",
        _join_shown,
        -3,
        "movablekeys readonly",
        f"{_JOIN} [WITHSCORES]",
        "Gives the union.",
        since="6.2.0",
        find_keys=counted_keys,
    ),
    _declare(
        "zinter",
        _join_shown,
        -3,
        "movablekeys readonly",
        f"{_JOIN} [WITHSCORES]",
        "Gives the intersection.",
        since="6.2.0",
        find_keys=counted_keys,
    ),
    _declare(
        "zdiff",
        _join_shown,
        -3,
        "movablekeys readonly",
        "numkeys key... [WITHSCORES]",
        "Gives the difference.",
        since="6.2.0",
        find_keys=counted_keys,
    ),
    _declare(
        "zunionstore",
        _join_stored,
        -4,
        "denyoom movablekeys write",
        f"destination {_JOIN}",
        "Stores the union.",
        since="2.0.0",
        find_keys=_destination_and_keys,
        access="OW update, RO access",
        events=Events(added="zunionstore"),
    ),
    _declare(
        "zinterstore",
        _join_stored,
        -4,
        "denyoom movablekeys write",
        f"destination {_JOIN}",
        "Stores the intersection.",
        since="2.0.0",
        find_keys=_destination_and_keys,
        access="OW update, RO access",
        events=Events(added="zinterstore"),
    ),
    _declare(
        "zdiffstore",
        _join_stored,
        -4,
        "denyoom movablekeys write",
        "destination numkeys key...",
        "Stores the difference.",
        since="6.2.0",
        find_keys=_destination_and_keys,
        access="OW update, RO access",
        events=Events(added="zdiffstore"),
    ),
    _declare(
        "zintercard",
        zintercard,
        -3,
        "movablekeys readonly",
        "numkeys key... [LIMIT limit]",
        "Counts the intersection.",
        since="7.0.0",
        find_keys=counted_keys,
    ),
)
