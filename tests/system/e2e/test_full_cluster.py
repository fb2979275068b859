"""Real nodes on small file systems: fill them, delete half, and write again, with no other command.

TEST_DEPTH=1 runs 20 rounds with each engine on each set of disks.
"""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator
from itertools import count, product
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.depth import DEPTH, drawn
from tests.system.e2e.cluster import until
from tests.system.e2e.disks import mount, umount
from tests.system.e2e.group import NAMES, Group
from tests.system.e2e.process import Replies, command

ROUNDS = 20 if DEPTH >= 1 else 2
VALUE_BYTES = 3000
DISKS_MB = [(16, 16, 16), (24, 16, 16), (24, 16, 14)]
CASES = [
    case for engine in ("memory", "lsm") for case in product([engine], drawn(DISKS_MB, engine))
]


@pytest.fixture
def group(tmp_path: Path, engine: str, disks_mb: tuple[int, ...]) -> Iterator[Group]:
    with contextlib.ExitStack() as stack:
        for name, size_mb in zip(NAMES, disks_mb, strict=True):
            (tmp_path / name).mkdir()
            mount("-t", "tmpfs", "-o", f"size={size_mb}m", "tmpfs", str(tmp_path / name))
            stack.callback(umount, tmp_path / name)
        # On a busy machine, shorter timeouts would leave outcomes unknown.
        timeouts = ("--election-timeout-ms", "5000", "--ack-timeout-s", "30")
        group = Group(tmp_path, "--engine", engine, *timeouts, is_relayed=False)
        group.program = {"pipesize": 1 << 20}  # a server blocks when its unread log fills the pipe
        yield stack.enter_context(group)


def send(group: Group, name: str, commands: list[tuple[bytes, ...]]) -> list[Any]:
    with socket.create_connection(group.address(name), timeout=60) as connection:
        connection.sendall(b"".join(command(*words) for words in commands))
        replies = Replies(connection)
        return [replies.read() for _ in commands]


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("engine", "disks_mb"), CASES, ids=str)
def test_a_full_cluster_takes_writes_again_after_deletions(group: Group) -> None:
    leader, numbers, rng = group.leader(), count(), Random(1)
    stored: dict[bytes, bytes] = {}

    def is_full() -> bool:
        """Write a megabyte at once. The disks hold at least six."""
        new = {b"%09d" % next(numbers): rng.randbytes(VALUE_BYTES) for _ in range(350)}
        replies = send(group, leader, [(b"SET", *pair) for pair in new.items()])
        for (key, value), reply in zip(new.items(), replies, strict=True):
            if reply == b"OK":
                stored[key] = value
            else:
                assert "MISCONF no room" in str(reply)
        return b"OK" not in replies and len(stored) * VALUE_BYTES > 6e6

    def have_all_nodes_the_data() -> bool:
        reads = [(b"READONLY",), (b"DBSIZE",), (b"MGET", *stored)]
        wanted = [b"OK", len(stored), list(stored.values())]
        return all(send(group, name, reads) == wanted for name in NAMES)

    for _ in range(ROUNDS):
        until(is_full, "full disks")
        keys = list(stored)[::2]
        replies = send(group, leader, [(b"DBSIZE",), *((b"DEL", key) for key in keys)])
        assert replies == [len(stored), *[1] * len(keys)]
        for key in keys:
            del stored[key]
        until(have_all_nodes_the_data, "the same data at all nodes")
