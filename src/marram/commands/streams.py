"""Commands that add, read and claim the entries of streams: XADD, XRANGE, XREADGROUP, XACK, ...

An entry that is delivered to a consumer is pending until XACK acknowledges it. XCLAIM and
XAUTOCLAIM transfer pending entries to another consumer of the group.

Not here: XGROUP and XINFO (stream_admin.py), ids and trimming (stream_ids.py).
Threading: pure handlers (spec.py).
"""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final

from marram.commands.context import Attempt, Awaited, MustWait
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    Args,
    Command,
    CommandError,
    Events,
    KeySpec,
    integer,
    wrong_arity,
)
from marram.commands.stream_ids import (
    NOT_ZERO,
    TWO_TRIMS,
    before,
    bound,
    id_of,
    new_id,
    read_after,
    trim_options,
)
from marram.foundation.coding.batch import Batch, Change, edit, edit_of
from marram.foundation.coding.collections import ADD, REMOVE, number
from marram.foundation.coding.streams import (
    ACK,
    CONSUMER,
    COUNT_MAX,
    GROUP,
    LAST_ID,
    NO_ID,
    PENDING,
    SET_LAST,
    STREAM,
    TRIM,
    Delivery,
    Group,
    Ids,
    Stream,
)
from marram.foundation.native.digits import id_text, next_id
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import NULL_ARRAY, OK, ByKey, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_LONGEST_MS: Final = 2**53
_READING: Final = " in XREADGROUP with GROUP option"
_NOT_IN_XREAD: Final = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> "
    "option."
)
_NOT_IN_XREADGROUP: Final = (
    "ERR The $ ID is meaningless in the context of XREADGROUP: you want to read the history of "
    "this consumer by specifying a proper ID, or use the > ID to get new messages. The $ ID would "
    "just return an empty result set."
)
# These are the pending entries of a consumer that does not exist.
_NO_IDS: Final = Ids()
_GROUP_DELETED: Final = "NOGROUP the consumer group this client was blocked on no longer exists"


def stream_at(reader: KeyspaceReader, key: bytes) -> Stream | None:
    """The stream at a key, or None. Raises WrongType."""
    return reader.collection(key, STREAM)  # type: ignore[no-any-return]


def editing(
    reply: Reply, reader: KeyspaceReader, key: bytes, ops: bytes, takes_away: bool = False
) -> Batch:
    """The batch that applies `ops` to a stream, and replies with `reply`.

    takes_away: the change is reported with the event for removed elements, not for added ones.
    """
    return edit_of(reply, reader.keyspace, key, STREAM, ops, takes_away)


def _batch_of(reply: Reply, changes: list[Change]) -> Batch:
    """The batch of these EDITs."""
    if len(changes) != 1:
        return Batch(reply, changes)
    # HOT: the store writes and applies an Edit faster than a list of changes.
    _, keyspace, key, ops, takes_away, _ = changes[0]
    assert ops is not None
    return edit_of(reply, keyspace, key, STREAM, ops, bool(takes_away))


def wall_ms(reader: KeyspaceReader) -> int:
    """The wall clock's time. Ids and delivery times use it, and not the store's clock."""
    return reader.now_ms - reader.ahead_ms


# -- entries ---------------------------------------------------------------------------------------


