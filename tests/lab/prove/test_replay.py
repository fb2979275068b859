"""The replay takes the steps of a right trace, and stops at the first that the model lacks."""

from __future__ import annotations

import json

import pytest

from marram.lab.prove.coverage import shape_of
from marram.lab.prove.history import Operation, Step
from marram.lab.prove.model import LEADER, Member, World, exchanged
from marram.lab.prove.replay import Event, Replay, replay_shard, with_epoch_ends

# NODE KIND EPOCH TIP OTHER NUMBERS, in the order of time. The replay begins after the fourth line.
# a leads, and crashes with a batch that only it has. b is elected, and a cuts that batch off.
RIGHT = """
a start 0 0,0 a 0
b start 0 0,0 b 0
c start 0 0,0 c 0
a win 1 0,5 -
b follow 1 0,5 a
c follow 1 0,5 a
c ack 1 1,6 - 1 6
b ack 1 1,70 - 1 70
a commit 1 1,71 - 70
a heartbeat 1 1,71 - 1
b answer 1 1,70 a 1
a read 1 1,71 - 8.5
b stand 2 1,70 -
c vote 2 1,69 b
b win 2 1,70 -
a start 1 1,71 a 1
c follow 2 1,69 b
c ack 2 2,71 - 2 71
b commit 2 2,71 - 71
a follow 2 1,71 b
a ack 2 2,71 - 2 71
c start 2 2,71 c 1
"""


def traces_of(text: str) -> list[list[Event]]:
    events = []
    for time, line in enumerate(text.strip().splitlines()):
        node, kind, epoch, tip, other, *numbers = line.split()
        values = [float(number) if "." in number else int(number) for number in numbers]
        tips = [int(number) for number in tip.split(",")]
        events.append(Event("abc".index(node), time, kind, int(epoch), tips, other, values))
    return [[event for event in events if event.node == node] for node in range(3)]


def replayed(text: str) -> Replay:
    traces = traces_of(text)
    return Replay("abc", [event for trace in traces for event in with_epoch_ends(trace)], 3.5)


def test_a_right_trace_is_replayed_whole() -> None:
    replay = replayed(RIGHT)
    assert not replay.findings
    assert [replay.steps[name] for name in ("lead", "vote", "commit", "read", "crash")] == [
        2,
        1,
        2,
        1,
        2,
    ]


def test_batches_may_arrive_after_their_leader_has_crashed() -> None:
    late = RIGHT.replace("a start 1 1,71 a 1\n", "")
    assert not replayed(
        late.replace("b stand", "a start 1 1,71 a 1\nc ack 1 1,69 - 1 69\nb stand")
    ).findings


@pytest.mark.parametrize("then", ["c vote 2 1,69 b", "c follow 1 1,69 a\nc ack 1 1,71 - 1 71"])
def test_a_node_may_forget_an_epoch_until_it_has_acted_in_it(then: str) -> None:
    before, restart = RIGHT[: RIGHT.index("c vote")], "c start 1 1,69 c 0"
    assert not replayed(f"{before}c rest 2 1,69 -\n{restart}\n{then}").findings
    (finding,) = replayed(f"{before}c vote 2 1,69 b\n{restart}").findings
    assert finding.evidence.startswith("c: it has forgotten its epoch")


def test_a_late_answer_to_an_older_heartbeat_does_not_undo_a_newer_one() -> None:
    sent = RIGHT[: RIGHT.index("b answer")] + "a heartbeat 1 1,71 - 2\n"
    rest = "b answer 1 1,70 a 1\na read 1 1,71 - 9.5"
    assert not replayed(f"{sent}b answer 1 1,70 a 2\n{rest}").findings
    assert replayed(sent + rest).findings


@pytest.mark.parametrize(
    ("reader", "then", "is_allowed"),
    [
        ("a", "b ack 2 2,72 - 2 72\na commit 2 2,72 - 72", True),
        ("a", "b ack 2 2,72 - 2 72\na commit 2 2,72 - 71", False),  # a has not synced that batch
        ("a", "b ack 2 1,71 - 2 71", False),
        ("c", "b ack 2 2,72 - 2 72\na commit 2 2,72 - 72", False),
    ],
)
def test_a_read_needs_a_leader_that_committed_its_first_batch(tmp_path, reader, then, is_allowed):
    elected_again = f"""a start 1 1,71 a 1
        a stand 2 1,71 -
        b vote 2 1,70 a
        a win 2 1,71 -
        a heartbeat 2 2,72 - 1
        b follow 2 1,70 a
        b answer 2 1,70 a 1
        {then}"""
    text = RIGHT[: RIGHT.index("a read")] + elected_again
    paths = [tmp_path / name / "trace" for name in "abc"]
    for path, trace in zip(paths, traces_of(text), strict=True):
        path.parent.mkdir()
        path.write_text("\n".join(json.dumps(event[1:]) for event in trace))
    read = Operation(0, 12.5, 30, "ok", [Step("get", "k", 1)], reader)
    replay = replay_shard(paths, 3.5, [read], 0)
    refused = ["served a read" in finding.evidence for finding in replay.findings]
    assert (refused, replay.steps["read"]) == (([], 1) if is_allowed else ([True], 0))


def test_a_leader_may_lose_a_batch_that_it_sent_ahead_and_did_not_commit() -> None:
    ahead = RIGHT[: RIGHT.index("a heartbeat")] + "b ack 1 1,71 - 1 71\n"
    assert not replayed(f"{ahead}a start 1 1,70 a 1").findings
    (finding,) = replayed(f"{ahead}a commit 1 1,71 - 71\na start 1 1,70 a 1").findings
    assert finding.evidence.startswith("a: no steps lead to its log")


@pytest.mark.parametrize(
    ("right", "wrong", "said"),
    [
        ("c vote 2 1,69 b\n", "", "b: the step 'lead' is not allowed"),
        ("c vote 2 1,69 b", "c vote 2 1,71 b", "c: the step 'vote' is not allowed"),
        ("b stand", "a stand 2 1,71 -\nc vote 2 1,69 a\nb stand", "c: the step 'vote' is not"),
        ("a commit 1 1,71 - 70", "a commit 1 1,71 - 71", "a: it commits a batch that no majority"),
        ("a read 1 1,71 - 8.5", "a read 1 1,71 - 9.5", "a: it has served a read"),
        ("c start 2 2,71 c 1", "c start 2 1,70 c 1", "c: no steps lead to its log"),
        ("a start 1 1,71 a 1", "a start 1 1,69 a 1", "a: no steps lead to its log"),
        ("c start 2 2,71 c 1", "c start 2 2,71 c 0", "c: it has forgotten its epoch or its vote"),
        ("b win", "c ack 2 1,70 - 1 70\nb win", "c: it acknowledges batches to the leader"),
    ],
)
def test_a_step_that_the_model_lacks_is_found(right: str, wrong: str, said: str) -> None:
    assert right in RIGHT
    (finding,) = replayed(RIGHT.replace(right, wrong)).findings
    assert finding.evidence.startswith(said)


def test_a_shape_depends_on_order_but_not_on_sizes_or_names() -> None:
    def world(epoch: int, size: int, synced: int) -> World:
        log = (0, *[4 * epoch] * size)
        leader = Member(epoch, True, log, synced, role=LEADER, heard=(synced, 0, 0))
        return World((leader, Member(epoch, True), Member()))

    assert shape_of(world(1, 2, 2)) == shape_of(exchanged(world(9, 50, 30), (2, 0, 1)))
    assert shape_of(world(1, 2, 2)) != shape_of(world(1, 2, 3))
