"""Commands on hashes: HSET, HGET, HGETALL, HINCRBY, ...

Not here: the commands on the deadlines of fields (hash_deadlines.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands import long_double
from marram.commands.elements import (
    adding,
    by_presence,
    random_count,
    sample,
    scanned,
    taking,
)
from marram.commands.grammar import declare
from marram.commands.spec import (
    NOT_A_FLOAT,
    SYNTAX,
    Args,
    Command,
    CommandError,
    integer,
    wrong_arity,
)
from marram.foundation.coding.batch import Batch, edit_of
from marram.foundation.coding.collections import ADD, HASH, REMOVE, UNTIL, Hash, number
from marram.foundation.native.bulks import ARRAY, MAP
from marram.foundation.native.digits import decimal
from marram.foundation.native.elements import NAMES, VALUES, op
from marram.foundation.protocol.replies import OK, Pairs, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_LISTED_MAX: Final = 512  # HSCAN returns a hash of up to this many fields in one call
_MIN, _MAX = -(2**63), 2**63 - 1


_EMPTY: Final = Hash(0)


def _hash_at(reader: KeyspaceReader, key: bytes) -> Hash:
    """The hash at a key, or an empty one if the key is missing. Don't modify it."""
    hash_ = reader.collection(key, HASH)
    return _EMPTY if hash_ is None else hash_


def _check_pairs(args: Args) -> None:
    if len(args) % 2:
        raise wrong_arity(args[0].decode().lower())


def hset(reader: KeyspaceReader, args: Args) -> Batch:
    """HSET key field value [field value ...]: how many fields are new."""
    _check_pairs(args)
    hash_ = _hash_at(reader, args[1])
    # HOT: a single field needs no check for duplicates.
    if len(args) == 4:
        count = 0 if hash_.has(args[2]) else 1
    else:
        count = len({field for field in args[2::2] if not hash_.has(field)})
    return adding(count, reader, args[1], HASH, ADD, args, 2)


def hmset(reader: KeyspaceReader, args: Args) -> Batch:
    """HMSET key field value [field value ...]."""
    _check_pairs(args)
    _hash_at(reader, args[1])  # raises WrongType if the key has another type
    return adding(OK, reader, args[1], HASH, ADD, args, 2)


def hsetnx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """HSETNX key field value."""
    if _hash_at(reader, args[1]).has(args[2]):
        return 0
    return adding(1, reader, args[1], HASH, ADD, args[2:])


def hget(reader: KeyspaceReader, args: Args) -> Reply:
    """HGET key field."""
    return _hash_at(reader, args[1]).get(args[2])


def hmget(reader: KeyspaceReader, args: Args) -> Reply:
    """HMGET key field [field ...]."""
    return _hash_at(reader, args[1]).get_many(args[2:])


def hgetall(reader: KeyspaceReader, args: Args) -> Reply:
    """HGETALL key."""
    return _hash_at(reader, args[1]).bulks(NAMES | VALUES, MAP)


def hkeys(reader: KeyspaceReader, args: Args) -> Reply:
    """HKEYS key."""
    return _hash_at(reader, args[1]).bulks(NAMES, ARRAY)


def hvals(reader: KeyspaceReader, args: Args) -> Reply:
    """HVALS key."""
    return _hash_at(reader, args[1]).bulks(VALUES, ARRAY)


def hlen(reader: KeyspaceReader, args: Args) -> Reply:
    """HLEN key."""
    return _hash_at(reader, args[1]).count()


def hexists(reader: KeyspaceReader, args: Args) -> Reply:
    """HEXISTS key field."""
    return int(_hash_at(reader, args[1]).has(args[2]))


def hstrlen(reader: KeyspaceReader, args: Args) -> Reply:
    """HSTRLEN key field."""
    return len(_hash_at(reader, args[1]).get(args[2]) or b"")


