"""Keyspace notifications: Pub/Sub messages that report what happened to which key.

Before a command's batch is written, of() derives the events from its changes and from the names
in the command's declaration (Command.events). publish_events() then publishes them on Redis's
channels, but not before the batch is committed. With notifications off, a write pays for one truth
test.

A message is sent once, to the clients that are subscribed at that time. A client that must not miss
a change reads the change feed instead (feeds.py).

Not here: the subscriptions (pubsub.py).
Threading: the thread that owns the node; report_deletions() from any thread.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

from marram.commands.spec import Command, Events, with_access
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
from marram.foundation.native.elements import read_ops
from marram.server.node.command_table import CommandEntry
from marram.server.node.pubsub import Channels
from marram.server.node.state import NodeState

CLASSES: Final = "g$lshzxetdn"
"""The letters of the event classes, in the order in which CONFIG GET shows them."""
_ALL: Final = CLASSES.rstrip("n")
_BY_KEY, _BY_EVENT, _MISSES = "K", "E", "m"
LETTERS: Final = frozenset(CLASSES + "AKEm")
_NOT_OF_BATCHES: Final = frozenset("KEmxe")
"""The letters that enable no event of a command's batch, such as those of the common value "Ex"."""

_LETTERS: Final = {TYPE_STRING: "$", LIST: "l", SET: "s", HASH: "h", SORTED_SET: "z", STREAM: "t"}
"""The class of the events on a value, by the value's type."""


def _keymiss_indexes(command: Command, args: list[bytes]) -> list[int]:
    """The indexes of the keys that cause a "keymiss" event if they do not exist."""
    if command.keymiss is False:
        return []
    indexes = command.key_indexes(args)
    if command.keymiss or not command.writes:
        return indexes
    keys = with_access(indexes, command.access_parts())
    return [index for index, part in keys if part.startswith("RO")]


def _of_deadlines(ops: bytes) -> str:
    """The event for ops that set or clear the deadlines of hash fields; "" for other ops."""
    kind, items = read_ops(ops)[0]
    if kind != UNTIL:
        return ""
    return "hexpire" if any(items[0]) else "hpersist"


Notice = tuple[str, int, bytes]
"""(event, keyspace, key)."""


def normal_form(letters: str) -> str:
    """A value of notify-keyspace-events as CONFIG GET shows it."""
    chosen = set(letters)
    if "A" in chosen or chosen >= set(_ALL):
        kinds = "A"
    else:
        kinds = "".join(letter for letter in CLASSES if letter in chosen)
    return kinds + "".join(letter for letter in "KEm" if letter in chosen)


class Notices:
    """A node's keyspace notifications. classes: the enabled letters; empty if nothing is sent."""

    def __init__(self, node: NodeState, channels: Channels) -> None:
        self.classes: frozenset[str] = frozenset()
        self._node = node
        self._channels = channels
        # This is the running command, with its arguments.
        self.command: tuple[CommandEntry, list[bytes]] | None = None

    def choose(self, letters: str) -> None:
        """Enable the classes in `letters`, a value of notify-keyspace-events, and no others."""
        chosen = set(letters)
        if "A" in chosen:
            chosen |= set(_ALL)
        is_enabled = chosen & {_BY_KEY, _BY_EVENT} and chosen & {*CLASSES, _MISSES}
        self.classes = frozenset(chosen if is_enabled else ())

    def of(self, batch: Batch) -> list[Notice]:
        """The events of the running command's batch. Call this before the batch is applied."""
        if self.command is None or self.classes <= _NOT_OF_BATCHES:
            return []
        entry, args = self.command
        events = entry.command.events_of(args)
        notices: list[Notice] = []
        seen: set[tuple[int, bytes]] = set()
        changes: Sequence[Change] = changes_of(batch)
        for change in reversed(changes) if events.key_added else changes:
            if change[1] == OWN_KEYSPACE:
                continue
            place = change[1], change[2]
            # A PATCH of a key that this batch has already changed is part of that earlier event.
            if change[0] != PATCH or place not in seen:
                found = self._events_of(events, change, is_first=place not in seen)
                notices += [
                    (event, *place) for letter, event in found if event and letter in self.classes
                ]
            seen.add(place)
        if events.key_added:
            notices.sort(key=lambda notice: notice[0] != "new")
        return notices

    def publish_events(self, notices: Iterable[Notice], position: int) -> None:
        """Publish the events once `position` is committed; in a transaction, at its end."""
        execution = self._node.execution
        for event, keyspace, key in notices:
            name, number = event.encode(), b"%d" % keyspace
            for letter, channel, message in (
                (_BY_KEY, b"__keyspace@%s__:%s" % (number, key), name),
                (_BY_EVENT, b"__keyevent@%s__:%s" % (number, name), key),
            ):
                if letter not in self.classes:
                    continue
                if execution is None:
                    self._channels.publish(channel, message, position)
                else:
                    execution.messages.append((self._channels, channel, message))

    def report_deletions(self, event: str, keys: Iterable[tuple[int, bytes]]) -> None:
        """Report keys that the store is about to delete by itself: by expiry or by eviction."""
        notices = [(event, keyspace, key) for keyspace, key in keys]
        if notices:
            self._node.loop.call_soon_threadsafe(partial(self._publish_at_newest, notices))

    def begin(self, entry: CommandEntry, args: list[bytes]) -> None:
        """Note the command that is about to run, and publish "keymiss" for its missing keys."""
        self.command = entry, args
        if _MISSES not in self.classes:
            return
        reader = self._node.session.reader
        keys = [args[at] for at in _keymiss_indexes(entry.command, args)]
        missing = [("keymiss", reader.keyspace, key) for key in keys if not reader.exists(key)]
        self.publish_events(missing, reader.reads_at)

    def _events_of(
        self, events: Events, change: Change, *, is_first: bool
    ) -> list[tuple[str, str]]:
        """Return the (class, event) pairs of one change.

        is_first: this is the batch's first change of that key.
        """
        kind, keyspace, key, value, number, type_ = change
        entry = self._node.store.engine.spaces[keyspace].get(key)
        if kind == DELETE:
            # This DELETE stands for the removal of a collection's last elements, so report both
            # events.
            if entry and events.removed:
                return [(_LETTERS[entry_of(entry).type], events.removed), ("g", events.key_removed)]
            return [("g", events.key_removed)]
        if kind == EXPIRE:
            return [("g", "expire" if number else "persist")]
        if kind == EDIT and number:
            event = (_of_deadlines(value or b"") if type_ == HASH else "") or events.removed
            return [(_LETTERS[type_], event)] if event else []
        if kind not in (PUT, PATCH, EDIT):
            return []
        found = [("n", "new")] if is_first and (entry is None or events.key_added) else []
        found += [("g", events.key_added) if events.key_added else (_LETTERS[type_], events.added)]
        if kind == PUT and number and events.expire:
            found.append(("g", "expire"))
        return found

    def _publish_at_newest(self, notices: list[Notice]) -> None:
        self.publish_events(notices, self._node.store.last)
