"""CHANGES: the change feed. It returns the committed changes after a position.

    request                                  reply
    CHANGES $                                [1-41, []]: the cursor for future changes
    CHANGES 1-41 PREFIX user: BLOCK 5000     [1-43, [1-43, put, user:7, ada, ...]]
    CHANGES 1-43 PREFIX user: BLOCK 5000     and so on

If the log no longer continues from the position, the reply is LOGGONE. With SNAPSHOT, the feed
begins with a copy of all keys instead, as it does for the position "". With MOVES, it also reports
when slots move to or from this shard (foundation/coding/event.py). Without MOVES, a shard that
lacks some of the slots refuses, because the client would miss their changes without noticing.

With MARK, a reply has a third item: the checksum of the history so far, which the client passes as
the MARK of its next request. A server with a different history then replies LOGGONE (rule
feed-names-its-history). The first request has MARK "". After a reply without that item, the client
keeps its mark. A reply without events from a feed that has not caught up has a fourth item: the
sequence number that the feed has yet to reach.

With MARKED, each event's position includes its own mark, as in 1-43~9f3a01bc, and so does the
cursor unless MARK is given too. Any request may begin at such a position. It may also begin at a
position that names this shard, and gets LOGGONE for one that names only others.

With KEYSPACES, a copy has the keys of all keyspaces, from one snapshot. An event "select" precedes
those of each keyspace. The user must have the right to SELECT them.

With MARK and BYTES, events that are longer than that together are held back. The reply then has the
request's own cursor, and the fourth item. The client makes room, and asks again without BYTES.

Not here: reading the log, and waiting for changes (server/node/features/feeds.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, KeyRange, Support, integer
from marram.errors import LogGone
from marram.foundation.coding.batch import DATABASES
from marram.foundation.coding.event import FeedPosition, Scope, read_places
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import ALL_SLOTS, NO_SLOTS, Slots
from marram.server.control import connection
from marram.server.control.cluster import slots_in
from marram.server.control.context import Context
from marram.server.control.replication import timeout_of
from marram.server.node.deferred import Answer
from marram.server.node.features.feeds import ChangesRequest
from marram.server.node.features.users import no_permission
from marram.server.replication.shard_copy import share_of

DEFAULT_COUNT: Final = 1000
MAX_COUNT: Final = 100_000

NOW: Final = b"$"
_FLAGS: Final = (b"SNAPSHOT", b"MOVES", b"MARKED", b"KEYSPACES")
_SELECT: Final = next(each for each in connection.COMMANDS if each.name == "select")
_MARK: Final = re.compile(rb"[0-9]{1,19}-[0-9]{1,19}-[0-9a-f]{8}")
_ONE_OF_SEVERAL: Final = (
    "ERR other shards have some of the keys, so this feed would miss their changes: use watch(), "
    "HTTP or gRPC at a node of the cluster, or send CHANGES with MOVES to each shard"
)


class _Options(NamedTuple):
    prefix: bytes
    slots: Slots | None
    limit: int
    wait_ms: int | None
    may_copy: bool
    moves: bool
    mark: str | None
    marks: bool
    copies_all: bool
    most_bytes: int


def _options(args: Args) -> _Options:
    """Parse the options; a repeated one has its last value. Raises CommandError."""
    prefix, count, flags = b"", DEFAULT_COUNT, set()
    slots: Slots | None = None
    wait_ms: int | None = None
    mark: str | None = None
    most_bytes = 0
    at = 2
    while at < len(args):
        option = args[at].upper()
        if option in _FLAGS:
            flags.add(option)
            at += 1
            continue
        if at + 1 == len(args):
            raise CommandError(SYNTAX)
        value = args[at + 1]
        if option == b"PREFIX":
            prefix = value
        elif option == b"SLOTS":
            slots = slots_in(value)
        elif option == b"COUNT":
            count = integer(value)
            if not 0 < count <= MAX_COUNT:
                raise CommandError(f"ERR COUNT must be between 1 and {MAX_COUNT}")
        elif option == b"BYTES":
            most_bytes = integer(value)
        elif option == b"BLOCK":
            wait_ms = timeout_of(value)
        elif option == b"MARK":
            if value and not _MARK.fullmatch(value):
                raise CommandError("ERR MARK must be the third item of a reply, or an empty string")
            mark = value.decode()
        else:
            raise CommandError(SYNTAX)
        at += 2
    may_copy, moves, marks, copies_all = (flag in flags for flag in _FLAGS)
    return _Options(
        prefix, slots, count, wait_ms, may_copy, moves, mark, marks, copies_all, most_bytes
    )


def _changes(context: Context, args: Args) -> Answer:
    """CHANGES after [option ...]: see this module's header."""
    options = _options(args)
    prefix, slots, count, wait_ms, may_copy, moves, mark, marks, copies_all, most_bytes = options
    if copies_all:
        _check_may_select(context)
    after, store = args[1], context.node.store
    if after == NOW:
        # Like a snapshot, do not wait for a write that has timed out, even if it is the session's.
        is_stuck = store.positions.stuck_writes() is not None
        newest = store.committed if is_stuck else context.newest_position()
        # After a full sync, the log may begin at a position that is not known to be committed yet.
        # The cursor must not lie before that position.
        newest = max(newest, store.history.oldest)
        context.depend_on(newest)
        known = store.history.mark(newest) if marks and mark is None else None
        return [FeedPosition(*store.position_at(newest), 0, str(known or "")).text.encode(), []]
    is_import = context.session.user is context.node.users.member
    needs = NO_SLOTS if moves or is_import else slots or ALL_SLOTS
    if needs and (part := share_of(store).part) is not None and not needs <= part:
        raise CommandError(_ONE_OF_SEVERAL)
    position = None
    try:
        places = read_places(after.decode("ascii", "replace"), mark or "")
    except ValueError as error:
        if not may_copy:
            raise CommandError(f"ERR {error}") from None
    else:
        position = places.bare or share_of(store).place_in(places)
        if position is None and not may_copy:
            raise LogGone("the position is of another shard or store: begin with a snapshot")
    member = context.node.member
    if member is not None and slots is not None and position is None:
        member.membership.shard.check_whole(slots)
    flags = None if slots is None else slots.flags
    scope = Scope(context.session.keyspace, prefix, flags, moves, marks, copies_all)
    has_mark = mark is not None
    request = ChangesRequest(
        scope, after, position, may_copy, count, wait_ms, has_mark, is_import, most_bytes, needs
    )
    return context.node.feeds.read(context.session, request)


