"""memoize() of a cache, for functions and for coroutine functions.

A function's result is computed by every caller that misses it, as in diskcache. A coroutine's is
computed once, under the claims of db.memoize() (api/memo/claims.py). But the result is an item,
with diskcache's key, so that programs can read it, tag it and evict it. Only a closure's
values are added to that key, behind the function's name (closures.py).

Threading: any thread, task or process.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from inspect import iscoroutinefunction
from types import FunctionType
from typing import TYPE_CHECKING, Any, Final, ParamSpec, Protocol, TypeVar

from marram.diskcache.names import ENOVAL
from marram.errors import Error, Locked
from marram.shared.preloading import load_client

if TYPE_CHECKING:
    from marram.diskcache.rows import Rows

P = ParamSpec("P")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)
F = TypeVar("F", bound=Callable[..., Any])

_CLAIMS: Final = b"c"
_HOLD_S: Final = 10.0  # for how long a claim outlives its process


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
    place: Callable[[Any], tuple[Rows, bytes]],
) -> Decorator:
    """Return a memoizing decorator. The three callbacks take the cache key of a call.

    load: returns the cached result, or ENOVAL.
    save: stores a result; None if results are not kept.
    place: returns the store in which to claim the computation, and the item's key in that store.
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
            return await _once(key, lambda: function(*args, **kwargs), load, save, place)

        memoized: Any = wraps(function)(await_once if iscoroutinefunction(function) else call)
        memoized.__cache_key__ = key_maker(function, name, typed, ignore)
        return memoized

    return decorate


def key_maker(
    function: Any, name: str | None, typed: bool, ignore: Iterable[int | str]
) -> Callable[..., tuple[Any, ...]]:
    """Return a function's __cache_key__."""
    base, ignored = (full_name(function) if name is None else name,), frozenset(ignore)
    is_plain = type(function) is FunctionType and not hasattr(function, "__wrapped__")
    if is_plain and function.__closure__ is None:
        return lambda *args, **kwargs: args_to_key(base, args, kwargs, typed, ignored)
    from marram.diskcache.closures import Closure

    closure = Closure(function, base[0], {each for each in ignored if isinstance(each, str)})
    return lambda *args, **kwargs: args_to_key(closure.base(), args, kwargs, typed, ignored)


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
    """Return diskcache's key for a call.

    It consists of `base`, the positional arguments, None, the names and values of the keyword
    arguments sorted by name, and with `typed` the arguments' types.
    """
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
    place: Callable[[Any], tuple[Rows, bytes]],
) -> Any:
    """Return the stored result; or compute and store it, unless another task is doing that."""
    from marram.api.memo.claims import Claims, on_thread
    from marram.api.memo.forms import digest_of

    # Import the client now, for on_thread()'s threads (rule threads-import-nothing).
    load_client()
    result, has_begun = await on_thread(load, key), False

    async def load_or_compute() -> None:
        nonlocal result, has_begun
        has_begun = True
        if (found := await on_thread(load, key)) is ENOVAL:
            await on_thread(save, key, found := await compute())
        result = found

    while result is ENOVAL and not has_begun:
        rows, row = place(key)
        handle, claim = rows.handle(), _CLAIMS + digest_of(row).encode()
        try:
            await Claims(handle.db, _HOLD_S, for_tasks=True).once(claim, load_or_compute)
        except Error as error:
            # Two errors are ignored. Locked while taking the claim means that a transaction is
            # running, so try again. A failure to release the claim is harmless, because it expires.
            if result is ENOVAL and (has_begun or not isinstance(error, Locked)):
                raise
    return result
