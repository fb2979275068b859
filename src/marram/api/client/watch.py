"""db.watch() over connections: CHANGES, again and again, of each group that shares the keys.

Owns the connections, and how a feed goes on when one breaks; what is asked and told is feeds.py's,
iterating api/handles/watch.py's and aio_watch.py's.

W1  a feed has connections of its own, one to each group: it would keep others waiting.

Threading: a source by one task, or thread, at a time; close() from any thread.
"""

from __future__ import annotations

from typing import Protocol

from marram.api.client.feeds import Feeds, Places, Question
from marram.api.client.route import LOST, Route
from marram.api.client.router import DedicatedConnection, Router, Transport
from marram.api.client.waiting import PAUSE_S, Timeouts, block_on, pause
from marram.api.handles.aio_watch import AsyncSource
from marram.errors import Error
from marram.foundation.coding.event import Event


class AsyncRemoteSource:
    """The servers' changes."""

    def __init__(
        self, router: Router, home: Transport, prefix: bytes, after: Places | None, *, copies: bool
    ) -> None:
        self._router = router
        self._home = home
        self._is_now = after is None and not copies
        self._feeds = Feeds(
            router.shards, home.keyspace, prefix, after, copies=copies, timeout_s=home.timeout_s
        )
        self._timeouts = Timeouts(home.timeout_s)
        self._connections: dict[Route, DedicatedConnection] = {}
        self._asked: dict[DedicatedConnection, Question] = {}
        self._is_open = True
        self._was_interrupted = False  # an interrupt came between asking and taking the answer

    @property
    def position(self) -> str:
        """Up to where it told all."""
        return self._feeds.position

    async def begin(self) -> None:
        """Have it begin here and now, if nothing else was said."""
        while self._is_now and not self._feeds.has_begun:
            await self._poll(0)

    async def more(self, wait_s: float | None) -> list[Event]:
        """The next events, [] if none came in time. Raises LogGone, ConnectionLost."""
        feeds, timeouts = self._feeds, self._timeouts
        until_ns = timeouts.end_of(wait_s)
        feeds.hurry()
        while self._is_open:
            events = feeds.take()
            if events or (feeds.is_quiet and timeouts.is_over(until_ns)):
                return events
            left_s = timeouts.left_s(until_ns)
            await self._poll(None if left_s is None else int(left_s * 1000))
        return []

    def close(self) -> None:
        """Close the connections, which ends a wait, too; idempotent."""
        self._is_open = False
        for connection in list(self._connections.values()):
            connection.hang_up()

    async def _poll(self, wait_ms: int | None) -> None:
        """Ask what there is to ask, and take the first answers. Raises what ends the feed."""
        if self._was_interrupted:
            self._restart_requests()
        self._was_interrupted = True
        for question in self._feeds.questions(wait_ms):
            await self._ask(question)
        if self._asked:
            self._was_interrupted = (
                False  # whoever is interrupted here goes on waiting the next time
            )
            connections = await self._home.wait_for_replies(list(self._asked))
            self._was_interrupted = True
            for connection in connections:
                question = self._asked.pop(connection)
                try:
                    found = await connection.receive()
                except Error as error:
                    await self._failed(question, error)
                else:
                    self._feeds.answered(question, found)
        self._was_interrupted = False

    def _restart_requests(self) -> None:
        """Forget all that was asked, and the connections that it was asked on."""
        for route in list(self._connections):
            self._disconnect(route)
        self._feeds.forget()

    async def _ask(self, question: Question) -> None:
        """Send a question, on a new connection if the group's still has to answer another one."""
        route = question.route
        if self._connections.get(route) in self._asked:
            self._disconnect(route)
        try:
            if route not in self._connections:
                transport = self._router.transport(route, self._home.keyspace)
                self._connections[route] = await transport.dedicated()
            connection = self._connections[route]
            connection.send(question.call)
        except Error as error:
            await self._failed(question, error)
        else:
            self._asked[connection] = question

    async def _failed(self, question: Question, error: Error) -> None:
        self._disconnect(question.route)
        if self._is_open:
            self._feeds.failed(question, error)
            if isinstance(error, LOST):
                await pause(PAUSE_S)

    def _disconnect(self, route: Route) -> None:
        connection = self._connections.pop(route, None)
        if connection is not None:
            self._asked.pop(connection, None)
            connection.close()


class StartableSource(AsyncSource, Protocol):
    """A source that begins when it is told to."""

    async def begin(self) -> None:
        """Have it begin here and now, if nothing else was said."""
        ...


class BlockingSource:
    """The same source for a thread: embedded.watch.Source."""

    def __init__(self, source: StartableSource) -> None:
        self._source = source
        block_on(source.begin())

    def more(self, wait_s: float | None) -> list[Event]:
        """As Source says."""
        return block_on(self._source.more(wait_s))

    def close(self) -> None:
        """As Source says."""
        self._source.close()
