"""What a part of the node asks of the node while a command runs, as calls of C.

Owns nothing: node.py has it all, and says what it means. Apart from it, because compiled code knows
the types only of modules that are there before it.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from typing import Any

from marram.server.node.rows import Row
from marram.server.node.session import Session


class Pipeline:
    """The base of Node."""

    session: Session
    """Whose command runs now."""

    waits_for: int
    """After execute(): the position its reply must wait for; 0 for none."""

    now_ms: int
    """The time of this turn, the store's clock; begin_turn() sets it."""

    needs_checks: bool
    """Every command needs more than the short way: somebody is to be told of it, or it may be
    refused.
    """

    is_member: bool
    """The node is one of an elected group, which may have other slots."""

    def check_keys(self, row: Row, args: list[bytes]) -> str | None:
        """Why one of a command's keys can be none, or None."""
        return None

    def run_called(self, session: Session, row: Row, args: list[bytes]) -> Any:
        """Run a command of a script that passed the checks."""

    def depend_on(self, position: int) -> None:
        """Hold the present reply until `position` is committed."""
