"""What a command is: its declaration, its handler, and helpers to parse arguments.

A declaration (Command) holds all facts about one command. There are two kinds of handler.

A data handler is a pure function of a reader of the store and the arguments:

    run(reader, args) -> reply                     it only reads
    run(reader, args) -> Batch(reply, changes)     it writes: the store logs and applies the changes
    run(reader, args) -> put_of(reply, ...)        the same, for one string

It does no I/O, and gets time and randomness only from reader.now_ms and reader.random_below(). Data
handlers run one at a time. Each sees all earlier writes, but never its own changes. A read-only
command may return changes too, as PFCOUNT does to cache its result; they are dropped if the store
is not accepting writes. A handler that has to block the client raises context.MustWait.

A control handler deals with sessions, configuration or administration. It gets a Context
(server/control/context.py), through which it reaches the node:

    run(context, args) -> reply

args[0] is the command's name as the client sent it, and the arity has been checked. A handler
rejects a call by raising CommandError, whose text is the error reply. Nothing is changed then (P7).

Not here: the declarations themselves. Each family of commands has them in its module, and
server/control/table.py collects them.
Threading: declarations are immutable after import; handlers run on the thread that owns the store.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from marram import compiled
from marram.errors import Error
from marram.foundation.coding.batch import Change
from marram.foundation.coding.entry import MAX_MS
from marram.storage.store.clock import store_time
from marram.storage.store.keyspace_reader import KeyspaceReader

Args = Sequence[bytes]

Handler = Callable[..., object]
"""A handler returns a Reply, a Batch or a Deferred.

The result is typed as object because Deferred belongs to the server, which this package cannot
import.
"""

KeyRange = tuple[bytes, bytes | None]
"""The keys in [start, stop); a stop of None means no upper bound."""

_COLLECTION_GROUPS: Final = ("geo", "hash", "list", "set", "sorted-set", "stream")


class CommandError(Error):
    """A command is rejected. The text is the error reply, and its first word the error code."""


class Support(Enum):
    """How completely Redis's command is implemented; shown in docs/protocols/resp.md."""

    FULL = "full"
    PARTIAL = "partial"
    OWN = "marram"  # Redis has no such command


@dataclass(frozen=True, slots=True)
class Arg:
    """One argument in a command's grammar, for COMMAND DOCS, HELP and the shell's hints.

    type: one of Redis's: key, string, integer, double, pattern, unix-time, pure-token, oneof,
    block. token: the keyword before it, e.g. EX. parts: the choices of a oneof, or the members of a
    block.
    """

    name: str
    type: str = "string"
    token: str | None = None
    optional: bool = False
    multiple: bool = False
    parts: tuple[Arg, ...] = ()


@dataclass(frozen=True, slots=True)
class Events:
    """The names of the keyspace events that a command's changes cause; "" for no event.

    added: a string is written, or a collection gains or changes elements.
    removed: a collection loses elements.
    key_added: a whole key of any type arrives, as by RENAME. It replaces `added`.
    key_removed: a key is deleted.
    expire: an "expire" event follows `added` if the value is written with a deadline.
    """

    added: str = ""
    removed: str = ""
    key_added: str = ""
    key_removed: str = "del"
    expire: bool = False


@dataclass(frozen=True, slots=True)
class KeySpec:
    """One of Redis's key specifications: how a client finds some of a command's keys.

    access: what the command does to these keys, in the words of Command.access.
    index: the argument at which the search begins; 0 if clients cannot find the keys.
    keyword: if set, the keys follow this word, which is searched for from `index` on.
    is_counted: the argument at `index` is the number of keys, and they follow it.
    last, step, limit: Redis's lastkey (relative to the first key), keystep and limit.
    """

    access: str
    index: int = 0
    keyword: str = ""
    is_counted: bool = False
    last: int = 0
    step: int = 1
    limit: int = 0


