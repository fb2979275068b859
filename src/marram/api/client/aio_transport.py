"""The connection that all tasks of an event loop share: the Transport for asyncio.

A Stream is one TCP connection (aio_connection.py). Most calls are pipelined on one shared stream.
The exceptions are these:

* A watch, and a call that may take long, each have a stream of their own.
* So does a parked call, which waits at the server for a job or a lock. Its stream is reused.
* Transactions get further streams once the shared one has as many snapshots as a server allows.
* A snapshot with the write lock has its own stream. While it holds the lock, the server blocks the
  writes of other tasks, and every request behind them on the shared stream.

In a burst, long calls and waits for the write lock queue for their streams (aio_waits.py). If a
snapshot is dropped without close(), SNAPSHOT CLOSE is sent without waiting for the reply.

Rule reads-pass-held-writes: the task that holds the write lock may be waiting for a read, which
must not wait behind a blocked write. So a second connection, which never carries a write, takes the
reads that raise Held, and all snapshots that only read.

When the route changes to another node, the shared stream is retired: it gets no new calls, but the
requests and snapshots of other tasks finish on it. Once it is idle, the next call closes it.

Not here: which commands are sent (calls.py), and to which shard (router.py).
Threading: on the loop that created it; shut() from any thread.
"""

from __future__ import annotations

import asyncio
import weakref
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from math import inf
from typing import Any, TypeVar

from marram.api.client import calls
from marram.api.client.ack_levels import wait_ms_of
from marram.api.client.aio_connection import Held, Stream
from marram.api.client.aio_waits import Line, OwnLoop
from marram.api.client.calls import Call, LockWait, Opened
from marram.api.client.connection import Unsent, answer_of, in_doubt, request_of
from marram.api.client.leader import Route, part_of
from marram.api.client.near_cache import NearCache
from marram.api.client.shards import Part, Shards, with_slots
from marram.api.client.target import Target
from marram.commands.call import Parking, Urgent
from marram.errors import (
    Behind,
    Closed,
    Conflict,
    ConnectionLost,
    Error,
    InvalidArgument,
    Locked,
    OutcomeUnknown,
    ReadOnly,
    ServerError,
)
from marram.foundation.coding.slots import Slots
from marram.foundation.native.stack import check_stack

T = TypeVar("T")

# A server allows this many snapshots on one connection.
_SNAPSHOTS = 16
_PARKING = 64  # the most idle streams that are kept for parked calls
_SPARE = 16  # the most idle streams that are kept for snapshots
# Idle streams beyond _SPARE are closed at this interval.
_TRIM_S = 1.0

Connect = Callable[..., Coroutine[None, None, Stream]]
"""A function with the arguments of Stream.connect()."""


