"""Work: a queue of blocking jobs that run in a background thread.

The jobs of one Work run one at a time, in the order in which they were added. Their results are
delivered on the loop's thread, in the same order.

Threading: do() on the loop's thread; the jobs in a thread started through Env.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from marram.foundation.env.api import Env
from marram.server.node.loop import Loop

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
        self._env.start(self._name, self._run)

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
            with suppress(RuntimeError):  # the loop has stopped, so the result is not needed
                self._loop.call_soon_threadsafe(partial(then, outcome))
