"""memoize(): the decorator that caches the results of a function in a store.

The wrapper is a real function, so it works as a method and in frameworks. It is awaited if the
function is a coroutine function. A plain decorator around `async def` may return the coroutine or
run it, and nothing tells which. So that wrapper is awaited exactly if an event loop is running.

Not here: which key a call has (keys.py), and computing a result once (claims.py).
Threading: any thread, task or process.
"""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial, update_wrapper
from inspect import iscoroutinefunction
from typing import Any, Concatenate, Final, NamedTuple, ParamSpec, Protocol, Self, TypeVar, overload

from marram.api.codecs.values import REFUSALS, value_codec
from marram.api.handles.bypasses import check_write
from marram.api.handles.operations import Operations
from marram.api.memo.code import code_of_format, hash_of
from marram.api.memo.formats import annotated_codec, for_results
from marram.api.memo.identity import Terms
from marram.api.memo.keys import Keys
from marram.api.memo.layers import is_awaited, layers_of, note_caller
from marram.api.memo.pickles import exact_codec, or_pickle
from marram.api.memo.program import program_of
from marram.api.memo.results import Results
from marram.api.recipes.coroutines import AnyHandle, finished
from marram.api.recipes.leases import checked_ttl
from marram.errors import InvalidType
from marram.foundation.arguments import Duration

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

_UNDECODABLE: Final = (RecursionError, *REFUSALS)


class Memoized(Protocol[P, R_co]):
    """A function whose results are cached in a store."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Return the cached result for these arguments, computing it first if there is none."""
        ...

    def forget(self, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Delete the results of all code for these arguments; return whether there was one."""
        ...

    def forget_all(self) -> int:
        """Delete the results of all arguments, versions and closures; return how many."""
        ...

    def key(self, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Return the key under which the result for these arguments is stored."""
        ...

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(
        self: Memoized[Concatenate[Any, Q], R], instance: object, owner: type | None = None
    ) -> Callable[Q, R]: ...


class AsyncMemoized(Protocol[P, R_co]):
    """A coroutine function whose results are cached in a store."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]:
        """Return the cached result for these arguments, computing it first if there is none."""
        ...

    def forget(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, bool]:
        """Delete the results of all code for these arguments; return whether there was one."""
        ...

    def forget_all(self) -> Coroutine[Any, Any, int]:
        """Delete the results of all arguments, versions and closures; return how many."""
        ...

    def key(self, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Return the key under which the result for these arguments is stored."""
        ...

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(
        self: AsyncMemoized[Concatenate[Any, Q], R], instance: object, owner: type | None = None
    ) -> Callable[Q, Coroutine[Any, Any, R]]: ...


@dataclasses.dataclass(frozen=True, slots=True)
class Memoize:
    """The decorator that a handle's memoize() returns. The fields are that method's arguments."""

    db: AnyHandle
    ttl: Duration | None
    ignore: Sequence[str]
    name: str | None
    version: int | str
    value: Any
    hold: Duration
    key: Callable[..., object] | None
    track_code: bool
    allow_pickle: bool

    def __post_init__(self) -> None:
        if callable(self.ttl):
            raise InvalidType("memoize must be called with parentheses: write @db.memoize()")

    @overload
    def __call__(  # type: ignore[overload-overlap]  # a coroutine function is a function, too
        self, function: Callable[P, Coroutine[Any, Any, R]]
    ) -> AsyncMemoized[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> Memoized[P, R]: ...
    def __call__(self, function: Callable[..., Any]) -> Any:
        """Return a wrapper that caches the results. Raises InvalidType, InvalidArgument."""
        caller = sys._getframe(1).f_globals
        note_caller(caller.get("__name__", ""))
        ttl_s = None if self.ttl is None else checked_ttl(self.ttl)
        hold_s = checked_ttl(self.hold, "hold")
        codec_of = exact_codec if self.allow_pickle else annotated_codec
        values = codec_of(function) if self.value is None else value_codec(self.value)
        terms = Terms(
            name=self.name,
            version=self.version,
            ignore=frozenset(self.ignore),
            key=self.key,
            allow_pickle=self.allow_pickle,
            code_hash=hash_of(function, values, self.key) if self.track_code else None,
            code_of_format=code_of_format(values),
            program=program_of(function, caller),
            place=self.db._place,
        )
        keys = Keys(function, terms)
        if self.allow_pickle:
            values = or_pickle(values)
        else:
            values = for_results(values, is_chosen=self.value is not None)
        results = partial(Results, self.db, function, values, ttl_s, hold_s)
        has_coroutine = any(map(iscoroutinefunction, layers_of(function)))
        if isinstance(self.db, Operations) and not is_awaited(function):
            calls = _for_threads(self.db, keys, results(for_tasks=False))
            if has_coroutine:
                for_tasks = _for_tasks(keys, results(for_tasks=True))
                calls = _Calls(*map(_for_either, calls, for_tasks))
        elif has_coroutine:
            calls = _for_tasks(keys, results(for_tasks=True))
        else:
            raise InvalidType("an asynchronous handle memoizes only coroutine functions: async def")
        wrapper = update_wrapper(calls.call, function)
        vars(wrapper).update(
            forget=calls.forget, forget_all=calls.forget_all, key=keys.key, _memo=keys.memo
        )
        return wrapper


class _Calls(NamedTuple):
    """A wrapper, and those of its methods that use the store."""

    call: Callable[..., Any]
    forget: Callable[..., Any]
    forget_all: Callable[..., Any]


def _for_threads(db: Operations, keys: Keys, results: Results) -> _Calls:
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        # HOT: this creates no coroutine unless another caller computes the same result. A recursive
        # function then uses three stack frames for each level.
        key, checks = keys.find(args, kwargs)
        stored = db.get(key)
        if stored is None:
            return results.compute(db, key, checks, args, kwargs)
        try:
            return results.values.decode(stored)
        except _UNDECODABLE:
            pass
        return results.replace(key, checks, stored, args, kwargs)

    def forget(*args: Any, **kwargs: Any) -> bool:
        return finished(_forget(results, keys, args, kwargs))

    def forget_all() -> int:
        return finished(_forget_all(results, keys))

    return _Calls(wrapper, forget, forget_all)


def _for_tasks(keys: Keys, results: Results) -> _Calls:
    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        return await results.answer(*keys.find(args, kwargs), args, kwargs)

    async def forget(*args: Any, **kwargs: Any) -> bool:
        return await _forget(results, keys, args, kwargs)

    async def forget_all() -> int:
        return await _forget_all(results, keys)

    return _Calls(wrapper, forget, forget_all)


def _for_either(
    for_threads: Callable[..., Any], for_tasks: Callable[..., Any]
) -> Callable[..., Any]:
    from asyncio import get_running_loop

    def wrapper(*args: Any, **kwargs: Any) -> Any:
        chosen = for_threads
        with suppress(RuntimeError):
            get_running_loop()
            chosen = for_tasks
        return chosen(*args, **kwargs)

    return wrapper


async def _forget(results: Results, keys: Keys, args: Any, kwargs: Any) -> bool:
    # Before a block's commit, another caller would compute the old result again, and store it.
    check_write(results._db)
    keys.check_has_self(args, kwargs)
    key = keys.key(*args, **kwargs)
    return await results.forget_below(key[: key.rindex(b"}") + 1]) > 0


async def _forget_all(results: Results, keys: Keys) -> int:
    check_write(results._db)
    return await results.forget_below(keys.all_prefix)
