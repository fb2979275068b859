"""Every node is checked, damage is a problem, and "All is well" means that any node may fail."""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator
from unittest.mock import Mock

import pytest

from marram.cluster.sharding.moves import Moves
from marram.commands.spec import CommandError
from marram.errors import Corruption
from marram.foundation.coding.batch import Batch, put
from marram.foundation.coding.slots import Slots
from marram.foundation.protocol.replies import OK
from tests.depth import SEED, deep
from tests.server.node.simulation.hosts import Host
from tests.server.node.simulation.operations import check_operations
from tests.server.node.simulation.shard import Shard
from tests.server.node.simulation.terminal import marram
from tests.server.node.simulation.test_disks import found_at

pytestmark = pytest.mark.slow

KEYS = [f"key{number:03}" for number in range(100)]
VALUE = "v" * 500
FOUND_FAULTS = (14, 128, 156, 362, 464, 2461)
"""These seeds run at every depth. Add a seed here when it finds a fault."""


@pytest.mark.parametrize("seed", sorted({*range(SEED, SEED + deep(20)), *FOUND_FAULTS}))
def test_all_is_well_is_true_and_all_other_advice_ends_the_trouble(seed: int) -> None:
    assert check_operations(seed)["all is well"] == 3


def fill(shard: Shard) -> None:
    """Write KEYS, and put them into one table on each node."""
    assert shard.ask(shard.leader, "MSET", *(word for key in KEYS for word in (key, VALUE))) == OK
    shard.time.advance(200)
    assert marram(shard.hosts["a"], "compact").code == 0


@pytest.fixture
def shard() -> Iterator[Shard]:
    """The voters a, b and c, with KEYS. The founder a leads."""
    with Shard(1, election_timeout_ms=1000) as made:
        made.options = {"engine": "lsm", "replica_log_bytes": 1}
        made.found(3)
        fill(made)
        yield made


def damage_table(host: Host) -> None:
    host.damage(max(host.files("tables/"), key=lambda path: len(host.machine.contents(path))))


# -- damage ----------------------------------------------------------------------------------------


def a_read(host: Host) -> None:
    shard = host.shard
    host.kill()  # so that no block is cached
    host.start()
    assert shard.time.until(shard.is_settled, 5000)
    assert shard.ask(shard.leader, "CLUSTER", "HANDOVER", shard.node_id(host).hex()) == OK
    assert host.shard.ask(host, "MGET", *KEYS).code == "CORRUPTION"


def a_verification(host: Host) -> None:
    assert b"problems" in host.shard.ask(host, "VERIFY")


def a_digest(host: Host) -> None:
    assert host.shard.ask(host, "VERIFY", "DIGEST").code == "CORRUPTION"


def a_full_copy(host: Host) -> None:
    host.shard.add_host().start()


def a_background_compaction(host: Host) -> None:
    for _ in range(5):
        assert host.shard.ask(host, "MSET", KEYS[0], VALUE, KEYS[-1], VALUE) == OK
        assert host.shard.ask(host, "CHECKPOINT") == OK


@pytest.mark.parametrize(
    "meet", [a_read, a_verification, a_digest, a_full_copy, a_background_compaction]
)
def test_a_leader_that_meets_damage_reports_it_and_hands_over(
    shard: Shard, meet: Callable[[Host], None]
) -> None:
    a = shard.hosts["a"]
    damage_table(a)
    meet(a)
    assert shard.time.until(lambda: shard.leader is not a and shard.is_settled(), 8000)
    assert shard.ask(shard.leader, "MGET", *KEYS) == [VALUE.encode()] * len(KEYS)
    for command in (("cluster", "status"), ("doctor",)):
        done = marram(shard.hosts["b"], *command)
        assert (done.code, done.out.count("a:7379 has a damaged file: /data/tables/")) == (1, 1)
    assert "damaged" in shard.ask(shard.leader, "CLUSTER", "HANDOVER", shard.node_id(a).hex()).text


def test_a_sector_that_cannot_be_read_is_damage_and_a_damaged_copy_is_not(shard: Shard) -> None:
    a = shard.hosts["a"]
    assert a.server is not None
    a.server.node.refusal(Corruption("wrong checksum", "/data/backups/1/checkpoint.1"))
    a.server.node.refusal(OSError(errno.EMFILE, "Too many open files"))
    a.server.node.refusal(OSError(errno.EIO, "Input/output error", "/backups/1/checkpoint.1"))
    assert not found_at(a)
    a.server.node.refusal(OSError(errno.EIO, "Input/output error", "/data/tables/1.sst"))
    assert list(found_at(a)) == ["damaged"]


