"""NodeState: what all parts of a node share, such as the running command and its reply's position.

A node is built in layers. Each is a subclass of the one below, so that compiled code reaches all of
their fields and methods in C. A part is given the lowest layer that has what it needs:

    Node       (assembly.py)   creates the parts; ticks, settings and statistics
    Pipeline   (pipeline.py)   opens sessions, and checks their requests; for replication
    Runner     (runner.py)     runs a handler, and writes its batch; for EXEC, scripts and MIGRATE
    NodeState                  for all other parts

Replication and the shard are above the pipeline. The layers below see them only as a NodeRole and a
Router.

Not here: the state of one client (session.py), and that of one feature (features/).
Threading: the node's thread.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final, Protocol

from marram.commands.spec import WRONG_TYPE, CommandError
from marram.errors import Closed, Corruption, Error, LogGone, ReadOnly, StoreFailed, StoreFull
from marram.foundation.coding.batch import KEYSPACES, Change
from marram.foundation.coding.entry import WrongType
from marram.foundation.env.api import Env
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.access.rights import User
from marram.server.node.clients import CHANGE_USERS, Clients
from marram.server.node.command_table import CommandEntry, CommandTable
from marram.server.node.deferred import Deferred
from marram.server.node.loop import Loop
from marram.server.node.pubsub import Channels
from marram.server.node.session import Session, own_session
from marram.server.node.settings import Settings
from marram.storage.store.room.policy import LimitReached
from marram.storage.store.store import Store

_logger = logging.getLogger("marram.server.node")

OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."
CLOSED: Final = "ERR the server is shutting down"

Append = Callable[[Session, list[Change]], int]
"""append(session, changes): write a batch for the running command, and return its position."""


class NodeRole(Protocol):
    """What commands must know of the node's role (server/replication/).

    read_refusal, write_refusal: why reads or writes are refused; "" if they are not.
    """

    read_refusal: str
    write_refusal: str

    @property
    def has_replicas(self) -> bool:
        """Whether any replica is connected."""

    @property
    def is_catching_up(self) -> bool:
        """Whether this node does not have its leader's or its primary's history yet."""

    @property
    def has_peers(self) -> bool:
        """Whether this node is in a cluster, is a replica, or has one."""

    def level_of(self, session: Session) -> AbstractContextManager[None]:
        """Return a context that applies the session's ack level to writes. Raises CommandError."""

    def behind_bytes(self, sequence: int) -> int:
        """About how many bytes of the log are after a position."""


class Router(Protocol):
    """Which node serves a command, and what clients see of the cluster.

    A node of a cluster has a ClusterRouter (raft/router.py). Any other server has a ServerRouter
    (replication/router.py).
    """

    @property
    def redirects_clients(self) -> bool:
        """Whether this node is in a cluster and does not lead, or is a replica of one shard."""

    @property
    def serves_stale_reads(self) -> bool:
        """Whether READONLY sessions may read their shard's keys here, although others are sent on.

        When this turns False, roles_changed() is called at once, unless the store has failed.
        """

    @property
    def cluster_mode(self) -> str:
        """The cluster mode that is in force; outside a cluster, the option's value."""

    def shows_cluster(self, session: Session) -> bool:
        """Whether a client sees a node of Redis Cluster, with its slot map and its redirects."""

    def redirect(self, session: Session, entry: CommandEntry, args: list[bytes]) -> str:
        """The error that sends a command to another node of the cluster; "" if it may run here."""

    def uses_foreign_key(self, entry: CommandEntry, args: list[bytes]) -> bool:
        """Whether a command in a script uses a key of another shard."""

    @property
    def peers_read_names(self) -> bool:
        """Whether all servers linked to this one accept positions with marks and names.

        A client may take a position to any of them, and a server of 0.10.0 refuses these forms.
        """

    def position_text(self, sequence: int) -> str:
        """Return a batch's position for a reply: with its shard's name, if there are several."""

    def refusal_of_position(self) -> str:
        """The error for a position that does not name this shard; "" if reads need no wait."""


class Execution:
    """A running EXEC or script, and the notifications that it has put off until its end."""

    __slots__ = ("messages", "touched", "writes")

    def __init__(self) -> None:
        # This is True once the batch that collects the execution's writes is open.
        self.writes: bool = False
        self.messages: list[tuple[Channels, bytes, bytes]] = []  # to publish
        self.touched: set[Session] = set()  # the sessions whose watched keys it wrote


