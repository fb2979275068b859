"""The Call behind each method of hashes, lists, sets and sorted sets.

A function here checks the arguments, and returns the Redis commands to run and a function that
reads their replies. The embedded store runs the commands' handlers itself (embedded/handlers.py); a
client sends the commands to its server (client/elements.py). The methods that run these calls, with
their docstrings, are in aio_element_methods.py: hash_get() is behind Hash.get().

* An invalid argument raises before anything is sent or changed.
* A reply of the wrong type raises ProtocolError; it never becomes a wrong value.

Rule one-commit-per-call: the commands of one call run atomically, and their changes are one batch.

Threading: pure functions over immutable values.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import compress
from math import isnan
from typing import Any, Final, TypeVar

from marram.commands.call import BeforeWrite, Call
from marram.errors import (
    InvalidArgument,
    InvalidType,
    NoElement,
    NotFound,
    ProtocolError,
    ServerError,
)
from marram.foundation.arguments import MISSING as MISSING  # noqa: PLC0414 - re-exported
from marram.foundation.arguments import Duration, expiry_ms, to_bytes
from marram.foundation.protocol.replies import ErrorReply, Reply, SetReply

T = TypeVar("T")

Items = Mapping[bytes, bytes] | Iterable[tuple[bytes, bytes]]
Scores = Mapping[bytes, float] | Iterable[tuple[bytes, float]]

_FAR: Final = 2**62
_LONGEST_MS: Final = 1000 * 365 * 86_400_000  # the commands refuse years beyond 4200

# The error replies that are caused by the caller's arguments or data, not by the server.
_NO_INDEX: Final = ("ERR no such key", "ERR index out of range")
_NO_SUM: Final = (
    "ERR hash value is not an integer",
    "ERR increment or decrement would overflow",
    "ERR resulting score is not a number (NaN)",
)


# -- hashes ----------------------------------------------------------------------------------------


def hash_get(key: bytes, field: bytes, default: Any = None) -> Call[bytes | Any]:
    """See AsyncHash.get()."""
    return _asks(key, [b"HGET", key, _field(field)], lambda r: _or(default, bytes, r))


def hash_get_many(key: bytes, fields: Iterable[bytes]) -> Call[list[bytes | None]]:
    """See AsyncHash.get_many()."""
    wanted = [_field(field) for field in fields]
    if not wanted:
        return _nothing([])
    return _asks(key, [b"HMGET", key, *wanted], lambda r: [_or(None, bytes, v) for v in _list(r)])


def hash_put(key: bytes, field: bytes, value: bytes) -> Call[None]:
    """See AsyncHash.put()."""
    return hash_update(key, [(field, value)])


def hash_update(key: bytes, items: Items) -> Call[None]:
    """See AsyncHash.update()."""
    command = [b"HSET", key]
    for field, value in _pairs(items):
        command += (_field(field), to_bytes(value, "value"))
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def hash_delete(key: bytes, field: bytes) -> Call[bool]:
    """See AsyncHash.delete()."""
    return _changes(key, [b"HDEL", key, _field(field)], _yes)


def hash_delete_many(key: bytes, fields: Iterable[bytes]) -> Call[int]:
    """See AsyncHash.delete_many()."""
    return _many(key, b"HDEL", [_field(field) for field in fields])


def hash_pop(key: bytes, field: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """See AsyncHash.pop()."""
    field = _field(field)

    def read(replies: list[Reply]) -> Any:
        return _popped(_or(None, bytes, _value(replies[0])), field, default)

    return Call([(b"HGET", key, field), (b"HDEL", key, field)], read, writes=True, key=key)


def hash_setdefault(key: bytes, field: bytes, default: bytes = b"") -> Call[bytes]:
    """See AsyncHash.setdefault()."""
    field, default = _field(field), to_bytes(default, "value")
    commands = [(b"HSETNX", key, field, default), (b"HGET", key, field)]
    return Call(commands, lambda replies: _of(bytes, replies[1]), writes=True, key=key)


def hash_increment(key: bytes, field: bytes, by: int = 1) -> Call[int]:
    """See AsyncHash.increment()."""
    return _changes(key, [b"HINCRBY", key, _field(field), _whole(by, "by")], _int)


def hash_expire(key: bytes, field: bytes, ttl: Duration) -> Call[bool]:
    """See AsyncHash.expire()."""
    left_ms = min(expiry_ms(ttl), _LONGEST_MS)
    command = [b"HPEXPIRE", key, b"%d" % left_ms, *_one(field)]
    return _changes(key, command, lambda reply: _first(reply) > 0)


def hash_persist(key: bytes, field: bytes) -> Call[bool]:
    """See AsyncHash.persist()."""
    return _changes(key, [b"HPERSIST", key, *_one(field)], lambda reply: _first(reply) > 0)


def hash_ttl(key: bytes, field: bytes) -> Call[float | None]:
    """See AsyncHash.ttl()."""

    def read(reply: Reply) -> float | None:
        left_ms = _first(reply)
        if left_ms == -2:
            raise NotFound(repr(field))
        return left_ms / 1000 if left_ms >= 0 else None

    return _asks(key, [b"HPTTL", key, *_one(field)], read)


def hash_any(key: bytes) -> Call[bytes | None]:
    """Return a random field; None if the hash is empty."""
    return _asks(key, [b"HRANDFIELD", key], lambda r: _or(None, bytes, r))


def hash_clear(key: bytes) -> Call[None]:
    """See AsyncHash.clear(). DEL takes any type, so check the key's type first."""
    return _changes(key, [b"DEL", key], _done)


