"""Notices a transaction or a batch that a program opens, and then bypasses.

    with db.transaction():
        db.put(key, value)  # commits at once, and stays if the block raises

The handle does not join the transaction, because a program may write beside one on purpose. But if
the transaction also ends unused, it has protected nothing, and the program gets a warning.

Rule note-each-write: each method of a handle that writes calls note_write(), on the caller's
thread. The hottest ones first test OPEN, which is empty unless a transaction or a batch is open.

Only the writes of the thread or task that opened it count, and those of the tasks that it starts.

Threading: any thread. Each use of OPEN is one operation of a set.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Final, Protocol
from weakref import ref

from marram.api.handles.warning import warn
from marram.foundation.env.resource import Resource


class OfStore(Protocol):
    """A handle. All keyspaces of one open() or connect() have the same resource."""

    @property
    def _resource(self) -> Resource: ...


class Block(Protocol):
    """A transaction or a batch."""

    @property
    def _db(self) -> OfStore: ...


OPEN: Final[set[ref[Block]]] = set()
"""This process's blocks that have neither ended nor been bypassed. Nothing keeps them alive."""

_opened_here: Final[ContextVar[tuple[ref[Block], ...]]] = ContextVar("marram_blocks", default=())


def note_opening(block: Block) -> ref[Block]:
    """Begin to notice this thread's or task's writes; return what note_end() takes."""
    mark = ref(block, OPEN.discard)
    _opened_here.set((mark, *OPEN.intersection(_opened_here.get())))
    OPEN.add(mark)
    return mark


def note_write(db: OfStore) -> None:
    """Record that this thread or task writes through a handle."""
    if OPEN:
        for mark in OPEN.intersection(_opened_here.get()):
            block = mark()
            if block is not None and block._db._resource is db._resource:
                OPEN.discard(mark)


def note_end(mark: ref[Block] | None) -> bool:
    """Stop noticing writes; return whether there was one. mark: None if none were noticed."""
    is_bypassed = mark is not None and mark not in OPEN
    OPEN.discard(mark)
    return is_bypassed


def warn_of_unused(kind: str) -> None:
    """Warn of a block that was bypassed, and not used. kind: "transaction" or "batch"."""
    name = kind[0]
    warn(
        f"this {kind} was not used, and the writes through the handle meanwhile were not part of "
        f"it: each was committed by itself. Write `with db.{kind}() as {name}:`, and then "
        f"`{name}.put(key, value)`, or for a dict `view.on({name}).put(key, value)`"
    )
