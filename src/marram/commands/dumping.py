"""DUMP and RESTORE: a key's value serialized in Redis's format.

Not here: the format itself (storage/interchange/rdb.py and rdb_reading.py).
Threading: DUMP is a pure handler, RESTORE a control handler (spec.py).
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import Final

from marram.commands.context import BlockingContext
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    Args,
    Command,
    CommandError,
    Events,
    following,
    integer,
    invalid_time,
)
from marram.foundation.coding.batch import PUT, delete
from marram.foundation.coding.collections import HASH, Hash, by_clock, first_due_of, remaining
from marram.foundation.coding.entry import MAX_MS, Entry, Pause, flat, flat_values
from marram.foundation.coding.live import decoded
from marram.foundation.protocol.replies import OK, Reply
from marram.storage.interchange.rdb import payload_of
from marram.storage.interchange.rdb_reading import BadFooter, NewerForm, OtherType, value_of
from marram.storage.store.clock import store_time
from marram.storage.store.keyspace_reader import KeyspaceReader


def dump(reader: KeyspaceReader, args: Args) -> Reply:
    """DUMP key."""
    entry = reader.entry(args[1])
    if entry is None:
        return None
    if 0 < first_due_of(entry.value, entry.type) <= reader.now_ms:
        # Reading the hash through the reader causes its expired fields to be deleted.
        reader.collection(args[1], HASH)
    return reader.reply_from(
        args[1], entry, partial(_payload, entry, reader.now_ms, reader.ahead_ms)
    )


def _payload(entry: Entry, now_ms: int, ahead_ms: int, pause: Pause | None) -> bytes:
    entry = flat(entry, pause)
    value = entry.value
    if 0 < first_due_of(value, entry.type) <= now_ms:
        fields = decoded(entry, HASH, 0, pause)
        assert isinstance(fields, Hash)
        (value,) = flat_values([remaining(fields, now_ms)], pause)
    return payload_of(entry.type, by_clock(entry.type, value, -ahead_ms), pause)


def restore(context: BlockingContext, args: Args) -> Reply:
    """RESTORE key ttl value [REPLACE] [ABSTTL] [IDLETIME seconds | FREQ frequency]."""
    reader, key = context.reader, args[1]
    replaces = is_absolute = False
    idle_s = frequency = -1
    words = iter(args[4:])
    for given in words:
        option = given.upper()
        if option == b"REPLACE":
            replaces = True
        elif option == b"ABSTTL":
            is_absolute = True
        elif option == b"IDLETIME" and frequency < 0:
            idle_s = integer(following(words))
            if idle_s < 0:
                raise CommandError("ERR Invalid IDLETIME value, must be >= 0")
        elif option == b"FREQ" and idle_s < 0:
            frequency = integer(following(words))
            if not 0 <= frequency <= 255:
                raise CommandError("ERR Invalid FREQ value, must be >= 0 and <= 255")
        else:
            raise CommandError(SYNTAX)
    if not replaces and reader.exists(key):
        raise CommandError("BUSYKEY Target key name already exists.")
    ttl_ms = integer(args[2])
    if ttl_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    type_, value = _decoded(args[3])
    until_ms = 0
    if ttl_ms:
        until_ms = store_time(ttl_ms, reader.ahead_ms) if is_absolute else ttl_ms + reader.now_ms
        if until_ms > MAX_MS:
            raise invalid_time("restore")
    if 0 < until_ms <= reader.now_ms:
        context.append([delete(reader.keyspace, key)])
        return OK
    value = by_clock(type_, value, reader.ahead_ms)
    context.append([(PUT, reader.keyspace, key, value, until_ms, type_)])
    # Set IDLETIME or FREQ after the write, because the write itself counts as a use of the key.
    if idle_s >= 0:
        reader.usage().set_idle(key, idle_s * 1000)
    elif frequency >= 0:
        reader.usage().set_frequency(key, frequency)
    return OK


def _decoded(payload: bytes) -> tuple[int, bytes]:
    try:
        return value_of(payload)
    except BadFooter:
        raise CommandError("ERR DUMP payload version or checksum are wrong") from None
    except OtherType as error:
        raise CommandError(f"ERR the payload has a type that marram lacks: {error}") from None
    except NewerForm as error:
        raise CommandError(f"ERR DUMP payload version or checksum are wrong: {error}") from None
    except ValueError:
        raise CommandError("ERR Bad data format") from None


_declare: Final = partial(declare, "generic", since="2.6.0")

_RESTORE: Final = _declare(
    "restore",
    restore,
    -4,
    "denyoom write",
    "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
    "Stores a value from DUMP, marram's or Redis's.",
    access="OW update",
    events=Events(key_added="restore"),
    categories="keyspace dangerous",
    control=True,
    complexity="O(N)",
)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "dump",
        dump,
        2,
        "readonly",
        "key",
        "Gives a value as bytes that RESTORE takes.",
        tips="nondeterministic_output",
    ),
    _RESTORE,
    replace(
        _RESTORE,
        name="restore-asking",
        flags=_RESTORE.flags | {"asking"},
        summary="The RESTORE that MIGRATE sends from a node of a Redis Cluster.",
        since="3.0.0",
    ),
)
