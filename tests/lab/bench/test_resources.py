"""What a process uses is read from the kernel."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from marram.lab.bench.resources import cpu_seconds, on_disk

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")


def test_processor_time_is_what_the_kernel_counted():
    def own():
        return sum(os.times()[:4])

    before, reported = own(), cpu_seconds(os.getpid())
    while own() < before + 0.2:
        sum(range(1000))
    assert cpu_seconds(os.getpid()) - reported == pytest.approx(0.2, abs=0.05)
    assert cpu_seconds(1 << 22) == 0


def test_a_disk_in_memory_is_known(monkeypatch):
    table = "/dev/sda / ext4 rw 0 0\ntmpfs /fast tmpfs rw 0 0\n"
    monkeypatch.setattr(Path, "read_text", lambda self, **_: table)
    monkeypatch.setattr(os.path, "realpath", lambda path: path)
    assert not on_disk("/fast/x")
    assert on_disk("/faster")
