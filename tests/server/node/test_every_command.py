"""What must hold for every command in the table, whatever a client sends."""

from __future__ import annotations

import logging
from typing import Any

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from marram.commands.spec import Command
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp import encode
from marram.server.control.table import TABLE
from marram.server.node.access.passwords import RANDOM_BYTES, Password
from marram.server.node.deferred import Deferred
from marram.server.node.settings import Settings
from tests.depth import deep
from tests.each import for_each
from tests.server.node.harness import Client, World

LEAVES = [
    command
    for top in TABLE.values()
    for command in (
        (*top.subcommands, *([top] if top.arity == -1 else ())) if top.subcommands else [top]
    )
]
NO_AUTH = {"hello", "auth", "quit", "reset"}
PASSWORD = Password(b"sesame", bytes(RANDOM_BYTES))


def call(command: Command, fill: str = "1") -> list[str]:
    """The shortest call of a declaration."""
    words = command.name.split("|")
    return words + [fill] * (abs(command.arity) - len(words))


def test_no_command_bypasses_the_login() -> None:
    world = World(settings=Settings(password=PASSWORD, debug_commands=True))
    client = world.client()
    assert {command.name for command in LEAVES if "no_auth" in command.flags} == NO_AUTH
    for command in LEAVES:
        if command.name not in NO_AUTH:
            assert client.error(*call(command)).endswith("NOAUTH Authentication required."), (
                command.name
            )
    assert world.store.last == 0
    assert not client.messages
    world.close()


@pytest.mark.slow
@for_each(LEAVES)
def test_no_command_blocks_within_a_transaction(command: Command) -> None:
    world = World(settings=Settings(debug_commands=True))
    client = world.client()
    client("MULTI")
    client(*call(command))
    reply: Any = client("EXEC") if client.session.queue is not None else None
    assert not isinstance(reply, Deferred)
    if isinstance(reply, list):
        assert not any(isinstance(element, Deferred) for element in reply)
    assert not world.store.lock.is_mine()
    world.close()


def test_one_argument_too_few_is_refused_before_anything_runs() -> None:
    world = World(settings=Settings(debug_commands=True))
    client = world.client()
    for command in LEAVES:
        words = call(command)[:-1]
        if len(words) >= len(command.name.split("|")):
            assert (
                client.error(*words)
                == f"ERR wrong number of arguments for '{command.name}' command"
            )
    world.close()


VOCABULARY = (
    "a b c 0 1 2 -1 9223372036854775807 18446744073709551616 3.5 nan * [ EX PX EXAT KEEPTTL NX XX "
    "GT LT GET MATCH COUNT LIMIT REV TYPE ID SAVE ON OFF SKIP YES NO SYNC READS RANGES WRITES PUT "
    "DEL DELRANGE IFEQ IFNX timeout normal FILTERBY PATTERN ACLCAT set get u8 AND BYTE AUTH "
    "SETNAME default SLEEP OBJECT command all SAMPLES WRITE"
)
WORDS = st.one_of(
    st.sampled_from([b"", *VOCABULARY.encode().split(b" ")]),
    st.binary(max_size=20),
)
CALLS = st.tuples(st.sampled_from(LEAVES), st.lists(WORDS, max_size=8))


@settings(
    max_examples=deep(100),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],  # the engine is one for all
)
@given(st.lists(CALLS, max_size=25), st.sampled_from([2, 3]))
@example([(TABLE[b"echo"], [b"\r\n+OK\r\n"])], 2)
def test_any_request_gets_a_reply_that_can_be_encoded(
    calls: list[tuple[Command, list[bytes]]], protocol: int
) -> None:
    world = World(settings=Settings(debug_commands=True))
    clients = [world.client(protocol), world.client(2)]
    errors: list[logging.LogRecord] = []
    handler = logging.Handler()
    handler.emit = errors.append  # type: ignore[method-assign]
    logger = logging.getLogger("marram.server.node")
    logger.addHandler(handler)
    try:
        for number, (command, args) in enumerate(calls):
            run(clients[number % 2], [*(word.encode() for word in command.name.split("|")), *args])
    finally:
        logger.removeHandler(handler)
    assert not [record for record in errors if record.levelno >= logging.ERROR]
    for client in clients:
        client.close()
    assert not world.store.lock.is_mine()
    assert world.store.engine.pinned == -1
    world.node.channels._check()
    if world.store.engine.name == "memory":
        for space in world.store.engine.spaces:
            space._check()
    world.close()


def run(client: Client, args: list[bytes]) -> None:
    if client.closed or client.session.blocked is not None:
        return
    reply: Any = client(*args)
    if client.deferred is not None:
        client.world.advance(50)
        reply = client.deferred.reply if client.deferred.done else None
        if not client.deferred.done:
            client.session.blocked = client.deferred
        client.deferred = None
    encode(reply, client.session.protocol)
    for message in client.messages:
        encode(message, client.session.protocol)
    client.messages.clear()
    assert not isinstance(reply, ErrorReply) or "internal error" not in reply.text
