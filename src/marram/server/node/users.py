"""The ACL users, where they are stored, and ACL LOG.

All users are stored in one row of the store's internal keyspace (OWN_KEYSPACE). So they are as
durable as data, every replica has them, and they survive a failover. With a users file, that file
is used instead; changes then last until the server stops, unless ACL SAVE writes them to the file.
Passwords are kept only as digests, in memory and in the store.

The user "default" always exists. If it needs no password, new sessions are logged in as it.

The password that a server was started with (--password, requirepass) is local to that server. The
row marks which password of "default" is the local one of the server that wrote it. A server that
loads the row replaces that password with its own, if it has one.

Not here: what a user may do (rights.py), and which user a session has (session.py).
Threading: the node's thread.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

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
_LOCAL_MARK: Final = "0" * 64
"""In the row, this marker precedes the writer's local password. No password has this digest."""
_GROUPED_MS: Final = 60_000
"""Equal denials that are at most this far apart share one entry of ACL LOG."""

NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    "via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    "configuration file set) in order to store users in the Redis configuration."
)


@dataclass(slots=True)
class AclLogEntry:
    """An entry of ACL LOG. context: toplevel, multi or lua. client: its line in CLIENT LIST."""

    reason: str
    context: str
    object: bytes
    username: str
    at_ms: int
    client: str
    count: int = 1


