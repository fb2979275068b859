"""The router: sends each call to the leader of the shard that owns its key.

The router keeps one Transport for each shard and keyspace in use. A transport holds the
connections: it is a ThreadTransport (thread_transport.py), or a SharedConnection for an event loop
(aio_transport.py). The router's coroutines serve both kinds (run_sync.py). When a call fails
because the leader has changed or a slot has moved, the router finds the new leader and retries,
until the timeout.

Rule write-sent-once: a write that may have reached the server is never sent again. If its
connection breaks, the caller gets OutcomeUnknown. A read whose idle connection turns out to be dead
is sent once more, on a new connection.

Not here: which commands are sent (calls.py), and which shard owns which keys (shards.py).
Threading: as its transports.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from marram.api.client import calls
from marram.api.client.calls import Call, LockWait, Opened
from marram.api.client.down_shards import Outages, ask_about
from marram.api.client.leader import LOST, LOST_OR_REFUSED, Route, Search
from marram.api.client.near_cache import NearCache
from marram.api.client.patience import ask_in_background
from marram.api.client.refresh import refresh_if_due
from marram.api.client.refusals import ReadsRefused, Redirected, refusal
from marram.api.client.run_sync import PAUSE_S, Timeouts, outcomes, pause
from marram.api.client.shards import (
    Answer,
    Part,
    Shards,
    are_disjoint,
    cover_all_slots,
    uncovered_slots_error,
    with_slots,
)
from marram.api.client.step_calls import is_step
from marram.api.client.target import Target
from marram.errors import Closed, ConnectionLost, CrossSlot, Error, ReadOnly
from marram.foundation.coding.slots import Slots
from marram.foundation.env import posix_env
from marram.foundation.env.resource import Resource
from marram.foundation.protocol.replies import ErrorReply, Reply

T = TypeVar("T")
A = TypeVar("A", bound="SnapshotConnection | Part[Any]")


class SnapshotConnection(Protocol):
    """A snapshot of one shard, and the connection that it was opened on.

    The server drops a snapshot when its connection ends. An object that is garbage-collected closes
    its snapshot.

    opened: the snapshot's id and position on the server.
    slots: the slots that the shard owned at that time.
    """

    opened: Opened
    slots: Slots

    def check(self) -> object:
        """Raise Closed if the handle is closed, and InvalidArgument if the snapshot is closed."""
        ...

    async def run(self, call: Call[T]) -> T:
        """Run a call on this connection. Raises ConnectionLost, OutcomeUnknown, and as check()."""
        ...

    async def end(self, call: Call[None]) -> None:
        """Run a commit, which ends the snapshot even if it raises Conflict. Raises as run()."""
        ...

    async def close(self) -> None:
        """Close the snapshot; idempotent."""
        ...


class DedicatedConnection(Protocol):
    """A connection for one caller, which sends a call and collects the reply later.

    A watch uses one for each shard, to wait for all of them at once.
    """

    @property
    def address(self) -> str:
        """The address of its server. It is known once receive() has returned."""
        ...

    def send(self, call: Call[Any]) -> None:
        """Send a call; only one may be in flight. Raises ConnectionLost."""
        ...

    async def receive(self) -> Any:
        """Return the value of the call in flight. Raises ConnectionLost, or the call's error."""
        ...

    def close(self) -> None:
        """Close the connection; idempotent."""
        ...

    def hang_up(self) -> None:
        """End the connection, and wake a caller that waits on it; idempotent, from any thread."""
        ...


