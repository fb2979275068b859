"""What a shared directory says to those who cannot have it, and where it may be."""

from __future__ import annotations

import asyncio
import errno
import os
import signal
import time
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import marram
from marram.cli.app import describe
from marram.foundation.env import processes
from marram.foundation.env.polling import wait_readable
from marram.foundation.protocol.replies import OK
from marram.server.app import Server
from marram.server.listeners import local
from marram.shared import connect as place
from marram.shared.connect import decode_error, encode_error
from tests.api.client.faces import open_shared, wait_ended
from tests.machine import state_of
from tests.server.serving import config_for, serving
from tests.shared.test_processes import owner_of


def shared(directory: Path, **options: Any) -> marram.RemoteDB:
    return marram.open(directory / "data", shared=True, linger=0.1, **options)


@pytest.mark.slow
def test_a_directory_that_is_in_use_raises_an_error_with_the_remedy(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data"):
        with pytest.raises(marram.Locked, match="let every process open it with shared=True") as e:
            shared(tmp_path)
        assert e.value.owner_pid == os.getpid()
        with pytest.raises(marram.Locked, match=r"this process, .*; use the handle that has it"):
            marram.open(tmp_path / "data")
    with open_shared(tmp_path):
        with pytest.raises(marram.Locked, match=r"open it with shared=True$") as e:
            marram.open(tmp_path / "data")
        assert describe(e.value).endswith(f"redis-cli -s {tmp_path}/data/owner.sock")
    with serving(tmp_path), pytest.raises(marram.Locked, match=r"serves it at resp=.*connect\(\)"):
        shared(tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("rules", [b">secret", b"off -@all", b"resetkeys ~elsewhere:*"])
def test_a_former_servers_users_keep_no_process_out(tmp_path: Path, rules: bytes) -> None:
    with serving(tmp_path) as running, running.connect() as client:
        assert client.ask(b"ACL", b"SETUSER", b"default", *rules.split()) == OK
    with open_shared(tmp_path) as db:
        db.put(b"key", b"value")
        assert db.get(b"key") == b"value"


@pytest.mark.slow
def test_a_stopped_owner_is_named_at_once(tmp_path: Path) -> None:
    with open_shared(tmp_path):
        pid = owner_of(tmp_path / "data")
        os.kill(pid, signal.SIGSTOP)
        try:
            while state_of(pid) != "T":  # kill() returns before the process has stopped
                time.sleep(0.001)
            for is_shared in (True, False):
                with pytest.raises(marram.Locked, match=f"stopped: .*`kill -CONT {pid}`"):
                    marram.open(tmp_path / "data", shared=is_shared)
        finally:
            os.kill(pid, signal.SIGCONT)


def test_a_stores_errors_are_raised_as_by_the_embedded_one(tmp_path: Path) -> None:
    with pytest.raises(marram.NotAStore, match="does not exist"):
        shared(tmp_path, create=False)
    with pytest.raises(marram.InvalidArgument, match="did you mean 'durability'"):
        shared(tmp_path, durabilty="none")
    with pytest.raises(marram.InvalidArgument, match="leave out shared"):
        shared(tmp_path, read_only=True)
    marram.open(tmp_path / "data").close()
    with pytest.raises(marram.InvalidArgument, match="lsm"):
        shared(tmp_path, engine="lsm")
    (tmp_path / "data" / "version").write_text("x\n")
    with pytest.raises(marram.Corruption) as caught:
        shared(tmp_path)
    assert caught.value.path == str(tmp_path / "data" / "version")


def test_errors_keep_their_attributes_across_processes() -> None:
    for error in (
        marram.Locked("in use", 7, "resp=1"),
        marram.Corruption("bad", "/a", 3),
        marram.InvalidArgument("no"),
        OSError(errno.ENOSPC, "full", "/a"),
        OSError("the bucket has not answered"),
    ):
        found = decode_error(encode_error(error))
        assert (type(found), str(found)) == (type(error), str(error))
        assert vars(found) == vars(error)


def test_starting_an_owner_closes_no_descriptor_of_another_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    others: list[processes.LockFile] = []

    def wait_until_ready(*_: object) -> None:
        """What other threads open meanwhile has the numbers that were closed before."""
        others.extend(processes.LockFile(f"{tmp_path}/{number}") for number in range(4))

    monkeypatch.setattr(place, "start_detached", lambda *about: None)
    monkeypatch.setattr(place, "wait_until_ready", wait_until_ready)
    place.OwnerConnector(str(tmp_path), {}, 1.0, 0)._start({})
    for other in others:
        assert other.take()  # else: bad file descriptor
        other.close()


@pytest.mark.slow
def test_a_path_may_be_longer_than_a_sockets_name(tmp_path: Path) -> None:
    with open_shared(tmp_path / ("d" * 150)) as db:
        db[b"k"] = b"v"
        assert db[b"k"] == b"v"


@pytest.mark.slow
def test_another_users_owner_is_not_trusted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with open_shared(tmp_path):
        monkeypatch.setattr(place, "peer_of", lambda sock: (1, 4242))
        with pytest.raises(marram.Locked, match="another user"):
            shared(tmp_path)


def test_another_users_client_is_cut_off(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(local, "peer_of", lambda sock: (1, 4242))

    async def ask() -> bytes:
        own = processes.listen(str(tmp_path), "s")
        server = Server(config_for(tmp_path), local=own)
        await server.start()
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "s"))
        writer.write(b"PING\r\n")
        try:
            return await reader.read()
        except ConnectionResetError:
            return b""
        finally:
            writer.close()
            await server.stop()

    assert asyncio.run(ask()) == b""


def test_a_directory_that_is_not_writable_says_what_to_do(tmp_path, monkeypatch):
    monkeypatch.setattr(place, "LockFile", Mock(side_effect=OSError(errno.EROFS, "read-only")))
    with pytest.raises(marram.ReadOnly, match="read_only=True"):
        shared(tmp_path)


def test_without_sockets_a_lone_process_works_and_a_second_one_is_told_why(tmp_path, monkeypatch):
    monkeypatch.setattr(place, "listen", Mock(side_effect=OSError(errno.EPERM, "no sockets")))
    with marram.open(tmp_path, shared=True) as db:
        monkeypatch.setattr("marram.shared.sharing._directories", {})  # as in another process
        with pytest.raises(marram.Unsupported, match=r"without Unix sockets.*marram serve"):
            marram.open(tmp_path, shared=True)
        assert db.increment(b"n") == 1


@pytest.mark.skipif(os.name == "nt", reason="its pipes are sockets")
def test_a_lone_process_works_in_a_test_suite_that_forbids_sockets(tmp_path, monkeypatch):
    monkeypatch.setattr("socket.socket", Mock(side_effect=RuntimeError("no sockets")))
    for number in (1, 2):
        with marram.open(tmp_path, shared=True) as db:
            assert db.increment(b"n") == number


def test_a_user_whom_the_owner_sends_away_is_told_why(tmp_path, monkeypatch):
    connector = place.OwnerConnector(str(tmp_path), {}, 1.0, 0)
    connector._reach, connector._is_answered = Mock(), lambda sock: False
    monkeypatch.setattr(place, "peer_of", lambda sock: (1, 61001))
    monkeypatch.setattr(place.system, "this_user", lambda: 61002)
    with pytest.raises(marram.Locked, match=r"another user \(uid 61001\)"):
        connector.connect()


def test_a_pipe_ends_at_once_although_gevent_puts_closing_off(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    with processes.pipe() as (reads, writes):
        with monkeypatch.context() as patched:
            patched.setattr(os, "close", lambda fd: None)
            writes.close()
        assert wait_readable([reads.fd], 0) == [reads.fd]


def test_the_owners_log_keeps_its_newest_lines(tmp_path: Path) -> None:
    path = tmp_path / "log"
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_APPEND)
    os.write(fd, b"".join(b"line %d\n" % n for n in range(1000)))
    processes.bound_log(10_000, fd)
    assert path.read_bytes().startswith(b"line 0\n")
    processes.bound_log(1000, fd)
    os.close(fd)
    lines = path.read_text().splitlines()
    assert lines[-1] == "line 999"
    assert 100 < len(lines) * 9 <= 500
    assert all(line.startswith("line ") for line in lines)


def test_asyncio_handles_share_a_directory_too(tmp_path: Path) -> None:
    async def main() -> None:
        opening = marram.open_async(tmp_path / "data", shared=True, linger=0.1)
        async with opening as db, marram.open_async(tmp_path / "data", shared=True) as other:
            await db.put(b"k", b"v")
            assert await other.get(b"k") == b"v"
            with pytest.raises(marram.InvalidArgument, match="not 'none'"):
                await marram.open_async(tmp_path / "data", shared=True, durability="none")

    asyncio.run(main())
    wait_ended(tmp_path / "data")


@pytest.mark.parametrize("step", ["peer_of", "owner_of", "stopped_owner", "_version_numbers"])
def test_a_connection_is_closed_if_the_directory_is_removed_while_it_is_checked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    def gone(*_: Any) -> None:
        raise FileNotFoundError

    reached, reach = [], place.reach
    with open_shared(tmp_path), monkeypatch.context() as patch:
        connector = place.OwnerConnector(str(tmp_path / "data"), {}, 1.0, 0)
        patch.setattr(place, "reach", lambda *at: reached.append(reach(*at)) or reached[-1])
        patch.setattr(place, step, gone)
        with pytest.raises(FileNotFoundError):
            connector.connect()
        left_open = [sock for sock in reached if sock.fileno() >= 0]
        for sock in left_open:
            sock.close()
    assert reached and not left_open
