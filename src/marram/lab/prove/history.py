"""A history: what the clients of a run asked for and saw, and when.

There are two kinds of key. A *register* is read and overwritten, one operation at a time. A *list*
is read and appended to, in transactions. No number is written twice, so a read names the writes
that it shows.

Not here: judging a history (registers.py, anomalies.py).
Threading: plain values.
"""

from __future__ import annotations

from typing import Any, Literal, NamedTuple

Outcome = Literal["ok", "failed", "unknown"]
"""failed: the store said that nothing changed. unknown: the write may take effect, even later."""


class Step(NamedTuple):
    """One access to a key.

    verb: "get" or "put" of a register; "read" or "append" of a list.
    value: the number that is written; or, once it is known, the number or list that was read.
    """

    verb: str
    key: str
    value: Any = None

    def __str__(self) -> str:
        if self.verb == "read" and self.value is not None and len(self.value) > 4:
            return f"read {self.key} [... {', '.join(map(str, self.value[-3:]))}]"
        return f"{self.verb} {self.key} {self.value}"


class Operation(NamedTuple):
    """A transaction on lists, or one step on a register.

    began, ended: seconds on the machine's monotonic clock, which all processes share.
    note: the node that answered, if the client knows it; or the error.
    """

    client: int
    began: float
    ended: float
    outcome: Outcome
    steps: list[Step]
    note: str = ""

    @property
    def is_transaction(self) -> bool:
        """Whether its keys are lists."""
        return self.steps[0].verb in ("read", "append")

    def __str__(self) -> str:
        steps = "; ".join(map(str, self.steps))
        return (
            f"client {self.client}, {self.began:.3f} to {self.ended:.3f}, {self.outcome}: {steps}"
        )


class Finding(NamedTuple):
    """A broken promise. name: the kind of anomaly. evidence: one or more lines that show it."""

    name: str
    evidence: str
