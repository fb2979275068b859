"""Cache and its relatives behave as diskcache's do, which is the model here."""

from __future__ import annotations

import collections
import doctest
import errno
import inspect
import io
import pickle
import random
import shutil
from pathlib import Path
from typing import Any

import diskcache
import pytest

import marram.diskcache
from marram.diskcache import Cache, Deque, Disk, FanoutCache, Index, JSONDisk, culling
from marram.shared.handle import SharedDB
from tests.depth import SEED, deep
from tests.diskcache.conftest import Clock

KEYS = [
    0,
    1,
    1.0,
    1.5,
    -2.5,
    -3,
    2**63 - 1,
    1e30,
    True,
    None,
    "",
    "a",
    "é" * 400,
    b"",
    b"a",
    (1, 2),
]
VALUES = [7, 2.5, "text", b"bytes", None, (1, [2]), "é" * 80, b"x" * 80, list(range(50))]
TAGS = [None, None, "t", "tt", b"t", 1, 1.0, 255]


def files(cache: Any) -> list[Path]:
    return list(Path(cache.directory).glob("??/??/*"))


def some_call(pick: random.Random) -> tuple[str, tuple[Any, ...], dict[str, Any]]:
    key, value, tag = pick.choice(KEYS), pick.choice(VALUES), pick.choice(TAGS)
    expire, side = pick.choice([None, None, 1.25, 7.25, -1.25]), pick.choice(["front", "back"])
    shape = {"expire_time": pick.random() < 0.5, "tag": pick.random() < 0.5}
    return pick.choice(
        [
            *[("set", (key, value, expire, False, tag), {})] * 4,
            ("add", (key, value, expire, False, tag), {}),
            ("touch", (key, expire), {}),
            ("incr", ("counter", 3, pick.choice([0, None])), {}),
            ("touch", ("counter", expire), {}),
            ("get", (key, "none"), shape),
            ("pop", (key, "none"), shape),
            ("delete", (key,), {}),
            ("__contains__", (key,), {}),
            ("evict", (tag,), {}),
            ("expire", (), {}),
            ("stats", (), {}),
            ("push", (value, "q", side, expire, False, tag), {}),
            ("pull", ("q", 0, side), shape),
            ("peek", ("q", 0, side), shape),
            ("peekitem", (side == "back",), shape),
            ("add", (f"q-{5 * 10**14 + pick.randint(-4, 4)}", value), {}),
        ]
    )


def outcome(cache: Any, name: str, args: tuple[Any, ...], kwargs: dict[str, Any]) -> str:
    try:
        return repr(getattr(cache, name)(*args, **kwargs))
    except KeyError:
        return "KeyError"


def test_random_calls_give_what_diskcache_gives(tmp_path: Path, clock: Clock) -> None:
    pick, settings = random.Random(SEED), {"disk_min_file_size": 64, "cull_limit": 100}
    ours = Cache(tmp_path / "ours", durability="none", **settings)
    with ours, diskcache.Cache(tmp_path / "theirs", **settings) as theirs:
        for step in range(max(400, deep(2000))):
            call = some_call(pick)
            assert outcome(ours, *call) == outcome(theirs, *call), (step, call)
            clock.now_s += pick.choice([0, 0, 0.5])
            if step % 20 == 0:
                assert repr((len(ours), list(ours))) == repr((len(theirs), list(theirs)))
                raw = [
                    [k for k in c.iterkeys() if type(k) in (int, float, str)]
                    for c in (ours, theirs)
                ]
                assert raw[0] == raw[1]
        assert list(reversed(ours)) == list(ours)[::-1]
        assert ours.check() == []
        assert ours.clear() == theirs.clear()
        assert (len(ours), ours.volume(), files(ours)) == (0, 0, [])


