"""A move of slots ends, whatever the keys are like and whatever programs do meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from marram.cluster.sharding.moves import Moves
from marram.cluster.sharding.progress import LEADER_CHANGED, LOG_LOST, OUTRUN, RANGE_DELETED
from marram.foundation.coding.slots import ALL_SLOTS, slot_of
from marram.foundation.protocol.replies import ErrorReply
from marram.foundation.protocol.resp import encode
from marram.server.node.maintenance.stalls import ImportPace
from marram.server.sharding import slot_migration
from tests.server.node.harness import PENDING, Client
from tests.server.node.lives import status_of, vanish
from tests.server.node.replicas import Net
from tests.server.node.test_shards import begin, move, net, shard, shard_leader

__all__ = ["net"]

pytestmark = pytest.mark.slow


def fill(client: Client, count: int) -> None:
    client("MSET", *[word for n in range(count) for word in (f"{{moves}}{n}", "v" * 100)])


def test_large_collections_arrive_whole_in_small_batches(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = begin(net, "ab").values()
    names = [f"{number * 7 % 1500:0800}" for number in range(1500)]
    a("RPUSH", "list", *names)
    a("SADD", "set", *names)
    a("ZADD", "zset", *[word for name in names for word in (int(name) % 9, name)])
    a("HSET", "hash", *[word for name in names for word in (name, "v")])
    a("HEXPIRE", "hash", 1000, "FIELDS", 700, *names[:700])
    a("EXPIRE", "zset", 1000)
    for number, name in enumerate(names, 1):
        a("XADD", "stream", number, "f", name)
    a("XGROUP", "CREATE", "stream", "g", 0)
    a("XREADGROUP", "GROUP", "g", "c", "COUNT", 600, "STREAMS", "stream", ">")
    a("XDEL", "stream", 1500)
    questions = [
        ("LRANGE", "list", 0, -1),
        ("SORT", "set", "ALPHA"),
        ("ZRANGE", "zset", 0, -1, "WITHSCORES"),
        ("PEXPIRETIME", "zset"),
        ("PEXPIRETIME", "list"),
        ("HGETALL", "hash"),
        ("HPEXPIRETIME", "hash", "FIELDS", len(names), *names),
        ("DUMP", "stream"),
    ]
    before = [encode(a(*question), 2) for question in questions]
    sizes, write = [], shard(net, "b").write_moved

    def measure(changes: Any, progress: bytes) -> None:
        sizes.append(sum(len(change[3] or b"") for change in changes))
        write(changes, progress)

    monkeypatch.setattr(shard(net, "b"), "write_moved", measure)
    move(net, b, "0-16383")
    assert max(sizes) < 1 << 20
    assert [encode(b(*question), 2) for question in questions] == before


def test_the_source_may_search_for_the_next_keys_as_long_as_it_answers(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    a, b = begin(net, "ab").values()
    a("SET", "k", "v")
    loop, work = a.world.node.loop, a.world.node.feeds._work
    do = work.do
    monkeypatch.setattr(work, "do", lambda *job: loop.call_later(25, lambda: do(*job)))
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(30_000)
    assert b("GET", "k") == b"v"


@pytest.mark.parametrize("tag", ["moves", "stays", "target"])
def test_deleting_a_range_with_a_tag_does_not_restart_the_copy(net: Net, tag: str) -> None:
    a, b = begin(net, "ab").values()
    move(net, b, str(slot_of(b"target")))
    fill(a, 2500)
    owner = b if tag == "target" else a
    owner("MSET", f"{{{tag}}}a", "v", f"{{{tag}}}z", "v")
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", slot_of(b"moves"))
    while not shard(net, "b").moves.arrival or not shard_leader(net, "b").importer.rows:
        net.advance(1)
    number, _ = owner("SNAPSHOT", "OPEN")
    reply = owner("COMMITAT", number, "WRITES", 1, "DELRANGE", f"{{{tag}}}a", f"{{{tag}}}z")
    assert not isinstance(reply, ErrorReply)
    while shard(net, "b").moves.arrival:
        net.advance(1)
    assert slot_of(b"moves") in shard(net, "b").own
    net.advance(1000)
    assert a("KEYS", "*[az]") + b("KEYS", "*[az]") == [f"{{{tag}}}z".encode()]
    assert a("DBSIZE") + b("DBSIZE") == 2501


def test_sync_rate_limits_the_copy_but_not_the_changes_after_it(net: Net) -> None:
    a, b = begin(net, "ab").values()
    shard(net, "b").sync_rate = 50_000
    fill(a, 1500)
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(1000)
    assert shard(net, "a").own == ALL_SLOTS
    fill(a, 5000)
    net.advance(1000)
    assert b("DBSIZE") == 5000


@pytest.mark.parametrize("is_begun", [False, True])
def test_an_unfinished_copy_is_cancelled_after_a_restart(net: Net, is_begun: bool) -> None:
    a, b = begin(net, "ab").values()
    shard(net, "b").sync_rate = 1000
    fill(a, 1500)
    if not is_begun:
        net.cut(a.world, b.world)
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(1000)
    again = net.crash("b", 1, 1)
    shard(net, "b").sync_rate = 1000
    net.advance(6000)
    again.client()("CLUSTER", "TAKE", "NOTHING")
    net.heal()
    net.advance(3000)
    assert shard(net, "b").moves == Moves()
    assert shard(net, "a").own == ALL_SLOTS


def stuck(net: Net, name: str) -> str:
    """The problem of a shard's import, with its advice; "" if it has none."""
    return "".join(it for it in status_of(net.worlds[name])["problems"] if "take its slots" in it)


