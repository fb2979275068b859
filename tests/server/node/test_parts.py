"""The node's small parts, each by its own promises."""

from __future__ import annotations

import gc
import logging
import weakref
from typing import Any

import pytest

import marram
from marram.errors import InvalidArgument
from marram.foundation.env.posix import posix_env
from marram.foundation.protocol.replies import OK
from marram.server.node.access.passwords import Password
from marram.server.node.access.rights import User, digest_of
from marram.server.node.command_table import CommandEntry, CommandTable
from marram.server.node.deferred import Deferred
from marram.server.node.maintenance.upkeep import EXPIRY_KEYS, EXPIRY_SLICE_MS
from marram.server.node.reports.latency import Latency
from marram.server.node.reports.monitor import quoted
from marram.server.node.reports.process import usage
from marram.server.node.reports.slowlog import REDACTED, SlowLog, redacted, truncated
from marram.server.node.work import Work
from tests.server.node.harness import FakeLoop, World
from tests.simulated.disk import MemoryEnv

# -- deferred --------------------------------------------------------------------------------------


def test_a_deferred_is_resolved_once_and_notifies_all_callbacks() -> None:
    deferred = Deferred()
    told: list[Any] = []
    deferred.on_done(told.append)
    deferred.on_done(told.append)
    deferred.resolve(b"first", 7)
    deferred.resolve(b"second", 8)
    deferred.on_done(told.append)
    assert told == [b"first"] * 3
    assert (deferred.done, deferred.reply, deferred.reply_position) == (True, b"first", 7)


# -- passwords -------------------------------------------------------------------------------------


def test_only_the_right_password_logs_in() -> None:
    user = User("ann", is_on=True, passwords=(digest_of(b"open sesame"),))
    assert user.accepts(b"open sesame")
    for wrong in (b"", b"open sesamE", b"open sesame\0", b"open sesame "):
        assert not user.accepts(wrong)
    with pytest.raises(InvalidArgument):
        Password(b"x", b"too few")


# -- what operators see ----------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("args", "shown"),
    [
        ([b"AUTH", b"p"], [b"AUTH", REDACTED]),
        ([b"auth", b"u", b"p"], [b"auth", REDACTED, REDACTED]),
        ([b"HELLO", b"3", b"AUTH", b"u", b"p"], [b"HELLO", b"3", b"AUTH", REDACTED, REDACTED]),
        (
            [b"hello", b"3", b"setname", b"auth", b"auth", b"u", b"p"],
            [b"hello", b"3", b"setname", b"auth", *[REDACTED] * 3],
        ),
        ([b"HELLO", b"3", b"SETNAME", b"me"], [b"HELLO", b"3", b"SETNAME", b"me"]),
        (
            [b"CONFIG", b"Set", b"timeout", b"1", b"RequirePass", b"p"],
            [b"CONFIG", b"Set", b"timeout", b"1", b"RequirePass", REDACTED],
        ),
        ([b"CONFIG", b"GET", b"requirepass"], [b"CONFIG", b"GET", b"requirepass"]),
        ([b"SET", b"auth", b"v"], [b"SET", b"auth", b"v"]),
        (
            b"MIGRATE h 1 k 0 9 AUTH p AUTH2 u p KEYS auth k".split(),
            b"MIGRATE h 1 k 0 9 AUTH * AUTH2 * * KEYS auth k".replace(b"*", REDACTED).split(),
        ),
    ],
)
def test_secrets_are_redacted(args: list[bytes], shown: list[bytes]) -> None:
    assert list(redacted(args)) == shown


def test_arguments_are_cut_at_the_limits_and_not_before() -> None:
    assert truncated([b"x" * 128] * 32) == [b"x" * 128] * 32
    assert truncated([b"x" * 129]) == [b"x" * 128 + b"... (1 more bytes)"]
    cut = truncated([b"x"] * 33)
    assert len(cut) == 32
    assert cut[-1] == b"... (2 more arguments)"


