"""marram.testing: FakeServer and its clients."""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio

import marram
from marram.testing import (
    FakeAsyncRedis,
    FakeConnection,
    FakeRedis,
    FakeServer,
    FakeStrictRedis,
    aioredis,
    instance,
    redirected,
)
from tests.machine import needs_lua, not_on_windows
from tests.polling import until


def wait_for_blocked(client: redis.Redis) -> None:
    until(lambda: client.info("clients")["blocked_clients"])


@pytest.mark.parametrize("protocol", [2, 3])
@pytest.mark.parametrize("decodes", [False, True])
def test_the_shortcuts_give_what_redis_pys_own_code_does(protocol: int, decodes: bool) -> None:
    requests: list[tuple[Any, ...]] = [
        ("SET", "k", "ü\r\n"),
        ("GET", b"k"),
        ("GET", "missing"),
        ("SET", "empty", ""),
        ("GET", "empty"),
        ("SET", 1, 2.5),
        ("GET", memoryview(b"1")),
        ("DECR", "n"),
        ("SET", "large", "x" * 200_000),
        ("MGET", "large", "k"),
        ("OBJECT ENCODING", "n"),
        ("HSET", "h", "a", 1),
        ("HGETALL", "h"),
        ("GET", "h"),
        ("SET", "k", None),
        ("NOSUCH",),
        ("EVAL", "return redis.status_reply('OK')", 0),
    ]

    def outcomes(client: redis.Redis) -> list[Any]:
        found = []
        for request in requests:
            try:
                found.append(client.execute_command(*request))
            except redis.RedisError as error:
                found.append(repr(error))
        return found

    options: dict[str, Any] = {"protocol": protocol, "decode_responses": decodes}
    with redirected(FakeServer()):
        expected = outcomes(redis.Redis(**options))
    assert expected[1] == ("ü\r\n" if decodes else "ü\r\n".encode())
    assert outcomes(FakeRedis(**options)) == expected


def test_clients_share_a_server_as_with_fakeredis() -> None:
    server = FakeServer()
    FakeRedis(server=server).set("k", "given")
    FakeStrictRedis(host="a.invalid").set("k", "by address")
    pool = redis.ConnectionPool(connection_class=FakeConnection, host="a.invalid")
    assert FakeRedis(server=server, single_connection_client=True).get("k") == b"given"
    assert FakeRedis.from_url("rediss://a.invalid", server=server).get("k") == b"given"
    assert FakeRedis.from_url("redis://a.invalid:6379/0").get("k") == b"by address"
    assert redis.Redis(connection_pool=pool).get("k") == b"by address"
    assert FakeRedis(connection_pool=redis.ConnectionPool(host="a.invalid")).client().exists("k")
    assert not FakeRedis("a.invalid", 6380).exists("k")
    assert not FakeRedis().exists("k")
    assert asyncio.run(aioredis.FakeRedis(server=server).get("k")) == b"given"


@not_on_windows("it lists /dev/fd")
@needs_lua
def test_no_thread_or_descriptor_is_opened_and_the_log_is_not_kept() -> None:
    gc.collect()
    before = set(threading.enumerate()), set(os.listdir("/dev/fd"))
    server = FakeServer()
    client = FakeRedis(server=server)
    for n in range(200):
        client.set("k", bytes([n]) * 10_000)
    assert client.save()
    assert client.eval("return redis.call('STRLEN', 'k')", 0) == 10_000
    assert set(threading.enumerate()) <= before[0]
    assert set(os.listdir("/dev/fd")) <= before[1]
    assert sum(len(file.data) for file in server._started().env._files.values()) < 10_000


def test_advance_expires_keys_and_ends_blocked_commands() -> None:
    server = FakeServer(config={"notify-keyspace-events": "Ex"})
    client = FakeRedis(server=server, socket_timeout=None)
    events = client.pubsub(ignore_subscribe_messages=True)
    events.subscribe("__keyevent@0__:expired")
    client.set("k", "v", ex=timedelta(days=2))
    with ThreadPoolExecutor() as threads:
        popped = threads.submit(client.blpop, "list", timeout=86_400)
        wait_for_blocked(client)
        server.advance(timedelta(days=1))
        assert popped.result() is None
    assert 86_000 < client.ttl("k") <= 86_400
    assert client.time()[0] > time.time() + 86_000
    server.advance(86_400)
    assert next(events.listen())["data"] == b"k"
    for nonsense in (-1, float("nan"), 1e300, "1"):
        with pytest.raises(marram.InvalidArgument, match="from 0 seconds to 200 years"):
            server.advance(nonsense)  # type: ignore[arg-type]


