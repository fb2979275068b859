"""A cache of the secrets by which this server authenticates to others.

Each server has its own salt, so the password gives another secret for each. Deriving one takes
50 ms, which a failover cannot spare, so it is done once.

A cached secret is still used after the password has changed. So servers whose passwords are changed
one after the other can still connect to each other.

Not here: the password (node/settings.py); the proofs (replication/credentials.py).
Threading: the thread that owns the node; secrets are derived in the given Work.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.server.node.passwords import derive_secret
from marram.server.node.settings import Settings
from marram.server.node.work import Work

_KEPT_MAX: Final = 64  # servers whose secrets are kept


class Secrets:
    """The derived secrets, by the parameters of the other server's Challenge."""

    def __init__(self, settings: Settings, work: Work) -> None:
        self._settings = settings
        self._work = work
        self._known: dict[bytes, bytes] = {}

    def derive(self, parameters: bytes, then: Callable[[bytes | Exception], None]) -> None:
        """Call then() with the secret or an error; at once if the secret is cached."""
        known = self._known.get(parameters)
        if known is not None:
            then(known)
            return

        password = self._settings.replication.password

        def on_done(outcome: bytes | Exception) -> None:
            if not isinstance(outcome, Exception):
                if len(self._known) >= _KEPT_MAX:
                    self._known.clear()
                self._known[parameters] = outcome
            then(outcome)

        self._work.do(lambda: derive_secret(password, parameters), on_done)
