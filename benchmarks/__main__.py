"""python -m benchmarks [PART...]: measures the published figures, and writes them into the docs.

Threading: the main thread.
"""

from __future__ import annotations

import sys
import tempfile
import traceback
from functools import partial
from pathlib import Path

import click

from benchmarks.kit import report, results
from benchmarks.kit.rounds import Failed, Run, timed
from benchmarks.parts import HEADLINES, PARTS

_NAMES = [part.name for part in PARTS]


@click.command()
@click.argument("names", nargs=-1, type=click.Choice(_NAMES))
@click.option(
    "--output",
    type=click.Path(file_okay=False, path_type=Path),
    help="Keep the results in this folder, and publish nothing.",
)
@click.option("--tiny", is_flag=True, help="Only show that the parts run, and publish nothing.")
def main(names: tuple[str, ...], output: Path | None, *, tiny: bool) -> None:
    """Measure these parts, or all, and rewrite docs/results.md and the README's table."""
    if output is not None and output.resolve() == results.PUBLISHED.resolve():
        raise click.UsageError(
            "--output is for results that are not published: name another folder"
        )
    publishes, failed = output is None and not tiny, []
    for part in (part for part in PARTS if part.name in (names or _NAMES)):
        if publishes:
            try:
                results.check_publishable()
            except Failed as error:
                raise click.ClickException(f"{part.name} was not begun: {error}") from None
        try:
            result = _measure(part, is_tiny=tiny)
        except Exception:  # the other parts are still worth their time
            traceback.print_exc()
            failed.append(part.name)
            continue
        click.echo(f"{report.section(part, result)}\n")
        click.echo(f"{part.name} took {result.seconds} s", err=True)
        if output is not None:
            results.keep(result, output, part.name)
        elif publishes:
            results.keep(result, results.PUBLISHED, part.name)
            for path, text in report.documents(
                PARTS, HEADLINES, results.kept(results.PUBLISHED)
            ).items():
                path.write_text(text)
    if tiny:
        click.echo("These figures are of a tiny run, and are no evidence.")
    if failed:
        sys.exit(f"Error: these parts have failed: {' '.join(failed)}")


def _measure(part: report.Part, *, is_tiny: bool) -> results.Result:
    with tempfile.TemporaryDirectory(prefix="marram-bench-") as scratch:
        run = Run(scratch, is_tiny)
        seconds, _ = timed(partial(part.measure, run))
        return results.result_of(run, seconds)


if __name__ == "__main__":
    main(prog_name="python -m benchmarks")
