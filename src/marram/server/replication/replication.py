"""Replication: a node's links to its replicas and to its upstream, and what its role refuses.

A primary accepts writes. A replica's store changes only by what its upstream sends. This class does
not decide which of the two a node is. Its LeadershipSource does: an operator, or in a cluster the
election (leadership_source.py). Both use the same steps: step_down(), and then begin_following(),
or prepare_to_lead() and lead().

* If replicas have to acknowledge writes (min_acks), reads return nothing that they might lack. So a
  node that has just started, been promoted or installed a full sync answers reads only once all its
  data is known to be committed. A replica without min_acks of its own waits after its start only
  if its primary's writes needed several replicas (kept_writes.py).
* A primary cannot tell by itself whether it has lost its disk (witnesses.py). So with min_acks it
  waits for its replicas even if it is empty. If it meanwhile meets a replica with writes that it
  lacks, it waits for the operator too: the other replicas may merely lag.
* A replica answers no read before its first copy.
* A write is refused before it is made if too few replicas are connected for its level. If it does
  not reach its level in time, its outcome is reported as unknown.

This module imports a link's module only when it opens that link, so that the owner of a shared
directory starts without them (load_links() in by_operator.py).

Not here: accepting replicas (admission.py); the work of a link (replica_connection.py,
upstream_connection.py, bucket_link.py); when replicas are sent batches (push.py); waiting for
acknowledgements (ack_levels.py); what is reported (figures.py, problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from itertools import count
from typing import TYPE_CHECKING, Final

from marram.cluster.replication.acks import AckRules, Level
from marram.cluster.replication.lag import Timeline, UpstreamStatus
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problems
from marram.server.node.session import Session
from marram.server.node.work import Work
from marram.server.replication.ack_levels import AckLevels, too_few
from marram.server.replication.cut_off import CutOff
from marram.server.replication.expected import Expectation
from marram.server.replication.far_replicas import WaitWatch
from marram.server.replication.hooks import NoServer, ServerHooks
from marram.server.replication.intake import Intake
from marram.server.replication.leadership_source import LeadershipSource
from marram.server.replication.push import Pusher
from marram.server.replication.relay import Relay
from marram.server.replication.role_option import RoleOption
from marram.server.replication.room import ServerRoom
from marram.server.replication.secrets import Secrets
from marram.server.replication.shard_copy import part_held
from marram.server.replication.waits import Waits
from marram.server.replication.witnesses import Witnesses
from marram.storage.store import epochs

if TYPE_CHECKING:
    from marram.cluster.replication.messages import Offer
    from marram.server.replication.bucket_link import BucketLink
    from marram.server.replication.replica_connection import ReplicaConnection
    from marram.server.replication.upstream_connection import UpstreamConnection

_logger = logging.getLogger("marram.server.node")

AT_GAP: Final = "Start it again with an empty directory. If its data is the last copy, promote it"
IF_REPLACED: Final = (
    "Send its clients to the new server, then stop it. To serve the bucket's data here, start it "
    "with an empty directory; to serve its own data, give it a new URL"
)
_CHANGING: Final = "READONLY the role of this server is being changed"
_OLD_RUNS_MAX: Final = 1024


class Replication:
    """A node's links. It is also the NodeRole of the layers below (node/state.py)."""

    def __init__(
        self, node: Pipeline, source: LeadershipSource, count_rejected: Callable[[], int]
    ) -> None:
        """source: still under construction, so this constructor must not call it.

        count_rejected: returns how many connections the listeners have refused.
        """
        self.node = node
        self._store = store = node.store
        self._source = source

        # How this server reaches other servers, and identifies itself to them.
        self.hooks: ServerHooks = NoServer()
        self.address = ""
        """Where this server is reached: "resp=host:port http=host:port ..."."""
        self.run_id: bytes = node.env.random_bytes(16)
        self.old_runs: deque[bytes] = deque(maxlen=_OLD_RUNS_MAX)
        """The run ids of nodes whose release has turned out to be too old (raft/peers.py)."""
        self.secrets: Secrets = Secrets(node.settings, Work(node.env, node.loop, "marram-secret"))

        # The links, and the parts that work on them.
        self.replica_connections: list[ReplicaConnection] = []
        self.upstream_connection: UpstreamConnection | None = None
        # If the upstream is a bucket URL, this link is used in place of `upstream_connection`.
        self.bucket_link: BucketLink | None = None
        self.is_there: bool = False
        """Whether any link or change feed must be notified of each commit (server/commit.py)."""
        self.levels: AckLevels = AckLevels(store, node.env, node.loop, self._committed_moved)
        self.pusher: Pusher = Pusher(
            node, self.replica_connections, self.levels, self.note_log_end, self.upstream_status
        )
        self.room: ServerRoom = ServerRoom(node, self.replica_connections, self.levels)
        self.intake: Intake = Intake(node, self.room)
        self.waits: Waits = Waits(node, self)
        self.relay: Relay = Relay(node, self.replica_connections)
        self._wait_watch = WaitWatch()
        self._cut_off = CutOff(store)
        # Each link gets a unique number, which is part of the name of its hold on the log.
        self.link_numbers: Iterator[int] = count(1)
        # This counts the full syncs that were sent to replicas.
        self.full_syncs = 0
        # The run ids from our upstream to the primary, as last told to our own replicas.
        self._route: tuple[bytes, ...] = ()
        # HOT: the committer calls this for each commit group, so it goes straight to the source.
        self.send_ahead: Callable[[], None] = source.send_ahead

        # The role, and the reasons for which it may refuse requests.
        self.read_refusal: str = ""
        """Why reads are refused; "" if they are not."""
        self.write_refusal: str = ""
        """Why writes are refused; "" if they are not."""
        self.is_changing: bool = False
        """True while an operator's command changes the role (by_operator.py)."""
        self.is_stopping: bool = False
        self.deposed_by: int = 0
        """The higher epoch that has deposed this primary; 0 if there is none."""
        self.is_superseded: bool = False
        """Whether this primary was deposed, or has stepped down after it had replicas."""
        self.refused_replicas: dict[bytes, str] = {}
        """The names of the replicas that have writes which this primary has lost, by node id."""
        self.replaced: str = ""
        """Set to an explanation once another server has taken over this store's bucket."""
        self.expected: Expectation = Expectation(node, source.claimed)
        self.witnesses: Witnesses = Witnesses(node, self.stop_changed)
        self.option: RoleOption = RoleOption(store.env, store.directory)
        self.work: Work = Work(node.env, node.loop, "marram-role")
        """Raises the epoch and writes the file `role`, one job after the other."""
        self.problems: Problems = Problems(
            node, self.room.memory, source.find_problems, count_rejected
        )

        # What is known about the positions of the log.
        self.opened_epoch: int = store.epoch
        """The store's epoch when this process began; 0 once a replica has been promoted."""
        self.fed: set[bytes] = set()
        """The node ids of the replicas that this process has fed (rule save-unless-proved)."""
        self.timeline: Timeline = Timeline(store.last, node.env.monotonic_ns())
        self._known_from = store.last  # the oldest position that `timeline` covers
        # The store's clock as it is reported to replicas; see upstream_status().
        self._sent_time_ms = store.now_ms()
        # The timeline's last sample was taken at this (log file, offset).
        self._noted = store.positions.point[:2]
        # By session id, this has the position that a session depended on at the last demotion.
        self._at_risk: dict[int, int] = {}
        self.in_doubt: set[int] = set()  # the ids of the sessions whose writes may have been lost
        self._late: deque[tuple[int, int]] = deque()  # (deadline, position) of uncommitted writes
        # This is the newest position that has missed its deadline.
        self._given_up = 0
        self._opened_at = store.last
        # While this is True, reads are refused until `_opened_at` is committed.
        self._awaits_commit = self._needs_acks

        node.feeds.on_change = self.look_for_audience
        self.levels.begin(self.rules_of_primary(store.last), is_auto=False)

    def tick(self) -> None:
        """Drive the links, the timeouts and the source of leadership. Called every 100 ms."""
        now_ns = self.node.env.monotonic_ns()
        self._tick_links(now_ns)
        if self.is_replica:
            self._cut_off.tick(now_ns)
        self.node.feeds.hurry_partial(lambda: part_held(self._store))
        self._source.tick(now_ns, has_checked=self.problems.tick(now_ns))
        if self.read_refusal or self.write_refusal:
            self.update_refusals()

    def stop(self, then: Callable[[], None]) -> None:
        """The server is stopping: close all links, and call then() once no job is running."""
        self.is_stopping = True
        self.pusher.send_notice()
        self._source.close()
        self.levels.stop()
        self._restart_links("the server stops")
        self._leave_bucket()
        upstream_connection, self.upstream_connection = self.upstream_connection, None
        if upstream_connection is None:
            self.witnesses.when_saved(then)
        else:
            upstream_connection.stop(lambda: self.witnesses.when_saved(then))

    # -- queries -----------------------------------------------------------------------------------

    @property
    def node_id(self) -> bytes:
        """The id by which other servers know this node."""
        return self._source.node_id

    @property
    def is_member(self) -> bool:
        """Whether this node is in a cluster."""
        return self.node.is_member

    @property
    def is_leading(self) -> bool:
        """Whether this node leads, and the store's `committed` is final. Any thread may ask."""
        if self.witnesses.is_holding or self.serves_nothing:
            return False
        is_unsure = self.read_refusal and not (self.may_be_new or self.replaced)
        if self.is_replica or self.deposed_by or is_unsure:
            return False
        return not self.node.router.redirects_clients

    @property
    def serves_nothing(self) -> bool:
        """Whether rule contradicted-server-stops has stopped this server."""
        return self.expected.stop is not None or self.witnesses.stop is not None

    @property
    def is_replica(self) -> bool:
        """Whether the store takes its writes from an upstream, and not from clients."""
        return bool(self._store.read_only) and not self._store.options.read_only

    @property
    def upstream(self) -> str:
        """The "host:port" or URL that this node follows; "" if it follows none."""
        link = self.upstream_connection or self.bucket_link
        return "" if link is None else link.upstream

    @property
    def epoch(self) -> int:
        """The newest epoch known here."""
        return self._source.epoch

    @property
    def chosen_epoch(self) -> int:
        """The newest epoch here, leaving out those that a server began by restoring itself.

        See rule own-epoch-stays.
        """
        store = self._store
        known = store.epoch, store.positions.newest_epoch, *epochs.ends(store.engine)
        return epochs.last_chosen(known)

    @property
    def primary(self) -> Mapping[str, str]:
        """Where the primary or leader serves clients, by protocol; empty if that is not known."""
        return self._source.primary

    @property
    def is_catching_up(self) -> bool:
        """Whether this node does not have its leader's or its primary's history yet."""
        return self._source.is_catching_up

    @property
    def is_verified(self) -> bool:
        """Whether this node's log is known to match that of the current epoch's primary.

        A replica adopts its upstream's epoch before it has discarded its diverged batches.
        """
        if self.upstream_connection is not None:
            return self.upstream_connection.follower.is_verified
        return not self.is_replica or (
            self.bucket_link is not None and self.bucket_link.is_verified
        )

    @property
    def lacks_copy(self) -> bool:
        """Whether this is a replica that has not got its first copy yet."""
        return self.is_replica and not (self._store.last or self.is_verified)

    @property
    def is_steady(self) -> bool:
        """Whether the role is not being changed, and the server is not stopping."""
        return not (self.is_changing or self.is_stopping)

    @property
    def has_replicas(self) -> bool:
        """Whether any replica is connected."""
        return bool(self.replica_connections)

    @property
    def has_peers(self) -> bool:
        """Whether this node is in a cluster, is a replica, or has one."""
        return self.is_member or self.is_replica or self.has_replicas

    @property
    def links_read_names(self) -> bool:
        """Whether the replicas and the upstream accept positions with marks and names."""
        upstream = self.upstream_connection
        if upstream is not None and not upstream.follower.reads_names:
            return False
        return all(link.feed.reads_names for link in self.replica_connections)

    @property
    def has_min_acks(self) -> bool:
        """Whether the writes here, or those of this replica's primary, must reach replicas."""
        link = self.upstream_connection
        source = None if link is None else link.follower.source
        return self.levels.rules.need > 0 or (source is not None and source.min_acks > 0)

    @property
    def is_behind_bucket(self) -> bool:
        """Whether this server follows a bucket, directly or through other replicas."""
        link = self.upstream_connection
        return self.bucket_link is not None or (link is not None and link.leads_to_bucket)

    @property
    def is_overdue(self) -> bool:
        """Whether a timed-out write is still uncommitted, which blocks all later writes too."""
        return self._store.committed < self._given_up

    @property
    def may_be_new(self) -> bool:
        """Whether this is an empty primary with min_acks, and no replica is known to have data.

        Such a primary must pass readiness probes for reads, because an orchestrator may start its
        first replicas only after that.
        """
        return self.levels.rules.need > 0 and not (self._store.last or self.refused_replicas)

    @property
    def why_no_data(self) -> str:
        """Why this node has no data to send to a replica; "" if it has data."""
        if (why := self._source.why_removed) is not None:
            return why
        if self.expected.is_holding or self.expected.stop is not None:
            return "this server does not serve"
        return "this replica holds nothing yet" if self.is_replica and not self._store.last else ""

    def upstream_status(self) -> UpstreamStatus:
        """This node's positions and clock, as it sends them to its replicas."""
        store = self._store
        if self.bucket_link is not None:
            committed = store.committed
        elif self.is_replica:
            bound = (
                0
                if self.upstream_connection is None
                else self.upstream_connection.follower.committed
            )
            committed = min(store.committed, bound)
        else:
            committed = self.levels.committed_for_replicas
        # Send a newer time only if all writes are durable, and so can be sent too. A write that
        # removes a key's deadline must reach a replica before a time at which that key expires.
        now_ms = store.now_ms()
        if store.positions.durable == store.positions.last or now_ms < self._sent_time_ms:
            self._sent_time_ms = now_ms
        return UpstreamStatus(
            store.positions.durable, committed, self._sent_time_ms, store.clock.ahead_ms
        )

    def behind_bytes(self, sequence: int) -> int:
        """About how many bytes of the log are after a position."""
        if sequence < self._known_from:
            return 1 << 62
        return self.timeline.behind(sequence, 0).bytes

    def level_of(self, session: Session) -> AbstractContextManager[None]:
        """Return a context that applies the session's ack level to writes. Raises CommandError."""
        return nullcontext() if session.request.acks is None else self.waits.level_of(session)

    # -- the steps of a change of role, which the source of leadership calls -----------------------

    def step_down(self, then: Callable[[], None]) -> None:
        """Stop leading or following, at once; call then() when the old link's jobs are done.

        When this returns, the links are closed, writes are refused, and `committed` stops moving.
        """
        store = self._store
        self._leave_bucket()
        self.refused_replicas.clear()
        upstream_connection, self.upstream_connection = self.upstream_connection, None
        self.look_for_audience()
        if not store.read_only:
            store.follow()
            self.is_superseded |= bool(self.fed) and not self.node.is_member
            self._cut_off.begin()
            self._opened_at = store.last
            # A shard never loses a committed write, but an operator may promote any replica.
            safe = store.committed if self.node.is_member else 0
            positions = {session.id: session.depends_on for session in self.node.clients}
            self._at_risk = {id_: at for id_, at in positions.items() if at > safe}
            self.in_doubt &= positions.keys()
            # The newest batches may not have reached their ack level, so reads must wait until they
            # are known to be committed.
            self._awaits_commit = self._needs_acks
            self.levels.end()
            # No replica will acknowledge to this node any more: the waiting writes are in doubt.
            self.hooks.give_up(0, store.last)
        self._restart_links("another role")
        self.room.count_offers()
        self.update_refusals()
        if upstream_connection is None:
            then()
        else:
            upstream_connection.stop(then)

    def begin_following(self, host: str, port: int, known: int, name: str = "") -> None:
        """Follow a server, after step_down().

        known: the position up to which our history is known to be committed.
        name: what the upstream is called in log messages; "" for its address.
        """
        from marram.server.replication.upstream_connection import UpstreamConnection

        self._store.group_commit.set_bound(known)
        self._awaits_commit = self._awaits_commit and known < self._opened_at
        self.deposed_by = 0
        self.upstream_connection = UpstreamConnection(self, host, port, known, name)
        self.look_for_audience()
        self.update_refusals()
        self.upstream_connection.start()

    def begin_following_bucket(self, url: str) -> None:
        """Follow a primary's backups, after step_down(). Raises InvalidArgument."""
        from marram.server.replication.bucket_link import BucketLink

        link = BucketLink(self.node, self.intake, self.hooks, url, self.committed_upstream)
        self.bucket_link, self.deposed_by = link, 0
        self.update_refusals()
        link.start()

    def await_commit(self) -> None:
        """Refuse reads until the upstream has committed all that this node has now.

        Call it between step_down() and begin_following().
        """
        self._awaits_commit = True

    def _leave_bucket(self) -> None:
        if self.bucket_link is not None:
            self.bucket_link.stop()
        self.bucket_link = None

    def prepare_to_lead(
        self, epoch: int, note: Callable[[], None], then: Callable[[Exception | None], None]
    ) -> None:
        """On a worker, raise the epoch durably and call note(); then call then(None or error)."""
        store = self._store

        def job() -> None:
            store.wait_durable(store.last)
            store.raise_epoch(epoch)
            note()

        self.work.do(job, then)

    def lead(self, rules: Callable[[int], AckRules]) -> None:
        """Accept writes and decide what is committed, after prepare_to_lead().

        rules: returns the rules that commit writes, given the position at which leadership begins.

        It does not block, because all earlier batches are durable. Raises StoreFull, StoreFailed.
        """
        # After Store.lead(), the newest batch belongs to the store's current epoch.
        self._store.lead()
        # The turn's time may be a replica's estimate, by which no command may delete a key.
        self.node.begin_turn()
        # Refresh the time that replicas are sent, or their clocks would jump back.
        self._sent_time_ms = self._store.now_ms()
        self.deposed_by, self.is_superseded = 0, False
        self._opened_at = self._store.last
        self._awaits_commit = self._needs_acks
        self.levels.begin(rules(self._store.last), is_auto=self.has_default_level)
        self.hooks.appended()
        self._restart_links("another role")
        self.update_refusals()

    def rules_of_primary(self, since: int) -> AckRules:
        """The rules that commit writes outside a cluster, for a leadership from `since` on."""
        settings = self.node.settings.replication
        level = Level.ON_DISK if settings.ack_on_disk else Level.RECEIVED
        return AckRules(settings.min_acks, level, since)

    @property
    def _needs_acks(self) -> bool:
        """Whether every write needs other nodes, so that a batch here may be uncommitted."""
        return self.node.is_member or self.node.settings.replication.min_acks > 0

    @property
    def has_default_level(self) -> bool:
        """Whether rule wait-while-one-keeps-up applies.

        It does not apply with a weaker durability, by which the operator has asked for speed.
        """
        is_auto = self.node.settings.replication.is_min_acks_auto and not self._needs_acks
        return is_auto and self._store.options.durability == "sync"

    # -- events ------------------------------------------------------------------------------------

    def observe_epoch(self, epoch: int) -> None:
        """A link has shown that another server knows of a higher epoch."""
        self._source.observe_epoch(epoch)

    def depose(self, epoch: int) -> None:
        """Refuse writes and replicas, because another server has begun this higher epoch."""
        from marram.cluster.replication.messages import DEPOSED

        self.deposed_by, self.is_superseded = epoch, True
        self.update_refusals()
        # Without its links, the default level would acknowledge the writes that wait for them.
        if self._store.has_uncommitted:
            self.hooks.give_up(0, self._store.last)
        self._restart_links(DEPOSED)
        # Readers, watches and subscribers get no refusal, so they would stay with the old data.
        self.hooks.dismiss()

    def stop_changed(self) -> None:
        """Called when `serves_nothing` has changed: end the links, and notify the clients."""
        self.update_refusals()
        self._restart_links("this server has stopped serving, or serves again")
        if self.witnesses.is_holding:
            # The held commands now get the refusal. SUBSCRIBE was not held, so clients may have
            # subscribed meanwhile.
            self.disconnect_subscribers()
            self.witnesses.release()
        elif self.serves_nothing:
            # Subscribers, snapshots and the clients' caches would otherwise keep using this data.
            self.hooks.dismiss()

    def disconnect_subscribers(self) -> None:
        """Close the connections of the clients that have subscribed to channels."""
        for session in self.node.clients:
            if session.kind == "pubsub":
                self.node.disconnect(session)

    def note_replaced(self, why: str) -> None:
        """Refuse reads and writes because another server has taken over the store's bucket.

        why: the explanation; "" to serve them again.
        """
        if why != self.replaced:
            self.replaced = why
            self.update_refusals()

    def epoch_changed(self) -> None:
        """The store has adopted its upstream's epoch: our own replicas must reconnect."""
        self._restart_links("another epoch")

    # -- links to replicas -------------------------------------------------------------------------

    def look_for_audience(self) -> None:
        """Update `is_there`, after a link or a change feed was opened or closed."""
        is_linked = self.upstream_connection is not None or bool(self.replica_connections)
        self.is_there = is_linked or len(self.node.feeds) > 0

    def admit(self, link: ReplicaConnection) -> None:
        """A replica has logged in: close its earlier links."""
        self._source.linked(link)
        for other in list(self.replica_connections):
            if other is not link and other.feed.node_id == link.feed.node_id:
                other.displace()
        # A witness logs in again each second, which must not fill the log.
        if self.serves_nothing:
            return
        _logger.info("replica %s logged in", link.name)
        # Warn even without min_acks, because any single write may ask for an ack level.
        if not self.is_replica and self._store.options.durability != "sync":
            _logger.warning(
                "with durability %s, a power cut can leave this primary without writes that have "
                "reached their ack level. If you use ack levels, start it with --durability sync",
                self._store.options.durability,
            )

    def copy_begun(self, sequence: int) -> None:
        """Count a full sync that begins at `sequence`, and have the backup reach that position."""
        self.full_syncs += 1
        if (backup := self.node.upkeep.backups.continuous) is not None:
            # The replica's log begins here, so it cannot continue a backup that ends earlier.
            backup.upload_soon(sequence)

    def acked(self, link: ReplicaConnection, received: int, durable: int) -> None:
        """A replica has acknowledged new positions."""
        before = self._store.committed
        self.fed.add(link.feed.node_id)
        self.levels.acked(link.feed.node_id, received, durable)
        if self.levels.rules.awaits_any and self._store.committed > before:
            self._wait_watch.confirmed(link, before, self.timeline, self.node.env.monotonic_ns())
        if self.refused_replicas:
            # A replica that was refused can acknowledge again once its directory has been emptied.
            self.refused_replicas.pop(link.feed.node_id, None)
        if self.write_refusal or self.read_refusal:
            self.update_refusals()
        self._source.acked()

    def offered(self, link: ReplicaConnection, offer: Offer | None) -> None:
        """Record a replica's Offer. `offer` is None when log streaming is about to begin."""
        if offer is not None:
            self.note_log_end()
            left_bytes = offer.size_bytes - self.timeline.behind(offer.received, 0).bytes
            link.offer = offer
            link.offered_until = max(1, self._store.logs.written_bytes() + left_bytes)
        self.room.count_offers()

    def replica_left(self, link: ReplicaConnection, why: str) -> None:
        """The link to a replica has ended."""
        self.replica_connections.remove(link)
        self.look_for_audience()
        node_id = link.feed.node_id
        if node_id and not self.serves_nothing:
            _logger.info("replica %s left: %s", link.name, why)
        if node_id and all(other.feed.node_id != node_id for other in self.replica_connections):
            self.levels.left(node_id)
            self.update_refusals()
        self._source.unlinked(link)

    def _restart_links(self, why: str) -> None:
        for link in list(self.replica_connections):
            link.restart(why)

    # -- the link to the upstream ------------------------------------------------------------------

    def committed_upstream(self, sequence: int) -> None:
        """Commit up to the upstream's `committed`. Call it only while the histories agree."""
        upstream_connection = self.upstream_connection
        if upstream_connection is not None and upstream_connection.follower.route != self._route:
            # Our replicas know only the old route. They reconnect to check the new one for a cycle.
            self._route = upstream_connection.follower.route
            self._restart_links("another way to the primary")
            if self.is_behind_bucket:
                self.disconnect_subscribers()
        if self._store.group_commit.set_bound(sequence):
            self._committed_moved()
        if self._awaits_commit and sequence >= self._opened_at:
            self._awaits_commit = False
        if self.read_refusal:
            self.update_refusals()

    def set_loading(self, is_loading: bool) -> None:
        """Hold reads back while a rollback or a full sync replaces the map (rule one-map)."""
        self._source.set_loading(is_loading)
        self.node.clients.await_load(is_loading)
        if is_loading:
            # Fail the waiting replies now, because the new history may commit different batches at
            # the same positions.
            self.hooks.give_up(0, self._store.last)
            self.node.snapshots.close_after(self._store.committed)
            # End our replicas' links: a running full sync would keep the old map in memory.
            self._restart_links("another history")
        self.update_refusals()
        self.node.feeds.advanced()

    def history_changed(self, last: int, before: int, kept: int) -> None:
        """A rollback or a full sync has replaced our history: it ends at `last`, not `before`.

        kept: the batches up to this one are known to be the same in both histories.
        """
        store = self._store
        # Reads need not be refused: the store itself hides the new data until it is committed.
        self._awaits_commit = False
        # Fail the replies that wait for positions of the old history.
        self.hooks.give_up(0, before)
        self.node.snapshots.close_after(last)
        for session in self.node.clients:
            session.depends_on = min(session.depends_on, last)
        self.in_doubt |= {id_ for id_, position in self._at_risk.items() if position > kept}
        self._late.clear()
        self._given_up = 0
        self.node.users.row_changed()
        self.node.observers.replaced()
        self.timeline = Timeline(last, self.node.env.monotonic_ns())
        self._known_from = last
        self._noted = store.positions.point[:2]
        self._restart_links("another history")
        self.update_refusals()

    # -- positions ---------------------------------------------------------------------------------

    def advanced(self) -> None:
        """Notify change feeds and links that the durable or committed position may have moved."""
        if self.node.feeds.is_awaited:
            self.node.feeds.advanced()
        if self.upstream_connection is not None:
            self.upstream_connection.synced()
        if self.replica_connections:
            self.pusher.advanced()

    def note_log_end(self) -> None:
        """Add the log's present end to the timeline, from which lags are computed."""
        number, end, sequence, *_ = self._store.positions.point
        if sequence > self.timeline.newest:
            before = self._noted[1] if self._noted[0] == number else 0
            self.timeline.note(sequence, max(0, end - before), self.node.env.monotonic_ns())
            self._noted = (number, end)

    def _committed_moved(self) -> None:
        self.hooks.committed()
        self.node.feeds.advanced()
        # Reads on replicas wait for the new `committed`. So send it now, unless later batches are
        # about to be sent, which carry it.
        if self.replica_connections and self._store.committed == self._store.last:
            self.pusher.advanced()

    def _tick_links(self, now_ns: int) -> None:
        """Drive the links, and the timeouts of the writes that wait for them."""
        self.levels.tick()
        self.room.tick()
        self.pusher.push()
        for link in list(self.replica_connections):
            link.await_syncs(self.levels.rules.awaits_disks)
            link.tick(now_ns)
        if self.upstream_connection is not None:
            self.upstream_connection.synced()
            self.upstream_connection.tick(now_ns)
        self._give_up(now_ns)

    def _give_up(self, now_ns: int) -> None:
        """Answer OUTCOMEUNKNOWN to the writes that have waited too long for replicas."""
        store, late = self._store, self._late
        if self.levels.rules.awaits_any:
            # At the default level no write times out here. AckLevels ends the wait for a slow
            # replica, and a write that has asked for a level has its own timeout.
            late.clear()
            return
        if store.positions.durable > store.committed and (not late or late[-1][1] < store.last):
            timeout_ns = self.node.settings.replication.ack_timeout_ms * 1_000_000
            late.append((now_ns + timeout_ns, store.positions.durable))
        position = 0
        while late and (late[0][0] <= now_ns or late[0][1] <= store.committed):
            position = late.popleft()[1]
        if position > store.committed:
            self._given_up = position
            # A shard needs no such note: its nodes elect another leader, which serves the clients.
            if not self.node.is_member:
                store.positions.note_stuck()
            self.hooks.give_up(0, position)

    # -- refusals ----------------------------------------------------------------------------------

    def update_refusals(self) -> None:
        """Recompute why reads and writes are refused, and notify the node if that has changed."""
        reads, writes = self._refusals()
        if not (self.node.clients.is_loading or self._store.engine.is_loaded):
            reads = f"MASTERDOWN the data could not be loaded: {self._store.failure!r}; restart"
        if (reads, writes) != (self.read_refusal, self.write_refusal):
            self.read_refusal, self.write_refusal = reads, writes
            self.node.roles_changed()

    def _refusals(self) -> tuple[str, str]:
        """Return why reads are refused, and why writes are; "" for each that is not."""
        if refusal := self._refusal_of_all():
            return refusal, refusal
        if self._store.options.read_only:
            return "", f"READONLY {self._store.read_only}"
        if self.is_replica:
            at = self.primary.get("resp", "")
            where = f"; writes go to the primary at {at}" if at else ""
            writes = f"READONLY this is a replica{where}"
            if self.is_changing:
                writes = _CHANGING
            if self.lacks_copy and not self.node.is_member:
                return "MASTERDOWN this replica has no copy yet: read at its primary", writes
            if self._awaits_commit:
                return (
                    "MASTERDOWN this replica does not know yet how much of its data is committed",
                    writes,
                )
            if (link := self.bucket_link) is not None and link.is_lost:
                return f"MASTERDOWN this replica does not follow: {link.trouble}. {AT_GAP}", writes
            return "", writes
        reads = self._why_unconfirmed()
        if self.is_changing:
            return reads, _CHANGING
        if self.deposed_by:
            return reads, (
                f"READONLY this primary was deposed: there is an epoch {self.deposed_by}; "
                "REPLICAOF makes it follow the new primary"
            )
        if self.replaced:
            why = f"this server was replaced: {self.replaced}"
            return f"MASTERDOWN {why}. {IF_REPLACED}", f"READONLY {why}"
        need, have = self.levels.rules.need, self.levels.replicas
        if need > have and self.levels.rules.is_known:
            return reads, too_few(need, have)
        return reads, reads

    def _refusal_of_all(self) -> str:
        """Return why this node refuses reads and writes whatever its role; "" if it does not."""
        if (why := self._source.why_removed) is not None:
            return f"CLUSTERDOWN {why}"
        if self.expected.stop is not None:
            return f"CLUSTERDOWN {self.expected.stop}"
        if (stop := self.witnesses.stop) is not None:
            # After MASTERDOWN a handle tries its other addresses. With an ack level it must not.
            return f"{'NOREPLICAS' if self._needs_acks else 'MASTERDOWN'} {stop}"
        return ""

    def _why_unconfirmed(self) -> str:
        """Why a primary must not serve the data that it began with; "" once that is confirmed."""
        rules, is_empty = self.levels.rules, not self._store.last
        if self.refused_replicas and is_empty and rules.need:
            return "NOREPLICAS this primary is empty, but its replicas have data"
        if not self._awaits_commit:
            return ""
        if self.refused_replicas:
            return "NOREPLICAS this primary lacks writes that a replica has"
        if is_empty and rules.need > self.levels.replicas:
            return (
                "NOREPLICAS this primary is empty, and may have lost its disk: it serves reads "
                f"once {rules.need} replicas have connected"
            )
        if not rules.is_known:
            return (
                f"NOREPLICAS the newest writes of this store are not known to have reached "
                f"{rules.need} replicas; they are not shown before"
            )
        self._awaits_commit = False
        return ""
