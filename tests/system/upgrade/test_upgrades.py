"""Upgrades from the last release, under load of programs of both: `make test-upgrade`.

Each ends with a way back: one process of the old release on what the new one has written. Either it
works, or it says why not.
"""

from __future__ import annotations

import json
import os
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

import marram
from marram.version import __version__
from tests.depth import drawn
from tests.ports import free_port
from tests.server.serving import DEADLINE_S
from tests.system.e2e.cluster import ask, until
from tests.system.e2e.group import NAMES, Group
from tests.system.e2e.nodes import Nodes
from tests.system.e2e.process import ServerProcess, command
from tests.system.upgrade.load import load
from tests.system.upgrade.releases import NEW, Release, released

pytestmark = pytest.mark.timeout(900)

ENGINES = drawn(["memory", "lsm"], "upgrades")
REFUSED = "reads up to"
"""What a release says of a directory that it is too old for."""


@pytest.fixture(scope="session")
def old() -> Release:
    return released()


@pytest.mark.parametrize("engine", ENGINES)
def test_a_cluster_is_upgraded_node_by_node(tmp_path: Path, old: Release, engine: str) -> None:
    group = Group(tmp_path, "--engine", engine, is_relayed=False)

    def restart(name: str, release: Release) -> None:
        code, errors = group.servers[name].stop()
        assert code == 0, errors
        group.program = release.program
        group.start(name)
        until(lambda: group.status()["healthy"], f"the cluster to be healthy with {name}")
        for server in group.servers.values():
            ask(server, b"COMPACT")

    group.program = old.program
    with group:
        url = "marram://" + ",".join("{}:{}".format(*group.address(name)) for name in NAMES)
        with load(url, tmp_path, old) as workers, marram.connect(url) as db:
            for name in NAMES:
                restart(name, NEW)
                workers.go_on()
            try:
                restart(NAMES[0], old)
                workers.go_on()
            except AssertionError as error:
                assert REFUSED in str(error), error
                restart(NAMES[0], NEW)
            workers.check(db, f"cluster, {engine}")
            for server in group.servers.values():
                workers.check_renewed(server)


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("first", ["replica", "primary"])
def test_a_primary_and_its_replica_are_upgraded_in_turn(
    tmp_path: Path, old: Release, engine: str, first: str
) -> None:
    frame = str(free_port())
    own = {"primary": ("--frame-port", frame), "replica": ("--replica-of", f"127.0.0.1:{frame}")}
    listeners = {name: socket.create_server(("127.0.0.1", 0)) for name in own}
    servers: dict[str, ServerProcess] = {}

    def restart(name: str, release: Release) -> None:
        if name in servers:
            code, errors = servers[name].stop()
            assert code == 0, errors
        servers[name] = ServerProcess(
            tmp_path / name, "--engine", engine, *own[name], **release.listening(listeners[name])
        ).start()

    with ExitStack() as stack:
        for name in own:
            stack.enter_context(listeners[name])
            restart(name, old)
            stack.callback(lambda name=name: servers[name].__exit__(None, None, None))
        url = "marram://{}:{}".format(*listeners["primary"].getsockname())
        with load(url, tmp_path, old) as workers, marram.connect(url) as db:
            second = "primary" if first == "replica" else "replica"
            for name, release in ((first, NEW), (second, NEW), (first, old)):
                restart(name, release)
                for server in servers.values():
                    ask(server, b"COMPACT")
                workers.go_on()
                at = b"%d-%d" % tuple(ask(servers["primary"], b"POSITION"))
                until(
                    lambda at=at: ask(servers["replica"], b"WAITPOS", at, b"1000") == 1,
                    f"the replica to follow, after the {name}",
                )
            workers.check(db, f"{first} first, {engine}")
            for server in servers.values():
                workers.check_renewed(server)


@pytest.mark.parametrize("engine", ENGINES)
def test_a_shared_directory_is_upgraded_process_by_process(
    tmp_path: Path, old: Release, engine: str
) -> None:
    directory = tmp_path / "data"
    marram.open(directory, engine=engine).close()

    def version_of_owner() -> str | None:
        with suppress(ValueError):  # the next owner has not written it yet
            return json.loads((directory / "owner.lock").read_bytes())["marram_version"]

    def owner() -> str:
        return str(until(version_of_owner, "an owner"))

    with load(str(directory), tmp_path, old, "old1", "old2") as workers:
        assert owner() != __version__
        workers.start("new1")
        assert owner() == __version__
        workers.stop("old1", "new1")
        with socket.socket(socket.AF_UNIX) as client:
            client.connect(str(directory / "owner.sock"))
            client.sendall(command(b"SHUTDOWN"))
            client.recv(100)
        workers.go_on()
        until(lambda: owner() != __version__, "the old process to start the next owner")
        workers.start("new2")
        assert owner() == __version__
        with marram.open(directory, shared=True) as db:
            workers.check(db, f"shared directory, {engine}")


def test_a_process_reads_beside_a_transaction_of_the_next_release(
    tmp_path: Path, old: Release
) -> None:
    code = "import marram, sys; assert marram.open(sys.argv[1], shared=True)[b'k'] == b'old'"
    with marram.open(tmp_path / "data", shared=True, linger=0.1) as db:
        db[b"k"] = b"old"
        with db.transaction(exclusive=True) as transaction:
            transaction.put(b"k", b"new")
            command = [old.python, "-c", code, str(tmp_path / "data")]
            subprocess.run(command, env=os.environ | old.variables, check=True, timeout=DEADLINE_S)
        assert db[b"k"] == b"new"


def test_slots_move_between_shards_of_both_releases(tmp_path: Path, old: Release) -> None:
    nodes = Nodes(tmp_path)
    servers = nodes.servers

    def restart(name: str, release: Release) -> None:
        if name in servers:
            code, errors = servers[name].stop()
            assert code == 0, errors
        joins = ("new",) if name == "a" else (nodes.contact("a"), "--shard", "new")
        nodes.serve(name, "--cluster", *joins, **release.program)
        until(lambda: ask(servers[name], b"CLUSTER", b"SHARE") is not None, f"{name} to lead")

    def take(name: str, slots: bytes) -> None:
        def has_taken() -> bool:
            return bool(ask(servers[name], b"CLUSTER", b"TAKE", slots) == b"OK")

        until(has_taken, f"{name} to know the others")
        until(
            lambda: slots in ask(servers[name], b"CLUSTER", b"SHARE"), f"{name} to take {slots!r}"
        )

    with nodes:
        for name in "ab":
            restart(name, old)
        url = "marram://" + ",".join(f"127.0.0.1:{port}" for port in nodes.resp_ports.values())
        with load(url, tmp_path, old) as workers, marram.connect(url) as db:
            restart("b", NEW)
            take("b", b"0-8191")  # from the old one
            workers.go_on()
            take("a", b"0-4095")  # from the new one
            workers.go_on()
            restart("a", NEW)
            workers.check(db, "two shards of one server each", has_outages=True)