def fill_target_after_the_copy(net: Net) -> None:
    """Shard b has the whole copy, but no room for the writes that were made meanwhile."""
    a, b = begin(net, "ab").values()
    a("SET", "k", "v")
    b("CONFIG", "SET", "maxmemory", "5000")
    fill(a, 2)
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "0-16383")
    while not shard_leader(net, "b").importer.rows:
        net.advance(1)
        if len(a.world.node.feeds):
            a("SET", "large", "v" * 10_000)
    net.advance(1000)


def restart_full(net: Net) -> None:
    net.crash("b", 1, 1, options={"max_bytes": 5000})
    net.advance(6000)


def test_a_move_that_has_not_asked_for_its_slots_is_cancelled_after_restarts(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slot_migration, "_COUNT", 2)
    fill_target_after_the_copy(net)
    restart_full(net)
    restart_full(net)
    assert stuck(net, "b").endswith("--cancel` ends it")
    net.worlds["b"].client()("CLUSTER", "TAKE", "NOTHING")
    net.advance(1000)
    assert (shard(net, "b").moves, shard(net, "a").own) == (Moves(), ALL_SLOTS)


def test_a_move_is_not_cancelled_if_one_of_its_leaders_may_have_asked_without_a_promise(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slot_migration, "_COUNT", 2)
    fill_target_after_the_copy(net)
    with monkeypatch.context() as like_0_9:
        # A leader of release 0.9 may ask for the slots without writing the row of the moves.
        like_0_9.setattr(slot_migration.SlotImporter, "advance", lambda _: None)
        restart_full(net)
    for _ in range(2):
        restart_full(net)
        assert "cannot be cancelled, because a leader of release 0.9" in stuck(net, "b")
        net.worlds["b"].client()("CLUSTER", "TAKE", "NOTHING")
    net.worlds["b"].client()("CONFIG", "SET", "maxmemory", "0")
    net.advance(1000)
    assert shard(net, "b").own == ALL_SLOTS


# -- a partner with a new leader -------------------------------------------------------------------


