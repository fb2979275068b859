"""What collections and typed views inherit from Python: each method was decided on."""

from __future__ import annotations

import copy
import operator
import pickle
from types import SimpleNamespace

import pytest

import marram
from marram.api.handles import aio_elements, elements
from marram.api.typed.aio_view import AsyncTypedDB, AsyncTypedPart
from marram.api.typed.view import TypedDB, TypedPart
from tests.api.client.faces import opened

# These never read or change what is stored.
MACHINERY = """
    __class__ __class_getitem__ __delattr__ __dir__ __format__ __getattribute__ __init_subclass__
    __new__ __setattr__ __sizeof__ __str__ __subclasshook__
"""
PICKLED_AS_A_VIEW = "__getstate__ __reduce__ __reduce_ex__"
UNORDERED = "__ge__ __gt__ __le__ __lt__"  # they raise TypeError
BY_IDENTITY = "__eq__ __hash__"  # the contents cannot be read here
FOR_ALL = f"{MACHINERY} {PICKLED_AS_A_VIEW} __ne__"

# keys() reads the store at each use, as the manual says. reversed() raises TypeError.
MAPPING = f"{UNORDERED} __eq__ __hash__ __reversed__ keys"
DECIDED = {
    elements.Hash: MAPPING,
    elements.SortedSet: MAPPING,
    elements.List: UNORDERED,
    elements.Set: "_from_iterable _hash",  # only the operators that it overrides use them
    TypedDB: UNORDERED,
    AsyncTypedDB: UNORDERED,
    TypedPart: f"{UNORDERED} {BY_IDENTITY} __repr__",
    AsyncTypedPart: f"{UNORDERED} __repr__",
    **dict.fromkeys(
        [getattr(aio_elements, f"Async{name}") for name in ("Hash", "List", "Set", "SortedSet")],
        UNORDERED,
    ),
}


def inherited(kind: type) -> set[str]:
    """The methods that a class has from Python's own classes, also those that these set to None."""
    found = set()
    for name in dir(kind):
        origin = next(base for base in kind.__mro__ if name in vars(base))
        is_method = callable(getattr(kind, name)) or getattr(kind, name) is None
        if is_method and not origin.__module__.startswith("marram."):
            found.add(name)
    return found - {"__annotate_func__"}  # where Python keeps a class's annotations, from 3.14 on


@pytest.mark.parametrize("kind", DECIDED, ids=lambda kind: kind.__name__)
def test_every_inherited_method_was_decided_on(kind):
    """Override a new one; or check that it is right or refused, and list it above."""
    assert inherited(kind) == {*FOR_ALL.split(), *DECIDED[kind].split()}


@pytest.fixture(scope="module", params=["DB", "RemoteDB"])
def store(request, tmp_path_factory):
    with opened(request.param, tmp_path_factory.mktemp("store"), durability="none") as db:
        yield db


@pytest.fixture
def filled(store):
    """A view of each type, and its contents."""
    store.clear()
    pairs = [
        (store.hash(b"hash"), {b"a": b"1", b"b": b"2"}),
        (store.list(b"list"), [b"a", b"b"]),
        (store.set(b"set"), {b"a", b"b"}),
        (store.sorted_set(b"scores"), {b"a": 1.0, b"b": 2.0}),
        (store.typed(str, "json", prefix="view/"), {"a": [1], "b": None}),
    ]
    for view, contents in pairs:
        (view.extend if isinstance(contents, list) else view.update)(contents)
    return pairs


def test_a_collection_is_equal_to_its_contents_and_to_nothing_else(filled):
    for view, contents in filled[:-1]:
        fewer = copy.copy(contents)
        fewer.popitem() if isinstance(fewer, dict) else fewer.pop()
        assert view == contents and contents == view
        assert view != fewer and fewer != view and view != tuple(contents)


def test_lists_are_compared_by_their_contents(store, filled):
    assert store.list(b"list") == store.list(b"list") != store.list(b"other")


def test_a_list_and_a_typed_view_are_still_keys_of_a_dict(store):
    views = [store.list(b"1"), store.list(b"2"), store.typed(str, str), store.typed(str, int)]
    assert len(dict.fromkeys(views)) == 4


