"""memoize(): results of functions, kept in a store; one caller computes, the others wait.

    marram-memo/NAME/VERSION/{ARGUMENTS}          a result, by the codec of the return annotation
    marram-memo/NAME/VERSION/{ARGUMENTS}/claim    who computes it, with a ttl that is renewed

M1  among all callers, in all processes, one computes at a time; if it dies another one takes over.
    Where the store is too full to say who does, each computes for itself.
M2  an exception is nobody's result: it reaches its caller, and the next one computes anew.
M3  f(1), f(x=1) and f(1, y=<its default>) are one call; 1, 1.0, True and "1" are four. What an
    inner function has from around it is an argument, too, as it is when memoize() comes: numbers,
    text and the like; not what can change, as a list, nor what has no key, as a handle.
M4  after forget() nothing older is kept: not even what was being computed then.
M5  a caller gets what a later one will: the result as the codec reads it. One that it cannot read
    is of other code, and computed anew.

Threading: any thread, task and process. A coroutine function may be remembered by a blocking handle
as well, whose calls are then made on threads.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import typing
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, update_wrapper
from hashlib import blake2b
from typing import (
    Any,
    Concatenate,
    Final,
    NamedTuple,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    cast,
    overload,
)
from urllib.parse import quote

from marram.api.recipes.codecs import decoded, encoded, to_json, value_codec
from marram.api.recipes.leases import Lease, checked_ttl
from marram.api.recipes.running import run
from marram.api.recipes.steps import changed, done, finished, is_async
from marram.errors import Error, InvalidArgument, InvalidType, StoreFull
from marram.foundation.coding.entry import WrongType
from marram.foundation.env import posix_env

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

MEMO: Final = "marram-memo/"
"""What the keys of all results begin with."""

_CLAIM: Final = b"/claim"
_FOR_EVER: Final = 2**62
_LOOKS_S: Final = 0.05  # a task that waits for a blocking handle looks that often

_computing: ContextVar[frozenset[Any]] = ContextVar("marram_computing", default=frozenset())
"""Whose results this very caller is at: it must not wait for them."""


class Memoized(Protocol[P, R_co]):
    """A function whose results are kept."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """The result of these arguments, computed if it is not there."""
        ...

    def forget(self, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Drop the result of these arguments; returns whether there was one."""
        ...

    def key(self, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Where the result of these arguments is kept."""
        ...

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(
        self: Memoized[Concatenate[Any, Q], R], instance: object, owner: type | None = None
    ) -> Callable[Q, R]: ...


class AsyncMemoized(Protocol[P, R_co]):
    """A coroutine function whose results are kept."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, R_co]:
        """The result of these arguments, computed if it is not there."""
        ...

    def forget(self, *args: P.args, **kwargs: P.kwargs) -> Coroutine[Any, Any, bool]:
        """Drop the result of these arguments; returns whether there was one."""
        ...

    def key(self, *args: P.args, **kwargs: P.kwargs) -> bytes:
        """Where the result of these arguments is kept."""
        ...

    @overload
    def __get__(self, instance: None, owner: type) -> Self: ...
    @overload
    def __get__(
        self: AsyncMemoized[Concatenate[Any, Q], R], instance: object, owner: type | None = None
    ) -> Callable[Q, Coroutine[Any, Any, R]]: ...


@dataclasses.dataclass(frozen=True, slots=True)
class Memoize:
    """The decorator that memoize() of a handle gives; its fields are that method's arguments."""

    db: Any
    ttl: float | None
    ignore: Sequence[str]
    name: str | None
    version: int | str
    value: Any
    hold: float

    def __post_init__(self) -> None:
        if callable(self.ttl):
            raise InvalidType("memoize() is called first: write @db.memoize()")

    @overload
    def __call__(  # type: ignore[overload-overlap]  # a coroutine function is a function, too
        self, function: Callable[P, Coroutine[Any, Any, R]]
    ) -> AsyncMemoized[P, R]: ...
    @overload
    def __call__(self, function: Callable[P, R]) -> Memoized[P, R]: ...
    def __call__(self, function: Callable[..., Any]) -> Any:
        """The function, with its results kept. Raises InvalidType, InvalidArgument."""
        results = _Results(self, function)
        if inspect.iscoroutinefunction(function):
            return _awaited(results, function)
        if is_async(self.db):
            raise InvalidType("an asynchronous handle remembers coroutine functions: async def")
        return _called(results, function)


def _called(results: _Results, function: Callable[..., Any]) -> Any:
    """A function in place of `function`: a real one, which methods and frameworks take for it."""

    def remembered(*args: Any, **kwargs: Any) -> Any:
        return finished(results.answer(args, kwargs))

    def forget(*args: Any, **kwargs: Any) -> bool:
        return finished(results.forget(args, kwargs))

    return _with_methods(remembered, function, forget, results.key)


def _awaited(results: _Results, function: Callable[..., Any]) -> Any:
    """A coroutine function in place of one."""

    async def remembered(*args: Any, **kwargs: Any) -> Any:
        return await results.answer(args, kwargs)

    async def forget(*args: Any, **kwargs: Any) -> bool:
        return await results.forget(args, kwargs)

    return _with_methods(remembered, function, forget, results.key)


def _with_methods(remembered: Any, function: Any, forget: Any, key: Any) -> Any:
    remembered = update_wrapper(remembered, function)
    remembered.forget, remembered.key = forget, key
    return remembered


_json: Final = partial(to_json, errors="surrogatepass")  # as names of files may need it


class _Found(NamedTuple):
    """What is known of a call. owner: who computes it; at: the position of that knowledge."""

    result: bytes | None
    owner: bytes
    at: Any


class _Results:
    """The results of one function."""

    def __init__(self, given: Memoize, function: Callable[..., Any]) -> None:
        self._db = given.db
        self._function = function
        self._ttl = None if given.ttl is None else checked_ttl(given.ttl)
        self._hold = checked_ttl(given.hold)
        # A task must not block its loop: it has a blocking handle's steps done on threads.
        self._is_aside = inspect.iscoroutinefunction(function) and not is_async(given.db)
        name = given.name or _name_of(function)
        self._signature = inspect.signature(function)
        self._ignored = frozenset(given.ignore)
        strange = self._ignored - set(self._signature.parameters)
        if strange:
            raise InvalidArgument(f"{name} has no argument {', '.join(sorted(strange))} to ignore")
        first = next(iter(self._signature.parameters), "")
        if first in ("self", "cls") and first not in self._ignored:
            raise InvalidArgument(f"{name} is a method: its results need ignore=({first!r},)")
        kind = _returned(function) if given.value is None else given.value
        self._values = value_codec(kind)
        self._around = _around(function)
        version = quote(str(given.version), safe="")
        self._prefix = f"{MEMO}{quote(name, safe='.<>')}/{version}/".encode()

    def key(self, *args: Any, **kwargs: Any) -> bytes:
        """Where the result of these arguments is kept (M3). Raises InvalidType."""
        bound = self._signature.bind(*args, **kwargs)
        bound.apply_defaults()
        form = self._around + [
            [name, _form(value, name)]
            for name, value in bound.arguments.items()
            if name not in self._ignored
        ]
        # The braces keep a result and its claim together where several groups share the keys.
        digest = blake2b(_json(form), digest_size=16).hexdigest()
        return self._prefix + f"{{{digest}}}".encode()

    async def answer(self, args: Any, kwargs: Any) -> Any:
        """The result of a call, computed here if nobody has it or is at it."""
        key = self.key(*args, **kwargs)
        while True:
            result, is_ours = await self._result(key, args, kwargs)
            try:
                return decoded(self._values, result, key)
            except WrongType:
                if is_ours:
                    raise
                await self._do(_forget, key)  # M5

    async def _result(self, key: bytes, args: Any, kwargs: Any) -> tuple[bytes, bool]:
        """The result's bytes, and whether they were made here."""
        result = await self._do(_get, key)
        while result is None:
            owner = posix_env().random_bytes(8).hex().encode()
            try:
                try:
                    found = await self._do(_claim, key, owner, self._hold)
                except StoreFull:  # no result is kept: each caller computes its own
                    found = _Found(
                        None, b"" if (id(self), key) in _computing.get() else owner, None
                    )
                if found.owner == owner:
                    return await self._compute(key, owner, args, kwargs), True
            except BaseException:  # M2; cancelled, or in doubt, it may be claimed all the same
                with suppress(Error):
                    await self._do(_give_up, key, owner)
                raise
            result = found.result
            if result is None:
                if not found.owner or found.owner in _computing.get():
                    raise InvalidArgument("the function needs its own result for these arguments")
                await self._wait(key, found.at)
                result = await self._do(_get, key)
        return result, False

    async def forget(self, args: Any, kwargs: Any) -> bool:
        """Drop a result, and whoever computes it loses the claim (M4)."""
        return await self._do(_forget, self.key(*args, **kwargs))

    async def _compute(self, key: bytes, owner: bytes, args: Any, kwargs: Any) -> bytes:
        lease = Lease(self._db, self._hold)
        lease.keep(key + _CLAIM)
        before = _computing.set(_computing.get() | {owner, (id(self), key)})
        try:
            made = await done(self._function(*args, **kwargs))
            result = encoded(self._values, made, "result")
            try:
                await self._do(_keep, key, owner, result, self._ttl)
            except (StoreFull, InvalidArgument):  # there is no room for it, or it is too long
                await self._do(_give_up, key, owner)
        finally:
            _computing.reset(before)
            await lease.end()
        return result

    async def _wait(self, key: bytes, at: Any) -> None:
        if self._is_aside:
            import asyncio

            await asyncio.sleep(_LOOKS_S)
        else:
            await changed(self._db, key, at, self._hold / 3)

    async def _do(self, step: Callable[..., Coroutine[Any, Any, R]], *args: Any) -> R:
        if not self._is_aside:
            return await step(self._db, *args)
        import asyncio

        aside = asyncio.to_thread(lambda: finished(step(self._db, *args)))
        work = asyncio.get_running_loop().create_task(aside)
        try:
            return await asyncio.shield(work)
        except asyncio.CancelledError:  # the thread goes on: what undoes its step comes after it
            with suppress(Exception):
                await work
            raise


# -- steps (handles.py) ----------------------------------------------------------------------------


async def _get(db: Any, key: bytes) -> bytes | None:
    return cast("bytes | None", await done(db.get(key)))


async def _claim(db: Any, key: bytes, owner: bytes, hold_s: float) -> _Found:
    """The result; or who computes it, which is `owner` if nobody did."""

    async def work(transaction: Any) -> _Found:
        result = await done(transaction.get(key))
        if result is not None:
            return _Found(result, b"", None)
        at = transaction.position
        taken = await done(transaction.get(key + _CLAIM))
        if taken is None:
            transaction.put(key + _CLAIM, owner, hold_s)
        return _Found(None, taken or owner, at)

    return cast(_Found, await run(db, work, _FOR_EVER))


async def _keep(db: Any, key: bytes, owner: bytes, result: bytes, ttl: float | None) -> None:
    """Keep a result, if it is still the owner's to compute."""

    async def work(transaction: Any) -> None:
        if await done(transaction.get(key + _CLAIM)) == owner:
            transaction.put(key, result, ttl)
            transaction.delete(key + _CLAIM)

    await run(db, work, _FOR_EVER)


async def _give_up(db: Any, key: bytes, owner: bytes) -> None:
    await done(db.compare_and_set(key + _CLAIM, owner, None))


async def _forget(db: Any, key: bytes) -> bool:
    async def work(transaction: Any) -> bool:
        was_there = await done(transaction.get(key)) is not None
        transaction.delete(key)
        transaction.delete(key + _CLAIM)
        return was_there

    return bool(await run(db, work, _FOR_EVER))


# -- functions and arguments -----------------------------------------------------------------------


def _name_of(function: Callable[..., Any]) -> str:
    """What tells its results from those of others. Raises InvalidArgument: nothing does."""
    name = getattr(function, "__qualname__", "<")
    if name.endswith(("<", "<lambda>")):
        raise InvalidArgument(f"{function!r} has no name of its own: its results need name=")
    return f"{function.__module__}.{name}"


def _around(function: Callable[..., Any]) -> list[Any]:
    """The variables around an inner function that tell its results from another one's (M3)."""
    found: list[Any] = []
    code = getattr(function, "__code__", None)
    if code is None:
        return found  # it is C's
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError, InvalidType):  # nothing is in it yet, or it has no key
            if not isinstance(cell.cell_contents, list | set | dict):
                found.append(["", name, _form(cell.cell_contents, name)])
    return found


