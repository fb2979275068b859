"""Authentication: AUTH, HELLO, and the credentials in HTTP and gRPC headers.

If the user "default" needs a password, a new session may only run HELLO, AUTH, QUIT and RESET until
it has logged in. Sessions that are logged in stay so when the password changes.

Every failed login is in ACL LOG. AUTH and HELLO answer it after a delay, which doubles with each
failure of that session. It is the same for a wrong name and a wrong password.

A login that fails never becomes "default": if that user needs no password, a session whose login
has failed is logged out, because its client may have sent commands behind the login.

Not here: the users and their password digests (users.py), and how fast an address may try new
credentials (guesses.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha256
from typing import Final

from marram.foundation.protocol.replies import ErrorReply, Reply
from marram.server.node.access.rights import Denied, User
from marram.server.node.clients import Settle
from marram.server.node.deferred import Answer, Deferred
from marram.server.node.features.guesses import Attempt, Guesses
from marram.server.node.features.users import Users
from marram.server.node.loop import Loop
from marram.server.node.session import Session

WRONG: Final = "WRONGPASS invalid username-password pair or user is disabled."
CATCHING_UP: Final = (
    "CLUSTERDOWN this node cannot check this login, because it is catching up or its shard was "
    "removed: ask another node or shard"
)
"""The login error of a node that may not have the newest users; see Users.may_be_outdated().

After WRONGPASS a client would give up, although another node may accept its login.
"""
TOO_MANY: Final = (
    "TRYAGAIN this login was not checked, because too many from this address have failed: try "
    "again in a few seconds"
)

_FIRST_DELAY_S: Final = 0.1  # doubles with every failure of a session
_MAX_DELAY_S: Final = 3.0


class Login:
    """A name and a password from a client. address: the client's, as "host:port"."""

    __slots__ = ("attempt", "name", "password")

    def __init__(self, address: str, name: bytes, password: bytes) -> None:
        self.name: bytes = name
        self.password: bytes = password
        digest = sha256(b"%d %s%s" % (len(name), name, password)).digest()
        self.attempt: Attempt = address.rpartition(":")[0], digest


class Logins:
    """Checks logins for the node."""

    def __init__(
        self, users: Users, loop: Loop, settle: Settle, monotonic_ns: Callable[[], int]
    ) -> None:
        self.guesses: Guesses = Guesses(loop, monotonic_ns)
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

    def must_wait(self, login: Login) -> bool:
        """Whether find() must not be called yet, but only in the turn that guesses.wait() gives."""
        if not self.guesses.must_wait(login.attempt):
            return False
        user = self._user_of(login)
        return user is None or user.needs_password or not user.is_on

    def find(self, login: Login) -> User | None:
        """Return the user with these credentials; or None, and then the caller must refuse()."""
        if self._users.may_be_deleted(login.name):
            return None
        user = self._user_of(login)
        if user is None or not user.accepts(login.password):
            self.guesses.failed(login.attempt)
            return None
        # Any password fits a user that needs none, so these could push all others out of the table.
        if user.needs_password:
            self.guesses.accepted(login.attempt)
        return user

    def refuse(self, session: Session, name: bytes) -> None:
        """Record a failed login in ACL LOG, whatever the session's protocol."""
        self._users.note(session, Denied("auth", b"AUTH"), name.decode("utf-8", "backslashreplace"))

    def check(
        self, session: Session, name: bytes, password: bytes, answer: Callable[[], Reply]
    ) -> Answer:
        """Log in and return answer(). The reply is deferred if the login is wrong, or must wait."""
        login, deferred = Login(session.address, name, password), Deferred()

        def judge() -> bool:
            user = self.find(login)
            if user is None:
                self.refuse(session, name)
                is_behind = self._users.may_be_outdated(name)
                self._fail(session, deferred, CATCHING_UP if is_behind else WRONG)
            else:
                self.accept(session, user)
            return user is not None

        def in_turn() -> None:
            if judge():
                self._settle(deferred, answer())

        if not self.must_wait(login):
            return answer() if judge() else deferred
        if not self.guesses.wait(login.attempt, in_turn):
            self._fail(session, deferred, TOO_MANY)
        return deferred

    # -- private -----------------------------------------------------------------------------------

    def _user_of(self, login: Login) -> User | None:
        return self._users.get(login.name.decode("utf-8", "surrogateescape"))

    def _fail(self, session: Session, deferred: Deferred, error: str) -> None:
        """Answer a login with an error, after the session's delay."""
        if session.user is self._users.default and not self.required:
            session.log_out(session.user)
        delay_s = min(_FIRST_DELAY_S * 2**session.failed_logins, _MAX_DELAY_S)
        session.failed_logins = min(session.failed_logins + 1, 16)
        self._loop.call_later(delay_s, lambda: self._settle(deferred, ErrorReply(error)))
