"""What control handlers may touch: the session that asks, and the node's parts.

Owns the protocols; marram.server.node implements them. A data handler sees a View and nothing
else; a control handler, run(context, args), sees this. What is not here, a command cannot do: there
is no way to a socket, a file or the operating system.

Threading: everything on the thread that owns the store (the server's event loop).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from marram.commands.spec import Args, Command, Reply
from marram.foundation.coding.batch import Change
from marram.foundation.coding.event import FeedPosition, Scope
from marram.foundation.coding.position import Position
from marram.foundation.coding.slots import Slots
from marram.foundation.protocol.replies import Push
from marram.storage.engines.contract import Pin, Range
from marram.storage.store.view import View

if TYPE_CHECKING:
    from marram.server.commands.copying import Copies
    from marram.server.commands.functions import Libraries
    from marram.server.commands.scripting import Scripts
    from marram.server.commands.tracking import Cached
    from marram.server.node.rights import User
    from marram.storage.tools.verify import Report

REPLY_ON: Final = 0
REPLY_OFF: Final = 1
REPLY_SKIP_NEXT: Final = 2  # CLIENT REPLY SKIP itself; becomes REPLY_SKIP
REPLY_SKIP: Final = 3  # the command whose reply is dropped


class Awaited(NamedTuple):
    """What a command takes from the first of some keys that has it."""

    keys: Args
    type: int  # of what is at the key (coding/entry.py)
    attempt: Callable[[View, Args], Reply]  # takes it from one of the keys; null: nothing is there
    gone: str = ""  # what is answered if such a key is removed; "": the command waits on


class MustWait(Exception):
    """A data handler found nothing yet. args: what is Awaited; how long, as BLPOP has it."""


class Session(Protocol):
    """One client."""

    id: int
    address: str
    local_address: str
    created_ms: int
    name: bytes
    lib_name: bytes
    lib_version: bytes
    protocol: int  # 2 or 3
    authenticated: bool
    user: User
    keyspace: int
    reply_mode: int  # REPLY_*
    no_evict: bool
    no_touch: bool
    is_readonly: bool
    copy_wishes: frozenset[bytes]  # what REPLCONF said that SYNC should send
    depends_on: int  # the newest position its replies revealed or wrote
    channels: Mapping[bytes, None]
    patterns: Mapping[bytes, None]
    shard_channels: Mapping[bytes, None]
    snapshots: dict[int, OpenSnapshot]
    close: Callable[[], None]  # once what it was answered, this answer included, is out

    @property
    def kind(self) -> str:
        """CLIENT LIST's TYPE: normal or pubsub."""
        ...

    @property
    def subscriptions(self) -> int:
        """Channels and patterns together."""
        ...

    @property
    def in_subscriber_mode(self) -> bool:
        """RESP2 with a subscription: most commands are refused."""
        ...

    def set_protocol(self, protocol: int) -> None: ...
    def set_reply_mode(self, mode: int) -> None: ...

    def describe(self, now_ms: int) -> str:
        """The line that CLIENT LIST and CLIENT INFO print, without its end."""
        ...


@dataclass(slots=True)
class OpenSnapshot:
    """A read view that a session holds (SNAPSHOT OPEN)."""

    pin: Pin
    keyspace: int
    now_ms: int  # when it was opened: what had expired then stays expired in it
    served: bytes | None  # the slots that were shown then, as of Store
    until_ms: int = 0  # the earliest deadline of what it has shown, or 0


class Clients(Protocol):
    """Everybody connected."""

    def __iter__(self) -> Iterator[Session]: ...
    def get(self, session_id: int) -> Session | None:
        """The session of that id, or None."""
        ...

    def unblock(self, session: Session, *, with_error: bool) -> bool:
        """End a waiting command, as if its time were over or with an error; False: none waits."""
        ...

    def pause(self, duration_ms: int, *, writes_only: bool) -> None:
        """Hold commands back for a while; the longer and stricter of two pauses holds."""
        ...

    def unpause(self) -> None:
        """Let everybody go on."""
        ...