def xadd(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XADD key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value ..."""
    at, makes, trim = 2, True, None
    while at < len(args) and args[at] != b"*":
        option = args[at].upper()
        if option == b"NOMKSTREAM":
            makes, at = False, at + 1
        elif option in (b"MAXLEN", b"MINID"):
            if trim is not None:
                raise CommandError(TWO_TRIMS)
            trim, at = trim_options(args, at)
        else:
            break
    if len(args) - at < 3 or len(args) - at - 1 & 1:
        raise wrong_arity("xadd")
    wanted, fields = args[at], args[at + 1 :]
    if wanted != b"*" and id_of(wanted, may_end_in_star=True) == NO_ID and wanted[-1:] != b"*":
        raise CommandError(NOT_ZERO)
    stream = stream_at(reader, args[1])
    if stream is None and not makes:
        return None
    last = NO_ID if stream is None else stream.last
    made = new_id(wanted, last, wall_ms(reader))
    entry = [made, *fields]
    trimmed = 0
    if trim is not None:
        trimmed = trim.excess(stream, reader.thresholds, made)
    if not trimmed:
        return editing(id_text(made), reader, args[1], op(ADD, entry))
    changes = [
        edit(reader.keyspace, args[1], STREAM, op(ADD, entry)),
        edit(reader.keyspace, args[1], STREAM, op(TRIM, [number(trimmed)]), True),
    ]
    return Batch(id_text(made), changes)


def xlen(reader: KeyspaceReader, args: Args) -> Reply:
    """XLEN key."""
    stream = stream_at(reader, args[1])
    return 0 if stream is None else stream.count()


def _range(reader: KeyspaceReader, args: Args, *, reverse: bool) -> Reply:
    """XRANGE key start end, XREVRANGE key end start [COUNT count]."""
    first, last = (args[3], args[2]) if reverse else (args[2], args[3])
    start, stop = bound(first, is_end=False), bound(last, is_end=True)
    count = -1
    if len(args) > 4:
        if len(args) != 6 or args[4].upper() != b"COUNT":
            raise CommandError(SYNTAX)
        count = max(0, integer(args[5]))
    stream = stream_at(reader, args[1])
    if stream is None:
        return []
    if not count:
        return NULL_ARRAY
    return stream.bulks(start, stop, count, reverse)


def xdel(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XDEL key id [id ...]."""
    stream = stream_at(reader, args[1])
    if stream is None:
        return 0
    found = [id_ for id_ in dict.fromkeys(map(id_of, args[2:])) if stream.get(id_) is not None]
    if not found:
        return 0
    return editing(len(found), reader, args[1], op(REMOVE, found), takes_away=True)


def xtrim(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count]."""
    if args[2].upper() not in (b"MAXLEN", b"MINID"):
        raise CommandError(SYNTAX)
    trim, at = trim_options(args, 2)
    if at != len(args):
        raise CommandError(TWO_TRIMS if args[at].upper() in (b"MAXLEN", b"MINID") else SYNTAX)
    stream = stream_at(reader, args[1])
    trimmed = trim.excess(stream, reader.thresholds)
    if not trimmed:
        return 0
    return editing(trimmed, reader, args[1], op(TRIM, [number(trimmed)]), takes_away=True)


def xsetid(reader: KeyspaceReader, args: Args) -> Batch:
    """XSETID key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]."""
    last, added, deleted = id_of(args[2]), None, None
    words = iter(args[3:])
    for given in words:
        option, operand = given.upper(), next(words, None)
        if operand is None or option not in (b"ENTRIESADDED", b"MAXDELETEDID"):
            raise CommandError(SYNTAX)
        if option == b"ENTRIESADDED":
            added = integer(operand)
            if added < 0:
                raise CommandError("ERR entries_added must be positive")
        else:
            deleted = id_of(operand)
            if last < deleted:
                raise CommandError(
                    "ERR The ID specified in XSETID is smaller than the provided "
                    "max_deleted_entry_id"
                )
    stream = stream_at(reader, args[1])
    if stream is None:
        raise CommandError("ERR no such key")
    if last < stream.last and last < (stream.end(reverse=True) or NO_ID):
        raise CommandError(
            "ERR The ID specified in XSETID is smaller than the target stream top item"
        )
    if added is not None and added < stream.count():
        raise CommandError(
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    items = [
        last,
        number(stream.added if added is None else added),
        stream.most_deleted if deleted is None else deleted,
    ]
    return editing(OK, reader, args[1], op(SET_LAST, items))


# -- reading ---------------------------------------------------------------------------------------


# HOT: this is a plain class, because a named tuple would be slower to build.
class _Read:
    """The parsed arguments of XREAD or XREADGROUP.

    ids: as the client gave them, until xread() replaces each by the first id to return.
    limit: COUNT, or -1 for none.
    """

    __slots__ = ("block_ms", "consumer", "group", "ids", "keys", "limit", "no_ack")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.ids: list[bytes] = []
        self.limit: int = -1
        self.block_ms: int = -1  # -1: don't block
        self.group: bytes = b""
        self.consumer: bytes = b""
        self.no_ack: bool = False

    def read(self, reader: KeyspaceReader, keys: Args) -> Reply:
        """XREAD's reply for those of its streams that are in `keys`."""
        found: list[tuple[bytes, Reply]] = []
        for at in range(len(self.keys)):
            key = self.keys[at]
            stream = stream_at(reader, key) if key in keys else None
            if stream is not None:
                entries = stream.bulks(self.ids[at], LAST_ID, self.limit)
                if entries.count:
                    found.append((key, entries))
        return ByKey(found) if found else NULL_ARRAY

    def deliver(self, reader: KeyspaceReader, keys: Args) -> Reply | Batch:
        """XREADGROUP's reply and changes for those of its streams that are in `keys`."""
        found: list[tuple[bytes, Reply]] = []
        changes: list[Change] = []
        # Track the group's progress in each stream, because a key may be given twice.
        reached: dict[bytes, tuple[bytes, int]] = {}
        for at in range(len(self.keys)):
            key, text = self.keys[at], self.ids[at]
            if key not in keys:
                continue
            stream = stream_at(reader, key)
            group = None if stream is None else stream.groups.get(self.group)
            if stream is None or group is None:
                # The stream or the group was deleted while the client was blocked.
                raise CommandError(_GROUP_DELETED)
            claim = _Claim(stream, group, self.group, self.consumer, wall_ms(reader))
            if text != b">":
                claim.repeat(id_of(text), self.limit)
                found.append((key, claim.shown))
            else:
                last, read = reached.get(key, (group.last, group.read))
                ids = [] if last == LAST_ID else stream.ids(next_id(last), LAST_ID, self.limit)
                if not ids:
                    continue
                read = read_after(stream, read, ids)
                reached[key] = ids[-1], read
                claim.advance(ids[-1], read)
                if not self.no_ack:
                    claim.deliver(ids)
                found.append((key, stream.bulks(ids[0], ids[-1])))
            changes += claim.changes(reader, key, True)
        return _batch_of(ByKey(found), changes) if found else NULL_ARRAY


