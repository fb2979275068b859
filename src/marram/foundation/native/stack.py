"""Whether the calling thread is far enough from Python's recursion limit to begin a call.

A RecursionError can strike at any call, also at the one that would release a lock or finish a
change. No `finally` is safe from it.

Rule stack-first: a user's call runs check_stack() before it locks, changes or sends anything. The
code that it calls afterwards does not check again, and neither does clean-up. A recipe checks for
twice as many frames, because its clean-up consists of calls that check.

The compiled version reads the interpreter's recursion counters. The fallback tests by recursing.

Threading: any thread.
"""

from __future__ import annotations

import sys
from typing import Final, TypeAlias

_Kinds: TypeAlias = "type | tuple[_Kinds]"

FRAMES: Final = 50
"""The stack frames that one call may need.

tests/api/test_deep_stack.py runs each kind of call with only this many left.
"""

TOO_DEEP: Final = "too close to the recursion limit for a call of marram, which has changed nothing"


def _nested(depth: int) -> _Kinds:
    kinds: _Kinds = int
    for _ in range(depth):
        kinds = (kinds,)
    return kinds


# isinstance() recurses into nested tuples, which is ten times as fast as a recursive function.
_NESTED: Final = [_nested(times * FRAMES) for times in range(3)]
_COUNTS_C_APART: Final = sys.version_info >= (3, 12)


def check_stack(times: int = 1) -> None:
    """Raise RecursionError unless `times` * FRAMES more frames fit the stack. times: 1 or 2."""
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
