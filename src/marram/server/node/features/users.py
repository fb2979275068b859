"""The ACL users, where they are stored, and ACL LOG.

All users are stored in one row of the store's internal keyspace (OWN_KEYSPACE). So they are as
durable as data, every replica has them, and they survive a failover. With a users file, that file
is used instead; changes then last until the server stops, unless ACL SAVE writes them to the file.
Passwords are kept only as digests, in memory and in the store.

The row is the text of a users file. A change overwrites the user's line with blanks and appends the
new one, so the log gets only these bytes. The row is written whole once half of it is blank. Its
last line is never blank, so every release reads it, as replicas must during an upgrade.

Rule users-follow-their-row: the step that changes the row also changes the users in memory, before
any client is served again. That step is a command here, or it calls row_changed(): a batch from the
upstream, a rollback, a full copy, or the users of another shard (sharding/exchange.py).

The user "default" always exists. If it needs no password, new sessions are logged in as it.

Not here: what a user may do (rights.py), which passwords "default" has (default_user.py), and which
user a session has (session.py).
Threading: the node's thread.
"""

from __future__ import annotations

import logging
from collections import Counter, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice
from typing import Final, NamedTuple

from marram.commands.spec import CommandError
from marram.errors import Corruption, InvalidArgument
from marram.foundation.coding.batch import OWN_KEYSPACE, Change, delete, patch, put
from marram.foundation.coding.entry import entry_of
from marram.foundation.coding.text import utf8_of
from marram.foundation.env.api import Env
from marram.foundation.env.layout import put_in_place, write_new
from marram.server.node.access.default_user import decide, for_storing
from marram.server.node.access.rights import (
    EVERYTHING,
    Denied,
    Find,
    RuleError,
    User,
    digest_of,
    read_user,
)
from marram.server.node.features.definitions import Versioning
from marram.server.node.session import Session, own_session
from marram.server.node.state import Append, NodeState
from marram.storage.store.room.freeing import FREES_ROOM

_logger = logging.getLogger("marram.server.node")

DEFAULT: Final = "default"
ROW: Final = b"users"
_GROUPED_MS: Final = 60_000
"""Equal denials that are at most this far apart share one entry of ACL LOG."""
# A denial is compared with only this many of the newest entries, as in Redis.
_GROUPED_ENTRIES: Final = 10
# Each patch copies the row in memory. If more lines than this change, the row is rewritten whole.
_PATCHES_MAX: Final = 8
_RETRY_S: Final = 1
FILE_BYTES_MAX: Final = 16 << 20
"""The longest users file; that is about 100,000 users."""

NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    "via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    "configuration file set) in order to store users in the Redis configuration."
)


@dataclass(slots=True)
class AclLogEntry:
    """An entry of ACL LOG. context: toplevel, multi or lua. client: its line in CLIENT LIST."""

    number: int
    reason: str
    context: str
    object: bytes
    username: str
    created_ms: int
    at_ms: int
    client: str
    count: int = 1


class _Line(NamedTuple):
    """A user's line in the stored row: its offset, and its text including the newline."""

    at: int
    text: bytes


class _Edit(NamedTuple):
    """A change of the stored row.

    replaced: the users whose lines are no longer where they were.
    lines: the lines that are written, by user. They begin at the offset `at`.
    blank_bytes: how many bytes of the row are then blank.
    """

    changes: list[Change]
    replaced: list[str]
    lines: dict[str, bytes]
    at: int
    blank_bytes: int


