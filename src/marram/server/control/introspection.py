"""COMMAND: the command table as clients see it.

This module turns a row into COMMAND INFO's entry and COMMAND DOCS's map, from which shells and
client libraries build their help, hints, key extraction and routing.

Not here: facts about particular commands; those are all in the rows (commands/spec.py).
Threading: control handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Final

from marram.commands.glob import Glob
from marram.commands.grammar import row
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
    """The row of "get", or of a subcommand written "client|list"."""
    first, _, second = name.partition(b"|")
    row = context.node.commands.lookup(first)
    if row is None or not second:
        return row
    wanted = name.lower().decode("latin-1")
    return next((sub for sub in row.subcommands if sub.name == wanted), None)


def entry(row: Command) -> list[Reply]:
    """COMMAND INFO's entry of a row."""
    first, last, step = row.keys
    if row.channels is not None and row.channels.is_sharded:
        # Report sharded channels as keys, because cluster clients route by them in the same way.
        first, last, step = 1, row.channels.last, 1
    return [
        row.name.encode(),
        row.arity,
        _words(sorted(row.flags)),
        first,
        last,
        step,
        SetReply([Simple("@" + name) for name in categories(row)]),
        SetReply([tip.encode() for tip in row.tips.split()]),
        SetReply([_key_spec_reply(spec) for spec in row.key_specs or _derived_key_specs(row)]),
        [entry(sub) for sub in row.subcommands],
    ]


def documentation(row: Command) -> dict[bytes, Reply]:
    """COMMAND DOCS's map of a row."""
    found: dict[bytes, Reply] = {
        b"summary": row.summary.encode(),
        b"since": row.since.encode(),
        b"group": row.group.encode(),
        b"complexity": row.complexity.encode(),
    }
    if row.note:
        found[b"note"] = row.note.encode()
    if row.args:
        found[b"arguments"] = [_argument(arg) for arg in row.args]
    if row.subcommands:
        found[b"subcommands"] = {sub.name.encode(): documentation(sub) for sub in row.subcommands}
    return found


# -- subcommands -----------------------------------------------------------------------------------


def _all(context: Context, args: Args) -> Reply:
    return [entry(row) for row in context.node.commands]


def _count(context: Context, args: Args) -> Reply:
    return sum(1 for _ in context.node.commands)


def _info(context: Context, args: Args) -> Reply:
    if len(args) == 2:
        return _all(context, args)
    rows = [find(context, name) for name in args[2:]]
    return [None if row is None else entry(row) for row in rows]


def _docs(context: Context, args: Args) -> Reply:
    rows: Iterable[Command | None]
    rows = (find(context, name) for name in args[2:]) if len(args) > 2 else context.node.commands
    return {row.name.encode(): documentation(row) for row in rows if row is not None}


def _list(context: Context, args: Args) -> Reply:
    rows = [each for row in context.node.commands for each in (row, *row.subcommands)]
    if len(args) == 2:
        return [row.name.encode() for row in rows]
    if len(args) != 5 or args[2].upper() != b"FILTERBY":
        raise CommandError(SYNTAX)
    kind, wanted = args[3].upper(), args[4]
    if kind == b"MODULE":
        return []
    if kind == b"ACLCAT":
        name = wanted.lower().decode("latin-1")
        return [row.name.encode() for row in rows if name in categories(row)]
    if kind == b"PATTERN":
        matches = Glob(wanted.lower()).matches
        return [row.name.encode() for row in rows if matches(row.name.encode())]
    raise CommandError(SYNTAX)


def _getkeys(context: Context, args: Args) -> Reply:
    row, command = _target(context, args)
    return [command[index] for index in _key_indexes(row, command)]


def _getkeys_and_flags(context: Context, args: Args) -> Reply:
    row, command = _target(context, args)
    keys = with_access(_key_indexes(row, command), row.access_parts())
    return [[command[index], _words(part.split())] for index, part in keys]


# -- private ---------------------------------------------------------------------------------------


def _target(context: Context, args: Args) -> tuple[Command, Args]:
    """The row that `args[2:]` calls, and those arguments."""
    command = args[2:]
    row = context.node.commands.lookup(command[0])
    if row is not None and row.subcommands and len(command) > 1:
        row = find(context, command[0] + b"|" + command[1])
    if row is None:
        raise CommandError("ERR Invalid command specified")
    if not row.accepts(len(command)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    return row, command


def _key_indexes(row: Command, command: Args) -> list[int]:
    if row.keys[0] == 0 and row.find_keys is None:
        raise CommandError("ERR The command has no key arguments")
    return row.key_indexes(command)


def _words(words: Iterable[str]) -> SetReply:
    return SetReply([Simple(word) for word in words])


def _derived_key_specs(row: Command) -> list[KeySpec]:
    """The key specifications that follow from a row's key positions, arguments and access."""
    if row.channels is not None and row.channels.is_sharded:
        return [KeySpec("not_key", 1, last=min(0, row.channels.last))]
    first, last, step = row.keys
    access = row.access_parts()
    if row.find_keys is not None:
        fixed = [KeySpec(access[0], first)] if first else []
        counted = [at for at, arg in enumerate(row.args, 1) if arg.name == "numkeys"]
        if counted:
            return [*fixed, KeySpec(access[-1], counted[0], is_counted=True)]
        tokens = [arg.token for arg in row.args if arg.type == "key" and arg.token]
        if tokens:
            # These keys follow a keyword, such as STORE, that comes after the required arguments.
            return [*fixed, *[KeySpec(access[-1], -row.arity, token) for token in tokens]]
        return [KeySpec(access[0])]
    if first == 0:
        return []
    specs = []
    for at, part in enumerate(access):
        index = first + at * step
        stop = last if at == len(access) - 1 else index
        # A KeySpec's `last` is relative to its first key, but the row's is relative to the command
        # name.
        specs.append(KeySpec(part, index, last=stop if stop < 0 else stop - index, step=step))
    return specs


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
    words = [word for word in ("optional", "multiple") if getattr(arg, word)]
    if words:
        found[b"flags"] = _words(words)
    if arg.parts:
        found[b"arguments"] = [_argument(part) for part in arg.parts]
    return found


# -- the table -------------------------------------------------------------------------------------


_row: Final = partial(row, "connection", control=True)

ROWS: Final[tuple[Command, ...]] = (
    container(
        "command",
        "connection",
        "Describes all commands.",
        (
            _row(
                "command|count",
                _count,
                2,
                "loading stale",
                "",
                "Counts the commands.",
                since="2.8.13",
                complexity="O(N) for N commands",
            ),
            _row(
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
            _row(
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
            _row(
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
            _row(
                "command|getkeys",
                _getkeys,
                -4,
                "loading stale",
                "command arg...",
                "Finds the keys in a full command.",
                since="2.8.13",
                complexity="O(N) for N commands",
            ),
            _row(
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
