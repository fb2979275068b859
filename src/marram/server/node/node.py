"""Node: one running store with its sessions, and all the parts that serve commands.

This module creates the parts and connects them. It opens and closes sessions, does the periodic
work in tick(), and informs the parts of changed settings, a new role, and writes that come from
the primary. Running a command is the job of its base class (pipeline.py).

Not here: the work of the parts (__init__.py lists them), and sockets or the event loop, which the
server provides (server/app.py).
Threading: the node's thread, which is the only one that writes to the store. Background work
returns to it through Loop.call_soon_threadsafe().
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Final, cast

from marram.commands.spec import Command
from marram.foundation.coding.batch import KEYSPACES, Batch, Change
from marram.foundation.env.api import Env
from marram.server.node.access.logins import Logins
from marram.server.node.access.passwords import RANDOM_BYTES, Password
from marram.server.node.access.users import Users
from marram.server.node.clients import Clients
from marram.server.node.context import Context
from marram.server.node.features.blocked import BlockedCommands
from marram.server.node.features.expired_events import ExpiredEvents
from marram.server.node.features.feeds import Feeds
from marram.server.node.features.libraries import Libraries
from marram.server.node.features.notifications import Notices
from marram.server.node.features.pubsub import Channels
from marram.server.node.features.rdb_sync import Copies
from marram.server.node.features.scripts import Scripts
from marram.server.node.features.snapshots import Snapshots
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.transactions import Transactions
from marram.server.node.large_values import LargeValues
from marram.server.node.loop import Loop
from marram.server.node.maintenance.stalls import Stalls
from marram.server.node.maintenance.upkeep import Upkeep
from marram.server.node.parameters import Parameters
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.latency import Latency
from marram.server.node.reports.monitor import Monitors
from marram.server.node.reports.rates import Counts
from marram.server.node.reports.slowlog import SlowLog
from marram.server.node.rows import Rows
from marram.server.node.session import Push, Session
from marram.server.node.settings import Settings
from marram.server.replication.role import Replication
from marram.storage.store.store import Store

_TIMED_BELOW_US: Final = 1000
"""Constant-time commands are all timed only if the slow log's threshold is below this."""
_NO_LIMIT_US: Final = 2**62


