"""SNAPSHOT and COMMITAT: point-in-time reads, and optimistic transactions on top of them.

A session opens a snapshot, reads from it with any number of commands, and then closes it or
commits. Every read is as of one position and one time, in the keyspace that was selected when the
snapshot was opened. Snapshots belong to their session and end with it.

SNAPSHOT LOCK opens one that holds the write lock: the writes of other sessions wait until it ends
(server/node/clients.py). So its COMMITAT does not conflict, and it has no age limit.

COMMITAT writes one batch, all or nothing. It fails with CONFLICT if a key in READS or in one of
the RANGES was written since the snapshot, or if a key that the snapshot has shown has expired. It
closes the snapshot either way, unless its arguments are malformed.

A snapshot that is opened while writes are stuck shows the committed state (rule
reads-pass-stuck-writes). The engine no longer has the old values of the keys that those writes
have changed, so the snapshot refuses to read those keys.

Range bounds are as in SCANRANGE: any bytes are a key, and only "" means unbounded.

Not here: holding snapshots (server/node/features/snapshots.py), and detecting writes
(storage/store/).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from marram import compiled
from marram.commands.conditional import DEL, SET, lock_options
from marram.commands.extensions import DEFAULT_LIMIT, MAX_ANSWER_BYTES, SLICE, limit_of
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    WRONG_TYPE,
    Args,
    Command,
    CommandError,
    KeyRange,
    Support,
    batch_deadline,
    counted,
    integer,
)
from marram.commands.subcommands import container
from marram.errors import Error
from marram.foundation.coding.batch import Change, delete, delete_range, put
from marram.foundation.coding.entry import (
    TYPE_STRING,
    Pause,
    Stored,
    deadline_of,
    entry_of,
    is_expired,
    is_string,
    lasts_until,
)
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.foundation.native.bulks import add_pairs
from marram.foundation.protocol.replies import OK, Reply
from marram.server.control.context import Context
from marram.server.node.session import OpenSnapshot
from marram.storage.engines.contract import Lock
from marram.storage.store.clock import wall_time
from marram.storage.store.keyspace_reader import PASSED_KEYS, KeyspaceReader, Postponed
from marram.storage.store.read.counting import Counted, key_rows, keys_among, type_number

NO_SNAPSHOT: Final = "ERR no such snapshot"
CONFLICT: Final = "CONFLICT something that was read has been written or has expired since"
_STUCK: Final = (
    "NOREPLICAS these keys have a write that had not reached its ack level when the snapshot was "
    "opened; open another snapshot once it has"
)

# How many keys one SNAPSHOT COUNT or KEYS examines, in 1 to 2 ms.
_COUNTED_KEYS: Final = knob("commands.snapshots.counted_keys", 8192)
# Skipping this many bytes of an expired value counts as much work as skipping one more key.
_PASSED_BYTES: Final = 1024
# The assumed speed of a range deletion. It is a little above what the memory engine reaches on a
# fast processor, and twice what it reaches on a slow one. Deleting all keys, or any range with lsm,
# takes constant time.
_DELETED_KEYS_PER_MS: Final = 3800 if compiled.state() == "compiled" else 1500

Range = tuple[bytes, bytes | None]


# -- SNAPSHOT --------------------------------------------------------------------------------------


def _open(context: Context, args: Args) -> Reply:
    """SNAPSHOT OPEN: [id, [epoch, sequence number]]."""
    return _opened(context, locks=False)


def _lock(context: Context, args: Args) -> Reply:
    """SNAPSHOT LOCK [TIMEOUT ms] [GET key ...]: as SNAPSHOT OPEN, and then the list of values.

    GET saves the lock's holder a round trip, for which all other writers would wait, too.
    """
    # Ignore the TIMEOUT option: the wait for the lock is over before this handler runs.
    keys = args[lock_options(args)[1] :]
    # Read the values before taking the lock, because reading may raise.
    values = list(map(context.reader.string, keys))
    reply = _opened(context, locks=True)
    return [*reply, values] if keys else reply


def _opened(context: Context, *, locks: bool, only: Range | None = None) -> list[Reply]:
    """Open a snapshot. only: the range for which it is opened, if that is known."""
    node = context.node
    snapshot_id = node.snapshots.open(node.session, node.now_ms, locks=locks)
    snapshot = node.session.snapshots[snapshot_id]
    stuck = None if locks else node.store.positions.stuck_writes()
    # If the snapshot would refuse its only read, wait for the writes, as other reads do.
    if stuck is not None and (only is None or not stuck.touch(snapshot.keyspace, *only)):
        snapshot.stuck = stuck
    node.depend_on(snapshot.position)
    return [snapshot_id, context.position(snapshot.position)]


def _or_new(read: Callable[[Context, Args], Reply], context: Context, args: Args) -> Reply:
    """Run SNAPSHOT SCAN, COUNT or KEYS. If the id is NEW, open a snapshot for the read first.

    With NEW, the reply is [id, position, the usual reply]. The id is 0 if the read has reached the
    end of its range, and the snapshot is already closed. The usual reply is null if the read failed
    or needs background work; the client then repeats it with the id.
    """
    if args[2] != b"NEW":
        return read(context, args)
    snapshot_id, first = context.session.next_snapshot, None
    _, position = _opened(context, locks=False, only=(args[3], args[4] or None))
    with suppress(CommandError, Error, OSError, Postponed):
        first = read(context, [*args[:2], b"%d" % snapshot_id, *args[3:]])
    if isinstance(first, list) and first[0] is None:
        context.node.snapshots.close(context.session, snapshot_id)
        snapshot_id = 0
    return [snapshot_id, position, first]


def _lock_keys(args: Args) -> list[int]:
    """Return the indexes of SNAPSHOT LOCK's keys; none if it is malformed."""
    try:
        return list(range(lock_options(args)[1], len(args)))
    except CommandError:
        return []


