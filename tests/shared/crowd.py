"""Processes that come to a shared directory, write, and leave or are killed at random moments.

    python -m tests.shared.crowd DIRECTORY ENGINE DURABILITY PROCESSES SEED

They come in waves, and between two waves the background owner ends, so that the store keeps moving.
Some are killed, whether or not they have the store, and so are some background owners. At the end
it checks what was acknowledged against the store, and prints the counts as JSON.
"""

from __future__ import annotations

import json
import os
import random
import signal
import subprocess
import sys
import time
from collections import Counter
from contextlib import suppress
from pathlib import Path

import marram
import marram.api.client.sync  # before the forks, so that it is loaded only once
from marram.foundation.env.processes import is_log_held
from marram.shared import handle, sharing  # noqa: F401 - likewise
from tests.polling import until

WAVE = 24
AT_ONCE = 4
PATIENCE_S = 120
SHORT_S = 0.02


def work(directory, options, notes, number, rng):
    """One process. Its notes: `a KEY COUNT` acknowledged, `u` in doubt, `m` moved, `e` failed."""
    try:
        db = marram.open(directory, shared=True, linger=SHORT_S, **options)
        state = repr(db)
        # One that has the store often stays until it has handed it over.
        stays_s = [0, 1.5] if state.endswith("alone>") else [0] * 20 + [0.05] * 3 + [1.5]
        ends = time.monotonic() + rng.choice(stays_s)
        for step in range(1 << 30):
            key = b"%d-%d" % (number, step)
            try:
                db.put(key, key)
                os.write(notes, b"a %s %d\n" % (key, db.increment(b"n")))
            except marram.OutcomeUnknown:
                os.write(notes, b"u\n")
            else:
                assert db.get(key) == key, key
            if repr(db) != state:
                state = repr(db)
                os.write(notes, b"m %s\n" % state.split()[-1].encode())
            if step >= 3 and time.monotonic() > ends:
                break
            time.sleep(rng.choice([0, 0.002, 0.01]))
        if rng.random() < 0.8:
            db.close()
    except BaseException as error:
        os.write(notes, f"e {error!r}\n".encode())
    finally:
        os._exit(0)


def owners(directory):
    """The pids of the background owners of this directory, from their start on."""
    if sys.platform == "win32":  # it has no ps, so this shows only whether there is one
        return [None] if is_log_held(f"{directory}/owner.log") else []
    wanted = b"marram.shared.owner", json.dumps(directory).encode()
    return [pid for pid, text in command_lines() if all(part in text for part in wanted)]


def command_lines():
    if sys.platform != "linux":
        for line in subprocess.check_output(["ps", "-A", "-ww", "-o", "pid=,args="]).splitlines():
            yield int(line.split()[0]), line
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            yield int(path.parent.name), path.read_bytes()


def wait_for_owners(directory):
    until(lambda: not owners(directory), "the owners to end", within_s=PATIENCE_S, pause_s=0.02)


def wave(directory, options, notes, numbers, rng, counts):
    waiting, running = list(numbers), {}  # by pid: when it is killed
    owner_dies = time.monotonic() + rng.uniform(0, 1.5) if rng.random() < 0.3 else None
    deadline, next_comes = time.monotonic() + PATIENCE_S, 0.0
    while waiting or running:
        now = time.monotonic()
        assert now < deadline, f"processes hang: {list(running)}"
        if waiting and len(running) < AT_ONCE and now >= next_comes:
            number, seed = waiting.pop(), rng.random()
            if not (pid := os.fork()):
                work(directory, options, notes, number, random.Random(seed))
            life_s = rng.uniform(0, rng.choice([0.03, 0.1, 1])) if rng.random() < 0.3 else 1e9
            running[pid], next_comes = now + life_s, now + rng.uniform(0, 0.03)
        for pid, dies in list(running.items()):
            if now >= dies:
                os.kill(pid, signal.SIGKILL)
            ended, status = os.waitpid(pid, 0 if now >= dies else os.WNOHANG)
            if ended:
                assert status in (0, signal.SIGKILL), status
                counts["killed" if status else "left"] += 1
                del running[pid]
        if owner_dies is not None and now >= owner_dies:
            owner_dies = None
            for pid in owners(directory):
                with suppress(ProcessLookupError):
                    os.kill(pid, signal.SIGKILL)
                    counts["owners killed"] += 1
        time.sleep(0.002)
    wait_for_owners(directory)


def main():
    directory, engine, durability, processes, seed = sys.argv[1:]
    options = {"engine": engine, "durability": durability}
    sharing.HAND_BACK_S = SHORT_S
    rng, counts = random.Random(seed), Counter()
    notes = os.open(f"{directory}.notes", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    for first in range(0, int(processes), WAVE):
        numbers = range(first, min(first + WAVE, int(processes)))
        wave(directory, options, notes, numbers, rng, counts)

    lines = [line.split(b" ", 2) for line in Path(f"{directory}.notes").read_bytes().splitlines()]
    assert [line for line in lines if line[0] == b"e"] == []
    acknowledged = {line[1]: int(line[2]) for line in lines if line[0] == b"a"}
    assert len(set(acknowledged.values())) == len(acknowledged), "an increment was lost"
    with marram.open(directory, shared=True, **options) as db:
        assert [key for key in acknowledged if db.get(key) != key] == []
        assert int(db[b"n"]) >= max(acknowledged.values())
        assert db.verify().ok
    assert not owners(directory)
    left = {path.name for path in Path(directory).glob("owner.*")}
    assert left <= {"owner.lock", "owner.log", "owner.touches"}, left
    counts["acknowledged"] = 2 * len(acknowledged)
    counts["in doubt"] = lines.count([b"u"])
    counts["moves away"] = lines.count([b"m", b"processes>"])
    counts["moves back"] = lines.count([b"m", b"alone>"])
    print(json.dumps(counts))


if __name__ == "__main__":
    main()
