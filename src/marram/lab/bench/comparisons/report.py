"""Prints the results of comparisons as tables, with rich.

Not here: computing the figures, which are read from the result (results.py).

Threading: the main thread.
"""

from __future__ import annotations

import statistics
from collections.abc import Mapping, Sequence
from typing import Any

from rich.console import Console
from rich.table import Table
from rich.text import Text

from marram.lab.bench.comparisons.compare_embedded import PHASES, SECONDS
from marram.lab.bench.comparisons.compare_servers import met
from marram.lab.bench.comparisons.measure_replication import COST_MAX, shared_cores
from marram.lab.bench.report import console_for, print_beside, print_load, spread_text


def print_result(result: Mapping[str, Any]) -> None:
    """A result of any kind, on stdout."""
    _PRINTERS[result["kind"]](console_for(result), result)


# -- servers ---------------------------------------------------------------------------------------


def _print_server(console: Console, result: Mapping[str, Any]) -> None:
    settings = result["settings"]
    names = settings["order"]
    others = [name for name in names if name != "marram"]
    console.print(
        f"medians of {settings['pairs']} alternating runs of each; ratios marram / other, pair by"
        f" pair: median (min-max){'; QUICK: figures are no evidence' if settings['quick'] else ''}"
    )
    table = Table("work", "unit", *names)
    for name in others:
        table.add_column(f"marram / {name}")
    table.add_column("target")
    table.add_column("p99 ms")
    for column in table.columns[2:]:
        column.justify = "right"
    for row in result["rows"]:
        cells: list[str | Text] = [f"{row['medians'][name]:,.6g}" for name in names]
        for name in others:
            style = "green" if met(row, name) else "red"
            cells.append(Text(spread_text(row["ratios"][name]), style=style))
        sign = ">=" if row["better"] == "higher" else "<="
        p99 = " / ".join(f"{row['p99_ms'][name]:.2f}" for name in names if name in row["p99_ms"])
        table.add_row(row["title"], row["unit"], *cells, f"{sign} {row['target']:g}", p99 or "-")
    console.print(table)
    missed = [row["name"] for row in result["rows"] if others and not met(row, others[0])]
    reached = len(result["rows"]) - len(missed)
    console.print(
        f"{reached} of {len(result['rows'])} targets against {others[0]} met"
        + (f"; missed: {', '.join(missed)}" if missed else "")
    )


# -- embedded stores -------------------------------------------------------------------------------


def medians(rounds: Sequence[Mapping[str, Any]], name: str, phase: str) -> float | None:
    """Return the median of a store's figures for a phase; None if the store skipped the phase."""
    figures = [one[name][phase] for one in rounds if phase in one[name]]
    return statistics.median(figures) if figures else None


def _print_embedded(console: Console, result: Mapping[str, Any]) -> None:
    names, rounds = list(result["stores"]), result["rounds"]
    for name, store in result["stores"].items():
        console.print(f"{name} {store['version']}".rstrip() + f": {store['note']}", markup=False)
    table = Table("medians", *names, title=f"{len(rounds)} rounds of each", title_justify="left")
    for phase, unit in PHASES.items():
        found = [medians(rounds, name, phase) for name in names]
        digits = 3 if unit == SECONDS else 0
        cells = ["-" if one is None else f"{one:,.{digits}f}" for one in found]
        table.add_row(f"{phase} {unit}", *cells)
    _right(table)
    console.print(table)
    for ours in (name for name in names if name.startswith("marram-")):
        others = [name for name in names if name != ours]
        title = (
            f"{ours} / each other, round by round: median (min-max); of s and MB, less is better"
        )
        table = Table("", *others, title=title, title_justify="left")
        for phase, unit in PHASES.items():
            found_ratios = [result["ratios"][f"{ours} / {name}"].get(phase) for name in others]
            if any(found_ratios):
                cells = ["-" if one is None else spread_text(one) for one in found_ratios]
                table.add_row(f"{phase} {unit}", *cells)
        _right(table)
        console.print(table)


# -- a primary and its replicas --------------------------------------------------------------------


