"""Runs HTTP and gRPC requests at the leaders of a cluster, through marram's own client.

That client finds the leaders, sends a write only once (rule write-sent-once), and merges the
shards' feeds. This is the only module of the server that imports it.

* The client logs in with the caller's name and password, so a node lends no permissions of its own.
  The node keeps one client for each login, and a leader checks the password for every request.
* It speaks RESP, where nothing is forwarded. So a request takes one hop, and cannot loop.
* A write has a connection to itself. Cancelling the write closes that connection, so a leader that
  holds the write back drops it (rule abandoned-means-reset).
* A write that fails gets outcome_unknown, unless it is certain that no leader has run it.
* All clients together have at most forwarded_max() connections. At that limit idle ones are closed,
  and a request that still finds none waits, and is then refused. Watches keep their connections,
  so they may take only three quarters.
* Watches connect one after the other. After a failover all of them reconnect, and so many
  handshakes in one turn of the loop would hold up requests and heartbeats for seconds.

Not here: whether a request is forwarded (calls.py), and the leader's side (control/forwarded.py).
Threading: the event loop's thread. The client starts threads of its own to look for leaders.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import chain
from typing import Any, Final

from marram.api.client.aio_connection import Stream
from marram.api.client.aio_transport import SharedConnection
from marram.api.client.aio_waits import Line, OwnLoop
from marram.api.client.calls import read_ok
from marram.api.client.feeds import places_of
from marram.api.client.leader import LOST, Route
from marram.api.client.refusals import Redirected, refusal, reply_of
from marram.api.client.router import Router, SnapshotConnection, Transport
from marram.api.client.shards import Shards, with_slots
from marram.api.client.target import Target
from marram.api.client.tls import GivenTls
from marram.api.client.watch import AsyncRemoteSource, ReplyLimit
from marram.api.recipes.passing import Busy
from marram.commands.call import MAX_ANSWER_BYTES, Call, Parking
from marram.errors import Error, ProtocolError, ServerError
from marram.foundation.coding.event import Event
from marram.foundation.coding.slots import ALL_SLOTS, Slots, slot_of
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.control.snapshots import NO_SNAPSHOT
from marram.server.listeners.operations import Rows, Span
from marram.server.listeners.refused import Refused, refused_by
from marram.server.node.session import AckRequest
from marram.server.raft.by_election import ByElection
from marram.server.sockets.budget import forwarded_max
from marram.server.tls import Tls

# A request looks for a leader for this long.
_TIMEOUT_S: Final = 10.0
# The connections of an unused login are closed after this time, and its password is forgotten.
_IDLE_S: Final = 60
_POLL_S: Final = 0.01
_FEED_PAUSE_S: Final = 0.001
_FULL: Final = (
    "this node forwards as much as it may; nothing was changed. Try again, ask another node, or "
    "raise --maxclients"
)

# The task of a feed sets this, and the client's tasks inherit it.
_IS_FEED: Final = ContextVar("is_feed", default=False)

Login = tuple[str, bytes]
"""A user's name and password."""


class _Client:
    """The connections of one login."""

    def __init__(self, target: Target, timeout_s: float, forwarder: Forwarder) -> None:
        self._loop, self._forwarder = OwnLoop(), forwarder
        self._transports: list[SharedConnection] = []
        self.router = Router(target, timeout_s, self._make)
        self.home = self.router.transport(self.router.shards.home, 0)
        # Each shard has its own line of writes, so a shard that is down holds up no other.
        self.lines: defaultdict[Route, Line] = defaultdict(partial(Line, self._loop, Busy))
        self.requests = self.idle_s = 0

    def close_idle(self) -> None:
        """Close the connections that no request is using."""
        for transport in self._transports:
            transport.close_idle()

    def _make(self, shards: Shards, route: Route, keyspace: int, wait_s: float | None) -> Transport:
        connect = self._forwarder.connect
        self._transports.append(
            SharedConnection(self._loop, shards, route, keyspace, wait_s, connect)
        )
        return self._transports[-1]


