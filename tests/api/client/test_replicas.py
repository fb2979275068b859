"""What clients ask of replicas: acks, at_least, promote; over all faces."""

from __future__ import annotations

import asyncio
import operator
import re
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client import calls, refresh, tcp
from marram.api.client.ack_levels import acked, checked_acks, reached
from marram.api.client.aio_server import AsyncServerDB
from marram.api.client.leader import Route
from marram.api.client.router import Router
from marram.api.client.run_sync import Timeouts
from marram.api.client.shards import Shards
from marram.api.client.target import Fallback
from marram.api.typed.methods import GAPS_MAX
from marram.foundation.protocol.replies import OK
from marram.lab.prove.relay import Relay
from marram.server.node.clients import Clients
from tests.api.client.faces import Blocking, LoopThread, awaited
from tests.polling import until
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, Client, GatedEnv, Running, serving

Pair = tuple[Running, Running, GatedEnv]


@pytest.fixture
def pair(tmp_path: Path) -> Iterator[Pair]:
    """A primary and its replica, whose disk can be made to wait; both have k = v."""
    env = GatedEnv()
    with serving(tmp_path / "p", frame_port=0) as primary:
        upstream = "{}:{}".format(*primary.address("frame"))
        with (
            primary.connect() as client,
            serving(tmp_path / "r", env, frame_port=0, replica_of=upstream) as replica,
        ):
            client.ask(b"SET", b"k", b"v")
            assert client.ask(b"WAITAOF", b"1", b"1", b"20000") == [1, 1]
            yield primary, replica, env
            env.open_gate()


def url(running: Running) -> str:
    return "marram://{}:{}".format(*running.address())


def test_a_write_with_acks_returns_once_the_replica_has_it(pair: Pair) -> None:
    primary, replica, _ = pair
    with marram.connect(url(primary)) as db, marram.connect(url(replica)) as reader:
        wanted = marram.Acks(1, timeout=DEADLINE_S)
        db.put(b"a", b"1", acks=wanted)
        db.put(b"b", b"2", ttl=1000.0, acks=1)
        db.put_many({b"c": b"3"}, acks=1)
        db.put_many({b"d": b"4"}, ttl=1000.0, acks=1)
        assert db.compare_and_set(b"a", b"1", b"one", acks=1)
        assert not db.compare_and_set(b"a", b"1", b"one", acks=1)
        assert db.delete(b"c", acks=1)
        assert not db.delete(b"c", acks=1)
        with db.batch(acks=1) as batch:
            batch.put(b"e", b"5")
            batch.delete_range(b"x", b"y")
        with db.transaction(acks=1) as transaction:
            transaction.put(b"f", transaction.get(b"e"))
        found = dict(reader.scan(at_least=db.position))
        assert found == {b"k": b"v", b"a": b"one", b"b": b"2", b"d": b"4", b"e": b"5", b"f": b"5"}


def test_acks_that_cannot_be_had_are_refused_and_those_that_do_not_come_are_in_doubt(
    pair: Pair,
) -> None:
    primary, _, env = pair
    with marram.connect(url(primary)) as db:
        with pytest.raises(marram.NoReplicas, match="1 of 2 are connected"):
            db.put(b"k", b"w", acks=2)
        assert db.get(b"k") == b"v"
        env.close_gate()
        with pytest.raises(marram.OutcomeUnknown, match="still replicating"):
            db.put(b"k", b"w", acks=marram.Acks(1, timeout=0.1))
        assert db.get(b"k") == b"w", "it is on the primary, and shown from then on"
        env.open_gate()


def test_at_least_reads_what_was_written(pair: Pair) -> None:
    primary, replica, env = pair
    with marram.connect(url(primary)) as db, marram.connect(url(replica)) as reader:
        for number in range(20):
            db.put(b"n", b"%d" % number)
            position = db.position
            assert reader.get(b"n", at_least=position) == b"%d" % number
        db.put(b"n", b"last")
        position = db.position
        assert reader.get_many([b"n", b"x"], at_least=position) == [b"last", None]
        with reader.snapshot(at_least=position) as snapshot:
            assert snapshot[b"n"] == b"last"
            assert snapshot.position >= position
        env.close_gate()
        db.put(b"n", b"later")
    with (
        marram.connect(url(replica), timeout=0.5) as hasty,
        pytest.raises(marram.Behind, match="is still behind position 1-"),
    ):
        hasty.get(b"k", at_least=marram.Position(1, 10_000))


def test_a_write_to_a_replica_names_the_primary(pair: Pair) -> None:
    primary, replica, _ = pair
    at = "{}:{}".format(*primary.address())
    with marram.connect(url(replica)) as db:
        with pytest.raises(marram.NotLeader) as refused:
            db.put(b"k", b"w")
        assert refused.value.address == at


