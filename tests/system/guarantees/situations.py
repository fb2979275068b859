"""The situations that could break a guarantee. Each tells its story with the steps of a Trial."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import marram
from marram.cli import app
from marram.foundation.coding.slots import slot_of
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.foundation.protocol.replies import OK
from marram.server.sharding.slot_migration import OrphanSweeper
from marram.storage.store.opening import open_store
from tests.api.client.faces import url_of
from tests.server.serving import Running
from tests.server.test_replication import caught_up, info
from tests.storage.bucket.folders import extend
from tests.storage.bucket.unreliable import Unreliable
from tests.system.e2e.cluster import until
from tests.system.guarantees.cells import (
    ALL,
    ANY_NODE,
    BEFORE,
    CHECKPOINTS,
    CHECKS,
    COPIES,
    DIRECTORY,
    EXPIRED,
    FENCE,
    FIRST,
    FOLLOWS,
    FREES,
    KEYLESS,
    LATE,
    LEVEL,
    LOCAL,
    NO_KEY,
    NO_USER,
    NONE,
    NOTIFIES,
    ONE_SHARD,
    OPERATES,
    POSITION,
    READS,
    RELAYS,
    SCANS,
    TENDS,
    USER,
    WRITES,
    Cell,
    Interface,
    Trait,
)
from tests.system.guarantees.guarantees import (
    AT_LEVEL,
    AT_POSITION,
    AT_REST,
    EVERYWHERE,
    ISOLATED,
    LINEARIZABLE,
    NO_ACCESS,
    NO_CONTROL,
    Guarantee,
    refused,
    served,
)
from tests.system.guarantees.trial import Trial, drop_links


class Excuse(NamedTuple):
    """Why a situation has no sense for the interfaces with a trait of `of`, and none of `but`."""

    why: str
    of: Trait = ALL
    but: Trait = NONE


class Situation(NamedTuple):
    name: str
    story: Callable[[Trial], None]
    guarantees: tuple[Guarantee, ...]
    excuses: tuple[Excuse, ...]

    def excuse_for(self, interface: Interface) -> str:
        """Why the interface makes no call here; "" if it makes one."""
        traits = interface.traits
        return next((it.why for it in self.excuses if traits & it.of and not traits & it.but), "")

    def run(self, folder: Path, interfaces: Iterable[Interface], **options: Any) -> list[Cell]:
        trial = Trial(folder, [it for it in interfaces if not self.excuse_for(it)], **options)
        with trial.stack:
            self.story(trial)
        return trial.cells


SITUATIONS: dict[str, Situation] = {}


def situation(*terms: Guarantee | Excuse) -> Callable[[Callable[[Trial], None]], None]:
    """Declare a situation, with the guarantees that its setup adds, and its excuses."""

    def declare(story: Callable[[Trial], None]) -> None:
        guarantees = [term for term in terms if isinstance(term, Guarantee)]
        excuses = [term for term in terms if isinstance(term, Excuse)]
        if NO_SERVER not in excuses:
            excuses.insert(0, Excuse("a server owns the directory", DIRECTORY))
        if NO_CONTROL not in guarantees:
            excuses.append(Excuse("it would make another situation of this one", OPERATES))
        name = story.__name__
        SITUATIONS[name] = Situation(name, story, (*EVERYWHERE, *guarantees), tuple(excuses))

    return declare


NO_SERVER = Excuse("no server runs", but=DIRECTORY)
NO_CLUSTER = Excuse("there is no cluster", RELAYS)
NO_NOTIFICATIONS = Excuse("notifications are not replicated", NOTIFIES)
ONLY_FEEDS = Excuse("it does not read the log", but=FOLLOWS)
ONLY_FORWARDED = Excuse("a follower does not pass it on", but=ANY_NODE)
FORWARDED = served(ANY_NODE, but=CHECKS)
ONLY_POSITIONS = Excuse("it cannot ask for a position", but=POSITION)


# -- setups ----------------------------------------------------------------------------------------


def _alone(trial: Trial, **options: Any) -> Running:
    """A server to which all clients are connected."""
    server = trial.serve("server", **options)
    trial.fill(server)
    trial.connect(server)
    return server


def _replica_of(trial: Trial, primary: Running, name: str = "replica", **options: Any) -> Running:
    replica = trial.serve(name, primary, **options)
    until(lambda: info(replica)["master_link_status"] == "up", "the replica to follow")
    return replica


def _pair(trial: Trial, **options: Any) -> tuple[Running, Running]:
    """A primary and its replica, which both have the data. Writes wait only for `min_acks`."""
    primary = trial.serve("primary", **{"min_acks": 0} | options)
    replica = _replica_of(trial, primary, **options | {"min_acks": 0})
    until(lambda: info(primary)["min_acks_good_replicas"] == "1", "the replica to count")
    trial.fill(primary)
    caught_up(primary, replica)
    return primary, replica


def _promote(replica: Running) -> None:
    with marram.connect(url_of(replica)) as db:
        db.promote()


def _follow(running: Running, primary: Running) -> None:
    with marram.connect(url_of(running)) as db:
        db.follow(*primary.address("frame"))
    until(lambda: info(running)["master_link_status"] == "up", "the server to follow")


def _pad(running: Running, batches: int) -> None:
    """Lengthen a server's history."""
    with running.connect() as client:
        client.send(b"INCR {g}padding\r\n" * batches)
        client.replies(batches)


