"""Refuses a write that bypasses the transaction or the batch whose block it is in.

    with db.transaction():
        db.put(key, value)  # would commit at once, and stay if the block raises

A block is the `with` statement of a transaction or a batch, or a function that run() calls. It
belongs to the thread, task or greenlet that has entered it, also by way of @contextmanager or an
ExitStack, and it guards its store, through every handle and keyspace. These writes go on:

* Those of other threads, tasks and processes.
* Those of a signal handler, a finalizer or a logging handler.
* Those of a generator's consumer, while the generator is suspended in the block. A test is the
  consumer of its pytest fixture.
* What memoize(), locks and taken jobs write for themselves, except a job's completion.
* What an adapter writes through a handle that it has opened itself.
* The commit of a batch. That is how a program writes beside a block. The commit of a nested block
  of a transaction is refused, because programs expect it to join the outer one.

A read that bypasses a transaction goes on too, but is noted so that it loses no update (beside.py).

Rule check-each-write: each method of a handle that writes calls check_write() before it changes
anything or waits, on the caller's thread or task. The hottest ones first test OPEN, which is empty
unless a block is open.

Not here: whether a call comes from inside a block (callers.py), and whether a transaction is of the
right store for a view or a queue (places.py).
Threading: any thread. Each use of OPEN is one operation of a set.
"""

from __future__ import annotations

import inspect
import signal
from collections.abc import Callable
from contextvars import ContextVar
from types import FrameType, MethodType
from typing import Final, Protocol, TypeAlias, TypeVar
from weakref import ref

from marram.api.handles.beside import ReadsBeside
from marram.api.handles.callers import BlockCaller, is_in, stack
from marram.api.handles.places import Placed, is_same_store
from marram.errors import InvalidArgument
from marram.foundation.arguments import to_bytes
from marram.foundation.env.forks import fork_count

F = TypeVar("F", bound=Callable[..., object])

Statement: TypeAlias = ref[MethodType]
"""The bound __exit__() of a `with` statement, which Python keeps until the statement ends."""

_MEMO: Final = ("marram.api.memo.claims", "marram.api.memo.results")
_RECIPES: Final = ("marram.api.locks.", *_MEMO, "marram.api.recipes.leases")
_OPENERS: Final = (*_RECIPES, "marram.adapters.")

OPEN: Final[set[ref[Block]]] = set()
"""This process's blocks that have not ended. Only its transaction or batch keeps a block alive."""

_entered: Final[ContextVar[tuple[ref[Block], ...]]] = ContextVar("marram_blocks", default=())
"""The blocks that were entered in this context, or in the one that it is a copy of."""


class Block(BlockCaller):
    """An open block. It begins on the caller's thread or task, and lasts until end().

    reads: the reads beside a transaction; None for a batch.
    """

    __slots__ = ("__weakref__", "_db", "_forks", "_ref", "_same", "_statement", "reads")

    def __init__(self, db: Placed, reads: ReadsBeside | None, statement: Statement | None) -> None:
        """statement: the block also ends with it."""
        super().__init__()
        self._db = db
        self.reads = reads
        # For each place of another handle that has written, this says whether it is the same store.
        self._same: dict[str, bool] = {}
        # hasattr() binds __exit__() too, and leaves a reference that is dead already.
        self._statement = statement if statement and statement() else None
        self._forks = fork_count()
        self._ref = ref(self, OPEN.discard)
        # This comes before a signal handler can raise: a dead reference has a hash only if it was
        # hashed while it lived.
        OPEN.add(self._ref)
        _entered.set((self._ref, *filter(OPEN.__contains__, _entered.get())))

    def end(self) -> None:
        """Let writes pass again; idempotent."""
        OPEN.discard(self._ref)
        self._generator = None

    def check(self, db: Placed) -> None:
        """Raise InvalidArgument if the caller's write through `db` would bypass this block.

        A closed handle is left to raise Closed.
        """
        is_own = db._resource is self._db._resource
        if (
            self.is_calling()
            and (is_own or self._guards(db._place[0]))
            and (self._statement is None or self._statement() is not None)
            and not (db._resource.is_closing or self._db._resource.is_closing)
            and self._forks == fork_count()
            and not _is_written_by(_RECIPES if is_own else _OPENERS)
            and self.is_inside()
            and not _is_in_hook()
        ):
            kind, name = ("batch", "b") if self.reads is None else ("transaction", "t")
            raise InvalidArgument(
                f"this write is inside a {kind}, but not part of it, so it would stay if the "
                f"{kind} failed; nothing was changed. To join the {kind} `{name}`, write "
                f"`{name}.put(key, value)`, `view.on({name}).put(key, value)` or "
                f"`queue.put(job, on={name})`. Transactions do not nest, so pass `{name}` to "
                "your helpers. Make any other write, such as a collection's, another keyspace's or "
                "a forget(), after the block. To write beside the block on purpose, use a batch of "
                "its own: `with db.batch() as beside: beside.put(key, value)`"
            )

    def _guards(self, place: str) -> bool:
        if place not in self._same:
            self._same[place] = is_same_store(place, self._db._place[0])
        return self._same[place]


