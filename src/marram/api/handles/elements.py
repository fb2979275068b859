"""db.hash(key), db.list(key), db.set(key), db.sorted_set(key): Python's protocols over them.

Owns what Python's protocols ask of them. All other methods are in element_methods.py, which is made
from what they ask (element_calls.py). Who answers that is the face's: the store in this process
(handlers.py), or a server (client/elements.py).

N1  a collection is not made and not removed: the first element makes it, the last one takes it
    along. Looking at a key that is not there shows an empty one.
N2  each method is one step, and shows one moment. But a list is iterated in pieces, and what is
    written meanwhile may be seen; and clear() of a hash looks first, then removes.

Threading: by any thread, as the handle that they came from.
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
from typing import Any, Final, Self, cast, overload

from marram.api.handles import element_calls as calls
from marram.api.handles.element_calls import MISSING
from marram.api.handles.element_methods import (
    HashMethods,
    ListMethods,
    Run,
    SetMethods,
    SortedSetMethods,
)
from marram.errors import NotFound

PIECE: Final = 1000
"""Elements of a list that iterating it fetches at once."""


class Hash(HashMethods, MutableMapping[bytes, bytes]):  # type: ignore[misc]  # update() has no names
    """Fields with their values, in the order in which they came."""

    __slots__ = ()

    def __getitem__(self, field: bytes) -> bytes:
        return cast(bytes, _there(self.get(field, MISSING), field))

    def __setitem__(self, field: bytes, value: bytes) -> None:
        self.put(field, value)

    def __delitem__(self, field: bytes) -> None:
        _there(self.delete(field) or MISSING, field)

    def __contains__(self, field: object) -> bool:
        return self._run(calls.hash_contains(self.key, cast(bytes, field)))

    def __len__(self) -> int:
        return self._run(calls.hash_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._run(calls.hash_fields(self.key)))

    def items(self) -> ItemsView[bytes, bytes]:
        """The fields with their values, of one moment."""
        return self.copy().items()

    def values(self) -> ValuesView[bytes]:
        """The values, of one moment."""
        return self.copy().values()

    def popitem(self) -> tuple[bytes, bytes]:
        """Take a field at random, with its value. Raises NotFound where there is none."""
        while (field := self._run(calls.hash_any(self.key))) is not None:
            value = self.pop(field, None)
            if value is not None:  # else somebody was faster
                return field, value
        raise NotFound("there is nothing")

    def clear(self) -> None:
        """Remove the fields that are there; one that is set meanwhile may stay."""
        self.delete_many(self)


class List(ListMethods, Sequence[bytes]):  # type: ignore[misc]  # index() is of the whole
    """Elements in order. It grows and shrinks at both ends; those between can be replaced."""

    __slots__ = ()

    def count(self, value: bytes) -> int:
        """How many elements are equal to `value`."""
        return self._run(calls.list_occurrences(self.key, value))

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> list[bytes]: ...
    def __getitem__(self, index: int | slice) -> Any:
        if not isinstance(index, slice):
            return self._run(calls.list_get(self.key, index))
        if index.step in (None, 1):
            return self._run(calls.list_range(self.key, index.start, index.stop))
        return self.copy()[index]

    def __setitem__(self, index: int, value: bytes) -> None:
        self._run(calls.list_put(self.key, index, value))

    def __contains__(self, value: object) -> bool:
        return self._run(calls.list_contains(self.key, cast(bytes, value)))

    def __len__(self) -> int:
        return self._run(calls.list_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        """From the first element on, fetched in pieces (N2)."""
        start = 0
        while found := self[start : start + PIECE]:
            yield from found
            start += len(found)

    def __reversed__(self) -> Iterator[bytes]:
        """From the last element on, fetched in pieces (N2)."""
        stop = len(self)
        while stop > 0:
            yield from reversed(self[max(0, stop - PIECE) : stop])
            stop -= PIECE


class Set(SetMethods, MutableSet[bytes]):  # type: ignore[misc]  # add() tells what it did
    """Members without an order. Operators give a Python set of one moment."""

    __slots__ = ()

    def isdisjoint(self, other: Iterable[Any]) -> bool:
        """Whether no member is in `other`."""
        return self.copy().isdisjoint(other)

    def __contains__(self, member: object) -> bool:
        return self._run(calls.set_contains(self.key, cast(bytes, member)))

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

    # Operators work on a copy of each: not by a question for each member.

    def __and__(self, other: Any) -> Any:
        return self._operated(operator.and_, other)

    def __rand__(self, other: Any) -> Any:
        return self._operated(operator.and_, other)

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
        return self._operated(lambda own, given: given - own, other)

    def __le__(self, other: Any) -> Any:
        return self._operated(operator.le, other)

    def __lt__(self, other: Any) -> Any:
        return self._operated(operator.lt, other)

    def __ge__(self, other: Any) -> Any:
        return self._operated(operator.ge, other)

    def __gt__(self, other: Any) -> Any:
        return self._operated(operator.gt, other)

    def __eq__(self, other: object) -> Any:
        return self._operated(operator.eq, other)

    __hash__ = None  # type: ignore[assignment]

    def _operated(self, operate: Callable[[Any, Any], Any], other: object) -> Any:
        if not isinstance(other, AbstractSet):
            return NotImplemented
        return operate(self.copy(), other.copy() if isinstance(other, Set) else set(other))


class SortedSet(SortedSetMethods, MutableMapping[bytes, float]):  # type: ignore[misc]  # likewise
    """Members with their scores, the least score first; those with equal scores by their bytes."""

    __slots__ = ()

    def __getitem__(self, member: bytes) -> float:
        return cast(float, _there(self.get(member, MISSING), member))

    def __setitem__(self, member: bytes, score: float) -> None:
        self.put(member, score)

    def __delitem__(self, member: bytes) -> None:
        _there(self.delete(member) or MISSING, member)

    def __contains__(self, member: object) -> bool:
        return self._run(calls.sorted_contains(self.key, cast(bytes, member)))

    def __len__(self) -> int:
        return self._run(calls.sorted_count(self.key))

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.copy())

    def items(self) -> ItemsView[bytes, float]:
        """The members with their scores, of one moment."""
        return self.copy().items()

    def values(self) -> ValuesView[float]:
        """The scores, of one moment."""
        return self.copy().values()

    def popitem(self) -> tuple[bytes, float]:
        """popmin()."""
        return cast("tuple[bytes, float]", self.popmin())


def _there(found: Any, name: bytes) -> Any:
    if found is MISSING:
        raise NotFound(repr(name))
    return found


class Elements:
    """The methods of a handle that give its collections."""

    __slots__ = ()

    def _runs(self, key: bytes) -> tuple[Run, bytes]:
        """What runs calls, and the key if it is one. Raises InvalidType, InvalidArgument."""
        raise AssertionError("every face has its own")

    def hash(self, key: bytes) -> Hash:
        """The hash at `key`, a MutableMapping of fields to values; empty where there is none."""
        return Hash(*self._runs(key))

    def list(self, key: bytes) -> List:
        """The list at `key`, a Sequence that grows at both ends; empty where there is none."""
        return List(*self._runs(key))

    def set(self, key: bytes) -> Set:
        """The set at `key`, a MutableSet; empty where there is none."""
        return Set(*self._runs(key))

    def sorted_set(self, key: bytes) -> SortedSet:
        """The sorted set at `key`, a MutableMapping of members to scores, in their order."""
        return SortedSet(*self._runs(key))
