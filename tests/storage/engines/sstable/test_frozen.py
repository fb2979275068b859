"""engines/sstable/frozen.py: copies of a map's rows, which stay as they were."""

from __future__ import annotations

import random
from itertools import repeat

import pytest

from marram.foundation.coding.entry import Entry, Stored, stored
from marram.foundation.native.packed import Packed
from marram.storage.engines.sstable.frozen import frozen_copies, frozen_strings


def some_value(rng: random.Random) -> Stored:
    """A string, which may have a deadline."""
    return stored(rng.randbytes(rng.randrange(90)), rng.choice((0, 0, rng.randrange(9))), 0)


@pytest.mark.parametrize("seed", range(10))
def test_copies_of_rows_are_frozen_where_the_map_goes_on(seed: int) -> None:
    rng = random.Random(seed)
    packed = Packed(Entry)
    held = {rng.randbytes(rng.randrange(40)): some_value(rng) for _ in range(900)}
    for key, value in held.items():
        packed.put(key, value)
    packed.put(b"\xff" * 50, Entry(b"", 0, 1))  # which is not plain
    limit = rng.choice((1, 300, 899, 2000))

    changed = dict.fromkeys(rng.sample(sorted(held), 50 * (seed % 3)), (0, None, None))
    for key in changed:
        packed.keep(key)
    strings, count, places, keys, onward = packed.copies(b"", limit, 0, changed)
    others = {place: rng.choice((None, some_value(rng))) for place in places}
    for key in held:
        packed.put(key, b"since then")
    rows = frozen_copies(strings, count, others, 7)

    first = sorted(held)[:limit]
    assert onward == (sorted(held)[limit] if limit < len(held) else b"\xff" * 50)
    assert keys == [key for key in first if key in changed]
    then = held | dict(zip(keys, others.values(), strict=True))
    expected = [key for key in first if then[key] is not None]
    found, values, deadlines, sequences = rows.columns(0, rows.count)
    assert (found, sequences) == (expected, [7] * len(expected))
    assert list(map(stored, values, deadlines or repeat(0), repeat(0))) == [then[k] for k in found]


def test_rows_are_frozen_only_if_all_are_strings_below_a_size() -> None:
    plain: list[tuple[bytes, Stored]] = [(b"a", b"123"), (b"b", Entry(b"", 9))]

    rows = frozen_strings(plain, 4, 7)

    assert rows is not None
    assert rows.columns(0, 2) == ([b"a", b"b"], [b"123", b""], [0, 9], [7, 7])
    for other in (b"1234", Entry(b"1234", 9), Entry(b"", 0, 1)):
        assert frozen_strings([*plain, (b"c", other)], 4, 7) is None


def test_no_rows() -> None:
    rows = frozen_copies(*Packed(Entry).copies(b"", 10, 0, {})[:2], {})

    assert (rows.count, rows.columns(0, 0)) == (0, ([], [], [], []))
