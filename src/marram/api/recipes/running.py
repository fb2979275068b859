"""run(): a function with a transaction, called again until it has won its race.

U1  what the function wrote is committed once, or not at all. What else it does happens once a try.
U2  only Conflict is tried again: nothing was written then. OutcomeUnknown is the caller's to judge.

Threading: a step (handles.py).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from marram.api.recipes.steps import done, growing, pause
from marram.errors import Conflict, InvalidArgument

_PAUSE_S: Final = 0.001
_PAUSE_MAX_S: Final = 0.1


async def run(db: Any, function: Callable[[Any], Any], attempts: int) -> Any:
    """What the function returns, once its transaction is committed.

    Raises Conflict: it lost `attempts` races; and whatever the function does: nothing is written.
    """
    if not callable(function):
        raise InvalidArgument(f"run() takes a function of a transaction, not {function!r}")
    if attempts < 1:
        raise InvalidArgument(f"attempts must be at least 1, not {attempts!r}")
    pause_s = growing(_PAUSE_S, _PAUSE_MAX_S)
    while True:
        attempts -= 1
        transaction = await done(db.transaction())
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
