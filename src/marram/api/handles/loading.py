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


PORTION: Final = Portion(4096, 1 << 20)
"""Large enough that a sync or a round trip costs little, and applied within a few milliseconds."""


def batches(items: Items, portion: Portion) -> Iterator[list[Pair]]:
    """Group pairs into lists. Raises InvalidType."""
    most_rows, most_bytes = portion
    batch: list[Pair] = []
    size_bytes = 0
    for key, value in items.items() if isinstance(items, Mapping) else items:
        pair = (key, value) if type(key) is type(value) is bytes else _copied(key, value)
        batch.append(pair)
        size_bytes += len(pair[0]) + len(pair[1])
        if size_bytes >= most_bytes or len(batch) >= most_rows:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


async def async_batches(
    items: Items | AsyncIterable[Pair], portion: Portion
) -> AsyncIterator[list[Pair]]:
    """Like batches(), also for an asynchronous iterable."""
    if not isinstance(items, AsyncIterable):
        for whole in batches(items, portion):
            yield whole
        return
    batch: list[Pair] = []
    size_bytes = 0
    async for given_key, given_value in items:
        key, value = pair = _copied(given_key, given_value)
        batch.append(pair)
        size_bytes += len(key) + len(value)
        if size_bytes >= portion.size_bytes or len(batch) >= portion.rows:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def _copied(key: object, value: object) -> Pair:
    """Return a pair of bytes. The iterable may reuse its buffers before the batch is written."""
    return to_bytes(key, "key"), to_bytes(value, "value")
