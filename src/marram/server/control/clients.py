"""CLIENT: inspecting and controlling the connected clients.

Not here: CLIENT TRACKING (tracking.py), a client's line in CLIENT LIST (server/node/session.py),
and pausing (server/node/clients.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Support, integer
from marram.commands.subcommands import container, unfitting
from marram.foundation.protocol.replies import NO_REPLY, OK, Reply, Verbatim
from marram.server.control import tracking
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.session import Session

_BAD_ID: Final = "ERR client-id should be greater than 0"
_BAD_AGE: Final = "ERR maxage is not an integer or out of range"
_BAD_NAME: Final = "ERR Client names cannot contain spaces, newlines or special characters."
_NAME_MAX: Final = 1024
_PRINTABLE: Final = re.compile(rb"[!-~]*")
_TYPES: Final = {
    b"normal": "normal",
    b"pubsub": "pubsub",
    b"master": "master",
    b"replica": "replica",
    b"slave": "replica",
}


def valid_name(name: bytes, refusal: str = _BAD_NAME) -> bytes:
    """Return the name if CLIENT LIST can print it. Raises CommandError otherwise."""
    if _PRINTABLE.fullmatch(name) is None or len(name) > _NAME_MAX:
        raise CommandError(refusal)
    return name


# -- this connection -------------------------------------------------------------------------------


def _id(context: Context, args: Args) -> Reply:
    return context.session.id


def _info(context: Context, args: Args) -> Reply:
    return _lines(context, [context.session])


def _getname(context: Context, args: Args) -> Reply:
    return context.session.name or None


def _setname(context: Context, args: Args) -> Reply:
    context.session.name = valid_name(args[2])
    return OK


def _setinfo(context: Context, args: Args) -> Reply:
    attribute = args[2].lower()
    if attribute not in (b"lib-name", b"lib-ver"):
        raise CommandError(f"ERR Unrecognized option '{_shown(args[2])}'")
    refusal = f"ERR {attribute.decode()} cannot contain spaces, newlines or special characters."
    value = valid_name(args[3], refusal)
    if attribute == b"lib-name":
        context.session.lib_name = value
    else:
        context.session.lib_version = value
    return OK


def _reply(context: Context, args: Args) -> Reply:
    session = context.session
    mode = args[2].upper()
    if mode in (b"ON", b"OFF"):
        session.set_reply_off(mode == b"OFF")
    elif mode != b"SKIP":
        raise CommandError(SYNTAX)
    elif not session.is_reply_off:
        session.modify_next(session.next_request._replace(skips_reply=True))
    return OK if mode == b"ON" else NO_REPLY


def _no_evict(context: Context, args: Args) -> Reply:
    context.session.no_evict = _switch(args[2])
    return OK


def _no_touch(context: Context, args: Args) -> Reply:
    context.session.no_touch = _switch(args[2])
    return OK


def _maint_notifications(context: Context, args: Args) -> Reply:
    if _switch(args[2]):
        raise CommandError("ERR CLIENT MAINT_NOTIFICATIONS is not supported: none are sent")
    return OK


# -- all connections -------------------------------------------------------------------------------


def _list(context: Context, args: Args) -> Reply:
    if len(args) == 2:
        return _lines(context, context.node.clients)
    option = args[2].upper()
    if option == b"TYPE" and len(args) == 4:
        kind = _kind(args[3])
        return _lines(context, [one for one in context.node.clients if one.kind == kind])
    if option == b"ID" and len(args) > 3:
        ids = [integer(text, "ERR Invalid client ID") for text in args[3:]]
        found = (context.node.clients.get(session_id) for session_id in ids)
        return _lines(context, [one for one in found if one is not None])
    raise CommandError(SYNTAX)


@dataclass(slots=True)
class _Filter:
    """The filters of CLIENT KILL's newer form. A filter that is None matches every client."""

    skip_me: bool = True
    session_id: int | None = None
    kind: str | None = None
    address: str | None = None
    local_address: str | None = None
    born_by_ms: int | None = None
    user: str | None = None

    def matches(self, session: Session) -> bool:
        return (
            self.session_id in (None, session.id)
            and self.kind in (None, session.kind)
            and self.address in (None, session.address)
            and self.user in (None, session.user.name)
            and self.local_address in (None, session.local_address)
            and (self.born_by_ms is None or session.created_ms <= self.born_by_ms)
        )


