"""The write lock: while an exclusive transaction holds it, all other writers of the process wait.

It is a readers-writer lock in FIFO order, whose "readers" are the ordinary writes. They take a
ticket only if they find the lock held, so a store without such transactions pays nothing. The
order keeps a thread that runs one transaction after another from starving the others.

A write waits for the write lock before it reads anything, and then runs under the store's lock. A
new holder of the write lock also takes the store's lock briefly, so it sees every write that was
admitted earlier. The store's own deletions, of expired keys for example, never wait.

The lock can follow a shared store to another process (Successor). Its holder then commits there.
Writes that wait here go on waiting, and raise Moved when their turn comes.

Not here: the write lock for the clients of a server (server/node/clients.py).
Threading: any thread. The state is guarded by the store's lock.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Mapping
from typing import Protocol

from marram.errors import Forked, Locked
from marram.foundation.arguments import WRITE_LOCKED
from marram.foundation.env.api import Env
from marram.foundation.env.resource import Resource
from marram.foundation.env.uninterrupted import shielded_if_pure
from marram.storage.store.commit.group_commit import GroupCommit


class Ticket:
    """A request for the write lock. It waits in the queue, and permits writing once it is granted.

    resource: the Resource of the transaction's handle. Closing the handle revokes the ticket.
    wake: called when the ticket is granted or revoked.
    """

    __slots__ = ("is_exclusive", "is_granted", "resource", "wake")

    def __init__(self, is_exclusive: bool, resource: Resource | None = None) -> None:
        self.is_exclusive = is_exclusive
        self.resource = resource
        self.is_granted = False
        self.wake: Callable[[], object] | None = None

    def grant(self) -> None:
        """Mark the ticket as granted, and wake the caller that waits for it."""
        self.is_granted = True
        if self.wake is not None:
            self.wake()


class Successor(Protocol):
    """The write lock at the process to which the store was handed over."""

    def commit(
        self,
        keyspace: int,
        writes: Mapping[bytes, bytes | None],
        add: Mapping[bytes, int],
        until_ms: Mapping[bytes, int],
    ) -> None:
        """Write one batch at the new owner, like commit_if(). Raises Conflict if the lock was lost.

        until_ms: the keys' deadlines by the wall clock.
        """
        ...

    def release(self) -> None:
        """Release the write lock at the new owner; idempotent."""
        ...


class WriteLock:
    """The write lock of one store.

    on_change: called under the store's lock, with True when an exclusive ticket is granted and with
        False when it is given back.
    successor: the write lock at the store's next owner. It is set before a hand-over during which
        this lock may be held.
    """

    __slots__ = (
        "_env",
        "_granted",
        "_group_commit",
        "_is_held",
        "_on_change",
        "_queue",
        "successor",
    )

    def __init__(
        self, env: Env, group_commit: GroupCommit, on_change: Callable[[bool], None]
    ) -> None:
        self._env = env  # read by the decorator @shielded_if_pure
        self._group_commit = group_commit
        self._on_change = on_change
        self._is_held = False
        self.successor: Successor | None = None
        self._queue: deque[Ticket] = deque()
        # This holds either one exclusive ticket, or any number of non-exclusive tickets.
        self._granted: set[Ticket] = set()

    @shielded_if_pure
    def request(self, ticket: Ticket) -> bool:
        """Queue a ticket; return whether it is granted at once.

        The caller must call give_back() later, whether or not the ticket is granted.
        """
        with self._group_commit.lock:
            # Raise in a forked child. The lock's holder may be a thread of the parent, which would
            # never release it here.
            if isinstance(self._group_commit.closed, Forked):
                self._group_commit.check_not_closed()
            if ticket.resource is not None:
                ticket.resource.check_not_closing()
            self._queue.append(ticket)
            self._grant()
        return ticket.is_granted

    def acquire(self, ticket: Ticket, timeout_s: float) -> None:
        """Queue a ticket, and block until it is granted. Raises Locked.

        The caller must call give_back() later, also after an error.
        """
        if not self.request(ticket):
            gate = threading.Lock()
            gate.acquire()
            # Set `wake` before checking `is_granted`, or a grant by another thread could be missed.
            ticket.wake = gate.release
            if not ticket.is_granted and not gate.acquire(True, timeout_s):
                raise self.timed_out()

    def timed_out(self) -> Locked:
        """Return the Locked error for a wait that timed out.

        Raises Moved instead if the cause was a move of the store to another process.
        """
        if self.successor is None or not self._is_held:
            self._group_commit.check_open()
        return Locked(WRITE_LOCKED)

    @shielded_if_pure
    def give_back(self, ticket: Ticket) -> None:
        """Release a granted ticket, or remove a waiting ticket from the queue; idempotent."""
        with self._group_commit.lock:
            if ticket in self._granted:
                self._granted.remove(ticket)
                if ticket.is_exclusive:
                    self._set_held(False)
                    if self.successor is not None and self._group_commit.closed is not None:
                        self.successor.release()
            elif ticket in self._queue:
                self._queue.remove(ticket)
            self._grant()

    @shielded_if_pure
    def revoke(self, resource: Resource) -> None:
        """Cancel all tickets of a resource that is closing.

        Waiting tickets are marked as granted to wake their callers, but do not get the lock.
        """
        with self._group_commit.lock:
            # Cancel the waiting tickets first, from the back of the queue, so that cancelling one
            # ticket does not grant the lock to another ticket of this resource.
            for ticket in (*reversed(self._queue), *self._granted):
                if ticket.resource is resource:
                    self.give_back(ticket)
                    if not ticket.is_granted:
                        ticket.grant()

    def let_through(self, timeout_s: float) -> None:
        """Block until one write may run. Raises Locked.

        The caller holds the store's lock, which is released during the wait. There is no wait if
        the caller holds that lock recursively: then either the outer critical section has already
        waited, or the store itself is writing.
        """
        lock, ticket = self._group_commit.lock, Ticket(False)
        lock.release()
        try:
            if not lock.is_mine():
                self.acquire(ticket, timeout_s)
        finally:
            lock.acquire()
            self.give_back(ticket)

    def _grant(self) -> None:
        queue = self._queue
        while queue and not self._is_held:
            if queue[0].is_exclusive and self._granted:
                return
            ticket = queue.popleft()
            self._granted.add(ticket)
            if ticket.is_exclusive:
                self._set_held(True)
            ticket.grant()

    def _set_held(self, is_held: bool) -> None:
        self._is_held = is_held
        self._on_change(is_held)
