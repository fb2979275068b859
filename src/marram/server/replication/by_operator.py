"""ByOperator: the source of leadership outside a cluster, where no role changes by itself.

The operator chooses the role with --replica-of or REPLICAOF. The file `role` keeps it for the next
start. A primary that learns of an epoch above its own has been deposed, and refuses writes. The
epoch of a replica that was only restored from a backup does not count (replica_connection.py).

* Roles change one at a time. A new role is recorded on disk before the node acts in it.
* A promotion raises the epoch durably before the first write is accepted, and begins with a batch
  of that epoch (Store.lead).

This module does not import the links and their protocol, so that the owner of a shared directory
starts without them. A server calls load_links() when it starts.

Not here: the steps of a change of role (replication.py); the interface (leadership_source.py);
whether a new upstream can be followed (trial.py); how a former primary is deposed (predecessor.py);
the formats of the files (record.py).
Threading: the thread that owns the node. The file `role` is written on Replication's worker.
"""

from __future__ import annotations

import hashlib
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import TYPE_CHECKING, Final

from marram.commands.spec import CommandError
from marram.errors import Corruption, Error, InvalidArgument, UnsupportedSystem
from marram.foundation.coding.slots import SLOTS
from marram.foundation.env.current import system
from marram.foundation.env.host_port import join_address, split_address
from marram.foundation.env.layout import MEMBER, UNCOMMITTED
from marram.foundation.env.own_writes import mark_own_writes
from marram.foundation.protocol.replies import OK, ErrorReply, Reply, Simple
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.pipeline import Pipeline
from marram.server.node.reports.problems import Problem
from marram.server.replication.address import read_addresses
from marram.server.replication.predecessor import Predecessor
from marram.server.replication.problems import find_problems
from marram.server.replication.record import Record, copied_from, read_record, write_record
from marram.server.replication.replication import Replication
from marram.server.replication.shard_copy import part_held
from marram.storage.store import epochs
from marram.storage.store.history import FIRST_EPOCH

if TYPE_CHECKING:
    from marram.server.replication.replica_connection import ReplicaConnection
    from marram.server.replication.trial import RoleOnTrial

_logger = logging.getLogger("marram.server.node")

NO_ONE: Final = "none"
"""The value of `upstream` that means: be the primary, whatever the file `role` says."""

# An upstream that has not refused a Probe within this time is followed.
_TRIAL_S: Final = 1.0
_IS_A_COPY: Final = (
    "is a copy of a node's directory, and would be served without the writes of its cluster. To "
    "join that cluster, start it with --cluster HOST:PORT. If all its nodes were moved, or are "
    "lost, see `marram cluster recover --help`. If it is meant to be separate, delete the file "
    "`member` in it"
)
_IS_CHANGING: Final = "ERR the role of this server is being changed already"
_IS_EMPTY: Final = (
    "ERR this replica cannot be promoted, because it has no copy of its primary's data yet. "
    "Promote another replica, or restart this one with --replica-of none to begin an empty store"
)
_IS_UNREAD: Final = (
    "ERR this replica is not promoted, because it cannot read the rest of its bucket: {}. Try "
    "again, or restart it with --replica-of none to drop the writes that it has not read"
)
_LINK_MODULES: Final = (
    "marram.server.replication.trial",
    "marram.server.replication.upstream_connection",
    # A replica of a shard needs these two modules (shard_copy.py).
    "marram.cluster.raft.members",
    "marram.cluster.sharding.slot_map",
)


def load_links() -> None:
    """Import the modules that a replica needs now, because a deploy may remove them later."""
    for name in _LINK_MODULES:
        import_module(name)