def _checkpoint(running: Running) -> None:
    with marram.connect(url_of(running)) as db:
        db.checkpoint()


def _found(trial: Trial, name: str = "a", **options: Any) -> Running:
    # A founder would first listen for a second, in case its disk was wiped.
    with patch("marram.server.replication.expected._HOLD_MAX_S", 0.001):
        return trial.serve(name, **{"cluster": "new", "cluster_mode": "compatible"} | options)


def _shard(trial: Trial) -> list[Running]:
    """Three voters that have the data, with the leader first. No clock runs, so it stays leader."""
    nodes = [_found(trial)]
    nodes += [trial.serve(name, cluster=nodes[0].server.addresses["frame"]) for name in "bc"]
    until(lambda: all(node.call(_has_three_voters) for node in nodes), "three voters")
    for node in nodes:
        node.server.env.pause_clock()
    leader = _leader_of(nodes)
    nodes.sort(key=lambda node: node is not leader)
    trial.fill(leader)
    for follower in nodes[1:]:
        caught_up(leader, follower)
    return nodes


def _has_three_voters(server: Any) -> bool:
    members = server.node.member.membership.roster.members
    return len(members.voters) == 3 and not members.old and server.why_not_ready() is None


def _leader_of(nodes: list[Running]) -> Running:
    def leads(node: Running) -> bool:
        return node.call(lambda server: server.node.member.membership.leads)

    return until(lambda: next(filter(leads, nodes), None), "a leader")


def _elect(nodes: list[Running]) -> Running:
    for node in nodes:
        node.server.env.resume_clock()
    return _leader_of(nodes)


def _two_shards(trial: Trial) -> tuple[Running, Running]:
    """The shard that has all slots, to which all clients are connected, and a new one."""
    source = _found(trial)
    target = _found(trial, "b", cluster=source.server.addresses["frame"], shard="new")
    for node in (source, target):
        until(lambda node=node: _count_shards(node) == 2, "the shards to know each other")
    trial.fill(source)
    trial.connect(source)
    return source, target


def _count_shards(node: Running) -> int:
    return node.call(lambda server: len(server.node.member.figures.shards()))


_SLOT = slot_of(FIRST)


def _begin_move(target: Running, slot: int = _SLOT) -> None:
    with target.connect() as client:
        assert client.ask(b"CLUSTER", b"TAKE", b"%d" % slot) == OK


def _serves_slot(node: Running, slot: int = _SLOT) -> bool:
    return node.call(lambda server: slot in server.node.member.membership.shard.own)


# -- one server ------------------------------------------------------------------------------------


@situation(NO_CLUSTER, served(ALL, but=CHECKS), refused(CHECKS, number=11), LINEARIZABLE, ISOLATED)
def a_healthy_server(trial: Trial) -> None:
    server = _alone(trial)
    trial.change(server)
    trial.call()
    trial.end(server)


@situation(served(ALL))
def a_healthy_cluster(trial: Trial) -> None:
    server = _found(trial)
    trial.fill(server)
    trial.connect(server)
    trial.call()
    trial.end(server)


@situation(NO_CLUSTER, ISOLATED)
def a_transaction_that_holds_the_write_lock(trial: Trial) -> None:
    """The writes wait for the lock after their checks, which the transaction then outdates."""
    server = _alone(trial)
    with trial.witness(server) as witness, witness.db.transaction(exclusive=True) as transaction:
        trial.write_change(witness.db, transaction)
        trial.call(wait=False)
    trial.end(server)


@situation(NO_CLUSTER, LINEARIZABLE, served(READS | FREES), refused(WRITES, but=FREES))
def a_full_store(trial: Trial) -> None:
    server = _alone(trial)
    trial.change(server)
    with trial.witness(server) as witness:
        # The limit must exceed any single write, because a larger one is refused in any case.
        witness.ask("SET", "ballast", "x" * (1 << 17))
        witness.ask("CONFIG", "SET", "maxmemory", str(1 << 16))
        trial.call()
        witness.ask("CONFIG", "SET", "maxmemory", "0")
    trial.end(server)


