"""One run: start a system, inject faults under load, and check what the clients saw.

A run's folder has all that the checks need, so they can be repeated:

    run.json          the plan, and what was counted and found while the system ran
    history.jsonl     the operations, one on each line (history.py)
    faults.txt        what was injected, and when
    NAME/log          the output of each machine; NAME/trace has a node's steps of Raft

Not here: the checks themselves (registers.py, anomalies.py, replay.py), and the report.
Threading: the main thread.
"""

from __future__ import annotations

import json
import time
from collections import Counter
from pathlib import Path
from typing import Any, Final

from marram.errors import Unsupported
from marram.lab.prove.anomalies import anomalies
from marram.lab.prove.clients import TIMEOUT_S
from marram.lab.prove.faults import Faults
from marram.lab.prove.history import Finding, Operation, Step
from marram.lab.prove.machine import build_shim
from marram.lab.prove.others import Etcd, Postgres, Redis, RedisFailover
from marram.lab.prove.plan import Plan
from marram.lab.prove.registers import violations
from marram.lab.prove.replay import replay_shard
from marram.lab.prove.systems import (
    OF_DISK_AND_CLOCK,
    PATIENCE_S,
    Cluster,
    Embedded,
    Server,
    Shards,
    Shared,
    System,
)
from marram.lab.prove.workload import Workload

SYSTEMS: Final[dict[str, type[System]]] = {
    "embedded": Embedded,
    "shared": Shared,
    "server": Server,
    "cluster": Cluster,
    "shards": Shards,
    "etcd": Etcd,
    "postgres": Postgres,
    "redis": Redis,
    "redis-failover": RedisFailover,
}

Json = dict[str, Any]


def run(plan: Plan, folder: Path) -> None:
    """Run a plan, and record it in an empty folder.

    Raises Unsupported if a program is not installed, and Error if the system does not start.
    """
    kind = SYSTEMS[plan.system]
    names = [name for name in kind.faults if name in (plan.faults or kind.faults)]
    shim, left_out = None, ""
    if any(name in OF_DISK_AND_CLOCK for name in names):
        try:
            shim = build_shim(folder)
        except Unsupported as error:
            names = [name for name in names if name not in OF_DISK_AND_CLOCK]
            left_out = f"{', '.join(OF_DISK_AND_CLOCK)}: {error}"
    system = kind(plan, folder, shim)
    workload = Workload(plan, system.client)
    faults = Faults(system, workload, names)
    try:
        system.set_up()
        system.start()
        began = time.monotonic()
        workload.start()
        faults.run()
        seconds = time.monotonic() - began
        findings = list(faults.findings)
        if not workload.stop(PATIENCE_S):
            findings.append(Finding("hang", f"a call has not returned for {PATIENCE_S:.0f} s"))
        elif not findings and not workload.read_all(PATIENCE_S):
            findings.append(Finding("no recovery", f"the last read: {workload.history[-1].note}"))
    finally:
        # Stop the clients first, so that none connects to a port after it has been freed.
        workload.stop(2 * TIMEOUT_S)
        system.close()
    recorded = {
        "plan": plan._asdict(),
        "version": system.version(),
        "began": began,
        "seconds": seconds,
        "faults": faults.counts,
        "left_out": left_out,
        "undone_writes": faults.undone_writes,
        "findings": findings + workload.errors,
    }
    (folder / "run.json").write_text(json.dumps(recorded))
    (folder / "faults.txt").write_text("".join(f"{line}\n" for line in faults.lines))
    with (folder / "history.jsonl").open("w") as file:
        file.writelines(json.dumps(operation) + "\n" for operation in list(workload.history))


def plan_of(result: Json) -> Plan:
    """The plan of a recorded run."""
    plan = Plan(**result["plan"])
    return plan._replace(faults=tuple(plan.faults))


def check(folder: Path) -> Json:
    """Check the run in a folder. Returns its run.json, with all findings and counts added."""
    result: Json = json.loads((folder / "run.json").read_text())
    plan = plan_of(result)
    with (folder / "history.jsonl").open() as file:
        operations = [Operation(*json.loads(line)) for line in file]
    history = [each._replace(steps=[Step(*step) for step in each.steps]) for each in operations]
    findings = [*result["findings"], *violations(history), *anomalies(history)]
    steps, shapes = Counter[str](), set[str]()
    for shard in range(SYSTEMS[plan.system].shards):
        traces = [folder / f"node{3 * shard + number}" / "trace" for number in (1, 2, 3)]
        replay = replay_shard(traces, result["began"], history, plan.lease_ms / 1000)
        findings += replay.findings
        steps += replay.steps
        shapes |= replay.shapes
    examples = dict(reversed(findings))
    return result | {
        "operations": Counter(operation.outcome for operation in history),
        "transactions": sum(each.is_transaction and each.outcome == "ok" for each in history),
        "steps": steps,
        "shapes": sorted(shapes),
        "findings": [
            {"name": name, "count": count, "example": examples[name]}
            for name, count in Counter(name for name, _ in findings).items()
        ],
    }
