"""Opens TCP connections, and describes their errors.

A name may have several addresses, of which some are silent. Each gets its share of the timeout, and
the one that has answered last is tried first.

Not here: TLS (tls.py).
Threading: any thread.
"""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final

from marram.api.recipes.coroutines import countdown
from marram.foundation.env.descriptors import fill_standard
from marram.foundation.env.forks import keep_from_children
from marram.foundation.env.tcp import set_options

USUAL_TIMEOUT_S: Final = 10.0
"""If a handle has no timeout, this one limits its search for a server that answers."""
_VANISHED_S: Final = 30.0
_PROBE_MAX_S: Final = 120  # firewalls forget a connection after as little as four idle minutes
_LEAST_SHARE_S: Final = 1.0

Address = tuple[socket.AddressFamily, socket.SocketKind, int, str, Any]
"""An item of socket.getaddrinfo()."""

# For each name with several IP addresses, this has the address that answered last.
_answered: Final[dict[str, str]] = {}


class Dialing:
    """The attempts to connect to one name, for a thread or an event loop.

    error: the error of the last attempt that has failed.
    """

    def __init__(self, host: str, addresses: Sequence[Address], timeout_s: float | None) -> None:
        self.error = OSError(f"{host} has no address")
        self._host = host
        self._addresses = sorted(addresses, key=lambda each: each[4][0] != _answered.get(host))
        self._timeout_s = timeout_s

    def __iter__(self) -> Iterator[tuple[Address, float]]:
        """Yield each address, and how long to wait for it. A quick refusal leaves more time."""
        whole_s = self._timeout_s or _VANISHED_S
        time_left = countdown(whole_s)
        for at, address in enumerate(self._addresses):
            share_s = time_left() / (len(self._addresses) - at)
            yield address, max(share_s, min(whole_s, _LEAST_SHARE_S))

    @contextmanager
    def attempt(self, address: Address) -> Iterator[ExitStack]:
        """Wrap one attempt to connect, and yield an ExitStack that is unwound only on failure.

        An OSError is suppressed, and stored in `error`.
        """
        try:
            with ExitStack() as on_failure:
                yield on_failure
                on_failure.pop_all()
        except OSError as error:
            self.error = error
        else:
            if len(self._addresses) > 1:
                _answered[self._host] = address[4][0]


def new_socket(address: Address) -> socket.socket:
    """Return a socket that can connect to an address. Raises OSError."""
    fill_standard()
    return keep_from_children(socket.socket(*address[:3]))


def connected(
    host: str, port: int, timeout_s: float | None, dial_s: float | None = None
) -> socket.socket:
    """Open a blocking connection. Raises OSError.

    dial_s: a shorter time limit for the connect itself; None to use timeout_s.
    """
    addresses = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    dialing = Dialing(host, addresses, dial_s or timeout_s)
    try:
        for address, share_s in dialing:
            with dialing.attempt(address) as on_failure:
                sock = on_failure.enter_context(new_socket(address))
                sock.settimeout(share_s)
                sock.connect(address[4])
                sock.settimeout(timeout_s)
                start_probes(sock, timeout_s)
                return sock
        raise dialing.error
    finally:
        # Break the cycle through the traceback, which would keep all the callers' objects.
        del dialing.error


def vanished_after_s(timeout_s: float | None) -> float:
    """Return how many seconds a server's host may send no packet before it counts as down."""
    return max(_VANISHED_S, timeout_s or 0)


def start_probes(sock: socket.socket, timeout_s: float | None) -> None:
    """Turn on TCP keepalive, so that an idle connection ends if its server's host is down."""
    set_options(sock, probe_s=int(min(_PROBE_MAX_S, vanished_after_s(timeout_s) / 2)))


def reason(error: BaseException) -> str:
    """Describe a connection error in a few words."""
    if isinstance(error, TimeoutError):
        return "no answer in time"
    return (error.strerror if isinstance(error, OSError) else None) or str(error)
