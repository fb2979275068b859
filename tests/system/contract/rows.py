"""Rows for the tests of the contract."""

from __future__ import annotations

from typing import Any


def filled(db: Any, count: int = 10) -> dict[bytes, bytes]:
    pairs = {b"k%05d" % number: b"v%d" % number for number in range(count)}
    rows = list(pairs.items())
    for at in range(0, count, 100):  # etcd takes no more than 128 at once
        db.put_many(rows[at : at + 100])
    return pairs
