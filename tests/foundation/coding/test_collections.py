"""Live collections, their ops and their bytes (collections.py, live.py)."""

from __future__ import annotations

import math
import struct
from itertools import chain
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.coding.collections import (
    ADD,
    DROP,
    DUE,
    HASH,
    INSERT,
    LIST,
    POP_HEAD,
    POP_TAIL,
    PUSH_HEAD,
    PUSH_TAIL,
    REMOVE,
    REPLACE,
    SET,
    SORTED_SET,
    UNTIL,
    Hash,
    List,
    Set,
    SortedSet,
    by_clock,
    first_due_of,
    number,
    remaining,
    score_bytes,
)
from marram.foundation.coding.entry import MAX_MS, Entry
from marram.foundation.coding.live import (
    check_ops,
    decoded,
    edit_in_place,
    edited,
    live_in,
    made_by,
)
from marram.foundation.coding.streams import (
    ACK,
    CONSUMER,
    GROUP,
    LAST_ID,
    NO_CONSUMER,
    NO_GROUP,
    NO_ID,
    PENDING,
    SET_LAST,
    STREAM,
    TRIM,
    Group,
    Ids,
    Stream,
)
from marram.foundation.native import elements
from marram.foundation.native.elements import op

WORDS = st.binary(max_size=3)
PAIRS = st.lists(st.tuples(WORDS, WORDS), max_size=6)
SCORES = st.sampled_from([0.0, 1.0, 1.5, -2.0, math.inf, -math.inf])
PLACES = st.integers(0, 8).map(number)
IDS = st.integers(0, 9).map(lambda n: n.to_bytes(16, "big"))
NAMES = st.sampled_from([b"a", b"b"])

OPS = {
    HASH: PAIRS.map(lambda pairs: (ADD, [half for pair in pairs for half in pair]))
    | st.tuples(st.just(REMOVE), st.lists(WORDS, max_size=4))
    | st.lists(st.tuples(PLACES, WORDS), max_size=6).map(
        lambda pairs: (UNTIL, [half for pair in pairs for half in pair])
    ),
    SET: st.tuples(st.sampled_from([ADD, REMOVE]), st.lists(WORDS, max_size=6)),
    SORTED_SET: st.lists(st.tuples(SCORES.map(score_bytes), WORDS), max_size=6).map(
        lambda pairs: (ADD, [half for pair in pairs for half in pair])
    )
    | st.tuples(st.just(REMOVE), st.lists(WORDS, max_size=4)),
    LIST: st.tuples(st.sampled_from([PUSH_HEAD, PUSH_TAIL]), st.lists(WORDS, max_size=4))
    | st.tuples(st.sampled_from([POP_HEAD, POP_TAIL]), st.lists(PLACES, max_size=1))
    | st.tuples(st.sampled_from([REPLACE, INSERT]), st.tuples(PLACES, WORDS).map(list))
    | st.tuples(st.just(DROP), st.lists(PLACES, min_size=1, max_size=3)),
    STREAM: st.tuples(st.just(ADD), st.tuples(IDS, PAIRS).map(lambda e: [e[0], *chain(*e[1])]))
    | st.tuples(st.just(REMOVE), st.lists(IDS, min_size=1, max_size=3))
    | st.tuples(st.just(TRIM), PLACES.map(lambda n: [n]))
    | st.tuples(st.just(SET_LAST), st.tuples(IDS, PLACES, IDS).map(list))
    | st.tuples(st.just(GROUP), st.tuples(NAMES, IDS, PLACES).map(list))
    | st.tuples(st.just(NO_GROUP), NAMES.map(lambda name: [name]))
    | st.tuples(st.just(CONSUMER), st.tuples(NAMES, NAMES, PLACES).map(list))
    | st.tuples(st.just(NO_CONSUMER), st.tuples(NAMES, NAMES).map(list))
    | st.tuples(st.just(PENDING), st.tuples(NAMES, NAMES, IDS, PLACES, PLACES).map(list))
    | st.tuples(st.just(ACK), st.tuples(NAMES, IDS, IDS).map(list)),
}


