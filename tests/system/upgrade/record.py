"""Records what a release's processes say to each other, for tests/server/test_handshakes.py:

    .venv/bin/python -m tests.system.upgrade.record [COMMIT or PATH]

Do that once for each release, and delete the files of the release before it. The script runs real
processes of that release with a relay in each connection.

All protocols between servers have frames that begin with their length. A line of a file is one
frame in hexadecimal digits, `>` from the end that made the connection, and an empty line is between
connections. owner.json has what starts the owner of a shared directory, and what that writes about
itself.
"""

from __future__ import annotations

import json
import re
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any, Final

from marram.foundation.protocol.frames import Op, encode_request
from tests.ports import free_port
from tests.system.e2e.cluster import ask, until
from tests.system.e2e.process import ServerProcess, command
from tests.system.upgrade.releases import LAST, Release, released

FOLDER: Final = Path(__file__).parents[2] / "golden/handshakes"
Frames = list[tuple[str, bytes]]

_MOST: Final = 5  # frames of one kind and direction; the rest says the same
_NUMBERED: Final = (0, 7, 64, 65, 72, 73)  # how members meet, and what shards ask: these differ
_REQUESTS: Final = 50


class Relay:
    """Passes connections to `port` on to the port `target`. frames: of each connection."""

    def __init__(self, port: int, target: int, host: str = "127.0.0.1") -> None:
        self.port = port
        self._target = target
        self.frames: list[Frames] = []
        self._listener = socket.create_server((host, port))
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near, _ = self._listener.accept()
                try:
                    far = socket.create_connection(("127.0.0.1", self._target))
                except OSError:
                    near.close()
                    continue
                frames: Frames = []
                self.frames.append(frames)
                for arrow, source, sink in ((">", near, far), ("<", far, near)):
                    about = (arrow, source, sink, frames)
                    threading.Thread(target=self._pass, args=about, daemon=True).start()

    @staticmethod
    def _pass(arrow: str, source: socket.socket, sink: socket.socket, frames: Frames) -> None:
        rest = b""
        with suppress(OSError):
            while data := source.recv(1 << 16):
                rest += data
                while len(rest) >= (end := 4 + int.from_bytes(rest[:4], "little")) > 4:
                    frames.append((arrow, rest[:end]))
                    rest = rest[end:]
                sink.sendall(data)
        for end_of in (source, sink):
            with suppress(OSError):
                end_of.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        self._listener.close()


@contextmanager
def _serving(release: Release, directory: Path, *options: str) -> Iterator[ServerProcess]:
    with ServerProcess(directory, *options, **release.program) as server:
        yield server


def _record_replica(release: Release, directory: Path) -> list[Frames]:
    """An empty replica takes a copy of a primary, and then a write."""
    with _serving(release, directory / "primary") as primary:
        assert ask(primary, b"SET", b"k", b"v") == b"OK"
        relay = Relay(free_port(), primary.ports["frame"])
        upstream = f"127.0.0.1:{relay.port}"
        with _serving(release, directory / "replica", "--replica-of", upstream) as replica:
            until(lambda: ask(replica, b"GET", b"k") == b"v", "the copy")
            assert ask(primary, b"SET", b"k", b"w") == b"OK"
            until(lambda: ask(replica, b"GET", b"k") == b"w", "the write")
            # Both write, and then the old primary follows: the histories are compared.
            assert ask(replica, b"REPLICAOF", b"NO", b"ONE") == b"OK"
            for server in (primary, replica):
                assert ask(server, b"SET", b"k", b"%d" % server.pid) == b"OK"
            back = Relay(free_port(), replica.ports["frame"])
            assert ask(primary, b"REPLICAOF", b"127.0.0.1", b"%d" % back.port) == b"OK"
            until(lambda: ask(primary, b"GET", b"k") == b"%d" % replica.pid, "it to follow")
        relay.close()
        back.close()
    return relay.frames + back.frames


def _record_client(release: Release, directory: Path) -> list[Frames]:
    """A client of the framed protocol."""
    with _serving(release, directory) as server:
        relay = Relay(free_port(), server.ports["frame"])
        with socket.create_connection(("127.0.0.1", relay.port)) as client:
            for request in (
                encode_request(Op.PING),
                encode_request(Op.PUT, b"k", b"v"),
                encode_request(Op.GET, b"k"),
                encode_request(Op.DELETE, b"k"),
                encode_request(Op.GET, b"k"),
                encode_request(Op.PUT, b"", b"v"),
            ):
                client.sendall(request)
                client.recv(4096)
        relay.close()
    return relay.frames


