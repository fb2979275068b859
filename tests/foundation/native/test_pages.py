"""native/pages.py, plain or compiled: cached reads and write-back."""

from __future__ import annotations

import os
from pathlib import Path

from marram.foundation.native.pages import cached, expect, write_back


def test_bytes_at_hand_are_given_whole_or_not_at_all(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"0123456789" * 1000)
    fd = os.open(path, os.O_RDONLY)
    try:
        expect(fd, 4000, 3)
        assert cached(fd, 5, 9998) == b""  # the end comes sooner
        found = cached(fd, 4000, 3)
        assert found in (b"", (b"0123456789" * 1000)[3:4003])
    finally:
        os.close(fd)
    assert cached(fd, 5, 0) == b""  # what is wrong is told by who reads the file


def test_what_is_written_back_stays_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "file"
    with path.open("wb", buffering=0) as file:
        for offset in range(0, 50_000, 10_000):
            file.write(10_000 * (b"%d" % (offset // 10_000)))
            write_back(file.fileno(), 10_000, offset)
    assert path.read_bytes() == b"".join(10_000 * (b"%d" % digit) for digit in range(5))
    write_back(-1, 1, 0)  # what is wrong is told by who writes to the file
