"""Replication: the role of a node outside a cluster, as commands, backups and the server see it.

It adds the commands that wait, the list of problems, and the stop for a witness (witnesses.py,
expected.py) to ServerRole (role.py). This class is also the NodeRole of the layers below
(node/state.py).

Not here: a node of a cluster, which has the subclass in raft/member_replication.py; what is
reported (figures.py, problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from functools import partial
from typing import TYPE_CHECKING, Final

from marram.commands.spec import CommandError
from marram.errors import Corruption, InvalidArgument
from marram.foundation.coding.slots import SLOTS, Slots
from marram.foundation.env.host_port import join_address
from marram.foundation.env.layout import MEMBER
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.clients import reads_keys
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problem, Problems
from marram.server.node.session import Session
from marram.server.replication.problems import find_problems
from marram.server.replication.record import copied_from, read_record, write_record
from marram.server.replication.role import NO_ONE, ServerRole
from marram.server.replication.shard_copy import part_held, refusal_at_part
from marram.server.replication.waits import Waits
from marram.storage.store.history import FIRST_EPOCH

if TYPE_CHECKING:
    from marram.cluster.replication.messages import Testimony
    from marram.server.replication.replica_connection import ReplicaConnection
    from marram.server.replication.trial import RoleOnTrial

_logger = logging.getLogger("marram.server.node")

OTHER_STORE: Final = "NOPOSITION the position is of another store"
_IS_A_COPY: Final = (
    "is a copy of a node's directory, and would be served without the writes of its cluster. To "
    "join that cluster, start it with --cluster HOST:PORT. If all its nodes were moved, or are "
    "lost, see `marram cluster recover --help`. If it is meant to be separate, delete the file "
    "`member` in it"
)


class Replication(ServerRole):
    """The interface through which commands and the server use a node's replication."""

    def __init__(self, node: Pipeline, count_rejected: Callable[[], int]) -> None:
        """count_rejected: returns the number of rejected connections; passed to Problems."""
        super().__init__(node)
        self.waits: Waits = Waits(self, self.refusal_of_position)
        self.problems: Problems = Problems(
            node, self.room.memory, self._find_problems, count_rejected
        )
        # This is True while REPLICAOF waits for its Trial.
        self._is_trying = False
        self._on_trial: RoleOnTrial | None = None
        self.witnesses.on_change = self._stop_changed
        self.expected.on_claim = self._claimed

    def hold_start(self) -> float:
        """Apply rule expected-server-stops: return how many seconds to wait before open().

        Meanwhile the server must accept connections on its frame port.
        """
        return 0.0

    def open(self, upstream: str) -> None:
        """Take the role that the options and the files say. It blocks: call it before serving.

        upstream: "host:port" or a URL to follow; NO_ONE to be the primary; "" for what the file
        `role` says.
        Raises Error, OSError.
        """
        env, directory = self._store.env, self._store.directory
        has_followed = bool(read_record(env, directory).upstream)
        follows = upstream != NO_ONE and bool(upstream or has_followed)
        is_copy = bool(copied_from(env, directory))
        if is_copy and not (follows or has_followed):
            raise InvalidArgument(f"{directory} {_IS_A_COPY}")
        self.witnesses.load()
        self.expected.decide(takes_copy=follows)
        if self.expected.stop is not None:
            self.step_down(lambda: None)
        else:
            self._take_recorded_role(upstream)
        if is_copy:
            # The copy is a replica's directory now, which must also start after a promotion.
            env.remove(f"{directory}/{MEMBER}")
            env.sync_dir(directory)
        if (stop := self.witnesses.stop) is not None:
            _logger.error("%s", stop)

    def stop(self, then: Callable[[], None]) -> None:
        """The server is stopping: call then() once the links' jobs and the records are done."""
        super().stop(lambda: self.witnesses.when_saved(then))

    def _take_recorded_role(self, upstream: str) -> None:
        former = read_record(self._store.env, self._store.directory)
        super()._take_recorded_role(upstream)
        if self.upstream_connection is not None and upstream not in ("", former.upstream):
            from marram.server.replication.trial import RoleOnTrial

            self._on_trial = RoleOnTrial(self.upstream_connection, former)

    def follow(self, host: str, port: int) -> Answer:
        """REPLICAOF host port, by rule refused-role-leaves-nothing. Raises CommandError."""
        self._check_may_follow()
        upstream, follow = join_address(host, port), super().follow
        if upstream == self.upstream:
            return follow(host, port)
        from marram.server.replication.trial import Trial

        def tried(why_not: str) -> None:
            self._is_trying = False
            answer: Answer = ErrorReply(
                f"ERR this server keeps its role, and does not follow {upstream}: {why_not}"
            )
            try:
                answer = answer if why_not else follow(host, port)
            except CommandError as error:
                answer = ErrorReply(str(error))
            if isinstance(answer, Deferred):
                answer.on_done(partial(self.node.settle, deferred))
            else:
                self.node.settle(deferred, answer)

        deferred, self._is_trying = Deferred(), True
        Trial(self, host, port, tried).start()
        return deferred

    def _check_change(self) -> None:
        super()._check_change()
        if self._is_trying:
            raise CommandError("ERR the role of this server is being changed already")

    def tick(self) -> None:
        """Drive the links and the timeouts. Called every 100 ms."""
        now_ns = self.node.env.monotonic_ns()
        self._tick_links(now_ns)
        self._tick_role(now_ns, has_checked=self.problems.tick(now_ns))
        if self.read_refusal or self.write_refusal:
            self._update_refusals()

    def _tick_role(self, now_ns: int, *, has_checked: bool) -> None:
        """Take back the record of a --replica-of that is refused. No role changes by itself.

        has_checked: True if the periodic check for problems ran in this tick.
        """
        on_trial, store = self._on_trial, self._store
        is_current = on_trial is not None and on_trial.link is self.upstream_connection
        if on_trial and is_current and self.is_steady and (record := on_trial.due()) is not None:
            self._work.do(partial(write_record, store.env, store.directory, record), self._recorded)

    def _find_problems(self) -> Iterator[Problem]:
        return find_problems(self, self.problems.own())

    # -- rule contradicted-server-stops ------------------------------------------------------------

    def contradicted(self, link: ReplicaConnection) -> None:
        """A replica has batches that this server lacks: stop, or ask the primary of the chain."""
        # Like the links, this module is not among those that a shared directory's owner loads.
        from marram.server.replication.chain import pass_up

        if self.is_replica:
            if (testimony := link.feed.testimony(link.address)) is not None:
                pass_up(self, testimony)
        elif link.feed.has_followed:
            self.witnesses.contradicted_by(link.feed.node_id, link.name)
        else:
            super().contradicted(link)

    def confirmed(self, link: ReplicaConnection) -> None:
        """A replica has compared its log, and does not contradict this server."""
        if not (self.is_replica or self.is_member):
            self.witnesses.confirmed_by(link.feed.node_id)

    def relayed(self, link: ReplicaConnection, testimony: Testimony) -> None:
        """A replica has passed up a testimony from further down its chain."""
        from marram.server.replication.chain import relayed

        relayed(self, link, testimony)

    def _claimed(self) -> None:
        """A shard expects a member here. A promotion or a restore shows that this is no mistake."""
        if self.is_steady and not self.is_replica and self.epoch == FIRST_EPOCH:
            self.expected.begin_stop(has_served=True)
            self.step_down(self._stop_changed)

    def _stop_changed(self) -> None:
        self._update_refusals()
        self._restart_links("this server has stopped serving, or serves again")
        if self.witnesses.is_holding:
            # The held commands now get the refusal. SUBSCRIBE is not held, and has succeeded.
            self._disconnect_subscribers()
            self.witnesses.release()
        elif self._is_stopped:
            # Subscribers, snapshots and the clients' caches would otherwise go on with this data.
            self.hooks.dismiss()

    @property
    def _is_stopped(self) -> bool:
        return self.expected.stop is not None or self.witnesses.stop is not None

    def _refusals(self) -> tuple[str, str]:
        if self.expected.stop is not None or (stop := self.witnesses.stop) is None:
            return super()._refusals()
        # After MASTERDOWN a handle tries its other addresses. With an ack level it must not.
        refusal = f"{'NOREPLICAS' if self._needs_acks else 'MASTERDOWN'} {stop}"
        return refusal, refusal

    # -- for commands, backups and the committer ---------------------------------------------------

    @property
    def is_member(self) -> bool:
        """Whether this node is in a cluster."""
        return self.node.is_member

    @property
    def is_leading(self) -> bool:
        """Whether this node leads, and the store's `committed` is final. Any thread may ask."""
        if self.witnesses.is_holding or self._is_stopped:
            return False
        is_unsure = self.read_refusal and not self.may_be_new
        return not (self.is_replica or self.deposed_by or is_unsure or self.redirects_clients)

    @property
    def redirects_clients(self) -> bool:
        """Whether this server has only one of several shards, or cannot read whether it has."""
        try:
            return self._part is not None
        except (Corruption, OSError):
            return True

    @property
    def _part(self) -> Slots | None:
        """The slots held here, if they are one shard of several, outside its cluster; else None.

        Raises Corruption, OSError.
        """
        return None if self.is_member else part_held(self._store)

    @property
    def has_replicas(self) -> bool:
        """Whether any replica is connected."""
        return bool(self.replica_connections)

    @property
    def is_catching_up(self) -> bool:
        """Whether this is a replica that does not have its first copy yet."""
        return self.is_replica and not self._store.last

    @property
    def has_peers(self) -> bool:
        """Whether this node is in a cluster, is a replica, or has one."""
        return self.is_member or self.is_replica or self.has_replicas

    @property
    def peers_read_names(self) -> bool:
        """Whether this server's replicas and its upstream accept positions with marks and names.

        A client may take a position to any of them, and a server of 0.10.0 refuses these forms.
        """
        upstream = self.upstream_connection
        if upstream is not None and not upstream.follower.reads_names:
            return False
        return all(link.feed.reads_names for link in self.replica_connections)

    def position_text(self, sequence: int) -> str:
        """Return a batch's position for a reply: with its shard's name, if there are several."""
        return str(self._store.position_at(sequence))

    def refusal_of_position(self) -> str:
        """The error for a position that does not name this shard; "" if reads need no wait."""
        if not self.is_replica:
            return OTHER_STORE
        return (
            "READONLY this replica cannot wait for a position that does not name its shard: read "
            "at the leader, or take the position from POSITION NAMED at this shard"
        )

    @property
    def cluster_mode(self) -> str:
        """The cluster mode that is in force; outside a cluster, the option's value."""
        return self.node.settings.replication.cluster_mode

    def shows_cluster(self, session: Session) -> bool:
        """Whether a client sees a node of Redis Cluster, with its slot map and its redirects."""
        return False

    def redirect(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """The error that sends a command to another server; "" if it may run here."""
        if entry.command.channels is not None and self._is_stopped:
            return self.read_refusal
        try:
            part = self._part
        except (Corruption, OSError) as error:
            return self.node.refusal(error) if reads_keys(entry, session.queue or ()) else ""
        return "" if part is None else refusal_at_part(part, session, entry, args, self.is_replica)

    def uses_foreign_key(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command in a script uses a key of another shard."""
        return False

    def level_of(self, session: Session) -> AbstractContextManager[None]:
        """Return a context that applies the session's ack level to writes. Raises CommandError."""
        return nullcontext() if session.request.acks is None else self.waits.level_of(session)

    def send_ahead(self) -> None:
        """Do nothing: only a shard's leader sends batches before their sync (rule send-ahead)."""

    def lead(self) -> None:
        """Become the primary, and warn if this serves one shard's data outside its cluster."""
        super().lead()
        # Damage must not interrupt a promotion. The reads that meet it report it.
        with suppress(Corruption, OSError):
            if not self.is_member and (part := part_held(self._store)) is not None:
                _logger.warning(
                    "this store has only one of several shards, with %d of %d slots, and is served "
                    "outside its cluster, so it refuses other keys: `marram cluster recover` "
                    "brings a lost shard back",
                    len(part),
                    SLOTS,
                )
