"""connect_async(): a handle on a server, a cluster or a foreign store, for asyncio.

Not here: the handle on marram's servers itself (aio_server.py).
Threading: on the loop that opens the handle.
"""

from __future__ import annotations

from functools import partial
from importlib import import_module
from typing import Final

from marram.api.client.aio_remote import AsyncRemoteDB
from marram.api.client.aio_server import AsyncServerDB
from marram.api.client.aio_transport import SharedConnection
from marram.api.client.aio_waits import OwnLoop
from marram.api.client.router import Router
from marram.api.client.schemes import FOREIGN, is_foreign
from marram.api.client.url import Target, parse_url
from marram.api.handles.awaitables import Opening
from marram.errors import InvalidArgument
from marram.foundation.arguments import FOR_EVER_S, Duration, to_seconds

TIMEOUT_S: Final = 10.0


def connect_async(url: str, *, timeout: Duration | None = TIMEOUT_S) -> Opening[AsyncRemoteDB]:
    """Connect to a server: `async with marram.connect_async("marram://host:port") as db`.

    url: as for connect(). An etcd:// or postgresql:// URL gives the same methods there.
    timeout: how long to wait for a server that sends nothing, in seconds; None for no limit.

    Raises InvalidArgument at once. Awaiting the result raises ConnectionLost if no server answers,
    and ServerError if the password is wrong.
    """
    timeout_s = server_timeout(timeout)
    to: AsyncRemoteDB | Target
    to = import_module(FOREIGN).opened(url, timeout_s) if is_foreign(url) else parse_url(url)

    async def connected() -> AsyncRemoteDB:
        db = async_handle(to, timeout_s) if isinstance(to, Target) else to
        try:
            await db.ping()
        except BaseException:
            await db.close()
            raise
        return db

    return Opening(connected)


def server_timeout(timeout: Duration | None) -> float | None:
    """Return the timeout of connect() in seconds; None for no limit. Raises InvalidArgument."""
    seconds = None if timeout is None else to_seconds(timeout, "timeout")
    if seconds is not None and not seconds > 0:
        raise InvalidArgument(f"timeout must be positive, or None for no limit; not {timeout!r}")
    return None if seconds is None or seconds >= FOR_EVER_S else seconds


def async_handle(target: Target, timeout_s: float | None) -> AsyncServerDB:
    """Return a handle for the running loop; it connects on first use."""
    router = Router(target, timeout_s, partial(SharedConnection, OwnLoop()))
    return AsyncServerDB(router, target.keyspace)
