"""scan(after=key), on every handle."""

from functools import partial
from itertools import chain

import pytest

import marram
from tests.system.contract.views import on, waited

KEYS = [b"{p}a", b"{p}a\0", b"{p}a\0\0", b"{p}b", b"{p}\xff"]
PAIRS = [("a", -1), ("a", 255), ("a", 256), ("a\0", 0), ("b", 0)]


def paged(scan, reverse):
    """Return the keys of all pages of two rows."""
    keys = []
    while page := list(scan(reverse=reverse, limit=2, after=keys[-1] if keys else None)):
        keys += [key for key, _ in page]
        assert len(keys) <= len(KEYS)
    return keys[::-1] if reverse else keys


@pytest.mark.parametrize("reverse", [False, True])
def test_the_pages_of_a_scan_have_each_key_once(db, reverse):
    view = waited(db, db.typed(tuple[str, int], int, "pairs{p}/"))
    view.put_many(dict.fromkeys(PAIRS, 0))
    db.put_many(dict.fromkeys([b"a", *KEYS], b""))

    assert paged(partial(db.scan, b"{p}"), reverse) == KEYS
    assert paged(lambda **page: chain(*db.scan_chunks(b"{p}", **page)), reverse) == KEYS
    assert paged(view.scan, reverse) == PAIRS
    for begin in (db.snapshot, db.transaction):
        with begin() as part:
            assert paged(partial(part.scan, b"{p}"), reverse) == KEYS
            assert paged(on(db, view, part).scan, reverse) == PAIRS


def test_after_only_narrows_a_range_and_need_not_be_a_key(db):
    db.put_many(dict.fromkeys([b"a", b"b", b"c", b"d", b"e"], b""))

    def keys(after, reverse):
        return b"".join(key for key, _ in db.scan(b"", b"b", b"e", reverse, after=after))

    places = [b"", b"a", b"bb", b"d", b"z"]
    assert [keys(after, False) for after in places] == [b"bcd", b"bcd", b"cd", b"", b""]
    assert [keys(after, True) for after in places] == [b"", b"", b"b", b"cb", b"dcb"]
    with pytest.raises(marram.InvalidType, match="after"):
        db.scan(after="a")


def test_after_the_first_items_of_a_key_come_the_keys_that_lack_them(db):
    view = waited(db, db.typed(tuple[str, int], int))
    view.put_many(dict.fromkeys(PAIRS, 0))
    assert list(view.scan(after=("a",), keys_only=True)) == PAIRS[3:]
    assert list(view.scan(after=("a\0",), keys_only=True, reverse=True)) == PAIRS[2::-1]
    assert list(view.scan(("a",), after=("a", 255), keys_only=True)) == [("a", 256)]
    assert list(view.scan(after=())) == list(view.scan(after=(), reverse=True)) == []
