"""The guards of the commands that lose data, and the problems that span several shards."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

import marram
from marram.api.client.url import parse_address
from marram.api.locks.keys import FLOOR, counter_of
from marram.cli.cluster import lost_shards, rebalance, status
from marram.cli.cluster.lost_shards import check_drained
from marram.foundation.coding.slots import slot_of
from marram.foundation.env import posix_env
from marram.foundation.protocol.replies import OK
from marram.server.node.features.definitions import Versioning
from marram.server.sharding import slot_migration
from marram.server.sharding.exchange import Exchange
from marram.storage.tools.backup import backup
from tests.api.client.spread import (
    address_of,
    await_groups,
    await_rest,
    await_voters,
    group,
    take,
    two_groups,
)
from tests.cli.running import Cli
from tests.server.serving import Running, serving
from tests.storage.bucket.folders import periodic_backups
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow

LOW, HIGH = b"b", b"k1"  # keys of the second and the first of two_groups()


@pytest.fixture
def cli(monkeypatch: pytest.MonkeyPatch, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.fixture
def shards(tmp_path: Path) -> Iterator[tuple[Running, Running]]:
    with two_groups(tmp_path) as (first, second):
        with marram.connect(f"marram://{address_of(first)}") as db:
            db.put_many({LOW: b"v", HIGH: b"v"})
        yield first, second


def ask(node: Running, *words: str) -> Any:
    with node.connect() as client:
        return client.ask(*map(str.encode, words))


def id_of(node: Running) -> str:
    return json.loads(ask(node, "CLUSTER", "STATUS"))["groups"][0]["id"]


def copy_of(node: Running, directory: Path) -> Path:
    backup(node.server.store, str(directory))
    return directory


def reasons(cli: Cli, node: Running) -> list[str]:
    done = cli("cluster", "status", "--connect", address_of(node), "--json")
    return [each["reason"] for each in json.loads(done.out)["details"]]


# -- recover ---------------------------------------------------------------------------------------


def test_a_backup_is_recovered_only_once_its_shard_is_down(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    restored = tmp_path / "restored/data"
    said = cli.ok("restore", copy_of(second, tmp_path / "backup"), "--dir", restored)
    assert "one shard of a cluster, with 8192 of 16384 slots" in said
    assert "is not lost: its node at" in cli("cluster", "recover", "--dir", restored, "--yes").error
    assert cli("cluster", "recover", "--dir", restored, "--replaces", "ab").code == 2
    ask(second, "CONFIG", "SET", "requirepass", "other")
    assert "cannot be asked" in cli("cluster", "recover", "--dir", restored, "--yes").error
    with marram.connect(f"marram://{address_of(first)}") as db:
        second.stop()
        assert "loses the shard's writes" in cli.ok("cluster", "recover", "--dir", restored)
        assert not (restored / "member").exists()
        cli.ok("cluster", "recover", "--dir", restored, "--yes")
        with group(restored.parent, first):  # at other addresses, which the open handle finds
            assert db.get_many([LOW, HIGH]) == [b"v", b"v"]


def test_no_command_takes_a_shards_backup_for_the_whole_store(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    copy = copy_of(shards[1], tmp_path / "backup")
    for words in ["get", HIGH.decode()], ["scan"], ["queue", "list"]:
        assert "only one of several shards" in cli(*words, "--dir", copy).error
    assert "only one of several shards" in cli("migrate", copy, "--dir", tmp_path / "new").error
    dumped = cli("dump", "--dir", copy)
    assert (dumped.code, json.loads(dumped.out)["key"]) == (0, LOW.decode())
    assert b"with 8192 of 16384 slots" in dumped.err
    cli.ok("stats", "--dir", copy)


def test_a_new_shard_does_not_take_over_the_bucket_of_another(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    url = f"file://{tmp_path}/bucket"
    options = {"backup_to": url, "restore_from": url, "frame_port": 0}
    with serving(tmp_path / "a", cluster="new", **options) as first:
        contact = address_of(first, "frame")
        await_rest(first)
        until(lambda: [*(tmp_path / "bucket").glob("copies/[0-9]*")], "the first upload")
    uploaded = sorted((tmp_path / "bucket").rglob("*"))
    with (
        pytest.raises(marram.InvalidArgument, match="a bucket URL of its own"),
        serving(tmp_path / "b", cluster=contact, shard="new", **options),
    ):
        pass
    assert sorted((tmp_path / "bucket").rglob("*")) == uploaded


def test_a_backup_is_refused_while_its_shard_runs_on_other_nodes(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    copy, old = copy_of(second, tmp_path / "backup"), address_of(second)
    with group(tmp_path / "new", second, joins=True) as new:
        await_groups(new, 2)
        assert cli("cluster", "replace", "--connect", old, old, address_of(new)).code == 0
        until(lambda: address_of(new) in ask(first, "CLUSTER", "NODES").decode(), "gossip")
        second.stop()
        refusal = cli("cluster", "recover", "--dir", copy, "--yes").error
        assert f"its node at {address_of(new)} answers" in refusal


def test_recover_says_if_it_could_not_check_that_a_backups_shard_is_lost(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    recover = "cluster", "recover", "--dir", copy_of(second, tmp_path / "backup")
    warning = b"nothing could be checked"
    second.stop()
    assert warning not in cli(*recover).err
    first.stop()
    with group(tmp_path / "stranger") as stranger:
        for more in ([], ["--json"], ["--connect", address_of(stranger)], ["--yes"]):
            done = cli(*recover, *more)
            assert done.code == 0
            assert warning in done.err and b"--connect" in done.err


def test_the_node_that_connect_names_is_asked_although_it_announces_another_address(
    cli: Cli, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """As through a tunnel, or from outside a container's network."""
    monkeypatch.setattr(lost_shards, "_addresses", lambda announced: [])
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        _, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)
        last.stop()
        for data in (copy_of(first, tmp_path / "backup"), tmp_path / "c/data"):
            done = cli("cluster", "recover", "--dir", data, "--connect", address_of(first), "--yes")
            assert "is not lost" in done.error