@situation(NO_CLUSTER, LINEARIZABLE, refused(WRITES, SCANS, 4), served(READS, SCANS | FOLLOWS, 4))
def a_failed_store(trial: Trial) -> None:
    server = _alone(trial)
    trial.change(server)
    server.server.env.has_failed = True
    with server.connect() as client:
        assert "OUTCOMEUNKNOWN" in client.ask(b"SET", b"lost", b"").text
    trial.call()
    trial.end(trial.restart(server))


@situation(NO_CLUSTER)
def a_power_cut_during_a_sync(trial: Trial) -> None:
    """The disk keeps what it had before the calls, and no sync succeeds after that."""
    server = _alone(trial)
    machine = server.server.env
    shutil.copytree(trial.folder / "server", trial.folder / "disk")
    server.expect_slow_syncs()
    machine.close_gate()
    trial.begin_change()
    trial.call(wait=False)
    machine.has_failed = True
    machine.open_gate()
    server.stop()
    trial.end(trial.serve("disk", resp_port=server.address()[1]))


@situation(NO_CLUSTER)
def a_server_that_stops(trial: Trial) -> None:
    """The stop begins while the calls wait for a sync."""
    server = _alone(trial)
    server.expect_slow_syncs()
    server.server.env.close_gate()
    trial.begin_change()
    trial.call(wait=False)
    server.call(lambda it: it.request_stop())
    server.server.env.open_gate()
    trial.end(trial.restart(server))


# -- users -----------------------------------------------------------------------------------------


def _call_without_access(trial: Trial, server: Running, *command: str) -> None:
    with trial.witness(server) as witness:
        if command:
            witness.ask(*command)
        with witness.db.batch() as batch:
            trial.write_change(witness.db, batch)
        trial.call(but=FOLLOWS)
        trial.finish_calls(witness)
    trial.end(server)


def _revoke(trial: Trial, *command: str) -> None:
    server = _found(trial)
    trial.fill(server)
    trial.connect(server)
    trial.call(FOLLOWS)
    _call_without_access(trial, server, *command)


@situation(NO_ACCESS, NO_CONTROL)
def a_deleted_user(trial: Trial) -> None:
    _revoke(trial, "ACL", "DELUSER", USER)


@situation(NO_ACCESS, NO_CONTROL)
def a_user_without_commands(trial: Trial) -> None:
    _revoke(trial, "ACL", "SETUSER", USER, "-@all", "resetchannels")


@situation(NO_ACCESS, Excuse("key patterns do not limit it", KEYLESS))
def a_user_without_these_keys(trial: Trial) -> None:
    _revoke(trial, "ACL", "SETUSER", USER, "resetkeys", "~elsewhere:*")


@situation(NO_CLUSTER, NO_ACCESS, Excuse("the other situations of users have the feeds", FOLLOWS))
def a_user_who_was_revoked_just_before_a_promotion(trial: Trial) -> None:
    primary, replica = _pair(trial)
    trial.connect(replica)
    replica.call(lambda it: it._tick_timer.cancel())  # so no periodic work comes in between
    with trial.witness(primary) as witness:
        witness.ask("ACL", "SETUSER", USER, "-@all")
    caught_up(primary, replica)
    _promote(replica)
    _call_without_access(trial, replica)


@situation(NO_CLUSTER, NO_ACCESS)
def a_replica_that_never_sees_a_deleted_user_absent(trial: Trial) -> None:
    """The user is created again at once, with another password."""
    primary, replica = _pair(trial)
    trial.connect(replica)
    trial.call(FOLLOWS)
    replica.call(lambda it: it._tick_timer.cancel())
    with trial.witness(primary) as witness:
        witness.ask("ACL", "DELUSER", USER)
        witness.ask("ACL", "SETUSER", USER, "on", ">another", "~*", "&*", "+@all")
    caught_up(primary, replica)
    _promote(replica)
    _call_without_access(trial, replica)


# -- a primary and its replica ---------------------------------------------------------------------


@situation(NO_CLUSTER, AT_LEVEL, Excuse("it cannot ask for an ack level", but=LEVEL | FOLLOWS))
def writes_that_miss_their_ack_level(trial: Trial) -> None:
    """Each write is repeated, as its error advises, and then may have nothing left to change."""
    primary, replica = _pair(trial)
    trial.level_ms = 10
    trial.connect(primary)
    replica.server.env.close_gate()
    trial.call()
    trial.repeat()
    with suppress(marram.OutcomeUnknown):
        trial.change(primary, acks=marram.Acks(1, timeout=0.01))
    trial.end(primary)


@situation(
    NO_CLUSTER, refused(WRITES, number=12), Excuse("it cannot ask for an ack level", but=LEVEL)
)
def writes_whose_ack_level_lacks_a_replica(trial: Trial) -> None:
    trial.level_ms = 10
    server = _alone(trial)
    trial.call()
    trial.end(server)


