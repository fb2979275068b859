"""Many processes in one directory, and any of them may be killed."""

from __future__ import annotations

import json
import os
import pickle
import random
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest

import marram
from marram.shared import connect as place
from marram.shared.sharing import Sharing
from tests import polling
from tests.api.client.faces import LINGER_S, open_shared, wait_ended
from tests.machine import SIGKILL, is_alive, linux_only
from tests.server.serving import DEADLINE_S
from tests.shared.crew import METHODS

CREW = Path(__file__).with_name("crew.py")
KILLS = 4
PATIENCE_S = 3 * DEADLINE_S  # a busy machine may start several owners, one after the other


until = partial(polling.until, within_s=PATIENCE_S)


def owner_of(directory: Path) -> int:
    """The process that has the directory; 0 while none does."""
    try:
        return int(json.loads((directory / "LOCK").read_text()).get("pid", 0))
    except (OSError, ValueError):
        return 0


def kill(pid: int, number: int = SIGKILL) -> None:
    """End a process and wait until it is gone."""
    assert pid not in (0, os.getpid())
    os.kill(pid, number)
    until(lambda: not is_alive(pid))


@pytest.mark.slow
def test_p1_nothing_acknowledged_is_lost_nor_read_too_old_whichever_is_killed(
    tmp_path: Path,
) -> None:
    rng = random.Random(19)
    directory, notes = tmp_path / "data", tmp_path / "notes"
    notes.touch()

    def noted(kind: bytes) -> list[bytes]:
        return [line[2:] for line in notes.read_bytes().splitlines() if line[:2] == kind + b" "]

    crews = [
        subprocess.Popen([sys.executable, str(CREW), str(directory), str(notes), method])
        for method in METHODS
    ]
    until(lambda: len(noted(b"p")) == 4 or bool(noted(b"e")))
    clients = noted(b"p")
    rng.shuffle(clients)
    for number in range(KILLS):
        before = len(noted(b"a"))
        until(lambda before=before: len(noted(b"a")) > before + 20 or bool(noted(b"e")))
        if number % 3 == 2:
            kill(int(clients.pop()))
        else:
            until(lambda: owner_of(directory) > 0)
            kill(owner_of(directory), rng.choice([signal.SIGKILL, signal.SIGTERM]))
    (tmp_path / "notes.stop").touch()
    for crew in crews:
        assert crew.wait(PATIENCE_S) == 0
    assert not noted(b"e")
    with open_shared(tmp_path) as db:
        last = owner_of(directory)
        assert {bytes(key) for key in db} >= set(noted(b"a"))
    until(lambda: not is_alive(last))
    assert "Traceback" not in (directory / "owner.log").read_text()


@pytest.mark.slow
def test_of_many_processes_that_open_at_once_one_starts_an_owner(tmp_path: Path) -> None:
    found: list[int] = []

    def come(number: int) -> None:
        with open_shared(tmp_path) as db:
            db[b"%d" % number] = b""
            found.append(number)
            until(lambda: len(db) == 8)

    threads = [threading.Thread(target=come, args=(number,)) for number in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE_S)
    assert sorted(found) == list(range(8))
    wait_ended(tmp_path / "data")
    assert (tmp_path / "data" / "owner.log").read_text().count("server: ready") == 1


@pytest.mark.slow
def test_a_starter_that_is_killed_meanwhile_blocks_no_other_process(tmp_path: Path) -> None:
    # The starter stays, or it could remove owner.sock again between two looks of this test.
    code = "import marram, sys; db = marram.open(sys.argv[1], shared=True, linger=0.1); input()"
    command = [sys.executable, "-c", code, str(tmp_path / "data")]
    with subprocess.Popen(command, stdin=subprocess.PIPE) as starter:
        until((tmp_path / "data" / "owner.sock").exists)
        starter.kill()
    with open_shared(tmp_path) as db:
        db[b"k"] = b"v"
        assert db[b"k"] == b"v"


