"""COMMAND: the command table as clients see it.

Owns how a row reads as COMMAND INFO's entry and COMMAND DOCS's map; shells and client libraries
build their help, hints, key extraction and routing from these.

Threading: control handlers (spec.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import Any, Final

from marram.commands.containers import container, subcommand
from marram.commands.context import Context
from marram.commands.glob import Glob
from marram.commands.grammar import one_of
from marram.commands.spec import SYNTAX, Arg, Args, Command, CommandError, Reply, Support
from marram.foundation.protocol.replies import SetReply, Simple

_GROUP_CATEGORIES: Final = {
    "generic": "keyspace",
    "string": "string",
    "bitmap": "bitmap",
    "hyperloglog": "hyperloglog",
    "geo": "geo",
    "transactions": "transaction",
    "connection": "connection",
    "scripting": "scripting",
    "hash": "hash",
    "list": "list",
    "set": "set",
    "sorted-set": "sortedset",
    "stream": "stream",
}
_FLAG_CATEGORIES: Final = {
    "readonly": "read",
    "write": "write",
    "admin": "admin dangerous",
    "pubsub": "pubsub",
    "blocking": "blocking",
}


def _by_name(table: dict[str, str]) -> dict[str, list[str]]:
    """A table's words by the commands that are listed for each."""
    found: dict[str, list[str]] = {}
    for word, names in table.items():
        for name in names.split():
            found.setdefault(name, []).append(word)
    return found


# What Redis says of its commands and neither their groups nor their flags tell.

_CATEGORIES: Final = _by_name(
    {
        "set": "sort sort_ro",
        "sortedset": "sort sort_ro",
        "list": "sort sort_ro",
        "connection": "asking command readonly readwrite wait",
        "keyspace": "dbsize flushall flushdb keys migrate restore swapdb",
        "dangerous": "migrate restore sort sort_ro flushall flushdb info keys lastsave role swapdb",
        "admin": "lastsave role",
        "read": "snapshot|open snapshot|get snapshot|scan snapshot|changed snapshot|close "
        "cluster|feed",
    }
)
"""ACL categories that take the place of the group's."""

_LATENCY: Final = "latency|doctor latency|graph latency|histogram latency|history latency|latest"
_TIPS: Final = _by_name(
    {
        "nondeterministic_output": "dump migrate xadd xautoclaim xclaim xinfo|consumers xpending "
        "xtrim hrandfield hscan spop srandmember sscan zrandmember zscan "
        "client|info client|list cluster|bumpepoch function|stats "
        "cluster|count-failure-reports cluster|getkeysinslot cluster|info cluster|links "
        "cluster|nodes cluster|replicas cluster|shards cluster|slaves cluster|slots info lastsave "
        "memory|doctor memory|stats object|encoding object|freq object|idletime object|refcount "
        f"pttl randomkey scan slowlog|get slowlog|len time ttl {_LATENCY}",
        "nondeterministic_output_order": "command command|docs command|info command|list "
        "function|list hgetall hkeys hvals keys module|list sdiff sinter smembers sunion",
        "request_policy:all_nodes": "config|set latency|reset script|flush script|load "
        "slowlog|get slowlog|len "
        f"slowlog|reset {_LATENCY}",
        "request_policy:all_shards": "dbsize flushall flushdb function|delete function|flush "
        "function|kill function|load function|restore function|stats info keys "
        "memory|doctor memory|purge memory|stats ping randomkey script|exists script|kill wait",
        "request_policy:multi_shard": "del exists mget mset msetnx touch unlink",
        "request_policy:special": "scan",
        "response_policy:agg_logical_and": "script|exists",
        "response_policy:agg_min": "msetnx wait",
        "response_policy:one_succeeded": "function|kill script|kill",
        "response_policy:agg_sum": "dbsize del exists slowlog|len touch unlink",
        "response_policy:all_succeeded": "config|set flushall flushdb function|delete "
        "function|flush function|load function|restore latency|reset "
        "memory|purge mset ping script|flush script|load slowlog|reset",
        "response_policy:special": f"function|stats info memory|doctor memory|stats {_LATENCY}",
    }
)
"""How clients of a cluster send a command and put the replies together."""

_CHANNELS: Final = {"ssubscribe": (1, -1, 1), "sunsubscribe": (1, -1, 1), "spublish": (1, 1, 1)}
"""Commands whose channels clients route by, as if they were keys."""

