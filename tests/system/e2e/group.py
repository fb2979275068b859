"""An elected group as real processes, whose links can be cut, and clients that follow its
leader.
"""

from __future__ import annotations

import contextlib
import json
import math
import random
import socket
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from marram.lab.prove.registers import Op
from marram.lab.prove.relay import HOST, RELAY_HOST, Network
from tests.system.e2e.cluster import until
from tests.system.e2e.nodes import Nodes
from tests.system.e2e.process import Replies, command

NAMES = ("a", "b", "c")
PATIENCE_S = 20.0
"""How long a client tries to get an answer."""


class Group(Nodes):
    """Three members. is_relayed: they reach each other through `network`, which can cut links."""

    def __init__(self, directory: Path, *arguments: str, is_relayed: bool = True) -> None:
        super().__init__(directory)
        self._arguments = arguments
        self.program: dict[str, Any] = {}
        """For ServerProcess: which release the members run that are started next."""
        self.network = Network(lambda: {name: each.pid for name, each in self.servers.items()})
        self._announced = RELAY_HOST if is_relayed else ""
        if is_relayed:
            self.frame_ports |= {name: self.network.port(name, is_for_nodes=True) for name in NAMES}

    def __enter__(self) -> Group:
        try:
            for name in NAMES:
                self.start(name)
            until(lambda: self.status()["healthy"] and len(self.voters()) == 3, "three voters")
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *about: object) -> None:
        super().__exit__()
        self.network.close()

    def start(self, name: str) -> None:
        """Start a member, or start it again."""
        joins = "new" if name == NAMES[0] else self.contact(NAMES[0], self._announced or HOST)
        options = ("--cluster", joins, "--announce", self._announced, *self._arguments)
        # Client follows MOVED. The cluster stores its mode, so only the first start names it.
        if not self.servers:
            options += ("--cluster-mode", "compatible")
        self.serve(name, *options, **self.program)

    def ask(self, name: str, *words: bytes) -> Any:
        """One command to one member. Raises OSError, EOFError."""
        with socket.create_connection(self.address(name), timeout=5) as connection:
            connection.sendall(command(*words))
            return Replies(connection).read()

    def status(self) -> dict[str, Any]:
        """As the leader tells it; {"healthy": False} where nobody leads."""
        for name in NAMES:
            with contextlib.suppress(OSError, EOFError):
                reply = self.ask(name, b"CLUSTER", b"STATUS")
                # A node that installs a full copy is no leader, and tells no status.
                if isinstance(reply, Exception) and "LOADING" in str(reply):
                    continue
                assert isinstance(reply, bytes), reply
                found = json.loads(reply)
                if any(
                    m["role"] == "leader" and m["lag"] == 0 for m in found["groups"][0]["members"]
                ):
                    return dict(found)
        return {"healthy": False, "groups": []}

    def members(self) -> list[dict[str, Any]]:
        """As status() has them."""
        return [member for group in self.status()["groups"] for member in group["members"]]

    def voters(self) -> list[dict[str, Any]]:
        """Members that vote."""
        return [member for member in self.members() if member["role"] != "learner"]

    def await_removal(self, name: str) -> None:
        """Wait until a member knows that it was removed."""

        def knows() -> bool:
            with contextlib.suppress(EOFError):  # at that moment it disconnects its clients
                return b"was removed" in self.ask(name, b"CLUSTER", b"STATUS")
            return False

        until(knows, f"{name} to know that it was removed")

    def leader(self) -> str:
        """Its name."""

        def find() -> str | None:
            for name in NAMES:
                with contextlib.suppress(OSError, EOFError):
                    if self.ask(name, b"ROLE")[0] == b"master":
                        return name
            return None

        found: str = until(find, "a leader")
        return found


class Client:
    """Writes values of its own, and reads, at whoever leads; notes when each began and ended."""

    def __init__(self, group: Nodes, number: int, keys: int) -> None:
        self.history: dict[int, list[Op]] = {key: [] for key in range(keys)}
        self.acknowledged = 0
        self.stopping = threading.Event()
        self._group = group
        self._number = number
        self._rng = random.Random(number)
        self._written = 0
        self._connection: socket.socket | None = None
        self._at = group.names[number % len(group.names)]

    def run(self) -> None:
        """One operation after the other, until it is to stop."""
        while not self.stopping.is_set():
            key = self._rng.randrange(len(self.history))
            if self._rng.random() < 0.5:
                self._written += 1
                value = self._written * 100 + self._number + 1
                self._do(key, value, b"SET", b"key%d" % key, b"%d" % value)
            else:
                self._do(key, 0, b"GET", b"key%d" % key)
        self._leave()

    def _do(self, key: int, value: int, *words: bytes) -> None:
        """Get an answer from somebody. value: to be written; 0: read."""
        until_s = time.monotonic() + PATIENCE_S
        while time.monotonic() < until_s:
            began = time.monotonic()
            try:
                reply = self._ask(*words)
            except (OSError, EOFError):
                self._leave()
                self._at = self._rng.choice(self._group.names)
                reply = Exception("OUTCOMEUNKNOWN")
            if isinstance(reply, Exception):
                text = str(reply)
                if text.startswith("MOVED"):
                    self._leave()
                    port = int(text.rpartition(":")[2])
                    names = self._group.names
                    # A server that was just removed is no longer among the names.
                    found = (n for n in names if self._group.address(n)[1] == port)
                    self._at = next(found, names[0])
                elif value and text.startswith("OUTCOMEUNKNOWN"):
                    self.history[key].append(Op(began, math.inf, value, is_write=True))
                    return  # sent again it would be another write of the same value
                else:
                    time.sleep(0.01)
                continue
            ended = time.monotonic()
            seen = value or int(reply or 0)
            self.history[key].append(Op(began, ended, seen, is_write=bool(value)))
            self.acknowledged += bool(value)
            return

    def _ask(self, *words: bytes) -> Any:
        """The reply, or the error that is one. Raises OSError, EOFError: it may have happened."""
        if self._connection is None:
            self._connection = socket.create_connection(self._group.address(self._at), timeout=5)
        self._connection.sendall(command(*words))
        return Replies(self._connection).read()

    def _leave(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None


@contextlib.contextmanager
def load(
    group: Nodes, clients: int, keys: int, kind: type[Client] = Client
) -> Iterator[list[Client]]:
    """Clients at work; all have ended behind it."""
    found = [kind(group, number, keys) for number in range(clients)]
    threads = [threading.Thread(target=client.run) for client in found]
    for thread in threads:
        thread.start()
    try:
        yield found
    finally:
        for client in found:
            client.stopping.set()
        for thread in threads:
            thread.join(2 * PATIENCE_S)