class ByOperator:
    """The LeadershipSource of a server outside a cluster."""

    def __init__(self, node: Pipeline, count_rejected: Callable[[], int]) -> None:
        """count_rejected: as for Replication."""
        self._node = node
        self._store = store = node.store
        # The node id is derived from the store's location instead of being stored, so that a copied
        # directory counts as a new replica.
        where = f"{node.env.hostname()}\0{store.directory}".encode("utf-8", "surrogateescape")
        self.node_id: bytes = hashlib.sha256(where).digest()[:16]
        # This is True while REPLICAOF waits for its Probe.
        self._is_trying = False
        self._on_trial: RoleOnTrial | None = None
        self.replication: Replication = Replication(node, self, count_rejected)
        self._predecessor = Predecessor(self.replication)

    # -- starting and stopping ---------------------------------------------------------------------

    def hold_start(self) -> float:
        """Return 0, because this server founds no shard."""
        return 0.0

    def open(self, upstream: str) -> None:
        """Take the role that the options and the files say. It blocks: call it before serving.

        upstream: "host:port" or a URL to follow; NO_ONE to be the primary; "" for what the file
        `role` says.
        Raises Error, OSError.
        """
        replication = self.replication
        env, directory = self._store.env, self._store.directory
        has_followed = bool(read_record(env, directory).upstream)
        follows = upstream != NO_ONE and bool(upstream or has_followed)
        is_copy = bool(copied_from(env, directory))
        if is_copy and not (follows or has_followed):
            raise InvalidArgument(f"{directory} {_IS_A_COPY}")
        replication.witnesses.load()
        self._predecessor.load()
        replication.expected.decide(takes_copy=follows)
        if replication.expected.stop is not None:
            replication.step_down(lambda: None)
        else:
            former = read_record(env, directory)
            self._take_recorded_role(upstream, former)
            link = replication.upstream_connection
            if link is not None and upstream not in ("", former.upstream):
                from marram.server.replication.trial import RoleOnTrial

                self._on_trial = RoleOnTrial(link, former)
        if is_copy:
            # The copy is a replica's directory now, which must also start after a promotion.
            env.remove(f"{directory}/{MEMBER}")
            env.sync_dir(directory)
        if (stop := replication.witnesses.stop) is not None:
            _logger.error("%s", stop)

    def _take_recorded_role(self, upstream: str, record: Record) -> None:
        """Take the role that `upstream` asks for. record: the content of the file `role`."""
        replication = self.replication
        store, env = self._store, self._store.env
        if upstream == NO_ONE:
            if "://" in record.upstream:
                from marram.server.replication.bucket_link import check_caught_up

                check_caught_up(self._node, record.upstream)
            if record != Record():
                epoch = epochs.of_successor(env.wall_ms(), store.epoch, record.deposed_by)
                store.raise_epoch(epoch)
                write_record(env, store.directory, Record())
                if record.upstream:
                    self._predecessor.promoted(epoch)
                _logger.warning(
                    "%s is promoted at the start, and is the primary in epoch %d; before, %s",
                    self._name,
                    epoch,
                    _describe(record),
                )
            self._lead()
            return
        if upstream:
            if record != Record(upstream):
                self._record_upstream(upstream, was_replica=bool(record.upstream))
            record = Record(upstream)
        elif record != Record():
            _logger.warning(
                "%s starts in epoch %d, and keeps its role: %s. --replica-of none makes it a "
                "primary",
                self._name,
                store.epoch,
                _describe(record),
            )
        replication.deposed_by = record.deposed_by
        if record.upstream:
            replication.step_down(lambda: None)
            if env.exists(f"{store.directory}/{UNCOMMITTED}"):
                replication.await_commit()
            self._follow_upstream(record.upstream, 0)
        elif not replication.deposed_by:
            self._lead()
        else:
            replication.is_superseded = True
            replication.update_refusals()

    def tick(self, now_ns: int, *, has_checked: bool) -> None:
        """Dial the predecessor, and undo a new --replica-of that can never work (trial.py)."""
        self._predecessor.tick(now_ns)
        replication, on_trial, store = self.replication, self._on_trial, self._store
        if on_trial is None or on_trial.link is not replication.upstream_connection:
            return
        if replication.is_steady and (record := on_trial.due()) is not None:
            write = partial(write_record, store.env, store.directory, record)
            replication.work.do(write, self._recorded)

    def close(self) -> None:
        """Stop dialling the predecessor."""
        self._predecessor.close()

    # -- the operator's commands -------------------------------------------------------------------

    def follow(self, host: str, port: int) -> Answer:
        """REPLICAOF host port, by rule refused-role-leaves-nothing. Raises CommandError."""
        replication = self.replication
        self._check_may_follow()
        upstream = join_address(host, port)
        if upstream == replication.upstream:
            return self._follow(host, port)
        from marram.server.replication.trial import Probe

        def tried(probe: Probe) -> None:
            self._is_trying, why_not = False, probe.why_never
            answer: Answer = ErrorReply(
                f"ERR this server keeps its role, and does not follow {upstream}: {why_not}"
            )
            try:
                answer = answer if why_not else self._follow(host, port)
            except CommandError as error:
                answer = ErrorReply(str(error))
            if isinstance(answer, Deferred):
                answer.on_done(partial(self._node.settle, deferred))
            else:
                self._node.settle(deferred, answer)

        deferred, self._is_trying = Deferred(), True
        Probe(replication, host, port, _TRIAL_S, tried).start()
        return deferred

    def _follow(self, host: str, port: int) -> Answer:
        """Record the new upstream, step down, and follow it. Raises CommandError."""
        replication = self.replication
        self._check_may_follow()
        link = replication.upstream_connection
        if link is not None and (link.host, link.port) == (host, port):
            link.redial()
            return Simple("OK Already connected to specified master")
        deferred = Deferred()
        upstream, was_primary = join_address(host, port), not replication.is_replica

        def recorded(outcome: Exception | None) -> None:
            known = replication.upstream_status().committed
            if isinstance(outcome, Exception):
                self._changed(deferred, ErrorReply(self._node.refusal(outcome)))
            else:
                replication.step_down(lambda: stopped(known))

        def stopped(known: int) -> None:
            self._log_following(upstream)
            replication.begin_following(host, port, known)
            if was_primary:
                # A primary of 0.10.0 passes no messages on, so a subscriber could wait for ever.
                replication.disconnect_subscribers()
            self._changed(deferred, OK)

        replication.is_changing = True
        replication.update_refusals()
        record = partial(self._record_upstream, upstream, replication.is_replica)
        replication.work.do(partial(self._record_change, record), recorded)
        return deferred

    def promote(self) -> Answer:
        """REPLICAOF NO ONE: become the primary, in a new epoch. Raises CommandError."""
        replication = self.replication
        self._check_change()
        if not (
            replication.is_replica
            or replication.deposed_by
            or replication.refused_replicas
            or replication.witnesses.stop
        ):
            return OK
        if replication.lacks_copy:
            raise CommandError(_IS_EMPTY)
        deferred = Deferred()

        def caught_up(trouble: str) -> None:
            self._is_trying = False
            try:
                self._check_change()
                if trouble:
                    raise CommandError(_IS_UNREAD.format(trouble))
            except CommandError as error:
                self._node.settle(deferred, ErrorReply(str(error)))
            else:
                self._promote(deferred)

        if (bucket := replication.bucket_link) is None or bucket.is_lost:
            self._promote(deferred)
        else:
            self._is_trying = True
            bucket.catch_up(caught_up)
        return deferred

    def _promote(self, deferred: Deferred) -> None:
        replication = self.replication
        store, env = self._store, self._store.env
        upstream, known = replication.upstream, replication.upstream_status().committed
        link = replication.upstream_connection
        rival = replication.deposed_by if link is None else link.follower.refused_in
        self._predecessor.note_upstream()
        silent = upstream if link is not None and link.is_silent else ""

        def stopped() -> None:
            epoch = epochs.of_successor(env.wall_ms(), store.epoch, rival)
            if upstream:
                self._predecessor.promoted(epoch, silent)
            record = partial(write_record, env, store.directory, Record())
            replication.prepare_to_lead(epoch, partial(self._record_change, record), raised)

        def raised(outcome: Exception | None) -> None:
            if outcome is not None:
                undo(outcome)
                return
            try:
                self._lead()
            except Error as error:
                replication.step_down(partial(undo, error))
                return
            if upstream:
                # A replica has taken its batches from its upstream. So it has reused no position,
                # even if its disk was put back from a snapshot before this start.
                replication.opened_epoch = 0
            _logger.warning(
                "%s is promoted, and is the primary in epoch %d, from position %d on",
                self._name,
                store.epoch,
                store.last,
            )
            self._changed(deferred, OK)

        def undo(error: Exception) -> None:
            # Restore the file `role`, or a restart might take this server for the primary.
            record = Record(upstream, replication.deposed_by)
            replication.work.do(
                partial(write_record, env, store.directory, record), partial(undone, error)
            )

        def undone(error: Exception, outcome: Exception | None) -> None:
            self._recorded(outcome)
            if upstream:
                self._follow_upstream(upstream, known)
            self._changed(deferred, ErrorReply(self._node.refusal(error)))

        replication.is_changing = True
        replication.step_down(stopped)

    def _check_may_follow(self) -> None:
        try:
            system.require("a replica", "run it on Linux, as in WSL 2")
        except UnsupportedSystem as error:
            raise CommandError(f"ERR {error}") from None
        self._check_change()
        load_links()

    def _check_change(self) -> None:
        replication = self.replication
        if replication.expected.stop is not None:
            raise CommandError(f"ERR {replication.expected.stop}")
        if self._store.options.read_only:
            raise CommandError(f"ERR {self._store.read_only}")
        if replication.is_changing:
            raise CommandError(_IS_CHANGING)
        if replication.is_stopping:
            raise CommandError("ERR the server is shutting down")
        if self._is_trying:
            raise CommandError(_IS_CHANGING)

    def _changed(self, deferred: Deferred, reply: Reply) -> None:
        self.replication.is_changing = False
        self.replication.update_refusals()
        self._node.settle(deferred, reply)

    # -- leading, following, and recording which ---------------------------------------------------

    def _lead(self) -> None:
        """Become the primary, and warn if this serves one shard's data outside its cluster."""
        self.replication.lead(self.replication.rules_of_primary)
        # Damage must not interrupt a promotion. The reads that meet it report it.
        with suppress(Corruption, OSError):
            if (part := part_held(self._store)) is not None:
                _logger.warning(
                    "this store has only one of several shards, with %d of %d slots, and is served "
                    "outside its cluster, so it refuses other keys: `marram cluster recover` "
                    "brings a lost shard back",
                    len(part),
                    SLOTS,
                )

    def _follow_upstream(self, upstream: str, known: int) -> None:
        """Follow "host:port", or the URL of a primary's backups. known: see begin_following()."""
        self._log_following(upstream)
        if "://" in upstream:
            self.replication.begin_following_bucket(upstream)
        else:
            self.replication.begin_following(*split_address(upstream), known)

    def _log_following(self, upstream: str) -> None:
        _logger.info(
            "%s is a replica in epoch %d, and follows %s", self._name, self.epoch, upstream
        )

    def _record_upstream(self, upstream: str, was_replica: bool) -> None:
        """Record durably that the store follows this upstream. It blocks. Raises OSError."""
        store = self._store
        if store.last and not was_replica:
            # Count all batches as this store's own writes: a former primary, or a copy that was
            # opened or served, may have written any of them.
            mark_own_writes(store.env, store.directory, 0)
            # This file may be left from before a promotion.
            if store.env.exists(path := f"{store.directory}/{UNCOMMITTED}"):
                store.env.remove(path)
        write_record(store.env, store.directory, Record(upstream))

    def _record_change(self, record: Callable[[], None]) -> None:
        """Call record(), so that --replica-of cannot undo the change. It blocks. Raises OSError."""
        self.replication.option.override()
        record()

    def _recorded(self, outcome: Exception | None) -> None:
        if isinstance(outcome, Exception):
            _logger.error("the record of the role could not be written: %s", outcome)

    @property
    def _name(self) -> str:
        """This server's name in log lines, with the id by which its upstream logs it."""
        address = read_addresses(self.replication.address).get("resp")
        return f"server {self.node_id.hex()[:8]}" + (f" at {address}" if address else "")

    # -- questions and events (LeadershipSource) ---------------------------------------------------

    @property
    def epoch(self) -> int:
        """The store's epoch."""
        return self._store.epoch

    @property
    def primary(self) -> Mapping[str, str]:
        """Where this replica's primary serves clients, by protocol; empty if that is not known."""
        link = self.replication.upstream_connection
        if link is None or not self.replication.is_replica:
            return {}
        host, _ = split_address(link.upstream)
        return read_addresses(link.follower.primary, host)

    @property
    def is_catching_up(self) -> bool:
        """Whether this is a replica that does not have its first copy yet."""
        return self.replication.is_replica and not self._store.last

    @property
    def why_removed(self) -> None:
        """None, because this server is in no shard."""

    def find_problems(self) -> Iterator[Problem]:
        """Yield the problems of a primary or a replica."""
        return find_problems(self.replication, self.replication.problems.own())

    def claimed(self) -> None:
        """A shard expects a member here: stop serving, unless a promotion or a restore has run.

        Those show that the operator has meant this server to be separate.
        """
        replication = self.replication
        if replication.is_steady and not replication.is_replica and self.epoch == FIRST_EPOCH:
            replication.expected.begin_stop(has_served=True)
            replication.step_down(replication.stop_changed)

    def observe_epoch(self, epoch: int) -> None:
        """Another server knows of an epoch above ours. That deposes a primary."""
        replication = self.replication
        is_higher = epoch > max(self._store.epoch, replication.deposed_by)
        if replication.is_replica or replication.is_changing or not is_higher:
            return
        _logger.error(
            "%s is deposed as the primary of epoch %d, because a replica knows of epoch %d. It "
            "takes no more writes. REPLICAOF host port makes it follow the new primary",
            self._name,
            self._store.epoch,
            epoch,
        )
        replication.depose(epoch)
        record = partial(write_record, self._store.env, self._store.directory, Record("", epoch))
        replication.work.do(partial(self._record_change, record), self._recorded)

    def set_loading(self, is_loading: bool) -> None:
        """Do nothing: only an election must know, so that the node does not campaign."""

    def linked(self, link: ReplicaConnection) -> None:
        """Do nothing: a primary's role does not depend on its replicas."""

    def acked(self) -> None:
        """Do nothing: a primary's role does not depend on its replicas."""

    def unlinked(self, link: ReplicaConnection) -> None:
        """Do nothing: a primary's role does not depend on its replicas."""

    def send_ahead(self) -> None:
        """Do nothing: only a shard's leader sends batches before their sync (rule send-ahead)."""


def _describe(record: Record) -> str:
    if record.upstream:
        return f"this store followed {record.upstream}"
    return f"this primary was deposed by epoch {record.deposed_by}"
