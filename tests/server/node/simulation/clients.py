"""Clients that send one request after another, and check that the answers are linearizable.

Writers increment counters. So the values of a key have an order, and these checks are enough:

* No two increments get the same value. If they do, an acknowledged write was undone.
* A request that begins after a value was shown to any client sees that value, or a later one.
* No value is larger than the number of increments that were sent and not refused.

A client with READONLY may see old values, but only committed ones: they count as shown, too.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp_client import ReplyParser, encode_command
from tests.server.node.simulation.deadlines import renewal
from tests.server.node.simulation.network import Wire

if TYPE_CHECKING:
    from tests.server.node.simulation.hosts import Host
    from tests.server.node.simulation.shard import Shard

KEYS = ("{k}1", "{k}2")
_REFUSALS = ("MOVED", "CLUSTERDOWN", "MASTERDOWN", "NOREPLICAS", "READONLY", "TRYAGAIN", "NOAUTH")
Words = tuple[str, ...]
Then = Callable[[Any], None]


class Counters:
    """What all clients have been told.

    outcomes: how many requests had each, by (command, the error's code or "OK"). "LOST" is for a
    request whose connection has ended without a reply.
    """

    def __init__(self) -> None:
        self.shown: Counter[str] = Counter()
        self.outcomes: Counter[tuple[str, str]] = Counter()
        self._sent: Counter[str] = Counter()
        self._acknowledged: defaultdict[str, set[int]] = defaultdict(set)

    def sent(self, command: str, key: str, *, may_be_stale: bool = False) -> Then:
        """A client sends INCR or GET. Returns what checks the reply."""
        self._sent[key] += command == "INCR"
        return partial(self._answered, command, key, 0 if may_be_stale else self.shown[key])

    def _answered(self, command: str, key: str, floor: int, reply: Any) -> None:
        self.outcomes[command, reply.code if isinstance(reply, ErrorReply) else "OK"] += 1
        if isinstance(reply, ErrorReply):
            is_refused = reply.code in (*_REFUSALS, "OOM") or reply.is_full
            assert is_refused or reply.code in ("OUTCOMEUNKNOWN", "LOST"), reply
            self._sent[key] -= command == "INCR" and is_refused
            return
        value = int(reply or 0)
        if command == "INCR":
            assert value > floor, f"lost write: INCR {key} gave {value}, after {floor} was shown"
            assert value not in self._acknowledged[key], f"lost write: {key} became {value} twice"
            self._acknowledged[key].add(value)
        assert value >= floor, f"stale read: {key} is {value}, after {floor} was shown"
        assert value <= self._sent[key], f"{key} is {value}: a refused write has happened"
        self.shown[key] = max(self.shown[key], value)


class Connection:
    """A client's connection to a server. Clients reach every host that has power."""

    name = "client"

    def __init__(self, host: Host) -> None:
        self.host = host
        self._parser = ReplyParser()
        self._waiting: deque[Then] = deque()
        self._wire: Wire | None = None
        if host.server is not None:
            self._wire = host.server.accept_client(self)
            self._wire.received, self._wire.lost = self._received, self.close
            if password := host.shard.replication.get("password"):
                self.send((("AUTH", password.decode()), lambda reply: None))

    @property
    def is_open(self) -> bool:
        return self._wire is not None and self._wire.is_open

    def run(self, call: Callable[[], object]) -> None:
        call()

    def send(self, *requests: tuple[Words, Then]) -> None:
        """Send commands in one pipeline. Each is followed by what gets its reply."""
        self._waiting += [then for _, then in requests]
        if self._wire is None or not self.is_open:
            self.close()
            return
        commands = ([word.encode() for word in words] for words, _ in requests)
        self._wire.write(b"".join(map(encode_command, commands)))

    def close(self) -> None:
        if self._wire is not None:
            self._wire.close()
        while self._waiting:
            self._waiting.popleft()(ErrorReply("LOST the connection has ended"))

    def _received(self, data: bytes) -> None:
        for reply in self._parser.feed(data):
            self._waiting.popleft()(reply)


class SteadyClient:
    """Sends requests for as long as the shard has clients.

    pipelines: those that it chooses from. pause_ms: the longest between two of them.
    patience_ms: after so long without a reply, it connects again.
    home: the only host that it asks; None to follow redirects, and try others after errors.
    """

    def __init__(
        self,
        shard: Shard,
        pipelines: list[Words],
        pause_ms: int,
        patience_ms: int,
        home: Host | None = None,
    ) -> None:
        self._shard = shard
        self._pipelines = pipelines
        self._pause_ms = pause_ms
        self._patience_ms = patience_ms
        self._home = home
        self._connection = Connection(home or shard.any_host())
        self._pending: object = None  # stands for the pipeline in flight
        self._send_later(pause_ms)

    def _send_later(self, pause_ms: int) -> None:
        self._pending = None
        self._shard.time.later(self._shard.rng.randrange(pause_ms) + 1, self._send)

    def _send(self) -> None:
        shard = self._shard
        if not shard.has_clients:
            return
        if not self._connection.is_open:
            self._connection = Connection(self._home or shard.any_host())
        if not self._connection.is_open:
            self._send_later(200)
            return
        pending = self._pending = object()
        *earlier, (words, check) = self._requests(shard.rng.choice(self._pipelines))
        self._connection.send(*earlier, (words, partial(self._answered, check)))
        connection = self._connection
        shard.time.later(self._patience_ms, lambda: self._pending is pending and connection.close())

    def _requests(self, pipeline: Words) -> list[tuple[Words, Then]]:
        rng, requests = self._shard.rng, []
        for command in pipeline:
            if command in ("INCR", "GET"):
                key = rng.choice(KEYS)
                check = self._shard.counters.sent(command, key, may_be_stale="READONLY" in pipeline)
                server = self._connection.host.server
                if server and server.membership and "READONLY" not in pipeline:
                    check = self._shard.rules.watch_read(server, check)  # INCR reads, too
                requests.append(((command, key), check))
            elif command == "SET":  # fills the log and the memtable, so that old log is deleted
                words = ("SET", f"{{k}}filler{rng.randrange(20)}", rng.randbytes(200).hex())
                requests.append((words, lambda reply: None))
            elif command == "RENEW":
                requests += [(words, lambda reply: None) for words in renewal(rng)]
            else:
                requests.append(((command,), lambda reply: None))
        return requests

    def _answered(self, check: Then, reply: Any) -> None:
        check(reply)
        if not isinstance(reply, ErrorReply):
            self._send_later(self._pause_ms)
        elif self._home is not None:
            self._send_later(2 * self._pause_ms)
        else:
            self._shard.time.later(0, self._connection.close)
            if reply.code == "MOVED":
                self._connection = Connection(
                    self._shard.hosts[reply.text.split()[2].split(":")[0]]
                )
            self._send_later(self._pause_ms)
