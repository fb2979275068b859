"""The click group: the table of commands, and how errors are reported.

Owns the exit codes:

    0 success    1 failure    2 bad usage    130 interrupted

An error is printed as one line on stderr, never on stdout. A user's mistake, a missing file or a
lost connection never shows a traceback.

A command's module is imported only when the command is used, so `marram get` loads neither an event
loop nor the server.

Threading: the main thread.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Any

import click

from marram.errors import Error, Locked
from marram.version import __version__

_COMMANDS = {
    "serve": "cli.app",
    "run": "cli.app",
    "shell": "cli.shell.command",
    "get": "cli.oneshot",
    "put": "cli.oneshot",
    "delete": "cli.oneshot",
    "scan": "cli.oneshot",
    "stats": "cli.upkeep",
    "checkpoint": "cli.upkeep",
    "compact": "cli.tables",
    "backup": "cli.backups",
    "restore": "cli.backups",
    "verify": "cli.upkeep",
    "doctor": "cli.doctor",
    "convert": "cli.tables",
    "cluster": "cli.cluster.command",
    "diverged": "cli.cluster.diverged",
    "promote": "cli.cluster.promote",
    "follow": "cli.cluster.promote",
    "dump": "cli.transfer",
    "load": "cli.transfer",
    "import": "cli.imports.redis",
    "migrate": "cli.imports.migrate",
    "bench": "lab.bench.command",
    "prove": "lab.prove.command",
}
"""Commands by name, in the order help lists them, and the module of marram that has each."""

EXIT_FAILED = 1
EXIT_USAGE = 2
EXIT_INTERRUPTED = 130


class _Commands(click.Group):
    """A click group that imports a command's module on first use."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return [*_COMMANDS, *self.commands]

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        module = _COMMANDS.get(cmd_name)
        if module is None:
            return super().get_command(ctx, cmd_name)
        names = vars(import_module(f"marram.{module}"))
        found = names.get(f"{cmd_name}_") or names[cmd_name]  # with "_" if the name is taken
        assert isinstance(found, click.Command)
        return found

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        try:
            return super().resolve_command(ctx, args)
        except click.UsageError as error:
            from difflib import get_close_matches

            close = get_close_matches(args[0], self.list_commands(ctx), n=1)
            if not close:
                raise
            message = f"{error.format_message()} Did you mean {close[0]!r}?"
            raise click.UsageError(message, ctx) from None


@click.group(
    cls=_Commands,
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.version_option(__version__, message="%(version)s")
def marram() -> None:
    """A durable key/value store: a library, a server and these tools."""


@click.command(add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def serve(arguments: tuple[str, ...]) -> int:
    """Run the server."""
    from marram.cli.serve import serve as run_server

    return run_server(arguments)


@click.command("run", add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def run_(arguments: tuple[str, ...]) -> int:
    """Run a program with a directory as its Redis."""
    from marram.cli.run import run_program

    return run_program(arguments)


@marram.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def version(as_json: bool) -> None:
    """Print the version, and whether the hot modules are compiled."""
    from marram.cli.options import print_json
    from marram.compiled import state

    python = sys.version.split()[0]
    if as_json:
        print_json({"version": __version__, "python": python, "leaves": state()})
    else:
        click.echo(f"marram {__version__} ({state()}, Python {python})")


def run(arguments: Sequence[str]) -> int:
    """Run a command line; returns the exit code."""
    try:
        result: Any = marram.main(list(arguments), prog_name="marram", standalone_mode=False)
    except click.exceptions.NoArgsIsHelpError as error:
        click.echo(error.format_message())
        return EXIT_USAGE
    except click.UsageError as error:
        command = error.ctx.command_path if error.ctx is not None else "marram"
        return _print_error(f"{error.format_message()} (see '{command} --help')", EXIT_USAGE)
    except click.ClickException as error:
        return _print_error(error.format_message(), error.exit_code)
    except (click.Abort, KeyboardInterrupt):
        return EXIT_INTERRUPTED
    except BrokenPipeError:  # the reader of stdout has closed it, as `head` does
        return EXIT_FAILED
    except (Error, OSError) as error:
        return _print_error(describe(error), EXIT_FAILED)
    return result if isinstance(result, int) else 0


def describe(error: Exception) -> str:
    """An error as one line, with what to do about it where that is known."""
    if isinstance(error, Locked) and error.owner_address:
        served = dict(part.partition("=")[::2] for part in error.owner_address.split())
        path = served.get("resp", "").partition("unix:")[2]
        if path:  # --connect takes a host and port
            return f"{error}; or talk to its owner with redis-cli -s {path}"
        if "resp" in served:
            return f"{error}; talk to its owner with --connect {served['resp']}"
    if isinstance(error, OSError) and error.strerror:
        return f"{error.filename}: {error.strerror}" if error.filename else error.strerror
    return str(error) or type(error).__name__


def _print_error(message: str, code: int) -> int:
    line = " ".join(message.split())
    click.echo(f"Error: {line}", err=True)
    return code