class Channels(Protocol):
    """Publish and subscribe."""

    def subscribe(self, session: Session, channel: bytes) -> None:
        """Add a channel. Raises CommandError: too many."""
        ...

    def unsubscribe(self, session: Session, channel: bytes) -> None:
        """Take a channel away; fine where it is not there."""
        ...

    def psubscribe(self, session: Session, pattern: bytes) -> None:
        """Add a pattern. Raises CommandError: too many."""
        ...

    def punsubscribe(self, session: Session, pattern: bytes) -> None:
        """Take a pattern away; fine where it is not there."""
        ...

    def names(self) -> Collection[bytes]:
        """Channels that have subscribers, in the order they got the first."""
        ...

    def count(self, channel: bytes) -> int:
        """Subscribers of one channel, patterns aside."""
        ...

    def num_patterns(self) -> int:
        """Different patterns subscribed to."""
        ...


class Transactions(Protocol):
    """MULTI and WATCH of the present session."""

    def begin(self, session: Session) -> None:
        """MULTI. Raises CommandError: nested."""
        ...

    def run(self, session: Session) -> Reply:
        """EXEC. Raises CommandError: no MULTI, or something was refused since."""
        ...

    def discard(self, session: Session) -> None:
        """DISCARD. Raises CommandError: no MULTI."""
        ...

    def watch(self, session: Session, keys: Sequence[bytes]) -> None:
        """WATCH. Raises CommandError: within MULTI, or too many keys."""
        ...

    def unwatch(self, session: Session) -> None:
        """Forget what it watches."""
        ...


class Parameters(Protocol):
    """CONFIG's table."""

    def get(self, patterns: Sequence[bytes]) -> dict[bytes, bytes]:
        """Names and values of the parameters that match a glob, any case."""
        ...

    def set(self, pairs: Sequence[tuple[bytes, bytes]]) -> None:
        """Set all of them or, with CommandError, none."""
        ...


class SlowEntry(NamedTuple):
    """A command that took long."""

    number: int
    time_s: int
    elapsed_us: int
    args: list[bytes]
    address: str
    name: bytes


class SlowLog(Protocol):
    """SLOWLOG's ring."""

    def __len__(self) -> int: ...
    def newest(self, limit: int | None) -> Iterable[SlowEntry]:
        """Entries, newest first; None for all."""
        ...

    def clear(self) -> None:
        """Drop them all."""
        ...


class Latency(Protocol):
    """LATENCY's samples: per event (time, s; latency, ms), oldest first."""

    @property
    def threshold_ms(self) -> int:
        """What counts as slow; 0 while nothing is recorded."""
        ...

    def events(self) -> Mapping[str, Sequence[tuple[int, int]]]:
        """All samples by event."""
        ...

    def worst_ms(self, event: str) -> int:
        """The greatest latency of an event since it was reset."""
        ...

    def reset(self, event: str) -> bool:
        """Drop an event's samples; False where it has none."""
        ...


class Compaction(Protocol):
    """What an engine does to its tables of its own accord."""

    def set_paused(self, paused: bool) -> None:
        """Pause or resume it. Raises CommandError: this engine has no tables."""
        ...

    def status(self) -> dict[bytes, Any]:
        """What runs, and what is owed; bytes and rows of tables."""
        ...


class Upkeep(Protocol):
    """Work on the store beside commands. Replies may be deferred until it is done."""

    active_expiry: bool

    @property
    def compaction(self) -> Compaction:
        """What compacts the store's tables."""
        ...

    @property
    def last_save_s(self) -> int:
        """When a checkpoint last ended, or the node started; seconds since 1970."""
        ...

    @property
    def all_synced(self) -> bool:
        """Whether all that was written is known to be on disk."""
        ...

    def checkpoint(self, reply: Reply) -> Reply:
        """Make a checkpoint; deferred: `reply` after it, or an error."""
        ...

    def start_checkpoint(self) -> bool:
        """Begin one in the background; False where one is under way."""
        ...

    def backup(self, name: str, answer: Callable[[Position], Reply]) -> Reply:
        """Copy the store, as of now, to a new directory of that name; answer(its position).

        Raises CommandError: backups are off, or one is under way.
        """
        ...

    def verify(self, answer: Callable[[Report], Reply]) -> Reply:
        """Read every byte of the store's files; answer(the report)."""
        ...

    def compact(self, where: Range | None, answer: Callable[[str], Reply]) -> Reply:
        """Take out of the files what is of no use any more; answer(what was done, for people).

        where: only that range. Raises CommandError: compactions are paused, or one was asked for
        already.
        """
        ...

    def wait_committed(
        self, position: int, timeout_ms: int, answer: Callable[[bool], Reply]
    ) -> Reply:
        """answer(True) once `position` is committed, answer(False) when the time is over.

        timeout_ms: 0 for as long as it takes.
        """
        ...

    def wait_synced(self, timeout_ms: int, answer: Callable[[bool], Reply]) -> Reply:
        """answer(True) once all that was written so far is on disk, whatever the durability."""
        ...

    def sleep(self, duration_ms: int, answer: Callable[[bool], Reply]) -> Reply:
        """answer(False) after a while; 0 for never: until it is unblocked."""
        ...