@needs_lua
def test_advance_deletes_every_key_that_is_due() -> None:
    server = FakeServer()
    client = FakeRedis(server=server)
    client.eval("for n = 1, 3000 do redis.call('SET', n, '', 'EX', 9999) end", 0)
    server.advance(10_000)
    assert client.info("stats")["expired_keys"] == 3000


def test_the_server_follows_a_mocked_clock_both_ways(monkeypatch: pytest.MonkeyPatch) -> None:
    client = FakeRedis()
    for now in (4e9, 1e9, 253e9):
        monkeypatch.setattr(time, "time", lambda now=now: now)
        client.set("k", "v", exat=int(now) + 60)
        assert (client.time(), client.ttl("k")) == ((now, 0), 60)
        assert client.blpop("list", timeout=0.01) is None  # although time stands still
        monkeypatch.setattr(time, "time", lambda now=now: now + 61)
        assert client.dbsize() == 0


def test_threads_and_tasks_wake_each_other() -> None:
    server = FakeServer()
    client = FakeRedis(server=server, socket_timeout=None)
    async_client = FakeAsyncRedis(server=server, socket_timeout=None)

    async def answer() -> None:
        _, word = await async_client.blpop("questions")
        await async_client.rpush("answers", word + b"!")

    with ThreadPoolExecutor() as threads:
        for _ in range(2):  # each time in another event loop
            answered = threads.submit(asyncio.run, answer())
            wait_for_blocked(client)
            pipeline = client.pipeline(transaction=False)
            pipeline.rpush("questions", "hello").blpop("answers").exists("answers")
            assert pipeline.execute() == [1, (b"answers", b"hello!"), 0]
            answered.result()
        list(threads.map(lambda _: client.incr("n"), range(300)))
    assert client.get("n") == b"300"


def test_a_client_that_gave_up_takes_no_element() -> None:
    server = FakeServer()
    with pytest.raises(redis.TimeoutError):
        FakeRedis(server=server, socket_timeout=0.01).blpop("list")

    async def cancel() -> None:
        popped = asyncio.create_task(
            FakeAsyncRedis(server=server, socket_timeout=None).blpop("list")
        )
        await asyncio.to_thread(wait_for_blocked, client)
        popped.cancel()
        await asyncio.wait([popped])

    client = FakeRedis(server=server)
    asyncio.run(cancel())
    client.rpush("list", "a")
    assert client.llen("list") == 1


def test_an_outage_closes_connections_and_keeps_the_data() -> None:
    server = FakeServer()
    client = FakeRedis(server=server, socket_timeout=None)
    client.set("k", "v")
    with ThreadPoolExecutor() as threads:
        popped = threads.submit(client.blpop, "list")
        wait_for_blocked(client)
        server.connected = False
        assert isinstance(popped.exception(), redis.ConnectionError)
    for call in (client.ping, lambda: asyncio.run(FakeAsyncRedis(server=server).ping())):
        with pytest.raises(redis.ConnectionError, match="FakeServer is disconnected"):
            call()
    server.connected = True
    assert client.get("k") == b"v"


def test_a_password_counts_only_if_the_server_has_one() -> None:
    for protocol in (2, 3):
        assert FakeRedis(password="any", protocol=protocol).ping()
        assert FakeRedis(username="app", password="any", protocol=protocol).ping()
        server = FakeServer(config={b"requirepass": b"secret"})
        assert FakeRedis(server=server, password="secret", protocol=protocol).ping()
        with pytest.raises(redis.AuthenticationError):
            FakeRedis(server=server, password="any", protocol=protocol).ping()
    with pytest.raises(marram.InvalidArgument, match=r"config: .*nonsense"):
        FakeServer(config={"nonsense": 1})


LIBRARY = "#!lua name=lib\nredis.register_function('f', function() return 1 end)"


