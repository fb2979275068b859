"""Clients of several groups that share the keys, while slots move and groups come."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client.calls import Slice, Slices
from marram.api.client.leader import Member, OtherCluster, SlotRange, Topology, check_cluster
from marram.api.client.readers import RemoteTransactionReader
from marram.api.client.shards import Merge, Part, Shards, cover_all_slots
from marram.api.client.url import Target
from marram.api.recipes.leases import Lease
from marram.api.recipes.passing import is_away
from marram.cli.cluster.status import ask
from marram.foundation.coding.slots import ALL_SLOTS, SLOTS, Slots, slot_of, slot_of_range
from tests.api.client.faces import Blocking, Face, LoopThread, awaited, url_of
from tests.api.client.spread import (
    address_of,
    await_groups,
    await_rest,
    await_voters,
    group,
    take,
    two_groups,
)
from tests.beside import beside
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, Running, config_for, serving
from tests.system.e2e.cluster import until

Two = tuple[Running, Running]


@pytest.fixture(scope="module")
def groups(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Two]:
    with two_groups(tmp_path_factory.mktemp("groups")) as found:
        yield found


@contextmanager
def connected(
    face: str, running: Running, *others: str, timeout: float = DEADLINE_S
) -> Iterator[Any]:
    url = ",".join([url_of(running), *others])
    if face == "blocking":
        with marram.connect(url, timeout=timeout) as db:
            yield Face(db)
        return
    loop = LoopThread()
    db = loop.run(awaited(marram.connect_async(url, timeout=timeout)))
    try:
        yield Blocking(loop, db)
    finally:
        loop.run(db.close())
        loop.stop()


@pytest.fixture(params=["blocking", "asyncio"])
def db(request: pytest.FixtureRequest, groups: Two) -> Iterator[Any]:
    with connected(request.param, groups[0]) as db:
        db.clear()
        yield db


# -- one step --------------------------------------------------------------------------------------


def test_a_call_across_shards_is_refused_and_changes_nothing(db: Any) -> None:
    assert (slot_of(b"a") < 8192, slot_of(b"b") < 8192) == (False, True)
    with pytest.raises(marram.CrossSlot), db.batch() as batch:
        batch.put(b"a", b"1")
        batch.put(b"b", b"1")
    with pytest.raises(marram.CrossSlot), db.batch() as batch:
        batch.delete_range(b"a", b"c")
    with pytest.raises(marram.CrossSlot), db.transaction() as transaction:
        transaction.put(b"b", b"1")
        transaction.put(b"a", b"1")
    with pytest.raises(marram.CrossSlot), db.transaction() as transaction:
        transaction.put(b"b", transaction.get(b"a", b"1"))
    with db.snapshot() as snapshot:
        with pytest.raises(marram.CrossSlot):
            snapshot.get_many([b"a", b"b"])
        with pytest.raises(marram.CrossSlot):
            list(snapshot.scan())
    with pytest.raises(marram.CrossSlot):
        db.get_many([b"a"], at_least=marram.Position(1, 1))
    assert db.count() == 0


@pytest.mark.parametrize("tag", [b"{a}", b"{b}"])
def test_keys_with_one_hash_tag_are_in_one_shard(db: Any, tag: bytes) -> None:
    with db.batch() as batch:
        batch.put(tag + b"1", b"one")
        batch.put(tag + b"2", b"two", ttl=100)
    with db.snapshot() as snapshot:
        db.put(tag + b"1", b"changed")
        assert snapshot.get_many([tag + b"1", tag + b"3"]) == [b"one", None]
        assert list(snapshot.scan(tag)) == [(tag + b"1", b"one"), (tag + b"2", b"two")]
        assert snapshot.position
    with db.transaction() as transaction:
        assert [key for key, _ in transaction.scan(tag)] == [tag + b"1", tag + b"2"]
        transaction.put(tag + b"3", transaction.get(tag + b"1"))
    assert db.get(tag + b"3") == b"changed"
    with pytest.raises(marram.Conflict), db.transaction() as transaction:
        transaction.get(tag + b"3")
        beside(db.put, tag + b"3", b"theirs")
        transaction.put(tag + b"3", b"mine")
    with db.batch() as batch:
        batch.delete_range(tag + b"1", tag + b"3")
    assert list(db.scan()) == [(tag + b"3", b"theirs")]


def test_a_silent_shard_does_not_delay_the_leases_of_another(
    groups: Two, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers, renewed = threading.Event(), []

    def renew(self: Any, keys: list[bytes], *_: object) -> list[bool]:
        if b"a" in keys:
            answers.wait(DEADLINE_S)
        renewed.extend(keys)
        return [True] * len(keys)

    monkeypatch.setattr("marram.api.client.blocking.BlockingDB._renew_leases", renew)
    with marram.connect(f"marram://{address_of(groups[0])}", timeout=DEADLINE_S) as db:
        db.put_many({b"a": b"", b"b": b""})  # so that it knows both shards
        leases = {key: Lease(db, 0.06) for key in (b"a", b"b")}
        for key, lease in leases.items():
            lease.keep(key)
        until(lambda: len(renewed) >= 3, "renewals")
        assert set(renewed) == {b"b"}
        leases.clear()
        answers.set()


def test_many_keys_with_deadlines_go_to_their_shards(db: Any) -> None:
    db.put_many({b"a": b"1", b"b": b"2"}, ttl=100)
    assert db.get_many([b"b", b"a"]) == [b"2", b"1"]
    assert 90 < db.ttl(b"a") <= 100
    assert 90 < db.ttl(b"b") <= 100
    with pytest.raises(marram.InvalidArgument):
        db.put_many([(b"a", b"3"), (b"b", "text")])
    assert db.get(b"a") == b"1"


def test_a_feed_covers_all_shards_and_resumes_after_any_event(db: Any) -> None:
    begin = db.position()
    pairs = {b"%d" % number: b"v" for number in range(9)}
    db.put_many(pairs)
    db.clear()
    events = list(db.watch(after=begin, timeout=0))
    assert {event.key: event.value for event in events if event.kind == "put"} == pairs
    assert [event.kind for event in events].count("delete_range") == 2
    for number, event in enumerate(events, 1):
        rest = [each[:4] for each in db.watch(after=event.position, timeout=0)]
        assert sorted(rest) == sorted(each[:4] for each in events[number:])
    with pytest.raises(marram.Unsupported, match="several shards"):
        list(db.keyspace(1).watch(timeout=0))


def view_of(db: Any, name: str) -> Any:
    if isinstance(db, Blocking):
        return Blocking(db._loop, db._thing.typed(str, int, f"{name}/"))
    return db.typed(str, int, f"{name}/")


@pytest.mark.parametrize("name", ["users", "{a}", "{b}"])
def test_a_copy_of_a_dict_is_right_after_a_clear(db: Any, name: str) -> None:
    def follow(after: Any) -> Any:
        for event in users.watch(after=after, snapshot=True, timeout=0):
            if event.kind == "put":
                copy[event.key] = event.value
            else:
                copy.clear()
            after = event.position
        return after

    users, copy = view_of(db, name), {}
    users.put("old", 0)
    db.put_many({b"a": b"", b"b": b""})  # a shard without keys logs no deletion
    position = follow(None)
    db.clear()
    users.put_many(new := {str(number): number for number in range(9)})
    position = follow(position)
    assert copy == new
    users.put("last", 1)
    follow(position)
    assert copy == {**new, "last": 1}


def test_a_dict_s_watch_without_a_snapshot_reports_a_clear_as_log_gone(groups: Two) -> None:
    with marram.connect(url_of(groups[0])) as db, db.dict("users").watch(timeout=0) as watch:
        db.put_many({b"a": b"", b"b": b""})
        db.clear()
        for _ in groups:
            with pytest.raises(marram.LogGone, match="snapshot=True"):
                next(watch)
        db.dict("users").put("ada", 1)
        assert [event.key for event in watch] == ["ada"]


# -- while it changes ------------------------------------------------------------------------------


@pytest.mark.slow
@pytest.mark.parametrize("face", ["blocking", "asyncio"])
def test_a_client_goes_on_while_one_shard_is_split_in_two(tmp_path: Path, face: str) -> None:
    pairs = {b"k%03d" % number: b"%d" % number for number in range(300)}
    stays = next(key for key in pairs if slot_of(key) >= 8192)
    with group(tmp_path / "one") as first, connected(face, first) as db:
        db.put_many(pairs)
        copy: dict[bytes, bytes] = {}
        feed = iter(db.watch(snapshot=True, timeout=0))
        next(feed).apply(copy)
        with group(tmp_path / "two", first) as second:
            await_groups(first, 2)
            take(second, range(8192))
            db.delete(stays)
            position = follow(feed, copy)
            assert copy == dict(db.scan())
            db.put(stays, pairs[stays])
            assert list(db.scan()) == list(pairs.items())
            take(second, range(8192, 10000))
            assert db.count() == 300
            take(second, range(10000, 12000))
            assert db.get_many(pairs) == list(pairs.values())
            take(second, range(12000, 14000))
            db.put_many(dict.fromkeys(pairs, b"new"))
            assert {db.get(key) for key in pairs} == {b"new"}
            take(second, range(14000, 16384))
            position = follow(db.watch(after=position, timeout=0), copy)
            assert copy == dict.fromkeys(pairs, b"new")
            db.clear()
            assert db.keys() == []
            follow(db.watch(after=position, timeout=0), copy)
            assert copy == {}
            first.stop()  # it has no keys any more, and nobody needs it
            db.put(b"a", b"1")
            assert db.popitem() == (b"a", b"1")
            assert db.count() == 0


@pytest.mark.parametrize("face", ["blocking", "asyncio"])
def test_a_batch_deletes_its_range_although_the_slot_moves_meanwhile(
    tmp_path: Path, face: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    commit, slots = RemoteTransactionReader.commit_writes, [slot_of(b"k1")]

    async def move_and_commit(self: Any, writes: Any) -> None:
        if slots:
            slot = slots.pop()
            take(second, range(slot, slot + 1))
        await commit(self, writes)

    monkeypatch.setattr(RemoteTransactionReader, "commit_writes", move_and_commit)
    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        with connected(face, first) as db:
            db.put(b"{k1}m", b"v")
            with db.batch() as batch:
                batch.delete_range(b"{k1}a", b"{k1}z")
            assert (slots, db.get(b"{k1}m")) == ([], None)


def follow(feed: Iterable[Any], copy: dict[bytes, bytes]) -> str:
    """Do to a copy what a feed tells until there is no more; where it is then."""
    position = ""
    for event in feed:
        event.apply(copy)
        position = event.position
    return position


@pytest.mark.slow
@pytest.mark.parametrize("read", ["scan", "count", "watch"])
def test_all_keys_are_read_again_after_an_outage_led_to_a_shard_without_slots(
    tmp_path: Path, read: str
) -> None:
    def keys(db: Any) -> int:
        with suppress(marram.ConnectionLost):
            if read == "watch":
                return sum(event.kind == "put" for event in db.watch(snapshot=True, timeout=0))
            return len(list(db.scan())) if read == "scan" else db.count()
        return 0

    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(second, 2)
        ports = {f"{name}_port": first.address(name)[1] for name in ("resp", "frame")}
        with marram.connect(f"{url_of(first)},{address_of(second)}", timeout=1) as db:
            with first.connect() as client:
                client.ask(b"SET", b"k", b"1")
            first.stop()
            assert keys(db) == 0
            with serving(tmp_path / "one", **ports):
                assert until(lambda: keys(db), "the keys") == 1


@pytest.mark.slow
@pytest.mark.parametrize("lost", [0, 1])
def test_a_feed_does_not_replace_a_lost_node_with_one_of_another_shard(
    tmp_path: Path, lost: int
) -> None:
    """The URL names both shards, and only the first has slots."""
    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        await_groups(second, 2)
        named = [first, second][:: -1 if lost else 1]
        with marram.connect(f"{url_of(named[0])},{address_of(named[1])}", timeout=3) as db:
            feed = db.watch(timeout=0)
            db.put(b"k", b"1")
            assert [event.key for event in feed] == [b"k"]
            named[0].stop()
            with pytest.raises(marram.ConnectionLost):
                list(feed)


OF_ALL_SHARDS = {
    "count": lambda db: db.count(),
    "scan": lambda db: list(db.scan()),
    "snapshot": lambda db: db.snapshot(),
    "clear": lambda db: db.clear(),
    "watch": lambda db: db.watch(),
    "watch with a copy": lambda db: next(db.watch(snapshot=True)),
    "watch after": lambda db: db.watch(after="3f2a9c01d4e5:1-42,77aa0b12c3d4:3-7"),
}


def test_a_new_shard_does_not_answer_for_a_cluster_that_it_has_not_met(tmp_path: Path) -> None:
    ended = {}
    config = config_for(tmp_path, frame_port=0, cluster=f"127.0.0.1:{free_port()}", shard="new")
    with Running(config) as alone:
        await_groups(alone, 1)
        with marram.connect(url_of(alone), timeout=0.1) as db:
            for name, call in OF_ALL_SHARDS.items():
                with pytest.raises(marram.Error) as raised:
                    call(db)
                ended[name] = raised.value
    assert not {name: error for name, error in ended.items() if not is_away(error)}


@pytest.mark.slow
def test_a_scan_has_each_key_once_while_another_thread_learns_of_a_second_shard(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The redirect has led the first shard's route to the second shard, until learn() mends it."""
    learn, scans = Shards.learn, []

    def scan_and_learn(shards: Shards, *given: Any) -> None:
        monkeypatch.undo()
        scans.append(other_thread.submit(lambda: list(db.scan(b"{a}"))).result(DEADLINE_S))
        learn(shards, *given)

    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        url = f"marram://{address_of(first)},{address_of(second)}"
        with marram.connect(url, timeout=DEADLINE_S) as db, ThreadPoolExecutor(1) as other_thread:
            db.put(b"{a}", b"moves")
            take(second, range(SLOTS // 2, SLOTS))
            await_rest(first, second)
            monkeypatch.setattr(Shards, "learn", scan_and_learn)
            assert db.get(b"{a}") == b"moves"
            assert scans == [[(b"{a}", b"moves")]]


@pytest.mark.parametrize("call", [("stats",), ("verify",), ("backup", "copy")])
def test_a_call_for_one_shard_is_refused_although_another_thread_has_shrunk_the_map(
    groups: Two, monkeypatch: pytest.MonkeyPatch, call: tuple[str, ...]
) -> None:
    """That thread has begun to learn the map while the cluster had one shard."""
    check = Shards.check_single

    def shrink_and_check(shards: Shards, *given: Any) -> None:
        shards.routes, shards.slots = [shards.home], None
        check(shards, *given)

    monkeypatch.setattr(Shards, "check_single", shrink_and_check)
    with marram.connect(url_of(groups[0])) as db, pytest.raises(marram.CrossSlot):
        getattr(db, call[0])(*call[1:])


@pytest.mark.slow
@pytest.mark.parametrize("other", ["put", "commit", "snapshot"])
def test_a_redirect_of_one_task_does_not_fail_the_calls_of_another(
    tmp_path: Path, other: str
) -> None:
    def connections(server: Any) -> set[Any]:
        return {each for each in server.clients.connections if each.session.lib_name == b"marram"}

    async def main(first: Running, second: Running) -> None:
        url = f"marram://{address_of(first)},{address_of(second)}"
        async with marram.connect_async(url, timeout=DEADLINE_S) as db, AsyncExitStack() as stack:
            await db.put_many({b"a": b"stays", b"b": b"moves"})
            before = first.call(connections)
            if other != "put":
                transaction = await stack.enter_async_context(db.transaction())
                transaction.put(b"a", b"new")
            take(second, range(SLOTS // 2))
            await_rest(first, second)
            ask(Target(*first.address()), b"CLIENT", b"PAUSE", b"600000", b"WRITE")
            redirected = asyncio.ensure_future(db.get(b"b"))
            write = db.put(b"a", b"new") if other == "put" else stack.aclose()
            pending = write if other == "snapshot" else asyncio.ensure_future(write)
            assert await redirected == b"moves"
            ask(Target(*first.address()), b"CLIENT", b"UNPAUSE")
            await pending
            assert await db.get(b"a") == b"new"
            await asyncio.to_thread(
                until, lambda: not before & first.call(connections), "the old connection's end"
            )

    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        asyncio.run(main(first, second))


@pytest.mark.slow
def test_a_copy_that_one_shard_has_dropped_starts_over_on_all(tmp_path: Path) -> None:
    def drop_copies(server: Any) -> None:  # as after snapshot_age_s
        for connection in server.clients.connections:
            server.node.feeds.drop(connection.session)

    pairs, copy = {b"k%d" % number: b"" for number in range(3000)}, {}
    with two_groups(tmp_path) as (first, second), marram.connect(url_of(first)) as db:
        db.put_many(pairs)
        with db.watch(snapshot=True, timeout=0) as feed:
            next(feed).apply(copy)
            second.call(drop_copies)
            follow(feed, copy)
    assert copy == pairs


def test_a_client_follows_a_change_of_leader_in_one_shard(tmp_path: Path) -> None:
    """The client was told of the group's members by the other group alone, or by its old leader."""
    with ExitStack() as stack:
        first, second = stack.enter_context(two_groups(tmp_path))
        for name in ("three", "four"):
            stack.enter_context(group(tmp_path / name, second, joins=True))
        await_voters(second, 3)
        url = f"marram://{address_of(first)}"
        db = stack.enter_context(marram.connect(url, timeout=DEADLINE_S))
        loop = LoopThread()
        stack.callback(loop.stop)
        other = loop.run(awaited(marram.connect_async(url, timeout=DEADLINE_S)))
        stack.callback(lambda: loop.run(other.close()))
        db.put_many({b"a": b"1", b"b": b"1"})
        second.stop()
        db.put(b"b", b"2")
        assert loop.run(other.get(b"b")) == b"2"
        assert list(db.scan()) == [(b"a", b"1"), (b"b", b"2")]
        assert loop.run(other.count()) == len(db) == 2


def test_nothing_is_lost_or_stale_while_slots_move(groups: Two) -> None:
    first, second = groups
    keys = [b"n%02d" % number for number in range(40)]
    is_over = threading.Event()
    failures: list[str] = []

    def work(db: Any, mine: list[bytes]) -> None:
        """Only this thread writes these keys, so it knows what each read has to give."""
        number = 0
        try:
            while not is_over.is_set():
                number += 1
                for key in mine:
                    db.put(key, b"%d" % number)
                    assert db.get(key) == b"%d" % number, key
                db.put_many(dict.fromkeys(mine, b"m%d" % number))
                assert set(db.get_many(mine)) == {b"m%d" % number}
                found = dict(db.scan(b"n"))
                assert list(found) == keys, "each key once, in order"
                assert {found[key] for key in mine} == {b"m%d" % number}
                assert db.count() == len(keys)
        except BaseException as error:  # told by the test's thread
            failures.append(repr(error))
            is_over.set()

    with connected("blocking", first) as db, connected("asyncio", second) as other:
        db.clear()
        db.put_many(dict.fromkeys(keys, b""))
        workers = [(db, keys[::3]), (db, keys[1::3]), (other, keys[2::3])]
        threads = [threading.Thread(target=work, args=worker) for worker in workers]
        for thread in threads:
            thread.start()
        for start in range(0, 8192, 2048):
            take(first, range(start, start + 2048))
        take(second, range(8192))
        is_over.set()
        for thread in threads:
            thread.join(DEADLINE_S)
    assert not failures


# -- the parts without sockets ---------------------------------------------------------------------


def topology(by: bytes, *runs: tuple[int, int, bytes]) -> Topology:
    """What a server says; groups have one member each, at the port of its letter."""
    return Topology(by, [SlotRange(a, b, [Member("h", ord(who), who)]) for a, b, who in runs])


@pytest.mark.parametrize("face", ["RemoteDB", "AsyncRemoteDB"])
def test_after_a_write_in_doubt_the_next_one_asks_another_member(tmp_path: Path, face: str) -> None:
    with serving(tmp_path / "a") as silent, serving(tmp_path / "b") as other:
        url = f"{url_of(silent)},{url_of(other).removeprefix('marram://')}"

        async def put_twice() -> None:
            async with marram.connect_async(url, timeout=0.5) as db:
                with pytest.raises(marram.OutcomeUnknown):
                    await db.put(b"k", b"1")
                await db.put(b"k", b"2")

        with silent.connect() as client:
            client.ask(b"CLIENT", b"PAUSE", b"100000", b"WRITE")
        if face == "AsyncRemoteDB":
            asyncio.run(put_twice())
            return
        with marram.connect(url, timeout=0.5) as db:
            with pytest.raises(marram.OutcomeUnknown):
                db.put(b"k", b"1")
            db.put(b"k", b"2")


def test_a_shards_own_view_of_its_slots_takes_precedence() -> None:
    groups = Shards(Target("h", ord("f")))
    groups.learn(
        topology(b"f", (0, 16383, b"l"))
    )  # a follower is asked first, or a group without keys
    groups.learn(topology(b"l", (0, 16383, b"l")))

    def shares() -> dict[str, int]:
        slots = groups.slots or [groups.home] * SLOTS
        return {route.target.address: slots.count(route) for route in groups.routes}

    assert shares() == {"h:108": SLOTS}
    groups.learn(topology(b"l", (0, 99, b"m"), (100, 16383, b"l")))
    assert shares() == {"h:109": 100, "h:108": SLOTS - 100}
    groups.learn(topology(b"m", (0, 199, b"m"), (200, 16383, b"l")))
    assert shares() == {"h:109": 200, "h:108": SLOTS - 200}
    groups.learn(topology(b"n", (0, 99, b"l"), (100, 199, b"n"), (200, 16383, b"l")))
    assert shares() == {"h:109": 100, "h:110": 100, "h:108": SLOTS - 200}
    groups.learn(topology(b"l", (0, 16383, b"l")))
    assert shares() == {"h:108": SLOTS}
    assert [len(part) for part in groups.split([b"a", b"b"])] == [2]


def test_a_url_may_name_nodes_of_several_shards() -> None:
    groups = Shards(Target("h", ord("a"), others=(("h", ord("b")),)))
    groups.learn(topology(b"a", (0, 16383, b"a")), groups.home)
    groups.learn(topology(b"b", (0, 16383, b"a")), groups.home)  # at another address of the URL
    groups.learn(topology(b"b", (0, 99, b"b"), (100, 16383, b"a")), groups.home)
    assert groups.slots is not None
    assert groups.slots.count(groups.home) == SLOTS - 100
    assert [route.target.address for route in groups.routes] == ["h:98", "h:97"]


@pytest.mark.parametrize(
    ("others", "first", "is_kept"),
    [
        pytest.param([("h", 2)], topology(b"a", (0, 16383, b"a")), True, id="two addresses"),
        pytest.param([("h", 2)], topology(b""), True, id="a user without CLUSTER"),
        pytest.param([("h", 2)], topology(b"a"), False, id="a shard that has not joined"),
        pytest.param([], topology(b"a", (0, 16383, b"a")), False, id="a lone server"),
        pytest.param([], topology(b"a", (0, 16383, b"b")), True, id="two nodes"),
    ],
)
def test_a_handle_keeps_to_its_first_cluster(others, first, is_kept) -> None:
    groups = Shards(Target("h", 1, others=tuple(others)))
    groups.learn(first._replace(shard_ids=frozenset([b"own"])), groups.home)
    with pytest.raises(OtherCluster) if is_kept else nullcontext():
        check_cluster(groups.home.target, Topology(b"z", [], frozenset([b"other"])))


def test_a_shard_found_through_a_follower_is_not_counted_twice() -> None:
    groups = Shards(Target("h", 1))
    members = [Member("h", 2, b"leader"), Member("h", 1, b"follower")]
    groups.learn(Topology(b"leader", [SlotRange(0, 16383, members)]))
    assert groups.slots is None
    assert groups.routes == [groups.home]
    groups.check_keyspace(1)


def test_an_answer_is_complete_if_it_covers_each_slot_once() -> None:
    def whole(*parts: str) -> bool:
        return cover_all_slots([Part(None, Slots.read(slots)) for slots in parts])

    assert whole("0-16383")
    assert whole("0-99,200-16383", "100-199")
    assert not whole("0-99", "101-16383")
    assert not whole("0-99", "99-16383")
    assert not whole("0-99", "99-16382")
    assert not whole("")


@pytest.mark.parametrize("reverse", [False, True])
def test_merged_parts_are_one_sorted_whole(reverse: bool) -> None:
    keys = [b"%02d" % number for number in range(20)]
    low = Slots.read(",".join(str(slot_of(key)) for key in keys[::3]))
    wanted = Slices(b"", None, None, reverse, 17, 4)
    merge = Merge(wanted, [low, ALL_SLOTS - low])
    held = sorted(keys, reverse=reverse)  # each part shows its own, and has strays of the other
    found: list[bytes] = []
    while not merge.is_done:
        for part in merge.lacking:
            slices = merge.slices[part]
            rest = [
                key
                for key in held
                if key >= slices.low and (slices.high is None or key < slices.high)
            ]
            rows, more = rest[: slices.wanted], len(rest) > slices.wanted
            onward = (rows[-1] if reverse else rows[-1] + b"\0") if more else None
            merge.add(part, Slice(onward, [(key, b"") for key in rows]))
        for chunk in merge.take():
            assert 0 < len(chunk) <= 4
            found += [key for key, _ in chunk]
    assert found == held[:17]


@pytest.mark.parametrize(
    ("prefix", "start", "stop", "tag"),
    [
        (b"{a}", None, None, b"a"),
        (b"x{a}y", b"x", None, b"a"),
        (b"", b"{a}1", b"{a}2", b"a"),
        (b"{a", None, None, None),
        (b"{}{a}", None, None, None),
        (b"", b"{a}1", b"{b}2", None),
        (b"", b"{a}1", None, None),
        (b"a", None, None, None),
    ],
)
def test_a_range_is_of_one_slot_if_its_keys_share_a_tag(
    prefix: bytes, start: bytes | None, stop: bytes | None, tag: bytes | None
) -> None:
    assert slot_of_range(prefix, start, stop) == (None if tag is None else slot_of(tag))
