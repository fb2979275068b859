"""The pipeline through which every command runs, whatever its protocol: check, run, write, reply.

A listener opens a session for each client. In each turn of its event loop it calls begin_turn()
once, and then execute() for each command:

    reply = node.execute(session, args)
    if type(reply) is Deferred: wait for it, and run nothing else of this session until then
    else: send it, in order, once store.committed >= node.reply_position

A command takes these steps, which _attempt() lists:

    1  find the command's row
    2  check, in Redis's order: the arity is right, the session is logged in, MULTI and the ACL
       allow it, no script is busy, this node serves its slot, the store accepts writes, subscriber
       mode allows it, and its keys are valid
    3  hold it back during a pause, or queue it inside MULTI
    4  run its handler, and write the batch that this returns
    5  serve the blocked commands that waited for that batch

The fast path takes step 4 alone. It is for data commands and scripts whose arity and keys are
right, while `needs_checks` is set neither on the session nor on the node. Compiled, a GET
takes 0.25 us in execute() with it, and 0.7 us without.

* execute() never raises because of what a client sent; it returns an ErrorReply. A refused command
  changes nothing, and inside MULTI it makes EXEC fail.
* A reply waits for every position that it reveals: what the command wrote, what it read, and the
  deletion of the keys that it found expired.
* An unexpected exception is logged with its traceback and answered with "ERR internal error".
  Nothing of that command is applied, and other clients are not affected.

Pipeline is the base class of Node (node.py), which creates the parts that Pipeline calls. Compiled,
scripts.py and transactions.py import this module in order to call it in C. To avoid an import
cycle, this module must not import them at run time.

Not here: the handlers (commands/, server/control/), and bytes and sockets (server/listeners/).
Threading: the node's thread, which is the only one that writes to the store. Background work
returns to it through Loop.call_soon_threadsafe().
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from marram.commands.context import MustWait
from marram.commands.spec import WRONG_TYPE, CommandError, Support
from marram.commands.values import MAX_STRING_BYTES
from marram.errors import Closed, Corruption, Error, LogGone, ReadOnly, StoreFailed, StoreFull
from marram.foundation.coding.batch import PATCH, PUT, Batch, Change, changes_of, clears
from marram.foundation.coding.entry import TYPE_STRING, WrongType
from marram.foundation.coding.slots import slot_of
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import NO_REPLY, ErrorReply, Reply
from marram.server.node.access.users import no_longer_permitted, no_permission
from marram.server.node.deferred import Deferred
from marram.server.node.large_values import AT_ONCE, LargeValues
from marram.server.node.rows import Row, Rows, unknown_command, unknown_subcommand, wrong_arity
from marram.server.node.session import Session
from marram.server.node.settings import Settings
from marram.server.shard.routing import REDIRECTS
from marram.storage.store.clock import ask
from marram.storage.store.read.view import Postponed, View
from marram.storage.store.removal.eviction import LimitReached
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.server.node.access.users import Users
    from marram.server.node.clients import Clients
    from marram.server.node.context import Context
    from marram.server.node.features.blocked import BlockedCommands
    from marram.server.node.features.libraries import Libraries
    from marram.server.node.features.notifications import Notices
    from marram.server.node.features.scripts import Scripts
    from marram.server.node.features.tracking import Tracking
    from marram.server.node.features.transactions import Transactions
    from marram.server.node.features.watches import KeyId
    from marram.server.node.maintenance.upkeep import Upkeep
    from marram.server.node.reports.latency import Latency
    from marram.server.node.reports.monitor import Monitors
    from marram.server.node.reports.slowlog import SlowLog
    from marram.server.replication.role import Replication

_logger = logging.getLogger("marram.server.node")

OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."
_DEBUG_OFF: Final = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you can '
    "run it from a local connection, otherwise you need to set this option in the configuration "
    "file, and then restart the server."
)
_NOAUTH: Final = "NOAUTH Authentication required."
_NOT_IN_MULTI: Final = "ERR Command not allowed inside a transaction"
_CLOSED: Final = "ERR the server is shutting down"
_SUBSCRIBED: Final = (
    "ERR Can't execute '{}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are "
    "allowed in this context"
)
_FROM_BROWSERS: Final = (b"post", b"host:")
"""The first words of HTTP requests. A browser that sends them was tricked into connecting here."""


class Pipeline:
    """Runs commands."""

    session: Session
    """The session whose command is running."""

    reply_position: int
    """After execute(): the position to be committed before the reply is sent; 0 for none."""

    now_ms: int
    """The time of this turn, by the store's clock; begin_turn() sets it."""

    needs_checks: bool
    """The fast path is closed: a command may be refused or held back, or must be reported."""

    is_member: bool
    """The node belongs to a shard, so some slots may be served elsewhere."""

    # Node sets these.
    clients: Clients
    transactions: Transactions
    users: Users
    scripts: Scripts
    libraries: Libraries
    waiting: BlockedCommands
    tracking: Tracking
    notices: Notices
    monitors: Monitors
    slowlog: SlowLog
    latency: Latency
    upkeep: Upkeep
    large_values: LargeValues
    _context: Context
    replication: Replication
    _watched: dict[KeyId, set[Session]]

    def __init__(self, store: Store, settings: Settings, env: Env, rows: Rows) -> None:
        self.store: Store = store
        self.settings: Settings = settings
        self.env: Env = env
        self.rows: Rows = rows
        self.reply_position = 0
        self.now_ms = store.now_ms()
        self.needs_checks = self.is_member = False
        self.closed: bool = False
        self.errors: dict[str, int] = {}  # the number of error replies, by error code
        # HOT: execute() reads these, so they are copied here.
        self._spellings = rows.spellings
        self._max_key_bytes = store.options.max_key_bytes
        self._check_values = store.options.max_value_bytes < MAX_STRING_BYTES
        self._clock = store.clock
        self._writer = store.writer
        self._monotonic_ns = env.monotonic_ns
        self._time_all = False  # time the constant-time commands too
        self._long_us = 0  # commands faster than this skip the slow log and the latency samples
        self._served: bytes | None = None  # a flag for each slot that is served here; None: all
        self._on_clear: Callable[[Batch], Batch] | None = None  # see Node.show_slots()

    # -- the turn ----------------------------------------------------------------------------------

    def begin_turn(self) -> None:
        """Read the clock. Every command until the next call runs at that time."""
        self.now_ms = self._clock.now_ms()

    def execute(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        """Run one command; args[0] is its name. Sets `reply_position`. Never raises.

        A Deferred that it returns is not done yet.
        """
        row = self._spellings.get(args[0])
        if row is not None and self._takes_fast_path(session, row, args):
            self.reply_position, self.session = 0, session
            reply: Any = self.run(session, row, args)
            session.depends_on = max(session.depends_on, self.reply_position)
        else:
            if session.needs_checks and session.has_modifiers:
                self._begin_request(session, args)
            reply = self._attempt(session, args)
        if type(reply) is Deferred:
            if not reply.done:
                return self._silenced(session, reply)
            self.depend_on(reply.reply_position)
            reply = reply.reply
        return NO_REPLY if session.needs_checks and session.is_silent else reply

    def _takes_fast_path(self, session: Session, row: Row, args: list[bytes]) -> bool:
        """Whether no check could refuse this command, and nothing holds it back."""
        if session.needs_checks or self.needs_checks or not row.least <= len(args) <= row.most:
            return False
        if not row.fast_path:
            return row.is_script and not self.is_member
        if row.many_keys:
            return not self.is_member and self.check_keys(row, args) is None
        return 0 < len(args[1]) <= self._max_key_bytes and (
            self._served is None or self._served[slot_of(args[1])] > 0
        )

    # -- the steps ---------------------------------------------------------------------------------

    def _begin_request(self, session: Session, args: list[bytes]) -> None:
        """Give a new request the modifiers that are meant for it."""
        row = self.find(args)
        name = args[0].lower().decode("latin-1")
        if session.queue is not None:  # they are for the whole transaction
            writes = any(self._may_change(each, words) for each, words in session.queue)
            session.begin_request(name == "exec" and writes, name in ("exec", "discard"))
        else:
            writes = row is not None and self._may_change(row, args)
            session.begin_request(writes, name not in ("client", "multi"))

    def _may_change(self, row: Row, args: list[bytes]) -> bool:
        """Whether a command may change data."""
        return self._may_write(row, args) if row.is_script and len(args) > 1 else row.writes

    def _may_write(self, row: Row, args: list[bytes]) -> bool:
        """Whether a call may write. A script or function with the flag no-writes does not."""
        if not (row.is_script and row.may_write):
            return row.may_write
        if row.name == "fcall":
            return not self.libraries.only_reads(args[1])
        return not self.scripts.only_reads(args[1], is_text=row.name == "eval")

    def _attempt(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        """Run a request, or run it again after a wait (rule modifiers-stay-with-the-request)."""
        self.reply_position, self.session = 0, session
        row = self.find(args)
        if row is None:
            reply: Reply | Deferred = self._unknown(session, args)
        elif (refusal := self._check(session, row, args)) is not None:
            reply = self._reject(session, row, refusal)
        elif self._is_held(session, row, args):
            reply = self.clients.hold(session, row, args)
        elif session.queue is not None and not row.run_in_multi:
            reply = self.transactions.enqueue(session, row, args)
        elif session.needs_checks and session.request.acks is not None:
            reply = self._run_with_acks(session, row, args)
        else:
            reply = self.run(session, row, args)
        session.depends_on = max(session.depends_on, self.reply_position)
        self.waiting.serve()
        return reply

    def find(self, args: list[bytes]) -> Row | None:
        """The row of a command, or of its subcommand; None if there is no such one."""
        row = self.rows.find(args[0])
        if row is not None and row.subs and len(args) > 1:
            return row.subs.get(args[1].lower())
        return row

    def _is_held(self, session: Session, row: Row, args: list[bytes]) -> bool:
        """Whether a command must wait: for a pause, a leader, or work on a large collection."""
        return self.clients.holds(session, row, args) or (
            self.needs_checks and self.large_values.holds(session, row, args)
        )

    def _run_with_acks(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        try:
            with self.replication.waits.level_of(session):
                return self.run(session, row, args)
        except CommandError as error:
            return self._reject(session, row, str(error))

    def _check(self, session: Session, row: Row, args: list[bytes]) -> str | None:
        """Return the error that refuses a command, or None. The checks are in Redis's order."""
        if not row.least <= len(args) <= row.most:
            return wrong_arity(row.name)
        if self.closed:
            return _CLOSED
        if row.name == "debug" and not self.settings.debug_commands:
            return _DEBUG_OFF
        # HOT: scripts. If no checks are needed, nothing below refuses a command that doesn't write.
        if not (session.needs_checks or self.needs_checks or row.writes or self.is_member):
            return self.check_keys(row, args)
        if not session.authenticated and not row.no_auth:
            return _NOAUTH
        if session.queue is not None and row.no_multi:
            return _NOT_IN_MULTI
        if not session.user.is_free:
            denied = session.user.denies(row.command, args)
            if denied is not None:
                session.last_row = row
                self.users.note(session, denied, session.user.name)
                return no_permission(denied)
        if self.scripts.is_busy and not _runs_during_script(row, args):
            return self.scripts.busy_refusal
        failure = self.store.failure
        if failure is not None and self.is_write(session, row):
            return f"MISCONF the store failed and must be reopened: {failure}"
        replication, refusal = self.replication, ""
        if replication.membership is not None:
            refusal = replication.membership.refusal(session, row, args)
        if not refusal and not self.clients.is_leaderless:
            if replication.write_refusal and self.is_write(session, row):
                refusal = replication.write_refusal
            elif row.reveals:
                refusal = replication.read_refusal
        if refusal:
            return refusal
        if self._denies_oom(session, row) and self.store.eviction.is_stuck(self.store.engine):
            return OUT_OF_MEMORY
        if session.in_subscriber_mode and not row.subscriber_mode:
            return _SUBSCRIBED.format(row.name)
        return self.check_keys(row, args)

    def check_keys(self, row: Row, args: list[bytes]) -> str | None:
        """Return why a key is invalid, or None. Script keys are not checked."""
        if row.has_keys and not row.is_script and self._has_invalid_key_length(args):
            for index in row.command.key_indexes(args):
                if not 0 < len(args[index]) <= self._max_key_bytes:
                    limit = f"longer than {self._max_key_bytes} bytes"
                    return f"ERR key is {limit if args[index] else 'empty'}"
        return None

    def _has_invalid_key_length(self, args: list[bytes]) -> bool:
        """A cheap pre-check: whether any argument, key or not, is too short or long for a key."""
        for arg in args:  # noqa: SIM110 - HOT
            if not 0 < len(arg) <= self._max_key_bytes:
                return True
        return False

    def is_write(self, session: Session, row: Row) -> bool:
        """Whether a command of a session may change data."""
        if row.name == "exec":
            return any(queued.writes for queued, _ in session.queue or ())
        return row.writes

    def _denies_oom(self, session: Session, row: Row) -> bool:
        """Whether Redis's clients expect OOM above the memory limit, even if nothing would grow.

        Any other command runs, and the store judges its batch (rule freeing-has-room).
        """
        if row.name == "exec":
            return any(queued.adds for queued, _ in session.queue or ())
        return row.adds and row.command.support is not Support.OWN

    def _unknown(self, session: Session, args: list[bytes]) -> Reply:
        if args[0].lower() in _FROM_BROWSERS:
            _logger.warning("%s speaks HTTP to this port; disconnected", session.address)
            session.close()
            return NO_REPLY
        if (container := self.rows.find(args[0])) is not None:
            return self._reject(session, container, unknown_subcommand(args))
        return self._reject(session, None, unknown_command(args))

    def _reject(self, session: Session, row: Row | None, refusal: str) -> ErrorReply:
        """Refuse a command without running it. Inside MULTI, this makes EXEC fail."""
        self.reply_position = 0
        if row is not None:
            row.rejected += 1
        if row is not None and row.name == "exec":
            self.transactions.forget(session)
            if not refusal.startswith(REDIRECTS):
                refusal = exec_abort(refusal)
        elif session.queue is not None:
            session.queue_refused = True
        return self._error(refusal)

    def refuse_command(self, session: Session, row: Row, refusal: str) -> ErrorReply:
        """Refuse a command without running it. _reject() for uncompiled callers."""
        return self._reject(session, row, refusal)

    def run_queued(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Run a command from EXEC's queue, if the session's user is still allowed to."""
        denied = None if session.user.is_free else session.user.denies(row.command, args)
        if denied is None:
            return self.run(session, row, args)
        row.rejected += 1
        self.users.note(session, denied, session.user.name)
        return self._error(no_longer_permitted(denied))

    def run(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Call the handler of a command that passed the checks, and write its batch."""
        row.calls += 1
        session.last_row = row
        session.last_ms = self.now_ms
        if self.needs_checks and row.is_script and self.monitors.sessions:
            self.monitors.show(session, args, self._clock.wall_ms())  # before what it calls
        started_ns = ask(self._monotonic_ns) if row.timed or self._time_all else 0
        view = session.view
        view.now_ms = self.now_ms  # HOT: view.begin(), whose call is 1 % of a GET
        view.reads_at = 0
        if view.expired:
            view.expired = []
        reply: Any
        try:
            if (row.control and not row.is_script) or (self.needs_checks and self.notices.classes):
                self.notices.begin(row, args)
            if row.control:
                reply = row.run(self._context, args)
            else:
                reply = row.run(view, args)
                if isinstance(reply, Batch):
                    reply = self._write_result(view, row, args, reply)
                if row.lookup and (reply is None or row.many_keys):
                    row.count_misses(reply)
            if view.expired:
                self._delete_expired(view)
            self.reply_position = max(self.reply_position, view.reads_at)
        except Exception as error:  # whatever it is, the client gets a reply and the node goes on
            reply = self._raised(session, row, args, error)
        if row.control:  # the commands of EXEC or of a script have overwritten it
            session.last_row = row
        if self.needs_checks and self.tracking.by_session:
            self.tracking.note_read(session, row, args)
        if type(reply) is Deferred:
            self._block(session, row, args, reply, started_ns)
        elif started_ns:
            self._measure(session, row, args, started_ns)
        if self.needs_checks and self.monitors.sessions and row.shown:
            self.monitors.show(session, args, self._clock.wall_ms())
        return reply  # type: ignore[no-any-return]

    def _write_result(self, view: View, row: Row, args: list[bytes], batch: Batch) -> Any:
        """Write the batch that a data handler has returned, and return its reply."""
        if not row.writes:
            self._write_if_possible(view, batch)
        elif type(batch) is not Batch or batch.changes:
            self._write(view, batch)
        elif row.command.touch is not None and (
            self._watched or self.tracking.by_session or self.notices.classes
        ):
            self._write(view, Batch(None, [row.command.touch(view, args)]))
        return batch.reply

    def _raised(
        self, session: Session, row: Row, args: list[bytes], error: Exception
    ) -> Reply | Deferred:
        """Go on after a handler has raised: it blocks, needs long work, or has failed."""
        if isinstance(error, Postponed):
            return self._postpone(session, row, args, error)
        if not isinstance(error, MustWait):
            return self._failed(row, session.view, error)
        self.notices.command = row, args
        reply: Reply | Deferred = self.waiting.wait_for(*error.args)
        self.depend_on(session.view.reads_at)
        return reply

    def _postpone(
        self, session: Session, row: Row, args: list[bytes], found: Postponed
    ) -> Reply | Deferred:
        """Go on with a command that needs long work on a large collection (large_values.py)."""
        view = session.view
        try:
            reply = self.large_values.postpone(session, row, args, found)
            if reply is AT_ONCE:
                with self.store.lock:  # under which nothing is postponed
                    view.begin(self.now_ms)
                    reply = row.run(self._context if row.control else view, args)
            if isinstance(reply, Batch):
                reply = self._write_result(view, row, args, reply)
            if row.lookup:
                row.count_misses(reply)
            if view.expired:
                self._delete_expired(view)
        except Exception as error:
            return self._raised(session, row, args, error)
        self.depend_on(view.reads_at)
        return reply  # type: ignore[no-any-return]

    # -- writing -----------------------------------------------------------------------------------

    def _write(self, view: View, batch: Batch) -> None:
        """Write a command's batch, preceded by the deletions of the expired keys that it found."""
        if self._on_clear is not None and clears(batch):
            batch = self._on_clear(batch)
        if not (self.needs_checks or self._watched or self._check_values or view.expired):
            self.reply_position = max(self.reply_position, self._writer.write(batch))
            return  # HOT: no other client has to be notified
        notices = self.notices.of(batch) if self.needs_checks and self.notices.classes else ()
        touched: Iterable[Session] = ()
        if self.needs_checks and self.waiting.by_key:
            self.waiting.note(changes_of(batch))
        if self._watched or self._check_values or view.expired:
            changes = changes_of(batch)
            if self._check_values:
                self._check_sizes(changes)
            if self._watched:
                watches, spaces = self.transactions.watches, self.store.engine.spaces
                touched = watches.touched_by(changes, spaces, self.now_ms)
            if view.expired:
                batch = Batch(None, [*self._take_expired(view), *changes])
        position = self._writer.write(batch)
        self.depend_on(position)
        if notices:
            self.notices.publish_events(notices, position)
        if self.needs_checks and self.tracking.by_session:
            self.tracking.note_changes(changes_of(batch), self.session, position)
        execution = self.transactions.execution if touched else None
        if execution is not None:
            execution.touched.update(touched)
        else:
            for session in touched:
                session.touched = True

    def append(self, session: Session, changes: list[Change]) -> int:
        """Write a batch for a control handler. Return its position."""
        self._write(session.view, Batch(None, changes))
        return self.reply_position

    def allows_own_writes(self) -> bool:
        """Whether the node may write on its own initiative, for example to delete expired keys."""
        store = self.store
        refused = self.replication.write_refusal or store.read_only or store.failure is not None
        return not (self.clients.paused or self.closed or refused)

    def _write_if_possible(self, view: View, batch: Batch) -> None:
        """Write the batch of a read command, if possible. The reply is correct without it."""
        if self.allows_own_writes():
            try:
                self._write(view, batch)
            except StoreFull as error:
                _logger.debug("the batch of a read command was not written: %s", error)

    def _delete_expired(self, view: View) -> None:
        """Delete the expired keys that a command found. If that fails, reads still hide them."""
        if not self.allows_own_writes():
            view.expired = []
            return
        try:
            self.depend_on(self._writer.write(Batch(None, self._take_expired(view))))
        except StoreFull as error:
            _logger.debug("expired keys cannot be deleted yet: %s", error)

    def _take_expired(self, view: View) -> list[Change]:
        found, view.expired = dict.fromkeys(view.expired), []
        return self.store.expiry.expire_deletes(self.store.engine.spaces, found, view.now_ms)

    def _check_sizes(self, changes: list[Change]) -> None:
        limit = self.store.options.max_value_bytes
        for kind, _, _, value, number, type_ in changes:
            size = len(value or b"") + (number if kind == PATCH else 0)
            if kind in (PUT, PATCH) and type_ == TYPE_STRING and size > limit:
                raise CommandError(f"ERR value is longer than {limit} bytes")

    # -- replies -----------------------------------------------------------------------------------

    def depend_on(self, position: int) -> None:
        """Hold the running command's reply until `position` is committed."""
        self.reply_position = max(self.reply_position, position)

    def refusal(self, error: Exception) -> str:
        """Return the error reply for an exception. Unexpected exceptions are logged.

        A full disk is MISCONF, Redis's code for a disk that accepts no writes. OOM means that the
        memory limit is reached, or that the system is out of memory.
        """
        if isinstance(error, CommandError):
            return str(error)
        if isinstance(error, WrongType):
            return WRONG_TYPE
        if isinstance(error, MemoryError):
            return f"OOM {str(error) or 'not enough memory for this command'}"
        if isinstance(error, StoreFull):
            return OUT_OF_MEMORY if isinstance(error, LimitReached) else f"MISCONF {error}"
        if isinstance(error, StoreFailed):
            return f"MISCONF {error}"
        if isinstance(error, ReadOnly):
            return self.replication.write_refusal or f"READONLY {error}"
        if isinstance(error, Closed):
            return _CLOSED
        if isinstance(error, LogGone):
            return f"LOGGONE {error}"
        if isinstance(error, Corruption):
            _logger.error("corrupt data was read: %s", error)
            return f"CORRUPTION {error}"
        if isinstance(error, OSError):
            _logger.error("a file could not be read: %s", error)
            return f"IOERR {error.strerror or type(error).__name__}"
        if isinstance(error, Error):
            return f"ERR {error}"
        _logger.error("a command raised an unexpected exception", exc_info=error)
        return "ERR internal error"

    def _failed(self, row: Row, view: View, error: Exception) -> ErrorReply:
        """Return the error reply for a handler that raised. It may reveal what the handler read."""
        row.failed += 1
        view.expired = []
        self.depend_on(view.reads_at)
        return self._error(self.refusal(error))

    def _error(self, refusal: str) -> ErrorReply:
        return self.count_error(ErrorReply(refusal))

    def count_error(self, reply: ErrorReply) -> ErrorReply:
        """Count an error reply for INFO, and return it."""
        self.errors[reply.code] = self.errors.get(reply.code, 0) + 1
        return reply

    def _silenced(self, session: Session, reply: Deferred) -> Deferred:
        """Drop a deferred reply when it comes, if CLIENT REPLY OFF or SKIP asks for that."""
        if not session.is_silent:
            return reply
        silent = Deferred()
        reply.on_done(lambda value: self.settle(silent, NO_REPLY if session.is_silent else value))
        return silent

    # -- deferred replies --------------------------------------------------------------------------

    def _block(
        self, session: Session, row: Row, args: list[bytes], deferred: Deferred, started_ns: int
    ) -> None:
        """Mark a session as blocked until its deferred reply is there, and count that reply."""
        session.blocked = deferred
        blocked_ns = ask(self._monotonic_ns) if started_ns else 0

        def over(reply: Any) -> None:
            session.blocked = None
            if type(reply) is ErrorReply:
                row.failed += 1
                self.count_error(reply)
            if started_ns:
                waited_ns = 0 if row.measured_to_end else ask(self._monotonic_ns) - blocked_ns
                self._measure(session, row, args, started_ns + waited_ns)

        deferred.on_done(over)

    def settle(self, deferred: Deferred, reply: Any, position: int = 0) -> None:
        """Resolve a deferred reply. Its callbacks also find `position` in `reply_position`."""
        # Keep the position of the running command, which may be the one that ends this wait.
        before = self.reply_position
        self.reply_position = position
        deferred.resolve(reply, position)
        self.reply_position = before

    def resume(self, session: Session, args: list[bytes], deferred: Deferred) -> None:
        """Run a held command from the start, and resolve the deferred with its reply."""
        self.begin_turn()
        reply = self._attempt(session, args)
        if isinstance(reply, Deferred):
            later = reply
            later.on_done(lambda value: self.settle(deferred, value, later.reply_position))
        else:
            self.settle(deferred, reply, self.reply_position)

    # -- timing, and the fast path's flag ----------------------------------------------------------

    def _measure(self, session: Session, row: Row, args: list[bytes], started_ns: int) -> None:
        elapsed_us = (ask(self._monotonic_ns) - started_ns) // 1000
        row.record(elapsed_us)
        if elapsed_us < self._long_us:
            return
        time_s = self._clock.wall_ms() // 1000
        if 0 <= self.settings.slowlog_us <= elapsed_us and row.slow_logged:
            self.slowlog.record(args, elapsed_us, time_s, session.address, session.name)
        self.latency.record("fast-command" if row.fast else "command", elapsed_us // 1000, time_s)

    def _update_needs_checks(self) -> None:
        """Recompute `needs_checks`.

        A part that owns one of these inputs gets this method as its `on_change` callback, and
        changes the input only in its own methods. Changes of the settings and of the role go
        through Node, which calls this too. So does every tick, because redirects_clients and
        is_stuck() are derived from state that can change without notice.
        """
        self.needs_checks = (
            self.clients.paused
            or bool(self.monitors.sessions)
            or bool(self.notices.classes)
            or bool(self.replication.read_refusal)
            or self.replication.redirects_clients
            or self._time_all
            or self.scripts.is_busy
            or bool(self.waiting.by_key)
            or bool(self.large_values.moving)
            or bool(self.tracking.by_session)
            or self.closed
            or self.store.eviction.is_stuck(self.store.engine)
        )


def _runs_during_script(row: Row, args: list[bytes]) -> bool:
    """Whether a command may run while a script is busy."""
    if row.name == "shutdown":
        return [word.upper() for word in args[1:]] == [b"NOSAVE"]
    return "allow_busy" in row.command.flags


def exec_abort(refusal: str) -> str:
    """Turn an error reply into EXEC's error. As in Redis, a leading "ERR" is dropped."""
    return f"EXECABORT Transaction discarded because of: {refusal.removeprefix('ERR ')}"
