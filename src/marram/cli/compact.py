"""The commands compact and convert, which rewrite a store's files.

Owns their arguments and output. Not here: the work (Store.compact(), storage/tools/convert.py).

Threading: the main thread. While a server compacts, a second thread waits for its reply and the
main thread polls its progress.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from marram.cli import progress
from marram.cli.options import (
    KEYSPACES,
    Coding,
    Location,
    UserPath,
    coding_options,
    directory_options,
    json_option,
    new_directory,
    print_json,
    store_options,
)
from marram.cli.progress import Callback
from marram.cli.sharing import needing_the_store
from marram.cli.upkeep import print_by_shard, stats_by_shard
from marram.errors import Error
from marram.foundation.env.paths import absolute
from marram.foundation.options import AUTO, COMPRESSIONS, ENGINES, size_text

if TYPE_CHECKING:
    from marram.cli.cluster.each_node import Shard
    from marram.commands.call import Call

_POLL_S = 0.2


@click.command()
@store_options
@coding_options
@click.option(
    "-n",
    "--keyspace",
    "only",
    type=click.IntRange(0, KEYSPACES - 1),
    help="Only this keyspace [all; 0 with --start or --stop].",
)
@click.option("--start", metavar="KEY", help="Only from this key on.")
@click.option("--stop", metavar="KEY", help="Only up to, not including, this key.")
@json_option
def compact(
    location: Location,
    coding: Coding,
    only: int | None,
    start: str | None,
    stop: str | None,
    as_json: bool,
) -> None:
    """Compact the store: drop deleted and overwritten data.

    All data is flushed and merged down as far as possible. The memory engine has no tables, and
    makes a checkpoint instead. With --connect the server compacts while it keeps serving. In a
    cluster every node does, one at a time, and the command fails if it has missed one.
    """
    from marram.api.client import calls
    from marram.api.embedded.db import DB
    from marram.cli.cluster.each_node import shards_at

    low = None if start is None else coding.read_bound(start)
    high = None if stop is None else coding.read_bound(stop)
    if only is not None and low is None:
        low = b""  # without any range, all keyspaces would be compacted
    if shards := shards_at(location):
        _compact_nodes(shards, only or 0, calls.compact(low, high), as_json)
        return
    with progress.show("compact", size=True) as on_progress, location.open() as db:
        before = stats_by_shard(db)
        if isinstance(db, DB):
            db.keyspace(only or 0).compact(low, high, on_progress)
        else:
            work = partial(db.keyspace(only or 0).compact, low, high)
            _with_progress(work, db._send, on_progress)
        after = stats_by_shard(db)
    if as_json:
        print_by_shard(list(map(_compacted, before, after)))
    else:
        for summary in map(_summary, before, after):
            click.echo(f"OK ({summary})")


def _compact_nodes(shards: list[Shard], keyspace: int, call: Call[None], as_json: bool) -> None:
    """Compact every node. Raises Error at the end, if any of them has failed."""
    from marram.api.client import calls
    from marram.cli.cluster.each_shard import run_at

    results, failures = [], [each for shard in shards for each in shard.unreached]
    for shard in shards:
        nodes = []
        for name, node in shard.nodes.items():
            try:
                before = run_at(node, calls.stats())
                with progress.show("compact", size=True) as on_progress:
                    work = partial(run_at, replace(node, keyspace=keyspace), call)
                    _with_progress(work, partial(run_at, node), on_progress)
                after = run_at(node, calls.stats())
            except Error as error:
                failures.append(f"{name} was not compacted: {error}")
                continue
            nodes.append({"node": name, **_compacted(before, after)})
            if not as_json:
                click.echo(f"OK ({_summary(before, after)}) for {name}")
        results += [first | {"nodes": nodes, "warnings": []} for first in nodes[:1]]
    if failures:
        raise Error("; ".join(failures))
    if as_json:
        print_by_shard(results)


def _with_progress(
    compaction: Callable[[], None],
    send: Callable[[Call[dict[str, Any]]], dict[str, Any]],
    on_progress: Callback | None,
) -> None:
    """Run a compaction on a server, and report its progress. send: sends that server a call."""
    if on_progress is None:
        compaction()
        return
    from marram.api.client import calls
    from marram.foundation.env import posix_env

    failures: list[Exception] = []

    def work() -> None:
        try:
            compaction()
        except Exception as error:  # raised again on the main thread
            failures.append(error)

    task = posix_env().start("marram-compact", work)
    while not task.join(_POLL_S):
        try:
            status = send(calls.compaction_status())
        except Error:
            continue  # the compacting thread reports the error
        on_progress(status.get("requested_done_bytes", 0), status.get("requested_total_bytes", 0))
    if failures:
        raise failures[0]


def _compacted(before: dict[str, Any], after: dict[str, Any]) -> dict[str, Any]:
    done = {"engine": after["engine"], "did": "compact", "generation": after["generation"]}
    if "lsm" not in after:
        return {**done, "did": "checkpoint"}
    for name in ("tables", "table_bytes"):
        done[name] = {"before": before["lsm"][name], "after": after["lsm"][name]}
    return done


def _summary(before: dict[str, Any], after: dict[str, Any]) -> str:
    if "lsm" not in after:
        generation = after["generation"]
        return f"the memory engine has no tables: checkpoint, generation {generation}"
    was, now = before["lsm"], after["lsm"]
    return f"{_tables(was)} before, {_tables(now)} now"


def _tables(lsm: dict[str, Any]) -> str:
    count = lsm["tables"]
    return f"{count:,} table{'' if count == 1 else 's'} of {size_text(lsm['table_bytes'])}"


@click.command()
@directory_options
@click.option(
    "--to",
    "target",
    required=True,
    metavar="NEWDIR",
    type=UserPath(file_okay=False),
    help="The copy's directory, new or empty.",
)
@click.option(
    "--engine",
    type=click.Choice(ENGINES),
    metavar="|".join(ENGINES),
    help="The copy's engine; by default the store's.",
)
@click.option(
    "--compression",
    type=click.Choice(COMPRESSIONS),
    metavar="|".join(COMPRESSIONS),
    help="The copy's compression; by default the store's.",
)
@json_option
def convert(
    location: Location, target: str, engine: str | None, compression: str | None, as_json: bool
) -> None:
    """Copy the store in --dir to NEWDIR with another engine or compression.

    The copy has the same keys, values, times to live, keyspaces and position. The store in --dir
    must not be open, and is not changed. The copy gets a new identity, because the two stores may
    diverge from here on. So the store's replicas can follow the copy only with empty directories.
    """
    from marram.foundation.env import posix_env
    from marram.storage.tools.convert import convert as convert_store

    if engine is None and compression is None:
        raise click.UsageError("give --engine, --compression, or both")
    assert location.directory is not None
    path = new_directory(target)
    advice = "convert a copy that `marram backup` has made"
    with needing_the_store(location.directory, advice), progress.show("convert") as on_progress:
        done = convert_store(
            posix_env(),
            absolute(location.directory),
            path,
            engine,
            on_progress,
            compression=compression or AUTO,
        )
    if as_json:
        print_json(
            {
                "ok": True,
                "target": path,
                "engine": done.engine,
                "keys": done.keys,
                "compression": done.compression,
                "position": done.position._asdict(),
            }
        )
    else:
        keys = f"{done.keys:,} key{'' if done.keys == 1 else 's'}"
        how = "" if done.compression == "none" else f", compressed with {done.compression}"
        click.echo(
            f"OK ({path} uses the engine {done.engine}{how}: {keys}, position {done.position})"
        )
