"""A shard of three as a model: the steps of elections, replication by pull, commitment and reads.

In a step, one node becomes a candidate, votes, becomes leader, appends, syncs, follows a leader and
rolls back the batches that the leader lacks, receives a full copy or a batch, crashes, answers a
heartbeat, or reads. explore() tries all steps in all states, within bounds, and checks these
promises in each state:

    an epoch has one leader; what was committed, or shown to a reader, is in the log of every later
    leader, and no node that knows of it rolls it back; a confirmed read is not older than any
    result that a client received before it began.

Four simplifications keep the model small:

* A message is a fact that stays true (a vote, a position on disk), and may be used at once, late or
  never. So loss, delay and reordering need no steps of their own.
* A follower knows at once what is committed, which only makes the promises stricter.
* States that differ only by swapping members count once (symmetry reduction).
* A batch is identified by its epoch and its index, because an epoch has only one leader.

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
# The kinds of batch. JOINT begins a change of the voters (joint consensus), and FINAL ends it.
PLAIN, JOINT, FINAL = range(3)

Log = tuple[int, ...]
"""A node's batches, each encoded as 4 * epoch + kind."""


class Member(NamedTuple):
    """The state of one node."""

    epoch: int = 0  # survives a crash, as `voted` does
    voted: bool = False  # whether the node has voted in `epoch`
    log: Log = (0,)
    synced: int = 1  # how many batches are on disk
    known: int = 0  # how many batches the node knows to be committed; 0 after a restart
    role: int = FOLLOWER
    upstream: int = NO_NODE
    # For each member: at a candidate, 1 if it has given its vote; at a leader, its synced batches.
    heard: tuple[int, ...] = ()


class World(NamedTuple):
    """A state of the model."""

    members: tuple[Member, ...] = (Member(),) * 3
    told: Log = (0,)  # the longest committed log, which clients may have seen
    told_by: int = 0  # the epoch in which `told` was committed
    reader: int = NO_NODE  # a leader that began a read while its log lacked part of `told`
    answers: tuple[int, ...] = ()  # for each member, 1 if it has answered `reader` since then


class Case(NamedTuple):
    """The bounds of an exploration.

    voters: the sets that each need a majority, before, during and after a change of the voters.
    """

    epochs: int = 3
    batches: int = 3  # the longest log; all logs share their first batch
    voters: tuple[tuple[tuple[int, ...], ...], ...] = (((0, 1, 2),),)
    # Sync each batch when it arrives. Losing an unsynced batch is like never receiving it.
    syncs_at_once: bool = True
    # A leader accepts no client's write before the first batch of its epoch is committed.
    begins_late: bool = False
    # The initial state. A later state saves the steps that would lead to it.
    start: World = World()


class Broken(NamedTuple):
    """A promise that does not hold."""

    what: str


Result = World | Broken | None
"""The result of a step; None if the model does not allow the step."""


