"""SLOWLOG, LATENCY, MEMORY, MONITOR and DEBUG: inspecting a running server.

The node refuses DEBUG before it gets here, unless the operator has enabled it.

Not here: taking and keeping the measurements (server/node/).
Threading: control handlers, which run on the node's thread.
"""

from __future__ import annotations

import re
from functools import partial
from typing import Final

from marram.commands.elements import encoding
from marram.commands.grammar import declare
from marram.commands.spec import NO_SUCH_KEY, SYNTAX, Args, Command, CommandError, Support, integer
from marram.commands.subcommands import container, unfitting
from marram.foundation.coding.entry import TYPE_STRING
from marram.foundation.native.packed import KEY_BYTES
from marram.foundation.protocol.replies import (
    OK,
    ErrorReply,
    Push,
    Reply,
    SetReply,
    Simple,
    Unframed,
    Verbatim,
    wire_to_text,
)
from marram.server.control import info
from marram.server.control.context import Context
from marram.server.node.deferred import Answer
from marram.server.node.reports.process import usage

# -- SLOWLOG ---------------------------------------------------------------------------------------

_BAD_COUNT: Final = "ERR count should be greater than or equal to -1"


def _slowlog_get(context: Context, args: Args) -> Reply:
    if len(args) > 3:
        raise unfitting(args)
    count = integer(args[2], _BAD_COUNT) if len(args) == 3 else 10
    if count < -1:
        raise CommandError(_BAD_COUNT)
    return [
        [
            entry.number,
            entry.time_s,
            entry.elapsed_us,
            entry.args,
            entry.address.encode("utf-8", "surrogateescape"),
            entry.name,
        ]
        for entry in context.node.slowlog.newest(None if count == -1 else count)
    ]


def _slowlog_len(context: Context, args: Args) -> Reply:
    return len(context.node.slowlog)


def _slowlog_reset(context: Context, args: Args) -> Reply:
    context.node.slowlog.clear()
    return OK


# -- LATENCY ---------------------------------------------------------------------------------------


def _latency_latest(context: Context, args: Args) -> Reply:
    latency = context.node.latency
    return [
        [event.encode(), *samples[-1], latency.worst_ms(event)]
        for event, samples in latency.events().items()
    ]


def _latency_history(context: Context, args: Args) -> Reply:
    samples = context.node.latency.events().get(_event(args[2]), ())
    return [list(sample) for sample in samples]


def _latency_reset(context: Context, args: Args) -> Reply:
    latency = context.node.latency
    events = [_event(name) for name in args[2:]] or list(latency.events())
    return sum(latency.reset(event) for event in events)


def _latency_histogram(context: Context, args: Args) -> Reply:
    wanted = {name.lower().decode("latin-1") for name in args[2:]}
    found: dict[bytes, Reply] = {}
    for statistic in context.node.commands.statistics():
        counts = statistic.histogram_us
        mine = {statistic.name, statistic.name.partition("|")[0]}
        if not any(counts) or (wanted and not mine & wanted):
            continue
        total = 0
        cumulative: dict[int, int] = {}
        for power, count in enumerate(counts):
            total += count
            if count:
                cumulative[1 << power] = total
        found[statistic.name.encode()] = {b"calls": total, b"histogram_usec": cumulative}
    return found


def _latency_graph(context: Context, args: Args) -> Reply:
    event = _event(args[2])
    samples = context.node.latency.events().get(event)
    if not samples:
        raise CommandError(f"ERR No samples available for event '{event}'")
    values = [latency_ms for _, latency_ms in samples][-_GRAPH_COLUMNS:]
    low, high = min(values), max(values)
    rows = []
    for level in range(_GRAPH_ROWS, 0, -1):
        floor = low + (high - low) * (level - 1) / _GRAPH_ROWS
        rows.append("".join("#" if value > floor or level == 1 else " " for value in values))
    head = (
        f"{event} - high {high} ms, low {low} ms "
        f"(all time high {context.node.latency.worst_ms(event)} ms)"
    )
    return Verbatim("\n".join([head, "-" * 80, *rows, ""]).encode("utf-8", "surrogateescape"))


_GRAPH_ROWS: Final = 4
_GRAPH_COLUMNS: Final = 80


