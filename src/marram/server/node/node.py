"""Node: sessions and the one pipeline through which every command runs, whatever its protocol.

Owns the order of checks, what a reply must wait for, and the composition of the node's parts; not
the parts' business (see the package's docstring), not bytes, sockets or the event loop.

A shell opens a session per client and, once per turn of its loop, calls begin_turn() and then
execute() for each command:

    reply = node.execute(session, args)
    if type(reply) is Deferred: wait for it, and run nothing else of this session until then
    else: send it, in order, once store.committed >= node.waits_for

N1  the checks come in Redis's order: the name exists, the arity fits, logged in, allowed in MULTI,
    the store takes writes, allowed in subscriber mode, keys fit, not paused, not queued.
N2  execute() never raises for what a client sent: it gives an ErrorReply. What is refused changes
    nothing; in MULTI it spoils the transaction.
N3  a reply waits for every position that it reveals: what was written, what was read, and the
    deletion of keys found expired.
N4  an unexpected exception is logged with its traceback, answered "ERR internal error", and harms
    nobody else; nothing of the command is applied.

Threading: one thread, which owns the store's writing side; background work comes back to it by
Loop.call_soon_threadsafe().
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

from marram.commands.context import MustWait
from marram.commands.spec import WRONG_TYPE, CommandError
from marram.commands.values import MAX_STRING_BYTES
from marram.errors import Closed, Corruption, Error, LogGone, ReadOnly, StoreFailed, StoreFull
from marram.foundation.coding.batch import KEYSPACES, PATCH, PUT, Batch, Change, changes_of, clears
from marram.foundation.coding.entry import TYPE_STRING, WrongType
from marram.foundation.coding.slots import slot_of
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import NO_REPLY, ErrorReply, Reply
from marram.server.cluster.role import Replication
from marram.server.cluster.routing import REDIRECTS
from marram.server.commands.table import TABLE
from marram.server.node.blocked import Waiting
from marram.server.node.clients import Clients
from marram.server.node.context import Context
from marram.server.node.copies import Copies
from marram.server.node.deferred import Deferred
from marram.server.node.expired_events import Removals
from marram.server.node.feeds import Feeds
from marram.server.node.latency import Latency
from marram.server.node.libraries import Libraries
from marram.server.node.logins import Logins
from marram.server.node.loop import Loop
from marram.server.node.monitor import Monitors
from marram.server.node.notifications import Notices
from marram.server.node.parameters import Parameters
from marram.server.node.passwords import RANDOM_BYTES, Password
from marram.server.node.pipeline import Pipeline
from marram.server.node.pubsub import Channels
from marram.server.node.rows import Row, Rows, unknown_command, unknown_subcommand, wrong_arity
from marram.server.node.scripts import Scripts, may_interrupt
from marram.server.node.session import (
    REPLY_OFF,
    REPLY_ON,
    REPLY_SKIP,
    REPLY_SKIP_NEXT,
    Push,
    Session,
)
from marram.server.node.settings import Settings
from marram.server.node.slowlog import SlowLog
from marram.server.node.snapshots import Snapshots
from marram.server.node.stalls import Stalls
from marram.server.node.tracking import Tracking
from marram.server.node.transactions import Transactions, because
from marram.server.node.upkeep import Upkeep
from marram.server.node.users import Users, no_longer_permitted, no_permission
from marram.storage.store.clock import ask
from marram.storage.store.eviction import LimitReached
from marram.storage.store.store import Store
from marram.storage.store.view import View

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
"""First words of HTTP requests: whoever sends these was tricked into talking to us."""

_TIMED_BELOW_US: Final = 1000
"""Constant-time commands are timed only where the slow log asks for less than this."""
_FOR_EVER_US: Final = 2**62


class Traffic:
    """What shells count for INFO."""

    __slots__ = ("received_bytes", "rejected_connections", "sent_bytes")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start anew."""
        self.received_bytes: int = 0
        self.sent_bytes: int = 0
        self.rejected_connections: int = 0


