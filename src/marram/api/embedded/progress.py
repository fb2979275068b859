"""Runs a program's progress function beside the long operation that reports to it.

A checkpoint, a compaction and verify() report while they hold a lock, for which close(), a move and
a stalled write wait. A function that does one of these, or waits for one, would deadlock there. And
the store would take its OSError for one of the disk.

So the operation gets a thread of its own, and the caller's thread runs the function. The operation
waits for each report, so that an exception can end it there. If a report takes too long, the
operation goes on, and the later ones are queued.

Threading: any thread.
"""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable
from typing import Final, TypeVar

from marram.errors import Interrupted
from marram.foundation.env import posix_env
from marram.storage.engines.contract import Progress

T = TypeVar("T")

_WAIT_S: Final = 2.0


class _Reports:
    """The reports of one operation, on their way from its thread to the caller's."""

    def __init__(self) -> None:
        self._queue: queue.SimpleQueue[tuple[int, int] | None] = queue.SimpleQueue()
        self._is_shown = threading.Event()
        self._is_shown.set()
        self._is_given_up = False

    def add(self, done: int, total: int) -> None:
        """Queue a report, on the operation's thread, and wait briefly until it is shown.

        Raises Interrupted once the program's progress function has raised.
        """
        is_in_step = self._is_shown.is_set()
        self._is_shown.clear()
        self._queue.put((done, total))
        if is_in_step and not self._is_given_up:
            self._is_shown.wait(_WAIT_S)
        if self._is_given_up:
            raise Interrupted("the progress function has raised an exception")

    def end(self) -> None:
        """The operation has ended."""
        self._queue.put(None)

    def show(self, progress: Progress) -> None:
        """Pass all reports to `progress`, until end(). Raises what that raises."""
        try:
            while (report := self._queue.get()) is not None:
                progress(*report)
                self._is_shown.set()
        finally:
            self._is_given_up = True
            self._is_shown.set()


def with_progress(work: Callable[[Progress | None], T], progress: Progress | None) -> T:
    """Return work(progress). An exception of `progress` is raised once the work has ended."""
    if progress is None:
        return work(None)
    reports = _Reports()
    results: list[T] = []
    errors: list[BaseException] = []

    def run() -> None:
        try:
            results.append(work(reports.add))
        except BaseException as error:
            # Catch every exception, to raise it again on the caller's thread.
            errors.append(error)
        finally:
            reports.end()

    task = posix_env().start("marram-aside", run)
    try:
        reports.show(progress)
    finally:
        task.join()
    if errors:
        # pop() avoids a reference cycle: the exception's traceback refers to the list.
        raise errors.pop()
    return results[0]
