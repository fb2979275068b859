"""marram's conditional writes: the batch COMMITIF, and INCRAT. Each makes all its changes or none.

HOT: benchmarks/shared_calls.py.
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from struct import Struct
from typing import Any, Final

from marram.commands import counters, keys, strings
from marram.commands.counters import incrby
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    Args,
    CommandError,
    Support,
    batch_deadline,
    batch_time,
    counted,
    integer,
    named,
)
from marram.commands.values import MAX_STRING_BYTES, write
from marram.foundation.arguments import LOCK_WAIT_MAX_MS
from marram.foundation.coding.batch import Batch, Change, delete, put, put_of
from marram.foundation.coding.entry import deadline_of, string_of
from marram.foundation.protocol.replies import Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_CHECKS: Final = {b"IFEQ": 2, b"IFNE": 2, b"IFXX": 1, b"IFNX": 1}
"""Each kind of check, and its number of arguments besides the keyword."""
_WRITES: Final = {b"PUT": 3, b"DEL": 1, b"ADD": 2}
_INT64: Final = Struct("<q")
_INT64_MIN: Final = -(2**63)
_INT64_MAX: Final = 2**63 - 1


class _Parsed:
    """The arguments of COMMITIF. Each check and write is its keyword and the index of its key."""

    __slots__ = ("checks", "timeout_ms", "with_values", "writes")

    def __init__(self) -> None:
        self.checks: list[tuple[bytes, int]] = []
        self.writes: list[tuple[bytes, int]] = []
        self.with_values = False
        self.timeout_ms: int | None = None


def commitif(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """COMMITIF checks [key IFEQ value | key IFNE value | key IFXX | key IFNX ...]
    writes [PUT key value deadline-ms | DEL key | ADD key increment ...] [WITHVALUES] [TIMEOUT ms]:
    1, or 0 and no change.

    If all checks hold, all writes are made, in order, as one batch. IFEQ: the key has this value.
    IFNE: it has another value or is missing. IFXX: it exists. IFNX: it does not exist.
    `deadline-ms` is in ms since 1970, +ms from the commit, or 0 for none. ADD is INCRBY; no
    earlier write of the batch may have its key.

    WITHVALUES: the reply is [1, the sum of each ADD ...], or [0, the value of each check ...].
    TIMEOUT: how long to wait while another client holds the write lock (SNAPSHOT LOCK).
    """
    parsed = _parse(args)
    for name, at in parsed.checks:
        if not _holds(reader, args, name, at):
            return _present(reader, args, parsed) if parsed.with_values else 0
    changes: list[Change] = []
    reply: list[Reply] = [1]
    total: Any
    for name, at in parsed.writes:
        if name == b"PUT":
            at_ms = 0 if args[at + 2] == b"0" else batch_deadline(args[at + 2], reader, "commitif")
            changes += write(reader, args[at], args[at + 1], at_ms)
        elif name == b"DEL":
            changes.append(delete(reader.keyspace, args[at]))
        else:
            total = incrby(reader, args[at - 1 : at + 2])
            changes.append(put(reader.keyspace, total.key, total.value, total.deadline_ms))
            reply.append(total.reply)
    return Batch(reply if parsed.with_values else 1, changes)


def incrat(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """INCRAT key offset increment check-offset check set-offset set [TIMEOUT ms].

    If the string has the bytes `check` at check-offset, add `increment` to the signed little-endian
    64-bit integer at `offset`, write `set` at set-offset, and reply with the sum. So a client can
    update a counter inside a binary record without reading the record first. The key keeps its
    deadline.

    If the check fails, the sum overflows, or the string is too short, nothing changes, and the
    reply is the key's value. It is null for a missing key. TIMEOUT: as for COMMITIF.
    """
    at, increment = _offset(args[2]), integer(args[3])
    check_at, check, set_at, new = _offset(args[4]), args[5], _offset(args[6]), args[7]
    if len(args) > 8:
        lock_timeout(args[8:])
    entry = reader.stored(args[1])
    if entry is None:
        return None
    value = string_of(entry)
    if not value.startswith(check, check_at) or max(at + 8, set_at + len(new)) > len(value):
        return value
    total = _INT64.unpack_from(value, at)[0] + increment
    if not _INT64_MIN <= total <= _INT64_MAX:
        return value
    value = value[:at] + _INT64.pack(total) + value[at + 8 :]
    value = value[:set_at] + new + value[set_at + len(new) :]
    return put_of(total, reader.keyspace, args[1], value, deadline_of(entry))


def lock_timeout(words: Args) -> int:
    """Parse TIMEOUT ms, which must be all of `words`. Raises CommandError."""
    if len(words) != 2 or words[0].upper() != b"TIMEOUT":
        raise CommandError(SYNTAX)
    timeout_ms = integer(words[1])
    if not 0 <= timeout_ms <= LOCK_WAIT_MAX_MS:
        raise CommandError(f"ERR TIMEOUT must be between 0 and {LOCK_WAIT_MAX_MS}")
    return timeout_ms


def timeout_of(args: Args) -> int | None:
    """Return the TIMEOUT of a COMMITIF, or None if it has none. Raises CommandError."""
    return _parse(args).timeout_ms


def lock_options(args: Args) -> tuple[int | None, int]:
    """Parse SNAPSHOT LOCK [TIMEOUT ms] [GET key ...]: the timeout, and the first key's index."""
    at = 4 if len(args) > 2 and args[2].upper() != b"GET" else 2
    timeout_ms = lock_timeout(args[2:4]) if at == 4 else None
    if at < len(args) and (args[at].upper() != b"GET" or at + 1 == len(args)):
        raise CommandError(SYNTAX)
    return timeout_ms, at + 1


