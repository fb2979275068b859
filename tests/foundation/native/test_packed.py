"""native/packed.py, plain or compiled, compared with a dict: values, tombstones, hidden keys."""

from __future__ import annotations

import itertools
import os
import random
import subprocess
import sys
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from marram import compiled
from marram.foundation.native.packed import Packed

# 60 MB of rows come, go, and come again; prints figures in MB.
_FILL = """
from marram.foundation.native.packed import Packed

def figure(name):
    for line in open("/proc/self/smaps_rollup"):
        if line.startswith(name):
            return int(line.split()[1]) // 1024

keys = [b"%016d" % number for number in range(450_000)]
packed = Packed(tuple)
for _ in range(2):
    for key in keys:
        packed.put(key, 6 * key)
    print(figure("Rss"), figure("AnonHugePages"))
    assert all(packed.get(key) == 6 * key for key in keys)
    for key in keys:
        packed.remove(key)
    print(figure("Rss"))
"""

# Long keys of one beginning: what parts them is long, too.
_LONG = """
from marram.foundation.native.packed import Packed

for size in range(4088, 4104):
    packed = Packed(tuple)
    keys = [size * b"a" + b"%03d" % number for number in range(500)]
    for key in keys:
        packed.put(key, key[-4:])
    assert packed.keys(b"", None, 1000, False) == keys
    for key in keys:
        assert packed.get(key) == key[-4:]
        packed.remove(key)
"""
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")


class Held(NamedTuple):
    """As coding.entry.Entry."""

    value: Any
    deadline_ms: int
    type: int


KEYS = st.one_of(
    st.integers(0, 12).map(lambda number: b"%d" % number),
    st.binary(max_size=3),
    st.integers(0, 300).map(lambda number: b"a long beginning:" * 3 + b"%04d" % number),
    st.integers(4093, 4097).map(lambda size: size * b"a"),  # some have their size elsewhere
)
VALUES = st.one_of(
    st.none(),
    st.binary(max_size=40),
    st.integers(1000, 1050).map(bytes),  # some lie elsewhere
    st.builds(Held, st.binary(max_size=20), st.integers(1, 50), st.integers(0, 2)),
    st.builds(Held, st.lists(st.just(1), max_size=3), st.integers(0, 2), st.just(15)),
)
STEPS = st.lists(st.tuples(KEYS, VALUES | st.just("remove")), max_size=200)


def check(packed: Packed, model: dict[bytes, Any], rng: random.Random) -> None:
    """Ask it for all it has, and for some ranges."""
    order = sorted(model)
    there = [key for key in order if model[key] is not None]
    rows = [(key, model[key]) for key in there]
    plain = {key: held if isinstance(held, Held) else Held(held, 0, 0) for key, held in rows}
    assert packed.count == len(packed) == len(there)
    assert packed.data_bytes == sum(len(key) + len(held.value) for key, held in plain.items())
    assert packed.volatile == sum(held.deadline_ms > 0 for held in plain.values())
    assert packed.keys(b"", None, 10**6, False, True) == order
    assert packed.keys(b"", None, 10**6, True, True) == order[::-1]
    assert packed.rows(b"", None, 10**6, False) == rows
    due = sorted((held.deadline_ms, key) for key, held in plain.items() if held.deadline_ms)
    assert sorted(packed.volatile_at(at)[::-1] for at in range(packed.volatile)) == due
    assert not due or packed.volatile_at(0)[1] == due[0][0]
    for now_ms in (0, 1, rng.randrange(60), 60):
        passed = [key for deadline_ms, key in due if deadline_ms <= now_ms]
        assert packed.due_count(now_ms) == len(passed)
        assert sorted(packed.due(now_ms, 10**6)) == sorted(passed)
        some = set(packed.due(now_ms, 3))
        assert some <= set(passed)
        assert len(some) == min(3, len(passed))
    for key in rng.sample(order, min(50, len(order))):
        held = plain.get(key, Held(b"", -1, 0))
        assert packed.get(key) == model[key]
        assert packed.deadline(key) == held.deadline_ms
        shown = ... if held.type or held.deadline_ms == 1 else held.value
        assert packed.text(key, 1) == (shown if key in plain else None)
        assert (key in packed) == (key in plain)
        assert packed.weigh(key) == ((len(held.value), held.deadline_ms) if key in plain else None)
    for _ in range(20):
        near = [rng.choice(order or [b""]) for _ in range(2)]
        start, stop = (
            key[: rng.randrange(len(key) + 2)] + rng.choice((b"", b"\xff")) for key in near
        )
        limit = rng.randrange(1, 200)
        between = [row for row in rows if start <= row[0] < stop]
        assert packed.rows(start, stop, limit, False) == between[:limit]
        assert packed.rows(start, stop, limit, True) == between[::-1][:limit]
        *columns, onward = packed.columns(start, limit, 2**62)
        found = list(zip(*columns, strict=True))
        assert found == [row for row in rows if row[0] >= start][:limit]
        assert onward == (found[-1][0] + b"\0" if len(found) == limit else None)
    if there:
        assert {packed.near(0), packed.near(0.999), packed.random_key(rng.randrange)} <= set(there)
    else:
        with pytest.raises(IndexError):
            packed.near(0.5)
        with pytest.raises(IndexError):
            packed.random_key(rng.randrange)


