"""What earlier releases wrote (tests/golden/make_stores.py), on a simulated disk."""

from __future__ import annotations

import tarfile
from functools import cache
from itertools import product
from pathlib import Path
from typing import NamedTuple

from marram.api.embedded.db import DB
from marram.foundation.coding.batch import DATABASES
from marram.storage.interchange.dump import parse_line
from tests.simulated.disk import MemoryEnv
from tests.simulated.windows_disk import WindowsDisk
from tests.system.crash.history import DIRECTORY, State, state_of

GOLDEN = Path(__file__).parents[2] / "golden"
_NOW_MS = 2_000_000_000_000  # after the stores were made, and before what is to stay


def disk() -> MemoryEnv:
    """An empty one, at a time after the stores were made."""
    return WindowsDisk(wall_ms=_NOW_MS)


class Released(NamedTuple):
    """A store that a release wrote. condition: "" for one that was closed."""

    release: str
    engine: str
    condition: str = ""

    @property
    def name(self) -> str:
        """In messages."""
        return f"{self.release}/{self.engine}{self.condition}"

    def put(self, env: MemoryEnv, directory: str = DIRECTORY) -> MemoryEnv:
        """Have it in a directory of a simulated disk, which is returned."""
        folder = f"{self.engine}{self.condition}/"
        for path, data in files_of(self.release).items():
            if path.startswith(folder):
                env.put_file(f"{directory}/{path.removeprefix(folder)}", data)
        return env

    def content(self) -> State:
        """What the release's own dump says that it holds."""
        lines = files_of(self.release)[f"{self.engine}.jsonl"].splitlines(keepends=True)
        rows = [parse_line(line, number) for number, line in enumerate(lines, 1)]
        return {(keyspace, key): (value, deadline) for keyspace, key, value, deadline, _ in rows}


TRANSLATED = ["0.1.0"]
"""Releases whose formats are not today's: their stores are upgraded when they are opened."""

RELEASES = sorted(path.name[7:-7] for path in GOLDEN.glob("stores-*.tar.xz"))
"""Versions."""

STORES = [
    Released(*which) for which in product(RELEASES, ("memory", "lsm"), ("", "-killed", "-backup"))
]


@cache
def files_of(release: str) -> dict[str, bytes]:
    """All files of a release's archive, by path."""
    with tarfile.open(GOLDEN / f"stores-{release}.tar.xz") as archive:
        found = {member.name: archive.extractfile(member) for member in archive}
        return {name: file.read() for name, file in found.items() if file is not None}


def shown(db: DB) -> State:
    """What clients see of a store: not what expired, nor what servers keep for themselves."""
    return {
        where: (value, deadline)
        for where, (value, deadline) in state_of(db).items()
        if where[0] < DATABASES and not 0 < deadline <= _NOW_MS
    }
