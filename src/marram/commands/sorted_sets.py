"""Commands on sorted sets: ZADD, ZRANGE, ZPOPMIN, ... and their blocking variants.

Not here: parsing scores, and finding the members of a range (scores.py); commands that combine
several sets (sorted_set_joins.py).
Threading: pure handlers; those that may block are control handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import takewhile
from math import isnan
from typing import Any, Final

from marram.commands.context import Awaited, BlockingContext
from marram.commands.elements import (
    NOT_POSITIVE,
    adding,
    by_presence,
    counted_keys,
    flat,
    random_count,
    sample,
    scanned,
    span,
    store,
    taking,
)
from marram.commands.grammar import declare
from marram.commands.lists import mpop_options
from marram.commands.scores import (
    Range,
    by_lex,
    by_score,
    ends_of,
    limited,
    pairs_in,
    score_of,
)
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Events, integer, wrong_arity
from marram.foundation.coding.batch import Batch, changes_of
from marram.foundation.coding.collections import ADD, FEW, REMOVE, SORTED_SET, SortedSet
from marram.foundation.native.elements import Pair, score_bytes
from marram.foundation.protocol.replies import NULL_ARRAY, Pairs, Reply
from marram.foundation.protocol.resp import format_double
from marram.storage.store.keyspace_reader import KeyspaceReader

_LISTED_MAX: Final = FEW  # ZSCAN returns a sorted set of up to this many members in one call
_NOT_A_NUMBER: Final = "ERR resulting score is not a number (NaN)"
_SIDES: Final = (b"MIN", b"MAX")
_NX, _XX, _GT, _LT, _CH, _INCR = 1, 2, 4, 8, 16, 32  # ZADD's options, as bits
_ADD_OPTIONS: Final = {b"NX": _NX, b"XX": _XX, b"GT": _GT, b"LT": _LT, b"CH": _CH, b"INCR": _INCR}


_EMPTY: Final = SortedSet(0)


def _zset_at(reader: KeyspaceReader, key: bytes) -> SortedSet:
    """The sorted set at a key, or an empty one if the key is missing. Don't modify it."""
    zset = reader.collection(key, SORTED_SET)
    return _EMPTY if zset is None else zset


def items_of(pairs: Iterable[Pair]) -> list[bytes]:
    """The items of an op that adds members. As in Redis, a score of -0 is stored as 0."""
    return [item for score, member in pairs for item in (score_bytes(score or 0.0), member)]


# -- adding ----------------------------------------------------------------------------------------


def zadd(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZADD key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]."""
    # HOT: there is one pair and no option. Options begin with a letter, which sorts after ":".
    if len(args) == 4 and args[2] < b":":
        return _add_one(reader, args[1], score_of(args[2]), args[3])
    at, options = 2, 0
    while at < len(args) and (option := _ADD_OPTIONS.get(args[at].upper())):
        options |= option
        at += 1
    rest = args[at:]
    if not rest or len(rest) % 2:
        raise CommandError(SYNTAX)
    if options & _NX and options & _XX:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if options & (_GT | _LT | _NX) not in (0, _GT, _LT, _NX):
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if options & _INCR and len(rest) > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")
    given = [(score_of(rest[i]), rest[i + 1]) for i in range(0, len(rest), 2)]
    zset = _zset_at(reader, args[1])
    new: dict[bytes, float] = {}
    added = changed = 0
    result: float | None = None
    for score, member in given:
        before = new.get(member)
        if before is None:
            before = zset.score(member)
        after = _after(before, score, options)
        if after is None:
            continue
        result = after
        if before is None:
            added += 1
        elif after != before:
            changed += 1
        else:
            continue
        new[member] = after
    reply: Reply = added + changed if options & _CH else added
    if options & _INCR:
        reply = result
    if not new:
        return reply
    items = items_of(zip(new.values(), new, strict=True))
    return adding(reply, reader, args[1], SORTED_SET, ADD, items)


def _add_one(reader: KeyspaceReader, key: bytes, score: float, member: bytes) -> Reply | Batch:
    """ZADD of one member, without options."""
    before = _zset_at(reader, key).score(member)
    if before is not None and float(before) == score:
        return 0
    items = [score_bytes(score or 0.0), member]
    return adding(1 if before is None else 0, reader, key, SORTED_SET, ADD, items)


def _after(before: float | None, score: float, options: int) -> float | None:
    """A member's score after ZADD; None if the options leave it as it is. Raises CommandError."""
    if before is None:
        return None if options & _XX else score
    if options & _NX:
        return None
    if options & _INCR:
        score += before
        if isnan(score):
            raise CommandError(_NOT_A_NUMBER)
    if (options & _GT and score <= before) or (options & _LT and score >= before):
        return None
    return score