class _Entered(Protocol):
    _statement: Statement | None


class _NotingExit:
    """The descriptor behind notes_statement()."""

    def __init__(self, method: Callable[..., object]) -> None:
        self._method = method

    def __get__(self, entered: _Entered | None, kind: object = None) -> Callable[..., object]:
        if entered is None:
            return self._method
        bound = MethodType(self._method, entered)
        entered._statement = ref(bound)
        return bound


def notes_statement(method: F) -> F:
    """Decorate __exit__(), so that a `with` statement sets `_statement` before it enters.

    A signal handler may raise in __exit__() before its first line, or at the end of __enter__().
    Nothing calls Block.end() then, and the program's next write would be refused.
    """
    return _NotingExit(method)  # type: ignore[return-value]


def check_write(db: Placed) -> None:
    """Raise InvalidArgument if the caller is inside a block on this handle's store."""
    if OPEN:
        for each in _entered.get():
            if (block := each()) is not None and each in OPEN:
                block.check(db)


def note_read(db: Placed, key: bytes) -> None:
    """Note a handle's read of a key in the caller's transactions. The caller tests OPEN first."""
    if _entered.get():
        key = to_bytes(key, "key")
        note_scan(db, key, key + b"\0")


def note_scan(db: Placed, start: bytes, stop: bytes | None) -> None:
    """Like note_read(), for the values in [start, stop)."""
    for each in _entered.get():
        if (block := each()) is not None and each in OPEN and block.reads is not None:
            place, keyspace = db._place
            if keyspace == block._db._place[1] and block._guards(place):
                block.reads.note(start, stop, is_inside=block.is_inside())


def _is_written_by(modules: tuple[str, ...]) -> bool:
    """Return whether one of these modules writes, and not a program's function that it calls."""
    for frame in stack():
        if is_in(frame, modules):
            return True
        if not is_in(frame, "marram."):
            break
    return False


def _is_in_hook() -> bool:
    """Return whether a signal handler, a finalizer or a logging handler writes.

    Such code cannot know that the block is open, and a finalizer's exception would be ignored.
    """
    handlers = map(signal.getsignal, signal.valid_signals())
    # A handler may be a functools.partial, which has its function in `func`.
    codes = {getattr(getattr(each, "func", each), "__code__", None) for each in handlers}
    return any(
        frame.f_code in codes
        or frame.f_code.co_name == "__del__"
        or frame.f_globals.get("__name__") in ("logging", "weakref")
        for frame in stack()
    ) or any(_was_given_its_caller(frame) for frame in stack() if not is_in(frame, "marram."))


def _was_given_its_caller(frame: FrameType) -> bool:
    """Recognize a signal handler by its last argument, also if it has uninstalled itself.

    Ask this last: before Python 3.13, reading a frame's variables keeps their values alive.
    """
    names, more, _, values = inspect.getargvalues(frame)
    rest = values.get(more or "")
    given = [*map(values.get, names), *(rest if type(rest) is tuple else ())]
    return frame.f_back is not None and any(each is frame.f_back for each in given)
