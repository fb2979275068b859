"""Refuses a write that bypasses the transaction or the batch whose block it is in.

    with db.transaction():
        db.put(key, value)  # would commit at once, and stay if the block raises

A block is the `with` statement of a transaction or a batch, or a function that run() calls. It
belongs to the thread, task or greenlet that has entered it, also by way of @contextmanager or an
ExitStack, and it guards the keyspace of its handle. These writes go on:

* Those of other threads, tasks and processes, and those of a signal handler.
* Those of a generator's consumer, while the generator is suspended in the block. A test is the
  consumer of its pytest fixture.
* What memoize(), locks and taken jobs write for themselves.
* The commit of another transaction or batch. That is how a program writes beside a block.

Rule check-each-write: each method of a handle that writes calls check_write() before it changes
anything or waits, on the caller's thread or task. The hottest ones first test OPEN, which is empty
unless a block is open.

Not here: whether a transaction is of the right store for a view or a queue (places.py).
Threading: any thread. Each use of OPEN is one operation of a set.
"""

from __future__ import annotations

import inspect
import signal
import sys
from collections.abc import Iterator
from contextvars import ContextVar
from types import FrameType
from typing import Final
from weakref import ref

from marram.api.handles.places import Placed
from marram.errors import InvalidArgument
from marram.foundation.env.forks import fork_count

_RECIPES: Final = ("marram.api.locks.", "marram.api.memo.", "marram.api.recipes.leases")
_GENERATOR: Final = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
# A generator can yield in a block only if it has entered the block itself, or through wrappers. So
# only this many frames are searched, because each costs the block's beginning 0.15 us.
_WRAPPER_FRAMES: Final = 20

OPEN: Final[set[ref[Block]]] = set()
"""This process's blocks that have not ended. Only its transaction or batch keeps a block alive."""

_entered: Final[ContextVar[tuple[ref[Block], ...]]] = ContextVar("marram_blocks", default=())
"""The blocks that were entered in this context, or in the one that it is a copy of."""

_probe: Final[ContextVar[None]] = ContextVar("marram_probe")
"""Only its tokens are used; see Block._is_own_context()."""


class Block:
    """An open block. It begins on the caller's thread or task, and lasts until end()."""

    __slots__ = ("__weakref__", "_db", "_forks", "_generator", "_kind", "_ref", "_token")

    def __init__(self, db: Placed, kind: str) -> None:
        """kind: "transaction" or "batch"."""
        self._db = db
        self._kind = kind
        self._forks = fork_count()
        self._generator = _running_generator()
        self._token = _probe.set(None)
        self._ref = ref(self, OPEN.discard)
        _entered.set((self._ref, *filter(OPEN.__contains__, _entered.get())))
        OPEN.add(self._ref)

    def end(self) -> None:
        """Let writes pass again; idempotent."""
        OPEN.discard(self._ref)
        self._generator = None

    def check(self, db: Placed) -> None:
        """Raise InvalidArgument if the caller's write through `db` would bypass this block.

        A closed handle is left to raise Closed.
        """
        if (
            db._resource is self._db._resource
            and self._is_own_context()
            and db._place[1] == self._db._place[1]
            and not db._resource.is_closing
            and self._forks == fork_count()
            and not _is_for_recipe()
            and (self._generator is None or self._generator in _stack())
            and not _is_in_signal_handler()
        ):
            kind, name = self._kind, self._kind[0]
            raise InvalidArgument(
                f"this write is inside a {kind}, but not part of it, so it would stay if the "
                f"{kind} failed; nothing was changed. To join the {kind} `{name}`, write "
                f"`{name}.put(key, value)`, `view.on({name}).put(key, value)` or "
                f"`queue.put(job, on={name})`. Make any other write, such as a collection's, after "
                "the block. To write beside the block on purpose, use a batch of its own: "
                "`with db.batch() as beside: beside.put(key, value)`"
            )

    def _is_own_context(self) -> bool:
        """Return whether the caller is on the thread, task or greenlet that entered the block.

        Each of these has its own context, whatever library runs it. A task that was started in the
        block has a copy with the same values, but a token can be reset only in the original.
        """
        try:
            _probe.reset(self._token)
        except (ValueError, RuntimeError):
            return False
        self._token = _probe.set(None)
        return True


def check_write(db: Placed) -> None:
    """Raise InvalidArgument if the caller is inside a block on this handle's keyspace."""
    if OPEN:
        for each in _entered.get():
            if (block := each()) is not None and each in OPEN:
                block.check(db)


def _running_generator() -> FrameType | None:
    """Return the innermost generator on the stack that may yield to a consumer.

    The generator of a @contextmanager yields to the body of a block instead, so it does not count.
    """
    frame = sys._getframe(2)
    for _ in range(_WRAPPER_FRAMES):
        if (caller := frame.f_back) is None:
            break
        if frame.f_code.co_flags & _GENERATOR and not _is_in(caller, "contextlib"):
            return frame
        frame = caller
    return None


def _is_for_recipe() -> bool:
    """Return whether a recipe writes, and not a function of the program that the recipe calls."""
    for frame in _stack():
        if _is_in(frame, _RECIPES):
            return True
        if not _is_in(frame, "marram."):
            break
    return False


def _is_in_signal_handler() -> bool:
    """Return whether a handler has interrupted the block. It cannot know that the block is open."""
    handlers = map(signal.getsignal, signal.valid_signals())
    # A handler may be a functools.partial, which has its function in `func`.
    codes = {getattr(getattr(each, "func", each), "__code__", None) for each in handlers}
    return any(frame.f_code in codes for frame in _stack())


def _stack() -> Iterator[FrameType]:
    """Yield the frames of the present call, the innermost first."""
    frame: FrameType | None = sys._getframe(1)
    while frame is not None:
        yield frame
        frame = frame.f_back


def _is_in(frame: FrameType, modules: str | tuple[str, ...]) -> bool:
    return str(frame.f_globals.get("__name__")).startswith(modules)
