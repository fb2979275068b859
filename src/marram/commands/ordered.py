"""marram's own data commands: SCANRANGE, CAS (compare-and-set) and COMMITIF (conditional batch).

* A bound of SCANRANGE is a key, whatever its bytes. Only "", which is not a valid key, means
  "no bound".
* SCANRANGE's reply is empty only if the rest of the range is. A reply shorter than LIMIT does not
  mean that the range has ended.
* CAS and COMMITIF are atomic: they make all their changes or none.

Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from marram.commands.grammar import (
    EXPIRY,
    KEY,
    VALUE,
    block,
    one_of,
    optional,
    repeated,
    word,
)
from marram.commands.spec import (
    SYNTAX,
    UNITS,
    Arg,
    Args,
    Command,
    CommandError,
    Reply,
    Support,
    counted,
    deadline,
    flags,
    following,
    integer,
    wall_deadline,
)
from marram.commands.values import string_entry, write
from marram.foundation.coding.batch import Batch, Change, delete
from marram.foundation.coding.entry import is_string, string_of
from marram.storage.store.clock import store_time
from marram.storage.store.view import View

DEFAULT_LIMIT: Final = 1000
_MAX_LIMIT: Final = 100_000
MAX_ANSWER_BYTES: Final = 16 << 20
"""A reply ends early once its keys and values reach this size."""
SLICE: Final = 256
"""How many keys are fetched from the view at a time."""


# -- SCANRANGE -------------------------------------------------------------------------------------


class _Range(NamedTuple):
    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool
    keys_only: bool


def scanrange(view: View, args: Args) -> Reply:
    """SCANRANGE start stop [LIMIT n] [REV] [KEYS]: [key, value, ...] of [start, stop) in order.

    Collections are skipped, because they have no string value. KEYS returns only the keys, and
    includes those of collections. REV reverses the order; the bounds keep their meaning.
    For the next page, start at the last key plus a zero byte; with REV, stop at the last key.
    """
    asked = _range(args)
    found: list[bytes] = []
    start, stop = asked.start, asked.stop
    left = asked.limit
    size = 0
    while left > 0 and size < MAX_ANSWER_BYTES:
        keys, onward = view.keys(start, stop, min(left, SLICE), reverse=asked.reverse)
        for key in keys:
            if size >= MAX_ANSWER_BYTES:
                break
            entry = None if asked.keys_only else view.stored(key)
            if entry is not None and not is_string(entry):
                continue
            found.append(key)
            left -= 1
            size += len(key)
            if entry is not None:
                value = string_of(entry)
                found.append(value)
                size += len(value)
        if onward is None:
            break
        if asked.reverse:
            stop = onward
        else:
            start = onward
    return found


def limit_of(words: Iterator[bytes]) -> int:
    """Parse the argument of LIMIT, the most pairs in a reply. Raises CommandError."""
    limit = integer(following(words))
    if not 1 <= limit <= _MAX_LIMIT:
        raise CommandError(f"ERR LIMIT must be between 1 and {_MAX_LIMIT}")
    return limit


def _range(args: Args) -> _Range:
    limit = DEFAULT_LIMIT
    reverse = keys_only = False
    words = iter(args[3:])
    for given in words:
        option = given.upper()
        if option == b"LIMIT":
            limit = limit_of(words)
        elif option == b"REV":
            reverse = True
        elif option == b"KEYS":
            keys_only = True
        else:
            raise CommandError(SYNTAX)
    return _Range(args[1], args[2] or None, limit, reverse, keys_only)


# -- CAS -------------------------------------------------------------------------------------------


def cas(view: View, args: Args) -> Reply:
    """CAS key expected new [EX s | PX ms | EXAT s | PXAT ms | KEEPTTL]: 1, or 0 and no change.

    Replaces the string at a key if it equals `expected`; a missing key never does. As with SET, the
    new value has no deadline unless one is given or kept. Other commands cover the other cases:
    SET NX if the key must not exist, DELEX IFEQ to delete it, COMMITIF for several keys.
    """
    expiry = time = b""
    words = iter(args[4:])
    for given in words:
        option = given.upper()
        if expiry or not (option in UNITS or option == b"KEEPTTL"):
            raise CommandError(SYNTAX)
        expiry = option
        time = following(words) if option in UNITS else b""
    at_ms = deadline(time, UNITS[expiry], view, "cas") if expiry in UNITS else 0
    entry = string_entry(view, args[1])
    if entry is None or entry.value != args[2]:
        return 0
    if expiry == b"KEEPTTL":
        at_ms = entry.deadline_ms
    return Batch(1, write(view, args[1], args[3], at_ms))


# -- COMMITIF --------------------------------------------------------------------------------------

_CHECKS: Final = {b"IFEQ": 2, b"IFNE": 2, b"IFXX": 1, b"IFNX": 1}
"""Each kind of check, and its number of arguments besides the keyword."""
_WRITES: Final = {b"PUT": 3, b"DEL": 1}


class _Batch(NamedTuple):
    """The parsed arguments of COMMITIF. Keys are given by their indexes in the arguments."""

    checks: list[tuple[int, bytes, bytes]]  # index of the key, word, value or b""
    writes: list[tuple[int, bytes, bytes, int]]  # index of the key, word, value, deadline


def commitif(view: View, args: Args) -> Reply:
    """COMMITIF checks [key IFEQ value | key IFNE value | key IFXX | key IFNX ...]
    writes [PUT key value deadline-ms | DEL key ...]: 1, or 0 and no change.

    If all checks hold, all writes are made, in order, as one batch. IFEQ: the key has this value.
    IFNE: it has another value or is missing. IFXX: it exists. IFNX: it does not exist.
    `deadline-ms` is in ms since 1970, or 0 for none.
    """
    batch = _batch(args)
    if not all(_holds(view, args[at], name, value) for at, name, value in batch.checks):
        return 0
    changes: list[Change] = []
    for at, name, value, at_ms in batch.writes:
        if name == b"PUT":
            changes += write(view, args[at], value, store_time(at_ms, view.ahead_ms))
        else:
            changes.append(delete(view.keyspace, args[at]))
    return Batch(1, changes)


def _holds(view: View, key: bytes, name: bytes, value: bytes) -> bool:
    if name in (b"IFXX", b"IFNX"):
        return view.exists(key) == (name == b"IFXX")
    return (view.string(key) == value) == (name == b"IFEQ")


def _batch(args: Args) -> _Batch:
    """Parse COMMITIF. Raises CommandError if the counts don't match the items that follow."""
    batch = _Batch([], [])
    at = 2
    for _ in range(counted(args, 1, least=2)):
        name = _word(args, at + 1, at, _CHECKS)
        batch.checks.append((at, name, args[at + 2] if _CHECKS[name] == 2 else b""))
        at += 1 + _CHECKS[name]
    writes_at = at
    at += 1
    for _ in range(counted(args, writes_at, least=2)):
        name = _word(args, at, at, _WRITES)
        if name == b"PUT":
            at_ms = wall_deadline(args[at + 3], "commitif")
            batch.writes.append((at + 1, name, args[at + 2], at_ms))
        else:
            batch.writes.append((at + 1, name, b"", 0))
        at += 1 + _WRITES[name]
    if at != len(args):
        raise CommandError(SYNTAX)
    return batch


