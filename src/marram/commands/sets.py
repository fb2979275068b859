"""Commands on sets: SADD, SMEMBERS, SINTER, SPOP, ...; and marram's own SRETAIN.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from marram.commands.elements import (
    NOT_POSITIVE,
    add,
    adding,
    are_few_integers,
    by_presence,
    counted_keys,
    may_be_integer,
    random_count,
    sample,
    scanned,
    store,
    take,
    taking,
)
from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Events, Support, integer
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import ADD, REMOVE, SET, Set
from marram.foundation.knobs import knob
from marram.foundation.native.bulks import SET as AS_SET
from marram.foundation.native.elements import NAMES, Table
from marram.foundation.protocol.replies import Reply, SetReply
from marram.storage.store.keyspace_reader import KeyspaceReader

_LISTED_MAX: Final = 128  # SSCAN returns a set of up to this many members in one call
# An intersection fetches this many members at a time, so that it can stop at its limit.
_SLICE: Final = knob("commands.sets.slice", 128)


_EMPTY: Final = Set(0)


def _set_at(reader: KeyspaceReader, key: bytes) -> Set:
    """The set at a key, or an empty one if the key is missing. Don't modify it."""
    set_ = reader.collection(key, SET)
    return _EMPTY if set_ is None else set_


def sadd(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SADD key member [member ...]: how many are new."""
    set_ = _set_at(reader, args[1])
    new = by_presence(set_, args, False)
    return adding(len(new), reader, args[1], SET, ADD, new) if new else 0


def srem(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SREM key member [member ...]: how many were removed."""
    set_ = _set_at(reader, args[1])
    found = by_presence(set_, args, True)
    if not found:
        return 0
    left = set_.count() - len(found)
    return taking(len(found), reader, args[1], SET, REMOVE, found, left)


def sretain(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SRETAIN key [member ...]: removes all other members; how many those were."""
    set_, kept = _set_at(reader, args[1]), set(args[2:])
    found = [member for member in set_.names() if member not in kept]
    if not found:
        return 0
    return taking(len(found), reader, args[1], SET, REMOVE, found, set_.count() - len(found))


def scard(reader: KeyspaceReader, args: Args) -> Reply:
    """SCARD key."""
    return _set_at(reader, args[1]).count()


def sismember(reader: KeyspaceReader, args: Args) -> Reply:
    """SISMEMBER key member."""
    return int(_set_at(reader, args[1]).has(args[2]))


def smismember(reader: KeyspaceReader, args: Args) -> Reply:
    """SMISMEMBER key member [member ...]."""
    set_ = _set_at(reader, args[1])
    return [int(set_.has(member)) for member in args[2:]]


def smembers(reader: KeyspaceReader, args: Args) -> Reply:
    """SMEMBERS key."""
    set_ = _set_at(reader, args[1])
    if may_be_integer(set_.names(0, 1)):
        return SetReply(_in_order(set_.names()))
    return set_.bulks(NAMES, AS_SET)


def _in_order(members: list[bytes]) -> list[bytes]:
    """Sort the members if they are a small set of integers, as Redis's intset does."""
    return sorted(members, key=int) if are_few_integers(members) else members


def smove(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SMOVE source destination member."""
    source, target, member = args[1:]
    if not reader.exists(source):
        return 0
    set_, there = _set_at(reader, source), _set_at(reader, target)
    if source == target or not set_.has(member):
        return int(set_.has(member))
    left = set_.count() - 1
    changes = [take(reader, source, SET, REMOVE, [member], left)]
    if not there.has(member):
        changes.append(add(reader, target, SET, ADD, [member]))
    return Batch(1, changes)


# -- union, intersection, difference ---------------------------------------------------------------


def _union(sets: list[Set]) -> list[bytes]:
    return list(dict.fromkeys(member for set_ in sets for member in set_.names()))


def intersection(sets: Sequence[Table], limit: int = 0) -> list[bytes]:
    """The members that all sets have; at most `limit`, unless that is 0.

    Only the smallest set is walked, so the sizes of the others do not matter.
    """
    smallest, *others = sorted(sets, key=lambda set_: set_.count())
    found: list[bytes] = []
    for start in range(0, smallest.count(), _SLICE):
        members = smallest.names(start, start + _SLICE)
        for set_ in others:
            members = [member for member in members if set_.has(member)]
        found += members
        if 0 < limit <= len(found):
            return found[:limit]
    return found


def difference(sets: Sequence[Table]) -> list[bytes]:
    """The members of the first set that no other one has.

    Each further set costs its own size or that of the first set, whichever is smaller.
    """
    members = sets[0].names()
    excluded: set[bytes] = set()
    for set_ in sets[1:]:
        if set_.count() < len(members):
            excluded.update(set_.names())
        else:
            members = [member for member in members if not set_.has(member)]
    return [member for member in members if member not in excluded]


_Combine = Callable[[list[Set]], list[bytes]]


def _combined(reader: KeyspaceReader, args: Args, combine: _Combine) -> Reply:
    found = combine([_set_at(reader, key) for key in args[1:]])
    return SetReply(_in_order(found))


def _stored(reader: KeyspaceReader, args: Args, combine: _Combine) -> Batch:
    found = combine([_set_at(reader, key) for key in args[2:]])
    return Batch(len(found), store(reader, args[1], SET, ADD, found))


def sintercard(reader: KeyspaceReader, args: Args) -> Reply:
    """SINTERCARD numkeys key [key ...] [LIMIT limit]."""
    count = integer(args[1], "ERR numkeys should be greater than 0")
    if count < 1:
        raise CommandError("ERR numkeys should be greater than 0")
    if count > len(args) - 2:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    keys, limit = args[2 : 2 + count], limit_of(args[2 + count :])
    return len(intersection([_set_at(reader, key) for key in keys], limit))


def limit_of(rest: Args) -> int:
    """Parse "[LIMIT limit]" of SINTERCARD and ZINTERCARD; 0 for none. Raises CommandError."""
    if not rest:
        return 0
    if len(rest) != 2 or rest[0].upper() != b"LIMIT":
        raise CommandError(SYNTAX)
    limit = integer(rest[1], "ERR LIMIT can't be negative")
    if limit < 0:
        raise CommandError("ERR LIMIT can't be negative")
    return limit


# -- at random -------------------------------------------------------------------------------------


def _any_one(reader: KeyspaceReader, set_: Set) -> bytes:
    """A random member of a set that is not empty."""
    place = reader.random_below(set_.count())
    return set_.names(place, place + 1)[0]


def _some(reader: KeyspaceReader, set_: Set, count: int) -> list[bytes]:
    """Random members; `count` means what it does for SRANDMEMBER."""
    return sample(reader, set_.count(), set_.names, count) if set_.count() else []


def spop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SPOP key [count]."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = integer(args[2], NOT_POSITIVE) if len(args) == 3 else 1
    if count < 0:
        raise CommandError(NOT_POSITIVE)
    set_ = _set_at(reader, args[1])
    total = set_.count()
    if len(args) == 2:
        found = [_any_one(reader, set_)] if total else []
    else:
        found = _some(reader, set_, count)
    reply = SetReply(found) if len(args) == 3 else found[0] if found else None
    return (
        taking(reply, reader, args[1], SET, REMOVE, found, total - len(found)) if found else reply
    )


def srandmember(reader: KeyspaceReader, args: Args) -> Reply:
    """SRANDMEMBER key [count]: with a negative count, members may repeat."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = random_count(args, of_pairs=False)
    set_ = _set_at(reader, args[1])
    if len(args) == 2:
        return _any_one(reader, set_) if set_.count() else None
    return _some(reader, set_, count)


def sscan(reader: KeyspaceReader, args: Args) -> Reply:
    """SSCAN key cursor [MATCH pattern] [COUNT count]."""
    set_ = _set_at(reader, args[1])
    return list(scanned(args, set_.count(), set_.names, _LISTED_MAX))


_declare: Final = partial(declare, "set")
_MANY: Final = (1, -1, 1)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "sadd",
        sadd,
        -3,
        "denyoom fast write",
        "key member...",
        "Adds members to a set; gives how many are new.",
        access="RW insert",
    ),
    _declare(
        "srem", srem, -3, "fast write", "key member...", "Removes members.", access="RW delete"
    ),
    _declare(
        "sretain",
        sretain,
        -2,
        "write",
        "key [member...]",
        "Removes all members but these; gives how many it has removed.",
        since="0.11.0",
        support=Support.OWN,
        access="RW delete",
        events=Events(removed="srem"),
    ),
    _declare("scard", scard, 2, "fast readonly", "key", "Counts the members.", access="RO"),
    _declare(
        "sismember",
        sismember,
        3,
        "fast readonly",
        "key member",
        "Says whether something is a member.",
        access="RO",
    ),
    _declare(
        "smismember",
        smismember,
        -3,
        "fast readonly",
        "key member...",
        "SISMEMBER for several.",
        since="6.2.0",
    ),
    _declare(
        "smembers",
        smembers,
        2,
        "readonly",
        "key",
        "Gives all members.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "smove",
        smove,
        4,
        "fast write",
        "source destination member",
        "Moves a member to another set.",
        keys=(1, 2, 1),
        access="RW access delete, RW insert",
        events=Events(added="sadd", removed="srem"),
    ),
    _declare(
        "sunion",
        partial(_combined, combine=_union),
        -2,
        "readonly",
        "key...",
        "Gives the union of sets.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "sinter",
        partial(_combined, combine=intersection),
        -2,
        "readonly",
        "key...",
        "Gives the intersection of sets.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "sdiff",
        partial(_combined, combine=difference),
        -2,
        "readonly",
        "key...",
        "Gives the difference of sets.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "sunionstore",
        partial(_stored, combine=_union),
        -3,
        "denyoom write",
        "destination key...",
        "Stores the union of sets.",
        keys=_MANY,
        access="OW update, RO access",
        events=Events(added="sunionstore"),
    ),
    _declare(
        "sinterstore",
        partial(_stored, combine=intersection),
        -3,
        "denyoom write",
        "destination key...",
        "Stores the intersection of sets.",
        keys=_MANY,
        access="RW update, RO access",
        events=Events(added="sinterstore"),
    ),
    _declare(
        "sdiffstore",
        partial(_stored, combine=difference),
        -3,
        "denyoom write",
        "destination key...",
        "Stores the difference of sets.",
        keys=_MANY,
        access="OW update, RO access",
        events=Events(added="sdiffstore"),
    ),
    _declare(
        "sintercard",
        sintercard,
        -3,
        "movablekeys readonly",
        "numkeys key... [LIMIT limit]",
        "Counts the intersection of sets.",
        since="7.0.0",
        keys=(0, 0, 0),
        find_keys=counted_keys,
    ),
    _declare(
        "spop",
        spop,
        -2,
        "fast write",
        "key [count]",
        "Pops random members.",
        access="RW access delete",
        tips="nondeterministic_output",
    ),
    _declare(
        "srandmember",
        srandmember,
        -2,
        "readonly",
        "key [count]",
        "Gives members at random.",
        tips="nondeterministic_output",
    ),
    _declare(
        "sscan",
        sscan,
        -3,
        "readonly",
        "key cursor [MATCH pattern] [COUNT count]",
        "Lists the members, some at a time.",
        since="2.8.0",
        tips="nondeterministic_output",
    ),
)
