"""OpenAI's Agents SDK: Runner.run(agent, "Hello", session=MarramSession("user-1", "data")).

A conversation is a list of JSON items, which db.list() can read as well. Items that are not valid
JSON are skipped, as in the SDK's own sessions.

add_items() stores all of its items or none, even if its caller is cancelled.

Threading: any event loop.
"""

from __future__ import annotations

import json
from typing import Any
from urllib.parse import quote

from agents import TResponseInputItem
from agents.memory import SessionABC, SessionSettings
from agents.memory.session_settings import coerce_session_settings, resolve_session_limit

from marram.adapters.location import AsyncLocation, Place

PREFIX = "openai-agents/"


class MarramSession(SessionABC):
    """One conversation's history, in a directory that processes share, or on a server."""

    def __init__(
        self,
        session_id: str,
        place: Place,
        *,
        session_settings: SessionSettings | dict[str, Any] | None = None,
        ttl: float | None = None,
        **options: Any,
    ) -> None:
        """place: a directory, or marram://host:port. ttl: seconds that a conversation is kept after
        its last item. options: those of marram.open().
        """
        self.session_id = session_id
        self.session_settings: SessionSettings | None = (
            SessionSettings()
            if session_settings is None
            else coerce_session_settings(session_settings)
        )
        self._key = f"{PREFIX}{quote(session_id, safe='')}".encode()
        self._ttl = ttl
        self._location: AsyncLocation | None = AsyncLocation(
            place, PREFIX, _holds="conversations", _has_ttl=ttl is not None, **options
        )

    async def get_items(self, limit: int | None = None) -> list[TResponseInputItem]:
        """Return the newest `limit` items, in order. The default is the settings' limit, or all."""
        limit = resolve_session_limit(limit, self.session_settings)
        async with self._at()._use_db() as db:
            history = db.list(self._key)
            if limit is None:
                return _readable(await history.copy())
            found: list[TResponseInputItem] = []
            stop = await history.count() if limit > 0 else 0
            # The loop runs more than once only if some of the items were damaged.
            while len(found) < limit and stop > 0:
                start = max(0, stop - (limit - len(found)))
                found = _readable(await history.range(start, stop)) + found
                stop = start
            return found

    async def add_items(self, items: list[TResponseInputItem]) -> None:
        """Append items atomically."""
        rows, ttl = [_written(item) for item in items], self._ttl
        async with self._at()._use_db(adds=True) as db:
            if not rows:
                return
            # Extend the deadline first, or the conversation could expire with the new items in it.
            was_there = ttl is not None and await db.expire(self._key, ttl)
            try:
                await db.list(self._key).extend(rows)
            finally:
                if ttl is not None and not was_there:
                    await db.expire(self._key, ttl)

    async def pop_item(self) -> TResponseInputItem | None:
        """Remove the newest item and return it; None if there is none."""
        async with self._at()._use_db() as db:
            while (data := await db.list(self._key).pop(default=None)) is not None:
                if found := _readable([data]):
                    return found[0]
        return None

    async def clear_session(self) -> None:
        """Delete the conversation."""
        async with self._at()._use_db() as db:
            await db.delete(self._key)

    async def close(self) -> None:
        """End this session, which cannot be used afterwards. Other sessions are not affected."""
        location, self._location = self._location, None
        if location is not None:
            await location.close()

    def _at(self) -> AsyncLocation:
        if self._location is None:
            raise RuntimeError(f"{type(self).__name__} is closed")
        return self._location


def _written(item: TResponseInputItem) -> bytes:
    # A lone surrogate, as in a file name that is not UTF-8, becomes JSON's escape for it.
    return json.dumps(item, ensure_ascii=False).encode(errors="backslashreplace")


def _readable(rows: list[bytes]) -> list[TResponseInputItem]:
    found = []
    for data in rows:
        try:
            found.append(json.loads(data))
        except ValueError:
            continue
    return found