_ACCESS: Final = _by_name(
    {
        "OW insert": "msetnx setnx",
        "OW update": "mset psetex restore setex",
        "OW update, RO access": "bitop geosearchstore sdiffstore sunionstore zdiffstore "
        "zinterstore zrangestore zunionstore",
        "RM delete": "del unlink",
        "RO": "xlen exists hexists hlen hstrlen llen memory|usage object|encoding object|freq "
        "object|idletime object|refcount scard sismember strlen touch type watch zcard",
        "RO access": "xreadgroup",
        "RO access, OW update": "copy sort georadius georadiusbymember",
        "RW access delete, RW access delete incomplete": "migrate",
        "RW access delete": "blmpop blpop brpop bzmpop bzpopmax bzpopmin getdel lmpop lpop rpop "
        "spop zmpop zpopmax zpopmin",
        "RW access delete, RW insert": "blmove brpoplpush lmove rpoplpush smove",
        "RW access delete, OW insert": "renamenx",
        "RW access delete, OW update": "rename",
        "RW access": "pfcount",
        "RW access insert, RO access": "pfmerge",
        "RW access update": "eval evalsha fcall",
        "RW access update variable_flags": "bitfield set",
        "RW delete": "xautoclaim xdel xgroup|delconsumer xgroup|destroy xtrim hdel lrem ltrim srem "
        "zrem zremrangebylex zremrangebyrank zremrangebyscore",
        "RW insert": "xgroup|create xgroup|createconsumer append hsetnx linsert lpush lpushx pfadd "
        "rpush rpushx sadd",
        "RW update": "xack xadd xclaim xgroup|setid xsetid expire expireat geoadd hmset hset lset "
        "persist pexpire pexpireat setrange zadd",
        "RW update, RO access": "sinterstore",
    }
)
"""What is done to the keys: to the first, the second, ...; the last is said of all that follow."""


CATEGORIES: Final = (
    "keyspace", "read", "write", "set", "sortedset", "list", "hash", "string", "bitmap",
    "hyperloglog", "geo", "stream", "pubsub", "admin", "fast", "slow", "blocking", "dangerous",
    "connection", "transaction", "scripting",
)  # fmt: skip

READ: Final = 1
WRITE: Final = 2
"""What a command needs to do with a key."""


def needs(row: Command, args: Args) -> list[tuple[int, int]]:
    """(where a key is in args, READ and WRITE as the command uses it) of each key."""
    if row.keys[0] == 0 and row.find_keys is None:
        return []
    indexes = row.key_indexes(args)
    if row.name == "set":  # what it does depends on its options
        reads = b"GET" in [word.upper() for word in args[3:]]
        return [(index, WRITE | (READ if reads else 0)) for index in indexes]
    if row.name == "bitfield":
        writes = {b"SET", b"INCRBY"} & {word.upper() for word in args[2:]}
        return [(index, READ | (WRITE if writes else 0)) for index in indexes]
    if row.name in ("commitif", "commitat") and indexes:  # what they read comes first, counted
        at = 1 if row.name == "commitif" else 3
        count = int(args[at]) if at == 1 or args[2].upper() == b"READS" else 0
        return [(index, READ if n < count else WRITE) for n, index in enumerate(indexes)]
    access = [
        (READ if "access" in words else 0)
        | (WRITE if {"insert", "update", "delete"} & set(words) else 0)
        for words in ([word.text for word in each.items] for each in _access(row))
    ]
    return [(index, access[min(at, len(access) - 1)]) for at, index in enumerate(indexes)]


def categories(row: Command) -> list[str]:
    """The ACL categories of a row, without their @."""
    found = list(_CATEGORIES.get(row.name, ()))
    if not found and not row.subcommands and row.group in _GROUP_CATEGORIES:
        found.append(_GROUP_CATEGORIES[row.group])
    for flag, words in _FLAG_CATEGORIES.items():
        if flag in row.flags and not (flag == "readonly" and row.group == "scripting"):
            found += words.split()
    found.append("fast" if "fast" in row.flags else "slow")
    return found


def find(context: Context, name: bytes) -> Command | None:
    """The row of "get", or of a subcommand written "client|list"."""
    first, _, second = name.partition(b"|")
    row = context.table.lookup(first)
    if row is None or not second:
        return row
    wanted = name.lower().decode("latin-1")
    return next((sub for sub in row.subcommands if sub.name == wanted), None)


def entry(row: Command) -> list[Any]:
    """COMMAND INFO's entry of a row."""
    first, last, step = _CHANNELS.get(row.name, row.keys)
    return [
        row.name.encode(),
        row.arity,
        SetReply([Simple(word) for word in sorted(row.flags)]),
        first,
        last,
        step,
        SetReply([Simple("@" + name) for name in categories(row)]),
        SetReply([tip.encode() for tip in _TIPS.get(row.name, ())]),
        SetReply(_key_specs(row)),
        [entry(sub) for sub in row.subcommands],
    ]


