"""What backup, restore and verify say of a folder of backups that was read, changed or harmed."""

from __future__ import annotations

import json
import shutil
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import pytest

import marram
from marram.foundation.env import posix_env
from marram.foundation.env.layout import MEMBER, ROLE
from marram.foundation.options import Options
from marram.foundation.protocol.replies import ErrorReply
from marram.shared import local_host
from marram.storage.bucket.upkeep import RENEW_MS
from marram.storage.log.format import FRAME_HEADER_SIZE
from marram.storage.store import opening
from marram.storage.tools import backup as backup_module
from marram.storage.tools.restore import time_text
from tests.cli.running import Cli
from tests.polling import until
from tests.server.serving import Running, config_for, serving
from tests.server.test_bucket import figures
from tests.storage.bucket.folders import extend


def now() -> str:
    """A time after all that has happened, and before all that follows."""
    env = posix_env()
    time_ms = env.wall_ms() + 3
    while env.wall_ms() < time_ms + 3:
        env.wait(0.001)
    return time_text(time_ms)


def flip(path: Path, offset: int) -> None:
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)


class Folder:
    """A store with the keys a and b, and one backup that has their history.

    is_earlier: that backup is a store, as releases up to 0.10 made it, and not an archive.
    """

    def __init__(self, cli: Cli, root: Path, engine: str, *, is_earlier: bool) -> None:
        self.cli, self.root, self.engine = cli, root, engine
        self.data, self.backups = root / "data", root / "backups"
        self.backup = self.backups / ("20231114T221320.000Z" if is_earlier else "archive")
        self.log = self.backup / "logfile.0"
        add = self.add_as_0_10 if is_earlier else self.add
        add("a")
        self.before_b = now()
        add("b")

    def add_as_0_10(self, keys: str = "") -> None:
        self.write(keys)
        now()
        with marram.open(self.data) as db:
            if self.backup.exists():
                extend(db.store, self.backup.as_posix())
            else:
                db.backup(self.backup)

    def write(self, keys: str) -> None:
        with marram.open(self.data, engine=self.engine) as db:
            for key in keys:
                db[key.encode()] = b"value " * 20

    def add(self, keys: str = "") -> str:
        """Write, and back up; return the warnings."""
        self.write(keys)
        now()
        done = self.cli("backup", "--dir", self.data, "--add", self.backups)
        assert done.code == 0, done
        return done.err.decode()

    def restore(self, *options: str, source: Path | None = None) -> tuple[str | None, str]:
        """The keys that a restore gives, None if it fails; and its warnings or its error."""
        target = self.root / "restored"
        shutil.rmtree(target, ignore_errors=True)
        done = self.cli("restore", source or self.backups, "--dir", target, *options)
        if done.code:
            return None, done.err.decode()
        with marram.open(target, read_only=True) as db:
            return b"".join(db).decode(), done.err.decode()

    def verify(self) -> dict:
        return json.loads(self.cli("verify", "--dir", self.backups, "--json").out)

    def needed_bytes(self) -> dict[Path, bytes]:
        patterns = ("version", "backup.end", "checkpoint.*", "logfile.*", "tables/*")
        return {path: path.read_bytes() for each in patterns for path in self.backup.glob(each)}


@pytest.fixture
def folder(request, monkeypatch, capfdbinary, tmp_path) -> Folder:
    engine, _, kind = getattr(request, "param", "memory").partition(" ")
    return Folder(Cli(monkeypatch, capfdbinary), tmp_path, engine, is_earlier=bool(kind))


on_both_engines = pytest.mark.parametrize("folder", ["memory", "lsm"], indirect=True)
on_lsm = pytest.mark.parametrize("folder", ["lsm"], indirect=True)
of_0_10 = pytest.mark.parametrize("folder", ["memory 0.10"], indirect=True)
both_of_0_10 = pytest.mark.parametrize("folder", ["memory 0.10", "lsm 0.10"], indirect=True)
EAGER = {"checkpoint_log_bytes": 1, "memtable_bytes": 1000}


@contextmanager
def opened_as_by_0_6(backup: Path):
    (backup / "backup.end").unlink(missing_ok=True)
    with opened_as_by_0_10(backup) as db:
        yield db


@contextmanager
def opened_as_by_0_10(backup: Path):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(opening, "is_periodic", lambda *_: False)
        with marram.open(backup) as db:
            yield db


