"""The keys and values in which a queue stores its jobs; docs/formats/queue.md specifies them.

    marram-queues/{NAME}/job/ID             the job's value; exists until the job is done
    marram-queues/{NAME}/ready/ID           the job can be taken
    marram-queues/{NAME}/delayed/MS/ID      the job can be taken from time MS on
    marram-queues/{NAME}/taken/ID           a worker has taken the job
    marram-queues/{NAME}/held/ID.TIMES      that worker's lease, whose TTL it renews
    marram-queues/{NAME}/dead/ID            the job has used up its attempts
    marram-queues/{NAME}/result/ID          the result of a task that is done, with a TTL
    marram-queues/{NAME}/unique/HASH        the id of the last job that was put with a unique key
    marram-queues/{NAME}/schedule/NAME      when a schedule last fired, and the id of its job
    marram-queues/{NAME}/times/NAME         the times that were last declared for that schedule

Each job has exactly one state key: ready, delayed, taken or dead. Its value is a Deliveries, so a
change of state writes a few bytes, however large the job is.

The options that the producer gives a job are encoded in its id. So they need no extra read, and
workers of a release that does not know an option still take the job.

Not here: how these keys change (commands/queue_steps.py).
Threading: pure functions.
"""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import quote, unquote

QUEUES: Final = b"marram-queues/"
"""The prefix of the keys of all queues."""

STATES: Final = ("ready", "delayed", "taken", "dead")

LOST: Final = "its worker was lost"
"""The failure reason that is recorded when a job's lease has expired."""

REASON_CHARS: Final = 500
TRACEBACK_CHARS: Final = 4000

_RELEASED: Final = re.compile(rb"\[released ([0-9]{1,18})\](?: |$)")
_DUE: Final = re.compile(rb"([0-9]{15})-[0-9]+-[0-9a-f]+(?:-o(-?[0-9]{1,15}))?")
_LEASE: Final = re.compile(rb"[0-9a-f]{16} (.*) ([0-9]{1,18})", re.DOTALL)


class QueueKeys:
    """The key prefixes of one queue."""

    __slots__ = ("dead", "delayed", "held", "job", "ready", "root", "taken")

    def __init__(self, root: bytes) -> None:
        self.root: bytes = root
        self.job: bytes = root + b"job/"
        self.ready: bytes = root + b"ready/"
        self.delayed: bytes = root + b"delayed/"
        self.taken: bytes = root + b"taken/"
        self.held: bytes = root + b"held/"
        self.dead: bytes = root + b"dead/"

    @property
    def result(self) -> bytes:
        """The prefix of the results of tasks."""
        return self.root + b"result/"

    @property
    def unique(self) -> bytes:
        """The prefix of the keys that name unique jobs."""
        return self.root + b"unique/"

    @property
    def schedule(self) -> bytes:
        """The prefix of the records of schedules."""
        return self.root + b"schedule/"

    @property
    def times(self) -> bytes:
        """The prefix of the declared times of schedules."""
        return self.root + b"times/"

    def of_state(self, state: str) -> bytes:
        """Return the prefix of one of STATES."""
        return b"%s%s/" % (self.root, state.encode())

    def lease(self, id_: bytes, times: int) -> bytes:
        """Return the lease key of a job's delivery number `times`.

        Each delivery has its own lease, because an earlier worker may still be running.
        """
        return b"%s%s.%d" % (self.held, id_, times)

    def waiting(self, id_: bytes, due_ms: int) -> bytes:
        """Return the state key of a job that is delayed until `due_ms`, or is ready for 0."""
        return b"%s%015d/%s" % (self.delayed, due_ms, id_) if due_ms else self.ready + id_


def root_of(name: str) -> bytes:
    """Return the prefix of a queue's keys. Its braces are a hash tag: they stay on one shard."""
    return b"%s{%s}/" % (QUEUES, quote(name, safe="").encode())


