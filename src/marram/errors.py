"""Every error that marram raises, as one tree.

    Error
    ├── InvalidArgument (ValueError)   a mistake in the call; nothing changed
    │   └── InvalidType (TypeError)    for example str where bytes are expected
    ├── NotFound (KeyError)            db[key] of a missing key; a task's result that does not exist
    │   └── NoElement (IndexError)     db.list(key)[index] past the end of the list
    ├── NotAStore                      the directory is not, or not yet, a store
    ├── UnsupportedFormat              written by a newer marram; nothing changed
    │   └── LaterFormat (ValueError)   the same, raised by a decoder
    ├── Locked                         another handle owns the directory, or holds a lock
    ├── Closed                         the handle was closed
    │   ├── Forked                     the handle belongs to the parent process
    │   └── Moved                      internal: another process has the store; nothing changed
    ├── Reentered                      called by a signal handler or finalizer during a change
    ├── Conflict                       an optimistic transaction lost a race; retry it
    ├── CrossSlot                      one atomic operation names keys of several shards
    ├── LockLost                       the lock expired or was removed
    ├── JobLost                        the job's lease expired; another worker may run it
    ├── WorkerStuck                    a job's handler has not returned after its time limit
    ├── DoNotRetry                     a job's handler raises it to make the job dead at once
    ├── TaskFailed                     a task's job is dead; the message has its traceback
    ├── ResultTimeout (TimeoutError)   a task has not finished within get()'s timeout
    ├── Unsupported                    the store behind this handle cannot do it; nothing changed
    │   └── UnsupportedSystem (ImportError)   not on this operating system
    ├── ReadOnly                       this handle or node does not accept writes
    │   └── NotLeader                  another node does; `address` names it, if known
    ├── NoReplicas                     too few replicas are connected; nothing changed
    ├── Behind                         a replica has not reached the requested position
    ├── StoreFull                      no space could be reserved; nothing was written, retry later
    │   └── OutOfMemory (MemoryError)  the same for memory
    ├── StoreFailed                    an earlier durable write failed; reopen the store
    │   └── OutcomeUnknown             this write may or may not have happened
    ├── BackupFailed                   close() has closed the store, but its bucket may lack writes
    ├── LogGone                        the log cannot continue at that position; take a snapshot
    ├── Interrupted                    a long operation was cancelled; its finished part stays
    ├── Corruption                     bytes on disk differ from what was written
    ├── ProtocolError                  a peer violated the protocol
    ├── ServerError                    a server replied with an error
    └── ConnectionLost                 the connection broke (during a write: OutcomeUnknown)

WrongType, also an Error, is defined with the value types (foundation/coding/entry.py).
docs/errors.md says what to do about each error.

This module imports nothing, so every layer can raise these errors. Threading: plain exceptions.
"""

from __future__ import annotations


class Error(Exception):
    """The base class of all errors that marram raises."""


class InvalidArgument(Error, ValueError):
    """An argument is out of range or malformed; nothing was changed."""


class InvalidType(InvalidArgument, TypeError):
    """An argument has the wrong type, for example str where bytes are expected."""


class NotFound(Error, KeyError):
    """The key is not in the store."""

    def __str__(self) -> str:
        # KeyError shows the repr of its argument, which reads badly in a message.
        return Exception.__str__(self)


class NoElement(NotFound, IndexError):
    """The list has no element at that index."""


class NotAStore(Error):
    """The directory contains no store.

    None was created, because the caller did not ask for that or the directory has other files.
    """


class UnsupportedFormat(Error):
    """A file has a format that this release cannot read; nothing was changed."""


class LaterFormat(UnsupportedFormat, ValueError):
    """A decoder found intact bytes that only a later release understands.

    It is also a ValueError, like every other error of a decoder. The code that reads the file
    catches it and adds the location.
    """

    def __init__(self, what: str) -> None:
        super().__init__(
            f"{what} is of a later release of marram: upgrade this one, or export the data with "
            "that release's `marram dump` and load it here"
        )


