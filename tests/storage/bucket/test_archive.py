"""Backups in a bucket, step by step and on a simulated disk: uploading, restoring, taking over."""

from __future__ import annotations

import contextlib
import errno
import os
import re
import tarfile
from collections import Counter
from collections.abc import Callable, Iterator
from io import BytesIO
from itertools import count
from pathlib import Path
from random import Random
from typing import Any

import pytest

from marram.errors import Corruption, InvalidArgument, LogGone, NotAStore, UnsupportedFormat
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.storage.bucket import cloud, copies, uploader
from marram.storage.bucket.archive import BLOCK, Archive, block_name, segment_name
from marram.storage.bucket.bucket import Bucket
from marram.storage.bucket.continuous import ContinuousBackup
from marram.storage.bucket.folder import FolderBackup
from marram.storage.bucket.follower import Follower
from marram.storage.bucket.objects import DirectoryObjects, locate
from marram.storage.bucket.restore import Purpose, restore, restore_if_empty, verify
from marram.storage.bucket.segment import pack, unpack
from marram.storage.bucket.upkeep import Upkeep
from marram.storage.bucket.uploader import OtherStore, Replaced, Uploader, upload_once
from marram.storage.store.directory import make_directory
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store
from marram.storage.tools import long_log
from marram.storage.tools.backup import _RESERVE_BYTES, backup
from marram.storage.tools.restore import RestorePoint, parse_restore_point, time_text
from marram.storage.tools.verify import verify_directory
from tests.depth import SEED, deep, drawn, some
from tests.simulated.disk import MemoryEnv
from tests.storage.bucket.endpoint import serving_bucket
from tests.storage.bucket.folders import restore_from
from tests.storage.bucket.unreliable import Unreliable

GOLDEN = Path(__file__).parents[2] / "golden" / "bucket-v1.tar.xz"
HOUR_MS = 3600_000
DAY_MS = 24 * HOUR_MS
KEY = bytes(range(32))
ENGINES = ("memory", "lsm")
State = dict[bytes, bytes]


class World:
    """A machine, a bucket, and the stores that a test opens."""

    def __init__(self) -> None:
        self.env = MemoryEnv(seed=SEED)
        self.objects = Unreliable()
        self.archive = Archive(Bucket(self.env, self.objects))
        self.stores: list[Store] = []
        self._names = count()

    def directory(self) -> str:
        return f"/data{next(self._names)}"

    def open(self, directory: str = "", **options: Any) -> Writer:
        self.stores.append(open_store(directory or self.directory(), self.env, Options(**options)))
        return Writer(self, self.stores[-1])

    def restore(
        self, to: RestorePoint | None = None, purpose: Purpose = Purpose.NEW_HISTORY
    ) -> Writer:
        directory = self.directory()
        restore(self.archive, directory, None, to, purpose)
        return self.open(directory)

    def restored(self, to: RestorePoint | None = None) -> State:
        with contextlib.closing(self.restore(to).store) as store:
            return state_of(store)


