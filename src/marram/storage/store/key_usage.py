"""Uses: when keys were last read or written, or how often; what eviction chooses by.

Owns that memory, 8 bytes a slot and two to four slots a key, for either engine; not whose turn it
is (eviction.py). Nothing of it is on disk: after a start all keys count as used at the start.

    a slot, 64 bits        worth, 48 bits | some bits of the key's hash, 16, never 0
    worth, by time         ms since the start << 12 | which use in that time: so no two are equal
    worth, by frequency    Redis's logarithmic counter, 8 bits | the minute of the last use

U1  a key's slot is one of the four that its hash names. If others have them all, the one of the
    least worth goes, whose key was about to be evicted anyway. Two keys that share a slot are rare.
U2  a key without a slot has the worth of one that was not used since the start.

Threading: any; two uses at once may come to one.
"""

from __future__ import annotations

from typing import Final

from marram.storage.store.random_numbers import Random

if False:  # seen by the compiler only
    import cython
else:
    from marram.foundation import interpreted as cython

if not cython.compiled:  # else they are inlined
    from marram.foundation.coding.raw import doubled, let_go, zeros

FREQUENCY_NEW: Final = 5
"""What the counter of a new key begins with, so that it is not evicted at once; as in Redis."""

_NEW = FREQUENCY_NEW  # again, which compiled code has without a look-up by name
_SLOTS_MIN: Final = 1 << 16
_SLOTS_MAX: Final = 1 << 27
_MINUTE_MS: Final = 60_000


class KeyUsage:
    """The uses of one store's keys.

    by_frequency: else by time. log_factor, decay_minutes: how slowly the counter grows, and after
    how long without a use it loses 1, 0 for never; Redis's lfu-log-factor and lfu-decay-time.
    """

    __slots__ = (
        "_count",
        "_now",
        "_random",
        "_slots",
        "_start_ms",
        "by_frequency",
        "decay_minutes",
        "log_factor",
    )  # fmt: skip

    def __init__(
        self, now_ms: int, *, by_frequency: bool, log_factor: int = 10, decay_minutes: int = 1
    ) -> None:
        self.by_frequency: bool = by_frequency
        self.log_factor: int = log_factor
        self.decay_minutes: int = decay_minutes
        self._start_ms = now_ms
        self._now = 0  # by time: the worth of the last use; by frequency: the minute
        self._random = Random(now_ms)
        self._count = _SLOTS_MIN
        self._slots = zeros(_SLOTS_MIN)

    def __dealloc__(self) -> None:
        """Only ever compiled: the interpreter calls no method of this name."""
        let_go(self._slots)

    def fit(self, keys: int) -> None:
        """Have two slots at least for each of so many keys; the uses so far stay."""
        while self._count < 2 * keys and self._count < _SLOTS_MAX:
            self._slots = doubled(self._slots, self._count)
            self._count *= 2

    def tell_time(self, now_ms: int) -> None:
        """It is that late, by the store's clock; what is used from now on is used then."""
        passed_ms = max(0, now_ms - self._start_ms)
        now = passed_ms // _MINUTE_MS if self.by_frequency else passed_ms << 12
        self._now = max(self._now, now)

    # -- using -----------------------------------------------------------------------------------

    def touch(self, key: bytes) -> None:
        """A key was used. Hot: every read while there is an eviction policy."""
        place = self._find(key)
        if self.by_frequency:
            worth = self._counted(_NEW << 40 if place < 0 else self._slots[place] >> 16)
        else:
            self._now += 1
            worth = self._now
        if place < 0:
            place = ~place
        self._slots[place] = worth << 16 | _tag(key)

    def write(self, key: bytes) -> None:
        """A key was written; it may be new."""
        place = self._find(key)
        if self.by_frequency and place < 0:
            self._slots[~place] = (_NEW << 40 | self._now) << 16 | _tag(key)
        else:
            self.touch(key)

    # -- asking ----------------------------------------------------------------------------------

    def worth(self, key: bytes) -> int:
        """What is evicted first has least of it."""
        place = self._find(key)
        if not self.by_frequency:
            return 0 if place < 0 else self._slots[place] >> 16
        worth = _NEW << 40 if place < 0 else self._slots[place] >> 16
        return self._decayed(worth) << 40 | worth & 0xFFFFFFFFFF

    def frequency(self, key: bytes) -> int:
        """The logarithmic counter, 0 to 255, less what it lost since the last use."""
        return self.worth(key) >> 40

    def idle_ms(self, key: bytes) -> int:
        """How long ago it was used."""
        return (self._now >> 12) - (self.worth(key) >> 12)

    # -- private ---------------------------------------------------------------------------------

    def _find(self, key: bytes) -> int:
        """The slot of a key; ~slot where it has none: of the one that would be its own (U1)."""
        slots = self._slots
        first = (hash(key) & ((self._count >> 2) - 1)) << 2
        tag = _tag(key)
        least = first
        for place in range(first, first + 4):
            if slots[place] & 0xFFFF == tag:
                return place
            if slots[place] < slots[least]:
                least = place
        return ~least

    def _decayed(self, worth: int) -> int:
        """The counter now."""
        counter = worth >> 40
        if self.decay_minutes:
            lost = (self._now - (worth & 0xFFFFFFFFFF)) // self.decay_minutes
            return 0 if lost >= counter else counter - lost
        return counter

    def _counted(self, worth: int) -> int:
        """The worth after one more use: the larger the counter, the less likely it grows."""
        counter = self._decayed(worth)
        above = counter - _NEW if counter > _NEW else 0
        if counter < 255 and self._random.below(above * self.log_factor + 1) == 0:
            counter += 1
        return counter << 40 | self._now


def _tag(key: bytes) -> int:
    """The bits of a key's hash that its slot has."""
    return hash(key) >> 44 & 0xFFFF | 1
