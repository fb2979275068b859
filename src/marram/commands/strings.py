"""Commands on whole strings and their parts: SET, GET, MSET, APPEND, GETRANGE, ...

Replies and errors are those of Redis 7.0, byte for byte.

SET without options, GET and MSET make up most of a server's load, so their handlers do as little
as possible. benchmarks/hot_paths.py counts the instructions of SET and GET.

Not here: INCR and similar commands (counters.py), LCS (lcs.py), bit operations (bitmaps.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import EXPIRY, declare
from marram.commands.spec import (
    SYNTAX,
    UNITS,
    Args,
    CommandError,
    Events,
    Support,
    Unit,
    deadline,
    following,
    integer,
    wrong_arity,
)
from marram.commands.values import check_size, overwrite, string_entry
from marram.foundation.coding.batch import Batch, delete_of, expire, put_of, puts_of
from marram.foundation.coding.entry import WrongType
from marram.foundation.protocol.replies import OK, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

# Compiled and interpreted code differ in a few places: foundation/interpreted.py explains how.
if False:  # only Cython takes this branch
    import cython
else:
    from marram.foundation import interpreted as cython

# -- reading ---------------------------------------------------------------------------------------


def get(reader: KeyspaceReader, args: Args) -> Reply:
    """GET key."""
    return reader.string(args[1])


def mget(reader: KeyspaceReader, args: Args) -> Reply:
    """MGET key ...: null for a missing key, and for one of another type."""
    try:
        return [reader.string(key) for key in args[1:]]
    except WrongType:
        return [_string_or_none(reader, key) for key in args[1:]]


def _string_or_none(reader: KeyspaceReader, key: bytes) -> bytes | None:
    try:
        return reader.string(key)
    except WrongType:
        return None


def strlen(reader: KeyspaceReader, args: Args) -> Reply:
    """STRLEN key."""
    return len(reader.string(args[1]) or b"")


def getrange(reader: KeyspaceReader, args: Args) -> Reply:
    """GETRANGE key start end: both ends included, negative ones count from the end."""
    start = integer(args[2])
    end = integer(args[3])
    value = reader.string(args[1]) or b""
    size = len(value)
    if start < 0 and end < start:
        # A reversed range of negative indexes is empty, even if both would be clamped to 0.
        return b""
    start = max(start + size, 0) if start < 0 else start
    end = max(end + size, 0) if end < 0 else end
    return value[start : end + 1]


# -- SET -------------------------------------------------------------------------------------------


def set_(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SET key value, and its options."""
    if len(args) == 3:
        return put_of(OK, reader.keyspace, args[1], args[2])
    return _set_with_options(reader, args)


@cython.freelist(8)
@cython.no_gc
@cython.cclass
class _SetOptions:
    """The parsed options of SET.

    condition: NX, XX, IFEQ, IFNE or b"". operand: the value that IFEQ or IFNE compares with.
    expiry: EX, PX, EXAT, PXAT, KEEPTTL or b"". unit, time: the unit and argument of the first four.
    get: reply with the old value.
    """

    __slots__ = ("condition", "expiry", "get", "operand", "time", "unit")

    def __init__(self) -> None:
        self.condition = self.operand = self.expiry = self.time = b""
        self.get: bool = False
        self.unit: Unit | None = None


_UNITS = UNITS  # an alias, which strings.pxd declares as a dict
_COMPARING: Final = frozenset((b"IFEQ", b"IFNE"))
_SET_CONDITIONS: Final = _COMPARING | {b"NX", b"XX"}
# HOT: the usual spellings of each option. A lookup here avoids the allocation in upper().
_SPELLED = {
    spelled: word
    for word in (*UNITS, *_SET_CONDITIONS, b"KEEPTTL", b"GET")
    for spelled in (word, word.lower())
}


def _set_options(args: Args) -> _SetOptions:
    """Parse the options after SET's value. Raises CommandError."""
    options = _SetOptions()
    at, count = 3, len(args)
    while at < count:
        option = _SPELLED.get(args[at]) or args[at].upper()
        at += 1
        unit = _UNITS.get(option)
        argument = b""
        if unit is not None or option in _COMPARING:
            if at == count:
                raise CommandError(SYNTAX)
            argument = args[at]
            at += 1
        # The same option twice is fine, and the last one counts.
        if (unit is not None or option == b"KEEPTTL") and options.expiry in (b"", option):
            options.expiry, options.unit, options.time = option, unit, argument
        elif option == b"GET":
            options.get = True
        elif option in _SET_CONDITIONS and options.condition in (b"", option):
            options.condition, options.operand = option, argument
        else:
            raise CommandError(SYNTAX)
    return options


