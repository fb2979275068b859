"""What an operator, or a disk, may do to one node of a healthy shard.

A mistake gets the host, and may return another one that it has set up. The operator (operations.py)
then starts both. The mistakes that no node can notice (docs/limits-clusters.md) are left out.
"""

from __future__ import annotations

from collections.abc import Callable

from tests.server.node.simulation.hosts import Host

Mistake = Callable[[Host], Host | None]
MISTAKES: list[Mistake] = []
ENGINES = ({"checkpoint_log_bytes": 16384}, {"engine": "lsm", "memtable_bytes": 8192})


def mistake(function: Mistake) -> Mistake:
    MISTAKES.append(function)
    return function


def _another(host: Host) -> Host:
    return host.shard.rng.choice([each for each in host.shard.members if each is not host])


def _draw_command_line(host: Host) -> None:
    """Its usual one, or that of a founder, a joining node, a new shard or a single server."""
    peer = _another(host).name
    lines = [(host.cluster, host.beside), ("new", ""), (peer, ""), ("new", peer), ("", "")]
    host.cluster, host.beside = host.shard.rng.choice(lines)
    host.shard.note(f"--cluster {host.cluster!r}, beside {host.beside!r}")


# -- disks -----------------------------------------------------------------------------------------


@mistake
def its_disk_is_wiped(host: Host) -> None:
    _draw_command_line(host)
    host.wipe()
    host.options = host.shard.options | host.shard.rng.choice(ENGINES)


@mistake
def its_directory_is_moved(host: Host) -> None:
    _draw_command_line(host)
    host.move()


@mistake
def its_directory_is_copied_to_a_new_node(host: Host) -> Host:
    copy = host.clone()
    copy.move()
    copy.cluster, copy.beside = host.shard.rng.choice(("new", host.name)), ""
    copy.is_clone = False
    return copy


@mistake
def its_machine_is_cloned(host: Host) -> Host:
    clone = host.clone()
    host.shard.time.advance(host.shard.rng.randrange(500))
    _draw_command_line(clone)
    return clone


@mistake
def a_followers_disk_is_put_back(host: Host) -> Host:
    follower = _another(host) if host is host.shard.leader else host
    snapshot = follower.snapshot()
    host.shard.time.advance(host.shard.rng.randrange(1500))
    follower.put_back(snapshot)
    return follower


@mistake
def a_file_is_damaged(host: Host) -> None:
    rng = host.shard.rng
    path = rng.choice(host.files("logfile.", "checkpoint.", "tables/"))
    host.damage(path, rng.random())
    if rng.random() < 0.3:
        host.kill()
        if "logfile." in path:  # damage to its last group looks like a torn tail (formats/log.md)
            host.shard.rules.forget(host)


mistake(a_file_is_damaged)  # twice as likely, because there are many places


# -- options, users and firewalls ------------------------------------------------------------------


@mistake
def it_gets_another_command_line(host: Host) -> None:
    _draw_command_line(host)
    host.kill()


@mistake
def it_gets_other_options(host: Host) -> None:
    host.kill()
    host.options |= host.shard.rng.choice(
        ({"max_value_bytes": 1000}, {"max_key_bytes": 30}, {"durability": "none"})
    )


@mistake
def it_gets_another_limit_while_it_runs(host: Host) -> None:
    limits = ("maxmemory", "1gb"), ("maxmemory-policy", "allkeys-random"), ("maxclients", "99")
    host.shard.ask(host, "CONFIG", "SET", *host.shard.rng.choice(limits))


@mistake
def it_gets_another_password(host: Host) -> None:
    host.kill()
    host.replication["password"] = host.shard.rng.choice((b"another", b""))


@mistake
def it_gets_other_users(host: Host) -> None:
    host.kill()
    host.users = host.shard.rng.choice(
        ("", "user bob on >his ~* +@all", "user ada on >old ~* +@all", "user ada on >hers ~* +get")
    )


@mistake
def a_firewall_parts_it_from_another_node(host: Host) -> None:
    other = _another(host)
    host.shard.network.cut(host.name, other.name)
    host.shard.network.cut(other.name, host.name)
