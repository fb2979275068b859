"""Groups of one server each that share the keys, in threads of this process."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from marram.api.client.url import parse_address
from marram.cli.cluster.status import ask, ask_status
from marram.cluster.sharding.moves import Moves
from marram.errors import Error
from marram.foundation.coding.slots import SLOTS, Slots
from marram.foundation.env import posix_env
from tests.server.serving import DEADLINE_S, Running, config_for


def address_of(running: Running, name: str = "resp") -> str:
    """host:port of a listener."""
    return "{}:{}".format(*running.address(name))


@contextlib.contextmanager
def group(
    directory: Path, contact: Running | None = None, *, joins: bool = False
) -> Iterator[Running]:
    """A group of its own; contact: one whose keys it may share, or that it joins as a member."""
    more = {"cluster": "new"}
    if contact is not None:
        more = {"cluster": address_of(contact, "frame"), "shard": "" if joins else "new"}
    with Running(config_for(directory, frame_port=0, **more)) as running:
        yield running


def await_groups(running: Running, count: int) -> None:
    """Wait until a server knows of so many groups, each with a leader."""

    def knows() -> bool:
        with contextlib.suppress(Error):
            groups = ask_status(parse_address(address_of(running)))["groups"]
            return len(groups) == count and all(each["leader"] for each in groups)
        return False

    _await(knows, "the groups do not find each other")


def await_voters(running: Running, count: int) -> None:
    """Wait until so many members of a server's group vote."""
    _await(lambda: running.call(_voters) == count, "the members do not join")


def _voters(server: Any) -> int:
    members = server.node.member.membership.roster.members
    return 0 if members.old else len(members.voting)


@contextlib.contextmanager
def two_groups(directory: Path) -> Iterator[tuple[Running, Running]]:
    """Two groups; the second has the slots below 8192, the first the others.

    The move has ended in both, so their positions change only when a test writes.
    """
    with group(directory / "one") as first, group(directory / "two", first) as second:
        await_groups(first, 2)
        take(second, range(SLOTS // 2))
        await_rest(first, second)
        yield first, second


def take(running: Running, slots: range) -> None:
    """Have a group take slots, and wait until it has them."""
    target = parse_address(address_of(running))
    ask(target, b"CLUSTER", b"TAKE", str(Slots.of(slots)).encode())
    wanted = Slots.of(slots)
    _await(lambda: running.call(lambda at: wanted <= _shard(at).own), "the slots do not arrive")


def await_rest(*groups: Running) -> None:
    """Wait until a move of slots has ended in all these groups."""
    _await(lambda: _are_at_rest(*groups), "the groups do not come to rest")


def _are_at_rest(*groups: Running) -> bool:
    """Whether no slots move, all is committed, and gossip has nothing new to tell."""

    def gossip(server: Any) -> bytes | None:
        shard = _shard(server)
        is_idle = shard.moves == Moves() and shard.store.committed == shard.store.last
        leader = shard._state.shard_leader
        return leader._gossip_text() if leader and is_idle else None

    texts = {running.call(gossip) for running in groups}
    return len(texts) == 1 and None not in texts


def _shard(server: Any) -> Any:
    return server.node.member.membership.shard


def _await(holds: Callable[[], bool], failure: str) -> None:
    env = posix_env()
    until_ns = env.monotonic_ns() + int(DEADLINE_S * 1e9)
    while not holds():
        assert env.monotonic_ns() < until_ns, failure
        env.wait(0.005)
