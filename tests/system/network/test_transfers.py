"""An operator moves the leadership of a busy shard, and no client gets an error.

TEST_DEPTH=2 makes 20 handovers and 10 replacements.
"""

import asyncio
import random
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import marram
from tests.depth import deep
from tests.system.network.hosts import within
from tests.system.network.servers import Server, Shard
from tests.system.network.test_cluster_backup import run

WRITERS = 40
DELAY_MS = 3


def write_until(is_over, db, key):
    outcomes = Counter()
    while not is_over.wait(random.uniform(0, 0.16)):
        try:
            db.increment(key)
            outcomes["OK"] += 1
        except marram.Error as error:
            outcomes[repr(error)] += 1
    return outcomes


async def write_with_tasks(is_over, url, keys):
    """The same on one connection that tasks share, where requests follow each other closely."""
    outcomes = Counter()

    async def write(key):
        while not is_over.is_set():
            await asyncio.sleep(random.uniform(0, 0.16))
            try:
                await db.increment(key)
                outcomes["OK"] += 1
            except marram.Error as error:
                outcomes[repr(error)] += 1

    async with await marram.connect_async(url, timeout=30) as db:
        await asyncio.gather(*map(write, keys))
    return outcomes


def replace_leader(net, shard):
    leader, *others = shard.by_role()
    new = Server(net, "--cluster", leader.frames)
    net.delay(new.host, DELAY_MS)
    new.start()
    within(30, lambda: not new.problems(), "a learner that has caught up")
    run(others[0], f"marram cluster replace --connect $ANY {leader.name}:7379 {new.name}:7379")
    within(30, lambda: "was removed" in leader.problems())
    leader.kill()
    shard.nodes = [*others, new]


def test_handovers_and_replacements_of_the_leader_fail_no_write(net):
    shard = Shard(net, "--election-timeout-ms", "3000")  # a busy machine must cause no election
    for host in shard.hosts:
        net.delay(host, DELAY_MS)
    is_over = threading.Event()
    with marram.connect(shard.url, timeout=30) as db, ThreadPoolExecutor(WRITERS) as pool:
        epoch, keys = shard.epoch(), [b"%d" % number for number in range(WRITERS)]
        writers = [pool.submit(write_until, is_over, db, key) for key in keys[::2]]
        writers.append(pool.submit(asyncio.run, write_with_tasks(is_over, shard.url, keys[1::2])))
        try:
            for _ in range(deep(10)):
                run(shard.by_role()[1], "marram cluster handover --connect $ANY")
            for _ in range(deep(5)):
                replace_leader(net, shard)
        finally:
            is_over.set()
        outcomes = sum((writer.result() for writer in writers), Counter())
        print(outcomes)
        assert list(outcomes) == ["OK"]
        assert sum(db.increment(key, 0) for key in keys) == outcomes["OK"]
    assert shard.epoch() == epoch + deep(10) + deep(5)