def zincrby(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZINCRBY key increment member."""
    score, member = score_of(args[2]), args[3]
    before = _zset_at(reader, args[1]).score(member)
    if before is not None:
        score += before
        if isnan(score):
            raise CommandError(_NOT_A_NUMBER)
        if score == before:
            return score
    return adding(score, reader, args[1], SORTED_SET, ADD, [score_bytes(score or 0.0), member])


# -- reading ---------------------------------------------------------------------------------------


def zcard(reader: KeyspaceReader, args: Args) -> Reply:
    """ZCARD key."""
    return _zset_at(reader, args[1]).count()


def zscore(reader: KeyspaceReader, args: Args) -> Reply:
    """ZSCORE key member."""
    return _zset_at(reader, args[1]).score(args[2])


def zmscore(reader: KeyspaceReader, args: Args) -> Reply:
    """ZMSCORE key member [member ...]."""
    zset = _zset_at(reader, args[1])
    return [zset.score(member) for member in args[2:]]


def zrank(reader: KeyspaceReader, args: Args) -> Reply:
    """ZRANK key member [WITHSCORE]."""
    if len(args) > 3:
        return _with_score(zrank, reader, args)
    return _zset_at(reader, args[1]).rank(args[2])


def zrevrank(reader: KeyspaceReader, args: Args) -> Reply:
    """ZREVRANK key member [WITHSCORE]."""
    if len(args) > 3:
        return _with_score(zrevrank, reader, args)
    zset = _zset_at(reader, args[1])
    rank = zset.rank(args[2])
    return None if rank is None else zset.count() - 1 - rank


def _with_score(
    rank_of: Callable[[KeyspaceReader, Args], Reply], reader: KeyspaceReader, args: Args
) -> Reply:
    if len(args) > 4:
        raise wrong_arity(args[0].decode().lower())
    if args[3].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    rank = rank_of(reader, args[:3])
    return NULL_ARRAY if rank is None else [rank, zscore(reader, args)]


def zcount(reader: KeyspaceReader, args: Args) -> Reply:
    """ZCOUNT key min max."""
    ends = ends_of(args[2], args[3])
    return by_score(_zset_at(reader, args[1]), ends).size


def zlexcount(reader: KeyspaceReader, args: Args) -> Reply:
    """ZLEXCOUNT key min max."""
    by_lex(None, args[2], args[3])  # report a bad bound before a wrong type
    return by_lex(_zset_at(reader, args[1]), args[2], args[3]).size


# -- ranges ----------------------------------------------------------------------------------------


class _RangeOptions:
    """The options of ZRANGE or a variant. by: BYSCORE, BYLEX, or b"" for ranks."""

    __slots__ = ("by", "limit", "offset", "reverse", "with_scores")

    def __init__(self, by: bytes = b"", reverse: bool = False) -> None:
        self.by: bytes = by
        self.reverse: bool = reverse
        self.offset: int = 0
        self.limit: int = -1
        self.with_scores: bool = False


def _range_options(args: Args, found: _RangeOptions, allowed: tuple[bytes, ...]) -> _RangeOptions:
    """Parse the options after the range into `found`, and return it. Raises CommandError."""
    is_limited = False
    words = iter(args)
    for given in words:
        option = given.upper()
        if option == b"LIMIT" and option in allowed:
            offset, count = next(words, None), next(words, None)
            if offset is None or count is None:
                raise CommandError(SYNTAX)
            found.offset, found.limit, is_limited = integer(offset), integer(count), True
        elif option not in allowed:
            raise CommandError(SYNTAX)
        elif option == b"WITHSCORES":
            found.with_scores = True
        elif option == b"REV":
            found.reverse = True
        else:
            found.by = option
    if is_limited and not found.by and found.limit != -1:
        raise CommandError(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or BYLEX"
        )
    if found.with_scores and found.by == b"BYLEX":
        raise CommandError("ERR syntax error, WITHSCORES not supported in combination with BYLEX")
    return found


def _ranks(
    reader: KeyspaceReader, key: bytes, first: bytes, last: bytes, options: _RangeOptions
) -> tuple[SortedSet, Range]:
    """Return a sorted set, and the ranks of a range of its members.

    Raises CommandError for a bad bound, before the key's type is checked.
    """
    reverse = options.reverse
    if not options.by:
        start, stop = integer(first), integer(last)
        zset = _zset_at(reader, key)
        total = zset.count()
        start, stop = span(start, stop, total)
        return zset, Range(total - stop, total - start) if reverse else Range(start, stop)
    if reverse:
        first, last = last, first
    if options.by == b"BYSCORE":
        ends = ends_of(first, last)
        zset = _zset_at(reader, key)
        found = by_score(zset, ends)
    else:
        by_lex(None, first, last)
        zset = _zset_at(reader, key)
        found = by_lex(zset, first, last)
    return zset, limited(found, options.offset, options.limit, reverse)


def _selected(
    reader: KeyspaceReader, key: bytes, first: bytes, last: bytes, options: _RangeOptions
) -> list[Pair]:
    """Return the members of a range with their scores, in order. Raises as _ranks()."""
    zset, found = _ranks(reader, key, first, last, options)
    return pairs_in(zset, found, options.reverse)


def pairs_reply(pairs: list[Pair], with_scores: bool) -> Reply:
    """The reply that lists members, with or without their scores."""
    if with_scores:
        return Pairs([(member, score) for score, member in pairs])
    return [member for _, member in pairs]


def _range(
    by: bytes, reverse: bool, allowed: tuple[bytes, ...], reader: KeyspaceReader, args: Args
) -> Reply:
    """ZRANGE and its older variants: key start stop [options]."""
    options = _range_options(args[4:], _RangeOptions(by, reverse), allowed)
    return pairs_reply(_selected(reader, args[1], args[2], args[3], options), options.with_scores)


def zrange(reader: KeyspaceReader, args: Args) -> Reply:
    """ZRANGE key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]."""
    if len(args) > 4:
        return _range(b"", False, _ALL_OPTIONS, reader, args)
    # HOT: without options, the range is by rank, and needs no parsing of options.
    start, stop = integer(args[2]), integer(args[3])
    zset = _zset_at(reader, args[1])
    start, stop = span(start, stop, zset.count())
    return zset.ranked_bulks(start, stop)


def zrangestore(reader: KeyspaceReader, args: Args) -> Batch:
    """ZRANGESTORE dst src min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]."""
    options = _range_options(args[5:], _RangeOptions(), (b"BYSCORE", b"BYLEX", b"REV", b"LIMIT"))
    pairs = _selected(reader, args[2], args[3], args[4], options)
    return Batch(len(pairs), store(reader, args[1], SORTED_SET, ADD, items_of(pairs)))


# -- removing --------------------------------------------------------------------------------------


def _removing(reply: Reply, reader: KeyspaceReader, key: bytes, members: Args, total: int) -> Batch:
    """The batch that removes members, and replies with `reply`. total: the size before."""
    return taking(reply, reader, key, SORTED_SET, REMOVE, members, total - len(members))


def zrem(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZREM key member [member ...]."""
    zset = _zset_at(reader, args[1])
    found = by_presence(zset, args, True)
    return _removing(len(found), reader, args[1], found, zset.count()) if found else 0