def _latency_doctor(context: Context, args: Args) -> Reply:
    latency = context.node.latency
    if not latency.threshold_ms:
        lines = [
            "Latency is not being watched. CONFIG SET latency-monitor-threshold <milliseconds> "
            "starts it."
        ]
    elif not latency.events():
        lines = [f"Nothing has taken {latency.threshold_ms} ms or more."]
    else:
        lines = ["Events that took long, and their remedies:"]
        for event, samples in latency.events().items():
            mean_ms = sum(sample[1] for sample in samples) // len(samples)
            lines.append(
                f"- {event}: {len(samples)} samples, mean {mean_ms} ms, worst "
                f"{latency.worst_ms(event)} ms. {_REMEDIES.get(event, '')}"
            )
    return Verbatim("\n".join([*lines, ""]).encode())


_REMEDIES: Final = {
    "command": "SLOWLOG GET names the commands; read less at a time (SCAN, SCANRANGE with LIMIT).",
    "fast-command": "These do little work: look for a busy machine, swapping, or large values.",
    "expire-cycle": "Many keys expire together; vary their times to live.",
}


def _event(name: bytes) -> str:
    return name.decode("utf-8", "surrogateescape")


# -- MEMORY ----------------------------------------------------------------------------------------


def _memory_usage(context: Context, args: Args) -> Reply:
    if len(args) == 5 and args[3].upper() == b"SAMPLES":
        if integer(args[4]) < 0:
            raise CommandError(SYNTAX)
    elif len(args) != 3:
        raise CommandError(SYNTAX)
    entry = context.reader.peek(args[2])
    return None if entry is None else KEY_BYTES + len(args[2]) + len(entry.value)


def _memory_stats(context: Context, args: Args) -> Reply:
    return dict(info.memory(context.node))


def _memory_doctor(context: Context, args: Args) -> Reply:
    figures = info.memory(context.node)
    ratio = figures[b"fragmentation"]
    if figures[b"total.allocated"] < _LITTLE_BYTES:
        text = "The store is empty or small; there is no advice about its memory."
    elif ratio > _ODD_RATIO:
        text = (
            f"The process holds {ratio:.1f} times what keys and values account for: after large "
            "deletes, or large requests and replies, the allocator keeps memory for later."
        )
    else:
        text = "Nothing unusual."
    return Verbatim(text.encode() + b"\n")


_LITTLE_BYTES: Final = 64 << 20
_ODD_RATIO: Final = 3


def _memory_malloc_stats(context: Context, args: Args) -> Reply:
    used = usage(context.node.env)
    return Verbatim(
        b"allocator: python\nresident bytes: %d\nvirtual bytes: %d\nbytes of the store: %d\n"
        % (used.resident_bytes, used.virtual_bytes, context.node.store.engine.memory_bytes())
    )


def _memory_purge(context: Context, args: Args) -> Reply:
    # There is nothing to purge: Python's allocator already returns all the memory that it can.
    return OK


# -- MONITOR ---------------------------------------------------------------------------------------


def _monitor(context: Context, args: Args) -> Reply:
    if context.in_transaction:
        raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
    context.node.monitors.add(context.session)
    return OK


# -- DEBUG -----------------------------------------------------------------------------------------

_SECONDS: Final = re.compile(rb"[0-9]{1,6}(\.[0-9]{1,9})?")


def _debug(context: Context, args: Args) -> Answer:
    """DEBUG SLEEP|ERROR|OBJECT|RELOAD|SET-ACTIVE-EXPIRE|PROTOCOL|HELP."""
    name = args[1].upper()
    run = _DEBUGS.get((name, len(args)))
    if run is None:
        raise unfitting(args)
    return run(context, args)


def _debug_sleep(context: Context, args: Args) -> Answer:
    """Block this connection only. Redis blocks the whole server."""
    if context.in_transaction:
        raise CommandError("ERR DEBUG SLEEP is not allowed inside a transaction")
    if _SECONDS.fullmatch(args[2]) is None:
        raise CommandError("ERR value is not a valid float")
    duration_ms = round(float(args[2]) * 1000)
    return context.node.upkeep.sleep(duration_ms, lambda _: OK) if duration_ms else OK


def _debug_error(context: Context, args: Args) -> Reply:
    return ErrorReply(wire_to_text(args[2]))


