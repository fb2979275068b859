"""Runs the commands of an HTTP or gRPC request, and holds its response until they are committed.

Unlike a RESP client, a request has no session that lasts. It gets one for its own duration:

    user = calls.log_in(authorization_header, ends)
    await calls.wait_for_position(ack_headers)
    with calls.open(client, peer_address, local_address, ack_headers, user, headers) as call:
        (reply,) = await call.execute([b"GET", key])
    await calls.wait_committed(call, reply)

A reply may show uncommitted data, so none may reach the client before wait_committed() returns.

At a node of a cluster, execute(..., key=key) forwards the commands to that key's leader if this
node would redirect them. Scans and feeds ask forwarding() for the leaders of all shards.

Rule wait-from-the-start: a request's replies wait at the committer before the request gives way to
the loop. A missed ack level or a rollback is reported only to the replies that wait at that time,
and afterwards their position counts as committed.

Not here: parsing headers (ack_headers.py), reaching the leaders (forward.py), and the form of a
response (http/, grpc/).
Threading: the event loop's thread. A request is a coroutine, and need not have a task.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
from collections import deque
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

from marram.errors import OutcomeUnknown
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.assembly import Node
from marram.server.commit import Committer
from marram.server.listeners.ack_headers import PRIMARY, AckHeaders, HeaderValues
from marram.server.listeners.refused import STATUS, Refused, refused_by
from marram.server.node.access.rights import User, digests_matching
from marram.server.node.deferred import Deferred
from marram.server.node.features.logins import CATCHING_UP, TOO_MANY, WRONG, Login
from marram.server.node.features.users import may_be_namesake, no_permission
from marram.server.node.key_slots import OWN_CLIENT
from marram.server.node.session import AckRequest, Session
from marram.server.node.units.transactions import exec_abort
from marram.server.raft.routing import redirect

if TYPE_CHECKING:
    from marram.server.listeners.forward import Forwarder, Forwarding
    from marram.server.sharding.shard import Shard

T = TypeVar("T")

Ends = Callable[[], tuple[str, str]]
"""Returns the client's address and the local one, as "host:port"."""

_NO_LOGIN_NEEDED: Final = (
    " This server needs no login: if this one is a proxy's, let the proxy remove Authorization."
)

# In a pipeline of constant-time commands, the clock is read only once in so many commands.
_UNTIMED_COMMANDS: Final = 16
# The errors with which a node refuses a command that another node would run.
_REDIRECTIONS: Final = ("MOVED ", "TRYAGAIN ")
# A forwarded write of HTTP checks this often that its client is still connected.
_LOOK_S: Final = 0.25


