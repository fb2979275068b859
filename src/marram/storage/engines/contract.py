"""What the store asks of an engine: where the map lives, and how a generation of it is written.

Owns the protocols that the memory engine (memory/) and the lsm engine (lsm/) keep, and streaming a
snapshot; everything above knows no more of an engine than is said here.

N1  state is a function of the batches applied, in order; an engine reads no clock.
N2  apply() applies a whole batch; whatever may fail is done by prepare(), which changes nothing.
N3  a pin shows the state at its position until it is released, whatever is written meanwhile.

Threading: changes, pins and releases under the store's lock; Space.get and Pin.get need none.
"""

from __future__ import annotations

import errno
from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import AbstractContextManager
from typing import Any, NamedTuple, Protocol

from marram.foundation.coding.batch import KEYSPACES, Batch
from marram.foundation.coding.collections import HASH, Hash, remaining
from marram.foundation.coding.entry import Stored, entry_of, flat
from marram.foundation.coding.live import decoded, live_in
from marram.foundation.env.api import Env
from marram.foundation.options import Options
from marram.storage.engines.sstable.block import Row

Progress = Callable[[int, int], None]
"""progress(done, total): called now and then, from the working thread."""

Lock = AbstractContextManager[Any]
Rows = list[tuple[bytes, Stored]]
"""(key, what it holds), in key order."""

Range = tuple[int, bytes, bytes | None]
"""(keyspace, start, stop): the keys of [start, stop), stop None for no bound."""

ANY, VOLATILE = range(2)
"""What Space.some() draws from: all keys, or those with a deadline."""

SLICE_KEYS = 256
"""Keys that a long scan takes at a time: well under a millisecond of the lock."""


SPACE_ERRORS = (
    errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EMFILE, errno.ENFILE, errno.ENOMEM,
)  # fmt: skip
"""Errors that say that there is no room now: on the disk, for another open file, in memory.

Where the store made something new, or asked for room, nothing it stands on was touched, and it
tries again later. They are as final as any other error (P4) from a write, sync or rename of what it
stands on: the live log, the manifest, `version`."""


class Origin(NamedTuple):
    """Whose state a generation starts from, and as of when.

    sequence: the last batch it holds; epoch: of that batch; chain: the history checksum after it,
    0 where it is not known; time_ms: the store's clock then, so that time never goes back past it.
    """

    store_id: bytes
    epoch: int
    sequence: int
    time_ms: int
    chain: int = 0


class EngineContext(NamedTuple):
    """Where an engine's files are, and what it shares with the store: its lock, its clock.

    now_ms: the deadline up to which rows are gone for everybody.
    written_bytes: how much was written to the log since the store was opened; it only grows.
    flush: begin a new generation in the background though none is due; whether it could.
    """

    env: Env
    directory: str
    options: Options
    lock: Lock
    now_ms: Callable[[], int]
    written_bytes: Callable[[], int]
    flush: Callable[[], bool]


class DueFields(NamedTuple):
    """Fields of a hash whose deadlines have come.

    fields: those to remove now; none: the key goes with all it has. gone: how many fields go; 0:
    the key itself is past its deadline.
    """

    key: bytes
    fields: list[bytes]
    gone: int

    @classmethod
    def of(cls, key: bytes, held: Stored, now_ms: int, limit: int) -> DueFields | None:
        """Up to `limit` of a key's hash, or all if it has no others; None: none is due."""
        live = live_in(held, HASH)
        fields = decoded(held, HASH, 0) if live is None else live
        assert isinstance(fields, Hash)
        due = fields.due(now_ms, limit)
        if not due:
            return None
        if not remaining(fields, now_ms).count():
            return cls(key, [], fields.count())
        return cls(key, due, len(due))