def _check_may_select(context: Context) -> None:
    """Raise CommandError unless the session's user may select every keyspace."""
    session = context.session
    for keyspace in range(DATABASES):
        if denied := session.user.denies(_SELECT, [b"SELECT", b"%d" % keyspace]):
            context.node.users.note(session, denied, session.user.name)
            raise CommandError(no_permission(denied))


def _ranges(args: Args) -> list[KeyRange]:
    """Return the key range that the feed reads, for the ACL check: the keys with its prefix."""
    try:
        prefix = _options(args).prefix
    except CommandError:
        # The handler will report the syntax error, and read nothing.
        return []
    # The current position shows no key.
    return [] if args[1] == NOW else [(prefix, after_prefix(prefix))]


# -- the table -------------------------------------------------------------------------------------

COMMANDS: Final[tuple[Command, ...]] = (
    declare(
        "marram",
        "changes",
        _changes,
        -2,
        "readonly noscript blocking no_multi",
        "position [PREFIX prefix] [SLOTS slots] [COUNT count] [BLOCK milliseconds] [SNAPSHOT] "
        "[MOVES] [MARK mark] [MARKED] [KEYSPACES] [BYTES bytes:integer]",
        "Gives the changes after a position, in order, each change once.",
        since="0.3.0",
        complexity="O(N) for N changes since",
        support=Support.OWN,
        find_ranges=_ranges,
        control=True,
    ),
)