def _debug_object(context: Context, args: Args) -> Reply:
    entry = context.reader.entry(args[2])
    if entry is None:
        raise CommandError(NO_SUCH_KEY)
    collection = (
        None if entry.type == TYPE_STRING else context.reader.collection(args[2], entry.type)
    )
    shown = (
        "raw" if collection is None else encoding(collection, context.reader.thresholds).decode()
    )
    return Simple(
        f"Value at:0x0 refcount:1 encoding:{shown} serializedlength:{len(entry.value)} "
        "lru:0 lru_seconds_idle:0"
    )


def _debug_reload(context: Context, args: Args) -> Answer:
    """Make a checkpoint, so that the state from which recovery starts is on disk."""
    if context.in_transaction:
        raise CommandError("ERR DEBUG RELOAD is not allowed inside a transaction")
    return context.node.upkeep.checkpoint(OK)


def _debug_set_active_expire(context: Context, args: Args) -> Reply:
    context.node.upkeep.active_expiry = args[2] != b"0"
    return OK


def _debug_protocol(context: Context, args: Args) -> Reply:
    name = args[2].lower()
    if name == b"push":
        if context.session.protocol == 2:
            raise CommandError("ERR RESP2 is not supported by this command")
        context.push(Push([b"server-cpu-usage", 42]))
        return b"Some real reply following the push reply"
    if name in _ONLY_IN_RESP3 and context.session.protocol == 3:
        return Unframed(_ONLY_IN_RESP3[name] % _SAMPLES[name])
    if name not in _SAMPLES:
        raise CommandError(
            "ERR Wrong protocol type name. Please use one of the following: "
            + "|".join(known.decode() for known in (*_SAMPLES, b"push"))
        )
    return _SAMPLES[name]


_SAMPLES: Final[dict[bytes, Reply]] = {
    b"string": b"Hello World",
    b"integer": 12345,
    b"double": 3.141,
    b"bignum": b"1234567999999999999999999999999999999",
    b"null": None,
    b"array": [0, 1, 2],
    b"set": SetReply([0, 1, 2]),
    b"map": {0: False, 1: True, 2: False},
    b"attrib": b"Some real reply following the attribute",
    b"verbatim": Verbatim(b"This is a verbatim\nstring"),
    b"true": True,
    b"false": False,
}
# These RESP3 types are encoded by hand, because no other command needs them in the encoder.
_ONLY_IN_RESP3: Final = {
    b"bignum": b"(%b\r\n",
    b"attrib": b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n$39\r\n%b\r\n",
}


def _debug_help(context: Context, args: Args) -> Reply:
    return [Simple(line) for line in _DEBUG_HELP]


_DEBUGS: Final = {
    (b"SLEEP", 3): _debug_sleep,
    (b"ERROR", 3): _debug_error,
    (b"OBJECT", 3): _debug_object,
    (b"RELOAD", 2): _debug_reload,
    (b"SET-ACTIVE-EXPIRE", 3): _debug_set_active_expire,
    (b"PROTOCOL", 3): _debug_protocol,
    (b"HELP", 2): _debug_help,
}
_DEBUG_HELP: Final = (
    "DEBUG <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ERROR <text>",
    "    Replies with this error.",
    "OBJECT <key>",
    "    Describes the value at a key.",
    "PROTOCOL <type>",
    "    Replies with a sample of the type.",
    "RELOAD",
    "    Makes a checkpoint.",
    "SET-ACTIVE-EXPIRE (0|1)",
    "    Turns the deletion of expired keys in the background off or on.",
    "SLEEP <seconds>",
    "    Blocks this connection.",
    "HELP",
    "    Prints this help.",
)

# -- the table -------------------------------------------------------------------------------------

_ADMIN: Final = "admin loading stale"
_LATENCY: Final = "admin noscript loading stale"
_PER_NODE: Final = "nondeterministic_output request_policy:all_nodes response_policy:special"

_declare: Final = partial(declare, "server", control=True)