class Transport(Protocol):
    """The connections to one shard, for one keyspace: SELECT applies to a whole connection.

    shards: the slot map, which is updated from the handshake of each new connection.
    near: the client-side cache, if there is one.
    timeout_s: how long to wait for a server, in seconds; None for no limit.
    """

    shards: Shards
    near: NearCache | None
    route: Route
    keyspace: int
    timeout_s: float | None
    closed: bool

    @property
    def target(self) -> Target:
        """The server that a new connection goes to."""
        ...

    def check(self) -> None:
        """Raise Closed if the transport is closed."""
        ...

    async def run(self, call: Call[T]) -> T:
        """Run a call at the node that is believed to lead (rule write-sent-once).

        Raises ConnectionLost, or Redirected if that node is not the leader.
        """
        ...

    async def run_alone(self, call: Call[T]) -> T:
        """Run a call that may take long, without delaying other calls. Raises as run()."""
        ...

    async def open_snapshot(
        self, lock: LockWait | None = None, *, commits: bool = False, first: Call[Any] | None = None
    ) -> SnapshotConnection:
        """Open a snapshot. Raises as run().

        lock: also take the write lock, and wait for it as this says.
        commits: the snapshot is for an optimistic transaction, so a commit will follow.
        first: a read that opens the snapshot, which saves round trips.
        """
        ...

    async def dedicated(self) -> DedicatedConnection:
        """Open a connection to the leader for the caller alone, in one try.

        It raises as run(); with asyncio, the connection's first receive() does instead.
        """
        ...

    async def wait_for_replies(self, connections: Sequence[Any]) -> Sequence[DedicatedConnection]:
        """Wait until some of these dedicated connections have a reply, and return those.

        The connections may belong to any shard, but are of the class that dedicated() returns.
        """
        ...

    async def discover(self, target: Target) -> None:
        """Ask a server which shard owns which slots, and update the map. Raises ConnectionLost."""
        ...

    def shut(self) -> None:
        """Refuse calls, and end the connections without waiting; idempotent, from any thread."""
        ...

    async def wait_closed(self) -> None:
        """After shut(), wait until an event loop has closed the sockets."""
        ...


Make = Callable[[Shards, Route, int, float | None], Transport]


