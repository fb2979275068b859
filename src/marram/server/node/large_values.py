"""Does the long work on large collections in the background, so that other clients are served.

A handler that meets such work raises Postponed (storage/store/keyspace_reader.py). Its client
then waits, a thread does the work a slice at a time, and the command runs again from the start,
with all checks.

* A collection that is only stored is read and decoded once, however many commands wait for it.
* DUMP, RENAME, MOVE and COPY get their reply or batch made from a snapshot. A batch is used only if
  the key has not changed since. So commands that would change it are held back meanwhile.
* An EXEC or a new script that has a DBSIZE waits until the lsm engine knows the number of its keys.
* Work may be in vain: a compaction may move the value, or another one push it out of the cache. A
  command waits _TRIES times for the same work, and then does it itself. So does, at once, a command
  inside EXEC or a script.

In a server's own process, large objects are freed in the background, too (rule loop-frees-little).

Not here: checkpoints, flushes and copies for replicas, which have threads of their own.
Threading: the node's thread; the work in the threads of its Works.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from marram.commands.spec import CommandError
from marram.foundation.coding.batch import Batch
from marram.foundation.native.freeing import BACKLOG
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.clients import NOT_RUN, Resume
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.watches import KeyId
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.session import Session
from marram.server.node.state import NodeState
from marram.server.node.work import Work
from marram.storage.store.keyspace_reader import KeyspaceReader, Postponed
from marram.storage.store.read.counting import Counted, count, count_at_once


class AtOnce:
    """The type of AT_ONCE."""


AT_ONCE: Final = AtOnce()
"""What postpone() returns if the command has to do the work itself."""

_TRIES: Final = 3

_Outcome = Reply | Batch | Exception  # the result of a background job
_JobId = tuple[str, KeyId]  # (kind of job, key)


class _Command:
    """A postponed command.

    waited_for: the jobs that the command has waited for, the current job last.
    entry, reply: the value that the current job read, and the reply or batch that it computed; None
        if the job only loaded the value.
    """

    __slots__ = ("args", "deferred", "entry", "reply", "session", "waited_for")

    def __init__(
        self, session: Session, args: list[bytes], waited_for: list[_JobId], entry: object
    ) -> None:
        self.session = session
        self.args = args
        self.waited_for = waited_for
        self.entry = entry
        self.reply: Reply | Batch = None
        self.deferred = Deferred()


class LargeValues:
    """The postponed commands of a node. moving: the keys whose writers are held back."""

    def __init__(
        self, node: NodeState, tracking: Tracking, resume: Resume, on_change: Callable[[], None]
    ) -> None:
        """on_change: called when `moving` may have changed."""
        self.moving: list[KeyId] = []
        self._node = node
        self._tracking = tracking
        self._run_again = resume
        self._on_change = on_change
        self._loading: dict[_JobId, list[_Command]] = {}
        self._resumed: _Command | None = None  # the command that is running again
        # Separate threads, so that a long DUMP or count delays neither a first read nor freeing.
        self._loads = Work(node.env, node.loop, "marram-load")
        self._counts = Work(node.env, node.loop, "marram-count")
        self._replies = Work(node.env, node.loop, "marram-encode")
        self._frees = Work(node.env, node.loop, "marram-free")
        self._is_freeing = False

    def postpone(
        self, session: Session, entry: CommandEntry, args: list[bytes], found: Postponed
    ) -> Answer | Batch | AtOnce:
        """Return a Deferred for a command; or the reply or batch that was made for it; or AT_ONCE.

        Raises Closed.
        """
        if self._node.execution is not None or self._node.store.failure is not None:
            return AT_ONCE
        job = found.job, (found.keyspace, found.key)
        before = self._resumed if self._resumed and self._resumed.args is args else None
        if before is not None:
            # A tracking client must not get an outdated reply: it would cache the reply, and the
            # invalidation has already been sent.
            is_tracked = self._tracking.of(session) is not None
            may_be_old = not (isinstance(before.reply, Batch) or is_tracked)
            is_current = may_be_old or before.entry == found.entry
            if found.entry is not None and job == before.waited_for[-1] and is_current:
                return before.reply
            if before.waited_for.count(job) == _TRIES:
                return AT_ONCE
        command = _Command(
            session, args, [*(before.waited_for if before else ()), job], found.entry
        )
        work = partial(found.work, self._node.env.pause)
        if found.entry is not None:
            self._make_reply(command, work, [job[1]] if entry.writes else [])
        elif job in self._loading:
            self._loading[job].append(command)
        else:
            self._loading[job] = [command]
            worker = self._counts if found.job == "count" else self._loads
            worker.do(work, partial(self._loaded, job))
        # The call is counted when the command runs again.
        entry.calls -= 1
        return command.deferred

    def count_beforehand(self, reader: KeyspaceReader, keyspace: int) -> None:
        """Raise Postponed if DBSIZE would be slow. EXEC and scripts cannot wait once they run."""
        store, counted = self._node.store, Counted(keyspace, with_expired=True)

        def work(_: object) -> None:
            # The engine caches the count, except while slots are moving.
            count(store, counted)

        if store.served is None and count_at_once(store, counted) is None:
            reader.postpone("count", keyspace, work)

    def holds(self, session: Session, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command has to wait, because it may change a key that is `moving`."""
        if not self.moving:
            return False
        if session.queue is None:
            commands = [(entry, args)]
        else:
            commands = session.queue if entry.name == "exec" else []
        return any(
            (session.keyspace, words[at]) in self.moving
            for each, words in commands
            if each.may_write
            for at in each.command.key_indexes(words)
        )

    def tick(self) -> None:
        """Start a background job that frees the large objects dropped since the last tick."""
        if BACKLOG and not self._is_freeing:
            self._is_freeing = True
            self._frees.do(self._free, self._freed)

    # -- private -----------------------------------------------------------------------------------

    def _loaded(self, job: _JobId, outcome: _Outcome) -> None:
        for command in self._loading.pop(job):
            self._resume(command, outcome)

    def _make_reply(
        self, command: _Command, work: Callable[[], Reply | Batch], moving: list[KeyId]
    ) -> None:
        node = self._node
        # While the snapshot is pinned, writers copy the value that the job reads before changing
        # it.
        pin = node.store.snapshot()
        self.moving += moving
        self._on_change()

        def made(outcome: _Outcome) -> None:
            node.store.release(pin)
            for key_id in moving:
                self.moving.remove(key_id)
            self._on_change()
            self._resume(command, outcome)
            node.clients.release()

        self._replies.do(work, made)

    def _resume(self, command: _Command, outcome: _Outcome) -> None:
        """Run a command again, now that its job has this result or exception."""
        node, session = self._node, command.session
        if node.clients.get(session.id) is not session:
            return
        # Don't run the command if marram's own client has disconnected. HTTP sessions have the same
        # `lib_name` but no version; they are exempt because they may half-close and wait.
        if session.lib_name == OWN_CLIENT and session.lib_version and not session.is_connected():
            # The client has given the request up, so it must not run late (rule
            # abandoned-means-reset).
            outcome = CommandError(NOT_RUN)
        if isinstance(outcome, Exception):
            node.settle(command.deferred, ErrorReply(node.refusal(outcome)))
            return
        command.reply, self._resumed = outcome, command
        try:
            self._run_again(session, command.args, command.deferred)
        finally:
            self._resumed = None

    def _free(self) -> None:
        while BACKLOG.free_some():
            self._node.env.pause()

    def _freed(self, outcome: object) -> None:
        self._is_freeing = False
