"""Shards of real nodes keep Raft's rules and their clients' writes, whatever a seed draws."""

from __future__ import annotations

from collections import Counter

import pytest

from tests.depth import SEED, deep
from tests.lab.prove.planted import planted
from tests.server.node.simulation.history import check_history
from tests.server.node.simulation.planted import BUGS

HISTORIES = deep(400)
PARTS = 4


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("part", range(PARTS))
def test_a_shard_keeps_the_rules_and_its_writes_under_any_faults(part: int) -> None:
    counts: Counter[str] = Counter()
    for seed in range(SEED + part, SEED + HISTORIES, PARTS):
        counts += check_history(seed)
    if HISTORIES >= 20 * PARTS:
        for what in ("elected", "rolled back", "full copies", "removed", "INCR OUTCOMEUNKNOWN"):
            assert counts[what] >= 3, f"{what}: {counts[what]} times"


@pytest.mark.slow
def test_a_seed_gives_the_same_history_again() -> None:
    assert check_history(SEED) == check_history(SEED)


def test_each_planted_mistake_still_fits_the_code() -> None:
    for bug in BUGS.values():
        assert bug.wrong in planted(bug)
