"""run() of an asynchronous handle; retry.py does the work.

Threading: as the handle.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, TypeVar, overload

from marram.api.handles.aio_operations import AsyncOperations
from marram.api.handles.aio_readers import AsyncTransaction
from marram.api.recipes.retry import KEEP_S, run_for
from marram.foundation.arguments import Duration

if TYPE_CHECKING:
    from marram.api.recipes.exclusive import Acquirable

T = TypeVar("T")


class AsyncRetrying(AsyncOperations):
    """The base of AsyncHandle that has run()."""

    __slots__ = ()

    @overload
    async def run(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        attempts: int | None = None,
        *,
        exclusive: bool = False,
        once: str | None = None,
        keep: Duration = KEEP_S,
    ) -> T: ...

    @overload
    async def run(
        self,
        function: Callable[[AsyncTransaction], T],
        attempts: int | None = None,
        *,
        exclusive: bool = False,
        once: str | None = None,
        keep: Duration = KEEP_S,
    ) -> T: ...

    async def run(
        self,
        function: Callable[[AsyncTransaction], object],
        attempts: int | None = None,
        *,
        exclusive: bool = False,
        once: str | None = None,
        keep: Duration = KEEP_S,
    ) -> object:
        """As Handle.run(). `function` may be a coroutine function."""
        return await run_for(self, self.lock, function, attempts, exclusive, once, keep)

    @abstractmethod
    def lock(self, name: str, ttl: Duration = 30.0) -> Acquirable:
        """See AsyncHandle."""
