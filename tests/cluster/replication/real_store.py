"""Real stores behind the interface that the simulation's shell uses, on simulated disks."""

from __future__ import annotations

import contextlib
import random
from collections.abc import Iterator
from typing import Any

from marram.cluster.replication.effects import Row
from marram.foundation.coding.batch import Batch, Change, put
from marram.foundation.options import Options
from marram.storage.engines.contract import Origin
from marram.storage.log.tail import Frame
from marram.storage.store import epochs
from marram.storage.store.history import Mark
from marram.storage.store.opening import open_store
from marram.storage.store.replica.diverged import save_diverged
from marram.storage.store.replica.install import Installation
from marram.storage.store.replica.rollback import truncate
from marram.storage.store.store import Store
from tests.cluster.replication.model_store import State
from tests.simulated.disk import MemoryEnv

DIRECTORY = "/data"


class PowerCut(BaseException):
    """Ends a write in the middle."""


class Group:
    """What is to be written next: unlike the model's, all that is there by then."""

    def __init__(self, store: Store) -> None:
        self._store = store

    def write(self) -> None:
        assert self._store.group_commit.flush()


class RealStore:
    """An open store of either engine."""

    def __init__(self, env: MemoryEnv, options: Options) -> None:
        self.env = env
        self.store = open_store(DIRECTORY, env, options)
        self.store.writer.may_block = False  # the simulation has no thread that could wait
        self.store.writer.expiry.is_active = False  # the shell knows of every batch
        self.store.writer.expiry.may_write = lambda: False  # so it logs no time either
        self.history = self.store.history

    # -- reading -----------------------------------------------------------------------------------

    @property
    def store_id(self) -> bytes:
        return self.store.store_id

    @property
    def epoch(self) -> int:
        return self.store.epoch

    @property
    def last(self) -> int:
        return self.store.last

    @property
    def durable(self) -> int:
        return self.store.positions.durable

    @property
    def committed(self) -> int:
        return self.store.positions.committed

    @property
    def oldest(self) -> int:
        return self.history.oldest

    @property
    def floor(self) -> int:
        return self.store.generations.position

    def newest(self) -> Mark:
        return Mark(*self.history.newest())

    def mark(self, sequence: int) -> Mark | None:
        found = self.history.mark(sequence)
        return None if found is None else Mark(*found)

    def tail(self, after: int) -> Any:
        return self.history.tail(after)

    def get(self, key: bytes) -> bytes | None:
        return self.get_at(0, key)

    def get_at(self, keyspace: int, key: bytes) -> bytes | None:
        held = self.store.engine.spaces[keyspace].get(key)
        return held if held is None or isinstance(held, bytes) else held.value

    def committed_at(self, key: bytes) -> int:
        return self.store.committed_at(key)

    def rows_now(self, now_ms: int) -> State:
        pin = self.snapshot()
        try:
            found = [row for rows in self.store.rows(pin, now_ms) for row in rows]
            return {(row[0], row[1]): (row[2], row[3], row[4]) for row in found}
        finally:
            self.release(pin)

    def snapshot(self) -> Any:
        return self.store.snapshot()

    def rows(self, pin: Any) -> Iterator[list[Row]]:
        for rows in self.store.rows(pin, 0):  # expired ones, too
            for at in range(0, len(rows), 4):
                yield rows[at : at + 4]

    def release(self, pin: Any) -> None:
        self.store.release(pin)

    # -- writing -----------------------------------------------------------------------------------

    def write(self, batch: Batch) -> int:
        return self.store.write(batch)

    def write_frame(self, frame: Any) -> int:
        return self.store.write_frame(Frame(*frame))

    def open_frame(self) -> Frame | None:
        return self.history.open_frame(self.store.now_ms())

    def take_group(self) -> Group | None:
        return None if self.last == self.durable else Group(self.store)

    def complete(self, group: Group) -> None:
        assert self.durable == self.last

    def set_bound(self, sequence: int | None) -> None:
        self.store.group_commit.set_bound(sequence)

    def raise_epoch(self, epoch: int) -> None:
        self.store.raise_epoch(epoch)

    def install(self, store_id: bytes, epoch: int, mark: Mark, time_ms: int) -> Installation:
        origin = Origin(store_id, mark.epoch, mark.sequence, time_ms, mark.chain)
        return Installation(self.store, origin, epoch)

    def save_diverged(self, after: int, *, may_be_acked: bool = False) -> str | None:
        return save_diverged(self.store, after, may_be_acked=may_be_acked)

    def truncate(self, after: int) -> None:
        truncate(self.store, after, is_committed=False)

    def follow(self) -> None:
        self.store.follow()

    def lead(self) -> list[Change]:
        self.store.lead()
        return [put(*epochs.ROW, self.get_at(*epochs.ROW) or b"")]

    # -- generations -------------------------------------------------------------------------------

    def hold(self, name: str, after: int) -> None:
        self.history.hold(name, after)

    def unhold(self, name: str) -> None:
        self.history.unhold(name)

    def checkpoint(self, keep: int) -> None:
        """How much is kept is an option here."""
        self.store.checkpoint()
        self.env.run_background()

    # -- power cuts --------------------------------------------------------------------------------

    def crash(self, rng: random.Random, survival: float, group: Group | None) -> MemoryEnv:
        """The disk after a power cut now, maybe within the writing of the group."""
        if group is not None and rng.random() < 0.6:

            def cut(operation: str, path: str) -> None:
                if operation == "sync_data":
                    raise PowerCut

            self.env.on_call = cut
            with contextlib.suppress(PowerCut):
                group.write()
            self.env.on_call = None
        return self.env.crash_clone(survival, rng.randrange(1 << 30))
