"""Many waiters of one handle cost the store no more than a few."""

from __future__ import annotations

import asyncio

import pytest

import marram
from marram.api.recipes.stepping import Stepper
from tests.api.client.faces import url_of
from tests.server.serving import DEADLINE_S, serving

WAITERS = 12


@pytest.fixture(params=["directory", "server"])
def place(request, tmp_path):
    if request.param == "directory":
        yield tmp_path
    else:
        with serving(tmp_path) as server:
            yield url_of(server)


def test_only_the_first_waiter_of_a_handle_waits_at_the_store(place, monkeypatch):
    run, waiting, most, tokens = Stepper.run, set(), [], []

    async def counted(stepper, step, args, wait_s=0, default=()):
        if wait_s > 0:
            waiting.add(args)
            most.append(len(waiting))
        try:
            return await run(stepper, step, args, wait_s, default)
        finally:
            waiting.discard(args)

    async def hold(db):
        # With this ttl, no waiter looks again by itself before the test's deadline.
        async with db.lock("x", ttl=3600) as lock:
            tokens.append(lock.token)

    async def main():
        async with marram.open_async(place) as db, asyncio.timeout(DEADLINE_S):
            async with db.lock("x"):
                tasks = []
                for count in range(2, WAITERS + 2):
                    tasks.append(asyncio.create_task(hold(db)))
                    while len([row async for row in db.scan(b"marram-locks/{x}/")]) < count:
                        await asyncio.sleep(0)
                for task in tasks[0], tasks[5]:
                    task.cancel()
            await asyncio.wait(tasks)

    monkeypatch.setattr(Stepper, "run", counted)
    asyncio.run(main())
    assert (len(tokens), tokens, max(most)) == (WAITERS - 2, sorted(tokens), 1)