def _fail_over(trial: Trial, *, keeps_log: bool) -> None:
    primary, replica = _pair(trial, min_acks=1, **{} if keeps_log else {"replica_log_bytes": 0})
    trial.connect(primary)
    primary.server.env.pause_clock()
    with trial.cut_off(primary):
        trial.begin_change()
        trial.call(wait=False)
        _promote(replica)
        _pad(replica, 300)  # the new history reaches each position that a reply waits for
        if not keeps_log:
            _checkpoint(replica)
    _follow(primary, replica)
    primary.server.env.resume_clock()
    caught_up(replica, primary)
    trial.end(replica)


@situation(NO_CLUSTER, AT_LEVEL, Excuse("after a checkpoint, only a copy undoes writes", TENDS))
def a_failover_that_rolls_back(trial: Trial) -> None:
    _fail_over(trial, keeps_log=True)


@situation(NO_CLUSTER, AT_LEVEL)
def a_failover_with_a_full_copy(trial: Trial) -> None:
    _fail_over(trial, keeps_log=False)


@situation(NO_CLUSTER)
def a_failover_that_keeps_the_writes_in_flight(trial: Trial) -> None:
    """The replica has the writes, but the primary gets no ack for them."""
    primary, replica = _pair(trial, min_acks=1)
    trial.connect(primary)
    for running in (primary, replica):
        running.server.env.pause_clock()
    with trial.cut_off(primary, only_incoming=True):
        trial.begin_change()
        trial.call(wait=False)
        _promote(replica)
        with marram.connect(url_of(primary)) as db:
            db.follow(*replica.address("frame"))
        trial.join(but=FOLLOWS | LATE | COPIES)
    for running in (primary, replica):
        running.server.env.resume_clock()
    trial.end(replica)


@situation(NO_CLUSTER, AT_LEVEL)
def a_silent_replica_that_is_promoted_later(trial: Trial) -> None:
    """The calls time out at the primary, which goes on running with their writes."""
    primary, replica = _pair(trial, min_acks=1)
    trial.connect(primary)
    settings = primary.server.node.settings
    settings.replication = replace(settings.replication, ack_timeout_ms=100)
    with trial.cut_off(primary):
        trial.begin_change()
        trial.call(wait=False)
        trial.join(but=FOLLOWS | LATE | COPIES)
        # The user is already absent at the primary, but the replica still has it.
        trial.repeat(NO_USER)
        _promote(replica)
    _follow(primary, replica)
    trial.end(replica)


@situation(NO_CLUSTER, AT_LEVEL)
def a_primary_that_stops_while_its_replica_is_silent(trial: Trial) -> None:
    primary, replica = _pair(trial, min_acks=1, shutdown_timeout_s=0.2)
    trial.connect(primary)
    with trial.cut_off(replica):
        trial.begin_change()
        trial.call(wait=False)
        primary.stop()
        _promote(replica)
    trial.restart(primary, of=replica, min_acks=1)
    trial.end(replica)


@situation(NO_CLUSTER, AT_LEVEL, Excuse("it has nothing to repeat", but=WRITES))
def writes_that_are_repeated_after_a_restart(trial: Trial) -> None:
    """The primary has them in its log, and no longer knows that they have missed their level."""
    primary, replica = _pair(trial, min_acks=1, shutdown_timeout_s=0.2)
    trial.connect(primary)
    with trial.cut_off(replica):
        trial.call(wait=False)
        primary = trial.restart(primary, min_acks=1, ack_timeout_s=0.1)
        trial.join()
        trial.reconnect(primary)
        # The deletions come first, while there is no newer write that they could wait for.
        trial.repeat(NO_KEY, NO_USER)
        trial.repeat()
        _promote(replica)
    trial.end(replica)


@situation(NO_CLUSTER, served(WRITES, number=12), served(READS))
def a_primary_whose_replica_falls_silent(trial: Trial) -> None:
    """With the default ack level, the calls are delayed, and none fails."""
    primary, replica = _pair(trial, min_acks="auto")
    trial.connect(primary)
    with trial.cut_off(replica):
        trial.call()
    trial.end(primary)


@situation(NO_CLUSTER, NO_NOTIFICATIONS, refused(WRITES), served(READS))
def a_replica(trial: Trial) -> None:
    primary, replica = _pair(trial, min_acks="auto")
    trial.connect(replica)
    trial.change(primary)
    caught_up(primary, replica)
    trial.call()
    trial.end(primary)


@situation(NO_CLUSTER, NO_NOTIFICATIONS, AT_LEVEL)
def a_replica_whose_newest_write_is_below_its_level(trial: Trial) -> None:
    """The second replica lacks the change, and is promoted."""
    primary = trial.serve("primary", min_acks=2)
    first, second = (_replica_of(trial, primary, name) for name in ("first", "second"))
    until(lambda: info(primary)["min_acks_good_replicas"] == "2", "the replicas to count")
    trial.fill(primary)
    caught_up(primary, first)
    trial.connect(first)
    with trial.cut_off(second):
        trial.begin_change(primary)
        trial.call(wait=False)
        _promote(second)
        _pad(second, 300)
    for running in (first, primary):
        _follow(running, second)
    caught_up(second, first)
    trial.end(second)


