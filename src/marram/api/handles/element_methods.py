"""The methods of hashes, lists, sets and sorted sets, generated from element_calls.py.

Edit that file, then run `python tools/generate.py`. Only the part above the marked line is written
by hand.

Not here: Python's container protocols (elements.py), and iteration for asyncio (aio_elements.py).
Threading: as the handle that a collection came from.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, Generic, Protocol, TypeVar

from marram.api.handles import element_calls as calls
from marram.api.handles.element_calls import MISSING, Items, Scores
from marram.commands.call import Call

T = TypeVar("T")
R = TypeVar("R")


class Run(Protocol):
    """A function that runs a call."""

    def __call__(self, call: Call[T], /) -> T:
        """Return the call's value, or raise the error that its replies stand for."""
        ...


class AsyncRun(Protocol):
    """A coroutine function that runs a call."""

    async def __call__(self, call: Call[T], /) -> T:
        """Return the call's value, or raise the error that its replies stand for."""
        ...


class Keyed(Generic[R]):
    """A collection at a key, which need not exist. R: the type of what runs its calls."""

    __slots__ = ("_run", "key")

    def __init__(self, run: R, key: bytes) -> None:
        """Use db.hash(), db.list(), db.set() or db.sorted_set()."""
        self._run = run
        self.key: bytes = key

    def __repr__(self) -> str:
        return f"<marram {type(self).__name__} {self.key!r}>"


# -- generated from here on --


class HashMethods(Keyed[Run]):
    """The generated methods of Hash."""

    __slots__ = ()

    def get(self, field: bytes, default: Any = None) -> bytes | Any:
        """The value of `field`, or `default` where there is none."""
        return self._run(calls.hash_get(self.key, field, default))

    def get_many(self, fields: Iterable[bytes]) -> list[bytes | None]:
        """The values of `fields` at one moment, in their order, None for missing ones."""
        return self._run(calls.hash_get_many(self.key, fields))

    def put(self, field: bytes, value: bytes) -> None:
        """Set `field` to `value`."""
        self._run(calls.hash_put(self.key, field, value))

    def update(self, items: Items) -> None:
        """Set many fields in one step. items: a mapping, or pairs."""
        self._run(calls.hash_update(self.key, items))

    def delete(self, field: bytes) -> bool:
        """Remove `field`; returns whether it was there."""
        return self._run(calls.hash_delete(self.key, field))

    def delete_many(self, fields: Iterable[bytes]) -> int:
        """Remove fields in one step; returns how many there were."""
        return self._run(calls.hash_delete_many(self.key, fields))

    def pop(self, field: bytes, default: Any = MISSING) -> bytes | Any:
        """Remove `field` and return its value; `default`, or NotFound, where missing."""
        return self._run(calls.hash_pop(self.key, field, default))

    def setdefault(self, field: bytes, default: bytes = b"") -> bytes:
        """The value of `field`, which is set to `default` first if missing; in one step."""
        return self._run(calls.hash_setdefault(self.key, field, default))

    def increment(self, field: bytes, by: int = 1) -> int:
        """Add to the integer that `field` holds as digits, 0 where it is missing; returns the sum.

        Raises InvalidArgument: it holds something else, or the sum has more than 64 bits.
        """
        return self._run(calls.hash_increment(self.key, field, by))

    def expire(self, field: bytes, seconds: float) -> bool:
        """Let `field` stop existing in `seconds`; returns whether it was there.

        Setting it anew drops that. More than a thousand years count as so many.
        """
        return self._run(calls.hash_expire(self.key, field, seconds))

    def persist(self, field: bytes) -> bool:
        """Drop the deadline of `field`; returns whether it had one."""
        return self._run(calls.hash_persist(self.key, field))

    def ttl(self, field: bytes) -> float | None:
        """Seconds until `field` stops existing, None if it has no deadline. Raises NotFound."""
        return self._run(calls.hash_ttl(self.key, field))

    def copy(self) -> dict[bytes, bytes]:
        """All fields with their values, at one moment, as a dict."""
        return self._run(calls.hash_copy(self.key))


