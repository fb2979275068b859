"""Joining: where a node that is not a member yet may ask to become one.

Rule look-before-joining: a new node first meets its contacts without asking to join. It writes the
file `member`, and then asks, only once it has found a shard that can take it. So a start with a
wrong --cluster leaves nothing behind, neither in this directory nor in that cluster.

A shard can take a node whose store is empty, or is a copy of the shard's store. Any leader admits a
node that asks, so the node asks nowhere while its contacts belong to different shards.

Not here: dialling (mesh.py); the admission (reconfiguration.py); a list of nodes that have no shard
yet (founding.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from marram.cluster.raft.member_messages import NO_SHARD
from marram.server.raft.member import MemberState
from marram.server.raft.mesh import Mesh
from marram.server.raft.peers import Peer

Recorded = Callable[[Exception | None], None]


class Obstacle(NamedTuple):
    """Why a node is not in a shard yet, and what the operator can do about it."""

    why: str
    advice: str


class Joining:
    """Applies rule look-before-joining."""

    def __init__(self, state: MemberState, mesh: Mesh, record: Callable[[Recorded], None]) -> None:
        """record: writes the file `member` in the background, and calls back with any error."""
        self.has_id: bool = not state.is_new
        """Whether this node's id is on its disk, so that a shard may count on it."""
        self._state = state
        self._mesh = mesh
        self._record = record
        self._store = state.replication.node.store
        self._is_recording = False
        self._refusal: Obstacle | None = None

    @property
    def shards(self) -> dict[bytes, str]:
        """The shards that answer at the contacts, each with one such address."""
        met, failures = self._mesh.shards_met, self._mesh.failures
        answering = [at for at in self._state.contacts if at in met and at not in failures]
        return {met[at]: at for at in answering if met[at] != NO_SHARD}

    @property
    def obstacle(self) -> Obstacle | None:
        """Why this node does not ask to join, although it has met a shard; None if it does."""
        if len(shards := self.shards) > 1:
            places = ", ".join(f"{each.hex()[:8]} at {at}" for each, at in shards.items())
            return Obstacle(
                f"its list has nodes of several shards: {places}",
                "List only the nodes of the shard that it is to join",
            )
        return None if self.has_id else self._refusal

    def asks_at(self, address: str) -> bool:
        """Whether a connection to this address asks the node there to admit this one."""
        contacts = self._state.contacts
        if not (self._state.is_joining and self.has_id):
            return False
        if len(contacts) == 1:
            return True
        shards = self.shards
        is_unchecked = address in contacts and self._mesh.shards_met.get(address) not in shards
        return len(shards) < 2 and not is_unchecked

    def met(self, peer: Peer) -> None:
        """A node has answered. If its shard can take this node, prepare to ask."""
        if self.has_id or peer.shard_id == NO_SHARD or len(self.shards) > 1:
            return
        if self._store.last:
            peer.ask([b"INFO", b"replication"], partial(self._compare, peer.address))
        else:
            self.keep_id()

    def keep_id(self) -> None:
        """Begin to write this node's id to its disk, unless it is there."""
        if not (self.has_id or self._is_recording):
            self._is_recording = True
            self._record(self._recorded)

    def _compare(self, address: str, info: bytes) -> None:
        theirs = info.partition(b"\nmaster_replid:")[2]
        if theirs.startswith(self._store.store_id.hex().encode()):
            self.keep_id()
        elif theirs:
            self._refusal = Obstacle(
                f"its directory has another store than the shard at {address}",
                "Nothing was changed, so it can start again with its former options. To join that "
                "shard, it needs an empty directory",
            )

    def _recorded(self, error: Exception | None) -> None:
        self._is_recording, self.has_id = False, error is None
        if error is None:
            for address in filter(self.asks_at, self.shards.values()):
                self._mesh.meet_again(address, self._store.env.monotonic_ns())
        else:
            self._refusal = Obstacle(
                f"it cannot write the file `member`: {error}", "Check its disk"
            )
