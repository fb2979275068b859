"""Open handles, while the shard that their URL names is drained, removed and stopped."""

from __future__ import annotations

import asyncio
import pickle
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

import marram
from marram.api.client.shards import Shards
from marram.api.client.url import Target
from marram.api.recipes import coroutines
from marram.cli.cluster.status import ask
from marram.foundation.coding.slots import SLOTS
from tests.api.client.faces import Blocking, url_of
from tests.api.client.spread import address_of, await_groups, await_rest, await_voters, group, take
from tests.api.client.test_shards import connected
from tests.ports import free_port
from tests.server.serving import DEADLINE_S, Running, serving
from tests.system.e2e.cluster import until

pytestmark = pytest.mark.slow
both_faces = pytest.mark.parametrize("face", ["blocking", "asyncio"])

LOW, HIGH = range(SLOTS // 2), range(SLOTS // 2, SLOTS)


def jobs(db: Any) -> Any:
    if isinstance(db, Blocking):  # which would take the queue for an iterator
        return Blocking(db._loop, db._thing.queue("jobs"))
    return db.queue("jobs")


@pytest.mark.parametrize("halves", [(LOW, HIGH), (HIGH, LOW)])
@both_faces
def test_a_snapshot_reads_the_shard_that_has_taken_all_slots(
    tmp_path: Path, face: str, halves: tuple[range, range]
) -> None:
    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        take(second, halves[0])
        await_rest(first, second)
        with connected(face, first) as db:
            db.put_many({b"a": b"1", b"b": b"2"})
            assert jobs(db).take(timeout=0) is None
            take(second, halves[1])
            await_rest(first, second)
            with db.snapshot() as snapshot:
                assert list(snapshot.scan()) == [(b"a", b"1"), (b"b", b"2")]
            assert jobs(db).take(timeout=0.01) is None


@both_faces
def test_watches_and_queues_outlive_the_shard_that_the_url_names(tmp_path: Path, face: str) -> None:
    with ExitStack() as stack, ExitStack() as running:
        first = running.enter_context(group(tmp_path / "one"))
        second = stack.enter_context(group(tmp_path / "two", first))
        await_groups(first, 2)
        take(second, LOW)
        await_rest(first, second)
        idle, busy = (stack.enter_context(connected(face, first)) for _ in range(2))
        assert idle.count() == busy.count() == 0
        take(second, HIGH)
        await_rest(first, second)
        busy.put(b"a", b"0")  # only this handle's slot map is updated
        shard = first.call(lambda server: server.node.member.membership.shard.shard_id)
        ask(Target(*second.address()), b"CLUSTER", b"REMOVE", shard.hex().encode())
        running.close()
        for db in idle, busy:
            watch = db.watch(timeout=0)
            db.put(b"a", b"1")
            assert [event.value for event in watch] == [b"1"]
            assert jobs(db).take(timeout=0.01) is None


def test_a_position_names_its_shard_once_the_first_was_drained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first shard's feed would miss changes after that position, or repeat old ones."""
    pauses: list[float] = []

    async def pause(_db: object, seconds: float) -> None:
        pauses.append(seconds)

    monkeypatch.setattr(coroutines, "pause", pause)
    with group(tmp_path / "one") as first, group(tmp_path / "two", first) as second:
        await_groups(first, 2)
        with marram.connect(url_of(first)) as db:
            db.put(b"a", b"early")
            assert type(db.position) is marram.Position
            take(second, range(SLOTS))
            await_rest(first, second)
            before = pickle.loads(pickle.dumps(db.position))
            db.put(b"a", b"late")
            for after in (before, str(before)):
                assert [event.value for event in db.watch(after=after, timeout=0)] == [b"late"]
            assert before < db.position
            assert db.get(b"a", at_least=db.position) == b"late"
            with db.snapshot() as snapshot:  # which lacks the first shard's place, so a wait polls
                coroutines.finished(coroutines.changed(db, b"", snapshot.position, 0.01))
            assert pauses == [0.01]
    with marram.open(tmp_path / "other") as other, pytest.raises(marram.InvalidArgument):
        other.watch(after=before)


@both_faces
def test_a_handle_keeps_to_its_cluster_when_the_founder_begins_another(
    tmp_path: Path, face: str
) -> None:
    with ExitStack() as stack:
        founder = stack.enter_context(group(tmp_path / "a"))
        second, _ = (stack.enter_context(group(tmp_path / n, founder, joins=True)) for n in "bc")
        await_voters(second, 3)
        port, db = founder.address()[1], stack.enter_context(connected(face, founder))
        db.put(b"k", b"v")
        founder.stop()
        stack.enter_context(
            serving(tmp_path / "wiped", cluster="new", resp_port=port, frame_port=0)
        )
        assert db.get(b"k") == b"v"


@pytest.mark.parametrize("call", ["get", "count"])
def test_as_many_tasks_as_nodes_leave_a_stopped_leader(tmp_path: Path, call: str) -> None:
    """If each moved on to the next node, together they would be back at the stopped one."""
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        _, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)

        async def main() -> list[object]:
            async with marram.connect_async(url_of(first)) as db:
                await db.put(b"k", b"v")
                first.stop()
                return await asyncio.gather(*(getattr(db, call)(b"k") for _ in range(3)))

        assert asyncio.run(main()) == [b"v" if call == "get" else 1] * 3


