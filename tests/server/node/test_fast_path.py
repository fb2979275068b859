"""The flags that close the fast path follow each of their inputs, without any further call."""

from __future__ import annotations

import ast
from collections.abc import Callable
from pathlib import Path

import pytest

import marram
from marram.foundation.protocol.replies import OK
from marram.server.node.features.tracking import TrackingOptions
from marram.server.node.session import (
    CHANNEL,
    PATTERN,
    SHARD_CHANNEL,
    UNMODIFIED,
    Modifiers,
    Session,
)
from marram.server.node.settings import Settings
from tests.server.node.harness import PENDING, Client, World

# -- a session's flag ------------------------------------------------------------------------------

Step = Callable[[Session], None]

SESSION_CHANGES: dict[str, tuple[Step, Step]] = {
    "login": (lambda s: s.log_out(s.user), lambda s: s.log_in(s.user)),
    "multi": (lambda s: s.begin_multi(), lambda s: s.end_multi()),
    "reply mode": (lambda s: s.set_reply_off(True), lambda s: s.set_reply_off(False)),
    "modifiers": (
        lambda s: s.modify_next(Modifiers(caching=True)),
        lambda s: s.modify_next(UNMODIFIED),
    ),
    "channel": (
        lambda s: s.add_subscription(CHANNEL, b"c"),
        lambda s: s.remove_subscription(CHANNEL, b"c"),
    ),
    "pattern": (
        lambda s: s.add_subscription(PATTERN, b"*"),
        lambda s: s.remove_subscription(PATTERN, b"*"),
    ),
    "shard channel": (
        lambda s: s.add_subscription(SHARD_CHANNEL, b"c"),
        lambda s: s.remove_subscription(SHARD_CHANNEL, b"c"),
    ),
}


@pytest.mark.parametrize("name", SESSION_CHANGES)
def test_a_session_s_flag_follows_each_input(name: str) -> None:
    session = World().client().session
    change, undo = SESSION_CHANGES[name]
    assert not session.needs_checks
    change(session)
    assert session.needs_checks
    undo(session)
    assert not session.needs_checks


def test_a_subscriber_s_flag_follows_its_protocol() -> None:
    client = World().client(protocol=3)
    client("SUBSCRIBE", "c")
    assert not client.session.needs_checks
    client.session.set_protocol(2)
    assert client.error("GET", "k").startswith("ERR Can't execute 'get'")
    client.session.set_protocol(3)
    assert not client.session.needs_checks


def test_a_restricted_user_is_checked_from_the_next_command_on() -> None:
    world = World()
    client = world.client()
    client("ACL", "SETUSER", "ann", "on", "nopass", "~a*", "+@all")
    ann = world.node.users.get("ann")
    assert ann is not None
    assert client("SET", "k", "v") == OK
    client.session.set_user(ann)
    assert client.error("GET", "k").startswith("NOPERM")
    client.session.set_user(world.node.users.default)
    assert not client.session.needs_checks


GUARDED_FIELDS = {
    "authenticated",
    "user",
    "queue",
    "protocol",
    "is_reply_off",
    "request",
    "next_request",
}


@pytest.mark.slow
def test_only_the_session_assigns_the_inputs_of_its_flag() -> None:
    """Compiled, the fields are read-only to Python code, but not to other compiled modules."""
    package = Path(marram.__file__).parent
    found = [
        f"{path.relative_to(package)}:{node.lineno}"
        for part in ("server", "cli", "shared")
        for path in sorted((package / part).rglob("*.py"))
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Attribute)
        and isinstance(node.ctx, ast.Store)
        and node.attr in GUARDED_FIELDS
        and ast.unparse(node.value).endswith(("session", "own", "caller"))
    ]
    assert found == []


# -- the node's flag -------------------------------------------------------------------------------

NodeStep = Callable[[Client], object]


def setting(name: str, on: str, off: str) -> tuple[NodeStep, NodeStep]:
    return lambda c: c("CONFIG", "SET", name, on), lambda c: c("CONFIG", "SET", name, off)


NODE_CHANGES: dict[str, tuple[NodeStep, NodeStep]] = {
    "pause": (
        lambda c: c.world.node.clients.pause(1000, writes_only=True),
        lambda c: c.world.node.clients.unpause(),
    ),
    "stall": (
        lambda c: c.world.node.clients.stall(True),
        lambda c: c.world.node.clients.stall(False),
    ),
    "no leader": (
        lambda c: c.world.node.clients.await_leader(True),
        lambda c: c.world.node.clients.await_leader(False),
    ),
}

OBSERVERS: dict[str, tuple[NodeStep, NodeStep]] = {
    "monitor": (
        lambda c: c.world.node.monitors.add(c.session),
        lambda c: c.world.node.monitors.drop(c.session),
    ),
    "tracking": (
        lambda c: c.world.node.tracking.set(c.session, TrackingOptions()),
        lambda c: c.world.node.tracking.set(c.session, None),
    ),
    "blocked": (lambda c: c("BLPOP", "l", 0), lambda c: c.world.node.waiting.drop(c.session)),
    "notifications": setting("notify-keyspace-events", "KA", ""),
}


@pytest.mark.parametrize("name", NODE_CHANGES)
def test_the_node_s_flag_follows_each_input(name: str) -> None:
    world = World()
    client = world.client()
    change, undo = NODE_CHANGES[name]
    assert not world.node.needs_checks
    change(client)
    assert world.node.needs_checks
    undo(client)
    assert not world.node.needs_checks


@pytest.mark.parametrize("name", OBSERVERS)
def test_an_observer_leaves_the_fast_path_open(name: str) -> None:
    world = World()
    client = world.client()
    begin, end = OBSERVERS[name]
    assert not world.node.is_observed
    begin(client)
    world.node.tick()
    assert world.node.is_observed and not world.node.needs_checks
    end(client)
    assert not world.node.is_observed


@pytest.mark.parametrize("command", ["MONITOR", "CLIENT TRACKING ON", "BLPOP l 0"])
def test_a_client_that_has_left_observes_nothing(command: str) -> None:
    world = World()
    client = world.client()
    assert client(*command.split()) in (OK, PENDING)
    assert world.node.is_observed
    client.close()
    assert not world.node.is_observed


def test_a_busy_script_closes_the_fast_path() -> None:
    pytest.importorskip("lupa", reason="lupa is not installed: there are no scripts")
    world = World(settings=Settings(busy_script_ms=0))
    seen: list[bool] = []

    class Killer:
        def serve(self) -> None:
            seen.append(world.node.needs_checks)
            world.node.scripts.kill()

        def end(self) -> None:
            seen.append(world.node.needs_checks)

    world.node.scripts.shell = Killer()
    assert "killed" in world.client().error("EVAL", "while true do end", 0)
    assert (seen[0], seen[-1]) == (True, False)


def test_a_failed_store_refuses_a_write_that_would_change_nothing() -> None:
    world = World()
    world.break_disk()
    assert world.client().error("DEL", "absent").startswith("MISCONF the store failed")


def test_a_transaction_that_exceeds_the_memory_limit_closes_the_fast_path() -> None:
    client = World(max_bytes=100_000).client()
    for words in ["MULTI"], ["SET", "k", bytes(200_000)], ["EXEC"]:
        client(*words)
    assert client.error("SETNX", "k", "v").startswith("OOM")


def test_closing_the_node_closes_the_fast_path() -> None:
    world = World()
    world.node.close()
    assert world.node.needs_checks
