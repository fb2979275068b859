"""The `marram queue` commands. Except for `work`, they need none of the application's classes.

Not here: what the figures mean (commands/queue_figures.py), and the processes (supervisor.py).
Threading: the main thread.
"""

from __future__ import annotations

import json
import math
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from functools import partial
from typing import TYPE_CHECKING, Final, NoReturn, TypeVar

import click

from marram.api.recipes.coroutines import finished
from marram.api.recipes.stepping import Stepper
from marram.cli.options import Location, json_option, location_options, print_json, write_bytes
from marram.cli.queues import tables
from marram.cli.render import plain
from marram.commands import queue_figures
from marram.commands.queue_figures import STATES, Ranges, Summary
from marram.commands.queue_steps import DROP_LISTED, OK
from marram.foundation.coding.queue_keys import QueueKeys, id_of, root_of
from marram.foundation.env.paths import is_url
from marram.shared.opening import open_shared

if TYPE_CHECKING:
    from marram.api.handle import Handle

T = TypeVar("T")

_ALL: Final = 2**31 - 1  # a limit that means all jobs


def _checked_name(context: click.Context, parameter: click.Parameter, name: str) -> str:
    if not name or name != name.encode(errors="replace").decode():
        raise click.BadParameter("a queue's name must be text in UTF-8, and not empty")
    return name


_name_argument: Final = click.argument("name", callback=_checked_name)
_state_option: Final = partial(click.option, "--state", type=click.Choice(STATES), metavar="STATE")


@click.group()
def queue() -> None:
    """Run workers, and inspect and repair job queues.

    A job is ready, delayed, taken, lost or dead. It is lost if its worker's lease has expired, and
    no other worker has noticed that yet. See docs/workers.md.
    """


@queue.command()
@click.argument("function", metavar="MODULE:NAME")
@click.option(
    "--processes",
    type=click.IntRange(1, 1000),
    default=1,
    metavar="N",
    help="How many worker processes to run [1].",
)
@click.option("--until-empty", is_flag=True, help="Exit once no job is ready or taken.")
@click.option(
    "--max-jobs",
    type=click.IntRange(1),
    metavar="N",
    help="Replace each process after it has run so many jobs.",
)
def work(function: str, processes: int, until_empty: bool, max_jobs: int | None) -> int:
    """Run worker processes until SIGTERM or Ctrl-C.

    Each process imports MODULE, also from the current directory. NAME is a queue of tasks, a
    Worker, or a function without arguments that returns one; for asyncio, a coroutine function. A
    process that ends is restarted, and one that is stuck beyond a job's time limit is killed. A
    second signal ends the grace period of the running jobs.
    """
    from marram.cli.queues.supervisor import Supervisor

    module, _, name = function.partition(":")
    if module.endswith(".py") or not all(map(str.isidentifier, [*module.split("."), name])):
        raise click.UsageError(f"{function!r} is not MODULE:NAME, such as shop.tasks:jobs")
    return Supervisor(function, processes, until_empty, max_jobs or 0).run()


# -- looking ---------------------------------------------------------------------------------------


@queue.command(name="list")
@location_options
@json_option
@click.option("--prometheus", is_flag=True, help="Print gauges in Prometheus's text format.")
def list_(location: Location, as_json: bool, prometheus: bool) -> None:
    """Print each queue's jobs by state, oldest wait, longest run and schedules."""
    if as_json and prometheus:
        raise click.UsageError("give --json or --prometheus, not both")
    with location.open(read_only=True) as db:
        found = [_read(db, name, partial(queue_figures.figures, name=name)) for name in db.queues()]
    found = [each for each in found if each.schedules or any(each.jobs.values())]
    if prometheus:
        write_bytes(queue_figures.gauges(found).encode())
    elif as_json:
        print_json({"queues": [asdict(each) for each in found]})
    else:
        click.echo(tables.of_queues(found) if found else "No queue has jobs or schedules.")


