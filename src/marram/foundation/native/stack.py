"""Whether the calling thread is far enough from Python's recursion limit to begin a call.

A RecursionError can strike at any call, also at the one that would release a lock or finish a
change. No `finally` is safe from it.

Rule stack-first: a user's call checks for room before it locks, changes or sends anything. What it
calls after that does not check again, and neither does clean-up. A recipe, whose clean-up is made
of such calls, asks for twice the room.

Compiled, this reads the interpreter's counters. The fallback has to try.

Threading: any thread.
"""

from __future__ import annotations

import sys
from typing import Final, TypeAlias

_Kinds: TypeAlias = "type | tuple[_Kinds]"

FRAMES: Final = 50
"""The room for one call. tests/api/test_deep_stack.py tries each kind of call with just that."""

TOO_DEEP: Final = "too close to the recursion limit for a call of marram, which has changed nothing"


def _nested(depth: int) -> _Kinds:
    kinds: _Kinds = int
    for _ in range(depth):
        kinds = (kinds,)
    return kinds


# isinstance() recurses into nested tuples, ten times as fast as a function into itself.
_NESTED: Final = [_nested(times * FRAMES) for times in range(3)]
_COUNTS_C_APART: Final = sys.version_info >= (3, 12)


def check_stack(times: int = 1) -> None:
    """Raise RecursionError unless there is room for FRAMES more frames; or, with 2, twice that."""
    try:
        isinstance(0, _NESTED[times])
    except RecursionError:
        raise RecursionError(TOO_DEEP) from None
    if _COUNTS_C_APART:
        try:
            sys._getframe(sys.getrecursionlimit() - times * FRAMES)
        except ValueError:  # the stack is not that deep
            return
        raise RecursionError(TOO_DEEP)