def documentation(row: Command) -> dict[bytes, Any]:
    """COMMAND DOCS's map of a row."""
    found: dict[bytes, Any] = {
        b"summary": row.summary.encode(),
        b"since": row.since.encode(),
        b"group": row.group.encode(),
        b"complexity": row.complexity.encode(),
    }
    if row.note:
        found[b"note"] = row.note.encode()
    if row.args:
        found[b"arguments"] = [_argument(arg) for arg in row.args]
    if row.subcommands:
        found[b"subcommands"] = {sub.name.encode(): documentation(sub) for sub in row.subcommands}
    return found


# -- subcommands -----------------------------------------------------------------------------------


def _all(context: Context, args: Args) -> Reply:
    return [entry(row) for row in context.table]


def _count(context: Context, args: Args) -> Reply:
    return sum(1 for _ in context.table)


def _info(context: Context, args: Args) -> Reply:
    if len(args) == 2:
        return _all(context, args)
    rows = [find(context, name) for name in args[2:]]
    return [None if row is None else entry(row) for row in rows]


def _docs(context: Context, args: Args) -> Reply:
    rows: Iterable[Command | None]
    rows = (find(context, name) for name in args[2:]) if len(args) > 2 else context.table
    return {row.name.encode(): documentation(row) for row in rows if row is not None}


def _list(context: Context, args: Args) -> Reply:
    rows = [each for row in context.table for each in (row, *row.subcommands)]
    if len(args) == 2:
        return [row.name.encode() for row in rows]
    if len(args) != 5 or args[2].upper() != b"FILTERBY":
        raise CommandError(SYNTAX)
    kind, wanted = args[3].upper(), args[4]
    if kind == b"MODULE":
        return []
    if kind == b"ACLCAT":
        name = wanted.lower().decode("latin-1")
        return [row.name.encode() for row in rows if name in categories(row)]
    if kind == b"PATTERN":
        matches = Glob(wanted.lower()).matches
        return [row.name.encode() for row in rows if matches(row.name.encode())]
    raise CommandError(SYNTAX)


def _getkeys(context: Context, args: Args) -> Reply:
    row, command = _target(context, args)
    return [command[index] for index in _key_indexes(row, command)]


def _getkeys_and_flags(context: Context, args: Args) -> Reply:
    row, command = _target(context, args)
    access = _access(row)
    return [
        [command[index], access[min(at, len(access) - 1)]]
        for at, index in enumerate(_key_indexes(row, command))
    ]


# -- private ---------------------------------------------------------------------------------------


def _target(context: Context, args: Args) -> tuple[Command, Args]:
    """The row that `args[2:]` calls, and those arguments."""
    command = args[2:]
    row = context.table.lookup(command[0])
    if row is not None and row.subcommands and len(command) > 1:
        row = find(context, command[0] + b"|" + command[1])
    if row is None:
        raise CommandError("ERR Invalid command specified")
    if not row.accepts(len(command)):
        raise CommandError("ERR Invalid number of arguments specified for command")
    return row, command


def _key_indexes(row: Command, command: Args) -> list[int]:
    if row.keys[0] == 0 and row.find_keys is None:
        raise CommandError("ERR The command has no key arguments")
    return row.key_indexes(command)


def _access(row: Command) -> list[SetReply]:
    """What a command does to its keys, as _ACCESS has it, in the words of key specifications."""
    (words,) = _ACCESS.get(row.name, ["RW access update" if row.writes else "RO access"])
    return [SetReply([Simple(word) for word in part.split()]) for part in words.split(",")]


