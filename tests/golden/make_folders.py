"""Writes folders-0.10.0.tar.xz: folders of periodic backups, as that release has made them.

Run this file in a checkout of that release, with PYTHONPATH=src:. and MARRAM_PURE=1.

Each folder has a life on the simulated disk. `points.json` lists the points that each of its runs
has promised: the backup, the time, the position, and the keys.
"""

from __future__ import annotations

import json
import tarfile
from importlib import import_module
from io import BytesIO
from pathlib import Path

from marram.foundation.coding.batch import Batch, put
from marram.foundation.options import Options
from marram.storage.store.opening import open_store
from marram.storage.tools.backup import backup
from marram.storage.tools.restore import restore
from tests.simulated.disk import MemoryEnv

HOUR_MS = 3600_000


class Life:
    def __init__(self, name: str, engine: str = "memory") -> None:
        self.name, self.env, self.points = name, MemoryEnv(), list[object]()
        self.store = open_store("/data", self.env, Options(engine=engine))
        self.keys: list[str] = []
        self.run(self.store, self.keys, 0)

    def run(self, store, keys: list[str], hours: int) -> None:
        """Write twice, and back up."""
        written = []
        for _ in range(2 if hours else 0):
            self.env.advance(hours * HOUR_MS // 2)
            keys.append(f"{store.directory} {store.last}")
            store.wait(store.write(Batch(None, [put(0, keys[-1].encode(), b"value")])))
            written.append((self.env.wall_ms(), store.epoch, store.last, list(keys)))
        self.env.advance(10)
        series = import_module("marram.storage.tools.series")
        series.BackupSeries(store, "/backups", 30 * 24 * 3600).run()
        for time_ms, *rest in written:
            for each in series.backups_in(self.env, "/backups"):
                is_own = each.epoch == store.epoch and each.stop_ms == self.env.wall_ms()
                if is_own and each.start_ms <= time_ms:
                    self.points.append([each.name, time_ms, *rest])

    def files(self, path: str) -> dict[str, bytes]:
        try:
            below = [self.files(f"{path}/{name}") for name in self.env.list_dir(path)]
        except NotADirectoryError:
            return {self.name + path: self.env.contents(path)}
        return {name: data for files in below for name, data in files.items()}

    def end(self) -> dict[str, bytes]:
        self.store.close()
        points = {f"{self.name}/points.json": json.dumps(self.points).encode()}
        return self.files("/backups") | self.files("/data") | points


def one_history(engine: str) -> Life:
    life = Life(engine, engine)
    for _ in range(7):
        life.run(life.store, life.keys, 10)
    return life


def two_histories(name: str) -> Life:
    life = Life(name)
    life.run(life.store, life.keys, 2)
    keys = [] if name == "another" else list(life.keys)
    if name != "another":
        backup(life.store, "/copy")
    life.run(life.store, life.keys, 2)
    if name == "restored":
        restore(life.env, "/copy", "/restored")
    second = open_store("/restored" if name == "restored" else "/copy", life.env, Options())
    if name == "promoted":
        second.raise_epoch(second.epoch + 1)
        second.lead()
    for _ in range(3):
        life.run(second, keys, 2)
    if name == "promoted":
        life.run(life.store, life.keys, 2)
    second.close()
    return life


if __name__ == "__main__":
    lives = [one_history("memory"), one_history("lsm")]
    lives += map(two_histories, ("restored", "put back", "promoted", "another"))
    with tarfile.open(Path(__file__).with_name("folders-0.10.0.tar.xz"), "w:xz") as tar:
        for name, data in (item for life in lives for item in life.end().items()):
            if not name.endswith("/reserve"):
                member = tarfile.TarInfo(name)
                member.size = len(data)
                tar.addfile(member, BytesIO(data))
