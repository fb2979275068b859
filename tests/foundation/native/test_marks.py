"""native/marks.py, plain or compiled, compared with a set."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.marks import Marks

KEYS = st.lists(st.integers(0, 300).map(b"%d".__mod__), max_size=200)


@given(st.lists(KEYS, max_size=4), KEYS)
def test_marks_are_those_that_a_set_has(rounds: list[list[bytes]], others: list[bytes]) -> None:
    marks, model = Marks(), set[bytes]()
    for keys in rounds:
        marks.add_all(keys)
        model.update(keys)
        assert len(marks) == len(model)
    added = Marks()
    for key in others:
        added.add(key)
    assert len(added) == len({*others})
    marks.join(added)
    model.update(others)
    assert all(marks.has(b"%d" % number) == (b"%d" % number in model) for number in range(301))
    assert sorted(marks.numbers()) == sorted(map(hash, model))
