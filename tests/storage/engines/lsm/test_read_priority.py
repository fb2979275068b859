"""engines/lsm/read_priority.py: for how long a merge waits for those who read."""

from __future__ import annotations

import pytest

from marram.storage.engines.lsm.read_priority import FEW, MOST_S, STEP_S, ReadPriority
from tests.simulated.disk import MemoryEnv


class Tables:
    """Tables of which `rate` blocks are read between two looks."""

    def __init__(self, rate: int) -> None:
        self.rate = rate
        self.count = 0

    def reads(self) -> int:
        self.count += self.rate
        return self.count


def held_s(env: MemoryEnv, readers: ReadPriority) -> float:
    """How long a merge waits that begins now."""
    steps = 0
    while readers.should_yield():
        env.advance(int(STEP_S * 1000))
        steps += 1
    return steps * STEP_S


def test_a_merge_waits_only_while_tables_are_read() -> None:
    env, tables = MemoryEnv(), Tables(FEW + 1)
    readers = ReadPriority(env, tables.reads)

    assert readers.should_yield()
    tables.rate = FEW
    assert not readers.should_yield()


def test_it_waits_for_a_tenth_of_the_time_at_most() -> None:
    env = MemoryEnv()
    readers = ReadPriority(env, Tables(10_000).reads)

    assert held_s(env, readers) == pytest.approx(MOST_S, abs=2 * STEP_S)
    env.advance(5000)
    assert held_s(env, readers) == pytest.approx(0.5, abs=2 * STEP_S)
    env.advance(100_000)
    assert held_s(env, readers) == pytest.approx(MOST_S, abs=2 * STEP_S)


def test_a_wait_that_takes_longer_counts_for_what_it_took() -> None:
    env = MemoryEnv()
    readers = ReadPriority(env, Tables(10_000).reads)

    assert readers.should_yield()
    env.advance(int(MOST_S * 1000))
    assert not readers.should_yield()


def test_a_merge_that_ended_while_it_waited_costs_no_more_than_the_longest_wait() -> None:
    env = MemoryEnv()
    readers = ReadPriority(env, Tables(10_000).reads)

    assert readers.should_yield()
    env.advance(3_600_000)
    assert not readers.should_yield()
    env.advance(5000)
    assert readers.should_yield()