class Space(Protocol):
    """One keyspace at its newest state."""

    @property
    def volatile(self) -> int:
        """Keys that have a deadline, about; 0 only where there is none."""
        ...

    @property
    def may_expire(self) -> bool:
        """Whether any key, or field of a hash, may have a deadline."""
        ...

    @property
    def data_bytes(self) -> int:
        """Keys and values held, bytes; about, where tables hold them."""
        ...

    def __len__(self) -> int:
        """Keys held, expired ones included; exact, which may take a while."""
        ...

    def about(self) -> int:
        """Keys held, about; quick."""
        ...

    def get(self, key: bytes) -> Stored | None:
        """The newest value, expired or not."""
        ...

    def get_many(self, keys: Sequence[bytes]) -> list[Stored | None]:
        """get() of each, in their order; what is on disk is read once for neighbours."""
        ...

    def keys(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> list[bytes]:
        """Up to `limit` keys of [start, stop) in order, expired ones included."""
        ...

    def rows(self, start: bytes, stop: bytes | None, limit: int, reverse: bool) -> Rows:
        """keys(), with what they hold."""
        ...

    def key_at(self, index: int) -> bytes:
        """A key about at `index` in key order, in [0, len)."""
        ...

    def some(
        self, count: int, random_below: Callable[[int], int], among: int
    ) -> list[tuple[bytes, int]]:
        """About `count` keys drawn by chance, with their deadlines, 0 for none; some may come
        twice.

        All there are, if there are no more; an empty list only if there are none. random_below(n):
        a number in [0, n); among: ANY or VOLATILE.
        """
        ...

    def soonest(self, count: int) -> list[tuple[bytes, int]]:
        """The keys whose deadlines are next, in that order, with these; [] if it does not know."""
        ...

    def weigh(self, key: bytes) -> tuple[int, int] | None:
        """(what it counts in bounded_bytes(), about; its deadline, 0 for none); None: no such key.

        Its value is not read.
        """
        ...

    def due(self, now_ms: int, limit: int) -> list[bytes]:
        """Up to `limit` keys known to be past their deadlines; takes nothing out."""
        ...

    def due_fields(self, now_ms: int, limit: int) -> list[DueFields]:
        """Up to `limit` fields known to be past their deadlines, by hash; takes nothing out."""
        ...

    def expired_count(self, now_ms: int) -> int:
        """How many keys are held past their deadline; exact."""
        ...


class Pin(Protocol):
    """The state at one position."""

    @property
    def position(self) -> int:
        """The sequence number of the last batch it shows."""
        ...

    def __len__(self) -> int:
        """About how many keys it shows."""
        ...

    def get(self, keyspace: int, key: bytes) -> Stored | None:
        """What the key held at the position, expired or not; needs no lock."""
        ...

    def get_many(self, keyspace: int, keys: Sequence[bytes]) -> list[Stored | None]:
        """get() of each, in their order; what is on disk is read once for neighbours."""
        ...

    def chunk(
        self,
        keyspace: int,
        start: bytes,
        stop: bytes | None,
        limit: int,
        now_ms: int,
        *,
        reverse: bool = False,
    ) -> tuple[Rows, bytes | None]:
        """One slice of a range: (at most `limit` rows not expired, where the next one goes on).

        The second value is None at the end, else the next start (or, in reverse, the next stop).
        Under the store's lock, or on the one thread that writes.
        """
        ...

    def scan(
        self,
        keyspace: int,
        start: bytes,
        stop: bytes | None,
        now_ms: int,
        *,
        reverse: bool = False,
        chunk: int,
        lock: Lock,
    ) -> Iterator[Rows]:
        """All rows of a range not expired at now_ms, in lists of 1 to `chunk`.

        Without the lock, which is taken for moments.
        """
        ...


class NewGeneration(Protocol):
    """The next generation being made from a pinned state; single use, in this order."""

    @property
    def position(self) -> int:
        """The last batch it will hold."""
        ...

    def write(self, origin: Origin, check: Callable[[], None], progress: Progress | None) -> None:
        """Write what may take long. check: raises where the store is closing. Raises OSError."""
        ...

    def switching(self) -> AbstractContextManager[None]:
        """Around the switch of `version`: checkpoint.N is durable within.

        Where the switch succeeds, the engine goes on in the new generation. An OSError from within
        says that `version` is as it was; any other error that this is not known.
        """
        ...

    def end(self) -> None:
        """Let go of the pinned state, and of files that did not become a generation."""
        ...


class Replacement(Protocol):
    """The state of another store on its way to take this one's place; single use, in this order."""

    def add(self, rows: list[Row]) -> None:
        """Write the next rows, in table order. Raises InvalidArgument: they are not; OSError."""
        ...

    def finish(self) -> None:
        """There are no more: do what may take long. Raises OSError, Corruption."""
        ...

    def switching(self) -> AbstractContextManager[Callable[[], None]]:
        """Around the switch of `version`: checkpoint.N is durable within.

        What it gives changes the map; called once, under the store's lock, after the switch.
        Errors from within mean what they do for a NewGeneration.
        """
        ...

    def files(self) -> frozenset[str]:
        """Names of tables and the like that were begun, and that nothing lists yet."""
        ...

    def end(self) -> None:
        """Remove files that did not become a generation."""
        ...


class BackgroundWork(Protocol):
    """What an engine does of its own accord, and can be told to leave for a while."""

    @property
    def paused(self) -> bool:
        """Whether it was told to pause."""
        ...

    def poke(self) -> None:
        """See, in the background, whether there is anything to do."""
        ...

    def await_rest(self) -> None:
        """The log has grown: see, once nobody writes any more, whether there is anything to do."""
        ...

    def try_again(self) -> None:
        """Go on with what found no room on disk, if it is time."""
        ...

    def pause(self) -> None:
        """Start nothing further, and cancel what runs."""
        ...

    def resume(self) -> None:
        """Go on."""
        ...


class Engine(Protocol):
    """Where the map lives."""

    @property
    def name(self) -> str:
        """Its name in the options."""
        ...

    @property
    def spaces(self) -> Sequence[Space]:
        """The keyspaces by number; their places change with SWAP and clearing."""
        ...

    def prepare(self, batch: Batch) -> int:
        """Do for apply() what may fail, before the batch has a number.

        Returns about how much memory apply() allocates at once beyond what the batch brings, bytes.
        Raises Corruption, OSError: nothing was changed.
        """
        ...

    @property
    def compactor(self) -> BackgroundWork | None:
        """Its compactions; None where it has none."""
        ...

    def apply(self, batch: Batch, sequence: int) -> None:
        """Apply a batch that prepare() was given. sequence: of the batch, or a later one."""
        ...

    def replay(self, batches: list[Batch], sequence: int) -> None:
        """Apply what recovery gathered from a log. sequence: of the last one."""
        ...

    def end_replay(self) -> None:
        """Recovery replayed all logs: do what was left for later."""
        ...

    def keep_expired(self, since_ms: int) -> None:
        """Take no row away by itself whose deadline is later than that."""
        ...

    def snapshot(self, position: int) -> Any:
        """Pin the present state, which is the state at `position`."""
        ...

    def release(self, snapshot: Any) -> list[dict[bytes, Any]]:
        """Unpin; returns retired versions, which the caller may free at leisure."""
        ...

    def changed_since(
        self,
        snapshot: Any,
        keys: Sequence[tuple[int, bytes]],
        ranges: Sequence[Range],
        has_expired: Callable[[int, bytes], bool],
    ) -> bool:
        """Whether any of the keys, or any key in the ranges, was written after the snapshot.

        has_expired: whether a change of a key is only that it was deleted past its deadline, which
        does not count.
        """
        ...

    def resume(self) -> list[str]:
        """All was read and found good: begin to change files; returns names it removed."""
        ...

    def open(self, context: EngineContext, fail: Callable[[BaseException], None]) -> None:
        """Start background work. fail: latches the store (P4)."""
        ...

    def begin_generation(self, context: EngineContext, number: int, position: int) -> NewGeneration:
        """Pin the present state, which generation `number` will start from."""
        ...

    def go_back(self, earlier: Any) -> None:
        """Hold what another engine holds, which loaded an earlier state of this directory.

        With held(), under the store's lock; the other one is closed after that. Snapshots taken
        before show what they showed; whatever they read counts as changed.
        """
        ...

    def begin_replacement(self, context: EngineContext, number: int, origin: Origin) -> Replacement:
        """Make generation `number` from the rows of another store. Raises OSError.

        Snapshots taken before show what they showed; whatever they read counts as changed.
        """
        ...

    def generation_bytes(self) -> int:
        """About how much a new generation would write, bytes."""
        ...

    def growth_bytes(self) -> int:
        """How much memory its indexes may allocate at once when keys come, at the most."""
        ...

    def reserve_bytes(self) -> int:
        """How much of the disk what adds data has to leave, so that the engine can make room."""
        ...

    def generation_due(self, log_bytes: int, context: EngineContext) -> bool:
        """Whether a new generation should be begun. log_bytes: in the live logs."""
        ...

    def compact(self, where: Range | None, progress: Progress | None) -> None:
        """Take out of its files what is of no use any more; where: only in that range.

        Raises Interrupted: compactions are paused; StoreFailed, Corruption, OSError, Closed.
        """
        ...

    def wait(self, timeout_s: float) -> None:
        """Wait for background work, but not longer than that."""
        ...

    @property
    def log_step_bytes(self) -> int:
        """How much the log may grow before the store looks whether a generation is due."""
        ...

    @property
    def replay_bytes(self) -> int:
        """How much of a log recovery gathers for each replay()."""
        ...

    @property
    def key_bytes(self) -> int:
        """What a key counts in bounded_bytes() beyond its own bytes and those of its value."""
        ...

    def bounded_bytes(self) -> int:
        """What options.max_bytes is the bound of."""
        ...

    def is_full(self) -> bool:
        """Whether what adds data has to be refused, for memtables fill the memory."""
        ...

    def throttle(self) -> float:
        """How much writers should be held back: 0.0 not at all, 1.0 until it is less."""
        ...

    def data_bytes(self) -> int:
        """Keys and values held, bytes, without overhead; about, where tables hold them."""
        ...

    def memory_bytes(self) -> int:
        """About what it takes in memory, bytes."""
        ...

    def held(self) -> AbstractContextManager[None]:
        """Keep files from changing for a while, but for the log."""
        ...

    def files(self) -> Set[str]:
        """Names of files that are there though no generation names them, for now."""
        ...

    def stats(self) -> dict[str, Any]:
        """What this engine alone has to tell, nested, units in the names."""
        ...

    def close(self) -> None:
        """End its background work and close its files; idempotent."""
        ...


def rows_of(
    pin: Pin,
    now_ms: int,
    lock: Lock,
    check: Callable[[], None],
    progress: Progress | None = None,
) -> Iterator[list[Row]]:
    """A pin's rows not expired at now_ms, in table order, some at a time.

    check: called before each list; raises to end it.
    """
    total = len(pin)
    done = 0
    for keyspace in range(KEYSPACES):
        scan = pin.scan(keyspace, b"", None, now_ms, chunk=SLICE_KEYS, lock=lock)
        while True:
            check()
            rows = next(scan, None)
            if rows is None:
                break
            yield [_row(keyspace, key, held) for key, held in rows]
            done += len(rows)
            if progress is not None:
                progress(min(done, total), max(done, total))


def _row(keyspace: int, key: bytes, held: Stored) -> Row:
    if isinstance(held, bytes):
        return keyspace, key, held, 0, 0
    return keyspace, key, *flat(entry_of(held))
