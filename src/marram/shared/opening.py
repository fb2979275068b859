"""marram.open() and marram.open_async(): a store for this process alone, or shared with others.

Owns the choice, and that those who share a directory agree on its options; the embedded store is
embedded/db.py's, the shared one's owner place.py's.

H1  an option that is left out is as the owner has it; one that is given and differs is refused.
H2  who has to start another owner starts it with the options of the last one.

Threading: any.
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
    from marram.shared.place import Place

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
    """Open the store in `directory`, making it where there is none, and return it.

    engine: "memory" or "lsm", of a new store, and what an existing one must have; None for
    whichever that has, and "memory" for a new one. durability: "sync" (the default), "interval" or
    "none"; create: make a missing store.
    shared: any number of this user's processes may open it so at once, and fork() afterwards. The
    methods are the same. linger_s: how long the process that holds the store for all of them stays
    after the last one has gone. near_bytes: how much of what this process reads it remembers, to
    read it again without asking, never later than it changes; 0 for nothing.
    env: a stand-in for the operating system; the real one by default; not with `shared`.
    max_bytes, eviction: make it a cache that holds so much at most ("lru", "lfu", "ttl", "none");
    Options says what counts.
    options: these and the other fields of marram.foundation.options.Options, by name.
    Raises Locked, NotAStore, Corruption, UnsupportedFormat, InvalidArgument, OSError.
    """
    if not shared:
        return open_embedded(directory, durability=durability or "sync", **options)
    from marram.api.client.sync import handle
    from marram.api.client.url import Target

    place, given = _place(directory, durability=durability, **options)
    db = handle(Target(place.name, way=place), None, _CONNECTIONS)
    try:
        db.ping()
        _agree(place, given)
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
    from marram.api.client.aio import over_lines
    from marram.api.client.url import Target
    from marram.api.handles.opening import Opening

    async def opened() -> AsyncRemoteDB:
        place, given = _place(directory, durability=durability, **options)
        db = over_lines(Target(place.name, way=place), None)
        try:
            await db.ping()
            _agree(place, given)
        except BaseException:
            await db.close()
            raise
        return db

    return Opening(opened)


def _place(
    directory: Path, *, linger_s: float = LINGER_S, near_bytes: int = NEAR_BYTES,
    env: Env | None = None, **options: Any,
) -> tuple[Place, dict[str, Any]]:  # fmt: skip
    """The shared directory, made if it is missing, and the options that were given for it."""
    from marram.foundation.env.posix import posix_env
    from marram.shared.place import Place
    from marram.storage.store.directory import prepare_directory

    if env is not None:
        raise InvalidArgument("env does not go with shared=True: its owner is another process")
    if isinstance(linger_s, bool) or not isinstance(linger_s, int | float) or not linger_s > 0:
        raise InvalidArgument(f"linger_s must be a positive number, not {linger_s!r}")
    if isinstance(near_bytes, bool) or not isinstance(near_bytes, int) or near_bytes < 0:
        raise InvalidArgument(f"near_bytes must be 0 or more bytes, not {near_bytes!r}")
    given = {name: value for name, value in options.items() if value is not None}
    chosen = options_from(given)
    if chosen.read_only:
        raise InvalidArgument(
            "read_only does not go with shared=True: a directory that nobody writes to can be open "
            "for reading in any number of processes without it"
        )
    path = os.path.abspath(os.fspath(directory))
    if isinstance(path, bytes):
        raise InvalidArgument("give the directory as str")
    prepare_directory(posix_env(), path, chosen)
    if any(os.path.exists(f"{path}/{name}") for name in (MEMBER, ROLE)):
        raise InvalidArgument(
            f"{path} belongs to a replica, or to a member of an elected group: serve it, and "
            "connect()"
        )
    given.pop("create", None)
    return Place(path, given, linger_s, near_bytes), given


def _agree(place: Place, given: dict[str, Any]) -> None:
    """Keeps H1 and H2. Raises InvalidArgument."""
    running = place.running_options()
    for name, value in given.items():
        present = running.get(name)
        if present is not None and present != value:
            raise InvalidArgument(
                f"{place.name} is shared with {name}={present!r} now, not {value!r}: leave it out, "
                "or open it so when all others have gone"
            )
    place.options = {**place.options, **running}