def test_a_survivor_is_not_recovered_unchecked(cli: Cli, tmp_path: Path) -> None:
    recover = "cluster", "recover", "--dir", tmp_path / "c/data", "--yes"
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        second, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)
        last.stop()
        for node in (first, second):
            ask(node, "CONFIG", "SET", "requirepass", "secret")
        assert "cannot be asked" in cli(*recover).error
    with patch.object(lost_shards, "_addresses", lambda at: [f"0.0.0.0:{first.address()[1]}"]):
        assert "add --force" in cli(*recover).error
        assert b"nothing could be checked" in cli(*recover, "--force").err


def test_a_survivor_with_only_wildcard_addresses_needs_connect_or_force(
    cli: Cli, tmp_path: Path
) -> None:
    trial = "cluster", "recover", "--dir", tmp_path / "c/data"
    addresses = lost_shards._addresses

    def as_wildcards(announced: Iterable[str]) -> list[str]:
        return [at.replace("127.0.0.1", "0.0.0.0") for at in addresses(announced)]

    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        second, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)
        last.stop()
        assert not cli(*trial).err
        assert "leads it" in cli(*trial, "--yes", "--force").error
        stack.enter_context(patch.object(lost_shards, "_addresses", as_wildcards))
        before, connect = cli(*trial), ("--connect", address_of(first))
        assert before.code == 0 and b"will be refused" in before.err
        assert "only by addresses such as 0.0.0.0" in cli(*trial, "--yes").error
        assert cli(*trial).text == before.text and not cli(*trial, *connect).err
        assert "leads it" in cli(*trial, "--yes", *connect).error
        copy = copy_of(first, tmp_path / "backup")
        for node in (second, first):
            node.stop()
        assert cli("cluster", "recover", "--dir", copy, "--yes").code == 0
        assert cli(*trial, "--yes", "--force").code == 0
        assert cli(*trial, "--yes").code == 0, "a shard's only node has no other node to ask"


