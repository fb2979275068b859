"""cluster: an elected group to try, its state, and repairs.

Owns the arguments, and what is printed; the group runs itself.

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
from marram.cli.cluster.rebalance import ask, ask_status, beside, leaders, moves_of, spread
from marram.cli.options import Place, json_option, print_json, server_options
from marram.errors import InvalidArgument, NotLeader
from marram.foundation.coding.slots import Slots


@click.group()
def cluster() -> None:
    """An elected group of servers: try one, look at it, repair it.

    A group elects its leader. Start one with `marram serve --cluster new`, and more members with
    `marram serve --cluster HOST:FRAMEPORT`; docs/cluster.md says more.
    """


@cluster.command(name="try")
@click.option("--dir", "directory", default="./cluster", metavar="DIR",
              help="Where the members' directories are [./cluster].")  # fmt: skip
@click.option("--nodes", type=click.IntRange(1, 7), default=3, help="How many members [3].")
@click.option("--port", type=click.IntRange(1, 65000), default=7379,
              help="The first one's RESP port; the others' are 10 apart [7379].")  # fmt: skip
@click.option("--groups", type=click.IntRange(1, 16), default=1,
              help="How many groups, of --nodes members each, share the keys [1].")  # fmt: skip
def try_(directory: str, nodes: int, port: int, groups: int) -> int:
    """Run a group on this machine, or several, until Ctrl-C.

    Kill one of its processes, and see the others go on; start the command again, and it goes on
    where it was.
    """
    crew = LocalCluster(Path(directory), port, groups, nodes)
    with crew.run():
        why_not = crew.await_ready()
        if why_not:
            click.echo(f"Error: {why_not}", err=True)
            return 1
        click.echo(f"marram cluster ready nodes={','.join(crew.addresses)}")
        if sys.stdout.isatty():
            status = f"marram cluster status --connect {crew.addresses[0]}"
            click.echo(f"Try: redis-cli -c -p {port}    {status}")
        crew.wait()
    return 0


# -- a group that runs -----------------------------------------------------------------------------


@cluster.command()
@server_options
@json_option
def status(place: Place, as_json: bool) -> int:
    """Say who leads and who lags, what is wrong, and what to do about it.

    Any member will do. The exit code is 1 where anything is wrong.
    """
    found = ask_status(place.target())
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
            words = [
                member["node"][:8], f"{member['role']:8}",
                "silent" if not member["connected"] else "" if lag is None else f"lacks {lag}",
                member["address"],
            ]  # fmt: skip
            click.echo("  " + "  ".join(word for word in words if word))
    for problem in found["problems"]:
        click.echo(f"! {problem}")
    if found["healthy"]:
        click.echo("All is well.")
    return 0 if found["healthy"] else 1


@cluster.command()
@server_options
@click.argument("node")
def remove(place: Place, node: str) -> None:
    """Have the member NODE leave its group for good; the start of its id will do.

    Started again, it serves nothing, and says how it can join as a new member.

    NODE may also be a group that has no slots any more (`rebalance --weight GROUP=0`): the others
    forget it. Directories stay as they are. What still runs, stop.
    """
    groups = ask_status(place.target())["groups"]
    own = [
        group for group in groups for member in group["members"] if member["node"].startswith(node)
    ]
    others = [group for group in groups if not group["id"].startswith(node)]
    count = len(own) + len(groups) - len(others)
    if count > 1:
        raise InvalidArgument(f"{count} members and groups have an id that begins with '{node}'")
    _ask_leader(place, [*own, *others, *groups][0], b"REMOVE", node.encode())
    click.echo(f"OK ({node} leaves)")


@cluster.command()
@server_options
def handover(place: Place) -> None:
    """Have the leader hand over to another member, as when it is stopped.

    Of the group of the server that is named.
    """
    _ask_leader(place, ask_status(place.target())["groups"][0], b"HANDOVER")
    click.echo("OK")


def _ask_leader(place: Place, group: dict[str, Any], *words: bytes) -> None:
    """Have the leader of a group do something. Raises InvalidArgument, ConnectionLost."""
    leader = leaders(group)
    if not leader:
        raise NotLeader(f"nobody leads the group {group['id'][:8]}")
    ask(beside(place.target(), leader[0]), b"CLUSTER", *words)


@cluster.command()
@server_options
@json_option
@click.option("--weight", "weights", multiple=True, metavar="GROUP=N",
              help="How large the share of a group is beside 1; 0: it gives all away.")  # fmt: skip
@click.option("--cancel", is_flag=True, help="Have the groups take no more slots.")
@click.option("--yes", "is_sure", is_flag=True, help="Carry the plan out.")
def rebalance(
    place: Place, as_json: bool, weights: tuple[str, ...], cancel: bool, is_sure: bool
) -> None:
    """Show how slots would move so that each group has its share, or move them.

    Clients go on meanwhile. If it is interrupted, the moves go on all the same.
    """
    found = ask_status(place.target())
    if cancel:
        for address in [at for group in found["groups"] for at in leaders(group)]:
            ask(beside(place.target(), address), b"CLUSTER", b"TAKE", b"NOTHING")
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
        click.echo(f"{count} slots from {source[:8] or 'nobody'} to {target[:8]}")
    if moves and is_sure:
        with progress.show("moving slots") as tell:
            spread(place.target(), found, shares, tell)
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


# -- a group that does not -------------------------------------------------------------------------


@cluster.command()
@click.option("--dir", "directory", required=True, metavar="DIR", help="A survivor's directory.")
@click.option("--yes", "is_sure", is_flag=True, help="Do it.")
@json_option
def recover(directory: str, is_sure: bool, as_json: bool) -> None:
    """Go on with one member, where the majority of a group is lost for ever.

    Run it without --yes on each survivor, stopped, and take the one with the newest position: what
    only the lost ones had is gone. With --yes that member goes on alone, in a new epoch; start it,
    and new members with --cluster. Others that come back later serve nothing, and keep what they
    have.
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
