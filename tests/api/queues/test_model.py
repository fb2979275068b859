"""A queue's promises under any history, with clocks that the test moves and that do not agree."""

from __future__ import annotations

from typing import Any, NamedTuple
from unittest import mock

from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, precondition, rule, run_state_machine_as_test

import marram
from marram.api.embedded.db import open_db
from marram.api.queues import ids
from marram.api.recipes import coroutines, leases, stepping
from marram.foundation.env import skipping
from tests.depth import deep
from tests.simulated.disk import MemoryEnv

LEASE_S = 30
ATTEMPTS = 3
SKEWS = st.sampled_from([0, 0, -3_600_000, 3_600_000])
INDEX = st.integers(0, 5)


class Clocked:
    """The operating system of a worker whose wall clock is wrong by that much."""

    def __init__(self, env: MemoryEnv) -> None:
        self._env = env
        self.skew_ms = 0

    def wall_ms(self) -> int:
        return self._env.wall_ms() + self.skew_ms

    def __getattr__(self, name: str) -> Any:
        return getattr(self._env, name)


class Held(NamedTuple):
    """A job that somebody was given, and until when it is nobody else's."""

    job: Any
    until_ms: int


class Workers(RuleBasedStateMachine):
    """Workers that take jobs, end them, are late, or vanish."""

    def __init__(self) -> None:
        super().__init__()
        self.env = MemoryEnv()
        self.clock = Clocked(self.env)
        self.patches = [
            mock.patch.object(module, "posix_env", lambda: self.clock)
            for module in (coroutines, stepping, ids, skipping)
        ]
        # A worker's lease is renewed when the test says so.
        self.patches.append(mock.patch.object(leases.Lease, "keep"))
        for patch in self.patches:
            patch.start()
        self.db = open_db("data", env=self.env)
        self.queue = self.db.queue("x", int, lease=LEASE_S, attempts=ATTEMPTS)
        self.values: dict[str, int] = {}  # of jobs that are not over
        self.attempts: dict[str, int] = {}
        self.delayed: dict[str, int] = {}
        self.held: list[Held] = []
        self.latest_ms = 0  # the latest time that anybody who looked thought it was

    def teardown(self) -> None:
        """Whatever happened: all that is not over is given, or dead."""
        self.env.advance(10**8)
        for _ in range(ATTEMPTS * len(self.values) + 1):
            self.take(0)
            self.env.advance(10**7)
        dead = {entry.id: entry.value for entry in self.queue.entries("dead", limit=1000)}
        assert dead == self.values
        self.db.close()
        for patch in self.patches:
            patch.stop()

    def now_ms(self) -> int:
        return self.env.wall_ms()

    @rule(
        delay=st.sampled_from([0, 0, 5, 100]),
        skew=SKEWS,
        commits=st.sampled_from([True, True, False]),
    )
    def put(self, delay: int, skew: int, commits: bool) -> None:
        self.clock.skew_ms = skew
        value = len(self.attempts)
        with self.db.transaction() as t:
            id_ = self.queue.put(value, delay, on=t)
            if not commits:
                t.rollback()
                return
        self.values[id_], self.attempts[id_] = value, 0
        self.delayed[id_] = self.clock.wall_ms() + delay * 1000 if delay else 0

    @rule(skew=SKEWS)
    def take(self, skew: int) -> None:
        self.clock.skew_ms = skew
        job = self.queue.take(timeout=0)
        self.latest_ms = max(self.latest_ms, self.clock.wall_ms())
        alive = {held.job.id for held in self.held if held.until_ms > self.now_ms()}
        if job is None:
            for id_ in self.values.keys() - alive:
                late = self.delayed[id_] > self.clock.wall_ms()
                assert late or self.attempts[id_] >= ATTEMPTS, "it is ready, and nobody gets it"
            return
        assert job.value == self.values[job.id], "it is over, and given again"
        assert job.id not in alive, "it has two holders"
        assert self.delayed[job.id] <= self.latest_ms
        assert job.attempt == self.attempts[job.id] + 1 <= ATTEMPTS
        self.attempts[job.id] = job.attempt
        self.delayed[job.id] = 0
        self.held.append(Held(job, self.now_ms() + LEASE_S * 1000))

    @rule(seconds=st.sampled_from([1, LEASE_S // 2, LEASE_S + 1, LEASE_S + 1, 3700]))
    def time_passes(self, seconds: int) -> None:
        self.env.advance(seconds * 1000)

    def is_owner(self, held: Held) -> bool:
        """Whether nobody was given the job since, and it is not dead."""
        id_ = held.job.id
        return id_ in self.values and self.attempts[id_] == held.job.attempt

    @precondition(lambda self: self.held)
    @rule(index=INDEX, how=st.sampled_from(["done", "together", "retry", "renew"]), skew=SKEWS)
    def go_on(self, index: int, how: str, skew: int) -> None:
        """A holder does something with its job, maybe much too late."""
        index %= len(self.held)
        held = self.held[index]
        self.clock.skew_ms = skew
        id_ = held.job.id
        is_alive = held.until_ms > self.now_ms()
        key = id_.encode()
        try:
            if how == "done":
                held.job.done()
            elif how == "together":
                with self.db.transaction() as t:
                    t.put(key, b"%d" % held.job.attempt)
                    held.job.done(on=t)
            elif how == "retry":
                held.job.retry(delay=5)
            else:
                held.job.renew()
        except marram.JobLost:
            assert not (is_alive and self.is_owner(held)), "its holder cannot end it"
            del self.held[index]
            return
        assert self.is_owner(held), "it is somebody else's"
        if how == "renew":
            assert is_alive
            self.held[index] = held._replace(until_ms=self.now_ms() + LEASE_S * 1000)
            return
        del self.held[index]
        if how == "retry":
            self.delayed[id_] = self.clock.wall_ms() + 5000
        else:
            del self.values[id_]
            assert self.db.get(key) == (b"%d" % held.job.attempt if how == "together" else None)


def test_a_job_has_one_holder_until_it_is_done_and_none_is_lost() -> None:
    run_state_machine_as_test(
        Workers,
        settings=settings(max_examples=deep(50), stateful_step_count=30),
    )