def _close(context: Context, args: Args) -> Reply:
    """SNAPSHOT CLOSE id. An unknown id is no error: COMMITAT or its age may have closed it."""
    context.node.snapshots.close(context.session, integer(args[2]))
    return OK


def _get(context: Context, args: Args) -> Reply:
    """SNAPSHOT GET id key [key ...]: a list of values."""
    snapshot = _find(context, args[2])
    if snapshot.stuck is not None:
        for key in args[3:]:
            _check_range(snapshot, key, key + b"\0")
    served = snapshot.served
    stored = (
        snapshot.pin.get(snapshot.keyspace, key) if served is None or served[slot_of(key)] else None
        for key in args[3:]
    )
    return [
        None if value is None or is_expired(value, snapshot.now_ms) else _shown(snapshot, value)
        for value in stored
    ]


def _scan(context: Context, args: Args) -> Reply:
    """SNAPSHOT SCAN id start stop [LIMIT n] [REV] [DEADLINES] [NOVALUES]: a slice of a range.

    The reply is [cursor or null, [key, value, ...]]. Collections are left out. The cursor is the
    next call's start, with REV its stop; null at the end. DEADLINES: each value is followed by its
    deadline, in ms since 1970, or 0 for none. NOVALUES: all values are empty, and need not be read.
    """
    snapshot, reader = _find_for_range(context, args), context.reader
    work = partial(_slice, snapshot, args, context.node.store.lock, reader.ahead_ms)
    return work(partial(reader.postpone_scan, work))


