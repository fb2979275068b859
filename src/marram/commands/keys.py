"""Commands on keys of any type: DEL, EXISTS, RENAME, COPY, OBJECT, FLUSHDB, ...

Replies and errors are those of Redis 7.0. A handler never sees its own changes, so it has to deal
itself with a key that is named twice, as in DEL k k or RENAME k k.

Not here: EXPIRE and TTL (expiry.py), KEYS and SCAN (scan.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.elements import encoding
from marram.commands.grammar import declare
from marram.commands.spec import NO_SUCH_KEY, SYNTAX, Args, CommandError, Events, Support, integer
from marram.commands.subcommands import container
from marram.foundation.coding.batch import (
    DATABASES,
    PUT,
    Batch,
    Change,
    Transfer,
    delete,
    delete_of,
    swap,
)
from marram.foundation.coding.entry import Entry, Pause, flat, is_large
from marram.foundation.coding.live import TYPE_NAMES, live_in
from marram.foundation.protocol.replies import OK, Reply, Simple
from marram.storage.store.clearing import clearing
from marram.storage.store.keyspace_reader import KeyspaceReader

SAME_OBJECT: Final = "ERR source and destination objects are the same"
BAD_KEYSPACE: Final = "ERR DB index is out of range"
_NOT_AN_INT: Final = "ERR value is out of range, value must between -2147483648 and 2147483647"
_NO_TYPE: Final = Simple("none")
_TYPES: Final = {number: Simple(name) for number, name in TYPE_NAMES.items()}


# -- deleting and looking up -----------------------------------------------------------------------


def delete_keys(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """DEL and UNLINK key ...: returns how many keys were deleted."""
    keyspace = reader.keyspace
    if len(args) == 2:
        if not reader.exists(args[1]):
            return 0
        return delete_of(1, keyspace, args[1])
    found = [key for key in dict.fromkeys(args[1:]) if reader.exists(key)]
    return Batch(len(found), [delete(keyspace, key) for key in found]) if found else 0


def exists(reader: KeyspaceReader, args: Args) -> Reply:
    """EXISTS key ...: a key named twice counts twice."""
    return sum([reader.exists(key) for key in args[1:]])


def touch(reader: KeyspaceReader, args: Args) -> Reply:
    """TOUCH key ...: like EXISTS, but it counts as an access to each key."""
    return sum([reader.stored(key) is not None for key in args[1:]])


def type_(reader: KeyspaceReader, args: Args) -> Reply:
    """TYPE key."""
    entry = reader.peek(args[1])
    return _NO_TYPE if entry is None else _TYPES[entry.type]


# -- moving and copying ----------------------------------------------------------------------------


def rename(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RENAME key newkey: overwrites newkey."""
    source, target = args[1], args[2]
    entry = reader.entry(source)
    if entry is None:
        raise CommandError(NO_SUCH_KEY)
    return OK if source == target else _moved(OK, reader, source, entry, reader.keyspace, target)


