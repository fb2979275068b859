"""Requests of HTTP and gRPC at work: a session for each, and what its answer waits for.

Owns how a request runs commands; not what is asked (levels.py), nor what an answer looks like.

C1  what a command replied is told only after wait_committed(): it may show what is not committed yet.

Threading: the event loop's; a request is a coroutine.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from marram.errors import OutcomeUnknown
from marram.foundation.protocol.replies import ErrorReply
from marram.server.cluster.routing import OWN_CLIENT
from marram.server.commit import Committer
from marram.server.listeners.ack_headers import PRIMARY, AckHeaders
from marram.server.listeners.refused import Refused
from marram.server.node.deferred import Deferred
from marram.server.node.logins import WRONG
from marram.server.node.node import Node
from marram.server.node.rights import User
from marram.server.node.session import AckWish, Session
from marram.server.node.users import no_permission

# What an error's first word becomes. Anything else is the caller's mistake.
_STATUS: Final = {
    "NOAUTH": (401, "unauthorized"),
    "NOPERM": (403, "forbidden"),
    "WRONGTYPE": (409, "wrong_type"),
    "READONLY": (503, "read_only"),  # 421 where it is known who takes writes
    "NOREPLICAS": (503, "no_replicas"),
    "MASTERDOWN": (503, "not_ready"),
    "MOVED": (421, "not_leader"),
    "CLUSTERDOWN": (503, "no_leader"),
    "NOPOSITION": (409, "position_lost"),
    "LOGGONE": (410, "log_gone"),
    "OUTCOMEUNKNOWN": (500, "outcome_unknown"),
    "MISCONF": (503, "store_failed"),
    "OOM": (503, "store_full"),
    "LOADING": (503, "loading"),
    "BUSY": (503, "busy"),
    "CORRUPTION": (500, "corruption"),
    "IOERR": (500, "io_error"),
}


class Call:
    """One request. position: what its answer waits for."""

    def __init__(
        self,
        node: Node,
        committer: Committer,
        session: Session,
        client: object,
        acks: AckWish | None,
    ) -> None:
        """client: one object a connection. acks: of every write."""
        self.position: int = 0
        self.has_waited: bool = False  # for a reply, so that others came between its commands
        self._node = node
        self._committer = committer
        self._session = session
        self._client = client
        self._acks = acks
        self._is_ended = False
        self._awaited: asyncio.Future[Any] | None = None  # a reply that comes later

    def end(self) -> None:
        """Run no more, and wait for nothing: somebody ended the session, or removed its user."""
        self._is_ended = True
        if self._awaited is not None and not self._awaited.done():
            self._awaited.set_exception(_ended())

    async def execute(self, *commands: list[bytes]) -> list[Any]:
        """Run commands; gives their replies (C1). Nothing comes between them, but where one has to
        wait: then the next one runs once it was answered. Raises Refused after end().
        """
        node, session = self._node, self._session
        self._committer.note(self._client)
        node.begin_turn()
        replies: list[Any] = []
        for args in commands:
            if self._is_ended:
                raise _half_done() if replies else _ended()
            if self._acks is not None:
                session.acks = self._acks
                session.update()
            reply: Any = node.execute(session, args)
            self.position = max(self.position, node.waits_for)
            if isinstance(reply, Deferred):
                later = reply
                self._committer.wake()
                self._awaited = _reply_of(later)
                self.has_waited = True
                reply = await self._awaited
                self.position = max(self.position, later.waits_for)
                self._committer.note(self._client)
                node.begin_turn()
            replies.append(reply)
        self._committer.wake()
        return replies


class Calls:
    """What all requests of a door share. door: its name, by which a primary tells its address."""

    def __init__(self, protocol: str, node: Node, committer: Committer) -> None:
        self._protocol = protocol
        self._node = node
        self._committer = committer

    @property
    def is_stopping(self) -> bool:
        """Whether requests that would go on for ever have to end."""
        return self._node.feeds.is_stopping

    @contextmanager
    def open(
        self,
        client: object,
        where: str,
        at: str,
        ack_headers: AckHeaders,
        user: User,
        is_connected: Callable[[], bool] | None = None,
    ) -> Iterator[Call]:
        """A request that has passed the door's checks. where, at: the two ends, "host:port".

        user: who asked; it may have waited since. is_connected: whether the client still is; None:
        not known. Raises Refused: there is no such user any more.
        """
        node = self._node
        now = node.users.get(user.name)
        if now is None or not now.is_on:
            raise _unauthorized("the user was removed or turned off")
        session = node.open_session(where, at, _no_push, lambda: None)
        call = Call(node, self._committer, session, client, ack_headers.acks)
        session.close = call.end
        session.is_connected = is_connected or session.is_connected
        node.logins.accept(session, now)
        session.lib_name = OWN_CLIENT
        session.protocol = 3  # replies keep their types
        session.is_readonly = ack_headers.is_local
        try:
            yield call
        finally:
            node.close_session(session)

    def log_in(self, header: str | None) -> User:
        """Who asks, by the header Authorization (Basic or Bearer). Raises Refused."""
        logins = self._node.logins
        login = _login_in(header)
        if login is None:
            if logins.required:
                raise _unauthorized("this server wants a password (Basic or Bearer)")
            return self._node.users.default
        user = logins.find(*login)
        if user is None and not self._node.users.has(login[0]):
            user = logins.find(b"default", login[1])  # Basic needs a name, a password does not
        if user is None:
            raise _unauthorized(WRONG)
        return user

    def check_permission(self, user: User, command: bytes) -> None:
        """Refuse what a user may not ask, by the command that tells the same. Raises Refused."""
        row = self._node.rows.lookup(command)
        assert row is not None
        denied = user.denies(row, [command])
        if denied is not None:
            raise Refused(403, "forbidden", no_permission(denied).partition(" ")[2])

    async def wait_committed(self, call: Call, reply: Any) -> None:
        """Return once the reply may be told (C1). Raises Refused: it is an error, or in doubt."""
        try:
            await self._committer.wait(call.position)
        except OutcomeUnknown as error:
            raise Refused(500, "outcome_unknown", str(error)) from None
        self.raise_for(reply)

    async def wait_for_position(self, ack_headers: AckHeaders) -> None:
        """Return once the store holds the position that is asked for. Raises Refused."""
        if ack_headers.position is None:
            return
        epoch, sequence = ack_headers.position
        replication = self._node.replication
        timeout_ms = ack_headers.wait_ms or self._node.settings.replication.ack_timeout_ms
        reply = replication.waits.wait_position(epoch, sequence, timeout_ms, int)
        if isinstance(reply, Deferred):
            reply = await _reply_of(reply)
        self.raise_for(reply)
        if not reply:
            message = f"this server is at {self._node.store.position}, and did not come to " + (
                f"{epoch}-{sequence} in {timeout_ms} ms"
            )
            raise Refused(504, "behind", message)

    def raise_for(self, reply: Any) -> None:
        """Raises Refused if a command was."""
        if isinstance(reply, ErrorReply):
            raise self.refusal_of(reply)

    def refusal_of(self, reply: ErrorReply) -> Refused:
        """What a command's error is to HTTP and gRPC."""
        word = "OOM" if reply.is_full else reply.code
        status, code = _STATUS.get(word, (400, "bad_request"))
        fields: dict[str, Any] = {}
        headers: dict[str, str] = {}
        primary = self._leader_for(reply)
        known = reply.code == "ERR" or reply.code in _STATUS  # it is told by another word
        message = reply.text.partition(" ")[2] if known else reply.text
        if reply.code in ("READONLY", "MOVED") and primary:
            status, fields, headers = 421, {"primary": primary}, {PRIMARY: primary}
        if reply.code == "MOVED":
            message = f"this server does not answer for the key; {primary} does"
        return Refused(status, code, message, fields=fields, headers=headers)

    def is_read_only(self, args: list[bytes]) -> bool:
        """Whether a command is known and changes nothing."""
        row = self._node.rows.lookup(args[0])
        return row is not None and "readonly" in row.flags

    def keys_of(self, args: list[bytes]) -> list[bytes]:
        """The keys a command names."""
        row = self._node.rows.lookup(args[0])
        fits = row is not None and row.accepts(len(args))
        return [args[at] for at in row.key_indexes(args)] if row is not None and fits else []

    def _leader_for(self, reply: ErrorReply) -> str | None:
        """Where the server is that would have done it, by this door's protocol."""
        replication = self._node.replication
        if reply.code == "MOVED" and replication.membership is not None:
            shard, slot = replication.membership.shard, int(reply.text.split(" ")[1])
            if slot not in shard.own:
                return shard.address_of(slot, self._protocol)
        return replication.primary.get(self._protocol)


def _unauthorized(message: str) -> Refused:
    headers = {"WWW-Authenticate": 'Basic realm="marram", charset="UTF-8"'}
    return Refused(401, "unauthorized", message, headers=headers)


def _login_in(header: str | None) -> tuple[bytes, bytes] | None:
    """(name, password) in an Authorization header, or None. A password alone is default's."""
    if header is None:
        return None
    scheme, _, text = header.partition(" ")
    raw = text.strip().encode("latin-1")  # how the header's bytes became str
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
    return Refused(500, "outcome_unknown", "the request was ended after some of its commands")


def _ended() -> Refused:
    return Refused(503, "ended", "CLIENT KILL ended the request, or its user was removed")


def _reply_of(deferred: Deferred) -> asyncio.Future[Any]:
    """The reply of a deferred command, once it is there."""
    future: asyncio.Future[Any] = asyncio.get_running_loop().create_future()

    def done(reply: object) -> None:
        if not future.done():  # the request may have been cancelled
            future.set_result(reply)

    deferred.on_done(done)
    return future


def _no_push(reply: Any, position: int) -> None:
    """Nothing is pushed: no request subscribes."""
