"""Periodic backups to a folder, and the choice among a folder's backups (folder.py, choice.py)."""

from __future__ import annotations

import errno
import json
import re
import tarfile
import threading
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from unittest.mock import patch

import pytest

import marram
from marram.errors import Corruption, InvalidArgument
from marram.foundation.coding.batch import Batch, put
from marram.foundation.env import posix_env
from marram.foundation.options import Options
from marram.storage.bucket.choice import choose, verify_folder
from marram.storage.bucket.folder import FolderBackup, archive_in
from marram.storage.bucket.objects import DirectoryObjects
from marram.storage.bucket.upkeep import recorded_retentions
from marram.storage.bucket.uploader import Replaced, Uploader
from marram.storage.store import epochs, history
from marram.storage.store.directory import make_directory
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store
from marram.storage.tools.backup import backup
from marram.storage.tools.folder import archives_in, is_folder
from marram.storage.tools.restore import RestorePoint, parse_restore_point
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault
from tests.storage.bucket.folders import extend, periodic_backups, restore_from
from tests.storage.tools import test_backup
from tests.storage.tools.test_backup import DAY_MS, ENGINES, Written, held
from tests.storage.tools.test_backup_lives import copy_files, files_in

ROOT = "/backups"
DAY_S = DAY_MS // 1000
GOLDEN = Path(__file__).parents[2] / "golden" / "folders-0.10.0.tar.xz"
on_memory = pytest.mark.parametrize("written", ["memory"], indirect=True)
written = test_backup.written
_numbers = count()


def run(written: Written, keep_s: int | None = None, *, verifies: bool = False) -> None:
    FolderBackup(written.store, ROOT, keep_s).run(verifies=verifies)


def another(written: Written, directory: str) -> closing[Store]:
    return closing(open_store(directory, written.machine, Options()))


def sizes_in(env: MemoryEnv, path: str = ROOT) -> dict[str, int]:
    return {each: len(env.contents(each)) for each in files_in(env, path)}


def promote(store: Store) -> None:
    store.raise_epoch(epochs.of_promotion(store.env.wall_ms(), store.epoch))
    store.lead()
    store.wait(store.last)


def offered(env: MemoryEnv, to: RestorePoint | None) -> list[tuple[str, RestorePoint | None]]:
    """Return the source and the point of each command with which a restore is refused."""
    with pytest.raises(InvalidArgument, match="several stores or histories") as raised:
        choose(env, ROOT, to)
    commands = re.findall(r"marram restore (\S+) --dir DIR(?: --to (\S+))?", str(raised.value))
    return [(path, parse_restore_point(point) if point else None) for path, point in commands]


# -- one store -------------------------------------------------------------------------------------


