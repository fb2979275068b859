"""Counting an lsm store's keys in pieces: others go on meanwhile, and the count is kept."""

from __future__ import annotations

import random

import pytest

from marram.foundation.protocol.replies import NULL_ARRAY, OK
from marram.storage.engines.lsm import recount
from marram.storage.engines.lsm.read import snapshot as pin
from marram.storage.engines.lsm.write import flush_steps
from marram.storage.store.read.counting import Counted, count
from tests.depth import deep
from tests.machine import needs_lua
from tests.server.node.harness import World
from tests.simulated.disk import MemoryEnv
from tests.storage.engines.lsm.stores import engine_of, flush, open_lsm


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch):
    """Flushes leave the count unknown, and a few keys are many."""
    monkeypatch.setattr(flush_steps, "_RESOLVE_ALWAYS", 0)
    monkeypatch.setattr(recount, "FEW_UNSURE", 2)
    monkeypatch.setattr(recount, "_LOOKUPS", 8)
    monkeypatch.setattr(pin, "COUNTED_KEYS", 8)


class Pausing(MemoryEnv):
    """Runs `meanwhile` at each pause of a count, as another thread could."""

    meanwhile = None
    pauses = 0

    def pause(self):
        self.pauses += 1
        meanwhile, self.meanwhile = self.meanwhile, None  # a flush pauses, too
        if meanwhile is not None:
            meanwhile()
        self.meanwhile = meanwhile


def stored(db):
    """How many keys there are, expired ones included, by a scan."""
    return len(engine_of(db).spaces[0].keys(b"", None, 10**6, False))


def test_the_count_of_a_reopened_store_takes_pieces_once_and_is_kept_on_disk():
    env = Pausing()
    with open_lsm(env) as db:
        flush(db, **{f"k{n}": b"v" for n in range(100)})
    for takes_pieces in True, False:
        with open_lsm(env) as db:
            env.pauses = 0
            assert len(db) == 100
            assert (env.pauses > 10) == takes_pieces


def test_a_count_is_kept_although_a_flush_came_in_between():
    env = Pausing()
    with open_lsm(env) as db:
        flush(db, **{f"k{n}": b"v" for n in range(100)})

        def flush_once():
            if env.pauses == 3:
                flush(db, k1=b"again", new=b"v")

        env.pauses, env.meanwhile = 0, flush_once
        assert len(db) == 101
        assert engine_of(db).map.table_counts[0] == (101, 0)
        assert env.pauses < 20, "the tables were scanned once"


def test_a_count_after_a_range_deletion_is_kept_although_writes_came_in_between():
    env = Pausing()
    with open_lsm(env) as db:
        flush(db, **{f"k{n:02}": b"v" for n in range(100)})
        assert len(db) == 100
        with db.batch() as batch:
            batch.delete_range(b"k10", b"k20")
        env.meanwhile = lambda: db.put(b"k15", b"back")

        assert len(db) == 91
        assert engine_of(db).counts_at_once(0, 0)


def test_a_count_stays_exact_if_another_begins_before_it_ends():
    env = Pausing()
    with open_lsm(env) as db:
        flush(db, **{f"k{n:02}": b"v" for n in range(100)})
        assert len(db) == 100
        with db.batch() as batch:
            batch.delete_range(b"k10", b"k20")

        def give_up():
            raise TimeoutError

        def overwrite_and_begin_another():
            if env.pauses == 1:
                db.put(b"k50", b"again")
                env.meanwhile = give_up
                with pytest.raises(TimeoutError):
                    count(db.store, Counted(0))

        env.pauses, env.meanwhile = 0, overwrite_and_begin_another
        assert count(db.store, Counted(0))[0] == 90
        assert engine_of(db).counts_at_once(0, 0)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(deep(60)))
def test_every_count_is_one_that_the_store_had_during_the_call(seed):
    chance, env = random.Random(seed), Pausing()
    db = open_lsm(env)
    seen = set()

    def key():
        return b"%03d" % chance.randrange(120)

    def delete_range():
        with db.batch() as batch:
            batch.delete_range(*sorted((key(), key())))

    changes = {
        lambda: db.put_many({key(): b"v" for _ in range(12)}): 12,
        lambda: db.put(key(), b"v", ttl=1): 8,
        lambda: db.delete(key()): 6,
        lambda: env.advance(600): 3,
        lambda: db.checkpoint(): 3,
        lambda: db.compact(): 1,
        lambda: db.clear(): 0.2,
        delete_range: 1,
    }

    def change():
        chance.choices(list(changes), list(changes.values()))[0]()
        seen.add(stored(db))

    for _ in range(8):
        for _ in range(chance.randrange(20)):
            change()
        seen = {stored(db)}
        env.meanwhile = lambda: chance.random() < 0.3 and change()
        found, _ = count(db.store, Counted(0, with_expired=True))
        env.meanwhile = None

        assert found in seen
        assert len(db) == len(list(db.scan()))
        if engine_of(db).counts_at_once(0, 0):
            rows = engine_of(db).spaces[0].rows(b"", None, 10**6, False)
            volatile = sum(type(entry) is not bytes for _, entry in rows)
            assert engine_of(db).map.count(0) == (len(rows), volatile)
        if chance.random() < 0.3:
            db.close()
            db = open_lsm(env)
    db.close()


def test_other_clients_are_served_while_dbsize_counts_and_randomkey_needs_no_count():
    world = World(engine="lsm")
    counter, other = world.client(), world.client()
    other("MSET", *(word for n in range(100) for word in (n, "v")))
    world.store.checkpoint()

    assert int(other("RANDOMKEY")) < 100
    assert not world.store.engine.counts_at_once(0, 0)
    waiting = world.node.execute(counter.session, [b"DBSIZE"])
    assert other("GET", "1") == b"v"
    assert not waiting.done
    world.settle()

    assert waiting.reply == 100
    assert world.node.execute(counter.session, [b"DBSIZE"]) == 100
    other("FLUSHALL")
    assert other("RANDOMKEY") is None
    world.close()


@needs_lua
def test_a_new_script_waits_for_the_count_that_its_dbsize_needs_and_runs_once():
    world = World(engine="lsm")
    counter, other = world.client(), world.client()
    other("MSET", *(word for n in range(100) for word in (n, "v")))
    world.store.checkpoint()

    script = b"redis.call('APPEND', '1', 'x') return redis.call('DbSize')"
    waiting = world.node.execute(counter.session, [b"EVAL", script, b"0"])
    assert world.node.execute(other.session, [b"GET", b"1"]) == b"v"
    world.settle()

    assert (waiting.reply, other("GET", "1")) == (100, b"vx")
    world.close()


def test_an_exec_waits_for_the_count_that_its_dbsize_needs_and_then_checks_its_watches():
    world = World(engine="lsm")
    counter, watcher, other = world.client(), world.client(), world.client()
    other("SELECT", 3)
    other("MSET", *(word for n in range(100) for word in (n, "v")))
    world.store.checkpoint()
    watcher("SELECT", 3)
    watcher("WATCH", "meanwhile")
    for client, commands in ((counter, ("SELECT 3", "SET own v")), (watcher, ())):
        for command in ("MULTI", *commands, "DBSIZE"):
            client(*command.split())

    waiting = [world.node.execute(each.session, [b"EXEC"]) for each in (counter, watcher)]
    assert other("GET", "own") is None
    other("SET", "meanwhile", "v")
    assert not any(each.done for each in waiting)
    world.settle()

    assert [each.reply for each in waiting] == [[OK, OK, 102], NULL_ARRAY]
    world.close()
