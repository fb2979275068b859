"""A queue as its operator sees it: its statistics, its jobs, and the gauges for Prometheus.

Only a worker requeues jobs, so without workers the stored states go stale. Here a delayed job that
is due counts as ready, and a taken job whose lease has expired is "lost".

The functions only read ranges, so they never conflict with a worker. The command line runs them in
a transaction, and the server on a snapshot (server/listeners/http/queues.py).

Not here: the keys (foundation/coding/queue_keys.py), and changing them (queue_steps.py).
Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Final, Protocol
from urllib.parse import unquote

from marram.commands.steps import Row
from marram.foundation.coding.entry import WrongType
from marram.foundation.coding.queue_keys import (
    QueueKeys,
    due_of,
    first_due_of,
    id_of,
    read_deliveries,
    read_lease,
    read_schedule,
    root_of,
)

STATES: Final = ("ready", "delayed", "taken", "lost", "dead")

# figures() reads this many ready jobs to find the oldest. The first job need not be the oldest,
# because a job can be put `ahead` of others.
_READY_READ: Final = 100
_ROWS_READ: Final = 2000  # how many leases, and how many schedules, are read


class Ranges(Protocol):
    """The part of a step's Keys that these functions use."""

    now_ms: int

    def rows(self, prefix: bytes, limit: int, start: bytes = b"") -> list[Row]:
        """See Keys."""
        ...

    def count(self, prefix: bytes, stop: bytes = b"") -> int:
        """See Keys."""
        ...


@dataclass(frozen=True, slots=True)
class Firing:
    """A schedule's last firing.

    last_ms: when the schedule last fired, or when it was declared if it has not fired yet.
    job: the id of its last job.
    """

    name: str
    last_ms: int
    job: str | None


@dataclass(frozen=True, slots=True)
class Figures:
    """The statistics of one queue.

    jobs: how many there are in each of STATES.
    oldest_ready_s: how long ago the oldest ready job became due. A retried job counts from the
        first time that it was due.
    longest_running_s, longest_worker: the running time and the worker of the job that has been
        running longest.
    """

    name: str
    jobs: dict[str, int]
    oldest_ready_s: float | None
    longest_running_s: float | None
    longest_worker: str | None
    schedules: list[Firing]


@dataclass(frozen=True, slots=True)
class Summary:
    """A job without its value.

    attempts: how many attempts the job has used.
    reason: why the job last failed; "" if it never has.
    due_ms: when a ready or delayed job is due.
    worker, running_s: set for a taken job, unless release 0.4 wrote its lease.
    traceback: the last part of a dead job's traceback; "" if there is none.
    """

    id: str
    state: str
    attempts: int
    reason: str
    due_ms: int | None
    worker: str | None
    running_s: float | None
    traceback: str


def figures(t: Ranges, name: str) -> Figures:
    """Return a queue's statistics. Raises WrongType."""
    keys = QueueKeys(root_of(name))
    due = t.count(keys.delayed, _not_yet_due(t))
    taken = t.count(keys.taken)
    held = min(taken, t.count(keys.held))
    ready, delayed = t.count(keys.ready) + due, t.count(keys.delayed) - due
    counts = ready, delayed, held, taken - held, t.count(keys.dead)
    first_ready, first_due = t.rows(keys.ready, _READY_READ), t.rows(keys.delayed, 1) if due else []
    leases, records = t.rows(keys.held, _ROWS_READ), t.rows(keys.schedule, _ROWS_READ)
    with _decoding(name):
        due_ms = [first_due_of(id_of(key)) for key, _ in first_ready]
        due_ms += [due_of(key) for key, _ in first_due]
        runs = [run for _, lease in leases if (run := read_lease(lease))[1]]
        worker, taken_ms = min(runs, key=lambda run: run[1], default=("", 0))
        return Figures(
            name,
            dict(zip(STATES, counts, strict=True)),
            _seconds_since(t, min(filter(None, due_ms), default=0)),
            _seconds_since(t, taken_ms),
            worker or None,
            [_firing(key[len(keys.schedule) :], record) for key, record in records],
        )


def jobs(t: Ranges, name: str, state: str, limit: int, after: str = "") -> list[Summary]:
    """Return the first jobs in one of STATES. Raises WrongType.

    after: for the state "dead", the id after which the jobs begin.
    """
    keys = QueueKeys(root_of(name))
    leases: list[Row] = []
    if state == "ready":
        rows = t.rows(keys.ready, limit) + t.rows(keys.delayed, limit)
    elif state == "delayed":
        rows = t.rows(keys.delayed, limit, _not_yet_due(t))
    elif state == "dead":
        rows = t.rows(keys.dead, limit, after.encode() + b"\0" if after else b"")
    else:
        most = max(limit, _ROWS_READ)
        rows, leases = t.rows(keys.taken, most), t.rows(keys.held, most)
    found = [job for job in _summaries(t, name, rows, leases) if job.state == state]
    return (sorted(found, key=lambda job: job.id) if state == "ready" else found)[:limit]