def _kill(context: Context, args: Args) -> Reply:
    if len(args) == 3:
        address = _shown(args[2])
        for session in context.node.clients:
            if session.address == address:
                context.node.disconnect(session)
                return OK
        raise CommandError("ERR No such client")
    wanted = _kill_filter(context, args)
    victims = [
        session
        for session in context.node.clients
        if wanted.matches(session) and not (wanted.skip_me and session is context.session)
    ]
    for session in victims:
        context.node.disconnect(session)
    return len(victims)


def _kill_filter(context: Context, args: Args) -> _Filter:
    if len(args) % 2:
        raise CommandError(SYNTAX)
    found = _Filter()
    for option, value in zip(args[2::2], args[3::2], strict=True):
        name = option.upper()
        if name == b"ID":
            found.session_id = integer(value, _BAD_ID)
            if found.session_id < 1:
                raise CommandError(_BAD_ID)
        elif name == b"TYPE":
            found.kind = _kind(value)
        elif name == b"ADDR":
            found.address = _shown(value)
        elif name == b"LADDR":
            found.local_address = _shown(value)
        elif name == b"MAXAGE":
            age_s = integer(value, _BAD_AGE)
            if age_s < 1:
                raise CommandError("ERR maxage should be greater than 0")
            found.born_by_ms = context.now_ms - 1000 * age_s
        elif name == b"USER":
            found.user = value.decode("utf-8", "surrogateescape")
            if context.node.users.get(found.user) is None:
                raise CommandError(f"ERR No such user '{_shown(value)}'")
        elif name == b"SKIPME" and value.lower() in (b"yes", b"no"):
            found.skip_me = value.lower() == b"yes"
        else:
            raise CommandError(SYNTAX)
    return found


def _pause(context: Context, args: Args) -> Answer:
    """CLIENT PAUSE: answered once the earlier writes are durable, and so in `history_mark`."""
    duration_ms = integer(args[2], "ERR timeout is not an integer or out of range")
    if duration_ms < 0:
        raise CommandError("ERR timeout is negative")
    mode = args[3].upper() if len(args) == 4 else b"ALL"
    if len(args) > 4:
        raise unfitting(args)
    if mode not in (b"ALL", b"WRITE"):
        raise CommandError("ERR CLIENT PAUSE mode must be WRITE or ALL")
    context.node.clients.pause(duration_ms, writes_only=mode == b"WRITE")
    positions = context.node.store.positions
    last = positions.last
    if context.in_transaction:
        # EXEC cannot wait, but its reply can.
        context.depend_on(last)
        return OK

    def is_durable() -> bool:
        # A replica's rollback may shorten the log meanwhile.
        return positions.durable >= min(last, positions.last)

    if is_durable():
        return OK
    deferred = context.node.upkeep.wait_until(is_durable, 0, lambda _: OK)
    # This is no blocking command: neither CLIENT UNBLOCK nor the end of the requests cancels it.
    deferred.on_cancel = None
    return deferred


def _unpause(context: Context, args: Args) -> Reply:
    context.node.clients.unpause()
    return OK


def _unblock(context: Context, args: Args) -> Reply:
    with_error = False
    if len(args) > 4:
        raise unfitting(args)
    if len(args) == 4:
        reason = args[3].upper()
        if reason not in (b"TIMEOUT", b"ERROR"):
            raise CommandError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
        with_error = reason == b"ERROR"
    session = context.node.clients.get(integer(args[2]))
    if session is None:
        return 0
    return int(context.node.clients.unblock(session, with_error=with_error))


# -- private ---------------------------------------------------------------------------------------


def _lines(context: Context, sessions: Iterable[Session]) -> Verbatim:
    lines = [context.node.describe(session) + "\n" for session in sessions]
    return Verbatim("".join(lines).encode("utf-8", "surrogateescape"))


def _kind(text: bytes) -> str:
    kind = _TYPES.get(text.lower())
    if kind is None:
        raise CommandError(f"ERR Unknown client type '{_shown(text)}'")
    return kind


