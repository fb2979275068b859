"""What a look-up beside a batch may see, over every engine."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import pytest

import marram
from marram.compiled import state
from marram.foundation.coding.batch import Batch, delete_range, put
from marram.foundation.options import ENGINES
from tests.simulated.disk import MemoryEnv
from tests.simulated.engines import ForwardingEngine

DIRECTORY = "/data/db"


class Stepped(ForwardingEngine):
    """An engine that applies a change at a time, and is held up behind each."""

    def __init__(self, inner: Any, between: Callable[[], None]) -> None:
        super().__init__(inner)
        self._between = between

    def apply(self, batch: Batch, sequence: int) -> None:
        for change in batch.changes:
            self.inner.apply(Batch(None, [change]), sequence)
            self._between()


class AnnouncedLock:
    """A lock that says when it is asked for."""

    def __init__(self, inner: Any, asked: threading.Event) -> None:
        self._inner = inner
        self._asked = asked

    def __enter__(self) -> None:
        self._asked.set()
        self._inner.acquire()

    def __exit__(self, *exc: object) -> None:
        self._inner.release()


# Compiled, nobody comes between the steps of a batch that waits for no sync.
DURABILITIES = ["sync"] if state() == "compiled" else ["sync", "none"]


@pytest.mark.parametrize("durability", DURABILITIES)
@pytest.mark.parametrize("read", ["get", "get_many", "ttl"])
@pytest.mark.parametrize("engine", ENGINES)
def test_a_lookup_sees_a_batch_whole_or_not_at_all(engine: str, read: str, durability: Any) -> None:
    """A key that a batch deletes and puts again is missing in between, in the map."""
    db = marram.open(DIRECTORY, env=MemoryEnv(), engine=engine, durability=durability)
    db.put(b"k", b"1")
    looks = {
        "get": lambda: db.get(b"k"),
        "get_many": lambda: db.get_many([b"k"])[0],
        "ttl": lambda: "no deadline" if db.ttl(b"k") is None else "one",
    }
    seen: list[Any] = []
    looked = threading.Event()

    def look() -> None:
        seen.append(looks[read]())
        looked.set()

    reader = threading.Thread(target=look, daemon=True)

    def read_in_between() -> None:
        if not reader.ident and db.store.engine.spaces[0].get(b"k") is None:
            reader.start()
            # It has read what is there in between, and told it, or it asks for the lock.
            assert looked.wait(10)

    lock = db.store.lock
    db.store.lock = AnnouncedLock(lock, looked)  # type: ignore[assignment]
    writer = db.store.writer
    inner = writer.engine
    writer.engine = Stepped(inner, read_in_between)
    db.commit([delete_range(0, b"k", b"l"), put(0, b"k", b"2")])
    writer.engine = inner
    reader.join(10)
    db.store.lock = lock

    assert seen == ["no deadline" if read == "ttl" else b"2"]
    db.close()
