"""diskcache's recipes: locks, a semaphore, a running average, a throttle, early recomputation.

Their state is an item of the cache, which programs inspect and delete. So, as in diskcache, a lock
without `expire` stays locked if its holder dies. marram's own db.lock() is released then.

Not here: keeping a held lock from clear() and from eviction (holders.py).
Threading: any thread, and any process.
"""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from functools import wraps
from inspect import isasyncgenfunction, isawaitable, iscoroutinefunction, isgeneratorfunction
from typing import TYPE_CHECKING, Any, Final

from marram.diskcache.holders import Held
from marram.diskcache.memo import Decorator, F, full_name, key_maker
from marram.diskcache.names import ENOVAL, now
from marram.diskcache.policy import Name
from marram.errors import InvalidType
from marram.foundation.env import new_env, posix_env
from marram.shared.preloading import load_client

if TYPE_CHECKING:
    from marram.diskcache.cache import Cache
    from marram.diskcache.fanout import FanoutCache

    AnyCache = Cache | FanoutCache

_POLL_S: Final = 0.001
_RECOMPUTING: Final = "marram.diskcache.recomputing"


class _Recipe:
    """An object whose state is one item."""

    def __init__(
        self, cache: AnyCache, key: Any, expire: float | None = None, tag: Any = None
    ) -> None:
        """expire: the seconds for which the item is kept after each change. tag: the item's."""
        self._cache = cache
        self._key = key
        self._expire = expire
        self._tag = tag

    def _get(self, default: Any) -> Any:
        return self._cache.get(self._key, default, retry=True)

    def _set(self, state: Any, *, is_held: bool = False) -> None:
        tag = Held(self._tag) if is_held else self._tag
        self._cache.set(self._key, state, expire=self._expire, tag=tag, retry=True)


class Averager(_Recipe):
    """The running average of the numbers that were added."""

    def add(self, value: float) -> None:
        """Add a number."""
        with self._cache.transact(retry=True):
            total, count = self._get((0.0, 0))
            self._set((total + value, count + 1))

    def get(self) -> float | None:
        """Return the average; None if nothing was added."""
        return _average(*self._get((0.0, 0)))

    def pop(self) -> float | None:
        """Like get(), and start again."""
        return _average(*self._cache.pop(self._key, (0.0, 0), retry=True))


class Lock(_Recipe):
    """A lock for all users of a cache; `with` acquires and releases it. It is not fair."""

    def acquire(self) -> None:
        """Wait until it is free, and take it."""
        while not self._try_acquire():
            posix_env().wait(_POLL_S)

    def release(self) -> None:
        """Release it, whichever thread has acquired it."""
        self._cache.delete(self._key, retry=True)

    def locked(self) -> bool:
        """Whether acquire() would have to wait."""
        return self._key in self._cache

    def __enter__(self) -> None:
        self.acquire()

    def __exit__(self, *exc_info: object) -> None:
        self.release()

    def _try_acquire(self) -> bool:
        return self._cache.add(self._key, None, self._expire, tag=Held(self._tag), retry=True)


class RLock(Lock):
    """A lock that the thread which has it can acquire again."""

    def release(self) -> None:
        """Undo one acquire(). Raises AssertionError if this thread does not have the lock."""
        with self._cache.transact(retry=True):
            holder, count = self._get((None, 0))
            if holder != _this_thread() or not count:
                raise AssertionError("cannot release un-acquired lock")
            self._set((holder, count - 1), is_held=count > 1)

    def locked(self) -> bool:
        holder, count = self._get((None, 0))
        return bool(count) and holder != _this_thread()

    def _try_acquire(self) -> bool:
        if self.locked():  # a waiter only reads, so it does not delay the holder
            return False
        with self._cache.transact(retry=True):
            if self.locked():
                return False
            self._set((_this_thread(), self._get((None, 0))[1] + 1), is_held=True)
            return True


class BoundedSemaphore(Lock):
    """A lock that `value` threads can have at once."""

    def __init__(
        self,
        cache: AnyCache,
        key: Any,
        value: int = 1,
        expire: float | None = None,
        tag: Any = None,
    ) -> None:
        """The other arguments are those of Lock."""
        super().__init__(cache, key, expire, tag)
        self._value = value

    def release(self) -> None:
        """Undo one acquire(). Raises AssertionError if there was none."""
        with self._cache.transact(retry=True):
            free = self._get(self._value)
            if free >= self._value:
                raise AssertionError("cannot release un-acquired semaphore")
            self._set(free + 1, is_held=free + 1 < self._value)

    def locked(self) -> bool:
        return bool(self._get(self._value) <= 0)

    def _try_acquire(self) -> bool:
        if self.locked():
            return False
        with self._cache.transact(retry=True):
            if self.locked():
                return False
            self._set(self._get(self._value) - 1, is_held=True)
            return True


