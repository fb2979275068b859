"""memtable/tally.py: what a memtable adds to the counts, and which of its keys are unsure."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.coding.entry import Entry, Stored
from marram.foundation.native.packed import Packed
from marram.storage.engines.lsm.memtable.memtable import DELETED
from marram.storage.engines.lsm.memtable.tally import Tally

KEYS = [b"", b"a", b"a\0", b"b", b"bb", b"c"]
TIMED = Entry(b"1", 50, 0)
VALUES: dict[str, Stored] = {"put": b"1", "put with a deadline": TIMED, "delete": DELETED}
STEPS = [*VALUES, "delete a range", "look up", "list the unsure", "count all"]


@given(st.lists(st.tuples(st.sampled_from(STEPS), st.sampled_from(KEYS))), st.booleans())
def test_a_key_is_unsure_from_entering_the_map_until_it_is_looked_up(
    steps: list[tuple[str, bytes]], cleared: bool
) -> None:
    entries = Packed(Entry)
    tally = Tally(entries, cleared=cleared)
    held: dict[bytes, Stored] = {}
    unsure: set[bytes] = set()

    for step, key in steps:
        if step in VALUES:
            tally.note(key, step == "delete")
            entries.put(key, VALUES[step])
            if key not in held and not cleared:
                unsure.add(key)
            held[key] = VALUES[step]
        elif step == "delete a range" and key in held:
            tally.forget(key)
            entries.remove(key)
            del held[key]
            unsure.discard(key)
        elif step == "look up" and key in unsure:
            tally.make_sure(key)
            unsure.remove(key)
        elif step == "list the unsure":
            assert tally.unsure() == sorted(unsure)
        elif step == "count all":
            tally.make_all_sure()
            unsure.clear()

        deleted = [key for key, value in held.items() if value is DELETED]
        assert {key for key in KEYS if tally.is_unsure(key)} == unsure
        assert tally.unsure_count == len(unsure)
        assert tally.keys == len(held) - len(deleted)
        assert tally.volatile == sum(value is TIMED for value in held.values())
        assert (tally.tombstones, tally.tombstone_bytes) == (len(deleted), sum(map(len, deleted)))


def test_the_keys_of_a_batch_may_be_noted_before_any_of_them_is_put() -> None:
    entries = Packed(Entry)
    tally = Tally(entries)
    tally.make_all_sure()
    batch: list[tuple[bytes, Stored]] = [(b"a", DELETED), (b"b", b"1"), (b"a", b"1"), (b"a", b"2")]

    for key, value in batch:
        tally.note(key, value is DELETED)
    for key, value in batch:
        entries.put(key, value)

    assert (tally.keys, tally.tombstones, tally.unsure()) == (2, 0, [b"a", b"b"])
