"""marram.testing as a plugin of pytest, also with all that Windows lacks hidden.

macOS lacks nothing that Windows has of these. The suite runs interpreted, as it would there.
"""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

# pytest and asyncio are imported first: they choose by sys.platform, and not by what there is.
WITHOUT = """
import asyncio, mmap, os, select, signal, socket, sys, time, pytest, random, unittest.mock
loop = asyncio.new_event_loop()
sys.modules |= dict.fromkeys("fcntl resource pwd grp termios uvloop".split())
for module, names in {
    os: "fork register_at_fork fdatasync posix_fallocate posix_fadvise pread pwrite preadv pipe2 "
        "geteuid getegid uname sysconf fchown statvfs fstatvfs nice sched_getaffinity "
        "O_PATH O_CLOEXEC O_NOFOLLOW O_DIRECTORY O_NONBLOCK",
    mmap: "PROT_READ PROT_WRITE MAP_PRIVATE MAP_SHARED MADV_DONTNEED",
    select: "poll epoll POLLIN POLLOUT POLLHUP POLLERR POLLNVAL POLLRDHUP PIPE_BUF",
    signal: "SIGHUP SIGKILL SIGPIPE SIGUSR1 SIGALRM pthread_sigmask setitimer",
    socket: "AF_UNIX SO_PEERCRED MSG_DONTWAIT",
    time: "clock_gettime clock_gettime_ns CLOCK_BOOTTIME CLOCK_MONOTONIC",
}.items():
    for name in names.split():
        vars(module).pop(name, None)

def refuse(event, arguments):
    if event in ("socket.connect", "socket.bind", "socket.getaddrinfo", "_thread.start_new_thread"):
        raise SystemExit(event)

sys.addaudithook(refuse)
sys.exit(pytest.main(["-q", "-W", "error", "-p", "no:cacheprovider"]))
"""

SUITE = """
import redis as redis_py
from __main__ import loop

of_the_application = redis_py.Redis("app.invalid")

def test_commands(redis, async_redis, redis_server):
    assert redis.set("k", "v", ex=60) and redis.zadd("z", {"a": 1}) and redis.xadd("s", {"a": 1})
    assert redis.eval("return cjson.encode(redis.call('GET', 'k'))", 0) == b'"v"'
    assert redis.info("all") and redis.config_get("*") and redis.save()
    assert loop.run_until_complete(async_redis.blpop("list", 0.01)) is None
    redis_server.advance(61)
    assert loop.run_until_complete(async_redis.get("k")) is None

def test_the_next_one_begins_empty(redis, redis_everywhere):
    assert of_the_application.incr("n") == 1
    assert redis.keys() == [b"n"]
"""


@pytest.mark.slow
def test_the_fixtures_need_nothing_that_windows_lacks(tmp_path: Path) -> None:
    (tmp_path / "conftest.py").write_text(
        'import marram.testing\npytest_plugins = ["marram.testing"]'
    )
    (tmp_path / "test_it.py").write_text(SUITE)
    env = os.environ | {"MARRAM_PURE": "1", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    env.pop("MARRAM_REQUIRE_COMPILED", None)
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT],
        cwd=tmp_path,
        env=env,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 passed" in done.stdout, done.stdout + done.stderr


def test_the_fixtures_load_only_on_request(request) -> None:
    import marram.testing  # noqa: F401

    assert not request.config.pluginmanager.has_plugin("marram.testing.fixtures")
