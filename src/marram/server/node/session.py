"""Session: the state of one client, whichever protocol it speaks.

Most fields are plain state that commands and the node's parts assign. The following ones are not:
they decide whether the session's commands may take the fast path, which skips login and ACL checks.

    field                                 changed only by
    authenticated, user                   log_in(), log_out(), set_user()
    queue                                 begin_multi(), end_multi()
    protocol                              set_protocol()
    is_reply_off                          set_reply_off()
    next_request, request                 modify_next(), modify_running(), begin_request(),
                                          drop_modifiers()
    channels, patterns, shard_channels    add_subscription(), remove_subscription()

Each of these methods recomputes `needs_checks` and the flags that it is made of, so they are never
stale. They are methods and not property setters because these flags, `authenticated` and `protocol`
are read for every request, and must stay plain C fields. A test fails if another module assigns one
of these fields.

Rule modifiers-stay-with-the-request: ACKS, CLIENT CACHING and CLIENT REPLY SKIP modify a later
request. That request takes them once, when it arrives, and keeps them until it has its reply. So
they hold however often it has to wait and run again, and nothing else clears them.

Not here: running commands (pipeline.py), and the connection (server/listeners/).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from marram.foundation.protocol.replies import Reply
from marram.server.node.access.rights import User
from marram.server.node.command_table import CommandEntry
from marram.server.node.deferred import Deferred
from marram.storage.engines.contract import Pin
from marram.storage.store.commit.stuck import StuckWrites
from marram.storage.store.keyspace_reader import KeyspaceReader

Push = Callable[[Reply, int], None]
"""push(message, position): send it, in order with the replies, once `position` is committed."""

# The kinds of subscription.
CHANNEL: Final = 0
PATTERN: Final = 1
SHARD_CHANNEL: Final = 2


class AckRequest(NamedTuple):
    """The ack level requested for the next write (ACKS). timeout_ms: 0 for the server's default.

    refusal: the error of an ACKS that was refused. The write gets it too, and does not run.
    """

    replicas: int
    on_disk: bool
    timeout_ms: int
    refusal: str = ""


class Modifiers(NamedTuple):
    """The options that preceding commands have set for one request.

    acks: its ack level (ACKS); None for the server's default.
    caching: whether the keys that it reads are tracked (CLIENT CACHING); None for the default.
    skips_reply: its reply is dropped (CLIENT REPLY SKIP).
    """

    acks: AckRequest | None = None
    caching: bool | None = None
    skips_reply: bool = False


UNMODIFIED: Final = Modifiers()


class Buffers(NamedTuple):
    """The bytes that a listener has buffered for a connection."""

    unparsed: int = 0
    unsent: int = 0


@dataclass(slots=True)
class OpenSnapshot:
    """A point-in-time view that a session holds."""

    pin: Pin
    keyspace: int
    now_ms: int  # when the snapshot was opened; it evaluates expiry as of this time
    served: bytes | None  # the slots that this server served then (Store.served)
    locks: bool  # the snapshot holds the write lock
    until_ms: int = 0  # the earliest expiry time of the keys read from the snapshot, or 0
    has_lost_slots: bool = False  # this shard has given slots away since the snapshot was opened
    stuck: StuckWrites | None = None  # the writes in `pin` that the snapshot must never show

    @property
    def position(self) -> int:
        """The sequence number of the state that the snapshot shows."""
        return self.pin.position if self.stuck is None else self.stuck.committed


class Session:
    """One client.

    needs_checks: its commands can't take the fast path. It is not logged in, its user is
        restricted, it is in MULTI or in RESP2 subscriber mode, its replies are off, or it has
        modifiers.
    has_modifiers: begin_request() would change something.
    is_silent: the reply to its newest request is dropped.
    in_subscriber_mode: it speaks RESP2 and is subscribed, so most commands are refused.
    next_request: the modifiers that no request has taken yet.
    request: the modifiers of its newest request, which may still be running or waiting.
    depends_on: the newest position that its replies have revealed, or that it has written.
    first_with_acks: the position of its first write with an ack level whose reply the connection
        has not flushed yet, or 0.
    """

    __slots__ = (
        "_subscribed",
        "address",
        "authenticated",
        "blocked",
        "buffers",
        "channels",
        "close",
        "created_ms",
        "depends_on",
        "failed_logins",
        "first_with_acks",
        "has_modifiers",
        "id",
        "in_subscriber_mode",
        "is_connected",
        "is_readonly",
        "is_reply_off",
        "is_silent",
        "keyspace",
        "last_command",
        "last_ms",
        "lib_name",
        "lib_version",
        "local_address",
        "monitoring",
        "name",
        "needs_checks",
        "next_request",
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
        "reader",
        "request",
        "shard_channels",
        "snapshots",
        "sync_options",
        "touched",
        "user",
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
        reader: KeyspaceReader,
        now_ms: int,
        user: User,
    ) -> None:
        """push, close: the listener's callbacks. close() disconnects once all replies are sent."""
        self.id: int = session_id
        self.address: str = address
        self.local_address: str = local_address
        self.push: Push = push
        self.close: Callable[[], None] = close
        self.created_ms: int = now_ms
        self.last_ms: int = now_ms  # the time of the last command
        self.last_command: CommandEntry | None = None
        # The listener may replace the next three callbacks.
        self.buffers: Callable[[], Buffers] = Buffers
        self.on_authenticated: Callable[[], None] | None = None
        self.is_connected: Callable[[], bool] = _always  # may cost a system call
        self.authenticated: bool = False
        self.user: User = user
        self.failed_logins: int = 0
        self.depends_on: int = 0
        self.first_with_acks: int = 0
        self.lib_name: bytes = b""
        self.lib_version: bytes = b""
        self.sync_options: frozenset[bytes] = frozenset()  # what SYNC sends; set by REPLCONF
        # Set by READONLY: the client accepts a follower's possibly stale data.
        self.is_readonly: bool = False
        self.no_evict: bool = False
        self.no_touch: bool = False
        self.monitoring: bool = False
        self.blocked: Deferred | None = None
        self._subscribed: tuple[dict[bytes, None], ...] = ({}, {}, {})  # by kind; ordered sets
        self.channels: Mapping[bytes, None] = self._subscribed[CHANNEL]
        self.patterns: Mapping[bytes, None] = self._subscribed[PATTERN]
        self.shard_channels: Mapping[bytes, None] = self._subscribed[SHARD_CHANNEL]
        self.snapshots: dict[int, OpenSnapshot] = {}
        self.next_snapshot: int = 1
        self.watched: set[tuple[int, bytes]] = set()
        self.watched_until_ms: int = 0  # the earliest deadline that WATCH saw, or 0
        self.touched: bool = False  # a watched key was written
        self.queue: list[tuple[CommandEntry, list[bytes]]] | None = None  # None: not in MULTI
        self.queue_bytes: int = 0
        self.queue_refused: bool = False  # a command was refused in MULTI, so EXEC will fail
        self.keyspace: int = 0
        self.reader: KeyspaceReader = reader
        self.name: bytes = b""
        self.protocol: int = 2  # RESP2 or RESP3
        self.is_reply_off: bool = False
        self.next_request: Modifiers = UNMODIFIED
        self.request: Modifiers = UNMODIFIED
        self._update_needs_checks()

    # -- changes that affect `needs_checks` --------------------------------------------------------

    def log_in(self, user: User) -> None:
        """Mark the session as authenticated as `user`."""
        self.authenticated = True
        self.set_user(user)

    def log_out(self, default: User) -> None:
        """Require a new login. Until then the session is listed under the user `default`."""
        self.authenticated = False
        self.set_user(default)

    def set_user(self, user: User) -> None:
        """Replace the user, for example with a new version of it after ACL SETUSER."""
        self.user = user
        self._update_needs_checks()

    def begin_multi(self) -> None:
        """Enter MULTI with an empty queue."""
        self.queue, self.queue_bytes, self.queue_refused = [], 0, False
        self._update_needs_checks()

    def end_multi(self) -> None:
        """Leave MULTI, if it is in it, and drop the queue."""
        self.queue, self.queue_bytes, self.queue_refused = None, 0, False
        self._update_needs_checks()

    def set_protocol(self, protocol: int) -> None:
        """Switch to RESP2 or RESP3."""
        self.protocol = protocol
        self._update_needs_checks()

    def set_reply_off(self, is_off: bool) -> None:
        """CLIENT REPLY OFF or ON. It holds for the running request, too, even after a SKIP."""
        self.is_reply_off = is_off
        self.request = self.request._replace(skips_reply=False)
        self._update_needs_checks()

    def modify_next(self, modifiers: Modifiers) -> None:
        """Replace the modifiers for later requests."""
        self.next_request = modifiers
        self._update_needs_checks()

    def modify_running(self, modifiers: Modifiers) -> None:
        """Replace the modifiers of the running request, from a command inside its EXEC."""
        self.request = modifiers
        self._update_needs_checks()

    def begin_request(self, may_write: bool, takes_caching: bool) -> None:
        """Move the pending modifiers to a new request. ACKS stays pending until one may write."""
        acks, caching, skips_reply = self.next_request
        self.request = Modifiers(
            acks if may_write else None, caching if takes_caching else None, skips_reply
        )
        self.modify_next(Modifiers(None if may_write else acks, None if takes_caching else caching))

    def drop_modifiers(self) -> None:
        """RESET: forget the modifiers of the running request and of later ones."""
        self.request = UNMODIFIED
        self.modify_next(UNMODIFIED)

    def add_subscription(self, kind: int, name: bytes) -> None:
        """Record a subscription; for pubsub.py. kind: CHANNEL, PATTERN or SHARD_CHANNEL."""
        self._subscribed[kind][name] = None
        self._update_needs_checks()

    def remove_subscription(self, kind: int, name: bytes) -> None:
        """Remove a subscription that the session has; for pubsub.py."""
        del self._subscribed[kind][name]
        self._update_needs_checks()

    def _update_needs_checks(self) -> None:
        self.has_modifiers = self.next_request != UNMODIFIED or self.request != UNMODIFIED
        self.is_silent = self.is_reply_off or self.request.skips_reply
        self.in_subscriber_mode = self.protocol == 2 and self._is_subscribed
        self.needs_checks = (
            not (self.authenticated and self.user.is_free)
            or self.queue is not None
            or self.is_reply_off
            or self.has_modifiers
            or self.in_subscriber_mode
        )

    # -- the rest ----------------------------------------------------------------------------------

    @property
    def subscriptions(self) -> int:
        """The number of channels, patterns and shard channels together."""
        return len(self.channels) + len(self.patterns) + len(self.shard_channels)

    @property
    def kind(self) -> str:
        """The session's TYPE in CLIENT LIST: "normal" or "pubsub"."""
        return "pubsub" if self._is_subscribed else "normal"

    @property
    def _is_subscribed(self) -> bool:
        return bool(self.channels or self.patterns or self.shard_channels)

    def end(self) -> None:
        """Drop the listener's callbacks, which would keep it and the session in a cycle."""
        self.push = _discard
        self.close = _do_nothing
        self.buffers = Buffers
        self.on_authenticated = None
        self.is_connected = _never
        self.blocked = None

    def describe(self, now_ms: int, tracking_flags: str, redirect: int) -> str:
        """Return the session's CLIENT LIST line, as in Redis 7.4. Values marram lacks are 0."""
        unparsed, unsent = self.buffers()
        entry = self.last_command
        multi = -1 if self.queue is None else len(self.queue)
        fields = {
            "id": self.id,
            "addr": self.address,
            "laddr": self.local_address,
            "fd": 0,
            "name": _text(self.name),
            "age": max(0, now_ms - self.created_ms) // 1000,
            "idle": max(0, now_ms - self.last_ms) // 1000,
            "flags": self._flags(tracking_flags),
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
            "cmd": "NULL" if entry is None else entry.name,
            "user": self.user.name,
            "redir": redirect,
            "resp": self.protocol,
            "lib-name": _text(self.lib_name),
            "lib-ver": _text(self.lib_version),
        }
        return " ".join(f"{name}={value}" for name, value in fields.items())

    def _flags(self, tracking_flags: str) -> str:
        letters = ""
        if self.monitoring:
            letters += "O"
        if self._is_subscribed:
            letters += "P"
        if self.queue is not None:
            letters += "x"
        if self.blocked is not None:
            letters += "b"
        letters += tracking_flags
        if self.touched:
            letters += "d"
        if self.is_readonly:
            letters += "r"
        if self.no_evict:
            letters += "e"
        if self.no_touch:
            letters += "T"
        return letters or "N"


def own_session(address: str, reader: KeyspaceReader, user: User) -> Session:
    """Return a session of the node's own, such as that of scripts. It has no client, and id 0."""
    return Session(0, address, "", _discard, _do_nothing, reader, 0, user)


def _discard(message: Reply, position: int) -> None:
    """push() of a session without a client."""


def _do_nothing() -> None:
    """close() of a session without a client."""


def _always() -> bool:
    """is_connected() of a session without a connection of its own."""
    return True


def _never() -> bool:
    """is_connected() of a session that has ended."""
    return False


def _text(name: bytes) -> str:
    return name.decode("ascii", "replace")
