"""The model of a group: it holds, finds what is planted, and is what the code does.

The code comes to every state of the model, on the same way, and to no other state, whatever happens
by itself.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

import pytest

from marram.lab.prove import model
from marram.lab.prove.model import Case, Model, Ways, World, explore
from tests.cluster.raft.cases import MISTAKES, RIGHT
from tests.cluster.raft.steered import ShortWorld, Standing, State, SteeredWorld
from tests.cluster.replication.network import MS, Weather
from tests.depth import DEPTH, SEED, deep

USUAL = ("three members", "one member becomes three")  # states() has disks that sync later
WALKS = max(50, deep(50))  # fewer do not come around
STEPS = 40  # in a walk, at most: most pass the model's bounds before
WITHIN = Case(epochs=2, syncs_at_once=False, begins_late=True)


@pytest.mark.slow
@pytest.mark.parametrize("name", RIGHT if DEPTH >= 2 else USUAL)
def test_every_promise_holds_in_every_state(name: str) -> None:
    states, story = explore(Model(RIGHT[name]))
    assert not story
    assert len(states) > 10_000


@pytest.mark.slow
@pytest.mark.parametrize("name", MISTAKES)
def test_a_mistake_breaks_a_promise(name: str) -> None:
    _, story = explore(MISTAKES[name])
    assert story


# -- the code within the model ---------------------------------------------------------------------


def standing(member: model.Member) -> Standing:
    """What is compared of a state."""
    log = tuple(batch >> 2 for batch in member.log)
    return member.epoch, log, member.synced, member.role == model.LEADER


@cache
def states() -> tuple[Ways, dict[State, World]]:
    """The shortest way to each state of the model, and the first one that looks the same."""
    ways, story = explore(Model(WITHIN))
    assert not story
    found: dict[State, World] = {}
    for world in ways:
        found.setdefault(tuple(sorted(map(standing, world.members))), world)
    return ways, found


@cache
def step_to(world: World, before: World) -> tuple[str, World]:
    """What makes the one of the other, and the world as it is then: members may have changed their
    places. Stories begin alike.
    """
    return next(
        (what, new)
        for what, new in Model(WITHIN).steps(before)
        if isinstance(new, World) and model.canonical(new, (0, 0, 0)) == world
    )


class Story(SteeredWorld):
    """Takes the steps of the model."""

    def __init__(self) -> None:
        super().__init__()
        # A lost message would end its link, and a follower has to sync before it connects again.
        self.network.held = []
        self.seen: set[State] = set()
        self.passed()

    def passed(self) -> None:
        self.seen.add(self.state())

    def tell(self, way: list[World]) -> None:
        now = World()
        for world in way:
            what, now = step_to(world, now)
            wanted = dict(zip("abc", map(standing, now.members), strict=True))
            self.take(what.lower().replace(",", "").split(), wanted)
            self.passed()
            have = {name: self.standing(name) for name in wanted}
            assert have == wanted, f"after {what}"

    def take(self, words: list[str], wanted: dict[str, Standing]) -> None:
        match words:
            case [me, "crashes", *_]:
                self.crash(me)
            case [me, "stands", "for", "epoch", epoch, *_]:
                self.stand(me, int(epoch))
            case [me, "votes", "for", other]:
                self.vote(me, other)
            case [me, "leads", "in", *_]:
                self.hear_answers(me)
            case [me, "leads", "no", "longer"]:
                self.rest(me)
            case [me, "appends", *_]:
                self.write(self.member(me))
            case [me, "syncs", *_]:
                self.sync(me)
            case [me, "takes", _, _, _, whose]:
                self.follow(me, whose[0], lambda: self.standing(me)[:2] == wanted[me][:2])
            case [me, "follows", leader, _, how, *_]:
                self.follow(me, leader, lambda: self.standing(me)[:2] == wanted[me][:2])
                if how == "takes":  # a copy; the code takes batches, and syncs them
                    self.sync(me)
            case _:
                raise AssertionError(words)


def way_to(world: World, ways: Ways) -> list[World]:
    """Each world after a step."""
    way = []
    while (before := ways[world]) is not None:
        way.append(world)
        world = before[0]
    return way[::-1]


@pytest.mark.slow
def test_the_code_reaches_the_models_states_by_the_same_steps(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ways, known = states()
    seen: set[State] = set()
    for state, world in known.items():
        if state not in seen:
            story = Story()
            story.tell(way_to(world, ways))
            seen |= story.seen
    assert seen <= known.keys()
    with capsys.disabled():
        print(f" {len(seen) / len(known):.1%} of the model's states", end="")
    assert len(seen) >= 0.95 * len(known)


class Walk(ShortWorld):
    """Whatever happens by itself, and some bad luck."""

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self.network.weather = Weather(self.rng.choice((1, 1, 10, 50)))

    def sync_ns(self) -> int:
        return super().sync_ns() * self.rng.choice((1, 1, 1, 10, 100))

    def step(self) -> None:
        kind = self.rng.random()
        if kind < 0.6:
            for leader in self.nodes.values():
                if leader.is_primary:
                    self.write(leader)
        elif kind < 0.7:
            node = self.rng.choice(list(self.nodes.values()))
            node.crash(self.rng.choice((0.0, 1.0)))
            node.start()
        elif kind < 0.85:
            self.do_cut()
        else:
            self.do_mend()

    def walk(self) -> Iterator[State]:
        """Every state it passes, as long as it is within the model's bounds."""
        for _ in range(STEPS):
            self.step()
            until = self.loop.now_ns + int(self.rng.random() ** 2 * 100 * MS)
            while self.loop.run_one(until):
                state = self.state()
                if any(s[0] > WITHIN.epochs or len(s[1]) > WITHIN.batches for s in state):
                    return
                yield state


@pytest.mark.slow
def test_the_code_never_leaves_the_models_states() -> None:
    _, known = states()
    seen = set()
    for seed in range(SEED, SEED + WALKS):
        for state in Walk(seed).walk():
            assert state in known, f"Walk({seed}) comes to {state}"
            seen.add(state)
    assert len(seen) > 50