@queue.command()
@location_options
@json_option
@_state_option(help="Only the jobs in this state: ready, delayed, taken, lost or dead.")
@click.option(
    "--longer-than",
    type=click.FloatRange(0),
    metavar="SECONDS",
    help="Only the jobs that have been running for longer than this.",
)
@click.option(
    "--limit", type=click.IntRange(1, _ALL), default=20, metavar="N", help="Jobs per state [20]."
)
@_name_argument
def jobs(
    location: Location,
    as_json: bool,
    state: str | None,
    longer_than: float | None,
    limit: int,
    name: str,
) -> None:
    """Print the first jobs of the queue NAME, with their workers and failures.

    --json prints one JSON object per line.
    """
    if longer_than is not None and math.isnan(longer_than):
        raise click.UsageError("--longer-than must be a number of seconds")
    if longer_than is not None and state not in (None, "taken"):
        raise click.UsageError("--longer-than is for jobs that are taken")

    def first(t: Ranges) -> list[list[Summary]]:
        """Return a list of jobs for each state. A list exceeds `limit` if there are more jobs."""
        if longer_than is None:
            states = STATES if state is None else (state,)
            return [queue_figures.jobs(t, name, each, limit + 1) for each in states]
        taken = queue_figures.jobs(t, name, "taken", _ALL)
        return [[job for job in taken if (job.running_s or 0) > longer_than]]

    with location.open(read_only=True) as db:
        by_state = _read(db, name, first)
        found = _with_values(db, name, [job for listed in by_state for job in listed[:limit]])
    if as_json:
        for job, value in found:
            print_json(asdict(job) | {"value": plain(value)})
    else:
        click.echo(tables.of_jobs(found) if found else "No jobs.")
    if any(len(listed) > limit for listed in by_state):
        click.echo("There are more jobs; raise --limit to see them.", err=True)


@queue.command()
@location_options
@json_option
@_name_argument
@click.argument("id_", metavar="ID")
def show(location: Location, as_json: bool, name: str, id_: str) -> None:
    """Print one job of the queue NAME, with its whole value, and a dead job's traceback.

    ID may also be the short id that the web console shows.
    """
    with location.open(read_only=True) as db:
        whole = _whole_id(db, name, os.fsencode(id_))
        job = _read(db, name, partial(queue_figures.job, name=name, id_=whole))
        found = _with_values(db, name, [] if job is None else [job])
    if not found:
        raise click.ClickException(f"the queue {name!r} has no job {id_!r}; it may be done")
    ((job, value),) = found
    if as_json:
        print_json(asdict(job) | {"value": plain(value)})
    else:
        click.echo(tables.of_job(job, value))


def _whole_id(db: Handle, name: str, id_: bytes) -> bytes:
    """Expand a short id to the job's whole id; return `id_` if none matches. May scan all ids."""
    if b"-" in id_:
        return id_
    keys = (key for chunk in db._key_chunks(QueueKeys(root_of(name)).job) for key, _ in chunk)
    return next((found for found in map(id_of, keys) if found.split(b"-")[2:3] == [id_]), id_)


def _read(db: Handle, name: str, look: Callable[[Ranges], T]) -> T:
    """Return the result of look(), run on a consistent snapshot of the queue."""
    return finished(Stepper(db, root_of(name)).in_transaction(look))


def _with_values(db: Handle, name: str, found: list[Summary]) -> list[tuple[Summary, bytes]]:
    """Add the jobs' values, and leave out the jobs that have been completed meanwhile."""
    prefix = QueueKeys(root_of(name)).job
    values = db.get_many([prefix + job.id.encode() for job in found])
    return [(job, value) for job, value in zip(found, values, strict=True) if value is not None]


# -- changing --------------------------------------------------------------------------------------


