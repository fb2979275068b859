"""Neither eviction nor clear() frees a Lock, an RLock or a BoundedSemaphore that is held."""

from __future__ import annotations

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import pytest

from marram.diskcache import BoundedSemaphore, Cache, FanoutCache, Lock, RLock

KINDS = (Lock, RLock, BoundedSemaphore)
POLICIES = ("least-recently-stored", "least-recently-used", "least-frequently-used")


def taken(locks):
    """Return for each lock whether another thread would have to wait for it."""
    with ThreadPoolExecutor(1) as thread:
        return [thread.submit(lock.locked).result() for lock in locks]


def acquired(cache, **options):
    locks = [kind(cache, kind.__name__, **options) for kind in KINDS]
    for lock in locks:
        lock.acquire()
    return locks


@pytest.mark.parametrize("policy", POLICIES)
def test_a_full_cache_evicts_everything_but_held_locks(policy, tmp_path):
    with Cache(tmp_path, size_limit=1, eviction_policy=policy) as cache:
        locks = acquired(cache)
        for number in range(20):
            cache[number] = number
        cache.cull()
        assert (taken(locks), len(cache)) == ([True] * 3, 3)
        for lock in locks:
            lock.release()
        cache.cull()
        assert len(cache) == 0


@pytest.mark.parametrize("kind", [Cache, FanoutCache])
def test_clear_and_evict_keep_a_lock_until_its_release(kind, tmp_path):
    with kind(tmp_path) as cache, kind(tmp_path) as other:
        locks = acquired(cache, tag="locks")
        cache["key"] = 1
        assert cache.touch("Lock", 600)
        assert (other.clear(), other.evict("locks"), taken(locks)) == (1, 0, [True] * 3)
        assert cache.get("Lock", tag=True) == (None, "locks")
        for lock in locks:
            lock.release()
        assert (other.clear(), len(cache), cache.check()) == (2, 0, [])


def test_a_lock_that_is_held_twice_stays_after_one_release(cache):
    for lock in (RLock(cache, "again"), BoundedSemaphore(cache, "two", 2)):
        with lock:
            with lock:
                pass
            assert cache.clear() == 0
        assert cache.clear() == 1


def test_a_held_lock_still_expires_and_can_be_deleted(cache, clock):
    locks = acquired(cache, expire=10)
    assert cache.delete("Lock")
    clock.now_s += 11
    assert (cache.clear(), taken(locks)) == (2, [False] * 3)


@pytest.mark.slow
def test_clear_deletes_the_locks_of_a_process_that_has_died(cache, tmp_path):
    program = """if True:
        import os, sys
        from marram.diskcache import BoundedSemaphore, Cache, Lock
        cache = Cache(sys.argv[1])
        Lock(cache, "dead").acquire()
        BoundedSemaphore(cache, "both", 2).acquire()
        os._exit(0)
    """
    with BoundedSemaphore(cache, "both", 2):
        subprocess.run([sys.executable, "-c", program, cache.directory], check=True)
        assert (cache.clear(), list(cache)) == (1, ["both"])
    with Cache(cache.directory) as other, Lock(other, "new"):
        assert len(list((tmp_path / "cache" / "marram.holders").iterdir())) == 2
