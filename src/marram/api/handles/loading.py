"""load(): stores any number of pairs, as a series of put_many() calls of a bounded size.

survey() is the inner loop of `marram load`, whose rows also have keyspaces, deadlines and types.

Not here: the methods themselves, which are in operators.py and aio_operators.py.
Threading: each call by one thread or task.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator, Mapping
from typing import Final, NamedTuple

from marram.errors import InvalidType
from marram.foundation.arguments import Columns, items_of, not_a_pair, to_bytes

Pair = tuple[bytes, bytes]
Items = Mapping[bytes, bytes] | Iterable[Pair]


class Portion(NamedTuple):
    """The size of a batch: it ends with the pair that reaches one of these limits."""

    rows: int
    size_bytes: int


PORTION: Final = Portion(8192, 1 << 20)
"""Large enough that a sync or a round trip costs little, and applied within a few milliseconds."""


def batches(items: Items, portion: Portion) -> Iterator[Columns]:
    """Cut pairs into batches. Raises InvalidType, with the number of the item."""
    pairs, done = items_of(items), 0
    while batch := _take(pairs, done, portion.rows, portion.size_bytes):
        done += len(batch)
        yield batch


def _take(pairs: Iterator[Pair], done: int, rows: int, size_bytes: int) -> Columns:
    """Return the next batch. done: how many items came before it."""
    keys: list[bytes] = []
    values: list[bytes] = []
    for item in pairs:
        size_bytes -= _append(item, keys, values, done)
        if size_bytes <= 0 or len(keys) >= rows:
            break
        del item  # so that zip() and dict.items() reuse their tuple
    return Columns(keys, values)


def _append(item: Pair, keys: list[bytes], values: list[bytes], done: int) -> int:
    """Add a pair to a batch, and return its size. It copies buffers, which may be reused."""
    try:
        given_key, given_value = item
        key = given_key if type(given_key) is bytes else to_bytes(given_key, "key")
        value = given_value if type(given_value) is bytes else to_bytes(given_value, "value")
    except InvalidType as error:
        raise InvalidType(f"item {done + len(keys) + 1}: {error}") from None
    except (TypeError, ValueError):
        raise not_a_pair(item, done + len(keys) + 1) from None
    keys.append(key)
    values.append(value)
    return len(key) + len(value)


def survey(rows: list[tuple[int, bytes, bytes, int, int]]) -> tuple[bool, int, int]:
    """Examine one or more rows (keyspace, key, value, deadline_ms, type) in a single pass.

    Returns whether they are plain, which is of one keyspace and with no deadline or type; the size
    of the longest key; and that of all keys and values.
    """
    are_plain, longest, size_bytes, first = True, 0, 0, rows[0][0]
    for keyspace, key, value, deadline_ms, type_ in rows:
        if keyspace != first or deadline_ms or type_:
            are_plain = False
        longest = max(longest, len(key))
        size_bytes += len(key) + len(value)
    return are_plain, longest, size_bytes


async def async_batches(
    items: Items | AsyncIterable[Pair], portion: Portion
) -> AsyncIterator[Columns]:
    """Like batches(), also for an asynchronous iterable."""
    if not isinstance(items, AsyncIterable):
        for whole in batches(items, portion):
            yield whole
        return
    batch, done, size_bytes = Columns([], []), 0, 0
    async for item in items:
        size_bytes += _append(item, batch.keys, batch.values, done)
        if size_bytes >= portion.size_bytes or len(batch) >= portion.rows:
            done += len(batch)
            yield batch
            batch, size_bytes = Columns([], []), 0
    if batch:
        yield batch
