"""A byte string that arrives in several reads."""

from __future__ import annotations

import random

import pytest

from marram.foundation.protocol import partial
from marram.foundation.protocol.partial import PartialBytes


def test_a_string_is_whole_whether_its_reserved_room_is_enough_or_not(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(partial, "_LONG_BYTES", 8)
    monkeypatch.setattr(partial, "_RESERVED_BYTES", 40)
    for size in range(1, 80):
        value = random.Random(size).randbytes(size)
        data = value + b"\r\nnext"
        for read_bytes in (1, 7, 50):
            collected = PartialBytes(size + 2)
            for at in range(0, size + 2, read_bytes):
                assert collected.received == at
                collected.fill(data[: at + read_bytes], at)
            assert collected.take_line() == value