def change(packed: Packed, model: dict[bytes, Any], key: bytes, held: Any) -> None:
    """Do the same to both."""
    if isinstance(held, str):
        packed.remove(key)
        model.pop(key, None)
    else:
        packed.put(key, held)
        model[key] = held


@settings(max_examples=100, deadline=None)
@given(STEPS)
def test_it_holds_what_a_dict_holds_in_order(steps: list[tuple[bytes, Any]]) -> None:
    packed, model = Packed(Held), dict[bytes, Any]()
    for key, held in steps:
        change(packed, model, key, held)
    check(packed, model, random.Random(len(steps)))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["numbers", "words", "bytes"])
def test_it_grows_and_shrinks_by_thousands_of_keys(kind: str) -> None:
    rng = random.Random(kind)
    packed, model = Packed(Held), dict[bytes, Any]()

    def key() -> bytes:
        if kind == "numbers":
            return b"key:%012d" % rng.randrange(6000)
        if kind == "words":
            return rng.choice((b"user:", b"user:session:", b"item")) + b"%d" % rng.randrange(6000)
        return bytes(rng.choices(b"\x00\x01\xff", k=rng.randrange(12)))

    for share in (0.9, 0.5, 0.2, 0.05, 0.9):  # of puts
        for _ in range(8000):
            value = rng.randbytes(rng.randrange(60))
            held = rng.choice((value, Held(value, rng.randrange(1, 60), 0)))
            change(packed, model, key(), held if rng.random() < share else "remove")
        check(packed, model, rng)
    for each in rng.sample(sorted(model), len(model)):
        change(packed, model, each, "remove")
    check(packed, model, rng)


@pytest.mark.parametrize("type_", [-1, 16])
def test_an_unknown_type_is_refused(type_: int) -> None:
    packed = Packed(Held)
    with pytest.raises(ValueError, match="unknown value type"):
        packed.put(b"key", Held(b"value", 0, type_))
    assert not packed.keys(b"", None, 1, False, True)


def test_a_deadline_given_beside_bytes_is_held_as_in_a_tuple() -> None:
    packed, model = Packed(Held), dict[bytes, Any]()
    for size, deadline_ms in itertools.product((0, 40, 1100, 40), (5, 6, 0, 7)):
        packed.put(b"k", bytes(size), deadline_ms)
        model[b"k"] = Held(bytes(size), deadline_ms, 0) if deadline_ms else bytes(size)
        check(packed, model, random.Random(size))


def test_many_are_added_behind_those_held() -> None:
    packed, model = Packed(Held), dict[bytes, Any]()
    keys = [b"%06d" % number for number in range(0, 20_000, 2)]
    values = [rng_value(number) for number in range(len(keys))]
    for key, value in zip(keys, values, strict=True):
        packed.put(key, value)
    model = dict(zip(keys, values, strict=True))
    check(packed, model, random.Random(1))
    for key in keys[::3]:
        change(packed, model, key + b"x", b"between")
    check(packed, model, random.Random(2))
    requests = [[b"GET", keys[9]], [b"PING"], [b"GET", b"none"], [b"", b""]] * 50
    at = 0
    while at < len(requests):
        at = packed.expect(requests, at)
    check(packed, model, random.Random(3))


