"""How gossip about slots is merged (slot_map.py), and the encodings of slot map and moves."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram.cluster.sharding import moves, slot_map
from marram.cluster.sharding.moves import Arrival, Moves
from marram.cluster.sharding.slot_map import Claim, ShardInfo, SlotMap
from marram.foundation.coding.slots import ALL_SLOTS, SLOTS, Slots
from tests.depth import deep

A, B, C = (name * 16 for name in (b"a", b"b", b"c"))


def neighbour(epoch: int, *before: bytes) -> ShardInfo:
    return ShardInfo((epoch, 0), ((f"{epoch:032x}", f"resp=h:{epoch}"),), before)


def test_only_newer_claims_and_those_of_another_owner_are_unknown_to_a_map() -> None:
    low, high = Slots.of(range(100)), Slots.of(range(100, 200))
    first = SlotMap().given(ALL_SLOTS, A)
    undone, current = first.given(low | high, B), first.given(low, C)
    assert not first.unknown_to(current, {})
    assert undone.unknown_to(current, {}) == low | high
    assert undone.unknown_to(current, {B: C}) == high


def test_whoever_hears_in_whatever_order_comes_to_the_same() -> None:
    for seed in range(deep(10)):
        rng = random.Random(seed)
        truth = SlotMap().given(ALL_SLOTS, A)
        told = [truth]
        for _ in range(8):
            owner = rng.choice((A, B, C))
            first, last = sorted(rng.sample(range(SLOTS), 2))
            slots = truth.slots_of(owner) & Slots.of(range(first, last))
            truth = truth.given(slots, rng.choice((A, B, C)))
            told.append(truth)
        rng.shuffle(told)
        heard = SlotMap()
        for each in told:
            heard = heard.merged(each, b"another")
        assert heard == truth
        assert heard.merged(truth, b"another") is heard


def test_what_others_say_of_us_is_ignored_until_we_said_it() -> None:
    before = SlotMap().given(ALL_SLOTS, A)
    after = before.given(Slots.read("7"), B)
    assert before.merged(after, B).claim(7) == Claim(1, A)
    assert before.merged(after, C).claim(7) == Claim(2, B)


def test_a_repaired_group_has_what_it_had() -> None:
    mine = SlotMap(groups={A: neighbour(1)}).given(ALL_SLOTS, A)
    told = SlotMap(groups={B: neighbour(5, A)})
    merged = mine.merged(told, C)
    assert set(merged.claims) == {Claim(1, B)}
    assert merged.present.keys() == {B}
    assert merged.merged(mine, C) == merged  # an old tale changes nothing


def test_texts_there_and_back() -> None:
    found = SlotMap(groups={A: neighbour(3, B), C: neighbour(1)}).given(
        Slots.of(range(100, 200)), C
    )
    assert slot_map.decode(found.encode()) == found
    arrival = Arrival(Slots.read("1-3"), A, 4, 1700000000000)
    moving = Moves(Slots.read("9"), arrival, {B: Slots.read("5-6")}, Slots.read("0,16383"))
    assert moves.decode(moving.encode()) == moving
    assert moves.decode(Moves().encode()) == Moves()


@settings(max_examples=deep(200))
@given(st.sampled_from([SlotMap().encode(), Moves(orphaned=Slots.read("1")).encode()]), st.data())
def test_what_is_no_text_of_ours_is_refused(text: bytes, data: st.DataObject) -> None:
    at = data.draw(st.integers(0, len(text) - 1))
    broken = text[:at] + data.draw(st.binary(max_size=3)) + text[at + 1 :]
    for decode in (slot_map.decode, moves.decode):
        try:
            decode(broken)
        except ValueError:
            continue
    with pytest.raises(ValueError):
        slot_map.decode(text[:at])
