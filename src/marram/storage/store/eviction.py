"""Eviction: what a bounded store deletes to make room for what is written.

Owns the bound, whose turn it is, and what evictions come to; not how keys' uses are remembered
(uses.py), nor what counts as a byte (Engine.bounded_bytes()).

V1  an eviction is a deletion in the log, as everywhere: replays, replicas, watchers and snapshots
    find the key gone as they do after DEL. Who takes no writes of its own evicts nothing.
V2  a write that would pass the bound is refused if no other keys may go for it; that changes
    nothing. Else they go in the batch after it: what it was made from was there until then.
V3  a unit (EXEC, a script) is refused if the store holds more than it may when it begins, and no
    key may go; its parts never are. What is too much by then goes after it.
V4  one write evicts KEYS_MAX keys at most, and those after it go on.
V5  keys whose deadlines passed go first; those of locks and queues (shelf/), and of slots that are
    not served here, never.

Whose turn it is: of a keyspace with FEW keys or less, exactly whose. Of a larger one some keys are
drawn by chance for each eviction, as in Redis; the best of all that were drawn are kept in a pool,
and the first of them goes.

Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from marram.errors import StoreFull
from marram.foundation.coding.batch import (
    DATABASES,
    DELETE,
    EDIT,
    EXPIRE,
    PATCH,
    PUT,
    Batch,
    Change,
    Delete,
    Put,
    Puts,
    Single,
    adds_data,
    changes_of,
    delete,
)
from marram.foundation.coding.slots import slot_of
from marram.foundation.options import Options
from marram.storage.engines.contract import ANY, VOLATILE, Engine
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store.key_usage import KeyUsage
from marram.storage.store.random_numbers import Random

if TYPE_CHECKING:
    from marram.storage.store.writer import Writer

KEYS_MAX: Final = 1000
FEW: Final = 1000

_AT_ONCE: Final = 100  # keys of one batch
_DUE: Final = 200  # keys past their deadlines that are deleted at once
_POOL: Final = 16
_NEXT: Final = 4  # ttl looks at so many keys for each that it wants, before it goes by chance
_TRIES: Final = 10  # draws that find nothing before there is taken to be none; each is larger
_GRANT_SHIFT: Final = 6  # a 64th of the bound is written at most before the bytes are counted again
_SPARE_SHIFT: Final = 8  # of many keys so much of the bound is evicted at once, and not for each
_KEPT: Final = (b"marram-locks/", b"marram-queues/")
_UNFLUSHED: Final = "the data in memory exceeds memory_limit, and cannot be flushed"


class LimitReached(StoreFull):
    """The store holds as much as it may, and there is nothing to be evicted."""


class Policy(NamedTuple):
    """Which keys may go, and in which order: by their uses, their deadlines, or as drawn.

    among: contract.ANY or VOLATILE.
    """

    among: int
    by_uses: bool = False
    by_frequency: bool = False
    by_deadline: bool = False


POLICIES: Final[dict[str, Policy | None]] = {
    "none": None,
    "lru": Policy(ANY, by_uses=True),
    "lfu": Policy(ANY, by_uses=True, by_frequency=True),
    "random": Policy(ANY),
    "ttl": Policy(VOLATILE, by_deadline=True),
    "volatile-lru": Policy(VOLATILE, by_uses=True),
    "volatile-lfu": Policy(VOLATILE, by_uses=True, by_frequency=True),
    "volatile-random": Policy(VOLATILE),
}
"""By what options.eviction may be."""


class Rules(NamedTuple):
    """What a store is told of its bound; the fields are those of options.Options."""

    max_bytes: int = 0
    eviction: str = "none"
    eviction_samples: int = 5
    lfu_log_factor: int = 10
    lfu_decay_minutes: int = 1


def rules_of(options: Options, engine: str) -> Rules:
    """What options say; in the memory engine all data is in memory, so memory_limit bounds it."""
    limits = [options.max_bytes, options.memory_limit if engine == MemoryEngine.name else 0]
    return Rules(
        min([limit for limit in limits if limit], default=0),
        options.eviction,
        options.eviction_samples,
        options.lfu_log_factor,
        options.lfu_decay_minutes,
    )


class Eviction:
    """The bound of one store.

    rules: change them by follow(). uses: of its keys, None if nothing goes by them. count: keys
    evicted. planned: what goes after the present write. served: as of Store. tell: is given the
    deletions before they are written.
    """

    __slots__ = (
        "_exceeded_ms",
        "_exceeded_since_ms",
        "_granted",
        "_now_ms",
        "_policy",
        "_pool",
        "_random",
        "_spare_bytes",
        "count",
        "max_bytes",
        "planned",
        "rules",
        "served",
        "tell",
        "usage",
    )  # fmt: skip

    def __init__(self, now_ms: Callable[[], int]) -> None:
        """now_ms: the store's clock."""
        self.rules: Rules = Rules()
        self.max_bytes: int = 0
        self.usage: KeyUsage | None = None
        self.count: int = 0
        self.served: bytes | None = None
        self.planned: list[Change] = []
        self.tell: Callable[[list[Change]], None] | None = None
        self._policy: Policy | None = None
        self._now_ms = now_ms
        self._granted = 0  # bytes that may be written before they are counted again
        self._spare_bytes = 0
        self._random = Random(now_ms())
        self._pool: list[tuple[int, int, int, bytes]] = []  # (worth, a draw, keyspace, key)
        self._exceeded_since_ms = 0
        self._exceeded_ms = 0

    def follow(self, rules: Rules) -> None:
        """Go by these from now on. What is known of keys' uses stays if it is of the same kind."""
        policy = POLICIES[rules.eviction]
        self.rules, self._policy, self.max_bytes = rules, policy, rules.max_bytes
        self.recount()
        self._pool = []
        if policy is not None and policy.by_uses:
            if self.usage is None or self.usage.by_frequency != policy.by_frequency:
                self.usage = KeyUsage(self._now_ms(), by_frequency=policy.by_frequency)
        elif self.usage is not None and self.usage.by_frequency:
            self.usage = None
        if self.usage is not None:
            self.usage.log_factor = rules.lfu_log_factor
            self.usage.decay_minutes = rules.lfu_decay_minutes

    def remember(self, writer: Writer) -> KeyUsage:
        """The uses of keys, by time from now on where no policy has asked for them."""
        if self.usage is None:
            self.usage = KeyUsage(self._now_ms(), by_frequency=False)
            writer.refuse(writer.read_only)
        return self.usage

    def recount(self) -> None:
        """Something was written past this: count the bytes before the next write."""
        self._granted = 0

    # -- writing ---------------------------------------------------------------------------------

    def admit(self, writer: Writer, batch: Batch, is_part: bool) -> None:
        """See whether a batch may be written, and what goes for it; its keys are used.

        is_part: of a unit (V3). Raises LimitReached.
        """
        self.planned = []  # of a write that failed in between
        if writer.engine.is_full() and adds_data(batch):
            raise LimitReached(_UNFLUSHED)
        if self.max_bytes:
            if is_part:
                self._granted = 0
            elif adds_data(batch):
                size_bytes = _most_added(batch, writer.engine.key_bytes)
                if size_bytes > self._granted:
                    self._plan(writer, batch, size_bytes)
                else:
                    self._granted -= size_bytes
        if self.usage is not None:
            self.note(batch)

    def admit_unit(self, writer: Writer) -> None:
        """admit(), of a unit that is about to begin and may add data."""
        if writer.engine.is_full():
            raise LimitReached(_UNFLUSHED)
        if self.is_stuck(writer.engine):
            raise LimitReached(self._refusal(0))

    def is_stuck(self, engine: Engine) -> bool:
        """Whether the store holds more than it may, and nothing can be evicted."""
        is_over = self.max_bytes > 0 and self._missing(engine, 0) > 0
        return is_over and not self._choose(engine, 1, 1)[0]

    def carry_out(self, writer: Writer) -> None:
        """Delete what was planned; the batch it goes for was written."""
        planned, self.planned = self.planned, []
        self._delete(writer, planned)

    def shrink(self, writer: Writer) -> bool:
        """Evict some keys if the store holds more than it may; whether more are to go."""
        if not self.max_bytes or self._policy is None:
            return False
        missing = self._missing(writer.engine, 0)
        if missing <= 0:
            return False
        self._granted = 0
        victims, missing = self._choose(writer.engine, missing, _AT_ONCE)
        return self._delete(writer, victims) and missing > 0

    def note(self, batch: Batch) -> None:
        """A batch's keys are used."""
        usage = self.usage
        if usage is None:
            return
        if isinstance(batch, Single):
            if type(batch) is not Delete:
                usage.write(batch.key)
            return
        if type(batch) is Puts:
            puts: Puts = batch
            for key in puts.keys:
                usage.write(key)
            return
        for change in batch.changes:
            if change[0] in (PUT, PATCH, EDIT, EXPIRE):
                usage.write(change[2])

    def keep_up(self, engine: Engine) -> None:
        """Time went on, keys came and went: to be called now and then."""
        if self.max_bytes or self._exceeded_since_ms:
            self._missing(engine, 0)
        keys = sum([space.about() for space in engine.spaces])
        self._spare_bytes = self.max_bytes >> _SPARE_SHIFT if keys > FEW else 0
        if self.usage is not None:
            self.usage.tell_time(self._now_ms())
            self.usage.fit(keys)

    def _plan(self, writer: Writer, batch: Batch, size_bytes: int) -> None:
        """admit(), where the bytes have to be counted."""
        engine, limit = writer.engine, self.max_bytes
        self._granted = 0
        self.keep_up(engine)
        missing = self._missing(engine, size_bytes)
        if missing > 0:
            changes = changes_of(batch)
            size_bytes = _added(changes, engine)
            if size_bytes > limit:
                raise LimitReached(f"the write has {size_bytes} bytes, and max_bytes is {limit}")
            missing = self._missing(engine, size_bytes)
        if missing > 0:
            own = {change[2] for change in changes}
            for _ in range(KEYS_MAX // _DUE):  # V5
                if missing <= 0 or not writer.expiry.delete_due(writer, _DUE, 0, own):
                    break
                missing = self._missing(engine, size_bytes)
        if missing > 0:
            spare_bytes = self._spare_bytes
            victims, missing = self._choose(engine, missing + spare_bytes, KEYS_MAX, own)
            missing -= spare_bytes
            if missing > 0 and len(victims) < KEYS_MAX and size_bytes > 0:  # RENAME adds nothing
                raise LimitReached(self._refusal(size_bytes))
            self.planned = victims
        self._granted = max(0, min(-missing, limit >> _GRANT_SHIFT))

    def _delete(self, writer: Writer, changes: list[Change]) -> bool:
        """Delete them, if there are any and the log has room; whether it did."""
        if not changes:
            return False
        if self.tell is not None:
            self.tell(changes)
        try:
            writer.write(Batch(None, changes))
        except StoreFull:  # the disk is: the next write tries again, if it can be written
            return False
        self.count += len(changes)
        return True

    def _missing(self, engine: Engine, size_bytes: int) -> int:
        """By how much the store would pass the bound; less than 0: how much room there is."""
        used_bytes = engine.bounded_bytes()
        is_over = 0 < self.max_bytes < used_bytes
        if is_over and not self._exceeded_since_ms:
            self._exceeded_since_ms = self._now_ms()
        elif self._exceeded_since_ms and not is_over:
            self._exceeded_ms += self._now_ms() - self._exceeded_since_ms
            self._exceeded_since_ms = 0
        return used_bytes + size_bytes - self.max_bytes

    def _refusal(self, size_bytes: int) -> str:
        wanted = f"max_bytes is {self.max_bytes}, and there is no room for {size_bytes} more"
        if self._policy is None:
            return f"{wanted}: delete something, or choose an eviction policy"
        return f"{wanted}: nothing is left that eviction={self.rules.eviction!r} may delete"

    # -- figures ---------------------------------------------------------------------------------

    def stats(self, engine: Engine) -> dict[str, Any]:
        """What a store tells of its bound; plain values. Without one nothing is counted."""
        return {
            "policy": self.rules.eviction,
            "max_bytes": self.max_bytes,
            "bounded_bytes": engine.bounded_bytes() if self.max_bytes else 0,
            "evicted_keys": self.count,
        }

    def exceeded_ms(self) -> tuple[int, int]:
        """How long the store held more than it may: (in all, since when it does now)."""
        since_ms = self._exceeded_since_ms
        current_ms = self._now_ms() - since_ms if since_ms else 0
        return self._exceeded_ms + current_ms, current_ms

    def reset(self) -> None:
        """Count from zero."""
        self.count = self._exceeded_ms = 0
        if self._exceeded_since_ms:
            self._exceeded_since_ms = self._now_ms()

    # -- whose turn it is ------------------------------------------------------------------------

    def _choose(
        self, engine: Engine, size_bytes: int, most: int, own: Collection[bytes] = ()
    ) -> tuple[list[Change], int]:
        """(the deletions of keys of so many bytes, `most` at most; how many bytes are missing).

        own: keys that stay.
        """
        chosen: dict[tuple[int, bytes], Change] = {}
        policy = self._policy
        tries = _TRIES if policy is not None else 0
        if policy is not None and policy.by_deadline:
            self._pool.clear()  # what came since may be sooner
            size_bytes = self._take_next(engine, chosen, size_bytes, most, own)
        while tries > 0 and size_bytes > 0 and len(chosen) < most:
            tries -= 1 if self._fill(engine, chosen, own, _TRIES - tries) else _TRIES // 5
            while self._pool:
                worth, _, keyspace, key = self._pool.pop()
                place = keyspace, key
                found = engine.spaces[keyspace].weigh(key)
                if found is None or place in chosen or key in own or not self._may_go(key):
                    continue
                if self._worth(key, found[1]) > worth:  # it was used since
                    continue
                if policy and policy.among != ANY and not found[1]:  # it lost its deadline
                    continue
                chosen[place] = delete(keyspace, key)
                size_bytes -= found[0]
                tries = _TRIES
                break
        return list(chosen.values()), size_bytes

    def _take_next(
        self, engine: Engine, chosen: dict[tuple[int, bytes], Change], size_bytes: int, most: int,
        own: Collection[bytes],
    ) -> int:  # fmt: skip
        """Choose those that are due next, if the engine knows them; returns what is missing then.

        If it does not, or many of them have to stay, the others are found by chance.
        """
        asked = min(_POOL, most)
        spaces = engine.spaces[:DATABASES]
        while size_bytes > 0 and len(chosen) < most and asked <= _NEXT * most:
            found = [
                (deadline_ms, keyspace, key)
                for keyspace, space in enumerate(spaces)
                for key, deadline_ms in space.soonest(asked)
            ]
            # What one keyspace has beyond them may come before what another one has.
            for _, keyspace, key in sorted(found)[:asked]:
                if size_bytes <= 0 or len(chosen) == most:
                    break
                weight = spaces[keyspace].weigh(key)
                if weight is None or (keyspace, key) in chosen or key in own:
                    continue
                if self._may_go(key):
                    chosen[keyspace, key] = delete(keyspace, key)
                    size_bytes -= weight[0]
            if len(found) < asked:
                break
            asked *= 4
        return size_bytes

    def _fill(
        self, engine: Engine, chosen: Collection[tuple[int, bytes]], own: Collection[bytes],
        tried: int,
    ) -> bool:  # fmt: skip
        """Draw keys, and keep the best of them and of those before; the last one is the best.

        chosen, own: keys that are not kept. tried: draws before this one that found nothing.
        Returns whether another draw may find what this one did not.
        """
        policy, pool = self._policy, self._pool
        assert policy is not None
        known = {entry[2:] for entry in pool}
        known.update(chosen)
        drawn: list[tuple[int, int, int, bytes]] = []
        is_sample = False
        draw = self._random.below
        for keyspace, space in enumerate(engine.spaces[:DATABASES]):
            size = space.about()
            if size <= 0 or (size <= FEW and pool):
                continue
            count = FEW if size <= FEW else min(self.rules.eviction_samples << tried, FEW)
            found = space.some(count, draw, policy.among)
            is_sample = is_sample or (size > FEW and bool(found))
            for key, deadline_ms in found:
                if (keyspace, key) not in known and key not in own and self._may_go(key):
                    order = draw(1 << 30)
                    drawn.append((self._worth(key, deadline_ms), order, keyspace, key))
        if drawn:
            pool += drawn
            pool.sort(reverse=True)
            del pool[:-_POOL]
        return is_sample or bool(pool)

    def _worth(self, key: bytes, deadline_ms: int) -> int:
        """What is evicted first has least of it."""
        assert self._policy is not None
        if self._policy.by_uses and self.usage is not None:
            return self.usage.worth(key)
        return deadline_ms if self._policy.by_deadline else 0

    def _may_go(self, key: bytes) -> bool:
        served = self.served
        return (served is None or bool(served[slot_of(key)])) and not key.startswith(_KEPT)


def _most_added(batch: Batch, key_bytes: int) -> int:
    """How much larger a batch may make a store, if nothing was there of what it writes."""
    if type(batch) is Put:
        put: Put = batch
        return len(put.key) + len(put.value) + key_bytes
    total = 0
    for kind, _, key, value, number, _ in changes_of(batch):
        if kind in (PUT, PATCH) or (kind == EDIT and not number):
            total += len(key) + len(value or b"") + key_bytes
            if kind == PATCH:
                total += number  # a gap before it is zeros
    return total


def _added(changes: Sequence[Change], engine: Engine) -> int:
    """How much larger changes make a store, about; less than 0: smaller."""
    total = 0
    sizes: dict[tuple[int, bytes], int] = {}  # of the keys, after the changes so far
    for kind, keyspace, key, value, number, _ in changes:
        if kind not in (PUT, PATCH, EDIT, DELETE):
            continue
        place = keyspace, key
        before = sizes.get(place)
        if before is None:
            found: Any = engine.spaces[keyspace].weigh(key)
            before = 0 if found is None else found[0]
        size = len(value or b"")
        if kind == DELETE:
            after = 0
        elif kind == EDIT:
            after = (before or len(key) + engine.key_bytes) + (-size if number else size)
        else:
            after = len(key) + engine.key_bytes + size
            if kind == PATCH:
                after = max(before, after + number)
        sizes[place] = after
        total += after - before
    return total
