"""How long other clients wait while a server works on one large collection.

    python -m benchmarks.large_values [--members 3000000] [--types zset] [--engines memory,lsm]
                                      [--only NAME,...] [--durability sync] [--dir DIR]

One client sends PING after PING, while another runs each operation on a collection of --members.
The table has the longest wait of a PING, from the operation's start until the server is idle again:

    wall   by the clock; on a busy machine this includes waiting for a processor
    cpu    the processor time of the whole server during one PING. That includes threads that delay
           no client, so it is an upper bound, too; but other processes don't add to it

The last rows send a JSON body of 45 MB over HTTP, and a string of the same length over RESP.
`took` is the operation's own time. The row `nothing` shows what the machine adds by itself.
Types: hash, set, zset, list, stream.
"""

from __future__ import annotations

import argparse
import gc
import http.client
import multiprocessing
import socket
import ssl
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from multiprocessing.connection import Connection
from pathlib import Path

import marram
from benchmarks.catch_up import HOST, Server, caught_up, serving

_PING_EVERY_S = 0.001
_IDLE_S = 0.25  # a server is idle if it was mostly asleep for this long
_ADDED_AT_ONCE = 1000
_BODY_BYTES = 45 << 20

_CHECK = b'{"ops":[{"op":"check","key":"none","value":"%b"}]}'

Word = bytes | str | int

# For each type: the command that adds members, the words for one member, and a read.
TYPES: dict[str, tuple[str, Callable[[int], tuple[Word, ...]], str]] = {
    "hash": ("HSET", lambda n: (b"m%d" % n, n), "HLEN"),
    "set": ("SADD", lambda n: (b"m%d" % n,), "SCARD"),
    "zset": ("ZADD", lambda n: (n * 7919 % 2**31, b"m%d" % n), "ZCARD"),
    "list": ("RPUSH", lambda n: (b"m%d" % n,), "LLEN"),
    "stream": ("XADD", lambda n: ("*", "f", n), "XLEN"),
}


class Client:
    """Just enough RESP: a large reply is read, and not kept."""

    def __init__(self, server: Server) -> None:
        self._socket = socket.create_connection((HOST, server.ports["resp"]))
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if server.ca:
            context = ssl.create_default_context(cadata=server.ca)
            self._socket = context.wrap_socket(self._socket, server_hostname=HOST)
        self._replies = self._socket.makefile("rb")

    def __call__(self, *words: Word) -> bytes:
        """Run a command; return the first line of its reply."""
        return self.many([words])

    def many(self, commands: list[tuple[Word, ...]]) -> bytes:
        """Run commands in a pipeline; return the first line of the last reply."""
        parts = []
        for command in commands:
            words = [word if isinstance(word, bytes) else str(word).encode() for word in command]
            parts += [b"*%d\r\n" % len(words), *[b"$%d\r\n%b\r\n" % (len(w), w) for w in words]]
        self._socket.sendall(b"".join(parts))
        for command in commands:
            line = self._replies.readline().rstrip()
            if line[:1] in (b"-", b""):
                raise SystemExit(f"{command[0]!r} failed: {line!r}")
            left = int(line[1:]) + 2 if line[:1] == b"$" and line != b"$-1" else 0
            while left:
                left -= len(self._replies.read(min(left, 1 << 20)))
        return line

    def close(self) -> None:
        """Close the connection."""
        self._replies.close()
        self._socket.close()


def cpu_s(server: Server) -> float:
    """The processor time of all threads of the server, as clock_getcpuclockid(3) gives it."""
    return time.clock_gettime((~server.pid << 3) | 2)


def ping(server: Server, pipe: Connection) -> None:
    """In a process of its own: PING until the pipe has a message, then send the longest waits."""
    gc.disable()
    wall = cpu = 0.0
    with closing(Client(server)) as client:
        client("PING")
        pipe.send(None)
        while not pipe.poll(_PING_EVERY_S):
            began, used = time.perf_counter(), cpu_s(server)
            client("PING")
            cpu, wall = max(cpu, cpu_s(server) - used), max(wall, time.perf_counter() - began)
    pipe.send((1000 * wall, 1000 * cpu))


def wait_until_idle(server: Server) -> None:
    """Return when the server has finished its background work."""
    while True:
        before = cpu_s(server)
        time.sleep(_IDLE_S)
        if cpu_s(server) - before < _IDLE_S / 8:
            return


def measured(server: Server, operation: Callable[[], object]) -> tuple[float, float, float]:
    """Return the longest wait of a PING by the clock and by processor time, and the time taken."""
    wait_until_idle(server)
    ours, theirs = multiprocessing.Pipe()
    pinger = multiprocessing.get_context("fork").Process(target=ping, args=(server, theirs))
    pinger.start()
    try:
        ours.recv()
        began = time.perf_counter()
        operation()
        took_ms = 1000 * (time.perf_counter() - began)
        wait_until_idle(server)
        ours.send(None)
        wall_ms, cpu_ms = ours.recv()
    finally:
        pinger.kill()
        pinger.join()
    return wall_ms, cpu_ms, took_ms


