"""A cache's files: whose they are, and what happens if another program removes some."""

import logging
import os
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.diskcache import Cache, Deque, FanoutCache, Index

USER = 61001
only_posix = pytest.mark.skipif(os.name == "nt", reason="it removes open files")


@pytest.mark.skipif(os.name == "nt" or os.geteuid(), reason="only root can give files away")
def test_what_root_makes_in_a_users_directory_belongs_to_that_user(tmp_path):
    os.chown(tmp_path, USER, USER)
    with Cache(tmp_path / "app" / "cache") as cache:
        cache["page"] = "x" * 100_000
    assert {path.stat().st_uid for path in tmp_path.rglob("*")} == {USER}


@pytest.mark.slow
def test_a_cache_works_whichever_file_a_cleaner_has_removed(tmp_path, caplog):
    with Cache(whole := tmp_path / "whole") as cache:
        cache["old"] = 1
        cache._rows.handle().db.checkpoint()
        cache["new"] = 2
    emptied = 0
    for file in filter(os.path.isfile, whole.rglob("*")):
        copy = shutil.copytree(whole, tmp_path / file.name)
        (copy / file.relative_to(whole)).unlink()
        caplog.clear()
        with ThreadPoolExecutor() as threads:
            cache, *others = threads.map(Cache, [copy] * 3)
        aside = len([*copy.glob("marram.damaged-*")])
        assert aside == caplog.text.count("starts empty") <= 1
        assert {key: cache[key] for key in cache} == ({} if aside else {"old": 1, "new": 2})
        assert cache.incr("n") == 1
        emptied += aside
        for each in (cache, *others):
            each.close()
    assert emptied >= 4


def switched_off(directory):
    cache = Cache(directory)
    cache.reset("eviction_policy", "none")
    return cache


@pytest.mark.parametrize(
    "make",
    [
        lambda directory: Deque(directory=directory).cache,
        lambda directory: Index(directory).cache,
        lambda directory: Deque.fromcache(Cache(directory)).cache,
        lambda directory: Index.fromcache(FanoutCache(directory)).cache,
        lambda directory: Cache(directory, size_limit=None),
        lambda directory: Cache(directory, cull_limit=0),
        switched_off,
    ],
)
def test_items_that_are_never_evicted_are_not_given_up(tmp_path, make):
    make(str(tmp_path)).close()
    Cache(tmp_path).close()
    (tmp_path / "marram.store" / "version").unlink()
    for opening in (Cache, make):
        with pytest.raises(marram.Corruption, match="version: the file is missing"):
            opening(str(tmp_path))


def test_a_store_that_a_process_has_is_not_set_aside(tmp_path):
    with Cache(tmp_path) as cache:
        cache["a"] = 1
        (tmp_path / "marram.store" / "version").unlink()
        with pytest.raises(marram.Corruption):
            Cache(tmp_path)
        assert cache["a"] == 1
    with cache:
        assert "a" not in cache


@only_posix
def test_removing_an_open_caches_directory_logs_no_error(tmp_path, caplog):
    with Cache(tmp_path / "cache") as cache:
        cache["a"] = 1
        host = cache._rows.handle().db._sharing._directory.host
        with host._lock:
            shutil.rmtree(tmp_path / "cache")
            host.check()
    assert [each.message for each in caplog.records if each.levelno >= logging.WARNING] == []
