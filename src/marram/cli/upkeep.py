"""The maintenance commands stats, checkpoint and verify.

Owns their arguments and output. Not here: the work itself (storage/tools/verify.py, the store).

Threading: the main thread.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from marram.cli import progress
from marram.cli.backups import (
    archive_at,
    key_option,
    printed_warnings,
    reach_fields,
    verify_archive,
)
from marram.cli.levels import stats_lines
from marram.cli.options import (
    Location,
    json_option,
    print_json,
    store_options,
)
from marram.cli.sharing import connect_to_owner, directly_or_shared
from marram.errors import CrossSlot, NotAStore
from marram.foundation.env.paths import absolute
from marram.foundation.options import size_text

if TYPE_CHECKING:
    from marram.api.client.url import Target
    from marram.api.handle import Handle
    from marram.cli.cluster.each_node import Shard
    from marram.storage.tools.restore import Reached
    from marram.storage.tools.verify import Report

EXIT_DAMAGED = 1
_PAUSE_MAX_MS = 5000
_IF_DIFFERENT = (
    "Let a node of the majority lead, and then replace the others. Keep their directories, which "
    "may have keys that the majority lacks"
)


@click.command()
@store_options
@json_option
def stats(location: Location, as_json: bool) -> None:
    """Print a store's statistics, or each shard's."""
    try:
        with location.inspect() as db:
            found = {"": db.stats()}
    except CrossSlot:
        from marram.api.client import calls
        from marram.cli.cluster.each_shard import at_each_shard

        found = at_each_shard(location.target(), calls.stats())
    if as_json:
        print_json(found.get("") or {"shards": [{"shard": at, **found[at]} for at in found]})
        return
    for shard, figures in found.items():
        click.echo(f"Statistics of shard {shard}:" if shard else "Statistics:")
        _echo_lines(stats_lines(figures))


@click.command()
@store_options
@json_option
def checkpoint(location: Location, as_json: bool) -> None:
    """Write a checkpoint of the current state.

    This starts a new generation with an empty log, so the store opens faster next time.
    """
    from marram.api.embedded.db import DB

    with location.open() as db:
        if isinstance(db, DB):
            with progress.show("checkpoint") as on_progress:
                db.checkpoint(on_progress)
        else:
            db.checkpoint()
        generations = [figures["generation"] for figures in stats_by_shard(db)]
    if as_json:
        print_by_shard([{"generation": generation} for generation in generations])
    else:
        _echo_lines(f"OK (generation {generation})" for generation in generations)


def stats_by_shard(db: Handle) -> list[dict[str, Any]]:
    """Return the statistics of a store, or those of each shard of a cluster."""
    try:
        return [db.stats()]
    except CrossSlot:
        from marram.api.client import calls
        from marram.api.client.remote import RemoteDB

        assert isinstance(db, RemoteDB)
        return db._send_everywhere(calls.stats())


def print_by_shard(results: list[dict[str, Any]]) -> None:
    """Print a success as JSON: with the fields of the only result, or with a list of several."""
    print_json({"ok": True, **(results[0] if len(results) == 1 else {"shards": results})})


@click.command()
@store_options
@json_option
@key_option
@click.option(
    "--pause-writes-ms",
    "pause_ms",
    type=click.IntRange(0, _PAUSE_MAX_MS),
    default=0,
    metavar="MS",
    help=f"In a cluster, pause each shard's writes for so long, at most {_PAUSE_MAX_MS}, so that "
    "its nodes can be compared while clients write. Try 500 [0].",
)
def verify(location: Location, as_json: bool, key_file: str, pause_ms: int) -> int:
    """Read every byte of a store and check it.

    The exit code is 1 if anything is wrong. Nothing is changed. If a server has the store open, use
    --connect: the server then checks it while it keeps serving. Given a directory of backups, it
    checks each of them. Given a URL as --dir, it checks every object, and restores the newest state
    into a temporary directory (TMPDIR) to check that too. Of backups it prints how far they reach.
    In a cluster every node checks its store, one at a time, and the data of a shard's nodes is
    compared if they are at one position. A node that cannot be reached is a failure.
    """
    from marram.cli.cluster.each_node import shards_at

    if shards := shards_at(location):
        found = [_verify_shard(shard, pause_ms, is_quiet=as_json) for shard in shards]
        ok = all(each["ok"] for each in found)
        if as_json:
            print_json(found[0] if len(found) == 1 else {"ok": ok, "shards": found})
        return 0 if ok else EXIT_DAMAGED
    directory, reached = location.directory, None
    with printed_warnings() as warnings:
        if directory is None:
            with location.connect() as server:
                report = server.verify()
        elif (archive := archive_at(directory, key_file)) is not None:
            from marram.storage.bucket.restore import reached_by

            report = verify_archive(archive)
            reached = reached_by(archive.series()[0][-1].end) if report.ok else None
        else:
            directly = partial(_verify_directory, directory)
            report, reached = directly_or_shared(directory, directly, _verify_shared)
    if as_json:
        print_json(_report_fields(report) | reach_fields(reached, warnings))
    else:
        _print_report(report, reached)
    return 0 if report.ok else EXIT_DAMAGED


def _verify_shard(shard: Shard, pause_ms: int, *, is_quiet: bool) -> dict[str, object]:
    """Return the fields of --json: the leader's report, with the problems of all nodes."""
    from marram.cli.cluster.each_node import compare_data, verify_node

    reports = {name: verify_node(node) for name, node in shard.nodes.items()}
    problems = [f"{name}: {each}" for name, report in reports.items() for each in report.problems]
    problems += shard.unreached
    alike, left_out = compare_data(shard.nodes, pause_ms) if len(reports) > 1 else ([], {})
    groups = [", ".join(names) for names in alike]
    if len(groups) > 1:
        problems.append(f"the data of {' differs from that of '.join(groups)}. {_IF_DIFFERENT}")
    if not is_quiet:
        for name, report in reports.items():
            click.echo(f"shard {shard.id}, {name}:")
            _print_report(report, None)
        for sentence in shard.unreached:
            click.echo(f"Error: {sentence}", err=True)
        _echo_lines(f"equal data: {', '.join(names)}" for names in alike if len(names) > 1)
        _echo_lines(f"not compared: {name}: {why}" for name, why in left_out.items())
        if any("is at position" in why for why in left_out.values()):
            click.echo(
                f"If clients are writing, {'raise' if pause_ms else 'add'} --pause-writes-ms"
            )
        if len(groups) > 1:
            click.echo(f"Error: {problems[-1]}", err=True)
    return _report_fields(next(iter(reports.values()))) | {
        "ok": not problems,
        "problems": problems,
        "warnings": [],
        "shard": shard.id,
        "nodes": [{"node": name, **_report_fields(each)} for name, each in reports.items()],
        "not_compared": left_out,
    }


