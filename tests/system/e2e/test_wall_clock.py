"""A machine that boots a year in the past, and hears the time while the server runs."""

from __future__ import annotations

import glob
import pathlib
import time

import pytest
import redis

from tests.polling import until
from tests.system.e2e.process import ServerProcess

LIBRARIES = glob.glob("/usr/lib/*/faketime/libfaketime.so.1")


@pytest.mark.skipif(not LIBRARIES, reason="libfaketime is not installed (Debian: faketime)")
def test_a_clock_that_is_set_right_takes_no_key_away_early(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = tmp_path / "clock"
    clock.write_text("-365d")
    with monkeypatch.context() as patch:
        patch.setenv("LD_PRELOAD", LIBRARIES[0])
        patch.setenv("FAKETIME_TIMESTAMP_FILE", str(clock))
        patch.setenv("FAKETIME_NO_CACHE", "1")
        patch.setenv("DONT_FAKE_MONOTONIC", "1")
        server = ServerProcess(tmp_path / "db").start()
    client = redis.Redis(port=server.ports["resp"])
    client.set("old", "v", ex=3600)
    assert client.time()[0] < time.time() - 86_400
    clock.write_text("+0")
    until(lambda: client.time()[0] >= time.time() - 2)
    client.set("absolute", "v", exat=int(time.time()) + 600)
    server.kill()
    with ServerProcess(tmp_path / "db") as again:
        client = redis.Redis(port=again.ports["resp"])
        assert 3500 < client.ttl("old") <= 3600
        assert 500 < client.ttl("absolute") <= 600
