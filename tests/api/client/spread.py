"""Groups of one server each that share the keys, in threads of this process."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from marram.api.client.url import parse_address
from marram.cli.cluster.status import ask, ask_status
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
        more = {"cluster": address_of(contact, "frame"), "group": "" if joins else "new"}
    with Running(config_for(directory, frame_port=0, **more)) as running:
        yield running


def await_groups(running: Running, count: int) -> None:
    """Wait until a server knows of so many groups, each with a leader."""
    env = posix_env()
    until_ns = env.monotonic_ns() + int(DEADLINE_S * 1e9)
    while env.monotonic_ns() < until_ns:
        with contextlib.suppress(Error):
            found = ask_status(parse_address(address_of(running)))
            if len(found["groups"]) == count and all(each["leader"] for each in found["groups"]):
                return
        env.wait(0.01)
    raise AssertionError("the groups do not find each other")


def await_voters(running: Running, count: int) -> None:
    """Wait until so many members of a server's group vote."""
    env = posix_env()
    until_ns = env.monotonic_ns() + int(DEADLINE_S * 1e9)
    while running.call(_voters) != count:
        assert env.monotonic_ns() < until_ns, "the members do not join"
        env.wait(0.01)


def _voters(server: Any) -> int:
    members = server.node.replication.membership.roster.members
    return 0 if members.old else len(members.voting)


@contextlib.contextmanager
def two_groups(directory: Path) -> Iterator[tuple[Running, Running]]:
    """Two groups; the second has the slots below 8192, the first the others."""
    with group(directory / "one") as first, group(directory / "two", first) as second:
        await_groups(first, 2)
        take(second, range(SLOTS // 2))
        yield first, second


def take(running: Running, slots: range) -> None:
    """Have a group take slots, and wait until it has them."""
    target = parse_address(address_of(running))
    ask(target, b"CLUSTER", b"TAKE", str(Slots.of(slots)).encode())
    env = posix_env()
    until_ns = env.monotonic_ns() + int(DEADLINE_S * 1e9)
    while running.call(lambda server: _lacks(server, slots)):
        assert env.monotonic_ns() < until_ns, "the slots do not arrive"
        env.wait(0.005)


def _lacks(server: Any, slots: range) -> bool:
    return not Slots.of(slots) <= server.node.replication.membership.shard.own
