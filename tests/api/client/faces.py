"""The faces of the API behind one: what a test does to one it can do to all.

The synchronous ones are used as they are; the asynchronous ones run on a loop in a thread, and
every call waits for its result.
"""

from __future__ import annotations

import asyncio
import contextlib
import inspect
import re
import socket
import threading
import time
from collections.abc import Awaitable, Coroutine, Iterator
from pathlib import Path
from typing import Any

import marram
from marram.api.client.sync import ConnectedDB, handle
from marram.api.client.url import Target
from marram.api.handles.aio_watch import AsyncWatch
from marram.api.handles.keyed import Keyed
from marram.api.handles.scans import AsyncKeys, AsyncRows
from marram.api.typed.watch import AsyncTypedWatch
from marram.foreign.handle import AsyncForeignDB
from marram.foreign.url import ForeignTarget
from marram.foundation.env import posix_env
from marram.foundation.options import options_from
from marram.foundation.protocol.replies import OK
from marram.shared.connect import OwnerConnector
from marram.shared.opening import NEAR_BYTES
from marram.storage.store.directory import prepare_directory
from tests.api.client.spread import await_groups, group, two_groups
from tests.foreign.dict_driver import DictDriver
from tests.server.serving import DEADLINE_S, Running, config_for

LINGER_S = 0.1
"""How long the owner of a shared directory stays after its last client."""

FACES = ("DB", "RemoteDB", "AsyncDB", "AsyncRemoteDB")
"""marram's own."""

# Every method of a blocking client is that of the asynchronous one, waited for (client/sync.py), so
# that one of the two is enough for these.
FOREIGN = ("EtcdDB", "PostgresDB", "PooledPostgresDB", "DictDB")
"""The same API over etcd, PostgreSQL, PgBouncer, and the smallest driver that there can be."""
SHARED = ("SharedDB", "VisitedSharedDB", "AsyncSharedDB", "AsyncVisitedSharedDB")
"""marram's own in a shared directory: alone, and with a visitor who keeps a background owner."""
APART = "GroupsDB"
"""marram's own over two groups that share the keys."""


class LoopThread:
    """An event loop in a thread."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self.loop.run_forever, name="loop under test")
        self._thread.start()

    def run(self, awaitable: Awaitable[Any]) -> Any:
        """The result of an awaitable, within the deadline."""

        async def waited() -> Any:
            async with asyncio.timeout(DEADLINE_S):
                return await awaitable

        return asyncio.run_coroutine_threadsafe(waited(), self.loop).result(DEADLINE_S + 1)

    def stop(self) -> None:
        """End the thread; whatever is left on the loop is a mistake."""
        left = self.run(self._left())
        self.loop.call_soon_threadsafe(self.loop.stop)
        self._thread.join(DEADLINE_S)
        self.loop.close()
        assert not left, left

    async def _left(self) -> list[asyncio.Task[Any]]:
        await asyncio.sleep(0)
        current = asyncio.current_task()
        ours = "LoopThread.run"
        return [t for t in asyncio.all_tasks() if t is not current and ours not in repr(t)]


class Face:
    """A synchronous DB or RemoteDB with the few names that differ between the faces."""

    def __init__(self, db: Any) -> None:
        self._db = db

    def __getattr__(self, name: str) -> Any:
        return getattr(self._db, name)

    def contains(self, key: bytes) -> bool:
        return key in self._db

    def position(self) -> Any:
        return self._db.position

    def keys(self) -> list[bytes]:
        # Without iter(), list() would also count the keys.
        return list(iter(self._db))

    def keyspace(self, number: int) -> Face:
        return Face(self._db.keyspace(number))

    def __enter__(self) -> Any:
        return self._db.__enter__()

    def __exit__(self, *about: Any) -> None:
        self._db.__exit__(*about)


async def _next(rows: Any, wanted: int) -> list[Any]:
    """So many of an iterator; fewer at its end."""
    found = []
    with contextlib.suppress(StopAsyncIteration):
        while len(found) < wanted:
            found.append(await rows.__anext__())
    return found


class Blocking:
    """Anything of the asynchronous API, every call waited for."""

    def __init__(self, loop: LoopThread, thing: Any) -> None:
        self._loop = loop
        self._thing = thing

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._thing, name)
        if not callable(attribute):
            return attribute

        def call(*args: Any, **kwargs: Any) -> Any:
            return self._resolved(attribute(*args, **kwargs))

        return call

    def _resolved(self, result: Any) -> Any:
        if inspect.iscoroutine(result):
            found = self._loop.run(result)
            return Blocking(self._loop, found) if isinstance(found, marram.AsyncJob) else found
        if isinstance(result, AsyncWatch | AsyncTypedWatch):
            self._loop.run(awaited(result))
        if hasattr(result, "__anext__"):
            return self._iterated(result)
        if hasattr(result, "__aenter__") or isinstance(result, Keyed):
            return Blocking(self._loop, result)
        return result

    def _iterated(self, rows: Any) -> Iterator[Any]:
        wanted = 1
        while True:
            found = self._loop.run(_next(rows, wanted))
            yield from found
            if len(found) < wanted:
                return
            if isinstance(
                rows, AsyncRows | AsyncKeys
            ):  # these never wait for what is not there yet
                wanted = min(2 * wanted, 500)

    def __enter__(self) -> Blocking:
        entered = self._loop.run(self._thing.__aenter__())
        return self if entered is self._thing else Blocking(self._loop, entered)

    def __exit__(self, *about: Any) -> None:
        self._loop.run(self._thing.__aexit__(*about))

    def __getitem__(self, key: bytes) -> bytes:
        value: bytes | None = self.get(key)
        if value is None:
            raise marram.NotFound(repr(key))
        return value

    def __len__(self) -> int:
        return len(self._thing)

    def keys(self) -> list[bytes]:
        return list(self._iterated(self._thing.__aiter__()))


def awaited(opening: Any) -> Coroutine[Any, Any, Any]:
    """An opening as a coroutine."""

    async def wait() -> Any:
        return await opening

    return wait()


def driver_of(db: Any) -> Any:
    """The driver behind a handle on etcd or PostgreSQL."""
    return (db if isinstance(db, AsyncForeignDB) else db._db)._keys.driver


def url_of(running: Running, keyspace: int = 0) -> str:
    """The URL of a server under test."""
    host, port = running.address()
    place = f"{host}:{port}" + (f"/{keyspace}" if keyspace else "")
    return f"marrams://{place}?ca={running.ca}" if running.ca else f"marram://{place}"


def documented_rules() -> dict[str, list[str]]:
    """The rules that docs/access.md names for marram.connect(), by what they are for."""
    page = (Path(__file__).parents[3] / "docs" / "access.md").read_text(encoding="utf-8")
    rows = re.findall(r"^\| (.+) \| `(\+.+)` \|$", page, re.MULTILINE)
    return {purpose: rules.replace("\\|", "|").split() for purpose, rules in rows}


def url_of_user(running: Running, *rules: list[str]) -> str:
    """Give a user all keys and only these rules; return the URL that logs in as that user."""
    words = ["reset", "on", ">secret", "~*", *(rule for each in rules for rule in each)]
    with running.connect() as client:
        assert client.ask(b"ACL", b"SETUSER", b"app", *map(str.encode, words)) == OK
    return url_of(running).replace("://", "://app:secret@")


@contextlib.contextmanager
def open_shared(
    directory: Path, near_bytes: int = NEAR_BYTES, **options: Any
) -> Iterator[marram.RemoteDB]:
    """A client that keeps a background owner below `directory`, which has ended at the end."""
    path = str(directory / "data")
    prepare_directory(posix_env(), path, options_from(options))
    connector = OwnerConnector(path, options, LINGER_S, near_bytes)
    try:
        with handle(Target(path, connector=connector), None) as db:
            db.ping()
            yield db
    finally:
        wait_ended(directory / "data")


def visit(directory: Path) -> socket.socket:
    """A connection like redis-cli's; the store is at a background owner while it is open."""
    return OwnerConnector(str(directory), {}, LINGER_S, 0).connect()


