"""Commands about the connection itself: HELLO, AUTH, PING, ECHO, SELECT, RESET and QUIT.

Replies and errors are those of Redis 7.0.

Not here: CLIENT (clients.py), COMMAND (introspection.py), and checking a password
(server/node/features/logins.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, integer
from marram.foundation.protocol.replies import OK, PONG, RESET, Reply
from marram.server.control import clients, introspection
from marram.server.control.clients import valid_name
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.settings import COMPATIBLE_VERSION

_HELLO_NOAUTH: Final = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH "
    "<user> <pass> option can be used to authenticate the client and select the RESP protocol "
    "version at the same time"
)
_NO_PASSWORD: Final = (
    "ERR AUTH <password> called without any password configured for the default user. Are you "
    "sure your configuration is correct?"
)


def hello(context: Context, args: Args) -> Answer:
    """HELLO [protover [AUTH user password] [SETNAME name]]: the handshake."""
    protocol = 0
    if len(args) > 1:
        protocol = integer(args[1], "ERR Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise CommandError("NOPROTO unsupported protocol version")
    login: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    at = 2
    while at < len(args):
        option = args[at].upper()
        if option == b"AUTH" and at + 2 < len(args):
            login = (args[at + 1], args[at + 2])
            at += 3
        elif option == b"SETNAME" and at + 1 < len(args):
            name = valid_name(args[at + 1])
            at += 2
        else:
            shown = args[at].decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Syntax error in HELLO option '{shown}'")
    session, member = context.session, context.node.member

    def greet() -> Reply:
        if name is not None:
            session.name = name
        if protocol:
            session.set_protocol(protocol)
        # INFO and ROLE still call a deposed primary "master", so that Sentinel makes it follow.
        role = context.node.replication
        return {
            b"server": b"redis",
            b"version": COMPATIBLE_VERSION.encode(),
            b"proto": session.protocol,
            b"id": session.id,
            b"mode": b"cluster" if context.node.is_member else b"standalone",
            b"role": b"replica" if role.is_replica or role.deposed_by else b"master",
            b"modules": [],
            **({b"deposed": 1} if role.deposed_by else {}),
            **({} if member is None else member.membership.shard.greeting()),
        }

    if login is not None:
        return context.node.logins.check(session, *login, greet)
    if not session.authenticated:
        raise CommandError(_HELLO_NOAUTH)
    return greet()


def auth(context: Context, args: Args) -> Answer:
    """AUTH [username] password."""
    if len(args) > 3:
        raise CommandError(SYNTAX)
    if len(args) == 2:
        if not context.node.logins.required:
            raise CommandError(_NO_PASSWORD)
        return context.node.logins.check(context.session, b"default", args[1], lambda: OK)
    return context.node.logins.check(context.session, args[1], args[2], lambda: OK)


def ping(context: Context, args: Args) -> Reply:
    """PING [message]."""
    if len(args) > 2:
        raise CommandError("ERR wrong number of arguments for 'ping' command")
    if context.session.in_subscriber_mode:
        return [b"pong", args[1] if len(args) == 2 else b""]
    return args[1] if len(args) == 2 else PONG


def echo(context: Context, args: Args) -> Reply:
    """ECHO message."""
    return args[1]


def quit_(context: Context, args: Args) -> Reply:
    """QUIT: reply, then disconnect."""
    context.session.close()
    return OK


def reset(context: Context, args: Args) -> Reply:
    """RESET: as if newly connected."""
    context.reset()
    return RESET


def select(context: Context, args: Args) -> Reply:
    """SELECT index."""
    keyspace = integer(args[1])
    context.select(keyspace)
    return OK


# -- the table -------------------------------------------------------------------------------------


_declare: Final = partial(declare, "connection", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "hello",
        hello,
        -1,
        "allow_busy fast loading no_auth no_multi noscript stale",
        "[arguments: protover:integer [auth: (AUTH username) password] [SETNAME clientname]]",
        "Chooses the protocol version, and may log in and name the connection on the way.",
        since="6.0.0",
    ),
    _declare(
        "auth",
        auth,
        -2,
        "allow_busy fast loading no_auth no_multi noscript stale",
        "[username] password",
        "Logs in, as default where no name is given.",
    ),
    _declare(
        "ping",
        ping,
        -1,
        "fast",
        "[message]",
        "Answers PONG, or the message.",
        tips="request_policy:all_shards response_policy:all_succeeded",
        while_subscribed=True,
    ),
    _declare("echo", echo, 2, "loading stale fast", "message", "Answers the message."),
    _declare(
        "quit",
        quit_,
        -1,
        "allow_busy fast loading no_auth noscript stale",
        "",
        "Answers OK and disconnects.",
        skips_queue=True,
        while_subscribed=True,
    ),
    _declare(
        "reset",
        reset,
        1,
        "allow_busy fast loading no_auth noscript stale",
        "",
        "Ends transaction, subscriptions and login, and goes back to RESP2 and database 0.",
        since="6.2.0",
        skips_queue=True,
        while_subscribed=True,
    ),
    _declare(
        "select",
        select,
        2,
        "loading stale fast",
        "index",
        "Changes the database the connection works in.",
    ),
    *clients.COMMANDS,
    *introspection.COMMANDS,
)
