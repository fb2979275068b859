"""python -m benchmarks.data_types: commands on all types, large strings, and scripts.

Beside redis-server or another peer, by the servers' processor time a request: that is fair also on
a machine that others use, and it is what a busy server runs out of. It includes checkpoints, and
the child that rewrites a peer's log. By default both sync their logs once a second.
--instructions counts those that the servers' own code takes, by valgrind: the same in each run, but
blind to what the kernel does, and to how long memory lets an instruction wait.

The servers take turns, command by command, on the same data, and ratios are computed per turn. The
data is rebuilt on both before the first row. For a row that removes elements, it is rebuilt before
each turn, so that it never runs out. Loading the data is not measured.

Linux alone, with redis-benchmark. Threading: the main thread; servers are processes.
"""

from __future__ import annotations

import hashlib
import subprocess
import sys
import tempfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from fnmatch import fnmatch
from statistics import median
from typing import Final, NamedTuple

import click

from benchmarks.instructions import Counter, Measure
from marram.lab.bench.comparisons.peers import FSYNC, peers
from marram.lab.bench.comparisons.resources import cpu_seconds, resident_bytes
from marram.lab.bench.programs import HOST, Marram, Program, Running

Words = tuple[str, ...]

_CLIENTS: Final = 50
_SMALL: Final = 10  # elements of a small collection
_KEYS: Final = 1000  # small collections of each type
_LARGE: Final = 100_000  # elements of a large one
_STRINGS_BYTES: Final = 20_000_000  # of all large strings in a row
_TURN_BYTES: Final = 200_000_000  # of large strings, sent or received in a turn
_ANY: Final = "__rand_int__"  # redis-benchmark's, 12 digits


class Row(NamedTuple):
    """A command to measure.

    any: how many different numbers _ANY stands for. takes: it takes an element of a large
    collection away. size: the command is SET or GET of strings of this many bytes.
    """

    name: str
    command: str
    any: int = _KEYS
    takes: bool = False
    size: int = 0


_UNLOCK: Final = """
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end
"""
_LOCK: Final = """
if not redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', 30000) then return 0 end
if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end
"""
_LIMIT: Final = """
local count = redis.call('incrby', KEYS[1], 1)
if count == 1 then redis.call('expire', KEYS[1], 60) end
return count
"""
_RANGE: Final = "return redis.call('lrange', KEYS[1], 0, -1)"


def _run(script: str, *words: str) -> str:
    """The command that runs a script."""
    return f"EVALSHA {hashlib.sha1(script.encode()).hexdigest()} 1 {' '.join(words)}"


