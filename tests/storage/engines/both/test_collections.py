"""Collections that change beside snapshots, checkpoints and flushes, on both engines (P2, P6).

Background work is simulated, and each of its pauses is a chance for the next change.
"""

from __future__ import annotations

from contextlib import closing
from random import Random
from typing import Any

import pytest

from marram.foundation.coding.batch import Batch, edit, expire
from marram.foundation.coding.collections import LIST, PUSH_TAIL
from marram.foundation.coding.entry import LARGE_COLLECTION_BYTES, entry_of, flat
from marram.foundation.coding.live import decoded
from marram.foundation.native.elements import op, read_ops
from marram.foundation.options import Options
from marram.storage.store.opening import open_store
from marram.storage.store.store import Store
from tests.depth import SEED, deep
from tests.foundation.coding.edits import TYPES, Edits
from tests.simulated.disk import MemoryEnv

ENGINES = ("memory", "lsm")
FAR_MS = 2**50


class History:
    """One large collection in a store, beside a model of it that is never copied."""

    def __init__(self, engine: str, type_: int, seed: int) -> None:
        self.random = Random(seed)
        self.env = MemoryEnv()
        self.options = Options(engine=engine)  # type: ignore[arg-type]
        self.store = open_store("/data", self.env, self.options)
        self.type = type_
        self.edits = Edits(type_, self.random)
        self.model = decoded(None, type_, 0)
        self.pinned: list[tuple[Any, bytes]] = []
        self.apply(self.edits.filling(4500))
        assert len(bytes(self.model)) > LARGE_COLLECTION_BYTES

    def apply(self, ops: bytes) -> None:
        self.model.apply(ops)
        self.store.write(Batch(None, [edit(0, b"k", self.type, ops)]))

    def change(self) -> None:
        """Change the collection, and maybe its deadline before that."""
        if self.random.random() < 0.2:
            self.store.write(Batch(None, [expire(0, b"k", FAR_MS + self.random.randrange(9))]))
        self.apply(self.edits.change())

    def pin(self) -> None:
        self.pinned.append((self.store.snapshot(), bytes(self.model)))

    def check_a_snapshot(self) -> None:
        pin, expected = self.pinned.pop(self.random.randrange(len(self.pinned)))
        (rows,) = self.store.rows(pin, 0)
        assert contents(self.type, rows[0][2]) == contents(self.type, expected)
        self.store.release(pin)

    def check_the_newest(self, store: Store) -> None:
        found = flat(entry_of(store.engine.spaces[0].get(b"k") or b"")).value
        assert contents(self.type, found) == contents(self.type, bytes(self.model))


def contents(type_: int, value: bytes) -> object:
    """A value's elements. A reloaded sorted set may have them in another order, so it is sorted."""
    if type_ != TYPES["zset"]:
        return value
    ((_, items),) = read_ops(value)
    return sorted(zip(items[::2], items[1::2], strict=True))


@pytest.mark.slow
@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("name", TYPES)
def test_snapshots_and_checkpoints_keep_their_state_while_a_collection_changes(
    engine: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    for seed in range(SEED, SEED + deep(4)):
        history = History(engine, TYPES[name], seed)
        store, changes = history.store, 0

        def pause(history: History = history) -> None:
            nonlocal changes
            if not history.store.lock.is_mine() and history.random.random() < 0.5:
                changes += 1
                history.change()

        monkeypatch.setattr(history.env, "pause", pause)
        for turn in range(12):
            history.change()
            if turn % 5 == 1:
                store.checkpoint()
            elif len(history.pinned) < 2 and history.random.random() < 0.6:
                history.pin()
            elif history.pinned:
                history.check_a_snapshot()
        while history.pinned:
            history.check_a_snapshot()
        assert changes > 5, "the work was done in slices"
        history.check_the_newest(store)
        store.sync()
        with closing(
            open_store("/data", history.env.crash_clone(0.0, seed), history.options)
        ) as again:
            history.check_the_newest(again)
        monkeypatch.undo()
        store.close()


@pytest.mark.parametrize("engine", ENGINES)
def test_a_change_after_a_new_deadline_does_not_reach_a_collection_that_is_being_written(
    engine: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    env, options = MemoryEnv(), Options(engine=engine)  # type: ignore[arg-type]
    pushes = [edit(keyspace, b"list", LIST, op(PUSH_TAIL, [b"x"])) for keyspace in (0, 1)]
    todo = [Batch(None, [expire(1, b"list", FAR_MS), pushes[1]])]
    with closing(open_store("/data", env, options)) as store:
        store.write(Batch(None, pushes))
        # The first pause comes after keyspace 0 is written, and before keyspace 1.
        monkeypatch.setattr(env, "pause", lambda: todo and store.write(todo.pop()))
        store.checkpoint()
    assert not todo
    with closing(open_store("/data", env, options)) as store:
        found = flat(entry_of(store.engine.spaces[1].get(b"list") or b""))
        assert found.value == op(PUSH_TAIL, [b"x", b"x"])
