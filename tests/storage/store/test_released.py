"""What earlier releases wrote opens whole, in every way in which a store is read."""

from __future__ import annotations

import logging
import random
import tempfile
from pathlib import Path

import pytest

import marram
from marram.cli.cluster.diverged import _batches
from marram.errors import Corruption
from marram.foundation.env import layout
from marram.storage.bucket.choice import choose
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from marram.storage.tools.verify import verify_directory
from tests.depth import SEED, deep
from tests.each import for_each
from tests.golden.make_stores import User
from tests.machine import needs_lua
from tests.server.serving import serving
from tests.simulated.disk import MemoryEnv
from tests.storage.store.released import (
    RELEASES,
    STORES,
    TRANSLATED,
    Released,
    disk,
    files_of,
    shown,
)
from tests.system.crash.history import DIRECTORY

EARLIER = [each for each in STORES if each.release in TRANSLATED]


def contents(env: MemoryEnv, directory: str = DIRECTORY) -> dict[str, bytes]:
    """All files of a directory and of the folders in it."""
    found: dict[str, bytes] = {}
    for name in env.list_dir(directory):
        path = f"{directory}/{name}"
        try:
            found |= contents(env, path)
        except NotADirectoryError:
            found[path] = env.contents(path)
    return found


@for_each(STORES)
def test_a_released_store_opens_whole_and_goes_on(store: Released) -> None:
    env = store.put(disk())
    with marram.open(DIRECTORY, env=env) as db:
        assert shown(db) == store.content()
        report = db.verify()
        assert report.ok, report.problems
        assert not report.orphans
        db.put(b"new", b"value")

    assert layout.UPGRADE not in env.list_dir(DIRECTORY)
    with marram.open(DIRECTORY, env=env) as db:
        assert shown(db) == {**store.content(), (0, b"new"): (b"value", 0)}


@for_each(STORES)
def test_what_only_reads_a_released_store_changes_nothing(store: Released) -> None:
    env = store.put(disk())
    before = contents(env)

    with marram.open(DIRECTORY, env=env, read_only=True) as db:
        assert shown(db) == store.content()
    report = verify_directory(env, DIRECTORY)
    assert report.ok, report.problems
    convert(env, DIRECTORY, "/other", "lsm" if store.engine == "memory" else "memory")
    restore(env, DIRECTORY, "/restored")

    assert contents(env) == before
    for copy in ("/other", "/restored"):
        with marram.open(copy, env=env) as db:
            assert shown(db) == store.content(), copy


@for_each([each for each in STORES if each.condition == "-backup"])
def test_a_released_backup_is_found_among_newer_ones(store: Released) -> None:
    env = store.put(disk(), "/backups/by hand")

    assert choose(env, "/backups", None) == "/backups/by hand"


def test_an_upgrade_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    env = EARLIER[0].put(disk())
    with caplog.at_level(logging.INFO, "marram"):
        for _ in range(2):
            marram.open(DIRECTORY, env=env).close()

    assert [record.getMessage().count("marram 0.1") > 0 for record in caplog.records] == [True]


@for_each(EARLIER)
def test_an_upgraded_store_keeps_its_history(store: Released) -> None:
    """Its logs are there for replicas and watchers, as far back as they were."""
    if store.condition == "-backup":
        return  # it begins with its only log
    env = store.put(disk())
    with marram.open(DIRECTORY, env=env, replica_log_bytes=1 << 20) as db:
        assert db.store.history.oldest == 0
        chains = [db.store.history.mark(number) for number in range(db.position.sequence + 1)]
        assert None not in chains

    with marram.open(DIRECTORY, env=env, replica_log_bytes=1 << 20) as db:
        assert chains == [db.store.history.mark(number) for number in range(len(chains))]


@for_each(RELEASES)
def test_a_released_file_of_diverged_batches_is_read(release: str) -> None:
    for store in (Released(release, "memory"), Released(release, "lsm")):
        env = store.put(disk())
        (name,) = filter(layout.is_diverged, env.list_dir(DIRECTORY))
        for _ in range(2):  # before and after the upgrade
            batches = list(_batches(env, f"{DIRECTORY}/{name}"))
            assert [changes[0][2] for _, changes in batches] == [b"late:2", b"late:3", b"late:4"]
            marram.open(DIRECTORY, env=env).close()


@for_each([each for each in EARLIER if each.condition == "-killed"])
def test_a_torn_tail_of_an_earlier_log_is_cut_and_reported(store: Released) -> None:
    env = store.put(disk())
    number = layout.numbered(env.list_dir(DIRECTORY))["logfile"][-1]
    path = layout.log_path(DIRECTORY, number)
    data = env.contents(path)
    last = data.rindex(b"late:4")
    env.mutate(path, last, b"x")
    assert verify_directory(env, DIRECTORY).torn_tail_bytes > 0

    with marram.open(DIRECTORY, env=env) as db:
        assert db.store.recovered.cut_bytes > 0
        content = store.content()
        del content[0, b"late:4"]
        assert shown(db) == content


