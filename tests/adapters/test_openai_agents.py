"""What the Agents SDK asks of its own SQLite session, asked of ours."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("agents")
pytest.importorskip("aiosqlite")

from agents import SQLiteSession
from upstream import UpstreamTests

import marram
from marram.adapters.openai_agents import MarramSession

UPSTREAM = UpstreamTests("openai-agents")
with UPSTREAM:
    from tests.extensions.memory import test_async_sqlite_session as asked

agent = asked.agent
PLACE = ""


class AsyncSQLiteSession(MarramSession):
    """Made like a session of SQLite."""

    def __init__(self, session_id: str, db_path: object = None, **how: Any) -> None:
        super().__init__(session_id, PLACE, **how)


asked.AsyncSQLiteSession = AsyncSQLiteSession
for name, test in list(vars(asked).items()):
    if name.startswith("test_"):
        is_inside = any(
            word in inspect.getsource(test) for word in ("_connection", "aiosqlite", "wal_")
        )
        mark = pytest.mark.skipif(is_inside, reason="looks into SQLite's connection")
        globals()[name.replace("async_sqlite_", "")] = mark(test)


@pytest.fixture(autouse=True)
def upstream(place: str) -> Iterator[None]:
    """The store is empty, and its tests are at hand."""
    global PLACE  # noqa: PLW0603 - the tests make their sessions themselves
    PLACE = place
    with UPSTREAM:
        yield


async def test_damaged_items_are_passed_over(db: Any) -> None:
    session = AsyncSQLiteSession("damaged")
    items: Any = [{"role": "user", "content": str(number)} for number in range(4)]
    await session.add_items(items)
    history = db.list(b"openai-agents/damaged")
    history[1] = history[3] = b"{"
    assert await session.get_items() == [items[0], items[2]]
    assert await session.get_items(limit=2) == [items[0], items[2]]
    assert await session.pop_item() == items[2]
    await session.close()


async def test_a_conversation_leaves_some_time_after_its_last_item(db: Any) -> None:
    session = AsyncSQLiteSession("short", ttl=100)
    await session.add_items([{"role": "user", "content": "Hello"}])
    assert 0 < db.ttl(b"openai-agents/short") <= 100
    db.expire(b"openai-agents/short", 10)
    await session.add_items([{"role": "user", "content": "Again"}])
    assert 99 < db.ttl(b"openai-agents/short") <= 100
    await session.close()


async def test_items_come_back_as_from_the_sdks_own_session() -> None:
    texts = ["é 😀", b"caf\xe9.txt".decode(errors="surrogateescape"), "\\\ud800", "\0\\udc80"]
    items: Any = [{"role": "user", "content": text, text: 2**70} for text in texts]
    ours, theirs = AsyncSQLiteSession("texts"), SQLiteSession("texts")
    for session in (ours, theirs):
        await session.add_items(items)
    assert await ours.get_items() == await theirs.get_items() == items
    await ours.close()
    theirs.close()


async def test_no_conversation_is_written_to_a_store_that_evicts(tmp_path: Path) -> None:
    session = MarramSession("ada", tmp_path, ttl=100, max_bytes=10**8, eviction="ttl")
    with pytest.raises(marram.InvalidArgument, match="conversations are not written"):
        await session.add_items([{"role": "user", "content": "hello"}])
    assert await session.get_items() == []
    await session.close()