def test_workers_outlast_a_replica_that_has_not_reached_its_primary(tmp_path, caplog) -> None:
    """The old primary of a switchover is such a replica at first."""
    with (
        serving(tmp_path, frame_port=0) as server,
        server.connect() as admin,
        marram.connect(url(server)) as db,
        ThreadPoolExecutor() as pool,
    ):
        jobs, others, done = db.queue("jobs"), db.queue("others"), []
        jobs.put(1)
        others.put(2)
        assert admin.ask(b"REPLICAOF", b"127.0.0.1", b"%d" % free_port()) == OK
        with pytest.raises(marram.NotLeader) as refused:
            db.put(b"k", b"v")
        assert refused.value.address is None

        worker = marram.Worker({jobs: lambda job: done.append(job.value)})
        running = pool.submit(worker.run, until_empty=True, signals=False)
        taking = pool.submit(others.take, DEADLINE_S)
        try:
            until(lambda: all(f"'{name}' waits" in caplog.text for name in ("jobs", "others")))
        finally:
            assert admin.ask(b"REPLICAOF", b"NO", b"ONE") == OK
        running.result(DEADLINE_S)
        assert done == [1]
        assert taking.result(DEADLINE_S).value == 2


@pytest.mark.parametrize("how", ["put", "put_many", "batch", "transaction", "exclusive"])
def test_a_handle_with_several_addresses_finds_the_primary(pair: Pair, how: str) -> None:
    primary, replica, _ = pair
    with marram.connect("{},{}:{}".format(url(replica), *primary.address())) as db:
        if how == "put":
            db.put(b"k", b"w")
        elif how == "put_many":
            db.put_many({b"k": b"w"}, ttl=100)
        elif how == "batch":
            with db.batch() as batch:
                batch.delete_range(b"a", b"b")
                batch.put(b"k", b"w")
        else:
            with db.transaction(exclusive=how == "exclusive") as transaction:
                transaction.put(b"k", b"w")
        assert db.get(b"k") == b"w"


@pytest.mark.parametrize("how", ["put", "transaction"])
def test_tasks_that_are_refused_together_find_the_primary(pair: Pair, how: str) -> None:
    """If each moved on to the next address, two of them would be back at the replica."""
    primary, replica, _ = pair

    async def write(db: Any) -> None:
        if how == "put":
            await db.put(b"k", b"w")
        else:
            await db.run(lambda transaction: transaction.put(b"k", b"w"))

    async def main() -> None:
        async with marram.connect_async("{},{}:{}".format(url(replica), *primary.address())) as db:
            await asyncio.gather(write(db), write(db))
            assert await db.get(b"k") == b"w"

    asyncio.run(main())


def test_a_transaction_does_not_conflict_for_ever_if_no_address_is_the_primarys(pair: Pair) -> None:
    """A lock would run it again without end."""
    primary, replica, _ = pair
    with marram.connect("{},{}:{}".format(url(replica), *replica.address()), timeout=0.3) as db:
        with pytest.raises(marram.NotLeader) as refused:
            db.run(lambda transaction: transaction.put(b"k", b"w"), attempts=3)
        assert refused.value.address == "{}:{}".format(*primary.address())
        with pytest.raises(marram.NotLeader):
            db.lock("any").acquire()


def test_promote_and_follow(pair: Pair) -> None:
    primary, replica, _ = pair
    with marram.connect(url(primary)) as old, marram.connect(url(replica)) as new:
        position = new.promote()
        assert position.epoch > old.position.epoch and position.sequence == 2
        new.put(b"k", b"w")
        old.follow(*replica.address("frame"))
        assert old.get(b"k", at_least=new.position) == b"w"
        with pytest.raises(marram.ReadOnly):
            old.put(b"k", b"x")


def test_a_planned_switchover_loses_no_write(pair: Pair) -> None:
    """These are the steps of docs/replication.md. The handle's last write waits in the pause."""
    primary, replica, _ = pair
    with (
        primary.connect() as old,
        replica.connect() as new,
        marram.connect("{},{}:{}".format(url(primary), *replica.address())) as db,
        ThreadPoolExecutor(1) as pool,
    ):
        db.put(b"before", b"1")
        assert old.ask(b"CLIENT", b"PAUSE", b"600000", b"WRITE") == OK
        writing = pool.submit(db.put, b"during", b"2")
        until(lambda: history_mark(old) == history_mark(new))
        assert new.ask(b"REPLICAOF", b"NO", b"ONE") == OK
        assert old.ask(b"REPLICAOF", *(str(it).encode() for it in replica.address("frame"))) == OK
        assert old.ask(b"CLIENT", b"UNPAUSE") == OK
        writing.result()
        assert new.ask(b"MGET", b"before", b"during") == [b"1", b"2"]