class Users:
    """All users. To the other shards they are Definitions (definitions.py).

    log: the entries of ACL LOG, newest first.
    denials: how many there were of each kind: auth, command, key and channel.
    """

    def __init__(
        self,
        node: NodeState,
        append: Append,
        describe: Callable[[Session], str],
        disconnect: Callable[[Session], None],
        on_new_rights: Callable[[Session], None],
    ) -> None:
        """Load the users. Raises InvalidArgument if they can't be read.

        describe: returns a session's line in CLIENT LIST.
        on_new_rights: called for each session whose user has changed.
        """
        self.log: deque[AclLogEntry] = deque(maxlen=node.settings.acl_log_entries)
        self.denials: Counter[str] = Counter()
        self._next_entry = 0
        self._node = node
        self._append = append
        self._describe = describe
        self._disconnect = disconnect
        self._on_new_rights = on_new_rights
        self._path = node.settings.users_file  # "" if the users are kept in the store
        self._find = node.commands.lookup
        self._by_name: dict[str, User] = {}
        self._seen = b""  # the stored row, as last read or written
        self._lines: dict[str, _Line] = {}  # each user's line in `_seen`
        self._blank_bytes = 0  # the bytes of `_seen` that are blanked out
        # This "default" user applies unless the row or the users file defines one.
        self._default = User(DEFAULT).set(EVERYTHING, self._find)
        self.member: User = User("(member)").set(EVERYTHING, self._find)
        """The user for requests from other shards. No real user can have this name."""
        self.local: User = User(DEFAULT).set(EVERYTHING, self._find)
        """The user for the processes that share the directory. They could open its files anyway."""
        self.are_awaited: Callable[[], bool] = lambda: False
        """Whether this shard still waits for the other shards' users."""
        self.are_restored: Callable[[], bool] = lambda: False
        """Whether this shard has gone back in time, so that it may have users that were deleted."""
        self.are_abandoned: Callable[[], bool] = lambda: False
        """Whether this shard was removed or replaced, so that no change of a user reaches it."""
        self.are_current: bool = True
        """See Definitions."""
        self.load()
        if self.own_digest:
            self._warn_if_locked_out()

    def __iter__(self) -> Iterator[User]:
        return iter([self._by_name[name] for name in sorted(self._by_name)])

    @property
    def default(self) -> User:
        """The user of a client that does not log in."""
        return self._by_name[DEFAULT]

    @property
    def own_digest(self) -> str:
        """The digest of this server's password; "" if it has none."""
        password = self._node.settings.password
        return "" if password is None else password.digest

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

    def may_be_outdated(self, name: bytes) -> bool:
        """Whether this node may be missing a change of this user."""
        node, is_copied = self._node, not self._path and name != DEFAULT.encode()
        is_behind = node.clients.is_loading or node.role.is_catching_up or self.are_awaited()
        return is_copied and (is_behind or self.are_abandoned())

    def may_be_deleted(self, name: bytes) -> bool:
        """Whether this user must not log in, because the cluster may have deleted it."""
        is_in_doubt = self.are_abandoned() or (self.are_restored() and self.are_awaited())
        return is_in_doubt and self.may_be_outdated(name)

    def load(self) -> None:
        """Reload from the file or the store. Raises InvalidArgument, and changes nothing."""
        env, path = self._node.env, self._path
        users = read_users_file(env, path, self._find) if path else self._from_store()
        presented = digest_of(self._node.settings.replication.password)
        users[DEFAULT] = decide(users.get(DEFAULT, self._default), self.own_digest, presented)
        self._adopt(users, may_have_skipped=not self._path)

    def reload(self) -> None:
        """ACL LOAD. Raises CommandError if the file is missing or invalid, and changes nothing."""
        if not self._path:
            raise CommandError(NO_FILE)
        try:
            users = read_users_file(self._node.env, self._path, self._find)
            self._check_links(users.get(DEFAULT, self._default))
            self.load()
        except InvalidArgument as error:
            raise CommandError(f"ERR {error}") from None

    def save(self) -> None:
        """Write the users file. Raises CommandError."""
        if not self._path:
            raise CommandError(NO_FILE)
        env, (directory, _, name) = self._node.env, self._path.rpartition("/")
        default = for_storing(self.default, self.own_digest, in_row=False)
        text = b"".join(_line_of(default if user.name == DEFAULT else user) for user in self)
        if len(text) > FILE_BYTES_MAX:
            raise CommandError(f"ERR users_file {self._path}: {_too_long(len(text))}")
        try:
            write_new(env, f"{self._path}.new", lambda _: text)
            put_in_place(env, directory, f"{name}.new", name)
        except OSError as error:
            raise CommandError(f"ERR users_file {self._path}: {error.strerror}") from None

    def password_changed(self) -> None:
        """The server's password has changed. It replaces all passwords that "default" had."""
        default = decide(self.default.set(["nopass"], self._find), self.own_digest)
        self._adopt({**self._by_name, DEFAULT: default})

    def change(self, name: str, rules: Sequence[str], versioning: Versioning) -> None:
        """Create or change a user; durable before the reply. Raises CommandError: no change."""
        user = self._by_name.get(name) or User(name)
        try:
            user = user.set(rules, self._find)
        except RuleError as error:
            # Clients may send a change to each shard, and a password can be removed only once.
            if not self._has_led_to(user, versioning.replaced_text(_raw(name)), rules):
                raise CommandError(f"ERR {error}") from None
        self._check_round_trip(user)
        self._check_links(user)
        self._store({name: user}, versioning)

    def _has_led_to(self, user: User, line: bytes, rules: Sequence[str]) -> bool:
        """Whether these rules turn an earlier line of a user into that user."""
        try:
            return bool(line) and str(self._read(line).set(rules, self._find)) == str(user)
        except RuleError:
            return False

    def _check_links(self, user: User) -> None:
        """Raise CommandError if this change to "default" would lock out replicas or other nodes."""
        if self._node.settings.password is not None or user.name != DEFAULT:
            return
        has_links = self._node.is_member or self._node.role.has_replicas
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
        raise CommandError(
            "ERR Error in ACL SETUSER: a rule must not have stray blanks or brackets"
        )

    def remove(self, names: Sequence[str], versioning: Versioning) -> int:
        """Remove users and close their sessions; return how many existed. Raises CommandError."""
        if DEFAULT in names:
            raise CommandError("ERR The 'default' user cannot be removed")
        count = len(self._by_name.keys() & names)
        if count:
            self._store(dict.fromkeys(names), versioning)
        elif not self._path:
            # Write a batch all the same, so that the reply waits for a commit. The users may be
            # absent only here: an earlier removal may not be committed, or this node may be behind.
            texts = dict.fromkeys(map(_raw, names), b"")
            self._append(self._node.session, versioning.rows_for(texts))
        return count

    def row_changed(self) -> None:
        """Reload the users, because replication may have changed the row. No command is running."""
        node = self._node
        # Replace the session of the last command, which would otherwise count as running. If its
        # user were removed, that session would then still get the reply that it is waiting for.
        node.session = own_session("", node.session.reader, self.member)
        self.are_current = False
        try:
            if not self._path and self._row() != self._seen:
                self.load()
            self.are_current = True
        except (Corruption, OSError) as error:
            node.store.damage.note(error)
            _logger.error("the stored users cannot be read, so the former ones apply: %s", error)
            # The lines' offsets may be outdated, so a change made meanwhile must not patch the row.
            self._blank_bytes = len(self._seen)
            node.loop.call_later(_RETRY_S, self.row_changed)
        except InvalidArgument as error:
            _logger.error("the stored users are malformed, so the former ones apply: %s", error)

    def note(self, session: Session, denied: Denied, username: str) -> None:
        """Record a denied command or login in ACL LOG."""
        node = self._node
        if not session.id:
            context, session = "lua", node.script_caller or session
        elif session.queue is None and node.execution is None:
            context = "toplevel"
        else:
            context = "multi"
        self.denials[denied.kind] += 1
        now_ms, client = node.store.clock.wall_ms(), self._describe(session)
        what = denied.kind, context, denied.name, username
        for at, entry in enumerate(islice(self.log, _GROUPED_ENTRIES)):
            is_same = (entry.reason, entry.context, entry.object, entry.username) == what
            if is_same and now_ms - entry.at_ms <= _GROUPED_MS:
                entry.count += 1
                entry.at_ms, entry.client = now_ms, client
                del self.log[at]
                self.log.appendleft(entry)
                return
        self.log.appendleft(AclLogEntry(self._next_entry, *what, now_ms, now_ms, client))
        self._next_entry += 1

    def resize_log(self, limit: int) -> None:
        """Keep at most `limit` entries of ACL LOG from now on."""
        self.log = deque(islice(self.log, limit), limit)

    # -- as Definitions ----------------------------------------------------------------------------

    @property
    def are_stored(self) -> bool:
        """See Definitions."""
        return not self._path

    def texts(self) -> dict[bytes, bytes]:
        """See Definitions."""
        return {_raw(name): self.text_of(_raw(name)) for name in self._by_name}

    def text_of(self, name: bytes) -> bytes:
        """See Definitions."""
        user = self._by_name.get(_text(name))
        return b"" if user is None else self._stored_line(user)

    def is_rewritten(self, name: bytes) -> bool:
        """See Definitions. The line of "default" depends on the server's password."""
        return name == DEFAULT.encode()

    def changes_for(self, texts: Mapping[bytes, bytes]) -> list[Change]:
        """See Definitions. Raises InvalidArgument for a line that this release cannot read."""
        for text in filter(None, texts.values()):
            self._read(text)
        return self._edit({_text(name): text for name, text in texts.items()}).changes

    def command_for(self, name: bytes) -> list[bytes]:
        """See Definitions."""
        if not (text := self.text_of(name)):
            return [b"ACL", b"DELUSER", name]
        if self.is_rewritten(name):
            text = _line_of(decide(self._read(text), self.own_digest))
        # The rule `reset` would add the flag sanitize-payload.
        resets = [b"resetpass", b"resetkeys", b"resetchannels", b"clearselectors", b"-@all"]
        return [b"ACL", b"SETUSER", name, *resets, *text.split()[2:]]

    # -- private -----------------------------------------------------------------------------------

    def _warn_if_locked_out(self) -> None:
        """Log how to regain access, if the server's own password lets no client in."""
        if not self.default.is_on:
            _logger.warning(
                "the user `default` is disabled, so clients cannot log in with the server's "
                "password. To regain access, run `ACL SETUSER default on` as another user, or "
                "start with a --users-file that has no line for `default`: an empty file will do"
            )
        elif self.own_digest not in self.default.passwords:
            _logger.warning(
                "ACL SETUSER has removed the server's password from the user `default`, so it lets "
                "no client or replica in. Give the server the present password, or a new one"
            )

    def _adopt(self, users: dict[str, User], *, may_have_skipped: bool = False) -> None:
        """Switch to these users, and apply them to the sessions that are logged in.

        may_have_skipped: a user may have been deleted and created again since the last call.
        """
        self._by_name = users
        for session in self._node.clients:
            if session.user is self.member or session.user is self.local:
                continue
            user = users.get(session.user.name)
            if user is None or (may_have_skipped and may_be_namesake(user, session.user)):
                self._disconnect(session)
            elif user is not session.user:
                session.set_user(user)
                self._on_new_rights(session)
                if not _may_hear(session):
                    self._disconnect(session)

    def _store(self, changed: Mapping[str, User | None], versioning: Versioning) -> None:
        """Write these users to the store, unless there is a users file, and use them.

        changed: None for a user that is removed.
        """
        if not self._path:
            texts = {
                name: b"" if user is None else self._stored_line(user)
                for name, user in changed.items()
            }
            versions = versioning.rows_for({_raw(name): text for name, text in texts.items()})
            self._write(self._edit(texts), versions)
        elif self._node.role.has_peers:
            _logger.warning(
                "a change of users reaches no other server, because this one has --users-file. "
                "Change that file on each server, and send each `ACL LOAD`"
            )
        for name, user in changed.items():
            if user is None:
                self._by_name.pop(name, None)
            else:
                self._by_name[name] = user
        self._adopt(self._by_name)

    def _stored_line(self, user: User) -> bytes:
        is_default = user.name == DEFAULT
        return _line_of(for_storing(user, self.own_digest, in_row=True) if is_default else user)

    def _edit(self, texts: Mapping[str, bytes]) -> _Edit:
        """Return the edit that replaces these users' lines in the row; b"" removes a line."""
        # Rewrite "default" with every change: the server's password may be new, and appending this
        # line keeps the row from ending in blanks.
        changed = {**texts, DEFAULT: texts.get(DEFAULT) or self._stored_line(self.default)}
        old = [self._lines[name] for name in changed if name in self._lines]
        new = {name: text for name, text in changed.items() if text}
        blank_bytes = self._blank_bytes + sum(len(line.text) for line in old)
        at = len(self._seen)
        # Deleting a user has to work on a full store, although it writes to the log. The marker
        # FREES_ROOM lets this batch use the disk space that the store keeps in reserve.
        changes: list[Change] = [delete(*FREES_ROOM)] if len(new) < len(changed) else []
        if 2 * blank_bytes < at and len(old) <= _PATCHES_MAX:
            changes += [patch(OWN_KEYSPACE, ROW, line.at, b" " * len(line.text)) for line in old]
            changes.append(patch(OWN_KEYSPACE, ROW, at, b"".join(new.values())))
        else:
            new = {n: line.text for n, line in self._lines.items() if n not in changed} | new
            changes.append(put(OWN_KEYSPACE, ROW, b"".join(new.values())))
            at = blank_bytes = 0
        return _Edit(changes, list(changed), new, at, blank_bytes)

    def _write(self, edit: _Edit, versions: list[Change]) -> None:
        """Write an edit of the row. Raises the store's errors, and changes nothing."""
        self._append(self._node.session, [*edit.changes, *versions])
        self._seen, self._blank_bytes, at = self._row(), edit.blank_bytes, edit.at
        for name in edit.replaced:
            self._lines.pop(name, None)
        for name, text in edit.lines.items():
            self._lines[name] = _Line(at, text)
            at += len(text)

    def _row(self) -> bytes:
        stored = self._node.store.engine.spaces[OWN_KEYSPACE].get(ROW)
        return b"" if stored is None else entry_of(stored).value

    def _from_store(self) -> dict[str, User]:
        """Read the row. Only the lines that have changed are parsed."""
        known = {line.text: name for name, line in self._lines.items() if name != DEFAULT}
        self._seen = self._row()
        # Count the whole row as blank for now, so that the next change replaces it if parsing
        # fails.
        self._blank_bytes = len(self._seen)
        users: dict[str, User] = {}
        lines: dict[str, _Line] = {}
        end = 0
        for padded in self._seen.splitlines(keepends=True):
            text = padded.lstrip()
            end += len(padded)
            user = self._by_name.get(known.get(text, "")) or self._read(text)
            users[user.name], lines[user.name] = user, _Line(end - len(text), text)
        self._lines = lines
        self._blank_bytes = end - sum(len(line.text) for line in lines.values())
        return users

    def _read(self, line: bytes) -> User:
        return _read_line(line, self._find)


