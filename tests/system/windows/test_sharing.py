"""A shared directory on Windows: its secrets, the end of its owner, and killed processes."""

from __future__ import annotations

import asyncio
import ctypes
import os
import re
import select
import shutil
import socket
import subprocess
import sys
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import marram
from marram.diskcache import Cache
from marram.foundation.env import processes
from marram.foundation.env.greeting import GREETING_BYTES, SECRET_BYTES
from marram.foundation.env.windows import access
from marram.foundation.protocol.replies import CLOSING_PUSH
from marram.foundation.protocol.resp import encode
from marram.server.app import Server
from marram.server.listeners.loopback import STRANGERS_MAX
from marram.shared.owner import LOG_MAX
from marram.shared.sharing import Sharing
from tests.api.client.faces import LoopThread, visit
from tests.machine import is_alive
from tests.server.serving import DEADLINE_S, config_for
from tests.shared.test_moves import program
from tests.shared.test_processes import kill, owner_of, until

SOCKET = "owner.sock"
IS_WINE = hasattr(ctypes.WinDLL("ntdll"), "wine_get_version")
RESET_S = 2.0  # for the system to end a killed process's connections


def test_the_first_example_of_the_readme_prints_what_it_says(tmp_path):
    readme = (Path(__file__).parents[3] / "README.md").read_text("utf-8")
    code = readme.partition("```python\n")[2].partition("```")[0]
    printed = subprocess.check_output([sys.executable, "-c", code], cwd=tmp_path, text=True)
    assert printed.splitlines() == re.findall(r"print\(.*  # (.*)", code) != []


# -- secrets, and resets ---------------------------------------------------------------------------


@pytest.fixture
def served(tmp_path):
    """A server on the owner.sock of tmp_path, its address, and a function that stops it."""
    loop = LoopThread()
    with processes.listen(str(tmp_path), SOCKET) as listener:
        with listener.socket() as sock:
            address = sock.getsockname()
        server = Server(config_for(tmp_path), local=listener)
        loop.run(server.start())
        yield server, address, lambda: loop.run(server.stop())
        loop.run(server.stop())
        loop.run(server.wait_for_local_clients())
    loop.stop()


def admitted_to(path):
    """The users and groups that a file's access control list admits, as SDDL names them."""
    security, dacl = ctypes.WinDLL("advapi32"), 4
    room, size, text = ctypes.create_string_buffer(4096), ctypes.c_ulong(), ctypes.c_wchar_p()
    assert security.GetFileSecurityW(str(path), dacl, room, len(room), ctypes.byref(size))
    to_text = security.ConvertSecurityDescriptorToStringSecurityDescriptorW
    assert to_text(room, 1, dacl, ctypes.byref(text), None)
    return set(re.findall(r"\(A;[^)]*;([^;)]+)\)", text.value))


def rest_of(sock):
    with suppress(ConnectionError), sock.makefile("rb") as file:
        return file.read()
    return b""


def test_a_connection_without_the_secret_gets_no_byte_and_runs_no_command(served):
    server, address, _ = served
    assert address[0] == "127.0.0.1"
    with socket.create_connection(address, DEADLINE_S) as stranger:
        stranger.sendall(b"SET k v\r\n" * GREETING_BYTES)
        assert rest_of(stranger) == b""
    assert (server.store.last, server.clients.accepted) == (0, 0)


def test_silent_connections_are_few_and_keep_no_client_out(served, tmp_path):
    server, address, _ = served
    with ExitStack() as opened:
        strangers = [
            opened.enter_context(socket.create_connection(address, DEADLINE_S))
            for _ in range(STRANGERS_MAX)
        ]
        with processes.reach(str(tmp_path), SOCKET) as client:
            client.sendall(b"PING\r\n")
            assert processes.first_reply(client, 100) == b"+PONG\r\n"
            assert [each.pid for each in server.clients.connections] == [os.getpid()]
        assert rest_of(strangers[0]) == b""


def test_a_client_takes_no_reply_from_a_listener_without_the_secret(tmp_path):
    with (
        processes.listen(str(tmp_path), SOCKET) as listener,
        listener.socket() as sock,
        processes.reach(str(tmp_path), SOCKET) as client,
        sock.accept()[0] as accepted,
    ):
        accepted.sendall(accepted.recv(SECRET_BYTES) + b"+PONG\r\n")
        with pytest.raises(ConnectionError):
            processes.first_reply(client, 100)