def renamenx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RENAMENX key newkey: only where newkey does not exist."""
    source, target = args[1], args[2]
    entry = reader.entry(source)
    if entry is None:
        raise CommandError(NO_SUCH_KEY)
    if reader.entry(target) is not None:
        return 0
    return _moved(1, reader, source, entry, reader.keyspace, target)


def move(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """MOVE key db: only where the key does not exist there."""
    key = args[1]
    keyspace = _keyspace(args[2])
    if keyspace == reader.keyspace:
        raise CommandError(SAME_OBJECT)
    entry = reader.entry(key)
    if entry is None or reader.at(keyspace).entry(key) is not None:
        return 0
    return _moved(1, reader, key, entry, keyspace, key)


def copy(reader: KeyspaceReader, args: Args, *, in_cluster: bool = False) -> Reply | Batch:
    """COPY source destination [DB db] [REPLACE]: the copy has the same deadline."""
    keyspace = reader.keyspace
    replace = False
    words = iter(args[3:])
    for given in words:
        option = given.upper()
        if option == b"REPLACE":
            replace = True
        elif option == b"DB" and (number := next(words, None)) is not None:
            keyspace = _keyspace(number)
        else:
            raise CommandError(SYNTAX)
    source, target = args[1], args[2]
    if source == target and keyspace == reader.keyspace:
        raise CommandError(SAME_OBJECT)
    entry = reader.entry(source)
    if entry is None or (reader.at(keyspace).entry(target) is not None and not replace):
        return 0
    if in_cluster and keyspace != reader.keyspace:
        raise CommandError("ERR Copying to another database is not allowed in cluster mode")
    return reader.reply_from(source, entry, partial(_stored, 1, keyspace, target, entry, []))


def _keyspace(text: bytes) -> int:
    """Parse a keyspace number. Raises CommandError."""
    number = integer(text)
    if not -(2**31) <= number < 2**31:
        raise CommandError(_NOT_AN_INT)
    if not 0 <= number < DATABASES:
        raise CommandError(BAD_KEYSPACE)
    return number


def _moved(
    reply: Reply, reader: KeyspaceReader, key: bytes, entry: Entry, keyspace: int, new_key: bytes
) -> Batch:
    work = partial(_stored, reply, keyspace, new_key, entry, [delete(reader.keyspace, key)])
    return reader.reply_from(key, entry, work)


def _stored(
    reply: Reply, keyspace: int, key: bytes, entry: Entry, source: list[Change], pause: Pause | None
) -> Batch:
    """Return the batch that stores `entry`, which comes from another key, at `key`.

    source: the deletion of the source key for a move; [] for a copy.
    """
    changes = [(PUT, keyspace, key, *flat(entry, pause)), *source]
    if not is_large(entry):
        return Batch(reply, changes)
    return Transfer(reply, changes, live_in(entry, entry.type) if source else None)


# -- whole keyspaces -------------------------------------------------------------------------------


def flushdb(reader: KeyspaceReader, args: Args) -> Batch:
    """FLUSHDB [ASYNC | SYNC]: both are immediate."""
    _check_flush(args)
    return Batch(OK, _flushed(reader, reader.keyspace))


def flushall(reader: KeyspaceReader, args: Args) -> Batch:
    """FLUSHALL [ASYNC | SYNC]: both are immediate."""
    _check_flush(args)
    return Batch(OK, [change for number in range(DATABASES) for change in _flushed(reader, number)])


def _one_keyspace(reader: KeyspaceReader, args: Args) -> Reply:
    """Refuse MOVE and SWAPDB in a cluster of several shards."""
    name = args[0].decode().upper()
    raise CommandError(f"ERR {name} is not allowed in cluster mode")


def _check_flush(args: Args) -> None:
    if len(args) > 2 or (len(args) == 2 and args[1].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX)


def _flushed(reader: KeyspaceReader, keyspace: int) -> list[Change]:
    """The changes that empty a keyspace; none if it is empty already."""
    keys = reader.at(keyspace)
    return [] if keys.is_empty() else clearing(keys, reader.now_ms - reader.ahead_ms)


def swapdb(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """SWAPDB db db."""
    numbers = []
    for text, place in ((args[1], "first"), (args[2], "second")):
        refusal = f"ERR invalid {place} DB index"
        number = integer(text, refusal)
        if not -(2**31) <= number < 2**31:
            raise CommandError(refusal)
        numbers.append(number)
    first, second = numbers
    if not (0 <= first < DATABASES and 0 <= second < DATABASES):
        raise CommandError(BAD_KEYSPACE)
    return OK if first == second else Batch(OK, [swap(first, second)])


# -- OBJECT ----------------------------------------------------------------------------------------

_EMBEDDED_MAX: Final = 44  # the longest string that Redis embeds in its object header, bytes
_INT_TEXT_MAX: Final = 20
_ADJUSTS: Final = (
    "Please note that when switching between policies at runtime LRU and LFU data "
    "will take some time to adjust."
)
_NO_FREQUENCY: Final = (
    f"ERR An LFU maxmemory policy is not selected, access frequency not tracked. {_ADJUSTS}"
)
_NO_TIME: Final = f"ERR An LFU maxmemory policy is selected, idle time not tracked. {_ADJUSTS}"


def object_encoding(reader: KeyspaceReader, args: Args) -> Reply:
    """OBJECT ENCODING key: computed from the value alone, whichever command wrote it."""
    entry = reader.peek(args[2])
    if entry is None:
        return None
    if entry.type:
        return encoding(reader.collection(args[2], entry.type), reader.thresholds)
    value = entry.value
    try:
        if len(value) <= _INT_TEXT_MAX:
            integer(value)
            return b"int"
    except CommandError:
        pass
    return b"embstr" if len(value) <= _EMBEDDED_MAX else b"raw"


def object_freq(reader: KeyspaceReader, args: Args) -> Reply:
    """OBJECT FREQ key: Redis's logarithmic counter."""
    if not reader.exists(args[2]):
        return None
    usage = reader.usage()
    if not usage.by_frequency:
        raise CommandError(_NO_FREQUENCY)
    return usage.frequency(args[2])


def object_idletime(reader: KeyspaceReader, args: Args) -> Reply:
    """OBJECT IDLETIME key."""
    if not reader.exists(args[2]):
        return None
    usage = reader.usage()
    if usage.by_frequency:
        raise CommandError(_NO_TIME)
    return usage.idle_ms(args[2]) // 1000


def object_refcount(reader: KeyspaceReader, args: Args) -> Reply:
    """OBJECT REFCOUNT key."""
    return 1 if reader.exists(args[2]) else None


# -- declarations ----------------------------------------------------------------------------------

_PER_KEY: Final = "O(N) for N keys"
_RENAMED: Final = Events(key_added="rename_to", key_removed="rename_from")


_declare: Final = partial(declare, "generic")

