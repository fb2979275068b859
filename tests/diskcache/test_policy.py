"""A cache loads only what the program allows (rule policy-from-program).

A Marker stands for any code in a pickle: loading one appends to a list.
"""

from __future__ import annotations

import dataclasses
import datetime
import decimal
import hashlib
import os
import pickle
import sqlite3
import sys
import tarfile
from collections.abc import Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import diskcache
import pytest

import marram
import marram.diskcache
from marram.diskcache import (
    Cache,
    Deque,
    Disk,
    FanoutCache,
    Index,
    JSONDisk,
    SkippedItemWarning,
    importing,
    old_files,
    policy,
)
from marram.diskcache.items import Item, item_key, to_row
from tests.diskcache.conftest import Clock

KEY = b"sixteen bytes or more"
PLAIN = [(1, {2}), datetime.date(2026, 1, 2), decimal.Decimal("1.10"), {"a": [None, True]}, 2**70]
GOLDEN = Path(__file__).parents[1] / "golden" / "diskcache-v1.tar.xz"

loaded: list[str] = []


def mark() -> str:
    loaded.append("marker")
    return "marker"


class Marker:
    def __reduce__(self) -> Any:
        return mark, ()


@dataclasses.dataclass
class Answer:
    text: str


@pytest.fixture(autouse=True)
def nothing_loaded() -> None:
    loaded.clear()