def _returned(function: Callable[..., Any]) -> Any:
    """The type of a function's results; JSON if it does not say."""
    try:
        return typing.get_type_hints(function).get("return", Any)
    except NameError as error:
        raise InvalidType(f"{function.__qualname__}: {error}; say value=") from error


_BY_REPR: Final = frozenset(("datetime", "decimal", "fractions", "pathlib", "uuid"))
"""Modules whose objects say all of themselves in their repr()."""


def _form(value: Any, name: str) -> Any:
    """An argument as JSON that is the same in every process, and another one's for no other."""
    kind = type(value)
    if value is None or kind in (bool, int, str):
        return value
    title = f"{kind.__module__}.{kind.__qualname__}"
    if kind is float:
        return [title, value.hex()]
    if kind is bytes:
        return [title, value.hex()]
    if kind in (list, tuple):
        return [title, [_form(item, name) for item in value]]
    if kind in (set, frozenset):
        return [title, sorted((_form(item, name) for item in value), key=_json)]
    if kind is dict:
        pairs = ([_form(key, name), _form(item, name)] for key, item in value.items())
        return [title, sorted(pairs, key=_json)]
    if isinstance(value, enum.Enum):
        return [title, value.name or value.value]  # flags of bits without names have none
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = dataclasses.fields(value)
        return [title, [[each.name, _form(getattr(value, each.name), name)] for each in fields]]
    if kind.__module__.partition(".")[0] in _BY_REPR:
        return [title, repr(value)]
    raise InvalidType(f"the argument {name} is of type {title}, which has no key: see ignore=")
