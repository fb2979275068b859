"""For a program's tests: a clock for marram's stores, and Redis inside the process.

    from marram.testing import FakeClock, FakeRedis

    clock = FakeClock()
    db = marram.open("data", env=clock.env)
    redis = FakeRedis(decode_responses=True)

With `pytest_plugins = ["marram.testing"]` in conftest.py, pytest gets the fixtures.

FakeRedis uses no socket, no thread and no file. The code of marram's server runs its commands. The
classes are named as in fakeredis, so a suite changes only its import. FakeRedis needs redis-py, and
lupa for scripts, and uses nothing that macOS or Windows lack. The clock needs no other package.

    fixtures.py   the fixtures for pytest
    clock.py      FakeClock
    clients.py    redis-py's clients and connections on a FakeServer
    aioredis.py   the asyncio classes under fakeredis's older names
    redirect.py   connects every redis-py client to a FakeServer
    server.py     FakeServer: time travel, outages, and starting afresh
    link.py       what stands in for a client's socket
    instance.py   a store and a node, run by the threads of their clients
    env.py        their files and clocks

Threading: any thread or event loop may use a FakeClock or a FakeServer. Clients are as redis-py's.

PYTEST_DONT_REWRITE: so that conftest.py may import this package before it names it as a plugin.
"""

from __future__ import annotations

from importlib.util import find_spec
from typing import TYPE_CHECKING

from marram.foundation.env.installation import install_command
from marram.testing.clock import FakeClock

if TYPE_CHECKING or find_spec("redis") is not None:
    from marram.testing import aioredis
    from marram.testing.clients import (
        FakeAsyncConnection,
        FakeAsyncRedis,
        FakeConnection,
        FakeRedis,
    )
    from marram.testing.redirect import redirected
    from marram.testing.server import FakeServer

    FakeStrictRedis = FakeRedis
    FakeRedisConnection = FakeConnection
    FakeAsyncRedisConnection = FakeAsyncConnection
else:

    def __getattr__(name: str) -> object:
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        raise ModuleNotFoundError(f"{__name__}.{name} needs redis-py: {install_command('redis')}")


pytest_plugins = ["marram.testing.fixtures"]

__all__ = [
    "FakeAsyncConnection",
    "FakeAsyncRedis",
    "FakeAsyncRedisConnection",
    "FakeClock",
    "FakeConnection",
    "FakeRedis",
    "FakeRedisConnection",
    "FakeServer",
    "FakeStrictRedis",
    "aioredis",
    "redirected",
]
