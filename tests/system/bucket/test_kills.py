"""Machines are lost under load, at random moments, and the next one starts from the bucket alone.

A client writes numbered keys, one after the other. After each loss the restored store must have all
keys up to some number and none after it, and lack no more than an interval and an upload of them.
There are KILLS kills: 35 % with each engine, and 30 % in a cluster of three. A shared directory
gets another 25 % in a program that is alone, and 25 % in a background owner.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from random import Random
from statistics import median

import pytest

import marram
from marram.foundation.env import posix_env
from marram.storage.bucket.archive import Archive
from marram.storage.bucket.restore import verify
from tests.depth import SEED
from tests.shared.crowd import wait_for_owners
from tests.shared.test_bucket import other
from tests.shared.test_processes import owner_of
from tests.system.e2e.cluster import until_deadline
from tests.system.e2e.group import Group
from tests.system.e2e.process import Replies, ServerProcess, command

pytestmark = pytest.mark.timeout(3600)

KILLS = int(os.environ.get("KILLS", "200"))
INTERVAL_S = 1
# The upload that a kill interrupts cannot be timed. It may take as long as the slowest that was.
LEAST_UPLOAD_S = 0.25

# The server, with a copy every few seconds instead of once a day, so that kills hit those too.
PROGRAM = (
    sys.executable,
    "-c",
    "import sys, marram.storage.bucket.uploader as u, marram.cli.main as m;"
    "u.LONG_LOG = 100_000; del sys.argv[1:3]; sys.exit(m.main())",
)


def key(number: int) -> bytes:
    return b"key %08d" % number


def value(number: int, life: int) -> bytes:
    """Some values are long, because the log writes frames above 64 KiB in another way."""
    return b"%d in life %d " % (number, life) * (8 if number % 500 else 8000)


class Load:
    """The client. acked_s: when each write of this life was acknowledged, in seconds of service."""

    def __init__(self, url: str) -> None:
        self.url = url
        self.options = ("--backup-to", url, "--restore-from", url, "--log-level", "error")
        self.random = Random(f"{SEED} {url}")
        self.values: list[bytes] = []  # of all writes that were sent, and not lost since
        self.acked_s: dict[int, float] = {}
        self.served_s = 0.0  # time without a leader does not count: no write is made in it
        self.losses_s: list[float] = []
        self.slowest_s = 0.0

    def write_until(self, address: tuple[str, int], kill: Callable[[], None]) -> None:
        """Write about 300 keys a second, and call kill() at a random moment."""
        began_s, killed_s = time.monotonic() - self.served_s, []
        timer = threading.Timer(
            self.random.uniform(0, 3), lambda: (killed_s.append(time.monotonic()), kill())
        )
        with socket.create_connection(address, timeout=60) as connection:
            replies = Replies(connection)
            timer.start()
            with contextlib.suppress(OSError, EOFError):
                while not killed_s:
                    number = len(self.values)
                    self.values.append(value(number, len(self.losses_s)))
                    connection.sendall(command(b"SET", key(number), self.values[-1]))
                    if replies.read() != b"OK":
                        break
                    self.acked_s[number] = time.monotonic() - began_s
                    if number % 25 == 0:
                        connection.sendall(command(b"INFO", b"marram"))
                        upload_ms = int(re.search(rb"backup_upload_ms:(\d+)", replies.read())[1])
                        self.slowest_s = max(self.slowest_s, upload_ms / 1000)
                    time.sleep(0.002)
            timer.join()
        self.served_s = killed_s[0] - began_s

    def write_in(self, ask: Callable[[str], float]) -> None:
        """Like write_until(), through a program's handle. The caller kills when this returns."""
        began_s, stop_s = time.monotonic(), self.random.uniform(0, 3)
        while time.monotonic() - began_s < stop_s:
            number = len(self.values)
            self.values.append(value(number, len(self.losses_s)))
            ask(f"db.put({key(number)!r}, {self.values[-1]!r})")
            self.acked_s[number] = time.monotonic() - began_s
            if number % 25 == 0:
                self.slowest_s = max(self.slowest_s, ask("db.stats()['backup']['upload_s']"))
            time.sleep(0.002)
        self.served_s = time.monotonic() - began_s

    def check(self, address: tuple[str, int], *, is_restored: bool) -> None:
        """Compare a server's keys with what was written, and note how much is lost."""
        with marram.connect("marram://{}:{}".format(*address)) as db:
            self.compare(list(db.scan()), is_restored=is_restored)

    def compare(self, found: list[tuple[bytes, bytes]], *, is_restored: bool) -> None:
        assert found == [(key(n), text) for n, text in enumerate(self.values[: len(found)])]
        del self.values[len(found) :]
        lost = [at_s for number, at_s in self.acked_s.items() if number >= len(found)]
        if is_restored:
            self.losses_s.append(max(0.0, self.served_s - min(lost, default=self.served_s)))
            self.acked_s.clear()
        else:
            assert not lost

    def report(self, what: str, scratch: Path) -> None:
        archive, losses = Archive.open(posix_env(), self.url), self.losses_s
        (series,), _ = archive.series()
        print(
            f"\n{what}: {len(self.values)} keys, {series.end.number} segments, "
            f"{len(series.copies)} copies, one series, no hole; lost {median(losses):.3f} s in "
            f"the median, {max(losses):.3f} s at most; slowest upload {self.slowest_s:.3f} s"
        )
        assert verify(archive, str(scratch)).problems == []
        assert max(losses) <= INTERVAL_S + max(self.slowest_s, LEAST_UPLOAD_S)


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_lost_server_loses_an_interval_and_an_upload_at_most(tmp_path: Path, engine: str) -> None:
    load, kills, data = Load(f"s3://bucket/kills/{engine}"), KILLS * 35 // 100, tmp_path / "data"
    options = (*load.options, "--engine", engine, "--checkpoint-log-bytes", "64kb")
    start_s = 0.0
    for kill in range(kills + 1):
        if kill % 7 == 5 and kill < kills:  # while it restores and takes over; the disk stays
            ports = ["--resp-port=0", "--http-port=off", "--frame-port=off", "--grpc-port=off"]
            serve = [*PROGRAM, "-m", "", "serve", "--dir", str(data), *ports, *options]
            with subprocess.Popen(serve, stdout=subprocess.DEVNULL) as starting:
                time.sleep(load.random.uniform(0.5, 1) * start_s)
                starting.kill()
            continue
        began_s = time.monotonic()
        with ServerProcess(data, *options, program=PROGRAM) as server:
            start_s, address = time.monotonic() - began_s, ("127.0.0.1", server.ports["resp"])
            load.check(address, is_restored=kill > 0)
            if kill < kills:
                load.write_until(address, server.kill)
        shutil.rmtree(data)
    load.report(f"{engine}, {kills} kills", tmp_path / "verify")