@pytest.mark.slow
@for_each(EARLIER)
def test_damage_in_an_earlier_store_is_corruption_and_changes_nothing(store: Released) -> None:
    """Every file that counts, at places drawn at random."""
    if store.condition == "-killed":
        return  # as the closed one, but for the end of its log
    rng = random.Random(SEED)
    untouched = store.put(disk())
    found = 0
    for path, data in contents(untouched).items():
        name = path.rpartition("/")[2]
        if name in ("LOCK", "version") or layout.is_diverged(name):
            continue
        for _ in range(deep(100)):
            at = rng.randrange(len(data.rstrip(b"\0")))
            env = store.put(disk())
            env.mutate(path, at, bytes([data[at] ^ 1 << rng.randrange(8)]))
            before = contents(env)
            try:
                with marram.open(DIRECTORY, env=env) as db:
                    assert shown(db) == store.content(), (path, at)
            except Corruption as error:
                found += 1
                assert path in str(error) or name.startswith("logfile"), (path, at, error)
                after = contents(env)
                before.pop(f"{DIRECTORY}/LOCK", None)
                after.pop(f"{DIRECTORY}/LOCK")
                assert after == before, (path, at)
    assert found > deep(100)


def unpacked(release: str, engine: str, scratch: str) -> Path:
    """The directory `data` in `scratch`, with a store that the release has closed."""
    directory = Path(scratch) / "data"
    for path, data in files_of(release).items():
        if path.startswith(f"{engine}/"):
            target = directory / path.removeprefix(f"{engine}/")
            target.parent.mkdir(exist_ok=True)
            target.write_bytes(data)
    return directory


@for_each(["memory", "lsm"])
def test_a_released_store_has_its_failed_jobs_and_its_tokens(engine: str) -> None:
    with (
        tempfile.TemporaryDirectory() as scratch,
        marram.open(unpacked("0.4.0", engine, scratch)) as db,
    ):
        assert [entry[1:] for entry in db.queue("failed").entries()] == [
            ("delayed", "retried", 1, ""),
            ("dead", "dead", 1, "it failed"),
        ]
        last = int(db[b"marram-locks/{used}"])
        with db.lock("used") as lock:
            assert lock.token > last


@for_each(["memory", "lsm"])
def test_a_released_store_has_its_unique_and_urgent_jobs(engine: str) -> None:
    with (
        tempfile.TemporaryDirectory() as scratch,
        marram.open(unpacked("0.5.0", engine, scratch)) as db,
    ):
        jobs = db.queue("planned")
        jobs.put("again", unique="u")
        assert [entry.value for entry in jobs.entries()] == ["urgent", "once"]


@for_each(["memory", "lsm"])
def test_a_released_store_has_its_dicts_tasks_and_results(engine: str) -> None:
    with (
        tempfile.TemporaryDirectory() as scratch,
        marram.open(unpacked("0.6.0", engine, scratch)) as db,
    ):
        things, tasks = db.dict("things"), db.queue("tasks")
        assert things["mixed"] == {"json": [1, 2.5, None], "other": (b"\xff", {3})}
        assert things["json"] == {"name": "Zoë", "large": 2**70}

        @tasks.task(name="double")
        def double(x: int) -> int:
            return 2 * x

        assert double.get_result(things["done"]).get(timeout=0) == 42
        marram.Worker(tasks).run(until_empty=True)
        assert double.get_result(things["waiting"]).get(timeout=0) == 8


@needs_lua
@for_each(["memory", "lsm"])
def test_a_released_store_has_what_libraries_and_servers_kept(engine: str) -> None:
    """Of 0.2: jobs, typed views, memoized results; groups of streams, functions, users."""
    with tempfile.TemporaryDirectory() as scratch:
        with marram.open(unpacked("0.2.0", engine, scratch)) as db:
            assert db.typed(str, User, prefix="users/")["ada"] == User("Ada", 36)
            job = db.queue("mails").take(timeout=5)
            assert job is not None
            assert job.value == "first"
            calls = []

            @db.memoize(name="square", track_code=False)  # type: ignore[untyped-decorator]
            def square(x: int) -> int:
                calls.append(x)
                return x * x

            assert (square(7), calls) == (49, [])
            assert db.increment(b"counter") == 42
        with serving(Path(scratch)) as running, running.connect() as client:
            assert client.ask(b"XPENDING", b"stream", b"group")[0] == 3
            assert client.ask(b"HEXPIRETIME", b"hash", b"FIELDS", b"1", b"f7") == [4102444800]
            assert client.ask(b"FCALL", b"hi", b"0", b"you") == b"hi you"
            client.ask(b"AUTH", b"ada", b"secret")
            assert client.ask(b"GET", b"string:00") == b"0 0 0 0 0 "
