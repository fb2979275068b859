"""store/keyspace_reader.py: what handlers draw by chance."""

from __future__ import annotations

from collections import Counter

from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.store.keyspace_reader import KeyspaceReader
from marram.storage.store.room.random_numbers import Random
from tests.storage.store.parts import make_writer


def test_a_draw_is_as_likely_as_any_other_and_differs_from_view_to_reader() -> None:
    first, second = (
        KeyspaceReader(MemoryEngine(), make_writer(), 0, Random(seed)) for seed in (1, 2)
    )
    drawn = [first.random_below(7) for _ in range(7000)]
    assert all(850 < count < 1150 for count in Counter(drawn).values())
    assert set(drawn) == set(range(7))
    assert drawn != [second.random_below(7) for _ in range(7000)]
    assert first.at(1).random_below(2**62) != first.at(1).random_below(2**62)
