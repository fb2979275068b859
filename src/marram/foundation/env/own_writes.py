"""The file `written`, which says from where on a replica's log may not have come from its upstream.

A replica keeps the batches that its primary has sent and then lost (rule own-epoch-stays). But its
log may also end in batches that were written here: before the store became a replica, or by a
program of an earlier release in the stopped replica's directory. Those must be rolled back,
although they have the primary's epoch. So the directory is marked before such batches can be taken
for the primary's, and the marker is removed once the log has been compared with the upstream's.

The file has a sequence number, in decimal. Only the batches after it may have been written here.

Not here: the comparison (cluster/replication/primary.py); removing the marker
(server/replication/kept_writes.py).
Threading: the callers serialize their calls.
"""

from __future__ import annotations

from marram.errors import Corruption
from marram.foundation.env import layout
from marram.foundation.env.api import Env


def mark_own_writes(env: Env, directory: str, after: int) -> None:
    """Record durably that the batches after this one may be the store's own. Raises OSError."""
    marked = own_writes_after(env, directory)
    if marked is None or after < marked:
        layout.write_number(env, directory, layout.WRITTEN, after)
        env.sync_dir(directory)


def own_writes_after(env: Env, directory: str) -> int | None:
    """Return the sequence number in the marker; None if there is no marker. Raises OSError."""
    if not env.exists(f"{directory}/{layout.WRITTEN}"):
        return None
    try:
        return max(0, layout.read_number(env, directory, layout.WRITTEN))
    except Corruption:
        # A crash or a full disk has cut the file short, so any batch may be the store's own.
        return 0