@dataclass(frozen=True, slots=True)
class ChannelArgs:
    """The Pub/Sub channels that a command names, from its first argument on.

    last: 1 for one channel, -1 if all arguments are channels.
    are_patterns: they are glob patterns.
    is_sharded: each belongs to a slot, so clients route by it as by a key.
    is_checked: the user's ACL must allow them and, if sharded, this shard must own their slot.
    """

    last: int = -1
    are_patterns: bool = False
    is_sharded: bool = False
    is_checked: bool = True

    def named_in(self, args: Args) -> Args:
        """The channels in a call's arguments."""
        return args[1:] if self.last < 0 else args[1 : self.last + 1]


@dataclass(frozen=True, slots=True)
class Command:
    """A declaration: all that the server knows about one command.

    Dispatch, COMMAND, the ACL check, keyspace notifications and cluster routing read the
    declaration, and keep no lists of command names. Most fields have a default that suits most
    commands.
    """

    name: str  # in lower case; a subcommand's is "client|list"
    run: Handler  # the handler
    arity: int  # as in Redis: the number of arguments, the name included; -n means at least n
    flags: frozenset[str]  # Redis's: write, readonly, denyoom, fast, admin, noscript, ...
    group: str  # Redis's (string, hash, generic, server, ...), or marram

    # Documentation, for COMMAND DOCS, HELP, the shell and docs/protocols/resp.md.
    summary: str
    since: str = "1.0.0"  # the version of Redis, or of marram, that introduced it
    complexity: str = "O(1)"
    args: tuple[Arg, ...] = ()
    support: Support = Support.FULL
    note: str = ""  # how it differs from Redis's, in a sentence

    # Where its keys and channels are.
    keys: tuple[int, int, int] = (0, 0, 0)  # first, last (-1: the last argument), step; 0s: none
    # The indexes of the keys, where they depend on the arguments.
    find_keys: Callable[[Args], list[int]] | None = field(default=None)
    # The key ranges that it reads or writes in addition, for the ACL check.
    find_ranges: Callable[[Args], list[KeyRange]] | None = field(default=None)
    # (option, pattern) for each pattern from which it builds more key names, as SORT's BY does.
    find_patterns: Callable[[Args], list[tuple[str, bytes]]] | None = field(default=None)
    key_specs: tuple[KeySpec, ...] = ()  # only where they don't follow from `keys` and `args`
    channels: ChannelArgs | None = None

    # What it does to its keys, in the flags of Redis's key specifications: one of RO, RW, OW
    # (overwrites) and RM (removes), then any of access (reveals the value), insert, update and
    # delete. Commas separate the keys, and the last part holds for all further keys:
    # "OW update, RO access". A command that writes keys must state it. Default: "RO access".
    access: str = ""
    # Replaces `access` where the options decide, or where Redis's flags ask too little; returns its
    # parts. Only the ACL check uses it.
    find_access: Callable[[Args], list[str]] | None = field(default=None)

    # Its keyspace events: one name, Events, or a function of the arguments. The default name is
    # the command's own for a collection's command, and "set" for any other.
    events: str | Events | Callable[[Args], Events] = ""
    # Returns a change without effect, for a write that Redis reports even if it changes nothing,
    # such as LTRIM. That change replaces an empty batch while clients watch keys, track them or get
    # keyspace events.
    touch: Callable[[KeyspaceReader, Args], Change] | None = field(default=None)
    # Whether a missing key causes a "keymiss" event. Default: yes for keys that it only reads.
    keymiss: bool | None = None

    # What COMMAND INFO reports in addition; both are words separated by spaces.
    categories: str = ""  # ACL categories that replace the group's; those of the flags are added
    tips: str = ""  # Redis's command tips: how cluster clients send it and merge the replies

    # How the node runs it.
    control: bool = False  # the handler takes a Context, not a KeyspaceReader
    # The handler that replaces `run` in a shard that does not have all slots.
    run_in_cluster: Handler | None = field(default=None)
    subcommands: tuple[Command, ...] = ()
    # CLIENT PAUSE WRITE delays the command, although it lacks the flag "write".
    may_replicate: bool = False
    runs_script: bool = False  # as EVAL and FCALL do
    stands_for: tuple[Command, ...] = ()  # the user's ACL must allow these commands too
    # A batch's keywords, each with the command that the user's ACL must allow if a call has it.
    writes_as: tuple[tuple[bytes, Command], ...] = ()
    find_writes: Callable[[Args], list[bytes]] | None = field(default=None)  # a call's keywords
    # It changes what all users share. So a category allows it only together with all keys.
    changes_all: bool = False
    # No ACL rule can deny the command, because clients send it unasked, and it touches no data.
    is_for_all: bool = False
    skips_queue: bool = False  # after MULTI it runs at once and is not queued
    while_subscribed: bool = False  # a RESP2 client may send it while it has subscriptions
    counts_hits: bool = False  # its replies count as keyspace hits, or as misses if null
    # The command needs the store's data, although neither its keys nor its flags show that.
    uses_data: bool = False
    routed_by_keys: bool = True  # False: the leader runs it, whichever shard owns the keys

    @property
    def writes(self) -> bool:
        """Whether it may change data."""
        return "write" in self.flags

    def accepts(self, count: int) -> bool:
        """Whether `count` arguments, the name included, fit the arity."""
        return count == self.arity if self.arity >= 0 else count >= -self.arity

    def ranges(self, args: Args) -> list[KeyRange]:
        """Return the key ranges that a call reads or writes, in addition to its keys."""
        return [] if self.find_ranges is None else self.find_ranges(args)

    def key_indexes(self, args: Args) -> list[int]:
        """Where in args the keys are."""
        if self.find_keys is not None:
            return self.find_keys(args)
        first, last, step = self.keys
        if first == 0:
            return []
        # HOT: the ACL check, routing and tracking all call this method. Most commands have one key.
        if first == last < len(args):
            return [first]
        stop = len(args) + last if last < 0 else last
        return list(range(first, min(stop, len(args) - 1) + 1, step))

    def added_elements(self, args: Args) -> list[bytes]:
        """The arguments that it may add to a collection. max_value_bytes limits each of them."""
        if self.group not in _COLLECTION_GROUPS or "denyoom" not in self.flags:
            return []
        skipped = {0, *self.key_indexes(args)}
        return [arg for at, arg in enumerate(args) if at not in skipped]

    def access_parts(self) -> list[str]:
        """`access`, or its default, split into its parts."""
        # A write command without an `access` gets the flags that need the most ACL permissions.
        return (self.access or ("RW access update" if self.writes else "RO access")).split(", ")

    def events_of(self, args: Args) -> Events:
        """The keyspace events of a call that has run without an error."""
        events = self.events
        if isinstance(events, Events):
            return events
        if not isinstance(events, str):
            return events(args)
        if self.group not in _COLLECTION_GROUPS:
            return Events(added=events or "set")
        name = events or self.name.replace("|", "-")
        return Events(added=name, removed=name)


