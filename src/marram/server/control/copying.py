"""Copying data to Redis and its tools: SYNC, REPLCONF and MIGRATE.

`redis-cli --rdb` announces its capabilities with REPLCONF, sends SYNC, and gets an RDB file. No
stream of commands follows the file, because marram's replicas use another protocol.

Not here: sending the data (server/node/copying/rdb_sync.py,
server/node/copying/migrate_command.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, KeySpec, Support, integer
from marram.foundation.protocol.replies import NO_REPLY, OK, Reply, Simple
from marram.server.control.context import Context
from marram.server.node.copying.migrate_command import MigrateRequest
from marram.server.node.copying.rdb_sync import EOF_MARK, FUNCTIONS, NO_KEYS
from marram.server.node.deferred import Answer

# This option of SYNC says that the client is a Redis that wants to be a replica.
_REPLICA: Final = b"replica"

_KEY_AND_KEYS: Final = (
    "ERR When using MIGRATE KEYS option, the key argument must be set to the empty string"
)
_NO_STREAM: Final = (
    "ERR a Redis cannot be a replica of marram: copy once, with redis-cli --rdb, or let marram "
    "import from the Redis"
)
_NO_KEY: Final = Simple("NOKEY")
_DEFAULT_MS: Final = 1000


def _replconf(context: Context, args: Args) -> Reply:
    """REPLCONF [option value ...]."""
    if len(args) % 2 == 0:
        raise CommandError(SYNTAX)
    options = set(context.session.sync_options)
    for at in range(1, len(args), 2):
        option, value = args[at].lower(), args[at + 1]
        if option == b"capa":
            options |= {EOF_MARK} & {value.lower()}
        elif option == b"listening-port":
            options.add(_REPLICA)
        elif option == b"rdb-only":
            if integer(value):
                options.discard(_REPLICA)
        elif option == b"rdb-filter-only":
            options -= {FUNCTIONS, NO_KEYS}
            if value.lower() not in (b"", FUNCTIONS):
                shown = value.decode("utf-8", "surrogateescape")
                raise CommandError(f"ERR Unsupported rdb-filter-only option: {shown}")
            options.add(value.lower() or NO_KEYS)
        elif option == b"ack":
            return NO_REPLY
        elif option != b"ip-address":
            shown = args[at].decode("utf-8", "surrogateescape")
            raise CommandError(f"ERR Unrecognized REPLCONF option: {shown}")
    context.session.sync_options = frozenset(options)
    return OK


def _sync(context: Context, args: Args) -> Answer:
    """SYNC; PSYNC replicationid offset: an RDB file."""
    options = context.session.sync_options
    if _REPLICA in options:
        raise CommandError(_NO_STREAM)
    head = b"" if len(args) == 1 else b"+FULLRESYNC %b 0\r\n" % (b"0" * 40)
    return context.node.copies.send_file(context.session, options, head=head)


def _migrate(context: Context, args: Args) -> Answer:
    """MIGRATE host port key|"" database timeout [COPY] [REPLACE] [AUTH password]
    [AUTH2 user password] [KEYS key ...].
    """
    copies = replaces = False
    login: tuple[bytes, ...] = ()
    keys: tuple[bytes, ...] = (args[3],)
    words = iter(range(6, len(args)))
    for at in words:
        option = args[at].upper()
        if option == b"COPY":
            copies = True
        elif option == b"REPLACE":
            replaces = True
        elif option in (b"AUTH", b"AUTH2"):
            login = tuple(_operands(args, words, 1 if option == b"AUTH" else 2))
        elif option == b"KEYS":
            if args[3]:
                raise CommandError(_KEY_AND_KEYS)
            keys = tuple(args[at + 1 :])
            break
        else:
            raise CommandError(SYNTAX)
    timeout_ms, database, port = integer(args[5]), integer(args[4]), integer(args[2])
    found = tuple(key for key in dict.fromkeys(keys) if key and context.reader.exists(key))
    if not found:
        return _NO_KEY
    if context.in_transaction:
        raise CommandError("ERR MIGRATE blocks, so it is not allowed inside MULTI")
    move = MigrateRequest(
        args[1].decode("utf-8", "replace"),
        port,
        found,
        database,
        timeout_ms if timeout_ms > 0 else _DEFAULT_MS,
        copies,
        replaces,
        login,
    )
    return context.node.copies.migrate(context.session, move)


def _operands(args: Args, words: Iterator[int], count: int) -> Iterator[bytes]:
    for _ in range(count):
        at = next(words, None)
        if at is None:
            raise CommandError(SYNTAX)
        yield args[at]


def _moved_keys(args: Args) -> list[int]:
    """Return the indexes of MIGRATE's keys."""
    if args[3]:
        return [3]
    at = 6
    # Skip the operands of AUTH and AUTH2, because a password may be the word "keys".
    while at < len(args) and args[at].upper() != b"KEYS":
        at += {b"AUTH": 2, b"AUTH2": 3}.get(args[at].upper(), 1)
    return list(range(at + 1, len(args)))


# -- the table -------------------------------------------------------------------------------------

_NOTE: Final = "Sends an RDB file, but no replication stream."
# MIGRATE names either one key as its third argument, or several keys after the word KEYS.
_MIGRATE_SPECS: Final = (
    KeySpec("RW access delete", 3),
    KeySpec("RW access delete incomplete", -2, "KEYS", last=-1),
)

_declare: Final = partial(declare, "server", support=Support.PARTIAL, control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "replconf",
        _replconf,
        -1,
        "admin noscript loading stale allow_busy",
        "",
        "Says what SYNC should send; redis-cli --rdb does.",
        since="3.0.0",
        note="Only the options that a one-time copy needs.",
    ),
    _declare(
        "sync",
        _sync,
        1,
        "admin no_async_loading no_multi noscript",
        "",
        "Sends all data as an RDB file.",
        note=_NOTE,
    ),
    _declare(
        "psync",
        _sync,
        -3,
        "admin no_async_loading no_multi noscript",
        "replicationid offset",
        "SYNC, as newer tools send it.",
        since="2.8.0",
        note=_NOTE,
    ),
    declare(
        "generic",
        "migrate",
        _migrate,
        -6,
        "write movablekeys",
        "host port key destination-db timeout [COPY] [REPLACE] [AUTH password] [AUTH2 (auth2: "
        "username password)] [KEYS key...]",
        "Moves keys to another Redis or marram server, without blocking other clients.",
        since="2.6.0",
        complexity="O(N)",
        keys=(3, 3, 1),
        find_keys=_moved_keys,
        key_specs=_MIGRATE_SPECS,
        access="RW access delete, RW access delete incomplete",
        categories="keyspace dangerous",
        tips="nondeterministic_output",
        control=True,
    ),
)