def hash_contains(key: bytes, field: object) -> Call[bool]:
    """See AsyncHash.contains()."""
    return _asks(key, [b"HEXISTS", key, _field(field)], _yes)


def hash_count(key: bytes) -> Call[int]:
    """See AsyncHash.count()."""
    return _asks(key, [b"HLEN", key], _int)


def hash_fields(key: bytes) -> Call[list[bytes]]:
    """Return all fields, in the hash's order."""
    return _asks(key, [b"HKEYS", key], _strings)


def hash_copy(key: bytes) -> Call[dict[bytes, bytes]]:
    """See AsyncHash.copy()."""
    return _asks(key, [b"HGETALL", key], lambda reply: _of(dict, reply))


# -- lists -----------------------------------------------------------------------------------------


def list_append(key: bytes, value: bytes) -> Call[None]:
    """See AsyncList.append()."""
    return list_extend(key, [value])


def list_appendleft(key: bytes, value: bytes) -> Call[None]:
    """See AsyncList.appendleft()."""
    return list_extendleft(key, [value])


def list_extend(key: bytes, values: Iterable[bytes]) -> Call[None]:
    """See AsyncList.extend()."""
    return _pushed(key, b"RPUSH", values)


def list_extendleft(key: bytes, values: Iterable[bytes]) -> Call[None]:
    """See AsyncList.extendleft()."""
    return _pushed(key, b"LPUSH", values)


def _pushed(key: bytes, name: bytes, values: Iterable[bytes]) -> Call[None]:
    command = [name, key, *(to_bytes(value, "value") for value in values)]
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def list_pop(key: bytes, index: int = -1, *, default: Any = MISSING) -> Call[bytes | Any]:
    """See AsyncList.pop()."""
    if int(_whole(index, "index")) not in (0, -1):
        raise InvalidArgument("a list can only pop at its ends: pop() or pop(0)")
    if index == 0:
        return list_popleft(key, default)
    return _changes(key, [b"RPOP", key], lambda reply: _element(reply, default))


