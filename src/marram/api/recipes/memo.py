"""memoize(): cache the results of functions in a store, and compute each result only once.

A caller that finds no result writes a claim, computes the result, and stores it. Other callers, in
any process, see the claim and wait. The claim is a lease: if its owner dies, a waiter takes over.
If the store is too full for a claim, each caller computes the result for itself.

    marram-memo/NAME/VERSION/{ARGUMENTS}          the result, encoded as the return annotation says
    marram-memo/NAME/VERSION/{ARGUMENTS}/claim    the id of the caller that computes it, with a TTL

* Exceptions are not cached. An exception reaches its caller, and the next caller computes again.
* f(1), f(x=1) and f(1, y=<its default>) have the same key; 1, 1.0, True and "1" have four keys.
* Closure variables are part of the key, with the values they have when the function is decorated.
  That excludes lists, sets and dicts, which can change, and types without a key, such as a handle.
* forget() also discards a result that is still being computed.
* The caller that computes a result gets it decoded from its bytes, just as later callers do. A
  stored result that cannot be decoded was written by other code, and is computed again.

Threading: any thread, task or process. A blocking handle can also memoize a coroutine function; the
handle is then called on worker threads.
"""

from __future__ import annotations

import dataclasses
import enum
import inspect
import typing
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial, update_wrapper
from hashlib import blake2b
from itertools import count
from json.encoder import encode_basestring
from typing import (
    Any,
    Concatenate,
    Final,
    NamedTuple,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
    overload,
)
from urllib.parse import quote

from marram.api.handles.conditional import Outcome, Values
from marram.api.handles.operations import Operations
from marram.api.handles.writes import ttl_ms_of
from marram.api.recipes.codecs import REFUSALS, decoded, decoded_many, encoded, to_json, value_codec
from marram.api.recipes.leases import Lease, checked_ttl
from marram.api.recipes.retry import run
from marram.api.recipes.steps import (
    AnyHandle,
    AnyTransaction,
    changed,
    done,
    finished,
)
from marram.errors import Error, InvalidArgument, InvalidType, ServerError, StoreFull
from marram.foundation.arguments import LOCK_WAIT_S, Duration
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import Position
from marram.foundation.env import posix_env
from marram.foundation.env.forks import in_child, notice_fork

P = ParamSpec("P")
Q = ParamSpec("Q")
R = TypeVar("R")
R_co = TypeVar("R_co", covariant=True)

MEMO: Final = "marram-memo/"
"""The prefix of the keys of all results."""

_CLAIM: Final = b"/claim"
_SHORT_BYTES: Final = 256
_FOR_EVER: Final = 2**62
_POSITIONAL: Final = (inspect.Parameter.POSITIONAL_ONLY, inspect.Parameter.POSITIONAL_OR_KEYWORD)
_POLL_S: Final = 0.05  # the polling interval of a task that waits through a blocking handle

_computing: ContextVar[frozenset[Any]] = ContextVar("marram_computing", default=frozenset())
"""The results that this thread or task is computing. Waiting for one of them would deadlock."""


class Memoized(Protocol[P, R_co]):
    """A function whose results are cached in a store."""

    def __call__(self, *args: P.args, **kwargs: P.kwargs) -> R_co:
        """Return the cached result for these arguments, computing it first if there is none."""
        ...

    def forget(self, *args: P.args, **kwargs: P.kwargs) -> bool:
        """Delete the cached result for these arguments; return whether there was one."""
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
        """Delete the cached result for these arguments; return whether there was one."""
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
        """Return a wrapper that caches the results. Raises InvalidType, InvalidArgument."""
        results = _Results(self, function)
        if inspect.iscoroutinefunction(function):
            return _wrap_async(results, function)
        if not isinstance(self.db, Operations):
            raise InvalidType("an asynchronous handle memoizes only coroutine functions: async def")
        return _wrap(self.db, results, function)


def _wrap(db: Operations, results: _Results, function: Callable[..., Any]) -> Any:
    """Wrap a function. The wrapper is a real function, so it works as a method or in frameworks."""

    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return results.call(db, args, kwargs)

    def forget(*args: Any, **kwargs: Any) -> bool:
        return finished(results.forget(args, kwargs))

    return _with_methods(wrapper, function, forget, results.key)


def _wrap_async(results: _Results, function: Callable[..., Any]) -> Any:
    """Wrap a coroutine function."""

    async def wrapper(*args: Any, **kwargs: Any) -> Any:
        return await results.answer(args, kwargs)

    async def forget(*args: Any, **kwargs: Any) -> bool:
        return await results.forget(args, kwargs)

    return _with_methods(wrapper, function, forget, results.key)


def _with_methods(wrapper: Any, function: Any, forget: Any, key: Any) -> Any:
    wrapper = update_wrapper(wrapper, function)
    wrapper.forget, wrapper.key = forget, key
    return wrapper


