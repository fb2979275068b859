"""`marram prove`: the command line.

Each run gets a new folder. It is deleted if the run passes, unless --keep is given.

Not here: a run (run.py), and the report's text (report.py).
Threading: the main thread.
"""

from __future__ import annotations

import platform
import shutil
import signal
import sys
import tempfile
from pathlib import Path
from random import SystemRandom
from typing import Any

import click

from marram.cli.options import UserPath, print_json
from marram.errors import Error, Unsupported
from marram.lab.bench.machine import file_system, marram_version
from marram.lab.prove.faults import HOW
from marram.lab.prove.plan import Plan
from marram.lab.prove.report import describe_all, describe_run
from marram.lab.prove.run import SYSTEMS, Json, check, run

_USUAL = Plan("")
_OPERATIONS_MAX = 2_000_000  # a history is checked in memory


@click.command()
@click.argument("systems", nargs=-1, type=click.Choice(list(SYSTEMS)), metavar="[SYSTEM]...")
@click.option(
    "--seconds",
    type=click.IntRange(1, 3600),
    default=_USUAL.seconds,
    show_default=True,
    help="How long each system runs.",
)
@click.option(
    "--rate",
    type=click.IntRange(6, 10_000),
    default=_USUAL.rate,
    show_default=True,
    help="The most operations a second.",
)
@click.option(
    "--calm",
    "calm_s",
    type=click.IntRange(0, 3600),
    default=_USUAL.calm_s,
    show_default=True,
    help="The mean seconds between faults.",
)
@click.option(
    "--faults", default="", metavar="NAME,...", help=f"Inject only these: {', '.join(HOW)}."
)
@click.option(
    "--engine",
    type=click.Choice(["memory", "lsm"]),
    default=_USUAL.engine,
    show_default=True,
    help="marram's storage engine.",
)
@click.option(
    "--durability",
    type=click.Choice(["sync", "interval", "none"]),
    default=_USUAL.durability,
    show_default=True,
    help="For Redis: appendfsync always, everysec, no.",
)
@click.option("--lease", "has_lease", is_flag=True, help="Run clusters with a read lease.")
@click.option("--seed", type=int, help="Chooses operations and faults. By default a random one.")
@click.option(
    "--dir",
    "parent",
    type=UserPath(exists=True, file_okay=False, path_type=Path),
    help="Work in new folders below this one, by default the temporary one.",
)
@click.option("--keep", is_flag=True, help="Keep the files of runs that pass, too.")
@click.option(
    "--check",
    "kept",
    type=UserPath(exists=True, file_okay=False, path_type=Path),
    help="Run nothing, and check the kept folder of a run again.",
)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def prove(
    systems: tuple[str, ...],
    faults: str,
    seed: int | None,
    parent: Path | None,
    keep: bool,
    kept: Path | None,
    as_json: bool,
    **options: Any,
) -> int:
    """Test the promises on this machine, under kills, power cuts and other faults.

    It starts its own servers on loopback, and touches no other. It needs Linux, and no root. The
    exit code is 1 if a promise was broken.

    SYSTEM is embedded, shared, server, cluster or shards; by default all of these. Where their
    servers are installed, it may also be redis or redis-failover, or marram's API over etcd or
    postgres.
    """
    if sys.platform != "linux":
        raise Unsupported("`marram prove` needs Linux: run it in a container or a virtual machine")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    parent = (kept or parent or Path(tempfile.gettempdir())).resolve()
    seed = SystemRandom().randrange(1_000_000) if seed is None else seed
    names = tuple(faults.split(",")) if faults else ()
    plans = [Plan(name, seed, faults=names, **options) for name in systems or list(SYSTEMS)[:5]]
    for plan in plans:
        _check_plan(plan)
    if kept and not (kept / "history.jsonl").exists():
        raise click.UsageError(f"{kept} is not the folder of a run: it has no history.jsonl")
    results = []
    for result, folder in [(check(kept), kept)] if kept else (_run(p, parent, keep) for p in plans):
        results.append(result | {"folder": folder and str(folder)})
        if not as_json:
            click.echo(describe_run(result, folder))
    machine = {
        "marram": f"{marram_version()}, Python {platform.python_version()}",
        "kernel": f"{platform.system()} {platform.release()} {platform.machine()}",
        "disk": file_system(str(parent)),
    }
    if as_json:
        print_json({"runs": results, "machine": machine})
    else:
        click.echo("\n".join(describe_all(results, machine)))
    return int(any(result["findings"] for result in results))


def _check_plan(plan: Plan) -> None:
    """Refuse a plan before anything has run."""
    system = SYSTEMS[plan.system]
    for name in plan.faults:
        if name not in system.faults:
            known = ", ".join(system.faults)
            raise click.UsageError(f"{plan.system} has no fault {name!r}: choose from {known}")
    if plan.durability != "sync" and (system.shards or plan.system in ("etcd", "postgres")):
        raise click.UsageError(f"{plan.system} always syncs: name other systems for --durability")
    if plan.rate * plan.seconds > _OPERATIONS_MAX:
        raise click.UsageError(
            f"a run must have at most {_OPERATIONS_MAX:,} operations: lower --rate or --seconds"
        )


def _run(plan: Plan, parent: Path, keep: bool) -> tuple[Json, Path | None]:
    """Run and check a plan. Returns the result, and its folder if that is kept."""
    if sys.stderr.isatty():
        click.echo(f"Running {plan.system} for {plan.seconds} s ...", err=True)
    folder = Path(tempfile.mkdtemp(prefix=f"prove-{plan.system}-{plan.seed}-", dir=parent))
    folder.chmod(0o711)  # PostgreSQL may run as another user
    try:
        run(plan, folder)
    except (KeyboardInterrupt, Unsupported):
        shutil.rmtree(folder)
        raise
    except Error as error:
        raise Error(f"{plan.system} could not be run: {error}. Its logs are in {folder}") from None
    result = check(folder)
    if keep or result["findings"]:
        return result, folder
    shutil.rmtree(folder)
    return result, None
