"""A transaction's pending writes: what a scan shows of them, and what that costs."""

from __future__ import annotations

import random
from typing import Any

from marram.api.handles.pending import PendingWrites
from tests.depth import SEED, deep

KEYS = [bytes([number]) for number in range(40)]


def test_a_scan_shows_the_writes_as_they_were_when_it_began() -> None:
    draw = random.Random(SEED)
    for _ in range(deep(50)):
        stored = dict.fromkeys(sorted(draw.sample(KEYS, 15)), b"stored")
        writes, model, scans = PendingWrites(), dict(stored), []
        for step in range(60):
            for key in draw.sample(KEYS, draw.choice((0, 1, 1, 5))):
                model[key] = value = draw.choice((None, b"%d" % step))
                writes.set(key, value)
            scans.append((writes.overlay(), dict(model), set(writes.newest)))
        for overlay, then, written in scans:
            start, stop = draw.choice(KEYS), draw.choice((None, *KEYS))
            reverse = draw.random() < 0.5
            keys = [key for key in KEYS if start <= key < (stop or b"\xff")][
                :: -1 if reverse else 1
            ]
            rows = [(key, stored[key]) for key in keys if key in stored]
            expected = [(key, then[key]) for key in keys if then.get(key) is not None]
            assert list(overlay.over(rows, start, stop, reverse)) == expected
            assert (start in overlay) == (start in written)


def test_a_short_scan_after_each_write_does_not_sort_all_writes() -> None:
    comparisons = 0

    class Key(bytes):
        def __lt__(self, other: Any) -> bool:
            nonlocal comparisons
            comparisons += 1
            return super().__lt__(other)

    draw, writes, count = random.Random(SEED), PendingWrites(), 2000
    for _ in range(count):
        writes.set(Key(draw.randbytes(8)), b"")
        next(writes.overlay().over((), b"", None, False))
    assert count < comparisons < 100 * count
