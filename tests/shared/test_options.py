"""Rule options-hold: a shared store keeps its options while any handle is open, and no longer."""

from __future__ import annotations

import logging
import pickle
import shutil

import pytest

import marram
from marram.shared import connect as place
from tests.api.client.faces import visit
from tests.shared.crowd import owners
from tests.shared.test_moves import program, shared
from tests.shared.test_processes import kill, owner_of, until

pytestmark = pytest.mark.slow

CHOSEN = {"durability": "interval", "max_bytes": 1 << 20, "eviction": "lru"}
WEAKER = {"durability": "interval", "eviction": "lru"}
NEWCOMER = """
assert db.stats()["eviction"]["max_bytes"] == 1 << 20, db.stats()
db.close()
try:
    marram.open(sys.argv[1], shared=True, durability="none", eviction="lru")
except marram.InvalidArgument:
    print(flush=True)
"""


def leave_without_an_owner(db, directory, how):
    with visit(directory):
        if how != "never called":
            db.ping()
        if how == "killed":
            kill(owner_of(directory))
    until(lambda: not owners(str(directory)))


@pytest.mark.parametrize("how", ["handed back", "never called", "killed"])
def test_options_hold_while_an_idle_handle_has_no_owner(data, how):
    with shared(data, **CHOSEN) as db:
        leave_without_an_owner(db, data, how)
        with program(data, NEWCOMER, **WEAKER):
            pass
        with visit(data):
            db.put_many({b"%d" % n: bytes(1000) for n in range(100)})
            for n in range(20):
                db.put(b"long %d" % n, bytes(100_000))
            assert sum(len(value) for _, value in db.scan()) <= CHOSEN["max_bytes"]


def test_options_end_with_the_last_handle_however_it_ends(data):
    with shared(data, **CHOSEN) as db, program(data, "print(flush=True); input()", **WEAKER):
        db.ping()
    until(lambda: not owners(str(data)))
    with shared(data) as db:
        assert db.stats()["durability"] == "sync"


def test_a_refusal_of_other_options_says_that_the_own_handles_count(data):
    remedy = "all handles, also those of this process"
    with shared(data, max_bytes=1 << 20), pytest.raises(marram.InvalidArgument, match=remedy):
        shared(data, max_bytes=2 << 20)
    shared(data, max_bytes=2 << 20).close()


def test_a_redis_client_holds_the_options_until_it_is_closed(data):
    with marram.redis(data, store={**CHOSEN, "linger": 0.1}) as client:
        client.ping()
        kill(owner_of(data))
        with pytest.raises(marram.InvalidArgument, match="'interval' now"):
            shared(data, durability="none", eviction="lru")
    until(lambda: not owners(str(data)))
    shared(data, durability="none").close()


@pytest.mark.parametrize("other", ["in this process", "at an owner"])
def test_a_handle_refuses_a_weaker_durability_until_that_has_ended(data, monkeypatch, other):
    with shared(data, durability="sync") as db, pickle.loads(pickle.dumps(db)) as copied:
        leave_without_an_owner(db, data, "handed back")
        with monkeypatch.context() as as_0_3_does:
            as_0_3_does.setattr(place, "is_anyone_present", lambda path: False)
            if other == "in this process":
                weaker = shared(data, durability="none")
            else:
                weaker = marram.redis(data, store={"durability": "none", "linger": 0.1})
            weaker.ping()
        with weaker:
            for handle in (db, copied):
                with pytest.raises(
                    marram.InvalidArgument, match="durability='none' now, which can"
                ):
                    handle.put(b"k", b"v")
        until(lambda: not owners(str(data)))
        db.put(b"k", b"v")
        assert db.stats()["durability"] == "sync"


def test_a_handle_warns_once_of_other_options_in_a_replaced_directory(data, caplog):
    with shared(data, max_bytes=1 << 20) as db, caplog.at_level(logging.WARNING):
        shutil.rmtree(data)
        with shared(data):
            db[b"k"] = db[b"l"] = b"v"
    assert caplog.text.count("now shared with max_bytes=0 instead of 1048576") == 1