def test_changing_a_copy_leaves_the_store_alone(filled):
    for view, contents in filled:
        mine = copy.copy(view)
        assert type(mine) is type(contents) and mine == contents
        mine.clear()
        assert copy.copy(view) == contents


def test_a_deep_copy_of_an_object_with_a_view_is_refused(filled):
    """With plain contents in place of the view, its writes would silently not be stored."""
    for view, _ in filled:
        with pytest.raises(marram.InvalidType, match="would not be stored"):
            copy.deepcopy(SimpleNamespace(users=view))


def test_a_view_that_cannot_read_its_contents_refuses_to_be_copied(store, tmp_path):
    with opened("AsyncDB", tmp_path) as db, store.batch() as batch:
        handle = db._thing
        for view in (handle.list(b"k"), handle.typed(str, str), store.typed(str, str).on(batch)):
            with pytest.raises(marram.InvalidType, match="the same stored data"):
                copy.copy(view)


@pytest.mark.parametrize("kind", ["hash", "list", "set", "sorted_set", "dict"])
def test_a_view_for_asyncio_refuses_to_guess_whether_it_is_empty(kind, tmp_path):
    with opened("AsyncDB", tmp_path) as db:
        view = getattr(db._thing, kind)("name" if kind == "dict" else b"name")
        with pytest.raises(marram.InvalidType, match=r"await its count\(\)"):
            bool(view)
        for empty in ({}, [], set()):
            with pytest.raises(marram.InvalidType, match="read them first"):
                operator.ne(empty, view)
        assert view in {view} and view not in (None, "")


def test_a_pickle_is_a_view_of_the_same_collection(tmp_path):
    with marram.open(tmp_path, shared=True) as db:
        other = pickle.loads(pickle.dumps(db.list(b"list")))
        other.append(b"a")
        assert db.list(b"list") == [b"a"]
        other._run.__self__.close()


def test_what_has_no_meaning_is_refused(filled):
    for view, _ in filled[:2] + filled[3:]:
        with pytest.raises(TypeError):
            view < view  # noqa: B015, PLR0124
    for view, _ in (filled[0], filled[3]):
        with pytest.raises(TypeError):
            reversed(view)


def test_an_update_with_nothing_changes_nothing(filled):
    for view, contents in filled:
        if isinstance(contents, dict):
            view.update()
            assert dict(view) == contents


@pytest.mark.parametrize("operate", [operator.iand, operator.ior, operator.isub, operator.ixor])
def test_an_operator_changes_a_set_in_one_commit_or_not_at_all(store, operate):
    start = {b"%d" % number for number in range(20)}
    for other in ({b"1", b"2", b"new"}, start | {b"new"}, set(), start):
        members = store.set(b"members")
        members.clear()
        members.update(start)
        store.expire(members.key, 3600)
        before = store.position().sequence
        with pytest.raises(marram.InvalidType):
            operate(members, [*other, "text"])
        assert store.position().sequence == before
        assert operate(members, other) is members
        assert members == operate(set(start), other)
        assert store.position().sequence <= before + 1
        assert not members or store.ttl(members.key) is not None


def with_a_rival(collection, change):
    """Return the collection, on which another writer makes a change after its first call."""
    changes = [change]

    def run(call):
        found = collection._run(call)
        while changes:
            changes.pop()(collection)
        return found

    return type(collection)(run, collection.key)


def test_clearing_a_hash_does_not_tear_a_concurrent_update(store):
    fields = store.hash(b"torn")
    fields[b"old"] = b"1"
    with_a_rival(fields, lambda it: it.update({b"old": b"2", b"new": b"2"})).clear()
    assert fields == {}
    store.put(b"torn", b"text")
    with pytest.raises(marram.WrongType):
        fields.clear()
    assert store.pop(b"torn") == b"text"


def test_concurrent_toggles_of_a_member_both_count(store):
    members = store.set(b"toggled")
    members.update([b"in", b"only once"])
    racing = with_a_rival(members, lambda it: operator.ixor(it, {b"in", b"out"}))
    racing ^= {b"in", b"out", b"only once"}
    assert members == {b"in"}
