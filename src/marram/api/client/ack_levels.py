"""The arguments `acks` and `at_least`: how far a write must replicate, how fresh a read must be.

Each argument puts one more command before a call's commands: ACKS for `acks`, and WAITPOS for
`at_least`.

Rule position-where-read: a position is checked on the connection that serves the read. Another
connection may lead to another server: behind a load balancer, or after a failure.

Not here: what these commands do on the server.
Threading: immutable values and pure functions.
"""

from __future__ import annotations

from typing import TypeVar

from marram.api.client.calls import Call, Opened, ping, read_int
from marram.api.client.refusals import check_modifier
from marram.api.handles.acks import Acks as Acks  # noqa: PLC0414 - old pickles import it here
from marram.api.handles.acks import checked_acks
from marram.errors import Behind, InvalidArgument
from marram.foundation.coding.position import NamedPosition, PartPosition, Position
from marram.foundation.protocol.replies import ErrorReply, Reply

T = TypeVar("T")

_WAIT_MS = 5000
_MALFORMED = "ERR a position must be written"


def acked(call: Call[T], acks: int | Acks | None) -> Call[T]:
    """Make a write wait for replicas. Raises InvalidArgument."""
    if not acks:  # the usual case
        return call
    wanted = checked_acks(acks)
    if not call.commands:
        return call
    command = [b"ACKS", b"%d" % wanted.replicas, b"DISK" if wanted.on_disk else b"RECEIVED"]
    if wanted.timeout_s is not None:
        command += (b"TIMEOUT", b"%d" % max(1, round(wanted.timeout_s * 1000)))

    def read(replies: list[Reply]) -> T:
        check_modifier(replies, call.writes)
        return call.read(replies[1:])

    return Call([command, *call.commands], read, call.writes, call.extra_s, call.key)


def reached(call: Call[T], position: Position, wait_ms: int) -> Call[T]:
    """Make a read wait until the server has reached a position. Raises InvalidArgument.

    The call raises Behind if the server does not get there within wait_ms.
    """
    texts = ["{}-{}".format(*_checked(position))]
    # A position of several shards is sent with its names too, because the server may be a replica
    # of another shard. A server of 0.10.0 refuses that form, and waits only for the bare one.
    if isinstance(position, NamedPosition):
        texts.insert(0, position.text)
    elif isinstance(position, PartPosition):
        texts.insert(0, f"{position}@")
    waits = [(b"WAITPOS", text.encode(), b"%d" % (wait_ms // len(texts) or 1)) for text in texts]

    def read(replies: list[Reply]) -> T:
        for reply in replies[: len(waits)]:
            is_malformed = isinstance(reply, ErrorReply) and reply.text.startswith(_MALFORMED)
            if not is_malformed and not read_int([reply]):
                raise Behind(f"the server is still behind position {texts[-1]} after the wait")
        return call.read(replies[len(waits) :])

    return Call([*waits, *call.commands], read, call.writes, call.extra_s, call.key)


def includes(position: Position, snapshot: Opened) -> Call[None]:
    """Return a call for a snapshot's connection. Raises Behind unless it includes the position."""
    if snapshot.position.sequence < position[1]:
        raise Behind("the server is still behind position {}-{} after the wait".format(*position))
    # The sequence number is not enough, because a failover may have discarded the position.
    return reached(ping(), position, 1)


def wait_ms_of(timeout_s: float | None) -> int:
    """Return how long a server may block, so that its reply arrives within the timeout."""
    return _WAIT_MS if timeout_s is None else max(1, min(_WAIT_MS, round(timeout_s * 500)))


def _checked(position: object) -> tuple[int, int]:
    if not isinstance(position, tuple) or len(position) != 2:
        raise InvalidArgument(f"at_least must be a Position, not {position!r}")
    for number in position:
        if isinstance(number, bool) or not isinstance(number, int) or not 0 <= number < 2**63:
            raise InvalidArgument(f"at_least must be a Position, not {position!r}")
    return position
