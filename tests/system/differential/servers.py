"""The marram that is compared over a socket: a lone server, or the leader of a cluster."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from zlib import crc32

from tests.depth import SEED
from tests.machine import IS_WINDOWS
from tests.server import serving as servers


def is_leader() -> bool:
    """Whether the running test gets a leader. Half of them do, and the others by the next seed."""
    name = os.environ["PYTEST_CURRENT_TEST"]
    return (crc32(name.encode()) + SEED) % 2 == 0 and not IS_WINDOWS  # which has no cluster


@contextmanager
def serving(directory: Path, **options: Any) -> Iterator[servers.Running]:
    """A server in this process. A leader holds commands back until it is elected."""
    if is_leader():
        options |= {"cluster": "new", "frame_port": 0, "durability": "sync"}
    with servers.serving(directory, **options) as running:
        yield running