@situation(NO_CLUSTER, ONLY_POSITIONS, AT_POSITION, served(POSITION, number=9))
def a_replica_that_is_behind(trial: Trial) -> None:
    primary, replica = _pair(trial)
    trial.connect(replica)
    with trial.cut_off(replica):
        trial.position = trial.change(primary)
        trial.call(wait=False)
    trial.end(primary)


@situation(NO_CLUSTER, NO_NOTIFICATIONS, AT_POSITION, refused(WRITES))
def a_replica_that_takes_a_full_copy(trial: Trial) -> None:
    primary, replica = _pair(trial, replica_log_bytes=0, sync_rate=1 << 20)
    trial.connect(replica)
    with trial.cut_off(replica):
        primary.call(drop_links)
        trial.position = trial.change(primary)
        with trial.witness(primary) as witness:
            witness.db.put(b"ballast", bytes(1 << 20))
            witness.db.checkpoint()
        primary.server.env.pause_clock()  # so that the rate admits only the start of the copy
    until(lambda: info(replica)["master_sync_in_progress"] == "1", "the copy to begin")
    trial.call(wait=False)
    primary.server.env.resume_clock()
    trial.end(primary)


@situation(ONLY_FEEDS, NO_NOTIFICATIONS)
def a_failover_to_a_shorter_history(trial: Trial) -> None:
    """Without an ack level, the feeds have passed the writes that are then rolled back."""
    primary, replica = _pair(trial)
    trial.connect(primary)
    trial.call()
    with trial.cut_off(primary):
        _pad(primary, 300)
        _promote(replica)
        trial.change(replica)
    _follow(primary, replica)
    trial.end(replica)


@situation(NO_CLUSTER, ONLY_POSITIONS, AT_POSITION)
def a_former_primary_that_takes_a_full_copy(trial: Trial) -> None:
    """It knows of two later epochs, and still has its own longer log."""
    primary, replica = _pair(trial, sync_rate=1 << 20)
    with trial.cut_off(primary):
        _pad(primary, 30)
        with trial.witness(primary) as witness:
            witness.db.put(FIRST, BEFORE)
            witness.db.checkpoint()
        _promote(replica)
        trial.position = trial.change(replica)
        with trial.witness(replica) as witness:
            witness.db.put(b"ballast", bytes(1 << 20))
            witness.db.follow(*primary.address("frame"))
            witness.db.promote()
        replica.server.env.pause_clock()  # so that the rate admits only the start of the copy
    with marram.connect(url_of(primary)) as db:
        db.follow(*replica.address("frame"))
    until(lambda: info(primary)["master_sync_in_progress"] == "1", "the copy to begin")
    trial.connect(primary)
    trial.call(wait=False)
    replica.server.env.resume_clock()
    trial.end(replica)


@situation(ONLY_FEEDS, NO_NOTIFICATIONS)
def a_log_that_only_the_replica_has_kept(trial: Trial) -> None:
    primary = trial.serve("primary", replica_log_bytes=0)
    trial.spare = _replica_of(trial, primary)
    trial.fill(primary)
    trial.position = trial.change(primary)
    _pad(primary, 1)
    caught_up(primary, trial.spare)
    store = primary.server.store
    until(lambda: _checkpoint(primary) or store.history.oldest == store.last, "the log to go")
    trial.connect(primary)
    trial.call()
    trial.end(primary)


def _discard_position(trial: Trial, new_batches: int, *, keeps_log: bool) -> None:
    """The calls bring a position of the old primary to it, after it has become a replica."""
    primary, replica = _pair(trial, **{} if keeps_log else {"replica_log_bytes": 0})
    with trial.cut_off(primary):
        _pad(primary, 10)
        trial.position = trial.change(primary)
        _promote(replica)
        _pad(replica, new_batches)
        if not keeps_log:
            _checkpoint(replica)
    _follow(primary, replica)
    caught_up(replica, primary)
    trial.connect(primary)
    trial.call(wait=False)
    trial.join(FOLLOWS)
    _pad(replica, 30)  # which saves the reads from waiting for their timeout
    trial.end(replica)


_DISCARDED = NO_CLUSTER, ONLY_POSITIONS, refused(POSITION, number=9)


@situation(*_DISCARDED)
def a_discarded_position_beyond_the_new_history(trial: Trial) -> None:
    _discard_position(trial, 1, keeps_log=True)


@situation(*_DISCARDED)
def a_discarded_position_within_the_new_history(trial: Trial) -> None:
    _discard_position(trial, 30, keeps_log=True)