class Logins(Protocol):
    """Who may do what."""

    @property
    def required(self) -> bool:
        """Whether new connections have to log in."""
        ...

    def check(
        self, session: Session, user: bytes, password: bytes, answer: Callable[[], Reply]
    ) -> Reply:
        """answer() once name and password are found right, else an error; mostly deferred."""
        ...


@dataclass(slots=True)
class Refusal:
    """An entry of ACL LOG. context: toplevel, multi or lua; client: as CLIENT LIST shows it."""

    reason: str
    context: str
    object: bytes
    username: str
    at_ms: int
    client: str
    count: int = 1


class Users(Protocol):
    """Everybody who may log in."""

    log: deque[Refusal]

    def __iter__(self) -> Iterator[User]:
        """By their names."""
        ...

    def get(self, name: str) -> User | None:
        """The user of that name."""
        ...

    def change(self, name: str, rules: Sequence[str]) -> None:
        """Make or change a user; durable before the reply. Raises CommandError."""
        ...

    def remove(self, names: Sequence[str]) -> int:
        """Remove users, and end their sessions; how many there were. Raises CommandError."""
        ...

    def reload(self) -> None:
        """Read the users file anew. Raises CommandError: then nothing changed."""
        ...

    def save(self) -> None:
        """Write it. Raises CommandError."""
        ...


class Snapshots(Protocol):
    """The read views that sessions hold."""

    def open(self, session: Session, now_ms: int) -> int:
        """Pin the session's keyspace as it is; returns the snapshot's id. Raises CommandError."""
        ...

    def close(self, session: Session, snapshot_id: int) -> bool:
        """Let a snapshot go; False where there is none of that id."""
        ...

    def changed_since(
        self,
        snapshot: OpenSnapshot,
        keys: Sequence[bytes],
        ranges: Sequence[tuple[bytes, bytes | None]],
    ) -> bool:
        """Whether any of these was written since, or something that was shown has expired."""
        ...


class WantedChanges(NamedTuple):
    """What CHANGES asks for.

    scope: which keys. after: what the last answer said to go on with, or where to begin; place: the
    same as a position, None where it is none. may_copy: begin with a copy of all there is if the
    log does not go on from there. limit: events at most. wait_ms: how long to wait for the first, 0
    for as long as it takes, None for no wait.
    """

    scope: Scope
    after: bytes
    place: FeedPosition | None
    may_copy: bool
    limit: int
    wait_ms: int | None


class Feeds(Protocol):
    """The change feeds that sessions read."""

    def read(self, session: Session, wanted: WantedChanges) -> Reply:
        """[what to go on with, [position, kind, key, value, number, ...]]; may be deferred.

        Raises LogGone.
        """
        ...


class Tracking(Protocol):
    """Clients that cache, and are told of changes."""

    def set(self, session: Any, wish: Cached | None) -> None:
        """Have a session told from now on, or no longer."""
        ...

    def of(self, session: Any) -> Cached | None:
        """How a session caches; None: it does not."""
        ...


class GroupMember(NamedTuple):
    """A member of the elected group, as clients are told of it.

    node: its id, 32 hex digits; host, port: where it serves RESP; address: "resp=host:port ...".
    role: leader, voter or learner. is_own: it is this server. is_heard: it is there, as far as this
    server knows. lag: batches that its disk lacks; None where this server does not know.
    """

    node: str
    host: str
    port: int
    address: str
    role: str
    is_own: bool
    is_heard: bool
    lag: int | None


