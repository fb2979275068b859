"""What a store can be told, and what it was told wrong.

Owns the options' names, defaults and validation; not where they come from (arguments, files,
environment: server/config.py).

Threading: frozen values.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, fields
from typing import Any

from marram.errors import InvalidArgument, UnsupportedFormat

ENGINES = ("memory", "lsm")
DURABILITIES = ("sync", "interval", "none")
COMPRESSIONS = ("none", "zlib", "zstd")
EVICTIONS = (
    "none", "lru", "lfu", "random", "ttl", "volatile-lru", "volatile-lfu", "volatile-random",
)  # fmt: skip

KIB = 1024
MIB = 1024 * KIB


@dataclass(frozen=True, slots=True)
class Options:
    """How a store behaves.

    engine: where the map lives: "memory", or "lsm", which keeps it in sorted tables on disk; None
        for whichever an existing store has, and "memory" for a new one.
    durability: when a write is acknowledged. "sync": after its log frame is on disk; "interval":
        after it is with the operating system, and what that has not written out yet was written
        within interval_ms: where the disk takes longer, writers wait;
        "none": after it is with the operating system. All three survive the death of the process.
    interval_ms: for durability "interval", milliseconds, >= 1.
    create: make the store where the directory holds none.
    read_only: change nothing in the directory, which may be on a read-only file system. Whatever
        would write raises ReadOnly. Any number of handles may be open so at once, and no other one.
    max_key_bytes, max_value_bytes: what put() accepts; at least 1.
    checkpoint_log_bytes, checkpoint_log_ratio: a checkpoint is due when the log has both that many
        bytes and that many times the live data; 0 bytes turns background checkpoints off.
    replica_log_bytes: how much of the log, from before the last checkpoint, is kept for who goes on
        from an earlier position: replicas that are away, and watch(after=...); bytes, 0 for none.
        A replica that needs more takes a copy of everything. What a connected one needs is kept
        while the disk has room, and so is what an open watch() has not told yet.
    replica_log_age_s: ... and for how long at most, seconds; 0 for no limit.
    compression: "none", "zlib" or "zstd", for the blocks of checkpoints and tables. "zstd" needs
        Python 3.14, or the package backports.zstd, wherever the store is opened.
    mapped_log: with durability "interval" and "none", write the log through memory mapped to its
        file, where the file system is one that is safe for it (ext4, xfs, tmpfs); else by a call.
    max_bytes: how much the store may hold, bytes; 0 for no bound. For the memory engine: keys and
        values, and 40 bytes more for each key (160 interpreted). For the lsm engine: about what
        its keys and values take on disk, without what compactions have still to take away.
    eviction: which keys a write deletes if it would pass that bound. "none": it raises StoreFull.
        "lru": those not used for longest; "lfu": those used least; "random"; "ttl": those whose
        deadlines are next, and none without. "volatile-lru", "volatile-lfu" and "volatile-random"
        keep those without a deadline, too.
    eviction_samples: how many keys are drawn for each that is evicted; of more than a
        thousand keys the best of those drawn goes, and not of all.
    lfu_log_factor, lfu_decay_minutes: "lfu": how much rarer each use counts than the one before,
        and after how long without one a key has one less, 0 for never.
    memory_limit: bytes, 0 for none. For the memory engine, which has all data in memory, another
        name of max_bytes. For the lsm engine: the one budget that memtables, block cache and open
        tables share; by default 512 MiB.
    memtable_bytes: lsm: how much is collected in memory before it is flushed to a table; 0 for an
        eighth of the budget, but 64 MiB at most.
    filter_bits_per_key: lsm: what tables spend on telling that a key is not there, 0 to 64 bits.
    blob_bytes: lsm: values of that size and more go to files of their own, beside the tables, which
        compactions need not rewrite; 0 for none, else at least 64.
    compaction_rate: lsm: bytes a second that compactions may read and write together; 0 for as
        many as the disk takes.
    max_open_tables: lsm: table files held open at most, and as many files of large values.
    """

    engine: str | None = None
    durability: str = "sync"
    interval_ms: int = 1000
    create: bool = True
    read_only: bool = False
    max_key_bytes: int = 64 * KIB
    max_value_bytes: int = 512 * MIB
    checkpoint_log_bytes: int = 64 * MIB
    checkpoint_log_ratio: float = 1.0
    replica_log_bytes: int = 0
    replica_log_age_s: int = 0
    compression: str = "none"
    mapped_log: bool = True
    max_bytes: int = 0
    eviction: str = "none"
    eviction_samples: int = 5
    lfu_log_factor: int = 10
    lfu_decay_minutes: int = 1
    memory_limit: int = 0
    memtable_bytes: int = 0
    filter_bits_per_key: int = 10
    blob_bytes: int = 4 * KIB
    compaction_rate: int = 0
    max_open_tables: int = 1000

    def __post_init__(self) -> None:
        if self.engine is not None:
            _one_of("engine", self.engine, ENGINES)
        _one_of("durability", self.durability, DURABILITIES)
        _one_of("compression", self.compression, COMPRESSIONS)
        if self.compression == "zstd":
            _check_zstd("compression")
        _at_least("interval_ms", self.interval_ms, 1, 10**9)
        _at_least("max_key_bytes", self.max_key_bytes, 1)
        _at_least("max_value_bytes", self.max_value_bytes, 1)
        _at_least("checkpoint_log_bytes", self.checkpoint_log_bytes, 0)
        _at_least("checkpoint_log_ratio", self.checkpoint_log_ratio, 0)
        _at_least("replica_log_bytes", self.replica_log_bytes, 0)
        _at_least("replica_log_age_s", self.replica_log_age_s, 0)
        _at_least("max_bytes", self.max_bytes, 0)
        _one_of("eviction", self.eviction, EVICTIONS)
        _at_least("eviction_samples", self.eviction_samples, 1, 2**31 - 1)
        _at_least("lfu_log_factor", self.lfu_log_factor, 0, 2**31 - 1)
        _at_least("lfu_decay_minutes", self.lfu_decay_minutes, 0, 2**31 - 1)
        _at_least("memory_limit", self.memory_limit, 0)
        _at_least("memtable_bytes", self.memtable_bytes, 0)
        _at_least("filter_bits_per_key", self.filter_bits_per_key, 0)
        _at_least("blob_bytes", self.blob_bytes, 0)
        _at_least("compaction_rate", self.compaction_rate, 0)
        _at_least("max_open_tables", self.max_open_tables, 1)
        if 0 < self.blob_bytes < 64:
            raise InvalidArgument("blob_bytes must be 0 or at least 64")
        if self.filter_bits_per_key > 64:
            raise InvalidArgument("filter_bits_per_key must be at most 64")
        if self.max_key_bytes > 16 * MIB:
            raise InvalidArgument("max_key_bytes must be at most 16777216")
        if self.max_value_bytes >= 2**32 - 32 * MIB:
            raise InvalidArgument("max_value_bytes must be below 4 GiB")

    @property
    def sync_within_ns(self) -> int:
        """Within what time all that is not synced was written; 0 where that is not bounded."""
        return self.interval_ms * 1_000_000 if self.durability == "interval" else 0


def options_from(values: dict[str, Any]) -> Options:
    """Options from keyword arguments. Raises InvalidArgument naming an unknown one."""
    known = [field.name for field in fields(Options)]
    for name in values:
        if name not in known:
            raise InvalidArgument(f"unknown option {name!r}{_suggestion(name, known)}")
    return Options(**values)


def _one_of(name: str, value: object, allowed: tuple[str, ...]) -> None:
    if value not in allowed:
        choices = ", ".join(allowed)
        hint = _suggestion(str(value), list(allowed))
        raise InvalidArgument(f"unknown {name} {value!r}{hint} (choose from: {choices})")


def _check_zstd(name: str) -> None:
    """Refuse "zstd" for option `name` where it cannot be had."""
    from marram.foundation.coding.compression import load_zstd

    try:
        load_zstd()
    except UnsupportedFormat as error:
        raise InvalidArgument(f"{name} 'zstd': {error}") from error


def _at_least(name: str, value: float, minimum: int, maximum: int = 2**62) -> None:
    if isinstance(value, bool) or not isinstance(value, int | float) or not value >= minimum:
        raise InvalidArgument(f"{name} must be a number of at least {minimum}, not {value!r}")
    if value > maximum:  # what compiled code has no room for
        raise InvalidArgument(f"{name} must be at most {maximum}, not {value!r}")


def closest(word: str, known: Iterable[str]) -> str | None:
    """The known word that one was probably meant to be."""
    from difflib import get_close_matches

    return next(iter(get_close_matches(word, list(known), n=1)), None)


def _suggestion(word: str, known: Iterable[str]) -> str:
    close = closest(word, known)
    return f"; did you mean {close!r}?" if close else ""