class Traffic:
    """The network counters that the listeners keep for INFO."""

    __slots__ = ("received_bytes", "rejected_connections", "sent_bytes")

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Set the counters to zero."""
        self.received_bytes: int = 0
        self.sent_bytes: int = 0
        self.rejected_connections: int = 0


class Node(Pipeline):
    """One running store with its sessions.

    The node does no network I/O. The server sets these hooks after creating it (server/app.py):

        on_shutdown           stops the server; without it, SHUTDOWN is refused
        copies.connect        opens a connection to another server; without it, MIGRATE is refused
        scripts.shell         answers other clients while a script is busy; without it, they wait
        replication.hooks     connects to the primary, to replicas and to the other nodes
        replication.address   the addresses that this node announces to them

    In a cluster, the code in server/shard/ also sets:

        is_member                                          once the node belongs to a shard
        channels.tell_others, shard_channels.tell_others   forward messages to the other nodes
        clients.is_moving                                  holds commands back during a slot move
        Row.run of a few commands                          their handlers for a cluster

    Each listener sets the callbacks of its own sessions (session.py). The node in turn hooks into
    the store: `expiry.began_ms` here, and the expiry and eviction callbacks in expired_events.py.
    """

    on_shutdown: Callable[[bool], None] | None
    """SHUTDOWN calls on_shutdown(save)."""

    def __init__(
        self, store: Store, settings: Settings, env: Env, loop: Loop,
        commands: Iterable[Command],
    ) -> None:  # fmt: skip
        """commands: the command table (server/control/table.py)."""
        Pipeline.__init__(self, store, settings, env, Rows(commands))
        self.loop: Loop = loop
        self.on_shutdown = None
        self.session = cast(Session, None)  # until the first command
        on_change = self._update_needs_checks
        self.clients = Clients(
            env, loop, self.resume, self.settle, on_change, self._may_write, self.refuse_command
        )
        self.channels: Channels = Channels(settings)
        self.shard_channels: Channels = Channels(settings, b"s")
        self.transactions = Transactions(self, store)
        self.users = Users(self, settings.users_file)
        self.logins: Logins = Logins(self.users, loop, self.settle)
        self.snapshots: Snapshots = Snapshots(store, settings, self.clients)
        self.feeds: Feeds = Feeds(self)
        self.notices = Notices(self)
        self.expired_events: ExpiredEvents = ExpiredEvents(self)
        self.scripts = Scripts(self, on_change)
        self.libraries = Libraries(self)
        self.waiting = BlockedCommands(self, on_change)
        self.tracking = Tracking(self, on_change)
        self.copies: Copies = Copies(self)
        self.large_values = LargeValues(self, on_change)
        self.parameters: Parameters = Parameters(
            settings, store, self._make_password, self._upstream, lambda: self.is_member
        )
        self.parameters.on_change = self._settings_changed
        self.slowlog = SlowLog(settings.slowlog_entries)
        self.latency = Latency(settings.latency_ms)
        self.monitors = Monitors(on_change)
        stalls = Stalls(store, env, loop, self.clients)
        self.upkeep = Upkeep(store, settings, env, loop, self, stalls)
        store.expiry.began_ms = lambda: self.now_ms
        store.writer.may_block = False  # it would block this thread; stalls.py holds commands back
        self.traffic: Traffic = Traffic()
        self.run_id: str = env.random_bytes(20).hex()
        self.peak_bytes: int = 0
        self.expired_before: tuple[int, int] = 0, 0  # keys, fields; at the last CONFIG RESETSTAT
        self._started_ns = env.monotonic_ns()
        self._views = [store.view(keyspace) for keyspace in range(KEYSPACES)]
        self._watched = self.transactions.watches.by_key
        self._password: Password | None = None  # the one that `users` was last given
        self.replication = Replication(self)
        self._context = Context(self)
        self._settings_changed()
        self._check_clocks()
        self.roles_changed()

    # -- sessions ----------------------------------------------------------------------------------

    def open_session(
        self, address: str, local_address: str, push: Push, close: Callable[[], None]
    ) -> Session:
        """Open a session. address, local_address: "host:port". push, close: see Session."""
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
        """End a session, and release everything that it holds. Idempotent."""
        if self.clients.remove(session):
            self.transactions.forget(session)
            self.channels.drop(session)
            self.shard_channels.drop(session)
            self.snapshots.close_all(session)
            self.feeds.drop(session)
            self.waiting.drop(session)
            self.tracking.drop(session)
            self.monitors.drop(session)
            session.end()

    def disconnect(self, session: Session) -> None:
        """Disconnect a client once its replies so far are sent.

        Another client's session ends at once, so that later commands no longer list it.
        """
        close = session.close
        if session is not self.session:
            self.close_session(session)
        close()

    def describe(self, session: Session) -> str:
        """Return a session's line in CLIENT LIST."""
        return session.describe(self.now_ms, *self.tracking.describe(session))

    def select(self, session: Session, keyspace: int) -> None:
        """Change the keyspace a session works in."""
        session.keyspace = keyspace
        session.view = self._views[keyspace]
        session.view.begin(self.now_ms)

    # -- ticks, and closing ------------------------------------------------------------------------

    def tick(self) -> None:
        """Call every 100 ms: expiry, checkpoints, stalls, old snapshots, command rates."""
        self.begin_turn()
        self._check_clocks()
        self.replication.tick()
        self.latency.record("expire-cycle", int(self.upkeep.tick()), self._clock.wall_ms() // 1000)
        self._update_needs_checks()
        self.rows.sample()
        self.snapshots.close_old(self.now_ms)
        self.feeds.tick()
        self.large_values.tick()
        self.users.look()
        totals = Counts(
            self.rows.total_calls(), self.traffic.received_bytes, self.traffic.sent_bytes
        )
        self.upkeep.rates.sample(self.env.monotonic_ns(), totals)

    def _check_clocks(self) -> None:
        """Notice a step of the wall clock, because commands give their times by that clock."""
        self.store.watch_clocks()
        for view in self._views:
            view.ahead_ms = self._clock.ahead_ms

    def close(self) -> None:
        """Refuse new commands. Deferred replies are still completed."""
        self.closed = True
        self.upkeep.stalls.end()
        self.clients.unpause()
        self.clients.lock_writes(None)
        self._update_needs_checks()

    # -- statistics --------------------------------------------------------------------------------

    def uptime_s(self) -> int:
        """Seconds since the node started."""
        return (self.env.monotonic_ns() - self._started_ns) // 1_000_000_000

    def reset_statistics(self) -> None:
        """CONFIG RESETSTAT."""
        self.rows.reset()
        self.upkeep.rates.clear()
        self.errors.clear()
        self.users.denials.clear()
        self.traffic.reset()  # in place, because the listeners keep a reference
        self.clients.opened = 0
        self.peak_bytes = 0
        self.expired_before = self.store.expiry.count, self.store.expiry.field_count
        self.store.eviction.reset()
        self.upkeep.stalls.reset()

    # -- for replication and sharding --------------------------------------------------------------

    def roles_changed(self) -> None:
        """Called when the node's role changes whether it refuses reads or writes."""
        self.rows.guard_writes(bool(self.replication.write_refusal))
        if self.replication.write_refusal:
            self.waiting.end_writers()
        self._update_needs_checks()

    def show_slots(self, served: bytes | None, on_clear: Callable[[Batch], Batch] | None) -> None:
        """Serve only these slots. on_clear: rewrites each batch that deletes a key range."""
        self._served, self._on_clear = served, on_clear
        for view in self._views:
            view.served = self.store.served

    @property
    def has_observers(self) -> bool:
        """Whether any client watches, is blocked on or caches keys, and so needs replicated()."""
        return bool(self._watched or self.waiting.by_key or self.tracking.by_session)

    def replicated(self, changes: Sequence[Change], position: int) -> None:
        """Notify WATCH, blocked commands and caches of a batch that is about to be written.

        This is for batches that no local command made. Call waiting.serve() after the write.
        """
        spaces = self.store.engine.spaces
        for session in self.transactions.watches.touched_by(changes, spaces, self.now_ms):
            session.touched = True
        self.waiting.note(changes)
        self.tracking.note_changes(changes, None, position)

    def replaced(self) -> None:
        """The store took over another server's history, so treat every key as changed."""
        for session in self.clients:
            session.touched = session.touched or bool(session.watched)
        self.tracking.forget_all()
        self.waiting.note_all()
        self.waiting.serve()

    # -- settings ----------------------------------------------------------------------------------

    def _settings_changed(self) -> None:
        settings = self.settings
        self.slowlog.resize(settings.slowlog_entries)
        self.users.resize_log(settings.acl_log_entries)
        self.tracking.trim()
        for view in self._views:
            view.thresholds = settings.thresholds
        self.latency.threshold_ms = settings.latency_ms
        self.notices.choose(settings.notify)
        if settings.password is not self._password:
            self._password = settings.password
            self.users.set_default_password(settings.password.digest if settings.password else "")
        limits_us = (settings.slowlog_us, settings.latency_ms * 1000 or -1)
        self._long_us = min((limit for limit in limits_us if limit >= 0), default=_NO_LIMIT_US)
        self._time_all = 0 <= settings.slowlog_us < _TIMED_BELOW_US or settings.latency_ms > 0
        if not self.logins.required:
            for session in self.clients:
                if not session.authenticated:
                    self.logins.accept(session)
        self._update_needs_checks()

    def _upstream(self) -> str:
        """Return the primary's address as CONFIG shows it: "host port", or "" if there is none."""
        upstream_connection = self.replication.upstream_connection
        return (
            ""
            if upstream_connection is None
            else " ".join(upstream_connection.upstream.rpartition(":")[::2])
        )

    def _make_password(self, password: bytes) -> Password:
        return Password(password, self.env.random_bytes(RANDOM_BYTES))
