"""engines/memory/engine.py and space.py: snapshots pin, counters hold."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule

from marram import compiled
from marram.foundation.coding.batch import (
    Batch,
    Change,
    delete,
    delete_range,
    expire,
    patch,
    put,
    put_of,
    puts_of,
    swap,
)
from marram.foundation.coding.entry import deadline_of, entry_of
from marram.storage.engines.memory.engine import MemoryEngine
from marram.storage.engines.memory.pins import Snapshot
from marram.storage.engines.sstable.frozen import FrozenRows
from tests.depth import deep

keys = st.sampled_from([b"a", b"b", b"bb", b"c", b"d"])
spaces = st.integers(0, 2)
deadlines = st.sampled_from([0, 0, 500, 1000, 5000])
changes = st.one_of(
    st.builds(put, spaces, keys, st.binary(max_size=4), deadlines),
    st.builds(put, spaces, keys, st.binary(max_size=4) | st.just(bytes(2000)), deadlines),
    st.builds(delete, spaces, keys),
    st.builds(expire, spaces, keys, deadlines),
    st.builds(patch, spaces, keys, st.integers(0, 6), st.binary(max_size=3)),
    st.builds(delete_range, spaces, keys | st.just(b""), st.none() | keys),
    st.builds(swap, spaces, spaces),
)

Model = list[dict[bytes, tuple[bytes, int]]]


def apply_to_model(model: Model, change: Change) -> None:
    kind, keyspace, key, value, number, _ = change
    here = model[keyspace]
    if kind == 1:
        here[key] = (value or b"", number)
    elif kind == 2:
        here.pop(key, None)
    elif kind == 3:
        if key in here:
            here[key] = (here[key][0], number)
    elif kind == 4:
        old, deadline = here.get(key, (b"", 0))
        grown = bytearray(old.ljust(number, b"\0"))
        grown[number : number + len(value or b"")] = value or b""
        here[key] = (bytes(grown), deadline)
    elif kind == 5:
        for k in [k for k in here if k >= key and (value is None or k < value)]:
            del here[k]
    else:
        model[keyspace], model[number] = model[number], model[keyspace]


def batch_of(changes: list[Change], by_column: bool) -> Batch:
    """by_column: as put_many() makes it, if it could."""
    plain = [put(changes[0][1], change[2], change[3] or b"") for change in changes]
    if not by_column or not changes or changes != plain:
        return Batch(None, changes)
    return puts_of(None, changes[0][1], [it[2] for it in changes], [it[3] for it in changes])


def own(change: Change) -> Change:
    """It with a value that nobody else has: a long one may be written into."""
    kind, keyspace, key, value, *rest = change
    value = None if value is None else bytes(bytearray(value))
    return (kind, keyspace, key, value, *rest)  # type: ignore[return-value]


def release(engine: MemoryEngine, pin: Snapshot) -> None:
    for slices in engine.release(pin):
        all(slices)


def state_of(engine: MemoryEngine) -> Model:
    return [
        {k: (entry_of(v).value, deadline_of(v)) for k, v in space.rows(b"", None, 100, False)}
        for space in engine.spaces[:3]
    ]


def snapshot_state(snapshot: Snapshot) -> Model:
    out: Model = []
    for keyspace in range(3):
        rows: list[Any] = []
        start: bytes | None = b""
        while start is not None:
            part, start = snapshot.chunk(keyspace, start, None, 2, 0)
            rows += part
        backward: list[Any] = []
        stop: bytes | None = None
        while True:
            part, stop = snapshot.chunk(keyspace, b"", stop, 2, 0, reverse=True)
            backward += part
            if stop is None:
                break
        assert backward == rows[::-1]
        assert [k for k, _ in rows] == sorted(k for k, _ in rows)
        out.append({k: (entry_of(v).value, deadline_of(v)) for k, v in rows})
    return out


class EngineMachine(RuleBasedStateMachine):
    """Random batches and snapshots against dicts."""

    snapshots = Bundle("snapshots")

    def __init__(self) -> None:
        super().__init__()
        self.engine = MemoryEngine()
        self.model: Model = [{}, {}, {}]
        self.sequence = 0

    @rule(batch=st.lists(changes, min_size=1, max_size=4))
    def apply(self, batch: list[Change]) -> None:
        self.sequence += 1
        self.engine.apply(batch_of(list(map(own, batch)), self.sequence % 2 == 0), self.sequence)
        for change in batch:
            apply_to_model(self.model, change)

    @rule(target=snapshots)
    def pin(self) -> Any:
        snapshot = self.engine.snapshot(self.sequence)
        return snapshot, [dict(space) for space in self.model]

    @rule(target=snapshots)
    def pin_for_a_checkpoint(self) -> Any:
        generation = self.engine.begin_generation(Any, 1, self.sequence)  # type: ignore[arg-type]
        return generation._pin, [dict(space) for space in self.model]

    @rule(limit=st.integers(1, 3), copies=st.booleans(), meanwhile=st.lists(changes, max_size=8))
    def a_checkpoint_is_made(self, limit: int, copies: bool, meanwhile: list[Change]) -> None:
        """It shows the state in which it began, and leaves nothing behind where it has passed."""
        pin, then = self.pin_for_a_checkpoint()
        found: Model = []
        for keyspace in range(3):
            found.append({})
            start: bytes | None = b""
            while start is not None:
                copied = pin.stream_copies(keyspace, start, limit) if copies else None
                rows, start = copied or pin.stream_columns(keyspace, start, limit, 0)
                if isinstance(rows, FrozenRows):
                    rows = (*rows.columns(0, rows.count)[:3], None)
                keys, values, deadlines, _ = rows
                held = zip(values, deadlines or [0] * len(keys), strict=True)
                found[-1] |= dict(zip(keys, held, strict=True))
                if meanwhile:
                    self.apply([meanwhile.pop()])
                    self.matches_the_model()
        assert found == then
        release(self.engine, pin)

    @rule(count=st.integers(1, 5))
    def show_what_was_hidden(self, count: int) -> None:
        for space in self.engine.spaces:
            space.map.show(b"", count, self.engine._pins.oldest)

    @rule(pinned=snapshots)
    def a_snapshot_shows_its_position(self, pinned: Any) -> None:
        snapshot, then = pinned
        assert snapshot_state(snapshot) == then
        for keyspace in range(3):
            for key in (b"a", b"b", b"bb", b"c", b"d"):
                held = snapshot.get(keyspace, key)
                assert (key in then[keyspace]) == (held is not None)

    @rule(pinned=consumes(snapshots))
    def release(self, pinned: Any) -> None:
        release(self.engine, pinned[0])

    @rule(now=st.sampled_from([0, 499, 500, 1000, 1500, 9000]))
    def due_keys_are_past_their_deadline(self, now: int) -> None:
        for space, model in zip(self.engine.spaces, self.model, strict=False):
            due = space.due(now, 100)
            expired = {k for k, (_, d) in model.items() if 0 < d <= now}
            assert set(due) <= expired
            assert space.expired_count(now) == len(expired)
            assert space.may_have_expired(now) == bool(expired)

    @invariant()
    def matches_the_model(self) -> None:
        assert state_of(self.engine) == self.model
        for space in self.engine.spaces[:3]:
            space._check()
        if not self.engine._pins:
            assert not any(s.history or s.ghosts for s in self.engine.spaces)


TestEngine = EngineMachine.TestCase
TestEngine.settings = settings(max_examples=deep(60), stateful_step_count=40)


def test_old_versions_are_trimmed_while_newer_snapshots_live() -> None:
    engine = MemoryEngine()
    engine.apply(put_of(None, 0, b"k", b"0"), 1)
    pins = [engine.snapshot(1)]
    for sequence in range(2, 20_000):
        engine.apply(put_of(None, 0, b"%d" % sequence, b"x"), sequence)
        engine.apply(put_of(None, 0, b"k", b"%d" % sequence), sequence)
        if sequence % 1000 == 0:
            pins.append(engine.snapshot(sequence))
            release(engine, pins.pop(0))

    assert len(engine.spaces[0].history) < 10_000
    assert pins[0].get(0, b"k") == b"%d" % pins[0].position


@pytest.mark.slow
def test_a_chain_of_old_versions_is_trimmed_however_long_it_is() -> None:
    """Each short snapshot adds a link to a hot key while an older snapshot lives."""
    engine = MemoryEngine()
    oldest = engine.snapshot(0)
    engine.apply(puts_of(None, 0, [b"%d" % n for n in range(5000)], [b"1"] * 5000), 1)
    kept = [engine.snapshot(1)]
    # Compiled code has no recursion limit, but the end of the C stack.
    for sequence in range(2, 200_000 if compiled.state() == "compiled" else 5000):
        engine.apply(put_of(None, 0, b"0", b"%d" % sequence), sequence)
        kept.append(engine.snapshot(sequence))
        if len(kept) > 4:
            release(engine, kept.pop(-2))
    release(engine, oldest)

    assert list(engine.spaces[0].history) == [b"0"]
    assert [pin.get(0, b"0") for pin in kept] == [b"%d" % pin.position for pin in kept]


def never(keyspace: int, key: bytes) -> bool:
    """No change of a key is only that it expired."""
    return False


def test_keys_that_are_new_since_a_pin_share_one_link() -> None:
    engine = MemoryEngine()
    engine.apply(put_of(None, 0, b"old", b"0"), 1)
    first = engine.snapshot(1)
    engine.apply(Batch(None, [put(0, b"a", b"1")]), 5)
    engine.apply(Batch(None, [put(0, b"b", b"2"), put(0, b"old", b"2")]), 6)
    second = engine.snapshot(6)
    engine.apply(Batch(None, [put(0, b"c", b"3"), delete(0, b"a")]), 9)

    history = engine.spaces[0].history
    assert history[b"b"] is not history[b"c"]
    assert history[b"b"] == (2, None, None)
    assert [first.get(0, key) for key in (b"a", b"b", b"c", b"old")] == [None, None, None, b"0"]
    assert [second.get(0, key) for key in (b"a", b"b", b"c", b"old")] == [b"1", b"2", None, b"2"]
    assert all(
        engine.changed_since(first, [(0, key)], [], never) for key in (b"a", b"b", b"c", b"old")
    )
    assert [engine.changed_since(second, [(0, key)], [], never) for key in (b"a", b"b", b"c")] == [
        True,
        False,
        True,
    ]


def test_what_comes_after_a_checkpoint_began_has_no_history() -> None:
    engine = MemoryEngine()
    engine.apply(put_of(None, 0, b"old", b"0"), 1)
    pin = engine.begin_generation(Any, 1, 1)._pin  # type: ignore[arg-type]
    engine.apply(put_of(None, 0, b"a", b"1"), 2)
    engine.apply(put_of(None, 0, b"a", b"longer than before"), 3)

    assert not engine.spaces[0].history
    assert pin.stream_columns(0, b"", 10, 0)[0] == ([b"old"], [b"0"], None, None)
    later = engine.snapshot(3)
    engine.apply(put_of(None, 0, b"a", b"3"), 4)
    assert [one.get(0, b"a") for one in (pin, later)] == [None, b"longer than before"]
    assert engine.changed_since(pin, [], [(0, b"a", b"b")], never)
    assert not engine.changed_since(pin, [], [(0, b"b", None)], never)


def test_a_bulk_load_during_a_checkpoint_keeps_only_what_it_overwrites() -> None:
    engine = MemoryEngine()
    engine.apply(puts_of(None, 0, [b"b", b"d"], [b"0", b"0"]), 1)
    pin = engine.begin_generation(Any, 1, 1)._pin  # type: ignore[arg-type]
    first, start = pin.stream_columns(0, b"", 1, 0)

    engine.apply(puts_of(None, 0, [b"e", b"a", b"c", b"d", b"f", b"e"], [b"1"] * 5 + [b"2"]), 2)

    assert list(engine.spaces[0].history) == [b"d"]
    assert start is not None
    assert first[0] + pin.stream_columns(0, start, 10, 0)[0][0] == [b"b", b"d"]
    assert engine.spaces[0].get_many([b"a", b"d", b"e", b"f"]) == [b"1", b"1", b"2", b"1"]


def test_every_due_key_shows_once_its_bucket_is_past() -> None:
    engine = MemoryEngine()
    engine.apply(Batch(None, [put(0, b"%d" % i, b"v", 1000 + i) for i in range(1000)]), 1)
    found: set[bytes] = set()
    while due := engine.spaces[0].due(10_000, 64):
        found |= set(due)
        engine.apply(Batch(None, [delete(0, key) for key in due]), 2)

    assert len(found) == 1000
    assert len(engine.spaces[0]) == 0


def test_trimming_forgets_only_the_deleted_keys_that_no_snapshot_sees() -> None:
    engine, names = MemoryEngine(), [b"%d" % number for number in range(5000)]
    engine.apply(puts_of(None, 0, [*names, b"seen"], [b"v"] * 5001), 1)
    older = engine.snapshot(1)
    engine.apply(Batch(None, [delete(0, name) for name in names]), 2)
    newer = engine.snapshot(2)
    engine.apply(Batch(None, [delete(0, b"seen")]), 3)
    release(engine, older)

    assert engine.spaces[0].ghosts == {b"seen"}
    assert newer.chunk(0, b"", None, 10, 0)[0] == [(b"seen", b"v")]
    engine.spaces[0]._check()
