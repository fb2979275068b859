"""One connection between two nodes of a cluster: its handshake, and its framing.

In the handshake (replication/credentials.py) both ends prove that they know the password, and
exchange node and shard ids. The Hello is a request of the framed protocol, with op 7.

Until the other end has proved the password, nothing that it says is believed, and no message of the
shard is sent to it. A connection whose handshake takes longer than MEET_S is closed.

A node that is older than the previous release is refused. Releases 0.8 to 0.10 speak the same
version of this protocol, so such a node is asked for its release right after the handshake. If that
is too old, that process's connections are closed, and its later ones are refused at the Hello.

Not here: what the messages do (membership.py, mesh.py); the socket (listeners/links.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, Protocol

from marram.cluster.encoding import Decoder, decode_hello, encode_hello, encode_message
from marram.cluster.raft.member_messages import (
    NO_SHARD,
    OLDEST_MEMBERS_VERSION,
    WAITING_VERSION,
    Introduction,
    Reception,
    Request,
    Response,
)
from marram.cluster.replication.credentials import Handshake
from marram.cluster.replication.messages import (
    GREETING_FRAME_BYTES,
    MAX_FRAME_BYTES,
    NAMES_VERSION,
    NUMBER_MAX,
    Challenge,
    Refusal,
)
from marram.errors import ProtocolError
from marram.foundation.env.host_port import split_address
from marram.foundation.protocol.frames import (
    FrameReplyParser,
    Op,
    Status,
    encode_ok,
    encode_request,
)
from marram.foundation.protocol.resp_client import encode_command
from marram.server.replication.address import read_addresses
from marram.server.replication.admission import own_secret
from marram.server.replication.hooks import LinkTransport, Mismatch
from marram.server.replication.replication import Replication
from marram.version import CANNOT_MIX, HOW_TO_UPGRADE, is_too_old, version_in

_logger = logging.getLogger("marram.server.node")

MEET_S: Final = 10.0
_OTHER_PASSWORD: Final = "does not have the same password as this node"
_TOO_OLD: Final = f"is too old: {CANNOT_MIX}"
# The requests between shards are numbered from 1, so they cannot be confused with this one.
_ASK_RELEASE: Final = Request(0, encode_command([b"INFO", b"server"]))
# No connection carries that many requests between shards. This is the number of Peer.ask().
_QUESTION: Final = NUMBER_MAX


class Identity(Protocol):
    """This end of a connection, as it introduces itself (member.py, outsider.py)."""

    replication: Replication
    node_id: bytes

    @property
    def shard_id(self) -> bytes:
        """This node's shard id, or NO_SHARD."""


class PeerEvents(Protocol):
    """Handles what happens on the connections of a node (membership.py, outsider.py)."""

    def introduced(self, peer: Peer, message: Introduction) -> tuple[bool, str]:
        """The other node has connected. Return whether it was removed, and where to ask next."""

    def greeted(self, peer: Peer) -> None:
        """The handshake of an incoming connection is complete: the Reception has been sent."""

    def received(self, peer: Peer, message: Reception) -> None:
        """This node has connected, and the other has answered."""

    def take(self, peer: Peer, message: object) -> None:
        """A message has arrived after the handshake."""

    def left(self, peer: Peer, why: str) -> None:
        """The connection has ended."""


