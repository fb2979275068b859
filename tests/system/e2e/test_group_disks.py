"""An elected group of real processes, each with a small disk of its own."""

from __future__ import annotations

import contextlib
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.e2e.cluster import until
from tests.system.e2e.disks import mount, umount
from tests.system.e2e.group import NAMES, Group, load

DISK_BYTES = 100 << 20


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """With a file system for each member."""
    path = tmp_path_factory.mktemp("disks")
    with contextlib.ExitStack() as mounted:
        for name in NAMES:
            (path / name).mkdir()
            mount("-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(path / name))
            mounted.callback(umount, path / name)
        yield path


@pytest.fixture(scope="module")
def group(directory: Path) -> Iterator[Group]:
    with Group(directory, is_relayed=False) as group:
        yield group


def fill(path: Path) -> None:
    """Take all room that is left, also what the store has freed since the last call."""
    with path.open("ab", buffering=0) as ballast, contextlib.suppress(OSError):
        while True:
            ballast.write(bytes(1 << 16))


def leads(group: Group, name: str) -> bool:
    """False also while that changes, when a member may refuse to say."""
    role = group.ask(name, b"ROLE")
    return not isinstance(role, Exception) and role[0] == b"master"


def doctor(group: Group, name: str) -> str:
    host, port = group.address(name)
    command = [sys.executable, "-m", "marram.cli.main", "doctor", "--connect", f"{host}:{port}"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


@pytest.mark.slow
def test_writes_go_on_while_the_leaders_disk_is_full(group: Group, directory: Path) -> None:
    full = group.leader()
    with load(group, 4, 5) as clients:
        fill(directory / full / "ballast")
        until(lambda: any(leads(group, each) for each in NAMES if each != full), "another leader")
        before = sum(client.acknowledged for client in clients)
        until(lambda: sum(client.acknowledged for client in clients) > before + 50, "writes")

    def shows_it() -> bool:
        fill(directory / full / "ballast")  # a checkpoint that ends meanwhile frees logs
        return "no room for writes" in str(group.status().get("problems"))

    until(shows_it, "the status says so")
    assert "Make room on the disk" in doctor(group, group.leader())
    (directory / full / "ballast").unlink()
    until(lambda: group.status()["healthy"], "all is well")


@pytest.mark.slow
def test_the_founder_that_was_removed_serves_nothing_with_the_options_it_had(group: Group) -> None:
    founder = NAMES[0]
    node = group.ask(founder, b"CLUSTER", b"MYID")[:32]
    until(lambda: group.ask(group.leader(), b"CLUSTER", b"REMOVE", node) == b"OK", "it is removed")
    until(lambda: len(group.members()) == 2, "two members")
    group.await_removal(founder)
    group.servers[founder].stop()
    group.start(founder)
    for words in ((b"SET", b"k", b"v"), (b"GET", b"k")):
        assert "this node was removed from its cluster" in str(group.ask(founder, *words))
    assert "this node was removed from its cluster" in doctor(group, founder)
    assert group.leader() != founder
