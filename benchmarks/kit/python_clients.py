"""Calls a server through one of Python's clients, and prints its microseconds for each workload.

python -m benchmarks.kit.python_clients CLIENT PORT SECONDS

It is a program of its own, so that its processor time is that of one client, with all its threads.
Threading: the main thread, and the client's.
"""

from __future__ import annotations

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from importlib import import_module
from typing import NamedTuple

import marram
from benchmarks.kit.rounds import Figures, check
from marram.lab.bench.programs import HOST

_VALUE = b"v" * 100
_ROWS = {b"%016d" % number: _VALUE for number in range(100)}
_KEYS = list(_ROWS)
_KEY = _KEYS[0]
_ASYNC_CALLS = 500


class _Calls(NamedTuple):
    """What a client is asked to do. Each call raises if it fails."""

    put_many: Callable[[], object]
    put: Callable[[], object]
    get: Callable[[], object]
    get_many: Callable[[], object]
    transaction: Callable[[], object]
    get_async: Callable[[], Awaitable[object]]


async def _marram(port: int) -> _Calls:
    url = f"marram://{HOST}:{port}"
    db, async_db = marram.connect(url), await marram.connect_async(url)

    def transaction() -> None:
        with db.transaction() as t:
            t.put(_KEY, t[_KEY])

    return _Calls(
        lambda: db.put_many(_ROWS.items()),
        lambda: db.put(_KEY, _VALUE),
        lambda: db.get(_KEY),
        lambda: db.get_many(_KEYS),
        transaction,
        lambda: async_db.get(_KEY),
    )


async def _redis_py(port: int) -> _Calls:
    check(import_module("redis.utils").HIREDIS_AVAILABLE, "redis-py does not use hiredis")
    db, async_db = (
        import_module(n).Redis(host=HOST, port=port) for n in ("redis", "redis.asyncio")
    )

    def transaction() -> None:
        with db.pipeline() as pipeline:
            pipeline.watch(_KEY)
            value = pipeline.get(_KEY)
            pipeline.multi()
            pipeline.set(_KEY, value).execute()

    return _Calls(
        lambda: db.mset(_ROWS),
        lambda: db.set(_KEY, _VALUE),
        lambda: db.get(_KEY),
        lambda: db.mget(_KEYS),
        transaction,
        lambda: async_db.get(_KEY),
    )


async def _glide(port: int) -> _Calls:
    glide = import_module("glide_sync")
    config = glide.GlideClientConfiguration(
        [glide.NodeAddress(HOST, port)],
        request_timeout=30_000,
        advanced_config=glide.AdvancedGlideClientConfiguration(connection_timeout=30_000),
    )
    db = glide.GlideClient.create(config)
    async_db = await import_module("glide").GlideClient.create(config)

    def transaction() -> None:
        db.watch([_KEY])
        check(db.exec(glide.Batch(True).set(_KEY, db.get(_KEY)), True) is not None, "a conflict")

    return _Calls(
        lambda: db.mset(_ROWS),
        lambda: db.set(_KEY, _VALUE),
        lambda: db.get(_KEY),
        lambda: db.mget(_KEYS),
        transaction,
        lambda: async_db.get(_KEY),
    )


CLIENTS = {"marram": _marram, "redis-py": _redis_py, "valkey-glide": _glide}


def _microseconds(call: Callable[[], object], seconds: float) -> float:
    call()  # opens its connections
    calls, began_s, deadline = 0, time.process_time(), time.monotonic() + seconds
    while not calls or time.monotonic() < deadline:
        call()
        calls += 1
    return 1e6 * (time.process_time() - began_s) / calls


def _measure(name: str, port: int, seconds: float) -> Figures:
    run = asyncio.new_event_loop().run_until_complete
    calls = run(CLIENTS[name](port))

    async def get_often(times: int) -> None:
        for _ in range(times):
            check(await calls.get_async() == _VALUE, name)

    async def get_in_tasks(tasks: int) -> None:
        await asyncio.gather(*[get_often(_ASYNC_CALLS // tasks) for _ in range(tasks)])

    figures = {
        "put-100": _microseconds(calls.put_many, seconds),
        "put": _microseconds(calls.put, seconds),
        "get": _microseconds(calls.get, seconds),
        "get-100": _microseconds(calls.get_many, seconds),
        "transaction": _microseconds(calls.transaction, seconds),
        "async-1": _microseconds(lambda: run(get_in_tasks(1)), seconds) / _ASYNC_CALLS,
        "async-50": _microseconds(lambda: run(get_in_tasks(50)), seconds) / _ASYNC_CALLS,
    }
    check(calls.get() == _VALUE and calls.get_many() == list(_ROWS.values()), name)
    return figures


if __name__ == "__main__":
    print(json.dumps(_measure(sys.argv[1], int(sys.argv[2]), float(sys.argv[3]))))
