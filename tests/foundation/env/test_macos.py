"""What is different on macOS. `make test-macos` runs whole suites on the same simulation."""

from __future__ import annotations

import asyncio
import errno
import fcntl
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import marram
from marram.api.client.aio_connection import Stream
from marram.api.client.connection import Connection, Unsent
from marram.api.client.url import Target
from marram.foundation.env import linux, macos, posix, processes
from marram.foundation.env.current import system
from marram.foundation.protocol.resp_client import encode_command
from marram.server.app import Server
from marram.server.listeners import connection
from tests.api.client.faces import wait_ended
from tests.machine import IS_LINUX
from tests.server.serving import config_for

SIMULATION = Path(__file__).parents[2] / "simulated" / "macos"
F_FULLFSYNC = 51
SET = encode_command([b"SET", b"k", b"v"])

PROGRAM = """
import multiprocessing, os, signal, sys
import marram
from marram.foundation.env import posix_env
from marram.foundation.env.current import system
from marram.server.node.reports.process import usage

def count(path, both):
    with marram.open(path, shared=True, linger=0.1) as db:
        db.increment(b"n")
        both.wait()
        both.wait()  # until then the owner has two clients, and so keeps the store

if __name__ == "__main__":
    assert system.__name__.endswith("macos")
    assert min(usage(posix_env()).resident_bytes, usage(posix_env()).user_s) > 0
    path = sys.argv[1]
    with marram.open(path, engine="lsm", shared=True, linger=0.1) as db:
        db.put(b"n", b"1")
        db.checkpoint()
        both = multiprocessing.Barrier(2, timeout=100)
        other = multiprocessing.Process(target=count, args=(path, both), daemon=True)
        other.start()
        both.wait()
        assert db.get(b"n") == b"2"
        assert os.stat(f"{path}/owner.sock").st_mode & 0o777 == 0o600
        owner = system.lock_holder(os.open(path, os.O_RDONLY))
        assert owner not in (0, os.getpid()), owner
        os.kill(owner, signal.SIGSTOP)
        try:
            while not system.is_stopped(owner):
                os.sched_yield()
            marram.open(path)
        except marram.Locked as error:
            print(str(error).replace(str(owner), "OWNER").rpartition(" is in use by ")[2])
        finally:
            os.kill(owner, signal.SIGCONT)
        both.wait()
        other.join()
"""


@pytest.mark.slow
def test_processes_share_a_directory_with_a_long_path(tmp_path: Path) -> None:
    path = tmp_path / ("long" * 30)
    path.mkdir()
    (path / ".DS_Store").touch()
    (tmp_path / "program.py").write_text(PROGRAM)
    paths = [SIMULATION] * IS_LINUX + [Path(marram.__file__).parents[1]]
    done = subprocess.run(
        [sys.executable, str(tmp_path / "program.py"), str(path)],
        env=os.environ | {"PYTHONPATH": os.pathsep.join(map(str, paths))},
        capture_output=True,
        text=True,
        check=False,
    )
    wait_ended(path)
    assert done.stdout.startswith("pid OWNER, which is stopped"), done.stderr


def test_both_systems_have_the_same_names() -> None:
    assert [name for name in linux.__all__ if not hasattr(macos, name)] == []


# -- syncs -----------------------------------------------------------------------------------------


@pytest.fixture
def syncs(monkeypatch: pytest.MonkeyPatch) -> SimpleNamespace:
    """Files are macOS's. `calls` has their syncs; F_FULLFSYNC fails with the `errors` in turn."""
    seen = SimpleNamespace(calls=[], errors=[])

    def full_sync(fd: int, command: int, *_: object) -> int:
        if command != F_FULLFSYNC:
            raise OSError(errno.EINVAL, "unknown")
        seen.calls.append("F_FULLFSYNC")
        if seen.errors:
            raise OSError(seen.errors.pop(0), "refused")
        return 0

    monkeypatch.setattr(posix, "system", macos)
    monkeypatch.setattr(fcntl, "fcntl", full_sync)
    for name in ("fsync", "fdatasync"):
        monkeypatch.setattr(os, name, lambda fd, name=name: seen.calls.append(name), raising=False)
    return seen


def test_every_sync_reaches_past_the_drives_cache(tmp_path: Path, syncs: SimpleNamespace) -> None:
    with marram.open(tmp_path / "data", durability="sync") as db:
        before = len(syncs.calls)
        db.put(b"k", b"v")
        assert len(syncs.calls) == before + 1
        db.checkpoint()
    assert set(syncs.calls) == {"F_FULLFSYNC"}


def test_only_a_file_system_without_full_syncs_gets_fsync(syncs: SimpleNamespace) -> None:
    syncs.errors = [errno.EINTR, errno.ENOTSUP, errno.EIO]
    macos.sync(0)
    assert syncs.calls == ["F_FULLFSYNC", "F_FULLFSYNC", "fsync"]
    with pytest.raises(OSError, match="refused"):
        macos.sync(0)
    assert syncs.calls[3:] == ["F_FULLFSYNC"]


# -- an owner that ends ----------------------------------------------------------------------------


@asynccontextmanager
async def owner(directory: Path) -> AsyncIterator[tuple[Server, Target]]:
    with processes.listen(str(directory), "s") as own:
        server = Server(config_for(directory), local=own)
        await server.start()
        connector: Any = SimpleNamespace(
            name="s", library=b"test", connect=lambda: processes.reach(str(directory), "s")
        )
        yield server, Target(str(directory), connector=connector)


async def blocking_client(target: Target) -> Callable[[], Any]:
    client = await asyncio.to_thread(Connection, target, None)

    def send() -> Any:
        client.send(SET)
        return asyncio.to_thread(client.exchange, b"", 1)

    return send


async def async_client(target: Target) -> Callable[[], Any]:
    client = await Stream.connect(target, None)

    def send() -> Any:
        reply = client._send(SET, 1)
        client._flush()
        return reply

    return send


@pytest.mark.parametrize("client", [blocking_client, async_client])
def test_a_request_that_an_ending_owner_drops_can_be_sent_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, client: Any
) -> None:
    monkeypatch.setattr(system, "DRAINS_AFTER_SHUTDOWN", False)
    monkeypatch.setattr(connection, "LAST_REQUEST_S", 60)

    async def send_too_late() -> None:
        async with owner(tmp_path) as (server, target):
            send = await client(target)
            (served,) = server.clients.connections
            served.finish()
            served.close_when_sent()  # as if its time for a last request were over
            reply = send()
            with pytest.raises(Unsent):
                await reply
            assert server.store.last == 0
            await server.stop()

    asyncio.run(send_too_late())
