"""A virus scanner on Windows holds files: the store goes on, and loses nothing."""

from __future__ import annotations

import random

import pytest

import marram
from marram.errors import StoreFull
from marram.foundation.env.api import FileBusy
from tests.depth import SEED, deep
from tests.simulated.windows_disk import WindowsDisk
from tests.system.crash.history import (
    DIRECTORY,
    VARIANTS,
    History,
    check_recovered,
    options_of,
    state_of,
)


def files_of(disk):
    folders = [folder for folder in (DIRECTORY, f"{DIRECTORY}/tables") if disk.exists(folder)]
    return {f"{folder}/{name}" for folder in folders for name in disk.list_dir(folder)}


@pytest.mark.parametrize("engine", VARIANTS)
@pytest.mark.parametrize("name", ["version", "newVersion"])
def test_a_held_version_fails_only_that_checkpoint(engine, name):
    disk = WindowsDisk()
    with marram.open(DIRECTORY, env=disk, **options_of(engine)) as db:
        db.put(b"before", b"1")
        disk.held.add(f"{DIRECTORY}/{name}")
        with pytest.raises(StoreFull, match=f"has to wait: .*another program holds .*/{name}"):
            db.checkpoint()
        db.put(b"after", b"2")
        crashed = disk.crash_clone(0.0, 1)
        disk.held.clear()
        db.checkpoint()

    for each in (crashed, disk):
        with marram.open(DIRECTORY, env=each) as db:
            assert dict(db.scan()) == {b"before": b"1", b"after": b"2"}


@pytest.mark.parametrize("engine", VARIANTS)
def test_unneeded_files_stay_while_they_are_held_and_no_others(engine):
    disk = WindowsDisk()
    with marram.open(DIRECTORY, env=disk, **options_of(engine, replica_log_bytes=0)) as db:
        db.put(b"key", bytes(100))
        db.checkpoint()
        held = {path for path in files_of(disk) if "checkpoint." in path or "tables/" in path}
        disk.held |= held
        db.put(b"key", b"new" * 100)
        db.checkpoint()
        db.compact()
        assert not disk.exists(f"{DIRECTORY}/logfile.1")

    with marram.open(DIRECTORY, env=disk) as db:
        assert db.get(b"key") == b"new" * 100
    assert held <= files_of(disk)
    disk.held.clear()
    marram.open(DIRECTORY, env=disk).close()
    assert not held & files_of(disk)


@pytest.mark.parametrize("engine", VARIANTS)
def test_a_held_log_prevents_no_checkpoint_on_a_low_disk_and_no_close(engine):
    disk = WindowsDisk()
    disk.held |= {f"{DIRECTORY}/logfile.{number}" for number in (1, 2)}
    with marram.open(DIRECTORY, env=disk, **options_of(engine)) as db:
        db.put(b"key", b"value")
        disk.free = 1 << 20
        db.checkpoint()
        db.checkpoint()

    assert {path for operation, path in disk.refused if operation == "cut"} == disk.held
    with marram.open(DIRECTORY, env=disk.crash_clone(0.0, 1)) as db:
        assert db.get(b"key") == b"value"


def test_an_opening_that_needs_a_held_file_names_it_and_leaves_no_file_open():
    disk, manifest = WindowsDisk(), f"{DIRECTORY}/checkpoint.0"
    with marram.open(DIRECTORY, env=disk, engine="lsm") as db:
        db.put(b"key", b"value")
    disk.held.add(manifest)

    with pytest.raises(FileBusy) as caught:  # its traceback keeps the opening's objects alive
        marram.open(DIRECTORY, env=disk)

    disk.held.clear()
    with marram.open(DIRECTORY, env=disk) as db:
        assert db.get(b"key") == b"value"
    assert caught.value.filename == manifest


@pytest.mark.slow
@pytest.mark.parametrize("engine", VARIANTS)
def test_p1_p2_while_random_files_are_held(engine):
    rng, disk = random.Random(SEED), WindowsDisk(seed=SEED)
    history = History(disk, SEED, **options_of(engine))

    def hold_new_file(operation, path):
        if operation == "create" and rng.random() < 0.2:
            disk.held.add(path)

    history.open()
    disk.on_call = hold_new_file
    for number in range(deep(600) + 200):
        disk.held = {path for path in sorted(files_of(disk)) if rng.random() < 0.2}
        try:
            history.step()
            if number % 10 == 0:
                history.db.checkpoint()
        except StoreFull as error:
            assert "another program holds" in str(error)
            del history.states[history.acknowledged + 1 :]
        except FileBusy:  # only an opening raises it
            assert history.db.store.closed is not None
            disk.held.clear()
            history.open()
        assert history.db.store.failure is None
        assert state_of(history.db) == history.states[-1]
        if number % 5 == 0:
            crashed = disk.crash_clone(rng.choice((0.0, 0.5, 1.0)), number)
            check_recovered(history, crashed, history.acknowledged, history.acknowledged)
    history.db.close()

    assert len(disk.refused) > 5
