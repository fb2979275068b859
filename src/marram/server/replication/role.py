"""A node's role, primary or replica: changing it, the links that go with it, and what it refuses.

A primary accepts writes. A replica's store changes only by what its upstream sends. A primary that
learns of an epoch above its own has been deposed, and refuses writes.

The role is changed by an operator (REPLICAOF), or in a cluster by the election (membership.py).
Both use the same steps: step_down(), and then begin_following(), or prepare_to_lead() and lead().

* Roles change one at a time. A new role is recorded on disk before the node acts in it.
* A promotion raises the epoch durably before the first write is accepted, and begins with a batch
  of that epoch (Store.lead).
* If replicas have to acknowledge writes (min_acks), reads return nothing that they might lack. So a
  node that has just started, been promoted or installed a full sync answers reads only once all its
  data is known to be committed. If only its upstream has min_acks, a replica serves the data that
  it starts with at once, but it still waits after a full sync.
* A write is refused before it is made if too few replicas are connected for its level. If it does
  not reach its level in time, its outcome is reported as unknown.
* Unauthenticated connections cannot lock a replica out: when there are too many, the oldest is
  closed. A replica that knows the password logs in within a round trip, before it is the oldest.

Not here: the work of a link (replica_connection.py, upstream_connection.py, bucket_link.py);
when replicas are sent batches (push.py); waiting for acknowledgements (ack_levels.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import hashlib
import logging
from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from typing import TYPE_CHECKING, Any, Final

from marram.cluster.replication.acks import AckRules, Level
from marram.cluster.replication.codec import decode_hello, refusal_line
from marram.cluster.replication.lag import Timeline
from marram.cluster.replication.messages import Code, Refusal
from marram.cluster.replication.primary import FeedOptions, Host, ReplicaFeed, UpstreamStatus
from marram.cluster.replication.replica import FollowerOptions
from marram.commands.spec import CommandError
from marram.errors import InvalidArgument, ProtocolError
from marram.foundation.coding.batch import changes_of
from marram.foundation.protocol.replies import OK, ErrorReply, Simple
from marram.server.node.deferred import Deferred
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problems
from marram.server.node.rows import Row
from marram.server.node.session import Session
from marram.server.node.work import Work
from marram.server.replication import figures
from marram.server.replication.ack_levels import AckLevels, Waits, too_few
from marram.server.replication.address import join_address, read_addresses, split_address
from marram.server.replication.hooks import LinkTransport, NoServer, ServerHooks
from marram.server.replication.problems import find_problems
from marram.server.replication.push import Pusher
from marram.server.replication.record import Record, read_ballot, read_record, write_record
from marram.server.replication.replica_connection import ReplicaConnection
from marram.server.replication.secrets import Secrets
from marram.server.replication.upstream_connection import UpstreamConnection
from marram.server.shard.membership import Membership
from marram.storage.log.tail import Frame
from marram.storage.store.history.frames import batches_of
from marram.storage.store.store import Store

if TYPE_CHECKING:
    from marram.server.replication.bucket_link import BucketLink

_logger = logging.getLogger("marram.server.node")

UNAUTHENTICATED_MAX: Final = 128
"""The limit of links that have not logged in. Each costs a file descriptor, and little else."""
NO_ONE: Final = "none"
"""The value of `upstream` that means: be the primary, whatever the file `role` says."""

_CHANGING: Final = "READONLY the role of this server is being changed"


class Replication:
    """A node's role, and its links to replicas and to its upstream."""

    def __init__(self, node: Pipeline, count_rejected: Callable[[], int]) -> None:
        """count_rejected: as for Problems."""
        store = node.store
        self.node = node
        self.hooks: ServerHooks = NoServer()
        self.address = ""
        """Where this server is reached: "resp=host:port http=host:port ..."."""
        self.run_id: bytes = node.env.random_bytes(16)
        # Derived from the store's location, not stored in it: a copied directory is a new replica.
        where = f"{node.env.hostname()}\0{store.directory}".encode("utf-8", "surrogateescape")
        self.node_id: bytes = hashlib.sha256(where).digest()[:16]
        self.replica_connections: list[ReplicaConnection] = []
        self.upstream_connection: UpstreamConnection | None = None
        self.bucket_link: BucketLink | None = None  # instead, if the upstream is a URL
        self.is_there: bool = False
        """Whether any link or change feed must be notified of each commit (server/commit.py)."""
        self.levels: AckLevels = AckLevels(store, node.env, node.loop, self._committed_moved)
        self.waits: Waits = Waits(self)
        self.pusher: Pusher = Pusher(self)
        self.timeline: Timeline = Timeline(store.last, node.env.monotonic_ns())
        self.read_refusal: str = ""
        """Why reads are refused; "" if they are not."""
        self.write_refusal: str = ""
        """Why writes are refused; "" if they are not."""
        self.full_syncs = 0  # sent to replicas
        self.received_bytes = 0
        self.received_batches = 0
        self.diverged_files: list[str] = []
        self.deposed_by: int = 0
        self.replaced: str = ""
        """Why the bucket that is the store's home is another server's now; "" if it is not."""
        self._store: Store = store
        self._work = Work(node.env, node.loop, "marram-role")
        self.secrets: Secrets = Secrets(node.settings, Work(node.env, node.loop, "marram-secret"))
        self.membership: Membership | None = None
        """This node's part in a cluster; None if it is in none."""
        self.problems: Problems = Problems(node, lambda: find_problems(self), count_rejected)
        self._is_changing = False
        self._is_stopping = False
        self._route: tuple[bytes, ...] = ()  # to the primary, as our own replicas know it
        self._links = 0  # how many were accepted so far; the number is part of a link's name
        self._known_from = store.last  # the timeline knows nothing of older positions
        self._sent_time_ms = store.now_ms()  # the store's clock, as replicas are sent it
        self._noted = store.positions.point[:2]  # (log file, offset) of the timeline's last sample
        self._late: deque[tuple[int, int]] = deque()  # (deadline, position) of uncommitted writes
        node.feeds.on_change = self.look_for_audience
        self.levels.begin(self._rules())
        self._opened_at = store.last
        self._awaits_commit = self._needs_acks  # refuse reads until `_opened_at` is committed

    # -- starting ----------------------------------------------------------------------------------

    def open(self, upstream: str, cluster: str = "", other_shard: str = "") -> None:
        """Take the role that the options and the files say. It blocks: call it before serving.

        upstream: "host:port" or a URL to follow; NO_ONE to be the primary; "" for what the file
        `role` says.
        cluster: NEW to found a shard; "host:port" to join one; "" for what the file `member` says.
        other_shard: see Membership.
        Raises Error, OSError.
        """
        store, env = self._store, self._store.env
        ballot = read_ballot(env, store.directory)
        if cluster or ballot is not None:
            if upstream:
                raise InvalidArgument("a node of a cluster follows the elected leader only")
            self.membership = Membership(self, ballot, cluster, other_shard)
            self.node_id = self.membership.node_id
            self.node.is_member = True
            self.membership.open()
            return
        record = read_record(env, store.directory)
        if upstream == NO_ONE:
            if record != Record():
                epoch = max(store.epoch, record.deposed_by) + 1
                store.raise_epoch(epoch)
                write_record(env, store.directory, Record())
                _logger.warning(
                    "promoted at the start: epoch %d; before, %s", epoch, _describe(record)
                )
            self.lead()
            return
        if upstream:
            wanted = Record(upstream)
            if wanted != record:
                write_record(env, store.directory, wanted)
            record = wanted
        elif record != Record():
            _logger.warning("%s, and keeps that role; --replica-of none makes it a primary",
                            _describe(record))  # fmt: skip
        self.deposed_by = record.deposed_by
        if record.upstream:
            self.step_down(lambda: None)
            self._follow_upstream(record.upstream, 0)
        elif not self.deposed_by:
            self.lead()
        else:
            self._update_refusals()

    def stop(self, then: Callable[[], None]) -> None:
        """The server is stopping: close all links, and call then() once their jobs are done."""
        self._is_stopping = True
        if self.membership is not None:
            self.membership.close()
        for link in list(self.replica_connections):
            link.stop(Code.RESTART, "the server stops")
        self._leave_bucket()
        upstream_connection, self.upstream_connection = self.upstream_connection, None
        if upstream_connection is None:
            then()
        else:
            upstream_connection.stop(then)

    def role(self) -> Any:
        """The reply to ROLE, in Redis's format."""
        return figures.role(self)

    # -- queries -----------------------------------------------------------------------------------

    @property
    def is_replica(self) -> bool:
        """Whether the store follows another."""
        return bool(self._store.read_only)

    @property
    def is_member(self) -> bool:
        """Whether this node is in a cluster."""
        return self.node.is_member

    @property
    def has_replicas(self) -> bool:
        """Whether any replica is connected."""
        return bool(self.replica_connections)

    @property
    def is_leading(self) -> bool:
        """Whether this node leads, and the store's `committed` is final. Any thread may ask."""
        return not (
            self.is_replica or self.deposed_by or self.read_refusal or self.redirects_clients
        )

    @property
    def upstream(self) -> str:
        """The "host:port" or URL that this node follows; "" if it follows none."""
        link = self.upstream_connection or self.bucket_link
        return "" if link is None else link.upstream

    @property
    def epoch(self) -> int:
        """The newest epoch known here: the store's, or the election's if that is higher."""
        return max(self._store.epoch, 0 if self.membership is None else self.membership.epoch)

    @property
    def redirects_clients(self) -> bool:
        """Whether this node is in a cluster and does not lead, so that it redirects clients."""
        return self.membership is not None and not self.membership.leads

    @property
    def primary(self) -> dict[str, str]:
        """Where the primary serves clients, by protocol; empty where that is not known."""
        if self.membership is not None:
            return self.membership.address_of(self.membership.leader)
        if not self.is_replica:
            return {}
        upstream_connection = self.upstream_connection
        if upstream_connection is None:
            return {}
        return read_addresses(
            upstream_connection.follower.primary, upstream_connection.upstream.rpartition(":")[0]
        )

    @property
    def is_verified(self) -> bool:
        """Whether the history here is known to be that of the store's epoch.

        A replica adopts its upstream's epoch before it has discarded its diverged batches.
        """
        if self.upstream_connection is not None:
            return self.upstream_connection.follower.is_verified
        return not self.is_replica or (
            self.bucket_link is not None and self.bucket_link.is_verified
        )

    def redirect(self, session: Session, row: Row, args: list[bytes]) -> str:
        """The error that sends a command to another node of the cluster; "" if it may run here."""
        return "" if self.membership is None else self.membership.refusal(session, row, args)

    def uses_foreign_key(self, row: Row, args: list[bytes]) -> bool:
        """Whether a command in a script uses a key of another shard."""
        return self.membership is not None and self.membership.uses_foreign_key(row, args)

    def level_of(self, session: Session) -> AbstractContextManager[None]:
        """Give what is written in the block the session's ack level. Raises CommandError."""
        return self.waits.level_of(session)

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
            rule = self.levels.rules.bound
            committed = store.committed if rule is None else min(store.committed, rule)
        # Send a newer time only if all writes are durable, and so can be sent too. A write that
        # removes a key's deadline must reach a replica before a time at which that key expires.
        if store.positions.durable == store.positions.last:
            self._sent_time_ms = store.now_ms()
        return UpstreamStatus(
            store.positions.durable, committed, self._sent_time_ms, store.clock.ahead_ms
        )

    def behind_bytes(self, sequence: int) -> int:
        """About how many bytes of the log are after a position."""
        if sequence < self._known_from:
            return 1 << 62
        return self.timeline.behind(sequence, 0).bytes

    # -- changing the role -------------------------------------------------------------------------

    def follow(self, host: str, port: int) -> Any:
        """REPLICAOF host port. Raises CommandError."""
        self._check_change()
        upstream_connection = self.upstream_connection
        if upstream_connection is not None and (
            upstream_connection.host,
            upstream_connection.port,
        ) == (host, port):
            return Simple("OK Already connected to specified master")
        deferred = Deferred()
        store, env = self._store, self._store.env
        upstream = join_address(host, port)

        def recorded(outcome: Any) -> None:
            known = self.upstream_status().committed
            if isinstance(outcome, Exception):
                self._changed(deferred, ErrorReply(self.node.refusal(outcome)))
            else:
                self.step_down(lambda: stopped(known))

        def stopped(known: int) -> None:
            self.begin_following(host, port, known)
            self._changed(deferred, OK)

        self._is_changing = True
        self._update_refusals()
        self._work.do(lambda: write_record(env, store.directory, Record(upstream)), recorded)
        return deferred

    def promote(self) -> Any:
        """REPLICAOF NO ONE: become the primary, in a new epoch. Raises CommandError."""
        self._check_change()
        if not self.is_replica and not self.deposed_by:
            return OK
        deferred = Deferred()
        store, env = self._store, self._store.env
        upstream, known = self.upstream, self.upstream_status().committed

        def stopped() -> None:
            epoch = max(store.epoch, self.deposed_by) + 1
            self.prepare_to_lead(
                epoch, lambda: write_record(env, store.directory, Record()), raised
            )

        def raised(outcome: Any) -> None:
            if isinstance(outcome, Exception):
                if upstream:
                    self._follow_upstream(upstream, known)
                self._changed(deferred, ErrorReply(self.node.refusal(outcome)))
                return
            self.lead()
            _logger.warning("promoted: epoch %d from position %d on", store.epoch, store.last)
            self._changed(deferred, OK)

        self._is_changing = True
        self.step_down(stopped)
        return deferred

    def _check_change(self) -> None:
        if self.node.is_member:
            raise CommandError("ERR this server is in a cluster, whose nodes elect their leader")
        if self._is_changing:
            raise CommandError("ERR the role of this server is being changed already")
        if self._is_stopping:
            raise CommandError("ERR the server is shutting down")

    def _changed(self, deferred: Deferred, reply: Any) -> None:
        self._is_changing = False
        self._update_refusals()
        self.node.settle(deferred, reply)

    # -- the steps of a change of role, by an operator or by the election --------------------------

    def step_down(self, then: Callable[[], None]) -> None:
        """Stop leading or following, at once; call then() when the old link's jobs are done.

        When this returns, the links are closed, writes are refused, and `committed` stops moving.
        """
        store = self._store
        self._leave_bucket()
        upstream_connection, self.upstream_connection = self.upstream_connection, None
        self.look_for_audience()
        if not store.read_only:
            store.follow()
            self._opened_at = store.last
            # The newest batches here may not have reached their level.
            self._awaits_commit = self._needs_acks
            self.levels.end()
            # No replica will acknowledge to this node any more: the waiting writes are in doubt.
            self.hooks.give_up(0, store.last)
        self._restart_links("another role")
        self._update_refusals()
        if upstream_connection is None:
            then()
        else:
            upstream_connection.stop(then)

    def begin_following(self, host: str, port: int, known: int) -> None:
        """Follow a server, after step_down(). known: up to where our history is committed."""
        settings = self.node.settings.replication
        self._store.group_commit.set_bound(known)
        self._awaits_commit = self._awaits_commit and known < self._opened_at
        self.deposed_by = 0
        options = FollowerOptions(max_frame_bytes=settings.max_frame_bytes)
        self.upstream_connection = UpstreamConnection(self, host, port, options, known)
        self.look_for_audience()
        _logger.info("follows %s", self.upstream_connection.name)
        self._update_refusals()
        self.upstream_connection.start()

    def _follow_upstream(self, upstream: str, known: int) -> None:
        """Like begin_following(), for "host:port" or the URL of a primary's backups."""
        if "://" not in upstream:
            self.begin_following(*split_address(upstream), known)
            return
        from marram.server.replication.bucket_link import BucketLink

        self.bucket_link, self.deposed_by = BucketLink(self, upstream), 0
        _logger.info("follows %s", upstream)
        self._update_refusals()
        self.bucket_link.start()

    def _leave_bucket(self) -> None:
        if self.bucket_link is not None:
            self.bucket_link.stop()
        self.bucket_link = None

    def prepare_to_lead(
        self, epoch: int, note: Callable[[], None], then: Callable[[Any], None]
    ) -> None:
        """On a worker, raise the epoch durably and call note(); then call then(None or error)."""
        store = self._store

        def job() -> None:
            store.wait_durable(store.last)
            store.raise_epoch(epoch)
            note()

        self._work.do(job, then)

    def lead(self) -> None:
        """Accept writes and decide what is committed, after prepare_to_lead().

        It does not block, because all earlier batches are durable. Raises StoreFull, StoreFailed.
        """
        self._store.lead()  # the newest batch is of the store's own epoch from here on
        self.deposed_by = 0
        self._opened_at = self._store.last
        self._awaits_commit = self._needs_acks
        self.levels.begin(self._rules())
        self.hooks.appended()
        self._restart_links("another role")
        self._update_refusals()

    def _rules(self) -> AckRules:
        """The rules by which writes are committed, for a leadership that begins now."""
        if self.membership is not None:
            return self.membership.rules(self._store.last)
        settings = self.node.settings.replication
        level = Level.ON_DISK if settings.ack_on_disk else Level.RECEIVED
        return AckRules(settings.min_acks, level, self._store.last)

    @property
    def _needs_acks(self) -> bool:
        """Whether every write needs other nodes, so that a batch here may be uncommitted."""
        return self.node.is_member or self.node.settings.replication.min_acks > 0

    def observe_epoch(self, epoch: int) -> None:
        """Another server knows of an epoch above ours. A primary is deposed by that."""
        if self.membership is not None:
            self.membership.observe_epoch(epoch)
            return
        if self.is_replica or self._is_changing or epoch <= max(self._store.epoch, self.deposed_by):
            return
        self.deposed_by = epoch
        _logger.error(
            "deposed: a replica knows of epoch %d, this primary is at %d; it takes no more writes. "
            "REPLICAOF host port makes it follow the new primary", epoch, self._store.epoch,
        )  # fmt: skip
        self._update_refusals()
        store, env, record = self._store, self._store.env, Record("", epoch)
        self._work.do(lambda: write_record(env, store.directory, record), self._recorded)

    def note_replaced(self, why: str) -> None:
        """Refuse writes because another server has taken the store's home over; "" if none has."""
        if why != self.replaced:
            self.replaced = why
            self._update_refusals()

    def _recorded(self, outcome: Any) -> None:
        if isinstance(outcome, Exception):
            _logger.error("the record of the role could not be written: %s", outcome)

    def epoch_changed(self) -> None:
        """The store has adopted its upstream's epoch: our own replicas must reconnect."""
        self._restart_links("another epoch")

    # -- links to replicas -------------------------------------------------------------------------

    def accept(self, value: bytes, transport: LinkTransport, peer: str) -> ReplicaConnection:
        """Accept a connection that sent REPLICATE with this `value`. Call hello() on it next.

        Raises CommandError if it is refused.
        """
        try:
            decode_hello(value)
        except ProtocolError as error:
            raise CommandError(f"ERR {error}") from None
        settings = self.node.settings.replication
        unauthenticated = [link for link in self.replica_connections if not link.feed.node_id]
        known = len(self.replica_connections) - len(unauthenticated)
        refusal = None
        if self._is_changing or self._is_stopping:
            refusal = Refusal(Code.RESTART, self._store.epoch, "the role is being changed")
        elif self.membership is not None and self.membership.is_removed:
            refusal = Refusal(Code.BEHIND, self._store.epoch, self.membership.trouble)
        elif self.is_replica and not self._store.last:
            refusal = Refusal(Code.BEHIND, self._store.epoch, "this replica holds nothing yet")
        elif known >= settings.max_replicas:
            text = f"{known} replicas are connected, which is the limit (--max-replicas)"
            refusal = Refusal(Code.BUSY, self._store.epoch, text)
        if refusal is not None:
            raise CommandError(refusal_line(refusal))
        if len(unauthenticated) >= UNAUTHENTICATED_MAX:
            unauthenticated[0].stop(
                Code.BUSY, "too many links have not logged in, and this is the oldest"
            )
        password = self.node.settings.password
        secret = None if password is None else password.secret
        options = replace(FeedOptions(), sync_rate=settings.sync_rate)
        feed = ReplicaFeed(
            self._host(), options, secret, self.timeline, self.node.env.monotonic_ns()
        )
        self._links += 1
        link = ReplicaConnection(self, transport, feed, peer, self._links)
        self.replica_connections.append(link)
        self.look_for_audience()
        return link

    def look_for_audience(self) -> None:
        """Update `is_there`, after a link or a change feed was opened or closed."""
        is_linked = self.upstream_connection is not None or bool(self.replica_connections)
        self.is_there = is_linked or len(self.node.feeds) > 0

    def _host(self) -> Host:
        store = self._store
        primary = self.address
        route: tuple[bytes, ...] = ()
        if self.upstream_connection is not None:
            primary = " ".join(f"{name}={at}" for name, at in self.primary.items())
            route = self.upstream_connection.follower.route
        return Host(
            store.store_id, self.run_id, self.epoch, not self.is_replica, self.is_verified,
            primary, route,
        )  # fmt: skip

    def admit(self, link: ReplicaConnection) -> None:
        """A replica has logged in: close its earlier links."""
        for other in list(self.replica_connections):
            if other is not link and other.feed.node_id == link.feed.node_id:
                other.stop(Code.DISPLACED, "the replica has connected once more")
        _logger.info("replica %s logged in", link.name)

    def acked(self, link: ReplicaConnection, received: int, durable: int) -> None:
        """A replica has acknowledged new positions."""
        self.levels.acked(link.feed.node_id, received, durable)
        if self.write_refusal or self.read_refusal:
            self._update_refusals()
        if self.membership is not None:
            self.membership.acked()

    def replica_left(self, link: ReplicaConnection, why: str) -> None:
        """A link ended."""
        self.replica_connections.remove(link)
        self.look_for_audience()
        node_id = link.feed.node_id
        if node_id:
            _logger.info("replica %s left: %s", link.name, why)
        if node_id and all(other.feed.node_id != node_id for other in self.replica_connections):
            self.levels.left(node_id)
            if self.membership is not None:
                self.membership.unlinked(link)
            self._update_refusals()

    def note_trouble(self, link: ReplicaConnection, error: Exception) -> None:
        """Log that this node's files could not be read for a replica."""
        _logger.error("cannot feed replica %s: %s", link.name, error)

    def _restart_links(self, why: str) -> None:
        for link in list(self.replica_connections):
            link.stop(Code.RESTART, why)

    # -- the link to the upstream ------------------------------------------------------------------

    def committed_upstream(self, sequence: int) -> None:
        """Commit up to the upstream's `committed`. Call it only while the histories agree."""
        upstream_connection = self.upstream_connection
        if upstream_connection is not None and upstream_connection.follower.route != self._route:
            # Our replicas know only the old route. They reconnect to check the new one for a cycle.
            self._route = upstream_connection.follower.route
            self._restart_links("another way to the primary")
        if self._store.group_commit.set_bound(sequence):
            self._committed_moved()
        if self._awaits_commit and sequence >= self._opened_at:
            self._awaits_commit = False
            self._update_refusals()

    def notify_clients(self, frame: Frame) -> None:
        """Notify the clients that watch, wait for or cache the keys which a frame changes."""
        for position, batch in enumerate(batches_of(frame), frame.first_sequence):
            self.node.observers.replicated(changes_of(batch), position)

    def history_changed(self, last: int, before: int) -> None:
        """A rollback or a full sync has replaced our history: it ends at `last`, not `before`."""
        store = self._store
        self._awaits_commit = False  # the store itself holds this data back until it is committed
        self.hooks.give_up(0, before)  # these replies wait for positions of the old history
        self._late.clear()
        self.node.observers.replaced()
        self.timeline = Timeline(last, self.node.env.monotonic_ns())
        self._known_from = last
        self._noted = store.positions.point[:2]
        self._restart_links("another history")
        self._update_refusals()

    def note_diverged_file(self, path: str | None) -> None:
        """Record the file to which diverged batches were saved, if there is one."""
        if path is not None:
            self.diverged_files.append(path)

    # -- positions ---------------------------------------------------------------------------------

    def send_ahead(self) -> None:
        """The open commit group is about to be written: a shard's leader sends it meanwhile."""
        if self.membership is not None and self.membership.leads:
            self.pusher.send_ahead()

    def advanced(self) -> None:
        """More may be durable or committed: notify change feeds and links."""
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
        # Reads on replicas wait for the new `committed` too. If more batches follow, they carry it.
        if self.replica_connections and self._store.committed == self._store.last:
            self.pusher.advanced()

    def tick(self) -> None:
        """Drive the links, the timeouts and the election. Called every 100 ms."""
        now_ns = self.node.env.monotonic_ns()
        self.pusher.push()
        for link in list(self.replica_connections):
            link.tick(now_ns)
        if self.upstream_connection is not None:
            self.upstream_connection.synced()
            self.upstream_connection.tick(now_ns)
        self._give_up(now_ns)
        if self.problems.tick(now_ns) and self.membership is not None:
            self.membership.health.report(now_ns)
        if self.membership is not None:
            self.membership.tick(now_ns)
        if self.read_refusal or self.write_refusal:
            self._update_refusals()

    def _give_up(self, now_ns: int) -> None:
        """Answer OUTCOMEUNKNOWN to the writes that have waited too long for replicas."""
        store, late = self._store, self._late
        if store.positions.durable > store.committed and (not late or late[-1][1] < store.last):
            timeout_ns = self.node.settings.replication.ack_timeout_ms * 1_000_000
            late.append((now_ns + timeout_ns, store.positions.durable))
        position = 0
        while late and (late[0][0] <= now_ns or late[0][1] <= store.committed):
            position = late.popleft()[1]
        if position > store.committed:
            self.hooks.give_up(0, position)

    # -- refusals ----------------------------------------------------------------------------------

    def _update_refusals(self) -> None:
        """Recompute why reads and writes are refused, and notify the node if that has changed."""
        reads, writes = self._refusals()
        if (reads, writes) != (self.read_refusal, self.write_refusal):
            self.read_refusal, self.write_refusal = reads, writes
            self.node.roles_changed()

    def _refusals(self) -> tuple[str, str]:
        if self.membership is not None and self.membership.is_removed:
            refusal = f"CLUSTERDOWN {self.membership.trouble}"
            return refusal, refusal
        if self.is_replica:
            at = self.primary.get("resp", "")
            where = f"; writes go to the primary at {at}" if at else ""
            writes = f"READONLY this is a replica{where}"
            if self._is_changing:
                writes = _CHANGING
            if self._awaits_commit:
                return (
                    "MASTERDOWN this replica does not know yet how much of its data is committed",
                    writes,
                )
            return "", writes
        if self._is_changing:
            return "", _CHANGING
        if self.deposed_by:
            return "", (
                f"READONLY this primary was deposed: there is an epoch {self.deposed_by}; "
                "REPLICAOF makes it follow the new primary"
            )
        if self.replaced:
            return "", f"READONLY this server was replaced: {self.replaced}"
        rules = self.levels.rules
        if self._awaits_commit:
            if not rules.is_known:
                text = (
                    f"NOREPLICAS the newest writes of this store are not known to have reached "
                    f"{rules.need} replicas; they are not shown before"
                )
                return text, text
            self._awaits_commit = False
        if rules.need > self.levels.replicas:
            return "", too_few(rules.need, self.levels.replicas)
        return "", ""


def _describe(record: Record) -> str:
    if record.upstream:
        return f"this store followed {record.upstream}"
    return f"this primary was deposed by epoch {record.deposed_by}"
