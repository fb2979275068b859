"""The table of commands, and what is printed from it: `marram --help` and `marram version`.

This module needs no extra, so that every installation can say what it has and what it lacks.

Not here: running a command (main.py, app.py).
Threading: the main thread.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib.util import find_spec
from itertools import takewhile
from typing import Final, NamedTuple

from marram.foundation.env.installation import install_command
from marram.foundation.env.paths import without_password
from marram.foundation.options import closest
from marram.version import __version__


class Command(NamedTuple):
    """module: the module of marram that has its click command. summary: its line in the help."""

    module: str
    summary: str
    needs_extra: bool = True


GROUPS: Final = {
    "Serving": {
        "serve": Command("cli.app", "Run the server.", needs_extra=False),
        "run": Command(
            "cli.app", "Run a program with a directory as its Redis.", needs_extra=False
        ),
    },
    "Keys and values": {
        "shell": Command("cli.shell.command", "Type commands, or pipe them in."),
        "get": Command("cli.oneshot", "Print a key's value."),
        "put": Command("cli.oneshot", "Set a key."),
        "delete": Command("cli.oneshot", "Delete keys."),
        "scan": Command("cli.oneshot", "Print keys and values in key order."),
    },
    "Jobs": {
        "queue": Command("cli.queues.command", "Run workers, and inspect and repair job queues."),
    },
    "Moving data in and out": {
        "load": Command("cli.load", "Load a CSV file, a JSON file or a dump."),
        "dump": Command("cli.transfer", "Write a store as JSON Lines."),
        "import": Command("cli.imports.redis", "Copy from a running Redis or an RDB file."),
        "migrate": Command(
            "cli.imports.migrate", "Copy from diskcache, sqlitedict, shelve or dbm."
        ),
    },
    "Maintenance": {
        "stats": Command("cli.upkeep", "Print a store's statistics."),
        "doctor": Command("cli.doctor", "Check a server or a directory, and suggest fixes."),
        "backup": Command("cli.backups", "Copy a store to a new directory or a bucket."),
        "restore": Command("cli.backups", "Make a store from a backup."),
        "verify": Command("cli.upkeep", "Read every byte of a store and check it."),
        "checkpoint": Command("cli.upkeep", "Write a checkpoint of the current state."),
        "compact": Command("cli.compact", "Drop deleted and overwritten data."),
        "convert": Command("cli.compact", "Copy a store with another engine or compression."),
    },
    "Clusters and replicas": {
        "cluster": Command("cli.cluster.command", "Try out, inspect and repair a cluster."),
        "promote": Command("cli.cluster.promote", "Make a replica the primary."),
        "follow": Command("cli.cluster.promote", "Make a server a replica of another."),
        "diverged": Command("cli.cluster.diverged", "List or replay writes that were rolled back."),
    },
    "This installation": {
        "version": Command(
            "cli.app", "Print the version, and whether it is compiled.", needs_extra=False
        ),
        "bench": Command("lab.bench.command", "Measure throughput and latency."),
        "prove": Command("lab.prove.command", "Inject faults, and check what clients saw."),
    },
}
"""The commands by heading and name, in the order of the help."""

COMMANDS: Final = {name: each for group in GROUPS.values() for name, each in group.items()}

_EXTRAS: Final = {
    "cli": ("prompt_toolkit", "the shell, progress bars, and every command marked *"),
    "server": ("starlette", "HTTP, the web console and metrics"),
    "scripts": ("lupa", "Lua scripts"),
    "redis": ("redis", "marram.redis() and marram.testing"),
    "grpc": ("grpc", "gRPC, and connections to etcd"),
    "postgres": ("psycopg", "connections to PostgreSQL"),
    "s3": ("obstore", "backups to a bucket"),
}
"""The extras that the help lists: (a package to detect the extra by, the features it adds)."""

_ABOUT: Final = """Usage: marram COMMAND [OPTIONS]

A durable key/value store, as a library, a server or a cluster.
`marram COMMAND --help` describes a command.

Options:
  -h, --help    Show this message and exit.
  --version     Print the version number and exit.

Commands:"""

VERSION_HELP: Final = f"""Usage: marram version [OPTIONS]

{COMMANDS["version"].summary}

Options:
  --json        Print JSON.
  -h, --help    Show this message and exit."""
"""The text of `marram version --help`."""


def overview() -> str:
    """Return the text of `marram --help`."""
    missing = {name: adds for name, (package, adds) in _EXTRAS.items() if not find_spec(package)}
    lines = [_ABOUT]
    for heading, commands in GROUPS.items():
        lines += ["", f"{heading}:"]
        for name, command in commands.items():
            star = " *" if command.needs_extra and "cli" in missing else ""
            lines.append(f"  {name + star:14}{command.summary}")
    if missing:
        lines += ["", "Extras that are not installed:"]
        lines += [f"  {name:14}{adds}" for name, adds in missing.items()]
        lines += ["", f"To add one: {install_command(next(iter(missing)))}"]
    return "\n".join(lines)


def version_line(*, as_json: bool) -> str:
    """Return the output of `marram version`."""
    import json

    from marram.compiled import state

    python = sys.version.split()[0]
    if as_json:
        return json.dumps({"version": __version__, "python": python, "leaves": state()})
    return f"marram {__version__} ({state()}, Python {python})"


def misplaced_flag(arguments: Sequence[str]) -> str:
    """Return the error message for a command line that begins with a flag."""
    flag = without_password(arguments[0].partition("=")[0])
    problem = f"No such option {flag!r} before a command"
    if meant := {"help": "--help", "version": "version", "v": "version"}.get(flag.lstrip("-")):
        return f"{problem}. Try {command_line([meant])}"
    words = [*map(with_usual_dir_flag, arguments)]
    for at, word in enumerate(words):
        if word in COMMANDS:
            return f"{problem}. Try {command_line([*words[at:], *words[:at]])}"
    advice = f"{command_line(['serve', *words])} runs the server"
    if with_usual_dir_flag(flag) == "--dir" and len(words) <= 2:
        advice += f", and {command_line(['shell', *words])} opens a prompt"
    return f"{problem}. {advice}"


def with_usual_dir_flag(word: str) -> str:
    """Return an argument with --dir in place of -dir or -data."""
    flag, equals, value = word.partition("=")
    return f"--dir{equals}{value}" if flag in ("-dir", "-data") else word


def command_line(arguments: Sequence[str]) -> str:
    """Return a call of marram for a message, in backquotes. It ends before any password."""
    import shlex

    def is_harmless(word: str) -> bool:
        return not word.partition("=")[0].endswith("-password") and without_password(word) == word

    shown = list(takewhile(is_harmless, arguments))
    rest = " ..." if len(shown) < len(arguments) else ""
    return f"`{shlex.join(['marram', *shown])}{rest}`"


def no_such_command(name: str) -> str:
    """Return the error message for an unknown command."""
    close = {"set": "put", "help": "--help"}.get(name) or closest(name, COMMANDS)
    hint = f" Did you mean {close!r}?" if close else ""
    return f"No such command {without_password(name)!r}.{hint}"
