"""The problems of a shard, as one of its nodes sees them, each with its advice.

A follower knows which nodes it reaches, and what they report of their stores. Only the leader knows
which nodes follow it, and so whether a majority can store a write.

A voter has the problem `node_not_following` until it has caught up (rule caught-up-in-time),
because a write that needs it would wait for its backlog. Later lag is not reported, because
ordinary load causes lag too.

The advice never names a command that this server would refuse, or one that could lose data in the
present state: while other nodes are known to run, it does not mention `marram cluster recover`.

Not here: what a Problem is, and the problems of the store (node/reports/problems.py); those of any
server's role (replication/problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from marram.cluster.quorum import reached
from marram.cluster.raft.member_messages import NO_SHARD
from marram.cluster.replication.catching_up import STUCK_S
from marram.cluster.replication.primary import ReplicaFeed
from marram.cluster.replication.replica import Follower
from marram.server.node.reports.problems import DAMAGED, CatchingUp, Note, Problem
from marram.server.raft.health import AWAIT_FOLLOWER, NO_MAJORITY, NOT_FOLLOWING
from marram.server.raft.membership import Membership
from marram.server.raft.mesh import Failure
from marram.server.replication.address import read_addresses
from marram.server.replication.hooks import Mismatch
from marram.server.replication.problems import CHECK_LINKS, of_replica, of_server
from marram.server.replication.record import HOW_TO_REJOIN, removal
from marram.version import HOW_TO_UPGRADE

_FIX_VOTERS: Final = "If that lasts, fix the other voters: `marram cluster status` says how"
_AFTER_CLONING: Final = "To add a cloned machine to the shard, start it with an empty directory"
_MISMATCHES: Final = {
    Mismatch.PASSWORD: (
        "wrong_password",
        "Give all nodes the same password: correct the password file, then send SIGHUP",
    ),
    Mismatch.TLS: (
        "tls_refused",
        "Check the certificates and --tls-ca of both nodes: changed files are reloaded",
    ),
    Mismatch.RELEASE: ("node_down", HOW_TO_UPGRADE),
}


def find_problems(membership: Membership, own: Iterable[Problem]) -> Iterator[Problem]:
    """Yield all problems of a cluster node. own: its local problems, from Problems.own()."""
    node_id = membership.node_id
    yield from of_server(membership.replication, own, membership.name_of(node_id), node_id)
    if membership.is_removed:
        yield Problem("removed", removal(membership.removed_from), HOW_TO_REJOIN, node_id)
    elif membership.trouble:
        # This node has withdrawn, so its knowledge of the other nodes is stale.
        return
    elif first := membership.duplicates.first:
        text = (
            f"this server is refused: the one at {first} already runs as node {node_id.hex()[:8]}"
        )
        yield Problem("not_joined", text, f"Stop this server. {_AFTER_CLONING}", node_id)
    elif node_id not in membership.roster.members.all_nodes:
        yield _not_joined(membership)
    else:
        yield from _of_disks(membership)
        yield from _of_nodes(membership)
        yield from _of_gains(membership)
        yield from _of_leadership(membership)
        yield from _of_changes(membership)
        yield from _of_shard(membership)
        yield from _of_old_shards(membership)
        yield from _of_strangers(membership)
        yield from _of_contact(membership)


def _not_joined(membership: Membership) -> Problem:
    link = membership.replication.upstream_connection
    contact, failure = _failure_at(membership, membership.contacts)
    obstacle = membership.founding.obstacle or membership.joining.obstacle
    why = f"no leader has admitted it by way of {membership.contact}"
    advice = "Check that --cluster names the frame port of a node, and that its shard has a leader"
    if link is not None:
        why = link.follower.trouble or "it is still copying the shard's data"
        advice = "It needs an empty directory, and time for the copy"
    elif failure is not None and failure.mismatch is not None:
        why, advice = f"{contact} {failure.why}", _MISMATCHES[failure.mismatch][1]
    elif obstacle is not None:
        why, advice = obstacle
    elif failure is not None and not membership.joining.shards:
        why = failure.why
    last_resort = ""
    is_explained = link or obstacle or (failure and failure.mismatch)
    if not is_explained and membership.roster.members.all_nodes:
        last_resort = "If most of its nodes were moved, see `marram cluster recover --help`"
    text = f"this server has not joined its shard yet: {why}"
    return Problem("not_joined", text, advice, membership.node_id, last_resort=last_resort)


def _failure_at(membership: Membership, contacts: Iterable[str]) -> tuple[str, Failure | None]:
    """A contact that cannot be reached, and why. One that runs, but does not match, comes first."""
    failures = membership.mesh.failures
    failed = [(at, failures[at]) for at in contacts if at in failures]
    return min(failed, key=lambda each: each[1].mismatch is None, default=("", None))


def _of_disks(membership: Membership) -> Iterator[Problem]:
    """Yield a problem for each member whose disk was cloned, or restored from a snapshot."""
    members, leadership = membership.roster.members, membership.leadership
    for node in sorted(members.all_nodes):
        if second := membership.duplicates.second_of(node):
            text = f"{membership.name_of(node)} runs a second time, at {second}, which is refused"
            advice = f"Stop the server at {second}. {_AFTER_CLONING}"
            yield Problem("duplicate_node", text, advice, node)
        if leadership and node in leadership.forgetful and node in members.voting:
            yield Problem(
                "writes_missing",
                f"{membership.name_of(node)} has returned without {leadership.forgetful[node]} "
                "batches that it had acknowledged, as after its disk was put back or cloned",
                "It gets them again, but may also have forgotten a vote. Start it with an empty "
                f"directory, then run `marram cluster remove {node.hex()[:8]}`",
                node,
            )


def _of_contact(membership: Membership) -> Iterator[Problem]:
    """Yield a note if --cluster points to another cluster. A member ignores that option."""
    shard, roster = membership.shard, membership.roster
    known = {NO_SHARD, roster.shard_id, *roster.replaced, *shard.slot_map.ids}
    contacts = (*shard.connections.contacts, *membership.contacts)
    met_at = {membership.mesh.shards_met.get(at, NO_SHARD): at for at in contacts}
    if (unknown := met_at.keys() - known) and not shard.slot_map.is_blank:
        contact = met_at[met := min(unknown)]
        yield Note(
            "other_cluster",
            f"{membership.name_of(membership.node_id)} ignores its --cluster {contact}, which "
            f"leads to shard {met.hex()[:8]} of another cluster",
            "Correct the option. To join that cluster instead, export this one's keys with "
            "`marram dump`, and start the node with an empty directory",
            membership.node_id,
        )


def _of_nodes(membership: Membership) -> Iterator[Problem]:
    """What is wrong with each of the other nodes."""
    members, now_ns = membership.roster.members, membership.replication.node.env.monotonic_ns()
    for node in sorted(members.all_nodes - {membership.node_id}):
        failure = membership.addresses.failure_of(node)
        if failure is not None and failure.mismatch is not None:
            reason, advice = _MISMATCHES[failure.mismatch]
            yield Problem(reason, f"{membership.name_of(node)} {failure.why}", advice, node)
        elif trouble := membership.health.trouble_of(node):
            text, _, advice = trouble.rpartition(". ")
            reason = "leader_cannot_write" if node == membership.leader else "node_cannot_write"
            reason = "damaged" if trouble.startswith(DAMAGED) else reason
            yield Problem(reason, f"{membership.name_of(node)} {text}", advice, node)
        elif not membership.is_connected(node, now_ns):
            why = "" if failure is None else f": {failure.why}"
            text = f"{membership.name_of(node)} does not answer{why}"
            yield Problem("node_down", text, _advice_for_absent(membership, node), node)
        elif why := membership.why_not_dialled(node):
            text = f"{membership.name_of(node)} runs, but could not lead: {why}"
            advice = "Open its frame port to all other nodes, and check its --announce"
            yield Problem("node_down", text, advice, node)
        elif membership.leads and node in members.voting and not _has_caught_up(membership, node):
            text = f"{membership.name_of(node)} {NOT_FOLLOWING}"
            yield Problem("node_not_following", text, AWAIT_FOLLOWER, node)


def _has_caught_up(membership: Membership, node: bytes) -> bool:
    """At the leader: whether `node` has caught up, by both its link and its health report."""
    link = membership.link_to(node) if membership.is_followed_by(node) else None
    return link is not None and link.feed.has_caught_up and not membership.health.is_behind(node)


def _of_gains(membership: Membership) -> Iterator[Problem]:
    """Yield a note for each node that is too slow to become ready, or to get a vote.

    Both ends of a link report that, because either may be of a release that does not.
    """
    replication, members = membership.replication, membership.roster.members
    ends: dict[bytes, ReplicaFeed | Follower] = {}
    if membership.leads:
        ends = {link.feed.node_id: link.feed for link in replication.replica_connections}
    elif (link := replication.upstream_connection) is not None and link.is_streaming:
        ends = {membership.node_id: link.follower}
    for node in sorted(members.all_nodes & ends.keys()):
        if ends[node].gain.is_stuck and not (node in members.voting and ends[node].has_caught_up):
            text = f"{membership.name_of(node)} has come no closer to the leader in {STUCK_S} s"
            advice = "If that lasts, give it a faster network or disk, or write less for a while"
            yield Note("node_too_slow", text, advice, node)


def _is_awaited(membership: Membership) -> bool:
    """At a follower: whether it is a voter that is behind, or a learner at a voter's address.

    Such a learner has lost its disk, and its shard lacks a vote until it replaces its former self.
    """
    me, voting = membership.node_id, membership.roster.members.voting
    if me in voting:
        return not membership.has_caught_up
    # Also compare the address that this node listens on. If that is a wildcard, this node has never
    # learned the host under which it was a voter before it lost its disk.
    own = membership.address_of(me), read_addresses(membership.replication.address)
    places = {membership.address_of(voter).get("frame") for voter in voting}
    return any(each.get("frame") in places for each in own)


def _advice_for_absent(membership: Membership, node: bytes) -> str:
    name, at = node.hex()[:8], membership.address_of(node).get("frame")
    for other in sorted(membership.roster.members.all_nodes - {node}):
        is_running = other == membership.node_id or membership.mesh.has(other)
        if at and is_running and membership.address_of(other).get("frame") == at:
            return (
                f"Node {other.hex()[:8]} has its address now. If that is the same machine with a "
                f"wiped or moved directory, run `marram cluster remove {name}`"
            )
    return (
        "Start it again. If it runs, check the network between the nodes. If it is lost, start a "
        f"new node with --cluster, then run `marram cluster replace {name} NEW`"
    )


def _of_leadership(membership: Membership) -> Iterator[Problem]:
    """Yield the problems of electing, following or committing that keep requests from running."""
    me = membership.node_id
    if not membership.leader:
        yield _no_leader(membership)
    elif membership.leader != me:
        advice = "If that lasts, check its disk, and the network to the leader's frame port"
        if membership.replication.upstream_connection is None:
            text = f"{membership.name_of(me)} does not follow in epoch {membership.epoch} yet"
            yield Problem("upstream_down", text, "If that lasts, check its disk and its log", me)
        yield from of_replica(membership.replication, advice, membership.name_of(me), me)
        # Don't report a node with a full store as catching up. It cannot catch up, and that report
        # would block the rolling restart that gives it more space.
        if _is_awaited(membership) and not membership.problems.of_store():
            text = f"{membership.name_of(me)} {NOT_FOLLOWING}"
            yield CatchingUp("node_not_following", text, AWAIT_FOLLOWER, me)
    else:
        fit = {
            node: 1
            for node in membership.roster.members.voting
            if membership.is_followed_by(node) and _can_store(membership, node)
        }
        if not membership.leads or reached({**fit, me: 1}, *membership.roster.members.sets) != 1:
            yield Problem("no_majority", f"{membership.name_of(me)} {NO_MAJORITY}", _FIX_VOTERS, me)
        elif membership.replication.is_overdue:
            text = f"{membership.name_of(me)} {NO_MAJORITY} in time"
            yield Problem("no_majority", text, CHECK_LINKS, me)


def _can_store(membership: Membership, node: bytes) -> bool:
    trouble = membership.health.trouble_of(node)
    return not trouble or trouble.startswith(DAMAGED)


def _no_leader(membership: Membership) -> Problem:
    voters = membership.roster.members.voting
    now_ns = membership.replication.node.env.monotonic_ns()
    absent = [node for node in voters if not membership.is_connected(node, now_ns)]
    failures = [membership.addresses.failure_of(node) for node in absent]
    mismatches = [each.mismatch for each in failures if each and each.mismatch is not None]
    connected = len(voters) - len(absent)
    last_resort = ""
    if 2 * connected > len(voters):
        advice = "They should elect one within seconds; if not, their logs say why"
    elif mismatches:
        advice = f"Other nodes are running, and may have one. {_MISMATCHES[mismatches[0]][1]}"
    else:
        advice = "Start the other nodes, or fix the network"
        last_resort = "Only if a majority is lost for ever, see `marram cluster recover --help`"
    text = f"no leader: this node reaches {connected} of {len(voters)} voters"
    return Problem("no_leader", text, advice, last_resort=last_resort)


def _of_changes(membership: Membership) -> Iterator[Problem]:
    """Changes of nodes and slots that have not finished."""
    members = membership.roster.members
    if members.old:
        advice = "Keep both the old and the new ones running until that is done"
        yield Problem("changing_voters", "the voters are being changed", advice)
    if len(members.voting) == 1 and members.learners:
        advice = "Start a third node: then all three vote, and one may fail"
        if len(members.learners - members.leaving) > 1:
            advice = "Keep the learners running: they vote once two of them have caught up"
        yield Problem("one_voter", "only one node votes", advice)
    moves, leader = membership.shard.moves, membership.shard_leader
    if (moves.arrival or moves.wanted) and (obstacle := membership.shard.obstacle()):
        advice = "It tries again until that is fixed"
        if leader and (why := leader.importer.why_bound()):
            advice += f". The move cannot be cancelled, because {why}"
        elif leader:
            advice += ", or `marram cluster rebalance --cancel` ends it"
        text = f"shard {membership.shard_id.hex()[:8]} cannot take its slots: {obstacle}"
        yield Problem("slots_stuck", text, advice)


def _of_old_shards(membership: Membership) -> Iterator[Problem]:
    """Yield a problem for each other shard that is refused because its release is too old."""
    for shard_id, failure in membership.shard.connections.failures():
        if failure.mismatch is Mismatch.RELEASE:
            reason, advice = _MISMATCHES[failure.mismatch]
            yield Problem(reason, f"a node of shard {shard_id.hex()[:8]} {failure.why}", advice)


def _of_strangers(membership: Membership) -> Iterator[Problem]:
    """Yield a problem for each shard that is refused by rule recovered-writes-stay."""
    leader = membership.shard_leader
    for stranger in () if leader is None else leader.vetting.strangers:
        text = (
            f"shard {stranger.hex()[:8]} has returned, and claims slots of shard "
            f"{membership.shard_id.hex()[:8]}, which has served them since a recovery"
        )
        yield Problem("unknown_shard", text, _choice(stranger))


def _choice(stranger: bytes) -> str:
    return (
        f"To keep the writes since then, run `marram cluster remove --force {stranger.hex()[:8]}` "
        "at the restored cluster; `marram dump` exports that shard's keys. To keep those keys "
        "instead, stop the restored shards, and run `marram cluster recover` on each again"
    )


def _of_shard(membership: Membership) -> Iterator[Problem]:
    """Yield the reason why this shard is not, or not yet, serving as a part of its cluster."""
    shard, name = membership.shard, f"shard {membership.shard_id.hex()[:8]}"
    heir, leader = shard.moves.ended_by, membership.shard_leader
    # A shard that waits only for a lost shard's slots serves its own, so it stays ready.
    kind = CatchingUp if shard.is_idle else Problem
    if shard.moves.is_tentative and heir in shard.whole_map().heirs:
        text = f"{name} is a recovered copy, and serves nothing: shard {heir.hex()[:8]} is not lost"
        advice = "Stop its nodes. If that shard is lost later, restore and recover it again"
        yield Problem("shard_ended", text, advice)
    elif heir == membership.shard_id or heir in shard.slot_map.groups:
        text = f"{name} was removed from its cluster. It keeps its data, and serves nothing"
        yield Problem("shard_ended", text, "Stop its nodes. `marram dump` exports its keys")
    elif heir:
        text = f"shard {heir.hex()[:8]} has taken the place of {name}, which serves nothing"
        advice = (
            "Stop its nodes. Only if that shard is lost too, run "
            f"`marram cluster recover --replaces {heir.hex()}` on this one's directory"
        )
        yield Problem("shard_ended", text, advice)
    elif shard.joins_others and shard.slot_map.is_blank:
        _, failure = _failure_at(membership, shard.connections.contacts)
        why = "no other shard has answered" if failure is None else failure.why
        advice = "Check the password, and that --cluster names the frame port of a running node"
        if failure is not None and failure.mismatch is not None:
            why, advice = f"that node {why}", _MISMATCHES[failure.mismatch][1]
        text = f"{name} has not joined its cluster at {shard.connections.contact} yet: {why}"
        yield Problem("not_joined", text, advice)
    elif shard.is_idle and not shard.slot_map.present:
        text = f"{name} serves nothing until it has reached another shard of its cluster"
        advice = "Check that --cluster names one. If there is none, start it without --shard new"
        yield CatchingUp("catching_up", text, advice)
    elif leader and (refuser := leader.vetting.refused_by) in shard.slot_map.present:
        text = f"{name} serves nothing: shard {refuser.hex()[:8]} was restored without knowing it"
        yield kind("catching_up", text, _choice(membership.shard_id))
    elif leader and leader.catch_up.is_due:
        ids = leader.vetting.undecided if shard.moves.is_tentative else leader.catch_up.awaited
        awaited = ", ".join(each.hex()[:8] for each in ids) or "their gossip"
        text = f"{name} must hear from all other shards to serve its slots, and waits for {awaited}"
        advice = (
            "Start or recover them, or give a lost one up with `marram cluster remove --force`. If "
            "they have moved, start this shard with --cluster HOST:PORT --shard new"
        )
        yield kind("catching_up", text, advice)
    elif shard.is_idle:
        text = f"{name} serves nothing until its leader has heard from all other shards"
        yield CatchingUp("catching_up", text, "If that lasts, see `marram cluster status`")