class Peer:
    """One connection to another node.

    address: the "host:port" that this node dialled; "" if the other node connected.
    host: the other node's host, if the other node connected.
    is_probe: it only tests whether the other node has this one's present password (mesh.py).
    asks_to_join: this node asks on this connection to become a member.
    """

    def __init__(
        self,
        member: Identity,
        events: PeerEvents,
        address: str = "",
        host: str = "",
        *,
        is_probe: bool = False,
        asks_to_join: bool = False,
    ) -> None:
        self.address = address
        self.is_probe = is_probe
        self.host: str = split_address(address)[0] or host
        self.node_id: bytes = b""
        """The other node's id, once it is authenticated."""
        self.run_id: bytes = b""
        """The id of the other node's process, which is new with each start."""
        self.shard_id: bytes = NO_SHARD
        """The other node's shard id, as of the handshake."""
        self.announced: str = ""
        """The addresses that the other node announced; "" if this node opened the connection."""
        self.is_open: bool = True
        self.heard_ns: int = 0
        """When any bytes last arrived."""
        self.receiving_ns: int = 0
        """When a part of a long message last arrived."""
        self.password: bytes = member.replication.node.settings.replication.password
        """This node's password when the connection began."""
        self.mismatch: Mismatch | None = None
        """Why the handshake has failed, if the other node is known to run."""
        self._asks_to_join = asks_to_join
        self._on_answer: Callable[[bytes], None] | None = None
        self._member = member
        self._events = events
        self._replication = member.replication
        self._env = member.replication.node.env
        self._transport: LinkTransport | None = None
        self._parser = FrameReplyParser(GREETING_FRAME_BYTES) if address else None
        self._decoder = Decoder(GREETING_FRAME_BYTES)
        self._handshake = Handshake(member.replication.run_id)
        self._version = 0  # the protocol version in the other node's Hello or Challenge
        # The secret was derived from these parameters of the Challenge.
        self._parameters = b""
        # This is True once this node has connected, and has sent its proof.
        self._is_introduced = False
        member.replication.node.loop.call_later(MEET_S, self._give_up)

    @property
    def place(self) -> str:
        """The other node's frame port, as it was dialled or announced."""
        return self.address or read_addresses(self.announced, self.host).get("frame", self.host)

    @property
    def is_own(self) -> bool:
        """Whether this node has dialled itself."""
        return self.run_id == self._replication.run_id

    @property
    def is_asked(self) -> bool:
        """Whether the answer to ask() is outstanding."""
        return self._on_answer is not None

    @property
    def reads_names(self) -> bool:
        """Whether the other node's release accepts positions with marks and names."""
        return self._version >= NAMES_VERSION

    @property
    def knows_lists(self) -> bool:
        """Whether the other node's release understands the messages Waiting and Missed."""
        return self._version >= WAITING_VERSION

    # -- the connection ----------------------------------------------------------------------------

    def connected(self, transport: LinkTransport) -> None:
        """This node has connected: send the hello."""
        self._transport = transport
        if not self.is_open:
            transport.close()
            return
        hello = self._handshake.hello(self._env.random_bytes(16))
        transport.write(encode_request(Op.MEET, b"", encode_hello(hello)))

    def accepted(self, transport: LinkTransport, value: bytes) -> None:
        """Answer the Hello in `value` from a node that has connected. Raises ProtocolError."""
        hello = decode_hello(value)
        self._transport, self.run_id, self._version = transport, hello.run_id, hello.newest
        if self._is_too_old():
            raise ProtocolError(f"the node that connects {_TOO_OLD}. {HOW_TO_UPGRADE}")
        nonce, secret = self._env.random_bytes(16), own_secret(self._replication.node.settings)
        challenge = self._handshake.challenge(hello, nonce, secret)
        transport.write(encode_ok(encode_message(challenge)))

    def lost(self, why: str, mismatch: Mismatch | None = None) -> None:
        """Connecting failed, or the other node has closed the connection."""
        # A node answers a wrong password proof by closing the connection.
        if self._parameters and not self.node_id:
            why, mismatch = _OTHER_PASSWORD, Mismatch.PASSWORD
        self._end(why, mismatch)

    def close(self, why: str, mismatch: Mismatch | None = None) -> None:
        """Close the connection from this side."""
        if self._transport is not None:
            self._transport.close()
        self._end(why, mismatch)

    def send(self, message: object) -> None:
        """Send a message."""
        self.write(encode_message(message))

    def ask(self, args: Sequence[bytes], then: Callable[[bytes], None]) -> None:
        """Have the other node run a command; call then() with the reply in RESP, if one arrives."""
        self._on_answer = then
        self.send(Request(_QUESTION, encode_command(args)))

    def write(self, data: bytes) -> None:
        """Send a message that is encoded already."""
        if self._transport is not None and self.is_open:
            self._transport.write(data)

    def unsent_bytes(self) -> int:
        """How many bytes are waiting to be sent."""
        return 0 if self._transport is None else self._transport.unsent_bytes()

    def received(self, data: bytes) -> None:
        """Handle bytes from the other node."""
        if self._parser is not None:
            data = self._answer(self._parser, data)
        messages = self._decoder.feed(data)
        self.heard_ns = self._env.monotonic_ns()
        if not messages:
            self.receiving_ns = self.heard_ns
        for message in messages:
            if not self.is_open:
                return
            self._take(message)
        if self._decoder.error is not None:
            self.close(self._decoder.error)

    # -- private -----------------------------------------------------------------------------------

    def _end(self, why: str, mismatch: Mismatch | None) -> None:
        if self.is_open:
            self.is_open, self.mismatch = False, mismatch
            self._events.left(self, why)

    def _answer(self, parser: FrameReplyParser, data: bytes) -> bytes:
        """Unwrap the Challenge from its reply of the framed protocol; b"" while incomplete."""
        try:
            replies = parser.feed(data)
        except ProtocolError as error:
            self.close(f"{self.address} is not the frame port of a marram server: {error}")
            return b""
        if not replies:
            return b""
        self._parser = None
        if replies[0].status is Status.OK:
            return replies[0].payload
        self.close(f"{self.address} answered: {replies[0].message}")
        return b""

    def _take(self, message: object) -> None:
        if not self.node_id:
            self._shake_hands(message)
        elif self._is_too_old():
            self.close(_TOO_OLD, Mismatch.RELEASE)
        elif not isinstance(message, Response):
            self._events.take(self, message)
        elif message.number == _ASK_RELEASE.number:
            self._check_release(version_in(message.reply))
        elif message.number == _QUESTION and self._on_answer is not None:
            then, self._on_answer = self._on_answer, None
            then(message.reply)
        else:
            self._events.take(self, message)

    def _shake_hands(self, message: object) -> None:
        """Handle a message from a node that is not authenticated yet."""
        match message:
            case Challenge() if self.address and not self._handshake.is_challenged:
                self._challenged(message)
            case Introduction() if not self.address:
                self._introduced(message)
            case Reception() if self._is_introduced:
                self._received(message)
            case Refusal() if self._is_introduced:
                self.close(f"{self.address} answered: {message.text}")
            case _:
                self.close(f"{type(message).__name__} out of place")

    def _challenged(self, challenge: Challenge) -> None:
        self.run_id, self._version = challenge.run_id, challenge.version
        self._handshake.challenged(challenge)
        if self.is_own:
            self.close(f"{self.address} is this node's own address")
        elif self._is_too_old():
            self.close(_TOO_OLD, Mismatch.RELEASE)
        elif bool(challenge.parameters) != bool(self.password):
            self.close(_OTHER_PASSWORD, Mismatch.PASSWORD)
        elif challenge.parameters:
            secrets = self._replication.secrets
            find = secrets.derive if self.is_probe else secrets.find
            find(challenge.parameters, partial(self._derived, challenge.parameters))
        else:
            self._introduce()

    def _derived(self, parameters: bytes, digest: bytes | Exception) -> None:
        if isinstance(digest, Exception):
            self.close(str(digest))
        elif self.is_open:
            self._parameters, self._handshake.digest = parameters, digest
            self._introduce()

    def _introduce(self) -> None:
        member, self._is_introduced = self._member, True
        self._decoder.max_frame_bytes = MAX_FRAME_BYTES  # large messages may follow the Reception
        self.send(
            Introduction(
                self._handshake.proof(),
                member.shard_id,
                member.node_id,
                self._asks_to_join,
                self._replication.address,
            )
        )

    def _introduced(self, message: Introduction) -> None:
        if not self._handshake.accepts(message.proof):
            self.close("wrong password")
            return
        self._decoder.max_frame_bytes = MAX_FRAME_BYTES
        self.node_id, self.shard_id = message.node_id, message.shard_id
        self.announced = message.address
        is_removed, leader = self._events.introduced(self, message)
        if not self.is_open:
            return
        member, proof = self._member, self._handshake.proof()
        self.send(Reception(proof, member.shard_id, member.node_id, is_removed, leader))
        self._ask_for_release()
        self._events.greeted(self)

    def _received(self, message: Reception) -> None:
        if not self._handshake.accepts(message.proof):
            self.close(_OTHER_PASSWORD, Mismatch.PASSWORD)
            return
        self.node_id, self.shard_id = message.node_id, message.shard_id
        if self._parameters:
            self._replication.secrets.accepted(self._parameters, self._handshake.digest)
        self._ask_for_release()
        self._events.received(self, message)

    def _is_too_old(self) -> bool:
        return self._version < OLDEST_MEMBERS_VERSION or self.run_id in self._replication.old_runs

    def _ask_for_release(self) -> None:
        """Ask a node for its release, unless its protocol version shows that it is new enough.

        The connection is used meanwhile, so that a slow answer cannot delay an election.
        """
        # The question makes the other node count this connection as a client's, which CLIENT KILL
        # closes. So a member of this shard is asked on only one of its two connections.
        is_foreign = len({self.shard_id, self._member.shard_id} - {NO_SHARD}) > 1
        if self._version == OLDEST_MEMBERS_VERSION and (self.address or is_foreign):
            self.send(_ASK_RELEASE)

    def _check_release(self, release: str) -> None:
        if is_too_old(release):
            self._replication.old_runs.append(self.run_id)
            text = "the node at %s is refused, because it runs marram %s: %s. %s"
            _logger.error(text, self.place, release, CANNOT_MIX, HOW_TO_UPGRADE)
            self.close(_TOO_OLD, Mismatch.RELEASE)

    def _give_up(self) -> None:
        """Close the connection if the handshake has not finished."""
        if self.is_open and not self.node_id:
            self.close("it did not introduce itself in time")
