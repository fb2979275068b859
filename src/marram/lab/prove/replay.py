"""Replays the traces of a shard's three nodes (traced.py) as steps of the model (model.py).

An event that the model does not allow is a finding, even if no client has come to harm by it.

In the model a message arrives at once or never, but a real one may arrive after its sender has
crashed. So events are replayed epoch by epoch: first the candidacies, then the votes, then the rest
in the order of time, and last whatever ends the leader's epoch. That keeps causes before effects,
because a node acts on no message of an older epoch than its own.

Appends are not traced. Every event has the tip of its node's log, and the replay takes the steps
that lead there: the leader appends, a follower cuts its log and takes batches. A leader has synced
what it commits. So a tip that no steps explain is a finding too, such as a log that has lost an
acknowledged batch.

The replay begins when the shard has its three voters; changes of members are not replayed. Batches
that all nodes have committed are dropped from the logs, so that steps stay cheap.

Not here: comparing the states that were seen with all of the model's (coverage.py).
Threading: one thread.
"""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from marram.lab.prove.coverage import shape_of
from marram.lab.prove.history import Finding, Operation
from marram.lab.prove.model import (
    CANDIDATE,
    LEADER,
    MEMBERS,
    NO_NODE,
    Case,
    Member,
    Model,
    Result,
    World,
    common,
    reached,
)

_KEPT_BATCHES: Final = 16


class Event(NamedTuple):
    """What a node did. tip: the epoch and position of its newest batch.

    kind        other        numbers
    start       itself       whether it has voted in its epoch
    stand, win, rest
    vote        candidate
    follow      leader
    heartbeat                its number
    answer      leader       the heartbeat's number
    ack                      the epoch of the link, and the position that is synced
    commit                   the position
    read                     when it began, less the lease (added here, from the history)
    leave                    (added here: the node's last moment in an epoch)
    """

    node: int
    time: float
    kind: str
    epoch: int
    tip: Sequence[int]
    other: str = ""
    numbers: Sequence[Any] = ()


class _NotAllowed(Exception):
    """The model has no such step, or the step breaks a promise."""


def replay_shard(
    traces: Sequence[Path], began: float, history: Sequence[Operation], lease_s: float
) -> Replay:
    """Replay the trace files of a shard from the time `began` on, with the reads of a history.

    lease_s: a heartbeat confirms the reads that begin before it, and for so long after it.
    """
    names = [path.parent.name for path in traces]
    events: list[Event] = []
    for node, path in enumerate(traces):
        # Skip a line that SIGKILL has torn. No other node can have seen that event's effects.
        lines = [line for line in path.read_text().splitlines() if line.endswith("]]")]
        events += with_epoch_ends([Event(node, *json.loads(line)) for line in lines])
    for node, name in enumerate(names):
        epochs = _epochs(node, events)
        for read in history:
            if read.note == name and all(s.verb in ("get", "read") for s in read.steps):
                epoch = next(each for each in epochs if each.time <= read.ended)
                since = read.began - lease_s
                events.append(epoch._replace(time=read.ended, kind="read", numbers=[since]))
    return Replay(names, events, began)


def _epochs(node: int, events: list[Event]) -> list[Event]:
    """Return a node's "win" events, newest first, followed by a fallback for earlier reads.

    Each win has the time from which the leader may serve reads: when it committed its first batch,
    which takes a follower's ack and the leader's own sync.
    """
    own = [event for event in events if event.node == node]
    commits = [event for event in own if event.kind == "commit"]
    epochs = []
    for win in [event for event in reversed(own) if event.kind == "win"]:
        times = [it.time for it in commits if it.epoch == win.epoch and it.numbers[0] > win.tip[1]]
        if times:
            epochs.append(win._replace(time=min(times)))
    # An earlier read is replayed in the last epoch, where no heartbeat has confirmed it.
    return [*epochs, own[0]._replace(time=0.0, epoch=max(event.epoch for event in events))]


def with_epoch_ends(trace: list[Event]) -> Iterator[Event]:
    """Yield a node's events, with a "leave" event before each change to a higher epoch.

    The tip with which a node enters an epoch, or restarts, is replayed in its previous epoch.

    A node steps down and answers heartbeats before an epoch is on its disk. If it has done no more
    in that epoch, it may restart in an earlier one.
    """
    epoch = durable = 0
    for event in trace:
        if event.kind == "start":
            epoch = max(durable, min(epoch, event.epoch))
            yield event._replace(epoch=epoch, numbers=[event.epoch, *event.numbers])
            continue
        if event.kind not in ("rest", "answer"):
            durable = max(durable, event.epoch)
        if event.epoch > epoch:
            yield event._replace(kind="leave", epoch=epoch)
            epoch = event.epoch
        yield event


