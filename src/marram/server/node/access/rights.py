"""Redis's ACL rules: parsing them, printing them, and checking a command against them.

    on >secret ~cache:* %R~config:* &news:* +@read +set -keys (~jobs:* +@all)

A user has one or more selectors: the rules outside parentheses, and each group inside. A command
may run if a single selector allows all of it: its name, each key for the way it is used, each
channel, and each key range. A range is allowed if a pattern of the form "prefix*" covers it.

A selector begins with all commands or none, and applies its command rules in order. The last rule
that matches a command decides. Rules are kept as text, so they also apply to a command that this
version lacks or a later one adds.

Rule patterns-confine: no command outside @admin shows a user the name or value of a key that it may
not read, or changes a key that it may not write, unless a rule names that command. So a selector
that cannot write all keys gets a command such as FLUSHDB from no category (Command.changes_all),
and whatever lists or announces names asks User.readable. Counts of keys stay visible.

Not here: the list of users (users.py), and when commands are checked (pipeline.py).
Threading: User and Selector are immutable apart from a cache; set() returns a new User.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from marram.commands.glob import Glob
from marram.commands.readable import Readable
from marram.commands.spec import Args, Command, CommandError
from marram.errors import Error
from marram.foundation.coding.prefix import after_prefix
from marram.foundation.coding.text import BYTE_ORDER_MARK
from marram.server.node.access.categories import CATEGORIES, READ, WRITE, categories, rights_for

_BOTH: Final = READ | WRITE

_OTHER_NAMES: Final = """
    failover pfdebug pfselftest module|load module|loadex module|unload
    digest hotkeys increx msetex sflush trimslots xackdel xcfgset xdelex xidmprecord xnack
    cluster|migration cluster|slot-stats cluster|syncslots
    arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset
    arnext arop arring arscan arseek arset
    vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim
    bitconvert bitrangeintarray bitroarop bless blmovem bzmove himport lmovem saddex sdiffcard
    sexpire spersist spexpire spexpireat spttl sttl sunioncard zmove zmovemember
    clusterscan commandlog delifeq client|capa client|import-source script|show cluster|flushslot
    cluster|cancelslotmigrations cluster|getslotmigrations cluster|migrateslots
    @array @bloom @cms @cuckoo @json @search @tdigest @timeseries @topk
"""
_OTHERS: Final = frozenset(_OTHER_NAMES.split())
"""Commands and categories of Redis 8 and Valkey 9 that this version lacks. Rules may name them, and
the commands of modules, which have a dot in their names. Any other name is taken for a typo."""

_OF_MODULE: Final = re.compile(r"[a-z_]+\.[a-z_]+(\|[a-z_]+)?")
_BLANK: Final = re.compile(r"[\s\0]")
_HASH: Final = re.compile("[0-9a-f]{64}")

UNKNOWN: Final = "Unknown command or category name in ACL"
SYNTAX: Final = "Syntax error"
_ALL_KEYS: Final = (
    "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not have "
    "any effect. Try 'resetkeys' to start with an empty list of patterns"
)
_ALL_CHANNELS: Final = (
    "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does not "
    "have any effect. Try 'resetchannels' to start with an empty list of channels"
)
_NO_PASSWORD: Final = "The password you are trying to remove from the user does not exist"
_BAD_HASH: Final = (
    "The password hash must be exactly 64 characters and contain only lowercase hexadecimal "
    "characters"
)
_NO_DATABASES: Final = (
    "marram cannot restrict a user to some databases: remove the rule, and use key patterns"
)
_NO_FIRST: Final = "Allowing first-arg of a subcommand is not supported"


Find = Callable[[bytes], Command | None]
"""Looks a command up by name in the command table."""


class RuleError(Error):
    """A rule is invalid. The text is Redis's, and may quote a password.

    why: the reason alone, which quotes nothing. at: the index of the rule's first word.
    """

    def __init__(self, text: str, why: str = "", at: int = 0) -> None:
        super().__init__(text)
        self.why: str = why or text
        self.at: int = at


class Denied(NamedTuple):
    """Why a command may not run.

    kind: command, key or channel. name: the one that is denied.
    passed: how many of the command's keys or channels were allowed before it.
    option: SORT's option whose pattern could name a key that is not allowed; otherwise "".
    needs_name: a category has the command, but the key patterns call for a rule that names it.
    """

    kind: str
    name: bytes
    passed: int = 0
    option: str = ""
    needs_name: bool = False


class Pattern(NamedTuple):
    """A selector's pattern for keys or channels. access: READ, WRITE or both. text: the glob."""

    access: int
    text: str
    glob: Glob

    def __str__(self) -> str:
        access = {READ: "%R~", WRITE: "%W~"}.get(self.access, "~")
        return f"{access}{self.text}"

    def covers(self, start: bytes, stop: bytes | None) -> bool:
        """Whether every key in [start, stop) matches."""
        prefix = self.text[:-1].encode("utf-8", "surrogateescape")
        if self.glob.prefix != prefix or not self.text.endswith("*"):
            return False
        end = after_prefix(prefix)
        return start >= prefix and (end is None or (stop is not None and stop <= end))


