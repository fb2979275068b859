"""An interface, the data that it changes or reads, and the record of its call in one situation.

Each call that writes has data of its own, which it changes from OLD to NEW. All calls that read
share two keys and a queue. The situation itself changes those, in one batch: *the change*
sets both keys from BEFORE to AFTER, and adds a second job.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, Flag, auto
from typing import TYPE_CHECKING, Any, NamedTuple

if TYPE_CHECKING:
    from tests.system.guarantees.trial import Caller

OLD, NEW = b"old", b"new-and-longer"
BEFORE, AFTER, MISSING = b"v-before", b"v-after", b"missing"

# One hash tag keeps all keys in the slot of the queue.
QUEUE = "g"
SHARED = b"{g}shared:"
FIRST, SECOND = SHARED + b"a", SHARED + b"b"
FENCE = SHARED + b"z"
"""The key that is written last, so that a feed knows when it has had all changes."""
EXPIRED = b"{g}brief"
"""A key that has expired, or was never set. Its deletion is not in the log."""
USER, PASSWORD = "app", "secret"


class Trait(Flag):
    """What an interface does. It has one of the first four, and any of the others."""

    WRITES = auto()
    READS = auto()
    TENDS = auto()  # it reports statistics or writes files, and neither shows nor changes a key
    OPERATES = auto()  # it changes a server's role, so it is called only where it must be refused

    LEVEL = auto()  # it can ask for an ack level
    CHECKS = auto()  # it writes only if FIRST is still BEFORE
    FREES = auto()  # a full store admits it
    POSITION = auto()  # it can ask for a state at or after a position
    SCANS = auto()  # it reads a range or a snapshot
    EARLY = auto()  # it reads from a snapshot that it has opened before the situation
    FOLLOWS = auto()  # it keeps a copy up to date, until it has seen FENCE
    LATE = auto()  # its last step comes after the situation
    NOTIFIES = auto()  # it follows the keyspace notifications of one server
    LOCAL = auto()  # it is about one server, whose data may be behind
    COPIES = auto()  # it makes a backup or another copy, and shows what that holds
    CHECKPOINTS = auto()  # its copy needs a checkpoint of the store
    LOCKS = auto()  # it takes the write lock, and so is called last
    ONE_SHARD = auto()  # it covers only the keys of the shard that it is sent to
    ANY_NODE = auto()  # every node of a cluster answers it, for all shards
    KEYLESS = auto()  # a user's key patterns do not limit it
    RELAYS = auto()  # it needs a cluster
    DIRECTORY = auto()  # it opens a directory, and does not connect to a server


WRITES, READS, TENDS, OPERATES = Trait.WRITES, Trait.READS, Trait.TENDS, Trait.OPERATES
LEVEL, CHECKS, FREES, POSITION = Trait.LEVEL, Trait.CHECKS, Trait.FREES, Trait.POSITION
SCANS, EARLY, FOLLOWS, LOCAL = Trait.SCANS, Trait.EARLY, Trait.FOLLOWS, Trait.LOCAL
NOTIFIES, COPIES, KEYLESS = Trait.NOTIFIES, Trait.COPIES, Trait.KEYLESS
LOCKS, ONE_SHARD, RELAYS, DIRECTORY = Trait.LOCKS, Trait.ONE_SHARD, Trait.RELAYS, Trait.DIRECTORY
LATE, ANY_NODE, CHECKPOINTS = Trait.LATE, Trait.ANY_NODE, Trait.CHECKPOINTS
ALL, NONE = WRITES | READS | TENDS | OPERATES, Trait(0)


class Subject(NamedTuple):
    """The data of a write. look: returns its state. new: that state after the whole write."""

    look: Callable[[Any, Caller], object]
    new: object
    prepare: Callable[[Any, Caller], object] = lambda witness, caller: None


def _set_keys(witness: Any, caller: Caller) -> None:
    witness.db.put_many({caller.key: OLD, caller.other: OLD})


def _keys(witness: Any, caller: Caller) -> list[bytes | None]:
    return witness.db.get_many([caller.key, caller.other])


def _add_job(witness: Any, caller: Caller) -> None:
    caller.job = witness.db.queue(caller.name).put("work", attempts=1)


def _add_dead_job(witness: Any, caller: Caller) -> None:
    _add_job(witness, caller)
    witness.db.queue(caller.name).take(timeout=0).retry()


def _ready_jobs(witness: Any, caller: Caller) -> int:
    return witness.db.queue(caller.name).counts().ready


def _has_user(witness: Any, caller: Caller) -> bool:
    return witness.ask("ACL", "GETUSER", caller.name) is not None


def _libraries(witness: Any, caller: Caller) -> int:
    return len(witness.ask("FUNCTION", "LIST", "LIBRARYNAME", caller.name))


KEY = Subject(_keys, [NEW, OLD], _set_keys)
PAIR = Subject(_keys, [NEW, NEW], _set_keys)
NO_KEY = Subject(_keys, [None, OLD], _set_keys)
ELEMENT = Subject(lambda witness, caller: list(witness.db.list(caller.key)), [NEW])
JOB = Subject(_ready_jobs, 1)
NO_JOB = Subject(_ready_jobs, 0, _add_job)
REVIVED_JOB = Subject(_ready_jobs, 1, _add_dead_job)
A_USER = Subject(_has_user, True)
NO_USER = Subject(_has_user, False, lambda witness, it: witness.ask("ACL", "SETUSER", it.name))
LIBRARY = Subject(_libraries, 1)


@dataclass(frozen=True)
class Interface:
    """One way to make one kind of call.

    name: its entry in one of the product's tables, and after a comma what sets a variant apart.
    caller: the class of its client, which connects before the situation begins.
    call: gets that client. A read returns the values that it was shown. A generator runs up to its
    `yield` before the situation begins.
    """

    name: str
    traits: Trait
    caller: type[Caller]
    call: Callable[[Any], Any]
    subject: Subject | None = None


class Outcome(Enum):
    """How a call has ended, by docs/errors.md."""

    DONE = auto()
    REFUSED = auto()
    UNKNOWN = auto()
    NO_END = auto()


class Failed(Exception):
    """An interface has reported an error, with this text."""


@dataclass
class Cell:
    """The record of one interface's call in one situation."""

    interface: Interface
    outcome: Outcome = Outcome.NO_END
    error: str = ""
    shown: set[bytes] = field(default_factory=set)
    """Of a read: the values of the shared data in its result."""
    reveals_change: bool = False
    """Whether the change was in its result, in any event of its feed, or has failed its check."""
    left: object = None
    """Of a write: its data afterwards, which is OLD, NEW, or something that it should never be."""
    shared: bytes | None = None
    """The shared data afterwards: AFTER, or BEFORE if the change was undone."""
    has_logged: bool = False
    """In a directory: whether the call has added to the log."""

    def __str__(self) -> str:
        error = f" ({self.error[:200]})" if self.error else ""
        shown = f", showed {sorted(self.shown)}" if self.shown else ""
        shown += ", revealed the change" * self.reveals_change
        left = self.shared if self.left is None else self.left
        return f"{self.interface.name}: {self.outcome.name}{error}{shown}, and {left} is left"

    @property
    def is_done(self) -> bool:
        return self.outcome is Outcome.DONE


def values_in(answer: object, count: int = 2) -> list[bytes]:
    """The values of the shared keys in an answer of any form, which should have `count` of them."""
    found = re.findall(b"%b|%b" % (BEFORE, AFTER), repr(answer).encode())
    return found + [MISSING] * (count - len(found))


def state_of_queue(jobs: int) -> list[bytes]:
    """What the number of its jobs says about the shared queue."""
    return [{1: BEFORE, 2: AFTER}.get(jobs, MISSING)]
