"""What members of other groups ask of this one: commands, run as a client's would be.

Owns a session for each of them; what the commands do is commands/cluster.py's and changes.py's. Who
asks has proved that it knows the password that all members share; if there is none, anybody may do
everything (users.py).

Threading: the thread that owns the node.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any

from marram.cluster.replication.member_messages import Request, Response
from marram.foundation.protocol.resp import RequestParser, encode
from marram.server.cluster.outbox import Outbox
from marram.server.node.deferred import Deferred

if TYPE_CHECKING:
    from marram.server.cluster.peers import Peer
    from marram.server.cluster.role import Replication
    from marram.server.node.session import Session


class ShardRequests:
    """Runs the commands that other shards send, in one session for each connection.

    The sender has proved that it knows the password which all members share. If there is none, all
    clients may do everything anyway (node/users.py).
    """

    def __init__(self, replication: Replication) -> None:
        self._replication = replication
        self._outbox = Outbox(replication)
        self._sessions: dict[Peer, Session] = {}

    def run(self, peer: Peer, request: Request) -> None:
        """Run a command, and send its reply once what it reveals is committed."""
        node = self._replication.node
        parser = RequestParser(authenticated=True)
        for args in parser.feed(request.command):
            session = self._sessions.get(peer) or self._open(peer)
            node.begin_turn()
            reply = node.execute(session, args)
            if isinstance(reply, Deferred):
                reply.on_done(partial(self._came_later, peer, request.number, reply))
            else:
                self._answer(peer, request.number, reply, node.waits_for)

    def left(self, peer: Peer) -> None:
        """A connection has ended: close its session."""
        session = self._sessions.pop(peer, None)
        if session is not None:
            self._replication.node.close_session(session)

    def _open(self, peer: Peer) -> Session:
        node = self._replication.node
        session = node.open_session(
            f"{peer.host or 'member'}:0",
            "",
            _ignore_push,
            lambda: peer.close("its session was ended"),
        )
        session.name = b"group-" + peer.shard_id.hex()[:8].encode()
        session.user = node.users.member
        session.authenticated = True
        session.update()
        self._sessions[peer] = session
        return session

    def _came_later(self, peer: Peer, number: int, deferred: Deferred, reply: Any) -> None:
        self._answer(peer, number, reply, deferred.waits_for)

    def _answer(self, peer: Peer, number: int, reply: Any, position: int) -> None:
        response = Response(number, encode(reply, 2))
        self._outbox.put(position, lambda: peer.send(response))


def _ignore_push(message: Any, position: int) -> None:
    """Ignore a push message: shards subscribe to nothing."""
