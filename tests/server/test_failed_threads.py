"""The end of a background thread that was not asked for is a failure, wherever it was started."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

import marram
from marram import diskcache
from marram.api.client import calls
from marram.api.recipes import leases
from marram.foundation.env import posix_env
from marram.storage.bucket.uploader import Uploader
from marram.storage.store.checkpoint.log_files import LogFiles
from tests.cli.running import Cli
from tests.polling import until
from tests.server.serving import DEADLINE_S, serving


class Panic(BaseException):
    """What `except Exception` misses, as from an extension in Rust."""


def panic(*arguments: object, **options: object) -> None:
    raise Panic("on purpose")


@pytest.fixture(autouse=True)
def tracebacks(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """Each test ends a thread, whose traceback must be printed too."""
    printed = threading.Event()
    monkeypatch.setattr(threading, "excepthook", lambda about: printed.set())
    yield
    assert printed.wait(DEADLINE_S)


def test_only_the_store_whose_thread_has_ended_shows_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with marram.open(tmp_path / "other") as other, monkeypatch.context() as patch:
        patch.setattr(LogFiles, "_sync_periodically", panic)
        with marram.open(tmp_path / "data", durability="interval") as db:
            failed = until(lambda: db.stats()["failed_threads"])
        assert failed == {"marram-sync": "Panic('on purpose')"}
        assert other.stats()["failed_threads"] == {}


def test_a_backup_whose_thread_has_ended_has_failed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Uploader, "upload", panic)
    (tmp_path / "bucket").mkdir()
    db = marram.open(tmp_path / "data", backup_to=tmp_path / "bucket")
    assert "marram-backup" in until(lambda: db.stats()["failed_threads"])
    assert db.stats()["backup"]["failures"] == 1 and "Panic" in db.stats()["backup"]["last_error"]
    with pytest.raises(marram.BackupFailed, match="thread has ended"):
        db.close()


def test_a_server_shows_it_in_readyz_the_metrics_and_doctor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfdbinary: Any
) -> None:
    with serving(tmp_path, http_port=0) as running:

        def get(path: str) -> str:
            url = "http://{}:{}{}".format(*running.address("http"), path)
            with build_opener(ProxyHandler({})).open(url, timeout=DEADLINE_S) as response:
                return str(response.read().decode())

        get("/readyz")
        running.server.node.env.start("marram-any", panic).join()
        with pytest.raises(HTTPError) as raised:
            get("/readyz")
        with raised.value as response:
            assert response.code == 503 and b"marram-any: Panic" in response.read()
        assert 'marram_problem{reason="thread_failed",refuses="writes"} 1' in get("/metrics")
        cli = Cli(monkeypatch, capfdbinary)
        done = cli("doctor", "--connect", "{}:{}".format(*running.address()))
        assert done.code == 1 and b"marram-any: Panic" in done.out


@pytest.fixture
def process(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the failures of the process's own threads from later tests."""
    monkeypatch.setattr(posix_env(), "_failed_threads", {})


@pytest.mark.usefixtures("process")
def test_every_handle_shows_a_lost_thread_of_the_process_and_leases_get_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with marram.open(tmp_path / "data") as db, serving(tmp_path / "served") as running:
        with monkeypatch.context() as patch:
            patch.setattr(leases._Renewer, "_tick", panic)
            with db.lock("first"):
                assert "marram-leases" in until(lambda: db.stats()["failed_threads"])
        assert "marram-leases" in running.call(lambda server: server.why_not_ready())
        ticked = threading.Event()
        monkeypatch.setattr(leases._Renewer, "_tick", lambda self: ticked.set())
        with db.lock("second"):
            assert ticked.wait(DEADLINE_S)
    of_a_healthy_server = b'# Store\r\nstats:{"num_keys": 0, "failed_threads": {}}\r\n'
    assert "marram-leases" in calls.stats().read([of_a_healthy_server])["failed_threads"]


@pytest.mark.usefixtures("process")
def test_an_exception_of_the_callers_function_is_no_lost_thread(tmp_path: Path) -> None:
    threads: list[threading.Thread] = []
    with diskcache.Cache(tmp_path) as cache:

        @diskcache.memoize_stampede(cache, 3600, beta=1e30)
        def compute() -> None:
            threads.append(threading.current_thread())
            assert len(threads) == 1

        compute()
        compute()
        until(lambda: threads[1:])[0].join()
    assert not posix_env().failed_threads