class NodeState:
    """The store, the sessions, and the command that is running."""

    session: Session
    """The session whose command is running."""

    reply_position: int
    """After execute(): the position to be committed before the reply is sent; 0 for none."""

    now_ms: int
    """The time of this turn, by the store's clock; begin_turn() sets it."""

    needs_checks: bool
    """The fast path is closed, because the node's state may refuse a command or hold it back."""

    is_observed: bool
    """Commands must be reported to monitors, blocked commands, client caches or notifications."""

    is_member: bool
    """The node belongs to a shard, so some slots may be served elsewhere."""

    execution: Execution | None
    """The EXEC or script that is running (units/transactions.py)."""

    script_caller: Session | None
    """The session that called the running script. Meanwhile `session` is the script's own."""

    # The subclass Node (server/assembly.py) sets these.
    clients: Clients
    role: NodeRole
    router: Router

    def __init__(
        self, store: Store, settings: Settings, env: Env, loop: Loop, commands: CommandTable
    ) -> None:
        self.store: Store = store
        self.settings: Settings = settings
        self.env: Env = env
        self.loop: Loop = loop
        self.commands: CommandTable = commands
        self._readers = [store.reader(keyspace) for keyspace in range(KEYSPACES)]
        # This session is a placeholder until the first command runs.
        self.session = own_session("", self._readers[0], User(""))
        self.execution = self.script_caller = None
        self.reply_position = 0
        self.now_ms = store.now_ms()
        self.needs_checks = self.is_observed = self.is_member = False
        self.closed: bool = False
        # This counts the error replies by their error code.
        self.errors: dict[str, int] = {}
        # When a write was last refused for lack of disk space, by the monotonic clock, and why.
        self.disk_refusal: tuple[int, str] | None = None
        # HOT: every command reads these, so they are copied here.
        self._max_key_bytes = store.options.max_key_bytes
        self._clock = store.clock
        self._spellings = commands.spellings

    def begin_turn(self) -> None:
        """Read the clock. Every command until the next call runs at that time."""
        # HOT: this is Store.read_ms(), without the call.
        self.now_ms = max(self._clock.now_ms(), self.store.expiry.hidden_ms)

    def select(self, session: Session, keyspace: int) -> None:
        """Change the keyspace a session works in."""
        session.keyspace = keyspace
        session.reader = self._readers[keyspace]
        session.reader.begin(self.now_ms)

    def allows_own_writes(self) -> bool:
        """Whether the node may write on its own initiative, for example to delete expired keys."""
        store = self.store
        refused = self.role.write_refusal or store.failure is not None
        return not (self.clients.paused or self.closed or refused) and store.may_sweep()

    # -- commands ----------------------------------------------------------------------------------

    def find(self, args: list[bytes]) -> CommandEntry | None:
        """The entry of a command, or of its subcommand; None if there is no such one."""
        entry = self._spellings.get(args[0]) or self.commands.find(args[0])
        if entry is not None and entry.subs and len(args) > 1:
            return entry.subs.get(args[1].lower())
        return entry

    def check_keys(self, entry: CommandEntry, args: list[bytes]) -> str | None:
        """Return why a key is invalid, or None. Script keys are not checked."""
        if entry.has_keys and not entry.is_script and self._has_invalid_key_length(args):
            for index in entry.command.key_indexes(args):
                if not 0 < len(args[index]) <= self._max_key_bytes:
                    limit = f"longer than {self._max_key_bytes} bytes"
                    return f"ERR key is {limit if args[index] else 'empty'}"
        return None

    def _has_invalid_key_length(self, args: list[bytes]) -> bool:
        """A cheap pre-check: whether any argument, key or not, is too short or long for a key."""
        for arg in args:  # noqa: SIM110 - HOT
            if not 0 < len(arg) <= self._max_key_bytes:
                return True
        return False

    def is_write(self, session: Session, entry: CommandEntry) -> bool:
        """Whether a command of a session may change data, which includes the stored users."""
        if entry.name == "exec":
            return any(self.is_write(session, queued) for queued, _ in session.queue or ())
        return entry.writes or (entry.name in CHANGE_USERS and not self.settings.users_file)

    # -- replies -----------------------------------------------------------------------------------

    def depend_on(self, position: int) -> None:
        """Hold the running command's reply until `position` is committed."""
        self.reply_position = max(self.reply_position, position)

    def settle(self, deferred: Deferred, reply: Reply, position: int = 0) -> None:
        """Resolve a deferred reply. Its callbacks also find `position` in `reply_position`."""
        # Keep the position of the running command, which may be the one that ends this wait.
        before = self.reply_position
        self.reply_position = position
        deferred.resolve(reply, position)
        self.reply_position = before

    def refusal(self, error: Exception) -> str:
        """Return the error reply for an exception. Unexpected exceptions are logged.

        A full disk is MISCONF, Redis's code for a disk that accepts no writes. OOM means that the
        memory limit is reached, or that the system is out of memory.
        """
        if isinstance(error, CommandError):
            return str(error)
        if isinstance(error, WrongType):
            return WRONG_TYPE
        if isinstance(error, MemoryError):
            return f"OOM {str(error) or 'not enough memory for this command'}"
        if isinstance(error, LimitReached):
            # Redis clients may match on Redis's exact text, so only marram's clients get the
            # details.
            is_own = self.session is not None and self.session.lib_name.startswith(b"marram")
            return f"OOM {error}" if is_own else OUT_OF_MEMORY
        if isinstance(error, StoreFull):
            self.disk_refusal = (self.env.monotonic_ns(), str(error))
            return f"MISCONF {error}"
        if isinstance(error, StoreFailed):
            return f"MISCONF {error}"
        if isinstance(error, ReadOnly):
            return self.role.write_refusal or f"READONLY {error}"
        if isinstance(error, Closed):
            return CLOSED
        if isinstance(error, LogGone):
            return f"LOGGONE {error}"
        self.store.damage.note(error)
        if isinstance(error, Corruption):
            _logger.error("corrupt data was read: %s", error)
            return f"CORRUPTION {error}"
        if isinstance(error, OSError):
            _logger.error("a file could not be read: %s", error)
            return f"IOERR {error.strerror or type(error).__name__}"
        if isinstance(error, Error):
            return f"ERR {error}"
        _logger.error("a command raised an unexpected exception", exc_info=error)
        # Show an ImportError's text, which asks for a restart (rule one-release-per-process).
        return f"ERR {error}" if isinstance(error, ImportError) else "ERR internal error"

    def _error(self, refusal: str) -> ErrorReply:
        return self.count_error(ErrorReply(refusal))

    def count_error(self, reply: ErrorReply) -> ErrorReply:
        """Count an error reply for INFO, and return it."""
        self.errors[reply.code] = self.errors.get(reply.code, 0) + 1
        return reply
