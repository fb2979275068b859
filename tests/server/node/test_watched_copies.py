"""A copy that a watch maintains equals the shards' keys, whatever deletes them while slots move.

The engine is memory, because lsm may drop an expired key without an event.
"""

from __future__ import annotations

import random

import pytest

from marram.foundation.coding.entry import entry_of, flat
from marram.foundation.coding.slots import slot_of
from marram.foundation.protocol.replies import OK
from marram.server.sharding.vetting import ASK_NS
from tests.depth import deep
from tests.server.node.lives import vanish
from tests.server.node.replicas import Net
from tests.server.node.test_shards import Story, is_held, net, shard
from tests.server.node.watching import Watcher

__all__ = ["net"]

FOUND = (3, 9)  # a range deletion at a shard without slots was reported for all slots


class Deletions(Story):
    """Shards of one node each, which are added and removed."""

    def change(self) -> None:
        """Change one key, if a shard serves it."""
        rng, tag = self.rng, f"{{{self.rng.randrange(12)}}}"
        key, hash_, field = tag + rng.choice("abc"), tag + "h", rng.choice("fg")
        self.written += 1
        ttl_ms = rng.choice((5, 50, 300, 1000))
        words = rng.choice(
            [
                ("SET", key, self.written),
                ("SET", key, self.written, "PX", ttl_ms),
                ("APPEND", key, "x"),
                ("PEXPIRE", rng.choice((key, hash_)), ttl_ms),
                (rng.choice(("DEL", "PERSIST")), rng.choice((key, hash_))),
                ("HSET", hash_, field, self.written),
                ("HDEL", hash_, field),
                ("HPEXPIRE", hash_, ttl_ms, "FIELDS", 1, field),
            ]
        )
        for name in self.leaders():
            if slot_of(key.encode()) in shard(self.net, name).own:
                self.client(name)(*words)

    def clear(self) -> None:
        """Delete a range, or all keys, at any shard."""
        for name in self.leaders():
            client, tag = self.client(name), f"{{{self.rng.randrange(12)}}}"
            what = self.rng.random() / (10 if shard(self.net, name).moves.leaving else 1)
            if what < 0.003:
                client("FLUSHALL")
            elif what < 0.01 and not is_held(self.net, name):
                number, _ = client("SNAPSHOT", "OPEN")
                client("COMMITAT", number, "WRITES", 1, "DELRANGE", tag + "b", tag + "z")

    def resize(self, new: str) -> None:
        """Add a shard, or drain one, or remove one that is drained."""
        old, heir = self.rng.sample(self.names, 2)
        leaver = shard(self.net, old)
        if len(self.groups) < 3:
            self.calm()
            self.net.world(new, cluster="new", beside=heir)
            self.groups[new] = new
            self.wait(self.are_whole)
        elif leaver.own:
            self.client(heir)("CLUSTER", "TAKE", str(leaver.own))
        else:
            self.calm()
            if self.client(heir)("CLUSTER", "REMOVE", leaver.shard_id.hex()) == OK:
                del self.groups[old]
                self.wait(self.are_whole)
                vanish(self.net, old)

    def watch(self) -> None:
        """Read the changes, or resume after a recent one."""
        events = self.copier.events
        if self.rng.random() < 0.8 or not events:
            self.copier.read()
            return
        del events[max(1, len(events) - self.rng.randrange(50)) :]
        at = self.rng.choice(self.names)
        self.copier = Watcher(self.net, at, events[-1].position, copies=True)
        self.copier.events = events

    def check_copy(self) -> None:
        """Once all moves have ended and all deadlines have passed, the copy has the same values."""
        self.calm()
        # A shard that has just restarted holds commands back while it asks the others.
        if any(is_held(self.net, name) for name in self.names):
            self.net.advance(ASK_NS // 10**6)
        for _ in range(10):  # a read ends at the first request that fails
            self.copier.read()
        copy: dict[bytes, bytes] = {}
        for event in self.copier.events:
            event.apply(copy)
        assert copy == {
            key: flat(entry_of(client.world.store.engine.spaces[0].get(key)), lambda: None)[0]
            for client in map(self.client, self.names)
            for key in client("KEYS", "*")
        }


@pytest.mark.slow
@pytest.mark.parametrize("seed", sorted({*range(deep(10)), *FOUND}))
def test_a_watch_keeps_its_copy_equal_to_the_keys_of_all_shards(net: Net, seed: int) -> None:
    rng = random.Random(seed)
    story = Deletions(net, rng, dict.fromkeys("xy", 1))
    story.wait(story.are_whole)
    for new in "cdefgh":
        story.resize(new)
        net.delay_ms = lambda: int(rng.choice((0, 10, 200)) * rng.random())
        for _ in range(40):
            if rng.random() < 0.15:
                story.disturb()
            for _ in range(4):
                story.change()
            story.clear()
            if rng.random() < 0.2:
                story.watch()
            net.advance(rng.choice((1, 10, 50, 100)))
        if rng.random() < 0.6:
            story.check_copy()
    story.check_copy()