COMMANDS: Final[tuple[Command, ...]] = (
    container(
        "slowlog",
        "server",
        "Commands that took long.",
        (
            _declare(
                "slowlog|get",
                _slowlog_get,
                -2,
                _ADMIN,
                "[count]",
                "Gives the newest entries (default: 10, -1 for all): number, time, microseconds, "
                "arguments, address, connection's name.",
                since="2.2.12",
                complexity="O(N) for N entries",
                tips="nondeterministic_output request_policy:all_nodes",
            ),
            _declare(
                "slowlog|len",
                _slowlog_len,
                2,
                _ADMIN,
                "",
                "Counts the entries.",
                since="2.2.12",
                tips="nondeterministic_output request_policy:all_nodes response_policy:agg_sum",
            ),
            _declare(
                "slowlog|reset",
                _slowlog_reset,
                2,
                _ADMIN,
                "",
                "Drops the entries.",
                since="2.2.12",
                tips="request_policy:all_nodes response_policy:all_succeeded",
            ),
        ),
        since="2.2.12",
    ),
    container(
        "latency",
        "server",
        "Events that took long.",
        (
            _declare(
                "latency|doctor",
                _latency_doctor,
                2,
                _LATENCY,
                "",
                "Gives a report on the latency samples.",
                since="2.8.13",
                tips=_PER_NODE,
            ),
            _declare(
                "latency|graph",
                _latency_graph,
                3,
                _LATENCY,
                "event",
                "Draws an event's samples.",
                since="2.8.13",
                tips=_PER_NODE,
            ),
            _declare(
                "latency|histogram",
                _latency_histogram,
                -2,
                _LATENCY,
                "[command...]",
                "Gives the distribution of commands' latencies.",
                since="7.0.0",
                support=Support.PARTIAL,
                note="Of constant-time commands eight calls in 100 ms are timed; all are while "
                "slowlog-log-slower-than is below 1000 or latency-monitor-threshold is set.",
                tips=_PER_NODE,
            ),
            _declare(
                "latency|history",
                _latency_history,
                3,
                _LATENCY,
                "event",
                "Gives an event's samples.",
                since="2.8.13",
                tips=_PER_NODE,
            ),
            _declare(
                "latency|latest",
                _latency_latest,
                2,
                _LATENCY,
                "",
                "Gives the last sample of every event.",
                since="2.8.13",
                tips=_PER_NODE,
            ),
            _declare(
                "latency|reset",
                _latency_reset,
                -2,
                _LATENCY,
                "[event...]",
                "Drops the samples of some events, or all.",
                since="2.8.13",
                tips="request_policy:all_nodes response_policy:all_succeeded",
            ),
        ),
        since="2.8.13",
    ),
    container(
        "memory",
        "server",
        "What memory is used for.",
        (
            _declare(
                "memory|usage",
                _memory_usage,
                -3,
                "readonly",
                "key [SAMPLES count]",
                "Estimates what a key and its value use, bytes.",
                since="4.0.0",
                access="RO",
            ),
            _declare(
                "memory|stats",
                _memory_stats,
                2,
                "",
                "",
                "Gives figures about memory.",
                since="4.0.0",
                tips="nondeterministic_output request_policy:all_shards response_policy:special",
            ),
            _declare(
                "memory|doctor",
                _memory_doctor,
                2,
                "",
                "",
                "Gives a report on memory use.",
                since="4.0.0",
                tips="nondeterministic_output request_policy:all_shards response_policy:special",
            ),
            _declare(
                "memory|malloc-stats",
                _memory_malloc_stats,
                2,
                "",
                "",
                "Gives the sizes of the process and of the store, as text.",
                since="4.0.0",
                tips="nondeterministic_output request_policy:all_shards response_policy:special",
            ),
            _declare(
                "memory|purge",
                _memory_purge,
                2,
                "",
                "",
                "Accepted; Python gives memory back by itself.",
                since="4.0.0",
                tips="request_policy:all_shards response_policy:all_succeeded",
            ),
        ),
        since="4.0.0",
    ),
    _declare(
        "monitor",
        _monitor,
        1,
        "admin noscript loading stale",
        "",
        "Shows every command that the server runs from now on.",
    ),
    _declare(
        "debug",
        _debug,
        -2,
        "admin noscript loading stale",
        "(subcommand: SLEEP|ERROR|OBJECT|RELOAD|SET-ACTIVE-EXPIRE|PROTOCOL|HELP) [argument]",
        "For tests of servers and clients; off unless the operator allows it.",
        support=Support.PARTIAL,
        note="SLEEP, ERROR, OBJECT, RELOAD, SET-ACTIVE-EXPIRE, PROTOCOL.",
    ),
)