class Call:
    """One request's session.

    position: that of its last write, or else one at which the keys were as its replies show them.
    A feed that begins after it misses no later change.
    """

    def __init__(
        self,
        node: Node,
        committer: Committer,
        session: Session,
        client: object,
        acks: AckRequest | None,
        forwarder: Forwarder | None,
        headers: HeaderValues,
        is_connected: Callable[[], bool] | None,
    ) -> None:
        """client: identifies the request's connection. acks: applies to each of its writes.

        forwarder: None outside a cluster. headers: they have the password, for forwarding.
        is_connected: None if the listener cancels the request of a client that has left.
        """
        self.position: int = 0
        # This is True once a command was deferred, so that other clients could run in between.
        self.has_waited: bool = False
        # If this is set, any deferred command makes the session's next EXEC fail.
        self.is_spoiled_by_wait: bool = False
        self.commits: list[asyncio.Future[None]] = []  # the waits that wait_committed() will await
        # What must be committed before the replies since the last _begin_wait() are sent.
        self._depends_on = 0
        # The position of the last write with an ack level, until _begin_wait() waits for it.
        self._acked = 0
        self._node = node
        self._committer = committer
        self._session = session
        self._client = client
        self._acks = acks
        self._forwarder = forwarder
        self._headers = headers
        self._is_connected = is_connected
        self._is_ended = False
        self._awaited: asyncio.Future[Reply] | None = None  # the reply of a deferred command
        self._forwarding: Forwarding | None = None
        # This is the position that a leader has reported.
        self._forwarded_at = ""
        self._work: asyncio.Task[object] | None = None  # what at_leaders() waits for
        self._next_look: asyncio.TimerHandle | None = None

    def __enter__(self) -> Call:
        return self

    def __exit__(self, *about: object) -> None:
        self._node.close_session(self._session)
        if self._forwarding is not None:
            self._forwarding.close()

    def position_text(self) -> str:
        """Return `position` as a reply names it; before any command, the newest committed one."""
        sequence = self.position or self._committer.positions.committed
        return self._forwarded_at or self._node.router.position_text(sequence)

    def is_blocked(self) -> bool:
        """Whether a deferred command has yet to get its reply."""
        return self._awaited is not None and not self._awaited.done()

    def end(self) -> None:
        """Stop running and waiting: the session was killed, or has lost its user or client."""
        was_ended, self._is_ended = self._is_ended, True
        if self._awaited is not None and not self._awaited.done():
            self._awaited.set_exception(_ended())
        if self._work is not None and not was_ended:
            self._work.cancel()

    def check_client(self) -> bool:
        """Return whether the client is still connected, and end the request if it is not.

        The node skips the waiting command of a client that has left, and relies on the listener to
        end its session. But uvicorn never cancels a request.
        """
        if self._is_connected is not None and not self._is_connected():
            self.end()
        return not self._is_ended

    async def execute(
        self,
        *commands: list[bytes],
        at_once: bool = False,
        may_yield: bool = False,
        key: bytes = b"",
    ) -> list[Any]:
        """Run commands and return their replies, which may show uncommitted data.

        No other client runs between them, unless one is deferred: then the next one runs once that
        has its reply. Raises Refused after end().
        at_once: do long work now, as inside EXEC, and not in the background.
        may_yield: other clients also run between them when a turn is over (rule turns-end-in-time).
        key: one of their keys, if they may be forwarded; see forward().
        """
        if key and (redirection := self.redirection(commands[0], key)):
            return await self.forward(commands, key, redirection)
        node, session, committer = self._node, self._session, self._committer
        committer.note_client(self._client)
        node.begin_turn()
        replies: list[Any] = []
        for args in commands:
            if may_yield and replies and self._is_turn_over(len(replies)):
                await self._end_turn()
            if self._is_ended:
                raise _half_done() if replies else _ended()
            if self._acks is not None:
                session.modify_next(session.next_request._replace(acks=self._acks))
            before = committer.positions.last
            if at_once:
                # Under the store's lock, commands do long work themselves and are not postponed.
                with node.store.lock:
                    reply = node.execute(session, args)
            else:
                reply = node.execute(session, args)
            self._depend_on(node.reply_position, before)
            if type(reply) is Deferred:
                reply = await self._wait_for(reply, before, is_first=not replies)
            else:
                self._note_position(node.reply_position)
            replies.append(reply)
        committer.wake_after_requests()
        self._begin_wait()
        # The node may have held the commands back, until another node has become their leader.
        if key and type(reply) is ErrorReply and self.is_redirection(reply):
            return await self.forward(commands, key, reply)
        return replies

    async def check_permission(self, args: list[bytes]) -> None:
        """Raise Refused, and record that in ACL LOG, unless the user may run this command."""
        entry = self._node.find(args)
        if entry is not None and self._session.user.denies(entry.command, args):
            (denial,) = await self.execute(args)
            raise refused_by(denial)

    # -- forwarding --------------------------------------------------------------------------------

    def redirection(self, args: list[bytes], key: bytes = b"") -> ErrorReply | None:
        """Return the error with which this node would send a command to another one, or None.

        Nothing runs, so no error is counted. key: one of the command's keys, if it has any.
        """
        node = self._node
        # HOT: a leader that serves the key asks nothing else.
        if not node.needs_checks and (node.served is None or node.served[slot_of(key)]):
            return None
        entry = node.find(args)
        if (
            self._forwarder is None
            or entry is None
            or self._session.user.denies(entry.command, args)
        ):
            return None
        text = node.router.redirect(self._session, entry, args)
        return ErrorReply(text) if text.startswith(_REDIRECTIONS) else None

    def is_redirection(self, reply: Reply) -> bool:
        """Whether a node of a cluster has refused a command that a leader would run."""
        is_moved = isinstance(reply, ErrorReply) and reply.text.startswith(_REDIRECTIONS)
        return is_moved and self._forwarder is not None

    async def forward(
        self, commands: Sequence[list[bytes]], key: bytes, redirection: Reply, most_bytes: int = 0
    ) -> list[Any]:
        """Run one write, or several commands that change nothing, at the leader of `key`.

        Returns their replies, which are committed. Sets has_waited if other writes may have come
        between them. Raises Refused.
        redirection: this node's refusal. It is the reply if the leader is of release 0.10.0.
        most_bytes: a longer value is replaced by its length; 0 for no limit.
        """
        entry = self._node.find(commands[0])
        writes = entry is not None and entry.writes
        work = self.forwarding().run(commands, key, self._acks, most_bytes, writes=writes)
        found = await self.at_leaders(work, writes=writes)
        if found is None:
            return [redirection] * len(commands)
        positions = {each[1] for each in found if isinstance(each, list)}
        self.has_waited = len(positions) > 1
        self._forwarded_at = positions.pop().decode() if positions else ""
        return [each[0] if isinstance(each, list) else each for each in found]

    def forwarding(self) -> Forwarding:
        """Return the request's connections to the leaders, for at_leaders(). Raises Refused."""
        # No reply that this node has made so far reaches the client.
        self.commits.clear()
        if self._forwarding is None:
            assert self._forwarder is not None
            # A feed or a scan may have begun here, and would retain this node's log or old values.
            self._node.feeds.drop(self._session)
            self._node.snapshots.close_all(self._session)
            user, header = self._session.user, self._headers.get("authorization", [""])[0]
            # A user without a password accepts any, and each would get connections of its own.
            given = _credentials_in(header) if user.needs_password else None
            self._forwarding = self._forwarder.open((user.name, given[1] if given else b""))
        return self._forwarding

    async def at_leaders(self, work: Coroutine[None, None, T], *, writes: bool = False) -> T:
        """Await a coroutine of forwarding(), and cancel it at end(). Raises Refused."""
        if self._is_ended:
            work.close()
            raise _ended()
        # The client's timeouts need a task, which a gRPC call lacks.
        self._work = asyncio.get_running_loop().create_task(work)
        if writes and self._is_connected is not None:
            self._look_later()
        try:
            return await self._work
        except asyncio.CancelledError:
            if self._is_ended:
                raise (_half_done() if writes else _ended()) from None
            raise
        finally:
            self._work = None
            if self._next_look is not None:
                self._next_look.cancel()

    def _look_later(self) -> None:
        """End the request once its client has left, so that its write does not run much later."""

        def look() -> None:
            if self._session.is_connected():
                self._look_later()

        self._next_look = asyncio.get_running_loop().call_later(_LOOK_S, look)

    # -- private -----------------------------------------------------------------------------------

    async def _wait_for(self, later: Deferred, before: int, *, is_first: bool) -> Reply:
        """Return the reply of a deferred command. before: `last` before the command ran."""
        self._committer.wake()
        if not is_first:
            self._begin_wait()
        later.on_done(partial(self._note_deferred, later))
        self._awaited = _reply_of(later)
        self.has_waited = True
        self._session.touched |= self.is_spoiled_by_wait
        reply = await self._awaited
        self._depend_on(later.reply_position, before)
        self._committer.note_client(self._client)
        self._node.begin_turn()
        return reply

    def _is_turn_over(self, commands_done: int) -> bool:
        entry = self._session.last_command
        is_untimed = entry is not None and entry.fast and commands_done % _UNTIMED_COMMANDS
        return not is_untimed and self._committer.is_turn_over()

    async def _end_turn(self) -> None:
        """Let other clients run, and return in the loop's next turn."""
        self._committer.wake()
        self._begin_wait()
        await asyncio.sleep(0)
        self._committer.note_client(self._client)
        self._node.begin_turn()

    def _depend_on(self, position: int, before: int) -> None:
        """Record the position that a reply depends on. before: `last` before the command ran."""
        self._depends_on = max(self._depends_on, position)
        if position > before and self._session.request.acks is not None:
            self._acked = position

    def _note_position(self, position: int) -> None:
        """Update `position` as soon as a reply is made, before other clients' writes commit."""
        self.position = max(self.position, position or self._committer.positions.committed)
        self._forwarded_at = ""

    def _note_deferred(self, later: Deferred, reply: Reply) -> None:
        self._note_position(later.reply_position)

    def _begin_wait(self) -> None:
        committer, position = self._committer, self._depends_on
        # A missed ack level is reported only to waits for that exact position, so add such a wait.
        if 0 < self._acked < position:
            self.commits.append(committer.wait(self._acked))
        self._acked = 0
        # HOT: most reads wait for nothing, and need no future.
        if position > committer.positions.committed or committer.heartbeat_to_wait_for():
            self.commits.append(committer.wait(position))
        # Later waits must not include this position: a rollback may discard it, and a new wait for
        # it would then not end.
        self._depends_on = 0