def owned(group: Group) -> object:
    """Who has which entries, in order."""
    ids = sorted(group.pending)
    assert [*group.ids.after(NO_ID)] == ids
    for name, consumer in group.consumers.items():
        own = [id_ for id_ in ids if group.pending[id_].consumer == name]
        assert ([*consumer.after(NO_ID)], consumer.count) == (own, len(own))
    seen = {name: consumer.seen_ms for name, consumer in group.consumers.items()}
    return seen, {id_: (it.consumer, it.time_ms, it.count) for id_, it in group.pending.items()}


def content(held: object) -> object:
    """What a reader sees."""
    if isinstance(held, Hash):
        return held.halves(), [held.deadline(field) for field in held.names()]
    if isinstance(held, List):
        return held.slice(0, held.count())
    if isinstance(held, Stream):
        ids = held.ids(NO_ID, LAST_ID)
        assert ids == sorted(ids)
        groups = {
            name: (group.last, group.read, owned(group)) for name, group in held.groups.items()
        }
        return (
            held.last,
            held.added,
            held.most_deleted,
            [(id_, held.get(id_)) for id_ in ids],
            groups,
        )
    if isinstance(held, Set):
        return held.names()
    assert isinstance(held, SortedSet)
    return held.pairs(0, held.count())


@pytest.mark.slow
@pytest.mark.parametrize("type_", OPS)
@given(data=st.data())
def test_a_collection_and_its_bytes_say_the_same(type_: int, data: st.DataObject) -> None:
    live = decoded(None, type_, 1)
    for kind, items in data.draw(st.lists(OPS[type_], max_size=8)):
        ops = op(kind, items)
        check_ops(type_, ops)
        before, older = content(live), live.copy(2)
        live.apply(ops)
        assert content(older) == before
        assert len(live) == (len(bytes(live)) if live.count() or type_ == STREAM else 0)
    again = decoded(Entry(bytes(live), 0, type_), type_, 3)
    assert content(again) == content(live)
    assert bytes(again) == bytes(live)


@pytest.mark.parametrize("type_", OPS)
@given(ops=st.binary(max_size=40))
def test_what_is_checked_can_be_applied(type_: int, ops: bytes) -> None:
    try:
        check_ops(type_, ops)
    except ValueError:
        return
    decoded(None, type_, 1).apply(ops)  # checked ops never fail


def test_a_list_does_what_a_list_does() -> None:
    live = decoded(None, LIST, 1)
    for kind, items in (
        (PUSH_TAIL, [b"c", b"d"]),
        (PUSH_HEAD, [b"b", b"a"]),
        (INSERT, [number(2), b"x"]),
        (REPLACE, [number(0), b"A"]),
        (DROP, [number(2), number(1)]),
        (POP_TAIL, [number(1)]),
    ):
        live.apply(op(kind, items))
    assert content(live) == [b"A", b"c"]


def test_a_hash_says_when_its_first_field_is_due() -> None:
    live = decoded(None, HASH, 1)
    live.apply(op(ADD, [b"a", b"1", b"b", b"2", b"c", b"3"]))
    assert first_due_of(live, HASH) == first_due_of(bytes(live), HASH) == 0
    live.apply(op(UNTIL, [number(9), b"a", number(5), b"b", number(2), b"missing"]))
    assert first_due_of(live, HASH) == first_due_of(bytes(live), HASH) == 5
    assert isinstance(live, Hash)
    assert (live.due(4, 9), live.due(9, 9), live.due(9, 1)) == ([], [b"b", b"a"], [b"b"])
    live.apply(op(ADD, [b"b", b"4"]) + op(REMOVE, [b"a"]))  # both drop the deadline
    assert live.deadlines is None
    assert bytes(live) == op(ADD, [b"b", b"4", b"c", b"3"])


def test_fields_deadlines_by_another_clock_stay_deadlines() -> None:
    ops = op(UNTIL, [number(5), b"a", number(MAX_MS), b"b", number(0), b"c"])
    for ahead_ms, times in ((10, (15, MAX_MS, 0)), (-10, (1, MAX_MS - 10, 0))):
        items = [
            half
            for at_ms, field in zip(times, (b"a", b"b", b"c"), strict=True)
            for half in (number(at_ms), field)
        ]
        assert by_clock(HASH, ops, ahead_ms) == op(UNTIL, items)