_json: Final = partial(to_json, errors="surrogatepass")  # file names may contain surrogates


class _ClaimOutcome(NamedTuple):
    """The outcome of _claim(): the result, or else the claim's owner as of position `at`."""

    result: bytes | None
    owner: bytes
    at: Position | None


class _Results:
    """The results of one function."""

    def __init__(self, given: Memoize, function: Callable[..., Any]) -> None:
        self._db = given.db
        self._function = function
        self._ttl = None if given.ttl is None else checked_ttl(given.ttl)
        self._hold = checked_ttl(given.hold, "hold")
        # A task must not block its event loop, so steps on a blocking handle run on a thread.
        self._uses_thread = inspect.iscoroutinefunction(function) and not given.db._is_async
        name = given.name or _name_of(function)
        self._signature = inspect.signature(function)
        kinds = [each.kind for each in self._signature.parameters.values()]
        # The number of parameters, if each takes one positional argument.
        self._positional = len(kinds) if all(kind in _POSITIONAL for kind in kinds) else None
        self._ignored = frozenset(given.ignore)
        unknown = self._ignored - set(self._signature.parameters)
        if unknown:
            raise InvalidArgument(f"{name} has no argument {', '.join(sorted(unknown))} to ignore")
        first = next(iter(self._signature.parameters), "")
        if first in ("self", "cls") and first not in self._ignored:
            raise InvalidArgument(f"{name} is a method: its results need ignore=({first!r},)")
        kind = _return_type(function) if given.value is None else given.value
        self._values = value_codec(kind)
        self._closure_parts = list(map(_json, _closure_form(function)))
        self._heads = {name: b"[%b," % _json(name) for name in self._signature.parameters}
        version = quote(str(given.version), safe="")
        self._prefix = f"{MEMO}{quote(name, safe='.<>')}/{version}/".encode()

    def key(self, *args: Any, **kwargs: Any) -> bytes:
        """Return the key of the result for these arguments. Raises InvalidType."""
        arguments: Iterable[tuple[str, Any]]
        if not kwargs and len(args) == self._positional:  # HOT: bind() would double the time
            arguments = zip(self._signature.parameters, args, strict=True)
        else:
            bound = self._signature.bind(*args, **kwargs)
            bound.apply_defaults()
            arguments = bound.arguments.items()
        parts = self._closure_parts.copy()  # of a JSON array, which has [name, value] for each
        for name, value in arguments:
            if name not in self._ignored:
                parts.append(self._heads[name] + _argument_json(value, name) + b"]")
        digest = blake2b(b"[%b]" % b",".join(parts), digest_size=16).hexdigest()
        # The braces are a hash tag, which keeps a result and its claim on one shard.
        return b"%b{%b}" % (self._prefix, digest.encode())

    def call(self, db: Operations, args: Any, kwargs: Any) -> Any:
        """answer() for a plain function. HOT: it needs no coroutine unless callers meet."""
        key = self.key(*args, **kwargs)
        stored = db.get(key)
        if stored is not None:
            try:
                return self._decoded(stored, key)
            except WrongType:
                pass
        elif (made := self._compute_at_once(db, key, args, kwargs)) is not None:
            return self._decoded(made, key)
        return finished(self._answer(key, stored, args, kwargs))

    async def answer(self, args: Any, kwargs: Any) -> Any:
        """Return the result of a call: the stored one, another caller's, or one computed here."""
        key = self.key(*args, **kwargs)
        return await self._answer(key, await self._do(_get, key), args, kwargs)

    async def _answer(self, key: bytes, stored: bytes | None, args: Any, kwargs: Any) -> Any:
        while True:
            result, is_ours = await self._result(key, stored, args, kwargs)
            try:
                return self._decoded(result, key)
            except WrongType:
                if is_ours:
                    raise
                await self._do(_forget, key)  # other code wrote it: compute it again
                stored = None

    def _decoded(self, result: bytes, key: bytes) -> Any:
        if len(result) < _SHORT_BYTES:
            try:
                (value,) = decoded_many(self._values, [result])  # HOT: json.loads() starts slowly
                return value
            except REFUSALS:
                pass
        return decoded(self._values, result, key)

    def _compute_at_once(self, db: Operations, key: bytes, args: Any, kwargs: Any) -> bytes | None:
        """Claim, compute and store a result, with two commits; None if the claim is refused."""
        claim, owner = key + _CLAIM, _owner_ids.new()
        try:
            try:
                if not _commit(db, {key: None, claim: None}, {claim: owner}, self._hold):
                    return None
            except (StoreFull, ServerError):  # a server of release 0.2 lacks the command
                return None
            with _Computing(self, key, owner):
                made = self._function(*args, **kwargs)
                if hasattr(made, "__await__"):
                    made = finished(done(made))
                result = encoded(self._values, made, "result")
                try:
                    _commit(db, {claim: owner}, {key: result, claim: None}, self._ttl)
                except (StoreFull, InvalidArgument):  # there is no room for it, or it is too long
                    db.compare_and_set(claim, owner, None)
        except BaseException:  # also if the claim was interrupted: it may have committed
            with suppress(Error):
                db.compare_and_set(claim, owner, None)
            raise
        return result

    async def _result(
        self, key: bytes, result: bytes | None, args: Any, kwargs: Any
    ) -> tuple[bytes, bool]:
        """Return the encoded result, and whether this call computed it. result: the stored one."""
        while result is None:
            owner = _owner_ids.new()
            try:
                try:
                    found = await self._do(_claim, key, owner, self._hold)
                except StoreFull:  # no room for a claim: each caller computes its own result
                    found = _ClaimOutcome(
                        None, b"" if (id(self), key) in _computing.get() else owner, None
                    )
                if found.owner == owner:
                    return await self._compute(key, owner, args, kwargs), True
            except BaseException:  # also if _claim() was interrupted: it may have committed
                with suppress(Error):
                    await self._do(_release_claim, key, owner)
                raise
            result = found.result
            if result is None:
                if not found.owner or found.owner in _computing.get():
                    raise InvalidArgument("the function needs its own result for these arguments")
                await self._wait(key, found.at)
                result = await self._do(_get, key)
        return result, False

    async def forget(self, args: Any, kwargs: Any) -> bool:
        """Delete a result and its claim, so that a running computation is not stored either."""
        return await self._do(_forget, self.key(*args, **kwargs))

    async def _compute(self, key: bytes, owner: bytes, args: Any, kwargs: Any) -> bytes:
        with _Computing(self, key, owner):
            made = await done(self._function(*args, **kwargs))
            result = encoded(self._values, made, "result")
            try:
                await self._do(_store_result, key, owner, result, self._ttl)
            except (StoreFull, InvalidArgument):  # there is no room for it, or it is too long
                await self._do(_release_claim, key, owner)
        return result

    async def _wait(self, key: bytes, at: Position | None) -> None:
        if self._uses_thread:
            import asyncio

            await asyncio.sleep(_POLL_S)
        else:
            await changed(self._db, key, at, self._hold / 3)

    def _do(self, step: Callable[..., Awaitable[R]], *args: Any) -> Awaitable[R]:
        return self._do_on_thread(step, *args) if self._uses_thread else step(self._db, *args)

    async def _do_on_thread(self, step: Callable[..., Awaitable[R]], *args: Any) -> R:
        import asyncio

        in_thread = asyncio.to_thread(lambda: finished(step(self._db, *args)))
        work = asyncio.get_running_loop().create_task(in_thread)
        try:
            return await asyncio.shield(work)
        except asyncio.CancelledError:  # the thread runs on; wait, so that cleanup comes after it
            with suppress(Exception):
                await work
            raise


