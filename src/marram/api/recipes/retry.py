"""run(): call a function in a transaction, and retry it after a conflict.

The function's writes are committed once or not at all, but its other effects happen once per
attempt. Only Conflict is retried, because it guarantees that nothing was written. OutcomeUnknown is
passed on to the caller.

Threading: as the handle; run() runs on both kinds (coroutines.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeVar

from marram.api.handles.operations import Operations
from marram.api.handles.readers import Transaction
from marram.api.recipes.coroutines import (
    AnyHandle,
    backoff,
    done,
    finished,
    pause,
)
from marram.errors import Conflict, InvalidArgument

T = TypeVar("T")

_PAUSE_S: Final = 0.001
_PAUSE_MAX_S: Final = 0.1


class Retrying(Operations):
    """The base of Handle that has run(), whose types cannot be generated from aio_retry.py."""

    __slots__ = ()

    def run(self, function: Callable[[Transaction], T], attempts: int = 50) -> T:
        """Call `function` with a transaction, commit it, and return the function's result.

            def deposit(t):
                balance = int(t.get(b"balance", b"0")) + 30
                t.put(b"balance", b"%d" % balance)
                return balance

            with marram.open("example") as db:
                print(db.run(deposit))  # 30

        After a conflict the function is called again, with a growing pause between attempts, so its
        other side effects must be safe to repeat. A write through the handle inside the function
        raises InvalidArgument.
        Raises Conflict if all `attempts` conflict. If the function raises, nothing is written and
        the exception is passed on.
        """
        result: T = finished(run(self, function, attempts, is_guarded=True))
        return result


async def run(
    db: AnyHandle,
    function: Callable[..., Any],
    attempts: int,
    reads: Sequence[bytes] = (),
    *,
    is_guarded: bool = False,
) -> Any:
    """Return the function's result once its transaction has committed.

    reads: keys that the function will get. A handle may fetch them as it opens the transaction.
    is_guarded: the function is the program's, so refuse its writes that bypass the transaction.

    Raises Conflict if all `attempts` conflict. If the function raises, the transaction is rolled
    back and the exception is passed on.
    """
    if not callable(function):
        raise InvalidArgument(f"run() takes a function of a transaction, not {function!r}")
    if attempts < 1:
        raise InvalidArgument(f"attempts must be at least 1, not {attempts!r}")
    pause_s = backoff(_PAUSE_S, _PAUSE_MAX_S)
    while True:
        attempts -= 1
        begun = db._transaction_with(reads)
        transaction = begun if isinstance(begun, Transaction) else await begun
        try:
            if is_guarded:
                transaction._begin_block()
            result = await done(function(transaction))
            await done(transaction.commit())
        except Conflict:
            await done(transaction.rollback())
            if not attempts:
                raise
            transaction._is_repeated = True
        except BaseException:
            await done(transaction.rollback())
            raise
        else:
            return result
        await pause(db, pause_s())