def _read_options(args: Args, of_group: bool) -> _Read:
    wanted, at = _Read(), 1
    while at < len(args):
        option = args[at].upper()
        left = len(args) - at - 1
        if option == b"STREAMS":
            if not left or left % 2:
                name = args[0].decode().lower()
                what = "'>'" if of_group else "'$'"
                raise CommandError(
                    f"ERR Unbalanced '{name}' list of streams: for each stream key an ID or {what} "
                    "must be specified."
                )
            half = at + 1 + left // 2
            wanted.keys, wanted.ids = list(args[at + 1 : half]), list(args[half:])
            return wanted
        if option == b"COUNT" and left:
            wanted.limit, at = max(0, integer(args[at + 1])) or -1, at + 2
        elif option == b"BLOCK" and left:
            wanted.block_ms = integer(args[at + 1], "ERR timeout is not an integer or out of range")
            if wanted.block_ms < 0:
                raise CommandError("ERR timeout is negative")
            if wanted.block_ms > _LONGEST_MS:
                raise CommandError("ERR timeout is out of range")
            at += 2
        elif (option == b"GROUP" and left >= 2) or option == b"NOACK":
            if not of_group:
                raise CommandError(
                    f"ERR The {option.decode()} option is only supported by XREADGROUP. "
                    "You called XREAD instead."
                )
            if option == b"NOACK":
                wanted.no_ack, at = True, at + 1
            else:
                wanted.group, wanted.consumer, at = args[at + 1], args[at + 2], at + 3
        else:
            raise CommandError(SYNTAX)
    raise CommandError(SYNTAX)


