"""The `marram cluster` commands: run a local cluster, inspect a cluster, and repair it.

Owns their arguments and output. Not here: elections and membership, which the servers handle.

Threading: the main thread.
"""

from __future__ import annotations

import os
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import click

from marram.cli import progress
from marram.cli.cluster.local_cluster import LocalCluster
from marram.cli.cluster.rebalance import ask, ask_status, leaders, moves_of, spread, target_at
from marram.cli.options import Location, json_option, print_json, server_options
from marram.errors import InvalidArgument, NotLeader
from marram.foundation.coding.slots import Slots


@click.group()
def cluster() -> None:
    """Try out, inspect and repair a cluster.

    A cluster has one or more shards. A shard is a Raft group of nodes, which elects its leader.
    Start one with `marram serve --cluster new`, and add nodes with
    `marram serve --cluster HOST:FRAMEPORT`. See docs/cluster.md.
    """


@cluster.command(name="try")
@click.option("--dir", "directory", default="./cluster", metavar="DIR",
              help="Where to put the nodes' directories [./cluster].")  # fmt: skip
@click.option("--nodes", type=click.IntRange(1, 7), default=3, help="Nodes per shard [3].")
@click.option("--port", type=click.IntRange(1, 65000), default=7379,
              help="The first node's RESP port; each further node adds 10 [7379].")  # fmt: skip
@click.option("--groups", type=click.IntRange(1, 16), default=1,
              help="The number of shards, each with --nodes nodes [1].")  # fmt: skip
def try_(directory: str, nodes: int, port: int, groups: int) -> int:
    """Run a cluster on this machine until Ctrl-C.

    Kill one of its processes to see the others carry on. Run the command again to restart the
    cluster with its data.
    """
    servers = LocalCluster(Path(directory), port, groups, nodes)
    with servers.run():
        why_not = servers.await_ready()
        if why_not:
            click.echo(f"Error: {why_not}", err=True)
            return 1
        click.echo(f"marram cluster ready nodes={','.join(servers.addresses)}")
        if sys.stdout.isatty():
            status = f"marram cluster status --connect {servers.addresses[0]}"
            click.echo(f"Try: redis-cli -c -p {port}    {status}")
        servers.wait()
    return 0


# -- a running cluster -----------------------------------------------------------------------------


@cluster.command()
@server_options
@json_option
def status(location: Location, as_json: bool) -> int:
    """Show the leaders, each node's lag, and any problems with their fixes.

    Connect to any node. The exit code is 1 if there is a problem.
    """
    found = ask_status(location.target())
    if as_json:
        print_json(found)
        return 0 if found["healthy"] else 1
    for group in found["groups"]:
        slots = sum(last - first + 1 for first, last in group["slots"])
        arriving = len(Slots.read(group.get("arriving", "")))
        more = f", {arriving} arriving" if arriving else ""
        epoch = f", epoch {group['epoch']}" if "epoch" in group else ""
        click.echo(f"group {group['id'][:8]}, {slots} slots{more}{epoch}")
        for member in group["members"]:
            lag = member["lag"]
            columns = [
                member["node"][:8], f"{member['role']:8}",
                "silent" if not member["connected"] else "" if lag is None else f"lacks {lag}",
                member["address"],
            ]  # fmt: skip
            click.echo("  " + "  ".join(column for column in columns if column))
    for problem in found["problems"]:
        click.echo(f"! {problem}")
    if found["healthy"]:
        click.echo("All is well.")
    return 0 if found["healthy"] else 1


@cluster.command()
@server_options
@click.argument("node")
def remove(location: Location, node: str) -> None:
    """Remove NODE from its shard permanently. A prefix of its id is enough.

    If the node is restarted, it serves nothing, and explains how to join as a new node.

    NODE may also be a shard that has no slots left (`rebalance --weight GROUP=0`); the other shards
    then forget it. No directory is deleted. Stop any of the removed servers that still run.
    """
    groups = ask_status(location.target())["groups"]
    own = [
        group for group in groups for member in group["members"] if member["node"].startswith(node)
    ]
    others = [group for group in groups if not group["id"].startswith(node)]
    count = len(own) + len(groups) - len(others)
    if count > 1:
        raise InvalidArgument(f"{count} nodes and shards have an id that begins with '{node}'")
    _ask_leader(location, [*own, *others, *groups][0], b"REMOVE", node.encode())
    click.echo(f"OK ({node} leaves)")


