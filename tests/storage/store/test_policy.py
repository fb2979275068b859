"""room/policy.py: the table in its header, and the division of the disk (disk/shares.py)."""

from __future__ import annotations

import pytest

from marram.errors import StoreFull
from marram.storage.engines.contract import Sizes
from marram.storage.store.disk.shares import Disk
from marram.storage.store.room.policy import (
    Admit,
    Evict,
    Figures,
    LimitReached,
    NoRoomYet,
    Refuse,
    Rules,
    Wait,
    judge,
)

MB = 1 << 20
RULES = Rules(max_bytes=6400, eviction="lru")
FULL = Figures(held_bytes=6390)

# Figures, and the verdicts on a batch of 50 bytes that adds data, and on one that frees room.
TABLE = [
    (Figures(), Admit(100), Admit(100)),
    (Figures(held_bytes=6340), Admit(10), Admit(10)),
    (Figures(is_exact=False), Admit(0), Admit(0)),
    (Figures(flush_error="failed"), (Refuse, StoreFull), Admit(100)),
    (FULL, Evict(40, 40), Evict(0, 40)),
    (Figures(held_bytes=9000), Evict(50, 2650), Evict(0, 2650)),
    (FULL._replace(evictable_bytes=39), (Refuse, LimitReached), Evict(0, 40)),
    (FULL._replace(is_exact=False), Admit(0), Admit(0)),
    (Figures(held_bytes=9000, is_exact=False), (Wait, LimitReached), (Wait, LimitReached)),
    (Figures(disk_error="full"), (Refuse, StoreFull), Admit(100)),
    (Figures(disk_error="full", is_freeing=True), (Wait, NoRoomYet), Admit(100)),
]


@pytest.mark.parametrize(("figures", "adding", "freeing"), TABLE)
def test_a_batch_is_judged_by_the_table(figures, adding, freeing) -> None:
    for frees_room, expected in ((False, adding), (True, freeing)):
        verdict = judge(RULES, figures, 50, frees_room)
        if isinstance(verdict, Wait | Refuse):
            assert (type(verdict), type(verdict.error)) == expected
        else:
            assert (type(verdict), verdict) == (type(expected), expected)


def test_a_batch_that_is_larger_than_the_limit_is_refused_at_once() -> None:
    assert "the write has 6401 bytes" in str(judge(RULES, Figures(), 6401, False).error)


def disk(room_mb: int, file_mb: int, is_incremental: bool = False) -> Disk:
    """A disk under a store that needs 80 MB to free space, and so a reserve of about 90."""
    sizes = Sizes((8 if is_incremental else 80) * MB, 80 * MB, MB, 0, is_incremental)
    return Disk(sizes, room_mb * MB, file_mb * MB)


def test_the_reserve_is_whole_if_it_fits_or_has_fitted() -> None:
    assert disk(100, 0).reserve_bytes() // MB == 90
    assert disk(70, 60).reserve_bytes() // MB == 90
    assert disk(70, 0).reserve_bytes() // MB == 0
    assert disk(70, 0, is_incremental=True).reserve_bytes() // MB == 9
    assert disk(5, 5).spare_bytes() == 0, "new data never gets what the file has"


def test_a_checkpoint_is_due_when_the_log_outgrows_the_spare_room_and_is_worth_it() -> None:
    assert not disk(110, 90).is_checkpoint_due(19 * MB, is_short=False)
    assert disk(110, 90).is_checkpoint_due(21 * MB, is_short=False)
    assert disk(90, 90).is_checkpoint_due(6 * MB, is_short=True)
    assert not disk(90, 90).is_checkpoint_due(4 * MB, is_short=True)
    assert not disk(10, 0).is_checkpoint_due(60 * MB, is_short=True), "it would not fit"
