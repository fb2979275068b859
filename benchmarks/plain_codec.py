"""The codec "plain" beside pickle: processor time and bytes, for some typical values.

python -m benchmarks.plain_codec
"""

from __future__ import annotations

import pickle
import time
import timeit
from datetime import datetime
from functools import partial
from typing import Any

import marram

ROW = {"id": 123456, "name": "Ada Lovelace", "score": 0.93, "tags": ["a", "b"], "seen": None}
VALUES = {
    "a key of memoize": ("module.function", 42, "text", None),
    "a row": ROW,
    "1,000 rows": [ROW | {"name": f"user {n}", "tags": [n]} for n in range(1000)],
    "1,536 floats": [n / 7 for n in range(1536)],
    "a datetime": datetime(2026, 1, 2, 3, 4, 5, 6),
}


def microseconds(function: Any, argument: Any, times: int) -> float:
    """The best of five runs, for one call."""
    runs = timeit.repeat(partial(function, argument), timer=time.process_time, number=times)
    return min(runs) / times * 1e6


def main() -> None:
    """Print a line for each value and codec."""
    codecs = {"plain": marram.PlainCodec(), "pickle": marram.Codec(pickle.dumps, pickle.loads)}
    for what, value in VALUES.items():
        for name, codec in codecs.items():
            data = codec.encode(value)
            times = 500_000 // (len(data) + 50)
            encode_us = microseconds(codec.encode, value, times)
            decode_us = microseconds(codec.decode, data, times)
            print(
                f"{what:17} {name:7} {len(data):6} bytes, "
                f"encode {encode_us:7.2f} us, decode {decode_us:7.2f} us"
            )


if __name__ == "__main__":
    main()
