"""FUNCTION, FCALL and FCALL_RO.

Not here: storing the libraries, and running their functions (server/node/units/libraries.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Final

from marram.commands.glob import EVERYTHING, Glob
from marram.commands.grammar import declare
from marram.commands.spec import Args, Command, CommandError
from marram.commands.subcommands import container, unfitting
from marram.foundation.protocol.replies import OK, Reply, SetReply, Simple
from marram.server.control.context import Context
from marram.server.control.scripting import declare_script
from marram.server.node.deferred import Answer
from marram.server.node.features.definitions import Versioning
from marram.server.node.units.scripts import count_keys

_ENGINE: Final = b"LUA"
_POLICIES: Final = (b"APPEND", b"REPLACE", b"FLUSH")


def _fcall(context: Context, args: Args, *, reads_only: bool = False) -> Reply:
    """FCALL function numkeys [key ...] [arg ...]."""
    function = context.node.libraries.find(args[1])
    count = count_keys(args, "ERR Bad number of keys provided")
    return context.node.libraries.call(function, args, count, reads_only=reads_only)


def _change(context: Context, make: Callable[[Versioning], bytes | None]) -> Answer:
    """Change the libraries of all shards. The reply is what make() returns, or else OK."""
    return context.define(b"functions", lambda versioning: make(versioning) or OK)


def _load(context: Context, args: Args) -> Answer:
    """FUNCTION LOAD [REPLACE] code."""
    for given in args[2:-1]:
        if given.upper() != b"REPLACE":
            shown = given.decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Unknown option given: {shown}")
    return _change(context, partial(context.node.libraries.load, args[-1], replaces=len(args) > 3))


def _list(context: Context, args: Args) -> Reply:
    """FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]."""
    left, pattern = {b"WITHCODE", b"LIBRARYNAME"}, EVERYTHING
    words = iter(args[2:])
    for given in words:
        option = given.upper()
        if option not in left:
            shown = given.decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Unknown argument {shown}")
        left.remove(option)
        if option == b"LIBRARYNAME":
            name = next(words, None)
            if name is None:
                raise CommandError("ERR library name argument was not given")
            pattern = Glob(name.lower())
    found = []
    for library in context.node.libraries:
        if pattern.matches(library.name.lower()):
            shown_library: dict[bytes, Reply] = {
                b"library_name": library.name,
                b"engine": _ENGINE,
                b"functions": [
                    {
                        b"name": function.name,
                        b"description": function.description,
                        b"flags": SetReply([Simple(flag) for flag in function.flags]),
                    }
                    for function in library.functions
                ],
            }
            if b"WITHCODE" not in left:
                shown_library[b"library_code"] = library.text
            found.append(shown_library)
    return found


def _delete(context: Context, args: Args) -> Answer:
    return _change(context, partial(context.node.libraries.remove, args[2]))


def _flush(context: Context, args: Args) -> Answer:
    if len(args) > 3:
        raise unfitting(args)
    if len(args) == 3 and args[2].upper() not in (b"SYNC", b"ASYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return _change(context, context.node.libraries.flush)


def _dump(context: Context, args: Args) -> Reply:
    return context.node.libraries.dump()


def _restore(context: Context, args: Args) -> Answer:
    """FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]."""
    if len(args) > 4:
        raise unfitting(args)
    policy = args[3].upper() if len(args) == 4 else b"APPEND"
    if policy not in _POLICIES:
        raise CommandError(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
        )
    return _change(context, partial(context.node.libraries.restore, args[2], policy))


def _kill(context: Context, args: Args) -> Reply:
    context.node.scripts.kill(function=True)
    return OK


def _stats(context: Context, args: Args) -> Reply:
    running = context.node.libraries.running()
    if running is not None and context.session.user.readable is not None:
        # The call's arguments may be another user's keys and values.
        running[b"command"] = [b"fcall", running[b"name"]]
    libraries = list(context.node.libraries)
    counts = {
        b"libraries_count": len(libraries),
        b"functions_count": sum(len(library.functions) for library in libraries),
    }
    return {b"running_script": running, b"engines": {_ENGINE: counts}}


_declare: Final = partial(declare, "scripting", since="7.0.0", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    declare_script(
        "fcall", partial(_fcall), "function", "7.0.0", "Runs a function of a library, as one batch."
    ),
    declare_script(
        "fcall_ro",
        partial(_fcall, reads_only=True),
        "function",
        "7.0.0",
        "Runs a function that writes nothing.",
    ),
    container(
        "function",
        "scripting",
        "Libraries of functions, which are kept like data.",
        (
            _declare(
                "function|load",
                _load,
                -3,
                "denyoom noscript write",
                "[REPLACE] function-code",
                "Adds a library; gives its name.",
                changes_all=True,
                tips="request_policy:all_shards response_policy:all_succeeded",
            ),
            _declare(
                "function|list",
                _list,
                -2,
                "noscript",
                "[LIBRARYNAME library-name-pattern] [WITHCODE]",
                "Describes the libraries.",
                complexity="O(N) for N functions",
                tips="nondeterministic_output_order",
            ),
            _declare(
                "function|delete",
                _delete,
                3,
                "noscript write",
                "library-name",
                "Removes a library.",
                changes_all=True,
                tips="request_policy:all_shards response_policy:all_succeeded",
            ),
            _declare(
                "function|flush",
                _flush,
                -2,
                "noscript write",
                "[ASYNC|SYNC]",
                "Removes all libraries.",
                changes_all=True,
                complexity="O(N) for N functions",
                tips="request_policy:all_shards response_policy:all_succeeded",
            ),
            _declare(
                "function|dump",
                _dump,
                2,
                "noscript",
                "",
                "Gives all libraries as bytes that FUNCTION RESTORE takes.",
                complexity="O(N) for N functions",
            ),
            _declare(
                "function|restore",
                _restore,
                -3,
                "denyoom noscript write",
                "serialized-value [policy: FLUSH|APPEND|REPLACE]",
                "Adds the libraries that FUNCTION DUMP gave, also Redis's.",
                changes_all=True,
                complexity="O(N) for N functions",
                tips="request_policy:all_shards response_policy:all_succeeded",
            ),
            _declare(
                "function|kill",
                _kill,
                2,
                "allow_busy noscript",
                "",
                "Ends the function that runs, if it has written nothing.",
                tips="request_policy:all_shards response_policy:one_succeeded",
            ),
            _declare(
                "function|stats",
                _stats,
                2,
                "allow_busy noscript",
                "",
                "Says which function runs, and how many there are.",
                tips="nondeterministic_output request_policy:all_shards response_policy:special",
            ),
        ),
        since="7.0.0",
    ),
)
