"""Contended steps on PostgreSQL, each in one commit: add a job, take it, and join a lock.

They change the same keys, and write the same history, as their transactions would. Callers don't
conflict, because each chooses its job or token while it holds the lock of the commits.

Not here: the keys (foundation/coding/queue_keys.py), and all other steps (commands/queue_steps.py).
Threading: any thread, any event loop.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import lru_cache

from psycopg.pq.abc import PGresult

from marram.api.handles.job_steps import JobKeys, JobSteps
from marram.errors import ConnectionLost, OutcomeUnknown, ServerError
from marram.foreign import postgres_sql as sql
from marram.foreign.driver import Row
from marram.foreign.postgres_connection import rows_of
from marram.foreign.postgres_errors import KeyExists
from marram.foreign.postgres_sql import Statement, bigint
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.queue_keys import Deliveries


class PostgresJobs(JobSteps):
    """See JobSteps. commit: runs the statement of a commit. row: reads a key."""

    def __init__(
        self,
        commit: Callable[[Statement], Awaitable[PGresult]],
        row: Callable[[bytes], Awaitable[Row | None]],
    ) -> None:
        self._commit = commit
        self._row = row

    async def add(self, job: bytes, data: bytes, state: bytes, row: bytes) -> None:
        sql.check_size(((job, data, 0), (state, row, 0)))
        await self._commit((sql.ADD, (job, data, state, row)))

    async def claim(
        self, keys: JobKeys, start: bytes, holder: bytes, lease_ms: int
    ) -> tuple[bytes, bytes] | None:
        parameters = keys.ready + start, *_constants(keys), holder, bigint(lease_ms)
        try:
            claimed = await self._commit((sql.CLAIM, parameters))
        except KeyExists:
            # The job is both ready and taken, for example because an old dump was loaded over the
            # queue.
            return None
        if not claimed.ntuples:
            return None
        ((id_, data),) = rows_of(claimed)
        if data is not None:
            return id_, data
        try:
            # CLAIM leaves out long values, so read the job separately.
            job = await self._row(keys.job + id_)
        except (ConnectionLost, ServerError) as error:
            # Raise OutcomeUnknown, so that the caller undoes the claim.
            raise OutcomeUnknown(f"{error}; a job was taken, but could not be read") from None
        # `job` is None if the job was dropped meanwhile.
        return None if job is None else (id_, job.value)

    async def join_lock(self, root: bytes, owner: bytes, ttl_ms: int, now_ms: int) -> list[bytes]:
        joined = await self._commit((sql.JOIN_LOCK, (root, owner, bigint(-ttl_ms), bigint(now_ms))))
        return [token for (token,) in rows_of(joined)]


@lru_cache(64)
def _constants(keys: JobKeys) -> tuple[bytes, ...]:
    """Return the parameters $2 to $9 of CLAIM."""
    stop = after_prefix(keys.ready)
    assert stop is not None
    suffix = keys.lease(b"", 1).removeprefix(keys.held)
    return (
        *(stop, Deliveries(0).encode(), bigint(len(keys.ready))),
        *(keys.job, keys.taken, keys.held, Deliveries(1).encode(), suffix),
    )
