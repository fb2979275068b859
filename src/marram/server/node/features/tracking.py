"""CLIENT TRACKING: invalidation messages for client-side caches.

The server remembers which clients have read each key. When the key changes, each of them gets one
invalidation and is forgotten until it reads the key again. In broadcast mode a client gets all
changed keys with its prefixes instead, as far as its user may read them. No invalidation is sent
before the change is committed.

A script's reads and writes count as its caller's. In broadcast mode, the changes of a whole EXEC or
script share one message for each prefix.

The lsm engine does not notice that a key expires in a table. So there, reading a key with a
deadline sets an alarm, which invalidates the key unless something else has done so by then.

As in Redis, a key is tracked by its name alone, whatever its database. While no client uses
tracking, it costs a command one truth test.

Not here: the command and its options (server/control/tracking.py).
Threading: the node's thread; expired() from any thread.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final

from marram.errors import Error
from marram.foundation.coding.batch import DELETE_RANGE, OWN_KEYSPACE, SWAP, Change
from marram.foundation.coding.entry import deadline_of
from marram.foundation.protocol.replies import Push
from marram.server.node.command_table import CommandEntry
from marram.server.node.loop import Timer
from marram.server.node.session import Session
from marram.server.node.state import NodeState

# A key's readers are pruned once they exceed twice the number of tracking sessions by this many.
_READERS_SLACK: Final = 100
# The timer that invalidates an expired key fires this long after the key's deadline, so that the
# store's own expiry usually comes first.
_ALARM_DELAY_MS: Final = 500
_CHANNEL: Final = b"__redis__:invalidate"


@dataclass(slots=True)
class TrackingOptions:
    """A session's options of CLIENT TRACKING.

    redirect: the id of the session that gets the invalidations instead; 0 for none.
    is_broadcast, prefixes: invalidate all keys with these prefixes, whether it read them or not.
    is_opt_in: track only the commands after CLIENT CACHING YES.
    is_opt_out: track all but the commands after CLIENT CACHING NO.
    no_loop: send no invalidations for its own writes.
    """

    redirect: int = 0
    is_broadcast: bool = False
    prefixes: tuple[bytes, ...] = ()
    is_opt_in: bool = False
    is_opt_out: bool = False
    no_loop: bool = False


class Tracking:
    """The tracking table. by_session: the options of each session that has tracking on."""

    def __init__(self, node: NodeState, on_change: Callable[[], None]) -> None:
        """on_change: called when `by_session` changes."""
        self._on_change = on_change
        self._by_session: dict[Session, TrackingOptions] = {}
        self.by_session: Mapping[Session, TrackingOptions] = self._by_session
        self._node = node
        # The sessions in broadcast mode, under each of their prefixes.
        self._by_prefix: dict[bytes, dict[Session, TrackingOptions]] = {}
        # The ids of the sessions that have read each key. This is an OrderedDict because trim()
        # takes the oldest key, which a plain dict finds only by scanning past all deleted entries.
        self._readers: OrderedDict[bytes, dict[int, None]] = OrderedDict()
        self._items = 0  # the total number of session ids in `_readers`
        # The deadline and the timer of each key that has an alarm, the oldest first.
        self._alarms: OrderedDict[bytes, tuple[int, Timer]] = OrderedDict()
        # The ids of the open sessions that have tracking on, or once had.
        self._ids: set[int] = set()
        # The changed keys that broadcast() is to send, their writer, and their position.
        self._changed: dict[bytes, None] = {}
        self._changed_by: Session | None = None
        self._changed_at = 0

    def set(self, session: Session, options: TrackingOptions | None) -> None:
        """Turn tracking on for a session, or off with None. The keys that it has read are kept."""
        for prefix in self._by_session.get(session, TrackingOptions()).prefixes:
            del self._by_prefix[prefix][session]
            if not self._by_prefix[prefix]:
                del self._by_prefix[prefix]
        if options is None:
            session.modify_next(session.next_request._replace(caching=None))
            session.modify_running(session.request._replace(caching=None))
            self._by_session.pop(session, None)
            if not self._by_session:
                self._changed, self._changed_by = {}, None
        else:
            self._by_session[session] = options
            self._ids.add(session.id)
            for prefix in options.prefixes:
                self._by_prefix.setdefault(prefix, {})[session] = options
        self._on_change()

    def drop(self, session: Session) -> None:
        """Forget a session that has ended."""
        if session.id in self._ids:
            self._ids.remove(session.id)
            self.set(session, None)
            if not self._ids:
                self.forget_all()

    def of(self, session: Session) -> TrackingOptions | None:
        """Return a session's tracking options, or None if tracking is off."""
        return self.by_session.get(session)

    def describe(self, session: Session) -> tuple[str, int]:
        """Return a session's tracking flags and its `redir`, as CLIENT LIST shows them."""
        options = self.by_session.get(session)
        if options is None:
            return "", -1
        is_broken = bool(options.redirect) and self._node.clients.get(options.redirect) is None
        return "t" + "R" * is_broken + "B" * options.is_broadcast, options.redirect

    def figures(self) -> dict[str, int]:
        """Return the size of the table, by the names of INFO."""
        return {
            "tracking_total_keys": len(self._readers),
            "tracking_total_items": self._items,
            "tracking_total_prefixes": len(self._by_prefix),
        }

    def note_read(self, session: Session, entry: CommandEntry, args: list[bytes]) -> None:
        """Remember the keys that a command has read, if its client may cache them."""
        keyspace, session = session.keyspace, self._client_of(session)
        options = self.by_session.get(session)
        needs_alarms = self._node.store.engine.drops_expired
        if options is None or (options.is_broadcast and not needs_alarms):
            return
        caching = session.request.caching
        if entry.writes or entry.is_script or not entry.has_keys:
            return
        if (options.is_opt_in and caching is not True) or (options.is_opt_out and caching is False):
            return
        for index in entry.command.key_indexes(args):
            if needs_alarms:
                # If the key cannot be read, the command has failed, and there is nothing to cache.
                with suppress(Error, OSError):
                    self._set_alarm(keyspace, args[index])
            if options.is_broadcast:
                continue
            readers = self._readers.setdefault(args[index], {})
            self._items += session.id not in readers
            readers[session.id] = None
            if len(readers) > 2 * len(self._ids) + _READERS_SLACK:
                self._prune(readers)
        self.trim()

    def trim(self) -> None:
        """Invalidate the keys that were read first, while there are more than the limit."""
        excess = len(self._readers) - (self._node.settings.max_tracked_keys or len(self._readers))
        if excess > 0:
            for key in list(islice(self._readers, excess)):
                self._invalidate_key(key, None, 0)

    def note_changes(
        self, changes: Iterable[Change], writer: Session | None, position: int
    ) -> None:
        """Send invalidations for changes that were written at `position`."""
        keys: dict[bytes, None] = {}
        for kind, keyspace, key, value, _, _ in changes:
            if keyspace == OWN_KEYSPACE:
                continue
            if kind == SWAP or (kind == DELETE_RANGE and not key and value is None):
                self.forget_all(position)
            elif kind == DELETE_RANGE:
                inside = [k for k in self._readers if key <= k and (value is None or k < value)]
                keys.update(dict.fromkeys(inside))
                self._broadcast_range(key, value, position)
            else:
                keys[key] = None
        self._invalidate(keys, writer and self._client_of(writer), position)

    def expired(self, keys: Iterable[tuple[int, bytes]]) -> None:
        """Schedule invalidations for expired keys that are about to be deleted."""
        names = dict.fromkeys(key for _, key in keys)
        self._node.loop.call_soon_threadsafe(partial(self._invalidate_expired, names))

    def forget_all(self, position: int = 0) -> None:
        """Invalidate every client's whole cache, once `position` is committed."""
        for key in list(self._alarms):
            self._cancel_alarm(key)
        self._readers.clear()
        self._items = 0
        for session, options in list(self.by_session.items()):
            self._send(session, options, None, position)

    def broadcast(self) -> None:
        """Send the changed keys to the sessions in broadcast mode."""
        keys, self._changed = self._changed, {}
        writer, self._changed_by = self._changed_by, None
        for prefix, sessions in list(self._by_prefix.items()) if keys else ():
            found = [key for key in keys if key.startswith(prefix)]
            for session, options in list(sessions.items()) if found else ():
                readable = session.user.readable
                shown = found if readable is None else list(filter(readable.has, found))
                if shown and not (options.no_loop and session is writer):
                    self._send(session, options, shown, self._changed_at)

    def rights_changed(self, session: Session) -> None:
        """Flush a cache in broadcast mode, which may hold keys that are now no longer announced."""
        options = self.by_session.get(session)
        if options is not None and options.is_broadcast and session.user.readable is not None:
            self._send(session, options, None, 0)

    # -- private -----------------------------------------------------------------------------------

    def _client_of(self, session: Session) -> Session:
        """Return the caller for the session of a running script; otherwise the session itself."""
        return session if session.id else self._node.script_caller or session

    def _set_alarm(self, keyspace: int, key: bytes) -> None:
        """Invalidate a key after its deadline, if it has one. Raises Corruption, OSError."""
        node = self._node
        space = node.store.engine.spaces[keyspace]
        rows = space.key_rows(key, key + b"\0", 1, False) if space.volatile else ()
        deadline_ms = deadline_of(rows[0][1]) if rows else 0
        is_set = key in self._alarms and self._alarms[key][0] <= deadline_ms
        if is_set or deadline_ms <= node.now_ms:
            return
        self._cancel_alarm(key)
        if 0 < node.settings.max_tracked_keys <= len(self._alarms):
            self._invalidate_expired({next(iter(self._alarms)): None})
        delay_s = (deadline_ms - node.now_ms + _ALARM_DELAY_MS) / 1000
        ring = partial(self._invalidate_expired, {key: None})
        self._alarms[key] = deadline_ms, node.loop.call_later(delay_s, ring)

    def _cancel_alarm(self, key: bytes) -> None:
        if key in self._alarms:
            self._alarms.pop(key)[1].cancel()

    def _prune(self, readers: dict[int, None]) -> None:
        """Remove the readers that have disconnected."""
        for session_id in readers.keys() - self._ids:
            del readers[session_id]
            self._items -= 1

    def _broadcast_range(self, start: bytes, stop: bytes | None, position: int) -> None:
        """Flush the caches with a prefix that overlaps a deleted range, whose keys are unknown."""
        for session, options in list(self.by_session.items()):
            if options.is_broadcast and any(
                start[: len(prefix)] <= prefix and (stop is None or prefix < stop)
                for prefix in options.prefixes
            ):
                self._send(session, options, None, position)

    def _invalidate_expired(self, keys: dict[bytes, None]) -> None:
        self._invalidate(keys, None, self._node.store.last)

    def _invalidate(self, keys: dict[bytes, None], writer: Session | None, position: int) -> None:
        for key in keys:
            self._invalidate_key(key, writer, position)
        self._changed |= keys
        self._changed_by, self._changed_at = writer, position
        # Inside EXEC or a script, Transactions.end() sends the broadcast.
        if self._node.execution is None:
            self.broadcast()

    def _invalidate_key(self, key: bytes, writer: Session | None, position: int) -> None:
        self._cancel_alarm(key)
        readers = self._readers.pop(key, ())
        self._items -= len(readers)
        for session_id in readers:
            session = self._node.clients.get(session_id)
            options = None if session is None else self.by_session.get(session)
            if session is None or options is None or options.is_broadcast:
                continue
            if not (options.no_loop and session is writer):
                self._send(session, options, [key], position)

    def _send(
        self, session: Session, options: TrackingOptions, keys: list[bytes] | None, position: int
    ) -> None:
        """Send one invalidation to a session or its redirect target. keys: None for all keys."""
        target = self._node.clients.get(options.redirect) if options.redirect else session
        if target is None:
            if session.protocol == 3:
                session.push(Push([b"tracking-redir-broken", options.redirect]), position)
            return
        if target.protocol == 3:
            message = Push([b"invalidate", keys])
        elif options.redirect and _CHANNEL in target.channels:
            message = Push([b"message", _CHANNEL, keys])
        else:
            return
        node = self._node
        if target in (node.session, node.script_caller):
            # Defer the push, so that the reply to the client's running command comes first.
            node.loop.call_soon_threadsafe(partial(target.push, message, position))
        else:
            target.push(message, position)