_Permit = tuple[bool | frozenset[bytes], list[int], dict[bytes, str]]
"""What a selector caches of a command: whether it may run, or with which first arguments; the
rights that it needs on each key, of which the last holds for all further keys; and the keywords
that a batch must not have, each with the name of the command that is not allowed."""


@dataclass(frozen=True, slots=True)
class Selector:
    """A set of rules for commands, keys and channels.

    is_open: commands that no rule matches are allowed. rules: "+get", "-@write", "+config|get", in
    order. keys, channels: the allowed patterns; None allows all.
    """

    is_open: bool = False
    rules: tuple[str, ...] = ()
    keys: tuple[Pattern, ...] | None = ()
    channels: tuple[Pattern, ...] | None = ()
    _known: dict[str, _Permit] = field(default_factory=dict, compare=False)

    @property
    def is_free(self) -> bool:
        """Whether this selector allows everything."""
        return self.is_open and not self.rules and self.keys is None and self.channels is None

    @property
    def commands_text(self) -> str:
        """The command rules, as ACL GETUSER shows them."""
        return " ".join(["+@all" if self.is_open else "-@all", *self.rules])

    @property
    def keys_text(self) -> str:
        """The key patterns, as ACL GETUSER shows them."""
        return "~*" if self.keys is None else " ".join(map(str, self.keys))

    @property
    def channels_text(self) -> str:
        """The channel patterns, as ACL GETUSER shows them."""
        return "&*" if self.channels is None else " ".join(f"&{p.text}" for p in self.channels)

    def __str__(self) -> str:
        reset = "" if self.channels is None else "resetchannels"
        parts = (self.keys_text, reset, self.channels_text, self.commands_text)
        return " ".join(part for part in parts if part)

    # -- checking ----------------------------------------------------------------------------------

    def denies(self, command: Command, args: Args) -> Denied | None:
        """Return why this selector denies a call, or None if it allows it."""
        # HOT: this method runs for every command of a restricted user.
        allowed, rights, forbidden = self._known.get(command.name) or self._learn(command)
        if allowed is not True and not (allowed and len(args) > 1 and args[1].lower() in allowed):
            needs_name = (
                command.changes_all and self._rules_allow(command, by_category=True) is True
            )
            return Denied("command", command.name.encode(), needs_name=needs_name)
        if forbidden and command.find_writes is not None:
            for keyword in command.find_writes(args):
                if keyword in forbidden:
                    return Denied("command", forbidden[keyword].encode())
        if self.keys is not None:
            indexes = command.key_indexes(args)
            if indexes and command.find_access is not None:
                rights = list(map(rights_for, command.find_access(args)))
            for passed, index in enumerate(indexes):
                if not _has_key(self.keys, args[index], rights[min(passed, len(rights) - 1)]):
                    return Denied("key", args[index], passed)
            if command.find_ranges is not None and (denied := self._denies_range(command, args)):
                return denied
        if (channels := command.channels) is not None and channels.is_checked:
            for passed, name in enumerate(channels.named_in(args)):
                if not self.has_channel(name, is_pattern=channels.are_patterns):
                    return Denied("channel", name, passed)
        return None

    def _learn(self, command: Command) -> _Permit:
        """Cache the part of a command's check that does not depend on its arguments."""
        allowed = "no_auth" in command.flags or command.is_for_all or self.allows(command)
        forbidden = {word: it.name for word, it in command.writes_as if self.allows(it) is not True}
        self._known[command.name] = (
            allowed,
            list(map(rights_for, command.access_parts())),
            forbidden,
        )
        return self._known[command.name]

    def _denies_range(self, command: Command, args: Args) -> Denied | None:
        """Return why the key patterns do not cover one of a call's key ranges, or None."""
        # SORT only reads the keys that its patterns name, even if it stores the result.
        access = _BOTH if command.writes and command.find_patterns is None else READ
        usable = [pattern for pattern in self.keys or () if pattern.access & access == access]
        for start, stop in command.ranges(args):
            if not any(pattern.covers(start, stop) for pattern in usable):
                patterns = command.find_patterns(args) if command.find_patterns else []
                option, name = next((p for p in patterns if b"*" in p[1]), ("", start))
                return Denied("key", name, len(command.key_indexes(args)), option)
        return None

    def allows(self, command: Command) -> bool | frozenset[bytes]:
        """Return whether the rules allow a command, or the set of allowed first arguments."""
        if not all(self.allows(other) is True for other in command.stands_for):
            return False
        writes_all = self.keys is None or any(p.text == "*" and p.access & WRITE for p in self.keys)
        return self._rules_allow(command, by_category=writes_all or not command.changes_all)

    def _rules_allow(self, command: Command, *, by_category: bool) -> bool | frozenset[bytes]:
        """Apply the rules in order. by_category: a category can allow it, and not only deny it."""
        allowed: bool = self.is_open and by_category
        first: list[bytes] = []
        container = command.name.partition("|")[0]
        groups = categories(command)
        for rule in self.rules:
            name = rule[1:]
            if name.startswith("@"):
                fits = name[1:] in groups and (by_category or rule[0] == "-")
            elif "|" in name and "|" not in command.name and name.partition("|")[0] == command.name:
                if not command.subcommands:
                    first.append(_raw(name.partition("|")[2]))
                continue
            else:
                fits = name in (command.name, container)
            if fits:
                allowed, first = rule[0] == "+", []
        return allowed or frozenset(first) or False

    def has_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Whether this selector allows a channel, or a channel pattern."""
        if self.channels is None:
            return True
        if is_pattern:
            # A pattern must equal an allowed pattern; globs are not compared for inclusion.
            return any(_raw(channel.text) == name for channel in self.channels)
        return any(channel.glob.matches(name) for channel in self.channels)


@dataclass(frozen=True, slots=True)
class User:
    """A user.

    passwords: their SHA-256 in hex.
    selectors: the first is the root selector.
    is_free: the user may do everything. It is a field because every checked command reads it.
    readable: the keys that any of its selectors may read; None for all.
    """

    name: str
    is_on: bool = False
    needs_password: bool = True
    passwords: tuple[str, ...] = ()
    sanitizes: bool | None = None
    selectors: tuple[Selector, ...] = (Selector(),)
    is_free: bool = field(init=False)
    readable: Readable | None = field(init=False, compare=False, repr=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "is_free", self.selectors[0].is_free)
        object.__setattr__(self, "readable", _readable(self.selectors))

    @property
    def flags(self) -> list[str]:
        """The user's flags, as ACL GETUSER shows them."""
        found = ["on" if self.is_on else "off"]
        found += [] if self.needs_password else ["nopass"]
        if self.sanitizes is not None:
            found.append("sanitize-payload" if self.sanitizes else "skip-sanitize-payload")
        return found

    def __str__(self) -> str:
        """A line of an ACL file."""
        own, *more = self.selectors
        hashes = [f"#{digest}" for digest in self.passwords]
        rules = [*self.flags, *hashes, str(own), *[f"({selector})" for selector in more]]
        return " ".join(["user", self.name, *rules])

    def denies(self, command: Command, args: Args) -> Denied | None:
        """Return why a call may not run, or None if it may.

        If all selectors deny it, the reason comes from the one that got furthest in its checks.
        """
        found: Denied | None = None
        for selector in self.selectors:
            denied = selector.denies(command, args)
            if denied is None:
                return None
            if found is None or _progress(denied) > _progress(found):
                found = denied
        return found

    def may_hear(self, name: bytes, *, is_pattern: bool) -> bool:
        """Whether the user may stay subscribed to a channel, or to a pattern of channels."""
        return any(selector.has_channel(name, is_pattern=is_pattern) for selector in self.selectors)

    def listed_by(self, command: str) -> Readable | None:
        """Return the keys whose names a command such as SCAN may show; None for all.

        A user that has no keys, but a rule that names the command, exists to list them all. An
        exporter that counts keys by their prefix is one.
        """
        if self.readable is None or any(selector.keys for selector in self.selectors):
            return self.readable
        is_named = any(f"+{command}" in selector.rules for selector in self.selectors)
        return None if is_named else self.readable

    def may_be_notified(self, key: bytes) -> bool:
        """Whether the user may get the keyspace notifications about a key.

        A user that has no keys, but a rule that names their channels, exists to get them all.
        """
        if self.readable is None or self.readable.has(key):
            return True
        channels = (pattern for selector in self.selectors for pattern in selector.channels or ())
        has_keys = any(selector.keys for selector in self.selectors)
        return not has_keys and any(pattern.text.startswith("__key") for pattern in channels)

    def accepts(self, password: bytes) -> bool:
        """Whether the user may log in with this password."""
        if not self.is_on:
            return False
        forms = digests_matching(password)
        found = [hmac.compare_digest(given, kept) for given in forms for kept in self.passwords]
        return not self.needs_password or any(found)

    def set(self, rules: Sequence[str], find: Find) -> User:
        """Return a copy with all these rules applied, or raise RuleError, naming the bad one."""
        draft = _UserDraft(self, find)
        for at, rule in _joined(rules):
            try:
                draft.apply(rule)
            except RuleError as error:
                text = f"Error in ACL SETUSER modifier '{rule}': {error}"
                raise RuleError(text, error.why, at) from None
        return draft.build()


