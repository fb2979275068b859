"""The keys of a command, and their hash slots.

Not here: which node serves a slot (server/raft/routing.py).
Threading: pure functions.
"""

from __future__ import annotations

from typing import Final

from marram.foundation.coding.slots import slot_of
from marram.server.node.command_table import CommandEntry
from marram.server.node.session import Session

OWN_CLIENT: Final = b"marram"
"""The library name by which marram's own clients introduce themselves. They may combine keys of
several slots in one command."""


def slots_of_command(
    session: Session, entry: CommandEntry, args: list[bytes]
) -> tuple[set[int] | None, bool]:
    """The slots of a command's keys (None if any node may run it), and whether it writes."""
    if entry.name == "exec" and session.queue is not None:
        keys = [key for queued, words in session.queue for key in keys_of(queued, words)]
        writes = any(queued.writes for queued, _ in session.queue)
        uses_data = keys or writes or any(queued.reveals for queued, _ in session.queue)
        return ({slot_of(key) for key in keys} if uses_data else None), writes
    if not entry.command.routed_by_keys:
        return set(), entry.writes
    if entry.reveals or entry.writes:
        return {slot_of(key) for key in keys_of(entry, args)}, entry.writes
    return None, False


def keys_of(entry: CommandEntry, args: list[bytes]) -> list[bytes]:
    """The keys among a command's arguments."""
    if not entry.has_keys:
        return []
    return [args[index] for index in entry.command.key_indexes(args)]