@pytest.fixture
def uninstalled(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(policy, "default", policy.default)
    for name in [name for name in sys.modules if name.partition(".")[0] == "diskcache"]:
        monkeypatch.delitem(sys.modules, name)
    yield
    for name in [name for name in sys.modules if name.partition(".")[0] == "diskcache"]:
        del sys.modules[name]


def test_plain_data_comes_back_exactly_and_the_rest_is_refused(cache: Cache) -> None:
    cache.set_many((value, value) for value in PLAIN)
    assert repr(cache.get_many(PLAIN)) == repr(list(cache)) == repr(PLAIN)
    with pytest.raises(TypeError, match=r"value .*Answer.* types=\[Answer\].*allow_pickle=True"):
        cache["k"] = [Answer("no")]
    with pytest.raises(TypeError, match=r"key cannot .* with pickle_key"):
        cache.get((1, lambda: 0))


def test_a_value_is_loaded_only_by_a_cache_that_allows_it(tmp_path: Path) -> None:
    ways: dict[str, dict[str, Any]] = {
        "types": {"types": [Answer]},
        "any": {"allow_pickle": True},
        "signed": {"pickle_key": KEY},
        "other key": {"pickle_key": KEY[::-1], "allow_pickle": True},
        "default": {},
    }
    with Cache(tmp_path):
        caches = {name: Cache(tmp_path, **options) for name, options in ways.items()}
        caches["types"]["types"] = Answer("yes")
        for name in ("any", "signed"):
            caches[name][name] = Marker()
        for reader, cache in caches.items():
            for writer in ("types", "any", "signed"):
                loaded.clear()
                if reader == writer:
                    assert cache[writer] in (Answer("yes"), "marker")
                    continue
                with pytest.warns(SkippedItemWarning, match="was skipped"):
                    assert cache.get(writer, "miss") == "miss"
                with pytest.raises(ValueError, match=r"pickle|types="):
                    cache.pop(writer)
                assert not loaded and writer in cache
            cache.close()


@pytest.mark.parametrize("value", [list(range(50)), "é" * 50])
def test_a_damaged_value_is_a_miss_and_is_computed_again(tmp_path: Path, value: Any) -> None:
    with Cache(tmp_path, disk_min_file_size=10) as cache:
        compute = cache.memoize("compute")(lambda: value)
        compute()
        key = compute.__cache_key__()
        (file,) = tmp_path.glob("??/??/*.val")
        file.write_bytes(file.read_bytes()[:-1])
        with pytest.raises(ValueError, match="set or delete its key"):
            cache.pop(key)
        with pytest.warns(SkippedItemWarning, match="damaged"):
            assert (cache.get(key, "miss"), cache.get_many([key]), compute()) == (
                "miss",
                [None],
                value,
            )
        assert (cache[key], cache.check()) == (value, [])


def test_a_pickle_in_a_key_or_a_queue_is_not_loaded_either(tmp_path: Path) -> None:
    with Cache(tmp_path, allow_pickle=True) as trusting, Cache(tmp_path) as cache:
        trusting[1, Marker()] = trusting["plain"] = 0
        with pytest.warns(SkippedItemWarning):
            assert list(cache) == ["plain"]
        trusting.push(Marker())
        with pytest.raises(ValueError, match="allow_pickle"):
            Deque.fromcache(cache).popleft()
        assert not loaded
        assert trusting.pull()[1] == "marker"


def test_the_pickle_key_never_reaches_the_directory(tmp_path: Path) -> None:
    with Cache(tmp_path, pickle_key=KEY) as cache, pickle.loads(pickle.dumps(cache)) as handed_on:
        cache["k"] = Marker()
        assert handed_on["k"] == "marker"
        with pytest.raises(ValueError, match="contains the pickle_key"):
            cache["itself"] = cache
    assert not [path for path in tmp_path.rglob("*") if path.is_file() and KEY in path.read_bytes()]
    for nonsense in ({"pickle_key": ""}, {"allow_pickle": "false"}, {"types": Answer}):
        with pytest.raises((TypeError, ValueError)):
            Cache(tmp_path, **nonsense)


def test_rows_can_neither_allow_pickles_nor_reach_other_files(tmp_path: Path) -> None:
    directory, outside = tmp_path / "cache", tmp_path / "outside"
    outside.write_text("private")
    with Cache(directory, allow_pickle=True) as cache:
        cache["k"] = Marker()
    (directory / "link").symlink_to(outside)
    names = ["../outside", str(outside), "link"]
    with marram.open(directory / "marram.store") as db:
        for name in ("allow_pickle", "pickle_key", "_policy", "get", "disk", "shards"):
            db[b"s" + name.encode()] = to_row("yes")
        for name in names:
            db[item_key(name, True)] = Item(
                bytes(8), bytes(8), None, None, None, 7, 2, name, None
            ).row()
    with Cache(directory) as cache:
        with pytest.warns(SkippedItemWarning):
            assert cache.get_many(["k", *names]) == [None] * 4
        assert cache.delete_many(names) == 3
    assert not loaded and outside.exists()


@pytest.mark.usefixtures("uninstalled")
def test_install_gives_libraries_this_module_and_the_programs_policy(tmp_path: Path) -> None:
    sys.modules["diskcache"] = diskcache
    with pytest.raises(marram.Unsupported, match="before importing"):
        marram.diskcache.install()
    del sys.modules["diskcache"]
    marram.diskcache.install(types=[Answer])
    from diskcache import FanoutCache as Installed
    from diskcache.core import MODE_RAW

    with Installed(tmp_path) as cache:
        cache.index("answers")["k"] = cache["k"] = Answer("yes")
        assert (Installed, MODE_RAW, cache.index("answers")["k"]) == (FanoutCache, 1, cache["k"])


# -- directories that diskcache has written --------------------------------------------------------


def fingerprint(directory: Path) -> dict[Path, bytes]:
    found = [path for path in directory.rglob("*") if path.is_file() and "marram." not in str(path)]
    return {path: hashlib.sha256(path.read_bytes()).digest() for path in found}


def fill(cache: Any) -> None:
    cache.set("expired", 0, expire=-1)
    cache.set("tagged", "é" * 40_000, expire=60, tag="t")
    cache["large"] = list(range(20_000))
    cache["code"] = Marker()
    cache["typed", int] = b"x" * 40_000
    for value in PLAIN:
        cache[value] = value


def test_an_old_deque_is_imported_whole_or_refused(tmp_path: Path) -> None:
    diskcache.Deque([1, Marker(), 3], tmp_path).cache.close()
    for _ in range(2):
        with pytest.raises(marram.InvalidArgument, match=r"needs .*mark.* allow_pickle=True"):
            Deque(directory=tmp_path)
    assert loaded == []
    with Deque(directory=tmp_path, allow_pickle=True).cache as cache:
        assert cache.import_report == (3, 0, {})


def test_an_old_index_is_imported_as_its_error_says(tmp_path: Path) -> None:
    diskcache.Index(str(tmp_path), a=1, b=Marker()).cache.close()
    with pytest.raises(marram.InvalidArgument, match=r"Index.fromcache\(Cache\(directory, allow_p"):
        Index(tmp_path)
    index = Index.fromcache(Cache(tmp_path, allow_pickle=True))
    with index.cache:
        assert list(index) == ["a", "b"]


def test_the_pickles_of_an_old_deque_are_left_out_as_its_error_says(tmp_path: Path) -> None:
    diskcache.Deque([1, Marker(), 3], tmp_path).cache.close()
    with pytest.raises(marram.InvalidArgument, match='eviction_policy="least-recently-stored"'):
        Deque(directory=tmp_path)
    with pytest.warns(SkippedItemWarning):
        Cache(tmp_path, eviction_policy="least-recently-stored").close()
    jobs = Deque(directory=tmp_path)
    with jobs.cache:
        assert list(jobs) == [1, 3]


def test_a_deque_and_an_index_take_no_unreadable_item_for_a_missing_one(tmp_path: Path) -> None:
    with Cache(tmp_path, allow_pickle=True) as cache:
        cache.push(Marker())
        cache["code"] = Marker()
    with Cache(tmp_path) as cache:
        index, jobs = Index.fromcache(cache), Deque.fromcache(cache)
        for read in (partial(index.get, "code"), partial(dict, index), partial(list, jobs)):
            with pytest.raises(ValueError, match="allow_pickle=True"):
                read()
    assert loaded == []


def test_an_old_directory_opens_in_place_and_stays_untouched(tmp_path: Path, clock: Clock) -> None:
    with diskcache.Cache(tmp_path, cull_limit=0, size_limit=10**7) as old:
        fill(old)
    before = fingerprint(tmp_path)
    with pytest.warns(SkippedItemWarning, match="1 of diskcache's items .* needs .*mark"):
        cache = Cache(tmp_path)
    with cache:
        assert cache.import_report == (8, 1, {f"it needs {__name__}.mark": 1})
        assert list(cache) == ["tagged", "large", ("typed", "builtins.int"), *PLAIN]
        assert cache.get("tagged", expire_time=True, tag=True) == (
            "é" * 40_000,
            clock.now_s + 60,
            "t",
        )
        assert (cache["large"][-1], len(cache["typed", int])) == (19_999, 40_000)
        assert (cache.get_many(PLAIN), cache.size_limit) == (PLAIN, 10**7)
        assert (cache.check(fix=True), cache.clear()) == ([], 8)
    with Cache(tmp_path) as cache:
        assert (len(cache), cache.import_report.copied) == (0, 8)
    assert not loaded and fingerprint(tmp_path) == before


def test_old_pickles_are_kept_if_allowed_and_never_signed(tmp_path: Path) -> None:
    diskcache.Cache(tmp_path / "any").close()  # from before the program had a FanoutCache
    for name in ("any", "signed"):
        with diskcache.FanoutCache(tmp_path / name, shards=2) as old:
            fill(old)
    with FanoutCache(tmp_path / "any", shards=2, allow_pickle=True) as cache:
        assert (len(cache), loaded, cache["code"]) == (9, ["marker"], "marker")
    with (
        pytest.warns(SkippedItemWarning),
        FanoutCache(tmp_path / "signed", pickle_key=KEY) as cache,
    ):
        assert (len(cache), cache.get("code"), loaded) == (8, None, ["marker"])


def test_a_disk_that_loads_pickles_itself_keeps_its_old_ones(tmp_path: Path) -> None:
    class Inspecting(Disk):
        def fetch(self, mode: int, filename: Any, value: Any, read: bool) -> Any:
            return b"mark" in value if mode == 4 else super().fetch(mode, filename, value, read)

    with diskcache.Cache(tmp_path) as old:
        old["code"], old["plain"] = Marker(), (1,)
    with Cache(tmp_path, disk=Inspecting) as cache:
        assert (cache["code"], cache["plain"], loaded) == (True, (1,), [])


def test_an_interrupted_import_goes_on(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with diskcache.Cache(tmp_path, disk=diskcache.JSONDisk, disk_compress_level=3) as old:
        for key in range(7):
            old[[key]] = {"n": key}
    copy, copied = importing.Importer._copy, []

    def fail_once(*args: Any) -> None:
        copied.append(args[2].rowid)
        if len(copied) == 5:
            raise KeyboardInterrupt
        copy(*args)

    monkeypatch.setattr(old_files, "PAGE_ROWS", 3)
    monkeypatch.setattr(importing.Importer, "_copy", fail_once)
    with pytest.raises(KeyboardInterrupt):
        Cache(tmp_path, disk=JSONDisk)
    with Cache(tmp_path, disk=JSONDisk) as cache:
        assert copied == [1, 2, 3, 4, 5, 4, 5, 6, 7]
        assert [cache[key]["n"] for key in cache] == list(range(7))


def test_damage_in_an_old_directory_is_reported(tmp_path: Path) -> None:
    (tmp_path / "outside").write_text("private")
    with diskcache.FanoutCache(tmp_path / "cache", shards=2) as old:
        old[0] = old[2] = old[4] = bytes(40_000)
    with closing(sqlite3.connect(tmp_path / "cache/000/cache.db")) as database, database:
        database.execute("UPDATE Cache SET filename = '../../outside' WHERE key = 0")
        database.execute("UPDATE Cache SET filename = 'gone' WHERE key = 2")
    (tmp_path / "cache/001/cache.db").write_text("not a database")
    with pytest.warns(SkippedItemWarning), FanoutCache(tmp_path / "cache") as cache:
        assert (list(cache), len(cache.import_report.skipped)) == ([4], 3)


def test_a_directory_of_the_first_format_opens(tmp_path: Path, clock: Clock) -> None:
    items = {
        "text": 1,
        2: 2.5,
        2.5: b"x" * 100,
        b"k" * 600: None,
        (1, int): PLAIN,
        "code": Marker(),
    }
    if os.environ.get("MARRAM_WRITE_GOLDEN"):
        with Cache(tmp_path / "new", pickle_key=KEY, disk_min_file_size=64) as cache:
            cache.set_many(items, expire=60, tag="t")
        with tarfile.open(GOLDEN, "w:xz") as archive:
            archive.add(tmp_path / "new", "cache")
    with tarfile.open(GOLDEN) as archive:
        archive.extractall(tmp_path, filter="data")
    with Cache(tmp_path / "cache", pickle_key=KEY) as cache:
        assert [cache[key] for key in cache] == cache.get_many(items)
        assert cache.get_many(items) == [*list(items.values())[:-1], "marker"]
        assert (cache.check(), cache.disk_min_file_size) == ([], 64)
        assert (cache.expire(clock.now_s + 59), cache.evict("t")) == (0, 6)
