"""The group as a model: every state that elections, replication by pull, commitment and reads can
come to, within bounds.

    python -m tests.cluster.replication.model           # all cases, with the number of states
    python -m tests.cluster.replication.model NAME      # one; a planted mistake tells its shortest
    story

A step is what one member does: stand for an epoch, vote, begin to lead, append, sync, follow (and
cut what its leader does not have), take a full copy, take a batch, crash, answer a pulse, read.
Looked at in each state are the promises:

    one leader an epoch; what was committed, or shown to a reader, is in the log of every later
    leader, and no member that knows of it takes it back; a read that was confirmed is not older
    than what anybody was told before it began.

What makes the model small: messages are facts that stay true (a vote, a position on disk), and may
be used at once, late or never; so loss, delay and another order need no steps of their own. Who
hears that something is committed hears it at once: that only makes more promises. Members that
could be exchanged count once. A batch is named by its epoch and its place, for one leader wrote it.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import NamedTuple

NAMES = "ABC"
NO_NODE = -1
FOLLOWS, STANDS, LEADS = range(3)
MEMBERS = range(3)
PLAIN, JOINT, FINAL = range(3)  # what a batch says of the members

Log = tuple[int, ...]
"""Batches as 4 * epoch + what it says of the members."""


class Member(NamedTuple):
    epoch: int = 0  # on its disk, as `voted` is
    voted: bool = False  # in that epoch
    log: Log = (0,)
    synced: int = 1  # batches on its disk
    known: int = 0  # committed, as a leader said since the start
    role: int = FOLLOWS
    upstream: int = NO_NODE
    heard: tuple[int, ...] = ()  # who stands: 1 for each vote; who leads: what each disk has


class World(NamedTuple):
    members: tuple[Member, ...] = (Member(),) * 3
    told: Log = (0,)  # the longest log that anybody was told of
    told_by: int = 0  # the epoch in which
    reader: int = NO_NODE  # a leader that was read, and had not all that was told by then, ...
    answers: tuple[int, ...] = ()  # ... and who answered its pulse since


class Case(NamedTuple):
    """Bounds, a planted mistake, and the voters: before a change, while it is made, after it."""

    epochs: int = 3
    batches: int = 3  # the first one is common to all
    mistake: str = ""
    voters: tuple[tuple[tuple[int, ...], ...], ...] = (((0, 1, 2),),)
    syncs_at_once: bool = True  # what is not synced is as if it had not come
    begins_late: bool = False  # no client's write before the leader's own first batch is committed
    start: World = World()  # later than the beginning, where the way there is long


class Broken(NamedTuple):
    """A promise that does not hold."""

    what: str


Step = tuple[str, World | Broken]


def reached(values: tuple[int, ...], sets: tuple[tuple[int, ...], ...]) -> int:
    """As replication/quorum.py has it."""
    return min([sorted([values[i] for i in s], reverse=True)[len(s) // 2] for s in sets])


def common(one: Log, other: Log) -> int:
    """How long the two are the same."""
    place = 0
    while place < min(len(one), len(other)) and one[place] == other[place]:
        place += 1
    return place


def show(log: Log) -> str:
    """[0 1 2+]: the epochs of batches; + begins a change of members, ! ends it."""
    return "[" + " ".join([f"{batch >> 2}{('', '+', '!')[batch & 3]}" for batch in log]) + "]"


class Model:
    """All steps of a case."""

    def __init__(self, case: Case) -> None:
        self.case = case

    def voters(self, log: Log) -> tuple[tuple[int, ...], ...]:
        """By the newest row in the log, committed or not."""
        rows = self.case.voters
        return rows[max([batch & 3 for batch in log])] if len(rows) > 1 else rows[0]

    def steps(self, world: World) -> Iterator[Step]:
        """What may happen next."""
        for me in MEMBERS:
            yield from self.crash(world, me)
            yield from self.stand(world, me)
            member = world.members[me]
            if member.role == STANDS:
                yield from self.ask(world, me)
                yield from self.lead(world, me)
            elif member.role == LEADS:
                yield from self.append(world, me)
                yield from self.read(world, me)
                yield from self.rest(world, me)
            yield from self.answer(world, me)
            yield from self.sync(world, me)
            yield from self.follow(world, me)

    # -- what a member does ------------------------------------------------------------------------

    def crash(self, world: World, me: int) -> Iterator[Step]:
        member = world.members[me]
        is_idle = member.role == FOLLOWS and member.upstream == NO_NODE and not member.known
        if is_idle and member.synced == len(member.log):
            return
        log, mistake = member.log[: member.synced], self.case.mistake
        voted = member.voted and mistake != "forgets its vote"
        known = len(log) if mistake == "calls what it finds committed" else 0
        changed = Member(member.epoch, voted, log, len(log), known)
        yield f"{NAMES[me]} crashes and starts again", self.then(world, {me: changed})

    def stand(self, world: World, me: int) -> Iterator[Step]:
        member = world.members[me]
        newest = max(each.epoch for each in world.members)
        if any(me in each for each in self.voters(member.log)):
            for epoch in range(member.epoch + 1, min(self.case.epochs, newest + 1) + 1):
                votes = tuple(int(i == me) for i in MEMBERS)
                changed = left(member, epoch, voted=True)._replace(role=STANDS, heard=votes)
                what = f"{NAMES[me]} stands for epoch {epoch}, with {show(member.log)}"
                yield what, self.then(world, {me: changed})

    def ask(self, world: World, me: int) -> Iterator[Step]:
        """Others vote."""
        member, mistake = world.members[me], self.case.mistake
        tip = (member.log[-1] >> 2, len(member.log))
        for other in MEMBERS:
            voter = world.members[other]
            has_vote = voter.epoch < member.epoch or (
                voter.epoch == member.epoch and not voter.voted
            )
            theirs = (voter.log[-1] >> 2, len(voter.log))
            is_fit = tip[1] >= theirs[1] if mistake == "prefers longer logs" else tip >= theirs
            if other == me or not has_vote or not is_fit:
                continue
            changed = left(voter, member.epoch, voted=True)
            if mistake == "keeps its old link":
                changed = changed._replace(upstream=voter.upstream)
            if mistake == "keeps its old reign" and voter.role == LEADS:
                changed = voter._replace(epoch=member.epoch, voted=True)
            voted = member._replace(heard=put(member.heard, other, 1))
            what = f"{NAMES[other]} votes for {NAMES[me]}"
            yield what, self.then(world, {me: voted, other: changed})

    def lead(self, world: World, me: int) -> Iterator[Step]:
        """Whoever is elected syncs what it has, and appends an empty batch of its epoch."""
        member, told = world.members[me], world.told
        is_full = len(member.log) >= self.case.batches
        if is_full or reached(member.heard, self.voters(member.log)) != 1:
            return
        what = f"{NAMES[me]} leads in epoch {member.epoch}"
        if any(each.role == LEADS and reign(each) == member.epoch for each in world.members):
            yield what, Broken(f"two leaders in epoch {member.epoch}")
        elif world.told_by < member.epoch and common(told, member.log) < len(told):
            yield what, Broken(f"{show(told)} was told, and it has {show(member.log)}")
        else:
            size = len(member.log)
            disks = tuple(size if i == me else 0 for i in MEMBERS)
            changed = member._replace(
                role=LEADS, synced=size, heard=disks, log=(*member.log, 4 * member.epoch)
            )
            yield what, self.then(world, {me: changed})

    def append(self, world: World, me: int) -> Iterator[Step]:
        member = world.members[me]
        has_own = member.known > 0 and member.log[member.known - 1] >> 2 == reign(member)
        if len(member.log) >= self.case.batches or (self.case.begins_late and not has_own):
            return
        kinds, row = [PLAIN], max([batch & 3 for batch in member.log])
        is_done = row == PLAIN or row in [batch & 3 for batch in member.log[: member.known]]
        if row + 1 < len(self.case.voters) and has_own and is_done:
            kinds.append(FINAL if self.case.mistake == "changes members at once" else row + 1)
        for kind in kinds:
            changed = member._replace(log=(*member.log, 4 * reign(member) + kind))
            what = ("a batch", "the row that begins a change", "the row that ends it")[kind]
            yield f"{NAMES[me]} appends {what}", self.then(world, {me: changed})

    def read(self, world: World, me: int) -> Iterator[Step]:
        """Worth a step only where the answer would be too old."""
        member = world.members[me]
        if world.reader == NO_NODE and common(member.log, world.told) < len(world.told):
            what = f"{NAMES[me]} is read, with {show(member.log)}"
            if self.case.mistake == "does not confirm reads":
                yield what, Broken(f"{show(world.told)} was told before")
            else:
                answers = tuple(int(i == me) for i in MEMBERS)
                yield what, world._replace(reader=me, answers=answers)

    def answer(self, world: World, me: int) -> Iterator[Step]:
        """The pulse of the leader that was read."""
        member = world.members[me]
        if world.reader == NO_NODE or world.answers[me]:
            return
        leader = world.members[world.reader]
        if member.epoch > reign(leader):
            return
        answers = put(world.answers, me, 1)
        what = f"{NAMES[me]} answers {NAMES[world.reader]}'s pulse"
        if reached(answers, self.voters(leader.log)):
            yield what, Broken("a read is confirmed, and too old")
            return
        is_same = member.epoch == reign(leader)
        changed = {} if is_same else {me: left(member, reign(leader), voted=False)}
        yield what, self.then(world._replace(answers=answers), changed)

    def rest(self, world: World, me: int) -> Iterator[Step]:
        """A leader that nobody answers leads no longer."""
        changed = world.members[me]._replace(role=FOLLOWS, heard=())
        yield f"{NAMES[me]} leads no longer", self.then(world, {me: changed})

    def sync(self, world: World, me: int) -> Iterator[Step]:
        member = world.members[me]
        if member.synced < len(member.log):
            changed = {me: member._replace(synced=len(member.log))}
            heard_by = me if member.role == LEADS else member.upstream
            if heard_by != NO_NODE:
                leader = changed.get(heard_by, world.members[heard_by])
                changed[heard_by] = leader._replace(heard=put(leader.heard, me, len(member.log)))
            yield f"{NAMES[me]} syncs {show(member.log)}", self.then(world, changed)

    def follow(self, world: World, me: int) -> Iterator[Step]:
        """Take a batch of the leader's, or begin to follow one: by a cut, or by a copy."""
        member, mistake = world.members[me], self.case.mistake
        for other in MEMBERS:
            leader = world.members[other]
            if leader.role != LEADS or other == me:
                continue
            theirs = leader.log[: leader.synced]
            if member.upstream == other and len(member.log) < len(theirs):
                log = theirs[: len(member.log) + 1]
                changed = {me: member._replace(log=log)}
                if self.case.syncs_at_once or mistake == "acknowledges before it syncs":
                    changed[other] = leader._replace(heard=put(leader.heard, me, len(log)))
                yield f"{NAMES[me]} takes a batch of {NAMES[other]}'s", self.then(world, changed)
            if member.upstream == other or member.epoch > reign(leader) or member.role == LEADS:
                continue
            place = common(member.log, theirs)
            plans = [("cuts its log to", theirs[:place], member.known)]
            if theirs != member.log:
                known = len(theirs) if mistake == "calls a copy committed" else 0
                plans.append(("takes a copy,", theirs, known))
            for how, log, known in plans:
                what = f"{NAMES[me]} follows {NAMES[other]}, and {how} {show(log)}"
                if place < member.known:
                    yield what, Broken(f"it knew {member.known} batches to be committed")
                    continue
                voted = member.voted and member.epoch == reign(leader)
                follower = Member(reign(leader), voted, log, len(log), known, upstream=other)
                heard = put(leader.heard, me, len(log))
                changed = {me: follower, other: leader._replace(heard=heard)}
                yield what, self.then(world, changed)

    # -- what follows at once ----------------------------------------------------------------------

    def then(self, world: World, changed: dict[int, Member]) -> World | Broken:
        """The world after a step: links and reads of an old reign end; more is committed."""
        before, members = world.members, list(world.members)
        for me, member in changed.items():
            members[me] = synced(member, me) if self.case.syncs_at_once else member

        def is_over(leader: int) -> bool:
            now = members[leader]
            return now.role != LEADS or reign(now) != reign(before[leader])

        for me, member in enumerate(members):
            if member.upstream != NO_NODE and is_over(member.upstream):
                members[me] = member._replace(upstream=NO_NODE)
        reader, answers = world.reader, world.answers
        if reader != NO_NODE and is_over(reader):
            reader, answers = NO_NODE, ()
        told, told_by = world.told, world.told_by
        for me, leader in enumerate(members):
            if leader.role != LEADS:
                continue
            level = reached(leader.heard, self.voters(leader.log))
            is_own = level > 0 and leader.log[level - 1] >> 2 == reign(leader)
            if level > leader.known and (is_own or self.case.mistake == "commits by counting"):
                log = leader.log[:level]
                members[me] = leader._replace(known=level)
                if common(log, told) < min(level, len(told)):
                    return Broken(f"{NAMES[me]} commits {show(log)}, and {show(told)} was before")
                if level > len(told):
                    told, told_by = log, reign(leader)
        for me, member in enumerate(members):
            if member.upstream != NO_NODE:
                known = min(members[member.upstream].known, len(member.log))
                members[me] = member._replace(known=max(known, member.known))
        return World(tuple(members), told, told_by, reader, answers)


