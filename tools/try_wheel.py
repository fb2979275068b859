"""Use an installed marram for a few seconds, to show that its wheel works on this machine.

    python tools/try_wheel.py compiled|interpreted [--one-process]

It needs nothing but marram and the standard library. --one-process leaves out the shared
directory, whose owner is a second Python: an emulator may be unable to start that.
"""

from __future__ import annotations

import importlib
import random
import sys
import zlib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryDirectory

import marram
from marram import compiled
from marram.foundation.coding.checksum import crc32


def check_modules_load() -> None:
    """Each module is in the library, and can be initialized on this Python."""
    for name in compiled.MODULES:
        try:
            importlib.import_module(name)
        except ModuleNotFoundError as error:  # an extra is not installed
            assert not str(error.name).startswith("marram"), error


def check_checksums(chance: random.Random) -> None:
    """The compiled checksum has code of its own for each processor, and for short tails."""
    for size in (*range(130), 1000, 4097, 70_000):
        data = chance.randbytes(size)
        assert crc32(data) == zlib.crc32(data), size


def check_store(path: Path, engine: str, chance: random.Random) -> None:
    model: dict[bytes, bytes] = {}
    with marram.open(path, engine=engine, durability="none") as db:
        for step in range(3000):
            key = b"%d" % chance.randrange(1000) * chance.randrange(1, 4)
            if chance.random() < 0.8:
                model[key] = chance.randbytes(chance.randrange(200))
                db.put(key, model[key])
            else:
                model.pop(key, None)
                db.delete(key)
            if step == 2000:
                db.checkpoint()
        assert list(db.scan()) == sorted(model.items())
    with marram.open(path) as db, ThreadPoolExecutor(4) as threads:
        assert list(db.scan()) == sorted(model.items())
        counts = threads.map(db.increment, [b"count"] * 100)
        assert sorted(counts) == list(range(1, 101))
        with db.transaction() as transaction:
            transaction.put(b"copy", transaction.get(b"count"))
        assert db.get(b"copy") == b"100"


def check_shared(path: Path) -> None:
    with marram.open(path, shared=True) as one, marram.open(path, shared=True) as other:
        one.put(b"key", b"value")
        assert other.get(b"key") == b"value"
    with marram.open(path) as db:
        assert db.get(b"key") == b"value"


def main(state: str, *flags: str) -> None:
    assert compiled.state() == state, f"marram runs {compiled.state()}"
    chance = random.Random(1)
    check_modules_load()
    check_checksums(chance)
    with TemporaryDirectory() as folder:
        for engine in ("memory", "lsm"):
            check_store(Path(folder, engine), engine, chance)
        if "--one-process" not in flags:
            check_shared(Path(folder, "shared"))
    print(f"marram {marram.__version__} works, {state}, from {Path(marram.__file__).parent}")


if __name__ == "__main__":
    main(*sys.argv[1:])
