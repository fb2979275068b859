"""Patience: how long a call waits on a connection that is silent.

A call that waits checks its connection every CHECK_S, and gives it up for one of three reasons:

* Nothing has arrived for the whole timeout. The time in which a long request is still flowing to
  the server does not count.
* The server's host has ignored all packets for half a minute. That also ends a call without limit.
* Another node leads the shard. After _ASK_AFTER_S of silence, a thread does a handshake with each
  of the other nodes. A leader answers a handshake only while a majority confirms it, so a slow call
  at a living leader is never given up early.

A parked call is one that waits at the server on purpose, for example for a job. In a cluster it is
parked for at most PARK_MS, so the thread starts that much later, and never for an idle worker.

The thread also starts if a call has failed over from one standalone server to another, and the
handshake there gets no answer. In that case only a primary's answer ends the wait; a handle that
has no server yet takes a replica after _ASK_LATER_S, or after half of a short timeout. So a silent
address neither hides the primary from a write, nor sends a read to a replica early.

Not here: whether the call is then sent again (router.py).
Threading: as its connection. The thread that asks changes only single references of the Route.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from marram.api.client.leader import Route, Successor, Topology
from marram.api.client.refusals import Redirected
from marram.api.client.target import Target
from marram.api.client.tcp import vanished_after_s
from marram.errors import Error
from marram.foundation.env import posix_env
from marram.foundation.env.tcp import delivery

CHECK_S: Final = 0.25
PARK_MS: Final = 2000
_ASK_AFTER_S: Final = 0.5
_ASK_LATER_S: Final = _ASK_AFTER_S + PARK_MS / 1000
_ASK_AGAIN_S: Final = 0.5
_CHECK_WHILE_ASKING_S: Final = 0.05
# After this time, another thread may start asking the other nodes for a leader. The first thread
# may hang in a name lookup, or be lost in a fork.
_ASKING_MAX_NS: Final = 10 * 10**9

Greet = Callable[[Target, bool], Topology | None]
"""The type of greet() in connection.py, which does a handshake and returns the server's topology.

It raises Redirected for a node that does not lead. If its second argument is true, it also raises
ReadOnly for a standalone replica.
"""


class Patience:
    """Decides when to give up on a silent connection.

    route: the shard that the server is believed to lead; None to ask no other node.
    is_parked: whether the calls on this connection may wait at the server. The caller sets it.
    """

    def __init__(
        self, sock: socket.socket, address: str, route: Route | None, greet: Greet
    ) -> None:
        self.is_parked = False
        self._socket = sock
        self._address = address
        self._route = route
        self._greet = greet
        # This is the server's node id. It is b"" during the handshake, when any leader may take
        # this server's place.
        self._member = b""
        self._flowed_ns = -inf

    def meet(self, topology: Topology | None) -> None:
        """Record that the handshake has ended.

        From now on, a call is given up early only for a new leader of this server's shard.
        """
        self._member = b"" if topology is None else topology.member
        route = self._route
        if route is not None and route.target.address == self._address:
            route.standalone_at = self._address if topology is None else ""
        if not self._member:
            self._route = None

    def note_flow(self) -> None:
        """Record that the server has taken more of a request."""
        self._flowed_ns = posix_env().monotonic_ns()

    def check(self, silent_s: float, timeout_s: float | None, extra_s: float = 0) -> float:
        """Return the seconds until the next check, or raise TimeoutError to give the call up.

        silent_s: for how long nothing has arrived.
        extra_s: how much longer than timeout_s the server may take; inf for no limit.
        """
        is_flowing, unanswered_s = delivery(self._socket)
        if is_flowing:
            self.note_flow()
        now_ns = posix_env().monotonic_ns()
        silent_s = min(silent_s, (now_ns - self._flowed_ns) / 1e9)
        left_s = inf if timeout_s is None else timeout_s + extra_s - silent_s
        # A call without a time limit, such as a backup or a compaction, continues at a former
        # leader. So a new leader is no reason to give it up.
        route = self._route if extra_s < inf else None
        is_replaced = route is not None and self._is_replaced(route, now_ns, silent_s)
        if left_s <= 0 or is_replaced or unanswered_s > vanished_after_s(timeout_s):
            raise TimeoutError(errno.ETIMEDOUT, "no answer in time")
        if route is None or not self._is_time_to_ask(route, silent_s):
            return min(left_s, CHECK_S)
        # However short the timeout is, the first request looks only for a primary.
        later_s = min(_ASK_LATER_S, max((timeout_s or inf) / 2, _ASK_AFTER_S + CHECK_S))
        needs_primary = bool(route.standalone_at) or (route.topology is None and silent_s < later_s)
        ask = partial(self._ask, route, needs_primary=needs_primary)
        # Ask often at first, while an election is likely to end. The pause grows with the silence,
        # so a call that is merely slow causes few requests.
        ask_in_background(route, ask, min(silent_s / 5, _ASK_AGAIN_S))
        return min(left_s, _CHECK_WHILE_ASKING_S)

    def _is_replaced(self, route: Route, now_ns: int, silent_s: float) -> bool:
        found = None if route.standalone_at == self._address else route.successor
        if found is None or found.of != self._address or now_ns - found.at_ns >= silent_s * 1e9:
            return False
        # Check the node id: another connection may have found this same server under another name.
        return self._yields_to(found.topology)

    def _yields_to(self, topology: Topology | None) -> bool:
        """Return whether the leader that has reported `topology` can replace this server."""
        return not self._member or (topology is not None and topology.has_peer(self._member))

    def _is_time_to_ask(self, route: Route, silent_s: float) -> bool:
        # Wait longer for the handle's first address, because any other server could take this one's
        # place, even a replica with older data.
        fallback = route.target.fallback
        has_failed_over = fallback is not None and fallback.failed
        is_first = not (self._member or route.topology or route.standalone_at or has_failed_over)
        after_s = _ASK_LATER_S if self.is_parked or is_first else _ASK_AFTER_S
        return silent_s >= after_s and route.may_pass_over(self._address)

    def _ask(self, route: Route, *, needs_primary: bool) -> None:
        """Do a handshake with the other nodes, until one leads, or names this server as leader."""
        for target in route.others(self._address):
            try:
                topology = self._greet(target, needs_primary)
            except Redirected as error:
                if error.address == self._address:
                    break
                if error.address is not None:
                    route.learn([route.at(error.address)])
            except Error:
                pass
            else:
                if self._yields_to(topology):
                    now_ns = posix_env().monotonic_ns()
                    route.successor = Successor(target, topology, self._address, now_ns)
                    route.note_failure(self._address)
                    route.target = target
                    break


def ask_in_background(route: Route, ask: Callable[[], None], pause_s: float = _ASK_AGAIN_S) -> None:
    """Run ask() on a thread, unless the shard's nodes are being asked, or have just been.

    pause_s: how long after the thread's end no other may start for this route.
    """
    env = posix_env()

    def run() -> None:
        ask()
        route.next_ask_ns = env.monotonic_ns() + int(pause_s * 1e9)

    if env.monotonic_ns() >= route.next_ask_ns:
        route.next_ask_ns = env.monotonic_ns() + _ASKING_MAX_NS
        # If no thread can be started, the call simply waits for its timeout.
        with suppress(RuntimeError):
            env.start("marram-find-leader", run)
