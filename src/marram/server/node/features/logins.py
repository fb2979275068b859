"""Authentication: AUTH, HELLO, and the credentials in HTTP and gRPC headers.

If the user "default" needs a password, a new session may only run HELLO, AUTH, QUIT and RESET until
it has logged in. Sessions that are logged in stay so when the password changes.

Every failed login is in ACL LOG. AUTH and HELLO answer it after a delay, which doubles with each
failure of that session. It is the same for a wrong name and a wrong password. Other sessions are
not slowed down, and a correct password is accepted at once.

Not here: the users and their password digests (users.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.access.rights import Denied, User
from marram.server.node.clients import Settle
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.users import Users
from marram.server.node.loop import Loop
from marram.server.node.session import Session

WRONG: Final = "WRONGPASS invalid username-password pair or user is disabled."
CATCHING_UP: Final = (
    "CLUSTERDOWN this node does not know this login, but has yet to catch up with a leader: ask "
    "another node"
)
"""The login error of a node that may not have the newest users yet.

After WRONGPASS a client would give up, although the leader may accept its login.
"""

_FIRST_DELAY_S: Final = 0.1  # doubles with every failure of a session
_MAX_DELAY_S: Final = 3.0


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
        """Log a session in as `user`, or as "default" if that is None."""
        session.log_in(user or self._users.default)
        session.failed_logins = 0
        if session.on_authenticated is not None:
            session.on_authenticated()

    def find(self, name: bytes, password: bytes) -> User | None:
        """Return the user with these credentials; or None, and then the caller must refuse()."""
        user = self._users.get(name.decode("utf-8", "surrogateescape"))
        return user if user is not None and user.accepts(password) else None

    def refuse(self, session: Session, name: bytes) -> None:
        """Record a failed login in ACL LOG, whatever the session's protocol."""
        self._users.note(session, Denied("auth", b"AUTH"), name.decode("utf-8", "backslashreplace"))

    def check(
        self, session: Session, name: bytes, password: bytes, answer: Callable[[], Reply]
    ) -> Answer:
        """Log in and return answer(). For wrong credentials, return a deferred error."""
        user = self.find(name, password)
        if user is not None:
            self.accept(session, user)
            return answer()
        self.refuse(session, name)
        deferred = Deferred()
        delay_s = min(_FIRST_DELAY_S * 2**session.failed_logins, _MAX_DELAY_S)
        session.failed_logins = min(session.failed_logins + 1, 16)
        error = ErrorReply(CATCHING_UP if self._users.may_be_outdated(name) else WRONG)
        self._loop.call_later(delay_s, lambda: self._settle(deferred, error))
        return deferred
