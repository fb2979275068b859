"""The commands that discover and manage a cluster: CLUSTER, READONLY, ASKING and SENTINEL.

The replies have the formats of Redis Cluster and Redis Sentinel, so that the clients of both find
and follow the leader. A server that is not in a cluster refuses them, as a standalone Redis does.
In the cluster mode `disabled`, a node also refuses the commands by which clients detect Redis
Cluster.

Not here: the state that they report and change (server/raft/membership.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

import json
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from marram.commands.grammar import declare
from marram.commands.readable import Readable
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Support, integer
from marram.commands.subcommands import container
from marram.foundation.coding.slots import SLOTS, Slots, slot_of
from marram.foundation.knobs import knob
from marram.foundation.protocol.replies import OK, Reply, wire_to_text
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.key_slots import OWN_CLIENT

# These imports are for types only, so that a server outside a cluster does not load raft/.
if TYPE_CHECKING:
    from marram.server.raft.by_election import ByElection
    from marram.server.raft.descriptions import GroupMember, ShardMembers
    from marram.server.raft.figures import Figures
    from marram.server.raft.membership import Membership

_SLICE: Final = knob("commands.cluster.slice", 1000)
_DISABLED: Final = "ERR This instance has cluster support disabled"
MASTER_NAME: Final = b"mymaster"
"""The default master name of Sentinel clients. Queries accept any name; events use this one."""


def _member(context: Context) -> ByElection:
    member = context.node.member
    if member is None:
        raise CommandError(_DISABLED)
    return member


def _cluster(context: Context) -> Membership:
    return _member(context).membership


def _figures(context: Context) -> Figures:
    return _member(context).figures


def _shown_shards(context: Context) -> list[ShardMembers]:
    """Return all shards. Raises CommandError if Redis Cluster is hidden from this client."""
    member = _member(context)
    if not member.router.shows_cluster(context.session):
        # A node without data does not know the mode yet, so its client must try another node.
        if not member.membership.roster.members.all_nodes:
            raise CommandError("CLUSTERDOWN this node has not joined its cluster yet")
        member.sentinel.note_hidden_map(context.session)
        raise CommandError(_DISABLED)
    return _figures(context).shards()


def _digits(node: str) -> bytes:
    """Pad a node's id to the 40 hex digits that Redis uses."""
    return node.encode().ljust(40, b"0")


def _id_in(word: bytes) -> str:
    """An id or a prefix of one, without the zeros that _digits() may have added."""
    return wire_to_text(word[:32] + word[32:].rstrip(b"0"))


def _id(member: GroupMember) -> bytes:
    return _digits(member.node)


def _info(context: Context, args: Args) -> Reply:
    cluster = _cluster(context)
    shards = _shown_shards(context)
    assigned = sum(len(shard.slots) for shard in shards)
    served = sum(len(shard.slots) for shard in shards if _is_led(shard))
    fields = {
        "cluster_state": "ok" if served == SLOTS else "fail",
        "cluster_slots_assigned": assigned,
        "cluster_slots_ok": served,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": assigned - served,
        "cluster_known_nodes": sum(len(shard.members) for shard in shards),
        "cluster_size": sum(bool(shard.slots) for shard in shards),
        "cluster_current_epoch": cluster.epoch,
        "cluster_my_epoch": cluster.epoch,
        "cluster_stats_messages_sent": 0,
        "cluster_stats_messages_received": 0,
        "total_cluster_links_buffer_limit_exceeded": 0,
    }
    return "".join(f"{name}:{value}\r\n" for name, value in fields.items()).encode()


def _myid(context: Context, args: Args) -> Reply:
    return _digits(_cluster(context).node_id.hex())


def _myshardid(context: Context, args: Args) -> Reply:
    shards = _figures(context).shards()
    own = (shard for shard in shards if any(each.is_own for each in shard.members))
    return next((_digits(shard.group.hex()) for shard in own), None)


def _is_led(shard: ShardMembers) -> bool:
    return bool(shard.members) and shard.members[0].role == "leader"


def _led_shards(context: Context) -> list[ShardMembers]:
    """The shards for a client's slot map. Raises CommandError if this node knows no leader.

    Some clients never refresh a map that lacks slots, but after an error they ask another node.
    """
    shards = _shown_shards(context)
    led = [shard for shard in shards if _is_led(shard)]
    is_known = _is_led(shards[0]) and any(shard.slots for shard in led)
    if not is_known and context.session.lib_name != OWN_CLIENT:
        raise CommandError("CLUSTERDOWN this node knows no leader of the slots: ask another node")
    return led


