"""Slots: a worker runs one job in each. This is their state machine.

              claim()             start()             finish()
       FREE ----------> CLAIMING ---------> RUNNING ----------> ENDING
        ^                  |                 |   ^                | |
        |                  |     mark_late() |   +----------------+ |  start(), of a job that the
        |                  |                 v                      |  last one's step has claimed
        |                  |               LATE, and on as RUNNING  |
        +------------------+----------------------------------------+  free()

    close() moves each RUNNING or LATE slot to ABANDONED, for good. The run then ends its job.

So each job is ended by one party: by its slot if finish() came first, and else by the run.

A suspect is a job that may have killed its last workers (commands/queue_steps.py). One slot at a
time may claim a suspect, because a crash costs an attempt from the claim on. So the jobs that a
poison job has taken along twice are never taken beside it again.

Not here: threads, tasks and the store (run.py).
Threading: any thread. The lock is never held while waiting, so an event loop may use it too.
"""

from __future__ import annotations

import threading
from enum import IntEnum

from marram.api.queues.deliveries import Delivery
from marram.api.queues.workers.plan import Plan


class State(IntEnum):
    """What a slot does."""

    FREE = 0  # it waits for a queue that may have a job
    CLAIMING = 1  # a claim is in flight
    RUNNING = 2  # its handler runs
    LATE = 3  # its handler runs, and has been asked to end at its time limit
    ENDING = 4  # the job's end is in flight, and perhaps the next claim with it
    ABANDONED = 5  # its handler has outlasted the run


class Slot:
    """A place for one job.

    job: while its handler runs. runner: the Shell's, to interrupt that handler or show its stack.
    stuck_at_ns: while it is LATE, when its grace period ends. That goes by real time.
    """

    __slots__ = ("job", "runner", "state", "stuck_at_ns")

    def __init__(self) -> None:
        self.state = State.FREE
        self.job: Delivery[object] | None = None
        self.runner: object = None
        self.stuck_at_ns = 0


class Slots:
    """The slots of one run.

    started: how many handlers have been called. is_closed: whether close() has been called.
    """

    def __init__(self, plan: Plan) -> None:
        self._plan = plan
        self._lock = threading.Lock()  # guards all below, and the slots' states and jobs
        self._all: list[Slot] = []
        self._counts = [0] * len(State)
        self._for_suspect: Slot | None = None
        self.is_closed = False
        self.started = 0

    @property
    def are_free(self) -> bool:
        """Whether no slot has a job, or a step in flight."""
        with self._lock:
            return self._counts[State.FREE] == len(self._all)

    @property
    def are_stepping(self) -> bool:
        """Whether a claim or the end of a job is in flight."""
        with self._lock:
            return bool(self._counts[State.CLAIMING] or self._counts[State.ENDING])

    @property
    def is_any_late(self) -> bool:
        """Whether a handler is past its time limit."""
        return self._counts[State.LATE] > 0

    @property
    def are_spent(self) -> bool:
        """Whether the plan's `max_jobs` have been started."""
        return self.started == self._plan.max_jobs

    @property
    def is_stopping(self) -> bool:
        """Whether a stop has been requested, or the run is ending."""
        return self.is_closed or self._plan.stop_at_ns is not None

    @property
    def may_start(self) -> bool:
        """Whether further jobs are wanted."""
        return not (self.is_stopping or self.are_spent)

    def running(self) -> list[tuple[Slot, Delivery[object]]]:
        """Return the slots whose handlers run, with their jobs."""
        return [(slot, job) for slot in self._all if (job := slot.job) is not None]

    def add(self) -> Slot | None:
        """Return a new slot if none is free, and the plan allows another."""
        with self._lock:
            if self._counts[State.FREE] or len(self._all) == self._plan.concurrency:
                return None
            self._all.append(slot := Slot())
            self._counts[State.FREE] += 1
            return slot

    def claim(self, slot: Slot) -> None:
        """Note that a slot is about to claim a job."""
        with self._lock:
            self._move(slot, State.CLAIMING)

    def reserve_for_suspect(self, slot: Slot) -> bool:
        """Reserve the right to claim a suspect, and return whether this slot has it.

        No other slot gets that right until the suspect's end is stored.
        """
        with self._lock:
            self._for_suspect = self._for_suspect or slot
            return self._for_suspect is slot

    def start(self, slot: Slot, job: Delivery[object]) -> bool:
        """Return whether the slot may call the job's handler. If not, it gives the job back."""
        with self._lock:
            if not self.may_start:
                return False
            if self._for_suspect is slot and not job.is_suspect:
                self._for_suspect = None
            self._move(slot, State.RUNNING)
            self.started += 1
            slot.job = job
            if job.deadline_ns is not None:
                self._report_deadline()
            return True

    def mark_late(self, slot: Slot, job: Delivery[object]) -> bool:
        """Return whether the slot still runs this job, and was not known to be late."""
        with self._lock:
            if slot.job is not job or slot.state is not State.RUNNING:
                return False
            self._move(slot, State.LATE)
            return True

    def finish(self, slot: Slot, job: Delivery[object]) -> bool:
        """Note that the handler has ended. Return whether the job is still the slot's to end."""
        with self._lock:
            slot.job = None
            if job.deadline_ns is not None:
                self._report_deadline()
            if slot.state is State.ABANDONED:
                return False
            self._move(slot, State.ENDING)
            return True

    def free(self, slot: Slot) -> None:
        """Note that a slot has no step in flight any more."""
        with self._lock:
            if slot.state in (State.CLAIMING, State.ENDING):
                self._move(slot, State.FREE)

    def close(self) -> list[tuple[Slot, Delivery[object]]]:
        """Start no more jobs. Return those that still run, for the caller to end."""
        with self._lock:
            self.is_closed = True
            abandoned = self.running()
            for slot, _ in abandoned:
                self._move(slot, State.ABANDONED)
            return abandoned

    def _move(self, slot: Slot, state: State) -> None:
        self._counts[slot.state] -= 1
        self._counts[state] += 1
        slot.state = state
        if self._for_suspect is slot and state is State.FREE:
            self._for_suspect = None

    def _report_deadline(self) -> None:
        """Pass on_deadline the earliest time at which a running job will count as stuck.

        This cannot wait for the supervisor's tick, because a handler in C code may keep the GIL.
        """
        plan = self._plan
        if plan.on_deadline is not None:
            deadlines = [job.deadline_ns for _, job in self.running() if job.deadline_ns]
            plan.on_deadline(min(deadlines) + plan.grace_ns if deadlines else None)