class Node(Pipeline):
    """One running store with its sessions."""

    on_shutdown: Callable[[bool], None] | None
    """Called as on_shutdown(save) by SHUTDOWN; the server stops then. None: it is refused."""

    def __init__(self, store: Store, settings: Settings, env: Env, loop: Loop) -> None:
        self.store = store
        self.settings = settings
        self.env = env
        self.loop = loop
        self.on_shutdown = None
        self.waits_for = 0
        self.now_ms = store.now_ms()
        self.closed: bool = False
        self.rows: Rows = Rows(TABLE.values())
        on_change = self._update_needs_checks
        self.clients: Clients = Clients(env, loop, self.resume, self.settle, on_change)
        self.channels: Channels = Channels(settings)
        self.shard_channels: Channels = Channels(settings, b"s")
        self.transactions: Transactions = Transactions(self, store)
        self.users: Users = Users(self, settings.users_file)
        self.logins: Logins = Logins(self.users, loop, self.settle)
        self.snapshots: Snapshots = Snapshots(store, settings)
        self.feeds: Feeds = Feeds(self)
        self.notices: Notices = Notices(self)
        self.removals: Removals = Removals(self)
        self.scripts: Scripts = Scripts(self, on_change)
        self.libraries: Libraries = Libraries(self)
        self.waiting: Waiting = Waiting(self, on_change)
        self.tracking: Tracking = Tracking(self, on_change)
        self.copies: Copies = Copies(self)
        self.parameters: Parameters = Parameters(settings, store, self._kept, self._upstream)
        self.parameters.on_change = self._settings_changed
        self.slowlog: SlowLog = SlowLog(settings.slowlog_entries)
        self.latency: Latency = Latency(settings.latency_ms)
        self.monitors: Monitors = Monitors(on_change)
        stalls = Stalls(store, env, loop, self.clients, on_change)
        self.upkeep: Upkeep = Upkeep(store, settings, env, loop, self, stalls)
        store.expiry.began_ms = lambda: self.now_ms
        store.writer.may_block = False  # it would block this thread; upkeep.stalls does it instead
        self.traffic: Traffic = Traffic()
        self.errors: dict[str, int] = {}  # error replies by their first word
        self.run_id: str = env.random_bytes(20).hex()
        self.peak_bytes: int = 0
        self.expired_before: tuple[int, int] = 0, 0  # keys, fields; at the last CONFIG RESETSTAT
        self._started_ns = env.monotonic_ns()
        self._views = [store.view(keyspace) for keyspace in range(KEYSPACES)]
        # HOT: what execute() reads.
        self._spellings = self.rows.spellings
        self._watched = self.transactions.watches.by_key
        self._max_key_bytes = store.options.max_key_bytes
        self._check_values = store.options.max_value_bytes < MAX_STRING_BYTES
        self._clock = store.clock
        self._writer = store.writer
        self._monotonic_ns = env.monotonic_ns
        self._time_all = False
        self._long_us = 0  # what takes less is neither slow nor a latency
        self._password: Password | None = None  # as the users know it
        self.needs_checks = self.is_member = False
        self._served: bytes | None = None  # as of Store
        self._on_clear: Callable[[Batch], Batch] | None = None
        self.replication: Replication = Replication(self)
        self._context = Context(self)
        self._settings_changed()
        self._look_at_clocks()
        self.roles_changed()

    # -- sessions ----------------------------------------------------------------------------------

    def open_session(
        self, address: str, local_address: str, push: Push, close: Callable[[], None]
    ) -> Session:
        """A client came. address, local_address: "host:port"; push, close: see Session."""
        self.begin_turn()
        session = Session(
            self.clients.next_id(), address, local_address, push, close, self._views[0],
            self.now_ms, self.users.default,
        )  # fmt: skip
        if not self.logins.required:
            self.logins.accept(session)
        self.clients.add(session)
        return session

    def close_session(self, session: Session) -> None:
        """A client left: everything that was its own ends. Idempotent."""
        if self.clients.remove(session):
            self.transactions.forget(session)
            self.channels.drop(session)
            self.shard_channels.drop(session)
            self.snapshots.close_all(session)
            self.feeds.drop(session)
            self.waiting.drop(session)
            if session in self.tracking.by_session:
                self.tracking.set(session, None)
            self.monitors.drop(session)
            session.end()

    def select(self, session: Session, keyspace: int) -> None:
        """Change the keyspace a session works in."""
        session.keyspace = keyspace
        session.view = self._views[keyspace]
        session.view.begin(self.now_ms)

    # -- the turn ----------------------------------------------------------------------------------

    def begin_turn(self) -> None:
        """Take the time; every command up to the next call runs at it."""
        self.now_ms = self._clock.now_ms()

    def execute(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        """Run one command; args[0] is its name. Sets `waits_for`. Never raises (N2, N4)."""
        # HOT: every request. Through _execute_fully() each costs 1 us more (CPython 3.11).
        row = self._spellings.get(args[0])
        if row is None or not row.plain or session.needs_checks or self.needs_checks:
            if row is None or not row.is_script or session.needs_checks or self.needs_checks:
                return self._execute_fully(session, args)
            return self._execute_script(session, row, args)
        count = len(args)
        if count < row.least or count > row.most:
            return self._reject(session, row, wrong_arity(row.name))
        key, served = args[1], self._served
        if not 0 < len(key) <= self._max_key_bytes:
            return self._execute_fully(session, args)  # which says why, unless it is no key
        if served is not None and not served[slot_of(key)]:
            return self._execute_fully(session, args)
        if row.many_keys and (self.is_member or self._may_hold_no_key(args)):
            return self._execute_fully(session, args)  # a member looks at the slots of all
        row.calls += 1
        session.last_row = row
        session.last_ms = self.now_ms
        view = session.view
        view.now_ms = self.now_ms
        view.reads_at = 0
        started_ns = ask(self._monotonic_ns) if row.timed else 0
        try:
            reply: Any = row.run(view, args)
            if isinstance(reply, Batch):
                batch: Batch = reply
                reply = batch.reply
                if type(batch) is not Batch or batch.changes:
                    self.waits_for = 0
                    self._write(view, batch)
                    session.depends_on = self.waits_for
                    if started_ns:
                        self._measure(session, row, args, started_ns)
                    return reply  # type: ignore[no-any-return]
            elif row.lookup and (reply is None or row.many_keys):
                row.count_misses(reply)
            if started_ns:
                self._measure(session, row, args, started_ns)
            self.waits_for = position = view.reads_at
            if view.expired:
                self._bury(view)
                position = self.waits_for
            if position > session.depends_on:  # noqa: PLR1730 - max() is a call
                session.depends_on = position
            return reply  # type: ignore[no-any-return]
        except MustWait:
            row.calls -= 1
            return self._execute_fully(session, args)
        except Exception as error:  # N4: whatever it is, the client gets an answer and we go on
            self.waits_for = 0
            return self._refused(row, view, error)

    def tick(self) -> None:
        """Every 100 ms: expiry, due checkpoints, stalls, old snapshots, rates."""
        self.begin_turn()
        self._look_at_clocks()
        self.replication.tick()
        self.latency.record("expire-cycle", int(self.upkeep.tick()), self._clock.wall_ms() // 1000)
        self._update_needs_checks()
        self.rows.sample()
        self.snapshots.close_old(self.now_ms)
        self.feeds.tick()
        self.users.look()
        self.rows.note_rate(self.env.monotonic_ns())

    def _look_at_clocks(self) -> None:
        """See whether the wall clock was set: what commands say of times is meant by it."""
        self.store.watch_clocks()
        for view in self._views:
            view.ahead_ms = self._clock.ahead_ms

    def may_tidy(self) -> bool:
        """Whether writes may be made that nobody asked for, such as deleting what has expired."""
        store = self.store
        refused = self.replication.write_refusal or store.read_only or store.failure is not None
        return not (self.clients.paused or self.closed or refused)

    def close(self) -> None:
        """Run nothing new; what was deferred still ends."""
        self.closed = True
        self.upkeep.stalls.end()
        self.clients.unpause()
        self._update_needs_checks()

    # -- the pipeline ------------------------------------------------------------------------------

    def _execute_script(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """_execute_fully(), of a script while no guard is up: what is left of it then."""
        if len(args) < row.least or self.is_member:
            return self._execute_fully(session, args)
        self.waits_for, self.session = 0, session
        reply = self.run(session, row, args)
        session.depends_on = max(session.depends_on, self.waits_for)
        return reply

    def _execute_fully(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        """execute() without short cuts."""
        self.waits_for, self.session = 0, session
        if session.acks is None:
            reply = self._check_and_run(session, args)
        else:
            reply = self.replication.waits.run_with_level(session, args)
        if session.reply_mode != REPLY_ON:
            reply = self._suppress(session, reply)
        session.depends_on = max(session.depends_on, self.waits_for)
        self.waiting.serve()
        return reply

    def _check_and_run(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        row = self.rows.find(args[0])
        if row is None:
            return self._unknown(session, args)
        if row.subs and len(args) > 1:
            sub = row.subs.get(args[1].lower())
            if sub is None:
                return self._reject(session, row, unknown_subcommand(args))
            row = sub
        refusal = self._check(session, row, args)
        if refusal is not None:
            return self._reject(session, row, refusal)
        if self.clients.holds(session, row, args):
            return self.clients.hold(session, row, args)
        if session.queue is not None and not row.run_in_multi:
            return self.transactions.enqueue(session, row, args)
        return self.run(session, row, args)

    def _check(self, session: Session, row: Row, args: list[bytes]) -> str | None:
        """Why a command may not run, or None: the checks in their order (N1)."""
        if not row.least <= len(args) <= row.most:
            return wrong_arity(row.name)
        if self.closed:
            return _CLOSED
        if row.name == "debug" and not self.settings.debug_commands:
            return _DEBUG_OFF
        # HOT: every script. With no guard up, nothing below refuses a command that does not write.
        if not (session.needs_checks or self.needs_checks or row.writes or self.is_member):
            return self.check_keys(row, args)
        if not session.authenticated and not row.no_auth:
            return _NOAUTH
        if session.queue is not None and row.no_multi:
            return _NOT_IN_MULTI
        if not session.user.is_free:
            denied = session.user.denies(row.command, args)
            if denied is not None:
                self.users.note(session, denied, session.user.name)
                return no_permission(denied)
        if self.scripts.is_busy and not may_interrupt(row, args):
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
        adds, is_queued = self._adds_data(session, row), session.queue is not None
        needs_memory = adds or (is_queued and not row.run_in_multi)
        if needs_memory and self.store.eviction.is_stuck(self.store.engine):
            return OUT_OF_MEMORY
        if self.upkeep.stalls.refusal and adds:
            return f"MISCONF {self.upkeep.stalls.refusal}"
        if session.in_subscriber_mode and not row.subscriber_mode:
            return _SUBSCRIBED.format(row.name)
        return self.check_keys(row, args)

    def check_keys(self, row: Row, args: list[bytes]) -> str | None:
        """Why one of a command's keys can be none, or None. A script's may be any words."""
        if row.has_keys and not row.is_script and self._may_hold_no_key(args):
            for index in row.command.key_indexes(args):
                if not 0 < len(args[index]) <= self._max_key_bytes:
                    limit = f"longer than {self._max_key_bytes} bytes"
                    return f"ERR key is {limit if args[index] else 'empty'}"
        return None

    def _may_hold_no_key(self, args: list[bytes]) -> bool:
        """Whether any argument is one that no key can be; it may be a value."""
        for arg in args:  # noqa: SIM110 - HOT
            if not 0 < len(arg) <= self._max_key_bytes:
                return True
        return False

    def is_write(self, session: Session, row: Row) -> bool:
        """Whether a command of a session may change data."""
        if row.name == "exec":
            return any(queued.writes for queued, _ in session.queue or ())
        return row.writes

    def _adds_data(self, session: Session, row: Row) -> bool:
        """Whether a command needs room, as Redis has it; others may make some."""
        if row.name == "exec":
            return any(queued.adds for queued, _ in session.queue or ())
        return row.adds

    def _unknown(self, session: Session, args: list[bytes]) -> Reply:
        if args[0].lower() in _FROM_BROWSERS:
            _logger.warning("%s speaks HTTP to this port; disconnected", session.address)
            session.close()
            return NO_REPLY
        return self._reject(session, None, unknown_command(args))

    def _reject(self, session: Session, row: Row | None, refusal: str) -> ErrorReply:
        """Refuse a command before it ran; in MULTI, the transaction with it (N2)."""
        self.waits_for = 0
        if row is not None:
            row.rejected += 1
        if row is not None and row.name == "exec":
            self.transactions.forget(session)
            if not refusal.startswith(REDIRECTS):
                refusal = because(refusal)
        elif session.queue is not None:
            session.queue_refused = True
        return self._error(refusal)

    def run_queued(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Run a command of a transaction, if its user may still do that."""
        denied = None if session.user.is_free else session.user.denies(row.command, args)
        if denied is None:
            return self.run(session, row, args)
        return self._error(no_longer_permitted(denied))

    def run(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Run a command that passed the checks."""
        row.calls += 1
        session.last_row = row
        session.last_ms = self.now_ms
        started_ns = ask(self._monotonic_ns) if row.timed or self._time_all else 0
        reply = self._call(session, row, args)
        session.last_row = row  # EXEC's queue came in between
        if self.needs_checks and self.tracking.by_session:
            self.tracking.note_read(session, row, args)
        if type(reply) is Deferred:
            self._block(session, row, args, reply, started_ns)
        elif started_ns:
            self._measure(session, row, args, started_ns)
        if self.needs_checks and self.monitors.sessions and row.shown:
            self.monitors.show(session, args, self._clock.wall_ms())
        return reply

    def run_called(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Run a command of a script that passed the checks: the script is timed, and not it."""
        row.calls += 1
        session.last_row = row
        reply = self._call(session, row, args)
        if self.needs_checks and self.monitors.sessions and row.shown:
            self.monitors.show(session, args, self._clock.wall_ms())
        return reply

    def _call(self, session: Session, row: Row, args: list[bytes]) -> Reply | Deferred:
        """Call the handler and apply what it gives."""
        view = session.view
        view.begin(self.now_ms)
        reply: Any
        try:
            if (row.control and not row.is_script) or (self.needs_checks and self.notices.classes):
                self.notices.begin(row, args)
            if row.control:
                reply = row.run(self._context, args)
            else:
                reply = row.run(view, args)
                if isinstance(reply, Batch):
                    batch: Batch = reply
                    reply = batch.reply
                    if not row.writes:
                        self._keep(view, batch)
                    elif type(batch) is not Batch or batch.changes:
                        self._write(view, batch)
                if row.lookup:
                    row.count_misses(reply)
            if view.expired:
                self._bury(view)
        except MustWait as found:
            self.notices.command = row, args
            reply = self.waiting.wait_for(*found.args)
        except Exception as error:  # N4
            return self._refused(row, view, error)
        self.depend_on(view.reads_at)
        return reply  # type: ignore[no-any-return]

    # -- writing -----------------------------------------------------------------------------------

    def _write(self, view: View, batch: Batch) -> None:
        """Write a command's batch, after the deletion of what it found expired."""
        if self._on_clear is not None and clears(batch):
            batch = self._on_clear(batch)
        if not (self.needs_checks or self._watched or self._check_values or view.expired):
            self.waits_for = max(self.waits_for, self._writer.write(batch))
            return  # HOT: nobody else is to know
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
                batch = Batch(None, [*self._burials(view), *changes])
        position = self._writer.write(batch)
        self.depend_on(position)
        if notices:
            self.notices.tell(notices, position)
        if self.needs_checks and self.tracking.by_session:
            self.tracking.note_changes(changes_of(batch), self.session, position)
        execution = self.transactions.execution if touched else None
        if execution is not None:
            execution.touched.update(touched)
        else:
            for session in touched:
                session.touched = True

    def append(self, session: Session, changes: list[Change]) -> int:
        """Log and apply a batch for a control handler; returns its position."""
        self._write(session.view, Batch(None, changes))
        return self.waits_for

    def _keep(self, view: View, batch: Batch) -> None:
        """Write what a reading command found out; its reply is true without that, too."""
        if self.may_tidy():
            try:
                self._write(view, batch)
            except StoreFull as error:
                _logger.debug("what a command found out is not kept: %s", error)

    def _bury(self, view: View) -> None:
        """Delete what a command found expired; where the store takes no writes, it stays hidden."""
        if not self.may_tidy():
            view.expired = []
            return
        try:
            self.depend_on(self._writer.write(Batch(None, self._burials(view))))
        except StoreFull as error:
            _logger.debug("expired keys stay for now: %s", error)

    def _burials(self, view: View) -> list[Change]:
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
        """Hold the present reply until `position` is committed (N3)."""
        self.waits_for = max(self.waits_for, position)

    def refusal(self, error: Exception) -> str:
        """What a client is told of an exception; unexpected ones are logged (N4).

        No room on disk is MISCONF, Redis's word for a disk that takes no writes; OOM means that
        the memory limit is reached, or that the system has no more memory.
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
            _logger.error("damage was read: %s", error)
            return f"CORRUPTION {error}"
        if isinstance(error, OSError):
            _logger.error("a file could not be read: %s", error)
            return f"IOERR {error.strerror or type(error).__name__}"
        if isinstance(error, Error):
            return f"ERR {error}"
        _logger.error("a command failed in a way it must not", exc_info=error)
        return "ERR internal error"

    def _refused(self, row: Row, view: View, error: Exception) -> ErrorReply:
        """A command's refusal, which may reveal what it read (N3)."""
        row.failed += 1
        view.expired = []
        self.depend_on(view.reads_at)
        return self._error(self.refusal(error))

    def _error(self, refusal: str) -> ErrorReply:
        reply = ErrorReply(refusal)
        self.errors[reply.code] = self.errors.get(reply.code, 0) + 1
        return reply

    def _suppress(self, session: Session, reply: Reply | Deferred) -> Reply | Deferred:
        """CLIENT REPLY's modes."""
        if session.reply_mode == REPLY_SKIP_NEXT:
            session.set_reply_mode(REPLY_SKIP)
            return NO_REPLY
        if session.reply_mode == REPLY_SKIP:
            session.set_reply_mode(REPLY_ON)
        else:
            assert session.reply_mode == REPLY_OFF
        if type(reply) is not Deferred:
            return NO_REPLY
        silent = Deferred()
        reply.on_done(lambda _: self.settle(silent, NO_REPLY))
        return silent

    # -- what comes later --------------------------------------------------------------------------

    def _block(
        self, session: Session, row: Row, args: list[bytes], deferred: Deferred, started_ns: int
    ) -> None:
        """Note that a session waits for a deferred reply."""
        session.blocked = deferred

        def over(reply: Any) -> None:
            session.blocked = None
            if type(reply) is ErrorReply:
                row.failed += 1
                self.errors[reply.code] = self.errors.get(reply.code, 0) + 1
            if started_ns and row.measured_to_end:
                self._measure(session, row, args, started_ns)

        deferred.on_done(over)

    def settle(self, deferred: Deferred, reply: Any, waits_for: int = 0) -> None:
        """Resolve a deferred; whoever is told finds the position in `waits_for`, too."""
        before, self.waits_for = self.waits_for, waits_for  # of a command that ends another's wait
        deferred.resolve(reply, waits_for)
        self.waits_for = before

    def resume(self, session: Session, args: list[bytes], deferred: Deferred) -> None:
        """Run a command that had to wait, from its beginning; its reply resolves the deferred."""
        self.begin_turn()
        reply = self.execute(session, args)
        if isinstance(reply, Deferred):
            later = reply
            later.on_done(lambda value: self.settle(deferred, value, later.waits_for))
        else:
            self.settle(deferred, reply, self.waits_for)

    # -- watching over -----------------------------------------------------------------------------

    def uptime_s(self) -> int:
        """Seconds since the node started."""
        return (self.env.monotonic_ns() - self._started_ns) // 1_000_000_000

    def reset_statistics(self) -> None:
        """CONFIG RESETSTAT."""
        self.rows.reset()
        self.errors.clear()
        self.traffic.reset()  # shells hold on to it
        self.clients.opened = 0
        self.peak_bytes = 0
        self.expired_before = self.store.expiry.count, self.store.expiry.field_count
        self.store.eviction.reset()
        self.upkeep.stalls.reset()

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
        """See whether every command needs more than the fast path."""
        self.needs_checks = (
            self.clients.paused
            or bool(self.upkeep.stalls.refusal)
            or bool(self.monitors.sessions)
            or bool(self.notices.classes)
            or bool(self.replication.read_refusal)
            or self.replication.is_elsewhere
            or self._time_all
            or self.scripts.is_busy
            or bool(self.waiting.by_key)
            or bool(self.tracking.by_session)
            or self.closed
            or self.store.eviction.is_stuck(self.store.engine)
        )

    @property
    def is_guarded(self) -> bool:
        """Another name for `needs_checks`."""
        return self.needs_checks

    # -- for replication/role.py -------------------------------------------------------------------

    def roles_changed(self) -> None:
        """What is refused for the sake of the node's role changed."""
        self.rows.guard_writes(bool(self.replication.write_refusal))
        if self.replication.write_refusal:
            self.waiting.end_writers()
        self._update_needs_checks()

    def show_slots(self, served: bytes | None, on_clear: Callable[[Batch], Batch] | None) -> None:
        """Answer for these slots alone. on_clear: gives what to write where a range is deleted."""
        self._served, self._on_clear = served, on_clear
        for view in self._views:
            view.served = self.store.served

    @property
    def is_heard(self) -> bool:
        """Whether somebody wants to know of changes that no command of ours makes."""
        return bool(self._watched or self.waiting.by_key or self.tracking.by_session)

    def replicated(self, changes: Sequence[Change], position: int) -> None:
        """A batch of the primary's is about to be written: tell who watches, waits or caches.

        Once it is written, waiting.serve() gives what came.
        """
        spaces = self.store.engine.spaces
        for session in self.transactions.watches.touched_by(changes, spaces, self.now_ms):
            session.touched = True
        self.waiting.note(changes)
        self.tracking.note_changes(changes, None, position)

    def replaced(self) -> None:
        """Another history is here: what somebody watches, waits for or caches may be another."""
        for session in self.clients:
            session.touched = session.touched or bool(session.watched)
        self.tracking.forget_all()
        self.waiting.note_all()
        self.waiting.serve()

    def run_checked(self, session: Session, args: list[bytes]) -> Reply | Deferred:
        """Check a command and run it; where it is held back, later."""
        return self._check_and_run(session, args)

    def refuse_command(self, session: Session, row: Row, refusal: str) -> ErrorReply:
        """Refuse a command before it ran."""
        return self._reject(session, row, refusal)

    def _settings_changed(self) -> None:
        settings = self.settings
        self.slowlog.resize(settings.slowlog_entries)
        self.latency.threshold_ms = settings.latency_ms
        self.notices.choose(settings.notify)
        if settings.password is not self._password:
            self._password = settings.password
            self.users.set_default_password(settings.password.digest if settings.password else "")
        limits_us = (settings.slowlog_us, settings.latency_ms * 1000 or -1)
        self._long_us = min((limit for limit in limits_us if limit >= 0), default=_FOR_EVER_US)
        self._time_all = 0 <= settings.slowlog_us < _TIMED_BELOW_US or settings.latency_ms > 0
        if not self.logins.required:
            for session in self.clients:
                if not session.authenticated:
                    self.logins.accept(session)
        self._update_needs_checks()

    def _upstream(self) -> str:
        """Whom this server follows, as CONFIG shows it: "host port", or ""."""
        upstream_connection = self.replication.upstream_connection
        return (
            ""
            if upstream_connection is None
            else " ".join(upstream_connection.upstream.rpartition(":")[::2])
        )

    def _kept(self, password: bytes) -> Password:
        return Password(password, self.env.random_bytes(RANDOM_BYTES))