EVERYTHING: Final = ("on", "nopass", "~*", "&*", "+@all")
"""The rules of a user that may do everything."""


def digest_of(password: bytes) -> str:
    """The hash that is stored in place of a password."""
    return hashlib.sha256(password).hexdigest()


def digests_matching(password: bytes) -> tuple[str, str]:
    """The stored hashes that accept a client's password.

    A stored password may begin with the byte order mark of the file that it came from
    (server/config.py says why). A client may leave that mark out.
    """
    return digest_of(password), digest_of(BYTE_ORDER_MARK + password)


def read_user(line: str, find: Find) -> User:
    """Parse a line of an ACL file: "user NAME rule ...".

    Raises RuleError. It quotes nothing of the line, because any word may be a part of a password.
    """
    words = line.split()
    if len(words) < 2 or words[0] != "user":
        raise RuleError("line should start with user keyword and have a name")
    try:
        return User(words[1]).set(words[2:], find)
    except RuleError as error:
        hint = "; a password begins with > and has no blanks" if error.why == SYNTAX else ""
        raise RuleError(f"word {error.at + 3}: {error.why}{hint}") from None


# -- applying rules --------------------------------------------------------------------------------


class _SelectorDraft:
    """A selector that rules are being applied to. A rule takes constant time."""

    def __init__(self, selector: Selector, find: Find) -> None:
        self._find = find
        self._is_open = selector.is_open
        self._keys = _by_text(selector.keys)
        self._channels = _by_text(selector.channels)
        self._rules: dict[str, str] = {}  # in order, keyed by command or category name
        # The subcommands that have rules, by command: "config" -> ["config|get"].
        self._parts: dict[str, list[str]] = {}
        for rule in selector.rules:
            self._add_command(rule)

    def apply(self, rule: str) -> None:
        """Apply one rule. Raises RuleError."""
        word = rule.lower()
        if word in ("allcommands", "+@all", "nocommands", "-@all"):
            self._is_open, self._rules, self._parts = word in ("allcommands", "+@all"), {}, {}
        elif word in ("allkeys", "~*", "resetkeys"):
            self._keys = {} if word == "resetkeys" else None
        elif word in ("allchannels", "&*", "resetchannels"):
            self._channels = {} if word == "resetchannels" else None
        elif rule[0] in "~%":
            _add_pattern(self._keys, _ALL_KEYS, *_key_pattern(rule))
        elif rule[0] == "&":
            _add_pattern(self._channels, _ALL_CHANNELS, _BOTH, rule[1:])
        elif rule[0] in "+-" and len(rule) > 1:
            _check_command(word, self._find)
            self._add_command(word)
        elif word == "resetdbs" or word.startswith("db="):
            raise RuleError(_NO_DATABASES)
        elif word != "alldbs":
            # "alldbs" is accepted and ignored, because Valkey writes it into every line.
            raise RuleError(SYNTAX)

    def build(self) -> Selector:
        """Return the selector."""
        keys, channels = (
            None if patterns is None else tuple(patterns.values())
            for patterns in (self._keys, self._channels)
        )
        return Selector(self._is_open, tuple(self._rules.values()), keys, channels)

    def _add_command(self, rule: str) -> None:
        """Append a rule, and drop the earlier rules for the same command and its subcommands."""
        name = rule[1:]
        for replaced in (name, *self._parts.pop(name, ())):
            self._rules.pop(replaced, None)
        self._rules[name] = rule
        if "|" in name:
            self._parts.setdefault(name.partition("|")[0], []).append(name)


