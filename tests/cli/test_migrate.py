"""migrate: what other Python stores have kept; the files are written here as those write them."""

from __future__ import annotations

import dbm.dumb
import json
import os
import pickle
import shelve
import sqlite3
import time
import zlib
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest

import marram
from tests.cli.running import Cli
from tests.server.serving import serving


@pytest.fixture
def cli(monkeypatch: Any, capfdbinary: Any) -> Cli:
    return Cli(monkeypatch, capfdbinary)


class Harmful:
    """An object whose pickle makes a file when it is read."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def __reduce__(self) -> Any:
        return Path.touch, (self.path,)


def diskcache(directory: Path, rows: list[tuple[Any, ...]]) -> Path:
    """A cache as diskcache 5 has it: (key, raw, expire_time, mode, filename, value)."""
    directory.mkdir(parents=True)
    with closing(sqlite3.connect(directory / "cache.db")) as database, database:
        database.execute(
            "CREATE TABLE Cache (rowid INTEGER PRIMARY KEY, key BLOB, raw INTEGER, store_time REAL,"
            " expire_time REAL, access_time REAL, access_count INTEGER DEFAULT 0, tag BLOB,"
            " size INTEGER DEFAULT 0, mode INTEGER DEFAULT 0, filename TEXT, value BLOB)"
        )
        database.executemany(
            "INSERT INTO Cache (key, raw, expire_time, mode, filename, value)"
            " VALUES (?, ?, ?, ?, ?, ?)",
            rows,
        )
    return directory


def contents(directory: Path) -> dict[bytes, bytes]:
    with marram.open(directory, create=False) as db:
        return dict(db.scan())


def test_tags_become_index_keys_or_are_reported_as_left_out(cli, tmp_path):
    rows = [(key, 1, time.time() + 1000, 1, None, "v") for key in ("a", "b", "c")]
    cache = diskcache(tmp_path / "cache", rows)
    with closing(sqlite3.connect(cache / "cache.db")) as database, database:
        database.executemany("UPDATE Cache SET tag = ? WHERE key = ?", [("red", "a"), (7, "b")])
    assert "without 2 tags: see --tags" in cli("migrate", cache, "--dir", tmp_path / "one").text
    done = cli("migrate", cache, "--dir", tmp_path / "two", "--tags", "tags/", "--prefix", "p/")
    assert "3 keys of diskcache copied, 12 bytes, 2 tags" in done.text
    with marram.open(tmp_path / "two") as db:
        assert dict(db.scan(b"tags/")) == {b"tags/red/p/a": b"p/a", b"tags/7/p/b": b"p/b"}
        assert db.ttl(b"tags/7/p/b") > 0


def test_a_prefix_may_have_the_form_that_scan_prints(cli, tmp_path):
    cache = diskcache(tmp_path / "cache", [("a", 1, None, 1, None, "v")])
    with closing(sqlite3.connect(cache / "cache.db")) as database, database:
        database.execute("UPDATE Cache SET tag = 'red'")
    cli("migrate", cache, "--dir", tmp_path / "d", "--tags", r'"t\x00"', "--prefix", '"p q/"')
    assert contents(tmp_path / "d") == {b"p q/a": b"v", b"t\0red/p q/a": b"p q/a"}


def test_an_entry_whose_file_is_missing_is_reported(cli, tmp_path):
    rows = [("small", 1, None, 1, None, "v"), ("large", 1, None, 2, "lost.val", None)]
    done = cli("migrate", diskcache(tmp_path / "cache", rows), "--dir", tmp_path / "d")
    assert done.code == 1
    assert "1 whose file is missing (large)" in done.error


def test_a_diskcache_comes_with_its_files_and_deadlines(cli, tmp_path):
    now = time.time()
    cache = diskcache(
        tmp_path / "cache" / "000",
        [
            (b"\xff", 1, None, 1, None, b"\0"),
            ("text", 1, now + 1000, 1, None, "é"),
            (7, 1, None, 1, None, 3.5),
            ("gone", 1, now - 5, 1, None, "x"),
            ("large", 1, None, 2, "a.val", None),
            ("long", 1, None, 3, "b.val", None),
            (pickle.dumps(("a", 1)), 0, None, 1, None, "x"),
            ("object", 1, None, 4, None, pickle.dumps([1])),
        ],
    )
    (cache / "a.val").write_bytes(b"x" * 50_000)
    (cache / "b.val").write_text("é" * 50_000)
    done = cli("migrate", tmp_path / "cache", "--dir", tmp_path / "d", "--json")
    report = json.loads(done.out)
    assert (done.code, report["ok"], report["source"]) == (1, False, "diskcache")
    assert (report["copied"], report["expired"]) == (5, 1)
    assert {reason: left["keys"] for reason, left in report["left"].items()} == {
        "with a pickled key": 1,
        "pickled, see --allow-pickle": 1,
    }
    assert contents(tmp_path / "d") == {
        b"\xff": b"\0",
        b"text": "é".encode(),
        b"7": b"3.5",
        b"large": b"x" * 50_000,
        b"long": ("é" * 50_000).encode(),
    }
    with marram.open(tmp_path / "d") as db:
        assert 900 < db.ttl(b"text") <= 1000
    diskcache(tmp_path / "bad", [("x", 1, None, 2, "../cache/000/a.val", None)])
    assert b"outside of it" in cli("migrate", tmp_path / "bad", "--dir", tmp_path / "d").err


def test_what_jsondisk_has_packed_is_unpacked(cli, tmp_path):
    def packed(value: Any) -> bytes:
        return zlib.compress(json.dumps(value).encode(), 1)

    cache = diskcache(
        tmp_path / "cache",
        [
            (packed("user"), 1, None, 1, None, packed({"name": "é", "tags": [1, None]})),
            (packed("text"), 1, None, 1, None, packed("é")),
            (packed(7), 1, None, 1, None, packed(3.5)),
            (packed(["a", 1]), 1, None, 2, "large.val", None),
            (packed("file"), 1, None, 2, "given.val", None),
            ("queue-500000000000000", 1, None, 1, None, packed(True)),
            (packed("\ud800"), 1, None, 1, None, packed(0)),
        ],
    )
    (cache / "large.val").write_bytes(packed("x" * 50_000))
    (cache / "given.val").write_bytes(b"\x89PNG")
    done = cli("migrate", cache, "--dir", tmp_path / "plain")
    assert done.err == b"Error: 1 key skipped: 1 with a key that is not text (\\ud800)\n"
    assert contents(tmp_path / "plain") == {
        b"user": '{"name":"é","tags":[1,null]}'.encode(),
        b"text": "é".encode(),
        b"7": b"3.5",
        b'["a",1]': b"x" * 50_000,
        b"file": b"\x89PNG",
        b"queue-500000000000000": b"true",
    }
    cli("migrate", cache, "--dir", tmp_path / "json", "--value", "json")
    with marram.open(tmp_path / "json") as db:
        assert db.typed(str, "json")["text"] == "é"


def test_bytes_that_a_program_has_packed_itself_stay_so(cli, tmp_path):
    value = zlib.compress(b"{}")
    cache = diskcache(tmp_path / "cache", [("a", 1, None, 1, None, value)])
    cli("migrate", cache, "--dir", tmp_path / "d")
    assert contents(tmp_path / "d") == {b"a": value}


def test_pickles_are_read_if_asked_for_and_run_no_code(cli, tmp_path):
    trap = tmp_path / "trap"
    source = tmp_path / "old.sqlite"
    values = {"a": {"n": [1, None]}, "b": "text", "bad": Harmful(trap)}
    with closing(sqlite3.connect(source)) as database, database:
        database.execute('CREATE TABLE "unnamed" (key TEXT PRIMARY KEY, value BLOB)')
        rows = [(key, pickle.dumps(value)) for key, value in values.items()]
        database.executemany("INSERT INTO unnamed VALUES (?, ?)", rows)
    assert cli("migrate", source, "--dir", tmp_path / "d", "--allow-pickle").code == 2
    done = cli("migrate", source, "--dir", tmp_path / "d")
    assert (done.code, contents(tmp_path / "d")) == (1, {})
    assert b"3 pickled, see --allow-pickle (a, b, bad)" in done.err
    with serving(tmp_path / "server") as running:
        there = ":".join(map(str, running.address()))
        options = ("--allow-pickle", "--value", "json", "--prefix", "old/")
        done = cli("migrate", source, "--connect", there, *options)
        assert done.code == 1
        assert b"1 no plain data, it needs pathlib.Path.touch (bad)" in done.err
        with marram.connect(f"marram://{there}") as db:
            assert dict(db.typed(str, "json", prefix="old/")) == {
                "a": {"n": [1, None]},
                "b": "text",
            }
    assert not trap.exists()


def test_of_several_tables_one_is_chosen(cli, tmp_path):
    # Once: all were copied, and each replaced the keys of the one before.
    source = tmp_path / "app.sqlite"
    with closing(sqlite3.connect(source)) as database, database:
        for table in ("users", "orders"):
            database.execute(f"CREATE TABLE {table} (key TEXT PRIMARY KEY, value BLOB)")
            database.execute(f"INSERT INTO {table} VALUES ('0', ?)", [table])
    done = cli("migrate", source, "--dir", tmp_path / "d")
    assert done.code == 1
    assert b"has the tables users, orders: choose one with --table" in done.err
    for table in ("users", "orders"):
        options = ("--table", table, "--prefix", f"{table}/")
        assert cli("migrate", source, "--dir", tmp_path / "d", *options).code == 0
    assert contents(tmp_path / "d") == {b"users/0": b"users", b"orders/0": b"orders"}


def test_a_shelf_and_a_dbm_are_told_apart_by_their_values(cli, tmp_path):
    with closing(dbm.dumb.open(str(tmp_path / "plain"), "n")) as plain:
        plain[b"k"] = b"\x80 no pickle"
    assert cli.ok("migrate", tmp_path / "plain", "--dir", tmp_path / "d") == (
        "OK (1 key of dbm copied, 12 bytes)\n"
    )
    with closing(shelve.Shelf(dbm.dumb.open(str(tmp_path / "shelf"), "n"))) as shelf:  # type: ignore[arg-type]
        shelf["s"] = (1, "two")
    place = ("--dir", tmp_path / "d", "--allow-pickle", "--value", "json")
    cli.ok("migrate", tmp_path / "shelf", *place)
    assert contents(tmp_path / "d") == {b"k": b"\x80 no pickle", b"s": b'[1,"two"]'}
    assert b"is not a store of diskcache" in cli("migrate", tmp_path / "none", *place).err


def test_a_value_that_json_cannot_store_is_skipped_with_a_remedy_that_works(cli, tmp_path):
    with shelve.Shelf(dbm.dumb.open(str(tmp_path / "shelf"), "c")) as shelf:
        shelf["a"] = {1, 2}
    command = ("migrate", tmp_path / "shelf", "--dir", tmp_path / "d", "--allow-pickle", "--value")
    error = cli(*command, "json").error
    assert "1 with a value of type set that --value cannot store (a); --value plain" in error
    cli.ok(*command, "plain")
    with marram.open(tmp_path / "d") as db:
        assert db.typed(str, "plain")["a"] == {1, 2}


def test_keys_that_become_the_same_bytes_are_reported(cli, tmp_path):
    rows = [(key, 1, None, 1, None, repr(key)) for key in (1, "1", b"1", "t/red/a", "a")]
    cache = diskcache(tmp_path / "cache", rows)
    with closing(sqlite3.connect(cache / "cache.db")) as database, database:
        database.execute("UPDATE Cache SET tag = 'red' WHERE key = 'a'")
    done = cli("migrate", cache, "--dir", tmp_path / "d", "--tags", "t/")
    assert done.code == 1 and done.text.startswith("2 keys")
    assert "2 with the same bytes as another key (1, 1), 1 whose tag's key is taken" in done.error
    assert contents(tmp_path / "d") == {b"1": b"1", b"t/red/a": b"'t/red/a'"}


def test_with_allow_pickle_no_value_of_a_shelf_is_stored_as_its_bytes(cli, tmp_path):
    with closing(dbm.dumb.open(str(tmp_path / "shelf"), "n")) as shelf:
        for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
            shelf[f"{protocol}"] = pickle.dumps([1], protocol)
        shelf["cut"], shelf["empty"] = pickle.dumps([1])[:-1], b""
    options = ("--allow-pickle", "--value", "auto", "--json")
    done = cli("migrate", tmp_path / "shelf", "--dir", tmp_path / "d", *options)
    assert (done.code, sum(it["keys"] for it in json.loads(done.out)["left"].values())) == (1, 2)
    with marram.open(tmp_path / "d") as db:
        assert list(db.typed(str, "auto").values()) == [[1]] * (pickle.HIGHEST_PROTOCOL + 1)


def test_the_values_that_a_cut_file_lacks_are_reported(cli, tmp_path):
    with closing(dbm.dumb.open(str(tmp_path / "old"), "n")) as old:
        old.update(whole="1", cut="22", lost="3")
    os.truncate(tmp_path / "old.dat", 513)
    done = cli("migrate", tmp_path / "old", "--dir", tmp_path / "d")
    assert done.code == 1 and "2 whose file is cut short (cut, lost)" in done.error
    assert contents(tmp_path / "d") == {b"whole": b"1"}
