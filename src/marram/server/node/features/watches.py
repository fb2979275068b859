"""WATCH: which sessions watch which keys, and whose transaction a change aborts.

A change "touches" a watched key, and EXEC then fails. The rules:

* Any write touches the key, whatever the value and whichever client writes it. Deleting a key that
  does not exist touches nothing.
* Deleting an expired key touches nothing. Instead, a session remembers the earliest deadline that
  WATCH saw, and spoiled() compares it with the clock. (Changing a deadline is a write.)
* A key that moves to another shard is touched, because it may have changed when it comes back.

While no key is watched, `by_key` is empty and a write pays one truth test.

Not here: MULTI and EXEC (transactions.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final

from marram.foundation.coding.batch import DELETE, DELETE_RANGE, EXPIRE, SWAP, Change
from marram.foundation.coding.entry import is_expired, lasts_until
from marram.foundation.coding.live import next_due
from marram.foundation.coding.slots import Slots, slot_of
from marram.server.node.session import Session
from marram.storage.engines.contract import Space

KeyId = tuple[int, bytes]
"""(keyspace, key)."""

_MAY_CHANGE_NOTHING: Final = (SWAP, DELETE_RANGE, DELETE, EXPIRE)


class Watches:
    """The watched keys. by_key: the sessions that watch each one."""

    __slots__ = ("by_key",)

    def __init__(self) -> None:
        self.by_key: dict[KeyId, set[Session]] = {}

    def add(self, session: Session, keyspace: int, key: bytes, space: Space, now_ms: int) -> None:
        """Watch a key; watching it twice changes nothing, as in Redis."""
        key_id = (keyspace, key)
        if key_id in session.watched:
            return
        stored = space.get(key)
        if stored is not None and not is_expired(stored, now_ms):
            until_ms = lasts_until(session.watched_until_ms, stored)
            field_ms = next_due(stored, now_ms)
            session.watched_until_ms = min(until_ms or field_ms, field_ms or until_ms)
        session.watched.add(key_id)
        self.by_key.setdefault(key_id, set()).add(session)

    def drop(self, session: Session) -> None:
        """Forget all that a session watches, and whether it was touched."""
        for key_id in session.watched:
            watchers = self.by_key[key_id]
            watchers.discard(session)
            if not watchers:
                del self.by_key[key_id]
        session.watched.clear()
        session.watched_until_ms = 0
        session.touched = False

    def spoiled(self, session: Session, now_ms: int) -> bool:
        """Whether a watched key was written, or has expired, since WATCH."""
        return session.touched or 0 < session.watched_until_ms <= now_ms

    def touch_moved(self, remaining: Slots) -> None:
        """Touch the keys that moved to another shard. remaining: this shard's remaining slots."""
        for (_, key), sessions in self.by_key.items():
            if slot_of(key) not in remaining:
                for session in sessions:
                    session.touched = True

    def touched_by(
        self, changes: Iterable[Change], spaces: Sequence[Space], now_ms: int
    ) -> set[Session]:
        """Return the sessions whose watched keys `changes` touch. Call it before applying them."""
        found: set[Session] = set()
        for change in changes:
            kind, keyspace, _, _, number, _ = change
            affected_spaces = (
                [spaces[keyspace]] if kind != SWAP else [spaces[keyspace], spaces[number]]
            )
            for key_id in affected_keys(change, self.by_key):
                if kind not in _MAY_CHANGE_NOTHING or any(
                    _exists(space, key_id[1], now_ms) for space in affected_spaces
                ):
                    found |= self.by_key[key_id]
        return found


def affected_keys(change: Change, among: Mapping[KeyId, object]) -> Sequence[KeyId]:
    """Return the keys in `among` that a change affects."""
    kind, keyspace, key, end, number, _ = change
    if kind == SWAP:
        return [key_id for key_id in among if key_id[0] in (keyspace, number)]
    if kind == DELETE_RANGE:
        inside = [name for at, name in among if at == keyspace and name >= key]
        return [(keyspace, name) for name in inside if end is None or name < end]
    return ((keyspace, key),) if (keyspace, key) in among else ()


def _exists(space: Space, key: bytes, now_ms: int) -> bool:
    stored = space.get(key)
    return stored is not None and not is_expired(stored, now_ms)
