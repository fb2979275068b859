"""The end of a background thread that was not asked for is a failure, wherever it was started."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import marram
from marram.storage.bucket.uploader import Uploader
from marram.storage.store.log_files import LogFiles
from tests.server.serving import DEADLINE_S
from tests.server.test_bucket import until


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
    db = marram.open(tmp_path / "data", backup_to=tmp_path / "bucket")
    assert "marram-backup" in until(lambda: db.stats()["failed_threads"])
    assert db.stats()["backup"]["failures"] == 1 and "Panic" in db.stats()["backup"]["last_error"]
    db.close()