def name_of(key: bytes) -> str | None:
    """Return the name of the queue that a key below QUEUES belongs to; None if it has none."""
    name = unquote(key[len(QUEUES) + 1 :].partition(b"}/")[0].decode("latin-1"))
    return name if name and key.startswith(root_of(name)) else None


def key_to_wake(key: bytes) -> bytes | None:
    """Return the key whose waiters must be woken when `key` is written, or None.

    Workers wait on a queue's root. A caller that waits for a job to end waits on the key job/ID.
    """
    if not key.startswith(QUEUES):
        return None
    end = key.find(b"}/") + 2
    if key.startswith(b"dead/", end):
        return key[:end] + b"job/" + id_of(key)
    return key[:end] if key.startswith((b"ready/", b"delayed/", b"taken/"), end) else None


# -- ids: TIME-NUMBER-RANDOM[-oOFFSET][-uHASH][-xATTEMPTS] -----------------------------------------


def id_of(key: bytes) -> bytes:
    """Return the job id at the end of a state key."""
    return key.rpartition(b"/")[2]


def due_of(key: bytes) -> int:
    """Return when a delayed job is due, in milliseconds since 1970, given its state key."""
    return int(key.split(b"/")[-2])


def first_due_of(id_: bytes) -> int:
    """Return when a job was first due, in milliseconds since 1970; 0 if its id does not say."""
    found = _DUE.match(id_)
    return 0 if found is None else max(0, int(found[1]) + int(found[2] or 0))


def unique_of(id_: bytes) -> bytes:
    """Return the hash of a job's unique key; b"" if it has none."""
    return id_.partition(b"-u")[2].partition(b"-")[0]


def attempts_of(id_: bytes, default: int) -> int:
    """Return the attempts that a job's producer gave it, or `default` if it gave none."""
    attempts = id_.partition(b"-x")[2]
    return int(attempts) if attempts.isdigit() else default


# -- values ----------------------------------------------------------------------------------------


class Deliveries:
    """The value of a state key, such as b"3 [released 1] OSError: no route".

    times: how often the job has been taken. It is the fencing token, so it only grows.
    releases: how many of those deliveries were given back without using an attempt.
    reason: why the job last failed; "" if it never has.
    traceback: the last part of a dead job's traceback. It is stored after a zero byte, and encode()
        leaves it out.
    """

    __slots__ = ("reason", "releases", "times", "traceback")

    def __init__(self, times: int, releases: int = 0, reason: str = "") -> None:
        self.times: int = times
        self.releases: int = releases
        self.reason: str = reason
        self.traceback: str = ""

    @property
    def attempts(self) -> int:
        """How many attempts the job has used."""
        return self.times - self.releases

    def encode(self) -> bytes:
        """Return the value of the state key, without the traceback."""
        value = b"%d" % self.times
        if self.releases or self.reason.startswith("[released "):
            value += b" [released %d]" % self.releases
        if self.reason:
            value += b" " + self.reason[:REASON_CHARS].replace("\0", "?").encode("utf-8", "replace")
        return value


def read_deliveries(value: bytes) -> Deliveries:
    """Decode the value of a state key. Raises ValueError."""
    times, _, rest = value.partition(b" ")
    found = Deliveries(int(times))
    if rest:
        if released := _RELEASED.match(rest):
            found.releases, rest = int(released[1]), rest[released.end() :]
        found.reason, _, found.traceback = rest.decode("utf-8", "replace").partition("\0")
    return found


def read_lease(value: bytes) -> tuple[str, int]:
    """Return a lease's worker, and when it took the job; ("", 0) if release 0.4 wrote the lease."""
    found = _LEASE.fullmatch(value)
    return ("", 0) if found is None else (found[1].decode("utf-8", "replace"), int(found[2]))


def read_schedule(value: bytes) -> tuple[int, bytes]:
    """Return when a schedule last fired, and its last job's id or b"". Raises ValueError."""
    time_ms, _, id_ = value.partition(b" ")
    return int(time_ms), id_
