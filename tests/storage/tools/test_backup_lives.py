"""An operator's life with backups, drawn from a seed, on a simulated disk.

The model is the list of the store's states, each with its time. Every restore must give exactly the
state of the time that it says it has reached. It may fall short, or be refused, only for a reason
that the model knows. A run to a folder must never fail. If a folder has several histories, one of
the commands that the refusal gives must restore what was asked for.

In some lives the backups are made by a follower, which catches up just before each run. In others,
a server's runs, which state the retention, alternate with those of `marram backup --add`, which
state none. One disk in five has no hard links.

In a second kind of life, a primary and its replica share the folder or the bucket, and take each
other's place. Its oracle is P15.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable, Iterator
from contextlib import closing, nullcontext, suppress
from dataclasses import dataclass
from itertools import count
from random import Random

import pytest

import marram
from marram.cluster.replication.primary import _joined
from marram.errors import Corruption, InvalidArgument, NotAStore, UnsupportedFormat
from marram.foundation.coding.batch import Batch, put
from marram.foundation.options import Options
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.bucket import Bucket
from marram.storage.bucket.folder import FolderBackup
from marram.storage.bucket.objects import DirectoryObjects
from marram.storage.bucket.restore import restore as restore_archive
from marram.storage.bucket.uploader import Replaced, Uploader, upload_once
from marram.storage.log.format import SPAN_BITS
from marram.storage.log.tail import Frame
from marram.storage.store import epochs
from marram.storage.store.directory import make_directory
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store
from marram.storage.tools.backup import backup
from marram.storage.tools.folder import archives_in
from marram.storage.tools.restore import Reached, RestorePoint
from tests.depth import SEED, deep
from tests.simulated.disk import MemoryEnv
from tests.storage.bucket.folders import periodic_backups, restore_from

DAY_MS = 24 * 3600 * 1000
KEEP_MS = 2 * DAY_MS
ROOT = "/backups"
STEPS = 50
ONCE_FAILED = [10139, 10235, 20622, 50260, 50436]
WITH_AN_EMPTY_FOLLOWER = [10004, 10014]
DAMAGE = Corruption, UnsupportedFormat

State = dict[bytes, bytes]
Timeline = list[tuple[int, State]]


@dataclass
class Run:
    """One run of a backup, which may have been killed.

    since_ms: from this time up to its own it has promised a restore; None once that is void.
    sizes: of all the backups' files after it.
    """

    time_ms: int
    timeline: Timeline
    is_finished: bool
    since_ms: int | None
    sizes: dict[str, int]

    def state_at(self, time_ms: int) -> State:
        return [state for at_ms, state in self.timeline if at_ms <= time_ms][-1]


def files_in(env: MemoryEnv, path: str) -> Iterator[str]:
    try:
        for name in env.list_dir(path):
            yield from files_in(env, f"{path}/{name}")
    except NotADirectoryError:
        yield path


def copy_files(env: MemoryEnv, source: str, target: str) -> None:
    for path in files_in(env, source):
        make_directory(env, target + path.removeprefix(source).rpartition("/")[0])
        env.put_file(target + path.removeprefix(source), env.contents(path))


def catch_up(follower: Store, primary: Store) -> None:
    if follower.epoch < primary.epoch:
        follower.raise_epoch(primary.epoch)
    with closing(primary.history.tail(follower.last)) as tail:
        for each in _joined(tail.read(1 << 20), 1 << 20):
            fields = each.first_sequence, each.count, each.epoch, each.time_ms, each.payload
            follower.write_frame(Frame(*fields))
    follower.wait(follower.last)
    follower.hear_clock(primary.now_ms(), primary.clock.ahead_ms, primary.last)


def archive_in(env: MemoryEnv) -> Archive:
    return Archive(Bucket(env, DirectoryObjects(env, ROOT)))


def restored(env: MemoryEnv, is_bucket: bool, target: str, to: RestorePoint | None, source=ROOT):
    if is_bucket:
        reached = restore_archive(archive_in(env), target, to=to)
    else:
        reached = restore_from(env, source, target, to)
    with marram.open(target, env=env, read_only=True) as db:
        assert db.position.sequence == reached.position.sequence
        return dict(db), reached


def offered_by(error: Exception) -> list[str]:
    """Return the backups for which a refusal gives commands."""
    return re.findall(r"marram restore (\S+) --dir", str(error))


class Life:
    """A store, its backups, and the model. Each public method but live() is one step."""

    def __init__(self, seed: int, caplog: pytest.LogCaptureFixture) -> None:
        self.random, self.caplog = Random(seed), caplog
        self.is_bucket, self.engine = bool(seed & 1), "lsm" if seed & 2 else "memory"
        self.env = MemoryEnv(seed=seed)
        self.has_follower = seed % 8 in (4, 6) and seed not in ONCE_FAILED
        self.has_command = seed % 3 == 0 and seed not in ONCE_FAILED
        self.has_stated = False  # whether a run that stated the retention has finished
        self.numbers = count()
        self.follower = 0  # which one; a new one replaces it when the store's log does not continue
        self.runs: list[Run] = []
        self.copies: list[tuple[str, Timeline]] = []
        self.is_harmed = False  # a backup was damaged
        self.is_repaired = False  # a run has finished since the last harm
        self.went_back = self.was_emptied = False
        self.data, self.timeline = "/data", [(0, {})]
        self.logged_since_ms: int | None = None  # the last run, if the store's log continues it
        make_directory(self.env, ROOT)

    def live(self) -> None:
        usual = [self.write] * 4 + [self.back_up, self.restore] * 3
        rare = [self.kill_backup, self.put_back, self.empty]
        rare += [self.wait_a_day, self.checkpoint, self.harm]
        steps = [*usual, self.copy_store, *self.random.sample(rare, 3)]
        steps += [self.wait_a_day] * 2 * self.has_command
        for step in [self.write, self.back_up, *self.random.choices(steps, k=STEPS), self.restore]:
            self.env.advance(self.random.randint(2, 500))
            print(self.env.wall_ms(), step.__name__)
            step()

    # -- the store ---------------------------------------------------------------------------------

    def write(self) -> None:
        with marram.open(self.data, env=self.env, engine=self.engine) as db:
            db.put(b"brief", b"a server that finds it expired deletes it", ttl=0.001)
            for _ in range(self.random.randint(1, 4)):
                self.env.advance(self.random.randint(2, 50) + self._span_ms())
                state, key = dict(self.timeline[-1][1]), b"key %d" % self.random.randrange(8)
                if key in state and self.random.random() < 0.3:
                    del db[key], state[key]
                else:
                    db[key] = state[key] = b"%d " % next(self.numbers) * 30
                self.timeline = [*self.timeline, (self.env.wall_ms(), state)]
        self.env.advance(self._span_ms())

    def checkpoint(self) -> None:
        with marram.open(self.data, env=self.env, engine=self.engine) as db:
            db.checkpoint()
        # The store keeps the log for a folder's next run, unless its follower makes the runs.
        if self.is_bucket or self.has_follower or self.went_back:
            self.logged_since_ms, self.follower = None, self.follower + 1

    def copy_store(self) -> None:
        copy = f"/data{next(self.numbers)}"
        copy_files(self.env, self.data, copy)
        self.copies.append((copy, self.timeline))

    def put_back(self) -> None:
        if self.copies:
            self.data, self.timeline = self.copies.pop(self.random.randrange(len(self.copies)))
            self.logged_since_ms, self.went_back = None, True

    def empty(self) -> None:
        self.data, self.timeline = f"/data{next(self.numbers)}", [(0, {})]
        self.logged_since_ms, self.was_emptied = None, True
        marram.open(self.data, env=self.env, engine=self.engine).close()

    def wait_a_day(self) -> None:
        """Then a run makes a full copy, and prunes."""
        self.env.advance(DAY_MS)
        self.back_up()

    # -- the backups -------------------------------------------------------------------------------

    def back_up(self) -> None:
        if self._run():
            since_ms = self.logged_since_ms or self.env.wall_ms()
            self._note_run(None if self.is_harmed else since_ms, is_finished=True)
            self.logged_since_ms, self.has_stated = self.env.wall_ms(), True
            self.is_repaired = True

    def kill_backup(self) -> None:
        """Go on with the disk as a kill or a power cut leaves it, at a random call of a run."""
        env, calls, clones = self.env, count(1), [self.env]

        def maybe_crash(operation: str, path: str) -> None:
            if path.startswith(ROOT) and not self.random.randrange(next(calls)):
                clones.append(env.crash_clone(self.random.choice([0.5, 1]), next(self.numbers)))

        env.on_call = maybe_crash
        self._run()
        env.on_call, self.env, self.logged_since_ms = None, clones[-1], None
        self._note_run(None, is_finished=False)

    def harm(self) -> None:
        """Delete, cut or damage one file."""
        env, sizes = self.env, self._sizes()
        paths = [path for path in sizes if sizes[path] and not re.search("LOCK|/keep|/end", path)]
        if not paths:
            return
        path = self.random.choice(paths + [each for each in paths if "/log" in each] * 3)
        data, at = env.contents(path), self.random.randrange(sizes[path])
        how = self.random.choice(["delete", "cut", "damage"])
        print(how, path, at, "of", len(data))
        if how == "delete":
            env.remove(path)
        elif how == "cut":
            env.put_file(path, data[:at])
        else:
            env.mutate(path, at, bytes([data[at] ^ 0x40]))
        self._void(lambda had: path in had)

    def restore(self) -> None:
        self._check_newest()
        run = self.random.choice(self.runs)
        self._check_time(run.time_ms - self.random.choice([0, 1, self.random.randrange(1000)]))
        if self.has_command:
            self._check_time(self.env.wall_ms() - KEEP_MS + 60_000)
        if self.has_follower and len(run.timeline) > 1:
            self._check_time(self.random.choice(run.timeline[1:][-4:])[0])

    # -- the checks --------------------------------------------------------------------------------

    def _check_newest(self) -> None:
        last = [run for run in self.runs if run.is_finished][-1]
        # A run to a folder has read the backup back, and so has repaired any damage before it.
        is_whole = last.since_ms is not None or (self.is_repaired and not self.is_bucket)
        try:
            found = self._restored(None)
        except (*DAMAGE, InvalidArgument, NotAStore) as error:
            assert self.is_harmed and not (is_whole and last is self.runs[-1]), error
            return
        assert all(state in self._states_at(reached.time_ms) for state, reached in found)
        # Nothing in a bucket shows that its newest objects are lost, but for the time reached.
        if is_whole or not (self.is_bucket or self.went_back or self.was_emptied):
            state, reached = max(found, key=lambda each: each[1].time_ms)
            assert reached.time_ms >= last.time_ms, "the newest state was not restored"
            assert last is not self.runs[-1] or state == last.state_at(last.time_ms)

    def _check_time(self, time_ms: int) -> None:
        try:
            found = self._restored(RestorePoint(time_ms))
        except (*DAMAGE, InvalidArgument, NotAStore) as error:
            assert not self._is_promised(time_ms), error
            return
        states = list(self._states_at(time_ms))
        assert any(state in states for state, _ in found), "another state than that of the time"
        assert all(reached.time_ms == time_ms for _, reached in found)

    def _states_at(self, time_ms: int) -> Iterator[State]:
        """The state at a time, as the next run saw it; or a later one, if that may be lost.

        A store that is put forward to a later copy continues that run, with writes of its past.
        """
        kept: Timeline = []
        for run in self.runs:
            if run.time_ms >= time_ms and run.timeline[: len(kept)] == kept:
                yield run.state_at(time_ms)
                if not kept and run.since_ms is not None and run.since_ms <= time_ms:
                    kept = run.timeline

    def _is_promised(self, time_ms: int) -> bool:
        # A damaged segment may have writes of the millisecond with which the one before it ends.
        slack_ms = self.is_harmed
        return time_ms >= self.env.wall_ms() - KEEP_MS and any(
            run.since_ms is not None and run.since_ms <= time_ms <= run.time_ms - slack_ms
            for run in self.runs
        )

    # -- the steps' parts --------------------------------------------------------------------------

    def _run(self) -> bool:
        is_command = self.has_command and self.has_stated and self.random.random() < 0.5
        keep_s = None if is_command else KEEP_MS // 1000
        with closing(open_store(self.data, self.env, Options())) as store:
            if not self.is_bucket:
                with self._follower_of(store) if self.has_follower else nullcontext(store) as own:
                    FolderBackup(own, ROOT, keep_s).run(verifies=is_command or self.is_harmed)
                return True
            try:
                upload_once(store, archive_in(self.env), keep_s)
            except Replaced:
                assert self.went_back or self.was_emptied
                return False
            except DAMAGE:
                assert self.is_harmed
                self._note_run(None, is_finished=False)
                return False
        return True

    def _span_ms(self) -> int:
        """A follower may give a batch the time of a later one in the same span."""
        return self.has_follower << SPAN_BITS

    def _follower_of(self, primary: Store) -> closing[Store]:
        """Open the store's follower, and let it catch up: by the log if it can, else by a copy."""
        path = f"{self.data} follower {self.follower}"
        if not self.env.exists(path):
            backup(primary, path)
            self.env.remove(f"{path}/backup.end")
        follower = open_store(path, self.env, Options(), may_follow=True)
        follower.follow()
        catch_up(follower, primary)
        return closing(follower)

    def _restored(self, to: RestorePoint | None) -> list[tuple[State, Reached]]:
        """Return the result of a restore, or of each command that its refusal gives."""
        self.caplog.clear()
        try:
            return [restored(self.env, self.is_bucket, f"/restored{next(self.numbers)}", to)]
        except InvalidArgument as error:
            if not (paths := offered_by(error)):
                raise
        assert self.went_back or self.was_emptied or self.is_harmed, "there is only one history"
        found = []
        for path in paths:
            with suppress(*DAMAGE) if self.is_harmed else nullcontext():
                found.append(restored(self.env, False, f"/restored{next(self.numbers)}", to, path))
        if not found:
            raise Corruption("all histories are damaged")
        return found

    def _sizes(self) -> dict[str, int]:
        return {path: len(self.env.contents(path)) for path in files_in(self.env, ROOT)}

    def _note_run(self, since_ms: int | None, *, is_finished: bool) -> None:
        self.runs.append(
            Run(self.env.wall_ms(), self.timeline, is_finished, since_ms, self._sizes())
        )

    def _void(self, had_it: Callable[[dict[str, int]], bool]) -> None:
        """End the promises of the runs that had written what is now harmed."""
        self.is_harmed, self.is_repaired = True, False
        for run in self.runs:
            if had_it(run.sizes):
                run.since_ms = None