class Forwarder:
    """A node's clients, one for each login in use. The server ticks and stops it like a listener.

    requests: how many requests it has forwarded so far.
    """

    def __init__(self, member: ByElection, maxclients: int, tls: Tls | None) -> None:
        self.requests = 0
        self._member = member
        self._tls = None if tls is None else GivenTls(context=lambda: tls.thread_link)
        self._current: dict[Login, _Client] = {}
        self._retired: set[_Client] = set()  # they get no new requests, and close after the last
        self._most = forwarded_max(maxclients)
        self._streams: set[Stream] = set()  # some may have closed since the last count
        self._connecting = 0
        self._first_in_line = asyncio.Lock()
        self._first_feed = asyncio.Lock()
        self._feeds: set[AsyncRemoteSource] = set()

    def open(self, login: Login) -> Forwarding:
        """Begin to forward one request. The caller must close the result. Raises Refused."""
        if (client := self._current.get(login)) is None:
            client = self._current[login] = self._new_client(login)
        self.requests += 1
        return Forwarding(self, client, login)

    def count_connections(self) -> int:
        """Return how many connections to the leaders are open, or are being opened."""
        self._streams = {stream for stream in self._streams if not stream.closed}
        return len(self._streams) + self._connecting

    def tick(self) -> None:
        """Close the clients that are no longer used. Called every second."""
        for login, client in list(self._current.items()):
            client.idle_s = 0 if client.requests else client.idle_s + 1
            if client.idle_s > _IDLE_S:
                self.retire(login, client)
        for client in [each for each in self._retired if not each.requests]:
            self._retired.remove(client)
            client.router.shut()
        self.count_connections()

    async def stop(self) -> None:
        """End the waits of the feeds. The listeners wait for all other requests."""
        for feed in self._feeds:
            feed.close()

    async def close(self) -> None:
        """Close all connections, once the listeners have stopped."""
        for client in (*self._current.values(), *self._retired):
            client.router.shut()
            await client.router.wait_closed()

    # -- for Forwarding and its client -------------------------------------------------------------

    def retire(self, login: Login, client: _Client) -> None:
        """Let the next request of a login begin with a new client."""
        if self._current.get(login) is client:
            self._retired.add(self._current.pop(login))

    def add_feed(self, feed: AsyncRemoteSource) -> None:
        """Count a feed, which needs a connection to each shard. Raises Refused."""
        shards = 1 + len(self._member.membership.shard.slot_map.present)
        if (len(self._feeds) + 1) * shards > self._most * 3 // 4:
            raise Refused(503, "busy", _FULL)
        self._feeds.add(feed)

    def remove_feed(self, feed: AsyncRemoteSource) -> None:
        """Close a feed."""
        self._feeds.discard(feed)
        feed.close()

    async def connect(
        self,
        target: Target,
        timeout_s: float | None,
        *,
        leads: bool = True,
        route: Route | None = None,
    ) -> Stream:
        """Stream.connect(), once the limit allows another connection. Also raises Refused."""
        if route is not None and _IS_FEED.get():
            async with self._first_feed:
                await asyncio.sleep(_FEED_PAUSE_S)
            # Another feed may have found a new leader meanwhile.
            target = route.target
        try:
            async with asyncio.timeout(timeout_s), self._first_in_line:
                while not self._make_room():
                    await asyncio.sleep(_POLL_S)
        except TimeoutError:
            raise Refused(503, "busy", _FULL) from None
        self._connecting += 1
        try:
            stream = await Stream.connect(target, timeout_s, leads=leads, route=route)
        finally:
            self._connecting -= 1
        self._streams.add(stream)
        return stream

    # -- private -----------------------------------------------------------------------------------

    def _make_room(self) -> bool:
        """Close idle connections until there is room for a new one; return whether there is."""
        if len(self._streams) + self._connecting < self._most:
            return True
        if self.count_connections() >= self._most:
            for client in (*self._retired, *self._current.values()):
                client.close_idle()
        return self.count_connections() < self._most

    def _new_client(self, login: Login) -> _Client:
        shards = self._member.figures.shards()
        nodes = [(node.host, node.port) for shard in shards for node in shard.members if node.port]
        if not nodes:
            raise Refused(503, "no_leader", "no node is known to serve RESP; see --resp-port")
        password = login[1].decode(errors="surrogateescape")
        target = Target(
            *nodes[0], user=login[0], password=password, others=tuple(nodes[1:]), tls=self._tls
        )
        # A leader must have the time to report a missed ack level itself.
        ack_timeout_s = self._member.replication.node.settings.replication.ack_timeout_ms / 1000
        return _Client(target, max(_TIMEOUT_S, 2 * ack_timeout_s), self)


