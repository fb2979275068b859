"""Checks that a new upstream is one which this server can ever follow.

Rule refused-role-leaves-nothing: a server cannot follow itself, nor with its data a server of
another store. REPLICAOF first makes a Trial, and then answers such an address with an error, while
the server keeps its role. A server that is started with such a --replica-of runs as a replica, and
reports the refusal, but its directory gets its former record back (RoleOnTrial).

Every other failure may be temporary, so the role changes: the upstream may be down, may get the
right password, or may be this server's replica and about to be promoted.

Not here: the change of role (by_operator.py); the same rule for a cluster's node (raft/joining.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.cluster.replication import effects as fx
from marram.cluster.replication.messages import ID_BYTES, Code
from marram.cluster.replication.replica import State, StoreState
from marram.server.replication.record import Record
from marram.server.replication.replication import Replication
from marram.server.replication.upstream_connection import UpstreamConnection
from marram.storage.store.history import Mark

# An upstream that has not refused within this time is followed.
_TRIAL_S: Final = 1.0
_REFUSALS: Final = {
    f"{Code.SELF.name}: a server cannot be": "that is its own address",
    Code.FOREIGN_STORE.name: (
        "that server has another store. To replace this server's data by a copy of that store, "
        "start it with an empty directory and --replica-of"
    ),
}


def _lasting_refusal(link: UpstreamConnection) -> str:
    """Return why the link's last attempt shows that it can never work; "" if it may."""
    trouble = link.follower.trouble
    return next((why for start, why in _REFUSALS.items() if trouble.startswith(start)), "")


class Trial(UpstreamConnection):
    """One handshake with an upstream, which changes nothing at either end. Begin with start().

    A login that the upstream accepts would count as a replica's. So this one names a store that no
    server has, and the upstream's refusal then names the store that it has.
    """

    def __init__(
        self, role: Replication, host: str, port: int, then: Callable[[str], None]
    ) -> None:
        """then: called once, with the reason why the server can never follow; "" if it may."""
        super().__init__(role, host, port, 0)
        self._then: Callable[[str], None] | None = then
        role.node.loop.call_later(_TRIAL_S, self._end)

    def do(self, todo: list[fx.Effect]) -> None:
        """Carry out the effects up to the login, and end at whatever answers it."""
        if self._then is None:
            return
        state = self.follower.state
        # An empty store can follow any other server, so it needs no login.
        is_login = self._store.last and state in (State.DERIVING, State.LOGIN)
        if state is State.CONNECTING:
            self._replica.hooks.connect(self.host, self.port, self)
        elif state is State.GREETING or is_login:
            super().do(todo)
        else:
            self._end()

    def _own(self) -> StoreState:
        return StoreState(self._node.env.random_bytes(ID_BYTES), 0, Mark(0, 0, 0), 0, 0)

    def _end(self) -> None:
        then, self._then = self._then, None
        if then is not None:
            self._drop_transport()
            is_same_store = self._store.store_id.hex() in self.follower.trouble
            then("" if is_same_store else _lasting_refusal(self))


class RoleOnTrial:
    """Decides what the file `role` says, while a new --replica-of has never been followed."""

    def __init__(self, link: UpstreamConnection, former: Record) -> None:
        """former: the record before this start."""
        self.link = link
        self._former = former
        self._recorded = Record(link.upstream)

    def due(self) -> Record | None:
        """Return the record that must be written now, if any."""
        if self.link.follower.route:
            wanted = Record(self.link.upstream)
        else:
            wanted = self._former if _lasting_refusal(self.link) else self._recorded
        before, self._recorded = self._recorded, wanted
        return None if wanted == before else wanted
