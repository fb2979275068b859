"""A shard of three as a model: the steps of elections, replication by pull, commitment and reads.

In a step, one node becomes a candidate, votes, becomes leader, appends, syncs, follows a leader and
rolls back what that lacks, receives a full copy or a batch, crashes, answers a heartbeat, or reads.
explore() tries all steps in all states, within bounds, and checks these promises in each:

    an epoch has one leader; what was committed, or shown to a reader, is in the log of every later
    leader, and no node that knows of it rolls it back; a confirmed read is not older than any
    result that a client received before it began.

What makes the model small: messages are facts that stay true (a vote, a position on disk), and may
be used at once, late or never; so loss, delay and another order need no steps of their own. A
follower learns at once what is committed: that only makes more promises. Members that could be
exchanged count once. A batch is named by its epoch and its place, because one leader wrote it.

Not here: taking the steps that real processes took (replay.py).
Threading: pure functions of immutable values.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import permutations
from typing import NamedTuple

NAMES = "ABC"
NO_NODE = -1
FOLLOWER, CANDIDATE, LEADER = range(3)
MEMBERS = range(3)
PLAIN, JOINT, FINAL = range(3)  # what a batch says of the members

Log = tuple[int, ...]
"""Batches as 4 * epoch + what it says of the members."""


class Member(NamedTuple):
    """The state of one node."""

    epoch: int = 0  # on its disk, as `voted` is
    voted: bool = False  # in that epoch
    log: Log = (0,)
    synced: int = 1  # batches on its disk
    known: int = 0  # committed, as a leader said since the start
    role: int = FOLLOWER
    upstream: int = NO_NODE
    heard: tuple[int, ...] = ()  # a candidate's votes, as 1; a leader: what each disk has


class World(NamedTuple):
    """A state of the model."""

    members: tuple[Member, ...] = (Member(),) * 3
    told: Log = (0,)  # the longest log that any client was told of
    told_by: int = 0  # the epoch in which
    reader: int = NO_NODE  # a leader that was read, and had not all that was told by then, ...
    answers: tuple[int, ...] = ()  # ... and which members answered its heartbeat since


class Case(NamedTuple):
    """Bounds, and the voters: before a change, while it is made, after it."""

    epochs: int = 3
    batches: int = 3  # the first one is common to all
    voters: tuple[tuple[tuple[int, ...], ...], ...] = (((0, 1, 2),),)
    syncs_at_once: bool = True  # what is not synced is as if it had not come
    begins_late: bool = False  # no client's write before the leader's own first batch is committed
    start: World = World()  # later than the beginning, where the way there is long


class Broken(NamedTuple):
    """A promise that does not hold."""

    what: str


Result = World | Broken | None
"""Of a step; None if the model does not allow it."""


def reached(values: tuple[int, ...], sets: tuple[tuple[int, ...], ...]) -> int:
    """As replication/quorum.py has it."""
    return min([sorted([values[i] for i in s], reverse=True)[len(s) // 2] for s in sets])


def common(one: Log, other: Log) -> int:
    """How long the two are the same."""
    size = min(len(one), len(other))
    if one[:size] == other[:size]:
        return size
    return next(place for place in range(size) if one[place] != other[place])


def show(log: Log) -> str:
    """[0 1 2+]: the epochs of batches; + begins a change of members, ! ends it."""
    return "[" + " ".join([f"{batch >> 2}{('', '+', '!')[batch & 3]}" for batch in log]) + "]"


class Model:
    """The steps of a case. `me` is the number of the member that takes the step."""

    def __init__(self, case: Case) -> None:
        self.case = case

    def steps(self, world: World) -> Iterator[tuple[str, World | Broken]]:
        """All that may happen next, within the case's bounds: in words, and its result."""
        for me in MEMBERS:
            for what, result in self._tries(world, me):
                if result is not None and result != world:
                    yield what, result

    def _tries(self, world: World, me: int) -> Iterator[tuple[str, Result]]:
        member, name, case = world.members[me], NAMES[me], self.case
        yield f"{name} crashes and starts again", self.crash(world, me, member.synced)
        newest = max(each.epoch for each in world.members)
        for epoch in range(member.epoch + 1, min(case.epochs, newest + 1) + 1):
            what = f"{name} stands for epoch {epoch}, with {show(member.log)}"
            yield what, self.stand(world, me, epoch)
        has_room = len(member.log) < case.batches
        if member.role == CANDIDATE:
            for other in MEMBERS:
                yield f"{NAMES[other]} votes for {name}", self.vote(world, other, me)
            if has_room:
                yield f"{name} leads in epoch {member.epoch}", self.lead(world, me)
        elif member.role == LEADER:
            if has_room:
                yield f"{name} appends a batch", self.append(world, me)
                yield f"{name} appends a row of members", self.change_members(world, me)
            yield f"{name} is read, with {show(member.log)}", self.read(world, me)
            yield f"{name} leads no longer", self.rest(world, me)
        if world.reader != NO_NODE:
            yield f"{name} answers {NAMES[world.reader]}'s heartbeat", self.answer(world, me)
        if member.synced < len(member.log):
            yield f"{name} syncs {show(member.log)}", self.sync(world, me)
        for other, leader in enumerate(world.members):
            if member.upstream == other:
                yield f"{name} takes a batch of {NAMES[other]}'s", self.take(world, me)
            elif leader.role == LEADER:
                what = f"{name} follows {NAMES[other]}, and"
                yield f"{what} cuts its log", self.follow(world, me, other)
                yield f"{what} takes a copy", self.follow(world, me, other, copies=True)

    # -- rules -------------------------------------------------------------------------------------

    def voters(self, log: Log) -> tuple[tuple[int, ...], ...]:
        """By the newest row in the log, committed or not."""
        rows = self.case.voters
        return rows[max([batch & 3 for batch in log])] if len(rows) > 1 else rows[0]

    def is_up_to_date(self, candidate: Log, voter: Log) -> bool:
        """Rule up-to-date-log."""
        return (candidate[-1] >> 2, len(candidate)) >= (voter[-1] >> 2, len(voter))

    def having_voted(self, voter: Member, epoch: int) -> Member:
        """Rule step-down-first."""
        return left(voter, epoch, voted=True)

    def may_commit(self, leader: Member, size: int) -> bool:
        """Rule commit-own-epoch-first, for the first `size` batches."""
        return size > 0 and leader.log[size - 1] >> 2 == reign(leader)

    def may_answer(self, member: Member, leader: Member) -> bool:
        """Whether a member accepts a leader's heartbeat, or its batches."""
        return leader.role == LEADER and member.epoch <= reign(leader)

    def may_send(self, leader: Member) -> int:
        """How many of its batches a leader may have sent (rule send-ahead)."""
        return len(leader.log) if has_committed(leader) else leader.synced

    def may_compare(self, member: Member, leader: Member) -> bool:
        """Rule compare-after-sync."""
        return common(member.log, leader.log) <= leader.synced

    # -- what a member does ------------------------------------------------------------------------

    def crash(self, world: World, me: int, kept: int) -> Result:
        """It restarts with `kept` batches. Keeping more than it synced is as if it had synced."""
        member = world.members[me]
        if not member.synced <= kept <= len(member.log):
            return None
        return self.then(world, {me: Member(member.epoch, member.voted, member.log[:kept], kept)})

    def stand(self, world: World, me: int, epoch: int) -> Result:
        """It becomes a candidate."""
        member = world.members[me]
        if epoch <= member.epoch or not any(me in each for each in self.voters(member.log)):
            return None
        changed = left(member, epoch, voted=True)._replace(role=CANDIDATE, heard=only(me, 1))
        return self.then(world, {me: changed})

    def vote(self, world: World, me: int, other: int) -> Result:
        """It votes for another member."""
        voter, candidate = world.members[me], world.members[other]
        has_vote = (voter.epoch, voter.voted) < (candidate.epoch, True)
        is_fit = candidate.role == CANDIDATE and self.is_up_to_date(candidate.log, voter.log)
        if other == me or not has_vote or not is_fit:
            return None
        voted = candidate._replace(heard=put(candidate.heard, me, 1))
        return self.then(world, {other: voted, me: self.having_voted(voter, candidate.epoch)})

    def lead(self, world: World, me: int) -> Result:
        """It is elected: it syncs what it has, and appends an empty batch of its epoch."""
        member, told = world.members[me], world.told
        if member.role != CANDIDATE or reached(member.heard, self.voters(member.log)) != 1:
            return None
        if any(each.role == LEADER and reign(each) == member.epoch for each in world.members):
            return Broken(f"two leaders in epoch {member.epoch}")
        if world.told_by < member.epoch and common(told, member.log) < len(told):
            return Broken(f"{show(told)} was told, and it has {show(member.log)}")
        size, log = len(member.log), (*member.log, 4 * member.epoch)
        changed = member._replace(role=LEADER, synced=size, heard=only(me, size), log=log)
        return self.then(world, {me: changed})

    def append(self, world: World, me: int, kind: int = PLAIN) -> Result:
        """A leader appends a batch."""
        member = world.members[me]
        if member.role != LEADER or (self.case.begins_late and not has_committed(member)):
            return None
        changed = member._replace(log=(*member.log, 4 * reign(member) + kind))
        return self.then(world, {me: changed})

    def change_members(self, world: World, me: int) -> Result:
        """A leader appends the next row of members, once the last one is committed."""
        member = world.members[me]
        row = max([batch & 3 for batch in member.log])
        is_done = row == PLAIN or row in [batch & 3 for batch in member.log[: member.known]]
        may_change = row + 1 < len(self.case.voters) and has_committed(member) and is_done
        return self.append(world, me, row + 1) if may_change else None

    def read(self, world: World, me: int) -> Result:
        """A read of a leader begins. It is worth a step only where the answer would be too old."""
        is_old = common(world.members[me].log, world.told) < len(world.told)
        if world.reader != NO_NODE or not is_old:
            return None
        return world._replace(reader=me, answers=only(me, 1))

    def answer(self, world: World, me: int) -> Result:
        """It answers the heartbeat of the leader that was read."""
        member, leader = world.members[me], world.members[world.reader]
        if world.answers[me] or not self.may_answer(member, leader):
            return None
        answers = put(world.answers, me, 1)
        if reached(answers, self.voters(leader.log)):
            return Broken("a read is confirmed, and too old")
        is_same = member.epoch == reign(leader)
        changed = {} if is_same else {me: left(member, reign(leader), voted=False)}
        return self.then(world._replace(answers=answers), changed)

    def rest(self, world: World, me: int) -> Result:
        """A leader steps down."""
        return self.then(world, {me: world.members[me]._replace(role=FOLLOWER, heard=())})

    def sync(self, world: World, me: int, size: int = 0) -> Result:
        """It syncs its log, or only the first `size` batches, and its leader counts that."""
        member = world.members[me]
        size = size or len(member.log)
        changed = {me: member._replace(synced=size)}
        heard_by = me if member.role == LEADER else member.upstream
        if heard_by != NO_NODE:
            leader = changed.get(heard_by, world.members[heard_by])
            changed[heard_by] = leader._replace(heard=put(leader.heard, me, size))
        return self.then(world, changed)

    def take(self, world: World, me: int) -> Result:
        """It takes the next batch that its leader may send."""
        member = world.members[me]
        leader, size = world.members[member.upstream], len(member.log) + 1
        if member.upstream == NO_NODE or size > self.may_send(leader):
            return None
        changed = {me: member._replace(log=leader.log[:size])}
        if self.case.syncs_at_once:
            changed[member.upstream] = leader._replace(heard=put(leader.heard, me, size))
        return self.then(world, changed)

    def follow(self, world: World, me: int, other: int, *, copies: bool = False) -> Result:
        """It begins to follow a leader: it cuts what that does not have, or takes a full copy."""
        member, leader = world.members[me], world.members[other]
        if member.role == LEADER or not self.may_answer(member, leader):
            return None
        if not self.may_compare(member, leader):
            return None
        theirs = leader.log[: leader.synced]
        if copies and theirs == member.log:
            return None
        place = common(member.log, theirs)
        if place < member.known:
            return Broken(f"it knew {member.known} batches to be committed")
        log, known = (theirs, 0) if copies else (theirs[:place], member.known)
        voted = member.voted and member.epoch == reign(leader)
        follower = Member(reign(leader), voted, log, len(log), known, upstream=other)
        counted = leader._replace(heard=put(leader.heard, me, len(log)))
        return self.then(world, {me: follower, other: counted})

    # -- what follows at once ----------------------------------------------------------------------

    def then(self, world: World, changed: dict[int, Member]) -> World | Broken:
        """The world after a step: links and reads of an old leader end; more is committed."""
        before, members = world.members, list(world.members)
        for me, member in changed.items():
            members[me] = synced(member, me) if self.case.syncs_at_once else member

        def is_over(leader: int) -> bool:
            now = members[leader]
            return now.role != LEADER or reign(now) != reign(before[leader])

        for me, member in enumerate(members):
            if member.upstream != NO_NODE and is_over(member.upstream):
                members[me] = member._replace(upstream=NO_NODE)
        reader, answers = world.reader, world.answers
        if reader != NO_NODE and is_over(reader):
            reader, answers = NO_NODE, ()
        told, told_by = world.told, world.told_by
        for me, leader in enumerate(members):
            if leader.role != LEADER:
                continue
            level = reached(leader.heard, self.voters(leader.log))
            if level > leader.known and self.may_commit(leader, level):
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
    return member._replace(epoch=epoch, voted=voted, role=FOLLOWER, upstream=NO_NODE, heard=())