@situation(*_DISCARDED)
def a_discarded_position_whose_log_is_deleted(trial: Trial) -> None:
    _discard_position(trial, 30, keeps_log=False)


@situation(*_DISCARDED)
def a_position_of_an_epoch_that_was_given_up(trial: Trial) -> None:
    """The operator promotes a lagging replica, and then returns to the old primary's history."""
    primary, replica = _pair(trial)
    with trial.cut_off(primary):
        _pad(primary, 30)
        _promote(replica)
        trial.position = trial.change(replica)
    with trial.witness(replica) as witness:
        witness.db.follow(*primary.address("frame"))
    until(lambda: primary.server.node.replication.deposed_by, "the primary to learn of the epoch")
    _promote(primary)
    trial.connect(primary)
    trial.call(wait=False)
    trial.join(FOLLOWS)
    trial.end(primary)


@situation(NO_CLUSTER, served(WRITES, number=17), Excuse("it does not write", but=WRITES))
def a_write_that_asks_to_wait_for_an_hour(trial: Trial) -> None:
    """The server's own timeout ends that wait, after which the other clients are served."""
    primary, replica = _pair(trial)
    trial.connect(primary)
    settings = primary.server.node.settings
    settings.replication = replace(usual := settings.replication, ack_timeout_ms=100)
    replica.server.env.close_gate()
    with trial.witness(primary) as witness, suppress(marram.OutcomeUnknown):
        witness.db.put(b"{g}patient", b"", acks=marram.Acks(1, timeout=3600))
    settings.replication = usual
    trial.call()
    trial.end(primary)


# -- a bucket --------------------------------------------------------------------------------------

_BUCKET = "file:///no/such/bucket"


def _bucket(trial: Trial) -> Unreliable:
    """The objects at _BUCKET."""
    objects = Unreliable()
    opening = patch("marram.storage.bucket.archive.open_objects", return_value=objects)
    trial.stack.enter_context(opening)
    return objects


def _await_upload(running: Running) -> None:
    def uploaded() -> int:
        return running.call(lambda server: server.figures())["backup"]["last_sequence"]

    last = running.server.store.last
    until(lambda: uploaded() >= last, "the upload")


@situation(NO_CLUSTER, served(READS | WRITES, but=CHECKS), LINEARIZABLE, ISOLATED)
def a_bucket_that_is_down(trial: Trial) -> None:
    """It comes back, and then the machine is lost, which uploads nothing more."""
    objects = _bucket(trial)
    server = _alone(trial, backup_to=_BUCKET)
    objects.fault = lambda *_: "down"
    trial.change(server)
    trial.call()
    with trial.witness(server) as witness:
        trial.finish_calls(witness)
    objects.fault = lambda *_: None
    _await_upload(server)
    trial.end(trial.serve("restored", restore_from=_BUCKET))


# A backup is the way to save the writes that the bucket lacks. The notifications were sent
# before the server was replaced.
@situation(NO_CLUSTER, refused(WRITES), refused(READS, but=COPIES | NOTIFIES))
def a_server_that_was_replaced_at_its_bucket(trial: Trial) -> None:
    _bucket(trial)
    home = {"backup_to": _BUCKET, "restore_from": _BUCKET}
    server = _alone(trial, **home)
    with trial.witness(server) as witness:
        trial.change(server)
        witness.db.put(FENCE, b"")  # because this server's feeds get no later write
    _await_upload(server)
    successor = trial.serve("successor", **home)
    for running in (successor, server):
        _pad(running, 1)
    until(lambda: server.call(lambda it: it.node.replication.replaced), "it to notice")
    trial.call()
    trial.end(successor)


@situation(NO_CLUSTER, NO_NOTIFICATIONS, refused(WRITES), served(READS))
def a_replica_of_a_bucket(trial: Trial) -> None:
    _bucket(trial)
    primary = trial.serve("primary", backup_to=_BUCKET)
    trial.fill(primary)
    _await_upload(primary)
    replica = trial.serve("replica", _BUCKET)
    trial.connect(replica)
    trial.change(primary)
    caught_up(primary, replica)
    trial.call()
    trial.end(primary)


# -- a cluster -------------------------------------------------------------------------------------


@situation(LINEARIZABLE, ISOLATED, FORWARDED, NO_NOTIFICATIONS)
def a_follower_that_is_behind(trial: Trial) -> None:
    leader, follower, _ = nodes = _shard(trial)
    trial.connect(follower)
    with trial.cut_off(follower):
        trial.change(leader)
        trial.call(wait=False)
    trial.end(_elect(nodes))


@situation()
def a_leader_that_is_cut_off(trial: Trial) -> None:
    """It applies the writes, and rolls them back when it learns of the next leader."""
    leader, *others = _shard(trial)
    trial.connect(leader)
    with trial.cut_off(leader):
        trial.begin_change()
        trial.call(wait=False)
        _pad(_elect(others), 300)
    leader.server.env.resume_clock()
    trial.end(_leader_of(others))


