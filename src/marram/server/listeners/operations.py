"""The operations of a batch from HTTP or gRPC, and the COMMITIF command that they become.

Threading: frozen values, pure functions.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

OPS_MAX: Final = 100_000
"""The most checks and changes in one batch."""


@dataclass(frozen=True, slots=True)
class Put:
    """Store `value`. ttl_ms: its time to live; None for no expiry."""

    key: bytes
    value: bytes
    ttl_ms: int | None


@dataclass(frozen=True, slots=True)
class Delete:
    """Delete the key."""

    key: bytes


@dataclass(frozen=True, slots=True)
class Check:
    """The key must have `value`. If that is None, it must exist or not, as `exists` says."""

    key: bytes
    value: bytes | None
    exists: bool


Operation = Put | Delete | Check


def commitif(ops: Sequence[Operation]) -> list[bytes]:
    """Return the COMMITIF command for a batch: all checks first, then the writes in their order."""
    checks: list[list[bytes]] = []
    writes: list[list[bytes]] = []
    for op in ops:
        if isinstance(op, Check):
            if op.value is not None:
                checks.append([op.key, b"IFEQ", op.value])
            else:
                checks.append([op.key, b"IFXX" if op.exists else b"IFNX"])
        elif isinstance(op, Put):
            expiry = b"0" if op.ttl_ms is None else b"+%d" % op.ttl_ms
            writes.append([b"PUT", op.key, op.value, expiry])
        else:
            writes.append([b"DEL", op.key])
    flat = [b"COMMITIF", b"%d" % len(checks)]
    for args in checks:
        flat += args
    flat.append(b"%d" % len(writes))
    for args in writes:
        flat += args
    return flat
