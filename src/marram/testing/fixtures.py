"""The fixtures for pytest. They load only with `pytest_plugins = ["marram.testing"]`.

All fixtures of a test use the same server, and no other test sees it.

Threading: nothing here.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from marram.testing.clients import FakeAsyncRedis, FakeRedis
from marram.testing.redirect import redirected
from marram.testing.server import FakeServer


@pytest.fixture
def redis_server() -> Iterator[FakeServer]:
    """An empty Redis server in this process, with advance(seconds) and `connected`."""
    server = FakeServer()
    yield server
    server.reset()


@pytest.fixture
def redis(redis_server: FakeServer) -> FakeRedis:
    """A redis.Redis on redis_server."""
    return FakeRedis(server=redis_server)


@pytest.fixture
def async_redis(redis_server: FakeServer) -> FakeAsyncRedis:
    """A redis.asyncio.Redis on redis_server."""
    return FakeAsyncRedis(server=redis_server)


@pytest.fixture
def redis_everywhere(redis_server: FakeServer) -> Iterator[FakeServer]:
    """redis_server, which every redis-py client now uses, whatever address it names."""
    with redirected(redis_server):
        yield redis_server
