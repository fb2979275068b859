"""marram.open() and marram.open_async(): a store for this process alone, or shared with others.

All processes that share a directory must agree on its options. An option that a caller leaves out
takes the running owner's value; one that is given and differs is refused. A process that later has
to start a new owner starts it with the previous owner's options.

Not here: the embedded store (embedded/db.py), and finding or starting the owner (place.py).
Threading: any thread.
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Literal, overload

from marram.api.embedded.db import DB
from marram.api.embedded.db import open_db as open_embedded
from marram.errors import InvalidArgument
from marram.foundation.env.api import Env
from marram.foundation.env.layout import MEMBER, ROLE
from marram.foundation.options import options_from

if TYPE_CHECKING:
    from marram.api.client.aio import AsyncRemoteDB
    from marram.api.client.sync import RemoteDB
    from marram.api.embedded.aio import AsyncDB
    from marram.api.handles.opening import Opening
    from marram.shared.place import OwnerConnector

LINGER_S = 5.0
NEAR_BYTES = 64 << 20
_CONNECTIONS = 64

Path = str | os.PathLike[str]


@overload
def open_db(
    directory: Path, *, engine: str | None = None, durability: str | None = None,
    create: bool = True, shared: Literal[False] = False, env: Env | None = None, **options: Any,
) -> DB: ...  # fmt: skip
@overload
def open_db(
    directory: Path, *, engine: str | None = None, durability: str | None = None,
    create: bool = True, shared: Literal[True], linger_s: float = LINGER_S,
    near_bytes: int = NEAR_BYTES, **options: Any,
) -> RemoteDB: ...  # fmt: skip
def open_db(
    directory: Path, *, durability: str | None = None, shared: bool = False, **options: Any
) -> DB | RemoteDB:
    """Open the store in `directory` and return it. A missing store is created.

    engine: "memory" or "lsm". A new store gets it, and an existing one must have it. With None, an
    existing store keeps its engine, and a new one gets "memory".
    durability: "sync" (the default), "interval" or "none".
    create: whether to create a missing store.
    shared: any number of this user's processes may open the store this way at the same time, and
    may fork() afterwards. The methods are the same.
    linger_s: with `shared`, how long the background process that owns the store keeps running after
    the last client has disconnected.
    near_bytes: with `shared`, the size of this process's client-side cache; 0 for none. An entry is
    invalidated before its key changes, so the cache never returns a stale value.
    env: a replacement for the operating system, by default the real one; not with `shared`.
    max_bytes, eviction: make the store a cache with this memory limit and this policy ("lru",
    "lfu", "ttl" or "none"). Options says what counts towards the limit.
    options: these and the other fields of marram.foundation.options.Options, by name.
    Raises Locked, NotAStore, Corruption, UnsupportedFormat, InvalidArgument, OSError.
    """
    if not shared:
        return open_embedded(directory, durability=durability or "sync", **options)
    from marram.api.client.sync import handle
    from marram.api.client.url import Target

    connector, given = _connector(directory, durability=durability, **options)
    db = handle(Target(connector.name, connector=connector), None, _CONNECTIONS)
    try:
        db.ping()
        _agree_on_options(connector, given)
    except BaseException:
        db.close()
        raise
    return db


@overload
def open_async(
    directory: Path, *, engine: str | None = None, durability: str | None = None,
    create: bool = True, shared: Literal[False] = False, env: Env | None = None, **options: Any,
) -> Opening[AsyncDB]: ...  # fmt: skip
@overload
def open_async(
    directory: Path, *, engine: str | None = None, durability: str | None = None,
    create: bool = True, shared: Literal[True], linger_s: float = LINGER_S,
    near_bytes: int = NEAR_BYTES, **options: Any,
) -> Opening[AsyncRemoteDB]: ...  # fmt: skip
def open_async(
    directory: Path, *, durability: str | None = None, shared: bool = False, **options: Any
) -> Opening[AsyncDB] | Opening[AsyncRemoteDB]:
    """Open the store in `directory`: `async with marram.open_async(...) as db`, or await it.

    The arguments and errors are marram.open()'s. Recovery runs on a thread, or in another process.
    """
    if not shared:
        from marram.api.embedded.aio import open_async as open_embedded_async

        return open_embedded_async(directory, durability=durability or "sync", **options)
    from marram.api.client.aio import async_handle
    from marram.api.client.url import Target
    from marram.api.handles.opening import Opening

    async def opened() -> AsyncRemoteDB:
        connector, given = _connector(directory, durability=durability, **options)
        db = async_handle(Target(connector.name, connector=connector), None)
        try:
            await db.ping()
            _agree_on_options(connector, given)
        except BaseException:
            await db.close()
            raise
        return db

    return Opening(opened)


def _connector(
    directory: Path, *, linger_s: float = LINGER_S, near_bytes: int = NEAR_BYTES,
    env: Env | None = None, **options: Any,
) -> tuple[OwnerConnector, dict[str, Any]]:  # fmt: skip
    """Create the directory if needed; return its connector, and the options that were given."""
    from marram.foundation.env.posix import posix_env
    from marram.shared.place import OwnerConnector
    from marram.storage.store.directory import prepare_directory

    if env is not None:
        raise InvalidArgument("env cannot be used with shared=True: the owner is another process")
    if isinstance(linger_s, bool) or not isinstance(linger_s, int | float) or not linger_s > 0:
        raise InvalidArgument(f"linger_s must be a positive number, not {linger_s!r}")
    if isinstance(near_bytes, bool) or not isinstance(near_bytes, int) or near_bytes < 0:
        raise InvalidArgument(f"near_bytes must be 0 or more bytes, not {near_bytes!r}")
    given = {name: value for name, value in options.items() if value is not None}
    chosen = options_from(given)
    if chosen.read_only:
        raise InvalidArgument(
            "read_only cannot be used with shared=True: any number of processes can read a "
            "directory without sharing it, as long as none writes; leave out shared"
        )
    path = os.path.abspath(os.fspath(directory))
    if isinstance(path, bytes):
        raise InvalidArgument("give the directory as str")
    prepare_directory(posix_env(), path, chosen)
    if any(os.path.exists(f"{path}/{name}") for name in (MEMBER, ROLE)):
        raise InvalidArgument(
            f"{path} belongs to a replica or to a node of a cluster: run `marram serve` there, and "
            "connect()"
        )
    given.pop("create", None)
    return OwnerConnector(path, given, linger_s, near_bytes), given


def _agree_on_options(connector: OwnerConnector, given: dict[str, Any]) -> None:
    """Raise InvalidArgument if a given option differs from the owner's; else adopt the owner's."""
    running = connector.running_options()
    for name, value in given.items():
        present = running.get(name)
        if present is not None and present != value:
            raise InvalidArgument(
                f"{connector.name} is shared with {name}={present!r} now, not {value!r}: "
                "leave it out, or open the store after all other processes have closed it"
            )
    connector.options = {**connector.options, **running}