def _key_specs(row: Command) -> list[dict[bytes, Any]]:
    if row.name in ("sort", "sort_ro"):  # the key, what BY and GET find, and STORE's
        unknown = {b"type": b"unknown", b"spec": {}}
        uses = ("RO access", "RO access", "OW update")[: 2 + row.writes]
        named, *others = [SetReply([Simple(word) for word in each.split()]) for each in uses]
        return [
            _range_spec(named, 1, 0, 1),
            *[{b"flags": w, b"begin_search": unknown, b"find_keys": unknown} for w in others],
        ]
    if row.name in _CHANNELS:
        first, last, step = _CHANNELS[row.name]
        return [_range_spec(SetReply([Simple("not_key")]), first, min(0, last), step)]
    first, last, step = row.keys
    access = _access(row)
    if row.name == "migrate":  # one key, or those behind KEYS
        return [_range_spec(access[0], 3, 0, 1), _keyword_spec(access[1], "KEYS", -2, -1, 0)]
    if row.find_keys is not None:
        counted = [at for at, arg in enumerate(row.args, 1) if arg.name == "numkeys"]
        if counted:
            how = {b"keynumidx": 0, b"firstkey": 1, b"keystep": 1}
            search = {b"type": b"index", b"spec": {b"index": counted[0]}}
            found = {b"type": b"keynum", b"spec": how}
            spec = {b"flags": access[-1], b"begin_search": search, b"find_keys": found}
            return [*([_range_spec(access[0], 1, 0, 1)] if first else []), spec]
        stores = [arg.token for arg in row.args if arg.type == "key" and arg.token]
        if stores:  # after the arguments that must be there
            return [
                _range_spec(access[0], 1, 0, 1),
                *[_keyword_spec(access[1], token, -row.arity, 0, 0) for token in stores],
            ]
        if any(arg.token == "STREAMS" for arg in row.args):  # keys, and as many ids
            return [_keyword_spec(access[0], "STREAMS", 4 if row.writes else 1, -1, 2)]
        unknown = {b"type": b"unknown", b"spec": {}}
        return [{b"flags": access[0], b"begin_search": unknown, b"find_keys": unknown}]
    if first == 0:
        return []
    specs = []
    for at, words in enumerate(access):
        index = first + at * step
        stop = last if at == len(access) - 1 else index
        # Counted from the key, where COMMAND's entry counts from the name.
        specs.append(_range_spec(words, index, stop if stop < 0 else stop - index, step))
    return specs


def _range_spec(words: SetReply, index: int, last: int, step: int) -> dict[bytes, Any]:
    return _spec(words, b"index", {b"index": index}, (last, step, 0))


def _keyword_spec(
    words: SetReply, token: str, start: int, last: int, limit: int
) -> dict[bytes, Any]:
    """The keys behind a word, that is looked for from the argument `start` on."""
    place = {b"keyword": token.encode(), b"startfrom": start}
    return _spec(words, b"keyword", place, (last, 1, limit))


def _spec(
    words: SetReply, kind: bytes, place: dict[bytes, Any], reach: tuple[int, int, int]
) -> dict[bytes, Any]:
    names = (b"lastkey", b"keystep", b"limit")
    return {
        b"flags": words,
        b"begin_search": {b"type": kind, b"spec": place},
        b"find_keys": {b"type": b"range", b"spec": dict(zip(names, reach, strict=True))},
    }


def _argument(arg: Arg) -> dict[bytes, Any]:
    found: dict[bytes, Any] = {b"name": arg.name.encode(), b"type": arg.type.encode()}
    if arg.type == "key":
        found[b"key_spec_index"] = 0
    if arg.token is not None:
        found[b"token"] = arg.token.encode()
    words = [word for word in ("optional", "multiple") if getattr(arg, word)]
    if words:
        found[b"flags"] = SetReply([Simple(word) for word in words])
    if arg.parts:
        found[b"arguments"] = [_argument(part) for part in arg.parts]
    return found


# -- the table -------------------------------------------------------------------------------------

_NAMES: Final = Arg("command-name", optional=True, multiple=True)
_FULL: Final = (Arg("command"), Arg("arg", multiple=True))
_FILTER: Final = one_of(
    "filterby",
    Arg("module-name", token="MODULE"),
    Arg("category", token="ACLCAT"),
    Arg("pattern", "pattern", "PATTERN"),
)
_row: Final = partial(
    subcommand, words="loading stale", group="connection", complexity="O(N) for N commands"
)

ROWS: Final[tuple[Command, ...]] = (
    container(
        "command", "connection", "Describes all commands.",
        (
            _row("command|count", _count, 2, summary="Counts the commands.", since="2.8.13"),
            _row("command|list", _list, -2, summary="Names the commands.", since="7.0.0",
                 args=(Arg("filterby", "oneof", "FILTERBY", True, parts=_FILTER.parts),)),
            _row("command|info", _info, -2, summary="Describes commands to client libraries.",
                 since="2.8.13", args=(_NAMES,)),
            _row("command|docs", _docs, -2, summary="Documents commands for people.",
                 since="7.0.0", args=(_NAMES,)),
            _row("command|getkeys", _getkeys, -4, summary="Finds the keys in a full command.",
                 since="2.8.13", args=_FULL),
            _row("command|getkeysandflags", _getkeys_and_flags, -4, since="7.0.0",
                 summary="Finds the keys in a full command and what is done to them.",
                 args=_FULL, support=Support.PARTIAL,
                 note="SET's and BITFIELD's flags do not depend on their options."),
        ),
        since="2.8.13", bare=_all, words="loading stale",
    ),
)  # fmt: skip
