"""engines/lsm/compaction/options.py: the policy's sizes for a memtable."""

from __future__ import annotations

import pytest

from marram.errors import InvalidArgument
from marram.foundation.options import MIB
from marram.storage.engines.lsm.compaction.options import LevelOptions


def test_sizes_follow_the_memtable() -> None:
    assert LevelOptions.for_memtable(64 * MIB) == LevelOptions()
    small = LevelOptions.for_memtable(16 * MIB)
    assert (small.base_bytes, small.table_bytes) == (128 * MIB, 8 * MIB)
    assert small.level0_trigger == LevelOptions().level0_trigger
    LevelOptions.for_memtable(1)
    with pytest.raises(InvalidArgument):
        LevelOptions.for_memtable(0)
