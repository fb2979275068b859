"""The checker of transactions names each known anomaly, and agrees with a search of all orders."""

from __future__ import annotations

import random
from itertools import combinations, permutations

import pytest

from marram.lab.prove.anomalies import anomalies
from marram.lab.prove.history import Operation, Step
from tests.depth import SEED, deep


def history(*lines: str) -> list[Operation]:
    """Of lines such as "0-9 ok x+1 y=2,3": when, the outcome, an append to x, a read of y."""
    operations = []
    for line in lines:
        times, outcome, *words = line.split()
        steps = [
            Step("append", word[0], int(word[2:]))
            if word[1] == "+"
            else Step("read", word[0], [int(number) for number in word[2:].split(",") if number])
            for word in words
        ]
        operations.append(Operation(0, *map(float, times.split("-")), outcome, steps))
    return operations


WRONG = {
    "G0": ["0-9 ok x+1 y+2", "0-9 ok x+3 y+4", "0-9 ok x=1,3", "0-9 ok y=4,2"],
    "G1a (aborted read)": ["0-1 failed x+1", "2-3 ok x=1"],
    "G1c": ["0-9 ok x+1 y=2", "0-9 ok y+2 x=1"],
    "G-single": ["0-9 ok x+1 y+2", "0-9 ok x= y=2"],
    "G2-item": ["0-9 ok x= y+1", "0-9 ok y= x+2"],
    "G0-realtime": ["0-1 ok x+1", "2-3 ok x+2", "4-5 ok x=2,1"],
    "G1c-realtime": ["0-1 ok x=1", "2-3 ok x+1"],
    "G-single-realtime": ["0-1 ok x+1", "2-3 ok x=", "4-5 ok x=1"],
    "G2-item-realtime": ["0-1 ok x+1", "2-3 ok y=", "0-9 ok y+2 x="],
    "lost write": ["0-1 ok x+1", "2-3 ok x+2", "4-5 ok x=2"],
    "incompatible order": ["0-9 ok x+1", "0-9 ok x+2", "0-9 ok x=1", "0-9 ok x=2,1"],
    "duplicate": ["0-1 unknown x+1", "2-3 ok x=1,1"],
    "garbage": ["0-1 ok x=7"],
    "internal": ["0-1 ok x+1 x="],
    "future read": ["0-1 ok x=1 x+1"],
}


@pytest.mark.parametrize("name", WRONG)
def test_each_anomaly_is_found_and_named(name: str) -> None:
    assert [finding.name for finding in anomalies(history(*WRONG[name]))] == [name]


def test_a_lost_update_an_intermediate_read_and_a_long_fork_are_found() -> None:
    def names(*lines: str) -> list[str]:
        return [finding.name for finding in anomalies(history(*lines))]

    assert names("0-9 ok x= x+1", "0-9 ok x= x+2", "0-9 ok x=1,2") == ["G-single"]
    assert names("0-9 ok x+1 x+2", "0-9 ok x=1")[0] == "G1b (intermediate read)"
    assert names("0-9 ok x+1", "0-9 ok y+2", "0-9 ok x=1 y=", "0-9 ok x= y=2") == ["G2-item"]


def test_a_transaction_in_doubt_may_commit_late_or_never_but_not_in_part() -> None:
    assert not anomalies(history("0-1 unknown x+1", "2-3 ok x=", "4-5 ok x=1"))
    assert not anomalies(history("0-1 unknown x+1", "2-3 ok x="))
    assert anomalies(history("0-1 unknown x+1 y+2", "2-3 ok x=1 y="))
    assert anomalies(history("0-1 unknown x+1", "2-3 ok x=1", "4-5 ok x="))


def test_the_evidence_of_a_cycle_has_its_transactions_and_edges() -> None:
    (finding,) = anomalies(history(*WRONG["G2-item"]))
    assert finding.evidence.count("comes before (rw)") == 2
    assert "read x []; append y 1" in finding.evidence


def executed(order: list[Operation]) -> list[Operation]:
    """The transactions with what they read if they run one after the other."""
    lists: dict[str, list[int]] = {"x": [], "y": []}
    done = []
    for transaction in order:
        steps = []
        for step in transaction.steps:
            if step.verb == "append":
                lists[step.key].append(step.value)
            steps.append(
                step._replace(value=list(lists[step.key])) if step.verb == "read" else step
            )
        done.append(transaction._replace(steps=steps))
    return done


def has_serial_order(transactions: list[Operation]) -> bool:
    """By trying all choices of the transactions in doubt, and all orders."""
    sure = [each for each in transactions if each.outcome == "ok"]
    unsure = [each for each in transactions if each.outcome == "unknown"]
    return any(
        all(b.outcome != "ok" or a.began < b.ended for a, b in combinations(order, 2))
        and all(
            a.outcome != "ok" or a == b for a, b in zip(order, executed(list(order)), strict=True)
        )
        for count in range(len(unsure) + 1)
        for chosen in combinations(unsure, count)
        for order in permutations([*sure, *chosen])
    )


def random_history(rng: random.Random) -> list[Operation]:
    """Four transactions at random times. Some read what they would in another order."""
    numbers, moments = iter(range(1, 99)), iter(rng.sample(range(99), 8))
    asked = []
    for client in range(4):
        steps = [
            Step("append", key, next(numbers)) if rng.random() < 0.5 else Step("read", key)
            for key in rng.choices("xy", k=rng.randint(1, 3))
        ]
        outcome = rng.choices(["ok", "unknown", "failed"], [8, 2, 0.5])[0]
        asked.append(Operation(client, *sorted([next(moments), next(moments)]), outcome, steps))
    last = Operation(4, 100, 101, "ok", [Step("read", "x"), Step("read", "y")])
    orders = [sorted(asked, key=lambda each: each.began), rng.sample(asked, 4)]
    one, other = (sorted(executed([*order, last])) for order in orders)
    return [rng.choices(pair, [3, 1])[0] for pair in zip(one, other, strict=True)]


@pytest.mark.slow
def test_the_checker_agrees_with_a_search_of_all_orders() -> None:
    rng, verdicts = random.Random(SEED), []
    for _ in range(deep(3000)):
        transactions = random_history(rng)
        verdicts.append(has_serial_order(transactions))
        assert verdicts[-1] == (not anomalies(transactions)), "\n".join(map(str, transactions))
    assert 0.2 < sum(verdicts) / len(verdicts) < 0.8