def _slots(context: Context, args: Args) -> Reply:
    """CLUSTER SLOTS. Redis clients may read from any listed node, so list only usable nodes."""
    # marram's own client gets all nodes, because it uses them only to find the next leader.
    lists_all = context.session.lib_name == OWN_CLIENT
    found: list[tuple[int, int, list[Reply]]] = []
    for shard in _led_shards(context):
        nodes: list[Reply] = [
            [each.host.encode(), each.port, _id(each), []]
            for each in shard.members
            if lists_all or each.role == "leader" or (each.is_heard and each.has_data)
        ]
        found += [(first, last, nodes) for first, last in shard.slots.runs]
    return [[first, last, *nodes] for first, last, nodes in sorted(found, key=itemgetter(0))]


def _shards(context: Context, args: Args) -> Reply:
    return [_shard(shard) for shard in _led_shards(context)]


def _shard(shard: ShardMembers) -> Reply:
    nodes: list[Reply] = [
        {
            b"id": _id(each),
            b"port": each.port,
            b"ip": each.host.encode(),
            b"endpoint": each.host.encode(),
            b"role": b"master" if each.role == "leader" else b"replica",
            b"replication-offset": each.position,
            b"health": (b"online" if each.has_data else b"loading") if each.is_heard else b"fail",
        }
        for each in shard.members
    ]
    slots: list[Reply] = [slot for run in shard.slots.runs for slot in run]
    return {b"slots": slots, b"nodes": nodes}


def _nodes(context: Context, args: Args) -> Reply:
    cluster = _cluster(context)
    return b"".join(
        _line(each, shard, cluster.epoch) + b"\n"
        for shard in _shown_shards(context)
        for each in shard.members
    )


def _replicas(context: Context, args: Args) -> Reply:
    cluster = _cluster(context)
    for shard in _shown_shards(context):
        for each in shard.members:
            if _id(each) == args[2]:
                if each.role != "leader":
                    raise CommandError("ERR The specified node is not a master")
                others = [other for other in shard.members if other is not each]
                return [_line(other, shard, cluster.epoch) for other in others]
    raise CommandError(f"ERR Unknown node {wire_to_text(args[2])}")


def _line(member: GroupMember, shard: ShardMembers, epoch: int) -> bytes:
    """One line of CLUSTER NODES."""
    leader = next((each for each in shard.members if each.role == "leader"), None)
    leads = member is leader
    words = ["myself"] if member.is_own else []
    words.append("master" if leads else "slave")
    if not (member.is_heard and member.is_sound):
        words.append("fail")
    of = b"-" if leads or leader is None else _id(leader)
    link = "connected" if member.is_heard else "disconnected"
    text = f"{member.host}:{member.port}@{member.port} {','.join(words)} "
    runs = str(shard.slots).replace(",", " ") if leads else ""
    slots = f" {runs}" if runs else ""
    return _id(member) + b" " + text.encode() + of + f" 0 0 {epoch} {link}{slots}".encode()


def _keyslot(context: Context, args: Args) -> Reply:
    _cluster(context)
    return slot_of(args[2])


def _slot(text: bytes) -> int:
    slot = integer(text, "ERR Invalid or out of range slot")
    if not 0 <= slot < SLOTS:
        raise CommandError("ERR Invalid slot")
    return slot


def _keys_in(context: Context, slot: int, limit: int, only: Readable | None = None) -> list[bytes]:
    found: list[bytes] = []
    start: bytes | None = b""
    while start is not None and len(found) < limit:
        keys, start = context.reader.keys(start, None, _SLICE)
        found += [key for key in keys if slot_of(key) == slot and (only is None or only.has(key))]
    return found[:limit]


def _countkeysinslot(context: Context, args: Args) -> Reply:
    _cluster(context)
    return len(_keys_in(context, _slot(args[2]), 1 << 62))


def _getkeysinslot(context: Context, args: Args) -> Reply:
    _cluster(context)
    slot, count = _slot(args[2]), integer(args[3])
    if count < 0:
        raise CommandError("ERR Invalid number of keys")
    return _keys_in(context, slot, count, context.readable)


def _links(context: Context, args: Args) -> Reply:
    return [
        {b"direction": b"to", b"node": _id(each)}
        for each in _figures(context).members()
        if each.is_heard and not each.is_own
    ]


def _failures(context: Context, args: Args) -> Reply:
    _cluster(context)
    return 0


def _refused(context: Context, args: Args) -> Reply:
    _cluster(context)
    raise CommandError(
        "ERR this subcommand is not supported: to change the cluster, see 'marram cluster --help'"
    )


