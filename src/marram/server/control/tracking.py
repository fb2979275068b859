"""CLIENT TRACKING and its related subcommands, with which a client sets up its client-side cache.

Not here: tracking keys, and sending invalidations (server/node/features/tracking.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, integer
from marram.foundation.protocol.replies import OK, Reply, SetReply
from marram.server.control.context import Context
from marram.server.node.features.tracking import TrackingOptions

_OTHER_MODE: Final = (
    "ERR You can't switch {} mode {}before disabling tracking for this client, and then "
    "re-enabling it with a different mode."
)
_NOT_OPTING: Final = (
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or "
    "OPTOUT mode enabled"
)
_OVERLAP: Final = (
    "ERR Prefix '{}' overlaps with {} '{}'. Prefixes for a single client must not overlap."
)


def _options(context: Context, args: Args) -> TrackingOptions:
    found, prefixes = TrackingOptions(), []
    words = iter(args)
    for given in words:
        option = given.upper()
        if option in (b"REDIRECT", b"PREFIX"):
            operand = next(words, None)
            if operand is None:
                raise CommandError(SYNTAX)
            if option == b"PREFIX":
                prefixes.append(operand)
                continue
            found.redirect = integer(operand)
            if context.node.clients.get(found.redirect) is None:
                raise CommandError("ERR The client ID you want redirect to does not exist")
        elif option == b"BCAST":
            found.is_broadcast = True
        elif option == b"OPTIN":
            found.is_opt_in = True
        elif option == b"OPTOUT":
            found.is_opt_out = True
        elif option == b"NOLOOP":
            found.no_loop = True
        else:
            raise CommandError(SYNTAX)
    found.prefixes = tuple(prefixes)
    return found


def _tracking(context: Context, args: Args) -> Reply:
    """CLIENT TRACKING ON|OFF [options]."""
    options, switch = _options(context, args[3:]), args[2].upper()
    if switch == b"OFF":
        context.node.tracking.set(context.session, None)
        return OK
    if switch != b"ON":
        raise CommandError(SYNTAX)
    before = context.node.tracking.of(context.session)
    _check(options, before)
    kept = before.prefixes if before is not None and options.is_broadcast else ()
    _check_prefixes(options.prefixes, kept)
    if options.is_broadcast:
        options.prefixes = (*kept, *options.prefixes) or (b"",)
    context.node.tracking.set(context.session, options)
    return OK


def _check(options: TrackingOptions, before: TrackingOptions | None) -> None:
    """Raise CommandError if the options conflict with each other, or with the earlier ones."""
    if options.prefixes and not options.is_broadcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if before is not None and before.is_broadcast != options.is_broadcast:
        raise CommandError(_OTHER_MODE.format("BCAST", "on/off "))
    if options.is_broadcast and (options.is_opt_in or options.is_opt_out):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if options.is_opt_in and options.is_opt_out:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if before is not None and (
        (options.is_opt_in and before.is_opt_out) or (options.is_opt_out and before.is_opt_in)
    ):
        raise CommandError(_OTHER_MODE.format("OPTIN/OPTOUT", ""))


def _check_prefixes(new: tuple[bytes, ...], kept: tuple[bytes, ...]) -> None:
    """Raise CommandError if two prefixes overlap, so that a key would be invalidated twice."""
    for at, prefix in enumerate(new):
        for what, others in (
            ("an existing prefix", kept),
            ("another provided prefix", new[at + 1 :]),
        ):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    shown = [word.decode("utf-8", "surrogateescape") for word in (prefix, other)]
                    raise CommandError(_OVERLAP.format(shown[0], what, shown[1]))


def _caching(context: Context, args: Args) -> Reply:
    """CLIENT CACHING YES|NO: applies to the next command, or to the rest of a transaction."""
    options = context.node.tracking.of(context.session)
    if options is None or not (options.is_opt_in or options.is_opt_out):
        raise CommandError(_NOT_OPTING)
    word = args[2].upper()
    if word not in (b"YES", b"NO"):
        raise CommandError(SYNTAX)
    if word == b"YES" and not options.is_opt_in:
        raise CommandError(
            "ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode."
        )
    if word == b"NO" and not options.is_opt_out:
        raise CommandError(
            "ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode."
        )
    session, caching = context.session, word == b"YES"
    if context.node.execution is None:
        session.modify_next(session.next_request._replace(caching=caching))
    else:
        session.modify_running(session.request._replace(caching=caching))
    return OK


def _tracking_info(context: Context, args: Args) -> Reply:
    """CLIENT TRACKINGINFO."""
    options = context.node.tracking.of(context.session)
    if options is None:
        return {b"flags": SetReply([b"off"]), b"redirect": -1, b"prefixes": []}
    is_broken = options.redirect and context.node.clients.get(options.redirect) is None
    session, is_in_exec = context.session, context.node.execution is not None
    caching = (session.request if is_in_exec else session.next_request).caching
    flags = [
        (b"on", True),
        (b"bcast", options.is_broadcast),
        (b"optin", options.is_opt_in),
        (b"caching-yes", caching is True),
        (b"optout", options.is_opt_out),
        (b"caching-no", caching is False),
        (b"noloop", options.no_loop),
        (b"broken_redirect", is_broken),
    ]
    return {
        b"flags": SetReply([name for name, is_set in flags if is_set]),
        b"redirect": options.redirect,
        b"prefixes": list(options.prefixes),
    }


def _getredir(context: Context, args: Args) -> Reply:
    options = context.node.tracking.of(context.session)
    return -1 if options is None else options.redirect


_declare: Final = partial(declare, "connection", since="6.0.0", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "client|tracking",
        _tracking,
        -3,
        "loading noscript stale",
        "(ON|OFF) [REDIRECT client-id] [PREFIX prefix...] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
        "Sends the client invalidations for keys that it read, or for key prefixes.",
    ),
    _declare(
        "client|trackinginfo",
        _tracking_info,
        2,
        "loading noscript stale",
        "",
        "Gives the tracking options.",
        since="6.2.0",
    ),
    _declare(
        "client|caching",
        _caching,
        3,
        "loading noscript stale",
        "(YES|NO)",
        "Says whether the client caches what the next command gives.",
    ),
    _declare(
        "client|getredir",
        _getredir,
        2,
        "loading noscript stale",
        "",
        "Gives the connection that receives this one's invalidations.",
    ),
)