def left(member: Member, epoch: int, *, voted: bool) -> Member:
    """It takes over a higher epoch: it stops following or leading (rule step-down-first)."""
    return member._replace(epoch=epoch, voted=voted, role=FOLLOWS, upstream=NO_NODE, heard=())


def synced(member: Member, me: int) -> Member:
    """With all that it has on its disk."""
    size = len(member.log)
    heard = put(member.heard, me, size) if member.role == LEADS else member.heard
    return member._replace(synced=size, heard=heard)


def reign(leader: Member) -> int:
    """The epoch it leads in: its newest batch is its own."""
    return leader.log[-1] >> 2


def put(values: tuple[int, ...], place: int, value: int) -> tuple[int, ...]:
    return (*values[:place], value, *values[place + 1 :])


def canonical(world: World, kinds: tuple[int, ...]) -> World:
    """The same for all worlds in which members are only exchanged; kinds: equal where they may
    be.
    """
    members, answers = world.members, world.answers
    keys = [
        (kinds[i], each[:6], each.upstream == NO_NODE, i == world.reader, answers and answers[i])
        for i, each in enumerate(members)
    ]
    first = sorted(MEMBERS, key=keys.__getitem__)
    if keys[first[0]] != keys[first[1]] != keys[first[2]]:
        return exchanged(world, first)
    orders = [o for o in permutations(first) if [keys[i] for i in o] == [keys[i] for i in first]]
    return min(exchanged(world, order) for order in orders)


