"""What may happen to a shard. To add an event, write a function and give it a weight:

    @event(3)
    def a_node_is_killed(shard: Shard) -> None:
        host = victim(shard)
        host.kill()
        shard.time.later(a_while(shard), host.start)

An event may let time pass. Whatever it breaks, it mends later, or history.py does at the end.
Events overlap, so any number of nodes may be down at once: safety needs no majority.
"""

from __future__ import annotations

import errno
from collections.abc import Callable

from marram.foundation.env.layout import NEW_MEMBER
from tests.server.node.simulation.hosts import Host, Server
from tests.server.node.simulation.shard import Shard

Event = Callable[[Shard], None]
WEIGHTS: dict[Event, int] = {}
_HOSTS_MAX = 8


def event(weight: int) -> Callable[[Event], Event]:
    def register(function: Event) -> Event:
        WEIGHTS[function] = weight
        return function

    return register


def victim(shard: Shard) -> Host:
    """The leader half of the time, and else any member."""
    host = (shard.rng.random() < 0.5 and shard.leader) or shard.any_host()
    shard.note(f"it is {host}")
    return host


def timeout_ms(shard: Shard) -> int:
    return shard.replication["election_timeout_ms"]


def a_while(shard: Shard) -> int:
    """From a moment to four election timeouts."""
    return int(shard.rng.choice((0.1, 1, 4)) * shard.rng.random() * timeout_ms(shard)) + 1


def isolate(shard: Shard, hosts: list[Host]) -> None:
    for inside in hosts:
        for outside in shard.hosts.values():
            if outside not in hosts:
                shard.network.cut(inside.name, outside.name)
                shard.network.cut(outside.name, inside.name)


# -- processes and machines ------------------------------------------------------------------------


@event(3)
def a_node_is_killed(shard: Shard) -> None:
    host = victim(shard)
    host.kill()
    shard.time.later(a_while(shard), host.start)


@event(2)
def a_node_is_restarted(shard: Shard) -> None:
    host = victim(shard)
    host.stop()
    shard.time.until(lambda: host.server is None, 4 * timeout_ms(shard))
    shard.time.later(a_while(shard), host.start)


@event(3)
def a_host_loses_power(shard: Shard) -> None:
    host = victim(shard)
    host.power_off()
    shard.time.later(a_while(shard), host.start)


@event(3)
def a_host_loses_power_between_two_writes_to_its_disk(shard: Shard) -> None:
    host = victim(shard)
    host.power_off_at(shard.rng.randrange(1, 12))
    if shard.rng.random() < 0.5:  # so that those are a vote's, or a rollback's
        the_leader_is_deposed_unawares(shard)
    shard.time.until(lambda: host.server is None, 2 * timeout_ms(shard))
    host.machine.on_call = None
    shard.time.later(a_while(shard), host.start)


@event(1)
def all_hosts_lose_power(shard: Shard) -> None:
    for host in shard.hosts.values():
        host.power_off()
        shard.time.later(a_while(shard), host.start)


@event(3)
def a_node_is_paused(shard: Shard) -> None:
    if server := victim(shard).server:
        server.pause(a_while(shard))


@event(2)
def a_node_wins_an_election_and_is_paused_before_it_leads(shard: Shard) -> None:
    def winners() -> list[Server]:
        servers = [host.server for host in shard.members if host.server]
        elected = [each for each in servers if each.membership.leader == each.membership.node_id]
        return [each for each in elected if each.membership.leadership is None]

    the_leader_hands_over(shard)
    if shard.time.until(winners, timeout_ms(shard), step_ms=1):
        winners()[0].pause(2 * timeout_ms(shard) + a_while(shard))


