"""The shell's two backends: a store in a directory, and a server.

Both run the server's command table, so they give the same replies.

Embedded runs a node inside the shell's process. Like a server, it returns a reply only after every
position that the reply depends on is committed.

Remote never resends a command after a connection broke; it reconnects for the next command. In a
cluster it follows redirects to the shard that owns the key, except inside a transaction, which
stays on the node that got MULTI. Commands that cover all keys go to every shard (all_shards.py).
Those that change a single server go to the node that the operator has named.

Not here: reading lines and showing replies (session.py).
Threading: the shell's thread. The embedded node's background work posts its results to it.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from heapq import heappop, heappush
from math import inf
from queue import Empty, SimpleQueue
from typing import Any, Protocol

from marram.api.client.connection import Connection, connect_to_leader
from marram.api.client.leader import Route
from marram.api.client.refusals import Redirected, refusal
from marram.api.client.url import Target
from marram.cli.shell.all_shards import COMMANDS, AllShards
from marram.errors import OutcomeUnknown
from marram.foundation.coding.slots import ALL_SLOTS
from marram.foundation.env import posix_env
from marram.foundation.env.api import Env
from marram.foundation.env.layout import MEMBER, ROLE
from marram.foundation.env.paths import absolute
from marram.foundation.options import Options
from marram.foundation.protocol.replies import ErrorReply, Push, Reply
from marram.foundation.protocol.resp import encode
from marram.foundation.protocol.resp_client import ReplyParser, encode_command
from marram.server.assembly import Node
from marram.server.control.context import Context
from marram.server.control.table import TABLE
from marram.server.node.deferred import Deferred
from marram.server.node.settings import Settings
from marram.storage.store.catch_up import catch_up
from marram.storage.store.opening import open_store

CONNECT_TIMEOUT_S = 10.0
_TICK_S = 0.1
_GET_USERS_FILE = (b"CONFIG", b"GET", b"aclfile")


class Backend(Protocol):
    """Runs commands."""

    label: str
    goodbye: str
    on_push: Callable[[Push], None]

    def run(self, args: Sequence[bytes]) -> Reply:
        """Run one command. Raises ConnectionLost, ProtocolError, Closed."""
        ...

    def listen(self, args: Sequence[bytes]) -> Iterator[Reply]:
        """Run a command that streams replies, and yield them until interrupted."""
        ...

    def selected(self, keyspace: int) -> None:
        """Note that SELECT succeeded."""
        ...

    def close(self) -> None:
        """Release all resources; idempotent."""
        ...


# -- a directory -----------------------------------------------------------------------------------


class _Timer:
    """A callback that is due at a time, unless it is cancelled."""

    __slots__ = ("callback", "due_ns", "number")

    def __init__(self, due_ns: int, number: int, callback: Callable[[], None]) -> None:
        self.due_ns = due_ns
        self.number = number
        self.callback: Callable[[], None] | None = callback

    def __lt__(self, other: _Timer) -> bool:
        return (self.due_ns, self.number) < (other.due_ns, other.number)

    def cancel(self) -> None:
        """Cancel the callback."""
        self.callback = None


class _EventLoop:
    """A minimal event loop for the embedded node. It runs only during a command."""

    def __init__(self, env: Env) -> None:
        self._env = env
        self._soon: SimpleQueue[Callable[[], None]] = SimpleQueue()
        self._timers: list[_Timer] = []
        self._count = 0

    def call_soon_threadsafe(self, callback: Callable[[], None]) -> None:
        """Queue a callback, from any thread."""
        self._soon.put(callback)

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> _Timer:
        """Schedule a callback in `delay_s` seconds."""
        self._count += 1
        due_ns = self._env.monotonic_ns() + int(delay_s * 1e9)
        timer = _Timer(due_ns, self._count, callback)
        heappush(self._timers, timer)
        return timer

    def turn(self, wait_s: float) -> None:
        """Run one queued callback, waiting up to `wait_s` for it, and then the due timers."""
        now_ns = self._env.monotonic_ns()
        if self._timers:
            wait_s = min(wait_s, max(0.0, (self._timers[0].due_ns - now_ns) / 1e9))
        try:
            callback = self._soon.get(block=wait_s > 0, timeout=wait_s or None)
        except Empty:
            pass
        else:
            callback()
        now_ns = self._env.monotonic_ns()
        while self._timers and self._timers[0].due_ns <= now_ns:
            due = heappop(self._timers).callback
            if due is not None:
                due()


class _Signals:
    """Lets Ctrl-C reach a busy Lua script: Python handles signals only while Python code runs."""

    def serve(self) -> None:
        """Do nothing: there are no other clients, and the call itself lets the handler run."""

    def end(self) -> None:
        """The script is over."""


class Embedded:
    """A node inside the shell's process, on a store in a directory."""

    def __init__(
        self, directory: str, keyspace: int, *, create: bool, engine: str | None = None
    ) -> None:
        """engine: the engine of a new store; an existing store must have it.

        Raises Locked, NotAStore, Corruption, ..., as marram.open() does.
        """
        env = posix_env()
        path = absolute(directory)
        self.label: str = os.path.basename(path) or path
        self.goodbye = "Shutting down..."
        self.on_push: Callable[[Push], None] = lambda push: None
        self._store = open_store(path, env, Options(create=create, engine=engine))
        self._is_replicated = any(env.exists(f"{path}/{name}") for name in (MEMBER, ROLE))
        # Refuse writes: a replica would roll them back, and a node's longer log could win an
        # election.
        if self._is_replicated:
            self._store.writer.refuse(
                f"{path} belongs to a cluster node or a replica: serve it, and connect. If it is a "
                "replica that will never follow again, delete its file `role`"
            )
        catch_up(self._store)
        self._loop = _EventLoop(env)
        self._node = Node(
            self._store, Settings(busy_script_ms=100), env, self._loop, TABLE.values(), Context
        )
        self._node.scripts.shell = _Signals()
        self._session = self._node.open_session("shell:0", "shell:0", self._push, lambda: None)
        self._pushed: list[tuple[Push, int]] = []
        self._node.select(self._session, keyspace)
        self._session.set_protocol(3)

    def run(self, args: Sequence[bytes]) -> Reply:
        """Run one command, and wait until what its reply depends on is committed."""
        if self._is_replicated and args[0].upper() in (b"REPLICAOF", b"SLAVEOF"):
            # Refuse these commands, because a promotion would make the store writable.
            return ErrorReply(f"READONLY {self._store.read_only}")
        self._finish_earlier()
        self._loop.turn(0)
        self._node.tick()
        reply = self._execute(list(args))
        position = self._node.reply_position
        if isinstance(reply, Deferred):
            deferred = reply
            self._wait_for(deferred)
            reply, position = deferred.reply, deferred.reply_position
        pushed, self._pushed = self._pushed, []
        try:
            self._store.wait(max([position, *(at for _, at in pushed)]))
        except OutcomeUnknown as error:
            return ErrorReply(f"OUTCOMEUNKNOWN {error}")
        for push, _ in pushed:
            self.on_push(push)
        return _as_read(reply)

    def listen(self, args: Sequence[bytes]) -> Iterator[Reply]:
        """Yield only the command's own reply: no other client exists that could send more."""
        yield self.run(args)

    def selected(self, keyspace: int) -> None:
        """Do nothing: the node's session tracks the keyspace."""

    def close(self) -> None:
        """Close session, node and store."""
        self._node.close_session(self._session)
        self._node.close()
        self._store.close()

    def _push(self, message: Any, position: int) -> None:
        self._pushed.append((message, position))

    def _execute(self, args: list[bytes]) -> Reply | Deferred:
        """Run a command. Ctrl-C ends a script as well: Lua would swallow a KeyboardInterrupt."""
        scripts = self._node.scripts
        interrupted = False

        def interrupt(*_: object) -> None:
            nonlocal interrupted
            interrupted = True
            if scripts.running is None:
                raise KeyboardInterrupt
            scripts.stop()

        before = signal.signal(signal.SIGINT, interrupt)
        try:
            reply = self._node.execute(self._session, args)
        finally:
            signal.signal(signal.SIGINT, before)
        if interrupted:
            raise KeyboardInterrupt
        return reply

    def _finish_earlier(self) -> None:
        """Wait for an earlier command that was interrupted but still runs, such as CHECKPOINT."""
        blocked = self._session.blocked
        if blocked is not None:
            self._wait_for(blocked)

    def _wait_for(self, deferred: Deferred) -> None:
        self._store.wait(self._store.last)  # no other thread commits the writes that WAIT needs
        try:
            while not deferred.done:
                self._loop.turn(_TICK_S)
                self._node.tick()
        except KeyboardInterrupt:
            if deferred.on_cancel is not None:
                deferred.on_cancel(False)
            raise


