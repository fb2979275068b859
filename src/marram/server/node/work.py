"""Work: a queue of blocking jobs that run in a background thread.

The jobs of one Work run one at a time, in the order in which they were added. Their results are
delivered on the loop's thread, in the same order.

If no thread can be started, as at a container's limit of processes, the jobs stay queued and the
start is tried again. So a caller never has to undo what it has prepared for a job.

Threading: do() on the loop's thread; the jobs in a thread started through Env.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final, TypeVar

from marram.foundation.env.api import Env
from marram.server.node.loop import Loop

_logger = logging.getLogger("marram.server.node")

RETRY_S: Final = 0.1

T = TypeVar("T")


class Work:
    """A queue of jobs. Its thread exists only while there are jobs."""

    def __init__(self, env: Env, loop: Loop, name: str) -> None:
        self._env = env
        self._loop = loop
        self._name = name
        self._lock = threading.Lock()
        self._jobs: deque[tuple[Callable[[], Any], Callable[[Any], None]]] = deque()
        self._is_running = False  # guarded by _lock, as _jobs is

    def do(self, job: Callable[[], T], then: Callable[[T | Exception], None]) -> None:
        """Run job() in the background, then call then(its result or exception) on the loop."""
        with self._lock:
            self._jobs.append((job, then))
            if self._is_running:
                return
            self._is_running = True
        self._start(is_first_try=True)

    def _start(self, *, is_first_try: bool) -> None:
        try:
            self._env.start(self._name, self._run)
        except (RuntimeError, MemoryError) as error:
            if is_first_try:
                _logger.error(
                    "thread %s cannot be started, so its work waits: %s", self._name, error
                )
            self._loop.call_later(RETRY_S, partial(self._start, is_first_try=False))

    def _run(self) -> None:
        while True:
            with self._lock:
                if not self._jobs:
                    self._is_running = False
                    return
                job, then = self._jobs.popleft()
            outcome: Any
            try:
                outcome = job()
            except Exception as error:  # passed to the job's callback
                outcome = error
            except BaseException as error:  # the env records it; the other jobs get a new thread
                self._on_loop(partial(then, RuntimeError(f"{self._name} has ended: {error!r}")))
                self._on_loop(partial(self._start, is_first_try=True))
                raise
            self._on_loop(partial(then, outcome))

    def _on_loop(self, call: Callable[[], None]) -> None:
        with suppress(RuntimeError):  # the loop has stopped, so the result is not needed
            self._loop.call_soon_threadsafe(call)
