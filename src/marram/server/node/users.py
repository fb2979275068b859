"""The users, and what was refused to them.

Owns who there is, where users are kept, and ACL LOG; what a user may do is server/node/rights.py's,
who is logged in as whom a session's own business.

U1  users are a row in the store (coding/batch.py OWN_KEYSPACE): they are as durable as data, every
    replica has them, and a failover forgets none. With a users file they are what the file says;
    changes count until the server stops, or ACL SAVE writes them there.
U2  "default" is always there. Who does not log in is it, if it needs no password.
U3  of a password a digest is kept, here and in the store.
U4  the password that a server was given (--password, requirepass) is that server's: the row says
    which one of "default" is its writer's, and others that have one of their own keep theirs.

Threading: the thread that owns the node.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from marram.commands.context import Refusal
from marram.commands.spec import CommandError
from marram.errors import InvalidArgument
from marram.foundation.coding.batch import OWN_KEYSPACE, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.env.layout import put_in_place, write_new
from marram.server.node.rights import EVERYTHING, Denied, RuleError, User, read_user

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.session import Session

DEFAULT: Final = "default"
_ROW: Final = b"users"
_OWN: Final = "0" * 64
"""Stands in the row before the digest of its writer's own password (U4); no password has it."""
_GROUPED_MS: Final = 60_000
"""Refusals that are alike count as one entry of ACL LOG while they are no further apart."""

NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    "via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    "configuration file set) in order to store users in the Redis configuration."
)


class Users:
    """Everybody who may log in."""

    def __init__(self, node: Node, path: str) -> None:
        """path: of the users file, absolute; "" for none (U1). Raises InvalidArgument: it cannot
        be read.
        """
        self.log: deque[Refusal] = deque(maxlen=node.settings.acl_log_entries)
        self._node = node
        self._path = path
        self._find = node.rows.lookup
        self._by_name: dict[str, User] = {}
        self._seen = b""  # what the store's row held
        self._own = ""  # the digest of this server's password (U4)
        self._default = User(DEFAULT).set(EVERYTHING, self._find)  # while nothing says otherwise
        self.member: User = User("(member)").set(EVERYTHING, self._find)
        """A member of another group, which asks this one: no user can have that name."""
        self.load()

    def __iter__(self) -> Iterator[User]:
        return iter([self._by_name[name] for name in sorted(self._by_name)])

    @property
    def default(self) -> User:
        """Who a client is that does not log in."""
        return self._by_name[DEFAULT]

    def is_open_to_all(self, default: User | None = None) -> bool:
        """Whether whoever comes may do everything; default: if that were the user "default"."""
        found = default or self.default
        return found.is_on and not found.needs_password and found.is_free

    def get(self, name: str) -> User | None:
        """The user of that name."""
        return self._by_name.get(name)

    def has(self, name: bytes) -> bool:
        """Whether there is one of that name."""
        return name.decode("utf-8", "surrogateescape") in self._by_name

    def load(self) -> None:
        """Read them anew, from the file or the store. Raises InvalidArgument; nothing changed."""
        users = self._from_file() if self._path else self._from_store()
        users.setdefault(DEFAULT, self._default)
        self._become(users)

    def reload(self) -> None:
        """ACL LOAD. Raises CommandError: there is no file, or it is wrong; nothing changed."""
        if not self._path:
            raise CommandError(NO_FILE)
        try:
            self._check_links(self._from_file().get(DEFAULT, self._default))
            self.load()
        except InvalidArgument as error:
            raise CommandError(f"ERR {error}") from None

    def save(self) -> None:
        """Write the users file. Raises CommandError."""
        if not self._path:
            raise CommandError(NO_FILE)
        env, (directory, _, name) = self._node.env, self._path.rpartition("/")
        try:
            write_new(env, f"{self._path}.new", lambda _: _text(self._by_name))
            put_in_place(env, directory, f"{name}.new", name)
        except OSError as error:
            raise CommandError(f"ERR users_file {self._path}: {error.strerror}") from None

    def set_default_password(self, digest: str) -> None:
        """What "default" logs in with from now on; "": with nothing."""
        self._own = digest
        rules = ["resetpass", f"#{digest}"] if digest else ["nopass"]
        self._default = self._default.set(rules, self._find)
        if DEFAULT in self._by_name:
            self._become({**self._by_name, DEFAULT: self.default.set(rules, self._find)})

    def change(self, name: str, rules: Sequence[str]) -> None:
        """Make or change a user. Raises CommandError: nothing was changed."""
        user = self._by_name.get(name) or User(name)
        try:
            user = user.set(rules, self._find)
        except RuleError as error:
            raise CommandError(f"ERR {error}") from None
        self._check_kept(user)
        self._check_links(user)
        self._keep({**self._by_name, name: user})

    def _check_links(self, user: User) -> None:
        """Raises CommandError: replicas and members could not come back any more."""
        replication = self._node.replication
        if self._node.settings.password is not None or user.name != DEFAULT:
            return
        has_links = replication.membership is not None or bool(replication.replica_connections)
        if has_links and self.is_open_to_all() and not self.is_open_to_all(user):
            raise CommandError(
                "ERR replicas and members prove themselves by a password, and there is none: first "
                "CONFIG SET requirepass on each server"
            )

    def _check_kept(self, user: User) -> None:
        """Raises CommandError: it could not be read again from where it is kept."""
        lines = str(user).splitlines()
        with suppress(RuleError):
            if len(lines) == 1 and str(read_user(lines[0], self._find)) == lines[0]:
                return
        raise CommandError("ERR Error in ACL SETUSER: a rule has blanks or brackets in odd places")

    def remove(self, names: Sequence[str]) -> int:
        """Remove users, and end their sessions; how many there were. Raises CommandError."""
        if DEFAULT in names:
            raise CommandError("ERR The 'default' user cannot be removed")
        gone = {name for name in names if name in self._by_name}
        if gone:
            self._keep({name: user for name, user in self._by_name.items() if name not in gone})
        return len(gone)

    def look(self) -> None:
        """Every 100 ms: see whether a replica was sent other users, or a change was undone."""
        if not self._path and self._row() != self._seen:
            self.load()

    def note(self, session: Session, denied: Denied, username: str) -> None:
        """Something was refused."""
        context = "toplevel" if session.queue is None else "multi"
        context = context if session.id else "lua"
        now_ms, client = self._node.now_ms, session.describe(self._node.now_ms)
        for entry in self.log:
            if (entry.reason, entry.context, entry.object, entry.username) == (
                denied.kind, context, denied.name, username
            ) and now_ms - entry.at_ms <= _GROUPED_MS:  # fmt: skip
                entry.count += 1
                entry.at_ms, entry.client = now_ms, client
                self.log.remove(entry)
                self.log.appendleft(entry)
                return
        self.log.appendleft(Refusal(denied.kind, context, denied.name, username, now_ms, client))

    # -- private -----------------------------------------------------------------------------------

    def _become(self, users: dict[str, User]) -> None:
        """These are the users from now on, for those who are logged in, too."""
        self._by_name = users
        for session in self._node.clients:
            if session.user is self.member:
                continue
            user = users.get(session.user.name)
            if user is None:
                session.close()
            elif user is not session.user:
                session.user = user
                session.update()
                self._node.feeds.hurry(session)
                if not _may_hear(session):
                    session.close()

    def _keep(self, users: dict[str, User]) -> None:
        """Have these users, durably."""
        if not self._path:
            text = _text({**users, DEFAULT: self._marked(users[DEFAULT])})
            self._node.append(self._node.session, [put(OWN_KEYSPACE, _ROW, text)])
            self._seen = text
        self._become(users)

    def _row(self) -> bytes:
        held = self._node.store.engine.spaces[OWN_KEYSPACE].get(_ROW)
        return b"" if held is None else entry_of(held).value

    def _from_store(self) -> dict[str, User]:
        self._seen = self._row()
        lines = self._seen.decode("utf-8", "surrogateescape").splitlines()
        return {user.name: self._unmarked(user) for user in map(self._read, lines)}

    def _marked(self, user: User) -> User:
        """For the row (U4)."""
        kept = user.passwords
        if self._own not in kept:
            return user
        at = kept.index(self._own)
        return replace(user, passwords=(*kept[:at], _OWN, *kept[at:]))

    def _unmarked(self, user: User) -> User:
        """The other way: with this server's own password where the writer's stood (U4)."""
        kept = user.passwords
        if _OWN not in kept:
            return user
        at = kept.index(_OWN)
        own = self._own or kept[at + 1]
        return replace(user, passwords=(*kept[:at], own, *kept[at + 2 :]))

    def _from_file(self) -> dict[str, User]:
        env, path = self._node.env, self._path
        try:
            file = env.open(path)
            try:
                text = file.read(file.size(), 0)
            finally:
                file.close()
        except OSError as error:
            raise InvalidArgument(f"users_file {path}: {error.strerror}") from None
        found: dict[str, User] = {}
        for number, line in enumerate(text.decode("utf-8", "surrogateescape").splitlines(), 1):
            if not line or line.startswith("#"):
                continue
            user = self._read(line, f"{self._path}:{number}: ")
            if user.name in found:
                raise InvalidArgument(f"{self._path}:{number}: user {user.name} is there twice")
            found[user.name] = user
        return found

    def _read(self, line: str, where: str = "") -> User:
        try:
            return read_user(line, self._find)
        except RuleError as error:
            raise InvalidArgument(f"{where}{error}") from None


