"""Files and locks on Windows, also while another program holds a file."""

from __future__ import annotations

import ctypes
import mmap
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import diskcache
import pytest

import marram
from marram.diskcache import Cache
from marram.foundation.env import posix_env
from marram.foundation.env.api import DirectoryBusy, FileBusy
from marram.foundation.env.windows import calls, files
from marram.storage.interchange.dump import parse_line

GOLDEN = Path(__file__).parents[2] / "golden"
ENV = posix_env()
ENGINES = ("memory", "lsm")


def held(path, share=calls.FILE_SHARE_READ | calls.FILE_SHARE_WRITE):
    """Open a file as a virus scanner may."""
    return open(files.open_handle(str(path), calls.GENERIC_READ, share=share), "rb")


@pytest.fixture
def impatient(monkeypatch):
    monkeypatch.setattr(files, "BUSY_S", 0.01)


def test_a_call_on_a_held_file_raises_file_busy_and_changes_nothing(tmp_path, impatient):
    path, other = tmp_path / "held", tmp_path / "other"
    path.write_bytes(b"held")
    other.write_bytes(b"other")
    with held(path, share=0):
        for call, *paths in (
            (ENV.open, path),
            (ENV.remove, path),
            (ENV.rename, other, path),
            (ENV.rename, path, other),
        ):
            with pytest.raises(FileBusy, match="virus scanner"):
                call(*map(str, paths))
    with (
        held(path) as file,
        mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ),
        closing(ENV.open(str(path), write=True)) as own,
        pytest.raises(FileBusy),
    ):
        own.truncate(0)
    assert {each.name: each.read_text() for each in tmp_path.iterdir()} == {
        "held": "held",
        "other": "other",
    }


def test_a_call_is_repeated_until_the_file_is_free(tmp_path, monkeypatch):
    (tmp_path / "held").touch()
    with held(tmp_path / "held") as file:
        monkeypatch.setattr(
            files, "time", SimpleNamespace(monotonic=float, sleep=lambda _: file.close())
        )
        ENV.remove(f"{tmp_path}/held")
        assert file.closed
    assert not os.listdir(tmp_path)


@pytest.mark.parametrize("engine", ENGINES)
def test_held_files_do_not_stop_the_store(data, impatient, engine):
    with marram.open(data, engine=engine) as db:
        db[b"a"] = b"1"
        with held(data / "version"), pytest.raises(marram.Error, match="version"):
            db.checkpoint()
        db[b"b"] = b"2"
        with held(min(data.glob("logfile.*"))):
            db.checkpoint()
            db[b"c"] = b"3"
    with marram.open(data) as db:
        assert list(db) == [b"a", b"b", b"c"]
        assert db.verify().ok


@pytest.mark.parametrize("engine", ENGINES)
def test_a_snapshot_reads_removed_files_and_none_stays_after_close(data, engine):
    with marram.open(data, engine=engine) as db:
        for age in range(3):
            with db.snapshot() as before:
                db.put_many({b"%d" % n: b"%d" % age * 100 for n in range(100)})
                db.checkpoint()
                db.compact()
                assert before.get(b"50") == (b"%d" % (age - 1) * 100 if age else None)
    assert not list(data.rglob(f"{files.REMOVED}*"))
    shutil.rmtree(data)


def test_a_removal_that_a_crash_has_interrupted_ends_at_the_next_opening(data):
    marram.open(data).close()
    (left := data / f"{files.REMOVED}0").touch()
    marram.open(data).close()
    assert not left.exists()


LOCKS = """
import sys
from marram.foundation.env import posix_env
for path, alone in zip(sys.argv[1:], (True, False)):
    posix_env().lock(path, write=False, alone=alone)
print(flush=True)
input()
"""


def test_a_directory_without_a_lock_file_is_locked_until_its_process_is_killed(tmp_path):
    alone, shared = (f"{tmp_path}/{name}/LOCK" for name in ("alone", "shared"))
    for path in (alone, shared):
        os.mkdir(os.path.dirname(path))
    command = [sys.executable, "-c", LOCKS, alone, shared]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout.readline()
        for path, is_alone in (alone, True), (alone, False), (shared, True):
            with pytest.raises(DirectoryBusy):
                ENV.lock(path, write=False, alone=is_alone)
        ENV.lock(shared, write=False, alone=False).release()
        with pytest.raises(PermissionError):
            os.rename(tmp_path / "alone", tmp_path / "moved")
        other.kill()
    for path in (alone, shared):
        ENV.lock(path).release()


@pytest.mark.parametrize("engine", ENGINES)
def test_backups_go_to_a_path_or_a_file_url(data, engine):
    bucket, copy = data.with_name("bucket"), data.with_name("copy")
    bucket.mkdir(parents=True)
    with pytest.raises(marram.InvalidArgument, match="share a folder"):
        marram.open(bucket / "inside", backup_to=str(bucket).upper())
    with marram.open(data, engine=engine, backup_to=str(bucket)) as db:
        db[b"k"] = b"v"
        db.checkpoint()
        db.backup(copy)
    with marram.open(copy, read_only=True) as db:
        assert db[b"k"] == b"v"
    with marram.open(data.with_name("restored"), restore_from=bucket.as_uri()) as db:
        assert db[b"k"] == b"v"


def test_a_network_share_need_not_sync_a_directory_but_other_errors_count(tmp_path, monkeypatch):
    def refuse(handle):
        raise ctypes.WinError(code)

    monkeypatch.setattr(calls, "FlushFileBuffers", refuse)
    code = 1  # ERROR_INVALID_FUNCTION
    ENV.sync_dir(str(tmp_path))
    code = 1117  # ERROR_IO_DEVICE
    with pytest.raises(OSError, match="1117"):
        ENV.sync_dir(str(tmp_path))


def test_a_caches_file_survives_a_check_and_can_be_deleted_while_it_is_read(data):
    value = b"\r\n\x1a" * 50_000
    with Cache(data) as cache:
        cache["bytes"], cache["text"] = value, value.decode()
        assert not cache.check(fix=True)
        assert cache.pop("text") == value.decode()
        with cache.get("bytes", read=True) as file:
            del cache["bytes"]
            assert file.read() == value
        assert not list(data.rglob("*.val"))


def test_a_caches_path_may_have_the_prefix_for_long_paths(data):
    with Cache(rf"\\?\{data}") as cache:
        cache["k"] = bytes(1 << 20)
        assert (cache.check(), cache.pop("k")) == ([], bytes(1 << 20))
    assert not list(data.rglob("*.val"))


def test_the_text_files_of_diskcache_are_imported_as_the_program_gave_them(data):
    text = "one\ntwo\r\n" * 10_000
    with diskcache.Cache(data) as old:
        old["text"], old["bytes"] = text, text.encode()
    with Cache(data) as cache:
        assert [cache["text"] == text, cache["bytes"] == text.encode()] == [True, True]
        assert not cache.check()


@pytest.mark.parametrize("archive", sorted(GOLDEN.glob("stores-*.tar.xz")), ids=lambda it: it.name)
def test_the_stores_of_earlier_releases_open_whole(data, archive):
    shutil.unpack_archive(archive, data, filter="data")
    for engine in ENGINES:
        dumped = (data / f"{engine}.jsonl").read_bytes().splitlines(keepends=True)
        rows = [parse_line(line, number) for number, line in enumerate(dumped, 1)]
        with marram.open(data / f"{engine}-killed") as db:
            assert all(key in db.keyspace(number) for number, key, *_ in rows)
            assert db.verify().ok
