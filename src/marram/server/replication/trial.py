"""Single handshakes: whether a new upstream can ever be followed, and what a former primary does.

Rule refused-role-leaves-nothing: a server cannot follow itself, nor with its data a server of
another store. REPLICAOF first makes a Probe, and then answers such an address with an error, while
the server keeps its role. A server that is started with such a --replica-of runs as a replica, and
reports the refusal, but its directory gets its former record back (RoleOnTrial).

Every other failure may be temporary, so the role changes: the upstream may be down, may get the
right password, or may be this server's replica and about to be promoted.

Not here: the change of role (by_operator.py); the same rule for a cluster's node (raft/joining.py);
when a former primary is dialled (predecessor.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.cluster.replication import effects as fx
from marram.cluster.replication.messages import ID_BYTES, UNRELATED, Code
from marram.cluster.replication.replica import State, StoreState
from marram.server.replication.record import Record
from marram.server.replication.replication import Replication
from marram.server.replication.upstream_connection import UpstreamConnection
from marram.storage.store.history import FIRST_EPOCH, Mark

_REFUSALS: Final = {
    f"{Code.SELF.name}: a server cannot be": "that is its own address",
    Code.FOREIGN_STORE.name: (
        "that server has another store. To replace this server's data by a copy of that store, "
        "start it with an empty directory and --replica-of"
    ),
}
_CHEAP: Final = (Code.LOWER_EPOCH, Code.RESTART, Code.FOREIGN_STORE, Code.DIVERGED)


def _lasting_refusal(link: UpstreamConnection) -> str:
    """Return why the link's last attempt shows that it can never work; "" if it may."""
    trouble = link.follower.trouble
    return next((why for start, why in _REFUSALS.items() if trouble.startswith(start)), "")


class Probe(UpstreamConnection):
    """One handshake with a server, which changes nothing at either end. Begin with start().

    A login that the other server accepts would count as a replica's. So this one names a store that
    no server has, and the refusal then names the store that the other server has.
    """

    def __init__(
        self, role: Replication, host: str, port: int, limit_s: float, then: Callable[[Probe], None]
    ) -> None:
        """then: called once, when the handshake has ended or limit_s have passed."""
        super().__init__(role, host, port, 0)
        self.is_answered: bool = False
        """Whether the other server has sent anything."""
        self._then: Callable[[Probe], None] | None = then
        self._timer = role.node.loop.call_later(limit_s, self._end)

    @property
    def found_other_store(self) -> bool:
        """Whether the other server has refused the login, and does not have this server's store."""
        trouble, own = self.follower.trouble, self._store.store_id.hex()
        return trouble.startswith(Code.FOREIGN_STORE.name) and own not in trouble

    @property
    def why_never(self) -> str:
        """Why this server can never follow the other one; "" if it may."""
        return "" if self._store.store_id.hex() in self.follower.trouble else _lasting_refusal(self)

    @property
    def found_replica(self) -> bool:
        """Whether a Succession has found a replica, or its own server."""
        is_refused = self.follower.trouble.startswith((Code.BEHIND.name, Code.SELF.name))
        return is_refused or len(self.follower.route) > 1

    @property
    def is_settled(self) -> bool:
        """Whether a Succession has found a replica, itself, a later promotion or other data."""
        refusal = self.follower.refusal
        if refusal is not None and refusal.code is Code.FOREIGN_STORE:
            return refusal.epoch > FIRST_EPOCH or refusal.text == UNRELATED
        return self.found_replica or bool(self.follower.route)

    @property
    def is_costly(self) -> bool:
        """Whether the other server logs or delays the refusal that it has sent."""
        refusal = self.follower.refusal
        return refusal is not None and refusal.code not in _CHEAP

    def received(self, link: int, data: bytes) -> None:
        """Handle bytes from the other server."""
        self.is_answered = True
        super().received(link, data)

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

    def cancel(self) -> None:
        """End the handshake, and don't call `then`."""
        self._then = None
        self._timer.cancel()
        self._drop_transport()

    def _own(self) -> StoreState:
        return StoreState(self._node.env.random_bytes(ID_BYTES), 0, Mark(0, 0, 0), 0, 0)

    def _end(self) -> None:
        if (then := self._then) is not None:
            self.cancel()
            then(self)


class Succession(Probe):
    """A login at a former primary, as a replica that has followed it (rule successor-deposes).

    It ends at the Welcome, so it changes nothing here.
    """

    def _own(self) -> StoreState:
        store, newest = self._store, self._store.history.newest()
        return StoreState(
            store.store_id,
            store.epoch,
            newest,
            store.history.oldest,
            store.generations.position,
            newest.sequence,
            followed=self.upstream,
            is_successor=True,
        )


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
