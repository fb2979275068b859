"""An elected group of whole nodes, without sockets: delays, cuts and power failures from seeds."""

from __future__ import annotations

import errno
import json
import random
from collections.abc import Iterator
from typing import Any

import pytest

from marram.cluster.encoding import encode_message
from marram.cluster.raft.election import Follow, StepDown
from marram.cluster.raft.member_messages import Reception
from marram.cluster.replication.credentials import NO_PROOF
from marram.errors import Corruption, InvalidArgument
from marram.foundation.protocol.frames import encode_ok
from marram.foundation.protocol.replies import OK
from marram.server.raft.peers import Peer
from marram.server.raft.problems import find_problems
from marram.server.raft.recover import recover
from marram.server.replication.record import write_ballot
from marram.server.sharding.broadcast import UNSENT_MAX
from tests.depth import deep
from tests.server.node.harness import PENDING, Client
from tests.server.node.replicas import Net, Wire
from tests.simulated.disk import MemoryEnv

NAMES = "abc"


@pytest.fixture
def net() -> Iterator[Net]:
    made = Net()
    yield made
    for world in made.worlds.values():
        world.store.close()


def membership(net: Net, name: str) -> Any:
    return net.worlds[name].node.member.membership


def leader(net: Net) -> str:
    """Who leads; "" for nobody."""
    return "".join([name for name in NAMES if membership(net, name).leads][:1])


def voters(net: Net) -> list[int]:
    """How many vote, as far as each member knows."""
    return [len(membership(net, name).roster.members.voters) for name in NAMES]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(deep(40)))
def test_a_joining_node_becomes_a_voter_soon_despite_delays(net: Net, seed: int) -> None:
    rng = random.Random(seed)
    net.delay_ms = lambda: int(rng.choice((0, 10, 100, 2000)) * rng.random())
    net.world("a", cluster="new")
    net.advance(rng.randrange(1, 500))
    for name in "bc":
        net.world(name, cluster="a")
        net.advance(rng.randrange(1, 5000))
    net.delay_ms = lambda: 0
    net.advance(15_000)
    assert voters(net) == [3, 3, 3]


def test_a_leader_that_is_removed_hands_over_and_leaves(net: Net) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    node = membership(net, "a").node_id
    assert net.worlds["a"].client()("CLUSTER", "REMOVE", node.hex()) == OK
    net.advance(5000)
    assert leader(net) in ("b", "c")
    assert node not in membership(net, leader(net)).roster.members.all_nodes
    assert "was removed" in membership(net, "a").trouble


def test_a_leader_whose_disk_fails_redirects_no_client_to_itself(net: Net) -> None:
    # Once: it named itself for ever, to clients and sentinels' clients alike.
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    assert leader(net) == "a"
    net.worlds["a"].break_disk()
    net.advance(5000)
    assert leader(net) in ("b", "c")
    client = net.worlds["a"].client()
    for words in (("GET", "k"), ("SET", "k", "v")):  # some clients leave a node only at a MOVED
        assert client.error(*words) in ("MOVED 7629 b:7379", "MOVED 7629 c:7379")
    assert client("ROLE")[0] == b"slave"
    for name in "bc":
        net.stop(name)
    net.advance(1000)
    assert client.error("GET", "k").startswith("CLUSTERDOWN the store failed")
    assert client.error("SET", "k", "v").startswith("MISCONF the store failed")


