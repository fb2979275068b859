"""Keyspace notifications: what was done to which key, as messages to subscribers.

Owns the events' names and channels, which are Redis's; not who subscribed (pubsub.py). Whoever must
not miss one reads the change feed instead (feeds.py): these are told once, to whoever listens.

K1  nothing is told before it is committed.
K2  with no event asked for, a write pays one truth test.

Threading: the thread that owns the node; gone() from any.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from itertools import takewhile
from typing import TYPE_CHECKING, Final, NamedTuple

from marram.commands import hash_deadlines
from marram.commands.sorted_sets import ADD_OPTIONS
from marram.foundation.coding.batch import (
    DELETE,
    EDIT,
    EXPIRE,
    OWN_KEYSPACE,
    PATCH,
    PUT,
    Batch,
    Change,
    changes_of,
)
from marram.foundation.coding.collections import HASH, LIST, SET, SORTED_SET, UNTIL
from marram.foundation.coding.entry import TYPE_STRING, entry_of
from marram.foundation.coding.streams import STREAM
from marram.foundation.native.elements import read_steps

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.rows import Row

CLASSES: Final = "g$lshzxetdn"
"""What events there are, a letter a class, in the order in which CONFIG GET shows them."""
_ALL: Final = CLASSES.rstrip("n")
_BY_KEY, _BY_EVENT, _MISSES = "K", "E", "m"
LETTERS: Final = frozenset(CLASSES + "AKEm")

_LETTERS: Final = {TYPE_STRING: "$", LIST: "l", SET: "s", HASH: "h", SORTED_SET: "z", STREAM: "t"}
"""The class of what is done to elements, by the collection's type."""

_NAMES: Final = {
    "setrange": "setrange", "append": "append", "setbit": "setbit", "bitfield": "setbit",
    "incr": "incrby", "decr": "incrby", "incrby": "incrby", "decrby": "incrby",
    "incrbyfloat": "incrbyfloat", "hmset": "hset", "hsetnx": "hset", "lpushx": "lpush",
    "rpushx": "rpush", "blpop": "lpop", "brpop": "rpop", "zincrby": "zincr",
    "bzpopmin": "zpopmin", "bzpopmax": "zpopmax", "sort": "sortstore",
    "pfadd": "pfadd", "pfmerge": "pfadd", "pfcount": "", "geoadd": "zadd",
    "georadius": "georadiusstore", "georadiusbymember": "georadiusstore",
}  # fmt: skip
"""What a command's event is called, if not by the command's name; else a string's is "set"."""
_GROUPS: Final = ("geo", "hash", "list", "set", "sorted-set", "stream")

_READERS: Final = ("xreadgroup", "xclaim", "xautoclaim", "xack")
_READS: Final = ("getdel", "getex", "getset", "pfmerge", *_READERS)
"""Commands that write, and whose keys may be missed all the same."""

_WITH_DEADLINE: Final = ("set", "setex", "psetex")
_OF_FIELDS: Final = frozenset(row.name for row in hash_deadlines.ROWS)


class _Events(NamedTuple):
    """What a command's events are called; "" for none."""

    comes: str = ""  # for a string, a collection or elements that come
    goes: str = ""  # for elements that go
    key_comes: str = ""  # for a key that is moved, whatever it holds
    key_goes: str = "del"


_MOVES: Final = {
    "rename": _Events(key_comes="rename_to", key_goes="rename_from"),
    "renamenx": _Events(key_comes="rename_to", key_goes="rename_from"),
    "move": _Events(key_comes="move_to", key_goes="move_from"),
    "copy": _Events(key_comes="copy_to"),
    "restore": _Events(key_comes="restore"),
}


def _events_of(row: Row, args: list[bytes]) -> _Events:
    """By a command that was run."""
    name, group = row.name, row.command.group
    if name in _MOVES:
        return _MOVES[name]
    if name in ("lmove", "blmove"):
        return _Events(_end(args[4]) + "push", _end(args[3]) + "pop")
    if name in ("rpoplpush", "brpoplpush"):
        return _Events("lpush", "rpop")
    if name == "xadd":
        return _Events("xadd", "xtrim")
    if name in _READERS:
        return _Events("xgroup-createconsumer")
    if name in _OF_FIELDS:
        return _Events("hset", "hdel")
    if name == "smove":
        return _Events("sadd", "srem")
    if name.endswith("mpop"):
        side = args[row.command.key_indexes(args)[-1] + 1]
        return _Events("", f"zpop{side.decode().lower()}" if "z" in name else _end(side) + "pop")
    if name == "zadd" and b"INCR" in takewhile(
        ADD_OPTIONS.__contains__, map(bytes.upper, args[2:])
    ):
        return _Events("zincr")
    if group not in _GROUPS:
        return _Events(_NAMES.get(name, "set"))
    event = _NAMES.get(name, name).replace("|", "-")
    return _Events(event, "" if event.endswith("store") else event)


def _of_deadlines(steps: bytes) -> str:
    """What it is called if fields of a hash get a deadline, or lose it; "" for other steps."""
    kind, items = read_steps(steps)[0]
    if kind != UNTIL:
        return ""
    return "hexpire" if any(items[0]) else "hpersist"