@pytest.mark.parametrize("change", [b"ACL DELUSER app", b"ACL SETUSER app off"])
def test_a_planned_switchover_acknowledges_no_change_of_a_user(pair, monkeypatch, change) -> None:
    """The change would be rolled back, and the user could log in again."""
    primary, replica, _ = pair
    is_held, hold = threading.Event(), Clients.hold
    monkeypatch.setattr(Clients, "hold", lambda *args: (is_held.set(), hold(*args))[1])
    with (
        primary.connect() as old,
        primary.connect() as admin,
        replica.connect() as new,
        ThreadPoolExecutor(1) as pool,
    ):
        assert admin.ask(*b"ACL SETUSER app on >secret".split()) == OK
        assert old.ask(b"CLIENT", b"PAUSE", b"600000", b"WRITE") == OK
        until(lambda: history_mark(old) == history_mark(new))
        assert new.ask(b"REPLICAOF", b"NO", b"ONE") == OK
        changing = pool.submit(admin.ask, *change.split())
        until(lambda: is_held.is_set() or changing.done())
        assert old.ask(b"REPLICAOF", *(str(it).encode() for it in replica.address("frame"))) == OK
        assert old.ask(b"CLIENT", b"UNPAUSE") == OK
        assert "READONLY" in repr(changing.result())


def history_mark(client: Client) -> bytes:
    return re.findall(rb"history_mark:(\S+)", client.ask(b"INFO", b"replication"))[0]


def test_the_asynchronous_client_has_the_same(pair: Pair) -> None:
    primary, replica, env = pair

    async def work() -> None:
        async with (
            marram.connect_async(url(primary)) as db,
            marram.connect_async(url(replica)) as reader,
        ):
            await asyncio.gather(*(db.put(b"%d" % n, b"x", acks=1) for n in range(50)))
            async with db.batch(acks=1) as batch:
                batch.put(b"b", b"1")
            async with db.transaction(acks=1) as transaction:
                transaction.put(b"t", b"2")
            position = await db.position()
            assert await reader.get(b"t", at_least=position) == b"2"
            assert await reader.get_many([b"b"], at_least=position) == [b"1"]
            found = [key async for key, _ in reader.scan(at_least=position)]
            assert len(found) == 53
            env.close_gate()
            await db.put(b"n", b"later")
            ahead = marram.Position(1, 10_000)
            waiting = asyncio.ensure_future(reader.get(b"n", at_least=ahead))
            assert await reader.get(b"b") == b"1", "others go on meanwhile"
            assert not waiting.done()
            waiting.cancel()
            env.open_gate()
            promoted = await reader.promote()
            assert promoted.epoch > 1
            await db.follow(*replica.address("frame"))

    asyncio.run(work())


# -- what is refused before anything is sent -------------------------------------------------------


@pytest.mark.parametrize("acks", [-1, 1001, "1", True, 1.5])
def test_a_number_of_replicas_that_is_none_is_refused(acks: Any) -> None:
    with pytest.raises(marram.InvalidArgument):
        checked_acks(acks)


@pytest.mark.parametrize("timeout_s", [0, -1, float("nan"), 10**7])
def test_a_time_limit_that_is_none_is_refused(timeout_s: float) -> None:
    with pytest.raises(marram.InvalidArgument):
        marram.Acks(1, timeout=timeout_s)


@pytest.mark.parametrize("position", ["1-2", (1,), (1, -2), (1, "2"), (True, 1), (1, 2**63)])
def test_a_position_that_is_none_is_refused(position: Any) -> None:
    with pytest.raises(marram.InvalidArgument, match="at_least must be a Position"):
        reached(calls.get(b"k", None), position, 1.0)


def test_a_leveled_write_is_one_piece_with_its_level() -> None:
    call = acked(calls.put(b"k", b"v", None), marram.Acks(2, on_disk=False, timeout=0.5))
    assert [b" ".join(words) for words in call.commands] == [
        b"ACKS 2 RECEIVED TIMEOUT 500",
        b"SET k v",
    ]
    assert call.writes


def test_the_embedded_store_has_no_replicas_and_says_so(tmp_path: Path) -> None:
    with marram.open(tmp_path / "data") as db:
        for write in (
            lambda: db.put(b"k", b"v", acks=1),
            lambda: db.delete(b"k", acks=1),
            lambda: db.compare_and_set(b"k", None, b"v", acks=1),
            lambda: db.put_many({b"k": b"v"}, acks=1),
            lambda: db.batch(acks=1),
            lambda: db.transaction(acks=1),
        ):
            with pytest.raises(marram.InvalidArgument, match="embedded store has no replicas"):
                write()
        assert len(db) == 0
        db.put(b"k", b"v", acks=0)
        assert db.get(b"k", at_least=db.position) == b"v"
        assert db.get_many([b"k"], at_least=db.position) == [b"v"]
        assert list(db.scan(at_least=db.position)) == [(b"k", b"v")]
        ahead = marram.Position(db.position.epoch, db.position.sequence + 1)
        for read in (
            lambda: db.get(b"k", at_least=ahead),
            lambda: db.get_many([b"k"], at_least=ahead),
            lambda: db.snapshot(at_least=ahead),
            lambda: list(db.scan(at_least=ahead)),
        ):
            with pytest.raises(marram.Behind):
                read()