class Forwarding:
    """What one request does at the leaders. Each coroutine raises Refused."""

    def __init__(self, forwarder: Forwarder, client: _Client, login: Login) -> None:
        self._forwarder = forwarder
        self._client = client
        self._login = login
        self._snapshots: list[SnapshotConnection] = []
        self._feed: AsyncRemoteSource | None = None
        client.requests, client.idle_s = client.requests + 1, 0

    def close(self) -> None:
        """End the request's feed and its snapshots, which close when they are dropped."""
        self._client.requests -= 1
        self._snapshots.clear()
        if self._feed is not None:
            self._forwarder.remove_feed(self._feed)

    async def run(
        self,
        commands: Sequence[list[bytes]],
        key: bytes,
        acks: AckRequest | None,
        most_bytes: int,
        *,
        writes: bool,
    ) -> list[Reply] | None:
        """Return the replies of FORWARDED at the key's leader; None if that lacks the command.

        If there are several commands, none may change data: a redirect of one repeats them all.
        """

        def read(replies: list[Reply]) -> list[Reply] | None:
            for reply in replies:
                if isinstance(reply, ErrorReply):
                    # A leader of 0.10.0 quotes the password in this error, so no client gets it.
                    if reply.text.startswith("ERR unknown command"):
                        return None
                    # The client repeats a read whose outcome is unknown.
                    is_in_doubt = reply.code == "OUTCOMEUNKNOWN" and not writes
                    error = refusal(reply)
                    if is_in_doubt or isinstance(error, Redirected) or _is_wrong_login(reply):
                        raise error
            return replies

        client, router = self._client, self._client.router
        numbers = (*(acks or (0, 0, 0))[:3], most_bytes)
        head = [b"FORWARDED", self._login[1], *[b"%d" % number for number in numbers]]
        requests = [head + args for args in commands]
        with self._refusing(writes=writes):
            if not writes:
                return await router.run(Call(requests, read, key=key), client.home)
            async with client.lines[router.shards.route_of(key)].place(router.timeout_s):
                return await router.run(Parking(requests, read, True, key=key), client.home)

    async def read_page(self, slot: int | None, span: Span) -> Rows:
        """Return the keys and values of a span, from all shards, or from the owner of `slot`."""
        # Ask for one more key, to find out whether the range goes on.
        asked = span._replace(limit=span.limit + 1)
        commands = [self._log_in(), [b"SCANRANGE", *asked.words]]
        client, call = self._client, with_slots(Call(commands, _last_list), is_clustered=True)
        with self._refusing():
            parts = await client.router.ask_all_shards(client.home, lambda at: at.run(call), slot)
        found = []
        for flat, slots in parts:
            goes_on = len(flat) == 2 * asked.limit or sum(map(len, flat)) >= MAX_ANSWER_BYTES
            found.append(_rows_of(flat, 2, slots, goes_on=goes_on))
        return _merged(found, span)

    async def open_snapshots(self, slot: int | None) -> None:
        """Open a snapshot of each shard, or of the owner of `slot`, for read_snapshots()."""

        async def open_at(transport: Transport) -> SnapshotConnection:
            await transport.run(Call([self._log_in()], read_ok))
            return await transport.open_snapshot()

        client = self._client
        with self._refusing():
            self._snapshots = await client.router.ask_all_shards(client.home, open_at, slot)

    async def read_snapshots(self, span: Span) -> Any:
        """Return a reply like that of SNAPSHOT SCAN with DEADLINES. No rows are kept for later."""
        # Keys are spread evenly, so about the same range comes from each shard, and little is lost.
        words = span._replace(limit=-(-span.limit // len(self._snapshots))).words
        found = []
        with self._refusing():
            for snapshot in self._snapshots:
                command = [b"SNAPSHOT", b"SCAN", snapshot.opened.id, *words, b"DEADLINES"]
                reply = await snapshot.run(Call([command], _read_slice))
                if isinstance(reply, ErrorReply):
                    return reply
                cursor, flat = reply
                found.append(_rows_of(flat, 3, snapshot.slots, goes_on=cursor is not None))
        rows, last = _merged(found, span)
        return [last and span.cursor_after(last), list(chain.from_iterable(rows))]

    async def begin_feed(
        self,
        prefix: bytes,
        after: str,
        short_bytes: int,
        make_room: Callable[[bool], Awaitable[None]],
        *,
        snapshot: bool,
    ) -> str:
        """Begin the merged feed of all shards, and return its position; "" if it begins a copy.

        short_bytes, make_room: see ReplyLimit.
        """
        _IS_FEED.set(True)
        client, limit = self._client, ReplyLimit(short_bytes, make_room)
        with self._refusing():
            places = places_of(after, copies=snapshot)
            feed = self._feed = AsyncRemoteSource(
                client.router, client.home, prefix, places, copies=snapshot, limit=limit
            )
            self._forwarder.add_feed(feed)
            await feed.begin()
            return feed.position

    async def read_feed(self, wait_s: float) -> tuple[str, list[Event]]:
        """Return the feed's next events, if any come in time, after the position behind them."""
        assert self._feed is not None
        _IS_FEED.set(True)
        with self._refusing():
            events = await self._feed.more(wait_s)
            return self._feed.position, events

    # -- private -----------------------------------------------------------------------------------

    def _log_in(self) -> list[bytes]:
        """Return the command that checks the password again, on a connection that is logged in."""
        return [b"AUTH", self._login[0].encode(errors="surrogateescape"), self._login[1]]

    @contextmanager
    def _refusing(self, *, writes: bool = False) -> Iterator[None]:
        """Turn the client's errors into Refused."""
        try:
            yield
        except Refused:
            raise
        except Busy:
            raise Refused(503, "busy", _FULL) from None
        except LOST as error:
            # The addresses that the client knows may be outdated.
            self._forwarder.retire(self._login, self._client)
            raise Refused(503, "no_leader", f"no leader has answered: {error}") from None
        except Error as error:
            reply = reply_of(error)
            if _is_wrong_login(reply):
                self._forwarder.retire(self._login, self._client)
                # A 401 would say that the login to this node has failed.
                message = "the leader of these keys does not accept this login"
                raise Refused(403, "forbidden", message) from None
            if reply.text.startswith("ERR max number of"):
                raise Refused(503, "busy", "the leader is at its --maxclients") from None
            # A write raises ServerError only if the leader has refused its connection.
            if writes and not isinstance(error, ServerError):
                raise Refused(500, "outcome_unknown", str(error)) from None
            raise refused_by(reply) from None


def _is_wrong_login(reply: ErrorReply) -> bool:
    return reply.code in ("WRONGPASS", "NOAUTH")


def _last_list(replies: list[Reply]) -> list[Any]:
    """Return the last reply, which is a list. Raises the first error among the replies."""
    for reply in replies:
        if isinstance(reply, ErrorReply):
            raise refusal(reply)
    if not isinstance(replies[-1], list):
        raise ProtocolError("the leader's reply to a scan is not a list")
    return replies[-1]


def _read_slice(replies: list[Reply]) -> list[Any] | ErrorReply:
    """Return the reply to SNAPSHOT SCAN, or its error if the snapshot has reached its age limit."""
    return ErrorReply(NO_SNAPSHOT) if replies == [ErrorReply(NO_SNAPSHOT)] else _last_list(replies)


def _rows_of(flat: list[Any], width: int, slots: Slots, *, goes_on: bool) -> Rows:
    """Split one shard's reply into rows, and keep those of its slots: others may be arriving."""
    rows = list(zip(*[iter(flat)] * width, strict=True))
    last = rows[-1][0] if goes_on else None
    if slots != ALL_SLOTS:
        is_served = slots.flags
        rows = [row for row in rows if is_served[slot_of(row[0])]]
    return Rows(rows, last)


def _merged(parts: list[Rows], span: Span) -> Rows:
    """Merge the shards' rows, as far as every shard has been read, and as a reply allows."""
    rows = sorted((row for part in parts for row in part.rows), reverse=span.reverse)
    ends = [part.last for part in parts if part.last is not None]
    last = (max if span.reverse else min)(ends, default=None)
    size_bytes = 0
    for count, (key, value, *_) in enumerate(rows):
        if last is not None and (key < last if span.reverse else key > last):
            return Rows(rows[:count], last)
        if count == span.limit or size_bytes >= MAX_ANSWER_BYTES:
            return Rows(rows[:count], rows[count - 1][0])
        size_bytes += len(key) + len(value)
    return Rows(rows, last)
