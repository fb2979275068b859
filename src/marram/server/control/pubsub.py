"""SUBSCRIBE, PUBLISH and the other pub/sub commands.

A change of subscriptions has no reply. It is acknowledged by one push message for each channel, in
order with the replies. Inside EXEC these messages are the command's element of EXEC's array.

Not here: the subscriptions, and delivering messages (server/node/pubsub.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Final

from marram.commands.glob import Glob
from marram.commands.grammar import declare
from marram.commands.spec import Args, ChannelArgs, Command, CommandError
from marram.commands.subcommands import container, unfitting
from marram.foundation.protocol.replies import NO_REPLY, Push, Reply
from marram.server.control.context import Context
from marram.server.node.pubsub import Channels, key_in
from marram.server.node.session import Session


def _subscribe(context: Context, args: Args) -> Reply:
    """SUBSCRIBE channel [channel ...]."""
    # Invalidations are the one kind of message that a replica publishes by itself.
    if args[1:] != [b"__redis__:invalidate"]:
        _check_gets_messages(context)
    return _change(context, b"subscribe", args[1:], context.node.channels.subscribe)


def _ssubscribe(context: Context, args: Args) -> Reply:
    """SSUBSCRIBE channel [channel ...]."""
    _check_gets_messages(context)
    return _change(context, b"ssubscribe", args[1:], context.node.shard_channels.subscribe)


def _sunsubscribe(context: Context, args: Args) -> Reply:
    """SUNSUBSCRIBE [channel ...]: without channels, from all."""
    names = args[1:] or list(context.session.shard_channels)
    return _change(context, b"sunsubscribe", names, context.node.shard_channels.unsubscribe)


def _psubscribe(context: Context, args: Args) -> Reply:
    """PSUBSCRIBE pattern [pattern ...]."""
    _check_gets_messages(context)
    return _change(context, b"psubscribe", args[1:], context.node.channels.psubscribe)


def _unsubscribe(context: Context, args: Args) -> Reply:
    """UNSUBSCRIBE [channel ...]: without channels, from all."""
    names = args[1:] or list(context.session.channels)
    return _change(context, b"unsubscribe", names, context.node.channels.unsubscribe)


def _punsubscribe(context: Context, args: Args) -> Reply:
    """PUNSUBSCRIBE [pattern ...]: without patterns, from all."""
    names = args[1:] or list(context.session.patterns)
    return _change(context, b"punsubscribe", names, context.node.channels.punsubscribe)


def _check_gets_messages(context: Context) -> None:
    """Raise CommandError at a server that the primary's messages cannot reach."""
    replication = context.node.replication
    if replication.deposed_by:
        raise CommandError(replication.write_refusal)
    if replication.is_behind_bucket:
        raise CommandError(
            "READONLY this replica follows a bucket, and gets no messages: subscribe at the primary"
        )


def _check_reaches_subscribers(context: Context) -> None:
    """Raise CommandError at a former primary, where a client that only publishes would stay."""
    replication = context.node.replication
    if replication.is_superseded:
        raise CommandError(replication.write_refusal)


def _change(
    context: Context, verb: bytes, names: Sequence[bytes], change: Callable[[Session, bytes], None]
) -> Reply:
    """Change the subscriptions one by one, each with its acknowledgement."""
    session, is_sharded = context.node.session, verb.startswith((b"ss", b"sun"))
    messages = []
    for name in names:
        change(session, name)
        messages.append(Push([verb, name, _left(session, is_sharded)]))
    # A client that unsubscribes without having subscriptions still gets one acknowledgement.
    if not names:
        messages.append(Push([verb, None, _left(session, is_sharded)]))
    if context.in_transaction:
        return messages[0] if len(messages) == 1 else messages
    for message in messages:
        context.push(message)
    return NO_REPLY


def _left(session: Session, is_sharded: bool) -> int:
    """Return the count of subscriptions that an acknowledgement reports."""
    if is_sharded:
        return len(session.shard_channels)
    return len(session.channels) + len(session.patterns)


def _publish(context: Context, args: Args) -> Reply:
    """PUBLISH channel message: the number of receivers."""
    _check_reaches_subscribers(context)
    return context.publish(args[1], args[2])


def _spublish(context: Context, args: Args) -> Reply:
    """SPUBLISH channel message: the number of receivers."""
    _check_reaches_subscribers(context)
    return context.publish(args[1], args[2], is_sharded=True)


def _channels(context: Context, args: Args) -> Reply:
    return _named(context, context.node.channels, args)


def _named(context: Context, channels: Channels, args: Args) -> Reply:
    if len(args) > 3:
        raise unfitting(args)
    names, user = list(channels.names()), context.session.user
    if user.readable is not None:
        names = [n for n in names if (key := key_in(n)) is None or user.may_be_notified(key)]
    return names if len(args) == 2 else list(filter(Glob(args[2]).matches, names))