class AsyncHashMethods(Keyed[AsyncRun]):
    """The generated methods of AsyncHash."""

    __slots__ = ()

    async def get(self, field: bytes, default: Any = None) -> bytes | Any:
        """The value of `field`, or `default` where there is none."""
        return await self._run(calls.hash_get(self.key, field, default))

    async def get_many(self, fields: Iterable[bytes]) -> list[bytes | None]:
        """The values of `fields` at one moment, in their order, None for missing ones."""
        return await self._run(calls.hash_get_many(self.key, fields))

    async def put(self, field: bytes, value: bytes) -> None:
        """Set `field` to `value`."""
        await self._run(calls.hash_put(self.key, field, value))

    async def update(self, items: Items) -> None:
        """Set many fields in one step. items: a mapping, or pairs."""
        await self._run(calls.hash_update(self.key, items))

    async def delete(self, field: bytes) -> bool:
        """Remove `field`; returns whether it was there."""
        return await self._run(calls.hash_delete(self.key, field))

    async def delete_many(self, fields: Iterable[bytes]) -> int:
        """Remove fields in one step; returns how many there were."""
        return await self._run(calls.hash_delete_many(self.key, fields))

    async def pop(self, field: bytes, default: Any = MISSING) -> bytes | Any:
        """Remove `field` and return its value; `default`, or NotFound, where missing."""
        return await self._run(calls.hash_pop(self.key, field, default))

    async def setdefault(self, field: bytes, default: bytes = b"") -> bytes:
        """The value of `field`, which is set to `default` first if missing; in one step."""
        return await self._run(calls.hash_setdefault(self.key, field, default))

    async def increment(self, field: bytes, by: int = 1) -> int:
        """Add to the integer that `field` holds as digits, 0 where it is missing; returns the sum.

        Raises InvalidArgument: it holds something else, or the sum has more than 64 bits.
        """
        return await self._run(calls.hash_increment(self.key, field, by))

    async def expire(self, field: bytes, seconds: float) -> bool:
        """Let `field` stop existing in `seconds`; returns whether it was there.

        Setting it anew drops that. More than a thousand years count as so many.
        """
        return await self._run(calls.hash_expire(self.key, field, seconds))

    async def persist(self, field: bytes) -> bool:
        """Drop the deadline of `field`; returns whether it had one."""
        return await self._run(calls.hash_persist(self.key, field))

    async def ttl(self, field: bytes) -> float | None:
        """Seconds until `field` stops existing, None if it has no deadline. Raises NotFound."""
        return await self._run(calls.hash_ttl(self.key, field))

    async def contains(self, field: bytes) -> bool:
        """Whether `field` is there."""
        return await self._run(calls.hash_contains(self.key, field))

    async def count(self) -> int:
        """How many fields there are."""
        return await self._run(calls.hash_count(self.key))

    async def copy(self) -> dict[bytes, bytes]:
        """All fields with their values, at one moment, as a dict."""
        return await self._run(calls.hash_copy(self.key))


class ListMethods(Keyed[Run]):
    """The generated methods of List."""

    __slots__ = ()

    def append(self, value: bytes) -> None:
        """Add `value` behind the last element."""
        self._run(calls.list_append(self.key, value))

    def appendleft(self, value: bytes) -> None:
        """Add `value` before the first element."""
        self._run(calls.list_appendleft(self.key, value))

    def extend(self, values: Iterable[bytes]) -> None:
        """Add values behind the last element, in one step."""
        self._run(calls.list_extend(self.key, values))

    def extendleft(self, values: Iterable[bytes]) -> None:
        """Add values before the first element, one after the other: the last comes first.

        As collections.deque does.
        """
        self._run(calls.list_extendleft(self.key, values))

    def pop(self, index: int = -1, *, default: Any = MISSING) -> bytes | Any:
        """Take the last element, or with 0 the first; `default`, or NoElement, where there is none.

        Raises InvalidArgument: another index.
        """
        return self._run(calls.list_pop(self.key, index, default=default))

    def popleft(self, default: Any = MISSING) -> bytes | Any:
        """Take the first element; `default`, or NoElement, where there is none."""
        return self._run(calls.list_popleft(self.key, default))

    def trim(self, start: int | None = 0, stop: int | None = None) -> None:
        """Keep the elements [start, stop) and remove all others."""
        self._run(calls.list_trim(self.key, start, stop))

    def clear(self) -> None:
        """Remove all elements."""
        self._run(calls.list_clear(self.key))

    def remove(self, value: bytes) -> None:
        """Remove the first element that is equal. Raises InvalidArgument, a ValueError: none is."""
        self._run(calls.list_remove(self.key, value))

    def index(self, value: bytes) -> int:
        """Where the first equal element is. Raises InvalidArgument, a ValueError: nowhere."""
        return self._run(calls.list_index(self.key, value))

    def copy(self) -> list[bytes]:
        """All elements at one moment, as a list."""
        return self._run(calls.list_copy(self.key))


