"""A cluster of two shards in this process, each of one node with half of the slots."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from marram.api.client.url import Target
from marram.cli.cluster.rebalance import spread
from marram.cli.cluster.status import ask_status
from marram.server.app import Server
from tests.server.serving import Running, serving
from tests.system.e2e.cluster import until


@contextmanager
def two_shards(
    directory: Path, second_http_port: int | str = 0, **options: Any
) -> Iterator[tuple[Running, Running]]:
    """Both nodes. The first always has HTTP."""
    options |= {"http_port": 0, "frame_port": 0, "durability": "sync"}
    with serving(directory / "a", cluster="new", **options) as first:
        contact = first.server.addresses["frame"]
        options["http_port"] = second_http_port
        with serving(directory / "b", cluster=contact, shard="new", **options) as second:
            target = Target(*first.address())

            def have_leaders() -> bool:
                shards = ask_status(target)["groups"]
                return len(shards) == 2 and all(shard["leader"] for shard in shards)

            until(have_leaders, "the shards to know each other")
            spread(target, ask_status(target), {})
            yield first, second


@contextmanager
def follower_of(leader: Running, directory: Path, **options: Any) -> Iterator[Running]:
    """One more node of the leader's shard, once it has the data."""
    options |= {"http_port": 0, "frame_port": 0, "cluster": leader.server.addresses["frame"]}
    written = leader.server.store.committed
    with serving(directory, **options) as node:

        def follows(server: Server) -> bool:
            return server.store.committed >= written and server.why_not_ready() is None

        until(lambda: node.call(follows), "the node to follow")
        yield node


def name_on(node: Running) -> str:
    """A key, or a queue's name, on this node's shard. A shard's slots differ in each run."""
    with node.connect() as client:
        return next(f"q{n}" for n in range(1000) if client.ask(b"EXISTS", b"q%d" % n) == 0)
