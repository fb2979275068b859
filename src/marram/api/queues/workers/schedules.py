"""Schedules: jobs that are put periodically, by whichever worker notices first that one is due.

A schedule is declared in code. The store has only the time of its last firing and that job's id,
which one step checks and advances (commands/queue_steps.py). So the workers need no leader, and
after any downtime one job is put. The workers' wall clocks decide when a schedule is due.

A second key names the schedule's times. A worker that declares other times counts from its start,
because the new times that lie before then were not missed.

A firing that lies a little in the future comes from a worker whose clock is ahead, and counts. One
that lies more than ten minutes ahead would silence the schedule, so it is logged and moved to now.

Threading: one thread or task at a time for each object.
"""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime, tzinfo
from typing import Final, NamedTuple
from urllib.parse import quote

from marram.api.queues.deliveries import Terms
from marram.api.queues.ids import new_id, stamp
from marram.api.queues.outages import Outage, logger
from marram.commands.queue_steps import FIRE, ID_BYTES
from marram.commands.steps import FOR_EVER_MS, Keys
from marram.errors import Error, InvalidArgument, InvalidType, StoreFull, Unsupported
from marram.foundation.arguments import Duration, check_seconds
from marram.foundation.coding.queue_keys import read_schedule
from marram.foundation.env import posix_env
from marram.foundation.env.installation import install_command
from marram.foundation.env.skipping import sleep_limit_s

_AHEAD_MAX_MS: Final = 600_000
_EXAMPLE: Final = 'such as "30 2 * * *": minute, hour, day, month, day of the week'


class Times(NamedTuple):
    """The times of a schedule.

    after: returns the first of them after a time. Both are milliseconds since 1970.
    text: names them in the store.
    """

    after: Callable[[int], int]
    text: str