def test_a_replicas_directory_can_be_read_but_refuses_writes(pair: Pair) -> None:
    _, replica, _ = pair
    directory = replica.server.directory
    replica.stop()
    with marram.open(directory) as db:
        assert db[b"k"] == b"v"
        with pytest.raises(marram.ReadOnly, match="delete its file `role`"):
            db[b"k"] = b"lost"
        db.compact()
    Path(directory, "role").unlink()
    with marram.open(directory) as db:
        assert db.pop(b"k") == b"v"


@pytest.fixture
def stale_first(stale_url: str, monkeypatch: pytest.MonkeyPatch) -> str:
    """stale_url, whose handles begin at the replica, as after an outage or a switchover."""
    monkeypatch.setattr(Fallback, "admits", lambda *_, **__: True)
    monkeypatch.setattr("marram.api.client.shards.RETURN_NS", 10**12)
    return stale_url


@pytest.fixture
def stale_url(pair: Pair) -> str:
    """A URL that names a replica which receives nothing more, and then its primary."""
    primary, replica, _ = pair
    with replica.connect() as client:
        assert client.ask(b"GET", b"k") == b"v"  # a full copy is shown only once it is committed
        assert client.ask(b"REPLICAOF", b"127.0.0.1", b"%d" % free_port()) == OK
    return "{},{}:{}".format(url(replica), *primary.address())


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize("lists", [1, GAPS_MAX + 1])
def test_a_dict_is_cleared_by_what_the_primary_has(pair, stale_first, lists, is_async) -> None:
    async def clear() -> None:
        async with marram.connect_async(stale_first) as db:
            await db.dict("d").clear()

    with marram.connect(url(pair[0])) as primary, marram.connect(stale_first) as db:
        primary.dict("d")["new"] = 1
        for number in range(lists):
            primary.list(b"d/%d" % number).append(b"kept")
        asyncio.run(clear()) if is_async else db.dict("d").clear()
        assert list(primary.dict("d")) == []
        assert len(primary.keys_of("list")) == lists


def test_a_call_that_reads_before_it_writes_reads_at_the_primary(pair, stale_first) -> None:
    def spend(balance: int) -> int:
        assert balance == 1
        return 0

    def call(function: Any) -> Any:
        with marram.connect(stale_first) as db:
            assert db.get(b"h") is None  # the replica answers
            return function(db)

    async def pop() -> int:
        async with marram.connect_async(stale_first) as db:
            return await db.dict("d").pop("b")

    with marram.connect(url(pair[0])) as primary:
        primary.dict("d").update(a=1, b=1, c=1, d=[])
        primary.hash(b"h").update({b"f": b"v", b"g": b"v"})
        primary.set(b"s").update([b"a", b"b", b"c"])
        primary[b"n"] = b"1"
        assert call(lambda db: db.dict("d").pop("a")) == 1
        assert asyncio.run(pop()) == 1
        assert call(lambda db: db.dict("d").update("c", spend, default=0)) == 0
        assert call(lambda db: db.dict("d").edit("d", lambda it: it.append(1))) == [1]
        assert call(lambda db: db.dict("d").popitem()) == ("c", 0)
        assert call(lambda db: db.increment(b"n", create=False)) == 2
        assert call(lambda db: db.hash(b"h").popitem())[1] == b"v"
        call(lambda db: db.hash(b"h").clear())
        call(lambda db: operator.iand(db.set(b"s"), {b"a", b"b"}))
        call(lambda db: operator.ixor(db.set(b"s"), {b"a"}))
        assert (primary.hash(b"h"), primary.set(b"s")) == ({}, {b"b"})
        primary.keyspace(1)[b"k"] = b"v"
        assert call(lambda db: db.keyspace(1).popitem()) == (b"k", b"v")
        assert [primary.memoize()(abs)(number) for number in (1, 2)] == [1, 2]
        assert call(lambda db: db.memoize()(abs).forget(1)) is True
        assert call(lambda db: db.memoize()(abs).forget_all()) == 1


def test_forget_at_a_replica_that_lacks_the_result_is_refused(pair: Pair) -> None:
    with marram.connect(url(pair[1])) as db, pytest.raises(marram.NotLeader):
        db.memoize()(abs).forget(1)


def test_a_dict_that_is_cleared_key_by_key_is_not_taken_for_empty_at_a_replica(
    pair, stale_first, monkeypatch
) -> None:
    monkeypatch.setattr("marram.api.typed.methods.GAPS_MAX", -1)
    with marram.connect(url(pair[0])) as primary, marram.connect(stale_first) as db:
        primary.dict("d")["new"] = 1
        db.dict("d").clear()
        assert list(primary.dict("d")) == []
        db.dict("d").clear()


def test_clear_keeps_collections_if_the_primary_is_lost_while_it_plans(
    pair, stale_first, monkeypatch
) -> None:
    def turn_to_the_replica(*args, **kwargs):
        monkeypatch.undo()
        client.ask(b"CLIENT", b"KILL", b"TYPE", b"normal")
        route.target = replica
        return calls.snapshot_keys(*args, **kwargs)

    with pair[0].connect() as client, marram.connect(stale_first) as db:
        route = db._home.route
        replica = route.target
        db.dict("d")["new"] = 1
        db.list(b"d/list").append(b"kept")
        monkeypatch.setattr(calls, "snapshot_keys", turn_to_the_replica)
        db.dict("d").clear()
        assert client.ask(b"KEYS", b"d/*") == [b"d/list"]


