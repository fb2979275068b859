"""The checker of linearizability agrees with a search of all orders, and finds what is wrong."""

from __future__ import annotations

import random
from itertools import pairwise

import pytest

from marram.lab.prove.history import Operation, Outcome, Step
from marram.lab.prove.registers import Op, violations, why_not
from tests.depth import SEED, deep


def searched(history: list[Op], value: int = 0) -> bool:
    """Whether there is an order, by trying all."""
    if all(op.ended == float("inf") for op in history):
        return True
    first_end = min(op.ended for op in history)
    for at, op in enumerate(history):
        is_next = op.began <= first_end and (op.is_write or op.value == value)
        if is_next and searched(history[:at] + history[at + 1 :], op.value):
            return True
    return False


def test_the_check_agrees_with_a_search() -> None:
    rng, verdicts = random.Random(SEED), []
    for _ in range(deep(3000)):
        moments = iter(rng.sample(range(1000), 20))
        history = []
        for value in range(1, rng.randrange(2, 6)):
            began, ended = sorted((next(moments), next(moments)))
            end = float("inf") if rng.random() < 0.15 else float(ended)
            history.append(Op(began, end, value, is_write=True))
        for _ in range(rng.randrange(4)):
            began, ended = sorted((next(moments), next(moments)))
            history.append(Op(began, ended, rng.randrange(len(history) + 1), is_write=False))
        known = {op.value for op in history if op.is_write} | {0}
        history = [op for op in history if op.value in known]
        assert searched(history) == (not why_not(history)), history
        verdicts.append(searched(history))
    assert 0.2 < sum(verdicts) / len(verdicts) < 0.9


@pytest.mark.parametrize(
    "ops",
    [
        [(0, 1, 1, True), (2, 3, 2, True), (4, 5, 1, False)],  # stale
        [(0, 1, 1, True), (2, 3, 0, False)],  # lost
        [(0, 9, 1, True), (1, 2, 1, False), (3, 4, 0, False)],  # seen, and gone again
        [(0, 1, 7, False)],  # from nowhere
    ],
)
def test_the_check_finds_what_is_wrong(ops: list[tuple[float, float, int, bool]]) -> None:
    assert why_not([Op(*op) for op in ops])
    assert not why_not(Op(*op) for op, _ in pairwise([ops[0], ops[0]]) if op[3])


def test_only_a_write_that_has_not_failed_may_be_read() -> None:
    def is_linearizable(outcome: Outcome, read: int) -> bool:
        write = Operation(0, 0, 1, outcome, [Step("put", "k", 7)])
        return not violations([write, Operation(1, 2, 3, "ok", [Step("get", "k", read)])])

    outcomes: tuple[Outcome, ...] = ("ok", "unknown", "failed")
    assert [is_linearizable(outcome, 7) for outcome in outcomes] == [True, True, False]
    assert [is_linearizable(outcome, 0) for outcome in outcomes] == [False, True, True]
