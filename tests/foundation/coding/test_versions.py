"""Copies of large collections share their elements, and yet each keeps its own (P6)."""

from __future__ import annotations

import sys
import tracemalloc
from random import Random

import pytest

from marram import compiled
from marram.foundation.coding.collections import ADD, HASH, SORTED_SET, score_bytes
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, Entry, flat
from marram.foundation.coding.live import decoded, read_slices
from marram.foundation.native.elements import (
    defer_freeing,
    free_some,
    op,
    read_ops,
    unfreed,
)
from tests.depth import SEED, deep
from tests.foundation.coding.edits import TYPES, Edits

only_compiled = pytest.mark.skipif(
    compiled.state() != "compiled", reason="the fallback copies, and frees at once"
)


@pytest.mark.parametrize("name", TYPES)
def test_every_copy_equals_a_collection_that_was_never_copied(name: str) -> None:
    type_ = TYPES[name]
    for seed in range(SEED, SEED + deep(20)):
        random = Random(seed)
        edits = Edits(type_, random)
        first = edits.filling(random.choice((100, 140, 520, 1500)))
        # Each version beside all the ops that led to it.
        versions = [(decoded(Entry(first, 0, type_), type_, 0), first)]
        for turn in range(60):
            at = -1 if random.random() < 0.85 else random.randrange(len(versions))
            live, ops = versions[at]
            if random.random() < 0.5:
                versions.append((live.copy(turn), ops))
                at = -1
            more = edits.change()
            versions[at][0].apply(more)
            versions[at] = versions[at][0], ops + more
            if len(versions) > 1 and random.random() < 0.2:
                del versions[random.randrange(len(versions))]
            if turn % 8 == 0:
                check_equal(type_, *random.choice(versions), seed)
        for live, ops in random.sample(versions, min(6, len(versions))):
            check_equal(type_, live, ops, seed)


def check_equal(type_: int, live: object, ops: bytes, seed: int) -> None:
    model = decoded(None, type_, 0)
    model.apply(ops)
    found = flat(Entry(live, 0, type_)).value  # type: ignore[arg-type]
    assert found == bytes(model), seed
    assert len(live) == len(model), seed  # type: ignore[arg-type]


@pytest.mark.parametrize("name", TYPES)
def test_a_large_collection_is_decoded_and_encoded_in_slices_while_its_copies_change(
    name: str,
) -> None:
    type_, edits = TYPES[name], Edits(TYPES[name], Random(SEED))
    model = decoded(None, type_, 0)
    model.apply(edits.filling(5000) + b"".join(edits.change() for _ in range(20)))
    value = bytes(model)
    assert len(value) > LARGE_COLLECTION_BYTES
    pauses: list[None] = []
    live = decoded(Entry(value, 0, type_), type_, 0, lambda: pauses.append(None))
    assert len(pauses) >= 3
    newest = [live]

    def change() -> None:
        newest.append(newest[-1].copy(len(newest)))
        newest[-1].apply(edits.change())

    assert flat(Entry(live, 0, type_), change).value == value  # type: ignore[arg-type]
    assert len(newest) > 4
    sliced = [item for ops in read_slices(type_, value) for _, items in ops for item in items]
    assert sliced == [item for _, items in read_ops(value) for item in items]
    with pytest.raises(ValueError, match=r"short|fit|end"):
        decoded(Entry(value[:-3], 0, type_), type_, 0)


@pytest.mark.parametrize("error", [0, -1, 1])
def test_a_long_collection_is_written_whole_even_if_its_length_is_an_estimate(error):
    parts, passes = [b"%d" % number * 20_000 for number in range(40)], []

    class Long:
        def __len__(self):
            return sum(map(len, parts)) + error

        def parts(self):
            passes.append(None)
            return iter(parts)

    assert flat(Entry(Long(), 0, HASH), lambda: None).value == b"".join(parts)
    assert error or len(passes) == 1


def test_an_original_answers_lookups_after_its_copy_has_changed() -> None:
    scored = [item for n in range(1000) for item in (score_bytes(-n), b"m%d" % n)]
    live = decoded(Entry(op(ADD, scored), 0, SORTED_SET), SORTED_SET, 0)
    uses = {
        "rank": ((b"m5",), 994),
        "score": ((b"m5",), -5.0),
        "has": ((b"new",), False),
        "below": ((-997.5,), 2),
        "members": ((0, 2), [b"m999", b"m998"]),
        "names": ((999, 2000), [b"m999"]),
        "get": ((b"m5",), score_bytes(-5)),
    }
    for method, (arguments, expected) in uses.items():
        live.copy(1).apply(op(ADD, [score_bytes(-2000), b"m5", score_bytes(-3000), b"new"]))
        assert getattr(live, method)(*arguments) == expected


@pytest.mark.slow
@only_compiled
def test_copies_take_memory_for_what_changed_and_a_long_chain_of_them_can_be_dropped() -> None:
    live = decoded(Entry(Edits(HASH, Random(1)).filling(50_000), 0, HASH), HASH, 0)
    oldest, value, count = live, bytes(live), 20 * sys.getrecursionlimit()
    tracemalloc.start()
    try:
        for turn in range(count):
            live = live.copy(turn)
            live.apply(op(ADD, [Edits.name(turn % 7), b"%d" % turn]))
        assert tracemalloc.get_traced_memory()[1] < 1000 * count
        second = live.copy(0)
        del oldest
        assert tracemalloc.get_traced_memory()[0] < 100_000
    finally:
        tracemalloc.stop()
    assert bytes(second) == bytes(live) != value


@only_compiled
def test_a_dropped_collection_is_freed_in_slices() -> None:
    entry = Entry(Edits(SORTED_SET, Random(1)).filling(30_000), 0, SORTED_SET)
    defer_freeing(True)
    try:
        while free_some():
            pass
        decoded(entry, SORTED_SET, 0)
        assert unfreed() == 30_000
        assert free_some()
        assert 0 < unfreed() < 30_000
    finally:
        defer_freeing(False)
    while free_some():
        pass
    assert unfreed() == 0