class SharedConnection:
    """The connection to one shard and keyspace. It is reopened after it has broken.

    It updates the slot map `shards` from the handshake of each new stream.
    """

    __slots__ = (
        "__weakref__",
        "_connect_stream",
        "_connecting",
        "_connects",
        "_for_lock",
        "_for_position",
        "_for_work",
        "_generation",
        "_locking",
        "_loop",
        "_more",
        "_on_loss",
        "_parking",
        "_places",
        "_reading",
        "_retired",
        "_stream",
        "_streams",
        "_trimming",
        "closed",
        "keyspace",
        "near",
        "route",
        "shards",
        "timeout_s",
    )

    def __init__(
        self,
        loop: OwnLoop,
        shards: Shards,
        route: Route,
        keyspace: int,
        timeout_s: float | None,
        connect: Connect | None = None,
    ) -> None:
        """connect: replaces Stream.connect(), as for a server that limits its connections."""
        self._loop = loop
        self._connect_stream = connect
        self.shards: Shards = shards
        self.route: Route = route
        self.keyspace: int = keyspace
        self.timeout_s: float | None = timeout_s
        self.closed: bool = False
        self.near: NearCache | None = None
        self._stream: Stream | None = None
        # These further streams take the snapshots that exceed _SNAPSHOTS.
        self._more: list[Stream] = []
        # This list holds the task that is connecting one more stream for snapshots. The task is
        # repeated once for each snapshot that the stream can still take, and each waiting caller
        # pops one item.
        self._places: list[asyncio.Task[Stream]] = []
        # Each of these streams carries one snapshot with the write lock at a time.
        self._locking: list[Stream] = []
        # These idle streams are kept for parked calls.
        self._parking: list[Stream] = []
        # These limit three kinds of calls: those that wait for the write lock, for a replica to
        # reach a position, and for work without a time limit, such as a sync.
        self._for_lock = Line(loop, Locked)
        self._for_position = Line(loop, Behind)
        self._for_work = Line(loop, ConnectionLost)
        self._reading: SharedConnection | None = None  # see _for_reads()
        self._retired: list[Stream] = []
        self._generation = route.generation  # that of the streams that are not retired
        self._trimming: asyncio.TimerHandle | None = None
        self._on_loss = partial(_note_loss, weakref.ref(self))
        # This is the task that is connecting the shared stream.
        self._connecting: asyncio.Task[Stream] | None = None
        # shut() ends these connects and streams. It may run on another thread, so both collections
        # are replaced, and never changed in place.
        self._connects: frozenset[asyncio.Task[Stream]] = frozenset()
        self._streams: list[Stream] = []

    @property
    def target(self) -> Target:
        """The server that a new connection goes to."""
        return replace(self.route.target, keyspace=self.keyspace)

    async def stream(self) -> Stream:
        """Return the shared stream, connecting if necessary.

        Raises ConnectionLost, ServerError, Closed, Redirected.
        """
        check_stack()
        self.check()
        if self._generation != self.route.generation:
            self._retire_all()
        if self._retired:
            self._close_retired()
        stream = self._stream
        if stream is not None and not stream.closed:
            if stream.address == self.route.target.address:
                return stream
            self._stream = None
            self._retired.append(stream)
            self._close_retired()
        self._loop.check()
        if self._connecting is None:
            self._connecting = self._begin_connect()
            self._connecting.add_done_callback(self._connected)
        # asyncio.wait() keeps cancellations apart. A cancelled caller must not cancel the connect
        # that other callers share, and close() must not cancel the callers.
        connecting, generation = self._connecting, self._generation
        await asyncio.wait([connecting])
        self.check()
        if generation != self._generation:
            # Another caller may have retired and closed the new stream already.
            return await self.stream()
        # If the program has cancelled all tasks, connect again: their clean-up still makes calls.
        return await self.stream() if connecting.cancelled() else connecting.result()

    def close_idle(self) -> None:
        """Close the streams that no call or snapshot is using, except those of watches."""
        for stream in (self._stream, *self._more, *self._parking, *self._retired):
            if stream is not None and stream.is_idle:
                stream.close()
        if self._reading is not None:
            self._reading.close_idle()

    def _for_reads(self) -> SharedConnection:
        """Return the second connection, which carries only reads (rule reads-pass-held-writes)."""
        if self._reading is None:
            self._reading = SharedConnection(
                self._loop,
                self.shards,
                self.route,
                self.keyspace,
                self.timeout_s,
                self._connect_stream,
            )
            self._reading._on_loss = self._on_loss
        # shut() may have run on another thread before _reading was assigned.
        self.check()
        return self._reading

    async def _stream_for_snapshot(self) -> Stream:
        """Reserve one snapshot on a stream, and return that stream. Raises as stream()."""
        self._more = [stream for stream in self._more if not stream.closed]
        for stream in (await self.stream(), *self._more):
            if stream.snapshots < _SNAPSHOTS and not stream.closed:
                stream.snapshots += 1
                return stream
        # In a burst, up to _SNAPSHOTS callers share one new stream.
        if not self._places or self._places[-1].done():
            self._places = [self._begin_connect()] * _SNAPSHOTS
            self._places[-1].add_done_callback(self._connected_more)
        connecting = self._places.pop()
        # Use asyncio.wait(), so that a cancelled caller does not cancel the shared connect.
        await asyncio.wait([connecting])
        self.check()
        if not connecting.cancelled():
            connecting.result()
        return await self._stream_for_snapshot()

    def _connected_more(self, task: asyncio.Task[Stream]) -> None:
        if _has_succeeded(task):
            self._more.append(task.result())
            self._trim_later()

    async def _stream_for_lock(self) -> Stream:
        """Return an unused stream for a snapshot with the write lock. Raises as stream()."""
        address = (await self.stream()).address
        self._locking = [stream for stream in self._locking if not stream.closed]
        for stream in self._locking:
            if not stream.snapshots and stream.address == address:
                break
        else:
            stream = await self._connect()
            self._locking.append(stream)
            self._trim_later()
        stream.snapshots = 1
        return stream

    # -- Transport ---------------------------------------------------------------------------------

    def check(self) -> None:
        """See Transport."""
        if self.closed:
            raise Closed("the connection was closed")

    async def run(self, call: Call[T]) -> T:
        """See Transport."""
        if call.extra_s or isinstance(call, Urgent):
            return await self.run_alone(call)
        if isinstance(call, Parking):
            return await self._park(call)
        stream = await self.stream()
        was_used = stream.was_used
        try:
            return await run_on(stream, call, may_pass=not call.writes)
        except Held:
            return await self._for_reads().run(call)
        except OutcomeUnknown as error:
            # If the stream is still open, the server has sent this error, and is reachable.
            if stream.closed:
                self.route.leave(stream.address, error)
            raise
        except ConnectionLost as error:
            if not was_used or isinstance(error.__cause__, TimeoutError):
                raise
            self.check()
        return await run_on(await self.stream(), call)

    async def run_alone(self, call: Call[T]) -> T:
        """See Transport."""
        # An urgent renewal of a lease gets a new connection at once, without waiting in line (rule
        # renewals-wait-for-nothing).
        if isinstance(call, Urgent):
            return await self._run_apart(call)
        if call.extra_s == inf:
            async with self._for_work.place(None):
                return await self._run_apart(call)
        if not call.extra_s:
            async with self._for_position.place(wait_ms_of(self.timeout_s) / 1000):
                return await self._run_apart(call)
        async with self._for_lock.place(call.extra_s) as waited_s:
            return await self._run_apart(calls.with_lock_wait(call, call.extra_s - waited_s))

    async def open_snapshot(
        self, lock: LockWait | None = None, *, commits: bool = False, first: Call[Any] | None = None
    ) -> StreamSnapshot:
        """See Transport."""
        if lock:
            # Connect first. That may start a shared directory's owner, which must not use up the
            # time for the lock.
            await self.stream()
            async with self._for_lock.place(lock.seconds) as waited_s:
                if waited_s:
                    lock = calls.lock_wait(max(0.0, lock.seconds - waited_s), self.timeout_s)
                return await self._open_snapshot(lock, commits, first)
        if not commits and (await self.stream()).writes:
            # Wait for the writes in flight, so that the snapshot includes them. If the server
            # blocks them, the PING goes to the other connection, and the snapshot does not wait.
            await self.run(calls.ping())
        return await self._open_snapshot(None, commits, first)

    async def _open_snapshot(
        self, lock: LockWait | None, commits: bool, first: Call[Any] | None
    ) -> StreamSnapshot:
        while True:
            if lock:
                stream = await self._stream_for_lock()
            else:
                stream = await (self if commits else self._for_reads())._stream_for_snapshot()
            was_used = stream.was_used
            call = with_slots(
                calls.open_snapshot(lock, first), is_clustered=stream.topology is not None
            )
            opening = asyncio.ensure_future(run_on(stream, call))
            try:
                # Don't use shield(): after a cancellation, it may log the error of `opening`.
                await asyncio.wait([opening])
                return (_LockingSnapshot if lock else StreamSnapshot)(stream, opening.result())
            except ConnectionLost as error:
                stream.snapshots -= 1
                is_idle_one = was_used and stream.closed
                if not is_idle_one or isinstance(error.__cause__, TimeoutError):
                    raise
            except asyncio.CancelledError:
                # The server opens the snapshot anyway, so close it when the reply arrives.
                opening.add_done_callback(partial(_abandon, stream))
                if lock:
                    stream.close()
                raise
            except BaseException:
                stream.snapshots -= 1
                # If another command of the call has failed, the snapshot may hold the write lock.
                # Closing the stream releases it.
                if lock:
                    stream.close()
                raise

    async def dedicated(self) -> DedicatedStream:
        """See Transport."""
        return DedicatedStream(asyncio.create_task(self._dedicated_stream()))

    async def wait_for_replies(
        self, connections: Sequence[DedicatedStream]
    ) -> Sequence[DedicatedStream]:
        """See Transport."""
        replies = [each.reply for each in connections]
        await asyncio.wait(replies, return_when=asyncio.FIRST_COMPLETED)
        return [each for each in connections if each.reply.done()]

    async def discover(self, target: Target) -> None:
        """See Transport."""
        stream = await self._connect(target)
        stream.close()
        await stream.wait_closed()
        self.shards.learn(stream.topology)

    def shut(self) -> None:
        """See Transport."""
        self.closed = True
        self.near = None
        for connecting in self._connects:
            with suppress(RuntimeError):  # its loop has ended
                connecting.get_loop().call_soon_threadsafe(connecting.cancel)
        for stream in self._streams:
            stream.shut()
        if self._reading is not None:
            self._reading.shut()

    async def wait_closed(self) -> None:
        """See Transport."""
        loop = asyncio.get_running_loop()
        if connects := [each for each in self._connects if each.get_loop() is loop]:
            # Only wait for the connects. Their errors belong to their callers.
            await asyncio.wait(connects)
        for stream in self._streams:
            await stream.wait_closed()
        if self._reading is not None:
            await self._reading.wait_closed()

    # -- private -----------------------------------------------------------------------------------

    async def _run_apart(self, call: Call[T]) -> T:
        """Run a call on a new stream, and then close the stream. Raises as run()."""
        stream = await self._connect()
        try:
            return await run_on(stream, call)
        finally:
            stream.close()
            await stream.wait_closed()

    async def _park(self, call: Call[T]) -> T:
        """Run a call that may wait at the server, on a stream of its own. Raises as run()."""
        stream = await self._stream_for_parking()
        stream.patience.is_parked = True
        try:
            found = await run_on(stream, call)
        except BaseException as error:
            # Close the stream, so that the server grants no job or lock to the abandoned call.
            stream.close()
            await stream.wait_closed()
            if isinstance(error, OutcomeUnknown):
                self.check()
                self.route.leave(stream.address, error)
            raise
        self._parking.append(stream)
        if len(self._parking) > _PARKING:
            self._parking.pop(0).close()
        return found

    async def _stream_for_parking(self) -> Stream:
        address = (await self.stream()).address
        while self._parking:
            stream = self._parking.pop()
            if not stream.closed and stream.address == address:
                return stream
            stream.close()
        return await self._dedicated_stream()

    async def _dedicated_stream(self) -> Stream:
        stream = await self._connect()
        self.shards.learn(stream.topology, self.route)
        return stream

    async def _connect(self, any_node: Target | None = None) -> Stream:
        """Open a stream for one caller. Raises as Stream.connect() does, and Closed."""
        check_stack()
        self.check()
        connecting = self._begin_connect(any_node)
        try:
            await asyncio.wait([connecting])
        except asyncio.CancelledError:
            if not connecting.cancel() and _has_succeeded(connecting):
                connecting.result().close()
            raise
        self.check()
        return connecting.result()

    def _begin_connect(self, any_node: Target | None = None) -> asyncio.Task[Stream]:
        """Start to connect, to `any_node` or else to the leader.

        The task, and later its stream, are registered so that shut() ends them.
        """

        def register(task: asyncio.Task[Stream]) -> None:
            if _has_succeeded(task):
                task.result().on_loss = self._on_loss
                self._streams = [task.result(), *(s for s in self._streams if not s.closed)]
                if self.closed:
                    task.result().shut()
            self._connects -= {task}

        connect = self._connect_stream or Stream.connect
        if any_node is None:
            task = asyncio.create_task(connect(self.target, self.timeout_s, route=self.route))
        else:
            task = asyncio.create_task(connect(any_node, part_of(self.timeout_s), leads=False))
        task.add_done_callback(register)
        self._connects |= {task}
        return task

    def _surplus(self) -> list[Stream]:
        return [stream for stream in (*self._locking, *self._more) if not stream.closed][_SPARE:]

    def _trim_later(self) -> None:
        if self._trimming is None and self._surplus():
            self._trimming = asyncio.get_running_loop().call_later(_TRIM_S, self._trim)

    def _trim(self) -> None:
        """Close the streams that a burst of snapshots has left idle, to free their descriptors."""
        for stream in self._surplus():
            if stream.is_idle:
                stream.close()
        self._trimming = None
        self._trim_later()

    def _retire_all(self) -> None:
        """Use new streams from now on. Calls in flight and open snapshots keep theirs."""
        streams = (self._stream, *self._more, *self._locking, *self._parking)
        self._retired += [stream for stream in streams if stream is not None]
        self._stream, self._more, self._locking, self._parking = None, [], [], []
        self._generation = self.route.generation

    def _close_retired(self) -> None:
        """Close the retired streams that are no longer in use."""
        for stream in self._retired:
            if stream.is_idle:
                stream.close()
        self._retired = [stream for stream in self._retired if not stream.closed]

    def _connected(self, task: asyncio.Task[Stream]) -> None:
        self._connecting = None
        if _has_succeeded(task) and not self.closed:
            self._stream = stream = task.result()
            self.shards.learn(stream.topology, self.route)
            connector = self.route.target.connector
            self.near = None if connector is None else connector.near(self.near, self.keyspace)


