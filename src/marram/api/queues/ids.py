"""What a client puts into a queue's keys: a new job's id, and a worker's name for its lease.

Not here: the layout (foundation/coding/queue_keys.py).
Threading: any thread.
"""

from __future__ import annotations

from binascii import hexlify
from collections.abc import Callable
from hashlib import blake2b
from itertools import count
from math import ceil
from numbers import Real
from typing import Final

from marram.commands.queue_steps import ID_BYTES, UNLIMITED
from marram.errors import InvalidArgument, InvalidType
from marram.foundation.env import posix_env

_numbers: Final = count()
# This has the time of each wrap-around of the job numbers. It grows by one item per million jobs.
_restarts_ms: Final[dict[int, int]] = {}
_HOST: Final = posix_env().hostname().encode("utf-8", "replace")[:255]


def stamp(wall_ms: Callable[[], int]) -> tuple[int, int]:
    """Return the time and the number of a new job, which sort after those of the last one."""
    restarts, number = divmod(next(_numbers), 10**6)
    now_ms = wall_ms()
    # In the millisecond of a wrap-around, the new low numbers would sort before the old high ones.
    # So give them the next millisecond.
    if restarts and now_ms == _restarts_ms.setdefault(restarts, now_ms):
        now_ms += 1
    return now_ms, number


def new_id(
    time_ms: int, number: int, due_ms: int, unique: str | None, attempts: int | None
) -> bytes:
    """Return a job id that no other job has.

    time_ms, number: its place in the order of the queue. due_ms: when it is first due.
    """
    random = hexlify(posix_env().random_bytes(6))
    id_ = b"%015d-%06d-%s" % (time_ms, number, random)
    if due_ms != time_ms:
        id_ += b"-o%d" % (due_ms - time_ms)
    if unique is not None:
        digest = blake2b(unique.encode("utf-8", "surrogatepass"), digest_size=16)
        id_ += b"-u" + digest.hexdigest().encode()
    # The attempts must come last, because they are read from the end of the id.
    return id_ if attempts is None else b"%s-x%d" % (id_, attempts)


def new_holder() -> bytes:
    """Return the name of one claim: a random id, by which it can be undone, and this process."""
    env = posix_env()
    return b"%s %s:%d" % (hexlify(env.random_bytes(8)), _HOST, env.pid())


def checked_id(job_id: str) -> bytes:
    """Return a job's id as it is stored; b"" if no job can have it."""
    if not isinstance(job_id, str):
        raise InvalidType(f"a job's id must be a str, not {job_id!r}")
    id_ = job_id.encode("utf-8", "replace")
    return id_ if len(id_) <= ID_BYTES else b""


def checked_attempts(attempts: int | None) -> int | None:
    """Return a number of attempts as an int; infinity becomes a number that is never reached."""
    if attempts is None:
        return None
    if not isinstance(attempts, int | float | Real) or not attempts >= 1:
        raise InvalidArgument(f"attempts must be a number, at least 1, not {attempts!r}")
    return ceil(min(attempts, UNLIMITED))
