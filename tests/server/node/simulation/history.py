"""One history: a shard with steady clients, events from a seed, and then calm.

The rules (rules.py) and the clients' checks (clients.py) hold all the time. Once all is mended, the
shard must elect a leader soon, take a write, and come to the same data on every member.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from marram.foundation.protocol.replies import ErrorReply
from tests.server.node.simulation.clients import KEYS
from tests.server.node.simulation.deadlines import rows_of
from tests.server.node.simulation.events import WEIGHTS, a_while, timeout_ms
from tests.server.node.simulation.shard import Shard
from tests.slow_disks import slow_sync_ms

EVENTS = 16
CONTRADICTIONS = ("duplicate_node", "member_expected", "writes_missing", "other_cluster")
"""The findings that need an operator's mistake. No crash, pause or partition may cause them."""
_CALM_MS = 60_000
_WITH_FAST_DISKS = (5895,)  # permanent seeds that would draw slow ones


def check_history(seed: int, after_event: Callable[[Shard], None] = lambda _: None) -> Counter[str]:
    """Run a history, and return how often things have happened. A failure names the seed."""
    try:
        with Shard(seed) as shard:
            _begin(shard, 0 if seed in _WITH_FAST_DISKS else slow_sync_ms(seed))
            # A history has only some kinds of event, so that those meet each other often.
            kinds = shard.rng.sample(list(WEIGHTS), shard.rng.randrange(4, len(WEIGHTS) + 1))
            for happen in shard.rng.choices(kinds, [WEIGHTS[kind] for kind in kinds], k=EVENTS):
                shard.note(happen.__name__)
                happen(shard)
                shard.time.advance(a_while(shard) + shard.rng.choice((0, timeout_ms(shard))))
                _check_no_false_alarm(shard)
                after_event(shard)
            calm(shard)
            _check_data(shard)
            return _counts(shard)
    except Exception as error:
        again = f"python -m tests.server.node.simulation {seed}"
        raise AssertionError(f"{error!r}; its story: {again}") from error


def _begin(shard: Shard, slow_ms: int) -> None:
    rng = shard.rng
    election_ms = rng.choice((300, 300, 1000))
    lease_ms = rng.choice((0, 0, election_ms // 2))
    shard.replication |= {"election_timeout_ms": election_ms, "read_lease_ms": lease_ms}
    shard.options = rng.choice(
        ({"checkpoint_log_bytes": 4096}, {"engine": "lsm", "memtable_bytes": 8192})
    ) | {"replica_log_bytes": rng.choice((1, 1 << 30))}
    delays_ms, syncs_ms = (rng.choice((1, election_ms // 30, election_ms // 8)) for _ in range(2))
    syncs_ms = slow_ms or syncs_ms
    shard.network.delay_ms = lambda: 1 + int(delays_ms * rng.random() ** 2)
    shard.sync_ms = lambda: 1 + int(syncs_ms * rng.random() ** 2)
    shard.note(f"{shard.replication} {shard.options}, delays {delays_ms}, syncs {syncs_ms}")
    shard.found(rng.choice((3, 3, 3, 4, 5)))
    shard.add_writers(3, pause_ms=election_ms // 2)
    shard.add_expiring_keys(pause_ms=election_ms)
    for host in shard.hosts.values():
        shard.add_readers(host, pause_ms=election_ms // 2)


def _check_no_false_alarm(shard: Shard) -> None:
    for server in [host.server for host in shard.hosts.values() if host.server]:
        problems = server.replication.problems
        for each in (*problems.present(), *problems.notes()):
            assert each.reason not in CONTRADICTIONS, f"false alarm at {server}: {each}"
        assert not server.membership.duplicates.first, f"false alarm: {server} is refused"


def calm(shard: Shard) -> None:
    """Mend everything, stop the clients, and wait until all members have the same log."""
    shard.note("calm")
    shard.has_clients = False

    def is_calm() -> bool:
        shard.network.heal()
        for host in shard.hosts.values():
            if host.server is None and shard.leader and host.cluster != "new":
                host.cluster = shard.leader.name
            host.start()
        servers = [host.server for host in shard.members]
        marks = {(each.store.history.newest(), each.store.committed) for each in servers if each}
        return shard.is_settled() and len(marks) == 1 and _takes_a_write(shard)

    assert shard.time.until(is_calm, _CALM_MS, step_ms=200), f"no calm: {shard.describe()}"


def _takes_a_write(shard: Shard) -> bool:
    for key in KEYS:
        check = shard.counters.sent("INCR", key)
        check(
            reply := shard.ask(shard.leader, "INCR", key) if shard.leader else ErrorReply("MOVED")
        )
        if isinstance(reply, ErrorReply):
            return False
    return True


def _check_data(shard: Shard) -> None:
    """All members come to one time, and show the same keys then."""

    def data() -> list[tuple[int, list[Any]]]:
        servers = [host.server for host in shard.members if host.server]
        for server in servers:
            server.host.advance_clocks()
        times = [server.store.now_ms() for server in servers]
        return [
            (now_ms, rows_of(each, min(times))) for now_ms, each in zip(times, servers, strict=True)
        ]

    def is_equal() -> bool:
        (first_ms, first), *others = data()
        return all(rows == first and abs(now_ms - first_ms) < 2000 for now_ms, rows in others)

    assert shard.time.until(is_equal, _CALM_MS, step_ms=200), f"the members differ: {data()}"


def _counts(shard: Shard) -> Counter[str]:
    counts = Counter({" ".join(key): n for key, n in shard.counters.outcomes.items()})
    servers = [*shard.ended, *(host.server for host in shard.hosts.values() if host.server)]
    counts["full copies"] = sum(server.replication.full_syncs for server in servers)
    return counts + shard.rules.counts
