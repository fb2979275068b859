"""Work that gets no thread for a while is done once threads can be started again."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from marram.foundation.protocol.replies import ErrorReply
from marram.server.node.work import RETRY_S, Work
from tests.server.node.harness import World
from tests.server.node.replicas import Net, told
from tests.server.node.test_large_values import ELEMENTS, begin
from tests.simulated.faulty import FaultyEnv

RETRY_MS = int(RETRY_S * 1000)


@contextmanager
def no_threads() -> Iterator[None]:
    def refuse(*arguments: object) -> None:
        raise RuntimeError("can't start new thread")

    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(FaultyEnv, "start", refuse)
        yield


def test_commands_that_need_a_thread_are_answered_later(caplog: pytest.LogCaptureFixture) -> None:
    first = World(durability="none")
    first.client()("RPUSH", "stored", *ELEMENTS)
    first.client()("SAVE")
    first.close()
    world = World(machine=first.machine, durability="none")
    world.client()("RPUSH", "live", *ELEMENTS)
    commands = ["LLEN stored", "RENAME live new", "DEL live", "SAVE", "VERIFY", "WAITAOF 1 0 0"]
    with no_threads():
        waiting = [begin(world.client(), *command.split()) for command in commands]
        for _ in range(3):
            world.advance(RETRY_MS)
            world.node.tick()
        assert not any(each.done for each in waiting)
        assert caplog.text.count("thread marram-load cannot be started") == 1
    world.advance(RETRY_MS)
    assert all(each.done and not isinstance(each.reply, ErrorReply) for each in waiting)
    assert world.client()("LLEN", "new") == len(ELEMENTS)
    world.close()


def test_a_shard_elects_a_leader_and_a_replica_catches_up_later() -> None:
    net = Net()
    with no_threads():
        founder, primary = net.world("a", cluster="new"), net.world("p")
        primary.client()("SET", "k", "v")
        replica = net.world("r", "p")
        net.advance(1000)
    net.advance(3000)
    assert told(founder.client(), "GET", "k") is None
    assert told(replica.client(), "GET", "k") == b"v"


def test_the_jobs_behind_one_that_ends_its_thread_are_done(monkeypatch: pytest.MonkeyPatch) -> None:
    world, threads, outcomes = World(durability="none"), [], []
    with monkeypatch.context() as patched:
        patched.setattr(FaultyEnv, "start", lambda env, name, run: threads.append(run))
        work = Work(world.node.env, world.node.loop, "marram-any")
        work.do(sys.exit, outcomes.append)
        work.do(lambda: "queued", outcomes.append)
        with pytest.raises(SystemExit):
            threads.pop()()
    world.advance(1)
    work.do(lambda: "later", outcomes.append)
    world.advance(1)
    assert "SystemExit" in str(outcomes[0]) and outcomes[1:] == ["queued", "later"]
    world.close()
