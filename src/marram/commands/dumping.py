"""DUMP and RESTORE: a key's value serialized in Redis's format.

Not here: the format itself (storage/interchange/rdb.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.elements import row
from marram.commands.spec import (
    SYNTAX,
    Args,
    Command,
    CommandError,
    Events,
    Reply,
    integer,
    invalid_time,
)
from marram.foundation.coding.batch import PUT, Batch, delete_of
from marram.foundation.coding.collections import HASH, by_clock
from marram.foundation.coding.entry import MAX_MS, flat
from marram.foundation.protocol.replies import OK
from marram.storage.interchange.rdb import BadFooter, payload_of, value_of
from marram.storage.store.clock import store_time
from marram.storage.store.view import View


def dump(view: View, args: Args) -> Reply:
    """DUMP key."""
    entry = view.entry(args[1])
    if entry is None:
        return None
    value = flat(entry).value
    if entry.type == HASH:
        hash_ = view.collection(args[1], HASH)
        if not hash_.count():  # all its fields have expired
            return None
        value = by_clock(HASH, bytes(hash_), -view.ahead_ms)
    return payload_of(entry.type, value)


def restore(view: View, args: Args) -> Reply:
    """RESTORE key ttl value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]."""
    replaces = is_absolute = False
    words = iter(args[4:])
    for given in words:
        option = given.upper()
        if option == b"REPLACE":
            replaces = True
        elif option == b"ABSTTL":
            is_absolute = True
        elif option in (b"IDLETIME", b"FREQ") and (operand := next(words, None)) is not None:
            least, most, name = (0, 255, "FREQ") if option == b"FREQ" else (0, 2**63, "IDLETIME")
            if not least <= integer(operand) <= most:
                limits = "must be >= 0 and <= 255" if name == "FREQ" else "must be >= 0"
                raise CommandError(f"ERR Invalid {name} value, {limits}")
        else:
            raise CommandError(SYNTAX)
    if not replaces and view.exists(args[1]):
        raise CommandError("BUSYKEY Target key name already exists.")
    ttl_ms = integer(args[2])
    if ttl_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    try:
        type_, value = value_of(args[3])
    except BadFooter:
        raise CommandError("ERR DUMP payload version or checksum are wrong") from None
    except ValueError:
        raise CommandError("ERR Bad data format") from None
    until_ms = 0
    if ttl_ms:
        until_ms = store_time(ttl_ms, view.ahead_ms) if is_absolute else ttl_ms + view.now_ms
        if until_ms > MAX_MS:
            raise invalid_time("restore")
    if 0 < until_ms <= view.now_ms:
        return delete_of(OK, view.keyspace, args[1])
    value = by_clock(type_, value, view.ahead_ms)
    return Batch(OK, [(PUT, view.keyspace, args[1], value, until_ms, type_)])


_row: Final = partial(row, "generic", since="2.6.0")

ROWS: Final[tuple[Command, ...]] = (
    _row("dump", dump, 2, "readonly", "key", "Gives a value as bytes that RESTORE takes.",
         tips="nondeterministic_output"),
    _row("restore", restore, -4, "denyoom write",
         "key ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
         "Stores a value from DUMP, marram's or Redis's.", access="OW update",
         events=Events(key_added="restore"), categories="keyspace dangerous"),
)  # fmt: skip