@event(3)
def a_disk_is_slow(shard: Shard) -> None:
    host, most_ms = victim(shard), timeout_ms(shard) // shard.rng.choice((1, 4))
    until_ms = shard.time.now_ms + 2 * a_while(shard)

    def sync_ms() -> int:
        return shard.rng.randrange(most_ms) if shard.time.now_ms < until_ms else shard.sync_ms()

    host.sync_ms = sync_ms
    if shard.rng.random() < 0.5:
        shard.time.advance(most_ms // 2)
        connections_break(shard)


@event(2)
def a_disk_refuses_votes(shard: Shard) -> None:
    """The file `member` cannot be replaced, though the log can be written."""
    host, call = victim(shard), shard.rng.choice(("create", "write", "sync", "rename"))
    until_ms = shard.time.now_ms + timeout_ms(shard) + a_while(shard)

    def refuse(operation: str, path: str) -> None:
        is_voting = host.server and host.server.membership and not host.server.membership.is_removed
        is_due = operation == call and path.endswith(NEW_MEMBER) and shard.time.now_ms < until_ms
        if is_voting and is_due:
            raise OSError(errno.ENOSPC, "No space left on device", path)

    if host.server:
        host.machine.on_call = refuse
        shard.rng.choice((the_leader_is_deposed_unawares, the_leader_hands_over))(shard)


@event(2)
def disks_or_memory_run_short(shard: Shard) -> None:
    """Some hosts have a little room left, or none; each a different amount."""
    for host in [victim(shard) for _ in range(shard.rng.randrange(1, 4))]:
        if shard.rng.random() < 0.5:
            host.machine.capacity = host.machine.used_bytes() + shard.rng.randrange(160, 300) * 1024
        else:
            host.limit_memory(shard.rng.randrange(100) * 1024)
        shard.time.later(timeout_ms(shard) + 2 * a_while(shard), host.lift_limits)


# -- the network -----------------------------------------------------------------------------------


@event(3)
def the_network_splits(shard: Shard) -> None:
    isolate(shard, [victim(shard) for _ in range(shard.rng.choice((1, 1, 2)))])
    shard.time.later(a_while(shard), shard.network.heal)


@event(2)
def a_path_fails_in_one_direction(shard: Shard) -> None:
    shard.network.cut(*shard.rng.sample([victim(shard).name, shard.any_host().name], 2))
    shard.time.later(a_while(shard), shard.network.heal)


@event(3)
def the_leader_is_deposed_unawares(shard: Shard) -> None:
    """Only the others see their connections break, so they elect a leader at once."""
    if (leader := shard.leader) and leader.server:
        isolate(shard, [leader])
        for wire in shard.network.wires_of(leader.server):
            if wire.peer.process.name in shard.hosts:
                wire.peer.reset()
        shard.time.later(a_while(shard), shard.network.heal)


@event(2)
def connections_break(shard: Shard) -> None:
    if server := shard.any_host().server:
        for wire in shard.network.wires_of(server):
            if shard.rng.random() < 0.6:
                wire.peer.reset()
                wire.reset()


@event(2)
def heartbeats_are_lost(shard: Shard) -> None:
    shard.network.heartbeat_loss = shard.rng.choice((0.3, 0.7, 1.0))
    shard.time.later(a_while(shard), shard.network.heal)


# -- clocks ----------------------------------------------------------------------------------------


def _wrong_ms(shard: Shard) -> int:
    return shard.rng.choice((-1, 1)) * shard.rng.choice((700, 5000, 7200_000, 3000 * 86_400_000))


@event(1)
def a_clock_is_set(shard: Shard) -> None:
    victim(shard).set_clock(shard.rng.choice((0, _wrong_ms(shard))))


@event(2)
def a_node_starts_with_a_wrong_clock(shard: Shard) -> None:
    host = victim(shard)
    host.kill()
    host.set_clock(_wrong_ms(shard))
    shard.time.later(down_ms := a_while(shard), host.start)
    shard.time.later(down_ms + a_while(shard), lambda: host.set_clock(0))


@event(2)
def a_node_compacts(shard: Shard) -> None:
    """Perhaps a leader that is cut off, whose successor renews the keys that expire there."""
    host = victim(shard)
    if shard.rng.random() < 0.5:
        the_leader_is_deposed_unawares(shard)
    shard.time.later(a_while(shard), lambda: shard.tell(host, "COMPACT"))


# -- the operator ----------------------------------------------------------------------------------


@event(4)
def the_leader_hands_over(shard: Shard) -> None:
    if leader := shard.leader:
        successor = [shard.node_id(shard.any_host()).hex()] if shard.rng.random() < 0.5 else []
        shard.tell(leader, "CLUSTER", "HANDOVER", *successor)


@event(2)
def a_node_joins(shard: Shard) -> None:
    if shard.leader and len(shard.hosts) < _HOSTS_MAX and len(shard.members) < 5:
        host = shard.add_host()
        host.start()
        shard.add_readers(host, timeout_ms(shard) // 2)


@event(2)
def a_node_is_removed(shard: Shard) -> None:
    if (leader := shard.leader) and len(shard.members) > 2:
        shard.tell(leader, "CLUSTER", "REMOVE", shard.node_id(victim(shard)).hex())


@event(2)
def a_node_is_replaced(shard: Shard) -> None:
    if not shard.roster.learners:
        a_node_joins(shard)
        shard.time.advance(timeout_ms(shard))
    if (leader := shard.leader) and (learners := shard.roster.learners):
        old = shard.node_id(victim(shard))
        shard.tell(leader, "CLUSTER", "REPLACE", old.hex(), min(learners).hex())
