"""A store's write path by itself: a Writer on a simulated disk, without checkpoints."""

from __future__ import annotations

from collections.abc import Callable

from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.log.format import LogHeader
from marram.storage.log.writer import LogWriter
from marram.storage.store.clock import StoreClock
from marram.storage.store.commit.group_commit import GroupCommit
from marram.storage.store.commit.positions import LogPositions
from marram.storage.store.disk.reserve import DiskReserve
from marram.storage.store.expiry import Expiry
from marram.storage.store.room.eviction import Eviction
from marram.storage.store.room.room import Room
from marram.storage.store.write.writer import Writer
from tests.simulated.disk import MemoryEnv

HEADER = LogHeader(bytes(16), 0, 0, 0, 1)
PATH = "/db/logfile.0"


class NoCheckpoints:
    """A Pace for which no step is ever due."""

    def start_due(self, is_short: bool = False) -> None:
        pass

    def remove_kept_logs(self) -> bool:
        return False

    def is_freeing(self) -> bool:
        return False

    def is_behind(self) -> bool:
        return False

    def wait(self) -> None:
        pass

    def flush_error(self) -> str:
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
    engine, expiry = MemoryEngine(), Expiry(clock.now_ms)
    eviction = Eviction(now_ms or clock.now_ms)
    reserve = DiskReserve(env, "/db", engine)
    room = Room(env, group_commit, clock.now_ms, expiry, eviction, NoCheckpoints(), reserve)
    return Writer(env, engine, group_commit, expiry, room)