def _switch(text: bytes) -> bool:
    word = text.upper()
    if word not in (b"ON", b"OFF"):
        raise CommandError(SYNTAX)
    return word == b"ON"


def _shown(text: bytes) -> str:
    return text.decode("utf-8", "surrogateescape")


# -- the table -------------------------------------------------------------------------------------

_OWN: Final = "noscript loading stale"
_ADMIN: Final = "admin noscript loading stale"
_N: Final = "O(N) for N clients"

_TYPE: Final = "TYPE (client-type: NORMAL|MASTER|REPLICA|PUBSUB)"
_FILTERS: Final = (
    f"(new-format: ID client-id:integer|{_TYPE}|USER username|ADDR ip:port|LADDR ip:port"
    "|MAXAGE maxage:integer|SKIPME (skipme: YES|NO))..."
)
_declare: Final = partial(declare, "connection", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "client",
        "connection",
        "Inspects and controls the connected clients.",
        (
            _declare(
                "client|id", _id, 2, _OWN, "", "Gives the connection's number.", since="5.0.0"
            ),
            _declare(
                "client|info",
                _info,
                2,
                _OWN,
                "",
                "Describes this connection.",
                since="6.2.0",
                tips="nondeterministic_output",
            ),
            _declare(
                "client|list",
                _list,
                -2,
                _ADMIN,
                f"[which: {_TYPE}|ID client-id:integer...]",
                "Describes all connections, or those of a type, or some.",
                since="2.4.0",
                complexity=_N,
                tips="nondeterministic_output",
            ),
            _declare(
                "client|kill",
                _kill,
                -3,
                _ADMIN,
                f"(filter: ip:port|{_FILTERS})",
                "Disconnects clients.",
                since="2.4.0",
                complexity=_N,
            ),
            _declare(
                "client|getname",
                _getname,
                2,
                _OWN,
                "",
                "Gives the connection's name.",
                since="2.6.9",
            ),
            _declare(
                "client|setname",
                _setname,
                3,
                _OWN,
                "connection-name",
                "Names the connection.",
                since="2.6.9",
            ),
            _declare(
                "client|setinfo",
                _setinfo,
                4,
                _OWN,
                "(attr: LIB-NAME libname|LIB-VER libver)",
                "Notes the client library's name or version.",
                since="7.2.0",
                is_for_all=True,
            ),
            _declare(
                "client|reply",
                _reply,
                3,
                f"{_OWN} no_multi",
                "(on-off-skip: ON|OFF|SKIP)",
                "Turns replies off, on, or off for the next command.",
                since="3.2.0",
            ),
            _declare(
                "client|pause",
                _pause,
                -3,
                _ADMIN,
                "timeout:integer [mode: WRITE|ALL]",
                "Holds commands back for some milliseconds; answers once earlier writes are "
                "durable.",
                since="3.0.0",
            ),
            _declare(
                "client|unpause",
                _unpause,
                2,
                _ADMIN,
                "",
                "Ends a pause.",
                since="6.2.0",
                complexity=_N,
            ),
            _declare(
                "client|unblock",
                _unblock,
                -3,
                _ADMIN,
                "client-id:integer [unblock-type: TIMEOUT|ERROR]",
                "Ends another client's waiting command.",
                since="5.0.0",
            ),
            _declare(
                "client|no-evict",
                _no_evict,
                3,
                _ADMIN,
                "(enabled: ON|OFF)",
                "Accepted; marram evicts no clients.",
                since="7.0.0",
            ),
            _declare(
                "client|no-touch",
                _no_touch,
                3,
                _OWN,
                "(enabled: ON|OFF)",
                "Accepted; its reads still count as uses of a key.",
                since="7.2.0",
            ),
            *tracking.COMMANDS,
            _declare(
                "client|maint_notifications",
                _maint_notifications,
                -3,
                _OWN,
                "(enabled: ON|OFF) [option...]",
                "Turns notices about maintenance off; none are ever sent.",
                since="8.2.0",
                support=Support.PARTIAL,
                note="OFF only.",
                is_for_all=True,
            ),
        ),
        since="2.4.0",
    ),
)
