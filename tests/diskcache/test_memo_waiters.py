"""The tasks that wait for a memoized coroutine do not queue up behind one that keeps failing."""

from __future__ import annotations

import asyncio

from marram.diskcache import Cache


def test_a_task_waits_for_two_others_and_then_computes(cache: Cache, monkeypatch):
    @cache.memoize()
    async def fetch() -> int:
        return len(claims)

    def take_over():
        claims.append(cache._claim(fetch.__cache_key__()))
        assert claims[-1].take()

    async def owner_fails(seconds):
        assert len(claims) < 3, "it waits for a third one"
        claims[-1].release()
        take_over()

    claims = []
    take_over()
    monkeypatch.setattr(asyncio, "sleep", owner_fails)
    assert asyncio.run(fetch()) == 3
    assert not cache._claim(fetch.__cache_key__()).take(), "the third one keeps its claim"
    claims[-1].release()
