"""python -m benchmarks.command_costs [PATTERN]: each workload's cost, for work on a command.

Threading: the main thread.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Sequence
from pathlib import Path
from statistics import median

import click

from benchmarks.command_costs import measuring
from benchmarks.command_costs.measuring import PEERS, REDIS, TURN_MS, multiples
from benchmarks.command_costs.servers import checkouts
from benchmarks.command_costs.workloads import WORKLOADS, Workload, at_two_sizes
from benchmarks.kit.rounds import Run


@click.command()
@click.argument("pattern", default="")
@click.option(
    "--against",
    type=click.Path(exists=True, resolve_path=True, path_type=Path),
    help="The src folder of another checkout, which must be built.",
)
@click.option(
    "--growth",
    type=click.Choice(["memory", "lsm"]),
    help="Instead, measure commands on keys of two sizes, with this engine.",
)
@click.option("--valkey", is_flag=True, help="Measure valkey-server too.")
@click.option("--rounds", type=click.IntRange(1), default=21, show_default=True)
@click.option("--ms", default=TURN_MS, show_default=True, help="The processor time of one turn.")
@click.option("--tiny", is_flag=True, help="Only show that the workloads run.")
def main(
    pattern: str,
    *,
    against: Path | None,
    growth: str | None,
    valkey: bool,
    rounds: int,
    ms: int,
    tiny: bool,
) -> None:
    """Measure the workloads whose names match the regular expression PATTERN, or all."""
    offered = at_two_sizes(growth) if growth else WORKLOADS
    chosen = [workload for workload in offered if re.search(pattern, workload.name)]
    if not chosen:
        raise click.UsageError(f"no workload matches {pattern!r}: workloads.py has their names")
    with tempfile.TemporaryDirectory(prefix="marram-bench-") as scratch:
        run = Run(scratch, tiny)
        contenders = measuring.installed(run, PEERS if valkey else [REDIS])
        contenders |= checkouts(run, against)
        measuring.measure(run, contenders, chosen, rounds, turn_ms=ms)
    _show(run, [name for name in contenders if name != REDIS], chosen)


def _show(run: Run, names: Sequence[str], workloads: Sequence[Workload]) -> None:
    def line(cells: Sequence[str], title: str) -> None:
        click.echo(f"{''.join(cell.rjust(18) for cell in cells)}  {title}")

    def multiple(row: str, name: str) -> float:
        return median(multiples(run, [row], name))

    line([REDIS, *names], "microseconds (as a multiple of Redis's)")
    for row, figures in run.figures.items():
        cells = [f"{median(figures[name]):.1f} ({multiple(row, name):.2f})" for name in names]
        line([f"{median(figures[REDIS]):.1f}", *cells], row)
    plain = [workload.name for workload in workloads]
    piped = [workload.pipelined().name for workload in workloads if workload.pipelines]
    for rows, title in (plain, "workloads"), (piped, "pipelined workloads"):
        if rows:
            medians = [f"({median(multiples(run, rows, name)):.2f})" for name in names]
            line(["", *medians], f"the median of {len(rows)} {title}")
            counts = [str(sum(multiple(row, name) > 3 for row in rows)) for name in names]
            line(["", *counts], f"{title} above 3")


if __name__ == "__main__":
    main(prog_name="python -m benchmarks.command_costs")
