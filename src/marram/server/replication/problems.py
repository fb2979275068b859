"""The problems of a primary or a replica, each with its advice.

Not here: what a Problem is, and the problems of the store (node/reports/problems.py); those of a
cluster (raft/problems.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

from marram.errors import OutOfMemory
from marram.server.node.features.access_notes import of_access
from marram.server.node.reports.problems import CatchingUp, Note, Problem
from marram.server.replication.replication import AT_GAP, IF_REPLACED, Replication
from marram.server.replication.witnesses import CAUSE

CHECK_LINKS: Final = (
    "Check the disks of the other servers and the links to them: on a slow link, a large write "
    "delays all later ones"
)
_PROMOTE: Final = "If the primary is lost, `marram promote` this replica"
_REMEDIES: Final = {
    "LOWER_EPOCH": (
        "Point it at the newest primary; if it was restored from a backup of this one, start it "
        "with another, empty directory"
    ),
    "BEHIND: the primary was deposed": "Point it at the new primary with `marram follow`",
    "FOREIGN_STORE": (
        "Its data is not that server's. If the primary has lost its disk, `marram promote` the "
        "newest replica, and start the old primary as a replica, with an empty directory. "
        "Otherwise correct --replica-of, or start this replica with an empty directory"
    ),
    "DIVERGED: the primary lacks": (
        "To keep those writes, `marram promote` the replica with the newest history_mark, and "
        "`marram follow` it at the primary. To discard them, run `marram promote` at the primary"
    ),
    "SELF: the upstream follows": (
        "If `marram promote` was interrupted, repeat it. Otherwise point this server at the "
        "primary with `marram follow`"
    ),
    "DISPLACED": (
        "Another replica has the same host name and the same path of its directory, so the two "
        "disconnect each other. Change the host name or the path of one of them"
    ),
}
"""The advice for a replica whose link was refused, by the start of its `link_trouble`."""


def find_problems(replication: Replication, own: Iterable[Problem]) -> Iterator[Problem]:
    """Yield all problems of a server outside a cluster. own: the result of Problems.own()."""
    yield from of_server(replication, own, "this server")
    if replication.expected.stop is not None:
        return
    if (stop := replication.witnesses.stop) is not None:
        yield stop
        return
    if (link := replication.bucket_link) is not None and link.trouble:
        advice = AT_GAP if link.is_lost else "Check the bucket"
        reason = "bucket_gap" if link.is_lost else "upstream_down"
        yield Problem(reason, f"this replica does not follow: {link.trouble}", advice)
    if replication.is_replica and (lack := replication.node.upkeep.backups.lack()):
        advice = "Give the primary this --backup-to, unless it makes backups elsewhere"
        yield Note("not_backed_up", f"{lack}: a replica uploads only once it is promoted", advice)
    yield from _of_lost_writes(replication)
    yield from _of_primary(replication)
    yield from of_replica(replication, _advice_for_replica(replication), "this replica")
    if replication.why_no_data and not replication.is_verified:
        advice = "It serves reads once its first copy is complete"
        yield Problem("not_joined", replication.why_no_data, advice)


def of_server(
    replication: Replication, own: Iterable[Problem], name: str, node_id: bytes = b""
) -> Iterator[Problem]:
    """The problems that a server may have in any role.

    own: the server's local problems, from Problems.own().
    name: what the server is called in messages.
    """
    for each in chain(own, of_access(replication.node.users)):
        yield each._replace(text=f"{name} {each.text}", node=node_id)
    for each in replication.expected.problems():
        yield each._replace(node=node_id)
    if replication.replaced:
        text = f"this server was replaced: {replication.replaced}"
        yield Problem("replaced", text, IF_REPLACED, node_id)
    backup = replication.node.upkeep.backups.figures()
    if (why := backup["last_error"]) and not replication.replaced:
        advice = "Repair the backups' disk, the keys or the network: it then catches up by itself"
        if backup.get("replaced"):
            advice = "If this server has the data that you want, give it a new --backup-to"
        yield Problem("backup_fails", f"the backup of {name} fails: {why}", advice, node_id)


def of_replica(
    replication: Replication, advice: str, name: str, node_id: bytes = b""
) -> Iterator[Problem]:
    """Yield the problems of a replica. advice: what to suggest if its link is down."""
    link = replication.upstream_connection
    if link is None:
        return
    # The periodic check of the store tries a small write, which may fit where a batch does not.
    if link.no_room and replication.problems.of_store() is None:
        reason = "out_of_memory" if isinstance(link.no_room, OutOfMemory) else "disk_full"
        text = f"{name} has no room for its upstream's writes: {link.no_room}"
        yield Problem(reason, text, "Make room: it then catches up without a restart", node_id)
    if not link.is_streaming:
        why = link.follower.trouble or "it is still connecting, or taking a full copy"
        text = f"{name} does not follow {link.name}: {why}"
        may_promote = not (replication.node.is_member or replication.why_no_data or link.is_ahead)
        last_resort = _PROMOTE if may_promote and not link.follower.is_answered else ""
        yield Problem("upstream_down", text, advice, node_id, last_resort=last_resort)
    if replication.read_refusal and (replication.node.is_member or not replication.lacks_copy):
        advice = "It serves reads once it has caught up"
        kind = CatchingUp if replication.node.is_member else Problem
        yield kind("commit_unknown", replication.read_refusal, advice, node_id)


def _of_lost_writes(replication: Replication) -> Iterator[Problem]:
    """Yield the problems, at a primary or a replica, which show that the primary lost writes."""
    if replicas := ", ".join(replication.refused_replicas.values()):
        text = f"this primary lacks writes that replica {replicas} has from it, {CAUSE}"
        yield Problem("writes_missing", text, _advice_for_lost_writes(replication))
    if (path := replication.intake.forgotten_file) and replication.node.store.env.exists(path):
        yield Note(
            "rolled_back",
            f"this replica has saved writes that its primary may have lost, {CAUSE}: see {path}",
            "If that has happened, `marram diverged` shows and replays them. Then delete that file",
        )


def _advice_for_lost_writes(replication: Replication) -> str:
    how = "run `marram promote` here" if replication.node.store.last else "empty their directories"
    return (
        "To keep the replicas' writes, `marram promote` the one with the newest history_mark, and "
        "`marram follow` it here: that rolls back any writes made here since. To discard the "
        f"replicas' writes instead, {how}"
    )


def _of_primary(replication: Replication) -> Iterator[Problem]:
    if replication.is_replica:
        return
    advice = "Start the replicas, or restart this server with a lower --min-acks"
    if replication.refused_replicas:
        # Don't advise lowering --min-acks: without it, these replicas' writes may be rolled back.
        advice = _advice_for_lost_writes(replication)
    if replication.deposed_by:
        advice = (
            "Make it a replica of the new primary with `marram follow`; if no other server has "
            "taken writes, run `marram promote` here"
        )
        text = f"this primary was deposed: another server began epoch {replication.deposed_by}"
        yield Problem("deposed", text, advice)
        if replication.read_refusal:
            yield Problem("commit_unknown", replication.read_refusal, advice)
    elif replication.read_refusal and not (replication.may_be_new or replication.replaced):
        yield Problem("commit_unknown", replication.read_refusal, advice)
    elif replication.write_refusal.startswith("NOREPLICAS"):
        yield Problem("too_few_replicas", replication.write_refusal, advice)
    elif replication.room.offered_bytes <= 0:
        advice = "Delete keys, or give the replicas more disk space or memory"
        yield Problem("too_few_replicas", "too few replicas have room for new data", advice)
    elif replication.is_overdue:
        yield Problem("too_few_replicas", "too few replicas get the writes in time", CHECK_LINKS)
    elif replication.levels.is_alone:
        yield Note(
            "no_replica_keeps_up",
            "no replica keeps up, so writes are acknowledged when only this primary has them",
            "Check the replicas, their disks and the links to them: writes wait again once one "
            "has kept up for a while. --min-acks 1 refuses such writes instead",
        )


def _advice_for_replica(replication: Replication) -> str:
    link = replication.upstream_connection
    trouble = "" if link is None else link.follower.trouble
    for refusal, remedy in _REMEDIES.items():
        if trouble.startswith(refusal):
            return remedy
    if replication.why_no_data:
        return "Check the primary, and that --replica-of names its frame port, by default 7381"
    return "If that lasts, check the primary"