def named(commands: Sequence[Command], name: str) -> Command:
    """Return the declaration with this name."""
    return next(command for command in commands if command.name == name)


def with_access(indexes: list[int], parts: list[str]) -> list[tuple[int, str]]:
    """Pair each key's index with its item of access_parts(). The last item covers further keys."""
    return [(index, parts[min(at, len(parts) - 1)]) for at, index in enumerate(indexes)]


# -- errors that many commands use, in Redis's words ----------------------------------------------

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
NOT_AN_INTEGER = "ERR value is not an integer or out of range"
NOT_A_FLOAT = "ERR value is not a valid float"
SYNTAX = "ERR syntax error"
NO_SUCH_KEY = "ERR no such key"


def wrong_arity(name: str) -> CommandError:
    """The error for too many or too few arguments. name: the command's, in lower case."""
    return CommandError(f"ERR wrong number of arguments for '{name}' command")


def invalid_time(name: str) -> CommandError:
    """The error for a deadline that is out of range. name: the command's, in lower case."""
    return CommandError(f"ERR invalid expire time in '{name}' command")


# -- arguments ------------------------------------------------------------------------------------

_DIGITS_MAX = 20  # the longest 64-bit integer in decimal, sign included
_CURSOR: Final = re.compile(rb"[+-]?[0-9]{1,40}")  # without the spaces that strtoul skips
_MAX_MS = MAX_MS  # an alias, which spec.pxd declares as a C integer

# Compiled, a loop over the digits is fastest; interpreted, int() is.
_COMPILED = compiled.state() == "compiled"
_DIGITS_SHORT = 18
_NO_INTEGER = 10**18


