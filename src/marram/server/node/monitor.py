"""MONITOR: sessions that receive a line for every command that runs.

Passwords in the lines are redacted, as in the slow log (slowlog.py).

Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from marram.foundation.protocol.replies import Simple
from marram.server.node.session import Session
from marram.server.node.slowlog import redacted

_ESCAPES: Final = {
    ord("\\"): "\\\\",
    ord('"'): '\\"',
    ord("\n"): "\\n",
    ord("\r"): "\\r",
    ord("\t"): "\\t",
    0x07: "\\a",
    0x08: "\\b",
}
_BYTES: Final = [
    _ESCAPES.get(byte, chr(byte) if 0x20 <= byte < 0x7F else f"\\x{byte:02x}")
    for byte in range(256)
]


def quoted(arg: bytes) -> str:
    """Format an argument as MONITOR prints it: in quotes, with unprintable bytes escaped.

    >>> quoted(b'a"b' + bytes([10, 255]))
    '"a\\\\"b\\\\n\\\\xff"'
    """
    return '"' + "".join([_BYTES[byte] for byte in arg]) + '"'


class Monitors:
    """The sessions that are in MONITOR mode."""

    def __init__(self) -> None:
        self.sessions: dict[Session, None] = {}

    def add(self, session: Session) -> None:
        """Start sending every command to a session."""
        session.monitoring = True
        self.sessions[session] = None

    def drop(self, session: Session) -> None:
        """Stop sending commands to a session, if it was monitoring."""
        session.monitoring = False
        self.sessions.pop(session, None)

    def show(self, caller: Session, args: Sequence[bytes], time_ms: int) -> None:
        """Send the line for one command to all monitors."""
        words = " ".join(map(quoted, redacted(args)))
        where = f"[{caller.keyspace} {caller.address}]"
        line = Simple(f"{time_ms // 1000}.{time_ms % 1000 * 1000:06d} {where} {words}")
        for session in list(self.sessions):
            session.push(line, 0)
