"""What the commands of hashes, lists, sets and sorted sets share.

Owns how they change a collection, draw from it, list it by a cursor, and look up their rows; what a
collection is, is coding/collections.py's.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from marram.commands.glob import Glob
from marram.commands.grammar import syntax
from marram.commands.spec import (
    SYNTAX,
    Args,
    Command,
    CommandError,
    Reply,
    flags,
    integer,
    parse_cursor,
)
from marram.foundation.coding.batch import PUT, Batch, Change, delete, delete_of, edit, edit_of
from marram.foundation.coding.collections import HASH, LIST, SET, SORTED_SET
from marram.foundation.coding.streams import STREAM
from marram.foundation.native.elements import Table, step
from marram.storage.store.view import View

NOT_POSITIVE: Final = "ERR value is out of range, must be positive"
_ONE: Final = (1, 1, 1)
_SCAN_COUNT: Final = 10
_DRAWN_MAX: Final = 10_000_000
_INTEGERS_MAX: Final = 512


def add(view: View, key: bytes, type_: int, kind: int, items: Sequence[bytes]) -> Change:
    """The change that gives a collection elements."""
    return edit(view.keyspace, key, type_, step(kind, items))


def take(
    view: View, key: bytes, type_: int, kind: int, items: Sequence[bytes], left: int
) -> Change:
    """The change that takes elements away; left: how many stay. Without any the key goes."""
    if not left:
        return delete(view.keyspace, key)
    return edit(view.keyspace, key, type_, step(kind, items), True)


def adding(
    reply: Any,
    view: View,
    key: bytes,
    type_: int,
    kind: int,
    items: Sequence[bytes],
    first: int = 0,
) -> Batch:
    """The reply of a command that does nothing but add(), of items from `first` on."""
    return edit_of(reply, view.keyspace, key, type_, step(kind, items, first), False)


def taking(
    reply: Any, view: View, key: bytes, type_: int, kind: int, items: Sequence[bytes], left: int
) -> Batch:
    """The reply of a command that does nothing but take()."""
    if not left:
        return delete_of(reply, view.keyspace, key)
    return edit_of(reply, view.keyspace, key, type_, step(kind, items), True)


def store(view: View, key: bytes, type_: int, kind: int, items: Sequence[bytes]) -> list[Change]:
    """The changes that put a new collection in a key's place; no items: none is left there."""
    if items:
        return [(PUT, view.keyspace, key, step(kind, items), 0, type_)]
    return [delete(view.keyspace, key)] if view.exists(key) else []


def span(start: int, stop: int, count: int) -> tuple[int, int]:
    """[first, end) of what LRANGE and its like mean by two indexes, either counted from the end."""
    start = max(0, start + count if start < 0 else start)
    stop = min(count - 1, stop + count if stop < 0 else stop) + 1
    if start >= stop:
        return 0, 0
    return start, stop


def known(held: Table, args: Args, is_there: bool) -> Args:
    """Those of args[2:] that a collection has, or has not; each once."""
    if len(args) == 3:  # HOT
        return args[2:] if held.has(args[2]) == is_there else []
    return [name for name in dict.fromkeys(args[2:]) if held.has(name) == is_there]


def counted_keys(args: Args, at: int = 1) -> list[int]:
    """Where the keys are that follow their number; none where it is none."""
    try:
        count = integer(args[at])
    except (CommandError, IndexError):
        return []
    return list(range(at + 1, at + 1 + count)) if 0 < count < len(args) - at else []


# -- drawing ---------------------------------------------------------------------------------------


def drawn(view: View, count: int, total: int) -> list[int]:
    """`count` different numbers below `total`, each as likely as any other; count <= total."""
    if count == total:
        return list(range(total))
    if count == 1:  # HOT
        return [view.random_below(total)]
    chosen: dict[int, None] = {}
    for most in range(total - count, total):  # Floyd's way: each draw gives one
        place = view.random_below(most + 1)
        chosen[most if place in chosen else place] = None
    return list(chosen)


Slice = Callable[[int, int], list[Any]]
"""Gives elements by their places [start, stop)."""


