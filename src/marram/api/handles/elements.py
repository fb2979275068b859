"""Hash, List, Set and SortedSet: Python's container protocols over the collections in a store.

db.hash(key) and the like return these objects. They keep no data: each method runs a call
(element_calls.py), either in this process (embedded/handlers.py) or on a server
(client/elements.py).

* The key is created with the first element and deleted with the last. A missing key looks like an
  empty collection.
* Each method makes one commit at most, and is atomic, except `^=` of a set. That first reads and
  then writes, and commits again for the members that another writer has changed in between.
* Iteration goes over a copy, so it shows one point in time, whatever is written meanwhile.
* Each method that these classes inherit is listed in tests/api/test_inherited.py.

Not here: the other methods (element_methods.py).
Threading: any thread, as the handle that they came from.
"""

from __future__ import annotations

import operator
from collections.abc import (
    Callable,
    ItemsView,
    Iterable,
    Iterator,
    MutableMapping,
    MutableSet,
    Sequence,
    ValuesView,
)
from collections.abc import Set as AbstractSet
from typing import Any, Final, Self, TypeVar, overload

from marram.api.handles import element_calls as calls
from marram.api.handles.element_methods import (
    HashMethods,
    ListMethods,
    SetMethods,
    SortedSetMethods,
)
from marram.errors import NotFound, ServerError

T = TypeVar("T")

# A set's operator looks up this many members instead of copying the set, whatever its size.
_FEW_MEMBERS: Final = 100
# It looks up at most this many, so that the request stays small.
_ASKED_MEMBERS_MAX: Final = 10_000


class Hash(HashMethods, MutableMapping[bytes, bytes]):  # type: ignore[misc]  # update() has no kwargs
    """A mapping of fields to values; in insertion order, unless it has had more than 512."""

    __slots__ = ()
    __copy__ = HashMethods.copy

    def __getitem__(self, field: bytes) -> bytes:
        return _there(self.get(field), field)

    def __setitem__(self, field: bytes, value: bytes) -> None:
        self.put(field, value)

    def __delitem__(self, field: bytes) -> None:
        _there(self.delete(field) or None, field)

    def __contains__(self, field: object) -> bool:
        return self._run(calls.hash_contains(self.key, field))

    def __len__(self) -> int:
        return self._run(calls.hash_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._run(calls.hash_fields(self.key)))

    def items(self) -> ItemsView[bytes, bytes]:
        """Return the fields with their values, read atomically."""
        return self.copy().items()

    def values(self) -> ValuesView[bytes]:
        """Return the values, read atomically."""
        return self.copy().values()

    def popitem(self) -> tuple[bytes, bytes]:
        """Delete a random field, and return it with its value.

        Raises NotFound if the hash is empty.
        """
        while (field := self._run(calls.before_write(calls.hash_any(self.key)))) is not None:
            value = self.pop(field, None)
            if value is not None:  # else another writer deleted it first
                return field, value
        raise NotFound("the hash is empty")


class List(ListMethods, Sequence[bytes]):  # type: ignore[misc]  # index() takes no range
    """A sequence that grows and shrinks at both ends. Elements in between can be replaced."""

    __slots__ = ()
    __copy__ = ListMethods.copy

    def count(self, value: bytes) -> int:
        """Return how many elements are equal to `value`."""
        return self._run(calls.list_occurrences(self.key, value))

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...
    def __getitem__(self, index: int | slice) -> bytes | list[bytes]:
        if not isinstance(index, slice):
            return self._run(calls.list_get(self.key, index))
        if index.step in (None, 1):
            return self._run(calls.list_range(self.key, index.start, index.stop))
        return self.copy()[index]

    def __setitem__(self, index: int, value: bytes) -> None:
        self._run(calls.list_put(self.key, index, value))

    def __contains__(self, value: object) -> bool:
        return self._run(calls.list_contains(self.key, value))

    def __len__(self) -> int:
        return self._run(calls.list_count(self.key))

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, list | List):
            return NotImplemented
        return self.copy() == other.copy()

    # Stay hashable by identity in spite of __eq__(), because programs use a List as a dict's key. A
    # dict compares hashes before it compares contents.
    __hash__ = object.__hash__

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def __reversed__(self) -> Iterator[bytes]:
        return reversed(self.copy())


