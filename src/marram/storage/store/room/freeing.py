"""Which batches free room. A full store admits these, and refuses all others (policy.py).

Rule freeing-has-room: neither max_bytes, nor a flush that has failed, nor a full disk refuses a
batch that frees room. Only the batch is judged, so all handles and protocols get the same answer.

These batches count as freeing room:

* A batch that adds no data: it deletes keys or elements, or changes deadlines.
* A batch that moves a queue's jobs from one state to another, because a job must be taken before it
  can be deleted. For each job, it adds a lease, the reason of a failure, or a task's result.
* The first batch of an epoch, because a new leader can commit no deletion before that batch.
* A change of a shard's members, because nodes with more space must be able to join the shard.
* The deletion of a user, because a full disk must not keep the operator from revoking access.
* clear(), although it puts the keys of held locks back.
* A change of a shard's slot map or of its moves, because a full shard must be able to give slots
  to another shard.
* A deletion that begins with a marker for the change feed: of keys that have moved to another
  shard, or of a range within a shard's slots.

Not here: the room on a full disk that these batches get (reserve.py).
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.batch import DELETE, OWN_KEYSPACE, PUT, Batch, adds_data, changes_of
from marram.foundation.coding.event import MOVED_KEY, WITHIN_KEY
from marram.storage.store import epochs

QUEUES: Final = b"marram-queues/"
"""The prefix of the keys of all queues; foundation/coding/queue_keys.py has their layout."""
FREES_ROOM: Final = (OWN_KEYSPACE, b"user-deleted")
"""A row that never exists. Deleting it marks a batch that must be admitted although it has puts."""

# These internal rows hold a shard's list of nodes (server/raft/membership.py), its slot map and
# its moves of slots (own_slots.py).
_SHARD_ROWS: Final = tuple((OWN_KEYSPACE, key) for key in (b"members", b"atlas", b"moves"))
_MARKERS: Final = ((OWN_KEYSPACE, MOVED_KEY), (OWN_KEYSPACE, WITHIN_KEY))
_JOB_VALUE: Final = b"}/job/"


def frees_room(batch: Batch) -> bool:
    """Whether a batch deletes data or is a prerequisite for deleting, such as taking a job."""
    if not adds_data(batch):
        return True
    changes, leaves_state = changes_of(batch), False
    if changes and changes[0][1:3] in _MARKERS:
        return not adds_data(Batch(None, changes[1:]))
    if any(change[1:3] in (epochs.ROW, FREES_ROOM, *_SHARD_ROWS) for change in changes):
        return True
    for kind, _, key, *_ in changes:
        if kind == DELETE:
            leaves_state = leaves_state or _is_job_state(key)
        elif kind != PUT or not _is_job_state(key):
            return False
    return leaves_state


def _is_job_state(key: bytes) -> bool:
    return key.startswith(QUEUES) and _JOB_VALUE not in key
