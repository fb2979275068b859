"""The effects of log shipping: what ReplicaFeed and Follower ask their shell to do.

Each method of the two machines returns a list of effects, which the shell carries out in that
order. An effect that reads or writes files may run later, on another thread. Its docstring names
the methods of the machine that take the outcome: "then found()". A machine asks for only one read
of its files at a time.

Not here: when each effect is asked for (primary.py, replica.py); the effects of raft/election.py.
Threading: frozen values.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from marram.cluster.replication.messages import Batches, FromReplica, FromUpstream, Hello, Testimony
from marram.storage.store.history import Mark

Row = tuple[int, bytes, bytes, int, int]
"""(keyspace, key, value, deadline in ms or 0, type): one row of a store's snapshot."""


class LogFrame(Protocol):
    """A frame as it is read from the log: `count` batches from sequence `first_sequence` on.

    chain: the history checksum after them; None if it has to be computed.
    """

    @property
    def first_sequence(self) -> int: ...
    @property
    def count(self) -> int: ...
    @property
    def epoch(self) -> int: ...
    @property
    def time_ms(self) -> int: ...
    @property
    def payload(self) -> bytes: ...
    @property
    def chain(self) -> int | None: ...


# -- of both ends ----------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Send:
    """Send a message on the link."""

    message: FromReplica | FromUpstream | Hello


@dataclass(frozen=True, slots=True)
class Close:
    """Close the link once earlier messages are sent, and free its resources. why: for the log."""

    why: str


@dataclass(frozen=True, slots=True)
class FindMarks:
    """Look up this node's marks at these sequences, which ascend; then found().

    An upstream first waits until its batches up to these sequences are durable (rule
    compare-after-sync).
    """

    sequences: tuple[int, ...]


# -- of the upstream -------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Admit:
    """The replica has logged in: close any earlier link of the same replica."""

    node_id: bytes
    address: str


@dataclass(frozen=True, slots=True)
class Contradicted:
    """The replica keeps batches that are not in our log (rule own-epoch-stays).

    A primary has lost them. A replica in a chain may merely lag, so it asks the primary.
    """


@dataclass(frozen=True, slots=True)
class Cleared:
    """The replica does not contradict us, but is refused because of Host.why_not_feeding."""


@dataclass(frozen=True, slots=True)
class Relayed:
    """The replica has passed up a testimony from further down its chain."""

    testimony: Testimony


@dataclass(frozen=True, slots=True)
class Hold:
    """Keep the log after this position on disk, for the replica (history.hold)."""

    after: int


@dataclass(frozen=True, slots=True)
class Acked:
    """The replica has acknowledged new positions: pass them to AckRules."""

    received: int
    durable: int


@dataclass(frozen=True, slots=True)
class OpenTail:
    """Open the log after this position, then tail_opened(), or log_gone()."""

    after: int


@dataclass(frozen=True, slots=True)
class ReadTail:
    """Read about `max_bytes` of the unsent log, then frames(), log_gone() or failed()."""

    max_bytes: int


@dataclass(frozen=True, slots=True)
class PinState:
    """Pin a snapshot and wait until its position is durable here, then pinned(), or failed().

    Don't wait until it is committed: with an ack level, that may need this very replica.
    """


@dataclass(frozen=True, slots=True)
class ReadRows:
    """Read about `max_bytes` of the snapshot, expired rows included, then rows() or failed()."""

    max_bytes: int


@dataclass(frozen=True, slots=True)
class ReleaseState:
    """Unpin the snapshot."""


@dataclass(frozen=True, slots=True)
class HigherEpoch:
    """The replica knows of an epoch above ours. If this node is a primary, it has been deposed.

    A deposed primary must refuse writes until it is promoted again, or follows another primary.

    newest_epoch: the epoch of the replica's newest batch, if the replica has reported it.
    """

    epoch: int
    newest_epoch: int | None = None


# -- of the replica --------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Connect:
    """Connect to the upstream, then connected(), or lost()."""


@dataclass(frozen=True, slots=True)
class Derive:
    """Derive the secret from the password and these parameters, then derived().

    The sender is not authenticated yet, so the shell must call failed() if the scrypt cost
    parameters differ from this server's own.
    """

    parameters: bytes


@dataclass(frozen=True, slots=True)
class MarkUncommitted:
    """Record durably that the log may end below its ack level, then marked(), or failed()."""


@dataclass(frozen=True, slots=True)
class NoteRefusal:
    """The primary has lost our batches after this position (rule own-epoch-stays).

    Record that durably, and report it as StoreState.lost_after until a link streams again.
    """

    lost_after: int


@dataclass(frozen=True, slots=True)
class RaiseEpoch:
    """Durably raise the store's epoch to `epoch`, then call epoch_raised() or failed()."""

    epoch: int


@dataclass(frozen=True, slots=True)
class SaveDiverged:
    """Copy the batches after this position to a file, then diverged_saved(), or failed()."""

    after: int


@dataclass(frozen=True, slots=True)
class RollBack:
    """Roll back the batches after this position, then rolled_back(), or failed().

    They are saved to a file first, as by SaveDiverged. See storage/store/replica/rollback.py.
    """

    after: int


@dataclass(frozen=True, slots=True)
class Append:
    """Append the batches to this node's log, then appended(), or failed()."""

    batches: Sequence[Batches]


@dataclass(frozen=True, slots=True)
class Committed:
    """The upstream has committed up to this sequence: readers here may see nothing newer."""

    sequence: int


@dataclass(frozen=True, slots=True)
class FollowTime:
    """Set the store's clock to the upstream's, `time_ms` since 1970 (Store.hear_clock()).

    ahead_ms: how far the primary's store clock is ahead of its wall clock.
    """

    time_ms: int
    ahead_ms: int = 0


@dataclass(frozen=True, slots=True)
class BeginInstall:
    """Begin to write the store's next generation from a snapshot at `mark` (replica/install.py)."""

    store_id: bytes
    epoch: int
    mark: Mark
    time_ms: int


@dataclass(frozen=True, slots=True)
class InstallRows:
    """Add rows to the new generation, then rows_added(), or failed()."""

    rows: Sequence[Row]


@dataclass(frozen=True, slots=True)
class FinishInstall:
    """All rows have arrived: switch to the new generation, then installed(), or failed()."""


@dataclass(frozen=True, slots=True)
class AbortInstall:
    """Discard the new generation; the old state stays."""


Effect = (
    Send
    | Close
    | FindMarks
    | Admit
    | Contradicted
    | Cleared
    | Relayed
    | Hold
    | Acked
    | OpenTail
    | ReadTail
    | PinState
    | ReadRows
    | ReleaseState
    | HigherEpoch
    | Connect
    | Derive
    | MarkUncommitted
    | NoteRefusal
    | RaiseEpoch
    | SaveDiverged
    | RollBack
    | Append
    | Committed
    | FollowTime
    | BeginInstall
    | InstallRows
    | FinishInstall
    | AbortInstall
)
