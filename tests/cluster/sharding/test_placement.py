"""Every group gets its share, and only what has to move does (placement.py)."""

from __future__ import annotations

from collections import Counter
from math import ceil, floor

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram.cluster.sharding.placement import SLACK, plan
from marram.errors import InvalidArgument
from tests.depth import deep

NAMES = [b"group%d" % number for number in range(12)]
EMPTY = [b""] * 1024  # slots; the plan takes any number


def after(present: list[bytes], weights: dict[bytes, float]) -> list[bytes]:
    owners = list(present)
    for slot, source, target in plan(weights, present):
        assert owners[slot] == source != target
        owners[slot] = target
    return owners


def check_shares(owners: list[bytes], weights: dict[bytes, float]) -> None:
    """Each shard is within SLACK of its share."""
    count, total = Counter(owners), sum(weights.values())
    for group, weight in weights.items():
        share = len(owners) * weight / total
        assert floor(share * (1 - SLACK)) <= count[group] <= ceil(share * (1 + SLACK))


@pytest.mark.parametrize("count", range(1, 12))
def test_p2_a_new_group_takes_its_share_and_nothing_else_moves(count: int) -> None:
    present = after(EMPTY, dict.fromkeys(NAMES[:count], 1.0))
    moves = plan(dict.fromkeys(NAMES[: count + 1], 1.0), present)
    assert {move.target for move in moves} == {NAMES[count]}
    assert len(moves) <= 1.1 * len(EMPTY) / (count + 1)


WEIGHTS = st.dictionaries(st.sampled_from(NAMES), st.sampled_from([0.0, 1.0, 1.0, 2.0, 3.5]))


@settings(max_examples=deep(15))
@given(st.lists(WEIGHTS.filter(lambda weights: sum(weights.values()) > 0), min_size=1, max_size=4))
def test_p1_whatever_comes_goes_and_grows_all_have_their_shares(
    courses: list[dict[bytes, float]],
) -> None:
    owners = EMPTY
    for weights in courses:
        owners = after(owners, weights)
        check_shares(owners, weights)
        assert plan(weights, owners) == []


def test_a_group_that_leaves_gives_its_slots_to_all_others() -> None:
    present = after(EMPTY, dict.fromkeys(NAMES[:4], 1.0))
    moves = plan(dict.fromkeys(NAMES[:3], 1.0), present)
    assert {move.source for move in moves} == {NAMES[3]}
    assert len({move.target for move in moves}) == 3


@pytest.mark.parametrize("weight", ["nan", "inf", "1e308"])
def test_a_weight_that_gives_no_finite_share_is_refused(weight: str) -> None:
    with pytest.raises(InvalidArgument):
        plan({b"a": 1.0, b"b": float(weight)}, EMPTY)


def test_without_any_weight_there_is_no_plan() -> None:
    for weights in ({}, {b"a": 0.0}, {b"a": 2.0, b"b": -1.0}):
        with pytest.raises(InvalidArgument):
            plan(weights, EMPTY)
