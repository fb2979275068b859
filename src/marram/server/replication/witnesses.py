"""The replicas that have followed this primary, and those among them that contradict it.

Rule contradicted-server-stops: a server that a witness contradicts serves nothing until the
operator chooses. A directory that was emptied, or put back from a snapshot, cannot know its past.
Two witnesses can: a shard that expects a node at the server's address (expected.py), and a replica
that has followed that address and has writes which the primary lacks (rule own-epoch-stays). A
replica that has never followed the address stops nothing, because its --replica-of may be mistyped.

The operator chooses a side by promoting it. So a stop holds only for the store and the epoch in
which it began, and only while the server is a primary. It also ends once each witness has returned
without those writes, as after its directory was emptied.

Replicas redial within a second. So a primary that may have lost writes holds its clients back at
its start: until all its earlier replicas have compared their logs, and for HOLD_S at most.

The file `witnesses` has both lists, by node id, and is replaced atomically:

    {"replicas": ["<id>"], "store": "<id>", "epoch": 1, "against": {"<id>": "<name>"}}

Not here: the comparison (cluster/replication/primary.py); a replica's record of the address that it
has followed (kept_writes.py); the way of a testimony through a chain (chain.py).
Threading: the thread that owns the node. The file is written on a worker.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

from marram.errors import Corruption
from marram.foundation.env.layout import NEW_WITNESSES, WITNESSES
from marram.server.node.reports.problems import Stop
from marram.server.node.state import NodeState
from marram.server.node.work import Work
from marram.server.replication.record import read_fields, write_fields

_logger = logging.getLogger("marram.server.node")

HOLD_S: Final = 1.5
# Clients can write to an emptied primary before its successor's next dial. So for this long after
# an empty start, their writes don't show that the store is a new one.
_NEW_NS: Final = 5 * 10**9
CAUSE: Final = "as after its disk was replaced, or put back from a snapshot"
# Each list is cut to this many replicas, so that the file stays within record.py's limit.
_REPLICAS_MAX: Final = 16
_NAME_MAX: Final = 80


class Witnesses:
    """The content of the file `witnesses`, and the hold of clients at the start."""

    def __init__(self, node: NodeState, on_change: Callable[[], None]) -> None:
        """on_change: called when a stop has begun or ended."""
        self.is_holding: bool = False
        self._on_change = on_change
        self._node = node
        self._store = node.store
        self._work = Work(node.env, node.loop, "marram-witness")
        # These replicas have followed this primary. The newest is last.
        self._replicas: list[str] = []
        # These are the replicas that have yet to compare their logs during the hold.
        self._awaited: set[str] = set()
        self._against: dict[str, str] = {}
        # `_against` is about the store with this id, in this epoch.
        self._about = ("", 0)
        self._new_until_ns = 0 if node.store.last else node.env.monotonic_ns() + _NEW_NS

    def load(self) -> None:
        """Read the file. It blocks. Raises Corruption, OSError."""
        path = f"{self._store.directory}/{WITNESSES}"
        if (fields := read_fields(self._store.env, path)[0]) is None:
            return
        try:
            self._replicas = [str(each) for each in fields["replicas"]]
            self._against = dict(fields["against"])
            self._about = fields["store"], fields["epoch"]
        except (KeyError, TypeError, ValueError):
            raise Corruption("the record of this server's replicas is malformed", path) from None

    @property
    def stop(self) -> Stop | None:
        """Why this primary refuses all requests; None if no replica contradicts it."""
        if not self._against or self._store.read_only or self._about != self._history:
            return None
        names = ", ".join(self._against.values())
        text = f"this primary serves nothing: it lacks writes that replica {names} has, {CAUSE}"
        advice = (
            "To keep those writes, `marram promote` the replica with the newest history_mark, and "
            "`marram follow` it at all other servers. A server that has another store needs an "
            "empty directory and --replica-of instead. To discard those writes, or if this is a "
            "new, unrelated server, run `marram promote` here"
        )
        return Stop("writes_missing", text, advice)

    @property
    def is_guarded(self) -> bool:
        """Whether replicas can contradict this primary.

        With a weaker durability and no min_acks they cannot: the operator has accepted lost writes.
        """
        is_synced = self._store.options.durability == "sync"
        return is_synced or self._node.settings.replication.min_acks > 0 or self.stop is not None

    @property
    def has_own_data(self) -> bool:
        """Whether this server has served its data, so that another store's successor spares it."""
        is_new = not self._store.last or self._node.env.monotonic_ns() < self._new_until_ns
        return not is_new and self.stop is None

    @property
    def _history(self) -> tuple[str, int]:
        return self._store.store_id.hex(), self._store.epoch

    def hold(self, *, is_exposed: bool) -> None:
        """Hold clients back, if a witness may be about to contradict this primary.

        is_exposed: whether other machines can connect. An empty directory has no record of its
            replicas, and a first trial on one machine must not wait.
        Call it once the server has taken its role.
        """
        may_lack = self._replicas or (is_exposed and not self._store.last)
        if may_lack and self.is_guarded and not self._store.read_only and self.stop is None:
            self._awaited, self.is_holding = set(self._replicas), True
            self._node.clients.await_leader(True)
            self._node.loop.call_later(HOLD_S, self._give_up)

    def release(self) -> None:
        """End the hold, if there is one."""
        if self.is_holding:
            self.is_holding = False
            self._node.clients.await_leader(False)

    def _give_up(self) -> None:
        self.release()
        # Forget the absent replicas, or one that was retired would delay every start.
        if self._awaited and self._store.closed is None:
            self._replicas = [each for each in self._replicas if each not in self._awaited]
            self._save()

    def confirmed_by(self, node_id: bytes) -> None:
        """A replica has compared its log, and has no writes that this primary has lost."""
        name, was_stopped = node_id.hex(), self.stop is not None
        if name in self._awaited:
            self._awaited.remove(name)
            if not self._awaited:
                self.release()
        if name in self._replicas and name not in self._against:
            return
        self._against.pop(name, None)
        if name not in self._replicas:
            self._replicas = [*self._replicas, name][-_REPLICAS_MAX:]
        self._save()
        if was_stopped and self.stop is None:
            _logger.warning("this primary serves again: no replica has writes that it lacks")
            self._on_change()

    def contradicted_by(self, node_id: bytes, name: str) -> None:
        """A replica that has followed this address has writes that this primary has lost."""
        is_first = self.stop is None
        if is_first:
            self._against, self._about = {}, self._history
        if node_id.hex() in self._against or len(self._against) >= _REPLICAS_MAX:
            return
        self._against[node_id.hex()] = name.encode("ascii", "replace")[:_NAME_MAX].decode()
        self._save()
        if is_first:
            _logger.error("%s", self.stop)
            self._on_change()

    def _save(self) -> None:
        store_id, epoch = self._about
        fields = {
            "replicas": list(self._replicas),
            "store": store_id,
            "epoch": epoch,
            "against": dict(self._against),
        }
        env, directory = self._store.env, self._store.directory
        write = partial(write_fields, env, directory, NEW_WITNESSES, WITNESSES, fields)
        self._work.do(write, _log_failure)

    def when_saved(self, then: Callable[[], None]) -> None:
        """Call then() once the file has all changes."""
        if self._work.is_busy:
            self._work.do(lambda: None, lambda _: then())
        else:
            then()


def _log_failure(outcome: Exception | None) -> None:
    if outcome is not None:
        _logger.error("the file `witnesses` could not be written: %s", outcome)
