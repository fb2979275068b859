"""Redis's ACL rules: parsing them, printing them, and checking a command against them.

    on >secret ~cache:* %R~config:* &news:* +@read +set -keys (~jobs:* +@all)

A user has one or more selectors: the rules outside parentheses, and each group inside. A command
may run if a single selector allows all of it: its name, each key for the way it is used, each
channel, and each key range. A range is allowed if a pattern of the form "prefix*" covers it.

A selector begins with all commands or none, and applies its command rules in order. The last rule
that matches a command decides. Rules are kept as text, so they also apply to a command that this
version lacks or a later one adds.

A password check takes a few microseconds, whether it succeeds or not. So failed logins, however
many, don't delay other clients, and only its length protects a password against guessing.

Not here: the list of users (users.py), and when commands are checked (node.py).
Threading: User and Selector are immutable apart from a cache; set() returns a new User.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Final, NamedTuple

from marram.commands.glob import Glob
from marram.commands.spec import Args, Command, flags
from marram.errors import Error
from marram.foundation.coding.prefix import after_prefix
from marram.server.commands.introspection import CATEGORIES, READ, WRITE, categories, needs

_BOTH: Final = READ | WRITE

_OTHERS: Final = flags("bgrewriteaof failover lolwut pfdebug pfselftest restore-asking")
"""Commands that Redis has and this version lacks. Rules may name them."""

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
_NO_FIRST: Final = "Allowing first-arg of a subcommand is not supported"


Find = Callable[[bytes], Command | None]
"""The row of a command by its name."""


class RuleError(Error):
    """A rule is invalid. The text is Redis's."""


class Denied(NamedTuple):
    """Why a command may not run. kind: command, key or channel. name: the one that is denied."""

    kind: str
    name: bytes


class Pattern(NamedTuple):
    """A key pattern of a selector. access: READ, WRITE or both. text: the glob."""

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


@dataclass(frozen=True, slots=True)
class Selector:
    """A set of rules for commands, keys and channels.

    is_open: commands that no rule matches are allowed. rules: "+get", "-@write", "+config|get", in
    order. keys, channels: the allowed patterns; None allows all.
    """

    is_open: bool = False
    rules: tuple[str, ...] = ()
    keys: tuple[Pattern, ...] | None = ()
    channels: tuple[str, ...] | None = ()
    _known: dict[str, bool | tuple[bytes, ...]] = field(default_factory=dict, compare=False)

    @property
    def is_free(self) -> bool:
        """Whether it allows everything."""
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
        return "&*" if self.channels is None else " ".join(f"&{name}" for name in self.channels)

    def __str__(self) -> str:
        reset = "" if self.channels is None else "resetchannels"
        parts = (self.keys_text, reset, self.channels_text, self.commands_text)
        return " ".join(part for part in parts if part)

    # -- checking ----------------------------------------------------------------------------------

    def denies(self, row: Command, args: Args) -> Denied | None:
        """Return why this selector denies a call, or None if it allows it."""
        if "no_auth" not in row.flags and not self._has_command(row, args):
            return Denied("command", row.name.encode())
        if self.keys is not None:
            for index, access in needs(row, args):
                if not self._has_key(args[index], access):
                    return Denied("key", args[index])
            usable = [p for p in self.keys if p.access == _BOTH or not row.writes]
            for start, stop in row.ranges(args):
                if not any(p.access & READ and p.covers(start, stop) for p in usable):
                    return Denied("key", start)
        for name, is_pattern in _channels(row, args):
            if not self.has_channel(name, is_pattern=is_pattern):
                return Denied("channel", name)
        return None

    def _has_command(self, row: Command, args: Args) -> bool:
        allowed = self._known.get(row.name)
        if allowed is None:
            allowed = self._known[row.name] = self.allows(row)
        if isinstance(allowed, bool):
            return allowed
        return len(args) > 1 and args[1].lower() in allowed

    def allows(self, row: Command) -> bool | tuple[bytes, ...]:
        """Whether the rules allow a command; a tuple if only with one of these first arguments."""
        allowed: bool = self.is_open
        first: tuple[bytes, ...] = ()
        container = row.name.partition("|")[0]
        groups = categories(row)
        for rule in self.rules:
            name = rule[1:]
            if name.startswith("@"):
                fits = name[1:] in groups
            elif "|" in name and "|" not in row.name and name.partition("|")[0] == row.name:
                if not row.subcommands:
                    first += (name.partition("|")[2].encode(),)
                continue
            else:
                fits = name in (row.name, container)
            if fits:
                allowed, first = rule[0] == "+", ()
        return allowed or first or False

    def _has_key(self, key: bytes, access: int) -> bool:
        assert self.keys is not None
        return any(p.access & access == access and p.glob.matches(key) for p in self.keys)

    def has_channel(self, name: bytes, *, is_pattern: bool) -> bool:
        """Whether it allows a channel, or a pattern of them."""
        if self.channels is None:
            return True
        if is_pattern:  # it must equal an allowed pattern; globs are not compared for inclusion
            return name in (_raw(channel) for channel in self.channels)
        return any(Glob(_raw(channel)).matches(name) for channel in self.channels)

    # -- changing ----------------------------------------------------------------------------------

    def changed(self, rule: str, find: Find) -> Selector:
        """Return a copy with one more rule applied. Raises RuleError."""
        word = rule.lower()
        if word in _WHOLE:
            return replace(self, **_WHOLE[word], _known={})
        if rule[0] in "~%":
            return replace(self, keys=_with_pattern(self.keys, rule))
        if rule[0] == "&":
            if self.channels is None:
                raise RuleError(_ALL_CHANNELS)
            name = _without_blanks(rule[1:])
            return replace(self, channels=tuple(dict.fromkeys((*self.channels, name))))
        if rule[0] in "+-" and len(rule) > 1:
            _check_command(word, find)
            kept = [old for old in self.rules if not f"{old[1:]}|".startswith(f"{word[1:]}|")]
            return replace(self, rules=(*kept, word), _known={})
        raise RuleError(SYNTAX)


