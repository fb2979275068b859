"""What each method of a hash, list, set or sorted set asks, in commands of the command table.

Owns which commands, how their replies are read and what the caller's arguments must be: one set
for the embedded store, which runs their handlers (handlers.py), and for a server's clients, which
send them (client/elements.py).

M1  several commands of one call are one step; at most one of them changes anything.
M2  a refused argument changes nothing and costs no round trip.
M3  a reply of the wrong type is a ProtocolError, never a wrong value.

Threading: pure functions over immutable values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import isnan
from typing import Any, Final, TypeVar

from marram.commands.call import Call
from marram.errors import (
    InvalidArgument,
    InvalidType,
    NoElement,
    NotFound,
    ProtocolError,
    ServerError,
)
from marram.foundation.arguments import check_seconds, to_bytes
from marram.foundation.protocol.replies import ErrorReply, Reply, SetReply

T = TypeVar("T")

Items = Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]]
Scores = Mapping[bytes, float] | Iterable[tuple[bytes, float]]

MISSING: Any = object()
_FAR: Final = 2**62
_LONGEST_MS: Final = 1000 * 365 * 86_400_000  # the commands refuse years beyond 4200

# Refusals that are about what the caller wants, in the handlers' words.
_NO_INDEX: Final = ("ERR no such key", "ERR index out of range")
_NO_SUM: Final = (
    "ERR hash value is not an integer",
    "ERR increment or decrement would overflow",
    "ERR resulting score is not a number (NaN)",
)


# -- hashes ----------------------------------------------------------------------------------------


def hash_get(key: bytes, field: bytes, default: Any = None) -> Call[bytes | Any]:
    """The value of `field`, or `default` where there is none."""
    return _asks(key, [b"HGET", key, _field(field)], lambda r: _or(default, bytes, r))


def hash_get_many(key: bytes, fields: Iterable[bytes]) -> Call[list[bytes | None]]:
    """The values of `fields` at one moment, in their order, None for missing ones."""
    wanted = [_field(field) for field in fields]
    if not wanted:
        return _nothing([])
    return _asks(key, [b"HMGET", key, *wanted], lambda r: [_or(None, bytes, v) for v in _list(r)])


def hash_put(key: bytes, field: bytes, value: bytes) -> Call[None]:
    """Set `field` to `value`."""
    return hash_update(key, [(field, value)])


def hash_update(key: bytes, items: Items) -> Call[None]:
    """Set many fields in one step. items: a mapping, or pairs."""
    command = [b"HSET", key]
    for field, value in _pairs(items):
        command += (_field(field), to_bytes(value, "value"))
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def hash_delete(key: bytes, field: bytes) -> Call[bool]:
    """Remove `field`; returns whether it was there."""
    return _changes(key, [b"HDEL", key, _field(field)], _yes)


def hash_delete_many(key: bytes, fields: Iterable[bytes]) -> Call[int]:
    """Remove fields in one step; returns how many there were."""
    return _many(key, b"HDEL", [_field(field) for field in fields])


def hash_pop(key: bytes, field: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """Remove `field` and return its value; `default`, or NotFound, where missing."""
    field = _field(field)

    def read(replies: list[Reply]) -> Any:
        return _popped(_or(None, bytes, _value(replies[0])), field, default)

    return Call([(b"HGET", key, field), (b"HDEL", key, field)], read, writes=True, key=key)


def hash_setdefault(key: bytes, field: bytes, default: bytes = b"") -> Call[bytes]:
    """The value of `field`, which is set to `default` first if missing; in one step."""
    field, default = _field(field), to_bytes(default, "value")
    commands = [(b"HSETNX", key, field, default), (b"HGET", key, field)]
    return Call(commands, lambda replies: _of(bytes, replies[1]), writes=True, key=key)


def hash_increment(key: bytes, field: bytes, by: int = 1) -> Call[int]:
    """Add to the integer that `field` holds as digits, 0 where it is missing; returns the sum.

    Raises InvalidArgument: it holds something else, or the sum has more than 64 bits.
    """
    return _changes(key, [b"HINCRBY", key, _field(field), _whole(by, "by")], _int)


def hash_expire(key: bytes, field: bytes, seconds: float) -> Call[bool]:
    """Let `field` stop existing in `seconds`; returns whether it was there.

    Setting it anew drops that. More than a thousand years count as so many.
    """
    left_ms = min(check_seconds(seconds, "seconds"), _LONGEST_MS)
    command = [b"HPEXPIRE", key, b"%d" % left_ms, *_one(field)]
    return _changes(key, command, lambda reply: _first(reply) > 0)


def hash_persist(key: bytes, field: bytes) -> Call[bool]:
    """Drop the deadline of `field`; returns whether it had one."""
    return _changes(key, [b"HPERSIST", key, *_one(field)], lambda reply: _first(reply) > 0)


def hash_ttl(key: bytes, field: bytes) -> Call[float | None]:
    """Seconds until `field` stops existing, None if it has no deadline. Raises NotFound."""

    def read(reply: Reply) -> float | None:
        left_ms = _first(reply)
        if left_ms == -2:
            raise NotFound(repr(field))
        return left_ms / 1000 if left_ms >= 0 else None

    return _asks(key, [b"HPTTL", key, *_one(field)], read)


def hash_any(key: bytes) -> Call[bytes | None]:
    """A field at random, None where there is none."""
    return _asks(key, [b"HRANDFIELD", key], lambda r: _or(None, bytes, r))


def hash_contains(key: bytes, field: bytes) -> Call[bool]:
    """Whether `field` is there."""
    return _asks(key, [b"HEXISTS", key, _field(field)], _yes)


def hash_count(key: bytes) -> Call[int]:
    """How many fields there are."""
    return _asks(key, [b"HLEN", key], _int)


def hash_fields(key: bytes) -> Call[list[bytes]]:
    """All fields, in the order in which they came."""
    return _asks(key, [b"HKEYS", key], _strings)


def hash_copy(key: bytes) -> Call[dict[bytes, bytes]]:
    """All fields with their values, at one moment, as a dict."""
    return _asks(key, [b"HGETALL", key], lambda reply: _of(dict, reply))


# -- lists -----------------------------------------------------------------------------------------


def list_append(key: bytes, value: bytes) -> Call[None]:
    """Add `value` behind the last element."""
    return list_extend(key, [value])


def list_appendleft(key: bytes, value: bytes) -> Call[None]:
    """Add `value` before the first element."""
    return list_extendleft(key, [value])


def list_extend(key: bytes, values: Iterable[bytes]) -> Call[None]:
    """Add values behind the last element, in one step."""
    return _pushed(key, b"RPUSH", values)


def list_extendleft(key: bytes, values: Iterable[bytes]) -> Call[None]:
    """Add values before the first element, one after the other: the last comes first.

    As collections.deque does.
    """
    return _pushed(key, b"LPUSH", values)


def _pushed(key: bytes, name: bytes, values: Iterable[bytes]) -> Call[None]:
    command = [name, key, *(to_bytes(value, "value") for value in values)]
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def list_pop(key: bytes, index: int = -1, *, default: Any = MISSING) -> Call[bytes | Any]:
    """Take the last element, or with 0 the first; `default`, or NoElement, where there is none.

    Raises InvalidArgument: another index.
    """
    if int(_whole(index, "index")) not in (0, -1):
        raise InvalidArgument("a list gives elements at its ends alone: pop(), pop(0)")
    if index == 0:
        return list_popleft(key, default)
    return _changes(key, [b"RPOP", key], lambda reply: _element(reply, default))


def list_popleft(key: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """Take the first element; `default`, or NoElement, where there is none."""
    return _changes(key, [b"LPOP", key], lambda reply: _element(reply, default))


def list_get(key: bytes, index: int, default: Any = MISSING) -> Call[bytes | Any]:
    """The element at `index`, below 0 from the end; `default`, or NoElement, where none is."""
    command = [b"LINDEX", key, _whole(index, "index")]
    return _asks(key, command, lambda reply: _element(reply, default))


def list_put(key: bytes, index: int, value: bytes) -> Call[None]:
    """Replace the element at `index`. Raises NoElement."""

    def read(replies: list[Reply]) -> None:
        reply = replies[0]
        if isinstance(reply, ErrorReply) and reply.text in _NO_INDEX:
            raise _no_element()
        _value(reply)

    command = [b"LSET", key, _whole(index, "index"), to_bytes(value, "value")]
    return Call([command], read, writes=True, key=key)


def list_range(key: bytes, start: int | None = 0, stop: int | None = None) -> Call[list[bytes]]:
    """The elements [start, stop), as a slice of a Python list has them."""
    ends = _ends(start, stop)
    return _asks(key, [b"LRANGE", key, *ends], _strings) if ends else _nothing([])


def list_trim(key: bytes, start: int | None = 0, stop: int | None = None) -> Call[None]:
    """Keep the elements [start, stop) and remove all others."""
    return _changes(key, [b"LTRIM", key, *(_ends(start, stop) or (b"1", b"0"))], _done)


def list_clear(key: bytes) -> Call[None]:
    """Remove all elements."""
    return list_trim(key, 0, 0)


def list_remove(key: bytes, value: bytes) -> Call[None]:
    """Remove the first element that is equal. Raises InvalidArgument, a ValueError: none is."""

    def read(reply: Reply) -> None:
        if not _yes(reply):
            raise _not_in_list()

    return _changes(key, [b"LREM", key, b"1", to_bytes(value, "value")], read)


def list_index(key: bytes, value: bytes) -> Call[int]:
    """Where the first equal element is. Raises InvalidArgument, a ValueError: nowhere."""

    def read(reply: Reply) -> int:
        if reply is None:
            raise _not_in_list()
        return _int(reply)

    return _asks(key, [b"LPOS", key, to_bytes(value, "value")], read)


def list_occurrences(key: bytes, value: bytes) -> Call[int]:
    """How many elements are equal to `value`."""
    command = [b"LPOS", key, to_bytes(value, "value"), b"COUNT", b"0"]
    return _asks(key, command, lambda reply: len(_list(reply)))


def list_contains(key: bytes, value: bytes) -> Call[bool]:
    """Whether an element is equal to `value`."""
    return _asks(key, [b"LPOS", key, to_bytes(value, "value")], lambda reply: reply is not None)


def list_count(key: bytes) -> Call[int]:
    """How many elements there are."""
    return _asks(key, [b"LLEN", key], _int)


def list_copy(key: bytes) -> Call[list[bytes]]:
    """All elements at one moment, as a list."""
    return list_range(key)


# -- sets ------------------------------------------------------------------------------------------


def set_add(key: bytes, member: bytes) -> Call[bool]:
    """Add a member; returns whether it is new."""
    return _changes(key, [b"SADD", key, _member(member)], _yes)


def set_update(key: bytes, members: Iterable[bytes]) -> Call[int]:
    """Add members in one step; returns how many are new."""
    return _many(key, b"SADD", [_member(member) for member in members])


def set_discard(key: bytes, member: bytes) -> Call[bool]:
    """Remove a member; returns whether it was there."""
    return _changes(key, [b"SREM", key, _member(member)], _yes)


def set_remove(key: bytes, member: bytes) -> Call[None]:
    """Remove a member. Raises NotFound."""
    member = _member(member)

    def read(reply: Reply) -> None:
        if not _yes(reply):
            raise NotFound(repr(member))

    return _changes(key, [b"SREM", key, member], read)


def set_difference_update(key: bytes, members: Iterable[bytes]) -> Call[int]:
    """Remove members in one step; returns how many there were."""
    return _many(key, b"SREM", [_member(member) for member in members])


def set_pop(key: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """Take a member at random; `default`, or NotFound, where there is none."""
    return _changes(key, [b"SPOP", key], lambda r: _popped(_or(None, bytes, r), None, default))


def set_clear(key: bytes) -> Call[None]:
    """Remove all members."""
    return _changes(key, [b"SDIFFSTORE", key, key, key], _done)  # DEL would take any type


def set_contains(key: bytes, member: bytes) -> Call[bool]:
    """Whether it is a member."""
    return _asks(key, [b"SISMEMBER", key, _member(member)], _yes)


def set_count(key: bytes) -> Call[int]:
    """How many members there are."""
    return _asks(key, [b"SCARD", key], _int)


def set_copy(key: bytes) -> Call[set[bytes]]:
    """All members at one moment, as a set."""
    return _asks(key, [b"SMEMBERS", key], lambda r: set(_strings(list(_of(SetReply, r).items))))


# -- sorted sets -----------------------------------------------------------------------------------


def sorted_get(key: bytes, member: bytes, default: Any = None) -> Call[float | Any]:
    """The score of `member`, or `default` where it is none."""
    return _asks(key, [b"ZSCORE", key, _member(member)], lambda r: _or(default, float, r))


def sorted_get_many(key: bytes, members: Iterable[bytes]) -> Call[list[float | None]]:
    """The scores of `members` at one moment, in their order, None for missing ones."""
    wanted = [_member(member) for member in members]
    if not wanted:
        return _nothing([])
    return _asks(key, [b"ZMSCORE", key, *wanted], lambda r: [_or(None, float, v) for v in _list(r)])


def sorted_put(key: bytes, member: bytes, score: float) -> Call[None]:
    """Give `member` a score, whether it is there or not."""
    return sorted_update(key, [(member, score)])


def sorted_update(key: bytes, items: Scores) -> Call[None]:
    """Give many members their scores, in one step. items: a mapping, or pairs."""
    command = [b"ZADD", key]
    for member, score in _pairs(items):
        command += (_score(score), _member(member))
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def sorted_delete(key: bytes, member: bytes) -> Call[bool]:
    """Remove `member`; returns whether it was there."""
    return _changes(key, [b"ZREM", key, _member(member)], _yes)


def sorted_pop(key: bytes, member: bytes, default: Any = MISSING) -> Call[float | Any]:
    """Remove `member` and return its score; `default`, or NotFound, where missing."""
    member = _member(member)

    def read(replies: list[Reply]) -> Any:
        return _popped(_or(None, float, _value(replies[0])), member, default)

    return Call([(b"ZSCORE", key, member), (b"ZREM", key, member)], read, writes=True, key=key)


def sorted_setdefault(key: bytes, member: bytes, default: float = 0.0) -> Call[float]:
    """The score of `member`, which gets `default` first where it is missing; in one step."""
    member = _member(member)
    commands = [(b"ZADD", key, b"NX", _score(default), member), (b"ZSCORE", key, member)]
    return Call(commands, lambda replies: _of(float, replies[1]), writes=True, key=key)


def sorted_increment(key: bytes, member: bytes, by: float = 1.0) -> Call[float]:
    """Add to the score of `member`, 0 where it is missing; returns the sum.

    Raises InvalidArgument: the sum of two infinities is no number.
    """
    command = [b"ZINCRBY", key, _score(by), _member(member)]
    return _changes(key, command, lambda reply: _of(float, reply))


def sorted_popmin(key: bytes, default: Any = MISSING) -> Call[tuple[bytes, float] | Any]:
    """Take the member with the least score, as (member, score); `default`, or NotFound."""
    return _changes(key, [b"ZPOPMIN", key], lambda reply: _popped_pair(reply, default))


def sorted_popmax(key: bytes, default: Any = MISSING) -> Call[tuple[bytes, float] | Any]:
    """Take the member with the greatest score, as (member, score); `default`, or NotFound."""
    return _changes(key, [b"ZPOPMAX", key], lambda reply: _popped_pair(reply, default))


def sorted_rank(key: bytes, member: bytes, reverse: bool = False) -> Call[int | None]:
    """How many members are before `member`, None if it is none. reverse: how many behind."""
    name = b"ZREVRANK" if reverse else b"ZRANK"
    return _asks(key, [name, key, _member(member)], lambda r: None if r is None else _int(r))


def sorted_by_rank(
    key: bytes, start: int | None = 0, stop: int | None = None, reverse: bool = False
) -> Call[list[tuple[bytes, float]]]:
    """(member, score) of the ranks [start, stop), as a slice has them; the least score first.

    reverse: the greatest score first, and ranks count from there.
    """
    ends = _ends(start, stop)
    if ends is None:
        return _nothing([])
    command = [b"ZRANGE", key, *ends, *([b"REV"] if reverse else []), b"WITHSCORES"]
    return _asks(key, command, _members)


def sorted_by_score(
    key: bytes,
    start: float | None = None,
    stop: float | None = None,
    reverse: bool = False,
    limit: int | None = None,
) -> Call[list[tuple[bytes, float]]]:
    """(member, score) with start <= score < stop, None for no bound, the least score first."""
    low, high = _bounds(start, stop)
    command = [b"ZRANGE", key, low, high, b"BYSCORE"]
    if reverse:
        command = [b"ZRANGE", key, high, low, b"BYSCORE", b"REV"]
    if limit is not None:
        if limit < 0:
            raise InvalidArgument(f"limit must be 0 or more, not {limit!r}")
        command += (b"LIMIT", b"0", _whole(limit, "limit"))
    return _asks(key, [*command, b"WITHSCORES"], _members)


def sorted_remove_by_rank(key: bytes, start: int | None = 0, stop: int | None = None) -> Call[int]:
    """Remove the members of the ranks [start, stop); returns how many there were."""
    ends = _ends(start, stop)
    return _changes(key, [b"ZREMRANGEBYRANK", key, *ends], _int) if ends else _nothing(0)


def sorted_remove_by_score(
    key: bytes, start: float | None = None, stop: float | None = None
) -> Call[int]:
    """Remove the members with start <= score < stop; returns how many there were."""
    return _changes(key, [b"ZREMRANGEBYSCORE", key, *_bounds(start, stop)], _int)


def sorted_clear(key: bytes) -> Call[None]:
    """Remove all members."""
    return _changes(key, [b"ZREMRANGEBYRANK", key, b"0", b"-1"], _done)


def sorted_contains(key: bytes, member: bytes) -> Call[bool]:
    """Whether it is a member."""
    return _asks(key, [b"ZSCORE", key, _member(member)], lambda reply: reply is not None)


def sorted_count(key: bytes) -> Call[int]:
    """How many members there are."""
    return _asks(key, [b"ZCARD", key], _int)


def sorted_copy(key: bytes) -> Call[dict[bytes, float]]:
    """All members with their scores, at one moment, as a dict; the least score first."""
    return _asks(key, [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"], lambda r: dict(_members(r)))


# -- calls -----------------------------------------------------------------------------------------


def _asks(key: bytes, command: Sequence[bytes], read: Callable[[Reply], T]) -> Call[T]:
    return Call([command], lambda replies: read(_value(replies[0])), key=key)


def _changes(key: bytes, command: Sequence[bytes], read: Callable[[Reply], T]) -> Call[T]:
    return Call([command], lambda replies: read(_value(replies[0])), writes=True, key=key)


def _many(key: bytes, name: bytes, items: list[bytes]) -> Call[int]:
    return _changes(key, [name, key, *items], _int) if items else _nothing(0)


def _nothing(value: T) -> Call[T]:
    """There is nothing to ask."""
    return Call([], lambda replies: value)


# -- arguments -------------------------------------------------------------------------------------


def _field(given: object) -> bytes:
    return to_bytes(given, "field")


def _one(field: bytes) -> tuple[bytes, bytes, bytes]:
    """A field, as the commands on deadlines name it."""
    return b"FIELDS", b"1", _field(field)


def _member(given: object) -> bytes:
    return to_bytes(given, "member")


def _pairs(items: Mapping[bytes, T] | Iterable[tuple[bytes, T]]) -> Iterable[tuple[bytes, T]]:
    return items.items() if isinstance(items, Mapping) else items


def _whole(number: object, what: str) -> bytes:
    if not isinstance(number, int):
        raise InvalidType(f"{what} is of type {type(number).__name__}; give a whole number")
    if not -(2**63) <= number < 2**63:
        raise InvalidArgument(f"{what} has more than 64 bits")
    return b"%d" % number


def _score(number: object) -> bytes:
    if not isinstance(number, int | float):
        raise InvalidType(f"a score is a number, not of type {type(number).__name__}")
    if isnan(number):
        raise InvalidArgument("a score is a number, not nan")
    try:
        return repr(float(number)).encode()
    except OverflowError:
        raise InvalidArgument("the score is too large") from None


def _bounds(start: float | None, stop: float | None) -> tuple[bytes, bytes]:
    """start <= score < stop, as commands have it."""
    return (
        b"-inf" if start is None else _score(start),
        b"+inf" if stop is None else b"(" + _score(stop),
    )


def _ends(start: int | None, stop: int | None) -> tuple[bytes, bytes] | None:
    """[start, stop) as the first and last index that commands take; None: it is empty."""
    if stop == 0:
        return None
    first = max(-_FAR, min(start or 0, _FAR))
    last = -1 if stop is None else max(-_FAR, min(stop, _FAR)) - 1
    return _whole(first, "start"), _whole(last, "stop")


# -- replies ---------------------------------------------------------------------------------------


def _value(reply: Reply) -> Reply:
    """A reply that is no refusal. Raises InvalidArgument, ServerError."""
    if isinstance(reply, ErrorReply):
        if reply.text in _NO_SUM:
            raise InvalidArgument(reply.text.removeprefix("ERR "))
        raise ServerError(reply.text)
    return reply


def _of(kind: type[T], reply: Reply) -> T:
    if isinstance(reply, kind):
        return reply
    raise ProtocolError(f"a reply is of type {type(reply).__name__}, not {kind.__name__}")


def _int(reply: Reply) -> int:
    return _of(int, reply)


def _first(reply: Reply) -> int:
    """The reply about the only field that was named."""
    return _int(next(iter(_list(reply)), None))


def _list(reply: Reply) -> list[Any]:
    return _of(list, reply)


def _strings(reply: Reply) -> list[bytes]:
    return [_of(bytes, value) for value in _list(reply)]


def _done(reply: Reply) -> None:
    """Whatever it says, it is done."""


def _yes(reply: Reply) -> bool:
    return _int(reply) != 0


def _or(default: Any, kind: type, reply: Reply) -> Any:
    return default if reply is None else _of(kind, reply)


def _members(reply: Reply) -> list[tuple[bytes, float]]:
    """Members with their scores."""
    return [_member_with_score(pair) for pair in _list(reply)]


def _member_with_score(pair: Any) -> tuple[bytes, float]:
    if not isinstance(pair, list | tuple) or len(pair) != 2:
        raise ProtocolError("a member comes with its score")
    return _of(bytes, pair[0]), _of(float, pair[1])


def _popped(reply: Any, name: bytes | None, default: Any) -> Any:
    """A reply that is there; else `default`, or NotFound."""
    if reply is not None:
        return reply
    if default is MISSING:
        raise NotFound("there is nothing" if name is None else repr(name))
    return default


def _popped_pair(reply: Reply, default: Any) -> Any:
    pair = _list(reply)
    return _popped(_member_with_score(pair) if pair else None, None, default)


def _element(reply: Reply, default: Any) -> Any:
    if reply is None and default is MISSING:
        raise _no_element()
    return _or(default, bytes, reply)


def _no_element() -> NoElement:
    return NoElement("the list has no such element")


def _not_in_list() -> InvalidArgument:
    return InvalidArgument("the value is not in the list")
