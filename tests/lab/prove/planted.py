"""Twelve bugs to plant in a copy of marram. `marram prove` has five minutes to find each.

    python -m tests.lab.prove.planted            # all, one after the other
    python -m tests.lab.prove.planted NAME ...   # only these

The copy runs interpreted, with all faults and the usual options of the command: one run of a minute
after the other, until one fails or the time is up.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import marram
from tests.depth import SEED

SOURCE = Path(marram.__file__).parent
LIMIT_S = 300


class Bug(NamedTuple):
    """system: the arguments of the command. In `file`, the text `right` becomes `wrong`."""

    system: str
    what: str
    file: str
    right: str
    wrong: str


BUGS = {
    "lost sync": Bug(
        "server",
        "the log is written, and never synced",
        "storage/log/writer.py",
        "            self.file.sync_data()\n",
        "",
    ),
    "full disk ignored": Bug(
        "embedded",
        "a write that the disk has no room for is acknowledged",
        "api/embedded/transaction.py",
        "sequence = store.write(Batch(None, changes))",
        "import contextlib, marram; sequence = 0\n"
        "            with contextlib.suppress(marram.StoreFull):"
        " sequence = store.write(Batch(None, changes))",
    ),
    "write skew": Bug(
        "embedded",
        "a transaction checks only the keys that it writes for conflicts",
        "api/embedded/transaction.py",
        "for key in done.keys]",
        "for key in done.keys if key in done.written.newest]",
    ),
    "stale cache": Bug(
        "shared",
        "the owner changes a key without invalidating the clients' caches",
        "foundation/env/key_versions.py",
        '"""Announce that this key is about to change."""',
        "return",
    ),
    "doubt called failure": Bug(
        "server",
        "a write whose connection broke is reported as not made",
        "api/client/connection.py",
        "return OutcomeUnknown(",
        "return ConnectionLost(",
    ),
    "stale read": Bug(
        "cluster",
        "the leader answers reads without a heartbeat",
        "server/raft/membership.py",
        "election.last_heartbeat + 1 if needs_others else 0",
        "0",
    ),
    "lease by the wall clock": Bug(
        "cluster --lease",
        "the election and its read lease use the wall clock",
        "server/raft/member.py",
        "self._now = env.monotonic_ns",
        "self._now = lambda: env.wall_ms() * _MS_NS\n"
        "        self.tick = lambda _: type(self).tick(self, self._now())",
    ),
    "vote counted twice": Bug(
        "cluster",
        "a candidate counts its own vote twice",
        "cluster/raft/election.py",
        "self._granted[self._me] = 1",
        "self._granted = dict.fromkeys([self._me, *self._voters[:1]], 1)",
    ),
    "vote for an old log": Bug(
        "cluster",
        "a node votes for a candidate whose log is older",
        "cluster/raft/election.py",
        "= request.tip >= tip",
        "= tip",
    ),
    "ack before sync": Bug(
        "cluster",
        "a follower acknowledges batches that it has not synced",
        "server/replication/upstream_connection.py",
        "self.do(self.follower.appended(self._store.last, self._now()))",
        "self.do(self.follower.appended(self._store.last, self._now()))\n"
        "        self.do(self.follower.synced(self._store.last, self._now()))",
    ),
    "slot with two owners": Bug(
        "shards",
        "a shard goes on serving slots that it has given away",
        "server/sharding/own_slots.py",
        "self.own, self.served = own, None if own == ALL_SLOTS else own.flags",
        'self.had = getattr(self, "had", own) | own\n'
        "            self.own, self.served = own, self.had.flags",
    ),
    "move drops changes": Bug(
        "shards",
        "a shard takes slots before their last changes have arrived",
        "server/sharding/slot_migration.py",
        "        else:\n            self._fetch(arrival)\n\n    def _take",
        "        else:\n            self._take(arrival, *self._given)\n\n    def _take",
    ),
}


def planted(bug: Bug) -> str:
    """The text of the bug's file, with the bug in it."""
    text = (SOURCE / bug.file).read_text()
    assert text.count(bug.right) == 1, (
        f"{bug.file} has changed: adapt the bug that is planted there"
    )
    return text.replace(bug.right, bug.wrong)


def hunt(bug: Bug, folder: Path) -> str:
    """Plant a bug in a copy below the folder, and say what finds it, and when."""
    shutil.copytree(SOURCE, folder / "marram", ignore=shutil.ignore_patterns("*.so"))
    (folder / "marram" / bug.file).write_text(planted(bug))
    subprocess.run([sys.executable, "-m", "compileall", "-q", folder], check=True)
    variables = {name: text for name, text in os.environ.items() if "MARRAM_" not in name}
    began, seed = time.monotonic(), SEED
    while (left_s := LIMIT_S - int(time.monotonic() - began)) > 10:
        command = [sys.executable, "-m", "marram", "prove", *bug.system.split(), "--json"]
        command += [f"--seed={seed}", f"--seconds={min(60, left_s - 5)}", f"--dir={folder}"]
        done = subprocess.run(
            command,
            stdout=subprocess.PIPE,
            check=False,
            env=variables | {"PYTHONPATH": str(folder)},
        )
        findings = json.loads(done.stdout)["runs"][0]["findings"]
        if findings:
            lines = [f"{each['name']}: {each['example'].splitlines()[0]}" for each in findings]
            return "\n    ".join([f"found after {time.monotonic() - began:.0f} s", *lines])
        seed += 1
    return "NOT FOUND"


if __name__ == "__main__":
    for name in sys.argv[1:] or BUGS:
        with tempfile.TemporaryDirectory(prefix="planted-") as directory:
            print(f"{name}: {hunt(BUGS[name], Path(directory))}", flush=True)