@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    sorted(
        {*ONCE_FAILED, *WITH_AN_EMPTY_FOLLOWER, *range(SEED * 10_000, SEED * 10_000 + deep(20))}
    ),
)
def test_each_restore_gives_the_state_that_it_says_or_what_it_lacks(seed, caplog, monkeypatch):
    def refuse_link(env: MemoryEnv, source: str, target: str) -> None:
        raise OSError(errno.EPERM, "Operation not permitted", source)

    # A life is shorter than the usual retention.
    monkeypatch.setattr("marram.storage.bucket.upkeep.DEFAULT_KEEP_S", 3600)
    if seed % 5 == 0:
        monkeypatch.setattr(MemoryEnv, "link", refuse_link)
    Life(seed, caplog).live()


@dataclass
class Write:
    """A write that the rightful primary has acknowledged. lost_ms: when a failover dropped it."""

    key: bytes
    sequence: int
    time_ms: int
    lost_ms: int | None = None
    is_backed_up: bool = False


class TwoWriters:
    """A primary and another server, which back up to one place. Each public method is one step.

    The other server is a replica, or else the former primary, which does not know that it was
    replaced. Only the backups of a successor can show that there is one. So the times after a
    promotion are judged once the successor has made a run.
    """

    def __init__(self, seed: int, caplog: pytest.LogCaptureFixture) -> None:
        self.random, self.caplog, self.env = Random(seed), caplog, MemoryEnv(seed=seed)
        self.is_bucket, self.numbers = bool(seed & 1), count()
        engine = "lsm" if seed & 2 else "memory"
        self.options = Options(engine=engine, replica_log_bytes=1 << 30, replica_log_age_s=10**8)
        open_store("/empty", self.env, self.options).close()
        make_directory(self.env, ROOT)
        self.primary, self.other = self._new_store(), self._new_store()
        self.other.follow()
        self.writes: list[Write] = []
        self.times: list[int] = []  # between the steps
        self.promised: list[int] = []  # the times of the rightful primary's runs
        self.unknown_from_ms: int | None = None  # a promotion that the backups do not show yet
        self.is_cut = False  # the link between the two servers
        self.has_failed_over = False

    def live(self) -> None:
        usual = [self.write, self.back_up, self.back_up_other, self.restore] * 2
        steps = [*usual, self.cut_link, self.fail_over, self.mend, self.write_astray]
        steps += self.random.sample([self.upload_log, self.restart_other, self.wait_a_day], 2)
        last = [self.back_up, self.restore]
        try:
            for step in [self.write, self.back_up, *self.random.choices(steps, k=STEPS), *last]:
                for _ in range(2):
                    self.env.advance(self.random.randint(2, 500) + (1 << SPAN_BITS))
                    self.times.append(self.env.wall_ms())
                self.times.pop()
                print(self.env.wall_ms(), step.__name__)
                step()
                if self._is_replica() and not self.is_cut and self.random.random() < 0.7:
                    catch_up(self.other, self.primary)
        finally:
            self.primary.close()
            self.other.close()

    # -- the servers -------------------------------------------------------------------------------

    def write(self) -> None:
        key = b"%d" % next(self.numbers)
        self.primary.wait(self.primary.write(Batch(None, [put(0, key, b"")])))
        self.writes.append(Write(key, self.primary.last, self.env.wall_ms()))

    def write_astray(self) -> None:
        if not self._is_replica():
            self.other.wait(self.other.write(Batch(None, [put(0, b"astray", b"")])))

    def cut_link(self) -> None:
        self.is_cut = True

    def fail_over(self) -> None:
        """Promote the replica, unless it has yet to hear of its primary's own promotion."""
        old, new, now_ms = self.primary, self.other, self.env.wall_ms()
        if not self._is_replica() or not new.last or new.epoch < old.epoch:
            return
        for each in self.writes:
            if each.lost_ms is None and each.sequence > new.last:
                each.lost_ms = now_ms
        new.raise_epoch(epochs.of_promotion(new.env.wall_ms(), old.epoch))
        new.lead()
        new.wait(new.last)
        self.primary, self.other, self.has_failed_over = new, old, True
        self.unknown_from_ms = self.unknown_from_ms or now_ms

    def mend(self) -> None:
        """Mend the link, and replace a former primary by a new replica."""
        self.is_cut = False
        if not self._is_replica():
            self.other.close()
            self.other = self._new_store()
            self.other.follow()

    def restart_other(self) -> None:
        is_replica = self._is_replica()
        self.other.close()
        self.other = open_store(self.other.directory, self.env, self.options, may_follow=is_replica)
        if is_replica:
            self.other.follow()

    def wait_a_day(self) -> None:
        self.env.advance(DAY_MS)

    # -- the backups -------------------------------------------------------------------------------

    def back_up(self) -> None:
        self._run(self.primary)
        self.promised.append(self.env.wall_ms())
        self.unknown_from_ms = None
        for each in self.writes:
            each.is_backed_up |= each.lost_ms is None

    def back_up_other(self) -> None:
        if not self._is_replica():
            with suppress(Replaced):
                self._run(self.other)
        elif self.other.last and not self.is_bucket:
            before = [(it.path, it.series) for it in periodic_backups(self.env, ROOT)]
            with suppress(Replaced) if self.other.epoch < self.primary.epoch else nullcontext():
                self._run(self.other)
            after = [(it.path, it.series) for it in periodic_backups(self.env, ROOT)]
            assert len(archives_in(self.env, ROOT)) == 1
            assert self.has_failed_over or after == before, "a replica has taken the folder over"

    def upload_log(self) -> None:
        """Upload the primary's log, but not the copy that a new series needs."""
        if self.is_bucket:
            with closing(Uploader(self.primary, archive_in(self.env))) as uploader:
                uploader.upload(even_if_idle=True)
            self.unknown_from_ms = None

    def restore(self) -> None:
        for time_ms in (
            *self.random.sample(self.times[-12:], 2),
            self.random.choice(self.promised),
        ):
            if time_ms < (self.unknown_from_ms or time_ms + 1):
                self._check_time(time_ms)
        if self.unknown_from_ms is None:
            self._check_newest()

    # -- the checks --------------------------------------------------------------------------------

    def _check_time(self, time_ms: int) -> None:
        try:
            keys = self._restored(RestorePoint(time_ms))
        except InvalidArgument as error:
            assert time_ms not in self.promised, error
            return
        had = [it for it in self.writes if it.time_ms <= time_ms < (it.lost_ms or time_ms + 1)]
        assert keys == {it.key for it in had}, f"another state than that of {time_ms}"

    def _check_newest(self) -> None:
        try:
            keys = self._restored(None)
        except Corruption as error:
            assert self.has_failed_over and "was not finished" in str(error), error
            return
        kept = [each for each in self.writes if each.lost_ms is None]
        if not self.caplog.records:
            assert keys <= {each.key for each in kept}, "the state of a replaced primary"
        assert {each.key for each in kept if each.is_backed_up} <= keys
        assert self.has_failed_over or not self.caplog.records

    # -- the steps' parts --------------------------------------------------------------------------

    def _is_replica(self) -> bool:
        return self.other.clock.is_led

    def _new_store(self) -> Store:
        path = f"/data{next(self.numbers)}"
        copy_files(self.env, "/empty", path)
        return open_store(path, self.env, self.options)

    def _run(self, store: Store) -> None:
        if self.is_bucket:
            upload_once(store, archive_in(self.env))
        else:
            FolderBackup(store, ROOT, 100 * DAY_MS // 1000).run()

    def _restored(self, to: RestorePoint | None) -> set[bytes]:
        self.caplog.clear()
        return set(restored(self.env, self.is_bucket, f"/restored{next(self.numbers)}", to)[0])


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEED * 10_000, SEED * 10_000 + deep(250)))
def test_with_two_writers_a_restore_has_the_writes_of_its_time_or_is_refused(seed, caplog):
    TwoWriters(seed, caplog).live()