def _note_loss(reference: weakref.ref[SharedConnection]) -> None:
    """After one stream has broken, close the idle ones, or each might fail one more call."""
    shared = reference()
    while shared is not None and shared.route.target.connector is None:
        for stream in (shared._stream, *shared._more, *shared._locking, *shared._parking):
            if stream is not None and stream.was_used and stream.is_idle:
                stream.close()
        shared = shared._reading


def _has_succeeded(done: asyncio.Future[T]) -> bool:
    return not done.cancelled() and done.exception() is None


def _abandon(stream: Stream, opening: asyncio.Future[Part[Opened]]) -> None:
    """Close a snapshot whose opening was cancelled, by creating its object and dropping it."""
    if _has_succeeded(opening):
        StreamSnapshot(stream, opening.result())
    elif not opening.cancelled():
        # The opening has failed. If it was cancelled instead, the server may have a snapshot whose
        # id is lost, so that snapshot stays counted.
        stream.snapshots -= 1


class StreamSnapshot:
    """The SnapshotConnection for asyncio: a snapshot on a stream that other calls use too."""

    __slots__ = ("_stream", "closed", "opened", "slots")

    opened: Opened
    slots: Slots

    def __init__(self, stream: Stream, part: Part[Opened]) -> None:
        self._stream = stream
        self.opened, self.slots = part
        self.closed: bool = False

    async def run(self, call: Call[T]) -> T:
        """Run a call on the snapshot's stream. Raises InvalidArgument if it is closed."""
        self.check()
        return await run_on(self._stream, call)

    def check(self) -> None:
        """See SnapshotConnection."""
        self._stream.check_not_shut()
        if self.closed:
            raise InvalidArgument("the snapshot is closed")

    async def end(self, call: Call[None]) -> None:
        """Run the call that ends the snapshot. Raises Conflict, and what run() does."""
        try:
            await self.run(call)
        except (Conflict, ConnectionLost, OutcomeUnknown):
            self._ended()
            raise
        except (ServerError, ReadOnly):
            # Keep the snapshot open: the caller may commit again, and closes it afterwards.
            raise
        except BaseException:
            self._forget()  # the call was refused, so the snapshot may still be open
            raise
        self._ended()

    async def close(self) -> None:
        """Close the snapshot; idempotent."""
        if self.closed:
            return
        if self._stream.is_paused:
            # Don't wait for the full write buffer: a cancellation would leave the snapshot open.
            self._forget()
            return
        self._ended()
        # Raising here would replace a commit's error. The server forgets the snapshot with the
        # connection, or at its age limit.
        with suppress(Error):
            await run_on(self._stream, calls.close_snapshot(self.opened))

    def __del__(self) -> None:
        if not self.closed:
            self._forget()

    def _ended(self) -> None:
        self.closed = True
        self._stream.snapshots -= 1

    def _forget(self) -> None:
        """Close the snapshot without waiting.

        Safe from any thread, and after the loop has ended.
        """
        self.closed = True
        call = calls.close_snapshot(self.opened)
        if call.commands:
            self._stream.end_snapshot_soon(request_of(call), len(call.commands))
        else:
            self._ended()