class Calls:
    """What all requests of one listener share.

    protocol: "http" or "grpc"; selects the other server's address when a client is redirected.
    forwarder: None outside a cluster.
    """

    def __init__(
        self, protocol: str, node: Node, committer: Committer, forwarder: Forwarder | None = None
    ) -> None:
        self._forwarder = forwarder
        self._protocol = protocol
        self._node = node
        self._committer = committer
        self._awaiting_turn: deque[object] = deque()  # a token for each request, the oldest first

    @property
    def is_stopping(self) -> bool:
        """Whether the server is stopping, so that streaming requests have to end."""
        return self._node.feeds.is_stopping

    def open(
        self,
        client: object,
        peer_address: str,
        local_address: str,
        ack_headers: AckHeaders,
        user: User,
        headers: HeaderValues,
        is_connected: Callable[[], bool] | None = None,
    ) -> Call:
        """Open a session, for a `with` block, once a request has passed its listener's checks.

        peer_address, local_address: the two ends of the connection, "host:port".
        user: from log_in(). It is looked up again, because the request may have waited since.
        headers: the request's, or its metadata.
        is_connected: returns whether the client is still connected; None if that can't be known.
        Raises Refused if the user was removed or disabled, or has lost the request's password.
        """
        node = self._node
        current = node.users.get(user.name)
        if current is None or not current.is_on or _has_lost_login(current, user):
            raise _unauthorized("the user was removed, changed or turned off")
        session = node.open_session(peer_address, local_address, _no_push, _no_close, current)
        call = Call(
            node,
            self._committer,
            session,
            client,
            ack_headers.acks,
            self._forwarder,
            headers,
            is_connected,
        )
        session.close = call.end
        session.is_connected = call.check_client
        session.lib_name = OWN_CLIENT
        # Use RESP3, so that replies keep their types, such as maps and doubles.
        session.set_protocol(3)
        session.is_readonly = ack_headers.is_local
        return call

    def user_of(self, header: str | None, ends: Ends = lambda: ("", "")) -> User | None:
        """The user that an Authorization header (Basic or Bearer) logs in at once; None if none.

        It lists only the header's password, so open() does not mind if the user loses another one.
        """
        logins = self._node.logins
        if not header:
            return None if logins.required else self._node.users.default
        login = self._login_in(header, ends)
        return None if login is None or logins.must_wait(login) else self._find(login)

    def log_in(self, header: str | None, ends: Ends) -> User:
        """user_of(), but raise Refused for None, and record wrong credentials in ACL LOG.

        A login that would have to wait for its turn is refused unchecked, and may be repeated.
        """
        if not header and not self._node.logins.required:
            return self._node.users.default
        login = self._required_login(header, ends)
        if self._node.logins.must_wait(login):
            raise _too_many_logins()
        return self._find(login) or self._refuse(header, ends)

    async def log_in_waiting(self, header: str | None, ends: Ends) -> User:
        """log_in(), but wait for the turn of an address that has many failed logins."""
        logins = self._node.logins
        if not header and not logins.required:
            return self._node.users.default
        login = self._required_login(header, ends)
        if not logins.must_wait(login):
            return self._find(login) or self._refuse(header, ends)
        found: asyncio.Future[User | None] = asyncio.get_running_loop().create_future()

        def judge() -> None:
            # The request may have been cancelled.
            if not found.done():
                found.set_result(self._find(login))

        if not logins.guesses.wait(login.attempt, judge):
            raise _too_many_logins()
        return await found or self._refuse(header, ends)

    def _login_in(self, header: str, ends: Ends) -> Login | None:
        if (given := _credentials_in(header)) is None:
            return None
        name, password = given
        # Basic forces a client to send some name, even if it has only the server's password.
        is_filler = self._node.logins.required and not self._node.users.has(name)
        return Login(ends()[0], b"default" if is_filler else name, password)

    def _required_login(self, header: str | None, ends: Ends) -> Login:
        if not header:
            raise _unauthorized("this server needs a password (Basic or Bearer)")
        if (login := self._login_in(header, ends)) is None:
            raise self._wrong_login("Authorization must be Basic with Base64, or Bearer.")
        return login

    def _find(self, login: Login) -> User | None:
        user = self._node.logins.find(login)
        if user is None or (user.needs_password and len(user.passwords) == 1):
            return user
        return replace(user, passwords=digests_matching(login.password))

    def _refuse(self, header: str | None, ends: Ends) -> NoReturn:
        """Record wrong credentials in ACL LOG, under the name that was sent. Raises Refused."""
        name, _ = _credentials_in(header or "") or (b"", b"")
        with self._session(*ends()) as session:
            self._node.logins.refuse(session, name)
        if self._node.users.may_be_outdated(name):
            self.raise_for(ErrorReply(CATCHING_UP))
        raise self._wrong_login(WRONG)

    def _wrong_login(self, message: str) -> Refused:
        return _unauthorized(message if self._node.logins.required else message + _NO_LOGIN_NEEDED)

    def check_permission(self, user: User, command: bytes, ends: Ends) -> None:
        """Raise Refused, and record that in ACL LOG, unless `user` may run `command`."""
        declared = self._node.commands.lookup(command)
        assert declared is not None
        denied = user.denies(declared, [command])
        if denied is not None:
            with self._session(*ends()) as session:
                self._node.logins.accept(session, user)
                self._node.users.note(session, denied, user.name)
            raise Refused(403, "forbidden", no_permission(denied).partition(" ")[2])

    @contextmanager
    def _session(self, peer_address: str, local_address: str) -> Iterator[Session]:
        """Open a temporary session, only so that ACL LOG can describe a refused client."""
        session = self._node.open_session(peer_address, local_address, _no_push, _no_close)
        try:
            yield session
        finally:
            self._node.close_session(session)

    async def wait_committed(self, call: Call, reply: Reply) -> None:
        """Wait until everything that the call wrote or read is committed.

        Raises Refused if the outcome is unknown, or if `reply` is an error.
        """
        try:
            while call.commits:
                await call.commits.pop()
        except OutcomeUnknown as error:
            raise Refused(500, "outcome_unknown", str(error)) from None
        if type(reply) is ErrorReply:
            raise self.refusal_of(reply)

    async def wait_for_position(
        self,
        ack_headers: AckHeaders,
        is_wanted: Callable[[], bool] | None = None,
        *,
        forwards: bool = False,
    ) -> AckHeaders:
        """Wait until the store has reached X-Marram-Min-Position, if given. Raises Refused.

        is_wanted: is asked after a wait, so that a write does not run once its client has left.
        forwards: the request can go to a leader. It does if this node cannot wait for the position.
        Returns the headers with which the request goes on.
        """
        if (position := ack_headers.position) is None:
            return ack_headers
        replication, store = self._node.replication, self._node.store
        # A position of an earlier epoch is looked up in the background, but is not waited for. So a
        # client that has closed only its sending side must still get its write.
        places = position.by_shard.values()
        if all(at.epoch < store.epoch and at.sequence <= store.committed for at in places):
            is_wanted = None
        timeout_ms = ack_headers.wait_ms or self._node.settings.replication.ack_timeout_ms
        reply = replication.waits.wait_position(position, timeout_ms)
        if isinstance(reply, Deferred):
            later = reply
            try:
                reply = await _reply_of(later)
            finally:
                # End the wait of a cancelled request, which would poll for up to an hour.
                if later.on_cancel is not None:
                    later.on_cancel(False)
            if is_wanted is not None and not is_wanted():
                raise _ended()
        if forwards and isinstance(reply, ErrorReply) and reply.code in ("MOVED", "CLUSTERDOWN"):
            return ack_headers._replace(is_local=False)
        self.raise_for(reply)
        if not reply:
            wanted = ",".join(map(str, places))
            message = (
                f"this server is at {store.position}, and did not reach {wanted} in {timeout_ms} ms"
            )
            raise Refused(504, "behind", message)
        return ack_headers

    @property
    def gives_marks(self) -> bool:
        """Whether events' positions may have marks: no peer is of a release that refuses them."""
        return self._node.router.peers_read_names

    async def wait_for_turn(self) -> None:
        """Wait until a turn of the loop has time for a long step (rule turns-end-in-time).

        One commit can wake thousands of feeds. They go on in the order in which they came here, and
        at least one does in every second turn, even if other clients use up all the time.
        """
        waiting = self._awaiting_turn
        if not (waiting or self._committer.is_turn_over()):
            return
        token = object()
        waiting.append(token)
        try:
            while True:
                was_first = waiting[0] is token
                await asyncio.sleep(0)
                if was_first or (waiting[0] is token and not self._committer.is_turn_over()):
                    return
        finally:
            waiting.remove(token)

    def has_range(self, slot: int | None) -> bool:
        """Whether this shard has all keys of a range. slot: their slot, if they share a {tag}.

        Call this before and after reading the range: slots may move while a command waits.
        """
        served = self._node.served
        return served is None or (slot is not None and served[slot] > 0)

    @property
    def shard(self) -> Shard | None:
        """This node's shard; None outside a cluster."""
        member = self._node.member
        return None if member is None else member.membership.shard

    def raise_for(self, reply: Reply) -> None:
        """Raise Refused if `reply` is an error."""
        if isinstance(reply, ErrorReply):
            raise self.refusal_of(reply)

    def refusal_of(self, reply: ErrorReply) -> Refused:
        """Translate a command's error for HTTP and gRPC."""
        cause = ErrorReply(reply.text.removeprefix(exec_abort("")))
        reply = cause if cause.code in STATUS else reply
        refused, primary = refused_by(reply), self._leader_for(reply)
        status, message = refused.status, refused.message
        fields: dict[str, Any] = {}
        headers: dict[str, str] = {}
        if reply.code in ("READONLY", "MOVED") and primary:
            status, fields, headers = 421, {"primary": primary}, {PRIMARY: primary}
            message = message.replace(self._node.replication.primary.get("resp", primary), primary)
        if reply.code == "MOVED":
            other = primary or f"no {self._protocol} address is known of the server that"
            message = f"this server does not answer for the key; {other} does"
        return Refused(status, refused.code, message, fields=fields, headers=headers)

    def is_read_only(self, args: list[bytes]) -> bool:
        """Whether a command is known and changes nothing."""
        command = self._node.commands.lookup(args[0])
        return command is not None and "readonly" in command.flags

    def keys_of(self, args: list[bytes]) -> list[bytes]:
        """Return the keys among a command's arguments; none if the command is invalid."""
        command = self._node.commands.lookup(args[0])
        fits = command is not None and command.accepts(len(args))
        return (
            [args[at] for at in command.key_indexes(args)] if command is not None and fits else []
        )

    def _leader_for(self, reply: ErrorReply) -> str | None:
        """Return the address, for this protocol, of the server to redirect to; None if unknown."""
        member = self._node.member
        if reply.code == "MOVED" and member is not None:
            shard, slot = member.membership.shard, int(reply.text.split(" ")[1])
            # Check that MOVED really names the slot's owner. For a command without keys, a follower
            # sends slot 0 with the address of its own shard's leader.
            if reply.text == redirect(slot, shard.address_of(slot, "resp")):
                return shard.address_of(slot, self._protocol)
        return self._node.replication.primary.get(self._protocol)


