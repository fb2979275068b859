"""Eviction: choosing the keys to delete, so that a store stays within its memory limit.

In a keyspace of up to FEW keys the victim is exactly the one that the policy names. In a larger one
some keys are sampled for each eviction, as in Redis; a pool keeps the best candidates of all
samples. A sampled key that has expired comes first. The keys of locks and queues, the markers of
run(once=...), the claims of memoize(), and the keys of slots that are not served here are never
chosen.

A sample may consist mostly of such protected keys, for example if a queue has a large backlog. The
sample is then filled up by a *hand*: a cursor that cycles through the unprotected keys in order, as
in the CLOCK algorithm. If sampling still finds too few victims, the unprotected keys are taken in
key order, so a write is refused only if no key can be evicted. Policies that evict only keys with a
deadline skip that last step, which would read the whole store for each refused write.

With `evict_together`, keys that are equal up to the end of their {tag} form one *item*. An item has
the score of its most used key. All evictable keys of an item are deleted in one batch.

Not here: the keys' scores (key_usage.py), and when and how much to evict (room.py).
Threading: under the store's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Sequence
from typing import Final, NamedTuple

from marram.foundation.coding.batch import DATABASES, LOCK_KEYS, Change, delete
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.slots import slot_of
from marram.foundation.knobs import knob
from marram.storage.engines.contract import ANY, VOLATILE, Space
from marram.storage.engines.engine import Engine
from marram.storage.store.room.freeing import QUEUES
from marram.storage.store.room.key_usage import KeyUsage
from marram.storage.store.room.policy import Evict, Rules
from marram.storage.store.room.random_numbers import Random

FEW: Final = knob("store.eviction.few", 1000)

# This many of the best candidates are kept between samples.
_POOL: Final = 16
# The policy "ttl" examines up to _NEXT * (victims so far + _NEXT_AHEAD) keys in order of deadline,
# and then falls back to sampling.
_NEXT: Final = 4
_NEXT_AHEAD: Final = 1000
# Sampling gives up after this many samples in a row without a victim. Each retry doubles the
# sample.
_TRIES: Final = 10
# A large store evicts an extra 1/256 of max_bytes, so that the next writes need no eviction.
_SPARE_SHIFT: Final = 8
_ALL_KEYS: Final = 1 << 40
# _pass_hand() reads this many times more keys than a random sample would, because adjacent keys
# tend to have similar scores.
_HAND_SAMPLES: Final = 8
_KEPT: Final = (LOCK_KEYS, b"marram-once/", QUEUES)
_NOT_KEPT: Final = tuple(zip((b"", *map(after_prefix, _KEPT)), (*_KEPT, None), strict=True))

Chosen = dict[tuple[int, bytes], Change]
"""The deletions of the victims so far, by keyspace and key."""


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


class Eviction:
    """Chooses the keys to evict from one store. Implements the protocol room.Victims."""

    __slots__ = (
        "_hands",
        "_now_ms",
        "_policy",
        "_pool",
        "_random",
        "_rules",
        "_spare_bytes",
        "served",
        "usage",
    )

    def __init__(self, now_ms: Callable[[], int]) -> None:
        """now_ms: a function that returns the time by the store's clock."""
        self.usage: KeyUsage | None = None
        self.served: bytes | None = None
        self._rules = Rules()
        self._policy: Policy | None = None
        self._now_ms = now_ms
        self._spare_bytes = 0
        # For each keyspace, this is the key at which _pass_hand() resumes.
        self._hands = [b""] * DATABASES
        self._random = Random(now_ms())
        # Each candidate is (score, random tie-breaker, keyspace, key). The last entry is evicted
        # next.
        self._pool: list[tuple[int, int, int, bytes]] = []

    def follow(self, rules: Rules) -> None:
        """Use these rules from now on. Switching to or from LFU discards the keys' scores."""
        policy = POLICIES[rules.eviction]
        self._rules, self._policy, self._pool = rules, policy, []
        if policy is not None and policy.by_uses:
            if self.usage is None or self.usage.by_frequency != policy.by_frequency:
                self.usage = KeyUsage(self._now_ms(), by_frequency=policy.by_frequency)
        elif self.usage is not None and self.usage.by_frequency:
            self.usage = None
        if self.usage is not None:
            self.usage.log_factor = rules.lfu_log_factor
            self.usage.decay_minutes = rules.lfu_decay_minutes

    def remember(self) -> KeyUsage:
        """Return the keys' scores. If no policy needs them, start recording times of use now."""
        if self.usage is None:
            self.usage = KeyUsage(self._now_ms(), by_frequency=False)
        return self.usage

    def keep_up(self, engine: Engine) -> None:
        """Update the clock and the table size of `usage`, and `_spare_bytes`. Call periodically."""
        keys = sum([space.estimate_count() for space in engine.spaces])
        self._spare_bytes = self._rules.max_bytes >> _SPARE_SHIFT if keys > FEW else 0
        if self.usage is not None:
            self.usage.set_time(self._now_ms())
            self.usage.fit(keys)

    def spared_by(self, engine: Engine, changes: Sequence[Change]) -> set[bytes]:
        """Return the keys that must not be evicted to make space for these changes.

        Those are the changed keys and, with `evict_together`, all keys with the same {tag} prefix.
        """
        own = {change[2] for change in changes}
        if self._rules.evict_together:
            for keyspace, tagged in {(change[1], _tagged(change[2])) for change in changes}:
                own.update(_keys_below(engine.spaces[keyspace], tagged))
        return own

    def has_victim(self, engine: Engine) -> bool:
        """See room.Victims."""
        chosen: Chosen = {}
        self._choose(engine, chosen, 1, 1, (), is_question=True)
        return bool(chosen)

    def choose(
        self, engine: Engine, wanted: Evict, most: int, spared: Collection[bytes]
    ) -> tuple[list[Change], int]:
        """See room.Victims."""
        chosen: Chosen = {}
        needed_bytes, target_bytes = wanted.needed_bytes, wanted.excess_bytes + self._spare_bytes
        size_bytes = needed_bytes - self._choose(engine, chosen, needed_bytes, _ALL_KEYS, spared)
        if needed_bytes <= size_bytes < target_bytes:
            most += len(chosen)
            missing_bytes = self._choose(engine, chosen, target_bytes - size_bytes, most, spared)
            size_bytes = target_bytes - missing_bytes
        return list(chosen.values()), size_bytes

    # -- private ---------------------------------------------------------------------------------

    def _choose(
        self,
        engine: Engine,
        chosen: Chosen,
        size_bytes: int,
        most: int,
        own: Collection[bytes],
        is_question: bool = False,
    ) -> int:
        """Add victims to `chosen` until they free `size_bytes`, or `chosen` has `most` entries.

        own: the keys of the current write, which are not evicted.
        is_question: nothing will be deleted, so the victims stay in the pool.
        Returns how many bytes remain to be freed.
        """
        policy = self._policy
        tries = _TRIES if policy is not None else 0
        if policy is not None and policy.by_deadline:
            size_bytes = self._take_next(engine, chosen, size_bytes, most, own)
        sizes = _sizes_of(engine) if tries and size_bytes > 0 else []
        while tries > 0 and size_bytes > 0 and len(chosen) < most:
            # Each round uses up one try, or two if there are no candidates at all. Finding a victim
            # resets the count.
            tries -= 1 if self._fill(engine, sizes, chosen, own, _TRIES - tries) else _TRIES // 5
            while self._pool:
                score, _, keyspace, key = candidate = self._pool.pop()
                place, space = (keyspace, key), engine.spaces[keyspace]
                found = space.weigh(key)
                if found is None or place in chosen or key in own or not self._may_evict(key):
                    continue
                # Skip a key that has been used since it was sampled.
                if self._score(space, key, found[1], {}) > score:
                    continue
                # Skip a key whose deadline has been removed, if the policy requires a deadline.
                if policy and policy.among != ANY and not found[1]:
                    continue
                size_bytes -= found[0] + self._take(space, keyspace, key, chosen)
                if is_question:
                    self._pool.append(candidate)
                tries = _TRIES
                break
        if policy is not None and policy.among == ANY and size_bytes > 0:
            size_bytes = self._take_in_order(engine, chosen, size_bytes, most, own)
        return size_bytes

    def _take_in_order(
        self, engine: Engine, chosen: Chosen, size_bytes: int, most: int, own: Collection[bytes]
    ) -> int:
        """Choose victims in key order, as a last resort; return the bytes still to be freed."""
        for keyspace, space in enumerate(engine.spaces[:DATABASES]):
            start = b""
            while size_bytes > 0 and len(chosen) < most and (keys := _keys_from(space, start, FEW)):
                start = keys[-1] + b"\0"
                for key in keys:
                    if size_bytes <= 0 or len(chosen) >= most:
                        break
                    if (keyspace, key) not in chosen and key not in own and self._may_evict(key):
                        size_bytes -= (space.weigh(key) or (0,))[0]
                        size_bytes -= self._take(space, keyspace, key, chosen)
        return size_bytes

    def _take_next(
        self,
        engine: Engine,
        chosen: Chosen,
        size_bytes: int,
        most: int,
        own: Collection[bytes],
    ) -> int:
        """Choose the keys with the earliest deadlines; return the bytes that remain to be freed.

        This may find too few, if the engine cannot list those keys or many of them are protected.
        The caller then falls back to sampling.
        """
        # Ask for one key at first. Most writes need only one victim, and the lsm engine does a
        # lookup for each key that soonest() returns.
        asked = 1
        spaces, sizes = engine.spaces, _sizes_of(engine)
        while (
            size_bytes > 0 and len(chosen) < most and asked <= _NEXT * (len(chosen) + _NEXT_AHEAD)
        ):
            found = [
                (deadline_ms, keyspace, key)
                for keyspace, _ in sizes
                for key, deadline_ms in spaces[keyspace].soonest(asked)
            ]
            # Only the first `asked` entries are sure to be the earliest overall. A key that was not
            # fetched may expire before the remaining entries.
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

    def _take(self, space: Space, keyspace: int, key: bytes, chosen: Chosen) -> int:
        """Add `key` to `chosen`; with `evict_together`, also the keys with the same {tag} prefix.

        Returns the size of those additional keys, in bytes.
        """
        chosen[keyspace, key] = delete(keyspace, key)
        size_bytes = 0
        if self._rules.evict_together:
            assert self._policy is not None
            for other in _keys_below(space, _tagged(key)):
                weight_bytes, deadline_ms = space.weigh(other) or (0, 0)
                is_candidate = self._may_evict(other) and (deadline_ms or self._policy.among == ANY)
                if is_candidate and (keyspace, other) not in chosen:
                    chosen[keyspace, other] = delete(keyspace, other)
                    size_bytes += weight_bytes
        return size_bytes

    def _fill(
        self,
        engine: Engine,
        sizes: Sequence[tuple[int, int]],
        chosen: Collection[tuple[int, bytes]],
        own: Collection[bytes],
        tried: int,
    ) -> bool:
        """Add a sample of keys to the pool, and trim the pool to its best candidates.

        sizes: the result of _sizes_of().
        chosen, own: keys to leave out.
        tried: how many samples in a row have found no victim.
        Returns whether the pool has a candidate, or another sample may find one.
        """
        policy, pool = self._policy, self._pool
        assert policy is not None
        known = {entry[2:] for entry in pool}
        drawn: list[tuple[int, int, int, bytes]] = []
        is_sample = False
        draw = self._random.below
        for keyspace, size in sizes:
            if size <= FEW and pool:
                continue
            space = engine.spaces[keyspace]
            count = FEW if size <= FEW else min(self._rules.eviction_samples << tried, FEW)
            found = space.sample(count, draw, policy.among)
            is_sample = is_sample or (size > FEW and bool(found))
            found = [each for each in found if self._may_evict(each[0])]
            if size > FEW and 2 * len(found) < count and (policy.among == ANY or space.volatile):
                found = list(dict(found + self._pass_hand(space, keyspace, count)).items())
            scores: dict[bytes, int] = {}
            for key, deadline_ms in found:
                is_known = (keyspace, key) in known or (keyspace, key) in chosen
                if not is_known and key not in own:
                    order = draw(1 << 30)
                    score = self._score(space, key, deadline_ms, scores)
                    drawn.append((score, order, keyspace, key))
        if drawn:
            pool += drawn
            pool.sort(reverse=True)
            del pool[:-_POOL]
        return is_sample or bool(pool)

    def _pass_hand(self, space: Space, keyspace: int, count: int) -> list[tuple[bytes, int]]:
        """Advance the keyspace's cursor in `_hands`, and return the evictable keys that it passes.

        The result has pairs of key and deadline, like that of Space.sample().
        """
        assert self._policy is not None
        count = min(_HAND_SAMPLES * count, FEW)
        keys = _keys_from(space, self._hands[keyspace], count)
        self._hands[keyspace] = keys[-1] + b"\0" if len(keys) == count else b""
        keys = [key for key in keys if self._may_evict(key)]
        # No key in this keyspace has a deadline, so there is no need to look deadlines up.
        if not space.volatile:
            return [(key, 0) for key in keys]
        found = [(key, (space.weigh(key) or (0, 0))[1]) for key in keys]
        return found if self._policy.among == ANY else [each for each in found if each[1]]

    def _score(self, space: Space, key: bytes, deadline_ms: int, items: dict[bytes, int]) -> int:
        """Return a key's score under the policy. The lowest is evicted first.

        items: a cache of scores by {tag} prefix, for `evict_together`. This call adds to it.
        """
        assert self._policy is not None
        tagged = _tagged(key) if self._rules.evict_together else b""
        if deadline_ms and not tagged and deadline_ms <= self._now_ms():
            # Evict expired keys first. The lsm engine's regular expiry misses keys that are in
            # tables.
            return -1
        if not self._policy.by_uses or self.usage is None:
            return deadline_ms if self._policy.by_deadline else 0
        if not tagged:
            return self.usage.score(key)
        if tagged not in items:
            items[tagged] = max([self.usage.score(k) for k in [key, *_keys_below(space, tagged)]])
        return items[tagged]

    def _may_evict(self, key: bytes) -> bool:
        served = self.served
        if key.startswith(_KEPT) or _is_claim(key):
            return False
        return served is None or bool(served[slot_of(key)])


