"""COMMAND: the command table as clients see it.

This module turns a declaration into COMMAND INFO's entry and COMMAND DOCS's map, from which shells
and client libraries build their help, hints, key extraction and routing.

Not here: facts about particular commands; those are all in the declarations (commands/spec.py).
Threading: control handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cache, partial
from typing import Final

from marram.commands.glob import Glob
from marram.commands.grammar import declare
from marram.commands.spec import (
    SYNTAX,
    Arg,
    Args,
    Command,
    CommandError,
    KeySpec,
    Support,
    with_access,
)
from marram.commands.subcommands import container
from marram.foundation.protocol.replies import Reply, SetReply, Simple
from marram.server.control.context import Context
from marram.server.node.access.categories import categories


def find(context: Context, name: bytes) -> Command | None:
    """The declaration of "get", or of a subcommand written "client|list"."""
    first, _, second = name.partition(b"|")
    command = context.node.commands.lookup(first)
    if command is None or not second:
        return command
    wanted = name.lower().decode("latin-1")
    return next((sub for sub in command.subcommands if sub.name == wanted), None)


def entry(command: Command) -> list[Reply]:
    """COMMAND INFO's entry of a command."""
    first, last, step = command.keys
    if command.channels is not None and command.channels.is_sharded:
        # Report sharded channels as keys, because cluster clients route by them in the same way.
        first, last, step = 1, command.channels.last, 1
    return [
        command.name.encode(),
        command.arity,
        _words(sorted(command.flags)),
        first,
        last,
        step,
        _words(["@" + name for name in categories(command)]),
        SetReply([tip.encode() for tip in command.tips.split()]),
        SetReply(
            [_key_spec_reply(spec) for spec in command.key_specs or _derived_key_specs(command)]
        ),
        [entry(sub) for sub in command.subcommands],
    ]


def documentation(command: Command) -> dict[bytes, Reply]:
    """COMMAND DOCS's map of a command."""
    found: dict[bytes, Reply] = {
        b"summary": command.summary.encode(),
        b"since": command.since.encode(),
        b"group": command.group.encode(),
        b"complexity": command.complexity.encode(),
    }
    if command.note:
        found[b"note"] = command.note.encode()
    if command.args:
        found[b"arguments"] = [_argument(arg) for arg in command.args]
    if command.subcommands:
        found[b"subcommands"] = {
            sub.name.encode(): documentation(sub) for sub in command.subcommands
        }
    return found


# -- subcommands -----------------------------------------------------------------------------------


def _all(context: Context, args: Args) -> Reply:
    return [entry(command) for command in context.node.commands]


def _count(context: Context, args: Args) -> Reply:
    return len(context.node.commands)


def _info(context: Context, args: Args) -> Reply:
    if len(args) == 2:
        return _all(context, args)
    commands = [find(context, name) for name in args[2:]]
    return [None if command is None else entry(command) for command in commands]


def _docs(context: Context, args: Args) -> Reply:
    commands: Iterable[Command | None]
    commands = (
        (find(context, name) for name in args[2:]) if len(args) > 2 else context.node.commands
    )
    return {
        command.name.encode(): documentation(command) for command in commands if command is not None
    }


def _list(context: Context, args: Args) -> Reply:
    commands: list[Command] = []
    for command in context.node.commands:
        commands.append(command)
        commands += command.subcommands
    if len(args) == 2:
        return [command.name.encode() for command in commands]
    if len(args) != 5 or args[2].upper() != b"FILTERBY":
        raise CommandError(SYNTAX)
    kind, wanted = args[3].upper(), args[4]
    if kind == b"MODULE":
        return []
    if kind == b"ACLCAT":
        name = wanted.lower().decode("latin-1")
        return [command.name.encode() for command in commands if name in categories(command)]
    if kind == b"PATTERN":
        matches = Glob(wanted.lower()).matches
        return [command.name.encode() for command in commands if matches(command.name.encode())]
    raise CommandError(SYNTAX)


def _getkeys(context: Context, args: Args) -> Reply:
    declared, command = _target(context, args)
    return [command[index] for index in _key_indexes(declared, command)]


def _getkeys_and_flags(context: Context, args: Args) -> Reply:
    declared, command = _target(context, args)
    keys = with_access(_key_indexes(declared, command), declared.access_parts())
    return [[command[index], _words(part.split())] for index, part in keys]


# -- private ---------------------------------------------------------------------------------------