@pytest.mark.slow
@pytest.mark.parametrize("expected", [None, 0, 5000])
@pytest.mark.parametrize("domain", [100, 5000, 10**6])
def test_many_are_put_as_one_by_one(domain: int, expected: int | None) -> None:
    rng = random.Random(domain)
    packed, model = Packed(Held), dict[bytes, Any]()
    if expected is not None:
        packed.begin_loading(expected)
    for size in (1, 50, 3000, 30_000):
        keys = [b"key:%d" % rng.randrange(domain) for _ in range(size)]
        values = [rng.randbytes(rng.choice((8, 9, 40, 1100))) for _ in keys]
        assert packed.put_many(keys, values, 1) == size
        model |= zip(keys[1:], values[1:], strict=True)
        check(packed, model, rng)
    packed.end_loading()
    check(packed, model, rng)
    assert packed.put_many([b"a", b"b", b"c"], [b"", Held(b"", 1, 0), b""], 0) == 1


@pytest.mark.parametrize("stored", ["remove", b"a value of another size", None])
def test_a_key_of_a_large_batch_can_be_changed_before_the_order_is_needed(stored: Any) -> None:
    rng = random.Random(5)
    packed, model = Packed(Held), dict[bytes, Any]()
    for _ in range(2):
        keys = [b"%d" % rng.randrange(10**5) for _ in range(4096)]
        packed.put_many(keys, [b"v"] * len(keys), 0)
        model |= dict.fromkeys(keys, b"v")

    change(packed, model, keys[7], stored)

    check(packed, model, rng)


def test_a_hidden_key_is_seen_from_its_position_on() -> None:
    rng = random.Random(3)
    packed, model = Packed(Held), dict[bytes, Any]()
    for number in range(0, 4000, 2):
        change(packed, model, b"%04d" % number, b"old")
    packed.hide_from(10)
    new = [b"%04d" % number for number in range(1, 4000, 2)]
    for key in rng.sample(new, len(new)):
        model[key] = bytes(rng.randrange(60))
        assert packed.put_hidden(key, model[key], 9)
    for key in new[::3]:  # they stay so, whatever they hold, and wherever they move
        change(packed, model, key, None if key in new[::9] else bytes(50))
    for key in new[1::3]:
        change(packed, model, key, "remove")
    change(packed, model, new[1], b"seen")
    assert not packed.put_hidden(b"0000", b"", 9)
    assert not packed.put_hidden(b"x", b"", 10)
    check(packed, model, rng)

    hidden = {key for key in new if key in model} - {new[1]}
    assert all(packed.hidden_since(key) == 10 * (key in hidden) for key in model)
    keys, start = [], b""
    while start is not None:
        found, held, start = packed.columns(start, 100, 9)
        assert held == [model[key] for key in found]
        keys += found
    assert keys == sorted(model.keys() - hidden)

    assert packed.hides(9)
    assert not packed.hides(10)
    assert packed.show(b"", 100, 9) is None
    packed.hide_from(20)  # not yet
    assert packed.hidden_since(new[0]) == 10
    start = b""
    while start is not None:
        start = packed.show(start, 100, -1)
        assert not packed.hides(9)
    packed.hide_from(20)
    assert packed.put_hidden(b"x", b"", 19)
    assert packed.hidden_since(new[0]) == 0


def test_new_keys_are_hidden_in_bulk_up_to_the_first_that_is_not_new_or_not_short() -> None:
    rng = random.Random(4)
    packed, model = Packed(Held), {rng.randbytes(4): b"old" for _ in range(3000)}
    old = sorted(model)
    packed.put_many(list(model), list(model.values()), 0)
    packed.hide_from(10)
    new = {rng.randbytes(5): b"new" for _ in range(200)}  # most of them for a leaf of their own

    assert packed.add_hidden([*new], [*new.values()], 10) == 0
    assert packed.add_hidden([*new, old[0], b"x"], [*new.values(), b"", b""], 9) == len(new)
    assert packed.add_hidden([b"x", b"y"], [bytes(1024), b""], 9) == 0
    assert packed.add_hidden([b"x"], [Held(b"", 1, 0)], 9) == 0

    check(packed, model | new, rng)
    assert packed.columns(b"", 5000, 9)[0] == old


def rng_value(number: int) -> Any:
    """Of all kinds."""
    return (b"%d" % number, bytes(1100), Held(b"%d" % number, 5, 0))[number % 11 % 3]