def _report_fields(report: Report) -> dict[str, object]:
    return {
        "ok": report.ok,
        "problems": report.problems,
        "checked": [{"file": name, "size_bytes": size} for name, size in report.checked],
        "rows": report.rows,
        "batches": report.batches,
        "torn_tail_bytes": report.torn_tail_bytes,
        "orphans": report.orphans,
    }


def _print_report(report: Report, reached: Reached | None) -> None:
    for name, size in report.checked:
        click.echo(f"{name}: {size_text(size)}")
    if report.torn_tail_bytes:
        click.echo(f"unfinished tail: {size_text(report.torn_tail_bytes)}, cut at the next opening")
    for name in report.orphans:
        click.echo(f"{name}: left by a crash, removed at the next opening")
    if reached is not None:
        click.echo(f"a restore reaches {reached}")
    for problem in report.problems:
        click.echo(f"Error: {problem}", err=True)
    if report.ok:
        rows = f"{report.rows} rows in the checkpoint and the tables"
        click.echo(f"OK ({rows}, {report.batches} batches in the log)")


def _verify_shared(target: Target) -> tuple[Report, Reached | None]:
    with connect_to_owner(target) as owner:
        return owner.verify(), None


def _verify_directory(directory: str) -> tuple[Report, Reached | None]:
    from tempfile import TemporaryDirectory

    from marram.foundation.env import posix_env
    from marram.storage.bucket.choice import verify_folder
    from marram.storage.tools.folder import is_folder, verify_backup

    path = absolute(directory)
    env = posix_env()
    if not env.exists(path):
        raise NotAStore(f"{directory} does not exist")
    with progress.show("verify", size=True) as on_progress:
        if not is_folder(env, path):
            return verify_backup(env, path, on_progress)
        with TemporaryDirectory(prefix="marram-verify-") as scratch:
            return verify_folder(env, path, absolute(scratch), on_progress)


def _echo_lines(lines: Iterable[str]) -> None:
    for line in lines:
        click.echo(line)