def test_a_folder_restores_every_point_in_time_of_the_days_it_keeps(written: Written) -> None:
    run(written)
    for _ in range(16):
        written.write(1, every_ms=DAY_MS // 4)
        run(written, 2 * DAY_S)
    for time_ms, sequence in written.times.items():
        if time_ms >= written.machine.wall_ms() - 2 * DAY_MS:
            assert written.restored(ROOT, RestorePoint(time_ms)) == written.states[sequence]
    with pytest.raises(InvalidArgument, match="no backup in /backups/archive holds 2023-11-1"):
        written.restored(ROOT, RestorePoint(min(written.times)))


def test_a_replica_claims_no_time_whose_writes_it_has_yet_to_sync(written: Written) -> None:
    backup(written.store, "/replica")
    upload = Uploader.upload

    def receive_and_upload(uploader: Uploader, **options: bool) -> None:
        written.write(2)
        with closing(written.store.history.tail(replica.last)) as tail:
            for frame in tail.read(1 << 20):
                replica.write_frame(frame)
        upload(uploader, **options)

    with another(written, "/replica") as replica:
        replica.follow()
        FolderBackup(replica, ROOT).run()
        with patch.object(Uploader, "upload", receive_and_upload):
            time_ms = FolderBackup(replica, ROOT).run().wall_ms
    sequence = max(last for at_ms, last in written.times.items() if at_ms <= time_ms)
    assert written.restored(ROOT, RestorePoint(time_ms)) == written.states[sequence]


@on_memory
@pytest.mark.parametrize("missing", ["version", "logfile.0"])
def test_an_older_single_copy_is_not_passed_off_as_the_newest(
    written: Written, missing: str
) -> None:
    make_directory(written.machine, ROOT)
    for name in ("monday", "tuesday"):
        written.write(1)
        backup(written.store, f"{ROOT}/{name}")
    written.machine.remove(f"{ROOT}/tuesday/{missing}")
    with pytest.raises(Corruption, match="restore /backups/monday"):
        choose(written.machine, ROOT, None)
    run(written)
    assert choose(written.machine, ROOT, None) == f"{ROOT}/archive"


@pytest.mark.parametrize("has_links", [True, False])
def test_a_crash_or_a_full_disk_leaves_what_the_folder_had(
    written: Written, has_links: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(env: MemoryEnv, source: str, target: str) -> None:
        raise OSError(errno.ENOTSUP, "Operation not supported")

    if not has_links:
        monkeypatch.setattr(MemoryEnv, "link", refuse)
    machine, clones = written.machine, list[MemoryEnv]()
    written.write(2)
    run(written)
    written.write(2, every_ms=DAY_MS)
    written.env.add(Fault("write", f"{ROOT}/*", error=errno.ENOSPC, times=None))
    with pytest.raises(OSError, match="No space left"):
        run(written)
    assert written.restored(ROOT, None) == written.states[6]
    written.env.clear()

    def crash(operation: str, path: str) -> None:
        if path.startswith(ROOT) and operation in ("link", "rename", "sync_dir"):
            clones.append(machine.crash_clone(0.5, len(clones)))

    machine.on_call = crash
    run(written)
    machine.on_call = None
    for clone in clones[::3]:
        assert verify_folder(clone, ROOT, "/scratch")[0].ok
        restore_from(clone, ROOT, "/again")
        assert held(clone, "/again") in (written.states[6], written.state)
        with marram.open("/data", env=clone) as db:
            FolderBackup(db.store, ROOT).run()
        restore_from(clone, ROOT, "/later")
        assert held(clone, "/later") == written.state


def test_without_hard_links_only_one_of_many_writers_gets_a_name(tmp_path: Path) -> None:
    env, won = posix_env(), list[tuple[str, bytes]]()

    def write(data: bytes) -> None:
        objects = DirectoryObjects(env, tmp_path.as_posix())
        won.extend((f"log/{n}", data) for n in range(10) if objects.create(f"log/{n}", data))

    with patch.object(type(env), "link", side_effect=OSError(errno.EPERM, "no links")):
        writers = [threading.Thread(target=write, args=(b"%d" % n,)) for n in range(4)]
        for writer in writers:
            writer.start()
        for writer in writers:
            writer.join()
    assert sorted(won) == sorted((f"log/{it.name}", it.read_bytes()) for it in tmp_path.glob("*/*"))
    assert len(won) == 10


@pytest.mark.parametrize("folder", ["files", "copies", "log"])
@pytest.mark.parametrize("which", [0, -1])
def test_a_damaged_backup_is_followed_by_a_whole_one(
    written: Written, folder: str, which: int
) -> None:
    machine = written.machine
    written.write(3)
    written.store.checkpoint()
    run(written)
    path = list(sizes_in(machine, f"{ROOT}/archive/{folder}"))[which]
    machine.mutate(path, 40, bytes([machine.contents(path)[40] ^ 1]))
    for _ in range(2):
        written.write(1)
        run(written, verifies=True)
        assert written.restored(ROOT, None) == written.state
    assert not verify_folder(machine, ROOT, "/scratch")[0].ok


@on_memory
def test_a_folder_that_has_lost_its_newest_segments_says_so(written: Written) -> None:
    machine = written.machine
    for _ in range(2):
        written.write(1)
        run(written)
    machine.remove(max(sizes_in(machine, f"{ROOT}/archive/log")))
    with pytest.raises(Corruption, match=r"newest segment is missing. `--to 1-3` restores"):
        written.restored(ROOT, None)
    assert written.restored(ROOT, RestorePoint(0, 1, 3)) == written.states[3]
    assert not verify_folder(machine, ROOT, "/scratch")[0].ok
    run(written)
    assert written.restored(ROOT, None) == written.state
    machine.rename(f"{ROOT}/archive/copies", "/away")
    with pytest.raises(Corruption, match="copies are missing"):
        written.restored(ROOT, None)


@on_memory
def test_damage_to_earlier_objects_fails_no_later_run(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine = written.machine
    for module in ("archive", "upkeep"):
        monkeypatch.setattr(f"marram.storage.bucket.{module}.BLOCK", 10)
    for day in range(9):
        written.write(1, every_ms=DAY_MS)
        run(written, 3 * DAY_S, verifies=True)
        if day == 2:
            machine.put_file(f"{ROOT}/archive/log/{3:012}", b"")
            machine.put_file(max(sizes_in(machine, f"{ROOT}/archive/copies")), b"")
    assert written.restored(ROOT, None) == written.state
    assert verify_folder(machine, ROOT, "/scratch")[0].ok, "the damage has been pruned"


def test_the_newest_state_is_the_last_runs_whatever_the_clock_said(written: Written) -> None:
    for step_ms in (0, DAY_MS, -2 * DAY_MS - 5, 0, 0):
        written.machine.set_wall_ms(written.machine.wall_ms() + step_ms)
        written.write(1, every_ms=DAY_MS)
        run(written, 9 * DAY_S)
        assert written.restored(ROOT, None) == written.state


@on_memory
@pytest.mark.parametrize("step_ms", [-5000, -800, 800, 5000])
def test_setting_the_clock_does_not_move_earlier_times(written: Written, step_ms: int) -> None:
    run(written)
    written.write(40, every_ms=400)
    run(written)
    time_ms, sequence = list(written.times.items())[1]
    written.machine.set_wall_ms(written.machine.wall_ms() + step_ms)
    written.write(1)
    run(written)
    between = written.store.last - 1
    # Let the times pass that a step back has repeated.
    written.machine.advance(abs(step_ms))
    written.write(3, every_ms=400)
    run(written)
    later_ms, later = list(written.times.items())[-2]
    for to, at in [
        (RestorePoint(time_ms), sequence),
        (RestorePoint(sequence=between), between),
        (RestorePoint(later_ms), later),
        (None, written.store.last),
    ]:
        assert written.restored(ROOT, to) == written.states[at]


@on_memory
@pytest.mark.parametrize("boots", [False, True])
@pytest.mark.parametrize("wrong_ms", [-400 * DAY_MS, 3000 * DAY_MS])
def test_one_wrong_date_prunes_no_backup(written: Written, boots: bool, wrong_ms: int) -> None:
    machine = written.machine
    for _ in range(4):
        written.write(1, every_ms=DAY_MS)
        run(written, 3 * DAY_S)
    before = {path for path in sizes_in(machine) if "/end/" not in path}
    machine.set_wall_ms(machine.wall_ms() + wrong_ms)
    if boots:
        written.store.close()
        written.store = open_store("/data", machine, Options())
    for _ in range(2):
        written.write(1)
        run(written, 3 * DAY_S)
        machine.set_wall_ms(machine.wall_ms() + 5000)
    assert before < set(sizes_in(machine))


@on_memory
def test_a_full_disk_is_pruned_however_long_no_copy_was_made(written: Written) -> None:
    for _ in range(3):
        written.write(1, every_ms=DAY_MS)
        run(written, 3 * DAY_S)
    written.write(1, every_ms=9 * DAY_MS)
    written.machine.free = 1 << 20
    with pytest.raises(OSError, match="a backup needs"):
        run(written, 3 * DAY_S)
    assert len(sizes_in(written.machine, f"{ROOT}/archive/copies")) == 1
    assert written.restored(ROOT, None) == written.states[9]
    written.write(1)


@on_memory
def test_the_folder_may_be_a_mount_point_or_have_other_things_named_archive(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    env, exists = written.env, written.env.exists

    def exists_for_user(path: str) -> bool:
        if "/lost+found/" in path:
            raise PermissionError(errno.EACCES, "only root may look", path)
        return exists(path)

    env.make_dir(f"{ROOT}/lost+found")
    monkeypatch.setattr(env, "exists", exists_for_user)
    assert not is_folder(env, ROOT)
    backup(written.store, f"{ROOT}/archive")
    written.write(1)
    run(written)
    assert verify_folder(env, ROOT, "/scratch")[0].ok
    assert choose(env, ROOT, None) == f"{ROOT}/archive-2"
    with pytest.raises(InvalidArgument, match="is a backup itself"):
        FolderBackup(written.store, f"{ROOT}/archive").run()


def test_any_program_keeps_the_log_for_the_next_run_up_to_a_limit(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    def write_and_checkpoint() -> None:
        written.store.close()
        written.store = open_store("/data", written.machine, Options())
        written.write(2)
        written.store.checkpoint()

    written.write(1)
    run(written)
    for _ in range(2):
        write_and_checkpoint()
    run(written)
    assert written.restored(ROOT, RestorePoint(sequence=5)) == written.states[5]

    monkeypatch.setattr(history, "BACKUP_LOG_BYTES", 2000)
    for _ in range(6):
        write_and_checkpoint()
        assert written.store.history.stats()["kept_bytes"] <= 2000
    assert not written.store.history.stats()["kept_logs"], "the hold has lapsed"
    run(written)
    assert written.restored(ROOT, None) == written.state


@on_memory
def test_a_folder_that_was_on_another_disk_is_refused_on_the_stores_own(
    written: Written, monkeypatch: pytest.MonkeyPatch
) -> None:
    run(written)
    written.store.close()
    written.store = open_store("/data", written.machine, Options())
    written.machine.rename(ROOT, "/unmounted")
    monkeypatch.setattr("marram.storage.bucket.folder.is_on_disk_of", lambda *_: True)
    with pytest.raises(OSError, match=r"mount its disk again.* delete /data/backup.places"):
        run(written)
    assert not written.machine.exists(ROOT)
    written.machine.remove("/data/backup.places")
    for _ in range(2):
        run(written)


# -- several writers -------------------------------------------------------------------------------


@on_memory
@pytest.mark.parametrize("kind", ["another store", "a restored copy", "a copy of the directory"])
def test_two_stores_in_one_folder_do_not_disturb_each_other(written: Written, kind: str) -> None:
    machine = written.machine
    written.write(2)
    run(written, 30 * DAY_S)
    if kind == "a restored copy":
        restore_from(machine, ROOT, "/second")
    elif kind == "a copy of the directory":
        copy_files(machine, "/data", "/second")
    second = Written(machine, machine, Options(), "/second")
    with closing(second.store):
        second.store.write(Batch(None, [put(0, b"second", b"")]))
        for each in [written, second] * 6:
            each.write(1, every_ms=DAY_MS // 4)
            run(each, DAY_S if each is second else 30 * DAY_S)
    assert len(archives_in(machine, ROOT)) == 2
    states = [written.restored(path, to) for path, to in offered(machine, None)]
    assert len(states) == 2 and written.state in states and held(machine, "/second") in states


@on_memory
def test_an_archive_that_has_lost_its_end_is_not_outranked_by_a_later_one(written: Written) -> None:
    machine, log = written.machine, f"{ROOT}/archive/log"
    written.write(2)
    run(written)
    copy_files(machine, "/data", "/second")
    common = set(machine.list_dir(log))
    second = Written(machine, machine, Options(), "/second")
    with closing(second.store):
        second.store.write(Batch(None, [put(0, b"second", b"")]))
        for each in (written, second, written):
            each.write(1)
            run(each)
    for name in set(machine.list_dir(log)) - common:
        machine.remove(f"{log}/{name}")
    with pytest.raises(Corruption, match=r"newest segment is missing.*give its path"):
        written.restored(ROOT, None)
    assert written.restored(f"{ROOT}/archive-2", None) == held(machine, "/second")


@on_memory
def test_a_restored_store_continues_the_folder_and_outranks_its_single_copies(
    written: Written,
) -> None:
    machine = written.machine
    run(written)
    written.write(2)
    backup(written.store, f"{ROOT}/by hand")
    run(written)
    restore_from(machine, ROOT, "/restored store", RestorePoint(sequence=3))
    machine.advance(10)
    with another(written, "/restored store") as store:
        FolderBackup(store, ROOT).run()
        assert written.restored(ROOT, None) == written.states[3]
        for name in (b"monday", b"tuesday"):
            machine.advance(10)
            store.wait(store.write(Batch(None, [put(0, b"copy", name)])))
            backup(store, f"{ROOT}/{name.decode()}")
            assert written.restored(ROOT, None) == {**written.states[3], b"copy": name}
    assert written.restored(ROOT, RestorePoint(0, 1, 6)) == written.state


@on_memory
def test_a_time_before_a_failover_is_restored_if_two_backups_cover_it(written: Written) -> None:
    run(written)
    backup(written.store, f"{ROOT}/earlier")
    written.write(2)
    # In a rolling upgrade, the earlier release adds to its own backup meanwhile.
    extend(written.store, f"{ROOT}/earlier")
    promote(written.store)
    written.machine.advance(10)
    run(written)
    for time_ms, sequence in written.times.items():
        assert written.restored(ROOT, RestorePoint(time_ms)) == written.states[sequence]


@on_memory
def test_a_returning_primary_leaves_its_successors_backups_alone(written: Written) -> None:
    machine = written.machine
    written.write(1)
    backup(written.store, "/successor")
    run(written)
    with another(written, "/successor") as store:
        promote(store)
        FolderBackup(store, ROOT).run()
    before = sizes_in(machine)
    written.write(2)
    with pytest.raises(Replaced, match="move that archive out of the folder"):
        run(written)
    assert sizes_in(machine) == before
    machine.rename(f"{ROOT}/archive", "/away")
    run(written)
    assert written.restored(ROOT, None) == written.state


@on_memory
@pytest.mark.parametrize("kind", ["a replica", "a stopped replica", "an opened backup"])
def test_a_store_that_lags_does_not_take_the_folder_over(
    written: Written, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    machine = written.machine
    written.write(1)
    run(written)
    backup(written.store, "/lagging")
    if may_follow := kind != "an opened backup":
        machine.remove("/lagging/backup.end")
    with closing(open_store("/lagging", machine, Options(), may_follow=may_follow)) as lagging:
        if kind == "a replica":
            lagging.follow()
            # It has voted in a later epoch, in which no leader has written yet.
            lagging.raise_epoch(5)
        for _ in range(2):
            machine.advance(DAY_MS)
            FolderBackup(lagging, ROOT).run()
            written.write(1)
            run(written)
            assert written.restored(ROOT, None) == written.state
    assert len(periodic_backups(machine, ROOT)) == 1 and not caplog.records


@on_memory
def test_servers_that_begin_a_folder_at_once_share_one_archive(written: Written) -> None:
    machine, look = written.machine, FolderBackup._archives
    written.write(1)
    backup(written.store, "/lagging")
    written.write(1)

    def look_too_early(folder: FolderBackup) -> object:
        found = look(folder)
        with patch.object(FolderBackup, "_archives", look):
            run(written)
        return found

    race = patch.object(FolderBackup, "_archives", look_too_early)
    with another(written, "/lagging") as lagging, race:
        FolderBackup(lagging, ROOT).run()
    assert machine.list_dir(ROOT) == ["archive"]
    assert written.restored(ROOT, None) == written.state


@on_memory
def test_a_replica_without_its_primary_makes_no_further_copies(written: Written) -> None:
    written.write(1)
    written.store.checkpoint()
    written.store.follow()
    for _ in range(3):
        run(written)
        written.machine.advance(DAY_MS)
    assert len(sizes_in(written.machine, f"{ROOT}/archive/copies")) == 1
    assert written.restored(ROOT, None) == written.state


# -- the folders of release 0.10.0 -----------------------------------------------------------------


class Earlier:
    """A folder of tests/golden/make_folders.py, and the directory of its first store."""

    def __init__(self, name: str) -> None:
        self.env = env = MemoryEnv()
        with tarfile.open(GOLDEN) as tar:
            for member in tar:
                if (path := member.name.removeprefix(name)).startswith("/"):
                    make_directory(env, path.rpartition("/")[0] or "/")
                    env.put_file(path, tar.extractfile(member).read())
        self.points = json.loads(env.contents("/points.json"))
        env.advance(self.points[-1][1] + 1000 - env.wall_ms())

    def keys(self, source: str, to: RestorePoint | None) -> list[str]:
        restore_from(self.env, source, target := f"/restored/{next(_numbers)}", to)
        return sorted(key.decode() for key in held(self.env, target))

    def each_point(self) -> Iterator[tuple[str, RestorePoint, list[str]]]:
        for name, time_ms, epoch, sequence, keys in self.points:
            for to in (RestorePoint(time_ms), RestorePoint(0, epoch, sequence)):
                yield f"{ROOT}/{name}", to, sorted(keys)


@pytest.mark.parametrize("engine", ENGINES)
def test_an_earlier_folder_keeps_its_points_and_its_retention_beside_the_archive(
    engine: str,
) -> None:
    folder = Earlier(engine)
    env, last = folder.env, sorted(folder.points[-1][-1])
    before = sizes_in(env)
    assert len(folder.points) >= 14 and folder.keys(ROOT, None) == last
    with marram.open("/data", env=env) as db:
        db[b"new"] = b""
        kill = patch("marram.storage.bucket.uploader.write_contents", side_effect=OSError("killed"))
        with kill, pytest.raises(OSError, match="killed"):
            FolderBackup(db.store, ROOT).run()
        if engine == "lsm":
            # Its archive shows a later write, but has no copy yet.
            with pytest.raises(Corruption, match=f"not finished.*restore {ROOT}/2023"):
                folder.keys(ROOT, None)
        else:
            assert folder.keys(ROOT, None) == last, "the archive has no segment yet"
        FolderBackup(db.store, ROOT).run()
    assert folder.keys(ROOT, None) == [*last, "new"]
    for _, to, keys in folder.each_point():
        assert folder.keys(ROOT, to) == keys
    assert recorded_retentions(archive_in(env, f"{ROOT}/archive")) == {30 * DAY_S}
    assert verify_folder(env, ROOT, "/scratch")[0].ok
    assert before.items() <= sizes_in(env).items()


def test_first_runs_that_fail_on_a_full_disk_begin_only_one_archive() -> None:
    env = Earlier("memory").env
    with marram.open("/data", env=env) as db:
        for _ in range(2):
            with (
                patch.object(env, "free_bytes", return_value=0),
                pytest.raises(OSError, match="free"),
            ):
                FolderBackup(db.store, ROOT).run()
        FolderBackup(db.store, ROOT).run()
    assert [each for each in env.list_dir(ROOT) if "archive" in each] == ["archive"]


@pytest.mark.parametrize("name", ["restored", "put back", "promoted", "another"])
def test_an_earlier_folder_with_two_histories_gives_the_command_for_each(name: str) -> None:
    folder = Earlier(name)
    newest = {keys[-1].split()[0]: sorted(keys) for *_, keys in folder.points}
    states = [folder.keys(path, to) for path, to in offered(folder.env, None)]
    assert len(states) == 2 and sorted(states) == sorted(newest.values())
    for path, to, keys in folder.each_point():
        assert folder.keys(path, to) == keys
        try:
            assert folder.keys(ROOT, to) == keys
        except InvalidArgument:
            assert keys in [folder.keys(*command) for command in offered(folder.env, to)]


def test_an_earlier_time_of_a_replaced_primary_is_not_passed_off_as_the_stores() -> None:
    folder = Earlier("promoted")
    assert len(offered(folder.env, RestorePoint(folder.points[-1][1]))) == 2


@pytest.mark.parametrize("missing", ["version", "logfile.0"])
def test_an_older_backup_is_not_passed_off_as_the_newest(missing: str) -> None:
    folder = Earlier("memory")
    folder.env.remove(f"{ROOT}/{folder.points[-1][0]}/{missing}")
    with pytest.raises(Corruption, match=r"newest backup cannot be read.* restore /backups/2"):
        folder.keys(ROOT, None)
    assert not verify_folder(folder.env, ROOT, "/scratch")[0].ok
    with marram.open("/data", env=folder.env) as db:
        FolderBackup(db.store, ROOT).run()
    assert folder.keys(ROOT, None) == sorted(folder.points[-1][-1])

    folder.env.put_file(max(sizes_in(folder.env, f"{ROOT}/archive/log")), b"")
    with pytest.raises(Corruption, match="/backups/archive/log/"):
        folder.keys(ROOT, None)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
def test_under_load_a_restore_has_all_writes_acknowledged_before_its_time(
    engine: str, tmp_path: Path
) -> None:
    """On a real disk, by real clocks: the store's is within 50 ms of the wall clock (clock.py)."""
    env, root, slack_ms = posix_env(), f"{tmp_path}/backups", 51
    written: dict[bytes, tuple[int, int]] = {}  # when it was begun and acknowledged
    is_over = threading.Event()

    with marram.open(tmp_path / "data", **ENGINES[engine]) as db:

        def write(name: int) -> None:
            for number in count():
                key, begun_ms = b"%d-%d" % (name, number), env.wall_ms()
                db.put(key, b"x" * 50)
                written[key] = begun_ms, env.wall_ms()
                if is_over.is_set():
                    return

        writers = [threading.Thread(target=write, args=(name,)) for name in range(3)]
        for writer in writers:
            writer.start()
        series = FolderBackup(db.store, root)
        # Shielded, because busy writers can starve a checkpoint on the main thread.
        begun_ms = env.uninterrupted(series.run).wall_ms
        while env.uninterrupted(series.run).wall_ms < begun_ms + 500:
            pass
        is_over.set()
        for writer in writers:
            writer.join()

    to = RestorePoint(begun_ms + 250)
    restore_from(env, root, f"{tmp_path}/restored", to)
    found = set(held(env, f"{tmp_path}/restored"))
    assert {key for key, (_, ended) in written.items() if ended < to.time_ms - slack_ms} <= found
    assert found <= {key for key, (begun, _) in written.items() if begun <= to.time_ms + slack_ms}
    assert len(found) < len(written)
