"""Moves the jobs of one queue into another, with their ids and their states.

The two queues can be on different shards, so no commit covers both. Each job takes three steps, and
any process finishes what another has begun:

1. The job leaves its queue, and its state key becomes moving/STATE. No worker can take it now.
2. It enters the other queue, unless that has the key moved/ID. The same commit puts that key.
3. moving/STATE is deleted, and moved/ID gets a time to live.

A job that a worker is running stays where it is, so that it does not run twice.

Not here: the jobs' new values, which the caller provides (adapters/django_tasks.py).
Threading: any number of threads and processes at once, also beside workers of both queues.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final

from marram.foundation.coding.queue_keys import STATES, QueueKeys, id_of, read_deliveries, root_of

if TYPE_CHECKING:
    from marram.api.handle import Handle
    from marram.api.handles.readers import Transaction

_logger = logging.getLogger("marram.adapters")

_MOVING: Final = b"moving/"
_MOVED: Final = b"moved/"
# A process that has paused before step 2 must still find moved/ID when it goes on.
_MOVED_S: Final = 7 * 86400


def move_jobs(
    db: Handle,
    source: str,
    target: str,
    value_of: Callable[[str], bytes | None],
    on_arrival: Callable[[str], object],
) -> bool:
    """Move jobs from the queue `source` to `target`; return False if some have to wait.

    value_of: returns the new value of the job with an id; None discards the job.
    on_arrival: is called with a job's id, at least once, after the job has entered `target`.
    """
    old, new = QueueKeys(root_of(source)), QueueKeys(root_of(target))
    prefixes = old.root + _MOVING, *map(old.of_state, STATES)
    # A worker may change a job's state at any time, so scan until nothing is left to do.
    while keys := [key for key, _ in db.scan(old.root) if key.startswith(prefixes)]:
        running = 0
        for key in keys:
            state_key = key.removeprefix(old.root).removeprefix(_MOVING)
            if not key.startswith(old.root + _MOVING) and not db.run(partial(_leave, old, key)):
                running += 1
                continue
            id_, moving = id_of(key), old.root + _MOVING + state_key
            if (state := db.get(moving)) is not None:
                value = value_of(id_.decode())
                if not db.run(partial(_enter, new, state_key, state, value)):
                    _logger.error("job %s cannot be moved: its value was deleted", id_.decode())
                on_arrival(id_.decode())
                db.delete(moving)
                db.expire(new.root + _MOVED + id_, _MOVED_S)
        if running:
            return False
    return True


def _leave(old: QueueKeys, key: bytes, transaction: Transaction) -> bool:
    """Take a job out of its queue, given its state key. Returns False if a worker has the job."""
    id_, state = id_of(key), transaction.get(key)
    if state is not None:
        lease = old.lease(id_, read_deliveries(state).times)
        if key.startswith(old.taken) and transaction.get(lease) is not None:
            return False
        transaction.delete(key)
        transaction.delete(old.job + id_)
        transaction.put(old.root + _MOVING + key.removeprefix(old.root), state)
    return True


def _enter(
    new: QueueKeys, state_key: bytes, state: bytes, value: bytes | None, transaction: Transaction
) -> bool:
    """Put a job into its new queue, once. Returns False if the job is discarded."""
    id_ = id_of(state_key)
    if transaction.get(new.root + _MOVED + id_) is None:
        if value is None:
            return False
        transaction.put(new.root + _MOVED + id_, b"")
        transaction.put(new.job + id_, value)
        transaction.put(new.root + state_key, state)
    return True
