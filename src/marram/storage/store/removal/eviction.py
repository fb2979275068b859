"""Eviction: deleting keys so that a store stays within its memory limit.

An eviction is a deletion in the log, so recovery, replicas, watchers and snapshots see it as they
see DEL. A replica evicts nothing by itself.

Before a write that would exceed the limit, expired keys are deleted, and then victims are chosen.
If there are not enough, the write is refused, unless it frees room (rule freeing-has-room). The
victims are deleted in the batch after it, because the write may have been computed from them.

A unit (EXEC, a script) is refused only if the store is over its limit when it begins, and nothing
can be evicted. Its parts are never refused; the excess is evicted after it.

In a keyspace of up to FEW keys the victim is exactly the one that the policy names. In a larger one
some keys are sampled for each eviction, as in Redis; a pool keeps the best candidates of all
samples. The keys of locks and queues (recipes/), and of slots that are not served here, are never
evicted.

With `evict_together`, the keys that are equal up to the end of their {tag} are one item. It has the
score of its most used key, and all its keys are deleted in one batch, however many they are.

Not here: the keys' scores (key_usage.py), and what counts as a byte (Engine.bounded_bytes()).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Any, Final, NamedTuple, Protocol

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
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.foundation.options import Options
from marram.storage.engines.contract import ANY, VOLATILE, Space
from marram.storage.engines.engine import Engine
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store.removal.expiry import Deleter, Expiry
from marram.storage.store.removal.key_usage import KeyUsage
from marram.storage.store.removal.random_numbers import Random
from marram.storage.store.write.freeing import QUEUES, frees_room

KEYS_MAX: Final = 1000
FEW: Final = knob("store.eviction.few", 1000)

_AT_ONCE: Final = knob("store.eviction.at_once", 100)  # keys that shrink() deletes in one batch
_DUE: Final = 200  # expired keys that are deleted in one batch
_POOL: Final = 16  # candidates
_NEXT: Final = 4  # the policy "ttl" examines so many keys for each victim, before it samples
_TRIES: Final = 10  # samples without a victim, each twice as large, before the search gives up
_GRANT_SHIFT: Final = 6  # the bytes are counted again after at most a 64th of the limit was written
_SPARE_SHIFT: Final = 8  # a large store evicts a 256th of the limit more, to spare the next writes
_ALL_KEYS: Final = 1 << 40
_KEPT: Final = (b"marram-locks/", QUEUES)


class LimitReached(StoreFull):
    """The store is at its memory limit, and nothing can be evicted."""


class Policy(NamedTuple):
    """Which keys may be evicted, and in which order: by their usage, by deadline, or at random.

    among: contract.ANY for all keys, or VOLATILE for those with a deadline.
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
"""The policies, by the values of Options.eviction."""


class Rules(NamedTuple):
    """A store's memory limit and eviction settings; the fields are those of Options."""

    max_bytes: int = 0
    eviction: str = "none"
    eviction_samples: int = 5
    lfu_log_factor: int = 10
    lfu_decay_minutes: int = 1
    evict_together: bool = False


def rules_of(options: Options, engine: str) -> Rules:
    """Return the options' rules. With the memory engine, `memory_limit` limits all data, too."""
    limits = [options.max_bytes, options.memory_limit if engine == MemoryEngine.name else 0]
    return Rules(
        min([limit for limit in limits if limit], default=0),
        options.eviction,
        options.eviction_samples,
        options.lfu_log_factor,
        options.lfu_decay_minutes,
        options.evict_together,
    )


class Evictor(Deleter, Protocol):
    """What evicting keys needs of the store's Writer."""

    expiry: Expiry

    def refuse(self, reason: str) -> None:
        """Apply new limits."""
        ...