@both_of_0_10
def test_reading_a_backup_changes_nothing_that_a_restore_needs(folder, monkeypatch):
    with marram.open(folder.data) as db:
        db.put(b"brief", bytes(3000), ttl=0.001)
    folder.add_as_0_10()
    before = folder.needed_bytes()
    for shared in (False, True):
        with marram.open(folder.backup, shared=shared, **EAGER) as db:
            assert list(db) == [b"a", b"b"] and len(db.hash(b"brief")) == 0
            db.backup(folder.root / f"copy {shared}")
            with pytest.raises(marram.ReadOnly, match="marram restore"):
                db[b"x"] = b""
            for spoil in (db.checkpoint, db.compact):
                with pytest.raises(marram.Error):
                    spoil()
    config = replace(config_for(folder.root), dir=str(folder.backup))
    with Running(config) as running, running.connect() as client:
        assert client.ask(b"EXISTS", b"a", b"brief") == 1
        assert "marram restore" in client.ask(b"SET", b"x", b"").text
        own_port = running.server.addresses["resp"].rpartition(":")[2].encode()
        for command in ([b"CHECKPOINT"], [b"COMPACT"], [b"REPLICAOF", b"127.0.0.1", own_port]):
            assert isinstance(client.ask(*command), ErrorReply)
        running.tick(1)
    for role in ({"cluster": "new"}, {"replica_of": f"127.0.0.1:{own_port.decode()}"}):
        with pytest.raises(marram.InvalidArgument, match="marram restore"):
            Running(replace(config, frame_port=0, **role)).__enter__()
    monkeypatch.setattr(local_host, "_SHORT_LOG_BYTES", 0)
    with closing(opening.open_store(str(folder.backup), posix_env(), Options())) as store:
        assert not local_host.needs_checkpoint(store)

    assert folder.needed_bytes() == before
    assert folder.restore("--to", folder.before_b) == ("a", "")
    assert folder.restore(source=folder.root / "copy False") == ("ab", "")
    assert folder.add("c") == ""


@both_of_0_10
def test_what_0_10_has_written_to_a_backup_is_not_restored_as_the_stores(folder):
    with opened_as_by_0_10(folder.backup) as db:
        db[b"x"] = db[b"y"] = b""
    keys, warnings = folder.restore()
    assert keys == "ab" and "not the store's: a restore leaves them out" in warnings

    with marram.open(folder.backup) as db:
        db.compact()
    keys, error = folder.restore()
    assert keys is None and "have replaced the store's history" in error
    keys, warnings = folder.restore(source=folder.backup)
    assert keys == "abxy" and "a restore has them too" in warnings
    folder.add("c")
    assert folder.restore()[0] == "abc"


def test_a_single_copy_goes_on_as_a_store_but_not_as_its_folders_newest_state(folder):
    copy = folder.backups / "by hand"
    folder.cli.ok("backup", "--dir", folder.data, copy)
    folder.add("c")
    with marram.open(copy) as db:
        db[b"x"] = db[b"y"] = b""
    assert folder.restore()[0] == "abc"
    assert folder.restore(source=copy)[0] == "abxy"


@of_0_10
def test_a_backup_that_0_6_has_opened_restores_what_its_bytes_allow(folder):
    folder.write("c")
    after_c = now()
    with opened_as_by_0_6(folder.backup):
        pass
    assert folder.restore("--to", after_c)[0] is None, "its last sync point claims that time"
    folder.log.write_bytes(folder.log.read_bytes()[:-FRAME_HEADER_SIZE])
    (folder.backup / "LOCK").unlink()
    folder.add_as_0_10()
    assert folder.restore("--to", after_c) == ("abc", "")

    with opened_as_by_0_6(folder.backup) as db:
        db[b"x"] = b""
    keys, warnings = folder.restore()
    assert keys == "abc" and "leaves them out" in warnings


@of_0_10
def test_an_old_backup_that_0_6_has_checkpointed_is_not_taken_for_the_newest(folder):
    folder.write("c")
    folder.cli.ok("checkpoint", "--dir", folder.data)
    folder.add("d")
    with opened_as_by_0_6(folder.backup) as db:
        db.checkpoint()
    assert folder.restore()[0] == "abcd"
    assert "has erased its earlier times" in folder.verify()["warnings"][-1]


@pytest.mark.parametrize("later", ["c", "cdef"])
def test_after_the_store_went_back_a_restore_names_both_histories(folder, later):
    shutil.copytree(folder.data, folder.root / "snapshot")
    folder.add("xyz")
    folder.data = folder.root / "snapshot"
    assert "another copy of this directory" in folder.add(later)
    keys, error = folder.restore()
    assert keys is None and all(f"marram restore {it} " in error for it in folder.backups.iterdir())
    assert folder.restore(source=folder.backup) == ("abxyz", "")
    assert folder.restore(source=folder.backups / "archive-2") == ("ab" + later, "")
    assert "--dir DIR --to 1-3" in folder.restore("--to", "1-3")[1]


