"""The subcommands of `marram bench` that run comparisons.

    marram bench server       against redis-server, valkey-server and kvrocks
    marram bench embedded     against embedded stores, in one process
    marram bench replication  a primary and its replicas
    marram bench plot         draws saved results

Owns their options and the output of results. Not here: the measuring (the rest of this folder).

Exit codes: 0 measured; 1 something failed, or a write was lost despite its ack level; 2 bad usage.

Threading: the main thread; servers are processes.
"""

from __future__ import annotations

import shlex
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from tempfile import gettempdir
from typing import Any, TypeVar

import click

from marram.cli.options import UserPath, json_option, print_json
from marram.errors import InvalidArgument
from marram.foundation.options import DURABILITIES, ENGINES

R = TypeVar("R")

EXIT_ERRORS = 1
_COMMAND_LINE = "marram.lab.bench.command_line"


def remember_command_line(ctx: click.Context, args: Sequence[str]) -> None:
    """Remember the command line, so that results can record it."""
    ctx.meta[_COMMAND_LINE] = shlex.join([*ctx.command_path.split(), *args])


def command_line() -> str:
    """The command line that remember_command_line() remembered."""
    found: str = click.get_current_context().meta[_COMMAND_LINE]
    return found


def output_options(function: Callable[..., R]) -> Callable[..., R]:
    """Give a command --json, --output and --plot, as `as_json`, `output` and `plot`."""
    decorated = click.option("--plot", metavar="FILE.png", help="Draw the result.")(function)
    decorated = click.option(
        "--output", metavar="FILE.json", type=UserPath(), help="Save the result."
    )(decorated)
    return json_option(decorated)


def _directory_option(function: Callable[..., R]) -> Callable[..., R]:
    return click.option(
        "--dir",
        "directory",
        metavar="DIR",
        type=UserPath(exists=True, file_okay=False),
        help="Where to keep temporary data: the disk to measure [the temp directory].",
    )(function)


def _note(text: str) -> None:
    """Print a progress message on stderr."""
    click.echo(text, err=True)


def finish(result: dict[str, Any], as_json: bool, output: str | None, plot: str | None) -> None:
    """Save, plot and print a result, as the options ask."""
    if output:
        from marram.lab.bench.comparisons.results import write_result

        write_result(result, output)
    if plot:
        from marram.lab.bench.comparisons.plot import save_plot

        save_plot([result], plot)
    if as_json:
        print_json(result)
    else:
        from marram.lab.bench.comparisons.report import print_result

        print_result(result)


@click.command("server")
@click.option("--only", multiple=True, metavar="NAME", help="Rows, such as 'set-*' [all].")
@click.option(
    "--against",
    multiple=True,
    metavar="NAME",
    help="redis-server, valkey-server, kvrocks [all that are installed].",
)
@click.option("--pairs", type=click.IntRange(1, 1000), default=5, help="Runs of each server [5].")
@click.option("--quick", is_flag=True, help="A smoke test with a tenth of the work.")
@click.option("--engine", type=click.Choice(ENGINES), default="memory", help="For marram [memory].")
@click.option("--list", "list_only", is_flag=True, help="Print the rows' names and stop.")
@_directory_option
@output_options
def server(
    only: tuple[str, ...],
    against: tuple[str, ...],
    pairs: int,
    quick: bool,
    engine: str,
    list_only: bool,
    directory: str | None,
    as_json: bool,
    output: str | None,
    plot: str | None,
) -> None:
    """Compare with redis-server, valkey-server and kvrocks.

    The servers run in turn, with equal durability. The result is the ratio within each pair.
    """
    from marram.lab.bench.comparisons import compare_servers, peers

    try:
        work = compare_servers.chosen_work(only)
        if list_only:
            for one in work:
                click.echo(f"{one.name:20} {one.title}")
            return
        found, notes = peers.peers()
        chosen = compare_servers.peers_or_raise(found, against)
    except InvalidArgument as error:
        raise click.UsageError(str(error)) from None
    for text in notes if not against else ():
        _note(text)
    _check_machine(directory)
    plan = compare_servers.Plan(work, pairs, quick, engine, directory)
    result = compare_servers.compare(plan, chosen, command_line(), _note)
    finish(result, as_json, output, plot)