# -- what only marram has --------------------------------------------------------------------------


def _status(context: Context, args: Args) -> Reply:
    return json.dumps(_figures(context).status()).encode()


def _remove(context: Context, args: Args) -> Reply:
    if len(args) == 3:
        _cluster(context).remove(_id_in(args[2]))
    elif [word.upper() for word in args[3:]] == [b"FORCE"]:
        _cluster(context).give_up(_id_in(args[2]))
    else:
        raise CommandError(SYNTAX)
    return OK


def _replace(context: Context, args: Args) -> Reply:
    _cluster(context).replace(_id_in(args[2]), _id_in(args[3]))
    return OK


def slots_in(text: bytes) -> Slots:
    """Parse a set of slots such as "0-5460,7000". Raises CommandError."""
    try:
        return Slots.read(text.decode("ascii", "replace"))
    except ValueError:
        raise CommandError("ERR Invalid or out of range slot") from None


def _group_in(text: bytes) -> bytes:
    try:
        return bytes.fromhex(text.decode("ascii", "replace"))
    except ValueError:
        raise CommandError("ERR a shard's id must have 32 hex digits") from None


def _give(context: Context, args: Args) -> Reply:
    return _cluster(context).as_leader().give(slots_in(args[2]), _group_in(args[3]))


def _take(context: Context, args: Args) -> Reply:
    if args[2].upper() == b"NOTHING":
        return _cluster(context).as_leader().cancel()
    return _cluster(context).as_leader().take(slots_in(args[2]))


def _share(context: Context, args: Args) -> Reply:
    return _cluster(context).share()


def _feed(context: Context, args: Args) -> Reply:
    """CLUSTER FEED: what a change feed over all shards must know; nil unless this node leads.

    The reply is [ids, position, slots, origin, [shard id, position, ...], other shards]. Each of
    the other shards is [id, [host, port, node id], ...]; one that was removed has no nodes.
    """
    cluster = _cluster(context)
    if not cluster.leads:
        return None
    standing = _figures(context).standing()
    # The reply may reveal uncommitted batches, so it must wait for their commit.
    context.depend_on(standing.position.sequence)
    others: list[Reply] = [
        [_hex(shard.group), *([each.host.encode(), each.port, _id(each)] for each in shard.members)]
        for shard in _figures(context).shards()[1:]
    ]
    others += [[_hex(group)] for group in standing.gone]
    newest = [each for id_, at in standing.newest.items() for each in (_hex(id_), at.encode())]
    ids = [_hex(group) for group in standing.ids]
    position = str(standing.position).encode()
    return [ids, position, cluster.share(), standing.origin.encode(), newest, others]


def _hex(group: bytes) -> bytes:
    return group.hex().encode()


def _hear(context: Context, args: Args) -> Reply:
    return _cluster(context).as_leader().hear(_group_in(args[2]), args[3])


def _define(context: Context, args: Args) -> Reply:
    return _cluster(context).as_leader().define(_group_in(args[2]), args[3], args[4])


def _handover(context: Context, args: Args) -> Answer:
    if len(args) > 3:
        raise CommandError("ERR wrong number of arguments for 'cluster|handover' command")
    return _cluster(context).hand_over(*map(_id_in, args[2:]))


# -- sessions --------------------------------------------------------------------------------------


def _readonly(is_readonly: bool, context: Context, args: Args) -> Reply:
    _cluster(context)
    context.session.is_readonly = is_readonly
    return OK


def _asking(context: Context, args: Args) -> Reply:
    _cluster(context)
    # marram never sends an ASK redirection, so ASKING has no effect.
    return OK


# -- Sentinel --------------------------------------------------------------------------------------


def _leader_and_others(context: Context) -> tuple[GroupMember | None, list[GroupMember]]:
    """Return (the leader, the other nodes). Raises CommandError: not in a cluster."""
    if context.node.member is None:
        raise CommandError("ERR SENTINEL is not available: this server is not in a cluster")
    members = _figures(context).members()
    leader = next((each for each in members if each.role == "leader"), None)
    return leader, [each for each in members if each is not leader]


