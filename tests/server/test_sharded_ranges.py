"""With several shards, a range over HTTP or gRPC is whole, or says where to ask."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from tests.server.serving import Running, serving
from tests.server.test_grpc import KVStub, ScanRequest, channel, grpc
from tests.server.test_http import Web
from tests.server.two_shards import follower_of, name_on, two_shards

pytestmark = pytest.mark.slow


def by_http(node: Running, prefix: str = "", start: str = "", stop: str = "") -> Any:
    """The keys, and the other shards that every page names. Or the address of a redirect."""
    query = {"prefix": prefix, "start": start, "end": stop, "limit": 1, "cursor": ""}
    pages = []
    with Web(node) as web:
        while query["cursor"] is not None:
            answer = web.ask("GET", f"/v1/kv?{urlencode(query)}")
            if answer.status == 421:
                return answer.headers["x-marram-primary"]
            pages.append(answer.body)
            query["cursor"] = answer.body["cursor"]
    (others,) = {",".join(page.get("other_shards", ["none"])) for page in pages}
    return [item["key"] for page in pages for item in page["items"]], others


def by_grpc(node: Running, **bounds: str) -> Any:
    """As by_http()."""
    with channel(node) as to_it:
        scan = KVStub(to_it).Scan(ScanRequest(**{n: text.encode() for n, text in bounds.items()}))
        try:
            keys = [entry.key.decode() for entry in scan]
        except grpc.RpcError:
            return dict(scan.trailing_metadata())["x-marram-primary"]
        return keys, dict(scan.initial_metadata()).get("x-marram-other-shards", "none")


SCANS = {"http": by_http, "grpc": by_grpc}


@pytest.fixture(scope="module")
def leaders(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Running, Running]]:
    with two_shards(tmp_path_factory.mktemp("shards"), grpc_port=0) as both:
        yield both


@pytest.mark.parametrize("protocol", SCANS)
def test_a_tagged_range_goes_to_its_shard_and_another_names_the_other_shards(
    leaders: tuple[Running, Running], protocol: str
) -> None:
    scan = SCANS[protocol]
    for own, other in leaders, leaders[::-1]:
        tag = f"{{{name_on(own)}}}"
        keys = [f"{tag}1", f"{tag}2"]
        with own.connect() as client:
            client.ask(b"MSET", keys[0].encode(), b"", keys[1].encode(), b"")
        for bounds in {"prefix": tag}, {"start": f"{tag}0", "stop": f"{tag}9"}:
            assert scan(own, **bounds) == (keys, "none")
            assert scan(other, **bounds) == own.server.addresses[protocol]
        for bounds in {}, {"prefix": "{"}, {"start": tag}, {"stop": f"{tag}9"}:
            assert scan(own, **bounds) == (keys, other.server.addresses[protocol])
        assert scan(own, prefix="absent") == ([], other.server.addresses[protocol])


def test_a_follower_sends_a_range_to_the_leader_of_its_own_shard(tmp_path: Path) -> None:
    with two_shards(tmp_path, grpc_port=0) as both:
        leader = next(at for at in both if 0 not in at.server.node.member.membership.shard.own)
        with follower_of(leader, tmp_path / "c", grpc_port=0) as follower:
            for protocol, scan in SCANS.items():
                assert scan(follower) == leader.server.addresses[protocol]


def test_the_range_of_an_only_shard_is_whole(tmp_path: Path) -> None:
    with serving(tmp_path, http_port=0, grpc_port=0, frame_port=0, cluster="new") as node:
        assert by_http(node) == by_grpc(node) == ([], "none")
