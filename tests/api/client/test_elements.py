"""Hashes, lists, sets and sorted sets behind every face do what Python's own do."""

from __future__ import annotations

import collections
import contextlib
import inspect
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import marram
from marram.api.client import elements as sent_elements
from marram.api.embedded.handlers import Handlers
from marram.api.handles import element_calls, elements
from marram.api.handles.keyed import Keyed
from marram.commands.call import Call
from marram.server import app
from marram.server.control.table import TABLE
from marram.testing import FakeClock
from tests.api.client.faces import APART, FACES, Blocking, Face, opened, url_of, url_of_user
from tests.api.client.test_calls import REPLIES
from tests.depth import deep
from tests.server.serving import DEADLINE_S, serving

KINDS = ("hash", "list", "set", "sorted_set")
KEY = b"{k}"

QUICK = settings(max_examples=deep(30), suppress_health_check=[HealthCheck.function_scoped_fixture])


@pytest.fixture(
    scope="module",
    params=[(face, {}) for face in (*FACES, APART)]
    + [("DB", {"engine": "lsm", "memtable_bytes": 10_000})],
    ids=[*FACES, APART, "DB-lsm"],
)
def store(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Any:
    face, options = request.param
    directory = tmp_path_factory.mktemp("store")
    with opened(face, directory, durability="none", **options) as db:
        yield db


@pytest.fixture
def db(store: Any) -> Any:
    """An empty keyspace."""
    store.clear()
    return store


class CollectionFace(Face):
    """A blocking collection by the names that the asynchronous one has."""

    def count(self) -> int:
        return len(self._db)


class ListFace(CollectionFace):
    """A blocking list by the names that the asynchronous one has."""

    def get(self, index: int) -> bytes:
        return self._db[index]

    def put(self, index: int, value: bytes) -> None:
        self._db[index] = value

    def range(self, start: int | None = None, stop: int | None = None) -> list[bytes]:
        return self._db[start:stop]


def held(db: Any, kind: str, key: bytes = KEY) -> Any:
    """A collection, by the names that all faces share."""
    found = getattr(db, kind)(key)
    if not isinstance(found, Keyed):
        return found
    return (ListFace if kind == "list" else CollectionFace)(found)


def outcome(work: Callable[..., Any], *given_: Any) -> Any:
    """What it gives, or which of Python's errors it raises."""
    try:
        return work(*given_)
    except (KeyError, IndexError, ValueError) as error:
        return next(kind for kind in (IndexError, KeyError, ValueError) if isinstance(error, kind))


# -- against Python's own --------------------------------------------------------------------------

NAMES = st.sampled_from([b"a", b"b", b"\r\n\0", b""])
VALUES = st.binary(max_size=3)
SCORES = st.sampled_from([-1.5, 0.0, 1.0, 1e300, float("inf")]) | st.integers(-3, 3)


def steps(**operations: st.SearchStrategy[Any]) -> Any:
    """Lists of (name, arguments)."""
    each = [st.tuples(st.just(name), given) for name, given in operations.items()]
    return st.lists(st.one_of(each), min_size=3, max_size=12)


@QUICK
@given(
    steps(
        put=st.tuples(NAMES, VALUES),
        update=st.tuples(st.dictionaries(NAMES, VALUES)),
        get=st.tuples(NAMES, VALUES),
        pop=st.tuples(NAMES) | st.tuples(NAMES, VALUES),
        setdefault=st.tuples(NAMES, VALUES),
        contains=st.tuples(NAMES),
        count=st.just(()),
        clear=st.just(()),
    )
)
def test_a_hash_is_a_dict(db, done):
    db.clear()
    found, model = held(db, "hash"), {b"b": b"1", b"a": b"2"}
    found.update(model)
    own = {"put": model.__setitem__, "contains": model.__contains__, "count": model.__len__}
    for name, given_ in done:
        wanted = outcome(own.get(name) or getattr(model, name), *given_)
        assert outcome(getattr(found, name), *given_) == wanted, name
        assert list(found.copy().items()) == list(model.items())
        assert db.contains(KEY) == bool(model)


INDEXES = st.integers(-4, 4)


@QUICK
@given(
    steps(
        append=st.tuples(VALUES),
        appendleft=st.tuples(VALUES),
        extend=st.tuples(st.lists(VALUES, max_size=4)),
        extendleft=st.tuples(st.lists(VALUES, max_size=4)),
        pop=st.just(()),
        popleft=st.just(()),
        remove=st.tuples(VALUES),
        index=st.tuples(VALUES),
        contains=st.tuples(VALUES),
        get=st.tuples(INDEXES),
        put=st.tuples(INDEXES, VALUES),
        range=st.tuples(INDEXES | st.none(), INDEXES | st.none()),
        count=st.just(()),
    )
)
def test_a_list_is_a_deque(db, done):
    db.clear()
    found, model = held(db, "list"), collections.deque([b"a", b"", b"b", b"a"])
    found.extend(model)
    own = {
        "get": model.__getitem__,
        "put": model.__setitem__,
        "contains": model.__contains__,
        "count": model.__len__,
        "range": lambda start, stop: list(model)[start:stop],
    }
    for name, given_ in done:
        wanted = outcome(own.get(name) or getattr(model, name), *given_)
        assert outcome(getattr(found, name), *given_) == wanted, (name, given_)
        assert found.copy() == list(model)
        assert db.contains(KEY) == bool(model)


@QUICK
@given(
    steps(
        add=st.tuples(NAMES),
        discard=st.tuples(NAMES),
        remove=st.tuples(NAMES),
        update=st.tuples(st.sets(NAMES)),
        difference_update=st.tuples(st.sets(NAMES)),
        contains=st.tuples(NAMES),
        count=st.just(()),
        clear=st.just(()),
    )
)
def test_a_set_is_a_set(db, done):
    db.clear()
    found, model = held(db, "set"), {b"a", b"b"}
    found.update(model)
    own = {"contains": model.__contains__, "count": model.__len__}
    for name, given_ in done:
        before = len(model)
        wanted = outcome(own.get(name) or getattr(model, name), *given_)
        if name in ("add", "discard", "update", "difference_update"):  # these tell what they did
            wanted = abs(len(model) - before)
        assert outcome(getattr(found, name), *given_) == wanted, name
        assert found.copy() == model
        assert db.contains(KEY) == bool(model)


class Ordered(dict[bytes, float]):
    """A sorted set, as plainly as possible."""

    def rows(self) -> list[tuple[bytes, float]]:
        return sorted(self.items(), key=lambda row: (row[1], row[0]))

    def by_rank(self, start: int | None, stop: int | None, reverse: bool) -> Any:
        return self.rows()[:: -1 if reverse else 1][start:stop]

    def by_score(self, start: float | None, stop: float | None, reverse: bool, limit: int) -> Any:
        rows = [
            (member, score)
            for member, score in self.rows()
            if (start is None or start <= score) and (stop is None or score < stop)
        ]
        return rows[:: -1 if reverse else 1][:limit]

    def take(self, rows: list[tuple[bytes, float]]) -> int:
        return len([self.pop(member) for member, _ in rows])

    def remove_by_rank(self, start: int | None, stop: int | None) -> int:
        return self.take(self.by_rank(start, stop, False))

    def remove_by_score(self, start: float | None, stop: float | None) -> int:
        return self.take(self.by_score(start, stop, False, len(self)))

    def popmin(self) -> Any:
        if not self:
            raise KeyError
        member, _ = self.rows()[0]
        return member, self.pop(member)

    def popmax(self) -> Any:
        if not self:
            raise KeyError
        member, _ = self.rows()[-1]
        return member, self.pop(member)

    def rank(self, member: bytes, reverse: bool) -> int | None:
        order = [member for member, _ in self.by_rank(None, None, reverse)]
        return order.index(member) if member in self else None


BOUNDS = SCORES | st.none()


@QUICK
@given(
    steps(
        put=st.tuples(NAMES, SCORES),
        update=st.tuples(st.dictionaries(NAMES, SCORES)),
        get=st.tuples(NAMES),
        pop=st.tuples(NAMES) | st.tuples(NAMES, SCORES),
        setdefault=st.tuples(NAMES, SCORES),
        by_rank=st.tuples(INDEXES | st.none(), INDEXES | st.none(), st.booleans()),
        by_score=st.tuples(BOUNDS, BOUNDS, st.booleans(), st.integers(0, 3)),
        remove_by_rank=st.tuples(INDEXES | st.none(), INDEXES | st.none()),
        remove_by_score=st.tuples(BOUNDS, BOUNDS),
        popmin=st.just(()),
        popmax=st.just(()),
        rank=st.tuples(NAMES, st.booleans()),
        contains=st.tuples(NAMES),
        count=st.just(()),
    )
)
def test_a_sorted_set_keeps_its_members_in_the_order_of_their_scores(db, done):
    db.clear()
    found, model = held(db, "sorted_set"), Ordered({b"b": 1.0, b"a": 1.0, b"": 0.0})
    found.update(model)
    own = {"put": model.__setitem__, "contains": model.__contains__, "count": model.__len__}
    for name, given_ in done:
        wanted = outcome(own.get(name) or getattr(model, name), *given_)
        assert outcome(getattr(found, name), *given_) == wanted, (name, given_)
        assert list(found.copy().items()) == model.rows()
        assert db.contains(KEY) == bool(model)


# -- what Python's own do not have -----------------------------------------------------------------


def test_increment_works_on_fields_and_scores(db):
    counts, scores = held(db, "hash"), held(db, "sorted_set", b"z")
    assert [counts.increment(b"n"), counts.increment(b"n", -3)] == [1, -2]
    counts.put(b"word", b"x")
    with pytest.raises(marram.InvalidArgument, match="not an integer"):
        counts.increment(b"word")
    with pytest.raises(marram.InvalidArgument, match="overflow"):
        counts.increment(b"n", -(2**63))
    assert counts.get_many([b"n", b"none", b"word"]) == [b"-2", None, b"x"]
    assert [scores.increment(b"m"), scores.increment(b"m", 0.5)] == [1.0, 1.5]
    assert scores.get_many([b"m", b"none"]) == [1.5, None]
    scores.put(b"far", float("inf"))
    with pytest.raises(marram.InvalidArgument, match="not a number"):
        scores.increment(b"far", float("-inf"))


def test_a_field_has_a_deadline_of_its_own(db):
    found = held(db, "hash")
    found.update({b"short": b"1", b"long": b"2"})
    assert found.ttl(b"long") is None
    for seconds in (60, 10**10):  # no longer than a thousand years
        assert found.expire(b"long", seconds)
        assert 0 < found.ttl(b"long") <= min(seconds, 1000 * 365 * 86_400)
    assert found.persist(b"long")
    assert not found.persist(b"long")
    found.expire(b"short", 0.001)
    while found.contains(b"short"):
        pass
    assert found.copy() == {b"long": b"2"}
    assert not found.expire(b"short", 1)
    with pytest.raises(KeyError):
        found.ttl(b"short")


def test_a_hash_whose_fields_have_all_expired_does_not_exist(db):
    found = held(db, "hash")
    found.put(b"field", b"v")
    found.expire(b"field", 0.001)

    ends = time.monotonic() + DEADLINE_S
    while time.monotonic() < ends:
        with contextlib.suppress(marram.WrongType):
            assert db.get(KEY) is None
            break
    assert db.compare_and_set(KEY, None, b"text")


def test_a_member_is_taken_at_random_until_none_is_left(db):
    members = {b"%d" % number for number in range(20)}
    found = held(db, "set")
    found.update(members)
    assert {found.pop() for _ in members} == members
    assert found.pop(None) is None
    with pytest.raises(marram.NotFound):
        found.pop()


def test_a_list_is_iterated_and_cut(db):
    found = held(db, "list")
    values = [b"%d" % number for number in range(7)]
    found.extend(values)
    assert found.keys() == values
    found.trim(1, -1)
    assert found.copy() == values[1:-1]
    found.clear()
    assert not db.contains(KEY)


def test_a_loop_over_a_list_skips_nothing_while_elements_are_taken(db):
    found, values = held(db, "list"), [b"%d" % number for number in range(1001)]
    found.extend(values)
    loop = found.__aiter__() if isinstance(found, Blocking) else iter(db.list(KEY))
    first = next(loop)
    found.popleft()
    assert [first, *loop] == values


@pytest.mark.parametrize("kind", KINDS)
def test_a_call_on_a_key_of_another_type_is_refused_and_changes_nothing(db, kind):
    db.put(KEY, b"text")
    other = held(db, kind)
    for work in (other.count, other.copy, other.clear, other.keys):
        with pytest.raises(marram.WrongType):
            work()
    assert db.get(KEY) == b"text"


def test_a_scan_leaves_collections_out_and_counts_none(db):
    held(db, "set", b"a").add(b"member")
    db.put_many({b"b": b"1", b"c": b"2"})

    assert list(db.scan(limit=1)) == [(b"b", b"1")]
    assert list(db.scan(limit=0)) == []
    assert db.popitem() == (b"b", b"1")


@pytest.mark.parametrize("kind", KINDS)
def test_str_is_refused_as_a_key_or_an_element(db, kind):
    with pytest.raises(marram.InvalidType):
        held(db, kind, "text")
    with pytest.raises(marram.InvalidArgument):
        held(db, kind, b"")
    with pytest.raises(marram.InvalidType):
        held(db, kind).contains("text")


@pytest.mark.parametrize("kind", KINDS)
def test_an_expired_collection_is_empty_and_can_be_created_again(db, kind):
    found = held(db, kind)
    add = {"hash": "put", "list": "append", "set": "add", "sorted_set": "put"}[kind]
    second = {"hash": (b"1",), "sorted_set": (1,)}.get(kind, ())
    getattr(found, add)(b"old", *second)
    db.expire(KEY, 0.001)
    while found.count():
        pass
    getattr(found, add)(b"new", *second)
    assert found.keys() == [b"new"]
    assert db.ttl(KEY) is None


def test_a_score_beyond_the_floats_is_refused(db):
    with pytest.raises(marram.InvalidArgument, match="too large"):
        db.sorted_set(KEY).put(b"m", 10**400)


def test_a_call_may_have_more_elements_than_a_request_has_arguments(db, monkeypatch):
    monkeypatch.setattr(sent_elements, "MAX_ARGUMENTS", 6)
    names = [b"%02d" % number for number in range(11)]
    fields, values, members, scores = (held(db, kind, kind.encode() + KEY) for kind in KINDS)
    fields.update(zip(names, names, strict=True))
    values.extendleft(names)
    scores.update(zip(names, range(11), strict=True))
    assert (members.update(names), members.difference_update(names[1:])) == (11, 10)
    assert (fields.get_many(names), values.copy()) == (names, names[::-1])
    assert scores.get_many(names) == list(range(11))
    fields.clear()
    assert fields.copy() == {}
    with pytest.raises(marram.WrongType):
        held(db, "set", values.key).update(names)


@pytest.mark.parametrize("face", ["DB", "RemoteDB"])
def test_an_element_is_limited_like_a_value_and_its_call_changes_nothing(face, tmp_path):
    long = b"x" * 2001
    with opened(face, tmp_path, durability="none", max_value_bytes=2000) as db:
        db.list(b"list").append(long[1:])
        db.set(b"set").add(b"m")
        before = db.position()
        for call in (
            lambda: db.hash(b"hash").put(b"field", long),
            lambda: db.hash(b"hash").setdefault(long, b"v"),
            lambda: db.list(b"list").extend([b"short", long]),
            lambda: db.list(b"list").__setitem__(0, long),
            lambda: db.set(b"set").__ixor__({b"m", long}),
            lambda: db.sorted_set(b"scores").increment(long),
        ):
            with pytest.raises(marram.InvalidArgument, match="2000"):
                call()
        assert db.position() == before
        assert not db.set(b"set").discard(long), "it may have been stored under a higher limit"


# -- the calls -------------------------------------------------------------------------------------


def every_call() -> Iterator[Call[Any]]:
    """One of each, with plain arguments."""
    plain = {"field": b"f", "fields": [b"f"], "member": b"m", "members": [b"m"], "value": b"v"}
    plain |= {"values": [b"v"], "score": 1.0, "index": 0, "ttl": 1}
    plain |= {"added": {b"m"}, "removed": {b"n"}}
    for name, make in vars(element_calls).items():
        if inspect.isfunction(make) and name.startswith(("hash_", "list_", "set_", "sorted_")):
            items = {b"f": b"v" if name.startswith("hash") else 1.0}
            _, *rest = inspect.signature(make).parameters.values()
            needed = [one.name for one in rest if one.default is one.empty or one.name == "ttl"]
            yield make(KEY, *((plain | {"items": items})[name] for name in needed))


CALLS = list(every_call())


@pytest.mark.parametrize("call", CALLS, ids=lambda call: call.commands[0][0].decode())
def test_a_call_says_whether_it_writes(call):
    assert any(TABLE[command[0].lower()].writes for command in call.commands) == call.writes


@settings(max_examples=deep(200))
@given(st.sampled_from(CALLS), REPLIES)
def test_any_reply_is_a_value_or_an_error_of_the_library(call, reply):
    with contextlib.suppress(marram.Error):
        call.read([reply] * len(call.commands))


# -- Python's protocols ----------------------------------------------------------------------------


@pytest.fixture(scope="module", params=["DB", "RemoteDB"])
def blocking(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Any:
    with opened(request.param, tmp_path_factory.mktemp("store"), durability="none") as db:
        yield db


def test_a_hash_and_a_sorted_set_are_mappings(blocking):
    for kind, one, two in (("hash", b"1", b"2"), ("sorted_set", 1.0, 2.0)):
        found = getattr(blocking, kind)(kind.encode())
        assert isinstance(found, collections.abc.MutableMapping)
        found[b"a"] = one
        found.update([(b"b", two)])
        assert found == {b"a": one, b"b": two} == dict(found)
        assert (list(found.items()), list(found.values())) == (
            [(b"a", one), (b"b", two)],
            [one, two],
        )
        del found[b"a"]
        with pytest.raises(marram.NotFound):
            found[b"a"]
        with pytest.raises(marram.NotFound):
            del found[b"a"]
        assert found.popitem() == (b"b", two)
        assert not found
        with pytest.raises(KeyError):
            found.popitem()


def test_a_list_is_a_sequence(blocking):
    found = blocking.list(b"list")
    found.extend([b"%d" % number for number in range(5)])
    assert isinstance(found, collections.abc.Sequence)
    assert (found[::2], found[::-1][0], found[-2:]) == ([b"0", b"2", b"4"], b"4", [b"3", b"4"])
    assert list(reversed(found)) == found[::-1]
    assert (found.count(b"3"), b"3" in found, b"9" in found) == (1, True, False)
    with pytest.raises(marram.NoElement):
        found[5] = b""
    with pytest.raises(marram.InvalidArgument, match="at its ends"):
        found.pop(1)
    assert (found.pop(0), found.pop(-1), found.pop(), found[:]) == (b"0", b"4", b"3", [b"1", b"2"])


def test_a_set_takes_part_in_operations_of_sets(blocking):
    found, other = blocking.set(b"set"), blocking.set(b"other")
    found |= [b"a", b"b", b"c"]
    found -= {b"c"}
    other.update([b"b", b"d"])
    assert isinstance(found, collections.abc.MutableSet)
    assert (found & other, found | other, found - other, found ^ other) == (
        {b"b"},
        {b"a", b"b", b"d"},
        {b"a"},
        {b"a", b"d"},
    )
    assert {b"b", b"x"} - found == {b"x"}
    assert found.isdisjoint([b"x"]) and not found.isdisjoint(other)
    assert found == {b"a", b"b"} != other
    assert {b"a"} < found <= {b"a", b"b"}
    found &= {b"a"}
    assert found == {b"a"}


def test_a_set_is_not_copied_to_compare_it_with_a_smaller_set(blocking, monkeypatch):
    members = {b"%d" % number for number in range(300)}
    found = blocking.set(b"set")
    found.update(members)

    def answers(own, other):
        return own & other, other & own, other - own, other <= own, own.isdisjoint(other)

    for other in set(), {"1", b"2"}, {memoryview(b"1")}, members | {b"x"}:
        assert answers(found, other) == answers(members, other)
    monkeypatch.delattr("marram.api.handles.element_calls.set_copy")
    for other in {b"1"}, {b"x"}, {b"1", b"x"}, members - {b"1"}:
        assert answers(found, other) == answers(members, other)


def test_a_reversed_loop_over_a_list_skips_nothing_while_elements_are_added(blocking):
    found, values = blocking.list(b"reversed"), [b"%d" % number for number in range(1001)]
    found.extend(values)
    loop = reversed(found)
    last = next(loop)
    found.appendleft(b"new")
    assert [last, *loop] == values[::-1]


def test_an_intersection_in_place_is_one_step_and_keeps_the_time_to_live(blocking):
    found = blocking.set(b"retained")
    found.update([b"kept", b"old"])
    blocking.expire(b"retained", 3600)
    run = found._run

    def with_another_writer(call):
        result = run(call)
        blocking.set(b"retained").update([b"old", b"new"])
        steps.append(call)
        return result

    steps, found._run = [], with_another_writer
    found &= {b"kept", b"absent"}
    assert (len(steps), blocking.set(b"retained").copy()) == (1, {b"kept", b"old", b"new"})
    found._run = run
    found &= {b"kept"}
    assert found.copy() == {b"kept"} and blocking.ttl(b"retained") > 0
    found &= set()
    assert blocking.get(b"retained") is None


def test_an_intersection_in_place_works_at_a_server_without_its_command(tmp_path, monkeypatch):
    monkeypatch.setattr(app, "TABLE", {k: c for k, c in app.TABLE.items() if c.name != "sretain"})
    with serving(tmp_path) as server, marram.connect(url_of(server)) as db:
        found = db.set(b"set")
        found.update([b"a", b"b"])
        found &= {b"a", b"x"}
        assert found.copy() == {b"a"}


@pytest.mark.parametrize("obstacle", ["an ACL", "too many members"])
def test_an_intersection_in_place_that_cannot_be_atomic_is_refused(tmp_path, monkeypatch, obstacle):
    with serving(tmp_path) as server:
        url = url_of_user(server, ["+@all", "-sretain"] if obstacle == "an ACL" else ["+@all"])
        if obstacle == "too many members":
            monkeypatch.setattr(sent_elements, "MAX_ARGUMENTS", 4)
        with marram.connect(url) as db:
            found = db.set(b"set")
            found.update([b"a", b"b", b"c", b"d"])
            with pytest.raises(marram.Error, match=r"'sretain'|is not atomic"):
                found &= {b"a", b"b", b"c", b"x"}
            assert len(found) == 4


def test_threads_take_each_element_once(blocking):
    jobs = blocking.list(b"jobs")
    jobs.extend([b"%d" % number for number in range(200)])
    taken: list[bytes] = []

    def work() -> None:
        while (job := jobs.popleft(None)) is not None:
            taken.append(job)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(DEADLINE_S)
    assert sorted(taken, key=int) == [b"%d" % number for number in range(200)]


@pytest.mark.parametrize("engine", ["memory", "lsm"])
def test_collections_are_there_after_reopening(tmp_path, engine):
    with marram.open(tmp_path / "data", engine=engine) as db:
        db.hash(b"h")[b"f"] = b"v"
        db.list(b"l").extend([b"1", b"2"])
        db.checkpoint()
        db.set(b"s").add(b"m")
        db.sorted_set(b"z")[b"m"] = 0.1
        assert db.hash(b"h").pop(b"f") == b"v"
    with marram.open(tmp_path / "data") as db:
        assert b"h" not in db
        assert (db.list(b"l")[:], set(db.set(b"s"))) == ([b"1", b"2"], {b"m"})
        assert db.sorted_set(b"z") == {b"m": 0.1}


def test_clearing_a_set_fetches_no_members(tmp_path: Any) -> None:
    with serving(tmp_path) as running, marram.connect(url_of(running)) as db:
        db.set(KEY).update(b"%d" % n for n in range(100))
        replies: list[Any] = []

        def run(call: Call[Any]) -> Any:
            return db._run(call._replace(read=replies.extend))

        elements.Set(run, KEY).clear()
        assert replies == [0]
        assert KEY not in db


def test_a_set_is_cleared_although_its_key_is_longer_than_a_value_may_be(tmp_path: Any) -> None:
    key = b"k" * 40
    with marram.open(tmp_path, durability="none", max_value_bytes=32) as db:
        db.set(key).add(b"m")
        db.set(key).clear()
        assert key not in db


@pytest.mark.parametrize(("kind", "old", "new"), [("hash", b"1", b"2"), ("sorted_set", 1, 2)])
def test_nothing_expires_between_the_commands_of_a_call(tmp_path, monkeypatch, kind, old, new):
    clock, reply = FakeClock(), Handlers._reply

    def reply_slowly(*arguments):
        found = reply(*arguments)
        clock.advance(61)
        return found

    with marram.open(tmp_path, durability="none", env=clock.env) as db:
        collection = getattr(db, kind)(b"k")
        collection[b"name"] = old
        db.expire(b"k", 60)
        monkeypatch.setattr(Handlers, "_reply", reply_slowly)
        assert collection.setdefault(b"name", new) == old