def _slice(snapshot: OpenSnapshot, args: Args, lock: Lock, ahead_ms: int, pause: Pause) -> Reply:
    """Make SNAPSHOT SCAN's reply, on any thread. pause: called after many expired keys."""
    limit, reverse, has_deadlines, keys_only = _scan_options(args)
    served, left, room, passed = snapshot.served, limit, MAX_ANSWER_BYTES, 0
    rows: list[bytes | int] = []
    where = snapshot.keyspace, args[3], args[4] or None
    for found in snapshot.pin.scan(
        *where, 0, reverse=reverse, chunk=min(limit, SLICE), lock=lock, keys_only=keys_only
    ):
        if passed > PASSED_KEYS:
            pause()
            passed = 0
        takes_all = served is None and not keys_only and len(found) <= left
        # HOT: if every key found is wanted as it is, add them all without a loop in Python.
        add = _add_with_deadlines if has_deadlines else add_pairs
        size = add(rows, found, room) if takes_all else -1
        key = found[-1][0]
        if size >= 0:
            left, room = left - len(found), room - size
        else:
            for key, stored in found:
                if is_expired(stored, snapshot.now_ms):
                    passed += 1 + len(entry_of(stored).value) // _PASSED_BYTES
                    continue
                if not is_string(stored) or (served is not None and not served[slot_of(key)]):
                    continue
                value = _shown(snapshot, stored)
                # Call _shown() even with NOVALUES, because it records the key's deadline.
                if keys_only:
                    value = b""
                rows += (key, value)
                if has_deadlines:
                    rows.append(wall_time(deadline_of(stored), ahead_ms))
                left, room = left - 1, room - len(key) - len(value)
                if not left or room <= 0:
                    break
        if not left or room <= 0:
            return [key if reverse else key + b"\0", rows]
    return [None, rows]


def _add_with_deadlines(
    rows: list[bytes | int], found: list[tuple[bytes, Stored]], room: int
) -> int:
    """add_pairs(), with a 0 after each value: a value that is plain bytes has no deadline."""
    pairs: list[bytes] = []
    if (size := add_pairs(pairs, found, room)) >= 0:
        at = len(rows)
        rows += [0] * (3 * len(found))
        rows[at::3], rows[at + 1 :: 3] = pairs[::2], pairs[1::2]
    return size


def _scan_options(args: Args) -> tuple[int, bool, bool, bool]:
    limit, reverse, has_deadlines, keys_only = DEFAULT_LIMIT, False, False, False
    words = iter(args[5:])
    for given in words:
        option = given.upper()
        if option == b"LIMIT":
            limit = limit_of(words)
        elif option == b"REV":
            reverse = True
        elif option == b"DEADLINES":
            has_deadlines = True
        elif option == b"NOVALUES":
            keys_only = True
        else:
            raise CommandError(SYNTAX)
    return limit, reverse, has_deadlines, keys_only


def _count(context: Context, args: Args) -> Reply:
    """SNAPSHOT COUNT id start stop [TYPE type]: [cursor or null, the number of keys before it].

    The cursor is the next call's start; null at the end.
    """
    snapshot = _find_for_range(context, args)
    wanted = Counted(snapshot.keyspace, args[3], args[4] or None, _type_option(args))
    store, now_ms = context.node.store, snapshot.now_ms
    found = examined = 0
    for rows in key_rows(store, snapshot.pin, wanted.where, wanted.type, now_ms):
        found += wanted.among(rows, now_ms, snapshot.served)
        examined += len(rows)
        if examined >= _COUNTED_KEYS:
            return [rows[-1][0] + b"\0", found]
    return [None, found]


def _keys(context: Context, args: Args) -> Reply:
    """SNAPSHOT KEYS id start stop [TYPE type]: [cursor or null, the keys of that type before it].

    Without TYPE, the keys that SNAPSHOT SCAN leaves out: those of all types but string.
    """
    snapshot = _find_for_range(context, args)
    where, type_ = (snapshot.keyspace, args[3], args[4] or None), _type_option(args)
    store, now_ms = context.node.store, snapshot.now_ms
    found: list[bytes] = []
    examined = size = 0
    for rows in key_rows(store, snapshot.pin, where, type_, now_ms):
        for key in keys_among(rows, type_, now_ms, snapshot.served):
            if size >= MAX_ANSWER_BYTES:
                return [key, found]
            found.append(key)
            size += len(key)
        examined += len(rows)
        if examined >= _COUNTED_KEYS:
            return [rows[-1][0] + b"\0", found]
    return [None, found]


def _type_option(args: Args) -> int | None:
    if len(args) != 5 and (len(args) != 7 or args[5].upper() != b"TYPE"):
        raise CommandError(SYNTAX)
    return type_number(args[6].decode("ascii", "replace").lower() if args[5:] else None)


