"""A living holder that can reach its store keeps its lock or job."""

from __future__ import annotations

import asyncio
from contextlib import ExitStack

import pytest

import marram
from marram.api.recipes.coroutines import done
from marram.lab.prove.relay import Relay
from tests.api.client.faces import FACES, SHARED, Blocking, opened
from tests.api.embedded.test_aio import run
from tests.server.serving import Running, config_for
from tests.system.e2e.cluster import until


@pytest.mark.slow
@pytest.mark.parametrize("face", [*FACES, *SHARED[:2]])
def test_renewals_pass_an_exclusive_transaction_that_has_read_the_lock(face, tmp_path):
    with opened(face, tmp_path, durability="none") as db:
        lock = db.lock("x", ttl=1.5)
        queue = Blocking(db._loop, db._thing.queue("q")) if "Async" in face else db.queue("q")
        queue.put(1)
        job = queue.take()
        assert lock.acquire()
        db.expire(lock.key, 600)
        with db.transaction(exclusive=True) as t:
            assert t.get(lock.key)
            assert list(t.scan(b"marram-"))
            until(lambda: db.ttl(lock.key) < 2, "a renewal")
            lock.renew()
            job.renew()
            t.put(b"report", b"done")
        job.done()
        lock.release()


@pytest.mark.parametrize(
    "words", [b"marram-locks/x 9000", b"marram-locks/x 0 XX", b"marram-locks/x -1 XX", b"k 9000 XX"]
)
def test_any_other_expiry_waits_for_the_write_lock(words, tmp_path):
    with Running(config_for(tmp_path)) as server, server.connect() as a, server.connect() as b:
        number, _ = a.ask(b"SNAPSHOT", b"LOCK")
        b.command(b"PEXPIRE", *words.split())
        until(lambda: b"flags=b" in a.ask(b"CLIENT", b"LIST"), "the command to be held")
        a.ask(b"SNAPSHOT", b"CLOSE", b"%d" % number)


def test_a_write_of_the_holders_own_session_still_conflicts(tmp_path):
    with Running(config_for(tmp_path)) as server, server.connect() as client:
        client.ask(b"SET", b"k", b"old")
        number, _ = client.ask(b"SNAPSHOT", b"LOCK")
        client.ask(b"SET", b"k", b"new")
        assert client.ask(b"SNAPSHOT", b"CHANGED", b"%d" % number, b"READS", b"1", b"k") == 1


@pytest.mark.slow
@pytest.mark.parametrize("connect", [marram.connect, marram.connect_async])
def test_a_late_renewal_takes_a_new_connection(connect, tmp_path):
    async def main():
        db = await done(connect(f"marram://127.0.0.1:{relay.port}", timeout=None))
        for snapshot in [await done(db.snapshot()) for _ in range(4)]:
            await done(snapshot.close())  # which leaves idle connections
        lock = db.lock("x", ttl=3)
        await done(lock.acquire())
        sources.append("new")
        relay.hold("old")
        client.ask(b"PEXPIRE", key := lock.key, b"600000")
        await asyncio.to_thread(until, lambda: 0 < client.ask(b"PTTL", key) <= 3000, "a renewal")
        relay.heal()
        await done(lock.release())
        await done(db.close())

    with ExitStack() as stack:
        server, sources = stack.enter_context(Running(config_for(tmp_path))), ["old"]
        relay = stack.enter_context(Relay(server.address()[1], source_of=lambda _: sources[-1]))
        client = stack.enter_context(server.connect())
        run(main)
