"""What control handlers see of the node (commands.context.Context).

Owns nothing: it hands out the node's parts, and holds the few verbs that touch several of them.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from marram.commands.context import REPLY_ON, Awaited
from marram.commands.scan import ScanCursors
from marram.commands.spec import CommandError
from marram.foundation.coding.batch import DATABASES, Change
from marram.foundation.protocol.replies import Push
from marram.server.node import info
from marram.server.node.session import Session
from marram.storage.store.view import View

if TYPE_CHECKING:
    from marram.server.cluster.role import Replication
    from marram.server.node.clients import Clients
    from marram.server.node.copies import Copies
    from marram.server.node.feeds import Feeds
    from marram.server.node.latency import Latency
    from marram.server.node.libraries import Libraries
    from marram.server.node.logins import Logins
    from marram.server.node.node import Node
    from marram.server.node.parameters import Parameters
    from marram.server.node.pubsub import Channels
    from marram.server.node.rows import Rows
    from marram.server.node.scripts import Scripts
    from marram.server.node.slowlog import SlowLog
    from marram.server.node.snapshots import Snapshots
    from marram.server.node.tracking import Tracking
    from marram.server.node.transactions import Transactions
    from marram.server.node.upkeep import Upkeep
    from marram.server.node.users import Users


class NodeContext:
    """One a node; `session` changes from command to command."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.clients: Clients = node.clients
        self.channels: Channels = node.channels
        self.shard_channels: Channels = node.shard_channels
        self.transactions: Transactions = node.transactions
        self.parameters: Parameters = node.parameters
        self.slowlog: SlowLog = node.slowlog
        self.latency: Latency = node.latency
        self.upkeep: Upkeep = node.upkeep
        self.table: Rows = node.rows
        self.logins: Logins = node.logins
        self.users: Users = node.users
        self.snapshots: Snapshots = node.snapshots
        self.feeds: Feeds = node.feeds
        self.scripts: Scripts = node.scripts
        self.libraries: Libraries = node.libraries
        self.tracking: Tracking = node.tracking
        self.copies: Copies = node.copies
        self.replication: Replication = node.replication
        self.cursors: ScanCursors = ScanCursors(seed=node.env.random_bytes(32))

    @property
    def session(self) -> Session:
        """Who asks."""
        return self._node.session

    @property
    def view(self) -> View:
        """The session's keyspace, begun at now_ms."""
        return self._node.session.view

    @property
    def now_ms(self) -> int:
        """The time the command runs at."""
        return self._node.now_ms

    @property
    def wall_ms(self) -> int:
        """The wall clock's time now."""
        return self._node.store.clock.wall_ms()

    @property
    def in_transaction(self) -> bool:
        """Whether EXEC runs it."""
        return self._node.transactions.execution is not None

    def disconnect(self, session: Session) -> None:
        """End a client, after what it was answered so far; nobody sees it any more."""
        close = session.close
        if session is not self.session:
            self._node.close_session(session)
        close()

    # -- the session -------------------------------------------------------------------------------

    def select(self, keyspace: int) -> None:
        """Change the session's keyspace. Raises CommandError: there is none of that number."""
        if not 0 <= keyspace < DATABASES:
            raise CommandError("ERR DB index is out of range")
        if keyspace and self._node.replication.membership is not None:
            raise CommandError("ERR SELECT is not allowed in cluster mode")
        self._node.select(self.session, keyspace)

    def reset(self) -> None:
        """Bring the session back to how it began."""
        node, session = self._node, self.session
        node.transactions.forget(session)
        node.channels.drop(session)
        node.shard_channels.drop(session)
        node.snapshots.close_all(session)
        node.feeds.drop(session)
        node.tracking.set(session, None)
        node.monitors.drop(session)
        node.select(session, 0)
        session.name = b""
        session.set_protocol(2)
        session.set_reply_mode(REPLY_ON)
        session.set_acks(None)
        session.copy_wishes = frozenset()
        session.no_evict = session.no_touch = session.is_readonly = False
        if node.logins.required:
            session.log_out(node.users.default)
        else:
            session.log_in(node.users.default)

    def monitor(self) -> None:
        """Show the session every command from now on."""
        self._node.monitors.add(self.session)

    def push(self, message: Push) -> None:
        """Send the session something beside its replies, in order with them."""
        self.session.push(message, 0)

    # -- the store ---------------------------------------------------------------------------------

    def depend_on(self, position: int) -> None:
        """Hold the reply until `position` is committed."""
        self._node.depend_on(position)

    def append(self, changes: list[Change]) -> int:
        """Log and apply one batch; returns its sequence number."""
        return self._node.append(self.session, changes)

    def wait_for(self, wish: Awaited, timeout: bytes) -> Any:
        """The reply of an attempt, or one that comes once there is something."""
        return self._node.waiting.wait_for(wish, timeout)

    def position(self, sequence: int) -> list[int]:
        """[epoch, sequence number]."""
        return list(self._node.store.position_at(sequence))

    def newest_position(self) -> int:
        """The newest sequence number the session can know of: its own last, or the committed."""
        return max(self.session.depends_on, self._node.store.committed)

    # -- the node ----------------------------------------------------------------------------------

    def publish(self, channel: bytes, message: bytes, *, is_sharded: bool = False) -> int:
        """Send a message to subscribers; in a transaction, at its end."""
        node = self._node
        execution = node.transactions.execution
        channels = node.shard_channels if is_sharded else node.channels
        if execution is not None:
            execution.messages.append((channels, channel, message))
            return channels.audience(channel)
        return channels.publish(channel, message, self.session.depends_on)

    def random_number(self) -> int:
        """64 random bits."""
        return int.from_bytes(self._node.env.random_bytes(8), "little")

    def info(self, sections: Sequence[bytes]) -> bytes:
        """INFO's text."""
        return info.text(self._node, sections)

    def memory(self) -> dict[bytes, int | float]:
        """MEMORY STATS's figures."""
        return info.memory(self._node)

    def reset_statistics(self) -> None:
        """CONFIG RESETSTAT."""
        self._node.reset_statistics()

    def shut_down(self, *, save: bool) -> None:
        """Ask the server to stop. Raises CommandError: nothing here can stop it."""
        if self._node.on_shutdown is None:
            raise CommandError("ERR SHUTDOWN is not available here")
        self._node.on_shutdown(save)