def _sizes_of(engine: Engine) -> list[tuple[int, int]]:
    """Return (keyspace, estimated number of keys) for each keyspace that is not empty."""
    sizes = [space.estimate_count() for space in engine.spaces[:DATABASES]]
    return [(keyspace, size) for keyspace, size in enumerate(sizes) if size > 0]


def _is_claim(key: bytes) -> bool:
    """Return whether a key is the lease that memoize() holds while it computes a result.

    The result is stored only if the lease still exists, so the lease must not be evicted. The
    records that earlier releases have stored for a function end with /claim too, but have no {tag}.
    """
    return key.endswith(b"/claim") and key.startswith(b"marram-memo/") and b"}" in key


def _tagged(key: bytes) -> bytes:
    """Return a key up to the end of its {tag}; b"" if it has none."""
    start = key.find(b"{")
    end = key.find(b"}", start + 1)
    return key[: end + 1] if 0 <= start < end - 1 else b""


def _keys_from(space: Space, start: bytes, limit: int) -> list[bytes]:
    """Return up to `limit` keys from `start` on, leaving out those below _KEPT."""
    keys: list[bytes] = []
    for first, stop in _NOT_KEPT:
        if len(keys) < limit and (stop is None or start < stop):
            keys += space.keys(max(start, first or b""), stop, limit - len(keys), False)
    return keys


def _keys_below(space: Space, tagged: bytes) -> list[bytes]:
    """Return all keys that start with the prefix `tagged`; no keys if `tagged` is empty."""
    keys: list[bytes] = space.keys(tagged, after_prefix(tagged), _ALL_KEYS, False) if tagged else []
    return keys