@pytest.mark.slow
def test_nothing_of_a_server_shows_in_the_next() -> None:
    def state(client: redis.Redis) -> list[Any]:
        commands = set(client.info("commandstats")) - {"cmdstat_hello", "cmdstat_client|setinfo"}
        return [
            commands,
            client.info("keyspace"),
            client.script_exists(sha),
            client.function_list(),
            client.pubsub_channels(),
            len(client.client_list()),
            client.time()[0] > time.time() + 9,
            client.set("k", "v"),
            client.config_get("maxmemory"),
            client.acl_users(),
        ]

    sha = FakeRedis().script_load("return 1")
    instance._used.clear()
    expected, server = state(FakeRedis()), FakeServer()
    subscriber = FakeRedis(server=server).pubsub()
    uses: list[tuple[Callable[[redis.Redis], object], bool]] = [
        (lambda client: FakeRedis(server=server, db=9).hset("h", "a", 1), True),
        (lambda client: (client.script_load("return 1"), client.function_load(LIBRARY)), True),
        (lambda client: (subscriber.subscribe("news"), server.advance(1000)), True),
        (lambda client: client.client_pause(10**6), True),
        (lambda client: (client.config_set("maxmemory", 1), client.config_resetstat()), False),
        (lambda client: client.acl_setuser("app", enabled=True), False),
    ]
    for use, is_reused in uses:
        server.reset()
        use(FakeRedis(server=server))
        used = server._started()
        gc.collect()  # so that no other server is freed in between
        server.reset()
        assert (server._started() is used) == is_reused
        assert state(FakeRedis(server=server)) == expected


def test_a_server_that_is_freed_is_reused() -> None:
    gc.collect()
    client = FakeRedis()
    client.set("k", "v")
    used = client.connection_pool.connection_kwargs["server"]._started()
    del client
    gc.collect()
    server = FakeServer()
    assert server._started() is used
    assert FakeRedis(server=server).set("k", "w", nx=True)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
@not_on_windows("it forks")
def test_a_forked_child_has_a_copy() -> None:
    client = FakeRedis()
    client.set("n", 41)
    if not (pid := os.fork()):
        try:
            os._exit(client.incr("n"))
        finally:
            os._exit(0)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 42
    assert client.get("n") == b"41"


def test_a_redirect_takes_every_kind_of_client(tmp_path: Path) -> None:
    urls = ["redis://a.invalid", "rediss://app:secret@b.invalid:1", f"unix://{tmp_path}/none"]
    clients = [*map(redis.from_url, urls), marram.redis(tmp_path / "data")]
    async_clients = [*map(redis.asyncio.from_url, urls), marram.redis_async(tmp_path / "data")]
    for _ in range(2):  # the same clients, as in the next test
        with redirected(FakeServer()) as server:
            counts = [client.incr("n") for client in clients]
            counts += [asyncio.run(client.incr("n")) for client in async_clients]
            assert counts == list(range(1, 9))
            assert FakeRedis(server=server).get("n") == b"8"
            assert FakeRedis().get("n") is None
    with pytest.raises(pytest.fail.Exception, match="the network was used"):
        clients[0].ping()


def test_a_redirect_closes_a_connection_that_was_open(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_handshake(connection: Any) -> None:
        connection._parser.on_connect(connection)

    ours, real_server = socket.socketpair()
    with ours, real_server, monkeypatch.context() as patch:
        patch.setattr(redis.Connection, "_connect", lambda _: ours)
        client = redis.Redis(
            "a.invalid", protocol=2, redis_connect_func=no_handshake, single_connection_client=True
        )
        with redirected(FakeServer()):
            assert client.flushall()
        assert real_server.recv(100) == b""


@pytest.mark.slow
def test_aioredis_is_there_without_an_import_of_its_own() -> None:
    program = "import marram.testing as fakeredis; print(fakeredis.aioredis.FakeRedis.__name__)"
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "FakeAsyncRedis\n"


def test_after_reset_a_single_connection_fails_once_and_then_reconnects() -> None:
    server = FakeServer()
    client = FakeRedis(server=server, single_connection_client=True)
    client.set("k", "v")
    server.reset()
    with pytest.raises(redis.ConnectionError):
        client.get("k")
    assert client.get("k") is None