def _changed(context: Context, args: Args) -> Reply:
    """SNAPSHOT CHANGED id [READS n key ...] [RANGES n start stop ...]: 1 for a conflict, else 0."""
    snapshot = _find(context, args[2])
    at, read = _reads(args, 3)
    if at != len(args):
        raise CommandError(SYNTAX)
    keys = [args[index] for index in read.keys]
    return int(context.node.snapshots.changed_since(snapshot, keys, read.ranges))


# -- COMMITAT --------------------------------------------------------------------------------------


class _Read(NamedTuple):
    """A transaction's read set: the indexes of its keys in the arguments, and its ranges."""

    keys: list[int]
    ranges: list[Range]


class _Write(NamedTuple):
    """One write. at: the index of its key in the arguments; 0 for DELRANGE."""

    at: int
    word: bytes
    operands: Args


def commitat(context: Context, args: Args) -> Reply:
    """COMMITAT id [READS n key ...] [RANGES n start stop ...]
    WRITES n [PUT key value deadline-ms | DEL key | DELRANGE start stop ...]: [epoch, sequence].

    `deadline-ms` is a time in ms since 1970, +ms from the commit, 0 for none, or KEEPTTL for the
    deadline that the key has in the snapshot. Raises CommandError (CONFLICT).
    """
    snapshot = _find(context, args[1])
    # Check the snapshot's keyspace, because the session may have selected another since.
    context.check_keyspace(snapshot.keyspace)
    read, writes = _commit_parts(args)
    changes = [_change(snapshot, write, context.reader) for write in writes]
    if context.node.is_member and context.node.replication.has_replicas:
        _check_deletions(context, [each.operands for each in writes if each.word == b"DELRANGE"])
    keys = [args[index] for index in read.keys]
    conflict = context.node.snapshots.changed_since(snapshot, keys, read.ranges)
    context.node.snapshots.close(context.session, integer(args[1]))
    if conflict or (snapshot.has_lost_slots and any(each.word == b"DELRANGE" for each in writes)):
        raise CommandError(CONFLICT)
    if not changes:
        return context.position(snapshot.position)
    return context.position(context.append(changes))


def _check_deletions(context: Context, ranges: list[Args]) -> None:
    """Refuse range deletions so slow that the leader would be deposed, and the batch undone."""
    limit = _DELETED_KEYS_PER_MS * context.node.settings.replication.election_timeout_ms
    bounds = [(start, stop or b"\xff" * 8) for start, stop in ranges if start or stop]
    count = sum(context.reader.count_in_memory(start, stop) or 0 for start, stop in bounds)
    if count > limit:
        raise CommandError(
            f"ERR deleting {count} keys at once would outlast the election timeout: delete "
            "adjacent ranges of up to 100000 keys, each in a batch of its own"
        )


def _change(snapshot: OpenSnapshot, write: _Write, reader: KeyspaceReader) -> Change:
    keyspace, operands = snapshot.keyspace, write.operands
    if write.word == b"PUT" and operands[2].upper() == b"KEEPTTL":
        stored = snapshot.pin.get(keyspace, operands[0])
        if stored is None or is_expired(stored, snapshot.now_ms):
            return put(keyspace, operands[0], operands[1])
        snapshot.until_ms = lasts_until(snapshot.until_ms, stored)
        return put(keyspace, operands[0], operands[1], deadline_of(stored))
    if write.word == b"PUT":
        deadline_ms = batch_deadline(operands[2], reader, "commitat")
        return put(keyspace, operands[0], operands[1], deadline_ms)
    if write.word == b"DEL":
        return delete(keyspace, operands[0])
    return delete_range(keyspace, operands[0], operands[1] or None)


_OPERANDS: Final = {b"PUT": 3, b"DEL": 1, b"DELRANGE": 2}


