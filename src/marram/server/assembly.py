"""Node: one running store with its sessions, and all the parts that serve commands.

This module creates the parts and connects them. It does the periodic work in tick(), and informs
the parts of changed settings. Sessions and their commands are the job of its base classes, which
node/state.py lists.

Not here: the work of the parts (node/, replication/, raft/), and sockets or the event loop, which
the server provides (app.py).
Threading: the node's thread, which is the only one that writes to the store. Background work
returns to it through Loop.call_soon_threadsafe().
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from marram.commands.spec import Command
from marram.foundation.env.api import Env
from marram.server.node.access.passwords import RANDOM_BYTES, Password
from marram.server.node.clients import Clients
from marram.server.node.command_table import CommandTable
from marram.server.node.copying.rdb_sync import Copies
from marram.server.node.features.blocked import BlockedCommands
from marram.server.node.features.feeds import Feeds
from marram.server.node.features.logins import Logins
from marram.server.node.features.notifications import Notices
from marram.server.node.features.observers import Observers
from marram.server.node.features.snapshots import Snapshots
from marram.server.node.features.tracking import Tracking
from marram.server.node.features.users import Users
from marram.server.node.large_values import LargeValues
from marram.server.node.loop import Loop
from marram.server.node.maintenance.stalls import Stalls
from marram.server.node.maintenance.upkeep import Upkeep
from marram.server.node.parameters import Parameters
from marram.server.node.pipeline import Pipeline
from marram.server.node.pubsub import Channels
from marram.server.node.reports.latency import Latency
from marram.server.node.reports.monitor import Monitors
from marram.server.node.reports.rates import Counts
from marram.server.node.reports.slowlog import SlowLog
from marram.server.node.session import Session
from marram.server.node.settings import Settings
from marram.server.node.units.libraries import Libraries
from marram.server.node.units.scripts import Scripts
from marram.server.node.units.transactions import Transactions
from marram.server.replication.by_operator import ByOperator
from marram.server.replication.leadership_source import LeadershipSource
from marram.server.replication.record import read_ballot
from marram.server.replication.replication import Replication
from marram.server.replication.router import ServerRouter
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.server.raft.by_election import ByElection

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

    Replication sets `feeds.on_change`. In a cluster, the code in server/raft/ sets `is_member`,
    and:

        channels.tell_others, shard_channels.tell_others   forward messages to the other nodes
        clients.is_moving                                  holds commands back during a slot move
        CommandEntry.run of a few commands                 their handlers for a cluster

    Each listener sets the callbacks of its own sessions (session.py). The node in turn hooks into
    the store: `expiry.began_ms` here, and the expiry and eviction callbacks in observers.py.
    """

    on_shutdown: Callable[[bool], None] | None
    """SHUTDOWN calls on_shutdown(save)."""

    def __init__(
        self,
        store: Store,
        settings: Settings,
        env: Env,
        loop: Loop,
        commands: Iterable[Command],
        make_context: Callable[[Node], object],
        cluster: str | None = None,
        other_shard: str = "",
    ) -> None:
        """commands: the command table (server/control/table.py).

        make_context: makes the first argument of its control handlers (control/context.py).
        cluster: "new" to found a shard; "host:port", or a list of them, to join one; "" for what
        the file `member` says; None to be in no cluster, whatever that says. other_shard: see
        Membership.
        Raises Corruption, OSError for that file.
        """
        Pipeline.__init__(self, store, settings, env, loop, CommandTable(commands))
        self.on_shutdown = None
        self._make_parts()
        self.parameters: Parameters = Parameters(
            settings,
            store,
            self._make_password,
            self._upstream,
            lambda: self.router.shows_cluster(self.session),
            lambda: self.router.cluster_mode,
        )
        self.parameters.on_change = self._settings_changed
        store.expiry.began_ms = lambda: self.now_ms
        # A write must never block the event loop. stalls.py holds commands back instead.
        store.writer.may_block = False
        self.traffic: Traffic = Traffic()
        self.run_id: str = env.random_bytes(20).hex()
        self.peak_bytes: int = 0
        # The counts of expired keys and of expired hash fields at the last CONFIG RESETSTAT.
        self.expired_before: tuple[int, int] = 0, 0
        self._started_ns = env.monotonic_ns()
        # The password that `users` was last told about, to detect a change.
        self._password: Password | None = settings.password
        self._context = make_context(self)
        self.member: ByElection | None = self._make_member(cluster, other_shard)
        """The same object as `leadership_source` if this node is in a cluster; otherwise None."""
        source = self.member or ByOperator(self, self._count_rejected)
        self.leadership_source: LeadershipSource = source
        self.replication: Replication = source.replication
        self.role = source.replication
        self.router = (
            ServerRouter(source.replication) if self.member is None else self.member.router
        )
        self._settings_changed()
        self._check_clocks()
        self.roles_changed()

    def _make_parts(self) -> None:
        """Create the parts that serve commands, each after those that it uses."""
        store, settings, env, loop = self.store, self.settings, self.env, self.loop
        on_change = self._update_needs_checks
        self.clients = Clients(
            env, loop, self.resume, self.settle, on_change, self._may_write, self.refuse_command
        )
        self.slowlog = SlowLog(settings.slowlog_entries)
        self.latency = Latency(settings.latency_ms)
        self.monitors = Monitors(self._update_is_observed)
        self.upkeep = Upkeep(self, Stalls(store, env, loop, self.clients))
        self.snapshots = Snapshots(store, settings, self.clients)
        self.feeds = Feeds(self, self.upkeep)
        self.users = Users(self, self.append, self.describe, self.disconnect, self._rights_changed)
        self.logins = Logins(self.users, loop, self.settle, env.monotonic_ns)
        self.channels = Channels(settings)
        self.shard_channels = Channels(settings, b"s")
        self.notices = Notices(self, self.channels)
        self.tracking = Tracking(self, self._tracking_changed)
        self.waiting = BlockedCommands(
            self, self.notices, self.tracking, self.append, self.resume, self._update_is_observed
        )
        self.observers = Observers(self, self.watches, self.notices, self.tracking, self.waiting)
        self.large_values = LargeValues(self, self.tracking, self.resume, on_change)
        self.transactions = Transactions(self)
        self.scripts = Scripts(self, self.transactions, on_change)
        self.libraries = Libraries(self, self.scripts)
        self.copies: Copies = Copies(self, self.libraries)

    def _make_member(self, cluster: str | None, other_shard: str) -> ByElection | None:
        if cluster is None:
            return None
        ballot = read_ballot(self.store.env, self.store.directory)
        if not cluster and ballot is None:
            return None
        # Imported here, so that other servers start without elections and shards.
        from marram.server.raft.by_election import ByElection

        return ByElection(self, self._count_rejected, ballot, cluster, other_shard)

    def _count_rejected(self) -> int:
        return self.traffic.rejected_connections

    def _tracking_changed(self) -> None:
        self.observers.listen()
        self._update_is_observed()

    # -- ticks, and closing ------------------------------------------------------------------------

    def tick(self) -> None:
        """Call every 100 ms: expiry, checkpoints, stalls, old snapshots, command rates."""
        self.begin_turn()
        self._check_clocks()
        self.replication.tick()
        self.latency.record("expire-cycle", int(self.upkeep.tick()), self._clock.wall_ms() // 1000)
        self._update_needs_checks()
        self.commands.sample()
        self.snapshots.close_old(self.now_ms)
        self.feeds.tick()
        self.large_values.tick()
        totals = Counts(
            self.commands.total_calls(), self.traffic.received_bytes, self.traffic.sent_bytes
        )
        self.upkeep.rates.sample(self.env.monotonic_ns(), totals)

    def _check_clocks(self) -> None:
        """Detect a jump of the wall clock, because clients give absolute times by that clock."""
        self.store.watch_clocks()
        for reader in self._readers:
            reader.ahead_ms = self._clock.ahead_ms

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
        self.commands.reset()
        self.upkeep.rates.clear()
        self.errors.clear()
        self.users.denials.clear()
        # Reset `traffic` in place, because the listeners keep a reference to it.
        self.traffic.reset()
        self.clients.opened = 0
        self.peak_bytes = 0
        self.expired_before = self.store.expiry.count, self.store.expiry.field_count
        self.store.room.reset()
        self.upkeep.stalls.reset()

    # -- settings ----------------------------------------------------------------------------------

    def _settings_changed(self) -> None:
        settings = self.settings
        self.slowlog.resize(settings.slowlog_entries)
        self.users.resize_log(settings.acl_log_entries)
        self.tracking.trim()
        for reader in self._readers:
            reader.thresholds = settings.thresholds
        self.latency.threshold_ms = settings.latency_ms
        self.notices.choose(settings.notify)
        self.observers.listen()
        self._update_is_observed()
        if settings.password is not self._password:
            self._password = settings.password
            self.users.password_changed()
        limits_us = (settings.slowlog_us, settings.latency_ms * 1000 or -1)
        self._long_us = min((limit for limit in limits_us if limit >= 0), default=_NO_LIMIT_US)
        self._time_all = 0 <= settings.slowlog_us < _TIMED_BELOW_US or settings.latency_ms > 0
        if not self.logins.required:
            for session in self.clients:
                if not (session.authenticated or session.failed_logins):
                    self.logins.accept(session)
        self._update_needs_checks()

    def _rights_changed(self, session: Session) -> None:
        self.feeds.hurry(session)
        self.tracking.rights_changed(session)

    def _upstream(self) -> str:
        """Return the primary's address as CONFIG shows it: "host port", or "" if there is none."""
        connection = self.replication.upstream_connection
        return "" if connection is None else f"{connection.host} {connection.port}"

    def _make_password(self, password: bytes) -> Password:
        return Password(password, self.env.random_bytes(RANDOM_BYTES))
