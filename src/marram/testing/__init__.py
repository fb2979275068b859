"""Redis inside the process of a test: no socket, no thread, no file.

    from marram.testing import FakeRedis

    redis = FakeRedis(decode_responses=True)

The commands are run by the code of marram's server. The names are those of fakeredis, so a suite
changes only its import. With `pytest_plugins = ["marram.testing"]` in conftest.py, pytest gets the
fixtures. It needs redis-py, lupa for scripts, and nothing that macOS or Windows lack.

    fixtures.py   the fixtures for pytest
    clients.py    redis-py's clients and connections on a FakeServer
    aioredis.py   the asyncio classes under fakeredis's older names
    redirect.py   connects every redis-py client to a FakeServer
    server.py     FakeServer: time travel, outages, and starting afresh
    link.py       what stands in for a client's socket
    instance.py   a store and a node, run by the threads of their clients
    env.py        their files and clocks

Threading: any thread or event loop may use a FakeServer. Its clients are as redis-py's.

PYTEST_DONT_REWRITE: so that conftest.py may import this package before it names it as a plugin.
"""

from __future__ import annotations

from importlib.util import find_spec

from marram.foundation.env.installation import install_command

if find_spec("redis") is None:
    raise ModuleNotFoundError(f"marram.testing needs redis-py: {install_command('redis')}")

from marram.testing import aioredis
from marram.testing.clients import FakeAsyncConnection, FakeAsyncRedis, FakeConnection, FakeRedis
from marram.testing.redirect import redirected
from marram.testing.server import FakeServer

FakeStrictRedis = FakeRedis
FakeRedisConnection = FakeConnection
FakeAsyncRedisConnection = FakeAsyncConnection

pytest_plugins = ["marram.testing.fixtures"]

__all__ = [
    "FakeAsyncConnection",
    "FakeAsyncRedis",
    "FakeAsyncRedisConnection",
    "FakeConnection",
    "FakeRedis",
    "FakeRedisConnection",
    "FakeServer",
    "FakeStrictRedis",
    "aioredis",
    "redirected",
]
