"""Which group's connections a call uses, and what all groups have to answer.

Owns how a call finds the group that has its key, wherever that and its leader are by now; not what
is asked (calls.py), nor which group has which keys (groups.py). The connections to a group are a
Link: pools.py has one for threads, lines.py one for event loops, and what is here serves both
(waiting.py).

R1  a write is sent once. If its connection breaks it is in doubt: OutcomeUnknown, never a retry.
R2  a read whose idle connection turns out to be dead is sent once more, on a new connection.

Threading: as the links.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Protocol, TypeVar

from marram.api.client import calls
from marram.api.client.calls import Call, Opened
from marram.api.client.near_cache import NearCache
from marram.api.client.refusals import refusal
from marram.api.client.route import LOST, Redirected, Route, Search
from marram.api.client.shards import (
    Answer,
    Shards,
    cover_all_slots,
    uncovered_slots_error,
    with_slots,
)
from marram.api.client.url import Target
from marram.api.client.waiting import PAUSE_S, Timeouts, outcomes, pause
from marram.errors import ConnectionLost, CrossSlot, Error, OutcomeUnknown
from marram.foundation.coding.slots import Slots
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.foundation.protocol.resp_client import encode_command

T = TypeVar("T")
A = TypeVar("A", bound=Answer)


class SnapshotConnection(Protocol):
    """A snapshot of a group's keys, and its connection: the server's snapshots end with that.

    opened: as the server has it; slots: those that the group had. Dropped, it is closed.
    """

    opened: Opened
    slots: Slots

    def check(self) -> object:
        """Raises InvalidArgument: it is closed."""
        ...

    async def run(self, call: Call[T]) -> T:
        """Run a call where it is. Raises ConnectionLost, OutcomeUnknown, and as check()."""
        ...

    async def end(self, call: Call[None]) -> None:
        """Run the call that ends the snapshot. Raises Conflict, which ends it too, and as run()."""
        ...

    async def close(self) -> None:
        """Close the snapshot; idempotent."""
        ...


class DedicatedConnection(Protocol):
    """A connection for one caller, who asks on it and does other things until the answer comes."""

    def send(self, call: Call[Any]) -> None:
        """Send a call, one at a time. Raises ConnectionLost."""
        ...

    async def receive(self) -> Any:
        """What the call that was sent gives. Raises ConnectionLost, and as the call."""
        ...

    def close(self) -> None:
        """Close it; idempotent."""
        ...

    def hang_up(self) -> None:
        """End it, also for who waits for an answer on it; idempotent, from any thread."""
        ...


class Transport(Protocol):
    """The connections to one group and keyspace: SELECT is a property of a connection.

    groups: hear what each new server says of them. timeout_s: the longest silence to bear. near:
    the values that are remembered, if any are.
    """

    shards: Shards
    near: NearCache | None
    route: Route
    keyspace: int
    timeout_s: float | None
    closed: bool

    @property
    def target(self) -> Target:
        """Whom a new connection goes to."""
        ...

    def check(self) -> None:
        """Raises Closed."""
        ...

    async def run(self, call: Call[T]) -> T:
        """Run a call at the group's leader (R1, R2). Raises ConnectionLost, Elsewhere."""
        ...

    async def run_alone(self, call: Call[T]) -> T:
        """Run a call that may take long: others do not wait for it. Raises as run()."""
        ...

    async def open_snapshot(self) -> SnapshotConnection:
        """Open a snapshot. Raises as run()."""
        ...

    async def dedicated(self) -> DedicatedConnection:
        """A connection to the leader for this caller, after one try. Raises as run()."""
        ...

    async def wait_for_replies(self, connections: Sequence[Any]) -> Sequence[DedicatedConnection]:
        """Those of some connections of connection(), of any group, that have an answer; waits for one."""
        ...

    async def discover(self, target: Target) -> None:
        """Hear from a server which group has what. Raises ConnectionLost."""
        ...

    async def close(self) -> None:
        """Close the connections; idempotent."""
        ...


Make = Callable[[Shards, Route, int, float | None], Transport]


