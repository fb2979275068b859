"""The clients of a run: each carries out one operation at a time, and says how it ended.

    HandleClient   marram's Python API, on any handle: get(), put(), transaction()
    RespClient     Redis's protocol: GET, SET, and MULTI with GET and APPEND
    WorkerClient   asks a process that has opened a directory (worker.py), and has a HandleClient

A client trusts the outcome that the store reports. An error means "failed", unless it is documented
to leave a write's outcome unknown. So the checkers catch a store that misreports an outcome.

Each number is stored in decimal and padded with blanks, so that logs and tables fill up quickly.

Not here: which operations are made (workload.py).
Threading: a client belongs to one thread.
"""

from __future__ import annotations

import json
import socket
from collections.abc import Callable, Mapping
from contextlib import suppress
from io import BufferedRWPair
from random import Random
from typing import Any, Final, Protocol

from marram.api.handle import Handle
from marram.api.handles.readers import Transaction
from marram.errors import Corruption, Error, OutcomeUnknown
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.foundation.protocol.resp_client import ReplyParser, encode_command
from marram.lab.prove.history import Outcome, Step
from marram.lab.prove.relay import RELAY_HOST

TIMEOUT_S: Final = 1.0
"""How long a client waits for a reply."""
_WIDTH: Final = {"put": 1500, "append": 40}
_SET_NAME: Final = [b"CLIENT", b"SETINFO", b"LIB-NAME", b"marram-prove"]
_REDIRECTS_MAX: Final = 3

Result = tuple[Outcome, list[Step], str]
"""The outcome; the steps, with the values that were read; and a note (history.py)."""


class Client(Protocol):
    """A connection to the store under test, which is renewed whenever it breaks."""

    def run(self, steps: list[Step]) -> Result:
        """Carry out an operation. Any exception that escapes is reported as a finding."""
        ...

    def close(self) -> None:
        """Close the connection."""
        ...


def _encoded(step: Step) -> bytes:
    return str(step.value).encode().ljust(_WIDTH[step.verb])


def _seen(step: Step, value: bytes | None) -> Step:
    """Return a get or read step with the decoded `value` filled in."""
    numbers = [int(word) for word in (value or b"").split()]
    return step._replace(value=numbers if step.verb == "read" else sum(numbers))


class HandleClient:
    """A client that uses marram's Python API.

    opened: returns the handle. If it raises, the next operation calls it again.
    """

    def __init__(self, opened: Callable[[], Handle]) -> None:
        self._opened = opened
        self._db: Handle | None = None

    def run(self, steps: list[Step]) -> Result:
        """See Client."""
        try:
            if self._db is None:
                self._db = self._opened()
            if steps[0].verb in ("get", "put"):
                return "ok", [self._do(self._db, steps[0])], ""
            with self._db.transaction() as transaction:
                done = [self._do(transaction, step) for step in steps]
        except Corruption:
            raise
        except Error as error:
            outcome: Outcome = "unknown" if isinstance(error, OutcomeUnknown) else "failed"
            return outcome, steps, f"{type(error).__name__}: {error}"
        return "ok", done, ""

    def _do(self, target: Handle | Transaction, step: Step) -> Step:
        key = step.key.encode()
        if step.value is None:
            return _seen(step, target.get(key))
        target.put(key, (target.get(key, b"") if step.verb == "append" else b"") + _encoded(step))
        return step

    def close(self) -> None:
        """See Client."""
        if self._db is not None:
            self._db.close()


def exchange(connection: socket.socket, *commands: list[bytes]) -> list[Reply]:
    """Send commands in RESP, and return their replies. Raises OSError."""
    connection.sendall(b"".join(map(encode_command, commands)))
    parser, replies = ReplyParser(), list[Reply]()
    while len(replies) < len(commands):
        data = connection.recv(1 << 16)
        if not data:
            raise ConnectionResetError("the server closed the connection")
        replies += parser.feed(data)
    return replies


