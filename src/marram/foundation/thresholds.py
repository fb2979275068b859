"""The sizes at which Redis changes the encoding of a value.

marram stores collections in its own way, but some of Redis's replies depend on these sizes: the
name that OBJECT ENCODING gives, how many entries XTRIM removes with "~", and the bytes of a
HyperLogLog. CONFIG SET changes them, and command handlers find them in their KeyspaceReader.

Threading: immutable values.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Final

from marram.foundation.options import INT64_MAX, option


def _threshold(default: int, help: str, redis: str, unit: str = "") -> Any:
    return option(
        default, help, unit=unit, maximum=INT64_MAX, has_flag=False, redis=redis, changeable=True
    )


@dataclass(frozen=True, slots=True)
class Thresholds:
    """The thresholds, with Redis's defaults."""

    # fmt: off
    hash_entries: int = _threshold(
        512, "the most fields of a hash that is called a listpack",
        "hash-max-listpack-entries hash-max-ziplist-entries",
    )
    hash_bytes: int = _threshold(
        64, "the longest field or value of a hash that is called a listpack",
        "hash-max-listpack-value hash-max-ziplist-value", "bytes",
    )
    sorted_set_entries: int = _threshold(
        128, "the most members of a sorted set that is called a listpack",
        "zset-max-listpack-entries zset-max-ziplist-entries",
    )
    sorted_set_bytes: int = _threshold(
        64, "the longest member of a sorted set that is called a listpack",
        "zset-max-listpack-value zset-max-ziplist-value", "bytes",
    )
    intset_entries: int = _threshold(
        512, "the most members of a set that is called an intset", "set-max-intset-entries"
    )
    stream_node_entries: int = _threshold(
        100, "the most entries in a node of a stream; 0 for no limit", "stream-node-max-entries"
    )
    stream_node_bytes: int = _threshold(
        4096, "the size of a node of a stream; 0 for no limit", "stream-node-max-bytes", "bytes"
    )
    sparse_sketch_bytes: int = _threshold(
        3000, "the longest HyperLogLog in the sparse encoding", "hll-sparse-max-bytes", "bytes"
    )
    # fmt: on


DEFAULT_THRESHOLDS: Final = Thresholds()