@pytest.mark.parametrize("change", ["handover", "crash", "silence"])
def test_a_move_finds_the_new_leader_of_its_source_within_two_seconds(
    net: Net, monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    a, b, *_ = begin(net, "abefghij").values()
    followers = [net.world(name, cluster="a") for name in "cd"]
    net.advance(8000)
    # Both leaders begin their rounds of gossip with other shards, as at the worst moment.
    for name in "bcd":
        connections, partner = shard(net, name).connections, shard(net, "a" if name == "b" else "b")
        ids = sorted(connections.shard_ids(), key=lambda each: each == partner.shard_id)
        turn = (net.worlds[name].machine.monotonic_ns() // 10**9) % len(ids)
        ids = ids[-turn:] + ids[:-turn]
        monkeypatch.setattr(connections, "shard_ids", lambda ids=ids: ids)
    if change == "handover":
        # As in release 0.9, the new leader does not make itself known, so the target must ask.
        for name in "cd":
            monkeypatch.setattr(shard(net, name).connections, "shard_ids", list)
        a("CLUSTER", "HANDOVER")
    else:
        vanish(net, "a", is_silent=change == "silence")
    b("CLUSTER", "TAKE", "0-99")
    while not any(each.node.member.membership.leads for each in followers):
        net.advance(10)
    net.advance(2000)
    assert len(shard(net, "b").own) == 100


# -- rule no-endless-move-unseen -------------------------------------------------------------------


def delete_a_range(net: Net, name: str) -> None:
    client = net.worlds[name].client()
    client("COMMITAT", client("SNAPSHOT", "OPEN")[0], "WRITES", 1, "DELRANGE", "x", "y")


def change_the_leader(net: Net) -> None:
    membership = net.worlds["b"].node.member.membership
    membership.observe_epoch(membership.epoch + 1)


def lose_the_log(net: Net) -> None:
    """The source's disk is full, so it removes the log that it has kept for the import."""
    source = net.worlds["a"]
    source.client()("SET", "k", "v")
    source.client()("SAVE")
    net.advance(100)
    while source.store.room.pace.remove_kept_logs():
        pass


RESTARTS: dict[str, tuple[Callable[[Net], None], str]] = {
    "leader": (change_the_leader, LEADER_CHANGED),
    "range at the source": (lambda net: delete_a_range(net, "a"), RANGE_DELETED),
    "range at the target": (lambda net: delete_a_range(net, "b"), RANGE_DELETED),
    "log": (lose_the_log, LOG_LOST),
}


@pytest.mark.parametrize("how", RESTARTS)
def test_a_copy_that_keeps_starting_over_is_reported_with_its_cause(
    net: Net, monkeypatch: pytest.MonkeyPatch, how: str
) -> None:
    monkeypatch.setattr(slot_migration, "_COUNT", 10)
    a, b = begin(net, "ab").values()
    target, (disturb, cause) = shard(net, "b"), RESTARTS[how]
    target.sync_rate = 5000
    fill(a, 105)  # so that one reply has the copy's last keys, and the changes after them
    b("CLUSTER", "TAKE", "0-16383")
    for times in range(1, 4):
        assert not stuck(net, "b"), "two restarts are ordinary"
        while not target.moves.arrival or not len(b.world.store.engine.spaces[0]):
            net.advance(100)
        disturb(net)
        while target.moves.restarts.times < times:
            net.advance(100)
            assert not target.own
    target.sync_rate = 200
    for _ in range(20):
        assert f"was restarted 3 times. The last cause: {cause}" in stuck(net, "b")
        assert cause in target.status()["trouble"]
        net.advance(1000)
    net.advance(25_000)
    assert target.moves.arrival and not stuck(net, "b"), "this attempt gets further"
    net.advance(30_000)
    assert (target.moves, b("DBSIZE") >= 100) == (Moves(), True)


def test_an_import_whose_leaders_keep_changing_after_the_copy_is_reported(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With lsm, each write to a huge collection can stall a leader until it is deposed."""
    monkeypatch.setattr(slot_migration.SlotImporter, "_promise", lambda *_: None)
    begin(net, "ab")["b"]("CLUSTER", "TAKE", "0-16383")
    net.advance(500)
    for _ in range(3):
        assert not stuck(net, "b")
        change_the_leader(net)
        net.advance(6000)
    assert f"was restarted 3 times. The last cause: {LEADER_CHANGED}" in stuck(net, "b")


def test_a_move_that_waits_for_an_earlier_receiver_says_so(net: Net) -> None:
    a, b = begin(net, "ab").values()
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "0-99")
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    disk = vanish(net, "b")
    a("CLUSTER", "TAKE", "0-99")
    net.advance(3000)
    assert "has not confirmed" in stuck(net, "a")
    net.world("b", machine=disk)
    net.advance(6000)
    assert (shard(net, "a").own, stuck(net, "a")) == (ALL_SLOTS, "")


def test_a_receiver_that_has_confirmed_is_not_blamed_while_the_old_keys_are_deleted(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slot_migration, "_SLICE_KEYS", 1)
    a, b = begin(net, "ab").values()
    fill(a, 300)
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "0-16383")
    while not shard(net, "a").moves.leaving:
        net.advance(1)
    disk = vanish(net, "b")
    a("CLUSTER", "TAKE", "0-16383")
    net.advance(3000)
    net.world("b", machine=disk)
    while not shard(net, "a").moves.orphaned:
        net.advance(100)
    assert not stuck(net, "a")


def test_one_handover_at_the_source_is_not_reported_while_the_copy_is_repeated(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(slot_migration, "_COUNT", 10)
    monkeypatch.setattr(slot_migration, "_SLICE_KEYS", 1)
    a, b = begin(net, "ab").values()
    for name in "cd":
        net.world(name, cluster="a")
    net.advance(5000)
    target = shard(net, "b")
    target.sync_rate = 20_000
    fill(a, 1000)
    b("CLUSTER", "TAKE", "0-16383")
    net.advance(4000)
    a("CLUSTER", "HANDOVER")
    while not target.moves.orphaned:
        net.advance(10)
    while not target.own:
        assert not stuck(net, "b")
        net.advance(500)


def test_the_copy_waits_for_the_followers_of_the_target(net: Net) -> None:
    a, b = begin(net, "ab").values()
    followers = [net.world(name, cluster="b") for name in "cd"]
    net.advance(5000)
    fill(a, 2500)
    b("CLUSTER", "TAKE", "0-16383")
    for follower in followers:
        net.cut(b.world, follower)
    net.advance(400)
    assert 0 < shard_leader(net, "b").importer.rows <= 1000


def test_a_move_goes_on_after_its_copy_has_outlasted_the_ack_timeout(net: Net) -> None:
    a, b = begin(net, "ab").values()
    followers = [net.world(name, cluster="b") for name in "cd"]
    net.advance(5000)
    a("SET", "k", "v")
    b("CLUSTER", "TAKE", "0-16383")
    for follower in followers:
        net.cut(b.world, follower)
    net.advance(400)
    assert shard(net, "a").own == ALL_SLOTS
    shard(net, "b")._outbox.give_up(0, b.world.store.last)
    net.heal()
    net.advance(5000)
    assert shard(net, "b").own == ALL_SLOTS


def test_the_source_frees_its_log_after_a_move_was_cancelled_while_catching_up(net: Net) -> None:
    a, b = begin(net, "ab").values()
    fill(a, 1500)
    net.delay_ms = lambda: 5
    b("CLUSTER", "TAKE", "0-16383")
    importer = shard_leader(net, "b").importer
    while not importer.rows:
        net.advance(1)
    fill(a, 5000)
    while importer.rows < 2000:
        net.advance(1)
    b("CLUSTER", "TAKE", "NOTHING")
    net.advance(1000)
    assert a.world.store.history.stats()["followers"]
    net.advance(61_000)
    assert not a.world.store.history.stats()["followers"]
    move(net, b, "0-16383")
    assert b("DBSIZE") == 5000


# -- beside a bulk writer --------------------------------------------------------------------------


class Race:
    """All slots move from a to b, while a client writes. In a step, b imports ten changes."""

    STEP_MS = 50

    def __init__(self, net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(slot_migration, "_COUNT", 10)
        self.net = net
        self.a, self.b = begin(net, "ab").values()
        self.stalls = self.a.world.node.upkeep.stalls
        self.acknowledged = 0
        self.waited = self.longest_wait = 0  # in steps
        fill(self.a, 500)
        net.delay_ms = lambda: self.STEP_MS // 2
        self.b("CLUSTER", "TAKE", "0-16383")

    def step(self, writes: int) -> None:
        """Increment a counter so often, or until a write has to wait."""
        for _ in range(writes):
            reply = self.a.result() if self.waited else self.a("INCR", "n")
            self.waited = self.waited + 1 if reply is PENDING else 0
            if not isinstance(reply, int):
                break
            self.acknowledged = reply
        self.longest_wait = max(self.longest_wait, self.waited)
        self.net.advance(self.STEP_MS)

    def run(self, writes: int, until: Callable[[], object]) -> None:
        for _ in range(1000):
            if until():
                return
            self.step(writes)
        raise AssertionError("it does not end within 1000 steps")


@pytest.mark.parametrize(("writes", "is_stalled"), [(4, False), (10, True), (25, True)])
def test_a_move_ends_beside_any_writer_and_stalls_only_a_fast_one(
    net: Net, monkeypatch: pytest.MonkeyPatch, writes: int, is_stalled: bool
) -> None:
    race = Race(net, monkeypatch)
    race.run(writes, until=lambda: shard(net, "b").own)
    assert int(race.b("GET", "n")) == race.acknowledged
    assert bool(race.stalls.count) == is_stalled and not race.stalls.is_on
    assert race.longest_wait <= 10


@pytest.mark.parametrize("is_outrun", [False, True])
def test_only_an_import_that_loses_ground_to_the_writers_is_reported(
    net: Net, monkeypatch: pytest.MonkeyPatch, is_outrun: bool
) -> None:
    race = Race(net, monkeypatch)
    # The source cannot slow these writers down, as when many are released at the end of each wait.
    monkeypatch.setattr(ImportPace, "is_outrun", lambda *_: False)
    race.run(12, until=lambda: shard_leader(net, "b").importer.rows > 600)
    net.delay_ms = lambda: 500
    for _ in range(50):
        for _ in range(12 if is_outrun else 8):
            race.a("SET", "k", "v")
        net.advance(1000)
        assert is_outrun or not stuck(net, "b")
    assert shard(net, "b").moves.arrival and (OUTRUN in stuck(net, "b")) == is_outrun
    net.advance(16_000)
    assert not stuck(net, "b")


def test_a_burst_that_the_source_admits_after_a_pause_is_not_reported(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    race = Race(net, monkeypatch)
    race.run(20, until=lambda: shard_leader(net, "b").importer.rows > 500)
    net.delay_ms = lambda: 500
    net.advance(50_000)
    assert all(race.a("SET", "k", "v") is not PENDING for _ in range(200))
    while not shard(net, "b").own:
        assert not stuck(net, "b")
        net.advance(5000)


def test_a_write_waits_for_an_import_for_two_seconds_at_most(
    net: Net, monkeypatch: pytest.MonkeyPatch
) -> None:
    race = Race(net, monkeypatch)
    race.run(25, until=lambda: race.stalls.count and not race.stalls.is_on)
    race.step(1000)
    race.run(1, until=lambda: race.longest_wait > 10 and not race.waited)
    assert race.longest_wait == 2000 // Race.STEP_MS


@pytest.mark.parametrize("end", ["cancelled", "cut off"])
def test_an_import_that_stands_still_stalls_no_writer(
    net: Net, monkeypatch: pytest.MonkeyPatch, end: str
) -> None:
    race = Race(net, monkeypatch)
    race.run(25, until=lambda: race.stalls.count)
    if end == "cancelled":
        race.b("CLUSTER", "TAKE", "NOTHING")
    else:
        net.cut(race.a.world, race.b.world)
    net.advance(2200)
    before = race.acknowledged
    for _ in range(10):
        race.step(25)
    assert race.acknowledged == before + 250