def short_integer(text: bytes) -> int:
    """integer() for up to _DIGITS_SHORT bytes. Returns _NO_INTEGER instead of raising."""
    size = len(text)
    is_negative = size > 1 and text[0] == 45
    at = 1 if is_negative else 0
    if at == size or (text[at] == 48 and size > 1):
        return _NO_INTEGER
    number = 0
    while at < size:
        if not 48 <= text[at] <= 57:
            return _NO_INTEGER
        number = number * 10 + text[at] - 48
        at += 1
    return -number if is_negative else number


def integer(text: bytes, error: str = NOT_AN_INTEGER) -> int:
    """Parse a signed 64-bit integer: no "+", spaces or leading 0s. Raises CommandError(error)."""
    if _COMPILED and len(text) <= _DIGITS_SHORT:
        short = short_integer(text)
        if short == _NO_INTEGER:
            raise CommandError(error)
        return short
    digits = text[1:] if text[:1] == b"-" else text
    if not digits.isdigit() or len(text) > _DIGITS_MAX or (digits[0] == 0x30 and text != b"0"):
        raise CommandError(error)
    number = int(text)
    if not -(2**63) <= number < 2**63:
        raise CommandError(error)
    return number


def parse_cursor(text: bytes) -> int:
    """Parse a scan's cursor like C's strtoul, with nothing left over. Raises CommandError."""
    # Redis accepts an empty cursor as 0.
    if text in (b"0", b""):
        return 0
    if _CURSOR.fullmatch(text) is None or abs(number := int(text)) >= 2**64:
        raise CommandError("ERR invalid cursor")
    return number % 2**64


def following(words: Iterator[bytes]) -> bytes:
    """Return the argument of the option that was just read. Raises CommandError if it is absent."""
    found = next(words, None)
    if found is None:
        raise CommandError(SYNTAX)
    return found


def counted(args: Args, at: int, least: int) -> int:
    """Parse args[at] as the number of items that follow, each of at least `least` arguments.

    Raises CommandError if it is not a count, or if too few arguments follow.
    """
    if at >= len(args):
        raise CommandError(SYNTAX)
    count = integer(args[at])
    if not 0 <= count <= (len(args) - at - 1) // least:
        raise CommandError(SYNTAX)
    return count


class Unit:
    """How an option gives a deadline: ms per unit, and whether it counts from now or from 1970."""

    __slots__ = ("ms", "relative")

    def __init__(self, ms: int, relative: bool) -> None:
        self.ms: int = ms
        self.relative: bool = relative


UNITS: Final = {
    b"EX": Unit(1000, relative=True),
    b"PX": Unit(1, relative=True),
    b"EXAT": Unit(1000, relative=False),
    b"PXAT": Unit(1, relative=False),
}
"""The expiry options of SET, GETEX and others. EXPIRE also takes negative times: expiry.py."""


def deadline(text: bytes, unit: Unit, reader: KeyspaceReader, command: str) -> int:
    """Parse an expiry option's argument into a deadline in [1, 2**63), which may have passed.

    Raises CommandError if it is not an integer, not positive, or too large.
    """
    count = integer(text)
    since_ms = reader.now_ms if unit.relative else 0
    if not 0 < count <= (_MAX_MS - since_ms) // unit.ms:
        raise invalid_time(command)
    at_ms = since_ms + count * unit.ms
    return at_ms if unit.relative else store_time(at_ms, reader.ahead_ms)


def batch_time(text: bytes, command: str) -> int:
    """Parse the number in the expiry of a PUT in COMMITIF or COMMITAT. Raises CommandError."""
    time_ms = integer(text.removeprefix(b"+"))
    if time_ms < 0 or text == b"+0":
        raise invalid_time(command)
    return time_ms


def batch_deadline(text: bytes, reader: KeyspaceReader, command: str) -> int:
    """Parse the expiry of a PUT in COMMITIF or COMMITAT into a deadline.

    The text is a Unix time in ms, "+ms" from now, or 0 for no deadline.
    """
    if text.startswith(b"+"):
        return deadline(text[1:], UNITS[b"PX"], reader, command)
    return store_time(batch_time(text, command), reader.ahead_ms)
