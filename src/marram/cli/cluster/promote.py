"""The commands promote and follow: manual failover between a primary and its replicas.

Owns their arguments and output. Not here: the steps of a planned switchover (switchover.py), and
the change of role, which the server does (REPLICAOF).

Threading: the main thread.
"""

from __future__ import annotations

import click

from marram.cli.options import Location, json_option, print_json, server_options
from marram.errors import Error


@click.command()
@server_options
@json_option
@click.option(
    "--force",
    is_flag=True,
    help="Promote at once, and leave a primary alone that answers. Writes that this replica lacks "
    "are lost.",
)
def promote(location: Location, as_json: bool, force: bool) -> None:
    """Make a replica the primary.

    If its primary answers, this is a planned switchover, which loses no write. The primary pauses
    its writes until the replica has them all. Then it and its other replicas follow the new
    primary. The command logs in to all of them in the same way. If it fails, repeat it.

    Otherwise only the replica changes: it starts a new epoch and accepts writes. Point the other
    servers at it with `marram follow`. Writes that the old primary acknowledged and this replica
    lacks are lost to readers; the old primary saves them to a diverged-*.log file when it follows.
    So promote the replica with the newest history_mark (INFO replication), by epoch and then
    sequence. A replica that knows that it may lack such writes needs --force. The old primary
    refuses writes once the new one reaches it. See docs/replication.md.

    On a primary this command changes nothing, with two exceptions. If it was deposed, it accepts
    writes again. If it refuses a replica for having writes that it has lost itself, that replica
    rolls them back.
    """
    from marram.api.client.schemes import is_foreign
    from marram.cli.cluster.switchover import switch_over

    # The handle refuses a URL of several servers.
    is_alone = force or is_foreign(location.address or "") or location.target().others
    outcome = None if is_alone else switch_over(location.target())
    if outcome is None:
        with location.connect() as server:
            position = server.promote()
    else:
        position = outcome.position
        for warning in outcome.warnings:
            click.echo(f"Warning: {warning}", err=True)
    if as_json:
        former = {} if outcome is None else {"switched_from": outcome.former}
        print_json({"ok": True, "epoch": position.epoch, "sequence": position.sequence, **former})
    else:
        how = "" if outcome is None else f", after a switchover from {outcome.former}"
        click.echo(f"OK (primary from position {position.epoch}-{position.sequence} on{how})")


@click.command()
@server_options
@json_option
@click.argument("upstream", metavar="HOST:FRAMEPORT")
def follow(location: Location, as_json: bool, upstream: str) -> None:
    """Make a server a replica of the one at HOST:FRAMEPORT.

    The server refuses writes from then on, also after a restart. If it has data, it can only follow
    a server whose history starts like its own. Writes that only it has are rolled back and saved to
    a diverged-*.log file. If the address is its own, or that of another store, nothing changes.
    """
    from marram.foundation.env.host_port import checked_address

    try:
        host, port = checked_address(upstream)
    except Error as error:
        raise click.BadParameter(str(error), param_hint="'HOST:FRAMEPORT'") from None
    with location.connect() as server:
        server.follow(host, port)
    if as_json:
        print_json({"ok": True, "upstream": upstream})
    else:
        click.echo(f"OK (follows {upstream})")