def test_without_a_sound_majority_a_damaged_leader_stays_and_all_are_ready(shard: Shard) -> None:
    for host in shard.members:
        damage_table(host)
    assert len(marram(host, "verify", "--json").json["problems"]) == 3
    shard.time.advance(5000)
    assert [list(found_at(host)) for host in shard.members] == [["damaged"]] * 3
    assert shard.ask(shard.hosts["a"], "SET", "new", "v") == OK


def test_a_damaged_successor_does_not_hand_over_again(shard: Shard) -> None:
    leaders = []
    for _ in range(2):
        damage_table(shard.leader)
        a_verification(shard.leader)
        shard.time.advance(6000)
        assert shard.leader.server is not None
        leaders.append((shard.leader.name, shard.leader.server.store.epoch))
    assert leaders[0] == leaders[1] and shard.leader.name != "a"


def test_a_follower_reports_the_damage_that_a_leaders_write_meets(shard: Shard) -> None:
    a, _, c = shard.members
    assert shard.ask(a, "DEL", *KEYS) == len(KEYS)
    assert shard.ask(a, "HSET", "hash", "long", VALUE * 10) == 1
    assert marram(a, "compact").code == 0
    damage_table(c)
    c.kill()  # so that the hash is not cached
    c.start()
    shard.time.advance(2000)
    assert not found_at(c)
    assert shard.ask(a, "HSET", "hash", "new", "v") == 1
    shard.time.advance(2000)
    assert "c:7379 has a damaged file" in marram(a, "cluster", "status").out


def test_deleting_the_keys_of_moved_slots_reports_the_damage_that_it_meets(shard: Shard) -> None:
    a = shard.hosts["a"]
    assert a.server is not None
    damage_table(a)
    slots = a.server.membership.shard
    a.server.run(lambda: slots.write(moves=Moves(orphaned=Slots.read("1"))))
    shard.time.advance(1000)
    assert "damaged" in found_at(a)


def test_a_lone_server_goes_on_serving_and_a_checkpoint_ends_its_damage() -> None:
    with Shard(1) as shard:
        host = shard.add_host()
        host.cluster = ""
        host.start()
        assert shard.ask(host, "SET", "k", VALUE) == shard.ask(host, "CHECKPOINT") == OK
        host.damage(host.files("checkpoint.")[-1])
        a_verification(host)
        assert list(found_at(host)) == ["damaged"]
        assert host.server and not host.server.replication.problems.why_not_ready()
        assert shard.ask(host, "GET", "k") == VALUE.encode()
        shard.ask(host, "COMPACT")
        a_verification(host)
        assert not found_at(host)


# -- every node is visited -------------------------------------------------------------------------


def test_verify_finds_a_damaged_follower_from_any_node(shard: Shard) -> None:
    damage_table(shard.hosts["c"])
    for host in shard.members:
        done = marram(host, "verify", "--json")
        (problem,) = done.json["problems"]
        assert (done.code, done.json["ok"], "c:7379: /data/tables/" in problem) == (1, False, True)
        assert done.json["checked"] == done.json["nodes"][0]["checked"]
        assert done.json["nodes"][0]["node"].endswith("a:7379")


@pytest.mark.parametrize("command", ["verify", "compact"])
def test_a_node_that_is_down_fails_the_command_and_the_others_are_visited(
    shard: Shard, command: str
) -> None:
    shard.hosts["c"].kill()
    done = marram(shard.hosts["b"], command)
    assert (done.code, done.out.count("OK (")) == (1, 2)
    assert "c:7379 could not be reached" in done.err
    assert marram(shard.hosts["b"], command, "--json").code == done.code


def test_compact_goes_on_after_a_node_that_fails(shard: Shard) -> None:
    assert shard.ask(shard.leader, "DEL", *KEYS) == len(KEYS)
    assert shard.ask(shard.leader, "COMPACT", "PAUSE") == OK
    done = marram(shard.hosts["a"], "compact")
    assert done.code and "a:7379 was not compacted" in done.err
    sizes = [sum(len(it.machine.contents(f)) for f in it.files("tables/")) for it in shard.members]
    assert [size > 10 * len(VALUE) for size in sizes] == [True, False, False]


def test_doctor_checks_a_follower_and_lists_once_what_all_have(shard: Shard) -> None:
    shard.hosts["c"].machine.put_file("/data/diverged-1-2-3.log", b"")
    shown = marram(shard.hosts["a"], "doctor").out
    assert "writes rolled back: at c:7379" in shown
    assert shown.count("no backups are scheduled") == 1


