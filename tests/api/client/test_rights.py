"""Each row of rules in docs/access.md is enough for what it names, together with the first row.

The faces RemoteDB and GroupsDB (faces.py) run the handles' other tests with all those rows.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

import marram
from marram.api.client.refusals import check_modifier
from marram.api.locks import aio_lock
from marram.foundation.protocol.replies import OK, ErrorReply, Reply
from tests.api.client.faces import documented_rules, url_of_user
from tests.api.client.spread import two_groups
from tests.server.serving import serving


def data(db: marram.RemoteDB) -> None:
    db.ping()
    assert db.increment(b"count", ttl=60) == 1
    assert db.hash(b"hash").setdefault(b"a", b"1") == db.hash(b"hash").pop(b"a") == b"1"
    db.sorted_set(b"scores")[b"a"] = 1
    assert db.sorted_set(b"scores").pop(b"a") == 1
    with db.transaction() as transaction:
        transaction.put(b"k", transaction.get(b"count"))
    assert next(db.watch(b"k", snapshot=True)).kind == "delete_range"
    with db.lock("lock"):
        db.queue("jobs").put("job")
    assert db.memoize()(abs)(-1) == 1


def levels(db: marram.RemoteDB) -> None:
    db.sync()
    assert db.get(b"k", at_least=db.position) == b"1"
    with pytest.raises(marram.NoReplicas):
        db.put(b"k", b"2", acks=1)


def upkeep(db: marram.RemoteDB) -> None:
    db.checkpoint()
    db.compact()
    db.verify()
    db.backup("copy")


def roles(db: marram.RemoteDB) -> None:
    db.promote()


CALLS: dict[str, Callable[[marram.RemoteDB], object]] = {
    "keys,": data,
    "a keyspace": lambda db: db.keyspace(1).get(b"k"),
    "`acks=`": levels,
    "`stats()`": lambda db: db.stats(),
    "`checkpoint()`": upkeep,
    "`promote()`": roles,
    "`clear()`": lambda db: db.clear(),
}


def test_each_documented_row_of_rules_is_enough(tmp_path: Path) -> None:
    rows = documented_rules()
    first = next(iter(rows.values()))
    with serving(tmp_path, durability="none", backup_dir=str(tmp_path / "backups")) as running:
        own = ["resetkeys", "~count", "~hash", "~scores", "~k*", "~marram-*"]
        with marram.connect(url_of_user(running, first, own)) as db:
            data(db)
        with running.connect() as admin:
            admin.ask(b"FLUSHALL")
        for (purpose, rules), (start, call) in zip(rows.items(), CALLS.items(), strict=True):
            assert purpose.startswith(start)
            with marram.connect(url_of_user(running, first, rules)) as db:
                call(db)


@pytest.mark.parametrize("lacking", ["acks", "multi"])
def test_a_write_behind_a_refused_command_does_not_run(tmp_path: Path, lacking: str) -> None:
    def write(db: marram.RemoteDB) -> None:
        if lacking == "acks":
            db.put(b"k", b"1", acks=1)
        else:
            db.hash(b"k").setdefault(b"a", b"1")

    with serving(tmp_path, durability="none") as running:
        with marram.connect(url_of_user(running, ["+@all", "-@write", f"-{lacking}"])) as db:
            with pytest.raises(marram.ServerError, match="NOPERM"):
                db.put(b"k", b"1", acks=1)
            assert running.server.store.last == 1  # the user
        with marram.connect(url_of_user(running, ["+@all", "-client", f"-{lacking}"])) as db:
            with pytest.raises(marram.ServerError, match=f"NOPERM.*'{lacking}'"):
                write(db)
            assert b"k" not in db
            db.put(b"k", b"2")


@pytest.mark.parametrize("later", [[OK], [1, ErrorReply("ERR EXEC without MULTI")]])
def test_a_write_that_an_older_server_has_run_anyway_is_in_doubt(later: list[Reply]) -> None:
    with pytest.raises(marram.OutcomeUnknown, match="NOPERM"):
        check_modifier([ErrorReply("NOPERM no"), *later], writes=True)


def test_a_user_needs_only_the_keys_of_its_own_locks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(aio_lock, "is_sweep_due", lambda: True)
    rules = [*next(iter(documented_rules().values())), "resetkeys", "~marram-locks/{mine}*"]
    with (
        serving(tmp_path, durability="none") as running,
        marram.connect(url_of_user(running, rules)) as db,
    ):
        with db.lock("mine") as held:
            first = held.token
        with db.lock("mine") as held:
            assert held.token > first
        with pytest.raises(marram.ServerError, match="NOPERM"):
            db.lock("theirs").acquire()


def test_once_names_the_rule_that_its_user_lacks(tmp_path: Path) -> None:
    rules = [*next(iter(documented_rules().values())), "resetkeys", "~shop/*"]
    with serving(tmp_path, durability="none") as running:
        with (
            marram.connect(url_of_user(running, rules)) as db,
            pytest.raises(marram.ServerError, match=r"^NOPERM.*~marram-once/\*"),
        ):
            db.run(lambda _: 1, once="1")
        with marram.connect(url_of_user(running, [*rules, "~marram-once/*"])) as db:
            assert db.run(lambda _: 1, once="1") == 1


def test_a_user_needs_no_rules_for_shards(tmp_path: Path) -> None:
    with two_groups(tmp_path) as (first, second):
        url_of_user(second, ["+@all", "-cluster"])
        with marram.connect(url_of_user(first, ["+@all", "-cluster"])) as db:
            db.put_many({b"{a}": b"1", b"{b}": b"2"})
            assert list(db.scan()) == [(b"{a}", b"1"), (b"{b}", b"2")]


@pytest.mark.parametrize("lacking", ["-cluster", "-cluster|slots", "-cluster|myid"])
def test_a_call_that_lacks_the_rules_for_shards_names_them(
    tmp_path: Path, lacking: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # A server of 0.10.0 still requires these rules.
    monkeypatch.setattr("marram.server.node.pipeline._ROUTING", ())
    with two_groups(tmp_path) as (first, second):
        url_of_user(second, ["+@all", lacking])
        with marram.connect(url_of_user(first, ["+@all", lacking])) as db:
            db.put(b"{a}", b"1")
            for call in (
                lambda: db.get(b"{b}"),
                lambda: db.get_many([b"{a}", b"{b}"]),
                lambda: db.run(lambda transaction: transaction.put(b"{b}", b"1")),
                db.count,
            ):
                with pytest.raises(marram.Error, match=r"NOPERM.*give the user the rules"):
                    call()
            assert db.get(b"{a}") == b"1"
