"""Directories that move between systems. Each run checks what earlier ones wrote, and writes more.

    python tests/system/windows/travel.py FOLDER NUMBER

Run 0 is on Linux, run 1 on Windows, and run 2 on Linux. Each also creates directories of its own.
"""

import sys
from pathlib import Path

import marram
from marram.diskcache import Cache

TEXT_MODE_CHANGES = b"\r\n\x1a\n\x00\xff"
KEYS = 200


def rows(run: int) -> dict[bytes, bytes]:
    return {
        b"%03d" % n: b"%d" % run + TEXT_MODE_CHANGES * (5 if n % 100 else 20_000)
        for n in range(KEYS)
    }


def check_and_write(folder: Path, found: dict[bytes, bytes], new: dict[bytes, bytes]) -> None:
    pairs = list(new.items())
    for engine in ("memory", "lsm"):
        with marram.open(folder / engine, engine=engine, shared=True) as db:
            assert dict(db.items()) == found, (folder, engine)
            assert db.verify().ok
            db.put_many(pairs[: KEYS // 2])
            db.checkpoint()
            db.put_many(pairs[KEYS // 2 :])  # these are only in the log
    with Cache(folder / "cache") as cache:
        assert not cache.check()
        assert cache.get("in a file") == found.get(b"000")
        assert not found or cache["path"].parts == ("a", "b")
        cache["in a file"], cache["path"] = new[b"000"], Path("a", "b")
        assert type(cache["path"]) is type(Path())


def main(folder: str, number: str) -> None:
    run = int(number)
    for first_run in range(run + 1):
        found = rows(run - 1) if first_run < run else {}
        check_and_write(Path(folder, f"Zoë's 数据 {first_run}"), found, rows(run))
    print(f"the directories work on {sys.platform}")


if __name__ == "__main__":
    main(*sys.argv[1:])
