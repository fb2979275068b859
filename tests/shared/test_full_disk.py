"""A shared store on a full disk still moves, and can be read and emptied."""

from __future__ import annotations

import shutil
import subprocess

import pytest

import marram
from tests.api.client.faces import visit
from tests.shared.crowd import owners
from tests.shared.test_moves import ENGINES, come_back, shared
from tests.shared.test_processes import until
from tests.system.e2e.disks import mount

pytestmark = pytest.mark.slow


@pytest.fixture
def disk(data):
    """The directory `data`, on a disk with so much room that a small store keeps no reserve."""
    data.mkdir()
    mount("-t", "tmpfs", "-o", "size=8g,mode=700", "tmpfs", str(data))
    yield data
    until(lambda: not owners(str(data)))
    subprocess.run(["umount", "--lazy", data], check=True)  # an exiting owner still has files open


def leave_free(disk, size_bytes):
    mount("-o", f"remount,size={shutil.disk_usage(disk).used + size_bytes}", str(disk))


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("free_bytes", [0, 100_000])
def test_a_store_moves_both_ways_on_a_full_disk(disk, engine, free_bytes):
    with shared(disk, engine=engine) as db:
        db[b"a"] = db[b"b"] = b"v"
        leave_free(disk, free_bytes)
        with visit(disk):
            assert db.pop(b"a") == b"v"
        come_back(db, disk)
        assert db.pop(b"b") == b"v"


def test_a_store_opens_on_a_disk_that_incomplete_counters_have_filled(disk):
    with marram.open(disk) as db:
        db[b"k"] = b"v"
    (disk / "owner.touches").write_bytes(bytes(100_000))
    leave_free(disk, 0)
    with marram.open(disk) as db:
        assert db.pop(b"k") == b"v"


def test_sharing_a_store_for_the_first_time_needs_room(disk):
    with marram.open(disk) as db:
        db[b"k"] = b"v"
    leave_free(disk, 0)
    with pytest.raises(marram.StoreFull, match="no room to share"):
        shared(disk)
    with marram.open(disk) as db:
        assert db[b"k"] == b"v"


def test_the_lock_files_keep_their_room_for_the_next_owner(data):
    def sizes():
        return [(data / name).stat().st_size for name in ("LOCK", "owner.lock")]

    with shared(data):
        before = sizes()
        visit(data).close()
    until(lambda: not owners(str(data)))
    assert sizes()[0] >= before[0]
    assert sizes()[1] == before[1]
