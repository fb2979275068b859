"""Schedules: jobs that are put periodically, by whichever worker notices first that one is due.

A schedule is declared in code. The store has only the time of its last firing and that job's id,
which one step checks and advances (commands/queue_steps.py). So the workers need no leader, and
after any downtime one job is put. The workers' wall clocks decide when a schedule is due.

Threading: one thread or task at a time for each object.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, tzinfo
from typing import Final, Generic, TypeVar
from urllib.parse import quote

from marram.api.codecs.values import encoded
from marram.api.queues.aio_queue import AsyncQueue
from marram.api.queues.ids import new_id
from marram.commands.queue_steps import FIRE, ID_BYTES
from marram.commands.steps import FOR_EVER_MS
from marram.errors import InvalidArgument, InvalidType, Unsupported
from marram.foundation.arguments import Duration, check_seconds
from marram.foundation.env import posix_env
from marram.foundation.env.installation import install_command

V = TypeVar("V")

Times = Callable[[int], int]
"""Returns the first time of a schedule after a time. Both are milliseconds since 1970."""

_EXAMPLE: Final = 'such as "30 2 * * *": minute, hour, day, month, day of the week'


class Schedule(Generic[V]):
    """One schedule. next_ms: when to call fire()."""

    def __init__(self, queue: AsyncQueue[V], name: str, value: V, times: Times) -> None:
        """Raises InvalidArgument."""
        if not isinstance(name, str):
            raise InvalidType(f"a schedule's name must be a str, not {name!r}")
        self.queue: AsyncQueue[V] = queue
        self.name: bytes = quote(name, safe="").encode()
        if not 0 < len(self.name) <= ID_BYTES:
            raise InvalidArgument(
                f"a schedule's name must be short and not empty, not {name!r:.60}"
            )
        self._data = encoded(queue._values, value, "job")
        self._times = times
        self._last_ms = 0  # as far as this worker knows; the first fire() only finds out
        self.next_ms: int = 0

    async def fire(self) -> None:
        """Put the job, unless another worker has been quicker."""
        now_ms = posix_env().wall_ms()
        id_ = new_id(now_ms, now_ms, None, self.queue._attempts)
        found = await self.queue._steps.run(FIRE, (self.name, self._last_ms, id_, self._data))
        self._last_ms = int(found[0])
        self.next_ms = self._times(self._last_ms)


def times_of(every: Duration | None, cron: str | None, zone: str | tzinfo) -> Times:
    """Return the times that the arguments of schedule() name. Raises InvalidArgument."""
    if (every is None) == (cron is None):
        raise InvalidArgument("a schedule needs either every= or cron=")
    if every is None:
        return _cron_times(cron, _zone_of(zone))
    if zone != "UTC":
        raise InvalidArgument("zone= is for cron=; every= counts from 1970 in UTC")
    every_ms = check_seconds(every, "every")
    return lambda after_ms: (after_ms // every_ms + 1) * every_ms


def _cron_times(cron: str | None, zone: tzinfo) -> Times:
    """Raises Unsupported if the package is missing."""
    try:
        from cronsim import CronSim, CronSimError
    except ModuleNotFoundError as error:
        raise Unsupported(f"cron= needs cronsim: {install_command('cron')}") from error
    if not isinstance(cron, str):
        raise InvalidType(f"cron must be a str {_EXAMPLE}; not {cron!r}")

    def times(after_ms: int) -> int:
        found = CronSim(cron, datetime.fromtimestamp(after_ms // 1000, zone))
        # Asked within an hour that the clocks repeat, it may answer with a time that has passed.
        times_ms = (round(time.timestamp() * 1000) for time in found)
        return next((time_ms for time_ms in times_ms if time_ms > after_ms), FOR_EVER_MS)

    try:
        is_never = times(posix_env().wall_ms()) == FOR_EVER_MS
    except CronSimError as error:
        raise InvalidArgument(f"cron={cron!r}: {error}; give five fields, {_EXAMPLE}") from None
    if is_never:
        raise InvalidArgument(f"cron={cron!r} names no time that will come")
    return times


def _zone_of(zone: str | tzinfo) -> tzinfo:
    if isinstance(zone, tzinfo):
        return zone
    if zone == "UTC":  # which needs no database of time zones
        return UTC
    from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(zone)
    except (KeyError, ValueError, TypeError, OSError):
        advice = 'give one such as "Europe/Berlin", and install tzdata if the system has none'
        raise InvalidArgument(f"there is no time zone {zone!r}: {advice}") from None