@situation(ONLY_FORWARDED)
def a_follower_whose_leader_is_cut_off(trial: Trial) -> None:
    """The calls come while it still follows that leader, which will roll the change back."""
    leader, *others = _shard(trial)
    trial.connect(leader)
    with trial.cut_off(leader):
        trial.begin_change()
        trial.reconnect(others[0])
        trial.call(wait=False)
        _pad(_elect(others), 300)
    leader.server.env.resume_clock()
    trial.end(_leader_of(others))


@situation(NO_ACCESS, ONLY_FORWARDED, Excuse("the follower answers it by itself", LOCAL))
def a_follower_that_has_missed_the_deletion_of_a_user(trial: Trial) -> None:
    leader, follower, _ = nodes = _shard(trial)
    trial.connect(follower)
    with trial.cut_off(follower):
        with trial.witness(leader) as witness:
            witness.ask("ACL", "DELUSER", USER)
        trial.change(leader)
        trial.call()
    trial.end(_elect(nodes))


@situation(LINEARIZABLE, NO_NOTIFICATIONS)
def a_deposed_leader(trial: Trial) -> None:
    """It does not know of the next leader, which has acknowledged the change."""
    leader, *others = _shard(trial)
    trial.connect(leader)
    with trial.cut_off(leader):
        trial.change(_elect(others))
        trial.call(wait=False)
    leader.server.env.resume_clock()
    trial.end(_leader_of(others))


@situation(NO_NOTIFICATIONS, Excuse("a feed waits for the next leader", FOLLOWS | LATE))
def a_node_that_finds_no_leader(trial: Trial) -> None:
    """Its calls end while it is still cut off."""
    leader, follower, _ = _shard(trial)
    trial.connect(follower)
    with trial.cut_off(follower):
        follower.server.env.resume_clock()
        until(lambda: not follower.call(lambda it: it.node.member.membership.leader), "no leader")
        trial.call(wait=False)
        trial.join()
    trial.end(leader)


def _stop_leader(trial: Trial, called: int) -> None:
    """It hands over while the calls wait for the followers' syncs. called: 0 for the leader."""
    leader, *others = nodes = _shard(trial)
    trial.connect(nodes[called])
    trial.change(leader)
    for node in others:
        node.server.env.close_gate()
    trial.call(wait=False)
    leader.call(lambda it: it.request_stop())
    for node in nodes:
        node.server.env.open_gate()
        node.server.env.resume_clock()
    leader.stop()
    trial.end(_leader_of(others))


@situation(LINEARIZABLE)
def a_leader_that_stops(trial: Trial) -> None:
    _stop_leader(trial, called=0)


@situation(LINEARIZABLE, served(FOLLOWS), ONLY_FORWARDED)
def a_follower_whose_leader_stops(trial: Trial) -> None:
    _stop_leader(trial, called=1)


# -- shards ----------------------------------------------------------------------------------------

ALL_SHARDS = Excuse("it covers one shard, which need not have the keys", ONE_SHARD)


@situation(
    LINEARIZABLE, FORWARDED, ALL_SHARDS, Excuse("it would miss keys that move meanwhile", COPIES)
)
def a_slot_that_is_being_copied(trial: Trial) -> None:
    source, target = _two_shards(trial)
    _begin_move(target)
    target.server.env.close_gate()
    trial.change(source)
    trial.call(wait=False)
    target.server.env.open_gate()
    until(lambda: _serves_slot(target), "the slot to arrive")
    trial.end(source)


@situation(LINEARIZABLE, FORWARDED, ALL_SHARDS)
def a_slot_in_transit(trial: Trial) -> None:
    """The source has given it away, and the target has yet to take it."""
    source, target = _two_shards(trial)
    trial.change(source)
    source.server.env.close_gate()
    _begin_move(target)
    until(lambda: not _serves_slot(source), "the source to give the slot away")
    trial.call(wait=False)
    source.server.env.open_gate()
    until(lambda: _serves_slot(target), "the slot to arrive")
    trial.end(source)


@situation(LINEARIZABLE, FORWARDED, ALL_SHARDS)
def a_slot_that_has_moved(trial: Trial) -> None:
    """The source has yet to delete its old keys of that slot."""
    source, target = _two_shards(trial)
    with patch.object(OrphanSweeper, "advance"):
        _begin_move(target)
        until(lambda: _serves_slot(target), "the slot to arrive")
        trial.change(target)
        trial.call()
    trial.end(source)


