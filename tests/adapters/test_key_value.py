"""py-key-value's protocols. Its own suite is in none of its releases."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

pytest.importorskip("key_value.aio")

from key_value.aio.protocols.key_value import (
    AsyncDestroyCollectionProtocol,
    AsyncDestroyStoreProtocol,
    AsyncEnumerateCollectionsProtocol,
    AsyncEnumerateKeysProtocol,
    AsyncKeyValueProtocol,
)

from marram.adapters.key_value import MarramStore


@pytest.fixture
def store(place: str) -> MarramStore:
    return MarramStore(place)


def test_it_is_what_the_protocols_ask_for(store: MarramStore) -> None:
    for protocol in (
        AsyncKeyValueProtocol,
        AsyncEnumerateKeysProtocol,
        AsyncEnumerateCollectionsProtocol,
        AsyncDestroyCollectionProtocol,
        AsyncDestroyStoreProtocol,
    ):
        assert isinstance(store, protocol)


async def test_entries_come_back_by_one_and_by_many(store: MarramStore) -> None:
    value = {"text": "é", "list": [1, None, {"deep": 0.5}]}
    await store.put("a", value)
    await store.put_many(["b", "c"], [{"n": 1}, {"n": 2}])
    assert await store.get("a") == value
    assert await store.get_many(["c", "missing", "b"]) == [{"n": 2}, None, {"n": 1}]
    assert await store.delete("a")
    assert not await store.delete("a")
    assert await store.delete_many(["a", "b", "c"]) == 2


async def test_an_entry_leaves_at_its_deadline(store: MarramStore, db: Any) -> None:
    await store.put("a", {"n": 1}, ttl=100)
    value, left = await store.ttl("a")
    assert value == {"n": 1}
    assert left is not None
    assert 0 < left <= 100
    (key,) = db
    assert 0 < db.ttl(key) <= 100  # the store itself removes it, whether it is asked for or not


async def test_collections_are_apart_whatever_their_names(store: MarramStore) -> None:
    names = ["a", "a/", "a/b", "é %2F"]
    for name in names:
        await store.put("b/c", {"of": name}, collection=name)
    for name in names:
        assert await store.get("b/c", collection=name) == {"of": name}
        assert await store.keys(collection=name) == ["b/c"]
    assert sorted(await store.collections()) == sorted(names)
    assert len(await store.collections(limit=2)) == 2
    await store.destroy_collection("a")
    assert await store.get("b/c", collection="a") is None
    assert await store.get("b/c", collection="a/b") is not None
    await store.destroy()
    assert await store.collections() == []


def test_one_store_serves_several_loops(store: MarramStore) -> None:
    async def visit() -> int:
        found = await store.get("visits") or {"count": 0}
        await store.put("visits", {"count": found["count"] + 1})
        return int(found["count"])

    assert [asyncio.run(visit()) for _ in range(3)] == [0, 1, 2]