def test_the_slow_log_keeps_the_newest_and_its_numbers() -> None:
    log = SlowLog(2)
    for number in range(3):
        log.record([b"%d" % number], 5, 6, "here", b"")
    assert [entry.number for entry in log.newest(None)] == [2, 1]
    log.resize(1)
    assert [entry.number for entry in log.newest(None)] == [2]
    log.resize(0)
    log.record([b"x"], 5, 6, "here", b"")
    assert len(log) == 0


def test_latency_joins_samples_of_one_second_and_drops_what_is_quick() -> None:
    latency = Latency(10)
    for latency_ms, time_s in ((9, 1), (10, 1), (30, 1), (20, 1), (15, 2)):
        latency.record("event", latency_ms, time_s)
    assert list(latency.events()["event"]) == [(1, 30), (2, 15)]
    assert latency.worst_ms("event") == 30
    for time_s in range(500):
        latency.record("event", 11, time_s)
    assert len(latency.events()["event"]) == 160
    assert latency.reset("event")
    assert not latency.reset("event")
    assert latency.worst_ms("event") == 0


def test_bytes_are_quoted_as_redis_quotes_them() -> None:
    assert quoted(b'\\"\n\r\t\a\b\x00\x7f\xff ~') == '"\\\\\\"\\n\\r\\t\\a\\b\\x00\\x7f\\xff ~"'


def test_figures_about_the_process_are_read_or_zero() -> None:
    used = usage(posix_env())
    assert used.resident_bytes > 1 << 20
    assert used.user_s > 0
    assert usage(MemoryEnv()) == (0, 0.0, 0.0, 0)


# -- sessions --------------------------------------------------------------------------------------


def test_a_closed_session_holds_no_reference_to_its_connection() -> None:
    world = World()
    client = world.client()
    client("SUBSCRIBE", "c")
    gone = weakref.ref(client)
    gc.disable()
    try:
        client.close()
        del client
        assert gone() is None
    finally:
        gc.enable()
    world.close()


# -- the command table -----------------------------------------------------------------------------


def test_spellings_are_cached_within_bounds(monkeypatch: pytest.MonkeyPatch) -> None:
    commands = CommandTable(
        entry.command for entry in World().node.commands.statistics() if "|" not in entry.name
    )
    before = len(commands.spellings)
    get = commands.find(b"GeT")
    assert isinstance(get, CommandEntry)
    assert commands.spellings[b"GeT"] is get is commands.find(b"get")
    monkeypatch.setattr("marram.server.node.command_table._NAMES_CACHED_MAX", before + 1)
    assert commands.find(b"gEt") is get
    assert len(commands.spellings) == before + 1


def test_a_histogram_counts_in_powers_of_two() -> None:
    entry = next(iter(World().node.commands.statistics()))
    for elapsed_us in (0, 1, 2, 3, 1000, 1 << 40):
        entry.record(elapsed_us)
    counts = entry.histogram_us
    assert (counts[0], counts[1], counts[2], counts[10], counts[31]) == (1, 1, 2, 1, 1)
    assert entry.timed_calls == sum(counts) == 6


# -- upkeep ----------------------------------------------------------------------------------------


def test_a_request_during_a_shared_job_waits_for_the_next_run() -> None:
    env = MemoryEnv()
    loop = FakeLoop(env)
    runs: list[int] = []
    work = Work(env, loop, "work")
    told: list[tuple[str, object]] = []

    def job() -> int:
        runs.append(len(runs) + 1)
        if len(runs) == 1:
            ask("second")
            ask("third")
        return runs[-1]

    def ask(name: str) -> None:
        work.share(job, lambda run: told.append((name, run)))

    ask("first")
    env.run_background()
    assert work.is_busy, "until the results are delivered"
    loop.run()
    assert told == [("first", 1), ("second", 2), ("third", 2)]
    assert not work.is_busy