class RespClient:
    """A RESP client that follows MOVED.

    It sometimes asks a random node, as a client with an outdated slot map would.

    nodes: returns the names of the nodes that serve clients, by port.
    """

    def __init__(self, nodes: Callable[[], Mapping[int, str]], random: Random) -> None:
        self._nodes = nodes
        self._random = random
        self._connections: dict[int, socket.socket] = {}
        self._ports: dict[str, int] = {}  # by hash tag, the port of the node that last served it

    def run(self, steps: list[Step]) -> Result:
        """See Client."""
        nodes, tag = self._nodes(), steps[0].key.partition("}")[0]
        port = self._ports.pop(tag, 0)
        if port not in nodes or self._random.random() < 0.2:
            port = self._random.choice(list(nodes))
        for _ in range(_REDIRECTS_MAX):
            outcome, done, note = self._ask(port, steps)
            if outcome == "ok":
                self._ports[tag] = port
                return outcome, done, nodes[port]
            if not note.startswith("MOVED "):
                break
            port = int(note.rpartition(":")[2])
            if port not in nodes:
                raise Error(f"a redirect names no node of the cluster: {note}")
        return outcome, done, note

    def _ask(self, port: int, steps: list[Step]) -> Result:
        commands = [
            [b"GET", step.key.encode()]
            if step.value is None
            else [b"SET" if step.verb == "put" else b"APPEND", step.key.encode(), _encoded(step)]
            for step in steps
        ]
        is_single = steps[0].verb in ("get", "put")
        if not is_single:
            commands = [[b"MULTI"], *commands, [b"EXEC"]]
        outcome: Outcome = "failed"
        try:
            if port not in self._connections:
                self._connections[port] = socket.create_connection((RELAY_HOST, port), TIMEOUT_S)
                # Await a reply first, because a relay accepts connections even if its node is down.
                # The name makes a node redirect this client in either cluster mode.
                exchange(self._connections[port], _SET_NAME)
            outcome = "unknown"
            replies = exchange(self._connections[port], *commands)
        except OSError as error:
            self._drop(port)
            return outcome, steps, f"{type(error).__name__}: {error}"
        errors = [reply for reply in replies if isinstance(reply, ErrorReply)]
        if errors:
            is_in_doubt = any(error.code == "OUTCOMEUNKNOWN" for error in errors)
            return "unknown" if is_in_doubt else "failed", steps, errors[0].text
        values: Any = replies if is_single else replies[-1]
        # Keep the steps that succeeded: EXEC carries out the other commands even if one fails.
        done = [
            _seen(step, value) if step.value is None else step
            for step, value in zip(steps, values, strict=True)
            if not isinstance(value, ErrorReply)
        ]
        return ("ok", done, "") if done else ("failed", steps, values[0].text)

    def _drop(self, port: int) -> None:
        with suppress(KeyError):
            self._connections.pop(port).close()

    def close(self) -> None:
        """See Client."""
        for port in list(self._connections):
            self._drop(port)


class WorkerClient:
    """Sends each operation to a worker as a line of JSON, and gets the Result as one."""

    def __init__(self, address: tuple[str, int]) -> None:
        self._address = address
        self._stream: BufferedRWPair | None = None

    def run(self, steps: list[Step]) -> Result:
        """See Client."""
        outcome: Outcome = "failed"
        try:
            if self._stream is None:
                with socket.create_connection(self._address, 5 * TIMEOUT_S) as connection:
                    self._stream = connection.makefile("rwb")
            outcome = "unknown"
            self._stream.write(json.dumps(steps).encode() + b"\n")
            self._stream.flush()
            outcome, done, note = json.loads(self._stream.readline())
        except (OSError, ValueError) as error:
            self.close()
            return outcome, steps, f"the worker does not answer ({type(error).__name__})"
        if not done:
            raise Error(note)
        return outcome, [Step(*step) for step in done], note

    def close(self) -> None:
        """See Client."""
        stream, self._stream = self._stream, None
        if stream is not None:
            with suppress(OSError):
                stream.close()
