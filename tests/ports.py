"""Ports for servers that are told theirs: free, and not given to anybody else before they listen.

The system gives outgoing connections ports from 32768 on, so these are below; and so is the bus of
a Redis Cluster, 10,000 above.

A port that was given out is unbound until its server starts, and while it restarts. So each worker
of pytest has a range of its own, and gives a port out again only after all others of that range.
"""

from __future__ import annotations

import os
import random
import socket
from contextlib import ExitStack
from itertools import cycle, islice

_WORKER = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
_WORKERS = min(int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")), 50)
_SHARE = 10_000 // _WORKERS
_OWN = range(10_000, 20_000)[_WORKER % _WORKERS * _SHARE :][:_SHARE]

# The start is random because another run on this machine has the same ranges.
_unused = islice(cycle(_OWN), random.SystemRandom().randrange(_SHARE), None)


def free_port() -> int:
    """One that nobody listens on now."""
    return free_ports(1)[0]


def free_ports(count: int, apart: int = 1) -> list[int]:
    """So many, each that far above the one before."""
    while True:
        ports = list(islice(_unused, count * apart))
        if ports[-1] < ports[0]:  # the range has ended among them
            continue
        with ExitStack() as open_ones:
            try:
                for port in ports:
                    open_ones.enter_context(socket.create_server(("127.0.0.1", port)))
            except OSError:
                continue
        return ports[::apart]
