"""A removed node stays so, whatever options it is started with (rule removed-node-stays-out)."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from marram.errors import InvalidArgument
from marram.foundation.env.layout import MEMBER, NEW_MEMBER, put_in_place, write_new
from marram.foundation.protocol.replies import OK
from marram.server.raft.recover import recover
from marram.storage.tools.backup import backup
from tests.server.node.replicas import Net
from tests.simulated.disk import MemoryEnv

pytestmark = pytest.mark.slow

REMOVED = "this node was removed from its cluster: shard"


@pytest.fixture
def net() -> Iterator[Net]:
    """A founder "a" with a key, and "b" and "c", which joined it."""
    made = Net()
    made.world("a", cluster="new").client()("SET", "k", "old")
    for name in "bc":
        made.world(name, cluster="a")
    made.advance(5000)
    yield made
    for world in made.worlds.values():
        world.store.close()


def membership(net: Net, name: str) -> Any:
    return net.worlds[name].node.member.membership


def leader(net: Net, names: str = "abc") -> str:
    """The name of the leader; "" if there is none."""
    return "".join([name for name in names if membership(net, name).leads][:1])


def remove(net: Net, name: str) -> bytes:
    """Have the leader remove a member; its id."""
    node: bytes = membership(net, name).node_id
    assert net.worlds[leader(net)].client()("CLUSTER", "REMOVE", node.hex()) == OK
    net.advance(5000)
    return node


def check_removed(net: Net, name: str) -> None:
    """It serves nothing, and says why everywhere; the others go on without it."""
    world, part = net.worlds[name], membership(net, name)
    client = world.client()
    assert not part.leads
    assert client("READONLY") == OK
    for words in (("GET", "k"), ("SET", "k", "new"), ("DBSIZE",), ("EVAL", "return 1", "1", "k")):
        error = client.error(*words)
        # As long as it knows the leader it sends clients there, but for those that read here.
        is_sent_on = words[0] in ("SET", "EVAL") and error.startswith("MOVED ") and part.leader
        assert is_sent_on or error.startswith(f"CLUSTERDOWN {REMOVED}"), words
    status = json.loads(client("CLUSTER", "STATUS"))
    assert not status["healthy"]
    assert [REMOVED in problem for problem in status["problems"]] == [True]
    assert client.error("CLUSTER", "SLOTS").startswith("CLUSTERDOWN")
    assert REMOVED in (world.node.replication.read_refusal)
    others = "".join(each for each in "abc" if each != name)
    assert part.node_id not in membership(net, leader(net, others)).roster.members.all_nodes


def write_as_first_release(env: MemoryEnv) -> None:
    """Make the record of a member one of e141d5a's."""
    file = env.open(f"/data/{MEMBER}")
    fields = json.loads(file.read(4096, 0))
    file.close()
    kept = {name: fields[name] for name in ("node", "epoch", "vote")}
    write_new(
        env,
        f"/data/{NEW_MEMBER}",
        lambda file: json.dumps({**kept, "file": file.identity()}).encode(),
    )
    put_in_place(env, "/data", NEW_MEMBER, MEMBER)


@pytest.mark.parametrize("recorded_by", ["this release", "the first release"])
@pytest.mark.parametrize(("name", "contact"), [("a", "new"), ("a", ""), ("b", "a"), ("b", "")])
def test_a_removed_node_stays_removed_when_restarted_with_its_old_options(
    net: Net, name: str, contact: str, recorded_by: str
) -> None:
    remove(net, name)
    check_removed(net, name)
    for _ in range(2):
        net.stop(name)
        if recorded_by == "the first release":
            write_as_first_release(net.worlds[name].machine)
        net.world(name, cluster=contact, machine=net.worlds[name].machine)
        net.advance(5000)
        assert not membership(net, name).leader
        check_removed(net, name)


@pytest.mark.parametrize("recorded_by", ["this release", "the first release"])
@pytest.mark.parametrize(("name", "contact"), [("a", "new"), ("b", "a")])
@pytest.mark.parametrize("is_down", [True, False])
def test_a_node_that_was_away_learns_of_its_removal_from_any_member_that_it_reaches(
    net: Net, name: str, contact: str, is_down: bool, recorded_by: str
) -> None:
    others = "".join(each for each in "abc" if each != name)
    away = net.worlds[name]
    if is_down:
        net.stop(name)
    else:
        for other in others:
            net.cut(away, net.worlds[other])
    net.advance(5000)
    node = membership(net, name).node_id
    assert net.worlds[leader(net, others)].client()("CLUSTER", "REMOVE", node.hex()) == OK
    net.advance(5000)
    if is_down:
        if recorded_by == "the first release":
            write_as_first_release(away.machine)
        away = net.world(name, cluster=contact, machine=away.machine)
        for other in others:
            net.cut(away, net.worlds[other])
        net.advance(10_000)
    assert not membership(net, name).leads  # alone it is no majority
    assert away.client().error("SET", "k", "new").startswith("CLUSTERDOWN")
    (follower,) = [each for each in others if each != leader(net, others)]
    net.heal()
    net.cut(away, net.worlds[leader(net, others)])
    net.advance(5000)
    check_removed(net, name)
    net.heal()
    net.stop(follower)  # it takes both of those that are left: a removed node's vote is none
    net.restart(name, cluster=contact)
    net.advance(10_000)
    assert leader(net, others.replace(follower, "")) == ""
    net.world(follower, machine=net.worlds[follower].machine)
    net.advance(5000)
    check_removed(net, name)