def _target(context: Context, args: Args) -> tuple[Command, Args]:
    """The command that `args[2:]` calls, and those arguments."""
    command = args[2:]
    declared = context.node.commands.lookup(command[0])
    if declared is not None and declared.subcommands and len(command) > 1:
        declared = find(context, command[0] + b"|" + command[1])
    if declared is None:
        raise CommandError("ERR Invalid command specified")
    if not declared.accepts(len(command)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    return declared, command


def _key_indexes(declared: Command, command: Args) -> list[int]:
    if declared.keys[0] == 0 and declared.find_keys is None:
        raise CommandError("ERR The command has no key arguments")
    return declared.key_indexes(command)


def _words(words: Iterable[str]) -> SetReply:
    return SetReply(list(map(_word, words)))


# Declarations share a few dozen words and key specifications, and no client adds any.
_word: Final = cache(Simple)


def _derived_key_specs(command: Command) -> list[KeySpec]:
    """The key specifications that follow from a command's key positions, arguments and access."""
    if command.channels is not None and command.channels.is_sharded:
        return [KeySpec("not_key", 1, last=min(0, command.channels.last))]
    first, last, step = command.keys
    access = command.access_parts()
    if command.find_keys is not None:
        fixed = [KeySpec(access[0], first)] if first else []
        counted = [at for at, arg in enumerate(command.args, 1) if arg.name == "numkeys"]
        if counted:
            return [*fixed, KeySpec(access[-1], counted[0], is_counted=True)]
        tokens = [arg.token for arg in command.args if arg.type == "key" and arg.token]
        if tokens:
            # These keys follow a keyword, such as STORE, that comes after the required arguments.
            return [*fixed, *[KeySpec(access[-1], -command.arity, token) for token in tokens]]
        return [KeySpec(access[0])]
    if first == 0:
        return []
    specs = []
    for at, part in enumerate(access):
        index = first + at * step
        stop = last if at == len(access) - 1 else index
        # A KeySpec's `last` is relative to its first key, but the declaration's is relative to the
        # command name.
        specs.append(KeySpec(part, index, last=stop if stop < 0 else stop - index, step=step))
    return specs


@cache
def _key_spec_reply(spec: KeySpec) -> dict[bytes, Reply]:
    """A key specification as COMMAND INFO shows it."""
    begin: tuple[bytes, dict[bytes, Reply]] = b"index", {b"index": spec.index}
    keys: tuple[bytes, dict[bytes, Reply]]
    keys = b"range", {b"lastkey": spec.last, b"keystep": spec.step, b"limit": spec.limit}
    if spec.index == 0:
        begin = keys = b"unknown", {}
    elif spec.keyword:
        begin = b"keyword", {b"keyword": spec.keyword.encode(), b"startfrom": spec.index}
    elif spec.is_counted:
        keys = b"keynum", {b"keynumidx": 0, b"firstkey": 1, b"keystep": spec.step}
    return {
        b"flags": _words(spec.access.split()),
        b"begin_search": {b"type": begin[0], b"spec": begin[1]},
        b"find_keys": {b"type": keys[0], b"spec": keys[1]},
    }


def _argument(arg: Arg) -> dict[bytes, Reply]:
    found: dict[bytes, Reply] = {b"name": arg.name.encode(), b"type": arg.type.encode()}
    if arg.type == "key":
        found[b"key_spec_index"] = 0
    if arg.token is not None:
        found[b"token"] = arg.token.encode()
    if arg.optional or arg.multiple:
        found[b"flags"] = _words(["optional"] * arg.optional + ["multiple"] * arg.multiple)
    if arg.parts:
        found[b"arguments"] = [_argument(part) for part in arg.parts]
    return found


# -- the table -------------------------------------------------------------------------------------


_declare: Final = partial(declare, "connection", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "command",
        "connection",
        "Describes all commands.",
        (
            _declare(
                "command|count",
                _count,
                2,
                "loading stale",
                "",
                "Counts the commands.",
                since="2.8.13",
                complexity="O(N) for N commands",
            ),
            _declare(
                "command|list",
                _list,
                -2,
                "loading stale",
                "[FILTERBY (filterby: MODULE module-name|ACLCAT category|PATTERN pattern)]",
                "Names the commands.",
                since="7.0.0",
                complexity="O(N) for N commands",
                tips="nondeterministic_output_order",
            ),
            _declare(
                "command|info",
                _info,
                -2,
                "loading stale",
                "[command-name...]",
                "Describes commands to client libraries.",
                since="2.8.13",
                complexity="O(N) for N commands",
                tips="nondeterministic_output_order",
            ),
            _declare(
                "command|docs",
                _docs,
                -2,
                "loading stale",
                "[command-name...]",
                "Documents commands for people.",
                since="7.0.0",
                complexity="O(N) for N commands",
                tips="nondeterministic_output_order",
            ),
            _declare(
                "command|getkeys",
                _getkeys,
                -4,
                "loading stale",
                "command arg...",
                "Finds the keys in a full command.",
                since="2.8.13",
                complexity="O(N) for N commands",
            ),
            _declare(
                "command|getkeysandflags",
                _getkeys_and_flags,
                -4,
                "loading stale",
                "command arg...",
                "Finds the keys in a full command and what is done to them.",
                since="7.0.0",
                complexity="O(N) for N commands",
                support=Support.PARTIAL,
                note="SET's and BITFIELD's flags do not depend on their options.",
            ),
        ),
        since="2.8.13",
        bare=_all,
        words="loading stale",
        categories="connection",
        tips="nondeterministic_output_order",
    ),
)