def test_a_follower_whose_disk_fails_makes_clients_ask_another_node_for_the_leader(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It misses all later elections, so it would name a former leader, and publish no switch."""
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    world, dismissals = net.worlds["b"], []
    monkeypatch.setattr(world.node.replication.hooks, "dismiss", lambda: dismissals.append(1))
    world.store.group_commit.fail(OSError("the disk has failed"))
    net.advance(1000)
    client = world.client()
    assert client("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") is None
    assert client("SENTINEL", "MASTERS") == []
    assert client.error("CLUSTER", "SLOTS").startswith("CLUSTERDOWN")
    assert len(dismissals) == 1


def test_a_member_without_room_for_the_epoch_redirects_and_follows_once_it_has_room(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    full, former, heir = net.worlds["a"], membership(net, "a"), membership(net, "b")
    dismissals: list[None] = []
    monkeypatch.setattr(former.replication.hooks, "dismiss", lambda: dismissals.append(None))

    def write_unless_full(env: Any, *arguments: Any) -> None:
        if env is full.store.env:
            raise OSError(errno.ENOSPC, "No space left on device")
        write_ballot(env, *arguments)

    with monkeypatch.context() as patch:
        patch.setattr("marram.server.raft.membership.write_ballot", write_unless_full)
        full.client()("CLUSTER", "HANDOVER", heir.node_id.hex())
        net.advance(5000)
        assert leader(net) == "b"
        assert not heir.is_followed_by(former.node_id)
        assert full.client().error("SET", "k", "v").startswith("MOVED")
        assert dismissals  # so that clients of Redis Sentinel look for the leader
        problems = find_problems(former, [])
        assert "upstream_down" in [problem.reason for problem in problems]
    epoch = heir.epoch
    net.advance(2000)
    assert (leader(net), heir.epoch) == ("b", epoch)
    assert full.store.last == net.worlds["b"].store.last


def test_commands_resume_after_a_failed_leadership_transfer(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    client, other = net.worlds["a"].client(), net.worlds["a"].client()
    monkeypatch.setattr(
        membership(net, "a").election, "transfer_leadership", lambda member: []
    )  # it is lost
    assert client("CLUSTER", "HANDOVER") is PENDING
    assert other("SET", "k", "v") is PENDING
    net.advance(2000)
    assert client.result().text == "ERR no other node took over in time: this server still leads"
    assert other.result() == OK


def test_a_member_follows_again_only_after_all_earlier_links_have_ended(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    net.world("a", cluster="new")
    net.world("b", cluster="a")
    net.advance(5000)
    follower, part = membership(net, "b"), net.worlds["b"].node.replication
    ends: list[Any] = []
    monkeypatch.setattr(part, "step_down", ends.append)
    begun: list[Any] = []
    monkeypatch.setattr(part, "begin_following", lambda *where: begun.append(where))
    for _ in range(2):
        follower._step([StepDown()])
    follower._step([Follow(membership(net, "a").node_id, follower.epoch)])
    ends.pop()()
    assert not begun
    ends.pop()()
    assert begun


def test_a_member_that_was_removed_while_it_was_away_is_notified(net: Net) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    gone = membership(net, "b").node_id.hex()
    net.stop("b")
    assert net.worlds["a"].client()("CLUSTER", "REMOVE", gone) == OK
    net.advance(5000)
    client = net.world("b", machine=net.worlds["b"].machine).client()
    net.advance(5000)
    (problem,) = json.loads(client("CLUSTER", "STATUS"))["problems"]
    assert "this node was removed" in problem


def test_a_member_that_a_recovered_shard_left_behind_can_join_it(net: Net) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    for name in "abc":
        net.stop(name)
    machines = {name: net.worlds.pop(name).machine for name in "abc"}
    recover(machines["a"], "/data", is_sure=True)
    net.world("a", machine=machines["a"])
    net.world("b", machine=machines["b"])
    net.advance(5000)
    assert "Delete the file `member`" in membership(net, "b").trouble
    net.stop("b")
    for name in "bc":
        machines[name].remove("/data/member")
        net.world(name, cluster="a", machine=machines[name])
    net.advance(5000)
    assert voters(net) == [3, 3, 3]


def test_a_server_that_cannot_join_has_an_id_and_says_why(net: Net) -> None:
    net.world("a", cluster="new").client()("SET", "k", "v")
    net.world("b").client()("SET", "other", "v")
    client = net.restart("b", cluster="a").client()
    net.advance(2000)
    assert client("CLUSTER", "MYID") == membership(net, "b").node_id.hex().encode() + b"0" * 8
    (problem,) = json.loads(client("CLUSTER", "STATUS"))["problems"]
    assert problem.startswith("this server has not joined its shard yet: its directory has an")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(deep(20)))
def test_acknowledged_writes_survive_the_failure_of_any_node(net: Net, seed: int) -> None:
    rng = random.Random(seed)
    net.world("a", cluster="new")
    net.world("b", cluster="a")
    net.world("c", cluster="a")
    net.advance(5000)
    assert voters(net) == [3, 3, 3]
    net.delay_ms = lambda: int(rng.choice((0, 0, 10, 300)) * rng.random())
    kept: dict[str, str] = {}
    for number in range(40):
        name = rng.choice(NAMES)
        what = rng.random()
        if what < 0.15:
            net.crash(name, rng.random(), seed + number)
        elif what < 0.3:
            net.cut(net.worlds[name], net.worlds[rng.choice(NAMES.replace(name, ""))])
        elif what < 0.6:
            net.heal()
        at = leader(net)
        if at:
            part, client = membership(net, at), net.worlds[at].client()
            epoch, key = part.epoch, f"k{rng.randrange(9)}"
            client("SET", key, str(number))
            net.advance(rng.randrange(100, 1000))
            is_told = client.reply_position <= net.worlds.get(at, client.world).store.committed
            kept.pop(key, None)  # a write in doubt may be there, too
            if is_told and part.leads and part.epoch == epoch:
                kept[key] = str(number)
        else:
            net.advance(rng.randrange(100, 3000))
    net.heal()
    net.delay_ms = lambda: 0
    net.advance(15_000)
    assert leader(net)
    client = net.worlds[leader(net)].client()
    assert {key: client("GET", key) for key in kept} == {k: v.encode() for k, v in kept.items()}
    assert len({net.worlds[name].store.last for name in NAMES}) == 1
    assert len(kept) > 2


@pytest.mark.slow
@pytest.mark.parametrize("moved", ["c", "bc", "ab", "abc"])
@pytest.mark.parametrize("newest", "abc")
def test_members_that_restart_at_other_addresses_find_each_other(
    net: Net, moved: str, newest: str
) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    for name in sorted(NAMES, key=lambda each: each == newest):  # the last one has the most
        net.stop(name)
        net.advance(3000)
    disks = {name: net.worlds[name].machine for name in NAMES}
    places = {name: chr(ord(name) + 3) if name in moved else name for name in NAMES}
    strangers = []
    for name in moved:  # other groups have their addresses now
        world = net.world(name, cluster="new", machine=MemoryEnv(seed=ord(name) + 100))
        strangers.append(world.client())
        strangers[-1]("SUBSCRIBE", "news")
    for name, place in places.items():
        contact = "new" if name == "a" else places["a"]
        net.world(place, cluster=contact, machine=disks[name])
    net.advance(10_000)
    parts = [membership(net, place) for place in places.values()]
    (first,) = [part for part in parts if part.leads]
    assert {part.leader for part in parts} == {first.node_id}
    assert [len(part.roster.members.voters) for part in parts] == [3, 3, 3]
    told = {part.node_id: part.replication.address for part in parts}
    assert [part.roster.addresses for part in parts] == [told] * 3
    for place in places.values():
        net.worlds[place].client()("PUBLISH", "news", "for this group")
    net.settle()
    assert all(len(stranger.messages) <= 1 for stranger in strangers)


def test_a_node_that_skips_the_challenge_is_not_believed(net: Net) -> None:
    world = net.world("a", cluster="new", password=b"secret")
    near, far = Wire(net, world), Wire(net, world)
    near.peer = far
    peer = Peer(membership(net, "a"), membership(net, "a"), "b:1001")
    peer.connected(near)
    reception = Reception(NO_PROOF, membership(net, "a").shard_id, b"n" * 16, True, "")
    peer.received(encode_ok(encode_message(reception)))
    assert (peer.node_id, peer.is_open, membership(net, "a").is_removed) == (b"", False, False)


def test_a_store_with_keys_cannot_begin_a_shard_among_others(net: Net) -> None:
    """It would own no slots, and its keys would be unreachable."""
    net.world("a", cluster="new")
    alone = net.world("b")
    alone.client()("SET", "k", "v")
    net.stop("b")
    with pytest.raises(InvalidArgument, match="holds keys"):
        net.world("b", cluster="new", beside="a", machine=alone.machine)


def test_a_node_of_a_cluster_refuses_a_role_from_an_operator(net: Net) -> None:
    net.world("a", cluster="new")
    client = net.world("b", cluster="a").client()
    net.advance(3000)
    for words in (("NO", "ONE"), ("other", 7381)):
        assert "elect their leader" in client.error("REPLICAOF", *words)
    assert "which is at a:7379" in client.error("CLUSTER", "HANDOVER")


@pytest.mark.parametrize("text", [b"[]", b'{"epoch": 3}', b'{"epoch": 3, "node": "?", "vote": ""}'])
def test_a_node_whose_vote_is_damaged_does_not_start(net: Net, text: bytes) -> None:
    """It could vote twice in one epoch."""
    machine = net.world("a", cluster="new").machine
    net.stop("a")
    machine.put_file("/data/member", text)
    with pytest.raises(Corruption, match="/data/member"):
        net.world("a", cluster="new", machine=machine)
    assert machine.contents("/data/member") == text


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"options": {"durability": "none"}}, "needs durability sync"),
        ({"of": "b"}, "must not have --replica-of"),
    ],
)
def test_a_node_does_not_restart_with_options_that_could_lose_committed_writes(
    net: Net, given: dict[str, Any], why: str
) -> None:
    net.world("a", cluster="new")
    with pytest.raises(InvalidArgument, match=why):
        net.restart("a", **given)


def test_the_only_voter_keeps_leading_when_asked_to_hand_over(net: Net) -> None:
    client = net.world("a", cluster="new").client()
    net.advance(1000)
    assert "no other voter" in client.error("CLUSTER", "HANDOVER")
    assert client("CLUSTER", "HANDOVER", membership(net, "a").node_id.hex()) == OK
    assert client("SET", "k", "v") == OK


def subscribers_at_a_follower(net: Net) -> list[Client]:
    """Return two subscribers of notifications at b, and one of other channels."""
    clients = [net.worlds["b"].client() for _ in range(3)]
    clients[0]("SUBSCRIBE", "__keyevent@0__:set")
    clients[1]("PSUBSCRIBE", "__key*")
    clients[2]("SUBSCRIBE", "news")
    return clients


@pytest.mark.parametrize("trouble", ["cut off", "healed", "connection lost", "not reading"])
def test_a_follower_disconnects_the_subscribers_that_may_have_missed_a_notification(
    net: Net, trouble: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    net.world("a", cluster="new")
    for name in "bc":
        net.world(name, cluster="a")
    net.advance(5000)
    writer, clients = net.worlds["a"].client(), subscribers_at_a_follower(net)
    writer("CONFIG", "SET", "notify-keyspace-events", "EA")
    writer("SET", "k", "v")
    net.advance(5000)
    assert [(len(each.messages), each.closed) for each in clients[:2]] == [(2, False)] * 2
    reached = membership(net, "a").mesh.reached()
    (peer,) = [each for each in reached if each.node_id == membership(net, "b").node_id]
    if trouble == "connection lost":
        peer.close("it broke")
    elif trouble == "not reading":
        monkeypatch.setattr(peer, "unsent_bytes", lambda: UNSENT_MAX)
    else:
        for name in "ac":
            net.cut(net.worlds["b"], net.worlds[name])
    if trouble == "healed":
        net.advance(20_000)
        clients = subscribers_at_a_follower(net)
    writer("SET", "k", "v")
    if trouble == "healed":
        net.heal()
    net.advance(5000)
    assert [each.closed for each in clients] == [True, True, False]
