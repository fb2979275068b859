"""The fixtures for pytest. They load only with `pytest_plugins = ["marram.testing"]`.

All fixtures of a test use the same clock and the same server, and no other test sees these. Only
the fixtures for Redis need redis-py, so its classes are looked up when a test asks for one.

Threading: nothing here.
"""

from __future__ import annotations

from collections.abc import Iterator

import pytest

import marram
from marram import testing


@pytest.fixture
def marram_clock() -> testing.FakeClock:
    """A clock for marram's stores, with advance(seconds)."""
    return testing.FakeClock()


@pytest.fixture
def marram_db(
    marram_clock: testing.FakeClock, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[marram.DB]:
    """An empty store with durability="none", whose clock is marram_clock."""
    directory = tmp_path_factory.mktemp("marram")
    with marram.open(directory, durability="none", env=marram_clock.env) as db:
        yield db


@pytest.fixture
def redis_server() -> Iterator[testing.FakeServer]:
    """An empty Redis server in this process, with advance(seconds) and `connected`."""
    server = testing.FakeServer()
    yield server
    server.reset()


@pytest.fixture
def redis(redis_server: testing.FakeServer) -> testing.FakeRedis:
    """A redis.Redis on redis_server."""
    return testing.FakeRedis(server=redis_server)


@pytest.fixture
def async_redis(redis_server: testing.FakeServer) -> testing.FakeAsyncRedis:
    """A redis.asyncio.Redis on redis_server."""
    return testing.FakeAsyncRedis(server=redis_server)


@pytest.fixture
def redis_everywhere(redis_server: testing.FakeServer) -> Iterator[testing.FakeServer]:
    """Redirects every redis-py client to redis_server, whatever its address; yields that server."""
    with testing.redirected(redis_server):
        yield redis_server
