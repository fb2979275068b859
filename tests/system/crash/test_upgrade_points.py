"""The first opening of an earlier release's store is interrupted at every call: nothing is lost."""

from __future__ import annotations

import contextlib
import errno
import random

import pytest

import marram
from marram.foundation.env import layout
from marram.storage.tools.verify import verify_directory
from tests.depth import SEED, some
from tests.simulated.disk import MemoryEnv
from tests.simulated.faulty import Fault, FaultyEnv
from tests.storage.store.released import TRANSLATED, Released, disk, shown
from tests.system.crash.history import DIRECTORY

STORES = [
    Released(release, *which)
    for release in TRANSLATED
    for which in (("memory", ""), ("lsm", "-killed"))
]


def check_whole(env: MemoryEnv, store: Released) -> None:
    """Whatever was interrupted, the store opens whole, for reading and for writing."""
    for read_only in (True, False):
        with marram.open(DIRECTORY, env=env, read_only=read_only) as db:
            assert shown(db) == store.content()
    report = verify_directory(env, DIRECTORY)
    assert report.ok, report.problems
    assert layout.UPGRADE not in env.list_dir(DIRECTORY)


@pytest.mark.slow
@pytest.mark.parametrize("store", STORES, ids=lambda store: store.name)
def test_power_fails_at_every_call_of_an_upgrade(store: Released) -> None:
    rng = random.Random(SEED)
    env = store.put(disk())
    points = 0

    def crash(operation: str, path: str) -> None:
        nonlocal points
        points += 1
        survival = rng.choice((0.0, 0.5, 1.0))
        check_whole(env.crash_clone(survival, rng.getrandbits(32)), store)

    env.on_call = crash
    db = marram.open(DIRECTORY, env=env)
    env.on_call = None

    assert points > 30
    db.close()


@pytest.mark.slow
@pytest.mark.parametrize("store", STORES, ids=lambda store: store.name)
def test_every_call_of_an_upgrade_fails(store: Released) -> None:
    """Once, or from then on."""
    rng = random.Random(SEED)
    failed = 0
    for nth in some(range(1, 1000)):
        env = store.put(disk())
        error, times = rng.choice([errno.EIO, errno.ENOSPC]), rng.choice([1, None])
        fault = Fault("*", nth=nth, error=error, times=times)
        with contextlib.suppress(OSError, marram.Error):
            marram.open(DIRECTORY, env=FaultyEnv(env, fault)).close()
        if not fault.fired:
            break
        failed += 1
        check_whole(env.crash_clone(1.0, nth), store)
    assert failed > 5
    assert not fault.fired


def test_an_upgrade_without_room_changes_nothing() -> None:
    env = STORES[0].put(disk())
    env.free = 1000
    with pytest.raises(OSError, match="an upgrade needs room for a copy") as caught:
        marram.open(DIRECTORY, env=env)

    assert caught.value.errno == errno.ENOSPC
    env.free = 1 << 30
    check_whole(env, STORES[0])
