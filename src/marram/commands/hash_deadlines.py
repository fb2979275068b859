"""Commands on the deadlines of hash fields: the variants of HEXPIRE and HTTL, HSETEX, ...

Errors are those of Redis 7.4, and for HGETEX, HSETEX and HGETDEL those of Redis 8.0.

If a command names a field twice, the second mention sees the effect of the first. Setting a
deadline that has already passed deletes the field, and with the last field the key.

Not here: how a hash stores deadlines (foundation/coding/collections.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from marram.commands.elements import add, take
from marram.commands.grammar import EXPIRY, declare
from marram.commands.spec import (
    UNITS,
    Args,
    Command,
    CommandError,
    Events,
    Unit,
    integer,
    invalid_time,
    wrong_arity,
)
from marram.foundation.coding.batch import Batch, Change, edit
from marram.foundation.coding.collections import ADD, HASH, REMOVE, UNTIL, Hash, number
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import Reply
from marram.storage.store.clock import store_time, wall_time
from marram.storage.store.keyspace_reader import KeyspaceReader

_LATEST_MS: Final = 2**46 - 1  # as in Redis
_NO_FIELD, _NO_DEADLINE = -2, -1
_REFUSED, _DONE, _REMOVED = 0, 1, 2
_CONDITIONS: Final = (b"NX", b"XX", b"GT", b"LT")
_NO_FIELDS: Final = "ERR Mandatory argument FIELDS is missing or not at the right position"
_BAD_COUNT: Final = "ERR Number of fields must be a positive integer"
_OTHER_COUNT: Final = "ERR The `numfields` parameter must match the number of arguments"


def _hash_at(reader: KeyspaceReader, key: bytes) -> Hash:
    hash_ = reader.collection(key, HASH)
    return Hash(0) if hash_ is None else hash_


def _fields(args: Args, at: int, refusal: str = _BAD_COUNT) -> Args:
    """Parse "FIELDS numfields field [field ...]", from index `at` to the end of args."""
    if at + 1 >= len(args) or args[at].upper() != b"FIELDS":
        raise CommandError(_NO_FIELDS)
    count = integer(args[at + 1], refusal)
    if count < 1:
        raise CommandError(refusal)
    if count != len(args) - at - 2:
        raise CommandError(_OTHER_COUNT)
    return args[at + 2 :]


def _time(reader: KeyspaceReader, text: bytes, unit: Unit, command: str) -> int:
    """Parse a time argument into a deadline in ms. It is positive, but may have passed."""
    count = integer(text)
    if count < 0:
        raise CommandError("ERR invalid expire time, must be >= 0")
    since_ms = reader.now_ms if unit.relative else 0
    if count > (_LATEST_MS - since_ms) // unit.ms:
        raise invalid_time(command)
    at_ms = since_ms + count * unit.ms
    return at_ms if unit.relative else max(1, store_time(at_ms, reader.ahead_ms))


def _deadline_changes(
    reader: KeyspaceReader, key: bytes, hash_: Hash, fields: Sequence[bytes], at_ms: int
) -> list[Change]:
    """Return the changes that set the fields' deadline to `at_ms`, or clear it if that is 0.

    The fields must exist and be distinct.
    """
    if not fields:
        return []
    # The deadline has passed already, so delete the fields.
    if 0 < at_ms <= reader.now_ms:
        return [take(reader, key, HASH, REMOVE, fields, hash_.count() - len(fields))]
    time = number(at_ms)
    ops = op(UNTIL, [item for field in fields for item in (time, field)])
    return [edit(reader.keyspace, key, HASH, ops, takes_away=True)]


# -- setting ---------------------------------------------------------------------------------------


def _expire(reader: KeyspaceReader, args: Args, unit: Unit) -> Batch:
    """HEXPIRE and its variants: key time [NX | XX | GT | LT] FIELDS numfields field [field ...]."""
    hash_ = _hash_at(reader, args[1])
    at_ms = _time(reader, args[2], unit, args[0].decode().lower())
    condition = args[3].upper() if args[3].upper() in _CONDITIONS else b""
    fields = _fields(
        args, 4 if condition else 3, "ERR Parameter `numFields` should be greater than 0"
    )
    changed: dict[bytes, None] = {}
    replies = []
    for field in fields:
        # A field may be named twice, and its second mention sees the new deadline.
        before_ms = at_ms if field in changed else hash_.deadline(field)
        if not hash_.has(field) or (field in changed and at_ms <= reader.now_ms):
            replies.append(_NO_FIELD)
        elif condition and not _may_expire(condition, before_ms, at_ms):
            replies.append(_REFUSED)
        else:
            changed[field] = None
            replies.append(_REMOVED if at_ms <= reader.now_ms else _DONE)
    return Batch(replies, _deadline_changes(reader, args[1], hash_, list(changed), at_ms))


def _may_expire(condition: bytes, before_ms: int, at_ms: int) -> bool:
    """Whether the condition allows the new deadline. 0 means no expiry, and is later than any."""
    if condition == b"NX":
        return not before_ms
    if condition == b"LT":
        return not before_ms or at_ms < before_ms
    return bool(before_ms) and (condition == b"XX" or at_ms > before_ms)


def hpersist(reader: KeyspaceReader, args: Args) -> Batch:
    """HPERSIST key FIELDS numfields field [field ...]."""
    hash_ = _hash_at(reader, args[1])
    changed: dict[bytes, None] = {}
    replies = []
    for field in _fields(args, 2):
        if not hash_.has(field):
            replies.append(_NO_FIELD)
        elif field in changed or not hash_.deadline(field):
            replies.append(_NO_DEADLINE)
        else:
            changed[field] = None
            replies.append(_DONE)
    return Batch(replies, _deadline_changes(reader, args[1], hash_, list(changed), 0))


# -- reading ---------------------------------------------------------------------------------------


def _ttls(reader: KeyspaceReader, args: Args, unit: Unit) -> Reply:
    """HTTL and its variants: key FIELDS numfields field [field ...]. Seconds are rounded up."""
    hash_ = _hash_at(reader, args[1])
    replies = []
    for field in _fields(args, 2):
        at_ms = hash_.deadline(field)
        if at_ms:
            shown_ms = at_ms - reader.now_ms if unit.relative else wall_time(at_ms, reader.ahead_ms)
            replies.append(-(-shown_ms // unit.ms))
        else:
            replies.append(_NO_DEADLINE if hash_.has(field) else _NO_FIELD)
    return replies


# -- with values -----------------------------------------------------------------------------------


def hgetdel(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """HGETDEL key FIELDS numfields field [field ...]."""
    hash_ = _hash_at(reader, args[1])
    fields = _fields(args, 2)
    found = {field: hash_.get(field) for field in fields if hash_.has(field)}
    deleted = list(found)
    replies = [found.pop(field, None) for field in fields]  # null for a field's second mention
    if not deleted:
        return replies
    return Batch(
        replies, [take(reader, args[1], HASH, REMOVE, deleted, hash_.count() - len(deleted))]
    )


def hgetex(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS numfields field [field ...]."""
    hash_ = _hash_at(reader, args[1])
    option, at, at_ms = args[2].upper(), 2, 0
    if option in UNITS:
        at, at_ms = 4, _time(reader, args[3], UNITS[option], "hgetex")
    elif option == b"PERSIST":
        at = 3
    fields = _fields(args, at)
    replies = hash_.get_many(fields)
    if at == 2:
        return replies
    changed = [field for field in dict.fromkeys(fields) if hash_.has(field)]
    if not at_ms:
        changed = [field for field in changed if hash_.deadline(field)]
    elif at_ms <= reader.now_ms:
        replies = [
            None if field in fields[:place] else replies[place]
            for place, field in enumerate(fields)
        ]
    return Batch(replies, _deadline_changes(reader, args[1], hash_, changed, at_ms))


