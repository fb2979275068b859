"""verify, convert and restore on a disk that fails, and on files that don't belong together."""

from __future__ import annotations

import itertools
from collections.abc import Callable

import pytest

import marram
from marram.errors import Corruption, Error, NotAStore
from marram.foundation.env.api import Env
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from marram.storage.tools.verify import verify_directory
from tests.depth import SEED, drawn
from tests.simulated.faulty import Fault, FaultyEnv
from tests.simulated.windows_disk import WindowsDisk
from tests.system.crash.history import DIRECTORY, options_of

DATA = {b"in the checkpoint": b"v" * 300, b"in the log": b"w" * 300}
ENGINES = ["memory", "lsm-blobs"]


def stored(engine: str, seed: int = SEED, data: dict[bytes, bytes] = DATA) -> WindowsDisk:
    """A disk with a closed store that has a checkpoint, its log, and the log before it."""
    disk = WindowsDisk(seed=seed)
    with marram.open(DIRECTORY, env=disk, **options_of(engine, replica_log_bytes=1 << 20)) as db:
        for number, (key, value) in enumerate(data.items()):
            db.put(key, value)
            if not number:
                db.checkpoint()
    return disk


def data_of(env: Env, directory: str = DIRECTORY) -> dict[bytes, bytes]:
    with marram.open(directory, env=env, create=False) as db:
        return dict(db.scan())


def files_of(disk: WindowsDisk) -> list[str]:
    names = [name for name in disk.list_dir(DIRECTORY) if name != "LOCK"]
    if "tables" in names:
        names.remove("tables")
        names += [f"tables/{name}" for name in disk.list_dir(f"{DIRECTORY}/tables")]
    return [f"{DIRECTORY}/{name}" for name in names]


@pytest.mark.parametrize("engine", ENGINES)
def test_verify_never_passes_a_file_that_it_could_not_read(engine: str) -> None:
    disk = stored(engine)
    for path, operation in itertools.product(files_of(disk), ("open", "read")):
        env = FaultyEnv(disk, Fault(operation, path, times=None))
        try:
            problems = verify_directory(env, DIRECTORY).problems
        except OSError as error:
            problems = [str(error)]
        assert any(path in problem for problem in problems), (operation, path, problems)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("change", ["missing", "of another store", "of another number"])
def test_a_missing_or_foreign_file_is_reported_and_never_served(engine: str, change: str) -> None:
    original, other = stored(engine), stored(engine, SEED + 1, dict.fromkeys(DATA, bytes(300)))
    log, kept_log = f"{DIRECTORY}/logfile.1", f"{DIRECTORY}/logfile.0"
    paths = {
        "missing": [path for path in files_of(original) if path != kept_log],
        "of another store": [path for path in files_of(original) if not path.endswith("version")],
        "of another number": [log],
    }
    for path in paths[change]:
        disk = original.crash_clone(1.0, 1)
        disk.remove(path)
        if change != "missing":
            file = disk.open(path, write=True, create=True)
            is_foreign = change == "of another store"
            file.write(other.contents(path) if is_foreign else original.contents(kept_log), 0)
            file.close()
        assert verify_directory(disk, DIRECTORY).problems, path
        if path == kept_log:  # only replicas need it
            assert data_of(disk) == DATA
            continue
        with pytest.raises(Corruption):
            convert(disk, DIRECTORY, "/copy", "lsm" if engine == "memory" else "memory")
        with pytest.raises(Corruption):
            data_of(disk)


TOOLS: dict[str, Callable[[Env, str], object]] = {
    "convert": lambda env, other: convert(env, DIRECTORY, "/copy", other),
    "restore": lambda env, other: restore(env, DIRECTORY, "/copy"),
}


@pytest.mark.slow
@pytest.mark.parametrize("engine", drawn(ENGINES, "tools"))
@pytest.mark.parametrize("tool", TOOLS)
def test_a_copy_that_fails_at_any_call_is_whole_or_no_store_and_can_be_repeated(
    tool: str, engine: str
) -> None:
    original, other = stored(engine), "lsm" if engine == "memory" else "memory"
    for nth in itertools.count(1):
        disk, fault = original.crash_clone(1.0, 1), Fault("*", nth=nth)
        try:
            TOOLS[tool](FaultyEnv(disk, fault), other)
        except (Error, OSError):
            try:
                data_of(disk, "/copy")
            except NotAStore:
                TOOLS[tool](disk, other)
        assert data_of(disk, "/copy") == data_of(disk) == DATA, nth
        if not fault.fired:
            break
    assert nth > 20