class AsyncListMethods(Keyed[AsyncRun]):
    """The generated methods of AsyncList."""

    __slots__ = ()

    async def append(self, value: bytes) -> None:
        """Add `value` behind the last element."""
        await self._run(calls.list_append(self.key, value))

    async def appendleft(self, value: bytes) -> None:
        """Add `value` before the first element."""
        await self._run(calls.list_appendleft(self.key, value))

    async def extend(self, values: Iterable[bytes]) -> None:
        """Add values behind the last element, in one step."""
        await self._run(calls.list_extend(self.key, values))

    async def extendleft(self, values: Iterable[bytes]) -> None:
        """Add values before the first element, one after the other: the last comes first.

        As collections.deque does.
        """
        await self._run(calls.list_extendleft(self.key, values))

    async def pop(self, index: int = -1, *, default: Any = MISSING) -> bytes | Any:
        """Take the last element, or with 0 the first; `default`, or NoElement, where there is none.

        Raises InvalidArgument: another index.
        """
        return await self._run(calls.list_pop(self.key, index, default=default))

    async def popleft(self, default: Any = MISSING) -> bytes | Any:
        """Take the first element; `default`, or NoElement, where there is none."""
        return await self._run(calls.list_popleft(self.key, default))

    async def get(self, index: int, default: Any = MISSING) -> bytes | Any:
        """The element at `index`, below 0 from the end; `default`, or NoElement, where none is."""
        return await self._run(calls.list_get(self.key, index, default))

    async def put(self, index: int, value: bytes) -> None:
        """Replace the element at `index`. Raises NoElement."""
        await self._run(calls.list_put(self.key, index, value))

    async def range(self, start: int | None = 0, stop: int | None = None) -> list[bytes]:
        """The elements [start, stop), as a slice of a Python list has them."""
        return await self._run(calls.list_range(self.key, start, stop))

    async def trim(self, start: int | None = 0, stop: int | None = None) -> None:
        """Keep the elements [start, stop) and remove all others."""
        await self._run(calls.list_trim(self.key, start, stop))

    async def clear(self) -> None:
        """Remove all elements."""
        await self._run(calls.list_clear(self.key))

    async def remove(self, value: bytes) -> None:
        """Remove the first element that is equal. Raises InvalidArgument, a ValueError: none is."""
        await self._run(calls.list_remove(self.key, value))

    async def index(self, value: bytes) -> int:
        """Where the first equal element is. Raises InvalidArgument, a ValueError: nowhere."""
        return await self._run(calls.list_index(self.key, value))

    async def contains(self, value: bytes) -> bool:
        """Whether an element is equal to `value`."""
        return await self._run(calls.list_contains(self.key, value))

    async def count(self) -> int:
        """How many elements there are."""
        return await self._run(calls.list_count(self.key))

    async def copy(self) -> list[bytes]:
        """All elements at one moment, as a list."""
        return await self._run(calls.list_copy(self.key))


class SetMethods(Keyed[Run]):
    """The generated methods of Set."""

    __slots__ = ()

    def add(self, member: bytes) -> bool:
        """Add a member; returns whether it is new."""
        return self._run(calls.set_add(self.key, member))

    def update(self, members: Iterable[bytes]) -> int:
        """Add members in one step; returns how many are new."""
        return self._run(calls.set_update(self.key, members))

    def discard(self, member: bytes) -> bool:
        """Remove a member; returns whether it was there."""
        return self._run(calls.set_discard(self.key, member))

    def remove(self, member: bytes) -> None:
        """Remove a member. Raises NotFound."""
        self._run(calls.set_remove(self.key, member))

    def difference_update(self, members: Iterable[bytes]) -> int:
        """Remove members in one step; returns how many there were."""
        return self._run(calls.set_difference_update(self.key, members))

    def pop(self, default: Any = MISSING) -> bytes | Any:
        """Take a member at random; `default`, or NotFound, where there is none."""
        return self._run(calls.set_pop(self.key, default))

    def clear(self) -> None:
        """Remove all members."""
        self._run(calls.set_clear(self.key))

    def copy(self) -> set[bytes]:
        """All members at one moment, as a set."""
        return self._run(calls.set_copy(self.key))


