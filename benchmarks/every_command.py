"""python -m benchmarks.every_command [PATTERN]: each command's cost, beside Redis's.

It prints a line for each request of command_costs/catalog.py at each size, and counts the slow
requests. The part `every_command` publishes a summary of the same figures.

Threading: the main thread.
"""

from __future__ import annotations

import re
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

import click

from benchmarks.command_costs import sweep
from benchmarks.command_costs.catalog import CASES
from benchmarks.command_costs.measuring import REDIS, installed
from benchmarks.command_costs.servers import checkouts
from benchmarks.kit.rounds import Run


@click.command()
@click.argument("pattern", default="")
@click.option(
    "--against",
    type=click.Path(exists=True, resolve_path=True, path_type=Path),
    help="The src folder of another checkout, which must be built.",
)
@click.option("--tiny", is_flag=True, help="Only show that the requests run.")
def main(pattern: str, *, against: Path | None, tiny: bool) -> None:
    """Measure the requests that match the regular expression PATTERN, or all."""
    chosen = [case for case in CASES if re.search(pattern, case.request)]
    if not chosen:
        raise click.UsageError(f"no request matches {pattern!r}: command_costs/catalog.py has them")
    with tempfile.TemporaryDirectory(prefix="marram-bench-") as scratch:
        run = Run(scratch, tiny)
        own = checkouts(run, against)
        names = [REDIS, *own]
        _line(names, "microseconds (as a multiple of Redis's)")
        for case in sweep.measure(run, installed(run, [REDIS]) | own, chosen):
            for row in map(case.row, case.sizes):
                _line([_cell(run.figures[row], name) for name in names], row)
    counts = [sweep.counts(run, chosen, name) for name in own]
    for title in sweep.COUNTS:
        _line(["", *(str(found[title]) for found in counts)], f"requests {title}")


def _cell(figures: Mapping[str, list[float]], name: str) -> str:
    if name not in figures:
        return ""
    (cost_us,) = figures[name]
    has_ratio = REDIS in figures and name != REDIS
    return f"{cost_us:.1f}" + (f" ({cost_us / figures[REDIS][0]:.2f})" if has_ratio else "")


def _line(cells: Sequence[str], title: str) -> None:
    click.echo(f"{''.join(cell.rjust(20) for cell in cells)}  {title}")


if __name__ == "__main__":
    main(prog_name="python -m benchmarks.every_command")