def sample(view: View, total: int, members: Slice, count: int) -> list[Any]:
    """Some of `total` members: all different, or -count of any, as SRANDMEMBER's count means it.

    Raises CommandError: they are so many that the reply might take all memory.
    """
    if count < -_DRAWN_MAX:
        raise CommandError(f"ERR value is out of range, {_DRAWN_MAX} can be drawn at once")
    if count < 0:
        places = [view.random_below(total) for _ in range(-count)]
    else:
        places = drawn(view, min(count, total), total)
    if len(places) > total // 16:
        found = members(0, total)
        return [found[place] for place in places]
    return [members(place, place + 1)[0] for place in places]


# -- scanning --------------------------------------------------------------------------------------


def scanned(args: Args, total: int, members: Slice, least: int) -> tuple[bytes, list[bytes]]:
    """The next cursor of HSCAN, SSCAN and ZSCAN, and some of `total` members.

    A cursor is how many members are left, from the first: what comes is added behind them, and what
    goes brings others only nearer; so who is there all the time is seen. least: the first so many
    come at once, and may change places.
    """
    cursor = parse_cursor(args[2])
    if not total:
        return b"0", []
    pattern, count = Glob(b"*"), _SCAN_COUNT
    words = iter(args[3:])
    for given in words:
        operand = next(words, None)
        option = given.upper()
        if operand is None or option not in (b"MATCH", b"COUNT"):
            raise CommandError(SYNTAX)
        if option == b"MATCH":
            pattern = Glob(operand)
        else:
            count = integer(operand)
            if count < 1:
                raise CommandError(SYNTAX)
    left = min(cursor, total) or total
    first = left - count if left - count > least else 0
    found = members(first, left)
    return b"%d" % first, [member for member in found if pattern.matches(member)]


_COUNT_MAX: Final = 2**63 - 1


def random_count(args: Args, *, of_pairs: bool) -> int:
    """How many SRANDMEMBER and its like are to draw: 1 if they do not say. Raises CommandError."""
    count = integer(args[2]) if len(args) > 2 else 1
    if count < -_COUNT_MAX:
        raise CommandError(
            f"ERR value is out of range, value must between {-_COUNT_MAX} and {_COUNT_MAX}"
        )
    if of_pairs and abs(count) > _COUNT_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count


# -- encodings -------------------------------------------------------------------------------------


_PACKED_MAX: Final = 64  # bytes of an element that Redis packs with others
_ONE_ENCODING: Final = {LIST: b"quicklist", STREAM: b"stream"}
_PACKED: Final = {HASH: (512, b"hashtable"), SORTED_SET: (128, b"skiplist")}


def encoding(held: Any) -> bytes:
    """What OBJECT ENCODING says of a collection: from what it holds, whatever it held before."""
    if held.type in _ONE_ENCODING:
        return _ONE_ENCODING[held.type]
    if held.type == SET:
        return b"intset" if are_few_integers(held.names(0, _INTEGERS_MAX + 1)) else b"hashtable"
    most, otherwise = _PACKED[held.type]
    is_packed = held.count() <= most and all(len(word) <= _PACKED_MAX for word in held.halves())
    return b"listpack" if is_packed else otherwise


def may_be_integer(members: Sequence[bytes]) -> bool:
    """Whether the first one begins like an integer; if not, they need no closer look."""
    return bool(members) and members[0][:1] in b"-0123456789"


def are_few_integers(members: Sequence[bytes]) -> bool:
    """Whether they are integers, and so few that Redis keeps them in order."""
    if members and not may_be_integer(members):
        return False
    try:
        return len(members) <= _INTEGERS_MAX and all(
            integer(member) is not None for member in members
        )
    except CommandError:
        return False


# -- rows ------------------------------------------------------------------------------------------


def row(
    group: str,
    name: str,
    run: Callable[..., Reply],
    arity: int,
    words: str,
    usage: str,
    summary: str,
    *,
    complexity: str = "O(N)",
    keys: tuple[int, int, int] = _ONE,
    **facts: Any,
) -> Command:
    """Build a data command's row in short form; by default it has one key, its first argument.

    words: its flags. usage: its arguments, as grammar.syntax() reads them. facts: any further
    fields of Command. The complexity is O(1) if the flags include fast, unless another is given.
    """
    return Command(
        name, run, arity, flags(words), group, summary, keys=keys,
        complexity="O(1)" if "fast" in words.split() and complexity == "O(N)" else complexity,
        args=syntax(usage), **facts,
    )  # fmt: skip


def flat(pairs: Iterable[tuple[bytes, Any]]) -> list[Any]:
    """Both halves of each, one after the other."""
    return [half for pair in pairs for half in pair]
