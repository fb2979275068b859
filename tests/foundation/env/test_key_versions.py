"""Counters that processes share say that a key changed, also if their owner is killed."""

from __future__ import annotations

import os
import select
import subprocess
import sys
from pathlib import Path

import pytest

from marram.foundation.env.file import NO_FD
from marram.foundation.env.kernel import FileWatch, mark_thread_end
from marram.foundation.env.key_versions import KeyVersions, KeyVersionWriter
from tests.machine import linux_only

OWNER = """
import sys
from marram.foundation.env.key_versions import KeyVersionWriter
writer = KeyVersionWriter(sys.argv[1])
print(flush=True)
sys.stdin.read()
"""


def test_a_killed_owner_leaves_no_count_as_it_was(tmp_path: Path) -> None:
    command = [sys.executable, "-c", OWNER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as owner:
        assert owner.stdout is not None
        owner.stdout.readline()
        versions = KeyVersions(str(tmp_path))
        (tmp_path / "owner.touches").unlink()  # so no later owner counts there
        before = versions.count_of(b"k")
        owner.kill()
        owner.wait()
    assert versions.count_of(b"k") != before


@pytest.mark.parametrize("in_place", [True, False])
def test_an_owner_that_ends_touches_all_keys(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, in_place: bool
) -> None:
    monkeypatch.setattr(
        "marram.foundation.env.key_versions.writes_in_place", lambda device: in_place
    )
    writer = KeyVersionWriter(str(tmp_path))
    versions = KeyVersions(str(tmp_path))
    counts = [versions.count_of(b"k")]
    writer.invalidate(b"k")
    counts.append(versions.count_of(b"k"))
    assert writer.is_in_place()
    (tmp_path / "owner.touches").unlink()
    assert not writer.is_in_place()
    writer.close()
    writer.close()
    counts.append(versions.count_of(b"k"))
    assert counts[0] + 1 == counts[1] < counts[2]


@linux_only("inotify")
def test_a_watch_wakes_for_a_file_and_the_directories_above_it(tmp_path: Path) -> None:
    above, path = tmp_path / "above", tmp_path / "above" / "data" / "file"
    path.parent.mkdir(parents=True)
    path.touch()
    watch = FileWatch(str(path))

    def woke() -> bool:
        woken = bool(select.select([watch.fd], [], [], 0)[0])
        watch.clear()
        return woken

    assert not woke()
    path.read_bytes()
    (path.parent / "another").write_text("")
    assert not woke()
    path.write_text("changed")
    assert woke()
    above.rename(tmp_path / "moved")
    assert woke()
    (tmp_path / "moved" / "data" / "file").unlink()
    assert woke()
    watch.close()
    watch.close()


def test_without_ctypes_there_is_neither(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "ctypes", None)
    assert FileWatch(str(tmp_path)).fd == NO_FD
    with open(tmp_path / "file", "w+b") as file:
        os.truncate(file.fileno(), 8)
        import mmap

        assert not mark_thread_end(mmap.mmap(file.fileno(), 8), 4)
