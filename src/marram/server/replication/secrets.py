"""A cache of the secrets by which this server authenticates to others.

Each server has its own salt, so the password gives another secret for each. Deriving one takes
50 ms, which a failover cannot spare, so it is done once.

A secret that a server has accepted is still used for it after the password here has changed. So
servers whose passwords are changed one after the other can still connect to each other. A secret
that was never accepted is not: correcting a wrong password takes effect at the next attempt.

Not here: the password (node/settings.py); the proofs (replication/credentials.py).
Threading: the thread that owns the node; secrets are derived in the given Work.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, TypeVar

from marram.server.node.access.passwords import derive_secret
from marram.server.node.settings import Settings
from marram.server.node.work import Work

# Each cache keeps at most this many secrets.
_KEPT_MAX: Final = 64

K = TypeVar("K")


class Secrets:
    """The derived secrets, by the parameters of the other server's Challenge."""

    def __init__(self, settings: Settings, work: Work) -> None:
        self._settings = settings
        self._work = work
        self._derived: dict[tuple[bytes, bytes], bytes] = {}  # by (password, parameters)
        self._accepted: dict[bytes, bytes] = {}

    def find(self, parameters: bytes, then: Callable[[bytes | Exception], None]) -> None:
        """Like derive(), but prefer the secret that this other server has accepted before."""
        if parameters in self._accepted:
            then(self._accepted[parameters])
        else:
            self.derive(parameters, then)

    def derive(self, parameters: bytes, then: Callable[[bytes | Exception], None]) -> None:
        """Call then() with the present password's secret or an error; at once if it is cached."""
        password = self._settings.replication.password
        known = self._derived.get((password, parameters))
        if known is not None:
            then(known)
            return

        def on_done(outcome: bytes | Exception) -> None:
            if not isinstance(outcome, Exception):
                _keep(self._derived, (password, parameters), outcome)
            then(outcome)

        self._work.do(lambda: derive_secret(password, parameters), on_done)

    def accepted(self, parameters: bytes, secret: bytes) -> None:
        """Record that the server with these parameters has accepted the secret."""
        _keep(self._accepted, parameters, secret)


def _keep(cache: dict[K, bytes], key: K, secret: bytes) -> None:
    if len(cache) >= _KEPT_MAX:
        cache.clear()
    cache[key] = secret
