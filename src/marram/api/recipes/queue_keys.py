"""The keys and values in which a queue stores its jobs.

    marram-queues/{NAME}/job/ID             the job's value; exists until the job is done
    marram-queues/{NAME}/ready/ID           the job can be taken
    marram-queues/{NAME}/delayed/MS/ID      the job can be taken from time MS on
    marram-queues/{NAME}/taken/ID           a worker has taken the job
    marram-queues/{NAME}/held/ID.TIMES      that worker's lease, whose TTL it renews (leases.py)
    marram-queues/{NAME}/dead/ID            the job has used up its attempts

Each job has exactly one state key: ready, delayed, taken or dead. Its value is the number of
deliveries, then a space and the reason of the last failure: b"2 OSError: no route". So a change of
state writes a few bytes, however large the job is.

If the producer has limited a job's attempts, its ID ends with "-x" and that number. There it needs
no read, and workers that don't know of it still take the job.

Threading: pure functions.
"""

from __future__ import annotations

from itertools import count
from typing import Final, NamedTuple
from urllib.parse import quote

from marram.foundation.env import posix_env

QUEUES: Final = "marram-queues/"
"""The prefix of the keys of all queues."""

_REASON_CHARS: Final = 500

_numbers: Final = count()


class QueueKeys:
    """The key prefixes of one queue."""

    __slots__ = ("dead", "delayed", "held", "job", "ready", "root", "taken")

    root: bytes

    def __init__(self, name: str) -> None:
        # The braces are a hash tag, which keeps all of the queue's keys on one shard.
        self.root = root = f"{QUEUES}{{{quote(name, safe='')}}}/".encode()
        self.job: bytes = root + b"job/"
        self.ready: bytes = root + b"ready/"
        self.delayed: bytes = root + b"delayed/"
        self.taken: bytes = root + b"taken/"
        self.held: bytes = root + b"held/"
        self.dead: bytes = root + b"dead/"

    def lease_key(self, id_: bytes, deliveries: Deliveries) -> bytes:
        """Return a job's lease key. Each delivery has its own: an earlier worker may still run."""
        return b"%s%s.%d" % (self.held, id_, deliveries.times)

    def first_lease_key(self, id_: bytes) -> bytes:
        """Return the lease key of a job's first delivery."""
        return self.lease_key(id_, Deliveries(1))

    def delayed_until(self, time_ms: int, id_: bytes = b"") -> bytes:
        """Return the key of a delayed job; without `id_`, the prefix of all jobs due then."""
        return b"%s%015d/%s" % (self.delayed, time_ms, id_)


class Deliveries(NamedTuple):
    """How often a job has been taken, and why it last failed ("" if it never has)."""

    times: int
    reason: str = ""

    def encode(self) -> bytes:
        """Return the value of the job's state key."""
        text = f"{self.times} {self.reason[:_REASON_CHARS]}" if self.reason else str(self.times)
        return text.encode(errors="replace")


def read_deliveries(value: bytes) -> Deliveries:
    """Decode the value of a state key."""
    number, _, reason = value.partition(b" ")
    return Deliveries(int(number), reason.decode(errors="replace"))


def id_of(key: bytes) -> bytes:
    """Return the job id at the end of a key."""
    return key.rpartition(b"/")[2]


def due_of(key: bytes) -> int:
    """Return when a delayed job is due, in milliseconds since 1970, given its key."""
    return int(key.split(b"/")[-2])


def attempts_of(id_: bytes, default: int) -> int:
    """Return the attempts that a job's producer gave it, or `default` if it gave none."""
    _, _, attempts = id_.partition(b"-x")
    return int(attempts) if attempts.isdigit() else default


def new_id(attempts: int | None = None) -> bytes:
    """Return a unique job id. Ids sort by creation time, according to the producers' clocks."""
    env = posix_env()
    number = next(_numbers) % 10**6
    id_ = b"%015d-%06d-%s" % (env.wall_ms(), number, env.random_bytes(6).hex().encode())
    return id_ if attempts is None else b"%s-x%d" % (id_, attempts)