def test_restore_and_verify_say_how_far_they_reach(folder):
    (folder.root / "bucket").mkdir()
    url = (folder.root / "bucket").as_uri()
    folder.cli.ok("backup", "--dir", folder.data, url)
    for number, source in enumerate([folder.backups, url]):
        (listed,) = json.loads(folder.cli.ok("backup", "--list", source, "--json"))
        reach = f"position 1-2, {listed['to']}"
        assert reach in folder.cli.ok("verify", "--dir", source)
        assert reach in folder.cli.ok("restore", source, "--dir", folder.root / str(number))


@pytest.mark.parametrize("beyond_a_sync_point", [0, 30])
@of_0_10
def test_a_backup_that_was_cut_short_is_refused_and_names_what_it_has(folder, beyond_a_sync_point):
    size = folder.log.stat().st_size
    folder.add_as_0_10("cd")
    folder.log.write_bytes(folder.log.read_bytes()[: size + beyond_a_sync_point])
    keys, error = folder.restore()
    assert keys is None and "lacks its end: positions 3 to 4" in error
    assert "--to restores up to position 1-2" in error
    assert folder.restore("--to", "1-2")[0] == "ab"
    assert "lacks its end" in folder.verify()["problems"][0]


@of_0_10
def test_a_backup_of_0_6_without_its_end_mark_warns(folder):
    (folder.backup / "backup.end").unlink()
    folder.log.write_bytes(folder.log.read_bytes()[:-FRAME_HEADER_SIZE])
    keys, warnings = folder.restore()
    assert keys == "ab" and "has no end mark" in warnings
    assert "has no end mark" in folder.verify()["warnings"][0]


@of_0_10
def test_damage_does_not_block_a_restore_to_an_earlier_time(folder):
    folder.add_as_0_10("c")
    flip(folder.log, -FRAME_HEADER_SIZE - 5)
    keys, error = folder.restore()
    assert keys is None and "--to restores up to position 1-2" in error
    for to, wanted in [(folder.before_b, "a"), ("1-2", "ab")]:
        keys, warnings = folder.restore("--to", to)
        assert keys == wanted and "is damaged after position 1-2" in warnings


@on_both_engines
def test_a_damaged_backup_is_followed_by_a_whole_one(folder):
    flip(min(folder.backup.glob("log/*")), 90)
    assert "a new series begins" in folder.add("c")
    assert folder.restore() == ("abc", "")


@on_lsm
def test_a_copy_has_its_own_bytes_and_checks_them(folder):
    folder.cli.ok("backup", "--dir", folder.data, folder.root / "copy")
    for table in folder.data.glob("tables/*"):
        flip(table, 90)
    assert folder.restore(source=folder.root / "copy") == folder.restore() == ("ab", "")
    done = folder.cli("backup", "--dir", folder.data, folder.root / "second")
    assert done.code and b".sst" in done.err and not (folder.root / "second").exists()


@on_lsm
def test_without_room_a_copy_fails_and_shares_no_file_with_the_store(folder, monkeypatch):
    monkeypatch.setattr(backup_module, "_RESERVE_BYTES", 1 << 60)
    done = folder.cli("backup", "--dir", folder.data, folder.root / "copy")
    assert done.code and "a backup needs" in done.error and not (folder.root / "copy").exists()


def test_add_uses_the_log_that_a_stopped_server_has_kept(folder: Folder) -> None:
    with marram.open(folder.data, replica_log_bytes=1 << 20) as db:
        db[b"c"] = b"value"
        before_mistake = now()
        db.clear()
        db.checkpoint()
    assert not folder.cli("backup", "--dir", folder.data, "--add", folder.backups).err
    assert folder.restore("--to", before_mistake) == ("abc", "")


def back_up_elsewhere(folder: Folder) -> list[Path]:
    """Back the closed store up in each way that the command has; return the places."""
    single, series, bucket = places = [folder.root / name for name in ("one", "series", "bucket")]
    bucket.mkdir()
    for words in (["--add", series], [bucket.as_uri()], [single]):
        done = folder.cli("backup", "--dir", folder.data, *words)
        assert done.code == 0, done
    return places


