"""A key expires by the server's clock, and not by a commit. No caller gets a mixture of states."""

from __future__ import annotations

import pytest

import marram
from tests.api.client.faces import driver_of
from tests.foreign.test_postgres import db, schema, sql, url  # noqa: F401
from tests.polling import until

# ruff: noqa: F811 - the fixtures are imported


def expire_now(sql):
    """Make all keys that have a ttl expire after the present moment, and wait for that."""
    now = "(extract(epoch FROM clock_timestamp()) * 1000)::bigint"
    sql.execute(f"UPDATE marram_keys SET deadline_ms = {now} + 1 WHERE deadline_ms > 0")
    until(lambda: not sql.execute(f"SELECT FROM marram_keys WHERE deadline_ms > {now}").rowcount)


def test_a_snapshot_keeps_the_keys_that_expire_after_it_has_begun(db, sql):
    pairs = {b"left": b"1", b"replaced": b"2"}
    db.put_many(pairs, ttl=3600)
    with db.snapshot() as before, db.transaction() as t:
        expire_now(sql)
        with db.batch() as beside:
            beside.put(b"replaced", b"3")
        for reader in before, t:
            assert [*map(reader.get, pairs)] == [*pairs.values()]
            assert dict(reader.scan()) == pairs
        assert before._reader.count(b"a", b"z") == 2
        assert type(before.position) is type(db.position) is marram.Position
    assert dict(db.scan()) == {b"replaced": b"3"}


def test_keep_ttl_does_not_make_a_key_permanent_that_expires_during_its_transaction(db, sql):
    db.put(b"k", b"old", ttl=3600)
    t = db.transaction()
    t.put(b"k", b"new", keep_ttl=True)
    expire_now(sql)
    with pytest.raises(marram.Conflict):
        t.commit()


@pytest.mark.parametrize("has_waited", [False, True])
def test_a_renewal_that_becomes_visible_late_gives_a_lock_no_second_holder(
    db, url, monkeypatch, has_waited
):
    """A renewal that stalls after its check revives an entry that readers have seen expired."""
    with db.lock("l") as held, marram.connect(url) as other:
        owner, commit = db[held.key], driver_of(other).commit
        revivals = [lambda: db.put(held.key, owner, ttl=30)]

        async def commit_after_the_renewal(changes):
            if revivals and held.key not in db:
                revivals.pop()()
            count = await commit(changes)
            if revivals:
                db.delete(held.key)
            return count

        if not has_waited:
            db.delete(held.key)
        monkeypatch.setattr(driver_of(other), "commit", commit_after_the_renewal)
        assert not other.lock("l").acquire(timeout=0.5 * has_waited)