def _commit_parts(args: Args) -> tuple[_Read, list[_Write]]:
    """Parse COMMITAT's reads and writes. Raises CommandError: malformed."""
    at, read = _reads(args, 2)
    if at >= len(args) or args[at].upper() != b"WRITES":
        raise CommandError(SYNTAX)
    count = counted(args, at + 1, least=2)
    at += 2
    writes: list[_Write] = []
    for _ in range(count):
        name = args[at].upper() if at < len(args) else b""
        if name not in _OPERANDS or at + _OPERANDS[name] >= len(args):
            raise CommandError(SYNTAX)
        operands = args[at + 1 : at + 1 + _OPERANDS[name]]
        writes.append(_Write(0 if name == b"DELRANGE" else at + 1, name, operands))
        at += 1 + _OPERANDS[name]
    if at != len(args):
        raise CommandError(SYNTAX)
    return read, writes


def _reads(args: Args, at: int) -> tuple[int, _Read]:
    """Parse [READS n key ...] [RANGES n start stop ...] at `at`; also return where they end."""
    read = _Read([], [])
    if at < len(args) and args[at].upper() == b"READS":
        count = counted(args, at + 1, least=1)
        read.keys.extend(range(at + 2, at + 2 + count))
        at += 2 + count
    if at < len(args) and args[at].upper() == b"RANGES":
        count = counted(args, at + 1, least=2)
        at += 2
        for first in range(at, at + 2 * count, 2):
            read.ranges.append((args[first], args[first + 1] or None))
        at += 2 * count
    return at, read


def _commit_keys(args: Args) -> list[int]:
    """Return the indexes of COMMITAT's keys; none if it is malformed, as its handler reports."""
    try:
        read, writes = _commit_parts(args)
    except CommandError:
        return []
    return read.keys + [write.at for write in writes if write.at]


def _commit_access(args: Args) -> list[str]:
    """COMMITAT reads the keys after READS, which come first, and overwrites the others."""
    count = int(args[3]) if args[2].upper() == b"READS" else 0
    return ["RO access"] * count + ["OW update"]


def _commit_keywords(args: Args) -> list[bytes]:
    """Return the keywords of COMMITAT's writes; none if it is malformed."""
    try:
        return [write.word for write in _commit_parts(args)[1]]
    except CommandError:
        return []


def _commit_ranges(args: Args) -> list[KeyRange]:
    """Return the key ranges that COMMITAT names; none if it is malformed."""
    try:
        read, writes = _commit_parts(args)
    except CommandError:
        return []
    ranges = [write.operands for write in writes if write.word == b"DELRANGE"]
    return read.ranges + [(start, stop or None) for start, stop in ranges]


def _changed_ranges(args: Args) -> list[KeyRange]:
    """Return the key ranges that SNAPSHOT CHANGED names, with each key as a range of one."""
    try:
        _, read = _reads(args, 3)
    except CommandError:
        return []
    keys = [args[index] for index in read.keys]
    return read.ranges + [(key, key + b"\0") for key in keys]


# -- private ---------------------------------------------------------------------------------------


def _find(context: Context, text: bytes) -> OpenSnapshot:
    """The session's snapshot; the reply waits until its position is committed."""
    snapshot = context.session.snapshots.get(integer(text))
    if snapshot is None:
        raise CommandError(NO_SNAPSHOT)
    context.depend_on(snapshot.position)
    return snapshot


def _find_for_range(context: Context, args: Args) -> OpenSnapshot:
    """_find() for a command whose arguments are an id and a range."""
    snapshot = _find(context, args[2])
    _check_range(snapshot, args[3], args[4] or None)
    return snapshot


def _check_range(snapshot: OpenSnapshot, start: bytes, stop: bytes | None) -> None:
    """Raise CommandError if a read of the range could show a write after the snapshot's state."""
    if snapshot.stuck is not None and snapshot.stuck.touch(snapshot.keyspace, start, stop):
        raise CommandError(_STUCK)


def _shown(snapshot: OpenSnapshot, stored: Stored) -> bytes:
    """Return a key's string. Its deadline is recorded: COMMITAT conflicts once it has passed."""
    entry = entry_of(stored)
    if entry.type != TYPE_STRING:
        raise CommandError(WRONG_TYPE)
    snapshot.until_ms = lasts_until(snapshot.until_ms, stored)
    return entry.value


# -- the table -------------------------------------------------------------------------------------