@situation(ALL_SHARDS, Excuse("it makes no copy", but=COPIES))
def a_shard_whose_copy_ends_after_the_change(trial: Trial) -> None:
    """The change is made when a feed asks the larger shard for the second part of its copy."""
    source, target = _two_shards(trial)
    _begin_move(target, slot_of(b"{h}"))
    until(lambda: _serves_slot(target, slot_of(b"{h}")), "the slot to arrive")
    feeds = target.server.node.feeds
    read_feed, first_job = feeds.read, trial.job
    with trial.witness(source) as witness:
        witness.db.put_many({b"{h}%d" % number: b"" for number in range(5000)})

        def read(session: Any, request: Any) -> Any:
            if feeds.is_copying(session) and trial.job == first_job:
                with witness.db.batch() as batch:
                    trial.write_change(witness.db, batch)
            return read_feed(session, request)

        with patch.object(feeds, "read", read):
            trial.call()
    trial.end(source)


# -- directories -----------------------------------------------------------------------------------


def _stop_with_expired_key(trial: Trial, primary: Running, stopped: Running) -> None:
    """Leave a key whose deletion would be the next batch of a store that leads."""
    trial.change(primary)
    for running in {primary, stopped}:
        running.server.env.pause_clock()
    with trial.witness(primary) as witness:
        witness.db.put(EXPIRED, b"", ttl=0.001)
    caught_up(primary, stopped)
    stopped.stop()
    trial.connect(Path(stopped.server.directory))


@situation(NO_SERVER, NO_CLUSTER, LINEARIZABLE, ISOLATED, served(ALL, but=CHECKS))
def the_directory_of_a_stopped_server(trial: Trial) -> None:
    server = trial.serve("server")
    trial.fill(server)
    _stop_with_expired_key(trial, server, server)
    trial.call()
    trial.end(trial.restart(server))


@situation(NO_SERVER, AT_REST, refused(WRITES, number=16))
def the_directory_of_a_stopped_node(trial: Trial) -> None:
    node = _found(trial)
    trial.fill(node)
    _stop_with_expired_key(trial, node, node)
    trial.call()
    trial.end(trial.restart(node))


@situation(
    NO_SERVER,
    NO_CLUSTER,
    AT_REST,
    served(ALL, but=WRITES),
    refused(WRITES, number=16),
)
def the_directory_of_a_stopped_replica(trial: Trial) -> None:
    primary, replica = _pair(trial)
    _stop_with_expired_key(trial, primary, replica)
    trial.call()
    trial.end(primary)


def _marram(*words: object) -> None:
    assert app.run([str(word) for word in words]) == 0, words


@situation(
    NO_SERVER,
    NO_CLUSTER,
    AT_REST,
    LINEARIZABLE,
    served(ALL),
    Excuse("a periodic backup opens only for reading", WRITES | TENDS | CHECKPOINTS),
)
def the_directory_of_a_backup(trial: Trial) -> None:
    """Release 0.10 has made it in a folder. It must still restore the time before the change."""
    server, folder = trial.serve("server"), trial.folder / "backups"
    trial.fill(server)
    server.stop()
    backup = folder / "20231114T221320.000Z"
    _marram("backup", backup, "--dir", server.server.directory)
    server = trial.restart(server)
    _stop_with_expired_key(trial, server, server)
    with closing(open_store(server.server.directory, posix_env(), Options(), "test")) as store:
        extend(store, str(backup))
    trial.directory = backup
    trial.call()
    _marram("restore", folder, "--to", trial.start, "--dir", trial.folder / "earlier")
    _marram("restore", folder, "--dir", trial.folder / "restored" / "data")
    trial.end(trial.serve("restored"))


@situation(
    NO_SERVER,
    NO_CLUSTER,
    AT_REST,
    served(ALL),
    Excuse("a write or a checkpoint makes the copy an ordinary store", WRITES | TENDS),
)
def the_directory_of_a_single_copy(trial: Trial) -> None:
    server = trial.serve("server")
    trial.fill(server)
    _stop_with_expired_key(trial, server, server)
    trial.directory = trial.folder / "copy" / "data"
    _marram("backup", trial.directory, "--dir", server.server.directory)
    trial.call()
    trial.end(trial.serve("copy"))


@situation(
    NO_SERVER, NO_CLUSTER, served(ALL), Excuse("the restore goes back before the calls", WRITES)
)
def a_directory_whose_last_writes_are_not_backed_up(trial: Trial) -> None:
    """The change is in a log from before the last checkpoint, and must remain restorable."""
    server, folder = trial.serve("server"), trial.folder / "backups"
    trial.fill(server)
    server.stop()
    _marram("backup", "--add", folder, "--dir", server.server.directory)
    server = trial.restart(server)
    position = trial.change(server)
    _pad(server, 1)
    _checkpoint(server)
    server.stop()
    trial.connect(Path(server.server.directory))
    trial.call()
    _marram("backup", "--add", folder, "--dir", trial.directory)
    _marram("restore", folder, "--to", position, "--dir", trial.folder / "restored" / "data")
    trial.end(trial.serve("restored"))