def _set_with_options(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    options = _set_options(args)
    key, unit = args[1], options.unit
    at_ms = 0
    if unit is not None:
        at_ms = deadline(options.time, unit, reader, "set")
    entry = None
    if options.get or options.condition in _COMPARING:
        entry = string_entry(reader, key)
    elif options.condition or options.expiry == b"KEEPTTL":
        entry = reader.entry(key)
    previous = None if entry is None else entry.value
    if options.expiry == b"KEEPTTL" and entry is not None:
        at_ms = entry.deadline_ms
    if not _allows(options, previous):
        return previous if options.get else None
    reply = previous if options.get else OK
    if 0 < at_ms <= reader.now_ms:  # the value has expired already
        return delete_of(reply, reader.keyspace, key)
    return put_of(reply, reader.keyspace, key, args[2], at_ms)


def _allows(options: _SetOptions, previous: bytes | None) -> bool:
    """Whether SET's condition holds for the key's current value."""
    condition = options.condition
    if condition == b"NX":
        return previous is None
    if condition == b"XX":
        return previous is not None
    if condition == b"IFEQ":
        return previous == options.operand
    if condition == b"IFNE":
        return previous != options.operand
    return True


def setnx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SETNX key value."""
    if reader.exists(args[1]):
        return 0
    return put_of(1, reader.keyspace, args[1], args[2])


def setex(reader: KeyspaceReader, args: Args) -> Batch:
    """SETEX key seconds value."""
    at_ms = deadline(args[2], UNITS[b"EX"], reader, "setex")
    return put_of(OK, reader.keyspace, args[1], args[3], at_ms)


def psetex(reader: KeyspaceReader, args: Args) -> Batch:
    """PSETEX key milliseconds value."""
    at_ms = deadline(args[2], UNITS[b"PX"], reader, "psetex")
    return put_of(OK, reader.keyspace, args[1], args[3], at_ms)


# -- several keys ----------------------------------------------------------------------------------


def mset(reader: KeyspaceReader, args: Args) -> Batch:
    """MSET key value ...: if a key is named twice, its last value wins."""
    return _puts(OK, reader, args, "mset")


def msetnx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """MSETNX key value ...: sets all keys, or none if any of them exists."""
    batch = _puts(1, reader, args, "msetnx")
    return 0 if any(map(reader.exists, args[1::2])) else batch


def _puts(reply: Reply, reader: KeyspaceReader, args: Args, name: str) -> Batch:
    if len(args) % 2 == 0:
        raise wrong_arity(name)
    return puts_of(reply, reader.keyspace, list(args[1::2]), list(args[2::2]))


# -- reading and writing ---------------------------------------------------------------------------


def getset(reader: KeyspaceReader, args: Args) -> Batch:
    """GETSET key value: the new value has no deadline."""
    previous = reader.string(args[1])
    return put_of(previous, reader.keyspace, args[1], args[2])


def getdel(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """GETDEL key."""
    value = reader.string(args[1])
    return None if value is None else delete_of(value, reader.keyspace, args[1])


def getex(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]."""
    expiry = time = b""
    words = iter(args[2:])
    for given in words:
        option = given.upper()
        if not (option in UNITS or option == b"PERSIST") or expiry not in (b"", option):
            raise CommandError(SYNTAX)
        expiry = option
        time = following(words) if option in UNITS else b""
    key = args[1]
    entry = string_entry(reader, key)
    if entry is None:
        # As in Redis, a missing key is answered before the time is validated.
        return None
    if expiry == b"PERSIST" and entry.deadline_ms:
        return Batch(entry.value, [expire(reader.keyspace, key, 0)])
    if expiry in UNITS:
        at_ms = deadline(time, UNITS[expiry], reader, "getex")
        if at_ms <= reader.now_ms:
            return delete_of(entry.value, reader.keyspace, key)
        return Batch(entry.value, [expire(reader.keyspace, key, at_ms)])
    return entry.value


def append(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """APPEND key value."""
    key, data = args[1], args[2]
    entry = string_entry(reader, key)
    size = 0 if entry is None else len(entry.value)
    check_size(size + len(data))
    if entry is not None and not data:
        return size
    return Batch(size + len(data), overwrite(reader, key, entry, size, data))


def setrange(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SETRANGE key offset value: empty data changes nothing and creates nothing."""
    offset = integer(args[2])
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    key, data = args[1], args[3]
    entry = string_entry(reader, key)
    size = 0 if entry is None else len(entry.value)
    if not data:
        return size
    check_size(offset + len(data))
    return Batch(max(size, offset + len(data)), overwrite(reader, key, entry, offset, data))


def delex(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """DELEX key [IFEQ value | IFNE value]: remove it if it exists and the condition holds."""
    if len(args) == 2:
        exists = reader.exists(args[1])
    elif len(args) == 4 and args[2].upper() in (b"IFEQ", b"IFNE"):
        value = reader.string(args[1])
        exists = value is not None and (value == args[3]) == (args[2].upper() == b"IFEQ")
    else:
        raise CommandError(SYNTAX)
    return delete_of(1, reader.keyspace, args[1]) if exists else 0


# -- declarations ----------------------------------------------------------------------------------


def _set_access(args: Args) -> list[str]:
    """SET reads its key only with the options GET, IFEQ and IFNE."""
    try:
        options = _set_options(args)
        reads = options.get or options.condition in _COMPARING
    except CommandError:
        # As in Redis, NOPERM comes before a syntax error, so guess the access from the words.
        reads = b"GET" in [word.upper() for word in args[3:]]
    return ["RW access update" if reads else "OW update"]


def _set_events(args: Args) -> Events:
    """The notifications of SET. With KEEPTTL, it sends no "expire" event."""
    return Events(added="set", expire=b"KEEPTTL" not in [word.upper() for word in args[3:]])


_declare: Final = partial(declare, "string")

COMMANDS: Final = (
    _declare(
        "set",
        set_,
        -3,
        "write denyoom",
        "key value [condition: NX|XX|IFEQ comparison-value|IFNE comparison-value] [GET] "
        f"[expiration: {EXPIRY}|KEEPTTL]",
        "Stores a string, on a condition or with a time to live where asked.",
        complexity="O(1)",
        note="Adds IFEQ and IFNE, as later versions of Redis and Valkey have them.",
        access="RW access update variable_flags",
        find_access=_set_access,
        events=_set_events,
    ),
    _declare("get", get, 2, "readonly fast", "key", "Gives the string at a key.", counts_hits=True),
    _declare(
        "getdel",
        getdel,
        2,
        "write fast",
        "key",
        "Gives the string at a key and removes the key.",
        since="6.2.0",
        access="RW access delete",
        keymiss=True,
        counts_hits=True,
    ),
    _declare(
        "getex",
        getex,
        -2,
        "write fast",
        f"key [expiration: {EXPIRY}|PERSIST]",
        "Gives the string at a key and sets or removes its time to live.",
        since="6.2.0",
        access="RW access update",
        keymiss=True,
        counts_hits=True,
    ),
    _declare(
        "getset",
        getset,
        3,
        "write denyoom fast",
        "key value",
        "Stores a string and gives the one before; SET with GET says the same.",
        access="RW access update",
        keymiss=True,
    ),
    _declare(
        "setnx",
        setnx,
        3,
        "write denyoom fast",
        "key value",
        "Stores a string where the key does not exist.",
        access="OW insert",
    ),
    _declare(
        "setex",
        setex,
        4,
        "write denyoom",
        "key seconds value",
        "Stores a string that lives for some seconds.",
        since="2.0.0",
        complexity="O(1)",
        access="OW update",
        events=Events(added="set", expire=True),
    ),
    _declare(
        "psetex",
        psetex,
        4,
        "write denyoom",
        "key milliseconds value",
        "Stores a string that lives for some milliseconds.",
        since="2.6.0",
        complexity="O(1)",
        access="OW update",
        events=Events(added="set", expire=True),
    ),
    _declare(
        "mget",
        mget,
        -2,
        "readonly fast",
        "key...",
        "Gives the strings at several keys.",
        complexity="O(N) for N keys",
        tips="request_policy:multi_shard",
        counts_hits=True,
    ),
    _declare(
        "mset",
        mset,
        -3,
        "write denyoom",
        "(data: key value)...",
        "Stores several strings at once.",
        since="1.0.1",
        complexity="O(N) for N keys",
        keys=(1, -1, 2),
        access="OW update",
        tips="request_policy:multi_shard response_policy:all_succeeded",
    ),
    _declare(
        "msetnx",
        msetnx,
        -3,
        "write denyoom",
        "(data: key value)...",
        "Stores several strings at once, if none of the keys exists.",
        since="1.0.1",
        complexity="O(N) for N keys",
        keys=(1, -1, 2),
        access="OW insert",
        tips="request_policy:multi_shard response_policy:agg_min",
    ),
    _declare(
        "append",
        append,
        3,
        "write denyoom fast",
        "key value",
        "Adds bytes to the end of a string.",
        since="2.0.0",
        complexity="O(1), amortized; interpreted, O(N) for a string of N bytes",
        access="RW insert",
        events="append",
    ),
    _declare(
        "strlen",
        strlen,
        2,
        "readonly fast",
        "key",
        "Gives the length of a string, bytes.",
        since="2.2.0",
        access="RO",
    ),
    _declare(
        "getrange",
        getrange,
        4,
        "readonly",
        "key start end:integer",
        "Gives part of a string.",
        since="2.4.0",
        complexity="O(N) for N bytes given",
    ),
    _declare(
        "substr",
        getrange,
        4,
        "readonly",
        "key start end:integer",
        "Gives part of a string; the old name of GETRANGE.",
        complexity="O(N) for N bytes given",
    ),
    _declare(
        "setrange",
        setrange,
        4,
        "write denyoom",
        "key offset value",
        "Overwrites part of a string, growing it with zeros where needed.",
        since="2.2.0",
        complexity="O(1), amortized; interpreted, O(N) for a string of N bytes",
        access="RW update",
        events="setrange",
    ),
    _declare(
        "delex",
        delex,
        -2,
        "write fast",
        "key [condition: IFEQ comparison-value|IFNE comparison-value]",
        "Removes a key, where asked only if its string equals, or differs from, a value.",
        since="8.4.0",
        support=Support.PARTIAL,
        note="IFEQ and IFNE; not the digest forms IFDEQ and IFDNE.",
        access="RW access update",
    ),
)
