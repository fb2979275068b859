"""The results of the campaign: which step has passed on which source, and which seeds have failed.

They are kept in results.json, which is tracked, so that a run can resume on another machine.

Not here: getting a result (running.py).
Threading: one thread.
"""

from __future__ import annotations

import json
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Final, Self

from tools.qualify.steps import Step

PATH: Final = Path(__file__).with_name("results.json")


@dataclass(frozen=True)
class Source:
    """A state of the tracked `src`. tree: its hash in git. commit: the last that changed it."""

    tree: str
    commit: str

    @property
    def seed(self) -> int:
        """The first of this source's seeds. It is far from those that were chosen by hand."""
        return 1_000_000 + 1000 * int(self.tree[:5], 16)


@dataclass(frozen=True)
class Result:
    """How a step has ended.

    tree: the source for which it counts. commit: the source on which it ran, which is an earlier
    one if the result was carried over a fix. why_failed: "" if it has passed.
    """

    tree: str
    commit: str
    minutes: int
    counts: dict[str, int]
    why_failed: str = ""


@dataclass
class Results:
    """The newest result of each step, and its seeds that have ever failed, by its name."""

    source: Source
    steps: dict[str, Result] = field(default_factory=dict)
    failed_seeds: dict[str, list[int]] = field(default_factory=dict)

    @classmethod
    def load(cls, path: Path = PATH) -> Self:
        """Read what save() has written."""
        kept = json.loads(path.read_text())
        steps = {name: Result(**result) for name, result in kept["steps"].items()}
        return cls(Source(**kept["source"]), steps, kept["failed_seeds"])

    def save(self, path: Path = PATH) -> None:
        """Replace the file in one step, so that Ctrl-C leaves the old or the new results."""
        written = path.with_suffix(".new")
        written.write_text(json.dumps(asdict(self), indent=1, sort_keys=True) + "\n")
        written.replace(path)

    def has_passed(self, name: str) -> bool:
        """Whether a step has passed for the present source."""
        result = self.steps.get(name)
        return result is not None and result.tree == self.source.tree and not result.why_failed

    def record(self, name: str, result: Result, failed_seeds: Iterable[int]) -> None:
        """Replace a step's result, and remember its failed seeds for good."""
        self.steps[name] = result
        if seeds := sorted({*self.failed_seeds.get(name, ()), *failed_seeds}):
            self.failed_seeds[name] = seeds

    def move_to(self, source: Source, carried: Iterable[str] = ()) -> None:
        """Go on with this source. Of the steps that have passed, only `carried` still count."""
        for name in filter(self.has_passed, carried):
            self.steps[name] = replace(self.steps[name], tree=source.tree)
        if source.tree != self.source.tree:
            self.source = source

    def table(self, steps: Iterable[Step]) -> str:
        """The results in Markdown: a sentence with their commits, and a table."""
        rows = [f"| `{step.name}` | {step.what} | {self._outcome(step.name)} |" for step in steps]
        return "\n".join([self._commits(), "", "| step | what | result |", "|---|---|---|", *rows])

    def _commits(self) -> str:
        names: dict[str, list[str]] = {}
        for name in filter(self.has_passed, self.steps):
            names.setdefault(self.steps[name].commit, []).append(f"`{name}`")
        text = f"These results are for the source of `{self.source.commit}`."
        if earlier := [commit for commit in names if commit != self.source.commit]:
            again = ", ".join(names.get(self.source.commit, ["none"]))
            commits = " and ".join(f"`{commit}`" for commit in earlier)
            text += f" The steps that ran on it are {again}. The others ran on {commits}, and the"
            text += " later fixes cannot affect them."
        return text

    def _outcome(self, name: str) -> str:
        result = self.steps.get(name)
        if result is None or result.tree != self.source.tree:
            return "not run"
        if result.why_failed:
            return f"**failed**: {result.why_failed}"
        text = "passed"
        if result.counts:
            text += ": " + ", ".join(f"{n:,} {what}" for what, n in sorted(result.counts.items()))
        return text
