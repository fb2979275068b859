"""A feature store: a vector for each user, and features that are looked up as of a point in time.

Needs `pip install numpy`. For 3 million vectors: python examples/feature_store.py 3000000
"""

import sys
import tempfile
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta

import numpy as np
from numpy.typing import NDArray

import marram

Vector = NDArray[np.float32]
START = datetime(2026, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)


def embeddings(count: int) -> Iterator[tuple[int, Vector]]:
    """Stands for a model. It never has more than one block in memory."""
    generator = np.random.default_rng(1)
    for first in range(0, count, 10_000):
        block = generator.random((min(10_000, count - first), 64), np.float32)
        yield from enumerate(block, first)


def main(directory: str, count: int) -> None:
    with marram.open(directory, engine="lsm") as db:  # lsm: the data need not fit in memory
        vectors = db.typed(int, Vector, prefix="vectors/")
        spent = db.typed(tuple[int, datetime], float, prefix="spent/")
        print("loaded:", vectors.load(embeddings(count)))
        spent.load(((user, START + day * DAY), day * 1.5) for user in range(99) for day in range(9))

        # Serving: the vectors of some users, in one call.
        found = vectors.get_many(np.array([3, 1, count]))
        print("served:", [None if vector is None else vector.shape for vector in found])

        # Training: a uniform sample, and a feature as it was known at the time of a label.
        print("sample:", np.stack([vector for _, vector in vectors.sample(256)]).shape)
        (_, time), amount = next(spent.scan((7,), stop=(7, START + 4.5 * DAY), reverse=True))
        print("as of:", time.date(), amount)

        # Monitoring: a pass over everything.
        mean = sum(vectors.values(), np.zeros(64)) / vectors.count()
        print("mean:", round(float(mean.mean()), 2))

        # Retention: drop a user's old features, and the users from 1000 on.
        spent.delete_range((7,), (7, START + 6 * DAY))
        vectors.delete_range(1000, None)
        print("left:", spent.count((7,)), len(vectors))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        main(directory, int(sys.argv[1]) if sys.argv[1:] else 2000)
