"""What a batch is made of, whichever door it came by.

Threading: frozen values, pure functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

OPS_MAX: Final = 100_000
"""Checks and changes of a batch."""


@dataclass(frozen=True, slots=True)
class Put:
    """Store `value`, for ttl_ms milliseconds or, where that is None, for good."""

    key: bytes
    value: bytes
    ttl_ms: int | None


@dataclass(frozen=True, slots=True)
class Delete:
    """Remove the key."""

    key: bytes


@dataclass(frozen=True, slots=True)
class Check:
    """The key must hold `value`; where that is None: it must exist, or must be missing."""

    key: bytes
    value: bytes | None
    exists: bool


Operation = Put | Delete | Check


def commitif(ops: Sequence[Operation], now_ms: int) -> list[bytes]:
    """COMMITIF's arguments: checks first, whatever their places, then the writes in order.

    now_ms: of the clock by which clients tell deadlines.
    """
    checks: list[list[bytes]] = []
    writes: list[list[bytes]] = []
    for op in ops:
        if isinstance(op, Check):
            if op.value is not None:
                checks.append([op.key, b"IFEQ", op.value])
            else:
                checks.append([op.key, b"IFXX" if op.exists else b"IFNX"])
        elif isinstance(op, Put):
            deadline_ms = 0 if op.ttl_ms is None else now_ms + op.ttl_ms
            writes.append([b"PUT", op.key, op.value, b"%d" % deadline_ms])
        else:
            writes.append([b"DEL", op.key])
    flat = [b"COMMITIF", b"%d" % len(checks)]
    for words in checks:
        flat += words
    flat.append(b"%d" % len(writes))
    for words in writes:
        flat += words
    return flat
