"""Commands on lists: LPUSH, LPOP, LRANGE, LMOVE, ... and their blocking variants.

Not here: the blocked clients, and the order in which they are served
(server/node/features/blocked.py).
Threading: pure handlers; those that may block are control handlers (spec.py).
"""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from marram.commands.context import Awaited, BlockingContext
from marram.commands.elements import (
    NOT_POSITIVE,
    add,
    adding,
    counted_keys,
    span,
    take,
    taking,
)
from marram.commands.grammar import declare
from marram.commands.spec import NO_SUCH_KEY, SYNTAX, Args, Command, CommandError, Events, integer
from marram.foundation.coding.batch import Batch, Change, changes_of, edit_of
from marram.foundation.coding.collections import (
    DROP,
    INSERT,
    LIST,
    POP_HEAD,
    POP_TAIL,
    PUSH_HEAD,
    PUSH_TAIL,
    REPLACE,
    List,
    number,
)
from marram.foundation.knobs import knob
from marram.foundation.native.elements import op
from marram.foundation.protocol.replies import NULL_ARRAY, OK, Reply
from marram.storage.store.keyspace_reader import KeyspaceReader

_SIDES: Final = (b"LEFT", b"RIGHT")
_NO_RANK: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use "
    "negative to start from the end of the list"
)
_FAR: Final = 2**62
_SLICE: Final = knob("commands.lists.slice", 128)  # elements fetched at a time while searching
_FIRST, _LAST = (op(kind, []) for kind in (POP_HEAD, POP_TAIL))  # the ops that pop one element


def _list_at(reader: KeyspaceReader, key: bytes) -> List | None:
    return reader.collection(key, LIST)  # type: ignore[no-any-return]


