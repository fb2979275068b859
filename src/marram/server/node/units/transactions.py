"""Running several commands as one batch: MULTI ... EXEC, and the commands of a script.

All changes of one EXEC are one batch in the log, so a crash keeps all of them or none. Each command
sees the effects of the earlier ones. As in Redis there is no rollback: if one command fails, the
changes of the others stay. If the store has no room for the queue, or accepts no writes, no command
runs.

Effects outside the store are put off until the end. The reply and the published messages wait for
the batch to be committed, and WATCH in other sessions is notified once the batch is complete.

Not here: the watched keys (watches.py).
Threading: the node's thread. The store's lock is held from the first change to the end.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from marram.commands.spec import CommandError
from marram.errors import Error
from marram.foundation.protocol.replies import NULL_ARRAY, QUEUED, ErrorReply, Reply
from marram.server.node.command_table import CommandEntry
from marram.server.node.features.watches import Watches
from marram.server.node.runner import Runner
from marram.server.node.session import Session
from marram.server.node.state import Execution

# The bytes of memory that an argument needs in addition to its contents.
_ARG_OVERHEAD: Final = 64

ABORTED: Final = "EXECABORT Transaction discarded because of previous errors."


class Transactions:
    """MULTI, EXEC, DISCARD, WATCH, UNWATCH for the node's sessions."""

    def __init__(self, node: Runner) -> None:
        self._node = node
        self._store = node.store
        self._writer = node.store.writer
        self.watches: Watches = node.watches
        # HOT: an empty Execution is kept here, so that the next EXEC or script can reuse it.
        self._spare: Execution | None = None

    # -- queueing ----------------------------------------------------------------------------------

    def begin(self, session: Session) -> None:
        """MULTI. Raises CommandError: nested."""
        if session.queue is not None:
            raise CommandError("ERR MULTI calls can not be nested")
        session.begin_multi()

    def enqueue(self, session: Session, entry: CommandEntry, args: list[bytes]) -> Reply:
        """Queue a command for EXEC."""
        queue = session.queue
        assert queue is not None
        size = 0
        for arg in args:
            size += len(arg) + _ARG_OVERHEAD
        limit = self._node.settings.max_queue_bytes
        if session.queue_bytes + size > limit:
            session.queue_refused = True
            return ErrorReply(f"ERR the queue of a transaction must not exceed {limit} bytes")
        queue.append((entry, args))
        session.queue_bytes += size
        return QUEUED

    def discard(self, session: Session) -> None:
        """DISCARD. Raises CommandError: no MULTI."""
        if session.queue is None:
            raise CommandError("ERR DISCARD without MULTI")
        self.forget(session)

    def forget(self, session: Session) -> None:
        """Leave MULTI, if the session is in it, and unwatch all its keys."""
        session.end_multi()
        self.watches.drop(session)

    # -- watching ----------------------------------------------------------------------------------

    def watch(self, session: Session, keys: Sequence[bytes]) -> None:
        """WATCH. Raises CommandError: within MULTI, or too many keys."""
        if session.queue is not None:
            raise CommandError("ERR WATCH inside MULTI is not allowed")
        limit = self._node.settings.max_watched_keys
        if len(session.watched) + len(keys) > limit:
            raise CommandError(f"ERR a connection must not watch more than {limit} keys")
        space = self._store.engine.spaces[session.keyspace]
        for key in keys:
            self.watches.add(session, session.keyspace, key, space, self._node.now_ms)

    def unwatch(self, session: Session) -> None:
        """UNWATCH."""
        self.watches.drop(session)

    # -- running -----------------------------------------------------------------------------------

    def run(self, session: Session) -> Reply:
        """EXEC. Raises CommandError: no MULTI, something was refused, or the store refuses."""
        queue = session.queue
        if queue is None:
            raise CommandError("ERR EXEC without MULTI")
        refused, size_bytes = session.queue_refused, session.queue_bytes
        # Use the clock, not the turn's time: a watched key may have expired since the turn began.
        spoiled = self.watches.spoiled(session, self._store.now_ms())
        self.forget(session)
        if refused:
            raise CommandError(ABORTED)
        if spoiled:
            # The null reply reveals that a key was written, so it waits for that write.
            self._node.depend_on(self._store.last)
            return NULL_ARRAY
        return self._run_queue(session, queue, size_bytes)

    def _run_queue(
        self, session: Session, queue: list[tuple[CommandEntry, list[bytes]]], size_bytes: int
    ) -> Reply:
        node = self._node
        execution, self._spare = self._spare or Execution(), None
        writes = adds = False
        for entry, _ in queue:
            writes, adds = writes or entry.writes, adds or entry.adds
        if writes:
            try:
                self.begin_batch(execution, size_bytes, adds)
            except Error as error:
                raise CommandError(exec_abort(node.refusal(error))) from error
        node.execution = execution
        try:
            return [node.run_queued(session, entry, args) for entry, args in queue]
        finally:
            self.end(session)

    def begin_batch(
        self, execution: Execution, size_bytes: int, adds: bool, may_exceed: bool = False
    ) -> None:
        """Begin collecting all further writes into one batch. Raises as the store's write() does.

        adds: some of them may add data. may_exceed: they may exceed the memory limit.
        """
        self._writer.begin_unit(size_bytes, adds, may_exceed)
        execution.writes = True

    def begin_script(self) -> bool:
        """Begin a script's execution. Return False inside EXEC, whose execution it then shares."""
        if self._node.execution is not None:
            return False
        self._node.execution, self._spare = self._spare or Execution(), None
        return True

    def end(self, session: Session) -> None:
        """End the execution: complete its batch, then notify watchers and publish its messages."""
        execution, self._node.execution = self._node.execution, None
        assert execution is not None
        if execution.writes:
            execution.writes = False
            self._node.depend_on(self._writer.end_unit())
        if self._node.is_observed:
            self._node.tracking.broadcast()
        if not (execution.touched or execution.messages):
            self._spare = execution
            return
        for other in execution.touched:
            other.touched = True
        position = max(self._node.reply_position, session.depends_on)
        for channels, channel, message in execution.messages:
            channels.publish(channel, message, position)


def exec_abort(refusal: str) -> str:
    """Turn an error reply into EXEC's error. As in Redis, a leading "ERR" is dropped."""
    return f"EXECABORT Transaction discarded because of: {refusal.removeprefix('ERR ')}"