def test_every_public_method_takes_diskcaches_arguments() -> None:
    def arguments(function: Any) -> list[tuple[str, Any]]:
        found = inspect.signature(function).parameters.values()
        named = [each for each in found if each.kind is each.POSITIONAL_OR_KEYWORD]
        return [(each.name, None if callable(each.default) else each.default) for each in named]

    for name in set(diskcache.__all__) - {"DjangoCache"}:
        theirs, ours = getattr(diskcache, name), getattr(marram.diskcache, name)
        if inspect.isfunction(theirs):
            assert arguments(ours) == arguments(theirs), name
        for method, function in inspect.getmembers(theirs, inspect.isfunction):
            if method == "__init__" or not method.startswith("_"):
                assert arguments(getattr(ours, method)) == arguments(function), (name, method)
    assert marram.diskcache.DEFAULT_SETTINGS == diskcache.DEFAULT_SETTINGS


@pytest.mark.parametrize("policy", ["recently-stored", "recently-used", "frequently-used"])
def test_eviction_follows_the_policy_exactly(tmp_path: Path, policy: str) -> None:
    pick, ranks = random.Random(SEED), {}  # by key: (uses, time)
    with Cache(tmp_path, eviction_policy=f"least-{policy}", size_limit=5000, cull_limit=3) as cache:
        for step in range(300):
            key = pick.randrange(60)
            if key in ranks and (policy == "frequently-used" or pick.random() < 0.5):
                assert cache[key] == bytes(100)
                if policy == "frequently-used":
                    ranks[key] = ranks[key][0] + 1, ranks[key][1]
                elif policy == "recently-used":
                    ranks[key] = 0, step
            else:
                cache[key], ranks[key] = bytes(100), (0, step)
                if len(cache) < len(ranks):
                    ranks = dict(sorted(ranks.items(), key=lambda pair: pair[1])[3:])
                    assert set(cache) == set(ranks)
            assert cache.volume() < 5000
        assert cache.info().evicted > 30


