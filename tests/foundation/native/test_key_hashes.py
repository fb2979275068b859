"""native/key_hashes.py, plain or compiled, compared with a set."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from marram.foundation.native.key_hashes import KeyHashes

KEYS = st.lists(st.integers(0, 300).map(b"%d".__mod__), max_size=200)


@given(st.lists(KEYS, max_size=4), KEYS)
def test_the_keys_are_those_that_a_set_has(rounds: list[list[bytes]], others: list[bytes]) -> None:
    hashes, model = KeyHashes(), set[bytes]()
    for keys in rounds:
        hashes.add_all(keys)
        model.update(keys)
        assert len(hashes) == len(model)
    added = KeyHashes()
    for key in others:
        added.add(key)
    assert len(added) == len({*others})
    hashes.join(added)
    model.update(others)
    assert all(hashes.has(b"%d" % number) == (b"%d" % number in model) for number in range(301))
    assert sorted(hashes.numbers()) == sorted(map(hash, model))
