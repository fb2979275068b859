"""Where a queue keeps its jobs: the keys, and what is in them.

    marram-queues/{NAME}/job/ID             what was put; there until the job is done
    marram-queues/{NAME}/ready/ID           it may be taken
    marram-queues/{NAME}/delayed/MS/ID      ... from that time on
    marram-queues/{NAME}/taken/ID           somebody was given it
    marram-queues/{NAME}/held/ID.TIMES      ... and is alive: its ttl is renewed (leases.py)
    marram-queues/{NAME}/dead/ID            it has failed too often

A job has one of ready, delayed, taken and dead. The value there says how often it was taken, and
behind a space why it failed last: b"2 OSError: no route". So whatever moves jobs about writes a few
bytes, however large the jobs are.

Threading: pure functions.
"""

from __future__ import annotations

from itertools import count
from typing import Final, NamedTuple
from urllib.parse import quote

from marram.foundation.env import posix_env

QUEUES: Final = "marram-queues/"
"""What the keys of all queues begin with."""

_REASON_CHARS: Final = 500

_numbers: Final = count()


class Places:
    """The beginnings of a queue's keys."""

    __slots__ = ("dead", "delayed", "held", "job", "ready", "root", "taken")

    root: bytes

    def __init__(self, name: str) -> None:
        # The braces keep its keys together where several groups share the keys.
        self.root = root = f"{QUEUES}{{{quote(name, safe='')}}}/".encode()
        self.job: bytes = root + b"job/"
        self.ready: bytes = root + b"ready/"
        self.delayed: bytes = root + b"delayed/"
        self.taken: bytes = root + b"taken/"
        self.held: bytes = root + b"held/"
        self.dead: bytes = root + b"dead/"

    def held_by(self, id_: bytes, tries: Tries) -> bytes:
        """The key that the holder of a job renews: another one for each, who may live on."""
        return b"%s%s.%d" % (self.held, id_, tries.times)

    def delayed_until(self, time_ms: int, id_: bytes = b"") -> bytes:
        """The key of a job that is delayed; without one the beginning of all of that time."""
        return b"%s%015d/%s" % (self.delayed, time_ms, id_)


class Tries(NamedTuple):
    """How often a job was taken, and why it failed last; "" if it has not."""

    times: int
    reason: str = ""

    def encode(self) -> bytes:
        """As a value."""
        text = f"{self.times} {self.reason[:_REASON_CHARS]}" if self.reason else str(self.times)
        return text.encode(errors="replace")


def read_tries(value: bytes) -> Tries:
    """The other way."""
    number, _, reason = value.partition(b" ")
    return Tries(int(number), reason.decode(errors="replace"))


def id_of(key: bytes) -> bytes:
    """The job that a key is about."""
    return key.rpartition(b"/")[2]


def due_of(key: bytes) -> int:
    """Until when a job is delayed, by its key: ms since 1970."""
    return int(key.split(b"/")[-2])


def new_id() -> bytes:
    """An ID that no other job has. They sort as they were made, by the clocks of who made them."""
    env = posix_env()
    number = next(_numbers) % 10**6
    return b"%015d-%06d-%s" % (env.wall_ms(), number, env.random_bytes(6).hex().encode())
