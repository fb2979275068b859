"""No event is lost or repeated between a watch's source and its caller."""

from __future__ import annotations

import asyncio
import itertools
import sys
from contextlib import suppress
from typing import Any

import pytest

import marram
from tests.api.client.faces import opened, url_of
from tests.server.serving import serving

WATCHES_CODE = ("watch.py", "feeds.py", "following.py", "handle.py", "blocking.py", "coding.py")
FINALIZED = ("__del__", "<genexpr>")  # Python ignores an exception in a finalizer


def read_with_interrupt(watch: Any, tried: set[object]) -> list[Any]:
    """Return all events. The first point at which a signal is handled and was not tried raises."""

    def interrupt(frame: Any, event: str, _: object) -> None:
        code, point = frame.f_code, (frame.f_code, frame.f_lasti, event)
        is_ours = code.co_filename.endswith(WATCHES_CODE) and code.co_name not in FINALIZED
        if is_ours and event in ("call", "c_return") and point not in tried:
            tried.add(point)
            raise KeyboardInterrupt

    events: list[Any] = []
    with suppress(KeyboardInterrupt):
        sys.setprofile(interrupt)
        try:
            events.extend(watch)
        finally:
            sys.setprofile(None)
    return [*events, *watch]


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("copies", [False, True])
@pytest.mark.parametrize("face", ["DB", "view of DB", "SharedDB", "RemoteDB"])
def test_a_watch_goes_on_exactly_after_an_interrupt_anywhere(face, copies, tmp_path):
    tried: set[object] = set()
    with opened(face.removeprefix("view of "), tmp_path, durability="none") as db:
        watched = db.typed(bytes, bytes) if face.startswith("view") else db
        for rounds in itertools.count():
            db.put_many({b"k1": b"", b"k2": b""})
            with watched.watch(snapshot=copies, timeout=0) as watch:
                if not copies:
                    db.put_many({b"k1": b"", b"k2": b""})
                events = read_with_interrupt(watch, tried)
            if copies:
                assert events.pop(0).kind == "delete_range"
            assert [event.key for event in events] == [b"k1", b"k2"]
            if len(tried) == rounds:
                break
    assert len(tried) > 5


def test_a_view_s_position_stays_before_an_event_that_it_cannot_decode(tmp_path):
    async def with_asyncio() -> None:
        async with marram.open_async(tmp_path) as db:
            watch = db.typed(str, int).watch(after="1-1", timeout=0)
            with pytest.raises(marram.WrongType):
                await anext(watch)
            assert watch.position.partition("~")[0] == "1-1"
            assert [event.key async for event in watch] == ["c"]

    with marram.open(tmp_path) as db:
        watch = db.typed(str, int).watch(timeout=0)
        for key, value in {b"a": b"1", b"b": b'"text"', b"c": b"3"}.items():
            db[key] = value
        assert next(watch).position.partition("~")[0] == "1-1"
        with pytest.raises(marram.WrongType):
            next(watch)
        assert watch.position.partition("~")[0] == "1-1"
        assert [event.key for event in watch] == ["c"]
    asyncio.run(with_asyncio())


@pytest.mark.parametrize("error", [TimeoutError, ValueError])
def test_a_view_skips_only_an_event_that_is_to_blame_for_the_error(error, tmp_path):
    def decode(data: bytes) -> bytes:
        if data == b"bad" or (alarms and alarms.pop()):
            raise error
        return data

    alarms = [True]  # as from a signal handler
    codec = marram.Codec(bytes, decode)
    with marram.open(tmp_path) as db, db.typed(bytes, codec).watch(timeout=0) as watch:
        db.put_many({b"a": b"good", b"b": b"bad", b"c": b"good"})
        for key in (b"a", b"c"):
            with pytest.raises((error, marram.WrongType)):
                next(watch)
            assert next(watch).key == key


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_view_reports_a_key_that_a_collection_has_replaced_as_deleted(engine, tmp_path):
    with serving(tmp_path, engine=engine) as running, marram.connect(url_of(running)) as db:
        view = db.typed(str, int)
        view["a"] = 1
        with view.watch(timeout=0) as watch, running.connect() as client:
            db.set(b"s").add(b"member")
            client.ask(b"SUNIONSTORE", b"a", b"s")
            assert [(event.kind, event.key) for event in watch] == [("delete", "a")]
        with view.watch(snapshot=True, timeout=0) as copy:
            assert [event.kind for event in copy] == ["delete_range"]
