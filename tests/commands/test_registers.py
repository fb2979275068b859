"""HyperLogLogs against a model: a list of 16,384 numbers."""

from __future__ import annotations

import contextlib
import random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from marram.commands.hll_registers import (
    EMPTY,
    REGISTERS,
    Damaged,
    Sketch,
    estimate,
    is_dense,
    merge,
    registers_of,
)
from marram.foundation.coding.batch import PATCH
from marram.foundation.protocol.replies import OK, ErrorReply
from tests.depth import SEED, deep
from tests.server.node.harness import World
from tests.server.node.replicas import Net, told
from tests.system.differential.inprocess import InProcess

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("most", [3, 32, 51])
@pytest.mark.parametrize("reach", [40, REGISTERS])
def test_registers_hold_the_greatest_value_they_were_given(reach: int, most: int) -> None:
    rng = random.Random(f"{SEED} {reach} {most}")
    sketch, model = Sketch(EMPTY), [0] * REGISTERS
    for step in range(4000):
        index, value = rng.randrange(reach), rng.randint(1, most)
        assert sketch.raise_to(index, value) == (value > model[index])
        model[index] = max(value, model[index])
        if step % 100 == 0:
            assert list(registers_of(bytes(sketch.data))) == model
    assert is_dense(sketch.data) == (most > 32 or reach > 40)
    other = Sketch(EMPTY)
    other.raise_all(bytes(model))
    assert registers_of(bytes(other.data)) == bytes(model)


@given(st.lists(st.tuples(st.integers(0, 63), st.integers(0, 63)), max_size=50))
def test_a_merge_keeps_the_maximum_of_each_two(pairs: list[tuple[int, int]]) -> None:
    rest = bytes(REGISTERS - len(pairs))
    first, second = (bytes(pair[side] for pair in pairs) + rest for side in (0, 1))
    sketch = Sketch(EMPTY)
    sketch.raise_all(second)
    for _ in ("sparse, if its values allow that", "dense"):
        merged = bytearray(first)
        merge(merged, bytes(sketch.data))
        assert merged == bytes(map(max, first, second))
        sketch.make_dense()


def test_an_estimate_is_right_to_a_few_percent() -> None:
    server = InProcess()
    for count in (1, 10, 1000, 30_000):
        server.ask(b"PFADD", b"k", *(b"%d" % number for number in range(count)))
        found = server.ask(b"PFCOUNT", b"k")
        assert abs(found - count) <= count * 0.03
    assert estimate(bytes(REGISTERS)) == 0


@settings(max_examples=deep(300))
@given(st.binary(max_size=40), st.integers(0, REGISTERS - 1))
@example(b"\x7f", 0)
@example(b"\x7f\xff" * 20, 0)
def test_damaged_runs_are_refused(runs: bytes, index: int) -> None:
    value = EMPTY[:16] + runs
    with contextlib.suppress(Damaged):
        assert len(registers_of(value)) == REGISTERS
    sketch = Sketch(value)
    try:
        sketch.raise_to(index, 32)
    except Damaged:
        assert bytes(sketch.data) == value
    server = InProcess()
    server.ask(b"SET", b"k", value)
    for command in ([b"PFADD", b"k", b"a"], [b"PFCOUNT", b"k"], [b"PFMERGE", b"k", b"k"]):
        reply = server.ask(*command)
        assert not isinstance(reply, ErrorReply) or reply.code == "INVALIDOBJ"


def test_the_log_gets_the_registers_that_changed_alone() -> None:
    server = InProcess()
    server.ask(b"PFADD", b"k", *(b"%d" % number for number in range(5000)))
    server.ask(b"EXPIRE", b"k", b"100")
    number = 5000
    while not server.ask(b"PFADD", b"k", b"%d" % number):
        assert not server.changes
        number += 1
    assert [change[0] for change in server.changes] == [PATCH, PATCH]
    assert sum(len(change[3]) for change in server.changes) == 3
    server.ask(b"PFCOUNT", b"k")
    assert [change[0] for change in server.changes] == [PATCH]
    assert server.ask(b"TTL", b"k") == 100


def test_a_replica_gives_an_estimate_and_keeps_none() -> None:
    net = Net()
    primary, replica = net.world("a"), net.world("b", "a")
    client = primary.client()
    client("PFADD", "k", "a", "b")
    net.settle()
    before = told(replica.client(), "GET", "k")
    assert told(replica.client(), "PFCOUNT", "k") == 2
    assert told(replica.client(), "GET", "k") == before == client("GET", "k")
    assert client("PFCOUNT", "k") == 2
    assert client("GET", "k") != before
    net.settle()
    assert told(replica.client(), "GET", "k") == client("GET", "k")


def test_a_full_disk_refuses_no_estimate() -> None:
    world = World()
    client = world.client()
    client("PFADD", "k", "a", "b")
    before = client("GET", "k")
    world.fill_disk()
    for size in (10_000, 100, 1):
        while client("SET", "fill", b"x" * size) is OK:
            pass
    assert client("PFCOUNT", "k") == 2
    assert client("GET", "k") == before
