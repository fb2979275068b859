"""Results as Markdown: docs/results.md, and the README's headlines. `make pages` writes them.

Threading: pure functions.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from marram.lab.bench.comparisons.compare_servers import FASTER
from marram.lab.bench.comparisons.report import medians
from marram.lab.bench.report import spread_text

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


def page(results: Mapping[str, Mapping[str, Any]]) -> str:
    """Return docs/results.md. results: those in benchmarks/results, by the stem of their file."""
    small, large, served = results["embedded"], results["embedded-5m"], results["server"]
    valkeys = [name for name in served["settings"]["order"] if name.startswith("valkey")]
    parts = [
        "# Benchmark results",
        "[Benchmarks](benchmarks.md) sums these tables up, and says how to repeat them.",
        "## Against embedded stores",
        _rows_measured(small) + " Only `sync1` and `sync16` wait for the disk; for the other "
        "workloads, lmdb, sqlite3 and diskcache use transactions of 1,000.",
        about(small), embedded(small, "marram-memory"),
        "![against embedded stores](pictures/embedded.png)",
        "## With more data than memory",
        f"{_rows_measured(large)} Each store has {large['settings']['memory_mb']} MiB. `seekwrite` "
        "runs beside compactions, and varies most.",
        about(large), embedded(large, "marram-lsm"),
        "## Against redis-server and valkey-server",
        "Requests a second at equal durability, and the median and range of their ratios. `-P 16` "
        "means pipelines of 16. In the last two rows, less is better.",
        about(served), servers(served, ["redis-server"]),
        "The same run against valkey-server, with one thread and with `--io-threads 2`:",
        servers(served, valkeys),
        "![against redis-server](pictures/server.png)",
        *(_against_kvrocks(results["kvrocks"]) if "kvrocks" in results else ()),
        "## With replicas",
        about(results["replication"]), replicas(results["replication"]),
        "Failovers after `kill -9` of the primary:", failovers(results["replication"]),
        "![a primary and its replicas](pictures/replication.png)",
    ]  # fmt: skip
    return "\n\n".join(parts)


def _against_kvrocks(result: Mapping[str, Any]) -> list[str]:
    return [
        "## Against Kvrocks",
        f"Both keep their data on disk, marram in its `{result['settings']['engine']}` engine. In "
        "the `interval` rows marram syncs once a second, and Kvrocks does not sync.",
        about(result), servers(result, ["kvrocks"]),
    ]  # fmt: skip


def _rows_measured(result: Mapping[str, Any]) -> str:
    rows = result["settings"]["keys"]
    return f"Operations a second in one process, with {rows:,} rows of 16 + 100 bytes."


def about(result: Mapping[str, Any]) -> str:
    """The command, the machine and the versions, as a sentence."""
    facts = result["about"]
    versions = {name: version.partition(" (")[0] for name, version in facts["versions"].items()}
    others = [
        f"{name} {version}" for name, version in versions.items()
        if version and "marram" not in name and "threads" not in name
    ]  # fmt: skip
    machine = f"{facts['cpu']}, {facts['cpus']} cores, {facts['file_system'].partition(' on ')[0]}"
    programs = ", ".join([f"marram at commit {facts['commit']}", *others])
    return f"`{facts['command']}` on {machine}; {programs}."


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


def replicas(result: Mapping[str, Any]) -> str:
    """The throughput of durable SETs with each number of replicas and each ack level."""
    lines = []
    for each in result["set_ups"]:
        found, to_alone = each["medians"], each["ratios"].get("alone")
        ratio = spread_text(to_alone["requests_per_s"]) if to_alone else ""
        rate, latency = f"{found['requests_per_s']:,.0f}", f"{found['p99_ms']:.1f}"
        lines.append([each["name"], rate, ratio, latency])
    return _table(["replicas, ack level", "SET a second", "of a primary alone", "p99, ms"], lines)


def failovers(result: Mapping[str, Any]) -> str:
    """What the failovers lost at each ack level, and how long they took."""
    lines = [
        [
            each["level"] if each["acks"] else "none", str(len(each["rounds"])),
            f"{each['acknowledged']:,}", f"{each['lost']:,}", f"{each['written_ms']['max']:.0f}",
        ]
        for each in result["failover"]
    ]  # fmt: skip
    head = ["ack level", "failovers", "acknowledged writes", "lost", "longest outage, ms"]
    return _table(head, lines)


def headlines(servers: Mapping[str, Any], stores: Mapping[str, Any]) -> str:
    """For the README: four ratios where marram leads in every run, and one where it loses."""
    rows = {row["name"]: row for row in servers["rows"]}
    lines = [
        [title, "Redis", spread_text(rows[name]["ratios"]["redis-server"])]
        for name, title in (
            ("set-50-p16", "durable `SET`, pipelined"),
            ("get-50-p16", "`GET`, pipelined"),
        )
    ]
    lines += [
        [title, shown, spread_text(stores["ratios"][f"marram-{engine} / {peer}"][phase])]
        for title, engine, phase, peer, shown in (
            ("durable writes, 16 threads", "memory", "sync16", "rocksdict", "RocksDB"),
            ("random reads", "memory", "readrandom", "lmdb", "LMDB"),
            ('random reads, `engine="lsm"`', "lsm", "readrandom", "lmdb", "LMDB"),
        )
    ]
    return _table(["workload", "against", "times as fast"], lines)


def _table(head: Sequence[str], rows: Sequence[Sequence[str]]) -> str:
    lines = [head, ["---"] * len(head), *rows]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