def job(t: Ranges, name: str, id_: bytes) -> Summary | None:
    """Return the job with this id, or None. It may read all delayed jobs. Raises WrongType."""
    keys = QueueKeys(root_of(name))
    rows = [row for prefix in (keys.ready, keys.taken, keys.dead) for row in t.rows(prefix, 1, id_)]
    if not any(id_of(key) == id_ for key, _ in rows):
        rows = t.rows(keys.delayed, t.count(keys.delayed) + 1)
    rows = [row for row in rows if id_of(row[0]) == id_]
    return next(iter(_summaries(t, name, rows, t.rows(keys.held, 1, id_))), None)


def _summaries(t: Ranges, name: str, rows: list[Row], leases: list[Row]) -> list[Summary]:
    """Return a Summary for each state key in `rows`. `leases` must include those jobs' leases."""
    keys, held = QueueKeys(root_of(name)), dict(leases)
    with _decoding(name):
        return [_summary(t, keys, row, held) for row in rows]


def _summary(t: Ranges, keys: QueueKeys, row: Row, leases: dict[bytes, bytes]) -> Summary:
    key, id_, deliveries = row[0], id_of(row[0]), read_deliveries(row[1])
    state, due_ms, worker, taken_ms = "dead", 0, "", 0
    if key.startswith(keys.ready):
        state, due_ms = "ready", first_due_of(id_)
    elif key.startswith(keys.delayed):
        due_ms = due_of(key)
        state = "ready" if due_ms <= t.now_ms else "delayed"
    elif key.startswith(keys.taken):
        lease = leases.get(keys.lease(id_, deliveries.times))
        state = "lost" if lease is None else "taken"
        worker, taken_ms = read_lease(lease or b"")
    return Summary(
        id_.decode(errors="replace"),
        state,
        deliveries.attempts,
        deliveries.reason,
        due_ms or None,
        worker or None,
        _seconds_since(t, taken_ms),
        deliveries.traceback,
    )


def _firing(name: bytes, record: bytes) -> Firing:
    last_ms, id_ = read_schedule(record)
    return Firing(unquote(name), last_ms, id_.decode(errors="replace") or None)


def _not_yet_due(t: Ranges) -> bytes:
    """Return the key, without its prefix, from which on the delayed jobs are not due yet."""
    return b"%015d" % (t.now_ms + 1)


def _seconds_since(t: Ranges, time_ms: int) -> float | None:
    """Return the seconds since `time_ms`, or None if it is 0 (unknown).

    The result is never negative, although another machine's clock may be ahead.
    """
    return max(0, t.now_ms - time_ms) / 1000 if time_ms else None


@contextmanager
def _decoding(name: str) -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise WrongType(f"{root_of(name).decode()} has a key that no queue has written") from error


# -- for Prometheus --------------------------------------------------------------------------------


def gauges(queues: Sequence[Figures]) -> str:
    """Return the figures in Prometheus's text format."""
    counts, waits, runs, firings = (list[tuple[str, float]]() for _ in range(4))
    for queue in queues:
        label = _label("queue", queue.name)
        counts += [(f"{label},{_label('state', state)}", n) for state, n in queue.jobs.items()]
        waits.append((label, queue.oldest_ready_s or 0))
        runs.append((label, queue.longest_running_s or 0))
        for each in queue.schedules:
            firings.append((f"{label},{_label('schedule', each.name)}", each.last_ms / 1000))
    return (
        _gauge("jobs", "Jobs, by state.", counts)
        + _gauge("oldest_ready_seconds", "Time since the oldest ready job was due.", waits)
        + _gauge("longest_running_seconds", "Running time of the longest running job.", runs)
        + _gauge("schedule_last_timestamp_seconds", "When a schedule last fired.", firings)
    )


def _gauge(suffix: str, meaning: str, samples: list[tuple[str, float]]) -> str:
    name = f"marram_queue_{suffix}"
    head = f"# HELP {name} {meaning}\n# TYPE {name} gauge\n"
    return head + "".join(f"{name}{{{labels}}} {value}\n" for labels, value in samples)


def _label(name: str, text: str) -> str:
    escaped = text.replace("\\", r"\\").replace('"', r"\"").replace("\n", r"\n")
    return f'{name}="{escaped}"'
