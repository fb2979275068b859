"""Programs of both releases at work while servers are upgraded, and what they saw."""

from __future__ import annotations

import json
import re
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from tests.system.e2e.cluster import until
from tests.system.e2e.process import Replies, ServerProcess, command
from tests.system.upgrade.releases import NEW, Release

NAMES = ("old1", "old2", "new1", "new2")
_WORKER = Path(__file__).with_name("worker.py")
# The kernel may accept a connection just before its server stops listening. Then the handshake gets
# no answer, and only that error has the hint about the port.
_NOT_CONNECTED = re.compile("ConnectionLost: cannot connect|; this may be another port")


class Load:
    """Workers, by their names. target: worker.py's; directory: where they say how far they are."""

    def __init__(self, target: str, directory: Path, old: Release) -> None:
        directory.mkdir()
        self._target = target
        self._directory = directory
        self._old = old
        self._workers: dict[str, subprocess.Popen[str]] = {}
        self._seen: dict[str, dict[str, Any]] = {}

    def start(self, *names: str) -> None:
        """Start some, and return once they work."""
        for name in names:
            release = NEW if name.startswith("new") else self._old
            self._workers[name] = subprocess.Popen(
                [
                    release.python,
                    str(_WORKER),
                    self._target,
                    name,
                    ",".join(NAMES),
                    str(self._directory),
                ],
                env=release.environment(),
                stdout=subprocess.PIPE,
                text=True,
            )
        self.go_on()

    def go_on(self, count: int = 50) -> None:
        """Return once each has written so many times more."""
        before = {name: self._written(name) for name in self._workers}
        for name, process in self._workers.items():

            def goes_on(name: str = name, process: Any = process) -> bool:
                assert process.poll() is None, f"{name} ended: {process.communicate()[0]}"
                return self._written(name) >= before[name] + count

            until(goes_on, f"{name} to go on")

    def stop(self, *names: str) -> None:
        """Have some end."""
        for name in names:
            self._workers[name].send_signal(signal.SIGTERM)
        for name in names:
            self._seen[name] = json.loads(self._workers.pop(name).communicate()[0])

    def check(self, db: Any, what: str, *, has_outages: bool = False) -> None:
        """Stop all. No acknowledged write is lost, nothing old was read, no call was refused.

        has_outages: a server that stops has nobody to take its place, so connecting may fail.
        """
        self.stop(*self._workers)
        seen = self._seen
        acknowledged = lost = 0
        for name, found in seen.items():
            failed = {number for number, _ in found["in_doubt"] + found["errors"]}
            numbers = [n for n in range(1, found["written"] + 1) if n not in failed]
            kept = db.get_many([f"{name}:{n}".encode() for n in numbers])
            lost += sum(value != b"%d" % n for n, value in zip(numbers, kept, strict=True))
            acknowledged += len(numbers)
        in_doubt, errors = (
            [text for found in seen.values() for _, text in found[kind]]
            for kind in ("in_doubt", "errors")
        )
        if has_outages:
            errors = [text for text in errors if not _NOT_CONNECTED.search(text)]
        stale = [text for found in seen.values() for text in found["stale"]]
        longest_s = max(found["longest_s"] for found in seen.values())
        print(
            f"\n{what}: {acknowledged} writes acknowledged, {lost} lost, {len(in_doubt)} in doubt, "
            f"{len(errors)} errors, longest pause {longest_s:.2f} s"
        )
        # Writes may be in doubt: 0.2.0 closes connections on which a request is on its way.
        assert not (lost or stale or errors), (lost, stale[:3], errors[:3])

    def check_renewed(self, server: ServerProcess) -> None:
        """After check(): this server's own copy has each key that was renewed in time."""
        keys = [key.encode() for found in self._seen.values() for key in found["renewed"]]
        assert keys

        def has_all() -> bool:
            with server.connect() as connection:
                replies = Replies(connection)
                connection.sendall(command(b"READONLY"))
                replies.read()
                connection.sendall(b"".join(command(b"GET", key) for key in keys))
                return all(replies.read() == b"renewed" for _ in keys)

        until(has_all, f"all {len(keys)} renewed keys")

    def kill(self) -> None:
        """End those that are left."""
        for process in self._workers.values():
            process.kill()
            process.communicate()

    def _written(self, name: str) -> int:
        file = self._directory / name
        return int(file.read_text() or 0) if file.exists() else 0


@contextmanager
def load(target: str, directory: Path, old: Release, *names: str) -> Iterator[Load]:
    """Workers that have begun, of both releases."""
    found = Load(target, directory / "workers", old)
    try:
        found.start(*(names or NAMES))
        yield found
    finally:
        found.kill()
