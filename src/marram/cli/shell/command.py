"""The command shell: run commands that are typed, piped in, or given with -c.

Owns these three modes and their exit codes. Not here: running a line (session.py).

    on a terminal   line editing (prompt.py); errors in red; exit code 0
    piped           one reply per line, with errors among the replies on stdout; their number
                    on stderr; exit code 1 if there were any, other than for a missing key
    -c "COMMAND"    one command; an error goes to stderr and makes the exit code 1

Threading: the main thread.
"""

from __future__ import annotations

import io
import sys
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING, cast

import click

from marram.cli.commands import with_usual_dir_flag
from marram.cli.options import (
    ENGINE_IS_THE_SERVERS,
    Location,
    engine_option,
    json_option,
    location_options,
    print_json,
)
from marram.cli.sharing import directly_or_shared
from marram.cli.shell.parse import BadLine, quote
from marram.cli.shell.session import Session
from marram.errors import InvalidArgument
from marram.foundation.coding.text import encoding_of

if TYPE_CHECKING:
    from marram.cli.shell.backends import Backend

EXIT_FAILED = 1


class PlainPrinter:
    """Prints replies for programs and files: plain text, never truncated."""

    max_value_chars: int | None = None

    def __init__(self, *, as_json: bool, errors_to_stderr: bool) -> None:
        self._as_json = as_json
        self._errors_to_stderr = errors_to_stderr

    def lines(self, lines: Iterable[str]) -> None:
        """Lines of an answer."""
        for line in lines:
            click.echo(line)

    def rows(self, pairs: Sequence[tuple[bytes, bytes]], note: str) -> None:
        """Print one line per pair: the key, a tab, the value."""
        for key, value in pairs:
            click.echo(f"{quote(key)}\t{quote(value)}")
        if note:
            click.echo(note, err=True)

    def error(self, message: str) -> None:
        """Print an error as one line."""
        text = " ".join(message.split())
        if self._as_json and not self._errors_to_stderr:
            print_json({"error": text})
        else:
            click.echo(f"Error: {text}", err=self._errors_to_stderr)

    def bad_line(self, line: str, error: BadLine) -> None:
        """Print a syntax error and its column as one line."""
        self.error(f"{error} (column {error.column + 1})")

    def json(self, value: object) -> bool:
        """Print the value as JSON if --json was given; return whether it was."""
        if self._as_json:
            print_json(value)
        return self._as_json


class _Shell(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Take -dir and -data for --dir, as `serve` does."""
        return super().parse_args(ctx, [*map(with_usual_dir_flag, args)])


@click.command(cls=_Shell)
@location_options
@json_option
@click.option("--no-create", is_flag=True, help="Fail if the directory has no store.")
@engine_option
@click.option("-c", "--command", metavar="COMMAND", help="Run one command and exit.")
def shell(
    location: Location, as_json: bool, no_create: bool, engine: str | None, command: str | None
) -> int:
    """Type commands, or pipe them in.

    PUT GET DELETE SCAN STATS CHECKPOINT HELP QUIT, and every Redis command that marram supports.

    In a cluster, commands run at the leader. CONFIG, SHUTDOWN, and ACL with a users file run at the
    node that --connect names.

    Words are separated by spaces and taken literally; quotes matter at the start of a word only:
    "a b\\n\\xff" or 'a b'. The value of PUT or SET may be JSON with spaces.

    Piped commands go on after an error. Standard error then says how many failed, and the exit code
    is 1. A GET of a missing key counts as a failure only with -c.
    """
    from marram.cli.shell.backends import Embedded, Remote

    directory, keyspace = location.directory, location.keyspace
    if directory is None:
        if engine is not None:
            raise click.UsageError(ENGINE_IS_THE_SERVERS)
        backend: Embedded | Remote = Remote(location.target())
    else:
        backend = directly_or_shared(
            directory,
            lambda: Embedded(directory, keyspace, create=not no_create, engine=engine),
            lambda target: Remote(replace(target, keyspace=keyspace)),
            engine,
        )
    try:
        if command is not None:
            return _run_one(backend, command, as_json=as_json)
        if as_json or not (sys.stdin.isatty() and sys.stdout.isatty()):
            return _run_piped(backend, as_json=as_json)
        _run_interactive(backend, location.keyspace)
    finally:
        backend.close()
    return 0


def _run_one(backend: Backend, command: str, *, as_json: bool) -> int:
    session = Session(backend, PlainPrinter(as_json=as_json, errors_to_stderr=True))
    return 0 if session.execute(command) else EXIT_FAILED


def _run_piped(backend: Backend, *, as_json: bool) -> int:
    session = Session(backend, PlainPrinter(as_json=as_json, errors_to_stderr=False))
    failed = 0
    for line in _piped_lines():
        failed += not session.execute(line)
        sys.stdout.flush()
        if session.finished:
            click.echo(backend.goodbye)
            break
    failed -= session.missing_keys
    if failed:
        click.echo(f"{failed} of the commands failed", err=True)
    return EXIT_FAILED if failed else 0


def _piped_lines() -> Iterator[str]:
    """Yield the lines of stdin. Bytes that are not UTF-8 stay as they are, in keys and values."""
    stdin = cast("io.TextIOWrapper[io.BufferedReader]", sys.stdin)
    encoding = encoding_of(stdin.buffer.peek(4))
    stdin.reconfigure(encoding=encoding, errors="surrogateescape", newline="\n")
    try:
        for line in stdin:
            yield line.removeprefix("\ufeff")
    except UnicodeError:
        raise InvalidArgument(f"the input is not valid {encoding}; save it as UTF-8") from None


def _run_interactive(backend: Backend, keyspace: int) -> None:
    from marram.cli.shell import prompt

    printer = prompt.TerminalPrinter()
    session = Session(backend, printer, prompt.confirm)
    session.keyspace = keyspace
    printer.lines(["HELP lists the commands, QUIT leaves."])
    for line in prompt.lines_of(prompt.Prompt(session, prompt.open_history())):
        try:
            session.execute(line)
        except KeyboardInterrupt:
            printer.error("interrupted; the command may or may not have run")
        if session.finished:
            break
    printer.lines([backend.goodbye])
