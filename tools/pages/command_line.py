"""docs/command-line.md: every command of `marram`, with its help and its options."""

from __future__ import annotations

import inspect
from argparse import ArgumentParser
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from textwrap import dedent

import click

from marram.cli import run
from marram.cli.app import marram
from tools.pages.markdown import anchor, prose, table

INTRODUCTION = """# The command line

`marram COMMAND --help` prints a command's help. Defaults are in [brackets]. The exit code is 0
for success, 1 for a failure, 2 for bad usage, and 130 after Ctrl-C."""

SERVE = "See [the server](server.md), and [configuration](configuration.md) for its options."
PROCEDURES = {
    "marram cluster recover": "Follow the runbook for [a lost majority]"
    "(runbooks-recovery.md#the-majority-is-lost) or [a lost shard]"
    "(runbooks-recovery.md#a-shard-is-lost). "
    "The directory begins a new epoch, and the writes that it lacks are lost.",
    "marram cluster replace": "Follow [the runbook](runbooks.md#replace-a-node). "
    "The shard has all its voters throughout.",
    "marram promote": "If its primary answers, this is a "
    "[planned switchover](replication.md#a-planned-switchover), which loses no write. Otherwise "
    "follow [the steps of a promotion](replication.md#promotion), because writes "
    "that this replica lacks are lost. On a primary this command changes nothing, with two "
    "exceptions. If it was deposed, it accepts writes again. If it refuses a replica for having "
    "writes that it has lost itself, that replica rolls them back.",
}
"""Commands whose help retells the steps of a guide. This text follows their summary instead."""

NEEDS_SERVER = ("`--connect HOST:PORT`", "The server (or a `marram://` URL). Required.")
"""The common option, as the commands have it that cannot work on a directory."""

COMMON_FROM = 4
"""An option that so many commands have, with the same help, is described only once."""

Row = tuple[str, str]


def page() -> str:
    """Return the page."""
    found = dict(commands(marram, "marram"))
    uses = Counter(row for command in found.values() for row in rows(command))
    common: dict[str, Row] = {}
    for row, count in uses.most_common():
        if count >= COMMON_FROM:
            common.setdefault(row[0], row)
    parts = [INTRODUCTION, index(found)]
    parts += ["## Common options", table(["option", "meaning"], sorted(common.values()))]
    for name, command in found.items():
        parts += section(name, command, {*common.values(), NEEDS_SERVER})
    return "\n\n".join(parts)


def index(names: Iterable[str]) -> str:
    """Return a list of links, with an item for each command that has subcommands."""
    links = defaultdict(list)
    for name in names:
        group, _, last = name.rpartition(" ")
        links[group].append(f"[{last}](#{anchor(name)})")
    return "\n".join(f"* `{group}`: {' · '.join(each)}" for group, each in links.items())


def commands(group: click.Group, path: str) -> Iterator[tuple[str, click.Command]]:
    """Yield the commands of a group, and theirs, by their full names."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        if not command.hidden:
            yield f"{path} {name}", command
            if isinstance(command, click.Group):
                yield from commands(command, f"{path} {name}")


def section(name: str, command: click.Command, common: set[Row]) -> Iterator[str]:
    """Yield the paragraphs about one command."""
    yield f"## {name}"
    if name == "marram serve":
        yield SERVE
        return
    if name == "marram bench load":
        yield "This is what [`marram bench`](#marram-bench) runs, and it has the same options."
        return
    if name == "marram run":  # which uses argparse
        yield from parser_section(run._parser())
        return
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    if arguments:
        context = click.Context(command)
        yield f"    {name} [OPTIONS] {' '.join(each.make_metavar(context) for each in arguments)}"
    summary, *details = paragraphs(command)
    yield summary
    yield from [PROCEDURES[name]] if name in PROCEDURES else details
    if own := [row for row in rows(command) if row not in common]:
        yield table(["option", "meaning"], own)
    if shared := [mention(row) for row in rows(command) if row in common]:
        yield f"[Common options](#common-options): {', '.join(shared)}."


def mention(row: Row) -> str:
    """Return how a command's section names a common option."""
    flag = row[0].split()[0].strip("`")
    return f"`{flag}` (required)" if row == NEEDS_SERVER else f"`{flag}`"


def parser_section(parser: ArgumentParser) -> Iterator[str]:
    """Yield the paragraphs about a command that click does not parse."""
    usage, *parts = (parser.description or "").split("\n\n")
    yield f"    {usage.removeprefix('Usage: ')}"
    for part in parts:
        yield f"```\n{dedent(part).strip()}\n```" if part.startswith(" ") else prose(part)
    yield table(
        ["option", "meaning"],
        [
            [f"`{each.option_strings[-1]} {each.dest.upper()}`", prose(each.help or "")]
            for each in parser._actions
            if each.option_strings and each.dest != "help"
        ],
    )


def paragraphs(command: click.Command) -> list[str]:
    """Return the paragraphs of a command's help. Click marks preformatted ones with a backspace."""
    return [
        f"```\n{part[1:].strip()}\n```" if part.startswith("\b") else prose(part)
        for part in inspect.cleandoc(command.help or "").split("\n\n")
    ]


def rows(command: click.Command) -> list[Row]:
    """Return the syntax and the help of each option."""
    return [
        (syntax(each), meaning(each))
        for each in command.params
        if isinstance(each, click.Option) and not each.hidden
    ]


def syntax(option: click.Option) -> str:
    """Return an option's flags, with a placeholder for its value."""
    flags = " / ".join([max(option.opts, key=len), *option.secondary_opts])
    if option.is_flag:
        return f"`{flags}`"
    if choices(option):
        return f"`{flags} NAME`"
    numbers = {"integer": "N", "float": "X"}
    value = option.metavar or numbers.get(option.type.name.split()[0], "TEXT")
    return f"`{flags} {value.replace('|', ' or ')}`"


def choices(option: click.Option) -> list[str]:
    """Return the words that an option accepts, if it accepts nothing else."""
    if isinstance(option.type, click.Choice) and "|" in (option.metavar or "|"):
        return list(option.type.choices)
    return []


def meaning(option: click.Option) -> str:
    """Return an option's help, with what click would add to it."""
    parts = [prose(option.help or "")]
    if choices(option):
        parts.append(f"Values: {', '.join(f'`{each}`' for each in choices(option))}.")
    if option.show_default:
        parts.append(f"[{option.default}]")
    if option.required:
        parts.append("Required.")
    return " ".join(parts)
