"""marram: a durable key/value store, as a library, a server or a cluster.

    import marram

    with marram.open("data") as db:
        db[b"greeting"] = b"hello"      # durable when this line returns
        print(db[b"greeting"])

open() returns an embedded store; with shared=True, many processes can have it open at once.
connect() returns a handle with the same methods for a server. open_async() and connect_async() are
the same for asyncio. redis(), redis_async() and redis_url() make a directory a program's Redis.
Importing marram loads no network code and nothing outside the standard library; other modules are
loaded on first use.

Threading: each handle documents its own rules. Embedded handles may be shared between threads.

The parts of the package, from top to bottom. A part imports only parts below it:

    adapters/     marram behind the interfaces of other libraries; uses only the public API
    testing/      for a program's tests: a clock for stores, and Redis inside the process
    __main__.py   `python -m marram`
    lab/          `marram bench` and `marram prove`, which try marram from outside
    cli/          the `marram` command
    diskcache/    the classes of the package diskcache, on a shared directory
    foreign/      the handle on etcd and PostgreSQL, which connect() finds by its URL scheme
    shared/       open(), and the background process that owns a shared store
    api/          the Python handles, and on them typed views, memoization, queues and locks
    server/       the server, with its listeners for Redis's protocol, HTTP and gRPC
    commands/     what Redis's commands do to keys, without I/O
    cluster/      the state machines of elections, replication and sharding, without I/O
    storage/      the store: log, engines, commit path, backup and import
    foundation/   byte formats, access to the operating system, compiled primitives
    grpc/         the gRPC service definition and the code generated from it
    errors.py     every error, as one tree
    compiled.py   which modules Cython compiles, and whether they run compiled
    _library.c    the shared library that they are linked into
    version.py    the version number
    former_names.py  the names under which earlier releases stored classes
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from marram import compiled as _compiled  # noqa: F401 - first: it chooses compiled or interpreted
from marram.errors import (
    BackupFailed,
    Behind,
    Closed,
    Conflict,
    ConnectionLost,
    Corruption,
    CrossSlot,
    DoNotRetry,
    Error,
    Forked,
    InvalidArgument,
    InvalidType,
    JobLost,
    Locked,
    LockLost,
    LogGone,
    NoElement,
    NoReplicas,
    NotAStore,
    NotFound,
    NotLeader,
    OutcomeUnknown,
    OutOfMemory,
    ProtocolError,
    ReadOnly,
    Reentered,
    ResultTimeout,
    ServerError,
    StoreFailed,
    StoreFull,
    TaskFailed,
    Unsupported,
    UnsupportedFormat,
    WorkerStuck,
)
from marram.version import __version__

if TYPE_CHECKING:
    from marram.api.aio_handle import AsyncHandle as AsyncHandle
    from marram.api.client.aio import connect_async as connect_async
    from marram.api.client.aio_remote import AsyncRemoteDB as AsyncRemoteDB
    from marram.api.client.remote import RemoteDB as RemoteDB
    from marram.api.client.sync import connect as connect
    from marram.api.codecs.plain import PlainCodec as PlainCodec
    from marram.api.codecs.values import Codec as Codec
    from marram.api.embedded.aio_db import AsyncDB as AsyncDB
    from marram.api.embedded.db import DB as DB
    from marram.api.embedded.transaction import WriteBatch as WriteBatch
    from marram.api.handle import Handle as Handle
    from marram.api.handles.acks import Acks as Acks
    from marram.api.handles.aio_readers import AsyncTransaction as AsyncTransaction
    from marram.api.handles.conditional import Outcome as Outcome
    from marram.api.handles.readers import Batch as Batch
    from marram.api.handles.readers import Snapshot as Snapshot
    from marram.api.handles.readers import Transaction as Transaction
    from marram.api.locks.aio_lock import AsyncLock as AsyncLock
    from marram.api.locks.lock import Lock as Lock
    from marram.api.queues.aio_jobs import AsyncJob as AsyncJob
    from marram.api.queues.aio_queue import AsyncQueue as AsyncQueue
    from marram.api.queues.entries import Undecodable as Undecodable
    from marram.api.queues.queue import Job as Job
    from marram.api.queues.queue import Queue as Queue
    from marram.api.queues.results import AsyncTaskResult as AsyncTaskResult
    from marram.api.queues.results import TaskResult as TaskResult
    from marram.api.queues.tasks import AsyncTask as AsyncTask
    from marram.api.queues.tasks import Task as Task
    from marram.api.queues.workers.aio_worker import AsyncWorker as AsyncWorker
    from marram.api.queues.workers.worker import Worker as Worker
    from marram.api.typed.aio_view import AsyncTypedDB as AsyncTypedDB
    from marram.api.typed.coding import TypedEvent as TypedEvent
    from marram.api.typed.view import TypedDB as TypedDB
    from marram.foundation.coding.entry import WrongType as WrongType
    from marram.foundation.coding.event import Event as Event
    from marram.foundation.coding.position import Position as Position
    from marram.foundation.options import Options as Options
    from marram.shared.opening import open_async as open_async
    from marram.shared.opening import open_db as open
    from marram.shared.redis import redis as redis
    from marram.shared.redis import redis_async as redis_async
    from marram.shared.redis import redis_url as redis_url

_LAZY = {
    "AsyncHandle": ("marram.api.aio_handle", "AsyncHandle"),
    "Handle": ("marram.api.handle", "Handle"),
    "Batch": ("marram.api.handles.readers", "Batch"),
    "Transaction": ("marram.api.handles.readers", "Transaction"),
    "Snapshot": ("marram.api.handles.readers", "Snapshot"),
    "RemoteDB": ("marram.api.client.remote", "RemoteDB"),
    "AsyncRemoteDB": ("marram.api.client.aio_remote", "AsyncRemoteDB"),
    "Acks": ("marram.api.handles.acks", "Acks"),
    "open": ("marram.shared.opening", "open_db"),
    "DB": ("marram.api.embedded.db", "DB"),
    "WriteBatch": ("marram.api.embedded.transaction", "WriteBatch"),
    "AsyncTransaction": ("marram.api.handles.aio_readers", "AsyncTransaction"),
    "Outcome": ("marram.api.handles.conditional", "Outcome"),
    "Options": ("marram.foundation.options", "Options"),
    "Codec": ("marram.api.codecs.values", "Codec"),
    "PlainCodec": ("marram.api.codecs.plain", "PlainCodec"),
    "Queue": ("marram.api.queues.queue", "Queue"),
    "AsyncQueue": ("marram.api.queues.aio_queue", "AsyncQueue"),
    "Job": ("marram.api.queues.queue", "Job"),
    "AsyncJob": ("marram.api.queues.aio_jobs", "AsyncJob"),
    "Undecodable": ("marram.api.queues.entries", "Undecodable"),
    "Task": ("marram.api.queues.tasks", "Task"),
    "AsyncTask": ("marram.api.queues.tasks", "AsyncTask"),
    "TaskResult": ("marram.api.queues.results", "TaskResult"),
    "AsyncTaskResult": ("marram.api.queues.results", "AsyncTaskResult"),
    "Worker": ("marram.api.queues.workers.worker", "Worker"),
    "AsyncWorker": ("marram.api.queues.workers.aio_worker", "AsyncWorker"),
    "Lock": ("marram.api.locks.lock", "Lock"),
    "AsyncLock": ("marram.api.locks.aio_lock", "AsyncLock"),
    "TypedDB": ("marram.api.typed.view", "TypedDB"),
    "AsyncTypedDB": ("marram.api.typed.aio_view", "AsyncTypedDB"),
    "TypedEvent": ("marram.api.typed.coding", "TypedEvent"),
    "Position": ("marram.foundation.coding.position", "Position"),
    "WrongType": ("marram.foundation.coding.entry", "WrongType"),
    "Event": ("marram.foundation.coding.event", "Event"),
    "AsyncDB": ("marram.api.embedded.aio_db", "AsyncDB"),
    "connect": ("marram.api.client.sync", "connect"),
    "connect_async": ("marram.api.client.aio", "connect_async"),
    "open_async": ("marram.shared.opening", "open_async"),
    "redis": ("marram.shared.redis", "redis"),
    "redis_async": ("marram.shared.redis", "redis_async"),
    "redis_url": ("marram.shared.redis", "redis_url"),
}

# "redis" is left out, or `from marram import *` would replace the caller's module of that name.
__all__ = [
    "DB",
    "Acks",
    "AsyncDB",
    "AsyncHandle",
    "AsyncJob",
    "AsyncLock",
    "AsyncQueue",
    "AsyncRemoteDB",
    "AsyncTask",
    "AsyncTaskResult",
    "AsyncTransaction",
    "AsyncTypedDB",
    "AsyncWorker",
    "BackupFailed",
    "Batch",
    "Behind",
    "Closed",
    "Codec",
    "Conflict",
    "ConnectionLost",
    "Corruption",
    "CrossSlot",
    "DoNotRetry",
    "Error",
    "Event",
    "Forked",
    "Handle",
    "InvalidArgument",
    "InvalidType",
    "Job",
    "JobLost",
    "Lock",
    "LockLost",
    "Locked",
    "LogGone",
    "NoElement",
    "NoReplicas",
    "NotAStore",
    "NotFound",
    "NotLeader",
    "Options",
    "OutOfMemory",
    "Outcome",
    "OutcomeUnknown",
    "PlainCodec",
    "Position",
    "ProtocolError",
    "Queue",
    "ReadOnly",
    "Reentered",
    "RemoteDB",
    "ResultTimeout",
    "ServerError",
    "Snapshot",
    "StoreFailed",
    "StoreFull",
    "Task",
    "TaskFailed",
    "TaskResult",
    "Transaction",
    "TypedDB",
    "TypedEvent",
    "Undecodable",
    "Unsupported",
    "UnsupportedFormat",
    "Worker",
    "WorkerStuck",
    "WriteBatch",
    "WrongType",
    "__version__",
    "connect",
    "connect_async",
    "open",
    "open_async",
    "redis_async",
    "redis_url",
]


# Hide __getattr__ from type checkers, which would otherwise accept any name.
if not TYPE_CHECKING:

    def __getattr__(name: str) -> Any:
        found = _LAZY.get(name)
        if found is None:
            raise AttributeError(f"module 'marram' has no attribute {name!r}")
        value = getattr(__import__(found[0], fromlist=[found[1]]), found[1])
        globals()[name] = value
        return value


def __dir__() -> list[str]:
    return [*__all__, "redis"]