def test_a_recovered_survivor_goes_on_with_its_folder_of_backups(cli: Cli, tmp_path: Path) -> None:
    data, folder = tmp_path / "data", tmp_path / "backups"
    with group(tmp_path) as node:
        until(lambda: ask(node, "SET", "k", "v") == OK, "a leader")
    cli.ok("backup", "--dir", data, "--add", folder)
    cli.ok("cluster", "recover", "--dir", data, "--yes")
    cli.ok("backup", "--dir", data, "--add", folder)
    assert len(periodic_backups(posix_env(), str(folder))) == 1


def test_a_backup_with_moves_that_a_recovery_has_undone_takes_no_live_slots(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    old = [copy_of(node, tmp_path / name / "data") for name, node in zip("ab", shards, strict=True)]
    again = copy_of(shards[1], tmp_path / "again/data")
    take(shards[1], range(8192, 16384))
    newer = copy_of(shards[1], tmp_path / "newer/data")
    for node in shards:
        node.stop()
    for directory in old:
        assert cli("cluster", "recover", "--dir", directory, "--yes").code == 0
    with group(tmp_path / "a") as first:
        with group(tmp_path / "b", first) as second:
            await_rest(first, second)
            lost = id_of(second)
        ask(first, "SET", HIGH.decode(), "live")
        recover = "cluster", "recover", "--yes", "--replaces", lost
        at = "--connect", address_of(first)
        assert "moves of 8192 slots" in cli(*recover, *at, "--dir", newer).error
        assert "no running node knows shard" in cli(*recover, "--dir", newer).error
        cli.ok(*recover, *at, "--dir", again)
        with group(again.parent, first) as second:
            await_rest(first, second)
            with marram.connect(f"marram://{address_of(first)}") as db:
                assert db.get_many([LOW, HIGH]) == [b"v", b"live"]


def test_a_superseded_backup_names_its_heir_once_it_is_given_a_peer(
    cli: Cli, tmp_path: Path
) -> None:
    """The other shard ignores it, and it has no address of that one."""

    def recover(name: str, *more: str) -> None:
        assert (
            cli("cluster", "recover", "--yes", "--dir", tmp_path / name / "data", *more).code == 0
        )

    with two_groups(tmp_path) as (first, second):
        ask(second, "SET", LOW.decode(), "v")
        copy_of(second, tmp_path / "old/data")
        second.stop()
        recover("two")
        with group(tmp_path / "two", first) as heir, group(tmp_path / "three", first) as third:
            await_rest(first, heir, third)
            take(third, range(8192, 16384))
            await_rest(first, heir, third)
            cli.ok("cluster", "remove", "--connect", address_of(third), id_of(first))
            await_rest(heir, third)
            lost = id_of(heir)
    recover("old")
    recover("three")
    with group(tmp_path / "old") as old, group(tmp_path / "three", old) as third:
        until(lambda: all("catching_up" in reasons(cli, n) for n in (old, third)), "both to wait")
        old.stop()
        with group(tmp_path / "old", third) as again:
            show = "cluster", "status", "--connect", address_of(again)
            until(lambda: f"--replaces {lost}" in cli(*show).text, "the heir's name")
        recover("old", "--replaces", lost, "--connect", address_of(third))
        with group(tmp_path / "old", third) as again:
            await_rest(again, third)
            assert ask(again, "GET", LOW.decode()) == b"v"


def test_a_survivor_is_not_recovered_while_its_shard_has_a_leader(cli: Cli, tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        _, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)
        last.stop()
        assert "leads it" in cli("cluster", "recover", "--dir", tmp_path / "c/data", "--yes").error


def test_a_survivor_is_not_recovered_while_a_node_that_it_does_not_know_leads(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    with group(tmp_path / "absent", second, joins=True) as absent:
        await_groups(absent, 2)
        until(lambda: reasons(cli, second) == ["one_voter"], "the node to join")
    with group(tmp_path / "new", second, joins=True) as new:
        await_groups(new, 2)
        old = address_of(second)
        assert cli("cluster", "replace", "--connect", old, old, address_of(new)).code == 0
        until(lambda: address_of(new) in ask(first, "CLUSTER", "NODES").decode(), "gossip")
        second.stop()
        for more in ([], ["--connect", address_of(first)]):
            done = cli("cluster", "recover", "--dir", tmp_path / "absent/data", "--yes", *more)
            assert f"the node at {address_of(new)} leads it" in done.error


def test_a_shard_is_not_recovered_twice(cli: Cli, tmp_path: Path) -> None:
    """Both would serve all slots, and a handle would take both for its cluster."""
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        for node in [stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc"]:
            await_voters(node, 3)
        copy, port = copy_of(first, tmp_path / "backup"), first.address()[1]
    recover = "cluster", "recover", "--yes", "--dir"
    cli.ok(*recover, tmp_path / "a/data")
    with serving(tmp_path / "a", resp_port=port, frame_port=0) as heir:
        assert "stop its server first" in cli(*recover, tmp_path / "a/data").error
        for data in (tmp_path / "b/data", copy):
            assert f"shard {id_of(heir)[:8]} has replaced it" in cli(*recover, data).error


@pytest.mark.parametrize("is_forced", [False, True])
def test_a_shard_that_was_removed_is_not_recovered(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running], is_forced: bool
) -> None:
    first, second = shards
    copy = copy_of(second, tmp_path / "backup")
    remove = "cluster", "remove", "--connect", address_of(first), id_of(second)
    take(first, range(8192))
    await_rest(first, second)
    second.stop()
    cli.ok(*remove, *["--force", "--yes"] * is_forced)
    why = "given up already" if is_forced else "was removed"
    assert why in cli("cluster", "recover", "--dir", copy, "--yes").error


def test_recover_advises_to_restore_a_folder_of_backups(cli: Cli, tmp_path: Path) -> None:
    (tmp_path / "backups/monday").mkdir(parents=True)
    assert "`marram restore" in cli("cluster", "recover", "--dir", tmp_path / "backups").error


def test_a_recovery_is_refused_if_the_node_to_ask_does_not_answer(cli: Cli, tmp_path: Path) -> None:
    with group(tmp_path) as node:
        at = "--connect", address_of(node)
    done = cli("cluster", "recover", "--dir", tmp_path / "data", *at, "--yes")
    assert "no node of a cluster answers" in done.error


# -- remove ----------------------------------------------------------------------------------------


def test_a_shard_is_given_up_only_if_it_is_down_and_the_operator_confirms(
    cli: Cli, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    force = "cluster", "remove", "--connect", address_of(first), id_of(second), "--force"
    assert "is not lost: its node at" in cli(*force, "--yes").error
    ask(second, "CONFIG", "SET", "requirepass", "other")
    assert "cannot be asked" in cli(*force, "--yes").error
    second.stop()
    assert "--force gives them up" in cli(*force[:-1]).error
    for answer in (b"", b"n\n"):
        declined = cli(*force, stdin=answer)
        assert declined.code != 0
        assert "All keys in the 8192 slots" in declined.text
    assert reasons(cli, first) == ["shard_down"]
    cli.ok(*force, stdin=b"y\n")
    with marram.connect(f"marram://{address_of(first)}") as db:
        assert db.get_many([LOW, HIGH]) == [None, b"v"]
        with db.lock("any"):
            assert reasons(cli, first) == []


def test_a_shard_that_returns_to_a_restored_cluster_is_reported_and_can_be_given_up(
    cli: Cli, tmp_path: Path
) -> None:
    with group(tmp_path / "a") as first:
        await_rest(first)
        copy = copy_of(first, tmp_path / "restored/data")
        with group(tmp_path / "late", first) as late:
            await_groups(late, 2)
            take(late, range(8192))
            await_rest(first, late)
            name = id_of(late)[:8]
    assert cli("cluster", "recover", "--dir", copy, "--yes").code == 0
    with group(copy.parent) as first:
        remove = "cluster", "remove", "--connect", address_of(first), name, "--force"
        assert ask(first, "SET", LOW.decode(), "new")
        assert "no shard's id begins with" in cli(*remove, "--yes").error
        with group(tmp_path / "late", first) as late:
            until(lambda: reasons(cli, first) == ["unknown_shard"], "a report")
            assert cli(*remove).code != 0  # it asks first
            assert "will never rejoin" in cli.ok(*remove, "--yes")
            until(lambda: "shard_ended" in reasons(cli, late), "the stranger to end")
            assert (reasons(cli, first), ask(first, "GET", LOW.decode())) == ([], b"new")


def test_a_new_lock_name_is_refused_while_the_shard_of_the_floor_is_down(
    shards: tuple[Running, Running],
) -> None:
    """Without the floor, its tokens could repeat."""
    up, down = shards if slot_of(FLOOR) < 8192 else shards[::-1]
    used, new, *_ = (
        name for name in "abcdefgh" if (slot_of(counter_of(name)) < 8192) != (slot_of(FLOOR) < 8192)
    )
    with marram.connect(f"marram://{address_of(up)}", timeout=2) as db:
        with db.lock(used):
            down.stop()
        with pytest.raises(marram.ConnectionLost):
            db.lock(new).acquire(timeout=0)
        assert db.lock(used).acquire(timeout=0)


def test_a_shard_is_not_given_up_while_another_one_is_down(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    lost = id_of(second)
    with group(tmp_path / "three", first) as third:
        await_groups(first, 3)
        take(third, range(16000, 16384))
        await_rest(first, second, third)
    second.stop()
    done = cli("cluster", "remove", "--connect", address_of(first), lost, "--force", "--yes")
    assert "has no leader that answers" in done.error


def test_two_lost_shards_without_slots_block_no_recovery(cli: Cli, tmp_path: Path) -> None:
    with group(tmp_path / "a") as first, ExitStack() as stack:
        others = [stack.enter_context(group(tmp_path / name, first)) for name in "bc"]
        await_groups(first, 3)
        ask(first, "SET", "k", "v")
        lost, copy = list(map(id_of, others)), copy_of(first, tmp_path / "backup")
    cli.ok("restore", copy, "--dir", tmp_path / "new/data")
    assert cli("cluster", "recover", "--dir", tmp_path / "new/data", "--yes").code == 0
    with group(tmp_path / "new") as recovered:
        until(lambda: ask(recovered, "CLUSTER", "FEED"), "the shard to have a leader")
        for shard in lost:
            assert ask(recovered, "GET", "k").code == "CLUSTERDOWN"
            at = "--connect", address_of(recovered)
            cli.ok("cluster", "remove", *at, shard, "--force", "--yes")
        until(lambda: ask(recovered, "GET", "k") == b"v", "the shard to serve")


def test_a_recovered_shard_waits_for_the_shard_that_recover_has_met(
    cli: Cli, tmp_path: Path
) -> None:
    """Its backup is older than the other shard, and it is started without --shard."""
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        ask(first, "SET", LOW.decode(), "old")
        copy = copy_of(first, tmp_path / "backup")
        second = stack.enter_context(group(tmp_path / "b", first))
        await_groups(second, 2)
        take(second, range(8192))
        await_rest(first, second)
        ask(second, "SET", LOW.decode(), "new")
        first.stop()
        cli.ok("restore", copy, "--dir", tmp_path / "new/data")
        at = "--connect", address_of(second)
        cli.ok("cluster", "recover", "--dir", tmp_path / "new/data", *at, "--yes")
        recovered = stack.enter_context(group(tmp_path / "new"))
        until(lambda: ask(recovered, "CLUSTER", "FEED"), "the shard to have a leader")
        assert ask(recovered, "SET", LOW.decode(), "lost").code in ("CLUSTERDOWN", "MOVED")
        await_rest(recovered, second)
        assert (ask(recovered, "SET", HIGH.decode(), "v"), reasons(cli, second)) == (OK, [])
        assert ask(second, "GET", LOW.decode()) == b"new"


def test_ids_may_be_padded_as_the_redis_commands_give_them(cli: Cli, tmp_path: Path) -> None:
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_rest(first, second)
        at = "--connect", address_of(first)
        shard, node = (ask(second, "CLUSTER", word).decode() for word in ("MYSHARDID", "MYID"))
        assert "nothing to move" in cli.ok("cluster", "rebalance", *at, "--weight", f"{shard}=0")
        cli.ok("cluster", "handover", *at, node)
        copy = copy_of(first, tmp_path / "backup")
        assert "ran beside" in cli("cluster", "recover", "--dir", copy, "--replaces", shard).error
        cli.ok("cluster", "remove", *at, shard)


def test_a_shard_is_not_removed_while_it_keeps_keys_for_another() -> None:
    drained = {"id": "ab" * 16, "slots": []}
    check_drained({"details": []}, drained)
    with pytest.raises(marram.InvalidArgument, match="may still be moving"):
        check_drained({"details": []}, drained | {"leaving": "0-99"})
    with pytest.raises(marram.InvalidArgument, match="may still be moving"):
        check_drained({"details": [{"reason": "slots_unserved"}]}, drained)


# -- status and rebalance --------------------------------------------------------------------------


def test_an_address_that_two_nodes_have_had_is_refused_with_their_ids(
    cli: Cli, tmp_path: Path
) -> None:
    """As after a node was started again with an empty directory."""
    with group(tmp_path / "a") as first:
        at = "--connect", address_of(first)

        def nodes() -> list[str]:
            members = json.loads(ask(first, "CLUSTER", "STATUS"))["groups"][0]["members"]
            return [node["node"][:8] for node in members if node["role"] == "learner"]

        with group(tmp_path / "b", first, joins=True) as old:
            until(nodes, "a node to join")
            address, port = address_of(old), old.address()[1]
        contact = address_of(first, "frame")
        with serving(tmp_path / "c", cluster=contact, resp_port=port, frame_port=0):
            until(lambda: len(nodes()) == 2, "another node to join")
            for words in (["remove", address], ["replace", address, address]):
                error = cli("cluster", *words, *at).error
                assert "by its id" in error and all(node in error for node in nodes())


def test_a_stranger_at_a_shards_address_does_not_pass_for_it(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    port = second.address()[1]
    with marram.connect(f"marram://{address_of(first)}", timeout=0.5) as db:
        assert db.get(LOW) == b"v"
        second.stop()
        for name, cluster in (("cluster", "new"), ("standalone", "")):
            with serving(tmp_path / name, cluster=cluster, resp_port=port, frame_port=0):
                assert reasons(cli, first) == ["shard_down"]
                with pytest.raises(marram.ConnectionLost, match="not a node of this handle's"):
                    db.get(LOW)


@pytest.mark.parametrize("how", ["replaced", "removed"])
def test_status_reports_the_end_of_a_shard_before_it_knows_of_it(
    monkeypatch: pytest.MonkeyPatch, cli: Cli, tmp_path: Path, how: str
) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        with group(tmp_path / "b", first) as old:
            await_rest(first, old)
            copy, name = copy_of(old, tmp_path / "new/data"), id_of(old)[:8]
        if how == "removed":
            cli.ok("cluster", "remove", "--connect", address_of(first), name)
        else:
            cli.ok("cluster", "recover", "--dir", copy, "--yes")
            await_rest(first, stack.enter_context(group(copy.parent, first)))
        monkeypatch.setattr(
            "marram.server.sharding.shard_leader.ShardLeader._gossip", lambda *_: None
        )
        with group(tmp_path / "b", first) as old:
            await_groups(old, 2)
            done = cli("cluster", "status", "--connect", address_of(old))
            assert f"shard {name} was {how}" in done.text
            assert done.code == 1


def test_slots_with_two_owners_do_not_make_up_for_slots_with_none() -> None:
    found = status._of_slots([{"slots": [[0, 8191]]}, {"slots": [[0, 8191]]}])
    assert [each["reason"] for each in found] == ["slots_unserved", "slots_served_twice"]


def test_a_shard_that_has_not_joined_asks_for_no_slots(cli: Cli, tmp_path: Path) -> None:
    """It would take all of them as soon as it has joined."""
    with group(tmp_path / "a") as first:
        wrong_port = address_of(first, "resp")
        with serving(tmp_path / "b", cluster=wrong_port, shard="new", frame_port=0) as new:
            await_groups(new, 1)
            done = cli("cluster", "rebalance", "--connect", address_of(new), "--yes")
            assert "no shard serves 16384 slots" in done.error
            assert "not_joined" in reasons(cli, new)


def test_no_move_from_a_shard_that_is_down_begins_and_all_others_are_cancelled(
    cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    with group(tmp_path / "three", first) as third:
        await_rest(first, second, third)
        down, last = sorted((second, third), key=id_of)  # the order in which they are asked
        take(down, range(8192))
        await_rest(first, second, third)
        down.stop()
        at = "--connect", address_of(first)
        assert "leader    silent" in cli("cluster", "status", *at).text
        for force in ([], ["--force"]):
            assert "no slots were moved" in cli("cluster", "rebalance", *at, "--yes", *force).error
        ask(last, "CLUSTER", "TAKE", "0-99")
        done = cli("cluster", "rebalance", *at, "--cancel")
        assert "the moves to that shard are not cancelled" in done.error
        assert "arriving" not in json.loads(ask(last, "CLUSTER", "STATUS"))["groups"][0]


@pytest.mark.parametrize("kept", [[], [HIGH]])
def test_a_dump_of_a_shards_backup_lacks_the_keys_that_it_has_given_away(
    cli: Cli, tmp_path: Path, kept: list[bytes]
) -> None:
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_groups(first, 2)
        for key in (LOW, *kept):
            ask(first, "SET", key.decode(), "v")
        with patch.object(slot_migration.OrphanSweeper, "_slice"):
            take(second, range(8192))
            until(lambda: b"swept" in ask(first, "CLUSTER", "STATUS"), "the move to end")
            copy = copy_of(first, tmp_path / "backup")
    done = cli("dump", "--dir", copy)
    assert done.code == 0 and "only one of several shards" in done.error
    assert [json.loads(line)["key"].encode() for line in done.text.splitlines() if line] == kept


def test_a_rebalance_plans_after_the_moves_that_are_in_flight(cli: Cli, tmp_path: Path) -> None:
    with group(tmp_path / "a") as first, group(tmp_path / "b", first) as second:
        await_rest(first, second)
        drain = "--connect", address_of(first), "--weight", f"{id_of(second)}=0", "--yes"
        ask(second, "CLUSTER", "TAKE", "0-99")
        assert "100 slots from" in cli.ok("cluster", "rebalance", *drain)
        assert ask(first, "CLUSTER", "SHARE") == b"0-16383"


def test_a_rebalance_does_not_wait_for_ever_for_a_shard_that_serves_nothing(
    monkeypatch: pytest.MonkeyPatch, cli: Cli, tmp_path: Path, shards: tuple[Running, Running]
) -> None:
    """It was recovered with an import, and waits for a shard that is down."""
    first, second = shards
    with group(tmp_path / "three", first) as third:
        await_rest(first, second, third)
        second.stop()
        ask(third, "CLUSTER", "TAKE", "0-99")
    cli.ok("cluster", "recover", "--dir", tmp_path / "three/data", "--yes")
    monkeypatch.setattr(rebalance, "_PATIENCE_S", 0)
    polls = iter(range(10))
    with group(tmp_path / "three", first) as third:
        server = parse_address(address_of(third))
        until(lambda: status.is_led(status.ask_status(server)["groups"][0]), "its leader")
        with pytest.raises(marram.Error, match=r"do not arrive: shard \w+ serves nothing"):
            rebalance.status_at_rest(server, status.ask_status(server), lambda *_: next(polls))


def test_a_rebalance_fails_if_its_target_goes_down(
    monkeypatch: pytest.MonkeyPatch, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    monkeypatch.setattr(rebalance, "_PATIENCE_S", 0)
    monkeypatch.setattr(rebalance, "ask", lambda *args: second.stop())  # as it is asked to take
    server = parse_address(address_of(first))
    with pytest.raises(marram.Error, match=r"do not arrive: shard \w+ has no leader"):
        rebalance.spread(server, status.ask_status(server), {id_of(first): 0})


@pytest.mark.parametrize("why", ["cancelled", "replaced"])
def test_a_rebalance_fails_if_its_slots_never_arrive(
    monkeypatch: pytest.MonkeyPatch, cli: Cli, tmp_path: Path, why: str
) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        second = stack.enter_context(group(tmp_path / "b", first))
        await_rest(first, second)

        def drop_the_import(*_: object) -> None:
            if why == "replaced":
                second.stop()
                cli.ok("cluster", "recover", "--dir", tmp_path / "b/data", "--yes")
                await_rest(first, stack.enter_context(group(tmp_path / "b", first)))

        monkeypatch.setattr(rebalance, "_PATIENCE_S", 0)
        monkeypatch.setattr(rebalance, "ask", drop_the_import)
        server = parse_address(address_of(first))
        with pytest.raises(marram.Error, match=f"do not arrive: .* {why}"):
            rebalance.spread(server, status.ask_status(server), {})


def test_keys_do_not_move_away_from_their_users_and_functions(
    cli: Cli, shards: tuple[Running, Running]
) -> None:
    first, second = shards
    user = "ACL", "SETUSER", "ada", "on", ">secret", "~*", "+@all", "-acl"
    library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"
    # The shards of the last release can differ, because their changes have no versions.
    with patch.object(Exchange, "change", lambda _, make: make(Versioning())):
        ask(first, *user)
        ask(first, "FUNCTION", "LOAD", library)
    at = "--connect", address_of(first)
    assert "the shards differ in library lib, user ada" in cli("cluster", "status", *at).text
    drain = "cluster", "rebalance", *at, "--weight", f"{id_of(first)}=0", "--yes"
    assert "user ada, library lib. Send the same `ACL SETUSER`" in cli(*drain).error
    ask(second, *user)
    assert "differs from it in library lib." in cli(*drain).error
    as_ada = cli.ok("cluster", "status", "--connect", f"marram://ada:secret@{address_of(first)}")
    assert "could not be compared" in as_ada
    assert "All is well" not in as_ada
    cli.ok(*drain, "--force")
    assert ask(second, "GET", HIGH.decode()) == b"v"


def test_what_each_shard_has_of_its_own_is_refused_with_the_leaders_and_the_command(
    shards: tuple[Running, Running],
) -> None:
    with marram.connect(f"marram://{address_of(shards[0])}") as db:
        calls = {"INFO": db.stats, "VERIFY": db.verify, "BACKUP x": lambda: db.backup("x")}
        for command, call in calls.items():
            with pytest.raises(marram.CrossSlot, match=f"{command}`") as refused:
                call()
            assert all(address_of(node) in str(refused.value) for node in shards)
