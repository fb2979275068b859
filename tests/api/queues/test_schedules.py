"""Periodic jobs, on a clock that the test moves."""

from __future__ import annotations

import sys
from datetime import datetime, timedelta, tzinfo
from random import Random
from zoneinfo import ZoneInfo

import pytest

import marram
from marram.api.recipes.coroutines import finished
from marram.foundation.env import skipping
from tests.simulated.disk import MemoryEnv

BERLIN = ZoneInfo("Europe/Berlin")
MINUTE_MS = 60_000


class Site:
    """A queue, and workers that have the same schedule for it."""

    def __init__(self, monkeypatch, start, **when):
        self.env = MemoryEnv(wall_ms=int(start.timestamp() * 1000))
        monkeypatch.setattr(skipping, "posix_env", lambda: self.env)
        self.db = marram.open("/data", env=self.env, durability="none")
        self.jobs, self.when = self.db.queue("x", "str", attempts=1), when
        self.workers = [self.new_worker() for _ in range(3)]

    def new_worker(self):
        worker = marram.Worker({})
        worker.schedule(self.jobs, "a name", "value", **self.when)
        return worker._plan.schedules[0]

    def look(self, minutes=0):
        """Let time pass, and each worker do what its keeper does; return the number of jobs."""
        self.env.advance(minutes * MINUTE_MS)
        for schedule in self.workers:
            while not finished(schedule.keep()):
                pass
        return sum(self.jobs.counts())

    def firings(self, minutes):
        """Return the local times of the jobs of so long, with workers that keep restarting."""
        found, random = [], Random(1)
        for _ in range(minutes // 10):
            self.workers[random.randrange(3)] = self.new_worker()
            if self.look(10):
                self.jobs.take(timeout=0).done()
                found.append(f"{datetime.fromtimestamp(self.env.wall_ms() / 1000, BERLIN):%d %R%z}")
        self.db.close()
        return found


def test_a_schedule_waits_for_its_first_time_skips_while_busy_and_catches_up_once(monkeypatch):
    site = Site(monkeypatch, datetime(2027, 1, 1, 0, 20, tzinfo=BERLIN), every=timedelta(hours=1))
    assert [site.look(), site.look(39), site.look(1)] == [0, 0, 1]
    assert site.look(60) == 1  # it still waits
    job = site.jobs.take()
    assert (job.value, site.look(60)) == ("value", 1)  # it still runs
    job.retry()
    assert site.look(30) == 1
    assert site.look(6000) == 2  # a dead letter holds nothing up, and 100 times are one
    site.jobs.take().done()
    assert [site.look(29), site.look(1)] == [1, 2]
    site.db.close()


@pytest.mark.parametrize(
    ("start", "cron", "expected"),
    [
        ((3, 27), "30 2 * * *", ["28 03:00+0200", "29 02:30+0200"]),
        ((10, 30), "30 2 * * *", ["31 02:30+0200", "01 02:30+0100"]),
    ],
)
def test_a_daily_job_is_put_once_when_the_clocks_change(monkeypatch, start, cron, expected):
    noon = datetime(2027, *start, 12, tzinfo=BERLIN)
    assert Site(monkeypatch, noon, cron=cron, zone="Europe/Berlin").firings(48 * 60) == expected


def test_an_hourly_job_is_put_in_both_of_the_repeated_hours(monkeypatch):
    site = Site(
        monkeypatch, datetime(2027, 10, 31, 1, tzinfo=BERLIN), cron="30 * * * *", zone=BERLIN
    )
    hours = ["01:30+0200", "02:30+0200", "02:30+0100", "03:30+0100"]
    assert site.firings(4 * 60) == [f"31 {hour}" for hour in hours]


def test_a_firing_that_is_late_into_the_repeated_hour_is_not_doubled(monkeypatch):
    noon = datetime(2027, 10, 30, 12, tzinfo=BERLIN)
    site = Site(monkeypatch, noon, cron="30 2 * * *", zone=BERLIN)
    assert [site.look(), site.look(15 * 60 + 10)] == [0, 1]  # at the second 02:10
    site.jobs.take().done()
    assert site.firings(6 * 60) == []


@pytest.mark.parametrize("restarts", [False, True])
def test_a_schedule_goes_on_after_a_clock_was_a_year_ahead(monkeypatch, caplog, restarts):
    site = Site(monkeypatch, datetime(2028, 1, 1, 0, 20, tzinfo=BERLIN), every=3600)
    assert site.look() == 0
    site.env = MemoryEnv(wall_ms=site.env.wall_ms() - 365 * 24 * 60 * MINUTE_MS)
    if restarts:
        site.workers = [site.new_worker() for _ in range(3)]
    assert [site.look(), site.look(39), site.look(1)] == [0, 0, 1]
    assert "so a clock is wrong" in caplog.text
    site.jobs.take().done()
    assert [site.look(59), site.look(1)] == [0, 1]
    site.db.close()


def test_a_wrong_clock_does_not_silence_workers_that_never_run_at_a_firing(monkeypatch):
    site = Site(monkeypatch, datetime(2028, 1, 1, 0, 20, tzinfo=BERLIN), every=3600)
    assert site.look() == 0
    site.env = MemoryEnv(wall_ms=site.env.wall_ms() - 365 * 24 * 60 * MINUTE_MS)
    for minutes, jobs in ((0, 0), (60, 1)):
        site.workers = [site.new_worker()]
        assert site.look(minutes) == jobs
    site.db.close()


def test_a_clock_that_is_a_little_ahead_doubles_no_firing(monkeypatch):
    site = Site(monkeypatch, datetime(2027, 1, 1, 0, 20, tzinfo=BERLIN), every=3600)
    assert [site.look(), site.look(40)] == [0, 1]
    site.jobs.take().done()
    site.env = MemoryEnv(wall_ms=site.env.wall_ms() - 5 * MINUTE_MS)
    site.workers = [site.new_worker()]
    assert [site.look(), site.look(10)] == [0, 0]
    site.db.close()


@pytest.mark.parametrize(
    "when", [{"cron": "0 3 * * *"}, {"cron": "0 2 * * *", "zone": "UTC"}, {"every": 86400}]
)
def test_a_schedule_with_other_times_waits_for_the_next_of_them(monkeypatch, when):
    night = datetime(2027, 1, 1, 0, 20, tzinfo=BERLIN)
    site = Site(monkeypatch, night, cron="0 2 * * *", zone=BERLIN)
    assert site.look() == 0
    site.workers, site.when = [], when
    site.look(12 * 60)
    site.workers = [site.new_worker()]
    assert site.look() == 0
    # A time that is missed from now on is caught up.
    site.workers = [site.new_worker()]
    assert site.look(24 * 60) == 1
    site.db.close()


def test_a_zone_of_pytz_counts_by_its_name(monkeypatch):
    class Pytz(tzinfo):  # whose arithmetic keeps one offset, and which has no fold
        zone, localize = "Europe/Berlin", None

    noon = datetime(2027, 10, 30, 12, tzinfo=BERLIN)
    site = Site(monkeypatch, noon, cron="30 2 * * *", zone=Pytz())
    assert site.firings(48 * 60) == ["31 02:30+0200", "01 02:30+0100"]


def test_a_wrong_schedule_is_refused_at_once(tmp_path, monkeypatch):
    with marram.open(tmp_path) as db:
        jobs, worker = db.queue("x", int), marram.Worker({})
        worker.schedule(jobs, "taken", 1, every=1)
        for name, value, when, text in (
            ("a", 1, {}, "either every= or cron="),
            ("a", 1, {"every": 1, "cron": "* * * * *"}, "either every= or cron="),
            ("a", 1, {"every": 0}, "every must be above 0"),
            ("a", 1, {"every": 1, "zone": "Europe/Berlin"}, "zone= is for cron="),
            ("a", 1, {"cron": "61 * * * *"}, "Bad minute"),
            ("a", 1, {"cron": "daily"}, "five fields"),
            ("a", 1, {"cron": "0 0 30 2 *"}, "0 0 30 2"),
            ("a", 1, {"cron": "* * * * *", "zone": "Berlin"}, "no time zone 'Berlin'"),
            ("a", "one", {"every": 1}, "does not fit"),
            ("", 1, {"every": 1}, "not empty"),
            ("taken", 1, {"every": 1}, "already has a schedule"),
        ):
            with pytest.raises(marram.InvalidArgument, match=text):
                worker.schedule(jobs, name, value, **when)
        monkeypatch.setitem(sys.modules, "cronsim", None)
        with pytest.raises(marram.Unsupported, match=r"\[cron\]"):
            worker.schedule(jobs, "a", 1, cron="* * * * *")


def test_queues_of_two_keyspaces_may_have_schedules_of_one_name(tmp_path):
    with marram.open(tmp_path, durability="none") as db:
        worker, tenants = marram.Worker({}), [db.keyspace(1), db.keyspace(2)]
        for tenant in tenants:
            worker.schedule(tenant.queue("x"), "daily", 1, every=86400)
        worker.run(until_empty=True)
        assert all(b"marram-queues/{x}/schedule/daily" in tenant for tenant in tenants)