def test_a_write_passes_over_a_bounded_number_of_items(
    cache: Cache, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(culling, "_MAX_PASSED", 5)
    cache.set_many((key, 0) for key in range(40))
    cache.set_many((key, 1) for key in reversed(range(40)))  # the first ones are the newest now
    cache.reset("cull_limit", 1)
    cache.reset("size_limit", cache.volume())
    cache["new"] = 0
    assert len(cache) == 41
    assert cache.cull() == 10
    assert list(cache) == [*range(30), "new"]


def test_writes_look_for_expired_items_only_when_one_is_due(
    cache: Cache, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    cache.set("soon", 0, expire=0.5)
    scans, scan = [], SharedDB.scan
    monkeypatch.setattr(SharedDB, "scan", lambda *args: scans.append(args) or scan(*args))
    for key in range(20):
        cache.set(key, 0, expire=60)
    assert not scans
    clock.now_s += 0.75
    cache["later"] = 0
    assert (len(scans), len(cache), cache.info().expired) == (1, 21, 1)


def test_a_search_for_an_end_passes_over_no_more_rows_as_items_are_taken(
    cache: Cache, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [cache.push(value) for value in range(40)]
    db = cache._rows.handle().db
    written, scan, passed = [key for key, _ in db.scan()], SharedDB.scan, []

    def counting(
        db: Any, prefix: bytes, start: bytes, stop: bytes, reverse: bool, limit: int
    ) -> Any:
        found = list(scan(db, prefix, start, stop, reverse, limit))
        for key, _ in found:
            start, stop = (key + b"\0", stop) if reverse else (start, key)
        passed.append(sum(start <= key < stop for key in written))
        return found

    def take(last: bool) -> tuple[Any, Any]:
        key, _ = cache.peekitem(last)
        return key, cache.pop(key)

    monkeypatch.setattr(SharedDB, "scan", counting)
    taken = [(cache.pull(), cache.pull(side="back")) for _ in range(10)]
    assert max(passed) == 0
    taken += [(take(last=False), take(last=True)) for _ in range(2)]
    passed.clear()
    taken += [(take(last=False), take(last=True)) for _ in range(8)]
    assert set(passed) == {1, 10}  # the row taken last, and the ten that were pulled from the back
    assert [(first[0], last[0]) for first, last in taken] == list(
        zip(keys, keys[::-1], strict=True)
    )[:20]


def test_many_keys_are_written_all_or_none(cache: Cache) -> None:
    large = bytes(40_000)
    assert cache.set_many([("a", large), ("b", 2), ("a", 1)], tag="t")
    with pytest.raises(TypeError):
        cache.set_many({"a": large, "c": object()})
    cache.stats()
    assert cache.get_many(["a", "c", "b"], "none") == [1, "none", 2]
    assert cache.info()[:4] == (2, cache.volume(), 2, 1)
    assert (cache.delete_many(["a", "a", "c"]), cache.evict("t"), files(cache)) == (1, 1, [])


def test_a_rollback_keeps_old_files_and_removes_new_ones(cache: Cache) -> None:
    cache.set("file", io.BytesIO(b"old"), read=True)
    with pytest.raises(ZeroDivisionError), cache.transact():
        with cache.transact():
            cache.set("file", io.BytesIO(b"new"), read=True)
        cache.push(bytes(40_000))
        assert (cache["file"], len(cache)) == (b"new", 2)
        raise ZeroDivisionError
    assert (cache["file"], len(cache), len(files(cache)), cache.check()) == (b"old", 1, 1, [])


def test_transact_decorates_a_function(cache: Cache) -> None:
    @cache.transact()
    def divide(by: int) -> float:
        return cache.incr("calls") / by

    with pytest.raises(ZeroDivisionError):
        divide(0)
    assert (divide(1), divide(1)) == (1, 2)


def test_check_reports_and_repairs_files(cache: Cache) -> None:
    for key in "abc":
        cache.set(key, io.BytesIO(b"data"), read=True)
    with cache.read("a") as a, cache.read("b") as b:
        Path(a.name).rename(f"{a.name}.moved.val")
        Path(b.name).write_bytes(b"")
    cache.reset("count", 9)
    assert cache.get("a", "lost") == "lost"
    found = sorted(str(each.message).partition(":")[0] for each in cache.check(fix=True))
    assert found == ["file not found", "unknown file", "wrong count", "wrong file size"]
    assert (cache.check(), list(cache), len(cache), len(files(cache))) == ([], ["c"], 1, 1)


def test_a_closed_cache_can_be_copied_and_used_again(tmp_path: Path) -> None:
    with Cache(tmp_path / "one", disk=JSONDisk, disk_compress_level=6, cull_limit=3) as cache:
        cache[[1, "a"]] = {"list": (1, 2)}
    shutil.copytree(tmp_path / "one", tmp_path / "two")
    with Cache(tmp_path / "two", disk=JSONDisk) as copy, pickle.loads(pickle.dumps(cache)) as same:
        assert (copy.cull_limit, copy.disk.compress_level, list(copy)) == (3, 6, [[1, "a"]])
        assert copy[[1, "a"]] == same[[1, "a"]] == {"list": [1, 2]}
    with cache:
        assert len(cache) == 1


def test_a_cache_whose_directory_is_removed_goes_on_empty(cache: Cache) -> None:
    for call in (lambda: cache.incr("n"), lambda: cache.add("n", 1), lambda: len(list(cache)) + 1):
        cache["n"] = 7
        shutil.rmtree(cache.directory)
        host = cache._rows.handle().db._sharing._directory.host
        host.check()  # as its thread does when it is notified
        assert call() == 1


def test_a_subclass_of_disk_converts_keys_and_values(tmp_path: Path) -> None:
    class Shouting(Disk):
        def __init__(self, directory: str, **_: Any) -> None:
            super().__init__(directory, min_file_size=10)

        def put(self, key: Any) -> tuple[Any, bool]:
            return memoryview(key.lower().encode()), True

        def store(self, value: Any, read: bool, key: Any = None) -> Any:
            return super().store((key, value.upper()), read, key)

    with Cache(tmp_path, disk=Shouting) as cache:
        cache["Key"] = "a long value"
        assert (cache["KEY"], list(cache)) == (("Key", "A LONG VALUE"), [b"key"])


def test_bad_arguments_are_refused_and_changes_nothing(cache: Cache) -> None:
    for call, error in [
        (lambda: cache.set("k", bytes(40_000), tag=["list"]), "a tag must be"),
        (lambda: cache.set("k", 1, expire="soon"), "expire must be"),
        (lambda: cache.set("k", 1, expire=float("nan")), "expire must be"),
        (lambda: cache.push(1, side="left"), "side must be"),
        (lambda: cache.push(1, prefix="p" * 600), "prefix must have at most"),
        (lambda: cache.reset("eviction_policy", "lru"), "must be one of"),
        (lambda: cache.reset("size_limit", "1gb"), "must be a number"),
        (lambda: cache.push(1, prefix=5), "prefix must be"),
        (lambda: cache.delete_many("key"), "list of keys"),
        (lambda: cache.reset("colour"), "no setting"),
        (lambda: cache.memoize(print), "cannot be callable"),
        (lambda: Cache(cache.directory, timeout=-1), "timeout must be"),
        (lambda: Cache(cache.directory, disk=dict), "must subclass"),
        (lambda: FanoutCache(cache.directory, shards=0), "shards must be"),
        (lambda: Cache(cache.directory, shards=0), "shards must be 1 or more"),
    ]:
        with pytest.raises((TypeError, ValueError), match=error):
            call()
    assert (len(cache), files(cache), cache.check()) == (0, [], [])


@pytest.mark.parametrize(
    "settings",
    [
        {"cull_limit": 10.0},
        {"cull_limit": -1},
        {"size_limit": None, "eviction_policy": "none"},
        {"size_limit": -1, "eviction_policy": "none"},
    ],
)
def test_the_odd_limits_that_diskcache_takes_are_taken(tmp_path: Path, settings) -> None:
    for kind in diskcache.Cache, Cache:
        with kind(str(tmp_path / kind.__module__), **settings) as cache:
            cache.set("gone", 0, expire=-1)
            cache.set("kept", 1)
            assert (cache.get("gone"), cache.get("kept")) == (None, 1)


def test_only_the_owner_can_read_a_new_caches_directory_and_files(tmp_path: Path) -> None:
    with Cache(tmp_path / "new", disk_min_file_size=1) as cache:
        cache["k"] = b"in a file"
    paths = [tmp_path / "new", *(tmp_path / "new").rglob("*")]
    assert any(path.suffix == ".val" for path in paths)
    assert [path for path in paths if path.stat().st_mode & 0o077] == []


def test_a_damaged_cache_says_that_it_may_be_deleted(tmp_path: Path) -> None:
    Cache(tmp_path).close()
    for log in (tmp_path / "marram.store").glob("logfile.*"):
        log.write_bytes(b"damaged!" + log.read_bytes()[8:])
    with pytest.raises(marram.Corruption, match=f"logfile.* delete the directory {tmp_path}$"):
        Cache(tmp_path)


def test_a_cache_on_a_read_only_mount_gives_advice_that_works(tmp_path: Path, monkeypatch) -> None:
    def refuse(path):
        raise OSError(errno.EROFS, "Read-only file system", path)

    Cache(tmp_path).close()
    monkeypatch.setattr("marram.shared.connect.LockFile", refuse)
    with pytest.raises(marram.ReadOnly, match="copy it to a writable directory"):
        Cache(tmp_path)


def test_a_deque_does_what_pythons_does(cache: Cache) -> None:
    pick, model = random.Random(SEED), collections.deque(maxlen=6)
    deque = Deque.fromcache(cache, maxlen=6)
    for step in range(150):
        index = pick.randint(-7, 7)
        name, *args = pick.choice(
            [
                ("append", step),
                ("appendleft", step),
                ("extend", [1, 2]),
                ("extendleft", [1, 2]),
                ("pop",),
                ("popleft",),
                ("rotate", index),
                ("reverse",),
                ("remove", 1),
                ("count", 2),
                ("__getitem__", index),
                ("__setitem__", index, step),
                ("__delitem__", index),
            ]
        )
        results = []
        for each in (deque, model):
            try:
                results.append(getattr(each, name)(*args))
            except (IndexError, ValueError) as error:
                results.append(type(error))
        assert results[0] == results[1], (step, name)
        assert deque == model
    assert deque < [*model, 0] and deque != [*model, 0] and deque.copy() >= model


def test_an_index_keeps_the_order_of_insertion(tmp_path: Path) -> None:
    index = Index(tmp_path, [("b", 1), ("a", 2)], c=3)
    with index.cache:
        index["b"] = 4
        assert (index.setdefault("a", 0), index.setdefault("d", 5)) == (2, 5)
        assert index == collections.OrderedDict(b=4, a=2, c=3, d=5) == dict(index)
        assert index != collections.OrderedDict(a=2, b=4, c=3, d=5)
        assert (index.popitem(), index.popitem(last=False), index.pop("a")) == (
            ("d", 5),
            ("b", 4),
            2,
        )
        with pytest.raises(KeyError):
            index.pop("a")


def test_memoize_has_diskcaches_keys(cache: Cache) -> None:
    calls = []

    def add(a: Any, b: Any = 0, *, verbose: bool = False) -> Any:
        calls.append(a)
        return (a + b,)

    ours = cache.memoize(typed=True, tag="sums", ignore={"verbose"})(add)
    theirs = diskcache.Cache.memoize(None, typed=True, ignore={"verbose"})(add)
    assert ours.__cache_key__(1, b=2.0, verbose=True) == theirs.__cache_key__(1, b=2.0)
    assert [ours(1, b=2), ours(1, b=2, verbose=True), ours(1.0, b=2)] == [(3,), (3,), (3.0,)]
    assert (calls, [cache[key] for key in cache], cache.evict("sums")) == ([1, 1.0], [(3,)] * 2, 2)


def test_the_examples_in_the_docstrings_hold(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    for module in (marram.diskcache.cache, marram.diskcache.persistent):
        failed, attempted = doctest.testmod(module)
        assert attempted and not failed


def test_a_read_only_cache_changes_nothing(tmp_path: Path) -> None:
    with Cache(tmp_path, statistics=True, eviction_policy="least-recently-used") as cache:
        cache.set("n", 1, tag="t")
        before = cache.stats(), sorted(tmp_path.glob("*/*/*.val"))
        with Cache(tmp_path, read_only=True, cull_limit=3) as reader:
            writes = [
                lambda: reader.set("long", b"x" * 100_000),
                lambda: reader.add("new", 1),
                lambda: reader.incr("n"),
                lambda: reader.pop("n"),
                lambda: reader.delete("n"),
                lambda: reader.touch("n", 5),
                lambda: reader.push(1),
                lambda: reader.evict("t"),
                reader.clear,
                lambda: reader.reset("cull_limit", 1),
                lambda: pickle.loads(pickle.dumps(reader)).set("n", 2),
            ]
            for write in writes:
                with pytest.raises(marram.ReadOnly, match="read_only=True"):
                    write()
            assert (reader["n"], reader.get("none"), list(reader)) == (1, None, ["n"])
        assert (cache.stats(), sorted(tmp_path.glob("*/*/*.val"))) == before
        assert cache.reset("cull_limit") == 10
        with FanoutCache(tmp_path, read_only=True) as fanout, pytest.raises(marram.ReadOnly):
            fanout.set("n", 2)
        assert cache.incr("n") == 2


def test_a_fanout_cache_takes_the_size_limits_that_a_cache_takes(tmp_path: Path) -> None:
    with FanoutCache(tmp_path, size_limit=None) as cache:
        assert cache.set("a", 1, retry=True)
        assert cache.size_limit == float("inf")
    with pytest.raises(TypeError, match="size_limit must be a number"):
        FanoutCache(tmp_path, size_limit="1gb")


def test_a_disk_may_store_a_file_that_cannot_be_opened_for_writing(tmp_path):
    class Linking(Disk):
        """A link, because root could write to a file that is only read-only."""

        def _write(self, full_path, *arguments):
            size = super()._write(f"{full_path}.content", *arguments)
            Path(full_path).symlink_to(f"{full_path}.content")
            return size

    with Cache(tmp_path, disk=Linking) as cache:
        cache.set("k", io.BytesIO(b"v" * 100_000), read=True)
        assert cache["k"] == b"v" * 100_000
