"""Makes the clients of Redis Sentinel leave a former leader.

They do not follow MOVED. Some ask for the leader whenever they connect, so a former leader
disconnects its clients (membership.py). The others connect to the same address again:

* Jedis, node-redis and ioredis's failover detector wait for an event from a sentinel. So each node
  publishes one to its own subscribers when it knows a new leader.
* redis-py 8 retries a command at the same address, and then keeps that connection. So a node that
  does not lead closes it after the refusal, and the client's next command asks for the leader.

Not here: the command SENTINEL (control/cluster.py).
Threading: the thread that owns the node.
"""

from __future__ import annotations

from marram.server.node.pipeline import Pipeline
from marram.server.node.session import Session


class Sentinel:
    """What a node does unasked for the clients of Sentinel."""

    def __init__(self, node: Pipeline) -> None:
        self._node = node
        self._announced = ""

    def announce(self, leader: str) -> None:
        """Publish Sentinel's events if the leader is a new one. leader: "host:port", or ""."""
        if leader in ("", self._announced):
            return
        former, self._announced = self._announced or leader, leader
        old, new = _as_words(former), _as_words(leader)
        for channel, text in (
            (b"+switch-master", f"mymaster {old} {new}"),
            (b"+slave", f"slave {former} {old} @ mymaster {new}"),  # for node-redis
        ):
            # An application that subscribes to `*` expects only its own messages.
            self._node.channels.deliver(channel, text.encode(), 0, wildcards=False)

    def refused(self, session: Session) -> None:
        """This node has refused a command because it does not lead."""
        if session.lib_name.startswith(b"redis-py") and not session.is_readonly:
            self._node.loop.call_later(0, session.close)  # first answer the rest of a pipeline


def _as_words(address: str) -> str:
    host, _, port = address.rpartition(":")
    return f"{host.strip('[]')} {port}"