def _streams_keys(args: Args) -> list[int]:
    """The indexes of the keys of XREAD and XREADGROUP. A group may itself be named "streams"."""
    at, sizes = 1, {b"GROUP": 3, b"COUNT": 2, b"BLOCK": 2}
    while at < len(args) and args[at].upper() != b"STREAMS":
        at += sizes.get(args[at].upper(), 1)
    return list(range(at + 1, at + 1 + (len(args) - at - 1) // 2))


def _read_or_wait(reader: KeyspaceReader, wanted: _Read, attempt: Attempt) -> Reply | Batch:
    reply = attempt(reader, wanted.keys)
    if reply is NULL_ARRAY and wanted.block_ms >= 0:
        # If a stream is given twice, wait for it only once, with its first id.
        firsts: dict[bytes, bytes] = {}
        for key, id_ in zip(wanted.keys, wanted.ids, strict=True):
            firsts.setdefault(key, id_)
        wanted.keys, wanted.ids = list(firsts), list(firsts.values())
        timeout = b"%.3f" % (wanted.block_ms / 1000)
        raise MustWait(Awaited(wanted.keys, STREAM, attempt, wanted.group), timeout)
    return reply


def xread(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]."""
    wanted = _read_options(args, False)
    keys, ids = [], []
    for key, text in zip(wanted.keys, wanted.ids, strict=True):
        stream = stream_at(reader, key)
        if text == b">":
            raise CommandError(_NOT_IN_XREAD)
        if text not in (b"$", b"+"):
            last = id_of(text)
        else:
            last = NO_ID if stream is None else stream.last
            if text == b"+" and stream is not None and (newest := stream.end(reverse=True)):
                last = before(newest)
        if last != LAST_ID:  # no entry can follow that id
            keys.append(key)
            ids.append(next_id(last))
    wanted.keys, wanted.ids = keys, ids
    return _read_or_wait(reader, wanted, wanted.read)


def xreadgroup(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key ... id ..."""
    wanted = _read_options(args, True)
    if not wanted.group:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    for at in range(len(wanted.keys)):
        _group(reader, wanted.keys[at], wanted.group, _READING)
        text = wanted.ids[at]
        if text == b"$":
            raise CommandError(_NOT_IN_XREADGROUP)
        if text == b"+":
            raise CommandError(_NOT_IN_XREADGROUP.replace("$", "+"))
        if text != b">":
            id_of(text)
    return _read_or_wait(reader, wanted, wanted.deliver)


def _group(
    reader: KeyspaceReader, key: bytes, name: bytes, where: str = ""
) -> tuple[Stream, Group]:
    """A stream and one of its groups. Raises CommandError."""
    stream = stream_at(reader, key)
    group = None if stream is None else stream.groups.get(name)
    if stream is None or group is None:
        shown = [word.decode("utf-8", "surrogateescape") for word in (key, name)]
        raise CommandError(
            f"NOGROUP No such key '{shown[0]}' or consumer group '{shown[1]}'{where}"
        )
    return stream, group


# -- pending entries -------------------------------------------------------------------------------


def xack(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """XACK key group id [id ...]: how many were pending."""
    stream = stream_at(reader, args[1])
    group = None if stream is None else stream.groups.get(args[2])
    if group is None:
        return 0
    given = {id_of(text): None for text in args[3:]}
    ids = [id_ for id_ in given if id_ in group.pending]
    if not ids:
        return 0
    return editing(len(ids), reader, args[1], op(ACK, [args[2], *ids]), takes_away=True)


def xpending(reader: KeyspaceReader, args: Args) -> Reply:
    """XPENDING key group [[IDLE min-idle-time] start end count [consumer]]."""
    rest, idle_ms = args[3:], 0
    if rest and rest[0].upper() == b"IDLE":
        if len(rest) < 5:
            raise CommandError(SYNTAX)
        idle_ms, rest = integer(rest[1]), rest[2:]
    if rest and not 3 <= len(rest) <= 4:
        raise CommandError(SYNTAX)
    if not rest:
        return _summary(_group(reader, args[1], args[2])[1])
    count = max(0, integer(rest[2]))
    start, stop = bound(rest[0], is_end=False), bound(rest[1], is_end=True)
    _, group = _group(reader, args[1], args[2])
    now_ms = wall_ms(reader)
    found: list[Reply] = []
    ids = group.consumers.get(rest[3], _NO_IDS) if len(rest) > 3 else group.ids
    for id_ in ids.after(start):
        if id_ > stop or len(found) == count:
            break
        it = group.pending[id_]
        if _idle_ms(it, now_ms) >= idle_ms:
            found.append([id_text(id_), it.consumer, _idle_ms(it, now_ms), it.count])
    return found


def _summary(group: Group) -> Reply:
    if not group.pending:
        return [0, None, None, None]
    consumers = sorted(group.consumers.items())
    shown = [[name, b"%d" % consumer.count] for name, consumer in consumers if consumer.count]
    return [len(group.pending), id_text(group.ids.first()), id_text(group.ids.last()), shown]


class _Claim:
    """Collects the ops and the reply of a command that gives entries to one consumer.

    time_ms: the entries' new delivery time.
    deliveries: their new delivery count; None to increment it.
    just_id: JUSTID, with which only ids are shown, and the count is not incremented.
    shown: the entries that the consumer gets, as replies.
    deleted: the ids, as text, of the pending entries that the stream no longer has.
    """

    __slots__ = (
        "_consumer",
        "_group",
        "_name",
        "_now_ms",
        "_ops",
        "_stream",
        "deleted",
        "deliveries",
        "just_id",
        "shown",
        "time_ms",
    )

    def __init__(
        self, stream: Stream, group: Group, name: bytes, consumer: bytes, now_ms: int
    ) -> None:
        self.time_ms: int = now_ms
        self.deliveries: int | None = None
        self.just_id: bool = False
        self.shown: list[Reply] = []
        self.deleted: list[bytes] = []
        self._stream = stream
        self._group = group
        self._name = name
        self._consumer = consumer
        self._now_ms = now_ms
        self._ops: list[bytes] = []

    def advance(self, last: bytes, read: int) -> None:
        """Set the group's last id, and its entries-read."""
        self._ops.append(op(GROUP, [self._name, last, number(read + 1)]))

    def deliver(self, ids: list[bytes]) -> None:
        """Make these entries pending, each with its first delivery."""
        time, count = number(self.time_ms), number(1)
        for id_ in ids:
            self._ops.append(op(PENDING, [self._name, self._consumer, id_, time, count]))

    def repeat(self, last: bytes, limit: int) -> None:
        """Deliver the consumer's pending entries after the id `last` again; up to `limit`, or -1.

        A deleted entry is shown without fields, and stays as it is.
        """
        own = self._group.consumers.get(self._consumer, _NO_IDS)
        if last == LAST_ID or not own.count:
            return
        for id_ in islice(own.after(next_id(last)), None if limit < 0 else limit):
            fields = self._stream.get(id_)
            self.shown.append([id_text(id_), fields])
            if fields is not None:
                self._give(id_, self._group.pending[id_])

    def take(self, id_: bytes, least_ms: int) -> None:
        """Claim an entry, unless it is pending and has been idle for less than `least_ms`.

        A pending entry that was deleted from the stream is acknowledged instead.
        """
        it, fields = self._group.pending.get(id_), self._stream.get(id_)
        if fields is None:
            if it is not None:
                self._ops.append(op(ACK, [self._name, id_]))
                self.deleted.append(id_text(id_))
        elif it is None or _idle_ms(it, self._now_ms) >= least_ms:
            self._give(id_, it)
            self.shown.append(id_text(id_) if self.just_id else [id_text(id_), fields])

    def changes(self, reader: KeyspaceReader, key: bytes, is_seen: bool) -> list[Change]:
        """The changes of the stream at `key`.

        is_seen: the consumer gets entries, or rereads its pending ones. It is then created if it is
        new, and its seen time is updated.
        """
        changes, ops = [], b"".join(self._ops)
        if is_seen:
            seen = op(CONSUMER, [self._name, self._consumer, number(self._now_ms)])
            if self._consumer in self._group.consumers:
                ops = seen + ops
            else:
                changes.append(edit(reader.keyspace, key, STREAM, seen))
        if ops:
            # takes_away suppresses the notification: it selects Events.removed, which these
            # commands leave empty.
            changes.append(edit(reader.keyspace, key, STREAM, ops, True))
        return changes

    def _give(self, id_: bytes, before: Delivery | None) -> None:
        count = self.deliveries
        if count is None:
            count = min((1 if before is None else before.count) + (not self.just_id), COUNT_MAX)
        items = [self._name, self._consumer, id_, number(self.time_ms), number(count)]
        self._ops.append(op(PENDING, items))


def _idle_ms(delivery: Delivery, now_ms: int) -> int:
    """Return the time since a delivery; 0 if the wall clock has gone back past it."""
    return max(0, now_ms - delivery.time_ms)


def xclaim(reader: KeyspaceReader, args: Args) -> Batch:
    """XCLAIM key group consumer min-idle-time id [id ...] [options]."""
    stream, group = _group(reader, args[1], args[2])
    least_ms = max(0, integer(args[4], "ERR Invalid min-idle-time argument for XCLAIM"))
    now_ms, at, ids = wall_ms(reader), 5, []
    with suppress(CommandError):  # the options begin at the first argument that is not an id
        while at < len(args):
            ids.append(id_of(args[at]))
            at += 1
    claim, forces, last = _Claim(stream, group, args[2], args[3], now_ms), False, None
    words = iter(args[at:])
    for given in words:
        option = given.upper()
        if option in (b"FORCE", b"JUSTID"):
            forces = forces or option == b"FORCE"
            claim.just_id = claim.just_id or option == b"JUSTID"
            continue
        operand = next(words, None)
        if operand is None or option not in (b"IDLE", b"TIME", b"RETRYCOUNT", b"LASTID"):
            shown = given.decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Unrecognized XCLAIM option '{shown}'")
        if option == b"LASTID":
            last = id_of(operand)
        elif option == b"RETRYCOUNT":
            count = integer(operand)
            claim.deliveries = None if count < 0 else count
        else:
            at_ms = now_ms - integer(operand) if option == b"IDLE" else integer(operand)
            claim.time_ms = at_ms if 0 <= at_ms <= now_ms else now_ms
    for id_ in dict.fromkeys(ids):
        if forces or id_ in group.pending:
            claim.take(id_, least_ms)
    if last is not None and last > group.last:
        claim.advance(last, group.read)
    return _batch_of(claim.shown, claim.changes(reader, args[1], bool(claim.shown)))


def xautoclaim(reader: KeyspaceReader, args: Args) -> Batch:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID]."""
    least_ms = max(0, integer(args[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM"))
    start, count, just_id = bound(args[5], is_end=False), 100, False
    words = iter(args[6:])
    for given in words:
        if given.upper() == b"JUSTID":
            just_id = True
        elif given.upper() == b"COUNT" and (operand := next(words, None)) is not None:
            count = integer(operand, "ERR COUNT must be > 0")
            if not 1 <= count <= COUNT_MAX // 16:  # the bound is Redis's
                raise CommandError("ERR COUNT must be > 0")
        else:
            raise CommandError(SYNTAX)
    stream, group = _group(reader, args[1], args[2])
    claim, onward = _Claim(stream, group, args[2], args[3], wall_ms(reader)), NO_ID
    claim.just_id = just_id
    for seen, id_ in enumerate(group.ids.after(start)):
        if len(claim.shown) + len(claim.deleted) == count or seen == 10 * count:
            onward = id_
            break
        claim.take(id_, least_ms)
    reply = [id_text(onward), claim.shown, claim.deleted]
    return _batch_of(reply, claim.changes(reader, args[1], bool(claim.shown)))


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(declare, "stream", since="5.0.0")
_TRIM: Final = "(MAXLEN|MINID) [=|~] threshold [LIMIT count]"
# Reading and claiming cause a keyspace notification only if they create a consumer.
_NEW_CONSUMER: Final = Events(added="xgroup-createconsumer")


def _delivery_access(args: Args) -> list[str]:
    """A delivery to a consumer both reveals entries and changes its group."""
    return ["RW access update"]


def _streams_specs(index: int) -> tuple[KeySpec, ...]:
    """The keys are the first half of what follows STREAMS, which is at `index` or later."""
    return (KeySpec("RO access", index, "STREAMS", last=-1, limit=2),)


COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "xadd",
        xadd,
        -5,
        "denyoom fast write",
        f"key [NOMKSTREAM] [{_TRIM}] id (field value)...",
        "Adds an entry; gives its id.",
        access="RW update",
        events=Events(added="xadd", removed="xtrim"),
        tips="nondeterministic_output",
    ),
    _declare("xlen", xlen, 2, "fast readonly", "key", "Counts the entries.", access="RO"),
    _declare(
        "xrange",
        partial(_range, reverse=False),
        -4,
        "readonly",
        "key start end [COUNT count]",
        "Gives a range of entries.",
    ),
    _declare(
        "xrevrange",
        partial(_range, reverse=True),
        -4,
        "readonly",
        "key end start [COUNT count]",
        "Gives a range of entries, the last first.",
    ),
    _declare("xdel", xdel, -3, "fast write", "key id...", "Removes entries.", access="RW delete"),
    _declare(
        "xtrim",
        xtrim,
        -4,
        "write",
        f"key {_TRIM}",
        "Removes the oldest entries.",
        access="RW delete",
        tips="nondeterministic_output",
    ),
    _declare(
        "xsetid",
        xsetid,
        -3,
        "denyoom fast write",
        "key last-id [ENTRIESADDED entries-added] [MAXDELETEDID max-deleted-id]",
        "Sets the last id.",
        access="RW update",
    ),
    _declare(
        "xread",
        xread,
        -4,
        "blocking movablekeys readonly",
        "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
        "Gives the entries after an id of each stream; may wait for one.",
        find_keys=_streams_keys,
        key_specs=_streams_specs(1),
    ),
    _declare(
        "xreadgroup",
        xreadgroup,
        -7,
        "blocking movablekeys write",
        "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key... id...",
        "Delivers a group's new or pending entries to a consumer.",
        find_keys=_streams_keys,
        access="RO access",
        find_access=_delivery_access,
        events=_NEW_CONSUMER,
        key_specs=_streams_specs(4),
    ),
    _declare(
        "xack",
        xack,
        -4,
        "fast write",
        "key group id...",
        "Acknowledges entries.",
        access="RW update",
        events=_NEW_CONSUMER,
        keymiss=True,
    ),
    _declare(
        "xpending",
        xpending,
        -3,
        "readonly",
        "key group [[IDLE min-idle-time] start end count [consumer]]",
        "Lists the entries that are not acknowledged.",
        tips="nondeterministic_output",
    ),
    _declare(
        "xclaim",
        xclaim,
        -6,
        "fast write",
        "key group consumer min-idle-time id... [IDLE ms] [TIME unix-time-milliseconds] "
        "[RETRYCOUNT count] [FORCE] [JUSTID] [LASTID lastid]",
        "Transfers pending entries.",
        access="RW update",
        find_access=_delivery_access,
        events=_NEW_CONSUMER,
        keymiss=True,
        tips="nondeterministic_output",
    ),
    _declare(
        "xautoclaim",
        xautoclaim,
        -6,
        "fast write",
        "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        "Transfers pending entries that have been idle.",
        since="6.2.0",
        access="RW delete",
        find_access=_delivery_access,
        events=_NEW_CONSUMER,
        keymiss=True,
        tips="nondeterministic_output",
    ),
)