def throttle(
    cache: AnyCache,
    count: float,
    seconds: float,
    name: str | None = None,
    expire: float | None = None,
    tag: Any = None,
    time_func: Callable[[], float] = now,
    sleep_func: Callable[[float], object] | None = None,
) -> Callable[[F], F]:
    """Decorate a function so that all processes together call it `count` times in `seconds`.

    name: the key of the token bucket; by default the function's full name.
    """
    rate, sleep = count / seconds, sleep_func or posix_env().wait

    def decorate(function: Any) -> Any:
        bucket = _Recipe(cache, full_name(function) if name is None else name, expire, tag)
        # Keep a bucket that exists, or each process that starts would refill it.
        cache.add(bucket._key, (time_func(), count), expire, tag=tag, retry=True)

        def take_token() -> float:
            """Take a token and return 0, or return the seconds until a token is available."""
            with cache.transact(retry=True):
                now_s = time_func()
                filled_s, tokens = bucket._get((now_s, count))
                # The clock may have started over, as time.monotonic() does at a boot.
                tokens = min(max(count, 1), tokens + abs(now_s - filled_s) * rate)
                if tokens < 1:
                    return float((1 - tokens) / rate)
                bucket._set((now_s, tokens - 1))
                return 0

        @wraps(function)
        def throttled(*args: Any, **kwargs: Any) -> Any:
            while delay_s := take_token():
                sleep(delay_s)
            return function(*args, **kwargs)

        # A coroutine takes its token when it runs. Otherwise gather() would start all at once.
        @wraps(function)
        async def throttled_coroutine(*args: Any, **kwargs: Any) -> Any:
            import asyncio

            from marram.api.memo.claims import on_thread

            # Import the client now, for on_thread()'s threads (rule threads-import-nothing).
            load_client()
            while delay_s := await on_thread(take_token):
                if isawaitable(sleeping := (sleep_func or asyncio.sleep)(delay_s)):
                    await sleeping
            return await function(*args, **kwargs)

        return throttled_coroutine if iscoroutinefunction(function) else throttled

    return decorate


def barrier(
    cache: AnyCache,
    lock_factory: Callable[..., AbstractContextManager[Any]],
    name: str | None = None,
    expire: float | None = None,
    tag: Any = None,
) -> Callable[[F], F]:
    """Decorate a function so that it runs under a Lock, RLock or BoundedSemaphore.

    name: the lock's key; by default the function's full name.

    Raises InvalidType for an `async def`, and for a function that yields.
    """

    def decorate(function: Any) -> Any:
        if any(f(function) for f in (iscoroutinefunction, isgeneratorfunction, isasyncgenfunction)):
            raise InvalidType(
                f"barrier() cannot guard {function!r:.60}, because its call returns before its "
                "body runs. Take the lock in that body: `with Lock(cache, name):` in a generator, "
                "or `async with db.lock(name):` on a handle of marram.open_async()"
            )
        key = full_name(function) if name is None else name
        lock = lock_factory(cache, key, expire=expire, tag=tag)

        @wraps(function)
        def locked(*args: Any, **kwargs: Any) -> Any:
            with lock:
                return function(*args, **kwargs)

        return locked

    return decorate


def memoize_stampede(
    cache: AnyCache,
    expire: float | None,
    name: str | None = None,
    typed: bool = False,
    tag: Any = None,
    beta: float = 1,
    ignore: Iterable[int | str] = (),
) -> Decorator:
    """Like Cache.memoize(), but a thread recomputes a result shortly before it expires.

    beta: the higher, the earlier. A call starts the recomputation with a probability that grows
    with the time that the function takes, and as the result's expiry nears.
    """

    def decorate(function: Any) -> Any:
        def compute(key: Any, args: Any, kwargs: Any) -> Any:
            started_s = now()
            result = function(*args, **kwargs)
            cache.set(key, (result, now() - started_s), expire, tag=tag, retry=True)
            return result

        @wraps(function)
        def memoized(*args: Any, **kwargs: Any) -> Any:
            key = memoized.__cache_key__(*args, **kwargs)  # type: ignore[attr-defined]
            found, expires_s = cache.get(key, ENOVAL, expire_time=True, retry=True)
            if found is ENOVAL:
                return compute(key, args, kwargs)
            result, took_s = found
            is_due = expires_s is not None and took_s * beta * _exponential() >= expires_s - now()
            if is_due and cache.add((*key, Name(_RECOMPUTING)), None, took_s, retry=True):
                # Import the client now, for the thread below (rule threads-import-nothing).
                load_client()
                # Use a new Env, so that stats() does not list the function's exception as a failed
                # thread of a store.
                new_env().start("marram-recompute", lambda: compute(key, args, kwargs))
            return result

        memoized.__cache_key__ = key_maker(function, name, typed, ignore)  # type: ignore[attr-defined]
        return memoized

    return decorate


def _average(total: float, count: int) -> float | None:
    return total / count if count else None


def _this_thread() -> str:
    return f"{posix_env().pid()}-{threading.get_ident()}"


def _exponential() -> float:
    """Return a random number from the exponential distribution with the mean 1."""
    return -math.log((int.from_bytes(posix_env().random_bytes(6)) + 1) / 2**48)