def _print_replication(console: Console, result: Mapping[str, Any]) -> None:
    settings = result["settings"]
    if settings["quick"]:
        console.print("QUICK: figures are no evidence")
    warning = shared_cores(result["about"]["cpus"], settings["replicas"])
    if warning:
        console.print(warning, markup=False, soft_wrap=True)
    if result["set_ups"]:
        _print_set_ups(console, result)
    if result["lag"]:
        _print_lag(console, result["lag"])
    if result["failover"]:
        _print_failover(console, result["failover"])
    if result["catch_up"]:
        table = Table("catching up", "MB", "s", "MB/s", "writes/s", "by")
        for row in result["catch_up"]:
            table.add_row(
                f"{row['writes']:,} writes of {row['size_bytes']} bytes",
                f"{row['mb']:,.1f}",
                f"{row['seconds']:.2f}",
                f"{row['mb_per_s']:,.1f}",
                f"{row['writes_per_s']:,.0f}",
                row["by"],
            )
        _right(table)
        console.print(table)


def _print_set_ups(console: Console, result: Mapping[str, Any]) -> None:
    settings = result["settings"]
    title = (
        f"SET, {settings['clients']} clients, {settings['size_bytes']} byte values: medians of"
        f" {settings['rounds']}; ratios round by round: median (min-max)"
    )
    table = Table(
        "set-up",
        "requests/s",
        "p50 ms",
        "p99 ms",
        "cpu ms / 1,000: primary",
        "each replica",
        "requests/s / alone",
        "primary's cpu / alone",
        "requests/s / local",
        title=title,
        title_justify="left",
    )
    for row in result["set_ups"]:
        found, ratios = row["medians"], row["ratios"]
        cells = [
            f"{found['requests_per_s']:,.0f}",
            f"{found['p50_ms']:.2f}",
            f"{found['p99_ms']:.2f}",
            f"{found['primary_cpu_ms']:.2f}",
            f"{found['replica_cpu_ms']:.2f}" if row["replicas"] else "-",
        ]
        for against, figure in (
            ("alone", "requests_per_s"),
            ("alone", "primary_cpu_ms"),
            ("local", "requests_per_s"),
        ):
            cells.append(spread_text(ratios[against][figure]) if against in ratios else "-")
        table.add_row(row["name"], *cells)
    _right(table)
    console.print(table)
    costs = cost_of_one(result)
    if costs is not None:
        lost, more = costs
        console.print(
            f"one asynchronous replica costs {lost:.0%} of the throughput (aim: at most"
            f" {COST_MAX:.0%}: {'met' if lost <= COST_MAX else 'missed'}) and {more:+.0%} of the"
            " primary's processor time a request",
            soft_wrap=True,
        )


def cost_of_one(result: Mapping[str, Any]) -> tuple[float, float] | None:
    """What one asynchronous replica costs a primary; None: it was not measured.

    Returns (the fraction of throughput lost, the fraction of CPU time added per request).
    """
    for row in result["set_ups"]:
        if (row["replicas"], row["acks"]) == (1, 0) and "alone" in row["ratios"]:
            ratios = row["ratios"]["alone"]
            lost, more = (ratios[one]["median"] for one in ("requests_per_s", "primary_cpu_ms"))
            return 1 - lost, more - 1
    return None


def _print_lag(console: Console, lag: Mapping[str, Any]) -> None:
    names = ("p50", "p90", "p99", "max")
    title = (
        f"open loop, {lag['rate_per_s']:,.0f}/s due and {lag['requests_per_s']:,.0f}/s answered,"
        f" {lag['unsent']:,} given up; {lag['samples']:,} samples"
    )
    table = Table("lag, ms", *names, title=title, title_justify="left")
    for name, text in (("seen_ms", "as a client sees it"), ("reported_ms", "as it is reported")):
        table.add_row(text, *(f"{lag[name][key]:,.2f}" for key in names))
    _right(table)
    console.print(table)


def _print_failover(console: Console, rows: Sequence[Mapping[str, Any]]) -> None:
    titles = ("noticed", "promoted", "first write", "first write at the level")
    title = (
        f"primary killed under load, {len(rows[0]['rounds'])} times: ms since then, median (max)"
    )
    table = Table("level", *titles, "acknowledged", "lost", title=title, title_justify="left")
    for row in rows:
        times = (row[f"{name}_ms"] for name in ("noticed", "promoted", "written", "leveled"))
        cells = ["-" if one is None else f"{one['median']:.1f} ({one['max']:.1f})" for one in times]
        style = "red" if row["acks"] and row["lost"] else ""
        lost = Text(f"{row['lost']:,}", style=style)
        table.add_row(row["level"], *cells, f"{row['acknowledged']:,}", lost)
    _right(table)
    console.print(table)


def _right(table: Table) -> None:
    for column in table.columns[1:]:
        column.justify = "right"


_PRINTERS = {
    "load": print_load,
    "beside": print_beside,
    "server": _print_server,
    "embedded": _print_embedded,
    "replication": _print_replication,
}
