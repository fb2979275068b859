"""The report of `marram prove`: plain text that can be attached to a bug report.

Threading: pure functions.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, Final

from marram.lab.prove.coverage import coverage
from marram.lab.prove.faults import HOW
from marram.lab.prove.run import SYSTEMS, Json, plan_of

_WIDTH: Final = 100
_EXAMPLE_LINES_MAX: Final = 16


def describe_run(result: Json, folder: Path | None) -> str:
    """Return the report of one run. result: from check(). folder: its kept files, or None."""
    plan, operations = plan_of(result), result["operations"]
    verdict = "FAILED" if result["findings"] else "passed"
    is_lossy = plan.durability != "sync" or plan.system == "redis-failover"
    rows = {
        "command": plan.command(),
        "program": f"{result['version']}, durability {plan.durability}",
        "note": is_lossy and "this setting does not promise to keep every acknowledged write",
        "load": f"{result['seconds']:.0f} s, {sum(operations.values()):,} operations: "
        f"{_counts(operations)}; {result['transactions']:,} transactions committed",
        "faults": _counts(result["faults"]) or "none",
        "left out": result["left_out"],
        "undone": "power" in result["faults"] and f"{result['undone_writes']:,} unsynced writes",
        "replayed": _counts(result["steps"]),
        "files": folder and str(folder),
    }
    lines = [f"{plan.system}: {verdict}. {SYSTEMS[plan.system].__doc__}"]
    lines += [_row(name, text) for name, text in rows.items() if text]
    for finding in result["findings"]:
        lines += ["", f"  {finding['name']}: {finding['count']:,} found. The first:"]
        lines += [f"    {line}" for line in finding["example"].splitlines()[:_EXAMPLE_LINES_MAX]]
    return "\n".join(lines) + "\n"


def describe_all(results: list[Json], machine: Mapping[str, Any]) -> Iterator[str]:
    """The end of the report: how the faults were made, what was checked, and on which machine."""
    used = [name for name in HOW if any(name in result["faults"] for result in results)]
    if used:
        yield "How the faults were made. They reached only the processes that this command started."
        yield from (_row(name, HOW[name]) for name in used)
    yield "What was checked."
    yield _row("keys", "reads and writes of single keys are linearizable")
    yield _row("lists", "transactions are strictly serializable, and none is lost")
    yield _row("recovery", "after each fault every program runs, and clients write again")
    shapes = {shape for result in results for shape in result["shapes"]}
    if shapes:
        yield _row("Raft", f"nodes take only steps of the model. {describe_coverage(shapes)}")
    yield "The machine."
    yield from (_row(name, str(text)) for name, text in machine.items())


def describe_coverage(shapes: set[str]) -> str:
    """The share of the model that these shapes cover."""
    found = coverage(shapes)
    return (
        f"They saw {found.shapes_seen:,} of its {found.shapes:,} shapes of state, which stand for "
        f"{found.states_seen / found.states:.1%} of its {found.states:,} states"
    )


def _counts(counts: Mapping[str, int]) -> str:
    return ", ".join(
        f"{counts[name]:,} {name}" for name in sorted(counts, key=lambda n: -counts[n])
    )


def _row(name: str, text: str) -> str:
    lines = textwrap.wrap(text, _WIDTH - 12, break_long_words=False, break_on_hyphens=False)
    return f"  {name:<9} " + ("\n" + " " * 12).join(lines)
