"""run(function, once=name): a transaction that takes effect once, however often it is called.

    marram-once/NAME    the marker: the function's result in the format "auto", with a TTL. An
                        empty marker says that the name is unused

Each attempt reads the marker first, and calls the function only if the name is unused. It then
puts the marker in the same commit as the function's writes. So of all attempts with one name, at
most one commits: each other attempt finds the marker, or conflicts on it.

After an OutcomeUnknown the commit may still be in flight, so a missing marker proves nothing. The
call therefore commits an empty marker, on which that commit would conflict. Only then does it make
another attempt, whose errors again mean that nothing was written.

Not here: the retries after a conflict (retry.py). Eviction spares the markers
(storage/store/room/eviction.py), and views hide them (typed/coding.py).
Threading: each object by one thread or task; the coroutines run on both kinds (coroutines.py).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Any, Final

from marram.api.codecs import auto
from marram.api.codecs.plain import NotPlain
from marram.api.recipes.coroutines import AnyHandle, AnyTransaction, backoff, countdown, done, pause
from marram.api.recipes.passing import is_passing
from marram.errors import (
    CrossSlot,
    Error,
    InvalidArgument,
    InvalidType,
    OutcomeUnknown,
    ServerError,
)
from marram.foundation.arguments import FOR_EVER_S, Duration, check_seconds
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.position import PartPosition
from marram.foundation.coding.slots import slot_of_range

ONCE: Final = b"marram-once/"
"""The prefix of all markers."""

# After an OutcomeUnknown, a call waits this long for a store that is away.
_SETTLE_S: Final = 30.0
_PAUSE_S: Final = 0.01
_PAUSE_MAX_S: Final = 0.5

Work = Callable[[AnyTransaction], Awaitable[Any]]
Commit = Callable[[Work], Awaitable[Any]]
"""Calls its argument in a transaction, and retries that after conflicts."""


class Once:
    """One call of run() with a name."""

    def __init__(
        self, db: AnyHandle, function: Callable[..., Any], name: str, keep: Duration
    ) -> None:
        """Raises InvalidType, InvalidArgument."""
        if not isinstance(name, str):
            raise InvalidType(f'once must be a str, such as "payment/123", not {name!r:.60}')
        if not name:
            raise InvalidArgument("once must not be empty: give each operation a name of its own")
        self._db = db
        self._function = function
        self._name = name
        self._key = ONCE + name.encode(errors="surrogatepass")
        self._keep_s = check_seconds(keep, "keep") / 1000
        # This gives the seconds for which the marker of the last attempt is sure to last.
        self._kept_s: Callable[[], float] = lambda: FOR_EVER_S
        self._transaction: AnyTransaction | None = None

    async def run(self, commit: Commit, commit_own: Commit) -> Any:
        """Return the result of the one attempt with this name that commits.

        commit: has the program's options. commit_own: has none, and is for the empty marker.
        """
        left_s = None
        while True:
            try:
                return await commit(self._attempt)
            except OutcomeUnknown as error:
                t = self._transaction
                is_the_functions = t is not None and t._awaits_marker
                if is_the_functions or (left_s and left_s() <= 0):
                    raise
                left_s = left_s or countdown(_SETTLE_S)
                marker = await self._settle(error, left_s, commit_own)
                if t is not None:
                    t._is_repeated = True
                if marker:
                    return self._result_in(marker)
            except CrossSlot as error:
                raise CrossSlot(
                    f"{error}. The name of once= must have the {{tag}} of the transaction's keys, "
                    f'as in "{{cart:7}}/checkout"; it is {self._name!r}'
                ) from error

    async def _attempt(self, t: AnyTransaction) -> Any:
        self._transaction = t
        if marker := await self._marker(t):
            return self._result_in(marker)
        # Without this check, a name without a tag would work only if it fell into the right shard.
        if isinstance(t.position, PartPosition) and slot_of_range(self._key, None, None) is None:
            raise CrossSlot("the cluster has several shards")
        t._awaits_marker = True
        result = await done(self._function(t))
        t._awaits_marker = False
        # A function that has rolled back leaves the name unused.
        if not t._has_ended:
            t.put(self._key, _marker_of(result), self._keep_s)
        # Half of the time leaves room for a store whose clock is not in step with this one.
        self._kept_s = countdown(self._keep_s / 2, self._db._clock)
        return result

    async def _settle(
        self, unknown: OutcomeUnknown, left_s: Callable[[], float], commit: Commit
    ) -> bytes:
        """Return the marker. It is empty if the unknown commit has not happened, and never will."""
        pause_s = backoff(_PAUSE_S, _PAUSE_MAX_S)
        while True:
            try:
                marker: bytes = await commit(self._fence)
            except Error as error:
                # Passed on as it is, the error would tell the caller that nothing has changed.
                if not is_passing(error) or left_s() <= 0:
                    raise OutcomeUnknown(
                        f"the commit of {self._name!r} may have happened ({unknown}), and run() "
                        f"could not find out: {error}. A call with the same name does not repeat "
                        "it while its marker is kept"
                    ) from error
            else:
                return marker
            await pause(self._db, pause_s())

    async def _fence(self, t: AnyTransaction) -> bytes:
        if marker := await self._marker(t):
            return marker
        if self._kept_s() <= 0:
            raise Error("its marker may have expired, so give a longer keep=")
        t.put(self._key, b"", self._keep_s)
        return b""

    async def _marker(self, t: AnyTransaction) -> bytes | None:
        try:
            return await done(t.get(self._key))
        except ServerError as error:
            if error.code != "NOPERM":
                raise
            raise ServerError(f"{error}; once= needs the rule ~{ONCE.decode()}*") from None

    def _result_in(self, marker: bytes) -> Any:
        try:
            return auto.decode(marker)
        except ValueError as error:
            raise WrongType(
                f"{self._name!r} has been committed, but its result cannot be read: {error}"
            ) from error


def _marker_of(result: object) -> bytes:
    """Encode a function's result. Raises InvalidType."""
    try:
        return auto.encode(result)
    except (ValueError, TypeError, RecursionError) as error:
        # The codec's own message advises another format, which run() does not take.
        cause = f"it has a {error.kind.__name__}" if isinstance(error, NotPlain) else error
        raise InvalidType(
            f"once= cannot store the function's result, so nothing was written: {cause}. Return "
            "plain data, such as a key, a number or a dict"
        ) from None
