"""run(): call a function in a transaction, and retry it after a conflict.

The function's writes are committed once or not at all, but its other effects happen once per
attempt. Only Conflict is retried, because it guarantees that nothing was written. OutcomeUnknown is
passed on to the caller.

Threading: as the handle; run() is a step (steps.py).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from marram.api.recipes.steps import backoff, done, pause
from marram.errors import Conflict, InvalidArgument

_PAUSE_S: Final = 0.001
_PAUSE_MAX_S: Final = 0.1


async def run(
    db: Any, function: Callable[[Any], Any], attempts: int, reads: Sequence[bytes] = ()
) -> Any:
    """Return the function's result once its transaction has committed.

    reads: keys that the function will get. A handle may fetch them as it opens the transaction.

    Raises Conflict if all `attempts` conflict. If the function raises, the transaction is rolled
    back and the exception is passed on.
    """
    if not callable(function):
        raise InvalidArgument(f"run() takes a function of a transaction, not {function!r}")
    if attempts < 1:
        raise InvalidArgument(f"attempts must be at least 1, not {attempts!r}")
    pause_s = backoff(_PAUSE_S, _PAUSE_MAX_S)
    prefetches = reads and hasattr(db, "_transaction_with")
    while True:
        attempts -= 1
        transaction = await done(db._transaction_with(reads) if prefetches else db.transaction())
        try:
            result = await done(function(transaction))
            await done(transaction.commit())
        except Conflict:
            await done(transaction.rollback())
            if not attempts:
                raise
        except BaseException:
            await done(transaction.rollback())
            raise
        else:
            return result
        await pause(db, pause_s())
