"""Prints a load's result as tables, with rich.

If stdout is not a terminal, tables have no colours and are as wide as they need to be.
Not here: computing the figures (results.py).

Threading: the main thread.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from statistics import median
from typing import Any

from rich.console import Console
from rich.markup import escape
from rich.table import Table

_WIDTH = 200  # used if stdout is not a terminal
_ABOUT = ("cpu", "cpus", "load_average", "file_system", "kernel", "python", "commit", "command")


def print_result(result: Mapping[str, Any]) -> None:
    """Print the result of a load, on one server or on several."""
    print_figures = _print_load if result["kind"] == "load" else _print_beside
    print_figures(_console_for(result), result)


def _console_for(result: Mapping[str, Any]) -> Console:
    """Print what the result was measured on, and return the console for the rest."""
    terminal = sys.stdout.isatty()
    console = Console(highlight=False, width=None if terminal else _WIDTH)
    for name in _ABOUT:
        console.print(f"{name}: {result['about'].get(name, '')}", markup=False, soft_wrap=True)
    versions = ", ".join(f"{name} {text}".strip() for name, text in versions_of(result).items())
    console.print(f"versions: {versions}", markup=False, soft_wrap=True)
    console.print(f"durability: {result['about']['durability']}", markup=False, soft_wrap=True)
    console.print()
    return console


def versions_of(result: Mapping[str, Any]) -> dict[str, str]:
    """The versions of the measured programs, by name."""
    found: dict[str, str] = result["about"]["versions"]
    return found


def short(ratio: float) -> str:
    """Format a ratio with two decimals, or with none from 100 on."""
    return f"{ratio:.2f}" if ratio < 100 else f"{ratio:,.0f}"


def _spread_text(found: Mapping[str, float]) -> str:
    """Format a median and its range: "median (min-max)"."""
    return f"{short(found['median'])} ({short(found['min'])}-{short(found['max'])})"


# -- a load ----------------------------------------------------------------------------------------


def load_line(result: Mapping[str, Any]) -> str:
    """Describe the load's settings in one line."""
    settings = result["settings"]
    low, high = settings["size_bytes"]
    size = f"{low}" if low == high else f"{low} to {high}"
    mix = ", ".join(f"{share:.4g} {name}" for name, share in settings["mix"].items())
    rate = settings["rate_per_s"]
    how = f"open loop at {rate:,.0f}/s" if rate else "closed loop"
    return (
        f"{settings['clients']} clients, pipeline {settings['pipeline']}, {how}; {mix}; "
        f"{settings['records']:,} records, {settings['distribution']}, {size} byte values"
    )


def _print_load(console: Console, result: Mapping[str, Any]) -> None:
    """Print the result of a load on one server."""
    console.print(load_line(result), markup=False, soft_wrap=True)
    if result["fill"]:
        filled = result["fill"]
        console.print(
            f"load phase: {filled['records']:,} records in {filled['seconds']:.2f} s:"
            f" {filled['records_per_s']:,.0f} records/s"
        )
    console.print(
        f"{result['requests']:,} requests in {result['seconds']:.2f} s:"
        f" {result['requests_per_s']:,.0f} requests/s; {result['misses']:,} misses"
    )
    names = list(result["latency_ms"])
    table = Table("latency, ms", "requests", *names)
    for column in table.columns[1:]:
        column.justify = "right"
    rows = [("all", result["requests"], result["latency_ms"])]
    if len(result["kinds"]) > 1:
        rows += [
            (name, one["requests"], one["latency_ms"]) for name, one in result["kinds"].items()
        ]
    for name, count, latency in rows:
        table.add_row(name, f"{count:,}", *(f"{latency[key]:,.3f}" for key in names))
    console.print(table)


def _print_beside(console: Console, result: Mapping[str, Any]) -> None:
    """Print the result of the same load on several servers."""
    servers = result["servers"]
    console.print(load_line(result), markup=False, soft_wrap=True)
    first = next(iter(servers))
    console.print(f"medians; in brackets {first} / this one, turn by turn: median (min-max)")
    names = ("requests_per_s", "p50_ms", "p99_ms")
    table = Table("server", *(name.replace("_per_", "/").replace("_", " ") for name in names))
    for column in table.columns[1:]:
        column.justify = "right"
    for server, figures in servers.items():
        cells = [f"{median(figures[name]):,.6g}" for name in names]
        if server != first:
            ratios = result["ratios"][server]
            cells = [
                f"{cell} [{_spread_text(ratios[name])}]"
                for cell, name in zip(cells, names, strict=True)
            ]
        table.add_row(server, *map(escape, cells))
    console.print(table)