@pytest.mark.parametrize("contact", ["new", "b"])
def test_a_removed_node_starts_again_on_purpose_under_another_id(net: Net, contact: str) -> None:
    before = remove(net, "a")
    net.stop("a")
    machine = net.worlds["a"].machine
    machine.remove(f"/data/{MEMBER}")
    client = net.world("a", cluster=contact, machine=machine).client()
    net.advance(10_000)
    part = membership(net, "a")
    assert part.node_id != before
    if contact == "new":
        assert client("SET", "k", "alone") == OK
        assert part.shard_id != membership(net, "b").shard_id
    else:
        assert len(membership(net, "b").roster.members.voters) == 3
        assert part.shard_id == membership(net, "b").shard_id
    assert net.worlds[leader(net, "bc")].client()("GET", "k") == b"old"


def test_a_removed_founder_sends_new_nodes_to_the_others(net: Net) -> None:
    remove(net, "a")
    net.restart("a", cluster="new")
    net.world("d", cluster="a")
    net.advance(10_000)
    assert membership(net, "d").shard_id == membership(net, "b").shard_id
    assert len(membership(net, "b").roster.members.voters) == 3


def test_a_restored_backup_begins_a_cluster_and_disturbs_no_other(net: Net) -> None:
    """Also where members of the one that goes on ask at its address."""
    backup(net.worlds["a"].store, "/restored")
    machine = net.worlds["a"].machine
    net.stop("a")
    net.advance(3000)
    restored = MemoryEnv(seed=99)
    copy(machine, "/restored", restored, "/data")
    client = net.world("a", cluster="new", machine=restored).client()
    net.advance(3000)
    assert client("GET", "k") == b"old"
    for name in "bc":
        net.restart(name, cluster="a")
    net.advance(10_000)
    assert leader(net, "bc")
    assert client("SET", "k", "other") == OK
    assert net.worlds[leader(net, "bc")].client()("GET", "k") == b"old"


def copy(source: MemoryEnv, old: str, target: MemoryEnv, new: str) -> None:
    """The files of a directory, on another machine."""
    target.make_dir(new)
    for name in source.list_dir(old):
        file = source.open(f"{old}/{name}")
        made = target.open(f"{new}/{name}", write=True, create=True)
        made.write(file.read(file.size(), 0), 0)
        made.sync()


def test_a_founder_whose_directory_was_copied_begins_no_second_cluster(net: Net) -> None:
    net.stop("a")
    moved = MemoryEnv(seed=99)
    moved.open("/another", write=True, create=True)  # so that the numbers of files differ
    copy(net.worlds["a"].machine, "/data", moved, "/data")
    with pytest.raises(InvalidArgument, match="whose cluster has other nodes: start it with"):
        net.world("a", cluster="new", machine=moved)
    net.worlds["a"].store.close()
    net.world("a", cluster="b", machine=moved)
    net.advance(10_000)
    assert membership(net, "a").shard_id == membership(net, "b").shard_id


def test_recover_refuses_a_removed_node(net: Net) -> None:
    remove(net, "a")
    for name in "ab":
        net.stop(name)
    with pytest.raises(InvalidArgument, match=f"cannot be used for a recovery: {REMOVED}"):
        recover(net.worlds["a"].machine, "/data", is_sure=False)
    recover(net.worlds["b"].machine, "/data", is_sure=True)
    net.world("b", cluster="a", machine=net.worlds["b"].machine)
    net.advance(5000)
    assert leader(net, "b")
    # The one that the repair left behind stays away, also if the repaired group is down.
    assert REMOVED in membership(net, "c").trouble
    net.stop("b")
    net.restart("c", cluster="a")
    net.advance(5000)
    assert REMOVED in membership(net, "c").trouble


def test_the_founder_of_a_shard_among_others_stays_removed() -> None:
    net = Net()
    net.world("a", cluster="new")
    net.world("d", cluster="new", beside="a")
    for name in "ef":
        net.world(name, cluster="d")
    net.advance(5000)
    client = net.worlds["d"].client()
    client("CLUSTER", "TAKE", "0-99")
    net.advance(5000)
    assert client("CLUSTER", "REMOVE", membership(net, "d").node_id.hex()) == OK
    net.advance(5000)
    net.stop("d")
    client = net.world("d", cluster="new", beside="a", machine=net.worlds["d"].machine).client()
    net.advance(5000)
    assert REMOVED in membership(net, "d").trouble
    here = next(f"k{n}" for n in range(10**6) if client("CLUSTER", "KEYSLOT", f"k{n}") < 100)
    assert client.error("SET", here, "v").startswith(f"CLUSTERDOWN {REMOVED}")
    assert len(membership(net, "a").shard.connections.shard_ids()) == 1
    for world in net.worlds.values():
        world.store.close()


@pytest.mark.parametrize("name", "ab")
@pytest.mark.parametrize("is_down", [True, False])
def test_a_voter_that_the_majority_needs_is_not_removed(net: Net, name: str, is_down: bool) -> None:
    if is_down:
        net.stop("c")
    else:
        net.cut(net.worlds["a"], net.worlds["c"])
    net.advance(7000)
    node = membership(net, name).node_id.hex()
    assert "no majority" in net.worlds["a"].client().error("CLUSTER", "REMOVE", node)
    remove(net, "c")
    remove(net, name)
    assert leader(net, "ab") == "ab".replace(name, "")