def test_an_object_is_held_as_it_is_and_its_growth_is_counted() -> None:
    packed, live = Packed(Held), [1, 2]
    packed.put(b"k", Held(live, 7, 4))
    live += [3, 4, 5]
    packed.grow(b"k", 3)
    assert packed.get(b"k")[0] is live
    assert packed.data_bytes == 6
    packed.remove(b"k")
    assert packed.data_bytes == 0


def test_a_long_string_is_written_into_if_nobody_else_has_it() -> None:
    packed = Packed(Held)
    for deadline_ms in (0, 77):
        packed.put(b"k", bytes([1]) * 5000, deadline_ms)
        held = packed.get(b"k")
        assert not packed.overwrite(b"k", 7, b"new"), "somebody may have looked at it"
        before = hash(held if isinstance(held, bytes) else held.value)
        del held
        if not packed.overwrite(b"k", 7, b"new"):
            assert compiled.state() != "compiled"
            continue
        wanted = bytes([1]) * 7 + b"new" + bytes([1]) * 4990
        found = packed.get(b"k")
        found = found if isinstance(found, bytes) else found.value
        assert (found, hash(found)) == (wanted, hash(wanted))
        assert hash(found) != before
        del found
        assert not packed.overwrite(b"k", 5118, b"new"), "it would exceed its capacity"
        assert packed.overwrite(b"k", 4997, b"new")
        assert packed.deadline(b"k") == deadline_ms
    packed.put(b"k", Held(b"x" * 5000, 0, 3))
    assert not packed.overwrite(b"k", 0, b"new"), "it is no string"
    assert not packed.overwrite(b"none", 0, b"new")


@pytest.mark.skipif(compiled.state() != "compiled", reason="the fallback copies each time")
def test_a_growing_string_is_copied_eight_times_for_each_doubling() -> None:
    packed, model, copies = Packed(Held), bytearray(b"x" * 1024), 0
    packed.put(b"k", bytes(model))
    while len(model) < 64 * 1024:
        model += b"\0\0\0\0\0new"
        if not packed.overwrite(b"k", len(model) - 3, b"new"):
            packed.put(b"k", bytes(model))
            copies += 1
        assert packed.data_bytes == 1 + len(model)
        assert packed.get(b"k") == model
    assert copies == 8 * 6


def test_long_keys_have_all_the_room_they_need() -> None:
    environ = {**os.environ, "PYTHONMALLOC": "debug"}  # which ends the process where they have not
    subprocess.run([sys.executable, "-c", _LONG], env=environ, check=True, timeout=60)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="it reads Linux's figures")
@pytest.mark.skipif(compiled.state() != "compiled", reason="it is about compiled code's memory")
def test_much_lies_in_huge_pages_and_its_memory_comes_back() -> None:
    answer = subprocess.run(
        [sys.executable, "-c", _FILL], capture_output=True, text=True, check=True, timeout=60
    )
    full, huge, empty, again, _, gone = map(int, answer.stdout.split())

    assert max(empty, gone) < full - 40
    assert again < full + 10
    if not _HUGE_PAGES.exists() or "[never]" in _HUGE_PAGES.read_text():
        pytest.skip("the kernel has no huge pages for anybody")
    assert huge > 30


@pytest.mark.slow
def test_removing_ranges_leaves_what_removing_their_keys_does() -> None:
    draw, large = random.Random(1), bytes(5000)
    packed, model = Packed(Held), Packed(Held)
    references = sys.getrefcount(large)
    for _ in range(8):
        for _ in range(4000):
            key, value = b"%d" % draw.randrange(10**5), draw.choice([b"", bytes(200), large])
            deadline_ms = draw.choice([0, 1 + draw.randrange(1000)])
            packed.put(key, value, deadline_ms)
            model.put(key, value, deadline_ms)
        del value
        known = model.keys(b"", None, 10**6, False)
        start = draw.choice(known)
        for stop in (start, start + b"5", draw.choice(known), draw.choice([b"8", None])):
            packed.remove_range(start, stop)
            for key in known:
                if start <= key and (stop is None or key < stop):
                    model.remove(key)
            assert packed.keys(b"", None, 10**6, True) == model.keys(b"", None, 10**6, True)
        assert list(map(packed.weigh, known)) == list(map(model.weigh, known))
        assert sorted(packed.due(500, 10**6)) == sorted(model.due(500, 10**6))
        assert (len(packed), packed.data_bytes) == (len(model), model.data_bytes)
    packed.remove_range(b"", None)
    del model
    assert (len(packed), sys.getrefcount(large)) == (0, references)
