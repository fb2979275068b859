"""A primary with two replicas, beside a primary alone.

Threading: the main thread.
"""

from __future__ import annotations

from benchmarks.kit.report import Part, Row, Table
from benchmarks.kit.rounds import Figures, Run, check, rate_of_load
from marram.lab.bench.comparisons.replica_set import Level, replica_set
from marram.lab.bench.generator import Load, run_load
from marram.lab.bench.workload import Workload

_TEXT = """\
This shows what replicas cost, so the peer is marram itself. 50 clients of `marram bench` send
synced `SET`s of 100 bytes. The three servers share the cores and the disk, which replicas on
machines of their own would not. With the ack level, a write waits for two syncs in a row, because
a primary sends only what is on its own disk."""

_ALONE = "a primary alone"
_SET_UPS = {  # the number of replicas, and the ack level
    _ALONE: (0, Level()),
    "two replicas, no ack level": (2, Level()),
    "two replicas, one of them on disk before the reply": (2, Level(acks=1, on_disk=True)),
}


def measure(run: Run) -> None:
    """Each turn has new servers."""
    workload = Workload(
        read=0, update=1, records=run.size(100_000, 100), size_min=100, size_max=100
    )

    def turn(name: str) -> Figures:
        with run.folder() as folder, replica_set(folder, "memory", "sync", *_SET_UPS[name]) as made:

            def load(requests: int) -> float:
                endpoint = made.primary.running.endpoint
                measured = run_load(Load(endpoint, workload, requests=requests, fill=False))
                check(not measured.errors, measured.last_error)
                made.wait_caught_up()
                return measured.requests_per_s

            return {"set": rate_of_load(run.seconds(2.5), load, run.size(10_000, 200))}

    run.alternate(list(_SET_UPS), turn)


_ROWS = [Row("set", name, ours=name) for name in _SET_UPS if name != _ALONE]
PART = Part("replicas", "Replicas", _TEXT, [Table("requests a second", [_ALONE], _ROWS)], measure)
