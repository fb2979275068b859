"""Copies of whole stores that a crash or an error cuts short, at every call: store/directory.py."""

from __future__ import annotations

import errno
from collections.abc import Callable

import pytest

import marram
from marram.errors import NotAStore
from marram.foundation.env.api import Env
from marram.foundation.options import ENGINES
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from tests.depth import SEED, drawn
from tests.simulated.faulty import Fault, FaultyEnv
from tests.simulated.windows_disk import WindowsDisk
from tests.system.crash.history import State, options_of, state_of

SOURCE, COPY = "/data/source", "/copies/new"


def back_up(env: Env) -> None:
    with marram.open(SOURCE, env=env, create=False) as db:
        db.backup(COPY)


def convert_it(env: Env) -> None:
    with marram.open(SOURCE, env=env, create=False, read_only=True) as db:
        engine = db.stats()["engine"]
    convert(env, SOURCE, COPY, "lsm" if engine == "memory" else "memory")


WAYS: dict[str, Callable[[Env], None]] = {
    "backup": back_up,
    "restore": lambda env: restore(env, SOURCE, COPY),
    "convert": convert_it,
}


def written(engine: str) -> tuple[WindowsDisk, State]:
    env = WindowsDisk(seed=SEED)
    with marram.open(SOURCE, env=env, **options_of(engine)) as db:
        db.put_many({b"%03d" % number: b"v" * 100 for number in range(100)})
        db.checkpoint()
        db.put(b"later", b"v")
        return env, state_of(db)


def held(env: Env) -> State | None:
    """What the copy holds; None: it is none, and says so."""
    if not env.exists(COPY) or not env.list_dir(COPY):
        return None
    try:
        with marram.open(COPY, env=env) as db:
            return state_of(db)
    except NotAStore as error:
        assert "a copy that is not finished" in str(error)
        return None


@pytest.mark.slow
@pytest.mark.parametrize("engine", drawn(ENGINES, "copies"))
@pytest.mark.parametrize("way", WAYS)
def test_a_crash_leaves_a_whole_copy_or_one_that_is_made_again(way: str, engine: str) -> None:
    env, state = written(engine)
    disks: list[WindowsDisk] = []

    def crash(operation: str, path: str) -> None:
        if path.startswith("/copies"):
            disks.append(env.crash_clone((0.0, 0.5, 1.0)[len(disks) % 3], len(disks)))

    env.on_call = crash
    fault = Fault("rename", f"{COPY}/newVersion")  # so that removing it is cut short, too
    with pytest.raises(OSError, match="Input/output"):
        WAYS[way](FaultyEnv(env, fault))
    WAYS[way](env)
    env.on_call = None

    found = []
    for disk in disks:
        found.append(held(disk))
        if found[-1] is None:
            WAYS[way](disk)
            assert held(disk) == state
    assert held(env) == state
    assert all(each in (None, state) for each in found)
    assert found.count(None) > 20
    assert state in found


@pytest.mark.slow
@pytest.mark.parametrize("engine", drawn(ENGINES, "copies"))
@pytest.mark.parametrize("way", WAYS)
def test_an_error_leaves_nothing(way: str, engine: str) -> None:
    env, state = written(engine)
    for nth in range(1, 1000):
        disk, fault = env.crash_clone(1.0, nth), Fault("*", "/copies*", nth, errno.ENOSPC)
        try:
            WAYS[way](FaultyEnv(disk, fault))
        except OSError:
            assert not disk.exists(COPY) or not disk.list_dir(COPY), f"call {nth}"
        else:
            assert held(disk) == state, f"call {nth}"
        if not fault.fired:
            break
    assert nth > 20
