"""AsyncDB's methods on a single key, generated from those of DB (db.py).

Edit that file, then run `python tools/generate.py`. Only the part above the marked line is written
by hand. The list of methods is that of client/key_methods.py, so that all handles have the same.

Threading: on the loop that opened the handle.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar

from marram.api.embedded.db import DB
from marram.api.handles.element_calls import MISSING

T = TypeVar("T")
P = ParamSpec("P")


class AsyncDBKeyMethods(ABC):
    """The methods on a single key. Each one runs the same method of `_db` through _run()."""

    __slots__ = ()

    _db: DB

    @abstractmethod
    async def _run(self, method: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call a method of DB, then await the commit that its result depends on."""

    # -- generated from here on --

    async def compare_and_set(
        self, key: bytes, expected: bytes | None, new: bytes | None, *, acks: int = 0
    ) -> bool:
        """Set `key` to `new` if it holds `expected`; returns whether it did.

        expected None: the key must be missing; new None: delete it. The deadline goes.
        """
        return await self._run(self._db.compare_and_set, key, expected, new, acks=acks)

    async def increment(self, key: bytes, by: int = 1, *, create: bool = True) -> int:
        """Add to the integer that `key` holds as text, 0 if it is missing; atomic. Returns the sum.

        The deadline stays. create: False to raise NotFound if the key is missing. Raises
        InvalidArgument: it holds no integer, or the sum has more than 64 bits.
        """
        return await self._run(self._db.increment, key, by, create=create)

    async def ttl(self, key: bytes) -> float | None:
        """Seconds until `key` stops existing, or None where it has no deadline.

        Raises NotFound.
        """
        return await self._run(self._db.ttl, key)

    async def expire(self, key: bytes, seconds: float) -> bool:
        """Let `key` stop existing in `seconds`; returns whether it was there."""
        return await self._run(self._db.expire, key, seconds)

    async def persist(self, key: bytes) -> bool:
        """Drop the deadline of `key`; returns whether it had one."""
        return await self._run(self._db.persist, key)

    async def pop(self, key: bytes, default: Any = MISSING) -> bytes | Any:
        """Remove `key` and return its value, atomically; `default`, or NotFound, where missing."""
        return await self._run(self._db.pop, key, default)

    async def setdefault(self, key: bytes, default: bytes = b"") -> bytes:
        """The value of `key`, which is set to `default` first where it is missing; atomic."""
        return await self._run(self._db.setdefault, key, default)
