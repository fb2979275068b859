"""ACL: users and their permissions, as in Redis 7.

Not here: what the rules mean (server/node/access/rights.py), and storing users
(server/node/features/users.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import Args, Command, CommandError, Support, integer
from marram.commands.subcommands import container, unfitting
from marram.foundation.protocol.replies import OK, Reply
from marram.server.control.context import Context
from marram.server.node.access.categories import CATEGORIES, categories
from marram.server.node.access.rights import Denied, Selector
from marram.server.node.deferred import Answer
from marram.server.node.features.definitions import Versioning
from marram.server.node.features.users import ROW, Users

_PASSWORD_BITS: Final = 256
_PASSWORD_BITS_MAX: Final = 4096
_LOG_ENTRIES: Final = 10
_BAD_BITS: Final = (
    "ERR ACL GENPASS argument must be the number of bits for the output password, a positive "
    "number up to 4096"
)


def _text(word: bytes) -> str:
    return word.decode("utf-8", "surrogateescape")


def _raw(text: str) -> bytes:
    return text.encode("utf-8", "surrogateescape")


def _setuser(context: Context, args: Args) -> Answer:
    """ACL SETUSER name [rule ...]."""
    name = _text(args[2])
    if not name or any(letter.isspace() or letter == "\0" for letter in name):
        raise CommandError("ERR Usernames can't contain spaces or null characters")

    def change(versioning: Versioning) -> Reply:
        context.node.users.change(name, [_text(rule) for rule in args[3:]], versioning)
        return OK

    return context.define(b"users", change)


def _deluser(context: Context, args: Args) -> Answer:
    """ACL DELUSER name [name ...]: the number of users removed."""
    names = [_text(name) for name in args[2:]]
    return context.define(b"users", partial(context.node.users.remove, names))


def _shown_users(context: Context) -> Users:
    """Return the users. With --min-acks, the reply waits until their last change is committed."""
    node = context.node
    if node.replication.has_min_acks and not node.settings.users_file:
        node.depend_on(node.store.committed_at(ROW))
    return node.users


def _getuser(context: Context, args: Args) -> Reply:
    """ACL GETUSER name."""
    user = _shown_users(context).get(_text(args[2]))
    if user is None:
        return None
    own, *more = user.selectors
    return {
        b"flags": [flag.encode() for flag in user.flags],
        b"passwords": [digest.encode() for digest in user.passwords],
        **_described(own),
        b"selectors": [_described(selector) for selector in more],
    }


def _described(selector: Selector) -> dict[bytes, Reply]:
    return {
        b"commands": _raw(selector.commands_text),
        b"keys": _raw(selector.keys_text),
        b"channels": _raw(selector.channels_text),
    }


def _users(context: Context, args: Args) -> Reply:
    return [_raw(user.name) for user in _shown_users(context)]


def _list(context: Context, args: Args) -> Reply:
    return [_raw(str(user)) for user in _shown_users(context)]


def _whoami(context: Context, args: Args) -> Reply:
    return _raw(context.session.user.name)


def _cat(context: Context, args: Args) -> Reply:
    """ACL CAT [category]."""
    if len(args) > 3:
        raise unfitting(args)
    if len(args) == 2:
        return [name.encode() for name in CATEGORIES]
    wanted = _text(args[2]).lower()
    if wanted not in CATEGORIES:
        raise CommandError(f"ERR Unknown category '{_text(args[2])}'")
    commands = [
        each for command in context.node.commands for each in (command, *command.subcommands)
    ]
    return [command.name.encode() for command in commands if wanted in categories(command)]


def _genpass(context: Context, args: Args) -> Reply:
    """ACL GENPASS [bits]: hex digits."""
    if len(args) > 3:
        raise unfitting(args)
    bits = integer(args[2], _BAD_BITS) if len(args) == 3 else _PASSWORD_BITS
    if not 0 < bits <= _PASSWORD_BITS_MAX:
        raise CommandError(_BAD_BITS)
    digits = (bits + 3) // 4
    numbers = [context.random_number() for _ in range(digits // 16 + 1)]
    return "".join(f"{number:016x}" for number in numbers)[:digits].encode()


def _dryrun(context: Context, args: Args) -> Reply:
    """ACL DRYRUN name command [arg ...]: OK, or why not."""
    user = _shown_users(context).get(_text(args[2]))
    if user is None:
        raise CommandError(f"ERR User '{_text(args[2])}' not found")
    command = args[3:]
    declared = context.node.commands.lookup(command[0])
    if declared is not None and declared.subcommands and len(command) > 1:
        wanted = f"{declared.name}|{_text(command[1]).lower()}"
        declared = next((sub for sub in declared.subcommands if sub.name == wanted), None)
    if declared is None:
        raise CommandError(f"ERR Command '{_text(command[0])}' not found")
    if not declared.accepts(len(command)):
        raise CommandError(f"ERR wrong number of arguments for '{declared.name}' command")
    denied = user.denies(declared, command)
    return OK if denied is None else _raw(why(denied))


def why(denied: Denied) -> str:
    """Return ACL DRYRUN's explanation of a denial."""
    name = _text(denied.name)
    if denied.kind == "command":
        return f"This user has no permissions to run the '{name}' command"
    return f"This user has no permissions to access the '{name}' {denied.kind}"


