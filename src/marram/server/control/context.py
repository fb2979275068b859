"""Context: the first argument of a control handler, run(context, args).

A data handler sees only a KeyspaceReader. A control handler also needs the session that sent the
command, and the parts of the node: it reaches them as `context.session` and
`context.node.users`, for example. The methods here are shorthands that act for that session.

Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable

from marram.commands.context import Awaited
from marram.commands.readable import Readable
from marram.commands.scan import ScanCursors
from marram.commands.spec import CommandError
from marram.foundation.coding.batch import DATABASES, Change
from marram.foundation.protocol.replies import Push, Reply
from marram.server.assembly import Node
from marram.server.node.deferred import Answer
from marram.server.node.features.definitions import Versioning
from marram.server.node.session import Session
from marram.storage.store.keyspace_reader import KeyspaceReader


class Context:
    """Gives control handlers the node and the current session. Each node has one Context."""

    def __init__(self, node: Node) -> None:
        self.node: Node = node
        self.cursors: ScanCursors = ScanCursors(seed=node.env.random_bytes(32))

    @property
    def session(self) -> Session:
        """The session whose command is running."""
        return self.node.session

    @property
    def reader(self) -> KeyspaceReader:
        """The session's keyspace at `now_ms`. The reply waits for what is read through it."""
        return self.node.session.reader

    @property
    def readable(self) -> Readable | None:
        """The keys that the running command may name to the session's user; None for all."""
        session = self.node.session
        assert session.last_command is not None
        return session.user.listed_by(session.last_command.name)

    @property
    def now_ms(self) -> int:
        """The time at which the command runs, by the store's clock."""
        return self.node.now_ms

    @property
    def wall_ms(self) -> int:
        """The current wall-clock time, in ms since 1970."""
        return self.node.store.clock.wall_ms()

    @property
    def in_transaction(self) -> bool:
        """Whether the command runs inside EXEC or a script, where it may not wait."""
        return self.node.execution is not None

    # -- sessions ----------------------------------------------------------------------------------

    def select(self, keyspace: int) -> None:
        """Change the session's keyspace. Raises like check_keyspace()."""
        self.check_keyspace(keyspace)
        self.node.select(self.node.session, keyspace)

    def check_keyspace(self, keyspace: int) -> None:
        """Raise CommandError for an unknown keyspace. A cluster of several shards has only 0."""
        member = self.node.member
        if not 0 <= keyspace < DATABASES:
            raise CommandError("ERR DB index is out of range")
        if keyspace and member is not None and member.membership.shard.is_divided:
            raise CommandError("ERR SELECT is not allowed in cluster mode")

    def reset(self) -> None:
        """RESET: return the session to the state of a new connection."""
        node, session = self.node, self.session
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
        session.set_reply_off(False)
        session.drop_modifiers()
        session.sync_options = frozenset()
        session.no_evict = session.no_touch = session.is_readonly = False
        if node.logins.required:
            session.log_out(node.users.default)
        else:
            session.log_in(node.users.default)

    def push(self, message: Push) -> None:
        """Send the session a push message, in order with its replies."""
        self.session.push(message, 0)

    def publish(self, channel: bytes, message: bytes, *, is_sharded: bool = False) -> int:
        """Publish a message; return the number of receivers. A transaction sends it at its end."""
        node = self.node
        execution = node.execution
        channels = node.shard_channels if is_sharded else node.channels
        if execution is not None:
            execution.messages.append((channels, channel, message))
            return channels.audience(channel)
        return channels.publish(channel, message, self.session.depends_on)

    # -- the store ---------------------------------------------------------------------------------

    def depend_on(self, position: int) -> None:
        """Hold the reply until `position` is committed."""
        self.node.depend_on(position)

    def append(self, changes: list[Change]) -> int:
        """Write one batch, which the reply waits for. Return its sequence number.

        Raises the store's errors, which become the command's error reply.
        """
        return self.node.append(self.session, changes)

    def define(self, kind: bytes, make: Callable[[Versioning], Reply]) -> Answer:
        """Have make() change b"users" or b"functions". The reply waits until all shards have that.

        Raises CommandError, and what make() raises.
        """
        member = self.node.member
        leader = None if member is None else member.membership.shard_leader
        return make(Versioning()) if leader is None else leader.exchanges[kind].change(make)

    def wait_for(self, awaited: Awaited, timeout: bytes) -> Answer:
        """Return the attempt's reply, or a Deferred if the command blocks (blocked.py)."""
        return self.node.waiting.wait_for(awaited, timeout)

    def position(self, sequence: int) -> list[int]:
        """Return the position of a sequence number as a reply: [epoch, sequence number]."""
        return list(self.node.store.position_at(sequence))

    def newest_position(self) -> int:
        """Return the committed sequence number, or a newer one that the session depends on."""
        return max(self.session.depends_on, self.node.store.committed)

    def random_number(self) -> int:
        """Return 64 random bits."""
        return int.from_bytes(self.node.env.random_bytes(8), "little")