def _offset(text: bytes) -> int:
    offset = integer(text)
    if not 0 <= offset <= MAX_STRING_BYTES:
        raise CommandError("ERR offset is out of range")
    return offset


def _holds(reader: KeyspaceReader, args: Args, name: bytes, at: int) -> bool:
    if name in (b"IFXX", b"IFNX"):
        return reader.exists(args[at]) == (name == b"IFXX")
    return (reader.string(args[at]) == args[at + 2]) == (name == b"IFEQ")


def _present(reader: KeyspaceReader, args: Args, parsed: _Parsed) -> list[Reply]:
    return [0, *[reader.string(args[check[1]]) for check in parsed.checks]]


def _parse(args: Args) -> _Parsed:
    """Parse COMMITIF's arguments. Raises CommandError if a count doesn't match its items."""
    parsed, at = _Parsed(), 2
    for _ in range(counted(args, 1, 2)):
        name = _keyword(args, at + 1, at, _CHECKS)
        parsed.checks.append((name, at))
        at += 1 + _CHECKS[name]
    count, written = counted(args, at, 2), set()
    at += 1
    for _ in range(count):
        name = _keyword(args, at, at, _WRITES)
        if name == b"PUT" and args[at + 3] != b"0":
            # Validate the deadline now, so that a bad one is refused even if a check fails.
            batch_time(args[at + 3], "commitif")
        elif name == b"ADD" and args[at + 1] in written:
            raise CommandError("ERR ADD must not name a key that the batch has written before")
        written.add(args[at + 1])
        parsed.writes.append((name, at + 1))
        at += 1 + _WRITES[name]
    if at < len(args) and args[at].upper() == b"WITHVALUES":
        parsed.with_values = True
        at += 1
    if at < len(args):
        parsed.timeout_ms = lock_timeout(args[at:])
    return parsed


def _keyword(args: Args, at: int, start: int, known: dict[bytes, int]) -> bytes:
    """Return the keyword at `at` of the check or write that begins at `start`.

    Raises CommandError if the keyword is unknown or the item is incomplete.
    """
    name = args[at] if at < len(args) else b""
    if name not in known:
        name = name.upper()
    if name not in known or start + known[name] >= len(args):
        raise CommandError(SYNTAX)
    return name


def _keys(args: Args) -> list[int]:
    """The indexes of COMMITIF's keys; none if it is malformed, which the handler reports."""
    try:
        parsed = _parse(args)
    except CommandError:
        return []
    return [item[1] for item in parsed.checks + parsed.writes]


def _access(args: Args) -> list[str]:
    """Return the access flags of each key. COMMITIF reads the keys of its checks and of ADD."""
    parsed = _parse(args)
    writes = ["RW access update" if item[0] == b"ADD" else "OW update" for item in parsed.writes]
    return ["RO access"] * len(parsed.checks) + (writes or ["OW update"])


def _keywords(args: Args) -> list[bytes]:
    """The keywords of COMMITIF's writes; none if it is malformed."""
    try:
        return [item[0] for item in _parse(args).writes]
    except CommandError:
        return []


SET: Final = named(strings.COMMANDS, "set")
DEL: Final = named(keys.COMMANDS, "del")
"""The commands whose permissions the writes of a batch need."""

_CHECK: Final = "(check: key (condition: IFEQ comparison-value|IFNE comparison-value|IFXX|IFNX))"
_WRITE: Final = (
    "(write: PUT (put: key value deadline-ms:unix-time)|DEL key|ADD (add: key increment:integer))"
)
_declare: Final = partial(declare, "marram", support=Support.OWN)

COMMANDS: Final = (
    _declare(
        "commitif",
        commitif,
        -3,
        "write denyoom movablekeys",
        f"num-checks:integer [{_CHECK}...] num-writes:integer [{_WRITE}...] [WITHVALUES] "
        "[TIMEOUT milliseconds]",
        "Checks several keys and, if all are as expected, writes a batch.",
        since="0.1.0",
        complexity="O(N) for N checks and writes",
        find_keys=_keys,
        access="RW access update",
        find_access=_access,
        writes_as=((b"PUT", SET), (b"DEL", DEL), (b"ADD", named(counters.COMMANDS, "incrby"))),
        find_writes=_keywords,
    ),
    _declare(
        "incrat",
        incrat,
        -8,
        "write denyoom",
        "key offset increment:integer check-offset:integer check set-offset:integer set "
        "[TIMEOUT milliseconds]",
        "Adds to a binary integer inside a string, if other bytes of it are as expected.",
        since="0.3.0",
        complexity="O(N) for a string of N bytes",
        access="RW access update",
    ),
)
