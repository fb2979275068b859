"""native/queue.py, plain or compiled, beside Python's own list."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.queue import Queue

ITEMS = st.sampled_from([b"", b"item", b"a" * 254, b"b" * 255, b"c" * 3000, b"d" * 9000])
STEPS = st.sampled_from(["head", "tail", "pop head", "pop tail", "insert", "insert", "drop"])
SIZES = st.sampled_from([0, 1, 2, 500, 3000])
"""How many elements are there first: none, a piece, several."""


@given(size=SIZES, data=st.data())
def test_a_queue_is_a_list(size: int, data: st.DataObject) -> None:
    queue, model = Queue(1), [b"%d" % n for n in range(size)]
    for item in model:
        queue.push(item, False)
    for _ in range(data.draw(st.integers(0, 25))):
        before, older = queue.slice(0, queue.count()), queue.copy(2)
        step, place = data.draw(STEPS), data.draw(st.integers(0, len(model)))
        if step in ("head", "tail"):
            item = data.draw(ITEMS)
            queue.push(item, step == "head")
            model.insert(0 if step == "head" else len(model), item)
        elif step == "insert":
            item = data.draw(ITEMS)
            queue.insert(place, item)
            model.insert(place, item)
        elif step == "drop":
            if place < len(model):
                queue.drop(place)
                del model[place]
        else:
            queue.pop(place, step == "pop head")
            model = model[place:] if step == "pop head" else model[: len(model) - place]
        assert (older.slice(0, older.count()), older.since) == (before, 2)
        assert queue.slice(0, queue.count()) == model
    start, stop = sorted(data.draw(st.tuples(*[st.integers(0, len(model))] * 2)))
    assert queue.slice(start, stop) == queue.bulks(start, stop).items == model[start:stop]
    assert [queue.get(at) for at in range(0, len(model), 97)] == model[::97]
    assert (queue.count(), queue.weight()) == (len(model), sum(map(len, model)))


def test_what_comes_at_one_end_goes_at_the_other() -> None:
    queue = Queue(1)
    for at_head in (False, True):
        for turn in range(30_000):
            queue.push(b"%d" % turn, at_head)
            if turn % 3 == 2:
                end = queue.count() - 1 if at_head else 0
                assert queue.get(end) == b"%d" % (turn // 3)
                queue.pop(1, not at_head)
        queue.pop(queue.count(), at_head)
        assert queue.slice(0, queue.count()) == []
