# Generated from aio_element_methods.py by tools/generate.py. Don't edit.
"""The methods of hashes, lists, sets and sorted sets, for threads. Each one runs a single call.

Not here: their commands (element_calls.py), and the container protocols (elements.py).
Threading: as the handle that a collection came from.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from marram.api.handles import element_calls as calls
from marram.api.handles.element_calls import MISSING, Items, Scores
from marram.api.handles.keyed import Keyed, Run
from marram.errors import ServerError, StoreFull
from marram.foundation.arguments import Duration


class HashMethods(Keyed[Run]):
    """The methods of Hash that are no operators."""

    __slots__ = ()

    def get(self, field: bytes, default: Any = None) -> bytes | Any:
        """Return the value of `field`, or `default` if it is missing."""
        return self._run(calls.hash_get(self.key, field, default))

    def get_many(self, fields: Iterable[bytes]) -> list[bytes | None]:
        """Return the values of `fields` in order, read atomically; None for missing ones."""
        return self._run(calls.hash_get_many(self.key, fields))

    def put(self, field: bytes, value: bytes) -> None:
        """Set `field` to `value`."""
        self._run(calls.hash_put(self.key, field, value))

    def update(self, items: Items = ()) -> None:
        """Set many fields atomically. items: a mapping, or pairs."""
        self._run(calls.hash_update(self.key, items))

    def delete(self, field: bytes) -> bool:
        """Delete `field`; return whether it existed."""
        return self._run(calls.hash_delete(self.key, field))

    def delete_many(self, fields: Iterable[bytes]) -> int:
        """Delete fields atomically; return how many of them existed."""
        return self._run(calls.hash_delete_many(self.key, fields))

    def pop(self, field: bytes, default: Any = MISSING) -> bytes | Any:
        """Delete `field` and return its value.

        If it is missing, return `default`, or raise NotFound if no default is given.
        """
        return self._run(calls.hash_pop(self.key, field, default))

    def setdefault(self, field: bytes, default: bytes = b"") -> bytes:
        """Set `field` to `default` if it is missing, atomically; return its value."""
        return self._run(calls.hash_setdefault(self.key, field, default))

    def increment(self, field: bytes, by: int = 1) -> int:
        """Add `by` to the integer that `field` stores as text; return the sum.

        A missing field counts as 0.
        Raises InvalidArgument if the value is no integer, or the sum does not fit in 64 bits.
        """
        return self._run(calls.hash_increment(self.key, field, by))

    def expire(self, field: bytes, ttl: Duration) -> bool:
        """Make `field` expire in `ttl` seconds, or now for 0; return whether it exists.

        Setting the field again removes its time to live. The time is capped at a thousand years.
        """
        return self._run(calls.hash_expire(self.key, field, ttl))

    def persist(self, field: bytes) -> bool:
        """Remove the time to live of `field`; return whether it had one."""
        return self._run(calls.hash_persist(self.key, field))

    def ttl(self, field: bytes) -> float | None:
        """Return the seconds until `field` expires; None if it never does. Raises NotFound."""
        return self._run(calls.hash_ttl(self.key, field))

    def clear(self) -> None:
        """Delete all fields atomically."""
        try:
            if self._run(calls.before_write(calls.hash_count(self.key))):
                self._run(calls.hash_clear(self.key))
        except ServerError:  # an ACL refuses HLEN or DEL
            fields = self._run(calls.before_write(calls.hash_fields(self.key)))
            self.delete_many(fields)

    def copy(self) -> dict[bytes, bytes]:
        """Return all fields and their values as a dict, read atomically."""
        return self._run(calls.hash_copy(self.key))


class ListMethods(Keyed[Run]):
    """The methods of List that are no operators."""

    __slots__ = ()

    def append(self, value: bytes) -> None:
        """Add `value` after the last element."""
        self._run(calls.list_append(self.key, value))

    def appendleft(self, value: bytes) -> None:
        """Add `value` before the first element."""
        self._run(calls.list_appendleft(self.key, value))

    def extend(self, values: Iterable[bytes]) -> None:
        """Add values after the last element, atomically."""
        self._run(calls.list_extend(self.key, values))

    def extendleft(self, values: Iterable[bytes]) -> None:
        """Add values before the first element, one by one, so the last value ends up first.

        This is what collections.deque does.
        """
        self._run(calls.list_extendleft(self.key, values))

    def pop(self, index: int = -1, *, default: Any = MISSING) -> bytes | Any:
        """Remove and return the last element; with index 0, the first.

        If the list is empty, return `default`, or raise NoElement if no default is given. Raises
        InvalidArgument for any other index.
        """
        return self._run(calls.list_pop(self.key, index, default=default))

    def popleft(self, default: Any = MISSING) -> bytes | Any:
        """Remove and return the first element.

        If the list is empty, return `default`, or raise NoElement if no default is given.
        """
        return self._run(calls.list_popleft(self.key, default))

    def trim(self, start: int | None = 0, stop: int | None = None) -> None:
        """Keep the elements [start, stop) and remove all others."""
        self._run(calls.list_trim(self.key, start, stop))

    def clear(self) -> None:
        """Remove all elements."""
        self._run(calls.list_clear(self.key))

    def remove(self, value: bytes) -> None:
        """Remove the first element equal to `value`.

        Raises InvalidArgument (a ValueError) if there is none.
        """
        self._run(calls.list_remove(self.key, value))

    def index(self, value: bytes) -> int:
        """Return the index of the first element equal to `value`.

        Raises InvalidArgument (a ValueError) if there is none.
        """
        return self._run(calls.list_index(self.key, value))

    def copy(self) -> list[bytes]:
        """Return all elements as a list, read atomically."""
        return self._run(calls.list_copy(self.key))


class SetMethods(Keyed[Run]):
    """The methods of Set that are no operators."""

    __slots__ = ()

    def add(self, member: bytes) -> bool:
        """Add a member; return whether it is new."""
        return self._run(calls.set_add(self.key, member))

    def update(self, members: Iterable[bytes]) -> int:
        """Add members atomically; return how many of them are new."""
        return self._run(calls.set_update(self.key, members))

    def discard(self, member: bytes) -> bool:
        """Remove a member; return whether it was in the set."""
        return self._run(calls.set_discard(self.key, member))

    def remove(self, member: bytes) -> None:
        """Remove a member. Raises NotFound."""
        self._run(calls.set_remove(self.key, member))

    def difference_update(self, members: Iterable[bytes]) -> int:
        """Remove members atomically; return how many of them were in the set."""
        return self._run(calls.set_difference_update(self.key, members))

    def pop(self, default: Any = MISSING) -> bytes | Any:
        """Remove and return a random member.

        If the set is empty, return `default`, or raise NotFound if no default is given.
        """
        return self._run(calls.set_pop(self.key, default))

    def clear(self) -> None:
        """Remove all members."""
        try:
            self._run(calls.set_clear(self.key))
        except (StoreFull, ServerError):
            # A full store or an ACL may refuse SDIFFSTORE, which set_clear() uses.
            self._run(calls.set_pop_all(self.key))

    def copy(self) -> set[bytes]:
        """Return all members as a set, read atomically."""
        return self._run(calls.set_copy(self.key))


class SortedSetMethods(Keyed[Run]):
    """The methods of SortedSet that are no operators."""

    __slots__ = ()

    def get(self, member: bytes, default: Any = None) -> float | Any:
        """Return the score of `member`, or `default` if it is missing."""
        return self._run(calls.sorted_get(self.key, member, default))

    def get_many(self, members: Iterable[bytes]) -> list[float | None]:
        """Return the scores of `members` in order, read atomically; None for missing ones."""
        return self._run(calls.sorted_get_many(self.key, members))

    def put(self, member: bytes, score: float) -> None:
        """Set the score of `member`, adding the member if it is missing."""
        self._run(calls.sorted_put(self.key, member, score))

    def update(self, items: Scores = ()) -> None:
        """Set the scores of many members atomically. items: a mapping, or pairs."""
        self._run(calls.sorted_update(self.key, items))

    def delete(self, member: bytes) -> bool:
        """Remove `member`; return whether it was in the set."""
        return self._run(calls.sorted_delete(self.key, member))

    def pop(self, member: bytes, default: Any = MISSING) -> float | Any:
        """Remove `member` and return its score.

        If it is missing, return `default`, or raise NotFound if no default is given.
        """
        return self._run(calls.sorted_pop(self.key, member, default))

    def setdefault(self, member: bytes, default: float = 0.0) -> float:
        """Add `member` with the score `default` if it is missing, atomically; return its score."""
        return self._run(calls.sorted_setdefault(self.key, member, default))

    def increment(self, member: bytes, by: float = 1.0) -> float:
        """Add `by` to the score of `member`; return the sum. A missing member counts as 0.

        Raises InvalidArgument if the sum is not a number, as with opposite infinities.
        """
        return self._run(calls.sorted_increment(self.key, member, by))

    def popmin(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Remove the member with the lowest score, and return (member, score).

        If the set is empty, return `default`, or raise NotFound if no default is given.
        """
        return self._run(calls.sorted_popmin(self.key, default))

    def popmax(self, default: Any = MISSING) -> tuple[bytes, float] | Any:
        """Remove the member with the highest score, and return (member, score).

        If the set is empty, return `default`, or raise NotFound if no default is given.
        """
        return self._run(calls.sorted_popmax(self.key, default))

    def rank(self, member: bytes, reverse: bool = False) -> int | None:
        """Return how many members come before `member`; None if it is missing.

        reverse: count those that come after it.
        """
        return self._run(calls.sorted_rank(self.key, member, reverse))

    def by_rank(
        self, start: int | None = 0, stop: int | None = None, reverse: bool = False
    ) -> list[tuple[bytes, float]]:
        """Return (member, score) for the ranks [start, stop), as in a slice; lowest score first.

        reverse: highest score first, with ranks counted from there.
        """
        return self._run(calls.sorted_by_rank(self.key, start, stop, reverse))

    def by_score(
        self,
        start: float | None = None,
        stop: float | None = None,
        reverse: bool = False,
        limit: int | None = None,
    ) -> list[tuple[bytes, float]]:
        """Return (member, score) for start <= score < stop, lowest score first. None: no bound."""
        return self._run(calls.sorted_by_score(self.key, start, stop, reverse, limit))

    def remove_by_rank(self, start: int | None = 0, stop: int | None = None) -> int:
        """Remove the members with the ranks [start, stop); return how many were removed."""
        return self._run(calls.sorted_remove_by_rank(self.key, start, stop))

    def remove_by_score(self, start: float | None = None, stop: float | None = None) -> int:
        """Remove the members with start <= score < stop; return how many were removed."""
        return self._run(calls.sorted_remove_by_score(self.key, start, stop))

    def clear(self) -> None:
        """Remove all members."""
        self._run(calls.sorted_clear(self.key))

    def copy(self) -> dict[bytes, float]:
        """Return all members and their scores as a dict, read atomically; lowest score first."""
        return self._run(calls.sorted_copy(self.key))