def _as_read(reply: Reply) -> Reply:
    """Encode and parse a reply, so that handlers' internal types become what a client would get."""
    found = ReplyParser().feed(encode(reply, 3))
    return found[0] if found else reply


# -- a server --------------------------------------------------------------------------------------


class Remote:
    """A connection to a server."""

    def __init__(self, target: Target) -> None:
        """Raises ConnectionLost, ServerError."""
        self.label: str = target.address
        self.goodbye = "Disconnected."
        self.on_push: Callable[[Push], None] = lambda push: None
        self._route = Route(target)
        self._keyspace = target.keyspace
        self._connection: Connection | None = None
        self._is_queueing = False  # after MULTI
        self._all_shards: AllShards | None = None
        self._named = target
        self._to_named: Connection | None = None
        self._connect()

    def run(self, args: Sequence[bytes]) -> Reply:
        """Send one command to the node or the shards that it concerns, and return the reply."""
        if args[0].upper() in COMMANDS and not self._is_queueing and self._is_sharded():
            if self._all_shards is None:
                self._all_shards = AllShards(
                    replace(self._route.target, keyspace=self._keyspace), CONNECT_TIMEOUT_S
                )
            return self._all_shards.run(args)
        if self._is_for_named_node(args):
            reply = self._ask_named(args)
            if not (isinstance(reply, ErrorReply) and reply.code == "READONLY"):
                return reply
        return self._run(args)

    def _is_for_named_node(self, args: Sequence[bytes]) -> bool:
        """Whether a command must go to the node of --connect instead of the current connection."""
        name = args[0].upper()
        if name not in (b"ACL", b"CONFIG", b"SHUTDOWN") or self._is_queueing or self._named.others:
            return False
        if self._connect().address == self._named.address:
            return False
        # Without a users file, the users are replicated data, so ACL goes to the leader.
        return name != b"ACL" or self._ask_named(_GET_USERS_FILE) != {b"aclfile": b""}

    def _ask_named(self, args: Sequence[bytes]) -> Reply:
        if self._to_named is None or not self._to_named.quiet:
            self._close_others()
            self._to_named = Connection(self._named, CONNECT_TIMEOUT_S, leads=False)
        try:
            return self._to_named.exchange(encode_command(args), 1, extra_s=inf)[0]
        except BaseException:
            self._close_others()
            raise

    def _is_sharded(self) -> bool:
        """Whether the server's shard owns only some of the slots."""
        if self._connect().topology is None:
            return False
        return self._run([b"CLUSTER", b"SHARE"]) != str(ALL_SLOTS).encode()

    def _run(self, args: Sequence[bytes]) -> Reply:
        search = self._route.search(CONNECT_TIMEOUT_S)
        while True:
            reply = self._ask(args)
            name = args[0].upper()
            if name in (b"MULTI", b"EXEC", b"DISCARD", b"RESET"):
                self._is_queueing = name == b"MULTI"
            if self._is_queueing or not isinstance(reply, ErrorReply):
                return reply
            error = refusal(reply)
            pause_s = search.pause_s(error) if isinstance(error, Redirected) else None
            if pause_s is None:
                return reply
            self._drop()
            posix_env().wait(pause_s)

    def _ask(self, args: Sequence[bytes]) -> Reply:
        connection = self._connect()
        try:
            (reply,) = connection.exchange(encode_command(args), 1, extra_s=inf)
        except BaseException:
            self._drop()
            raise
        return reply

    def listen(self, args: Sequence[bytes]) -> Iterator[Reply]:
        """Send a command and yield what comes, until the caller is interrupted."""
        connection = self._connect()
        try:
            yield from connection.listen(encode_command(args))
        finally:
            self._drop()  # the connection is still subscribed, so it can't be reused

    def selected(self, keyspace: int) -> None:
        """Remember the keyspace, so that new connections select it too."""
        self._keyspace = keyspace
        self._close_others()

    def close(self) -> None:
        """Close the connections."""
        self._drop()
        self._close_others()

    def _close_others(self) -> None:
        if self._all_shards is not None:
            self._all_shards.close()
        if self._to_named is not None:
            self._to_named.close()
        self._all_shards = self._to_named = None

    def _connect(self) -> Connection:
        connection = self._connection
        if connection is None or not connection.quiet:
            self._drop()
            connection = connect_to_leader(self._route, self._keyspace, CONNECT_TIMEOUT_S)
            self._connection = connection
        return connection

    def _drop(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
