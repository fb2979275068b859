"""Looking at a queue without taking its jobs: counts and entries.

Not here: counting the jobs, which is a step (commands/queue_steps.py).
Threading: as the handle; the coroutines run on both kinds (coroutines.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import Final, Generic, NamedTuple, TypeVar

from marram.api.codecs.values import Codec, decoded
from marram.api.handles.scans import Pair
from marram.api.recipes.coroutines import AnySnapshot, done, rows
from marram.foundation.coding.queue_keys import (
    QueueKeys,
    due_of,
    first_due_of,
    id_of,
    read_deliveries,
    read_lease,
)
from marram.foundation.env.alarms import is_alarm

V = TypeVar("V")

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


class Counts(NamedTuple):
    """How many jobs there are in each state."""

    ready: int
    delayed: int
    taken: int
    dead: int


class Undecodable(NamedTuple):
    """In an Entry, the value of a job that is not of the queue's type.

    data: the stored bytes. error: why they cannot be decoded.
    """

    data: bytes
    error: Exception


class _Fields(NamedTuple, Generic[V]):
    id: str
    state: str
    value: V | Undecodable
    attempts: int
    reason: str


class Entry(_Fields[V]):
    """A job as entries() lists it: the tuple (id, state, value, attempts, reason).

    state: "ready", "delayed", "taken" or "dead".
    attempts: how often it has been taken.
    reason: why it last failed; "" if it never has.
    """

    traceback: str = ""
    """The end of the traceback of a dead job, if its last attempt has raised or was stuck."""
    due_at: datetime | None = None
    """When a delayed job is due; for a ready one, when it was first due."""
    taken_at: datetime | None = None
    """When a worker took the job."""
    worker: str | None = None
    """That worker, as "host:pid". None for a taken job if it has been lost."""


async def read_entries(
    keys: QueueKeys, values: Codec[V], states: Iterable[str], limit: int, snapshot: AnySnapshot
) -> list[Entry[V]]:
    """Return the first `limit` jobs of these states."""
    found: list[Entry[V]] = []
    for state in states:
        listed = await rows(snapshot.scan(keys.of_state(state), limit=limit - len(found)))
        found += await entries_of(keys, values, state, listed, snapshot)
    return found


async def entries_of(
    keys: QueueKeys, values: Codec[V], state: str, listed: list[Pair], snapshot: AnySnapshot
) -> list[Entry[V]]:
    """Return the entries for some rows of one state. A job whose value is missing is left out."""
    jobs = [(id_of(key), read_deliveries(value)) for key, value in listed]
    datas = await done(snapshot.get_many([keys.job + id_ for id_, _ in jobs]))
    held = [keys.lease(id_, deliveries.times) for id_, deliveries in jobs if state == "taken"]
    leases = await done(snapshot.get_many(held))
    found = []
    for at, (id_, deliveries) in enumerate(jobs):
        if (data := datas[at]) is None:
            continue
        name = id_.decode(errors="replace")
        value = _value_of(values, data, name)
        entry = Entry(name, state, value, deliveries.times, deliveries.reason)
        entry.traceback = deliveries.traceback
        if state in ("ready", "delayed"):
            entry.due_at = _time(first_due_of(id_) if state == "ready" else due_of(listed[at][0]))
        elif leases and (lease := leases[at]) is not None:
            entry.worker, taken_ms = read_lease(lease)
            entry.taken_at = _time(taken_ms)
        found.append(entry)
    return found


def _value_of(values: Codec[V], data: bytes, id_: str) -> V | Undecodable:
    try:
        value: V = decoded(values, data, id_)
    except Exception as error:  # a program's own codec may raise anything
        if is_alarm(error):
            raise
        return Undecodable(data, error)
    return value


def _time(time_ms: int) -> datetime | None:
    return _EPOCH + timedelta(milliseconds=time_ms) if 0 < time_ms < 10**14 else None