def _numsub(context: Context, args: Args) -> Reply:
    return _counted(context.node.channels, args)


def _counted(channels: Channels, args: Args) -> Reply:
    found: list[Reply] = []
    for name in args[2:]:
        found += (name, channels.count(name))
    return found


def _numpat(context: Context, args: Args) -> Reply:
    return context.node.channels.num_patterns()


def _shard_channels(context: Context, args: Args) -> Reply:
    return _named(context, context.node.shard_channels, args)


def _shard_numsub(context: Context, args: Args) -> Reply:
    return _counted(context.node.shard_channels, args)


# -- the table -------------------------------------------------------------------------------------

_ASK: Final = "pubsub loading stale"

_declare: Final = partial(declare, "pubsub", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "subscribe",
        _subscribe,
        -2,
        "loading noscript pubsub stale",
        "channel...",
        "Listens to channels.",
        since="2.0.0",
        complexity="O(N) for N channels",
        channels=ChannelArgs(),
        while_subscribed=True,
    ),
    _declare(
        "unsubscribe",
        _unsubscribe,
        -1,
        "loading noscript pubsub stale",
        "[channel...]",
        "Stops listening to channels, or to all.",
        since="2.0.0",
        complexity="O(N) for N channels",
        while_subscribed=True,
    ),
    _declare(
        "psubscribe",
        _psubscribe,
        -2,
        "loading noscript pubsub stale",
        "pattern...",
        "Listens to the channels that match patterns.",
        since="2.0.0",
        complexity="O(N) for N patterns",
        channels=ChannelArgs(are_patterns=True),
        while_subscribed=True,
    ),
    _declare(
        "punsubscribe",
        _punsubscribe,
        -1,
        "loading noscript pubsub stale",
        "[pattern...]",
        "Stops listening to patterns, or to all.",
        since="2.0.0",
        complexity="O(N) for N patterns",
        while_subscribed=True,
    ),
    _declare(
        "publish",
        _publish,
        3,
        "pubsub loading stale fast",
        "channel message",
        "Sends a message to a channel and counts its receivers.",
        since="2.0.0",
        complexity="O(N+M) for N subscribers and M patterns",
        channels=ChannelArgs(last=1),
        may_replicate=True,
    ),
    _declare(
        "ssubscribe",
        _ssubscribe,
        -2,
        "loading noscript pubsub stale",
        "channel...",
        "Listens to channels that belong to a slot, as keys do.",
        since="7.0.0",
        complexity="O(N) for N channels",
        channels=ChannelArgs(is_sharded=True),
        while_subscribed=True,
    ),
    _declare(
        "sunsubscribe",
        _sunsubscribe,
        -1,
        "loading noscript pubsub stale",
        "[channel...]",
        "Stops listening to such channels, or to all.",
        since="7.0.0",
        complexity="O(N) for N channels",
        channels=ChannelArgs(is_sharded=True, is_checked=False),
        while_subscribed=True,
    ),
    _declare(
        "spublish",
        _spublish,
        3,
        "pubsub loading stale fast",
        "channel message",
        "Sends a message to such a channel, within the shard that has its slot.",
        since="7.0.0",
        complexity="O(N) for N subscribers",
        channels=ChannelArgs(last=1, is_sharded=True),
        may_replicate=True,
    ),
    container(
        "pubsub",
        "pubsub",
        "Inspects the subscriptions.",
        (
            _declare(
                "pubsub|channels",
                _channels,
                -2,
                _ASK,
                "[pattern]",
                "Names the channels that have subscribers.",
                since="2.8.0",
                complexity="O(N) for N channels",
            ),
            _declare(
                "pubsub|numsub",
                _numsub,
                -2,
                _ASK,
                "[channel...]",
                "Counts the subscribers of channels, without patterns.",
                since="2.8.0",
                complexity="O(N) for N channels",
            ),
            _declare(
                "pubsub|numpat",
                _numpat,
                2,
                _ASK,
                "",
                "Counts the different patterns.",
                since="2.8.0",
            ),
            _declare(
                "pubsub|shardchannels",
                _shard_channels,
                -2,
                _ASK,
                "[pattern]",
                "Names the sharded channels that have subscribers.",
                since="7.0.0",
                complexity="O(N) for N channels",
            ),
            _declare(
                "pubsub|shardnumsub",
                _shard_numsub,
                -2,
                _ASK,
                "[channel...]",
                "Counts the subscribers of sharded channels.",
                since="7.0.0",
                complexity="O(N) for N channels",
            ),
        ),
        since="2.8.0",
    ),
)
