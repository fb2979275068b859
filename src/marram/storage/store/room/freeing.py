"""Which batches free room. A full store admits these, and refuses all others (policy.py).

Rule freeing-has-room: neither max_bytes, nor a flush that has failed, nor a full disk refuses a
batch that frees room. Only the batch is judged, so all handles and protocols get the same answer.

These batches count as freeing room:

* A batch that adds no data: it deletes keys or elements, or changes deadlines.
* A batch that moves a queue's jobs from one state to another, because a job must be taken before it
  can be deleted. For each job, it adds a lease, the reason of a failure, or a task's result.
* The first batch of an epoch, because a new leader can commit no deletion before that batch.
* A change of a shard's members, because nodes with more space must be able to join the shard.

Not here: the room on a full disk that these batches get (reserve.py).
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.batch import DELETE, OWN_KEYSPACE, PUT, Batch, adds_data, changes_of
from marram.storage.store import epochs

QUEUES: Final = b"marram-queues/"
"""The prefix of the keys of all queues; foundation/coding/queue_keys.py has their layout."""

# server/shard/membership.py stores the list of a shard's members in this row.
_MEMBERS_ROW: Final = (OWN_KEYSPACE, b"members")
_JOB_VALUE: Final = b"}/job/"


def frees_room(batch: Batch) -> bool:
    """Whether a batch deletes data or is a prerequisite for deleting, such as taking a job."""
    if not adds_data(batch):
        return True
    leaves_state = False
    for kind, keyspace, key, *_ in changes_of(batch):
        if (keyspace, key) in (epochs.ROW, _MEMBERS_ROW):
            return True
        if kind == DELETE:
            leaves_state = leaves_state or _is_job_state(key)
        elif kind != PUT or not _is_job_state(key):
            return False
    return leaves_state


def _is_job_state(key: bytes) -> bool:
    return key.startswith(QUEUES) and _JOB_VALUE not in key
