"""What it costs groups to know of each other: a model of 10 and 100 machines.

    python -m benchmarks.gossip

Owns the table of docs/internals/sharding.md.
Measured, as processor time on this machine: what each server
does ten times a second to stay connected to the other groups (connections.py); what a leader does
with what it tells and hears while slots move (shard.py: each second it asks one other group, and is
asked by one; what it knows already costs it nothing); and CLUSTER SLOTS, which each client asks for
when it connects. Counted, as the code has it: connections, and the servers that a PUBLISH goes to.
Groups have three servers, and slots as marram.cluster.sharding.placement spreads them when one
group after the other comes.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

from marram.cluster.sharding.placement import plan
from marram.cluster.sharding.slot_map import ShardInfo, SlotMap, decode
from marram.foundation.coding.slots import ALL_SLOTS, SLOTS, Slots
from marram.foundation.protocol.resp import encode
from marram.server.sharding.shard_connections import ShardConnections

COUNTS = (2, 4, 10, 33, 100)
SERVERS = 3  # of a group
TRIES = 15


def main() -> None:
    """Print the table."""
    print(
        "| groups of three | runs of slots | a server's time, ms a second | and a leader's while "
        "slots move | connections of a leader | a client's list, KB | ms for each client "
        "| servers a PUBLISH reaches |\n"
        "|---|---|---|---|---|---|---|---|"
    )
    known = SlotMap().given(ALL_SLOTS, group_id(0))
    for count in range(1, max(COUNTS) + 1):
        known = joined(known, count)
        if count not in COUNTS:
            continue
        text = known.encode()
        runs = sum(len(known.slots_of(group).runs) for group in known.groups)
        received = decode(text)
        # Two exchanges a second: each side writes its atlas, and reads the other one's.
        spent_ms = 2 * (cost_ms(known.encode) + cost_ms(lambda: decode(text)))  # noqa: B023
        spent_ms += 2 * cost_ms(lambda: known.merged(received, group_id(0)))  # noqa: B023
        links = (1 + SERVERS) * (count - 1) + SERVERS - 1
        print(
            f"| {count} | {runs} | {resting_ms(known):.1f} | {spent_ms:.0f} | {links} "
            f"| {len(encode(map_of(known), 2)) / 1000:.0f} "
            f"| {cost_ms(lambda: encode(map_of(known), 2)):.0f} | {SERVERS * count} |"  # noqa: B023
        )


def group_id(number: int) -> bytes:
    """Of a made-up group."""
    return number.to_bytes(16, "big")


def members_of(group: int) -> tuple[tuple[str, str], ...]:
    """Ids and addresses, as a leader tells them."""
    hosts = [f"10.0.{group}.{server}" for server in range(SERVERS)]
    return tuple(
        (f"{group:016x}{server:016x}", f"resp={host}:7379 http={host}:7380 frame={host}:7381")
        for server, host in enumerate(hosts)
    )


def joined(known: SlotMap, count: int) -> SlotMap:
    """The atlas once there are so many groups, and each has its share."""
    groups = {group_id(number): ShardInfo((3, 1), members_of(number)) for number in range(count)}
    taken: dict[bytes, list[int]] = {}
    for slot, _, target in plan(
        dict.fromkeys(groups, 1.0), [known.claim(slot).group for slot in range(SLOTS)]
    ):
        taken.setdefault(target, []).append(slot)
    known = replace(known, groups=groups)
    for target, slots in taken.items():
        known = known.given(Slots.read(",".join(map(str, slots))), target)
    return known


def resting_ms(known: SlotMap) -> float:
    """What it takes a leader a second to see that it is connected to all other groups."""
    own, *others = known.groups
    groups = {group: known.groups[group] for group in others}
    mesh: Any = SimpleNamespace(
        is_foreign=lambda peer: peer.shard_id != own, meet=lambda address, now_ns: None, peers=[]
    )
    slots: Any = SimpleNamespace(slot_map=replace(known, groups=groups))
    addresses: Any = SimpleNamespace(heard_of=lambda members: [])
    state: Any = None  # only requests need it
    connections = ShardConnections(state, slots, mesh, addresses, "")
    connections.tick(0)  # chooses whom to connect to
    for group in others:
        peer = SimpleNamespace(
            address=connections._chosen[group], shard_id=group, node_id=b"member", is_open=True
        )
        theirs = SimpleNamespace(**{**vars(peer), "address": ""})
        mesh.peers += [peer, *[theirs] * SERVERS]
    return 10 * cost_ms(lambda: connections.tick(0))


def map_of(known: SlotMap) -> list[Any]:
    """What CLUSTER SLOTS answers."""
    nodes = {
        group: [
            [f"10.0.0.{node}".encode(), 7379, node[:40].encode(), []] for node, _ in about.members
        ]
        for group, about in known.groups.items()
    }
    return [
        [first, last, *nodes[group]]
        for group in known.groups
        for first, last in known.slots_of(group).runs
    ]


def cost_ms(call: Callable[[], object]) -> float:
    """The processor time of a call, the least of some tries."""
    found = []
    for _ in range(TRIES):
        began = time.process_time()
        call()
        found.append(time.process_time() - began)
    return min(found) * 1000


if __name__ == "__main__":
    main()
