"""Shell: what a run needs of threads (worker.py) or of tasks (aio_worker.py).

Threading: as the implementation.
"""

from __future__ import annotations

import inspect
from collections.abc import Awaitable, Callable
from typing import Final, Generic, Protocol, TypeVar

from marram.api.queues.deliveries import Delivery
from marram.api.queues.workers.routes import Route
from marram.api.queues.workers.slots import Slot
from marram.errors import InvalidType

T = TypeVar("T")

Work = Callable[[], Awaitable[None]]

CLEAN_UP_S: Final = 1.0
"""How long finish() waits for the `finally` blocks of handlers that were interrupted."""


class Inbox(Protocol, Generic[T]):
    """A queue in memory. Each item goes to one of its readers."""

    def put_nowait(self, item: T, /) -> None:
        """Add an item."""
        ...

    async def get(self) -> T:
        """Wait for the next item."""
        ...

    def qsize(self) -> int:
        """Return the number of items."""
        ...


class Shell(Protocol):
    """Threads or tasks."""

    is_async: bool = False

    def start(self, name: str, work: Work) -> None:
        """Run a coroutine in the background."""
        ...

    def start_slot(self, work: Work) -> None:
        """Run a coroutine that calls handlers."""
        self.start("marram-worker", work)

    def inbox(self) -> Inbox[T]:
        """Return an empty inbox."""
        ...

    async def sleep(self, seconds: float) -> None:
        """Wait."""
        ...

    async def call(self, slot: Slot, route: Route, job: Delivery[object]) -> BaseException | None:
        """Call the handler, and return what it has raised."""
        ...

    def interrupt(self, slot: Slot) -> None:
        """Make a slot's handler end, if that is possible."""
        ...

    def stack_of(self, slot: Slot) -> str:
        """Return where a slot's handler is, as a traceback shows it."""
        ...

    async def finish(self) -> None:
        """End what start() has begun, and wait a little for handlers that were interrupted."""
        ...


def check_has_run(returned: object) -> None:
    """Raise InvalidType if a handler has returned a generator or coroutine that never ran.

    A decorator can hide such a handler from the checks at the worker's creation.
    """
    if inspect.isasyncgen(returned) or (
        inspect.isgenerator(returned) and inspect.getgeneratorstate(returned) == inspect.GEN_CREATED
    ):
        raise InvalidType("the handler yields, so it has not run")
    if (
        inspect.iscoroutine(returned)
        and inspect.getcoroutinestate(returned) == inspect.CORO_CREATED
    ):
        returned.close()
        raise InvalidType("the handler has not awaited its coroutine, so it has not run")
