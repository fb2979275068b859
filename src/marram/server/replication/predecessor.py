"""The primary that this server has followed, which must stop writing after a failover.

Rule successor-deposes: a replica that is promoted while its primary does not answer has taken that
primary's place. It keeps dialling the primary's address, and logs in there as a replica with all
its data would. A former primary that is still running, or has restarted, is deposed by the higher
epoch. One that has lost its disk is contradicted (witnesses.py). The dialling ends once the server
there follows another one, has been promoted again, or is another store with data of its own. It
pauses while this server is not the primary, and while that server is connected as its replica,
because it may yet start empty.

A replica that is promoted while its primary answers is merely detached, as for a staging copy, and
forgets that primary, unless that then follows it, as in a switchover. A copy of a directory has no
predecessor. Neither has a replica of a shard, of a bucket or of another replica: it has never
dialled a primary that an operator chooses.

The file `predecessor` is replaced atomically:

    {"address": "host:port", "node": "<id>", "epoch": 0, "is_failover": false, "file": 1234}

    address      where this server has reached the primary
    node         this server's id at that time, because a clone of a disk keeps `file`
    epoch        the epoch of this server's promotion; 0 before it
    is_failover  the primary was silent then, or has followed since. If false, the next dial decides
    file         the number that the file system gave this file, which a copy does not have

Not here: the handshakes (trial.py); what the former primary does about them (by_operator.py).
Threading: the thread that owns the node. The file is written on Replication's worker.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Final, NamedTuple

from marram.errors import Corruption
from marram.foundation.env.host_port import split_address
from marram.foundation.env.layout import NEW_PREDECESSOR, PREDECESSOR
from marram.server.replication.record import read_fields, write_original
from marram.server.replication.replication import Replication

if TYPE_CHECKING:
    from marram.server.replication.trial import Probe

_logger = logging.getLogger("marram.server.node")

# This is well below the time for which a restarted primary holds its clients back (HOLD_S).
_PAUSE_NS: Final = 400_000_000
# This pause follows a refusal that the other server logs each time, or that takes it long.
_LONG_PAUSE_NS: Final = 5_000_000_000


class _Known(NamedTuple):
    """The fields of the file `predecessor`."""

    address: str
    node: str
    epoch: int = 0
    is_failover: bool = False


class Predecessor:
    """The content of the file `predecessor`, and the dialling after a promotion."""

    def __init__(self, role: Replication) -> None:
        self._role = role
        self._store = role.node.store
        self._path = f"{self._store.directory}/{PREDECESSOR}"
        self._known: _Known | None = None
        self._probe: Probe | None = None
        self._due_ns = 0
        # This is the run id of the process that was last seen at the primary's address.
        self._run_id = b""
        # This primary was forgotten because it answered, but it may still follow this server.
        self._detached: _Known | None = None
        # The last dial has found a replica that was not connected here.
        self._was_elsewhere = False

    def load(self) -> None:
        """Read the file, unless it is malformed or a copy. It blocks. Raises OSError."""
        with suppress(Corruption, TypeError):
            fields, identity = read_fields(self._store.env, self._path)
            if fields is not None and fields.pop("file", None) == identity:
                known = _Known(**fields)
                if known.is_failover or known.node == self._role.node_id.hex():
                    self._known = known

    def promoted(self, epoch: int, silent: str = "") -> None:
        """This replica begins `epoch`. silent: its upstream, if that is known not to answer."""
        self.close()
        self._detached, self._was_elsewhere = None, False
        if self._known is not None:
            self._change(self._known._replace(epoch=epoch, is_failover=False))
            if silent == self._known.address:
                self._begin_failover()

    def tick(self, now_ns: int) -> None:
        """As a replica, note the primary. As its successor, dial it if that is due."""
        role, known = self._role, self._known
        if not role.is_steady:
            return
        if role.is_replica:
            self.note_upstream()
        elif self._is_connected:
            self.close()
            known, self._detached, self._was_elsewhere = known or self._detached, None, False
            self._change(known and known._replace(is_failover=True))
        elif known and self._is_successor and self._probe is None and now_ns >= self._due_ns:
            self._dial(known)

    def note_upstream(self) -> None:
        """Remember the upstream that this replica has followed, if that is a primary."""
        role, link, known = self._role, self._role.upstream_connection, self._known
        if not (role.is_replica and role.is_verified):
            return
        source = None if link is None else link.follower.source
        if link is not None and source is not None and not source.primary:
            self._run_id = link.follower.upstream_run_id
            self._change(_Known(role.upstream, role.node_id.hex()))
        elif source is None or known is None or source.primary != known.address:
            self._change(None)

    def close(self) -> None:
        """Give up the present dial."""
        if self._probe is not None:
            self._probe.cancel()
        self._probe, self._due_ns = None, 0

    @property
    def _is_successor(self) -> bool:
        """Whether this server is the primary, in the epoch that its promotion began."""
        known, store = self._known, self._store
        is_primary = not (store.read_only or self._role.deposed_by)
        return is_primary and known is not None and known.epoch == store.epoch

    @property
    def _is_connected(self) -> bool:
        """Whether the server at the former primary's address is logged in here as a replica."""
        feeds = (link.feed for link in self._role.replica_connections)
        return any(feed.node_id and feed.run_id == self._run_id for feed in feeds)

    def _dial(self, known: _Known) -> None:
        from marram.server.replication.trial import Probe, Succession
        from marram.server.replication.upstream_connection import SILENT_S

        kind = Succession if known.is_failover else Probe
        self._probe = kind(self._role, *split_address(known.address), SILENT_S, self._dialled)
        self._probe.start()

    def _dialled(self, probe: Probe) -> None:
        self._probe, known = None, self._known
        if known is None or not (self._is_successor and self._role.is_steady):
            return
        # A server whose role is being changed refuses a dial before it names its run id.
        self._run_id = probe.follower.upstream_run_id or self._run_id
        now_ns = self._role.node.env.monotonic_ns()
        was_elsewhere, self._was_elsewhere = self._was_elsewhere, probe.found_replica
        if not known.is_failover:
            if probe.is_answered and not probe.found_other_store:
                self._detached = known
                self._change(None)
            else:
                self._begin_failover()
        elif probe.found_replica and (self._is_connected or not was_elsewhere):
            # After a restart of either server, that replica needs some time to connect here.
            self._due_ns = now_ns + _LONG_PAUSE_NS
        elif probe.is_settled:
            _logger.info("the server at %s is no former primary any more", known.address)
            self._change(None)
        else:
            pause_ns = _LONG_PAUSE_NS if probe.is_costly else _PAUSE_NS
            self._due_ns = now_ns + pause_ns

    def _begin_failover(self) -> None:
        assert self._known is not None
        _logger.warning(
            "the former primary at %s does not answer. This server keeps dialling that address, "
            "and makes the server there refuse writes until it follows",
            self._known.address,
        )
        self._change(self._known._replace(is_failover=True))

    def _change(self, known: _Known | None) -> None:
        if known != self._known:
            self._known = known
            self._role.work.do(partial(self._save, known), _log_failure)

    def _save(self, known: _Known | None) -> None:
        env, directory = self._store.env, self._store.directory
        if known is not None:
            write_original(env, directory, NEW_PREDECESSOR, PREDECESSOR, known._asdict())
        elif env.exists(self._path):
            env.remove(self._path)
            env.sync_dir(directory)


def _log_failure(outcome: Exception | None) -> None:
    if outcome is not None:
        _logger.error("the file `predecessor` could not be updated: %s", outcome)
