"""Runner: calls the handler of a command that has passed its checks, and writes its batch.

The pipeline runs a client's request through it, and so do EXEC and scripts with each of their
commands. It also notifies the clients that watch, wait for or cache the keys, and times the call.

* A reply waits for every position that it reveals: what the command wrote, what it read, and the
  deletion of the keys that it found expired.
* An unexpected exception is logged with its traceback and answered with "ERR internal error".
  Nothing of that command is applied, and other clients are not affected.

Not here: the checks (pipeline.py), and the handlers (commands/, server/control/).
Threading: the node's thread, which is the only one that writes to the store.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable

from marram.commands.context import MustWait
from marram.commands.spec import CommandError
from marram.commands.values import MAX_STRING_BYTES
from marram.errors import StoreFull
from marram.foundation.coding.batch import PATCH, PUT, Batch, Change, changes_of, clears
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.command_table import CommandEntry, CommandTable
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.blocked import BlockedCommands
from marram.server.node.features.notifications import Notices
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.users import Users, no_longer_permitted
from marram.server.node.features.watches import Watches
from marram.server.node.large_values import AtOnce, LargeValues
from marram.server.node.loop import Loop
from marram.server.node.reports.latency import Latency
from marram.server.node.reports.monitor import Monitors
from marram.server.node.reports.slowlog import SlowLog
from marram.server.node.session import Session
from marram.server.node.settings import Settings
from marram.server.node.state import NodeState
from marram.storage.store.clock import ask
from marram.storage.store.keyspace_reader import KeyspaceReader, Postponed
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server.node")


class Runner(NodeState):
    """Runs handlers."""

    # The subclass Node (server/assembly.py) creates these parts.
    users: Users
    waiting: BlockedCommands
    tracking: Tracking
    notices: Notices
    monitors: Monitors
    slowlog: SlowLog
    latency: Latency
    large_values: LargeValues
    # The first argument of control handlers (control/context.py). This class only passes it on.
    _context: object

    def __init__(
        self, store: Store, settings: Settings, env: Env, loop: Loop, commands: CommandTable
    ) -> None:
        NodeState.__init__(self, store, settings, env, loop, commands)
        self.watches: Watches = Watches()
        # HOT: run() reads these, so they are copied here.
        self._watched = self.watches.by_key
        self._check_values = store.options.max_value_bytes < MAX_STRING_BYTES
        self._writer = store.writer
        self._monotonic_ns = env.monotonic_ns
        # Whether the constant-time commands are timed at every call, too.
        self._time_all = False
        # Commands that are faster than this skip the slow log and the latency samples.
        self._long_us = 0
        # A flag for each slot that is served here. None means all slots, so no key is routed.
        self.served: bytes | None = None
        self._on_clear: Callable[[Batch], Batch] | None = None

    def show_slots(self, served: bytes | None, on_clear: Callable[[Batch], Batch] | None) -> None:
        """Serve only these slots. on_clear: rewrites each batch that deletes a key range."""
        self.served, self._on_clear = served, on_clear
        for reader in self._readers:
            reader.served = self.store.served

    # -- running -----------------------------------------------------------------------------------

    def run_queued(self, session: Session, entry: CommandEntry, args: list[bytes]) -> Answer:
        """Run a command from EXEC's queue, if the session's user is still allowed to."""
        denied = None if session.user.is_free else session.user.denies(entry.command, args)
        if denied is None:
            return self.run(session, entry, args)
        entry.rejected += 1
        self.users.note(session, denied, session.user.name)
        return self._error(no_longer_permitted(denied))

    def run(self, session: Session, entry: CommandEntry, args: list[bytes]) -> Answer:
        """Call the handler of a command that passed the checks, and write its batch."""
        entry.calls += 1
        session.last_command = entry
        session.last_ms = self.now_ms
        if self.is_observed and entry.is_script and self.monitors.sessions:
            # Show a script to monitors now, so that it appears before the commands that it calls.
            self.monitors.show(session, args, self._clock.wall_ms())
        started_ns = ask(self._monotonic_ns) if entry.timed or self._time_all else 0
        reader = session.reader
        # HOT: this inlines reader.begin(), because the call costs 1 % of a GET.
        reader.now_ms = self.now_ms
        reader.reads_at = 0
        if reader.expired:
            reader.expired = []
        reply: Answer
        try:
            if self.is_observed and self.notices.classes:
                self.notices.begin(entry, args)
            elif entry.control and not entry.is_script:
                # The command may block, and its changes may be reported when it is served.
                self.notices.command = entry, args
            if entry.control:
                reply = entry.run(self._context, args)
            else:
                made = entry.run(reader, args)
                if isinstance(made, Batch):
                    made = self._write_result(reader, entry, args, made)
                reply = made
                if entry.lookup and (reply is None or entry.many_keys):
                    entry.count_misses(reply)
            if reader.expired:
                self._delete_expired(reader)
            self.reply_position = max(self.reply_position, reader.reads_at)
        except Exception as error:
            # After any exception, the client must get a reply and the node must keep running.
            reply = self._raised(session, entry, args, error)
        # Restore `last_command`, which the commands inside an EXEC or a script have overwritten.
        if entry.control:
            session.last_command = entry
        if self.is_observed and self.tracking.by_session:
            self.tracking.note_read(session, entry, args)
        if type(reply) is Deferred:
            self._block(session, entry, args, reply, started_ns)
        elif started_ns:
            self._measure(session, entry, args, started_ns)
        if self.is_observed and self.monitors.sessions and entry.shown:
            self.monitors.show(session, args, self._clock.wall_ms())
        return reply

    def _write_result(
        self, reader: KeyspaceReader, entry: CommandEntry, args: list[bytes], batch: Batch
    ) -> Reply:
        """Write the batch that a data handler has returned, and return its reply."""
        if not entry.writes:
            self._write_if_possible(reader, batch)
        elif type(batch) is not Batch or batch.changes:
            self._write(reader, batch)
        elif entry.command.touch is not None and (
            self._watched or self.tracking.by_session or self.notices.classes
        ):
            self._write(reader, Batch(None, [entry.command.touch(reader, args)]))
        reply: Reply = batch.reply
        return reply

    def _raised(
        self, session: Session, entry: CommandEntry, args: list[bytes], error: Exception
    ) -> Answer:
        """Handle a handler's exception: postpone the command, block it, or return an error."""
        if isinstance(error, Postponed):
            return self._postpone(session, entry, args, error)
        if not isinstance(error, MustWait):
            return self._failed(entry, session.reader, error)
        self.notices.command = entry, args
        reply: Answer = self.waiting.wait_for(*error.args)
        self.depend_on(session.reader.reads_at)
        return reply

    def _postpone(
        self, session: Session, entry: CommandEntry, args: list[bytes], found: Postponed
    ) -> Answer:
        """Go on with a command that needs long work on a large collection (large_values.py)."""
        reader = session.reader
        try:
            reply = self.large_values.postpone(session, entry, args, found)
            if isinstance(reply, AtOnce):
                # Under the store's lock, the handler does the work itself and does not raise
                # Postponed.
                with self.store.lock:
                    reader.begin(self.now_ms)
                    reply = entry.run(self._context if entry.control else reader, args)
            if isinstance(reply, Batch):
                reply = self._write_result(reader, entry, args, reply)
            if entry.lookup:
                entry.count_misses(reply)
            if reader.expired:
                self._delete_expired(reader)
        except Exception as error:
            return self._raised(session, entry, args, error)
        self.depend_on(reader.reads_at)
        return reply

    def _failed(self, entry: CommandEntry, reader: KeyspaceReader, error: Exception) -> ErrorReply:
        """Return the error reply for a handler that raised. It may reveal what the handler read."""
        entry.failed += 1
        reader.expired = []
        self.depend_on(reader.reads_at)
        return self._error(self.refusal(error))

    def _block(
        self,
        session: Session,
        entry: CommandEntry,
        args: list[bytes],
        deferred: Deferred,
        started_ns: int,
    ) -> None:
        """Mark a session as blocked until its deferred reply is there, and count that reply."""
        session.blocked = deferred
        blocked_ns = ask(self._monotonic_ns) if started_ns else 0

        def over(reply: Reply) -> None:
            session.blocked = None
            # The command may have written only now, and a later WAIT must count that write.
            session.depends_on = max(session.depends_on, deferred.reply_position)
            if type(reply) is ErrorReply:
                entry.failed += 1
                self.count_error(reply)
            if started_ns:
                waited_ns = 0 if entry.measured_to_end else ask(self._monotonic_ns) - blocked_ns
                self._measure(session, entry, args, started_ns + waited_ns)

        deferred.on_done(over)

    def _measure(
        self, session: Session, entry: CommandEntry, args: list[bytes], started_ns: int
    ) -> None:
        elapsed_us = (ask(self._monotonic_ns) - started_ns) // 1000
        entry.record(elapsed_us)
        if elapsed_us < self._long_us:
            return
        time_s = self._clock.wall_ms() // 1000
        if 0 <= self.settings.slowlog_us <= elapsed_us and entry.slow_logged:
            self.slowlog.record(args, elapsed_us, time_s, session.address, session.name)
        self.latency.record("fast-command" if entry.fast else "command", elapsed_us // 1000, time_s)

    # -- writing -----------------------------------------------------------------------------------

    def _write(self, reader: KeyspaceReader, batch: Batch) -> None:
        """Write a command's batch, preceded by the deletions of the expired keys that it found."""
        if self._on_clear is not None and clears(batch):
            batch = self._on_clear(batch)
        if not (self.is_observed or self._watched or self._check_values or reader.expired):
            # HOT: no other client has to be notified.
            self.reply_position = max(self.reply_position, self._writer.write(batch))
            return
        notices = self.notices.of(batch) if self.is_observed and self.notices.classes else ()
        touched: Iterable[Session] = ()
        if self.is_observed and self.waiting.by_key:
            self.waiting.note(changes_of(batch))
        if self._watched or self._check_values or reader.expired:
            changes = changes_of(batch)
            if self._check_values:
                self._check_sizes(changes)
            if self._watched:
                watches, spaces = self.watches, self.store.engine.spaces
                touched = watches.touched_by(changes, spaces, self.now_ms)
            if reader.expired:
                batch = Batch(None, [*self._take_expired(reader), *changes])
        position = self._writer.write(batch)
        self.depend_on(position)
        if notices:
            self.notices.publish_events(notices, position)
        if self.is_observed and self.tracking.by_session:
            self.tracking.note_changes(changes_of(batch), self.session, position)
        execution = self.execution if touched else None
        if execution is not None:
            execution.touched.update(touched)
        else:
            for session in touched:
                session.touched = True

    def append(self, session: Session, changes: list[Change]) -> int:
        """Write a batch for a control handler. Return its position."""
        self._write(session.reader, Batch(None, changes))
        return self.reply_position

    def _write_if_possible(self, reader: KeyspaceReader, batch: Batch) -> None:
        """Write the batch of a read command, if possible. The reply is correct without it."""
        if self.allows_own_writes():
            try:
                self._write(reader, batch)
            except StoreFull as error:
                _logger.debug("the batch of a read command was not written: %s", error)

    def _delete_expired(self, reader: KeyspaceReader) -> None:
        """Delete the expired keys that a command found. If that fails, reads still hide them."""
        if not self.allows_own_writes():
            reader.expired = []
            return
        try:
            self.depend_on(self._writer.write(Batch(None, self._take_expired(reader))))
        except StoreFull as error:
            _logger.debug("expired keys cannot be deleted yet: %s", error)

    def _take_expired(self, reader: KeyspaceReader) -> list[Change]:
        found, reader.expired = dict.fromkeys(reader.expired), []
        return self.store.expiry.expire_deletes(self.store.engine.spaces, found, reader.now_ms)

    def _check_sizes(self, changes: list[Change]) -> None:
        limit = self.store.options.max_value_bytes
        for kind, _, _, value, number, type_ in changes:
            size = len(value or b"") + (number if kind == PATCH else 0)
            if kind in (PUT, PATCH) and type_ == TYPE_STRING and size > limit:
                raise CommandError(f"ERR value is longer than {limit} bytes")
