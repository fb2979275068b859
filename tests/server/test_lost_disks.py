"""A primary with backups starts without its directory."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from shutil import copytree, rmtree
from typing import Any

import pytest

from marram.errors import InvalidArgument
from marram.foundation.protocol.replies import OK, ErrorReply
from tests.polling import until
from tests.server.serving import DEADLINE_S, Running
from tests.server.test_bucket import ask, figures
from tests.server.test_replication import Servers

pytestmark = pytest.mark.slow

BOTH, ONLY_EARLY = [b"v", b"v"], [b"v", None]


class Site(Servers):
    """Containers whose home is one bucket. A primary uploads only when it begins and stops."""

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.bucket = directory / "bucket"
        self.bucket.mkdir()

    def container(self, of: Running | str = "", **options: Any) -> Running:
        """Start a server with an empty disk."""
        url = f"file://{self.bucket}"
        home = {"backup_to": url, "restore_from": url, "backup_every": "1h", "min_acks": 1}
        return self.start(str(len(self.named)), of, **home | options)

    def pair(self) -> tuple[Running, Running]:
        """A primary and its replica with the keys `early` and `late`. The bucket lacks `late`."""
        primary = self.container()
        replica = self.container(primary)
        until(lambda: ask(primary, b"SET", b"early", b"v") == OK)
        assert not primary.server.node.upkeep.backups.continuous.upload_now()
        assert ask(primary, b"SET", b"late", b"v") == OK
        until(lambda: values(replica) == BOTH)
        return primary, replica

    def crash(self, primary: Running) -> None:
        """Stop a primary, and undo its last upload."""
        before = copytree(self.bucket, self.bucket.with_name("before"))
        primary.stop()
        rmtree(self.bucket)
        before.rename(self.bucket)

    def check_goes_on(self, primary: Running, replica: Running, expected: list[Any]) -> None:
        """Both servers and the bucket have these values, and get a further write."""
        until(lambda: ask(primary, b"SET", b"next", b"v") == OK)
        until(lambda: ask(replica, b"GET", b"next") == b"v")
        assert values(primary) == values(replica) == expected
        primary.stop()
        assert not primary.server.has_failed
        restored = self.container(min_acks=0)
        assert values(restored) == expected and ask(restored, b"GET", b"next") == b"v"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with closing(Site(tmp_path)) as made:
        yield made


def values(running: Running) -> Any:
    return ask(running, b"MGET", b"early", b"late")


def follow(replica: Running, primary: Running) -> None:
    host, port = primary.address("frame")
    assert "OK" in ask(replica, b"REPLICAOF", host.encode(), b"%d" % port).text


def check_refuses(primary: Running, replica: Running) -> None:
    """The primary serves nothing, before and after it meets the replica, which keeps its writes."""
    assert "NOREPLICAS" in str(values(primary))
    follow(replica, primary)
    until(lambda: "writes_missing" in str(figures(primary)["server"]["problems"]))
    assert "NOREPLICAS" in str(values(primary))
    assert values(replica) == BOTH


def test_a_new_primary_passes_the_probes_for_which_its_replicas_may_wait(site: Site) -> None:
    primary = site.container(http_port=0)
    for query, status in {"": 503, "?reads=true": 200, "?leader=true&reads=true": 200}.items():
        with closing(HTTPConnection(*primary.address("http"), timeout=DEADLINE_S)) as probe:
            probe.request("GET", f"/readyz{query}")
            assert probe.getresponse().status == status, query
    assert "NOREPLICAS" in str(values(primary))
    site.check_goes_on(primary, site.container(primary), [None, None])


@pytest.mark.parametrize("side", ["replica", "primary"])
def test_after_a_crash_the_operator_chooses_a_side(site: Site, side: str) -> None:
    old, replica = site.pair()
    site.crash(old)
    new = site.container()
    check_refuses(new, replica)
    chosen, other = (replica, new) if side == "replica" else (new, replica)
    assert ask(chosen, b"REPLICAOF", b"NO", b"ONE") == OK
    follow(other, chosen)
    site.check_goes_on(chosen, other, BOTH if side == "replica" else ONLY_EARLY)


@pytest.mark.parametrize("is_uploaded", [True, False])
def test_overlapping_containers_lose_no_write(site: Site, is_uploaded: bool) -> None:
    old, replica = site.pair()
    if is_uploaded:
        assert not old.server.node.upkeep.backups.continuous.upload_now()
    new = site.container()
    old.stop()
    assert not old.server.has_failed
    if not is_uploaded:
        check_refuses(new, replica)
        new.stop()
        new = site.container()
    follow(replica, new)
    site.check_goes_on(new, replica, BOTH)


@pytest.mark.parametrize("seeds_replica", [True, False])
def test_the_bucket_alone_brings_all_servers_back(site: Site, seeds_replica: bool) -> None:
    old, replica = site.pair()
    replica.stop()
    site.crash(old)
    new = site.container()
    replica = site.container(new) if seeds_replica else site.container(new, restore_from="")
    site.check_goes_on(new, replica, ONLY_EARLY)


@pytest.mark.parametrize("side", ["replica", "primary"])
@pytest.mark.parametrize("starts", [1, 2])
def test_a_takeover_without_min_acks_rolls_no_replica_back(
    site: Site, side: str, starts: int
) -> None:
    old, replica = site.pair()
    port = old.address("frame")[1]
    site.crash(old)
    for _ in range(starts - 1):
        site.container(min_acks=0).stop()
    new = site.container(min_acks=0, frame_port=port)
    until(lambda: "writes_missing" in str(figures(new)["server"]["problems"]))
    assert values(replica) == BOTH
    assert isinstance(values(new), ErrorReply)
    chosen, other = (replica, new) if side == "replica" else (new, replica)
    assert ask(chosen, b"REPLICAOF", b"NO", b"ONE") == OK
    follow(other, chosen)
    site.check_goes_on(chosen, other, BOTH if side == "replica" else ONLY_EARLY)


def test_a_replica_that_has_no_more_than_the_bucket_follows_a_takeover(site: Site) -> None:
    old, replica = site.pair()
    old.stop()
    new = site.container(min_acks=0)
    follow(replica, new)
    site.check_goes_on(new, replica, BOTH)


@pytest.mark.parametrize(("end", "min_acks"), [("stop", 0), ("crash", 1), ("restart", 0)])
def test_an_empty_server_takes_no_bucket_from_a_promoted_one(
    site: Site, end: str, min_acks: int
) -> None:
    old, new = site.pair()
    old.stop()
    assert ask(new, b"REPLICAOF", b"NO", b"ONE") == OK
    replica = site.container(new)
    until(lambda: ask(new, b"SET", b"next", b"v") == OK)
    assert not new.server.node.upkeep.backups.continuous.upload_now()
    with pytest.raises(InvalidArgument, match=r"was promoted.*--replica-of none"):
        site.container(min_acks=min_acks)
    assert not new.server.node.replication.replaced
    if end == "stop":
        site.check_goes_on(new, replica, BOTH)
        return
    replica.stop()
    if end == "restart":
        new.stop()
        new = site.start("1", backup_to=str(site.bucket), backup_every="1h")
        assert not new.server.node.upkeep.backups.continuous.upload_now()
    site.crash(new)
    with pytest.raises(InvalidArgument, match="was promoted"):
        site.container(min_acks=min_acks)
    assert values(site.container("none", min_acks=0)) == BOTH


def test_a_promoted_server_restores_itself_after_a_crash(site: Site) -> None:
    old, new = site.pair()
    old.stop()
    assert ask(new, b"REPLICAOF", b"NO", b"ONE") == OK
    site.container(new)
    until(lambda: ask(new, b"SET", b"next", b"v") == OK)
    assert not new.server.node.upkeep.backups.continuous.upload_now()
    site.crash(new)
    rmtree(new.server.directory)
    url = f"file://{site.bucket}"
    assert values(site.start("1", backup_to=url, restore_from=url)) == BOTH


def test_a_primary_that_restores_itself_reuses_no_position(site: Site) -> None:
    old, replica = site.pair()
    lost = b"%d-%d" % tuple(ask(old, b"POSITION"))
    replica.stop()
    site.crash(old)
    new = site.container()
    site.container(new)
    until(lambda: ask(new, b"SET", b"next", b"v") == OK)
    assert "NOPOSITION" in str(ask(new, b"WAITPOS", lost, b"1000"))


def test_a_primary_that_uploads_nothing_rolls_no_replica_back_at_its_next_restore(
    site: Site,
) -> None:
    origin = site.container(min_acks=0)
    assert ask(origin, b"SET", b"early", b"v") == OK
    origin.stop()
    first = site.container(backup_to="", backup_every=0)
    replica = site.container(first, backup_to="", backup_every=0)
    until(lambda: ask(first, b"SET", b"late", b"v") == OK)
    until(lambda: values(replica) == BOTH)
    first.stop()
    check_refuses(site.container(backup_to="", backup_every=0), replica)