def read_users_file(env: Env, path: str, find: Find) -> dict[str, User]:
    """Return the users of a users file, by name. Raises InvalidArgument."""
    try:
        file = env.open(path)
        try:
            if file.size() > FILE_BYTES_MAX:
                raise InvalidArgument(f"users_file {path}: {_too_long(file.size())}")
            data = file.read(file.size(), 0)
        finally:
            file.close()
    except OSError as error:
        raise InvalidArgument(f"users_file {path}: {error.strerror}") from None
    try:
        text = utf8_of(data)
    except ValueError as error:
        raise InvalidArgument(f"users_file {path}: {error}") from None
    found: dict[str, User] = {}
    for number, line in enumerate(text.splitlines(), 1):
        if line.lstrip()[:1] in (b"", b"#"):
            continue
        # Only passwords must be text. ACL SAVE writes names and patterns with any bytes.
        for word in line.split():
            if word.startswith(b">") and word.decode(errors="replace").encode() != word:
                raise InvalidArgument(
                    f"users_file {path}: line {number} is not UTF-8; save it as UTF-8"
                )
        user = _read_line(line, find, f"{path}:{number}: ")
        if user.name in found:
            raise InvalidArgument(f"{path}:{number}: a user must be defined only once")
        found[user.name] = user
    return found