class Users:
    """All users. log: the entries of ACL LOG, newest first."""

    def __init__(self, node: Node, path: str) -> None:
        """Load the users. Raises InvalidArgument if they can't be read.

        path: the absolute path of the users file; "" to keep them in the store.
        """
        self.log: deque[AclLogEntry] = deque(maxlen=node.settings.acl_log_entries)
        self._node = node
        self._path = path
        self._find = node.rows.lookup
        self._by_name: dict[str, User] = {}
        self._seen = b""  # the stored row, as last read or written
        self._local_digest = ""  # the digest of this server's local password
        self._default = User(DEFAULT).set(EVERYTHING, self._find)  # unless the row or file has one
        self.member: User = User("(member)").set(EVERYTHING, self._find)
        """The user for requests from other shards. No real user can have this name."""
        self.load()

    def __iter__(self) -> Iterator[User]:
        return iter([self._by_name[name] for name in sorted(self._by_name)])

    @property
    def default(self) -> User:
        """The user of a client that does not log in."""
        return self._by_name[DEFAULT]

    def is_open_to_all(self, default: User | None = None) -> bool:
        """Whether any client may do everything without a password.

        default: answer as if this were the user "default".
        """
        found = default or self.default
        return found.is_on and not found.needs_password and found.is_free

    def get(self, name: str) -> User | None:
        """Return the user with this name, or None."""
        return self._by_name.get(name)

    def has(self, name: bytes) -> bool:
        """Whether a user with this name exists."""
        return name.decode("utf-8", "surrogateescape") in self._by_name

    def load(self) -> None:
        """Reload from the file or the store. Raises InvalidArgument, and changes nothing."""
        users = self._from_file() if self._path else self._from_store()
        users.setdefault(DEFAULT, self._default)
        self._adopt(users)

    def reload(self) -> None:
        """ACL LOAD. Raises CommandError if the file is missing or invalid, and changes nothing."""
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
        """Set the server's local password for "default". digest: "" for no password."""
        self._local_digest = digest
        rules = ["resetpass", f"#{digest}"] if digest else ["nopass"]
        self._default = self._default.set(rules, self._find)
        if DEFAULT in self._by_name:
            self._adopt({**self._by_name, DEFAULT: self.default.set(rules, self._find)})

    def change(self, name: str, rules: Sequence[str]) -> None:
        """Create or change a user; durable before the reply. Raises CommandError: no change."""
        user = self._by_name.get(name) or User(name)
        try:
            user = user.set(rules, self._find)
        except RuleError as error:
            raise CommandError(f"ERR {error}") from None
        self._check_round_trip(user)
        self._check_links(user)
        self._store({**self._by_name, name: user})

    def _check_links(self, user: User) -> None:
        """Raise CommandError if this change to "default" would lock out replicas or other nodes."""
        replication = self._node.replication
        if self._node.settings.password is not None or user.name != DEFAULT:
            return
        has_links = replication.membership is not None or bool(replication.replica_connections)
        if has_links and self.is_open_to_all() and not self.is_open_to_all(user):
            raise CommandError(
                "ERR this would lock out replicas and cluster nodes, which have no password yet: "
                "first CONFIG SET requirepass on each server"
            )

    def _check_round_trip(self, user: User) -> None:
        """Raise CommandError if the user would not read back the same from the row or the file."""
        lines = str(user).splitlines()
        with suppress(RuleError):
            if len(lines) == 1 and str(read_user(lines[0], self._find)) == lines[0]:
                return
        raise CommandError("ERR Error in ACL SETUSER: a rule has blanks or brackets in odd places")

    def remove(self, names: Sequence[str]) -> int:
        """Remove users and close their sessions; return how many existed. Raises CommandError."""
        if DEFAULT in names:
            raise CommandError("ERR The 'default' user cannot be removed")
        gone = {name for name in names if name in self._by_name}
        if gone:
            self._store({name: user for name, user in self._by_name.items() if name not in gone})
        return len(gone)

    def look(self) -> None:
        """Call every 100 ms. Reloads the users if replication or a rollback has changed the row."""
        if not self._path and self._row() != self._seen:
            self.load()

    def note(self, session: Session, denied: Denied, username: str) -> None:
        """Record a denied command or login in ACL LOG."""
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
        self.log.appendleft(
            AclLogEntry(denied.kind, context, denied.name, username, now_ms, client)
        )

    # -- private -----------------------------------------------------------------------------------

    def _adopt(self, users: dict[str, User]) -> None:
        """Switch to these users, and apply them to the sessions that are logged in."""
        self._by_name = users
        for session in self._node.clients:
            if session.user is self.member:
                continue
            user = users.get(session.user.name)
            if user is None:
                session.close()
            elif user is not session.user:
                session.set_user(user)
                self._node.feeds.hurry(session)
                if not _may_hear(session):
                    session.close()

    def _store(self, users: dict[str, User]) -> None:
        """Write these users to the store, unless there is a users file, and use them."""
        if not self._path:
            text = _text({**users, DEFAULT: self._marked(users[DEFAULT])})
            self._node.append(self._node.session, [put(OWN_KEYSPACE, _ROW, text)])
            self._seen = text
        self._adopt(users)

    def _row(self) -> bytes:
        stored = self._node.store.engine.spaces[OWN_KEYSPACE].get(_ROW)
        return b"" if stored is None else entry_of(stored).value

    def _from_store(self) -> dict[str, User]:
        self._seen = self._row()
        lines = self._seen.decode("utf-8", "surrogateescape").splitlines()
        return {user.name: self._unmarked(user) for user in map(self._read, lines)}

    def _marked(self, user: User) -> User:
        """Put the marker before this server's local password, for writing the row."""
        kept = user.passwords
        if self._local_digest not in kept:
            return user
        at = kept.index(self._local_digest)
        return replace(user, passwords=(*kept[:at], _LOCAL_MARK, *kept[at:]))

    def _unmarked(self, user: User) -> User:
        """Remove the marker, and replace the writer's local password with ours if we have one."""
        kept = user.passwords
        if _LOCAL_MARK not in kept:
            return user
        at = kept.index(_LOCAL_MARK)
        own = self._local_digest or kept[at + 1]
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
    """Return Redis's error for a denied command."""
    if denied.kind == "command":
        return f"NOPERM this user has no permissions to run the '{denied.name.decode()}' command"
    return (
        f"NOPERM this user has no permissions to access one of the {denied.kind}s used as arguments"
    )


def no_longer_permitted(denied: Denied) -> str:
    """Return Redis's error for a queued command that is denied when EXEC runs it."""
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
    """Return Redis's error for a denied command in a script."""
    what = {
        "command": "run this command or subcommand",
        "key": "access at least one of the keys mentioned in the command arguments",
        "channel": "publish to the channel mentioned in the command",
    }
    return f"ERR The user executing the script can't {what[denied.kind]}"


def _may_hear(session: Session) -> bool:
    """Whether a session's user is allowed all channels and patterns that it is subscribed to."""
    user = session.user
    names = (*session.channels, *session.shard_channels)
    return all(user.may_hear(name, is_pattern=False) for name in names) and all(
        user.may_hear(pattern, is_pattern=True) for pattern in session.patterns
    )


def _text(users: dict[str, User]) -> bytes:
    """Serialize users, for the users file or the store's row."""
    lines = [f"{users[name]}\n" for name in sorted(users)]
    return "".join(lines).encode("utf-8", "surrogateescape")
