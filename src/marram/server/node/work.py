"""Work: a queue of blocking jobs that run in a background thread.

The jobs of one Work run one at a time, in the order in which they were added. Their results are
delivered on the loop's thread, in the same order. Callers that ask for the same job, such as a
sync, can share one run of it.

If no thread can be started, as at a container's limit of processes, the jobs stay queued and the
start is tried again. So a caller never has to undo what it has prepared for a job.

Threading: its methods on the loop's thread; the jobs in a thread started through Env.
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
        self._jobs: deque[tuple[Callable[[], object], list[Callable[[Any], None]]]] = deque()
        self._is_running = False  # guarded by _lock, as _jobs is
        # This counts the jobs whose result has not been delivered.
        self._unfinished = 0

    @property
    def is_busy(self) -> bool:
        """Whether the result of any job is still to be delivered."""
        return self._unfinished > 0

    def do(self, job: Callable[[], T], then: Callable[[T | Exception], None]) -> None:
        """Run job() in the background, then call then(its result or exception) on the loop."""
        self._unfinished += 1
        with self._lock:
            self._jobs.append((job, [then]))
            if self._is_running:
                return
            self._is_running = True
        self._start(is_first_try=True)

    def share(self, job: Callable[[], T], then: Callable[[T | Exception], None]) -> None:
        """Like do(), but if the same job is last in the queue and has not begun, share its run."""
        with self._lock:
            if self._jobs and self._jobs[-1][0] == job:
                self._jobs[-1][1].append(then)
                return
        self.do(job, then)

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
                job, callbacks = self._jobs.popleft()
            try:
                outcome = job()
            except Exception as error:  # passed to the job's callback
                outcome = error
            except BaseException as error:
                # This ends the thread, which the Env records. The remaining jobs get a new thread.
                ended = RuntimeError(f"{self._name} has ended: {error!r}")
                self._on_loop(partial(self._deliver, callbacks, ended))
                self._on_loop(partial(self._start, is_first_try=True))
                raise
            self._on_loop(partial(self._deliver, callbacks, outcome))

    def _deliver(self, callbacks: list[Callable[[object], None]], outcome: object) -> None:
        self._unfinished -= 1
        for then in callbacks:
            then(outcome)

    def _on_loop(self, call: Callable[[], None]) -> None:
        # RuntimeError means that the loop has stopped, so the result is no longer needed.
        with suppress(RuntimeError):
            self._loop.call_soon_threadsafe(call)