class Set(SetMethods, MutableSet[bytes]):  # type: ignore[misc]  # add() returns a bool
    """An unordered set. Operators such as & and | read it atomically, and return a Python set."""

    __slots__ = ()
    __copy__ = SetMethods.copy

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        """Return whether no member is in `other`."""
        given = set(other)
        return self._part_for(given).isdisjoint(given)

    def __contains__(self, member: object) -> bool:
        return self._run(calls.set_contains(self.key, member))

    def __len__(self) -> int:
        return self._run(calls.set_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def __ior__(self, members: Iterable[bytes]) -> Self:  # type: ignore[override, misc]
        self.update(members)
        return self

    def __isub__(self, members: Iterable[bytes]) -> Self:  # type: ignore[misc]
        self.difference_update(members)
        return self

    def __iand__(self, members: Iterable[bytes]) -> Self:  # type: ignore[misc]
        kept = calls.members_of(members)
        try:
            self._run(calls.set_retain(self.key, kept))
        except ServerError as error:
            # Only a server of 0.10.0, which lacks SRETAIN, gets two calls that are not atomic.
            if not str(error).startswith("ERR unknown command"):
                raise
            self.difference_update(self._run(calls.before_write(calls.set_copy(self.key))) - kept)
        return self

    def __ixor__(self, members: Iterable[bytes]) -> Self:  # type: ignore[override, misc]
        left = calls.members_of(members)
        present = self._run(calls.before_write(calls.set_among(self.key, left)))
        while left:
            found = self._run(calls.set_exchange(self.key, left - present, present))
            # That call has not changed a member that another writer toggled meanwhile, so repeat it
            # for those members.
            left, present = found ^ present, found - present
        return self

    # Operators read the set at once, instead of making one call for each member.

    def __and__(self, other: Any) -> Any:
        return self._operated(operator.and_, other, needs_all=False)

    def __rand__(self, other: Any) -> Any:
        return self._operated(operator.and_, other, needs_all=False)

    def __or__(self, other: Any) -> Any:
        return self._operated(operator.or_, other)

    def __ror__(self, other: Any) -> Any:
        return self._operated(operator.or_, other)

    def __xor__(self, other: Any) -> Any:
        return self._operated(operator.xor, other)

    def __rxor__(self, other: Any) -> Any:
        return self._operated(operator.xor, other)

    def __sub__(self, other: Any) -> Any:
        return self._operated(operator.sub, other)

    def __rsub__(self, other: Any) -> Any:
        return self._operated(lambda own, given: given - own, other, needs_all=False)

    def __le__(self, other: Any) -> Any:
        return self._operated(operator.le, other)

    def __lt__(self, other: Any) -> Any:
        return self._operated(operator.lt, other)

    def __ge__(self, other: Any) -> Any:
        return self._operated(operator.ge, other, needs_all=False)

    def __gt__(self, other: Any) -> Any:
        return self._operated(operator.gt, other)

    def __eq__(self, other: object) -> Any:
        return self._operated(operator.eq, other)

    __hash__ = None  # type: ignore[assignment]

    def _operated(
        self, operate: Callable[[Any, Any], Any], other: object, *, needs_all: bool = True
    ) -> Any:
        """needs_all: whether the result depends on members that `other` lacks."""
        if not isinstance(other, AbstractSet):
            return NotImplemented
        given = other.copy() if isinstance(other, Set) else set(other)
        return operate(self.copy() if needs_all else self._part_for(given), given)

    def _part_for(self, given: set[Any]) -> set[bytes]:
        """Return the members that are in `given`; or all members, if copying them is cheaper."""
        is_small = len(given) <= _FEW_MEMBERS or len(given) <= min(len(self), _ASKED_MEMBERS_MAX)
        # Only Python can tell whether an object of another type equals a member.
        if is_small and set(map(type, given)) == {bytes}:
            return self._run(calls.set_among(self.key, given))
        return self.copy()


class SortedSet(SortedSetMethods, MutableMapping[bytes, float]):  # type: ignore[misc]  # as Hash
    """A mapping of members to scores, lowest score first. Equal scores are ordered by member."""

    __slots__ = ()
    __copy__ = SortedSetMethods.copy

    def __getitem__(self, member: bytes) -> float:
        return _there(self.get(member), member)

    def __setitem__(self, member: bytes, score: float) -> None:
        self.put(member, score)

    def __delitem__(self, member: bytes) -> None:
        _there(self.delete(member) or None, member)

    def __contains__(self, member: object) -> bool:
        return self._run(calls.sorted_contains(self.key, member))

    def __len__(self) -> int:
        return self._run(calls.sorted_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def items(self) -> ItemsView[bytes, float]:
        """Return the members with their scores, read atomically."""
        return self.copy().items()

    def values(self) -> ValuesView[float]:
        """Return the scores, read atomically."""
        return self.copy().values()

    def popitem(self) -> tuple[bytes, float]:
        """Same as popmin()."""
        return self.popmin()


def _there(found: T | None, name: bytes) -> T:
    if found is None:
        raise NotFound(repr(name))
    return found
