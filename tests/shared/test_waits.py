"""A wait for a shared directory ends with the caller's timeout, and names its true reason."""

from __future__ import annotations

import logging
import pickle
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import redis

import marram
from marram.diskcache import Cache, FanoutCache, Timeout
from marram.foundation.env.processes import LockFile
from marram.shared import connect as place
from marram.shared import local_host
from tests.api.client.faces import visit
from tests.server.serving import DEADLINE_S
from tests.shared.test_moves import HOLDS_THE_GIL, shared
from tests.shared.test_processes import until

pytestmark = pytest.mark.slow


@contextmanager
def holding_the_gil(opening, directory):
    """Another process has the store, and runs no Python code any more."""
    code = f"import marram, marram.diskcache, sys; held = {opening}{HOLDS_THE_GIL}"
    with subprocess.Popen(
        [sys.executable, "-c", code, directory], stdout=subprocess.PIPE
    ) as holder:
        try:
            assert holder.stdout.readline()
            yield
        finally:
            holder.kill()


@pytest.fixture(autouse=True)
def only_the_callers_limit(monkeypatch):
    monkeypatch.setattr(place, "NOTICE_S", 0.0)
    monkeypatch.setattr(place, "_LOOK_S", 0.02)
    monkeypatch.setattr(place, "LIMIT_S", 1e9)


def test_a_cache_gives_up_on_a_process_that_does_not_react(data):
    cache, fanout = Cache(data, timeout=0.05), FanoutCache(data)
    cache.close()
    fanout.close()
    with holding_the_gil("marram.diskcache.Cache(sys.argv[1])", data):
        for call in (
            lambda: cache.get("k"),
            lambda: cache.set("k", 1),
            lambda: cache.incr("k"),
            lambda: cache.delete("k"),
            cache.transact().__enter__,
        ):
            with pytest.raises(Timeout, match=r"in use by pid .* holds the GIL"):
                call()
        assert (fanout.set("k", 1), fanout.get("k", "default")) == (False, "default")
    assert cache.set("k", 1, retry=True)
    cache.close()


def test_a_transaction_gives_up_on_a_process_that_does_not_react(data):
    with shared(data) as first:
        sent = pickle.dumps(first)
    with holding_the_gil("marram.open(sys.argv[1], shared=True)", data), pickle.loads(sent) as db:
        with pytest.raises(marram.Locked, match="holds the GIL"):
            db.transaction(exclusive=True, timeout=0.05)
        with pytest.raises(marram.Locked, match="holds the GIL"):
            db.commit_if({}, {b"k": b"v"}, timeout=0.05)


def test_socket_connect_timeout_limits_every_wait(data):
    with marram.redis(data, socket_connect_timeout=0.2) as client:
        with (
            holding_the_gil("marram.open(sys.argv[1], shared=True)", data),
            pytest.raises(redis.TimeoutError, match="holds the GIL"),
        ):
            client.ping()
        with closing(LockFile(f"{data}/owner.lock")) as lock:
            assert lock.take()
            with pytest.raises(redis.TimeoutError, match="another process is opening or closing"):
                client.ping()


def test_an_owner_that_starts_slowly_is_not_blamed_on_the_gil(data, monkeypatch, caplog):
    may_go_on = threading.Event()
    monkeypatch.setattr(local_host.LocalHost, "_shorten_log", lambda _: may_go_on.wait(DEADLINE_S))
    with shared(data), ThreadPoolExecutor(1) as pool, caplog.at_level(logging.WARNING):
        visiting = pool.submit(visit, data)
        until(lambda: place.STEP in (data / "owner.lock").read_text())
        monkeypatch.setattr(place, "WARN_S", 0.1)
        until(lambda: "Still waiting" in caplog.text)
        may_go_on.set()
        visiting.result(DEADLINE_S).close()
    assert "starting a background owner" in caplog.text
    assert "GIL" not in caplog.text
