"""Parses the request headers about replicas: how fresh a read must be, and how safe a write.

In gRPC the same names are metadata.

    X-Marram-Min-Position: 1-42    wait until this server has this position (from a write's reply)
    X-Marram-Acks: 2               acknowledge and show the write only once 2 replicas have it
    X-Marram-Ack-Level: received   they must have applied it; or disk (the default): durably
    X-Marram-Consistency: local    read from this node even if it is not the leader; may be stale
    X-Marram-Wait-Ms: 500          how long to wait for position or acks; default: --ack-timeout-s

Any other name that begins with X-Marram- is refused, because a misspelt one would be ignored.

Not here: the waiting itself (server/replication/).
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from marram.foundation.coding.event import Places, read_places
from marram.server.listeners.refused import bad_request
from marram.server.node.session import AckRequest

MIN_POSITION: Final = "X-Marram-Min-Position"
ACKS: Final = "X-Marram-Acks"
ACK_LEVEL: Final = "X-Marram-Ack-Level"
WAIT_MS: Final = "X-Marram-Wait-Ms"
CONSISTENCY: Final = "X-Marram-Consistency"
PRIMARY: Final = "X-Marram-Primary"

HeaderValues = dict[str, list[str]]
"""All values of a request's headers, by their names in lower case."""

WAIT_MS_MAX: Final = 3_600_000
_NAMES: Final = {name.lower() for name in (MIN_POSITION, ACKS, ACK_LEVEL, WAIT_MS, CONSISTENCY)}
_REPLICAS_MAX: Final = 1000


class AckHeaders(NamedTuple):
    """The parsed headers of one request.

    position: the one to wait for, or None. wait_ms: 0 for the server's own timeout.
    is_local: a node that is not its shard's leader may answer.
    """

    position: Places | None
    acks: AckRequest | None
    wait_ms: int
    is_local: bool = False


_NONE: Final = AckHeaders(None, None, 0)


def read_ack_headers(headers: HeaderValues, *, writes: bool) -> AckHeaders:
    """Parse a request's headers. writes: whether it may change data. Raises Refused."""
    # HOT: most requests have none of these headers, and one search of all names shows that.
    if "x-marram-" not in " ".join(headers):
        return _NONE
    own = [name for name in headers if name.startswith("x-marram-")]
    if unknown := [name for name in own if name not in _NAMES]:
        raise bad_request(
            f"a request has no header {unknown[0][:60]}, only {', '.join(sorted(_NAMES))}"
        )
    wait_ms = _number(headers, WAIT_MS, WAIT_MS_MAX)
    replicas = _number(headers, ACKS, _REPLICAS_MAX)
    level = _once(headers, ACK_LEVEL)
    if level not in (None, "received", "disk"):
        raise bad_request(f"{ACK_LEVEL} must be received or disk")
    if (replicas or level) and not writes:
        raise bad_request(f"{ACKS} is for writes; a read takes {MIN_POSITION}")
    if level and not replicas:
        raise bad_request(f"{ACK_LEVEL} needs {ACKS}: it says what those replicas must have done")
    acks = AckRequest(replicas, level != "received", wait_ms) if replicas else None
    text = _once(headers, MIN_POSITION)
    position = None if text is None else read_position(text, MIN_POSITION)
    consistency = _once(headers, CONSISTENCY)
    if consistency not in (None, "local", "linearizable"):
        raise bad_request(f"{CONSISTENCY} must be local or linearizable")
    return AckHeaders(position, acks, wait_ms, consistency == "local")


def read_position(text: str, what: str) -> Places:
    """Parse a position of any form. what: the field's name, for the error. Raises Refused."""
    try:
        return read_places(text)
    except ValueError as error:
        raise bad_request(f"{what}: {error}") from None


def _number(headers: HeaderValues, name: str, most: int) -> int:
    text = _once(headers, name)
    if text is None:
        return 0
    if not (text.isascii() and text.isdecimal() and len(text) <= 9 and int(text) <= most):
        raise bad_request(f"{name} must be a number from 0 to {most}")
    return int(text)


def _once(headers: HeaderValues, name: str) -> str | None:
    found = headers.get(name.lower(), ())
    if len(found) > 1:
        raise bad_request(f"{name} is given more than once")
    return found[0].strip() if found else None
