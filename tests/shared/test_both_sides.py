"""A shared store does the same alone and at an owner, and when it is opened again or upgraded."""

from __future__ import annotations

import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import marram
from marram.foundation.env.layout import MEMBER
from marram.shared import connect
from marram.shared.backup_plans import asked_plan
from tests.api.client.faces import open_shared, visit
from tests.machine import not_on_windows
from tests.shared.crowd import owners
from tests.shared.test_moves import program, shared
from tests.shared.test_processes import PATIENCE_S, owner_of, until
from tests.shared.test_removed import empty

pytestmark = pytest.mark.slow

removes_open_files = not_on_windows("the files of an open store cannot be removed")


def flat(figures, path=()):
    found = {}
    for name, value in figures.items():
        found |= flat(value, (*path, name)) if isinstance(value, dict) else {(*path, name): value}
    return found


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_an_owner_has_the_same_figures_and_the_same_refusal(data, engine):
    def look():
        with pytest.raises(marram.StoreFull, match="max_bytes is 1048576"):
            db.put(b"large", bytes(2 << 20))
        return flat(db.stats())

    with shared(data, engine=engine, max_bytes=1 << 20, eviction="lru") as db:
        db.put(b"k", b"v")
        alone = look()
        with visit(data):
            owned = look()
    assert alone.keys() <= owned.keys()
    assert owned["directory",] == alone["directory",]
    assert owned["eviction", "bounded_bytes"] > 0


def wait_given_up(db):
    until(lambda: not db._sharing.is_alone)


@removes_open_files
def test_an_emptied_directory_is_restored_for_a_handle_that_is_open(data, tmp_path):
    (tmp_path / "bucket").mkdir()
    options = dict.fromkeys(["backup_to", "restore_from"], str(tmp_path / "bucket"))
    with shared(data, **options) as db:
        db[b"order"] = b"paid"
    with shared(data, **options) as db, pickle.loads(pickle.dumps(db)) as unpickled:
        for each in (db, unpickled):
            owner = owner_of(data)
            empty(data)
            until(lambda: owner not in owners(str(data)))  # noqa: B023
            assert each[b"order"] == b"paid"
            assert asked_plan(str(data)).url == db.stats()["backup"]["url"]
        db[b"later"] = b"too"
    until(lambda: not owners(str(data)))
    empty(data)
    with shared(data, **options) as db:
        assert list(db) == [b"later", b"order"]


@removes_open_files
def test_a_handle_refuses_a_directory_that_open_would_refuse(data):
    marram.open(data).close()
    with shared(data, create=False) as db:
        empty(data)
        wait_given_up(db)
        with pytest.raises(marram.NotAStore):
            db.get(b"k")
        marram.open(data).close()
        (data / MEMBER).touch()
        with pytest.raises(marram.InvalidArgument, match="marram serve"):
            db.get(b"k")


def test_an_owner_is_replaced_only_after_its_clients_scans(tmp_path, monkeypatch):
    data, looks = tmp_path / "data", []
    look = connect.OwnerConnector._has_open_snapshots
    with open_shared(tmp_path) as older, ThreadPoolExecutor() as threads:
        older.put_many({b"a": b"", b"b": b""})
        first, chunks = owner_of(data), older.scan_chunks(chunk=1)
        monkeypatch.setattr(connect, "__version__", "99.0.0")
        monkeypatch.setattr(connect, "SNAPSHOTS_S", PATIENCE_S)
        monkeypatch.setattr(
            connect.OwnerConnector,
            "_has_open_snapshots",
            lambda self: looks.append(look(self)) or looks[-1],
        )
        next(chunks)
        newer = threads.submit(shared, data)
        until(lambda: len(looks) >= 2)
        assert list(chunks) == [[(b"b", b"")]]
        with newer.result(PATIENCE_S):
            assert owner_of(data) != first


def test_an_upgrade_waits_for_the_transaction_of_a_program_that_was_alone(data, monkeypatch):
    code = """
with db.transaction(exclusive=True) as transaction:
    print(flush=True)
    sys.stdin.readline()
    transaction.put(b"k", b"committed")
sys.stdin.readline()
"""
    with program(data, code) as older, ThreadPoolExecutor() as threads:
        monkeypatch.setattr(connect, "__version__", "99.0.0")
        monkeypatch.setattr(connect, "SNAPSHOTS_S", PATIENCE_S)
        newer = threads.submit(shared, data)
        until(lambda: owner_of(data) not in (0, older.pid))
        with pytest.raises(TimeoutError):
            newer.result(1)
        print(file=older.stdin, flush=True)
        with newer.result(PATIENCE_S) as db:
            assert db[b"k"] == b"committed"


def test_a_snapshot_that_stays_open_does_not_hold_an_upgrade_up(tmp_path, monkeypatch, caplog):
    with open_shared(tmp_path) as older, older.snapshot() as snapshot:
        monkeypatch.setattr(connect, "__version__", "99.0.0")
        monkeypatch.setattr(connect, "SNAPSHOTS_S", 0.05)
        shared(tmp_path / "data").close()
        assert "open snapshots or transactions; they will fail" in caplog.text
        with pytest.raises(marram.ConnectionLost):
            snapshot.get(b"k")