def _state(name: bytes, member: GroupMember, kind: str, others: int) -> dict[bytes, bytes]:
    """Return Sentinel's description of a server, with all values as text."""
    words = kind if member.is_heard else f"{kind},s_down,disconnected"
    fields: dict[str, Any] = {
        "ip": member.host,
        "port": member.port,
        "runid": _id(member).decode(),
        "flags": words,
        "link-pending-commands": 0,
        "link-refcount": 1,
        "last-ping-sent": 0,
        "last-ok-ping-reply": 0,
        "last-ping-reply": 0,
        "down-after-milliseconds": 1000,
        "info-refresh": 0,
        "role-reported": kind,
        "role-reported-time": 0,
    }
    if not member.is_heard:
        fields["s-down-time"] = 0
    if kind == "master":
        fields |= {
            "config-epoch": 0,
            "num-slaves": others,
            "num-other-sentinels": others,
            "quorum": (others + 1) // 2 + 1,
            "failover-timeout": 1000,
            "parallel-syncs": others,
        }
    elif kind == "slave":
        fields |= {
            "master-link-down-time": 0,
            "master-link-status": "ok" if member.is_heard else "err",
            # A follower is listed at its leader's address: see _slaves().
            "master-host": member.host,
            "master-port": member.port,
            "slave-priority": 100,
            "slave-repl-offset": member.position,
            "replica-announced": 1,
        }
    else:
        fields |= {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    found = {b"name": name}
    return found | {key.encode(): str(value).encode() for key, value in fields.items()}


def _masters(context: Context, args: Args) -> Reply:
    leader, others = _leader_and_others(context)
    return [] if leader is None else [_state(MASTER_NAME, leader, "master", len(others))]


def _master(context: Context, args: Args) -> Reply:
    leader, others = _leader_and_others(context)
    if leader is None:
        raise CommandError("ERR No such master with that name")
    return _state(args[2], leader, "master", len(others))


def _slaves(context: Context, args: Args) -> Reply:
    """List the followers under their own names, but each with the leader's address.

    Sentinel clients don't send READONLY to a replica, and without it only the leader answers.
    """
    leader, others = _leader_and_others(context)
    if leader is None:
        return []
    return [
        _state(
            f"{each.host}:{each.port}".encode(),
            each._replace(host=leader.host, port=leader.port),
            "slave",
            0,
        )
        for each in others
    ]


def _sentinels(context: Context, args: Args) -> Reply:
    leader, others = _leader_and_others(context)
    members = others if leader is None else [leader, *others]
    return [_state(_id(m), m, "sentinel", 0) for m in members if not m.is_own]


def _address(context: Context, args: Args) -> Reply:
    leader, _ = _leader_and_others(context)
    return None if leader is None else [leader.host.encode(), b"%d" % leader.port]


def _ckquorum(context: Context, args: Args) -> Reply:
    leader, others = _leader_and_others(context)
    if leader is None:
        raise CommandError("NOQUORUM the shard has no leader")
    return f"OK {len(others) + 1} usable nodes. A leader is elected".encode()


# -- the table -------------------------------------------------------------------------------------

_NO_MOVES: Final = "Refused: marram manages a cluster's nodes and slots itself."
_REFUSED: Final = {
    "admin noscript stale": {"reset": -2},
    "admin stale no_async_loading": {
        "addslots": -3,
        "addslotsrange": -4,
        "bumpepoch": 2,
        "delslots": -3,
        "delslotsrange": -4,
        "failover": -2,
        "flushslots": 2,
        "forget": 3,
        "meet": -4,
        "replicate": 3,
        "saveconfig": 2,
        "set-config-epoch": 3,
        "setslot": -4,
    },
}
"""The refused subcommands with their arities, grouped by their flags."""


def _usage(arity: int) -> str:
    return "argument " * (abs(arity) - 2) + ("" if arity > 0 else "[argument...]")


_declare: Final = partial(declare, "cluster", since="3.0.0", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "cluster",
        "cluster",
        "The cluster that this server is a node of.",
        (
            _declare(
                "cluster|info",
                _info,
                2,
                "stale",
                "",
                "Gives the cluster's state and the current epoch.",
                tips="nondeterministic_output",
            ),
            _declare("cluster|myid", _myid, 2, "stale", "", "Gives this node's id."),
            _declare(
                "cluster|myshardid",
                _myshardid,
                2,
                "stale",
                "",
                "Gives the id of this node's shard.",
                since="7.2.0",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|slots",
                _slots,
                2,
                "stale",
                "",
                "Says which node serves which slots.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|shards",
                _shards,
                2,
                "stale",
                "",
                "The same, with more about each node.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|nodes",
                _nodes,
                2,
                "stale",
                "",
                "Describes the nodes, a line each.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|replicas",
                _replicas,
                3,
                "admin stale",
                "node-id",
                "Describes the followers of a leader.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|slaves",
                _replicas,
                3,
                "admin stale",
                "node-id",
                "The older name of REPLICAS.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|keyslot", _keyslot, 3, "stale", "key:string", "Gives the slot of a key."
            ),
            _declare(
                "cluster|countkeysinslot",
                _countkeysinslot,
                3,
                "stale",
                "slot:integer",
                "Counts the keys of a slot.",
                complexity="O(N) for N keys",
            ),
            _declare(
                "cluster|getkeysinslot",
                _getkeysinslot,
                4,
                "stale",
                "slot:integer count",
                "Gives keys of a slot.",
                complexity="O(N) for N keys",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|links",
                _links,
                2,
                "stale",
                "",
                "Lists the nodes that this one is connected to.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|count-failure-reports",
                _failures,
                3,
                "admin stale",
                "node-id",
                "Gives 0: nodes vote instead.",
                tips="nondeterministic_output",
            ),
            _declare(
                "cluster|status",
                _status,
                2,
                "stale",
                "",
                "Describes the shard and its problems, as JSON.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|remove",
                _remove,
                -3,
                "admin stale",
                "id [FORCE]",
                "Removes a node or a shard, by a prefix of its id; FORCE gives up a lost shard.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|replace",
                _replace,
                4,
                "admin stale",
                "old-node-id new-node-id",
                "Removes a node, and gives its vote to a new one.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|handover",
                _handover,
                -2,
                "admin stale",
                "[node-id]",
                "Transfers leadership to another node.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|share",
                _share,
                2,
                "stale",
                "",
                "Gives the shard's slots, if this node is its leader.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|feed",
                _feed,
                2,
                "stale",
                "",
                "Gives what a change feed must know of the shards.",
                support=Support.OWN,
                categories="read",
            ),
            _declare(
                "cluster|take",
                _take,
                3,
                "admin stale",
                "slots",
                "Moves slots to this shard; NOTHING cancels that.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|give",
                _give,
                4,
                "admin stale",
                "slots group-id",
                "Internal: gives slots to the shard that copied them.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|hear",
                _hear,
                4,
                "admin stale",
                "group-id slot-map",
                "Internal: passes on another shard's slot map.",
                support=Support.OWN,
            ),
            _declare(
                "cluster|define",
                _define,
                5,
                "admin stale skip_monitor skip_slowlog",
                "group-id kind message",
                "Internal: passes on another shard's users or functions.",
                support=Support.OWN,
            ),
            *(
                _declare(
                    f"cluster|{name}",
                    _refused,
                    arity,
                    words,
                    _usage(arity),
                    _NO_MOVES,
                    support=Support.PARTIAL,
                    note=_NO_MOVES,
                    tips="nondeterministic_output" if name == "bumpepoch" else "",
                )
                for words, names in _REFUSED.items()
                for name, arity in names.items()
            ),
        ),
        since="3.0.0",
    ),
    _declare(
        "readonly",
        partial(_readonly, True),
        1,
        "loading stale fast",
        "",
        "Lets this connection read what a follower has, which may be stale.",
        categories="connection",
    ),
    _declare(
        "readwrite",
        partial(_readonly, False),
        1,
        "loading stale fast",
        "",
        "Ends READONLY.",
        categories="connection",
    ),
    _declare(
        "asking",
        _asking,
        1,
        "fast",
        "",
        "Accepted: no slot moves in a way that needs it.",
        categories="connection",
    ),
    container(
        "sentinel",
        "cluster",
        "What clients of Redis Sentinel ask, answered by every node.",
        (
            _declare(
                "sentinel|masters", _masters, 2, "stale", "", "Describes the leader.", since="1.0.0"
            ),
            _declare(
                "sentinel|master",
                _master,
                3,
                "stale",
                "name",
                "The same, by any name.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|replicas",
                _slaves,
                3,
                "stale",
                "name",
                "Describes the followers, at the leader's address: reads go there.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|slaves",
                _slaves,
                3,
                "stale",
                "name",
                "The older name of REPLICAS.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|sentinels",
                _sentinels,
                3,
                "stale",
                "name",
                "Lists the other nodes.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|get-master-addr-by-name",
                _address,
                3,
                "stale",
                "name",
                "Gives the leader's address.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|get-primary-addr-by-name",
                _address,
                3,
                "stale",
                "name",
                "Valkey's name for GET-MASTER-ADDR-BY-NAME.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|ckquorum",
                _ckquorum,
                3,
                "stale",
                "name",
                "Checks for a leader.",
                since="1.0.0",
            ),
            _declare(
                "sentinel|myid", _myid, 2, "stale", "", "Gives this node's id.", since="1.0.0"
            ),
        ),
        since="2.8.4",
        support=Support.PARTIAL,
        note="There is one master, whatever its name; a shard elects its leader without sentinels.",
    ),
)