def synced(member: Member, me: int) -> Member:
    """With all that it has on its disk."""
    size = len(member.log)
    heard = put(member.heard, me, size) if member.role == LEADER else member.heard
    return member._replace(synced=size, heard=heard)


def reign(leader: Member) -> int:
    """The epoch it leads in: its newest batch is its own."""
    return leader.log[-1] >> 2


def has_committed(leader: Member) -> bool:
    """Whether it has committed a batch of its own epoch."""
    return leader.known > 0 and leader.log[leader.known - 1] >> 2 == reign(leader)


def only(me: int, value: int) -> tuple[int, ...]:
    """A value for one member, and 0 for the others."""
    return put((0, 0, 0), me, value)


def put(values: tuple[int, ...], place: int, value: int) -> tuple[int, ...]:
    """With one of the values replaced."""
    return (*values[:place], value, *values[place + 1 :])


def canonical(world: World, kinds: tuple[int, ...]) -> World:
    """The same for worlds that differ by an exchange of members of equal `kinds`."""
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
    members = tuple(
        [
            each
            if each.upstream == NO_NODE and not each.heard
            else each._replace(
                upstream=place[each.upstream],
                heard=tuple([each.heard[i] for i in order]) if each.heard else (),
            )
            for each in [world.members[i] for i in order]
        ]
    )
    answers = tuple([world.answers[i] for i in order]) if world.answers else ()
    return World(members, world.told, world.told_by, place[world.reader], answers)


Ways = dict[World, tuple[World, str] | None]
"""Of each state the one before it, on the shortest way there, and the step between them."""


def explore(model: Model) -> tuple[Ways, list[str]]:
    """All states of a model, and how a promise is broken: [] where all hold."""
    case = model.case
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
