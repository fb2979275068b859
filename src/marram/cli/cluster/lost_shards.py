"""The guards of the commands that replace or remove a whole shard: is it really lost, or empty?

`marram cluster recover` and `remove --force` discard a shard permanently, with its newest writes.
So a node counts as down only if nothing listens at its address, or a server of another shard does.
A node that listens but cannot be queried, as with a wrong password, counts as running.

A shard's heir is the shard that has replaced it.

Not here: what the commands then do (server/raft/recover.py, sharding/shard_leader.py); their output
(command.py).
Threading: the main thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

from marram.api.client import tcp
from marram.api.client.url import Target
from marram.cli.cluster.status import Json, leaders, map_in, slots_of, status_of, target_at
from marram.errors import Error, InvalidArgument
from marram.foundation.env.host_port import join_address, split_address
from marram.server.replication.address import WILDCARDS, read_addresses

if TYPE_CHECKING:
    from marram.server.raft.recover import Survivor

_CONNECT_S: Final = 3.0


def check_lost(login: Target, peers: list[str], found: Survivor, replaces: list[bytes]) -> bool:
    """Raise InvalidArgument if recovering `found` would replace a running shard, or take its slots.

    peers: HOST:PORT of running nodes. replaces: the ids of further shards to be replaced.
    Returns False for a backup whose shard no reachable node knows: it may run at other addresses.
    So may a survivor's shard, if its data has only addresses such as 0.0.0.0.
    """
    if peers and not any(_reports(login, peers)):
        raise InvalidArgument(
            f"no node of a cluster answers at {', '.join(peers)}, so the cluster cannot be asked "
            "whether the shard is lost: give --connect a running node, or leave --connect out if "
            "no node runs"
        )
    roster = found.roster
    ids = {each.hex() for each in (roster.shard_id, *replaces)}
    nodes = _addresses(roster.addresses.values())
    # Ask the other shards too, which know if this shard has gained nodes since.
    others = _addresses(at for info in found.known.present.values() for _, at in info.members)
    if not found.is_backup and not replaces:
        _check_leaderless(login, roster.shard_id.hex(), [*peers, *nodes, *others])
        return bool(peers) or not any(map(_is_wildcard, nodes))
    shards = []
    for _, report in _reports(login, [*peers, *others]):
        _check_has_place(report, ids)
        shards = [shard for shard in report["groups"] if shard["id"] in ids]
        nodes += _addresses(node["address"] for shard in shards for node in shard["members"])
        if shards:
            break
    _check_down(login, ids, [*peers, *nodes])
    for heir in replaces:
        _check_same_history(login, [*peers, *others], found, heir)
    return bool(shards or replaces)


def contact_of(login: Target, peers: list[str], found: Survivor) -> str:
    """Return the frame addresses of the first other shard that runs at `peers`, with commas.

    Returns "" unless a node there belongs to another shard of the cluster of `found`.
    """
    own_ids = {found.roster.shard_id, *found.roster.before}
    for address, report in _reports(login, peers):
        shard = report["groups"][0]
        if bytes.fromhex(shard["id"]) in own_ids or own_ids.isdisjoint(map_in(report).ids):
            continue
        frames = (read_addresses(node["address"]).get("frame") for node in shard["members"])
        # A node that announces 0.0.0.0 is known only by the host that the operator has given.
        reached = split_address(address)[0]
        return ",".join(
            join_address(reached if host in WILDCARDS else host, port)
            for host, port in map(split_address, filter(None, frames))
        )
    return ""


def knows_only_wildcards(found: Survivor) -> bool:
    """Whether a survivor has other nodes, but knows them all only by addresses such as 0.0.0.0."""
    others = _addresses(at for node, at in found.roster.addresses.items() if node != found.node_id)
    return not found.is_backup and bool(others) and all(map(_is_wildcard, others))


def heir_of(server: Target, found: Json, lost: Json) -> Json:
    """Return the shard that is to get the slots of `lost`: the shard with the fewest slots.

    found: the result of ask_status(). Raises InvalidArgument unless `lost` is down, and all other
    shards with slots answer. The heir serves the slots only once the silent shards without slots
    have answered or are given up too, because these may have got slots meanwhile (catch_up.py).
    """
    others: list[Json] = [shard for shard in found["groups"] if shard["id"] != lost["id"]]
    nodes = _addresses(node["address"] for node in lost["members"])
    _check_down(server, {lost["id"]}, [*(join_address(*host) for host in server.hosts), *nodes])
    led: list[Json] = []
    for shard in others:
        if any(_leads(report, shard["id"]) for _, report in _reports(server, leaders(shard))):
            led.append(shard)
        elif shard["slots"] or shard is found["groups"][0]:
            raise InvalidArgument(
                f"shard {shard['id'][:8]} has no leader that answers, and it may have some of the "
                "lost shard's slots: start or recover it first. If it is recovered already, give "
                "--connect its new node"
            )
    if not led:
        raise InvalidArgument("no other shard has a leader that answers: start or recover one")
    return min(led, key=lambda shard: len(slots_of(shard)))


def check_drained(found: Json, shard: Json) -> None:
    """Raise InvalidArgument if a shard without slots may still have keys that no other one has."""
    is_unserved = any(each["reason"] == "slots_unserved" for each in found["details"])
    if not shard["slots"] and (is_unserved or {"leaving", "arriving"} & shard.keys()):
        raise InvalidArgument(
            f"slots may still be moving to or from shard {shard['id'][:8]}: try again when `marram "
            "cluster status` shows no problem. If the shard is lost, --force gives it up"
        )


def _check_same_history(login: Target, nodes: list[str], found: Survivor, heir: bytes) -> None:
    """Raise InvalidArgument unless the cluster knows of all slot moves that `found` has recorded.

    heir: the shard that replaced the shard of `found`, and is now lost too. If `heir` was recovered
        from older data, later slot moves may have been undone. The record of these moves in `found`
        would still win, and running shards would delete the keys of those slots.
    """
    own_ids = (*found.roster.before, found.roster.shard_id)
    for _, report in _reports(login, nodes):
        known = map_in(report)
        if heir not in map(known.heirs.get, own_ids):
            continue
        if undone := found.known.unknown_to(known, known.heirs | dict.fromkeys(own_ids, heir)):
            raise InvalidArgument(
                f"this data has moves of {len(undone)} slots that the cluster does not have, so "
                f"it could take keys from running shards. Use a backup of shard {heir.hex()[:8]}, "
                "or the backup from which that shard was recovered, or an older backup"
            )
        return
    raise InvalidArgument(
        f"no running node knows shard {heir.hex()[:8]} as this shard's replacement: give "
        "--connect a node of another shard, or leave out --replaces"
    )


def _check_has_place(report: Json, ids: set[str]) -> None:
    """Raise InvalidArgument if a node knows that the shard with these ids was removed or replaced.

    If such a shard were recovered, it would serve nothing. In a cluster of one shard it would
    instead serve alongside its heir (split brain).
    """
    known = map_in(report)
    for shard_id in map(bytes.fromhex, sorted(ids)):
        name, heir = shard_id.hex()[:8], known.heirs.get(shard_id, shard_id)
        if heir in known.groups and known.groups[heir].is_removed:
            raise InvalidArgument(
                f"shard {name} was removed from its cluster: `marram dump` exports its keys"
            )
        if heir.hex() not in ids:
            raise InvalidArgument(
                f"shard {name} was recovered or given up already, and shard {heir.hex()[:8]} has "
                "replaced it. New nodes join the replacement with an empty directory. Only if the "
                "replacement was recovered from this shard, and is lost too, add --replaces "
                f"{heir.hex()}"
            )


def _leads(report: Json, shard_id: str) -> bool:
    own = report["groups"][0]
    return bool(own["id"] == shard_id and own["leader"] == report["node"])


def _check_leaderless(login: Target, shard_id: str, nodes: list[str]) -> None:
    """Raise InvalidArgument if the shard has a leader or an heir. Other survivors may run.

    nodes: where the search begins. The members that they name are asked too.
    Raises as _report_at(), too.
    """
    nodes = list(dict.fromkeys(nodes))
    for address in nodes:  # the loop appends to `nodes`
        if (report := _report_at(login, address)) is None:
            continue
        _check_has_place(report, {shard_id})
        if _leads(report, shard_id):
            raise InvalidArgument(
                f"shard {shard_id[:8]} is not lost: the node at {address} leads it. Start this "
                "node as before, or with --cluster HOST:PORT of that node's frame port"
            )
        for shard in (each for each in report["groups"] if each["id"] == shard_id):
            named = _addresses(node["address"] for node in shard["members"])
            nodes += [each for each in named if each not in nodes]


def _check_down(login: Target, ids: set[str], nodes: list[str]) -> None:
    """Raise InvalidArgument if one of these shards, or its heir, may run at one of `nodes`."""
    for address, report in _reports(login, nodes):
        _check_has_place(report, ids)
        if (shard_id := report["groups"][0]["id"]) in ids:
            raise InvalidArgument(
                f"shard {shard_id[:8]} is not lost: its node at {address} answers. If it has lost "
                "its majority, stop its nodes, and run `marram cluster recover` on one of them"
            )


def _reports(login: Target, nodes: list[str]) -> Iterator[tuple[str, Json]]:
    """(address, status) of each node of a cluster at these addresses. Raises as _report_at()."""
    for address in dict.fromkeys(nodes):
        if report := _report_at(login, address):
            yield address, report


def _report_at(login: Target, address: str) -> Json | None:
    """The status of the node at an address; None if no node of any cluster is there.

    Raises InvalidArgument if a server listens there but cannot be queried.
    """
    node = target_at(login, address)
    try:
        tcp.connected(node.host, node.port, _CONNECT_S).close()
    except OSError:
        return None
    try:
        return status_of(node)
    except Error as error:
        if "cluster support disabled" in str(error):
            return None
        raise InvalidArgument(
            f"a server listens at {address}, and cannot be asked whether the shard still runs: "
            f"{error}. Give the password in MARRAM_PASSWORD, and TLS in --connect. If it is a node "
            "of the lost shard that hangs, stop it"
        ) from error


def _is_wildcard(address: str) -> bool:
    return split_address(address)[0] in WILDCARDS


def _addresses(announced: Iterable[str]) -> list[str]:
    """Return each node's RESP address, or else the address of its frame port."""
    ports = (read_addresses(text) for text in announced)
    return [address for at in ports if (address := at.get("resp") or at.get("frame"))]
