"""load(): stores any number of pairs, as a series of put_many() calls of a bounded size.

Not here: the methods themselves, which are in mapping.py and aio_views.py.
Threading: each call by one thread or task.
"""

from __future__ import annotations

from collections.abc import AsyncIterable, AsyncIterator, Iterable, Iterator, Mapping

from marram.foundation.arguments import to_bytes
from marram.foundation.light import Final, NamedTuple

Pair = tuple[bytes, bytes]
Items = Mapping[bytes, bytes] | Iterable[Pair]


class Portion(NamedTuple):
    """The size of a batch: it ends with the pair that reaches one of these limits."""

    rows: int
    size_bytes: int


PORTION: Final = Portion(8192, 1 << 20)
"""Large enough that a sync or a round trip costs little, and applied within a few milliseconds."""


class Columns:
    """The pairs of a batch, as two lists.

    Thousands of tuples that stay alive would start the garbage collector again and again.
    """

    __slots__ = ("keys", "values")

    def __init__(self, keys: list[bytes], values: list[bytes]) -> None:
        self.keys = keys
        self.values = values

    def __iter__(self) -> Iterator[Pair]:
        return zip(self.keys, self.values, strict=True)

    def __len__(self) -> int:
        return len(self.keys)


def batches(items: Items, portion: Portion) -> Iterator[Columns]:
    """Cut pairs into batches. Raises InvalidType."""
    pairs = iter(items.items() if isinstance(items, Mapping) else items)
    while batch := _take(pairs, portion.rows, portion.size_bytes):
        yield batch


def _take(pairs: Iterator[Pair], rows: int, size_bytes: int) -> Columns:
    """Return the next batch. It has copies of buffers, which the iterable may reuse."""
    keys, values = [], []
    for given_key, given_value in pairs:
        key, value = to_bytes(given_key, "key"), to_bytes(given_value, "value")
        keys.append(key)
        values.append(value)
        size_bytes -= len(key) + len(value)
        if size_bytes <= 0 or len(keys) >= rows:
            break
    return Columns(keys, values)


async def async_batches(
    items: Items | AsyncIterable[Pair], portion: Portion
) -> AsyncIterator[Columns]:
    """Like batches(), also for an asynchronous iterable."""
    if not isinstance(items, AsyncIterable):
        for whole in batches(items, portion):
            yield whole
        return
    batch, size_bytes = Columns([], []), 0
    async for key, value in items:
        batch.keys.append(to_bytes(key, "key"))
        batch.values.append(to_bytes(value, "value"))
        size_bytes += len(batch.keys[-1]) + len(batch.values[-1])
        if size_bytes >= portion.size_bytes or len(batch) >= portion.rows:
            yield batch
            batch, size_bytes = Columns([], []), 0
    if batch:
        yield batch
