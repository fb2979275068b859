"""Makes clients that do not follow MOVED leave a node that cannot serve them.

Those are the clients of Redis Sentinel, and plain clients behind a proxy. Some ask for the leader
whenever they connect, so a former leader disconnects its clients (membership.py). The others
connect to the same address again:

* Jedis, Lettuce, node-redis and ioredis's failover detector wait for an event from a sentinel. So
  each node publishes one to its own subscribers when it knows a new leader.
* redis-py 8 retries a command at the same address, and then keeps that connection. So a node that
  does not lead closes it after the refusal, and the client's next command asks for the leader.

Rule close-instead-of-redirect: in the cluster mode `disabled`, a client of Redis gets no error that
means "ask another node". Its connection ends in place of that error, after the earlier replies, and
no later request of it runs. Programs reconnect after a close, but many end at any error reply, even
at READONLY. The RESP listener asks withholds() about each error, however its command has run.
OUTCOMEUNKNOWN is still sent, because a client would repeat a write that may have happened.

Not here: the command SENTINEL (control/cluster.py); which commands are refused (routing.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

import logging
from typing import Final

from marram.foundation.env.host_port import split_address
from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.clients import NOT_RUN
from marram.server.node.features.logins import CATCHING_UP
from marram.server.node.session import Session
from marram.server.node.state import CLOSED
from marram.server.node.units.scripts import STOPPING
from marram.server.node.units.transactions import exec_abort
from marram.server.raft.membership import Membership

_logger = logging.getLogger("marram.server.node")

_NOT_LEADING: Final = ("MOVED ", "CLUSTERDOWN ", "READONLY ", "MASTERDOWN ", "MISCONF ")
"""The error codes of a node that does not lead, or whose store has failed.

At a working leader the same codes have causes that reconnecting does not cure, such as a full disk
or a script's own error reply.
"""
_INTERRUPTED: Final = (NOT_RUN, CATCHING_UP, CLOSED, f"ERR {STOPPING}")
"""The errors that reconnecting cures, whatever this node's role is now."""
_LOG_EVERY_NS: Final = 10 * 10**9
# Many healthy clients ask for the slot map only to find out what kind of server this is.
_NOTE_MAP_EVERY_NS: Final = 600 * 10**9


class Sentinel:
    """Publishes Sentinel events and closes connections, so that clients find the new leader."""

    def __init__(self, membership: Membership) -> None:
        self._membership = membership
        self._node = membership.replication.node
        self._announced = ""
        self._withheld = 0
        self._next_log_ns = self._next_note_ns = 0

    def announce(self, leader: str) -> None:
        """Publish Sentinel's events if the leader is a new one. leader: "host:port", or ""."""
        if leader in ("", self._announced):
            return
        former, self._announced = self._announced or leader, leader
        old, new = _as_words(former), _as_words(leader)
        # Lettuce subscribes to `*` to get these events, but an application that subscribes to `*`
        # expects only its own messages. So wildcards match only in the mode `disabled`.
        wildcards = self._membership.shard.hides_cluster
        for channel, text in (
            (b"+switch-master", f"mymaster {old} {new}"),
            (b"+slave", f"slave {former} {old} @ mymaster {new}"),  # for node-redis
        ):
            self._node.channels.deliver(channel, text.encode(), 0, wildcards=wildcards)

    def refused(self, session: Session) -> None:
        """Disconnect a redis-py client whose command was refused because this is not the leader."""
        if session.lib_name.startswith(b"redis-py") and not session.is_readonly:
            # Close later, so that the rest of the client's pipeline is answered first.
            self._node.loop.call_later(0, session.close)

    def withholds(self, session: Session, error: ErrorReply) -> bool:
        """Whether rule close-instead-of-redirect applies to an error. If so, the log says why."""
        if self._node.router.shows_cluster(session):
            return False
        cause = error.text.removeprefix(exec_abort(""))
        serves = self._membership.leads and self._node.store.failure is None
        if not cause.startswith(_INTERRUPTED if serves else _INTERRUPTED + _NOT_LEADING):
            return False
        self._log_withheld(session, cause)
        return True

    def note_hidden_map(self, session: Session) -> None:
        """Log how a client that was refused the slot map gets it. Redis's error cannot say that."""
        now_ns = self._node.env.monotonic_ns()
        if now_ns >= self._next_note_ns:
            self._next_note_ns = now_ns + _NOTE_MAP_EVERY_NS
            _logger.warning(
                "the client at %s has asked for Redis Cluster, but the cluster mode is disabled. "
                "If it cannot use Sentinel or a proxy, restart the nodes with --cluster-mode "
                "compatible, one at a time",
                session.address,
            )

    def _log_withheld(self, session: Session, cause: str) -> None:
        self._withheld += 1
        now_ns = self._node.env.monotonic_ns()
        if now_ns >= self._next_log_ns:
            self._next_log_ns = now_ns + _LOG_EVERY_NS
            _logger.warning(
                "disconnected the client at %s (%d so far), because the cluster mode is disabled "
                "and this node cannot serve it: %.200s. Clients must find the leader by Sentinel "
                "or by a proxy. Clients that follow redirects need --cluster-mode compatible",
                session.address,
                self._withheld,
                cause,
            )


def _as_words(address: str) -> str:
    host, port = split_address(address)
    return f"{host} {port}"