class Router(Resource):
    """Routes the calls of one handle and its keyspaces.

    make: creates the transport for a shard and keyspace.

    The methods take `home`, the transport to the shard that the URL names. It selects the keyspace,
    and it runs every call as long as only one shard is known.
    """

    def __init__(self, target: Target, timeout_s: float | None, make: Make) -> None:
        super().__init__(posix_env())
        self.shards: Shards = Shards(target)
        self.timeout_s: float | None = timeout_s
        self._make = make
        self._transports: dict[tuple[Route, int], Transport] = {}

    def transport(self, route: Route, keyspace: int) -> Transport:
        """Return the transport for a shard and keyspace, creating it on first use.

        After close() no transport is created: that raises Closed.
        """
        transport = self._transports.get((route, keyspace))
        if transport is None and not self.is_closing:
            # If two threads race here, both use the transport that was stored first.
            made = self._make(self.shards, route, keyspace, self.timeout_s)
            transport = self._transports.setdefault((route, keyspace), made)
        # Check again: close() may have run on another thread before the transport was stored.
        if transport is None or (self.is_closing and not transport.closed):
            raise Closed("the connection was closed")
        return transport

    async def wait_closed(self) -> None:
        """After shut(), wait until the event loop has closed the sockets."""
        for transport in list(self._transports.values()):
            await transport.wait_closed()

    def _refuse_calls(self) -> None:
        self.shards.is_closed = True
        for transport in list(self._transports.values()):
            transport.shut()

    # -- one shard ---------------------------------------------------------------------------------

    async def run(self, call: Call[T], home: Transport) -> T:
        """Run a call at the leader of the shard that owns its key."""
        if not call.commands:
            return call.read([])
        if call.writes:
            self.shards.fallback.has_written = True
        if self.shards.refresh_at_ns and not is_step(call):
            refresh_if_due(self.shards, call.key)
        tried = home.route.target
        try:
            # _run() makes this check too, but making it here saves a coroutine.
            if self.shards.slots is None:
                return await home.run(call)
            return await self._run(call, home)
        except LOST_OR_REFUSED as error:
            return await self.retry(call, home, error, tried)

    async def retry(self, call: Call[T], home: Transport, last: Error, tried: Target) -> T:
        """Continue run() after a first attempt that raised `last`, one of LOST_OR_REFUSED.

        tried: the server that `home` pointed to before that attempt. Outside a cluster, only this
        server counts as failed: another call may have found the primary meanwhile, and failing over
        from that would send reads to a replica. A cluster ignores `tried`, because the attempt may
        have gone to another shard, and because its followers refuse reads.
        """
        self.shards.note_refusal(last)
        search = Search(home.route, self.timeout_s, self.shards, call.key)
        address = (search.route.target if self.shards.is_clustered else tried).address
        self.ask_about(search.route, last)
        try:
            while (pause_s := search.pause_s(last, address)) is not None:
                await pause(pause_s)
                address = search.route.target.address
                try:
                    if search.discover_at is not None:
                        await home.discover(search.discover_at)
                    return await self._run(call, home)
                except LOST_OR_REFUSED as error:
                    last = error
                # Keep asking: an address of the URL that the route has dropped may answer by now.
                self.ask_about(search.route, last)
            raise last
        finally:
            # Break the cycle through the traceback, which would keep all the callers' objects.
            del last

    def ask_about(self, route: Route, error: Error) -> None:
        """If a shard is unreachable, let a thread find out whether others have its slots now."""
        if isinstance(error, ConnectionLost) and self.shards.is_clustered:
            ask_in_background(self.shards.seeds, partial(ask_about, self.shards, route))

    async def _run(self, call: Call[T], home: Transport) -> T:
        shards = self.shards
        if shards.slots is None:
            return await home.run(call)
        home.check()
        shards.check_keyspace(home.keyspace)
        return await self.transport(shards.route_of(call.key), home.keyspace).run(call)

    # -- several shards ----------------------------------------------------------------------------

    async def by_shard(
        self, keys: Sequence[bytes], home: Transport, run: Callable[[list[int]], Awaitable[None]]
    ) -> None:
        """Call run() once for each shard, with the indexes of the keys that the shard owns.

        Waits until all of them have ended, and then raises the first error, if there is one. A part
        whose slots have moved meanwhile is split up and run again.
        """
        shards = self.shards
        parts = shards.split(keys)
        while parts:
            refused = []
            for part, outcome in zip(parts, await outcomes(run, parts), strict=True):
                if isinstance(outcome, CrossSlot):  # some of the part's slots have moved
                    refused.append(part)
                elif outcome is not None:
                    raise outcome
            parts = []
            for part in refused:
                with suppress(*LOST):
                    await home.discover(shards.route_of(keys[part[0]]).target)
                parts += shards.split_again(keys, part)

    async def each(
        self,
        keys: Sequence[bytes],
        home: Transport,
        command: Callable[[int], Sequence[bytes]],
        kind: type[Call[list[int]]] = Call,
    ) -> list[Reply]:
        """Run one command for each key, at the shard that owns it; return the replies in order.

        command: returns the command for the key at an index.
        kind: the class of the calls to send, such as Urgent.
        This is not atomic: if one command is refused its error is raised, and others may have run.
        BUSYKEY is returned as a reply, because it only says that RESTORE has kept a key.
        """
        replies: list[Reply] = [None] * len(keys)
        left = list(range(len(keys)))
        while left:
            wanted, left = left, []
            run = partial(self._each, keys, home, command, kind, wanted, replies, left)
            await self.by_shard([keys[index] for index in wanted], home, run)
        return replies

    async def _each(
        self,
        keys: Sequence[bytes],
        home: Transport,
        command: Callable[[int], Sequence[bytes]],
        kind: type[Call[list[int]]],
        wanted: list[int],
        replies: list[Reply],
        left: list[int],
        part: list[int],
    ) -> None:
        """Run one shard's part of each(). The indexes of moved keys are added to `left`."""
        asked = [wanted[at] for at in part]

        def read(found: list[Reply]) -> list[int]:
            moved = {}
            for index, reply in zip(asked, found, strict=True):
                replies[index] = reply
                if isinstance(reply, ErrorReply) and reply.code != "BUSYKEY":
                    if not isinstance(error := refusal(reply), ReadOnly):
                        raise error
                    moved[index] = error
            if len(moved) == len(asked):
                raise moved[asked[0]]  # run() retries the whole call, at its first key's shard
            return list(moved)

        commands = [command(index) for index in asked]
        left += await self.run(kind(commands, read, writes=True, key=keys[asked[0]]), home)

    async def everywhere(self, call: Call[T], home: Transport) -> list[T]:
        """Run a call at every shard, and return their values (rule answers-cover-all-slots)."""
        shards = self.shards
        if not shards.is_known:
            await self.run(calls.ping(), home)
        if not shards.is_clustered:
            return [await self.run(call, home)]
        if call.writes or call.extra_s:
            # Wait until all shards answer a PING. If one shard failed later, the call would be
            # repeated at every shard.
            await self.everywhere(calls.ping(), home)
        asked = with_slots(call, is_clustered=True)
        return [
            part.value
            for part in await self.ask_all_shards(home, lambda transport: transport.run(asked))
        ]

    async def ask_all_shards(
        self,
        home: Transport,
        ask: Callable[[Transport], Awaitable[A]],
        slot: int | None = None,
        *,
        passes_down: bool = False,
    ) -> list[A]:
        """Call ask() for each shard, repeating until the answers cover all slots.

        slot: ask only the shard that owns this slot.
        passes_down: skip the shards that are down (down_shards.py).
        Raises ConnectionLost if the answers are still incomplete after the timeout.
        """
        refresh_if_due(self.shards)
        found: list[A] = []
        try:
            await self._gather(found, home, ask, slot, passes_down=passes_down)
        except BaseException:
            # Otherwise the traceback would keep these snapshots open at their servers.
            found.clear()
            raise
        return found

    async def _gather(
        self,
        found: list[A],
        home: Transport,
        ask: Callable[[Transport], Awaitable[A]],
        slot: int | None,
        *,
        passes_down: bool,
    ) -> None:
        shards, timeouts = self.shards, Timeouts(self.timeout_s)
        may_pass = passes_down and len(shards.routes) > 1
        outages = Outages(shards, self.timeout_s) if may_pass else None
        until_ns = timeouts.end_of(self.timeout_s)
        while True:
            home.check()
            shards.check_keyspace(home.keyspace)
            found.clear()
            routes = wanted = shards.routes_for(slot)
            if outages is not None:
                routes = [route for route in wanted if route not in outages.down] or wanted
            for route in routes:
                address = route.target.address
                try:
                    found.append(await ask(self.transport(route, home.keyspace)))
                except LOST as error:
                    # If there is only one server, retry only for a shared directory, whose owner
                    # the next connect restarts.
                    is_owner = isinstance(error, Redirected) or route.target.connector is not None
                    if not (shards.is_clustered or shards.names_standalones or is_owner):
                        raise
                    if outages is not None and len(routes) > 1 and route not in outages.down:
                        outages.note(route, address, error)
                    elif timeouts.is_over(until_ns) and self._is_silent(route, address, error):
                        # Another attempt would take a second timeout, so leave it to the next call.
                        self.ask_about(route, error)
                        route.leave(address, error)
                        raise
                    else:
                        timeouts.lost(error)
                    if shards.is_clustered:
                        await self._fail_over(home, route, address, error)
                    else:
                        route.leave(address, error)
                    break
                except (ReadOnly, ReadsRefused) as error:
                    # The server is a replica, which has no write lock and may refuse reads. Try
                    # another server, if there is one.
                    if not shards.has_spare(error):
                        shards.note_refusal(error)
                        raise
                    timeouts.lost(error)
                    route.leave(address, error)
                    break
            else:
                if _are_enough(found, slot, is_partial=len(routes) < len(wanted)):
                    return
                # A snapshot may have the write lock. Dropping it would not release that, because
                # the traceback of an earlier error can still refer to it.
                for answer in found:
                    if not isinstance(answer, Part):
                        await answer.close()
                if any(answer.slots for answer in found):
                    shards.check_slot_map()
                timeouts.lost(uncovered := uncovered_slots_error())
                for at, route in enumerate(routes):
                    # A route without slots may lead to a node of another shard, which the URL has
                    # named. Try the route's next node.
                    if not found[at].slots:
                        route.fail_over(uncovered)
                for route in routes:
                    with suppress(*LOST):
                        await home.discover(route.target)
            await pause(PAUSE_S)

    def _is_silent(self, route: Route, address: str, error: Error) -> bool:
        """Return whether a cluster node has timed out, and no other leader was found meanwhile."""
        has_timed_out = isinstance(error.__cause__, TimeoutError)
        return self.shards.is_clustered and has_timed_out and route.target.address == address

    async def _fail_over(
        self, home: Transport, route: Route, address: str, error: ConnectionLost | Redirected
    ) -> None:
        """After an error at `address`, try another node of its shard, or update the slot map."""
        self.ask_about(route, error)
        target = self.shards.node_to_ask(route, error, is_lost=True)
        if target is None or isinstance(error, ConnectionLost):
            route.leave(address, error)
        if target is not None:
            with suppress(*LOST):
                await home.discover(target)


def _are_enough(answers: Sequence[Answer], slot: int | None, *, is_partial: bool) -> bool:
    if slot is not None:
        return slot in answers[0].slots
    return are_disjoint(answers) if is_partial else cover_all_slots(answers)