class Writer:
    """A store and its uploader. states, times: its data by position, its position by time."""

    def __init__(self, world: World, store: Store) -> None:
        self.world, self.store, self.state = world, store, state_of(store)
        self.states, self.times = {store.last: dict(self.state)}, dict[int, int]()
        self.uploader = Uploader(store, world.archive)
        self.upload = self.uploader.upload

    def write(self, groups: int = 1, text: bytes = b"", every_ms: int = 10) -> State:
        """Write as many groups, of three batches each."""
        store, env = self.store, self.world.env
        for _ in range(groups):
            env.advance(every_ms)
            for number in range(store.last, store.last + 3):
                key, value = b"key %d" % (number % 7), text + b"%d" % number * 20
                store.write(Batch(None, [put(0, key, value)]))
                self.state[key] = value
                self.states[number + 1] = dict(self.state)
            store.wait(store.last)
            self.times[env.wall_ms()] = store.last
        return dict(self.state)

    def copy(self) -> None:
        self.upload()
        assert self.uploader.end is not None
        new = self.uploader.upload_copy(self.uploader.end, lambda done, total: None)
        self.upload(even_if_idle=True)
        assert self.uploader.list_copy(new)

    def upkeep(self, keep_ms: int = 0) -> None:
        assert self.uploader.end is not None
        Upkeep(self.world.archive, keep_ms // 1000).run(self.uploader.end)


def state_of(store: Store) -> State:
    pin = store.snapshot()
    try:
        return {bytes(row[1]): bytes(row[2]) for rows in store.rows(pin, 0) for row in rows}
    finally:
        store.release(pin)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    monkeypatch.setattr(copies, "PART_BYTES", 500)
    made = World()
    yield made
    for store in made.stores:
        store.close()


# -- restoring -------------------------------------------------------------------------------------


def test_a_store_whose_long_log_was_flushed_by_its_restore_continues_the_series(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(long_log, "STEP_BYTES", 300)
    old = world.open(engine="lsm")
    old.write(10)
    old.upload()
    new = world.restore(purpose=Purpose.TAKE_OVER)
    assert (new.state, new.store.recovered.replayed_batches) == (old.state, 0)
    new.write()
    new.upload()
    assert world.restored() == new.state


@pytest.mark.parametrize("engine", ENGINES)
def test_every_position_and_time_is_restored_exactly(world: World, engine: str) -> None:
    writer = world.open(engine=engine, blob_bytes=64)
    writer.upload()
    for step in range(6):
        writer.write(2, b"large" * 20 * (step % 2))
        writer.copy() if step in (1, 3) else writer.upload()
    assert world.restored() == writer.state
    assert world.restore().store.engine.name == engine
    for sequence in {0, 1, 12, 13, 36, *some(range(37))}:
        assert world.restored(RestorePoint(0, 0, sequence)) == writer.states[sequence]
    for time_ms, sequence in list(writer.times.items())[SEED % 3 :: 3]:
        assert world.restored(RestorePoint(time_ms)) == writer.states[sequence]
    for beyond in (RestorePoint(0, 0, 37), RestorePoint(1), RestorePoint(world.env.wall_ms() + 1)):
        with pytest.raises(InvalidArgument, match=r"the newest hold .* positions 0 to 36. Without"):
            world.restore(beyond)
    assert verify(world.archive, "/scratch").ok


@pytest.mark.parametrize("engine", ENGINES)
def test_long_values_and_large_groups_are_uploaded_and_joined(world: World, engine: str) -> None:
    writer = world.open(engine=engine)
    writer.upload()
    for text, groups in (b"long" * 20_000, 1), (b"short", 300):
        writer.write(groups, text, every_ms=0)
        writer.upload()
        (frame,) = (segment := world.archive.needed(writer.uploader.end.number)).frames
        assert len(frame.payload) > 64 << 10
        assert next(unpack(bytes(pack(segment)), segment.path)) == segment
    assert world.restored() == writer.state


@pytest.mark.parametrize(("engine", "other"), [ENGINES, ENGINES[::-1]])
@pytest.mark.parametrize("has_copy", [False, True])
def test_a_store_is_restored_with_the_other_engine_and_follows_the_original(
    world: World, engine: str, other: str, has_copy: bool
) -> None:
    writer = world.open(engine=engine, blob_bytes=64)
    writer.upload()
    writer.write(2, b"large" * 20)
    writer.copy() if has_copy else writer.upload()
    writer.write()
    writer.upload()

    restore_if_empty(world.archive, "/replica", Purpose.FOLLOW, other)

    assert verify_directory(world.env, "/replica").ok
    replica = world.open("/replica", engine=other).store
    assert state_of(replica) == writer.state and replica.store_id == writer.store.store_id
    assert replica.history.newest() == writer.store.history.newest()


def test_an_existing_store_is_restorable_once_its_first_copy_is_listed(world: World) -> None:
    writer = world.open()
    writer.write()
    writer.store.checkpoint()
    writer.upload()
    assert writer.uploader.needs_copy() and not writer.uploader.complete_ms
    with pytest.raises(NotAStore, match="no full copy to apply it to"):
        restore_if_empty(world.archive, "/new", Purpose.TAKE_OVER)
    writer.copy()
    assert not writer.uploader.needs_copy() and writer.uploader.complete_ms == world.env.wall_ms()
    assert world.restored() == writer.state


@pytest.mark.parametrize("groups", [1, 20])
@pytest.mark.parametrize("refused", [1, 2, 3])
def test_an_interrupted_first_upload_restores_all_of_the_store_or_nothing(
    world: World, monkeypatch: pytest.MonkeyPatch, groups: int, refused: int
) -> None:
    monkeypatch.setattr(uploader, "SEGMENT_BYTES", 500)
    monkeypatch.setattr(uploader, "_READ_BYTES", 1)
    writer = world.open()
    writer.write(groups)
    world.objects.fault = lambda _, name: "refused" if name == segment_name(refused) else None
    with contextlib.suppress(OSError):
        writer.upload()
    world.objects.fault = lambda *_: None
    if writer.uploader.is_restorable:
        assert world.restored() == writer.state
    else:
        assert not writer.uploader.complete_ms
        with pytest.raises(NotAStore):
            world.restore()
    writer.uploader.complete(lambda done, total: None)
    assert world.restored() == writer.state


@pytest.mark.parametrize("damaged_byte", [0, 8, -1])
def test_an_uploader_goes_on_after_a_damaged_newest_segment_that_it_knows(
    world: World, damaged_byte: int
) -> None:
    writer = world.open()
    writer.upload()
    writer.write()
    writer.upload()
    writer.write()
    writer.upload()
    newest = world.objects.names("log")[-1]
    body = bytearray(world.objects.objects[newest])
    body[damaged_byte] ^= 4
    world.objects.objects[newest] = bytes(body)
    writer.write()
    writer.uploader.check_soon()
    writer.upload()
    assert newest in writer.uploader.damage and not writer.uploader.complete_ms

    writer.uploader.complete(lambda done, total: None)
    assert world.restored() == writer.state
    assert world.restored(RestorePoint(0, 0, 3)) == writer.states[3]
    mark = writer.store.history.newest()
    assert list(Follower(world.env, world.archive, writer.store.store_id, mark).read())


def test_an_uploader_does_not_pass_a_damaged_fence(world: World) -> None:
    old = world.open()
    old.write()
    old.upload()
    world.restore(purpose=Purpose.TAKE_OVER)
    before = world.objects.names("log")
    world.objects.objects[before[-1]] = b""
    old.write()
    old.uploader.check_soon()
    with pytest.raises(Corruption, match="another server"):
        old.upload()
    assert world.objects.names("log") == before


def test_a_damaged_newest_segment_names_the_remedy_that_resumes_uploads(world: World) -> None:
    writer = world.open()
    writer.upload()
    writer.write()
    writer.upload()
    newest = world.objects.names("log")[-1]
    world.objects.objects[newest] = b""
    restarted = Uploader(writer.store, world.archive)
    with pytest.raises(Corruption, match=f"{newest}.*delete that object"):
        restarted.upload()
    world.objects.delete([newest])
    restarted.upload()
    assert world.restored() == writer.state


def test_the_empty_copy_of_a_failed_start_does_not_count_for_a_later_one(world: World) -> None:
    writer = world.open()
    world.objects.fault = lambda _, name: "refused" if name == segment_name(1) else None
    with pytest.raises(OSError, match="refuses"):
        writer.upload()
    writer.write()
    writer.store.checkpoint()
    world.objects.fault = lambda *_: None
    writer.upload()
    assert writer.uploader.needs_copy() and not writer.uploader.complete_ms
    writer.copy()
    assert world.restored() == writer.state
    assert verify(world.archive, "/scratch").ok


def test_a_copy_without_its_log_is_neither_an_empty_bucket_nor_a_backup(world: World) -> None:
    writer = world.open()
    writer.write()
    writer.store.checkpoint()
    writer.copy()
    world.objects.delete(world.objects.names("log"))
    with pytest.raises(Corruption, match="segment is missing"):
        restore_if_empty(world.archive, "/new", Purpose.TAKE_OVER)


def test_a_copy_of_an_lsm_store_uploads_only_new_tables(world: World) -> None:
    writer = world.open(engine="lsm")
    writer.write(3)
    writer.copy()
    successor = world.restore(purpose=Purpose.TAKE_OVER)
    before = set(world.objects.names("files"))
    successor.write()
    successor.copy()
    tables = [
        {n.rpartition("-")[2] for n in names if ".sst" in n}
        for names in (before, set(world.objects.names("files")) - before)
    ]
    assert tables[0] and tables[1] and not tables[0] & tables[1]
    assert world.restored() == successor.state


def test_a_table_that_the_bucket_has_lost_is_uploaded_with_the_next_copy(world: World) -> None:
    writer = world.open(engine="lsm")
    writer.write(3)
    writer.copy()
    world.objects.delete([name for name in world.objects.names("files") if ".sst" in name][-1:])
    writer.write()
    writer.copy()
    assert world.restored() == writer.state


def test_a_start_never_takes_a_failing_bucket_for_an_empty_one(world: World) -> None:
    restore_if_empty(world.archive, "/new", Purpose.TAKE_OVER)  # empty indeed
    writer = world.open()
    writer.write()
    writer.copy()
    for failing in count():
        requests = count()
        world.objects.fault = lambda *_: "refused" if next(requests) >= failing else None  # noqa: B023
        with contextlib.suppress(OSError):
            restore_if_empty(world.archive, "/new", Purpose.TAKE_OVER)
            break
        assert not world.env.exists("/new")
    assert failing > 5
    restore_if_empty(world.archive, "/new", Purpose.TAKE_OVER)  # it has a store: no request
    assert world.open("/new").state == writer.state
    with pytest.raises(FileNotFoundError, match="mount or create it"):
        restore_if_empty(Archive.open(world.env, "/unmounted"), "/other", Purpose.TAKE_OVER)


@pytest.mark.parametrize("key", [None, KEY])
def test_damage_to_any_object_is_reported_and_never_restored(world: World, key: bytes) -> None:
    world.archive = Archive(Bucket(world.env, world.objects, key))
    writer = world.open(engine=drawn(ENGINES, str(key))[0])
    writer.write()
    writer.store.checkpoint()
    writer.copy()
    for _ in range(2):
        writer.write()
        writer.upload()
    objects, random = world.objects.objects, Random(SEED)
    assert any(b"key 1" in data for data in objects.values()) == (key is None)
    names = [name for name in objects if name != "probe"]
    for name, other in zip(names, [*names[1:], names[0]], strict=True):
        good = objects[name]
        flipped = [bytearray(good) for _ in range(deep(15))]
        for each in flipped:
            each[random.randrange(len(good))] ^= 1 << random.randrange(8)
        is_last = name == world.objects.names("log")[-1]  # whose loss cannot be seen
        for bad in [*map(bytes, flipped), good[:-1], b"", objects[other], *[None][is_last:]]:
            objects.pop(name) if bad is None else objects.update({name: bad})
            # A few bits of a zlib stream mean nothing.
            with contextlib.suppress(Corruption, UnsupportedFormat, InvalidArgument, NotAStore):
                restore(world.archive, directory := world.directory())
                assert name.startswith("copies") and world.open(directory).state == writer.state
                continue
            assert not world.env.exists(directory)
        objects[name] = good[:-1]
        assert name in verify(world.archive, "/scratch").problems[0]
        objects[name] = good


@pytest.mark.parametrize(
    ("at", "why"), [(-1, "does not follow the one before"), (None, "belong to different histories")]
)
def test_intact_segments_of_another_history_are_not_restored(
    world: World, at: int | None, why: str
) -> None:
    other = World()  # the same seed, and so the same store id
    other.stores = world.stores
    for each, text in ((world, b"ours"), (other, b"theirs")):
        writer = each.open()
        writer.write(text=text)
        writer.store.checkpoint()
        writer.copy()
        writer.write()
        writer.upload()
    for name in world.objects.names("log")[at:]:
        world.objects.objects[name] = other.objects.objects[name]
    with pytest.raises(Corruption, match=why):
        restore(world.archive, "/restored")
    assert not world.env.exists("/restored")


@pytest.mark.parametrize("suffix", [".sst", ".blob"])
def test_damage_in_the_store_does_not_reach_the_bucket(world: World, suffix: str) -> None:
    writer = world.open(engine="lsm", blob_bytes=64)
    writer.upload()
    writer.write(1, b"large" * 20)
    writer.store.checkpoint()
    folder = f"{writer.store.directory}/tables"
    (name,) = (each for each in world.env.list_dir(folder) if each.endswith(suffix))
    with contextlib.closing(world.env.open(f"{folder}/{name}", write=True)) as file:
        file.write(b"rot", 70)
    with pytest.raises(Corruption, match=name):
        writer.copy()
    assert world.restored() == writer.state


def test_a_time_that_the_clock_has_skipped_has_all_earlier_writes(world: World) -> None:
    writer = world.open()
    writer.upload()
    state = writer.write(4, every_ms=4000)
    writer.upload()
    time_ms = world.env.wall_ms() + 1
    world.env.set_wall_ms(time_ms + 9000)  # as after a pause of a virtual machine
    writer.store.watch_clocks()
    writer.write()
    writer.upload()
    assert world.restored(RestorePoint(time_ms)) == state


@pytest.mark.parametrize("step_ms", [-3000, 3000])
def test_a_time_that_a_step_of_the_clock_leaves_open_is_refused(world: World, step_ms: int) -> None:
    writer = world.open()
    writer.upload()
    world.env.set_wall_ms(world.env.wall_ms() + step_ms)
    for is_near_step in (True, False):
        state = dict(writer.write(4, every_ms=1000))
        to = RestorePoint(world.env.wall_ms())
        writer.write(4, every_ms=1000)
        writer.upload()
        if is_near_step:
            with pytest.raises(InvalidArgument, match="the clock was set by 3000 ms") as refusal:
                world.restored(to)
            surely, perhaps = re.findall(r"--to (\d+)-(\d+)", str(refusal.value))
            to = RestorePoint(0, *map(int, surely if step_ms > 0 else perhaps))
        assert world.restored(to) == state


def back_up(writer: Writer, keep_ms: int = 0) -> None:
    upload_once(writer.store, writer.world.archive, keep_ms // 1000)


def with_wrong_clock(writer: Writer, wrong_ms: int, *, boots: bool) -> Writer:
    env = writer.world.env
    if boots:
        writer.store.close()
    env.set_wall_ms(env.wall_ms() + wrong_ms)
    return writer.world.open(writer.store.directory) if boots else writer


@pytest.mark.parametrize("boots", [False, True])
@pytest.mark.parametrize("wrong_ms", [2 * HOUR_MS, -2 * HOUR_MS, 3000 * DAY_MS, -3000 * DAY_MS])
def test_times_before_and_after_a_wrong_clock_are_restored_and_not_pruned(
    world: World, wrong_ms: int, boots: bool
) -> None:
    writer, states = world.open(), {}

    def live(hours: int) -> None:
        for _ in range(3):
            state = writer.write(every_ms=hours * HOUR_MS)
            states[world.env.wall_ms() + 1] = state
            world.env.advance(5)
            back_up(writer, 3 * DAY_MS)

    back_up(writer)
    live(20)
    live(1)
    writer = with_wrong_clock(writer, wrong_ms, boots=boots)
    for step_ms in (0, -wrong_ms):
        world.env.set_wall_ms(world.env.wall_ms() + step_ms)
        writer.store.watch_clocks()
        writer.write(every_ms=5000)
        back_up(writer, 3 * DAY_MS)
    live(1)

    for time_ms, state in states.items():
        assert world.restored(RestorePoint(time_ms)) == state
    copies_before = world.archive.copies()
    live(24)
    assert len(set(world.archive.copies()) - set(copies_before)) == 3, "daily copies go on"


def both_occurrences(world: World, time_ms: int) -> list[State]:
    with pytest.raises(InvalidArgument, match="has occurred twice") as refusal:
        world.restored(RestorePoint(time_ms))
    points = re.findall(r"--to (\d+-\d+)", str(refusal.value))
    return [world.restored(parse_restore_point(each)) for each in points]


@pytest.mark.parametrize("is_copied", [False, True])
@pytest.mark.parametrize("unit_ms", [2000, HOUR_MS])
def test_a_time_that_has_occurred_twice_is_refused(
    world: World, unit_ms: int, is_copied: bool
) -> None:
    env, writer = world.env, world.open()
    upload = (lambda: back_up(writer)) if is_copied else writer.upload
    before, before_ms = writer.write(), env.wall_ms() + 1
    upload()
    first = writer.write(every_ms=2 * unit_ms)
    time_ms = env.wall_ms() + 500
    writer.write(every_ms=unit_ms)
    upload()
    env.set_wall_ms(env.wall_ms() - 2 * unit_ms)
    writer.store.watch_clocks()
    second = writer.write()
    upload()
    after = writer.write(every_ms=3 * unit_ms)
    upload()
    assert both_occurrences(world, time_ms) == [first, second]
    assert world.restored(RestorePoint(before_ms)) == before
    assert world.restored(RestorePoint(env.wall_ms())) == after


def test_a_restore_refuses_if_no_copy_has_followed_the_clocks_correction(world: World) -> None:
    """So it is in the buckets of 0.7."""
    writer = world.open()
    before = writer.write()
    writer.upload()
    writer = with_wrong_clock(writer, 2 * HOUR_MS, boots=True)
    writer.upload()
    world.env.set_wall_ms(world.env.wall_ms() - 2 * HOUR_MS)
    state = writer.write(every_ms=1000)
    writer.write(every_ms=1000)
    writer.upload()
    assert both_occurrences(world, world.env.wall_ms() - 500) == [before, state]


def test_a_wrong_or_missing_key_is_told_from_damage(world: World) -> None:
    plain = world.archive.bucket
    sealed, other = (Bucket(world.env, world.objects, key) for key in (KEY, bytes(32)))
    plain.create("plain", b"text")
    sealed.create("sealed", b"text", compress=True)
    assert sealed.read("sealed") == b"text"
    for bucket, name, why in [
        (plain, "sealed", "is encrypted: name"),
        (other, "sealed", "another key"),
        (sealed, "plain", "not encrypted"),
    ]:
        with pytest.raises(InvalidArgument, match=why):
            bucket.read(name)


def test_a_list_cannot_name_a_file_outside_the_store(world: World) -> None:
    writer = world.open()
    writer.write()
    writer.copy()
    bucket, copy = world.archive.bucket, world.archive.copies()[-1]
    contents = copies.read_contents(bucket, copy)
    del world.objects.objects[copy.name]
    files = [contents.files[0]._replace(name="tables/../../1.sst")]
    copies.write_contents(bucket, copy, contents._replace(files=files))
    with pytest.raises(Corruption, match="list of the copy's files is malformed"):
        world.restore()


# -- two writers -----------------------------------------------------------------------------------


def test_taking_over_gives_up_if_the_old_writer_wins_every_race(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("marram.storage.bucket.restore._FENCE_TRIES", 3)
    old = world.open()
    old.write()
    old.copy()

    def come_first(operation: str, name: str) -> None:
        if operation == "create" and name.startswith("log/"):
            world.objects.fault = lambda operation, name: None
            old.write()
            old.upload()
            world.objects.fault = come_first

    world.objects.fault = come_first
    with pytest.raises(OSError, match="another server keeps writing"):
        restore(world.archive, "/second", purpose=Purpose.TAKE_OVER)
    assert not world.env.exists("/second")
    assert world.restored() == old.state


def test_taking_over_loses_no_upload_and_stops_the_old_writer(world: World) -> None:
    old, races = world.open(), [1, 2]
    old.write()
    old.upload()

    def race(operation: str, name: str) -> None:
        if operation == "create" and races:  # the old writer gets the fence's number first
            races.pop()
            world.objects.fault = lambda *_: None
            old.write()
            old.upload()
            world.objects.fault = race

    world.objects.fault = race
    new = world.restore(purpose=Purpose.TAKE_OVER)
    assert not races and new.state == old.state
    old.write(text=b"lost")
    assert old.uploader.end is not None
    late = old.uploader.upload_copy(old.uploader.end, lambda done, total: None)
    for attempt in (old.upload, Uploader(old.store, world.archive).upload):  # also after a restart
        with pytest.raises(Replaced, match="has taken over"):
            attempt()
    old.uploader.list_copy(late)
    new.write(2)
    new.upload()
    assert not new.uploader.needs_copy() and len(world.archive.copies()) == 1
    assert world.restored() == new.state


@pytest.mark.parametrize("writes", [0, 1])
@pytest.mark.parametrize("purpose", [Purpose.TAKE_OVER, Purpose.NEW_HISTORY])
def test_a_restore_refuses_the_times_between_a_lost_server_and_its_successor(
    world: World, purpose: Purpose, writes: int, caplog: pytest.LogCaptureFixture
) -> None:
    env, old = world.env, world.open()
    uploaded = old.write()
    env.advance(1000)
    old.upload(even_if_idle=True)
    uploaded_ms = env.wall_ms()
    old.write(every_ms=1000)
    lost_ms = env.wall_ms()
    env.advance(1000)
    new = world.restore(purpose=purpose)
    new.write(writes)
    for _ in range(2):
        new.upload(even_if_idle=True)
        env.advance(1000)
    assert world.restored(RestorePoint(uploaded_ms)) == uploaded
    assert world.restored(RestorePoint(env.wall_ms() - 1500)) == new.state
    assert not caplog.records
    with pytest.raises(InvalidArgument, match=f"took over .*`--to {time_text(uploaded_ms)}`"):
        world.restore(RestorePoint(lost_ms))


@pytest.mark.parametrize("is_elected", [False, True])
def test_the_times_of_an_election_and_of_an_idle_successor_are_restored(
    world: World, is_elected: bool
) -> None:
    env, writer = world.env, world.open()
    state = writer.write()
    writer.upload()
    env.advance(1000)
    if not is_elected:
        writer = world.restore(purpose=Purpose.TAKE_OVER)
    env.advance(1000)
    to = RestorePoint(env.wall_ms())
    if is_elected:
        writer.store.raise_epoch(2)
    writer.write(every_ms=1000)
    writer.upload()
    assert world.restored(to) == state


def named_point(world: World, to: RestorePoint | None = None) -> RestorePoint:
    """Return the position that a refused restore names."""
    with pytest.raises(Corruption) as caught:
        world.restore(to)
    named = re.search(r"`marram restore --to (\S+)`", str(caught.value))
    assert named, caught.value
    return parse_restore_point(named[1])


@pytest.mark.parametrize("engine", ENGINES)
def test_after_damage_to_any_object_a_restore_names_the_last_point_that_it_gives(
    world: World, engine: str
) -> None:
    writer = world.open(engine=engine)
    for step in range(5):
        writer.write()
        writer.copy() if step == 2 else writer.upload()
    objects, newest = world.objects.objects, world.archive.copies()[-1]
    needed = [name for name in world.objects.names("log") if name >= segment_name(newest.segment)]
    for name in [newest.name, *world.objects.names("files"), *needed]:
        good = objects[name]
        # Nothing shows that the newest list or segment has ever existed, so these are not deleted.
        for bad in [good[:-1], *[None][name in (newest.name, needed[-1]) :]]:
            objects.pop(name) if bad is None else objects.update({name: bad})
            to = named_point(world)
            assert world.restored(to) == writer.states[to.sequence]
            if name in needed:
                before = int(name.rpartition("/")[2]) - 1
                assert to.sequence == world.archive.needed(before).end.mark.sequence
            else:
                assert to.sequence == writer.store.last
        objects[name] = good


def test_no_start_passes_off_the_state_before_a_gap_as_the_newest(world: World) -> None:
    writer = world.open()
    before = writer.write()
    writer.upload()
    writer.write()
    writer.store.checkpoint()
    while writer.store.history.release_for_space():  # as on a full disk
        pass
    writer.upload()
    assert world.restored(named_point(world)) == before
    for purpose in (Purpose.NEW_HISTORY, Purpose.RESUME, Purpose.TAKE_OVER):
        with pytest.raises(Corruption, match="full copy was not finished"):
            restore_if_empty(world.archive, "/new", purpose)
    assert world.restore(purpose=Purpose.FOLLOW).state == before
    writer.copy()
    assert world.restored() == writer.state


@pytest.mark.parametrize(("is_restored", "every"), [(False, 1), (False, 4), (True, 4)])
def test_an_upload_ends_beside_a_writer_whose_interval_is_shorter_than_a_check(
    world: World, is_restored: bool, every: int
) -> None:
    rival = world.open()
    rival.write()
    rival.copy()
    store = world.restore().store if is_restored else rival.store
    wanted, requests = store.last, count(1)

    def upload_meanwhile(operation: str, name: str) -> None:
        number = next(requests)
        assert number < 200, "it never gets a segment's number"
        if number % every == 0:
            rival.write()
            with contextlib.suppress(Replaced):
                rival.upload()

    slow = Unreliable(world.objects.objects)
    slow.fault = upload_meanwhile

    assert upload_once(store, Archive(Bucket(world.env, slow))).sequence >= wanted
    assert world.restored() == state_of(store)


def test_of_two_copies_of_a_directory_one_goes_on(world: World) -> None:
    one = world.open()
    one.write()
    one.upload()
    backup(one.store, "/twin")
    two = world.open("/twin")
    two.upload()
    one.write(text=b"one")
    two.write(text=b"two")
    two.upload()
    with pytest.raises(Replaced, match="another copy of this directory"):
        one.upload()
    with pytest.raises(OtherStore):
        world.open().upload()
    assert world.restored() == two.state


def test_a_store_that_was_rolled_back_begins_a_series_and_the_old_one_stays(world: World) -> None:
    old = world.open()
    old.upload()
    old.write(4)
    old.upload()
    new = world.restore(RestorePoint(0, 0, 4))
    new.write(4, b"new")
    new.upload()
    assert world.restored(named_point(world)) == old.state  # until the new series has a copy
    new.copy()
    new.write(text=b"new")
    new.upload()
    assert world.restored() == new.state
    assert world.restored(RestorePoint(0, 1, 12)) == old.state
    assert len(world.archive.series()[0]) == 2 and verify(world.archive, "/scratch").ok


@pytest.mark.slow
@pytest.mark.parametrize("is_folder", [False, True])
@pytest.mark.parametrize("seed", range(SEED * 100, SEED * 100 + deep(10)))
def test_after_any_restores_a_position_gives_its_own_history_or_a_refusal(
    world: World, is_folder: bool, seed: int
) -> None:
    """Each store is restored from a position of an earlier one, and may stay idle or fail over."""
    random, env, states = Random(seed), world.env, dict[RestorePoint, State]()

    def restored(to: RestorePoint) -> Writer:
        env.advance(10)
        if not is_folder:
            return world.restore(to)
        restore_from(env, "/backups", target := world.directory(), to)
        return world.open(target)

    writer = world.open(engine=random.choice(ENGINES))
    writer.write()
    for step in range(14):
        store = writer.store
        if is_folder:
            FolderBackup(store, "/backups", None).run()
        else:
            upload_once(store, world.archive)
        states[RestorePoint(0, store.epoch, store.last)] = dict(writer.state)
        if (draw := random.random()) < 0.4:
            writer = restored(random.choice(list(states)))
        elif draw < 0.5:
            store.raise_epoch(store.epoch + 1)
        writer.write(random.randrange(2), b"step %d " % step)
    for to, state in states.items():
        assert restored(to).state == state
        if any(at.sequence == to.sequence and other != state for at, other in states.items()):
            with pytest.raises(InvalidArgument, match=r"two histories .* restore .* or "):
                restored(to._replace(epoch=0))
        else:
            assert restored(to._replace(epoch=0)).state == state


def test_a_paused_writer_whose_next_segment_was_pruned_sees_that_it_is_replaced(
    world: World,
) -> None:
    old = world.open()
    old.write()
    old.upload()
    new = world.restore(purpose=Purpose.TAKE_OVER)
    for _ in range(BLOCK):
        new.upload(even_if_idle=True)
    world.env.advance(HOUR_MS)
    new.write()
    new.upload()
    new.upkeep()
    assert old.uploader.end is not None
    assert segment_name(old.uploader.end.number + 1) not in world.objects.objects
    old.uploader._next_look_ns = 2**62  # as if it had been stopped just before its request
    old.write(text=b"lost")
    with pytest.raises(Replaced):
        old.upload()
    assert world.restored() == new.state


def test_a_bucket_that_ignores_conditions_is_refused(world: World) -> None:
    world.objects.fault = lambda *_: "ignored"
    with pytest.raises(InvalidArgument, match="If-None-Match"):
        world.open().upload()
    assert list(world.objects.objects) == ["probe"]


def test_only_committed_and_synced_batches_are_uploaded(world: World) -> None:
    writer = world.open("/data", durability="none")
    committed = writer.write()
    writer.store.group_commit.set_bound(writer.store.last)
    writer.store.wait_durable(writer.store.write(Batch(None, [put(0, b"not committed", b"")])))
    writer.upload()
    assert world.restored() == committed
    world.env = world.env.crash_clone(0, SEED)
    after_power_cut = world.open("/data")
    after_power_cut.write()
    after_power_cut.upload()
    assert len(world.archive.series()[0]) == 1 and not after_power_cut.uploader.needs_copy()


def test_a_copy_of_uncommitted_batches_is_listed_once_the_log_has_them(world: World) -> None:
    writer = world.open()
    writer.write()
    writer.upload()
    store, end = writer.store, writer.uploader.end
    store.group_commit.set_bound(store.last)
    store.wait_durable(store.write(Batch(None, [put(0, b"late", b"")])))
    new = writer.uploader.upload_copy(end, lambda done, total: None)
    world.env.advance(10)
    writer.upload(even_if_idle=True)
    assert not writer.uploader.list_copy(new)
    store.group_commit.set_bound(None)
    writer.upload()
    assert writer.uploader.list_copy(new)
    assert b"late" in world.restored(RestorePoint(new.copy.wall_ms))


# -- lost objects ----------------------------------------------------------------------------------

LOSSES: dict[str, Callable[[Unreliable], list[str]]] = {
    "everything": lambda objects: list(objects.objects),
    "the log": lambda objects: objects.names("log"),
    "a segment": lambda objects: objects.names("log")[-2:-1],
    "the newest segment": lambda objects: objects.names("log")[-1:],
    "the copies": lambda objects: objects.names("copies"),
    "the files": lambda objects: objects.names("files"),
}


def backed_up(world: World, engine: str) -> Writer:
    """A store with an empty copy, a full one at position 3, and three segments after that."""
    writer = world.open(engine=engine)
    writer.upload()
    writer.write()
    writer.copy()
    for _ in range(3):
        writer.write()
        writer.upload()
    return writer


@pytest.mark.parametrize("lost", LOSSES)
@pytest.mark.parametrize("noticed_by", ["a restart", "the end", "the next check"])
def test_a_bucket_that_has_lost_objects_is_made_whole_again(
    world: World, lost: str, noticed_by: str
) -> None:
    writer = backed_up(world, drawn(ENGINES, lost + noticed_by)[0])
    world.objects.delete(LOSSES[lost](world.objects))
    if lost != "the log":  # so that the log also ends before the copy
        writer.write()
        writer.upload()
    if noticed_by == "a restart":
        upload_once(writer.store, world.archive)
    elif noticed_by == "the end":
        writer.uploader.complete(lambda done, total: None)
    else:
        writer.write(every_ms=600_000)
        writer.upload()
        assert "missing" in writer.uploader.damage and not writer.uploader.complete_ms
        assert writer.uploader.needs_copy()
        writer.copy()
        writer.upload()
        assert not writer.uploader.damage and writer.uploader.complete_ms
    assert world.restored() == writer.state
    assert world.restore(purpose=Purpose.TAKE_OVER).state == writer.state


def test_a_hole_ends_a_series_and_is_never_passed_off_as_the_end(world: World) -> None:
    writer = backed_up(world, "memory")
    replica = world.restore(purpose=Purpose.FOLLOW).store
    follower = Follower(world.env, world.archive, replica.store_id, replica.history.newest())
    list(follower.read())
    world.objects.delete(LOSSES["a segment"](world.objects))

    assert [each.end.mark.sequence for each in world.archive.series()[0]] == [6]
    assert world.restored(RestorePoint(0, 0, 6)) == writer.states[6]
    writer.write(every_ms=600_000)
    for step in (lambda: None, writer.upload):  # also while the new series has no copy
        step()
        with pytest.raises(Corruption, match="segment is missing"):
            world.restore()
    writer.copy()
    assert [each.end.mark.sequence for each in world.archive.series()[0]] == [6, 15]
    assert "segment is missing" in verify(world.archive, "/scratch").problems[0]
    # A replica that was past the hole goes on.
    assert [frame.last_sequence for each in follower.read() for frame in each.frames] == [15]


def test_a_follower_notices_a_hole_ahead_of_it(world: World) -> None:
    writer = backed_up(world, "memory")
    mark = writer.store.history.newest()
    follower = Follower(world.env, world.archive, writer.store.store_id, mark)
    list(follower.read())
    for _ in range(2):
        writer.write()
        writer.upload()
    world.objects.delete(LOSSES["a segment"](world.objects))
    with pytest.raises(Corruption, match="segment is missing"):
        for _ in range(11):
            world.env.advance(60_000)
            assert not [frame for each in follower.read() for frame in each.frames]


def test_a_bucket_that_keeps_losing_objects_is_no_backup(world: World) -> None:
    writer = backed_up(world, "memory")

    def lose_files(operation: str, name: str) -> None:
        for each in world.objects.names("files"):
            del world.objects.objects[each]

    world.objects.fault = lose_files
    with pytest.raises(OSError, match=r"cannot be restored: .* is missing"):
        upload_once(writer.store, world.archive)


def test_a_node_that_does_not_lead_adds_to_the_log_without_replacing_the_leader(
    world: World,
) -> None:
    leader = world.open()
    leader.upload()
    follower = world.restore(purpose=Purpose.FOLLOW)
    leader.write()
    with contextlib.closing(leader.store.history.tail(0)) as tail:
        follower.store.wait(follower.store.write_frame(*tail.read(1 << 20)))
    follower.store.raise_epoch(5)  # as a candidate that did not win
    follower.uploader.complete_for_leader(may_upload=False)
    assert world.restored() == {}
    follower.uploader.complete_for_leader(may_upload=True)
    assert world.restored() == leader.state
    leader.write()
    leader.upload()
    follower.uploader.complete_for_leader(may_upload=True)  # the bucket is ahead of it now
    assert world.restored() == leader.state and len(world.archive.series()[0]) == 1


@pytest.mark.parametrize("leads", [False, True])
def test_the_committed_part_of_a_frame_is_uploaded_and_no_more(world: World, leads: bool) -> None:
    """A follower that lags writes several of its leader's frames as one."""
    writer = world.open()
    writer.upload()
    store, keys = writer.store, (b"a", b"b", b"c")
    store.group_commit.set_bound(0)
    world.env.advance(1000)
    for key in keys:
        store.write(Batch(None, [put(0, key, b"v")]))
    store.wait_durable(store.last)
    for committed in (1, 2, 3):
        store.group_commit.set_bound(committed)
        if leads:
            writer.upload()
        else:
            writer.uploader.complete_for_leader(may_upload=True)
            # The leader may have acknowledged the rest by the frame's time.
            assert (writer.uploader.end.time_ms == store.now_ms()) == (committed == 3)
        assert world.restored() == dict.fromkeys(keys[:committed], b"v")
    assert len(world.archive.series()[0]) == 1


# -- faults ----------------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_whatever_requests_fail_the_archive_has_all_that_it_claims(
    world: World, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(uploader, "SEGMENT_BYTES", 300)
    monkeypatch.setattr(uploader, "_READ_BYTES", 100)
    random, writer = Random(SEED), world.open(engine=engine)
    faults = ["refused", "lost", "repeated", "busy", *[None] * 20]
    writer.upload()
    for _ in range(deep(200)):
        writer.write(random.randrange(4))
        world.env.advance(1)
        world.objects.fault = lambda *_: random.choice(faults)
        with contextlib.suppress(OSError):
            step = random.randrange(8)
            if step == 0:
                writer.copy()
            elif step == 1:  # a restart
                writer.uploader.close()
                writer.uploader = Uploader(writer.store, world.archive)
                writer.upload = writer.uploader.upload
            elif step == 2 and writer.uploader.end is not None:
                writer.upkeep(keep_ms=1000)
            else:
                writer.upload()
        world.objects.fault = lambda *_: None
        restored = world.restore()
        claimed = [
            at for time_ms, at in writer.times.items() if time_ms < writer.uploader.complete_ms
        ]
        assert restored.store.last >= max(claimed, default=0)
        assert restored.state == writer.states[restored.store.last]
        restored.store.close()
    writer.upload()
    assert world.restored() == writer.state
    assert len(world.archive.series()[0]) == 1


def network_faults(random: Random) -> Iterator[str | None]:
    """Single faults and runs of 503, each followed by some requests that go through."""
    while True:
        single = random.choice(["reset", "lost", "cut", "500 InternalError"])
        yield from [single] if random.random() < 0.8 else ["503 SlowDown"] * random.randint(2, 8)
        yield from [None] * random.randint(2, 8)


@pytest.mark.slow
@pytest.mark.parametrize("engine", drawn(ENGINES, "resets"))
def test_resets_timeouts_and_a_busy_bucket_cost_no_copy_and_no_restore(
    world: World, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With obstore, over loopback. Only the timeouts take real time, so each method gets one."""
    monkeypatch.setattr(cloud, "_RETRIES", {"max_retries": 0})
    monkeypatch.setattr(cloud, "_WAITS_S", (2, 60))
    monkeypatch.setattr(cloud, "_PAUSES_S", [0] * len(cloud._PAUSES_S))
    random, counts = Random(SEED), Counter[str]()
    faults, silent = network_faults(random), {m: random.randint(1, 20) for m in ("PUT", "GET")}

    def fault(method: str) -> str | None:
        counts[method] += 1
        return "silence" if counts[method] == silent.get(method) else next(faults)

    with serving_bucket(monkeypatch) as endpoint:
        endpoint.fault = fault
        world.archive = Archive(Bucket(world.env, cloud.CloudObjects(posix_env(), "s3://b/app")))
        writer = world.open(engine=engine)
        for _ in range(4 + deep(20)):
            state = writer.write(random.randint(1, 4), every_ms=1000)
            writer.copy()
            writer.upkeep(keep_ms=1000)
            writer = world.restore(purpose=Purpose.TAKE_OVER)
            assert writer.state == state
        assert verify(world.archive, "/scratch").ok and len(world.archive.series()[0]) == 1
    assert counts["POST"] and all(counts[method] > at for method, at in silent.items())


def test_the_log_waits_for_the_bucket_and_a_gap_in_it_begins_a_series(world: World) -> None:
    writer = world.open()
    writer.upload()
    writer.write(2)
    writer.store.checkpoint()
    writer.upload()
    assert not writer.uploader.needs_copy() and world.restored() == writer.state
    writer.write(2)
    writer.store.checkpoint()
    writer.write()
    while writer.store.history.release_for_space():  # as on a full disk
        pass
    writer.upload()
    assert writer.uploader.needs_copy()
    writer.copy()
    assert world.restored() == writer.state
    assert world.restored(RestorePoint(0, 0, 6)) == writer.states[6]
    with pytest.raises(InvalidArgument, match="no backup"):
        world.restore(RestorePoint(0, 0, 9))


# -- requests and upkeep ---------------------------------------------------------------------------


def test_an_upload_is_one_request_and_an_idle_store_makes_few(world: World) -> None:
    writer = world.open()
    writer.upload()
    world.objects.requests.clear()
    for _ in range(5):
        writer.write()
        writer.upload()
    assert world.objects.requests == {"create": 5}
    for _ in range(30):
        world.env.advance(60_000)
        writer.upload()
    assert world.objects.requests == {"create": 5 + 6, "list": 3 * 3, "read": 3 * 2}  # 3 checks
    assert world.restored(RestorePoint(world.env.wall_ms() - 300_000)) == writer.state


def test_the_frames_of_one_millisecond_are_uploaded_as_one(world: World) -> None:
    writer = world.open(durability="none")
    writer.write(3, every_ms=0)
    writer.write(2, every_ms=1)
    writer.upload()
    assert [frame.count for frame in world.archive.needed(1).frames] == [9, 3, 3]
    assert world.restored(RestorePoint(0, 0, 5)) == writer.states[5]


@pytest.mark.parametrize("is_continuous", [False, True])
def test_a_full_bucket_gets_room_if_its_own_store_keeps_fewer_days(
    world: World, is_continuous: bool
) -> None:
    writer = world.open()
    for _ in range(4):
        writer.write(every_ms=DAY_MS)
        writer.copy()
    writer.write()
    names = set(world.objects.objects)

    def fault(operation: str, name: str) -> None:
        if operation == "create" and len(world.objects.objects) >= len(names):
            raise OSError(errno.ENOSPC, "the bucket is full")

    def try_upload(store: Store, days: int) -> None:
        if is_continuous:
            ContinuousBackup(store, world.archive, 1, days * 86_400)._round(is_leading=True)
        else:
            with contextlib.suppress(OSError):
                upload_once(store, world.archive, days * 86_400)

    world.objects.fault = fault
    try_upload(writer.store, 7)
    try_upload(world.open().store, 1)
    assert set(world.objects.objects) == names
    try_upload(writer.store, 1)
    writer.upload()
    assert world.restored() == writer.state


def test_a_copy_that_does_not_fit_leaves_a_directorys_room_to_the_log(world: World) -> None:
    make_directory(world.env, "/bucket")
    world.archive = Archive.open(world.env, "/bucket")
    writer = world.open()
    writer.write(3, bytes(1000))
    writer.upload()
    world.env.free = _RESERVE_BYTES + 3000
    with pytest.raises(OSError, match="a backup needs"):
        writer.copy()
    assert not world.archive.bucket.objects.sizes("files")


def test_small_segments_are_joined_and_deleted_an_hour_later(world: World) -> None:
    writer = world.open()
    writer.upload()
    for _ in range(BLOCK + 1):
        writer.write()
        writer.upload()
    singles, objects = world.objects.names("log"), world.objects.objects
    writer.upkeep()
    assert world.objects.names("log") == sorted([*singles, block_name(1)])
    assert len(objects[block_name(1)]) < sum(len(objects[name]) for name in singles) / 3
    listed_before = {name: data for name, data in objects.items() if name != block_name(1)}
    world.env.advance(HOUR_MS)
    writer.upload()
    writer.upkeep()
    assert len(world.objects.names("log")) == 4
    world.objects.requests.clear()
    assert world.restored() == writer.state
    assert world.objects.requests["read"] < 10
    assert world.restored(RestorePoint(0, 0, 500)) == writer.states[500]
    world.objects.sizes = Unreliable(listed_before).sizes  # they vanish under a reader
    assert len(list(world.archive.read(BLOCK - 1))) == 4


@pytest.mark.parametrize("engine", ENGINES)
def test_pruning_keeps_the_window_restorable_and_nothing_else(world: World, engine: str) -> None:
    writer = world.open(engine=engine)
    for _ in range(6):
        writer.write(2, every_ms=DAY_MS // 2)
        writer.upload()
        assert writer.uploader.needs_copy() or len(world.archive.copies()) == 1
        writer.copy()
    writer.upkeep(keep_ms=2 * DAY_MS + 1000)
    kept = world.archive.copies()
    assert len(kept) == 4 and world.objects.names("log")[0] == segment_name(kept[0].segment)
    lists = [copies.read_contents(world.archive.bucket, copy) for copy in kept]
    needed = {name for each in lists for file in each.files for name, _ in file.parts()}
    assert set(world.objects.names("files")) == needed
    for time_ms, sequence in list(writer.times.items())[-5:]:
        assert world.restored(RestorePoint(time_ms)) == writer.states[sequence]
    assert verify(world.archive, "/scratch").ok


@pytest.mark.parametrize("key", [None, KEY])
def test_pruning_deletes_no_object_of_another_program(world: World, key: bytes | None) -> None:
    world.archive = Archive(Bucket(world.env, world.objects, key))
    tails = [".keep", "(1) report.pdf", "0.jpg", "00/ab12.jpg", "000000000001.jpg", "2024", "z"]
    foreign = [
        f"{folder}/{tail}" for folder in ("log", "files", "copies", "keep") for tail in tails
    ]
    left_by_crash = "log/000000000001.0123456789abcdef"
    for name in (*foreign, left_by_crash):
        world.objects.create(name, b"not a backup")
    writer = world.open()
    for days in (3, 2, 1):
        writer.write(every_ms=DAY_MS)
        writer.copy()
        writer.upkeep(days * DAY_MS)
    assert [name for name in foreign if world.objects.read(name) is None] == []
    assert world.objects.read(left_by_crash) is None
    assert set(world.objects.names("keep")) - set(foreign) == {"keep/86400"}
    assert world.restored() == writer.state


@pytest.mark.parametrize(("wrong_ms", "kept"), [(-30 * DAY_MS, 5), (30 * DAY_MS, 2)])
def test_a_copy_by_a_wrong_clock_neither_prunes_the_window_nor_stops_pruning(
    world: World, wrong_ms: int, kept: int
) -> None:
    writer = world.open()
    for _ in range(3):
        writer.write(every_ms=DAY_MS)
        writer.copy()
    *_, wrong, last = world.archive.copies()
    objects = world.objects.objects
    objects[wrong._replace(wall_ms=wrong.wall_ms + wrong_ms).name] = objects.pop(wrong.name)
    writer.write(every_ms=DAY_MS)
    writer.copy()
    writer.upkeep(keep_ms=7 * DAY_MS if wrong_ms < 0 else DAY_MS - 1000)
    found = world.archive.copies()
    assert len(found) == kept and last in found


def test_a_follower_reads_on_from_any_position_of_the_same_history(world: World) -> None:
    writer = world.open()
    writer.write(3)
    writer.upload()
    replica, stranger = world.restore(RestorePoint(0, 0, 4), Purpose.FOLLOW).store, world.restore()
    follower = Follower(world.env, world.archive, replica.store_id, replica.history.newest())
    for pause_ms in (0, 1000, HOUR_MS):
        writer.write(every_ms=pause_ms)
        writer.copy()
        world.objects.requests.clear()
        for frame in [frame for segment in follower.read() for frame in segment.frames]:
            replica.wait(replica.write_frame(frame))
        assert state_of(replica) == writer.state and replica.epoch == writer.store.epoch
        assert ("list" in world.objects.requests) == (pause_ms != 1000)
    stranger.write(text=b"other")
    with pytest.raises(LogGone, match="does not continue"):
        list(
            Follower(
                world.env, world.archive, replica.store_id, stranger.store.history.newest()
            ).read()
        )


# -- places and the format -------------------------------------------------------------------------


def test_objects_in_a_directory_survive_a_power_cut_and_are_not_overwritten(world: World) -> None:
    writer = world.open()
    writer.write()
    writer.store.checkpoint()
    archive = Archive.open(world.env, "file:///mnt/a%20b")
    with pytest.raises(FileNotFoundError, match="mount or create it"):
        upload_once(writer.store, archive)
    assert not world.env.exists("/mnt")
    make_directory(world.env, "/mnt/a b")
    assert upload_once(writer.store, archive).sequence == 3
    world.env = world.env.crash_clone(0, SEED)
    objects = DirectoryObjects(world.env, "/mnt/a b")
    assert not objects.create(segment_name(1), b"other") and len(objects.sizes("log")) == 3
    world.objects.objects |= {
        f"{folder}/{name}": objects.read(f"{folder}/{name}")
        for folder in ("log", "copies", "files")
        for name in objects.sizes(folder)
    }
    world.archive = Archive(Bucket(world.env, world.objects))  # the layout is the same
    assert world.restored() == writer.state


def test_a_url_that_cannot_hold_backups_is_refused_without_showing_secrets() -> None:
    assert locate("s3://bucket/a/b/") == "s3://bucket/a/b"
    wrong = [
        "",
        "s3://",
        "s3:///a",
        "s3://b/../a",
        "s3://b//a",
        "ftp://b/a",
        "file://a",
        "s3://b/\n",
    ]
    for url in [*wrong, "s3://key:secret@b/a", "s3://b/a?key=secret"]:
        with pytest.raises(InvalidArgument) as raised:
            locate(url)
        assert "secret" not in str(raised.value)


def test_the_golden_archives_are_restorable_for_ever(world: World) -> None:
    kinds = {"memory": None, "lsm": KEY}
    if os.environ.get("MARRAM_WRITE_GOLDEN"):
        write_golden(world, kinds)
    with tarfile.open(GOLDEN) as tar:
        files = {member.name: tar.extractfile(member).read() for member in tar}
    for engine, key in kinds.items():
        own = {name.removeprefix(f"{engine}/"): data for name, data in files.items()}
        world.archive = Archive(Bucket(world.env, Unreliable(own), key))
        for to, last in (None, 18), (RestorePoint(0, 1, 5), 5):
            numbers = range(max(0, last - 7), last)
            assert world.restored(to) == {b"key %d" % (n % 7): b"%d" % n * 20 for n in numbers}
        assert verify(world.archive, world.directory()).ok


def write_golden(world: World, kinds: dict[str, bytes | None]) -> None:
    """An empty copy, a full one, a block, a fence and single segments."""
    with tarfile.open(GOLDEN, "w:xz") as tar:
        for engine, key in kinds.items():
            world.objects = Unreliable()
            world.archive = Archive(Bucket(world.env, world.objects, key))
            writer = world.open(engine=engine)
            writer.write(2)
            writer.copy()
            writer.write(2)
            for _ in range(BLOCK):
                writer.upload(even_if_idle=True)
            writer = world.restore(purpose=Purpose.TAKE_OVER)
            writer.write(2, every_ms=HOUR_MS)
            writer.upload()
            writer.upkeep()
            for name, data in sorted(world.objects.objects.items()):
                member = tarfile.TarInfo(f"{engine}/{name}")
                member.size = len(data)
                tar.addfile(member, BytesIO(data))


def test_a_folder_among_the_files_of_an_archive_is_not_listed_as_an_object(tmp_path):
    objects = DirectoryObjects(posix_env(), str(tmp_path))
    objects.create("log/a", b"12")
    (tmp_path / "log" / "@eaDir").mkdir()

    assert objects.sizes("log") == {"a": 2}


def test_a_start_restores_into_an_existing_directory_only_if_it_has_no_store(world: World) -> None:
    """A mounted volume exists before the first start, and a crash may have left files in it."""
    writer, env = world.open(), world.env
    writer.write()
    writer.upload()
    own = world.open("/own")
    own.write(text=b"own")
    own.store.close()
    world.open("/unfinished").store.close()
    env.remove("/unfinished/version")
    make_directory(env, "/empty")
    make_directory(env, "/foreign")
    env.open("/foreign/notes.txt", write=True, create=True).close()
    for directory, state in (("/empty", writer), ("/unfinished", writer), ("/own", own)):
        restore_if_empty(world.archive, directory, Purpose.NEW_HISTORY)
        assert world.open(directory).state == state.state
    with pytest.raises(NotAStore, match=r"notes\.txt"):
        restore_if_empty(world.archive, "/foreign", Purpose.NEW_HISTORY)
    assert env.exists("/foreign/notes.txt")


def test_a_start_keeps_a_store_that_has_lost_its_version_file(world: World) -> None:
    writer = world.open("/data")
    writer.upload()
    writer.write()
    writer.store.close()
    world.env.remove("/data/version")
    log = world.env.contents("/data/logfile.0")
    with pytest.raises(Corruption, match="version"):
        restore_if_empty(world.archive, "/data", Purpose.NEW_HISTORY)
    assert world.env.contents("/data/logfile.0") == log


def test_pruning_works_on_objects_in_a_directory(world: World) -> None:
    make_directory(world.env, "/bucket")
    world.archive = Archive(Bucket(world.env, DirectoryObjects(world.env, "/bucket")))
    writer = world.open()
    for _ in range(3):
        writer.write()
        writer.copy()
        world.env.advance(DAY_MS)
    writer.upload(even_if_idle=True)
    before = len(world.archive.copies())
    writer.upkeep(HOUR_MS)
    disk = world.env.crash_clone(0.0, SEED)
    assert len(Archive(Bucket(disk, DirectoryObjects(disk, "/bucket"))).copies()) == 1 < before
    assert world.restored() == writer.state


def test_nothing_is_uploaded_into_the_directory_of_a_store(world: World) -> None:
    world.open("/data/other").store.close()
    before = world.env.list_dir("/data/other")
    world.archive = Archive(Bucket(world.env, DirectoryObjects(world.env, "/data/other")))
    with pytest.raises(InvalidArgument, match="holds a store or a folder of backups"):
        world.open().upload()
    assert world.env.list_dir("/data/other") == before


@pytest.mark.parametrize("place", ["/backups", "/backups/monday"])
def test_backups_in_a_folder_are_not_taken_for_an_empty_bucket(world: World, place: str) -> None:
    store = world.open().store
    backup(store, "/backups/monday")
    archive = Archive.open(world.env, place)
    with pytest.raises(InvalidArgument, match="marram restore"):
        restore_if_empty(archive, "/new", Purpose.NEW_HISTORY)
    restore_if_empty(archive, store.directory, Purpose.NEW_HISTORY)
