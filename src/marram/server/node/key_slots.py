"""The keys of a command, and their hash slots.

Not here: which node serves a slot (server/raft/routing.py).
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.slots import slot_of
from marram.server.node.rows import Row
from marram.server.node.session import Session

OWN_CLIENT: Final = b"marram"
"""The library name by which marram's own clients introduce themselves. They may combine keys of
several slots in one command."""


def slots_of_command(session: Session, row: Row, args: list[bytes]) -> tuple[set[int] | None, bool]:
    """The slots of a command's keys (None if any node may run it), and whether it writes."""
    if row.name == "exec" and session.queue is not None:
        keys = [key for queued, words in session.queue for key in keys_of(queued, words)]
        writes = any(queued.writes for queued, _ in session.queue)
        uses_data = keys or writes or any(queued.reveals for queued, _ in session.queue)
        return ({slot_of(key) for key in keys} if uses_data else None), writes
    if not row.command.routed_by_keys:
        return set(), row.writes
    if row.reveals or row.writes:
        return {slot_of(key) for key in keys_of(row, args)}, row.writes
    return None, False


def keys_of(row: Row, args: list[bytes]) -> list[bytes]:
    """The keys among a command's arguments."""
    if not row.has_keys:
        return []
    return [args[index] for index in row.command.key_indexes(args)]