def no_permission(denied: Denied) -> str:
    """Redis's refusal."""
    if denied.kind == "command":
        return f"NOPERM this user has no permissions to run the '{denied.name.decode()}' command"
    return (
        f"NOPERM this user has no permissions to access one of the {denied.kind}s used as arguments"
    )


def no_longer_permitted(denied: Denied) -> str:
    """Redis's refusal within EXEC."""
    why = {
        "command": "no permission to execute the command or subcommand",
        "key": "no permission to touch the specified keys",
        "channel": "no permission to access one of the channels used as arguments",
    }
    return (
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC "
        f"call. This command is no longer allowed for the following reason: {why[denied.kind]}"
    )


def no_permission_in_script(denied: Denied) -> str:
    """Redis's refusal of a script's command."""
    what = {
        "command": "run this command or subcommand",
        "key": "access at least one of the keys mentioned in the command arguments",
        "channel": "publish to the channel mentioned in the command",
    }
    return f"ERR The user executing the script can't {what[denied.kind]}"


def _may_hear(session: Session) -> bool:
    """Whether its user may have all that it is subscribed to."""
    user = session.user
    names = (*session.channels, *session.shard_channels)
    return all(user.may_hear(name, is_pattern=False) for name in names) and all(
        user.may_hear(pattern, is_pattern=True) for pattern in session.patterns
    )


def _text(users: dict[str, User]) -> bytes:
    """A users file, or the store's row."""
    lines = [f"{users[name]}\n" for name in sorted(users)]
    return "".join(lines).encode("utf-8", "surrogateescape")