class Eviction:
    """Keeps one store within its memory limit.

    rules: the current settings; follow() changes them.
    usage: the scores of the keys; None if nothing needs them.
    count: how many keys were evicted.
    planned: the deletions that follow the current write.
    served: as Store.served.
    on_evict: called with the deletions before they are written.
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
        "on_evict",
        "planned",
        "rules",
        "served",
        "usage",
    )

    def __init__(self, now_ms: Callable[[], int]) -> None:
        """now_ms: the store's clock."""
        self.rules: Rules = Rules()
        self.max_bytes: int = 0
        self.usage: KeyUsage | None = None
        self.count: int = 0
        self.served: bytes | None = None
        self.planned: list[Change] = []
        self.on_evict: Callable[[list[Change]], None] | None = None
        self._policy: Policy | None = None
        self._now_ms = now_ms
        self._granted = 0  # bytes that may be written before the store's size is counted again
        self._spare_bytes = 0
        self._random = Random(now_ms())
        # (score, a random tie-breaker, keyspace, key); the next victim is the last.
        self._pool: list[tuple[int, int, int, bytes]] = []
        self._exceeded_since_ms = 0
        self._exceeded_ms = 0

    def follow(self, rules: Rules) -> None:
        """Use these rules from now on. The keys' scores are kept if they are of the same kind."""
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

    def remember(self, writer: Evictor) -> KeyUsage:
        """Return the keys' scores. If no policy needs them, start recording times of use now."""
        if self.usage is None:
            self.usage = KeyUsage(self._now_ms(), by_frequency=False)
            writer.refuse(writer.read_only)
        return self.usage

    def recount(self) -> None:
        """Count the store's size before the next write: it changed without admit()."""
        self._granted = 0

    # -- writing ---------------------------------------------------------------------------------

    def admit(self, writer: Evictor, batch: Batch, is_part: bool) -> None:
        """Check that a batch may be written, plan its evictions, and record the use of its keys.

        is_part: it is a part of a unit. Raises LimitReached.
        """
        self.planned = []  # left by a write that failed after it was admitted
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

    def admit_unit(self, writer: Evictor) -> None:
        """Check that a unit which may add data may begin. Raises LimitReached."""
        if self.is_stuck(writer.engine):
            raise LimitReached(self._refusal(0))

    def is_stuck(self, engine: Engine) -> bool:
        """Whether the store is over its limit, and nothing can be evicted."""
        is_over = self.max_bytes > 0 and self._missing(engine, 0) > 0
        return is_over and not self._choose(engine, 1, 1)[0]

    def carry_out(self, writer: Evictor) -> None:
        """Delete the planned keys, after the batch that they make room for was written."""
        planned, self.planned = self.planned, []
        self._delete(writer, planned)

    def shrink(self, writer: Evictor) -> bool:
        """Evict some keys if the store is over its limit; return whether more should follow."""
        if not self.max_bytes or self._policy is None:
            return False
        missing = self._missing(writer.engine, 0)
        if missing <= 0:
            return False
        self._granted = 0
        victims, missing = self._choose(writer.engine, missing, _AT_ONCE)
        return self._delete(writer, victims) and missing > 0

    def note(self, batch: Batch) -> None:
        """Record the use of the keys that a batch writes."""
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
        """Adapt to the time and to the number of keys. Call this now and then."""
        if self.max_bytes or self._exceeded_since_ms:
            self._missing(engine, 0)
        keys = sum([space.estimate_count() for space in engine.spaces])
        self._spare_bytes = self.max_bytes >> _SPARE_SHIFT if keys > FEW else 0
        if self.usage is not None:
            self.usage.set_time(self._now_ms())
            self.usage.fit(keys)

    def _plan(self, writer: Evictor, batch: Batch, size_bytes: int) -> None:
        """Count the store's size, and plan evictions if the batch does not fit."""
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
            if self.rules.evict_together:
                for keyspace, tagged in {(change[1], _tagged(change[2])) for change in changes}:
                    own.update(_keys_below(engine.spaces[keyspace], tagged))
            for _ in range(KEYS_MAX // _DUE):  # expired keys first
                if missing <= 0 or not writer.expiry.delete_due(writer, _DUE, 0, own):
                    break
                missing = self._missing(engine, size_bytes)
        if missing > 0:
            spare_bytes = self._spare_bytes
            victims, missing = self._choose(engine, missing + spare_bytes, _ALL_KEYS, own)
            missing -= spare_bytes
            is_too_much = missing > 0 and size_bytes > 0  # RENAME adds nothing
            if is_too_much and not _may_exceed(batch):
                raise LimitReached(self._refusal(size_bytes))
            self.planned = victims
        self._granted = max(0, min(-missing, limit >> _GRANT_SHIFT))

    def _delete(self, writer: Evictor, changes: list[Change]) -> bool:
        """Write the deletions, if there are any and the log has room; return whether it did."""
        if not changes:
            return False
        if self.on_evict is not None:
            self.on_evict(changes)
        try:
            writer.write(Batch(None, changes))
        except StoreFull:  # the disk is full; the next write that gets through tries again
            return False
        self.count += len(changes)
        return True

    def _missing(self, engine: Engine, size_bytes: int) -> int:
        """Return by how much `size_bytes` more would exceed the limit; negative if they fit."""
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
        """Return the figures for Store.stats(). Without a limit the bytes are not counted."""
        return {
            "policy": self.rules.eviction,
            "max_bytes": self.max_bytes,
            "bounded_bytes": engine.bounded_bytes() if self.max_bytes else 0,
            "evicted_keys": self.count,
        }

    def exceeded_ms(self) -> tuple[int, int]:
        """Return how long the store was over its limit: in total, and since it last went over."""
        since_ms = self._exceeded_since_ms
        current_ms = self._now_ms() - since_ms if since_ms else 0
        return self._exceeded_ms + current_ms, current_ms

    def reset(self) -> None:
        """Reset the figures."""
        self.count = self._exceeded_ms = 0
        if self._exceeded_since_ms:
            self._exceeded_since_ms = self._now_ms()

    # -- choosing victims ------------------------------------------------------------------------

    def _choose(
        self, engine: Engine, size_bytes: int, most: int, own: Collection[bytes] = ()
    ) -> tuple[list[Change], int]:
        """Choose at most `most` keys that free `size_bytes`; return (deletions, bytes missing).

        own: the keys of the current write, which are not evicted.
        """
        chosen: dict[tuple[int, bytes], Change] = {}
        policy = self._policy
        tries = _TRIES if policy is not None else 0
        if policy is not None and policy.by_deadline:
            self._pool.clear()  # a key that was written since may have an earlier deadline
            size_bytes = self._take_next(engine, chosen, size_bytes, most, own)
        while tries > 0 and size_bytes > 0 and len(chosen) < most:
            # A fruitless round costs one try; if the keyspaces have no candidates at all, two.
            tries -= 1 if self._fill(engine, chosen, own, _TRIES - tries) else _TRIES // 5
            while self._pool:
                score, _, keyspace, key = self._pool.pop()
                place, space = (keyspace, key), engine.spaces[keyspace]
                found = space.weigh(key)
                if found is None or place in chosen or key in own or not self._may_evict(key):
                    continue
                if self._score(space, key, found[1], {}) > score:  # it was used since
                    continue
                if policy and policy.among != ANY and not found[1]:  # it lost its deadline
                    continue
                size_bytes -= found[0] + self._take(space, keyspace, key, chosen)
                tries = _TRIES
                break
        return list(chosen.values()), size_bytes

    def _take_next(
        self,
        engine: Engine,
        chosen: dict[tuple[int, bytes], Change],
        size_bytes: int,
        most: int,
        own: Collection[bytes],
    ) -> int:
        """Choose the keys with the earliest deadlines; return the bytes that are still missing.

        If the engine does not know them, or many may not be evicted, sampling finds the rest.
        """
        asked = min(_POOL, most)
        spaces = engine.spaces[:DATABASES]
        while size_bytes > 0 and len(chosen) < most and asked <= _NEXT * most:
            found = [
                (deadline_ms, keyspace, key)
                for keyspace, space in enumerate(spaces)
                for key, deadline_ms in space.soonest(asked)
            ]
            # Only the first `asked` are certain: a keyspace's next key may precede the later ones.
            for _, keyspace, key in sorted(found)[:asked]:
                if size_bytes <= 0 or len(chosen) >= most:
                    break
                weight = spaces[keyspace].weigh(key)
                if weight is None or (keyspace, key) in chosen or key in own:
                    continue
                if self._may_evict(key):
                    size_bytes -= weight[0] + self._take(spaces[keyspace], keyspace, key, chosen)
            if len(found) < asked:
                break
            asked *= 4
        return size_bytes

    def _take(
        self, space: Space, keyspace: int, key: bytes, chosen: dict[tuple[int, bytes], Change]
    ) -> int:
        """Choose a key and the others of its item; return the bytes of those others."""
        chosen[keyspace, key] = delete(keyspace, key)
        size_bytes = 0
        if self.rules.evict_together:
            for other in _keys_below(space, _tagged(key)):
                if (keyspace, other) not in chosen:
                    chosen[keyspace, other] = delete(keyspace, other)
                    size_bytes += (space.weigh(other) or (0,))[0]
        return size_bytes

    def _fill(
        self,
        engine: Engine,
        chosen: Collection[tuple[int, bytes]],
        own: Collection[bytes],
        tried: int,
    ) -> bool:
        """Sample keys, and keep the best candidates of these and the pool's in the pool.

        chosen, own: keys that are no candidates. tried: how many samples before it found no victim.
        Returns whether the pool has a candidate, or another sample may find one.
        """
        policy, pool = self._policy, self._pool
        assert policy is not None
        known = {entry[2:] for entry in pool}
        known.update(chosen)
        drawn: list[tuple[int, int, int, bytes]] = []
        is_sample = False
        draw = self._random.below
        for keyspace, space in enumerate(engine.spaces[:DATABASES]):
            size = space.estimate_count()
            if size <= 0 or (size <= FEW and pool):
                continue
            count = FEW if size <= FEW else min(self.rules.eviction_samples << tried, FEW)
            found = space.sample(count, draw, policy.among)
            is_sample = is_sample or (size > FEW and bool(found))
            scores: dict[bytes, int] = {}
            for key, deadline_ms in found:
                if (keyspace, key) not in known and key not in own and self._may_evict(key):
                    order = draw(1 << 30)
                    score = self._score(space, key, deadline_ms, scores)
                    drawn.append((score, order, keyspace, key))
        if drawn:
            pool += drawn
            pool.sort(reverse=True)
            del pool[:-_POOL]
        return is_sample or bool(pool)

    def _score(self, space: Space, key: bytes, deadline_ms: int, items: dict[bytes, int]) -> int:
        """Return a key's score under the policy. The lowest is evicted first.

        items: the scores of items of several keys that are known already; this adds to it.
        """
        assert self._policy is not None
        if not self._policy.by_uses or self.usage is None:
            return deadline_ms if self._policy.by_deadline else 0
        tagged = _tagged(key) if self.rules.evict_together else b""
        if not tagged:
            return self.usage.score(key)
        if tagged not in items:
            items[tagged] = max([self.usage.score(k) for k in [key, *_keys_below(space, tagged)]])
        return items[tagged]

    def _may_evict(self, key: bytes) -> bool:
        served = self.served
        return (served is None or bool(served[slot_of(key)])) and not key.startswith(_KEPT)


def _may_exceed(batch: Batch) -> bool:
    """Whether a batch frees room, or has only the store's own rows, such as a user's password."""
    return frees_room(batch) or all(change[1] >= DATABASES for change in changes_of(batch))


def _tagged(key: bytes) -> bytes:
    """Return a key up to the end of its {tag}; b"" if it has none."""
    start = key.find(b"{")
    end = key.find(b"}", start + 1)
    return key[: end + 1] if 0 <= start < end - 1 else b""


def _keys_below(space: Space, tagged: bytes) -> list[bytes]:
    """Return the keys of an item; none for b"", which is no item."""
    keys: list[bytes] = space.keys(tagged, after_prefix(tagged), _ALL_KEYS, False) if tagged else []
    return keys


def _most_added(batch: Batch, key_bytes: int) -> int:
    """Return the most that a batch can add to a store's size: as if all its keys were new."""
    if type(batch) is Put:
        put: Put = batch
        return len(put.key) + len(put.value) + key_bytes
    total = 0
    for kind, _, key, value, number, _ in changes_of(batch):
        if kind in (PUT, PATCH) or (kind == EDIT and not number):
            total += len(key) + len(value or b"") + key_bytes
            if kind == PATCH:
                total += number  # the gap before the patch is filled with zeros
    return total


def _added(changes: Sequence[Change], engine: Engine) -> int:
    """Return about how much these changes add to a store's size; negative if it shrinks."""
    total = 0
    sizes: dict[tuple[int, bytes], int] = {}  # of the keys, after the changes so far
    for kind, keyspace, key, value, number, _ in changes:
        if kind not in (PUT, PATCH, EDIT, DELETE):
            continue
        place = keyspace, key
        before = sizes.get(place)
        if before is None:
            found = engine.spaces[keyspace].weigh(key)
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