class ShardMembers(NamedTuple):
    """A group and its part of the keys. group: its id. members: the leader first."""

    group: bytes
    slots: Slots
    members: list[GroupMember]


class Standing(NamedTuple):
    """How far a group's changes are, and whence its slots came (sharding/moves.py Sources).

    ids: the group's, and those that it had. position: of its newest batch, committed or not, which
    the rest is as of. gone: ids of groups that were removed.
    """

    ids: tuple[bytes, ...]
    position: Position
    origin: str
    newest: Mapping[bytes, str]
    gone: list[bytes]


class Share(Protocol):
    """The group's part of the keys, and how it changes."""

    def check_whole(self, slots: Slots) -> None:
        """Raises CommandError: not all keys of these slots are here."""
        ...

    def give(self, slots: Slots, group: bytes) -> Reply:
        """Give slots to another group, which asks for them. Raises CommandError."""
        ...

    def take(self, slots: Slots) -> Reply:
        """Have this group take slots from others. Raises CommandError."""
        ...

    def cancel(self) -> Reply:
        """Have it take no more. Raises CommandError."""
        ...

    def hear(self, group: bytes, text: bytes) -> Reply:
        """Another group tells who has which slots. Raises CommandError."""
        ...


class Cluster(Protocol):
    """The elected group that this server is a member of, or is to be. node_id: this server's."""

    node_id: bytes

    @property
    def shard(self) -> Share:
        """Its part of the keys."""
        ...

    @property
    def epoch(self) -> int:
        """The newest one known here."""
        ...

    def members(self) -> list[GroupMember]:
        """All of them, the leader first."""
        ...

    def status(self) -> dict[str, Any]:
        """Plain values, with what is wrong and what to do about it."""
        ...

    def remove(self, node: str) -> None:
        """Have a member leave. node: the start of its id. Raises CommandError."""
        ...

    def shards(self) -> list[ShardMembers]:
        """All groups that share the keys, this one first."""
        ...

    def share(self) -> bytes:
        """The slots of this group, as text; b"" if another member leads."""
        ...

    def standing(self) -> Standing | None:
        """What who reads the changes of all groups has to know of this one; None: another member
        leads.
        """
        ...

    def hand_over(self) -> Reply:
        """Have another member lead; the reply is deferred. Raises CommandError."""
        ...


class Waits(Protocol):
    """Who waits for replicas, or for a position. Replies may be deferred."""

    def count(self, position: int, *, on_disk: bool) -> int:
        """How many replicas have a position: applied, or on disk."""
        ...

    def wait_replicas(
        self,
        position: int,
        replicas: int,
        timeout_ms: int,
        answer: Callable[[int], Reply],
        *,
        on_disk: bool,
    ) -> Reply:
        """answer(how many replicas have a position) once `replicas` have, or the time is over.

        timeout_ms: 0 for as long as it takes. Raises CommandError: this is a replica.
        """
        ...

    def wait_position(
        self, epoch: int, sequence: int, timeout_ms: int, answer: Callable[[bool], Reply]
    ) -> Reply:
        """answer(whether the store came to a position in time)."""
        ...

    def ask_level(self, replicas: int, timeout_ms: int, *, on_disk: bool) -> None:
        """Have the session's next write wait for replicas. timeout_ms: 0 for the server's own."""
        ...


class Replication(Protocol):
    """This server's place among primary and replicas. Replies may be deferred."""

    @property
    def waits(self) -> Waits:
        """Who waits for replicas, or for a position."""
        ...

    @property
    def is_replica(self) -> bool:
        """Whether it follows another server."""
        ...

    @property
    def cluster(self) -> Cluster | None:
        """The group that it is a member of; None: it is in none."""
        ...

    def follow(self, host: str, port: int) -> Reply:
        """Be a replica of the server whose frame port that is. Raises CommandError."""
        ...

    def promote(self) -> Reply:
        """Be the primary, in a new epoch. Raises CommandError."""
        ...

    def role(self) -> Reply:
        """What ROLE answers."""
        ...


