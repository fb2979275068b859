"""The cases in which the model of a shard is explored, and the mistakes that are planted in it.

python -m tests.cluster.raft.cases         # all cases, with their numbers of states
python -m tests.cluster.raft.cases NAME    # one; a mistake prints its shortest story
"""

from __future__ import annotations

import sys

from marram.lab.prove.model import (
    FINAL,
    LEADER,
    PLAIN,
    Broken,
    Case,
    Log,
    Member,
    Model,
    Result,
    World,
    explore,
    put,
    show,
)


class ForgetsVote(Model):
    def crash(self, world: World, me: int, kept: int) -> Result:
        return changed(super().crash(world, me, kept), me, voted=False)


class TrustsItsDisk(Model):
    def crash(self, world: World, me: int, kept: int) -> Result:
        return changed(super().crash(world, me, kept), me, known=kept)


class PrefersLongerLogs(Model):
    def is_up_to_date(self, candidate: Log, voter: Log) -> bool:
        return len(candidate) >= len(voter)


class KeepsLink(Model):
    def having_voted(self, voter: Member, epoch: int) -> Member:
        return super().having_voted(voter, epoch)._replace(upstream=voter.upstream)


class KeepsLeading(Model):
    def having_voted(self, voter: Member, epoch: int) -> Member:
        if voter.role == LEADER:
            return voter._replace(epoch=epoch, voted=True)
        return super().having_voted(voter, epoch)


class ReadsAtOnce(Model):
    def read(self, world: World, me: int) -> Result:
        return super().read(world, me) and Broken(f"{show(world.told)} was told before")


class CommitsByCounting(Model):
    def may_commit(self, leader: Member, size: int) -> bool:
        return True


class AcknowledgesAtOnce(Model):
    def take(self, world: World, me: int) -> Result:
        after = super().take(world, me)
        if not isinstance(after, World):
            return after
        member = after.members[me]
        leader = after.members[member.upstream]
        heard = put(leader.heard, me, len(member.log))
        return self.then(after, {member.upstream: leader._replace(heard=heard)})


class ComparesBeforeItSyncs(Model):
    def may_compare(self, member: Member, leader: Member) -> bool:
        return True


class TrustsACopy(Model):
    def follow(self, world: World, me: int, other: int, *, copies: bool = False) -> Result:
        after = super().follow(world, me, other, copies=copies)
        return changed(after, me, known=world.members[other].synced) if copies else after


class SkipsJointConsensus(Model):
    def append(self, world: World, me: int, kind: int = PLAIN) -> Result:
        return super().append(world, me, kind and FINAL)


def changed(result: Result, me: int, **fields: int) -> Result:
    if not isinstance(result, World):
        return result
    return result._replace(members=put(result.members, me, result.members[me]._replace(**fields)))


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
# Raft's figure 8: batches 1 and 2 are on different nodes, and the node with the older is elected.
TWO_TAILS = World((Member(2, True), Member(2, True, (0, 4), 2), Member(2, True, (0, 8), 2)))
# The same, and that leader has not synced its own batch yet.
LEADING = Member(3, True, (0, 4, 12), 2, role=LEADER, heard=(2, 0, 0))
COPYING = World((LEADING, Member(2, True, (0, 8), 2), Member(3, True)))
# A leader that has committed its first batch, and so may send ahead.
FOLLOWING = Member(1, True, (0, 4), 2, 2, upstream=0)
AHEAD = World((Member(1, True, (0, 4), 2, 2, LEADER, heard=(2, 2, 2)), *[FOLLOWING] * 2), (0, 4), 1)
MISTAKES = {
    "forgets its vote": ForgetsVote(Case()),
    "prefers longer logs": PrefersLongerLogs(Case()),
    "keeps its old link": KeepsLink(Case()),
    "keeps its old reign": KeepsLeading(Case()),
    "does not confirm reads": ReadsAtOnce(Case()),
    "commits by counting": CommitsByCounting(Case(epochs=4, start=TWO_TAILS)),
    "acknowledges before it syncs": AcknowledgesAtOnce(Case(syncs_at_once=False)),
    "compares before it syncs": ComparesBeforeItSyncs(
        Case(epochs=2, syncs_at_once=False, start=AHEAD)
    ),
    "calls what it finds committed": TrustsItsDisk(Case()),
    "calls a copy committed": TrustsACopy(Case(epochs=4, syncs_at_once=False, start=COPYING)),
    "changes members at once": SkipsJointConsensus(Case(batches=5, voters=SHRINK)),
}

if __name__ == "__main__":
    for name, model in ({name: Model(case) for name, case in RIGHT.items()} | MISTAKES).items():
        if sys.argv[1:] in ([], [name]):
            states, told = explore(model)
            print(f"{name}: {len(states):,} states; {'BROKEN' if told else 'holds'}")
            for number, line in enumerate(told, 1):
                print(f"  {number:2} {line}")
