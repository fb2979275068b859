"""Docket on a directory: `Docket(url="marram:///var/lib/app/data")`.

Docket finds connection_pool() through the entry point `docket.backends`. The URL's query may have
`db` and options of marram.open(), as in `marram:///data?db=1&durability=interval`.

Threading: the pool belongs to the event loop that uses it.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Any
from urllib.parse import parse_qsl, unquote, urlsplit

import marram
from marram.adapters.location import _eviction_error

if TYPE_CHECKING:
    from redis.asyncio import Connection, ConnectionPool


def connection_pool(url: str, **options: Any) -> ConnectionPool:
    """Return a pool of connections to the directory that the URL names.

    options: for redis-py. Raises what marram.redis_async() does.
    """
    parts = urlsplit(url)
    if parts.netloc or not parts.path:
        raise marram.InvalidArgument(
            "Docket takes a directory as marram:///absolute/path or marram:relative/path; "
            "for a marram server, use redis://host:port"
        )
    store = {name: int(text) if text.isdecimal() else text for name, text in parse_qsl(parts.query)}
    db = store.pop("db", 0)
    options.setdefault("redis_connect_func", _on_connect)
    return marram.redis_async(unquote(parts.path), store=store, db=db, **options).connection_pool


async def _on_connect(connection: Connection) -> None:
    """Do redis-py's handshake, and refuse a store that evicts keys without a time to live."""
    await connection.on_connect()
    await connection.send_command("INFO", "memory", check_health=False)
    info = await connection.read_response(disable_decoding=True)
    policy = re.search(rb"maxmemory_policy:allkeys-(\w+)", info)
    if policy and b"maxmemory:0\r" not in info:
        await connection.disconnect()
        raise _eviction_error("tasks", policy[1].decode())
