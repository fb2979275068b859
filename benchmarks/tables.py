"""Results as tables of Markdown, for the documents; tests/repo/test_figures.py keeps them in step.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from marram.cli.bench.comparisons.compare_servers import FASTER
from marram.cli.bench.comparisons.report import medians
from marram.cli.bench.report import spread_text

WORDS = {  # for the phases of compare_embedded.py
    "fillrandom": "write, random",
    "overwrite": "overwrite",
    "readrandom": "read, random",
    "readmissing": "read, key missing",
    "readseq": "read all in order",
    "seek100": "100 rows from a key on",
    "seekwrite": "100 rows from a key on, amid writes",
    "sync1": "synced writes, 1 thread",
    "sync16": "synced writes, 16 threads",
}


def about(result: Mapping[str, Any]) -> str:
    """Where and with what it was measured, as a sentence."""
    facts = result["about"]
    versions = {name: version.partition(" (")[0] for name, version in facts["versions"].items()}
    others = [
        f"{name} {version}" for name, version in versions.items()
        if version and "marram" not in name and "threads" not in name
    ]  # fmt: skip
    return (
        f"{facts['cpu']}, {facts['cpus']} cores, {facts['file_system'].partition(' on ')[0]};"
        f" marram at commit {facts['commit']}; {', '.join(others)}."
    )


def embedded(result: Mapping[str, Any], ours: str) -> str:
    """Operations a second, and the best in bold: the rows first in which `ours` wins most."""
    names = [name for name in result["stores"] if name != "dict"]  # which keeps nothing
    names.sort(key=lambda name: not name.startswith("marram"))
    rows = []
    for phase, words in WORDS.items():
        found = {name: medians(result["rounds"], name, phase) or 0.0 for name in names}
        best = max(found, key=lambda name: found[name])
        others = max(found[name] for name in names if not name.startswith("marram"))
        cells = [
            "" if not value else f"**{value:,.0f}**" if name == best else f"{value:,.0f}"
            for name, value in found.items()
        ]
        title = words if words == phase else f"{words} (`{phase}`)"
        rows.append((found[ours] / others, [title, *cells]))
    rows.sort(key=lambda row: -row[0])
    return _table(["", *names], [cells for _, cells in rows])


def servers(result: Mapping[str, Any], others: Sequence[str]) -> str:
    """Rates, and ratios to `others`: the rows first in which marram wins most."""
    rows = sorted(
        result["rows"],
        key=lambda row: (row["better"] != FASTER, -row["ratios"][others[0]]["median"]),
    )
    lines = []
    for row in rows:
        unit = "" if row["unit"] == "1/s" else f", {row['unit']}"
        figures = [f"{row['medians'][name]:,.{1 if unit == ', ms' else 0}f}" for name in others]
        ours = f"{row['medians']['marram']:,.{1 if unit == ', ms' else 0}f}"
        ratios = [spread_text(row["ratios"][name]) for name in others]
        lines.append([row["title"] + unit, *figures, ours, *ratios])
    return _table(["", *others, "marram", *(f"marram / {name}" for name in others)], lines)


def headlines(servers: Mapping[str, Any], stores: Mapping[str, Any]) -> str:
    """For the README: four ratios where marram leads in every run, and one where it does not."""
    rows = {row["name"]: row for row in servers["rows"]}
    lines = [
        [rows[name]["title"] + note, peer, spread_text(rows[name]["ratios"][peer])]
        for name, note, peer in (
            ("set-50-p16", "", "redis-server"),
            ("get-50-p16", "", "redis-server"),
            ("memory", " (less is better)", "valkey-server"),
        )
    ]
    lines[2:2] = [
        [WORDS[phase], peer, spread_text(stores["ratios"][f"marram-memory / {peer}"][phase])]
        for phase, peer in (("readrandom", "lmdb"), ("sync16", "rocksdict"))
    ]
    return _table(["", "beside", "marram / the other"], lines)


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
