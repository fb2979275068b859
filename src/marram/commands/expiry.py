"""Commands on the deadlines of keys: the variants of EXPIRE and TTL, and PERSIST.

Changing a deadline logs only the deadline, never the value. Setting one that has already passed
deletes the key. Replies and errors are those of Redis 7.0.

Not here: parsing the expiry options of SET (spec.py), the deadlines of fields (hash_deadlines.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, CommandError, integer, invalid_time
from marram.foundation.coding.batch import Batch, delete_of, expire
from marram.foundation.coding.entry import MAX_MS, deadline_of
from marram.foundation.protocol.replies import Reply
from marram.storage.store.clock import store_time, wall_time
from marram.storage.store.keyspace_reader import KeyspaceReader

_MIN_MS: Final = -MAX_MS - 1

# -- setting -------------------------------------------------------------------------------------


def expire_in_s(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """EXPIRE key seconds [NX | XX | GT | LT]."""
    return _expire(reader, args, 1000, True, "expire")


def expire_in_ms(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """PEXPIRE key milliseconds [NX | XX | GT | LT]."""
    return _expire(reader, args, 1, True, "pexpire")


def expire_at_s(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """EXPIREAT key unix-time-seconds [NX | XX | GT | LT]."""
    return _expire(reader, args, 1000, False, "expireat")


def expire_at_ms(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """PEXPIREAT key unix-time-milliseconds [NX | XX | GT | LT]."""
    return _expire(reader, args, 1, False, "pexpireat")


_EXPIRE_OPTIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT"))


def _expire(
    reader: KeyspaceReader, args: Args, unit_ms: int, is_relative: bool, name: str
) -> Reply | Batch:
    options = _expire_options(args) if len(args) > 3 else None
    given = integer(args[2])
    count = given * unit_ms
    at_ms = count + reader.now_ms if is_relative else store_time(count, reader.ahead_ms)
    if not _MIN_MS <= count <= MAX_MS or at_ms > MAX_MS:
        raise invalid_time(name)
    key = args[1]
    entry = reader.stored(key)
    if entry is None or (options and not _may_expire(options, deadline_of(entry), at_ms)):
        return 0
    if at_ms <= reader.now_ms:
        return delete_of(1, reader.keyspace, key)
    return Batch(1, [expire(reader.keyspace, key, at_ms)])


def _expire_options(args: Args) -> frozenset[bytes]:
    options = frozenset(given.upper() for given in args[3:])
    for given in args[3:]:
        if given.upper() not in _EXPIRE_OPTIONS:
            text = given.decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Unsupported option {text}")
    if b"NX" in options and len(options) > 1:
        raise CommandError("ERR NX and XX, GT or LT options at the same time are not compatible")
    if b"GT" in options and b"LT" in options:
        raise CommandError("ERR GT and LT options at the same time are not compatible")
    return options


def _may_expire(options: frozenset[bytes], old_ms: int, at_ms: int) -> bool:
    """Whether the options allow the new deadline. 0 means no expiry, and is later than any."""
    if b"NX" in options:
        return not old_ms
    if b"XX" in options and not old_ms:
        return False
    if b"GT" in options:
        return bool(old_ms) and at_ms > old_ms
    if b"LT" in options:
        return not old_ms or at_ms < old_ms
    return True


def persist(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """PERSIST key: drops its deadline."""
    entry = reader.entry(args[1])
    if entry is None or not entry.deadline_ms:
        return 0
    return Batch(1, [expire(reader.keyspace, args[1], 0)])


# -- reading ---------------------------------------------------------------------------------------


def ttl(reader: KeyspaceReader, args: Args) -> Reply:
    """TTL key: seconds left, rounded; -1 without a deadline, -2 without the key."""
    left_ms = pttl(reader, args)
    return (left_ms + 500) // 1000 if left_ms >= 0 else left_ms


def pttl(reader: KeyspaceReader, args: Args) -> int:
    """PTTL key: milliseconds left; -1 without a deadline, -2 without the key."""
    entry = reader.peek(args[1])
    if entry is None:
        return -2
    return entry.deadline_ms - reader.now_ms if entry.deadline_ms else -1


def expiretime(reader: KeyspaceReader, args: Args) -> Reply:
    """EXPIRETIME key: the deadline, seconds since 1970, rounded; -1, -2 as TTL."""
    at_ms = pexpiretime(reader, args)
    return (at_ms + 500) // 1000 if at_ms >= 0 else at_ms


def pexpiretime(reader: KeyspaceReader, args: Args) -> int:
    """PEXPIRETIME key: the deadline, ms since 1970; -1, -2 as PTTL."""
    entry = reader.peek(args[1])
    if entry is None:
        return -2
    return wall_time(entry.deadline_ms, reader.ahead_ms) or -1


# -- declarations ----------------------------------------------------------------------------------


_declare: Final = partial(declare, "generic")
_expiring: Final = partial(
    _declare,
    access="RW update",
    note="The options are those of 7.0; a time that has passed removes the key.",
)
_IF: Final = "[condition: NX|XX|GT|LT]"

COMMANDS: Final = (
    _expiring(
        "expire",
        expire_in_s,
        -3,
        "fast write",
        f"key seconds {_IF}",
        "Sets a key's time to live, in seconds.",
    ),
    _expiring(
        "pexpire",
        expire_in_ms,
        -3,
        "fast write",
        f"key milliseconds {_IF}",
        "Sets a key's time to live, in milliseconds.",
        since="2.6.0",
    ),
    _expiring(
        "expireat",
        expire_at_s,
        -3,
        "fast write",
        f"key unix-time-seconds {_IF}",
        "Makes a key expire at a Unix time, in seconds.",
        since="1.2.0",
    ),
    _expiring(
        "pexpireat",
        expire_at_ms,
        -3,
        "fast write",
        f"key unix-time-milliseconds {_IF}",
        "Makes a key expire at a Unix time, in milliseconds.",
        since="2.6.0",
    ),
    _declare(
        "ttl",
        ttl,
        2,
        "fast readonly",
        "key",
        "Gives a key's time to live, in seconds.",
        tips="nondeterministic_output",
    ),
    _declare(
        "pttl",
        pttl,
        2,
        "fast readonly",
        "key",
        "Gives a key's time to live, in milliseconds.",
        since="2.6.0",
        tips="nondeterministic_output",
    ),
    _declare(
        "expiretime",
        expiretime,
        2,
        "fast readonly",
        "key",
        "Gives the Unix time at which a key expires, in seconds.",
        since="7.0.0",
    ),
    _declare(
        "pexpiretime",
        pexpiretime,
        2,
        "fast readonly",
        "key",
        "Gives the Unix time at which a key expires, in milliseconds.",
        since="7.0.0",
    ),
    _declare(
        "persist",
        persist,
        2,
        "write fast",
        "key",
        "Removes the time to live.",
        since="2.2.0",
        access="RW update",
    ),
)