class AsyncSetMethods(Keyed[AsyncRun]):
    """The generated methods of AsyncSet."""

    __slots__ = ()

    async def add(self, member: bytes) -> bool:
        """Add a member; returns whether it is new."""
        return await self._run(calls.set_add(self.key, member))

    async def update(self, members: Iterable[bytes]) -> int:
        """Add members in one step; returns how many are new."""
        return await self._run(calls.set_update(self.key, members))

    async def discard(self, member: bytes) -> bool:
        """Remove a member; returns whether it was there."""
        return await self._run(calls.set_discard(self.key, member))

    async def remove(self, member: bytes) -> None:
        """Remove a member. Raises NotFound."""
        await self._run(calls.set_remove(self.key, member))

    async def difference_update(self, members: Iterable[bytes]) -> int:
        """Remove members in one step; returns how many there were."""
        return await self._run(calls.set_difference_update(self.key, members))

    async def pop(self, default: Any = MISSING) -> bytes | Any:
        """Take a member at random; `default`, or NotFound, where there is none."""
        return await self._run(calls.set_pop(self.key, default))

    async def clear(self) -> None:
        """Remove all members."""
        await self._run(calls.set_clear(self.key))

    async def contains(self, member: bytes) -> bool:
        """Whether it is a member."""
        return await self._run(calls.set_contains(self.key, member))

    async def count(self) -> int:
        """How many members there are."""
        return await self._run(calls.set_count(self.key))

    async def copy(self) -> set[bytes]:
        """All members at one moment, as a set."""
        return await self._run(calls.set_copy(self.key))


class SortedSetMethods(Keyed[Run]):
    """The generated methods of SortedSet."""

    __slots__ = ()

    def get(self, member: bytes, default: Any = None) -> float | Any:
        """The score of `member`, or `default` where it is none."""
        return self._run(calls.sorted_get(self.key, member, default))

    def get_many(self, members: Iterable[bytes]) -> list[float | None]:
        """The scores of `members` at one moment, in their order, None for missing ones."""
        return self._run(calls.sorted_get_many(self.key, members))

    def put(self, member: bytes, score: float) -> None:
        """Give `member` a score, whether it is there or not."""
        self._run(calls.sorted_put(self.key, member, score))

    def update(self, items: Scores) -> None:
        """Give many members their scores, in one step. items: a mapping, or pairs."""
        self._run(calls.sorted_update(self.key, items))

    def delete(self, member: bytes) -> bool:
        """Remove `member`; returns whether it was there."""
        return self._run(calls.sorted_delete(self.key, member))

    def pop(self, member: bytes, default: Any = MISSING) -> float | Any:
        """Remove `member` and return its score; `default`, or NotFound, where missing."""
        return self._run(calls.sorted_pop(self.key, member, default))

    def setdefault(self, member: bytes, default: float = 0.0) -> float:
        """The score of `member`, which gets `default` first where it is missing; in one step."""
        return self._run(calls.sorted_setdefault(self.key, member, default))

    def increment(self, member: bytes, by: float = 1.0) -> float:
        """Add to the score of `member`, 0 where it is missing; returns the sum.

        Raises InvalidArgument: the sum of two infinities is no number.
        """
        return self._run(calls.sorted_increment(self.key, member, by))

    def popmin(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Take the member with the least score, as (member, score); `default`, or NotFound."""
        return self._run(calls.sorted_popmin(self.key, default))

    def popmax(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Take the member with the greatest score, as (member, score); `default`, or NotFound."""
        return self._run(calls.sorted_popmax(self.key, default))

    def rank(self, member: bytes, reverse: bool = False) -> int | None:
        """How many members are before `member`, None if it is none. reverse: how many behind."""
        return self._run(calls.sorted_rank(self.key, member, reverse))

    def by_rank(
        self, start: int | None = 0, stop: int | None = None, reverse: bool = False
    ) -> list[tuple[bytes, float]]:
        """(member, score) of the ranks [start, stop), as a slice has them; the least score first.

        reverse: the greatest score first, and ranks count from there.
        """
        return self._run(calls.sorted_by_rank(self.key, start, stop, reverse))

    def by_score(
        self,
        start: float | None = None,
        stop: float | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, float]]:
        """(member, score) with start <= score < stop, None for no bound, the least score first."""
        return self._run(calls.sorted_by_score(self.key, start, stop, reverse, limit))

    def remove_by_rank(self, start: int | None = 0, stop: int | None = None) -> int:
        """Remove the members of the ranks [start, stop); returns how many there were."""
        return self._run(calls.sorted_remove_by_rank(self.key, start, stop))

    def remove_by_score(self, start: float | None = None, stop: float | None = None) -> int:
        """Remove the members with start <= score < stop; returns how many there were."""
        return self._run(calls.sorted_remove_by_score(self.key, start, stop))

    def clear(self) -> None:
        """Remove all members."""
        self._run(calls.sorted_clear(self.key))

    def copy(self) -> dict[bytes, float]:
        """All members with their scores, at one moment, as a dict; the least score first."""
        return self._run(calls.sorted_copy(self.key))


