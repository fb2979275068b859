"""An idle worker takes a job only after it has answered, so a frozen one takes none."""

from __future__ import annotations

import asyncio

import pytest

import marram
from tests.api.client.faces import url_of
from tests.server.serving import serving
from tests.system.e2e.cluster import until


@pytest.mark.slow
def test_a_worker_that_freezes_while_idle_costs_no_job_an_attempt(tmp_path):
    def has_waiter(there):
        return bool(there.node.waiting.by_key)

    async def main(server, jobs):
        async with marram.connect_async(url_of(server)) as db:
            worker = marram.AsyncWorker({db.queue("x"): asyncio.sleep})
            running = asyncio.create_task(worker.run(signals=False))
            await asyncio.to_thread(until, lambda: server.call(has_waiter), "the worker to wait")
            # These calls block the worker's loop, as a paused or lost machine would.
            jobs.put(1)
            job = jobs.take(timeout=0)
            worker.stop()
            await running
        assert job is not None
        assert job.attempt == 1
        job.done()

    with serving(tmp_path) as server, marram.connect(url_of(server)) as db:
        asyncio.run(main(server, db.queue("x")))
