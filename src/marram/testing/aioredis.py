"""The asyncio classes under the names that they have in fakeredis.aioredis."""

from __future__ import annotations

from marram.testing.clients import FakeAsyncConnection as FakeConnection
from marram.testing.clients import FakeAsyncRedis as FakeRedis

__all__ = ["FakeConnection", "FakeRedis"]
