"""Logging in: AUTH and HELLO, HTTP's and gRPC's headers.

Owns its outcome, and its delay after failures; who there is, and what is kept of a password, is
users.py's.

A1  where "default" needs a password, a new session may run nothing but HELLO, AUTH, QUIT and RESET
    until it gave one; sessions that were logged in stay so when it changes.
A2  a wrong name costs the same as a wrong password, and each further failure of a session costs it
    more time. It costs nobody else any: a right password lets in at once.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.deferred import Deferred
from marram.server.node.loop import Loop
from marram.server.node.rights import Denied, User
from marram.server.node.session import Session
from marram.server.node.users import Users

WRONG: Final = "WRONGPASS invalid username-password pair or user is disabled."

_FIRST_DELAY_S: Final = 0.1  # doubles with every failure of a session
_MAX_DELAY_S: Final = 3.0

Settle = Callable[[Deferred, Any], None]


class Logins:
    """Checks logins for the node."""

    def __init__(self, users: Users, loop: Loop, settle: Settle) -> None:
        self._users = users
        self._loop = loop
        self._settle = settle

    @property
    def required(self) -> bool:
        """Whether new sessions have to log in."""
        default = self._users.default
        return default.needs_password or not default.is_on

    def accept(self, session: Session, user: User | None = None) -> None:
        """Let a session in. user: as whom; None: as "default"."""
        session.authenticated = True
        session.failed_logins = 0
        session.user = user or self._users.default
        session.update()
        if session.on_authenticated is not None:
            session.on_authenticated()

    def find(self, name: bytes, password: bytes) -> User | None:
        """The user who may log in so."""
        user = self._users.get(name.decode("utf-8", "surrogateescape"))
        return user if user is not None and user.accepts(password) else None

    def check(
        self, session: Session, name: bytes, password: bytes, answer: Callable[[], Any]
    ) -> Any:
        """answer() if name and password are right, else an error after a while (A2)."""
        user = self.find(name, password)
        if user is not None:
            self.accept(session, user)
            return answer()
        shown = name.decode("utf-8", "backslashreplace")
        self._users.note(session, Denied("auth", b"AUTH"), shown)
        deferred = Deferred()
        delay_s = min(_FIRST_DELAY_S * 2**session.failed_logins, _MAX_DELAY_S)
        session.failed_logins = min(session.failed_logins + 1, 16)
        self._loop.call_later(delay_s, lambda: self._settle(deferred, ErrorReply(WRONG)))
        return deferred
