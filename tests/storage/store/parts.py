"""A store's write path by itself: a Writer on a simulated disk, without checkpoints."""

from __future__ import annotations

from collections.abc import Callable

from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.log.format import LogHeader
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import StoreClock
from marram.storage.store.removal.eviction import Eviction
from marram.storage.store.removal.expiry import Expiry
from marram.storage.store.write.group_commit import GroupCommit
from marram.storage.store.write.positions import LogPositions
from marram.storage.store.write.writer import Writer
from tests.simulated.disk import MemoryEnv

HEADER = LogHeader(bytes(16), 0, 0, 0, 1)
PATH = "/db/logfile.0"


class NoCheckpoints:
    def start_if_due(self) -> None:
        pass

    def make_room(self, error: OSError) -> bool:
        return False

    def take_reserved(self, error: OSError, size_bytes: int, is_last: bool) -> bool:
        return False

    def is_behind(self) -> bool:
        return False

    def hold_back(self) -> bool:
        return False

    def refusal(self) -> str:
        return ""


def make_writer(
    env: MemoryEnv | None = None,
    *,
    sync_each: bool = True,
    sync_within_ns: int = 0,
    now_ms: Callable[[], int] | None = None,
) -> Writer:
    """now_ms: the time that eviction goes by, if not the store's."""
    env = env or MemoryEnv()
    env.make_dir("/db")
    log, clock = LogWriter.create(env, "/db", HEADER, 0), StoreClock(env, 0)
    group_commit = GroupCommit(
        env, log, LogPositions(log, 0, 1), clock, sync_each=sync_each, sync_within_ns=sync_within_ns
    )
    expiry, eviction = Expiry(clock.now_ms), Eviction(now_ms or clock.now_ms)
    return Writer(env, MemoryEngine(), group_commit, expiry, eviction, NoCheckpoints())