class Locked(Error):
    """Another handle, in this process or another, owns the directory, or holds the lock.

    A write raises it, with nothing changed, if an exclusive transaction keeps it waiting too long.

    owner_pid: the owner's process id, or None if it is not known.
    owner_address: where the owner serves this directory ("resp=127.0.0.1:7379"), or None.
    """

    def __init__(
        self, message: str, owner_pid: int | None = None, owner_address: str | None = None
    ) -> None:
        super().__init__(message)
        self.owner_pid = owner_pid
        self.owner_address = owner_address


class Closed(Error):
    """The handle was closed."""


class Forked(Closed):
    """The handle was opened before fork() and belongs to the parent process."""


class Moved(Closed):
    """The store was handed over to another process, and the call has changed nothing.

    This is internal: a shared handle catches it, and repeats the call at the new owner.
    """

    def __init__(self, message: str = "the store was handed over to another process") -> None:
        super().__init__(message)


class Reentered(Error):
    """The store was called from within one of its own calls, for example by a finalizer.

    The inner call fails at once, because waiting would deadlock. Nothing was changed.
    """


class Conflict(Error):
    """Another writer changed something that the transaction had read. Run the transaction again."""


class CrossSlot(Error):
    """An atomic operation names keys of more than one shard; nothing was changed.

    Keys with the same {tag} in their names are always in the same shard.
    """


class LockLost(Error):
    """The caller no longer holds the lock: it expired, or another client removed it."""


class JobLost(Error):
    """The worker no longer holds the job: its lease expired, and another worker may have it."""


class WorkerStuck(Error):
    """A job's handler still runs long after its time limit. Only exiting the process stops it."""


class DoNotRetry(Error):
    """A handler or a task raises this to make its job dead at once, whatever attempts are left.

    It is for a failure that another attempt would only repeat, such as a declined card.
    """


class TaskFailed(Error):
    """A task's job is dead, so it has no result. The message has the reason and the traceback."""


class ResultTimeout(Error, TimeoutError):
    """A task has not finished within the timeout of get(). It may still do so."""


class Unsupported(Error):
    """The engine behind this handle cannot do this; the message names the alternative, if any."""


class UnsupportedSystem(Unsupported, ImportError):
    """marram, or this feature, does not run on this operating system; the message says which."""


class ReadOnly(Error):
    """This handle or node does not accept writes."""


class NotLeader(ReadOnly):
    """This node is not the leader. `address` is the leader's address, or None if it is unknown."""

    def __init__(self, message: str, address: str | None = None) -> None:
        super().__init__(message)
        self.address = address


class NoReplicas(Error):
    """Fewer replicas are connected than the write has to reach; nothing was written.

    A snapshot or transaction also raises it for a key whose write had timed out below its ack level
    when the snapshot was opened.
    """


class Behind(Error):
    """The server, usually a replica, has not reached the position that the read asked for."""


class StoreFull(Error):
    """No space could be reserved for the write; nothing was written, and a retry may succeed."""


class OutOfMemory(StoreFull, MemoryError):
    """There is not enough memory for the write; nothing was changed, and the store keeps going."""


class StoreFailed(Error):
    """An earlier write, sync, rename or close failed. Writes fail until the store is reopened."""


class OutcomeUnknown(StoreFailed):
    """The failure hit this write itself, so it may or may not have taken effect."""


class BackupFailed(Error):
    """close() has closed the store, but the bucket may lack writes. The directory has them all."""


class LogGone(Error):
    """The log cannot be read from that position, or no longer. Start again from a snapshot."""


class Interrupted(Error):
    """A long operation was cancelled. The part that it finished stays, and no data is lost."""


class Corruption(Error):
    """Bytes on disk differ from the bytes that were written.

    path: the damaged file.
    offset: where the damage is, in bytes; None if it concerns the whole file.
    """

    def __init__(self, message: str, path: str | None = None, offset: int | None = None) -> None:
        where = "" if path is None else f"{path}: " if offset is None else f"{path} @ {offset}: "
        super().__init__(where + message)
        self.path = path
        self.offset = offset


class ProtocolError(Error):
    """A peer sent bytes that violate the protocol; the connection cannot be used any more."""


class ServerError(Error):
    """A server answered with an error; `code` is its first word (ERR, WRONGTYPE, ...)."""

    def __init__(self, message: str) -> None:
        super().__init__(message)
        self.code: str = message.split(" ", 1)[0]


class ConnectionLost(Error):
    """The connection to the server broke."""
