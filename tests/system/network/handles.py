"""Handles of every kind on the test hosts, so that one fault tries all of them at once."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any

import uvloop

import marram
from tests.api.client.faces import Blocking, LoopThread, awaited

LOOPS = {"asyncio": asyncio.new_event_loop, "uvloop": uvloop.new_event_loop}


class _Loop(LoopThread):
    """Its calls have no deadline, because the scenarios measure how long they take."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self.loop = loop
        self._thread = threading.Thread(target=loop.run_forever, daemon=True)
        self._thread.start()

    def run(self, awaitable: Any) -> Any:
        return asyncio.run_coroutine_threadsafe(awaited(awaitable), self.loop).result()

    async def _left(self) -> list[asyncio.Task[Any]]:
        if others := asyncio.all_tasks() - {asyncio.current_task()}:
            _, others = await asyncio.wait(others, timeout=5)
        return list(others)


@contextmanager
def handle(kind: str, url: str, **options: Any) -> Iterator[Any]:
    """A handle whose calls block. kind: "threads", or one of LOOPS."""
    with ExitStack() as stack:
        if kind == "threads":
            db = marram.connect(url, **options)
        else:
            loop = _Loop(LOOPS[kind]())
            stack.callback(loop.stop)
            db = Blocking(loop, loop.run(marram.connect_async(url, **options)))
        stack.callback(db.close)
        yield db


class Cast:
    """Plays stories side by side, each with a handle of each kind. A story takes (db, name)."""

    def __init__(self, url: str, **options: Any) -> None:
        self._url, self._options = url, options

    def play(self, *stories: Callable[[Any, str], None]) -> None:
        parts = [(story, kind) for story in stories for kind in ("threads", *LOOPS)]
        self._barrier = threading.Barrier(len(parts))
        with ThreadPoolExecutor(len(parts)) as threads:
            played = [threads.submit(self._play, *part) for part in parts]
        for part in played:
            if not isinstance(part.exception(), threading.BrokenBarrierError):
                part.result()

    def together(self, event: Callable[..., object], *arguments: object) -> None:
        """Wait until all stories have come this far, and then let an event happen, once."""
        if self._barrier.wait() == 0:
            event(*arguments)
        self._barrier.wait()

    def _play(self, story: Callable[[Any, str], None], kind: str) -> None:
        name = f"{story.__name__}/{kind}"
        try:
            with handle(kind, self._url, **self._options) as db:
                story(db, name)
                self._barrier.wait()  # a process that an event has started ends with its thread
        except BaseException as error:
            error.add_note(name)
            self._barrier.abort()
            raise


def fill_pool(db: Any, count: int = 4) -> None:
    """Leave idle connections, as a program with several threads or kinds of calls does."""
    with ExitStack() as stack:
        for _ in range(count):
            stack.enter_context(db.snapshot())
    with db.transaction(exclusive=True):
        pass


@contextmanager
def taking(least_s: float, most_s: float) -> Iterator[None]:
    """Assert how long the block takes."""
    began = time.monotonic()
    yield
    assert least_s <= time.monotonic() - began <= most_s, f"{time.monotonic() - began:.1f} s"