def _unauthorized(message: str) -> Refused:
    headers = {"WWW-Authenticate": 'Basic realm="marram", charset="UTF-8"'}
    return Refused(401, "unauthorized", message, headers=headers)


def _too_many_logins() -> Refused:
    return Refused(503, "busy", TOO_MANY.partition(" ")[2])


def _has_lost_login(current: User, earlier: User) -> bool:
    """Whether a user has changed since user_of(), and no longer accepts the request's password."""
    if current is earlier:
        return False
    return may_be_namesake(current, earlier) and {*earlier.passwords}.isdisjoint(current.passwords)


def _credentials_in(header: str) -> tuple[bytes, bytes] | None:
    """Return (name, password) of an Authorization header, or None. No name means "default"."""
    scheme, _, text = header.partition(" ")
    # Headers are decoded as Latin-1, so this restores the original bytes.
    raw = text.encode("latin-1").strip()
    if scheme.lower() == "bearer":
        return b"default", raw
    if scheme.lower() != "basic":
        return None
    try:
        name, _, password = base64.b64decode(raw, validate=True).partition(b":")
    except binascii.Error:
        return None
    return name or b"default", password


def _half_done() -> Refused:
    return Refused(500, "outcome_unknown", "the request was ended, and some of it may have run")


def _ended() -> Refused:
    return Refused(503, "ended", "the client closed its end or was killed, or its user was removed")


def _reply_of(deferred: Deferred) -> asyncio.Future[Reply]:
    """Return a future for the reply of a deferred command."""
    future: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()

    def done(reply: Reply) -> None:
        if not future.done():  # the request may have been cancelled
            future.set_result(reply)

    deferred.on_done(done)
    return future


def _no_push(reply: Reply, position: int) -> None:
    """Nothing is pushed: no request subscribes."""


def _no_close() -> None:
    """A session without a Call has nothing to end."""
