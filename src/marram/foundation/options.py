"""The options of a store, and how any option of marram is declared.

An option is declared once, as a dataclass field made by option(). The declaration holds its
default, help, syntax, unit and bounds, its name in Redis's CONFIG, and whether CONFIG SET can
change it. Validation, the flag, the environment variable, the key in the file and the CONFIG
parameter follow from that. To add an option, declare it in the class that its reader has at hand:

    Options       below                     read by the store
    Settings      server/node/settings.py   read by the node, or shown by CONFIG
    ServerConfig  server/config.py          read by the listeners, or when the server starts

Not here: reading values from flags, the environment and files (server/config.py), and CONFIG
(server/node/parameters.py).
Threading: nothing here changes after it was created.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, fields
from typing import Any, Final

from marram.errors import InvalidArgument, UnsupportedFormat

AUTO: Final = "auto"
ENGINES = ("memory", "lsm")
DURABILITIES = ("sync", "interval", "none")
COMPRESSIONS = ("none", "zlib", "zstd")
LOOPS = (AUTO, "asyncio", "uvloop")
EVICTIONS = (
    "none",
    "lru",
    "lfu",
    "random",
    "ttl",
    "volatile-lru",
    "volatile-lfu",
    "volatile-random",
)

KIB = 1024
MIB = 1024 * KIB
_SIZE_SHIFTS: Final = {
    "": 0,
    "b": 0,
    "k": 10,
    "kb": 10,
    "kib": 10,
    "m": 20,
    "mb": 20,
    "mib": 20,
    "g": 30,
    "gb": 30,
    "gib": 30,
}
_DURATION_S: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
INT32_MAX: Final = 2**31 - 1
INT64_MAX: Final = 2**63 - 1


class Syntax:
    """The type of an option's values, and how a user writes one as text.

    name: completes "must be ..." in messages, for example "an integer".
    read: parses text; raises ValueError.
    accepts: whether a value, as from read(), from TOML or from code, has this type.
    """

    def __init__(
        self, name: str, read: Callable[[str], Any], accepts: Callable[[object], bool]
    ) -> None:
        self.name = name
        self.read = read
        self.accepts = accepts


def read_size(text: str) -> int:
    """Parse a number of bytes. Raises ValueError.

    >>> read_size("1000"), read_size("64mb"), read_size("2 GiB")
    (1000, 67108864, 2147483648)
    """
    word = text.lower()
    unit = word.lstrip("0123456789")
    digits = word.removesuffix(unit)
    if unit.lstrip() not in _SIZE_SHIFTS or not 0 < len(digits) <= 18:
        raise ValueError(f"{text!r} is not a size")
    return int(digits) << _SIZE_SHIFTS[unit.lstrip()]


def _read_switch(text: str) -> bool:
    is_on = text.lower() in ("1", "true", "yes", "on")
    if not is_on and text.lower() not in ("0", "false", "no", "off"):
        raise ValueError
    return is_on


def _read_integer(text: str) -> int:
    if not re.fullmatch(r"-?\d{1,18}", text, re.ASCII):
        raise ValueError
    return int(text)


def _read_duration(text: str) -> int:
    match = re.fullmatch(r"(\d{1,9})\s*(s|m|h|d)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError
    return int(match[1]) * _DURATION_S[(match[2] or "s").lower()]


def _read_list(text: str) -> tuple[str, ...]:
    return tuple(word for word in (part.strip() for part in text.split(",")) if word)


def _is_integer(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


def _is_list(value: object) -> bool:
    return isinstance(value, list | tuple) and all(isinstance(item, str) for item in value)


# A NUL makes no sense in any text option, and the operating system refuses one in a path.
TEXT: Final = Syntax("text", str, lambda value: isinstance(value, str) and "\0" not in value)
SWITCH: Final = Syntax("true or false", _read_switch, lambda value: isinstance(value, bool))
INTEGER: Final = Syntax("an integer", _read_integer, _is_integer)
NUMBER: Final = Syntax(
    "a number", float, lambda value: isinstance(value, float) or _is_integer(value)
)
SIZE: Final = Syntax('bytes, such as 1048576 or "64mb"', read_size, _is_integer)
DURATION: Final = Syntax('seconds, such as 900, "15m" or "1h"', _read_duration, _is_integer)
LIST: Final = Syntax("a list of words", _read_list, _is_list)
_SYNTAX_BY_TYPE: Final[dict[type, Syntax]] = {
    bool: SWITCH,
    int: INTEGER,
    float: NUMBER,
    tuple: LIST,
}


class Declaration:
    """Everything about one option.

    default: the default value. Its type is the option's type; None stands for "auto".
    help: starts in lower case and has no final period. Write another option as `its_name`.
    unit: of a number.
    syntax: by default SIZE if the unit is "bytes", and otherwise that of the default's type.
    minimum, maximum: the inclusive bounds of a number. The default maximum fits compiled code.
    choices: the allowed values of a string; empty for any.
    secret: keep the value out of messages and repr().

    For the server:
    has_flag: whether `marram serve` has it as a flag, a variable and a key in the file.
    name: its name there; by default that of the field.
    to_field: converts the option's value to the field's, for example days to seconds.
    server_default, server_maximum: where the server's differ from the library's.

    For CONFIG, which works with the field's value:
    redis: the parameter's name; several are separated by spaces. "" hides it from CONFIG.
    changeable: whether CONFIG SET can change it. Code that uses such an option must read it from
        node.settings or store.options each time, or update its copy in Parameters.on_change.
    redis_bounds: the (minimum, maximum) that CONFIG SET accepts, where Redis's differ from ours.
    """

    def __init__(
        self,
        default: Any,
        help: str,
        *,
        unit: str = "",
        syntax: Syntax | None = None,
        minimum: float = 0,
        maximum: float = 2**62,
        choices: tuple[str, ...] = (),
        secret: bool = False,
        has_flag: bool = True,
        name: str = "",
        to_field: Callable[[Any], Any] = lambda value: value,
        server_default: Any = None,
        server_maximum: float | None = None,
        redis: str = "",
        changeable: bool = False,
        redis_bounds: tuple[int, int] | None = None,
    ) -> None:
        self.default = default
        self.help = help
        self.is_number = type(default) in (int, float)
        self.unit = unit
        self.syntax: Syntax = syntax or (
            SIZE if unit == "bytes" else _SYNTAX_BY_TYPE.get(type(default), TEXT)
        )
        self.minimum = minimum
        self.maximum = maximum
        self.choices = choices
        self.secret = secret
        self.has_flag = has_flag
        self.name = name
        self.to_field = to_field
        self.server_default = default if server_default is None else server_default
        self.server_choices = choices
        # Neither a flag nor TOML can express None, so the server calls it "auto".
        if default is None:
            self.server_default, self.server_choices = AUTO, (AUTO, *choices)
        self.server_maximum = maximum if server_maximum is None else server_maximum
        self.redis = redis
        self.changeable = changeable
        self.redis_bounds = redis_bounds

    @property
    def flag(self) -> str:
        """The flag, such as --resp-port. A switch also has a --no- form."""
        return as_flag(self.name)

    @property
    def variable(self) -> str:
        """The environment variable, such as MARRAM_RESP_PORT."""
        return as_variable(self.name)

    @property
    def is_file(self) -> bool:
        """Whether the value names a file that the server reads."""
        return self.name.endswith("_file") or self.name.startswith("tls_")


def as_flag(name: str) -> str:
    """Return the flag for the name of an option."""
    return "--" + name.replace("_", "-")


def as_variable(name: str) -> str:
    """Return the environment variable for the name of an option."""
    return "MARRAM_" + name.upper()


def option(default: Any, help: str, **about: Any) -> Any:
    """Return a dataclass field that is an option. The arguments are those of Declaration."""
    declared = Declaration(default, help, **about)
    return field(
        default=declared.to_field(default), repr=not declared.secret, metadata={"option": declared}
    )


def declarations(cls: type[Any]) -> dict[str, Declaration]:
    """Return the options that a dataclass declares, by the name of their field."""
    found = {
        each.name: each.metadata["option"] for each in fields(cls) if "option" in each.metadata
    }
    for name, declared in found.items():
        declared.name = declared.name or name  # option() is called before its field has a name
    return found


@dataclass(frozen=True)
class Options:
    """How a store behaves. open() takes the same names as keyword arguments.

    A size may be text, such as "64mb"; the units are powers of 1024.
    Raises InvalidArgument for a value that is out of bounds, or not one of the choices.
    """

    # fmt: off
    engine: str | None = option(
        None, "where the data is kept: in memory (memory), or in sorted tables on disk (lsm). By "
        "default an existing store keeps its engine, and a new one gets memory", choices=ENGINES,
    )
    durability: str = option(
        "sync", "when a write is acknowledged. sync: once it is on disk. interval: once the "
        "operating system has it, and it is synced within `interval_ms`; writers wait if the disk "
        "is slower. none: once the operating system has it. All three survive a crash of the "
        "process", choices=DURABILITIES, redis="appendfsync",
    )
    interval_ms: int = option(
        1000, "with `durability` interval: how long a write may stay unsynced",
        unit="ms", minimum=1, maximum=10**9,
    )
    create: bool = option(True, "create the store if the directory has none")
    read_only: bool = option(
        False, "change nothing in the directory, which may be on a read-only file system. Writes "
        "raise ReadOnly. Any number of read-only handles can be open at once, but no other handle",
        has_flag=False,
    )
    max_key_bytes: int = option(
        64 * KIB, "the longest key that can be written",
        unit="bytes", minimum=1, maximum=16 * MIB, redis="max-key-bytes",
    )
    max_value_bytes: int = option(
        512 * MIB, "the longest value that can be written; below 4 GiB",
        unit="bytes", minimum=1, server_maximum=2**32 - 33 * MIB, redis="max-value-bytes",
    )
    checkpoint_log_bytes: int = option(
        64 * MIB, "start a checkpoint when the log has reached both this size and "
        "`checkpoint_log_ratio`, or 40 % of `max_bytes`; 0 turns background checkpoints off",
        unit="bytes", redis="checkpoint-log-bytes",
    )
    checkpoint_log_ratio: float = option(
        1.0, "start a checkpoint only when the log is this many times as large as the live data, "
        "with 16 bytes added for each key",
        server_maximum=10**6,
    )
    replica_log_bytes: int = option(
        0, "how much log from before the last checkpoint to keep, for replicas that are "
        "disconnected and for change feeds that start at an earlier position; 0 for none. A "
        "replica that needs more takes a full copy. What a connected replica still needs is kept "
        "as long as the disk has room",
        unit="bytes", server_default=256 * MIB,
    )
    replica_log_age_s: int = option(
        0, "how long at most to keep the log of `replica_log_bytes`; 0 for no limit",
        unit="seconds", server_default=86_400, server_maximum=10**9,
    )
    compression: str = option(
        AUTO, "how new checkpoints and tables are compressed. The store remembers it: with auto it "
        "keeps its method, and a new store has none. zstd needs Python 3.14 or the package "
        "backports.zstd, wherever the store is opened", choices=(AUTO, *COMPRESSIONS),
    )
    mapped_log: bool = option(
        True, "with `durability` interval or none: write the log through a memory mapping, if the "
        "file system is safe for that (ext4, xfs, tmpfs). Otherwise each commit is a system call",
    )
    max_bytes: int = option(
        0, "how much data the store may hold, like Redis's maxmemory; 0 for no limit. The memory "
        "engine counts keys and values, plus 40 bytes a key (160 if interpreted). The lsm engine "
        "counts the live keys and values, and less as far as its files compress them",
        unit="bytes", redis="maxmemory", changeable=True, redis_bounds=(0, INT64_MAX),
    )
    eviction: str = option(
        "none", "which keys are evicted when a write would exceed `max_bytes`. none: the write is "
        "refused (StoreFull). lru: the least recently used. lfu: the least frequently used. "
        "random: any. ttl: those that expire next. ttl and the volatile- policies never evict a "
        "key without a time to live", choices=EVICTIONS, redis="maxmemory-policy", changeable=True,
    )
    eviction_samples: int = option(
        5, "how many keys are sampled for each eviction; more give a better choice. Above about a "
        "thousand keys, the best of the sample is evicted, not the best of all",
        minimum=1, maximum=INT32_MAX, redis="maxmemory-samples", changeable=True,
    )
    lfu_log_factor: int = option(
        10, "with `eviction` lfu: the higher this is, the more uses it takes to raise a key's "
        "logarithmic counter", maximum=INT32_MAX, redis="lfu-log-factor", changeable=True,
    )
    lfu_decay_minutes: int = option(
        1, "with `eviction` lfu: the idle time after which a key's counter drops by one; 0 for "
        "never", unit="minutes", maximum=INT32_MAX, redis="lfu-decay-time", changeable=True,
    )
    memory_limit: int = option(
        0, "with lsm: the memory that memtables, the block cache and open tables share; 0 for 512 "
        "MiB. With the memory engine it is the same as `max_bytes`", unit="bytes",
    )
    memtable_bytes: int = option(
        0, "with lsm: flush the memtable to a table at this size; 0 for an eighth of "
        "`memory_limit`, but at most 64 MiB and a sixteenth of `max_bytes`", unit="bytes",
    )
    filter_bits_per_key: int = option(
        10, "with lsm: the size of a table's filter, which avoids reading the table for a key "
        "that it does not have; 0 for no filter, 64 at most", unit="bits", maximum=64,
    )
    blob_bytes: int = option(
        4 * KIB, "with lsm: values of this size or more are kept in blob files, which "
        "compactions need not rewrite; 0 for no blob files, otherwise at least 64", unit="bytes",
    )
    compaction_rate: int = option(
        0, "with lsm: how much compactions may read and write per second, together; 0 for no "
        "limit", unit="bytes",
    )
    max_open_tables: int = option(
        1000, "with lsm: how many table files may be open at once, and how many blob files",
        minimum=1, server_maximum=10**6,
    )
    evict_together: bool = option(
        False, "evict the keys that are equal up to the end of their {tag} as one item, such as "
        "user:{7}:name and user:{7}:mail. Using one of them counts for all",
    )
    # fmt: on

    def __post_init__(self) -> None:
        for name, declared in _DECLARED.items():
            value = getattr(self, name)
            if declared.is_number:
                object.__setattr__(self, name, _number(name, value, declared))
            elif declared.choices and value != declared.default:
                _check_choice(name, value, declared.choices)
        if self.compression == "zstd":
            _check_zstd("compression")
        if 0 < self.blob_bytes < 64:
            raise InvalidArgument("blob_bytes must be 0 or at least 64")
        if self.max_value_bytes >= 2**32 - 32 * MIB:
            raise InvalidArgument("max_value_bytes must be below 4 GiB")

    def __setstate__(self, state: dict[str, Any] | list[Any]) -> None:
        """Load a pickle. Older pickles lack the newer options, and those of 0.2 hold a list."""
        given = zip(_DECLARED, state, strict=False) if isinstance(state, list) else state
        vars(self).update(vars(Options()), **dict(given))

    @property
    def sync_within_ns(self) -> int:
        """How long a write may stay unsynced; 0 unless the durability is "interval"."""
        return self.interval_ms * 1_000_000 if self.durability == "interval" else 0


_DECLARED: Final = declarations(Options)


def _described(name: str, declared: Declaration) -> str:
    default = f"{declared.default!r} {declared.unit}".rstrip()
    choices = f" One of {', '.join(declared.choices)}." if declared.choices else ""
    return f"    {name}: {declared.help}.{choices} Default: {default}.\n"


# Extend the docstring, so that help(marram.Options) lists every option.
Options.__doc__ = f"{(Options.__doc__ or '').rstrip()}\n\n" + "".join(
    [_described(name, declared) for name, declared in _DECLARED.items()]
)


def options_from(values: dict[str, Any]) -> Options:
    """Return Options from keyword arguments. Raises InvalidArgument, also for an unknown name."""
    for name in values:
        if name in ("linger_s", "timeout_s"):
            raise InvalidArgument(f"{name} was removed: use {name.removesuffix('_s')} instead")
        if name not in _DECLARED:
            raise InvalidArgument(f"unknown option {name!r}{_suggestion(name, _DECLARED)}")
    return Options(**values)


def _check_choice(name: str, value: object, allowed: tuple[str, ...]) -> None:
    if value not in allowed:
        choices = ", ".join(allowed)
        hint = _suggestion(str(value), list(allowed))
        raise InvalidArgument(f"unknown {name} {value!r}{hint} (choose from: {choices})")


def _check_zstd(name: str) -> None:
    """Raise InvalidArgument for the option `name` if zstd is not installed."""
    from marram.foundation.coding.compression import load_zstd

    try:
        load_zstd()
    except UnsupportedFormat as error:
        raise InvalidArgument(f"{name} 'zstd': {error}") from error


def _number(name: str, given: Any, declared: Declaration) -> float:
    """Return the value of a numeric option, in the option's type. A size may be text."""
    value, minimum, maximum = given, declared.minimum, declared.maximum
    if declared.syntax is SIZE and isinstance(given, str):
        try:
            value = read_size(given)
        except ValueError:
            raise InvalidArgument(f"{name} must be {SIZE.name}, not {given!r}") from None
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not value >= minimum:
        raise InvalidArgument(f"{name} must be a number of at least {minimum}, not {value!r}")
    if value > maximum:
        raise InvalidArgument(f"{name} must be at most {maximum}, not {value!r}")
    # Round an integer option up, because a fraction must not become 0, which often means no limit.
    return -int(-value // 1) if type(declared.default) is int else value


def size_text(size_bytes: int) -> str:
    """A size in human-readable units.

    >>> size_text(1), size_text(1536), size_text(5 << 30)
    ('1 byte', '1.5 KiB', '5.0 GiB')
    """
    if size_bytes == 1:
        return "1 byte"
    size = float(size_bytes)
    for unit in ("bytes", "KiB", "MiB", "GiB", "TiB"):
        if size < 1024 or unit == "TiB":
            break
        size /= 1024
    return f"{size_bytes} bytes" if unit == "bytes" else f"{size:.1f} {unit}"


def closest(word: str, known: Iterable[str]) -> str | None:
    """Return the known word that `word` is probably a misspelling of, or None."""
    from difflib import get_close_matches

    return next(iter(get_close_matches(word, list(known), n=1)), None)


def _suggestion(word: str, known: Iterable[str]) -> str:
    close = closest(word, known)
    return f"; did you mean {close!r}?" if close else ""


def eviction_reach(policy: str) -> int:
    """Return 0 if a policy evicts no key, 1 if only keys with a time to live, and 2 if any key."""
    if policy == "none":
        return 0
    return 1 if policy == "ttl" or policy.startswith("volatile-") else 2