def test_reads_pass_a_clear_that_waits_for_paused_writes(tmp_path) -> None:
    async def main() -> None:
        async with marram.connect_async(f"{url(primary)},127.0.0.1:{free_port()}") as db:
            await db.dict("d").put("k", 1)
            client.ask(b"CLIENT", b"PAUSE", b"600000", b"WRITE")
            clearing = asyncio.create_task(db.dict("d").clear())
            for _ in range(10):
                assert await db.dict("d").get("k") == 1
            client.ask(b"CLIENT", b"UNPAUSE")
            await clearing
            assert await db.count() == 0

    with serving(tmp_path) as primary, primary.connect() as client:
        asyncio.run(main())


@pytest.mark.parametrize("hindrance", [b"CONFIG SET maxmemory 1", b"ACL SETUSER default -commitif"])
def test_the_search_for_the_primary_keeps_no_dict_from_being_cleared(tmp_path, hindrance):
    with (
        serving(tmp_path) as primary,
        primary.connect() as client,
        marram.connect(f"{url(primary)},127.0.0.1:{free_port()}") as db,
    ):
        db.dict("d")["k"] = 1
        assert client.ask(*hindrance.split()) == OK
        db.dict("d").clear()
        assert list(db.dict("d")) == []


@pytest.mark.parametrize("is_async", [False, True])
def test_a_late_refusal_does_not_turn_a_handle_back_to_the_replica(
    stale_first: str, monkeypatch: pytest.MonkeyPatch, is_async: bool
) -> None:
    """Other threads or tasks would then miss their own writes."""
    retry, fail_over, moves = Router.retry, Route.fail_over, []

    async def retry_late(router, call, home, *more):
        """Another call finds the primary between this one's refusal and its retry."""
        monkeypatch.setattr(Router, "retry", retry)
        await router.run(calls.empty_write(), home)
        monkeypatch.setattr(Route, "fail_over", lambda *it: moves.append(it) or fail_over(*it))
        return await retry(router, call, home, *more)

    async def put() -> None:
        async with marram.connect_async(stale_first) as db:
            await db.put(b"new", b"")

    monkeypatch.setattr(Router, "retry", retry_late)
    with marram.connect(stale_first) as db:
        asyncio.run(put()) if is_async else db.put(b"new", b"")
    assert Router.retry is retry and not moves