@click.command("embedded")
@click.option("--keys", type=int, default=200_000, help="Rows of 16 + 100 bytes [200000].")
@click.option("--rounds", type=int, default=3, help="Runs of each store [3].")
@click.option(
    "--memory-mb",
    type=click.IntRange(16, 1 << 20),
    default=256,
    help="The memory limit for stores that have one [256].",
)
@click.option(
    "--engines",
    default="",
    metavar="NAME,NAME",
    help="Such as marram-lsm,lmdb,dict [all that are installed].",
)
@click.option(
    "--thread-time",
    is_flag=True,
    help="Measure the calling thread's CPU time; for a busy machine.",
)
@click.option("--quick", is_flag=True, help="A smoke test with a tenth of the work.")
@_directory_option
@output_options
def embedded(
    keys: int,
    rounds: int,
    memory_mb: int,
    engines: str,
    thread_time: bool,
    quick: bool,
    directory: str | None,
    as_json: bool,
    output: str | None,
    plot: str | None,
) -> None:
    """Compare with embedded stores, in one process.

    Runs marram's engines, lmdb, rocksdict, plyvel, sqlite3, diskcache and a dict in turn. Stores
    that are not installed are skipped. Every result of a read is verified.
    """
    from marram.lab.bench.comparisons import compare_embedded
    from marram.lab.bench.comparisons.stores import MIB, installed_kinds

    try:
        stores, notes = installed_kinds([name for name in engines.split(",") if name])
        plan = compare_embedded.Plan(
            keys, rounds, memory_mb * MIB, directory, thread_time=thread_time
        )
        plan = plan.quick() if quick else plan
    except InvalidArgument as error:
        raise click.UsageError(str(error)) from None
    for text in notes if not engines else ():
        _note(text)
    _check_machine(directory)
    result = compare_embedded.compare(plan, stores, command_line(), _note)
    finish(result, as_json, output, plot)


@click.command("replication")
@click.option("--replicas", type=int, default=2, help="The most replicas in a set-up [2].")
@click.option("--rounds", type=int, default=3, help="Runs of each set-up and each failover [3].")
@click.option("--seconds", type=float, default=2, help="The duration of each run [2].")
@click.option("--clients", type=int, default=50, help="Connections of a load [50].")
@click.option(
    "--size",
    "size_bytes",
    type=click.IntRange(0, 1 << 20),
    default=100,
    help="Value size in bytes [100].",
)
@click.option(
    "--rate",
    type=float,
    default=5000,
    metavar="PER_SECOND",
    help="The request rate while lag is sampled [5000].",
)
@click.option("--lag-seconds", type=float, default=8, help="How long lag is sampled [8].")
@click.option(
    "--catch-up",
    type=int,
    default=300_000,
    help="Writes that a replica misses and then catches up with [300000].",
)
@click.option(
    "--only",
    "parts",
    multiple=True,
    metavar="PART",
    help="throughput, levels, lag, failover, catch-up [all].",
)
@click.option("--engine", type=click.Choice(ENGINES), default="memory", help="All nodes [memory].")
@click.option(
    "--durability", type=click.Choice(DURABILITIES), default="sync", help="All nodes [sync]."
)
@click.option("--quick", is_flag=True, help="A smoke test: one round with a tenth of the work.")
@_directory_option
@output_options
def replication(
    parts: tuple[str, ...],
    quick: bool,
    directory: str | None,
    as_json: bool,
    output: str | None,
    plot: str | None,
    **options: Any,
) -> int:
    """Measure a primary and its replicas, all on this machine.

    Measures the cost of replicas and of each ack level, replication lag, a failover after kill -9,
    and how fast a restarted replica catches up. It starts all servers itself. The exit code is 1 if
    a write was lost that its ack level should have protected.
    """
    from marram.lab.bench.comparisons import measure_replication as measuring

    try:
        plan = measuring.Plan(directory=directory, parts=parts or measuring.PARTS, **options)
    except InvalidArgument as error:
        raise click.UsageError(str(error)) from None
    _check_machine(directory)
    result = measuring.measure(plan.quick() if quick else plan, command_line(), _note)
    finish(result, as_json, output, plot)
    lost = measuring.lost_writes(result)
    for line in lost:
        click.echo(f"Error: {line}", err=True)
    return EXIT_ERRORS if lost else 0


def need_linux() -> None:
    """Raise click.UsageError on a system where resources.py cannot measure a process."""
    if sys.platform != "linux":
        raise click.UsageError(
            "this command needs Linux's /proc; `marram bench` alone runs anywhere"
        )


def _check_machine(directory: str | None) -> None:
    """Refuse a system that cannot be measured, and warn of a directory that is in memory."""
    from marram.lab.bench.comparisons.resources import on_disk

    need_linux()
    path = directory or gettempdir()
    if not on_disk(path):
        _note(f"NOTE: {path} is kept in memory: syncs cost nothing there; name a disk by --dir")


# -- pictures --------------------------------------------------------------------------------------


@click.command("plot")
@click.argument("results", nargs=-1, required=True, type=UserPath(exists=True, dir_okay=False))
@click.option("--plot", metavar="FILE.png", help="Draw all in one picture; only for loads.")
def plot_results(results: tuple[str, ...], plot: str | None) -> None:
    """Draw results that were saved with --output.

    RESULT.json becomes RESULT.png.
    """
    from marram.lab.bench.comparisons.plot import save_plot
    from marram.lab.bench.comparisons.results import read_result

    found = [(path, read_result(path)) for path in results]
    if plot:
        save_plot([result for _, result in found], plot)
        click.echo(plot)
        return
    for path, result in found:
        target = str(Path(path).with_suffix(".png"))
        save_plot([result], target)
        click.echo(target)


COMMANDS = (server, embedded, replication, plot_results)
"""The subcommands of `marram bench`, other than load."""