class Statistic(Protocol):
    """What was counted about one command."""

    @property
    def name(self) -> str:
        """Its name; a subcommand's with its container's: "client|list"."""
        ...

    @property
    def histogram_us(self) -> Sequence[int]:
        """Counts of timed calls: entry i is of those below 2**i microseconds; empty: not timed."""
        ...


class Table(Protocol):
    """The command table."""

    def __iter__(self) -> Iterator[Command]: ...
    def lookup(self, name: bytes) -> Command | None:
        """The row of a name, in any case."""
        ...

    def statistics(self) -> Iterator[Statistic]:
        """Counters, subcommands included, containers not."""
        ...


class Context(Protocol):
    """What a control handler is given."""

    @property
    def session(self) -> Session:
        """Who asks."""
        ...

    @property
    def view(self) -> View:
        """The session's keyspace, begun at now_ms; reads through it are waited for."""
        ...

    @property
    def now_ms(self) -> int:
        """The time the command runs at, ms; by the store's clock."""
        ...

    @property
    def wall_ms(self) -> int:
        """The wall clock's time now, ms since 1970."""
        ...

    @property
    def in_transaction(self) -> bool:
        """Whether EXEC runs it: it may not wait."""
        ...

    def disconnect(self, session: Session) -> None:
        """End a client, after what it was answered so far; nobody sees it any more."""
        ...

    @property
    def clients(self) -> Clients: ...
    @property
    def channels(self) -> Channels: ...
    @property
    def shard_channels(self) -> Channels: ...
    @property
    def transactions(self) -> Transactions: ...
    @property
    def parameters(self) -> Parameters: ...
    @property
    def slowlog(self) -> SlowLog: ...
    @property
    def latency(self) -> Latency: ...
    @property
    def upkeep(self) -> Upkeep: ...
    @property
    def table(self) -> Table: ...
    @property
    def logins(self) -> Logins: ...
    @property
    def users(self) -> Users: ...
    @property
    def snapshots(self) -> Snapshots: ...
    @property
    def feeds(self) -> Feeds: ...
    @property
    def scripts(self) -> Scripts: ...
    @property
    def libraries(self) -> Libraries: ...
    @property
    def tracking(self) -> Tracking: ...
    @property
    def copies(self) -> Copies: ...
    @property
    def replication(self) -> Replication: ...

    # -- the session -------------------------------------------------------------------------------

    def select(self, keyspace: int) -> None:
        """Change the session's keyspace."""
        ...

    def reset(self) -> None:
        """Bring the session back to how it began, RESET's way."""
        ...

    def monitor(self) -> None:
        """Show the session every command from now on."""
        ...

    def push(self, message: Push) -> None:
        """Send the session something beside its replies, in order with them."""
        ...

    # -- the store ---------------------------------------------------------------------------------

    def depend_on(self, position: int) -> None:
        """Hold the reply until `position` is committed."""
        ...

    def append(self, changes: list[Change]) -> int:
        """Log and apply one batch; the reply waits for it. Returns its sequence number.

        Raises CommandError where the store refuses.
        """
        ...

    def wait_for(self, wish: Awaited, timeout: bytes) -> Reply:
        """What the wish's attempt answers, now or as soon as one of its keys has something.

        In a transaction nothing is waited for. timeout: seconds, as given. Raises CommandError.
        """
        ...

    def position(self, sequence: int) -> list[int]:
        """[epoch, sequence number]."""
        ...

    def newest_position(self) -> int:
        """The newest sequence number the session can know of: its own last, or the committed."""
        ...

    # -- the node ----------------------------------------------------------------------------------

    def publish(self, channel: bytes, message: bytes, *, is_sharded: bool = False) -> int:
        """Send a message to subscribers; returns how many there are."""
        ...

    def random_number(self) -> int:
        """64 random bits."""
        ...

    def info(self, sections: Sequence[bytes]) -> bytes:
        """INFO's text."""
        ...

    def memory(self) -> dict[bytes, int | float]:
        """MEMORY STATS's figures, bytes where the name says nothing else."""
        ...

    def reset_statistics(self) -> None:
        """CONFIG RESETSTAT."""
        ...

    def shut_down(self, *, save: bool) -> None:
        """Ask the server to stop. Raises CommandError: nothing here can stop it."""
        ...