def _read_line(line: bytes, find: Find, where: str = "") -> User:
    try:
        return read_user(line.decode("utf-8", "surrogateescape"), find)
    except RuleError as error:
        raise InvalidArgument(f"{where}{error}") from None


def no_permission(denied: Denied) -> str:
    """Return Redis's error for a denied command."""
    if denied.option:
        return f"ERR {denied.option} option of SORT denied due to insufficient ACL permissions."
    if denied.kind == "command":
        name = denied.name.decode()
        hint = f": it reaches beyond the user's keys, so it needs the rule +{name}"
        text = f"NOPERM this user has no permissions to run the '{name}' command"
        return text + hint if denied.needs_name else text
    return (
        f"NOPERM this user has no permissions to access one of the {denied.kind}s used as arguments"
    )


def no_longer_permitted(denied: Denied) -> str:
    """Return Redis's error for a queued command that is denied when EXEC runs it."""
    if denied.option:
        return no_permission(denied)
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
    if denied.option:
        return no_permission(denied)
    what = {
        "command": "run this command or subcommand",
        "key": "access at least one of the keys mentioned in the command arguments",
        "channel": "publish to the channel mentioned in the command",
    }
    return f"ERR The user executing the script can't {what[denied.kind]}"


def may_be_namesake(user: User, earlier: User) -> bool:
    """Whether `user` may be another one than `earlier`, whose clients it would not let in."""
    if user.name == DEFAULT:
        # A new replica has a `default` of its own until the stored one arrives. Clients that have
        # logged in with a password stay, because a change of the password must not disturb them.
        has_closed = user.needs_password and not earlier.needs_password
        return has_closed or (earlier.is_on and not user.is_on)
    has_lost_login = not (earlier.needs_password and {*earlier.passwords} <= {*user.passwords})
    return user.needs_password and has_lost_login


def _may_hear(session: Session) -> bool:
    """Whether a session's user is allowed all channels and patterns that it is subscribed to."""
    user = session.user
    names = (*session.channels, *session.shard_channels)
    return all(user.may_hear(name, is_pattern=False) for name in names) and all(
        user.may_hear(pattern, is_pattern=True) for pattern in session.patterns
    )


def _line_of(user: User) -> bytes:
    """Serialize a user, for the users file or the store's row."""
    return f"{user}\n".encode("utf-8", "surrogateescape")


def _raw(name: str) -> bytes:
    return name.encode("utf-8", "surrogateescape")


def _text(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


def _too_long(size: int) -> str:
    return f"it has {size} bytes, and the limit is {FILE_BYTES_MAX}; remove some users or rules"