def test_what_remains_of_a_hash_is_what_removing_would_leave() -> None:
    whole, left = Hash(0), Hash(0)
    whole.apply(op(ADD, [b"a", b"1", b"b", b"2", b"c", b"3"]))
    whole.apply(op(UNTIL, [number(5), b"b", number(6), b"c"]))
    assert remaining(whole, 4) is whole
    shown = remaining(whole, 5)
    left.apply(op(ADD, [b"a", b"1", b"c", b"3"]))
    assert (shown.count(), shown.weight()) == (left.count(), left.weight())
    assert (shown.names(), shown.values()) == (left.names(), left.values())
    assert shown.halves() == left.halves()
    assert shown.get_many([b"a", b"b", b"c"]) == left.get_many([b"a", b"b", b"c"])
    for halves in (elements.NAMES, elements.VALUES, elements.NAMES | elements.VALUES):
        assert shown.bulks(halves, 0).wire == left.bulks(halves, 0).wire
    assert [shown.deadline(field) for field in (b"a", b"b", b"c")] == [0, 0, 6]


def test_what_is_pinned_is_left_as_it_is() -> None:
    held = edited(None, SET, op(ADD, [b"a"]), 5)
    live = live_in(held, SET)
    assert live is not None
    assert edit_in_place(live, op(ADD, [b"b"]), 5) is None  # it is pinned
    after = live_in(edited(held, SET, op(ADD, [b"b"]), 6), SET)
    assert after is not None
    assert live.count() == 1
    assert edit_in_place(after, op(ADD, [b"c"]), 5) == 5
    assert after.count() == 3


@pytest.mark.parametrize(
    ("type_", "ops"),
    [
        (9, b""),
        (SET, b"\1"),
        (SET, op(PUSH_HEAD, [])),
        (HASH, op(ADD, [b"field"])),
        (HASH, op(UNTIL, [number(1)])),
        (HASH, op(UNTIL, [b"1", b"field"])),
        (HASH, op(DUE, [])),
        (SET, op(UNTIL, [number(1), b"member"])),
        (SORTED_SET, op(ADD, [struct.pack(">d", math.nan), b"a"])),
        (LIST, op(POP_HEAD, [b"1"])),
        (LIST, op(REPLACE, [])),
        (LIST, op(INSERT, [number(1)])),
        (SET, struct.pack("<BI", ADD, 2**32 - 1)),
        (SET, struct.pack("<BII", ADD, 1, 99) + b"x"),
    ],
)
def test_damaged_ops_are_refused(type_: int, ops: bytes) -> None:
    with pytest.raises(ValueError, match=r"\w"):
        check_ops(type_, ops)


@pytest.mark.parametrize("type_", OPS)
def test_what_comes_from_outside_is_no_empty_collection(type_: int) -> None:
    if type_ == STREAM:
        assert made_by(type_, b"") == bytes(Stream(0))
        return
    with pytest.raises(ValueError, match="must not be empty"):
        made_by(type_, b"")


@pytest.mark.parametrize("is_queue", [True, False])
def test_ids_stay_in_order_over_many_parts(is_queue: bool) -> None:
    random, ids, model = Random(1), Ids(), set[bytes]()
    for turn in range(12_000):
        id_ = b"%016d" % (turn if is_queue else random.randrange(9000))
        if is_queue and turn % 3 == 0 and model:  # the oldest one is acknowledged
            id_ = next(ids.after(NO_ID))
        if id_ in model:
            ids.remove(id_)
        else:
            ids.add(id_)
        model ^= {id_}
        if turn % 1000 == 999:
            copied = Ids()
            copied.copy_from(ids)
            start = random.choice(sorted(model))
            for held in (ids, copied):
                assert [*held.after(start)] == sorted(each for each in model if each >= start)
                assert (held.count, held.last()) == (len(model), max(model))