def test_a_shared_job_that_fails_reports_its_error() -> None:
    env = MemoryEnv()
    loop = FakeLoop(env)

    def work() -> None:
        raise OSError("no")

    told: list[Exception | None] = []
    shared = Work(env, loop, "work")
    for _ in range(2):
        shared.share(work, told.append)
    env.run_background()
    loop.run()
    assert [type(each) for each in told] == [OSError, OSError]


def test_expired_keys_are_deleted_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    world = World()
    client = world.client()
    client("CONFIG", "SET", "latency-monitor-threshold", "1")
    for number in range(3 * EXPIRY_KEYS):
        client("SET", f"k{number}", "v", "PX", "10")
    world.advance(1000)
    # Each batch takes longer than a slice.
    expire_due = world.store.expire_due

    def slow(limit: int) -> int:
        world.machine.advance(10)
        return expire_due(limit)

    monkeypatch.setattr(world.store, "expire_due", slow)
    world.node.tick()
    assert world.stored_keys() == 2 * EXPIRY_KEYS
    assert [event for event, *_ in client("LATENCY", "LATEST")] == [b"expire-cycle"]
    world.node.tick()
    assert world.stored_keys() == 2 * EXPIRY_KEYS, "first comes a pause"
    for left in (EXPIRY_KEYS, 0):
        world.advance(2 * EXPIRY_SLICE_MS)
        assert world.stored_keys() == left, "no tick was needed"
    world.close()


def test_a_tick_on_a_full_disk_warns_once(caplog: pytest.LogCaptureFixture) -> None:
    world = World()
    client = world.client()
    for number in range(10_000):  # to delete them takes more than a log reserves
        client("SET", f"k{number:04}", "v", "PX", "10")
    world.node.upkeep.active_expiry = False
    world.advance(1000)
    world.fill_disk()
    while client("SET", "big", "x" * 1000) is OK:
        world.settle()
    world.node.upkeep.active_expiry = True
    with caplog.at_level(logging.WARNING, "marram.server.node"):
        for _ in range(10):
            world.node.tick()
    assert client("GET", "k0000") is None
    complaints = [record for record in caplog.records if record.name == "marram.server.node"]
    assert len(complaints) == 1
    assert world.stored_keys() > 0
    world.store.close()


@pytest.mark.parametrize("error", [marram.Corruption("a table"), OSError(5, "a table")])
def test_expiry_goes_on_after_an_error(error: Exception, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(count: int) -> int:
        raise error

    world = World()
    client = world.client()
    client("SET", "k", "v", "PX", "10")
    with monkeypatch.context() as patch:
        patch.setattr(world.store, "expire_due", fail)
        world.machine.advance(1000)  # without a flush, which would drop the key
        world.node.tick()
    assert world.stored_keys() == 1
    world.node.tick()
    assert world.stored_keys() == 0
    world.close()


def test_a_tick_starts_a_checkpoint_that_is_due() -> None:
    world = World(checkpoint_log_bytes=1000)
    client = world.client()
    client("SET", "k", "x" * 2000)
    world.settle()
    client("DEL", "k")
    world.settle()
    number = world.store.generations.number
    world.node.tick()
    world.settle()
    assert world.store.generations.number == number + 1
    world.close()


def test_a_tick_has_logs_removed_that_were_kept_for_replicas_for_too_long() -> None:
    world = World(replica_log_bytes=10**6, replica_log_age_s=100)
    world.client()("SET", "k", "v")
    world.settle()
    world.store.checkpoint()
    kept = world.store.history.oldest
    for seconds, is_kept in ((70, True), (20, True), (60, False)):
        world.advance(seconds * 1000)
        world.node.tick()
        world.settle()
        assert (world.store.history.oldest == kept) == is_kept
    world.close()


def test_a_replica_hides_an_expired_key_and_does_not_delete_it() -> None:
    world = World()
    client = world.client()
    client("SET", "k", "v", "PX", "10")
    world.settle()
    world.store.follow()
    world.store.clock.hear(world.store.now_ms() + 10)
    world.node.begin_turn()
    assert client("GET", "k") is None
    world.node.tick()
    assert (world.store.last, world.stored_keys()) == (1, 1)
    world.close()