@queue.command()
@location_options
@json_option
@click.option("--delay", type=float, default=0, metavar="SECONDS", help="Time until it is ready.")
@click.option("--unique", metavar="KEY", help="Add no job if one with this key is waiting.")
@_name_argument
@click.argument("value", metavar="JSON")
def put(
    location: Location, as_json: bool, delay: float, unique: str | None, name: str, value: str
) -> None:
    """Add a job to the queue NAME, and print its id.

    The text is stored as it is. That suits queues of JSON, of dataclasses and of models. In a
    queue of str or bytes, the quotes around a string become part of the value.
    """
    try:
        data = value.encode()
        json.loads(value, parse_constant=_refuse_constant)
    except (ValueError, RecursionError) as error:
        advice = """write it as in '{"to": "ada"}' or '"text"'"""
        raise click.UsageError(f"the value is not JSON ({error}); {advice}") from None
    with _sharing(location, create=True) as db:
        id_ = db.queue(name, bytes).put(data, delay, unique=unique)
    if as_json:
        print_json({"id": id_})
    else:
        click.echo(id_)


def _refuse_constant(word: str) -> NoReturn:
    raise ValueError(f"it has {word}")


@queue.command()
@location_options
@json_option
@click.option("--all", "is_all", is_flag=True, help="Revive all dead jobs.")
@_name_argument
@click.argument("ids", nargs=-1, metavar="[ID]...")
def revive(location: Location, as_json: bool, is_all: bool, name: str, ids: Sequence[str]) -> None:
    """Give dead jobs of the queue NAME one more attempt."""
    if bool(ids) == is_all:
        raise click.UsageError("give the ids of jobs, or --all")
    with _sharing(location) as db:
        target = db.queue(name, bytes)
        missing = [id_ for id_ in dict.fromkeys(ids) if not target.revive(id_)]
        dead = _all_jobs(db, name, "dead") if is_all else []
        count = len(set(ids)) - len(missing) + sum(target.revive(job.id) for job in dead)
    _report("revived", count, as_json)
    if missing:
        raise click.ClickException(f"the queue {name!r} has no dead job {missing[0]!r}")


@queue.command()
@location_options
@json_option
@_state_option(help="Drop all jobs in this state; it needs --yes.")
@click.option("--yes", is_flag=True, help="Confirm --state.")
@_name_argument
@click.argument("ids", nargs=-1, metavar="[ID]...")
def drop(
    location: Location, as_json: bool, state: str | None, yes: bool, name: str, ids: Sequence[str]
) -> None:
    """Delete jobs of the queue NAME.

    The handler of a taken job is not interrupted. It sees `should_stop` within a third of the
    lease, and can no longer complete the job.
    """
    if bool(ids) == (state is not None):
        raise click.UsageError("give the ids of jobs, or --state")
    if state is not None and not yes:
        raise click.UsageError(f"this deletes all {state} jobs for good; confirm it with --yes")
    with _sharing(location) as db:
        target, steps = db.queue(name, bytes), Stepper(db, root_of(name))
        missing = [id_ for id_ in dict.fromkeys(ids) if not target.drop(id_)]
        count = len(set(ids)) - len(missing)
        for job in [] if state is None else _all_jobs(db, name, state):
            listed = job.id.encode(), job.state.encode(), job.due_ms or 0, job.attempts
            count += finished(steps.run(DROP_LISTED, listed)) == [OK]
    _report("dropped", count, as_json)
    if missing:
        raise click.ClickException(f"the queue {name!r} has no job {missing[0]!r}")


@contextmanager
def _sharing(location: Location, *, create: bool = False) -> Iterator[Handle]:
    """Open a store to change its jobs. Producers and workers may open its directory meanwhile."""
    if location.directory is None or is_url(location.directory):
        with location.open(create=create) as db:
            yield db
    else:
        with open_shared(location.directory, create=create, _least_terms=None) as shared:
            yield shared.keyspace(location.keyspace)


def _all_jobs(db: Handle, name: str, state: str) -> list[Summary]:
    return _read(db, name, partial(queue_figures.jobs, name=name, state=state, limit=_ALL))


def _report(verb: str, count: int, as_json: bool) -> None:
    if as_json:
        print_json({verb: count})
    else:
        click.echo(f"{verb.capitalize()} {count} job{'' if count == 1 else 's'}.")
