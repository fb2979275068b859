"""Acks: how many replicas a write waits for.

Not here: the command that asks a server for it (client/ack_levels.py).
Threading: immutable values.
"""

from __future__ import annotations

from dataclasses import dataclass

from marram.errors import InvalidArgument
from marram.foundation.arguments import Duration, to_seconds

_REPLICAS_MAX = 1000


@dataclass(frozen=True, slots=True, init=False)
class Acks:
    """How many replicas must have a write before it returns, and before any client can read it.

    replicas: 1 to 1000.
    on_disk: they must have it on disk; if False, it is enough that they have applied it.
    timeout: how long to wait for them, in seconds; None for the server's `ack_timeout_s`, which
        is also the limit.
    timeout_s: the field that holds `timeout`, as dataclasses.replace() and stored values name it.
    """

    replicas: int
    on_disk: bool = True
    timeout_s: float | None = None

    def __init__(
        self,
        replicas: int,
        on_disk: bool = True,
        timeout: Duration | None = None,
        *,
        timeout_s: float | None = None,
    ) -> None:
        given = timeout_s if timeout is None else timeout
        seconds = None if given is None else to_seconds(given, "timeout")
        if isinstance(replicas, bool) or not isinstance(replicas, int):
            raise InvalidArgument(f"acks must be a number of replicas, not {replicas!r}")
        if not 0 <= replicas <= _REPLICAS_MAX:
            raise InvalidArgument(f"acks must be 0 .. {_REPLICAS_MAX}, not {replicas}")
        if seconds is not None and not 0 < seconds <= 10**6:
            raise InvalidArgument(f"timeout must be positive, not {given!r}")
        for name, value in (("replicas", replicas), ("on_disk", on_disk), ("timeout_s", seconds)):
            object.__setattr__(self, name, value)

    @property
    def timeout(self) -> float | None:
        """How long to wait for the replicas, in seconds; None for the server's default."""
        return self.timeout_s

    def __bool__(self) -> bool:
        return self.replicas > 0


def checked_acks(acks: int | Acks) -> Acks:
    """Convert a number to Acks. Raises InvalidArgument."""
    return acks if isinstance(acks, Acks) else Acks(acks)
