"""db.watch() over connections: repeated CHANGES commands to each shard.

This module drives the state machine in feeds.py: it sends the requests, and reconnects after an
error. CHANGES blocks until there is a change, so a watch has its own connection to each shard.

Not here: what is requested and delivered (feeds.py), and iteration (handles/watch.py).
Threading: a source by one task or thread at a time; close() from any thread.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import NamedTuple

from marram.api.client.feeds import ByShard, Feeds, Question
from marram.api.client.leader import Route
from marram.api.client.refresh import refresh_if_due
from marram.api.client.refusals import Redirected
from marram.api.client.router import DedicatedConnection, Router, Transport
from marram.api.client.run_sync import PAUSE_S, Timeouts, pause
from marram.api.handles.watch import Closable, OnQuiet, ignore_quiet
from marram.api.recipes.passing import is_away
from marram.errors import Error, LogGone
from marram.foundation.coding.event import Event


class ReplyLimit(NamedTuple):
    """Limits the memory of a watch, for a server that forwards many of them.

    short_bytes: a longer reply is requested only after make_room(True); 0 for no limit.
    make_room: is awaited before each request, with whether its reply may be long.
    """

    short_bytes: int
    make_room: Callable[[bool], Awaitable[None]]


class AsyncRemoteSource(Closable):
    """The source of events for a watch on a server or cluster."""

    def __init__(
        self,
        router: Router,
        home: Transport,
        prefix: bytes,
        after: ByShard | None,
        *,
        copies: bool,
        follows: bool = True,
        copies_all: bool = False,
        limit: ReplyLimit | None = None,
    ) -> None:
        self._router = router
        self._home = home
        self._limit = limit
        self._is_now = after is None and not copies
        self._is_unchecked = after is not None or not copies
        self._new_feeds = partial(
            Feeds,
            router.shards,
            home.keyspace,
            prefix,
            after,
            copies=copies,
            timeout_s=home.timeout_s,
            follows=follows,
            copies_all=copies_all,
            short_bytes=0 if limit is None else limit.short_bytes,
        )
        self._feeds = self._new_feeds()
        self._timeouts = Timeouts(home.timeout_s)
        self._connections: dict[Route, DedicatedConnection] = {}
        self._asked: dict[DedicatedConnection, Question] = {}
        self._is_open = True
        # This is True during the steps in which an interrupt could lose a request or a reply. If
        # the next _poll() finds it still True, it starts all requests again.
        self._was_interrupted = False

    @property
    def position(self) -> str:
        """The position after the events that were delivered."""
        return self._feeds.position

    async def locate(self) -> None:
        """Determine `position`, without asking for changes."""
        while self._is_open and not self._feeds.has_begun:
            await self._poll(0)

    async def begin(self) -> None:
        """Ask each shard for changes once, so that it retains the log that the watch will need.

        Raises LogGone.
        """
        until_ns = self._timeouts.end_of(self._home.timeout_s)
        while self._is_unchecked and self._is_open and not self._feeds.is_quiet:
            try:
                await self._poll(0)
            except LogGone:
                if not self._is_now or self._timeouts.is_over(until_ns):
                    raise
                # A checkpoint has removed the log of the chosen position, so start at a newer one.
                self._restart_requests()
                self._feeds = self._new_feeds()
        self._is_unchecked = False

    async def more(self, wait_s: float | None, on_quiet: OnQuiet = ignore_quiet) -> list[Event]:
        """Return the next events; [] if none came in time. Raises LogGone, ConnectionLost."""
        feeds, timeouts = self._feeds, self._timeouts
        until_ns = timeouts.end_of(wait_s)
        feeds.hurry()
        self._is_unchecked = False
        while self._is_open:
            if events := feeds.take():
                return events
            on_quiet()
            if feeds.is_quiet and timeouts.is_over(until_ns):
                break
            left_s = timeouts.left_s(until_ns)
            await self._poll(None if left_s is None else int(left_s * 1000))
        return []

    def close(self) -> None:
        """Close the connections, which ends a wait, too; idempotent."""
        self._is_open = False
        for connection in list(self._connections.values()):
            connection.hang_up()

    async def _poll(self, wait_ms: int | None) -> None:
        """Send the pending requests, and take the first replies.

        Raises errors that end the feed.
        """
        if self._was_interrupted:
            self._restart_requests()
        if self._limit is not None:
            await self._limit.make_room(self._feeds.expects_long)
        refresh_if_due(self._router.shards)
        self._was_interrupted = True
        for question in self._feeds.questions(wait_ms):
            await self._ask(question)
        if self._asked:
            # The wait below can simply be repeated after an interrupt.
            self._was_interrupted = False
            connections = await self._home.wait_for_replies(list(self._asked))
            self._was_interrupted = True
            for connection in connections:
                question = self._asked.pop(connection)
                try:
                    found = await self._receive(question, connection)
                except Error as error:
                    await self._failed(question, error)
                else:
                    self._feeds.answered(question, found)
                    self._follow_handle(question, connection.address)
        self._was_interrupted = False

    async def _receive(self, question: Question, connection: DedicatedConnection) -> object:
        """Return the answer to a question. Raises Redirected if it came from the wrong shard.

        An address of the URL may have led to another shard, to which a feed's position means
        nothing. The handshake has then removed that address from the route.
        """
        shards, route = self._router.shards, question.route
        try:
            found = await connection.receive()
        except LogGone:
            if not shards.leads_elsewhere(connection.address, route):
                raise
        else:
            if question.feed is None or not shards.leads_elsewhere(connection.address, route):
                return found
        raise Redirected(f"the server at {connection.address} is not a node of the watched shard")

    def _follow_handle(self, question: Question, address: str) -> None:
        """Disconnect a feed from the server at `address` if the handle has moved on to another.

        That server may be a replica that lags, or is cut off. But a feed stays there while it gets
        events, because only that server retains its log or its initial copy.
        """
        feed, route = question.feed, question.route
        if feed and not (feed.events or feed.is_copying) and address != route.target.address:
            feed.is_quiet, feed.due = False, 0
            self._disconnect(route)

    def _restart_requests(self) -> None:
        """Abandon all requests in flight, and close their connections."""
        for route in list(self._connections):
            self._disconnect(route)
        self._feeds.forget()

    async def _ask(self, question: Question) -> None:
        """Send a request. If the shard's connection has a request in flight, open a new one."""
        route = question.route
        if self._connections.get(route) in self._asked:
            self._disconnect(route)
        try:
            if route not in self._connections:
                transport = self._router.transport(route, self._home.keyspace)
                self._connections[route] = await transport.dedicated()
            connection = self._connections[route]
            # close() may have run on another thread before this connection was registered.
            if not self._is_open:
                connection.hang_up()
            connection.send(question.call)
        except Error as error:
            await self._failed(question, error)
        else:
            self._asked[connection] = question

    async def _failed(self, question: Question, error: Error) -> None:
        self._disconnect(question.route)
        if self._is_open:
            self._router.ask_about(question.route, error)
            self._feeds.failed(question, error)
            if is_away(error):
                await pause(PAUSE_S)

    def _disconnect(self, route: Route) -> None:
        connection = self._connections.pop(route, None)
        if connection is not None:
            self._asked.pop(connection, None)
            connection.close()
