"""Redis without a server: marram.redis(), redis_async(), redis_url() and `marram run`."""

from __future__ import annotations

import asyncio
import json
import os
import pickle
import select
import shutil
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

import marram
from marram.adapters.docket import connection_pool
from marram.cli.run import run_program
from marram.shared import keepalive as keeper
from tests.api.client.faces import wait_ended
from tests.machine import is_alive
from tests.polling import until
from tests.server.serving import DEADLINE_S

STORE: dict[str, Any] = {"linger": 0.1, "durability": "interval"}
EVICTING: dict[str, Any] = {"linger": 0.1, "max_bytes": 1 << 30, "eviction": "lru"}


def kill_owner(client: redis.Redis) -> None:
    pid = client.info("server")["process_id"]
    os.kill(pid, signal.SIGKILL)
    until(lambda: not is_alive(pid))


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """A directory that has an owner throughout."""
    path = tmp_path_factory.mktemp("redis") / "data"
    with marram.redis(path, store=STORE) as client:
        client.ping()
        yield path


@pytest.fixture(scope="module")
def evicting(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The same, with an owner at which CONFIG SET may choose any eviction."""
    path = tmp_path_factory.mktemp("redis") / "data"
    with marram.redis(path, store=EVICTING) as client:
        client.ping()
        yield path


@pytest.mark.slow
def test_clients_and_handles_share_the_directory(data: Path) -> None:
    async def increment() -> int:
        async with marram.redis_async(data, store=STORE, single_connection_client=True) as client:
            return await client.incr("n")

    with marram.redis(
        data, store=STORE, decode_responses=True, single_connection_client=True
    ) as client:
        assert isinstance(client, redis.Redis)
        assert client.connection is not None
        assert client.connection.socket_timeout is None
        assert client.incr("n") == 1
        assert asyncio.run(increment()) == 2
        with marram.open(data, shared=True, **STORE) as db:
            assert db.increment(b"n") == 3
        assert client.get("n") == "3"


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_client_works_after_fork_and_after_pickling(data: Path) -> None:
    with marram.redis(data, store=STORE, db=3, decode_responses=True) as client:
        client.rpush("from", "parent")
        if not (pid := os.fork()):
            try:
                client.rpush("from", "child")
            finally:
                os._exit(0)
        os.waitpid(pid, 0)
        with pickle.loads(pickle.dumps(client)) as copy:
            assert copy.lrange("from", 0, -1) == ["parent", "child"]


def test_an_option_that_differs_from_the_stores_is_refused(data: Path) -> None:
    differs = "is shared with durability='interval' now"
    with pytest.raises(redis.ConnectionError, match=differs):
        marram.redis(data, store={"durability": "sync"}).ping()
    with pytest.raises(marram.InvalidArgument, match=differs):
        marram.redis_url(data, store={"durability": "sync"})


def test_an_option_agrees_with_the_stores_however_it_is_written(data: Path) -> None:
    size = f"{marram.Options().max_value_bytes >> 10}kb"
    for store in ({"compression": "auto"}, {"max_value_bytes": size}):
        with marram.redis(data, store=STORE | store) as client:
            assert client.ping()


def test_dockets_url_names_a_directory(data: Path) -> None:
    async def write() -> None:
        pool = connection_pool(f"marram://{data}?db=5&durability=interval", socket_timeout=None)
        await redis.asyncio.Redis(connection_pool=pool).set("from", "docket")
        await pool.aclose()

    asyncio.run(write())
    with marram.redis(data, store=STORE, db=5) as client:
        assert client.get("from") == b"docket"
    with pytest.raises(marram.InvalidArgument, match="marram:///absolute/path"):
        connection_pool("marram://data")


@pytest.mark.parametrize(
    ("policy", "limit", "refuses"),
    [("allkeys-lru", 10**9, True), ("allkeys-lru", 0, False), ("volatile-lru", 10**9, False)],
)
def test_docket_refuses_a_store_that_evicts_its_tasks(
    evicting: Path, policy: str, limit: int, refuses: bool
) -> None:
    async def ping(**options: Any) -> None:
        pool = connection_pool(f"marram://{evicting}?max_bytes=1gb&eviction=lru", **options)
        refusal = pytest.raises(marram.InvalidArgument, match="tasks are not written")
        # The second command must not find the refused connection in the pool.
        for _ in range(2):
            with refusal if refuses else nullcontext():
                assert await redis.asyncio.Redis(connection_pool=pool).ping()
        await pool.aclose()

    with marram.redis(evicting, store=EVICTING) as client:
        client.config_set("maxmemory", limit, "maxmemory-policy", policy)
        asyncio.run(ping(protocol=2))
        asyncio.run(ping(protocol=3, decode_responses=True))


def test_config_set_turns_on_no_eviction_that_the_programs_have_not_agreed_to(data: Path) -> None:
    refused = partial(pytest.raises, redis.ResponseError, match='"eviction": "(volatile-)?lru"')
    with marram.redis(data, store=STORE) as client:
        before = client.config_get("maxmemory*")
        with refused():
            client.config_set("maxmemory", "1gb", "maxmemory-policy", "allkeys-lru")
        assert client.config_get("maxmemory*") == before
        # Neither half evicts by itself.
        client.config_set("maxmemory-policy", "volatile-lru")
        with refused():
            client.config_set("max_bytes", "1gb")
        client.config_set("maxmemory-policy", "noeviction", "maxmemory", "1gb")
        with refused():
            client.config_set("eviction", "lru")
        client.config_set("maxmemory", 0)


def test_bad_arguments_are_refused_before_anything_is_created(tmp_path: Path) -> None:
    path = tmp_path / "data"
    calls: dict[str, Callable[[], object]] = {
        "host is for servers": lambda: marram.redis(path, host="localhost"),
        "not a URL": lambda: marram.redis_async("redis://localhost"),
        "did you mean 'durability'": lambda: marram.redis(path, store={"durabilty": "none"}),
        "store must be a dict": lambda: marram.redis(path, store="sync"),  # type: ignore[arg-type]
        "'redis', 'celery', 'limits'": lambda: marram.redis_url(path, form="rq"),  # type: ignore[arg-type]
        "from 0 to 15": lambda: marram.redis_url(path, db=16),
    }
    for message, call in calls.items():
        with pytest.raises(marram.InvalidArgument, match=message):
            call()
    assert not path.exists()


def test_without_redis_py_the_extra_is_named(tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setitem(sys.modules, "redis", None)
    with pytest.raises(marram.Unsupported, match=r"marram\[redis\]"):
        marram.redis(tmp_path)


def test_a_star_import_leaves_the_module_redis_alone() -> None:
    assert "redis" not in marram.__all__
    assert "redis" in dir(marram)


@pytest.mark.slow
def test_a_client_takes_the_store_from_a_handle_and_replaces_a_killed_owner(tmp_path: Path) -> None:
    with marram.redis(tmp_path / "data", store={"durability": "interval"}) as client:
        with marram.open(tmp_path / "data", shared=True, **STORE) as db:  # it has the store itself
            db[b"k"] = b"v"
            assert client.append("k", "w") == 2
        kill_owner(client)
        assert client.get("k") == b"vw"
        assert client.config_get("appendfsync") == {"appendfsync": "everysec"}


@pytest.mark.slow
def test_idle_clients_do_not_notice_that_the_owner_is_replaced(tmp_path: Path) -> None:
    path = tmp_path / "data"

    async def main(pooled: redis.Redis, single: redis.Redis) -> None:
        async with (
            marram.redis_async(path, store=STORE) as aio,
            marram.redis_async(path, store=STORE, single_connection_client=True) as aio_single,
            marram.redis_async(path, store=STORE) as aio_piped,
        ):
            with pooled.pubsub() as news:
                news.subscribe("news")
                for _ in range(2):
                    assert news.get_message(timeout=DEADLINE_S)["type"] == "subscribe"
                    assert pooled.publish("news", "hello") == 1
                    assert news.get_message(timeout=DEADLINE_S)["data"] == b"hello"
                    single.incr("n")
                    await aio.incr("n")
                    await aio_single.incr("n")
                    await aio_piped.pipeline().incr("n").execute()
                    # The event loop does not run meanwhile, so it has not seen the owner's end.
                    kill_owner(pooled)
        assert pooled.get("n") == b"8"

    with (
        marram.redis(path, store=STORE) as pooled,
        marram.redis(path, store=STORE, single_connection_client=True) as single,
    ):
        asyncio.run(main(pooled, single))


def lose_the_reply_to(name: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    """Have the next request with this command run, and its connection end before the reply."""
    names = [name]

    def losing(send: Callable[..., Any]) -> Callable[..., Any]:
        def call(sock: socket.socket, data: Any, *more: Any) -> Any:
            text = b"".join(data) if isinstance(data, list) else bytes(data)
            sent = send(sock, data, *more)
            if names and b"\n%b\r" % name in text:
                names.clear()
                assert select.select([sock], [], [], DEADLINE_S)[0]
                sock.recv(1 << 16)
                sock.shutdown(socket.SHUT_RDWR)
            return sent

        return call

    for method in ("send", "sendall"):
        monkeypatch.setattr(socket.socket, method, losing(getattr(socket.socket, method)))
    # From Python 3.12 on, asyncio passes an iterator to sendmsg().
    sendmsg = losing(socket.socket.sendmsg)
    monkeypatch.setattr(socket.socket, "sendmsg", lambda sock, parts: sendmsg(sock, list(parts)))


WRITES: dict[str, Callable[[Any], Any]] = {
    "command": lambda client: client.incr("once"),
    "pipeline": lambda client: client.pipeline(transaction=False).incr("once").execute(),
    "watched": lambda client: client.transaction(lambda t: (t.multi(), t.incr("once")), "once"),
}


@pytest.mark.parametrize("write", WRITES.values(), ids=WRITES)
def test_a_write_whose_reply_is_lost_raises_and_is_not_repeated(
    data: Path, write: Callable[[Any], Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with marram.redis_async(data, store=STORE) as client:
            lose_the_reply_to(b"INCRBY", monkeypatch)
            with pytest.raises(redis.ConnectionError):
                await write(client)
            lose_the_reply_to(b"GET", monkeypatch)
            assert await client.get("once") == b"2"

    with marram.redis(data, store=STORE) as client:
        client.delete("once")
        lose_the_reply_to(b"INCRBY", monkeypatch)
        with pytest.raises(redis.ConnectionError):
            write(client)
        lose_the_reply_to(b"GET", monkeypatch)
        assert client.get("once") == b"1"
    asyncio.run(main())


@pytest.mark.slow
def test_a_url_refuses_no_client_while_a_killed_owner_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / ("long, & in need of escapes?" * 4)
    url = marram.redis_url(path, db=2, store=STORE)
    link = Path(url.removeprefix("unix://").removesuffix("/owner.sock?db=2"))
    may_start, launch_owner = threading.Event(), keeper.launch_owner
    monkeypatch.setattr(keeper, "launch_owner", lambda *a: may_start.wait() and launch_owner(*a))
    try:
        with redis.from_url(url, socket_timeout=None) as client:
            client.set("k", "v")
            kill_owner(client)
            with socket.socket(socket.AF_UNIX) as waiting:
                waiting.connect(f"{link}/owner.sock")
                waiting.sendall(b"PING\r\n")
                may_start.set()
                assert waiting.recv(100) == b"+PONG\r\n"
            assert client.get("k") == b"v"
            pid = client.info("server")["process_id"]
            assert client.client_kill_filter(skipme=True) == 1  # the keeper, which must reconnect
            until(lambda: len(client.client_list()) == 2)
            assert client.info("server")["process_id"] == pid
    finally:
        may_start.set()
        # The owner replaces a file of its own that is removed, so one pass may not be enough.
        until(lambda: shutil.rmtree(path, ignore_errors=True) or not path.exists())
        link.unlink()
    until(lambda: str(path) not in keeper._keepers)
    assert not path.exists()


DAEMON = """
import os, sys, marram
print(marram.redis_url(sys.argv[1], store={"linger": 0.1}), flush=True)
if not os.fork():
    os.closerange(3, 256)
    files = [open(os.devnull) for _ in range(20)]
    sys.stdin.read()
    print(all(file.read() == "" for file in files))
"""


@pytest.mark.slow
def test_a_forked_child_keeps_the_owner_when_its_parent_has_ended(tmp_path: Path) -> None:
    command = [sys.executable, "-W", "ignore", "-c", DAEMON, str(tmp_path / "d")]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as run:
        assert run.stdout is not None
        url = run.stdout.readline().strip()
        assert run.wait() == 0
        retry = redis.retry.Retry(redis.backoff.ConstantBackoff(0.02), 3000)
        with redis.from_url(url, retry=retry, socket_timeout=None) as client:
            client.set("k", "v")
            kill_owner(client)
            assert client.get("k") == b"v"
        assert run.communicate()[0] == "True\n"  # the keeper has closed none of its files


PROGRAM = """
import json, os, socket, sys
with socket.socket(socket.AF_UNIX) as sock:
    sock.connect(os.environ["REDIS_URL"].removeprefix("unix://").partition("?")[0])
    sock.sendall(b"INFO server\\r\\n")
    owner = int(sock.recv(9999).partition(b"process_id:")[2].split()[0])
print(json.dumps([os.getpid(), owner, dict(os.environ)]))
sys.exit(7)
"""


def test_run_becomes_the_program_and_gives_it_the_urls(data: Path) -> None:
    given = {"CELERY_BROKER_URL": "redis://127.0.0.1:1", "CELERY_RESULT_BACKEND": "django-db"}
    command = [sys.executable, "-m", "marram", "run", "--db", "1", str(data), "--"]
    command += [sys.executable, "-c", PROGRAM]
    with marram.redis(data, store=STORE) as client:
        before = {each["id"] for each in client.client_list()}
        with subprocess.Popen(command, env=os.environ | given, stdout=subprocess.PIPE) as program:
            pid, owner, environment = json.loads(program.communicate()[0])
        assert (pid, program.returncode) == (program.pid, 7)
        assert owner == client.info("server")["process_id"]
        # Its keeper ends with it.
        until(lambda: {each["id"] for each in client.client_list()} <= before)
    path = environment["REDIS_URL"].removeprefix("unix://").removesuffix("?db=1")
    assert os.path.samefile(path, data / "owner.sock")
    assert environment["CELERY_BROKER_URL"] == f"redis+socket://{path}?virtual_host=1"
    assert environment["RATELIMIT_STORAGE_URL"] == f"redis+unix://{path}?db=1"
    assert environment["CELERY_RESULT_BACKEND"] == "django-db"


def test_run_says_in_one_line_why_it_cannot(data: Path, capsys: pytest.CaptureFixture[str]) -> None:
    cases = [
        ([], 2, "name the program after --"),
        (["--what", "--", "false"], 2, "no such option: --what"),
        (["--", "no-such-program"], 127, "no-such-program: no such program"),
        (["--durability", "sync", "--", "false"], 2, "is shared with durability='interval' now"),
    ]
    for arguments, code, message in cases:
        assert run_program([str(data), *arguments]) == code
        (line,) = capsys.readouterr().err.splitlines()
        assert message in line


def test_a_connection_can_read_once_a_reply_is_in_its_socket_or_its_buffer(data: Path) -> None:
    with marram.redis(data, store=STORE) as client:
        connection = client.connection_pool.make_connection()
        connection.connect()
        assert not connection.can_read()
        connection.send_packed_command([b"ECHO first\r\nECHO second\r\n"])
        until(connection.can_read)
        assert connection.read_response() == b"first"
        assert connection.can_read()
        assert connection.read_response() == b"second"
        assert not connection.can_read()
        connection.disconnect()


@pytest.mark.slow
def test_the_link_of_a_url_comes_back_after_tmp_was_cleaned(tmp_path: Path) -> None:
    code = """
import marram, os, redis, sys, time
url = marram.redis_url(sys.argv[1], store={"linger": 0.1})
link = os.path.dirname(url.removeprefix("unix://"))
os.unlink(link)
while not os.path.islink(link):
    time.sleep(0.01)
assert redis.from_url(url).ping()
print(link)
"""
    command = [sys.executable, "-c", code, tmp_path / "needs a link"]
    link = subprocess.check_output(command, text=True, timeout=DEADLINE_S)
    os.unlink(link.strip())
    wait_ended(tmp_path / "needs a link")
