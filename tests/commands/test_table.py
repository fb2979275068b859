"""The command table: every declaration is complete and consistent."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import replace

import pytest

from marram.commands.spec import Arg, Command, Support
from marram.server.control.table import TABLE, lookup
from marram.server.node.access.categories import CATEGORIES
from tests.each import for_each

COMMANDS = [command for top in TABLE.values() for command in (top, *top.subcommands)]
ARG_TYPES = {
    *("key", "string", "integer", "double", "pattern", "unix-time", "pure-token"),
    *("oneof", "block"),
}
CHANGES = {"insert", "update", "delete"}
TIP = re.compile(
    "nondeterministic_output(_order)?|request_policy:(all_nodes|all_shards|multi_shard|special)"
    "|response_policy:(agg_logical_and|agg_min|agg_sum|all_succeeded|one_succeeded|special)"
)


def walk(args: tuple[Arg, ...]) -> Iterator[Arg]:
    for arg in args:
        yield arg
        yield from walk(arg.parts)


def test_names_are_there_once_in_lower_case() -> None:
    assert all(name == command.name.encode() == name.lower() for name, command in TABLE.items())


@pytest.mark.parametrize("spelling", [b"get", b"GET", b"Get", b"gEt"])
def test_names_are_found_in_any_case(spelling: bytes) -> None:
    assert lookup(spelling) is TABLE[b"get"]
    assert lookup(spelling + b"x") is None
    assert lookup(b"\xff") is None


@for_each(COMMANDS)
def test_a_declaration_describes_its_command(command: Command) -> None:
    assert command.summary.endswith(".")
    assert command.complexity
    assert command.group
    assert all(part.isdigit() for part in command.since.split("."))
    container = TABLE[command.name.partition("|")[0].encode()]
    partial = command.support is Support.PARTIAL
    assert command.note or container.note or not partial, "partial, but in which way?"


@for_each(COMMANDS)
def test_flags_do_not_contradict_each_other(command: Command) -> None:
    assert not command.flags & {"write"} or "readonly" not in command.flags
    assert "denyoom" not in command.flags or command.writes, "only writes need memory"
    if command.keys != (0, 0, 0) and not command.control:
        assert command.writes or "readonly" in command.flags, "it touches keys: does it write?"


@for_each(COMMANDS)
def test_key_positions_agree_with_arity_and_arguments(command: Command) -> None:
    first, last, step = command.keys
    has_key_args = any(arg.type == "key" for arg in walk(command.args))
    if command.find_keys is not None:
        assert (first, last, step) in ((0, 0, 0), (1, 1, 1), (3, 3, 1))  # of those always there
        assert "movablekeys" in command.flags
        return
    assert (first > 0) == (step > 0)
    assert first == 0 or has_key_args
    if not command.control:
        assert first > 0 or not has_key_args
    if first:
        assert first < abs(command.arity)
        args = [b"x"] * abs(command.arity)
        assert command.key_indexes(args)[0] == first


def fewest(args: tuple[Arg, ...]) -> int:
    """How many words the grammar needs at least."""
    count = 0
    for arg in args:
        if arg.optional:
            continue
        if arg.type == "oneof":
            own = min(fewest((part,)) for part in arg.parts)
        elif arg.type == "block":
            own = fewest(arg.parts)
        else:
            own = 0 if arg.type == "pure-token" else 1
        count += own + (arg.token is not None)
    return count


@for_each(COMMANDS)
def test_the_grammar_agrees_with_the_arity(command: Command) -> None:
    if command.subcommands:
        return
    names = command.name.count("|") + 1
    shortest = names + fewest(command.args)
    assert command.accepts(shortest)
    assert not command.accepts(shortest - 1)
    varies = any(arg.optional or arg.multiple for arg in walk(command.args))
    assert command.arity < 0 or not varies
    # A control command may take, or ignore, more than its grammar shows.
    assert command.arity > 0 or varies or command.control


@for_each(COMMANDS)
def test_arguments_are_well_formed(command: Command) -> None:
    for arg in walk(command.args):
        assert arg.name
        assert arg.type in ARG_TYPES
        assert bool(arg.parts) == (arg.type in ("oneof", "block"))
        assert arg.type != "pure-token" or arg.token


@for_each(COMMANDS)
def test_subcommands_are_named_after_their_container(command: Command) -> None:
    for sub in command.subcommands:
        assert sub.name.startswith(f"{command.name}|")
        assert not sub.subcommands


def lacking(command: Command) -> list[str]:
    """The facts that a declaration has to state, because it writes keys, and does not."""
    if not command.writes or (command.keys[0] == 0 and command.find_keys is None):
        return []
    found = [] if command.access else ["access"]
    # By default a collection's command reports removed elements when it deletes a key. That is
    # wrong for one that replaces its destination with an empty result.
    if command.access.startswith("OW") and command.events == "" and command.events_of([]).removed:
        found.append("events")
    return found


@for_each(COMMANDS)
def test_a_command_that_writes_says_what_it_does_to_its_keys(command: Command) -> None:
    assert lacking(command) == []


def test_a_missing_fact_is_noticed() -> None:
    assert lacking(replace(TABLE[b"lpush"], access="")) == ["access"]
    assert lacking(replace(TABLE[b"sunionstore"], events="")) == ["events"]


@for_each(COMMANDS)
def test_access_is_in_the_words_of_key_specifications(command: Command) -> None:
    for part in (*command.access_parts(), *(spec.access for spec in command.key_specs)):
        mode, *words = part.split()
        assert mode in ("RO", "RW", "OW", "RM")
        assert set(words) <= {"access", *CHANGES, "incomplete", "variable_flags"}
        assert mode != "RO" or not CHANGES & set(words)
    # A mistake here would let a user with read rights write. Redis asks no more for XREADGROUP.
    if command.writes and command.name != "xreadgroup":
        assert CHANGES & {word for part in command.access_parts() for word in part.split()}


@for_each(COMMANDS)
def test_categories_and_tips_are_redis_words(command: Command) -> None:
    assert set(command.categories.split()) <= set(CATEGORIES)
    assert all(TIP.fullmatch(tip) for tip in command.tips.split())
