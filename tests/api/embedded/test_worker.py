"""The worker threads of an event loop."""

from __future__ import annotations

import asyncio

from marram.api.embedded.worker import Worker
from marram.foundation.env import posix_env


def test_a_job_that_comes_after_the_stop_is_not_left_waiting():
    async def late() -> int:
        worker = Worker(posix_env(), "marram-test")
        await worker.end()
        return await asyncio.wait_for(worker.run(lambda: 7), 10)

    assert asyncio.run(late()) == 7
