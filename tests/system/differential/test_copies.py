"""Data goes from marram to Redis and back whole: by RDB files, MIGRATE and `marram import`."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from marram import Unsupported
from marram import connect as connect_handle
from marram.foundation.protocol.replies import ErrorReply, Simple
from tests.cli.redis_process import redis_process
from tests.cli.running import Cli
from tests.ports import free_port
from tests.server.serving import Running
from tests.system.differential.redis_oracle import MISSING, Connection, connect, redis_server
from tests.system.differential.servers import serving
from tests.system.e2e.cluster import until

pytestmark = [
    pytest.mark.redis,
    pytest.mark.skipif(
        MISSING or shutil.which("redis-cli") is None, reason="Redis and its tools are not installed"
    ),
]

LIBRARY = b"#!lua name=mine\nredis.register_function('one', function() return 1 end)"
FILL = """
SET text hello EX 5000;SET number -70000;SET long {long};SET gone x PX 1;HSET hash f 1 g two
RPUSH list a 1 {long} -5;SADD set a 300 b;SADD integers 1 2 70000;ZADD zset 1.5 a -inf b 3 c
EXPIRE hash 6000;XADD stream 1-1 f v;XADD stream 1-2 f v g 5
XADD stream 7-0 x {long};XDEL stream 1-2
XGROUP CREATE stream group 0;XGROUP CREATE stream idle $;XGROUP CREATECONSUMER stream group bob
XREADGROUP GROUP group ann COUNT 1 STREAMS stream >;XADD empty 1-1 f v;XDEL empty 1-1
SELECT 3;SET elsewhere 1;SELECT 0
"""
QUESTIONS = """
GET text;GET number;GET long;EXISTS gone;HGETALL hash;LRANGE list 0 -1;SMEMBERS integers
ZRANGE zset 0 -1 WITHSCORES;XRANGE stream - +;XINFO GROUPS stream;XPENDING stream group
XLEN empty;DBSIZE;FCALL one 0;SELECT 3;GET elsewhere;SELECT 0;SISMEMBER set 300;SCARD set
"""


def said(text: str) -> list[list[bytes]]:
    """The commands of a text."""
    lines = text.replace("\n", ";").split(";")
    return [[b"x" * 5000 if w == "{long}" else w.encode() for w in s.split()] for s in lines if s]


def answers(server: Connection, questions: str = QUESTIONS) -> list[Any]:
    """What it has, and whether deadlines came along."""
    ttls = [4000 < server.ask(b"TTL", key) <= 6000 for key in (b"text", b"hash")]
    return [*server.ask_all(said(questions)), ttls]


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


@pytest.fixture(params=["memory", "lsm"])
def running(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Running]:
    with serving(tmp_path, engine=request.param) as running, connect(*running.address()) as marram:
        for reply in marram.ask_all([*said(FILL), [b"FUNCTION", b"LOAD", LIBRARY]]):
            assert not isinstance(reply, ErrorReply), reply
        yield running


def test_redis_loads_what_redis_cli_saved_of_marram(running: Running, tmp_path: Path) -> None:
    """redis-cli --rdb, redis-check-rdb, redis-server."""
    file, port = tmp_path / "dump.rdb", str(running.address()[1])
    for option in ("--functions-rdb", "--rdb"):
        subprocess.run(["redis-cli", "-p", port, option, file], check=True, capture_output=True)
        checked = subprocess.run(["redis-check-rdb", file], capture_output=True, check=True)
        assert b"Checksum OK" in checked.stdout
        assert (b"elsewhere" in file.read_bytes()) == (option == "--rdb")
    with redis_server(tmp_path) as redis, connect(*running.address()) as marram:
        assert answers(redis) == answers(marram)


def test_a_client_without_eof_support_gets_the_rdbs_length(running: Running) -> None:
    with connect(*running.address()) as marram:
        marram.send(b"SYNC")
        assert marram.rest().startswith(b"$")
    with connect(*running.address()) as marram:
        marram.ask(b"REPLCONF", b"listening-port", b"1")
        assert "redis-cli --rdb" in marram.ask(b"PSYNC", b"?", b"-1").text


def test_connect_says_that_a_redis_is_no_marram_server(tmp_path: Path) -> None:
    port = free_port()
    with redis_server(tmp_path, port=str(port)), pytest.raises(Unsupported, match="not a marram"):
        connect_handle(f"marram://127.0.0.1:{port}")


@pytest.mark.slow
def test_migrate_comes_from_a_node_of_a_redis_cluster(running: Running, tmp_path: Path) -> None:
    cluster = ("--cluster-enabled", "yes", "--cluster-port", str(free_port()))
    with redis_process(tmp_path, *cluster) as node, connect(*running.address()) as marram:
        node.client.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
        until(lambda: node.client.cluster("info")["cluster_state"] == "ok", "the cluster")
        node.client.set("moved", "v")
        node.client.migrate(*running.address(), "moved", 0, 20_000)
        assert marram.ask(b"GET", b"moved") == b"v"


def test_migrate_goes_to_redis_and_back(running: Running, tmp_path: Path) -> None:
    keys = [b"text", b"number", b"long", b"hash", b"list", b"set", b"integers", b"zset", b"stream"]
    questions = QUESTIONS.replace("FCALL one 0;SELECT 3;GET elsewhere;SELECT 0;", "")
    questions = questions.replace("XLEN empty;DBSIZE;", "")
    with redis_server(tmp_path) as redis, connect(*running.address()) as marram:
        before = answers(marram, questions)
        (_, there), here = redis.ask(b"CONFIG", b"GET", b"port"), b"%d" % running.address()[1]
        to_redis = [b"MIGRATE", b"127.0.0.1", there, b"", b"0", b"20000"]
        assert marram.ask(*to_redis, b"COPY", b"KEYS", *keys) == Simple("OK")
        assert answers(redis, questions) == before
        assert "BUSYKEY" in marram.ask(*to_redis, b"KEYS", *keys).text
        assert marram.ask(b"EXISTS", *keys) == len(keys)
        assert marram.ask(*to_redis, b"REPLACE", b"KEYS", *keys, b"no") == Simple("OK")
        assert marram.ask(b"EXISTS", *keys) == 0
        assert marram.ask(*to_redis, b"KEYS", *keys) == Simple("NOKEY")
        assert answers(redis, questions) == before
        for key in keys:
            to_marram = [b"MIGRATE", b"127.0.0.1", here, key, b"0", b"20000"]
            assert redis.ask(*to_marram) == Simple("OK")
        assert answers(marram, questions) == before
        nowhere = marram.ask(b"MIGRATE", b"127.0.0.1", b"1", b"text", b"0", b"20000")
        assert nowhere.code == "IOERR"
        assert marram.ask(b"EXISTS", b"text") == 1
        redis.ask(b"CONFIG", b"SET", b"requirepass", b"secret")
        again = [*to_redis, b"COPY", b"REPLACE"]
        for login in ([], [b"AUTH", b"wrong"]):
            refused = marram.ask(*again, *login, b"KEYS", b"text").text
            assert refused.startswith("ERR Target instance replied with error: ")
        for login in ([b"AUTH", b"secret"], [b"AUTH2", b"default", b"secret"]):
            assert marram.ask(*again, *login, b"KEYS", b"text") == Simple("OK")


@pytest.mark.parametrize("from_file", [False, True])
def test_marram_import_brings_everything(cli: Cli, tmp_path: Path, from_file: bool) -> None:
    """Also the groups of streams, with who has what."""
    (tmp_path / "redis").mkdir()
    with redis_server(tmp_path / "redis") as redis, serving(tmp_path) as running:
        redis.ask_all([*said(FILL), [b"FUNCTION", b"LOAD", LIBRARY]])
        redis.ask_all([[b"RPUSH", b"many", b"z" * 90] for _ in range(700)])  # packed by LZF
        redis.ask(b"SAVE")
        (_, port) = redis.ask(b"CONFIG", b"GET", b"port")
        source = tmp_path / "redis/dump.rdb" if from_file else f"redis://127.0.0.1:{port.decode()}"
        there = ":".join(map(str, running.address()))
        done = cli("import", source, "--connect", there)
        assert done.code == 1 and "but not the functions" in done.error
        assert cli.ok("import", source, "--connect", there, "--match", "text").startswith("OK")
        said_of_it = cli.ok("import", source, "--connect", there, "--skip-other-types")
        assert "12 keys copied" in said_of_it
        assert "Libraries of functions (1)" in said_of_it
        with connect(*running.address()) as marram:
            marram.ask(b"FUNCTION", b"LOAD", LIBRARY)
            questions = QUESTIONS + "LRANGE many 0 -1"
            assert answers(marram, questions) == answers(redis, questions)
        if from_file:
            damaged = source.read_bytes()
            source.write_bytes(damaged[: len(damaged) // 2])
            assert "damaged at byte" in cli("import", source, "--connect", there).error
