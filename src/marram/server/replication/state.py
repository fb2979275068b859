"""ReplicationState: what all links of a node share, whatever its role.

Replication is built in layers, each a subclass of the one below:

    MemberReplication  (raft/member_replication.py)   only in a cluster: adds the membership
    Replication        (replication.py)                for commands, backups and the server
    ServerRole         (role.py)                       primary or replica, and changing that
    ReplicationState                                   for the links

Not here: the role, and the links themselves.
Threading: the thread that owns the node.
"""

from __future__ import annotations

import hashlib
from collections import deque
from typing import Final

from marram.foundation.coding.batch import changes_of
from marram.foundation.env.layout import diverged_epoch
from marram.server.node.features import users
from marram.server.node.pipeline import Pipeline
from marram.server.node.work import Work
from marram.server.replication.expected import Expectation
from marram.server.replication.hooks import NoServer, ServerHooks
from marram.server.replication.role_option import RoleOption
from marram.server.replication.secrets import Secrets
from marram.server.replication.witnesses import Witnesses
from marram.storage.log.tail import Frame
from marram.storage.store import epochs
from marram.storage.store.write.frames import batches_of, may_change_own_row

_OLD_RUNS_MAX: Final = 1024


class ReplicationState:
    """This node's identity, its means of reaching other servers, and its receive counters."""

    def __init__(self, node: Pipeline) -> None:
        store = node.store
        self.node = node
        self.hooks: ServerHooks = NoServer()
        self.address = ""
        """Where this server is reached: "resp=host:port http=host:port ..."."""
        self.run_id: bytes = node.env.random_bytes(16)
        self.old_runs: deque[bytes] = deque(maxlen=_OLD_RUNS_MAX)
        """The run ids of nodes whose release has turned out to be too old (raft/peers.py)."""
        # The node id is derived from the store's location instead of being stored, so that a copied
        # directory counts as a new replica.
        where = f"{node.env.hostname()}\0{store.directory}".encode("utf-8", "surrogateescape")
        self.node_id: bytes = hashlib.sha256(where).digest()[:16]
        self.secrets: Secrets = Secrets(node.settings, Work(node.env, node.loop, "marram-secret"))
        self.expected: Expectation = Expectation(node)
        self.option: RoleOption = RoleOption(store.env, store.directory)
        self.witnesses: Witnesses = Witnesses(node)
        self.opened_epoch: int = store.epoch
        self.fed: set[bytes] = set()
        """The node ids of the replicas that this process has fed (rule save-unless-proved)."""
        self.received_bytes = 0
        self.received_batches = 0
        self.diverged_files: list[str] = []
        self.forgotten_file: str = ""
        """The newest of `diverged_files` that has writes of the primary's current epoch, or "".

        The primary has lost those writes, or could not show that it has them.
        """
        self.may_lack_rows: bool = store.engine.drops_expired
        """True while this replica may lack expired rows that the upstream's log still changes.

        It is cleared once the replica has caught up. See storage/store/earlier/dropped_rows.py.
        """

    @property
    def chosen_epoch(self) -> int:
        """The newest epoch here that no server began by restoring itself (rule own-epoch-stays)."""
        store = self.node.store
        known = store.epoch, store.positions.newest_epoch, *epochs.ends(store.engine)
        return epochs.last_chosen(known)

    def write_frame(self, frame: Frame) -> None:
        """Apply batches from the upstream, and notify the clients that observe their keys.

        Raises as Store.write_frame() does. Call node.waiting.serve() afterwards.
        """
        observers = self.node.observers
        if observers.exist:
            for position, batch in enumerate(batches_of(frame), frame.first_sequence):
                observers.replicated(changes_of(batch), position)
        self.node.store.write_frame(frame)
        if may_change_own_row(frame, users.ROW):
            self.node.users.row_changed()
        self.received_bytes += len(frame.payload)
        self.received_batches += frame.count

    def note_diverged_file(self, path: str | None) -> None:
        """Record the file to which diverged batches were saved, if there is one."""
        if path is not None:
            self.diverged_files.append(path)
            if diverged_epoch(path) == self.node.store.epoch:
                self.forgotten_file = path
