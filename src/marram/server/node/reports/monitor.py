"""MONITOR: sessions that receive a line for every command that runs.

Passwords in the lines are redacted, as in the slow log (slowlog.py).

Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from marram.foundation.protocol.replies import Simple
from marram.server.node.reports.slowlog import redacted
from marram.server.node.session import Session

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

    def __init__(self, on_change: Callable[[], None]) -> None:
        """on_change: called when `sessions` changes."""
        self._on_change = on_change
        self._sessions: dict[Session, None] = {}
        self.sessions: Mapping[Session, None] = self._sessions

    def add(self, session: Session) -> None:
        """Start sending every command to a session."""
        session.monitoring = True
        self._sessions[session] = None
        self._on_change()

    def drop(self, session: Session) -> None:
        """Stop sending commands to a session, if it was monitoring."""
        if session.monitoring:
            session.monitoring = False
            del self._sessions[session]
            self._on_change()

    def show(self, caller: Session, args: Sequence[bytes], time_ms: int) -> None:
        """Send the line for one command to all monitors."""
        words = " ".join(map(quoted, redacted(args)))
        where = f"[{caller.keyspace} {caller.address}]"
        line = Simple(f"{time_ms // 1000}.{time_ms % 1000 * 1000:06d} {where} {words}")
        for session in list(self.sessions):
            session.push(line, 0)
