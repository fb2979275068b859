"""run() of an asynchronous handle; retry.py does the work.

Threading: as the handle.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar, overload

from marram.api.handles.aio_operations import AsyncOperations
from marram.api.handles.aio_readers import AsyncTransaction
from marram.api.recipes.retry import run

T = TypeVar("T")


class AsyncRetrying(AsyncOperations):
    """The base of AsyncHandle that has run()."""

    __slots__ = ()

    @overload
    async def run(
        self, function: Callable[[AsyncTransaction], Awaitable[T]], attempts: int = 50
    ) -> T: ...

    @overload
    async def run(self, function: Callable[[AsyncTransaction], T], attempts: int = 50) -> T: ...

    async def run(
        self, function: Callable[[AsyncTransaction], object], attempts: int = 50
    ) -> object:
        """As Handle.run(). `function` may be a coroutine function."""
        return await run(self, function, attempts, is_guarded=True)
