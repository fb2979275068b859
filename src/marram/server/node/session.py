"""Session: the state of one client, whichever protocol it speaks.

Owns plain state and how it is printed; what changes it is the commands' and the node's business.

N1  `guarded` is true whenever a command of this session needs more than the fast path: it is not
    logged in, may not do everything, is in MULTI, in RESP2 subscriber mode, its replies are
    suppressed, or its next write asks for an ack level. Whoever changes one of these calls
    update().

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from marram.commands.context import REPLY_ON, OpenSnapshot
from marram.server.node.rights import User
from marram.storage.store.view import View

if TYPE_CHECKING:
    from marram.server.node.deferred import Deferred
    from marram.server.node.rows import Row

Push = Callable[[Any, int], None]
"""push(message, position): send it, in order with the replies, once `position` is committed."""


class AckWish(NamedTuple):
    """The ack level a session asks for its next write (ACKS). timeout_ms: 0 for the server's."""

    replicas: int
    on_disk: bool
    timeout_ms: int


class Buffers(NamedTuple):
    """What a shell holds for a connection, bytes."""

    unparsed: int = 0
    unsent: int = 0


class Session:
    """One client."""

    __slots__ = (
        "acks",
        "address",
        "authenticated",
        "blocked",
        "buffers",
        "channels",
        "close",
        "copy_wishes",
        "created_ms",
        "depends_on",
        "failed_logins",
        "guarded",
        "id",
        "is_connected",
        "is_readonly",
        "keyspace",
        "last_ms",
        "last_row",
        "lib_name",
        "lib_version",
        "local_address",
        "monitoring",
        "name",
        "next_snapshot",
        "no_evict",
        "no_touch",
        "on_authenticated",
        "patterns",
        "protocol",
        "push",
        "queue",
        "queue_bytes",
        "queue_refused",
        "reply_mode",
        "shard_channels",
        "snapshots",
        "touched",
        "user",
        "view",
        "watched",
        "watched_until_ms",
    )

    def __init__(
        self,
        session_id: int,
        address: str,
        local_address: str,
        push: Push,
        close: Callable[[], None],
        view: View,
        now_ms: int,
        user: User,
    ) -> None:
        """push, close: the shell's, see Push; close() ends it once all replies are out."""
        self.id: int = session_id
        self.address: str = address
        self.local_address: str = local_address
        self.push: Push = push
        self.close: Callable[[], None] = close
        self.created_ms: int = now_ms
        self.last_ms: int = now_ms  # of its last command
        self.last_row: Row | None = None
        self.buffers: Callable[[], Buffers] = Buffers  # the shell may put its own in
        self.on_authenticated: Callable[[], None] | None = None  # likewise
        self.is_connected: Callable[[], bool] = _always  # likewise; it may cost a system call
        self.authenticated: bool = False
        self.user: User = user
        self.failed_logins: int = 0
        self.depends_on: int = 0
        self.lib_name: bytes = b""
        self.lib_version: bytes = b""
        self.copy_wishes: frozenset[bytes] = frozenset()  # for SYNC, as REPLCONF said
        self.is_readonly: bool = False  # it takes what a follower has: READONLY
        self.no_evict: bool = False
        self.no_touch: bool = False
        self.monitoring: bool = False
        self.blocked: Deferred | None = None
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        self.snapshots: dict[int, OpenSnapshot] = {}
        self.next_snapshot: int = 1
        self.watched: set[tuple[int, bytes]] = set()
        self.watched_until_ms: int = 0  # the earliest deadline that WATCH saw, or 0
        self.touched: bool = False  # one of them was written
        self.queue: list[tuple[Row, list[bytes]]] | None = None  # None: not in MULTI
        self.queue_bytes: int = 0
        self.queue_refused: bool = False  # something was, so EXEC will be
        self.keyspace: int = 0
        self.view: View = view
        self.name: bytes = b""
        self.protocol: int = 2
        self.reply_mode: int = REPLY_ON
        self.acks: AckWish | None = None
        self.guarded: bool = True
        self.update()

    @property
    def subscriptions(self) -> int:
        """Channels and patterns together."""
        return len(self.channels) + len(self.patterns)

    @property
    def in_subscriber_mode(self) -> bool:
        """RESP2 with a subscription: most commands are refused."""
        return self.protocol == 2 and self._listens

    @property
    def kind(self) -> str:
        """CLIENT LIST's TYPE."""
        return "pubsub" if self._listens else "normal"

    @property
    def _listens(self) -> bool:
        return bool(self.channels or self.patterns or self.shard_channels)

    def update(self) -> None:
        """Keep N1."""
        self.guarded = (
            not (self.authenticated and self.user.is_free)
            or self.queue is not None
            or self.reply_mode != REPLY_ON
            or self.acks is not None
            or self.in_subscriber_mode
        )

    def end(self) -> None:
        """Let go of the shell, which holds the session: so no cycle is left to be collected."""
        self.push = _to_nobody
        self.close = _already
        self.buffers = Buffers
        self.on_authenticated = None
        self.is_connected = _never
        self.blocked = None

    def describe(self, now_ms: int) -> str:
        """CLIENT LIST's line, as Redis 7.2 prints it; figures marram has not are 0."""
        unparsed, unsent = self.buffers()
        row = self.last_row
        multi = -1 if self.queue is None else len(self.queue)
        fields = {
            "id": self.id,
            "addr": self.address,
            "laddr": self.local_address,
            "fd": 0,
            "name": _text(self.name),
            "age": max(0, now_ms - self.created_ms) // 1000,
            "idle": max(0, now_ms - self.last_ms) // 1000,
            "flags": self._flags(),
            "db": self.keyspace,
            "sub": len(self.channels),
            "psub": len(self.patterns),
            "ssub": len(self.shard_channels),
            "multi": multi,
            "watch": len(self.watched),
            "qbuf": unparsed,
            "qbuf-free": 0,
            "argv-mem": 0,
            "multi-mem": self.queue_bytes,
            "rbs": 0,
            "rbp": 0,
            "obl": 0,
            "oll": int(unsent > 0),
            "omem": unsent,
            "tot-mem": unparsed + unsent + self.queue_bytes,
            "events": "rw" if unsent else "r",
            "cmd": "NULL" if row is None else row.name,
            "user": self.user.name,
            "redir": -1,
            "resp": self.protocol,
            "lib-name": _text(self.lib_name),
            "lib-ver": _text(self.lib_version),
        }
        return " ".join(f"{name}={value}" for name, value in fields.items())

    def _flags(self) -> str:
        letters = ""
        if self.monitoring:
            letters += "O"
        if self._listens:
            letters += "P"
        if self.queue is not None:
            letters += "x"
        if self.blocked is not None:
            letters += "b"
        if self.touched:
            letters += "d"
        if self.no_evict:
            letters += "e"
        if self.no_touch:
            letters += "T"
        return letters or "N"


def _to_nobody(message: Any, position: int) -> None:
    """The push of a session that ended."""


def _already() -> None:
    """Its close."""


def _always() -> bool:
    """A session without a connection of its own."""
    return True


def _never() -> bool:
    """A session that ended."""
    return False


def _text(name: bytes) -> str:
    return name.decode("ascii", "replace")
