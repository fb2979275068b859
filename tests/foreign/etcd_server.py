"""An etcd of our own: Debian's etcd-server, on free ports of this machine."""

from __future__ import annotations

import itertools
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from marram.foreign import etcd_pb2 as messages
from marram.lab.prove.others import etcd_command
from tests.ports import free_port
from tests.server.serving import DEADLINE_S

_TRIES = 3  # a free port may be somebody else's by the time etcd takes it


class Etcd:
    """A cluster of one, whose data is below a directory; with the shortest leases there are."""

    def __init__(self, directory: Path, *flags: str, scheme: str = "http") -> None:
        if shutil.which("etcd") is None:
            pytest.skip("etcd is not installed (Debian: apt-get install etcd-server)")
        self._directory = directory
        self._flags = flags
        self._scheme = scheme
        self._process: subprocess.Popen[bytes] | None = None
        self.address = ""

    def start(self) -> None:
        """Start it, again where it was if it ran before."""
        for _ in range(_TRIES):
            address = self.address or _free_address()
            if self._starts(address):
                self.address = address
                return
        log = (self._directory / "log").read_text()
        raise RuntimeError(f"etcd does not start: {log[-2000:]}")

    def kill(self) -> None:
        """End it at once."""
        process, self._process = self._process, None
        if process is not None:
            process.kill()
            process.wait(DEADLINE_S)

    def ask(self, path: str, request: Any, answer: type[Any] = messages.StatusResponse) -> Any:
        """One call, when it answers; by etcd's own names."""
        with grpc.insecure_channel(self.address, [("grpc.enable_http_proxy", 0)]) as channel:
            ask = channel.unary_unary(
                path,
                request_serializer=lambda message: message.SerializeToString(),
                response_deserializer=answer.FromString,
            )
            return ask(request, timeout=DEADLINE_S)

    def _starts(self, address: str) -> bool:
        peer = f"http://{_free_address()}"
        client = f"{self._scheme}://{address}"
        command = etcd_command("default", self._directory / "data", client, {"default": peer})
        command += ["--heartbeat-interval", "10", "--election-timeout", "50"]  # leases of 1 s
        command += self._flags
        with (self._directory / "log").open("wb") as log:
            process = subprocess.Popen(command, stderr=log, stdout=log)
        self._process = process
        # It listens when it has a leader.
        for _ in range(int(DEADLINE_S / 0.01)):
            with suppress(OSError), socket.create_connection(_pair(address), DEADLINE_S):
                return True
            with suppress(subprocess.TimeoutExpired):
                process.wait(0.01)
                return False
        raise TimeoutError("etcd does not listen")


@contextmanager
def etcd(directory: Path, *flags: str, **how: str) -> Iterator[Etcd]:
    """A running one."""
    server = Etcd(directory, *flags, **how)
    try:
        server.start()
        yield server
    finally:
        server.kill()


class Members:
    """A cluster of three. url: of a store on it."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        if shutil.which("etcd") is None:
            pytest.skip("etcd is not installed (Debian: apt-get install etcd-server)")
        peers = {name: f"http://127.0.0.1:{free_port()}" for name in "abc"}
        self._members: list[Etcd] = []
        for name in peers:
            member = Etcd(directory)
            member.address = f"127.0.0.1:{free_port()}"
            command = etcd_command(name, directory / name, f"http://{member.address}", peers)
            with (directory / f"{name}.log").open("wb") as log:
                member._process = subprocess.Popen(command, stderr=log, stdout=log)
            stack.callback(member.kill)
            self._members.append(member)
        self.url = f"etcd://{','.join(member.address for member in self._members)}/app"

    def leader(self) -> Etcd:
        """The member that leads. The cluster must have one."""
        for member in self._members:
            status = member.ask("/etcdserverpb.Maintenance/Status", messages.StatusRequest())
            if status.leader == status.header.member_id:
                return member
        raise AssertionError("the cluster has no leader")


_shared = ExitStack()
_running: list[Etcd] = []
_prefixes = itertools.count()


def shared() -> Etcd:
    """One that runs until end_shared()."""
    if not _running:
        directory = _shared.enter_context(tempfile.TemporaryDirectory(prefix="etcd-"))
        _running.append(_shared.enter_context(etcd(Path(directory))))
    return _running[0]


def shared_url() -> str:
    """A new prefix of the shared one."""
    return f"etcd://{shared().address}/test-{next(_prefixes)}"


def end_shared() -> None:
    """End it, if it runs."""
    _running.clear()
    _shared.close()


def _free_address() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return f"127.0.0.1:{listener.getsockname()[1]}"


def _pair(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)
