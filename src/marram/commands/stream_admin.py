"""XGROUP and XINFO: the commands that manage consumer groups and describe streams.

Not here: adding, reading and claiming entries (streams.py), and the layout of XINFO's replies
(stream_info.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands import stream_info
from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, integer
from marram.commands.stream_ids import id_of
from marram.commands.streams import editing, stream_at, wall_ms
from marram.commands.subcommands import container
from marram.foundation.coding.batch import Batch
from marram.foundation.coding.collections import number
from marram.foundation.coding.streams import (
    CONSUMER,
    GROUP,
    LAST_ID,
    NO_CONSUMER,
    NO_GROUP,
    NO_ID,
    Group,
    Stream,
)
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import OK, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_ENDS: Final = {b"-": NO_ID, b"+": LAST_ID}
_NO_KEY: Final = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use "
    "the MKSTREAM option to create an empty stream automatically."
)


# -- XGROUP ----------------------------------------------------------------------------------------


def _xgroup_create(reader: KeyspaceReader, args: Args) -> Batch:
    """XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD entries-read]."""
    makes, read = False, -1
    words = iter(args[5:])
    for given in words:
        if given.upper() == b"MKSTREAM":
            makes = True
        elif given.upper() == b"ENTRIESREAD":
            read = _entries_read(next(words, b""))
        else:
            raise CommandError(SYNTAX)
    key, name = args[2], args[3]
    stream = stream_at(reader, key)
    if stream is None and not makes:
        raise CommandError(_NO_KEY)
    last = stream.last if stream is not None and args[4] == b"$" else NO_ID
    if args[4] != b"$":
        last = id_of(args[4])
    if stream is not None and name in stream.groups:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    return editing(OK, reader, key, op(GROUP, [name, last, number(read + 1)]))


def _entries_read(text: bytes) -> int:
    read = integer(text)
    if read < -1:
        raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
    return read


def _known_group(reader: KeyspaceReader, args: Args) -> tuple[Stream, Group]:
    """The stream and the group that args[2] and args[3] name. Raises CommandError."""
    stream = stream_at(reader, args[2])
    if stream is None:
        raise CommandError(_NO_KEY)
    group = stream.groups.get(args[3])
    if group is None:
        shown = [word.decode("utf-8", "surrogateescape") for word in args[2:4]]
        raise CommandError(f"NOGROUP No such consumer group '{shown[1]}' for key name '{shown[0]}'")
    return stream, group


def _xgroup_setid(reader: KeyspaceReader, args: Args) -> Batch:
    """XGROUP SETID key group id|$ [ENTRIESREAD entries-read]."""
    read = -1
    if len(args) > 5:
        if len(args) != 7 or args[5].upper() != b"ENTRIESREAD":
            raise CommandError(SYNTAX)
        read = _entries_read(args[6])
    stream, _ = _known_group(reader, args)
    last = stream.last if args[4] == b"$" else _ENDS.get(args[4]) or id_of(args[4])
    return editing(OK, reader, args[2], op(GROUP, [args[3], last, number(read + 1)]))


def _xgroup_destroy(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XGROUP DESTROY key group."""
    stream = stream_at(reader, args[2])
    if stream is None:
        raise CommandError(_NO_KEY)
    if args[3] not in stream.groups:
        return 0
    return editing(1, reader, args[2], op(NO_GROUP, [args[3]]), takes_away=True)


def _xgroup_createconsumer(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XGROUP CREATECONSUMER key group consumer."""
    _, group = _known_group(reader, args)
    if args[4] in group.consumers:
        return 0
    items = [args[3], args[4], number(wall_ms(reader))]
    return editing(1, reader, args[2], op(CONSUMER, items))


def _xgroup_delconsumer(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XGROUP DELCONSUMER key group consumer: how many entries were pending for it."""
    _, group = _known_group(reader, args)
    if args[4] not in group.consumers:
        return 0
    count = group.consumers[args[4]].count
    return editing(count, reader, args[2], op(NO_CONSUMER, args[3:5]), takes_away=True)


# -- XINFO -----------------------------------------------------------------------------------------


def _known(reader: KeyspaceReader, key: bytes) -> Stream:
    stream = stream_at(reader, key)
    if stream is None:
        raise CommandError("ERR no such key")
    return stream


def _xinfo_stream(reader: KeyspaceReader, args: Args) -> Reply:
    """XINFO STREAM key [FULL [COUNT count]]."""
    stream = _known(reader, args[2])
    if len(args) == 3:
        return stream_info.summary(stream)
    if args[3].upper() != b"FULL" or len(args) not in (4, 6):
        raise CommandError(SYNTAX)
    count = integer(args[5]) if len(args) == 6 else -1
    return stream_info.details(stream, 10 if count < 0 else count)


def _xinfo_groups(reader: KeyspaceReader, args: Args) -> Reply:
    """XINFO GROUPS key."""
    return stream_info.of_groups(_known(reader, args[2]))


def _xinfo_consumers(reader: KeyspaceReader, args: Args) -> Reply:
    """XINFO CONSUMERS key group."""
    _known(reader, args[2])
    return stream_info.of_consumers(_known_group(reader, args)[1], wall_ms(reader))


# -- declarations ----------------------------------------------------------------------------------


_sub: Final = partial(declare, "stream", since="5.0.0")

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "xgroup",
        "stream",
        "Manages consumer groups.",
        (
            _sub(
                "xgroup|create",
                _xgroup_create,
                -5,
                "denyoom write",
                "key group id [MKSTREAM] [ENTRIESREAD entries-read]",
                "Creates a group.",
                complexity="O(1)",
                access="RW insert",
            ),
            _sub(
                "xgroup|setid",
                _xgroup_setid,
                -5,
                "write",
                "key group id [ENTRIESREAD entries-read]",
                "Sets a group's last id.",
                complexity="O(1)",
                access="RW update",
            ),
            _sub(
                "xgroup|destroy",
                _xgroup_destroy,
                4,
                "write",
                "key group",
                "Removes a group.",
                complexity="O(N) for N consumers and pending entries",
                access="RW delete",
            ),
            _sub(
                "xgroup|createconsumer",
                _xgroup_createconsumer,
                5,
                "denyoom write",
                "key group consumer",
                "Adds a consumer.",
                since="6.2.0",
                complexity="O(1)",
                access="RW insert",
            ),
            _sub(
                "xgroup|delconsumer",
                _xgroup_delconsumer,
                5,
                "write",
                "key group consumer",
                "Removes a consumer and its pending entries.",
                complexity="O(N) for N pending entries",
                access="RW delete",
            ),
        ),
        since="5.0.0",
    ),
    container(
        "xinfo",
        "stream",
        "Describes streams, groups and consumers.",
        (
            _sub(
                "xinfo|stream",
                _xinfo_stream,
                -3,
                "readonly",
                "key [FULL [COUNT count]]",
                "Describes a stream.",
                complexity="O(1); with FULL, O(N) for N items in the reply",
            ),
            _sub(
                "xinfo|groups",
                _xinfo_groups,
                3,
                "readonly",
                "key",
                "Describes its groups.",
                complexity="O(N) for N groups",
            ),
            _sub(
                "xinfo|consumers",
                _xinfo_consumers,
                4,
                "readonly",
                "key group",
                "Describes a group's consumers.",
                complexity="O(N) for N consumers",
                tips="nondeterministic_output",
            ),
        ),
        since="5.0.0",
    ),
)
