"""native/elements.py, plain or compiled, compared with Python's own types."""

from __future__ import annotations

import math

import pytest
from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.bulks import MAP
from marram.foundation.native.elements import ORDERED, Ranking, Table, op, read_ops

NAMES = st.integers(0, 1200).map(b"%d".__mod__) | st.sampled_from([b"", b"a" * 254, b"b" * 255])
VALUES = st.sampled_from([b"", b"value", b"v" * 254, b"w" * 300, b"x" * 9000])
SCORES = st.sampled_from([0.0, -0.0, 1.0, 1.5, -2.0, math.inf, -math.inf])
SIZES = st.sampled_from([0, 1, 100, 128, 129, ORDERED, ORDERED + 3, 1100])
"""How many elements are there first: on either side of each change of form."""


def removed(names: list[bytes], name: bytes) -> None:
    place = names.index(name)
    if len(names) > ORDERED:
        names[place] = names[-1]
        del names[-1]
    else:
        del names[place]


@given(size=SIZES, data=st.data())
def test_a_table_is_a_dict_that_knows_its_places(size: int, data: st.DataObject) -> None:
    table, model = Table(1), {b"%d" % n: b"%d" % n for n in range(size)}
    names = list(model)
    for name, value in model.items():
        assert table.put(name, value)
    for _ in range(data.draw(st.integers(0, 12))):
        before, older = table.halves(), table.copy(2)
        name = data.draw(NAMES | st.sampled_from(names or [b""]))
        assert (table.get(name), table.has(name)) == (model.get(name), name in model)
        if data.draw(st.booleans()):
            value = data.draw(VALUES)
            assert table.put(name, value) == (name not in model)
            names += [name] * (name not in model)
            model[name] = value
        else:
            assert table.remove(name) == (name in model)
            if model.pop(name, None) is not None:
                removed(names, name)
        assert (older.halves(), older.since) == (before, 2)
    assert table.names() == names
    assert table.values() == [model[name] for name in names]
    assert table.halves() == [half for name in names for half in (name, model[name])]
    assert table.names(3, 7) == names[3:7]
    for halves, expected in ((1, names), (2, table.values()), (3, table.halves())):
        assert table.bulks(halves, MAP).items == expected
    assert table.get_many([*names, b"?"]) == [*table.values(), None]
    assert table.weight() == sum(len(half) for half in table.halves())
    assert table.count() == len(model)


@given(size=SIZES, data=st.data())
def test_a_ranking_is_sorted(size: int, data: st.DataObject) -> None:
    ranking = Ranking(1)
    model = {b"%d" % n: float(n * 7919 % 101) for n in range(size)}
    for member, score in model.items():
        assert ranking.rate(member, score)
    for _ in range(data.draw(st.integers(0, 12))):
        before, older = ranking.pairs(0, 2000), ranking.copy(2)
        member = data.draw(NAMES | st.sampled_from(list(model) or [b""]))
        assert ranking.score(member) == model.get(member)
        if data.draw(st.booleans()):
            score = data.draw(SCORES)
            assert ranking.rate(member, score) == (member not in model)
            model[member] = score
        else:
            assert ranking.remove(member) == (model.pop(member, None) is not None)
        assert older.pairs(0, 2000) == before
    pairs = sorted((score, member) for member, score in model.items())
    assert ranking.pairs(0, len(pairs)) == pairs
    assert ranking.members(5, 90) == [member for _, member in pairs[5:90]]
    assert ranking.ranked_bulks(5, 90).items == ranking.members(5, 90)
    assert sorted(ranking.names()) == sorted(model)
    assert ranking.weight() == sum(map(len, model)) + 8 * len(model)
    for rank, (_, member) in enumerate(pairs[::97]):
        assert ranking.rank(member) == 97 * rank
    assert ranking.rank(b"?") is None
    for score in (*map(float, range(0, 101, 20)), 1.2, math.inf, -math.inf):
        assert ranking.below(score) == sum(it < score for it in model.values())
        assert ranking.below(score, inclusive=True) == sum(it <= score for it in model.values())


def test_many_come_and_go() -> None:
    table, ranking = Table(1), Ranking(1)
    names = [b"%d" % (n * 7919 % 20011) for n in range(20011)]
    for at, name in enumerate(names):
        table.put(name, b"")
        ranking.rate(name, float(at % 1000))
    for name in names[50:]:
        assert table.remove(name)
        assert ranking.remove(name)
    assert sorted(table.names()) == sorted(names[:50])
    assert ranking.members(0, 99) == names[:50]


@given(st.lists(st.tuples(st.integers(0, 255), st.lists(st.binary(max_size=9)))))
def test_ops_read_back(ops: list[tuple[int, list[bytes]]]) -> None:
    assert read_ops(b"".join(op(*each) for each in ops)) == ops


@pytest.mark.parametrize("wrong", [b"\1\0\0", b"\1\1\0\0\0", b"\1\1\0\0\0\2\0\0\0x"])
def test_what_is_cut_short_is_refused(wrong: bytes) -> None:
    with pytest.raises(ValueError, match=r"short|fit|passes"):
        read_ops(wrong)
