"""Deque and Index: a double-ended queue and an ordered mapping, on a Cache that never evicts.

Unlike a cache's items, theirs cannot be computed again. So each change is on disk when it returns,
unless the program has given `durability`. And an item that cannot be loaded raises, and is no miss.

Not here: the queue's keys (Cache.push()).
Threading: any thread, and any process.
"""

from __future__ import annotations

import math
import operator
import os
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, MutableMapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Self

from marram.diskcache.cache import Cache
from marram.diskcache.memo import Decorator
from marram.diskcache.names import ENOVAL, NO_EVICTION
from marram.diskcache.rows import Transaction
from marram.diskcache.settings import Directory

_EMPTY = (None, ENOVAL)


def _comparison(holds: Callable[[Any, Any], Any]) -> Callable[[Deque, Any], Any]:
    """Return a method that compares a Deque with any sequence, as lists are compared."""

    def compare(self: Deque, other: Any) -> Any:
        if not isinstance(other, Sequence):
            return NotImplemented
        lengths = len(self), len(other)
        if lengths[0] == lengths[1] or holds not in (operator.eq, operator.ne):
            for ours, theirs in zip(self, other, strict=False):
                if ours != theirs:
                    return holds(ours, theirs)
        return holds(*lengths)

    return compare


class Deque(Sequence[Any]):
    """Like collections.deque, in a directory that processes share.

    >>> jobs = Deque("abc", maxlen=3)
    >>> jobs.append("d")
    >>> jobs.popleft(), list(jobs)
    ('b', ['c', 'd'])
    """

    def __init__(
        self,
        iterable: Iterable[Any] = (),
        directory: Directory = None,
        maxlen: int | None = None,
        **options: Any,
    ) -> None:
        """directory: None for a temporary one. options: for Cache, such as types=[...]."""
        self._begin(Cache(directory, eviction_policy=NO_EVICTION, **options), iterable, maxlen)

    @classmethod
    def fromcache(
        cls, cache: Cache, iterable: Iterable[Any] = (), maxlen: int | None = None
    ) -> Self:
        """Return a deque of the items that were pushed to `cache`."""
        self = cls.__new__(cls)
        self._begin(_kept(cache), iterable, maxlen)
        return self

    def _begin(self, cache: Cache, iterable: Iterable[Any], maxlen: int | None) -> None:
        self._cache = _for_data(cache)
        self._maxlen: float = math.inf if maxlen is None else maxlen
        for value in iterable:
            self._push(value, "back")

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _cache=_for_data(state["_cache"]))

    @property
    def cache(self) -> Cache:
        """The cache that has the items."""
        return self._cache

    @property
    def directory(self) -> str:
        """The cache's directory."""
        return self._cache.directory

    @property
    def maxlen(self) -> float:
        """The maximum length; infinity for no limit. Lowering it drops values from the front."""
        return self._maxlen

    @maxlen.setter
    def maxlen(self, value: float | None) -> None:
        self._maxlen = math.inf if value is None else value
        with self.transact():
            while len(self._cache) > self._maxlen:
                self._pull("front")

    def transact(self) -> Transaction:
        """`with deque.transact():` keeps other writers out, and commits all changes at once."""
        return self._cache.transact(retry=True)

    def append(self, value: Any) -> None:
        """Add a value at the back. Beyond maxlen, the first one is dropped."""
        self._push(value, "back")

    def appendleft(self, value: Any) -> None:
        """Add a value at the front. Beyond maxlen, the last one is dropped."""
        self._push(value, "front")

    def extend(self, iterable: Iterable[Any]) -> None:
        """append() each value."""
        for value in list(self) if iterable is self else iterable:
            self._push(value, "back")

    def extendleft(self, iterable: Iterable[Any]) -> None:
        """appendleft() each value."""
        for value in iterable:
            self._push(value, "front")

    def pop(self) -> Any:
        """Remove and return the last value. Raises IndexError."""
        return self._pull("back")

    def popleft(self) -> Any:
        """Remove and return the first value. Raises IndexError."""
        return self._pull("front")

    def peek(self) -> Any:
        """Return the last value. Raises IndexError."""
        return _value(self._cache.peek(default=_EMPTY, side="back", retry=True), "peek")

    def peekleft(self) -> Any:
        """Return the first value. Raises IndexError."""
        return _value(self._cache.peek(default=_EMPTY, side="front", retry=True), "peek")

    def remove(self, value: Any) -> None:
        """Remove the first value that equals `value`. Raises ValueError."""
        for key in self._cache.iterkeys():
            with suppress(KeyError):  # another process has removed it
                if self._cache[key] == value:
                    del self._cache[key]
                    return
        raise ValueError("deque.remove(value): value not in deque")

    def clear(self) -> None:
        """Remove all values."""
        self._cache.clear(retry=True)

    def reverse(self) -> None:
        """Reverse the order, atomically."""
        cache = self._cache
        with self.transact():
            keys = list(cache.iterkeys())
            for left, right in islice(zip(keys, reversed(keys), strict=True), len(keys) // 2):
                cache[left], cache[right] = cache[right], cache[left]

    def rotate(self, steps: int = 1) -> None:
        """Atomically move `steps` values from the back to the front; if negative, the reverse."""
        if not isinstance(steps, int):
            raise TypeError(f"integer argument expected, got {type(steps).__name__}")
        source, target = ("back", "front") if steps > 0 else ("front", "back")
        with self.transact(), suppress(IndexError):
            for _ in range(abs(steps) % (len(self) or 1)):
                self._push(self._pull(source), target)

    def copy(self) -> Self:
        """Return another deque on the same directory."""
        return self.fromcache(self._cache, maxlen=self._maxlen)  # type: ignore[arg-type]

    def __len__(self) -> int:
        return len(self._cache)

    def __iter__(self) -> Iterator[Any]:
        return self._values(reverse=False)

    def __reversed__(self) -> Iterator[Any]:
        return self._values(reverse=True)

    def __getitem__(self, index: Any) -> Any:
        return self._at(index, self._cache.__getitem__)

    def __setitem__(self, index: int, value: Any) -> None:
        self._at(index, lambda key: self._cache.__setitem__(key, value))

    def __delitem__(self, index: int) -> None:
        self._at(index, self._cache.__delitem__)

    def __iadd__(self, iterable: Iterable[Any]) -> Self:
        self.extend(iterable)
        return self

    __eq__ = _comparison(operator.eq)
    __ne__ = _comparison(operator.ne)
    __lt__ = _comparison(operator.lt)
    __le__ = _comparison(operator.le)
    __gt__ = _comparison(operator.gt)
    __ge__ = _comparison(operator.ge)
    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"{type(self).__name__}(directory={self.directory!r})"

    def _push(self, value: Any, side: str) -> None:
        if self._maxlen == math.inf:
            self._cache.push(value, side=side, retry=True)
            return
        with self.transact():
            self._cache.push(value, side=side, retry=True)
            if len(self._cache) > self._maxlen:
                self._pull("front" if side == "back" else "back")

    def _pull(self, side: str) -> Any:
        return _value(self._cache.pull(default=_EMPTY, side=side, retry=True), "pop")

    def _values(self, *, reverse: bool) -> Iterator[Any]:
        for key in self._cache.iterkeys(reverse):
            try:
                value = self._cache[key]
            except KeyError:
                continue
            yield value

    def _at(self, index: int, use: Callable[[Any], Any]) -> Any:
        """Return use(key) for the key at an index; or the next, if that is removed meanwhile."""
        index = operator.index(index)
        if -len(self) <= index < len(self):
            for key in islice(self._cache.iterkeys(index < 0), max(index, ~index), None):
                with suppress(KeyError):
                    return use(key)
        raise IndexError("deque index out of range")


class Index(MutableMapping[Any, Any]):
    """A mapping in a directory that processes share. It keeps the order of insertion.

    >>> sizes = Index(None, {"b": 2}, a=1)
    >>> list(sizes.items())
    [('b', 2), ('a', 1)]
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        """Takes a directory or None, and then what dict() takes.

        For options such as types=[...], use Index.fromcache(Cache(eviction_policy="none", ...)).
        """
        directory = None
        if args and isinstance(args[0], str | bytes | os.PathLike | None):
            directory, args = args[0], args[1:]
        self._cache = _for_data(Cache(directory, eviction_policy=NO_EVICTION))
        MutableMapping.update(self, *args, **kwargs)

    @classmethod
    def fromcache(cls, cache: Cache, *args: Any, **kwargs: Any) -> Self:
        """Return an index of the items in `cache`, updated with what dict() takes."""
        self = cls.__new__(cls)
        self._cache = _for_data(_kept(cache))
        MutableMapping.update(self, *args, **kwargs)
        return self

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state, _cache=_for_data(state["_cache"]))

    @property
    def cache(self) -> Cache:
        """The cache that has the items."""
        return self._cache

    @property
    def directory(self) -> str:
        """The cache's directory."""
        return self._cache.directory

    def transact(self) -> Transaction:
        """`with index.transact():` keeps other writers out, and commits all changes at once."""
        return self._cache.transact(retry=True)

    def __getitem__(self, key: Any) -> Any:
        return self._cache[key]

    def __setitem__(self, key: Any, value: Any) -> None:
        self._cache[key] = value

    def __delitem__(self, key: Any) -> None:
        del self._cache[key]

    def __contains__(self, key: Any) -> bool:
        return key in self._cache

    def __iter__(self) -> Iterator[Any]:
        return iter(self._cache)

    def __reversed__(self) -> Iterator[Any]:
        return reversed(self._cache)

    def __len__(self) -> int:
        return len(self._cache)

    def setdefault(self, key: Any, default: Any = None) -> Any:
        """Set a missing key to `default`, atomically; return the key's value."""
        with suppress(KeyError):
            return self._cache[key]
        with self.transact():
            self._cache.add(key, default)
            return self._cache[key]

    def pop(self, key: Any, default: Any = ENOVAL) -> Any:
        """Remove a key and return its value, atomically. Raises KeyError without a default."""
        value = self._cache.pop(key, default, retry=True)
        if value is ENOVAL:
            raise KeyError(key)
        return value

    def peekitem(self, last: bool = True) -> tuple[Any, Any]:
        """Return the newest key and its value, or the oldest. Raises KeyError."""
        pair: tuple[Any, Any] = self._cache.peekitem(last, retry=True)
        return pair

    def popitem(self, last: bool = True) -> tuple[Any, Any]:
        """Like peekitem(), and remove the key, atomically."""
        with self.transact():
            key, value = self._cache.peekitem(last)
            del self._cache[key]
        return key, value

    def push(self, value: Any, prefix: str | None = None, side: str = "back") -> Any:
        """As Cache.push()."""
        return self._cache.push(value, prefix, side, retry=True)

    def pull(
        self, prefix: str | None = None, default: Any = (None, None), side: str = "front"
    ) -> Any:
        """As Cache.pull()."""
        return self._cache.pull(prefix, default, side, retry=True)

    def clear(self) -> None:
        """Remove all keys."""
        self._cache.clear(retry=True)

    def memoize(
        self, name: str | None = None, typed: bool = False, ignore: Iterable[int | str] = ()
    ) -> Decorator:
        """As Cache.memoize()."""
        return self._cache.memoize(name, typed, ignore=ignore)

    def __eq__(self, other: object) -> bool:
        """Compare the items. Their order matters only if `other` is an Index or an OrderedDict."""
        if not isinstance(other, Mapping):
            return NotImplemented
        if len(self) != len(other):
            return False
        if isinstance(other, Index | OrderedDict):
            return all(map(operator.eq, self.items(), other.items()))
        return all(value == other.get(key, ENOVAL) for key, value in self.items())

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.directory!r})"


def _value(pair: tuple[Any, Any], verb: str) -> Any:
    if pair[1] is ENOVAL:
        raise IndexError(f"{verb} from an empty deque")
    return pair[1]


def _for_data(cache: Cache) -> Cache:
    # A program may pass its own cache-like object, which lacks this method.
    if hasattr(cache, "_hold_data"):
        cache._hold_data()
    return cache


def _kept(cache: Cache) -> Cache:
    # A program may pass its own cache-like object, which lacks this method.
    if hasattr(cache, "_keep_items"):
        cache._keep_items()
    return cache