class Run:
    """The operations on one type and engine. `big` has the collection, and `spare` a copy."""

    def __init__(self, args: argparse.Namespace, type_: str, directory: Path) -> None:
        self._args, self._type, self._directory = args, type_, directory
        self._add, self._member, self._read = TYPES[type_]
        self._stack = ExitStack()
        self._start()

    def close(self) -> None:
        """End the server."""
        self._stack.close()

    def operations(self) -> Iterator[tuple[str, Callable[[], object]]]:
        """Yield each operation, after its preparations."""
        self._fill()
        yield "nothing", lambda: time.sleep(0.5)
        yield "change beside a snapshot", self._change_beside_snapshots
        yield "checkpoint", self._checkpoint
        yield "change after a checkpoint", self._change
        self.client("SAVE")  # which drops the log
        yield "full copy for a replica", self._replicate
        yield "DUMP", lambda: self.client("DUMP", "big")
        yield "COPY", lambda: self.client("COPY", "big", "spare", "REPLACE")
        self.client("COPY", "big", "spare")
        yield "RENAME and a read", self._rename
        yield "UNLINK", lambda: self.client("UNLINK", "big")
        self.client("SAVE")
        self._stack.close()
        self._start()
        yield "first read after a restart", lambda: self.client(self._read, "spare")
        for name, command in (
            ("DEL", ("DEL", "big")),
            ("overwriting", ("SET", "big", "x")),
            ("expiry", ("PEXPIRE", "big", 1)),
            ("FLUSHALL", ("FLUSHALL",)),
        ):
            if not self._args.only or name in self._args.only:
                self.client("COPY", "spare", "big", "REPLACE")
                self._change()
                yield name, lambda command=command: self.client(*command)  # type: ignore[misc]
        many, long = b"[]," * (_BODY_BYTES // 3), b"A" * _BODY_BYTES
        for name, path, body in (
            ("JSON with too many members", "command", b'{"command":[%b1]}' % many),
            ("JSON with a long check", "batch", _CHECK % long),
            ("JSON with a long value", "command", b'{"command":["SET","long","%b"]}' % long),
        ):
            yield name, partial(self._post, path, body)
        yield "SET of a long value", lambda: self.client("SET", "long", long)

    def _start(self) -> None:
        enter, options = self._stack.enter_context, ("--replica-log-bytes", "0", "--http-port", "0")
        self.server = enter(serving(self._directory / "primary", self._args, *options))
        self.client = enter(closing(Client(self.server)))
        self._db = enter(marram.connect(f"marram://{HOST}:{self.server.ports['resp']}"))

    def _fill(self) -> None:
        for start in range(0, self._args.members, _ADDED_AT_ONCE):
            members = map(
                self._member, range(start, min(start + _ADDED_AT_ONCE, self._args.members))
            )
            if self._type == "stream":
                self.client.many([(self._add, "big", *words) for words in members])
            else:
                self.client(self._add, "big", *[word for words in members for word in words])

    def _change(self, key: str = "big") -> None:
        self.client(self._add, key, *self._member(time.monotonic_ns()))

    def _change_beside_snapshots(self) -> None:
        for _ in range(3):
            with self._db.snapshot() as snapshot:
                snapshot.get(b"other")
                self._change()

    def _checkpoint(self) -> None:
        self._change()
        self.client("SAVE")

    def _replicate(self) -> None:
        of = ("--replica-of", f"{HOST}:{self.server.ports['frame']}")
        with serving(self._directory / "replica", self._args, *of) as replica:
            caught_up(self.server, replica, 0)
            wait_until_idle(replica)
            if not replica.replication()["full_syncs_taken"]:
                raise SystemExit("the replica took no full copy")

    def _post(self, path: str, body: bytes) -> None:
        with closing(http.client.HTTPConnection(HOST, self.server.ports["http"])) as connection:
            connection.request("POST", f"/v1/{path}", body, {"Content-Type": "application/json"})
            connection.getresponse().read()

    def _rename(self) -> None:
        for source, target in (("big", "moved"), ("moved", "big")):
            self.client("RENAME", source, target)
            self.client(self._read, target)


def main() -> None:
    """Print the table."""
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--members", type=int, default=3_000_000)
    parser.add_argument("--types", type=lambda text: text.split(","), default=["zset"])
    parser.add_argument("--engines", type=lambda text: text.split(","), default=["memory", "lsm"])
    parser.add_argument("--only", type=lambda text: text.split(","), help="names of rows")
    parser.add_argument("--durability", default="sync", choices=("sync", "interval", "none"))
    parser.add_argument("--dir", default=".")
    args = parser.parse_args()
    if args.members < 1 or not set(args.types) <= TYPES.keys():
        parser.error(f"--members must be at least 1, and --types among {', '.join(TYPES)}")
    print("| engine | type | operation | wall, ms | cpu, ms | took, ms |\n" + "|---" * 6 + "|")
    for engine in args.engines:
        args.engine = engine
        for type_ in args.types:
            with (
                tempfile.TemporaryDirectory(dir=args.dir) as directory,
                closing(Run(args, type_, Path(directory))) as run,
            ):
                for name, operation in run.operations():
                    if not args.only or name in args.only:
                        wall, cpu, took = measured(run.server, operation)
                        figures = f"{wall:.1f} | {cpu:.1f} | {took:,.0f}"
                        print(f"| {args.engine} | {type_} | {name} | {figures} |", flush=True)


if __name__ == "__main__":
    main()