@cluster.command()
@server_options
def handover(location: Location) -> None:
    """Transfer leadership to another node, as a leader does when it is stopped.

    This applies to the shard of the server that --connect names.
    """
    _ask_leader(location, ask_status(location.target())["groups"][0], b"HANDOVER")
    click.echo("OK")


def _ask_leader(location: Location, group: dict[str, Any], *args: bytes) -> None:
    """Send a CLUSTER subcommand to a shard's leader.

    Raises NotLeader if it has none; InvalidArgument, ConnectionLost.
    """
    leader = leaders(group)
    if not leader:
        raise NotLeader(f"shard {group['id'][:8]} has no leader; see `marram cluster status`")
    ask(target_at(location.target(), leader[0]), b"CLUSTER", *args)


@cluster.command()
@server_options
@json_option
@click.option("--weight", "weights", multiple=True, metavar="GROUP=N",
              help="A shard's relative share of the slots [1]; 0 drains it.")  # fmt: skip
@click.option("--cancel", is_flag=True, help="Cancel the slot moves that have not begun.")
@click.option("--yes", "is_sure", is_flag=True, help="Carry the plan out.")
def rebalance(
    location: Location, as_json: bool, weights: tuple[str, ...], cancel: bool, is_sure: bool
) -> None:
    """Show a plan that spreads the slots over the shards; with --yes, move them.

    Clients are served meanwhile. If this command is interrupted, the moves continue.
    """
    found = ask_status(location.target())
    if cancel:
        for address in [at for group in found["groups"] for at in leaders(group)]:
            ask(target_at(location.target(), address), b"CLUSTER", b"TAKE", b"NOTHING")
        if as_json:
            print_json({"ok": True})
        else:
            click.echo("OK (what is being handed over still arrives)")
        return
    shares = {start: _weight(text) for start, _, text in (each.partition("=") for each in weights)}
    moves = moves_of(found, shares)
    ways = Counter((move.source.hex(), move.target.hex()) for move in moves)
    if as_json:
        print_json({"moves": [
            {"from": source or None, "to": target, "slots": count}
            for (source, target), count in sorted(ways.items())
        ]})  # fmt: skip
    elif not moves:
        click.echo(f"{_number(len(found['groups']))} serves its share: there is nothing to move")
    for (source, target), count in sorted(ways.items()) if not as_json else ():
        click.echo(f"{count} slots from {source[:8] or '(unassigned)'} to {target[:8]}")
    if moves and is_sure:
        with progress.show("moving slots") as on_progress:
            spread(location.target(), found, shares, on_progress)
        if not as_json:
            click.echo("OK")
    elif moves and not as_json:
        click.echo("Say --yes to move them")


def _weight(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        raise click.BadParameter("is GROUP=N", param_hint="'--weight'") from None


def _number(groups: int) -> str:
    return "the group" if groups == 1 else f"each of {groups} groups"


# -- a shard that has lost its majority ------------------------------------------------------------


@cluster.command()
@click.option("--dir", "directory", required=True, metavar="DIR", help="A survivor's directory.")
@click.option("--yes", "is_sure", is_flag=True, help="Recover; without it, only show the position.")
@json_option
def recover(directory: str, is_sure: bool, as_json: bool) -> None:
    """Recover a shard that lost its majority, from one surviving node.

    Stop the survivors, run this without --yes on each, and pick the one with the newest position.
    Writes that only the lost nodes had are lost. With --yes that node becomes the shard's only
    member, in a new epoch. Start it, then add new nodes with --cluster. Old nodes that return later
    serve nothing, and keep their data.
    """
    from marram.foundation.env import posix_env
    from marram.server.cluster.recover import recover as go_on

    found = go_on(posix_env(), os.path.abspath(directory), is_sure=is_sure)
    if as_json:
        position = found.newest._asdict()
        print_json({"done": is_sure, "position": position, "others": found.others})
        return
    click.echo(f"{directory} is at position {found.newest}; its group has {found.others} others")
    if is_sure:
        click.echo("OK (it is the only member now; start it as before)")
        return
    click.echo("Compare the survivors, and say --yes for the one with the newest position")
