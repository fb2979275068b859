"""Lets the contenders take turns, and collects their figures.

A machine's speed drifts, so each round runs every contender once, and ratios are taken within a
round (report.py). The order rotates, so that no contender always follows the same one. Where
turns can be short, a round has many of them, so that all contenders meet the same drift.

Threading: the main thread.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain, cycle, islice
from math import ceil
from pathlib import Path
from statistics import fmean
from typing import TypeAlias, TypeVar

T = TypeVar("T")

Figures: TypeAlias = dict[str, float]
"""What one contender measured in one turn, by the name of the row."""

_CALLS_BETWEEN_CLOCKS = 20
_PROGRESS_S = 1


class Failed(Exception):
    """A measurement could not be made, or a store gave a wrong answer."""


@dataclass(slots=True)
class Run:
    """One run of a part.

    scratch: a directory that is removed afterwards.
    is_tiny: do just enough work to show that the part runs.
    figures: by row and contender, one figure for each round.
    versions: of the peers, by name.
    """

    scratch: str
    is_tiny: bool
    figures: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    versions: dict[str, str] = field(default_factory=dict)
    _shown_at: float = field(default=0.0, init=False)

    def size(self, full: int, tiny: int) -> int:
        """How many keys or requests to use."""
        return tiny if self.is_tiny else full

    def seconds(self, full: float) -> float:
        """How long to keep a load up."""
        return 0.05 if self.is_tiny else full

    def folder(self) -> tempfile.TemporaryDirectory[str]:
        """A new, empty directory for one turn."""
        return tempfile.TemporaryDirectory(dir=self.scratch)

    def alternate(
        self,
        contenders: Sequence[str],
        turn: Callable[[str], Figures],
        rounds: int = 5,
        turns: int = 1,
    ) -> None:
        """Call turn(contender) for each contender in each round, and keep what it returns.

        turns: how often the contenders alternate within a round. The round's figure is the mean.
        """
        orders = rotations(contenders)
        for number in range(self.size(rounds, 1)):
            found: dict[tuple[str, str], list[float]] = {}
            for name in chain.from_iterable(islice(orders, self.size(turns, 1))):
                figures = turn(name)
                for row, figure in figures.items():
                    found.setdefault((row, name), []).append(figure)
                shown = ", ".join(f"{row} {figure:,.0f}" for row, figure in figures.items())
                self.show_progress(f"round {number + 1}, {name}: {shown}")
            for (row, name), of_turns in found.items():
                self.keep(row, name, fmean(of_turns))

    def keep(self, row: str, contender: str, figure: float) -> None:
        """Add the figure of one round."""
        self.figures.setdefault(row, {}).setdefault(contender, []).append(float(f"{figure:.5g}"))

    def show_progress(self, text: str) -> None:
        """Print a line on stderr, unless one has just been printed."""
        if time.monotonic() - self._shown_at >= _PROGRESS_S:
            self._shown_at = time.monotonic()
            print(text, file=sys.stderr, flush=True)


def rotations(contenders: Sequence[T]) -> Iterator[list[T]]:
    """The contenders again and again, each time beginning with the next one."""
    for first in cycle(range(len(contenders))):
        yield [*contenders[first:], *contenders[:first]]


def figures_of_program(module: str, arguments: Sequence[str], packages: Path) -> Figures:
    """Run a module that prints figures as a line of JSON. It imports from `packages` first."""
    said = subprocess.check_output(
        [sys.executable, "-m", module, *arguments],
        cwd=Path(__file__).parents[2],
        env=os.environ | {"PYTHONPATH": str(packages)},
    )
    figures: Figures = json.loads(next(line for line in said.splitlines() if line[:1] == b"{"))
    return figures


def timed(work: Callable[[], T]) -> tuple[float, T]:
    """Return the seconds that `work` takes, and its result."""
    began = time.perf_counter()
    result = work()
    return time.perf_counter() - began, result


def rate_for(seconds: float, call: Callable[[T], object], arguments: Iterator[T]) -> float:
    """Call with one argument after the other, which must not run out. Return calls a second."""
    done, began = 0, time.perf_counter()
    while True:
        for argument in islice(arguments, _CALLS_BETWEEN_CLOCKS):
            call(argument)
        done += _CALLS_BETWEEN_CLOCKS
        if (took := time.perf_counter() - began) >= seconds:
            return done / took


def rate_of_load(seconds: float, load: Callable[[int], float], requests: int) -> float:
    """The rate of a load that is given a number of requests, in a run of about `seconds`.

    It begins with `requests`. Runs that are too short only warm up, and size the next one.
    """
    while requests / (rate := load(requests)) < 0.7 * seconds:
        requests = ceil(rate * seconds)
    return rate


def check(is_right: bool, what: str) -> None:
    """Raise Failed unless a contender's answer was right."""
    if not is_right:
        raise Failed(f"a wrong answer: {what}")