class _UserDraft:
    """A user that rules are being applied to. A rule takes time in proportion to its length."""

    def __init__(self, user: User, find: Find) -> None:
        self._find = find
        self._passwords: dict[str, None] = {}
        self._start_from(user)

    def apply(self, rule: str) -> None:
        """Apply one rule, or one selector in parentheses. Raises RuleError."""
        word = rule.lower()
        if not rule:
            raise RuleError(SYNTAX)
        if word in _FLAGS:
            self._flags |= _FLAGS[word]
            if "needs_password" in _FLAGS[word]:
                self._passwords = {}
        elif word == "reset":
            self._start_from(User(self._user.name, sanitizes=True))
        elif word == "clearselectors":
            self._more = []
        elif rule[0] in "><#!":
            self._change_passwords(rule)
        elif rule[0] == "(":
            added = _SelectorDraft(Selector(), self._find)
            for part in rule[1:-1].split():
                added.apply(part)
            self._more.append(added.build())
        else:
            self._root.apply(rule)

    def build(self) -> User:
        """Return the user."""
        selectors = (self._root.build(), *self._more)
        passwords = tuple(self._passwords)
        return replace(self._user, **self._flags, passwords=passwords, selectors=selectors)

    def _start_from(self, user: User) -> None:
        self._user = user
        self._flags: dict[str, Any] = {}
        self._passwords = dict.fromkeys(user.passwords)
        self._root = _SelectorDraft(user.selectors[0], self._find)
        self._more = list(user.selectors[1:])

    def _change_passwords(self, rule: str) -> None:
        digest = rule[1:] if rule[0] in "#!" else digest_of(_raw(rule[1:]))
        if rule[0] in "#!" and _HASH.fullmatch(digest) is None:
            raise RuleError(_BAD_HASH)
        if rule[0] in ">#":
            self._passwords[digest] = None
            self._flags["needs_password"] = True
        elif digest in self._passwords:
            del self._passwords[digest]
        else:
            raise RuleError(_NO_PASSWORD)


