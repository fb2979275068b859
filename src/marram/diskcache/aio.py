"""AsyncCache: a Cache for asyncio. Each call runs on a worker thread, so the loop never waits.

A transaction belongs to a thread (rows.py). So `async with cache.transact()` has a thread of its
own, on which all calls from inside the block run, including those of tasks that it starts.

A call that is cancelled still runs to its end, so its write may happen.

Not here: what the methods do (cache.py).
Threading: any task of any event loop.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from contextvars import ContextVar
from functools import partial, wraps
from itertools import islice
from typing import Any, Concatenate, Final, ParamSpec, Self, TypeVar

from marram.diskcache.cache import Cache
from marram.diskcache.memo import Decorator
from marram.errors import InvalidType
from marram.shared.preloading import load_client

P = ParamSpec("P")
R = TypeVar("R")

_PAGE_KEYS: Final = 100

_threads: ContextVar[tuple[_TransactionThread, ...]] = ContextVar("marram_threads", default=())
"""The threads of the transactions that the running task is in."""


class _TransactionThread(ThreadPoolExecutor):
    """The thread on which all calls of one transaction run.

    cache: None once the transaction has ended. Tasks that outlive it then stop using this thread.
    """

    def __init__(self, cache: Cache) -> None:
        super().__init__(1, "marram-transact")
        self.cache: Cache | None = cache


def _awaited(
    method: Callable[Concatenate[Cache, P], R],
) -> Callable[Concatenate[AsyncCache, P], Coroutine[Any, Any, R]]:
    @wraps(method, assigned=("__name__", "__doc__"))
    async def call(self: AsyncCache, /, *args: P.args, **kwargs: P.kwargs) -> R:
        # Look the method up by name, because a subclass of Cache may override it.
        bound: Callable[P, R] = getattr(self.cache, method.__name__)
        return await self._run(partial(bound, *args, **kwargs))

    return call


class AsyncCache:
    """The methods of a Cache, as coroutines: `cache = AsyncCache(Cache("data"))`.

    `await cache.contains(key)`, `await cache.count()` and `async for` replace the operators.
    """

    def __init__(self, cache: Cache) -> None:
        """Raises InvalidType."""
        if not isinstance(cache, Cache):
            raise InvalidType(f"AsyncCache takes a Cache, as in AsyncCache(Cache({cache!r}))")
        # Import the client now, for the worker threads (rule threads-import-nothing).
        load_client()
        self.cache: Cache = cache

    get = _awaited(Cache.get)
    get_many = _awaited(Cache.get_many)
    read = _awaited(Cache.read)
    contains = _awaited(Cache.__contains__)
    count = _awaited(Cache.__len__)
    set = _awaited(Cache.set)
    set_many = _awaited(Cache.set_many)
    add = _awaited(Cache.add)
    touch = _awaited(Cache.touch)
    incr = _awaited(Cache.incr)
    decr = _awaited(Cache.decr)
    pop = _awaited(Cache.pop)
    delete = _awaited(Cache.delete)
    delete_many = _awaited(Cache.delete_many)
    clear = _awaited(Cache.clear)
    evict = _awaited(Cache.evict)
    expire = _awaited(Cache.expire)
    cull = _awaited(Cache.cull)
    push = _awaited(Cache.push)
    pull = _awaited(Cache.pull)
    peek = _awaited(Cache.peek)
    peekitem = _awaited(Cache.peekitem)
    stats = _awaited(Cache.stats)
    info = _awaited(Cache.info)
    volume = _awaited(Cache.volume)
    check = _awaited(Cache.check)
    reset = _awaited(Cache.reset)
    close = _awaited(Cache.close)

    def memoize(
        self,
        name: str | None = None,
        typed: bool = False,
        expire: float | None = None,
        tag: Any = None,
        ignore: Iterable[int | str] = (),
    ) -> Decorator:
        """As Cache.memoize(). Don't await a memoized coroutine inside a transaction."""
        return self.cache.memoize(name, typed, expire, tag, ignore)

    @asynccontextmanager
    async def transact(self, retry: bool = False) -> AsyncIterator[None]:
        """`async with cache.transact():` as Cache.transact(). Cancelling it writes nothing."""
        if self._thread() is not None:
            yield
            return
        thread, stack = _TransactionThread(self.cache), ExitStack()
        token = _threads.set((*_threads.get(), thread))
        failure: tuple[Any, Any, Any] = None, None, None
        try:
            await self._run(lambda: stack.enter_context(self.cache.transact(retry)))
            yield
        except BaseException as error:
            failure = type(error), error, None
            raise
        finally:
            # Submit the exit before any await, so that a second cancellation can't prevent it.
            ended, thread.cache = thread.submit(stack.__exit__, *failure), None
            thread.shutdown(wait=False)
            _threads.reset(token)
            # A cancelled task does not wait, because the thread may still be waiting for the lock.
            if not isinstance(failure[1], asyncio.CancelledError):
                await asyncio.shield(asyncio.wrap_future(ended))

    async def __aiter__(self) -> AsyncIterator[Any]:
        keys = await self._run(partial(iter, self.cache))
        while page := await self._run(lambda: list(islice(keys, _PAGE_KEYS))):
            for key in page:
                yield key

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def _thread(self) -> _TransactionThread | None:
        return next((each for each in _threads.get() if each.cache is self.cache), None)

    async def _run(self, work: Callable[[], R]) -> R:
        return await asyncio.get_running_loop().run_in_executor(self._thread(), work)
