"""Majorities, against a model that counts heads."""

import random

from marram.cluster.quorum import EVERYTHING, reached
from tests.depth import SEED, deep

NODES = [name.encode() for name in "abcdefgh"]


def has_majority(values, voters, value):
    return 2 * sum(values.get(voter, 0) >= value for voter in voters) > len(voters)


def test_reached_is_the_highest_value_that_over_half_of_each_set_has():
    draw = random.Random(SEED)
    for _ in range(max(500, deep(10_000))):
        sets = [draw.sample(NODES, draw.randint(0, 7)) for _ in range(draw.randint(1, 2))]
        # With 0 and 1 as the only values, these are votes. Some members have not answered.
        highest = draw.choice([1, 5])
        values = {node: draw.randint(0, highest) for node in NODES if draw.random() < 0.8}
        expected = max(
            value
            for value in (*range(highest + 1), EVERYTHING)
            if all(has_majority(values, voters, value) for voters in sets if voters)
        )
        assert reached(values, *sets) == expected, (values, sets)