@pytest.mark.slow
@linux_only("io_uring")
def test_with_asyncios_loop_the_owner_opens_no_ring(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MARRAM_LOOP", "asyncio")
    with open_shared(tmp_path) as db:
        db[b"k"] = b"v"
        descriptors = Path(f"/proc/{owner_of(tmp_path / 'data')}/fd").iterdir()
        files = [os.path.basename(os.path.realpath(fd)) for fd in descriptors]
    assert "anon_inode:[eventpoll]" in files and "anon_inode:[io_uring]" not in files


@pytest.mark.parametrize("opens", [partial(marram.open, shared=True), marram.redis])
@pytest.mark.parametrize(
    ("variable", "error"),
    [("MARRAM_IO_URING", "was removed: use MARRAM_LOOP"), ("MARRAM_LOOP", "must be one of")],
)
def test_a_wrong_variable_for_the_owners_loop_is_refused_at_the_opening(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    opens: Callable[[Path], object],
    variable: str,
    error: str,
) -> None:
    monkeypatch.setenv(variable, "false")
    with pytest.raises(marram.InvalidArgument, match=error):
        opens(tmp_path / "data")
    assert not (tmp_path / "data").exists()


def test_a_process_without_standard_streams_starts_an_owner(tmp_path: Path) -> None:
    code = (
        "import marram, os, sys; os.closerange(0, 3)\n"
        "with marram.open(sys.argv[1], shared=True, linger=0.1) as db: db[b'k'] = b'v'"
    )
    subprocess.run([sys.executable, "-c", code, str(tmp_path / "data")], check=True)
    wait_ended(tmp_path / "data")
    with marram.open(tmp_path / "data") as db:
        assert db[b"k"] == b"v"


WITHOUT_STREAMS = """
import contextlib, marram, os, sys

def write_and_print(db):
    db.increment(b"n")
    for fd in range(3):
        with contextlib.suppress(OSError):
            os.write(fd, b"working\\n" * 50)
    db.increment(b"n")

os.closerange(0, 3)
with marram.open(sys.argv[1], durability="none") as db:  # whose log is mapped
    write_and_print(db)
with marram.open(sys.argv[1], shared=True, linger=0.1) as db:
    write_and_print(db)
    db._sharing.call_owner()
    write_and_print(db)
"""


@pytest.mark.slow
def test_what_a_process_prints_to_closed_streams_reaches_no_store(tmp_path: Path) -> None:
    subprocess.run([sys.executable, "-c", WITHOUT_STREAMS, str(tmp_path / "data")], check=True)
    wait_ended(tmp_path / "data")
    with marram.open(tmp_path / "data") as db:
        assert db[b"n"] == b"6"


@pytest.mark.slow
def test_an_owner_that_ends_in_between_is_not_noticed(tmp_path: Path) -> None:
    with open_shared(tmp_path, durability="none", near_bytes=0) as db:
        db[b"k"] = b"v"
        kill(owner_of(tmp_path / "data"))
        assert db[b"k"] == b"v"
        kill(owner_of(tmp_path / "data"), signal.SIGTERM)
        db[b"k"] = b""  # its connection was seen to be dead: nothing is in doubt
        assert db.stats()["durability"] == "none"


@pytest.mark.slow
def test_a_newer_version_has_the_owner_replaced_and_others_do_not_notice(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_shared(tmp_path, durability="none") as db:
        before, ends = owner_of(tmp_path / "data"), threading.Event()
        counts: list[int] = []

        def count() -> None:
            while not ends.is_set():
                counts.append(db.increment(b"n"))

        counting = threading.Thread(target=count)
        counting.start()
        monkeypatch.setattr(place, "__version__", "999.0")
        # Else it takes the store itself if the old owner is quick to leave. It would then hand it
        # to an owner that lacks this false version, and replace that one too.
        monkeypatch.setattr(Sharing, "_can_host", lambda _: False)
        with marram.open(
            tmp_path / "data", shared=True, linger=LINGER_S, durability="none"
        ) as newer:
            assert newer.stats()["durability"] == "none"
            after, seen = owner_of(tmp_path / "data"), len(counts)
            until(lambda: len(counts) > seen or not counting.is_alive())
            newer.keyspace(1).ping()  # a new connection, and no client is newer than this owner
        ends.set()
        counting.join(DEADLINE_S)
        assert after not in (0, before)
        assert owner_of(tmp_path / "data") == after
        assert counts == list(range(1, len(counts) + 1))
        assert db.increment(b"n") == len(counts) + 1


@pytest.mark.slow
def test_a_store_that_failed_is_reopened_by_the_next_owner(tmp_path: Path) -> None:
    with open_shared(tmp_path) as db:
        db[b"k"] = b"v"
        (tmp_path / "data").rename(tmp_path / "away")

        def fails() -> bool:
            try:
                db[b"l"] = b""
            except (marram.StoreFailed, FileNotFoundError):  # or the owner has ended already
                return True
            return False

        until(fails)
        (tmp_path / "away").rename(tmp_path / "data")
        until(lambda: not fails())
        assert db[b"k"] == b"v"


def test_a_directory_that_is_removed_takes_no_more_writes(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data", shared=True) as db:
        db.put(b"k", b"v")
        shutil.rmtree(tmp_path / "data")
        deadline = time.monotonic() + DEADLINE_S
        with pytest.raises((marram.Error, OSError)):
            while time.monotonic() < deadline:
                db.put(b"k", b"lost")
        with marram.open(tmp_path / "data", shared=True) as fresh:
            assert len(fresh) == 0
            fresh.put(b"new", b"v")
            assert list(db) == [b"new"]


@pytest.mark.slow
def test_the_next_owner_starts_with_the_same_options(tmp_path: Path) -> None:
    with open_shared(tmp_path, durability="interval", interval_ms=7) as db:
        other = marram.open(tmp_path / "data", shared=True, linger=LINGER_S, durability="interval")
        db.close()
        kill(owner_of(tmp_path / "data"))
        assert other.stats()["durability"] == "interval"
        with pytest.raises(marram.InvalidArgument, match="interval_ms=7 now, not 8"):
            marram.open(tmp_path / "data", shared=True, durability="interval", interval_ms=8)
        other.close()


FORKS = """
import os, sys, marram
with marram.open(sys.argv[1], shared=True) as db:
    jobs = db.queue("jobs")
    jobs.put(1)
    with db.lock("x") as lock, jobs.take() as job:
        child = os.fork()
        if not child:
            sys.exit()
        assert os.waitpid(child, 0)[1] == 0
        lock.renew()
        job.renew()
    assert not any(jobs.counts())
"""


def test_a_forked_child_that_ends_gives_back_nothing_of_its_parents(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", FORKS, str(tmp_path / "data")],
        capture_output=True,
        text=True,
        timeout=PATIENCE_S,
        check=False,
    )
    assert done.returncode == 0, done.stderr


@pytest.mark.slow
def test_views_queues_and_locks_may_be_passed_to_other_processes(tmp_path: Path) -> None:
    with open_shared(tmp_path / "data") as db, db.lock("x") as lock:
        views = db.typed(tuple[str, int], list[int] | None, "v/"), db.queue("q", dict[str, int])
        arrived, view, queue, other = pickle.loads(pickle.dumps((db, *views, lock)))
        with arrived:
            view["a", 1] = [2]
            assert views[0]["a", 1] == [2]
            with pytest.raises(marram.InvalidType):
                queue.put("text")
            assert not other.acquire(timeout=0)