class _LockingSnapshot(StreamSnapshot):
    """A snapshot with the write lock, on a stream of its own."""

    __slots__ = ()

    def _forget(self) -> None:
        """Close the stream. It must not be used again before the server has released the lock."""
        self.closed = True
        self._stream.close_soon()


class DedicatedStream:
    """The DedicatedConnection for asyncio. `reply` is the future of the call in flight.

    The first call also waits for the connect, which continues if the caller's wait is cancelled. A
    caller whose waits are shorter than a connect would otherwise never get a connection.
    """

    __slots__ = ("_connecting", "reply")

    reply: asyncio.Future[Any]

    def __init__(self, connecting: asyncio.Task[Stream]) -> None:
        self._connecting = connecting

    @property
    def address(self) -> str:
        """See DedicatedConnection."""
        return self._connecting.result().address

    def send(self, call: Call[Any]) -> None:
        """See DedicatedConnection."""
        self.reply = asyncio.ensure_future(_run_when_connected(self._connecting, call))
        # Retrieve the error, or asyncio logs it if no task awaits the reply.
        self.reply.add_done_callback(lambda reply: reply.cancelled() or reply.exception())

    async def receive(self) -> Any:
        """See DedicatedConnection."""
        return await asyncio.shield(self.reply)

    def hang_up(self) -> None:
        """See DedicatedConnection."""
        # This runs on any thread, and uvloop can crash if another thread closes its transport.
        connecting = self._connecting
        with suppress(RuntimeError):  # the loop has ended
            if not connecting.done():
                connecting.get_loop().call_soon_threadsafe(_cancel_or_close, connecting)
            elif _has_succeeded(connecting):
                connecting.result().shut()

    def close(self) -> None:
        """See DedicatedConnection."""
        _cancel_or_close(self._connecting)

    def __del__(self) -> None:
        self.hang_up()


def _cancel_or_close(connecting: asyncio.Task[Stream]) -> None:
    """End a connect, or close its stream. Call this on its loop."""
    if not connecting.cancel() and _has_succeeded(connecting):
        connecting.result().close()


async def _run_when_connected(connecting: asyncio.Task[Stream], call: Call[T]) -> T:
    """Wait for a connect, and run a call on its stream. Raises the error of either."""
    if not connecting.done():
        await asyncio.wait([connecting])
    if connecting.cancelled():
        raise ConnectionLost("the connection was closed")
    stream = connecting.result()
    stream.patience.is_parked = True
    return await run_on(stream, call)


async def run_on(stream: Stream, call: Call[T], *, may_pass: bool = False) -> T:
    """Run a call on a connection. Raises ConnectionLost, Closed; OutcomeUnknown for a write."""
    if not call.commands:
        return call.read([])
    try:
        replies = await stream.exchange(
            request_of(call),
            len(call.commands),
            writes=call.writes,
            may_pass=may_pass,
            extra_s=call.extra_s,
        )
    except ConnectionLost as error:
        if call.writes and not isinstance(error, Unsent):
            raise in_doubt(error) from error
        stream.check_not_shut()
        raise
    return answer_of(call, replies)
