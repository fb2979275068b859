"""What a request's headers ask of replicas: how fresh a read is, how many must have a write. With
gRPC they are metadata.

    X-Marram-Min-Position: 1-42      read a state that holds this position (a write's answer)
    X-Marram-Acks: 2                 answer, and show anybody, only once so many replicas have it
    X-Marram-Ack-Level: received     ... have applied it; disk, which is the default: durably
    X-Marram-Consistency: local      read what this member of a group has, which may be old
    X-Marram-Wait-Ms: 500            how long to wait for either; else the server's --ack-timeout-s

Owns the headers' syntax; what they mean is the node's (server/replication).

Threading: pure functions.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from marram.server.listeners.refused import bad_request
from marram.server.node.session import AckWish

MIN_POSITION: Final = "X-Marram-Min-Position"
ACKS: Final = "X-Marram-Acks"
ACK_LEVEL: Final = "X-Marram-Ack-Level"
WAIT_MS: Final = "X-Marram-Wait-Ms"
CONSISTENCY: Final = "X-Marram-Consistency"
PRIMARY: Final = "X-Marram-Primary"

HeaderValues = Callable[[str], list[str]]
"""All values of a header."""

WAIT_MS_MAX: Final = 3_600_000
_REPLICAS_MAX: Final = 1000
_POSITION: Final = re.compile(r"([0-9]{1,19})-([0-9]{1,19})", re.ASCII)


class AckHeaders(NamedTuple):
    """What the headers say. position: (epoch, sequence); wait_ms: 0 for the server's own limit.

    is_local: a member of a group may answer though it does not lead.
    """

    position: tuple[int, int] | None
    acks: AckWish | None
    wait_ms: int
    is_local: bool = False


def read_ack_headers(values_of: HeaderValues, *, writes: bool) -> AckHeaders:
    """The headers of a request; writes: whether it is one. Raises Refused."""
    wait_ms = _number(values_of, WAIT_MS, WAIT_MS_MAX)
    replicas = _number(values_of, ACKS, _REPLICAS_MAX)
    level = _once(values_of, ACK_LEVEL)
    if level not in (None, "received", "disk"):
        raise bad_request(f"{ACK_LEVEL} must be received or disk")
    if (replicas or level) and not writes:
        raise bad_request(f"{ACKS} is for writes; a read takes {MIN_POSITION}")
    if level and not replicas:
        raise bad_request(f"{ACK_LEVEL} says what {ACKS} replicas have to have done, and there is "
                          "none of the latter")  # fmt: skip
    acks = AckWish(replicas, level != "received", wait_ms) if replicas else None
    text = _once(values_of, MIN_POSITION)
    position = None if text is None else read_position(text, MIN_POSITION)
    consistency = _once(values_of, CONSISTENCY)
    if consistency not in (None, "local", "linearizable"):
        raise bad_request(f"{CONSISTENCY} must be local or linearizable")
    return AckHeaders(position, acks, wait_ms, consistency == "local")


def read_position(text: str, what: str) -> tuple[int, int]:
    """(epoch, sequence). Raises Refused."""
    match = _POSITION.fullmatch(text)
    if match is None:
        raise bad_request(f"{what} must be epoch-sequence, for instance 1-42")
    return int(match[1]), int(match[2])


def _number(values_of: HeaderValues, name: str, most: int) -> int:
    text = _once(values_of, name)
    if text is None:
        return 0
    if not (text.isascii() and text.isdecimal() and len(text) <= 9 and int(text) <= most):
        raise bad_request(f"{name} must be a number from 0 to {most}")
    return int(text)


def _once(values_of: HeaderValues, name: str) -> str | None:
    found = values_of(name)
    if len(found) > 1:
        raise bad_request(f"{name} is given more than once")
    return found[0].strip() if found else None
