"""Commands about the server: INFO, CONFIG, TIME, SAVE, CHECKPOINT, COMPACT, BACKUP, SHUTDOWN, ...

SAVE, BGSAVE and BGREWRITEAOF make a checkpoint. Acknowledged writes are durable without them.

Not here: SLOWLOG, LATENCY, MEMORY, MONITOR and DEBUG (diagnostics.py), INFO's text
(server/control/info.py), and CONFIG's parameters (server/node/parameters.py).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

import re
import sys
from functools import partial
from typing import TYPE_CHECKING, Final

from marram.commands.grammar import declare
from marram.commands.spec import SYNTAX, Args, Command, CommandError, Support, integer, wrong_arity
from marram.commands.subcommands import container
from marram.foundation.protocol.replies import NO_REPLY, OK, Reply, Simple, Verbatim
from marram.server.control import absent, diagnostics, info
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.settings import COMPATIBLE_VERSION
from marram.storage.store.read.counting import Counted, count_at_once
from marram.version import __version__

if TYPE_CHECKING:
    from marram.storage.tools.verify import Report

_BACKUP_NAME: Final = re.compile(r"(?!\.)[A-Za-z0-9._-]{1,64}")
# DBSIZE scans a keyspace of up to this many keys, which takes some milliseconds.
_SCANNED_KEYS_MAX: Final = 10_000

# How many keys RANDOMKEY draws for a user with key patterns, before it searches the user's ranges.
_RANDOM_PICKS: Final = 16
_DRAWS: Final = sys.maxsize

_VERSION_LINE: Final = Verbatim(
    f"marram {__version__}, as Redis ver. {COMPATIBLE_VERSION}\n".encode()
)


def _info(context: Context, args: Args) -> Reply:
    """INFO [section ...]."""
    return Verbatim(info.text(context.node, [name.lower() for name in args[1:]]))


def _time(context: Context, args: Args) -> Reply:
    """TIME: seconds, microseconds; by the wall clock, to the millisecond."""
    seconds, milliseconds = divmod(context.wall_ms, 1000)
    return [b"%d" % seconds, b"%d" % (milliseconds * 1000)]


def _dbsize(context: Context, args: Args) -> Answer:
    """DBSIZE [EXACT], without expired keys. A long count runs in the background.

    Monitors poll this, so it does not scan a large keyspace for expired keys. Nor can a transaction
    or a script wait. The reply is then Redis's count, which includes them; with EXACT it is null.
    """
    if (is_exact := len(args) > 1) and (len(args) > 2 or args[1].upper() != b"EXACT"):
        raise wrong_arity("dbsize")
    if context.in_transaction:
        return None if is_exact else context.reader.count()
    store, keyspace = context.node.store, context.reader.keyspace
    with store.lock:
        is_large = store.engine.spaces[keyspace].estimate_count() > _SCANNED_KEYS_MAX
        with_expired = is_large and store.engine.scans_to_count(keyspace, store.read_ms())
        if with_expired and is_exact:
            return None
        counted = Counted(keyspace, with_expired=with_expired)
        found = count_at_once(store, counted)
    if found is None:
        return context.node.upkeep.count(counted)
    # Let the reader count, too, because that makes the reply wait for uncommitted writes.
    context.reader.count()
    return found


def _lolwut(context: Context, args: Args) -> Reply:
    """LOLWUT [VERSION version]: the version line of Redis's reply, without a picture."""
    if len(args) > 2 and args[1].upper() == b"VERSION":
        integer(args[2])
    return _VERSION_LINE


def _randomkey(context: Context, args: Args) -> Reply:
    reader, readable = context.reader, context.readable
    draw = reader.random_below(_DRAWS)
    if readable is None:
        return reader.random_key(draw)
    for _ in range(_RANDOM_PICKS):
        key = reader.random_key(reader.random_below(_DRAWS))
        if key is None or readable.has(key):
            return key
    # The user's keys are rare, so take one of the first in one of its ranges.
    draw, first = divmod(draw, len(readable.ranges) or 1)
    start: bytes | None
    for start, stop in readable.ranges[first:] + readable.ranges[:first]:
        while start is not None:
            keys, start = reader.keys(start, stop)  # noqa: PLW2901
            if found := list(filter(readable.has, keys)):
                return found[draw % len(found)]
    return None


# -- CONFIG ----------------------------------------------------------------------------------------


def _config_get(context: Context, args: Args) -> Reply:
    return context.node.parameters.get(args[2:])


def _config_set(context: Context, args: Args) -> Reply:
    if len(args) % 2:
        raise CommandError(SYNTAX)
    context.node.parameters.set(list(zip(args[2::2], args[3::2], strict=True)))
    return OK


def _config_resetstat(context: Context, args: Args) -> Reply:
    context.node.reset_statistics()
    return OK