def exchanged(world: World, order: Sequence[int]) -> World:
    """With the members in that order."""
    place = {old: new for new, old in enumerate(order)} | {NO_NODE: NO_NODE}
    members = tuple([
        each if each.upstream == NO_NODE and not each.heard else each._replace(
            upstream=place[each.upstream],
            heard=tuple([each.heard[i] for i in order]) if each.heard else (),
        )
        for each in [world.members[i] for i in order]
    ])  # fmt: skip
    answers = tuple([world.answers[i] for i in order]) if world.answers else ()
    return World(members, world.told, world.told_by, place[world.reader], answers)


Ways = dict[World, tuple[World, str] | None]
"""Of each state the one before it, on the shortest way there, and the step between them."""


def explore(case: Case) -> tuple[Ways, list[str]]:
    """All states of a case, and how a promise is broken: [] where all hold."""
    model = Model(case)
    sets = [[i in each for sets in case.voters for each in sets] for i in MEMBERS]
    kinds = tuple(sets.index(each) for each in sets)
    start = canonical(case.start, kinds)
    came_from: Ways = {start: None}
    passed: set[World] = set()  # as the steps gave them; canonical() takes the most time
    level = [start]
    while level:
        following = []
        for world in level:
            for what, new in model.steps(world):
                if isinstance(new, Broken):
                    return came_from, [*story(came_from, world), f"{what}: {new.what}"]
                if new in passed:
                    continue
                passed.add(new)
                found = canonical(new, kinds)
                if found not in came_from:
                    came_from[found] = (world, what)
                    following.append(found)
        level = following
    return came_from, []