_OBJECT: Final = (
    _declare(
        "object|encoding",
        object_encoding,
        3,
        "readonly",
        "key",
        "Gives the encoding that Redis would use for a value.",
        since="2.2.3",
        complexity="O(1)",
        support=Support.PARTIAL,
        note="Computed from the value alone: a number made by APPEND is int here, raw in Redis.",
        access="RO",
        keymiss=False,
        tips="nondeterministic_output",
    ),
    _declare(
        "object|freq",
        object_freq,
        3,
        "readonly",
        "key",
        "Gives how often a key is used: a logarithmic counter, 0 to 255.",
        since="2.2.3",
        complexity="O(1)",
        access="RO",
        keymiss=False,
        tips="nondeterministic_output",
    ),
    _declare(
        "object|idletime",
        object_idletime,
        3,
        "readonly",
        "key",
        "Gives how long a key was not used, seconds.",
        since="2.2.3",
        complexity="O(1)",
        support=Support.PARTIAL,
        note="Tracked while an lru policy is set, or from the first OBJECT IDLETIME on; a key "
        "not used since then counts as used at that time. Not kept over restarts.",
        access="RO",
        keymiss=False,
        tips="nondeterministic_output",
    ),
    _declare(
        "object|refcount",
        object_refcount,
        3,
        "readonly",
        "key",
        "Gives a value's reference count, which is always 1.",
        since="2.2.3",
        complexity="O(1)",
        access="RO",
        keymiss=False,
        tips="nondeterministic_output",
    ),
)

COMMANDS: Final = (
    _declare(
        "del",
        delete_keys,
        -2,
        "write",
        "key...",
        "Removes keys.",
        complexity=_PER_KEY,
        access="RM delete",
        tips="request_policy:multi_shard response_policy:agg_sum",
    ),
    _declare(
        "unlink",
        delete_keys,
        -2,
        "fast write",
        "key...",
        "Removes keys; the same as DEL.",
        since="4.0.0",
        complexity=_PER_KEY,
        access="RM delete",
        tips="request_policy:multi_shard response_policy:agg_sum",
    ),
    _declare(
        "exists",
        exists,
        -2,
        "fast readonly",
        "key...",
        "Counts how many of the keys exist.",
        complexity=_PER_KEY,
        access="RO",
        tips="request_policy:multi_shard response_policy:agg_sum",
    ),
    _declare(
        "touch",
        touch,
        -2,
        "fast readonly",
        "key...",
        "Marks keys as used; gives how many exist.",
        since="3.2.1",
        complexity=_PER_KEY,
        access="RO",
        tips="request_policy:multi_shard response_policy:agg_sum",
    ),
    _declare(
        "type",
        type_,
        2,
        "fast readonly",
        "key",
        "Names the type of the value at a key.",
        access="RO",
    ),
    _declare(
        "rename",
        rename,
        3,
        "write",
        "key newkey:key",
        "Renames a key, overwriting the destination.",
        complexity="O(1)",
        keys=(1, 2, 1),
        access="RW access delete, OW update",
        events=_RENAMED,
    ),
    _declare(
        "renamenx",
        renamenx,
        3,
        "fast write",
        "key newkey:key",
        "Renames a key, if the destination does not exist.",
        keys=(1, 2, 1),
        access="RW access delete, OW insert",
        events=_RENAMED,
    ),
    _declare(
        "copy",
        copy,
        -3,
        "write denyoom",
        "source destination [DB destination-db:integer] [REPLACE]",
        "Copies a key with its time to live.",
        since="6.2.0",
        complexity="O(1)",
        keys=(1, 2, 1),
        access="RO access, OW update",
        events=Events(key_added="copy_to"),
        run_in_cluster=partial(copy, in_cluster=True),
    ),
    _declare(
        "move",
        move,
        3,
        "fast write",
        "key db:integer",
        "Moves a key to another keyspace, if it does not exist there.",
        access="RW access update",
        events=Events(key_added="move_to", key_removed="move_from"),
        run_in_cluster=_one_keyspace,
    ),
    container(
        "object",
        "generic",
        "Inspects how a value is stored.",
        _OBJECT,
        since="2.2.3",
    ),
    declare(
        "server",
        "flushdb",
        flushdb,
        -1,
        "write",
        "[flush-type: ASYNC|SYNC]",
        "Removes all keys of a keyspace.",
        complexity="O(1)",
        categories="keyspace dangerous",
        changes_all=True,
        tips="request_policy:all_shards response_policy:all_succeeded",
    ),
    declare(
        "server",
        "flushall",
        flushall,
        -1,
        "write",
        "[flush-type: ASYNC|SYNC]",
        "Removes all keys of all keyspaces.",
        complexity="O(1)",
        categories="keyspace dangerous",
        changes_all=True,
        tips="request_policy:all_shards response_policy:all_succeeded",
    ),
    declare(
        "server",
        "swapdb",
        swapdb,
        3,
        "fast write",
        "index1:integer index2:integer",
        "Exchanges the contents of two keyspaces.",
        since="4.0.0",
        categories="keyspace dangerous",
        changes_all=True,
        run_in_cluster=_one_keyspace,
    ),
)
