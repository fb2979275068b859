"""Checks that the history of each register is linearizable.

Every write must have a unique value. The write and the reads of one value span a *zone*, between
the earliest end and the latest beginning among these operations. There are two kinds of zone:

    held     the earliest end comes first: the register had the value throughout the zone
    passed   the latest beginning comes first: the register had the value at some time in the zone

A history is linearizable exactly if no read ends before its write begins, no two held zones
overlap, and no held zone covers a passed zone.

Not here: transactions (anomalies.py).
Threading: pure functions.
Source: Gibbons and Korach, Testing Shared Memories, 1997.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from itertools import pairwise
from typing import NamedTuple

from marram.lab.prove.history import Finding, Operation

_Zone = tuple[float, float, int]  # from when, until when, and the value


class Op(NamedTuple):
    """An operation as its client saw it. value: 0 is what the register held at first."""

    began: float
    ended: float  # infinity if the outcome is unknown
    value: int
    is_write: bool


def violations(history: Iterable[Operation]) -> list[Finding]:
    """One finding for each register of a history that is not linearizable."""
    registers: defaultdict[str, list[Op]] = defaultdict(list)
    for operation in history:
        verb, key, value = operation.steps[0]
        if verb in ("get", "put") and operation.outcome == "ok":
            registers[key].append(Op(operation.began, operation.ended, value, verb == "put"))
        elif verb == "put" and operation.outcome == "unknown":
            registers[key].append(Op(operation.began, math.inf, value, is_write=True))
    reasons = {key: why_not(ops) for key, ops in registers.items()}
    return [Finding("not linearizable", f"{key}: {why}") for key, why in reasons.items() if why]


def why_not(history: Iterable[Op]) -> str:
    """What is wrong with a history; "" if it is linearizable."""
    by_value: defaultdict[int, list[Op]] = defaultdict(list)
    by_value[0].append(Op(-math.inf, -math.inf, 0, is_write=True))
    for op in history:
        by_value[op.value].append(op)
    held: list[_Zone] = []
    passed: list[_Zone] = []
    for value, ops in by_value.items():
        writes = [op for op in ops if op.is_write]
        if len(writes) != 1:
            return f"{value} was read, but its write had failed or was never made"
        if min(op.ended for op in ops) < writes[0].began:
            return f"{value} was read before it was written"
        if math.isinf(writes[0].ended) and writes[0].ended > 0 and len(ops) == 1:
            # A write with an unknown outcome that no read shows may never have happened.
            continue
        first_end, last_beginning = min(op.ended for op in ops), max(op.began for op in ops)
        zones = held if first_end < last_beginning else passed
        zones.append((min(first_end, last_beginning), max(first_end, last_beginning), value))
    held.sort()
    for (_, stop, value), (start, _, other) in pairwise(held):
        if start < stop:
            return f"it must have held both {value} and {other} at {start:.3f}"
    return _covered(held, passed)


def _covered(held: list[_Zone], passed: list[_Zone]) -> str:
    """Return an error text if a held zone covers a passed zone, or else ""."""
    at = 0
    for start, stop, value in sorted(passed):
        while at < len(held) and held[at][1] <= start:
            at += 1
        if at < len(held) and held[at][0] < start and stop < held[at][1]:
            return f"it must have held both {value} and {held[at][2]} by {stop:.3f}"
    return ""
