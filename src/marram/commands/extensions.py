"""marram's own data commands: SCANRANGE and CAS (compare-and-set).

* A bound of SCANRANGE is a key, whatever its bytes. Only "", which is not a valid key, means
  "no bound".
* SCANRANGE's reply is empty only if the rest of the range is. A reply shorter than LIMIT does not
  mean that the range has ended.

Not here: COMMITIF (conditional.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from itertools import chain
from typing import Final, NamedTuple

from marram.commands.call import MAX_ANSWER_BYTES as MAX_ANSWER_BYTES  # noqa: PLC0414
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    UNITS,
    Args,
    CommandError,
    Support,
    deadline,
    following,
    integer,
)
from marram.commands.values import string_entry, write
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.entry import is_string, string_of
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader, Lookup

DEFAULT_LIMIT: Final = 1000
_MAX_LIMIT: Final = 100_000
SLICE: Final = knob("commands.ordered.slice", 256)
"""How many keys are fetched from the reader at a time."""


# -- SCANRANGE -------------------------------------------------------------------------------------


class _Range(NamedTuple):
    start: bytes
    stop: bytes | None
    limit: int
    reverse: bool
    keys_only: bool


def scanrange(reader: KeyspaceReader, args: Args) -> Reply:
    """SCANRANGE start stop [LIMIT n] [REV] [KEYS]: [key, value, ...] of [start, stop) in order.

    Collections are skipped, because they have no string value. KEYS returns only the keys, and
    includes those of collections. REV reverses the order; the bounds keep their meaning.
    For the next page, start at the last key plus a zero byte; with REV, stop at the last key.
    """
    asked = _range(args)
    make, wanted = partial(_page, asked), min(asked.limit, SLICE)
    return reader.reply_from_keys(make, asked.start, asked.stop, wanted, reverse=asked.reverse)


def _page(asked: _Range, slices: Iterator[list[bytes]], lookup: Lookup) -> list[bytes]:
    found: list[bytes] = []
    left, size = asked.limit, 0
    for key in chain.from_iterable(slices):
        if asked.keys_only:
            found.append(key)
        elif (entry := lookup(key)) is not None and is_string(entry):
            found += key, string_of(entry)
            size += len(found[-1])
        else:
            continue
        left, size = left - 1, size + len(key)
        if not left or size >= MAX_ANSWER_BYTES:
            break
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


def cas(reader: KeyspaceReader, args: Args) -> Reply | Batch:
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
    at_ms = deadline(time, UNITS[expiry], reader, "cas") if expiry in UNITS else 0
    entry = string_entry(reader, args[1])
    if entry is None or entry.value != args[2]:
        return 0
    if expiry == b"KEEPTTL":
        at_ms = entry.deadline_ms
    return Batch(1, write(reader, args[1], args[3], at_ms))


# -- declarations ----------------------------------------------------------------------------------


_declare: Final = partial(declare, "marram", since="0.1.0", support=Support.OWN)

COMMANDS: Final = (
    _declare(
        "scanrange",
        scanrange,
        -3,
        "readonly",
        "start:string stop:string [LIMIT limit] [REV] [KEYS]",
        "Gives keys and values of a range, in key order.",
        complexity="O(log(N)+M) for N keys stored and M returned",
        note='"" as a bound means none. Only an empty answer is the end of the range.',
        find_ranges=lambda args: [(args[1], args[2] or None)],
    ),
    _declare(
        "cas",
        cas,
        -4,
        "write denyoom fast",
        "key expected new [expiration: EX seconds|PX milliseconds|EXAT unix-time-seconds|PXAT "
        "unix-time-milliseconds|KEEPTTL]",
        "Replaces a string if it is the one expected.",
        access="RW access update",
    ),
)