def test_a_late_failure_to_connect_does_not_turn_a_handle_back_to_the_replica(
    stale_first: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_late(*_: object) -> None:
        """Another call finds the primary while this one connects to the replica."""
        monkeypatch.undo()
        db.put(b"new", b"v")
        raise ConnectionResetError

    # The first snapshot takes the only connection, so the second needs a new one.
    with marram.connect(stale_first) as db, db.snapshot():
        monkeypatch.setattr(tcp, "start_probes", fail_late)
        with db.snapshot() as snapshot:
            assert snapshot.get(b"new") == db.get(b"new") == b"v"


def test_the_search_for_the_primary_delays_no_read_while_writes_wait(tmp_path, monkeypatch):
    waits, hold = threading.Event(), Clients.hold
    monkeypatch.setattr(Clients, "hold", lambda *args: (hold(*args), waits.set())[0])

    async def main(primary: Running) -> None:
        async with marram.connect_async(f"{url(primary)},127.0.0.1:{free_port()}") as db:
            await db.dict("d").put("k", 1)
            async with db.transaction(exclusive=True):
                clearing = asyncio.create_task(db.dict("d").clear())
                assert await asyncio.to_thread(waits.wait, DEADLINE_S)
                assert await db.dict("d").get("k") == 1
            await clearing
            assert await db.dict("d").get("k") is None

    with serving(tmp_path) as primary:
        asyncio.run(main(primary))


@pytest.fixture(params=["threads", "asyncio"])
def connect(request: pytest.FixtureRequest) -> Iterator[Callable[..., Any]]:
    """marram.connect(), or connect_async() behind a blocking face. The handles are closed."""
    with ExitStack() as stack:
        if request.param == "threads":
            yield lambda *args, **options: stack.enter_context(marram.connect(*args, **options))
            return
        loop = LoopThread()
        stack.callback(loop.stop)

        def connect_async(*args: Any, **options: Any) -> Blocking:
            db = Blocking(loop, loop.run(awaited(marram.connect_async(*args, **options))))
            stack.callback(db.close)
            return db

        yield connect_async


def write_in_transaction(db: Any, *, exclusive: bool) -> None:
    with db.transaction(exclusive=exclusive) as transaction:
        transaction.put(b"k", b"w")


WRITES: dict[str, Callable[[Any], object]] = {
    "put": lambda db: db.put(b"k", b"w"),
    "put_many": lambda db: db.put_many({b"k": b"w"}, ttl=1000),
    "transaction": lambda db: write_in_transaction(db, exclusive=False),
    "exclusive": lambda db: write_in_transaction(db, exclusive=True),
}


@pytest.mark.parametrize("how", WRITES)
def test_a_handle_follows_its_only_address_to_the_new_primary(pair, connect, how) -> None:
    """A proxy or a host name is pointed there, and the old primary keeps its connections open."""
    primary, replica, _ = pair
    with Relay(primary.address()[1]) as proxy, primary.connect() as old, replica.connect() as new:
        db = connect(f"marram://127.0.0.1:{proxy.port}")
        with db.snapshot() as before:
            WRITES[how](db)
            until(lambda: history_mark(old) == history_mark(new))
            assert new.ask(b"REPLICAOF", b"NO", b"ONE") == OK
            frame_address = (str(it).encode() for it in replica.address("frame"))
            assert old.ask(b"REPLICAOF", *frame_address) == OK
            proxy.target = replica.address()[1]
            with pytest.raises(marram.NotLeader):
                WRITES[how](db)
            assert new.ask(b"DEL", b"k") == 1
            WRITES[how](db)
            assert new.ask(b"GET", b"k") == b"w"
            assert before.get(b"k") == b"v", "an open snapshot keeps its connection"


def test_refused_writes_break_no_other_call_of_the_handle(pair: Pair) -> None:
    """Each refusal replaces the connection that the tasks share."""
    _, replica, _ = pair

    async def work(db: Any, turns: int) -> None:
        for _ in range(20):
            with pytest.raises(marram.ReadOnly):
                await db.put(b"k", b"w")
            for _ in range(turns):
                await asyncio.sleep(0)
            assert await db.get(b"k") == b"v"
            assert [key async for key, _ in db.scan()] == [b"k"]

    async def main() -> None:
        async with marram.connect_async(url(replica)) as db:
            assert await db.get(b"k", at_least=marram.Position(1, 1)) == b"v"
            await asyncio.gather(*(work(db, turns) for turns in range(8)))

    asyncio.run(main())


def position_of(db: Any) -> marram.Position:
    return db.position() if isinstance(db, Blocking) else db.position


def read_in_snapshot(db: Any, **options: Any) -> bytes:
    with db.snapshot(**options) as snapshot:
        return snapshot.get(b"k")


READS: dict[str, Callable[..., bytes]] = {
    "get": lambda db, **options: db.get(b"k", **options),
    "get_many": lambda db, **options: db.get_many([b"k"], **options)[0],
    "scan": lambda db, **options: dict(db.scan(**options))[b"k"],
    "snapshot": read_in_snapshot,
}


@pytest.mark.parametrize("how", READS)
def test_at_least_holds_if_the_next_request_reaches_another_server(
    pair, stale_first, connect, monkeypatch, how
) -> None:
    """Behind a load balancer, or after a failure, two requests may reach two servers."""
    primary, replica, _ = pair
    send_read = AsyncServerDB._send_read

    async def send_and_turn(db, call, at_least):
        found = await send_read(db, call, at_least)
        client.ask(b"CLIENT", b"KILL", b"TYPE", b"normal")
        route = db._home.route
        route.target = route.at("{}:{}".format(*replica.address()))
        return found

    with primary.connect() as client:
        client.ask(b"SET", b"k", b"new")
        position = marram.Position(*client.ask(b"POSITION"))
        db = connect("{},{}:{}".format(url(primary), *replica.address()))
        monkeypatch.setattr("marram.api.client.ack_levels._WAIT_MS", 1)
        monkeypatch.setattr(AsyncServerDB, "_send_read", send_and_turn)
        if how in ("get", "get_many"):
            assert READS[how](db, at_least=position) == b"new", "it takes one request"
        else:
            with pytest.raises(marram.Behind):
                READS[how](db, at_least=position)


@pytest.mark.parametrize("how", ["put", "transaction"])
def test_the_position_after_a_write_is_never_a_replicas(
    pair, stale_first, connect, monkeypatch, how
) -> None:
    def give_up_at_a_replica(timeouts: Timeouts, error: Exception) -> None:
        if isinstance(error, marram.NotLeader):
            raise error

    primary, replica, _ = pair
    both = "{},{}:{}".format(url(primary), *replica.address())
    writer, reader = connect(both), connect(both)
    if how == "put":
        writer.put(b"k", b"new")
    else:
        with writer.transaction() as transaction:
            transaction.put(b"k", b"new")
    assert position_of(writer) == position_of(reader) == (1, 2)
    primary.stop()
    assert position_of(reader) == (1, 1), "a handle that only reads needs no primary"
    monkeypatch.setattr(Timeouts, "lost", give_up_at_a_replica)
    with pytest.raises(marram.NotLeader, match="needs the primary"):
        position_of(writer)


@pytest.mark.slow
@pytest.mark.parametrize("how", ["as before", "refusing reads", "replaced"])
def test_a_handle_that_fell_back_to_a_replica_returns_to_the_primary(
    pair, stale_url, connect, monkeypatch, tmp_path, how
) -> None:
    monkeypatch.setattr("marram.api.client.shards.RETURN_NS", 0)
    monkeypatch.setattr("marram.api.client.refresh.RETURN_NS", 0)
    searches = []
    search = refresh.return_to_primary
    monkeypatch.setattr(refresh, "return_to_primary", lambda *it: searches.append(search(*it)))
    primary, replica, _ = pair
    port = primary.address()[1]
    db = connect("{},{}:{}".format(url(primary), *replica.address()))
    connect(url(primary)).put(b"k", b"new")
    primary.stop()
    if how == "replaced":
        with replica.connect() as client:
            assert client.ask(b"REPLICAOF", b"NO", b"ONE") == OK
            assert client.ask(b"REPLICAOF", b"127.0.0.1", b"%d" % free_port()) == OK
    assert db.get(b"k") == b"v"
    options = {"min_acks": 1} if how == "refusing reads" else {}
    with serving(tmp_path / "p", resp_port=port, **options):
        if how == "as before":
            until(lambda: db.get(b"k") == b"new")
        else:
            enough = len(searches) + 2
            until(lambda: db.get(b"k") == b"v" and len(searches) > enough)


@pytest.mark.parametrize("how", READS)
def test_a_handle_reads_at_the_primary_wherever_its_url_names_it(pair, stale_url, connect, how):
    primary, replica, _ = pair
    connect(url(primary)).put(b"k", b"new")
    assert READS[how](connect(stale_url)) == b"new"
    assert READS[how](connect(f"{url(replica)},127.0.0.1:{free_port()}")) == b"v"


@pytest.mark.parametrize("how", READS)
def test_a_handle_never_reads_what_is_older_than_its_own_write(pair, stale_url, connect, how):
    writer, reader = connect(stale_url, timeout=0.3), connect(stale_url)
    writer.put(b"k", b"new")
    assert READS[how](reader) == b"new"
    pair[0].stop()
    assert READS[how](reader) == b"v", "a handle that only reads needs no primary"
    for _ in range(2):
        with pytest.raises((marram.NotLeader, marram.ConnectionLost)):
            READS[how](writer)
    connect(url(pair[1])).promote()
    assert READS[how](writer) == b"v"


def test_a_refused_write_does_not_end_the_reads_at_replicas(pair, connect) -> None:
    db = connect(f"{url(pair[1])},127.0.0.1:{free_port()}", timeout=0.3)
    with pytest.raises((marram.NotLeader, marram.ConnectionLost)):
        db.put(b"k", b"new")
    assert db.get(b"k") == b"v"


def test_a_reader_leaves_a_primary_that_has_become_a_replica(pair, connect, monkeypatch) -> None:
    monkeypatch.setattr("marram.api.client.shards.RETURN_NS", 0)
    monkeypatch.setattr("marram.api.client.shards._REFRESH_NS", 10**7)
    primary, replica, _ = pair
    old, new = connect(url(primary)), connect(url(replica))
    reader = connect("{},{}:{}".format(url(primary), *replica.address()))
    assert reader.get(b"k") == b"v"
    new.promote()
    new.put(b"k", b"new")
    old.follow("127.0.0.1", free_port())
    assert until(lambda: reader.get(b"k") == b"new")


def test_a_handle_of_several_servers_changes_no_role(pair, connect) -> None:
    primary, replica, _ = pair
    db = connect("{},{}:{}".format(url(replica), *primary.address()))
    for change in (db.promote, lambda: db.follow("127.0.0.1", free_port())):
        with pytest.raises(marram.InvalidArgument, match="names several servers"):
            change()
    assert [each.server.node.replication.is_replica for each in pair[:2]] == [False, True]


def test_handles_leave_a_deposed_primary(pair, connect) -> None:
    old, new, _ = pair
    both = "{},{}:{}".format(url(old), *new.address())
    reader = connect(both, timeout=1)
    with (
        marram.connect(both) as watcher,
        watcher.watch(b"k", timeout=DEADLINE_S) as watch,
        old.connect() as subscriber,
    ):
        assert reader.get(b"k") == b"v"
        subscriber.ask(b"SUBSCRIBE", b"news")
        epoch = connect(url(new)).promote().epoch
        connect(url(new)).put(b"k", b"new")
        old.call(lambda it: it.node.replication.observe_epoch(epoch))
        assert connect(both).get(b"k") == b"new"
        assert until(lambda: reader.get(b"k") == b"new")
        assert next(iter(watch)).value == b"new"
        assert until(lambda: not old.call(lambda it: list(it.node.clients)))
    new.stop()
    with pytest.raises((marram.NotLeader, marram.ConnectionLost)):
        reader.get(b"k")
    alone = connect(url(old))
    assert alone.get(b"k") == b"v"
    alone.promote()
    assert reader.get(b"k") == b"v"


def test_a_handle_passes_a_replica_that_awaits_its_primarys_confirmation(
    pair, connect, tmp_path
) -> None:
    primary, replica, _ = pair
    replica.stop()
    nowhere = f"127.0.0.1:{free_port()}"
    with serving(tmp_path / "r", replica_of=nowhere, min_acks=1) as unconfirmed:
        both = "{},{}:{}".format(url(unconfirmed), *primary.address())
        for read in READS.values():
            assert read(connect(both)) == b"v"
            with pytest.raises(marram.ServerError, match="MASTERDOWN"):
                read(connect(url(unconfirmed)))
        assert connect(both).count() == 1
        with marram.connect(both) as db:
            db.dict("d").clear()
        with connect(both).transaction() as transaction:
            transaction.put(b"copy", transaction.get(b"k"))


def test_a_handle_reads_other_ranges_while_a_write_is_stuck(connect, tmp_path) -> None:
    with serving(tmp_path / "p", frame_port=0, min_acks=1) as primary:
        env, upstream = GatedEnv(), "{}:{}".format(*primary.address("frame"))
        with serving(tmp_path / "r", env, replica_of=upstream), ExitStack() as stack:
            stack.callback(env.open_gate)
            until(lambda: primary.call(lambda it: not it.node.replication.write_refusal))
            db = connect(url(primary))
            db.put_many({b"k": b"v", b"stuck": b"old"})
            committed = position_of(db)
            env.close_gate()
            settings = primary.server.node.settings
            settings.replication = replace(settings.replication, ack_timeout_ms=1)
            with pytest.raises(marram.OutcomeUnknown):
                db.put(b"stuck", b"new")
            assert position_of(db) == committed
            assert dict(db.scan(prefix=b"k")) == {b"k": b"v"}
            assert db.count(prefix=b"k") == 1
            assert read_in_snapshot(db, at_least=committed) == b"v"
            with db.transaction() as transaction:
                assert transaction.get(b"k") == b"v"
            with pytest.raises(marram.NoReplicas), db.transaction() as transaction:
                transaction.get(b"stuck")
            with pytest.raises(marram.ConnectionLost):
                dict(db.scan())


def test_a_watch_follows_its_handle_from_a_replica_to_the_primary(stale_first: str) -> None:
    with marram.connect(stale_first) as db, db.watch(timeout=0) as watch:
        db.put(b"new", b"")
        assert [event.key for event in watch] == [b"new"]


def test_a_watch_follows_its_handle_although_its_waits_are_cancelled(stale_first, monkeypatch):
    async def main() -> bytes:
        async with marram.connect_async(stale_first) as db, db.watch() as watch:
            await db.put(b"new", b"")
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(0.02):
                        return (await anext(watch)).key

    monkeypatch.setattr(Shards, "park_ms", lambda *_: 200)
    assert asyncio.run(asyncio.wait_for(main(), DEADLINE_S)) == b"new"


def test_a_replica_takes_what_is_larger_than_any_request(tmp_path: Path) -> None:
    options = {"frame_port": 0, "max_value_bytes": 100_000, "max_request_bytes": 1 << 20}
    with serving(tmp_path / "p", **options) as primary, primary.connect() as client:
        for _ in range(3):
            client.ask(b"RPUSH", b"list", *[bytes(100_000)] * 5)
        upstream = "{}:{}".format(*primary.address("frame"))
        with serving(tmp_path / "r", replica_of=upstream, **options):
            assert client.ask(b"WAIT", b"1", b"10000") == 1, "as a row of the full copy"
            client.ask(b"RENAME", b"list", b"renamed")
            assert client.ask(b"WAIT", b"1", b"10000") == 1, "as a batch"


def test_a_replica_without_its_first_copy_keeps_no_user_from_the_primary(tmp_path: Path) -> None:
    with (
        serving(tmp_path / "p") as primary,
        serving(tmp_path / "r", replica_of=f"127.0.0.1:{free_port()}") as empty,
        primary.connect() as client,
    ):
        client.ask(*b"ACL SETUSER app on >secret ~* +@all".split())
        both = ",".join("{}:{}".format(*each.address()) for each in (empty, primary))
        with marram.connect(f"marram://app:secret@{both}") as db:
            db.put(b"k", b"v")
        assert client.ask(b"GET", b"k") == b"v"


def test_a_new_replica_keeps_no_connection_of_a_user_who_is_off(tmp_path: Path) -> None:
    nowhere = f"127.0.0.1:{free_port()}"
    with (
        serving(tmp_path / "p", frame_port=0, password="secret") as primary,
        serving(tmp_path / "r", replica_of=nowhere, password="secret") as replica,
        primary.connect() as admin,
        replica.connect() as early,
    ):
        for client in (admin, early):
            client.ask(b"AUTH", b"secret")
        admin.ask(b"ACL", b"SETUSER", b"default", b"off")
        early.ask(b"REPLICAOF", b"127.0.0.1", b"%d" % primary.address("frame")[1])
        assert early.rest() == b""