def _config_rewrite(context: Context, args: Args) -> Reply:
    # By design, no command writes to a path that the operator or a client has chosen.
    raise CommandError("ERR CONFIG REWRITE is not supported: edit the configuration file")


# -- durability ------------------------------------------------------------------------------------


def _save(context: Context, args: Args) -> Answer:
    return context.node.upkeep.checkpoint(OK)


def _checkpoint(context: Context, args: Args) -> Answer:
    return context.node.upkeep.checkpoint(OK)


def _backup(context: Context, args: Args) -> Answer:
    """BACKUP name: [epoch, sequence number] of the last batch in the backup."""
    name = args[1].decode("ascii", "replace")
    if not _BACKUP_NAME.fullmatch(name):
        raise CommandError(
            "ERR a backup's name must have 1 to 64 letters, digits, '.', '_' and '-', and must "
            "not begin with a dot"
        )
    return context.node.upkeep.backup(name, list)


def _verify(context: Context, args: Args) -> Answer:
    """VERIFY [DIGEST [mark time]]."""
    if len(args) == 1:
        return context.node.upkeep.verify(_report)
    if args[1].upper() != b"DIGEST" or len(args) not in (2, 4):
        raise CommandError(SYNTAX)
    mark, time_ms = args[2:] or (b"", b"0")
    return context.node.upkeep.digest(mark.decode("ascii", "replace"), max(0, integer(time_ms)))


def _report(report: Report) -> Reply:
    return {
        b"ok": int(report.ok),
        b"problems": [problem.encode() for problem in report.problems],
        b"checked": [[name.encode(), size] for name, size in report.checked],
        b"rows": report.rows,
        b"batches": report.batches,
        b"torn_tail_bytes": report.torn_tail_bytes,
        b"orphans": [name.encode() for name in report.orphans],
    }


def _compact(context: Context, args: Args) -> Answer:
    return context.node.upkeep.compact(None, Simple)


def _compact_range(context: Context, args: Args) -> Answer:
    """COMPACT RANGE start stop: keys of the selected database; "" means unbounded."""
    start, stop = args[2], args[3] or None
    if stop is not None and start >= stop:
        return OK
    return context.node.upkeep.compact((context.session.keyspace, start, stop), Simple)


def _compact_pause(context: Context, args: Args) -> Reply:
    context.node.upkeep.compaction.set_paused(True)
    return OK


def _compact_resume(context: Context, args: Args) -> Reply:
    context.node.upkeep.compaction.set_paused(False)
    return OK


def _compact_status(context: Context, args: Args) -> Reply:
    return context.node.upkeep.compaction.status()