_WHOLE: Final[dict[str, dict[str, Any]]] = {
    "allcommands": {"is_open": True, "rules": ()},
    "+@all": {"is_open": True, "rules": ()},
    "nocommands": {"is_open": False, "rules": ()},
    "-@all": {"is_open": False, "rules": ()},
    "allkeys": {"keys": None},
    "~*": {"keys": None},
    "resetkeys": {"keys": ()},
    "allchannels": {"channels": None},
    "&*": {"channels": None},
    "resetchannels": {"channels": ()},
}


@dataclass(frozen=True, slots=True)
class User:
    """A user. passwords: their SHA-256 in hex. selectors: the first is the root selector."""

    name: str
    is_on: bool = False
    needs_password: bool = True
    passwords: tuple[str, ...] = ()
    sanitizes: bool | None = None
    selectors: tuple[Selector, ...] = (Selector(),)

    @property
    def is_free(self) -> bool:
        """Whether the user may do everything."""
        return self.selectors[0].is_free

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

    def denies(self, row: Command, args: Args) -> Denied | None:
        """Return why a call may not run, or None if it may.

        If all selectors deny it, the reason comes from the one that got furthest in its checks.
        """
        found: Denied | None = None
        for selector in self.selectors:
            denied = selector.denies(row, args)
            if denied is None:
                return None
            if found is None or _RANK[denied.kind] > _RANK[found.kind]:
                found = denied
        return found

    def may_hear(self, name: bytes, *, is_pattern: bool) -> bool:
        """Whether the user may stay subscribed to a channel, or to a pattern of channels."""
        return any(selector.has_channel(name, is_pattern=is_pattern) for selector in self.selectors)

    def accepts(self, password: bytes) -> bool:
        """Whether the user may log in with this password."""
        if not self.is_on:
            return False
        given = digest_of(password)
        found = [hmac.compare_digest(given, kept) for kept in self.passwords]
        return not self.needs_password or any(found)

    def set(self, rules: Sequence[str], find: Find) -> User:
        """Return a copy with all these rules applied, or raise RuleError, naming the bad one."""
        user = self
        for rule in _joined(rules):
            try:
                user = user._changed(rule, find)
            except RuleError as error:
                raise RuleError(f"Error in ACL SETUSER modifier '{rule}': {error}") from None
        return user

    def _changed(self, rule: str, find: Find) -> User:
        if not rule:
            raise RuleError(SYNTAX)
        change = _USER.get(rule.lower())
        if change is not None:
            return replace(self, **change)
        if rule.lower() == "reset":
            return User(self.name, sanitizes=True)
        if rule.lower() == "clearselectors":
            return replace(self, selectors=self.selectors[:1])
        if rule[0] in "><#!":
            return self._with_password(rule)
        if rule[0] == "(":
            added = Selector()
            for word in rule[1:-1].split():
                added = added.changed(word, find)
            return replace(self, selectors=(*self.selectors, added))
        return replace(self, selectors=(self.selectors[0].changed(rule, find), *self.selectors[1:]))

    def _with_password(self, rule: str) -> User:
        digest = rule[1:] if rule[0] in "#!" else digest_of(_raw(rule[1:]))
        if rule[0] in "#!" and _HASH.fullmatch(digest) is None:
            raise RuleError(_BAD_HASH)
        if rule[0] in ">#":
            kept = tuple(dict.fromkeys((*self.passwords, digest)))
            return replace(self, passwords=kept, needs_password=True)
        if digest not in self.passwords:
            raise RuleError(_NO_PASSWORD)
        return replace(self, passwords=tuple(old for old in self.passwords if old != digest))