@on_both_engines
@pytest.mark.parametrize("sign", [MEMBER, ROLE])
def test_a_backup_of_a_stopped_follower_adds_neither_writes_nor_time(folder, sign):
    with marram.open(folder.data, replica_log_bytes=1 << 20) as db:
        db.checkpoint()  # so that a bucket needs a copy
        db.put(b"brief", b"", ttl=0.001)
        position = db.position
    (folder.data / sign).touch()
    after_stop = now()

    assert folder.cli("backup", "--dir", folder.data, "--add", folder.backups).code == 0
    places = [folder.backups, *back_up_elsewhere(folder)]

    with marram.open(folder.data, read_only=True) as db:
        assert db.position == position
    for place in places:
        assert folder.restore(source=place) == ("ab", "")
        assert folder.restore("--to", after_stop, source=place)[0] is None


@on_both_engines
def test_a_backup_of_a_backup_adds_no_time(folder):
    folder.cli.ok("backup", "--dir", folder.data, folder.root / "old")
    folder.data, later = folder.root / "old", now()
    single, series, bucket = folder.root / "one", folder.root / "series", folder.root / "bucket"
    bucket.mkdir()
    for words in ([bucket.as_uri()], [single], ["--add", series], [bucket.as_uri()]):
        assert folder.cli("backup", "--dir", folder.data, *words).code == 0
    for place in (folder.data, single, series, bucket):
        done = folder.cli.ok("restore", place, "--dir", f"{place} restored", "--json")
        time = json.loads(done)["time"]
        assert time < later
        assert folder.restore("--to", time, source=place) == ("ab", "")


def test_a_retention_without_add_is_not_ignored_silently(folder):
    done = folder.cli("backup", "--dir", folder.data, folder.root / "copy", "--keep-days", "3")
    assert done.code == 0 and b"--keep-days has no effect without --add" in done.err


@on_both_engines
def test_a_backup_keeps_the_log_that_the_stores_other_backups_lack(folder):
    with marram.open(folder.data, replica_log_bytes=1 << 20) as db:  # as a server does
        db[b"c"] = b""
        before_mistake = now()
        db.clear()
        db.checkpoint()

    back_up_elsewhere(folder)

    assert folder.cli("backup", "--dir", folder.data, "--add", folder.backups).code == 0
    assert folder.restore("--to", before_mistake) == ("abc", "")


@both_of_0_10
def test_a_folder_is_verified_and_listed_while_one_of_its_backups_is_served(folder):
    closed = folder.verify()
    with Running(replace(config_for(folder.root), dir=str(folder.backup))):
        served = folder.verify()
        assert served["ok"] and folder.restore() == ("ab", "")
        assert all(served[name] == closed[name] for name in ("rows", "batches", "position"))
        assert folder.backup.name in folder.cli.ok("backup", "--list", folder.backups)
        flip(folder.backup / "checkpoint.0", 20)
        assert not folder.verify()["ok"]


@both_of_0_10
def test_the_index_folders_of_a_nas_do_not_change_the_list(folder):
    folder.add()
    listed = folder.cli.ok("backup", "--list", folder.backups)
    for parent in [folder.backups, *filter(Path.is_dir, folder.backups.rglob("*"))]:
        (parent / "@eaDir").mkdir()
    assert folder.cli.ok("backup", "--list", folder.backups) == listed


@pytest.mark.parametrize("is_bucket", [False, True])
def test_add_keeps_the_days_that_were_last_stated_and_prints_what_it_deletes(
    folder, monkeypatch, is_bucket
):
    path, clock = folder.root / "daily", type(posix_env())
    path.mkdir()
    place, wall_ms, days = path.as_uri() if is_bucket else str(path), clock.wall_ms, 0
    monkeypatch.setattr(clock, "wall_ms", lambda env: wall_ms(env) + days * (RENEW_MS + 60_000))

    def deleted_on_the_next_day(*options: str) -> int:
        nonlocal days
        days += 1
        folder.write("c")
        printed = folder.cli.ok("backup", "--dir", folder.data, "--add", place, *options)
        return printed.count("deleted the backup")

    where = {"backup_to" if is_bucket else "backup_dir": place}
    with serving(folder.root, backup_every="1h", backup_keep_days=9, **where) as running:
        until(lambda: figures(running)["backup"]["count"])
    assert [deleted_on_the_next_day() for _ in range(10)] == [0] * 9 + [1]
    folder.write("c")
    with serving(folder.root, backup_every="1h", **where) as running:
        until(lambda: figures(running)["backup"]["count"])
    if is_bucket:
        marram.open(folder.data, backup_to=place).close()
    assert [it.name for it in path.glob("**/keep/*")] == [str(9 * 24 * 3600)], "it is not reset"
    assert deleted_on_the_next_day("--keep-days", "5") == 5
    assert [deleted_on_the_next_day() for _ in range(3)] == [0, 0, 1], "it keeps seven days"