def _bgsave(context: Context, args: Args) -> Reply:
    """BGSAVE [SCHEDULE]."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX)
    if not context.node.upkeep.start_checkpoint():
        raise CommandError("ERR Background save already in progress")
    return Simple("Background saving started")


def _bgrewriteaof(context: Context, args: Args) -> Reply:
    """BGREWRITEAOF: make a checkpoint, which shortens the log as an AOF rewrite would."""
    if context.node.upkeep.start_checkpoint():
        return Simple("Background append only file rewriting started")
    # Queue another checkpoint, to follow the running one.
    context.node.upkeep.checkpoint(None)
    return Simple("Background append only file rewriting scheduled")


def _lastsave(context: Context, args: Args) -> Reply:
    return context.node.upkeep.last_save_s


def _shutdown(context: Context, args: Args) -> Reply:
    """SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] [ABORT]: no reply; the connection closes."""
    words = {argument.upper() for argument in args[1:]}
    if not words <= {b"NOSAVE", b"SAVE", b"NOW", b"FORCE", b"ABORT"} or len(words) < len(args) - 1:
        raise CommandError(SYNTAX)
    if {b"SAVE", b"NOSAVE"} <= words or (b"ABORT" in words and len(words) > 1):
        raise CommandError(SYNTAX)
    if b"ABORT" in words:
        raise CommandError("ERR No shutdown in progress.")
    if context.node.on_shutdown is None:
        raise CommandError("ERR SHUTDOWN is not available here")
    context.node.on_shutdown(b"SAVE" in words)
    return NO_REPLY


# -- the table -------------------------------------------------------------------------------------

_ADMIN: Final = "admin noscript loading stale"

_declare: Final = partial(declare, "server", control=True)

_CONFIG: Final = container(
    "config",
    "server",
    "Reads and changes the configuration while the server runs.",
    (
        _declare(
            "config|get",
            _config_get,
            -3,
            _ADMIN,
            "parameter:pattern...",
            "Gives the parameters whose names match.",
            since="2.0.0",
            complexity="O(N) for N parameters",
        ),
        _declare(
            "config|set",
            _config_set,
            -4,
            _ADMIN,
            "(parameter-value: parameter value)...",
            "Sets parameters, all or none, until the server stops.",
            since="2.0.0",
            tips="request_policy:all_nodes response_policy:all_succeeded",
        ),
        _declare(
            "config|resetstat",
            _config_resetstat,
            2,
            _ADMIN,
            "",
            "Sets the counters that INFO shows to zero.",
            since="2.0.0",
        ),
        _declare(
            "config|rewrite",
            _config_rewrite,
            2,
            _ADMIN,
            "",
            "Refused: no command writes configuration files.",
            since="2.8.0",
            support=Support.PARTIAL,
            note="Always refused.",
        ),
    ),
    since="2.0.0",
)

_COMPACTS: Final = "admin noscript no_multi"

_own: Final = partial(declare, "marram", since="0.1.0", support=Support.OWN, control=True)

_COMPACT: Final = container(
    "compact",
    "marram",
    "Compacts the store, dropping deleted and overwritten data, and answers when it is done; on "
    "the memory engine it makes a checkpoint.",
    (
        _own(
            "compact|range",
            _compact_range,
            4,
            _COMPACTS,
            "start:string stop:string",
            "The same for keys from start to stop of the selected database; an empty one is no "
            "bound.",
            complexity="O(N) for N keys",
        ),
        _own(
            "compact|pause",
            _compact_pause,
            2,
            _COMPACTS,
            "",
            "Cancels the compaction that runs and starts no further one.",
        ),
        _own("compact|resume", _compact_resume, 2, _COMPACTS, "", "Resumes compactions."),
        _own(
            "compact|status",
            _compact_status,
            2,
            "admin noscript",
            "",
            "Gives the running compactions, the compaction debt, and the totals.",
        ),
    ),
    since="0.1.0",
    bare=_compact,
    words=_COMPACTS,
    support=Support.OWN,
)

COMMANDS: Final[tuple[Command, ...]] = (
    _declare(
        "info",
        _info,
        -1,
        "loading stale",
        "[section...]",
        "Gives the server's statistics.",
        categories="dangerous",
        tips="nondeterministic_output request_policy:all_shards response_policy:special",
    ),
    _CONFIG,
    _declare(
        "time",
        _time,
        1,
        "loading stale fast",
        "",
        "Gives the time.",
        since="2.6.0",
        tips="nondeterministic_output",
    ),
    _declare(
        "dbsize",
        _dbsize,
        -1,
        "readonly fast",
        "[EXACT]",
        "Counts the keys of a keyspace.",
        categories="keyspace",
        tips="request_policy:all_shards response_policy:agg_sum",
    ),
    _declare(
        "lolwut",
        _lolwut,
        -1,
        "readonly fast",
        "[VERSION version:integer]",
        "Gives the version.",
        since="5.0.0",
        support=Support.PARTIAL,
        note="Draws no picture.",
    ),
    declare(
        "generic",
        "randomkey",
        _randomkey,
        1,
        "readonly",
        "",
        "Gives a key picked at random.",
        tips="nondeterministic_output request_policy:all_shards",
        control=True,
    ),
    _declare(
        "save",
        _save,
        1,
        "admin noscript no_async_loading no_multi",
        "",
        "Makes a checkpoint and answers when it is done. Other clients are not blocked.",
        complexity="O(N) for N keys",
    ),
    _declare(
        "bgsave",
        _bgsave,
        -1,
        "admin noscript no_async_loading",
        "[SCHEDULE]",
        "Starts a checkpoint in the background.",
    ),
    _declare(
        "bgrewriteaof",
        _bgrewriteaof,
        1,
        "admin noscript no_async_loading",
        "",
        "Starts a checkpoint in the background, or schedules one.",
    ),
    _declare(
        "lastsave",
        _lastsave,
        1,
        "loading stale fast",
        "",
        "Gives the time of the last checkpoint, seconds since 1970.",
        categories="dangerous admin",
        tips="nondeterministic_output",
    ),
    _declare(
        "shutdown",
        _shutdown,
        -1,
        "admin noscript loading stale no_multi allow_busy",
        "[save-selector: NOSAVE|SAVE] [NOW] [FORCE] [ABORT]",
        "Syncs everything and stops the server; with SAVE it makes a checkpoint first.",
    ),
    _own(
        "checkpoint",
        _checkpoint,
        1,
        "admin noscript no_multi",
        "",
        "Makes a checkpoint and answers when it is done. Other clients are not blocked.",
        complexity="O(N) for N keys",
    ),
    _COMPACT,
    _own(
        "backup",
        _backup,
        2,
        "admin noscript no_multi",
        "name",
        "Copies the store as it is now to a new directory below the server's --backup-dir.",
        complexity="O(N) for N keys",
    ),
    _own(
        "verify",
        _verify,
        -1,
        "admin noscript no_multi",
        "[DIGEST] [point: mark time:integer]",
        "Reads every byte of the store's files and says what is wrong with them. With DIGEST it "
        "gives a digest of the data instead, and the mark and time to pass to another server.",
        complexity="O(N) for N bytes",
    ),
    *diagnostics.COMMANDS,
    *absent.COMMANDS,
)
