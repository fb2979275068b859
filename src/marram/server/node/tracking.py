"""CLIENT TRACKING: invalidation messages for client-side caches.

The server remembers which clients have read each key. When the key changes, each of them gets one
invalidation and is forgotten until it reads the key again. In broadcast mode a client gets all
changed keys with its prefixes instead. No invalidation is sent before the change is committed.

As in Redis, a key is tracked by its name alone, whatever its database. While no client uses
tracking, it costs a command one truth test.

Not here: the command and its options (server/commands/tracking.py).
Threading: the node's thread; expired() from any thread.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from marram.foundation.coding.batch import DELETE_RANGE, SWAP, Change
from marram.foundation.protocol.replies import Push

if TYPE_CHECKING:
    from marram.server.node.node import Node
    from marram.server.node.rows import Row
    from marram.server.node.session import Session

_KEYS_MAX: Final = 1_000_000
_READERS_SLACK: Final = 100  # prune a key's readers beyond this plus twice the tracking sessions
_CHANNEL: Final = b"__redis__:invalidate"


@dataclass(slots=True)
class TrackingOptions:
    """A session's options of CLIENT TRACKING.

    redirect: the id of the session that gets the invalidations instead; 0 for none.
    is_broadcast, prefixes: invalidate all keys with these prefixes, whether it read them or not.
    is_opt_in: track only the commands after CLIENT CACHING YES.
    is_opt_out: track all but the commands after CLIENT CACHING NO.
    no_loop: send no invalidations for its own writes.
    caching: what CLIENT CACHING said for the next command; None if nothing.
    """

    redirect: int = 0
    is_broadcast: bool = False
    prefixes: tuple[bytes, ...] = ()
    is_opt_in: bool = False
    is_opt_out: bool = False
    no_loop: bool = False
    caching: bool | None = None


class Tracking:
    """The tracking table. by_session: the options of each session that has tracking on."""

    def __init__(self, node: Node, on_change: Callable[[], None]) -> None:
        """on_change: called when `by_session` changes."""
        self._on_change = on_change
        self._by_session: dict[Session, TrackingOptions] = {}
        self.by_session: Mapping[Session, TrackingOptions] = self._by_session
        self._node = node
        self._readers: dict[bytes, dict[int, None]] = {}  # the ids of the sessions that read a key

    def set(self, session: Session, options: TrackingOptions | None) -> None:
        """Turn tracking on for a session, or off with None."""
        if options is None:
            self._by_session.pop(session, None)
        else:
            self._by_session[session] = options
        if not self.by_session:
            self._readers.clear()
        self._node.expired_events.listen()
        self._on_change()

    def of(self, session: Session) -> TrackingOptions | None:
        """Return a session's tracking options, or None if tracking is off."""
        return self.by_session.get(session)

    def note_read(self, session: Session, row: Row, args: list[bytes]) -> None:
        """Remember the keys that a command has read, if the session may cache them."""
        options = self.by_session.get(session)
        if options is None or options.is_broadcast:
            return
        caching = options.caching
        in_transaction = session.queue is not None or self._node.transactions.execution is not None
        if not in_transaction and not row.name.startswith("client|"):
            options.caching = None  # CLIENT CACHING applies to one command, or one transaction
        if row.writes or not row.has_keys or (options.is_opt_in and caching is not True):
            return
        if options.is_opt_out and caching is False:
            return
        for index in row.command.key_indexes(args):
            readers = self._readers.setdefault(args[index], {})
            readers[session.id] = None
            if len(readers) > 2 * len(self.by_session) + _READERS_SLACK:
                self._prune(readers)
        while len(self._readers) > _KEYS_MAX:
            self._invalidate_key(next(iter(self._readers)), None, 0)

    def note_changes(
        self, changes: Iterable[Change], writer: Session | None, position: int
    ) -> None:
        """Send invalidations for changes that were written at `position`."""
        keys: dict[bytes, None] = {}
        for kind, _, key, value, _, _ in changes:
            if kind == SWAP or (kind == DELETE_RANGE and not key and value is None):
                self.forget_all(position)
            elif kind == DELETE_RANGE:
                inside = [k for k in self._readers if key <= k and (value is None or k < value)]
                keys.update(dict.fromkeys(inside))
            else:
                keys[key] = None
        self._invalidate(keys, writer, position)

    def expired(self, keys: Iterable[tuple[int, bytes]]) -> None:
        """Schedule invalidations for expired keys that are about to be deleted."""
        names = dict.fromkeys(key for _, key in keys)
        self._node.loop.call_soon_threadsafe(partial(self._invalidate_expired, names))

    def forget_all(self, position: int = 0) -> None:
        """Invalidate every client's whole cache, once `position` is committed."""
        self._readers.clear()
        for session, options in list(self.by_session.items()):
            self._send(session, options, None, position)

    # -- private -----------------------------------------------------------------------------------

    def _prune(self, readers: dict[int, None]) -> None:
        """Remove the readers that have disconnected or turned tracking off."""
        active = {session.id for session in self.by_session}
        for session_id in [each for each in readers if each not in active]:
            del readers[session_id]

    def _invalidate_expired(self, keys: dict[bytes, None]) -> None:
        self._invalidate(keys, None, self._node.store.last)

    def _invalidate(self, keys: Iterable[bytes], writer: Session | None, position: int) -> None:
        names = list(keys)
        for key in names:
            self._invalidate_key(key, writer, position)
        for session, options in list(self.by_session.items()):
            if options.is_broadcast and not (options.no_loop and session is writer):
                for prefix in options.prefixes:
                    found = [key for key in names if key.startswith(prefix)]
                    if found:
                        self._send(session, options, found, position)

    def _invalidate_key(self, key: bytes, writer: Session | None, position: int) -> None:
        for session_id in self._readers.pop(key, ()):
            session = self._node.clients.get(session_id)
            options = None if session is None else self.by_session.get(session)
            if session is None or options is None:
                continue
            if not (options.no_loop and session is writer):
                self._send(session, options, [key], position)

    def _send(
        self, session: Session, options: TrackingOptions, keys: list[bytes] | None, position: int
    ) -> None:
        """Send one invalidation to a session or its redirect target. keys: None for all keys."""
        target: Any = session
        if options.redirect:
            target = self._node.clients.get(options.redirect)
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
        if target is self._node.session:  # it must first get the reply to its running command
            self._node.loop.call_soon_threadsafe(partial(target.push, message, position))
        else:
            target.push(message, position)