def reached(values: tuple[int, ...], sets: tuple[tuple[int, ...], ...]) -> int:
    """Return the highest value that a majority of each set has, as cluster/quorum.py does."""
    return min([sorted([values[i] for i in s], reverse=True)[len(s) // 2] for s in sets])


def common(one: Log, other: Log) -> int:
    """Return the length of the two logs' common prefix."""
    size = min(len(one), len(other))
    if one[:size] == other[:size]:
        return size
    return next(place for place in range(size) if one[place] != other[place])


def show(log: Log) -> str:
    """Format a log as its batches' epochs, such as [0 1 2+]. "+" marks JOINT, and "!" FINAL."""
    return "[" + " ".join([f"{batch >> 2}{('', '+', '!')[batch & 3]}" for batch in log]) + "]"


class Model:
    """The steps of a case. `me` is the number of the member that takes the step."""

    def __init__(self, case: Case) -> None:
        self.case = case

    def steps(self, world: World) -> Iterator[tuple[str, World | Broken]]:
        """Yield (description, result) for each possible next step within the case's bounds."""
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
        """Return the sets of voters after the log's newest change of members, committed or not."""
        rows = self.case.voters
        return rows[max([batch & 3 for batch in log])] if len(rows) > 1 else rows[0]

    def is_up_to_date(self, candidate: Log, voter: Log) -> bool:
        """Whether a candidate's log is at least as new as a voter's (rule up-to-date-log)."""
        return (candidate[-1] >> 2, len(candidate)) >= (voter[-1] >> 2, len(voter))

    def having_voted(self, voter: Member, epoch: int) -> Member:
        """Return a voter's state after its vote in `epoch` (rule step-down-first)."""
        return left(voter, epoch, voted=True)

    def may_commit(self, leader: Member, size: int) -> bool:
        """Whether a leader may commit its first `size` batches (rule commit-own-epoch-first)."""
        return size > 0 and leader.log[size - 1] >> 2 == reign(leader)

    def may_answer(self, member: Member, leader: Member) -> bool:
        """Whether a member accepts a leader's heartbeat, or its batches."""
        return leader.role == LEADER and member.epoch <= reign(leader)

    def may_send(self, leader: Member) -> int:
        """How many of its batches a leader may have sent (rule send-ahead)."""
        return len(leader.log) if has_committed(leader) else leader.synced

    def may_compare(self, member: Member, leader: Member) -> bool:
        """Whether the leader has synced all batches that both share (rule compare-after-sync)."""
        return common(member.log, leader.log) <= leader.synced

    # -- what a member does ------------------------------------------------------------------------

    def crash(self, world: World, me: int, kept: int) -> Result:
        """`me` crashes, and restarts with its first `kept` batches, which then count as synced."""
        member = world.members[me]
        if not member.synced <= kept <= len(member.log):
            return None
        return self.then(world, {me: Member(member.epoch, member.voted, member.log[:kept], kept)})

    def stand(self, world: World, me: int, epoch: int) -> Result:
        """`me` becomes a candidate in `epoch`."""
        member = world.members[me]
        if epoch <= member.epoch or not any(me in each for each in self.voters(member.log)):
            return None
        changed = left(member, epoch, voted=True)._replace(role=CANDIDATE, heard=only(me, 1))
        return self.then(world, {me: changed})

    def vote(self, world: World, me: int, other: int) -> Result:
        """`me` votes for the candidate `other`."""
        voter, candidate = world.members[me], world.members[other]
        has_vote = (voter.epoch, voter.voted) < (candidate.epoch, True)
        is_fit = candidate.role == CANDIDATE and self.is_up_to_date(candidate.log, voter.log)
        if other == me or not has_vote or not is_fit:
            return None
        voted = candidate._replace(heard=put(candidate.heard, me, 1))
        return self.then(world, {other: voted, me: self.having_voted(voter, candidate.epoch)})

    def lead(self, world: World, me: int) -> Result:
        """`me` wins its election, syncs its log, and appends an empty batch of its epoch."""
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
        """A leader appends the next stage of a change of voters, once the last one is committed."""
        member = world.members[me]
        row = max([batch & 3 for batch in member.log])
        is_done = row == PLAIN or row in [batch & 3 for batch in member.log[: member.known]]
        may_change = row + 1 < len(self.case.voters) and has_committed(member) and is_done
        return self.append(world, me, row + 1) if may_change else None

    def read(self, world: World, me: int) -> Result:
        """A leader begins a read. The model tracks the read only if its result would be stale."""
        is_old = common(world.members[me].log, world.told) < len(world.told)
        if world.reader != NO_NODE or not is_old:
            return None
        return world._replace(reader=me, answers=only(me, 1))

    def answer(self, world: World, me: int) -> Result:
        """`me` answers the heartbeat of `world.reader`."""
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
        """`me` syncs its log, or only the first `size` batches, and its leader records that."""
        member = world.members[me]
        size = size or len(member.log)
        changed = {me: member._replace(synced=size)}
        heard_by = me if member.role == LEADER else member.upstream
        if heard_by != NO_NODE:
            leader = changed.get(heard_by, world.members[heard_by])
            changed[heard_by] = leader._replace(heard=put(leader.heard, me, size))
        return self.then(world, changed)

    def take(self, world: World, me: int) -> Result:
        """`me` receives the next batch, if its leader may send it."""
        member = world.members[me]
        leader, size = world.members[member.upstream], len(member.log) + 1
        if member.upstream == NO_NODE or size > self.may_send(leader):
            return None
        changed = {me: member._replace(log=leader.log[:size])}
        if self.case.syncs_at_once:
            changed[member.upstream] = leader._replace(heard=put(leader.heard, me, size))
        return self.then(world, changed)

    def follow(self, world: World, me: int, other: int, *, copies: bool = False) -> Result:
        """`me` follows `other`: it rolls back batches that `other` lacks, or gets a full copy."""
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
        """Return the state with the `changed` members, and with the immediate consequences.

        A former leader loses its followers and its pending read, and each leader commits as far as
        it can.
        """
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
    """Return a member that has entered a higher epoch and stepped down (rule step-down-first)."""
    return member._replace(epoch=epoch, voted=voted, role=FOLLOWER, upstream=NO_NODE, heard=())


def synced(member: Member, me: int) -> Member:
    """Return `member` with its whole log synced."""
    size = len(member.log)
    heard = put(member.heard, me, size) if member.role == LEADER else member.heard
    return member._replace(synced=size, heard=heard)


def reign(leader: Member) -> int:
    """Return the epoch in which `leader` leads, which is the epoch of its newest batch."""
    return leader.log[-1] >> 2


def has_committed(leader: Member) -> bool:
    """Whether `leader` has committed a batch of its own epoch."""
    return leader.known > 0 and leader.log[leader.known - 1] >> 2 == reign(leader)


def only(me: int, value: int) -> tuple[int, ...]:
    """A value for one member, and 0 for the others."""
    return put((0, 0, 0), me, value)


def put(values: tuple[int, ...], place: int, value: int) -> tuple[int, ...]:
    """Return `values` with `value` at the index `place`."""
    return (*values[:place], value, *values[place + 1 :])


def canonical(world: World, kinds: tuple[int, ...]) -> World:
    """Return one representative for all states that differ only by swapping members.

    kinds: a number for each member. Only members with the same number are interchangeable.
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
    """Return `world` with its members renumbered: member order[i] becomes member i."""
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
"""For each state, its predecessor on a shortest path from the start, and the step between them."""


def explore(model: Model) -> tuple[Ways, list[str]]:
    """Search the states breadth-first; return them, and the steps that break a promise, or []."""
    case = model.case
    sets = [[i in each for sets in case.voters for each in sets] for i in MEMBERS]
    kinds = tuple(sets.index(each) for each in sets)
    start = canonical(case.start, kinds)
    came_from: Ways = {start: None}
    # The states as the steps returned them. Checking this set first avoids the slow canonical().
    passed: set[World] = set()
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
    """Return the steps that lead to a state. canonical() may rename members between two steps."""
    told = []
    while (before := came_from[world]) is not None:
        world, what = before
        told.append(what)
    return told[::-1]