def _end(side: bytes) -> str:
    return side.decode()[0].lower()


Notice = tuple[str, int, bytes]
"""(event, keyspace, key)."""


def normal_form(letters: str) -> str:
    """The classes as CONFIG GET shows them."""
    chosen = set(letters)
    if "A" in chosen or chosen >= set(_ALL):
        kinds = "A"
    else:
        kinds = "".join(letter for letter in CLASSES if letter in chosen)
    return kinds + "".join(letter for letter in "KEm" if letter in chosen)


class Notices:
    """The node's part. classes: the letters of what is told; "" for nothing."""

    def __init__(self, node: Node) -> None:
        self.classes: frozenset[str] = frozenset()
        self._node = node
        self.command: tuple[Row, list[bytes]] | None = None  # what runs, and its arguments

    def choose(self, letters: str) -> None:
        """Tell of these classes from now on."""
        chosen = set(letters)
        if "A" in chosen:
            chosen |= set(_ALL)
        is_told = chosen & {_BY_KEY, _BY_EVENT} and chosen & {*CLASSES, _MISSES}
        self.classes = frozenset(chosen if is_told else ())
        self._node.removals.listen()

    def of(self, batch: Batch) -> list[Notice]:
        """What the command that runs is about to do; before it is written."""
        if self.command is None:
            return []
        events = _events_of(*self.command)
        notices: list[Notice] = []
        seen: set[tuple[int, bytes]] = set()
        changes: Sequence[Change] = changes_of(batch)
        for change in reversed(changes) if events.key_comes else changes:
            if change[1] == OWN_KEYSPACE:
                continue
            place = change[1], change[2]
            if change[0] != PATCH or place not in seen:  # else it is a part of the one before
                found = self._told(events, change, is_first=place not in seen)
                notices += [
                    (event, *place) for letter, event in found if event and letter in self.classes
                ]
            seen.add(place)
        if events.key_comes:
            notices.sort(key=lambda notice: notice[0] != "new")
        return notices

    def tell(self, notices: Iterable[Notice], position: int) -> None:
        """Send them, once `position` is committed; in a transaction, at its end."""
        execution = self._node.transactions.execution
        for event, keyspace, key in notices:
            name, number = event.encode(), b"%d" % keyspace
            for letter, channel, message in (
                (_BY_KEY, b"__keyspace@%s__:%s" % (number, key), name),
                (_BY_EVENT, b"__keyevent@%s__:%s" % (number, name), key),
            ):
                if letter not in self.classes:
                    continue
                if execution is None:
                    self._node.channels.publish(channel, message, position)
                else:
                    execution.messages.append((self._node.channels, channel, message))

    def gone(self, event: str, keys: Iterable[tuple[int, bytes]]) -> None:
        """Keys are about to be deleted, by no command."""
        notices = [(event, keyspace, key) for keyspace, key in keys]
        if notices:
            self._node.loop.call_soon_threadsafe(partial(self._tell_newest, notices))

    def begin(self, row: Row, args: list[bytes]) -> None:
        """A command is about to run; tell which of the keys that it reads are not there."""
        self.command = row, args
        if _MISSES not in self.classes or row.name.startswith("object"):
            return
        view = self._node.session.view
        keys = [args[at] for at in row.command.key_indexes(args)]
        if row.name == "bitop" or row.name.endswith("store"):
            del keys[0]
        elif row.name in ("copy", "sort", "georadius", "georadiusbymember"):
            del keys[1:]
        elif row.writes and row.name not in _READS:
            return
        missing = [("keymiss", view.keyspace, key) for key in keys if not view.exists(key)]
        self.tell(missing, view.reads_at)

    def _told(self, events: _Events, change: Change, *, is_first: bool) -> list[tuple[str, str]]:
        """What a change comes to, as (class, event). is_first: of its key, in the batch."""
        kind, keyspace, key, value, number, type_ = change
        held = self._node.store.engine.spaces[keyspace].get(key)
        if kind == DELETE:
            goes = [(_LETTERS[entry_of(held).type], events.goes)] if held and events.goes else []
            return [*goes, ("g", events.key_goes)]
        if kind == EXPIRE:
            return [("g", "expire" if number else "persist")]
        if kind == EDIT and number:
            event = (_of_deadlines(value or b"") if type_ == HASH else "") or events.goes
            return [(_LETTERS[type_], event)] if event else []
        if kind not in (PUT, PATCH, EDIT):
            return []
        found = [("n", "new")] if is_first and (held is None or events.key_comes) else []
        found += [("g", events.key_comes) if events.key_comes else (_LETTERS[type_], events.comes)]
        if kind == PUT and number and self._sets_deadline():
            found.append(("g", "expire"))
        return found

    def _sets_deadline(self) -> bool:
        assert self.command is not None
        row, args = self.command
        return row.name in _WITH_DEADLINE and b"KEEPTTL" not in [word.upper() for word in args[3:]]

    def _tell_newest(self, notices: list[Notice]) -> None:
        self.tell(notices, self._node.store.last)
