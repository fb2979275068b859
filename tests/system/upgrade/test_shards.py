"""Strangers, recoveries and lost shards in a cluster with shards of the last release."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client.url import Target
from marram.cli.app import run
from marram.cli.cluster.status import ask_status, reply_of, status_of
from marram.foundation.coding.slots import Slots
from tests.system.e2e.cluster import until
from tests.system.e2e.nodes import Nodes
from tests.system.upgrade.releases import NEW, Release, released

pytestmark = pytest.mark.timeout(300)

LOW, HIGH = b"b", b"k1"  # keys in the lower and the upper half of the slots


class Site(Nodes):
    """Shards with one node each."""

    def target(self, name: str) -> Target:
        return Target(*self.address(name))

    def ask(self, name: str, *words: bytes) -> Any:
        return reply_of(self.target(name), *words)

    def entry(self, name: str) -> dict[str, Any]:
        return status_of(self.target(name))["groups"][0]

    def start(self, name: str, release: Release, beside: str = "", directory: str = "") -> None:
        joins = [self.contact(beside), "--shard", "new"] if beside else ["new"]
        options = ("--cluster", *joins, "--backup-dir", str(self.directory / "backups"))
        self.serve(name, *options, folder=directory, **release.program)
        until(lambda: self.entry(name)["leader"], f"{name} to lead")

    def begin(self, first: Release, second: Release) -> None:
        """Shard b has the key LOW, and shard a has HIGH."""
        self.start("a", first)
        self.start("b", second, "a")
        self.await_well("a", "b")
        for key in (LOW, HIGH):
            self.ask("a", b"SET", key, b"old")
        self.take("b", "0-8191")

    def take(self, name: str, slots: str) -> None:
        self.ask(name, b"CLUSTER", b"TAKE", slots.encode())

        def has_taken() -> bool:
            # In this order: the giver's slots are not leaving before the move, either.
            own = Slots.read(self.ask(name, b"CLUSTER", b"SHARE").decode())
            is_moving = any({"leaving", "swept"} & self.entry(each).keys() for each in "ab")
            return Slots.read(slots) <= own and not is_moving

        until(has_taken, f"{name} to take {slots}")

    def await_well(self, *names: str) -> None:
        def is_well(name: str) -> bool:
            found = ask_status(self.target(name))
            return found["healthy"] and len(found["groups"]) == len(names)

        until(lambda: all(map(is_well, names)), "all to be well")

    def command(self, *words: object) -> None:
        assert run([str(word) for word in words]) == 0

    def read(self, name: str) -> list[bytes | None]:
        with marram.connect(self.target(name).url) as db:
            return db.get_many([LOW, HIGH])


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with Site(tmp_path) as made:
        yield made


@pytest.mark.parametrize("is_old", ["cluster", "stranger"])
def test_a_cluster_at_a_retired_address_stays_another_cluster(site: Site, is_old: str) -> None:
    ours, theirs = (released(), NEW) if is_old == "cluster" else (NEW, released())
    site.begin(ours, ours)
    site.take("b", "8192-16383")
    site.command("cluster", "remove", "--connect", site.target("b").address, site.entry("a")["id"])
    site.servers["a"].kill()
    site.start("a", theirs, directory="stranger")
    site.ask("a", b"SET", LOW, b"foreign")

    def has_gossiped_twice() -> bool:
        calls = site.ask("a", b"INFO", b"commandstats").data.partition(b"cluster|hear:calls=")[2]
        return int(calls.partition(b",")[0] or 0) >= 2

    until(has_gossiped_twice, "shard b to reach the stranger")
    assert (site.read("a"), site.read("b")) == ([b"foreign", None], [b"old", b"old"])
    site.await_well("a")
    site.await_well("b")


def test_an_old_backup_rejoins_an_old_shard_after_slots_have_moved_both_ways(site: Site) -> None:
    site.begin(released(), released())
    site.ask("b", b"SET", b"{b}kept", b"v")
    site.ask("b", b"SET", b"k2", b"deleted later")
    site.ask("b", b"BACKUP", b"b")
    site.take("a", str(site.ask("a", b"CLUSTER", b"KEYSLOT", b"k2")))
    site.ask("a", b"DEL", b"k2")
    site.take("b", "8192-16383")
    site.servers["b"].kill()
    site.command("restore", site.directory / "backups/b", "--dir", site.directory / "c")
    site.command("cluster", "recover", "--dir", site.directory / "c", "--yes")
    site.start("c", NEW, "a")
    site.await_well("a", "c")
    with marram.connect(site.target("a").url) as db:
        assert dict(db.items()) == {LOW: b"old", b"{b}kept": b"v"}
        db.put(HIGH, b"new")
    site.servers["a"].stop()
    site.start("a", NEW)
    site.await_well("a", "c")
    assert site.read("a") == [b"old", b"new"]


def test_a_new_shard_takes_over_from_a_lost_one_beside_an_old_one(site: Site) -> None:
    site.begin(released(), released())
    site.start("c", NEW, "a")
    site.await_well("a", "b", "c")
    lost = site.entry("b")["id"]
    site.servers["b"].kill()
    at = site.target("a").address
    site.command("cluster", "remove", "--connect", at, lost, "--force", "--yes")
    site.await_well("a", "c")
    assert site.read("a") == [None, b"old"]


def test_users_and_functions_reach_an_old_shard_and_its_upgrade_changes_none(site: Site) -> None:
    def users(name: str) -> list[bytes]:
        return site.ask(name, b"ACL", b"LIST")

    def restart(name: str, release: Release) -> None:
        assert site.servers[name].stop()[0] == 0
        site.start(name, release, "a" * (name == "b"))
        until(lambda: site.ask(name, b"DBSIZE"), f"{name} to serve")

    site.begin(released(), released())
    for name, user in ("a", b"ada"), ("b", b"ada"), ("a", b"eve"), ("b", b"bob"):
        site.ask(name, b"ACL", b"SETUSER", user, b"on", b">secret", b"~*", b"+@all", b"(+get ~k)")
    restart("a", NEW)
    site.ask("a", b"ACL", b"SETUSER", b"ada", b"resetpass", b">new", b"-flushall")
    library = b"#!lua name=lib\nredis.register_function('f', function() return 1 end)"
    site.ask("a", b"FUNCTION", b"LOAD", library)
    assert (users("b")[0], site.ask("b", b"FCALL", b"f", b"0")) == (users("a")[0], 1)
    site.ask("a", b"FUNCTION", b"FLUSH")
    assert site.ask("b", b"FUNCTION", b"LIST") == []
    before = users("a"), users("b")
    restart("b", NEW)
    site.ask("b", b"ACL", b"DELUSER", b"nobody")
    assert (users("a"), users("b")) == before
    # The last release opens the new rows, and what it deletes stays deleted.
    restart("b", released())
    site.ask("b", b"ACL", b"DELUSER", b"ada")
    restart("b", NEW)
    site.ask("b", b"ACL", b"DELUSER", b"bob", b"eve")
    assert [site.ask(name, b"ACL", b"USERS") for name in "ab"] == [[b"default"]] * 2


def test_a_handle_and_a_position_outlive_a_rolling_restart(site: Site) -> None:
    site.begin(released(), released())
    with marram.connect(site.target("a").url) as db:
        position, written = str(db.position), []
        for name, release in (("a", NEW), ("b", NEW), ("a", released())):
            assert site.servers[name].stop()[0] == 0
            site.start(name, release, "a" * (name == "b"))
            site.await_well("a", "b")
            for key in (LOW, HIGH):
                assert db.get(key)
                written.append(b"%d" % len(written))
                db.put(key, written[-1])
        assert sorted(event.value for event in db.watch(after=position, timeout=0)) == written