def test_the_port_of_a_dead_owner_is_not_tried(tmp_path):
    with processes.listen(str(tmp_path), SOCKET) as listener, listener.socket():
        listener.close()  # the copy goes on listening, as another program might
        assert processes.reach(str(tmp_path), SOCKET) is None


def test_the_secrets_file_does_not_keep_the_access_list_of_an_earlier_one(tmp_path):
    (tmp_path / SOCKET).touch()
    assert admitted_to(tmp_path / SOCKET) - {"SY", access.user()}
    with processes.listen(str(tmp_path), SOCKET):
        assert admitted_to(tmp_path / SOCKET) - {"SY"} == {access.user()}  # Wine adds the system


def test_another_users_file_is_not_believed(tmp_path, monkeypatch):
    with processes.listen(str(tmp_path), SOCKET):
        monkeypatch.setattr(access, "user", lambda: "S-1-5-21-1-2-3-4")
        with pytest.raises(marram.Locked, match="another user"):
            processes.reach(str(tmp_path), SOCKET)


def test_sharing_is_refused_on_a_file_system_without_access_lists(data, monkeypatch):
    monkeypatch.setattr(access, "is_enforced", lambda _: False)
    program = """import sys, marram
from marram.foundation.env.windows import access
access.is_enforced = lambda _: False
marram.open(sys.argv[1], shared=True)"""
    with marram.open(data, shared=True) as db:  # a lone process needs no socket
        second = subprocess.run(
            [sys.executable, "-c", program, data], capture_output=True, check=False
        )
        assert b"UnsupportedSystem" in second.stderr
        assert b"Put it on NTFS" in second.stderr
        assert not (data / SOCKET).exists()
        db[b"k"] = b"v"


def test_a_request_after_the_owners_stop_causes_no_reset(served, tmp_path):
    server, _, stop = served
    with processes.reach(str(tmp_path), SOCKET) as client:
        client.sendall(b"HELLO 3\r\n")
        assert processes.first_reply(client, 1)
        stop()
        client.sendall(b"SET k v\r\n" * 1_000_000)  # more than the buffers take
        assert rest_of(client).endswith(encode(CLOSING_PUSH, 3))
    assert server.store.last == 0


@pytest.mark.parametrize("loop", [asyncio.ProactorEventLoop, asyncio.SelectorEventLoop])
def test_a_write_on_an_idle_connection_goes_to_the_next_owner(data, loop):
    async def main():
        async with marram.open_async(data, shared=True) as db:
            with visit(data) as visitor:
                assert (await db.increment(b"n"), db.blocking.increment(b"n")) == (1, 2)
                owner = owner_of(data)
                visitor.sendall(b"SHUTDOWN\r\n")
                until(lambda: not is_alive(owner))  # the loop does not run meanwhile
            assert await asyncio.gather(
                db.increment(b"n"), asyncio.to_thread(db.blocking.increment, b"m")
            ) == [3, 1]

    def tick():  # in case Wine loses a wake-up: see tests/conftest.py
        runner.get_loop().call_later(0.1, tick)

    with asyncio.Runner(loop_factory=loop) as runner:
        tick()
        runner.run(main())


# -- the last close() ------------------------------------------------------------------------------


def test_only_the_last_close_ends_the_owner_and_the_directory_can_then_be_removed(data):
    with marram.redis(data) as client:
        with marram.open(data, shared=True) as db:
            assert client.eval("return redis.call('INCR', 'n')", 0) == 1
            assert db[b"n"] == b"1"
            owner = owner_of(data)
        assert client.info()["process_id"] == owner
    shutil.rmtree(data)
    until(lambda: not is_alive(owner))


def test_the_last_close_ends_an_owner_that_is_still_starting(data):
    with marram.open(data, shared=True):
        processes.reach(str(data), SOCKET).close()  # a visitor that gives up
        until(lambda: processes.is_log_held(str(data / "owner.log")))
    assert not processes.is_log_held(str(data / "owner.log"))
    assert not (data / SOCKET).exists()
    shutil.rmtree(data)


def test_a_path_may_have_the_prefix_for_long_paths(data):
    path = rf"\\?\{data}"
    with marram.open(path, shared=True) as db, marram.redis(path) as client:
        assert (client.incr("n"), db[b"n"]) == (1, b"1")
    assert not (data / SOCKET).exists()
    shutil.rmtree(data)


def test_the_close_of_a_cache_ends_the_owner(data):
    code = "import sys; from marram.diskcache import Cache; Cache(sys.argv[1]).incr('n')"
    with Cache(data) as cache:
        subprocess.run([sys.executable, "-c", code, data], check=True)
        assert cache["n"] == 1
    shutil.rmtree(data)


