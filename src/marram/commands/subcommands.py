"""Declares commands with subcommands, such as CLIENT LIST and CONFIG GET.

As in Redis, the command that holds the subcommands is called a container. Each container gets a
HELP subcommand, whose text is generated from the declarations.

Not here: dispatch. The node runs the subcommand's declaration with all arguments, including both
names.
Threading: immutable values after import.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from textwrap import wrap
from typing import Any, Final

from marram.commands.grammar import declare
from marram.commands.spec import Arg, Args, Command, CommandError, Handler
from marram.foundation.protocol.replies import Reply, Simple

_HELP_COLUMNS: Final = 76


def container(
    name: str,
    group: str,
    summary: str,
    subcommands: tuple[Command, ...],
    *,
    since: str = "1.0.0",
    bare: Handler | None = None,
    words: str = "",
    uses_data: bool = False,
    **facts: Any,
) -> Command:
    """Declare a command that has `subcommands`, and add a HELP subcommand.

    bare: the handler for the name alone, if that is a command. words: its flags. uses_data: as in
    Command, and it holds for all subcommands too. facts: any further fields of Command.
    """
    lines = help_lines(name, subcommands, bare_summary=summary if bare is not None else "")
    help_command = declare(
        group,
        f"{name}|help",
        partial(_help, tuple(map(Simple, lines))),
        2,
        "loading stale",
        "",
        f"Says what {name.upper()} can do.",
        since=max(since, "5.0.0"),
        control=True,
    )
    subcommands = tuple(
        replace(each, uses_data=True) if uses_data else each
        for each in (*subcommands, help_command)
    )
    return declare(
        group,
        name,
        bare or _unreachable,
        -1 if bare else -2,
        words,
        "",
        summary,
        since=since,
        complexity="Depends on subcommand.",
        control=True,
        subcommands=subcommands,
        uses_data=uses_data,
        **facts,
    )


def unfitting(args: Args) -> CommandError:
    """Redis's error for a subcommand with more arguments than it takes, although its arity fits."""
    container, name = (arg[:128].decode("utf-8", "surrogateescape") for arg in args[:2])
    return CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{name}'. "
        f"Try {container.upper()} HELP."
    )


def help_lines(name: str, subcommands: tuple[Command, ...], bare_summary: str = "") -> list[str]:
    """The lines of a container's HELP."""
    lines = [f"{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    if bare_summary:
        lines += ["(no subcommand)", *_indented(bare_summary)]
    for each in subcommands:
        word = each.name.partition("|")[2].upper()
        lines.append(" ".join([word, *map(usage, each.args)]))
        lines += _indented(each.summary)
    return [*lines, "HELP", *_indented("Prints this help.")]


def usage(arg: Arg) -> str:
    """An argument as its syntax: "[LIMIT <count>]", "<key> [<key> ...]", "(ON|OFF)"."""
    if arg.type == "pure-token":
        text = arg.token or arg.name.upper()
    elif arg.type == "oneof":
        text = "(" + "|".join(map(usage, arg.parts)) + ")"
    elif arg.type == "block":
        text = " ".join(map(usage, arg.parts))
    else:
        text = f"<{arg.name}>"
    if arg.token is not None and arg.type != "pure-token":
        text = f"{arg.token} {text}"
    if arg.multiple:
        text = f"{text} [{text} ...]"
    return f"[{text}]" if arg.optional else text


def _indented(text: str) -> list[str]:
    return ["    " + line for line in wrap(text, _HELP_COLUMNS)]


def _help(lines: tuple[Simple, ...], context: object, args: Args) -> Reply:
    return list(lines)


def _unreachable(context: object, args: Args) -> Reply:
    raise AssertionError("a container's arity and dispatch leave nothing to run")