class _Computing:
    """A `with` block in which a claim is renewed, and waiting for its result is refused."""

    __slots__ = ("_before", "_claim", "_lease", "_marks")

    def __init__(self, results: _Results, key: bytes, owner: bytes) -> None:
        self._lease = Lease(results._db, results._hold)
        self._claim = key + _CLAIM
        self._marks = {owner, (id(results), key)}

    def __enter__(self) -> None:
        self._lease.keep(self._claim)
        self._before = _computing.set(_computing.get() | self._marks)

    def __exit__(self, *_: object) -> None:
        _computing.reset(self._before)
        self._lease.end()


class _OwnerIds:
    """Ids for claims. HOT: they count from a random number, because randomness is a system call."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start at another number, as a forked child must."""
        self._numbers = count(int.from_bytes(posix_env().random_bytes(8)))

    def new(self) -> bytes:
        """Return an id that no other claim has."""
        notice_fork()
        return b"%016x" % next(self._numbers)


_owner_ids: Final = _OwnerIds()
in_child(_owner_ids.reset)


def _commit(db: Operations, expected: Values, writes: Values, ttl: float | None) -> Outcome:
    """commit_if(), with a time to live for the keys that it puts."""
    return db._commit_if(expected, writes, None, ttl_ms_of(ttl), LOCK_WAIT_S, None)


# -- steps (steps.py) ------------------------------------------------------------------------------


def _get(db: AnyHandle, key: bytes) -> Awaitable[bytes | None]:
    return done(db.get(key))


