"""What the shared directories of one process cost together, and that none delays another."""

from __future__ import annotations

import subprocess
import sys
import threading

import pytest

from marram.shared import local_host
from tests.api.client.faces import visit, wait_ended
from tests.machine import linux_only
from tests.server.serving import DEADLINE_S
from tests.shared.test_moves import shared
from tests.shared.test_processes import until

MANY_CACHES = """
import os, resource, sys, threading, time
from marram.diskcache import Cache

def descriptors():
    paths = [f"/proc/self/fd/{name}" for name in os.listdir("/proc/self/fd")]
    return [os.readlink(path) for path in paths if os.path.lexists(path)]

def threads():
    return [each.name for each in threading.enumerate() if each.name != "marram-rest"][1:]

resource.setrlimit(resource.RLIMIT_NOFILE, (1024, 1024))
before = descriptors()
caches = [Cache(f"{sys.argv[1]}/{number}") for number in range(200)]
for number, cache in enumerate(caches):
    cache["k"] = number
while threads() != ["marram-share"]:  # the logs are being synced
    time.sleep(0.01)
assert descriptors().count("anon_inode:inotify") == 1
assert [cache["k"] for cache in caches] == list(range(200))
for cache in caches:
    cache.close()
assert (threads(), descriptors()) == ([], before), (threads(), descriptors())
"""


@pytest.mark.slow
@linux_only("/proc and inotify")
def test_200_caches_fit_1024_descriptors_and_have_one_thread_until_they_are_closed(tmp_path):
    subprocess.run(
        [sys.executable, "-c", MANY_CACHES, tmp_path], check=True, timeout=4 * DEADLINE_S
    )


def test_an_idle_store_is_synced_within_its_interval_without_a_thread_of_its_own(data):
    with shared(data, durability="interval", interval_ms=20) as db:
        assert not any(each.name == "marram-sync" for each in threading.enumerate())
        for _ in range(2):
            db[b"k"] = b"v"
            log = db.store.group_commit.log
            until(lambda log=log: log.synced == log.end)


@pytest.mark.slow
def test_a_directory_that_hangs_in_its_move_delays_no_other(data, monkeypatch):
    slow, hangs, may_go_on = data.parent / "slow", threading.Event(), threading.Event()

    def shorten_log(owner):
        if owner._directory == str(slow):
            hangs.set()
            assert may_go_on.wait(DEADLINE_S)

    monkeypatch.setattr(local_host.LocalHost, "_shorten_log", shorten_log)
    with shared(slow), shared(data) as db:
        waiting = threading.Thread(target=lambda: visit(slow).close())
        waiting.start()
        assert hangs.wait(DEADLINE_S)
        with visit(data):
            db.ping()
        assert waiting.is_alive()
        may_go_on.set()
        waiting.join(DEADLINE_S)
    wait_ended(slow)
