"""An elected group of real processes: whatever happens to one of them, what clients see is as if
there were one server that never fails.
"""

from __future__ import annotations

import random
import shutil
import time
from pathlib import Path

import pytest

from marram.lab.prove.registers import why_not
from tests.depth import SEED, deep
from tests.system.e2e.cluster import until
from tests.system.e2e.group import NAMES, Group, load

ROUNDS = deep(3)
CLIENTS, KEYS = 8, 5


@pytest.mark.essential
@pytest.mark.timeout(60 + 20 * ROUNDS)
def test_a_shard_stays_linearizable_under_faults(tmp_path: Path) -> None:
    rng = random.Random(SEED)
    faults = ["kill the leader", "kill", "freeze the leader", "cut off the leader", "cut", "stop"]
    with Group(tmp_path, "--election-timeout-ms", "500") as group:
        with load(group, CLIENTS, KEYS) as clients:
            for number in range(ROUNDS):
                before = sum(client.acknowledged for client in clients)
                fault = faults[number % len(faults)]
                name = group.leader() if "leader" in fault else rng.choice(NAMES)
                _do(group, fault, name, rng)
                group.leader()
                deadline_s = time.monotonic() + 20
                while sum(client.acknowledged for client in clients) < before + 50:
                    assert time.monotonic() < deadline_s, f"no write after: {fault} {name}"
                    time.sleep(0.01)
        total = sum(client.acknowledged for client in clients)
        for key in range(KEYS):
            history = [op for client in clients for op in client.history[key]]
            assert not why_not(history), f"key {key}: {why_not(history)}"
    print(f"{ROUNDS} rounds, {total} acknowledged writes, linearizable")


@pytest.mark.slow
def test_another_member_takes_the_place_of_one_that_is_lost(tmp_path: Path) -> None:
    with Group(tmp_path, is_relayed=False) as group, load(group, 4, KEYS) as clients:
        lost = next(name for name in NAMES if name != group.leader())
        node = group.ask(lost, b"CLUSTER", b"MYID")[:32]
        group.servers[lost].kill()
        shutil.rmtree(group.servers[lost].directory)
        group.start(lost)  # a new disk at the old address: nobody that voted before
        until(lambda: len(group.members()) == 4, "the new member to join")
        assert group.ask(group.leader(), b"CLUSTER", b"REMOVE", node) == b"OK"
        until(lambda: group.status()["healthy"] and len(group.voters()) == 3, "three voters")
        assert node.decode() not in [member["node"] for member in group.members()]
        before = sum(client.acknowledged for client in clients)
        until(lambda: sum(client.acknowledged for client in clients) > before + 20, "writes")


@pytest.mark.slow
def test_a_member_that_was_removed_says_so_and_does_not_keep_clients_waiting(
    tmp_path: Path,
) -> None:
    with Group(tmp_path, is_relayed=False) as group:
        gone = next(name for name in NAMES if name != group.leader())
        node = group.ask(gone, b"CLUSTER", b"MYID")[:32]
        assert group.ask(group.leader(), b"CLUSTER", b"REMOVE", node) == b"OK"
        until(lambda: len(group.members()) == 2, "the member to be gone")
        group.await_removal(gone)
        for words in ([b"GET", b"k"], [b"SET", b"k", b"v"]):
            assert str(group.ask(gone, *words)).startswith("MOVED ")


def _do(group: Group, fault: str, name: str, rng: random.Random) -> None:
    """Do something bad to a member, for a while."""
    server, while_s = group.servers[name], 0.3 + 2 * rng.random()
    if fault.startswith("kill"):
        server.kill()
        time.sleep(while_s * rng.choice((0, 1)))
        group.start(name)
    elif fault == "stop":
        server.stop()
        group.start(name)
    elif fault.startswith("freeze"):
        server.pause()
        time.sleep(while_s)
        server.resume()
    else:
        others = [other for other in NAMES if other != name]
        for other in others if "off" in fault else others[:1]:
            group.network.cut(name, other)
        time.sleep(while_s)
        group.network.heal()
