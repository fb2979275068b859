"""Samples replication lag during a load, in two ways that should agree.

    reported   the primary's own figure: the age of the oldest batch that a replica lacks on disk.
               Each sample takes the worst replica.
    seen       a marker is written to the primary, and a replica is polled until it has it. This is
               the time between the two replies. The samples use the replicas in turn.

A replica is polled again POLL_S after each reply. So `seen` has a resolution of POLL_S plus a round
trip, and never underestimates the lag.

Threading: a sampling thread runs inside the `with` block. The load runs in other processes
(`in_workers` of run_load()), so the two don't compete for the GIL.
"""

from __future__ import annotations

import threading
import time
from typing import Any, Final, Self

from marram.errors import Error
from marram.lab.bench.comparisons.replica_set import CATCH_UP_S, ReplicaSet, ServerProbe
from marram.lab.bench.histogram import Histogram

SAMPLE_S: Final = 0.02
POLL_S: Final = 0.0005
_KEY: Final = b"marram-bench:marker"


class LagWatch:
    """Samples every SAMPLE_S while it is open."""

    def __init__(self, servers: ReplicaSet) -> None:
        """Connects; sampling starts with `with`. Raises ConnectionLost."""
        self.reported = Histogram()
        self.seen = Histogram()
        self.bytes = Histogram()
        self.error: Exception | None = None
        """The error that stopped the sampling early, if any."""
        self._primary = ServerProbe(servers.primary.running)
        self._replicas = [ServerProbe(one.running) for one in servers.replicas]
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._over.set()
        self._thread.join()
        for one in (self._primary, *self._replicas):
            one.__exit__()

    def _run(self) -> None:
        number = 0
        due = time.perf_counter()
        try:
            while not self._over.wait(max(0.0, due - time.perf_counter())):
                due = max(due + SAMPLE_S, time.perf_counter())
                number += 1
                self._look(self._primary.replication()["replicas"])
                self._mark(number, self._replicas[number % len(self._replicas)])
        except (Error, OSError) as error:  # the caller checks `error` after the `with` block
            self.error = error

    def _look(self, replicas: list[dict[str, Any]]) -> None:
        """Record the worst lag that the primary reports. Raises Error if it has no replica."""
        if not replicas:
            raise Error("no replica is connected")
        self.reported.record(max(round(one["lag_seconds"] * 1e9) for one in replicas))
        self.bytes.record(max(one["lag_bytes"] for one in replicas))

    def _mark(self, number: int, replica: ServerProbe) -> None:
        """Write a marker, and record how long it takes to appear on the replica."""
        value = b"%d" % number
        self._primary.ask(b"SET", _KEY, value)
        since_ns = time.perf_counter_ns()
        while replica.ask(b"GET", _KEY) != value:
            if time.perf_counter_ns() - since_ns > CATCH_UP_S * 1e9:
                raise Error(f"a replica lacks what was written {CATCH_UP_S:g} s ago")
            time.sleep(POLL_S)
        self.seen.record(time.perf_counter_ns() - since_ns)