def list_popleft(key: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """See AsyncList.popleft()."""
    return _changes(key, [b"LPOP", key], lambda reply: _element(reply, default))


def list_get(key: bytes, index: int, default: Any = MISSING) -> Call[bytes | Any]:
    """See AsyncList.get()."""
    command = [b"LINDEX", key, _whole(index, "index")]
    return _asks(key, command, lambda reply: _element(reply, default))


def list_put(key: bytes, index: int, value: bytes) -> Call[None]:
    """See AsyncList.put()."""

    def read(replies: list[Reply]) -> None:
        reply = replies[0]
        if isinstance(reply, ErrorReply) and reply.text in _NO_INDEX:
            raise _no_element()
        _value(reply)

    command = [b"LSET", key, _whole(index, "index"), to_bytes(value, "value")]
    return Call([command], read, writes=True, key=key)


def list_range(key: bytes, start: int | None = 0, stop: int | None = None) -> Call[list[bytes]]:
    """See AsyncList.range()."""
    ends = _ends(start, stop)
    return _asks(key, [b"LRANGE", key, *ends], _strings) if ends else _nothing([])


def list_trim(key: bytes, start: int | None = 0, stop: int | None = None) -> Call[None]:
    """See AsyncList.trim()."""
    return _changes(key, [b"LTRIM", key, *(_ends(start, stop) or (b"1", b"0"))], _done)


def list_clear(key: bytes) -> Call[None]:
    """See AsyncList.clear()."""
    return list_trim(key, 0, 0)


def list_remove(key: bytes, value: bytes) -> Call[None]:
    """See AsyncList.remove()."""

    def read(reply: Reply) -> None:
        if not _yes(reply):
            raise _not_in_list()

    return _changes(key, [b"LREM", key, b"1", to_bytes(value, "value")], read)


def list_index(key: bytes, value: bytes) -> Call[int]:
    """See AsyncList.index()."""

    def read(reply: Reply) -> int:
        if reply is None:
            raise _not_in_list()
        return _int(reply)

    return _asks(key, [b"LPOS", key, to_bytes(value, "value")], read)


def list_occurrences(key: bytes, value: bytes) -> Call[int]:
    """Return how many elements are equal to `value`."""
    command = [b"LPOS", key, to_bytes(value, "value"), b"COUNT", b"0"]
    return _asks(key, command, lambda reply: len(_list(reply)))


def list_contains(key: bytes, value: object) -> Call[bool]:
    """See AsyncList.contains()."""
    return _asks(key, [b"LPOS", key, to_bytes(value, "value")], lambda reply: reply is not None)


def list_count(key: bytes) -> Call[int]:
    """See AsyncList.count()."""
    return _asks(key, [b"LLEN", key], _int)


def list_copy(key: bytes) -> Call[list[bytes]]:
    """See AsyncList.copy()."""
    return list_range(key)


# -- sets ------------------------------------------------------------------------------------------


def set_add(key: bytes, member: bytes) -> Call[bool]:
    """See AsyncSet.add()."""
    return _changes(key, [b"SADD", key, _member(member)], _yes)


def set_update(key: bytes, members: Iterable[bytes]) -> Call[int]:
    """See AsyncSet.update()."""
    return _many(key, b"SADD", [_member(member) for member in members])


def set_discard(key: bytes, member: bytes) -> Call[bool]:
    """See AsyncSet.discard()."""
    return _changes(key, [b"SREM", key, _member(member)], _yes)


def set_remove(key: bytes, member: bytes) -> Call[None]:
    """See AsyncSet.remove()."""
    member = _member(member)

    def read(reply: Reply) -> None:
        if not _yes(reply):
            raise NotFound(repr(member))

    return _changes(key, [b"SREM", key, member], read)


def set_difference_update(key: bytes, members: Iterable[bytes]) -> Call[int]:
    """See AsyncSet.difference_update()."""
    return _many(key, b"SREM", [_member(member) for member in members])


def set_retain(key: bytes, members: set[bytes]) -> Call[None]:
    """Remove all members but these, for `&=`."""
    return _changes(key, [b"SRETAIN", key, *members], _done)


def set_among(key: bytes, members: Iterable[bytes]) -> Call[set[bytes]]:
    """Return those of `members` that are in the set."""
    asked = [_member(member) for member in members]
    if not asked:
        return _nothing(set())
    return _asks(key, [b"SMISMEMBER", key, *asked], lambda r: set(compress(asked, _list(r))))


def set_exchange(key: bytes, added: set[bytes], removed: set[bytes]) -> Call[set[bytes]]:
    """Add members and remove others; return those of them that were in the set before."""
    among = set_among(key, added | removed)
    # Add first. In this order, the key keeps its time to live.
    calls = among, set_update(key, added), set_difference_update(key, removed)

    def read(replies: list[Reply]) -> set[bytes]:
        return among.read([_value(reply) for reply in replies])

    return Call([command for call in calls for command in call.commands], read, True, key=key)


def set_pop(key: bytes, default: Any = MISSING) -> Call[bytes | Any]:
    """See AsyncSet.pop()."""
    return _changes(key, [b"SPOP", key], lambda r: _popped(_or(None, bytes, r), None, default))


def set_clear(key: bytes) -> Call[None]:
    """See AsyncSet.clear(). DEL would take any type."""
    return _changes(key, [b"SDIFFSTORE", key, key, key], _done)


def set_pop_all(key: bytes) -> Call[None]:
    """Like set_clear(), but the reply has all members."""
    return _changes(key, [b"SPOP", key, b"%d" % 2**62], _done)


def set_contains(key: bytes, member: object) -> Call[bool]:
    """See AsyncSet.contains()."""
    return _asks(key, [b"SISMEMBER", key, _member(member)], _yes)


def set_count(key: bytes) -> Call[int]:
    """See AsyncSet.count()."""
    return _asks(key, [b"SCARD", key], _int)


def set_copy(key: bytes) -> Call[set[bytes]]:
    """See AsyncSet.copy()."""
    return _asks(key, [b"SMEMBERS", key], lambda r: set(_strings(list(_of(SetReply, r).items))))


# -- sorted sets -----------------------------------------------------------------------------------


def sorted_get(key: bytes, member: bytes, default: Any = None) -> Call[float | Any]:
    """See AsyncSortedSet.get()."""
    return _asks(key, [b"ZSCORE", key, _member(member)], lambda r: _or(default, float, r))


def sorted_get_many(key: bytes, members: Iterable[bytes]) -> Call[list[float | None]]:
    """See AsyncSortedSet.get_many()."""
    wanted = [_member(member) for member in members]
    if not wanted:
        return _nothing([])
    return _asks(key, [b"ZMSCORE", key, *wanted], lambda r: [_or(None, float, v) for v in _list(r)])


def sorted_put(key: bytes, member: bytes, score: float) -> Call[None]:
    """See AsyncSortedSet.put()."""
    return sorted_update(key, [(member, score)])


def sorted_update(key: bytes, items: Scores) -> Call[None]:
    """See AsyncSortedSet.update()."""
    command = [b"ZADD", key]
    for member, score in _pairs(items):
        command += (_score(score), _member(member))
    return _changes(key, command, _done) if len(command) > 2 else _nothing(None)


def sorted_delete(key: bytes, member: bytes) -> Call[bool]:
    """See AsyncSortedSet.delete()."""
    return _changes(key, [b"ZREM", key, _member(member)], _yes)


def sorted_pop(key: bytes, member: bytes, default: Any = MISSING) -> Call[float | Any]:
    """See AsyncSortedSet.pop()."""
    member = _member(member)

    def read(replies: list[Reply]) -> Any:
        return _popped(_or(None, float, _value(replies[0])), member, default)

    return Call([(b"ZSCORE", key, member), (b"ZREM", key, member)], read, writes=True, key=key)


def sorted_setdefault(key: bytes, member: bytes, default: float = 0.0) -> Call[float]:
    """See AsyncSortedSet.setdefault()."""
    member = _member(member)
    commands = [(b"ZADD", key, b"NX", _score(default), member), (b"ZSCORE", key, member)]
    return Call(commands, lambda replies: _of(float, replies[1]), writes=True, key=key)


def sorted_increment(key: bytes, member: bytes, by: float = 1.0) -> Call[float]:
    """See AsyncSortedSet.increment()."""
    command = [b"ZINCRBY", key, _score(by), _member(member)]
    return _changes(key, command, lambda reply: _of(float, reply))


def sorted_popmin(key: bytes, default: Any = MISSING) -> Call[tuple[bytes, float] | Any]:
    """See AsyncSortedSet.popmin()."""
    return _changes(key, [b"ZPOPMIN", key], lambda reply: _popped_pair(reply, default))


def sorted_popmax(key: bytes, default: Any = MISSING) -> Call[tuple[bytes, float] | Any]:
    """See AsyncSortedSet.popmax()."""
    return _changes(key, [b"ZPOPMAX", key], lambda reply: _popped_pair(reply, default))


def sorted_rank(key: bytes, member: bytes, reverse: bool = False) -> Call[int | None]:
    """See AsyncSortedSet.rank()."""
    name = b"ZREVRANK" if reverse else b"ZRANK"
    return _asks(key, [name, key, _member(member)], lambda r: None if r is None else _int(r))


def sorted_by_rank(
    key: bytes, start: int | None = 0, stop: int | None = None, reverse: bool = False
) -> Call[list[tuple[bytes, float]]]:
    """See AsyncSortedSet.by_rank()."""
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
    """See AsyncSortedSet.by_score()."""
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
    """See AsyncSortedSet.remove_by_rank()."""
    ends = _ends(start, stop)
    return _changes(key, [b"ZREMRANGEBYRANK", key, *ends], _int) if ends else _nothing(0)


def sorted_remove_by_score(
    key: bytes, start: float | None = None, stop: float | None = None
) -> Call[int]:
    """See AsyncSortedSet.remove_by_score()."""
    return _changes(key, [b"ZREMRANGEBYSCORE", key, *_bounds(start, stop)], _int)


def sorted_clear(key: bytes) -> Call[None]:
    """See AsyncSortedSet.clear()."""
    return _changes(key, [b"ZREMRANGEBYRANK", key, b"0", b"-1"], _done)


def sorted_contains(key: bytes, member: object) -> Call[bool]:
    """See AsyncSortedSet.contains()."""
    return _asks(key, [b"ZSCORE", key, _member(member)], lambda reply: reply is not None)


def sorted_count(key: bytes) -> Call[int]:
    """See AsyncSortedSet.count()."""
    return _asks(key, [b"ZCARD", key], _int)


def sorted_copy(key: bytes) -> Call[dict[bytes, float]]:
    """See AsyncSortedSet.copy()."""
    return _asks(key, [b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"], lambda r: dict(_members(r)))


# -- calls -----------------------------------------------------------------------------------------


def before_write(call: Call[T]) -> Call[T]:
    """Return a read as one that no replica answers, because its result decides what to write."""
    return BeforeWrite(*call) if call.commands else call


def _asks(key: bytes, command: Sequence[bytes], read: Callable[[Reply], T]) -> Call[T]:
    return Call([command], lambda replies: read(_value(replies[0])), key=key)


def _changes(key: bytes, command: Sequence[bytes], read: Callable[[Reply], T]) -> Call[T]:
    return Call([command], lambda replies: read(_value(replies[0])), writes=True, key=key)


def _many(key: bytes, name: bytes, items: list[bytes]) -> Call[int]:
    return _changes(key, [name, key, *items], _int) if items else _nothing(0)


def _nothing(value: T) -> Call[T]:
    """Return a call without commands, whose value is known already."""
    return Call([], lambda replies: value)


# -- arguments -------------------------------------------------------------------------------------


def _field(given: object) -> bytes:
    return to_bytes(given, "field")


def _one(field: bytes) -> tuple[bytes, bytes, bytes]:
    """Return the arguments that name one field in HPEXPIRE and similar commands."""
    return b"FIELDS", b"1", _field(field)


def _member(given: object) -> bytes:
    return to_bytes(given, "member")


def members_of(given: Iterable[object]) -> set[bytes]:
    """Return the other operand of a set's operator. Raises InvalidType."""
    return {_member(member) for member in given}


def _pairs(items: Mapping[bytes, T] | Iterable[tuple[bytes, T]]) -> Iterable[tuple[bytes, T]]:
    return items.items() if isinstance(items, Mapping) else items


def _whole(number: object, what: str) -> bytes:
    if not isinstance(number, int):
        raise InvalidType(f"{what} must be a whole number, not {type(number).__name__}")
    if not -(2**63) <= number < 2**63:
        raise InvalidArgument(f"{what} must fit in 64 bits")
    return b"%d" % number


def _score(number: object) -> bytes:
    if not isinstance(number, int | float):
        raise InvalidType(f"a score must be a number, not {type(number).__name__}")
    try:
        score = float(number)
    except OverflowError:
        raise InvalidArgument("the score is too large") from None
    if isnan(score):
        raise InvalidArgument("a score must be a number, not nan")
    return repr(score).encode()


def _bounds(start: float | None, stop: float | None) -> tuple[bytes, bytes]:
    """Convert start <= score < stop to the commands' min and max."""
    return (
        b"-inf" if start is None else _score(start),
        b"+inf" if stop is None else b"(" + _score(stop),
    )


def _ends(start: int | None, stop: int | None) -> tuple[bytes, bytes] | None:
    """Convert [start, stop) to the commands' inclusive indexes; None if stop is 0."""
    if stop == 0:
        return None
    first = max(-_FAR, min(start or 0, _FAR))
    last = -1 if stop is None else max(-_FAR, min(stop, _FAR)) - 1
    return _whole(first, "start"), _whole(last, "stop")


# -- replies ---------------------------------------------------------------------------------------


def _value(reply: Reply) -> Reply:
    """Return a reply, unless it is an error. Raises InvalidArgument, ServerError."""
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
    """Read the reply for the one field that the command named."""
    return _int(next(iter(_list(reply)), None))


def _list(reply: Reply) -> list[Any]:
    return _of(list, reply)


def _strings(reply: Reply) -> list[bytes]:
    return [_of(bytes, value) for value in _list(reply)]


def _done(reply: Reply) -> None:
    """Ignore the reply: any reply but an error means success."""


def _yes(reply: Reply) -> bool:
    return _int(reply) != 0


def _or(default: Any, kind: type, reply: Reply) -> Any:
    return default if reply is None else _of(kind, reply)


def _members(reply: Reply) -> list[tuple[bytes, float]]:
    """Read a list of members with their scores."""
    return [_member_with_score(pair) for pair in _list(reply)]


def _member_with_score(pair: Any) -> tuple[bytes, float]:
    if not isinstance(pair, list | tuple) or len(pair) != 2:
        raise ProtocolError("the reply must pair each member with its score")
    return _of(bytes, pair[0]), _of(float, pair[1])


def _popped(reply: Any, name: bytes | None, default: Any) -> Any:
    """Return the reply; if it is None return `default`, or raise NotFound."""
    if reply is not None:
        return reply
    if default is MISSING:
        raise NotFound("there is no such element" if name is None else repr(name))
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