class Schedule:
    """One schedule. data: its jobs' value. has_room: False once a full store has refused it."""

    def __init__(self, name: str, terms: Terms, data: bytes, times: Times) -> None:
        """Raises InvalidArgument."""
        if not isinstance(name, str):
            raise InvalidType(f"a schedule's name must be a str, not {name!r}")
        self.terms: Terms = terms
        self.name: str = name
        self._key = quote(name, safe="").encode()
        if not 0 < len(self._key) <= ID_BYTES:
            raise InvalidArgument(
                f"a schedule's name must be short and not empty, not {name!r:.60}"
            )
        self.has_room: bool = True
        self._data = data
        self._times = times
        self._outage = Outage(terms.name)
        self._stored_ms = 0  # when it last fired, as far as this worker knows
        # With 0, the schedule is due at once, and its first step only reads the last firing.
        self._next_ms = 0

    def __str__(self) -> str:
        return f"schedule {self.name!r} for the queue {self.terms.name!r}"

    @property
    def is_due(self) -> bool:
        """Whether its next time has come."""
        return self._next_ms <= self.terms.db._wall_ms()

    async def keep(self) -> float:
        """Put the job if it is due, and no other worker is quicker. Return the seconds to wait."""
        self.has_room = True
        try:
            if not self._next_ms:
                await self.terms.steps.in_transaction(self._declare)
            if self.is_due:
                await self._fire()
            if self._stored_ms > self.terms.db._wall_ms() + _AHEAD_MAX_MS:
                await self._rewind()
            self._outage.end()
        except Error as error:
            self.has_room = not isinstance(error, StoreFull)
            self._outage.note(error)
            return self._outage.pause_s()
        now_ms = self.terms.db._wall_ms()
        return sleep_limit_s(self.terms.db._clock, max(0, self._next_ms - now_ms) / 1000)

    def _declare(self, t: Keys) -> None:
        """Store the schedule's times. If they have changed, move its last firing to now."""
        keys, text = self.terms.keys, self._times.text.encode()
        former = t.get(keys.times + self._key)
        if former != text:
            t.put(keys.times + self._key, text)
            if former is not None and (record := t.get(keys.schedule + self._key)):
                fired_ms, last = read_schedule(record)
                t.put(keys.schedule + self._key, b"%d %s" % (max(fired_ms, t.now_ms), last))

    async def _fire(self) -> None:
        now_ms, number = stamp(self.terms.db._wall_ms)
        id_ = new_id(now_ms, number, now_ms, None, self.terms.attempts)
        found = await self.terms.steps.run(FIRE, (self._key, self._stored_ms, id_, self._data))
        self._count_from(int(found[0]))

    async def _rewind(self) -> None:
        """Move a stored firing from the future to now.

        The store is corrected too, because another worker may have to fire the next time.
        """
        key = self.terms.keys.schedule + self._key

        def rewind(t: Keys) -> int:
            fired_ms, last = read_schedule(t.get(key) or b"0")
            if fired_ms != self._stored_ms:  # another worker has been quicker
                return fired_ms
            t.put(key, b"%d %s" % (t.now_ms, last))
            return t.now_ms

        text = "the %s has fired %d minutes from now, so a clock is wrong; going by this one"
        logger.warning(text, self, (self._stored_ms - self.terms.db._wall_ms()) // 60_000)
        self._count_from(await self.terms.steps.in_transaction(rewind))

    def _count_from(self, fired_ms: int) -> None:
        self._stored_ms, self._next_ms = fired_ms, self._times.after(fired_ms)


def times_of(every: Duration | None, cron: str | None, zone: str | tzinfo) -> Times:
    """Return the times that the arguments of schedule() name. Raises InvalidArgument."""
    if (every is None) == (cron is None):
        raise InvalidArgument("a schedule needs either every= or cron=")
    if every is None:
        return _cron_times(cron, _zone_of(zone))
    if zone != "UTC":
        raise InvalidArgument("zone= is for cron=; every= counts from 1970 in UTC")
    every_ms = check_seconds(every, "every")
    return Times(lambda after_ms: (after_ms // every_ms + 1) * every_ms, str(every_ms))


def _cron_times(cron: str | None, zone: tzinfo) -> Times:
    """Return the times of a cron expression. Raises Unsupported without the package cronsim."""
    try:
        from cronsim import CronSim, CronSimError
    except ModuleNotFoundError as error:
        raise Unsupported(f"cron= needs cronsim: {install_command('cron')}") from error
    if not isinstance(cron, str):
        raise InvalidType(f"cron must be a str {_EXAMPLE}; not {cron!r}")

    def times(after_ms: int) -> int:
        found = CronSim(cron, datetime.fromtimestamp(after_ms // 1000, zone))
        # In the hour that repeats when summer time ends, CronSim may yield a time in the past.
        times_ms = (round(time.timestamp() * 1000) for time in found)
        return next((time_ms for time_ms in times_ms if time_ms > after_ms), FOR_EVER_MS)

    try:
        is_never = times(posix_env().wall_ms()) == FOR_EVER_MS
    except CronSimError as error:
        raise InvalidArgument(f"cron={cron!r}: {error}; give five fields, {_EXAMPLE}") from None
    if is_never:
        raise InvalidArgument(f"cron={cron!r} matches no future time")
    # Not every zone has a name that is the same in each process, so an offset stands for it.
    return Times(times, " ".join([*cron.split(), f"{datetime(2020, 1, 1, tzinfo=zone):%z}"]))


def _zone_of(zone: str | tzinfo) -> tzinfo:
    if isinstance(zone, tzinfo):
        # A zone of pytz has one fixed offset unless its localize() is called, so use its name.
        name = getattr(zone, "zone", None) if hasattr(zone, "localize") else None
        if name is None:
            return zone
        zone = str(name)
    # UTC must work even without a database of time zones.
    if zone == "UTC":
        return UTC
    from zoneinfo import ZoneInfo

    try:
        return ZoneInfo(zone)
    except (KeyError, ValueError, TypeError, OSError):
        advice = 'give one such as "Europe/Berlin", and install tzdata if the system has none'
        raise InvalidArgument(f"there is no time zone {zone!r}: {advice}") from None
