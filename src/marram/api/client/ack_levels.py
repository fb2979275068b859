"""The arguments `acks` and `at_least`: how far a write must replicate, how fresh a read must be.

Each of them puts one more command before those of a call: ACKS or WAITPOS.

Not here: what these commands do on the server.
Threading: immutable values and pure functions.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, TypeVar

from marram.api.client.calls import Call, read_int
from marram.api.client.refusals import check_modifier
from marram.errors import Behind, InvalidArgument
from marram.foundation.arguments import Duration, to_seconds
from marram.foundation.coding.position import Position
from marram.foundation.protocol.replies import Reply

T = TypeVar("T")

_WAIT_MS = 5000
_REPLICAS_MAX = 1000


@dataclass(frozen=True, slots=True, init=False)
class Acks:
    """How many replicas must have a write before it returns, and before any client can read it.

    replicas: 1 to 1000.
    on_disk: they must have it on disk; if False, it is enough that they have applied it.
    timeout: how long to wait for them, in seconds; None for the server's default.
    timeout_s: its former name.
    """

    replicas: int
    on_disk: bool = True
    timeout_s: float | None = None

    def __init__(
        self,
        replicas: int,
        on_disk: bool = True,
        timeout_s: float | None = None,
        timeout: Duration | None = None,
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


def checked_acks(acks: int | Acks) -> Acks:
    """Convert a number to Acks. Raises InvalidArgument."""
    return acks if isinstance(acks, Acks) else Acks(acks)


def acked(call: Call[T], acks: int | Acks) -> Call[T]:
    """Make a write wait for replicas. Raises InvalidArgument."""
    if type(acks) is int and not acks:  # nearly always
        return call
    wanted = checked_acks(acks)
    if not wanted.replicas or not call.commands:
        return call
    command = [b"ACKS", b"%d" % wanted.replicas, b"DISK" if wanted.on_disk else b"RECEIVED"]
    if wanted.timeout_s is not None:
        command += (b"TIMEOUT", b"%d" % max(1, round(wanted.timeout_s * 1000)))

    def read(replies: list[Reply]) -> T:
        check_modifier(replies, call.writes)
        return call.read(replies[1:])

    return Call([command, *call.commands], read, call.writes, call.patient, call.key)


def reached(call: Call[T], position: Position, wait_ms: int) -> Call[T]:
    """Make a read wait until the server has reached a position. Raises InvalidArgument.

    The call raises Behind if the server does not get there within wait_ms.
    """
    at = "{}-{}".format(*_checked(position))
    wait = (b"WAITPOS", at.encode(), b"%d" % wait_ms)

    def read(replies: list[Reply]) -> T:
        if not read_int(replies):
            raise Behind(f"the server is behind position {at}, and stayed so")
        return call.read(replies[1:])

    return Call([wait, *call.commands], read, call.writes, call.patient, call.key)


def wait_ms_of(timeout_s: float | None) -> int:
    """Return how long a server may block, so that its reply arrives within the timeout."""
    return _WAIT_MS if timeout_s is None else max(1, min(_WAIT_MS, round(timeout_s * 500)))


def _checked(position: Any) -> tuple[int, int]:
    if not isinstance(position, tuple) or len(position) != 2:
        raise InvalidArgument(f"at_least is a Position, not {position!r}")
    for number in position:
        if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < 2**63:
            raise InvalidArgument(f"at_least is a Position, not {position!r}")
    return position