class Router:
    """A link for each group and keyspace in use. make: a new one."""

    __slots__ = ("_make", "_transports", "shards", "timeout_s")

    def __init__(self, target: Target, timeout_s: float | None, make: Make) -> None:
        self.shards: Shards = Shards(target)
        self.timeout_s: float | None = timeout_s
        self._make = make
        self._transports: dict[tuple[Route, int], Transport] = {}

    def transport(self, route: Route, keyspace: int) -> Transport:
        """The link of a group and keyspace."""
        transport = self._transports.get((route, keyspace))
        if transport is None:
            # Of two threads that get here, both go on with the one that was first.
            made = self._make(self.shards, route, keyspace, self.timeout_s)
            transport = self._transports.setdefault((route, keyspace), made)
        return transport

    @property
    def groups(self) -> Shards:
        """The name that the shell uses for `shards`."""
        return self.shards

    link = transport  # the name that the shell uses

    async def close(self) -> None:
        """Close them all."""
        for transport in list(self._transports.values()):
            await transport.close()

    # -- one group ---------------------------------------------------------------------------------

    async def run(self, call: Call[T], home: Transport) -> T:
        """Run a call where its key is, or at `home`; in a group, by its leader."""
        if not call.commands:
            return call.read([])
        try:
            if self.shards.slots is None:  # again, which saves a coroutine
                return await home.run(call)
            return await self._run(call, home)
        except LOST as error:
            return await self.retry(call, home, error)

    async def retry(self, call: Call[T], home: Transport, last: Error) -> T:
        """run(), after a first try that raised ConnectionLost or Elsewhere."""
        search = Search(home.route, self.timeout_s, self.shards, call.key)
        while (pause_s := search.pause_s(last)) is not None:
            await pause(pause_s)
            try:
                if search.discover_at is not None:
                    await home.discover(search.discover_at)
                return await self._run(call, home)
            except LOST as error:
                last = error
        raise last

    async def _run(self, call: Call[T], home: Transport) -> T:
        shards = self.shards
        if shards.slots is None:
            return await home.run(call)
        home.check()
        shards.check_keyspace(home.keyspace)
        return await self.transport(shards.route_of(call.key), home.keyspace).run(call)

    # -- several -----------------------------------------------------------------------------------

    async def by_shard(
        self, keys: Sequence[bytes], home: Transport, run: Callable[[list[int]], Awaitable[None]]
    ) -> None:
        """run() with the indexes of the keys that each group has.

        It returns, or raises what the first of them raised, when all have ended.
        """
        shards = self.shards
        parts = shards.split(keys)
        while parts:
            refused = []
            for part, outcome in zip(parts, await outcomes(run, parts), strict=True):
                if isinstance(outcome, CrossSlot):  # some of them have moved
                    refused.append(part)
                elif outcome is not None:
                    raise outcome
            parts = []
            for part in refused:
                with suppress(*LOST):
                    await home.discover(shards.route_of(keys[part[0]]).target)
                parts += shards.split_again(keys, part)

    async def each(
        self, keys: Sequence[bytes], home: Transport, command: Callable[[int], Sequence[bytes]]
    ) -> list[Reply]:
        """The replies to a command for each key, by the group that has it; not atomic.

        command: gives the one for the key at an index. Raises what a refusal means; the others may
        have run.
        """
        replies: list[Reply] = [None] * len(keys)
        left = list(range(len(keys)))
        while left:
            wanted, left = left, []
            run = partial(self._each, keys, home, command, wanted, replies, left)
            await self.by_shard([keys[index] for index in wanted], home, run)
        return replies

    async def _each(
        self,
        keys: Sequence[bytes],
        home: Transport,
        command: Callable[[int], Sequence[bytes]],
        wanted: list[int],
        replies: list[Reply],
        left: list[int],
        part: list[int],
    ) -> None:
        """A group's part of each(). left: gets the indexes of keys that have moved."""
        asked = [wanted[at] for at in part]

        def read(found: list[Reply]) -> list[int]:
            moved = []
            for index, reply in zip(asked, found, strict=True):
                replies[index] = reply
                if isinstance(reply, ErrorReply):
                    error = refusal(reply)
                    moved.append(index)
                    if not isinstance(error, Redirected) or len(moved) == len(asked):
                        raise error  # where none has run, the call looks for the group
            return moved

        commands = [command(index) for index in asked]
        left += await self.run(Call(commands, read, writes=True, key=keys[asked[0]]), home)

    async def everywhere(self, call: Call[T], home: Transport) -> list[T]:
        """What each group answers (groups.py G2)."""
        shards = self.shards
        if not shards.is_known:
            await self.run(calls.ping(), home)
        if not shards.is_clustered:
            return [await self.run(call, home)]
        asked = with_slots(call, is_clustered=True)
        return [
            part.value
            for part in await self.ask_all_shards(home, lambda transport: transport.run(asked))
        ]

    async def ask_all_shards(
        self, home: Transport, ask: Callable[[Transport], Awaitable[A]]
    ) -> list[A]:
        """Ask each group, until the answers are of all slots. Raises ConnectionLost."""
        shards, timeouts = self.shards, Timeouts(self.timeout_s)
        while True:
            home.check()
            shards.check_keyspace(home.keyspace)
            found: list[A] = []
            for route in shards.routes:
                try:
                    found.append(await ask(self.transport(route, home.keyspace)))
                except LOST as error:
                    if not shards.is_clustered:
                        raise
                    timeouts.lost(error)
                    await self._fail_over(home, route, error)
                    break
            else:
                if cover_all_slots(found):
                    return found
                timeouts.lost(uncovered_slots_error())
                for route in shards.routes:
                    with suppress(*LOST):
                        await home.discover(route.target)
            await pause(PAUSE_S)

    async def _fail_over(
        self, home: Transport, route: Route, error: ConnectionLost | Redirected
    ) -> None:
        """After an error of a group: go to another member, and hear what others know."""
        target = self.shards.node_to_ask(route, error, is_lost=True)
        if target is None or isinstance(error, ConnectionLost):
            route.fail_over(error)
        if target is not None:
            with suppress(*LOST):
                await home.discover(target)


def request_of(call: Call[T]) -> bytes:
    """A call as bytes."""
    if len(call.commands) == 1:
        return encode_command(call.commands[0])
    return b"".join(map(encode_command, call.commands))


def answer_of(call: Call[T], replies: list[Reply]) -> T:
    """What the replies come to. A read that the server leaves in doubt was not answered: as if its
    connection had broken, it may be sent again.
    """
    try:
        return call.read(replies)
    except OutcomeUnknown as error:
        if call.writes:
            raise
        raise ConnectionLost(str(error)) from error


def in_doubt(error: ConnectionLost) -> OutcomeUnknown:
    """What a connection that broke during a write means to it (R1)."""
    return OutcomeUnknown(f"{error}; the write may or may not have happened")


Links = Router  # the name that the shell imports