def _record_owner(release: Release, directory: Path) -> str:
    """How a process of the release starts the owner of a shared directory."""
    program = (
        f"import marram, sys; db = marram.open({str(directory)!r}, shared=True); db.put(b'k', b'v')"
        "; print('ready', flush=True); sys.stdin.read()"
    )
    with subprocess.Popen(
        [release.python, "-c", program],
        env=release.environment(),
        text=True,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "ready\n"
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(directory / "owner.sock"))
            client.sendall(command(b"INFO", b"server"))
            found = re.search(rb"process_id:([0-9]+)", client.recv(1 << 16))
        assert found is not None
        pid = int(found[1])
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        module, argument = words[words.index("marram.shared.owner") :][:2]
        lock = json.loads((directory / "owner.lock").read_text())
        process.communicate("")
    about = {"module": module, "argument": json.loads(argument), "owner.lock": lock}
    return json.dumps(about, indent=1).replace(str(directory), "DIRECTORY") + "\n"


def _record_members(release: Release, directory: Path) -> list[Frames]:
    """Three servers form a cluster, a message is published, and the leader hands over.

    Another one begins a shard beside them, and takes slots: so shards talk, too. Each is reached by
    the others at an address of its own, where a relay is.
    """
    ports = {name: free_port() for name in "abcd"}
    relays = [
        Relay(port, port, f"127.0.0.{number}") for number, port in enumerate(ports.values(), 11)
    ]
    told = f"127.0.0.11:{ports['a']}"

    def start(name: str, *options: str) -> ServerProcess:
        host = f"127.0.0.{11 + 'abcd'.index(name)}"
        own = ("--frame-port", str(ports[name]), "--announce", host)
        return stack.enter_context(_serving(release, directory / name, *own, *options))

    def status(server: ServerProcess) -> dict[str, Any]:
        return dict(json.loads(ask(server, b"CLUSTER", b"STATUS")))

    with ExitStack() as stack:
        first = start("a", "--cluster", "new")
        assert ask(first, b"SET", b"k", b"v") == b"OK"
        for name in "bc":
            start(name, "--cluster", told)
        until(
            lambda: [m["role"] for m in status(first)["groups"][0]["members"]].count("voter") == 2,
            "three voters",
        )
        ask(first, b"PUBLISH", b"channel", b"message")
        other = start("d", "--cluster", told, "--shard", "new")
        until(lambda: len(status(other)["groups"]) == 2, "the shards to know each other")
        until(lambda: ask(other, b"CLUSTER", b"TAKE", b"0-99") == b"OK", "it to take slots")
        until(lambda: ask(other, b"CLUSTER", b"SHARE") == b"0-99", "the slots to move")
        ask(first, b"CLUSTER", b"HANDOVER")
        until(lambda: ask(first, b"ROLE")[0] == b"slave", "another leader")
    for relay in relays:
        relay.close()
    return [frames for relay in relays for frames in relay.frames]


def _text(connections: list[Frames]) -> str:
    """The first connection, then what others have beside it: of each kind a few frames."""
    counts: dict[tuple[str, int], int] = {}
    lines = []
    for number, frames in enumerate(connections):
        lines += ["\n"] if number and lines[-1] != "\n" else []
        for arrow, frame in frames:
            kind = (arrow, frame[4])
            counts[kind] = counts.get(kind, 0) + 1
            if counts[kind] <= (_REQUESTS if frame[4] in _NUMBERED else _MOST):
                lines.append(f"{arrow} {frame.hex()}\n")
    return "".join(lines)


def main(what: str = LAST) -> None:
    """Write the files of a release."""
    release = released(what)
    version = subprocess.run(
        [release.python, "-c", "import marram; print(marram.__version__)"],
        env=release.environment(),
        check=True,
        capture_output=True,
        text=True,
    ).stdout.strip()
    with tempfile.TemporaryDirectory() as directory:
        folder = FOLDER / version
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "owner.json").write_text(_record_owner(release, Path(directory) / "owner"))
        for name, record in (
            ("replica", _record_replica),
            ("members", _record_members),
            ("client", _record_client),
        ):
            text = _text(record(release, Path(directory) / name))
            (folder / f"{name}.txt").write_text(text)
            print(f"{folder}/{name}.txt: {len(text)} bytes")


if __name__ == "__main__":
    main(*sys.argv[1:])
