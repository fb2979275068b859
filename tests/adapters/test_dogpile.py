"""dogpile.cache's fixtures for backends."""

from __future__ import annotations

import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import pytest

pytest.importorskip("dogpile.cache")

from dogpile.cache import make_region, register_backend
from dogpile.testing.fixtures import (
    _GenericBackendTestSuite,
    _GenericMutexTestSuite,
    _GenericSerializerTestSuite,
)

import marram
from tests.polling import until

register_backend("marram", "marram.adapters.dogpile", "MarramBackend")

DIRECTORY = tempfile.mkdtemp(prefix="marram-dogpile-")
ENTRIES = b"marram-locks/{dogpile%2Fk}/"


def teardown_module() -> None:
    shutil.rmtree(DIRECTORY, ignore_errors=True)


class TestBackend(_GenericBackendTestSuite):
    backend = "marram"
    config_args: ClassVar = {"arguments": {"directory": f"{DIRECTORY}/cache"}}


class TestSerializer(_GenericSerializerTestSuite, _GenericBackendTestSuite):
    backend = "marram"
    config_args: ClassVar = {"arguments": {"directory": f"{DIRECTORY}/cache"}}


class TestLocks(_GenericMutexTestSuite, _GenericBackendTestSuite):
    backend = "marram"
    config_args: ClassVar = {
        "arguments": {"directory": f"{DIRECTORY}/cache", "distributed_lock": True}
    }


class TestAtAUrl(_GenericBackendTestSuite):
    backend = "marram"
    further: ClassVar = {}

    @pytest.fixture(scope="class", autouse=True)
    @classmethod
    def _at_the_server(cls, server_url: str) -> None:
        cls.config_args = {"arguments": {"url": server_url, **cls.further}}

    @classmethod
    def setup_class(cls) -> None:
        """The suite's own would make a backend before the server has started."""


class TestSigned(TestAtAUrl):
    further: ClassVar = {"pickle_key": "sixteen or more characters"}


def test_a_thread_that_has_lost_the_mutex_does_not_release_it_for_the_next_one(tmp_path):
    arguments = {"directory": str(tmp_path), "distributed_lock": True}
    backend = make_region().configure("marram", arguments=arguments).backend
    mutex = backend.get_mutex("k")
    assert mutex.acquire(False)
    with backend._location.db as db:
        for key, _ in list(db.scan(b"marram-locks/")):
            db.delete(key)
        assert mutex.acquire(False)
        with pytest.raises(marram.LockLost):
            mutex.release()
        assert backend.get_mutex("k").locked()
        mutex.release()
        assert not mutex.locked()


def test_the_backend_writes_beside_a_transaction_of_another_handle(tmp_path):
    region = make_region().configure("marram", arguments={"directory": str(tmp_path)})
    with marram.open(tmp_path, shared=True) as db, db.transaction():
        assert region.get_or_create("k", lambda: 1) == region.get("k") == 1
        with pytest.raises(marram.InvalidArgument, match="not part of it"):
            region.get_or_create("other", lambda: db.put(b"k", b"1"))


def test_a_thread_waits_for_the_value_that_its_creation_runner_is_making(tmp_path):
    def refresh(cache, key, creator, mutex):
        try:
            until(lambda: cache.backend._location.db.count(ENTRIES) == 2, "the thread to wait")
            cache.set(key, creator())
        finally:
            mutex.release()

    with ThreadPoolExecutor(1) as pool:
        region = make_region(async_creation_runner=lambda *args: pool.submit(refresh, *args))
        region.configure("marram", arguments={"directory": str(tmp_path), "distributed_lock": True})
        region.set("k", "old")
        assert region.get_or_create("k", lambda: "new", expiration_time=0) == "old"
        region.delete("k")
        assert region.get_or_create("k", lambda: "made twice") == "new"
