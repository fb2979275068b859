"""The numbers of new epochs."""

from __future__ import annotations

from itertools import pairwise

import pytest

from marram.storage.store import epochs

NOW_MS = 1_800_000_000_000
# These are a new store, a shard after elections, and the restores of releases 0.9 and 0.10.
STARTS = [1, 730, 2001, (NOW_MS - 5000) * 1000]


@pytest.mark.parametrize("epoch", STARTS)
def test_a_later_promotion_from_the_same_epoch_gets_a_higher_one(epoch: int) -> None:
    made = [epochs.of_promotion(NOW_MS + ms, epoch) for ms in range(0, 5000, 4)]
    assert all(epoch < one < other < 2**53 for one, other in pairwise(made))
    assert {epochs.history(each) for each in made} == {epochs.history(epoch)}
    assert not any(epochs.is_newly_restored(each, epoch) for each in made)
    assert all(epochs.last_chosen([epoch, each]) == each for each in made)


@pytest.mark.parametrize("epoch", STARTS)
def test_the_epoch_of_each_successor_shows_its_promotion(epoch: int) -> None:
    for now_ms in range(NOW_MS, NOW_MS + 1000):
        assert epochs.is_promoted(epochs.of_successor(now_ms, epoch, 0))
        assert not epochs.is_promoted(epochs.of_restore(now_ms, epoch, is_chosen=False))


@pytest.mark.parametrize("epoch", STARTS)
def test_with_a_clock_that_is_behind_promotions_still_rise_and_differ(epoch: int) -> None:
    known = epochs.of_restore(NOW_MS, epoch)
    made = {epochs.of_promotion(ms, epoch, known) for ms in range(0, 996, 4)}
    assert len(made) == 249 and min(made) > known
    assert {epochs.history(each) for each in made} == {epochs.history(epoch)}


@pytest.mark.parametrize("epoch", STARTS)
def test_a_restore_begins_another_history_above_all_earlier_promotions(epoch: int) -> None:
    for now_ms in range(NOW_MS, NOW_MS + 1000):
        chosen = epochs.of_restore(now_ms, epoch)
        unchosen = epochs.of_restore(now_ms, epoch, is_chosen=False)
        assert min(chosen, unchosen) > epochs.of_promotion(now_ms - 1, epoch)
        assert epochs.is_newly_restored(chosen, epoch) and epochs.is_newly_restored(unchosen, epoch)
        assert epochs.last_chosen([epoch, chosen]) == chosen
        assert epochs.last_chosen([epoch, unchosen]) == epoch