_FLAGS: Final[dict[str, dict[str, Any]]] = {
    "on": {"is_on": True},
    "off": {"is_on": False},
    "nopass": {"needs_password": False},
    "resetpass": {"needs_password": True},
    "sanitize-payload": {"sanitizes": True},
    "skip-sanitize-payload": {"sanitizes": False},
}


# -- private ---------------------------------------------------------------------------------------


def _has_key(patterns: tuple[Pattern, ...], key: bytes, access: int) -> bool:
    """Whether one of the patterns grants this access to a key."""
    for granted, _, glob in patterns:  # noqa: SIM110 - HOT
        if granted & access == access and glob.matches(key):
            return True
    return False


def _readable(selectors: tuple[Selector, ...]) -> Readable | None:
    if any(selector.keys is None for selector in selectors):
        return None
    globs = {p.text: p.glob for each in selectors for p in each.keys or () if p.access & READ}
    return None if "*" in globs else Readable({_raw(text): glob for text, glob in globs.items()})


def _progress(denied: Denied) -> tuple[int, int, bool]:
    """How far a selector's checks got."""
    return ("command", "key", "channel").index(denied.kind), denied.passed, denied.needs_name


def _raw(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _joined(rules: Sequence[str]) -> list[tuple[int, str]]:
    """Join the words of each selector in parentheses. Raises RuleError if one is not closed.

    Each rule comes with the index of its first word.
    """
    joined: list[tuple[int, str]] = []
    open_: list[str] = []
    for at, rule in enumerate(rules):
        if open_ or (rule.startswith("(") and not rule.endswith(")")):
            open_.append(rule)
            if rule.endswith(")"):
                joined.append((at + 1 - len(open_), " ".join(open_)))
                open_ = []
        else:
            joined.append((at, rule))
    if open_:
        why = "Unmatched parenthesis in acl selector"
        raise RuleError(f"{why} starting at '{open_[0]}'.", why, len(rules) - len(open_))
    return joined


def _by_text(patterns: tuple[Pattern, ...] | None) -> dict[str, Pattern] | None:
    return None if patterns is None else {pattern.text: pattern for pattern in patterns}


def _key_pattern(rule: str) -> tuple[int, str]:
    """Parse "~text" or "%RW~text" into (access, text). Raises RuleError."""
    if rule[0] == "~":
        return _BOTH, rule[1:]
    letters, tilde, text = rule[1:].partition("~")
    access = {"R": READ, "W": WRITE, "RW": _BOTH, "WR": _BOTH}.get(letters.upper())
    if not tilde or access is None:
        raise RuleError(SYNTAX)
    return access, text


def _add_pattern(patterns: dict[str, Pattern] | None, if_all: str, access: int, text: str) -> None:
    """Add a pattern, or extend an existing pattern's access.

    if_all: the error to raise if `patterns` is None, which means that everything is allowed.
    """
    if patterns is None:
        raise RuleError(if_all)
    if _BLANK.search(text):
        raise RuleError(SYNTAX)
    if text in patterns:
        access |= patterns[text].access
    try:
        patterns[text] = Pattern(access, text, Glob(_raw(text)))
    except CommandError as error:
        raise RuleError(str(error).removeprefix("ERR ")) from None


def _check_command(rule: str, find: Find) -> None:
    """Raise RuleError unless the command or category in "+name" or "-@name" exists."""
    name = rule[1:]
    first, bar, second = name.partition("|")
    if name in _OTHERS or first in _OTHERS or _OF_MODULE.fullmatch(name):
        return
    if name.startswith("@"):
        if name[1:] not in CATEGORIES:
            raise RuleError(UNKNOWN)
        return
    command = find(_raw(first))
    if command is None:
        raise RuleError(UNKNOWN)
    if not bar:
        return
    subcommands = [sub.name for sub in command.subcommands]
    if "|" in second:
        raise RuleError(_NO_FIRST if name.rpartition("|")[0] in subcommands else UNKNOWN)
    if not second:
        raise RuleError(SYNTAX)
    if name not in subcommands and (subcommands or rule[0] == "-"):
        raise RuleError(UNKNOWN)