_SINCE: Final = "0.1.0"

_READS: Final = (
    "[READS (reads: count key...)] [RANGES (ranges: count (range: start:string stop:string)...)]"
)
_WRITE: Final = (
    "(write: PUT (put: key value deadline-ms:unix-time)|DEL key"
    "|DELRANGE (delrange: start:string stop:string))"
)
_declare: Final = partial(declare, "marram", since="0.1.0", support=Support.OWN, control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "snapshot",
        "marram",
        "Point-in-time views of the data.",
        (
            _declare(
                "snapshot|open",
                _open,
                2,
                "no_multi noscript",
                "",
                "Opens a snapshot of the selected database; gives its id and position.",
                categories="read",
            ),
            _declare(
                "snapshot|lock",
                _lock,
                -2,
                "write noscript no_multi movablekeys",
                "[TIMEOUT milliseconds] [GET (get: key...)]",
                "Opens a snapshot, and keeps other clients' writes waiting until it ends.",
                since="0.3.0",
                note="They fail with LOCKED after 5 seconds, or their own TIMEOUT.",
                find_keys=_lock_keys,
                access="RW access update",
                categories="dangerous",
            ),
            # SNAPSHOT GET reads what this shard had when the snapshot was opened, so it is not
            # redirected if a key's slot has moved since.
            _declare(
                "snapshot|get",
                _get,
                -4,
                "no_multi noscript",
                "id:integer key...",
                "Gives the strings at several keys.",
                complexity="O(N) for N keys",
                keys=(3, -1, 1),
                categories="read",
                routed_by_keys=False,
            ),
            _declare(
                "snapshot|scan",
                partial(_or_new, _scan),
                -5,
                "no_multi noscript",
                "id:integer start:string stop:string [LIMIT limit] [REV] [DEADLINES] [NOVALUES]",
                "Gives a cursor, and keys and values of a range, in key order.",
                complexity="O(log(N)+M) for N stored keys and M returned",
                find_ranges=lambda args: [(args[3], args[4] or None)],
                categories="read",
            ),
            _declare(
                "snapshot|count",
                partial(_or_new, _count),
                -5,
                "no_multi noscript",
                "id:integer start:string stop:string [TYPE type]",
                "Gives a cursor, and the number of keys of a range before it.",
                complexity="O(log(N)) for N stored keys; O(M) calls for M keys in the range",
                find_ranges=lambda args: [(args[3], args[4] or None)],
                categories="read",
            ),
            _declare(
                "snapshot|keys",
                partial(_or_new, _keys),
                -5,
                "no_multi noscript",
                "id:integer start:string stop:string [TYPE type]",
                "Gives a cursor, and a range's keys of one type, or of all collections.",
                complexity="O(log(N)) for N stored keys; O(M) calls for M keys in the range",
                find_ranges=lambda args: [(args[3], args[4] or None)],
                categories="read",
            ),
            _declare(
                "snapshot|changed",
                _changed,
                -3,
                "no_multi noscript",
                f"id:integer {_READS}",
                "Says whether keys or ranges were written since.",
                complexity="O(N+M) for N keys and ranges and M keys written since",
                find_ranges=_changed_ranges,
                categories="read",
            ),
            _declare(
                "snapshot|close",
                _close,
                3,
                "allow_busy no_multi noscript",
                "id:integer",
                "Closes a snapshot.",
                categories="read",
            ),
        ),
        since=_SINCE,
        support=Support.OWN,
        uses_data=True,
    ),
    _declare(
        "commitat",
        commitat,
        -4,
        "write denyoom noscript no_multi movablekeys",
        f"id:integer {_READS} WRITES (writes: count [{_WRITE}...])",
        "Writes a batch if nothing that was read has been written since a snapshot; ends it.",
        complexity="O(N+M) for N reads and writes and M keys written since",
        find_keys=_commit_keys,
        find_ranges=_commit_ranges,
        access="RW access update",
        find_access=_commit_access,
        writes_as=((b"PUT", SET), (b"DEL", DEL), (b"DELRANGE", DEL)),
        find_writes=_commit_keywords,
    ),
)