def _log(context: Context, args: Args) -> Reply:
    """ACL LOG [count | RESET]: denied commands and logins, newest first."""
    log = context.node.users.log
    if len(args) > 3:
        raise unfitting(args)
    if len(args) == 3 and args[2].upper() == b"RESET":
        log.clear()
        return OK
    count = max(0, integer(args[2])) if len(args) == 3 else _LOG_ENTRIES
    return [
        {
            b"count": entry.count,
            b"reason": entry.reason.encode(),
            b"context": entry.context.encode(),
            b"object": entry.object,
            b"username": _raw(entry.username),
            b"age-seconds": max(0, context.wall_ms - entry.at_ms) / 1000,
            b"client-info": _raw(entry.client),
            b"entry-id": entry.number,
            b"timestamp-created": entry.created_ms,
            b"timestamp-last-updated": entry.at_ms,
        }
        for entry in list(log)[:count]
    ]


def _load(context: Context, args: Args) -> Reply:
    """ACL LOAD: load the users file, completely or not at all."""
    context.node.users.reload()
    return OK


def _save(context: Context, args: Args) -> Reply:
    context.node.users.save()
    return OK


# -- the table -------------------------------------------------------------------------------------

_ADMIN: Final = "admin noscript loading stale"
_OPEN: Final = "noscript loading stale"

_declare: Final = partial(declare, "server", since="6.0.0", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "acl",
        "server",
        "Users, and what they may do.",
        (
            _declare(
                "acl|cat",
                _cat,
                -2,
                _OPEN,
                "[category]",
                "Names the categories, or the commands in one.",
                complexity="O(N) for N commands",
            ),
            _declare(
                "acl|deluser",
                _deluser,
                -3,
                _ADMIN,
                "username...",
                "Removes users, and ends their connections.",
            ),
            _declare(
                "acl|dryrun",
                _dryrun,
                -4,
                _ADMIN,
                "username command [arg...]",
                "Says whether a user may run a command, without running it.",
                since="7.0.0",
            ),
            _declare(
                "acl|genpass", _genpass, -2, _OPEN, "[bits:integer]", "Generates a random password."
            ),
            _declare(
                "acl|getuser",
                _getuser,
                3,
                _ADMIN,
                "username",
                "Describes a user.",
                support=Support.PARTIAL,
                note="The commands are the rules as they were given, as Redis 7.2 has them.",
            ),
            _declare(
                "acl|list",
                _list,
                2,
                _ADMIN,
                "",
                "Lists the users and their rules.",
                support=Support.PARTIAL,
                note="As GETUSER.",
            ),
            _declare("acl|load", _load, 2, _ADMIN, "", "Reloads the users file."),
            _declare(
                "acl|log",
                _log,
                -2,
                _ADMIN,
                "[operation: count|RESET]",
                "Lists recently denied commands and logins.",
            ),
            _declare("acl|save", _save, 2, _ADMIN, "", "Writes the users file."),
            _declare(
                "acl|setuser",
                _setuser,
                -3,
                _ADMIN,
                "username [rule...]",
                "Creates or changes a user; durable and replicated.",
            ),
            _declare("acl|users", _users, 2, _ADMIN, "", "Names the users."),
            _declare("acl|whoami", _whoami, 2, _OPEN, "", "Gives the user's name."),
        ),
        since="6.0.0",
    ),
)