_RANK: Final = {"command": 1, "key": 2, "channel": 3}
_USER: Final[dict[str, dict[str, Any]]] = {
    "on": {"is_on": True},
    "off": {"is_on": False},
    "nopass": {"needs_password": False, "passwords": ()},
    "resetpass": {"needs_password": True, "passwords": ()},
    "sanitize-payload": {"sanitizes": True},
    "skip-sanitize-payload": {"sanitizes": False},
}

EVERYTHING: Final = ("on", "nopass", "~*", "&*", "+@all")
"""The rules of a user that may do everything."""


def digest_of(password: bytes) -> str:
    """The hash that is stored in place of a password."""
    return hashlib.sha256(password).hexdigest()


def read_user(line: str, find: Find) -> User:
    """Parse a line of an ACL file: "user NAME rule ...". Raises RuleError."""
    words = line.split()
    if len(words) < 2 or words[0] != "user":
        raise RuleError(f"line should start with user keyword and have a name: {line[:60]!r}")
    return User(words[1]).set(words[2:], find)


# -- private ---------------------------------------------------------------------------------------


def _raw(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _without_blanks(text: str) -> str:
    if any(letter.isspace() for letter in text) or "\0" in text:
        raise RuleError(SYNTAX)
    return text


def _joined(rules: Sequence[str]) -> list[str]:
    """Join the words of each selector in parentheses. Raises RuleError if one is not closed."""
    joined: list[str] = []
    open_: list[str] = []
    for rule in rules:
        if open_ or (rule.startswith("(") and not rule.endswith(")")):
            open_.append(rule)
            if rule.endswith(")"):
                joined.append(" ".join(open_))
                open_ = []
        else:
            joined.append(rule)
    if open_:
        raise RuleError(f"Unmatched parenthesis in acl selector starting at '{open_[0]}'.")
    return joined


def _with_pattern(keys: tuple[Pattern, ...] | None, rule: str) -> tuple[Pattern, ...]:
    if keys is None:
        raise RuleError(_ALL_KEYS)
    access, text = _BOTH, rule[1:]
    if rule[0] == "%":
        letters, tilde, text = rule[1:].partition("~")
        wanted = {"R": READ, "W": WRITE, "RW": _BOTH, "WR": _BOTH}.get(letters.upper())
        if not tilde or wanted is None:
            raise RuleError(SYNTAX)
        access = wanted
    _without_blanks(text)
    if text in [pattern.text for pattern in keys]:
        return tuple(p._replace(access=p.access | access) if p.text == text else p for p in keys)
    return (*keys, Pattern(access, text, Glob(_raw(text))))


def _check_command(rule: str, find: Find) -> None:
    """Raise RuleError unless the command or category in "+name" or "-@name" exists."""
    name = rule[1:]
    if name.startswith("@"):
        if name[1:] not in CATEGORIES:
            raise RuleError(UNKNOWN)
        return
    first, bar, second = name.partition("|")
    row = find(_raw(first))
    if row is None:
        if first not in _OTHERS:
            raise RuleError(UNKNOWN)
        return
    if not bar:
        return
    if "|" in second:
        raise RuleError(_NO_FIRST)
    if not second:
        raise RuleError(SYNTAX)
    is_sub = any(sub.name == name for sub in row.subcommands)
    if not is_sub and (row.subcommands or rule[0] == "-"):
        raise RuleError(UNKNOWN)


def _channels(row: Command, args: Args) -> Iterable[tuple[bytes, bool]]:
    """The channels of a call that the rules must allow, as (channel, whether it is a pattern)."""
    channels = row.channels
    if channels is None or not channels.is_checked:
        return ()
    return [(name, channels.are_patterns) for name in channels.named_in(args)]
