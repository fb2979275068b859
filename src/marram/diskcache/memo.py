"""memoize() of a cache, for functions and for coroutine functions.

A function's result is computed by every caller that misses it, as in diskcache. A coroutine's is
computed once: the first task writes a claim, and other tasks, in any process, wait for the result.
The claim is a lease (api/recipes/leases.py), so a waiter takes over if its owner dies. If the owner
raises or is cancelled, nothing is stored, and the next task computes. A task waits for at most two
others, and then computes without the claim, because the function probably keeps failing.

db.memoize() does the same on a plain store. Here a result must be an item, with diskcache's key,
so that programs can read it, tag it and evict it.

Threading: any thread, task or process.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from contextvars import ContextVar
from functools import wraps
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final, ParamSpec, Protocol, TypeVar

from marram.diskcache.names import ENOVAL
from marram.errors import InvalidArgument
from marram.shared.preloading import load_client

if TYPE_CHECKING:
    from marram.diskcache.rows import Claim

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
F = TypeVar("F", bound=Callable[..., Any])

_FIRST_POLL_S: Final = 0.002
_MAX_POLL_S: Final = 0.05
_OWNERS_MAX: Final = 2

_computing: ContextVar[tuple[Claim, ...]] = ContextVar("marram_claims", default=())
"""The claims of this task and the tasks that started it. Waiting for one of them would deadlock."""


class Memoized(Protocol[P, R_co]):
    """A function whose results are items of a cache."""

    __wrapped__: Callable[..., Any]

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co: ...

    def __cache_key__(self, *args: P.args, **kwargs: P.kwargs) -> tuple[Any, ...]:
        """Return the key of the result for these arguments."""
        ...

    def __get__(self, instance: Any, owner: Any = None) -> Memoized[..., R_co]: ...


class Decorator(Protocol):
    """What memoize() returns."""

    def __call__(self, function: Callable[P, R], /) -> Memoized[P, R]: ...


def memoizer(
    name: str | None,
    typed: bool,
    ignore: Iterable[int | str],
    load: Callable[[Any], Any],
    save: Callable[[Any, Any], object] | None,
    claim: Callable[[Any], Claim],
) -> Decorator:
    """Return a decorator. Its other arguments take a key.

    load: returns the result, or ENOVAL. save: stores a result; None if results are not kept.
    """
    if callable(name):
        raise TypeError("name cannot be callable")

    def decorate(function: Any) -> Any:
        def call(*args: Any, **kwargs: Any) -> Any:
            key = memoized.__cache_key__(*args, **kwargs)
            result = load(key)
            if result is ENOVAL:
                result = function(*args, **kwargs)
                if save is not None:
                    save(key, result)
            return result

        async def await_once(*args: Any, **kwargs: Any) -> Any:
            if save is None:
                return await function(*args, **kwargs)
            key = memoized.__cache_key__(*args, **kwargs)
            return await _once(key, lambda: function(*args, **kwargs), load, save, claim)

        memoized: Any = wraps(function)(await_once if iscoroutinefunction(function) else call)
        memoized.__cache_key__ = key_maker(function, name, typed, ignore)
        return memoized

    return decorate


def key_maker(
    function: Any, name: str | None, typed: bool, ignore: Iterable[int | str]
) -> Callable[..., tuple[Any, ...]]:
    """Return a function's __cache_key__."""
    base, ignored = (full_name(function) if name is None else name,), frozenset(ignore)
    return lambda *args, **kwargs: args_to_key(base, args, kwargs, typed, ignored)


def full_name(func: Any) -> str:
    """Return a function's module and qualified name."""
    return f"{func.__module__}.{func.__qualname__}"


def args_to_key(
    base: tuple[Any, ...],
    args: tuple[Any, ...],
    kwargs: Mapping[str, Any],
    typed: bool,
    ignore: Any,
) -> tuple[Any, ...]:
    """Return diskcache's key for a call: base, args, None, names and values by name, types."""
    if ignore:
        args = tuple(arg for index, arg in enumerate(args) if index not in ignore)
    if not kwargs and not typed:
        return (*base, *args, None)
    names = sorted(name for name in kwargs if name not in ignore)
    named = [part for name in names for part in (name, kwargs[name])]
    return (*base, *args, None, *named, *(map(type, (*args, *named[1::2])) if typed else ()))


async def _once(
    key: Any,
    compute: Callable[[], Any],
    load: Callable[[Any], Any],
    save: Callable[[Any, Any], object],
    new_claim: Callable[[Any], Claim],
) -> Any:
    """Return the stored result; or compute and store it, unless another task is doing that."""
    from asyncio import get_running_loop, shield, sleep, to_thread

    load_client()  # for those threads
    result = await to_thread(load, key)
    if result is not ENOVAL:
        return result
    claim, poll_s = new_claim(key), _FIRST_POLL_S
    if any(each.is_held and each.name == claim.name for each in _computing.get()):
        raise InvalidArgument(f"{key[0]} awaits its own result, which would never come")
    token = _computing.set((*_computing.get(), claim))
    try:
        while not await to_thread(claim.take) and len(claim.others) <= _OWNERS_MAX:
            await sleep(poll_s)
            poll_s = min(2 * poll_s, _MAX_POLL_S)
        result = await to_thread(load, key)
        if result is ENOVAL:
            result = await compute()
            await to_thread(save, key, result)
        return result
    finally:
        _computing.reset(token)
        await shield(get_running_loop().run_in_executor(None, claim.release))