class AsyncSortedSetMethods(Keyed[AsyncRun]):
    """The generated methods of AsyncSortedSet."""

    __slots__ = ()

    async def get(self, member: bytes, default: Any = None) -> float | Any:
        """The score of `member`, or `default` where it is none."""
        return await self._run(calls.sorted_get(self.key, member, default))

    async def get_many(self, members: Iterable[bytes]) -> list[float | None]:
        """The scores of `members` at one moment, in their order, None for missing ones."""
        return await self._run(calls.sorted_get_many(self.key, members))

    async def put(self, member: bytes, score: float) -> None:
        """Give `member` a score, whether it is there or not."""
        await self._run(calls.sorted_put(self.key, member, score))

    async def update(self, items: Scores) -> None:
        """Give many members their scores, in one step. items: a mapping, or pairs."""
        await self._run(calls.sorted_update(self.key, items))

    async def delete(self, member: bytes) -> bool:
        """Remove `member`; returns whether it was there."""
        return await self._run(calls.sorted_delete(self.key, member))

    async def pop(self, member: bytes, default: Any = MISSING) -> float | Any:
        """Remove `member` and return its score; `default`, or NotFound, where missing."""
        return await self._run(calls.sorted_pop(self.key, member, default))

    async def setdefault(self, member: bytes, default: float = 0.0) -> float:
        """The score of `member`, which gets `default` first where it is missing; in one step."""
        return await self._run(calls.sorted_setdefault(self.key, member, default))

    async def increment(self, member: bytes, by: float = 1.0) -> float:
        """Add to the score of `member`, 0 where it is missing; returns the sum.

        Raises InvalidArgument: the sum of two infinities is no number.
        """
        return await self._run(calls.sorted_increment(self.key, member, by))

    async def popmin(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Take the member with the least score, as (member, score); `default`, or NotFound."""
        return await self._run(calls.sorted_popmin(self.key, default))

    async def popmax(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Take the member with the greatest score, as (member, score); `default`, or NotFound."""
        return await self._run(calls.sorted_popmax(self.key, default))

    async def rank(self, member: bytes, reverse: bool = False) -> int | None:
        """How many members are before `member`, None if it is none. reverse: how many behind."""
        return await self._run(calls.sorted_rank(self.key, member, reverse))

    async def by_rank(
        self, start: int | None = 0, stop: int | None = None, reverse: bool = False
    ) -> list[tuple[bytes, float]]:
        """(member, score) of the ranks [start, stop), as a slice has them; the least score first.

        reverse: the greatest score first, and ranks count from there.
        """
        return await self._run(calls.sorted_by_rank(self.key, start, stop, reverse))

    async def by_score(
        self,
        start: float | None = None,
        stop: float | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, float]]:
        """(member, score) with start <= score < stop, None for no bound, the least score first."""
        return await self._run(calls.sorted_by_score(self.key, start, stop, reverse, limit))

    async def remove_by_rank(self, start: int | None = 0, stop: int | None = None) -> int:
        """Remove the members of the ranks [start, stop); returns how many there were."""
        return await self._run(calls.sorted_remove_by_rank(self.key, start, stop))

    async def remove_by_score(self, start: float | None = None, stop: float | None = None) -> int:
        """Remove the members with start <= score < stop; returns how many there were."""
        return await self._run(calls.sorted_remove_by_score(self.key, start, stop))

    async def clear(self) -> None:
        """Remove all members."""
        await self._run(calls.sorted_clear(self.key))

    async def contains(self, member: bytes) -> bool:
        """Whether it is a member."""
        return await self._run(calls.sorted_contains(self.key, member))

    async def count(self) -> int:
        """How many members there are."""
        return await self._run(calls.sorted_count(self.key))

    async def copy(self) -> dict[bytes, float]:
        """All members with their scores, at one moment, as a dict; the least score first."""
        return await self._run(calls.sorted_copy(self.key))
