"""Publish and subscribe: the subscribers of each channel and pattern, and delivery to them.

A session gets a message once for its channel and once for each matching pattern, in the order of
publishing. A message may reveal what its publisher has read or written, so it is not sent before
the position that the publisher depends on is committed.

A keyspace notification reaches only the users that may read its key (rule patterns-confine).

Each subscription is recorded twice, here and in its session. The two always agree.

Not here: the commands (server/control/pubsub.py), and output limits (server/listeners/).
Threading: the node's thread.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final

from marram.commands.glob import Glob
from marram.commands.spec import CommandError
from marram.foundation.protocol.replies import Push
from marram.server.node.session import CHANNEL, PATTERN, SHARD_CHANNEL, Session
from marram.server.node.settings import Settings

NOTIFICATION_PREFIX: Final = b"__key"
"""The channels of keyspace notifications begin with "__keyspace@" or "__keyevent@"."""
_NOTIFICATIONS: Final = re.compile(rb"__key(space|event)@[0-9]+__:")


class Channels:
    """The subscriptions of all sessions. A node has a second one for shard channels."""

    def __init__(self, settings: Settings, prefix: bytes = b"") -> None:
        """prefix: b"s" for sharded channels, which have no patterns."""
        self._settings = settings
        self._prefix = prefix
        self._kind = SHARD_CHANNEL if prefix else CHANNEL
        self._channels: dict[bytes, dict[Session, None]] = {}
        self._patterns: dict[bytes, tuple[Glob, dict[Session, None]]] = {}
        self.tell_others: Callable[[bytes, bytes, int], None] = _forward_nothing
        """Called by publish(). It forwards the message to the replicas and the other nodes."""

    # -- subscribing -------------------------------------------------------------------------------

    def subscribe(self, session: Session, channel: bytes) -> None:
        """Subscribe to a channel. Raises CommandError: too many subscriptions."""
        if channel not in self._of(session):
            self._check_room(session)
            session.add_subscription(self._kind, channel)
            self._channels.setdefault(channel, {})[session] = None

    def unsubscribe(self, session: Session, channel: bytes) -> None:
        """Unsubscribe from a channel, if subscribed."""
        if channel in self._of(session):
            session.remove_subscription(self._kind, channel)
            listeners = self._channels[channel]
            del listeners[session]
            if not listeners:
                del self._channels[channel]

    def psubscribe(self, session: Session, pattern: bytes) -> None:
        """Subscribe to a pattern. Raises CommandError: too many subscriptions."""
        if pattern not in session.patterns:
            self._check_room(session)
            if pattern not in self._patterns:
                self._patterns[pattern] = (Glob(pattern), {})
            session.add_subscription(PATTERN, pattern)
            self._patterns[pattern][1][session] = None

    def punsubscribe(self, session: Session, pattern: bytes) -> None:
        """Unsubscribe from a pattern, if subscribed."""
        if pattern in session.patterns:
            session.remove_subscription(PATTERN, pattern)
            listeners = self._patterns[pattern][1]
            del listeners[session]
            if not listeners:
                del self._patterns[pattern]

    def drop(self, session: Session) -> None:
        """End all subscriptions of a session."""
        for channel in list(self._of(session)):
            self.unsubscribe(session, channel)
        for pattern in list(session.patterns):
            self.punsubscribe(session, pattern)

    def leave(self, is_served: Callable[[bytes], bool]) -> None:
        """Unsubscribe all sessions from channels that moved to another shard, and notify them."""
        for channel in [channel for channel in self._channels if not is_served(channel)]:
            for session in list(self._channels[channel]):
                self.unsubscribe(session, channel)
                left = len(self._of(session))
                session.push(Push([self._prefix + b"unsubscribe", channel, left]), 0)

    def subscribers(self, prefix: bytes) -> list[Session]:
        """Return the sessions that have a channel or a pattern which begins with `prefix`."""
        patterns = [(pattern, sessions) for pattern, (_, sessions) in self._patterns.items()]
        found: dict[Session, None] = {}
        for name, sessions in (*self._channels.items(), *patterns):
            if name.startswith(prefix):
                found |= sessions
        return list(found)

    # -- publishing --------------------------------------------------------------------------------

    def audience(self, channel: bytes) -> int:
        """Return the number of deliveries that a message to this channel would make."""
        found = self.count(channel)
        for _, sessions in self._matching(channel):
            found += len(sessions)
        return found

    def publish(self, channel: bytes, message: bytes, position: int) -> int:
        """Publish a message, to be sent once `position` is committed. Count local deliveries."""
        self.tell_others(channel, message, position)
        return self.deliver(channel, message, position)

    def deliver(
        self, channel: bytes, message: bytes, position: int, *, wildcards: bool = True
    ) -> int:
        """Deliver a message to the subscribers on this node; return the number of deliveries.

        wildcards: if false, a pattern matches only if it is the channel's name.
        """
        found = 0
        listeners = self._channels.get(channel)
        if listeners:
            push = Push([self._prefix + b"message", channel, message])
            found += _send(push, _receivers(listeners, channel, message), position)
        for pattern, sessions in self._matching(channel):
            if wildcards or pattern == channel:
                push = Push([b"pmessage", pattern, channel, message])
                found += _send(push, _receivers(sessions, channel, message), position)
        return found

    # -- figures -----------------------------------------------------------------------------------

    def names(self) -> Collection[bytes]:
        """Return the channels that have subscribers, in the order in which they got their first."""
        return self._channels.keys()

    def count(self, channel: bytes) -> int:
        """Return the number of subscribers of a channel, not counting patterns."""
        return len(self._channels.get(channel, ()))

    def num_patterns(self) -> int:
        """Return the number of distinct patterns that have subscribers."""
        return len(self._patterns)

    def _matching(self, channel: bytes) -> list[tuple[bytes, dict[Session, None]]]:
        """Return the patterns that match a channel, each with its subscribers."""
        found = []
        for pattern, (glob, sessions) in self._patterns.items():
            if glob.matches(channel):
                found.append((pattern, sessions))
        return found

    def _of(self, session: Session) -> Mapping[bytes, None]:
        return session.shard_channels if self._prefix else session.channels

    def _check_room(self, session: Session) -> None:
        limit = self._settings.max_subscriptions
        if session.subscriptions >= limit:
            raise CommandError(f"ERR a connection must not have more than {limit} subscriptions")

    def _check(self) -> None:
        """Assert that the registry agrees with the sessions. Tests call it after every step."""
        for channel, listeners in self._channels.items():
            assert listeners, "a channel without listeners is forgotten"
            assert all(channel in self._of(session) for session in listeners), "sessions agree"
        for pattern, (_, sessions) in self._patterns.items():
            assert sessions, "a pattern without listeners is forgotten"
            assert all(pattern in session.patterns for session in sessions), "sessions agree"


def key_in(channel: bytes, message: bytes | None = None) -> bytes | None:
    """Return the key that a keyspace notification names; None for any other channel."""
    match = _NOTIFICATIONS.match(channel)
    if match is None:
        return None
    return channel[match.end() :] if match[1] == b"space" else message


def _send(push: Push, sessions: list[Session], position: int) -> int:
    """Send one message to each session, and return their number."""
    for session in sessions:
        session.push(push, position)
    return len(sessions)


def _receivers(sessions: Iterable[Session], channel: bytes, message: bytes) -> list[Session]:
    """Return those that may get a message. It is a copy, because a push may close a session."""
    found, user = list(sessions), None
    for session in found:
        # HOT: the channel is examined only if some user has key patterns. Most share one user.
        if session.user is not user and (user := session.user).readable is not None:
            key = key_in(channel, message)
            return found if key is None else [s for s in found if s.user.may_be_notified(key)]
    return found


def _forward_nothing(channel: bytes, message: bytes, position: int) -> None:
    """Forward nothing. Replication replaces this function."""
