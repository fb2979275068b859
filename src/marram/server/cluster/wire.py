"""What links and members ask of the server around them: a connection (Wire), and the Gate.

Owns the protocols; the server implements them, and tests do.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from marram.server.commit import Waiter


class Gate(Protocol):
    """What replies wait for: see server/commit.py, M4 for the moments."""

    moment: int
    confirmed: int
    leased_until_ns: int

    def hold(self, waiter: Waiter) -> None:
        """Release the waiter once what it waits for has come."""
        ...


class Wire(Protocol):
    """One connection between a replica and its upstream."""

    def write(self, data: bytes) -> None:
        """Send bytes, in order."""
        ...

    def close(self) -> None:
        """Close once what was written is out, or the other end takes nothing any more."""
        ...

    def unsent_bytes(self) -> int:
        """What was written, and the other end has not taken yet."""
        ...

    def pause(self) -> None:
        """Take no more bytes from the other end for now."""
        ...

    def resume(self) -> None:
        """Take bytes again."""
        ...