def story(came_from: Ways, world: World) -> list[str]:
    """The steps to a state. Members may change their names on the way, as canonical() does."""
    told = []
    while (before := came_from[world]) is not None:
        world, what = before
        told.append(what)
    return told[::-1]


GROW = (((0,),), ((0,), (0, 1, 2)), ((0, 1, 2),))
SHRINK = (((0, 1, 2),), ((0, 1, 2), (0,)), ((0,),))
SWAP = (((0, 1),), ((0, 1), (0, 2)), ((0, 2),))

RIGHT = {
    "three members": Case(),
    "disks that sync later": Case(epochs=2, syncs_at_once=False),
    "one member becomes three": Case(epochs=2, batches=4, voters=GROW),
    "three become one": Case(epochs=2, batches=4, voters=SHRINK),
    "one takes another's place": Case(epochs=2, batches=4, voters=SWAP),
}
# Raft's figure 8: batch 1 is on one disk, batch 2 on another, and who has the older one is elected.
TWO_TAILS = World((Member(2, True), Member(2, True, (0, 4), 2), Member(2, True, (0, 8), 2)))
# The same, and that leader has not synced its own batch yet.
LEADING = Member(3, True, (0, 4, 12), 2, role=LEADS, heard=(2, 0, 0))
COPYING = World((LEADING, Member(2, True, (0, 8), 2), Member(3, True)))
MISTAKES = {
    "forgets its vote": Case(),
    "prefers longer logs": Case(),
    "keeps its old link": Case(),
    "keeps its old reign": Case(),
    "does not confirm reads": Case(),
    "commits by counting": Case(epochs=4, start=TWO_TAILS),
    "acknowledges before it syncs": Case(syncs_at_once=False),
    "calls what it finds committed": Case(),
    "calls a copy committed": Case(epochs=4, syncs_at_once=False, start=COPYING),
    "changes members at once": Case(batches=5, voters=SHRINK),
}

if __name__ == "__main__":
    cases = RIGHT | {name: case._replace(mistake=name) for name, case in MISTAKES.items()}
    for name, case in cases.items():
        if sys.argv[1:] in ([], [name]):
            states, told = explore(case)
            print(f"{name}: {len(states):,} states; {'BROKEN' if told else 'holds'}")
            for number, line in enumerate(told, 1):
                print(f"  {number:2} {line}")