class Replay:
    """Replays events, up to the first that the model does not allow.

    findings: that event, if there is one. steps: how many of each kind were taken.
    shapes: the shapes of all states that the replay has reached (coverage.py).
    """

    def __init__(self, names: Sequence[str], events: list[Event], began: float) -> None:
        self.findings: list[Finding] = []
        self.steps: Counter[str] = Counter()
        self.shapes: set[str] = set()
        self._model = Model(Case(syncs_at_once=False))
        self._nodes = {event.other: event.node for event in events if event.kind == "start"}
        self._follows: dict[int, tuple[int, int]] = {}  # by node: its newest leader, and the epoch
        # When each heartbeat was sent, by (leader, epoch, heartbeat's number).
        self._sent: dict[tuple[int, int, int], float] = {}
        # When the newest heartbeat that a node has answered was sent, by (leader, epoch, node).
        self._answered: dict[tuple[int, int, int], float] = {}
        wins = [event for event in events if event.kind == "win" and event.time < began]
        first = max(wins, key=lambda event: event.epoch)
        # The number of batches that were dropped from the front of the model's logs.
        self._dropped = first.tip[1] - 1
        log = (4 * first.tip[0],)
        members = [Member(first.epoch, False, log)] * 3
        members[first.node] = Member(first.epoch, True, log, role=CANDIDATE, heard=(1, 1, 1))
        self._world = World(tuple(members), log)
        for event in _in_order(events, first.epoch, began):
            try:
                getattr(self, f"_{event.kind}")(event.node, event)
            except _NotAllowed as error:
                lines = [f"{names[event.node]}: {error}", *self._describe(event, names)]
                self.findings.append(Finding("outside the model", "\n".join(lines)))
                return
            self._drop_committed()

    # -- events ------------------------------------------------------------------------------------

    def _start(self, me: int, event: Event) -> None:
        member = self._world.members[me]
        if tuple(event.numbers) < (member.epoch, member.voted):
            raise _NotAllowed("it has forgotten its epoch or its vote")
        size = self._reach(me, event.tip, may_lose=True)
        self._step("crash", self._model.crash(self._world, me, size))
        self._follows.pop(me, None)

    def _leave(self, me: int, event: Event) -> None:
        self._reach(me, event.tip)

    def _stand(self, me: int, event: Event) -> None:
        self._step("stand", self._model.stand(self._world, me, event.epoch))

    def _vote(self, me: int, event: Event) -> None:
        other = self._nodes[event.other]
        candidate = self._world.members[other]
        if candidate.epoch != event.epoch or candidate.role != CANDIDATE or not candidate.heard[me]:
            self._step("vote", self._model.vote(self._world, me, other))

    def _win(self, me: int, event: Event) -> None:
        # Check the step without taking it: a winner may step down before it appends a batch.
        self._allowed("lead", self._model.lead(self._world, me))

    def _rest(self, me: int, event: Event) -> None:
        if self._world.members[me].role == LEADER:
            self._reach(me, event.tip)
            self._step("step down", self._model.rest(self._world, me))

    def _follow(self, me: int, event: Event) -> None:
        self._follows[me] = self._nodes[event.other], event.epoch

    def _ack(self, me: int, event: Event) -> None:
        epoch, position = event.numbers
        if epoch != event.epoch:
            raise _NotAllowed(f"it acknowledges batches to the leader of epoch {epoch}")
        self._take(me, position - self._dropped)
        self._sync(me, position - self._dropped)

    def _commit(self, me: int, event: Event) -> None:
        self._lead(me, event.epoch)
        # A leader commits only batches that are on its own disk.
        self._sync(me, event.numbers[0] - self._dropped)
        if self._world.members[me].known < event.numbers[0] - self._dropped:
            raise _NotAllowed("it commits a batch that no majority has acknowledged")
        self.steps["commit"] += 1

    def _heartbeat(self, me: int, event: Event) -> None:
        self._sent[me, event.epoch, event.numbers[0]] = event.time

    def _answer(self, me: int, event: Event) -> None:
        other = self._nodes[event.other]
        sent = self._sent.get((other, event.epoch, event.numbers[0]))
        # If no heartbeat of this epoch matches, the answer refuses an older epoch's heartbeat.
        if sent is not None:
            self._lead(other, event.epoch)
            if not self._model.may_answer(self._world.members[me], self._world.members[other]):
                raise _NotAllowed("it answers the heartbeat of a node that does not lead")
            # The first answer in an epoch waits for the disk, so later ones may overtake it.
            newest = self._answered.get((other, event.epoch, me), 0.0)
            self._answered[other, event.epoch, me] = max(newest, sent)

    def _read(self, me: int, event: Event) -> None:
        newest = [self._answered.get((me, event.epoch, node), 0.0) for node in MEMBERS]
        answers = tuple(node == me or newest[node] > event.numbers[0] for node in MEMBERS)
        if not reached(answers, self._model.voters(self._world.members[me].log)):
            raise _NotAllowed(
                "it has served a read, and no majority had answered a heartbeat since"
            )
        self.steps["read"] += 1

    # -- the steps that events imply ---------------------------------------------------------------

    def _reach(self, me: int, tip: Sequence[int], *, may_lose: bool = False) -> int:
        """Take the steps that bring a node's log to `tip`; return the log's length at that tip.

        may_lose: the node has crashed, so `tip` may lack unsynced batches.
        """
        epoch, size = tip[0], tip[1] - self._dropped

        def is_there() -> bool:
            member = self._world.members[me]
            least = member.synced if may_lose else len(member.log)
            return least <= size <= len(member.log) and member.log[size - 1] >> 2 == epoch

        member = self._world.members[me]
        has_followed = self._follows.get(me, (NO_NODE, 0))[1] == epoch
        if member.role in (CANDIDATE, LEADER) and member.epoch == epoch and not has_followed:
            self._lead(me, epoch)
            self._append(me, size)
        elif not is_there() and me in self._follows:
            self._take(me, size)
        if not is_there():
            raise _NotAllowed(
                "no steps lead to its log: it may have lost batches that it had synced"
            )
        return size

    def _lead(self, me: int, epoch: int) -> None:
        """Make `me` the leader of `epoch` in the model, unless it already is."""
        if self._world.members[me].epoch != epoch:
            raise _NotAllowed(f"it relies on a leader that was not elected in epoch {epoch}")
        if self._world.members[me].role != LEADER:
            self._step("lead", self._model.lead(self._world, me))

    def _append(self, me: int, size: int) -> None:
        while len(self._world.members[me].log) < size:
            self._step("append", self._model.append(self._world, me))

    def _sync(self, me: int, size: int) -> None:
        """Sync a node's first `size` batches in the model, or its whole log if that is shorter."""
        member = self._world.members[me]
        if member.synced < (size := min(size, len(member.log))):
            self._step("sync", self._model.sync(self._world, me, size))

    def _take(self, me: int, size: int) -> None:
        """Take the steps by which a follower receives the first `size` batches of its leader."""
        if me not in self._follows:
            raise _NotAllowed("it takes batches, and follows no leader")
        other, epoch = self._follows[me]
        self._lead(other, epoch)
        self._append(other, size)
        if self._model.may_send(self._world.members[other]) < size:
            self._sync(other, size)
        if self._world.members[me].role == LEADER:
            self._step("step down", self._model.rest(self._world, me))
        if self._world.members[me].upstream != other:
            members = self._world.members
            self._sync(other, common(members[me].log, members[other].log))
            self._step("follow", self._model.follow(self._world, me, other))
        while len(self._world.members[me].log) < size:
            self._step("take", self._model.take(self._world, me))

    def _step(self, name: str, result: Result) -> None:
        self._world = self._allowed(name, result)
        self.steps[name] += 1
        self.shapes.add(shape_of(self._world))

    def _allowed(self, name: str, result: Result) -> World:
        if not isinstance(result, World):
            why = "is not allowed" if result is None else f"breaks a promise: {result.what[:200]}"
            raise _NotAllowed(f"the step '{name}' {why}")
        return result

    def _drop_committed(self) -> None:
        world = self._world
        sizes = [min(each.synced, common(each.log, world.told)) for each in world.members]
        count = min(sizes) - _KEPT_BATCHES
        if count < _KEPT_BATCHES:
            return

        def shortened(member: Member) -> Member:
            disks = tuple(max(0, size - count) for size in member.heard)
            return member._replace(
                log=member.log[count:],
                synced=member.synced - count,
                known=max(0, member.known - count),
                heard=disks if member.role == LEADER else member.heard,
            )

        members = tuple(map(shortened, world.members))
        self._world = world._replace(members=members, told=world.told[count:])
        self._dropped += count

    def _describe(self, event: Event, names: Sequence[str]) -> Iterator[str]:
        """The event, and the state of the model before it."""
        yield (
            f"at {event.time:.3f}: {event.kind} {list(event.numbers)} in epoch {event.epoch}, "
            f"with a log up to {event.tip[1]} of epoch {event.tip[0]}. In the model:"
        )
        for name, each in zip(names, self._world.members, strict=True):
            yield (
                f"{name} {('follows', 'stands', 'leads')[each.role]} in epoch {each.epoch}, "
                f"with a log up to {len(each.log) + self._dropped} of epoch {each.log[-1] >> 2}, "
                f"synced up to {each.synced + self._dropped}"
            )


def _in_order(events: list[Event], first_epoch: int, began: float) -> list[Event]:
    """The events that are replayed, in the order that the header describes."""
    won = {(e.node, e.epoch): e.time for e in events if e.kind == "win"}
    nodes = {e.other: e.node for e in events if e.kind == "start"}
    followed = {(e.node, e.epoch): e.time for e in reversed(events) if e.kind == "follow"}

    def counts(event: Event) -> bool:
        time, epoch = event.time, event.epoch
        if time < began:
            return epoch == first_epoch and event.kind in ("follow", "ack", "heartbeat")
        if event.kind != "vote":
            return epoch >= first_epoch
        # A vote that comes after its epoch has a leader decides nothing.
        ends = won.get((nodes[event.other], epoch), time), followed.get((event.node, epoch), time)
        return time <= min(ends)

    def phase(event: Event) -> int:
        if event.kind in ("stand", "vote"):
            return event.kind == "vote"
        has_won = won.get((event.node, event.epoch), event.time) < event.time
        return 3 if has_won and event.kind in ("start", "rest", "leave") else 2

    return sorted(filter(counts, events), key=lambda e: (e.epoch, phase(e), e.time))