def test_a_lost_shared_directory_loses_no_more(tmp_path: Path) -> None:
    """No call follows a kill: it would open the store again, and upload the rest."""
    load, kills, data = Load("s3://bucket/kills/owner"), max(1, KILLS // 4), tmp_path / "data"
    for kill in range(kills + 1):
        with other(data, backup_to=load.url, restore_from=load.url) as ask:
            load.compare(ask("list(db.scan())"), is_restored=kill > 0)
            pid = owner_of(data)
            assert pid
            if kill < kills:
                load.write_in(ask)
            os.kill(pid, signal.SIGKILL)
        wait_for_owners(str(data))
        shutil.rmtree(data)
    load.report(f"shared, {kills} kills of the owner", tmp_path / "verify")


def leader(group: Group) -> str:
    """The node that takes writes, once there is one."""

    answers: dict[str, object] = {}
    for _ in until_deadline():
        for name in group.names:
            try:
                answers[name] = group.ask(name, b"DEL", b"nothing")
            except (OSError, EOFError) as error:
                answers[name] = error
            if answers[name] == 0:
                return name
        time.sleep(0.05)
    raise AssertionError(f"no node takes writes: {answers}")


def kill_all(group: Group) -> None:
    for server in group.servers.values():
        os.kill(server.pid, signal.SIGKILL)


def test_a_cluster_keeps_one_series_through_failovers_and_its_own_loss(tmp_path: Path) -> None:
    load, lives = Load("s3://bucket/kills/cluster"), max(1, KILLS * 30 // 100 // 3)
    for life in range(lives + 1):
        group = Group(tmp_path / "cluster", *load.options, is_relayed=False)
        group.program = {"program": PROGRAM}
        with group:
            load.check(group.address(leader(group)), is_restored=life > 0)
            for _ in range(2 if life < lives else 0):
                name = leader(group)
                load.write_until(group.address(name), group.servers[name].kill)
                load.check(group.address(leader(group)), is_restored=False)
                group.start(name)
            if life < lives:
                load.write_until(group.address(leader(group)), partial(kill_all, group))
        shutil.rmtree(tmp_path / "cluster")
    load.report(f"cluster, {2 * lives} kills of the leader, {lives} of all", tmp_path / "verify")