def hdel(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """HDEL key field [field ...]: how many fields were deleted."""
    hash_ = _hash_at(reader, args[1])
    found = by_presence(hash_, args, True)
    if not found:
        return 0
    left = hash_.count() - len(found)
    return taking(len(found), reader, args[1], HASH, REMOVE, found, left)


def hincrby(reader: KeyspaceReader, args: Args) -> Batch:
    """HINCRBY key field increment."""
    increment = integer(args[3])
    hash_ = _hash_at(reader, args[1])
    value = hash_.get(args[2])
    total = 0 if value is None else integer(value, "ERR hash value is not an integer")
    total += increment
    if not _MIN <= total <= _MAX:
        raise CommandError("ERR increment or decrement would overflow")
    return _replacing(total, reader, args, hash_, decimal(b"", total, b""))


def hincrbyfloat(reader: KeyspaceReader, args: Args) -> Batch:
    """HINCRBYFLOAT key field increment."""
    increment = _float(args[3], NOT_A_FLOAT)
    hash_ = _hash_at(reader, args[1])
    value = hash_.get(args[2])
    before = long_double.ZERO if value is None else _float(value, "ERR hash value is not a float")
    try:
        text = long_double.to_text(long_double.add(before, increment))
    except long_double.Infinite:
        raise CommandError("ERR increment would produce NaN or Infinity") from None
    return _replacing(text, reader, args, hash_, text)


def _replacing(
    reply: Reply, reader: KeyspaceReader, args: Args, hash_: Hash, value: bytes
) -> Batch:
    """The batch that sets the field args[2] to `value`, and keeps the field's deadline."""
    at_ms = hash_.deadline(args[2])
    # HOT: the field has no deadline to keep, so one op is enough.
    if not at_ms:
        return adding(reply, reader, args[1], HASH, ADD, [args[2], value])
    ops = op(ADD, [args[2], value]) + op(UNTIL, [number(at_ms), args[2]])
    return edit_of(reply, reader.keyspace, args[1], HASH, ops, False)


def _float(text: bytes, refusal: str) -> long_double.Number:
    try:
        return long_double.parse(text)
    except long_double.Infinite:
        raise CommandError("ERR value is NaN or Infinity") from None
    except ValueError:
        raise CommandError(refusal) from None


def hrandfield(reader: KeyspaceReader, args: Args) -> Reply:
    """HRANDFIELD key [count [WITHVALUES]]."""
    if len(args) > 4 or (len(args) == 4 and args[3].upper() != b"WITHVALUES"):
        raise CommandError(SYNTAX)
    count = random_count(args, of_pairs=len(args) == 4)
    hash_ = _hash_at(reader, args[1])
    if not hash_.count():
        return None if len(args) == 2 else []
    found = _sample_fields(reader, hash_, count)
    if len(args) == 2:
        return found[0]
    return found if len(args) == 3 else Pairs([(field, hash_.get(field)) for field in found])


def _sample_fields(reader: KeyspaceReader, hash_: Hash, count: int) -> list[bytes]:
    """sample() for the fields of a hash.

    Expired fields may still be stored, and leaving them out means listing all the others. So if
    few have expired and few are wanted, draw from all stored fields, and retry on an expired one.
    """
    stored, total = hash_.stored(), hash_.count()
    if stored is hash_ or 2 * total < stored.count() or abs(count) > total // 16:
        return sample(reader, total, hash_.names, count)
    found: list[bytes] = []
    seen: set[bytes] = set()
    while len(found) < abs(count):
        (field,) = sample(reader, stored.count(), stored.names, 1)
        if hash_.has(field) and field not in seen:
            found.append(field)
            if count > 0:
                seen.add(field)
    return found


def hscan(reader: KeyspaceReader, args: Args) -> Reply:
    """HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]."""
    at = 3
    while at < len(args) and args[at].upper() != b"NOVALUES":
        at += 2
    has_values, args = at >= len(args), [*args[:at], *args[at + 1 :]]
    hash_ = _hash_at(reader, args[1])
    # Scan the stored hash, whose indexes include expired fields, so that cursors stay valid.
    stored = hash_.stored()
    cursor, fields = scanned(args, stored.count(), stored.names, _LISTED_MAX)
    found = []
    for at, value in enumerate(hash_.get_many(fields)):
        if value is not None:
            found.append(fields[at])
            found.append(value)
    return [cursor, found if has_values else found[::2]]


_declare: Final = partial(declare, "hash", since="2.0.0")

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "hset",
        hset,
        -4,
        "denyoom fast write",
        "key (field value)...",
        "Sets fields of a hash; gives how many are new.",
        access="RW update",
    ),
    _declare(
        "hmset",
        hmset,
        -4,
        "denyoom fast write",
        "key (field value)...",
        "Sets fields of a hash.",
        access="RW update",
        events="hset",
    ),
    _declare(
        "hsetnx",
        hsetnx,
        4,
        "denyoom fast write",
        "key field value",
        "Sets a field that is not there yet.",
        access="RW insert",
        events="hset",
    ),
    _declare("hget", hget, 3, "fast readonly", "key field", "Gives a field's value."),
    _declare(
        "hmget", hmget, -3, "fast readonly", "key field...", "Gives the values of some fields."
    ),
    _declare(
        "hgetall",
        hgetall,
        2,
        "readonly",
        "key",
        "Gives all fields with their values.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "hkeys",
        hkeys,
        2,
        "readonly",
        "key",
        "Gives the names of all fields.",
        tips="nondeterministic_output_order",
    ),
    _declare(
        "hvals",
        hvals,
        2,
        "readonly",
        "key",
        "Gives the values of all fields.",
        tips="nondeterministic_output_order",
    ),
    _declare("hlen", hlen, 2, "fast readonly", "key", "Counts the fields.", access="RO"),
    _declare(
        "hexists",
        hexists,
        3,
        "fast readonly",
        "key field",
        "Says whether a field is there.",
        access="RO",
    ),
    _declare(
        "hstrlen",
        hstrlen,
        3,
        "fast readonly",
        "key field",
        "Gives the length of a value.",
        since="3.2.0",
        access="RO",
    ),
    _declare("hdel", hdel, -3, "fast write", "key field...", "Removes fields.", access="RW delete"),
    _declare(
        "hincrby",
        hincrby,
        4,
        "denyoom fast write",
        "key field increment",
        "Adds an integer to a field.",
        access="RW access update",
    ),
    _declare(
        "hincrbyfloat",
        hincrbyfloat,
        4,
        "denyoom fast write",
        "key field increment",
        "Adds a decimal fraction to a field.",
        since="2.6.0",
        access="RW access update",
    ),
    _declare(
        "hrandfield",
        hrandfield,
        -2,
        "readonly",
        "key [count [WITHVALUES]]",
        "Gives fields at random.",
        since="6.2.0",
        tips="nondeterministic_output",
    ),
    _declare(
        "hscan",
        hscan,
        -3,
        "readonly",
        "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        "Lists the fields, some at a time.",
        since="2.8.0",
        tips="nondeterministic_output",
    ),
)