def lpush(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LPUSH key element [element ...]: the new length."""
    return _push(reader, args, PUSH_HEAD, False)


def rpush(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RPUSH key element [element ...]."""
    return _push(reader, args, PUSH_TAIL, False)


def lpushx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LPUSHX key element [element ...]."""
    return _push(reader, args, PUSH_HEAD, True)


def rpushx(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RPUSHX key element [element ...]."""
    return _push(reader, args, PUSH_TAIL, True)


def _push(reader: KeyspaceReader, args: Args, kind: int, only_if_there: bool) -> Reply | Batch:
    list_ = _list_at(reader, args[1])
    if list_ is None and only_if_there:
        return 0
    count = (0 if list_ is None else list_.count()) + len(args) - 2
    return adding(count, reader, args[1], LIST, kind, args, 2)


def _end(list_: List, at_head: bool) -> bytes:
    """The first element, or the last."""
    return list_.get(0 if at_head else list_.count() - 1)


def _places(list_: List, element: bytes, count: int, within: int, backwards: bool) -> list[int]:
    """The indexes of the first `count` matches among the first `within` elements; 0 for no limit.

    backwards: the search begins at the tail, so the indexes descend.
    """
    total = list_.count()
    within = min(within or total, total)
    found = []
    for done in range(0, within, _SLICE):
        size = min(_SLICE, within - done)
        start = total - done - size if backwards else done
        some = list_.slice(start, start + size)
        for step in range(size):
            at = size - 1 - step if backwards else step
            other = some[at]
            if other == element:
                found.append(start + at)
                if len(found) == count:
                    return found
    return found


def _outermost(list_: List, count: int, at_head: bool) -> list[bytes]:
    """Up to `count` elements from one end, in the order in which they would be popped."""
    total = list_.count()
    count = min(count, total)
    return list_.slice(0, count) if at_head else list_.slice(total - count, total)[::-1]


def _popping(
    reply: Reply, reader: KeyspaceReader, key: bytes, list_: List, count: int, at_head: bool
) -> Batch:
    """The batch that pops `count` elements from one end, and replies with `reply`."""
    # HOT: popping one element from a list that stays non-empty uses a prebuilt op.
    if count == 1 < list_.count():
        return edit_of(reply, reader.keyspace, key, LIST, _FIRST if at_head else _LAST, True)
    kind = POP_HEAD if at_head else POP_TAIL
    return taking(reply, reader, key, LIST, kind, [number(count)], list_.count() - count)


def lpop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LPOP key [count]."""
    return _pop(reader, args, True)


def rpop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RPOP key [count]."""
    return _pop(reader, args, False)


def _pop(reader: KeyspaceReader, args: Args, at_head: bool) -> Reply | Batch:
    if len(args) > 3:
        name = args[0].decode().lower()
        raise CommandError(f"ERR wrong number of arguments for '{name}' command")
    count = integer(args[2], NOT_POSITIVE) if len(args) == 3 else 1
    if count < 0:
        raise CommandError(NOT_POSITIVE)
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return None if len(args) == 2 else NULL_ARRAY
    if not count:
        return []
    # HOT: without a count, the reply is one element, and no list is built.
    if len(args) == 2:
        return _popping(_end(list_, at_head), reader, args[1], list_, 1, at_head)
    found = _outermost(list_, count, at_head)
    return _popping(found, reader, args[1], list_, len(found), at_head)


def llen(reader: KeyspaceReader, args: Args) -> Reply:
    """LLEN key."""
    list_ = _list_at(reader, args[1])
    return 0 if list_ is None else list_.count()


def lindex(reader: KeyspaceReader, args: Args) -> Reply:
    """LINDEX key index."""
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return None
    index = integer(args[2])
    total = list_.count()
    if not -total <= index < total:
        return None
    return list_.get(index + total if index < 0 else index)


def lset(reader: KeyspaceReader, args: Args) -> Batch:
    """LSET key index element."""
    list_ = _list_at(reader, args[1])
    if list_ is None:
        raise CommandError(NO_SUCH_KEY)
    index = integer(args[2])
    total = list_.count()
    if not -total <= index < total:
        raise CommandError("ERR index out of range")
    place = number(index % total)
    return adding(OK, reader, args[1], LIST, REPLACE, [place, args[3]])


def lrange(reader: KeyspaceReader, args: Args) -> Reply:
    """LRANGE key start stop."""
    start, stop = integer(args[2]), integer(args[3])
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return []
    start, stop = span(start, stop, list_.count())
    return list_.bulks(start, stop)


def ltrim(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LTRIM key start stop: removes the elements outside the range."""
    start, stop = integer(args[2]), integer(args[3])
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return OK
    total = list_.count()
    first, end = span(start, stop, total)
    parts = ((POP_TAIL, total - end), (POP_HEAD, first))
    changes = [
        take(reader, args[1], LIST, kind, [number(count)], end - first)
        for kind, count in parts
        if count
    ]
    return Batch(OK, changes[:1] if first == end else changes)


def _trim_nothing(reader: KeyspaceReader, args: Args) -> Change:
    return take(reader, args[1], LIST, POP_HEAD, [number(0)], 1)


def lrem(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LREM key count element: a negative count begins at the tail, and 0 removes every match."""
    count = integer(args[2])
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return 0
    found = _places(list_, args[3], abs(max(count, -_FAR)), 0, count < 0)
    if not found:
        return 0
    left = list_.count() - len(found)
    dropped = [number(at) for at in (found if count < 0 else found[::-1])]
    return taking(len(found), reader, args[1], LIST, DROP, dropped, left)


def linsert(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LINSERT key BEFORE|AFTER pivot element: the new length, or -1 if the pivot is missing."""
    where = args[2].upper()
    if where not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX)
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return 0
    found = _places(list_, args[3], 1, 0, False)
    if not found:
        return -1
    inserted = [number(found[0] + (where == b"AFTER")), args[4]]
    return adding(list_.count() + 1, reader, args[1], LIST, INSERT, inserted)


def lpos(reader: KeyspaceReader, args: Args) -> Reply:
    """LPOS key element [RANK rank] [COUNT num-matches] [MAXLEN len]."""
    rank, count, most = 1, -1, 0
    words = iter(args[3:])
    for given in words:
        option, operand = given.upper(), next(words, None)
        if operand is None or option not in (b"RANK", b"COUNT", b"MAXLEN"):
            raise CommandError(SYNTAX)
        if option == b"RANK":
            rank = integer(operand)
            if not rank:
                raise CommandError(_NO_RANK)
        elif option == b"COUNT":
            count = _not_negative(operand, "COUNT")
        else:
            most = _not_negative(operand, "MAXLEN")
    list_ = _list_at(reader, args[1])
    if list_ is None:
        return None if count < 0 else []
    skipped = min(abs(max(rank, -_FAR)), _FAR) - 1
    wanted = count and skipped + min(abs(count), _FAR)
    found = _places(list_, args[2], wanted, most, rank < 0)[skipped:]
    if count < 0:
        return found[0] if found else None
    return found


def _not_negative(text: bytes, name: str) -> int:
    refusal = f"ERR {name} can't be negative"
    number_given = integer(text, refusal)
    if number_given < 0:
        raise CommandError(refusal)
    return number_given


def _side(text: bytes) -> bool:
    """Parse LEFT (True, the head) or RIGHT. Raises CommandError."""
    if text.upper() not in _SIDES:
        raise CommandError(SYNTAX)
    return text.upper() == b"LEFT"


def _move(
    reader: KeyspaceReader, source: bytes, target: bytes, from_head: bool, to_head: bool
) -> Reply | Batch:
    list_ = _list_at(reader, source)
    if list_ is None:
        return None
    there = _list_at(reader, target)  # raises WrongType if the key has another type
    element = _end(list_, from_head)
    added = add(reader, target, LIST, PUSH_HEAD if to_head else PUSH_TAIL, [element])
    left = list_.count() - (there is not list_)
    kind = POP_HEAD if from_head else POP_TAIL
    return Batch(element, [added, take(reader, source, LIST, kind, [number(1)], left)])


def lmove(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LMOVE source destination LEFT|RIGHT LEFT|RIGHT."""
    return _move(reader, args[1], args[2], _side(args[3]), _side(args[4]))


def rpoplpush(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """RPOPLPUSH source destination."""
    return _move(reader, args[1], args[2], False, True)


def mpop_options(args: Args, sides: tuple[bytes, bytes]) -> tuple[Args, bytes, int]:
    """Parse "numkeys key ... side [COUNT count]" into (keys, side, count). Raises CommandError."""
    keys_count = integer(args[0], "ERR numkeys should be greater than 0")
    if keys_count < 1:
        raise CommandError("ERR numkeys should be greater than 0")
    keys, rest = args[1 : 1 + keys_count], args[1 + keys_count :]
    if not rest or rest[0].upper() not in sides:
        raise CommandError(SYNTAX)
    if len(rest) == 1:
        return keys, rest[0].upper(), 1
    if len(rest) != 3 or rest[1].upper() != b"COUNT":
        raise CommandError(SYNTAX)
    count = integer(rest[2], "ERR count should be greater than 0")
    if count < 1:
        raise CommandError("ERR count should be greater than 0")
    return keys, rest[0].upper(), count


def _pop_any(reader: KeyspaceReader, keys: Args, side: bytes, count: int) -> Reply | Batch:
    for key in keys:
        list_ = _list_at(reader, key)
        if list_ is not None:
            at_head = side == b"LEFT"
            found = _outermost(list_, count, at_head)
            return _popping([key, found], reader, key, list_, len(found), at_head)
    return NULL_ARRAY


def lmpop(reader: KeyspaceReader, args: Args) -> Reply | Batch:
    """LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]."""
    return _pop_any(reader, *mpop_options(args[1:], _SIDES))


# -- blocking --------------------------------------------------------------------------------------


def _blpop(context: BlockingContext, args: Args, *, side: bytes) -> object:
    """BLPOP, BRPOP key [key ...] timeout."""

    def attempt(reader: KeyspaceReader, keys: Args) -> Reply | Batch:
        found: Any = _pop_any(reader, keys, side, 1)
        if found is NULL_ARRAY:
            return found
        key, (element,) = found.reply
        return Batch([key, element], changes_of(found))

    return context.wait_for(Awaited(args[1:-1], LIST, attempt), args[-1])


def _blmpop(context: BlockingContext, args: Args) -> object:
    """BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]."""
    keys, side, count = mpop_options(args[2:], _SIDES)
    awaited = Awaited(keys, LIST, lambda reader, keys: _pop_any(reader, keys, side, count))
    return context.wait_for(awaited, args[1])


def _blmove(context: BlockingContext, args: Args) -> object:
    """BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout."""
    target, sides = args[2], (_side(args[3]), _side(args[4]))
    awaited = Awaited(args[1:2], LIST, lambda reader, keys: _move(reader, keys[0], target, *sides))
    return context.wait_for(awaited, args[5])


def _brpoplpush(context: BlockingContext, args: Args) -> object:
    """BRPOPLPUSH source destination timeout."""
    return _blmove(context, [*args[:3], b"RIGHT", b"LEFT", args[3]])


_declare: Final = partial(declare, "list")
_TWO: Final = (1, 2, 1)


def _end_letter(side: bytes) -> str:
    """The first letter of an event's name: "l" for LEFT, "r" for RIGHT."""
    return side.decode()[0].lower()


def _move_events(args: Args) -> Events:
    """The events of LMOVE and BLMOVE."""
    return Events(added=f"{_end_letter(args[4])}push", removed=f"{_end_letter(args[3])}pop")


def _mpop_events(args: Args, at: int = 1) -> Events:
    """The event of LMPOP and BLMPOP. at: the index of numkeys."""
    return Events(removed=f"{_end_letter(args[counted_keys(args, at)[-1] + 1])}pop")


COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "lpush",
        lpush,
        -3,
        "denyoom fast write",
        "key element...",
        "Prepends elements; gives the new length.",
        access="RW insert",
    ),
    _declare(
        "rpush",
        rpush,
        -3,
        "denyoom fast write",
        "key element...",
        "Appends elements; gives the new length.",
        access="RW insert",
    ),
    _declare(
        "lpushx",
        lpushx,
        -3,
        "denyoom fast write",
        "key element...",
        "The same as LPUSH, if there is a list.",
        since="2.2.0",
        access="RW insert",
        events="lpush",
    ),
    _declare(
        "rpushx",
        rpushx,
        -3,
        "denyoom fast write",
        "key element...",
        "The same as RPUSH, if there is a list.",
        since="2.2.0",
        access="RW insert",
        events="rpush",
    ),
    _declare(
        "lpop",
        lpop,
        -2,
        "fast write",
        "key [count]",
        "Pops the first elements.",
        access="RW access delete",
    ),
    _declare(
        "rpop",
        rpop,
        -2,
        "fast write",
        "key [count]",
        "Pops the last elements.",
        access="RW access delete",
    ),
    _declare("llen", llen, 2, "fast readonly", "key", "Counts the elements.", access="RO"),
    _declare("lindex", lindex, 3, "readonly", "key index", "Gives the element at an index."),
    _declare(
        "lset",
        lset,
        4,
        "denyoom write",
        "key index element",
        "Replaces an element.",
        access="RW update",
    ),
    _declare("lrange", lrange, 4, "readonly", "key start stop", "Gives a range of elements."),
    _declare(
        "ltrim",
        ltrim,
        4,
        "write",
        "key start stop",
        "Removes what is outside of a range.",
        access="RW delete",
        touch=_trim_nothing,
    ),
    _declare(
        "lrem",
        lrem,
        4,
        "write",
        "key count element",
        "Removes elements that equal a value.",
        access="RW delete",
    ),
    _declare(
        "linsert",
        linsert,
        5,
        "denyoom write",
        "key (BEFORE|AFTER) pivot element",
        "Adds an element beside another.",
        since="2.2.0",
        access="RW insert",
    ),
    _declare(
        "lpos",
        lpos,
        -3,
        "readonly",
        "key element [RANK rank] [COUNT num-matches] [MAXLEN len]",
        "Says where an element is.",
        since="6.0.6",
    ),
    _declare(
        "lmove",
        lmove,
        5,
        "denyoom write",
        "source destination (LEFT|RIGHT) (LEFT|RIGHT)",
        "Moves an element from one list to another.",
        since="6.2.0",
        keys=_TWO,
        access="RW access delete, RW insert",
        events=_move_events,
    ),
    _declare(
        "rpoplpush",
        rpoplpush,
        3,
        "denyoom write",
        "source destination",
        "Moves the last element to the head of another list.",
        since="1.2.0",
        keys=_TWO,
        access="RW access delete, RW insert",
        events=Events(added="lpush", removed="rpop"),
    ),
    _declare(
        "lmpop",
        lmpop,
        -4,
        "movablekeys write",
        "numkeys key... (LEFT|RIGHT) [COUNT count]",
        "Pops elements from the first list that exists.",
        since="7.0.0",
        find_keys=counted_keys,
        access="RW access delete",
        events=_mpop_events,
    ),
    _declare(
        "blpop",
        partial(_blpop, side=b"LEFT"),
        -3,
        "blocking write",
        "key... timeout",
        "LPOP on the first list that exists; may block.",
        since="2.0.0",
        keys=(1, -2, 1),
        control=True,
        access="RW access delete",
        events="lpop",
        complexity="O(N)",
    ),
    _declare(
        "brpop",
        partial(_blpop, side=b"RIGHT"),
        -3,
        "blocking write",
        "key... timeout",
        "RPOP on the first list that exists; may block.",
        since="2.0.0",
        keys=(1, -2, 1),
        control=True,
        access="RW access delete",
        events="rpop",
        complexity="O(N)",
    ),
    _declare(
        "blmove",
        _blmove,
        6,
        "blocking denyoom write",
        "source destination (LEFT|RIGHT) (LEFT|RIGHT) timeout",
        "LMOVE; waits for an element.",
        since="6.2.0",
        keys=_TWO,
        control=True,
        access="RW access delete, RW insert",
        events=_move_events,
        complexity="O(N)",
    ),
    _declare(
        "brpoplpush",
        _brpoplpush,
        4,
        "blocking denyoom write",
        "source destination timeout",
        "RPOPLPUSH; waits for an element.",
        since="2.2.0",
        keys=_TWO,
        control=True,
        access="RW access delete, RW insert",
        events=Events(added="lpush", removed="rpop"),
        complexity="O(N)",
    ),
    _declare(
        "blmpop",
        _blmpop,
        -5,
        "blocking movablekeys write",
        "timeout numkeys key... (LEFT|RIGHT) [COUNT count]",
        "LMPOP; waits for a list.",
        since="7.0.0",
        control=True,
        find_keys=partial(counted_keys, at=2),
        access="RW access delete",
        events=partial(_mpop_events, at=2),
        complexity="O(N)",
    ),
)
