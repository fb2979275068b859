"""EVAL, EVALSHA, their read-only forms, and SCRIPT.

Not here: caching and running scripts (server/node/units/scripts.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, Command, CommandError, Support
from marram.commands.subcommands import container
from marram.foundation.protocol.replies import OK, Reply
from marram.server.control.context import Context
from marram.server.node.units.scripts import count_keys


def _eval(context: Context, args: Args) -> Reply:
    return context.node.scripts.run_text(args, False)


def _eval_ro(context: Context, args: Args) -> Reply:
    return context.node.scripts.run_text(args, True)


def _evalsha(context: Context, args: Args) -> Reply:
    return context.node.scripts.run(args, False)


def _evalsha_ro(context: Context, args: Args) -> Reply:
    return context.node.scripts.run(args, True)


def _keys(args: Args) -> list[int]:
    """Return the indexes of the keys; none if numkeys is invalid."""
    try:
        return list(range(3, 3 + count_keys(args)))
    except CommandError:
        return []


def _load(context: Context, args: Args) -> Reply:
    return context.node.scripts.load(args[2])


def _exists(context: Context, args: Args) -> Reply:
    return [int(context.node.scripts.exists(name)) for name in args[2:]]


def _flush(context: Context, args: Args) -> Reply:
    if len(args) > 3 or (len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    context.node.scripts.flush()
    return OK


def _kill(context: Context, args: Args) -> Reply:
    context.node.scripts.kill()
    return OK


def _debug(context: Context, args: Args) -> Reply:
    mode = args[2].upper()
    if mode in (b"YES", b"SYNC"):
        raise CommandError("ERR scripts cannot be debugged here")
    if mode != b"NO":
        raise CommandError("ERR Use SCRIPT DEBUG YES/SYNC/NO")
    return OK


_WORDS: Final = "noscript stale skip_monitor no_mandatory_keys movablekeys"


def declare_script(
    name: str, run: Callable[[Context, Args], Reply], what: str, since: str, summary: str
) -> Command:
    """Return the declaration of EVAL, FCALL or a variant. what: the name of its first argument."""
    reads_only = name.endswith("_ro")
    return declare(
        "scripting",
        name,
        run,
        -3,
        f"readonly {_WORDS}" if reads_only else _WORDS,
        f"{what} numkeys [key...] [arg...]",
        summary,
        since=since,
        complexity="Depends on the script that is executed.",
        control=True,
        find_keys=_keys,
        access="RO access" if reads_only else "RW access update",
        runs_script=True,
        may_replicate=not reads_only,
    )


_declare: Final = partial(declare, "scripting", since="2.6.0", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    declare_script("eval", _eval, "script", "2.6.0", "Runs a script in Lua, as one batch."),
    declare_script("evalsha", _evalsha, "sha1", "2.6.0", "Runs a cached script."),
    declare_script("eval_ro", _eval_ro, "script", "7.0.0", "Runs a script that writes nothing."),
    declare_script(
        "evalsha_ro", _evalsha_ro, "sha1", "7.0.0", "Runs a cached script that writes nothing."
    ),
    container(
        "script",
        "scripting",
        "Manages the script cache.",
        (
            _declare(
                "script|load",
                _load,
                3,
                "noscript stale",
                "script",
                "Keeps a script until SCRIPT FLUSH; gives its SHA1.",
                complexity="O(N) with N being the length in bytes of the script body.",
                tips="request_policy:all_nodes response_policy:all_succeeded",
            ),
            _declare(
                "script|exists",
                _exists,
                -3,
                "noscript",
                "sha1...",
                "Says for each SHA1 if the script is cached.",
                complexity="O(N) with N being the number of scripts to check.",
                tips="request_policy:all_shards response_policy:agg_logical_and",
            ),
            _declare(
                "script|flush",
                _flush,
                -2,
                "noscript",
                "[ASYNC|SYNC]",
                "Forgets all scripts.",
                complexity="O(N) with N being the number of scripts in cache",
                tips="request_policy:all_nodes response_policy:all_succeeded",
            ),
            _declare(
                "script|kill",
                _kill,
                2,
                "noscript allow_busy",
                "",
                "Ends the script that runs, if it has written nothing.",
                tips="request_policy:all_shards response_policy:one_succeeded",
            ),
            _declare(
                "script|debug",
                _debug,
                3,
                "noscript",
                "(mode: YES|SYNC|NO)",
                "Takes NO: there is no debugger.",
                since="3.2.0",
                support=Support.PARTIAL,
                note="Only NO.",
            ),
        ),
        since="2.6.0",
    ),
)
