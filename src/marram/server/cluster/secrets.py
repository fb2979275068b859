"""What the password comes to with the parameters of other servers.

Owns the derived secrets, so that each is worked out once: it takes 50 ms, and a failover has no
time for that. Not the password, which is the settings', nor what is proved
(replication/credentials.py).

A secret that is known goes on counting when the password changes: servers whose password is changed
one after the other still meet.

Threading: the thread that owns the node; jobs in the Work it was given.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.server.node.passwords import derive_secret
from marram.server.node.settings import Settings
from marram.server.node.work import Work

_KEPT_MAX: Final = 64  # servers whose secrets are kept


class Secrets:
    """By parameters; see messages.Challenge."""

    def __init__(self, settings: Settings, work: Work) -> None:
        self._settings = settings
        self._work = work
        self._known: dict[bytes, bytes] = {}

    def derive(self, parameters: bytes, then: Callable[[bytes | Exception], None]) -> None:
        """then(the secret, or why there is none), at once where it is known."""
        known = self._known.get(parameters)
        if known is not None:
            then(known)
            return

        password = self._settings.replication.password

        def told(outcome: bytes | Exception) -> None:
            if not isinstance(outcome, Exception):
                if len(self._known) >= _KEPT_MAX:
                    self._known.clear()
                self._known[parameters] = outcome
            then(outcome)

        self._work.do(lambda: derive_secret(password, parameters), told)