ROWS: Final = (
    Row("get", f"GET s:{_ANY}"),
    Row("set", f"SET s:{_ANY} value"),
    Row("incr", f"INCR n:{_ANY}"),
    *[
        Row(f"{name}-{label}", name, _STRINGS_BYTES // size, size=size)
        for label, size in (("10kb", 10_000), ("100kb", 100_000), ("1mb", 1_000_000))
        for name in ("set", "get")
    ],
    Row("mget", "MGET " + " ".join([f"s:{_ANY}"] * 10)),
    Row("hset", f"HSET h:{_ANY} field:5 another"),
    Row("hget", f"HGET h:{_ANY} field:5"),
    Row("hmget", f"HMGET h:{_ANY} field:1 field:3 field:5 field:7 field:9"),
    Row("hgetall", f"HGETALL h:{_ANY}"),
    Row("hincrby", f"HINCRBY h:{_ANY} count 1"),
    Row("hset-large", f"HSET hash m:{_ANY} another", _LARGE),
    Row("hget-large", f"HGET hash m:{_ANY}", _LARGE),
    Row("lpush", "LPUSH list element"),
    Row("rpush", "RPUSH list element"),
    Row("lpop", "LPOP list", takes=True),
    Row("rpop", "RPOP list", takes=True),
    Row("lindex", f"LINDEX l:{_ANY} 5"),
    Row("lrange-10", f"LRANGE l:{_ANY} 0 -1"),
    Row("lrange-100", "LRANGE many 0 99"),
    Row("sadd", f"SADD set m:{_ANY}", 2 * _LARGE),
    Row("sismember", f"SISMEMBER set m:{_ANY}", _LARGE),
    Row("smembers", f"SMEMBERS e:{_ANY}"),
    Row("srandmember", "SRANDMEMBER set"),
    Row("srem", f"SREM set m:{_ANY}", _LARGE),
    Row("spop", "SPOP set", takes=True),
    Row("zadd", f"ZADD sorted {_ANY} m:{_ANY}", _LARGE),
    Row("zscore", f"ZSCORE sorted m:{_ANY}", _LARGE),
    Row("zincrby", f"ZINCRBY sorted 1 m:{_ANY}", _LARGE),
    Row("zrank", f"ZRANK sorted m:{_ANY}", _LARGE),
    Row("zrange", "ZRANGE sorted 50000 50009"),
    Row("zrange-scores", "ZRANGE sorted 50000 50009 WITHSCORES"),
    Row("zrangebyscore", f"ZRANGEBYSCORE sorted {_ANY} +inf LIMIT 0 10", _LARGE),
    Row("zrange-small", f"ZRANGE z:{_ANY} 0 -1"),
    Row("zpopmin", "ZPOPMIN sorted", takes=True),
    Row("xadd", "XADD stream * field value"),
    Row("xrange", "XRANGE stream - + COUNT 10"),
    Row("xread", "XREAD COUNT 10 STREAMS stream 0"),
    Row("xlen", "XLEN stream"),
    Row("script-unlock", _run(_UNLOCK, f"s:{_ANY}", "token")),  # which another one holds
    Row("script-lock", _run(_LOCK, f"free:{_ANY}", "token")),  # and unlock
    Row("script-limit", _run(_LIMIT, f"count:{_ANY}")),
    Row("script-lrange", _run(_RANGE, f"l:{_ANY}")),
)


def data() -> Iterator[Words]:
    """What the rows find there."""
    yield ("FLUSHALL",)
    for script in (_UNLOCK, _LOCK, _LIMIT, _RANGE):
        yield "SCRIPT", "LOAD", script
    numbers = range(_SMALL)
    for key in range(_KEYS):
        yield ("SET", f"s:{key:012}", "value")
        pairs = [word for n in numbers for word in (f"field:{n}", f"value:{n * key}")]
        yield ("HSET", f"h:{key:012}", *pairs)
        yield ("RPUSH", f"l:{key:012}", *[f"element:{n}" for n in numbers])
        yield ("SADD", f"e:{key:012}", *[f"member:{n}" for n in numbers])
        scores = [word for n in numbers for word in (f"{n * 1.5}", f"member:{n}")]
        yield ("ZADD", f"z:{key:012}", *scores)
    yield ("RPUSH", "many", *[f"element:{n}" for n in range(1000)])
    for name in ("hash", "set", "sorted"):
        yield from large(name)
    yield ("XADD", "stream", "*", "field", "value")


def large(key: str) -> Iterator[Words]:
    """The commands that rebuild a collection of _LARGE elements."""
    yield ("DEL", key)
    for first in range(0, _LARGE, 50):
        members = [f"m:{n:012}" for n in range(first, first + 50)]
        if key == "hash":
            yield ("HSET", key, *_by_turns(members, ["value"] * 50))
        elif key == "sorted":
            scores = [str(n * 7919 % _LARGE) for n in range(first, first + 50)]
            yield ("ZADD", key, *_by_turns(scores, members))
        else:
            yield ("SADD" if key == "set" else "RPUSH", key, *members)


MEMORY: Final = ("100,000 hashes of 10 fields", "a set of a million", "a sorted set of a million")


def filling(what: str) -> Iterator[Words]:
    """The commands that make one of MEMORY."""
    if what == MEMORY[0]:
        for key in range(100_000):
            fields = [f"field{n}" for n in range(10)]
            values = [f"value{key * 7919 % 99991:05}"] * 10
            yield ("HSET", f"h:{key:012}", *_by_turns(fields, values))
        return
    for first in range(0, 1_000_000, 50):
        numbers = [n * 7919 % 1_000_003 for n in range(first, first + 50)]
        members = [f"m:{n:012}" for n in numbers]
        if what == MEMORY[1]:
            yield ("SADD", "set", *members)
        else:
            yield ("ZADD", "sorted", *_by_turns([str(3 * n) for n in numbers], members))


def _by_turns(names: list[str], values: list[str]) -> list[str]:
    return [half for pair in zip(names, values, strict=True) for half in pair]


# -- measuring -------------------------------------------------------------------------------------


def load(server: Running, commands: Iterable[Words]) -> None:
    """Have a server run them all. Raises ClickException: it refuses one."""
    sent = b"".join(
        b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%b\r\n" % (len(w), w.encode()) for w in words)
        for words in commands
    )
    command = ["redis-cli", "-h", HOST, "-p", str(server.port), "--pipe"]
    done = subprocess.run(command, input=sent, capture_output=True, check=False)
    if done.returncode or b"errors: 0" not in done.stdout:
        raise click.ClickException(f"{server.name}: {done.stdout.decode()[-300:]}")


def cpu_us(server: Running, command: Sequence[str], requests: int) -> float:
    """Processor time of the server for one request."""
    before = cpu_seconds(server.pid)
    subprocess.run(command, capture_output=True, check=True)
    return (cpu_seconds(server.pid) - before) / requests * 1e6


def run_row(server: Running, row: Row, depth: int, requests: int, measure: Measure) -> float:
    """What measure() says of a row's requests, sent by redis-benchmark."""
    if row.takes:
        load(server, large(row.command.split()[1]))
    client = [
        "redis-benchmark", "-h", HOST, "-p", str(server.port), "-c", str(_CLIENTS),
        "-P", str(depth), "-r", str(row.any), "-q",
    ]  # fmt: skip
    if row.size:
        requests = min(requests, _TURN_BYTES // row.size)
        words = ["-n", str(requests), "-d", str(row.size), "-t", row.command]
        return measure(server, [*client, *words], requests)
    # A run of one round has the same cost for connecting, which is subtracted.
    short, long = (
        count * measure(server, [*client, "-n", str(count), *row.command.split()], count)
        for count in (_CLIENTS * depth, _CLIENTS * depth + requests)
    )
    return (long - short) / requests


def compare_speed(
    servers: Sequence[Running],
    rows: Sequence[Row],
    depth: int,
    turns: int,
    measure: Measure = cpu_us,
    requests: int = 0,
) -> None:
    """Print a table. requests: in a turn; 0 for what takes long enough to be timed."""
    requests = requests or (60_000 if depth > 1 else 15_000)
    for server in servers:
        load(server, data())
    for row in rows:
        if row.size and depth > 1:
            continue
        for server in servers if row.size else ():
            value = "x" * row.size
            load(server, (("SET", f"key:{key:012}", value) for key in range(row.any)))
        pairs = [
            [run_row(server, row, depth, requests, measure) for server in servers]
            for _ in range(turns)
        ]
        ours, theirs = (median(column) for column in zip(*pairs, strict=True))
        ratio = median(peer / own for own, peer in pairs)
        click.echo(f"{row.name:16} {depth:3} {ours:8.2f} {theirs:8.2f} {ratio:8.2f}")


def compare_memory(programs: Sequence[Program], directory: str) -> None:
    """Print how much larger each server's process is by a load."""
    for what in MEMORY:
        grown = []
        for program in programs:
            folder = tempfile.mkdtemp(dir=directory)
            with program.running(folder, "none") as server:
                before = resident_bytes(server.pid)
                load(server, filling(what))
                grown.append((resident_bytes(server.pid) - before) / 1e6)
        click.echo(f"{what:32} {grown[0]:8.0f} {grown[1]:8.0f} {grown[0] / grown[1]:8.2f}")


@click.command()
@click.option("--only", multiple=True, metavar="NAME", help="Rows, such as 'z*' [all].")
@click.option("--against", default="redis-server", metavar="NAME", help="The peer [redis-server].")
@click.option("--turns", default=3, help="Of each server [3].")
@click.option("--depth", multiple=True, type=int, default=(1, 16), help="Pipelined [1 and 16].")
@click.option("--memory/--no-memory", default=True, help="Measure memory, too.")
@click.option("--durability", type=click.Choice(list(FSYNC)), default="interval", help="[interval]")
@click.option("--instructions", is_flag=True, help="Count these, with valgrind.")
def main(
    only: tuple[str, ...], turns: int, depth: tuple[int, ...], memory: bool, durability: str,
    instructions: bool, against: str,
) -> None:  # fmt: skip
    """Compare with redis-server or valkey-server."""
    rows = [row for row in ROWS if not only or any(fnmatch(row.name, name) for name in only)]
    redis = next((peer for peer in peers()[0] if peer.name == against), None)
    if redis is None:
        raise click.ClickException(f"{against} is not installed")
    programs: list[Program] = [Marram(), redis]
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        unit, measure, requests = "processor us", cpu_us, 0
        if instructions:
            counter = Counter(tempfile.mkdtemp(dir=directory))
            programs = [
                Marram(python=counter.within(sys.executable, PYTHONHASHSEED="0")),
                type(redis)(redis.name, counter.within(redis.binary), *redis.options),
            ]
            unit, measure, requests, turns = "thousand instructions", counter.measure, 9600, 1
        click.echo(f"command        depth   marram     peer    ratio   ({unit} a request)")
        servers = [
            stack.enter_context(program.running(tempfile.mkdtemp(dir=directory), durability))
            for program in programs
        ]
        for one in depth if rows else ():
            compare_speed(servers, rows, one, turns, measure, requests)
    if memory and not instructions:
        with tempfile.TemporaryDirectory() as directory:
            click.echo("memory                             marram     peer    ratio   (MB)")
            compare_memory(programs, directory)


if __name__ == "__main__":
    main()
