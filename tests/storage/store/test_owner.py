"""P5, one owner a directory: whatever becomes of LOCK, of the directory, or of the handle."""

from __future__ import annotations

import gc
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, cast

import pytest

import marram
from marram.errors import Locked, NotAStore, ReadOnly, StoreFailed
from marram.foundation.env import posix_env
from marram.foundation.env.api import Env
from marram.foundation.env.lock import DirectoryLock
from tests.machine import IS_LINUX, linux_only
from tests.simulated.disk import MemoryEnv

DIRECTORY = "/data/db"
ENGINES = ["memory", "lsm"]


def files_of(path: Path) -> dict[str, bytes]:
    """All files below a directory."""
    found = [file for file in path.rglob("*") if file.is_file()]
    return {str(file.relative_to(path)): file.read_bytes() for file in found}


# -- who has it ------------------------------------------------------------------------------------

OWNER = """
import sys
from marram.foundation.env import posix_env
from marram.foundation.env.lock import DirectoryLock
lock = DirectoryLock.acquire(posix_env(), sys.argv[1])
print("locked", flush=True)
sys.stdin.read()
"""


@contextmanager
def owner_of(path: Path) -> Iterator[int]:
    """A process that has locked a directory and has not said in LOCK who it is."""
    with subprocess.Popen(
        [sys.executable, "-c", OWNER, str(path)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "locked\n"
        yield process.pid
        process.kill()


@linux_only("its kernel names the holder of a lock")
@pytest.mark.parametrize("text", ["", '{"pid": 1, "host": "gone", "address": "resp=1:1"}\n'])
def test_the_owner_is_named_though_lock_does_not_say_so_yet(tmp_path: Path, text: str) -> None:
    """While it recovers the store, LOCK has what the last one left: nothing, or a dead owner."""
    (tmp_path / "LOCK").write_text(text)
    with owner_of(tmp_path) as pid, pytest.raises(Locked, match=f"in use by pid {pid};") as caught:
        marram.open(tmp_path)
    assert (caught.value.owner_pid, caught.value.owner_address) == (pid, None)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("copied", [False, True])
def test_an_owner_stays_the_owner_without_its_lock_file(
    tmp_path: Path, engine: str, copied: bool
) -> None:
    with marram.open(tmp_path / "db", engine=engine) as db:
        lock = tmp_path / "db" / "LOCK"
        text = lock.read_bytes()
        lock.unlink()
        if copied:
            lock.write_bytes(text)
        code = "import marram, sys; marram.open(sys.argv[1])"
        second = subprocess.run(
            [sys.executable, "-c", code, str(tmp_path / "db")],
            capture_output=True,
            text=True,
            check=False,
        )
        holder = f"pid {os.getpid()}" if IS_LINUX or copied else "another handle"
        assert f"in use by {holder}" in second.stderr
        db.put(b"k", b"v")
    with marram.open(tmp_path / "db") as again:
        assert dict(again) == {b"k": b"v"}


# -- another directory at its path -----------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("durability", ["sync", "none"])
def test_a_store_whose_directory_was_moved_never_touches_the_one_in_its_place(
    engine: str, durability: str
) -> None:
    env = MemoryEnv()
    old = marram.open(DIRECTORY, env=env, engine=engine, durability=durability)
    old.put(b"old", b"1")
    env.rename(DIRECTORY, "/data/moved")
    with marram.open(DIRECTORY, env=env, engine=engine) as new:
        new.put(b"new", b"1")
        old.put(b"at once", b"1")  # nobody looked yet: it goes to where the directory is
        with suppress(StoreFailed):
            old.checkpoint()
        new.checkpoint()
        assert dict(new) == {b"new": b"1"}
        env.advance(1000)
        with pytest.raises(StoreFailed, match=f"removed, moved or replaced.*{DIRECTORY}"):
            old.put(b"late", b"1")
        assert old.get(b"old") == b"1"
        with pytest.raises(StoreFailed, match="removed, moved or replaced"):
            old.checkpoint()
        old.close()
        new.put(b"newer", b"1")
    with marram.open(DIRECTORY, env=env) as new:
        assert dict(new) == {b"new": b"1", b"newer": b"1"}
    with marram.open("/data/moved", env=env) as moved:
        assert {b"old", b"at once"} <= set(moved) <= {b"old", b"at once", b"late"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("durability", "emptied"), [("sync", False), ("interval", True), ("none", False)]
)
def test_a_store_whose_files_were_removed_refuses_writes_within_a_second(
    tmp_path: Path, durability: str, emptied: bool
) -> None:
    db = marram.open(tmp_path / "db", durability=durability)
    db.put(b"k", b"v")
    shutil.rmtree(tmp_path / "db")
    if emptied:
        (tmp_path / "db").mkdir()
    began_ns = posix_env().monotonic_ns()
    with pytest.raises(StoreFailed, match=r"removed, moved or replaced.*logfile\.0"):
        while posix_env().monotonic_ns() - began_ns < 2e9:
            db.put(b"k", b"v")
    db.close()
    assert not emptied or os.listdir(tmp_path / "db") == []


def test_a_checkpoint_in_a_directory_that_is_gone_says_so(tmp_path: Path) -> None:
    with marram.open(tmp_path / "db") as db:
        db.put(b"k", b"v")
        shutil.rmtree(tmp_path / "db")
        with pytest.raises(StoreFailed, match=r"removed, moved or replaced.*logfile\.0"):
            db.checkpoint()


def test_a_compaction_goes_on_in_the_directory_that_was_locked(tmp_path: Path) -> None:
    """The helper process has the directory, too, and not just its path."""
    with marram.open(tmp_path / "db", engine="lsm") as db:
        for number in range(3):
            db.put_many([(b"a", b"%d" % number), (b"z", b"%d" % number)])
            db.checkpoint()
        (tmp_path / "db").rename(tmp_path / "moved")
        (tmp_path / "db").mkdir()
        db.store.engine.compact(None, None)
        assert db.stats()["lsm"]["compaction"]["merges"]
        assert os.listdir(tmp_path / "db") == []
        (tmp_path / "db").rmdir()
        (tmp_path / "moved").rename(tmp_path / "db")
        assert db.get(b"z") == b"2"


# -- a handle that nobody has any more -------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("durability", ["sync", "interval", "none"])
def test_a_lost_handle_gives_the_directory_up_and_says_so(
    tmp_path: Path, engine: str, durability: str
) -> None:
    db = marram.open(tmp_path, engine=engine, durability=durability)
    db.put(b"k", b"v")
    with pytest.warns(ResourceWarning, match=f"{tmp_path} was not closed"):
        del db
    with marram.open(tmp_path) as again:  # it waits until the other one has ended
        assert dict(again) == {b"k": b"v"}
        assert again.stats()["recovery"]["cut_bytes"] == 0, "closed, not just let go"


def test_a_lost_handle_may_end_just_after_the_lock_was_refused(tmp_path: Path) -> None:
    env, may_end = posix_env(), threading.Event()

    def end(lock: DirectoryLock) -> None:
        may_end.wait()
        lock.release()

    class Late:
        def __getattr__(self, name: str) -> Any:
            return getattr(env, name)

        def lock(self, *args: Any, **options: Any) -> Any:
            try:
                return env.lock(*args, **options)
            except BlockingIOError:
                may_end.set()
                for thread in threading.enumerate():
                    if thread.name == "marram-close":
                        thread.join()
                raise

    lost = DirectoryLock.acquire(env, str(tmp_path))
    lost.leave(partial(end, lost))
    del lost
    DirectoryLock.acquire(cast("Env", Late()), str(tmp_path)).release()


def test_a_handle_lost_in_a_cycle_goes_with_the_cycle(tmp_path: Path) -> None:
    circle: dict[str, Any] = {"db": marram.open(tmp_path, durability="interval")}
    circle["self"] = circle
    circle["db"].put(b"k", b"v")
    with pytest.warns(ResourceWarning, match="was not closed"):
        del circle  # only here: entering the block may start a collection
        gc.collect()
    with marram.open(tmp_path) as again:
        assert dict(again) == {b"k": b"v"}


@pytest.mark.parametrize("engine", ENGINES)
def test_a_cycle_does_not_close_the_files_before_the_store(
    tmp_path: Path, engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    jobs: list[Any] = []
    monkeypatch.setattr(DirectoryLock, "leave", lambda _, close: jobs.append(close))
    circle: dict[str, Any] = {"db": marram.open(tmp_path, engine=engine, durability="none")}
    circle["self"], circle["watch"] = circle, circle["db"].watch()
    circle["db"].put(b"k", b"v")
    with pytest.warns(ResourceWarning, match="was not closed"):
        del circle
        gc.collect()
    jobs.pop()()  # as late as the thread can be: all other finalizers have run
    with marram.open(tmp_path) as again:
        assert dict(again) == {b"k": b"v"}
        assert again.stats()["recovery"]["cut_bytes"] == 0


def test_whatever_a_handle_gave_out_keeps_it(tmp_path: Path) -> None:
    db = marram.open(tmp_path)
    db.put(b"k", b"v")
    parts: list[Any] = [db.snapshot(), db.keyspace(1), db.scan(), iter(db)]
    del db
    while len(parts) > 1:
        parts.pop()
        with pytest.raises(Locked):
            marram.open(tmp_path)
    assert parts[0].get(b"k") == b"v"
    with pytest.warns(ResourceWarning, match="was not closed"):
        parts.clear()
    marram.open(tmp_path).close()


def test_a_lost_handle_ends_its_checkpoint_first(tmp_path: Path) -> None:
    db = marram.open(tmp_path)
    db.put_many([(b"%d" % number, bytes(100)) for number in range(20_000)])
    assert db.store.start_checkpoint()
    with pytest.warns(ResourceWarning, match="was not closed"):
        del db
    with marram.open(tmp_path) as again:
        assert len(again) == 20_000


def test_a_script_that_just_ends_keeps_what_it_wrote(tmp_path: Path) -> None:
    code = "import marram, sys; db = marram.open(sys.argv[1]); db[b'k'] = b'v'"
    out = subprocess.run(
        [sys.executable, "-c", code, str(tmp_path)], capture_output=True, check=True
    )
    assert (out.stdout, out.stderr) == (b"", b"")
    with marram.open(tmp_path) as db:
        assert dict(db) == {b"k": b"v"}


# -- reading alone ---------------------------------------------------------------------------------


@pytest.mark.parametrize("engine", ENGINES)
def test_a_store_opened_for_reading_changes_nothing(tmp_path: Path, engine: str) -> None:
    path = tmp_path / "db"
    with marram.open(path, engine=engine) as db:
        db.put(b"k", b"v")
        db.checkpoint()
        db.put(b"later", b"v", ttl=0.001)
        db.put_many([(b"a", b"1"), (b"b", b"2")])
    (path / "LOCK").unlink()
    with open(path / "logfile.1", "ab") as log:
        log.write(b"torn")
    (path / "newVersion").write_text("half")
    before = files_of(path)
    with marram.open(path, read_only=True) as db:
        assert dict(db) == {b"k": b"v", b"a": b"1", b"b": b"2"}
        assert db.get(b"later") is None
        with db.snapshot() as snapshot:
            assert len(list(snapshot.scan())) == 3
        for change in (
            lambda: db.put(b"k", b"w"),
            lambda: db.delete(b"k"),
            db.checkpoint,
            lambda: db.store.compact(),
        ):
            with pytest.raises(ReadOnly, match=f"{path} was opened for reading"):
                change()
        assert db.verify().ok
        assert db.stats()["read_only"]
        with marram.open(path, read_only=True) as another:
            assert dict(another) == dict(db)
        code = "import marram, sys; marram.open(sys.argv[1], read_only=True).close()"
        subprocess.run([sys.executable, "-c", code, str(path)], check=True)
        with pytest.raises(Locked):
            marram.open(path)
    assert files_of(path) == before


def test_a_directory_without_a_store_is_not_made_one_for_reading() -> None:
    env: Env = MemoryEnv()
    with pytest.raises(NotAStore):
        marram.open(DIRECTORY, env=env, read_only=True)
    env.make_dir(DIRECTORY)
    with pytest.raises(NotAStore):
        marram.open(DIRECTORY, env=env, read_only=True)
    assert env.list_dir(DIRECTORY) == []
