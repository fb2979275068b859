"""native/entries.py, plain or compiled, beside a dict."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.digits import entry_id, id_text
from marram.foundation.native.elements import op
from marram.foundation.native.entries import Entries

GAPS = st.sampled_from([(0, 1), (0, 200), (1, 0), (300, 5), (2**40, 2**63)])
"""How much later an entry comes, ms; its number, or what that grows by within the same one."""
FIELDS = st.sampled_from(
    [[b"field", b"value"], [b"field", b""], [b"a", b"1", b"b", b"2"], [], [b"f" * 200, b"v" * 3000]]
)
OPS = st.sampled_from(["add", "add", "remove", "trim"])
SIZES = st.sampled_from([0, 1, 127, 300, 700])


@given(size=SIZES, data=st.data())
def test_entries_are_a_dict_in_order(size: int, data: st.DataObject) -> None:
    entries, ms, number = Entries(1), 0, 0
    model: dict[bytes, list[bytes]] = {}
    fields = [b"field", b"value"]
    for turn in range(size + data.draw(st.integers(0, 20))):
        kind = "add" if turn < size else data.draw(OPS)
        before, older = (dict(model), entries.copy(2)) if turn >= size else ({}, entries)
        if kind == "add":
            if turn >= size:
                gap, more = data.draw(GAPS)
                ms, number = ms + gap, more if gap else number + more
                fields = data.draw(FIELDS)
            else:
                ms, number = ms + turn % 3, turn
            model[entry_id(ms, number)] = fields
            entries.add([entry_id(ms, number), *fields])
        elif kind == "trim":
            count = data.draw(st.integers(0, len(model)))
            entries.trim(count)
            model = dict(list(model.items())[count:])
        elif model:
            gone = data.draw(st.sampled_from(list(model)))
            assert entries.remove(gone)
            assert not entries.remove(gone)
            del model[gone]
        if turn >= size:
            kept = b"".join(op(1, [id_, *it]) for id_, it in before.items())
            assert older.ops(1, 0, len(before)) == kept
    ops = entries.ops(1, 0, len(model) // 3) + entries.ops(1, len(model) // 3, 2**31)
    assert ops == b"".join(op(1, [id_, *fields]) for id_, fields in model.items())
    assert (entries.count(), entries.weight()) == (len(model), len(ops))
    places = [b"\0" * 16, b"\xff" * 16, entry_id(ms, number), *list(model)[::97], *list(model)[-2:]]
    start, stop = data.draw(st.tuples(*[st.sampled_from(places)] * 2))
    count, reverse = data.draw(st.sampled_from([-1, 0, 1, 5, 200])), data.draw(st.booleans())
    found = [id_ for id_ in model if start <= id_ <= stop]
    found = (found[::-1] if reverse else found)[: None if count < 0 else count]
    assert entries.ids(start, stop, count, reverse) == found
    shown = entries.bulks(start, stop, count, reverse)
    assert (shown.count, shown.items) == (len(found), [[id_text(i), model[i]] for i in found])
    assert entries.below(start) == sum(id_ < start for id_ in model)
    assert [entries.get(id_) for id_ in places] == [model.get(id_) for id_ in places]