def wait_ended(directory: Path) -> None:
    """Return when a shared directory's owner has ended, which it does by itself."""
    deadline = time.monotonic() + DEADLINE_S
    while (directory / "owner.sock").exists():
        # Without owner.lock, an owner leaves the socket, which may be its successor's by then.
        has_lock_file = (directory / "owner.lock").exists()
        if not has_lock_file and not posix_env().is_locked(str(directory / "LOCK")):
            return
        assert time.monotonic() < deadline, (directory / "owner.log").read_text()
        time.sleep(0.01)


@contextlib.contextmanager
def opened(face: str, directory: Path, **options: Any) -> Iterator[Any]:
    """A store in `directory` behind one of the faces; options: of the store."""
    with contextlib.ExitStack() as stack:
        back_end, arguments = face.removeprefix("Async"), {"timeout": DEADLINE_S}
        if face == "DictDB":
            place = ForeignTarget("dict", ("here",), b"below/")
            yield Face(
                stack.enter_context(ConnectedDB(AsyncForeignDB(place, DictDriver(), None), 1))
            )
            return
        if face in SHARED:
            stack.callback(wait_ended, directory / "data")
            options = {**options, "shared": True, "linger": LINGER_S}
        if face in SHARED or back_end == "DB":
            address, arguments = directory / "data", options
        else:
            address = _start_server(back_end, stack, directory, options)
        if face == back_end:
            db = Face(stack.enter_context(marram.open(address, **arguments)))
        else:
            loop = LoopThread()
            stack.callback(loop.stop)
            db = Blocking(loop, loop.run(awaited(marram.open_async(address, **arguments))))
            stack.callback(db.close)
        if "Visited" in face:
            stack.enter_context(visit(directory / "data"))
        yield db


def _start_server(
    face: str, stack: contextlib.ExitStack, directory: Path, options: dict[str, Any]
) -> str:
    """Start what a face connects to, and return its URL. Its user has the manual's ACL rules."""
    if face == "EtcdDB":
        from tests.foreign.etcd_server import shared_url

        return shared_url()
    if face.endswith("PostgresDB"):
        from tests.foreign import postgres_server

        postgres, schema = postgres_server.shared(), postgres_server.new_schema()
        if face == "PooledPostgresDB":
            return f"{stack.enter_context(postgres.pooler('transaction'))}?schema={schema}"
        return postgres.url(schema)
    if face == "GroupsDB":
        servers = stack.enter_context(two_groups(directory))
    elif face == "GroupDB":
        servers = [stack.enter_context(group(directory))]
        await_groups(servers[0], 1)
    else:
        servers = [stack.enter_context(Running(config_for(directory, **options)))]
    urls = [url_of_user(server, *documented_rules().values()) for server in servers]
    return urls[0]