def _remove_range(reader: KeyspaceReader, args: Args, *, by: bytes) -> Reply | Batch:
    """ZREMRANGEBYRANK, ZREMRANGEBYSCORE, ZREMRANGEBYLEX key first last."""
    zset, ranks = _ranks(reader, args[1], args[2], args[3], _RangeOptions(by))
    if not ranks.size:
        return 0
    found = zset.members(ranks.start, ranks.stop)
    return _removing(len(found), reader, args[1], found, zset.count())


def _outermost(zset: SortedSet, count: int, *, most: bool) -> list[Pair]:
    """Up to `count` members with the lowest scores, or with the highest if `most`."""
    total = zset.count()
    count = min(count, total)
    if not count:
        return []
    return pairs_in(zset, Range(total - count, total) if most else Range(0, count), most)


def zpopmin(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZPOPMIN key [count]."""
    return _pop(reader, args, False)


def zpopmax(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZPOPMAX key [count]."""
    return _pop(reader, args, True)


def _pop(reader: KeyspaceReader, args: Args, most: bool) -> Reply | Batch:
    if len(args) > 3:
        raise CommandError(SYNTAX)
    count = integer(args[2], NOT_POSITIVE) if len(args) == 3 else 1
    if count < 0:
        raise CommandError(NOT_POSITIVE)
    zset = _zset_at(reader, args[1])
    if not zset.count():
        return []
    # HOT: without a count, one member is popped, and no list of pairs is built.
    if len(args) == 2:
        place = zset.count() - 1 if most else 0
        ((score, member),) = zset.pairs(place, place + 1)
        return _removing([member, score], reader, args[1], [member], zset.count())
    pairs = _outermost(zset, count, most=most)
    reply: Reply = [half for score, member in pairs for half in (member, score)]
    if len(args) == 3:
        reply = pairs_reply(pairs, True)
    if not pairs:
        return reply
    return _removing(reply, reader, args[1], [member for _, member in pairs], zset.count())


def _pop_any(reader: KeyspaceReader, keys: Args, side: bytes, count: int) -> Reply | Batch:
    for key in keys:
        zset = _zset_at(reader, key)
        pairs = _outermost(zset, count, most=side == b"MAX")
        if pairs:
            reply = [key, [[member, score] for score, member in pairs]]
            return _removing(reply, reader, key, [member for _, member in pairs], zset.count())
    return NULL_ARRAY


def zmpop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]."""
    return _pop_any(reader, *mpop_options(args[1:], _SIDES))


def _bzpop(context: BlockingContext, args: Args, *, side: bytes) -> object:
    """BZPOPMIN, BZPOPMAX key [key ...] timeout."""

    def attempt(reader: KeyspaceReader, keys: Args) -> Reply | Batch:
        found = _pop_any(reader, keys, side, 1)
        if not isinstance(found, Batch):
            return found
        key, (pair,) = found.reply
        return Batch([key, *pair], changes_of(found))

    return context.wait_for(Awaited(args[1:-1], SORTED_SET, attempt), args[-1])


def _bzmpop(context: BlockingContext, args: Args) -> object:
    """BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]."""
    keys, side, count = mpop_options(args[2:], _SIDES)
    awaited = Awaited(keys, SORTED_SET, lambda reader, keys: _pop_any(reader, keys, side, count))
    return context.wait_for(awaited, args[1])


# -- at random, and scanning -----------------------------------------------------------------------


def zrandmember(reader: KeyspaceReader, args: Args) -> Reply:
    """ZRANDMEMBER key [count [WITHSCORES]]."""
    if len(args) > 4 or (len(args) == 4 and args[3].upper() != b"WITHSCORES"):
        raise CommandError(SYNTAX)
    count = random_count(args, of_pairs=len(args) == 4)
    zset = _zset_at(reader, args[1])
    if not zset.count():
        return None if len(args) == 2 else []
    pairs = sample(reader, zset.count(), zset.pairs, count)
    return pairs[0][1] if len(args) == 2 else pairs_reply(pairs, len(args) == 4)


def zscan(reader: KeyspaceReader, args: Args) -> Reply:
    """ZSCAN key cursor [MATCH pattern] [COUNT count]."""
    zset = _zset_at(reader, args[1])
    members = zset.members if zset.count() <= _LISTED_MAX else zset.names
    cursor, found = scanned(args, zset.count(), members, _LISTED_MAX)
    scores: list[Any] = [zset.score(member) for member in found]
    return [cursor, flat(zip(found, map(format_double, scores), strict=True))]


# -- declarations ----------------------------------------------------------------------------------

_declare: Final = partial(declare, "sorted-set")
_ALL_OPTIONS: Final = (b"BYSCORE", b"BYLEX", b"REV", b"LIMIT", b"WITHSCORES")
_SCORE_OPTIONS: Final = (b"LIMIT", b"WITHSCORES")


def _range_of(
    by: bytes = b"", *, reverse: bool = False, allowed: tuple[bytes, ...]
) -> partial[Reply]:
    return partial(_range, by, reverse, allowed)


def _increments(args: Args) -> bool:
    """Whether a ZADD has the option INCR, which makes it a ZINCRBY."""
    return b"INCR" in takewhile(_ADD_OPTIONS.__contains__, map(bytes.upper, args[2:]))


def _zadd_events(args: Args) -> Events:
    return Events(added="zincr") if _increments(args) else Events(added="zadd", removed="zadd")


def _zadd_access(args: Args) -> list[str]:
    return ["RW access update" if _increments(args) else "RW update"]


def _mpop_events(args: Args, at: int = 1) -> Events:
    """The event of ZMPOP and BZMPOP: zpopmin or zpopmax. at: the index of numkeys."""
    side = args[counted_keys(args, at)[-1] + 1]
    return Events(removed=f"zpop{side.decode().lower()}")


COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "zadd",
        zadd,
        -4,
        "denyoom fast write",
        "key [NX|XX] [GT|LT] [CH] [INCR] (score member)...",
        "Adds members with scores; gives how many are new.",
        since="1.2.0",
        access="RW update",
        find_access=_zadd_access,
        events=_zadd_events,
    ),
    _declare(
        "zincrby",
        zincrby,
        4,
        "denyoom fast write",
        "key increment member",
        "Adds to a member's score.",
        since="1.2.0",
        access="RW access update",
        events="zincr",
    ),
    _declare(
        "zcard", zcard, 2, "fast readonly", "key", "Counts the members.", since="1.2.0", access="RO"
    ),
    _declare(
        "zscore", zscore, 3, "fast readonly", "key member", "Gives a member's score.", since="1.2.0"
    ),
    _declare(
        "zmscore",
        zmscore,
        -3,
        "fast readonly",
        "key member...",
        "Gives several scores.",
        since="6.2.0",
    ),
    _declare(
        "zrank",
        zrank,
        -3,
        "fast readonly",
        "key member [WITHSCORE]",
        "Gives a member's rank, lowest first.",
        since="2.0.0",
    ),
    _declare(
        "zrevrank",
        zrevrank,
        -3,
        "fast readonly",
        "key member [WITHSCORE]",
        "Gives a member's rank, highest first.",
        since="2.0.0",
    ),
    _declare(
        "zcount",
        zcount,
        4,
        "fast readonly",
        "key min max",
        "Counts the members of a range of scores.",
        since="2.0.0",
    ),
    _declare(
        "zlexcount",
        zlexcount,
        4,
        "fast readonly",
        "key min max",
        "Counts the members of a range of names.",
        since="2.8.9",
    ),
    _declare(
        "zrange",
        zrange,
        -4,
        "readonly",
        "key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        "Gives the members of a range.",
        since="1.2.0",
    ),
    _declare(
        "zrevrange",
        _range_of(reverse=True, allowed=(b"WITHSCORES",)),
        -4,
        "readonly",
        "key start stop [WITHSCORES]",
        "Gives a range, the greatest score first.",
        since="1.2.0",
    ),
    _declare(
        "zrangebyscore",
        _range_of(b"BYSCORE", allowed=_SCORE_OPTIONS),
        -4,
        "readonly",
        "key min max [WITHSCORES] [LIMIT offset count]",
        "Gives a range of scores.",
        since="1.0.5",
    ),
    _declare(
        "zrevrangebyscore",
        _range_of(b"BYSCORE", reverse=True, allowed=_SCORE_OPTIONS),
        -4,
        "readonly",
        "key max min [WITHSCORES] [LIMIT offset count]",
        "Gives a range of scores, the greatest first.",
        since="2.2.0",
    ),
    _declare(
        "zrangebylex",
        _range_of(b"BYLEX", allowed=(b"LIMIT",)),
        -4,
        "readonly",
        "key min max [LIMIT offset count]",
        "Gives a range of names.",
        since="2.8.9",
    ),
    _declare(
        "zrevrangebylex",
        _range_of(b"BYLEX", reverse=True, allowed=(b"LIMIT",)),
        -4,
        "readonly",
        "key max min [LIMIT offset count]",
        "Gives a range of names, the last first.",
        since="2.8.9",
    ),
    _declare(
        "zrangestore",
        zrangestore,
        -5,
        "denyoom write",
        "destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        "Stores a range.",
        since="6.2.0",
        keys=(1, 2, 1),
        access="OW update, RO access",
        events=Events(added="zrangestore"),
    ),
    _declare(
        "zrem",
        zrem,
        -3,
        "fast write",
        "key member...",
        "Removes members.",
        since="1.2.0",
        access="RW delete",
    ),
    _declare(
        "zremrangebyrank",
        partial(_remove_range, by=b""),
        4,
        "write",
        "key start stop",
        "Removes a range.",
        since="2.0.0",
        access="RW delete",
    ),
    _declare(
        "zremrangebyscore",
        partial(_remove_range, by=b"BYSCORE"),
        4,
        "write",
        "key min max",
        "Removes a range of scores.",
        since="1.2.0",
        access="RW delete",
    ),
    _declare(
        "zremrangebylex",
        partial(_remove_range, by=b"BYLEX"),
        4,
        "write",
        "key min max",
        "Removes a range of names.",
        since="2.8.9",
        access="RW delete",
    ),
    _declare(
        "zpopmin",
        zpopmin,
        -2,
        "fast write",
        "key [count]",
        "Pops the members with the lowest scores.",
        since="5.0.0",
        access="RW access delete",
    ),
    _declare(
        "zpopmax",
        zpopmax,
        -2,
        "fast write",
        "key [count]",
        "Pops the members with the highest scores.",
        since="5.0.0",
        access="RW access delete",
    ),
    _declare(
        "zmpop",
        zmpop,
        -4,
        "movablekeys write",
        "numkeys key... (MIN|MAX) [COUNT count]",
        "Pops members from the first sorted set that exists.",
        since="7.0.0",
        find_keys=counted_keys,
        access="RW access delete",
        events=_mpop_events,
    ),
    _declare(
        "bzpopmin",
        partial(_bzpop, side=b"MIN"),
        -3,
        "blocking fast write",
        "key... timeout",
        "ZPOPMIN on the first key that exists; may block.",
        since="5.0.0",
        keys=(1, -2, 1),
        control=True,
        access="RW access delete",
        events="zpopmin",
    ),
    _declare(
        "bzpopmax",
        partial(_bzpop, side=b"MAX"),
        -3,
        "blocking fast write",
        "key... timeout",
        "ZPOPMAX on the first key that exists; may block.",
        since="5.0.0",
        keys=(1, -2, 1),
        control=True,
        access="RW access delete",
        events="zpopmax",
    ),
    _declare(
        "bzmpop",
        _bzmpop,
        -5,
        "blocking movablekeys write",
        "timeout numkeys key... (MIN|MAX) [COUNT count]",
        "ZMPOP; waits for a sorted set.",
        since="7.0.0",
        control=True,
        find_keys=partial(counted_keys, at=2),
        access="RW access delete",
        events=partial(_mpop_events, at=2),
        complexity="O(N)",
    ),
    _declare(
        "zrandmember",
        zrandmember,
        -2,
        "readonly",
        "key [count [WITHSCORES]]",
        "Gives members at random.",
        since="6.2.0",
        tips="nondeterministic_output",
    ),
    _declare(
        "zscan",
        zscan,
        -3,
        "readonly",
        "key cursor [MATCH pattern] [COUNT count]",
        "Lists the members, some at a time.",
        since="2.8.0",
        tips="nondeterministic_output",
    ),
)
