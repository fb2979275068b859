"""Removing fields of hashes that are past their deadlines (store/expiry.py)."""

from __future__ import annotations

import pytest

import marram
from marram.foundation.options import ENGINES
from marram.server.control.table import lookup
from marram.storage.store.expiry import PAID_KEYS
from tests.simulated.disk import MemoryEnv


def run(db: marram.DB, line: str) -> None:
    """A writing command that has no method yet."""
    args = line.encode().split()
    command = lookup(args[0])
    assert command is not None
    with db.store.lock:
        reader = db.store.reader(0)
        reader.begin(db.store.now_ms())
        db.store.write(command.run(reader, args))


@pytest.mark.parametrize("engine", ENGINES)
@pytest.mark.parametrize("checkpoint", [False, True])
def test_deadlines_of_fields_outlive_a_restart(engine: str, checkpoint: bool) -> None:
    env = MemoryEnv()
    with marram.open("data", env=env, engine=engine) as db:
        db.hash(b"h").update({b"a": b"1", b"b": b"2"})
        run(db, "HPEXPIRE h 500 FIELDS 1 a")
        if checkpoint:
            db.checkpoint()
    with marram.open("data", env=env, engine=engine) as db:
        h = db.hash(b"h")
        assert dict(h) == {b"a": b"1", b"b": b"2"}
        env.advance(500)
        last = db.store.last
        assert dict(h) == {b"b": b"2"}
        assert db.store.last == last + 1, "whoever finds it removes it"
        assert dict(h) == {b"b": b"2"}
        assert db.store.last == last + 1


@pytest.mark.parametrize("engine", ENGINES)
def test_a_field_seen_as_expired_stays_expired_when_the_clock_steps_back(engine: str) -> None:
    env = MemoryEnv()
    start = env.wall_ms()
    fields = {b"%d" % number: b"v" for number in range(3 * PAID_KEYS)}
    with marram.open("data", env=env, engine=engine) as db:
        db.hash(b"h").update({**fields, b"stays": b"v"})
        run(db, f"HPEXPIRE h 500 FIELDS {len(fields)} " + b" ".join(fields).decode())
        env.advance(500)
        assert len(db.hash(b"h")) == 1
        disk = env.crash_clone(0.0, 1)
    disk.set_wall_ms(start)
    with marram.open("data", env=disk, engine=engine) as db:
        assert len(db.store.engine.spaces[0].get(b"h").value) > 100, "not all were removed"
        assert dict(db.hash(b"h")) == {b"stays": b"v"}


@pytest.mark.parametrize("engine", ENGINES)
def test_checkpoints_and_new_deadlines_remove_expired_fields_that_are_not_read(
    engine: str,
) -> None:
    env = MemoryEnv()
    with marram.open("data", env=env, engine=engine) as db:
        for number in range(4 * PAID_KEYS):
            run(db, f"HSETEX h PX 1 FIELDS 1 {number} v")
            env.advance(10)
        assert db.store.expiry.field_count > 2 * PAID_KEYS
        env.advance(1000)
        db.checkpoint()
        assert db.store.expiry.field_count == 4 * PAID_KEYS
        assert b"h" not in db, "the last one took it along"


@pytest.mark.parametrize("engine", ENGINES)
def test_removed_fields_leave_the_expiry_queue(engine: str) -> None:
    with marram.open("data", env=MemoryEnv(), engine=engine) as db:
        for line in ("DEL h", "HDEL h a", "HPERSIST h FIELDS 1 a", "RENAME h i"):
            run(db, "HSETEX h EX 1000000 FIELDS 1 a v")
            run(db, line)
        run(db, "DEL i")
        space = db.store.engine.spaces[0]
        hashes = space.hashes if engine == "memory" else db.store.engine.map.hashes[0]
        assert not hashes._due.count


@pytest.mark.parametrize("engine", ENGINES)
def test_a_hash_of_any_size_is_deleted_with_its_last_field(engine: str) -> None:
    env = MemoryEnv()
    fields = " ".join(map(str, range(3 * PAID_KEYS)))
    with marram.open("data", env=env, engine=engine) as db:
        run(db, f"HSETEX h PX 500 FIELDS {3 * PAID_KEYS} " + fields.replace(" ", " v ") + " v")
        run(db, "EXPIRE h 100")
        env.advance(500)
        assert len(db.hash(b"h")) == 0
        assert b"h" not in db
        assert db.store.expiry.field_count == 3 * PAID_KEYS
        db.hash(b"h")[b"new"] = b"v"
        assert db.ttl(b"h") is None, "it is another key"


def test_keys_that_expired_in_tables_do_not_block_the_expiry_of_fields() -> None:
    env = MemoryEnv()
    with marram.open("data", env=env, engine="lsm") as db:
        for key in range(4):
            run(db, f"HSETEX {key} PX 100 FIELDS 1 a v")
            run(db, f"PEXPIRE {key} 100")
        run(db, "HSETEX h PX 900 FIELDS 1 a v")
        db.checkpoint()
        env.advance(2000)
        assert [db.store.expire_due(2) for _ in range(4)] == [2, 2, 1, 0]
        assert db.store.expiry.field_count == 1


@pytest.mark.parametrize("first", ["write", "checkpoint"])
def test_a_damaged_hash_with_expired_fields_fails_only_its_own_readers(first: str) -> None:
    env = MemoryEnv()
    with marram.open("/data", env=env, engine="lsm") as db:
        run(db, "HSETEX h PX 100 FIELDS 1 a damaged")
        db.checkpoint()
        (table,) = (f"/data/tables/{name}" for name in env.list_dir("/data/tables"))
        env.mutate(table, env.contents(table).index(b"damaged"), b"?")
        env.advance(200)
        if first == "checkpoint":
            db.checkpoint()
        for number in range(PAID_KEYS):
            db.put(b"%d" % number, b"", ttl=1)
        env.advance(2000)
        db.checkpoint()
        assert db.store.expiry.count == PAID_KEYS
        with pytest.raises(marram.Corruption):
            db.hash(b"h").get(b"a")
