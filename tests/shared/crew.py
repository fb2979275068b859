"""Processes that write to one shared directory, and read, until they are stopped or killed.

    python crew.py DIRECTORY NOTES fork|spawn

The file NOTES gets a line for each thing that happened: `p PID` begun, `a KEY` acknowledged,
`u KEY` in doubt, `e TEXT` anything else that was raised. They stop when NOTES.stop is there.

Besides, the first of each crew counts up in a key, and notes in the file NOTES.fork or NOTES.spawn
how far that was acknowledged. No process may read less than that, or than it read before.
"""

from __future__ import annotations

import multiprocessing
import os
import sys
from typing import Any

import marram

METHODS = ("fork", "spawn")
WORKERS = 2
READS = 20
LINGER_S = 0.3


class Tip:
    """What one crew counts up."""

    def __init__(self, db: Any, notes: str, method: str) -> None:
        self._db = db
        self._key = method.encode()
        self._fd = os.open(f"{notes}.{method}", os.O_RDWR | os.O_CREAT)
        self._seen = 0

    def raise_it(self) -> None:
        """Count one up, and note it once it is acknowledged."""
        self._seen += 1
        self._db.put(self._key, b"%d" % self._seen)
        os.pwrite(self._fd, self._seen.to_bytes(8, "big"), 0)

    def check(self) -> None:
        """Read it a few times. Raises AssertionError: that was too old."""
        for _ in range(READS):
            acknowledged = int.from_bytes(os.pread(self._fd, 8, 0), "big")
            found = int(self._db.get(self._key, b"0"))
            assert found >= acknowledged, f"{found} was read after {acknowledged} was written"
            assert found >= self._seen, f"{found} was read after {self._seen} was read"
            self._seen = found


def work(db: Any, notes: str, counts: str) -> None:
    """One process's part, with a handle that another process opened. counts: the crew it does that
    for, if any.
    """
    fd = os.open(notes, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
    pid = os.getpid()
    os.write(fd, b"p %d\n" % pid)
    count = 0
    tips = {method: Tip(db, notes, method) for method in METHODS}
    while not os.path.exists(f"{notes}.stop"):
        key = b"%d-%d" % (pid, count)
        count += 1
        try:
            db.put(key, key)
            os.write(fd, b"a %s\n" % key)
            if db.get(key) != key:
                os.write(fd, b"e %s was written and is not there\n" % key)
            if counts:
                tips[counts].raise_it()
            for tip in tips.values():
                tip.check()
        except marram.OutcomeUnknown:
            os.write(fd, b"u %s\n" % key)
        except Exception as error:
            os.write(fd, f"e {type(error).__name__} {error}\n".encode())
            return


def main() -> None:
    """Open the directory, and have others use the handle."""
    directory, notes, method = sys.argv[1:]
    db = marram.open(directory, shared=True, linger=LINGER_S)
    context: Any = multiprocessing.get_context(method)
    crew = [
        context.Process(target=work, args=(db, notes, "" if number else method))
        for number in range(WORKERS)
    ]
    for process in crew:
        process.start()
    for process in crew:
        process.join()


if __name__ == "__main__":
    main()