def test_as_many_watches_as_nodes_leave_a_stopped_leader(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "a"))
        _, last = (stack.enter_context(group(tmp_path / n, first, joins=True)) for n in "bc")
        await_voters(last, 3)

        async def main() -> list[bytes]:
            async with marram.connect_async(url_of(first)) as db:
                position = await db.position()
                await db.put(b"k", b"w")
                watches = [aiter(db.watch(b"k", after=position)) for _ in range(3)]
                first.stop()
                return [event.value for event in await asyncio.gather(*map(anext, watches))]

        assert asyncio.run(main()) == [b"w"] * 3


def test_expire_many_follows_keys_that_have_moved_to_two_new_shards(tmp_path: Path) -> None:
    with ExitStack() as stack:
        first = stack.enter_context(group(tmp_path / "one"))
        db = stack.enter_context(marram.connect(url_of(first)))
        db.put_many({b"a": b"1", b"b": b"2"})
        others = [stack.enter_context(group(tmp_path / name, first)) for name in ("two", "three")]
        for other, half in zip(others, (LOW, HIGH), strict=True):
            await_groups(other, 3)
            take(other, half)
        await_rest(first, *others)
        assert db.expire_many([b"a", b"b"], 60) == [True, True]


def test_an_idle_handle_finds_the_slots_by_a_shard_of_its_url_that_had_none(tmp_path: Path) -> None:
    with ExitStack() as stack:
        old = stack.enter_context(group(tmp_path / "old"))
        new = [stack.enter_context(group(tmp_path / name, old)) for name in ("one", "two")]
        for each in old, *new:
            await_groups(each, 3)
        urls = url_of(new[0]), f"{url_of(old)},{address_of(new[0])}", url_of(new[0])
        *counting, reading = (stack.enter_context(marram.connect(url, timeout=5)) for url in urls)
        reading.put_many({b"a": b"1", b"b": b"2"})
        take(new[0], LOW)
        take(new[1], HIGH)
        await_rest(old, *new)
        shard = old.call(lambda server: server.node.member.membership.shard.shard_id)
        ask(Target(*new[0].address()), b"CLUSTER", b"REMOVE", shard.hex().encode())
        old.stop()

        def reads() -> bool:
            with suppress(marram.ConnectionLost):  # a call does not wait for the only known node
                return reading.get(b"a") == b"1"
            return False

        assert [len(db) for db in counting] == [2, 2]
        until(reads, "a read at the new shards")