def test_the_close_of_an_asynchronous_client_ends_the_owner(data):
    async def main():
        async with marram.redis_async(data) as client:
            assert await client.incr("n") == 1

    asyncio.run(main())
    shutil.rmtree(data)


def test_an_owner_lingers_if_that_was_asked_for_and_keeps_its_log_short(data):
    with marram.redis(data, store={"linger": 600}) as client:
        owner = client.info()["process_id"]
    assert owner_of(data) == owner
    with (data / "owner.log").open("ab") as log:
        log.write(b"old\n" * LOG_MAX + b"newest\n")
    until(lambda: 0 < (data / "owner.log").stat().st_size < LOG_MAX)
    kill(owner)


# -- killed processes ------------------------------------------------------------------------------

COUNTS = """
import marram, os, sys
db = marram.open(sys.argv[1], engine=sys.argv[2], durability=sys.argv[3])
while True:
    os.write(1, b"%d\\n" % db.increment(b"n"))
"""


@pytest.mark.parametrize(("engine", "durability"), [("memory", "sync"), ("lsm", "none")])
def test_p1_p5_a_killed_process_loses_no_acknowledged_write_and_frees_its_store(
    data, engine, durability
):
    command = [sys.executable, "-c", COUNTS, data, engine, durability]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as writer:
        try:
            lines = [writer.stdout.readline() for _ in range(50)]
            with pytest.raises(marram.Locked, match=f"pid {writer.pid}"):
                marram.open(data)
        finally:
            writer.kill()
        acknowledged = max(map(int, [*lines, *writer.stdout]))
    with marram.open(data) as db:
        assert int(db[b"n"]) - acknowledged in (0, 1)


@pytest.fixture
def connections(monkeypatch):
    """The sockets that this process's shared handles have connected, oldest first."""
    made, connect = [], Sharing.connect

    def recording(sharing):
        made.append(sock := connect(sharing))
        return sock

    monkeypatch.setattr(Sharing, "connect", recording)
    return made


def wait_until_dropped(sock):
    """Return when a busy client has closed this connection to an owner that was killed.

    If a process is killed during a call on sockets, Wine 8 may keep them open for ever. This ends
    such a connection, as Windows would have. One that has ended is left for the client to notice.
    """
    overdue = time.monotonic() + RESET_S

    def is_dropped():
        with suppress(OSError, ValueError):  # the client has closed it meanwhile
            if IS_WINE and time.monotonic() > overdue and not select.select([sock], [], [], 0)[0]:
                sock.shutdown(socket.SHUT_RDWR)  # which does not wake a recv() that waits
                ctypes.WinDLL("kernel32").CancelIoEx(ctypes.c_void_p(sock.fileno()), None)
        return sock.fileno() == -1

    until(is_dropped)


def test_p1_a_killed_owner_is_replaced_and_has_lost_no_acknowledged_write(data, connections):
    counts, ends = [], threading.Event()

    def count():
        while not ends.wait(0.005):
            with suppress(marram.OutcomeUnknown):
                counts.append(db.increment(b"n"))

    def go_on():
        seen = len(counts)
        until(lambda: len(counts) > seen + 10)

    with marram.open(data, shared=True) as db, visit(data):
        (thread := threading.Thread(target=count, daemon=True)).start()
        try:
            go_on()
            in_use = connections[-1]
            assert in_use.fileno() != -1
            kill(owner_of(data))
            wait_until_dropped(in_use)
            go_on()
        finally:
            ends.set()
            thread.join(DEADLINE_S)
    assert not thread.is_alive()
    assert counts == sorted(set(counts))


WORKS = """
import signal
def answer(job):
    db.queue("answers").put(job.value + 1)
    if job.value == 2:
        signal.raise_signal(signal.SIGBREAK)
print(flush=True)
marram.Worker({db.queue("questions"): answer}).run()
db.close()
"""


def test_the_workers_of_two_processes_wake_each_other_and_stop_at_ctrl_break(data):
    answers = []

    async def main():
        async def ask_again(job):
            answers.append(job.value)
            if job.value < 3:
                await db.queue("questions").put(job.value)
            else:
                worker.stop()

        async with marram.open_async(data, shared=True) as db:
            await db.queue("questions").put(0)
            worker = marram.AsyncWorker({db.queue("answers"): ask_again})
            await worker.run()

    with program(data, WORKS) as other:
        asyncio.run(main())
        assert other.wait(3 * DEADLINE_S) == 0
    assert answers == [1, 2, 3]