async def _claim(db: AnyHandle, key: bytes, owner: bytes, hold_s: float) -> _ClaimOutcome:
    """Return the result, or else the claim's owner. If there is no claim, claim it for `owner`."""
    if await done(db.compare_and_set(key + _CLAIM, None, owner, ttl=hold_s)):
        result = await _get(db, key)  # another caller may have finished just now
        if result is not None:
            await _release_claim(db, key, owner)
        return _ClaimOutcome(result, owner if result is None else b"", None)

    async def work(transaction: AnyTransaction) -> _ClaimOutcome:
        result = await done(transaction.get(key))
        if result is not None:
            return _ClaimOutcome(result, b"", None)
        at = transaction.position
        taken = await done(transaction.get(key + _CLAIM))
        if taken is None:
            transaction.put(key + _CLAIM, owner, hold_s)
        return _ClaimOutcome(None, taken or owner, at)

    outcome: _ClaimOutcome = await run(db, work, _FOR_EVER)
    return outcome


async def _store_result(
    db: AnyHandle, key: bytes, owner: bytes, result: bytes, ttl: float | None
) -> None:
    """Store a result and delete the claim, unless `owner` has lost the claim."""

    async def work(transaction: AnyTransaction) -> None:
        if await done(transaction.get(key + _CLAIM)) == owner:
            transaction.put(key, result, ttl)
            transaction.delete(key + _CLAIM)

    await run(db, work, _FOR_EVER)


async def _release_claim(db: AnyHandle, key: bytes, owner: bytes) -> None:
    await done(db.compare_and_set(key + _CLAIM, owner, None))


async def _forget(db: AnyHandle, key: bytes) -> bool:
    async def work(transaction: AnyTransaction) -> bool:
        was_there = await done(transaction.get(key)) is not None
        transaction.delete(key)
        transaction.delete(key + _CLAIM)
        return was_there

    return bool(await run(db, work, _FOR_EVER))


# -- functions and arguments -----------------------------------------------------------------------


def _name_of(function: Callable[..., Any]) -> str:
    """Return the name that identifies a function in keys. Raises InvalidArgument if it has none."""
    name = getattr(function, "__qualname__", "<")
    if name.endswith(("<", "<lambda>")):
        raise InvalidArgument(f"{function!r} has no name of its own: its results need name=")
    return f"{function.__module__}.{name}"


def _closure_form(function: Callable[..., Any]) -> list[Any]:
    """Return the closure variables that are part of the key, in their canonical form."""
    found: list[Any] = []
    code = getattr(function, "__code__", None)
    if code is None:
        return found  # not a Python function
    for name, cell in zip(code.co_freevars, function.__closure__ or (), strict=True):
        with suppress(ValueError, InvalidType):  # the cell is empty, or the type has no key
            if not isinstance(cell.cell_contents, list | set | dict):
                found.append(["", name, _canonical(cell.cell_contents, name)])
    return found


def _return_type(function: Callable[..., Any]) -> Any:
    """Return a function's return annotation, or Any (stored as JSON) if it has none."""
    try:
        return typing.get_type_hints(function).get("return", Any)
    except NameError as error:
        raise InvalidType(f"{function.__qualname__}: {error}; pass value=") from error


_BY_REPR: Final = frozenset(("datetime", "decimal", "fractions", "pathlib", "uuid"))
"""Modules whose objects are fully described by their repr()."""


def _argument_json(value: Any, name: str) -> bytes:
    """Return the JSON of an argument's canonical form."""
    kind = type(value)
    if kind is int:  # HOT: the encoder takes microseconds to start
        return b"%d" % value
    if kind is str:
        return encode_basestring(value).encode(errors="surrogatepass")
    return _json(_canonical(value, name))


def _canonical(value: Any, name: str) -> Any:
    """Return an argument's canonical form: JSON that is unique to it, and equal in all processes.

    name: the argument's name, for the error. Raises InvalidType if the type is not supported.
    """
    kind = type(value)
    if value is None or kind in (bool, int, str):
        return value
    title = f"{kind.__module__}.{kind.__qualname__}"
    if kind is float:
        return [title, value.hex()]
    if kind is bytes:
        return [title, value.hex()]
    if kind in (list, tuple):
        return [title, [_canonical(item, name) for item in value]]
    if kind in (set, frozenset):
        return [title, sorted((_canonical(item, name) for item in value), key=_json)]
    if kind is dict:
        pairs = ([_canonical(key, name), _canonical(item, name)] for key, item in value.items())
        return [title, sorted(pairs, key=_json)]
    if isinstance(value, enum.Enum):
        return [title, value.name or value.value]  # a Flag with only unnamed bits has no name
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        fields = dataclasses.fields(value)
        return [
            title,
            [[each.name, _canonical(getattr(value, each.name), name)] for each in fields],
        ]
    if kind.__module__.partition(".")[0] in _BY_REPR:
        return [title, repr(value)]
    raise InvalidType(f"the argument {name} is of type {title}, which has no key: see ignore=")
