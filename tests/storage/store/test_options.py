"""The options that a store remembers, and the forms in which sizes are given."""

from __future__ import annotations

import pytest

import marram
from marram.foundation.env import layout, posix_env
from marram.storage.tools.convert import convert
from marram.storage.tools.restore import restore
from tests.api.client.faces import LINGER_S, visit, wait_ended
from tests.simulated.disk import MemoryEnv

ROWS = {b"%04d" % number: b"the same text " * 50 for number in range(300)}
PLAIN_BYTES = sum(map(len, ROWS.values()))


def is_compressed(directory):
    """Whether the store is small after its rows were written again, without any option."""
    with marram.open(directory) as db:
        db.put_many(ROWS)
        db.compact()
    files = [*directory.glob("checkpoint.*"), *directory.glob("tables/*")]
    return sum(path.stat().st_size for path in files) < PLAIN_BYTES / 4


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_a_store_its_backups_and_their_restored_copies_keep_the_compression(tmp_path, engine):
    with marram.open(tmp_path / "a", engine=engine, compression="zlib") as db:
        db.backup(tmp_path / "b")
    restore(posix_env(), str(tmp_path / "b"), str(tmp_path / "c"))

    assert [is_compressed(tmp_path / name) for name in "abc"] == [True] * 3

    marram.open(tmp_path / "a", compression="none").close()
    assert not is_compressed(tmp_path / "a")


def test_convert_changes_the_compression_or_keeps_it_for_another_engine(tmp_path):
    a, b, c = (str(tmp_path / name) for name in "abc")
    with marram.open(a) as db:
        db.put_many(ROWS)

    assert convert(posix_env(), a, b, None, compression="zlib")[1:] == (300, "memory", "zlib")
    assert convert(posix_env(), b, c, "lsm")[1:] == (300, "lsm", "zlib")

    assert (tmp_path / "b" / "checkpoint.0").stat().st_size < PLAIN_BYTES / 4
    assert [is_compressed(tmp_path / name) for name in "abc"] == [False, True, True]


def test_a_damaged_compression_file_is_reported_with_its_path():
    env = MemoryEnv()
    marram.open("/db", env=env, compression="zlib").close()
    layout.write_new(env, "/db/compression", lambda _: b"zlip\n")

    with pytest.raises(marram.Corruption, match=r"/db/compression.*remove this file"):
        marram.open("/db", env=env)
    env.remove("/db/compression")
    marram.open("/db", env=env, compression="zlib").close()


@pytest.mark.parametrize(
    ("given", "size"), [(1e9, 10**9), (0.5, 1), ("64mb", 64 << 20), ("2 GiB", 2 << 30)]
)
def test_a_size_may_be_a_float_or_text(given, size):
    found = marram.Options(max_bytes=given).max_bytes

    assert (found, type(found)) == (size, int)


@pytest.mark.parametrize("given", ["", "mb", "1.5gb", "64 pigs", "-1", "٣"])
def test_text_that_is_no_size_is_refused_with_an_example(given):
    with pytest.raises(marram.InvalidArgument, match='such as 1048576 or "64mb"'):
        marram.Options(max_bytes=given)


@pytest.mark.slow
def test_a_background_owner_gets_such_sizes_and_the_stored_compression(tmp_path):
    data = tmp_path / "data"
    marram.open(data, compression="zlib").close()
    options = {"max_bytes": 1e9, "memtable_bytes": "1mb", "linger": LINGER_S}

    with marram.open(data, shared=True, **options) as db, visit(data):
        db[b"k"] = b"v"
        marram.open(data, shared=True, compression="zlib", **options).close()
        with pytest.raises(marram.InvalidArgument, match="compression='zlib' now"):
            marram.open(data, shared=True, compression="none")
    wait_ended(data)


@pytest.mark.parametrize("name", ["linger", "timeout"])
def test_a_removed_spelling_names_its_replacement(tmp_path, name):
    for place in (tmp_path / "data", "marram://127.0.0.1:1"):
        with pytest.raises(marram.InvalidArgument, match=f"{name}_s was removed: use {name} "):
            marram.open(place, shared=True, **{f"{name}_s": 1})