def _word(args: Args, at: int, start: int, known: dict[bytes, int]) -> bytes:
    """Return the keyword at `at` of the check or write that begins at `start`.

    Raises CommandError if the keyword is unknown or the item is incomplete.
    """
    name = args[at].upper() if at < len(args) else b""
    if name not in known or start + known[name] >= len(args):
        raise CommandError(SYNTAX)
    return name


def _commitif_keys(args: Args) -> list[int]:
    """The indexes of COMMITIF's keys; none if it is malformed, which the handler reports."""
    try:
        batch = _batch(args)
    except CommandError:
        return []
    return [check[0] for check in batch.checks] + [write[0] for write in batch.writes]


def _commitif_access(args: Args) -> list[str]:
    """COMMITIF reads the keys of its checks, which come first, and overwrites the others."""
    return ["RO access"] * int(args[1]) + ["OW update"]


# -- rows ------------------------------------------------------------------------------------------

_SINCE: Final = "0.1.0"
_CHECK: Final = block(
    "check",
    KEY,
    one_of(
        "condition",
        Arg("comparison-value", token="IFEQ"),
        Arg("comparison-value", token="IFNE"),
        word("IFXX"),
        word("IFNX"),
    ),
)
_WRITE: Final = one_of(
    "write",
    Arg("put", "block", "PUT", parts=(KEY, VALUE, Arg("deadline-ms", "unix-time"))),
    Arg("key", "key", "DEL"),
)

ROWS: Final = (
    Command(
        "scanrange",
        scanrange,
        -3,
        flags("readonly"),
        "marram",
        "Gives keys and values of a range, in key order.",
        since=_SINCE,
        complexity="O(log(N)+M) for N keys stored and M returned",
        args=(
            Arg("start"),
            Arg("stop"),
            optional(Arg("limit", "integer", "LIMIT")),
            optional(word("REV")),
            optional(word("KEYS")),
        ),
        find_ranges=lambda args: [(args[1], args[2] or None)],
        support=Support.OWN,
        note='"" as a bound means none. Only an empty answer is the end of the range.',
    ),
    Command(
        "cas",
        cas,
        -4,
        flags("write denyoom fast"),
        "marram",
        "Replaces a string if it is the one expected.",
        keys=(1, 1, 1),
        since=_SINCE,
        args=(
            KEY,
            Arg("expected"),
            Arg("new"),
            optional(one_of("expiration", *EXPIRY, word("KEEPTTL"))),
        ),
        support=Support.OWN,
        access="RW access update",
    ),
    Command(
        "commitif",
        commitif,
        -3,
        flags("write denyoom movablekeys"),
        "marram",
        "Checks several keys and, if all are as expected, writes a batch.",
        since=_SINCE,
        complexity="O(N) for N checks and writes",
        args=(
            Arg("num-checks", "integer"),
            optional(repeated(_CHECK)),
            Arg("num-writes", "integer"),
            optional(repeated(_WRITE)),
        ),
        support=Support.OWN,
        find_keys=_commitif_keys,
        access="RW access update",
        find_access=_commitif_access,
    ),
)