@pytest.mark.parametrize("pause_ms", ["0", "100"])
def test_verify_names_the_node_whose_data_differs(shard: Shard, pause_ms: str) -> None:
    a, _, c = shard.members
    assert marram(a, "verify").out.splitlines()[-1].count(":7379") == 3
    assert c.server is not None
    write_frame = c.server.replication.intake.write_frame

    def also_plant(frame: object) -> None:
        write_frame(frame)
        store.engine.apply(Batch(None, [put(0, b"planted", b"")]), store.last)

    store, c.server.replication.intake.write_frame = c.server.store, also_plant
    assert shard.ask(a, "SET", "k", "v") == OK
    done = marram(a, "verify", "--pause-writes-ms", pause_ms)
    assert done.code == 1 and "differs from that of node" in done.err
    assert "c:7379. Let a node of the majority lead" in done.err


def test_a_node_at_another_position_is_not_compared(shard: Shard) -> None:
    shard.network.cut("a", "c")
    assert shard.ask(shard.leader, "SET", "k", "v") == OK
    done = marram(shard.hosts["a"], "verify")
    equal, other, advice = done.out.splitlines()[-3:]
    assert done.code == 0 and equal.startswith("equal data") and "c:7379" not in equal
    assert other.startswith("not compared") and "c:7379: this server is at position" in other
    assert advice.endswith("add --pause-writes-ms")


def test_a_pause_lets_verify_compare_all_nodes_while_clients_write(shard: Shard) -> None:
    a, _, c = shard.members
    a.sync_ms, c.sync_ms = lambda: 15, lambda: 40
    shard.add_writers(4, pause_ms=5)
    shard.add_expiring_keys(pause_ms=20)
    shard.time.advance(300)
    shard.counters.outcomes.clear()  # the clients have found the leader
    assert marram(a, "verify", "--json").json["not_compared"]
    for host in shard.members:
        found = marram(host, "verify", "--json", "--pause-writes-ms", "300").json
        assert found["ok"] and not found["not_compared"], found
        # The command has ended without a word to the leader, as if it had been killed.
        written = shard.counters.outcomes["INCR", "OK"]
        shard.time.advance(400)
        assert shard.counters.outcomes["INCR", "OK"] > written
    assert {outcome for _, outcome in shard.counters.outcomes} == {"OK"}


def test_the_pause_has_a_limit_and_its_refusal_is_reported(shard: Shard) -> None:
    a = shard.hosts["a"]
    assert a.server is not None
    a.server.node.clients.pause = Mock(side_effect=CommandError("NOPERM no pause"))
    assert marram(a, "verify", "--pause-writes-ms", "5001").code == 2
    assert marram(a, "verify", "--pause-writes-ms", "5000").out.count("NOPERM") == 3


# -- "All is well" ---------------------------------------------------------------------------------


def test_two_voters_are_not_well_but_no_failure_either(shard: Shard) -> None:
    leader, *followers = shard.hosts.values()
    for host, last in zip(followers, ("no node may fail.\n", "All is well.\n"), strict=True):
        assert marram(leader, "cluster", "remove", shard.node_id(host).hex()).code == 0
        shard.time.advance(4000)
        done = marram(leader, "cluster", "status")
        assert done.code == 0 and done.out.endswith(last)


@pytest.mark.parametrize("limit", [("maxmemory", "1000000000"), ("maxclients", "99")])
def test_limits_that_differ_are_a_note(shard: Shard, limit: tuple[str, str]) -> None:
    for host in shard.members:
        assert shard.ask(host, "CONFIG", "SET", *limit) == OK
        done = marram(host, "cluster", "status")
        last = "All is well." if host.name == "c" else f"Note: {' is '.join(limit)} on node"
        assert done.code == 0 and done.out.splitlines()[-1].startswith(last)


def test_two_followers_that_do_not_reach_each_other_are_a_problem(shard: Shard) -> None:
    shard.network.cut("b", "c")
    shard.time.advance(4000)
    done = marram(shard.hosts["a"], "cluster", "status")
    assert done.code == 1 and "at b:7379, node" in done.out


@pytest.mark.parametrize("size", [1, 2, 3])
def test_with_fewer_than_three_voters_a_line_says_that_no_node_may_fail(size: int) -> None:
    with Shard(1) as shard:
        shard.found(size)
        for command in (("cluster", "status"), ("doctor",)):
            assert ("no node may fail" in marram(shard.hosts["a"], *command).out) == (size < 3)