def hsetex(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """HSETEX key [FNX | FXX] [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]
    FIELDS numfields field value [field value ...]: 1, or 0 if the condition does not hold.
    """
    condition, keeps, at_ms, pairs = _hsetex_options(reader, args)
    hash_ = _hash_at(reader, args[1])
    fields = list(dict.fromkeys(pairs[::2]))
    if condition and any(hash_.has(field) != (condition == b"FXX") for field in fields):
        return 0
    # The fields would expire at once, so only delete those that exist.
    if 0 < at_ms <= reader.now_ms:
        there = [field for field in fields if hash_.has(field)]
        return Batch(1, _deadline_changes(reader, args[1], hash_, there, at_ms))
    changes = [add(reader, args[1], HASH, ADD, pairs)]
    if at_ms:
        changes += _deadline_changes(reader, args[1], hash_, fields, at_ms)
    elif keeps:
        for field in fields:
            if hash_.deadline(field):
                changes += _deadline_changes(reader, args[1], hash_, [field], hash_.deadline(field))
    return Batch(1, changes)


def _hsetex_options(reader: KeyspaceReader, args: Args) -> tuple[bytes, bool, int, Args]:
    """Parse HSETEX into (condition, KEEPTTL, the deadline or 0, fields and values in turn)."""
    condition, expiry, at_ms, at = b"", b"", 0, 2
    while at < len(args):
        option = args[at].upper()
        if option == b"FIELDS":
            if at >= len(args) - 3:
                raise wrong_arity("hsetex")
            refusal = "ERR invalid number of fields"
            count = integer(args[at + 1], refusal)
            if not 0 < count < 2**31:
                raise CommandError(refusal)
            if 2 * count != len(args) - at - 2:
                raise wrong_arity("hsetex")
            return condition, expiry == b"KEEPTTL", at_ms, args[at + 2 :]
        if option in (b"FNX", b"FXX"):
            if condition:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            condition = option
        elif option in UNITS or option == b"KEEPTTL":
            if expiry:
                raise CommandError(
                    "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
                )
            expiry = option
            if option in UNITS:
                at += 1
                if at == len(args):
                    raise CommandError("ERR missing expire time")
                at_ms = _time(reader, args[at], UNITS[option], "hsetex")
        else:
            raise CommandError(f"ERR unknown argument: {args[at].decode('utf-8', 'replace')}")
        at += 1
    raise wrong_arity("hsetex")


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(
    declare, "hash", since="7.4.0", events=Events(added="hset", removed="hdel")
)
_FIELDS: Final = "FIELDS numfields field..."
_IF: Final = f"[NX|XX|GT|LT] {_FIELDS}"
_IN_S, _IN_MS, _AT_S, _AT_MS = (UNITS[name] for name in (b"EX", b"PX", b"EXAT", b"PXAT"))

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "hexpire",
        partial(_expire, unit=_IN_S),
        -6,
        "denyoom fast write",
        f"key seconds {_IF}",
        "Sets the time to live of fields, in seconds.",
        access="RW access update",
    ),
    _declare(
        "hpexpire",
        partial(_expire, unit=_IN_MS),
        -6,
        "denyoom fast write",
        f"key milliseconds {_IF}",
        "Sets the time to live of fields, in milliseconds.",
        access="RW access update",
    ),
    _declare(
        "hexpireat",
        partial(_expire, unit=_AT_S),
        -6,
        "denyoom fast write",
        f"key unix-time-seconds {_IF}",
        "Makes fields expire at a Unix time, in seconds.",
        access="RW access update",
    ),
    _declare(
        "hpexpireat",
        partial(_expire, unit=_AT_MS),
        -6,
        "denyoom fast write",
        f"key unix-time-milliseconds {_IF}",
        "Makes fields expire at a Unix time, in ms.",
        access="RW access update",
    ),
    _declare(
        "hpersist",
        hpersist,
        -5,
        "fast write",
        f"key {_FIELDS}",
        "Removes the time to live of fields.",
        access="RW access update",
    ),
    _declare(
        "httl",
        partial(_ttls, unit=_IN_S),
        -5,
        "fast readonly",
        f"key {_FIELDS}",
        "Gives the time to live of fields, in seconds.",
    ),
    _declare(
        "hpttl",
        partial(_ttls, unit=_IN_MS),
        -5,
        "fast readonly",
        f"key {_FIELDS}",
        "Gives the time to live of fields, in milliseconds.",
    ),
    _declare(
        "hexpiretime",
        partial(_ttls, unit=_AT_S),
        -5,
        "fast readonly",
        f"key {_FIELDS}",
        "Gives the Unix time at which fields expire, in seconds.",
    ),
    _declare(
        "hpexpiretime",
        partial(_ttls, unit=_AT_MS),
        -5,
        "fast readonly",
        f"key {_FIELDS}",
        "Gives the Unix time at which fields expire, in milliseconds.",
    ),
    _declare(
        "hgetdel",
        hgetdel,
        -5,
        "fast write",
        f"key {_FIELDS}",
        "Gives the values of some fields, and removes these.",
        since="8.0.0",
        access="RW access update",
    ),
    _declare(
        "hgetex",
        hgetex,
        -5,
        "fast write",
        f"key [{EXPIRY}|PERSIST] {_FIELDS}",
        "Gives the values of some fields, and may change their time to live.",
        since="8.0.0",
        access="RW access update",
    ),
    _declare(
        "hsetex",
        hsetex,
        -6,
        "denyoom fast write",
        f"key [FNX|FXX] [{EXPIRY}|KEEPTTL] FIELDS numfields (field value)...",
        "Sets fields of a hash, and their time to live.",
        since="8.0.0",
        access="RW access update",
    ),
)