def test_a_handle_that_has_met_one_node_passes_over_a_stranger_in_its_url(tmp_path: Path) -> None:
    with group(tmp_path / "old") as old, group(tmp_path / "other") as stranger:
        await_groups(old, 1)
        await_groups(stranger, 1)
        with marram.connect(f"{url_of(old)},{address_of(stranger)}") as db:
            db.put(b"a", b"1")
            with group(tmp_path / "new", old) as new:
                await_groups(old, 2)
                take(new, range(SLOTS))
                await_rest(old, new)
                assert db.count() == 1
                assert db.get(b"a") == b"1"


def test_a_handle_that_has_watched_still_knows_the_other_shard_of_its_url(tmp_path: Path) -> None:
    with ExitStack() as stack:
        old = stack.enter_context(group(tmp_path / "old"))
        new = stack.enter_context(group(tmp_path / "new", old))
        await_groups(old, 2)
        url = f"{url_of(old)},{address_of(new)}"
        counting, watching = (stack.enter_context(marram.connect(url)) for _ in range(2))
        for db in counting, watching:
            db.watch().close()  # which sorts the nodes by their shards
        take(new, range(SLOTS))
        await_rest(old, new)
        shard = old.call(lambda server: server.node.member.membership.shard.shard_id)
        ask(Target(*new.address()), b"CLUSTER", b"REMOVE", shard.hex().encode())
        old.stop()
        assert len(counting) == 0
        watch = watching.watch(timeout=0)
        counting.put(b"a", b"1")
        assert [event.value for event in watch] == [b"1"]


def test_a_url_may_name_only_a_follower_of_a_shard_without_slots(tmp_path: Path) -> None:
    with group(tmp_path / "old") as old, group(tmp_path / "new", old) as new:
        await_groups(old, 2)
        with group(tmp_path / "follower", new, joins=True) as follower:
            await_groups(follower, 2)
            for face in "blocking", "asyncio":
                with connected(face, follower) as db:
                    watch = db.watch(timeout=0)
                    db.put(b"a", b"1")
                    assert [event.value for event in watch] == [b"1"]


def test_a_watch_goes_on_when_a_later_shard_of_its_url_takes_all_slots(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A quiet watch follows its handle, but not to a shard for which its position means nothing."""

    async def main(old: Running) -> None:
        async with marram.connect_async(f"{url_of(old)},127.0.0.1:{port}") as db:
            watch = await db.watch()
            # The cancelled wait leaves a request, which the old shard answers without events.
            with suppress(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.01)
            joining = {"cluster": address_of(old, "frame"), "shard": "new", "frame_port": 0}
            with serving(tmp_path / "new", resp_port=port, **joining) as new:
                await_groups(old, 2)
                take(new, range(SLOTS))
                await_rest(old, new)
                await db.put(b"a", b"1")
                assert (await asyncio.wait_for(anext(watch), DEADLINE_S)).value == b"1"

    port = free_port()
    monkeypatch.setattr(Shards, "park_ms", lambda *_: 1)
    with group(tmp_path / "old") as old:
        await_groups(old, 1)
        asyncio.run(main(old))


@both_faces
def test_a_watch_waits_for_its_shard_although_a_later_one_of_its_url_answers(
    tmp_path: Path, face: str
) -> None:
    port = free_port()
    with group(tmp_path / "old") as old:
        await_groups(old, 1)
        joining = {"cluster": address_of(old, "frame"), "shard": "new", "frame_port": 0}
        with connected(face, old, f"localhost:{port}", timeout=1) as db:
            db.put(b"a", b"1")
            watch = db.watch(timeout=0)
            with serving(tmp_path / "new", resp_port=port, **joining) as new:
                await_groups(new, 2)
                old.stop()
                with pytest.raises(marram.ConnectionLost):
                    list(watch)
